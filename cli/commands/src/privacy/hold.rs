//! `chancery privacy hold`: manages legal holds, which block the erasure of subjects.

use chancery_client::proto::kms::v1::{CreateHoldRequest, DeleteHoldRequest, Hold, ListHoldsRequest};
use clap::{Args, Subcommand};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::values::short_name;
use cli_common::output::Columns;
use cli_common::output::fields::full_time;
use cli_common::{Context, Exit, Failure, ResultExt as _};
use types::{HoldName, Reason};

use super::subject::ids::lookup;

/// Subcommands of `hold`.
#[derive(Subcommand, Debug)]
pub(crate) enum HoldCommand {
    /// Place a legal hold, which blocks erasure and the destruction of the namespace
    Create(CreateArgs),
    /// List the legal holds in the namespace
    List(FilterArgs),
    /// Release a legal hold
    Delete {
        /// Name of the hold
        name: HoldName,
    },
}

/// Arguments of `privacy hold create`.
#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    /// Name of the hold: lowercase letters, digits and hyphens; it must not identify the person
    name: HoldName,
    /// Hold only the subject with this ID [default: every subject of the namespace]
    #[arg(long, value_name = "ID")]
    subject: Option<String>,
    /// Why the hold is placed, such as a case number; it must not identify the person
    #[arg(long, value_name = "TEXT")]
    reason: String,
}

/// Runs a `hold` subcommand.
pub(crate) async fn run(command: HoldCommand, context: &Context) -> Result<(), Failure> {
    match command {
        HoldCommand::Create(args) => create(args, context).await,
        HoldCommand::List(args) => list(args, context).await,
        HoldCommand::Delete { name } => delete(&name, context).await,
    }
}

async fn create(args: CreateArgs, context: &Context) -> Result<(), Failure> {
    args.check_omits_subject_id()?;
    let subjects = context.client().await?.subjects();
    let subject = lookup(&subjects, context.parent(), args.subject.as_slice()).await?.pop();
    let request = CreateHoldRequest {
        name: full_name(&args.name, context),
        subject: subject.map(|subject| subject.name).unwrap_or_default(),
        reason: args.reason,
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let hold = subjects.create_hold(request).await?;
    let scope =
        if hold.subject.is_empty() { format!("every subject of {}", context.parent()) } else { hold.subject.clone() };
    context.print_message_as(&hold, &format!("placed hold {} on {scope}", args.name))
}

async fn list(args: FilterArgs, context: &Context) -> Result<(), Failure> {
    let subjects = context.client().await?.subjects();
    let request = ListHoldsRequest { parent: context.parent(), filter: args.filter, ..Default::default() };
    context.print_messages(fetch_all(request, &subjects).await?, HOLD_COLUMNS)
}

async fn delete(hold: &HoldName, context: &Context) -> Result<(), Failure> {
    let name = full_name(hold, context);
    let request = DeleteHoldRequest { name: name.clone(), validate_only: context.dry_run(), ..Default::default() };
    let deleted = context.client().await?.subjects().delete_hold(request).await;
    deleted.hint_for(Reason::NotFound, "chancery privacy hold list")?;
    context.print_removed(&name, &format!("released hold {hold}"))
}

fn full_name(hold: &HoldName, context: &Context) -> String {
    format!("{}/holds/{hold}", context.parent())
}

impl CreateArgs {
    /// Refuses a name or reason that contains the subject ID, because both are stored and audited.
    fn check_omits_subject_id(&self) -> Result<(), Failure> {
        // A name cannot contain most punctuation, so compare words: `ann-example-org` reveals `Ann@example.org`.
        let words = |text: &str| {
            let words = text.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty());
            words.collect::<Vec<_>>().join(" ").to_lowercase()
        };
        let id = self.subject.as_deref().map(words).filter(|id| !id.is_empty());
        if id.is_some_and(|id| words(self.name.as_str()).contains(&id) || words(&self.reason).contains(&id)) {
            let text = "the hold's name or reason contains the subject ID, which would stay in the audit log";
            return Err(Failure::new(Exit::Invalid, text).hint("describe the case instead of the person"));
        }
        Ok(())
    }
}

const HOLD_COLUMNS: Columns<Hold> = &[
    ("HOLD", |hold| short_name(&hold.name).to_owned()),
    ("SUBJECT", |hold| if hold.subject.is_empty() { "all" } else { short_name(&hold.subject) }.to_owned()),
    ("CREATED", |hold| full_time(hold.create_time.as_ref())),
    ("BY", |hold| hold.created_by.clone()),
    ("REASON", |hold| hold.reason.clone()),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_and_reason_must_not_contain_the_subject_id() {
        let is_accepted = |name: &str, reason: &str| {
            let name = HoldName::parse(name).expect("valid name");
            let subject = Some("Ann@example.org".to_owned());
            CreateArgs { name, subject, reason: reason.to_owned() }.check_omits_subject_id().is_ok()
        };
        assert!(is_accepted("case-17", "court order"));
        assert!(!is_accepted("case-17", "dispute with ann@example.org."));
        assert!(!is_accepted("ann-example-org", "court order"));
    }
}
