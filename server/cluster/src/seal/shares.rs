//! Collects the shares submitted to a sealed node until the threshold is reached.
//!
//! Each node collects its own. The shares are kept in memory that is zeroized on drop, and are discarded when the node
//! unseals, after a period without a new share, or when the process exits.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crypto::shamir::Share;

/// How long submitted shares are kept after the most recent submission.
const SHARE_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// Submitted shares, by seal ID and share index. There are two Shamir seals while shares are being replaced.
#[derive(Debug, Default)]
pub(crate) struct ShareCollector {
    submitted: BTreeMap<(String, u8), Share>,
    last_submission: Option<Instant>,
}

impl ShareCollector {
    /// Adds a share. Submitting the same share twice counts once.
    pub(crate) fn add(&mut self, seal_id: &str, share: Share, now: Instant) {
        self.clear_if_expired(now);
        self.submitted.insert((seal_id.to_owned(), share.index), share);
        self.last_submission = Some(now);
    }

    /// Returns the number of shares submitted for a seal.
    pub(crate) fn count(&mut self, seal_id: &str, now: Instant) -> u8 {
        self.clear_if_expired(now);
        u8::try_from(self.submitted.keys().filter(|(id, _)| id == seal_id).count()).unwrap_or(u8::MAX)
    }

    /// Removes and returns the shares of a seal, and discards all others.
    pub(crate) fn take(&mut self, seal_id: &str) -> Vec<Share> {
        self.last_submission = None;
        let submitted = std::mem::take(&mut self.submitted).into_iter();
        submitted.filter(|((id, _), _)| id == seal_id).map(|(_, share)| share).collect()
    }

    fn clear_if_expired(&mut self, now: Instant) {
        if self.last_submission.is_some_and(|last| now.saturating_duration_since(last) >= SHARE_TIMEOUT) {
            self.submitted.clear();
            self.last_submission = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use crypto::Secret;

    use super::*;

    fn share(index: u8) -> Share {
        Share { index, value: Secret::from_bytes([index; 32]) }
    }

    #[test]
    fn shares_are_deduplicated_and_expire() {
        let mut shares = ShareCollector::default();
        let start = Instant::now();
        shares.add("q", share(1), start);
        shares.add("q", share(1), start);
        shares.add("other", share(2), start);
        assert_eq!(shares.count("q", start), 1);
        shares.add("q", share(2), start + SHARE_TIMEOUT / 2);
        assert_eq!(shares.count("q", start + SHARE_TIMEOUT), 2, "the latest share reset the timeout");
        assert_eq!(shares.count("q", start + SHARE_TIMEOUT * 2), 0);
        shares.add("q", share(3), start);
        shares.add("other", share(3), start);
        assert_eq!(shares.take("q").len(), 1);
        assert_eq!(shares.count("q", start) + shares.count("other", start), 0);
    }
}
