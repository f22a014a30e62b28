//! Records where a node last wrote or followed the backup log (docs/spec/continuous-backup.md §5).
//!
//! A node that starts from the same directory, in the same boot, holds the lock that its previous process held, so that
//! process has ended. Any other node may be a clone, whose original is still writing to the destination.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use kernel::common::data_dir::{DataDir, DataDirError};
use serde::{Deserialize, Serialize};

/// The file in the data directory.
pub(crate) const LAST_RUN_FILE: &str = "last_run.json";
/// A random ID that Linux generates at each boot.
const BOOT_ID_FILE: &str = "/proc/sys/kernel/random/boot_id";

/// Identifies a data directory on a running machine, and the destination that it is used with.
#[derive(PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct LastRun {
    boot_id: String,
    /// The device and inode of the data directory.
    directory: Option<(u64, u64)>,
    destination: String,
}

impl LastRun {
    /// Describes this process.
    pub(crate) fn current(data_dir: &DataDir, destination: String) -> Self {
        let boot_id = fs::read_to_string(BOOT_ID_FILE).unwrap_or_default().trim().to_owned();
        let directory = fs::metadata(data_dir.path()).ok().map(|metadata| (metadata.dev(), metadata.ino()));
        Self { boot_id, directory, destination }
    }

    /// Whether the node last ran from somewhere else, or with another destination. A new node has not.
    pub(crate) fn has_moved(&self, data_dir: &DataDir) -> bool {
        !data_dir.read_json::<Self>(LAST_RUN_FILE).is_ok_and(|last| last.is_none_or(|last| last == *self))
    }

    /// Writes the file.
    pub(crate) fn record(&self, data_dir: &DataDir) -> Result<(), DataDirError> {
        data_dir.write_json(LAST_RUN_FILE, self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copied_directory_or_new_destination_counts_as_moved() {
        let original = crate::tests::temporary();
        let clone = crate::tests::temporary();
        let [original_dir, clone_dir] = [&original, &clone].map(|dir| DataDir::open(dir.path()).expect("opens"));
        let has_moved = |dir: &DataDir, destination: &str| LastRun::current(dir, destination.to_owned()).has_moved(dir);
        assert!(!has_moved(&original_dir, "/backups"));
        LastRun::current(&original_dir, "/backups".to_owned()).record(&original_dir).expect("writes");
        fs::copy(original_dir.join(LAST_RUN_FILE), clone_dir.join(LAST_RUN_FILE)).expect("copies");
        assert!(!has_moved(&original_dir, "/backups"));
        assert!(has_moved(&original_dir, "/other") && has_moved(&clone_dir, "/backups"));
    }
}
