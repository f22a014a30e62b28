//! Tests of the external authorities: approval, the sync, the activation of our own CAs, and restores.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use ca::pki::{IssuerKey, IssuerKeyType, Subject};
use ca::{Bundle, JwtKey, Serial};
use crypto::sign::P256Signer;
use state::rows::QuarantineReason;
use state::{AuthorityCommand, AuthorityStep, Command, ExternalAuthoritiesCommand as Change, ExternalSource};
use types::{Action, Millis, NodeId, Principal, Reason, TrustDomain};

use crate::approvals::ApprovalFixture;
use crate::common::{Cluster, INIT_TIME, proposal, refusal_reason};
use crate::restore::restore;
use crate::time::publish_authority;

/// Returns a new root and a JWT key with the ID `name`.
fn authorities(name: &str) -> Bundle {
    let key = IssuerKey::generate(IssuerKeyType::EcdsaP256).expect("generates");
    let subject = Subject::parse("CN=Other").expect("valid subject");
    let serial = Serial::from_random([1; 32]);
    let root = key.self_signed(&subject, 0, serial, Millis::from_days(365), INIT_TIME).expect("signs");
    let jwt_keys = vec![JwtKey::from_spki(name, &P256Signer::generate().spki_der()).expect("valid key")];
    let empty = Bundle::empty(TrustDomain::parse("example.org").expect("valid name"));
    Bundle { roots: vec![root.certificate().to_vec()], jwt_keys, ..empty }
}

fn document(bundle: &Bundle) -> String {
    bundle.to_json().expect("encodes")
}

fn set(bundle: &Bundle) -> Change {
    Change::Set { source: Some(ExternalSource::Document(document(bundle))), allows_api: None }
}

fn set_api(is_allowed: bool) -> Change {
    Change::Set { source: None, allows_api: Some(is_allowed) }
}

fn start_sync() -> Change {
    Change::Set { source: Some(ExternalSource::Sync), allows_api: None }
}

fn sync(bundle: &Bundle, acknowledged_sequence: u64) -> Change {
    Change::Sync { document: document(bundle), acknowledged_sequence }
}

fn cluster_after(changes: impl IntoIterator<Item = Change>) -> Cluster {
    let mut cluster = Cluster::initialized();
    for change in changes {
        cluster.execute(change).expect("accepted");
    }
    cluster
}

fn bob() -> Principal {
    Principal::parse("operators/bob").expect("valid principal")
}

#[test]
fn only_closing_the_api_and_syncing_need_no_approval() {
    const SET: Action = Action::SetExternalAuthorities;
    let old = authorities("old");
    let new = authorities("new");
    let mut fixture = ApprovalFixture::with_threshold(1);
    for (number, (change, needs_approval)) in (0..).zip([
        (set(&old), true),
        (set(&Bundle { roots: new.roots.clone(), ..old.clone() }), true),
        (set(&Bundle { jwt_keys: authorities("old").jwt_keys, ..new.clone() }), true),
        (set(&old.clone().with_external(&new)), true),
        (set(&new), true),
        (set(&new), false),
        (set_api(true), true),
        (set_api(false), false),
        (start_sync(), true),
        (sync(&old, 0), false),
        (start_sync(), false),
        (set(&old), true),
        (start_sync(), true),
    ]) {
        let result = fixture.send(SET, &[number], change.clone().into());
        assert_eq!(refusal_reason(result), needs_approval.then_some(Reason::ApprovalRequired), "step {number}");
        if needs_approval {
            let approval = fixture.request_approval(SET, &[number]);
            fixture.approve("alice", approval).expect("approves");
            fixture.send(SET, &[number], change.into()).expect("approved");
        }
    }
    assert_eq!(refusal_reason(fixture.cluster.execute_as(bob(), start_sync()).reply), Some(Reason::ApprovalRequired));
    assert_eq!(refusal_reason(fixture.cluster.execute(Change::Delete)), Some(Reason::ApprovalRequired));
}

#[test]
fn signatures_are_reset_only_if_trust_changes() {
    let old = authorities("old");
    let new = authorities("new");
    let mut fixture = ApprovalFixture::with_threshold(1);
    fixture.execute_approved(start_sync()).expect("approved");
    fixture.cluster.execute(sync(&old, 0)).expect("reported");
    fixture.execute_approved(set_api(true)).expect("approved");
    let sequence = fixture.cluster.state.bundle_sequence();
    let pending = fixture.request_approval(Action::CreateNamespace, b"pending");
    for (name, change, is_reset) in [
        ("acknowledgment", sync(&old, sequence), false),
        ("periodic report", sync(&old, sequence), false),
        ("restart", start_sync(), false),
        ("new authorities", sync(&new, sequence), true),
        ("closing the API", set_api(false), true),
        ("closing it again", set_api(false), false),
    ] {
        fixture.approve("alice", pending).expect("approves");
        fixture.cluster.advance_to(fixture.cluster.state.time().after(Millis::from_secs(45)));
        let command: Command = change.into();
        assert!(command.requires_fence(), "{name}");
        fixture.cluster.execute(command).expect("needs no approval");
        assert_eq!(fixture.cluster.state.approval(pending).expect("pending").signatures.is_empty(), is_reset, "{name}");
    }
}

