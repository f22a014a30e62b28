//! The transitions and checks of a key that only Vault's clients need.

use types::{Reason, Refusal};

use super::{ChangeStamp, Key};
use crate::limits::KEY_VERSIONS_MAX;
use crate::vault::{Derivation, RANDOM_NONCES_MAX, ROTATE_AFTER_USES, VaultName, VaultSettings};
use crate::{
    Algorithm, ImportedMaterial, KeyVersion, Origin, Primitive, RotationCause, UsagePolicy, VersionUsage,
    WrappedMaterial,
};

impl Key {
    /// Returns how the key uses the context of a request.
    #[must_use]
    pub fn derivation(&self) -> Derivation {
        self.vault.as_ref().map_or(Derivation::None, |vault| vault.derivation)
    }

    /// Returns the lowest version that a request may choose to protect data with, or zero.
    #[must_use]
    pub fn min_encryption_version(&self) -> u32 {
        self.vault.as_ref().map_or(0, |vault| vault.min_encryption_version)
    }

    /// Returns whether the key gets new versions only by import, or after a node was compromised.
    #[must_use]
    pub fn is_rotation_paused(&self) -> bool {
        self.vault.as_ref().is_some_and(|vault| vault.rotation_paused)
    }

    /// Returns the name that the key was given in a mount.
    #[must_use]
    pub fn vault_name(&self) -> Option<&VaultName> {
        self.vault.as_ref()?.name.as_ref()
    }

    /// Like [`Self::vault_name`], unless the key is destroyed or scheduled for destruction, which frees the name.
    #[must_use]
    pub fn active_vault_name(&self) -> Option<&VaultName> {
        self.vault_name().filter(|_| self.destroyed.is_none() && self.scheduled_destruction.is_none())
    }

    /// Checks that a request may choose the version `number` to encrypt, sign or compute a MAC.
    ///
    /// # Errors
    /// Returns `InvalidArgument` if it is below the minimum encryption version.
    pub fn check_may_protect_with(&self, number: u32) -> Result<(), Refusal> {
        let min = self.min_encryption_version();
        if number >= min {
            return Ok(());
        }
        Err(Refusal::invalid(format!(
            "version {number} is below the key's minimum encryption version, {min}: omit the version"
        )))
    }

    /// Discards version 1 of a key that was just created, so that its versions can be imported under their own numbers.
    pub fn discard_first_version(&mut self) {
        self.last_version = 0;
        self.version_count = 0;
    }

    /// Adds a version under its own number, and makes it the primary. The rotation period counts from its
    /// `active_since`. `newest` is the highest number of a version that the key has.
    ///
    /// A restore from backup skips numbers. While rotation is paused, the other system chooses them, so they stay free.
    ///
    /// # Errors
    /// Returns `PreconditionFailed` unless the number is higher than all earlier ones, and `LimitExceeded` if the key
    /// has too many versions. Also fails if [`Key::check_usable`] fails.
    pub fn import_version(
        &mut self,
        ImportedMaterial { number, active_since, material }: ImportedMaterial,
        newest: u32,
        stamp: ChangeStamp,
    ) -> Result<KeyVersion, Refusal> {
        self.check_usable()?;
        self.next_version()?;
        let last_used = if self.is_rotation_paused() { newest } else { self.last_version };
        if number <= last_used {
            let message = format!(
                "cannot import version {number}: the key has used the numbers up to {last_used}, and never reuses one"
            );
            return Err(Refusal::new(Reason::PreconditionFailed, message));
        }
        if number > KEY_VERSIONS_MAX {
            return Err(Refusal::invalid(format!("an imported version can be at most {KEY_VERSIONS_MAX}")));
        }
        let cause = if self.version_count == 0 { RotationCause::Created } else { RotationCause::Operator };
        let activated = stamp.now.back_to(active_since);
        self.last_version = self.last_version.max(number);
        self.revision = stamp.revision;
        self.version_count = self.version_count.saturating_add(1);
        self.set_primary(number, activated);
        Ok(KeyVersion { activated: Some(activated), ..KeyVersion::new(cause, material, stamp.now, stamp.revision) })
    }

    /// Refuses more quota for a version whose random nonces could collide. It can get that far although the key rotates,
    /// if rotation is paused or requests choose the version. A usage limit would do the same, but would also stop the key
    /// after a restore from backup.
    pub(super) fn check_nonces_remain(&self, used: &VersionUsage) -> Result<(), Refusal> {
        if !has_random_nonces(self.algorithm, self.derivation()) || used.granted.uses < RANDOM_NONCES_MAX {
            return Ok(());
        }
        let message = "this key version has been used 2^32 times, and its nonces could repeat: use a newer version";
        Err(Refusal::new(Reason::UsageExhausted, message))
    }

    /// Refuses a generated version while rotation is paused.
    pub(super) fn check_may_add(&self, material: &WrappedMaterial) -> Result<(), Refusal> {
        if !self.is_rotation_paused() || material.origin != Origin::Generated {
            return Ok(());
        }
        let message = "rotation is paused so that Vault can still decrypt everything: rotate the key in Vault and run \
                       `chancery migrate vault apply`, or end the migration with `chancery migrate vault finish`";
        Err(Refusal::new(Reason::PreconditionFailed, message))
    }

    pub(super) fn updated_vault_settings(
        &self,
        name: Option<Option<VaultName>>,
        min_encryption_version: Option<u32>,
        rotation_paused: Option<bool>,
    ) -> Result<Option<Box<VaultSettings>>, Refusal> {
        if self.kmip.is_some() && matches!(name, Some(Some(_))) {
            return Err(Refusal::new(Reason::WrongPurpose, "a KMIP object cannot have a name in a Vault mount"));
        }
        if min_encryption_version.is_some_and(|min| min > self.primary) {
            let message =
                format!("the minimum encryption version can be at most the primary version, {}", self.primary);
            return Err(Refusal::invalid(message));
        }
        let updated = VaultSettings {
            name: name.unwrap_or_else(|| self.vault_name().cloned()),
            derivation: self.derivation(),
            min_encryption_version: min_encryption_version.unwrap_or(self.min_encryption_version()),
            rotation_paused: rotation_paused.unwrap_or(self.is_rotation_paused()),
        };
        Ok(updated.into_stored())
    }
}

/// Checks that a key with random nonces counts its uses, and rotates or stops in time.
pub(super) fn check_nonce_limit(
    algorithm: Algorithm,
    derivation: Derivation,
    usage: UsagePolicy,
) -> Result<(), Refusal> {
    let mut limits = usage.rotate_after.uses.into_iter().chain(usage.usage_limit.uses);
    if !has_random_nonces(algorithm, derivation) || limits.any(|uses| uses <= ROTATE_AFTER_USES) {
        return Ok(());
    }
    Err(Refusal::invalid(format!(
        "{algorithm} keys have random nonces, so they must rotate after at most {ROTATE_AFTER_USES} uses"
    )))
}

fn has_random_nonces(algorithm: Algorithm, derivation: Derivation) -> bool {
    matches!(algorithm.primitive(), Primitive::VaultEncrypt(_)) && derivation != Derivation::Convergent
}
