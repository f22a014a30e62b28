//! Tests of chains, names and issuance on company hierarchies that OpenSSL made (`tests/fixtures/pki/generate.sh`).

use crypto::pki_file;
use types::{Millis, Reason, Refusal, Time};
use x509_parser::prelude::{CertificateRevocationList, FromDer};

use super::*;
use crate::limits::{LEAF_MAX_TTL_DEFAULT, LEAF_TTL_MAX, SVID_BACKDATE};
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
fn svids_chain_to_the_root_of_an_issuer_that_certifies_their_authority() {
    let ca = crate::testkit::TestCa::new("example.org");
    let issuer = chain("pss root");
    let trust_domain = &ca.trust_domain;
    let now = crate::testkit::NOW;
    assert_eq!(issuer.check_certifies_authorities(trust_domain, now), Ok(()));
    let certified = issuer.certify_authority(&issuer_key(), &ca.authority, serial(1), None).expect("signs");
    let leaf = ca.issue(&crypto::sign::P256Signer::generate()).certificate.into_der();
    let presented = [leaf, certified, issuer.certificate().to_vec()].map(rustls::pki_types::CertificateDer::from);
    let root = crate::Bundle::empty(trust_domain.clone()).with_lasting_root(Some(issuer.root()));
    for bundle in [root.clone(), ca.bundle()] {
        assert_eq!(crate::verify_peer(&presented, &bundle.into(), now), Ok(ca.id()));
    }
    // As an external authority, the same root would keep a tainted authority valid.
    assert_eq!(root.verify_external_x509(&presented, now), None);
    assert!(issuer.has_signed(&presented[1]) && !issuer.has_signed(&presented[0]));

    let crl = empty_authority_crl(&ca.authority, &ca.signer).expect("signs");
    let own = Chain::validate(std::slice::from_ref(&ca.authority.certificate), &ca.signer.spki_der(), now);
    assert_eq!(read_crl(&crl, &own.expect("is a root"), now), Ok(Vec::new()));

    let unsuitable = [
        ("issuer policy root", "--path-length 1"),
        // The limit is that of the policy CA.
        ("short policy root", "--path-length 1"),
        ("server-only root", "both serverAuth and clientAuth"),
        ("directory directory-policy root", "name constraints"),
    ];
    for (names, reason) in unsuitable {
        let refusal = chain(names).check_certifies_authorities(trust_domain, now).expect_err(names);
        assert!(refusal.message.contains(reason), "{names}: {refusal}");
    }
    let last_week = issuer.not_after().before(Millis::from_days(6));
    assert!(issuer.check_certifies_authorities(trust_domain, last_week).is_err());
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
        Profile { max_ttl: Millis(LEAF_TTL_MAX.0 + 1), ..profile() },
        Profile { backdate: Some(Millis::from_days(31)), ..profile() },
        Profile { usage_oids: texts("1.3.6.1.5.5.7.3.9"), ..profile() },
        Profile { usage_oids: texts("1.3.6.1.5.5.7.3.09"), ..profile() },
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
        ..NameScope::default()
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
        ["*", "*.*.example.org", "a*.example.org", "a.*.org", "example.org..", "a@b@c.org", "CN=a,O=b", "CN=d*.a.org"]
    {
        assert!(CertificateName::parse(name).is_err(), "{name}");
    }
    for uri in "SPIFFE://a/b spiffe://A/b spiffe://a:1/b spiffe://a/%62 https://u@a/b https://a/b/../c".split(' ') {
        assert!(CertificateName::parse_uri(uri).is_err(), "{uri}");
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
    assert_eq!(request.common_name.as_deref(), Some("www.example.org"));
    let mut forged = pki_file::certificate_request(&fixture("pki/names.csr")).expect("a CSR");
    *forged.last_mut().expect("a signature") ^= 1;
    assert!(CertificateRequest::from_csr(&forged).is_err());
    assert_eq!(CertificateRequest::unverified_names(&forged).expect("valid names").0, request.names);
    let cases = [("address-as-dns", "invalid DNS name"), ("ca", "CA certificate"), ("cert-sign", "CA certificate")];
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
    for (name, is_accepted) in [("bad-address-as-dns", true), ("bad-ca", false)] {
        assert_eq!(CertificateRequest::leaf_key(&der(name)).is_ok(), is_accepted, "{name}");
    }
}

#[test]
fn pss_key_is_certified_only_for_signatures() {
    let profile = &profile();
    let key = &requested_key("pss-key");
    let names = &names("db.example.org");
    let request = LeafRequest { profile, key, names, ttl: None, serial: serial(1), urls: None, now: NOW };
    let leaf = issue(&issuer_key(), &chain("issuer policy root"), &request).expect("issues");
    let parsed = ParsedCertificate::parse(&leaf.der).expect("DER");
    assert_eq!(parsed.spki, key.spki_der());
    assert_eq!(parsed.key_usage, Some(crate::parsed::usage::DIGITAL_SIGNATURE));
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
        let key = &requested_key("rsa2048");
        let names = &names(wanted);
        let request = LeafRequest { profile, key, names, ttl: None, serial: serial(1), urls: None, now: NOW };
        Some(inspect(&issue(&issuer_key(), &chain(issuer), &request).ok()?.der).expect("parses").subject)
    };
    let plain = "issuer policy root";
    let directory = "directory directory-policy root";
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
    let plain = chain("issuer policy root");
    let directory = chain("directory directory-policy root");
    for (chain, name) in [(&plain, long.as_str()), (&plain, "10.0.0.1"), (&directory, "db.example.org")] {
        let parsed = ParsedCertificate::parse(&sign(chain, name, None).expect(name).der).expect(name);
        assert_eq!(parsed.subject, der::EMPTY_NAME, "{name}");
        assert!(parsed.extensions.contains(&(der::SUBJECT_ALT_NAME.to_vec(), true)), "{name}");
    }
}

