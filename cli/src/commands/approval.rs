//! `chancery approval`: changes that one admin alone may not make (docs/spec/approvals.md). What is shown is read from the very bytes that
//! are signed.

use std::collections::BTreeMap;
use std::io::IsTerminal as _;

use chancery_client::proto::FILE_DESCRIPTOR_SET;
use chancery_client::proto::cluster::v1::{
    Approval, ApprovalRules, ApproveRequest, DeleteApprovalRequest, GetApprovalRequest, GetApprovalRulesRequest,
    ListApprovalsRequest, SetApprovalRulesRequest, Signature,
};
use clap::Args;
use clap::Subcommand;
use prost_reflect::{DescriptorPool, DynamicMessage};
use prost_types::Timestamp;
use serde::Serialize;
use serde_json::Value;
use types::approvals::{Guarded, change_bytes, signed_bytes};
use types::{Action, Reason, Revision};

use super::pages::{Filtered, PAGE_SIZE, all};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{Format, Show, Table, line, note};
use crate::values::short;
use crate::views::{List, Row, at, fields, or_dash, rfc3339};

/// The verbs of `approval`.
#[derive(Subcommand, Debug)]
pub(crate) enum ApprovalCommand {
    /// List what waits for the word of other admins
    List(Filtered),
    /// Show who asks for what, word for word
    Describe(Named),
    /// Agree to somebody else's change, signed with your own key
    ///
    /// Shows what you sign, and asks. It is carried out when whoever asked sends the same command again, once, within 24 hours.
    Approve(ApproveArgs),
    /// End one before its time, whoever asked for it
    Delete(Named),
    /// Show what needs approvals
    Rules,
    /// Say how many other admins have to agree to what
    ///
    /// Once there are rules, what they give no number nobody may do, and changing them takes approvals too.
    SetRules(SetRulesArgs),
}

/// An approval by number.
#[derive(Args, Debug)]
pub(crate) struct Named {
    /// NUMBER, or approvals/NUMBER
    approval: String,
}

/// Arguments of `approval approve`.
#[derive(Args, Debug)]
pub(crate) struct ApproveArgs {
    #[command(flatten)]
    what: Named,
    /// Sign without being asked, if it is this change: the hash that `approval describe` shows
    #[arg(long, value_name = "HEX")]
    change: Option<String>,
}

/// Arguments of `approval set-rules`.
#[derive(Args, Debug)]
#[group(required = true, multiple = true)]
pub(crate) struct SetRulesArgs {
    /// So many others for every kind of change that --require does not name
    #[arg(long, value_name = "N")]
    all: Option<u32>,
    /// Number of approvals for one kind: destroy, export, loosen, release, reset-time, rekey, govern, import, seal or remove-node; may be repeated
    #[arg(long, value_name = "KIND=N", value_parser = requirement)]
    require: Vec<(Guarded, u32)>,
    /// No rules: one admin may do everything
    #[arg(long, conflicts_with_all = ["all", "require"])]
    off: bool,
}

fn requirement(text: &str) -> Result<(Guarded, u32), String> {
    let parsed = text.split_once('=').and_then(|(kind, count)| Some((Guarded::parse(kind)?, count.parse().ok()?)));
    parsed.ok_or_else(|| {
        let all: Vec<_> = Guarded::ALL.into_iter().map(Guarded::as_str).collect();
        format!("`{text}` is not KIND=N: the kinds are {}", all.join(", "))
    })
}

/// An approval, with its request in words.
#[derive(Serialize, Debug)]
struct ApprovalView {
    name: String,
    action: String,
    request: Value,
    requester: String,
    create_time: Option<String>,
    expire_time: Option<String>,
    required: u32,
    signatures: Vec<SignatureView>,
    /// SHA-256, as in the audit log.
    change: String,
    #[serde(skip)]
    ends: Option<Timestamp>,
}

/// `Signature`, without what proves it.
#[derive(Serialize, Debug)]
struct SignatureView {
    operator: String,
    sign_time: Option<String>,
}

impl ApprovalView {
    /// What it is about, as far as one word can say it.
    fn subject(&self) -> String {
        let inner = self.request.get("namespace").and_then(|namespace| namespace.get("name"));
        let named = ["name", "binding", "operatorId"].into_iter().find_map(|field| self.request.get(field)).or(inner);
        or_dash(&named.map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned)).unwrap_or_default())
    }

    fn so_far(&self) -> String {
        format!("{} of {}", self.signatures.len(), self.required)
    }
}

impl Row for ApprovalView {
    fn table() -> Table {
        Table::new(["APPROVAL", "CALL", "OF", "ASKED BY", "APPROVED", "ENDS"])
    }

    fn add(&self, table: &mut Table) {
        let (name, by) = (short(&self.name).to_owned(), short(&self.requester).to_owned());
        table.row([name, self.action.clone(), self.subject(), by, self.so_far(), at(self.ends.as_ref())]);
    }
}

