//! Tests of chains, names and issuance on company hierarchies that OpenSSL made (`tests/fixtures/pki/generate.sh`).

use crypto::pki_file;
use types::limits::{LEAF_TTL_MAX, SVID_BACKDATE};
use types::{Millis, Reason, Refusal, Time};
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use super::*;
use crate::parsed::ParsedCertificate;
use crate::{CaError, DnsName, IssueError, RequestedKey, Serial};

/// 2030-01-01.
const NOW: Time = Time(1_893_456_000_000);
const CONSTRAINED: &str = "constrained constrained-policy root";

#[test]
fn chain_is_built_from_any_order_and_format() {
    let expected = ["issuer", "policy", "root"].map(certificate);
    let inputs = [
        files("root issuer ec-root policy issuer"),
        vec![files("policy root issuer").concat()],
        expected.to_vec(),
        vec![fixture("pki/chain.p7b")],
        vec![der::to_pem("PKCS7", &fixture("pki/chain.p7b")).into_bytes()],
        // An expired certificate for the same key, and one that expires sooner, are ignored.
        files("bad-expired short issuer policy root"),
    ];
    for input in inputs {
        let chain = Chain::validate(&input, issuer_key().spki_der(), NOW).expect("valid chain");
        assert_eq!(chain.certificates(), expected);
        assert_eq!(chain.intermediates(), &expected[..2]);
        assert_eq!(chain.not_after(), inspect(&expected[1]).expect("parses").not_after);
    }
    for accepted in ["pss root", "under-sha1-root sha1-root", "server-only root"] {
        assert_eq!(chain(accepted).certificates().len(), 2);
    }
}

#[test]
fn bad_chains_are_rejected_with_the_reason() {
    let cases = [
        ("rsa-issuer ec-root", "none of the certificates is for this issuer's key"),
        ("issuer root", "Example Policy CA`, which issued"),
        ("issuer policy", "Example Root CA`, which issued"),
        ("bad-not-ca root", "is not a CA certificate"),
        ("bad-no-cert-sign root", "lacks the key usage keyCertSign"),
        ("bad-no-crl-sign root", "lacks the key usage cRLSign"),
        ("bad-no-key-id root", "subject key identifier"),
        ("bad-expired root", "expired at 2025"),
        ("bad-future root", "is not valid until 2040"),
        ("bad-sha1 root", "weak or unsupported signature algorithm"),
        ("bad-weak-root weak-root", "Weak Root` has a weak or unsupported key"),
        ("bad-usage root", "neither serverAuth nor clientAuth"),
        ("bad-critical root", "unknown critical extension 1.2.3.4"),
        ("bad-policy root", "requires a certificate policy"),
        ("bad-path-length last-policy root", "Last CA` has path length 0"),
        ("bad-no-names constrained-policy root", "allow no DNS name or IP address"),
        ("bad-directory directory-policy root", "violates the name constraints"),
    ];
    for (names, reason) in cases {
        let refusal = Chain::validate(&files(names), issuer_key().spki_der(), NOW).expect_err(names);
        assert!(refusal.message.contains(reason), "{names}: {refusal}");
    }
}

#[test]
fn every_signature_in_a_chain_is_verified() {
    for index in 0..3 {
        let mut certificates = ["issuer", "policy", "root"].map(certificate);
        *certificates[index].last_mut().expect("not empty") ^= 1;
        let refusal = Chain::validate(&certificates, issuer_key().spki_der(), NOW).expect_err("broken signature");
        assert!(refusal.message.contains("does not match"), "{index}: {refusal}");
    }
}

#[test]
fn replacement_chain_keeps_the_subject() {
    let current = chain("short policy root");
    assert_eq!(chain("issuer policy root").check_replaces(&current), Ok(()));
    assert!(chain("renamed root").check_replaces(&current).is_err());
}

#[test]
fn name_constraints_of_the_whole_chain_apply() {
    let chain = chain(CONSTRAINED);
    let allowed = names("example.org db.example.org *.db.example.org a.example.net *.example.net 10.1.2.3");
    assert_eq!(chain.check_names(&allowed), Ok(()));
    let forbidden = "example.com badexample.org example.net hr.example.org a.hr.example.org *.hr.example.org \
                     *.example.org 10.9.0.1 192.168.0.1 fd00::1";
    for name in forbidden.split(' ') {
        assert!(chain.check_names(&names(name)).is_err(), "{name}");
        assert!(sign(&chain, name, None).is_err(), "{name}");
    }
}

