//! Applies the backup log to a state, and ends that generation's log (docs/spec/continuous-backup.md §6). Restore,
//! quorum recovery and the drill all use this. Everything here blocks.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use crypto::recipients::Identity;
use kernel::common::clock;
use kernel::keystore::keyring::Keyring;
use kernel::keystore::root_key::Root;
use state::rows::QuarantineReason;
use state::{AuditLeaf, Entry, GenerationMarker, LogPosition, State, WriterId};
use types::{Action, ClusterId, Generation, Reason, Refusal, SpkiHash, Time};

use super::comparison::Changes;
use super::log_store::LogStore;
use super::segment::{self, EntryRange, Header, Segment, SegmentError};
use super::verify::cluster_signer;
use super::{BackupError, REPORT_ITEMS_MAX, liveness};

/// Number of objects that are held in memory at once.
const BATCH_OBJECTS: usize = 32;
/// How often a running cluster may take the next name first, before a restore gives up.
const MARKER_ATTEMPTS_MAX: usize = 100;

/// What was applied from the backup log, and what the resulting state lacks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ReplayReport {
    /// The path or URL of the backup. `None` if the state comes from a surviving node.
    pub backup: Option<PathBuf>,
    /// Number of entries that were applied.
    pub entries: u64,
    /// Wall time of the resulting state.
    pub as_of: Time,
    /// Number of keys in the resulting state.
    pub keys: u64,
    /// Why the state may lack acknowledged changes, or `None` if it is complete.
    pub quarantine: Option<QuarantineReason>,
    /// The first objects that are missing or cannot be trusted. A rejected backup does not make the state incomplete.
    pub rejected: Vec<RejectedObject>,
    /// The first of the changes that the state lacks, oldest first. They are in the log, or on the surviving node.
    pub missing: Vec<MissingChange>,
    /// Number of such changes, including those that `missing` has no room for.
    pub missing_count: u64,
    /// The first of the changes that the surviving node lacked, if the state comes from the destination instead.
    pub missing_on_node: Vec<MissingChange>,
    /// Number of such changes.
    pub missing_on_node_count: u64,
    /// Whether a node was compromised later, so that the new generation starts with a compromise recovery.
    pub is_exposed: bool,
    /// Whether the cluster had several sites. A surviving node may then have entries that the destination lacks.
    pub has_several_sites: bool,
    /// Why a recovery went ahead without the destination, if it did.
    pub destination_error: Option<String>,
}

/// An object in the destination that was not used.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RejectedObject {
    /// Its path or URL.
    pub path: PathBuf,
    /// What is wrong with it, such as "its signature is invalid".
    pub reason: String,
}

/// An entry that had to be protected, such as a key or a revocation, and was not applied. The cluster may have
/// refused it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MissingChange {
    /// When it was proposed.
    pub time: Time,
    /// Whether it adds key material.
    pub adds_key_material: bool,
    /// The action in its audit record.
    pub action: Action,
    /// The resource in its audit record.
    pub resource: String,
}

/// The keys and the limits of a replay.
#[derive(Clone, Copy, Default)]
pub(crate) struct ReplayOptions<'a> {
    /// The backup keys.
    pub(crate) identities: &'a [Identity],
    /// Hashes of the cluster's keys, newest last.
    pub(crate) pinned: &'a [SpkiHash],
    /// Entries that were proposed later are not applied.
    pub(crate) until: Option<Time>,
    /// Whether the log ends at the marker of a later generation. Only a copy may leave out what follows.
    pub(crate) ends_at_marker: bool,
}

/// What the operator allows a restore or a recovery to do to the backup log.
#[derive(Clone, Copy)]
pub(crate) struct TakeoverOptions {
    /// Whether to take the log from a cluster that is still writing it.
    pub(crate) force: bool,
    /// Whether to take a log that has changes which the state lacks.
    pub(crate) accepts_loss: bool,
    /// The new generation is later than this one.
    pub(crate) latest_generation: Generation,
}

/// The generation that a restore or a recovery may start.
#[derive(Clone, Copy)]
pub(crate) struct Takeover {
    pub(crate) generation: Generation,
    /// `None` if there was no log to take over.
    pub(crate) marker: Option<GenerationMarker>,
}

