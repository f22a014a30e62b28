//! Text output of a registration entry.

use chancery_client::proto::ca::v1 as ca;
use cli_common::input::values::short_name;
use cli_common::output::Columns;
use cli_common::output::fields::{enum_name, format_fields, or_dash, table_duration, table_time};

pub(super) const ENTRY_COLUMNS: Columns<ca::Entry> = &[
    ("ENTRY", |entry| short_name(&entry.name).to_owned()),
    ("SPIFFE ID", |entry| entry.spiffe_id.clone()),
    ("AGENT", |entry| short_name(&entry.parent_agent).to_owned()),
    ("STATE", state),
    ("TTL", |entry| table_duration(entry.svid_ttl.as_ref())),
    ("SELECTORS", |entry| entry.selectors.join(" ")),
];

pub(super) fn entry_text(entry: &ca::Entry) -> String {
    let labels: Vec<_> = entry.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let mesh = match entry.mesh() {
        ca::MeshMode::Unspecified => "off".to_owned(),
        mode => enum_name(mode.as_str_name(), "MESH_MODE_"),
    };
    format_fields(&[
        ("name", entry.name.clone()),
        ("spiffe id", entry.spiffe_id.clone()),
        ("agent", entry.parent_agent.clone()),
        ("selectors", entry.selectors.join(" ")),
        ("ttl", table_duration(entry.svid_ttl.as_ref())),
        ("jwt ttl", table_duration(entry.jwt_svid_ttl.as_ref())),
        ("dns names", or_dash(&entry.dns_names.join(", "))),
        ("hint", or_dash(&entry.hint)),
        ("state", state(entry)),
        ("labels", or_dash(&labels.join(", "))),
        ("federates with", or_dash(&entry.federates_with.join(" "))),
        ("mesh", mesh),
        ("created", table_time(entry.create_time.as_ref())),
        ("expires", table_time(entry.expire_time.as_ref())),
        ("etag", entry.etag.clone()),
    ])
}

fn state(entry: &ca::Entry) -> String {
    entry.state().as_str_name().trim_start_matches("ENTRY_STATE_").to_lowercase()
}