#[test]
fn profile_must_fit_the_chain() {
    let fits = |suffix: &str, range: &str| {
        let profile =
            Profile { dns_suffixes: domains(suffix), ip_ranges: vec![range.parse().expect("range")], ..profile() };
        chain(CONSTRAINED).check_profile(&profile).is_ok()
    };
    assert!(fits("example.org example.net", "10.0.0.0/8"));
    assert!(!fits("org", "10.0.0.0/8") && !fits("hr.example.org", "10.0.0.0/8"));
    assert!(!fits("example.org", "10.9.1.0/24") && !fits("example.org", "0.0.0.0/1"));
    assert!(fits("example.org", "0.0.0.0/0"));

    let server_only = chain("server-only root");
    assert_eq!(server_only.check_profile(&profile()), Ok(()));
    assert!(server_only.check_profile(&Profile { usages: Usage::ALL.to_vec(), ..profile() }).is_err());
}

#[test]
fn profile_limits_names_and_keys() {
    let strict = Profile { dns_suffixes: domains("pay.example"), ..Profile::default() };
    assert_eq!(strict.validate().and(strict.check_names(&names("pay.example a.b.pay.example"))), Ok(()));
    for refused in ["", "repay.example", "*.pay.example", "10.0.0.1", "pay.example pay.example"] {
        assert!(strict.check_names(&names(refused)).is_err(), "{refused}");
    }
    assert!(
        strict.check_key(&requested_key("rsa2048")).is_ok() && strict.check_key(&requested_key("ed25519")).is_err()
    );
    let invalid = [
        Profile::default(),
        Profile { usages: Vec::new(), ..profile() },
        Profile { usages: vec![Usage::Server; 2], ..profile() },
        Profile { max_ttl: Millis::from_days(399), ..profile() },
        Profile { max_ttl: Millis::from_days(30), ..profile() },
    ];
    assert!(invalid.iter().all(|profile| profile.validate().is_err()));
}

#[test]
fn scope_excludes_other_namespaces_and_nodes() {
    let scope = NameScope {
        granted: domains("example.org own.hr.example.org localhost"),
        foreign: domains("hr.example.org org"),
        granted_ranges: ["10.0.0.0/8", "10.1.1.0/24"].map(|range| range.parse().expect("range")).to_vec(),
        foreign_ranges: ["10.1.0.0/16", "192.0.2.0/24"].map(|range| range.parse().expect("range")).to_vec(),
        reserved: ["Node.infra.example.org.", "10.0.0.1", "[::1]"].map(str::to_owned).to_vec(),
    };
    assert_eq!(scope.check(&names("example.org *.db.example.org *.own.hr.example.org 10.0.0.2")), Ok(()));
    assert_eq!(scope.check(&names("10.1.1.1 198.51.100.1")), Ok(()));
    let cases = [
        ("10.1.0.1 ::ffff:10.1.0.1 192.0.2.1", Reason::OutsideNamespace),
        ("other.org hr.example.org a.hr.example.org *.hr.example.org *.example.org", Reason::OutsideNamespace),
        ("node.infra.example.org *.infra.example.org 10.0.0.1 ::ffff:10.0.0.1 ::1 localhost", Reason::PermissionDenied),
    ];
    for (refused, reason) in cases {
        for name in refused.split(' ') {
            assert_eq!(scope.check(&names(name)).map_err(|refusal| refusal.reason), Err(reason), "{name}");
        }
    }
}

#[test]
fn malformed_names_and_subjects_are_refused() {
    for name in
        ["*", "*.org", "*.*.example.org", "a*.example.org", "a.*.org", "example.org..", "*.org.", "spiffe://a/b"]
    {
        assert!(CertificateName::parse(name).is_err(), "{name}");
    }
    assert!(IpRange::parse("10.0.0.1/8").is_err());
    for subject in ["", "O=Example", "CN=", "CN=a,b", "CN=a,C=USA", "CN=a,UID=1", "CN=a\nb", "CN=a,DC=b.c"] {
        assert!(Subject::parse(subject).is_err(), "{subject}");
    }
    let subject = Subject::parse(r"cn=Issuing CA, O=Example\, Inc.").expect("valid subject");
    assert_eq!(subject.to_string(), r"CN=Issuing CA,O=Example\, Inc.");
}

