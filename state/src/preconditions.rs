//! Checks a proposal's preconditions (invariant 5). An authorization decision is valid only while the revisions it read
//! are still current. A revocation at index n therefore applies to every later entry, on every node.

use types::{NamespaceName, Preconditions, Reason, Refusal, Revision, Scope, Time};

use crate::State;
use crate::command::{Command, EntryBatch, Proposal};

impl State {
    /// Returns the current revisions that a decision about `command` depends on. Call it before authorizing, on the
    /// same state.
    #[must_use]
    pub fn preconditions(&self, command: &Command, valid_until: Time) -> Preconditions {
        Preconditions {
            global: self.progress().global_revision,
            namespace: command_namespace(command).map_or(Revision::NONE, |name| self.namespace_revision(name)),
            resource: self.resource_revision(command),
            valid_until,
        }
    }

    /// Returns the revision of the resource that the command changes, or `NONE` if it does not exist.
    #[must_use]
    pub fn resource_revision(&self, command: &Command) -> Revision {
        use Command as C;
        let revision = match command {
            C::CreateNamespace { name, .. }
            | C::UpdateNamespace { name, .. }
            | C::DestroyNamespace { name, .. }
            | C::RestoreNamespace { name }
            | C::ReleaseNamespace { name } => self.namespace(name).map(|row| row.revision),
            C::EnrollOperator { name, .. }
            | C::RevokeOperator { name }
            | C::SuspendOperator { name }
            | C::ResumeOperator { name }
            | C::RenewOperator { name, .. } => self.operator(name).map(|row| row.revision),
            C::GrantRole(binding) | C::RevokeRole(binding) => {
                self.binding_table().get(binding).map(|granted| granted.revision)
            }
            C::RevokeAgent { name, .. } | C::AckBundle { agent: name, .. } => self.agent(name).map(|row| row.revision),
            C::CreateKey { namespace, name, .. }
            | C::UpdateKey { namespace, name, .. }
            | C::AddKeyVersion { namespace, name, .. }
            | C::DestroyKey { namespace, name, .. }
            | C::RestoreKey { namespace, name, .. }
            | C::AddPreActiveVersion { namespace, name, .. }
            | C::ActivateVersion { namespace, name, .. }
            | C::SetKeyEnabled { namespace, name, .. } => self.key(namespace, name).map(|key| key.revision),
            C::CreateEntry { namespace, name, .. }
            | C::UpdateEntry { namespace, name, .. }
            | C::DeleteEntry { namespace, name } => self.entry(namespace, name).map(ca::Entry::revision),
            C::WriteEntries(batch) => self.batch_revision(batch),
            C::CreateAlias { namespace, name, .. }
            | C::UpdateAlias { namespace, name, .. }
            | C::DeleteAlias { namespace, name } => self.alias(namespace, name).map(|row| row.revision),
            C::RemoveNode { node, .. } | C::PromoteNode { node } => self.node(*node).map(|row| row.revision),
            C::RaiseVersion { .. } => self.version_row().get(&()).map(|row| row.revision),
            C::SetLease { .. } => Some(self.settings().revision),
            C::SetApprovalRules { .. } => self.approval_rules().map(|row| row.revision),
            C::DeleteApproval { approval, .. } => self.approval(*approval).map(|_| *approval),
            C::Attestors(change) => self.attestor(change.name()).map(|row| row.revision),
            C::Trust(change) => self.trust_change_revision(change),
            C::RotateRootKey { .. } | C::CancelRootKeyRotation => self.root_keys().map(|row| row.revision),
            C::SetPeerUnseal { .. } | C::ApproveUnseal { .. } | C::CancelUnsealGrant { .. } => {
                self.peer_unseal().map(|row| row.revision)
            }
            C::Init { .. }
            | C::SettleLease { .. }
            | C::ResetTime
            | C::ConfirmTime { .. }
            | C::PruneEntry { .. }
            | C::PruneAgent { .. }
            | C::TaintAuthority { .. }
            | C::RotateAuthorities
            | C::ApiTls(_)
            | C::ExecuteDestruction { .. }
            | C::ExecuteNamespaceDestruction { .. }
            | C::OpenGeneration { .. }
            | C::ReportErasure { .. }
            | C::SettleDeparture { .. }
            | C::CreateJoinToken { .. }
            | C::RevokeJoinToken { .. }
            | C::UpdateNode { .. }
            | C::RedeemNodeToken { .. }
            | C::RedeemAgentToken { .. }
            | C::PublishAuthority { .. }
            | C::AdvanceAuthority { .. }
            | C::ReportNode(_)
            | C::LeaseUsage { .. }
            | C::CountUses { .. }
            | C::RequestApproval { .. }
            | C::Approve { .. }
            | C::StageRootKey { .. }
            | C::ConfirmRootKey { .. }
            | C::ActivateRootKey { .. }
            | C::RecoverOperator { .. }
            | C::TransferRootKey(_) => None,
        };
        revision.unwrap_or(Revision::NONE)
    }

