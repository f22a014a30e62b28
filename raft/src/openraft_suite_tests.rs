//! Runs openraft's storage test suite against our log and applier. It checks the API contract, not durability.

use std::io::{self, Read};
use std::sync::Arc;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};

use crate::apply::Applier;
use crate::machine::Machine;
use crate::member::Members;
use crate::storage::log;
use crate::storage::log::LogStore;
use crate::testkit::{PlaintextCipher, config, snapshot_store};
use crate::type_config::TypeConfig;

/// A state machine that stores the last payload.
#[derive(Default)]
struct LastPayloadMachine(Arc<Vec<u8>>);

impl Machine for LastPayloadMachine {
    type Snapshot = Arc<Vec<u8>>;

    fn apply(&mut self, _: u64, payload: &[u8]) -> Vec<u8> {
        self.0 = Arc::new(payload.to_vec());
        Vec::new()
    }

    fn on_membership_applied(&mut self, _: u64, _: &Members) {}

    fn snapshot(&self) -> Arc<Vec<u8>> {
        Arc::clone(&self.0)
    }

    fn write_snapshot(snapshot: &Arc<Vec<u8>>, out: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        out(snapshot)
    }

    fn read_snapshot(&mut self, input: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes)?;
        self.0 = Arc::new(bytes);
        Ok(())
    }
}

struct TestStoreBuilder;

impl StoreBuilder<TypeConfig, LogStore, Applier<LastPayloadMachine>, tempfile::TempDir> for TestStoreBuilder {
    async fn build(
        &self,
    ) -> Result<(tempfile::TempDir, LogStore, Applier<LastPayloadMachine>), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().unwrap();
        let config = config(dir.path());
        let log = log::open(&config, Arc::new(PlaintextCipher)).unwrap();
        let snapshots = snapshot_store(&config);
        let applier = Applier::new(LastPayloadMachine::default(), snapshots);
        Ok((dir, log, applier))
    }
}

#[tokio::test]
async fn passes_openraft_storage_suite() {
    Suite::test_all(TestStoreBuilder).await.unwrap();
}
