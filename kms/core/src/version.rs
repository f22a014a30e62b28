//! Key versions, as stored in the replicated state.

use serde::{Deserialize, Serialize};
use types::{KeyId, Moment, Reason, Refusal, Revision, Time};

use crate::destruction::is_scheduled;
use crate::{CheckValue, RotationCause, ScheduledDestruction};

/// The lifecycle state of a version.
///
/// NIST SP 800-57 part 1 §7 calls these states active, suspended, destroyed and pre-active. A version that is scheduled
/// for destruction counts as suspended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum VersionState {
    /// The version can decrypt, and also encrypts if it is the primary.
    Enabled,
    /// The version cannot be used until it is enabled again.
    Disabled,
    /// The key material is permanently gone. The row remains so that the version number is never reused.
    Destroyed,
    /// The version has been created in advance and cannot be used until it is activated.
    PreActive,
    /// The version cannot be used and will be destroyed when the waiting period elapses.
    DestroyScheduled(ScheduledDestruction),
}

/// The source of a version's key material.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Origin {
    /// A node generated the material.
    Generated,
    /// The material was imported, so copies may exist outside the cluster.
    Imported {
        /// ID of the wrapping key used for the import.
        wrapping_key: KeyId,
        /// Version of the wrapping key.
        wrapping_version: u32,
    },
    /// The material arrived unwrapped, from a KMIP client or server.
    Registered,
}

/// A version that is imported under its own number.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ImportedMaterial {
    /// The version number.
    pub number: u32,
    /// When the version became the primary in the system that it comes from.
    pub active_since: Time,
    /// Its material, with the secret wrapped under the namespace's key.
    pub material: WrappedMaterial,
}

/// Key material ready to be stored in the replicated state: a wrapped secret and a plaintext public key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WrappedMaterial {
    /// The secret, wrapped under the namespace key (`docs/spec/wrapping.md`).
    pub wrapped: Vec<u8>,
    /// The public key as a DER SubjectPublicKeyInfo. Empty for symmetric keys.
    pub public: Vec<u8>,
    /// Whether the material was generated or imported.
    pub origin: Origin,
    /// The check value of a symmetric key.
    pub check_value: Option<CheckValue>,
}

/// A key version, as stored in the replicated state. Its secret is always wrapped (`docs/spec/wrapping.md`).
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyVersion {
    /// The lifecycle state.
    pub state: VersionState,
    /// When the version was created.
    pub created: Moment,
    /// When the version became the primary, or `None` if it has not been activated.
    pub activated: Option<Moment>,
    /// The reason that the version was created.
    pub cause: RotationCause,
    /// The secret, wrapped under the namespace key. Empty after destruction.
    pub wrapped: Vec<u8>,
    /// The public key, or empty for symmetric keys. It is kept after destruction so that signatures can still be
    /// verified offline.
    pub public: Vec<u8>,
    /// Whether the material was generated or imported.
    pub origin: Origin,
    /// The check value of a symmetric key. `None` after destruction.
    pub check_value: Option<CheckValue>,
    /// Log index of the entry that last changed the version.
    pub revision: Revision,
}

impl WrappedMaterial {
    /// Creates the material for a generated symmetric key without a check value.
    #[must_use]
    pub const fn symmetric(wrapped: Vec<u8>) -> Self {
        Self { wrapped, public: Vec::new(), origin: Origin::Generated, check_value: None }
    }
}

impl KeyVersion {
    pub(crate) fn new(cause: RotationCause, material: WrappedMaterial, now: Moment, revision: Revision) -> Self {
        let WrappedMaterial { wrapped, public, origin, check_value } = material;
        let state = VersionState::Enabled;
        let activated = Some(now);
        Self { state, created: now, activated, cause, wrapped, public, origin, check_value, revision }
    }

    pub(crate) fn pre_active(material: WrappedMaterial, now: Moment, revision: Revision) -> Self {
        let state = VersionState::PreActive;
        let activated = None;
        Self { state, activated, ..Self::new(RotationCause::Operator, material, now, revision) }
    }

    /// Returns the check value, which can be compared with that of an external copy of the key.
    #[must_use]
    pub fn check_value(&self) -> Option<CheckValue> {
        if self.public.is_empty() { self.check_value } else { CheckValue::from_public_key(&self.public) }
    }

    /// Returns the time from which the rotation period counts.
    pub(crate) fn active_since(&self) -> Moment {
        self.activated.unwrap_or(self.created)
    }

    /// Enables or disables the version and returns whether its state changed. The version's `revision` is updated only
    /// if the state changed.
    ///
    /// # Errors
    /// Returns `KeyDestroyed` if the version is destroyed, and `PreconditionFailed` when enabling a version that is
    /// pre-active or scheduled for destruction.
    pub fn set_enabled(&mut self, enabled: bool, revision: Revision) -> Result<bool, Refusal> {
        let state = match (self.state, enabled) {
            (VersionState::Destroyed, _) => return Err(destroyed()),
            (VersionState::PreActive, true) => {
                let message = "this key version is pre-active and cannot be enabled: activate it, which makes it the primary version";
                return Err(Refusal::new(Reason::PreconditionFailed, message));
            }
            (VersionState::DestroyScheduled(_), true) => {
                return Err(is_scheduled(Reason::PreconditionFailed, "this key version"));
            }
            (VersionState::DestroyScheduled(_), false) => return Ok(false),
            // A version that was disabled before activation returns to pre-active.
            (_, true) if self.activated.is_none() => VersionState::PreActive,
            (_, true) => VersionState::Enabled,
            (_, false) => VersionState::Disabled,
        };
        if self.state == state {
            return Ok(false);
        }
        self.state = state;
        self.revision = revision;
        Ok(true)
    }

    /// Checks that the version is usable.
    ///
    /// # Errors
    /// Returns `KeyDisabled` if the version is disabled, pre-active or scheduled for destruction, and `KeyDestroyed` if
    /// it is destroyed.
    pub fn check_usable(&self) -> Result<(), Refusal> {
        match self.state {
            VersionState::Enabled => Ok(()),
            VersionState::Disabled => {
                Err(Refusal::new(Reason::KeyDisabled, "this key version is disabled: enable it to use it"))
            }
            VersionState::Destroyed => Err(destroyed()),
            VersionState::PreActive => {
                Err(Refusal::new(Reason::KeyDisabled, "this key version is not active yet: activate it to use it"))
            }
            VersionState::DestroyScheduled(_) => Err(is_scheduled(Reason::KeyDisabled, "this key version")),
        }
    }

    /// Returns the pending destruction, if any.
    #[must_use]
    pub fn scheduled_destruction(&self) -> Option<ScheduledDestruction> {
        match self.state {
            VersionState::DestroyScheduled(scheduled) => Some(scheduled),
            _ => None,
        }
    }
}

impl VersionState {
    /// Returns the name used in the API.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Enabled => "ENABLED",
            Self::Disabled => "DISABLED",
            Self::Destroyed => "DESTROYED",
            Self::PreActive => "PRE_ACTIVE",
            Self::DestroyScheduled(_) => "DESTROY_SCHEDULED",
        }
    }
}

fn destroyed() -> Refusal {
    let message = "this key version has been destroyed and can no longer be used";
    Refusal::new(Reason::KeyDestroyed, message)
}
