//! The format in which numbered versions are imported (`docs/spec/import.md`).
//!
//! Each version is its number (4 bytes), its creation time in Unix milliseconds (8), the lengths of its HMAC key and of
//! its secret (2 each), and those two values. Numbers are big-endian.

use crypto::SecretBytes;
use types::{Refusal, Time};

use crate::import_export::{lock_secret, unwrap_secret};
use crate::limits::{VAULT_IMPORT_BYTES_MAX, VAULT_IMPORT_VERSIONS_MAX};
use crate::{Algorithm, KeyFormat, KeyMaterial, NewMaterial, Origin};

/// One version of a key, as Vault stores it.
#[derive(Debug)]
pub struct ImportedVersion {
    /// The version number.
    pub number: u32,
    /// When Vault created the version.
    pub created: Time,
    /// The separate HMAC key: 32 bytes, or none for an HMAC key.
    pub hmac_key: SecretBytes,
    /// The symmetric key, or the private key as PKCS#8.
    pub secret: SecretBytes,
}

/// An imported version that is valid for its algorithm. It is not in locked memory, which all tenants share.
#[derive(Debug)]
pub struct CheckedVersion {
    /// The version number.
    pub number: u32,
    /// When Vault created the version.
    pub created: Time,
    material: SecretBytes,
    public: Vec<u8>,
    origin: Origin,
}

impl CheckedVersion {
    /// Copies the material into locked memory.
    ///
    /// # Errors
    /// Returns `Internal` if no memory can be locked.
    pub fn material(&self) -> Result<NewMaterial, Refusal> {
        Ok(NewMaterial {
            secret: lock_secret(self.material.expose())?,
            public: self.public.clone(),
            origin: self.origin,
        })
    }
}

/// Encodes versions for wrapping. A value of 64 KiB or more is encoded as empty, which the import refuses.
#[must_use]
pub fn encode_versions(versions: &[ImportedVersion]) -> SecretBytes {
    let mut out =
        SecretBytes::with_capacity(versions.iter().map(|one| 16 + one.hmac_key.len() + one.secret.len()).sum());
    for ImportedVersion { number, created, hmac_key, secret } in versions {
        out.extend_from_slice(&number.to_be_bytes());
        out.extend_from_slice(&created.0.to_be_bytes());
        let values = [hmac_key, secret]
            .map(|value| u16::try_from(value.len()).map_or((0, &[][..]), |len| (len, value.expose())));
        values.iter().for_each(|(len, _)| out.extend_from_slice(&len.to_be_bytes()));
        values.iter().for_each(|(_, value)| out.extend_from_slice(value));
    }
    out
}

/// Reverses [`encode_versions`]. Returns `None` if the input is truncated, empty or has too many versions.
#[must_use]
pub fn decode_versions(mut input: &[u8]) -> Option<Vec<ImportedVersion>> {
    let mut versions = Vec::new();
    while versions.len() < VAULT_IMPORT_VERSIONS_MAX {
        let (number, rest) = input.split_first_chunk()?;
        let (created, rest) = rest.split_first_chunk()?;
        let (hmac_key_len, rest) = rest.split_first_chunk()?;
        let (secret_len, rest) = rest.split_first_chunk()?;
        let (hmac_key, rest) = rest.split_at_checked(u16::from_be_bytes(*hmac_key_len).into())?;
        let (secret, rest) = rest.split_at_checked(u16::from_be_bytes(*secret_len).into())?;
        versions.push(ImportedVersion {
            number: u32::from_be_bytes(*number),
            created: Time(u64::from_be_bytes(*created)),
            hmac_key: SecretBytes::from_vec(hmac_key.to_vec()),
            secret: SecretBytes::from_vec(secret.to_vec()),
        });
        if rest.is_empty() {
            return Some(versions);
        }
        input = rest;
    }
    None
}

/// Like [`unwrap_import`](crate::unwrap_import), for the output of [`encode_versions`].
///
/// # Errors
/// Also returns `InvalidArgument` if the algorithm is not one of Vault's, or any version is not valid for it.
pub fn unwrap_versions(
    wrapping: &KeyMaterial,
    wrapped: &[u8],
    algorithm: Algorithm,
) -> Result<Vec<CheckedVersion>, Refusal> {
    if !algorithm.is_vault() {
        return Err(Refusal::invalid(format!("{algorithm} keys cannot be imported with numbered versions")));
    }
    let (encoded, origin) = unwrap_secret(wrapping, wrapped, VAULT_IMPORT_BYTES_MAX)?;
    let versions = decode_versions(encoded.expose()).ok_or_else(|| {
        Refusal::invalid(format!("the key is truncated, or has more than {VAULT_IMPORT_VERSIONS_MAX} versions"))
    })?;
    versions.iter().map(|version| version.check(algorithm, origin)).collect()
}

impl ImportedVersion {
    pub(super) fn check(&self, algorithm: Algorithm, origin: Origin) -> Result<CheckedVersion, Refusal> {
        let number = self.number;
        let hmac_key_bytes = algorithm.hmac_key_bytes();
        let in_version =
            |refusal: Refusal| Refusal::new(refusal.reason, format!("version {number}: {}", refusal.message));
        if self.hmac_key.len() != hmac_key_bytes {
            return Err(in_version(Refusal::invalid(format!("its HMAC key must have {hmac_key_bytes} bytes"))));
        }
        let parsed = NewMaterial::parse(algorithm, KeyFormat::default_for(algorithm), &self.secret, origin);
        let NewMaterial { secret, public, origin } = parsed.map_err(in_version)?;
        let secret = secret.expose().get(hmac_key_bytes..).unwrap_or_default();
        let material = SecretBytes::from_vec([self.hmac_key.expose(), secret].concat());
        Ok(CheckedVersion { number, created: self.created, material, public, origin })
    }
}
