//! Text output of a namespace.

use chancery_client::proto::cluster::v1 as cluster;
use cli_common::input::values::{format_minute, format_size, from_wire_time, short_name};
use cli_common::output::Columns;
use cli_common::output::fields::{format_fields, full_time, or_dash, table_duration, table_time};

use crate::shared::destruction_receipt::receipt_lines;

pub(super) const NAMESPACE_COLUMNS: Columns<cluster::Namespace> = &[
    ("NAMESPACE", |namespace| short_name(&namespace.name).to_owned()),
    ("STATE", state),
    ("KEYS", |namespace| format_quota(namespace.key_count, namespace.max_keys)),
    ("ENTRIES", |namespace| format_quota(namespace.entry_count, namespace.max_entries)),
    ("MIN ROTATION PERIOD", |namespace| table_duration(namespace.min_rotation_period.as_ref())),
    ("DNS SUFFIXES", |namespace| or_dash(&namespace.dns_suffixes.join(","))),
    ("CREATED", |namespace| table_time(namespace.create_time.as_ref())),
];

pub(super) fn namespace_text(namespace: &cluster::Namespace) -> String {
    let quarantine = namespace.restore_quarantine.as_ref().map_or_else(|| "-".to_owned(), quarantine_text);
    let format_limit = |(name, value): (&String, &u64)| match *value {
        0 => format!("{name}=unlimited"),
        value => format!("{name}={value}"),
    };
    let limits: Vec<_> = namespace.limits.iter().map(format_limit).collect();
    let removed = namespace.removed_path_prefixes.iter().map(|prefix| format!("{prefix} (removed)"));
    let prefixes: Vec<String> = namespace.path_prefixes.iter().cloned().chain(removed).collect();
    let quota = namespace.max_memory_mib.unwrap_or(types::limits::MEMORY_QUOTA_DEFAULT_MIB);
    let text = format_fields(&[
        ("name", namespace.name.clone()),
        ("state", state(namespace)),
        ("aws account", or_dash(&namespace.aws_account_id)),
        ("keys", format_quota(namespace.key_count, namespace.max_keys)),
        ("entries", format_quota(namespace.entry_count, namespace.max_entries)),
        ("rotated versions", format_quota(namespace.version_count, namespace.max_versions)),
        ("data subjects", format_quota(namespace.subject_count, namespace.max_subjects)),
        ("memory", format!("{} of {quota} MiB", format_size(namespace.memory_bytes))),
        ("limit overrides", or_dash(&limits.join(", "))),
        ("min rotation period", table_duration(namespace.min_rotation_period.as_ref())),
        ("min waiting period", table_duration(namespace.min_waiting_period.as_ref())),
        ("dns suffixes", or_dash(&namespace.dns_suffixes.join(", "))),
        ("path prefixes", or_dash(&prefixes.join(", "))),
        ("selectors", or_dash(&namespace.selectors.join(", "))),
        ("shared agents", if namespace.trusted_on_shared_agents { "trusted" } else { "restricted" }.to_owned()),
        ("delegated changes", if namespace.require_approval { "need approval" } else { "allowed" }.to_owned()),
        ("denied profiles", or_dash(&namespace.denied_profiles.join(", "))),
        ("created", table_time(namespace.create_time.as_ref())),
        ("restore quarantine", quarantine),
        ("etag", namespace.etag.clone()),
    ]);
    format!("{text}{}", receipt_lines(&namespace.receipt))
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
