//! A client of ssh-agent (draft-ietf-sshm-ssh-agent) for ECDSA P-256 keys, whose encodings are those of RFC 5656 §3.1.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use crypto::sign::{self, P256Signer, POINT_BYTES};
use tokio::runtime::{Handle, RuntimeFlavor};
use types::Millis;
use types::limits::CLIENT_SIGNATURE_TIMEOUT;
use zeroize::Zeroizing;

const KEY_TYPE: &str = "ecdsa-sha2-nistp256";
const CURVE: &[u8] = b"nistp256";
/// The largest message that OpenSSH accepts.
const REPLY_BYTES_MAX: usize = 256 * 1_024;
/// The DER bytes before the private scalar in a PKCS#8 document (RFC 5915 §3).
const SCALAR_PREFIX: &[u8] = &[0x02, 0x01, 0x01, 0x04, 0x20];

const SUCCESS: u8 = 6;
const REQUEST_IDENTITIES: u8 = 11;
const IDENTITIES_ANSWER: u8 = 12;
const SIGN_REQUEST: u8 = 13;
const SIGN_RESPONSE: u8 = 14;
const REMOVE_IDENTITY: u8 = 18;
const ADD_ID_CONSTRAINED: u8 = 25;
const CONSTRAIN_LIFETIME: u8 = 1;

/// An error from using ssh-agent.
#[derive(Debug, thiserror::Error)]
pub enum SshAgentError {
    /// No agent is configured.
    #[error("ssh-agent is not running, because SSH_AUTH_SOCK is not set: start it with `eval \"$(ssh-agent)\"`")]
    NotRunning,
    /// The socket cannot be used.
    #[error("cannot reach ssh-agent at `{}` ({source}): check SSH_AUTH_SOCK", path.display())]
    Unreachable {
        /// The agent's socket.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The agent is still waiting for its user.
    #[error("ssh-agent did not respond within {CLIENT_SIGNATURE_TIMEOUT}: touch or confirm the key when it asks")]
    TimedOut,
    /// The agent does not list the key.
    #[error("ssh-agent does not have the operator key: add it with `ssh-add`, or `ssh-add -s` for a smart card")]
    MissingKey,
    /// The agent, its device or its user refused the request.
    #[error("ssh-agent refused the request: check that it is unlocked, and that the key's device is present")]
    Refused,
    /// The reply cannot be used.
    #[error("ssh-agent sent an invalid reply")]
    InvalidReply,
}

/// A public key, and the agent that may have its private key. Each call opens a connection and blocks.
#[derive(Clone, Debug)]
pub struct SshAgentKey {
    socket: PathBuf,
    point: [u8; POINT_BYTES],
}

impl SshAgentKey {
    /// Finds the key with this uncompressed point in the agent at `SSH_AUTH_SOCK`. That needs no touch or PIN.
    ///
    /// # Errors
    /// Fails if the agent cannot be reached or does not have the key.
    pub fn find(point: [u8; POINT_BYTES]) -> Result<Self, SshAgentError> {
        let key = Self { socket: socket()?, point };
        let reply = key.call(&[&[REQUEST_IDENTITIES]], IDENTITIES_ANSWER)?;
        // A count is followed by each key and its comment.
        let mut rest = reply.get(4..).unwrap_or_default();
        let blob = key.blob();
        let is_listed = std::iter::from_fn(|| take_string(&mut rest)).step_by(2).any(|listed| listed == blob);
        if is_listed { Ok(key) } else { Err(SshAgentError::MissingKey) }
    }

    /// Gives a private key to the agent at `SSH_AUTH_SOCK`, which deletes it after `lifetime`.
    ///
    /// # Errors
    /// Fails if the agent cannot be reached or refuses the key.
    pub fn add(signer: &P256Signer, comment: &str, lifetime: Millis) -> Result<Self, SshAgentError> {
        // A signer has exactly these two parts, and the agent would refuse anything else.
        let key = Self { socket: socket()?, point: signer.public_point().try_into().unwrap_or([0; POINT_BYTES]) };
        let pkcs8 = signer.to_pkcs8();
        let scalar = pkcs8.expose().windows(SCALAR_PREFIX.len() + 32).find_map(|der| der.strip_prefix(SCALAR_PREFIX));
        let private = Zeroizing::new(strings(&[&integer(scalar.unwrap_or_default()), comment.as_bytes()]));
        // OpenSSH would keep a key with the lifetime zero forever.
        let seconds = u32::try_from(lifetime.to_std().as_secs().max(1)).unwrap_or(u32::MAX).to_be_bytes();
        key.call(&[&[ADD_ID_CONSTRAINED], &key.blob(), &private, &[CONSTRAIN_LIFETIME], &seconds], SUCCESS)?;
        Ok(key)
    }

