//! Sorts the backups in a destination by what they are to one cluster.

use types::{ClusterId, Moment, SpkiHash};

use super::{StoredBackup, store};

/// The backups in a destination, without those of other clusters.
#[derive(Debug, Default)]
pub(crate) struct Inventory {
    /// The backups of the state or an earlier one, earliest in the log first.
    pub(crate) backups: Vec<Backup>,
    /// The backups that are ahead of the state. They are forged or from a copy, or this node is behind.
    pub(crate) ahead: Vec<String>,
    /// The files that have no valid manifest.
    pub(crate) invalid: Vec<String>,
    /// The scheduled backups that are empty or could not be read.
    pub(crate) unreadable: Vec<String>,
}

/// A backup, as its manifest describes it. The manifest is not verified.
#[derive(Clone, Debug)]
pub(crate) struct Backup {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    /// Its generation and log index.
    pub(crate) position: (u64, u64),
    /// The last segment whose entries it has.
    pub(crate) log_sequence: u64,
    pub(crate) created: Moment,
    pub(crate) signer: Option<SpkiHash>,
    /// Whether a leader wrote it. Otherwise an admin put it here.
    pub(crate) is_scheduled: bool,
}

impl Inventory {
    /// Sorts the result of `Destination::latest_first`. `position` is that of a state from after the listing.
    pub(crate) fn new(latest_first: Vec<StoredBackup>, cluster: ClusterId, position: (u64, u64)) -> Self {
        let mut inventory = Self::default();
        for StoredBackup { name, bytes, manifest } in latest_first.into_iter().rev() {
            match manifest {
                None if bytes == 0 && name.starts_with("chancery-") => inventory.unreadable.push(name),
                None => inventory.invalid.push(name),
                Some(manifest) if manifest.cluster() != Some(cluster) => {}
                Some(manifest) if manifest.position() > position => inventory.ahead.push(name),
                Some(manifest) => inventory.backups.push(Backup {
                    is_scheduled: name == store::backup_file_name(&manifest),
                    name,
                    bytes,
                    position: manifest.position(),
                    log_sequence: manifest.log_sequence,
                    created: manifest.moment(),
                    signer: manifest.cluster_key_hash(),
                }),
            }
        }
        inventory
    }
}

impl Backup {
    /// Whether it belongs to a history that a restore abandoned. The cluster's own starts at `first_own_sequence`.
    pub(crate) const fn is_abandoned(&self, first_own_sequence: u64) -> bool {
        self.log_sequence < first_own_sequence
    }
}
