//! The revocation journal file (docs/spec/revocation-journal.md §2). An append locks the file, verifies everything
//! after the last known line, truncates a torn tail, writes, and syncs the file and its directory. All operations
//! block. `objects` stores the same lines in S3 instead.

mod compaction;
mod objects;
pub mod replay;

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use audit::{JournalError, JournalEvent, JournalLine, JournalPosition, JournalReader};
use config::S3Location;
use crypto::sign::P256Signer;
use daemon::DiskWrites;
use state::{PendingJournalRecord, State};
use types::{Generation, Millis, SpkiHash, Time};

pub use self::compaction::{OldestBackup, compact_journal};
use self::objects::JournalObjects;
pub use self::objects::read_journal;

/// How often an append is tried while other nodes keep appending first.
const APPEND_ATTEMPTS: usize = 8;

/// A node that starts verifies and rewrites only the end of a file: from the last mark before this many bytes.
const STARTUP_TAIL_BYTES: u64 = 1 << 20;
/// How far back it looks for that mark, before it reads the whole file instead.
const MARK_SEARCH_BYTES: u64 = 8 << 20;

/// How often a mark is written even without revocations. A mark is a line that states up to which log entry the journal
/// is complete. The journal does not cover a backup that is newer than its last mark.
const MARK_INTERVAL: Millis = Millis::from_hours(1);

/// When to write a mark (a line that states how far the journal is complete) even though there are no new revocations.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MarkPolicy {
    /// Only write a mark after new facts.
    WithFacts,
    /// Also write a mark if the last line is older than the mark interval.
    WhenOld,
    /// Always bring the mark up to the current log index.
    Always,
}

/// An error writing the revocation journal.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JournalWriteError {
    #[error("`{}`: {source}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("`{}`: {source}; move the file away and restart the node to start a new journal with all revocations that the cluster still retains", path.display())]
    Corrupt { path: PathBuf, source: JournalError },
    #[error("`{}` was removed, truncated or replaced by an older copy since this node wrote to it: restore the file, or restart the node", path.display())]
    Truncated { path: PathBuf },
    #[error("`{}` contains cluster generation {found}, but this node is in generation {own}: a restore has superseded this node", path.display())]
    NewerGeneration { path: PathBuf, found: Generation, own: Generation },
    #[error("`{}` contains entry {found} of this generation, but this node has applied only {own}: if this lasts more than a few seconds, the cluster was rolled back by a disk copy or a repeated restore; move the file away, keep it, and restart the node", path.display())]
    Ahead { path: PathBuf, found: u64, own: u64 },
    #[error("`{}` continues at line {line} under a cluster key that this node does not have: if this lasts more than a few seconds, an earlier backup was restored or the line is forged; move the file away, keep it, and restart the node", path.display())]
    UnknownKey { path: PathBuf, line: u64 },
    #[error("timed out writing `{}`", path.display())]
    Timeout { path: PathBuf },
    #[error("the disk of `{}` is hung", path.display())]
    Hung { path: PathBuf },
    #[error("cannot load the cluster key")]
    ClusterKey,
}

/// A journal file and this node's verified position in it.
#[derive(Debug)]
pub(crate) struct JournalFile {
    /// The file, or the URL of `objects`.
    path: PathBuf,
    /// Set if the journal is in S3.
    objects: Option<JournalObjects>,
    verified: Option<VerifiedTail>,
    /// True if the file's contents may never reach the disk even if the next sync succeeds. This is the case after a
    /// failed sync, and is assumed at startup because a sync may have failed in the previous process.
    unsynced: bool,
    /// The log index up to which revocations may be missing, because the state dropped them before they were written.
    /// The journal records that there is a gap, but not which revocations are missing.
    incomplete_through: u64,
    /// Bytes that this node has appended since [`Self::take_written_bytes`].
    written_bytes: u64,
    /// The writes to the file.
    pub(crate) writes: DiskWrites,
}

/// The end of the verified part of the file. Later appends check that its last line is still present.
#[derive(Clone, Debug)]
struct VerifiedTail {
    reader: JournalReader,
    /// Length of the last line in bytes, including the newline.
    last_line_len: u64,
    /// The timestamp of the last line.
    last_line_time: Time,
}

