//! Parses the plaintext backup of a transit key, as Vault and OpenBao return it from `MOUNT/backup/KEY`.
//!
//! A backup is JSON. `policy` has the settings and the versions from `min_decryption_version` up. `archived_keys` has
//! every version that was not trimmed, at the index `version - min_available_version`.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use crypto::SecretBytes;
use crypto::asymmetric::{EncodedKeyPair, KeyType, PrivateKeyComponents};
use kms::vault::{Derivation, ImportedVersion};
use kms::{Algorithm, CheckValue};
use serde::Deserialize;
use types::{Millis, Time};
use zeroize::Zeroizing;

pub(super) const CORRUPT: &str = "the key's backup is corrupt or truncated";
pub(super) const OLD_KDF: &str = "the key is derived with `hmac-sha256-counter` (kdf 0), which is not supported";
/// The most digits that a 64-bit field has. Longer numbers are parts of key pairs.
const SMALL_NUMBER_DIGITS_MAX: usize = 19;
/// The digits of a 4,096-bit number.
const BIG_NUMBER_DIGITS_MAX: usize = 1_234;

/// The key material of a backup.
#[derive(Debug)]
pub(crate) struct Backup {
    pub(crate) derivation: Derivation,
    /// Every version that Vault still has, oldest first. There is at least one.
    pub(crate) versions: Vec<ImportedVersion>,
    /// The check value of each version, as the API shows it.
    pub(crate) check_values: BTreeMap<u32, String>,
}

#[derive(Deserialize)]
struct Document<'a> {
    #[serde(borrow)]
    policy: Policy<'a>,
    #[serde(borrow)]
    archived_keys: Archive<'a>,
}

#[derive(Deserialize)]
struct Policy<'a> {
    #[serde(rename = "type")]
    type_number: u32,
    #[serde(borrow)]
    keys: BTreeMap<u32, Entry<'a>>,
    latest_version: u32,
    #[serde(default)]
    min_available_version: u32,
    derived: bool,
    kdf: u32,
    convergent_encryption: bool,
    /// Negative if each version has its own.
    convergent_version: i64,
    #[serde(default)]
    version_template: String,
}

#[derive(Deserialize)]
struct Archive<'a> {
    #[serde(borrow)]
    keys: Vec<Entry<'a>>,
}

/// One version. The strings are base64 or decimal digits, and are borrowed so that no copy outlives the parse.
#[derive(Deserialize)]
struct Entry<'a> {
    key: Option<&'a str>,
    hmac_key: Option<&'a str>,
    ec_d: Option<&'a str>,
    ec_x: Option<&'a str>,
    ec_y: Option<&'a str>,
    #[serde(borrow)]
    rsa_key: Option<Box<RsaKey<'a>>>,
    #[serde(default)]
    convergent_version: i64,
    creation_time: u32,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RsaKey<'a> {
    n: &'a str,
    e: u32,
    d: &'a str,
    #[serde(borrow)]
    primes: [&'a str; 2],
    #[serde(borrow)]
    precomputed: Precomputed<'a>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Precomputed<'a> {
    dp: &'a str,
    dq: &'a str,
    qinv: &'a str,
}

impl Backup {
    /// Parses and checks every version. The caller gives the algorithm, from the type's name, because Vault and OpenBao
    /// number some types differently. An error never quotes key material.
    pub(crate) fn parse(json: &[u8], algorithm: Algorithm) -> Result<Self, String> {
        let json = quote_big_numbers(json);
        let Document { policy, archived_keys } =
            serde_json::from_slice(json.expose()).map_err(|_| CORRUPT.to_owned())?;
        if !type_numbers(algorithm).contains(&policy.type_number) {
            return Err(format!(
                "the key's backup has the type number {}, which is not {algorithm}",
                policy.type_number
            ));
        }
        if !["", "vault:v{{version}}:"].contains(&policy.version_template.as_str()) {
            return Err("the key has a custom `version_template`, which is not supported".to_owned());
        }
        let derivation = match (policy.derived, policy.convergent_encryption, policy.kdf) {
            (false, false, _) => Derivation::None,
            (true, _, 0) => return Err(OLD_KDF.to_owned()),
            (true, false, 1) => Derivation::Derived,
            (true, true, 1) => Derivation::Convergent,
            _ => return Err(CORRUPT.to_owned()),
        };
        derivation.check(algorithm).map_err(|refusal| refusal.message)?;
        let count = policy.latest_version.checked_sub(policy.min_available_version).map(|last| last as usize + 1);
        if count != Some(archived_keys.keys.len()) || policy.keys.keys().last() != Some(&policy.latest_version) {
            return Err(format!("{CORRUPT}: versions are missing"));
        }
        let mut backup = Self { derivation, versions: Vec::new(), check_values: BTreeMap::new() };
        let numbers = policy.min_available_version..=policy.latest_version;
        // Until a key is trimmed, the archive starts with an empty slot for version 0.
        for (number, archived) in numbers.zip(&archived_keys.keys).filter(|(number, _)| *number > 0) {
            let entry = policy.keys.get(&number).unwrap_or(archived);
            let scheme =
                if entry.convergent_version > 0 { entry.convergent_version } else { policy.convergent_version };
            if derivation == Derivation::Convergent && scheme != 3 {
                return Err(unsupported_convergent(scheme));
            }
            if entry.key.is_none() && entry.ec_d.is_none() && entry.rsa_key.is_none() {
                return Err(format!("version {number} has no private key in Vault"));
            }
            let is_consistent = archived.key.is_none() || archived.key == entry.key;
            let version = entry.to_version(number, algorithm).filter(|_| is_consistent);
            let (version, check_value) = version.ok_or_else(|| format!("{CORRUPT}: version {number} is invalid"))?;
            backup.versions.push(version);
            backup.check_values.insert(number, check_value.to_hex());
        }
        if backup.versions.is_empty() { Err(CORRUPT.to_owned()) } else { Ok(backup) }
    }
}

/// Returns the error for a key that uses an earlier convergent scheme.
pub(super) fn unsupported_convergent(version: i64) -> String {
    format!("the key uses version {version} of convergent encryption, and only version 3 is supported")
}

impl Entry<'_> {
    fn to_version(&self, number: u32, algorithm: Algorithm) -> Option<(ImportedVersion, CheckValue)> {
        let (secret, check_value) = match algorithm.key_type() {
            Some(key_type) => {
                let EncodedKeyPair { private, public } = self.key_pair(key_type)?;
                (private, CheckValue::from_public_key(&public)?)
            }
            None => {
                let secret = decode(self.key?)?;
                let lengths = algorithm.secret_lengths()?;
                let check_value = CheckValue::from_secret(algorithm, secret.expose());
                let check_value = check_value.filter(|_| lengths.contains(&secret.len()))?;
                (secret, check_value)
            }
        };
        let hmac_key = match algorithm.hmac_key_bytes() {
            0 => SecretBytes::with_capacity(0),
            length => decode(self.hmac_key?).filter(|key| key.len() == length)?,
        };
        let created = Time::EPOCH.after(Millis::from_secs(self.creation_time.into()));
        Some((ImportedVersion { number, created, hmac_key, secret }, check_value))
    }

    /// Builds the key pair, which also checks that its public and private parts match.
    fn key_pair(&self, key_type: KeyType) -> Option<EncodedKeyPair> {
        let curve = |private: &[u8], public: &[u8]| {
            key_type.import_components(PrivateKeyComponents::Curve { private, public }).ok()
        };
        let width = match key_type {
            KeyType::P256 => 32,
            KeyType::P384 => 48,
            KeyType::P521 => 66,
            KeyType::Ed25519 => {
                let key = decode(self.key?)?;
                let (seed, public) = key.expose().split_at_checked(32).filter(|_| key.len() == 64)?;
                return curve(seed, public);
            }
            _ => {
                let RsaKey { n, e, d, primes: [p, q], precomputed: Precomputed { dp, dq, qinv } } =
                    self.rsa_key.as_deref()?;
                let e = e.to_string();
                let parts = [*n, e.as_str(), *d, *p, *q, *dp, *dq, *qinv].map(|digits| to_big_endian(digits, 0));
                let parts: Vec<&[u8]> = parts.iter().flatten().map(|part| part.as_slice()).collect();
                return key_type.import_components(PrivateKeyComponents::Rsa(parts.try_into().ok()?)).ok();
            }
        };
        let [d, x, y] = [self.ec_d, self.ec_x, self.ec_y].map(|digits| to_big_endian(digits?, width));
        curve(d?.as_slice(), &[&[4][..], x?.as_slice(), y?.as_slice()].concat())
    }
}

