//! The `[audit]` settings: retention, the archive and the sinks (docs/operate/audit.md).

use std::path::Path;

use bytesize::ByteSize;
use serde::Deserialize;
use types::Millis;

use crate::{ArchiveConfig, ArchiveSettings, SinkConfig, SinkSettings};

/// Default for `audit.max_age`: a year, and a month to spare for a yearly review.
const MAX_AGE_DEFAULT: Millis = Millis::from_hours(400 * 24);
/// Default for `audit.min_age`.
const MIN_AGE_DEFAULT: Millis = Millis::from_hours(24);
/// Smallest value of `audit.max_size`. It holds several segments of each log.
const MAX_SIZE_MIN: ByteSize = ByteSize::mib(4);

/// Audit log settings. Only `reserve_bytes` has an environment variable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AuditSettings {
    /// Bytes reserved for audit records in case the disk fills up.
    pub reserve_bytes: Option<u64>,
    /// Disk space for the audit logs, for example `20GiB`.
    pub max_size: Option<ByteSize>,
    /// Age at which records are pruned, for example `400d`.
    pub max_age: Option<String>,
    /// Age below which records are never pruned unless they are archived, for example `24h`.
    pub min_age: Option<String>,
    /// What to do when the logs reach `max_size` and the oldest records are not archived.
    pub when_full: Option<WhenFull>,
    /// The archive, to which records are copied before they are pruned.
    pub archive: Option<ArchiveSettings>,
    /// Where the leader delivers the records as OCSF events.
    pub sinks: Vec<SinkSettings>,
}

/// What a node does when its audit logs are full and the oldest records are not archived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WhenFull {
    /// Prunes the oldest records of the nodes' logs. The default without an archive.
    Prune,
    /// Keeps the records and refuses calls. The default with an archive.
    Refuse,
}

/// Resolved audit log settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditConfig {
    /// Bytes reserved for audit records in case the disk fills up. `None` selects a size that fits the disk.
    pub reserve_bytes: Option<u64>,
    /// Disk space for the audit logs in bytes. `None` selects a size that fits the disk.
    pub max_bytes: Option<u64>,
    /// Age at which records are pruned.
    pub max_age: Millis,
    /// Age below which records are never pruned unless they are archived.
    pub min_age: Millis,
    /// What to do when the logs are full and the oldest records are not archived.
    pub when_full: WhenFull,
    /// The archive, if one is configured.
    pub archive: Option<ArchiveConfig>,
    /// Where the leader delivers the records as OCSF events.
    pub sinks: Vec<SinkConfig>,
}

impl AuditSettings {
    pub(crate) fn resolve(self, data_dir: &Path) -> Result<AuditConfig, String> {
        let max_age = crate::parse_duration("max_age", self.max_age.as_deref())?.unwrap_or(MAX_AGE_DEFAULT);
        let min_age =
            crate::parse_duration("min_age", self.min_age.as_deref())?.unwrap_or(MIN_AGE_DEFAULT.min(max_age));
        if min_age > max_age || min_age < Millis::from_secs(1) {
            return Err(format!("`min_age` must be between 1s and `max_age` ({max_age})"));
        }
        if self.max_size.is_some_and(|size| size < MAX_SIZE_MIN) {
            return Err(format!("`max_size` must be at least {MAX_SIZE_MIN}"));
        }
        let archive = self.archive.map(|archive| archive.resolve(data_dir)).transpose()?;
        let has_archive = archive.is_some();
        Ok(AuditConfig {
            reserve_bytes: self.reserve_bytes,
            max_bytes: self.max_size.map(|size| size.as_u64()),
            max_age,
            min_age,
            when_full: self.when_full.unwrap_or(if has_archive { WhenFull::Refuse } else { WhenFull::Prune }),
            archive,
            sinks: crate::audit_sinks::resolve(self.sinks)?,
        })
    }
}
