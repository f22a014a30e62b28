//! Tests of ACME keys, accounts and orders. Account keys are placeholders, because `apply` only compares them.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use ca::DnsName;
use ca::acme::{AccountKey, ChallengeKind, Problem, ProblemType, challenge_token};
use ca::pki::{CertificateName, Profile, RevocationReason};
use state::limits::{ACME_AUTHORIZATIONS_PER_ACCOUNT_MAX, CERTIFICATE_NAMES_MAX};
use state::rows::{AcmeKeySettings, AcmeStatus};
use state::{AcmeChange, AcmeCommand, AcmeFailure, CertificateProfileCommand, Reply};
use types::{AcmeAccountId, AcmeKeyId, AcmeOrderId, NamespaceName, NodeId, Principal, Time};

use crate::common::{Cluster, INIT_TIME, ns, proposal, short_or_long};
use crate::pki::{corp, create_namespace, day, serial, signed, web};

/// The reply, or the problem type that the client would get.
type Outcome = Result<Reply, &'static str>;

const BINDING: AcmeKeyId = AcmeKeyId([1; 16]);
const NAME: &str = "www.shop.example.org";
const SEED: [u8; 32] = [7; 32];

fn pay() -> NamespaceName {
    ns("pay")
}

fn account(number: u8) -> AcmeAccountId {
    AcmeAccountId([number; 16])
}

fn order(number: u8) -> AcmeOrderId {
    AcmeOrderId([number; 16])
}

fn key(number: u8) -> AccountKey {
    state::codec::decode(&[0xa1, b'a' + number]).expect("stored form of a key")
}

fn propose(cluster: &mut Cluster, actor: Principal, command: AcmeCommand) -> Outcome {
    let reply = cluster.propose(proposal(actor, command.into())).reply;
    reply.map_err(|refusal| Problem::from_refusal(&refusal).kind.as_str())
}

fn register(cluster: &mut Cluster, number: u8, key_number: u8) -> Outcome {
    let id = account(number);
    let key = key(key_number);
    let binding = Some(BINDING);
    let contacts = Vec::new();
    let command = AcmeCommand::CreateAccount { namespace: pay(), profile: web(), id, key, binding, contacts };
    propose(cluster, Principal::AcmeAccount(pay(), id), command)
}

/// Sends a request of the account `number`, signed with the key of the same number.
fn send(cluster: &mut Cluster, number: u8, change: AcmeChange) -> Outcome {
    let account = account(number);
    let signer = key(number).thumbprint();
    let command = AcmeCommand::Signed { namespace: pay(), account, signer, change };
    propose(cluster, Principal::AcmeAccount(pay(), account), command)
}

fn new_order(number: u8, names: &[impl AsRef<str>]) -> AcmeChange {
    let names = names.iter().map(|name| CertificateName::parse(name.as_ref()).expect("valid name")).collect();
    AcmeChange::CreateOrder { order: order(number), names, seed: SEED }
}

fn respond(number: u8, kind: ChallengeKind) -> AcmeChange {
    AcmeChange::Respond { order: order(number), index: 0, kind }
}

fn record(cluster: &mut Cluster, number: u8, problem: Option<ProblemType>) -> Outcome {
    let failure = problem.map(|kind| AcmeFailure { kind, detail: "no answer".to_owned() });
    let command = AcmeCommand::RecordValidation { namespace: pay(), order: order(number), index: 0, failure };
    propose(cluster, Principal::Node(NodeId(1)), command)
}

/// Gives the account `number` a ready order of the same number.
fn authorize(cluster: &mut Cluster, number: u8) {
    send(cluster, number, new_order(number, &[NAME])).expect("ordered");
    send(cluster, number, respond(number, ChallengeKind::Http01)).expect("responded");
    record(cluster, number, None).expect("recorded");
}

fn finalize(number: u8, name: &str) -> AcmeChange {
    AcmeChange::Finalize { order: order(number), certificate: Some(Box::new(signed(number.into(), name, 90))) }
}

fn status(cluster: &Cluster, number: u8) -> Option<AcmeStatus> {
    cluster
        .state
        .acme_order(&pay(), account(1), order(number))
        .ok()
        .map(|row| row.status(types::Moment::start(INIT_TIME)))
}

fn set_profile(cluster: &mut Cluster, acme: bool) {
    let spec = cluster.state.certificate_profile(&pay(), &web()).expect("profile exists").spec.clone();
    let spec = Box::new(Profile { acme, ..spec });
    cluster
        .execute(CertificateProfileCommand::Set { namespace: pay(), name: web(), issuer: corp(), spec })
        .expect("set");
}

