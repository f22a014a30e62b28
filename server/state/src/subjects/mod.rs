//! The rules of each subject area (keys, seals and so on): what its commands do, and the queries on its rows. Only
//! `data_subjects` is about data subjects, the people whose keys can be erased.
//!
//! An area has two exhaustive functions over its commands. `describe` classifies a command for the engine, and
//! `apply` calls its handler. A handler does all its checks before it writes. It may assume that the log entry is not a
//! retry, that the actor may propose the command, that the preconditions hold, and that the required approvals are
//! present.
//!
//! Queries are methods of `State`, and perform no authorization. Those named `*_due` return work for the leader, which
//! proposes each result as an ordinary command; the handlers refuse duplicates.

pub(crate) mod access;
pub(crate) mod acme;
pub(crate) mod backup;
mod checks;
pub(crate) mod cluster;
pub(crate) mod compromise;
pub(crate) mod context;
mod data_subjects;
pub(crate) mod description;
pub(crate) mod identity;
pub(crate) mod keys;
pub(crate) mod namespaces;
pub(crate) mod page;
pub(crate) mod pki;
pub(crate) mod seal;
pub(crate) mod security;
mod values;

use self::access::{access_tokens, approvals, groups, issuers, operators, policies, postures, roles, scim, signals};
use self::cluster::{audit_logs, join_tokens, nodes};
use self::context::{ApplyContext, HandlerResult};
use self::data_subjects::holds;
use self::description::Description;
use self::identity::{agents, api_tls, attestors, authorities, entries, federation, revocations};
use self::keys::{aliases, usage};
use self::seal::{peer_unseal, root_keys};
use self::security::{compliance, detection, findings, responses};
use crate::model::Command;

impl Command {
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
}

/// Routes a command to its area's `describe`.
pub(crate) fn describe(command: &Command) -> Description<'_> {
    match command {
        Command::Key(command) => keys::describe(command),
        Command::Alias(command) => aliases::describe(command),
        Command::Usage(command) => usage::describe(command),
        Command::Entry(command) => entries::describe(command),
        Command::Agent(command) => agents::describe(command),
        Command::Attestor(command) => attestors::describe(command),
        Command::Authority(command) => authorities::describe(command),
        Command::Revocation(command) => revocations::describe(command),
        Command::Federation(command) => federation::describe(command),
        Command::ApiTls(command) => api_tls::describe(command),
        Command::Namespace(command) => namespaces::describe(command),
        Command::Operator(command) => operators::describe(command),
        Command::Role(command) => roles::describe(command),
        Command::Approval(command) => approvals::describe(command),
        Command::Cluster(command) => cluster::describe(command),
        Command::Node(command) => nodes::describe(command),
        Command::JoinToken(command) => join_tokens::describe(command),
        Command::RootKey(command) => root_keys::describe(command),
        Command::PeerUnseal(command) => peer_unseal::describe(command),
        Command::Audit(command) => audit_logs::describe(command),
        Command::Policy(command) => policies::describe(command),
        Command::Group(command) => groups::describe(command),
        Command::Issuer(command) => issuers::describe(command),
        Command::AccessToken(command) => access_tokens::describe(command),
        Command::Scim(command) => scim::describe(command),
        Command::Signal(command) => signals::describe(command),
        Command::Posture(command) => postures::describe(command),
        Command::Compliance(command) => compliance::describe(command),
        Command::Detection(command) => detection::describe(command),
        Command::Finding(command) => findings::describe(command),
        Command::Response(command) => responses::describe(command),
        Command::Subject(command) => data_subjects::describe(command),
        Command::Hold(command) => holds::describe(command),
        Command::CertificateIssuer(command) => pki::issuers::describe(command),
        Command::CertificateProfile(command) => pki::profiles::describe(command),
        Command::Certificate(command) => pki::certificates::describe(command),
        Command::Acme(command) => acme::describe(command),
        Command::Compromise(command) => compromise::describe(command),
    }
}

/// Routes a command to its area's `apply`.
pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &Command) -> HandlerResult {
    compromise::exposure::check_not_exposed(ctx.state, command)?;
    match command {
        Command::Key(command) => keys::apply(ctx, command),
        Command::Alias(command) => aliases::apply(ctx, command),
        Command::Usage(command) => usage::apply(ctx, command),
        Command::Entry(command) => entries::apply(ctx, command),
        Command::Agent(command) => agents::apply(ctx, command),
        Command::Attestor(command) => attestors::apply(ctx, command),
        Command::Authority(command) => authorities::apply(ctx, command),
        Command::Revocation(command) => revocations::apply(ctx, command),
        Command::Federation(command) => federation::apply(ctx, command),
        Command::ApiTls(command) => api_tls::apply(ctx, command),
        Command::Namespace(command) => namespaces::apply(ctx, command),
        Command::Operator(command) => operators::apply(ctx, command),
        Command::Role(command) => roles::apply(ctx, command),
        Command::Approval(command) => approvals::apply(ctx, command),
        Command::Cluster(command) => cluster::apply(ctx, command),
        Command::Node(command) => nodes::apply(ctx, command),
        Command::JoinToken(command) => join_tokens::apply(ctx, command),
        Command::RootKey(command) => root_keys::apply(ctx, command),
        Command::PeerUnseal(command) => peer_unseal::apply(ctx, command),
        Command::Audit(command) => audit_logs::apply(ctx, command),
        Command::Policy(command) => policies::apply(ctx, command),
        Command::Group(command) => groups::apply(ctx, command),
        Command::Issuer(command) => issuers::apply(ctx, command),
        Command::AccessToken(command) => access_tokens::apply(ctx, command),
        Command::Scim(command) => scim::apply(ctx, command),
        Command::Signal(command) => signals::apply(ctx, command),
        Command::Posture(command) => postures::apply(ctx, command),
        Command::Compliance(command) => compliance::apply(ctx, command),
        Command::Detection(command) => detection::apply(ctx, command),
        Command::Finding(command) => findings::apply(ctx, command),
        Command::Response(command) => responses::apply(ctx, command),
        Command::Subject(command) => data_subjects::apply(ctx, command),
        Command::Hold(command) => holds::apply(ctx, command),
        Command::CertificateIssuer(command) => pki::issuers::apply(ctx, command),
        Command::CertificateProfile(command) => pki::profiles::apply(ctx, command),
        Command::Certificate(command) => pki::certificates::apply(ctx, command),
        Command::Acme(command) => acme::apply(ctx, command),
        Command::Compromise(command) => compromise::apply(ctx, command),
    }
}

#[cfg(test)]
mod tests {
    use kms::{KeyChange, UsageChange, UsageLimits, UsagePolicy};
    use types::{KeyName, NamespaceName};

    use crate::model::{Command, KeyCommand, NamespaceCommand};

    /// A full disk must not keep an operator from canceling a destruction before its waiting period expires.
    #[test]
    fn protective_commands_are_accepted_on_full_disk() {
        let (namespace, name) = (NamespaceName::default_namespace(), KeyName::parse("orders").expect("valid name"));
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
