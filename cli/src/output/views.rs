//! Output views of API resources. JSON field names are stable, times are RFC 3339, and durations are seconds with an
//! `s` suffix.

use std::collections::BTreeMap;

use chancery_client::proto::ca::v1 as ca;
use chancery_client::proto::cluster::v1 as cluster;
use prost_types::{Duration, Timestamp};
use serde::Serialize;

use crate::input::values::{format_date, format_minute, from_wire_duration, from_wire_time, short_name};
use crate::output::{Show, Table, printable};

/// Formats a time for JSON output.
pub(crate) fn rfc3339(time: Option<&Timestamp>) -> Option<String> {
    time.map(|time| from_wire_time(time).to_rfc3339())
}

/// Formats a duration for JSON output as seconds with an `s` suffix, as protobuf's JSON mapping does.
pub(crate) fn json_duration(duration: Option<&Duration>) -> Option<String> {
    let millis = from_wire_duration(duration?).0;
    let (whole, rest) = (millis / 1_000, millis % 1_000);
    Some(if rest == 0 { format!("{whole}s") } else { format!("{whole}.{rest:03}s") })
}

/// Formats a time for a table, to the minute, or `-` if it is absent.
pub(crate) fn table_time(time: Option<&Timestamp>) -> String {
    time.map_or_else(|| "-".to_owned(), |time| format_minute(from_wire_time(time)))
}

/// Formats a duration for a table, or `-` if it is absent.
pub(crate) fn table_duration(duration: Option<&Duration>) -> String {
    duration.map_or_else(|| "-".to_owned(), |duration| from_wire_duration(duration).to_string())
}

/// A list of resources, printed as a table or a JSON array.
#[derive(Serialize, Debug)]
#[serde(transparent)]
pub(crate) struct List<T>(pub Vec<T>);

/// A resource that can be printed as a table row.
pub(crate) trait Row {
    /// Returns an empty table with this resource's headings.
    fn table() -> Table;
    /// Adds this resource to the table.
    fn add_to(&self, table: &mut Table);
}

impl<T: Row + Serialize> Show for List<T> {
    fn text(&self) -> String {
        let mut table = T::table();
        for item in &self.0 {
            item.add_to(&mut table);
        }
        table.text()
    }
}

/// Output view of a registration entry.
#[derive(Serialize, Debug)]
pub(crate) struct EntryView {
    pub(crate) name: String,
    pub(crate) spiffe_id: String,
    pub(crate) parent_agent: String,
    pub(crate) selectors: Vec<String>,
    pub(crate) svid_ttl: Option<String>,
    pub(crate) dns_names: Vec<String>,
    pub(crate) hint: String,
    pub(crate) state: String,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) federates_with: Vec<String>,
    pub(crate) create_time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) expire_time: Option<String>,
    pub(crate) etag: String,
    #[serde(skip)]
    wire: (Option<Duration>, Option<Timestamp>, Option<Timestamp>),
}

impl From<ca::Entry> for EntryView {
    fn from(wire: ca::Entry) -> Self {
        Self {
            svid_ttl: json_duration(wire.svid_ttl.as_ref()),
            create_time: rfc3339(wire.create_time.as_ref()),
            expire_time: rfc3339(wire.expire_time.as_ref()),
            state: wire.state().as_str_name().trim_start_matches("ENTRY_STATE_").to_owned(),
            wire: (wire.svid_ttl, wire.create_time, wire.expire_time),
            labels: wire.labels,
            federates_with: wire.federates_with,
            name: wire.name,
            spiffe_id: wire.spiffe_id,
            parent_agent: wire.parent_agent,
            selectors: wire.selectors,
            dns_names: wire.dns_names,
            hint: wire.hint,
            etag: wire.etag,
        }
    }
}

impl Row for EntryView {
    fn table() -> Table {
        Table::new(["ENTRY", "SPIFFE ID", "AGENT", "STATE", "TTL", "SELECTORS"])
    }

    fn add_to(&self, table: &mut Table) {
        table.row([
            short_name(&self.name).to_owned(),
            self.spiffe_id.clone(),
            short_name(&self.parent_agent).to_owned(),
            self.state.to_lowercase(),
            table_duration(self.wire.0.as_ref()),
            self.selectors.join(" "),
        ]);
    }
}

impl Show for EntryView {
    fn text(&self) -> String {
        let (ttl, created, expires) = &self.wire;
        let labels: Vec<_> = self.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        format_fields(&[
            ("name", self.name.clone()),
            ("spiffe id", self.spiffe_id.clone()),
            ("agent", self.parent_agent.clone()),
            ("selectors", self.selectors.join(" ")),
            ("ttl", table_duration(ttl.as_ref())),
            ("dns names", or_dash(&self.dns_names.join(", "))),
            ("hint", or_dash(&self.hint)),
            ("state", self.state.to_lowercase()),
            ("labels", or_dash(&labels.join(" "))),
            ("federates with", or_dash(&self.federates_with.join(" "))),
            ("created", table_time(created.as_ref())),
            ("expires", table_time(expires.as_ref())),
            ("etag", self.etag.clone()),
        ])
    }
}

/// Output view of an enrolled agent or operator.
#[derive(Serialize, Debug)]
pub(crate) struct EnrolledView {
    pub(crate) name: String,
    pub spki_sha256: String,
    pub(crate) enroll_time: Option<String>,
    pub(crate) expire_time: Option<String>,
    pub(crate) revoked: bool,
    #[serde(skip)]
    evicted: bool,
    pub(crate) etag: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) acknowledged_sequence: Option<u64>,
    /// When the agent last acknowledged a bundle sequence number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) acknowledge_time: Option<String>,
    /// The attestor that admitted the agent, if it enrolled without a join token.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) attestor: String,
    /// Set if the operator became an admin through break-glass recovery, and no regular admin has re-enrolled it since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) recovery: Option<RecoveryView>,
    /// When the operator's current suspension ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) suspension_end_time: Option<String>,
    #[serde(skip)]
    expires: Option<Timestamp>,
}

