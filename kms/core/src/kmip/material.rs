//! The secret of an object, and the structures in which KMIP carries it (§2.1.3, §2.2.2 and §2.2.7).

use crypto::SecretBytes;
use serde::{Deserialize, Serialize};
use types::{Reason, Refusal};

use super::ttlv::Item;
use super::{Attribute, KmipObject, Tag, attribute};
use crate::import_export::lock_secret;
use crate::limits::KMIP_SECRET_BYTES_MAX;
use crate::{Algorithm, KeyMaterial, NewMaterial, Origin, Purpose};

/// The value of `Cryptographic Algorithm` for AES.
pub(super) const AES: u32 = 3;
const RAW_FORMAT: u32 = 1;
const OPAQUE_FORMAT: u32 = 2;
const TRANSPARENT_SYMMETRIC_FORMAT: u32 = 7;
const SHA_256: u32 = 6;
const UNSPECIFIED_RNG: u32 = 1;

/// What an object holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ObjectType {
    /// An AES key.
    SymmetricKey,
    /// A password or seed.
    SecretData {
        /// The `Secret Data Type`.
        kind: u32,
        /// The `Key Format Type` in which it was registered, and is returned.
        format: u32,
    },
}

/// The secret of an object.
#[derive(Debug)]
pub struct KmipMaterial {
    /// What it is.
    pub object_type: ObjectType,
    secret: SecretBytes,
    pub(super) origin: Origin,
}

impl ObjectType {
    /// The value of `Object Type` for a symmetric key.
    pub const SYMMETRIC_KEY: u32 = 2;
    /// The value of `Object Type` for secret data.
    pub const SECRET_DATA: u32 = 7;

    /// Returns the value of `Object Type`.
    #[must_use]
    pub const fn code(self) -> u32 {
        if matches!(self, Self::SymmetricKey) { Self::SYMMETRIC_KEY } else { Self::SECRET_DATA }
    }

    /// Returns the algorithm of a key that holds such an object.
    #[must_use]
    pub const fn algorithm(self) -> Algorithm {
        if matches!(self, Self::SymmetricKey) { Algorithm::KmipAes } else { Algorithm::KmipSecretData }
    }
}

impl KmipMaterial {
    /// Generates the key that `attributes` describe.
    ///
    /// # Errors
    /// Returns `InvalidArgument` unless they ask for AES with 128, 192 or 256 bits.
    pub fn generate(attributes: &[Attribute]) -> Result<Self, Refusal> {
        let find = |name: &str| attributes.iter().find(|attribute| attribute.name == name);
        let bits = find(attribute::LENGTH).and_then(Attribute::read::<i32>).and_then(|bits| bits.try_into().ok());
        let bits: usize = bits.unwrap_or(0);
        check_aes(find(attribute::ALGORITHM).and_then(Attribute::read), bits)?;
        let secret = crypto::entropy::secret_bytes(bits / 8);
        Ok(Self { object_type: ObjectType::SymmetricKey, secret, origin: Origin::Generated })
    }

    /// Decodes the structure `Symmetric Key` or `Secret Data`. `attributes` may name the algorithm in its place.
    ///
    /// # Errors
    /// Returns `Unimplemented` for a wrapped key or an unknown format, and `InvalidArgument` for another algorithm than
    /// AES or a wrong length.
    pub fn decode(bytes: &[u8], attributes: &[Attribute]) -> Result<Self, Refusal> {
        let object = Item::decode(bytes)?;
        let block: &Item = object.required(Tag::KEY_BLOCK)?;
        let format: u32 = block.required(Tag::KEY_FORMAT_TYPE)?;
        let is_known = matches!(format, RAW_FORMAT | OPAQUE_FORMAT | TRANSPARENT_SYMMETRIC_FORMAT);
        if !is_known || block.has(Tag::KEY_WRAPPING_DATA) || block.has(Tag::KEY_COMPRESSION_TYPE) {
            return Err(Refusal::new(Reason::Unimplemented, "send the key unwrapped, in the raw format"));
        }
        let value: &Item = block.required(Tag::KEY_VALUE)?;
        let secret: &[u8] = match format {
            TRANSPARENT_SYMMETRIC_FORMAT => value.required::<&Item>(Tag::KEY_MATERIAL)?.required(Tag::KEY)?,
            _ => value.required(Tag::KEY_MATERIAL)?,
        };
        let object_type = if object.tag == Tag::SYMMETRIC_KEY {
            let stated = attributes.iter().find(|attribute| attribute.name == attribute::ALGORITHM);
            let algorithm = block.optional(Tag::CRYPTOGRAPHIC_ALGORITHM)?.or(stated.and_then(Attribute::read));
            check_aes(algorithm, secret.len() * 8)?;
            ObjectType::SymmetricKey
        } else if (1..=KMIP_SECRET_BYTES_MAX).contains(&secret.len()) {
            ObjectType::SecretData { kind: object.required(Tag::SECRET_DATA_TYPE)?, format: format.min(OPAQUE_FORMAT) }
        } else {
            return Err(Refusal::invalid(format!("secret data must have 1 to {KMIP_SECRET_BYTES_MAX} bytes")));
        };
        Ok(Self { object_type, secret: SecretBytes::from_vec(secret.to_vec()), origin: Origin::Registered })
    }