impl Show for ApprovalView {
    fn text(&self) -> String {
        let by: Vec<_> = self.signatures.iter().map(|signature| signature.operator.as_str()).collect();
        fields(&[
            ("name", self.name.clone()),
            ("call", self.action.clone()),
            ("request", self.request.to_string()),
            ("asked by", self.requester.clone()),
            ("approved", format!("{} {}", self.so_far(), by.join(" ")).trim_end().to_owned()),
            ("ends", at(self.ends.as_ref())),
            ("change", self.change.clone()),
        ])
    }
}

/// The rules, by kind.
#[derive(Serialize, Debug)]
struct RulesView {
    enabled: bool,
    required: BTreeMap<String, u32>,
    etag: String,
}

impl Show for RulesView {
    fn text(&self) -> String {
        if !self.enabled {
            return "there are no rules: one admin may do everything".to_owned();
        }
        let words = |kind: Guarded| match self.required.get(kind.as_str()) {
            Some(1) => (kind.as_str(), "1 other admin".to_owned()),
            Some(count) => (kind.as_str(), format!("{count} other admins")),
            None => (kind.as_str(), "nobody may".to_owned()),
        };
        fields(&Guarded::ALL.map(words))
    }
}

impl From<ApprovalRules> for RulesView {
    fn from(ApprovalRules { enabled, required, etag }: ApprovalRules) -> Self {
        Self { enabled, required, etag }
    }
}

/// Runs a verb.
pub(crate) async fn run(command: ApprovalCommand, context: &Context) -> Result<(), Failure> {
    let done = match command {
        ApprovalCommand::List(args) => list(args, context).await,
        ApprovalCommand::Describe(args) => context.print(&read(get(&args, context).await?)?),
        ApprovalCommand::Approve(args) => approve(&args, context).await,
        ApprovalCommand::Delete(args) => delete(&args, context).await,
        ApprovalCommand::Rules => {
            let rules = context.client().await?.approvals().rules(GetApprovalRulesRequest {}).await?;
            context.print(&RulesView::from(rules))
        }
        ApprovalCommand::SetRules(args) => set_rules(args, context).await,
    };
    done.map_err(|failure| failure.hint_for(Reason::NotFound, "chancery approval list"))
}

async fn list(args: Filtered, context: &Context) -> Result<(), Failure> {
    let approvals = context.client().await?.approvals();
    let fetch = async |page_token| {
        let request = ListApprovalsRequest { page_size: PAGE_SIZE, page_token, filter: args.filter.clone() };
        approvals.list(request).await.map(|page| (page.approvals, page.next_page_token))
    };
    let found: Result<Vec<_>, _> = all(fetch).await?.into_iter().map(read).collect();
    context.print(&List(found?))
}

async fn get(args: &Named, context: &Context) -> Result<Approval, Failure> {
    let name = format!("approvals/{}", number(args)?.0);
    Ok(context.client().await?.approvals().get(GetApprovalRequest { name }).await?)
}

async fn approve(args: &ApproveArgs, context: &Context) -> Result<(), Failure> {
    let asked = number(&args.what)?;
    let (client, signer) = context.client_and_key().await?;
    let name = format!("approvals/{}", asked.0);
    let approval = client.approvals().get(GetApprovalRequest { name: name.clone() }).await?;
    // What is shown, compared and signed are the same bytes: whoever answers may be lying.
    let change = change(&approval)?;
    let seen = read(approval)?;
    if context.only_checks() {
        return context.print(&seen);
    }
    match &args.change {
        Some(expected) if *expected == seen.change => {}
        Some(_) => {
            let message = format!("{name} is another change, {}: nothing was signed", seen.change);
            return Err(Failure::new(Exit::Conflict, message).hint(format!("chancery approval describe {}", asked.0)));
        }
        None => ask(&seen)?,
    }
    let signature = signer.sign(&signed_bytes(client.trust().statement().cluster_id, asked, &change));
    let request = ApproveRequest { name, spki: signer.spki_der(), signature, ..ApproveRequest::default() };
    let now = client.approvals().approve(request).await?;
    let view = ApprovalView { signatures: signatures(&now), required: now.required, ..seen };
    if context.format() != Format::Table {
        return context.print(&view);
    }
    let (by, so_far) = (&view.requester, view.so_far());
    line(&format!("agreed to {} of {}, asked by {by}: {so_far} approvals", view.action, view.subject()))
}

/// Asks on the terminal whether that is what is to be signed.
fn ask(seen: &ApprovalView) -> Result<(), Failure> {
    if !std::io::stdin().is_terminal() {
        let message = "there is nobody here to read what would be signed";
        return Err(Failure::new(Exit::Usage, message).hint(format!("--change {}", seen.change)));
    }
    note(&format!("{}\nAgree to this? Type yes:", seen.text()));
    let mut answer = String::new();
    let read = std::io::stdin().read_line(&mut answer);
    match read.is_ok() && answer.trim() == "yes" {
        true => Ok(()),
        false => Err(Failure::new(Exit::Failed, "nothing was signed")),
    }
}