fn create_key(suffix: &str) -> AcmeCommand {
    let dns_suffixes = vec![DnsName::parse(suffix).expect("valid name")];
    let settings = AcmeKeySettings { profile: web(), dns_suffixes, max_accounts: 3, expires: day(7) };
    AcmeCommand::CreateKey { namespace: pay(), id: BINDING, settings }
}

/// Returns a cluster with the accounts 1 and 2, bound by a key for `suffix` that has room for one more.
fn cluster(suffix: &str) -> Cluster {
    let mut cluster = crate::pki::cluster();
    set_profile(&mut cluster, true);
    cluster.execute(create_key(suffix)).expect("created");
    for number in 1..=2 {
        assert_eq!(register(&mut cluster, number, number), Ok(Reply::Count(1)));
    }
    cluster
}

#[test]
fn key_binds_a_limited_number_of_accounts_until_it_expires() {
    let mut cluster = cluster("example.org");
    assert_eq!(register(&mut cluster, 9, 1), Ok(Reply::Count(0)), "a known key gets its account and uses no binding");
    let mut later = Cluster { state: cluster.state.clone(), index: cluster.index };
    later.advance_to(day(7));
    assert_eq!(register(&mut later, 3, 3), Err("unauthorized"));
    assert_eq!(register(&mut cluster, 3, 3), Ok(Reply::Count(1)));
    assert_eq!(register(&mut cluster, 4, 4), Err("unauthorized"));
    cluster.execute(AcmeCommand::DeleteKey { namespace: pay(), id: BINDING }).expect("deleted");
    assert!(cluster.execute(create_key("example.com")).is_err(), "a key cannot widen its profile");
    assert_eq!(send(&mut cluster, 1, new_order(1, &[NAME])), Ok(Reply::Done), "accounts outlive their key");
}

#[test]
fn order_is_limited_to_the_key_the_profile_and_the_namespace() {
    let mut narrow = cluster("shop.example.org");
    assert_eq!(send(&mut narrow, 1, new_order(1, &[NAME, "pay.example.org"])), Err("rejectedIdentifier"));
    let mut cluster = cluster("example.org");
    for name in ["example.com", "db.ops.internal.example.org", "*.internal.example.org", "127.0.0.9"] {
        assert_eq!(send(&mut cluster, 1, new_order(1, &[name])), Err("rejectedIdentifier"), "{name}");
    }
    send(&mut cluster, 1, new_order(1, &["*.shop.example.org"])).expect("ordered");
    assert_eq!(send(&mut cluster, 1, respond(1, ChallengeKind::Http01)), Err("malformed"));
    assert_eq!(send(&mut cluster, 2, respond(1, ChallengeKind::Dns01)), Err("malformed"), "another account's order");
    assert_eq!(send(&mut cluster, 1, respond(1, ChallengeKind::Dns01)), Ok(Reply::Done));
}

#[test]
fn only_a_validated_order_is_finalized_and_only_once() {
    let mut cluster = cluster("example.org");
    send(&mut cluster, 1, new_order(1, &[NAME])).expect("ordered");
    assert!(record(&mut cluster, 1, None).is_err(), "the client has not responded");
    send(&mut cluster, 1, respond(1, ChallengeKind::Http01)).expect("responded");
    send(&mut cluster, 1, respond(1, ChallengeKind::Dns01)).expect("ignored");
    assert_eq!(send(&mut cluster, 1, finalize(1, NAME)), Err("orderNotReady"));
    let waiting: Vec<String> = cluster.state.processing_acme_challenges().map(|found| found.expected).collect();
    assert_eq!(waiting, [format!("{}.{}", challenge_token(&SEED, 0), key(1).thumbprint())]);
    cluster.state.check().expect("the index can be rebuilt from a snapshot");

    let own = AcmeCommand::RecordValidation { namespace: pay(), order: order(1), index: 0, failure: None };
    assert_eq!(propose(&mut cluster, Principal::AcmeAccount(pay(), account(1)), own), Err("unauthorized"));
    record(&mut cluster, 1, None).expect("recorded");
    assert_eq!((status(&cluster, 1), cluster.state.processing_acme_challenges().count()), (Some(AcmeStatus::Ready), 0));
    assert_eq!(send(&mut cluster, 1, finalize(1, "other.example.org")), Err("badCSR"));
    set_profile(&mut cluster, false);
    assert_eq!(send(&mut cluster, 1, finalize(1, NAME)), Err("malformed"), "the directory is gone");
    set_profile(&mut cluster, true);
    assert_eq!(send(&mut cluster, 1, finalize(1, NAME)), Ok(Reply::Certificate(serial(1))));
    let again = AcmeChange::Finalize { order: order(1), certificate: Some(Box::new(signed(2, NAME, 90))) };
    assert!(send(&mut cluster, 1, again).is_err());
    assert_eq!((status(&cluster, 1), cluster.state.certificate_count(&pay())), (Some(AcmeStatus::Valid), 1));
}

