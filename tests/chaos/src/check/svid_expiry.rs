//! Infers from an SVID's expiry time which clock signed it. Only a correct clock is acceptable.

use types::limits::{CLOCK_SKEW_MAX, SVID_TTL_DEFAULT};
use types::{Millis, Time};

/// Maximum apparent skew of the signer's clock: the permitted skew plus an allowance for response latency.
const APPARENT_SKEW_MAX: Millis = Millis(CLOCK_SKEW_MAX.0 + 3_000);

/// The conditions that an SVID's expiry time must meet.
#[derive(Clone, Copy, Debug)]
pub struct ExpiryCheck {
    /// Earliest expiry time of any authority.
    pub issuer_expiry: Time,
}

impl ExpiryCheck {
    /// Checks the expiry time of an SVID whose entry uses the default TTL. `now` must come from a correct clock.
    ///
    /// # Errors
    /// Returns a description of the problem if the SVID outlives an authority or was signed by a wrong clock.
    pub fn check(self, expiry: Time, now: Time) -> Result<(), String> {
        if expiry > self.issuer_expiry {
            return Err(format!("SVID expires at {expiry}, after an authority expires at {}", self.issuer_expiry));
        }
        let signed_at = expiry.before(SVID_TTL_DEFAULT);
        if signed_at.since(now).max(now.since(signed_at)) <= APPARENT_SKEW_MAX {
            return Ok(());
        }
        Err(format!("SVID expiring at {expiry} was signed by a clock that read {signed_at} at {now}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Time = Time(1_800_000_000_000);

    #[test]
    fn rejects_skewed_signer() {
        for (signer, is_valid) in [(0, true), (30, true), (-30, true), (34, false), (-34, false), (-172_800, false)] {
            let expiry_check = ExpiryCheck { issuer_expiry: Time::NEVER };
            let expiry = Time(NOW.0.saturating_add_signed(signer * 1_000)).after(SVID_TTL_DEFAULT);
            assert_eq!(expiry_check.check(expiry, NOW).is_ok(), is_valid, "signer offset {signer} s");
        }
    }

    #[test]
    fn rejects_svid_that_outlives_authority() {
        let expiry = NOW.after(SVID_TTL_DEFAULT);
        for (issuer_expiry, is_valid) in [(expiry, true), (expiry.before(Millis(1)), false)] {
            assert_eq!(ExpiryCheck { issuer_expiry }.check(expiry, NOW).is_ok(), is_valid, "{issuer_expiry}");
        }
    }
}
