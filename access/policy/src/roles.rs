//! The built-in roles, and the fixed tables of actions that policies do not govern. `access/policy/tests/authz-matrix.txt`
//! shows the resulting matrix.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use types::{Action, Binding, Principal, Role, Scope};

use crate::policy_set::PolicySet;
use crate::request::{Resource, Settings};

/// Actions allowed to every caller with a valid credential. `ValidatePlan` and `ExecutePlan` authorize each step.
pub const ANY_AUTHENTICATED: &[Action] = &[
    Action::GetBundle,
    Action::GetApiTls,
    Action::GetCrl,
    Action::WhoAmI,
    Action::ValidatePlan,
    Action::ExecutePlan,
    Action::Logout,
    Action::RenewAccessToken,
    Action::RefusedRequest,
];

/// The actions that a suspended admin keeps while approval rules are on, so that one admin cannot lock out the other
/// approvers by suspending them.
///
/// Suspending, resuming or revoking an operator still needs approval, except for the first suspension of another admin
/// (`docs/spec/approvals.md` §3).
pub const SUSPENDED_APPROVER: &[Action] = &[
    Action::GetApprovalRules,
    Action::ListApprovals,
    Action::GetApproval,
    Action::CreateApproval,
    Action::Approve,
    Action::ListOperators,
    Action::SuspendOperator,
    Action::ResumeOperator,
    Action::RevokeOperator,
];

/// Actions that a node performs on its own initiative.
pub const NODE: &[Action] = &[
    Action::RotateKey,
    Action::DestroyKey,
    Action::DestroyNamespace,
    Action::AdvanceAuthority,
    Action::ReportNode,
    Action::UpdateNode,
    Action::RemoveNode,
    Action::ReportErasure,
    Action::LeaseUsage,
    Action::CreateSubjects,
    Action::PurgeSubjects,
    Action::CountUses,
    Action::PruneAuditLog,
    Action::ReportArchived,
    Action::ReportDelivered,
    Action::ReportUnsynced,
    Action::SettleDeparture,
    Action::AdvanceRootKey,
    Action::ReleaseRoot,
    Action::CancelUnsealGrant,
    Action::DeleteEntry,
    Action::PruneAgent,
    Action::LearnBundle,
    Action::LearnKeys,
    Action::UpdateIdentityProviderKeys,
    Action::ReportAlert,
    Action::PruneFindings,
    Action::StartResponse,
    Action::ConfirmResponse,
    Action::ExpireResponse,
    Action::PruneExceptions,
    Action::RecordCheckStatuses,
    Action::RevokeCertificate,
    Action::PruneCertificates,
    Action::RecordAcmeValidation,
    Action::PruneAcme,
    Action::AdvanceRecovery,
];

/// Actions that an agent may perform for itself without a role.
pub const AGENT: &[Action] =
    &[Action::WatchAgent, Action::AckBundle, Action::ReportPosture, Action::WatchMesh, Action::ReportTraffic];

/// Actions for joining the cluster with a one-time join token or by attestation.
pub const JOIN_TOKEN: &[Action] = &[Action::RedeemAgentToken, Action::RedeemNodeToken, Action::Attest];

/// Actions allowed to a caller on the admin socket of an uninitialized node.
pub const LOCAL_ADMIN: &[Action] = &[Action::Init];

/// Actions allowed to a caller that has proven it can unseal the node.
pub const SEAL: &[Action] = &[Action::RecoverOperator];

/// Actions that an identity provider may perform on its own users and groups.
pub const IDENTITY_PROVIDER: &[Action] = &[
    Action::PutUser,
    Action::DeleteUser,
    Action::ListUsers,
    Action::PutScimGroup,
    Action::DeleteScimGroup,
    Action::ListScimGroups,
    Action::ReceiveSecurityEvent,
];

/// Actions that an ACME account may perform in its own namespace. Their requests are signed, and need no other
/// credential. An order and its finalization also need `CreateCertificate`, which policies decide.
pub const ACME_ACCOUNT: &[Action] = &[
    Action::CreateAcmeAccount,
    Action::UpdateAcmeAccount,
    Action::CreateAcmeOrder,
    Action::UpdateAcmeAuthorization,
    Action::FinalizeAcmeOrder,
    Action::RevokeAcmeCertificate,
    Action::ReadAcmeResource,
];

/// Actions allowed to an ACME client that has signed its request with a certificate's key.
pub const CERTIFICATE_HOLDER: &[Action] = &[Action::RevokeAcmeCertificate];

/// Actions that no policy can deny to an admin with an enrolled key, so that a bad policy can always be replaced.
pub const BREAK_GLASS: &[Action] = &[
    Action::ApplyPolicies,
    Action::ListPolicies,
    Action::EvaluatePolicies,
    Action::CreateApproval,
    Action::Approve,
    Action::DeleteApproval,
    Action::GetApproval,
    Action::ListApprovals,
    Action::GetApprovalRules,
    Action::SetApprovalRules,
];

