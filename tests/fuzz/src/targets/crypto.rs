//! Fuzz targets for age files, sealed boxes, Shamir shares and key files.

use std::io::{Read as _, Write as _};
use std::sync::OnceLock;

use ::crypto::asymmetric::KeyType;
use ::crypto::recipients::{self, Identity, Recipient};
use ::crypto::shamir::{self, Share};
use ::crypto::sign::P256Signer;
use ::crypto::{Secret, pki_file, sealed_box};

use super::{text, text_seeds};
use crate::Target;

/// An age-encrypted backup. Anyone who has the recipient's public key can create one.
pub(super) const AGE_FILE: Target = Target::new("crypto-age-file", age_file, age_seeds).tokens(&[
    b"age-encryption.org/v1\n",
    b"-> mlkem768x25519 ",
    b"-> X25519 ",
    b"-> scrypt ",
    b"--- ",
    b"\n-> a-grease ",
]);

/// Age identities and recipients in text form.
pub(super) const AGE_TEXT: Target = Target::new("crypto-age-text", age_text, || {
    let [x25519, hybrid] = [0, 1].map(|at| identities()[at].recipient().to_string());
    text_seeds(&[IDENTITIES, "# a comment\nAGE-SECRET-KEY-1", &x25519, &hybrid, "age1"])
})
.tokens(&[b"AGE-SECRET-KEY-1", b"AGE-SECRET-KEY-PQ-1", b"age1", b"age1pq1", b"\n", b"# "]);

/// A root key in a sealed box.
pub(super) const SEALED_BOX: Target = Target::new("crypto-sealed-box", open_box, || {
    let public = sealed_box::public_key(&Secret::from_bytes([7; 32])).unwrap();
    vec![sealed_box::seal(&public, b"here", &[9; 32]).unwrap()]
});

/// Any number of Shamir shares in any order.
pub(super) const SHARES: Target = Target::new("crypto-shares", shares, || {
    let split = shamir::split(&Secret::from_bytes([5; 32]), 2, 3).unwrap();
    let all = split.iter().flat_map(|share| [&[share.index][..], share.value.expose()].concat());
    vec![[2].into_iter().chain(all).collect()]
});

/// Private keys of every supported type.
pub(super) const PRIVATE_KEY: Target = Target::new("crypto-private-key", private_key, || {
    let pairs = [KeyType::Ed25519, KeyType::P256, KeyType::P384, KeyType::Rsa2048];
    let generated = pairs.into_iter().filter_map(|kind| kind.generate().ok());
    let x25519 = [&b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x6e\x04\x22\x04\x20"[..], &[7; 32]].concat();
    generated
        .map(|pair| pair.private.expose().to_vec())
        .chain([include_bytes!("test_key.pk8").to_vec(), x25519])
        .collect()
});

/// Key, certificate and certificate request files written by other tools.
pub(super) const PKI_FILE: Target = Target::new("crypto-pki-file", read_pki_file, || {
    vec![
        include_bytes!("../../../fixtures/openssl/p256-sec1.key").to_vec(),
        include_bytes!("../../../fixtures/openssl/p256-sec1.der").to_vec(),
        include_bytes!("../../../fixtures/openssl/rsa2048-pkcs1.pub").to_vec(),
        include_bytes!("../../../fixtures/openssl/p384.csr").to_vec(),
        include_bytes!("../../../fixtures/openssl/ca.der").to_vec(),
    ]
})
.tokens(&[b"-----BEGIN ", b"-----END ", b"-----", b"\xff\xfe", b"\xef\xbb\xbf", b"Proc-Type:"]);

/// An X25519 and a hybrid age identity, used only for tests.
const IDENTITIES: &str = "AGE-SECRET-KEY-1GFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPQ4EGAEX\n\
                          AGE-SECRET-KEY-PQ-1U4K2XPPWUEP03J8XCQ57W0WGS6AM9WUFET6F62MQ5JFYT890KV3SYWFXMJ";

fn identities() -> &'static [Identity] {
    static PARSED: OnceLock<Vec<Identity>> = OnceLock::new();
    PARSED.get_or_init(|| Identity::parse_all(IDENTITIES).unwrap())
}

