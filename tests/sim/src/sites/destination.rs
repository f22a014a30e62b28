//! A backup destination that fails, loses replies, and executes writes long after they were sent.

use std::collections::BTreeMap;

use state::rows::Cut;
use state::{Entry, State, codec};

use crate::rng::Rng;

struct Segment {
    cut: Cut,
    entries: Vec<Vec<u8>>,
}

pub(super) struct Destination {
    pub(super) site: &'static str,
    pub(super) is_failing: bool,
    /// The newest full backup.
    backup: State,
    segments: BTreeMap<u64, Segment>,
    /// The sequence number of the generation marker.
    marker: Option<u64>,
    /// Writes that timed out, and may still arrive.
    delayed: Vec<Segment>,
}

impl Destination {
    pub(super) const fn new(site: &'static str, backup: State) -> Self {
        Self { site, is_failing: false, backup, segments: BTreeMap::new(), marker: None, delayed: Vec::new() }
    }

    /// Writes a cut's segment, and returns whether the writer learns that it is stored.
    pub(super) fn write(&mut self, rng: &mut Rng, cut: Cut, entries: Vec<Vec<u8>>) -> bool {
        let segment = Segment { cut, entries };
        if self.is_failing || rng.chance(10) {
            self.delayed.push(segment);
            return false;
        }
        let is_reply_lost = rng.chance(10);
        self.create(segment) && !is_reply_lost
    }

    /// Starts or ends an outage, or stores a full backup of `state`. One of the delayed writes also arrives.
    pub(super) fn change(&mut self, rng: &mut Rng, state: &State) {
        if self.is_failing || rng.chance(60) {
            self.is_failing = !self.is_failing;
        } else {
            self.backup = state.clone();
        }
        if !self.delayed.is_empty() {
            let segment = self.delayed.swap_remove(rng.index(self.delayed.len()));
            self.create(segment);
        }
    }

    /// Checks that a node with a current `state` would not take the newest segment for a sign of a rollback.
    pub(super) fn check_newest(&self, state: &State) -> Result<(), String> {
        ensure!(self.is_covered_by(state), "the cluster would halt although it was not rolled back");
        Ok(())
    }

    /// Whether `state` has the newest segment's cut.
    pub(super) fn is_covered_by(&self, state: &State) -> bool {
        let Some(Segment { cut, .. }) = self.segments.values().next_back() else { return true };
        let protection = state.protection();
        protection.cut == Some(*cut) || protection.head.is_some_and(|head| head.sequence >= cut.sequence)
    }

    /// Applies the segments after the backup, up to the first that is missing.
    pub(super) fn restore(&self) -> Result<State, String> {
        let mut state = self.backup.clone();
        let first = state.protection().next_sequence().unwrap_or(1);
        for Segment { cut, entries } in (first..=u64::MAX).map_while(|sequence| self.segments.get(&sequence)) {
            for bytes in entries {
                let entry: Entry = codec::decode(bytes).map_err(|error| error.to_string())?;
                if entry.index > state.index() {
                    state.apply(&entry);
                }
            }
            ensure!(state.protection().cut == Some(*cut), "segment {} does not end at its cut", cut.sequence);
        }
        Ok(state)
    }

    pub(super) fn create_marker(&mut self) {
        self.marker = Some(self.segments.keys().next_back().map_or(1, |newest| newest + 1));
    }

    /// Creates the object unless it exists, and returns whether it has the segment's cut.
    fn create(&mut self, segment: Segment) -> bool {
        let cut = segment.cut;
        self.marker != Some(cut.sequence) && self.segments.entry(cut.sequence).or_insert(segment).cut == cut
    }
}