#[test]
fn request_yields_only_supported_names() {
    let parse = |path: &str| CertificateRequest::from_csr(&pki_file::certificate_request(&fixture(path)).expect(path));
    let request = parse("pki/names.csr").expect("valid CSR");
    assert_eq!(request.names, names("db.example.org *.example.org 10.0.0.1"));
    assert_eq!(request.common_name, names("www.example.org").pop());
    let mut forged = pki_file::certificate_request(&fixture("pki/names.csr")).expect("a CSR");
    *forged.last_mut().expect("a signature") ^= 1;
    assert!(CertificateRequest::from_csr(&forged).is_err());
    assert_eq!(CertificateRequest::unverified_names(&forged).expect("valid names"), request.names);
    assert_eq!(parse("openssl/rsa2048.csr").expect("valid CSR").names, names("db.example.org"));
    let cases = [
        ("uri", "spiffe://"),
        ("email", "email address"),
        ("address-as-dns", "invalid DNS name"),
        ("ca", "CA certificate"),
        ("cert-sign", "CA certificate"),
        ("common-name", "common name `a_b.example.org`"),
    ];
    for (name, reason) in cases {
        let refusal = parse(&format!("pki/bad-{name}.csr")).expect_err(name);
        assert!(refusal.message.contains(reason), "{name}: {refusal}");
    }
}

#[test]
fn request_may_have_a_final_dot_bare_base64_or_names_that_are_replaced() {
    let der = |name: &str| pki_file::certificate_request(&fixture(&format!("pki/{name}.csr"))).expect(name);
    assert_eq!(CertificateRequest::from_csr(&der("final-dot")).expect("valid CSR").names, names("db.example.org"));
    let pem = String::from_utf8(fixture("pki/names.csr")).expect("text");
    let lines: Vec<&str> = pem.lines().filter(|line| !line.starts_with('-')).collect();
    for separator in ["", "\r\n"] {
        assert_eq!(pki_file::certificate_request(lines.join(separator).as_bytes()), Ok(der("names")));
    }
    for (name, is_accepted) in [("bad-email", true), ("bad-uri", true), ("bad-common-name", true), ("bad-ca", false)] {
        let request = CertificateRequest::with_names(&der(name), names("a.example.org"));
        assert_eq!(request.ok().map(|request| request.names), is_accepted.then(|| names("a.example.org")), "{name}");
    }
}

#[test]
fn pss_key_is_certified_only_for_signatures() {
    let (profile, key, names) = (&profile(), &requested_key("pss-key"), &names("db.example.org"));
    let request = LeafRequest { profile, key, names, ttl: None, serial: serial(1), urls: None, now: NOW };
    let leaf = issue(&issuer_key(), &chain("issuer policy root"), &request).expect("issues");
    let parsed = ParsedCertificate::parse(&leaf.der).expect("DER");
    assert_eq!(parsed.spki, key.spki_der());
    assert_eq!(parsed.key_usage.map(|usage| usage.bits), Some(crate::parsed::usage::DIGITAL_SIGNATURE));
}

#[test]
fn leaf_copies_the_issuers_subject_and_key_identifier() {
    let issuer = chain("issuer policy root");
    let leaf = sign(&issuer, "10.0.0.1 db.example.org", None).expect("issues");
    let [parsed, ca] =
        [leaf.der.as_slice(), issuer.certificate()].map(|der| ParsedCertificate::parse(der).expect("DER"));
    assert_eq!((parsed.issuer, parsed.authority_key_id), (ca.subject, ca.subject_key_id));
    assert_eq!(inspect(&leaf.der).expect("parses").subject, "CN=db.example.org");

    assert!(issuer.has_issued(&leaf.der) && !chain("renamed root").has_issued(&leaf.der));
    let mut forged = leaf.der;
    *forged.last_mut().expect("not empty") ^= 1;
    assert!(!issuer.has_issued(&forged));
}

#[test]
fn profile_adds_its_attributes_to_the_subject() {
    let subject_of = |issuer: &str, subject: &str, wanted: &str| {
        let profile = &Profile { subject: Profile::parse_subject(subject).ok()?, ..profile() };
        let (key, names) = (&requested_key("rsa2048"), &names(wanted));
        let request = LeafRequest { profile, key, names, ttl: None, serial: serial(1), urls: None, now: NOW };
        Some(inspect(&issue(&issuer_key(), &chain(issuer), &request).ok()?.der).expect("parses").subject)
    };
    let (plain, directory) = ("issuer policy root", "directory directory-policy root");
    for (issuer, subject, name, expected) in [
        (plain, "ou=Pay, O=Example", "db.example.org", Some("O=Example, OU=Pay, CN=db.example.org")),
        (plain, "O=Example", "10.0.0.1", Some("O=Example")),
        (plain, "CN=root,O=Example", "db.example.org", None),
        (directory, "O=Other", "db.example.org", None),
    ] {
        assert_eq!(subject_of(issuer, subject, name).as_deref(), expected, "{subject}");
    }
}

