//! Tests of who may lift a quarantine, of the limits on revocations, and of which agents receive them.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use ca::RevocationTarget;
use state::RevocationAction::{Quarantine, ReleaseQuarantine, Revoke};
use state::limits::{REVOCATION_REASON_BYTES_MAX, REVOCATIONS_PER_NAMESPACE_MAX, SVID_TTL_MAX};
use state::{AgentCommand, JoinKind, RevocationAction, RevocationCommand};
use types::{Millis, Principal, Reason, SpiffeId, SpkiHash, TokenId};

use crate::approvals::ApprovalFixture;
use crate::common::{Cluster, INIT_TIME, agent, default_ns, edge, join_token, proposal, refusal_reason, root};
use crate::trust::svid_serial;

/// The byte that fills the key hash of the agent `edge`.
const EDGE_KEY: u8 = 9;

fn workload(name: &str) -> SpiffeId {
    SpiffeId::parse(&format!("spiffe://example.org/ns/default/{name}")).expect("valid SPIFFE ID")
}

fn command(action: RevocationAction, name: &str) -> RevocationCommand {
    let target = RevocationTarget::Workloads((&workload(name)).into());
    RevocationCommand { namespace: default_ns(), target, action, reason: String::new(), by_admin: false }
}

/// Applies `command` as an operator without the admin role, and returns why it was refused.
fn as_tenant(cluster: &mut Cluster, command: RevocationCommand) -> Option<Reason> {
    let tenant = Principal::parse("operators/tenant").expect("valid principal");
    refusal_reason(cluster.execute_as(tenant, command).reply)
}

/// Like [`as_tenant`], for an admin.
fn as_admin(cluster: &mut Cluster, command: RevocationCommand) -> Option<Reason> {
    refusal_reason(cluster.execute_as(root(), command).reply)
}

fn cluster_with_agent() -> Cluster {
    let mut cluster = Cluster::initialized();
    enroll_edge(&mut cluster);
    cluster
}

pub(crate) fn enroll_edge(cluster: &mut Cluster) {
    let expires = INIT_TIME.after(Millis::from_hours(1));
    cluster.execute(join_token(1, JoinKind::Agent(edge()), expires)).expect("creates a join token");
    let redeem = AgentCommand::RedeemToken {
        token: TokenId([1; 16]),
        secret_hash: [1; 32],
        spki: SpkiHash([EDGE_KEY; 32]),
        expires: INIT_TIME.after(Millis::from_days(9)),
    };
    cluster.propose(proposal(Principal::JoinToken, redeem.into())).reply.expect("enrolls");
}

#[test]
fn only_an_admin_releases_an_admins_quarantine() {
    let mut cluster = Cluster::initialized();
    assert_eq!(as_admin(&mut cluster, command(Quarantine, "api")), None);
    assert_eq!(as_tenant(&mut cluster, command(Quarantine, "api")), Some(Reason::PreconditionFailed));
    assert_eq!(as_tenant(&mut cluster, command(ReleaseQuarantine, "api")), Some(Reason::PermissionDenied));
    assert!(cluster.state.is_quarantined(&workload("api")));

    // The leader sets `by_admin` if the role comes from a user's groups claim.
    let release = RevocationCommand { by_admin: true, ..command(ReleaseQuarantine, "api") };
    assert_eq!(as_tenant(&mut cluster, release), None);
    assert!(!cluster.state.is_quarantined(&workload("api")));
}

#[test]
fn admin_takes_over_a_tenants_quarantine() {
    let mut cluster = Cluster::initialized();
    for name in ["api", "web"] {
        assert_eq!(as_tenant(&mut cluster, command(Quarantine, name)), None);
        assert_eq!(as_tenant(&mut cluster, command(Quarantine, name)), Some(Reason::PreconditionFailed));
    }
    assert_eq!(as_admin(&mut cluster, command(Quarantine, "api")), None);
    assert_eq!(as_admin(&mut cluster, command(Quarantine, "api")), Some(Reason::PreconditionFailed));
    assert_eq!(as_tenant(&mut cluster, command(ReleaseQuarantine, "api")), Some(Reason::PermissionDenied));
    assert_eq!(as_tenant(&mut cluster, command(ReleaseQuarantine, "web")), None);
}

#[test]
fn released_quarantine_counts_against_the_limit_of_its_author() {
    let mut cluster = Cluster::initialized();
    assert_eq!(as_admin(&mut cluster, command(Quarantine, "api")), None);
    assert_eq!(as_tenant(&mut cluster, command(Quarantine, "web")), None);
    for name in ["api", "web"] {
        assert_eq!(as_admin(&mut cluster, command(ReleaseQuarantine, name)), None);
    }
    let by_admin: Vec<bool> = cluster.state.revocations(&default_ns()).map(|(_, row)| row.by_admin).collect();
    assert_eq!(by_admin, [true, false]);
}

