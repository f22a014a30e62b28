//! Fuzz targets for the inputs of certificate issuers and profiles: chains, certificate requests, names and subjects.

use std::sync::LazyLock;

use ::ca::pki::{
    CertificateName, CertificateRequest, Chain, CrlContents, IpRange, IssuerKey, IssuerKeyType, OcspRequest,
    RevocationList, RevocationReason, RevokedCertificate, Subject, crl_pem, inspect, read_crl, sign_crl,
};
use ::crypto::pki_file;
use ::types::Time;

use super::ca::DER_TOKENS;
use super::{text, text_seeds};
use crate::Target;

/// A file with a company's CA chain.
pub(super) const CHAIN: Target = Target::new("ca-pki-chain", chain, || {
    let constrained = ["constrained.pem", "constrained-policy.pem", "root.pem"].map(certificate).concat();
    let directory = ["directory.pem", "directory-policy.pem", "root.pem"].map(certificate).concat();
    vec![fixture("chain.p7b"), constrained, directory]
})
.tokens(DER_TOKENS)
.bytes_max(8_192);

/// A certificate request for a profile, from the API or from an ACME client.
pub(super) const REQUEST: Target = Target::new("ca-pki-request", request, || {
    let names = ["names.csr", "bad-uri.csr", "bad-ca.csr"];
    names.iter().map(|name| pki_file::certificate_request(&fixture(name)).unwrap()).collect()
})
.tokens(DER_TOKENS);

/// The CRL of an imported CA.
pub(super) const CRL: Target = Target::new("ca-pki-crl", crl, || {
    let key = IssuerKey::from_pkcs8(IssuerKeyType::EcdsaP256, &fixture("../openssl/p256-pkcs8.der")).unwrap();
    let serial = ::ca::Serial::from_random([1; 32]);
    let reason = RevocationReason::KeyCompromise;
    let revoked = vec![RevokedCertificate { serial, revoked_at: NOW, reason }];
    let contents = CrlContents { number: 1, this_update: NOW, next_update: NOW, revoked };
    let der = sign_crl(&key, &ISSUER_CHAIN, &contents).unwrap();
    vec![crl_pem(&der).into_bytes(), der]
})
.tokens(DER_TOKENS);

/// An OCSP request, from an unauthenticated client.
pub(super) const OCSP: Target =
    Target::new("ca-pki-ocsp", ocsp, || ["ocsp-sha1.der", "ocsp-sha256.der"].map(fixture).to_vec()).tokens(DER_TOKENS);

/// Certificate names, IP ranges and subjects. All are stored as text, so parsing must be stable.
pub(super) const TEXT: Target = Target::new("ca-pki-text", stored_text, || {
    text_seeds(&["*.Example.org", "::ffff:10.0.0.1", "10.1.0.0/16", "fd00::/8", r"CN=A\, B\\,O=x\y, C=US,DC=org"])
})
.tokens(&[b"*.", b"CN=", b",DC=", b"\\,", b"\\\\", b"::", b"/"])
.bytes_max(1_024);

/// 2030-01-01, when the fixtures are valid.
const NOW: Time = Time(1_893_456_000_000);

static ISSUER_CHAIN: LazyLock<Chain> = LazyLock::new(|| {
    let files = ["issuer.pem", "policy.pem", "root.pem"].map(certificate);
    Chain::validate(&files, &inspect(&certificate("issuer.pem")).unwrap().spki, NOW).unwrap()
});

fn fixture(name: &str) -> Vec<u8> {
    std::fs::read(format!("{}/../fixtures/pki/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

fn certificate(name: &str) -> Vec<u8> {
    pki_file::certificates(&fixture(name)).unwrap().remove(0)
}

fn chain(input: &[u8]) {
    let certificates = pki_file::certificates(input).unwrap_or_default();
    for info in certificates.iter().filter_map(|der| inspect(der).ok()).take(3) {
        let Ok(chain) = Chain::validate(&[input.to_vec()], &info.spki, NOW) else { continue };
        assert_eq!(inspect(chain.certificate()).unwrap().spki, info.spki);
        assert!(chain.not_after() > NOW);
        assert!(chain.certificates().iter().all(|der| inspect(der).unwrap().is_ca && !chain.has_issued(der)));
        assert_eq!(Chain::validate(chain.certificates(), &info.spki, NOW).as_ref(), Ok(&chain));
        let _ = chain.check_names(&["*.example.org", "10.0.0.1"].map(|name| CertificateName::parse(name).unwrap()));
    }
}

fn crl(input: &[u8]) {
    // Only the seed's contents are signed.
    assert!(read_crl(input, &ISSUER_CHAIN, NOW).ok().is_none_or(|entries| entries.len() == 1));
    if let Ok(list) = RevocationList::from_bytes(input.to_vec()) {
        assert_eq!(RevocationList::new(&list.entries().collect::<Vec<_>>()).as_ref(), Ok(&list));
        assert!(list.entries().all(|entry| list.get(&entry.serial).is_some()));
    }
}

fn ocsp(input: &[u8]) {
    let Some(request) = OcspRequest::parse(input) else { return };
    // The CertID is the cache key. For a known issuer, a client can vary only its hash function and serial number.
    assert!(!request.is_for(&ISSUER_CHAIN) || request.certificate_id().len() <= 173);
}

fn request(input: &[u8]) {
    let Ok(request) = CertificateRequest::from_csr(input) else { return };
    for name in &request.names {
        assert_eq!(CertificateName::parse(&name.to_string()).as_ref(), Ok(name));
    }
}

fn stored_text(input: &[u8]) {
    let Some(text) = text(input) else { return };
    if let Ok(name) = CertificateName::parse(text) {
        assert_eq!(CertificateName::parse(&name.to_string()).as_ref(), Ok(&name));
    }
    if let Ok(range) = IpRange::parse(text) {
        assert_eq!(IpRange::parse(&range.to_string()), Ok(range));
    }
    if let Ok(subject) = Subject::parse(text) {
        assert_eq!(Subject::parse(&subject.to_string()).as_ref(), Ok(&subject));
    }
}
