//! Loads keys, certificates and certificate requests from files that a user supplies.
//!
//! [`crypto::pki_file`] describes the accepted formats. This module adds the size limit, and errors that name the file.

use std::fmt::Display;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::Path;
use std::sync::Arc;

use crypto::SecretBytes;
use crypto::pki_file::{self, PkiFileError};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::sign::{CertifiedKey, SigningKey};
use types::limits::PKI_FILE_BYTES_MAX;
use zeroize::Zeroizing;

use crate::private_file::{self, FileError};

/// An error from loading a key, certificate or certificate request.
#[derive(Debug, thiserror::Error)]
#[error("cannot use {name}: {reason}")]
pub struct LoadError {
    name: String,
    /// The reason, without the file's name.
    pub reason: String,
    /// Whether reading failed, as opposed to the content being invalid.
    pub is_io: bool,
}

/// The contents of a file, zeroized on drop.
#[derive(Debug)]
pub struct PkiFile {
    name: String,
    content: SecretBytes,
}

impl PkiFile {
    /// Reads a file of at most [`PKI_FILE_BYTES_MAX`] bytes.
    ///
    /// # Errors
    /// Fails if the file cannot be read or is too large.
    pub fn open(path: &Path) -> Result<Self, LoadError> {
        let name = format!("`{}`", path.display());
        match File::open(path) {
            Ok(file) => Self::read(name, file),
            Err(error) => Err(LoadError { name, reason: error.to_string(), is_io: true }),
        }
    }

    /// Like [`open`](Self::open), but reads standard input if there is no path.
    ///
    /// # Errors
    /// Fails if the input cannot be read or is too large.
    pub fn open_or_stdin(path: Option<&Path>) -> Result<Self, LoadError> {
        path.map_or_else(|| Self::read("stdin".to_owned(), std::io::stdin().lock()), Self::open)
    }

    /// Like [`open`](Self::open), but with the permission checks of [`private_file::read_secret`].
    ///
    /// # Errors
    /// Also fails if other users can read the file.
    pub fn open_secret(path: &Path) -> Result<Self, LoadError> {
        let name = format!("`{}`", path.display());
        match private_file::read_secret(path) {
            Ok(content) => Self::read(name, SecretBytes::from_vec(content).expose()),
            Err(FileError::Io { source, .. }) => Err(LoadError { name, reason: source.to_string(), is_io: true }),
            Err(error) => Err(LoadError { reason: error.to_string().replacen(&name, "it", 1), name, is_io: true }),
        }
    }

    /// Returns the unmodified content.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        self.content.expose()
    }

    /// Returns the content as text, converted from UTF-16 if necessary and without a byte order mark.
    ///
    /// # Errors
    /// Fails if the content is not UTF-8 or UTF-16.
    pub fn text(&self) -> Result<Zeroizing<String>, LoadError> {
        let text = pki_file::to_utf8(self.bytes());
        let text = str::from_utf8(text.expose()).map_err(|_| self.invalid("it is not UTF-8 or UTF-16 text"))?;
        Ok(Zeroizing::new(text.to_owned()))
    }

    /// Extracts an object with one of the functions of [`crypto::pki_file`].
    ///
    /// # Errors
    /// Returns that function's error, with the file's name added.
    pub fn parse<T>(&self, extract: fn(&[u8]) -> Result<T, PkiFileError>) -> Result<T, LoadError> {
        extract(self.bytes()).map_err(|error| self.invalid(error))
    }

    /// Returns an error about this file's content.
    #[must_use]
    pub fn invalid(&self, reason: impl Display) -> LoadError {
        LoadError { name: self.name.clone(), reason: reason.to_string(), is_io: false }
    }

    fn read(name: String, mut input: impl Read) -> Result<Self, LoadError> {
        let mut file = Self { name, content: SecretBytes::with_capacity(0) };
        let mut buffer = Zeroizing::new(vec![0; 16 * 1_024]);
        while file.content.len() <= PKI_FILE_BYTES_MAX {
            match input.read(&mut buffer) {
                Ok(0) => return Ok(file),
                Ok(length) => file.content.extend_from_slice(buffer.get(..length).unwrap_or_default()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(LoadError { is_io: true, ..file.invalid(error) }),
            }
        }
        Err(file.invalid(format!("it is larger than {PKI_FILE_BYTES_MAX} bytes")))
    }
}

/// Loads the certificates in a file, in file order.
///
/// # Errors
/// Fails if the file cannot be read or has no certificate.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, LoadError> {
    Ok(PkiFile::open(path)?.parse(pki_file::certificates)?.into_iter().map(CertificateDer::from).collect())
}

/// Loads the private key in a file, for use in TLS or as proof of possession.
///
/// # Errors
/// Fails if the file cannot be read, is readable by other users, or does not have exactly one unencrypted key of a
/// supported type.
pub fn signing_key(path: &Path) -> Result<Arc<dyn SigningKey>, LoadError> {
    let file = PkiFile::open_secret(path)?;
    // The provider wipes the bytes that it is given.
    let key = PrivatePkcs8KeyDer::from(file.parse(pki_file::private_key)?.dangerous_into_vec());
    let unsupported = "the private key is not a valid RSA (2048 bits or more), P-256, P-384, P-521 or Ed25519 key";
    crypto::tls::provider().key_provider.load_private_key(key.into()).map_err(|_| file.invalid(unsupported))
}

/// Loads a certificate chain, leaf first, and the leaf's private key. Both may be in the same file.
///
/// # Errors
/// Fails in the same cases as [`certificates`] and [`signing_key`], or if the key does not match the first certificate.
pub fn certified_key(chain: &Path, key: &Path) -> Result<Arc<CertifiedKey>, LoadError> {
    let certified = CertifiedKey::new(certificates(chain)?, signing_key(key)?);
    certified.keys_match().map_err(|error| LoadError {
        name: format!("`{}`", chain.display()),
        reason: format!("its first certificate does not match the key in `{}`: {error}", key.display()),
        is_io: false,
    })?;
    Ok(Arc::new(certified))
}
