//! `chancery audit search`: lists matching records of all logs, newest first. `audit tail` has the same filters.

use chancery_client::Client;
use chancery_client::envelope::EncryptionContext;
use chancery_client::proto::audit::v1::SearchRequest;
use clap::{Args, ValueEnum};
use cli_common::input::pagination::PAGE_SIZE;
use cli_common::input::values::to_wire_time;
use cli_common::output::{Format, note};
use cli_common::{Context, Exit, Failure};
use serde::Serialize;
use serde_json::{Value, json};
use types::{NamespaceName, NodeId};

use super::record_view::{RecordView, note_gap, note_unreachable};
use crate::shared::audit_search::RangeArgs;
use crate::shared::encryption_context::parse_key_value;

/// Arguments of `audit search`.
#[derive(Args, Debug)]
pub(crate) struct SearchArgs {
    #[command(flatten)]
    filter: FilterArgs,
    /// Maximum number of records to show
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

/// The filters of `audit search` and `audit tail`.
#[derive(Args, Debug, Default)]
pub(super) struct FilterArgs {
    /// Only records of this exact principal, for example operators/root or a workload's SPIFFE ID
    #[arg(long, value_name = "PRINCIPAL")]
    principal: Option<String>,
    /// Only records of this action, for example Decrypt or KeyService.DestroyKey
    #[arg(long, value_name = "ACTION")]
    action: Option<String>,
    /// Only records of this resource or its children: keys/NAME, entries/NAME, namespaces/NAME, operators/NAME
    #[arg(long, value_name = "RESOURCE")]
    resource: Option<String>,
    #[command(flatten)]
    range: RangeArgs,
    /// Only records with this outcome
    #[arg(long, value_name = "OUTCOME")]
    outcome: Option<OutcomeArg>,
    /// Only operations with exactly this encryption context; repeat for every pair that was passed to encrypt
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_key_value)]
    context: Vec<(String, String)>,
}

/// Outcome of an audited action.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum OutcomeArg {
    /// The request succeeded
    Allow,
    /// The request was denied
    Deny,
    /// The request failed
    Fail,
}

/// The result of a search in JSON and YAML.
#[derive(Default, Serialize)]
struct SearchView {
    records: Vec<RecordView>,
    /// Whether more records match than `--limit` allows.
    truncated: bool,
    gaps: Vec<Value>,
    unreachable_nodes: Vec<String>,
}

pub(super) async fn run(args: SearchArgs, client: &Client, context: &Context) -> Result<(), Failure> {
    let lacks_kind = args.filter.resource.as_ref().is_some_and(|resource| !resource.contains('/'));
    let mut request = args.filter.resolve(client, context).await?;
    let mut view = SearchView::default();
    let mut gaps = Vec::new();
    let mut unreachable = Vec::new();
    let mut remaining = args.limit;
    // More pages may follow a short or empty page, because each call scans a limited number of records.
    loop {
        // One more record than the limit shows whether the result is truncated.
        request.page_size = i32::try_from(remaining).unwrap_or(i32::MAX).saturating_add(1).min(PAGE_SIZE);
        let page = client.audit().search(request.clone()).await?;
        gaps.extend(page.gaps);
        unreachable.extend(page.unreachable_nodes);
        for record in page.records {
            if remaining == 0 {
                view.truncated = true;
                break;
            }
            remaining -= 1;
            match context.format() {
                Format::Table => context.print(&RecordView::from(record))?,
                Format::Json | Format::Yaml => view.records.push(RecordView::from(record)),
            }
        }
        if view.truncated || page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
    }
    if view.truncated {
        note(&format!("showing only the newest {} records; raise --limit or narrow the search", args.limit));
    } else if remaining == args.limit {
        let name = if request.resource.is_empty() { String::new() } else { format!(" for {}", request.resource) };
        let hint = if lacks_kind { "; a resource name must include its kind: --resource keys/NAME" } else { "" };
        note(&format!("no records found{name}{hint}"));
    }
    note_unreachable(&unreachable);
    view.unreachable_nodes = unreachable.into_iter().map(|node| NodeId(node).to_string()).collect();
    for gap in gaps {
        note_gap(&gap);
        view.gaps.push(json!({ "log": gap.log, "start": gap.start_index, "end": gap.end_index, "cause": gap.cause }));
    }
    context.print_as(&view, "")
}