impl JournalWriteError {
    /// Returns the error for a journal that does not verify.
    fn invalid(path: &Path, source: JournalError) -> Self {
        match source {
            // Another node that shares the journal may have applied the replacement first.
            JournalError::KeyReplaced(line) => Self::UnknownKey { path: path.to_owned(), line },
            _ => Self::Corrupt { path: path.to_owned(), source },
        }
    }
}

impl JournalFile {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self {
            path,
            objects: None,
            verified: None,
            unsynced: true,
            incomplete_through: 0,
            written_bytes: 0,
            writes: DiskWrites::default(),
        }
    }

    /// Creates a journal that is stored in S3.
    pub(crate) fn in_bucket(location: S3Location) -> Self {
        let path = PathBuf::from(location.to_string());
        Self { objects: Some(JournalObjects::new(location)), ..Self::new(path) }
    }

    /// Returns the file's path or the S3 URL, for messages.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the log index up to which the journal may be missing revocations.
    pub(crate) const fn incomplete_through(&self) -> u64 {
        self.incomplete_through
    }

    /// Returns how many bytes this node has appended since the previous call.
    pub(crate) fn take_written_bytes(&mut self) -> u64 {
        std::mem::take(&mut self.written_bytes)
    }

    /// Appends all revocations in `state` that the journal lacks, and returns the journal's end. Does no I/O if this
    /// node has already written all of them and no mark is due.
    pub(crate) fn append(
        &mut self,
        state: &State,
        signer: &P256Signer,
        mark: MarkPolicy,
    ) -> Result<JournalPosition, JournalWriteError> {
        for _ in 1..APPEND_ATTEMPTS {
            match self.try_append(state, signer, mark) {
                Err(JournalWriteError::Io { source, .. }) if source.kind() == io::ErrorKind::AlreadyExists => {}
                result => return result,
            }
        }
        self.try_append(state, signer, mark)
    }

    fn try_append(
        &mut self,
        state: &State,
        signer: &P256Signer,
        mark: MarkPolicy,
    ) -> Result<JournalPosition, JournalWriteError> {
        let applied = (state.generation(), state.index());
        if let Some(verified) = &self.verified
            && !self.unsynced
            && !verified.has_other_key(signer)
            && verified.reader.end().last <= applied
            && mark != MarkPolicy::Always
            && !(mark == MarkPolicy::WhenOld && verified.is_old(state))
            && state.pending_journal_records(verified.reader.end().last_mark).is_empty()
        {
            return Ok(verified.reader.end());
        }
        let (file, mut verified) = self.read_to_end(state, signer)?;
        let first_line = verified.reader.end().next_line;
        // Under a new cluster key the journal starts over, so that marks forged with the previous key can neither hide
        // revocations nor block this node.
        let starts_over = verified.has_other_key(signer);
        let JournalPosition { last, last_mark, .. } =
            if starts_over { JournalPosition::START } else { verified.reader.end() };
        let (own, found) = (state.generation(), last.0);
        if found > own {
            return Err(JournalWriteError::NewerGeneration { path: self.path.clone(), found, own });
        }
        if last > applied {
            // Another node shares the file and has applied more log entries, so this node writes only after it has
            // caught up. Until then, a request that waits for the journal must fail: the other node's marks do not
            // prove that this node's revocations are recorded.
            let path = self.path.clone();
            let ahead = JournalWriteError::Ahead { path, found: last.1, own: applied.1 };
            return if mark == MarkPolicy::WhenOld { Ok(verified.reader.end()) } else { Err(ahead) };
        }
        let is_mark_due = mark == MarkPolicy::Always || (mark == MarkPolicy::WhenOld && verified.is_old(state));
        let facts = state.pending_journal_records(last_mark);
        let gap = facts.iter().filter(|pending| pending.fact == JournalEvent::Gap).map(|pending| pending.index).max();
        let text = encode_lines(state, signer, verified.reader.end(), facts, is_mark_due, starts_over);
        // Verify the new lines as a reader would before writing them.
        verified.advance(text.as_bytes()).map_err(|source| JournalWriteError::invalid(&self.path, source))?;
        if let Err(source) = self.write(file, first_line, &text) {
            // The next attempt rereads whatever part was written.
            self.unsynced = true;
            return Err(self.io(source));
        }
        (self.unsynced, self.verified) = (false, Some(verified.clone()));
        self.written_bytes = self.written_bytes.saturating_add(text.len() as u64);
        self.incomplete_through = self.incomplete_through.max(gap.unwrap_or(0));
        Ok(verified.reader.end())
    }

    /// Verifies the lines that this node has not seen yet. Unless the journal is in S3, also returns the locked file.
    fn read_to_end(
        &mut self,
        state: &State,
        signer: &P256Signer,
    ) -> Result<(Option<File>, VerifiedTail), JournalWriteError> {
        match self.read_new_lines(state, signer) {
            Err(error @ JournalWriteError::Truncated { .. }) => self.read_compacted(state, signer).ok_or(error),
            result => result,
        }
    }

    /// Reads the journal as after a restart. Returns `None` unless it reaches as far as this node has seen before.
    fn read_compacted(&mut self, state: &State, signer: &P256Signer) -> Option<(Option<File>, VerifiedTail)> {
        let seen = self.verified.as_ref().filter(|_| self.objects.is_some() || self.path.exists())?.reader.end();
        let objects = self.objects.as_ref().map(JournalObjects::unverified);
        let mut restarted = Self { objects, ..Self::new(self.path.clone()) };
        let (file, verified) = restarted.read_new_lines(state, signer).ok()?;
        let end = verified.reader.end();
        if end.last_mark < seen.last_mark || end.next_line < seen.next_line {
            return None;
        }
        (self.objects, self.verified, self.unsynced) = (restarted.objects, Some(verified.clone()), true);
        Some((file, verified))
    }

    fn read_new_lines(
        &mut self,
        state: &State,
        signer: &P256Signer,
    ) -> Result<(Option<File>, VerifiedTail), JournalWriteError> {
        if let Some(verified) = &mut self.verified {
            verified.reader.set_expected(key_hash(signer));
        }
        if let Some(objects) = &mut self.objects {
            // Progress is kept even if the append then fails, so only a complete append may be relied on.
            self.unsynced = true;
            let verified = self.verified.get_or_insert_with(|| VerifiedTail::initial(signer));
            objects.catch_up(verified, &signer.spki_der())?;
            verified.check_key(state, signer).map_err(|source| JournalWriteError::invalid(&self.path, source))?;
            return Ok((None, verified.clone()));
        }
        let mut file = self.open()?;
        file.lock().map_err(|source| self.io(source))?;
        if !is_at_path(&file, &self.path).map_err(|source| self.io(source))? {
            return Err(self.io(io::Error::new(io::ErrorKind::AlreadyExists, "the file was replaced during a write")));
        }
        let verified = self.verify_tail(&mut file, state, signer)?;
        Ok((Some(file), verified))
    }

    /// Durably appends `text`, whose first line has the number `first_line`.
    fn write(&mut self, file: Option<File>, first_line: u64, text: &str) -> io::Result<()> {
        if let Some(mut file) = file {
            let _write = self.writes.start();
            file.seek(SeekFrom::End(0))?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            sync_parent_dir(&self.path)?;
        }
        self.objects.as_mut().map_or(Ok(()), |objects| objects.create(first_line, text))
    }

    /// Opens the file. Creates it only if this node has not written to it before.
    fn open(&self) -> Result<File, JournalWriteError> {
        let was_written = self.verified.is_some();
        let result = OpenOptions::new().read(true).write(true).create(!was_written).truncate(false).open(&self.path);
        result.map_err(|source| match source.kind() {
            io::ErrorKind::NotFound if was_written => JournalWriteError::Truncated { path: self.path.clone() },
            _ => self.io(source),
        })
    }

    /// Checks that the last verified line is still present, verifies the lines after it, and truncates a torn tail.
    fn verify_tail(
        &self,
        file: &mut File,
        state: &State,
        signer: &P256Signer,
    ) -> Result<VerifiedTail, JournalWriteError> {
        let mut verified = match &self.verified {
            Some(verified) => verified.clone(),
            None => VerifiedTail::near_end(file, signer).map_err(|source| self.io(source))?,
        };
        let end = verified.reader.end();
        let from = end.bytes.saturating_sub(verified.last_line_len);
        let mut bytes = Vec::new();
        let read = file.seek(SeekFrom::Start(from)).and_then(|_| file.read_to_end(&mut bytes));
        read.map_err(|source| self.io(source))?;
        let split = usize::try_from(verified.last_line_len).ok().and_then(|last| bytes.split_at_checked(last));
        let (last, tail) = split.ok_or_else(|| JournalWriteError::Truncated { path: self.path.clone() })?;
        let last = last.strip_suffix(b"\n").unwrap_or(last);
        if end.next_line > 0 && crypto::hash::sha256(last) != end.previous {
            return Err(JournalWriteError::Truncated { path: self.path.clone() });
        }
        let torn = verified.advance(tail).and_then(|torn| verified.check_key(state, signer).map(|()| torn));
        let torn = torn.map_err(|source| JournalWriteError::invalid(&self.path, source))?;
        let complete = verified.reader.end().bytes;
        if torn > 0 {
            tracing::warn!(path = %self.path.display(), bytes = torn, "found a torn write at the end of the revocation journal; rewriting it");
            file.set_len(complete).map_err(|source| self.io(source))?;
        }
        if self.unsynced {
            // Rewrite the bytes to dirty their pages again, so that the next sync includes them.
            let valid_len = tail.len().saturating_sub(usize::try_from(torn).unwrap_or(usize::MAX));
            let rewrite = file.seek(SeekFrom::Start(end.bytes));
            let rewrite = rewrite.and_then(|_| file.write_all(tail.get(..valid_len).unwrap_or_default()));
            rewrite.map_err(|source| self.io(source))?;
        }
        Ok(verified)
    }

    pub(crate) fn io(&self, source: io::Error) -> JournalWriteError {
        JournalWriteError::Io { path: self.path.clone(), source }
    }
}