/// Returns the numbers that a backup may have in `type`.
fn type_numbers(algorithm: Algorithm) -> &'static [u32] {
    match algorithm {
        Algorithm::VaultAes256Gcm => &[0],
        Algorithm::VaultEcdsaP256 => &[1],
        Algorithm::VaultEd25519 => &[2],
        Algorithm::VaultRsa2048 => &[3],
        Algorithm::VaultRsa4096 => &[4],
        Algorithm::VaultChaCha20Poly1305 => &[5],
        Algorithm::VaultEcdsaP384 => &[6],
        Algorithm::VaultEcdsaP521 => &[7],
        Algorithm::VaultAes128Gcm => &[8],
        Algorithm::VaultRsa3072 => &[9],
        Algorithm::VaultXChaCha20Poly1305 => &[11],
        // OpenBao's number, and Vault's.
        Algorithm::VaultHmac => &[10, 11],
        _ => &[],
    }
}

fn decode(base64: &str) -> Option<SecretBytes> {
    STANDARD.decode(base64).ok().map(SecretBytes::from_vec)
}

/// Turns long integers into strings, because serde_json would round them.
fn quote_big_numbers(json: &[u8]) -> SecretBytes {
    let mut quoted = SecretBytes::with_capacity(json.len() + json.len() / 8);
    let mut is_in_string = false;
    let mut is_escaped = false;
    for run in json.chunk_by(|left, right| left.is_ascii_digit() && right.is_ascii_digit()) {
        let quote: &[u8] = if !is_in_string && run.len() > SMALL_NUMBER_DIGITS_MAX { b"\"" } else { b"" };
        for part in [quote, run, quote] {
            quoted.extend_from_slice(part);
        }
        is_in_string ^= run == b"\"" && !is_escaped;
        is_escaped = run == b"\\" && !is_escaped;
    }
    quoted
}

/// Converts decimal digits to a big-endian number, padded with zeros to at least `width` bytes.
fn to_big_endian(digits: &str, width: usize) -> Option<Zeroizing<Vec<u8>>> {
    if digits.len() > BIG_NUMBER_DIGITS_MAX {
        return None;
    }
    // Little-endian until the end, and never reallocated.
    let mut bytes = Zeroizing::new(Vec::<u8>::with_capacity(digits.len().max(width)));
    bytes.resize(width, 0);
    for digit in digits.chars() {
        let mut carry = digit.to_digit(10)?;
        for byte in bytes.iter_mut() {
            carry += u32::from(*byte) * 10;
            *byte = carry as u8;
            carry >>= 8;
        }
        if carry > 0 {
            bytes.push(carry as u8);
        }
    }
    bytes.reverse();
    Some(bytes)
}
