//! Most tests encode a certificate with `rcgen`, and change one part of it. A `pNN` prefix is the number of the SPIFFE
//! requirement that a test covers.

use crypto::sign::P256Signer;
use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyUsagePurpose, SanType,
};
use types::NodeId;

use super::*;
use crate::keys::RcgenKey;
use crate::limits::SVID_TTL_DEFAULT;
use crate::testkit::{NOW, TestCa, authority_name, extension, requested_key, serial, uri, uris_der, x509_time};
use crate::{CaError, generate_authority};

const SERIAL: [u8; 20] = [0x41; 20];

/// Lints a valid SVID after applying `modify` to it. Returns the part that is wrong as the error.
fn lint_modified_svid(modify: impl FnOnce(&mut CertificateParams)) -> Result<(), &'static str> {
    let test_ca = TestCa::new("example.org");
    let workload = P256Signer::generate();
    check(&test_ca, &workload, forge(&test_ca, &workload, modify))
}

fn forge(test_ca: &TestCa, workload: &P256Signer, modify: impl FnOnce(&mut CertificateParams)) -> Vec<u8> {
    test_ca.forge(workload, |params| {
        params.serial_number = Some(SERIAL.to_vec().into());
        modify(params);
    })
}

fn check(test_ca: &TestCa, workload: &P256Signer, der: Vec<u8>) -> Result<(), &'static str> {
    let key = RequestedKey::from_spki(&workload.spki_der()).expect("valid key");
    let serial = Serial::from_bytes(&SERIAL).expect("20 bytes");
    let spec = CertificateSpec {
        names: vec![AltName::Uri(test_ca.id().to_string())],
        ..CertificateSpec::leaf(&key, serial, NOW.before(SVID_BACKDATE)..NOW.after(SVID_TTL_DEFAULT))
    };
    lint(der, &spec, Some(&test_ca.parsed_root()), true).map(drop).map_err(|failure| failure.0)
}

/// Lints a valid authority certificate after applying `modify` to it.
fn lint_modified_authority(modify: impl FnOnce(&mut CertificateParams)) -> Result<(), &'static str> {
    let signer = P256Signer::generate();
    let key = RcgenKey::new(&signer);
    let mut params = CertificateParams::default();
    params.serial_number = Some(SERIAL.to_vec().into());
    params.distinguished_name = authority_name(&key.key_identifier());
    params.not_before = x509_time(NOW.before(SVID_BACKDATE));
    params.not_after = x509_time(NOW.after(AUTHORITY_LIFETIME));
    params.subject_alt_names = vec![uri("spiffe://example.org")];
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.key_identifier_method = KeyIdMethod::PreSpecified(key.key_identifier());
    params.use_authority_key_identifier_extension = true;
    modify(&mut params);
    let der = params.self_signed(&key).expect("encodes").der().to_vec();
    let trust_domain = TrustDomain::parse("example.org").expect("valid trust domain");
    check_authority(&der, &trust_domain).map(drop).map_err(|failure| failure.0)
}

fn dns_name(text: &str) -> SanType {
    SanType::DnsName(text.to_owned().try_into().expect("ASCII"))
}

#[test]
fn unmodified_certificates_pass() {
    assert_eq!(lint_modified_svid(|_| ()), Ok(()));
    assert_eq!(lint_modified_authority(|_| ()), Ok(()));
}

#[test]
fn p05_p11_p16_p17_svid_has_exactly_its_names() {
    for wrong in ["spiffe://EXAMPLE.org/ns/pay/api", "spiffe://example.org/ns/pay/other", "spiffe://example.org"] {
        assert_eq!(lint_modified_svid(|p| p.subject_alt_names = vec![uri(wrong)]), Err("names"), "{wrong}");
    }
    let address = SanType::IpAddress(std::net::Ipv4Addr::LOCALHOST.into());
    for extra in [uri("spiffe://example.org/ns/pay/b"), dns_name("api.pay.example"), address] {
        assert_eq!(lint_modified_svid(|p| p.subject_alt_names.push(extra)), Err("names"));
    }
    assert_eq!(lint_modified_svid(|p| p.subject_alt_names.clear()), Err("names"));
    assert_eq!(lint_modified_svid(|p| p.distinguished_name.push(rcgen::DnType::CommonName, "api")), Err("subject"));
}

#[test]
fn p13_p19_authority_uri_is_trust_domain_id() {
    for wrong in ["spiffe://example.org/", "spiffe://example.org/ca", "spiffe://other.org"] {
        assert_eq!(lint_modified_authority(|p| p.subject_alt_names = vec![uri(wrong)]), Err("names"), "{wrong}");
    }
    for extra in [uri("spiffe://example.org"), dns_name("ca.example")] {
        assert_eq!(lint_modified_authority(|p| p.subject_alt_names.push(extra)), Err("names"));
    }
    assert_eq!(lint_modified_authority(|p| p.subject_alt_names.clear()), Err("names"));
}