#[test]
fn tenant_at_its_limit_blocks_neither_admins_nor_releases() {
    let mut cluster = Cluster::initialized();
    assert_eq!(as_admin(&mut cluster, command(Revoke, "of-admin")), None);
    for number in 0..REVOCATIONS_PER_NAMESPACE_MAX {
        assert_eq!(as_tenant(&mut cluster, command(Quarantine, &format!("w{number}"))), None);
    }
    for name in ["api", "of-admin"] {
        assert_eq!(as_tenant(&mut cluster, command(Revoke, name)), Some(Reason::LimitExceeded), "{name}");
    }
    assert_eq!(as_admin(&mut cluster, command(Quarantine, "api")), None);
    assert_eq!(as_tenant(&mut cluster, command(ReleaseQuarantine, "w0")), None);
    assert_eq!(as_tenant(&mut cluster, command(Revoke, "w0")), None, "this replaces the tenant's own row");
}

#[test]
fn under_approval_rules_one_admin_leaves_room_for_the_others() {
    let mut fixture = ApprovalFixture::with_threshold(1);
    let mut quarantine = |admin: &str, name: &str| {
        let admin = Principal::parse(admin).expect("valid principal");
        refusal_reason(fixture.cluster.execute_as(admin, command(Quarantine, name)).reply)
    };
    for number in 0..REVOCATIONS_PER_NAMESPACE_MAX / 2 {
        assert_eq!(quarantine("operators/bob", &format!("w{number}")), None);
    }
    assert_eq!(quarantine("operators/bob", "api"), Some(Reason::LimitExceeded));
    assert_eq!(quarantine("operators/alice", "api"), None);
    fixture.execute_approved(command(ReleaseQuarantine, "w0")).expect("releases");
    let authors =
        fixture.cluster.state.revocations(&default_ns()).map(|(_, row)| row.actor.clone()).collect::<Vec<_>>();
    assert!(!authors.contains(&root()), "a release gives the author no room");
}

#[test]
fn reason_is_one_short_line() {
    let mut cluster = Cluster::initialized();
    for (reason, expected) in [
        ("a".repeat(REVOCATION_REASON_BYTES_MAX), None),
        ("a".repeat(REVOCATION_REASON_BYTES_MAX + 1), Some(Reason::InvalidArgument)),
        ("two\nlines".to_owned(), Some(Reason::InvalidArgument)),
    ] {
        assert_eq!(as_admin(&mut cluster, RevocationCommand { reason, ..command(Revoke, "api") }), expected);
    }
}

#[test]
fn agent_receives_the_unexpired_revocations_of_its_namespaces() {
    let mut cluster = cluster_with_agent();
    let received = |cluster: &Cluster, name: &str| cluster.state.revocations_for_agent(&agent(name)).count();
    let delivered = cluster.state.delivery_snapshot(&edge());
    assert!(!cluster.state.trust_changed_since(&delivered));
    assert_eq!(as_admin(&mut cluster, command(Revoke, "api")), None);
    assert!(cluster.state.trust_changed_since(&delivered));
    assert_eq!(as_admin(&mut cluster, command(Quarantine, "web")), None);
    assert_eq!((received(&cluster, "edge"), received(&cluster, "without-roles")), (2, 0));

    let expiry = INIT_TIME.after(SVID_TTL_MAX);
    cluster.advance_to(expiry.before(Millis(1)));
    assert_eq!(received(&cluster, "edge"), 2);
    cluster.advance_to(expiry);
    assert_eq!(received(&cluster, "edge"), 1, "only the quarantine should remain");
}

#[test]
fn wrong_clocks_neither_end_a_revocation_nor_keep_it_forever() {
    let ahead = INIT_TIME.after(Millis::from_days(365));
    for (revoked, later) in [(INIT_TIME, ahead), (ahead, INIT_TIME)] {
        let mut cluster = cluster_with_agent();
        cluster.set_clocks(revoked);
        assert_eq!(as_admin(&mut cluster, command(Revoke, "api")), None);
        cluster.set_clocks(later);
        cluster.run_for(Millis(SVID_TTL_MAX.0 - 1));
        assert_eq!(cluster.state.revocations(&default_ns()).count(), 1);
        cluster.run_for(Millis(SVID_TTL_MAX.0 + 1));
        assert_eq!(cluster.state.revocations(&default_ns()).count(), 0);
    }
}

#[test]
fn only_a_ban_revokes_an_agents_svids_and_only_earlier_ones() {
    let mut cluster = cluster_with_agent();
    let earlier = svid_serial(&cluster, EDGE_KEY);
    let is_trusted = |cluster: &Cluster, serial| cluster.state.check_svid(&workload("api"), Some(&serial)).is_ok();
    cluster.execute(AgentCommand::Revoke { name: edge(), ban: false }).expect("evicts");
    assert!(is_trusted(&cluster, earlier));
    cluster.execute(AgentCommand::Revoke { name: edge(), ban: true }).expect("bans");
    assert!(!is_trusted(&cluster, earlier));

    // Another agent's key hash can start with the same four bytes.
    cluster.advance_to(INIT_TIME.after(Millis(1)));
    assert!(is_trusted(&cluster, svid_serial(&cluster, EDGE_KEY)));
}
