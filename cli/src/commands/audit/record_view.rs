//! Prints audit records, and notes about records that could not be read.

use std::collections::BTreeMap;

use audit::{GapCause, LogName};
use chancery_client::proto::audit::v1::{Gap, Record};
use serde::Serialize;
use types::NodeId;

use crate::output::fields::rfc3339;
use crate::output::{Show, note, printable};

/// Number of hex digits of a hashed detail in the table format.
const HASH_DIGITS: usize = 12;

/// An audit record.
#[derive(Serialize)]
pub(super) struct RecordView {
    log: String,
    index: u64,
    time: Option<String>,
    principal: String,
    action: String,
    resource: String,
    outcome: String,
    reason: String,
    request_id: String,
    source: String,
    front_end: String,
    credential: String,
    detail: BTreeMap<String, String>,
}

impl From<Record> for RecordView {
    fn from(wire: Record) -> Self {
        Self {
            time: rfc3339(wire.time.as_ref()),
            log: wire.log,
            index: wire.index,
            principal: wire.principal,
            action: wire.action,
            resource: wire.resource,
            outcome: wire.outcome,
            reason: wire.reason,
            request_id: wire.request_id,
            source: wire.source,
            front_end: wire.front_end,
            credential: wire.credential,
            detail: wire.detail.into_iter().collect(),
        }
    }
}

impl Show for RecordView {
    /// Formats the record as one line: the call, the record's number, and then `name=value` pairs.
    fn text(&self) -> String {
        let number = match self.log.as_str() {
            "cluster" => format!("#{}", self.index),
            log => format!("#{log}/{}", self.index),
        };
        let time = self.time.as_deref().unwrap_or("-");
        let call = [time, &self.outcome, &self.principal, &self.action, &self.resource, &self.reason, &number];
        let mut parts: Vec<String> = call.into_iter().filter(|part| !part.is_empty()).map(str::to_owned).collect();
        for (name, value) in [("source", &self.source), ("via", &self.front_end), ("credential", &self.credential)] {
            if !value.is_empty() {
                parts.push(format!("{name}={}", quote(value)));
            }
        }
        parts.extend(self.detail.iter().filter_map(|(name, value)| self.format_detail(name, value)));
        printable(&parts.join(" "))
    }
}

impl RecordView {
    /// Formats a detail. `old_NAME` and `new_NAME` are combined into `NAME=OLD->NEW`.
    fn format_detail(&self, name: &str, value: &str) -> Option<String> {
        if let Some(field) = name.strip_prefix("new_")
            && let Some(old) = self.detail.get(&format!("old_{field}"))
        {
            return Some(format!("{field}={}->{}", quote(shorten_hash(old)), quote(shorten_hash(value))));
        }
        let is_combined =
            name.strip_prefix("old_").is_some_and(|field| self.detail.contains_key(&format!("new_{field}")));
        (!is_combined).then(|| format!("{name}={}", quote(shorten_hash(value))))
    }
}

/// Prints a note about records that are not available.
pub(super) fn note_gap(gap: &Gap) {
    let (start, end) = (gap.start_index, gap.end_index);
    let text = match LogName::parse(&gap.log).zip(GapCause::parse(&gap.cause)) {
        Some((log, cause)) => audit::Gap { log, start, end, cause }.to_string(),
        None => format!("records from {start} of {} are not available: {}", gap.log, gap.cause),
    };
    note(&format!("note: {}", printable(&text)));
}

/// Prints a note about each node that did not respond.
pub(super) fn note_unreachable(nodes: &[u64]) {
    for node in nodes {
        note(&format!("note: {} did not respond, so its latest records may be absent", NodeId(*node)));
    }
}

/// Quotes a value that could be mistaken for several. Record text never contains a quotation mark.
fn quote(value: &str) -> String {
    if value.is_empty() || value.contains([' ', '>']) { format!("\"{value}\"") } else { value.to_owned() }
}

fn shorten_hash(value: &str) -> &str {
    match value.split_once(':') {
        Some((kind @ ("sha256" | "hmac"), hex)) if hex.len() == 64 && hex.bytes().all(|b| b.is_ascii_hexdigit()) => {
            value.get(..kind.len() + 1 + HASH_DIGITS).unwrap_or(value)
        }
        _ => value,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_formats_as_one_line() {
        let record = Record {
            log: "cluster".to_owned(),
            index: 431,
            principal: "operators/root".to_owned(),
            action: "KeyService.UpdateKey".to_owned(),
            resource: "namespaces/a/keys/b".to_owned(),
            outcome: "allow".to_owned(),
            ..Record::default()
        };
        let text = |record: Record| RecordView::from(record).text();
        let context = format!("hmac:{}", "ab".repeat(32));
        let detail = [("old_period", ""), ("new_period", "30d"), ("old_note", "a b"), ("context", context.as_str())];
        let changed = Record {
            source: "10.0.0.7:4000".to_owned(),
            front_end: "grpc".to_owned(),
            credential: "c1".to_owned(),
            detail: detail.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            ..record.clone()
        };
        assert_eq!(
            text(changed),
            "- allow operators/root KeyService.UpdateKey namespaces/a/keys/b #431 source=10.0.0.7:4000 via=grpc \
             credential=c1 context=hmac:abababababab period=\"\"->30d old_note=\"a b\""
        );
        let denied = Record {
            log: "node-1".to_owned(),
            outcome: "deny".to_owned(),
            reason: "NOT_FOUND".to_owned(),
            resource: "a\nb".to_owned(),
            ..record
        };
        assert_eq!(text(denied), "- deny operators/root KeyService.UpdateKey a\u{fffd}b NOT_FOUND #node-1/431");
    }
}
