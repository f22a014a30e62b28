//! Tests authority state transitions, validation and encoding.

use crypto::sign::P256Signer;
use expect_test::expect;
use types::{Millis, NodeId, TrustDomain};

use super::*;
use crate::testkit::{NOW, START, TestCa};

const STEPS: [Step; 5] = [Step::Publish, Step::Activate, Step::Drain, Step::Retire, Step::Taint];

#[test]
fn state_transition_table() {
    use AuthorityState as S;
    let mut table = String::new();
    for state in [S::Generated, S::Published, S::Active, S::Draining, S::Retired, S::Tainted] {
        table += &format!("{state:<10}");
        for step in STEPS {
            let mut authority = TestCa::new("example.org").authority;
            authority.state = state;
            let next = authority.advance(step, START, 9).map(|()| authority.state.to_string());
            table += &format!(" {step:?}: {:<10}", next.unwrap_or_else(|_| "-".to_owned()));
        }
        table = format!("{}\n", table.trim_end());
    }
    expect![[r#"
        generated  Publish: published  Activate: -          Drain: -          Retire: retired    Taint: tainted
        published  Publish: -          Activate: active     Drain: -          Retire: retired    Taint: tainted
        active     Publish: -          Activate: -          Drain: draining   Retire: -          Taint: tainted
        draining   Publish: -          Activate: -          Drain: -          Retire: retired    Taint: tainted
        retired    Publish: -          Activate: -          Drain: -          Retire: -          Taint: -
        tainted    Publish: -          Activate: -          Drain: -          Retire: retired    Taint: -
    "#]]
    .assert_eq(&table);
}

#[test]
fn activation_fails_after_signing_deadline() {
    let mut authority = TestCa::new("example.org").authority;
    authority.state = AuthorityState::Published;
    let last = authority.signing_deadline();
    assert_eq!(
        authority.clone().advance(Step::Activate, Moment::start(last), 9).map_err(|r| r.reason),
        Err(Reason::PreconditionFailed)
    );
    assert!(authority.advance(Step::Activate, Moment::start(last.before(Millis(1))), 9).is_ok());
}

#[test]
fn authority_is_active_only_within_its_dates() {
    let test_ca = TestCa::new("example.org");
    let authority = &test_ca.authority;
    let first = test_ca.parsed_root().not_before;
    let end = authority.signing_deadline();
    let times = [first.before(Millis(1)), first, end.before(Millis(1)), end];
    assert_eq!(times.map(|now| authority.state_at(now) == AuthorityState::Active), [false, true, true, false]);
}

#[test]
fn transitions_record_timestamps() {
    let test_ca = TestCa::new("example.org");
    let mut authority = test_ca.authority;
    assert_eq!((authority.generated, authority.published, authority.activated), (NOW, Some(START), Some(START)));
    assert_eq!(authority.published_sequence, 1);
    authority.advance(Step::Drain, START.after(Millis(5)), 2).expect("drains");
    authority.advance(Step::Taint, START.after(Millis(9)), 3).expect("taints");
    assert_eq!(authority.deactivated, Some(START.after(Millis(5))), "tainting keeps the time at which signing stopped");
    assert_eq!(authority.published_sequence, 1, "later steps keep the published sequence");
}

#[test]
fn only_own_trust_domain_authority_is_accepted() {
    let test_ca = TestCa::new("example.org");
    let create = |der: &[u8], domain: &str| {
        let domain = TrustDomain::parse(domain).expect("valid trust domain");
        Authority::generated(NodeId(1), der.to_vec(), test_ca.authority.jwt_key.clone(), &domain, NOW)
            .map_err(|refusal| refusal.reason)
    };
    let good = &test_ca.authority.certificate;
    assert!(create(good, "example.org").is_ok());
    assert_eq!(create(good, "other.org").map(|_| ()), Err(Reason::InvalidArgument));
    assert_eq!(create(b"nonsense", "example.org").map(|_| ()), Err(Reason::InvalidArgument));
    for key in [test_ca.signer.public_point(), vec![4; 64], vec![5; 65]] {
        let result = Authority::generated(NodeId(1), good.clone(), key, &test_ca.trust_domain, NOW);
        assert_eq!(result.expect_err("the JWT key is malformed or reused").reason, Reason::InvalidArgument);
    }
    let leaf = test_ca.issue(&P256Signer::generate());
    assert_eq!(create(leaf.certificate.der(), "example.org").map(|_| ()), Err(Reason::InvalidArgument));
}

#[test]
fn bundle_root_count_is_limited() {
    let authority = TestCa::new("example.org").authority;
    let retired = Authority { state: AuthorityState::Retired, ..authority.clone() };
    let mut authorities = vec![retired; 3];
    authorities.extend(vec![authority.clone(); BUNDLE_ROOTS_MAX - 1]);
    assert_eq!(check_bundle_capacity(&authorities), Ok(()));
    authorities.push(authority);
    assert_eq!(check_bundle_capacity(&authorities).map_err(|refusal| refusal.reason), Err(Reason::LimitExceeded));
}
