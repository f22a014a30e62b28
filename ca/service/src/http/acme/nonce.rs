//! Replay protection for ACME requests (RFC 8555 §6.5).
//!
//! A nonce is a UUIDv7 and an HMAC tag, in base64url. Every node can verify it, so a load balancer needs no sticky
//! sessions. Each node accepts it once. The UUID is also the request ID, so a replay on another node changes nothing.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ca::acme::ProblemType;
use parking_lot::Mutex;
use types::{Refusal, Time};
use uuid::Uuid;

use crate::limits::ACME_NONCE_TTL;

/// How many used nonces a node remembers. Beyond that, the oldest nonces expire early.
const USED_MAX: usize = 100_000;

/// The unexpired nonces that this node has accepted.
#[derive(Debug, Default)]
pub(super) struct UsedNonces(Mutex<Used>);

#[derive(Debug, Default)]
struct Used {
    /// A UUIDv7 starts with its time, so the first is the oldest.
    ids: BTreeSet<Uuid>,
    /// The last ID that was removed because `ids` was full. It and all older ones are rejected.
    forgotten: Uuid,
}

/// Encodes the nonce with the UUIDv7 `id`.
pub(super) fn encode(key: &[u8], id: Uuid) -> String {
    let id = id.as_bytes().as_slice();
    let tag = crypto::mac::hmac_sha256(key, &[id]);
    URL_SAFE_NO_PAD.encode([id, tag.as_slice()].concat())
}

impl UsedNonces {
    /// Accepts a nonce once.
    ///
    /// # Errors
    /// Returns a `badNonce` problem if the nonce is forged, expired or used.
    pub(super) fn consume(&self, key: &[u8], nonce: &str, now: Time) -> Result<(), Refusal> {
        let rejected = || ProblemType::BadNonce.refusal("the nonce is invalid, expired or used: retry with a new one");
        // A nonce is in the future after the clocks were set back.
        let is_expired = |id: &Uuid| {
            let issued = u64::try_from(id.as_u128() >> 80).unwrap_or_default();
            now.0.abs_diff(issued) > ACME_NONCE_TTL.0
        };
        let id = verify(key, nonce).filter(|id| !is_expired(id)).ok_or_else(rejected)?;
        let mut used = self.0.lock();
        if (id <= used.forgotten && !is_expired(&used.forgotten)) || !used.ids.insert(id) {
            return Err(rejected());
        }
        while used.ids.first().is_some_and(is_expired) {
            used.ids.pop_first();
        }
        while used.ids.last().is_some_and(is_expired) {
            used.ids.pop_last();
        }
        if used.ids.len() > USED_MAX {
            let oldest = used.ids.pop_first();
            used.forgotten = oldest.unwrap_or(id);
        }
        Ok(())
    }
}

fn verify(key: &[u8], nonce: &str) -> Option<Uuid> {
    let bytes = URL_SAFE_NO_PAD.decode(nonce).ok()?;
    let (id, tag) = bytes.split_first_chunk::<16>()?;
    crypto::mac::verify(key, &[id.as_slice()], tag).ok().map(|()| Uuid::from_bytes(*id))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &[u8] = &[1; 32];
    const NOW: Time = Time(1_800_000_000_000);

    fn id(issued: u64, counter: usize) -> Uuid {
        Uuid::from_u128((u128::from(issued) << 80) | counter as u128)
    }

    #[test]
    fn authentic_nonce_is_accepted_once_until_it_expires() {
        let used = UsedNonces::default();
        let accepts = |nonce: &str, now: Time| used.consume(KEY, nonce, now).is_ok();
        let nonce = encode(KEY, id(NOW.0, 0));
        for invalid in ["", "!", &nonce[..32], &encode(&[2; 32], id(NOW.0, 0))] {
            assert!(!accepts(invalid, NOW), "{invalid}");
        }
        assert!(accepts(&nonce, NOW) && !accepts(&nonce, NOW));

        let later = Time(NOW.0 + ACME_NONCE_TTL.0 + 1);
        assert!(!accepts(&encode(KEY, id(NOW.0, 1)), later));
        assert!(accepts(&encode(KEY, id(later.0, 0)), later));
        assert_eq!(used.0.lock().ids.len(), 1);
    }

    #[test]
    fn nonces_from_before_a_step_back_are_dropped() {
        let used = UsedNonces::default();
        let future = id(2 * NOW.0, 0);
        *used.0.lock() = Used { ids: [future].into(), forgotten: future };
        assert_eq!(used.consume(KEY, &encode(KEY, id(NOW.0, 0)), NOW), Ok(()));
        assert_eq!(used.0.lock().ids.len(), 1);
    }

    #[test]
    fn forgotten_nonce_stays_rejected() {
        let used = UsedNonces::default();
        used.0.lock().ids.extend((0..USED_MAX).map(|counter| id(NOW.0, counter)));
        assert_eq!(used.consume(KEY, &encode(KEY, id(NOW.0, USED_MAX)), NOW), Ok(()));
        assert_eq!(used.0.lock().ids.len(), USED_MAX);
        assert!(used.consume(KEY, &encode(KEY, id(NOW.0, 0)), NOW).is_err());
    }
}
