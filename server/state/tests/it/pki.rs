//! Tests of certificate issuers, profiles and the inventory. Keys, chains and certificates are placeholders, because
//! `apply` never parses them.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use ca::pki::{
    CertificateName, Chain, IpRange, IssuerKeyType, Profile, RevocationReason, Subject, SubordinateCa, Usage,
};
use ca::{DnsName, Serial};
use state::limits::{
    CERTIFICATE_BATCH_MAX, CERTIFICATE_RETENTION, CERTIFICATE_RETENTION_MIN, CERTIFICATES_PER_NAMESPACE_MAX,
    CRL_LIFETIME_DEFAULT, INVENTORY_BYTES_PER_NAMESPACE_MAX, PROFILE_PATTERNS_MAX, PROFILE_RULES_MAX,
};
use state::rows::{ApiRoot, CertificateIssuerKey, CertificateIssuerSettings, QuarantineReason};
use state::{
    AccessTokenCommand, AgentCommand, ApiTlsCommand, CertificateCommand, CertificateIssuerCommand,
    CertificateProfileCommand, Command, EntryBody, EntryCommand, NamespaceCommand, NamespaceSettings, Reply,
    RevocationAction, SignedCertificate, State,
};
use types::{
    CertificateIssuerName, CertificateProfileName, KeyId, Millis, Principal, Reason, Revision, SpkiHash, Time,
};

use crate::common::{Cluster, INIT_TIME, agent, edge, entry_body, ns, proposal};
use crate::restore::restore;
use crate::trust::revocation_command;

type Outcome = Result<Reply, Reason>;

/// The ID of the first issuer key.
const KEY: SpkiHash = SpkiHash([1; 32]);

pub(crate) fn corp() -> CertificateIssuerName {
    CertificateIssuerName::parse("corp").expect("valid name")
}

pub(crate) fn web() -> CertificateProfileName {
    CertificateProfileName::parse("web").expect("valid name")
}

pub(crate) fn day(days: u64) -> Time {
    INIT_TIME.after(Millis::from_days(days))
}

pub(crate) fn serial(number: usize) -> Serial {
    Serial::from_hex(&format!("4{number:039x}")).expect("valid serial number")
}

fn run(cluster: &mut Cluster, command: impl Into<Command>) -> Outcome {
    cluster.execute(command).map_err(|refusal| refusal.reason)
}

fn as_node(cluster: &mut Cluster, command: impl Into<Command>) -> Outcome {
    let (node, _) = cluster.state.nodes().next().expect("has a node");
    cluster.propose(proposal(Principal::Node(node), command.into())).reply.map_err(|refusal| refusal.reason)
}

fn chain(days: u64) -> Box<Chain> {
    chain_between(0, days)
}

fn chain_between(first_day: u64, last_day: u64) -> Box<Chain> {
    let fields = b"\x83\xaccertificates\x91\xc4\x01\x30\xaanot_before\xcf".as_slice();
    let bytes = [fields, &day(first_day).0.to_be_bytes(), b"\xa9not_after\xcf", &day(last_day).0.to_be_bytes()];
    Box::new(state::codec::decode(&bytes.concat()).expect("stored form of a chain"))
}

pub(crate) fn key(id: u8) -> Box<CertificateIssuerKey> {
    // The size is that of a wrapped RSA key with 4,096 bits.
    let key_wrapped = vec![id; 2_424];
    let key_type = IssuerKeyType::Rsa4096;
    let id = SpkiHash([id; 32]);
    Box::new(CertificateIssuerKey { id, key_type, spki: vec![1], key_wrapped, csr: vec![1], hsm_key: None })
}

fn settings(url: &str) -> CertificateIssuerSettings {
    CertificateIssuerSettings { url: Some(url.to_owned()), crl_lifetime: CRL_LIFETIME_DEFAULT }
}

pub(crate) fn create_issuer(id: u8, chain: Option<Box<Chain>>) -> CertificateIssuerCommand {
    let subject = Subject::parse("CN=Corp").expect("valid subject");
    let settings = settings("http://pki.example.org");
    CertificateIssuerCommand::Create { name: corp(), subject, settings, key: key(id), chain, imported_crl: None }
}

pub(crate) fn renew(id: u8) -> CertificateIssuerCommand {
    CertificateIssuerCommand::Renew { name: corp(), key: key(id), chain: None }
}

fn import(id: u8, days: u64) -> CertificateIssuerCommand {
    CertificateIssuerCommand::Import { name: corp(), key: SpkiHash([id; 32]), chain: chain(days) }
}

fn delete_issuer(force: bool) -> CertificateIssuerCommand {
    CertificateIssuerCommand::Delete { name: corp(), force }
}

fn grant(suffix: &str) -> NamespaceSettings {
    NamespaceSettings { dns_suffixes: vec![suffix.to_owned()], min_waiting_period: Millis::ZERO, ..Default::default() }
}

pub(crate) fn create_namespace(name: &str, id: u8, suffix: &str) -> NamespaceCommand {
    NamespaceCommand::Create { name: ns(name), id: KeyId([id; 16]), settings: grant(suffix), kek_wrapped: vec![6; 64] }
}

fn destroy_namespace(name: &str) -> NamespaceCommand {
    NamespaceCommand::Destroy { name: ns(name), waiting_period: Some(Millis::ZERO), urgent: false, force: false }
}

fn set_profile(suffix: &str) -> CertificateProfileCommand {
    let spec = Box::new(Profile {
        dns_suffixes: vec![DnsName::parse(suffix).expect("valid name")],
        allow_wildcards: true,
        ip_ranges: ["127.0.0.0/8", "172.0.0.0/8"].map(|range| IpRange::parse(range).expect(range)).to_vec(),
        max_ttl: Millis::from_days(100),
        ..Profile::default()
    });
    CertificateProfileCommand::Set { namespace: ns("pay"), name: web(), issuer: corp(), spec }
}

/// Returns a certificate from the first key that expires after `days`.
pub(crate) fn signed(number: usize, name: &str, days: u64) -> SignedCertificate {
    let serial = serial(number);
    let names = vec![CertificateName::parse(name).expect("valid name")];
    SignedCertificate {
        serial,
        issuer_key: KEY,
        names,
        not_before: INIT_TIME,
        not_after: day(days),
        der: vec![0x30],
        agent: None,
    }
}

