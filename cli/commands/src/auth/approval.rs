//! `chancery auth approval`: manages changes that need the approval of several admins (docs/spec/approvals.md).
//!
//! What an approver sees is derived from the same bytes that the approver signs.

use std::io::IsTerminal as _;

use chancery_client::Client;
use chancery_client::proto::cluster::v1::{
    Approval, ApprovalRules, ApproveRequest, DeleteApprovalRequest, GetApprovalRequest, GetApprovalRulesRequest,
    ListApprovalsRequest, SetApprovalRulesRequest,
};
use clap::{Args, Subcommand};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::values::short_name;
use cli_common::manifests::Connection;
use cli_common::manifests::approval::parse_steps;
use cli_common::output::fields::{NodeName, format_fields, or_dash, table_time};
use cli_common::output::{Columns, Show, api_json, counted, note, printable};
use cli_common::{Context, Exit, Failure, ResultExt as _};
use manifest::Change;
use proto::descriptors::request_to_json;
use serde::Serialize;
use serde_json::Value;
use types::approvals::{RESET_NOTE, plan_bytes, reset_bytes, signed_bytes};
use types::{Reason, Revision};

/// Subcommands of `approval`.
#[derive(Subcommand, Debug)]
pub(crate) enum ApprovalCommand {
    /// List pending approval requests
    List(FilterArgs),
    /// Show an approval request in full: the call, or the diff of `chancery apply`
    Describe(ApprovalIdArgs),
    /// Approve another admin's request by signing it with your key
    ///
    /// Shows the request and asks for confirmation. The change is executed, once, when the requester repeats the
    /// original command within 24 hours. A `deployer` can repeat a `chancery apply` in the requester's place.
    Approve(ApproveArgs),
    /// Delete an approval request before it expires
    ///
    /// If only its requester may delete it, this withdraws your signature instead.
    Delete(ApprovalIdArgs),
    /// Show how many approvals a change needs
    Rules,
    /// Set how many approvals a change needs
    ///
    /// From then on, nearly every change by an admin needs approval, including a change of the rules, and the admin
    /// role no longer allows using keys. See docs/operate/approvals.md.
    SetRules(SetRulesArgs),
}

/// Arguments of the commands that take only an approval number.
#[derive(Args, Debug)]
pub(crate) struct ApprovalIdArgs {
    /// NUMBER, or approvals/NUMBER
    approval: String,
}

/// Arguments of `auth approval approve`.
#[derive(Args, Debug)]
pub(crate) struct ApproveArgs {
    #[command(flatten)]
    target: ApprovalIdArgs,
    /// Sign without prompting if the request has this change hash, as shown by `auth approval describe`
    #[arg(long, value_name = "HEX")]
    change: Option<String>,
}

/// Arguments of `auth approval set-rules`.
#[derive(Args, Debug)]
pub(crate) struct SetRulesArgs {
    /// Number of other admins who must approve an admin's change; 0 turns approvals off
    #[arg(long, value_name = "N")]
    required: u32,
}

/// An approval. In the output, `change_sha256` replaces the message's own.
#[derive(Serialize, Debug)]
struct ApprovalView {
    #[serde(flatten, serialize_with = "api_json::serialize")]
    approval: Approval,
    /// The request of a single call, decoded to JSON. Null for a plan.
    request: Value,
    /// The diff of a plan, once it is reviewed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    changes: Vec<Change>,
    /// SHA-256 hash of the steps, as it appears in the audit log. It is computed here if the node sent the steps.
    change_sha256: String,
}

impl ApprovalView {
    /// Returns the call, or the size of a plan.
    fn action(&self) -> String {
        match &self.approval {
            Approval { plan: false, step_count: ..=1, action, .. } => action.clone(),
            Approval { step_count, completed_steps: 0, .. } => {
                format!("a plan of {}", counted((*step_count).into(), "step"))
            }
            Approval { step_count, completed_steps, .. } => {
                format!("a plan with {completed_steps} of {step_count} steps done")
            }
        }
    }

    /// Returns the action with its target, if it has one.
    fn title(&self) -> String {
        printable(format!("{} on {}", self.action(), self.target()).trim_end_matches(" on -"))
    }