/// Output view of an operator's break-glass recovery.
#[derive(Serialize, Debug)]
pub(crate) struct RecoveryView {
    recover_time: Option<String>,
    node: u64,
    slot: u32,
    opened_by: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    through: String,
}

impl From<cluster::Recovery> for RecoveryView {
    fn from(wire: cluster::Recovery) -> Self {
        let cluster::Recovery { recover_time, node, slot, unseal_method: opened_by, granted_by: through } = wire;
        Self { recover_time: rfc3339(recover_time.as_ref()), node, slot, opened_by, through }
    }
}

impl RecoveryView {
    /// Describes which seal authorized the recovery, and when.
    pub(crate) fn summary(&self) -> String {
        let Self { recover_time, node, slot, opened_by, through } = self;
        let through =
            if through.is_empty() { String::new() } else { format!("{through}, an admin recovered through ") };
        format!("{through}seal {slot} of node-{node} ({opened_by}) at {}", recover_time.as_deref().unwrap_or("-"))
    }
}

impl From<ca::Agent> for EnrolledView {
    fn from(wire: ca::Agent) -> Self {
        Self {
            enroll_time: rfc3339(wire.enroll_time.as_ref()),
            expire_time: rfc3339(wire.expire_time.as_ref()),
            expires: wire.expire_time,
            name: wire.name,
            spki_sha256: wire.spki_sha256,
            revoked: wire.revoked,
            evicted: wire.revoked && !wire.banned,
            etag: wire.etag,
            acknowledged_sequence: Some(wire.acknowledged_sequence),
            acknowledge_time: rfc3339(wire.acknowledge_time.as_ref()),
            attestor: wire.attestor,
            recovery: None,
            suspension_end_time: None,
        }
    }
}

impl From<cluster::Operator> for EnrolledView {
    fn from(wire: cluster::Operator) -> Self {
        Self {
            enroll_time: rfc3339(wire.enroll_time.as_ref()),
            expire_time: rfc3339(wire.expire_time.as_ref()),
            expires: wire.expire_time,
            name: wire.name,
            spki_sha256: wire.spki_sha256,
            revoked: wire.revoked,
            evicted: false,
            etag: wire.etag,
            acknowledged_sequence: None,
            acknowledge_time: None,
            attestor: String::new(),
            recovery: wire.recovery.map(RecoveryView::from),
            suspension_end_time: rfc3339(wire.suspension_end_time.as_ref()),
        }
    }
}

impl EnrolledView {
    /// Returns the date on which the enrollment expires.
    pub(crate) fn expiry_date(&self) -> String {
        self.expires.as_ref().map_or_else(|| "-".to_owned(), |time| format_date(from_wire_time(time)))
    }
}

impl Row for EnrolledView {
    fn table() -> Table {
        Table::new(["NAME", "STATE", "ENROLLED UNTIL", "KEY SHA-256"])
    }

    fn add_to(&self, table: &mut Table) {
        let state = match (&self.recovery, self.revoked) {
            (_, true) if self.evicted => "evicted".to_owned(),
            (_, true) => "revoked".to_owned(),
            (Some(recovery), false) => format!("enrolled by {}", recovery.summary()),
            (None, false) => "enrolled".to_owned(),
        };
        let state = match &self.suspension_end_time {
            Some(end) => format!("{state}, suspended until {end}"),
            None => state,
        };
        table.row([short_name(&self.name).to_owned(), state, self.expiry_date(), self.spki_sha256.clone()]);
    }
}

impl Show for EnrolledView {
    fn text(&self) -> String {
        single_row_table(self)
    }
}

/// Output view of a role binding.
#[derive(Serialize, Debug)]
pub(crate) struct BindingView {
    pub(crate) principal: String,
    pub(crate) role: String,
    pub(crate) scope: String,
}

impl From<cluster::Binding> for BindingView {
    fn from(wire: cluster::Binding) -> Self {
        let cluster::Binding { principal, role, scope } = wire;
        Self { principal, role, scope }
    }
}

impl Row for BindingView {
    fn table() -> Table {
        Table::new(["PRINCIPAL", "ROLE", "SCOPE"])
    }

    fn add_to(&self, table: &mut Table) {
        table.row([self.principal.clone(), self.role.clone(), self.scope.clone()]);
    }
}

impl Show for BindingView {
    fn text(&self) -> String {
        single_row_table(self)
    }
}

fn single_row_table<T: Row>(item: &T) -> String {
    let mut table = T::table();
    item.add_to(&mut table);
    table.text()
}

/// Formats name-value pairs, one per line, with the values aligned.
pub(crate) fn format_fields(pairs: &[(&str, String)]) -> String {
    let width = pairs.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let lines = pairs.iter().map(|(name, value)| format!("{name:<width$}  {}", printable(value)));
    lines.collect::<Vec<_>>().join("\n")
}

/// Returns `-` if the text is empty, and otherwise the text.
pub(crate) fn or_dash(text: &str) -> String {
    if text.is_empty() { "-".to_owned() } else { text.to_owned() }
}

/// Formats the status column of a resource that the cluster fetches, with the error if the last fetch failed.
pub(crate) fn fetch_status(status: &str, error: &str) -> String {
    if error.is_empty() { status.to_owned() } else { format!("{status} ({error})") }
}

pub(crate) fn state(enabled: bool) -> String {
    if enabled { "enabled" } else { "disabled" }.to_owned()
}
