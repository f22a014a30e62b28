//! Each test violates exactly one lint rule. A `pNN` prefix is the number of the SPIFFE requirement that a test covers.

use crypto::sign::P256Signer;
use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyUsagePurpose, SanType,
};
use types::limits::{SVID_BACKDATE, SVID_TTL_DEFAULT};

use super::*;
use crate::keys::RcgenKey;
use crate::testkit::{NOW, TestCa, extension, serial, sole_identity, uri, uris_der};
use crate::{generate_authority, profile};

/// Lints a valid SVID after applying `modify` to it. Returns the violated rule as the error.
fn lint_modified_svid(modify: impl FnOnce(&mut CertificateParams)) -> Result<(), &'static str> {
    let test_ca = TestCa::new("example.org");
    let workload = P256Signer::generate();
    check(&test_ca, &workload, test_ca.forge(&workload, modify))
}

fn check(test_ca: &TestCa, workload: &P256Signer, der: Vec<u8>) -> Result<(), &'static str> {
    let identity = &sole_identity(&test_ca.entry(&[], SVID_TTL_DEFAULT));
    let (spki, issuer) = (&workload.spki_der(), &test_ca.parsed_root());
    let expected =
        ExpectedSvid { spki, identity, agent: None, grant: test_ca.grant(), issuer, now: NOW, verify_signature: true };
    lint_svid(der, &expected).map(|_| ()).map_err(|failure| failure.rule)
}

/// Lints a valid authority certificate after applying `modify` to it.
fn lint_modified_authority(modify: impl FnOnce(&mut CertificateParams)) -> Result<(), &'static str> {
    let signer = P256Signer::generate();
    let key = RcgenKey::new(&signer);
    let mut params = CertificateParams::default();
    params.serial_number = Some(serial().as_bytes().to_vec().into());
    params.distinguished_name = crate::issue::authority_name(types::NodeId(1), &key.key_identifier());
    params.not_before = profile::x509_time(NOW.before(SVID_BACKDATE));
    params.not_after = profile::x509_time(NOW.after(AUTHORITY_LIFETIME));
    params.subject_alt_names = vec![uri("spiffe://example.org")];
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.key_identifier_method = KeyIdMethod::PreSpecified(key.key_identifier());
    params.use_authority_key_identifier_extension = true;
    modify(&mut params);
    let der = params.self_signed(&key).expect("encodes").der().to_vec();
    let trust_domain = TrustDomain::parse("example.org").expect("valid trust domain");
    check_authority(&der, &trust_domain).map(|_| ()).map_err(|failure| failure.rule)
}

#[test]
fn unmodified_certificates_pass() {
    assert_eq!(lint_modified_svid(|_| ()), Ok(()));
    assert_eq!(lint_modified_authority(|_| ()), Ok(()));
}

#[test]
fn p05_p11_spiffe_id_must_be_canonical() {
    assert_eq!(
        lint_modified_svid(|p| p.subject_alt_names = vec![uri("spiffe://EXAMPLE.org/ns/pay/api")]),
        Err("SPIFFE-ID §2.4")
    );
    assert_eq!(
        lint_modified_svid(|p| p.subject_alt_names = vec![uri("spiffe://example.org/ns/pay/%61pi")]),
        Err("SPIFFE-ID §2")
    );
    assert_eq!(
        lint_modified_svid(|p| p.subject_alt_names = vec![uri("https://example.org/ns/pay/api")]),
        Err("SPIFFE-ID §2")
    );
}

#[test]
fn p13_p19_authority_uri_is_trust_domain_id() {
    for invalid in ["spiffe://example.org/", "spiffe://example.org/ca", "spiffe://other.org"] {
        assert_eq!(
            lint_modified_authority(|p| p.subject_alt_names = vec![uri(invalid)]),
            Err("X509-SVID §3.1"),
            "{invalid}"
        );
    }
    assert_eq!(
        lint_modified_authority(|p| p.subject_alt_names.push(uri("spiffe://example.org"))),
        Err("X509-SVID §3.1")
    );
    assert_eq!(lint_modified_authority(|p| p.subject_alt_names.clear()), Err("X509-SVID §2"));
    let dns = SanType::DnsName("ca.example".to_owned().try_into().expect("ASCII"));
    assert_eq!(lint_modified_authority(|p| p.subject_alt_names.push(dns)), Err("identities §3"));
}

#[test]
fn p14_authority_signs_id_and_key() {
    let (test_ca, workload) = (TestCa::new("example.org"), P256Signer::generate());
    let good = test_ca.forge(&workload, |_| ());
    assert_eq!(check(&test_ca, &P256Signer::generate(), good.clone()), Err("X509-SVID §2"), "another key");
    // Another CA in the same trust domain has a different key and therefore a different issuer name. The signature is
    // checked as well.
    let other = TestCa::new("example.org");
    assert_eq!(check(&test_ca, &workload, other.forge(&workload, |_| ())), Err("RFC 5280 §4.1.2.4"));
    for index in 0..good.len() {
        let mut bad = good.clone();
        bad[index] ^= 1;
        assert!(check(&test_ca, &workload, bad).is_err(), "byte {index}");
    }
}

