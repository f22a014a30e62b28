//! Tests of security events and risk levels: replays, order, clocks and expiry.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use access::provider::ProviderConfig;
use state::limits::SIGNAL_RETENTION;
use state::{AccessTokenCommand, Command, IdentityProviderCommand, SecurityEvent, SignalChange, SignalCommand};
use types::{
    Authentication, CredentialKind, IdentityProviderName, Millis, NodeId, Principal, Reason, Refusal, RiskLevel,
    Signals, Time,
};

use crate::common::{Cluster, INIT_TIME, proposal};

const YEAR: u64 = 365 * 86_400;

pub(crate) fn corp() -> IdentityProviderName {
    IdentityProviderName::parse("corp").expect("valid name")
}

pub(crate) fn cluster_with_provider() -> Cluster {
    let mut cluster = Cluster::initialized();
    let provider = ProviderConfig { uses_discovery: true, ..ProviderConfig::new("https://idp.example", "") };
    cluster
        .execute(IdentityProviderCommand::Set { name: corp(), provider: Box::new(provider) })
        .expect("identity provider is set");
    cluster
}

/// Returns the time `seconds` after initialization.
pub(crate) fn at(seconds: u64) -> Time {
    INIT_TIME.after(Millis::from_secs(seconds))
}

/// Applies a command as the identity provider, after letting the cluster run until the given second.
pub(crate) fn send(cluster: &mut Cluster, second: u64, command: impl Into<Command>) -> Result<(), Refusal> {
    if cluster.state.time() < at(second) {
        cluster.advance_to(at(second));
    }
    cluster.propose(proposal(Principal::IdentityProvider(corp()), command.into())).reply.map(drop)
}

/// Returns why a JWT with this name and `sub`, from an authentication in the given second, is rejected.
pub(crate) fn rejection(cluster: &Cluster, name: &str, sub: &str, second: u64) -> Option<&'static str> {
    let authentication = jwt(sub, second);
    cluster.state.signals_of(&user(name), &authentication).rejects(&authentication)
}

fn user(name: &str) -> Principal {
    Principal::parse(&format!("users/corp/{name}")).expect("valid principal")
}

fn jwt(sub: &str, second: u64) -> Authentication {
    let kind = CredentialKind::Jwt;
    let authenticated_at = Some(at(second));
    Authentication { kind, authenticated_at, subject_ids: vec![sub.to_owned()], ..Authentication::default() }
}

fn event_about(subjects: &[Principal], id: &str, second: u64, change: SignalChange) -> SignalCommand {
    let id = id.to_owned();
    let kind = "test".to_owned();
    let subjects = subjects.iter().cloned().collect();
    let event = SecurityEvent { id, kind, time: at(second), subjects, change: Some(change) };
    SignalCommand::Receive { provider: corp(), event }
}

/// Returns an event about `sub-1`, which is Alice.
fn event(id: &str, second: u64, change: SignalChange) -> SignalCommand {
    event_about(&[user("sub-1")], id, second, change)
}

fn alice(cluster: &Cluster) -> Signals {
    cluster.state.signals_of(&user("Alice"), &jwt("sub-1", 0))
}

#[test]
fn replayed_and_late_events_do_not_undo_newer_ones() {
    let mut cluster = cluster_with_provider();
    let low = SignalChange::Risk(RiskLevel::Low);
    let high = SignalChange::Risk(RiskLevel::High);
    for (id, second, change, expected) in [
        ("a", 10, low, RiskLevel::Low),
        ("b", 10, high, RiskLevel::High),
        ("a", 10, low, RiskLevel::High),
        ("c", 9, low, RiskLevel::High),
        ("d", 11, low, RiskLevel::Low),
    ] {
        send(&mut cluster, 20, event(id, second, change)).expect("accepted");
        assert_eq!(alice(&cluster).risk, expected, "event {id}");
    }
    send(&mut cluster, 20, event("e", 10, SignalChange::DeviceCompliant(false))).expect("accepted");
    send(&mut cluster, 20, event("f", 9, SignalChange::DeviceCompliant(true))).expect("accepted");
    assert_eq!(alice(&cluster).device_compliant, Some(false));
}

#[test]
fn a_timestamp_in_the_future_revokes_only_earlier_sessions() {
    let mut cluster = cluster_with_provider();
    for received in [10, 50] {
        send(&mut cluster, received, event("a", 1_000_000, SignalChange::RevokeSessions)).expect("accepted");
        assert_eq!(rejection(&cluster, "alice", "sub-1", 9), Some("session_revoked"));
        assert_eq!(rejection(&cluster, "alice", "sub-1", 11), None, "received at {received}");
    }
    send(&mut cluster, 60, event("b", 60, SignalChange::RevokeSessions)).expect("accepted");
    assert_eq!(rejection(&cluster, "alice", "sub-1", 11), Some("session_revoked"));
}

