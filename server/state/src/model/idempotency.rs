//! The key by which retries are recognized, and the result that is stored for them.

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use types::{Refusal, RequestId, RunningTime};

use super::Reply;

/// The stored result of an executed or refused request, which is returned again to retries.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IdempotencyRecord {
    /// SHA-256 of the method and the canonical request, without its ID.
    pub body_hash: [u8; 32],
    /// The result. It never contains a secret.
    pub outcome: Result<Reply, Refusal>,
    /// The entry that handled the request.
    pub index: u64,
    /// Whether the request revoked access. If so, the response is sent only when no node can serve the earlier state.
    pub fenced: bool,
    /// Whether the response must wait until the entry is protected.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_protection: bool,
    /// Running time of the entry. Records in older backups have none, and are pruned first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored: Option<RunningTime>,
}

/// The highest of a principal's request IDs whose records were evicted from the full idempotency table.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Horizon {
    /// An unknown ID at or below this one is refused.
    pub(crate) id: RequestId,
    /// Running time of the last eviction.
    pub(crate) evicted: RunningTime,
}

/// Identifies a request across retries: the caller's request ID and a hash of the request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IdempotencyKey {
    /// A UUIDv7 chosen by the caller. Other values are rejected, because an audit record that contained one could not
    /// be parsed.
    #[serde(deserialize_with = "version_7")]
    pub id: RequestId,
    /// SHA-256 of the method and the canonical request, without its ID.
    pub body_hash: [u8; 32],
}

fn version_7<'de, D: Deserializer<'de>>(deserializer: D) -> Result<RequestId, D::Error> {
    let RequestId(bytes) = RequestId::deserialize(deserializer)?;
    RequestId::try_from(bytes).map_err(D::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deserialization_requires_uuid_v7() {
        let read = |id: [u8; 16]| {
            let key = IdempotencyKey { id: RequestId(id), body_hash: [8; 32] };
            let bytes = crate::store::codec::encode(&key);
            crate::store::codec::decode::<IdempotencyKey>(&bytes).ok()
        };
        let id = RequestId::parse("01976e2f-2c00-7abc-8def-0123456789ab").expect("valid UUIDv7");
        assert_eq!(read(id.0), Some(IdempotencyKey { id, body_hash: [8; 32] }));
        assert_eq!(read([9; 16]), None, "an audit record with this ID could not be parsed");
    }
}
