//! `chancery auth approval`: manages changes that need the approval of several admins (docs/spec/approvals.md).
//!
//! The request shown to an approver is decoded from the same bytes that the approver signs.

use std::collections::BTreeMap;
use std::io::IsTerminal as _;

use chancery_client::proto::cluster::v1::{
    Approval, ApprovalRules, ApproveRequest, DeleteApprovalRequest, GetApprovalRequest, GetApprovalRulesRequest,
    ListApprovalsRequest, SetApprovalRulesRequest,
};
use clap::{Args, Subcommand};
use cli_common::input::pagination::{FilterArgs, fetch_all};
use cli_common::input::values::short_name;
use cli_common::output::fields::{NodeName, format_fields, or_dash, table_time};
use cli_common::output::{Columns, Show, api_json, note};
use cli_common::{Context, Exit, Failure, ResultExt as _};
use proto::descriptors::request_to_json;
use serde::Serialize;
use serde_json::Value;
use types::approvals::{ApprovalKind, change_bytes, signed_bytes};
use types::{Action, Reason, Revision};

/// Subcommands of `approval`.
#[derive(Subcommand, Debug)]
pub(crate) enum ApprovalCommand {
    /// List pending approval requests
    List(FilterArgs),
    /// Show an approval request in full, with its requester
    Describe(ApprovalIdArgs),
    /// Approve another admin's request by signing it with your key
    ///
    /// Shows the request and asks for confirmation. The change is executed, once, when the requester repeats the
    /// original command within 24 hours.
    Approve(ApproveArgs),
    /// Delete any admin's approval request before it expires
    Delete(ApprovalIdArgs),
    /// Show which operations need approval
    Rules,
    /// Set how many approvals each kind of operation needs
    ///
    /// Once rules are set, operations with no approval threshold are denied, and changing the rules also needs
    /// approval.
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
#[group(required = true, multiple = true)]
pub(crate) struct SetRulesArgs {
    /// Number of approvals for every kind of operation not listed with --require
    #[arg(long, value_name = "N")]
    all: Option<u32>,
    /// Number of approvals for one kind: destroy, export, loosen, release, reset-time, rekey, govern, import, seal,
    /// remove-node or policy; may be repeated
    #[arg(long, value_name = "KIND=N", value_parser = parse_requirement)]
    require: Vec<(ApprovalKind, u32)>,
    /// Remove all rules, so that no operation needs approval
    #[arg(long, conflicts_with_all = ["all", "require"])]
    off: bool,
}

fn parse_requirement(text: &str) -> Result<(ApprovalKind, u32), String> {
    let parsed = text.split_once('=').and_then(|(kind, count)| Some((ApprovalKind::parse(kind)?, count.parse().ok()?)));
    parsed.ok_or_else(|| {
        let kinds: Vec<_> = ApprovalKind::ALL.into_iter().map(ApprovalKind::as_str).collect();
        format!("invalid requirement `{text}`: expected KIND=N, where KIND is one of {}", kinds.join(", "))
    })
}

/// An approval. In the output, the other two fields replace the message's own.
#[derive(Serialize, Debug)]
struct ApprovalView {
    #[serde(flatten, serialize_with = "api_json::serialize")]
    approval: Approval,
    /// The request, decoded to JSON.
    request: Value,
    /// SHA-256 hash of the change, as it appears in the audit log. It is computed here, not by the node.
    change_sha256: String,
}

impl ApprovalView {
    /// Returns the name of the request's target resource, or a dash if there is none.
    fn target(&self) -> String {
        // The JSON mapping writes a 64-bit ID as a string.
        if let Some(node) = self.request.get("node").and_then(Value::as_str).and_then(|id| id.parse().ok()) {
            return NodeName(node).to_string();
        }
        let inner = ["namespace", "loginRole"].into_iter().find_map(|field| self.request.get(field)?.get("name"));
        let target = ["name", "binding", "operatorId", "groupId", "parent"]
            .into_iter()
            .find_map(|field| self.request.get(field))
            .or(inner);
        or_dash(
            &target.map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned)).unwrap_or_default(),
        )
    }

    fn progress(&self) -> String {
        format!("{} of {}", self.approval.signatures.len(), self.approval.required_approvals)
    }
}

const APPROVAL_COLUMNS: Columns<ApprovalView> = &[
    ("APPROVAL", |view| short_name(&view.approval.name).to_owned()),
    ("ACTION", |view| view.approval.action.clone()),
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
            ("action", approval.action.clone()),
            ("request", request.to_string()),
            ("requester", approval.requester.clone()),
            ("approvals", format!("{} {}", self.progress(), approvers.join(" ")).trim_end().to_owned()),
            ("expires", table_time(approval.expire_time.as_ref())),
            ("change sha-256", self.change_sha256.clone()),
        ]);
        let policies = policies.iter().filter_map(Value::as_object).flatten();
        let policies = policies.map(|(name, text)| format_policy(name, text.as_str().unwrap_or_default()));
        std::iter::once(fields).chain(policies).collect::<Vec<_>>().join("\n\n")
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
    if !rules.enabled {
        return "no approval rules are set: no operation needs approval".to_owned();
    }
    let describe_rule = |kind: ApprovalKind| match rules.thresholds.get(kind.as_str()) {
        Some(1) => (kind.as_str(), "1 other admin".to_owned()),
        Some(count) => (kind.as_str(), format!("{count} other admins")),
        None => (kind.as_str(), "denied".to_owned()),
    };
    format_fields(&ApprovalKind::ALL.map(describe_rule))
}