    /// Returns the name of the request's target resource, or a dash if there is none.
    fn target(&self) -> String {
        if self.request.is_null() && !self.approval.plan && self.approval.steps.len() == 1 {
            return "a request that cannot be decoded".to_owned();
        }
        // The JSON mapping writes a 64-bit ID as a string.
        let node = self.request.get("node").and_then(Value::as_str).and_then(|id| id.parse().ok());
        // `ImportKey` nests the request that creates the key.
        let request = self.request.get("key").filter(|key| key.get("keyId").is_some()).unwrap_or(&self.request);
        let resource = node.map(|node| NodeName(node).to_string()).or_else(|| manifest::request_target(request));
        let selectors = ["identityProvider", "issuer", "identifier", "id", "slot"].into_iter().filter_map(|field| {
            request.get(field).filter(|value| !value.is_object()).map(|value| format!("{field} {value}"))
        });
        or_dash(&resource.into_iter().chain(selectors).collect::<Vec<_>>().join(", "))
    }

    fn progress(&self) -> String {
        format!("{} of {}", self.approval.signatures.len(), self.approval.required_approvals)
    }
}

const APPROVAL_COLUMNS: Columns<ApprovalView> = &[
    ("APPROVAL", |view| short_name(&view.approval.name).to_owned()),
    ("ACTION", ApprovalView::action),
    ("TARGET", ApprovalView::target),
    ("REQUESTER", |view| short_name(&view.approval.requester).to_owned()),
    ("APPROVALS", ApprovalView::progress),
    ("EXPIRES", |view| table_time(view.approval.expire_time.as_ref())),
];

impl Show for ApprovalView {
    fn text(&self) -> String {
        let approval = &self.approval;
        let approvers: Vec<_> = approval.signatures.iter().map(|signature| signature.operator.as_str()).collect();
        // Policies are shown below the other fields, line by line.
        let mut request = self.request.clone();
        let changes = request.get_mut("changes").and_then(Value::as_object_mut);
        let policies = changes.and_then(|changes| changes.remove("set"));
        let fields = format_fields(&[
            ("name", approval.name.clone()),
            ("action", self.action()),
            match self.changes.as_slice() {
                [] => ("request", request.to_string()),
                changes => ("changes", manifest::summary(changes)),
            },
            ("requester", approval.requester.clone()),
            ("approvals", format!("{} {}", self.progress(), approvers.join(" ")).trim_end().to_owned()),
            ("expires", table_time(approval.expire_time.as_ref())),
            ("change sha-256", self.change_sha256.clone()),
        ]);
        let policies = policies.iter().filter_map(Value::as_object).flatten();
        let policies = policies.map(|(name, text)| format_policy(name, text.as_str().unwrap_or_default()));
        // A diff can be long, so it comes first and leaves the summary on the screen.
        let diff = self.changes.iter().map(Change::to_string).collect::<Vec<_>>().join("\n");
        let reset = if approval.reset_index > 0 { format!("note: {RESET_NOTE}") } else { String::new() };
        let parts: Vec<_> = [diff, reset, fields].into_iter().chain(policies).filter(|part| !part.is_empty()).collect();
        parts.join("\n\n")
    }
}

/// Formats a policy for an approver. Invisible characters are escaped, so that the requester cannot hide a statement.
fn format_policy(name: &str, text: &str) -> String {
    let escape = |c: char| match c {
        '\t' => "    ".to_owned(),
        ' '..='~' => c.to_string(),
        _ => c.escape_debug().to_string(),
    };
    // In Cedar, a carriage return alone also ends a comment.
    let lines = text.lines().flat_map(|line| line.split('\r'));
    let lines = lines.map(|line| format!("  | {}", line.chars().map(escape).collect::<String>()));
    std::iter::once(format!("set policy {}:", name.escape_debug())).chain(lines).collect::<Vec<_>>().join("\n")
}

fn rules_text(rules: &ApprovalRules) -> String {
    match rules.required_approvals {
        0 => "no approval rules are set: no operation needs approval".to_owned(),
        count => format!("an admin's change needs the approval of {}", counted(count.into(), "other admin")),
    }
}

