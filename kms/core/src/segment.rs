//! Segment nonces, which contain a counter and a last-segment flag (STREAM, Hoang et al. 2015).

use crypto::aead;
use types::{Reason, Refusal};

use crate::limits::SEGMENT_BYTES;

/// Length of a full encrypted segment, including its tag.
pub(crate) const ENCRYPTED_SEGMENT_BYTES: usize = SEGMENT_BYTES + aead::TAG_BYTES;

/// Whether a segment is the last one in its stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SegmentPosition {
    Inner,
    Last,
}

/// The number of the next segment.
#[derive(Debug, Default)]
pub(crate) struct SegmentCounter(u32);

impl SegmentCounter {
    pub(crate) fn is_first(&self) -> bool {
        self.0 == 0
    }

    /// Returns the next nonce: `00 × 7 | counter | last flag`.
    ///
    /// The key is unique to the stream and the counter never wraps, so nonces are never reused. The flag makes
    /// truncation at a segment boundary detectable.
    pub(crate) fn next_nonce(&mut self, position: SegmentPosition) -> Result<[u8; aead::NONCE_BYTES], Refusal> {
        let Self(counter) = *self;
        let message = "the stream exceeds the limit of 2^32 − 1 segments of 64 KiB: split the data";
        self.0 = counter.checked_add(1).ok_or_else(|| Refusal::new(Reason::LimitExceeded, message))?;
        let [a, b, c, d] = counter.to_be_bytes();
        Ok([0, 0, 0, 0, 0, 0, 0, a, b, c, d, u8::from(position == SegmentPosition::Last)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nonces_increment_flag_last_and_never_wrap() {
        let mut counter = SegmentCounter(0x0102_0304);
        assert_eq!(
            counter.next_nonce(SegmentPosition::Inner).expect("next_nonce should succeed"),
            [0, 0, 0, 0, 0, 0, 0, 1, 2, 3, 4, 0]
        );
        assert_eq!(
            counter.next_nonce(SegmentPosition::Last).expect("next_nonce should succeed"),
            [0, 0, 0, 0, 0, 0, 0, 1, 2, 3, 5, 1]
        );
        let mut counter = SegmentCounter(u32::MAX - 1);
        assert!(counter.next_nonce(SegmentPosition::Inner).is_ok());
        assert_eq!(counter.next_nonce(SegmentPosition::Last).expect_err("full").reason, Reason::LimitExceeded);
        assert_eq!(
            counter.next_nonce(SegmentPosition::Last).expect_err("counter stays exhausted").reason,
            Reason::LimitExceeded
        );
    }
}