/// Runs an `approval` subcommand.
pub(crate) async fn run(command: ApprovalCommand, context: &Context) -> Result<(), Failure> {
    let result = match command {
        ApprovalCommand::List(args) => list(args, context).await,
        ApprovalCommand::Describe(args) => context.print(&to_view(get(&args, context).await?)?),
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
    let views: Result<Vec<_>, _> = fetch_all(request, &approvals).await?.into_iter().map(to_view).collect();
    context.print_list(views?, APPROVAL_COLUMNS)
}

async fn get(args: &ApprovalIdArgs, context: &Context) -> Result<Approval, Failure> {
    let name = format!("approvals/{}", parse_approval_number(args)?.0);
    Ok(context.client().await?.approvals().get(GetApprovalRequest { name }).await?)
}

async fn approve(args: &ApproveArgs, context: &Context) -> Result<(), Failure> {
    let revision = parse_approval_number(&args.target)?;
    let (client, signer) = context.client_and_key().await?;
    let name = format!("approvals/{}", revision.0);
    let approval = client.approvals().get(GetApprovalRequest { name: name.clone() }).await?;
    // The node may be malicious, so display, compare and sign the same bytes.
    let change = change(&approval)?;
    let details = to_view(approval)?;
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
    let signature = signer.sign(&signed_bytes(client.trust_document().statement().cluster_id, revision, &change));
    let request = ApproveRequest { name, spki: signer.spki_der(), signature, ..Default::default() };
    let Approval { signatures, required_approvals, .. } = client.approvals().approve(request).await?;
    let view = ApprovalView { approval: Approval { signatures, required_approvals, ..details.approval }, ..details };
    let (action, target, requester) = (&view.approval.action, view.target(), &view.approval.requester);
    let text = format!("approved {action} on {target}, requested by {requester}: {} approvals", view.progress());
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
    let details = to_view(get(args, context).await?)?;
    let Approval { name, action, .. } = &details.approval;
    let request = DeleteApprovalRequest { name: name.clone(), validate_only: context.dry_run(), ..Default::default() };
    context.client().await?.approvals().delete(request).await?;
    context.print_as(&details, &format!("deleted {name}: {action} on {}", details.target()))
}

async fn set_rules(args: SetRulesArgs, context: &Context) -> Result<(), Failure> {
    let defaults = args.all.into_iter().flat_map(|count| ApprovalKind::ALL.map(|kind| (kind, count)));
    let required: BTreeMap<_, _> =
        defaults.chain(args.require).map(|(kind, n)| (kind.as_str().to_owned(), n)).collect();
    let rules = Some(ApprovalRules { enabled: !args.off, thresholds: required, ..ApprovalRules::default() });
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

/// Returns the hash that an approver signs, computed from the action and the request bytes.
fn change(approval: &Approval) -> Result<[u8; 32], Failure> {
    let action = Action::parse(&approval.action).ok_or_else(|| undecodable_request(approval))?;
    Ok(crypto::hash::sha256(&change_bytes(action, &approval.request)))
}

fn to_view(approval: Approval) -> Result<ApprovalView, Failure> {
    Ok(ApprovalView {
        change_sha256: hex::encode(change(&approval)?),
        request: request_to_json(&approval.action, &approval.request).ok_or_else(|| undecodable_request(&approval))?,
        approval,
    })
}

fn undecodable_request(approval: &Approval) -> Failure {
    let message =
        format!("cannot show or sign {}: this version of the CLI cannot fully decode its request", approval.name);
    Failure::new(Exit::Failed, message).hint("upgrade the CLI to the cluster's version")
}

#[cfg(test)]
mod tests {
    use chancery_client::proto::access::v1::{ApplyPoliciesRequest, PolicyChanges};
    use chancery_client::proto::cluster::v1::{ApprovalRules, SetApprovalRulesRequest};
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

        let required = ApprovalKind::ALL.map(|kind| (kind.as_str().to_owned(), 2)).into();
        let rules = Some(ApprovalRules { enabled: true, thresholds: required, ..ApprovalRules::default() });
        let request = SetApprovalRulesRequest { rules, ..Default::default() }.encode_to_vec();
        let json = request_to_json("ApprovalService.SetApprovalRules", &request).expect("request decodes");
        assert_eq!(json["rules"]["thresholds"]["govern"], 2);
    }

    #[test]
    fn policy_text_is_shown_without_hidden_statements() {
        let text = "// harmless\rpermit (principal, action, resource);\n\u{1b}[1A\u{202e}\"a\"".to_owned();
        let changes = Some(PolicyChanges { set: [("base".to_owned(), text)].into(), delete: vec!["old".to_owned()] });
        let request = ApplyPoliciesRequest { parent: "cluster".to_owned(), changes, ..Default::default() };
        let (action, request) = ("PolicyService.ApplyPolicies".to_owned(), request.encode_to_vec());
        let shown = to_view(Approval { action, request, ..Approval::default() }).expect("request decodes").text();
        let lines =
            ["set policy base:", "// harmless", "permit (principal, action, resource);", r#"\u{1b}[1A\u{202e}"a""#];
        assert!(shown.ends_with(&lines.join("\n  | ")), "{shown}");
        assert!(shown.contains(r#""delete":["old"]"#), "{shown}");
    }

    #[test]
    fn approval_output_fields_are_filterable() {
        let action = "KeyService.DestroyKey".to_owned();
        let view = to_view(Approval { action, ..Approval::default() }).expect("approval converts to a view");
        let pool = proto::descriptors::pool().expect("descriptors");
        let message = pool.get_message_by_name("chancery.cluster.v1.Approval").expect("message type exists");
        for field in serde_json::to_value(view).expect("JSON").as_object().expect("fields").keys() {
            assert!(message.get_field_by_name(field).is_some(), "{field}");
        }
    }
}
