//! The search of the audit logs.

pub(crate) mod record;

use axum::response::Response;
use prost_types::Timestamp;
use proto::audit::v1::{Record, SearchRequest};
use types::Action;

use super::context::Context;
use super::failure::Failure;
use super::layout::Page;
use super::navigation::{AUDIT, principal_href};
use super::paging::{Listing, PAGE_SIZE, no_matches};
use super::view::{Cell, Field, Form, Part, Section, Tone};

/// The number of gaps that are listed one by one.
const GAPS_SHOWN: usize = 5;

/// Shows the search. It has no live updates, because each would add records to its own results.
pub(crate) async fn search(context: Context) -> Response {
    let (switcher, results) = futures::join!(AUDIT.switcher(&context, "All namespaces"), results(&context));
    let outcomes = [("", "Any"), ("allow", "Allowed"), ("deny", "Denied"), ("fail", "Failed")];
    let form = Form::filters(AUDIT.path, "Search")
        .field(switcher)
        .field(Field::search("principal", "Principal", context.param("principal")).placeholder("operators/alice"))
        .field(context.field("action", "Action").placeholder("Decrypt"))
        .field(context.field("resource", "Resource").placeholder("namespaces/NAME/keys"))
        .field(Field::select("outcome", "Outcome", context.param("outcome"), &outcomes))
        .field(Field::time("from", "From (UTC)", context.param("from")))
        .field(Field::time("until", "Until (UTC)", context.param("until")));
    Page::main(AUDIT, "Every call to the cluster, newest first, from tamper-evident logs.")
        .filters(form)
        .section(Section::new("Records", results.unwrap_or_else(|failure| failure.parts())))
        .render(&context)
}

/// Returns the page of the record `{log}/{index}`, or an empty string if the user may not open it.
pub(crate) fn record_href(context: &Context, record: &str) -> String {
    if context.access.allows(Action::GetInclusionProof, "") {
        format!("{}/{record}", AUDIT.path)
    } else {
        String::new()
    }
}

async fn results(context: &Context) -> Result<Vec<Part>, Failure> {
    let param = |name: &str| context.param(name).to_owned();
    let request = SearchRequest {
        namespace: AUDIT.namespace(context),
        principal: param("principal"),
        action: param("action"),
        resource: param("resource"),
        outcome: param("outcome"),
        start_time: parse_time(context.param("from"))?,
        end_time: parse_time(context.param("until"))?,
        page_size: PAGE_SIZE,
        page_token: param("page"),
        ..Default::default()
    };
    let response = context.call(request).await?;
    let mut parts = Vec::new();
    if !response.unreachable_nodes.is_empty() {
        let nodes: Vec<String> = response.unreachable_nodes.iter().map(|node| format!("node-{node}")).collect();
        let text = format!("The latest records of {} may be missing.", nodes.join(", "));
        parts.push(Part::notice(Tone::Warning, "Some nodes did not respond", text));
    }
    if !response.gaps.is_empty() {
        let gaps = response.gaps.iter().take(GAPS_SHOWN);
        let gaps = gaps.map(|gap| match gap.cause.as_str() {
            "unknown_tail" => {
                format!("any records of {} from {} on (the log's end is unknown)", gap.log, gap.start_index)
            }
            "unsynced" => format!("any unsynced records of {} before {} (power cut)", gap.log, gap.start_index),
            cause => format!("{} from {} to {} ({})", gap.log, gap.start_index, gap.end_index, cause.replace('_', " ")),
        });
        let more = if response.gaps.len() > GAPS_SHOWN { ", and more" } else { "" };
        let text = format!("Not searched: {}{more}.", gaps.collect::<Vec<_>>().join(", "));
        parts.push(Part::notice(Tone::Info, "Some records could not be searched", text));
    }
    let listing = Listing { items: response.records, next: response.next_page_token };
    parts.extend(listing.parts(context, |records| table(context, records), no_matches()));
    Ok(parts)
}

/// Parses the value of a `datetime-local` input as UTC.
fn parse_time(text: &str) -> Result<Option<Timestamp>, Failure> {
    if text.is_empty() {
        return Ok(None);
    }
    let seconds = if text.matches(':').count() == 1 { ":00" } else { "" };
    let parsed = format!("{text}{seconds}Z").parse::<Timestamp>();
    parsed.map(Some).map_err(|_| Failure::invalid(Action::SearchRecords, "a time must look like 2027-01-04T09:00"))
}

fn table(context: &Context, records: &[Record]) -> Part {
    let rows = records.iter().map(|record| {
        let id = format!("{}/{}", record.log, record.index);
        let href = record_href(context, &id);
        // A user who cannot open the record's page sees its details here.
        let details = record.detail.iter().filter(|_| href.is_empty()).map(|(name, value)| format!("{name}={value}"));
        let details = details.collect::<Vec<_>>().join(" ");
        [
            Cell::text(id).link(href),
            Cell::time(record.time),
            Cell::name(&record.principal).link(principal_href(context, &record.principal)),
            Cell::text(&record.action),
            Cell::name(&record.resource).note(details),
            outcome(record),
        ]
    });
    Part::table("Audit records", ["Record", "Time", "Principal", "Action", "Resource", "Outcome"], rows)
}

fn outcome(record: &Record) -> Cell {
    let badge = match record.outcome.as_str() {
        "allow" => Cell::badge(Tone::Good, "allowed"),
        "deny" => Cell::badge(Tone::Bad, "denied"),
        _ => Cell::badge(Tone::Warning, "failed"),
    };
    badge.note(&record.reason)
}
