//! Generates and parses the shares of a Shamir seal (`docs/spec/seal.md`).
//!
//! When shares are replaced, the client generates them and sends only the public parameters to the cluster.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use crypto::shamir::{self, ShamirError, Share};
use crypto::{Secret, SecretBytes, sealed_box};
use proto::cluster::v1::ShamirSeal;
use serde::{Deserialize, Serialize};
use types::ClusterId;

/// The prefix of an encoded share.
const PREFIX: &str = "chs1.";

/// The reason why a share was rejected. It is reported to the submitter, who may have another share to try.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ShareError {
    /// The text is not an encoded share.
    #[error("malformed share: a share starts with `chs1.` and is a single line without spaces")]
    Malformed,
    /// The share belongs to another seal.
    #[error("the share belongs to another cluster or to an older set of shares")]
    OtherSeal,
    /// The share was modified.
    #[error("the share is damaged: compare it with the original")]
    Damaged,
}

/// Generates a key and splits it into `count` shares. Returns the seal's public parameters and the encoded shares.
///
/// # Errors
/// Returns [`ShamirError::Threshold`] if the threshold is invalid, or [`ShamirError::TooFew`] if the shares fail a
/// self-test, which is not expected to happen.
pub fn generate(cluster: ClusterId, threshold: u8, count: u8) -> Result<(ShamirSeal, Vec<SecretBytes>), ShamirError> {
    let private = crypto::entropy::secret::<32>();
    let id = crypto::entropy::array::<16>();
    let shares = shamir::split(&private, threshold, count)?;
    let seal = ShamirSeal {
        id: id.to_vec(),
        threshold: threshold.into(),
        public_key: sealed_box::public_key(&private).map_err(|_| ShamirError::TooFew)?.to_vec(),
        share_hashes: shares.iter().map(|share| verifier(&id, share).to_vec()).collect(),
    };
    let texts: Vec<_> = shares.iter().map(|share| encode(cluster, id, share)).collect();
    // Test the shares now. Otherwise broken shares would be noticed only when they are needed.
    let parsed = texts.iter().rev().take(usize::from(threshold)).map(|text| {
        let text = std::str::from_utf8(text.expose()).map_err(|_| ShamirError::TooFew)?;
        parse(&seal, cluster, text).map_err(|_| ShamirError::TooFew)
    });
    let key = shamir::combine(threshold, &parsed.collect::<Result<Vec<_>, _>>()?)?;
    if crypto::constant_time::eq(key.expose(), private.expose()) { Ok((seal, texts)) } else { Err(ShamirError::TooFew) }
}

/// Parses an encoded share and verifies that it belongs to `seal`.
///
/// # Errors
/// Fails if the share is malformed, damaged or belongs to another seal.
pub fn parse(seal: &ShamirSeal, cluster: ClusterId, text: &str) -> Result<Share, ShareError> {
    let encoded = text.trim().strip_prefix(PREFIX).ok_or(ShareError::Malformed)?;
    let bytes = SecretBytes::from_vec(URL_SAFE_NO_PAD.decode(encoded).map_err(|_| ShareError::Malformed)?);
    let (payload, rest) =
        postcard::take_from_bytes::<SharePayload>(bytes.expose()).map_err(|_| ShareError::Malformed)?;
    let share = Share { index: payload.index, value: Secret::from_bytes(payload.value) };
    if !rest.is_empty() {
        return Err(ShareError::Malformed);
    }
    if payload.cluster != cluster.0 || seal.id != payload.seal_id {
        return Err(ShareError::OtherSeal);
    }
    let expected = usize::from(share.index).checked_sub(1).and_then(|index| seal.share_hashes.get(index));
    let is_intact = expected.is_some_and(|hash| crypto::constant_time::eq(&verifier(&payload.seal_id, &share), hash));
    if is_intact { Ok(share) } else { Err(ShareError::Damaged) }
}

/// The payload of an encoded share. The cluster and seal IDs allow precise error messages.
#[derive(Serialize, Deserialize)]
struct SharePayload {
    cluster: [u8; 16],
    seal_id: [u8; 16],
    index: u8,
    value: [u8; shamir::VALUE_BYTES],
}

fn encode(cluster: ClusterId, seal_id: [u8; 16], share: &Share) -> SecretBytes {
    let payload = SharePayload { cluster: cluster.0, seal_id, index: share.index, value: *share.value.expose() };
    let bytes = SecretBytes::from_vec(postcard::to_stdvec(&payload).unwrap_or_default());
    let mut text = SecretBytes::with_capacity(PREFIX.len() + bytes.len() * 2);
    text.extend_from_slice(PREFIX.as_bytes());
    text.extend_from_slice(SecretBytes::from_vec(URL_SAFE_NO_PAD.encode(bytes.expose()).into_bytes()).expose());
    text
}

/// Returns the hash that identifies a share. It is safe to publish, because a share has 32 random bytes.
fn verifier(seal_id: &[u8; 16], share: &Share) -> [u8; 32] {
    crypto::hash::sha256(
        &[b"chancery seal share v1".as_slice(), seal_id, &[share.index], share.value.expose()].concat(),
    )
}
