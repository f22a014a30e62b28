//! Usage limits for key versions, and the quota granted to nodes (`docs/spec/usage.md`).
//!
//! A node consumes only the quota granted to it and discards the remainder when it stops, so actual usage never exceeds
//! the granted total.

use serde::{Deserialize, Serialize};
use types::{Millis, Moment, Reason, Refusal, Time, named_enum};

use crate::limits::{
    ROTATE_AFTER_BYTES_MIN, ROTATE_AFTER_USES_MIN, UNARY_PLAINTEXT_BYTES_MAX, USAGE_BLOCK_BYTES_MAX,
    USAGE_BLOCK_DIVISOR, USAGE_BLOCK_USES_MAX, USAGE_LIMIT_MAX,
};
use crate::{Algorithm, Purpose};

/// Minimum observation time before the usage rate is used for a forecast.
pub const MIN_FORECAST_WINDOW: Millis = Millis::from_secs(60);

/// An amount of usage: the number of encrypt, sign or MAC operations and the bytes that they processed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Usage {
    /// Number of operations.
    pub uses: u64,
    /// Total bytes of plaintext, message or digest.
    pub bytes: u64,
}

/// Limits on the usage of one version. `None` means unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct UsageLimits {
    /// Limit on the number of operations.
    pub uses: Option<u64>,
    /// Limit on the number of bytes.
    pub bytes: Option<u64>,
}

/// A key's usage policy, which applies to each version separately.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct UsagePolicy {
    /// Rotation is due once this much quota has been granted for the primary version.
    pub rotate_after: UsageLimits,
    /// The hard limit that a version's usage never exceeds.
    pub usage_limit: UsageLimits,
}

/// An update to [`UsageLimits`]. `None` leaves a limit unchanged, and `Some(None)` removes it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LimitsChange {
    /// The new limit on the number of operations.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "crate::nested_option::deserialize")]
    pub uses: Option<Option<u64>>,
    /// The new limit on the number of bytes.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "crate::nested_option::deserialize")]
    pub bytes: Option<Option<u64>>,
}

/// An update to a [`UsagePolicy`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct UsageChange {
    /// Changes to the rotation thresholds.
    pub rotate_after: LimitsChange,
    /// Changes to the hard limits.
    pub usage_limit: LimitsChange,
}

/// The quota granted for one version, as stored in the replicated state. It never decreases.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VersionUsage {
    /// Sum of all granted blocks.
    pub granted: Usage,
    /// The moment of the first grant. Usage from before counting began is not included.
    pub since: Moment,
    /// The time of the latest grant.
    pub last_grant_time: Time,
    /// Number of blocks granted.
    pub blocks: u64,
}

named_enum! {
    /// How close a version is to its usage limit.
    pub enum UsageLevel {
        /// Less than 80% of the limit has been granted.
        Low = "low",
        /// At least 80% of the limit has been granted.
        Warning = "warning",
        /// At least 95% of the limit has been granted.
        Critical = "critical",
        /// The entire limit has been granted.
        Exhausted = "exhausted",
    }
}

impl Usage {
    /// Adds both fields, saturating on overflow.
    #[must_use]
    pub const fn saturating_add(self, other: Self) -> Self {
        Self { uses: self.uses.saturating_add(other.uses), bytes: self.bytes.saturating_add(other.bytes) }
    }

    /// Subtracts both fields. Returns `None` if either would be negative.
    #[must_use]
    pub fn checked_sub(self, other: Self) -> Option<Self> {
        let uses = self.uses.checked_sub(other.uses)?;
        let bytes = self.bytes.checked_sub(other.bytes)?;
        Some(Self { uses, bytes })
    }

    /// Returns how much more than `available` this amount needs in each field.
    #[must_use]
    pub const fn shortfall(self, available: Self) -> Self {
        Self { uses: self.uses.saturating_sub(available.uses), bytes: self.bytes.saturating_sub(available.bytes) }
    }

    /// Returns the maximum of each field.
    #[must_use]
    pub fn max_per_field(self, other: Self) -> Self {
        Self { uses: self.uses.max(other.uses), bytes: self.bytes.max(other.bytes) }
    }
}

impl UsageLimits {
    /// Returns whether neither limit is set.
    #[must_use]
    pub const fn is_unlimited(&self) -> bool {
        self.uses.is_none() && self.bytes.is_none()
    }

    /// Returns whether `used` has reached either limit.
    #[must_use]
    pub fn is_reached_by(&self, used: Usage) -> bool {
        self.uses.is_some_and(|limit| used.uses >= limit) || self.bytes.is_some_and(|limit| used.bytes >= limit)
    }

    /// Returns the usage remaining under each limit, or `u64::MAX` where there is no limit.
    fn remaining(&self, used: Usage) -> Usage {
        let remaining_under =
            |limit: Option<u64>, used: u64| limit.map_or(u64::MAX, |limit| limit.saturating_sub(used));
        Usage { uses: remaining_under(self.uses, used.uses), bytes: remaining_under(self.bytes, used.bytes) }
    }

