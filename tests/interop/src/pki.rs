//! Checks the certificates and CRLs of certificate issuers with pkilint and OpenSSL.

use std::path::Path;

use ca::pki::{
    self, CertificateName, Chain, CrlContents, IpRange, IssuerKey, IssuerKeyType, IssuerUrls, LeafKeyType, LeafRequest,
    Profile, RevocationReason, RevokedCertificate, Subject, Usage,
};
use ca::{DnsName, RequestedKey, Serial, certificate_pem};
use crypto::pki_file;
use types::{Millis, Time};

use crate::verifiers::run_script;

/// 2030-01-01, when the fixtures are valid.
const NOW: Time = Time(1_893_456_000_000);

/// Issues certificates for every key type under three hierarchies. Each verifier must accept them while it trusts only
/// the root, and reject a revoked one.
pub fn check_certificates_and_crls() {
    let temporary = tempfile::tempdir().expect("creates a directory");
    let dir = temporary.path();
    let company = |key_type, key: &str, chain: &[&str]| {
        let pkcs8 = pki_file::private_key(&fixture(&format!("openssl/{key}.key"))).expect(key);
        let key = IssuerKey::from_pkcs8(key_type, pkcs8.expose()).expect(key);
        let files: Vec<_> = chain.iter().map(|name| fixture(&format!("pki/{name}.pem"))).collect();
        let chain = Chain::validate(&files, key.spki_der(), NOW).expect("valid chain");
        (key, chain)
    };
    let ecdsa = company(IssuerKeyType::EcdsaP256, "p256", &["constrained", "constrained-policy", "root"]);
    write_case(&dir.join("ecdsa"), &ecdsa, [("rsa2048", "db.example.org *.db.example.org"), ("p384", "10.0.0.1")]);
    let rsa = company(IssuerKeyType::Rsa2048, "rsa2048", &["rsa-issuer", "ec-root"]);
    write_case(&dir.join("rsa"), &rsa, [("p521", "*.example.org fd00::1"), ("ed25519", "db.example.org")]);

    let key = IssuerKey::generate(IssuerKeyType::EcdsaP384).expect("generates");
    let subject = Subject::parse("CN=Example CA,O=Example,C=US,DC=example,DC=org").expect("valid subject");
    let chain = key.self_signed(&subject, 0, serial(9), Millis::from_days(25 * 365), NOW).expect("signs");
    write_case(&dir.join("self-signed"), &(key, chain), [("p256-sha512", "example.org"), ("rsa2048", "example.org")]);

    let time = NOW.as_unix_seconds().to_string();
    let stdout = run_script("check_company_pki.py", &[&time, "ecdsa", "rsa", "self-signed"], "", dir);
    assert_eq!(stdout, "3");
}

/// Writes a chain, two certificates for the given CSRs and names, an empty CRL and one that revokes the second.
fn write_case(dir: &Path, (key, chain): &(IssuerKey, Chain), leaves: [(&str, &str); 2]) {
    std::fs::create_dir(dir).expect("creates a directory");
    let write = |name: &str, text: String| std::fs::write(dir.join(name), text).expect("writes");
    write("chain.pem", chain.to_pem());
    let profile = Profile {
        dns_suffixes: vec![DnsName::parse("example.org").expect("valid name")],
        allow_wildcards: true,
        ip_ranges: ["10.0.0.0/8", "fd00::/8"].map(|range| IpRange::parse(range).expect(range)).to_vec(),
        usages: vec![Usage::Server, Usage::Client],
        key_types: LeafKeyType::ALL.to_vec(),
        ..Profile::default()
    };
    let urls = IssuerUrls::new("http://pki.example.org", "corp", 1);
    let files = [(1, "valid.pem", Some(&urls)), (2, "revoked.pem", None)];
    for ((number, file, urls), (csr, names)) in files.into_iter().zip(leaves) {
        let der = pki_file::certificate_request(&fixture(&format!("openssl/{csr}.csr"))).expect(csr);
        let names: Vec<_> = names.split(' ').map(|name| CertificateName::parse(name).expect(name)).collect();
        let request = LeafRequest {
            profile: &profile,
            key: &RequestedKey::from_csr(&der).expect(csr),
            names: &names,
            ttl: None,
            serial: serial(number),
            urls,
            now: NOW,
        };
        write(file, certificate_pem(&pki::issue(key, chain, &request).expect(csr).der));
    }
    let this_update = NOW.before(Millis::from_secs(1));
    let entries = RevocationReason::ALL.into_iter().zip(2..);
    let entries = entries.map(|(reason, n)| RevokedCertificate { serial: serial(n), revoked_at: this_update, reason });
    for (file, revoked) in [("empty.crl", Vec::new()), ("full.crl", entries.collect())] {
        let next_update = NOW.after(Millis::from_days(3));
        let contents = CrlContents { number: 1 << 120, this_update, next_update, revoked };
        write(file, pki::crl_pem(&pki::sign_crl(key, chain, &contents).expect("signs")));
    }
}

fn fixture(path: &str) -> Vec<u8> {
    std::fs::read(crate::workspace_root().join("tests/fixtures").join(path)).expect(path)
}

fn serial(byte: u8) -> Serial {
    Serial::from_random([byte; 32])
}
