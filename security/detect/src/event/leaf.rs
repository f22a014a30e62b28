//! Converts audit leaves to events.
//!
//! The audit store has verified that a leaf is canonical (docs/spec/audit.md §2): its fields have a fixed order, and
//! no text contains a quotation mark. Reading them in that order is several times faster than parsing any JSON.

use std::net::SocketAddr;

use serde_json::Value;
use types::Time;
use types::detection::EvidenceSource;

use super::{Event, EventKind, Outcome};
use crate::text::split_once;

/// The unread part of a leaf. Its methods take the text that must precede a value, and consume nothing if it does not.
struct Reader<'a>(&'a str);

impl Event {
    /// Converts the leaf of an audit record. Returns `None` if it is malformed.
    #[must_use]
    pub fn from_leaf(leaf: &[u8]) -> Option<Self> {
        let mut reader = Reader(std::str::from_utf8(leaf).ok()?);
        let id = [reader.text(r#"{"v":1,"log":""#)?, "/", reader.digits(r#","index":"#)?].concat();
        let at = Time(reader.digits(r#","at_ms":"#)?.parse().ok()?);
        let subject = match reader.text(r#","principal":""#)? {
            escaped if escaped.contains('\\') => serde_json::from_str(&format!("\"{escaped}\"")).ok()?,
            plain => plain.to_owned(),
        };
        let operation = reader.text(r#","action":""#)?.to_owned();
        let resource = reader.text(r#","resource":""#)?.to_owned();
        let outcome = Outcome::parse(reader.text(r#","outcome":""#)?).unwrap_or(Outcome::Fail);
        let reason = reader.text(r#","reason":""#).unwrap_or_default().to_owned();
        reader.text(r#","request_id":""#);
        let address = reader.text(r#","source":""#).and_then(|source| source.parse::<SocketAddr>().ok());
        let address = address.map(|source| source.ip().to_canonical());
        reader.text(r#","front_end":""#);
        let credential = reader.text(r#","credential":""#).unwrap_or_default().to_owned();
        let kind = EventKind::Api;
        let source = EvidenceSource::Node;
        let count = 1;
        let details = reader.details()?;
        let event = Self {
            id,
            at,
            kind,
            subject,
            source,
            operation,
            resource,
            outcome,
            reason,
            address,
            credential,
            count,
            details,
        };
        Some(event.attributed())
    }
}

impl<'a> Reader<'a> {
    /// Reads text and its closing quotation mark.
    #[inline]
    fn text(&mut self, before: &str) -> Option<&'a str> {
        let (text, rest) = split_once(self.0.strip_prefix(before)?, b'"')?;
        self.0 = rest;
        Some(text)
    }

    #[inline]
    fn digits(&mut self, before: &str) -> Option<&'a str> {
        let rest = self.0.strip_prefix(before)?;
        let (digits, rest) = rest.split_at_checked(rest.bytes().position(|byte| !byte.is_ascii_digit())?)?;
        self.0 = rest;
        Some(digits)
    }

    /// Reads the rest of the leaf.
    fn details(mut self) -> Option<Vec<(String, Value)>> {
        let mut details = Vec::with_capacity(8);
        let mut next = self.text(r#","detail":{""#);
        while let Some(name) = next {
            let value = match self.digits(r#":{"count":"#) {
                Some(count) => Value::from(count.parse::<u64>().ok()?),
                None => {
                    let text = self.text(r#":{"text":""#).or_else(|| self.text(r#":{"hmac":""#));
                    Value::from(text.or_else(|| self.text(r#":{"sha256":""#))?)
                }
            };
            details.push((name.to_owned(), value));
            next = self.text(r#"},""#);
        }
        (self.0 == if details.is_empty() { r#","detail":{}}"# } else { "}}}" }).then_some(details)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The `audit` crate's tests check that records are encoded as these lines.
    #[test]
    fn leaf_is_read_as_a_json_parser_reads_it() {
        let samples = include_str!("../../../../audit/core/src/ocsf/samples.jsonl");
        for line in samples.lines().step_by(2) {
            let leaf: Value = serde_json::from_str(line).unwrap();
            let field = |name: &str| leaf[name].as_str().unwrap_or_default().to_owned();
            let untag = |value: &Value| value.as_object().unwrap().values().next().unwrap().clone();
            let details = leaf["detail"].as_object().into_iter().flatten();
            let at = Time(leaf["at_ms"].as_u64().unwrap());
            let mut expected = Event {
                id: format!("{}/{}", field("log"), leaf["index"]),
                outcome: match field("outcome").as_str() {
                    "allow" => Outcome::Allow,
                    "deny" => Outcome::Deny,
                    _ => Outcome::Fail,
                },
                reason: field("reason"),
                address: field("source").parse().ok().map(|source: SocketAddr| source.ip().to_canonical()),
                credential: field("credential"),
                details: details.map(|(name, value)| (name.clone(), untag(value))).collect(),
                ..Event::call(at, &field("principal"), &field("action"), &field("resource"))
            };
            expected.details.sort_by(|a, b| a.0.cmp(&b.0));
            assert_eq!(Event::from_leaf(line.as_bytes()), Some(expected.attributed()));
            assert_eq!(Event::from_leaf(&line.as_bytes()[..line.len() - 1]), None);
        }
    }
}
