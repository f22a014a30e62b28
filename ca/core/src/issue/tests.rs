//! Snapshot tests of the certificate profiles, and verification of issued certificates with OpenSSL.

use std::fmt::Write as _;
use std::process::Command;

use expect_test::{Expect, expect};
use rcgen::{CertificateParams, DnType, DnValue};
use types::Revision;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::*;
use crate::limits::SVID_TTL_DEFAULT;
use crate::testkit::{NOW, START, TestCa, dns, requested_key, serial, sole_identity};
use crate::{Entry, EntrySpec, Parent, RcgenKey, Selector, Step};

#[test]
fn p18_p21_p22_p23_p24_svid_profile() {
    let test_ca = TestCa::new("example.org");
    let entry = test_ca.entry(&["api.pay.example", "pay.example"], SVID_TTL_DEFAULT);
    let workload = P256Signer::generate();
    let issued = issue_svid(&test_ca, &entry, &workload, NOW).expect("issues");
    check_profile(
        issued.certificate.der(),
        expect![[r#"
        issuer: O=Chancery, CN=node-1 authority, serialNumber=(key id)
        subject: CN=api.pay.example
        serial: 20 bytes
        validity: -60 s to 3600 s from now
        authority key id: 20 bytes
        alternative names: URI(spiffe://example.org/ns/pay/api), DNSName(api.pay.example), DNSName(pay.example)
        key usage: Digital Signature (critical)
        extended key usage: server true, client true
        subject key id: 20 bytes
        basic constraints: CA false, path length None (critical)
    "#]],
    );
    assert_eq!((issued.not_before, issued.not_after), (Time(NOW.0 - 60_000), Time(NOW.0 + 3_600_000)));
}

#[test]
fn svid_without_common_name_has_empty_subject() {
    let test_ca = TestCa::new("example.org");
    let key = &requested_key(&P256Signer::generate());
    let too_long = format!("{}.pay.example", "a".repeat(53));
    for dns_names in [&[][..], &[too_long.as_str(), "api.pay.example"]] {
        let identity = &sole_identity(&test_ca.entry(dns_names, SVID_TTL_MAX));
        let request =
            SvidSigningRequest { identity, agent: None, grant: test_ca.grant(), key, serial: serial(), now: NOW };
        let issued = test_ca.issuer(NOW).issue_svid(&request).expect("issues");
        let parsed = ParsedCertificate::parse(issued.certificate.der()).expect("reads");
        assert_eq!(parsed.subject, der::EMPTY_NAME);
        assert!(parsed.extensions.contains(&(der::SUBJECT_ALT_NAME.to_vec(), true)));
    }
}

#[test]
fn svid_names_its_agent_and_ignores_the_csr() {
    let test_ca = TestCa::new("example.org");
    let workload = P256Signer::generate();
    let mut params = CertificateParams::default();
    let forged = DnValue::PrintableString("trusted-host".try_into().expect("printable"));
    params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 46]), forged);
    let csr = params.serialize_request(&RcgenKey::new(&workload)).expect("encodes");
    let key = &RequestedKey::from_csr(csr.der()).expect("valid CSR");
    let host = AgentName::parse("host-1").expect("valid name");
    for (agent, dns_names) in [(Some(&host), &[][..]), (Some(&host), &["api.pay.example"]), (None, &[])] {
        let identity = &sole_identity(&test_ca.entry(dns_names, SVID_TTL_DEFAULT));
        let request = SvidSigningRequest { identity, agent, grant: test_ca.grant(), key, serial: serial(), now: NOW };
        let issued = test_ca.issuer(NOW).issue_svid(&request).expect("issues");
        assert_eq!(delivering_agent(issued.certificate.der()).as_ref(), agent);
        let parsed = ParsedCertificate::parse(issued.certificate.der()).expect("reads");
        assert!(parsed.extensions.contains(&(der::SUBJECT_ALT_NAME.to_vec(), agent.is_none())));
    }
}

