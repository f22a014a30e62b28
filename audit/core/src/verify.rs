//! Verifies one audit log against trusted tree heads (docs/spec/audit.md §4).

use crate::{Frontier, Hash, Head, LogName, Record};

/// Maximum number of findings listed in a report. Further findings are only counted.
const FINDINGS_MAX: usize = 100;

/// A problem found in a log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Finding {
    /// The bytes at this position are not a valid leaf.
    Unreadable {
        /// Position in the log.
        position: u64,
        /// The decoding error.
        reason: String,
    },
    /// The record's log name or index does not match its position: records were deleted, reordered, duplicated or
    /// inserted.
    Misplaced {
        /// Position in the log.
        position: u64,
        /// The log name in the record.
        log: LogName,
        /// The index in the record.
        index: u64,
    },
    /// The records do not hash to the root of a trusted head: a record was edited, or history was rewritten.
    Changed {
        /// The index of the first record that may have changed. It equals the size of the last tree head that matched,
        /// or the first record read if none did.
        from: u64,
        /// The size of the first head that does not match.
        upto: u64,
    },
    /// The log is shorter than a trusted head.
    Truncated {
        /// Number of records in the log.
        local: u64,
        /// Number of records that the head commits to.
        committed: u64,
    },
    /// Two trusted heads have the same size but different roots: the log was forked.
    ConflictingHeads {
        /// The size of both heads.
        size: u64,
    },
}

impl std::fmt::Display for Finding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Unreadable { position, reason } => write!(f, "record {position} is unreadable: {reason}"),
            Self::Misplaced { position, log, index } => {
                write!(
                    f,
                    "position {position} contains record {index} of {log}: records were deleted, reordered or duplicated"
                )
            }
            Self::Changed { from, upto } => {
                write!(
                    f,
                    "a record between {from} and {} was changed: the root at size {upto} does not match",
                    upto.saturating_sub(1)
                )
            }
            Self::Truncated { local, committed } => {
                write!(f, "the log is truncated: it has {local} records, but {committed} were committed")
            }
            Self::ConflictingHeads { size } => write!(f, "two heads of size {size} differ: the log was forked"),
        }
    }
}

/// The result of verifying a log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report {
    /// The tree head computed from the records.
    pub head: Head,
    /// Number of places where records are missing, between two records or at the end.
    pub gaps: u64,
    /// Number of records after the last tree head that matched. No trusted tree head covers them yet.
    pub uncommitted: u64,
    /// The first 100 findings, in the order they were detected.
    pub findings: Vec<Finding>,
    /// Number of findings that are not listed.
    pub findings_omitted: u64,
}

impl Report {
    /// Returns whether there are no findings.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        self.findings.is_empty()
    }
}

/// Verifies the leaves of one log, in order from index 0, against trusted heads obtained elsewhere. Heads of other logs
/// are ignored.
pub fn verify_log<L: AsRef<[u8]>>(log: LogName, leaves: impl IntoIterator<Item = L>, heads: &[Head]) -> Report {
    let mut verifier = Verifier::new(log, heads);
    for leaf in leaves {
        verifier.push(leaf.as_ref());
    }
    verifier.finish()
}

/// An incremental version of [`verify_log`], for callers whose reads can fail between leaves.
pub struct Verifier {
    log: LogName,
    frontier: Frontier,
    /// Heads not reached yet, smallest last.
    heads: Vec<Head>,
    matched_size: u64,
    change_reported: bool,
    /// The index stored in the previous record minus that record's position in the input. Tracking this offset lets a
    /// deletion be reported once, instead of at every later record.
    index_offset: i128,
    report: Report,
}

impl Verifier {
    /// Creates a verifier that expects record 0 next.
    #[must_use]
    pub fn new(log: LogName, heads: &[Head]) -> Self {
        Self::starting_at(log, Frontier::new(), heads)
    }

