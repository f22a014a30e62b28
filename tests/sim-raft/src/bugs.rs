//! Bugs that can be injected to verify that the simulation detects them. Each one lives in a simulation adapter;
//! production code has no switch for any of them.

use std::str::FromStr;

use raft::simulation::Bug;

/// A deliberately injected bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum InjectedBug {
    /// The leader responds to the client as soon as the entry is in its own log.
    CommitWithoutQuorum,
    /// The log reports entries as synced when they have only been written.
    AcknowledgeOnAppend,
    /// A vote is acknowledged without a sync.
    VoteNotSynced,
    /// The log is purged up to the newest snapshot instead of the older of two.
    PurgeTooEarly,
    /// Retried requests are not deduplicated.
    DedupeOff,
    /// Reads are served from a node's applied state, without a read index.
    StaleReads,
    /// A revocation is acknowledged as soon as it is committed, while other nodes may still serve the old state.
    FenceTooEarly,
    /// The leader ignores a node's applied index until that node has had a lease. A node that joins after a revocation
    /// then never appears caught up, and never gets a lease.
    NewNodeIgnored,
    /// One replica applies some entries differently.
    Diverge,
}

/// All bugs with their command-line names.
pub(crate) const ALL: [(&str, InjectedBug); 9] = [
    ("commit-without-quorum", InjectedBug::CommitWithoutQuorum),
    ("acknowledge-on-append", InjectedBug::AcknowledgeOnAppend),
    ("vote-not-synced", InjectedBug::VoteNotSynced),
    ("purge-too-early", InjectedBug::PurgeTooEarly),
    ("dedupe-off", InjectedBug::DedupeOff),
    ("stale-reads", InjectedBug::StaleReads),
    ("fence-too-early", InjectedBug::FenceTooEarly),
    ("new-node-ignored", InjectedBug::NewNodeIgnored),
    ("diverge", InjectedBug::Diverge),
];

impl InjectedBug {
    /// Returns the corresponding bug of the simulated disk, if the bug is implemented there.
    pub(crate) const fn disk_bug(self) -> Option<Bug> {
        match self {
            Self::AcknowledgeOnAppend => Some(Bug::AcknowledgeOnAppend),
            Self::VoteNotSynced => Some(Bug::VoteNotSynced),
            _ => None,
        }
    }
}

impl FromStr for InjectedBug {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let matching = ALL.iter().find(|(known, _)| *known == name).map(|(_, bug)| *bug);
        matching.ok_or_else(|| format!("unknown bug `{name}`, choose one of {:?}", ALL.map(|(name, _)| name)))
    }
}
