//! Identifies DER objects by their outer structure, and wraps older key formats in the standard ones.

use crate::SecretBytes;

pub(super) const INTEGER: u8 = 0x02;
const BIT_STRING: u8 = 0x03;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const OID: u8 = 0x06;
pub(super) const SEQUENCE: u8 = 0x30;
pub(super) const CONTEXT_0: u8 = 0xa0;

const VERSION_0: &[u8] = &[INTEGER, 1, 0];
/// The AlgorithmIdentifier rsaEncryption with NULL parameters (RFC 8017 appendix A.1).
const RSA_ENCRYPTION: &[u8] = &[SEQUENCE, 13, OID, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 1, 5, 0];
/// The object identifier id-ecPublicKey (RFC 5480 section 2.1.1).
const EC_PUBLIC_KEY: &[u8] = &[OID, 7, 0x2a, 0x86, 0x48, 0xce, 0x3d, 2, 1];

/// The object identifier id-signedData (RFC 5652 section 5.1).
const SIGNED_DATA: &[u8] = &[OID, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, 2];

/// The ASN.1 type of an object.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// OneAsymmetricKey (RFC 5958).
    Pkcs8,
    /// EncryptedPrivateKeyInfo (RFC 5958).
    EncryptedPkcs8,
    /// ECPrivateKey (RFC 5915).
    Sec1,
    /// RSAPrivateKey (RFC 8017).
    Pkcs1,
    /// RSAPublicKey (RFC 8017).
    Pkcs1Public,
    /// SubjectPublicKeyInfo (RFC 5280).
    Spki,
    /// CertificationRequest (RFC 2986).
    Request,
    /// Certificate (RFC 5280).
    Certificate,
    /// ContentInfo with SignedData (RFC 5652), which a `.p7b` file uses to hold certificates.
    Pkcs7,
    /// PFX (RFC 7292).
    Pkcs12,
}

/// Returns the recognized objects at the start of a file, and the bytes after them.
pub(super) fn objects(file: &[u8]) -> (Vec<(Kind, &[u8])>, &[u8]) {
    // `openssl ecparam -genkey -outform DER` writes the curve's identifier before the key.
    let mut rest = value(file).filter(|first| first.tag == OID).map_or(file, |first| first.rest);
    let mut objects = Vec::new();
    while let Some(next) = value(rest)
        && let Some(kind) = kind(next.encoded)
    {
        objects.push((kind, next.encoded));
        rest = next.rest;
    }
    (objects, rest)
}

/// Identifies exactly one object.
pub(super) fn kind(der: &[u8]) -> Option<Kind> {
    let members = fields(der)?;
    Some(match tags(&members).as_slice() {
        [INTEGER, SEQUENCE, OCTET_STRING, ..] => Kind::Pkcs8,
        [SEQUENCE, OCTET_STRING] => Kind::EncryptedPkcs8,
        [INTEGER, OCTET_STRING, ..] => Kind::Sec1,
        [INTEGER, INTEGER, INTEGER, INTEGER, INTEGER, INTEGER, INTEGER, INTEGER, INTEGER, ..] => Kind::Pkcs1,
        [INTEGER, INTEGER] => Kind::Pkcs1Public,
        [SEQUENCE, BIT_STRING] => Kind::Spki,
        [INTEGER, SEQUENCE] | [INTEGER, SEQUENCE, SEQUENCE] => Kind::Pkcs12,
        [OID, CONTEXT_0] if members.first()?.encoded == SIGNED_DATA => Kind::Pkcs7,
        [SEQUENCE, SEQUENCE, BIT_STRING] => match tags(&fields(members.first()?.encoded)?).as_slice() {
            [INTEGER, SEQUENCE, SEQUENCE] | [INTEGER, SEQUENCE, SEQUENCE, CONTEXT_0] => Kind::Request,
            [CONTEXT_0, INTEGER, ..] | [INTEGER, SEQUENCE, SEQUENCE, SEQUENCE, SEQUENCE, SEQUENCE] => Kind::Certificate,
            _ => return None,
        },
        _ => return None,
    })
}

/// Returns the certificates in a PKCS#7 object, or `None` if it has none or has anything else in their place.
pub(super) fn pkcs7_certificates(der: &[u8]) -> Option<Vec<Vec<u8>>> {
    let signed_data = fields(der)?.get(1)?.content;
    let set = fields(signed_data)?.into_iter().find(|field| field.tag == CONTEXT_0)?.content;
    let (found, rest) = objects(set);
    let is_valid = !found.is_empty() && rest.is_empty() && found.iter().all(|(kind, _)| *kind == Kind::Certificate);
    is_valid.then(|| found.into_iter().map(|(_, certificate)| certificate.to_vec()).collect())
}

