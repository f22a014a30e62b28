//! Tests peer verification, with one violated rule per case. A `pNN` prefix is the number of the SPIFFE requirement
//! that a test covers.

use crypto::sign::P256Signer;
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose};
use types::Millis;

use super::*;
use crate::Bundle;
use crate::keys::RcgenKey;
use crate::limits::SVID_TTL_DEFAULT;
use crate::testkit::{NOW, TestCa, extension, serial, uri};

fn verify(chain: &[&[u8]], bundles: &Bundles, now: Time) -> Result<SpiffeId, PeerRefusal> {
    let chain: Vec<_> = chain.iter().map(|der| CertificateDer::from(*der)).collect();
    verify_peer(&chain, bundles, now)
}

/// Runs `verify_peer` on a valid leaf after applying `modify` to it.
fn verify_modified(modify: impl FnOnce(&mut CertificateParams)) -> Result<SpiffeId, PeerRefusal> {
    let test_ca = TestCa::new("example.org");
    let leaf = test_ca.forge(&P256Signer::generate(), modify);
    verify(&[&leaf], &test_ca.bundle().into(), NOW)
}

#[test]
fn issued_svid_verifies() {
    let test_ca = TestCa::new("example.org");
    let issued = test_ca.issue(&P256Signer::generate());
    let bundles = test_ca.bundle().into();
    assert_eq!(verify(&[issued.certificate.der()], &bundles, NOW), Ok(test_ca.id()));
    assert_eq!(verify(&[issued.certificate.der(), &test_ca.authority.certificate], &bundles, NOW), Ok(test_ca.id()));
}

#[test]
fn p11_p12_ids_are_normalized_and_length_limited() {
    let folded = verify_modified(|p| p.subject_alt_names = vec![uri("SPIFFE://Example.ORG/ns/pay/A")]);
    assert_eq!(folded.expect("should be present").to_string(), "spiffe://example.org/ns/pay/A");
    let long = format!("spiffe://example.org/{}", "a".repeat(2_048));
    let refused = verify_modified(|p| p.subject_alt_names = vec![uri(&long)]);
    assert_eq!(refused, Err(PeerRefusal::NotASpiffeId(SpiffeIdError::TooLong)));
}

#[test]
fn p15_p16_exactly_one_uri() {
    let second = uri("spiffe://example.org/ns/pay/b");
    assert_eq!(verify_modified(|p| p.subject_alt_names.push(second)), Err(PeerRefusal::NotOneUri(2)));
    assert_eq!(verify_modified(|p| p.subject_alt_names.push(uri("https://a.example"))), Err(PeerRefusal::NotOneUri(2)));
    assert_eq!(verify_modified(|p| p.subject_alt_names.clear()), Err(PeerRefusal::NotOneUri(0)));
    let name = rcgen::SanType::DnsName("any.example".to_owned().try_into().expect("ASCII"));
    assert!(verify_modified(|p| p.subject_alt_names.push(name)).is_ok(), "other SAN types are allowed");
}

#[test]
fn p17_workload_id_requires_path() {
    let refused = verify_modified(|p| p.subject_alt_names = vec![uri("spiffe://example.org")]);
    assert!(matches!(refused, Err(PeerRefusal::NoPath(_))), "{refused:?}");
    let slash = verify_modified(|p| p.subject_alt_names = vec![uri("spiffe://example.org/")]);
    assert_eq!(slash, Err(PeerRefusal::NotASpiffeId(SpiffeIdError::EmptySegment)));
}

#[test]
fn p20_p25_signing_certificate_cannot_authenticate() {
    let test_ca = TestCa::new("example.org");
    let bundles = test_ca.bundle().into();
    let authority: &[u8] = &test_ca.authority.certificate;
    assert_eq!(verify(&[authority], &bundles, NOW), Err(PeerRefusal::SigningCertificate));
    let ca = |p: &mut CertificateParams| p.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    assert_eq!(verify_modified(ca), Err(PeerRefusal::SigningCertificate));
    for usage in [KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign] {
        assert_eq!(verify_modified(|p| p.key_usages.push(usage)), Err(PeerRefusal::SigningCertificate));
    }
}

