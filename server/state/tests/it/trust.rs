//! Tests of SVID revocation and quarantine, and of federation with other trust domains.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use std::collections::BTreeSet;

use ca::{Endpoint, EndpointProfile, Parent, RevocationTarget, Serial};
use state::{
    AgentCommand, Command, EntryBody, EntryCommand, FederationCommand, JoinKind, Reply, RevocationAction,
    RevocationCommand,
};
use types::{
    AgentName, EntryName, Millis, NamespaceName, NodeId, Principal, Reason, Refusal, Revision, SpiffeId, SpkiHash,
    TokenId, TrustDomain, limits,
};

use crate::common::{Cluster, INIT_TIME, entry_body, join_token, proposal, refusal_reason};

pub(crate) fn revocation_command(subject: &str, step: RevocationAction) -> Command {
    let subject = RevocationTarget::parse(subject).expect("parse should succeed");
    Command::Revocation(RevocationCommand {
        namespace: NamespaceName::default_namespace(),
        target: subject,
        action: step,
        reason: String::new(),
        by_admin: false,
    })
}

/// Returns the serial number of an SVID signed now for the agent whose key is derived from `agent`.
pub(crate) fn svid_serial(cluster: &Cluster, agent: u8) -> Serial {
    Serial::for_svid([1; 32], cluster.state.sequence_at(Revision(cluster.state.index())), &SpkiHash([agent; 32]))
}

fn api() -> SpiffeId {
    SpiffeId::parse("spiffe://example.org/ns/default/api").expect("valid SPIFFE ID")
}

#[test]
fn long_variable_names_cannot_enlarge_a_tenants_revocation() {
    let template = format!("spiffe://example.org/ns/default{}", format!("/{{{}}}", "a".repeat(32)).repeat(100));
    let quarantine = || revocation_command(&template, RevocationAction::Quarantine);
    let mut cluster = Cluster::initialized();
    let tenant = Principal::parse("operators/mallory").expect("valid principal");
    assert_eq!(refusal_reason(cluster.execute_as(tenant, quarantine()).reply), Some(Reason::LimitExceeded));
    cluster.execute(quarantine()).expect("an admin can quarantine any entry");
}

#[test]
fn revocation_affects_only_earlier_svids() {
    let mut cluster = Cluster::initialized();
    let is_trusted = |cluster: &Cluster, serial: Serial| cluster.state.check_svid(&api(), Some(&serial)).is_ok();
    let old = svid_serial(&cluster, 1);
    assert!(is_trusted(&cluster, old));
    cluster
        .execute(revocation_command("spiffe://example.org/ns/default/api", RevocationAction::Revoke))
        .expect("revoked");
    let new = svid_serial(&cluster, 1);
    assert!(
        !is_trusted(&cluster, old) && is_trusted(&cluster, new),
        "only the SVID signed after the revocation should be trusted"
    );

    let all = "spiffe://example.org/ns/default/{service}";
    cluster.execute(revocation_command(all, RevocationAction::Quarantine)).expect("quarantined");
    let during = svid_serial(&cluster, 1);
    assert!(!is_trusted(&cluster, new) && !is_trusted(&cluster, during) && cluster.state.is_quarantined(&api()));
    for step in [RevocationAction::Quarantine, RevocationAction::Revoke] {
        assert_eq!(refusal_reason(cluster.execute(revocation_command(all, step))), Some(Reason::PreconditionFailed));
    }
    cluster.execute(revocation_command(all, RevocationAction::ReleaseQuarantine)).expect("released");
    assert!(
        !is_trusted(&cluster, new) && !is_trusted(&cluster, during),
        "SVIDs that may be compromised must stay untrusted after the release"
    );
    assert!(is_trusted(&cluster, svid_serial(&cluster, 1)) && !cluster.state.is_quarantined(&api()));
    assert_eq!(
        refusal_reason(cluster.execute(revocation_command(all, RevocationAction::ReleaseQuarantine))),
        Some(Reason::PreconditionFailed)
    );

    let single = svid_serial(&cluster, 1);
    let serial = format!("serial:{}", single.to_hex());
    assert_eq!(
        refusal_reason(cluster.execute(revocation_command(&serial, RevocationAction::Quarantine))),
        Some(Reason::InvalidArgument)
    );
    cluster.execute(revocation_command(&serial, RevocationAction::Revoke)).expect("revoked");
    assert!(!is_trusted(&cluster, single));
    let other_namespace = revocation_command("spiffe://example.org/ns/pay/api", RevocationAction::Revoke);
    assert_eq!(refusal_reason(cluster.execute(other_namespace)), Some(Reason::OutsideNamespace));

    // After the maximum SVID TTL, all affected SVIDs have expired and the revocations are dropped.
    cluster.advance_to(INIT_TIME.after(limits::SVID_TTL_MAX).after(Millis::from_secs(1)));
    assert_eq!(cluster.state.revocations(&NamespaceName::default_namespace()).count(), 0);
}

#[test]
fn revocation_pages_list_each_item_once() {
    let mut cluster = Cluster::initialized();
    let serial = format!("serial:{}", svid_serial(&cluster, 1).to_hex());
    for subject in [serial.as_str(), "spiffe://example.org/ns/default/{any}", "spiffe://example.org/ns/default/api"] {
        cluster.execute(revocation_command(subject, RevocationAction::Revoke)).expect("revoked");
    }
    let namespace = NamespaceName::default_namespace();
    let all: Vec<RevocationTarget> =
        cluster.state.revocations(&namespace).map(|(subject, _)| subject.clone()).collect();
    let mut listed = Vec::new();
    let mut after = None;
    for _ in 0..3 {
        let page = cluster.state.revocations_after(&namespace, after.as_ref(), 1);
        listed.extend(page.items.into_iter().map(|(subject, _)| subject.clone()));
        after = page.next;
    }
    assert_eq!((listed.len(), after), (3, None));
    assert_eq!(listed, all);
}