    /// Returns the material in the form that a keyring wraps.
    ///
    /// # Errors
    /// Fails if no more memory can be locked.
    pub fn to_new_material(&self) -> Result<NewMaterial, Refusal> {
        Ok(NewMaterial { secret: lock_secret(self.secret.expose())?, public: Vec::new(), origin: self.origin })
    }

    /// Returns the attributes that follow from the secret. Secret data gets no digest, because it may be a password
    /// that could then be guessed.
    pub(super) fn attributes(&self) -> Vec<Attribute> {
        let mut attributes = vec![Attribute::new(attribute::OBJECT_TYPE, self.object_type.code())];
        if self.object_type == ObjectType::SymmetricKey {
            let digest = vec![
                Tag::HASHING_ALGORITHM.with(SHA_256),
                Tag::DIGEST_VALUE.with(crypto::hash::sha256(self.secret.expose()).to_vec()),
                Tag::KEY_FORMAT_TYPE.with(RAW_FORMAT),
            ];
            attributes.extend([
                Attribute::new(attribute::ALGORITHM, AES),
                Attribute::new(attribute::LENGTH, bit_length(self.secret.expose())),
                Attribute::new(attribute::DIGEST, digest),
            ]);
        }
        if self.origin == Origin::Generated {
            let generator = vec![Tag::RNG_ALGORITHM.with(UNSPECIFIED_RNG)];
            attributes.push(Attribute::new(attribute::RANDOM_NUMBER_GENERATOR, generator));
        }
        attributes
    }
}

impl KmipObject {
    /// Returns the structure `Symmetric Key` or `Secret Data`, with the secret in the clear.
    ///
    /// # Errors
    /// Returns `WrongPurpose` if `material` was not created for KMIP.
    pub fn export(&self, material: &KeyMaterial) -> Result<Item, Refusal> {
        material.algorithm().check_purpose(Purpose::Kmip)?;
        Ok(match self.object_type {
            ObjectType::SymmetricKey => symmetric_key(material.expose(), RAW_FORMAT),
            ObjectType::SecretData { kind, format } => {
                let value = Tag::KEY_VALUE.with(vec![Tag::KEY_MATERIAL.with(material.expose().to_vec())]);
                let block = Tag::KEY_BLOCK.with(vec![Tag::KEY_FORMAT_TYPE.with(format), value]);
                Tag::SECRET_DATA.with(vec![Tag::SECRET_DATA_TYPE.with(kind), block])
            }
        })
    }
}

/// Returns a result of [`KmipObject::export`] in the `Key Format Type` that a client asked for, or `None` if the object
/// cannot have that format.
#[must_use]
pub fn convert_format(object: Item, wanted: u32) -> Option<Item> {
    let block: &Item = object.required(Tag::KEY_BLOCK).ok()?;
    if block.required::<u32>(Tag::KEY_FORMAT_TYPE).ok()? == wanted {
        return Some(object);
    }
    let key: &[u8] = block.required::<&Item>(Tag::KEY_VALUE).ok()?.required(Tag::KEY_MATERIAL).ok()?;
    let can_convert = object.tag == Tag::SYMMETRIC_KEY && wanted == TRANSPARENT_SYMMETRIC_FORMAT;
    can_convert.then(|| symmetric_key(key, wanted))
}

/// Returns the structure `Symmetric Key`, in the raw or the transparent format.
fn symmetric_key(key: &[u8], format: u32) -> Item {
    let material = match format {
        TRANSPARENT_SYMMETRIC_FORMAT => Tag::KEY_MATERIAL.with(vec![Tag::KEY.with(key.to_vec())]),
        _ => Tag::KEY_MATERIAL.with(key.to_vec()),
    };
    Tag::SYMMETRIC_KEY.with(vec![Tag::KEY_BLOCK.with(vec![
        Tag::KEY_FORMAT_TYPE.with(format),
        Tag::KEY_VALUE.with(vec![material]),
        Tag::CRYPTOGRAPHIC_ALGORITHM.with(AES),
        Tag::CRYPTOGRAPHIC_LENGTH.with(bit_length(key)),
    ])])
}

fn check_aes(algorithm: Option<u32>, bits: usize) -> Result<(), Refusal> {
    if algorithm == Some(AES) && matches!(bits, 128 | 192 | 256) {
        return Ok(());
    }
    Err(Refusal::invalid("a symmetric key must have the algorithm AES and a length of 128, 192 or 256 bits"))
}

fn bit_length(key: &[u8]) -> i32 {
    i32::try_from(key.len() * 8).unwrap_or(i32::MAX)
}
