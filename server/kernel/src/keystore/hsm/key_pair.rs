//! The PKCS#11 objects and mechanisms of an issuer's key pair. Both of its objects have the same label.

use ca::pki::IssuerKeyType;
use cryptoki::mechanism::Mechanism;
use cryptoki::object::{Attribute, AttributeType, ObjectClass, ObjectHandle};
use cryptoki::session::Session;

use super::session::{HsmError, find_key, is_extractable};

const PRIVATE_KEY: &[Attribute] = &[Attribute::Class(ObjectClass::PRIVATE_KEY)];
/// The DER OIDs of the curves (RFC 5480 §2.1.1.1).
const P256: &[u8] = &[6, 8, 0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7];
const P384: &[u8] = &[6, 5, 0x2b, 0x81, 4, 0, 0x22];
/// The DER before the digest in a DigestInfo for SHA-256 (RFC 8017 §9.2).
const DIGEST_INFO: &[u8] = &[0x30, 0x31, 0x30, 13, 6, 9, 0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2, 1, 5, 0, 4, 32];

/// Returns a key pair's SubjectPublicKeyInfo, or why the key is unsuitable. Returns `None` if it does not exist and
/// `generate` is not set.
pub(super) fn find(
    session: &Session,
    label: &str,
    key_type: IssuerKeyType,
    generate: bool,
) -> Result<Option<Result<Vec<u8>, &'static str>>, HsmError> {
    let (public, private) = match find_key(session, label, PRIVATE_KEY)? {
        Some(private) => (find_key(session, label, &[Attribute::Class(ObjectClass::PUBLIC_KEY)])?, private),
        None if generate => generate_pair(session, label, key_type).map(|(public, private)| (Some(public), private))?,
        None => return Ok(None),
    };
    let Some(public) = public else { return Ok(Some(Err("has no public key with the same label"))) };
    if is_extractable(session, private)? {
        return Ok(Some(Err("is extractable")));
    }
    let wanted = [AttributeType::EcPoint, AttributeType::Modulus, AttributeType::PublicExponent];
    let spki = match session.get_attributes(public, &wanted)?.as_slice() {
        [Attribute::EcPoint(point)] => key_type.ecdsa_spki(point),
        [Attribute::Modulus(modulus), Attribute::PublicExponent(exponent)] => key_type.rsa_spki(modulus, exponent),
        _ => None,
    };
    Ok(Some(spki.ok_or("is not of the requested key type")))
}

/// Signs a digest, and returns the signature as X.509 encodes it. Returns `None` if the key is missing.
pub(super) fn sign(
    session: &Session,
    label: &str,
    key_type: IssuerKeyType,
    digest: &[u8],
) -> Result<Option<Vec<u8>>, HsmError> {
    let Some(key) = find_key(session, label, PRIVATE_KEY)? else { return Ok(None) };
    Ok(match key_type.rsa_bits() {
        Some(_) => Some(session.sign(&Mechanism::RsaPkcs, key, &[DIGEST_INFO, digest].concat())?),
        None => crypto::jws::ecdsa_raw_to_der(&session.sign(&Mechanism::Ecdsa, key, digest)?, digest.len()),
    })
}

/// Generates a key pair that can only sign, and returns its public and its private key.
fn generate_pair(
    session: &Session,
    label: &str,
    key_type: IssuerKeyType,
) -> Result<(ObjectHandle, ObjectHandle), HsmError> {
    use Attribute as A;

    let curve = if key_type == IssuerKeyType::EcdsaP384 { P384 } else { P256 };
    let (mechanism, mut public) = match key_type.rsa_bits() {
        Some(bits) => {
            (Mechanism::RsaPkcsKeyPairGen, vec![A::ModulusBits(bits.into()), A::PublicExponent(vec![1, 0, 1])])
        }
        None => (Mechanism::EccKeyPairGen, vec![A::EcParams(curve.to_vec())]),
    };
    let mut private = vec![A::Token(true), A::Label(label.into()), A::Id(label.into())];
    public.extend(private.iter().cloned().chain([A::Verify(true)]));
    private.extend([A::Private(true), A::Sensitive(true), A::Extractable(false)]);
    private.extend([A::Sign(true), A::Decrypt(false), A::Unwrap(false), A::Derive(false)]);
    let pair = session.generate_key_pair(&mechanism, &public, &private)?;
    tracing::info!(key = label, "generated an issuer's key in the HSM");
    Ok(pair)
}
