//! Output view of a registration entry.

use std::collections::BTreeMap;

use chancery_client::proto::ca::v1 as ca;
use prost_types::{Duration, Timestamp};
use serde::Serialize;

use crate::input::mesh_setting::MeshSetting;
use crate::input::values::short_name;
use crate::output::fields::{format_fields, json_duration, or_dash, rfc3339, table_duration, table_time};
use crate::output::{Row, Show, Table};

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
    pub(crate) mesh: &'static str,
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
            mesh: MeshSetting::from_wire(wire.mesh()).as_str(),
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
            ("mesh", self.mesh.to_owned()),
            ("created", table_time(created.as_ref())),
            ("expires", table_time(expires.as_ref())),
            ("etag", self.etag.clone()),
        ])
    }
}