#[test]
fn p22_p24_usages_must_allow_tls_authentication() {
    use ExtendedKeyUsagePurpose as P;
    assert_eq!(verify_modified(|p| p.key_usages.clear()), Err(PeerRefusal::WrongUsage));
    assert_eq!(verify_modified(|p| p.key_usages = vec![KeyUsagePurpose::KeyAgreement]), Err(PeerRefusal::WrongUsage));
    assert_eq!(verify_modified(|p| p.extended_key_usages = vec![P::ServerAuth]), Err(PeerRefusal::WrongUsage));
    assert_eq!(verify_modified(|p| p.extended_key_usages = vec![P::ClientAuth]), Err(PeerRefusal::WrongUsage));
    assert!(verify_modified(|p| p.extended_key_usages.clear()).is_ok(), "a foreign SVID may omit extended key usage");
    let extra = verify_modified(|p| p.extended_key_usages.push(P::EmailProtection));
    assert!(extra.is_ok(), "a foreign SVID may have additional purposes");
}

#[test]
fn p25_dates_are_checked() {
    let test_ca = TestCa::new("example.org");
    let issued = test_ca.issue(&P256Signer::generate());
    let bundles = test_ca.bundle().into();
    let verify_at = |now| verify(&[issued.certificate.der()], &bundles, now);
    assert_eq!(verify_at(issued.not_before), Ok(test_ca.id()));
    assert_eq!(verify_at(issued.not_before.before(Millis(1_000))), Err(PeerRefusal::NotValidYet));
    assert_eq!(verify_at(issued.not_after), Ok(test_ca.id()));
    assert_eq!(verify_at(issued.not_after.after(Millis(1_000))), Err(PeerRefusal::Expired));
}

#[test]
fn p25_any_flipped_byte_is_rejected() {
    let test_ca = TestCa::new("example.org");
    let issued = test_ca.issue(&P256Signer::generate());
    let bundles = test_ca.bundle().into();
    for index in 0..issued.certificate.der().len() {
        let mut bad = issued.certificate.der().to_vec();
        bad[index] ^= 1;
        assert!(verify(&[&bad], &bundles, NOW).is_err(), "byte {index}");
    }
}

#[test]
fn p25_unknown_critical_extensions_are_refused() {
    let critical = |p: &mut CertificateParams| p.custom_extensions.push(extension(99, true, &[5, 0]));
    assert!(matches!(verify_modified(critical), Err(PeerRefusal::Untrusted(..) | PeerRefusal::Malformed(_))));
    assert!(verify_modified(|p| p.custom_extensions.push(extension(99, false, &[5, 0]))).is_ok());
}

#[test]
fn p26_p46_p59_only_own_trust_domain_verifies_leaf() {
    let ours = TestCa::new("example.org");
    let theirs = TestCa::new("partner.org");
    let bundles = Bundles::new([ours.bundle(), theirs.bundle()]);
    let workload = P256Signer::generate();
    assert_eq!(verify(&[theirs.issue(&workload).certificate.der()], &bundles, NOW), Ok(theirs.id()));
    // The partner's authority signs a local SPIFFE ID. This would verify against the union of all roots.
    let cross_signed = theirs.forge(&workload, |p| p.subject_alt_names = vec![uri("spiffe://example.org/ns/pay/api")]);
    let union = Bundle { roots: [ours.bundle().roots, theirs.bundle().roots].concat(), ..ours.bundle() };
    assert_eq!(verify(&[&cross_signed], &union.into(), NOW), Ok(ours.id()), "the certificate is otherwise valid");
    let refused = verify(&[&cross_signed, &theirs.authority.certificate], &bundles, NOW);
    assert!(
        matches!(&refused, Err(PeerRefusal::Untrusted(domain, _)) if domain.as_str() == "example.org"),
        "{refused:?}"
    );
}

#[test]
fn p26_trust_domain_without_bundle_is_unknown() {
    let ours = TestCa::new("example.org");
    let theirs = TestCa::new("partner.org");
    let leaf = theirs.issue(&P256Signer::generate());
    let refused = verify(&[leaf.certificate.der()], &ours.bundle().into(), NOW);
    assert_eq!(refused, Err(PeerRefusal::UnknownTrustDomain(theirs.trust_domain)));
}