#[test]
fn lifetime_is_limited_by_the_profile_and_the_chain() {
    let long = chain("issuer policy root");
    let short = chain("short policy root");
    let default = sign(&long, "example.org", None).expect("issues");
    assert_eq!((default.not_before, default.not_after), (NOW.before(SVID_BACKDATE), NOW.after(Millis::from_days(90))));
    let brief = Millis::from_secs(30);
    assert_eq!(sign(&long, "example.org", Some(brief)).expect("issues").not_after, NOW.after(brief));
    let longest = sign(&long, "example.org", Some(LEAF_MAX_TTL_DEFAULT)).expect("issues");
    assert_eq!(longest.not_after.after(Millis::from_secs(1)).since(longest.not_before), LEAF_MAX_TTL_DEFAULT);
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
        let csr = key.certificate_request(&subject, 0).expect("signs");
        assert_eq!(RequestedKey::from_csr(&csr).expect("valid CSR").spki_der(), key.spki_der());
        assert!(CertificateRequest::from_csr(&csr).expect_err("asks for a CA").message.contains("CA certificate"));
        let root = key.self_signed(&subject, 0, serial(1), Millis::from_days(3_650), NOW).expect("signs");
        assert_eq!(root.subject(), "DC=org, DC=example, CN=Example CA");
        assert!(!root.has_issued(root.certificate()));
    }
}