/// A state that follows the backup log.
pub(crate) struct Replay<'a> {
    pub(crate) state: State,
    /// The records that the applied entries added to the cluster audit log.
    pub(crate) leaves: Vec<AuditLeaf>,
    cluster: ClusterId,
    options: ReplayOptions<'a>,
    roots: Vec<Arc<Root>>,
    report: ReplayReport,
    /// The sequence number of the last object that was read, or that the state has.
    sequence: u64,
    /// The hash that the next object must name.
    previous_sha256: [u8; 32],
    /// The index of the last entry that was read.
    end_index: u64,
    /// Whether a destination has shown that it holds this state's log.
    has_log: bool,
    /// Why no more entries are applied. The remaining segments are only searched for missing changes.
    stopped: Option<QuarantineReason>,
    latest_generation: Generation,
    /// The first object after the cluster's last that follows a gap. The cluster would not write after it.
    stray: Option<u64>,
    listed_changes: BTreeSet<(&'static str, String)>,
}

impl<'a> Replay<'a> {
    /// Starts from the state of a backup, or from that of a surviving node if `report` names no backup. No entry is
    /// applied to the latter, because it may include entries that were never committed.
    pub(crate) fn new(
        state: State,
        roots: Vec<Arc<Root>>,
        report: ReplayReport,
        options: ReplayOptions<'a>,
    ) -> Result<Self, BackupError> {
        let protection = state.protection();
        Ok(Self {
            cluster: state.require_cluster()?.id,
            leaves: Vec::new(),
            options,
            roots,
            report,
            sequence: protection.next_sequence().map_or(0, |next| next.saturating_sub(1)),
            previous_sha256: protection.head.map_or([0; 32], |head| head.segment.sha256),
            end_index: state.index(),
            has_log: false,
            stopped: protection.next_sequence().is_none().then_some(QuarantineReason::NoLog),
            latest_generation: state.generation(),
            stray: None,
            listed_changes: BTreeSet::new(),
            state,
        })
    }

    /// Returns the cluster's ID.
    pub(crate) const fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Reads the objects after those that were already read, and applies what it can.
    ///
    /// # Errors
    /// Fails if an object cannot be read or decrypted. Returns [`BackupError::NodeBehind`] if the state comes from a
    /// node that lacks a segment. An invalid object is reported instead.
    pub(crate) fn follow(&mut self, log: &LogStore) -> Result<(), BackupError> {
        let mut sequences = log.list(self.sequence)?;
        let Some(&newest) = sequences.last() else { return Ok(()) };
        let head = self.state.protection().head;
        // If the state's head is the newest object, no later segment names its hash.
        if let Some(head) = head.filter(|head| head.sequence == newest && !self.has_log)
            && let Some(sha256) = log.read(&[newest])?.first().map(|(_, bytes)| crypto::hash::sha256(bytes))
            && sha256 != head.segment.sha256
        {
            // The marker must name what is stored. Otherwise, a repeated restore would take it as proof of the head.
            self.previous_sha256 = sha256;
            self.reject(log.locate(newest), "it is not the segment that the cluster wrote".to_owned());
        }
        self.has_log |= head.is_some();
        sequences.retain(|sequence| *sequence > self.sequence);
        // The listing of a directory can miss a file that is created meanwhile, and yet have the next one. So try the
        // unlisted names too, unless there are many.
        if newest - self.sequence <= (sequences.len() + BATCH_OBJECTS) as u64 {
            sequences = (self.sequence..newest).map(|previous| previous + 1).collect();
        }
        for batch in sequences.chunks(BATCH_OBJECTS) {
            for (sequence, bytes) in log.read(batch)? {
                if sequence != self.sequence + 1 {
                    self.stray.get_or_insert(sequence);
                    if self.stopped != Some(QuarantineReason::NoLog) {
                        self.reject(log.locate(self.sequence + 1), "it is missing".to_owned());
                    }
                }
                match self.read_object(sequence, &bytes) {
                    Ok(()) => {}
                    Err(ObjectError::Rejected(reason)) => self.reject(log.locate(sequence), reason),
                    Err(ObjectError::EndOfHistory) if self.may_continue_after(log, sequence)? => {}
                    Err(ObjectError::EndOfHistory) => return Ok(()),
                    Err(ObjectError::NodeBehind) => return Err(BackupError::NodeBehind),
                    Err(ObjectError::NoIdentity) => return Err(BackupError::NoSegmentIdentity(log.locate(sequence))),
                }
                self.sequence = sequence;
                self.previous_sha256 = crypto::hash::sha256(&bytes);
            }
        }
        Ok(())
    }