async fn delete(args: &Named, context: &Context) -> Result<(), Failure> {
    let seen = read(get(args, context).await?)?;
    let (name, validate_only) = (seen.name.clone(), context.only_checks());
    let request = DeleteApprovalRequest { name, validate_only, ..DeleteApprovalRequest::default() };
    context.client().await?.approvals().delete(request).await?;
    match context.format() {
        Format::Table => line(&format!("ended {}: {} of {}", seen.name, seen.action, seen.subject())),
        _ => context.print(&seen),
    }
}

async fn set_rules(args: SetRulesArgs, context: &Context) -> Result<(), Failure> {
    let every = args.all.into_iter().flat_map(|count| Guarded::ALL.map(|kind| (kind, count)));
    let required: BTreeMap<_, _> = every.chain(args.require).map(|(kind, n)| (kind.as_str().to_owned(), n)).collect();
    let rules = Some(ApprovalRules { enabled: !args.off, required, ..ApprovalRules::default() });
    let request =
        SetApprovalRulesRequest { rules, validate_only: context.only_checks(), ..SetApprovalRulesRequest::default() };
    context.print(&RulesView::from(context.client().await?.approvals().set_rules(request).await?))
}

fn number(Named { approval }: &Named) -> Result<Revision, Failure> {
    let number = approval.strip_prefix("approvals/").unwrap_or(approval).parse().map(Revision);
    number.map_err(|_| {
        let message = format!("`{approval}` is not the number of an approval");
        Failure::new(Exit::Invalid, message).hint("chancery approval list")
    })
}

/// What is signed, from what is shown.
fn change(approval: &Approval) -> Result<[u8; 32], Failure> {
    let action = Action::parse(&approval.action).ok_or_else(|| unknown(approval))?;
    Ok(crypto::hash::sha256(&change_bytes(action, &approval.request)))
}

fn read(approval: Approval) -> Result<ApprovalView, Failure> {
    Ok(ApprovalView {
        change: hex::encode(change(&approval)?),
        request: words(&approval.action, &approval.request).ok_or_else(|| unknown(&approval))?,
        signatures: signatures(&approval),
        name: approval.name,
        action: approval.action,
        requester: approval.requester,
        create_time: rfc3339(approval.create_time.as_ref()),
        expire_time: rfc3339(approval.expire_time.as_ref()),
        required: approval.required,
        ends: approval.expire_time,
    })
}

fn signatures(approval: &Approval) -> Vec<SignatureView> {
    let one = |signature: &Signature| SignatureView {
        operator: signature.operator.clone(),
        sign_time: rfc3339(signature.sign_time.as_ref()),
    };
    approval.signatures.iter().map(one).collect()
}

fn unknown(approval: &Approval) -> Failure {
    let message = format!("{} holds a request that this build cannot show whole, so it signs nothing", approval.name);
    Failure::new(Exit::Failed, message).hint("use a build as new as the cluster's")
}

/// A request as JSON; none when that would leave anything out.
fn words(action: &str, request: &[u8]) -> Option<Value> {
    let (service, method) = action.split_once('.')?;
    let pool = DescriptorPool::decode(FILE_DESCRIPTOR_SET).ok()?;
    let services =
        pool.services().filter(|found| found.name() == service && found.package_name().starts_with("chancery."));
    let methods = services.flat_map(|service| service.methods().collect::<Vec<_>>());
    let message = methods.into_iter().find(|found| found.name() == method)?.input();
    let sent = DynamicMessage::decode(message.clone(), request).ok()?;
    let words = serde_json::to_value(&sent).ok()?;
    let again = DynamicMessage::deserialize(message, &words).ok()?;
    (again == sent).then_some(words)
}

#[cfg(test)]
mod tests {
    use chancery_client::proto::cluster::v1::{ApprovalRules, SetApprovalRulesRequest};
    use chancery_client::proto::kms::v1::DestroyKeyRequest;
    use prost::Message as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn what_is_signed_is_shown_whole() {
        let name = "namespaces/pay/keys/cards".to_owned();
        let mut request = DestroyKeyRequest { name, version: 3, force: true, ..Default::default() }.encode_to_vec();
        let shown = json!({ "name": "namespaces/pay/keys/cards", "version": 3, "force": true });
        assert_eq!(words("KeyService.DestroyKey", &request), Some(shown));
        // Something that only a newer build knows.
        request.extend([0xf8, 0x07, 1]);
        assert_eq!(words("KeyService.DestroyKey", &request), None);
        assert_eq!(words("KeyService.Explode", &[]), None);

        let required = Guarded::ALL.map(|kind| (kind.as_str().to_owned(), 2)).into();
        let rules = Some(ApprovalRules { enabled: true, required, ..ApprovalRules::default() });
        let request = SetApprovalRulesRequest { rules, ..Default::default() }.encode_to_vec();
        let shown = words("ApprovalService.SetApprovalRules", &request).expect("is shown");
        assert_eq!(shown["rules"]["required"]["govern"], 2);
    }

    #[test]
    fn approvals_can_be_filtered_by_what_is_shown() {
        let action = "KeyService.DestroyKey".to_owned();
        let shown = read(Approval { action, ..Approval::default() }).expect("can be shown");
        crate::commands::pages::tests::can_be_filtered_by("chancery.cluster.v1.Approval", &shown);
    }
}