#[test]
fn faulty_signature_is_caught_always_if_stored_and_by_sample_if_not() {
    let other = IssuerKey::generate(IssuerKeyType::EcdsaP256).expect("generates");
    let pkcs8 = crypto::SecretBytes::from_vec(other.pkcs8().expose().to_vec());
    let spki = issuer_key().spki_der().to_vec();
    let faulty = IssuerKey::from_authenticated(IssuerKeyType::EcdsaP256, pkcs8, spki.clone());
    let faulty_hsm = IssuerKey::external(IssuerKeyType::EcdsaP256, spki, Box::new(|_| Some(vec![0; 70])));
    let chain = chain("issuer policy root");
    let key = &requested_key("p384");
    let names = &names("example.org");
    let caught = |issuer: &IssuerKey, skip_inventory, days| {
        let profile = &Profile { skip_inventory, ..profile() };
        let ttl = Some(Millis::from_days(days));
        let request = |byte| LeafRequest { profile, key, names, ttl, serial: serial(byte), urls: None, now: NOW };
        (0..32).filter(|byte| issue(issuer, &chain, &request(*byte)).is_err()).count()
    };
    assert_eq!((caught(&issuer_key(), false, 1), caught(&issuer_key(), true, 8)), (0, 0));
    assert_eq!((caught(&faulty, false, 1), caught(&faulty, true, 8), caught(&faulty_hsm, true, 1)), (32, 32, 32));
    assert_eq!(caught(&faulty, true, 1), 1);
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
fn empty_ip_constraint_excludes_only_addresses() {
    let chain = chain("empty-ip");
    sign(&chain, "www.example.org", None).expect("issued");
    for name in ["www.example.com", "10.0.0.1", "fd00::1"] {
        assert_eq!(sign(&chain, name, None).expect_err(name).reason, Reason::PermissionDenied);
    }
}

#[test]
fn ocsp_request_names_one_certificate_in_any_encoding() {
    use base64::Engine as _;
    let own = chain("issuer policy root");
    let renamed = chain("renamed root");
    for file in ["pki/ocsp-sha1.der", "pki/ocsp-sha256.der"].map(fixture) {
        let request = OcspRequest::parse(&file).expect("parses");
        assert_eq!(Some(request.serial), Serial::from_integer(&[0, 0x80]));
        assert!(request.is_for(&own) && !request.is_for(&renamed));
        let id = request.certificate_id();
        assert!(file.windows(id.len()).any(|window| window == id), "OpenSSL encodes the same CertID");
        let text = base64::engine::general_purpose::STANDARD.encode(&file);
        assert_eq!(OcspRequest::parse(text.as_bytes()), Some(request));
        assert_eq!(OcspRequest::parse(&file[..file.len() - 1]), None);
    }
    assert_eq!(OcspError::Unauthorized.to_der(), [0x30, 3, 0x0a, 1, 6]);
}

#[test]
fn largest_revocation_list_fits_in_a_message() {
    use crate::limits::{IMPORTED_CRL_ENTRIES_MAX, MESSAGE_BYTES_MAX};
    let entry =
        |byte| RevokedCertificate { serial: serial(byte), revoked_at: NOW, reason: RevocationReason::Superseded };
    let list = RevocationList::new(&[9, 1, 5].map(entry)).expect("packs");
    assert_eq!(list.entries().collect::<Vec<_>>(), [1, 5, 9].map(entry));
    assert_eq!([1, 5, 6, 10].map(|byte| list.get(&serial(byte))), [Some(entry(1)), Some(entry(5)), None, None]);
    assert_eq!(list.split(2).map(|part| part.count()).collect::<Vec<_>>(), [2, 1]);

    let one = RevocationList::new(&[entry(1)]).expect("packs").into_bytes();
    assert!(one.len() * IMPORTED_CRL_ENTRIES_MAX < MESSAGE_BYTES_MAX - 256 * 1_024);
    for invalid in [one.repeat(IMPORTED_CRL_ENTRIES_MAX + 1), one[1..].to_vec(), vec![0; one.len()]] {
        assert!(RevocationList::from_bytes(invalid).is_err());
    }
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

#[test]
fn caller_gets_only_its_own_names() {
    let caller = Some("spiffe://td/ns/pay/{service}".parse().expect("valid template"));
    let common_names = texts("{service}");
    let dns_patterns = texts("{service}.pay.org *.{service}.pay.org");
    let own = Profile { caller, common_names, dns_patterns, ..profile() };
    assert_eq!(own.validate(), Ok(()));
    let for_caller = |text: &str| own.for_caller(&types::Principal::parse(text).expect(text));
    let billing = for_caller("spiffe://td/ns/pay/billing").expect("matches");
    assert_eq!(billing.choose_names(None, Vec::new()), Ok(names("CN=billing billing.pay.org")));
    assert_eq!(billing.check_names(&names("CN=billing a.billing.pay.org")), Ok(()));
    for refused in ["CN=orders", "CN=Billing", "orders.pay.org", "billing"] {
        assert!(billing.check_names(&names(refused)).is_err(), "{refused}");
    }
    for other in ["spiffe://td/ns/hr/billing", "spiffe://td/ns/pay/a/b", "spiffe://td/ns/pay/a.billing", "operators/a"]
    {
        assert!(for_caller(other).is_err(), "{other}");
    }
    for pattern in ["{service}*", "{service}-*", "{service}_{service}", "{other}", "{service"] {
        assert!(Profile { common_names: texts(pattern), ..own.clone() }.validate().is_err(), "{pattern}");
    }
}

#[test]
fn certificate_with_the_callers_values_identifies_it() {
    let caller = types::Principal::parse("spiffe://td/ns/pay/billing_rw").expect("valid principal");
    let own = Profile {
        caller: Some("spiffe://td/ns/pay/{service}".parse().expect("valid template")),
        common_names: texts("{service} host-*"),
        dns_patterns: texts("{service}.pay.org"),
        uris: texts("https://pay.org/{service}/*"),
        skip_inventory: true,
        ..profile()
    };
    for (name, expected) in [("CN=billing_rw", true), ("https://pay.org/billing_rw/a", true), ("CN=host-1", false)] {
        assert_eq!(own.identifies(&caller, &names(name)), expected, "{name}");
    }
    assert!(own.skips_inventory(Some(Millis::from_days(1))) && !own.skips_inventory(Some(Millis::from_days(2))));
    assert!(!Profile { usages: vec![Usage::CodeSigning], ..own }.identifies(&caller, &names("CN=billing_rw")));
}

#[test]
fn uri_grants_no_other_host_or_user_name() {
    for (pattern, name, expected) in [
        ("spiffe://*.shop.org/*", "spiffe://eu.shop.org/a/b", true),
        ("spiffe://*.shop.org/*", "spiffe://pay.org/x.shop.org/y", false),
        ("spiffe://*.shop.org", "spiffe://pay.org/x.shop.org", false),
        ("https://*.shop.org/*", "https://pay.org?.shop.org/", false),
        ("spiffe://*", "spiffe://pay.org/a", true),
    ] {
        assert_eq!(matches_name(pattern, name), expected, "{pattern} {name}");
    }
    let any_uri = Profile { uris: texts("*"), usages: vec![Usage::Client], ..Profile::default() };
    let uri = CertificateName::parse_uri("system:admin").expect("valid URI");
    assert!(any_uri.check_names(&[CertificateName::Common(uri.value()), uri]).is_err());
}

#[test]
fn server_has_a_host_as_common_name_only_if_it_may_have_that_host() {
    let server = Profile { common_names: texts("*"), dns_suffixes: domains("pay.org"), ..Profile::default() };
    let client = Profile { usages: vec![Usage::Client], ..server.clone() };
    for (text, is_allowed) in [("db.pay.org", true), ("a:b.hr.org", true), ("db.hr.org", false), ("a_b.hr.org", false)]
    {
        let chosen = server.choose_names(Some(text), Vec::new()).expect(text);
        assert_eq!((server.check_names(&chosen).is_ok(), client.check_names(&chosen)), (is_allowed, Ok(())), "{text}");
    }
}

#[test]
fn leaf_has_the_chosen_names_usages_and_backdating() {
    let profile = &Profile {
        common_names: texts("system:node:*"),
        uris: texts("spiffe://cluster.local/*"),
        email_addresses: texts("*@example.org"),
        usages: vec![Usage::Client],
        usage_oids: texts("1.3.6.1.4.1.311.20.2.2"),
        key_usages: vec![KeyUsage::ContentCommitment, KeyUsage::KeyAgreement],
        backdate: Some(Millis::from_hours(2)),
        max_ttl: Millis::from_hours(1),
        ..profile()
    };
    let key = &requested_key("rsa2048");
    let names = &names("CN=system:node:a spiffe://cluster.local/a a@example.org");
    let request =
        LeafRequest { profile, key, names, ttl: Some(profile.max_ttl), serial: serial(1), urls: None, now: NOW };
    let leaf = issue(&issuer_key(), &chain("issuer policy root"), &request).expect("issues");
    let info = inspect(&leaf.der).expect("parses");
    let parsed = ParsedCertificate::parse(&leaf.der).expect("DER");
    assert_eq!((info.subject.as_str(), info.names.as_slice()), ("CN=system:node:a", &names[1..]));
    assert_eq!(parsed.key_usage, Some(1 << 1), "an RSA key cannot agree on keys");
    let smart_card = b"\x06\x0a\x2b\x06\x01\x04\x01\x82\x37\x14\x02\x02";
    assert_eq!(parsed.purposes, Some(vec![der::CLIENT_AUTH.to_vec(), smart_card.to_vec()]));
    assert_eq!(leaf.not_before, NOW.before(Millis::from_hours(2)));
    assert!(leaf.not_after > NOW.after(Millis::from_secs(3_500)), "backdating does not use up the lifetime");
}

fn texts(text: &str) -> Vec<String> {
    text.split(' ').map(str::to_owned).collect()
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
    let profile = &profile();
    let key = &requested_key("rsa2048");
    let names = &names(wanted);
    let request = LeafRequest { profile, key, names, ttl, serial: serial(1), urls: None, now: NOW };
    issue(&issuer_key(), chain, &request).map_err(|error| match error {
        IssueError::Refused(refusal) => refusal,
        IssueError::Internal(error) => panic!("{error}"),
    })
}