    /// Like [`Self::follow`], but also for a destination other than the state's own, whose log can have parted from
    /// the state's history before the objects that were already read.
    ///
    /// # Errors
    /// Fails like [`Self::follow`].
    pub(crate) fn follow_destination(&mut self, log: &LogStore) -> Result<(), BackupError> {
        let start = self.sequence;
        let last = match log.read(&[start])?.pop() {
            None => log.read_newest(start)?,
            found => found,
        };
        let mut next = last.filter(|(sequence, _)| *sequence <= start && self.stopped.is_none());
        while let Some((sequence, bytes)) = next {
            let Ok(segment) = Segment::parse(&bytes, self.cluster, sequence) else { break };
            let is_own = |position: LogPosition| self.state.descends_from(position);
            if segment.header.position().is_some_and(is_own) || segment.header.last_segment().is_none_or(is_own) {
                break;
            }
            if self.report.backup.is_none() {
                return Err(BackupError::NodeBehind);
            }
            if self.stopped.is_none() {
                self.reject(log.locate(sequence), "it belongs to another history of the cluster".to_owned());
            }
            // What cannot be decrypted cannot be listed, and the rejection covers it.
            if let Ok(contents) = segment.decrypt(self.options.identities) {
                contents.entries.iter().for_each(|entry| self.record_missing(entry));
            }
            next = log.read(sequence.checked_sub(1).as_slice())?.pop();
        }
        self.follow(log)?;
        self.report.missing.sort_by_key(|change| change.time);
        Ok(())
    }

    /// Whether the log ends on a history that parted from this state's. The state then comes from a backup whose writer
    /// lost the race for the next segment.
    pub(crate) fn is_off_the_log(&self, log: &LogStore) -> Result<bool, BackupError> {
        if self.stopped != Some(QuarantineReason::LogIncomplete) {
            return Ok(false);
        }
        let Some(last) = self.last_segment(log)? else { return Ok(false) };
        let Some((sequence, bytes)) = log.read(&[last.sequence])?.pop() else { return Ok(false) };
        let segment = Segment::parse(&bytes, self.cluster, sequence);
        Ok(segment.is_ok_and(|segment| segment.signer == self.own_key() && self.has_parted_from(&segment.header)))
    }

    /// Returns the generation that would start now, without taking over any log.
    pub(crate) fn next_generation(&self, latest_known: Generation) -> Result<Takeover, BackupError> {
        Ok(Takeover { generation: self.state.next_generation(self.latest_generation.max(latest_known))?, marker: None })
    }

    /// Creates the next generation's marker at the end of `log`, so that the previous generation can add nothing. An
    /// empty log needs none. Call [`Self::follow_destination`] first.
    ///
    /// # Errors
    /// Unless `options` allow it, fails if the state lacks changes or the log is still growing. Also fails like
    /// [`Self::follow`], because the old cluster's last segments are applied.
    pub(crate) fn take_over(&mut self, log: &LogStore, options: TakeoverOptions) -> Result<Takeover, BackupError> {
        let Some((newest, _)) = log.read_newest(self.sequence)? else {
            return self.next_generation(options.latest_generation);
        };
        self.check_loss(options)?;
        if !options.force {
            liveness::check_log_is_idle(log, newest)?;
        }
        for _ in 0..MARKER_ATTEMPTS_MAX {
            self.follow(log)?;
            self.check_loss(options)?;
            let generation = self.next_generation(options.latest_generation)?.generation;
            // The marker stops the old cluster by taking the number of its next segment. After a gap, it would not.
            if let Some(stray) = self.stray {
                let text = format!(
                    "the cluster key did not sign `{}` or any later object: move them away. If a compromise recovery \
                     replaced that key, pass the new one as the last `--cluster-key` instead",
                    log.locate(stray).display()
                );
                return Err(BackupError::Refused(Refusal::new(Reason::PreconditionFailed, text)));
            }
            let Some(marker) = self.create_marker(log, generation)? else { continue };
            // The name can be free because the old cluster has meanwhile written that segment and pruned it.
            if log.list(marker.sequence)?.last() == Some(&marker.sequence) {
                return Ok(Takeover { generation, marker: Some(marker) });
            }
            break;
        }
        let text =
            "the old cluster keeps writing to the backup destination: stop it, or revoke its access, and try again";
        Err(BackupError::Refused(Refusal::new(Reason::Conflict, text)))
    }

