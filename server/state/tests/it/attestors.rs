//! Tests of the issuer keys and fetch errors that are stored for an attestor.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use ca::attest::TokenIssuer;
use ca::{Attestor, Template, TrustSource};
use state::{AttestorCommand, Command, Reply};
use types::{AttestorName, NamespaceName, NodeId, Principal, Reason, Revision};

use crate::common::{Cluster, proposal};

const KEYS: &str = r#"{"keys":[{"kty":"RSA","kid":"1","n":"AQAB","e":"AQAB"}]}"#;

fn name() -> AttestorName {
    AttestorName::parse("ci").expect("valid name")
}

fn set_attestor(cluster: &mut Cluster, issuer: &str) {
    let issuer = issuer.to_owned();
    let audience = "chancery".to_owned();
    let keys = String::new();
    let attestor = Attestor {
        trust_source: TrustSource::Issuer(TokenIssuer { issuer, audience, keys, uses_discovery: true }),
        conditions: vec!["sub={job}".to_owned()],
        agent: Template::parse("ci-{job}").expect("valid template"),
        allowed_namespaces: [NamespaceName::default_namespace()].into(),
    };
    let attestor = Box::new(attestor);
    cluster.execute(AttestorCommand::Set { name: name(), attestor }).expect("set");
}

fn revision(cluster: &Cluster) -> Revision {
    cluster.state.attestor(&name()).expect("row exists").revision
}

fn store_keys(cluster: &mut Cluster, revision: Revision, keys: &str) -> Result<(), Reason> {
    let change = AttestorCommand::UpdateKeys { name: name(), revision, keys: keys.to_owned() };
    let reply = cluster.propose(proposal(Principal::Node(NodeId(1)), Command::Attestor(change))).reply;
    reply.map(|reply| assert_eq!(reply, Reply::Done)).map_err(|refusal| refusal.reason)
}

fn stored_keys(cluster: &Cluster) -> &str {
    match &cluster.state.attestor(&name()).expect("row exists").attestor.trust_source {
        TrustSource::Issuer(issuer) => &issuer.keys,
        TrustSource::Roots(_) | TrustSource::Kubernetes(_) | TrustSource::Aws(_) => {
            unreachable!("attestor was configured with an issuer")
        }
    }
}

#[test]
fn fetch_error_is_stored_until_cleared() {
    let mut cluster = Cluster::initialized();
    set_attestor(&mut cluster, "https://ci.example");
    let current = revision(&cluster);
    let mut report = |actor, revision, error: Option<&str>| {
        let change = AttestorCommand::SetFetchError { name: name(), revision, error: error.map(str::to_owned) };
        let accepted = cluster.propose(proposal(actor, Command::Attestor(change))).reply.is_ok();
        (accepted, cluster.state.attestor(&name()).expect("exists").fetch_error.clone())
    };
    let node = || Principal::Node(NodeId(1));
    assert_eq!(report(Principal::JoinToken, current, Some("timeout")), (false, None));
    assert_eq!(report(node(), Revision(1), Some("timeout")), (false, None));
    assert_eq!(report(node(), current, Some(&"x".repeat(1_000))), (false, None));
    assert_eq!(report(node(), current, Some("timeout")), (true, Some("timeout".to_owned())));
    assert_eq!(report(node(), current, None), (true, None));
}

#[test]
fn issuer_keys_require_current_attestor_revision() {
    let mut cluster = Cluster::initialized();
    set_attestor(&mut cluster, "https://ci.example");
    let first = revision(&cluster);
    assert_eq!(store_keys(&mut cluster, first, "no keys"), Err(Reason::InvalidArgument));
    assert_eq!(store_keys(&mut cluster, first, KEYS), Ok(()));
    assert_eq!(
        (store_keys(&mut cluster, first, KEYS), stored_keys(&cluster)),
        (Err(Reason::NotDue), KEYS),
        "keys are unchanged"
    );

    set_attestor(&mut cluster, "https://ci.example");
    assert_eq!(stored_keys(&cluster), KEYS, "keys should survive an update with the same issuer");
    assert_eq!(store_keys(&mut cluster, first, r#"{"keys":[]}"#), Err(Reason::NotDue), "fetched before the update");
    let second = revision(&cluster);
    assert_eq!(store_keys(&mut cluster, second, r#"{"keys":[]}"#), Ok(()), "issuer removed all keys");
    set_attestor(&mut cluster, "https://other.example");
    assert_eq!(stored_keys(&cluster), "", "changing the issuer should clear the keys");
}
