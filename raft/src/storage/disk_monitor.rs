//! Monitors free space on the log disk several times per second, so that writes are refused before they can fail. A
//! failed write would stop the node.
//!
//! The active log file is preallocated, so votes and the few entries that keep the cluster running can still be stored
//! on a full disk. This module does not free space or transfer leadership.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::config::{BATCH_BYTES, Config, DiskThresholds, PAYLOAD_BYTES_MAX};

/// Space held in reserve in a log file: one maximum-size batch of entries, and the same amount for votes.
const RESERVED_BYTES: u64 = 2 * (BATCH_BYTES + PAYLOAD_BYTES_MAX) as u64;
/// Unit of `st_blocks`, regardless of the file system's block size (stat(2)).
const STAT_BLOCK_BYTES: u64 = 512;

/// Level of free disk space on a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum DiskSpace {
    /// All writes are accepted.
    #[default]
    Sufficient,
    /// A leader accepts only the log entries that keep the cluster running (`propose_critical`), and tries to transfer
    /// leadership to a node with enough space.
    Low,
    /// No entries are accepted. Votes and heartbeats continue.
    Exhausted,
}

/// Tracks the last measured free space and the reservations made since then. Clones share the same state.
#[derive(Clone)]
pub(crate) struct DiskMonitor {
    shared: Arc<Shared>,
}

struct Shared {
    dir: PathBuf,
    log_dir: PathBuf,
    file_bytes: u64,
    reserved_bytes: u64,
    thresholds: DiskThresholds,
    measurement: Mutex<Measurement>,
}

#[derive(Default)]
struct Measurement {
    disk_space: DiskSpace,
    /// Free space on the file system.
    free_bytes: u64,
    /// Number of bytes that can safely be appended to the log.
    budget: u64,
}

impl DiskMonitor {
    /// Creates a monitor and measures the disk immediately, so that reservations always have a measurement to use.
    pub(crate) fn open(config: &Config) -> io::Result<Self> {
        let file_bytes = u64::try_from(config.log_chunk_bytes).map_err(io::Error::other)?;
        let shared = Shared {
            dir: config.dir.clone(),
            log_dir: config.log_dir(),
            file_bytes,
            // With small log files, as in tests, reserve only a quarter of a file.
            reserved_bytes: RESERVED_BYTES.min(file_bytes / 4),
            thresholds: config.disk_thresholds,
            measurement: Mutex::default(),
        };
        let monitor = Self { shared: Arc::new(shared) };
        monitor.refresh()?;
        Ok(monitor)
    }

    /// Measures free space and preallocates the active log file. Blocks briefly.
    pub(crate) fn refresh(&self) -> io::Result<DiskSpace> {
        if cfg!(feature = "simulation") {
            // Simulated disks do not fill up.
            *self.measurement() =
                Measurement { disk_space: DiskSpace::Sufficient, free_bytes: u64::MAX, budget: u64::MAX };
            return Ok(DiskSpace::Sufficient);
        }
        let shared = &*self.shared;
        let preallocated_left = match last_log_file(&shared.log_dir)? {
            Some(path) => preallocate(&path, shared.file_bytes)?,
            None => 0,
        };
        let stat = statvfs(&shared.dir)?;
        let free_bytes = stat.f_bavail.saturating_mul(stat.f_frsize);
        let mut measurement = self.measurement();
        let disk_space =
            classify(shared.thresholds, measurement.disk_space, free_bytes, preallocated_left, shared.reserved_bytes);
        if disk_space != measurement.disk_space {
            let dir = shared.dir.display();
            match disk_space {
                DiskSpace::Sufficient => tracing::info!(%dir, free_bytes, "disk space is sufficient again"),
                DiskSpace::Low => {
                    tracing::warn!(%dir, free_bytes, "the disk is nearly full; refusing non-critical changes")
                }
                DiskSpace::Exhausted => tracing::error!(%dir, free_bytes, "the disk is full; refusing all entries"),
            }
        }
        let usable_free = free_bytes.saturating_sub(shared.thresholds.exhausted);
        *measurement = Measurement {
            disk_space,
            free_bytes,
            budget: preallocated_left.max(usable_free).saturating_sub(shared.reserved_bytes),
        };
        Ok(disk_space)
    }

    /// Returns the level from the last measurement.
    pub(crate) fn disk_space(&self) -> DiskSpace {
        self.measurement().disk_space
    }

