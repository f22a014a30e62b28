//! Configures and opens raft-log's files, distinguishing a torn tail from corruption.
//!
//! raft-log alone would truncate the log with a warning in both cases. The `open` module decides whether the readable
//! part is acceptable.

use std::fs;
use std::io::{self, BufReader};
use std::path::Path;
use std::sync::Arc;

use raft_log::api::raft_log_writer::RaftLogWriter;
use raft_log::codeq::Decode;
use raft_log::{ChunkId, Dump, DumpApi, RaftLog, RaftLogAction, RaftLogRecord, WALRecord};
use types::limits;

use super::record::LogTypes;
use super::watermark::Watermark;
use crate::config::Config;
use crate::error::OpenError;

/// Number of records after which a log file is closed.
const RECORDS_MAX: usize = 32_768;
/// Padding records written per batch. Padding is done in small steps so that the log is not locked for long.
const PADDING_BATCH_RECORDS: usize = 256;
const PADDING_BATCHES_PER_CALL: usize = 8;

/// The write-ahead log.
pub(super) type Wal = RaftLog<LogTypes>;

/// Opens or creates the log files. An unreadable tail is truncated only if `check` accepts the part before it. Missing
/// files at the start of the log are detected. Blocks.
pub(super) fn open(config: &Config, check: impl Fn(&Watermark) -> Result<(), OpenError>) -> Result<Wal, OpenError> {
    // Check before opening: raft-log deletes the last file if its first record is unreadable, even with truncation
    // disabled, and cannot handle this in any other file.
    if !is_last_file_start_valid(config)? {
        check(&scan_readable_end(config).map_err(|reason| OpenError::corrupt(config, reason))?)?;
    }
    let log = open_files(config, check)?;
    check_first_entry(config, &log)?;
    Ok(log)
}

fn open_files(config: &Config, check: impl Fn(&Watermark) -> Result<(), OpenError>) -> Result<Wal, OpenError> {
    let dir = config.log_dir();
    match RaftLog::open(wal_config(config, false)) {
        Ok(log) => Ok(log),
        Err(error) if is_locked(&error) => {
            Err(OpenError::io(format!("the raft log `{}` is in use by another process", dir.display()))(error))
        }
        Err(error) => {
            let log_end =
                scan_readable_end(config).map_err(|reason| OpenError::corrupt(config, format!("{error}; {reason}")))?;
            check(&log_end)?;
            tracing::warn!(%error, dir = %dir.display(), "truncating an incomplete, unacknowledged record at the end of the log");
            RaftLog::open(wal_config(config, true)).map_err(|error| OpenError::corrupt(config, error.to_string()))
        }
    }
}

fn wal_config(config: &Config, truncate_torn_tail: bool) -> Arc<raft_log::Config> {
    let mut settings = raft_log::Config::new(config.log_dir().display());
    settings.wal.chunk_max_records = Some(RECORDS_MAX);
    settings.wal.chunk_max_size = Some(config.log_chunk_bytes);
    settings.wal.truncate_incomplete_record = Some(truncate_torn_tail);
    // The default of 1 ms delays every isolated append, and zero disables group commit.
    settings.wal.flush_batch_wait = Some(std::time::Duration::from_micros(5));
    settings.wal.read_buffer_size = Some(1_024 * 1_024);
    settings.log_cache_capacity = Some(limits::LOG_CACHE_BYTES);
    settings.log_cache_max_items = Some(100_000);
    Arc::new(settings)
}

/// Pads the file `file_id` to make raft-log close it, so that a purge can remove it. raft-log only removes whole files,
/// and closes a file when it reaches its record limit. Each call writes a limited number of no-op checkpoints, and
/// returns whether the file is closed.
pub(super) fn pad_file(log: &mut Wal, file_id: ChunkId) -> io::Result<bool> {
    for _ in 0..PADDING_BATCHES_PER_CALL {
        if log.stat().open_chunk.chunk_id != file_id {
            return Ok(true);
        }
        for _ in 0..PADDING_BATCH_RECORDS {
            log.save_user_data(None)?;
        }
        log.flush(false, None)?;
    }
    Ok(false)
}