/// Runs an `approval` subcommand.
pub(crate) async fn run(command: ApprovalCommand, context: &Context) -> Result<(), Failure> {
    let result = match command {
        ApprovalCommand::List(args) => list(args, context).await,
        ApprovalCommand::Describe(args) => describe(&args, context).await,
        ApprovalCommand::Approve(args) => approve(&args, context).await,
        ApprovalCommand::Delete(args) => delete(&args, context).await,
        ApprovalCommand::Rules => {
            let rules = context.client().await?.approvals().get_rules(GetApprovalRulesRequest {}).await?;
            context.print_message(&rules, rules_text)
        }
        ApprovalCommand::SetRules(args) => set_rules(args, context).await,
    };
    result.hint_for(Reason::NotFound, "chancery auth approval list")
}

async fn list(args: FilterArgs, context: &Context) -> Result<(), Failure> {
    let approvals = context.client().await?.approvals();
    let request = ListApprovalsRequest { filter: args.filter, ..Default::default() };
    let views: Vec<_> = fetch_all(request, &approvals).await?.into_iter().map(to_summary).collect();
    context.print_list(views, APPROVAL_COLUMNS)
}

async fn get(args: &ApprovalIdArgs, client: &Client) -> Result<Approval, Failure> {
    let name = format!("approvals/{}", parse_approval_number(args)?.0);
    Ok(client.approvals().get(GetApprovalRequest { name }).await?)
}

async fn describe(args: &ApprovalIdArgs, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    context.print(&review(get(args, &client).await?, &client, context).await?.0)
}

/// Returns all that an approver must see, and the hash to sign. The node may be malicious, so both come from the same
/// bytes.
async fn review(approval: Approval, client: &Client, context: &Context) -> Result<(ApprovalView, [u8; 32]), Failure> {
    let steps =
        parse_steps(&approval).filter(|steps| !steps.is_empty()).ok_or_else(|| undecodable_request(&approval))?;
    let hash = change_hash(&steps, approval.reset_index);
    let mut view = to_view(approval)?;
    if view.request.is_null() {
        view.changes = manifest::review(&Connection::new(client, context), &steps).await;
    }
    Ok((view, hash))
}

async fn approve(args: &ApproveArgs, context: &Context) -> Result<(), Failure> {
    let revision = parse_approval_number(&args.target)?;
    let (client, signer) = context.client_and_key().await?;
    let name = format!("approvals/{}", revision.0);
    let (details, change) = review(get(&args.target, &client).await?, &client, context).await?;
    if context.dry_run() {
        return context.print(&details);
    }
    match &args.change {
        Some(expected) if *expected == details.change_sha256 => {}
        Some(_) => {
            let message = format!("{name} has a different change hash, {}; nothing was signed", details.change_sha256);
            return Err(
                Failure::new(Exit::Conflict, message).hint(format!("chancery auth approval describe {}", revision.0))
            );
        }
        None => confirm(&details)?,
    }
    let signature = signer.sign(&signed_bytes(client.trust_document().statement().cluster_id, revision, &change))?;
    let request = ApproveRequest { name, spki: signer.spki_der(), signature, ..Default::default() };
    let Approval { signatures, required_approvals, .. } = client.approvals().approve(request).await?;
    let view = ApprovalView { approval: Approval { signatures, required_approvals, ..details.approval }, ..details };
    let title = view.title();
    let requester = &view.approval.requester;
    let text = format!("approved {title}, requested by {requester}: {} approvals", view.progress());
    context.print_as(&view, &text)
}

/// Shows the request on the terminal and asks the user to confirm it.
fn confirm(details: &ApprovalView) -> Result<(), Failure> {
    if !std::io::stdin().is_terminal() {
        let message = "cannot ask for confirmation: stdin is not a terminal";
        return Err(Failure::new(Exit::Usage, message).hint(format!("--change {}", details.change_sha256)));
    }
    note(&format!("{}\nApprove this request? Type yes:", details.text()));
    let mut input = String::new();
    let read_result = std::io::stdin().read_line(&mut input);
    match read_result.is_ok() && input.trim() == "yes" {
        true => Ok(()),
        false => Err(Failure::new(Exit::Failed, "not confirmed; nothing was signed")),
    }
}

