//! The age header: the file key, wrapped to each recipient in a stanza, and an HMAC under that key.

use std::io::{self, BufRead, Read as _};

use aws_lc_rs::agreement::{self, PrivateKey, UnparsedPublicKey, X25519};
use base64ct::{Base64Unpadded as Base64, Encoding as _};

use super::{AgeDecryptError, FileKey, Identity, Recipient, derive_cipher, hkdf_sha256};
use crate::aead::{self, SINGLE_USE_NONCE};
use crate::{Secret, VerificationError, mac};

/// Maximum header size that is read. A header with [`super::RECIPIENTS_MAX`] recipients is much smaller.
const HEADER_BYTES_MAX: u64 = 16 * 1_024;
const VERSION: &str = "age-encryption.org/v1";
/// The length of every line of a stanza's body except the last, which is shorter.
const BODY_COLUMNS: usize = 64;

/// An X25519 stanza.
struct Stanza {
    ephemeral: [u8; 32],
    wrapped_key: [u8; 32],
}

/// A header that is well formed, but not yet authenticated.
struct Header<'a> {
    stanzas: Vec<Stanza>,
    /// The text that the MAC covers: everything up to and including `---`.
    authenticated: &'a str,
    mac: [u8; 32],
}

pub(super) fn encode(recipients: &[Recipient], file_key: &FileKey) -> io::Result<String> {
    let mut text = format!("{VERSION}\n");
    for recipient in recipients {
        let (ephemeral, mut wrapped_key) = (Identity::generate(), Vec::new());
        let public = ephemeral.recipient().0;
        let key = wrapping_key(&ephemeral, &recipient.0, &public, recipient)
            .map_err(|_| io::Error::new(io::ErrorKind::InvalidInput, format!("`{recipient}` is not a usable key")))?;
        key.seal_into(SINGLE_USE_NONCE, &[], file_key.expose(), &mut wrapped_key).map_err(io::Error::other)?;
        text += &format!("-> X25519 {}\n{}\n", Base64::encode_string(&public), Base64::encode_string(&wrapped_key));
    }
    text += "---";
    let mac = mac::hmac_sha256(mac_key(file_key).expose(), &[text.as_bytes()]);
    Ok(format!("{text} {}\n", Base64::encode_string(&mac)))
}

/// Reads exactly the header, unwraps the file key and verifies the MAC.
pub(super) fn read_file_key(input: &mut dyn BufRead, identities: &[Identity]) -> Result<FileKey, AgeDecryptError> {
    let (mut input, mut bytes) = (input.take(HEADER_BYTES_MAX), Vec::new());
    loop {
        let line_start = bytes.len();
        if input.read_until(b'\n', &mut bytes)? == 0 || bytes.get(line_start..line_start + 3) == Some(b"---") {
            break;
        }
    }
    let header = str::from_utf8(&bytes).ok().and_then(parse).ok_or(AgeDecryptError::Header)?;
    for identity in identities {
        let recipient = identity.recipient();
        for Stanza { ephemeral, wrapped_key } in &header.stanzas {
            let key = wrapping_key(identity, ephemeral, ephemeral, &recipient).map_err(|_| AgeDecryptError::Header)?;
            let mut buffer = zeroize::Zeroizing::new(wrapped_key.to_vec());
            if key.open(SINGLE_USE_NONCE, &[], &mut buffer).is_ok() {
                let is_authentic = |file_key: &FileKey| {
                    mac::verify(mac_key(file_key).expose(), &[header.authenticated.as_bytes()], &header.mac).is_ok()
                };
                return FileKey::from_slice(&buffer).filter(is_authentic).ok_or(AgeDecryptError::Header);
            }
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
    let (mut stanzas, mut types) = (Vec::new(), Vec::new());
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
        if let ["X25519", rest @ ..] = arguments.as_slice() {
            let [ephemeral] = rest else { return None };
            stanzas.push(Stanza { ephemeral: decode(ephemeral)?, wrapped_key: body.try_into().ok()? });
        }
        types.push(*arguments.first()?);
    }
    // A header needs a stanza, and a passphrase stanza must be the only one.
    let is_valid = types.len() == 1 || (types.len() > 1 && !types.contains(&"scrypt"));
    is_valid.then_some(Header { stanzas, authenticated, mac: decode(mac)? })
}

fn decode(text: &str) -> Option<[u8; 32]> {
    Base64::decode_vec(text).ok()?.try_into().ok()
}

/// Derives the key of one stanza from either side's private key. Fails if `peer` is a small-order point.
fn wrapping_key(
    private: &Identity,
    peer: &[u8; 32],
    ephemeral: &[u8; 32],
    recipient: &Recipient,
) -> Result<aead::Key, VerificationError> {
    let private = PrivateKey::from_private_key(&X25519, private.0.expose()).map_err(|_| VerificationError)?;
    agreement::agree(&private, UnparsedPublicKey::new(&X25519, peer), VerificationError, |shared| {
        Ok(derive_cipher(shared, &[*ephemeral, recipient.0].concat(), b"age-encryption.org/v1/X25519"))
    })
}

fn mac_key(file_key: &FileKey) -> Secret<32> {
    hkdf_sha256(file_key.expose(), &[], b"header")
}
