//! Derives a key from a passphrase with Argon2id (RFC 9106), which makes guessing expensive.

use argon2::{Algorithm, Argon2, Version};

use crate::Secret;

/// Salt length in bytes.
pub const SALT_BYTES: usize = 16;

const MEMORY_KIB: std::ops::RangeInclusive<u32> = 8 * 1_024..=2 * 1_024 * 1_024;
const ITERATIONS: std::ops::RangeInclusive<u32> = 1..=16;
const LANES: std::ops::RangeInclusive<u32> = 1..=16;

/// Argon2id cost parameters. They are stored next to the salt and range-checked on load, so a tampered file cannot
/// exhaust memory or remove the cost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Params {
    memory_kib: u32,
    iterations: u32,
    lanes: u32,
}

/// A cost parameter is out of range.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("argon2id needs 8 MiB to 2 GiB of memory, 1 to 16 iterations and 1 to 16 lanes")]
pub struct ParamsOutOfRange;

impl Params {
    /// The second recommended option of RFC 9106 §4: 64 MiB, 3 iterations, 4 lanes. The first option needs 2 GiB, which
    /// is too much for the small machines that operators unseal from.
    pub const RECOMMENDED: Self = Self { memory_kib: 64 * 1_024, iterations: 3, lanes: 4 };

    /// Validates cost parameters.
    ///
    /// # Errors
    /// Fails if any parameter is out of range.
    pub fn new(memory_kib: u32, iterations: u32, lanes: u32) -> Result<Self, ParamsOutOfRange> {
        let in_range = MEMORY_KIB.contains(&memory_kib) && ITERATIONS.contains(&iterations) && LANES.contains(&lanes);
        in_range.then_some(Self { memory_kib, iterations, lanes }).ok_or(ParamsOutOfRange)
    }

    /// Returns the lowest cost that [`Params::new`] accepts, for tests and disposable clusters.
    #[must_use]
    pub const fn dangerous_cheapest() -> Self {
        Self { memory_kib: 8 * 1_024, iterations: 1, lanes: 1 }
    }

    /// Returns the memory cost in KiB.
    #[must_use]
    pub const fn memory_kib(self) -> u32 {
        self.memory_kib
    }

    /// Returns the number of passes over the memory.
    #[must_use]
    pub const fn iterations(self) -> u32 {
        self.iterations
    }

    /// Returns the degree of parallelism.
    #[must_use]
    pub const fn lanes(self) -> u32 {
        self.lanes
    }
}

/// Derives a key from a passphrase. The salt must be 16 random bytes, regenerated whenever the passphrase is set.
///
/// Unlike Argon2i and Argon2d, Argon2id resists both side channels (in the first pass) and time-memory trade-offs (RFC
/// 9106 §4).
///
/// # Panics
/// Does not panic in practice: the ranges of [`Params`] are within Argon2's limits, and no caller passes a 4 GiB
/// passphrase.
#[must_use]
#[expect(clippy::expect_used, reason = "the ranges of Params are within the limits of argon2")]
pub fn derive(passphrase: &[u8], salt: &[u8; SALT_BYTES], params: Params) -> Secret<32> {
    let Params { memory_kib, iterations, lanes } = params;
    let params = argon2::Params::new(memory_kib, iterations, lanes, Some(32)).expect("parameters are in range");
    let mut key = Secret::zeroed();
    Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
        .hash_password_into(passphrase, salt, key.expose_mut())
        .expect("parameters, salt length and key length are valid");
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Computed by the reference C implementation: `argon2.low_level.hash_secret_raw` of argon2-cffi.
    #[test]
    fn matches_reference_implementation() {
        let key = derive(b"correct horse", b"0123456789abcdef", Params::new(8_192, 2, 4).expect("valid parameters"));
        assert_eq!(hex::encode(key.expose()), "8962af270f4a84793bf021aa33a45a7cca774dbd4bc4e522785a439e0a0110c0");
    }

    #[test]
    fn key_depends_on_passphrase_salt_and_cost() {
        let cheap = Params::dangerous_cheapest();
        let key = derive(b"a", &[0; 16], cheap);
        assert_ne!(key.expose(), derive(b"b", &[0; 16], cheap).expose());
        assert_ne!(key.expose(), derive(b"a", &[1; 16], cheap).expose());
        assert_ne!(key.expose(), derive(b"a", &[0; 16], Params::new(8_192, 2, 1).expect("valid parameters")).expose());
    }

    #[test]
    fn out_of_range_params_are_rejected() {
        for (m, t, p) in [(8_191, 1, 1), (2 * 1_024 * 1_024 + 1, 1, 1), (8_192, 0, 1), (8_192, 17, 1), (8_192, 1, 0)] {
            assert_eq!(Params::new(m, t, p), Err(ParamsOutOfRange));
        }
        let params = Params::RECOMMENDED;
        assert_eq!(Params::new(params.memory_kib(), params.iterations(), params.lanes()), Ok(params));
        assert!(Params::new(8_192, 1, 17).is_err());
    }
}