async fn delete(args: &ApprovalIdArgs, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let details = to_summary(get(args, &client).await?);
    let name = &details.approval.name;
    let request = DeleteApprovalRequest { name: name.clone(), validate_only: context.dry_run(), ..Default::default() };
    let is_withdrawn = client.approvals().delete(request).await?.signature_withdrawn;
    let action = if is_withdrawn { "withdrew your signature from" } else { "deleted" };
    context.print_as(&details, &format!("{action} {name}: {}", details.title()))
}

async fn set_rules(args: SetRulesArgs, context: &Context) -> Result<(), Failure> {
    let rules = Some(ApprovalRules { required_approvals: args.required, ..ApprovalRules::default() });
    let request = SetApprovalRulesRequest { rules, validate_only: context.dry_run(), ..Default::default() };
    context.print_message(&context.client().await?.approvals().set_rules(request).await?, rules_text)
}

fn parse_approval_number(ApprovalIdArgs { approval }: &ApprovalIdArgs) -> Result<Revision, Failure> {
    let parsed = approval.strip_prefix("approvals/").unwrap_or(approval).parse().map(Revision);
    parsed.map_err(|_| {
        let message = format!("`{approval}` is not a valid approval number");
        Failure::new(Exit::Invalid, message).hint("chancery auth approval list")
    })
}

/// Returns the hash that an approver signs.
fn change_hash(steps: &[manifest::Step], reset_index: u64) -> [u8; 32] {
    let hash = crypto::hash::sha256(&plan_bytes(steps.iter().map(|step| (step.action, step.request.as_slice()))));
    if reset_index == 0 { hash } else { crypto::hash::sha256(&reset_bytes(&hash, Revision(reset_index))) }
}

/// Fails unless this build can show every step completely.
fn to_view(mut approval: Approval) -> Result<ApprovalView, Failure> {
    let steps = parse_steps(&approval).ok_or_else(|| undecodable_request(&approval))?;
    let requests: Option<Vec<_>> =
        steps.iter().map(|step| request_to_json(step.action.as_str(), &step.request)).collect();
    let mut requests = requests.ok_or_else(|| undecodable_request(&approval))?;
    let request = requests.pop().filter(|_| !approval.plan && requests.is_empty()).unwrap_or_default();
    let mut change_sha256 = hex::encode(&approval.change_sha256);
    // Signatures cover only the steps, so they replace what the node says about them.
    if let Some(first) = steps.first() {
        first.action.as_str().clone_into(&mut approval.action);
        approval.step_count = u32::try_from(steps.len()).unwrap_or(u32::MAX);
        change_sha256 = hex::encode(change_hash(&steps, approval.reset_index));
    }
    Ok(ApprovalView { approval, request, changes: Vec::new(), change_sha256 })
}

/// Like [`to_view`], for commands that sign nothing. A request that cannot be decoded must not make them fail.
fn to_summary(approval: Approval) -> ApprovalView {
    let change_sha256 = hex::encode(&approval.change_sha256);
    to_view(approval.clone()).unwrap_or(ApprovalView { approval, request: Value::Null, changes: vec![], change_sha256 })
}

fn undecodable_request(approval: &Approval) -> Failure {
    let message =
        format!("cannot show or sign {}: this version of the CLI cannot fully decode its request", approval.name);
    Failure::new(Exit::Failed, message).hint("upgrade the CLI to the cluster's version")
}

#[cfg(test)]
mod tests {
    use chancery_client::proto::access::v1::{ApplyPoliciesRequest, PolicyChanges};
    use chancery_client::proto::ca::v1::{CreateEntryRequest, Entry, UpdateEntryRequest};
    use chancery_client::proto::cluster::v1::Step;
    use chancery_client::proto::kms::v1::DestroyKeyRequest;
    use prost::Message as _;
    use serde_json::json;

    use super::*;

    #[test]
    fn request_is_shown_completely_or_not_at_all() {
        let name = "namespaces/pay/keys/cards".to_owned();
        let mut request = DestroyKeyRequest { name, version: 3, force: true, ..Default::default() }.encode_to_vec();
        let json = json!({ "name": "namespaces/pay/keys/cards", "version": 3, "force": true });
        assert_eq!(request_to_json("KeyService.DestroyKey", &request), Some(json));
        // Append a field that this build does not know.
        request.extend([0xf8, 0x07, 1]);
        assert_eq!(request_to_json("KeyService.DestroyKey", &request), None);
        assert_eq!(request_to_json("KeyService.Explode", &[]), None);
    }