fn issue(cluster: &mut Cluster, certificate: SignedCertificate) -> Result<(), Reason> {
    let certificate = Box::new(certificate);
    run(cluster, CertificateCommand::Create { namespace: ns("pay"), profile: web(), certificate }).map(drop)
}

fn revoke(namespace: &str, number: usize, presented: Option<SignedCertificate>) -> CertificateCommand {
    let namespace = ns(namespace);
    let serial = serial(number);
    let reason = RevocationReason::KeyCompromise;
    CertificateCommand::Revoke { namespace, serial, reason, presented: presented.map(Box::new) }
}

/// Returns the first key's revocation count, and the serial numbers for its CRL.
fn crl(state: &State) -> (u64, Vec<Serial>) {
    let (_, _, version) = state.certificate_issuer_key(&KEY).expect("key exists");
    (version.revocation_count, state.revoked_certificates(&KEY).map(|(serial, _)| serial).collect())
}

fn versions(state: &State) -> Vec<(u32, &'static str)> {
    let issuer = state.certificate_issuer(&corp()).expect("issuer exists");
    issuer.versions.iter().map(|(number, version)| (*number, version.state.as_str())).collect()
}

/// Returns a cluster in which `pay` has `example.org` and a profile, and `ops` has `ops.internal.example.org`.
pub(crate) fn cluster() -> Cluster {
    let mut cluster = Cluster::initialized();
    run(&mut cluster, create_namespace("pay", 8, "example.org")).expect("created");
    run(&mut cluster, create_namespace("ops", 9, "ops.internal.example.org")).expect("created");
    run(&mut cluster, create_issuer(1, Some(chain(200)))).expect("created");
    run(&mut cluster, set_profile("example.org")).expect("set");
    cluster
}

#[test]
fn only_the_active_version_issues() {
    let mut cluster = cluster();
    assert_eq!(cluster.state.certificate_issuer_renewal_time(&corp()), Some(day(110)), "the default lifetime is 90d");
    assert_eq!(run(&mut cluster, renew(1)), Err(Reason::AlreadyExists));
    assert_eq!(
        (run(&mut cluster, renew(2)), run(&mut cluster, renew(3))),
        (Ok(Reply::Version(2)), Ok(Reply::Version(3)))
    );
    assert_eq!(run(&mut cluster, import(2, 300)), Err(Reason::PreconditionFailed), "the key was replaced");
    let from_new_key = || SignedCertificate { issuer_key: SpkiHash([3; 32]), ..signed(2, "a.example.org", 90) };
    assert_eq!(issue(&mut cluster, from_new_key()), Err(Reason::Conflict));

    assert_eq!(run(&mut cluster, import(1, 50)), Ok(Reply::Version(1)));
    assert_eq!(versions(&cluster.state), [(1, "active"), (3, "pending")]);
    assert_eq!(issue(&mut cluster, signed(1, "a.example.org", 51)), Err(Reason::Conflict), "it outlives the chain");
    assert_eq!(issue(&mut cluster, signed(1, "a.example.org", 50)), Ok(()));

    assert_eq!(run(&mut cluster, import(3, 300)), Ok(Reply::Version(3)));
    assert_eq!(versions(&cluster.state), [(1, "retired"), (3, "active")]);
    assert_eq!(run(&mut cluster, import(1, 300)), Err(Reason::PreconditionFailed));
    assert_eq!(issue(&mut cluster, signed(2, "a.example.org", 10)), Err(Reason::Conflict));
    assert_eq!(issue(&mut cluster, from_new_key()), Ok(()));
    assert_eq!(issue(&mut cluster, from_new_key()), Err(Reason::AlreadyExists));
}

#[test]
fn expiry_queries_skip_renewed_revoked_and_expired_certificates() {
    let mut cluster = cluster();
    let rows = [("a", 5), ("b", 5), ("c", 20), ("c", 90), ("d", 20), ("e", 40), ("f", 41)];
    for (number, (host, days)) in rows.into_iter().enumerate() {
        issue(&mut cluster, signed(number, &format!("{host}.example.org"), days)).expect("issued");
    }
    for number in [1, 4] {
        run(&mut cluster, revoke("pay", number, None)).expect("revoked");
    }
    assert_eq!(cluster.state.certificate_counts(day(10)), (4, 1, 2));
    let unrenewed = cluster.state.unrenewed_certificates(day(10), Millis::from_days(30));
    assert_eq!(unrenewed.map(|(serial, _)| serial).collect::<Vec<_>>(), [serial(5)]);
}

#[test]
fn older_certificates_do_not_renew_a_newer_one() {
    let mut cluster = cluster();
    let expiring = |state: &State| -> Vec<Serial> {
        let serials = Vec::from_iter(state.unrenewed_certificates(day(0), Millis::from_days(30)).map(|row| row.0));
        assert_eq!(
            state.resource_expiries(Some(&ns("pay")), state.now(), day(30), 10, &|_, _| true).len(),
            serials.len()
        );
        // Hidden items do not count toward the limit, so one scan reaches all of them.
        let checked = std::cell::Cell::new(0_usize);
        let shown = state.resource_expiries(Some(&ns("pay")), state.now(), day(30), 1, &|_, _| {
            checked.set(checked.get() + 1);
            false
        });
        assert_eq!((shown.len(), checked.get()), (0, serials.len()));
        serials
    };
    for number in 100..150 {
        issue(&mut cluster, signed(number, "db.example.org", 90)).expect("issued");
    }
    for (number, days, expected) in [(1, 7, vec![serial(1)]), (2, 11, vec![serial(2)]), (3, 95, vec![])] {
        issue(&mut cluster, signed(number, "db.example.org", days)).expect("issued");
        assert_eq!(expiring(&cluster.state), expected);
    }
}

#[test]
fn issuer_needs_a_plain_url() {
    let mut cluster = cluster();
    let update = |url| CertificateIssuerCommand::Update { name: corp(), settings: settings(url) };
    assert_eq!(run(&mut cluster, update("https://[::1]:8080/ca")), Ok(Reply::Done));
    for url in ["", "http://", "ldap://a", "http://a/", "http://a?b", "http://u@a", "http://ä", "http:///a"] {
        assert_eq!(run(&mut cluster, update(url)), Err(Reason::InvalidArgument), "{url}");
    }
}

