//! Verifies the newest backup and the log after it, without a backup key (docs/spec/continuous-backup.md §8). All
//! operations block.

use std::time::{Duration, Instant};

use state::rows::SegmentHead;
use tokio_util::sync::CancellationToken;
use types::{ClusterId, SpkiHash};

use super::BackupError;
use super::destination::Destination;
use super::inventory::Backup;
use super::log_store::LogStore;
use super::segment::Segment;

/// The average rate at which objects that have verified are read again.
const REREAD_BYTES_PER_SECOND: u64 = 32 << 10;
/// The size that a smaller object counts as, which limits the rate of requests.
const OBJECT_BYTES_MIN: u64 = 16 << 10;
/// The shortest time after which an object is read again.
const REREAD_DELAY_MIN: Duration = Duration::from_secs(50);
/// Number of segments that are held in memory at once.
const BATCH_SEGMENTS: usize = 8;

/// Remembers what has verified, so that most checks read only the new segments.
#[derive(Default)]
pub(crate) struct Verifier {
    round: Option<Round>,
}

/// What the state says that the destination holds.
#[derive(Clone, Copy)]
pub(crate) struct Expected {
    pub(crate) cluster: ClusterId,
    pub(crate) cluster_key: SpkiHash,
    pub(crate) head: SegmentHead,
}

/// The result of a check.
#[derive(Debug, Default)]
pub(crate) struct Verdict {
    /// The latest backup whose file verifies.
    pub(crate) intact: Option<Backup>,
    /// Why the newest backup or the log after it does not verify.
    pub(crate) problem: Option<String>,
}

/// One reading of a backup and its log.
struct Round {
    /// The name of the newest backup.
    newest: String,
    started: Instant,
    bytes_read: u64,
    intact: Option<Backup>,
    /// The end of the verified log, or the first problem.
    chain: Result<Chain, String>,
}

/// The last link of the chain that starts at a backup.
#[derive(Clone, Copy)]
struct Chain {
    sequence: u64,
    /// The generation and the index of the last entry.
    position: (u64, u64),
    /// `None` at the backup, whose own record of the hash is encrypted.
    sha256: Option<[u8; 32]>,
}

impl Verifier {
    /// Checks the last of `backups`, which are earliest in the log first, and the log from there to the head. They must
    /// have been listed after the head was committed.
    pub(crate) fn check(
        &mut self,
        destination: &Destination,
        backups: &[Backup],
        expected: Expected,
        now: Instant,
        stop: &CancellationToken,
    ) -> Verdict {
        let Some(newest) = backups.last() else {
            self.round = None;
            return Verdict { intact: None, problem: Some("the destination has no full backup".to_owned()) };
        };
        let is_current =
            |round: &Round| round.newest == newest.name && now < round.started + reread_delay(round.bytes_read);
        let mut round = match self.round.take().filter(is_current) {
            Some(round) => round,
            None => Round::start(destination, newest, backups, expected.cluster_key, now),
        };
        if let Ok(chain) = round.chain {
            let log = LogStore::open(destination, expected.cluster);
            round.chain = check_listed(&log, newest.log_sequence, expected.head.sequence)
                .and_then(|()| chain.follow(&log, expected, &mut round.bytes_read, stop));
        }
        let verdict = Verdict { intact: round.intact.clone(), problem: round.chain.clone().err() };
        self.round = Some(round);
        verdict
    }
}

/// Reads a whole backup, and checks its hashes and that `cluster_key` signed it.
pub(crate) fn verify_file(
    destination: &Destination,
    backup: &Backup,
    cluster_key: SpkiHash,
) -> Result<(), BackupError> {
    if backup.signer != Some(cluster_key) {
        return Err(BackupError::Failed("the current cluster key did not sign it".to_owned()));
    }
    let manifest = destination.inspect(&backup.name)?;
    if manifest.cluster_key_hash() != backup.signer || manifest.position() != backup.position {
        return Err(BackupError::Damaged("it changed while it was being read".to_owned()));
    }
    Ok(())
}

