//! `chancery privacy subject`: encrypts each person's data with a separate key, and erases the data by destroying that
//! key.

mod data;
mod erase;
pub(crate) mod ids;
mod receipt;

use chancery_client::proto::kms::v1::{CreateSubjectsRequest, ListSubjectsRequest, PurgeSubjectsRequest, Subject};
use clap::{Args, Subcommand};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::values::short_name;
use cli_common::output::fields::{format_fields, full_time, or_dash};
use cli_common::output::{Columns, counted};
use cli_common::{Context, Failure};
use types::Reason;
use types::limits::BATCH_ITEMS_MAX;

use self::ids::{IdArgs, lookup};

/// Subcommands of `subject`.
#[derive(Subcommand, Debug)]
pub(crate) enum SubjectCommand {
    /// Encrypt up to 64 KiB with a subject's key, which is created on first use
    Encrypt(data::DataArgs),
    /// Decrypt the output of `privacy subject encrypt`
    Decrypt(data::DecryptArgs),
    /// Create the keys of subjects before their first use, or again after their erasure
    Create(CreateArgs),
    /// Show a subject's resource name, state and legal holds
    Describe(IdArgs),
    /// List the subjects in the namespace, by the keyed hashes of their IDs
    List(FilterArgs),
    /// Destroy the keys of up to 200 subjects, and get a signed receipt for each
    ///
    /// There is no waiting period, and the data cannot be decrypted again. If one subject does not exist or is under a
    /// legal hold, none is erased.
    Erase(erase::EraseArgs),
    /// Get the signed receipts of erased subjects
    Receipt(erase::ReceiptArgs),
    /// Verify a receipt without contacting the cluster
    Verify(receipt::VerifyArgs),
    /// Remove the tombstones of subjects that were erased more than 90 days ago
    ///
    /// Afterward, no receipt can be issued for them, and encrypting for one creates it again.
    Purge,
}

/// Arguments of `privacy subject create`.
#[derive(Args, Debug)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    ids: IdArgs,
    /// Give an erased subject a new key; its earlier data stays erased, and its receipt can no longer be issued
    #[arg(long)]
    recreate: bool,
}

/// Runs a `subject` subcommand.
pub(crate) async fn run(command: SubjectCommand, context: &Context) -> Result<(), Failure> {
    match command {
        SubjectCommand::Encrypt(args) => data::encrypt(args, context).await,
        SubjectCommand::Decrypt(args) => data::decrypt(args, context).await,
        SubjectCommand::Create(args) => create(args, context).await,
        SubjectCommand::Describe(args) => describe(&args, context).await,
        SubjectCommand::List(args) => list(args, context).await,
        SubjectCommand::Erase(args) => erase::erase(args, context).await,
        SubjectCommand::Receipt(args) => erase::receipt(args, context).await,
        SubjectCommand::Verify(args) => receipt::verify(&args, context),
        SubjectCommand::Purge => purge(context).await,
    }
}

async fn create(args: CreateArgs, context: &Context) -> Result<(), Failure> {
    let ids = args.ids.read()?;
    let subjects = context.client().await?.subjects();
    let mut created = Vec::new();
    for batch in ids.chunks(BATCH_ITEMS_MAX) {
        let request = CreateSubjectsRequest {
            parent: context.parent(),
            names: lookup(&subjects, context.parent(), batch).await?.into_iter().map(|subject| subject.name).collect(),
            recreate: args.recreate,
            validate_only: context.dry_run(),
            ..Default::default()
        };
        let response = subjects.create(request).await.map_err(|error| {
            let failure = Failure::from(error).hint_for(Reason::SubjectErased, "--recreate");
            if created.is_empty() || context.dry_run() {
                return failure;
            }
            failure.append(&format!("the first {} subjects were created", created.len()))
        })?;
        created.extend(response.subjects);
    }
    context.print_messages(created, SUBJECT_COLUMNS)
}

async fn describe(args: &IdArgs, context: &Context) -> Result<(), Failure> {
    let ids = [args.read_one()?];
    let found = lookup(&context.client().await?.subjects(), context.parent(), &ids).await?;
    found.into_iter().try_for_each(|subject| context.print_message(&subject, subject_text))
}

async fn list(args: FilterArgs, context: &Context) -> Result<(), Failure> {
    let subjects = context.client().await?.subjects();
    let request = ListSubjectsRequest { parent: context.parent(), filter: args.filter, ..Default::default() };
    context.print_messages(fetch_all(request, &subjects).await?, SUBJECT_COLUMNS)
}

async fn purge(context: &Context) -> Result<(), Failure> {
    let subjects = context.client().await?.subjects();
    let mut purged = 0;
    loop {
        let request =
            PurgeSubjectsRequest { parent: context.parent(), validate_only: context.dry_run(), ..Default::default() };
        let count = subjects.purge(request).await?.purged_count;
        purged += count;
        // A dry run removes nothing, so it can count only the first batch.
        if count == 0 || context.dry_run() {
            let verb = if context.dry_run() && count > 0 { "would purge at least" } else { "purged" };
            let text = format!("{verb} {}", counted(purged, "tombstone"));
            return context.print_as(&serde_json::json!({ "purged_count": purged }), &text);
        }
    }
}

fn holds(subject: &Subject) -> String {
    or_dash(&subject.holds.iter().map(|hold| short_name(hold)).collect::<Vec<_>>().join(","))
}

const SUBJECT_COLUMNS: Columns<Subject> = &[
    ("SUBJECT", |subject| short_name(&subject.name).to_owned()),
    ("STATE", |subject| subject.state.clone()),
    ("CREATED", |subject| full_time(subject.create_time.as_ref())),
    ("ERASED", |subject| full_time(subject.erase_time.as_ref())),
    ("HOLDS", holds),
];

fn subject_text(subject: &Subject) -> String {
    format_fields(&[
        ("name", subject.name.clone()),
        ("state", subject.state.clone()),
        ("created", full_time(subject.create_time.as_ref())),
        ("erased", full_time(subject.erase_time.as_ref())),
        ("holds", holds(subject)),
    ])
}
