//! Simulated implementation of `log/wal.rs`: raft-log's interface and validation on top of a [`Disk`].

pub(crate) mod cipher;
pub(crate) mod disk;

use std::io;

use raft_log::Segment;
use raft_log::api::raft_log_writer::RaftLogWriter;

use self::disk::{Disk, LogImage, Record};
use super::record::{EncryptedPayload, FlushCallback, LogPosition, LogTypes, StoredVote};
use super::watermark::Watermark;
use crate::config::Config;
use crate::error::OpenError;

/// The write-ahead log of one process.
pub(crate) struct Wal {
    disk: Disk,
    image: LogImage,
    vote: Option<StoredVote>,
}

/// Opens the log from the disk's durable contents. A simulated power loss never leaves a torn record, so there is no
/// tail to check.
#[expect(clippy::unnecessary_wraps, reason = "matches the signature in log/wal.rs")]
pub(crate) fn open(config: &Config, _: impl FnOnce(&Watermark) -> Result<(), OpenError>) -> Result<Wal, OpenError> {
    let disk = Disk::for_node(config.node);
    let image = disk.image();
    Ok(Wal { disk, image, vote: None })
}

/// Placeholder for a file ID. The simulated log has no files, and purged records are removed immediately.
pub(crate) type FileNumber = u64;

/// Returns a placeholder for the active file.
pub(crate) const fn active_file(_: &Wal) -> FileNumber {
    0
}

/// Does nothing, because there is no file to pad.
#[expect(clippy::unnecessary_wraps, reason = "matches the signature in log/wal.rs")]
pub(crate) const fn pad_file(_: &mut Wal, _: FileNumber) -> io::Result<bool> {
    Ok(true)
}

impl Wal {
    pub(crate) const fn log_state(&self) -> &LogImage {
        &self.image
    }

    pub(crate) fn on_disk_size(&self) -> u64 {
        self.image.entries.values().map(|(_, encrypted)| encrypted.0.len() as u64 + 48).sum()
    }

    pub(crate) fn read(
        &self,
        from: u64,
        to: u64,
    ) -> impl Iterator<Item = io::Result<(LogPosition, EncryptedPayload)>> + '_ {
        self.image.entries.range(from..to).map(|(_, entry)| Ok(entry.clone()))
    }

    fn write(&mut self, record: Record) -> io::Result<Segment> {
        self.disk.write(record.clone(), self.image.last().copied());
        self.image.apply(record);
        Ok(Segment::new(0, 0))
    }
}

impl RaftLogWriter<LogTypes> for Wal {
    fn save_user_data(&mut self, _: Option<u64>) -> io::Result<Segment> {
        Ok(Segment::new(0, 0))
    }

    fn save_vote(&mut self, vote: StoredVote) -> io::Result<Segment> {
        let current = self.image.vote().copied();
        if Some(vote) >= current {
            self.vote = Some(vote);
            return self.write(Record::Vote(vote));
        }
        Err(io::Error::other(format!("the vote would regress from {current:?} to {vote:?}")))
    }

    fn append<I: IntoIterator<Item = (LogPosition, EncryptedPayload)>>(&mut self, entries: I) -> io::Result<Segment> {
        for (position, encrypted) in entries {
            let last = self.image.last().copied();
            if last.is_some_and(|last| position <= last || position.index != last.index + 1) {
                return Err(io::Error::other(format!("{position:?} does not follow {last:?}")));
            }
            self.write(Record::Append(position, encrypted))?;
        }
        Ok(Segment::new(0, 0))
    }

    fn truncate(&mut self, index: u64) -> io::Result<Segment> {
        let purged = self.image.purged().copied();
        let keep = if index == purged.map_or(0, |purged| purged.index + 1) {
            purged
        } else {
            let last_kept = index.checked_sub(1).and_then(|last| self.image.entries.get(&last));
            let (position, _) =
                last_kept.ok_or_else(|| io::Error::other(format!("there is no entry before {index}")))?;
            Some(*position)
        };
        if keep < self.image.committed().copied() {
            return Err(io::Error::other(format!("truncating to {keep:?} would remove committed entries")));
        }
        self.write(Record::Truncate(keep))
    }

    fn purge(&mut self, upto: LogPosition) -> io::Result<Segment> {
        if self.image.purged().is_some_and(|purged| upto.index <= purged.index) {
            return Ok(Segment::new(0, 0));
        }
        self.write(Record::Purge(upto))
    }

    fn commit(&mut self, position: LogPosition) -> io::Result<Segment> {
        if Some(&position) < self.image.committed() || Some(&position) > self.image.last() {
            return Err(io::Error::other(format!("{position:?} cannot be committed")));
        }
        self.write(Record::Commit(position))
    }

    fn flush(&mut self, sync: bool, callback: Option<FlushCallback>) -> io::Result<()> {
        self.disk.flush(sync, self.vote.take(), callback);
        Ok(())
    }
}