#[test]
fn apply_checks_names_against_the_current_state() {
    let mut cluster = cluster();
    let root = ApiRoot { id: KEY, certificate: vec![1], key_wrapped: vec![1], not_after: day(900) };
    as_node(&mut cluster, ApiTlsCommand::Initialize(root)).expect("stored");
    run(&mut cluster, ApiTlsCommand::SetNames(vec!["kms.lb.example.org".to_owned()])).expect("set");
    let cases = [
        ("example.org", Ok(())),
        ("*.example.org", Ok(())),
        ("127.0.0.2", Ok(())),
        ("example.com", Err(Reason::PermissionDenied)),
        ("10.0.0.1", Err(Reason::PermissionDenied)),
        ("127.0.0.1", Ok(())),
        ("kms.lb.example.org", Err(Reason::PermissionDenied)),
        ("*.lb.example.org", Err(Reason::PermissionDenied)),
        ("db.ops.internal.example.org", Err(Reason::OutsideNamespace)),
        ("*.internal.example.org", Err(Reason::OutsideNamespace)),
    ];
    for (number, (name, expected)) in cases.into_iter().enumerate() {
        assert_eq!(issue(&mut cluster, signed(number, name, 90)), expected, "{name}");
    }
    assert_eq!(issue(&mut cluster, signed(20, "example.org", 101)), Err(Reason::InvalidArgument));
    for suffix in ["example.com", "org", "ops.internal.example.org"] {
        assert_eq!(run(&mut cluster, set_profile(suffix)), Err(Reason::OutsideNamespace), "{suffix}");
    }
    run(&mut cluster, destroy_namespace("ops")).expect("destroyed");
    assert_eq!(issue(&mut cluster, signed(20, "*.internal.example.org", 90)), Ok(()));
    run(&mut cluster, NamespaceCommand::Update { name: ns("pay"), settings: grant("pay.example.org") }).expect("set");
    assert_eq!(issue(&mut cluster, signed(21, "example.org", 90)), Err(Reason::OutsideNamespace));
}

/// Returns a command that gives a namespace a client profile with these common names, every SPIFFE ID and `localhost`.
fn set_patterns(namespace: &str, patterns: &str) -> CertificateProfileCommand {
    let patterns: Vec<String> = patterns.split(' ').map(str::to_owned).collect();
    let spec = Box::new(Profile {
        caller: Some("operators/{name}".parse().expect("valid template")),
        common_names: patterns,
        uris: vec!["spiffe://*".to_owned()],
        short_names: vec!["localhost".to_owned()],
        usages: vec![ca::pki::Usage::Client],
        ..Profile::default()
    });
    CertificateProfileCommand::Set { namespace: ns(namespace), name: web(), issuer: corp(), spec }
}

#[test]
fn other_names_belong_to_the_most_specific_pattern() {
    let mut cluster = cluster();
    run(&mut cluster, set_patterns("pay", "* pay-{name} shared a-*")).expect("set");
    run(&mut cluster, set_patterns("ops", "* ops-{name} shared *-b system:node:*")).expect("set");
    let own = cluster.state.trust_domain().expect("is initialized").id();
    let cases = [
        ("CN=billing_rw".to_owned(), Ok(())),
        ("CN=pay-root".to_owned(), Ok(())),
        ("CN=shared".to_owned(), Ok(())),
        ("localhost".to_owned(), Ok(())),
        ("spiffe://cluster.local/ns/ops/a".to_owned(), Ok(())),
        (format!("{own}/ns/pay/a"), Ok(())),
        ("CN=ops-alice".to_owned(), Err(Reason::OutsideNamespace)),
        ("CN=System:Node:a".to_owned(), Err(Reason::OutsideNamespace)),
        ("CN=a-b".to_owned(), Err(Reason::OutsideNamespace)),
        ("CN=db.ops.internal.example.org".to_owned(), Err(Reason::OutsideNamespace)),
        ("CN=a_b.ops.internal.example.org".to_owned(), Err(Reason::OutsideNamespace)),
        (format!("{own}/ns/ops/a"), Err(Reason::OutsideNamespace)),
        (format!("{own}/chancery/server"), Err(Reason::OutsideNamespace)),
        (own.to_string(), Err(Reason::OutsideNamespace)),
        (format!("{own}/ns/pay/login/ci"), Err(Reason::PermissionDenied)),
        ("CN=spiffe.chancery.internal".to_owned(), Err(Reason::PermissionDenied)),
    ];
    for (number, (name, expected)) in cases.into_iter().enumerate() {
        assert_eq!(issue(&mut cluster, signed(number, &name, 1)), expected, "{name}");
    }
    assert_eq!(issue(&mut cluster, signed(20, &format!("{own}/ns/pay/a"), 2)), Err(Reason::InvalidArgument));
    let presented = || Some(signed(21, "CN=ops-alice", 1));
    assert_eq!(run(&mut cluster, revoke("pay", 21, presented())), Err(Reason::OutsideNamespace));
    run(&mut cluster, revoke("ops", 21, presented())).expect("revoked");
    assert_eq!(run(&mut cluster, set_patterns("ops", "pay-{name}")), Err(Reason::OutsideNamespace));
}

