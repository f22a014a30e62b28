//! Prints audit records, and notes about records that could not be read.

use std::collections::BTreeMap;

use audit::{GapCause, LogName};
use chancery_client::proto::audit::v1::{Gap, Record};
use cli_common::output::fields::rfc3339;
use cli_common::output::{Show, note, printable};
use serde::Serialize;
use types::{Millis, NodeId};

/// Number of hex digits of a hashed detail in the table format.
const HASH_DIGITS: usize = 12;
/// The side of an update that has no value.
const ABSENT: &str = "(none)";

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
        let plain = || Some(format!("{name}={}", quote(shorten_hash(value))));
        let Some(field) = name.strip_prefix("old_").or_else(|| name.strip_prefix("new_")) else { return plain() };
        let old = self.detail.get(&format!("old_{field}"));
        let new = self.detail.get(&format!("new_{field}"));
        if (old.is_none() || new.is_none()) && !self.action.contains(".Update") {
            return plain();
        }
        if name.starts_with("old_") && new.is_some() {
            return None;
        }
        let duration_field = field.strip_suffix("_ms");
        let side = |value: Option<&String>| match value.map(|text| (text, text.parse::<u64>())) {
            None => ABSENT.to_owned(),
            Some((_, Ok(millis))) if duration_field.is_some() => exact_duration(Millis(millis)),
            Some((text, _)) => quote(shorten_hash(text)),
        };
        Some(format!("{}={}->{}", duration_field.unwrap_or(field), side(old), side(new)))
    }
}

/// Formats a duration without rounding, which could hide a change.
fn exact_duration(duration: Millis) -> String {
    let text = duration.to_string().replace(' ', "");
    if text.parse::<Millis>().ok() == Some(duration) { text } else { format!("{}ms", duration.0) }
}

/// Prints a note about records that are not available.
pub(super) fn note_gap(gap: &Gap) {
    let start = gap.start_index;
    let end = gap.end_index;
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
    if value.is_empty() || value == ABSENT || value.contains([' ', '>', '=']) {
        format!("\"{value}\"")
    } else {
        value.to_owned()
    }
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
             credential=c1 context=hmac:abababababab period=\"\"->30d note=\"a b\"->(none)"
        );
        let detail = [("new_labels", "env=prod"), ("old_wait_ms", "7776000000"), ("new_wait_ms", "90000")];
        let detail = detail.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let line = text(Record { detail, ..record.clone() });
        assert!(line.ends_with(" labels=(none)->\"env=prod\" wait=90d->90000ms"), "{line}");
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
