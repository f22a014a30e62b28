//! Finds the owner of a public key, and checks whether its credential is valid.

use types::{EarlierDeadline, Moment, Principal, SpkiHash};

use crate::store::State;

/// The reason that a public key does not authenticate. Callers only learn that the credential was rejected; the audit
/// record has the reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CredentialError {
    /// The key was never enrolled.
    #[error("the key is not enrolled")]
    Unknown,
    /// The key was revoked or replaced.
    #[error("the key was revoked or replaced")]
    Revoked,
    /// The enrollment has expired.
    #[error("the key's enrollment has expired")]
    Expired,
}

impl State {
    /// Whether a public key was revoked or replaced, or its owner removed. Such a key can never authenticate again.
    #[must_use]
    pub fn is_spki_revoked(&self, spki: &SpkiHash) -> bool {
        self.revoked_spki_table().contains(spki)
    }

    /// Returns the principal that a public key is or was enrolled for, even if the key is no longer valid.
    #[must_use]
    pub fn spki_holder(&self, spki: &SpkiHash) -> Option<&Principal> {
        self.indexes().spkis.get(spki).or_else(|| self.revoked_spki_table().get(spki))
    }

    /// Returns the operator, agent or node that owns a public key.
    ///
    /// # Errors
    /// Returns an error if the key is unknown, revoked or expired.
    pub fn principal_by_spki(&self, spki: &SpkiHash, now: Moment) -> Result<Principal, CredentialError> {
        let Some(principal) = self.indexes().spkis.get(spki) else {
            let is_revoked = self.revoked_spki_table().contains(spki);
            return Err(if is_revoked { CredentialError::Revoked } else { CredentialError::Unknown });
        };
        self.check_credential(principal, now).map(|()| principal.clone())
    }

    /// Checks that an operator's, agent's or node's credential is still valid at `now`. Long-lived connections repeat
    /// this check.
    ///
    /// # Errors
    /// Returns an error if the principal is unknown, revoked or expired.
    pub fn check_credential(&self, principal: &Principal, now: Moment) -> Result<(), CredentialError> {
        let (is_revoked, expires) = match principal {
            Principal::Operator(name) => {
                let row = self.operator(name).ok_or(CredentialError::Unknown)?;
                (row.revoked.is_some(), row.expires)
            }
            Principal::Agent(name) => {
                let row = self.agent(name).ok_or(CredentialError::Unknown)?;
                (row.revoked.is_some(), row.expires)
            }
            Principal::Node(id) => {
                self.node(*id).ok_or(CredentialError::Unknown)?;
                (false, EarlierDeadline::NEVER)
            }
            Principal::Workload(_)
            | Principal::User(_)
            | Principal::Group(_)
            | Principal::IdentityProvider(_)
            | Principal::AcmeAccount(..)
            | Principal::CertificateHolder(_)
            | Principal::LocalAdmin
            | Principal::JoinToken
            | Principal::Seal
            | Principal::Unauthenticated => return Err(CredentialError::Unknown),
        };
        if is_revoked {
            return Err(CredentialError::Revoked);
        }
        if expires.has_passed(now) { Err(CredentialError::Expired) } else { Ok(()) }
    }
}
