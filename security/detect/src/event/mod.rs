//! The events that the detectors evaluate.

mod audit;
mod leaf;

use std::net::IpAddr;

use serde_json::Value;
use types::detection::{Evidence, EvidenceSource};
use types::limits::EVIDENCE_TEXT_BYTES_MAX;
use types::{Action, Time, named_enum};

pub(crate) use self::audit::WAS_ALLOWED;

/// An API call, or a number of equal requests between two services.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    /// The audit record, as `{log}/{index}`.
    pub id: String,
    /// When it happened. Events from different logs arrive a few seconds out of order.
    pub at: Time,
    /// The kind of event.
    pub kind: EventKind,
    /// The identity that acted. For traffic, this is the calling peer and not the agent. Empty if it is unknown.
    pub subject: String,
    /// Who observed that `subject` acted.
    pub source: EvidenceSource,
    /// The operation, such as `CryptoService.Decrypt` or `MeshService.HttpRequest`.
    pub operation: String,
    /// The resource, such as `namespaces/pay/keys/cards` or `namespaces/pay/services/api`. May be empty.
    pub resource: String,
    /// The result. Traffic that monitor mode allowed against policy counts as denied.
    pub outcome: Outcome,
    /// The error reason, such as `PERMISSION_DENIED`. Empty on success.
    pub reason: String,
    /// The subject's address.
    pub address: Option<IpAddr>,
    /// The credential that the subject presented, such as `svid:{serial}` or `login:{id}`. May be empty.
    pub credential: String,
    /// How many calls, batch items or requests the event stands for. At least 1.
    pub count: u64,
    /// The audit record's details, by name. Counts are numbers, and hashes are lowercase hex. A record has so few that
    /// a list is faster to build and to search than a map.
    pub details: Vec<(String, Value)>,
}

/// What a summary of allowed traffic says about all traffic of its edge (docs/spec/mesh.md §4).
#[derive(Clone, Copy, Debug)]
pub(crate) struct EdgeRates {
    /// The requests in the busiest minute since [`Event::start`].
    pub(crate) peak: u64,
    /// The requests in the quietest of the last three minutes.
    pub(crate) plateau: u64,
}

named_enum! {
    /// The kind of an [`Event`].
    pub enum EventKind {
        /// A call to an API.
        Api = "api",
        /// Requests or connections between services, as an agent reported them.
        Traffic = "traffic",
    }
}

named_enum! {
    /// The result of an [`Event`].
    pub enum Outcome {
        /// It succeeded.
        Allow = "allow",
        /// It was refused because of the subject's permissions or status.
        Deny = "deny",
        /// It was permitted, but failed.
        Fail = "fail",
    }
}

impl Event {
    /// Creates one successful API call that a node authenticated.
    #[must_use]
    pub fn call(at: Time, subject: &str, operation: &str, resource: &str) -> Self {
        Self {
            id: String::new(),
            at,
            kind: EventKind::Api,
            subject: subject.to_owned(),
            source: EvidenceSource::Node,
            operation: operation.to_owned(),
            resource: resource.to_owned(),
            outcome: Outcome::Allow,
            reason: String::new(),
            address: None,
            credential: String::new(),
            count: 1,
            details: Vec::new(),
        }
    }

    /// Returns the operation without its service, such as `Decrypt`.
    #[must_use]
    pub fn method(&self) -> &str {
        let start = self.operation.bytes().rposition(|byte| byte == b'.').map_or(0, |dot| dot + 1);
        self.operation.get(start..).unwrap_or_default()
    }

    /// Returns the resource. For a key version, it is the key.
    pub(crate) fn target(&self) -> &str {
        without_version(&self.resource)
    }

    /// Returns whether the event is a dry run, or the retry of a change that has its own record.
    pub(crate) fn changed_nothing(&self) -> bool {
        self.has("validate_only") || self.has("repeats_entry")
    }

    /// Returns whether the event is an operation with a named key, or the read of a KMIP object's secret.
    pub(crate) fn is_key_operation(&self) -> bool {
        ["CryptoService.", "MaskingService."].iter().any(|service| self.operation.starts_with(service))
            || self.is_kmip_use()
    }

    /// Returns whether the event uses the secret of a KMIP object.
    pub(crate) fn is_kmip_use(&self) -> bool {
        self.is_one_of(&[Action::ExportKmipObject, Action::EncryptWithKmipObject, Action::DecryptWithKmipObject])
    }

    /// Returns when the period that a summary of traffic covers began. For any other event, returns its time.
    pub(crate) fn start(&self) -> Time {
        self.traffic_detail("start_ms").map_or(self.at, |start| self.at.min(Time(start)))
    }

    /// Returns the time of the last request in a summary of traffic. For any other event, returns its time.
    pub(crate) fn end(&self) -> Time {
        self.traffic_detail("end_ms").map_or(self.at, |end| self.at.min(Time(end)))
    }

    /// Returns the rates in a summary of traffic.
    pub(crate) fn edge_rates(&self) -> Option<EdgeRates> {
        let peak = self.traffic_detail("peak")?;
        let plateau = self.traffic_detail("plateau")?;
        Some(EdgeRates { peak, plateau: plateau.min(peak) })
    }

    fn traffic_detail(&self, name: &str) -> Option<u64> {
        if self.kind == EventKind::Traffic { self.number(name) } else { None }
    }

    /// Returns whether the record has a detail.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.detail(name).is_some()
    }

    /// Returns a text detail.
    #[must_use]
    pub fn text(&self, name: &str) -> Option<&str> {
        self.detail(name)?.as_str()
    }

    /// Returns a numeric detail.
    #[must_use]
    pub fn number(&self, name: &str) -> Option<u64> {
        self.detail(name)?.as_u64()
    }

    pub(crate) fn detail(&self, name: &str) -> Option<&Value> {
        self.details.iter().find(|(other, _)| other == name).map(|(_, value)| value)
    }

    /// Returns how many of the items of an allowed call succeeded. Anyone can send a service invalid ciphertexts.
    pub(crate) fn successes(&self) -> u64 {
        if !self.has("reasons") {
            return self.count;
        }
        let versions = self.text("versions").unwrap_or_default().split(' ');
        versions.filter_map(|version| version.split_once(':')?.1.parse::<u64>().ok()).fold(0, u64::saturating_add)
    }

    /// Describes the event as evidence for an alert.
    #[must_use]
    pub fn to_evidence(&self) -> Evidence {
        let calls = match (self.method(), self.count) {
            (method, ..=1) => method.to_owned(),
            (method, items) if self.number("items").is_some() => format!("{method} ({items} items)"),
            (method, count) => format!("{count} x {method}"),
        };
        let resource = if self.resource.is_empty() { String::new() } else { format!(" {}", self.resource) };
        let from = self.address.map(|address| format!(" from {address}")).unwrap_or_default();
        let outcome = match self.outcome {
            Outcome::Allow => "allowed",
            Outcome::Deny => "denied",
            Outcome::Fail => "failed",
        };
        let mut description = format!("{calls}{resource}{from}: {outcome}");
        description.truncate(description.floor_char_boundary(EVIDENCE_TEXT_BYTES_MAX));
        Evidence { at: self.at, record: self.id.clone(), description }
    }
}

/// Returns the key that a key version belongs to. Other resource names are unchanged.
pub(crate) fn without_version(resource: &str) -> &str {
    let parent = resource.trim_end_matches(|c: char| c.is_ascii_digit());
    parent.strip_suffix("/versions/").unwrap_or(resource)
}
