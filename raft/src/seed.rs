//! Creates a node's initial Raft files from an existing state. A restored cluster starts this way.
//!
//! The snapshot has term 0, which is lower than any elected term, so the first leader's entries follow it. The log and
//! the watermark are empty, so the node starts like a new one except that it already has a state.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use crate::cipher::{LocalNode, RecordCipher};
use crate::config::Config;
use crate::error::OpenError;
use crate::member::Member;
use crate::storage::log;
use crate::storage::snapshot::{SnapshotCipher, SnapshotStore};
use crate::type_config::{Membership, SnapshotMeta, StoredMembership, log_id};

/// Creates the files of a node that is the only voter and has applied all entries up to `index`. `write` serializes the
/// state like [`crate::Machine::write_snapshot`]. Blocks.
///
/// # Errors
/// Fails if a log already exists, or on an I/O error.
pub fn seed(
    config: &Config,
    cipher: Arc<dyn RecordCipher>,
    own_member: Member,
    index: u64,
    write: impl FnOnce(&mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()>,
) -> Result<(), OpenError> {
    let dir = config.snapshot_dir();
    let io_error = |context: &'static str| OpenError::io(format!("{context} `{}`", dir.display()));
    if config.dir.exists() || config.watermark_path.exists() {
        let source = io::ErrorKind::AlreadyExists.into();
        return Err(io_error("a raft log already exists next to")(source));
    }
    // This also creates the watermark file, without which a voter cannot start.
    drop(log::open(config, Arc::clone(&cipher))?);
    let local_node = LocalNode { cluster: config.cluster, node: config.node };
    let snapshots = SnapshotStore::open(dir.clone(), SnapshotCipher { local_node, inner: cipher })
        .map_err(io_error("cannot create the snapshot directory"))?;
    let store_snapshot = || {
        let id = config.node.0;
        let members = Membership::new(vec![BTreeSet::from([id])], BTreeMap::from([(id, own_member)]));
        let members = members.map_err(|error| io::Error::other(error.to_string()))?;
        let position = log_id(0, index);
        let meta = SnapshotMeta {
            last_log_id: Some(position),
            last_membership: StoredMembership::new(Some(position), members),
        };
        let (mut writer, file) = snapshots.create_temporary(&meta)?;
        write(&mut |bytes| writer.write(bytes))?;
        writer.finish()?;
        snapshots.insert(&file)
    };
    store_snapshot().map(drop).map_err(io_error("cannot write the first snapshot in"))
}
