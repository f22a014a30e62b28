//! Masks values with format-preserving encryption, deterministic encryption or one-way tokens
//! (`docs/spec/masking.md`).
//!
//! All three are deterministic, so that masked data can still be joined and searched. No error contains any part of a
//! value.

mod format_preserving;
mod settings;
mod template;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use crypto::ff1::Direction;
use crypto::{SecretBytes, mac, siv};
use types::{Reason, Refusal};

use self::format_preserving::TemplateCipher;
pub use self::settings::MaskingSettings;
pub use self::template::Template;
use crate::limits::{MASKING_TWEAK_BYTES_MAX, MASKING_VALUE_BYTES_MAX};
use crate::{KeyMaterial, Primitive, Purpose, refusals};

/// Maximum length of a masked value: the AES-SIV ciphertext of the longest value, in base64url.
pub const MASKED_BYTES_MAX: usize = ((MASKING_VALUE_BYTES_MAX + siv::IV_BYTES) * 4).div_ceil(3);

/// Masks and unmasks values with one key version and one tweak.
pub struct Masker {
    method: Method,
    tweak: String,
}

enum Method {
    Ff1(TemplateCipher),
    Siv(SecretBytes),
    Token(SecretBytes),
}

impl Masker {
    /// Prepares a key version for a batch of values. `settings` are those of the key.
    ///
    /// # Errors
    /// Returns `WrongPurpose` if the key is not a masking key, and `LimitExceeded` if the tweak is too long.
    pub fn new(material: &KeyMaterial, settings: &MaskingSettings, tweak: &str) -> Result<Self, Refusal> {
        if tweak.len() > MASKING_TWEAK_BYTES_MAX {
            return Err(refusals::too_long("the tweak", MASKING_TWEAK_BYTES_MAX));
        }
        let secret = || SecretBytes::from_vec(material.expose().to_vec());
        let method = match material.algorithm().primitive() {
            Primitive::Ff1 => {
                let template = settings.template.clone().ok_or_else(refusals::unusable_key)?;
                Method::Ff1(TemplateCipher::new(material.expose(), template)?)
            }
            Primitive::Siv => Method::Siv(secret()),
            Primitive::Token => Method::Token(secret()),
            _ => return Err(material.algorithm().wrong_purpose(Purpose::FormatPreservingEncryption)),
        };
        Ok(Self { method, tweak: tweak.to_owned() })
    }

    /// Masks a value.
    ///
    /// # Errors
    /// Returns `LimitExceeded` if the value is too long, and `InvalidArgument` if it does not match the key's template.
    pub fn mask(&self, value: &str) -> Result<String, Refusal> {
        if value.len() > MASKING_VALUE_BYTES_MAX {
            return Err(refusals::too_long("the value", MASKING_VALUE_BYTES_MAX));
        }
        let tweak = self.tweak.as_bytes();
        match &self.method {
            Method::Ff1(cipher) => cipher.apply(Direction::Encrypt, tweak, value),
            Method::Siv(key) => {
                let ciphertext = siv::encrypt(key.expose(), &[tweak], value.as_bytes());
                Ok(URL_SAFE_NO_PAD.encode(ciphertext.map_err(|_| refusals::unusable_key())?))
            }
            Method::Token(key) => {
                let tweak_len = (tweak.len() as u32).to_be_bytes();
                let token = mac::hmac_sha256(key.expose(), &[tweak_len.as_slice(), tweak, value.as_bytes()]);
                Ok(URL_SAFE_NO_PAD.encode(token))
            }
        }
    }

    /// Returns the value that [`Masker::mask`] turns into `masked`.
    ///
    /// FF1 is not authenticated: with the wrong key, version or tweak, it returns a plausible wrong value.
    ///
    /// # Errors
    /// - `LimitExceeded` if the input is too long.
    /// - `InvalidArgument` if it does not match the key's template.
    /// - `InvalidCiphertext` if an AES-SIV ciphertext does not verify.
    /// - `WrongPurpose` for a tokenization key.
    pub fn unmask(&self, masked: &str) -> Result<String, Refusal> {
        if masked.len() > MASKED_BYTES_MAX {
            return Err(refusals::too_long("the masked value", MASKED_BYTES_MAX));
        }
        let tweak = self.tweak.as_bytes();
        match &self.method {
            Method::Ff1(cipher) => cipher.apply(Direction::Decrypt, tweak, masked),
            Method::Siv(key) => {
                let ciphertext = URL_SAFE_NO_PAD.decode(masked).ok();
                let plaintext = ciphertext.and_then(|bytes| siv::decrypt(key.expose(), &[tweak], &bytes).ok());
                plaintext.and_then(|bytes| String::from_utf8(bytes).ok()).ok_or_else(|| {
                    let message = "the masked value does not verify: check the key, the version and the tweak";
                    Refusal::new(Reason::InvalidCiphertext, message)
                })
            }
            Method::Token(_) => {
                let message = "tokens are one-way and cannot be unmasked: mask the original value and compare";
                Err(Refusal::new(Reason::WrongPurpose, message))
            }
        }
    }
}

#[cfg(test)]
mod tests;
