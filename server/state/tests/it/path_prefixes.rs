//! Tests of SPIFFE ID path prefixes: assignment, entries, quarantine and release.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use std::collections::BTreeSet;

use access::mesh::MeshChange;
use state::limits::{AWS_CREDENTIALS_TTL, SVID_TTL_MAX};
use state::{
    EntryBody, EntryCommand, NamespaceCommand, NamespaceSettings, RevocationAction, RevocationCommand, RoleCommand,
};
use types::{Binding, EntryName, KeyId, Millis, Principal, Reason, Role, Scope, SpiffeId};

use crate::common::{Cluster, INIT_TIME, entry_body, ns};
use crate::mesh::Feed;

const API: &str = "spiffe://example.org/billing/api";

#[test]
fn prefixes_cannot_overlap() {
    let mut cluster = two_namespaces();
    assign(&mut cluster, "pay", &["/billing/eu"]).expect("assigned");
    for prefix in ["/billing", "/billing/eu", "/billing/eu/api"] {
        assert_eq!(assign(&mut cluster, "default", &[prefix]), Err(Reason::PreconditionFailed), "{prefix}");
    }
    assert_eq!(assign(&mut cluster, "default", &["/a", "/a/b"]), Err(Reason::InvalidArgument));
    assert_eq!(assign(&mut cluster, "default", &["/ns/pay"]), Err(Reason::InvalidArgument));
    assign(&mut cluster, "default", &["/billing/eu-west"]).expect("assigned");
    cluster.state.check().expect("consistent");
}

#[test]
fn entries_cannot_expand_outside_their_prefix() {
    let mut cluster = two_namespaces();
    // The last two are the values with which an entry's variables are sampled.
    assign(&mut cluster, "pay", &["/billing", "/a0", "/b0"]).expect("assigned");
    for (namespace, path) in [("default", "/billing/{x}"), ("pay", "/billing{x}/api"), ("pay", "/{x}/api")] {
        assert_eq!(create_entry(&mut cluster, namespace, path), Err(Reason::OutsideNamespace), "{path}");
    }
    create_entry(&mut cluster, "pay", "/billing/{x}").expect("created");
    assert_eq!(assign(&mut cluster, "pay", &[]), Err(Reason::PreconditionFailed));
}

#[test]
fn removed_prefix_is_released_only_when_nothing_is_inherited() {
    let mut cluster = two_namespaces();
    assign(&mut cluster, "pay", &["/billing"]).expect("assigned");
    assign(&mut cluster, "pay", &[]).expect("removed");
    assert_eq!(create_entry(&mut cluster, "pay", "/billing/{x}"), Err(Reason::OutsideNamespace));
    assert_eq!(assign(&mut cluster, "default", &["/billing"]), Err(Reason::PreconditionFailed), "SVIDs are valid");

    cluster.set_clocks(INIT_TIME.after(Millis::from_days(365)));
    assert_eq!(assign(&mut cluster, "default", &["/billing"]), Err(Reason::PreconditionFailed), "clocks are ahead");
    cluster.set_clocks(INIT_TIME);
    cluster.run_for(SVID_TTL_MAX);
    let assigned = assign(&mut cluster, "default", &["/billing"]);
    assert_eq!(assigned, Err(Reason::PreconditionFailed), "AWS credentials are valid");
    assert_eq!(revoke(&mut cluster, "default", RevocationAction::Quarantine), Err(Reason::OutsideNamespace));
    revoke(&mut cluster, "pay", RevocationAction::Quarantine).expect("quarantined");
    cluster.run_for(AWS_CREDENTIALS_TTL);
    assert!(cluster.state.check_svid(&api(), None).is_err());
    assert_eq!(assign(&mut cluster, "default", &["/billing"]), Err(Reason::PreconditionFailed), "quarantined");
    revoke(&mut cluster, "pay", RevocationAction::ReleaseQuarantine).expect("released");
    let scope = Scope::Namespace(ns("pay"));
    let binding = Binding { principal: Principal::Workload(api()), role: Role::KeyUser, scope };
    cluster.execute(RoleCommand::Grant(binding.clone())).expect("granted");
    assert_eq!(assign(&mut cluster, "default", &["/billing"]), Err(Reason::PreconditionFailed), "has a role");
    cluster.execute(RoleCommand::Revoke(binding)).expect("revoked");

    assign(&mut cluster, "default", &["/billing"]).expect("reassigned");
    assert_eq!(cluster.state.path_prefixes().owner(&api()), Some(ns("default")));
    assert!(cluster.state.namespace(&ns("pay")).expect("row exists").removed_path_prefixes.is_empty());
    cluster.state.check().expect("consistent");
}

#[test]
fn mesh_agents_receive_prefixes_only_when_they_change() {
    let mut cluster = two_namespaces();
    let mut feed = Feed::default();
    let mut has_prefixes = |cluster: &Cluster| {
        let changes = feed.advance(&cluster.state, &BTreeSet::from([ns("default")]));
        changes.iter().any(|change| matches!(change, MeshChange::PathPrefixes(_)))
    };
    assert!(!has_prefixes(&cluster));
    assign(&mut cluster, "pay", &["/billing"]).expect("assigned");
    assert!(has_prefixes(&cluster));
    assert!(!has_prefixes(&cluster));
}

fn api() -> SpiffeId {
    SpiffeId::parse(API).expect("valid SPIFFE ID")
}

/// Returns a cluster with the namespaces `default` and `pay`.
fn two_namespaces() -> Cluster {
    let mut cluster = Cluster::initialized();
    let id = KeyId([77; 16]);
    let settings = NamespaceSettings::default();
    let create = NamespaceCommand::Create { name: ns("pay"), id, settings, kek_wrapped: vec![6; 64] };
    cluster.execute(create).expect("created");
    cluster
}

fn assign(cluster: &mut Cluster, name: &str, prefixes: &[&str]) -> Result<(), Reason> {
    let path_prefixes = prefixes.iter().map(|prefix| (*prefix).to_owned()).collect();
    let settings = NamespaceSettings { path_prefixes, ..NamespaceSettings::default() };
    cluster.execute(NamespaceCommand::Update { name: ns(name), settings }).map(drop).map_err(|refusal| refusal.reason)
}

fn create_entry(cluster: &mut Cluster, namespace: &str, path: &str) -> Result<(), Reason> {
    let body =
        EntryBody { selectors: vec!["unix:path:/srv/{x}/run".to_owned()], ..entry_body(path, ca::Parent::AnyAgent) };
    let namespace = ns(namespace);
    let name = EntryName::parse("services").expect("valid name");
    cluster.execute(EntryCommand::Create { namespace, name, body }).map(drop).map_err(|refusal| refusal.reason)
}

fn revoke(cluster: &mut Cluster, namespace: &str, action: RevocationAction) -> Result<(), Reason> {
    let target = ca::RevocationTarget::parse(API).expect("valid target");
    let command = RevocationCommand { namespace: ns(namespace), target, action, reason: String::new(), by_admin: true };
    cluster.execute(state::Command::Revocation(command)).map(drop).map_err(|refusal| refusal.reason)
}
