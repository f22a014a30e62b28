//! Text output of a namespace.

use chancery_client::proto::cluster::v1 as cluster;

use crate::commands::key::receipt::receipt_text;
use crate::input::values::{format_minute, format_size, from_wire_time, short_name};
use crate::output::fields::{format_fields, full_time, or_dash, table_duration, table_time};
use crate::output::{Row, Show, Table};

impl Row for cluster::Namespace {
    fn table() -> Table {
        Table::new(["NAMESPACE", "STATE", "KEYS", "ENTRIES", "MIN ROTATION PERIOD", "DNS SUFFIXES", "CREATED"])
    }

    fn add_to(&self, table: &mut Table) {
        table.row([
            short_name(&self.name).to_owned(),
            state(self),
            format_quota(self.key_count, self.max_keys),
            format_quota(self.entry_count, self.max_entries),
            table_duration(self.min_rotation_period.as_ref()),
            or_dash(&self.dns_suffixes.join(",")),
            table_time(self.create_time.as_ref()),
        ]);
    }
}

impl Show for cluster::Namespace {
    fn text(&self) -> String {
        let quarantine = self.restore_quarantine.as_ref().map_or_else(|| "-".to_owned(), quarantine_text);
        let format_limit = |(name, value): (&String, &u64)| match *value {
            0 => format!("{name}=unlimited"),
            value => format!("{name}={value}"),
        };
        let limits: Vec<_> = self.limits.iter().map(format_limit).collect();
        let removed = self.removed_path_prefixes.iter().map(|prefix| format!("{prefix} (removed)"));
        let prefixes: Vec<String> = self.path_prefixes.iter().cloned().chain(removed).collect();
        let quota = self.max_memory_mib.unwrap_or(types::limits::MEMORY_QUOTA_DEFAULT_MIB);
        let text = format_fields(&[
            ("name", self.name.clone()),
            ("state", state(self)),
            ("aws account", or_dash(&self.aws_account_id)),
            ("keys", format_quota(self.key_count, self.max_keys)),
            ("entries", format_quota(self.entry_count, self.max_entries)),
            ("rotated versions", format_quota(self.version_count, self.max_versions)),
            ("data subjects", format_quota(self.subject_count, self.max_subjects)),
            ("memory", format!("{} of {quota} MiB", format_size(self.memory_bytes))),
            ("limit overrides", or_dash(&limits.join(", "))),
            ("min rotation period", table_duration(self.min_rotation_period.as_ref())),
            ("min waiting period", table_duration(self.min_waiting_period.as_ref())),
            ("dns suffixes", or_dash(&self.dns_suffixes.join(", "))),
            ("path prefixes", or_dash(&prefixes.join(", "))),
            ("selectors", or_dash(&self.selectors.join(", "))),
            ("shared agents", if self.trusted_on_shared_agents { "trusted" } else { "restricted" }.to_owned()),
            ("denied profiles", or_dash(&self.denied_profiles.join(", "))),
            ("created", table_time(self.create_time.as_ref())),
            ("restore quarantine", quarantine),
            ("etag", self.etag.clone()),
        ]);
        let receipt = self.receipt.as_ref().map(|receipt| format!("\n{}", receipt_text(receipt)));
        format!("{text}{}", receipt.unwrap_or_default())
    }
}

fn state(namespace: &cluster::Namespace) -> String {
    if namespace.destroy_time.is_some() {
        return "destroyed".to_owned();
    }
    match &namespace.scheduled_destroy_time {
        Some(due) => format!("closed, to be destroyed {}", format_minute(from_wire_time(due))),
        None if namespace.restore_quarantine.is_some() => "restore quarantine".to_owned(),
        None => "active".to_owned(),
    }
}

/// Formats the state after a destroy request: the scheduled destruction time, or "destroyed".
pub(crate) fn destruction_status(namespace: &cluster::Namespace) -> String {
    match &namespace.scheduled_destroy_time {
        Some(due) => format!("closed; will be destroyed {}", format_minute(from_wire_time(due))),
        None => "destroyed".to_owned(),
    }
}

fn format_quota(count: u64, max: Option<u32>) -> String {
    max.map_or_else(|| count.to_string(), |max| format!("{count} of {max}"))
}

fn quarantine_text(quarantine: &cluster::RestoreQuarantine) -> String {
    format!("since {}: {}", full_time(quarantine.start_time.as_ref()), quarantine.reason)
}