#[test]
fn p43_empty_bundle_rejects_all_peers() {
    let test_ca = TestCa::new("example.org");
    let leaf = test_ca.issue(&P256Signer::generate());
    let empty = Bundle { roots: Vec::new(), ..test_ca.bundle() };
    assert!(matches!(verify(&[leaf.certificate.der()], &empty.into(), NOW), Err(PeerRefusal::Untrusted(..))));
    let leaf_as_root = Bundle { roots: vec![leaf.certificate.der().to_vec()], ..test_ca.bundle() };
    assert!(verify(&[leaf.certificate.der()], &leaf_as_root.into(), NOW).is_err(), "a leaf cannot be a root");
}

#[test]
fn chain_length_is_limited() {
    let test_ca = TestCa::new("example.org");
    let issued = test_ca.issue(&P256Signer::generate());
    let bundles = test_ca.bundle().into();
    assert_eq!(verify(&[], &bundles, NOW), Err(PeerRefusal::NoCertificate));
    let long = vec![issued.certificate.der(); PEER_CHAIN_MAX + 1];
    assert_eq!(verify(&long, &bundles, NOW), Err(PeerRefusal::ChainTooLong));
    assert!(matches!(verify(&[b"nonsense"], &bundles, NOW), Err(PeerRefusal::Malformed(_))));
}

/// Verifies a chain from a foreign trust domain with a root and an intermediate, after applying `modify` to the
/// intermediate.
fn verify_with_intermediate(modify: impl FnOnce(&mut CertificateParams)) -> Result<SpiffeId, PeerRefusal> {
    let keys = [P256Signer::generate(), P256Signer::generate(), P256Signer::generate()];
    let [root, intermediate, workload] = keys.each_ref().map(RcgenKey::new);
    let ca = |name: &str| {
        let mut params = CertificateParams::default();
        params.serial_number = Some(serial().as_bytes().to_vec().into());
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params.subject_alt_names = vec![uri("spiffe://foreign.org")];
        params
    };
    let root_params = ca("root");
    let mut intermediate_params = ca("middle");
    modify(&mut intermediate_params);
    let root_der = root_params.self_signed(&root).expect("encodes");
    let intermediate_der = intermediate_params
        .signed_by(&intermediate, &rcgen::Issuer::from_params(&root_params, &root))
        .expect("encodes");
    let mut leaf = crate::testkit::leaf_params(NOW..NOW.after(SVID_TTL_DEFAULT));
    leaf.subject_alt_names = vec![uri("spiffe://foreign.org/w")];
    let leaf_der =
        leaf.signed_by(&workload, &rcgen::Issuer::from_params(&intermediate_params, &intermediate)).expect("encodes");
    let bundle = Bundle {
        trust_domain: TrustDomain::parse("foreign.org").expect("valid trust domain"),
        sequence: 1,
        refresh_hint: Millis(0),
        roots: vec![root_der.der().to_vec()],
        jwt_keys: Vec::new(),
    };
    verify(&[leaf_der.der(), intermediate_der.der()], &bundle.into(), NOW)
}

#[test]
fn p09_p19_intermediates_are_signers_in_same_domain() {
    assert!(verify_with_intermediate(|_| ()).is_ok());
    assert!(
        verify_with_intermediate(|p| p.subject_alt_names.clear()).is_ok(),
        "an intermediate may omit the SPIFFE ID"
    );
    assert!(
        verify_with_intermediate(|p| p.subject_alt_names = vec![uri("spiffe://foreign.org/")]).is_ok(),
        "tolerated"
    );
    let refused = |modify: fn(&mut CertificateParams)| {
        let refused = verify_with_intermediate(modify);
        assert!(matches!(refused, Err(PeerRefusal::Untrusted(..))), "{refused:?}");
    };
    refused(|p| p.subject_alt_names = vec![uri("spiffe://foreign.org/w")]);
    refused(|p| p.subject_alt_names = vec![uri("spiffe://example.org")]);
    refused(|p| p.subject_alt_names.push(uri("spiffe://foreign.org")));
    refused(|p| p.key_usages = vec![KeyUsagePurpose::DigitalSignature]);
    refused(|p| p.key_usages.clear());
    refused(|p| p.is_ca = IsCa::ExplicitNoCa);
}
