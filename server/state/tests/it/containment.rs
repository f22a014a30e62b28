//! Tests of what active responses mean for nodes and agents, and that ending one restores what was there.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use std::collections::BTreeSet;
use std::sync::Arc;

use access::mesh::MeshChange;
use ca::RevocationTarget;
use state::{
    AccessTokenCommand, Command, MeshFeed, MeshSnapshot, ResponseCommand, RevocationAction, RevocationCommand,
    TokenGrant, TokenOrigin,
};
use types::{Authentication, NamespaceName, SpiffeId, SpkiHash, TokenId};

use crate::common::{Cluster, agent};
use crate::mesh::{Feed, decode};
use crate::responses::{
    API, HOUR, NODES, alert, alert_about, as_leader, enforcing, enroll_bob, principal, reconcile, report, undo,
};
use crate::signals::{at, rejection};
use crate::trust::svid_serial;

fn api() -> SpiffeId {
    SpiffeId::parse(API).expect("valid SPIFFE ID")
}

/// Returns the feed of an agent that has received the current state.
fn feed(cluster: &Cluster, name: &str) -> Feed {
    let mut feed = Feed::for_agent(agent(name));
    advance(&mut feed, cluster);
    feed
}

fn advance(feed: &mut Feed, cluster: &Cluster) -> Vec<MeshChange> {
    feed.advance(&cluster.state, &BTreeSet::from([NamespaceName::default_namespace()]))
}

/// Returns the change that makes an agent deny exactly these peers.
fn denying(peers: &[&str]) -> MeshChange {
    let items = peers.iter().map(|peer| (RevocationTarget::parse(peer).expect("valid target"), None));
    MeshChange::Revocations(NamespaceName::default_namespace(), items.collect())
}

#[test]
fn quarantine_lasts_until_the_last_response_ends() {
    let mut cluster = enforcing();
    let before = cluster.state.delivery_snapshot(&agent("a"));
    let first = alert(&mut cluster, 0, API, NODES, "quarantine");
    report(&mut cluster, 0, "other", API, NODES, "quarantine");
    reconcile(&mut cluster, 0);
    assert!(cluster.state.trust_changed_since(&before), "agents must withdraw the SVID");
    undo(&mut cluster, first).expect("undone");
    assert_eq!((cluster.state.svid_rejection(&api(), None), cluster.state.contained_count()), (Some("revoked"), 1));
    assert!(cluster.state.is_quarantined(&api()));
    assert_eq!(cluster.state.response_revocations_for_agent(&agent("a")).len(), 1);
    assert!(cluster.state.response_revocations_for_agent(&agent("unknown")).is_empty());
    assert_eq!(cluster.state.check(), Ok(()), "the index can be rebuilt from a snapshot");

    let during = cluster.state.delivery_snapshot(&agent("a"));
    reconcile(&mut cluster, HOUR);
    assert_eq!((cluster.state.svid_rejection(&api(), None), cluster.state.is_quarantined(&api())), (None, false));
    assert!(cluster.state.trust_changed_since(&during), "agents must serve the SVID again");
}

#[test]
fn agents_replace_an_svid_that_a_response_has_revoked() {
    for kind in ["svid", "jwt-svid"] {
        let mut cluster = enforcing();
        let before = cluster.state.delivery_snapshot(&agent("a"));
        let serial = svid_serial(&cluster, 1);
        let revoked = |cluster: &Cluster| cluster.state.response_revocations_for_agent(&agent("a"));
        let id = alert_about(&mut cluster, API, &format!("{kind}:{}", serial.to_hex()), "revoke");
        assert!(cluster.state.trust_changed_since(&before), "{kind}");
        reconcile(&mut cluster, HOUR);
        assert_eq!(revoked(&cluster), [(NamespaceName::default_namespace(), RevocationTarget::Serial(serial))].into());
        undo(&mut cluster, id).expect("undone");
        assert!(revoked(&cluster).is_empty(), "{kind}");
    }
}