    #[test]
    fn target_is_named_without_a_name_field() {
        for (request, expected) in [
            (json!({"key": {"parent": "namespaces/pay", "keyId": "cards"}}), "namespaces/pay/keys/cards"),
            (json!({"parent": "namespaces/pay", "identifier": "7"}), r#"namespaces/pay, identifier "7""#),
            (json!({"issuer": {"name": "certificateIssuers/corp"}}), "certificateIssuers/corp"),
            (json!({"slot": 2}), "slot 2"),
        ] {
            assert_eq!(ApprovalView { request, ..to_summary(Approval::default()) }.target(), expected);
        }
    }

    #[test]
    fn fields_without_effect_are_marked() {
        let name = "n".to_owned();
        let spiffe_id = "s".to_owned();
        let path = "p".to_owned();
        let entry = Some(Entry { name, spiffe_id, path, hint: "h".to_owned(), ..Default::default() });
        let create = CreateEntryRequest { entry: entry.clone(), ..Default::default() }.encode_to_vec();
        let shown = json!({"entry": {"name (ignored)": "n", "spiffeId (ignored)": "s", "path": "p", "hint": "h"}});
        assert_eq!(request_to_json("EntryService.CreateEntry", &create), Some(shown));
        let update_mask = Some(prost_types::FieldMask { paths: vec!["hint".to_owned()] });
        let update = UpdateEntryRequest { entry, update_mask, ..Default::default() }.encode_to_vec();
        let entry = json!({"name": "n", "spiffeId (ignored)": "s", "path (ignored)": "p", "hint": "h"});
        let shown = json!({"entry": entry, "updateMask": "hint"});
        assert_eq!(request_to_json("EntryService.UpdateEntry", &update), Some(shown));
    }

    #[test]
    fn policy_text_is_shown_without_hidden_statements() {
        let text = "// harmless\rpermit (principal, action, resource);\n\u{1b}[1A\u{202e}\"a\"".to_owned();
        let changes = Some(PolicyChanges { set: [("base".to_owned(), text)].into(), delete: vec!["old".to_owned()] });
        let request = ApplyPoliciesRequest { parent: "cluster".to_owned(), changes, ..Default::default() };
        let action = "PolicyService.ApplyPolicies".to_owned();
        let request = request.encode_to_vec();
        let approval = Approval { steps: vec![Step { action, request }], ..Approval::default() };
        let shown = to_view(approval).expect("request decodes").text();
        let lines =
            ["set policy base:", "// harmless", "permit (principal, action, resource);", r#"\u{1b}[1A\u{202e}"a""#];
        assert!(shown.ends_with(&lines.join("\n  | ")), "{shown}");
        assert!(shown.contains(r#""delete":["old"]"#), "{shown}");
    }

    #[test]
    fn only_the_signed_steps_decide_what_is_shown() {
        let step = Step { action: "KeyService.DestroyKey".to_owned(), request: Vec::new() };
        let action = "KeyService.RotateKey".to_owned();
        let change_sha256 = vec![7; 32];
        let claimed = Approval { action, change_sha256, step_count: 1, ..Approval::default() };
        let view = |steps: Vec<Step>| to_view(Approval { steps, ..claimed.clone() });
        let single = view(vec![step.clone()]).expect("decodes");
        assert_eq!(single.title(), "KeyService.DestroyKey");
        assert_ne!(single.change_sha256, hex::encode([7; 32]));
        let reset =
            to_view(Approval { steps: vec![step.clone()], reset_index: 9, ..claimed.clone() }).expect("decodes");
        assert!(reset.change_sha256 != single.change_sha256 && reset.text().contains(RESET_NOTE));
        assert_eq!(view(vec![step.clone(); 2]).expect("decodes").title(), "a plan of 2 steps");
        let unknown_field = Step { request: vec![0xf8, 0x07, 1], ..step.clone() };
        assert!(view(vec![unknown_field.clone(), step]).is_err());
        let listed = to_summary(Approval { steps: vec![unknown_field], ..claimed });
        assert_eq!(listed.target(), "a request that cannot be decoded");
    }
}
