//! Output view of a namespace.

use std::collections::BTreeMap;

use chancery_client::proto::cluster::v1 as cluster;
use serde::Serialize;

use crate::commands::key::receipt::ReceiptView;
use crate::input::values::{format_minute, from_wire_time, short_name};
use crate::output::fields::{format_fields, json_duration, or_dash, rfc3339, table_duration, table_time};
use crate::output::{Row, Show, Table};

/// The fields of a namespace, as printed in every output format.
#[derive(Serialize, Debug)]
pub(crate) struct NamespaceView {
    pub(crate) name: String,
    pub(crate) min_rotation_period: Option<String>,
    pub(crate) dns_suffixes: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) path_prefixes: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) removed_path_prefixes: Vec<String>,
    pub(crate) selectors: Vec<String>,
    pub(crate) denied_profiles: Vec<String>,
    pub(crate) create_time: Option<String>,
    pub(crate) etag: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) restore_quarantine: Option<QuarantineView>,
    pub(crate) min_waiting_period: Option<String>,
    pub(crate) key_count: u64,
    pub(crate) entry_count: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) max_keys: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) max_entries: Option<u32>,
    pub(crate) version_count: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) max_versions: Option<u32>,
    pub(crate) subject_count: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) max_subjects: Option<u32>,
    pub(crate) limits: BTreeMap<String, u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) scheduled_destroy_time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) destroy_time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) receipt: Option<ReceiptView>,
    #[serde(skip)]
    wire: cluster::Namespace,
}

/// Output view of a namespace's restore quarantine.
#[derive(Serialize, Debug)]
pub(crate) struct QuarantineView {
    start_time: Option<String>,
    reason: String,
}

impl From<cluster::Namespace> for NamespaceView {
    fn from(wire: cluster::Namespace) -> Self {
        Self {
            name: wire.name.clone(),
            min_rotation_period: json_duration(wire.min_rotation_period.as_ref()),
            create_time: rfc3339(wire.create_time.as_ref()),
            dns_suffixes: wire.dns_suffixes.clone(),
            path_prefixes: wire.path_prefixes.clone(),
            removed_path_prefixes: wire.removed_path_prefixes.clone(),
            selectors: wire.selectors.clone(),
            denied_profiles: wire.denied_profiles.clone(),
            etag: wire.etag.clone(),
            restore_quarantine: wire.restore_quarantine.as_ref().map(|quarantine| QuarantineView {
                start_time: rfc3339(quarantine.start_time.as_ref()),
                reason: quarantine.reason.clone(),
            }),
            min_waiting_period: json_duration(wire.min_waiting_period.as_ref()),
            key_count: wire.key_count,
            entry_count: wire.entry_count,
            max_keys: wire.max_keys,
            max_entries: wire.max_entries,
            version_count: wire.version_count,
            max_versions: wire.max_versions,
            subject_count: wire.subject_count,
            max_subjects: wire.max_subjects,
            limits: wire.limits.clone(),
            scheduled_destroy_time: rfc3339(wire.scheduled_destroy_time.as_ref()),
            destroy_time: rfc3339(wire.destroy_time.as_ref()),
            receipt: wire.receipt.as_ref().map(ReceiptView::from),
            wire,
        }
    }
}

impl Row for NamespaceView {
    fn table() -> Table {
        Table::new(["NAMESPACE", "STATE", "KEYS", "ENTRIES", "MIN ROTATION PERIOD", "DNS SUFFIXES", "CREATED"])
    }

    fn add_to(&self, table: &mut Table) {
        table.row([
            short_name(&self.name).to_owned(),
            self.state(),
            format_quota(self.key_count, self.max_keys),
            format_quota(self.entry_count, self.max_entries),
            table_duration(self.wire.min_rotation_period.as_ref()),
            or_dash(&self.dns_suffixes.join(",")),
            table_time(self.wire.create_time.as_ref()),
        ]);
    }
}

impl Show for NamespaceView {
    fn text(&self) -> String {
        let quarantine = self.restore_quarantine.as_ref().map_or_else(|| "-".to_owned(), QuarantineView::text);
        let format_limit = |(name, value): (&String, &u64)| match *value {
            0 => format!("{name}=unlimited"),
            value => format!("{name}={value}"),
        };
        let limits: Vec<_> = self.limits.iter().map(format_limit).collect();
        let removed = self.removed_path_prefixes.iter().map(|prefix| format!("{prefix} (removed)"));
        let prefixes: Vec<String> = self.path_prefixes.iter().cloned().chain(removed).collect();
        let text = format_fields(&[
            ("name", self.name.clone()),
            ("state", self.state()),
            ("keys", format_quota(self.key_count, self.max_keys)),
            ("entries", format_quota(self.entry_count, self.max_entries)),
            ("rotated versions", format_quota(self.version_count, self.max_versions)),
            ("data subjects", format_quota(self.subject_count, self.max_subjects)),
            ("limit overrides", or_dash(&limits.join(", "))),
            ("min rotation period", table_duration(self.wire.min_rotation_period.as_ref())),
            ("min waiting period", table_duration(self.wire.min_waiting_period.as_ref())),
            ("dns suffixes", or_dash(&self.dns_suffixes.join(", "))),
            ("path prefixes", or_dash(&prefixes.join(", "))),
            ("selectors", or_dash(&self.selectors.join(", "))),
            ("denied profiles", or_dash(&self.denied_profiles.join(", "))),
            ("created", table_time(self.wire.create_time.as_ref())),
            ("restore quarantine", quarantine),
            ("etag", self.etag.clone()),
        ]);
        let receipt = self.receipt.as_ref().map(|receipt| format!("\n{}", receipt.text()));
        format!("{text}{}", receipt.unwrap_or_default())
    }
}

impl NamespaceView {
    fn state(&self) -> String {
        if self.destroy_time.is_some() {
            return "destroyed".to_owned();
        }
        match &self.wire.scheduled_destroy_time {
            Some(due) => format!("closed, to be destroyed {}", format_minute(from_wire_time(due))),
            None if self.restore_quarantine.is_some() => "restore quarantine".to_owned(),
            None => "active".to_owned(),
        }
    }

    /// Formats the state after a destroy request: the scheduled destruction time, or "destroyed".
    pub(crate) fn destruction_status(&self) -> String {
        match &self.wire.scheduled_destroy_time {
            Some(due) => format!("closed; will be destroyed {}", format_minute(from_wire_time(due))),
            None => "destroyed".to_owned(),
        }
    }
}

fn format_quota(count: u64, max: Option<u32>) -> String {
    max.map_or_else(|| count.to_string(), |max| format!("{count} of {max}"))
}

impl QuarantineView {
    fn text(&self) -> String {
        format!("since {}: {}", self.start_time.as_deref().unwrap_or("-"), self.reason)
    }
}
