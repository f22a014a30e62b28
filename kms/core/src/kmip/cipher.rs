//! Encrypt and Decrypt with an object's key (§4.29 and §4.30).

use crypto::aes_modes::{Mode, TAG_BYTES};
use types::{Reason, Refusal, Time};

use super::material::AES;
use super::object::seconds;
use super::ttlv::Item;
use super::{Attribute, KmipObject, KmipState, Tag, attribute};
use crate::{Algorithm, KeyMaterial};

const CBC: u32 = 1;
const GCM: u32 = 9;
const NO_PADDING: u32 = 1;
const PKCS5_PADDING: u32 = 3;
/// The bits of `Cryptographic Usage Mask` that allow each operation.
const ENCRYPT_BIT: i32 = 4;
const DECRYPT_BIT: i32 = 8;

/// An object's key with the parameters of one call.
pub struct Cipher<'a> {
    object: &'a KmipObject,
    material: &'a KeyMaterial,
    mode: Mode,
    has_random_iv: bool,
    associated_data: &'a [u8],
}

/// The result of an encryption.
#[derive(Debug)]
pub struct CipherText {
    /// The encrypted data.
    pub data: Vec<u8>,
    /// The IV.
    pub iv: Vec<u8>,
    /// The authentication tag, which is empty for CBC.
    pub tag: Vec<u8>,
}

impl<'a> Cipher<'a> {
    /// Reads the encoded structure `Cryptographic Parameters`. If that is empty, the object's attribute applies.
    ///
    /// # Errors
    /// Returns `WrongPurpose` for secret data, and `Unimplemented` for parameters other than CBC with PKCS#5 or no
    /// padding, and GCM with a 96-bit IV and a 128-bit tag.
    pub fn new(
        object: &'a KmipObject,
        material: &'a KeyMaterial,
        parameters: &[u8],
        associated_data: &'a [u8],
    ) -> Result<Self, Refusal> {
        if material.algorithm() != Algorithm::KmipAes {
            return Err(Refusal::new(Reason::WrongPurpose, "only a symmetric key can encrypt and decrypt"));
        }
        let stored = object.find(attribute::PARAMETERS).filter(|_| parameters.is_empty()).map(Attribute::item);
        if parameters.is_empty() && stored.is_none() {
            return Err(Refusal::invalid("neither the request nor the key has cryptographic parameters"));
        }
        let parameters = stored.map_or_else(|| Item::decode(parameters), Ok)?;
        let padding = parameters.optional(Tag::PADDING_METHOD)?.unwrap_or(NO_PADDING);
        let mode = match (parameters.required(Tag::BLOCK_CIPHER_MODE)?, padding) {
            (CBC, NO_PADDING) => Some(Mode::Cbc),
            (CBC, PKCS5_PADDING) => Some(Mode::CbcPadded),
            (GCM, NO_PADDING) => Some(Mode::Gcm),
            _ => None,
        };
        let is_aes = parameters.optional(Tag::CRYPTOGRAPHIC_ALGORITHM)?.unwrap_or(AES) == AES;
        let iv_bits: Option<i32> = parameters.optional(Tag::IV_LENGTH)?;
        let tag_bytes: Option<i32> = parameters.optional(Tag::TAG_LENGTH)?;
        let is_absent_or = |length: Option<i32>, own: usize| length.is_none_or(|length| length.try_into() == Ok(own));
        let has_our_lengths =
            |mode: &Mode| is_absent_or(iv_bits, mode.iv_bytes() * 8) && is_absent_or(tag_bytes, TAG_BYTES);
        let mode = mode.filter(|_| is_aes).filter(has_our_lengths).ok_or_else(|| {
            let message = "use AES-CBC with PKCS#5 or no padding, or AES-GCM with a 96-bit IV and a 128-bit tag";
            Refusal::new(Reason::Unimplemented, message)
        })?;
        if mode != Mode::Gcm && !associated_data.is_empty() {
            return Err(Refusal::invalid("CBC does not authenticate additional data: use GCM"));
        }
        let has_random_iv = parameters.optional(Tag::RANDOM_IV)?.unwrap_or(false);
        Ok(Self { object, material, mode, has_random_iv, associated_data })
    }

    /// Encrypts `data`. If `iv` is empty, one is generated.
    ///
    /// # Errors
    /// Returns `PreconditionFailed` if the key may not encrypt at `now`, and `InvalidArgument` if a length is wrong.
    pub fn encrypt(&self, mut data: Vec<u8>, iv: Vec<u8>, now: Time) -> Result<CipherText, Refusal> {
        let has_stopped = self.object.date(attribute::PROTECT_STOP_DATE).is_some_and(|stop| stop <= seconds(now));
        self.check_allowed(ENCRYPT_BIT, self.object.state(now) == KmipState::Active && !has_stopped)?;
        if self.has_random_iv && !iv.is_empty() {
            return Err(Refusal::invalid("the request has an IV, but its parameters ask for a random one"));
        }
        let iv =
            if iv.is_empty() { crypto::entropy::secret_bytes(self.mode.iv_bytes()).dangerous_into_vec() } else { iv };
        self.mode.encrypt(self.material.expose(), &iv, self.associated_data, &mut data).map_err(|_| {
            Refusal::invalid(format!("the IV must have {} bytes, and unpadded data whole blocks", self.mode.iv_bytes()))
        })?;
        let tag = if self.mode == Mode::Gcm { data.split_off(data.len() - TAG_BYTES) } else { Vec::new() };
        Ok(CipherText { data, iv, tag })
    }

    /// Decrypts a ciphertext. A revoked key still can, so that its data can be moved to a new key.
    ///
    /// # Errors
    /// Returns `PreconditionFailed` if the key may not decrypt at `now`, and `InvalidCiphertext` if decryption fails.
    pub fn decrypt(&self, CipherText { mut data, iv, tag }: CipherText, now: Time) -> Result<Vec<u8>, Refusal> {
        let has_started = self.object.date(attribute::PROCESS_START_DATE).is_none_or(|start| start <= seconds(now));
        self.check_allowed(DECRYPT_BIT, self.object.state(now) != KmipState::PreActive && has_started)?;
        if iv.len() != self.mode.iv_bytes() || (self.mode != Mode::Gcm && !tag.is_empty()) {
            let message = format!("the IV must have {} bytes, and only GCM has a tag", self.mode.iv_bytes());
            return Err(Refusal::invalid(message));
        }
        data.extend(tag);
        let decrypted = self.mode.decrypt(self.material.expose(), &iv, self.associated_data, &mut data);
        decrypted.map(|()| data).map_err(|_| Refusal::new(Reason::InvalidCiphertext, "the data cannot be decrypted"))
    }

    fn check_allowed(&self, usage_bit: i32, is_in_service: bool) -> Result<(), Refusal> {
        let mask = self.object.find(attribute::USAGE_MASK).and_then(Attribute::read::<i32>);
        let message = if mask.is_some_and(|mask| mask & usage_bit == 0) {
            "the key's usage mask does not allow this operation"
        } else if !is_in_service {
            "the key's state or dates do not allow this operation: activate it, or use another key"
        } else {
            return Ok(());
        };
        Err(Refusal::new(Reason::PreconditionFailed, message))
    }
}
