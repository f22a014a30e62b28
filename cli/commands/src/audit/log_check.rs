//! Verifies one copy of one log, from a node, an export or an archive. The copy may have holes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use audit::verify::Verifier;
use audit::{Chunk, Finding, Frontier, Gap, GapCause, Hash, Head, LogName};

use super::report::LogReport;
use crate::shared::signed_notes::{SavedHead, skip_gaps};

/// Maximum number of findings listed for one log.
const FINDINGS_MAX: usize = 100;

/// Where the records come from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Node,
    Export,
    Archive,
}

/// Takes the records of a log in order, and compares them with signed heads.
pub(super) struct LogCheck<'a> {
    log: LogName,
    heads: Vec<Head>,
    saved: Vec<&'a SavedHead>,
    /// Verifies the current run of consecutive records.
    run: Option<Verifier>,
    next: u64,
    /// The ranges that the source skipped.
    holes: Vec<Range<u64>>,
    /// The tree sizes whose root is needed later, and each root once the records have reached that size.
    roots: BTreeMap<u64, Option<Hash>>,
    /// True if reading ended early, so that nothing is known about the remaining records.
    stopped: bool,
    report: LogReport,
}

/// Returns the logs that have a head or a saved head. A log with only a saved head was deleted.
pub(super) fn expected_logs(heads: &[Head], saved: &[SavedHead]) -> BTreeSet<LogName> {
    heads.iter().map(|head| head.log).chain(saved.iter().map(|saved| saved.head.log)).collect()
}

impl<'a> LogCheck<'a> {
    /// Creates a check of `log`. Heads of other logs are ignored.
    pub(super) fn new(log: LogName, heads: &[Head], saved: &'a [SavedHead]) -> Self {
        let saved: Vec<&SavedHead> = saved.iter().filter(|saved| saved.head.log == log).collect();
        Self {
            log,
            heads: heads.iter().filter(|head| head.log == log).copied().collect(),
            roots: saved.iter().map(|saved| (saved.head.size, None)).collect(),
            saved,
            run: None,
            next: 0,
            holes: Vec::new(),
            stopped: false,
            report: LogReport { log: log.to_string(), ..LogReport::default() },
        }
    }

    /// Returns the index after the last record so far.
    pub(super) const fn end(&self) -> u64 {
        self.next
    }

    /// Keeps the root at `size` for [`LogCheck::root_at`]. Call it before adding records.
    pub(super) fn watch(&mut self, size: u64) {
        self.roots.insert(size, None);
    }

    /// Returns the root at a watched size, if the records reached it.
    pub(super) fn root_at(&self, size: u64) -> Option<Hash> {
        self.roots.get(&size).copied().flatten()
    }

    /// Continues at `start`, leaving a hole if that is beyond the last record.
    pub(super) fn seek(&mut self, start: &Frontier) {
        if self.run.is_some() && start.size() <= self.next {
            return;
        }
        self.end_run();
        self.holes.push(self.next..start.size());
        self.next = start.size();
        self.run = Some(Verifier::starting_at(self.log, start.clone(), &self.heads));
        self.keep_root();
    }

    /// Verifies the next record. Call [`LogCheck::seek`] first.
    pub(super) fn push(&mut self, leaf: &[u8]) {
        let Some(run) = &mut self.run else { return };
        run.push(leaf);
        self.next = run.frontier().size();
        self.report.records += 1;
        self.keep_root();
    }

    /// Verifies the records of a chunk, except those that an earlier chunk contained.
    pub(super) fn add(&mut self, chunk: &Chunk) {
        self.seek(&chunk.start);
        let known = usize::try_from(self.next.saturating_sub(chunk.start.size())).unwrap_or(usize::MAX);
        for leaf in chunk.leaves.iter().skip(known) {
            self.push(leaf);
        }
    }

    /// Reports a problem.
    pub(super) fn fail(&mut self, finding: String) {
        if self.report.findings.len() < FINDINGS_MAX {
            self.report.findings.push(finding);
        }
    }

    /// Marks reading as ended early. The unread records below `missing_until` count as missing.
    pub(super) fn stop(&mut self, missing_until: u64) {
        self.holes.push(self.next..missing_until);
        self.stopped = true;
    }

    /// Returns the result. `gaps` are the signed gaps, which explain holes.
    pub(super) fn finish(mut self, gaps: &[Gap], source: Source) -> LogReport {
        self.end_run();
        let size = self.heads.iter().map(|head| head.size).fold(self.next, u64::max);
        if !self.stopped {
            self.holes.push(self.next..size);
        }
        for hole in std::mem::take(&mut self.holes) {
            let start = skip_gaps(gaps, self.log, hole.start);
            if start < hole.end {
                let gap = Gap { log: self.log, start, end: hole.end, cause: GapCause::Missing };
                self.fail(gap.to_string());
                self.report.missing.push(gap);
            }
        }
        for saved in std::mem::take(&mut self.saved) {
            self.compare_saved(saved, size, gaps, source);
        }
        if source == Source::Archive {
            // Each object has its own checkpoint, even if the manifest does not cover it yet.
            self.report.uncommitted = 0;
        }
        self.report.verified = self.report.findings.is_empty();
        self.report
    }

    fn compare_saved(&mut self, saved: &SavedHead, size: u64, gaps: &[Gap], source: Source) {
        let file = &saved.file;
        let log = self.log;
        let saved_size = saved.head.size;
        let signed_root = self.heads.iter().find(|head| head.size == saved_size).map(|head| head.root);
        // A `lost` gap fails verification by itself, so it is not also reported as a rollback.
        let is_lost = gaps.iter().any(|gap| {
            gap.log == log && gap.cause == GapCause::Lost && gap.start < saved_size && saved_size <= gap.end
        });
        match self.root_at(saved_size).or(signed_root) {
            Some(root) if root == saved.head.root => self.report.checkpoints_matched += 1,
            Some(_) => self.fail(format!(
                "the first {saved_size} records are not consistent with checkpoint `{file}`: history was rewritten"
            )),
            None if saved_size > size && !is_lost => {
                let cause = match source {
                    Source::Node => "the log was rolled back, for example by a restore",
                    Source::Export => "the log was rolled back, or the export is older than the checkpoint",
                    Source::Archive => "the archive was rolled back, or it has not caught up with the cluster yet",
                };
                self.fail(format!(
                    "rollback: checkpoint `{file}` is newer than the data, with {saved_size} records instead of {size}: {cause}"
                ));
            }
            None => {
                let cause = if is_lost {
                    "were lost"
                } else if saved_size <= skip_gaps(gaps, log, 0) {
                    "were pruned"
                } else {
                    "could not be read"
                };
                self.report.notes.push(format!(
                    "checkpoint `{file}` could not be checked for {log}: the records at its size, {saved_size}, {cause}"
                ));
            }
        }
    }

    fn keep_root(&mut self) {
        if let (Some(root), Some(run)) = (self.roots.get_mut(&self.next), &self.run) {
            *root = Some(run.frontier().root());
        }
    }

    fn end_run(&mut self) {
        let Some(run) = self.run.take() else { return };
        let report = run.finish();
        // A run that ends before a head leaves a hole, which `finish` reports.
        for finding in report.findings.iter().filter(|finding| !matches!(finding, Finding::Truncated { .. })) {
            self.fail(finding.to_string());
        }
        self.report.uncommitted = report.uncommitted;
        self.report.root = report.head.root.to_base64();
    }
}
