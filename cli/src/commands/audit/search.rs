//! `chancery audit search`: merges matching records from all nodes into one list, newest first.

use std::collections::{BTreeSet, VecDeque};

use chancery_client::envelope::EncryptionContext;
use chancery_client::proto::audit::v1::{Record, SearchRequest};
use chancery_client::{Client, Error};
use clap::{Args, ValueEnum};

use super::RecordView;
use crate::context::Context;
use crate::context::all_nodes::{MISSING_HINT, Nodes, ReachedNode};
use crate::exit::Exit;
use crate::failure::{Failure, is_request_error, node_error_message};
use crate::input::encryption_context::parse_key_value;
use crate::input::pagination::PAGE_SIZE;
use crate::input::values::{now, parse_past_time, to_wire_time};
use crate::output::{Format, note};

/// Arguments of `audit search`.
#[derive(Args, Debug)]
pub(crate) struct SearchArgs {
    /// Only records of this exact principal, for example operators/root or a workload's SPIFFE ID
    #[arg(long, value_name = "PRINCIPAL")]
    principal: Option<String>,
    /// Only records of this resource or its children: keys/NAME, entries/NAME, namespaces/NAME, operators/NAME
    #[arg(long, value_name = "RESOURCE")]
    resource: Option<String>,
    /// Only records at or after this time (RFC 3339), or newer than this age (1h)
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Only records before this time (RFC 3339), or older than this age (1h)
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Only records with this outcome
    #[arg(long, value_name = "OUTCOME")]
    outcome: Option<OutcomeArg>,
    /// Only operations with exactly this encryption context; repeat for every pair that was passed to encrypt
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_key_value)]
    context: Vec<(String, String)>,
    /// Maximum number of records to show
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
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

/// Paged search results from one node. They cover the cluster log, which every node has, and the node's own log.
struct NodeCursor {
    address: String,
    client: Client,
    request: SearchRequest,
    records: VecDeque<Record>,
    exhausted: bool,
}

impl NodeCursor {
    /// Fetches pages until a record is buffered or the results end.
    ///
    /// More pages may follow a short or empty page, because each call scans a limited number of records.
    async fn fill(&mut self) -> Result<(), Error> {
        while self.records.is_empty() && !self.exhausted {
            let page = self.client.audit().search(self.request.clone()).await?;
            self.exhausted = page.next_page_token.is_empty() || page.next_page_token == self.request.page_token;
            self.request.page_token = page.next_page_token;
            self.records.extend(page.records);
        }
        Ok(())
    }
}

pub(super) async fn run(args: SearchArgs, client: &Client, context: &Context) -> Result<(), Failure> {
    let lacks_kind = args.resource.as_ref().is_some_and(|resource| !resource.contains('/'));
    let limit = args.limit;
    let mut remaining = limit;
    let request = request(args, &context.parent())?;
    let to_cursor = |ReachedNode { address, client, .. }| {
        let (address, request) = (address.to_string(), request.clone());
        NodeCursor { address, client, request, records: VecDeque::new(), exhausted: false }
    };
    let Nodes { reached, missing } = Nodes::connect(client, context).await;
    let mut cursors: Vec<NodeCursor> = reached.into_iter().map(to_cursor).collect();
    let mut node_errors: Vec<String> = missing.iter().map(ToString::to_string).collect();
    let mut printed_cluster_indexes = BTreeSet::new();
    // Text is printed as it arrives. JSON and YAML are collected into one array.
    let mut collected = Vec::new();
    while remaining > 0 {
        let mut readable = Vec::with_capacity(cursors.len());
        for mut cursor in cursors {
            match cursor.fill().await {
                Ok(()) => readable.push(cursor),
                Err(error) if is_request_error(&error) => return Err(error.into()),
                Err(error) => node_errors.push(format!("{}: {}", cursor.address, node_error_message(&error))),
            }
        }
        cursors = readable;
        let Some(record) = pop_newest(cursors.iter_mut().map(|cursor| &mut cursor.records)) else { break };
        if record.log != "cluster" || printed_cluster_indexes.insert(record.index) {
            remaining -= 1;
            match context.format() {
                Format::Table => context.print(&RecordView::from(record))?,
                Format::Json | Format::Yaml => collected.push(RecordView::from(record)),
            }
        }
    }
    context.print_as(&collected, "")?;
    if printed_cluster_indexes.is_empty() && remaining == limit {
        note(if lacks_kind {
            "no records found; a resource name must include its kind: --resource keys/NAME"
        } else {
            "no records found"
        });
    } else if remaining == 0 && has_more(&mut cursors, &printed_cluster_indexes).await {
        note(&format!("showing only the newest {limit} records; raise --limit or narrow the search"));
    }
    if node_errors.is_empty() {
        return Ok(());
    }
    let message = format!(
        "the results are missing the records of {}: {}",
        format_node_count(node_errors.len()),
        node_errors.join("; ")
    );
    Err(Failure::new(Exit::Unavailable, message).hint(MISSING_HINT))
}