/// Returns how long to wait before reading this many bytes again.
pub(crate) fn reread_delay(bytes: u64) -> Duration {
    Duration::from_secs(bytes / REREAD_BYTES_PER_SECOND).max(REREAD_DELAY_MIN)
}

impl Round {
    /// Reads the backups, latest first, until one verifies.
    fn start(destination: &Destination, newest: &Backup, backups: &[Backup], key: SpkiHash, now: Instant) -> Self {
        let chain = Ok(Chain { sequence: newest.log_sequence, position: newest.position, sha256: None });
        let mut round = Self { newest: newest.name.clone(), started: now, bytes_read: 0, intact: None, chain };
        for backup in backups.iter().rev() {
            round.bytes_read = round.bytes_read.saturating_add(backup.bytes);
            let Err(error) = verify_file(destination, backup, key) else {
                round.intact = Some(backup.clone());
                break;
            };
            if round.chain.is_ok() {
                round.chain = Err(format!("`{}` does not verify: {error}", backup.name));
            }
        }
        round
    }
}

impl Chain {
    /// Verifies the segments from here to the head, whose hash the state has.
    fn follow(
        mut self,
        log: &LogStore,
        expected: Expected,
        bytes_read: &mut u64,
        stop: &CancellationToken,
    ) -> Result<Self, String> {
        let head = expected.head;
        while self.sequence < head.sequence {
            if stop.is_cancelled() {
                return Err("the node stopped before it had verified the log".to_owned());
            }
            let batch: Vec<u64> = (self.sequence + 1..=head.sequence).take(BATCH_SEGMENTS).collect();
            let mut objects = log.read(&batch).map_err(|error| error.to_string())?.into_iter();
            for sequence in batch {
                let object = objects.next().filter(|(found, _)| *found == sequence);
                let (_, bytes) = object.ok_or_else(|| segment_problem(log, sequence, "it is missing"))?;
                *bytes_read = bytes_read.saturating_add(OBJECT_BYTES_MIN.max(bytes.len() as u64));
                self = self.link(&bytes, expected).map_err(|reason| segment_problem(log, sequence, &reason))?;
            }
        }
        if self.sequence == head.sequence && self.sha256.is_some_and(|sha256| sha256 != head.segment.sha256) {
            return Err(segment_problem(log, head.sequence, "it is not the segment that the cluster wrote"));
        }
        Ok(self)
    }

    /// Adds the next segment, or returns why a restore would not apply it.
    fn link(self, bytes: &[u8], expected: Expected) -> Result<Self, String> {
        let sequence = self.sequence + 1;
        let segment = Segment::parse(bytes, expected.cluster, sequence).map_err(|error| error.to_string())?;
        if segment.signer != expected.cluster_key {
            return Err("the current cluster key did not sign it".to_owned());
        }
        if self.sha256.is_some_and(|previous| previous != segment.header.previous_sha256) {
            return Err("it does not follow the previous segment".to_owned());
        }
        let (generation, mut index) = self.position;
        if let Some(range) = segment.header.entries {
            if segment.header.generation.get() != generation || range.start_index > index {
                return Err("it continues a backup that is missing".to_owned());
            }
            index = index.max(range.end_index);
        }
        Ok(Self { sequence, position: (generation, index), sha256: Some(segment.sha256) })
    }
}

/// Checks that the segments after `after` exist, up to `head`. This costs one request for each thousand.
fn check_listed(log: &LogStore, after: u64, head: u64) -> Result<(), String> {
    let first = after.saturating_add(1);
    let listed = log.list(first).map_err(|error| error.to_string())?;
    let missing = (first..=head).find(|sequence| listed.binary_search(sequence).is_err());
    missing.map_or(Ok(()), |sequence| Err(segment_problem(log, sequence, "it is missing")))
}

fn segment_problem(log: &LogStore, sequence: u64, reason: &str) -> String {
    format!("`{}` does not verify: {reason}", log.locate(sequence).display())
}
