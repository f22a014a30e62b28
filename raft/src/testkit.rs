//! Helpers shared by this crate's unit tests.

use std::path::Path;
use std::sync::Arc;

use types::{ClusterId, NodeId};

use crate::cipher::{FileKind, LocalNode, RecordAuthError, RecordCipher};
use crate::config::Config;
use crate::storage::snapshot::{SnapshotCipher, SnapshotStore};

/// A cipher that does not encrypt, for tests that do not depend on encryption.
pub(crate) struct PlaintextCipher;

impl RecordCipher for PlaintextCipher {
    fn encrypt(&self, _: FileKind, _: &[u8], plaintext: &[u8]) -> Vec<u8> {
        plaintext.to_vec()
    }

    fn decrypt(&self, _: FileKind, _: &[u8], ciphertext: &[u8]) -> Result<Vec<u8>, RecordAuthError> {
        Ok(ciphertext.to_vec())
    }
}

/// Returns the default settings of a node whose data directory is `dir`.
pub(crate) fn config(dir: &Path) -> Config {
    Config::new(ClusterId([1; 16]), NodeId(1), dir)
}

/// Opens the node's snapshots without encryption.
pub(crate) fn snapshot_store(config: &Config) -> SnapshotStore {
    let local_node = LocalNode { cluster: config.cluster, node: config.node };
    SnapshotStore::open(config.snapshot_dir(), SnapshotCipher { local_node, inner: Arc::new(PlaintextCipher) }).unwrap()
}
