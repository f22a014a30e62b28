//! The private key file format: PKCS#8 PEM, either unencrypted or encrypted with a passphrase.
//!
//! An encrypted file has the PEM label `CHANCERY ENCRYPTED PRIVATE KEY` and the content `version(1) | memory KiB(u32
//! BE) | iterations(u32 BE) | lanes(u32 BE) | salt(16) | wrapped PKCS#8`. The key-encryption key is derived from the
//! passphrase with Argon2id. The whole header is authenticated as AAD (docs/spec/wrapping.md), so the cost parameters
//! cannot be lowered.

use crypto::password::{self, Params, SALT_BYTES};
use crypto::pki_file::{self, PkiFileError};
use crypto::sign::P256Signer;
use crypto::{SecretBytes, entropy, wrap};
use zeroize::Zeroizing;

const PLAIN_LABEL: &str = "PRIVATE KEY";
const ENCRYPTED_LABEL: &str = "CHANCERY ENCRYPTED PRIVATE KEY";
const VERSION: u8 = 1;
const HEADER_BYTES: usize = 1 + 3 * 4 + SALT_BYTES;
const AAD: &[u8] = b"chancery private key file v1";

/// An error from encoding or decoding a key file.
#[derive(Debug, thiserror::Error)]
pub enum KeyFileError {
    /// The file is not a key file, or uses an unsupported format.
    #[error("the key file is corrupt or has an unknown format: {0}")]
    Malformed(&'static str),
    /// The passphrase is wrong or the file was modified. The two cases are indistinguishable.
    #[error("the passphrase is wrong, or the key file was modified")]
    WrongPassphrase,
    /// The key is encrypted and no passphrase is available.
    #[error("the key is encrypted and no passphrase was given: {0}")]
    NoPassphrase(String),
    /// The key could not be encrypted.
    #[error("the key could not be encrypted")]
    Encrypt,
}

/// Supplies the passphrase of an encrypted key. It is called only when a passphrase is needed.
pub trait PassphraseSource {
    /// Returns the passphrase.
    ///
    /// # Errors
    /// Returns a message for the user if no passphrase is available.
    fn passphrase(&self) -> Result<SecretBytes, String>;
}

impl<F: Fn() -> Result<SecretBytes, String>> PassphraseSource for F {
    fn passphrase(&self) -> Result<SecretBytes, String> {
        self()
    }
}

/// How a private key is protected on disk.
pub enum Protection<'a> {
    /// Encrypted with this passphrase and these Argon2id parameters.
    Encrypted(&'a SecretBytes, Params),
    /// Unencrypted, protected only by file permissions. Meant for `chancery dev`, and for agents and nodes that start
    /// unattended.
    DangerousUnencrypted,
}

/// Encodes a key as PEM. The result is secret if the key is not encrypted.
///
/// # Errors
/// Fails only if the key is too long to wrap, which cannot happen for P-256.
pub fn encode_key(signer: &P256Signer, protection: &Protection<'_>) -> Result<Zeroizing<String>, KeyFileError> {
    let pkcs8 = signer.to_pkcs8();
    let (label, content) = match protection {
        Protection::DangerousUnencrypted => (PLAIN_LABEL, pkcs8.expose().to_vec()),
        Protection::Encrypted(passphrase, params) => (ENCRYPTED_LABEL, encrypt(pkcs8.expose(), passphrase, *params)?),
    };
    Ok(Zeroizing::new(pem::encode(&pem::Pem::new(label, content))))
}

/// Decodes an encrypted or unencrypted key file. `passphrase` is called only if the key is encrypted.
///
/// # Errors
/// Fails if the file is malformed or cannot be decrypted.
pub fn decode_key(text: &[u8], passphrase: &dyn PassphraseSource) -> Result<P256Signer, KeyFileError> {
    let pkcs8 = match pki_file::private_key(text) {
        Ok(pkcs8) => pkcs8,
        Err(PkiFileError::Encrypted) => {
            return Err(KeyFileError::Malformed("it was encrypted by another tool; decrypt it with `openssl pkey`"));
        }
        Err(_) => {
            let file = pem::parse(pki_file::to_utf8(text).expose()).ok().filter(|file| file.tag() == ENCRYPTED_LABEL);
            let file = file.ok_or(KeyFileError::Malformed("it does not contain exactly one private key"))?;
            decrypt(file.contents(), passphrase)?
        }
    };
    P256Signer::from_pkcs8(pkcs8.expose()).map_err(|_| KeyFileError::Malformed("it does not contain a P-256 key"))
}

fn encrypt(pkcs8: &[u8], passphrase: &SecretBytes, params: Params) -> Result<Vec<u8>, KeyFileError> {
    let salt = entropy::array::<SALT_BYTES>();
    let mut file = Vec::with_capacity(HEADER_BYTES + pkcs8.len() + wrap::OVERHEAD_BYTES);
    file.push(VERSION);
    for number in [params.memory_kib(), params.iterations(), params.lanes()] {
        file.extend_from_slice(&number.to_be_bytes());
    }
    file.extend_from_slice(&salt);
    let key = password::derive(passphrase.expose(), &salt, params);
    let wrapped =
        wrap::wrap(key.expose(), entropy::array(), &[AAD, &file].concat(), pkcs8).map_err(|_| KeyFileError::Encrypt)?;
    file.extend_from_slice(&wrapped);
    Ok(file)
}

fn decrypt(file: &[u8], passphrase: &dyn PassphraseSource) -> Result<SecretBytes, KeyFileError> {
    let too_short = KeyFileError::Malformed("it is too short");
    let Some((header, wrapped)) = file.split_first_chunk::<HEADER_BYTES>() else { return Err(too_short) };
    let (version, rest) = header.split_first().ok_or(KeyFileError::Malformed("it is too short"))?;
    if *version != VERSION {
        return Err(KeyFileError::Malformed("its version is not 1"));
    }
    let (numbers, salt) = rest.split_at(3 * 4);
    let salt = salt.try_into().map_err(|_| KeyFileError::Malformed("it is too short"))?;
    let mut numbers = numbers.chunks_exact(4).map(|n| n.try_into().map_or(0, u32::from_be_bytes));
    let mut next = || numbers.next().unwrap_or(0);
    let params = Params::new(next(), next(), next())
        .map_err(|_| KeyFileError::Malformed("its Argon2id parameters are out of range"))?;
    let passphrase = passphrase.passphrase().map_err(KeyFileError::NoPassphrase)?;
    let key = password::derive(passphrase.expose(), &salt, params);
    wrap::unwrap(key.expose(), &[AAD, header].concat(), wrapped).map_err(|_| KeyFileError::WrongPassphrase)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fixed_passphrase(text: &'static str) -> impl Fn() -> Result<SecretBytes, String> {
        move || Ok(SecretBytes::from_vec(text.as_bytes().to_vec()))
    }

    fn no_passphrase() -> Result<SecretBytes, String> {
        Err("there is no terminal".to_owned())
    }

    #[test]
    fn encrypted_key_requires_correct_passphrase() {
        let signer = P256Signer::generate();
        let passphrase = SecretBytes::from_vec(b"correct horse".to_vec());
        let text =
            encode_key(&signer, &Protection::Encrypted(&passphrase, Params::dangerous_cheapest())).expect("seals");
        let decoded = decode_key(text.as_bytes(), &fixed_passphrase("correct horse")).expect("opens");
        assert_eq!(decoded.spki_der(), signer.spki_der());
        let wrong = decode_key(text.as_bytes(), &fixed_passphrase("battery staple"));
        assert!(matches!(wrong, Err(KeyFileError::WrongPassphrase)));
        assert!(matches!(decode_key(text.as_bytes(), &no_passphrase), Err(KeyFileError::NoPassphrase(_))));
    }

    #[test]
    fn unencrypted_key_needs_no_passphrase() {
        let signer = P256Signer::generate();
        let text = encode_key(&signer, &Protection::DangerousUnencrypted).expect("seals");
        assert_eq!(decode_key(text.as_bytes(), &no_passphrase).expect("opens").spki_der(), signer.spki_der());
    }

    #[test]
    fn modified_encrypted_key_is_rejected() {
        let passphrase = SecretBytes::from_vec(b"p".to_vec());
        let protection = Protection::Encrypted(&passphrase, Params::dangerous_cheapest());
        let text = encode_key(&P256Signer::generate(), &protection).expect("seals");
        let content = pem::parse(text.as_bytes()).expect("PEM").into_contents();
        // Skip the bytes that hold the Argon2id memory cost: raising the cost would only make the test slow.
        for offset in (0..content.len()).filter(|offset| !matches!(offset, 1..=4)) {
            let mut tampered = content.clone();
            tampered[offset] ^= 1;
            let tampered = pem::encode(&pem::Pem::new(ENCRYPTED_LABEL, tampered));
            assert!(decode_key(tampered.as_bytes(), &fixed_passphrase("p")).is_err(), "byte {offset}");
        }
        assert!(matches!(decode_key(b"nonsense", &no_passphrase), Err(KeyFileError::Malformed(_))));
    }
}
