//! A command in the words of an audit record: which call, on what, with which outcome.

use audit::Outcome;
use kms::{Origin, WrappedMaterial};
use types::{Action, KeyName, NamespaceName, Reason, Refusal};

use crate::command::{
    ApiTlsChange, AttestorChange, BeliefChange, Command, DistrustStep, EntryBatch, FederationChange, JoinKind, Release,
    Reply,
};

/// The call that proposes the command.
pub(crate) const fn action(command: &Command) -> Action {
    use Command as C;
    match command {
        C::Init { .. } => Action::Init,
        C::CreateNamespace { .. } => Action::CreateNamespace,
        C::UpdateNamespace { .. } => Action::UpdateNamespace,
        C::EnrolOperator { .. } => Action::EnrolOperator,
        C::RevokeOperator { .. } => Action::RevokeOperator,
        C::SuspendOperator { .. } => Action::SuspendOperator,
        C::ResumeOperator { .. } => Action::ResumeOperator,
        C::RenewOperator { .. } => Action::RenewOperator,
        C::GrantRole(_) => Action::GrantRole,
        C::RevokeRole(_) => Action::RevokeRole,
        C::CreateJoinToken { .. } => Action::CreateJoinToken,
        C::RevokeJoinToken { .. } => Action::RevokeJoinToken,
        C::RedeemNodeToken { .. } => Action::RedeemNodeToken,
        C::RedeemAgentToken { .. } => Action::RedeemAgentToken,
        C::RevokeAgent { ban: true, .. } => Action::RevokeAgent,
        C::RevokeAgent { ban: false, .. } => Action::DeleteAgent,
        C::AckBundle { .. } => Action::AckBundle,
        C::CreateKey { material, .. } if is_imported(material) => Action::ImportKey,
        C::AddKeyVersion { material, .. } | C::AddPreActiveVersion { material, .. } if is_imported(material) => {
            Action::ImportKeyVersion
        }
        C::CreateKey { .. } => Action::CreateKey,
        C::UpdateKey { .. } => Action::UpdateKey,
        C::AddKeyVersion { .. } | C::AddPreActiveVersion { .. } => Action::RotateKey,
        C::SetKeyEnabled { enabled: true, .. } => Action::EnableKey,
        C::SetKeyEnabled { enabled: false, .. } => Action::DisableKey,
        C::CreateEntry { .. } => Action::CreateEntry,
        C::UpdateEntry { .. } => Action::UpdateEntry,
        C::DeleteEntry { .. } | C::PruneEntry { .. } => Action::DeleteEntry,
        C::WriteEntries(_) => Action::BatchWriteEntries,
        C::PruneAgent { .. } => Action::PruneAgent,
        C::PublishAuthority { .. } | C::AdvanceAuthority { .. } => Action::AdvanceAuthority,
        C::TaintAuthority { .. } => Action::TaintAuthority,
        C::RotateAuthorities => Action::RotateAuthorities,
        C::ApiTls(ApiTlsChange::Initialize(_) | ApiTlsChange::Prepare(_)) => Action::PrepareApiRoot,
        C::ApiTls(ApiTlsChange::Activate(_)) => Action::ActivateApiRoot,
        C::ApiTls(ApiTlsChange::SetNames(_)) => Action::SetApiNames,
        C::Attestors(change) => of_attestor(change),
        C::Beliefs(change) => of_beliefs(change),
        C::ReportNode(_) => Action::ReportNode,
        C::UpdateNode { .. } => Action::UpdateNode,
        C::RemoveNode { .. } => Action::RemoveNode,
        C::SettleDeparture { .. } => Action::SettleDeparture,
        C::PromoteNode { .. } => Action::PromoteNode,
        C::RaiseVersion { .. } => Action::UpgradeCluster,
        C::SetLease { .. } | C::SettleLease { .. } => Action::SetLease,
        C::ResetTime => Action::ResetTime,
        C::OpenGeneration { .. } => Action::OpenGeneration,
        C::ReleaseNamespace { .. } => Action::ReleaseNamespace,
        C::DestroyKey { .. } | C::CarryOutDestruction { .. } => Action::DestroyKey,
        C::ReportErasure { .. } => Action::ReportErasure,
        C::BeginRekey { .. } => Action::Rekey,
        C::CancelRekey => Action::CancelRekey,
        C::StageRoot { .. } | C::ConfirmRoot { .. } | C::ActivateRoot { .. } => Action::AdvanceRootKey,
        C::RecoverOperator { .. } => Action::RecoverOperator,
        C::SetPeerUnseal { .. } => Action::SetPeerUnseal,
        C::ApproveUnseal { .. } => Action::ApproveUnseal,
        C::ReleaseRoot(_) => Action::ReleaseRoot,
        C::CancelApproval { .. } => Action::CancelApproval,
        C::CreateAlias { .. } => Action::CreateAlias,
        C::UpdateAlias { .. } => Action::UpdateAlias,
        C::DeleteAlias { .. } => Action::DeleteAlias,
        C::ActivateVersion { .. } => Action::ActivateKeyVersion,
        C::RestoreKey { .. } => Action::RestoreKey,
        C::DestroyNamespace { .. } | C::CarryOutNamespaceDestruction { .. } => Action::DestroyNamespace,
        C::RestoreNamespace { .. } => Action::RestoreNamespace,
        C::ConfirmTime { .. } => Action::ConfirmTime,
        C::LeaseUsage { .. } => Action::LeaseUsage,
        C::CountUses { .. } => Action::CountUses,
        C::RequestApproval { .. } => Action::CreateApproval,
        C::Approve { .. } => Action::Approve,
        C::DeleteApproval { by, .. } => *by,
        C::SetApprovalRules { .. } => Action::SetApprovalRules,
    }
}

