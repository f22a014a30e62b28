//! Queries on principals: the owner of a public key, whether its credential is valid, and its roles.

use std::ops::Bound;

use types::limits::CREDENTIAL_EXPIRY_WARNING;
use types::{AgentName, AttestorName, Binding, OperatorName, Principal, Role, Scope, SpkiHash, Time};

use super::page::{Page, page};
use crate::State;
use crate::rows::{Agent, Attestor, Operator, Recovery, RoleGrant};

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
    /// Returns the operator, agent or node that owns a public key. `now` should be the later of cluster time and the
    /// node's own clock.
    ///
    /// # Errors
    /// Returns an error if the key is unknown, revoked or expired.
    pub fn principal_by_spki(&self, spki: &SpkiHash, now: Time) -> Result<Principal, CredentialError> {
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
    pub fn check_credential(&self, principal: &Principal, now: Time) -> Result<(), CredentialError> {
        let (revoked, expires) = match principal {
            Principal::Operator(name) => {
                let row = self.operator(name).ok_or(CredentialError::Unknown)?;
                (row.revoked, row.expires)
            }
            Principal::Agent(name) => {
                let row = self.agent(name).ok_or(CredentialError::Unknown)?;
                (row.revoked, row.expires)
            }
            Principal::Node(id) => {
                self.node(*id).ok_or(CredentialError::Unknown)?;
                (None, Time::NEVER)
            }
            Principal::Workload(_)
            | Principal::LocalAdmin
            | Principal::JoinToken
            | Principal::Seal
            | Principal::Unauthenticated => return Err(CredentialError::Unknown),
        };
        match revoked {
            Some(_) => Err(CredentialError::Revoked),
            None if now >= expires => Err(CredentialError::Expired),
            None => Ok(()),
        }
    }

    /// Returns an operator, regardless of its status.
    #[must_use]
    pub fn operator(&self, name: &OperatorName) -> Option<&Operator> {
        self.operator_table().get(name)
    }

    /// When the suspension of `principal` ends, if it is an operator that is suspended at `now`.
    #[must_use]
    pub fn suspension_end(&self, principal: &Principal, now: Time) -> Option<Time> {
        let Principal::Operator(name) = principal else { return None };
        self.operator(name).filter(|row| row.revoked.is_none())?.suspended_until.filter(|until| now < *until)
    }

    /// The admins whose credentials are valid at `now` and expire within [`CREDENTIAL_EXPIRY_WARNING`].
    pub fn expiring_admins(&self, now: Time) -> impl Iterator<Item = (&OperatorName, Time)> {
        let horizon = now.after(CREDENTIAL_EXPIRY_WARNING);
        let expiries = self.operator_table().iter().map(|(name, row)| (name, row.expires));
        expiries.filter(move |(name, expires)| now < *expires && *expires <= horizon && self.is_admin(name))
    }

    /// When the last admin credential expires. `None` if no admin is left at `now`.
    #[must_use]
    pub fn last_admin_expiry(&self, now: Time) -> Option<Time> {
        self.admins(now).filter_map(|name| self.operator(name)).map(|row| row.expires).max()
    }

    /// Whether `principal` is an operator with the admin role.
    pub(crate) fn has_admin_role(&self, principal: &Principal) -> bool {
        matches!(principal, Principal::Operator(name) if self.is_admin(name))
    }

    /// Returns an operator's break-glass recovery mark. It stays until an admin revokes or re-enrolls the operator.
    #[must_use]
    pub fn recovery(&self, name: &OperatorName) -> Option<&Recovery> {
        self.recovery_table().get(name)
    }

    /// Returns the operators that are valid at `now` and still carry a break-glass recovery mark.
    pub fn recovered_admins(&self, now: Time) -> impl Iterator<Item = &OperatorName> {
        let recovered = self.recovery_table().iter().map(|(name, _)| name);
        recovered.filter(move |name| self.check_credential(&Principal::Operator((*name).clone()), now).is_ok())
    }

    /// Returns a page of operators ordered by name, regardless of their status.
    #[must_use]
    pub fn operators(
        &self,
        after: Option<&OperatorName>,
        size: usize,
    ) -> Page<(&OperatorName, &Operator), OperatorName> {
        page(self.operator_table().range(range_after(after)), size, |(name, _)| (*name).clone())
    }

    /// Returns an agent, regardless of its status.
    #[must_use]
    pub fn agent(&self, name: &AgentName) -> Option<&Agent> {
        self.agent_table().get(name)
    }

    /// Returns an attestor by name.
    #[must_use]
    pub fn attestor(&self, name: &AttestorName) -> Option<&Attestor> {
        self.attestor_table().get(name)
    }

    /// Returns all attestors, ordered by name.
    pub fn attestors(&self) -> impl Iterator<Item = (&AttestorName, &Attestor)> {
        self.attestor_table().iter()
    }

    /// Returns a page of attestors after `after`.
    #[must_use]
    pub fn attestors_after(
        &self,
        after: Option<&AttestorName>,
        size: usize,
    ) -> Page<(&AttestorName, &Attestor), AttestorName> {
        page(self.attestor_table().range(range_after(after)), size, |(name, _)| (*name).clone())
    }

    /// Returns a page of agents ordered by name, regardless of their status.
    #[must_use]
    pub fn agents(&self, after: Option<&AgentName>, size: usize) -> Page<(&AgentName, &Agent), AgentName> {
        page(self.agent_table().range(range_after(after)), size, |(name, _)| (*name).clone())
    }

    /// Returns a principal's role bindings.
    pub fn bindings_of(&self, principal: &Principal) -> impl Iterator<Item = &Binding> {
        // Bindings are ordered by principal, role and scope, so this is the principal's lowest possible binding.
        let first = Binding { principal: principal.clone(), role: Role::Admin, scope: Scope::Cluster };
        let principal = principal.clone();
        let bindings = self.binding_table().range(first..).map(|(binding, _)| binding);
        bindings.take_while(move |binding| binding.principal == principal)
    }

    /// Returns a page of all role bindings, ordered by principal.
    #[must_use]
    pub fn bindings(&self, after: Option<&Binding>, size: usize) -> Page<(&Binding, &RoleGrant), Binding> {
        page(self.binding_table().range(range_after(after)), size, |(binding, _)| (*binding).clone())
    }

    /// Whether any admin is valid at `now`. If not, only break-glass recovery can create one.
    #[must_use]
    pub fn has_admin(&self, now: Time) -> bool {
        self.active_admins(now).next().is_some()
    }

    /// Returns the admins that are valid at `now`.
    pub(crate) fn active_admins(&self, now: Time) -> impl Iterator<Item = &OperatorName> {
        let admins = self.binding_table().iter().filter(|(binding, _)| binding.role == Role::Admin);
        admins.filter_map(move |(binding, _)| match &binding.principal {
            Principal::Operator(name) if self.check_credential(&binding.principal, now).is_ok() => Some(name),
            _ => None,
        })
    }
}

/// Returns the range of keys after `after`, or the full range if it is `None`.
pub(crate) fn range_after<K: Clone>(after: Option<&K>) -> (Bound<K>, Bound<K>) {
    (after.cloned().map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)
}
