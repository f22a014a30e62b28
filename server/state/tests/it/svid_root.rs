//! Tests of the lasting root of SVIDs. The issuers' chains are real, and the authorities' certificates placeholders.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use ca::pki::{Chain, RevocationReason, inspect};
use state::rows::{AuthorityCertificate, QuarantineReason};
use state::{AuthorityCommand, AuthorityStep, CertificateIssuerCommand, Command, CompromiseCommand};
use types::{CertificateIssuerName, NodeId, Principal, Reason, SpkiHash};

use crate::common::{Cluster, INIT_TIME, proposal};
use crate::pki::{corp, create_issuer, day, key, serial};
use crate::restore::restore;
use crate::time::publish_authority;

/// Returns the chain of the named fixtures, the first of which is the issuer's certificate.
fn chain(names: &[&str]) -> Box<Chain> {
    let path = |name: &&str| format!("{}/../../tests/fixtures/pki/{name}.pem", env!("CARGO_MANIFEST_DIR"));
    let files: Vec<Vec<u8>> = names.iter().map(|name| std::fs::read(path(name)).expect("reads")).collect();
    let own = crypto::pki_file::certificates(files.first().expect("has a name")).expect("is PEM").concat();
    Box::new(Chain::validate(&files, &inspect(&own).expect("parses").spki, INIT_TIME).expect("valid chain"))
}

fn run(cluster: &mut Cluster, command: impl Into<Command>) -> Result<(), Reason> {
    cluster.execute(command).map(drop).map_err(|refusal| refusal.reason)
}

fn as_node(cluster: &mut Cluster, command: AuthorityCommand) -> Result<(), Reason> {
    let outcome = cluster.propose(proposal(Principal::Node(NodeId(1)), command.into()));
    outcome.reply.map(drop).map_err(|refusal| refusal.reason)
}

fn choose(issuer: CertificateIssuerName) -> AuthorityCommand {
    AuthorityCommand::SetIssuer(Some(issuer))
}

/// Stores a certificate from the issuer key `id`, whose serial number is also `id`.
fn certify(cluster: &mut Cluster, authority: SpkiHash, id: u8) -> Result<(), Reason> {
    let row = cluster.state.authority(&authority).expect("exists");
    let certificate = Box::new(AuthorityCertificate {
        authority,
        issuer_key: SpkiHash([id; 32]),
        serial: serial(id.into()),
        not_after: row.not_after,
        der: row.certificate.clone(),
        crl: vec![0x30],
        revoked: None,
        is_compromised: false,
    });
    as_node(cluster, AuthorityCommand::Certify { node: NodeId(1), certificate })
}

/// Returns a cluster under the root `ec-root`, and its active authority.
fn cluster_with_root() -> (Cluster, SpkiHash) {
    let mut cluster = Cluster::initialized();
    assert_eq!(run(&mut cluster, create_issuer(1, Some(chain(&["rsa-issuer", "ec-root"])))), Ok(()));
    assert_eq!(run(&mut cluster, choose(corp())), Ok(()));
    publish_authority(&mut cluster, 1, INIT_TIME).expect("publishes");
    let authority = cluster.state.authorities().next().expect("has one").key;
    let activate = AuthorityCommand::Advance { authority, step: AuthorityStep::Activate };
    assert_eq!(as_node(&mut cluster, activate.clone()), Err(Reason::NotDue));
    assert!(cluster.state.svid_root_warnings().concat().contains("has not certified"));
    assert_eq!(certify(&mut cluster, authority, 9), Err(Reason::NotDue));
    assert_eq!(certify(&mut cluster, authority, 1), Ok(()));
    assert_eq!(as_node(&mut cluster, activate), Ok(()));
    assert_eq!(cluster.state.svid_root_warnings(), Vec::<String>::new());
    (cluster, authority)
}

#[test]
fn only_an_explicit_choice_changes_the_root() {
    let (mut cluster, authority) = cluster_with_root();
    let same = chain(&["rsa-issuer", "ec-root"]);
    let other = chain(&["pss", "root"]);
    let own = cluster.state.bundle().expect("some");
    let published = cluster.state.published_bundle().expect("some");
    assert_eq!(published.roots, [own.roots, vec![same.root().to_vec()]].concat());
    assert_eq!(cluster.state.authority_chain(&authority).last().map(Vec::as_slice), Some(same.certificate()));

    assert_eq!(run(&mut cluster, crate::pki::renew(2)), Ok(()));
    let import = |chain| CertificateIssuerCommand::Import { name: corp(), key: key(2).id, chain };
    assert_eq!(run(&mut cluster, import(other)), Err(Reason::PreconditionFailed));
    let delete = CertificateIssuerCommand::Delete { name: corp(), force: true };
    assert_eq!(run(&mut cluster, delete.clone()), Err(Reason::PreconditionFailed));

    // Until the new key has signed, SVIDs keep the chain of the old one.
    assert_eq!(run(&mut cluster, import(same)), Ok(()));
    assert_eq!(
        (cluster.state.uncertified_authorities().count(), cluster.state.authority_chain(&authority).len()),
        (1, 2)
    );
    assert_eq!(certify(&mut cluster, authority, 2), Ok(()));

    assert_eq!(run(&mut cluster, AuthorityCommand::SetIssuer(None)), Ok(()));
    assert!(cluster.state.authority_chain(&authority).is_empty() && cluster.state.published_lasting_root().is_none());
    assert_eq!(run(&mut cluster, delete), Ok(()));
}