#[test]
fn p16_svid_has_exactly_one_uri() {
    assert_eq!(lint_modified_svid(|p| p.subject_alt_names.clear()), Err("X509-SVID §2"));
    assert_eq!(
        lint_modified_svid(|p| p.subject_alt_names.push(uri("spiffe://example.org/ns/pay/b"))),
        Err("X509-SVID §2")
    );
    assert_eq!(lint_modified_svid(|p| p.subject_alt_names.push(uri("https://example.org"))), Err("X509-SVID §2"));
}

#[test]
fn p17_workload_id_requires_path() {
    assert_eq!(lint_modified_svid(|p| p.subject_alt_names = vec![uri("spiffe://example.org")]), Err("X509-SVID §5.2"));
}

#[test]
fn subject_names_only_the_requesting_agent() {
    let name = rcgen::DnValue::PrintableString("other".try_into().expect("printable"));
    let qualifier = rcgen::DnType::CustomDnType(vec![2, 5, 4, 46]);
    assert_eq!(lint_modified_svid(|p| p.distinguished_name.push(qualifier, name)), Err("identities §4"));
}

#[test]
fn p18_empty_subject_requires_critical_san() {
    let names = uris_der(&["spiffe://example.org/ns/pay/api"]);
    let swap = |critical| {
        let names = names.clone();
        lint_modified_svid(move |p| {
            p.subject_alt_names.clear();
            p.custom_extensions.push(extension(17, critical, &names));
        })
    };
    assert_eq!(swap(true), Ok(()));
    assert_eq!(swap(false), Err("RFC 5280 §4.2.1.6"));
    assert_eq!(
        lint_modified_svid(|p| p.distinguished_name.push(rcgen::DnType::CommonName, "api")),
        Err("identities §4")
    );
}

#[test]
fn p19_authority_has_ca_constraints_and_usage() {
    assert_eq!(lint_modified_authority(|p| p.is_ca = IsCa::ExplicitNoCa), Err("X509-SVID §4.1"));
    assert_eq!(lint_modified_authority(|p| p.is_ca = IsCa::NoCa), Err("X509-SVID §4.1"));
    assert_eq!(lint_modified_authority(|p| p.is_ca = IsCa::Ca(BasicConstraints::Unconstrained)), Err("identities §3"));
    assert_eq!(lint_modified_authority(|p| p.is_ca = IsCa::Ca(BasicConstraints::Constrained(1))), Err("identities §3"));
    let only_crl = |p: &mut CertificateParams| p.key_usages = vec![KeyUsagePurpose::CrlSign];
    assert_eq!(lint_modified_authority(only_crl), Err("X509-SVID §4.3"));
    let eku = |p: &mut CertificateParams| p.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    assert_eq!(lint_modified_authority(eku), Err("identities §3"));
}

#[test]
fn p21_leaf_must_not_be_ca() {
    assert_eq!(lint_modified_svid(|p| p.is_ca = IsCa::Ca(BasicConstraints::Constrained(0))), Err("X509-SVID §4.1"));
}

#[test]
fn p22_key_usage_is_present_and_critical() {
    assert_eq!(lint_modified_svid(|p| p.key_usages.clear()), Err("X509-SVID §4.3"));
    assert_eq!(lint_modified_authority(|p| p.key_usages.clear()), Err("X509-SVID §4.3"));
    let non_critical = |bits: &'static [u8]| {
        move |p: &mut CertificateParams| {
            p.key_usages.clear();
            p.custom_extensions.push(extension(15, false, bits));
        }
    };
    assert_eq!(lint_modified_svid(non_critical(&[0x03, 0x02, 0x07, 0x80])), Err("X509-SVID §4.3"));
    assert_eq!(lint_modified_authority(non_critical(&[0x03, 0x02, 0x01, 0x06])), Err("X509-SVID §4.3"));
}

#[test]
fn p23_leaf_usage_is_digital_signature_only() {
    use KeyUsagePurpose as U;
    for extra in [U::KeyCertSign, U::CrlSign, U::KeyEncipherment, U::KeyAgreement, U::ContentCommitment] {
        assert_eq!(lint_modified_svid(|p| p.key_usages.push(extra)), Err("X509-SVID §4.3"));
    }
    assert_eq!(lint_modified_svid(|p| p.key_usages = vec![U::KeyAgreement]), Err("X509-SVID §4.3"));
}

#[test]
fn p24_leaf_has_exactly_both_tls_purposes() {
    use ExtendedKeyUsagePurpose as P;
    assert_eq!(lint_modified_svid(|p| p.extended_key_usages.clear()), Err("X509-SVID §4.4"));
    for invalid in [vec![P::ServerAuth], vec![P::ClientAuth], vec![P::ServerAuth, P::ClientAuth, P::CodeSigning]] {
        assert_eq!(lint_modified_svid(|p| p.extended_key_usages = invalid), Err("X509-SVID §4.4"));
    }
}

