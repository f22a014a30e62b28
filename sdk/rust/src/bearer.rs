//! Bearer credentials (RFC 6750): access tokens, JWT-SVIDs and JWTs of identity providers.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use prost::bytes::Bytes;
use tonic::metadata::AsciiMetadataValue;
use zeroize::Zeroizing;

use crate::Error;

/// Maximum size of a token file. Nodes have a lower limit for the token itself.
const FILE_BYTES_MAX: usize = 32 * 1_024;

/// A token that authenticates every call of a client; see [`Credentials::bearer`](crate::Credentials::bearer).
///
/// The token is zeroized on drop and omitted from `Debug` output. Copies in the HTTP/2 and TLS buffers are not
/// zeroized.
#[derive(Clone)]
pub struct BearerToken(Source);

#[derive(Clone)]
enum Source {
    Fixed(AsciiMetadataValue),
    File(PathBuf),
}

impl BearerToken {
    /// Creates a token that never changes. Surrounding white space is ignored.
    ///
    /// # Errors
    /// Fails if `token` is empty or has a character that no token contains.
    pub fn new(token: &[u8]) -> Result<Self, Error> {
        let header = to_header(token).map_err(|reason| Error::Setup(format!("the token {reason}")))?;
        Ok(Self(Source::Fixed(header)))
    }

    /// Creates a token that is read from `path` for every call, so that a replaced file takes effect immediately. A
    /// pipe is read only once.
    ///
    /// Permissions are not checked, because Kubernetes projects tokens with mode 0644 by default.
    ///
    /// # Errors
    /// Fails if the file cannot be read now, or does not hold a token.
    pub fn from_file(path: impl Into<PathBuf>) -> Result<Self, Error> {
        let path = path.into();
        let header = read_header(&path)?;
        Ok(Self(if path.is_file() { Source::File(path) } else { Source::Fixed(header) }))
    }

    /// Returns the current value of the `authorization` header.
    pub(crate) fn header(&self) -> Result<AsciiMetadataValue, Error> {
        match &self.0 {
            Source::Fixed(header) => Ok(header.clone()),
            Source::File(path) => read_header(path),
        }
    }
}

impl std::fmt::Debug for BearerToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("BearerToken(redacted)")
    }
}

fn read_header(path: &Path) -> Result<AsciiMetadataValue, Error> {
    let invalid = |reason: &str| Error::Setup(format!("the token file `{}` {reason}", path.display()));
    // Allocate the full size up front: reallocation would leave the token in freed memory.
    let mut content = Zeroizing::new(Vec::with_capacity(FILE_BYTES_MAX + 1));
    let bytes = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut content));
    if bytes.map_err(|error| invalid(&format!("cannot be read: {error}")))? > FILE_BYTES_MAX {
        return Err(invalid(&format!("is larger than {FILE_BYTES_MAX} bytes")));
    }
    to_header(&content).map_err(invalid)
}

fn to_header(token: &[u8]) -> Result<AsciiMetadataValue, &'static str> {
    const MALFORMED: &str = "is malformed: supply only the token, without `Bearer`, quotes or JSON";
    let token = token.trim_ascii();
    if token.is_empty() {
        return Err("is empty");
    }
    // The syntax of RFC 6750 §2.1.
    if !token.iter().all(|byte| byte.is_ascii_alphanumeric() || b"-._~+/=".contains(byte)) {
        return Err(MALFORMED);
    }
    let value = Zeroizing::new([b"Bearer ".as_slice(), token].concat());
    let mut header = AsciiMetadataValue::try_from(Bytes::from_owner(value)).map_err(|_| MALFORMED)?;
    header.set_sensitive(true);
    Ok(header)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_read_again_and_errors_fail_the_call() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let path = dir.path().join("token");
        std::fs::write(&path, "first\n").expect("writes");
        let token = BearerToken::from_file(&path).expect("reads");
        assert_eq!(token.header().expect("reads"), "Bearer first");
        std::fs::write(&path, "other").expect("writes");
        assert_eq!(token.header().expect("reads"), "Bearer other");
        std::fs::write(&path, "a".repeat(FILE_BYTES_MAX + 1)).expect("writes");
        assert!(token.header().is_err());
        std::fs::remove_file(&path).expect("removes");
        assert!(token.header().is_err());
    }

    #[test]
    fn token_is_never_printed() {
        let token = BearerToken::new(b"s3cret").expect("valid");
        let printed = format!("{token:?} {:?}", token.header().expect("fixed"));
        assert!(!printed.contains("s3cret"), "{printed}");
        for malformed in ["", " \n", "Bearer s3cret", "s3cret\r\nx: y", "\"s3cret\""] {
            let error = BearerToken::new(malformed.as_bytes()).expect_err(malformed).to_string();
            assert!(!error.contains("s3cret"), "{error}");
        }
    }
}
