//! Finds the secrets that a compromised node could unwrap, and keeps new ones from being stored that way.
//!
//! Every wrapped secret names the key set that wraps it (`docs/spec/wrapping.md`). It is exposed if that is not the
//! current one.

use ca::AuthorityState;
use kms::{Key, Origin, RotationCause};
use types::{CertificateIssuerName, KeyName, NamespaceName, Reason, Refusal};

use crate::areas::context::refuse;
use crate::limits::CERTIFICATE_ISSUER_VERSIONS_MAX;
use crate::model::{
    ApiTlsCommand, ApprovalCommand, CertificateIssuer, CertificateIssuerCommand, CertificateIssuerState, Command,
    CompromiseCommand, CompromiseStep, KeyCommand, SubjectCommand,
};
use crate::store::State;

/// Why a recovery does not rotate a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ManualRotation {
    /// Values that were masked, or encrypted convergently, with different versions do not match.
    Masking,
    /// Its material comes from outside the cluster.
    Imported,
    /// It is asymmetric and has never been set to rotate, so others may have pinned its public key.
    PinnedPublicKey,
    /// It holds a KMIP object, which only its client can replace.
    Kmip,
}

impl State {
    /// Whether a wrapped secret is under a key that a recovery has replaced.
    #[must_use]
    pub fn is_exposed(&self, wrapped: &[u8]) -> bool {
        let current = self.key_set();
        current > 0 && !wrapped.is_empty() && kms::wrapping::split_key_set(wrapped).0 != current
    }

    /// Returns the keys whose primary version is exposed. This reads every key.
    pub fn exposed_keys(&self) -> impl Iterator<Item = (&NamespaceName, &KeyName, &Key)> {
        let keys = self.key_table().iter().map(|((namespace, name), key)| (namespace, name, key));
        keys.filter(|(namespace, _, key)| {
            self.key_version(&key.id, key.primary).is_some_and(|row| self.is_exposed(&row.wrapped))
                && self.check_not_destroyed(namespace).is_ok()
        })
    }

    /// Returns why a recovery leaves the rotation of a key to its owner, or `None` if it rotates the key.
    #[must_use]
    pub fn manual_rotation_reason(&self, key: &Key) -> Option<ManualRotation> {
        let primary = self.key_version(&key.id, key.primary)?;
        if key.kmip.is_some() {
            Some(ManualRotation::Kmip)
        } else if key.masking.is_some() || key.derivation() == kms::vault::Derivation::Convergent {
            Some(ManualRotation::Masking)
        } else if key.rotation.is_some() || !key.usage.rotate_after.is_unlimited() {
            None
        } else if primary.origin != Origin::Generated {
            Some(ManualRotation::Imported)
        } else {
            (!primary.public.is_empty()).then_some(ManualRotation::PinnedPublicKey)
        }
    }

    /// Returns the certificate issuers whose active or pending key is exposed.
    pub fn exposed_issuers(&self) -> impl Iterator<Item = (&CertificateIssuerName, &CertificateIssuer)> {
        self.certificate_issuers().filter(|(_, row)| {
            row.active().into_iter().chain(row.pending()).any(|(_, version)| self.is_exposed(&version.key.key_wrapped))
        })
    }

    /// Returns the certificate issuers whose newest key is exposed, if they have room for another version. An admin
    /// renews those that use the HSM.
    pub fn issuer_renewals_due(&self) -> impl Iterator<Item = (&CertificateIssuerName, &CertificateIssuer)> {
        let has_new_keys = self.compromise_recovery().is_some_and(|row| row.has_new_keys());
        self.certificate_issuers().filter(move |(_, row)| {
            let kept = row.versions.values().filter(|version| version.state != CertificateIssuerState::Pending);
            has_new_keys
                && !row.uses_hsm()
                && row.versions.values().next_back().is_some_and(|newest| self.is_exposed(&newest.key.key_wrapped))
                && kept.count() < CERTIFICATE_ISSUER_VERSIONS_MAX
        })
    }

    /// Whether the recovery has yet to rotate a key that is in service.
    #[must_use]
    pub fn has_recovery_rotations_due(&self) -> bool {
        self.compromise_recovery().is_some_and(|row| row.step != CompromiseStep::Marked)
            || self.keys_with_pending_primary().any(|key| key.primary <= key.exposed_through)
            || self.rotations_due(self.now()).any(|due| due.cause == RotationCause::Compromise)
    }

    /// Whether the bundle still has a tainted root.
    #[must_use]
    pub fn has_tainted_authority(&self) -> bool {
        self.authorities().any(|authority| authority.state == AuthorityState::Tainted && authority.is_in_bundle())
    }

    /// Describes what keeps a recovery from being finished after the cluster key was replaced.
    pub(super) fn remaining_recovery_work(&self) -> Vec<&'static str> {
        let work = [
            (self.exposed_issuers().next().is_some(), "a certificate issuer uses an exposed key"),
            (self.has_recovery_rotations_due(), "keys are still being rotated"),
            (self.has_tainted_authority(), "a tainted root is in the bundle"),
        ];
        work.into_iter().filter_map(|(remains, text)| remains.then_some(text)).collect()
    }

    /// Returns the number of a key's newest exposed version.
    pub(super) fn last_exposed_version(&self, key: &Key) -> Option<u32> {
        let mut versions = self.version_table().range((key.id, 0)..=(key.id, u32::MAX));
        versions.rfind(|(_, row)| self.is_exposed(&row.wrapped)).map(|((_, number), _)| *number)
    }
}

/// Returns the wrapped key material that a command stores. Add every command that carries any.
pub(crate) fn wrapped_material(command: &Command) -> Vec<&[u8]> {
    match command {
        Command::Key(
            KeyCommand::Create { material, .. }
            | KeyCommand::AddVersion { material, .. }
            | KeyCommand::AddPreActiveVersion { material, .. },
        ) => vec![&material.wrapped],
        Command::Key(KeyCommand::Import { versions, .. } | KeyCommand::ImportVersions { versions, .. }) => {
            versions.iter().map(|version| version.material.wrapped.as_slice()).collect()
        }
        Command::Subject(SubjectCommand::Create { keys, .. } | SubjectCommand::CreateOnFirstUse { keys, .. }) => {
            keys.iter().map(|(_, key)| key.wrapped.as_slice()).collect()
        }
        Command::CertificateIssuer(
            CertificateIssuerCommand::Create { key, .. } | CertificateIssuerCommand::Renew { key, .. },
        )
        | Command::Compromise(CompromiseCommand::RenewIssuer { key, .. }) => vec![&key.key_wrapped],
        Command::Approval(ApprovalCommand::Execute { steps, .. }) => {
            steps.iter().flat_map(|step| wrapped_material(&step.command)).collect()
        }
        _ => Vec::new(),
    }
}

/// Refuses a command that would store a new secret under a replaced key. A node can have built it before it applied
/// the replacement.
pub(crate) fn check_not_exposed(state: &State, command: &Command) -> Result<(), Refusal> {
    let is_exposed = match command {
        Command::ApiTls(ApiTlsCommand::Initialize(root) | ApiTlsCommand::Prepare(root)) => {
            state.is_exposed(&root.key_wrapped)
        }
        _ => wrapped_material(command).into_iter().any(|wrapped| state.is_exposed(wrapped)),
    };
    if is_exposed {
        return refuse(Reason::Conflict, "the cluster's keys were replaced during the request: try again");
    }
    Ok(())
}
