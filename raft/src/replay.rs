//! Reads the state of a stopped node from its snapshot and log, without starting Raft.

use std::io;
use std::sync::Arc;

use openraft::EntryPayload;

use crate::cipher::RecordCipher;
use crate::config::{APPLY_BATCH, Config, PAYLOAD_BYTES_MAX};
use crate::error::OpenError;
use crate::machine::Machine;
use crate::startup::{newest_verified, open_files};
use crate::type_config::Payload;

/// Loads the newest snapshot into `machine` and applies every log entry after it. Blocks.
///
/// Entries that are not known to be committed are applied too: the leader may have acknowledged them without this node
/// learning of it. The result is therefore only fit to start a new cluster generation.
///
/// # Errors
/// If the files are damaged or belong to another node, or no snapshot reaches the start of the log.
pub fn replay<M: Machine>(config: &Config, machine: &mut M, cipher: Arc<dyn RecordCipher>) -> Result<(), OpenError> {
    let (log, snapshots) = open_files(config, cipher)?;
    let newest = newest_verified(config, &snapshots)?;
    let snapshot_log_id = newest.as_ref().and_then(|file| file.meta().last_log_id);
    if let Some(purged) = log.purged().filter(|purged| snapshot_log_id < Some(*purged)) {
        let reason = "no other node can supply one".to_owned();
        return Err(OpenError::NoSnapshot { dir: config.snapshot_dir(), purged: purged.index, reason });
    }
    let mut apply_all = || -> io::Result<()> {
        if let Some(file) = &newest {
            machine.read_snapshot(&mut snapshots.reader(file)?)?;
        }
        let mut next = snapshot_log_id.map_or(0, |id| id.index.saturating_add(1));
        let end = log.last_index().saturating_add(1);
        while next < end {
            let batch = log.read(next, end.min(next.saturating_add(APPLY_BATCH)), PAYLOAD_BYTES_MAX)?;
            next = batch.last().map_or(end, |entry| entry.log_id.index.saturating_add(1));
            for entry in batch {
                if let EntryPayload::Normal(Payload(bytes)) = entry.payload {
                    machine.apply(entry.log_id.index, &bytes);
                    machine.check()?;
                }
            }
        }
        Ok(())
    };
    apply_all().map_err(OpenError::io(format!("cannot replay the log in `{}`", config.dir.display())))
}