#[test]
fn p14_authority_signs_id_and_key() {
    let test_ca = TestCa::new("example.org");
    let workload = P256Signer::generate();
    let good = forge(&test_ca, &workload, |_| ());
    assert_eq!(check(&test_ca, &P256Signer::generate(), good.clone()), Err("public key"));
    let other = TestCa::new("example.org");
    assert_eq!(check(&test_ca, &workload, forge(&other, &workload, |_| ())), Err("issuer"));
    for index in 0..good.len() {
        let mut bad = good.clone();
        bad[index] ^= 1;
        assert!(check(&test_ca, &workload, bad).is_err(), "byte {index}");
    }
}

#[test]
fn p18_empty_subject_requires_critical_san() {
    let swap = |critical| {
        lint_modified_svid(|p| {
            p.subject_alt_names.clear();
            p.custom_extensions.push(extension(17, critical, &uris_der(&["spiffe://example.org/ns/pay/api"])));
        })
    };
    assert_eq!((swap(true), swap(false)), (Ok(()), Err("extensions")));
}

#[test]
fn p19_p21_only_authority_is_ca() {
    let unlimited = BasicConstraints::Unconstrained;
    let limited = BasicConstraints::Constrained;
    for wrong in [IsCa::ExplicitNoCa, IsCa::NoCa, IsCa::Ca(unlimited), IsCa::Ca(limited(1))] {
        assert_eq!(lint_modified_authority(|p| p.is_ca = wrong), Err("basic constraints"));
    }
    assert_eq!(lint_modified_svid(|p| p.is_ca = IsCa::Ca(limited(0))), Err("basic constraints"));
}

#[test]
fn p22_p23_key_usage_is_exact_and_critical() {
    use KeyUsagePurpose as U;
    assert_eq!(lint_modified_svid(|p| p.key_usages.clear()), Err("key usage"));
    assert_eq!(lint_modified_authority(|p| p.key_usages = vec![U::CrlSign]), Err("key usage"));
    for extra in [U::KeyCertSign, U::CrlSign, U::KeyEncipherment, U::KeyAgreement, U::ContentCommitment] {
        assert_eq!(lint_modified_svid(|p| p.key_usages.push(extra)), Err("key usage"));
    }
    let non_critical = |bits: &'static [u8]| {
        move |p: &mut CertificateParams| {
            p.key_usages.clear();
            p.custom_extensions.push(extension(15, false, bits));
        }
    };
    assert_eq!(lint_modified_svid(non_critical(&[0x03, 0x02, 0x07, 0x80])), Err("extensions"));
    assert_eq!(lint_modified_authority(non_critical(&[0x03, 0x02, 0x01, 0x06])), Err("extensions"));
}

#[test]
fn p24_only_leaf_has_both_tls_purposes() {
    use ExtendedKeyUsagePurpose as P;
    for wrong in [vec![], vec![P::ServerAuth], vec![P::ClientAuth], vec![P::ServerAuth, P::ClientAuth, P::CodeSigning]]
    {
        assert_eq!(lint_modified_svid(|p| p.extended_key_usages = wrong), Err("extended key usage"));
    }
    assert_eq!(lint_modified_authority(|p| p.extended_key_usages.push(P::ServerAuth)), Err("extended key usage"));
}

#[test]
fn p27_name_constraints_and_other_extensions_are_rejected() {
    let constraints = rcgen::NameConstraints {
        permitted_subtrees: vec![rcgen::GeneralSubtree::DnsName("example.org".to_owned())],
        excluded_subtrees: Vec::new(),
    };
    assert_eq!(lint_modified_authority(|p| p.name_constraints = Some(constraints)), Err("name constraints"));
    assert_eq!(lint_modified_svid(|p| p.custom_extensions.push(extension(99, false, &[0x30, 0]))), Err("extensions"));
}

#[test]
fn p91_names_and_key_ids_identify_issuer() {
    assert_eq!(
        lint_modified_svid(|p| p.use_authority_key_identifier_extension = false),
        Err("authority key identifier")
    );
    let wrong_id = KeyIdMethod::PreSpecified(vec![1; 20]);
    assert_eq!(lint_modified_svid(|p| p.key_identifier_method = wrong_id), Err("subject key identifier"));
    let without_serial_number = |p: &mut CertificateParams| {
        p.distinguished_name = rcgen::DistinguishedName::new();
        p.distinguished_name.push(rcgen::DnType::CommonName, "node-1");
    };
    assert_eq!(lint_modified_authority(without_serial_number), Err("subject"));
    let name = || {
        let trust_domain = TrustDomain::parse("example.org").expect("valid trust domain");
        let certificate = generate_authority(NodeId(1), &trust_domain, &P256Signer::generate(), serial(), NOW);
        ParsedCertificate::parse(certificate.expect("certificate is created").der()).expect("reads").subject
    };
    assert_ne!(name(), name(), "successive authorities of one node have different names");
}