#[test]
fn p27_name_constraints_are_rejected() {
    let constraints = || rcgen::NameConstraints {
        permitted_subtrees: vec![rcgen::GeneralSubtree::DnsName("example.org".to_owned())],
        excluded_subtrees: Vec::new(),
    };
    assert_eq!(lint_modified_authority(|p| p.name_constraints = Some(constraints())), Err("identities §2"));
    assert_eq!(
        lint_modified_svid(|p| p.custom_extensions.push(extension(32, false, &[0x30, 0]))),
        Err("identities §2")
    );
}

#[test]
fn p91_names_and_key_ids_identify_issuer() {
    assert_eq!(lint_modified_svid(|p| p.use_authority_key_identifier_extension = false), Err("identities §2"));
    assert_eq!(
        lint_modified_svid(|p| p.key_identifier_method = KeyIdMethod::PreSpecified(vec![1; 20])),
        Err("identities §2")
    );
    assert_eq!(lint_modified_svid(|p| p.is_ca = IsCa::NoCa), Err("identities §2"), "no subject key ID");
    let without_serial_number = |p: &mut CertificateParams| {
        p.distinguished_name = rcgen::DistinguishedName::new();
        p.distinguished_name.push(rcgen::DnType::CommonName, "node-1");
    };
    assert_eq!(lint_modified_authority(without_serial_number), Err("identities §3"));
    let name = |seed: u8| {
        let trust_domain = TrustDomain::parse("example.org").expect("valid trust domain");
        let (key, serial) = (P256Signer::generate(), crate::Serial::from_random([seed; 32]));
        let certificate =
            generate_authority(types::NodeId(1), &trust_domain, &key, serial, NOW).expect("certificate is created");
        ParsedCertificate::parse(certificate.der()).expect("reads").subject
    };
    assert_ne!(name(1), name(1), "successive authorities of one node have different names");
}

#[test]
fn invariant_8_lifetime_is_capped_by_ttl_and_issuer() {
    let at = |time: Time| profile::x509_time(time);
    assert_eq!(
        lint_modified_svid(|p| p.not_after = at(NOW.after(Millis(SVID_TTL_DEFAULT.0 + 60_000)))),
        Err("invariant 8")
    );
    assert_eq!(
        lint_modified_svid(|p| p.not_after = at(NOW.after(AUTHORITY_LIFETIME).after(Millis(1_000)))),
        Err("invariant 8")
    );
    assert_eq!(lint_modified_svid(|p| p.not_before = at(NOW.before(Millis::from_hours(2)))), Err("invariant 8"));
    assert_eq!(lint_modified_svid(|p| p.not_before = at(NOW.after(Millis(1_000)))), Err("RFC 5280 §4.1.2.5"));
    assert_eq!(lint_modified_svid(|p| p.not_after = at(NOW)), Err("RFC 5280 §4.1.2.5"));
    let long = |p: &mut CertificateParams| p.not_after = at(NOW.after(Millis::from_days(8)));
    assert_eq!(lint_modified_authority(long), Err("invariant 8"));
}

#[test]
fn invariant_13_names_stay_inside_namespace() {
    for outside in [
        "spiffe://example.org/ns/other/api",
        "spiffe://example.org/ns/pay",
        "spiffe://example.org/chancery/node/1",
        "spiffe://other.org/ns/pay/api",
    ] {
        assert_eq!(lint_modified_svid(|p| p.subject_alt_names = vec![uri(outside)]), Err("invariant 13"), "{outside}");
    }
    let sibling = uri("spiffe://example.org/ns/pay/other");
    assert_eq!(
        lint_modified_svid(|p| p.subject_alt_names = vec![sibling]),
        Err("identities §4"),
        "ID is in the namespace but is not the entry's"
    );
    let name = |text: &str| SanType::DnsName(text.to_owned().try_into().expect("ASCII"));
    assert_eq!(
        lint_modified_svid(|p| p.subject_alt_names.push(name("api.pay.example"))),
        Err("identities §4"),
        "DNS name is not in the entry"
    );
    let address = SanType::IpAddress(std::net::Ipv4Addr::LOCALHOST.into());
    assert_eq!(lint_modified_svid(|p| p.subject_alt_names.push(address)), Err("identities §4"));
}

#[test]
fn serial_numbers_are_long_and_positive() {
    for invalid in [vec![1], vec![0], vec![0x7f; 15], vec![0x7f; 21]] {
        assert_eq!(lint_modified_svid(|p| p.serial_number = Some(invalid.into())), Err("RFC 5280 §4.1.2.2"));
    }
}

#[test]
fn input_must_be_exactly_one_certificate() {
    let (test_ca, workload) = (TestCa::new("example.org"), P256Signer::generate());
    let good = test_ca.forge(&workload, |_| ());
    assert_eq!(check(&test_ca, &workload, [&good[..], &good[..]].concat()), Err("RFC 5280 §4"));
    assert_eq!(check(&test_ca, &workload, Vec::new()), Err("RFC 5280 §4"));
    let twice = |p: &mut CertificateParams| p.custom_extensions.push(extension(19, true, &[0x30, 0]));
    assert_eq!(lint_modified_svid(twice), Err("RFC 5280 §4"), "duplicate basic constraints");
}
