//! The Shamir seal. Its private key exists only as shares, any `threshold` of which can unseal every node of the
//! cluster.
//!
//! The shared secret is the private key of the sealed boxes that hold the root keys. Sealing a joining node or a new
//! root key therefore needs only the public key, and no shares.

use crypto::shamir::{self, ShamirError, Share};
use crypto::{Secret, SecretBytes, sealed_box};
use proto::cluster::v1 as wire;
use serde::{Deserialize, Serialize};
use transport::seal_shares::{self, ShareError};
use types::{ClusterId, Reason, Refusal, limits};

use super::hex::Hex;

/// The public parameters of a Shamir seal. They are the same on all nodes that use it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ShamirParams {
    /// Identifies this set of shares: 16 random bytes in hexadecimal.
    pub id: String,
    /// Number of shares needed to unseal.
    pub threshold: u8,
    /// The public key that root keys are encrypted to.
    pub recipient: Hex<{ sealed_box::PUBLIC_KEY_BYTES }>,
    /// The SHA-256 verifier of each share in hexadecimal, in the order of the share indexes, which start at 1.
    pub verifiers: Vec<String>,
}

/// Generates a key and splits it into shares. The encoded shares are returned once and are never stored.
///
/// # Errors
/// Returns [`ShamirError::Threshold`] if the threshold is invalid for the number of shares.
pub(crate) fn generate_shares(
    cluster: ClusterId,
    threshold: u8,
    shares: u8,
) -> Result<(ShamirParams, Vec<SecretBytes>), ShamirError> {
    let (seal, texts) = seal_shares::generate(cluster, threshold, shares)?;
    Ok((ShamirParams::from_wire(&seal).map_err(|_| ShamirError::TooFew)?, texts))
}

impl ShamirParams {
    /// Parses an encoded share and verifies that it belongs to this seal.
    ///
    /// # Errors
    /// Fails if the share is malformed, damaged or belongs to another seal.
    pub(crate) fn parse_share(&self, cluster: ClusterId, text: &str) -> Result<Share, ShareError> {
        seal_shares::parse(&self.to_wire(), cluster, text)
    }

    /// Reconstructs the private key from shares.
    ///
    /// # Errors
    /// Returns [`ShamirError::TooFew`] if there are fewer shares than the threshold.
    pub(crate) fn combine(&self, shares: &[Share]) -> Result<Secret<32>, ShamirError> {
        shamir::combine(self.threshold, shares)
    }

    /// Returns true if the threshold and share count are ones that [`generate_shares`] accepts. Parameters from a file
    /// or a peer are checked before use.
    pub(crate) fn is_valid(&self) -> bool {
        let shares = self.verifiers.len();
        (usize::from(shamir::THRESHOLD_MIN)..=shares).contains(&usize::from(self.threshold))
            && shares <= usize::from(limits::SEAL_SHARES_MAX)
    }

    /// Validates and converts public parameters that were generated elsewhere.
    ///
    /// # Errors
    /// Returns [`Reason::InvalidArgument`] if they are invalid.
    pub(crate) fn from_wire(seal: &wire::ShamirSeal) -> Result<Self, Refusal> {
        let wire::ShamirSeal { id, threshold, public_key: recipient, share_hashes: verifiers } = seal;
        let malformed = || Refusal::new(Reason::InvalidArgument, "invalid shamir seal parameters");
        let id: [u8; 16] = id.as_slice().try_into().map_err(|_| malformed())?;
        let recipient: sealed_box::PublicKey = recipient.as_slice().try_into().map_err(|_| malformed())?;
        // Reject a public key that cannot be encrypted to now, before a root key depends on it.
        sealed_box::seal(&recipient, b"", b"").map_err(|_| malformed())?;
        let quorum = Self {
            id: ::hex::encode(id),
            threshold: u8::try_from(*threshold).map_err(|_| malformed())?,
            recipient: Hex(recipient),
            verifiers: verifiers.iter().map(::hex::encode).collect(),
        };
        let verifiers_valid = verifiers.iter().all(|verifier| verifier.len() == 32);
        if verifiers_valid && quorum.is_valid() { Ok(quorum) } else { Err(malformed()) }
    }

    /// Converts the parameters to their protobuf form.
    #[must_use]
    pub fn to_wire(&self) -> wire::ShamirSeal {
        let bytes = |text: &String| ::hex::decode(text).unwrap_or_default();
        wire::ShamirSeal {
            id: bytes(&self.id),
            threshold: self.threshold.into(),
            public_key: self.recipient.0.to_vec(),
            share_hashes: self.verifiers.iter().map(bytes).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId([3; 16]);

    fn generate_test_shares() -> (ShamirParams, Vec<String>) {
        let (quorum, texts) = generate_shares(CLUSTER, 2, 3).expect("generates shares");
        let texts = texts.iter().map(|text| String::from_utf8(text.expose().to_vec()).expect("text")).collect();
        (quorum, texts)
    }

    #[test]
    fn threshold_shares_decrypt_sealed_box() {
        let (quorum, texts) = generate_test_shares();
        let boxed = sealed_box::seal(&quorum.recipient.0, b"place", b"root").expect("seals");
        for pair in [[0, 1], [2, 0], [1, 2]] {
            let shares = pair.map(|at| quorum.parse_share(CLUSTER, &format!(" {}\n", texts[at])).expect("valid share"));
            let key = quorum.combine(&shares).expect("combines");
            assert_eq!(sealed_box::open(&key, b"place", &boxed).expect("opens").expose(), b"root");
        }
        let one = quorum.parse_share(CLUSTER, &texts[0]).expect("valid share");
        assert_eq!(quorum.combine(&[one]).map(drop), Err(ShamirError::TooFew));
    }

    #[test]
    fn rejects_malformed_foreign_and_damaged_shares() {
        let (quorum, texts) = generate_test_shares();
        let (_, others) = generate_test_shares();
        let parse = |text: &str| quorum.parse_share(CLUSTER, text).map(drop);
        assert_eq!(parse("correct horse"), Err(ShareError::Malformed));
        assert_eq!(parse("chs1.AAAA"), Err(ShareError::Malformed));
        assert_eq!(parse(&others[0]), Err(ShareError::OtherSeal));
        assert_eq!(quorum.parse_share(ClusterId([4; 16]), &texts[0]).map(drop), Err(ShareError::OtherSeal));
        // Changing any character invalidates the share.
        for at in "chs1.".len()..texts[0].len() {
            let mut changed = texts[0].clone().into_bytes();
            changed[at] = if changed[at] == b'A' { b'B' } else { b'A' };
            let changed = String::from_utf8(changed).expect("text");
            assert!(changed == texts[0] || parse(&changed).is_err(), "character {at}");
        }
        assert_eq!(parse(&texts[0]), Ok(()));
    }

    #[test]
    fn stored_parameters_contain_no_share() {
        let (quorum, texts) = generate_test_shares();
        let stored = serde_json::to_string(&quorum).expect("encodes");
        for text in texts {
            let share = quorum.parse_share(CLUSTER, &text).expect("valid share");
            assert!(!stored.contains(&::hex::encode(share.value.expose())));
        }
        assert!(quorum.is_valid());
        assert!(!ShamirParams { threshold: 1, ..quorum.clone() }.is_valid());
        assert!(!ShamirParams { threshold: 4, ..quorum }.is_valid());
    }
}
