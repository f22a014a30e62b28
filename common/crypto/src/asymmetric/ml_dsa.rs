//! ML-DSA (FIPS 204) in its pure form, with an empty context string. Signing is hedged, so it uses random bytes.
//!
//! A private key is PKCS#8 in the seed form of RFC 9881, which takes 54 bytes. Each operation expands the seed again.

use aws_lc_rs::encoding::AsDer as _;
use aws_lc_rs::signature::{self, KeyPair as _, PqdsaKeyPair, PqdsaSigningAlgorithm, VerificationAlgorithm};

use super::{EncodedKeyPair, SignatureInput};
use crate::{SecretBytes, VerificationError};

/// Length of the DER before the key in a SubjectPublicKeyInfo.
const SPKI_PREFIX_BYTES: usize = 22;

/// A parameter set of ML-DSA.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MlDsaParameters {
    /// ML-DSA-44, NIST security category 2.
    MlDsa44,
    /// ML-DSA-65, category 3.
    MlDsa65,
    /// ML-DSA-87, category 5.
    MlDsa87,
}

impl MlDsaParameters {
    /// Returns the length of a public key as a DER SubjectPublicKeyInfo.
    #[must_use]
    pub fn spki_bytes(self) -> usize {
        SPKI_PREFIX_BYTES + self.signing().public_key_len()
    }

    /// Returns the raw public key in a stored SubjectPublicKeyInfo, or `None` if it has the wrong length.
    #[must_use]
    pub fn raw_public_key(self, spki: &[u8]) -> Option<&[u8]> {
        spki.get(SPKI_PREFIX_BYTES..).filter(|_| spki.len() == self.spki_bytes())
    }

    pub(super) fn generate(self) -> Result<EncodedKeyPair, VerificationError> {
        encode_pair(&PqdsaKeyPair::generate(self.signing()).map_err(|_| VerificationError)?)
    }

    /// Fails for a document that has only the expanded key, because the seed cannot be recovered from it.
    pub(super) fn import(self, private: &[u8]) -> Result<EncodedKeyPair, VerificationError> {
        encode_pair(&self.parse(private)?)
    }

    pub(super) fn import_components(self, seed: &[u8], public: &[u8]) -> Result<EncodedKeyPair, VerificationError> {
        let pair = PqdsaKeyPair::from_seed(self.signing(), seed).map_err(|_| VerificationError)?;
        if pair.public_key().as_ref() == public { encode_pair(&pair) } else { Err(VerificationError) }
    }

    pub(super) fn public_key(self, private: &[u8]) -> Result<Vec<u8>, VerificationError> {
        Ok(self.import(private)?.public)
    }

    pub(super) fn sign(self, private: &[u8], input: SignatureInput<'_>) -> Result<Vec<u8>, VerificationError> {
        let SignatureInput::Message(message) = input else { return Err(VerificationError) };
        let mut signature = vec![0; self.signing().signature_len()];
        self.parse(private)?.sign(message, &mut signature).map_err(|_| VerificationError)?;
        Ok(signature)
    }

    pub(super) fn verification(self) -> &'static dyn VerificationAlgorithm {
        match self {
            Self::MlDsa44 => &signature::ML_DSA_44,
            Self::MlDsa65 => &signature::ML_DSA_65,
            Self::MlDsa87 => &signature::ML_DSA_87,
        }
    }

    fn signing(self) -> &'static PqdsaSigningAlgorithm {
        match self {
            Self::MlDsa44 => &signature::ML_DSA_44_SIGNING,
            Self::MlDsa65 => &signature::ML_DSA_65_SIGNING,
            Self::MlDsa87 => &signature::ML_DSA_87_SIGNING,
        }
    }

    fn parse(self, private: &[u8]) -> Result<PqdsaKeyPair, VerificationError> {
        PqdsaKeyPair::from_pkcs8(self.signing(), private).map_err(|_| VerificationError)
    }
}

fn encode_pair(pair: &PqdsaKeyPair) -> Result<EncodedKeyPair, VerificationError> {
    let private = pair.to_pkcs8v1().map_err(|_| VerificationError)?;
    let public = pair.public_key().as_der().map_err(|_| VerificationError)?;
    Ok(EncodedKeyPair { private: SecretBytes::from_vec(private.as_ref().to_vec()), public: public.as_ref().to_vec() })
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::encoding::AsRawBytes as _;

    use super::*;

    /// Encodes a DER value of 256 to 65,535 bytes.
    fn long_value(tag: u8, content: &[u8]) -> Vec<u8> {
        let length = u16::try_from(content.len()).expect("fits").to_be_bytes();
        [[tag, 0x82].as_slice(), length.as_slice(), content].concat()
    }

    /// OpenSSL 3.5 writes the seed together with the expanded key (RFC 9881 section 6).
    #[test]
    fn import_needs_the_seed_and_keeps_only_the_seed() {
        let parameters = MlDsaParameters::MlDsa65;
        let pair = parameters.generate().expect("generates");
        let stored = pair.private.expose();
        assert_eq!((stored.len(), pair.public.len()), (54, parameters.spki_bytes()));
        let version_and_algorithm = &stored[2..18];
        let seed = &stored[22..];
        let expanded = parameters.parse(stored).expect("parses").private_key().as_raw_bytes().expect("encodes");
        let expanded = long_value(4, expanded.as_ref());
        let import = |key: &[u8]| {
            parameters.import(&long_value(0x30, &[version_and_algorithm, long_value(4, key).as_slice()].concat()))
        };
        let both = |seed: &[u8]| long_value(0x30, &[[4_u8, 32].as_slice(), seed, expanded.as_slice()].concat());
        assert_eq!(import(&both(seed)).expect("imports").private.expose(), stored);
        assert!(import(&both(&[0; 32])).is_err(), "the seed of another key");
        assert!(import(&expanded).is_err(), "no seed");
        assert!(MlDsaParameters::MlDsa44.import(stored).is_err(), "another parameter set");
    }
}