#[test]
fn invariant_8_lifetime_is_exact_or_capped() {
    let later = x509_time(NOW.after(SVID_TTL_DEFAULT).after(Millis(1_000)));
    assert_eq!(lint_modified_svid(|p| p.not_after = later), Err("validity"));
    assert_eq!(lint_modified_svid(|p| p.not_before = x509_time(NOW)), Err("validity"));
    assert_eq!(lint_modified_authority(|p| p.not_after = x509_time(NOW.after(Millis::from_days(8)))), Err("lifetime"));
}

#[test]
fn serial_numbers_are_long_and_positive() {
    for wrong in [vec![1], vec![0], vec![0x7f; 15], vec![0x7f; 21], vec![0xff; 19]] {
        assert_eq!(lint_modified_authority(|p| p.serial_number = Some(wrong.into())), Err("serial number"));
    }
}

#[test]
fn input_must_be_exactly_one_certificate() {
    let test_ca = TestCa::new("example.org");
    let workload = P256Signer::generate();
    let good = forge(&test_ca, &workload, |_| ());
    assert_eq!(check(&test_ca, &workload, [&good[..], &good[..]].concat()), Err("encoding"));
    assert_eq!(check(&test_ca, &workload, Vec::new()), Err("encoding"));
    let twice = |p: &mut CertificateParams| p.custom_extensions.push(extension(19, true, &[0x30, 0]));
    assert_eq!(lint_modified_svid(twice), Err("encoding"), "duplicate basic constraints");
}

#[test]
fn unsafe_descriptions_are_not_signed() {
    let test_ca = TestCa::new("example.org");
    let key = requested_key(&P256Signer::generate());
    let sign = |spec: CertificateSpec<'_>, signer: &P256Signer| match spec.sign_with(
        Some(&test_ca.parsed_root()),
        signer,
        true,
    ) {
        Ok(_) => "nothing",
        Err(CaError::Lint(failure)) => failure.0,
        Err(other) => panic!("{other}"),
    };
    let validity = NOW..NOW.after(SVID_TTL_DEFAULT);
    let name = |text: &str| vec![AltName::Dns(text.to_owned())];
    let leaf =
        || CertificateSpec { names: name("a.example"), ..CertificateSpec::leaf(&key, serial(), validity.clone()) };
    let subject = der::name([(attribute::COMMON_NAME, der::UTF8_STRING, "CA")]);
    for (spec, wrong) in [
        (leaf(), "nothing"),
        (CertificateSpec { names: Vec::new(), ..leaf() }, "subject"),
        (CertificateSpec { names: name("a.example\0.org"), ..leaf() }, "names"),
        (CertificateSpec { key_usage: usage::KEY_CERT_SIGN, ..leaf() }, "key usage"),
        (CertificateSpec { permitted: name("example"), ..leaf() }, "extensions"),
        (CertificateSpec { validity: NOW..Time::NEVER, ..leaf() }, "expiry: it outlives its issuer"),
        (CertificateSpec::ca(&key, serial(), validity.clone(), subject, 0), "path length for its issuer"),
    ] {
        assert_eq!(sign(spec, &test_ca.signer), wrong);
    }
    assert_eq!(sign(leaf(), &P256Signer::generate()), "signature");
}

#[test]
fn name_constraints_are_encoded_as_rcgen_encodes_them() {
    use rcgen::{CidrSubnet, GeneralSubtree};
    let signer = P256Signer::generate();
    let mut params = crate::testkit::leaf_params(NOW..NOW);
    params.name_constraints = Some(rcgen::NameConstraints {
        permitted_subtrees: vec![
            GeneralSubtree::DnsName("example.org".to_owned()),
            GeneralSubtree::IpAddress(CidrSubnet::from_v4_prefix([10, 1, 0, 0], 16)),
        ],
        excluded_subtrees: vec![GeneralSubtree::Rfc822Name("example.org".to_owned())],
    });
    let key = requested_key(&signer);
    let subject = der::name([(attribute::COMMON_NAME, der::UTF8_STRING, "CA")]);
    let spec = CertificateSpec {
        permitted: vec![AltName::Dns("example.org".to_owned()), AltName::IpRange("10.1.0.0/16".parse().expect("CIDR"))],
        excluded: vec![AltName::Email("example.org".to_owned())],
        ..CertificateSpec::ca(&key, serial(), NOW..NOW, subject, 1)
    };
    let value = |der: &[u8]| {
        let certificate = crate::parsed::parse_x509(der).expect("parses");
        let found = certificate.extensions().iter().find(|extension| extension.oid.as_bytes() == [0x55, 29, 30]);
        found.expect("has name constraints").value.to_vec()
    };
    let theirs = params.self_signed(&RcgenKey::new(&signer)).expect("encodes");
    assert_eq!(value(spec.self_sign(&signer).expect("passes the lint").der()), value(theirs.der()));
}