#[test]
fn subject_is_empty_if_no_common_name_is_possible() {
    let long = format!("{}.example.org", "a".repeat(60));
    let (plain, directory) = (chain("issuer policy root"), chain("directory directory-policy root"));
    for (chain, name) in [(&plain, long.as_str()), (&plain, "10.0.0.1"), (&directory, "db.example.org")] {
        let parsed = ParsedCertificate::parse(&sign(chain, name, None).expect(name).der).expect(name);
        assert!(parsed.subject_is_empty && parsed.alt_names.expect(name).critical, "{name}");
    }
}

#[test]
fn lifetime_is_limited_by_the_profile_and_the_chain() {
    let (long, short) = (chain("issuer policy root"), chain("short policy root"));
    let default = sign(&long, "example.org", None).expect("issues");
    assert_eq!((default.not_before, default.not_after), (NOW.before(SVID_BACKDATE), NOW.after(Millis::from_days(90))));
    let brief = Millis::from_secs(30);
    assert_eq!(sign(&long, "example.org", Some(brief)).expect("issues").not_after, NOW.after(brief));
    let longest = sign(&long, "example.org", Some(LEAF_TTL_MAX)).expect("issues");
    assert_eq!(longest.not_after.after(Millis::from_secs(1)).since(longest.not_before), LEAF_TTL_MAX);
    let reason = |chain: &Chain, days: u64| {
        sign(chain, "example.org", Some(Millis::from_days(days))).err().map(|refusal| refusal.reason)
    };
    assert_eq!(reason(&long, 399), Some(Reason::InvalidArgument));

    assert_eq!(sign(&short, "example.org", None).expect("issues").not_after, short.not_after());
    assert_eq!((reason(&short, 31), reason(&short, 32)), (None, Some(Reason::PreconditionFailed)));
}

#[test]
fn generated_keys_make_valid_requests_and_roots() {
    let subject = Subject::parse("CN=Example CA,DC=example,DC=org").expect("valid subject");
    for key_type in [IssuerKeyType::EcdsaP256, IssuerKeyType::EcdsaP384, IssuerKeyType::Rsa2048] {
        let key = IssuerKey::generate(key_type).expect("generates");
        let key = IssuerKey::from_pkcs8(key_type, key.pkcs8().expose()).expect("loads");
        let csr = key.certificate_request(&subject).expect("signs");
        assert_eq!(RequestedKey::from_csr(&csr).expect("valid CSR").spki_der(), key.spki_der());
        assert!(CertificateRequest::from_csr(&csr).expect_err("asks for a CA").message.contains("CA certificate"));
        let root = key.self_signed(&subject, serial(1), Millis::from_days(3_650), NOW).expect("signs");
        assert_eq!(root.subject(), "DC=org, DC=example, CN=Example CA");
        assert!(!root.has_issued(root.certificate()));
    }
}

#[test]
fn crl_lists_serials_and_reasons() {
    let entry = |byte, reason| RevokedCertificate { serial: serial(byte), revoked_at: NOW, reason };
    let revoked = vec![entry(1, RevocationReason::Unspecified), entry(2, RevocationReason::KeyCompromise)];
    let contents = CrlContents { number: 1 << 127, this_update: NOW, next_update: NOW.after(LEAF_TTL_MAX), revoked };
    let chain = chain("issuer policy root");
    let der = sign_crl(&issuer_key(), &chain, &contents).expect("signs");
    let (_, crl) = CertificateRevocationList::from_der(&der).expect("parses");
    assert_eq!(crl.crl_number().map(ToString::to_string), Some(contents.number.to_string()));
    let entries: Vec<_> = (crl.iter_revoked_certificates())
        .map(|entry| (Serial::from_bytes(entry.raw_serial()), entry.reason_code().map(|(_, code)| code.0)))
        .collect();
    assert_eq!(entries, [(Some(serial(1)), None), (Some(serial(2)), Some(1))]);

    let other = IssuerKey::generate(IssuerKeyType::EcdsaP256).expect("generates");
    assert!(matches!(sign_crl(&other, &chain, &contents), Err(CaError::KeyMismatch)));
}