    /// Creates a verifier for a log whose first records are not available. It expects record `start.size()` next.
    ///
    /// `start` need not be trusted, because any head that matches also confirms it. Smaller heads cannot be checked
    /// and are ignored.
    #[must_use]
    pub fn starting_at(log: LogName, start: Frontier, heads: &[Head]) -> Self {
        let matched_size = start.size();
        let mut heads: Vec<Head> =
            heads.iter().filter(|head| head.log == log && head.size >= matched_size).copied().collect();
        heads.sort_by_key(|head| std::cmp::Reverse((head.size, head.root)));
        heads.dedup();
        let report =
            Report { head: Head::empty(log), gaps: 0, uncommitted: 0, findings: Vec::new(), findings_omitted: 0 };
        let mut verifier =
            Self { log, frontier: start, heads, matched_size, change_reported: false, index_offset: 0, report };
        let conflicts: Vec<u64> = verifier
            .heads
            .iter()
            .zip(verifier.heads.iter().skip(1))
            .filter_map(|(a, b)| (a.size == b.size).then_some(a.size))
            .collect();
        for size in conflicts {
            verifier.add_finding(Finding::ConflictingHeads { size });
        }
        verifier.compare_heads();
        verifier
    }

    /// Returns the tree of the leaves so far.
    #[must_use]
    pub const fn frontier(&self) -> &Frontier {
        &self.frontier
    }

    /// Verifies the next leaf.
    pub fn push(&mut self, leaf: &[u8]) {
        let position = self.frontier.push(leaf);
        match Record::from_leaf(leaf) {
            Ok(record) => self.check_position(position, &record),
            Err(reason) => self.add_finding(Finding::Unreadable { position, reason: reason.to_string() }),
        }
        self.compare_heads();
    }

    /// Completes the verification after the last leaf and returns the report.
    #[must_use]
    pub fn finish(mut self) -> Report {
        let local = self.frontier.size();
        if let Some(committed) = self.heads.first().map(|head| head.size).filter(|committed| *committed > local) {
            self.report.gaps = self.report.gaps.saturating_add(1);
            self.add_finding(Finding::Truncated { local, committed });
        }
        self.report.head = self.frontier.head(self.log);
        self.report.uncommitted = local - self.matched_size;
        self.report
    }

    fn check_position(&mut self, position: u64, record: &Record) {
        let index_offset = i128::from(record.index) - i128::from(position);
        let foreign = record.log != self.log;
        if foreign || (index_offset != self.index_offset && index_offset != 0) {
            self.add_finding(Finding::Misplaced { position, log: record.log, index: record.index });
        }
        if !foreign {
            self.report.gaps += u64::from(index_offset > self.index_offset && index_offset > 0);
            self.index_offset = index_offset;
        }
    }

    fn compare_heads(&mut self) {
        let size = self.frontier.size();
        let mut root: Option<Hash> = None;
        while let Some(head) = self.heads.pop_if(|head| head.size <= size) {
            if head.root == *root.get_or_insert_with(|| self.frontier.root()) {
                self.matched_size = size;
            } else if !self.change_reported {
                self.change_reported = true;
                self.add_finding(Finding::Changed { from: self.matched_size, upto: size });
            }
        }
    }

