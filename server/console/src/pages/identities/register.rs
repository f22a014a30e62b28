//! The form that registers a workload.

use axum::response::Response;
use proto::ca::v1::{CreateEntryRequest, Entry};
use types::{Action, EntryName};

use super::workload;
use crate::pages::context::Context;
use crate::pages::failure::Failure;
use crate::pages::layout::Page;
use crate::pages::navigation::{IDENTITIES, parent, workload_href};
use crate::pages::view::{Field, short_name};

pub(crate) const PATH: &str = "/console/identities/new";

pub(crate) async fn show(context: Context) -> Response {
    let namespace = IDENTITIES.namespace(&context);
    let mut failure = None;
    if context.is_post {
        match submit(&context, &namespace).await {
            Ok(Entry { spiffe_id, .. }) => {
                return context.redirect(&workload_href(&namespace, &spiffe_id), &format!("Registered {spiffe_id}."));
            }
            Err(error) => failure = Some(error),
        }
    }
    let lines = |name: &'static str, label: &'static str| Field::lines(name, label, context.param(name));
    let agents = "The agent on the workload's host, such as agents/web-1, or agents/- for all that serve the \
                  namespace. The Agents page shows how to enroll the first one.";
    let selectors = "One on each line, such as unix:uid:1000 or k8s:sa:billing. Every process that matches all of \
                     them gets the identity.";
    let entry = "Defaults to the last segment of the SPIFFE ID. Required if that segment has a variable.";
    let form = context
        .change_form("Register workload", &format!("chancery entry create --namespace {namespace}"), failure.as_ref())
        .hidden("ns", &namespace)
        .field(context.field("name", "Name").argument().hint("The end of its SPIFFE ID, such as billing."))
        .field(context.field("agent", "Agent").required().flag("--parent").hint(agents))
        .field(lines("selector", "Selectors").required().flag("--selector").hint(selectors))
        .field(lines("dns", "DNS names").flag("--dns").hint("Optional. One on each line, for its certificate."))
        .field(context.field("entry", "Entry name").flag("--name").hint(entry))
        .cancel(&IDENTITIES.href(&context));
    Page::detail(IDENTITIES, "Register a workload", &format!("In namespace {namespace}."))
        .change(Vec::new(), form, failure.as_ref())
        .render(&context)
}

async fn submit(context: &Context, namespace: &str) -> Result<Entry, Failure> {
    let path = workload::path(namespace, context.param("name"));
    let agent = context.param("agent");
    let name = Some(context.param("entry")).filter(|name| !name.is_empty()).unwrap_or_else(|| short_name(&path));
    let name = EntryName::parse(name)
        .map_err(|error| Failure::invalid(Action::CreateEntry, format!("{error}. Enter a valid name in Entry name")))?;
    let request = CreateEntryRequest {
        parent: parent(namespace),
        entry_id: name.to_string(),
        entry: Some(Entry {
            path,
            parent_agent: format!("agents/{}", agent.strip_prefix("agents/").unwrap_or(agent)),
            selectors: context.lines("selector"),
            dns_names: context.lines("dns"),
            ..Default::default()
        }),
        request_id: context.request_id(),
        validate_only: false,
    };
    context.call(request).await
}