#[test]
fn wildcard_uri_gives_no_federated_id_and_no_denied_svid() {
    let mut cluster = cluster();
    let uris = ["spiffe://*", "spiffe://partner.test/pay/*"].map(str::to_owned).to_vec();
    let spec = Box::new(Profile { uris, ..Profile::default() });
    run(&mut cluster, CertificateProfileCommand::Set { namespace: ns("pay"), name: web(), issuer: corp(), spec })
        .expect("set");
    let own = format!("{}/ns/pay/a", cluster.state.trust_domain().expect("is initialized").id());
    let issue_all = |cluster: &mut Cluster, first: usize| {
        let ids = [(0, "spiffe://partner.test/pay/a"), (1, "spiffe://partner.test/admin"), (2, own.as_str())];
        ids.map(|(number, id)| issue(cluster, signed(first + number, id, 1)))
    };
    assert_eq!(issue_all(&mut cluster, 1), [Ok(()); 3]);

    let endpoint = ca::Endpoint { url: "https://partner.test/bundle".to_owned(), profile: ca::EndpointProfile::Web };
    let federate = state::FederationCommand::Set {
        trust_domain: types::TrustDomain::parse("partner.test").expect("valid name"),
        endpoint: Some(endpoint),
        document: Some(r#"{"keys": [], "spiffe_sequence": 1}"#.to_owned()),
    };
    run(&mut cluster, Command::Federation(federate)).expect("federates");
    let settings = NamespaceSettings { denied_profiles: [types::Profile::X509Svid].into(), ..grant("example.org") };
    run(&mut cluster, NamespaceCommand::Update { name: ns("pay"), settings }).expect("updated");
    assert_eq!(issue_all(&mut cluster, 4), [Ok(()), Err(Reason::PermissionDenied), Err(Reason::PermissionDenied)]);
}

#[test]
fn authority_rotation_allows_for_the_lifetime_of_jwt_svids() {
    let mut cluster = cluster();
    let ttl = Millis::from_hours(20);
    let EntryCommand::Create { namespace, name, body } = create_entry("a", "example.org") else { unreachable!() };
    let long = EntryBody { jwt_svid_ttl: Some(ttl), ..body.clone() };
    run(&mut cluster, EntryCommand::Create { namespace: ns("pay"), name: name.clone(), body: long }).expect("created");
    assert_eq!(cluster.state.svid_ttl_max(cluster.state.now()), ttl);
    run(&mut cluster, EntryCommand::Update { namespace, name, body }).expect("updated");
    assert_eq!(
        [INIT_TIME, day(1)].map(|now| cluster.state.svid_ttl_max(types::Moment::start(now))),
        [ttl, Millis::from_hours(1)]
    );
}

/// Returns a command that creates an entry of `pay` with one DNS name, which may use the variable `host`.
fn create_entry(name: &str, dns_name: &str) -> EntryCommand {
    let body = EntryBody {
        selectors: vec!["unix:path:/srv/{host}".to_owned()],
        dns_names: vec![dns_name.to_owned()],
        ..entry_body("/ns/pay/{host}", ca::Parent::AnyAgent)
    };
    EntryCommand::Create { namespace: ns("pay"), name: name.parse().expect("valid name"), body }
}

#[test]
fn entry_cannot_have_the_name_of_another_namespace() {
    let mut cluster = cluster();
    assert_eq!(run(&mut cluster, create_entry("own", "{host}.example.org")), Ok(Reply::Done));
    for (name, dns_name) in [("a", "DB.ops.internal.example.org"), ("b", "{host}.ops.internal.example.org")] {
        assert_eq!(run(&mut cluster, create_entry(name, dns_name)), Err(Reason::OutsideNamespace), "{dns_name}");
        let EntryCommand::Create { namespace, body, .. } = create_entry(name, dns_name) else { unreachable!() };
        let update = EntryCommand::Update { namespace, name: "own".parse().expect("valid name"), body };
        assert_eq!(run(&mut cluster, update), Err(Reason::OutsideNamespace), "{dns_name}");
    }
}

#[test]
fn later_suffix_takes_its_names_from_entries_and_warns() {
    let mut cluster = cluster();
    run(&mut cluster, create_entry("db", "db.hr.example.org")).expect("created");
    issue(&mut cluster, signed(1, "*.example.org", 90)).expect("issued");
    assert_eq!(cluster.state.certificate_warnings(), Vec::<String>::new());

    run(&mut cluster, create_namespace("hr", 10, "hr.example.org")).expect("created");
    let mut names = ["db.hr.example.org", "a.example.org"].map(|name| name.parse().expect("valid name")).to_vec();
    assert_eq!((cluster.state.take_foreign_names(&ns("pay"), &mut names).len(), names.len()), (1, 1));
    let warnings = cluster.state.certificate_warnings();
    let [entry, certificate] = warnings.as_slice() else { unreachable!("{warnings:?}") };
    assert!(entry.contains("namespaces/pay/entries/db") && entry.contains("SVIDs omit"), "{entry}");
    assert!(certificate.contains(&serial(1).to_hex()), "{certificate}");

    run(&mut cluster, destroy_namespace("hr")).expect("destroyed");
    assert_eq!((cluster.state.certificate_warnings().len(), cluster.state.check()), (0, Ok(())));
}

#[test]
fn address_belongs_to_the_narrowest_range() {
    let set_range = |namespace: &str| {
        let ip_ranges = vec![IpRange::parse("172.1.0.0/16").expect("valid range")];
        let name = "hosts".parse().expect("valid name");
        let spec = Profile { ip_ranges, ..Profile::default() };
        CertificateProfileCommand::Set { namespace: ns(namespace), name, issuer: corp(), spec: Box::new(spec) }
    };
    let mut cluster = cluster();
    run(&mut cluster, set_range("ops")).expect("set");
    assert_eq!(issue(&mut cluster, signed(1, "172.2.0.1", 90)), Ok(()));
    assert_eq!(issue(&mut cluster, signed(2, "172.1.0.1", 90)), Err(Reason::OutsideNamespace));
    let presented = Some(signed(3, "172.1.0.1", 90));
    assert_eq!(run(&mut cluster, revoke("pay", 3, presented)), Err(Reason::OutsideNamespace));
    run(&mut cluster, set_range("pay")).expect("shared");
    assert_eq!(issue(&mut cluster, signed(4, "172.1.0.1", 90)), Ok(()));
}

#[test]
fn revocation_is_permanent_and_limited_to_the_namespace() {
    let mut cluster = cluster();
    issue(&mut cluster, signed(1, "a.example.org", 90)).expect("issued");
    let own_name = Some(signed(1, "ops.internal.example.org", 90));
    assert_eq!(run(&mut cluster, revoke("ops", 1, own_name)), Err(Reason::NotFound));
    assert_eq!(as_node(&mut cluster, revoke("pay", 1, None)), Err(Reason::PermissionDenied));
    assert!(Command::from(revoke("pay", 1, None)).requires_fence());
    for _ in 0..2 {
        assert_eq!(run(&mut cluster, revoke("pay", 1, None)), Ok(Reply::Certificate(serial(1))));
        assert_eq!(crl(&cluster.state), (1, vec![serial(1)]));
    }

    assert_eq!(run(&mut cluster, revoke("pay", 2, None)), Err(Reason::NotFound));
    for (number, name) in [(2, "a.example.org"), (3, "127.0.0.2")] {
        let presented = || Some(signed(number, name, 90));
        assert_eq!(run(&mut cluster, revoke("ops", number, presented())), Err(Reason::OutsideNamespace), "{name}");
        run(&mut cluster, revoke("pay", number, presented())).expect("revoked");
    }
    assert_eq!(crl(&cluster.state), (3, vec![serial(1), serial(2), serial(3)]));
    assert_eq!(cluster.state.check(), Ok(()));
}

#[test]
fn identity_is_revoked_with_the_certificates_that_name_it() {
    const IDS: &str = "spiffe://example.org/ns/default";
    let mut cluster = cluster();
    let mut number = 0;
    let mut request = |cluster: &mut Cluster, caller: &str, requester: &str, name: &str| {
        let spec = Box::new(Profile {
            caller: Some(caller.parse().expect("valid template")),
            common_names: vec!["{name}".to_owned(), "host-*".to_owned()],
            usages: vec![Usage::Client],
            ..Profile::default()
        });
        run(cluster, CertificateProfileCommand::Set { namespace: ns("pay"), name: web(), issuer: corp(), spec })
            .expect("set");
        number += 1;
        let certificate = Box::new(signed(number, name, 90));
        let create = CertificateCommand::Create { namespace: ns("pay"), profile: web(), certificate };
        cluster.execute_as(Principal::parse(requester).expect("valid principal"), create).reply.expect("issued");
    };
    for (path, name, common_name) in
        [("", "api", "api"), ("", "web", "web"), ("/login", "ci", "ci"), ("", "api", "host-1")]
    {
        request(
            &mut cluster,
            &format!("{IDS}{path}/{{name}}"),
            &format!("{IDS}{path}/{name}"),
            &format!("CN={common_name}"),
        );
    }
    request(&mut cluster, "operators/{name}", "operators/root", "CN=root");
    run(&mut cluster, CertificateProfileCommand::Delete { namespace: ns("pay"), name: web() }).expect("deleted");

    let steps: [(Command, usize); 5] = [
        (revocation_command(&format!("{IDS}/api"), RevocationAction::Quarantine), 1),
        (revocation_command(&format!("{IDS}/web"), RevocationAction::Revoke), 2),
        (revocation_command(&format!("{IDS}/login/ci"), RevocationAction::Quarantine), 2),
        (revocation_command(&format!("{IDS}/login/ci"), RevocationAction::Revoke), 3),
        (AccessTokenCommand::RevokeAll { principal: crate::common::root() }.into(), 4),
    ];
    for (command, count) in steps {
        run(&mut cluster, command).expect("applied");
        let revoked: Vec<_> = [1, 2, 3, 5].into_iter().take(count).map(serial).collect();
        assert_eq!(crl(&cluster.state), (count as u64, revoked));
    }
}

#[test]
fn ban_revokes_the_certificates_requested_through_the_agent() {
    let mut cluster = cluster();
    crate::svid_revocations::enroll_edge(&mut cluster);
    let requester = Principal::parse("spiffe://example.org/ns/pay/api").expect("valid principal");
    for (number, agent) in [(1, Some(edge())), (2, Some(agent("other"))), (3, None)] {
        let certificate = Box::new(SignedCertificate { agent, ..signed(number, "a.example.org", 90) });
        let create = CertificateCommand::Create { namespace: ns("pay"), profile: web(), certificate };
        cluster.execute_as(requester.clone(), create).reply.expect("issued");
    }
    run(&mut cluster, AgentCommand::Revoke { name: edge(), ban: false }).expect("evicted");
    assert_eq!(crl(&cluster.state), (0, Vec::new()));
    run(&mut cluster, AgentCommand::Revoke { name: edge(), ban: true }).expect("banned");
    assert_eq!(crl(&cluster.state), (1, vec![serial(1)]));
}

#[test]
fn revocation_outdates_the_crl_of_a_key_that_another_issuer_adopted() {
    let mut cluster = cluster();
    issue(&mut cluster, signed(1, "a.example.org", 90)).expect("issued");
    run(&mut cluster, delete_issuer(true)).expect("deleted");
    let mut adopt = create_issuer(1, Some(chain(200)));
    let CertificateIssuerCommand::Create { name, .. } = &mut adopt else { unreachable!() };
    *name = CertificateIssuerName::parse("other").expect("valid name");
    run(&mut cluster, adopt).expect("created");
    run(&mut cluster, revoke("pay", 1, None)).expect("revoked");
    assert_eq!(crl(&cluster.state), (1, vec![serial(1)]));
}

#[test]
fn shared_suffix_does_not_allow_revoking_with_another_namespaces_issuer() {
    let mut cluster = cluster();
    run(&mut cluster, create_namespace("other", 21, "example.org")).expect("created");
    let presented = || Some(signed(2, "a.example.org", 90));
    assert_eq!(run(&mut cluster, revoke("other", 2, presented())), Err(Reason::OutsideNamespace));
    run(&mut cluster, revoke("pay", 2, presented())).expect("revoked");
}

#[test]
fn inventory_size_is_limited_per_namespace() {
    let mut cluster = cluster();
    for number in 0..2 {
        issue(&mut cluster, signed(number, "a.example.org", 90)).expect("issued");
    }
    let room = INVENTORY_BYTES_PER_NAMESPACE_MAX - 2;
    assert_eq!(cluster.state.check_inventory_capacity(&ns("pay"), room), Ok(()));
    assert_eq!(cluster.state.check_inventory_capacity(&ns("ops"), room + 1), Ok(()));
    let large = SignedCertificate { der: vec![0; room + 1], ..signed(2, "a.example.org", 90) };
    assert_eq!(issue(&mut cluster, large), Err(Reason::LimitExceeded));
    assert!(!Command::from(revoke("pay", 1, None)).grows_state());

    // Only a certificate that may have skipped the inventory needs room to be revoked.
    for (days, expected) in [(7, Err(Reason::LimitExceeded)), (8, Ok(()))] {
        let presented = SignedCertificate { der: vec![0; room + 1], ..signed(3, "a.example.org", days) };
        assert_eq!(run(&mut cluster, revoke("pay", 3, Some(presented))).map(drop), expected);
    }
}

#[test]
fn requester_leaves_room_for_the_others() {
    let half = INVENTORY_BYTES_PER_NAMESPACE_MAX / 2;
    let mut cluster = cluster();
    issue(&mut cluster, SignedCertificate { der: vec![0; half], ..signed(1, "a.example.org", 90) }).expect("issued");
    run(&mut cluster, revoke("pay", 1, None)).expect("revoked");
    assert_eq!(issue(&mut cluster, signed(2, "a.example.org", 90)), Err(Reason::LimitExceeded));
    assert!(cluster.state.certificate_warnings().concat().contains("`operators/root` has"));
    let other = Principal::parse("operators/other").expect("valid principal");
    assert_eq!(cluster.state.check_requester_share(&ns("pay"), &other, half / 2), Ok(()));
}

#[test]
fn listing_is_by_expiry_and_knows_renewals() {
    let mut cluster = cluster();
    for (number, name, days) in [(2, "a.example.org", 10), (1, "a.example.org", 90), (3, "b.example.org", 20)] {
        issue(&mut cluster, signed(number, name, days)).expect("issued");
    }
    let list = |state: &State, namespace: &str, after| -> Vec<(Serial, bool)> {
        let rows = state.certificates_by_expiry(Some(&ns(namespace)), after);
        rows.map(|(serial, row)| (serial, state.is_certificate_renewed(row))).collect()
    };
    assert_eq!(list(&cluster.state, "pay", None), [(serial(2), true), (serial(3), false), (serial(1), false)]);
    assert_eq!(list(&cluster.state, "pay", Some((day(20), serial(3)))), [(serial(1), false)]);
    assert_eq!(list(&cluster.state, "ops", None), []);
    run(&mut cluster, revoke("pay", 1, None)).expect("revoked");
    assert_eq!(list(&cluster.state, "pay", None).first(), Some(&(serial(2), false)));
    let valid: Vec<_> = cluster.state.valid_certificates(&ns("pay"), day(11)).map(|(serial, _)| serial).collect();
    assert_eq!(valid, [serial(3)]);
}

#[test]
fn leader_removes_certificates_and_retired_versions_after_retention() {
    let mut cluster = cluster();
    issue(&mut cluster, signed(1, "a.example.org", 90)).expect("issued");
    run(&mut cluster, revoke("pay", 1, None)).expect("revoked");
    for command in [import(1, 50), renew(2), import(2, 60)] {
        run(&mut cluster, command).expect("accepted");
    }
    let due = day(90).after(CERTIFICATE_RETENTION);
    cluster.advance_to(due.before(Millis(1)));
    assert_eq!(cluster.state.certificate_cleanup_due(), None, "the certificate keeps its version");
    assert_eq!(as_node(&mut cluster, CertificateCommand::Prune), Err(Reason::NotDue));
    cluster.advance_to(due);
    assert_eq!(cluster.state.certificate_cleanup_due(), Some(CertificateCommand::Prune));
    assert_eq!(as_node(&mut cluster, CertificateCommand::Prune), Ok(Reply::Count(1)));
    assert_eq!((versions(&cluster.state), cluster.state.certificate_cleanup_due()), (vec![(2, "active")], None));
    assert_eq!(cluster.state.check(), Ok(()));
}

#[test]
fn clocks_that_are_ahead_remove_and_release_nothing() {
    let mut cluster = cluster();
    issue(&mut cluster, signed(1, "a.example.org", 90)).expect("issued");
    issue(&mut cluster, signed(2, "b.example.org", 90)).expect("issued");
    run(&mut cluster, revoke("pay", 1, None)).expect("revoked");
    for command in [renew(2), import(2, 200)] {
        run(&mut cluster, command).expect("accepted");
    }
    cluster.set_clocks(day(3_000));
    assert_eq!(cluster.state.certificate_cleanup_due(), None);
    run(&mut cluster, destroy_namespace("pay")).expect("destroyed");
    assert_eq!(run(&mut cluster, delete_issuer(false)), Err(Reason::PreconditionFailed), "it has certificates");
    cluster.set_clocks(INIT_TIME);
    assert_eq!(crl(&cluster.state), (2, vec![serial(1), serial(2)]));
    assert_eq!(versions(&cluster.state), [(1, "retired"), (2, "active")]);
}

#[test]
fn previous_version_signs_while_the_active_one_is_not_valid_yet() {
    let mut cluster = cluster();
    let signer = |cluster: &Cluster| cluster.state.signing_version(&corp()).map(|(number, _)| number);
    cluster.set_clocks(day(365));
    let renewal = CertificateIssuerCommand::Renew { name: corp(), key: key(2), chain: Some(chain_between(365, 700)) };
    run(&mut cluster, renewal).expect("renewed");
    assert_eq!(signer(&cluster), Some(2));
    cluster.set_clocks(INIT_TIME);
    assert_eq!(signer(&cluster), Some(1));
    issue(&mut cluster, signed(1, "a.example.org", 90)).expect("issued");
}

#[test]
fn large_inventory_removes_expired_certificates_sooner() {
    let mut cluster = cluster();
    for number in 0..=CERTIFICATES_PER_NAMESPACE_MAX / 4 {
        issue(&mut cluster, signed(number, "a.example.org", 1)).expect("issued");
    }
    let due = day(1).after(CERTIFICATE_RETENTION_MIN);
    cluster.advance_to(due.before(Millis(1)));
    assert_eq!(cluster.state.certificate_cleanup_due(), None);
    cluster.advance_to(due);
    assert_eq!(as_node(&mut cluster, CertificateCommand::Prune), Ok(Reply::Count(CERTIFICATE_BATCH_MAX as u64)));
    assert_eq!(cluster.state.certificate_cleanup_due(), None, "the others are kept for the usual time");
}

#[test]
fn nodes_erase_discarded_issuer_keys_at_once() {
    let mut cluster = cluster();
    let (node, _) = cluster.state.nodes().next().expect("has a node");
    for (command, discards_key) in [(renew(2), false), (renew(3), true), (delete_issuer(true), true)] {
        run(&mut cluster, command).expect("accepted");
        let due = cluster.state.erasure_due(node, cluster.state.now());
        assert_eq!(due, discards_key.then_some(Revision(cluster.index)));
    }
    assert_eq!((cluster.state.destructions().count(), cluster.state.check()), (1, Ok(())));
}

#[test]
fn destroying_a_namespace_revokes_its_certificates_in_batches() {
    let mut cluster = cluster();
    for number in 0..=CERTIFICATE_BATCH_MAX {
        issue(&mut cluster, signed(number, "a.example.org", 90)).expect("issued");
    }
    let rest = CertificateCommand::RevokeDestroyed { namespace: ns("pay") };
    assert_eq!(as_node(&mut cluster, rest.clone()), Err(Reason::NotDue));
    run(&mut cluster, destroy_namespace("pay")).expect("destroyed");
    assert_eq!(crl(&cluster.state).1.len(), CERTIFICATE_BATCH_MAX);
    assert_eq!(cluster.state.certificate_cleanup_due(), Some(rest.clone()));
    assert_eq!(as_node(&mut cluster, rest), Ok(Reply::Count(1)));
    let state = &cluster.state;
    assert_eq!((state.profiles_of_issuer(&corp()).count(), state.certificate_cleanup_due()), (0, None));
}

#[test]
fn issuer_in_use_is_deleted_only_by_force() {
    let mut cluster = cluster();
    assert_eq!(run(&mut cluster, delete_issuer(false)), Err(Reason::PreconditionFailed), "it has a profile");
    issue(&mut cluster, signed(1, "a.example.org", 90)).expect("issued");
    run(&mut cluster, CertificateProfileCommand::Delete { namespace: ns("pay"), name: web() }).expect("deleted");
    assert_eq!(run(&mut cluster, delete_issuer(false)), Err(Reason::PreconditionFailed), "it has a certificate");
    run(&mut cluster, set_profile("example.org")).expect("set");
    assert_eq!(run(&mut cluster, delete_issuer(true)), Ok(Reply::Done));

    run(&mut cluster, create_issuer(2, Some(chain(200)))).expect("the name is reused");
    run(&mut cluster, revoke("pay", 1, None)).expect("revoked");
    let state = &cluster.state;
    let old = state.certificate(&ns("pay"), &serial(1)).expect("the row is kept");
    assert_eq!((state.certificate_chain(old), state.profiles_of_issuer(&corp()).count()), (None, 0));
    assert_eq!(state.revoked_certificates(&SpkiHash([2; 32])).count(), 0);
}

#[test]
fn quarantined_namespace_revokes_but_does_not_issue() {
    let mut cluster = cluster();
    issue(&mut cluster, signed(1, "a.example.org", 90)).expect("issued");
    let mut quarantined = restore(&cluster.state, Some(QuarantineReason::NoLog));
    assert_eq!(issue(&mut quarantined, signed(3, "a.example.org", 90)), Err(Reason::RestoreQuarantine));
    run(&mut quarantined, revoke("pay", 1, None)).expect("revoked");
}

#[test]
fn imported_issuer_keeps_revocations_and_accepts_new_ones() {
    let entry = |number: u16| ca::pki::RevokedCertificate {
        serial: Serial::from_integer(&number.to_be_bytes()).expect("positive"),
        revoked_at: types::Time(1_000),
        reason: RevocationReason::KeyCompromise,
    };
    let entries: Vec<_> = (1..=10_001).map(entry).collect();
    let mut command = create_issuer(1, Some(chain(200)));
    if let CertificateIssuerCommand::Create { imported_crl, .. } = &mut command {
        *imported_crl = Some(ca::pki::RevocationList::new(&entries).expect("packs"));
    }

    let mut cluster = Cluster::initialized();
    run(&mut cluster, command).expect("imported");
    let parts: Vec<_> = cluster.state.imported_revocations(&KEY).map(|part| part.get(&entry(10_001).serial)).collect();
    assert_eq!(parts, [None, Some(entry(10_001))]);

    // Its only user may revoke a certificate that has no DNS name or IP address.
    let nameless = || Some(SignedCertificate { names: Vec::new(), ..signed(8, "a.example.org", 90) });
    run(&mut cluster, create_namespace("pay", 8, "example.org")).expect("created");
    assert_eq!(run(&mut cluster, revoke("pay", 8, nameless())), Err(Reason::OutsideNamespace));
    run(&mut cluster, set_profile("example.org")).expect("set");
    run(&mut cluster, revoke("pay", 8, nameless())).expect("revoked");

    // That serial number does not keep another issuer's certificate from being revoked.
    let mut other = create_issuer(2, Some(chain(200)));
    let other_key = SpkiHash([2; 32]);
    let CertificateIssuerCommand::Create { name, .. } = &mut other else { unreachable!() };
    *name = CertificateIssuerName::parse("other").expect("valid name");
    run(&mut cluster, other).expect("created");
    let same_serial = SignedCertificate { issuer_key: other_key, ..signed(8, "a.example.org", 90) };
    run(&mut cluster, revoke("pay", 8, Some(same_serial))).expect("revoked");
    assert_eq!(cluster.state.revoked_certificates(&other_key).count(), 1);
    assert!(cluster.state.imported_revocations(&KEY).any(|part| part.get(&serial(8)).is_some()));

    run(&mut cluster, delete_issuer(true)).expect("deleted");
    assert_eq!(cluster.state.imported_revocations(&KEY).count(), 0);
}

#[test]
fn profile_cannot_take_a_name_from_a_valid_certificate() {
    let mut cluster = cluster();
    let set = |namespace: &str, pattern: &str| {
        let spec = Box::new(Profile { common_names: vec![pattern.to_owned()], ..Profile::default() });
        CertificateProfileCommand::Set { namespace: ns(namespace), name: web(), issuer: corp(), spec }
    };
    run(&mut cluster, set("pay", "etcd-*")).expect("set");
    issue(&mut cluster, signed(1, "CN=etcd-1", 90)).expect("issued");
    for harmless in ["etcd-2", "etcd-*", "*"] {
        run(&mut cluster, set("ops", harmless)).expect(harmless);
    }
    assert_eq!(run(&mut cluster, set("ops", "etcd-1")), Err(Reason::OutsideNamespace));
    run(&mut cluster, revoke("pay", 1, None)).expect("revoked");
    run(&mut cluster, set("ops", "etcd-1")).expect("set");
}

#[test]
fn patterns_of_all_profiles_are_limited() {
    let mut cluster = cluster();
    let mut set = |number: usize| {
        let common_names = (0..PROFILE_RULES_MAX).map(|pattern| format!("user-{number}-{pattern}")).collect();
        let name = CertificateProfileName::parse(&format!("p{number}")).expect("valid name");
        let spec = Box::new(Profile { common_names, ..Profile::default() });
        run(&mut cluster, CertificateProfileCommand::Set { namespace: ns("pay"), name, issuer: corp(), spec }).map(drop)
    };
    let full = PROFILE_PATTERNS_MAX / PROFILE_RULES_MAX;
    assert_eq!((0..full).try_for_each(&mut set), Ok(()));
    assert_eq!((set(full), set(0)), (Err(Reason::LimitExceeded), Ok(())));
}

#[test]
fn hsm_key_needs_an_unused_label_with_the_prefix() {
    let mut cluster = Cluster::initialized();
    run(&mut cluster, create_issuer(1, Some(chain(900)))).expect("creates");
    let mut renew_in_hsm = |id, label: Option<&str>| {
        let key = Box::new(CertificateIssuerKey { hsm_key: label.map(str::to_owned), ..*key(id) });
        run(&mut cluster, CertificateIssuerCommand::Renew { name: corp(), key, chain: Some(chain(900)) }).map(drop)
    };
    assert_eq!(renew_in_hsm(2, Some("chancery-corp")), Ok(()));
    for label in [None, Some("chancery-corp"), Some("company-root"), Some("chancery-a b")] {
        assert_eq!(renew_in_hsm(3, label), Err(Reason::InvalidArgument), "{label:?}");
    }
    assert_eq!(renew_in_hsm(3, Some("chancery-corp-2")), Ok(()));
}

#[test]
fn names_of_a_subordinate_ca_stay_in_its_namespace() {
    let mut cluster = cluster();
    let mesh = CertificateProfileName::parse("mesh").expect("valid name");
    let set = |namespace: &str, spec: Profile| CertificateProfileCommand::Set {
        namespace: ns(namespace),
        name: mesh.clone(),
        issuer: corp(),
        spec: Box::new(spec),
    };
    let ca = |suffix: &str, domain: &str| Profile {
        dns_suffixes: vec![DnsName::parse(suffix).expect("valid name")],
        ip_ranges: vec![IpRange::parse("10.1.0.0/16").expect("valid range")],
        uris: vec![format!("spiffe://{domain}/*")],
        usages: vec![Usage::Server, Usage::Client],
        caller: Some(ca::Template::parse("operators/root").expect("valid template")),
        subordinate: Some(SubordinateCa { path_length: 0, for_issuer: None, allow_any_common_name: false }),
        ..Profile::default()
    };
    // These have the suffix of `ops`, and the cluster's trust domain.
    for (suffix, domain) in
        [("example.org", "mesh.test"), ("mesh.example.org", "example.org"), ("mesh.example.org", "org")]
    {
        assert_eq!(
            run(&mut cluster, set("pay", ca(suffix, domain))),
            Err(Reason::OutsideNamespace),
            "{suffix} {domain}"
        );
    }
    let granted = ca("mesh.example.org", "mesh.test");
    run(&mut cluster, set("pay", granted.clone())).expect("set");

    let revision = cluster.state.certificate_profile(&ns("pay"), &mesh).expect("exists").revision;
    let create = |revision| CertificateCommand::CreateSubordinate {
        namespace: ns("pay"),
        profile: mesh.clone(),
        revision,
        certificate: Box::new(signed(1, "CN=pay mesh CA", 30)),
        chain: None,
    };
    assert_eq!(run(&mut cluster, create(Revision(1))), Err(Reason::Conflict));
    run(&mut cluster, create(revision)).expect("issued");
    run(&mut cluster, revoke("pay", 1, None)).expect("revoked");

    let range = IpRange::parse("10.1.2.0/24").expect("valid range");
    let later_grants: [Command; 6] = [
        create_namespace("hr", 10, "hr.mesh.example.org").into(),
        NamespaceCommand::Update { name: ns("pay"), settings: grant("pay.example.org") }.into(),
        set("ops", Profile { ip_ranges: vec![range], ..Profile::default() }).into(),
        set("ops", Profile { uris: vec!["spiffe://mesh.test/ops/*".to_owned()], ..Profile::default() }).into(),
        set("ops", Profile { common_names: vec!["billing".to_owned()], ..Profile::default() }).into(),
        set("ops", Profile { short_names: vec!["db".to_owned()], ..Profile::default() }).into(),
    ];
    for command in later_grants.clone() {
        assert_eq!(run(&mut cluster, command.clone()), Err(Reason::OutsideNamespace), "{command:?}");
    }
    // The root can be shared only if an admin accepts that the CA can write any common name.
    let subordinate = Some(SubordinateCa { path_length: 0, for_issuer: None, allow_any_common_name: true });
    run(&mut cluster, set("pay", Profile { subordinate, ..granted.clone() })).expect("set");
    let results = later_grants.clone().map(|command| run(&mut cluster, command).is_ok());
    assert_eq!(results, [false, false, false, false, true, true]);
    assert_eq!(run(&mut cluster, set("pay", granted.clone())), Err(Reason::OutsideNamespace));
    let delete = CertificateProfileCommand::Delete { namespace: ns("pay"), name: mesh.clone() };
    for release in [set("pay", Profile { uris: Vec::new(), ..granted }), delete.clone()] {
        assert_eq!(run(&mut cluster, release), Err(Reason::PreconditionFailed));
    }
    cluster.advance_to(day(31));
    run(&mut cluster, delete).expect("deleted");
    for command in later_grants {
        run(&mut cluster, command).expect("granted");
    }
    assert_eq!(cluster.state.check(), Ok(()));
}