    /// Reports that the destination could be neither read nor marked.
    pub(crate) fn record_unreachable(&mut self, error: &BackupError) {
        self.report.destination_error = Some(error.to_string());
    }

    /// Reports the changes that only the surviving node has, and those that only this state has.
    pub(crate) fn report_differences(&mut self, only_on_node: Changes, only_here: Changes) {
        self.report.missing_count += only_on_node.count();
        self.report.missing.extend(only_on_node.first);
        self.report.missing_on_node_count = only_here.count();
        self.report.missing_on_node = only_here.first;
    }

    /// Reports that the state may lack changes which cannot be listed, because `source` cannot be read.
    pub(crate) fn report_unknown_changes(&mut self, source: RejectedObject) {
        self.report.missing_count += 1;
        self.report.rejected.push(source);
    }

    /// Replaces the state and the root key with those of a copy. The report still says what the state lacks.
    pub(super) fn continue_as_copy(&mut self, state: State, root: Arc<Root>) -> Result<(), BackupError> {
        self.stopped = self.report().quarantine;
        // The copy has none of the original's cluster keys, so it needs no compromise recovery.
        self.report.is_exposed = false;
        self.options.pinned = &[];
        self.cluster = state.require_cluster()?.id;
        self.roots = vec![root];
        self.state = state;
        Ok(())
    }

    /// Returns a keyring with the state's active root key.
    pub(crate) fn keyring(&self) -> Result<Keyring, BackupError> {
        let epoch = self.state.root_epoch();
        let id = self.state.root_keys().and_then(|row| row.id);
        let root = self.roots.iter().find(|root| root.epoch == epoch && id.is_none_or(|id| id == root.id));
        let missing =
            || BackupError::Failed(format!("the log lacks root key {epoch}: restore to another point in time"));
        let keyring = Keyring::new(self.cluster, []);
        keyring.add_root_key(Arc::clone(root.ok_or_else(missing)?));
        Ok(keyring)
    }

    /// Returns what was applied so far, and what the state lacks.
    pub(crate) fn report(&self) -> ReplayReport {
        // An attacker with the state's cluster key may have forged the segments that were applied.
        let has_later_key = self.later_key().is_some();
        let quarantine = self.stopped.or((!self.has_log).then_some(QuarantineReason::NoLog));
        ReplayReport {
            as_of: self.state.time(),
            keys: self.state.key_count(),
            quarantine: quarantine.or(has_later_key.then_some(QuarantineReason::LogIncomplete)),
            is_exposed: self.report.is_exposed || has_later_key,
            has_several_sites: self.state.sites().len() > 1,
            ..self.report.clone()
        }
    }

    /// Fails if the state lacks changes, unless the operator accepts that.
    fn check_loss(&self, options: TakeoverOptions) -> Result<(), BackupError> {
        if !options.accepts_loss && (self.stopped.is_some() || self.report.missing_count > 0) {
            return Err(BackupError::WouldLose(Box::new(self.report())));
        }
        Ok(())
    }

    /// Returns the position of the last object of `log` that is not a marker, unless the log ends with a damaged one.
    fn last_segment(&self, log: &LogStore) -> Result<Option<LogPosition>, BackupError> {
        let Some((sequence, bytes)) = log.read_newest(self.sequence)? else { return Ok(None) };
        Ok(Segment::parse(&bytes, self.cluster, sequence).ok().and_then(|segment| segment.header.last_segment()))
    }

