//! What an attestor knows of its issuer.
#![expect(clippy::expect_used, reason = "a test: what cannot be built should stop it")]

use ca::attest::TokenIssuer;
use ca::{Attestor, Template, Trusted};
use state::{AttestorChange, Command, Reply};
use types::{AttestorName, NamespaceName, NodeId, Principal, Reason, Revision};

use crate::common::{Cluster, proposal};

const KEYS: &str = r#"{"keys":[{"kty":"RSA","kid":"1","n":"AQAB","e":"AQAB"}]}"#;

fn name() -> AttestorName {
    AttestorName::parse("ci").expect("a name")
}

fn set(cluster: &mut Cluster, issuer: &str) {
    let (issuer, audience, keys) = (issuer.to_owned(), "chancery".to_owned(), String::new());
    let attestor = Attestor {
        trusted: Trusted::Issuer(TokenIssuer { issuer, audience, keys, discovered: true }),
        conditions: vec!["sub={job}".to_owned()],
        agent: Template::parse("ci-{job}").expect("a name"),
        delivers: [NamespaceName::default_namespace()].into(),
    };
    let attestor = Box::new(attestor);
    cluster.ask(Command::Attestors(AttestorChange::Set { name: name(), attestor })).expect("set");
}

fn revision(cluster: &Cluster) -> Revision {
    cluster.state.attestor(&name()).expect("is there").revision
}

fn learn(cluster: &mut Cluster, revision: Revision, keys: &str) -> Result<(), Reason> {
    let learnt = AttestorChange::LearnKeys { name: name(), revision, keys: keys.to_owned() };
    let reply = cluster.propose(proposal(Principal::Node(NodeId(1)), Command::Attestors(learnt))).reply;
    reply.map(|reply| assert_eq!(reply, Reply::Done)).map_err(|refusal| refusal.reason)
}

fn known(cluster: &Cluster) -> &str {
    match &cluster.state.attestor(&name()).expect("is there").attestor.trusted {
        Trusted::Issuer(issuer) => &issuer.keys,
        Trusted::Roots(_) => unreachable!("it believes an issuer"),
    }
}

#[test]
fn a_fetch_error_is_stored_until_it_is_cleared() {
    let mut cluster = Cluster::formed();
    set(&mut cluster, "https://ci.example");
    let current = revision(&cluster);
    let mut report = |actor, revision, error: Option<&str>| {
        let change = AttestorChange::SetFetchError { name: name(), revision, error: error.map(str::to_owned) };
        let accepted = cluster.propose(proposal(actor, Command::Attestors(change))).reply.is_ok();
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
fn an_issuers_keys_are_learnt_while_its_attestor_is_what_it_was() {
    let mut cluster = Cluster::formed();
    set(&mut cluster, "https://ci.example");
    let first = revision(&cluster);
    assert_eq!(learn(&mut cluster, first, "no keys"), Err(Reason::InvalidArgument));
    assert_eq!(learn(&mut cluster, first, KEYS), Ok(()));
    assert_eq!((learn(&mut cluster, first, KEYS), known(&cluster)), (Err(Reason::NotDue), KEYS), "that is known");

    set(&mut cluster, "https://ci.example");
    assert_eq!(known(&cluster), KEYS, "nobody has to wait because something else about it was changed");
    assert_eq!(learn(&mut cluster, first, r#"{"keys":[]}"#), Err(Reason::NotDue), "asked before that");
    let second = revision(&cluster);
    assert_eq!(learn(&mut cluster, second, r#"{"keys":[]}"#), Ok(()), "it has withdrawn all of them");
    set(&mut cluster, "https://other.example");
    assert_eq!(known(&cluster), "", "another's keys are not its own");
}