#[test]
fn p13_p19_p91_authority_profile() {
    check_profile(
        &TestCa::new("example.org").authority.certificate,
        expect![[r#"
        issuer: O=Chancery, CN=node-1 authority, serialNumber=(key id)
        subject: O=Chancery, CN=node-1 authority, serialNumber=(key id)
        serial: 20 bytes
        validity: -60 s to 604800 s from now
        authority key id: 20 bytes
        alternative names: URI(spiffe://example.org)
        key usage: Key Cert Sign, CRL Sign (critical)
        subject key id: 20 bytes
        basic constraints: CA true, path length Some(0) (critical)
    "#]],
    );
}

#[test]
fn node_profile() {
    let test_ca = TestCa::new("example.org");
    let identity = P256Signer::generate();
    let dns_names = [dns("node-1.example")];
    let addresses = [IpAddr::from([127, 0, 0, 1])];
    let issued = test_ca
        .issuer(NOW)
        .issue_node(&node_request(&requested_key(&identity), &dns_names, &addresses))
        .expect("issues");
    check_profile(
        issued.certificate.der(),
        expect![[r#"
        issuer: O=Chancery, CN=node-1 authority, serialNumber=(key id)
        subject: CN=node-1
        serial: 20 bytes
        validity: -60 s to 86400 s from now
        authority key id: 20 bytes
        alternative names: DNSName(node-1.example), IPAddress(7f:00:00:01)
        key usage: Digital Signature (critical)
        extended key usage: server true, client true
        subject key id: 20 bytes
        basic constraints: CA false, path length None (critical)
    "#]],
    );
    assert_eq!(
        crate::spki_hash_of_cert(issued.certificate.der()).expect("reads"),
        crate::spki_hash(&identity.spki_der())
    );
}

#[test]
fn node_certificate_requires_name() {
    let test_ca = TestCa::new("example.org");
    let refused = test_ca.issuer(NOW).issue_node(&node_request(&requested_key(&P256Signer::generate()), &[], &[]));
    assert!(matches!(refused, Err(IssueError::Refused(r)) if r.reason == Reason::InvalidArgument));
}

#[test]
fn issuing_requires_active_authority_and_matching_key() {
    let mut test_ca = TestCa::new("example.org");
    let new = |test_ca: &TestCa, now| Issuer::new(&test_ca.authority, &test_ca.signer, now).map(|_| ());
    let refused = |result| matches!(result, Err(IssueError::Refused(Refusal { reason: Reason::NoAuthority, .. })));
    let last = test_ca.authority.signing_deadline();
    assert!(new(&test_ca, last.before(Millis(1))).is_ok());
    assert!(refused(new(&test_ca, last)), "past the signing deadline");
    assert!(new(&test_ca, NOW.before(SVID_BACKDATE)).is_ok());
    let early = NOW.before(Millis(SVID_BACKDATE.0 + 1_000));
    assert!(refused(new(&test_ca, early)), "a certificate must not be valid before its issuer");
    let other = P256Signer::generate();
    assert!(matches!(Issuer::new(&test_ca.authority, &other, NOW), Err(IssueError::Internal(CaError::KeyMismatch))));
    let mut drained = test_ca.authority.clone();
    drained.advance(Step::Drain, START, 2).expect("drains");
    assert!(refused(test_ca.issuer(NOW).check(&drained, NOW)), "a cached issuer also stops signing");
    test_ca.authority = drained;
    assert!(refused(new(&test_ca, NOW)));
}

#[test]
fn invariant_8_longest_svid_expires_before_issuer() {
    let test_ca = TestCa::new("example.org");
    let entry = test_ca.entry(&[], SVID_TTL_MAX);
    let last = test_ca.authority.signing_deadline().before(Millis(1));
    let issued = issue_svid(&test_ca, &entry, &P256Signer::generate(), last).expect("issues");
    assert!(issued.not_after <= test_ca.authority.not_after);
    assert!(issued.not_after.since(last) > Millis(SVID_TTL_MAX.0 - 1_000), "the SVID gets its full TTL");
    assert_eq!(SVID_TTL_MAX.0, AUTHORITY_LIFETIME.0 / 6);
}

#[test]
fn invariant_8_svid_never_outlives_entry() {
    let test_ca = TestCa::new("example.org");
    let entry = test_ca.entry(&[], SVID_TTL_DEFAULT);
    let issue_expiring_at = |expires| {
        let spec = EntrySpec { expires: Some(expires), ..entry.spec().clone() };
        let entry = Entry::new(spec, test_ca.grant(), START, Revision(1)).expect("valid entry");
        issue_svid(&test_ca, &entry, &P256Signer::generate(), NOW)
    };
    let issued = issue_expiring_at(NOW.after(Millis(90_500))).expect("issues");
    assert_eq!(issued.not_after.since(NOW), Millis::from_secs(90), "expiry is rounded down to whole seconds");
    let refused = issue_expiring_at(NOW.after(Millis(1)));
    assert!(
        matches!(refused, Err(IssueError::Refused(r)) if r.reason == Reason::NotFound),
        "less than a second is left"
    );
}

#[test]
fn invariant_13_revoked_grant_applies_immediately() {
    let mut test_ca = TestCa::new("example.org");
    let entry = test_ca.entry(&["api.pay.example"], SVID_TTL_DEFAULT);
    test_ca.suffixes.clear();
    let refused = issue_svid(&test_ca, &entry, &P256Signer::generate(), NOW);
    assert!(matches!(refused, Err(IssueError::Refused(r)) if r.reason == Reason::OutsideNamespace));
}

#[test]
fn invariant_13_svid_has_only_an_id_of_its_namespace() {
    let test_ca = TestCa::new("example.org");
    let key = &requested_key(&P256Signer::generate());
    let own = sole_identity(&test_ca.entry(&[], SVID_TTL_DEFAULT));
    for outside in [
        "spiffe://example.org",
        "spiffe://example.org/ns/other/api",
        "spiffe://example.org/ns/pay",
        "spiffe://example.org/chancery/node/1",
        "spiffe://other.org/ns/pay/api",
    ] {
        let identity = &Identity { spiffe_id: SpiffeId::parse(outside).expect("valid SPIFFE ID"), ..own.clone() };
        let request =
            SvidSigningRequest { identity, agent: None, grant: test_ca.grant(), key, serial: serial(), now: NOW };
        assert!(test_ca.issuer(NOW).issue_svid(&request).is_err(), "{outside}");
    }
}

#[test]
fn p12_longest_id_is_not_truncated() {
    let test_ca = TestCa::new("example.org");
    let path = format!("/ns/pay/{}", "a".repeat(2_048 - "spiffe://example.org/ns/pay/".len()));
    let id = test_ca.trust_domain.workload(&path).expect("valid SPIFFE ID");
    let spec = EntrySpec::new(&id, Parent::AnyAgent, [Selector::UnixUid(0).into()]);
    let entry = Entry::new(spec, test_ca.grant(), START, Revision(1)).expect("valid entry");
    let issued = issue_svid(&test_ca, &entry, &P256Signer::generate(), NOW).expect("issues");
    let chain = [issued.certificate.der().into()];
    let id = crate::verify_peer(&chain, &test_ca.bundle().into(), NOW).expect("verifies");
    assert_eq!(id.to_string().len(), 2_048);
}

#[test]
#[ignore = "needs openssl"]
fn openssl_verifies_issued_certificates() {
    let test_ca = TestCa::new("example.org");
    let issued = test_ca.issue(&P256Signer::generate());
    let identity = P256Signer::generate();
    let addresses = [IpAddr::from([127, 0, 0, 1])];
    let node = test_ca
        .issuer(NOW)
        .issue_node(&node_request(&requested_key(&identity), &[dns("localhost")], &addresses))
        .expect("issues");
    let dir = tempfile::tempdir().expect("temp directory is created");
    let write = |name: &str, der: &[u8]| {
        let path = dir.path().join(name);
        std::fs::write(&path, crate::bundle::certificate_pem(der)).expect("writes");
        path
    };
    let root = write("root.pem", &test_ca.authority.certificate);
    for (name, der) in [("svid.pem", issued.certificate.der()), ("node.pem", node.certificate.der())] {
        for purpose in ["sslserver", "sslclient"] {
            let leaf = write(name, der);
            let mut openssl = Command::new("openssl");
            openssl.args(["verify", "-x509_strict", "-check_ss_sig", "-purpose", purpose, "-attime"]);
            openssl.arg(NOW.as_unix_seconds().to_string()).arg("-CAfile").arg(&root).arg(leaf);
            let output = openssl.output().expect("openssl should be installed");
            assert!(output.status.success(), "{name} {purpose}: {}", String::from_utf8_lossy(&output.stderr));
        }
    }
}

fn issue_svid(
    test_ca: &TestCa,
    entry: &Entry,
    workload: &P256Signer,
    now: Time,
) -> Result<IssuedCertificate, IssueError> {
    let key = &requested_key(workload);
    let identity = &sole_identity(entry);
    let request = SvidSigningRequest { identity, agent: None, grant: test_ca.grant(), key, serial: serial(), now };
    Issuer::new(&test_ca.authority, &test_ca.signer, now)?.issue_svid(&request)
}

fn node_request<'a>(
    key: &'a RequestedKey,
    dns_names: &'a [DnsName],
    addresses: &'a [IpAddr],
) -> NodeSigningRequest<'a> {
    let ttl = Millis::from_hours(24);
    NodeSigningRequest { node: NodeId(1), key, dns_names, addresses, spiffe_id: None, ttl, serial: serial(), now: NOW }
}

#[test]
fn p53_bundle_endpoint_svid_has_reserved_id() {
    let test_ca = TestCa::new("example.org");
    let signer = P256Signer::generate();
    let names = [dns("node-1.example.org")];
    let id = endpoint_id(&test_ca.trust_domain).expect("valid SPIFFE ID");
    let key = requested_key(&signer);
    let request = NodeSigningRequest { spiffe_id: Some(&id), ..node_request(&key, &names, &[]) };
    let issued = test_ca.issuer(NOW).issue_node(&request).expect("issues");
    let chain = [rustls::pki_types::CertificateDer::from(issued.certificate.der())];
    let verified = crate::verify_peer(&chain, &crate::Bundles::from(test_ca.bundle()), NOW);
    assert_eq!(verified.as_ref(), Ok(&id));
    let workload = test_ca.id();
    let request = NodeSigningRequest { spiffe_id: Some(&workload), ..request };
    assert!(test_ca.issuer(NOW).issue_node(&request).is_err(), "a node cannot get a workload's ID");
}

/// Compares a text description of the certificate with a snapshot. Keys, serial numbers and signatures are omitted.
fn check_profile(der: &[u8], expected: Expect) {
    let (_, certificate) = X509Certificate::from_der(der).expect("parses");
    let seconds = i64::try_from(NOW.as_unix_seconds()).expect("fits");
    let key_id = certificate.issuer().to_string();
    let key_id = key_id.rsplit('=').next().expect("issuer has a serialNumber");
    let mut text = String::new();
    let mut line = |content: String| writeln!(text, "{}", content.replace(key_id, "(key id)")).expect("writes");
    line(format!("issuer: {}", certificate.issuer()));
    line(format!("subject: {}", certificate.subject()));
    line(format!("serial: {} bytes", certificate.tbs_certificate.raw_serial().len()));
    let validity = certificate.validity();
    let from = validity.not_before.timestamp() - seconds;
    let until = validity.not_after.timestamp() - seconds;
    line(format!("validity: {from} s to {until} s from now"));
    for extension in certificate.extensions() {
        let critical = if extension.critical { " (critical)" } else { "" };
        line(format!("{}{critical}", describe_extension(extension.parsed_extension())));
    }
    expected.assert_eq(&text);
}

fn describe_extension(extension: &ParsedExtension<'_>) -> String {
    match extension {
        ParsedExtension::SubjectAlternativeName(names) => {
            let names: Vec<_> = names.general_names.iter().map(GeneralName::to_string).collect();
            format!("alternative names: {}", names.join(", "))
        }
        ParsedExtension::KeyUsage(usage) => format!("key usage: {usage}"),
        ParsedExtension::ExtendedKeyUsage(usage) => {
            format!("extended key usage: server {}, client {}", usage.server_auth, usage.client_auth)
        }
        ParsedExtension::BasicConstraints(basic) => {
            format!("basic constraints: CA {}, path length {:?}", basic.ca, basic.path_len_constraint)
        }
        ParsedExtension::SubjectKeyIdentifier(id) => format!("subject key id: {} bytes", id.0.len()),
        ParsedExtension::AuthorityKeyIdentifier(id) => {
            format!("authority key id: {} bytes", id.key_identifier.as_ref().map_or(0, |id| id.0.len()))
        }
        other => format!("{other:?}"),
    }
}
