//! Opens the log and decides whether to accept it, truncate a torn tail, or reject it.
//!
//! After a power failure, the log may end in a partially written record. That record was never acknowledged, so it can
//! be truncated. But if the log ends before the durable watermark, or its vote is older, the node has lost acknowledged
//! data and must not vote again. raft-log alone would truncate the log with a warning in both cases.

use std::sync::Arc;

use super::record::{LogPosition, StoredVote};
use super::store::LogStore;
use super::wal;
use super::watermark::{Watermark, WatermarkFile};
use crate::cipher::{LocalNode, RecordCipher};
use crate::config::Config;
use crate::error::OpenError;
use crate::system::fs;

/// Opens this node's log, creating it if necessary. Blocks.
pub(crate) fn open(config: &Config, cipher: Arc<dyn RecordCipher>) -> Result<LogStore, OpenError> {
    let dir = config.log_dir();
    fs::create_dir_all(&dir).map_err(OpenError::io(format!("cannot create the log directory `{}`", dir.display())))?;
    let local_node = LocalNode { cluster: config.cluster, node: config.node };
    let mut watermark_file = WatermarkFile::new(config.watermark_path.clone(), local_node, Arc::clone(&cipher));
    let watermark = watermark_file.read()?;

    let log = wal::open(config, |log_end| check_watermark(config, watermark.as_ref(), log_end))?;
    let state = log.log_state();
    let log_end = Watermark { vote: state.vote().copied(), synced: state.last().copied() };
    check_watermark(config, watermark.as_ref(), &log_end)?;

    if watermark.is_none() {
        // Create the watermark file before the first record, so that the loss of either the file or the log is
        // detected.
        watermark_file
            .create(&Watermark::default())
            .map_err(OpenError::io(format!("cannot write the watermark file `{}`", config.watermark_path.display())))?;
    }
    Ok(LogStore::new(log, watermark_file, watermark.unwrap_or_default(), local_node, cipher))
}

/// Rejects a log that is behind the watermark, or that has data but no watermark.
fn check_watermark(config: &Config, watermark: Option<&Watermark>, log_end: &Watermark) -> Result<(), OpenError> {
    let Some(watermark) = watermark else {
        if log_end.vote.is_none() && log_end.synced.is_none() {
            return Ok(());
        }
        return Err(OpenError::corrupt(
            config,
            format!(
                "the log exists but there is no watermark file at `{}` to verify its end",
                config.watermark_path.display()
            ),
        ));
    };
    if log_end.synced < watermark.synced {
        return Err(OpenError::corrupt(
            config,
            format!(
                "it ends at {} but was synced up to {}",
                format_position(log_end.synced),
                format_position(watermark.synced)
            ),
        ));
    }
    // Votes are partially ordered. A vote for another node in the same term is incomparable, and so fails this check.
    let is_vote_intact = match (&log_end.vote, &watermark.vote) {
        (_, None) => true,
        (None, Some(_)) => false,
        (Some(log_vote), Some(watermark)) => log_vote >= watermark,
    };
    if is_vote_intact {
        return Ok(());
    }
    Err(OpenError::corrupt(
        config,
        format!(
            "its vote is {} but the last saved vote was {}",
            format_vote(log_end.vote),
            format_vote(watermark.vote)
        ),
    ))
}

fn format_position(position: Option<LogPosition>) -> String {
    position.map_or_else(|| "nothing".to_owned(), |p| format!("entry {} of term {}", p.index, p.term))
}

fn format_vote(stored_vote: Option<StoredVote>) -> String {
    stored_vote.map_or_else(|| "none".to_owned(), |StoredVote(vote)| format!("`{vote}`"))
}
