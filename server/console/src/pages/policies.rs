//! The policies with their text, and the form that explains a decision.

use axum::response::Response;
use proto::access::v1::{
    ContextAttribute, EvaluatePoliciesRequest, Evaluation, HypotheticalRequest, ListPoliciesRequest, Policy,
};
use types::{Action, Scope};

use super::context::Context;
use super::failure::Failure;
use super::layout::Page;
use super::navigation::{POLICIES, parent};
use super::view::{Cell, Field, Form, Link, Part, Section, Tone, capitalize, short_name, time};
use super::{resources, review};

const EXPLAIN_PATH: &str = "/console/policies/explain";

pub(crate) async fn list(context: Context) -> Response {
    let namespace = POLICIES.namespace(&context);
    let (parent, flag) = if namespace.is_empty() {
        (Scope::Cluster.to_string(), "--cluster-wide".to_owned())
    } else {
        (parent(&namespace), format!("--namespace {namespace}"))
    };
    let (switcher, list) =
        futures::join!(POLICIES.switcher(&context, "Cluster-wide"), context.call(ListPoliciesRequest { parent }));
    let may_change = context.access.allows(Action::ApplyPolicies, &namespace);
    let sections = match list {
        Ok(list) if list.policies.is_empty() => {
            let text = "Roles decide what is allowed. Add Cedar policies for finer rules.";
            let empty = Part::empty("No policies here", text, &format!("chancery apply rules.cedar {flag}"));
            vec![Section::new("Custom policies", vec![empty])]
        }
        Ok(list) => list.policies.into_iter().map(|policy| policy_section(policy, may_change)).collect(),
        Err(failure) => vec![Section::plain(failure.parts())],
    };
    let explain = Link::new("Explain a decision", EXPLAIN_PATH).primary();
    Page::main(POLICIES, "The Cedar policies that apply in addition to roles.")
        .actions(
            context.access.allows(Action::ListAccess, &namespace).then(|| Link::new("Review access", review::PATH)),
        )
        .actions(context.access.allows(Action::EvaluatePolicies, &namespace).then_some(explain))
        .filters(Form::filters(POLICIES.path, "Apply").field(switcher))
        .sections(sections)
        .sections(context.access.session_notice(&[Action::ApplyPolicies], "change a policy"))
        .render(&context)
}

pub(crate) async fn explain(context: Context) -> Response {
    let text = |name: &'static str, label: &'static str| Field::text(name, label, context.param(name));
    let assume = Field::lines("assume", "Context", context.param("assume"));
    let form = Form::get(EXPLAIN_PATH, "Explain")
        .field(text("principal", "Principal").required().hint("operators/NAME, users/PROVIDER/NAME or a SPIFFE ID."))
        .field(text("action", "Action").required().hint("For example Decrypt or HttpRequest."))
        .field(text("resource", "Resource").required().hint("namespaces/NS/keys/NAME, cluster, or a SPIFFE ID."))
        .field(text("ns", "Namespace").hint("Optional. The owner of a service whose ID is not under /ns/."))
        .field(text("groups", "Additional groups").hint("Optional. Separate the names with spaces."))
        .field(assume.hint("Optional. One name=value on each line, such as mfa=true or encryption_context.tenant=a."));
    let decision = if context.param("principal").is_empty() {
        vec![Part::empty("No request yet", "Describe a request to see whether it is allowed, and why.", "")]
    } else {
        evaluate(&context).await.map_or_else(|failure| failure.parts(), decision_parts)
    };
    Page::detail(POLICIES, "Explain a decision", "Decides a request under the current policies without executing it.")
        .section(Section::new("Request", vec![Part::Form(form)]).half())
        .section(Section::new("Decision", decision).half())
        .render(&context)
}

fn policy_section(policy: Policy, may_change: bool) -> Section {
    let href = |page: &str| resources::href(Action::ListPolicies, page, &[&policy.name]);
    let links = [Link::new("Delete", href("delete")), Link::new("Edit", href("edit"))];
    let updated = policy.update_time.map(time).unwrap_or_default();
    Section::new(short_name(&policy.name), vec![Part::Code(policy.text)])
        .description(&format!("Applied by {} at {updated}.", policy.updated_by))
        .links(links.into_iter().filter(|_| may_change))
}

async fn evaluate(context: &Context) -> Result<Evaluation, Failure> {
    let request = evaluation_request(context).map_err(|text| Failure::invalid(Action::EvaluatePolicies, text))?;
    let mut response = context.call(request).await?;
    response.evaluations.pop().ok_or_else(|| Failure::invalid(Action::EvaluatePolicies, "the node returned no result"))
}

fn evaluation_request(context: &Context) -> Result<EvaluatePoliciesRequest, String> {
    let [principal, action, resource] = ["principal", "action", "resource"].map(|name| context.param(name));
    let (_, parsed_action, parsed_resource) = policy::hypothetical::parse(principal, action, resource)?;
    let creates_key = matches!(parsed_action, Action::CreateKey | Action::ImportKey);
    let mut request = HypotheticalRequest {
        principal: principal.to_owned(),
        action: action.to_owned(),
        resource: resource.to_owned(),
        groups: context.param("groups").split_whitespace().map(|group| short_name(group).to_owned()).collect(),
        algorithm: if creates_key { "aes-256-gcm".to_owned() } else { String::new() },
        ..Default::default()
    };
    for line in context.param("assume").lines().filter(|line| !line.trim().is_empty()) {
        let (name, value) = line.split_once('=').ok_or_else(|| format!("`{line}` is not of the form name=value"))?;
        let name = name.trim().to_owned();
        let value = value.trim().to_owned();
        if name == "now" {
            request.time = Some(value.parse().map_err(|_| "`now` must be a time such as 2027-01-04T09:00:00Z")?);
        } else {
            request.context.push(ContextAttribute { name, value });
        }
    }
    // The cluster as the parent also reveals cluster-wide bindings, so it needs a cluster-wide role.
    let namespace = match parsed_resource {
        policy::Resource::Service(_, None) => context.param("ns").parse::<types::NamespaceName>().ok(),
        other => other.namespace(),
    };
    let namespace = namespace.filter(|_| !context.access.allows(Action::EvaluatePolicies, ""));
    let parent = namespace.map_or(Scope::Cluster, Scope::Namespace).to_string();
    Ok(EvaluatePoliciesRequest { parent, requests: vec![request], changes: None })
}

fn decision_parts(evaluation: Evaluation) -> Vec<Part> {
    let decision = evaluation.current.unwrap_or_default();
    let (tone, title) = if decision.allowed { (Tone::Good, "Allowed") } else { (Tone::Bad, "Denied") };
    let bindings = evaluation.bindings.iter();
    let bindings: Vec<_> = bindings.map(|b| format!("{} in {} to {}", b.role, b.scope, b.principal)).collect();
    let mut parts = vec![
        Part::notice(tone, title, capitalize(&decision.reason)),
        Part::facts([
            ("Deciding statement", Cell::name(decision.statement)),
            ("Roles", Cell::tags(&evaluation.roles)),
            ("Groups", Cell::tags(&evaluation.groups)),
            ("Bindings", Cell::tags(&bindings)),
            ("Context used", Cell::tags(&evaluation.context_read)),
            ("Assumed", Cell::labels(evaluation.context.iter().map(|attribute| (&attribute.name, &attribute.value)))),
        ]),
    ];
    if evaluation.resource_missing {
        parts.push(Part::notice(Tone::Info, "The resource does not exist", "It was evaluated without labels."));
    }
    parts.push(Part::Text("Credentials, suspensions and quarantines are not checked.".to_owned()));
    parts
}
