//! Keyed hashes that represent data which must not appear in an audit record.

use kms::EncryptionContext;
use siphasher::sip::SipHasher13;
use types::Refusal;

use super::query::QueryContext;
use crate::keystore::key_sets::ClusterKeys;

/// Returns an HMAC of the concatenated `parts`, for data that must not appear in an audit record.
pub fn pseudonym(context: &QueryContext<'_>, parts: &[&[u8]]) -> Result<[u8; 32], Refusal> {
    context.unsealed.keyring.pseudonym(ClusterKeys::of(&context.state)?, parts)
}

/// Returns the function that computes [`audit::BatchItem::fingerprint`] from a ciphertext or a masked value. It is keyed,
/// so that a thief cannot select the items that the detector's sketches would not count.
pub fn fingerprinter(context: &QueryContext<'_>) -> Result<impl Fn(&[u8]) -> u64 + Send + Sync + use<>, Refusal> {
    let key = context.unsealed.keyring.fingerprint_key(ClusterKeys::of(&context.state)?)?;
    let hasher = SipHasher13::new_with_key(key.expose().first_chunk().unwrap_or(&[0; 16]));
    Ok(move |item: &[u8]| hasher.hash(item))
}

/// Returns the HMAC that represents an encryption context in audit records. It is the same for every key, namespace and
/// node, so one search finds all uses of the context.
pub fn context_pseudonym(
    context: &QueryContext<'_>,
    encryption_context: &EncryptionContext,
) -> Result<[u8; 32], Refusal> {
    let mut encoded = Vec::new();
    for text in encryption_context.iter().flat_map(|(key, value)| [key, value]) {
        // Length prefixes make the encoding unambiguous.
        encoded.extend_from_slice(&(text.len() as u64).to_be_bytes());
        encoded.extend_from_slice(text.as_bytes());
    }
    pseudonym(context, &[&encoded])
}
