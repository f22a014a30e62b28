//! The age header: the file key, wrapped to each recipient in a stanza, and an HMAC under that key.

use std::io::{self, BufRead, Read as _};

use base64ct::{Base64Unpadded as Base64, Encoding as _};

use super::{AgeDecryptError, FileKey, Identity, Recipient, abbreviate, derive_cipher, hkdf_sha256};
use crate::aead::{self, Cipher, SINGLE_USE_NONCE};
use crate::hpke::{x25519, xwing};
use crate::{Secret, VerificationError, entropy, mac};

/// Maximum header size that is read. A header with [`super::RECIPIENTS_MAX`] hybrid recipients has 25 kB.
const HEADER_BYTES_MAX: u64 = 32 * 1_024;
const VERSION: &str = "age-encryption.org/v1";
/// The length of every line of a stanza's body except the last, which is shorter.
const BODY_COLUMNS: usize = 64;
/// The HPKE `info` of an `mlkem768x25519` stanza.
const HYBRID_INFO: &[u8] = b"age-encryption.org/mlkem768x25519";

/// A stanza whose argument is an encapsulated key of `N` bytes.
struct Stanza<const N: usize> {
    enc: [u8; N],
    wrapped_key: [u8; 32],
}

/// A header that is well formed, but not yet authenticated.
struct Header<'a> {
    hybrid_stanzas: Vec<Stanza<{ xwing::ENC_BYTES }>>,
    x25519_stanzas: Vec<Stanza<{ x25519::PUBLIC_KEY_BYTES }>>,
    /// The text that the MAC covers: everything up to and including `---`.
    authenticated: &'a str,
    mac: [u8; 32],
}

pub(super) fn encode(recipients: &[Recipient], file_key: &FileKey) -> io::Result<String> {
    let mut text = format!("{VERSION}\n");
    for recipient in recipients {
        text += &wrap(recipient, file_key).map_err(|_| {
            let message = format!("`{}` is not a usable key", abbreviate(&recipient.to_string()));
            io::Error::new(io::ErrorKind::InvalidInput, message)
        })?;
    }
    text += "---";
    let mac = mac::hmac_sha256(mac_key(file_key).expose(), &[text.as_bytes()]);
    Ok(format!("{text} {}\n", Base64::encode_string(&mac)))
}

/// Reads exactly the header, unwraps the file key and verifies the MAC.
pub(super) fn read_file_key(input: &mut dyn BufRead, identities: &[Identity]) -> Result<FileKey, AgeDecryptError> {
    let mut input = input.take(HEADER_BYTES_MAX);
    let mut bytes = Vec::new();
    loop {
        let line_start = bytes.len();
        if input.read_until(b'\n', &mut bytes)? == 0 || bytes.get(line_start..line_start + 3) == Some(b"---") {
            break;
        }
    }
    let header = str::from_utf8(&bytes).ok().and_then(parse).ok_or(AgeDecryptError::Header)?;
    for identity in identities {
        if let Some(file_key) = unwrap(identity, &header).map_err(|_| AgeDecryptError::Header)? {
            let verified = mac::verify(mac_key(&file_key).expose(), &[header.authenticated.as_bytes()], &header.mac);
            return verified.map(|()| file_key).map_err(|_| AgeDecryptError::Header);
        }
    }
    Err(AgeDecryptError::NoMatchingIdentity)
}

