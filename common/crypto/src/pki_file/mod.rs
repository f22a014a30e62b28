//! Reads private keys, public keys, certificates and certificate requests from files that other tools wrote.
//!
//! A file is DER, or text with any number of PEM blocks (RFC 7468) and arbitrary text around them. Text may be UTF-8
//! or UTF-16, with or without a byte order mark, and have any line ending. Each function returns only objects of the
//! requested kind, identified by their ASN.1 structure, so a private key is never mistaken for something public.
//! Objects are not otherwise validated. Errors never contain file content.
//!
//! [`Keystore`] writes PKCS#12 files. They are never read.

mod der;
mod pem;
mod pkcs12;

use self::der::Kind;
pub(crate) use self::der::ec_scalar;
pub use self::pkcs12::Keystore;
use crate::SecretBytes;

/// Why a file does not provide the requested object.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PkiFileError {
    /// The file has no object of this kind.
    #[error("it contains no {0} in PEM or DER format")]
    Missing(&'static str),
    /// The file has several objects of this kind, and one was expected.
    #[error("it contains more than one {0}; keep only the one to use")]
    Ambiguous(&'static str),
    /// An object of this kind is truncated or corrupt.
    #[error("it contains a truncated or malformed {0}; export it again")]
    Malformed(&'static str),
    /// The private key is protected by a passphrase.
    #[error("the private key is encrypted; decrypt it with `openssl pkey -in FILE`")]
    Encrypted,
    /// The file is a PKCS#12 archive.
    #[error("it is a PKCS#12 archive; convert it with `openssl pkcs12 -in FILE -nodes`")]
    Pkcs12,
    /// The private key is in OpenSSH's own format.
    #[error("it is an OpenSSH private key; convert a copy with `ssh-keygen -p -m PKCS8 -f FILE`")]
    OpenSsh,
}

/// Returns the file's only private key as PKCS#8 DER. SEC1 and PKCS#1 keys are converted.
///
/// # Errors
/// If there is not exactly one private key, or it is encrypted or malformed.
pub fn private_key(file: &[u8]) -> Result<SecretBytes, PkiFileError> {
    let (kind, key) = PRIVATE_KEY.find_one(file)?;
    match kind {
        Kind::EncryptedPkcs8 => Err(PkiFileError::Encrypted),
        Kind::Pkcs1 => Ok(der::pkcs1_to_pkcs8(key.expose())),
        Kind::Sec1 => der::sec1_to_pkcs8(key.expose()).ok_or(PkiFileError::Malformed(PRIVATE_KEY.name)),
        _ => Ok(key),
    }
}

/// Converts a PKCS#8 private key to PKCS#1 for RSA, or to SEC1 for ECDSA. Returns `None` for any other key.
#[must_use]
pub fn traditional_private_key(pkcs8: &[u8]) -> Option<SecretBytes> {
    der::unwrap_pkcs8(pkcs8)
}

/// Returns the file's only public key as a DER SubjectPublicKeyInfo. A PKCS#1 key is converted.
///
/// # Errors
/// If there is not exactly one public key, or it is malformed.
pub fn public_key(file: &[u8]) -> Result<Vec<u8>, PkiFileError> {
    Ok(match PUBLIC_KEY.find_one(file)? {
        (Kind::Pkcs1Public, key) => der::pkcs1_to_spki(key.expose()),
        (_, key) => key.dangerous_into_vec(),
    })
}

/// Returns the file's only certificate request as PKCS#10 DER. The file may also be base64 without PEM boundaries, as
/// in EST (RFC 7030) and many web forms.
///
/// # Errors
/// If there is not exactly one request, or it is malformed.
pub fn certificate_request(file: &[u8]) -> Result<Vec<u8>, PkiFileError> {
    let bare = || pem::decode(to_utf8(file).expose()).filter(|der| der::kind(der.expose()) == Some(Kind::Request));
    let request = REQUEST.find_one(file).map(|(_, der)| der).or_else(|error| bare().ok_or(error))?;
    Ok(request.dangerous_into_vec())
}

/// Returns the file's certificates as DER, in file order. Those in PKCS#7 bundles (`.p7b`) are included.
///
/// # Errors
/// If there is none, or one is malformed.
pub fn certificates(file: &[u8]) -> Result<Vec<Vec<u8>>, PkiFileError> {
    let mut certificates = Vec::new();
    for (kind, object) in CERTIFICATE.find_all(file)? {
        if kind == Kind::Pkcs7 {
            let bundled = der::pkcs7_certificates(object.expose());
            certificates.extend(bundled.ok_or(PkiFileError::Malformed(CERTIFICATE.name))?);
        } else {
            certificates.push(object.dangerous_into_vec());
        }
    }
    Ok(certificates)
}

/// Whether the file has a PEM block or a DER object that this module recognizes, as opposed to being a raw secret.
#[must_use]
pub fn is_pem_or_der(file: &[u8]) -> bool {
    !der::objects(file).0.is_empty() || !pem::blocks(to_utf8(file).expose()).is_empty()
}

/// Converts UTF-16 text to UTF-8 and removes a byte order mark. Other input is returned unchanged.
///
/// Windows PowerShell 5 writes UTF-16 when output is redirected to a file.
#[must_use]
pub fn to_utf8(file: &[u8]) -> SecretBytes {
    let (units, decode): (_, fn([u8; 2]) -> u16) = match file {
        [0xff, 0xfe, rest @ ..] => (rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => (rest, u16::from_be_bytes),
        [1..=0x7f, 0, 1..=0x7f, 0, ..] => (file, u16::from_le_bytes),
        _ => return SecretBytes::from_vec(file.strip_prefix(UTF8_BOM).unwrap_or(file).to_vec()),
    };
    let mut text = SecretBytes::with_capacity(units.len());
    for character in char::decode_utf16(units.as_chunks::<2>().0.iter().copied().map(decode)) {
        text.extend_from_slice(character.unwrap_or(char::REPLACEMENT_CHARACTER).encode_utf8(&mut [0; 4]).as_bytes());
    }
    text
}

const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";

/// What to look for in a file.
struct Query {
    /// The object's name in errors.
    name: &'static str,
    /// PEM labels of the blocks to decode. Other blocks are skipped.
    labels: &'static [&'static str],
    /// Accepted structures. Any of them may appear under any of the labels, since some tools mislabel keys.
    kinds: &'static [Kind],
}

const PRIVATE_KEY: Query = Query {
    name: "private key",
    labels: &["PRIVATE KEY", "EC PRIVATE KEY", "RSA PRIVATE KEY", "ENCRYPTED PRIVATE KEY", "OPENSSH PRIVATE KEY"],
    kinds: &[Kind::Pkcs8, Kind::Sec1, Kind::Pkcs1, Kind::EncryptedPkcs8],
};
const PUBLIC_KEY: Query =
    Query { name: "public key", labels: &["PUBLIC KEY", "RSA PUBLIC KEY"], kinds: &[Kind::Spki, Kind::Pkcs1Public] };
const REQUEST: Query = Query {
    name: "certificate request",
    labels: &["CERTIFICATE REQUEST", "NEW CERTIFICATE REQUEST"],
    kinds: &[Kind::Request],
};
const CERTIFICATE: Query = Query {
    name: "certificate",
    labels: &["CERTIFICATE", "X509 CERTIFICATE", "PKCS7"],
    kinds: &[Kind::Certificate, Kind::Pkcs7],
};

impl Query {
    fn find_one(&self, file: &[u8]) -> Result<(Kind, SecretBytes), PkiFileError> {
        let [only] = <[_; 1]>::try_from(self.find_all(file)?).map_err(|_| PkiFileError::Ambiguous(self.name))?;
        Ok(only)
    }

    /// Returns at least one object. A file that starts with a DER object is never searched for PEM blocks, so text
    /// embedded in an object cannot replace it.
    fn find_all(&self, file: &[u8]) -> Result<Vec<(Kind, SecretBytes)>, PkiFileError> {
        let (objects, rest) = der::objects(file);
        let matches: Vec<_> = if objects.is_empty() {
            let text = to_utf8(file);
            let blocks = pem::blocks(text.expose());
            let matching =
                blocks.iter().filter(|block| self.labels.iter().any(|label| label.as_bytes() == block.label));
            matching.map(|block| self.decode(block)).collect::<Result<_, _>>()?
        } else if objects.iter().any(|(kind, _)| *kind == Kind::Pkcs12) {
            return Err(PkiFileError::Pkcs12);
        } else if !rest.trim_ascii().is_empty() {
            return Err(PkiFileError::Malformed(self.name));
        } else {
            let matching = objects.into_iter().filter(|(kind, _)| self.kinds.contains(kind));
            matching.map(|(kind, der)| (kind, SecretBytes::from_vec(der.to_vec()))).collect()
        };
        if matches.is_empty() { Err(PkiFileError::Missing(self.name)) } else { Ok(matches) }
    }

    fn decode(&self, block: &pem::Block<'_>) -> Result<(Kind, SecretBytes), PkiFileError> {
        if block.label == b"OPENSSH PRIVATE KEY" {
            return Err(PkiFileError::OpenSsh);
        }
        if block.is_encrypted() {
            return Err(PkiFileError::Encrypted);
        }
        let content = block.decode().ok_or(PkiFileError::Malformed(self.name))?;
        let kind = der::kind(content.expose()).filter(|kind| self.kinds.contains(kind));
        Ok((kind.ok_or(PkiFileError::Malformed(self.name))?, content))
    }
}

#[cfg(test)]
mod tests;
