//! The state of a key and its transitions. `apply` calls these methods, so they are deterministic and leave the key
//! unchanged on error.

mod destroy;
mod kmip;
mod vault;

use serde::{Deserialize, Serialize};
use types::{Budget, EarlierDeadline, KeyId, Labels, Millis, Moment, Reason, Refusal, Revision, Time};

use crate::kmip::KmipObject;
use crate::limits::{KEY_DESCRIPTION_CHARS_MAX, KEY_VERSION_STEP, KEY_VERSIONS_MAX};
use crate::masking::MaskingSettings;
use crate::rotation::PrimaryVersion;
use crate::vault::{ROTATE_AFTER_USES, VaultSettings};
use crate::{
    Algorithm, KeyChange, KeySettings, KeyVersion, MinPeriods, Purpose, Rotation, RotationCause, ScheduledDestruction,
    Usage, UsageLevel, UsagePolicy, VersionState, VersionUsage, WrappedMaterial, destruction,
};

/// A key, as stored in the replicated state. Its versions are stored separately.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Key {
    /// The ID that ciphertexts use to refer to this key.
    pub id: KeyId,
    /// The algorithm, which is fixed at creation.
    pub algorithm: Algorithm,
    /// When the key was created.
    pub created: Time,
    /// The rotation schedule, if any.
    pub rotation: Option<Rotation>,
    /// The version used for new encryptions, signatures and MACs.
    pub primary: u32,
    /// If false, no version of the key may be used.
    pub enabled: bool,
    /// The highest version number allocated so far. Numbers only increase and are never reused (invariant 4).
    pub last_version: u32,
    /// Number of versions created. This can be less than `last_version`, because numbers are skipped after a restore
    /// from backup.
    pub version_count: u32,
    /// The lowest usable version. Ciphertexts and signatures from lower versions are rejected.
    pub min_version: u32,
    /// When the key and all its versions were destroyed. The name stays reserved while any record of the key remains.
    pub destroyed: Option<Moment>,
    /// The pending destruction of the whole key, if any.
    pub scheduled_destruction: Option<ScheduledDestruction>,
    /// Delay between a request to destroy the key or a version and the destruction itself.
    pub waiting_period: Millis,
    /// Usage limits that apply to each version.
    pub usage: UsagePolicy,
    /// Raft log index at which the usage policy last changed. Quota granted under an earlier policy must not be
    /// consumed under this one.
    pub usage_revision: Revision,
    /// Versions up to this number were in use before a restore from backup, so their usage is unknown. If the key has a
    /// usage limit, they are treated as having reached it.
    pub exhausted_through: u32,
    /// User-defined labels, which can be used in list filters.
    pub labels: Labels,
    /// If true, neither the key nor its versions can be destroyed.
    pub deletion_protection: bool,
    /// Whether versions may be exported in wrapped form. Fixed at creation.
    pub exportable: bool,
    /// Log index of the entry that last changed the key.
    pub revision: Revision,
    /// How the key masks values. Set exactly if its purpose is masking, and fixed at creation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub masking: Option<MaskingSettings>,
    /// The key is due for rotation while its primary version is at most this one, which a compromised node could
    /// unwrap. Zero if no compromise recovery has made the key due.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub exposed_through: u32,
    /// The settings for Vault's clients. `None` if they all have their defaults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vault: Option<Box<VaultSettings>>,
    /// Free text.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub description: String,
    /// The plaintext budget of each caller, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub budget: Option<Budget>,
    /// The budget of all callers together, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_budget: Option<Budget>,
    /// The key policy that AWS's clients stored, or empty. It has no effect: see [`crate::aws::check_key_policy`].
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub aws_key_policy: String,
    /// The KMIP object that the key holds. Set exactly if its purpose is KMIP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kmip: Option<Box<KmipObject>>,
}

/// The moment and Raft log index at which a change is applied.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChangeStamp {
    /// The current moment.
    pub now: Moment,
    /// Log index of the entry being applied.
    pub revision: Revision,
}