#[test]
fn banning_agent_revokes_its_svids() {
    let mut cluster = Cluster::initialized();
    let edge = AgentName::parse("edge").expect("valid name");
    let expires = INIT_TIME.after(Millis::from_hours(1));
    let kind = JoinKind::Agent(edge.clone());
    cluster.execute(join_token(1, kind, expires)).expect("create join token");
    let redeem = Command::Agent(AgentCommand::RedeemToken {
        token: TokenId([1; 16]),
        secret_hash: [1; 32],
        spki: SpkiHash([9; 32]),
        expires: INIT_TIME.after(Millis::from_days(9)),
    });
    cluster.propose(proposal(Principal::JoinToken, redeem)).reply.expect("enrolled");
    let banned_svid = svid_serial(&cluster, 9);
    let other_svid = svid_serial(&cluster, 8);
    assert!(cluster.state.check_svid(&api(), Some(&banned_svid)).is_ok());
    cluster.execute(AgentCommand::Revoke { name: edge, ban: true }).expect("banned");
    assert!(cluster.state.check_svid(&api(), Some(&banned_svid)).is_err());
    assert!(cluster.state.check_svid(&api(), Some(&other_svid)).is_ok());
}

fn foreign_domain() -> TrustDomain {
    TrustDomain::parse("other.example").expect("valid name")
}

fn set_federation(endpoint: Option<EndpointProfile>, document: Option<&str>) -> Command {
    let endpoint = endpoint.map(|profile| Endpoint { url: "https://other.example/bundle".to_owned(), profile });
    let document = document.map(ToOwned::to_owned);
    Command::Federation(FederationCommand::Set { trust_domain: foreign_domain(), endpoint, document })
}

fn store_bundle(cluster: &mut Cluster, revision: Revision, sequence: u64) -> Result<Reply, Refusal> {
    let document = format!(r#"{{"keys": [], "spiffe_sequence": {sequence}}}"#);
    let command =
        Command::Federation(FederationCommand::UpdateBundle { trust_domain: foreign_domain(), revision, document });
    cluster.propose(proposal(Principal::Node(NodeId(1)), command)).reply
}

#[test]
fn p49_p56_federation_validates_endpoint_and_bundle_sequence() {
    let mut cluster = Cluster::initialized();
    let id = SpiffeId::parse("spiffe://other.example/chancery/bundle").expect("valid SPIFFE ID");
    let spiffe = Some(EndpointProfile::Spiffe(id));
    assert_eq!(
        refusal_reason(cluster.execute(set_federation(None, None))),
        Some(Reason::InvalidArgument),
        "neither endpoint nor bundle"
    );
    assert_eq!(
        refusal_reason(cluster.execute(set_federation(spiffe.clone(), None))),
        Some(Reason::InvalidArgument),
        "no bundle to authenticate the endpoint with"
    );
    assert_eq!(
        refusal_reason(cluster.execute(set_federation(None, Some("{}")))),
        Some(Reason::InvalidArgument),
        "invalid bundle"
    );
    cluster.execute(set_federation(spiffe, Some(r#"{"keys": [], "spiffe_sequence": 7}"#))).expect("federates");
    let revision = cluster.state.federation(&foreign_domain()).expect("row exists").revision;
    assert_eq!(refusal_reason(store_bundle(&mut cluster, revision, 7)), Some(Reason::NotDue));
    assert_eq!(store_bundle(&mut cluster, revision, 8), Ok(Reply::Done));
    assert_eq!(
        refusal_reason(store_bundle(&mut cluster, revision, 6)),
        Some(Reason::NotDue),
        "older bundle must be refused"
    );
    cluster.execute(set_federation(Some(EndpointProfile::Web), None)).expect("change endpoint profile");
    assert_eq!(
        refusal_reason(store_bundle(&mut cluster, revision, 9)),
        Some(Reason::NotDue),
        "fetched before the update"
    );
    assert!(
        cluster.state.federation(&foreign_domain()).expect("row exists").document.contains('8'),
        "bundle should be kept"
    );
}

#[test]
fn entries_federate_only_with_configured_domains() {
    let mut cluster = Cluster::initialized();
    let namespace = NamespaceName::default_namespace();
    let entry = |federates_with: BTreeSet<TrustDomain>| {
        Command::Entry(EntryCommand::Create {
            namespace: namespace.clone(),
            name: EntryName::parse("api").expect("valid name"),
            body: EntryBody {
                selectors: vec!["unix:uid:1".to_owned()],
                federates_with,
                ..entry_body("/ns/default/api", Parent::AnyAgent)
            },
        })
    };
    assert_eq!(refusal_reason(cluster.execute(entry([foreign_domain()].into()))), Some(Reason::PreconditionFailed));
    cluster.execute(set_federation(Some(EndpointProfile::Web), None)).expect("federates");
    let own_domain = TrustDomain::parse("example.org").expect("valid name");
    assert_eq!(refusal_reason(cluster.execute(entry([own_domain].into()))), Some(Reason::PreconditionFailed));
    assert_eq!(cluster.execute(entry([foreign_domain()].into())), Ok(Reply::Done));
    let delete = Command::Federation(FederationCommand::Delete { trust_domain: foreign_domain() });
    assert_eq!(cluster.execute(delete.clone()), Ok(Reply::Done));
    assert_eq!(refusal_reason(cluster.execute(delete)), Some(Reason::NotFound));
}
