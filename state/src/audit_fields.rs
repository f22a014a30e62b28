//! Derives the action, resource and outcome of a command's audit record.

use audit::Outcome;
use kms::{Origin, WrappedMaterial};
use types::{Action, KeyName, NamespaceName, Reason, Refusal};

use crate::command::{
    ApiTlsChange, AttestorChange, Command, EntryBatch, FederationChange, JoinKind, KeyTransfer, Reply,
    RevocationAction, TrustChange,
};

/// Returns the RPC that proposes the command.
pub(crate) const fn action(command: &Command) -> Action {
    use Command as C;
    match command {
        C::Init { .. } => Action::Init,
        C::CreateNamespace { .. } => Action::CreateNamespace,
        C::UpdateNamespace { .. } => Action::UpdateNamespace,
        C::EnrollOperator { .. } => Action::EnrollOperator,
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
        C::Attestors(change) => attestor_action(change),
        C::Trust(change) => trust_action(change),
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
        C::DestroyKey { .. } | C::ExecuteDestruction { .. } => Action::DestroyKey,
        C::ReportErasure { .. } => Action::ReportErasure,
        C::RotateRootKey { .. } => Action::RotateRootKey,
        C::CancelRootKeyRotation => Action::CancelRootKeyRotation,
        C::StageRootKey { .. } | C::ConfirmRootKey { .. } | C::ActivateRootKey { .. } => Action::AdvanceRootKey,
        C::RecoverOperator { .. } => Action::RecoverOperator,
        C::SetPeerUnseal { .. } => Action::SetPeerUnseal,
        C::ApproveUnseal { .. } => Action::ApproveUnseal,
        C::TransferRootKey(_) => Action::ReleaseRoot,
        C::CancelUnsealGrant { .. } => Action::CancelUnsealGrant,
        C::CreateAlias { .. } => Action::CreateAlias,
        C::UpdateAlias { .. } => Action::UpdateAlias,
        C::DeleteAlias { .. } => Action::DeleteAlias,
        C::ActivateVersion { .. } => Action::ActivateKeyVersion,
        C::RestoreKey { .. } => Action::RestoreKey,
        C::DestroyNamespace { .. } | C::ExecuteNamespaceDestruction { .. } => Action::DestroyNamespace,
        C::RestoreNamespace { .. } => Action::RestoreNamespace,
        C::ConfirmTime { .. } => Action::ConfirmTime,
        C::LeaseUsage { .. } => Action::LeaseUsage,
        C::CountUses { .. } => Action::CountUses,
        C::RequestApproval { .. } => Action::CreateApproval,
        C::Approve { .. } => Action::Approve,
        C::DeleteApproval { action, .. } => *action,
        C::SetApprovalRules { .. } => Action::SetApprovalRules,
    }
}

const fn attestor_action(change: &AttestorChange) -> Action {
    match change {
        AttestorChange::Set { .. } => Action::SetAttestor,
        AttestorChange::Delete { .. } => Action::DeleteAttestor,
        AttestorChange::Admit { .. } => Action::Attest,
        AttestorChange::UpdateKeys { .. } | AttestorChange::SetFetchError { .. } => Action::LearnKeys,
    }
}

const fn trust_action(change: &TrustChange) -> Action {
    match change {
        TrustChange::Revocation(change) => match change.action {
            RevocationAction::Quarantine => Action::QuarantineIdentity,
            RevocationAction::ReleaseQuarantine => Action::ReleaseIdentity,
            RevocationAction::Revoke => Action::RevokeSvids,
        },
        TrustChange::Federation(FederationChange::Set { .. }) => Action::SetRelationship,
        TrustChange::Federation(FederationChange::Delete { .. }) => Action::DeleteRelationship,
        TrustChange::Federation(FederationChange::UpdateBundle { .. } | FederationChange::SetFetchError { .. }) => {
            Action::LearnBundle
        }
    }
}

const fn is_imported(material: &WrappedMaterial) -> bool {
    matches!(material.origin, Origin::Imported { .. })
}

/// Returns the full name of the resource that the command affects.
pub(crate) fn resource(command: &Command) -> String {
    use Command as C;
    match command {
        C::Init { cluster, .. } => format!("clusters/{cluster}"),
        C::CreateNamespace { name, .. }
        | C::UpdateNamespace { name, .. }
        | C::DestroyNamespace { name, .. }
        | C::RestoreNamespace { name }
        | C::ExecuteNamespaceDestruction { name }
        | C::WriteEntries(EntryBatch { namespace: name, .. })
        | C::ReleaseNamespace { name } => format!("namespaces/{name}"),
        C::EnrollOperator { name, .. }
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
        C::Trust(change) => trust_resource(change),
        C::RevokeAgent { name, .. } | C::PruneAgent { name } => format!("agents/{name}"),
        C::AckBundle { agent, .. } => format!("agents/{agent}"),
        C::CreateKey { namespace, name, .. }
        | C::UpdateKey { namespace, name, .. }
        | C::AddPreActiveVersion { namespace, name, .. }
        | C::AddKeyVersion { namespace, name, .. } => format!("namespaces/{namespace}/keys/{name}"),
        C::SetKeyEnabled { namespace, name, version, .. }
        | C::RestoreKey { namespace, name, version }
        | C::ExecuteDestruction { namespace, name, version }
        | C::DestroyKey { namespace, name, version, .. } => key_resource(namespace, name, *version),
        C::ActivateVersion { namespace, name, version } | C::LeaseUsage { namespace, name, version, .. } => {
            key_resource(namespace, name, Some(*version))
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
        | C::CancelUnsealGrant { node }
        | C::TransferRootKey(KeyTransfer { node, .. })
        | C::PromoteNode { node } => format!("nodes/{}", node.0),
        C::StageRootKey { epoch, .. } | C::ConfirmRootKey { epoch, .. } | C::ActivateRootKey { epoch, .. } => {
            format!("root-keys/{epoch}")
        }
        C::AdvanceAuthority { authority, .. } | C::TaintAuthority { authority, .. } => {
            format!("authorities/{authority}")
        }
        C::ReportNode(report) => format!("nodes/{}", report.node.0),
        C::RaiseVersion { .. }
        | C::RotateRootKey { .. }
        | C::CancelRootKeyRotation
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

/// Returns the resource name of the affected namespace or foreign trust domain.
fn trust_resource(change: &TrustChange) -> String {
    match change {
        TrustChange::Revocation(change) => format!("namespaces/{}", change.namespace),
        TrustChange::Federation(change) => format!("trust-domains/{}", change.trust_domain()),
    }
}

/// Returns the resource name of a key or key version.
fn key_resource(namespace: &NamespaceName, name: &KeyName, version: Option<u32>) -> String {
    let version = version.map(|version| format!("/versions/{version}")).unwrap_or_default();
    format!("namespaces/{namespace}/keys/{name}{version}")
}

/// Maps a reply to an audit outcome. Authentication and authorization errors are `Deny`; all other errors are `Fail`.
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

/// Describes what a join token admits.
pub(crate) fn join_kind(kind: &JoinKind) -> String {
    match kind {
        JoinKind::Node => "node".to_owned(),
        JoinKind::Agent(name) => format!("agents/{name}"),
        JoinKind::Replacement(old) => format!("node in place of nodes/{}", old.0),
    }
}