#[test]
fn only_the_named_principal_can_sync() {
    let old = authorities("old");
    let new = authorities("new");
    let mut cluster = cluster_after([start_sync()]);
    assert_eq!(refusal_reason(cluster.execute_as(bob(), sync(&new, 0)).reply), Some(Reason::PreconditionFailed));
    cluster.execute(sync(&new, 0)).expect("reported");
    assert_eq!(cluster.state.external_bundle(), Some(new.clone()));
    cluster.execute(set(&old)).expect("ends the sync");
    assert_eq!(refusal_reason(cluster.execute(sync(&new, 0))), Some(Reason::PreconditionFailed));
}

#[test]
fn malformed_bundle_changes_nothing() {
    let valid = authorities("key");
    let mut cluster = cluster_after([start_sync(), sync(&valid, 0)]);
    publish_authority(&mut cluster, 1, INIT_TIME).expect("published");
    let mut displacing = valid.clone();
    for (key, own) in displacing.jwt_keys.iter_mut().zip(cluster.state.bundle().expect("initialized").jwt_keys) {
        key.key_id = own.key_id;
    }
    let broken_root = document(&valid.clone().with_external(&authorities("other"))).replacen("\"MII", "\"AII", 1);
    let before = (cluster.state.external_authorities().cloned(), cluster.state.bundle_sequence());
    for document in ["{".to_owned(), r#"{"keys":[]}"#.to_owned(), broken_root, document(&displacing)] {
        let set = Change::Set { source: Some(ExternalSource::Document(document.clone())), allows_api: Some(true) };
        for change in [set, Change::Sync { document: document.clone(), acknowledged_sequence: before.1 }] {
            assert_eq!(refusal_reason(cluster.execute(change)), Some(Reason::InvalidArgument), "{document}");
            assert_eq!((cluster.state.external_authorities().cloned(), cluster.state.bundle_sequence()), before);
        }
    }
}

#[test]
fn own_authorities_never_come_back_as_external() {
    let other = authorities("key");
    let mut cluster = cluster_after([start_sync()]);
    publish_authority(&mut cluster, 1, INIT_TIME).expect("published");
    let own = cluster.state.bundle().expect("initialized");
    let mixed = other.clone().with_external(&own);
    cluster.execute(sync(&mixed, 0)).expect("reported");
    assert_eq!(cluster.state.published_bundle().expect("initialized").roots, [own.roots, other.roots.clone()].concat());

    let authority = cluster.state.authorities().next().expect("exists").key;
    cluster.execute(AuthorityCommand::Taint { authority, force: true }).expect("tainted");
    for change in [sync(&mixed, 0), set(&mixed)] {
        cluster.execute(change).expect("accepted");
        assert_eq!(cluster.state.published_bundle().expect("initialized").authority_names(), other.authority_names());
    }
}

#[test]
fn own_authority_signs_only_once_the_other_issuer_has_it() {
    let other = authorities("key");
    let mut cluster = cluster_after([start_sync()]);
    publish_authority(&mut cluster, 1, INIT_TIME).expect("published");
    let (authority, published) =
        cluster.state.authorities().map(|row| (row.key, row.published_sequence)).next().expect("exists");
    let future = cluster.state.bundle_sequence() + 1;
    assert_eq!(refusal_reason(cluster.execute(sync(&other, future))), Some(Reason::InvalidArgument));
    for (acknowledged, is_activated) in [(published - 1, false), (published, true)] {
        cluster.execute(sync(&other, acknowledged)).expect("reported");
        let activate = Command::Authority(AuthorityCommand::Advance { authority, step: AuthorityStep::Activate });
        assert_eq!(cluster.propose(proposal(Principal::Node(NodeId(1)), activate)).reply.is_ok(), is_activated);
    }
}

#[test]
fn restore_keeps_them_only_with_a_complete_log() {
    let backup = cluster_after([set(&authorities("key"))]).state;
    assert!(restore(&backup, None).state.external_authorities().is_some());
    assert_eq!(restore(&backup, Some(QuarantineReason::NoLog)).state.external_authorities(), None);
}