const fn of_attestor(change: &AttestorChange) -> Action {
    match change {
        AttestorChange::Set { .. } => Action::SetAttestor,
        AttestorChange::Delete { .. } => Action::DeleteAttestor,
        AttestorChange::Admit { .. } => Action::Attest,
        AttestorChange::LearnKeys { .. } | AttestorChange::SetFetchError { .. } => Action::LearnKeys,
    }
}

const fn of_beliefs(change: &BeliefChange) -> Action {
    match change {
        BeliefChange::Distrust(change) => match change.step {
            DistrustStep::Quarantine => Action::QuarantineIdentity,
            DistrustStep::Release => Action::ReleaseIdentity,
            DistrustStep::Revoke => Action::RevokeSvids,
        },
        BeliefChange::Federate(FederationChange::Set { .. }) => Action::SetRelationship,
        BeliefChange::Federate(FederationChange::Delete { .. }) => Action::DeleteRelationship,
        BeliefChange::Federate(FederationChange::Learn { .. } | FederationChange::SetFetchError { .. }) => {
            Action::LearnBundle
        }
    }
}

const fn is_imported(material: &WrappedMaterial) -> bool {
    matches!(material.origin, Origin::Imported { .. })
}

/// The full name of what it is about; empty when it has none.
pub(crate) fn resource(command: &Command) -> String {
    use Command as C;
    match command {
        C::Init { cluster, .. } => format!("clusters/{cluster}"),
        C::CreateNamespace { name, .. }
        | C::UpdateNamespace { name, .. }
        | C::DestroyNamespace { name, .. }
        | C::RestoreNamespace { name }
        | C::CarryOutNamespaceDestruction { name }
        | C::WriteEntries(EntryBatch { namespace: name, .. })
        | C::ReleaseNamespace { name } => format!("namespaces/{name}"),
        C::EnrolOperator { name, .. }
        | C::RevokeOperator { name }
        | C::SuspendOperator { name }
        | C::ResumeOperator { name }
        | C::RenewOperator { name, .. }
        | C::RecoverOperator { name, .. } => {
            format!("operators/{name}")
        }
        C::GrantRole(binding) | C::RevokeRole(binding) => binding.scope.to_string(),
        C::CreateJoinToken { id, .. } | C::RevokeJoinToken { id } => format!("tokens/{id}"),
        C::RedeemNodeToken { token, .. } | C::RedeemAgentToken { token, .. } => format!("tokens/{token}"),
        C::Attestors(change) => format!("attestors/{}", change.name()),
        C::Beliefs(change) => whose(change),
        C::RevokeAgent { name, .. } | C::PruneAgent { name } => format!("agents/{name}"),
        C::AckBundle { agent, .. } => format!("agents/{agent}"),
        C::CreateKey { namespace, name, .. }
        | C::UpdateKey { namespace, name, .. }
        | C::AddPreActiveVersion { namespace, name, .. }
        | C::AddKeyVersion { namespace, name, .. } => format!("namespaces/{namespace}/keys/{name}"),
        C::SetKeyEnabled { namespace, name, version, .. }
        | C::RestoreKey { namespace, name, version }
        | C::CarryOutDestruction { namespace, name, version }
        | C::DestroyKey { namespace, name, version, .. } => of_key(namespace, name, *version),
        C::ActivateVersion { namespace, name, version } | C::LeaseUsage { namespace, name, version, .. } => {
            of_key(namespace, name, Some(*version))
        }
        C::CreateEntry { namespace, name, .. }
        | C::UpdateEntry { namespace, name, .. }
        | C::DeleteEntry { namespace, name }
        | C::PruneEntry { namespace, name } => format!("namespaces/{namespace}/entries/{name}"),
        C::PublishAuthority { node, .. }
        | C::RemoveNode { node, .. }
        | C::SettleDeparture { node }
        | C::ReportErasure { node, .. }
        | C::CountUses { node, .. }
        | C::UpdateNode { node, .. }
        | C::ApproveUnseal { node, .. }
        | C::CancelApproval { node }
        | C::ReleaseRoot(Release { node, .. })
        | C::PromoteNode { node } => format!("nodes/{}", node.0),
        C::StageRoot { epoch, .. } | C::ConfirmRoot { epoch, .. } | C::ActivateRoot { epoch, .. } => {
            format!("root-keys/{epoch}")
        }
        C::AdvanceAuthority { authority, .. } | C::TaintAuthority { authority, .. } => {
            format!("authorities/{authority}")
        }
        C::ReportNode(report) => format!("nodes/{}", report.node.0),
        C::RaiseVersion { .. }
        | C::BeginRekey { .. }
        | C::CancelRekey
        | C::SetPeerUnseal { .. }
        | C::SetLease { .. }
        | C::SettleLease { .. }
        | C::ResetTime
        | C::ConfirmTime { .. }
        | C::RequestApproval { .. }
        | C::SetApprovalRules { .. }
        | C::RotateAuthorities
        | C::ApiTls(_)
        | C::OpenGeneration { .. } => "cluster".to_owned(),
        C::Approve { approval, .. } | C::DeleteApproval { approval, .. } => format!("approvals/{}", approval.0),
        C::CreateAlias { namespace, name, .. }
        | C::UpdateAlias { namespace, name, .. }
        | C::DeleteAlias { namespace, name } => format!("namespaces/{namespace}/aliases/{name}"),
    }
}

