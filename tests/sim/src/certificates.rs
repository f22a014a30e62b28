//! Stored authority certificates for the simulation. Signatures are randomized, so the certificates are generated ahead
//! of time to keep runs reproducible. To regenerate them, run
//! `make test CRATE=tests/sim TEST='regenerate_certificates -- --ignored'`.

use types::{Millis, Time};

/// Start time of the simulation: 2026-11-22T00:00:00Z.
pub const START_TIME: Time = Time(1_795_305_600_000);
/// The trust domain of the certificates.
pub const TRUST_DOMAIN: &str = "sim.test";

macro_rules! stored {
    ($($number:literal)*) => {
        /// DER-encoded certificates. Certificate n was generated n · 12 h after [`START_TIME`].
        pub const AUTHORITIES: &[&[u8]] =
            &[$(include_bytes!(concat!("../testdata/authority-", $number, ".der"))),*];
    };
}

stored!("00" "01" "02" "03" "04" "05" "06" "07" "08" "09" "10" "11" "12" "13" "14" "15");

/// Returns the time at which certificate `number` was generated.
#[must_use]
pub const fn generated_at(number: usize) -> Time {
    START_TIME.after(Millis::from_hours(12 * number as u64))
}

/// Returns the NotAfter time of certificate `number`.
#[must_use]
pub const fn expires_at(number: usize) -> Time {
    generated_at(number).after(types::limits::AUTHORITY_LIFETIME)
}

/// Returns a placeholder JWT public key for certificate `number`. It has no private key, and the simulation does not
/// check that it is on the curve.
#[must_use]
pub fn jwt_public_key(number: usize) -> Vec<u8> {
    [&[4][..], &[u8::try_from(number).unwrap_or(u8::MAX); 64]].concat()
}