impl Key {
    /// Creates a key and its first version. `material` must be wrapped for version 1.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if a setting is invalid, such as a period below the namespace minimum. Also fails if
    /// [`Labels::check`] fails.
    pub fn create(
        id: KeyId,
        algorithm: Algorithm,
        settings: KeySettings,
        min_periods: MinPeriods,
        material: WrappedMaterial,
        stamp: ChangeStamp,
    ) -> Result<(Self, KeyVersion), Refusal> {
        let ChangeStamp { now, revision } = stamp;
        let KeySettings {
            rotation_period,
            labels,
            deletion_protection,
            waiting_period,
            rotation_jitter,
            mut usage,
            exportable,
            masking,
            vault,
            description,
            budget,
            shared_budget,
            aws_key_policy,
            mut kmip,
        } = settings;
        if kmip.is_some() != (algorithm.purpose() == Purpose::Kmip) {
            return Err(Refusal::invalid(format!(
                "only a KMIP client creates {algorithm} keys: choose another algorithm"
            )));
        }
        kmip.iter_mut().for_each(|object| object.created = revision);
        check_budget(algorithm, budget)?;
        check_budget(algorithm, shared_budget)?;
        check_description(&description)?;
        labels.check()?;
        let derivation = vault.as_ref().map(|vault| vault.derivation).unwrap_or_default();
        derivation.check(algorithm)?;
        if vault::check_nonce_limit(algorithm, derivation, usage).is_err() {
            usage.rotate_after.uses.get_or_insert(ROTATE_AFTER_USES);
        }
        vault::check_nonce_limit(algorithm, derivation, usage)?;
        if exportable && algorithm.purpose() == Purpose::Import {
            let message = "a wrapping key cannot be exportable: exporting it would expose every key imported under it";
            return Err(Refusal::invalid(message));
        }
        let masking = MaskingSettings::for_new_key(algorithm, masking)?;
        check_automatic_rotation(algorithm, rotation_period.is_some() || !usage.rotate_after.is_unlimited())?;
        usage.check(algorithm)?;
        let primary = PrimaryVersion { key: id, version: 1, since: now };
        let rotation = build_schedule(rotation_period, rotation_jitter, min_periods, primary)?;
        let waiting_period = destruction::waiting_period(waiting_period, min_periods.waiting_period)?;
        let key = Self {
            id,
            algorithm,
            created: now.wall,
            rotation,
            primary: 1,
            enabled: true,
            last_version: 1,
            version_count: 1,
            min_version: 1,
            destroyed: None,
            scheduled_destruction: None,
            waiting_period,
            usage,
            usage_revision: revision,
            exhausted_through: 0,
            labels,
            deletion_protection,
            exportable,
            revision,
            masking,
            exposed_through: 0,
            vault,
            description,
            budget,
            shared_budget,
            aws_key_policy,
            kmip,
        };
        Ok((key, KeyVersion::new(RotationCause::Created, material, now, revision)))
    }

    /// Returns the number of the next version. The new version's material must be wrapped for this number.
    ///
    /// # Errors
    /// Returns `LimitExceeded` if the key has reached the maximum number of versions, and `WrongPurpose` if it holds a
    /// KMIP object.
    pub fn next_version(&self) -> Result<u32, Refusal> {
        if self.kmip.is_some() {
            return Err(kmip::has_one_version());
        }
        let next = self.last_version.checked_add(1).filter(|_| self.version_count < KEY_VERSIONS_MAX);
        next.ok_or_else(|| {
            let message = format!("the key has reached the limit of {KEY_VERSIONS_MAX} versions: create a new key");
            Refusal::new(Reason::LimitExceeded, message)
        })
    }