/// Returns true if any node has a record that was not printed.
async fn has_more(cursors: &mut [NodeCursor], printed_cluster_indexes: &BTreeSet<u64>) -> bool {
    for cursor in cursors {
        // Ignore errors here: the requested records have already been printed.
        let is_readable = cursor.fill().await.is_ok();
        if is_readable
            && cursor
                .records
                .iter()
                .any(|record| record.log != "cluster" || !printed_cluster_indexes.contains(&record.index))
        {
            return true;
        }
    }
    false
}

fn format_node_count(nodes: usize) -> String {
    if nodes == 1 { "one node".to_owned() } else { format!("{nodes} nodes") }
}

/// Removes and returns the newest record at the front of any buffer.
fn pop_newest<'a>(buffers: impl Iterator<Item = &'a mut VecDeque<Record>>) -> Option<Record> {
    let time = |record: &Record| record.time.as_ref().map(|time| (time.seconds, time.nanos));
    buffers.filter(|records| !records.is_empty()).max_by_key(|records| records.front().and_then(time))?.pop_front()
}

fn request(args: SearchArgs, namespace: &str) -> Result<SearchRequest, Failure> {
    let time = |text: Option<String>| match text {
        Some(text) => parse_past_time(&text, now()).map(|time| Some(to_wire_time(time))),
        None => Ok(None),
    };
    let invalid = |reason| Failure::new(Exit::Invalid, reason);
    let outcome = args.outcome.map_or("", |outcome| match outcome {
        OutcomeArg::Allow => "allow",
        OutcomeArg::Deny => "deny",
        OutcomeArg::Fail => "fail",
    });
    let context = EncryptionContext::new(args.context).map_err(|refusal| invalid(refusal.to_string()))?;
    Ok(SearchRequest {
        principal: args.principal.unwrap_or_default(),
        resource: args.resource.map(|resource| qualify_resource(resource, namespace)).unwrap_or_default(),
        start_time: time(args.since).map_err(invalid)?,
        end_time: time(args.until).map_err(invalid)?,
        outcome: outcome.to_owned(),
        page_size: i32::try_from(args.limit).unwrap_or(i32::MAX).min(PAGE_SIZE),
        page_token: String::new(),
        context: context.iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
    })
}

/// Adds the namespace prefix, which `audit tail` omits, to a key or entry name so that it matches the stored records.
fn qualify_resource(resource: String, namespace: &str) -> String {
    let is_short = ["keys", "entries"].iter().any(|collection| {
        resource.strip_prefix(collection).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    });
    if is_short { format!("{namespace}/{resource}") } else { resource }
}

#[cfg(test)]
mod tests {
    use types::Time;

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
    fn sends_full_context_and_rejects_duplicate_keys() {
        let build = |pairs: &[&str]| {
            let context = pairs.iter().map(|text| parse_key_value(text).expect("valid pair")).collect();
            let (principal, resource, since, until, outcome) = (None, None, None, None, None);
            request(SearchArgs { principal, resource, since, until, outcome, context, limit: 1 }, "namespaces/default")
        };
        let context_pairs = build(&["tenant=acme", "table=orders"]).expect("valid request").context;
        let pairs: Vec<_> = context_pairs.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
        assert_eq!(pairs, [("table", "orders"), ("tenant", "acme")]);
        assert_eq!(build(&["tenant=acme", "tenant=b"]).expect_err("build should fail").exit(), Exit::Invalid);
    }

    #[test]
    fn merges_node_results_newest_first() {
        let at = |millis| Record { time: Some(to_wire_time(Time(millis))), index: millis, ..Record::default() };
        let mut buffers = [VecDeque::from([at(9), at(4)]), VecDeque::new(), VecDeque::from([at(1_007), at(5)])];
        let order: Vec<u64> =
            std::iter::from_fn(|| pop_newest(buffers.iter_mut())).map(|record| record.index).collect();
        assert_eq!(order, [1_007, 9, 5, 4]);
    }
}