impl FilterArgs {
    /// Builds the request, with times by the cluster's clock.
    pub(super) async fn resolve(self, client: &Client, context: &Context) -> Result<SearchRequest, Failure> {
        let (since, until) = self.range.resolve(client).await?;
        let request = self.into_request(context.explicit_namespace(), &context.parent())?;
        Ok(SearchRequest { start_time: since.map(to_wire_time), end_time: until.map(to_wire_time), ..request })
    }

    /// Builds a request without times that is limited to `scope`, and resolves short resource names in `parent`.
    ///
    /// Only an explicit `--namespace` is a scope. A default would hide records without the user noticing.
    fn into_request(self, scope: Option<&NamespaceName>, parent: &str) -> Result<SearchRequest, Failure> {
        let invalid = |reason| Failure::new(Exit::Invalid, reason);
        if let Some((kind, _)) = self.resource.as_deref().and_then(|resource| resource.split_once('/'))
            && ["key", "alias", "entry", "namespace", "operator", "agent"].contains(&kind)
        {
            return Err(invalid(format!("`{kind}` is not a kind of resource: use the plural, as in keys/NAME")));
        }
        let outcome = self.outcome.map_or("", |outcome| match outcome {
            OutcomeArg::Allow => "allow",
            OutcomeArg::Deny => "deny",
            OutcomeArg::Fail => "fail",
        });
        let context = EncryptionContext::new(self.context).map_err(|refusal| invalid(refusal.to_string()))?;
        Ok(SearchRequest {
            namespace: scope.map(ToString::to_string).unwrap_or_default(),
            principal: self.principal.unwrap_or_default(),
            action: self.action.unwrap_or_default(),
            resource: self.resource.map(|resource| qualify_resource(resource, parent)).unwrap_or_default(),
            outcome: outcome.to_owned(),
            context: context.iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
            ..Default::default()
        })
    }
}

/// Adds the namespace prefix to a short key, alias or entry name so that it matches the stored records.
fn qualify_resource(resource: String, namespace: &str) -> String {
    let is_short = ["keys", "aliases", "entries"].iter().any(|collection| {
        resource.strip_prefix(collection).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    });
    if is_short { format!("{namespace}/{resource}") } else { resource }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_resource_names_get_namespace_prefix() {
        let table = [
            ("keys/invoices", "namespaces/acme/keys/invoices"),
            ("entries", "namespaces/acme/entries"),
            ("keys-of-mine", "keys-of-mine"),
            ("operators/root", "operators/root"),
            ("namespaces/x/keys/a", "namespaces/x/keys/a"),
        ];
        for (input, full) in table {
            assert_eq!(qualify_resource(input.to_owned(), "namespaces/acme"), full);
        }
    }

    #[test]
    fn singular_kind_is_rejected() {
        let filter = FilterArgs { resource: Some("key/invoices".to_owned()), ..FilterArgs::default() };
        assert_eq!(filter.into_request(None, "namespaces/a").expect_err("singular kind").exit(), Exit::Invalid);
    }

    #[test]
    fn sends_full_context_and_rejects_duplicate_keys() {
        let build = |pairs: &[&str]| {
            let context = pairs.iter().map(|text| parse_key_value(text).expect("valid pair")).collect();
            FilterArgs { context, ..FilterArgs::default() }.into_request(None, "namespaces/default")
        };
        let context_pairs = build(&["tenant=acme", "table=orders"]).expect("valid request").context;
        let pairs: Vec<_> = context_pairs.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
        assert_eq!(pairs, [("table", "orders"), ("tenant", "acme")]);
        assert_eq!(build(&["tenant=acme", "tenant=b"]).expect_err("build should fail").exit(), Exit::Invalid);
    }
}