    /// Creates the marker of `generation` after the last object that was read. Returns `None` if its name is taken.
    fn create_marker(&self, log: &LogStore, generation: Generation) -> Result<Option<GenerationMarker>, BackupError> {
        let writer = WriterId(u64::from_be_bytes(crypto::entropy::array()));
        let sequence = self.sequence.saturating_add(1);
        let position = LogPosition { writer, sequence, index: self.state.index() };
        let signer = cluster_signer(&self.state, &self.keyring()?)?;
        let header = Header {
            cluster_id: self.cluster.0,
            generation,
            sequence,
            cluster_spki: signer.spki_der(),
            previous_sha256: self.previous_sha256,
            time_ms: clock::wall(),
            entries: None,
            ancestry: self.state.log_history().ancestry.branched_at(position),
            follows: self.last_segment(log)?,
        };
        let bytes = segment::sign(&header, &[], &signer).map_err(BackupError::io(&log.locate(sequence)))?;
        let sha256 = crypto::hash::sha256(&bytes);
        let marker = GenerationMarker { writer, sequence, sha256, abandons_changes: self.stopped.is_some() };
        Ok(log.create(sequence, bytes)?.then_some(marker))
    }

    /// Whether the marker at `sequence` was abandoned, or may have been: the state's generation or another marker follows.
    fn may_continue_after(&self, log: &LogStore, sequence: u64) -> Result<bool, BackupError> {
        let Some((next, bytes)) = log.read(&[sequence.saturating_add(1)])?.pop() else { return Ok(false) };
        let header = Segment::parse(&bytes, self.cluster, next).map(|segment| segment.header);
        Ok(header.is_ok_and(|header| header.entries.is_none() || header.generation == self.state.generation()))
    }

    fn read_object(&mut self, sequence: u64, bytes: &[u8]) -> Result<(), ObjectError> {
        let segment = Segment::parse(bytes, self.cluster, sequence)?;
        let own_key = self.own_key();
        let header = &segment.header;
        if segment.signer == self.later_key().unwrap_or(own_key) {
            self.latest_generation = self.latest_generation.max(header.generation);
        } else if segment.signer != own_key && !self.state.is_previous_cluster_key(segment.signer) {
            return Err(ObjectError::rejected(&format!(
                "it is signed by the unknown key {}: if a compromise recovery made that the cluster key, pass it as \
                 the last `--cluster-key`",
                segment.signer
            )));
        }
        let is_current = segment.signer == own_key || Some(segment.signer) == self.later_key();
        if is_current {
            self.stray = None;
        }
        let is_later_marker = header.entries.is_none() && header.generation > self.state.generation();
        if self.options.ends_at_marker && is_current && is_later_marker {
            return Err(ObjectError::EndOfHistory);
        }
        let pending = self.state.protection().cut.and_then(|cut| segment.stored_for(cut.id));
        if pending.is_some() {
            // The state already has all of its entries.
            self.has_log = true;
            return Ok(());
        }
        let range = header.entries.filter(|_| is_current);
        if range.is_some() && self.report.backup.is_none() {
            return Err(ObjectError::NodeBehind);
        }
        if self.stopped.is_some() {
            return range.map_or(Ok(()), |range| self.record_missing_in(&segment, range));
        }
        if !is_current {
            return Err(ObjectError::rejected("it is signed by a cluster key that was replaced"));
        }
        let applied = match range {
            _ if header.previous_sha256 != self.previous_sha256 => {
                Err(ObjectError::rejected("it does not follow the previous segment"))
            }
            None => Ok(()),
            Some(range) => self.apply(&segment, range),
        };
        if let Some(range) = range.filter(|_| applied.is_err()) {
            self.record_missing_in(&segment, range)?;
        }
        applied
    }

