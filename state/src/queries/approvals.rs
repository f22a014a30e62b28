//! Queries on approval rules, pending requests and their signatures.

use types::approvals::ApprovalKind;
use types::limits::APPROVAL_TTL;
use types::{Binding, OperatorName, Principal, Reason, Refusal, Revision, Role, Scope, Time};

use super::page::{Page, page};
use crate::State;
use crate::command::Proposal;
use crate::handlers::approvals::{check, is_pending};
use crate::rows::{ApprovalRules, PendingChange, Signature};

impl State {
    /// Returns the approval rules, or `None` if approvals are disabled.
    #[must_use]
    pub fn approval_rules(&self) -> Option<&ApprovalRules> {
        self.approval_rules_row().get(&())
    }

    /// Returns an approval request, which may have expired.
    #[must_use]
    pub fn approval(&self, approval_id: Revision) -> Option<&PendingChange> {
        self.approval_table().get(&approval_id)
    }

    /// Returns a page of pending approval requests, oldest first.
    #[must_use]
    pub fn approvals(
        &self,
        after: Option<Revision>,
        size: usize,
        leader_time: Time,
    ) -> Page<(Revision, &PendingChange), Revision> {
        let from = after.map_or(Revision::NONE, |after| Revision(after.0.saturating_add(1)));
        let pending = self.approval_table().range(from..).filter(|(_, row)| is_pending(row, self.time(), leader_time));
        page(pending.map(|(approval_id, row)| (*approval_id, row)), size, |(approval_id, _)| *approval_id)
    }

    /// Returns the requester's pending approval request for the given change.
    #[must_use]
    pub fn find_approval(
        &self,
        requester: &Principal,
        change_hash: &[u8; 32],
        leader_time: Time,
    ) -> Option<(Revision, &PendingChange)> {
        let matching = self.approval_table().iter().find(|(_, row)| {
            row.requester == *requester && row.change_hash == *change_hash && is_pending(row, self.time(), leader_time)
        });
        matching.map(|(approval_id, row)| (*approval_id, row))
    }

    /// Returns the time at which an approval request expires.
    #[must_use]
    pub fn approval_expiry(row: &PendingChange) -> Time {
        row.requested_at.after(APPROVAL_TTL)
    }

    /// Returns the number of approvals that a request needs. Zero means that the operation is denied, or that approvals
    /// were disabled.
    #[must_use]
    pub fn approvals_required(&self, row: &PendingChange) -> u32 {
        let rules = self.approval_rules().map(|rules| &rules.required);
        let count = ApprovalKind::for_action(row.action).zip(rules).and_then(|(kind, required)| required.get(&kind));
        count.copied().unwrap_or_default()
    }

    /// Returns the signatures that currently count: those of valid admins, made with their current key.
    pub fn valid_signatures<'a>(
        &'a self,
        row: &'a PendingChange,
        leader_time: Time,
    ) -> impl Iterator<Item = (&'a OperatorName, &'a Signature)> {
        row.signatures.iter().filter(move |(name, signature)| {
            let key_matches =
                self.operator(name).is_some_and(|operator| operator.spki == ca::spki_hash(&signature.spki));
            let credential = self.check_credential(&Principal::Operator((*name).clone()), leader_time);
            key_matches && credential.is_ok() && self.is_admin(name)
        })
    }

    /// Checks a proposal's approvals in advance, so that the leader does not append an entry that would be refused.
    ///
    /// # Errors
    /// Returns the errors of [`State::check_change_approved`].
    pub fn check_approved(&self, proposal: &Proposal) -> Result<(), Refusal> {
        check(self, proposal, self.time().max(proposal.at)).map(drop)
    }

    /// Checks that the requester's change has enough approvals, and returns the approval request that it uses, if it
    /// needs one.
    ///
    /// # Errors
    /// Returns `ApprovalRequired` if approvals are missing, or `PermissionDenied` if the rules set no threshold for
    /// `kind`.
    pub fn check_change_approved(
        &self,
        kind: ApprovalKind,
        requester: &Principal,
        change_hash: &[u8; 32],
        leader_time: Time,
    ) -> Result<Option<Revision>, Refusal> {
        let Some(rules) = self.approval_rules() else { return Ok(None) };
        let required = rules.required.get(&kind).copied().unwrap_or_default();
        if required == 0 {
            let message =
                format!("this operation is denied: the approval rules set no threshold for `{}`", kind.as_str());
            return Err(Refusal::new(Reason::PermissionDenied, message));
        }
        let Some((approval_id, row)) = self.find_approval(requester, change_hash, leader_time) else {
            let message = format!("this change requires approval by other admins ({required} needed)");
            return Err(Refusal::new(Reason::ApprovalRequired, message));
        };
        let valid_count = self.valid_signatures(row, leader_time).count();
        if u32::try_from(valid_count).is_ok_and(|valid_count| valid_count < required) {
            let message =
                format!("approvals/{} has {valid_count} of {required} approvals by other admins", approval_id.0);
            return Err(Refusal::new(Reason::ApprovalRequired, message));
        }
        Ok(Some(approval_id))
    }

    /// Whether the operator has the admin role.
    pub(crate) fn is_admin(&self, name: &OperatorName) -> bool {
        let principal = Principal::Operator(name.clone());
        self.binding_table().contains(&Binding { principal, role: Role::Admin, scope: Scope::Cluster })
    }

    /// Returns the admins that are neither revoked nor expired.
    pub(crate) fn admins(&self, leader_time: Time) -> impl Iterator<Item = &OperatorName> {
        let is_valid =
            move |name: &OperatorName| self.check_credential(&Principal::Operator(name.clone()), leader_time).is_ok();
        self.operator_table().iter().map(|(name, _)| name).filter(move |name| self.is_admin(name) && is_valid(name))
    }
}