/// Returns the ID of the active log file.
pub(super) fn active_file(log: &Wal) -> ChunkId {
    log.stat().open_chunk.chunk_id
}

/// Returns whether the last log file starts with a readable record, or true if there are no files. Fails if any earlier
/// file does not.
fn is_last_file_start_valid(config: &Config) -> Result<bool, OpenError> {
    let dir = config.log_dir();
    let read_error = |error| OpenError::io(format!("cannot read the log directory `{}`", dir.display()))(error);
    let mut files = Vec::new();
    for entry in fs::read_dir(&dir).map_err(read_error)? {
        let path = entry.map_err(read_error)?.path();
        if path.extension().is_some_and(|extension| extension == "wal") {
            files.push(path);
        }
    }
    files.sort_unstable();
    let last = files.pop();
    for path in files {
        if !has_valid_first_record(&path).map_err(read_error)? {
            return Err(OpenError::corrupt(config, format!("`{}` does not start with a valid record", path.display())));
        }
    }
    last.map_or(Ok(true), |last| has_valid_first_record(&last).map_err(read_error))
}

fn has_valid_first_record(path: &Path) -> io::Result<bool> {
    Ok(RaftLogRecord::<LogTypes>::decode(BufReader::new(fs::File::open(path)?)).is_ok())
}

/// Rejects a log whose first files are missing. raft-log reads the start index from a later file and does not check
/// that the entry exists.
fn check_first_entry(config: &Config, log: &Wal) -> Result<(), OpenError> {
    let state = log.log_state();
    if state.last() <= state.purged() {
        return Ok(());
    }
    let first = state.purged().map_or(0, |position| position.index + 1);
    match log.read(first, first.saturating_add(1)).next() {
        Some(Ok(_)) => Ok(()),
        Some(Err(error)) => Err(OpenError::corrupt(config, format!("cannot read entry {first}: {error}"))),
        None => Err(OpenError::corrupt(config, format!("its first entry, {first}, is missing"))),
    }
}

/// Returns the vote and last position in the readable part of the log, without modifying any file.
fn scan_readable_end(config: &Config) -> Result<Watermark, String> {
    let dump = Dump::<LogTypes>::new(wal_config(config, false)).map_err(|error| error.to_string())?;
    let mut log_end = Watermark::default();
    let mut broken = false;
    let result = dump.write_with(|_, _, record| {
        let Ok((_, record)) = record else {
            broken = true;
            return Ok(());
        };
        // A valid record after a broken one means corruption in the middle of the log, not a torn tail.
        if broken {
            return Err(io::Error::other("a record in the middle of the log is unreadable"));
        }
        apply_record(&mut log_end, record);
        Ok(())
    });
    result.map(|()| log_end).map_err(|error| error.to_string())
}

fn apply_record(log_end: &mut Watermark, record: RaftLogRecord<LogTypes>) {
    match record {
        WALRecord::Action(RaftLogAction::SaveVote(vote)) => log_end.vote = Some(vote),
        WALRecord::Action(RaftLogAction::Append(position, _)) => log_end.synced = Some(position),
        WALRecord::Action(RaftLogAction::TruncateAfter(position)) => log_end.synced = position,
        WALRecord::Action(RaftLogAction::PurgeUpto(position)) => log_end.synced = log_end.synced.max(Some(position)),
        WALRecord::Action(RaftLogAction::Commit(_)) => {}
        WALRecord::Checkpoint(state) => {
            *log_end = Watermark { vote: state.vote().copied(), synced: state.last().copied() };
        }
    }
}

/// Returns whether raft-log failed because another process holds the directory's lock.
fn is_locked(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::WouldBlock
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lock_conflict_counts_as_locked() {
        let dir = tempfile::tempdir().unwrap();
        let config = crate::testkit::config(dir.path());
        fs::create_dir_all(config.log_dir()).unwrap();
        let _log = open(&config, |_| Ok(())).unwrap();
        let error = open(&config, |_| Ok(())).err().unwrap();
        assert!(error.to_string().contains("in use by another process"), "{error}");
        assert!(!is_locked(&io::Error::new(io::ErrorKind::UnexpectedEof, "torn record in /mnt/block/raft")));
    }
}
