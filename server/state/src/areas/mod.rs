//! The rules of each area (keys, seals and so on): what its commands do, and the queries on its rows.
//!
//! An area has two exhaustive functions over its commands. `describe` classifies a command for the engine, and
//! `apply` calls its handler. A handler does all its checks before it writes. It may assume that the log entry is not a
//! retry, that the actor may propose the command, that the preconditions hold, and that the required approvals are
//! present.
//!
//! Queries are methods of `State`, and perform no authorization. Those named `*_due` return work for the leader, which
//! proposes each result as an ordinary command; the handlers refuse duplicates.
//!
//! Imports between areas have no cycles. If a change cascades, as when a namespace is destroyed or a node is removed,
//! its area imports the areas that it affects, and they do not import it.

pub(crate) mod access;
pub(crate) mod acme;
mod audit_logs;
pub(crate) mod backup;
mod budgets;
mod checks;
pub(crate) mod cluster;
pub(crate) mod compromise;
pub(crate) mod context;
pub(crate) mod creators;
mod data_subjects;
pub(crate) mod description;
pub(crate) mod expiries;
pub(crate) mod identity;
pub(crate) mod keys;
mod memory;
mod mounts;
mod namespaces;
mod pki;
pub(crate) mod protection;
mod seal;
pub(crate) mod security;
mod values;

use self::context::{ApplyContext, HandlerResult};
use self::description::Description;
use crate::model::{
    AccessTokenCommand, AcmeCommand, ApprovalCommand, AuditCommand, AuthorityCommand, CertificateCommand, Command,
    CompromiseCommand, Durability, JoinTokenCommand, KeyCommand, NodeCommand, OperatorCommand, PeerUnsealCommand,
    Proposal, Reply, RootKeyCommand, SubjectCommand, UsageCommand,
};
use types::{Action, NodeId, Reason, Refusal};

impl Command {
    /// Checks that `proposer` may propose the command while it is not the leader.
    ///
    /// # Errors
    /// Returns `PermissionDenied` unless the command is about that node, the audit logs or the keys of new subjects.
    pub fn check_proposable_by(&self, proposer: NodeId) -> Result<(), Refusal> {
        let is_allowed = match self {
            Self::Node(NodeCommand::Report(report)) => report.node == proposer,
            Self::Authority(
                AuthorityCommand::Publish { node, .. }
                | AuthorityCommand::Certify { node, .. }
                | AuthorityCommand::Abandon { node, .. },
            )
            | Self::Node(NodeCommand::ReportErasure { node, .. } | NodeCommand::Update { node, .. })
            | Self::Audit(AuditCommand::Unsynced { node, .. })
            | Self::RootKey(RootKeyCommand::Confirm { node, .. })
            | Self::Usage(
                UsageCommand::Lease { node, .. }
                | UsageCommand::LeaseBudget { node, .. }
                | UsageCommand::Count { node, .. },
            )
            | Self::PeerUnseal(PeerUnsealCommand::CancelGrant { node }) => *node == proposer,
            // The node has the root key, so we trust its claim that it verified the operator's seal secret.
            Self::Operator(OperatorCommand::Recover { seal_proof, .. }) => seal_proof.node == proposer,
            // Any node prunes the audit logs that it keeps when its own disk fills, and returns items of budgets.
            Self::Audit(_) | Self::Usage(UsageCommand::ReturnBudget(..)) => true,
            // The node has authorized the encryption that needs these keys. They replace no key or tombstone.
            Self::Subject(SubjectCommand::CreateOnFirstUse { .. }) => true,
            _ => false,
        };
        if is_allowed {
            return Ok(());
        }
        Err(Refusal::new(Reason::PermissionDenied, "a node may propose only commands about itself"))
    }

    /// Whether the command may revoke access. A node that has not applied such a command could still allow that access,
    /// so the leader delays its response until no node can serve the earlier state. This wait is the fence
    /// (`docs/spec/lease.md` §2).
    #[must_use]
    pub fn requires_fence(&self) -> bool {
        describe(self).impact.revokes_access
    }