    /// Rotates the key: adds a version, makes it the primary, and returns it with its number.
    ///
    /// `expected_last_version` is the last version that the proposer saw, which makes a repeated proposal harmless.
    /// `used` is the quota granted so far for the primary version.
    ///
    /// # Errors
    /// - `KeyDisabled` or `KeyDestroyed` if the key is disabled or destroyed.
    /// - `NotDue` if an automatic rotation is not due or has already happened.
    /// - `PreconditionFailed` if `expected_last_version` does not match for a manual rotation.
    /// - `LimitExceeded` if the key has reached the maximum number of versions.
    pub fn add_version(
        &mut self,
        expect_last: u32,
        cause: RotationCause,
        used: Option<&VersionUsage>,
        material: WrappedMaterial,
        stamp: ChangeStamp,
    ) -> Result<(u32, KeyVersion), Refusal> {
        let ChangeStamp { now, revision } = stamp;
        self.check_usable()?;
        if cause == RotationCause::Operator {
            self.check_may_add(&material)?;
        }
        let due = match cause {
            RotationCause::Created | RotationCause::Operator => true,
            RotationCause::Schedule => self.last_version == expect_last && self.is_rotation_due(now),
            RotationCause::Count => self.last_version == expect_last && self.is_usage_rotation_due(used),
            RotationCause::Compromise => self.last_version == expect_last && self.is_compromise_rotation_due(),
        };
        if !due {
            return Err(Refusal::new(Reason::NotDue, "the rotation is not due"));
        }
        let version = self.allocate_version(expect_last, revision)?;
        self.set_primary(version, now);
        Ok((version, KeyVersion::new(cause, material, now, revision)))
    }

    /// Adds a pre-active version, which is not used until it is activated, and returns it with its number.
    ///
    /// # Errors
    /// Returns the same errors as a manual rotation with [`Key::add_version`].
    pub fn add_pre_active(
        &mut self,
        expect_last: u32,
        material: WrappedMaterial,
        stamp: ChangeStamp,
    ) -> Result<(u32, KeyVersion), Refusal> {
        self.check_usable()?;
        self.check_may_add(&material)?;
        let version = self.allocate_version(expect_last, stamp.revision)?;
        Ok((version, KeyVersion::pre_active(material, stamp.now, stamp.revision)))
    }

    /// Makes a pre-active version the primary. The primary version number never decreases.
    ///
    /// # Errors
    /// Returns `PreconditionFailed` if the version is not pre-active or is older than the primary. Also fails if
    /// [`Key::check_usable`] fails.
    pub fn activate(&mut self, number: u32, version: &mut KeyVersion, stamp: ChangeStamp) -> Result<(), Refusal> {
        self.check_usable()?;
        if version.state != VersionState::PreActive {
            let message =
                format!("version {number} is {}: only a pre-active version can be activated", version.state.as_str());
            return Err(Refusal::new(Reason::PreconditionFailed, message));
        }
        if number < self.primary {
            let message = format!(
                "primary version {} is newer than version {number}: rotate again with a new pre-active version and \
                 destroy this one",
                self.primary
            );
            return Err(Refusal::new(Reason::PreconditionFailed, message));
        }
        version.state = VersionState::Enabled;
        version.activated = Some(stamp.now);
        version.revision = stamp.revision;
        self.revision = stamp.revision;
        self.set_primary(number, stamp.now);
        Ok(())
    }

    fn set_primary(&mut self, version: u32, now: Moment) {
        self.primary = version;
        let primary = PrimaryVersion { key: self.id, version, since: now };
        self.rotation = self.rotation.map(|rotation| rotation.after_rotation(primary));
    }

    /// Allocates the next version number.
    fn allocate_version(&mut self, expect_last: u32, revision: Revision) -> Result<u32, Refusal> {
        if self.last_version != expect_last {
            let message =
                format!("the last version is {}, not {expect_last}: read the key again and retry", self.last_version);
            return Err(Refusal::new(Reason::PreconditionFailed, message));
        }
        let version = self.next_version()?;
        self.last_version = version;
        self.revision = revision;
        self.version_count = self.version_count.saturating_add(1);
        Ok(version)
    }