    fn with_change(self, change: LimitsChange) -> Self {
        Self { uses: change.uses.unwrap_or(self.uses), bytes: change.bytes.unwrap_or(self.bytes) }
    }
}

impl UsageChange {
    /// Returns an update that sets each limit present in `policy` and leaves the others unchanged.
    #[must_use]
    pub fn from_policy(policy: UsagePolicy) -> Self {
        let set = |limits: UsageLimits| LimitsChange { uses: limits.uses.map(Some), bytes: limits.bytes.map(Some) };
        Self { rotate_after: set(policy.rotate_after), usage_limit: set(policy.usage_limit) }
    }

    /// Returns whether the update sets, changes or removes a hard limit.
    #[must_use]
    pub const fn changes_usage_limit(&self) -> bool {
        self.usage_limit.uses.is_some() || self.usage_limit.bytes.is_some()
    }
}

impl UsagePolicy {
    /// Returns whether usage is counted, which is the case if any threshold or limit is set.
    #[must_use]
    pub const fn is_counted(&self) -> bool {
        !self.rotate_after.is_unlimited() || !self.usage_limit.is_unlimited()
    }

    /// Returns the policy with the update applied.
    ///
    /// # Errors
    /// Fails if the result does not pass [`UsagePolicy::check`].
    pub fn with_change(self, change: UsageChange, algorithm: Algorithm) -> Result<Self, Refusal> {
        let UsageChange { rotate_after, usage_limit } = change;
        let updated = Self {
            rotate_after: self.rotate_after.with_change(rotate_after),
            usage_limit: self.usage_limit.with_change(usage_limit),
        };
        updated.check(algorithm)?;
        Ok(updated)
    }

    /// Validates the policy for a key with the given algorithm.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if a limit is zero or too large, if the key would rotate too often, if a rotation
    /// threshold exceeds the hard limit, or if the algorithm's usage cannot be counted.
    pub fn check(&self, algorithm: Algorithm) -> Result<(), Refusal> {
        let Self { rotate_after, usage_limit } = self;
        if self.is_counted() && matches!(algorithm.purpose(), Purpose::AsymmetricDecrypt | Purpose::Import) {
            let message =
                format!("{algorithm} keys cannot have usage limits: encryption with the public key is not counted");
            return Err(Refusal::invalid(message));
        }
        if self.is_counted() && algorithm.purpose() == Purpose::Kmip {
            return Err(Refusal::invalid("a KMIP object cannot have usage limits, because its client uses it locally"));
        }
        if !rotate_after.is_unlimited()
            && let Some(hard_limit) = usage_limit.bytes.filter(|hard_limit| *hard_limit < ROTATE_AFTER_BYTES_MIN)
        {
            let message = format!(
                "a usage limit of {hard_limit} bytes would rotate the key too often: use at least {ROTATE_AFTER_BYTES_MIN}"
            );
            return Err(Refusal::invalid(message));
        }
        for (unit, threshold, min_threshold, hard_limit) in [
            ("uses", rotate_after.uses, ROTATE_AFTER_USES_MIN, usage_limit.uses),
            ("bytes", rotate_after.bytes, ROTATE_AFTER_BYTES_MIN, usage_limit.bytes),
        ] {
            if threshold.into_iter().chain(hard_limit).any(|limit| limit > USAGE_LIMIT_MAX) {
                return Err(Refusal::invalid(format!(
                    "a limit of more than {USAGE_LIMIT_MAX} {unit} is too large: omit it for unlimited use"
                )));
            }
            if hard_limit == Some(0) {
                return Err(Refusal::invalid(format!(
                    "a usage limit of 0 {unit} would make the key unusable: disable the key instead"
                )));
            }
            if let Some(threshold) = threshold.filter(|threshold| *threshold < min_threshold) {
                return Err(Refusal::invalid(format!(
                    "a rotation threshold of {threshold} {unit} is too low: use at least {min_threshold}"
                )));
            }
            if let Some((threshold, hard_limit)) =
                threshold.zip(hard_limit).filter(|(threshold, hard_limit)| threshold > hard_limit)
            {
                let message =
                    format!("a rotation threshold of {threshold} {unit} exceeds the usage limit of {hard_limit}");
                return Err(Refusal::invalid(message));
            }
        }
        Ok(())
    }

    /// Returns whether usage-based rotation is due. Always false if the policy has no rotation threshold.
    ///
    /// Rotation is due when a threshold is reached, or when the quota left under the hard limit may be too small for a
    /// maximum-size message. Without the second rule, such a message would be refused without triggering a rotation.
    #[must_use]
    pub fn is_rotation_due(&self, used: Usage) -> bool {
        let Usage { uses, bytes } = self.usage_limit.remaining(used);
        let is_nearly_exhausted = uses == 0 || bytes < UNARY_PLAINTEXT_BYTES_MAX as u64;
        !self.rotate_after.is_unlimited() && (self.rotate_after.is_reached_by(used) || is_nearly_exhausted)
    }

