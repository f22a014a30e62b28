//! Converts audit records and tree heads to protobuf messages.

use audit::{DetailValue, Head, LogName, Record};
use kernel::wire::time::timestamp;
use proto::audit::v1 as wire;
use types::Refusal;

/// Converts an audit record and its Merkle leaf to wire form.
#[must_use]
pub(crate) fn record(record: &Record, leaf: Vec<u8>) -> wire::Record {
    let event = &record.event;
    wire::Record {
        log: record.log.to_string(),
        index: record.index,
        leaf,
        time: timestamp(event.at),
        principal: event.principal.to_string(),
        action: event.action.as_str().to_owned(),
        resource: event.resource.as_str().to_owned(),
        outcome: event.outcome.as_str().to_owned(),
        reason: event.outcome.reason().map(|reason| reason.as_str().to_owned()).unwrap_or_default(),
        request_id: event.request_id.map(|id| id.to_string()).unwrap_or_default(),
        detail: event.detail.iter().map(|(name, fact)| (name.as_str().to_owned(), format_field(fact))).collect(),
        source: event.source.map(|source| source.to_string()).unwrap_or_default(),
        front_end: event.front_end.map(|front_end| front_end.as_str().to_owned()).unwrap_or_default(),
        credential: event.credential.as_ref().map(ToString::to_string).unwrap_or_default(),
    }
}

fn format_field(fact: &DetailValue) -> String {
    match fact {
        DetailValue::Count(count) => count.to_string(),
        DetailValue::Text(text) => text.as_str().to_owned(),
        DetailValue::Digest(digest) => format!("sha256:{}", hex::encode(digest)),
        DetailValue::Hmac(tag) => format!("hmac:{}", hex::encode(tag)),
    }
}

/// Converts a log's tree head to wire form.
#[must_use]
pub(crate) fn head(head: &Head) -> wire::TreeHead {
    wire::TreeHead { log: head.log.to_string(), size: head.size, root: head.root.0.to_vec() }
}

/// Parses a log name. An empty name means the cluster log.
///
/// # Errors
/// Returns `InvalidArgument` if the name is malformed.
pub fn parse_log_name(name: &str) -> Result<LogName, Refusal> {
    if name.is_empty() {
        return Ok(LogName::Cluster);
    }
    LogName::parse(name)
        .ok_or_else(|| Refusal::invalid(format!("`{name}` is not a valid log name: use `cluster` or `node-{{n}}`")))
}

/// Converts a gap to its wire form.
pub(crate) fn gap(gap: &::audit::Gap) -> wire::Gap {
    wire::Gap {
        log: gap.log.to_string(),
        start_index: gap.start,
        end_index: gap.end,
        cause: gap.cause.as_str().to_owned(),
    }
}
