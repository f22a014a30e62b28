//! Writes PKCS#12 keystores (RFC 7292) with the default algorithms of OpenSSL 3 and current Java releases: PBES2 with
//! PBKDF2-HMAC-SHA-256 and AES-256-CBC (RFC 8018), and HMAC-SHA-256.

use std::num::NonZeroU32;

use aws_lc_rs::cipher::{AES_256, EncryptionContext, PaddedBlockEncryptingKey, UnboundCipherKey};
use aws_lc_rs::pbkdf2;
use zeroize::Zeroizing;

use super::der::{self, CONTEXT_0, INTEGER, OCTET_STRING, OID, SEQUENCE};
use crate::hash::{Sha256, sha256};
use crate::{LengthError, Secret, mac};

const ITERATIONS: NonZeroU32 = NonZeroU32::new(10_000).unwrap();
/// [`ITERATIONS`] as a DER value.
const ITERATION_COUNT: &[u8] = &[INTEGER, 2, (ITERATIONS.get() >> 8) as u8, ITERATIONS.get() as u8];

const NULL: &[u8] = &[0x05, 0];
const BMP_STRING: u8 = 0x1e;
const SET: u8 = 0x31;
/// The implicit tag of `encryptedContent` (RFC 5652 §6.1).
const ENCRYPTED_CONTENT: u8 = 0x80;

const AES_256_CBC: &[u8] = &[OID, 9, 0x60, 0x86, 0x48, 1, 0x65, 3, 4, 1, 42];
const SHA_256: &[u8] = &[OID, 9, 0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2, 1];
const HMAC_SHA_256: &[u8] = &[OID, 8, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 2, 9];
/// The attribute 2.16.840.1.113894.746875.1.1, with which Java marks a trusted certificate.
const TRUSTED_USAGE: &[u8] = &[OID, 12, 0x60, 0x86, 0x48, 1, 0x86, 0xf9, 0x66, 0xad, 0xca, 0x7b, 1, 1];
const ANY_USAGE: &[u8] = &[OID, 4, 0x55, 29, 37, 0];

// The arcs of object identifiers under PKCS, 1.2.840.113549.1.
const PBKDF2: &[u8] = &[5, 12];
const PBES2: &[u8] = &[5, 13];
const DATA: &[u8] = &[7, 1];
const ENCRYPTED_DATA: &[u8] = &[7, 6];
const FRIENDLY_NAME: &[u8] = &[9, 20];
const LOCAL_KEY_ID: &[u8] = &[9, 21];
const X509_CERTIFICATE: &[u8] = &[9, 22, 1];
const SHROUDED_KEY_BAG: &[u8] = &[12, 10, 1, 2];
const CERTIFICATE_BAG: &[u8] = &[12, 10, 1, 3];

/// The contents of a file that Java can use as both keystore and truststore.
pub struct Keystore<'a> {
    /// The name of the key's entry.
    pub alias: &'a str,
    /// The private key, as PKCS#8 DER.
    pub key: &'a [u8],
    /// The key's DER certificates, leaf first.
    pub chain: &'a [Vec<u8>],
    /// Trusted DER certificates. Their entries are named `authority-0`, `authority-1` and so on.
    pub roots: &'a [Vec<u8>],
}

impl Keystore<'_> {
    /// Encrypts and authenticates the keystore. `salt` must be random for each file. It is the MAC's salt, and the
    /// other salts and the IVs are derived from it.
    ///
    /// # Errors
    /// Fails if the contents are longer than the cipher allows.
    pub fn encode(&self, password: &str, salt: &[u8; 32]) -> Result<Vec<u8>, LengthError> {
        let key_id = attribute(&pkcs(LOCAL_KEY_ID), &value(OCTET_STRING, self.alias.as_bytes()));
        let key_attributes = vec![friendly_name(self.alias), key_id];
        let roots = self.roots.iter().enumerate().flat_map(|(index, root)| {
            let name = friendly_name(&format!("authority-{index}"));
            certificate_bag(root, vec![name, attribute(TRUSTED_USAGE, ANY_USAGE)])
        });
        let chain = self.chain.iter().enumerate().flat_map(|(index, certificate)| {
            certificate_bag(certificate, if index == 0 { key_attributes.clone() } else { Vec::new() })
        });
        let certificates = sequence(&[&roots.chain(chain).collect::<Vec<_>>()]);

        let (algorithm, encrypted) = encrypt(password, salt, b"certificates", &certificates)?;
        let content = sequence(&[&pkcs(DATA), &algorithm, &value(ENCRYPTED_CONTENT, &encrypted)]);
        let certificates = typed(ENCRYPTED_DATA, &sequence(&[&[INTEGER, 1, 0], &content]));

        let (algorithm, encrypted) = encrypt(password, salt, b"key", self.key)?;
        let key = bag(SHROUDED_KEY_BAG, &sequence(&[&algorithm, &value(OCTET_STRING, &encrypted)]), key_attributes);
        let safes = sequence(&[&certificates, &typed(DATA, &value(OCTET_STRING, &sequence(&[&key])))]);

        let tag = mac::hmac_sha256(mac_key(password, salt).expose(), &[&safes]);
        let digest = sequence(&[&sequence(&[SHA_256, NULL]), &value(OCTET_STRING, &tag)]);
        let mac_data = sequence(&[&digest, &value(OCTET_STRING, salt), ITERATION_COUNT]);
        Ok(sequence(&[&[INTEGER, 1, 3], &typed(DATA, &value(OCTET_STRING, &safes)), &mac_data]))
    }
}