    /// Returns how close `used` is to the hard limit.
    #[must_use]
    pub fn level(&self, used: Usage) -> UsageLevel {
        let level_for = |limit: Option<u64>, used: u64| match limit {
            Some(limit) if used >= limit => UsageLevel::Exhausted,
            Some(limit) if u128::from(used) * 20 >= u128::from(limit) * 19 => UsageLevel::Critical,
            Some(limit) if u128::from(used) * 5 >= u128::from(limit) * 4 => UsageLevel::Warning,
            _ => UsageLevel::Low,
        };
        level_for(self.usage_limit.uses, used.uses).max(level_for(self.usage_limit.bytes, used.bytes))
    }
}

impl VersionUsage {
    /// Returns a record with no quota granted yet.
    #[must_use]
    pub fn new(now: Moment) -> Self {
        Self { granted: Usage::default(), since: now, last_grant_time: now.wall, blocks: 0 }
    }

    /// Grants one node a block (a portion for its exclusive use) of quota. `nodes` is the number of nodes that share
    /// the quota.
    ///
    /// Uses and bytes are granted separately. If `min_amount` requests some, the block has a share of the remaining
    /// quota: at least the requested amount, and never more than the hard limit allows. If uses or bytes have no
    /// threshold or limit, they are granted as `u64::MAX` and are not counted.
    ///
    /// # Errors
    /// Returns `UsageExhausted` if less than `min_amount` remains under the hard limit.
    pub fn grant(
        &mut self,
        policy: &UsagePolicy,
        min_amount: Usage,
        nodes: u64,
        now: Moment,
    ) -> Result<Usage, Refusal> {
        let UsagePolicy { rotate_after, usage_limit } = policy;
        let remaining = usage_limit.remaining(self.granted);
        if remaining.checked_sub(min_amount).is_none() {
            return Err(exhausted(usage_limit, remaining, min_amount));
        }
        // Under a rotation threshold, blocks have a constant size, because rotation may be slightly late. Under a hard
        // limit, blocks shrink as the remaining quota does.
        let share = |min_amount: u64, remaining: u64, threshold: Option<u64>, max_block: u64| {
            let base = remaining.min(threshold.unwrap_or(u64::MAX));
            let share = base / USAGE_BLOCK_DIVISOR.saturating_mul(nodes.max(1));
            match min_amount {
                _ if base == u64::MAX => u64::MAX,
                0 => 0,
                min_amount => share.clamp(1, max_block).max(min_amount).min(remaining),
            }
        };
        let block = Usage {
            uses: share(min_amount.uses, remaining.uses, rotate_after.uses, USAGE_BLOCK_USES_MAX),
            bytes: share(min_amount.bytes, remaining.bytes, rotate_after.bytes, USAGE_BLOCK_BYTES_MAX),
        };
        let counted = |amount: u64| if amount == u64::MAX { 0 } else { amount };
        self.granted = self.granted.saturating_add(Usage { uses: counted(block.uses), bytes: counted(block.bytes) });
        self.last_grant_time = now.wall;
        self.blocks = self.blocks.saturating_add(1);
        Ok(block)
    }

    /// Estimates when `limits` will be reached at the average rate so far. If a limit has already been reached, returns
    /// the time of the latest grant.
    ///
    /// There is no estimate until [`MIN_FORECAST_WINDOW`] has elapsed and more than two blocks of quota per node have
    /// been granted. Earlier estimates would overstate the rate, because quota is granted before it is consumed.
    #[must_use]
    pub fn forecast(&self, limits: &UsageLimits, nodes: u64, now: Moment) -> Option<Time> {
        let elapsed = now.running.since(self.since.running);
        let has_enough_data = self.blocks > nodes.saturating_mul(2) && elapsed >= MIN_FORECAST_WINDOW;
        let estimate = |limit: Option<u64>, used: u64| match limit {
            Some(limit) if used >= limit => Some(self.last_grant_time.min(now.wall)),
            Some(limit) if used > 0 && has_enough_data => {
                let millis_left =
                    u128::from(elapsed.0).saturating_mul(u128::from(limit.saturating_sub(used))) / u128::from(used);
                Some(now.wall.after(Millis(u64::try_from(millis_left).unwrap_or(u64::MAX))))
            }
            _ => None,
        };
        let uses = estimate(limits.uses, self.granted.uses);
        let bytes = estimate(limits.bytes, self.granted.bytes);
        uses.into_iter().chain(bytes).min()
    }
}

/// Returns the refusal for a request that exceeds the remaining quota.
fn exhausted(usage_limit: &UsageLimits, remaining: Usage, min_amount: Usage) -> Refusal {
    let (limit, unit) =
        if remaining.uses < min_amount.uses { (usage_limit.uses, "uses") } else { (usage_limit.bytes, "bytes") };
    let limit = limit.unwrap_or_default();
    let message =
        format!("this key version has reached its usage limit of {limit} {unit}: rotate the key or raise the limit");
    Refusal::new(Reason::UsageExhausted, message)
}

#[cfg(test)]
mod tests;