    /// Updates the key's mutable settings. `primary` is the primary version; a new rotation period counts from its
    /// activation.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if a period or usage limit is out of range, or if `min_version` is not between 1 and
    /// the primary version. Returns `KeyDestroyed` if the key is destroyed. Also fails if [`Labels::check`] fails.
    pub fn update(
        &mut self,
        change: KeyChange,
        min_periods: MinPeriods,
        primary: &KeyVersion,
        revision: Revision,
    ) -> Result<(), Refusal> {
        self.check_not_destroyed()?;
        let KeyChange {
            rotation_period,
            labels,
            deletion_protection,
            waiting_period,
            min_version,
            force: _,
            rotation_jitter,
            usage,
            vault_name,
            min_encryption_version,
            rotation_paused,
            description,
            budget,
            shared_budget,
            aws_key_policy,
        } = change;
        check_budget(self.algorithm, budget.flatten())?;
        check_budget(self.algorithm, shared_budget.flatten())?;
        description.as_deref().map(check_description).transpose()?;
        let vault = self.updated_vault_settings(vault_name, min_encryption_version, rotation_paused)?;
        if let Some(labels) = &labels {
            labels.check()?;
        }
        if let Some(period) = waiting_period {
            destruction::waiting_period(Some(period), min_periods.waiting_period)?;
        }
        if let Some(requested_min) = min_version.filter(|requested_min| !(1..=self.primary).contains(requested_min)) {
            let message = format!(
                "the minimum version must be between 1 and the primary version ({}), got {requested_min}",
                self.primary
            );
            return Err(Refusal::invalid(message));
        }
        let usage = self.usage.with_change(usage, self.algorithm)?;
        vault::check_nonce_limit(self.algorithm, self.derivation(), usage)?;
        let is_automatic = rotation_period.flatten().is_some() || !usage.rotate_after.is_unlimited();
        check_automatic_rotation(self.algorithm, is_automatic)?;
        if rotation_period.is_some() || rotation_jitter.is_some() {
            let period = rotation_period.unwrap_or(self.rotation.map(|rotation| rotation.period));
            let current_jitter =
                self.rotation.filter(|_| period.is_some()).map_or(Millis::ZERO, |rotation| rotation.jitter);
            let current_primary = PrimaryVersion { key: self.id, version: self.primary, since: primary.active_since() };
            self.rotation =
                build_schedule(period, rotation_jitter.unwrap_or(current_jitter), min_periods, current_primary)?;
        }
        if self.usage != usage {
            self.usage = usage;
            self.usage_revision = revision;
        }
        self.labels = labels.unwrap_or_else(|| std::mem::take(&mut self.labels));
        self.deletion_protection = deletion_protection.unwrap_or(self.deletion_protection);
        self.waiting_period = waiting_period.unwrap_or(self.waiting_period);
        self.min_version = min_version.unwrap_or(self.min_version);
        self.vault = vault;
        self.budget = budget.unwrap_or(self.budget);
        self.shared_budget = shared_budget.unwrap_or(self.shared_budget);
        self.description = description.unwrap_or_else(|| std::mem::take(&mut self.description));
        self.aws_key_policy = aws_key_policy.unwrap_or_else(|| std::mem::take(&mut self.aws_key_policy));
        self.revision = revision;
        Ok(())
    }

    /// Enables or disables the key and returns whether its state changed. The key's `revision` is updated only if the
    /// state changed.
    ///
    /// # Errors
    /// Returns `KeyDestroyed` if the key is destroyed, and `PreconditionFailed` when enabling a key that is scheduled
    /// for destruction.
    pub fn set_enabled(&mut self, enabled: bool, revision: Revision) -> Result<bool, Refusal> {
        self.check_not_destroyed()?;
        if enabled && self.scheduled_destruction.is_some() {
            return Err(destruction::is_scheduled(Reason::PreconditionFailed, "the key"));
        }
        if self.enabled == enabled {
            return Ok(false);
        }
        self.enabled = enabled;
        self.revision = revision;
        Ok(true)
    }

    /// Skips version numbers after a restore from backup, so that a number allocated after the backup is never reused
    /// with different key material.
    ///
    /// The next version is the first multiple of [`KEY_VERSION_STEP`] that is at least half a step above
    /// `last_version`. `generations` counts the restores since the backup, including this one. Each earlier restore
    /// adds one more step, because it may have allocated version numbers from the same starting state.
    pub fn skip_lost_versions(&mut self, generations: u32, revision: Revision) {
        let lower_bound = self.last_version.saturating_add(KEY_VERSION_STEP / 2);
        let first = lower_bound.checked_next_multiple_of(KEY_VERSION_STEP);
        let extra_steps = KEY_VERSION_STEP.checked_mul(generations.saturating_sub(1));
        let next = first.zip(extra_steps).and_then(|(first, extra_steps)| first.checked_add(extra_steps));
        // If the number overflows, the key cannot get any more versions.
        if !self.usage.usage_limit.is_unlimited() {
            self.exhausted_through = self.last_version;
        }
        self.last_version = next.map_or(u32::MAX, |next| next.saturating_sub(1)).max(self.last_version);
        self.revision = revision;
    }

