//! An independent implementation of docs/spec/seal.md that recovers the keys of a node with the passphrase seal. It
//! shares only the cryptographic primitives with the server.

use std::path::Path;

use crypto::password::{self, Params};
use crypto::{Secret, SecretBytes, aead, kdf, sealed_box, wrap};

use super::SecretScanner;

/// The keys that can be recovered with the seal passphrase.
pub(crate) struct NodeKeys {
    seal_key: Secret<32>,
    root_key: SecretBytes,
    cluster_id: Vec<u8>,
    epoch: [u8; 4],
}

impl NodeKeys {
    /// Decrypts the newest root key that the first seal in `dir`'s `seal.json` protects.
    pub(crate) fn open(dir: &Path, passphrase: &str) -> Self {
        let seal = std::fs::read(dir.join("seal.json")).expect("reads");
        let seal: serde_json::Value = serde_json::from_slice(&seal).expect("JSON");
        let slot = &seal["slots"][0];
        let newest = slot["roots"].as_array().and_then(|roots| roots.last()).expect("slot should contain a root key");
        let bytes =
            |value: &serde_json::Value| hex::decode(value.as_str().expect("value should be a string")).expect("hex");
        let number = |value: &serde_json::Value| {
            value.as_u64().and_then(|number| u32::try_from(number).ok()).expect("value should fit in u32")
        };
        let cost = &slot["parameters"]["argon2id"];
        let params = Params::new(number(&cost["memory_kib"]), number(&cost["iterations"]), number(&cost["lanes"]));
        let salt: [u8; 16] = bytes(&cost["salt"]).try_into().expect("16 bytes");
        let key = password::derive(passphrase.as_bytes(), &salt, params.expect("Argon2 parameters should be valid"));
        let cluster = bytes(&seal["cluster"]);
        let epoch = number(&newest["epoch"]).to_be_bytes();
        let aad = [b"chancery seal v1".as_slice(), &cluster, &epoch, &bytes(&newest["id"])].concat();
        let root =
            sealed_box::open(&key, &aad, &bytes(&newest["sealed"])).expect("passphrase should decrypt the root key");
        Self { seal_key: key, root_key: root, cluster_id: cluster, epoch }
    }

    /// Adds the keys that stay in memory while the node is unsealed.
    pub(crate) fn add_resident_keys(&self, scanner: &mut SecretScanner) {
        scanner.add("the root key", self.root_key.expose());
        scanner.add("the storage key", self.derive_key("storage").expose());
        scanner.add("a seal's private key", self.seal_key.expose());
    }

    /// Adds the keys that the node derives from the root key for each use.
    pub(crate) fn add_derived_keys(&self, scanner: &mut SecretScanner) {
        scanner.add("the authority key", self.derive_key("authority").expose());
    }

    /// Finds the wrapped cluster key in `haystacks`, and derives the audit pseudonym key from it.
    pub(crate) fn audit_key(&self, haystacks: &[&[u8]]) -> Secret<32> {
        let aad = [b"chancery cluster identity key v1".as_slice(), &self.cluster_id, &self.epoch].concat();
        let cluster_key = find_and_unwrap(haystacks, self.root_key.expose(), &aad, KeyLayout::P256.lengths);
        kdf::extract_sha512(b"chancery cluster key v1", cluster_key.expose()).expand(&[b"audit"])
    }

    /// Decrypts `1 | epoch | salt(32) | counter(8) | ciphertext | tag`. Returns `None` unless `node` wrote the record
    /// at `position` in a file of this `kind`.
    pub(super) fn decrypt_record(&self, node: u64, kind: u8, position: &[u64], record: &[u8]) -> Option<Vec<u8>> {
        let (salt, rest) = record.strip_prefix(&[1])?.strip_prefix(&self.epoch)?.split_at_checked(32)?;
        let (counter, ciphertext) = rest.split_at_checked(8)?;
        let node = node.to_be_bytes();
        let info = [b"chancery storage writer v1".as_slice(), &node, &[kind]];
        let key = kdf::extract_sha512(salt, self.derive_key("storage").expose()).expand(&info);
        let position: Vec<u8> = position.iter().flat_map(|part| part.to_be_bytes()).collect();
        let aad = [&[kind], self.cluster_id.as_slice(), &node, &position].concat();
        let nonce = [&[0; 4], counter].concat().try_into().ok()?;
        let mut buffer = ciphertext.to_vec();
        aead::Key::new(key.expose()).open(nonce, &aad, &mut buffer).ok()?;
        Some(buffer)
    }

    fn derive_key(&self, label: &str) -> Secret<32> {
        kdf::extract_sha512(b"chancery root v1", self.root_key.expose()).expand(&[label.as_bytes()])
    }