/// Whom to believe or not: workloads of ours, or those of others.
fn whose(change: &BeliefChange) -> String {
    match change {
        BeliefChange::Distrust(change) => format!("namespaces/{}", change.namespace),
        BeliefChange::Federate(change) => format!("trust-domains/{}", change.trust_domain()),
    }
}

/// A key, or one version of it.
fn of_key(namespace: &NamespaceName, name: &KeyName, version: Option<u32>) -> String {
    let version = version.map(|version| format!("/versions/{version}")).unwrap_or_default();
    format!("namespaces/{namespace}/keys/{name}{version}")
}

/// Denied: the caller may not, or proved nothing. Failed: it might have, but this did not succeed.
pub(crate) const fn outcome(reply: &Result<Reply, Refusal>) -> Outcome {
    match reply {
        Ok(_) => Outcome::Allow,
        Err(Refusal { reason, .. }) => match reason {
            Reason::PermissionDenied
            | Reason::TokenRejected
            | Reason::CredentialRejected
            | Reason::OutsideNamespace => Outcome::Deny(*reason),
            _ => Outcome::Fail(*reason),
        },
    }
}

/// Whom a token admits, in words.
pub(crate) fn join_kind(kind: &JoinKind) -> String {
    match kind {
        JoinKind::Node => "node".to_owned(),
        JoinKind::Agent(name) => format!("agents/{name}"),
        JoinKind::Replacement(old) => format!("node in place of nodes/{}", old.0),
    }
}