/// Accepts only the canonical encoding. Stanzas of other types are checked for syntax and skipped. That includes
/// passphrase stanzas, whose author would choose the scrypt cost that the reader must pay.
fn parse(text: &str) -> Option<Header<'_>> {
    let (authenticated, mac) = text.strip_suffix('\n')?.rsplit_once(' ')?;
    let mut lines = authenticated.strip_suffix("\n---")?.split('\n');
    if lines.next()? != VERSION {
        return None;
    }
    let mut hybrid_stanzas = Vec::new();
    let mut x25519_stanzas = Vec::new();
    let mut types = Vec::new();
    while let Some(line) = lines.next() {
        let arguments: Vec<&str> = line.strip_prefix("-> ")?.split(' ').collect();
        if !arguments.iter().all(|word| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_graphic())) {
            return None;
        }
        let mut body = Vec::new();
        loop {
            let line = lines.next().filter(|line| line.len() <= BODY_COLUMNS)?;
            body.extend(Base64::decode_vec(line).ok()?);
            if line.len() < BODY_COLUMNS {
                break;
            }
        }
        match arguments.as_slice() {
            ["mlkem768x25519", rest @ ..] => hybrid_stanzas.push(parse_stanza(rest, &body)?),
            ["X25519", rest @ ..] => x25519_stanzas.push(parse_stanza(rest, &body)?),
            _ => {}
        }
        types.push(*arguments.first()?);
    }
    // A header needs a stanza, and a passphrase stanza must be the only one.
    let is_valid = types.len() == 1 || (types.len() > 1 && !types.contains(&"scrypt"));
    is_valid.then_some(Header { hybrid_stanzas, x25519_stanzas, authenticated, mac: decode(mac)? })
}

fn parse_stanza<const N: usize>(arguments: &[&str], body: &[u8]) -> Option<Stanza<N>> {
    let [enc] = arguments else { return None };
    Some(Stanza { enc: decode(enc)?, wrapped_key: body.try_into().ok()? })
}

fn decode<const N: usize>(text: &str) -> Option<[u8; N]> {
    Base64::decode_vec(text).ok()?.try_into().ok()
}

/// Returns the stanza that wraps `file_key` to `recipient`. Fails if the recipient is not a usable key.
fn wrap(recipient: &Recipient, file_key: &FileKey) -> Result<String, VerificationError> {
    let (stanza_type, enc, body) = match recipient {
        Recipient::Hybrid(public) => {
            let (enc, context) = xwing::setup_sender(public, Cipher::ChaCha20Poly1305, HYBRID_INFO)?;
            ("mlkem768x25519", enc, context.seal(Vec::new(), &[], file_key.expose())?)
        }
        Recipient::X25519(public) => {
            let ephemeral = entropy::secret();
            let mut body = Vec::new();
            let enc = x25519::public_key(&ephemeral)?;
            let key = x25519_wrapping_key(&x25519::agree(&ephemeral, public)?, &enc, public);
            key.seal_into(SINGLE_USE_NONCE, &[], file_key.expose(), &mut body).map_err(|_| VerificationError)?;
            ("X25519", enc.to_vec(), body)
        }
    };
    Ok(format!("-> {stanza_type} {}\n{}\n", Base64::encode_string(&enc), Base64::encode_string(&body)))
}

/// Returns the file key of the first stanza that `identity` decrypts. Fails if a stanza has a small-order point.
fn unwrap(identity: &Identity, header: &Header<'_>) -> Result<Option<FileKey>, VerificationError> {
    match identity {
        Identity::Hybrid(private) => {
            let pair = xwing::KeyPair::expand(private)?;
            for Stanza { enc, wrapped_key } in &header.hybrid_stanzas {
                let context = pair.setup_recipient(enc, Cipher::ChaCha20Poly1305, HYBRID_INFO)?;
                if let Ok(file_key) = context.open(&[], wrapped_key) {
                    return Ok(FileKey::from_slice(file_key.expose()));
                }
            }
        }
        Identity::X25519(private) => {
            let public = x25519::public_key(private)?;
            for Stanza { enc, wrapped_key } in &header.x25519_stanzas {
                let key = x25519_wrapping_key(&x25519::agree(private, enc)?, enc, &public);
                let mut file_key = zeroize::Zeroizing::new(wrapped_key.to_vec());
                if key.open(SINGLE_USE_NONCE, &[], &mut file_key).is_ok() {
                    return Ok(FileKey::from_slice(&file_key));
                }
            }
        }
    }
    Ok(None)
}

fn x25519_wrapping_key(shared_secret: &Secret<32>, enc: &[u8; 32], recipient: &[u8; 32]) -> aead::Key {
    derive_cipher(shared_secret.expose(), &[*enc, *recipient].concat(), b"age-encryption.org/v1/X25519")
}

fn mac_key(file_key: &FileKey) -> Secret<32> {
    hkdf_sha256(file_key.expose(), &[], b"header")
}
