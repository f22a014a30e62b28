//! Converts audit leaves to events.
//!
//! The audit store has verified the leaves, so this skips the validation and re-encoding of `Record::from_leaf`.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde::Deserialize;
use serde_json::Value;
use types::Time;

use super::{AuditFields, Event, Outcome};

/// The fields of a leaf that an event needs (docs/spec/audit.md §2).
#[derive(Deserialize)]
struct Leaf<'a> {
    log: &'a str,
    index: u64,
    at_ms: u64,
    principal: String,
    action: String,
    resource: String,
    outcome: &'a str,
    #[serde(default)]
    reason: String,
    source: Option<SocketAddr>,
    #[serde(default)]
    credential: String,
    detail: BTreeMap<String, Tagged>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Tagged {
    Count(u64),
    Text(String),
    Sha256(String),
    Hmac(String),
}

impl Event {
    /// Converts the leaf of an audit record. Returns `None` if it is malformed.
    #[must_use]
    pub fn from_leaf(leaf: &[u8]) -> Option<Self> {
        let leaf: Leaf<'_> = serde_json::from_slice(leaf).ok()?;
        let details = leaf.detail.into_iter().map(|(name, value)| match value {
            Tagged::Count(count) => (name, Value::from(count)),
            Tagged::Text(text) | Tagged::Sha256(text) | Tagged::Hmac(text) => (name, Value::String(text)),
        });
        Some(Self::from_audit(AuditFields {
            id: format!("{}/{}", leaf.log, leaf.index),
            at: Time(leaf.at_ms),
            principal: leaf.principal,
            action: leaf.action,
            resource: leaf.resource,
            outcome: match leaf.outcome {
                "allow" => Outcome::Allow,
                "deny" => Outcome::Deny,
                _ => Outcome::Fail,
            },
            reason: leaf.reason,
            address: leaf.source.map(|source| source.ip().to_canonical()),
            credential: leaf.credential,
            details: details.collect(),
        }))
    }
}