    /// Returns the public key as an uncompressed point.
    #[must_use]
    pub const fn point(&self) -> &[u8; POINT_BYTES] {
        &self.point
    }

    /// Returns the public key as an OpenSSH line without a comment.
    #[must_use]
    pub fn public_key_line(&self) -> String {
        format!("{KEY_TYPE} {}", STANDARD.encode(self.blob()))
    }

    /// Returns a DER signature, which has been verified.
    ///
    /// # Errors
    /// Fails if the agent does not sign within [`CLIENT_SIGNATURE_TIMEOUT`].
    pub fn sign(&self, message: &[u8]) -> Result<Vec<u8>, SshAgentError> {
        let reply = self.call(&[&[SIGN_REQUEST], &strings(&[&self.blob(), message]), &[0; 4]], SIGN_RESPONSE)?;
        let spki = sign::p256_spki(&self.point);
        let signature = parse_signature(&reply).filter(|der| sign::verify_p256_spki(&spki, message, der).is_ok());
        signature.ok_or(SshAgentError::InvalidReply)
    }

    /// Deletes the key from the agent.
    ///
    /// # Errors
    /// Fails if the agent cannot be reached or does not delete the key.
    pub fn remove(&self) -> Result<(), SshAgentError> {
        self.call(&[&[REMOVE_IDENTITY], &strings(&[&self.blob()])], SUCCESS).map(drop)
    }

    fn blob(&self) -> Vec<u8> {
        strings(&[KEY_TYPE.as_bytes(), CURVE, &self.point])
    }

    /// Sends a message, and returns the content of a reply of the type `expected`.
    fn call(&self, parts: &[&[u8]], expected: u8) -> Result<Vec<u8>, SshAgentError> {
        let request = Zeroizing::new(strings(&[&Zeroizing::new(parts.concat())]));
        // rustls signs synchronously, so other tasks must move to another thread while the agent waits for its user.
        let reply = match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
            Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(|| self.exchange(&request)),
            _ => self.exchange(&request),
        };
        let reply = reply.map_err(|source| match source.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => SshAgentError::TimedOut,
            io::ErrorKind::InvalidData => SshAgentError::InvalidReply,
            _ => SshAgentError::Unreachable { path: self.socket.clone(), source },
        })?;
        reply.strip_prefix(&[expected]).map(<[u8]>::to_vec).ok_or(SshAgentError::Refused)
    }

    fn exchange(&self, request: &[u8]) -> io::Result<Vec<u8>> {
        let mut stream = UnixStream::connect(&self.socket)?;
        stream.set_read_timeout(Some(CLIENT_SIGNATURE_TIMEOUT.to_std()))?;
        stream.write_all(request)?;
        let mut length = [0; 4];
        stream.read_exact(&mut length)?;
        let length = usize::try_from(u32::from_be_bytes(length)).ok().filter(|length| *length <= REPLY_BYTES_MAX);
        let mut reply = vec![0; length.ok_or(io::ErrorKind::InvalidData)?];
        stream.read_exact(&mut reply)?;
        Ok(reply)
    }
}

/// Parses one OpenSSH public key line, `ecdsa-sha2-nistp256 BASE64 [COMMENT]`, into an uncompressed point.
///
/// # Errors
/// Returns a message for the user if the text is anything else.
pub fn parse_public_key(text: &str) -> Result<[u8; POINT_BYTES], &'static str> {
    if text.trim().lines().count() > 1 {
        return Err("it has more than one line: keep only the line of the operator's key");
    }
    let mut words = text.split_whitespace();
    match words.next().unwrap_or_default() {
        KEY_TYPE => {}
        other if other.starts_with("sk-") => {
            return Err("a FIDO key (`sk-`) cannot sign a TLS handshake: use a P-256 key in the device's PIV \
                        application, with `ssh-add -s`");
        }
        _ => return Err("it is not an `ecdsa-sha2-nistp256` key: generate one with `ssh-keygen -t ecdsa -b 256`"),
    }
    let blob = words.next().and_then(|encoded| STANDARD.decode(encoded).ok()).unwrap_or_default();
    let point = blob.strip_prefix(strings(&[KEY_TYPE.as_bytes(), CURVE]).as_slice());
    let point = point.and_then(|mut rest| take_string(&mut rest).filter(|_| rest.is_empty()));
    let point = point.filter(|point| point.first() == Some(&4)).and_then(|point| point.try_into().ok());
    point.ok_or("the OpenSSH public key is malformed")
}