impl VerifiedTail {
    /// Returns the position before the first line.
    fn initial(signer: &P256Signer) -> Self {
        Self { reader: JournalReader::new(key_hash(signer)), last_line_len: 0, last_line_time: Time::EPOCH }
    }

    /// Returns the position at which a node that starts begins to verify `file`.
    fn near_end(file: &File, signer: &P256Signer) -> io::Result<Self> {
        let end = file.metadata()?.len().saturating_sub(STARTUP_TAIL_BYTES);
        let start = end.saturating_sub(MARK_SEARCH_BYTES);
        let mut bytes = vec![0; usize::try_from(end - start).unwrap_or(0)];
        file.read_exact_at(&mut bytes, start)?;
        let suffix = b"\"fact\":{\"mark\":{}}}\n";
        bytes.truncate(bytes.windows(suffix.len()).rposition(|text| text == suffix).map_or(0, |at| at + suffix.len()));
        Ok(Self::resume(&bytes, start, &signer.spki_der()).unwrap_or_else(|| Self::initial(signer)))
    }

    /// Returns whether there is a last line, and `signer` did not sign it.
    fn has_other_key(&self, signer: &P256Signer) -> bool {
        self.reader.key_hash().is_some_and(|found| found != key_hash(signer))
    }

    /// Checks that the last line, if any, is signed by the current cluster key or by one that it replaced.
    fn check_key(&self, state: &State, signer: &P256Signer) -> Result<(), JournalError> {
        let expected = key_hash(signer);
        match self.reader.key_hash() {
            Some(found) if found != expected && !state.is_previous_cluster_key(found) => {
                Err(JournalError::WrongClusterKey { found, expected })
            }
            _ => Ok(()),
        }
    }