#[test]
fn taint_withholds_the_root_until_the_authority_expires() {
    let (mut cluster, authority) = cluster_with_root();
    assert_eq!(run(&mut cluster, AuthorityCommand::Taint { authority, force: false }), Ok(()));
    assert!(cluster.state.authority(&authority).is_some_and(ca::Authority::is_in_bundle));
    let revoked: Vec<_> = cluster.state.revoked_authorities(&key(1).id).map(|it| (it.serial, it.reason)).collect();
    assert_eq!(revoked, [(serial(1), RevocationReason::KeyCompromise)]);
    assert_eq!(cluster.state.certificate_issuer_key(&key(1).id).map(|(.., row)| row.revocation_count), Some(1));

    assert_eq!(run(&mut cluster, choose(corp())), Ok(()));
    assert_eq!(cluster.state.published_lasting_root(), None);
    cluster.advance_to(day(8));
    publish_authority(&mut cluster, 2, day(8)).expect("publishes");
    assert!(cluster.state.published_lasting_root().is_some());
    assert_eq!(cluster.state.check(), Ok(()));
}

#[test]
fn retired_authority_can_be_tainted_while_the_root_keeps_it_valid() {
    let (mut cluster, _) = cluster_with_root();
    publish_authority(&mut cluster, 2, INIT_TIME).expect("publishes");
    let authority = cluster.state.uncertified_authorities().next().expect("has one").key;
    assert_eq!(certify(&mut cluster, authority, 1), Ok(()));
    assert_eq!(as_node(&mut cluster, AuthorityCommand::Abandon { node: NodeId(1), authority }), Ok(()));
    assert_eq!(cluster.state.authority(&authority).map(|row| row.state), Some(ca::AuthorityState::Retired));
    let root = cluster.state.published_lasting_root().expect("is published").to_vec();

    let taint = AuthorityCommand::Taint { authority, force: false };
    assert_eq!(run(&mut cluster, taint.clone()), Ok(()));
    assert_eq!(cluster.state.published_lasting_root(), None);
    assert_eq!(run(&mut cluster, taint), Err(Reason::PreconditionFailed));

    let empty = ca::Bundle::empty(cluster.state.trust_domain().expect("is initialized").clone());
    let document = ca::Bundle { roots: vec![root], ..empty }.to_json().expect("encodes");
    let source = Some(state::ExternalSource::Document(document));
    assert_eq!(run(&mut cluster, state::ExternalAuthoritiesCommand::Set { source, allows_api: None }), Ok(()));
    assert!(cluster.state.svid_root_warnings().concat().contains("also an external authority"));
}

#[test]
fn clocks_that_are_ahead_end_neither_a_revocation_nor_the_withholding() {
    let (mut cluster, authority) = cluster_with_root();
    assert_eq!(run(&mut cluster, AuthorityCommand::Taint { authority, force: true }), Ok(()));
    cluster.set_clocks(day(365));
    publish_authority(&mut cluster, 2, day(365)).expect("publishes");
    assert!(cluster.state.authority(&authority).is_some() && cluster.state.published_lasting_root().is_none());
    assert_eq!(cluster.state.revoked_authorities(&key(1).id).count(), 1);
}

#[test]
fn root_needs_confirmation_after_a_compromise_or_an_incomplete_restore() {
    let (mut cluster, _) = cluster_with_root();
    assert!(restore(&cluster.state, None).state.published_lasting_root().is_some());
    assert!(restore(&cluster.state, Some(QuarantineReason::NoLog)).state.published_lasting_root().is_none());
    assert_eq!(run(&mut cluster, CompromiseCommand::Start), Ok(()));
    assert_eq!(cluster.state.published_lasting_root(), None);
    assert_eq!(run(&mut cluster, choose(corp())), Ok(()));
    assert!(cluster.state.published_lasting_root().is_some());
}