    /// Finds and unwraps the key of the `default` namespace in `haystacks`.
    pub(crate) fn namespace_key(&self, haystacks: &[&[u8]]) -> SecretBytes {
        let label = b"chancery namespace key v1".as_slice();
        let aad = [label, &self.cluster_id, &self.epoch, &default_namespace()].concat();
        find_and_unwrap(haystacks, self.root_key.expose(), &aad, &[32])
    }
}

/// The layout of an algorithm's key material: the stored algorithm number (docs/spec/keys.md), the possible lengths,
/// and the byte range of the secret part.
#[derive(Clone, Copy)]
pub(crate) struct KeyLayout {
    algorithm: u8,
    lengths: &'static [usize],
    secret_range: (usize, usize),
}

impl KeyLayout {
    /// A raw 32-byte key.
    pub(crate) const AES: Self = Self { algorithm: 0, lengths: &[32], secret_range: (0, 32) };
    /// PKCS#8 (RFC 8410 §7). The secret part is the seed.
    pub(crate) const ED25519: Self = Self { algorithm: 5, lengths: &[48], secret_range: (16, 48) };
    /// PKCS#8 (RFC 5915). The secret part is the scalar.
    pub(crate) const P256: Self = Self { algorithm: 6, lengths: &[138], secret_range: (36, 68) };
    /// PKCS#8 (RFC 8017). The secret part is a section of the first prime.
    pub(crate) const RSA: Self =
        Self { algorithm: 8, lengths: &[1_213, 1_214, 1_215, 1_216, 1_217, 1_218, 1_219], secret_range: (600, 664) };
}

/// Finds and unwraps a key version's material in `haystacks`, and adds it to the scanner. Also adds its secret part in
/// both byte orders, because libraries store big integers in little-endian order.
pub(crate) fn add_material(
    scanner: &mut SecretScanner,
    haystacks: &[&[u8]],
    namespace_key: &SecretBytes,
    (key_id, version): (&str, u32),
    layout: KeyLayout,
) {
    let key_id = hex::decode(key_id).expect("hex");
    let label = b"chancery key material v1".as_slice();
    let aad = [label, &default_namespace(), &key_id, &version.to_be_bytes(), &[layout.algorithm]].concat();
    let material = find_and_unwrap(haystacks, namespace_key.expose(), &aad, layout.lengths);
    let name = format!("version {version} of a key of algorithm {}", layout.algorithm);
    scanner.add(&name, material.expose());
    let (start, end) = layout.secret_range;
    let mut secret = material.expose()[start..end].to_vec();
    scanner.add(&format!("{name}, secret part"), &secret);
    secret.reverse();
    scanner.add(&format!("{name}, secret part reversed"), &secret);
}

fn default_namespace() -> Vec<u8> {
    [7_u32.to_be_bytes().as_slice(), b"default"].concat()
}

/// Tries to unwrap a key of one of the given lengths at every plausible offset. A wrapped key is `1 | salt (32) |
/// ciphertext | tag (16)`.
fn find_and_unwrap(haystacks: &[&[u8]], key: &[u8], aad: &[u8], lengths: &[usize]) -> SecretBytes {
    /// Length of the prefix that is checked first, which is the length of the shortest wrapped key.
    const PREFIX_BYTES: usize = 32 + wrap::OVERHEAD_BYTES;
    let key: &[u8; 32] = key.try_into().expect("32 bytes");
    let mut tried = std::collections::HashSet::new();
    for haystack in haystacks {
        let starts = haystack.iter().enumerate().filter(|(_, byte)| **byte == wrap::FORMAT);
        for (offset, _) in starts {
            let Some(prefix) = haystack.get(offset..offset + PREFIX_BYTES) else { break };
            // Skip candidates with many zeros: they are rare in ciphertext and common in the rest of memory.
            if prefix.iter().filter(|byte| **byte == 0).count() > 4 {
                continue;
            }
            // Deduplicate on the entire candidate, not its prefix: a copy in freed memory may have the same prefix but
            // be partly overwritten.
            let max_length = lengths.iter().max().map_or(0, |length| length + wrap::OVERHEAD_BYTES);
            if !tried.insert(&haystack[offset..haystack.len().min(offset + max_length)]) {
                continue;
            }
            let candidates =
                lengths.iter().filter_map(|length| haystack.get(offset..offset + length + wrap::OVERHEAD_BYTES));
            if let Some(secret) = candidates.filter_map(|candidate| wrap::unwrap(key, aad, candidate).ok()).next() {
                return secret;
            }
        }
    }
    panic!("wrapped key not found for AAD {}", aad.escape_ascii());
}
