//! Shamir's secret sharing over GF(256). A 32-byte secret is split into `n` shares: any `t` of them recover it, and
//! fewer reveal nothing.
//!
//! Shares are not authenticated, and a wrong share yields a wrong secret. The caller must verify the shares or the
//! result separately.

use blahaj::{Share as Point, Sharks};

use crate::{Secret, SecretBytes};

/// Length of a share's value in bytes.
pub const VALUE_BYTES: usize = 32;
/// Minimum threshold. With a threshold of one, each share would equal the secret.
pub const THRESHOLD_MIN: u8 = 2;

/// One share of a secret.
pub struct Share {
    /// The share's index, 1 to 255. It is unique among the shares of a secret.
    pub index: u8,
    /// The share's value. It is sensitive, because `t` values recover the secret.
    pub value: Secret<VALUE_BYTES>,
}

/// An error from splitting a secret or combining shares.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ShamirError {
    /// The threshold is below two or above the number of shares.
    #[error(
        "invalid threshold {threshold} for {shares} shares: it must be at least 2 and at most the number of shares"
    )]
    Threshold {
        /// Number of shares required to recover the secret.
        threshold: u8,
        /// Total number of shares.
        shares: u8,
    },
    /// There are fewer distinct shares than the threshold.
    #[error("not enough shares to reach the threshold")]
    TooFew,
}

/// Splits a secret into `shares` shares, of which `threshold` are required to recover it.
///
/// # Errors
/// Returns [`ShamirError::Threshold`] if the threshold is out of range.
pub fn split(secret: &Secret<32>, threshold: u8, shares: u8) -> Result<Vec<Share>, ShamirError> {
    if threshold < THRESHOLD_MIN || threshold > shares {
        return Err(ShamirError::Threshold { threshold, shares });
    }
    // blahaj takes the coefficients from `rand`'s thread-local generator, which is seeded by the operating system.
    let points = Sharks(threshold).dealer(secret.expose()).take(usize::from(shares));
    points.map(|point| share_from_point(&point).ok_or(ShamirError::TooFew)).collect()
}

/// Recovers the secret. Any shares beyond the threshold must be consistent with the others.
///
/// # Errors
/// Returns [`ShamirError::TooFew`] if there are not enough distinct shares.
pub fn combine(threshold: u8, shares: &[Share]) -> Result<Secret<32>, ShamirError> {
    let points = shares.iter().map(|share| {
        let bytes = SecretBytes::from_vec([&[share.index], share.value.expose().as_slice()].concat());
        Point::try_from(bytes.expose()).map_err(|_| ShamirError::TooFew)
    });
    let points = points.collect::<Result<Vec<_>, _>>()?;
    let secret = Sharks(threshold.max(THRESHOLD_MIN)).recover(&points).map_err(|_| ShamirError::TooFew)?;
    Secret::from_slice(SecretBytes::from_vec(secret).expose()).ok_or(ShamirError::TooFew)
}

fn share_from_point(point: &Point) -> Option<Share> {
    let bytes = SecretBytes::from_vec(Vec::from(point));
    let (&index, value) = bytes.expose().split_first()?;
    Some(Share { index, value: Secret::from_slice(value)? })
}

impl std::fmt::Debug for Share {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Share {{ index: {}, .. }}", self.index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn select(shares: &[Share], indexes: &[usize]) -> Vec<Share> {
        let copy =
            |at: &usize| Share { index: shares[*at].index, value: Secret::from_bytes(*shares[*at].value.expose()) };
        indexes.iter().map(copy).collect()
    }

    #[test]
    fn recovery_requires_threshold_shares() {
        let secret = crate::entropy::secret::<32>();
        let shares = split(&secret, 3, 5).expect("splits");
        assert_eq!(shares.iter().map(|share| share.index).collect::<Vec<_>>(), [1, 2, 3, 4, 5]);
        for indexes in [[0, 1, 2], [4, 2, 0], [1, 3, 4]] {
            assert_eq!(combine(3, &select(&shares, &indexes)).expect("combines").expose(), secret.expose());
        }
        assert_eq!(combine(3, &select(&shares, &[0, 1])).map(drop), Err(ShamirError::TooFew));
        assert_eq!(combine(3, &select(&shares, &[0, 1, 1])).map(drop), Err(ShamirError::TooFew));
        assert_eq!(combine(3, &[]).map(drop), Err(ShamirError::TooFew));
        // Combining two shares with too low a threshold yields a wrong secret.
        assert_ne!(combine(2, &select(&shares, &[0, 1])).expect("combines").expose(), secret.expose());
    }

    #[test]
    fn invalid_thresholds_are_rejected() {
        let secret = crate::entropy::secret::<32>();
        for (threshold, shares) in [(0, 3), (1, 3), (4, 3), (2, 1)] {
            assert_eq!(split(&secret, threshold, shares).map(drop), Err(ShamirError::Threshold { threshold, shares }));
        }
        assert_eq!(split(&secret, 255, 255).expect("splits").len(), 255);
    }

    #[test]
    fn debug_output_omits_value() {
        let secret = Secret::from_bytes([0xab; 32]);
        assert_eq!(format!("{:?}", split(&secret, 2, 2).expect("splits")[0]), "Share { index: 1, .. }");
    }
}