    fn add_finding(&mut self, finding: Finding) {
        if self.report.findings.len() < FINDINGS_MAX {
            self.report.findings.push(finding);
        } else {
            self.report.findings_omitted = self.report.findings_omitted.saturating_add(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Event, Text};
    use types::{Action, NodeId, OperatorName, Principal, Time};

    const LOG: LogName = LogName::Node(NodeId(1));

    fn leaf(index: u64, resource: &str) -> Vec<u8> {
        let root = Principal::Operator(OperatorName::parse("root").expect("valid name"));
        let event = Event { resource: Text::sanitize(resource), ..Event::allowed(Time(index), root, Action::Decrypt) };
        event.into_record(LOG, index).to_leaf()
    }

    fn log(count: u64) -> Vec<Vec<u8>> {
        (0..count).map(|i| leaf(i, "keys/a")).collect()
    }

    fn head(leaves: &[Vec<u8>], size: usize) -> Head {
        let mut frontier = Frontier::new();
        for leaf in &leaves[..size] {
            frontier.push(leaf);
        }
        frontier.head(LOG)
    }

    #[test]
    fn unmodified_log_verifies() {
        let leaves = log(20);
        let other = Head::empty(LogName::Cluster);
        for heads in [vec![], vec![head(&leaves, 0), head(&leaves, 7), head(&leaves, 7), head(&leaves, 16), other]] {
            let report = verify_log(LOG, &leaves, &heads);
            assert!(report.is_valid(), "{report:?}");
            assert_eq!(report.head, head(&leaves, 20));
            assert_eq!(report.uncommitted, if heads.is_empty() { 20 } else { 4 });
            assert_eq!(report.gaps, 0);
        }
    }

    /// A tampering case: its name, the modification, the expected findings and the expected number of gaps.
    type Attack = (&'static str, fn(&mut Vec<Vec<u8>>), Vec<Finding>, u64);

    #[test]
    fn detects_each_kind_of_tampering() {
        let misplaced = |position, index| Finding::Misplaced { position, log: LOG, index };
        let changed = Finding::Changed { from: 8, upto: 16 };
        let table: Vec<Attack> = vec![
            ("edit", |l| l[9] = leaf(9, "keys/b"), vec![changed.clone()], 0),
            (
                "edit to non-canonical encoding",
                |l| l[9].push(b' '),
                vec![
                    Finding::Unreadable { position: 9, reason: crate::LeafError::NotCanonical.to_string() },
                    changed.clone(),
                ],
                0,
            ),
            (
                "delete",
                |l| drop(l.remove(9)),
                vec![misplaced(9, 10), changed.clone(), Finding::Truncated { local: 19, committed: 20 }],
                2,
            ),
            (
                "delete and append",
                |l| {
                    l.remove(9);
                    l.push(leaf(20, ""))
                },
                vec![misplaced(9, 10), changed.clone()],
                1,
            ),
            ("swap", |l| l.swap(9, 10), vec![misplaced(9, 10), misplaced(10, 9), changed.clone()], 1),
            ("repeat", |l| l.insert(9, leaf(8, "keys/a")), vec![misplaced(9, 8), changed.clone()], 0),
            (
                "record from another log",
                |l| l[9] = Record { log: LogName::Cluster, ..Record::from_leaf(&l[9]).expect("valid leaf") }.to_leaf(),
                vec![Finding::Misplaced { position: 9, log: LogName::Cluster, index: 9 }, changed.clone()],
                0,
            ),
            ("truncate", |l| l.truncate(17), vec![Finding::Truncated { local: 17, committed: 20 }], 1),
            ("truncate everything", Vec::clear, vec![Finding::Truncated { local: 0, committed: 20 }], 1),
            (
                "fork: history rewritten from index 16",
                |l| (16..20).for_each(|i| l[i as usize] = leaf(i, "keys/b")),
                vec![Finding::Changed { from: 16, upto: 20 }],
                0,
            ),
        ];
        let original = log(20);
        let heads = [head(&original, 8), head(&original, 16), head(&original, 20)];
        for (name, tamper, findings, gaps) in table {
            let mut leaves = original.clone();
            tamper(&mut leaves);
            let report = verify_log(LOG, &leaves, &heads);
            assert_eq!(report.findings, findings, "{name}");
            assert_eq!(report.gaps, gaps, "{name}");
            assert!(!report.is_valid(), "{name}");
        }
    }

    #[test]
    fn pruned_log_verifies_only_from_its_true_frontier() {
        let leaves = log(20);
        let heads = [head(&leaves, 3), head(&leaves, 20)];
        let findings = |prefix: &[Vec<u8>]| {
            let start = crate::Chunk { start: Frontier::new(), leaves: prefix.to_vec() }.end_frontier();
            let mut verifier = Verifier::starting_at(LOG, start, &heads);
            leaves[7..].iter().for_each(|leaf| verifier.push(leaf));
            verifier.finish().findings
        };
        assert_eq!(findings(&leaves[..7]), []);
        assert_eq!(findings(&leaves[1..8]), [Finding::Changed { from: 7, upto: 20 }]);
    }

    #[test]
    fn conflicting_heads_reveal_fork() {
        let one = log(10);
        let mut other = log(10);
        other[4] = leaf(4, "keys/b");
        let report = verify_log(LOG, &one, &[head(&one, 10), head(&other, 10)]);
        assert!(report.findings.contains(&Finding::ConflictingHeads { size: 10 }), "{report:?}");
        assert!(!report.is_valid());
    }

    #[test]
    fn findings_over_limit_are_counted() {
        let leaves: Vec<Vec<u8>> = (0..300).map(|_| b"no leaf".to_vec()).collect();
        let report = verify_log(LOG, &leaves, &[]);
        assert_eq!((report.findings.len(), report.findings_omitted), (100, 200));
    }
}