    /// Returns the position after `bytes`, which start at `offset`, if their last line is a mark that `cluster_key`
    /// signed.
    fn resume(bytes: &[u8], offset: u64, cluster_key: &[u8]) -> Option<Self> {
        let text = bytes.strip_suffix(b"\n")?.rsplit(|byte| *byte == b'\n').next()?;
        let offset = offset.saturating_add((bytes.len() - text.len() - 1) as u64);
        let (reader, line) = JournalReader::after_mark(text, offset, cluster_key)?;
        Some(Self { reader, last_line_len: (text.len() as u64).saturating_add(1), last_line_time: line.at })
    }

    /// Verifies further lines and advances past them. Returns the length of a trailing torn write.
    fn advance(&mut self, bytes: &[u8]) -> Result<u64, JournalError> {
        let before = self.reader.end();
        let (journal, error) = self.reader.read(bytes);
        if let Some(error) = error {
            return Err(error);
        }
        if let Some(last) = journal.lines.last() {
            let complete = bytes.strip_suffix(b"\n").unwrap_or(bytes);
            let complete =
                complete.get(..complete.len().saturating_sub(usize::try_from(journal.torn_bytes).unwrap_or(0)));
            let complete = complete.unwrap_or_default();
            let complete = complete.strip_suffix(b"\n").unwrap_or(complete);
            let line = complete.rsplit(|byte| *byte == b'\n').next().map_or(0, <[u8]>::len);
            self.last_line_len = (line as u64).saturating_add(1).min(journal.end.bytes.saturating_sub(before.bytes));
            self.last_line_time = last.at;
        }
        Ok(journal.torn_bytes)
    }

