//! Replays the log entries that each release applied. During a rolling upgrade two builds apply the same entries, so any
//! difference in the result would fork the cluster audit log or the state. See `docs/spec/compatibility.md`.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use std::path::Path;

use state::{Entry, State, SupportedVersions, codec};
use types::Action;

/// Has a directory `release-X.Y.Z` for each release.
const BASELINES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../baseline");

/// Commands that are rare in the simulation. The recording must not miss them.
const RARE_COMMANDS: &str = "Policy.Apply Group.Create Group.Update Group.Delete Role.GrantUntil Role.Prune \
    IdentityProvider.Set IdentityProvider.Delete IdentityProvider.UpdateKeys IdentityProvider.SetFetchError \
    AccessToken.Create AccessToken.Logout AccessToken.Revoke AccessToken.RevokeAll Scim.CreateUser Scim.UpdateUser \
    Scim.DeleteUser Scim.CreateGroup Scim.UpdateGroup Scim.DeleteGroup Signal.Receive Signal.SetRisk Signal.Prune \
    Posture.Change Posture.Refresh";

/// An entry, the fingerprint of its audit record, and the fingerprint of the state after it.
type Step = (Entry, u32, u32);

/// The newest cluster version that a build supports, the actions that it knows, and the entries that it applied.
type Recording = (u32, Vec<Action>, Vec<Step>);

fn fingerprint(bytes: &[u8]) -> u32 {
    let [a, b, c, d, ..] = crypto::hash::sha256(bytes);
    u32::from_be_bytes([a, b, c, d])
}

/// Applies an entry, and returns its audit record if it has one.
fn apply(state: &mut State, entry: &Entry) -> Vec<u8> {
    state.apply(entry).record.map(|leaf| leaf.bytes).unwrap_or_default()
}

/// Records this build on a simulated log, and returns the encoded [`Recording`].
fn record(log: Vec<Entry>) -> Vec<u8> {
    let mut state = State::new();
    let step = |entry: Entry| {
        let record = fingerprint(&apply(&mut state, &entry));
        (entry, record, fingerprint(&state.replica_hash().hash))
    };
    let steps = log.into_iter().map(step).collect();
    let recording: Recording = (state::VERSION_NEWEST, Action::ALL.to_vec(), steps);
    codec::encode(&recording)
}

fn replay(name: &str, recording: &[u8]) {
    let (version, actions, steps): Recording = codec::decode(recording).expect("the recording should decode");
    // The recorded build cannot decode an audit record with an action that it does not know.
    for action in Action::ALL.iter().filter(|action| !actions.contains(action)) {
        let added_in = SupportedVersions::CURRENT.action_version(*action);
        assert!(added_in > Some(version), "{name} lacks {action:?}: add it to `SupportedVersions::CURRENT`");
    }
    let mut state = State::new();
    for (entry, record, hash) in steps {
        let leaf = apply(&mut state, &entry);
        let text = String::from_utf8_lossy(&leaf);
        assert_eq!(fingerprint(&leaf), record, "{name}: the audit record changed: {text}\n{entry:?}");
        assert_eq!(fingerprint(&state.replica_hash().hash), hash, "{name}: the state changed: {entry:?}");
        // A node stops at a version that it does not support. The recording continued, with the old rules.
        if state.version() > version {
            break;
        }
    }
}

#[test]
fn recorded_entries_have_the_same_results() {
    replay("this build", &record(sim::world::World::new(1).varied_log(2_000)));
    for entry in std::fs::read_dir(BASELINES).expect("lists").map(|entry| entry.expect("lists")) {
        let name = entry.file_name().into_string().expect("is text");
        // The promise starts at 0.3.0.
        if name.starts_with("release-") && name != "release-0.2.0" {
            replay(&name, &std::fs::read(entry.path().join("entries.msgpack")).expect("reads"));
        }
    }
}

#[test]
#[ignore = "adds a baseline; run by `make baseline`"]
fn regenerate_recorded_log() {
    let log = sim::world::World::new(1).varied_log(20_000);
    let names: Vec<String> = log.iter().map(|entry| sim::world::command_name(&entry.proposal.command)).collect();
    for name in RARE_COMMANDS.split_whitespace() {
        assert!(names.iter().any(|other| other == name), "no `{name}` was generated: use another seed or more steps");
    }
    let dir = Path::new(BASELINES).join(concat!("release-", env!("CARGO_PKG_VERSION")));
    std::fs::create_dir(&dir).expect("this release should not have a baseline yet");
    std::fs::write(dir.join("entries.msgpack"), record(log)).expect("writes");
}

/// Finds a new command that changes a setting but does not record it (docs/spec/audit.md §2.3).
#[test]
fn every_action_that_updates_settings_records_new_values() {
    let mut has_new_values = std::collections::BTreeMap::<_, bool>::new();
    let seeds_min = short_or_long(2, 6);
    for seed in 1..=60 {
        let mut state = State::new();
        let log = sim::world::World::new(seed).varied_log(4_000);
        for leaf in log.iter().filter_map(|entry| state.apply(entry).record) {
            let event = audit::Record::from_leaf(&leaf.bytes).expect("valid leaf").event;
            let name = event.action.as_str();
            let is_update =
                [".Update", ".Set", ".Renew"].iter().any(|verb| name.contains(verb)) && !name.contains(".Settle");
            if is_update && event.outcome == audit::Outcome::Allow {
                *has_new_values.entry(name).or_insert(false) |=
                    event.detail.iter().any(|(name, _)| name.as_str().starts_with("new_"));
            }
        }
        // With a few seeds, every call of a rare action may happen to change nothing. Later seeds run only in that case.
        if seed >= seeds_min && has_new_values.values().all(|found| *found) {
            break;
        }
    }
    assert!(!has_new_values.is_empty() && has_new_values.values().all(|found| *found), "{has_new_values:#?}");
}

/// Returns the size of a test that repeats random or timed steps: `long` if `LONG_TESTS` is set, as in `make nightly`.
fn short_or_long<T>(short: T, long: T) -> T {
    if std::env::var_os("LONG_TESTS").is_some() { long } else { short }
}