    /// Whether the command grows the state and is therefore refused while the leader's disk is nearly full.
    ///
    /// Commands that keep the cluster running or only revoke access are exempt. An operator must not have to free disk
    /// space before disabling a stolen key.
    #[must_use]
    pub fn grows_state(&self) -> bool {
        describe(self).impact.grows_state
    }

    /// Whether the command adds or activates a key version, or adds the key of a data subject or a certificate issuer.
    #[must_use]
    pub fn adds_key_material(&self) -> bool {
        matches!(self, Self::Key(KeyCommand::ActivateVersion { .. }))
            || !compromise::exposure::wrapped_material(self).is_empty()
    }

    /// Whether the command starts a compromise recovery.
    #[must_use]
    pub const fn reports_compromise(&self) -> bool {
        matches!(
            self,
            Self::Node(NodeCommand::Remove { compromised: true, .. }) | Self::Compromise(CompromiseCommand::Start)
        )
    }

    /// Returns the action and the resource that the command's audit record names.
    #[must_use]
    pub fn action_and_resource(&self) -> (Action, String) {
        let Description { action, target, .. } = describe(self);
        (action, target.name)
    }
}

impl Proposal {
    /// Returns whether the response waits until the entry is protected (`docs/spec/continuous-backup.md` §2). Every
    /// request does, unless it is listed here. Losing a listed change must neither grant access nor endanger a key.
    #[must_use]
    pub fn durability(&self) -> Durability {
        match &self.command {
            command if command.requires_fence() || command.adds_key_material() => Durability::Required,
            Command::AccessToken(
                AccessTokenCommand::Create { token, .. } | AccessTokenCommand::CreateRenewable { token, .. },
            ) if token.kind().is_long_lived() => Durability::Preferred,
            Command::Acme(AcmeCommand::CreateKey { .. }) => Durability::Preferred,
            // A lost CA could not be revoked, and its names could be granted to others.
            Command::Certificate(CertificateCommand::CreateSubordinate { .. }) => Durability::Required,
            // These are frequent, and a client can simply repeat them after a restore.
            Command::AccessToken(_) | Command::Certificate(_) | Command::Acme(_) | Command::Posture(_) => {
                Durability::Routine
            }
            _ if self.request.is_none() => Durability::Routine,
            Command::Approval(ApprovalCommand::Execute { .. })
                if self.steps().any(|step| step.durability() == Durability::Required) =>
            {
                Durability::Required
            }
            // Admins need these to repair the cluster, and workloads to keep running, while nothing can be protected.
            Command::Cluster(_)
            | Command::Node(_)
            | Command::JoinToken(JoinTokenCommand::Create { .. })
            | Command::PeerUnseal(PeerUnsealCommand::Approve { .. })
            | Command::Approval(_)
            | Command::Operator(_)
            | Command::Role(_)
            | Command::Agent(_)
            | Command::Entry(_)
            | Command::Usage(_) => Durability::Preferred,
            _ => Durability::Required,
        }
    }
}

/// Runs a command's handler, and the steps by which the table of creators, a compromise recovery and the protected
/// index follow the other areas.
pub(crate) fn apply(ctx: &mut ApplyContext<'_>, proposal: &Proposal) -> HandlerResult {
    let command = &proposal.command;
    compromise::exposure::check_not_exposed(ctx.state, command)?;
    let before = creators::AccessTables::of(ctx.state);
    let mut reply = identity::shared_agents::guard(ctx, command, |ctx| {
        pki::subordinates::guard(ctx, command, |ctx| run_handler(ctx, command))
    })?;
    if let Command::Operator(OperatorCommand::EnsureRevoked { name, with_secrets }) = command {
        reply = Reply::Count(if *with_secrets { creators::revoke_secrets(ctx, name) } else { 0 });
    }
    creators::record(ctx, &before, proposal);
    if matches!(command, Command::RootKey(RootKeyCommand::Activate { .. })) {
        compromise::root_key_activated(ctx);
    }
    if proposal.durability() != Durability::Routine {
        ctx.state.await_protection(ctx.revision);
    }
    Ok(reply)
}