#[test]
fn failed_deactivated_and_expired_authorizations_end_the_order() {
    let mut cluster = cluster("example.org");
    send(&mut cluster, 1, new_order(3, &[NAME])).expect("ordered");
    send(&mut cluster, 1, respond(3, ChallengeKind::Dns01)).expect("responded");
    record(&mut cluster, 3, Some(ProblemType::Dns)).expect("recorded");
    assert!(record(&mut cluster, 3, None).is_err(), "the first result is final");
    authorize(&mut cluster, 1);
    send(&mut cluster, 1, AcmeChange::DeactivateAuthorization { order: order(1), index: 0 }).expect("deactivated");
    assert_eq!([status(&cluster, 1), status(&cluster, 3)], [Some(AcmeStatus::Invalid); 2]);
    authorize(&mut cluster, 2);
    cluster.advance_to(day(1));
    assert_eq!(send(&mut cluster, 2, finalize(2, NAME)), Err("orderNotReady"));
}

#[test]
fn revocation_needs_the_order_or_control_of_the_names() {
    let mut cluster = cluster("example.org");
    authorize(&mut cluster, 1);
    send(&mut cluster, 1, finalize(1, NAME)).expect("issued");
    let revoke = || AcmeChange::Revoke { serial: serial(1), reason: RevocationReason::Superseded };
    assert_eq!(send(&mut cluster, 2, revoke()), Err("unauthorized"));
    let by_key = AcmeCommand::RevokeByKey { namespace: pay(), serial: serial(1), reason: RevocationReason::Superseded };
    assert_eq!(propose(&mut cluster, Principal::CertificateHolder(ns("ops")), by_key), Err("unauthorized"));
    authorize(&mut cluster, 2);
    assert_eq!(send(&mut cluster, 2, revoke()), Ok(Reply::Certificate(serial(1))));
    cluster.advance_to(day(2));
    assert_eq!(send(&mut cluster, 1, revoke()), Err("alreadyRevoked"), "the requester needs no authorization");
}

#[test]
fn replaced_keys_and_deactivated_accounts_are_rejected() {
    let mut cluster = cluster("example.org");
    register(&mut cluster, 3, 3).expect("registered");
    authorize(&mut cluster, 2);
    assert_eq!(send(&mut cluster, 1, AcmeChange::ChangeKey(key(2))), Err("malformed"), "another account has it");
    send(&mut cluster, 1, AcmeChange::ChangeKey(key(5))).expect("changed");
    assert_eq!(send(&mut cluster, 1, AcmeChange::Deactivate), Err("unauthorized"), "signed with the old key");
    cluster.execute(AcmeCommand::RevokeAccount { namespace: pay(), id: account(2) }).expect("deactivated");
    assert_eq!(send(&mut cluster, 2, finalize(2, NAME)), Err("unauthorized"));
    assert_eq!(register(&mut cluster, 9, 2), Err("unauthorized"));
    cluster.execute(AcmeCommand::DeleteKey { namespace: pay(), id: BINDING }).expect("deleted");

    let state = &cluster.state;
    assert_eq!([1, 2, 3].map(|number| state.valid_acme_account(&pay(), account(number)).is_ok()), [true, false, true]);
    assert!(state.acme_key(&pay(), BINDING).is_none());
    assert_eq!(state.acme_orders_of(&pay(), account(2)).count(), 0);
}

#[test]
fn full_account_evicts_finished_orders_but_not_pending_ones() {
    let mut cluster = cluster("example.org");
    let names: Vec<String> = (0..CERTIFICATE_NAMES_MAX).map(|number| format!("h{number}.example.org")).collect();
    let fitting = u8::try_from(ACME_AUTHORIZATIONS_PER_ACCOUNT_MAX / CERTIFICATE_NAMES_MAX).expect("few orders");
    for number in 0..fitting {
        send(&mut cluster, 1, new_order(number, &names)).expect("ordered");
    }
    assert_eq!(send(&mut cluster, 1, new_order(fitting, &names)), Err("rateLimited"));
    send(&mut cluster, 2, new_order(255, &names)).expect("another account is not affected");
    send(&mut cluster, 1, AcmeChange::DeactivateAuthorization { order: order(4), index: 0 }).expect("deactivated");
    assert_eq!(send(&mut cluster, 1, new_order(fitting, &names)), Ok(Reply::Done));
    assert_eq!((status(&cluster, 0), status(&cluster, 4)), (Some(AcmeStatus::Pending), None));
    cluster.state.check().expect("consistent");
}