    /// Returns the free bytes from the last measurement.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.measurement().free_bytes
    }

    /// Returns whether `bytes` can be written without going below the low threshold, which keeps space for the log.
    pub(crate) fn can_fit(&self, bytes: u64) -> bool {
        self.missing_bytes(bytes).is_none()
    }

    /// Returns how many more free bytes are needed to write `bytes`, or `None` if they fit.
    pub(crate) fn missing_bytes(&self, bytes: u64) -> Option<u64> {
        let needed = bytes.saturating_add(self.shared.thresholds.low);
        Some(needed.saturating_sub(self.free_bytes())).filter(|missing_bytes| *missing_bytes > 0)
    }

    /// Reserves log space for `bytes`. Returns false, and reserves nothing, if there is not enough.
    pub(crate) fn try_reserve(&self, bytes: u64) -> bool {
        let mut measurement = self.measurement();
        if measurement.disk_space == DiskSpace::Exhausted || measurement.budget < bytes {
            return false;
        }
        measurement.budget -= bytes;
        true
    }

    fn measurement(&self) -> MutexGuard<'_, Measurement> {
        self.shared.measurement.lock()
    }
}

/// Returns the active log file, which is the one whose name sorts last.
fn last_log_file(dir: &Path) -> io::Result<Option<PathBuf>> {
    let mut last: Option<PathBuf> = None;
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "wal") {
            last = last.max(Some(path));
        }
    }
    Ok(last)
}

/// Preallocates `bytes` for a file without changing its length. Returns how many bytes can be appended without further
/// allocation.
fn preallocate(path: &Path, bytes: u64) -> io::Result<u64> {
    // A purge may remove the file concurrently. The next check will find its successor.
    let ignore_not_found = |error: io::Error| if error.kind() == io::ErrorKind::NotFound { Ok(0) } else { Err(error) };
    let mut metadata = match fs::metadata(path) {
        Ok(metadata) => metadata,
        Err(error) => return ignore_not_found(error),
    };
    if metadata.blocks().saturating_mul(STAT_BLOCK_BYTES) < bytes {
        let file = match File::options().write(true).open(path) {
            Ok(file) => file,
            Err(error) => return ignore_not_found(error),
        };
        // If the disk is full or does not support preallocation, the log relies on ordinary free space.
        if let Err(error) = fallocate(&file, FallocateFlags::KEEP_SIZE, 0, bytes) {
            tracing::debug!(%error, path = %path.display(), "failed to preallocate the log file");
        }
        metadata = file.metadata()?;
    }
    Ok(metadata.blocks().saturating_mul(STAT_BLOCK_BYTES).min(bytes).saturating_sub(metadata.len()))
}

fn classify(
    thresholds: DiskThresholds,
    previous: DiskSpace,
    free_bytes: u64,
    preallocated_left: u64,
    reserved_bytes: u64,
) -> DiskSpace {
    if free_bytes < thresholds.exhausted && preallocated_left < 2 * reserved_bytes {
        return DiskSpace::Exhausted;
    }
    // Keep the previous level between the two thresholds, to avoid flapping.
    let low = free_bytes < thresholds.low || (previous != DiskSpace::Sufficient && free_bytes < thresholds.sufficient);
    if low { DiskSpace::Low } else { DiskSpace::Sufficient }
}

#[cfg(test)]
mod tests {
    use super::*;

    const THRESHOLDS: DiskThresholds = DiskThresholds { low: 100, sufficient: 200, exhausted: 10 };

    #[test]
    fn low_threshold_has_hysteresis() {
        let mut disk_space = DiskSpace::Sufficient;
        for (free_bytes, expected) in [
            (150, DiskSpace::Sufficient),
            (99, DiskSpace::Low),
            (150, DiskSpace::Low),
            (200, DiskSpace::Sufficient),
            (150, DiskSpace::Sufficient),
        ] {
            disk_space = classify(THRESHOLDS, disk_space, free_bytes, 50, 8);
            assert_eq!(disk_space, expected, "{free_bytes}");
        }
    }

    #[test]
    fn exhausted_requires_nearly_full_log_file() {
        assert_eq!(classify(THRESHOLDS, DiskSpace::Low, 0, 50, 8), DiskSpace::Low);
        assert_eq!(classify(THRESHOLDS, DiskSpace::Low, 0, 15, 8), DiskSpace::Exhausted);
        assert_eq!(classify(THRESHOLDS, DiskSpace::Low, 10, 15, 8), DiskSpace::Low, "there is space for a new file");
        assert_eq!(classify(THRESHOLDS, DiskSpace::Exhausted, 150, 0, 8), DiskSpace::Low);
        assert_eq!(classify(THRESHOLDS, DiskSpace::Exhausted, 200, 0, 8), DiskSpace::Sufficient);
    }

    #[test]
    fn preallocation_keeps_file_length() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("r-1.wal");
        fs::write(&path, [7; 100]).unwrap();
        let left = preallocate(&path, 1 << 20).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().len(), 100);
        assert_eq!(left, (1 << 20) - 100);
        assert_eq!(last_log_file(dir.path()).unwrap(), Some(path.clone()));
        fs::remove_file(&path).unwrap();
        assert_eq!(preallocate(&path, 1 << 20).unwrap(), 0);
    }
}