    fn is_old(&self, state: &State) -> bool {
        state.time() >= self.last_line_time.after(MARK_INTERVAL)
    }
}

/// Returns the size of the lines for the last entry that `state` has applied, including their mark.
pub(crate) fn last_entry_bytes(state: &State) -> u64 {
    /// A signature in base64, a space and a newline.
    const SIGNATURE_BYTES: u64 = 98;
    let (generation, index) = (state.generation(), state.index());
    let facts =
        state.pending_journal_records((generation, index.saturating_sub(1))).into_iter().map(|record| record.fact);
    let line_bytes = |event| {
        let (cluster, at) = (types::ClusterId([0; 16]), state.time());
        let line = JournalLine { number: 0, previous: [0; 32], cluster, generation, index, at, event };
        SIGNATURE_BYTES + line.to_body().0.len() as u64
    };
    facts.chain([JournalEvent::Mark]).map(line_bytes).sum()
}

/// Encodes and signs the lines for `facts`. They always end with a mark, because a reader knows that the journal is
/// complete only up to a mark. If `starts_over`, the first line announces `signer` as the new cluster key.
fn encode_lines(
    state: &State,
    signer: &P256Signer,
    mut end: JournalPosition,
    mut facts: Vec<PendingJournalRecord>,
    force_mark: bool,
    starts_over: bool,
) -> String {
    let mut text = String::new();
    let Some(cluster) = state.cluster().map(|cluster| cluster.id) else { return text };
    let current_generation = state.generation();
    if end.next_line == 0 || starts_over {
        let spki = signer.spki_der();
        let fact = if starts_over { JournalEvent::KeyReplaced(spki) } else { JournalEvent::Start(spki) };
        end.last = JournalPosition::START.last;
        facts.insert(0, PendingJournalRecord { generation: Generation::FIRST, index: 0, at: Time::EPOCH, fact });
    }
    if !facts.is_empty() || (force_mark && end.last_mark < (current_generation, state.index())) {
        facts.push(PendingJournalRecord {
            generation: current_generation,
            index: state.index(),
            at: state.time(),
            fact: JournalEvent::Mark,
        });
    }
    for PendingJournalRecord { generation, index, at, fact } in facts {
        // When a revocation is written again after a torn write, its generation and log index must not be lower than
        // those of the last line.
        let (generation, index) = (generation, index).max(end.last);
        let line =
            JournalLine { number: end.next_line, previous: end.previous, cluster, generation, index, at, event: fact };
        let (body, signed) = line.to_body();
        let encoded = JournalLine::format_line(&body, &signer.sign(&signed));
        end = end.advance(&line, &encoded);
        text.push_str(&encoded);
        text.push('\n');
    }
    text
}

fn key_hash(signer: &P256Signer) -> SpkiHash {
    ca::spki_hash(&signer.spki_der())
}

/// Returns whether `path` still names `file`. A compaction renames another file over it.
fn is_at_path(file: &File, path: &Path) -> io::Result<bool> {
    Ok(file.metadata()?.ino() == std::fs::metadata(path)?.ino())
}

/// Syncs the parent directory, because the file may have just been created.
fn sync_parent_dir(path: &Path) -> io::Result<()> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."));
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests;
