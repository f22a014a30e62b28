//! Scripted fault schedules: one for each past openraft bug that our adapters could reintroduce. The seed still
//! determines delays, client behavior and other random choices.

use std::time::Duration;

use crate::recorder::Recorder;

/// A scripted fault or recovery action.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ScriptAction {
    CrashFollower,
    CrashAll,
    StartAll,
    /// Blocks all traffic between the leader and the other nodes.
    IsolateLeader,
    /// Blocks the leader's outgoing messages only.
    BlockLeaderOutbound,
    Heal,
    /// Slows every node's log disk, with the given maximum sync latency in milliseconds.
    SlowDisks(u64),
    /// Erases the log of each node that is down, but keeps its durable watermark.
    LoseLog,
}

/// A scripted run.
pub(crate) struct Script {
    pub(crate) name: &'static str,
    /// Duration of the fault phase, in seconds.
    pub(crate) duration_secs: u64,
    /// Actions with their times, in milliseconds after cluster bootstrap.
    pub(crate) actions: &'static [(u64, ScriptAction)],
    /// Whether the admin transfers leadership continuously.
    pub(crate) constant_transfers: bool,
    /// Whether the admin revokes an operator and then adds a learner, under the same leader.
    pub(crate) late_join: bool,
    /// Event counters that must be nonzero. Otherwise the script did not exercise its case.
    pub(crate) required_events: &'static [&'static str],
    /// Substring of the error that the run must fail with, or `None` if it must pass.
    pub(crate) expected_error: Option<&'static str>,
}

/// All scripts. In order, they cover:
///
/// - openraft#1828: a follower that returns after the entries it needs were purged gets a snapshot.
/// - openraft#1892: a snapshot replaces a log whose tail conflicts with it.
/// - openraft#1802: a leader without a quorum commits nothing, whatever it has appended.
/// - openraft#1747: during leadership transfers, no read misses an acknowledged write.
/// - openraft#1960: appends and truncations that wait for a slow disk complete in order.
/// - openraft#1500: a follower that lost unsynced entries catches up through heartbeats without regressing.
/// - openraft#1535: a voter that lost its log does not rejoin under the same ID.
/// - A past Chancery bug: a node that joins after a fence gets a lease without a leader change.
pub(crate) const ALL: [Script; 8] = [
    Script {
        name: "a-follower-behind-a-purged-log",
        duration_secs: 40,
        actions: &[(0, ScriptAction::CrashFollower), (36_000, ScriptAction::StartAll)],
        constant_transfers: false,
        late_join: false,
        required_events: &["snapshots installed"],
        expected_error: None,
    },
    Script {
        name: "a-snapshot-over-a-conflicting-log",
        duration_secs: 40,
        actions: &[(0, ScriptAction::IsolateLeader), (36_000, ScriptAction::Heal)],
        constant_transfers: false,
        late_join: false,
        required_events: &["snapshots installed", "elections"],
        expected_error: None,
    },
    Script {
        name: "no-commit-without-a-quorum",
        duration_secs: 20,
        actions: &[
            (0, ScriptAction::BlockLeaderOutbound),
            (2_500, ScriptAction::Heal),
            (4_500, ScriptAction::IsolateLeader),
            (7_500, ScriptAction::Heal),
            (9_500, ScriptAction::IsolateLeader),
            (10_000, ScriptAction::CrashFollower),
            (13_000, ScriptAction::StartAll),
            (13_500, ScriptAction::Heal),
        ],
        constant_transfers: false,
        late_join: false,
        required_events: &["elections", "truncations"],
        expected_error: None,
    },
    Script {
        name: "reads-while-leadership-moves",
        duration_secs: 20,
        actions: &[
            (5_000, ScriptAction::SlowDisks(40)),
            (10_000, ScriptAction::BlockLeaderOutbound),
            (12_000, ScriptAction::Heal),
        ],
        constant_transfers: true,
        late_join: false,
        required_events: &["transfers", "reads"],
        expected_error: None,
    },
    Script {
        name: "slow-disks-under-changing-leaders",
        duration_secs: 20,
        actions: &[
            (0, ScriptAction::SlowDisks(250)),
            (1_000, ScriptAction::IsolateLeader),
            (4_000, ScriptAction::Heal),
            (6_000, ScriptAction::BlockLeaderOutbound),
            (9_000, ScriptAction::Heal),
            (11_000, ScriptAction::IsolateLeader),
            (14_000, ScriptAction::Heal),
        ],
        constant_transfers: false,
        late_join: false,
        required_events: &["elections", "truncations"],
        expected_error: None,
    },
    Script {
        name: "all-lose-what-was-not-synced",
        duration_secs: 20,
        actions: &[
            (500, ScriptAction::SlowDisks(120)),
            (2_000, ScriptAction::CrashAll),
            (4_500, ScriptAction::StartAll),
            (9_000, ScriptAction::CrashAll),
            (11_500, ScriptAction::StartAll),
        ],
        constant_transfers: false,
        late_join: false,
        required_events: &["elections", "rotations"],
        expected_error: None,
    },
    Script {
        name: "a-lost-log-is-refused",
        duration_secs: 20,
        actions: &[
            (2_000, ScriptAction::CrashFollower),
            (2_500, ScriptAction::LoseLog),
            (5_000, ScriptAction::StartAll),
        ],
        constant_transfers: false,
        late_join: false,
        required_events: &[],
        expected_error: Some("is corrupt"),
    },
    Script {
        name: "a-node-joins-after-a-fence",
        duration_secs: 10,
        actions: &[],
        constant_transfers: false,
        late_join: true,
        required_events: &["revocations", "learners"],
        expected_error: None,
    },
];

impl Script {
    pub(crate) fn find(name: &str) -> Result<&'static Self, String> {
        static SCRIPTS: [Script; 8] = ALL;
        let matching = SCRIPTS.iter().find(|script| script.name == name);
        matching.ok_or_else(|| format!("unknown script `{name}`, choose one of {:?}", ALL.map(|script| script.name)))
    }

    /// Checks that the run produced all of the script's required events.
    pub(crate) fn check_coverage(&self, recorder: &Recorder) -> Result<(), String> {
        let counts = recorder.counts();
        match self.required_events.iter().find(|event| counts.get(*event).is_none_or(|count| *count == 0)) {
            None => Ok(()),
            Some(missing) => Err(format!("{}: no {missing} occurred, so the script tested nothing", self.name)),
        }
    }

    /// Returns each action with its time from the start of the fault phase.
    pub(crate) fn timed_actions(&self) -> impl Iterator<Item = (Duration, ScriptAction)> {
        self.actions.iter().map(|(at, action)| (Duration::from_millis(*at), *action))
    }
}