/// Routes each variant of [`Command`] to the `describe` and `apply` of a module.
macro_rules! routes {
    ($($variant:ident => $($module:ident)::+,)*) => {
        pub(crate) fn describe(command: &Command) -> Description<'_> {
            match command {
                $(Command::$variant(command) => $($module)::+::describe(command),)*
            }
        }

        fn run_handler(ctx: &mut ApplyContext<'_>, command: &Command) -> HandlerResult {
            match command {
                $(Command::$variant(command) => $($module)::+::apply(ctx, command),)*
            }
        }
    };
}

routes! {
    Key => keys,
    Alias => keys::aliases,
    Usage => keys::usage,
    Entry => identity::entries,
    Agent => identity::agents,
    Attestor => identity::attestors,
    Authority => identity::authorities,
    Revocation => identity::revocations,
    Federation => identity::federation,
    ApiTls => identity::api_tls,
    Namespace => namespaces,
    Operator => access::operators,
    Role => access::roles,
    Approval => access::approvals,
    Cluster => cluster,
    Node => cluster::nodes,
    JoinToken => access::join_tokens,
    RootKey => seal::root_keys,
    PeerUnseal => seal::peer_unseal,
    Audit => audit_logs,
    Policy => access::policies,
    Group => access::groups,
    IdentityProvider => access::identity_providers,
    AccessToken => access::access_tokens,
    Scim => access::scim,
    Signal => access::signals,
    Posture => access::postures,
    Compliance => security::compliance,
    Detection => security::detection,
    Finding => security::findings,
    Response => security::responses,
    Subject => data_subjects,
    Hold => data_subjects::holds,
    CertificateIssuer => pki::issuers,
    CertificateProfile => pki::profiles,
    Certificate => pki::certificates,
    Acme => acme,
    Compromise => compromise,
    Mount => mounts,
    LoginRole => access::login_roles,
    ExternalAuthorities => identity::external_authorities,
    Protection => protection,
}

#[cfg(test)]
mod tests {
    use kms::{KeyChange, UsageChange, UsageLimits, UsagePolicy};
    use types::{KeyName, NamespaceName};

    use crate::model::{Command, KeyCommand, NamespaceCommand};

    /// A full disk must not keep an operator from canceling a destruction before its waiting period expires.
    #[test]
    fn protective_commands_are_accepted_on_full_disk() {
        let namespace = NamespaceName::default_namespace();
        let name = KeyName::parse("orders").expect("valid name");
        let update =
            |change| Command::Key(KeyCommand::Update { namespace: namespace.clone(), name: name.clone(), change });
        let limits = UsageLimits { uses: Some(5_000), bytes: None };
        let usage_limit = UsageChange::from_policy(UsagePolicy { usage_limit: limits, ..UsagePolicy::default() });
        let rotate_after = UsageChange::from_policy(UsagePolicy { rotate_after: limits, ..UsagePolicy::default() });
        for exempt in [
            Command::Key(KeyCommand::Restore { namespace: namespace.clone(), name: name.clone(), version: None }),
            Command::Namespace(NamespaceCommand::Restore { name: namespace.clone() }),
            update(KeyChange { deletion_protection: Some(true), ..KeyChange::default() }),
            update(KeyChange { min_version: Some(2), ..KeyChange::default() }),
            update(KeyChange { usage: usage_limit, ..KeyChange::default() }),
            Command::Key(KeyCommand::Destroy {
                namespace: namespace.clone(),
                name: name.clone(),
                version: None,
                urgent: false,
                force: false,
            }),
        ] {
            assert!(!exempt.grows_state(), "{exempt:?}");
        }
        for refused in [
            update(KeyChange::with_rotation_period(None)),
            update(KeyChange { usage: rotate_after, ..KeyChange::default() }),
            Command::Key(KeyCommand::ActivateVersion { namespace: namespace.clone(), name: name.clone(), version: 2 }),
        ] {
            assert!(refused.grows_state(), "{refused:?}");
        }
    }
}