/// The policy name in a denial of something that `admin` would allow without approval rules.
pub const ADMIN_SEPARATION: &str = "separation-of-duties";

/// The shipped policy for every operator, user, workload and ACME account, whether or not it has a role.
pub const AUTHENTICATED_POLICY: &str = include_str!("../cedar/roles/authenticated.cedar");

/// The shipped policies, which every authorizer shares.
pub(crate) static POLICIES: LazyLock<PolicySet> =
    LazyLock::new(|| PolicySet::shipped(&(Role::ALL.map(role_policy).concat() + AUTHENTICATED_POLICY)));

/// Returns the Cedar text of a role.
#[must_use]
pub const fn role_policy(role: Role) -> &'static str {
    match role {
        Role::Admin => include_str!("../cedar/roles/admin.cedar"),
        Role::KeyAdmin => include_str!("../cedar/roles/key-admin.cedar"),
        Role::KeyUser => include_str!("../cedar/roles/key-user.cedar"),
        Role::KeyEncrypter => include_str!("../cedar/roles/key-encrypter.cedar"),
        Role::KeyDecrypter => include_str!("../cedar/roles/key-decrypter.cedar"),
        Role::KeySigner => include_str!("../cedar/roles/key-signer.cedar"),
        Role::KeyVerifier => include_str!("../cedar/roles/key-verifier.cedar"),
        Role::Masker => include_str!("../cedar/roles/masker.cedar"),
        Role::Unmasker => include_str!("../cedar/roles/unmasker.cedar"),
        Role::PartialUnmasker => include_str!("../cedar/roles/partial-unmasker.cedar"),
        Role::EntryAdmin => include_str!("../cedar/roles/entry-admin.cedar"),
        Role::PolicyAdmin => include_str!("../cedar/roles/policy-admin.cedar"),
        Role::SubjectUser => include_str!("../cedar/roles/subject-user.cedar"),
        Role::SubjectAdmin => include_str!("../cedar/roles/subject-admin.cedar"),
        Role::CertificateRequester => include_str!("../cedar/roles/certificate-requester.cedar"),
        Role::CertificateAdmin => include_str!("../cedar/roles/certificate-admin.cedar"),
        Role::Auditor => include_str!("../cedar/roles/auditor.cedar"),
        Role::Viewer => include_str!("../cedar/roles/viewer.cedar"),
        Role::Deliverer => include_str!("../cedar/roles/deliverer.cedar"),
        Role::Deployer => include_str!("../cedar/roles/deployer.cedar"),
        Role::KmipClient => include_str!("../cedar/roles/kmip-client.cedar"),
    }
}

/// Returns the actions that a role allows within the scope of its binding, without their batch and stream forms.
#[must_use]
pub fn actions(role: Role) -> BTreeSet<Action> {
    POLICIES.rule(&format!("roles/{role}")).map(|rule| rule.actions.clone()).unwrap_or_default()
}

/// Returns the roles that `principal` holds on `resource`. `bindings` are the unexpired bindings of the principal and
/// of its groups.
///
/// A label scope must match the resource's labels both before and after the request, so that a change cannot move a
/// resource into or out of the scope.
#[must_use]
pub fn roles_on<'a>(
    principal: &Principal,
    bindings: impl IntoIterator<Item = &'a Binding>,
    resource: &Resource,
    settings: &Settings,
) -> BTreeSet<Role> {
    let applies = |binding: &&Binding| {
        (binding.principal == *principal || matches!(binding.principal, Principal::Group(_)))
            && can_hold(principal, binding)
            && covers(&binding.scope, resource, settings)
    };
    bindings.into_iter().filter(applies).map(|binding| binding.role).collect()
}

/// Returns whether this kind of principal can hold the binding. A group can have members of several kinds.
fn can_hold(principal: &Principal, binding: &Binding) -> bool {
    match binding.role {
        Role::Admin => {
            matches!(principal, Principal::Operator(_) | Principal::User(_)) && binding.scope == Scope::Cluster
        }
        Role::Deliverer => matches!(principal, Principal::Agent(_)),
        _ => matches!(principal, Principal::Operator(_) | Principal::User(_) | Principal::Workload(_)),
    }
}

fn covers(scope: &Scope, resource: &Resource, settings: &Settings) -> bool {
    match (scope, resource) {
        (Scope::Cluster, _) => true,
        (Scope::Namespace(ns), _) => resource.namespace().as_ref() == Some(ns),
        (Scope::Key(ns, key), Resource::Key { namespace, name, .. }) => ns == namespace && key == name,
        (
            Scope::Labels(ns, selector),
            Resource::Key { namespace, labels, .. } | Resource::Entry { namespace, labels, .. },
        ) => {
            ns == namespace
                && !selector.is_empty()
                && labels.matches(selector)
                && settings.labels.as_ref().is_none_or(|labels| labels.matches(selector))
        }
        (Scope::Key(..) | Scope::Labels(..), _) => false,
    }
}
