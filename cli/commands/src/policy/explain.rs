//! `chancery policy explain`: asks the cluster how it would decide one request.

use std::collections::BTreeMap;

use chancery_client::Client;
use chancery_client::proto::access::v1::{ContextAttribute, EvaluatePoliciesRequest, HypotheticalRequest};
use clap::Args;
use cli_common::input::algorithms::algorithm_parser;
use cli_common::input::times::parse_future_time;
use cli_common::input::values::{now, short_name, to_wire_time};
use cli_common::output::fields::{format_fields, or_dash};
use cli_common::output::{Show, note};
use cli_common::{Context, Exit, Failure};
use policy::hypothetical::{self, Attribute};
use serde::Serialize;
use types::{Action, GroupName, NamespaceName, Principal, Scope, Time};

use super::stored;
use crate::shared::encryption_context::parse_key_value;

/// Arguments of `policy explain`.
#[derive(Args, Debug)]
pub(crate) struct ExplainArgs {
    /// operators/NAME, users/PROVIDER/NAME, agents/NAME, or the SPIFFE ID of a workload
    principal: String,
    /// An action from `chancery policy schema`, for example Decrypt or HttpRequest
    action: String,
    /// keys/NAME, aliases/NAME, entries/NAME, a full resource name, cluster, or the SPIFFE ID of a service
    resource: String,
    /// Encryption context pair; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_key_value)]
    context: Vec<(String, String)>,
    /// Algorithm of the key [default: the key's own, or aes-256-gcm for a new key]
    #[arg(long, value_parser = algorithm_parser(), hide_possible_values = true)]
    algorithm: Option<String>,
    /// Method of an HttpRequest [default: GET]
    #[arg(long)]
    method: Option<String>,
    /// Normalized path of an HttpRequest [default: /]
    #[arg(long)]
    path: Option<String>,
    /// Context attribute to assume, for example mfa=true, source_ip=10.0.0.1, posture.secure_boot=true or
    /// now=2027-01-04T09:00:00Z; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_key_value)]
    assume: Vec<(String, String)>,
    /// Assume that the principal is also in this group, as a user's groups claim can make it; may be repeated
    #[arg(long, value_name = "NAME")]
    group: Vec<GroupName>,
    /// Also show cluster-wide role bindings, risk and posture; needs a cluster-wide role
    #[arg(long)]
    cluster_wide: bool,
}

#[derive(Serialize, Debug)]
struct Explanation {
    allowed: bool,
    reason: String,
    statement: String,
    /// `NAME.cedar:LINE`, if the caller may read the deciding policy.
    location: Option<String>,
    groups: Vec<String>,
    roles: Vec<String>,
    bindings: Vec<CoveringView>,
    context_read: Vec<String>,
    /// The elements of a set are separated by commas.
    context: BTreeMap<String, String>,
}

#[derive(Serialize, Debug)]
struct CoveringView {
    principal: String,
    role: String,
    scope: String,
}

impl Show for Explanation {
    fn text(&self) -> String {
        let list = |items: &[String]| or_dash(&items.join(", "));
        let decision = if self.allowed { "allow" } else { "deny" };
        let mut fields = vec![("decision", decision.to_owned()), ("reason", self.reason.clone())];
        fields.extend(self.location.clone().map(|location| ("location", location)));
        fields.extend([("groups", list(&self.groups)), ("roles", list(&self.roles))]);
        for CoveringView { principal, role, scope } in &self.bindings {
            fields.push(("binding", format!("{role} in {scope} to {principal}")));
        }
        let assumed: Vec<String> = self.context.iter().map(|(name, value)| format!("{name}={value}")).collect();
        fields.extend([("policies read", list(&self.context_read)), ("assumed", assumed.join(" "))]);
        format_fields(&fields)
    }
}