    /// Checks that the key is usable. The caller must also check the version.
    ///
    /// # Errors
    /// Returns `KeyDisabled` if the key is disabled or scheduled for destruction, and `KeyDestroyed` if it is
    /// destroyed.
    pub fn check_usable(&self) -> Result<(), Refusal> {
        self.check_not_destroyed()?;
        match self.scheduled_destruction {
            Some(_) => Err(destruction::is_scheduled(Reason::KeyDisabled, "the key")),
            None if self.enabled => Ok(()),
            None => Err(Refusal::new(Reason::KeyDisabled, "the key is disabled: enable it to use it")),
        }
    }

    /// Checks that both the key and the given version are usable.
    ///
    /// # Errors
    /// Returns `VersionTooOld` if the version is below `min_version`. Also fails if [`Key::check_usable`] or
    /// [`KeyVersion::check_usable`] fails.
    pub fn check_version_usable(&self, number: u32, version: &KeyVersion) -> Result<(), Refusal> {
        self.check_usable()?;
        version.check_usable()?;
        if number < self.min_version {
            let message = format!(
                "version {number} is below the key's minimum version, {}: lower the minimum temporarily to migrate its data",
                self.min_version
            );
            return Err(Refusal::new(Reason::VersionTooOld, message));
        }
        Ok(())
    }

    /// Checks that the key's versions may be exported.
    ///
    /// # Errors
    /// Returns `PreconditionFailed` if the key was not created as exportable.
    pub fn check_exportable(&self) -> Result<(), Refusal> {
        if self.exportable {
            return Ok(());
        }
        let message = "the key is not exportable, and this cannot be changed after creation: create a new key with `--exportable`";
        Err(Refusal::new(Reason::PreconditionFailed, message))
    }

    /// Grants one node a block (a portion for its exclusive use) of a version's usage quota, of at least `min_amount`.
    /// `nodes` is the number of nodes that share the quota.
    ///
    /// # Errors
    /// Returns `UsageExhausted` if less than `min_amount` remains under the usage limit, and `PreconditionFailed` if
    /// the key's usage is not counted. Also fails if [`Key::check_version_usable`] fails.
    pub fn grant_quota(
        &self,
        number: u32,
        version: &KeyVersion,
        used: &mut VersionUsage,
        min_amount: Usage,
        nodes: u64,
        now: Moment,
    ) -> Result<Usage, Refusal> {
        self.check_version_usable(number, version)?;
        if !self.usage.is_counted() {
            let message = "usage is not counted for this key because it has no usage limits";
            return Err(Refusal::new(Reason::PreconditionFailed, message));
        }
        if self.is_exhausted_by_restore(number) {
            let message = "this key version is treated as having reached its usage limit because its usage before the restore is unknown: rotate the key";
            return Err(Refusal::new(Reason::UsageExhausted, message));
        }
        self.check_nonces_remain(used)?;
        used.grant(&self.usage, min_amount, nodes, now)
    }

    /// Returns whether the version is treated as having reached its usage limit because it predates a restore from
    /// backup.
    #[must_use]
    pub const fn is_exhausted_by_restore(&self, number: u32) -> bool {
        !self.usage.usage_limit.is_unlimited() && number <= self.exhausted_through
    }

    /// Returns whether rotation is due because of the primary version's usage. It never is for a masking key.
    #[must_use]
    pub fn is_usage_rotation_due(&self, used: Option<&VersionUsage>) -> bool {
        let granted = used.map(|used| used.granted).unwrap_or_default();
        let can_rotate =
            self.enabled && !self.is_rotation_paused() && self.masking.is_none() && self.next_version().is_ok();
        can_rotate && (self.is_exhausted_by_restore(self.primary) || self.usage.is_rotation_due(granted))
    }