#[test]
fn imported_crl_must_be_authentic_and_current() {
    let short_serial = Serial::from_integer(&[0, 0x80]).expect("valid serial number");
    let entry = |serial, reason| RevokedCertificate { serial, revoked_at: NOW, reason };
    let revoked =
        vec![entry(short_serial, RevocationReason::Unspecified), entry(serial(2), RevocationReason::Superseded)];
    let contents = CrlContents { number: 1, this_update: NOW, next_update: NOW.after(LEAF_TTL_MAX), revoked };
    let chain = chain("issuer policy root");
    let mut der = sign_crl(&issuer_key(), &chain, &contents).expect("signs");
    for file in [der.clone(), crl_pem(&der).into_bytes()] {
        assert_eq!(read_crl(&file, &chain, NOW).as_ref(), Ok(&contents.revoked));
    }
    let problem = |file: &[u8], now| read_crl(file, &chain, now).expect_err("invalid").message;
    assert!(problem(&der, contents.next_update.after(Millis(1))).contains("expired"));
    assert!(problem(&der[..der.len() - 1], NOW).contains("not one CRL"));
    *der.last_mut().expect("a signature") ^= 1;
    assert!(problem(&der, NOW).contains("did not sign"));
}

#[test]
fn patterns_and_key_sizes_narrow_a_profile() {
    let dns_patterns = ["*.a.org", "b.org", "db-*-*x.org", "*.example"].map(str::to_owned).to_vec();
    let narrow = Profile { dns_patterns, key_types: vec![LeafKeyType::Rsa], min_key_bits: Some(2_048), ..profile() };
    assert_eq!(narrow.validate(), Ok(()));
    assert_eq!(narrow.check_names(&names("x.a.org x.y.a.org *.a.org b.org db-1-x.org db-1.2-3x.org 10.0.0.1")), Ok(()));
    for name in ["a.org", "xa.org", "x.b.org", "*.b.org", "b.org.net", "db-x.org", "x.example"] {
        assert!(narrow.check_names(&names(name)).is_err(), "{name}");
    }
    let key = requested_key("rsa2048");
    assert_eq!(narrow.check_key(&key), Ok(()));
    assert!(Profile { min_key_bits: Some(2_049), ..narrow }.check_key(&key).is_err());
    assert!(Profile { min_key_bits: Some(2_048), ..profile() }.validate().is_err(), "it has two key types");
}

#[test]
fn range_of_all_addresses_claims_none() {
    let scope = |range: &str| NameScope { foreign_ranges: vec![range.parse().expect(range)], ..NameScope::default() };
    assert_eq!(scope("0.0.0.0/0").check(&names("10.0.0.1")), Ok(()));
    assert!(scope("0.0.0.0/1").check(&names("10.0.0.1")).is_err());
}

fn fixture(path: &str) -> Vec<u8> {
    std::fs::read(format!("{}/../../tests/fixtures/{path}", env!("CARGO_MANIFEST_DIR"))).expect(path)
}

fn files(names: &str) -> Vec<Vec<u8>> {
    names.split(' ').map(|name| fixture(&format!("pki/{name}.pem"))).collect()
}

fn certificate(name: &str) -> Vec<u8> {
    pki_file::certificates(&files(name)[0]).expect(name).remove(0)
}

fn issuer_key() -> IssuerKey {
    IssuerKey::from_pkcs8(IssuerKeyType::EcdsaP256, &fixture("openssl/p256-pkcs8.der")).expect("loads")
}

fn chain(names: &str) -> Chain {
    Chain::validate(&files(names), issuer_key().spki_der(), NOW).expect(names)
}

fn requested_key(name: &str) -> RequestedKey {
    let csr = pki_file::certificate_request(&fixture(&format!("openssl/{name}.csr"))).expect(name);
    RequestedKey::from_csr(&csr).expect(name)
}

fn names(text: &str) -> Vec<CertificateName> {
    text.split_whitespace().map(|name| name.parse().expect(name)).collect()
}

fn domains(text: &str) -> Vec<DnsName> {
    text.split(' ').map(|name| name.parse().expect(name)).collect()
}

fn serial(byte: u8) -> Serial {
    Serial::from_random([byte; 32])
}

/// Returns a profile that allows every name in these tests.
fn profile() -> Profile {
    let ip_ranges = ["0.0.0.0/0", "::/0"].map(|range| IpRange::parse(range).expect(range)).to_vec();
    Profile { dns_suffixes: domains("org net com"), allow_wildcards: true, ip_ranges, ..Profile::default() }
}

fn sign(chain: &Chain, wanted: &str, ttl: Option<Millis>) -> Result<Leaf, Refusal> {
    let (profile, key, names) = (&profile(), &requested_key("rsa2048"), &names(wanted));
    let request = LeafRequest { profile, key, names, ttl, serial: serial(1), urls: None, now: NOW };
    issue(&issuer_key(), chain, &request).map_err(|error| match error {
        IssueError::Refused(refusal) => refusal,
        IssueError::Internal(error) => panic!("{error}"),
    })
}
