//! Formats the fields that many views share. In JSON, times are RFC 3339 and durations are seconds with an `s` suffix.

use chancery_client::proto::cluster::v1 as cluster;
use chancery_client::trust::TrustDocument;
use prost_types::{Duration, Timestamp};
use serde::{Serialize, Serializer};
use types::{NodeId, SpkiHash};

use crate::input::values::{format_date, format_minute, from_wire_duration, from_wire_time};
use crate::output::printable;

pub use ca::certificate_pem;

/// A node number from the API, printed as `node-2` in every format. Zero means no node: `-` in a table, null in JSON.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NodeName(pub u64);

impl std::fmt::Display for NodeName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.0 == 0 { f.write_str("-") } else { write!(f, "{}", NodeId(self.0)) }
    }
}

impl Serialize for NodeName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.0 == 0 { serializer.serialize_none() } else { serializer.collect_str(self) }
    }
}

/// Formats node numbers from the API as `node-1, node-2`.
pub fn format_nodes(nodes: &[u64]) -> String {
    nodes.iter().map(|node| NodeName(*node).to_string()).collect::<Vec<_>>().join(", ")
}

/// Formats a time for JSON output.
pub fn rfc3339(time: Option<&Timestamp>) -> Option<String> {
    time.map(|time| from_wire_time(time).to_rfc3339())
}

/// Formats a duration for JSON output as seconds with an `s` suffix, as protobuf's JSON mapping does.
pub fn json_duration(duration: Option<&Duration>) -> Option<String> {
    let millis = from_wire_duration(duration?).0;
    let whole = millis / 1_000;
    let rest = millis % 1_000;
    Some(if rest == 0 { format!("{whole}s") } else { format!("{whole}.{rest:03}s") })
}

/// Formats a time for text output, to the second, or `-` if it is absent.
pub fn full_time(time: Option<&Timestamp>) -> String {
    rfc3339(time).unwrap_or_else(|| "-".to_owned())
}

/// Formats a time for a table, to the minute, or `-` if it is absent.
pub fn table_time(time: Option<&Timestamp>) -> String {
    time.map_or_else(|| "-".to_owned(), |time| format_minute(from_wire_time(time)))
}

/// Formats a time for a table, to the day, or `-` if it is absent.
pub fn table_date(time: Option<&Timestamp>) -> String {
    time.map_or_else(|| "-".to_owned(), |time| format_date(from_wire_time(time)))
}

/// Formats a duration for a table, or `-` if it is absent.
pub fn table_duration(duration: Option<&Duration>) -> String {
    duration.map_or_else(|| "-".to_owned(), |duration| from_wire_duration(duration).to_string())
}

/// Formats name-value pairs, one per line, with the values aligned.
pub fn format_fields(pairs: &[(&str, String)]) -> String {
    let width = pairs.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let lines = pairs.iter().map(|(name, value)| format!("{name:<width$}  {}", printable(value)));
    lines.collect::<Vec<_>>().join("\n")
}

/// Returns `-` if the text is empty, and otherwise the text.
pub fn or_dash(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { text.to_owned() }
}

/// Formats a flag as `yes` or `no`.
pub fn yes_no(value: bool) -> String {
    if value { "yes" } else { "no" }.to_owned()
}

/// Spells a protobuf enum value as the flags do, such as `key-compromise`.
pub fn enum_name(name: &str, prefix: &str) -> String {
    name.trim_start_matches(prefix).to_lowercase().replace('_', "-")
}

/// Formats the status column of a resource that the cluster fetches, with the error if the last fetch failed.
pub fn fetch_status(status: &str, error: &str) -> String {
    if error.is_empty() { status.to_owned() } else { format!("{status} ({error})") }
}

/// Returns the hash of the cluster key, as `--cluster-key` takes it.
pub fn cluster_key_hash(trust: &TrustDocument) -> SpkiHash {
    SpkiHash(crypto::hash::sha256(&trust.wire().cluster_spki))
}

/// Encodes each DER object as a PEM block with `label`, with LF line endings.
pub fn to_pem<'a>(label: &str, objects: impl IntoIterator<Item = &'a Vec<u8>>) -> String {
    objects.into_iter().map(|der| ca::to_pem(label, der)).collect()
}

/// Encodes DER certificates as concatenated PEM blocks.
pub fn certificates_to_pem(ders: &[Vec<u8>]) -> String {
    to_pem("CERTIFICATE", ders)
}

/// Describes which seal authorized a break-glass recovery, and when.
pub fn recovery_summary(recovery: &cluster::Recovery) -> String {
    let cluster::Recovery { recover_time, node, slot, unseal_method, granted_by } = recovery;
    let grantor =
        if granted_by.is_empty() { String::new() } else { format!("{granted_by}, an admin recovered through ") };
    format!("{grantor}seal {slot} of {} ({unseal_method}) at {}", NodeName(*node), full_time(recover_time.as_ref()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_has_same_spelling_in_text_and_json() {
        let nodes = [NodeName(2), NodeName(0)];
        assert_eq!(nodes.map(|node| node.to_string()), ["node-2", "-"]);
        assert_eq!(serde_json::json!(nodes), serde_json::json!(["node-2", null]));
    }
}