    /// Returns whether rotation is due because the primary version was exposed to a compromised node.
    #[must_use]
    pub fn is_compromise_rotation_due(&self) -> bool {
        self.primary <= self.exposed_through && self.check_usable().is_ok() && self.next_version().is_ok()
    }

    /// Returns how close the primary version is to its usage limit.
    #[must_use]
    pub fn usage_level(&self, used: Option<&VersionUsage>) -> UsageLevel {
        let granted = used.map(|used| used.granted).unwrap_or_default();
        match self.destroyed {
            Some(_) => UsageLevel::Low,
            None if self.is_exhausted_by_restore(self.primary) => UsageLevel::Exhausted,
            None => self.usage.level(granted),
        }
    }

    /// Returns whether deletion protection applies. It never applies to a destroyed key.
    #[must_use]
    pub const fn is_protected(&self) -> bool {
        self.deletion_protection && self.destroyed.is_none()
    }

    pub(crate) fn check_not_destroyed(&self) -> Result<(), Refusal> {
        match self.destroyed {
            Some(_) => Err(Refusal::new(Reason::KeyDestroyed, "the key has been destroyed and can no longer be used")),
            None => Ok(()),
        }
    }

    /// Returns when the next scheduled rotation is due. Returns `None` if the key has no schedule, is disabled or
    /// paused, or has reached the maximum number of versions.
    #[must_use]
    pub fn next_rotation_time(&self) -> Option<EarlierDeadline> {
        self.rotation
            .filter(|_| self.enabled && !self.is_rotation_paused() && self.next_version().is_ok())
            .map(|rotation| rotation.next_due)
    }

    /// Returns whether a scheduled rotation is due.
    #[must_use]
    pub fn is_rotation_due(&self, now: Moment) -> bool {
        let has_passed = self.rotation.is_some_and(|rotation| rotation.next_due.has_passed(now));
        self.enabled && !self.is_rotation_paused() && has_passed
    }
}

/// Refuses a budget that is out of range, or that would limit nothing.
fn check_budget(algorithm: Algorithm, budget: Option<Budget>) -> Result<(), Refusal> {
    if budget.is_some() && algorithm.purpose() == Purpose::Import {
        return Err(Refusal::invalid(format!(
            "{algorithm} keys only import keys, so they cannot have a budget: omit it"
        )));
    }
    budget.map_or(Ok(()), Budget::check)
}

fn check_description(text: &str) -> Result<(), Refusal> {
    if text.chars().count() > KEY_DESCRIPTION_CHARS_MAX {
        let message = format!("the description is longer than {KEY_DESCRIPTION_CHARS_MAX} characters");
        return Err(Refusal::new(Reason::LimitExceeded, message));
    }
    if text.contains(|character: char| character.is_control() && !character.is_ascii_whitespace()) {
        return Err(Refusal::invalid("the description has a control character: remove it"));
    }
    Ok(())
}

/// Refuses automatic rotation of a masking key or a KMIP object.
fn check_automatic_rotation(algorithm: Algorithm, is_requested: bool) -> Result<(), Refusal> {
    if is_requested && algorithm.purpose() == Purpose::Kmip {
        return Err(kmip::has_one_version());
    }
    if is_requested && algorithm.purpose().is_masking() {
        return Err(Refusal::invalid(format!(
            "{algorithm} keys cannot rotate automatically, because values masked with different versions do not match: \
             rotate the key manually, then run `chancery privacy remask`"
        )));
    }
    Ok(())
}

/// Builds the rotation schedule. A nonzero jitter requires a period.
fn build_schedule(
    period: Option<Millis>,
    jitter: Millis,
    min_periods: MinPeriods,
    primary: PrimaryVersion,
) -> Result<Option<Rotation>, Refusal> {
    if period.is_none() && jitter != Millis::ZERO {
        return Err(Refusal::invalid("a rotation jitter requires a rotation period: set both"));
    }
    period.map(|period| Rotation::new(period, jitter, min_periods.rotation, primary)).transpose()
}

const fn is_zero(number: &u32) -> bool {
    *number == 0
}

#[cfg(test)]
mod tests;