/// Converts the content of the agent's reply to a DER signature, without verifying it.
#[must_use]
pub fn parse_signature(mut reply: &[u8]) -> Option<Vec<u8>> {
    let mut signature = take_string(&mut reply)?;
    take_string(&mut signature).filter(|kind| *kind == KEY_TYPE.as_bytes())?;
    let mut numbers = take_string(&mut signature)?;
    let mut sequence = Vec::new();
    for _ in 0..2 {
        let number = integer(take_string(&mut numbers)?);
        sequence.extend([0x02, u8::try_from(number.len()).ok().filter(|length| *length <= 33)?]);
        sequence.extend_from_slice(&number);
    }
    Some([[0x30, u8::try_from(sequence.len()).ok()?].as_slice(), &sequence].concat())
}

fn socket() -> Result<PathBuf, SshAgentError> {
    let path = std::env::var_os("SSH_AUTH_SOCK").filter(|path| !path.is_empty());
    path.map(PathBuf::from).ok_or(SshAgentError::NotRunning)
}

/// Encodes a positive big-endian number in the shortest two's complement form, which both SSH and DER require.
fn integer(number: &[u8]) -> Zeroizing<Vec<u8>> {
    let digits = number.get(number.iter().take_while(|byte| **byte == 0).count()..).unwrap_or_default();
    let padding: &[u8] = if digits.first().is_some_and(|byte| *byte >= 0x80) { &[0] } else { &[] };
    Zeroizing::new([padding, digits].concat())
}

/// Encodes each value after its length (RFC 4251 §5). It allocates once, so no copy of a secret stays behind.
fn strings(values: &[&[u8]]) -> Vec<u8> {
    let mut encoded = Vec::with_capacity(values.iter().map(|value| 4 + value.len()).sum());
    for value in values {
        encoded.extend(u32::try_from(value.len()).unwrap_or(u32::MAX).to_be_bytes());
        encoded.extend_from_slice(value);
    }
    encoded
}

fn take_string<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = input.split_first_chunk::<4>()?;
    let (value, rest) = rest.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)?;
    *input = rest;
    Some(value)
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    fn point(signer: &P256Signer) -> [u8; POINT_BYTES] {
        signer.public_point().try_into().expect("is uncompressed")
    }

    /// Returns a whole reply with the signature of `signer`, whose numbers have needless zeros.
    fn signature_reply(signer: &P256Signer, message: &[u8]) -> Vec<u8> {
        let fixed = crypto::jws::sign_es256(signer, message);
        let [r, s] = [&fixed[..32], &fixed[32..]].map(|number| [[0, 0].as_slice(), number].concat());
        let signature = strings(&[KEY_TYPE.as_bytes(), &strings(&[&r, &s])]);
        strings(&[&[vec![SIGN_RESPONSE], strings(&[&signature])].concat()])
    }

    #[test]
    fn only_a_valid_signature_of_the_key_is_accepted() {
        let dir = tempfile::tempdir().expect("temp dir");
        let signer = P256Signer::generate();
        let key = SshAgentKey { socket: dir.path().join("agent"), point: point(&signer) };
        assert!(matches!(key.sign(b"m"), Err(SshAgentError::Unreachable { .. })));
        let listener = UnixListener::bind(&key.socket).expect("binds");
        let sign = |reply: Vec<u8>| {
            std::thread::scope(|scope| {
                let signing = scope.spawn(|| key.sign(b"m"));
                let (mut stream, _) = listener.accept().expect("accepts");
                stream.write_all(&reply).expect("writes");
                signing.join().expect("does not panic")
            })
        };
        let signature = sign(signature_reply(&signer, b"m")).expect("signs");
        assert_eq!(sign::verify_p256_spki(&signer.spki_der(), b"m", &signature), Ok(()));
        assert!(matches!(sign(strings(&[&[5]])), Err(SshAgentError::Refused)));
        for reply in [signature_reply(&P256Signer::generate(), b"m"), strings(&[&[SIGN_RESPONSE]]), vec![0xff; 4]] {
            assert!(matches!(sign(reply), Err(SshAgentError::InvalidReply)));
        }
    }

    #[test]
    fn public_key_is_one_line_with_a_p256_key() {
        let key = SshAgentKey { socket: PathBuf::new(), point: point(&P256Signer::generate()) };
        let line = format!("{} PIV AUTH pubkey\r\n", key.public_key_line());
        assert_eq!(parse_public_key(&line), Ok(key.point));
        for (text, advice) in [
            (line.repeat(2), "one line"),
            (format!("{KEY_TYPE} {}", STANDARD.encode(&key.blob()[..100])), "malformed"),
            ("ssh-ed25519 AAAA".to_owned(), "ssh-keygen -t ecdsa"),
            ("ssh-rsa AAAA".to_owned(), "ssh-keygen -t ecdsa"),
            ("sk-ecdsa-sha2-nistp256@openssh.com AAAA".to_owned(), "PIV"),
        ] {
            assert!(parse_public_key(&text).is_err_and(|reason| reason.contains(advice)), "{text}");
        }
    }
}