pub(super) fn pkcs1_to_pkcs8(key: &[u8]) -> SecretBytes {
    pkcs8(RSA_ENCRYPTION, key)
}

/// Returns `None` if the key does not specify its curve.
pub(super) fn sec1_to_pkcs8(key: &[u8]) -> Option<SecretBytes> {
    let curve = fields(key)?.into_iter().find(|field| field.tag == CONTEXT_0)?.content;
    Some(pkcs8(encode(SEQUENCE, &[EC_PUBLIC_KEY, curve]).expose(), key))
}

/// Returns the PKCS#1 or SEC1 key inside a PKCS#8 key, or `None` for an algorithm that has neither form.
pub(super) fn unwrap_pkcs8(key: &[u8]) -> Option<SecretBytes> {
    let members = fields(key)?;
    let algorithm = members.get(1)?;
    let inner = members.get(2)?.content;
    if algorithm.encoded == RSA_ENCRYPTION {
        return Some(SecretBytes::from_vec(inner.to_vec()));
    }
    // Outside PKCS#8, the key must name its own curve.
    let curve = encode(CONTEXT_0, &[algorithm.content.strip_prefix(EC_PUBLIC_KEY)?]);
    let mut parts: Vec<&[u8]> =
        fields(inner)?.iter().filter(|field| field.tag != CONTEXT_0).map(|field| field.encoded).collect();
    parts.insert(parts.len().min(2), curve.expose());
    Some(encode(SEQUENCE, &parts))
}

/// Returns the private scalar in a PKCS#8 key, if the key names the curve whose DER object identifier is `curve`.
pub(crate) fn ec_scalar<'a>(key: &'a [u8], curve: &[u8]) -> Option<&'a [u8]> {
    let members = fields(key)?;
    let is_on_curve = members.get(1)?.content.strip_prefix(EC_PUBLIC_KEY)? == curve;
    let scalar = fields(members.get(2)?.content)?.into_iter().nth(1)?;
    (is_on_curve && scalar.tag == OCTET_STRING).then_some(scalar.content)
}

pub(super) fn pkcs1_to_spki(key: &[u8]) -> Vec<u8> {
    encode(SEQUENCE, &[RSA_ENCRYPTION, encode(BIT_STRING, &[&[0], key]).expose()]).dangerous_into_vec()
}

fn pkcs8(algorithm: &[u8], key: &[u8]) -> SecretBytes {
    encode(SEQUENCE, &[VERSION_0, algorithm, encode(OCTET_STRING, &[key]).expose()])
}

/// A tag-length-value triple at the start of some input.
struct Value<'a> {
    tag: u8,
    content: &'a [u8],
    /// The whole triple.
    encoded: &'a [u8],
    /// The input after the triple.
    rest: &'a [u8],
}

fn value(input: &[u8]) -> Option<Value<'_>> {
    let (&[tag, first], rest) = input.split_first_chunk::<2>()?;
    let (length, rest) = match first {
        0..=0x7f => (usize::from(first), rest),
        0x81..=0x83 => {
            let (digits, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
            (digits.iter().fold(0, |length, digit| length << 8 | usize::from(*digit)), rest)
        }
        _ => return None,
    };
    let (content, rest) = rest.split_at_checked(length)?;
    Some(Value { tag, content, encoded: input.get(..input.len() - rest.len())?, rest })
}

/// Returns the fields of the input, if it is exactly one SEQUENCE.
fn fields(der: &[u8]) -> Option<Vec<Value<'_>>> {
    let mut rest = value(der).filter(|outer| outer.tag == SEQUENCE && outer.rest.is_empty())?.content;
    let mut fields = Vec::new();
    while !rest.is_empty() {
        let field = value(rest)?;
        rest = field.rest;
        fields.push(field);
    }
    Some(fields)
}

fn tags(fields: &[Value<'_>]) -> Vec<u8> {
    fields.iter().map(|field| field.tag).collect()
}

pub(super) fn encode(tag: u8, parts: &[&[u8]]) -> SecretBytes {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let digits: Vec<u8> = length.to_be_bytes().into_iter().skip_while(|digit| *digit == 0).collect();
    let header = match u8::try_from(length) {
        Ok(short @ 0..0x80) => vec![tag, short],
        _ => [&[tag, 0x80 | digits.len() as u8], digits.as_slice()].concat(),
    };
    let mut der = SecretBytes::with_capacity(header.len() + length);
    der.extend_from_slice(&header);
    parts.iter().for_each(|part| der.extend_from_slice(part));
    der
}