    /// Applies a segment that follows the previous one. Changes nothing if it fails.
    fn apply(&mut self, segment: &Segment<'_>, range: EntryRange) -> Result<(), ObjectError> {
        let is_same_log = segment.header.generation == self.state.generation() && segment.signer == self.own_key();
        if !is_same_log || range.start_index > self.state.index() {
            return Err(ObjectError::rejected("it continues a later backup: restore that one"));
        }
        let segment::Contents { root, entries } = segment.decrypt(self.options.identities)?;
        let mut state = self.state.clone();
        let mut leaves = Vec::new();
        let new = entries.get(entries.partition_point(|entry| entry.index <= state.index())..).unwrap_or_default();
        let is_late = |entry: &Entry| self.options.until.is_some_and(|until| entry.proposal.at > until);
        let (applied, late) = new.split_at(new.iter().position(is_late).unwrap_or(new.len()));
        for entry in applied {
            let outcome = state.apply(entry);
            leaves.extend(outcome.step_records.into_iter().chain(outcome.record));
        }
        if late.is_empty() && state.protection().cut.is_none_or(|cut| cut.id != range.cut_id) {
            return Err(ObjectError::rejected("its entries do not end at its cut"));
        }
        self.state = state;
        self.end_index = range.end_index;
        self.has_log = true;
        self.leaves.extend(leaves);
        self.report.entries += applied.len() as u64;
        if self.roots.iter().all(|known| known.id != root.id) {
            self.roots.push(Arc::new(root));
        }
        if !late.is_empty() {
            self.stopped = Some(QuarantineReason::PointInTime);
            late.iter().for_each(|entry| self.record_missing(entry));
        }
        Ok(())
    }

    /// Records the changes of a segment that is not applied.
    fn record_missing_in(&mut self, segment: &Segment<'_>, range: EntryRange) -> Result<(), ObjectError> {
        let is_same_generation = segment.header.generation == self.state.generation();
        if self.stopped == Some(QuarantineReason::PointInTime)
            && (!is_same_generation || range.start_index > self.end_index)
        {
            // The changes in the gap cannot be listed.
            self.stopped = Some(QuarantineReason::LogIncomplete);
        }
        self.end_index = range.end_index;
        // On another history, the same indexes have other entries.
        let first =
            if is_same_generation && !self.has_parted_from(&segment.header) { self.state.index() + 1 } else { 0 };
        let entries = segment.decrypt(self.options.identities)?.entries;
        entries.iter().filter(|entry| entry.index >= first).for_each(|entry| self.record_missing(entry));
        Ok(())
    }

    /// Whether the object is known to be on a history that does not continue the state's.
    fn has_parted_from(&self, Header { ancestry, .. }: &Header) -> bool {
        let last = self.state.log_history().ancestry.last();
        last.is_some_and(|last| ancestry.reaches_back_to(last.index) && !ancestry.contains(last))
    }

    fn record_missing(&mut self, Entry { index, proposal }: &Entry) {
        proposal.steps().for_each(|proposal| self.record_missing(&Entry { index: *index, proposal }));
        let command = &proposal.command;
        let report = &mut self.report;
        report.is_exposed |= command.reports_compromise();
        let adds_key_material = command.adds_key_material();
        if proposal.durability() != state::Durability::Required {
            return;
        }
        let (action, resource) = command.action_and_resource();
        if self.listed_changes.insert((action.as_str(), resource.clone())) {
            report.missing_count += 1;
            if report.missing.len() < REPORT_ITEMS_MAX {
                report.missing.push(MissingChange { time: proposal.at, adds_key_material, action, resource });
            }
        }
    }

    fn reject(&mut self, path: PathBuf, reason: String) {
        self.stopped = Some(QuarantineReason::LogIncomplete);
        if self.report.rejected.len() < REPORT_ITEMS_MAX {
            self.report.rejected.push(RejectedObject { path, reason });
        }
    }

    fn own_key(&self) -> SpkiHash {
        ca::spki_hash(self.state.cluster().map_or(&[], |row| &row.spki))
    }

    /// Returns the last pinned key that the state does not know, which a later compromise recovery created.
    fn later_key(&self) -> Option<SpkiHash> {
        let own_key = self.own_key();
        self.options.pinned.iter().copied().rfind(|key| *key != own_key && !self.state.is_previous_cluster_key(*key))
    }
}

/// Why an object of the log was not applied.
enum ObjectError {
    /// The object is invalid, and the replay goes on without it.
    Rejected(String),
    /// The object is the marker at which the copied history ends.
    EndOfHistory,
    NodeBehind,
    NoIdentity,
}

impl ObjectError {
    fn rejected(reason: &str) -> Self {
        Self::Rejected(reason.to_owned())
    }
}

impl From<SegmentError> for ObjectError {
    fn from(error: SegmentError) -> Self {
        if error == SegmentError::NoIdentity { Self::NoIdentity } else { Self::Rejected(error.to_string()) }
    }
}