#[test]
fn agents_that_share_a_snapshot_get_their_own_changes_however_far_behind() {
    let mut cluster = enforcing();
    let namespaces = BTreeSet::from([NamespaceName::default_namespace()]);
    let mut snapshot = Arc::new(MeshSnapshot::default());
    // An agent's name, the first step at which it is connected, and how many steps it takes at once.
    let agents = [("a", 0, 1), ("a", 3, 1), ("a", 0, 2), ("c", 0, 1), ("c", 0, 3), ("c", 3, 1), ("d", 4, 1)];
    let mut feeds = agents.map(|(name, ..)| (MeshFeed::for_agent(agent(name)), BTreeSet::new()));
    let mut expected = BTreeSet::new();
    let mut response = None;
    for step in 0..=6 {
        match step {
            2 => response = Some(alert(&mut cluster, 0, API, "a", "isolate")),
            5 => drop(undo(&mut cluster, response.take().expect("is active")).expect("undone")),
            4 => {}
            _ => {
                let target = RevocationTarget::parse(&format!("{API}{step}")).expect("valid target");
                expected.insert(target.clone());
                let namespace = NamespaceName::default_namespace();
                let action = RevocationAction::Quarantine;
                let command = RevocationCommand { namespace, target, action, reason: String::new(), by_admin: true };
                cluster.execute(Command::Revocation(command)).expect("quarantined");
            }
        }
        snapshot = Arc::new(snapshot.next(&cluster.state));
        for ((name, first, stride), (feed, denied)) in agents.into_iter().zip(&mut feeds) {
            if step < first || step % stride != 0 {
                continue;
            }
            for change in decode(&feed.advance(&snapshot, &namespaces).expect("encodes")) {
                if let MeshChange::Revocations(_, items) = change {
                    *denied = items.into_iter().map(|(target, _)| target).collect();
                }
            }
            let isolated = RevocationTarget::parse(API).ok().filter(|_| name == "a" && response.is_some());
            let expected: BTreeSet<_> = expected.iter().cloned().chain(isolated).collect();
            assert_eq!(*denied, expected, "agent {name} from {first} by {stride}, at step {step}");
        }
    }
}

#[test]
fn isolation_reaches_only_the_listed_agents_and_keeps_manual_quarantines() {
    let mut cluster = enforcing();
    let manual = "spiffe://example.org/ns/default/manual";
    let quarantine = RevocationCommand {
        namespace: NamespaceName::default_namespace(),
        target: RevocationTarget::parse(manual).expect("valid target"),
        action: RevocationAction::Quarantine,
        reason: String::new(),
        by_admin: true,
    };
    cluster.execute(Command::Revocation(quarantine)).expect("quarantined");
    let mut a = feed(&cluster, "a");
    let mut c = feed(&cluster, "c");
    let deliveries = cluster.state.delivery_snapshot(&agent("a"));

    let id = alert(&mut cluster, 0, API, "a", "quarantine isolate");
    assert_eq!((advance(&mut a, &cluster), a.has_new_response()), (vec![denying(&[manual, API])], true));
    assert_eq!((advance(&mut c, &cluster), c.has_new_response()), (Vec::new(), false));
    assert!(feed(&cluster, "a").has_new_response(), "an agent that reconnects is asked again");
    as_leader(&mut cluster, 1, Command::Response(ResponseCommand::Confirm(id))).expect("confirmed");
    assert_eq!((advance(&mut a, &cluster), a.has_new_response()), (Vec::new(), false));

    alert(&mut cluster, 2, API, "b", "isolate");
    assert_eq!(advance(&mut c, &cluster), [denying(&[manual, API])]);
    assert_eq!(cluster.state.svid_rejection(&api(), None), None, "an isolated workload keeps its credentials");
    assert!(!cluster.state.trust_changed_since(&deliveries));

    undo(&mut cluster, id).expect("undone");
    assert_eq!([advance(&mut a, &cluster), advance(&mut c, &cluster)], [[denying(&[manual])], [denying(&[manual])]]);
}