pub(super) async fn run(args: ExplainArgs, context: &Context) -> Result<(), Failure> {
    let invalid = |reason: String| Failure::new(Exit::Invalid, reason);
    let resource = qualify_resource(&args.resource, context.namespace());
    if !resource.contains('/') && resource != "cluster" {
        return Err(invalid(format!("`{resource}` does not say what kind of resource it is"))
            .hint(format!("keys/{resource}, aliases/{resource}, entries/{resource} or namespaces/{resource}")));
    }
    let (principal, action, parsed) = hypothetical::parse(&args.principal, &args.action, &resource).map_err(invalid)?;
    // Only the cluster knows the owner of a service under a path prefix, and it checks the parent.
    let owner = match &parsed {
        policy::Resource::Service(_, None) => context.explicit_namespace().cloned(),
        other => other.namespace(),
    };
    if context.explicit_namespace().is_some_and(|namespace| owner.as_ref() != Some(namespace)) {
        let message = format!("`{resource}` is not in namespace `{}`", context.namespace());
        return Err(Failure::new(Exit::Usage, message).hint("remove `--namespace`"));
    }
    let parent = owner.filter(|_| !args.cluster_wide).map_or(Scope::Cluster, Scope::Namespace);
    let mut attributes = args.assume;
    attributes.extend(args.context.into_iter().map(|(key, value)| (format!("encryption_context.{key}"), value)));
    attributes.extend(args.method.map(|method| ("method".to_owned(), method)));
    attributes.extend(args.path.map(|path| ("path".to_owned(), path)));
    let time = take_time(&mut attributes).map_err(invalid)?;
    let creates_key = matches!(action, Action::CreateKey | Action::ImportKey);
    let request = HypotheticalRequest {
        principal: args.principal,
        action: args.action,
        resource: resource.clone(),
        groups: args.group.iter().map(ToString::to_string).collect(),
        time: time.map(to_wire_time),
        context: attributes.into_iter().map(|(name, value)| ContextAttribute { name, value }).collect(),
        algorithm: args.algorithm.or(creates_key.then(|| "aes-256-gcm".to_owned())).unwrap_or_default(),
    };
    let client = context.client().await?;
    let call = EvaluatePoliciesRequest { parent: parent.to_string(), requests: vec![request], changes: None };
    let evaluation = client.evaluations().evaluate(call).await?.evaluations.pop();
    let evaluation = evaluation.ok_or_else(|| Failure::new(Exit::Failed, "the node returned no result"))?;
    let decision = evaluation.current.unwrap_or_default();
    let mut assumed: BTreeMap<String, String> = time.iter().map(|time| ("now".to_owned(), time.to_rfc3339())).collect();
    for ContextAttribute { name, value } in evaluation.context {
        assumed.entry(name).and_modify(|values| *values = format!("{values},{value}")).or_insert(value);
    }
    if evaluation.resource_missing && !creates_key && action != Action::CreateEntry {
        note(&format!("note: `{resource}` does not exist"));
    }
    let is_given = |read: &str| assumed.keys().any(|name| name.split('.').next() == Some(read));
    for read in evaluation.context_read.iter().filter(|read| *read != "now" && !is_given(read)) {
        let is_stored =
            matches!((read.as_str(), &principal), ("risk" | "device_compliant", _) | ("posture", Principal::Agent(_)));
        let value =
            if is_stored && parent != Scope::Cluster { "has the principal's current value" } else { "was left empty" };
        note(&format!("note: the policies read `{read}`, which {value}; set it with --assume"));
    }
    let bindings = evaluation.bindings.into_iter();
    context.print(&Explanation {
        location: locate(&client, &decision.statement).await?,
        allowed: decision.allowed,
        reason: decision.reason,
        statement: decision.statement,
        groups: evaluation.groups,
        roles: evaluation.roles,
        bindings: bindings.map(|b| CoveringView { principal: b.principal, role: b.role, scope: b.scope }).collect(),
        context_read: evaluation.context_read,
        context: assumed,
    })
}

/// Expands `keys/NAME`, `aliases/NAME` and `entries/NAME` to full resource names.
pub(super) fn qualify_resource(resource: &str, namespace: &NamespaceName) -> String {
    match resource.split_once('/') {
        Some(("keys" | "aliases" | "entries", _)) => format!("namespaces/{namespace}/{resource}"),
        _ => resource.to_owned(),
    }
}

/// Removes the attribute `now` and returns its value.
pub(super) fn take_time(attributes: &mut Vec<Attribute>) -> Result<Option<Time>, String> {
    let position = attributes.iter().position(|(name, _)| name == "now");
    position.map(|position| parse_future_time(&attributes.remove(position).1).map(|time| time.at(now()))).transpose()
}

/// Returns the file and line of a statement, unless it is built in or the caller may not read it.
async fn locate(client: &Client, id: &str) -> Result<Option<String>, Failure> {
    let Some(parent) = stored::parent_of(id) else { return Ok(None) };
    let policies = stored::fetch_if_visible(client, &parent).await?.unwrap_or_default();
    Ok(policies.iter().filter(|stored| id.starts_with(&stored.name)).find_map(|stored| {
        let statement = stored::statements(stored).into_iter().find(|statement| statement.id == id)?;
        Some(format!("{}.cedar:{}", short_name(&stored.name), statement.line))
    }))
}