fn age_seeds() -> Vec<Vec<u8>> {
    let encrypt = |identity: &Identity, content: &[u8]| {
        let mut writer = recipients::encrypt(&[identity.recipient()], Vec::new()).unwrap();
        writer.write_all(content).unwrap();
        writer.finish().unwrap()
    };
    let files =
        identities().iter().flat_map(|identity| [encrypt(identity, b""), encrypt(identity, b"a backup's body")]);
    files.chain([b"age-encryption.org/v1\n-> scrypt bm9ib2R5 22\n--- AA\n".to_vec()]).collect()
}

fn age_file(input: &[u8]) {
    let Ok(mut reader) = recipients::decrypt(input, identities()) else { return };
    let mut content = Vec::new();
    if reader.read_to_end(&mut content).is_ok() {
        assert!(content.len() < input.len());
    }
}

fn age_text(input: &[u8]) {
    let Some(text) = text(input) else { return };
    if let Ok(recipient) = Recipient::parse(text) {
        assert_eq!(Recipient::parse(&recipient.to_string()).unwrap().to_string(), recipient.to_string());
    }
    if let Ok(identities) = Identity::parse_all(text) {
        assert!(!identities.is_empty() && identities.len() <= text.len() / 70 + 1);
        for identity in &identities {
            let line = identity.to_line();
            let reparsed = Identity::parse_all(std::str::from_utf8(line.expose()).unwrap()).unwrap();
            assert_eq!(reparsed[0].recipient().to_string(), identity.recipient().to_string());
        }
    }
}

fn open_box(input: &[u8]) {
    if let Ok(secret) = sealed_box::open(&Secret::from_bytes([7; 32]), b"here", input) {
        assert_eq!(secret.expose(), [9; 32], "accepted a forged sealed box");
        assert!(sealed_box::open(&Secret::from_bytes([7; 32]), b"there", input).is_err());
    }
}

fn shares(input: &[u8]) {
    let Some((threshold, rest)) = input.split_first() else { return };
    let parse_share = |chunk: &[u8]| {
        let (index, value) = chunk.split_first().unwrap();
        Share { index: *index, value: Secret::from_slice(value).unwrap() }
    };
    let in_order: Vec<Share> = rest.chunks_exact(33).map(parse_share).collect();
    let reversed: Vec<Share> = rest.chunks_exact(33).rev().map(parse_share).collect();
    let first = shamir::combine(*threshold, &in_order);
    let second = shamir::combine(*threshold, &reversed);
    assert_eq!(first.is_ok(), second.is_ok(), "result depends on the order of shares");
    if let (Ok(first), Ok(second)) = (first, second) {
        assert_eq!(first.expose(), second.expose(), "result depends on the order of shares");
    }
}

/// Checks that each extracted object parses again to the same bytes, and that a private key never parses as a public
/// key or a certificate request.
fn read_pki_file(input: &[u8]) {
    if let Ok(key) = pki_file::private_key(input) {
        let key = key.expose();
        assert_eq!(pki_file::private_key(key).unwrap().expose(), key);
        assert!(pki_file::certificate_request(key).is_err() && pki_file::public_key(key).is_err());
    }
    if let Ok(request) = pki_file::certificate_request(input) {
        assert_eq!(pki_file::certificate_request(&request).as_ref(), Ok(&request));
    }
    if let Ok(key) = pki_file::public_key(input) {
        assert_eq!(pki_file::public_key(&key).as_ref(), Ok(&key));
    }
    if let Ok(certificates) = pki_file::certificates(input) {
        assert_eq!(pki_file::certificates(&certificates.concat()), Ok(certificates));
    }
}

fn private_key(input: &[u8]) {
    if let Ok(signer) = P256Signer::from_pkcs8(input) {
        assert_eq!(signer.to_pkcs8().expose(), input, "accepted a non-canonical key encoding");
        let signature = signer.sign(b"message");
        ::crypto::sign::verify_p256_spki(&signer.spki_der(), b"message", &signature).unwrap();
    }
    for kind in [KeyType::Ed25519, KeyType::P256, KeyType::P384, KeyType::Rsa2048, KeyType::Rsa3072] {
        if let Ok(public) = kind.public_key(input) {
            assert!(public.len() <= ::kms::public_key::PUBLIC_BYTES_MAX);
        }
    }
    if let Ok(key) = ::kms::RecipientKey::from_pkcs8(input) {
        assert_eq!(key.decrypt(&key.public_key().encrypt(b"secret").unwrap()).unwrap().expose(), b"secret");
    }
}