#[test]
fn quarantined_user_is_rejected_only_while_the_response_lasts() {
    let mut cluster = enforcing();
    let id = alert(&mut cluster, 10, "users/corp/alice", NODES, "quarantine");
    assert!(rejection(&cluster, "ALICE", "sub-1", 11).is_some());
    assert_eq!(rejection(&cluster, "bob", "sub-2", 5), None);
    undo(&mut cluster, id).expect("undone");
    assert_eq!(rejection(&cluster, "alice", "sub-1", 5), None);
}

#[test]
fn revoked_tokens_stay_revoked_but_quarantined_ones_work_again() {
    for (step, afterward) in [("revoke", Some("revoked")), ("quarantine", None)] {
        let mut cluster = enforcing();
        let id = TokenId([9; 16]);
        let bob = principal("operators/bob");
        enroll_bob(&mut cluster);
        let token = Box::new(TokenGrant {
            secret_hash: [9; 32],
            principal: bob.clone(),
            authentication: Authentication::default(),
            origin: TokenOrigin::Key(SpkiHash([0x61; 32])),
            expires: cluster.state.now().until(at(HOUR)),
        });
        let create = Command::AccessToken(AccessTokenCommand::Create { id, token });
        cluster.execute_as(bob, create).reply.expect("created");
        let rejection = |cluster: &Cluster| {
            cluster.state.access_token_rejection(cluster.state.access_token(&id).expect("exists"), cluster.state.now())
        };
        let revision = cluster.state.global_revision();
        let response = alert_about(&mut cluster, "operators/bob", &format!("token:{id}"), step);
        assert_eq!(rejection(&cluster), Some("revoked"), "{step}");
        assert!(cluster.state.global_revision() > revision, "decisions in flight must be invalidated");
        undo(&mut cluster, response).expect("undone");
        assert_eq!(rejection(&cluster), afterward, "{step}");
    }
}

#[test]
fn second_credential_from_a_token_revokes_that_token_and_not_the_identity() {
    let mut cluster = enforcing();
    let bob = principal("operators/bob");
    enroll_bob(&mut cluster);
    let id = TokenId([9; 16]);
    let token = Box::new(TokenGrant {
        secret_hash: [9; 32],
        principal: bob.clone(),
        authentication: Authentication::default(),
        origin: TokenOrigin::Key(SpkiHash([0x61; 32])),
        expires: cluster.state.now().until(at(HOUR)),
    });
    cluster.execute_as(bob, Command::AccessToken(AccessTokenCommand::Create { id, token })).reply.expect("created");
    let is_revoked = ["A", "B", "C"].map(|session| {
        alert_about(&mut cluster, "operators/bob", &format!("aws:{session}/token:{id}"), "revoke quarantine");
        cluster.state.access_token(&id).expect("exists").revoked.is_some()
    });
    assert_eq!((is_revoked, cluster.state.contained_count()), ([false, true, true], 0));
}

#[test]
fn isolation_from_one_namespace_reaches_only_its_agent() {
    let mut cluster = enforcing();
    let mut feeds = ["a", "b"].map(|name| feed(&cluster, name));
    let id = alert(&mut cluster, 0, API, "a/evil", "isolate");
    let isolated = MeshChange::Isolated([(crate::common::ns("evil"), api())].into());
    assert_eq!(feeds.each_mut().map(|feed| advance(feed, &cluster)), [vec![isolated], vec![]]);
    assert_eq!(feeds.each_ref().map(Feed::has_new_response), [true, false]);
    undo(&mut cluster, id).expect("undone");
    assert_eq!(advance(&mut feeds[0], &cluster), [MeshChange::Isolated(BTreeSet::new())]);
}