#[test]
fn signals_from_clocks_that_were_ahead_block_nothing_later() {
    let mut cluster = cluster_with_provider();
    cluster.advance_to(at(100));
    cluster.set_clocks(at(YEAR));
    cluster.execute(AccessTokenCommand::RevokeAll { principal: user("alice") }).expect("revokes");
    cluster.execute(SignalCommand::SetRisk { principal: user("sub-1"), risk: RiskLevel::High }).expect("set");
    send(&mut cluster, 0, event("a", YEAR, SignalChange::DeviceCompliant(false))).expect("accepted");
    cluster.set_clocks(at(100));
    send(&mut cluster, 110, event("b", 110, SignalChange::Risk(RiskLevel::Low))).expect("accepted");
    send(&mut cluster, 110, event("c", 110, SignalChange::DeviceCompliant(true))).expect("accepted");
    assert_eq!((alice(&cluster).risk, alice(&cluster).device_compliant), (RiskLevel::Low, Some(true)));
    assert_eq!(rejection(&cluster, "alice", "sub-1", 99), Some("session_revoked"));
    assert_eq!(rejection(&cluster, "alice", "sub-1", 101), None);
}

#[test]
fn wrong_clocks_lose_no_event() {
    for wrong in [at(YEAR), at(0).before(Millis::from_hours(2))] {
        let mut cluster = cluster_with_provider();
        send(&mut cluster, 100, event_about(&[user("bob")], "a", 100, SignalChange::RevokeSessions)).expect("accepted");
        cluster.set_clocks(wrong);
        for (id, change) in [("b", SignalChange::RevokeSessions), ("c", SignalChange::Risk(RiskLevel::High))] {
            let actor = Principal::IdentityProvider(corp());
            cluster.propose(proposal(actor, event(id, 100, change).into())).reply.expect("accepted");
        }
        for clock in [wrong, at(100)] {
            cluster.set_clocks(clock);
            assert!(!cluster.state.signals_due());
            assert_eq!(alice(&cluster).risk, RiskLevel::High, "{wrong} {clock}");
            for (name, sub) in [("alice", "sub-1"), ("bob", "sub-2")] {
                assert_eq!(rejection(&cluster, name, sub, 99), Some("session_revoked"), "{wrong} {clock}");
                assert_eq!(rejection(&cluster, name, sub, 101), None, "{wrong} {clock}");
            }
        }
    }
}

#[test]
fn revoking_one_session_spares_the_others() {
    let mut cluster = cluster_with_provider();
    let keys = [Signals::session_key(&corp(), "s1"), Signals::unknown_session_key(&corp(), "sub-1")];
    let keys = keys.map(|key| key.expect("valid key"));
    send(&mut cluster, 10, event_about(&keys, "a", 10, SignalChange::RevokeSessions)).expect("accepted");
    for (session, is_rejected) in [(Some("s1"), true), (Some("s2"), false), (None, true)] {
        let authentication = Authentication { session_id: session.map(str::to_owned), ..jwt("sub-1", 5) };
        let signals = cluster.state.signals_of(&user("alice"), &authentication);
        assert_eq!(signals.rejects(&authentication).is_some(), is_rejected, "{session:?}");
    }
}

#[test]
fn an_admin_lowers_what_an_event_raised_under_another_identifier() {
    let mut cluster = cluster_with_provider();
    let high = SignalChange::Risk(RiskLevel::High);
    send(&mut cluster, 0, event("a", 0, high)).expect("accepted");
    cluster.execute(SignalCommand::SetRisk { principal: user("ALICE"), risk: RiskLevel::Low }).expect("set");
    send(&mut cluster, 0, event("a", 0, high)).expect("accepted");
    assert_eq!(alice(&cluster).risk, RiskLevel::Low);

    cluster.advance_to(at(0).after(SIGNAL_RETENTION).after(Millis::from_days(1)));
    assert!(!cluster.state.signals_due(), "the override must last as long as the raised level");
    let now = cluster.state.time().since(INIT_TIME).0 / 1_000;
    send(&mut cluster, now, event("b", now, high)).expect("accepted");
    assert_eq!(alice(&cluster).risk, RiskLevel::High);
    assert!(cluster.state.signals_due());
}

#[test]
fn a_revocation_outlives_its_row() {
    let mut cluster = cluster_with_provider();
    send(&mut cluster, 10, event("a", 10, SignalChange::RevokeSessions)).expect("accepted");
    cluster.advance_to(at(0).after(SIGNAL_RETENTION).after(Millis::from_days(1)));
    cluster.propose(proposal(Principal::Node(NodeId(1)), SignalCommand::Prune.into())).reply.expect("pruned");
    let keys: Vec<_> = cluster.state.signals().map(|(key, _)| key.to_string()).collect();
    assert_eq!(keys, ["identityProviders/corp"]);
    assert_eq!(rejection(&cluster, "alice", "sub-1", 9), Some("session_revoked"));
    assert_eq!(rejection(&cluster, "alice", "sub-1", 11), None);
}

#[test]
fn an_event_reaches_only_the_users_of_its_provider() {
    let mut cluster = cluster_with_provider();
    for subject in ["users/other/alice", "operators/root", "identityProviders/corp"] {
        let subjects = [Principal::parse(subject).expect("valid principal")];
        let result = send(&mut cluster, 0, event_about(&subjects, "a", 0, SignalChange::Risk(RiskLevel::High)));
        assert_eq!(result.map_err(|refusal| refusal.reason), Err(Reason::PermissionDenied), "{subject}");
    }
    assert_eq!(cluster.state.signals().count(), 0);
}