    /// Returns the highest revision among the entries that a batch names. It changes when any of them is created or
    /// updated. A deletion may not change it, but the handler then fails to find that entry.
    fn batch_revision(&self, batch: &EntryBatch) -> Option<Revision> {
        let names = batch.names().into_iter().flatten();
        names.filter_map(|name| self.entry(&batch.namespace, name)).map(ca::Entry::revision).max()
    }
}

/// Refuses a proposal whose preconditions no longer hold.
pub(crate) fn check(state: &State, proposal: &Proposal) -> Result<(), Refusal> {
    let Some(expected) = proposal.preconditions else { return Ok(()) };
    if state.time() >= expected.valid_until {
        return conflict("too much time has passed");
    }
    let Preconditions { global, namespace, resource, valid_until: _ } =
        state.preconditions(&proposal.command, expected.valid_until);
    if global != expected.global {
        return conflict("principals, nodes or cluster-wide roles have changed");
    }
    if namespace != expected.namespace {
        return conflict("the namespace's settings or roles have changed");
    }
    if resource != expected.resource {
        return conflict("the resource has changed");
    }
    Ok(())
}

/// Returns the namespace that a command affects.
pub(crate) const fn command_namespace(command: &Command) -> Option<&NamespaceName> {
    use Command as C;
    match command {
        C::UpdateNamespace { name: namespace, .. }
        | C::ReleaseNamespace { name: namespace }
        | C::DestroyNamespace { name: namespace, .. }
        | C::RestoreNamespace { name: namespace }
        | C::CreateKey { namespace, .. }
        | C::UpdateKey { namespace, .. }
        | C::AddKeyVersion { namespace, .. }
        | C::SetKeyEnabled { namespace, .. }
        | C::DestroyKey { namespace, .. }
        | C::RestoreKey { namespace, .. }
        | C::AddPreActiveVersion { namespace, .. }
        | C::ActivateVersion { namespace, .. }
        | C::CreateEntry { namespace, .. }
        | C::UpdateEntry { namespace, .. }
        | C::DeleteEntry { namespace, .. }
        | C::PruneEntry { namespace, .. }
        | C::CreateAlias { namespace, .. }
        | C::UpdateAlias { namespace, .. }
        | C::DeleteAlias { namespace, .. } => Some(namespace),
        C::WriteEntries(batch) => Some(&batch.namespace),
        C::Trust(change) => change.namespace(),
        C::GrantRole(binding) | C::RevokeRole(binding) => scope_namespace(&binding.scope),
        C::Init { .. }
        | C::CreateNamespace { .. }
        | C::EnrollOperator { .. }
        | C::RevokeOperator { .. }
        | C::SuspendOperator { .. }
        | C::ResumeOperator { .. }
        | C::RenewOperator { .. }
        | C::CreateJoinToken { .. }
        | C::RevokeJoinToken { .. }
        | C::UpdateNode { .. }
        | C::RedeemNodeToken { .. }
        | C::RedeemAgentToken { .. }
        | C::RevokeAgent { .. }
        | C::PruneAgent { .. }
        | C::TaintAuthority { .. }
        | C::RotateAuthorities
        | C::ApiTls(_)
        | C::Attestors(_)
        | C::AckBundle { .. }
        | C::PublishAuthority { .. }
        | C::AdvanceAuthority { .. }
        | C::ReportNode(_)
        | C::LeaseUsage { .. }
        | C::CountUses { .. }
        | C::RequestApproval { .. }
        | C::Approve { .. }
        | C::DeleteApproval { .. }
        | C::SetApprovalRules { .. }
        | C::SetLease { .. }
        | C::SettleLease { .. }
        | C::ResetTime
        | C::ConfirmTime { .. }
        | C::ExecuteDestruction { .. }
        | C::ExecuteNamespaceDestruction { .. }
        | C::OpenGeneration { .. }
        | C::ReportErasure { .. }
        | C::SettleDeparture { .. }
        | C::RemoveNode { .. }
        | C::PromoteNode { .. }
        | C::RaiseVersion { .. }
        | C::RotateRootKey { .. }
        | C::CancelRootKeyRotation
        | C::RecoverOperator { .. }
        | C::SetPeerUnseal { .. }
        | C::ApproveUnseal { .. }
        | C::CancelUnsealGrant { .. }
        | C::TransferRootKey(_) => None,
        C::StageRootKey { .. } | C::ConfirmRootKey { .. } | C::ActivateRootKey { .. } => None,
    }
}

const fn scope_namespace(scope: &Scope) -> Option<&NamespaceName> {
    match scope {
        Scope::Namespace(namespace) => Some(namespace),
        Scope::Cluster => None,
    }
}

fn conflict(cause: &str) -> Result<(), Refusal> {
    Err(Refusal::new(Reason::Conflict, format!("{cause} since the request was authorized: try again")))
}