/// Encrypts one part with PBES2, and returns the AlgorithmIdentifier and the ciphertext.
fn encrypt(password: &str, file_salt: &[u8], part: &[u8], plain: &[u8]) -> Result<(Vec<u8>, Vec<u8>), LengthError> {
    let salt = mac::hmac_sha256(file_salt, &[part, b" salt"]);
    let iv: [u8; 16] = *mac::hmac_sha256(file_salt, &[part, b" iv"]).first_chunk().ok_or(LengthError)?;
    let mut key = Secret::<32>::zeroed();
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, ITERATIONS, &salt, password.as_bytes(), key.expose_mut());
    // Leave room for the padding, so that no reallocation leaves a copy of the plaintext behind.
    let mut buffer = Zeroizing::new(Vec::with_capacity(plain.len() + iv.len()));
    buffer.extend_from_slice(plain);
    UnboundCipherKey::new(&AES_256, key.expose())
        .and_then(PaddedBlockEncryptingKey::cbc_pkcs7)
        .and_then(|cipher| cipher.less_safe_encrypt(&mut *buffer, EncryptionContext::Iv128(iv.into())))
        .map_err(|_| LengthError)?;
    let parameters = sequence(&[&value(OCTET_STRING, &salt), ITERATION_COUNT, &sequence(&[HMAC_SHA_256, NULL])]);
    let kdf = sequence(&[&pkcs(PBKDF2), &parameters]);
    let cipher = sequence(&[AES_256_CBC, &value(OCTET_STRING, &iv)]);
    Ok((sequence(&[&pkcs(PBES2), &sequence(&[&kdf, &cipher])]), buffer.to_vec()))
}

/// Derives the MAC key (RFC 7292 appendix B.2). It is as long as one digest, so one round of the algorithm suffices.
fn mac_key(password: &str, salt: &[u8]) -> Secret<32> {
    const BLOCK_BYTES: usize = 64;
    const MAC_KEY_ID: u8 = 3;
    let mut terminated = Zeroizing::new(Vec::with_capacity(2 * password.len() + 2));
    terminated.extend(utf16(password).chain([0, 0]));
    let mut hash = Sha256::new();
    for part in [&[MAC_KEY_ID], salt, terminated.as_slice()] {
        let blocks = part.iter().cycle().take(part.len().next_multiple_of(BLOCK_BYTES));
        blocks.for_each(|byte| hash.update(&[*byte]));
    }
    Secret::from_bytes((1..ITERATIONS.get()).fold(hash.finish(), |digest, _| sha256(&digest)))
}

fn certificate_bag(certificate: &[u8], attributes: Vec<Vec<u8>>) -> Vec<u8> {
    bag(CERTIFICATE_BAG, &typed(X509_CERTIFICATE, &value(OCTET_STRING, certificate)), attributes)
}

fn bag(kind: &[u8], content: &[u8], mut attributes: Vec<Vec<u8>>) -> Vec<u8> {
    // DER orders the members of a SET by their encoding.
    attributes.sort();
    sequence(&[&pkcs(kind), &value(CONTEXT_0, content), &value(SET, &attributes.concat())])
}

fn friendly_name(name: &str) -> Vec<u8> {
    attribute(&pkcs(FRIENDLY_NAME), &value(BMP_STRING, &utf16(name).collect::<Vec<_>>()))
}

fn attribute(oid: &[u8], content: &[u8]) -> Vec<u8> {
    sequence(&[oid, &value(SET, content)])
}

/// Encodes content with its type, as a ContentInfo and a CertBag do.
fn typed(kind: &[u8], content: &[u8]) -> Vec<u8> {
    sequence(&[&pkcs(kind), &value(CONTEXT_0, content)])
}

fn pkcs(arcs: &[u8]) -> Vec<u8> {
    value(OID, &[&[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1], arcs].concat())
}

fn utf16(text: &str) -> impl Iterator<Item = u8> {
    text.encode_utf16().flat_map(u16::to_be_bytes)
}

fn sequence(members: &[&[u8]]) -> Vec<u8> {
    der::encode(SEQUENCE, members).dangerous_into_vec()
}

fn value(tag: u8, content: &[u8]) -> Vec<u8> {
    der::encode(tag, &[content]).dangerous_into_vec()
}
