//! Size and usage limits of the data key cache.

use std::time::Duration;

use types::limits::SEGMENT_BYTES;
use types::{Reason, Refusal};

/// Limits on the cache size and on the reuse of each data key.
///
/// When a data key reaches any limit, the next message gets a new one. The limits therefore bound how much data a
/// leaked data key exposes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CacheLimits {
    /// Number of data keys cached for encryption, and separately for decryption. The least recently used key is evicted
    /// first. From 1 to [`CacheLimits::MAX_CAPACITY`].
    pub capacity: usize,
    /// How long a data key may be used, measured from just before it was requested. At most [`CacheLimits::MAX_AGE`].
    pub max_age: Duration,
    /// Number of messages that one data key may encrypt. From 1 to [`CacheLimits::MAX_MESSAGES`].
    pub max_messages: u64,
    /// Number of plaintext bytes that one data key may encrypt. From 1 to [`CacheLimits::MAX_BYTES`].
    ///
    /// A message larger than this gets a data key that is not reused. A stream of unknown length may exceed the limit,
    /// after which its data key is not reused.
    pub max_bytes: u64,
}

impl CacheLimits {
    /// Largest `capacity`. Both caches together then use 64 KiB of locked memory, the lowest common limit for
    /// unprivileged processes.
    pub const MAX_CAPACITY: usize = 1_000;
    /// Largest `max_age`, so that cached data keys keep working for at most a day after their KMS key is disabled.
    ///
    /// Nodes cannot see the use of cached data keys, so this must stay far below the week after which a key version
    /// counts as idle ([`types::limits::IDLE_PERIOD`]).
    pub const MAX_AGE: Duration = Duration::from_secs(24 * 60 * 60);
    /// Largest `max_messages`. Among this many messages, 256-bit salts collide with probability 2^-193.
    pub const MAX_MESSAGES: u64 = 1 << 32;
    /// Largest `max_bytes`: the capacity of one envelope file, 2^32 − 1 segments.
    pub const MAX_BYTES: u64 = (u32::MAX as u64) * (SEGMENT_BYTES as u64);

    pub(super) fn validate(&self) -> Result<(), Refusal> {
        let Self { capacity, max_age, max_messages, max_bytes } = *self;
        let check_range = |field: &str, value: u64, max: u64| match value {
            0 => Err(Refusal::invalid(format!(
                "cache limit `{field}` must not be 0: to disable caching, do not use a cache"
            ))),
            _ if value > max => Err(Refusal::new(
                Reason::LimitExceeded,
                format!("cache limit `{field}` is {value}, but the maximum is {max}"),
            )),
            _ => Ok(()),
        };
        let nanos = |age: Duration| u64::try_from(age.as_nanos()).unwrap_or(u64::MAX);
        check_range("capacity", capacity as u64, Self::MAX_CAPACITY as u64)?;
        check_range("max_age", nanos(max_age), nanos(Self::MAX_AGE))?;
        check_range("max_messages", max_messages, Self::MAX_MESSAGES)?;
        check_range("max_bytes", max_bytes, Self::MAX_BYTES)
    }
}

impl Default for CacheLimits {
    /// Caches 100 data keys per direction, each for up to five minutes, 10,000 messages and 16 GiB.
    fn default() -> Self {
        Self {
            capacity: 100,
            max_age: Duration::from_secs(5 * 60),
            max_messages: 10_000,
            max_bytes: 16 * 1_024 * 1_024 * 1_024,
        }
    }
}