#[test]
fn accounts_and_namespaces_leave_room_for_the_orders_of_others() {
    let names: Vec<CertificateName> =
        (0..25).map(|number| format!("h{number}.example.org").parse().expect("valid name")).collect();
    // Lets one account order until it is refused, and returns how many names it has ordered.
    let fill = |cluster: &mut Cluster, tenant: u8, number: u8| {
        let namespace = ns(&format!("n{tenant}"));
        let id = account(number);
        let actor = Principal::AcmeAccount(namespace.clone(), id);
        let profile = web();
        let binding = Some(BINDING);
        let contacts = Vec::new();
        let create = AcmeCommand::CreateAccount {
            namespace: namespace.clone(),
            profile,
            id,
            key: key(number),
            binding,
            contacts,
        };
        propose(cluster, actor.clone(), create).expect("registered");
        let orders = (0..).take_while(|_| {
            let order = AcmeOrderId(u128::from(cluster.index).to_be_bytes());
            let change = AcmeChange::CreateOrder { order, names: names.clone(), seed: SEED };
            let signer = key(number).thumbprint();
            let command = AcmeCommand::Signed { namespace: namespace.clone(), account: id, signer, change };
            propose(cluster, actor.clone(), command).is_ok()
        });
        orders.map(|_: u32| names.len()).sum::<usize>()
    };
    let mut cluster = crate::pki::cluster();
    for tenant in 0..12 {
        let name = format!("n{tenant}");
        let suffix = "example.org";
        cluster.execute(create_namespace(&name, 20 + tenant, suffix)).expect("created");
        let dns_suffixes = vec![DnsName::parse(suffix).expect("valid name")];
        let spec = Box::new(Profile { dns_suffixes, acme: true, ..Profile::default() });
        let profile = CertificateProfileCommand::Set { namespace: ns(&name), name: web(), issuer: corp(), spec };
        cluster.execute(profile).expect("set");
        let settings = AcmeKeySettings { profile: web(), dns_suffixes: Vec::new(), max_accounts: 9, expires: day(7) };
        cluster.execute(AcmeCommand::CreateKey { namespace: ns(&name), id: BINDING, settings }).expect("created");
    }
    for tenant in 0..11 {
        let counts: Vec<usize> = (1..=6).map(|number| fill(&mut cluster, tenant, number)).collect();
        assert!(tenant > 0 || counts.last() == Some(&500), "{counts:?}");
        // The check is slow on a full table, so a short run checks only two namespaces.
        if tenant == 1 {
            cluster.state.check().expect("consistent");
        }
    }
    assert_eq!(fill(&mut cluster, 11, 1), 2_000);
    if short_or_long(false, true) {
        cluster.state.check().expect("consistent");
    }
}

#[test]
fn addresses_get_only_the_challenges_that_can_prove_them() {
    let mut cluster = crate::pki::cluster();
    set_profile(&mut cluster, true);
    let settings = AcmeKeySettings { profile: web(), dns_suffixes: Vec::new(), max_accounts: 1, expires: day(7) };
    cluster.execute(AcmeCommand::CreateKey { namespace: pay(), id: BINDING, settings }).expect("created");
    register(&mut cluster, 1, 1).expect("registered");
    send(&mut cluster, 1, new_order(1, &[NAME])).expect("ordered");
    send(&mut cluster, 1, respond(1, ChallengeKind::TlsAlpn01)).expect("accepted");
    send(&mut cluster, 1, new_order(2, &["127.0.0.9"])).expect("accepted");
    assert!(send(&mut cluster, 1, respond(2, ChallengeKind::Dns01)).is_err());
    assert_eq!(send(&mut cluster, 1, new_order(3, &["10.0.0.9"])), Err("rejectedIdentifier"));
}

#[test]
fn leader_prunes_orders_keys_and_accounts() {
    let mut cluster = cluster("example.org");
    send(&mut cluster, 1, new_order(1, &[NAME])).expect("ordered");
    send(&mut cluster, 2, AcmeChange::Deactivate).expect("deactivated");
    cluster.set_clocks(day(1_000));
    assert!(!cluster.state.acme_prune_due(), "the clocks may be wrong");
    cluster.set_clocks(INIT_TIME);
    let mut prune_at = |time: Time| {
        cluster.advance_to(time);
        let is_due = cluster.state.acme_prune_due();
        let reply = propose(&mut cluster, Principal::Node(NodeId(1)), AcmeCommand::Prune).ok();
        assert_eq!(is_due, reply.is_some());
        reply
    };
    assert_eq!(prune_at(INIT_TIME), None);
    assert_eq!(prune_at(day(2)), Some(Reply::Count(2)), "the order and the deactivated account");
    assert_eq!(prune_at(day(400)), Some(Reply::Count(1)), "the key");
    assert_eq!(prune_at(day(451)), Some(Reply::Count(1)), "the unused account");
    cluster.state.check().expect("consistent");
}
