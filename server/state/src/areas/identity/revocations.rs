//! Quarantines and revokes workload identities (`docs/spec/authentication.md` §9). Their SVIDs are rejected even
//! though their authority is trusted.

use std::ops::Bound;

use ca::{RevocationTarget, Serial, Template};
use types::{Action, AgentName, NamespaceName, Principal, Reason, Refusal, ResourceKind, SpiffeId, SpkiHash};

use super::deliveries::DeliverySnapshot;
use crate::areas::access::access_tokens;
use crate::areas::access::credentials::CredentialError;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::limits::{REVOCATION_REASON_BYTES_MAX, REVOCATIONS_PER_NAMESPACE_MAX, SPIFFE_ID_BYTES_MAX, SVID_TTL_MAX};
use crate::model::{Reply, Response, RevocationAction, RevocationCommand, SvidRevocation};
use crate::queries::page::{Page, page};
use crate::store::State;

pub(crate) fn describe(command: &RevocationCommand) -> Description<'_> {
    let (action, impact) = match command.action {
        RevocationAction::Quarantine => (Action::QuarantineIdentity, Impact::REVOKES),
        RevocationAction::ReleaseQuarantine => (Action::ReleaseIdentity, Impact::NONE),
        RevocationAction::Revoke => (Action::RevokeSvids, Impact::REVOKES),
    };
    let namespace = &command.namespace;
    let target = Target::namespace(namespace).in_namespace(namespace).with_revision(move |state| {
        state.revocation_table().get(&(namespace.clone(), command.target.clone())).map(|row| row.revision)
    });
    let mut description = Description::new(action, target, Actor::Caller, impact);
    // An admin can release another admin's quarantine, which no delegated role allows.
    description.is_delegable &= !command.by_admin;
    description
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &RevocationCommand) -> HandlerResult {
    let RevocationCommand { namespace, target, action, reason, .. } = command;
    check(ctx, command)?;
    ctx.audit_text("svids", &target.to_string());
    ctx.audit_text("reason", reason);
    let mut reply = Reply::Done;
    let prefixes = ctx.state.path_prefixes().clone();
    let is_covered = |principal: &Principal| match (principal, target) {
        (Principal::Workload(id), RevocationTarget::Workloads(ids)) => {
            prefixes.owns(namespace, id) && ids.matches_id(&id.to_string())
        }
        _ => false,
    };
    if *action == RevocationAction::Quarantine {
        // After a release, an agent replaces a workload's certificates. A login role gets its credentials back instead.
        let has_agent =
            |principal: &Principal| matches!(principal, Principal::Workload(id) if id.login_role().is_none());
        ctx.revoke_certificates_of(|principal| has_agent(principal) && is_covered(principal));
    }
    if let (RevocationAction::Revoke, RevocationTarget::Workloads(_)) = (action, target) {
        // A stored credential can outlast the row below, so its own row is marked.
        ctx.revoke_certificates_of(is_covered);
        let count = access_tokens::revoke_where(ctx, |_, grant| is_covered(&grant.principal));
        ctx.audit_count("revoked_tokens", count);
        reply = Reply::Count(count);
        if ctx.state.revocations(namespace).any(|(existing, row)| existing == target && row.max_sequence.is_none()) {
            return Ok(reply);
        }
    }
    // Revoke only SVIDs with a lower sequence number than this log entry's. Any other SVID was signed by a node that
    // had already applied the entry.
    let last_sequence = ctx.state.sequence_at(ctx.revision).saturating_sub(1);
    let (max_sequence, expires) = match action {
        RevocationAction::Quarantine => (None, None),
        RevocationAction::ReleaseQuarantine | RevocationAction::Revoke => {
            (Some(last_sequence), Some(ctx.now.at_least(SVID_TTL_MAX)))
        }
    };
    remove_expired(ctx, namespace);
    let since = ctx.now.wall;
    let revision = ctx.revision;
    let existing = ctx.state.revocations(namespace).find(|(existing, _)| *existing == target);
    let (actor, by_admin) = match (action, existing) {
        // A released quarantine keeps counting against the limits of its author.
        (RevocationAction::ReleaseQuarantine, Some((_, row))) => (row.actor.clone(), row.by_admin),
        _ => (ctx.actor.clone(), is_by_admin(ctx, command)),
    };
    let row = SvidRevocation { max_sequence, since, expires, actor, by_admin, reason: reason.clone(), revision };
    ctx.state.put_revocation((namespace.clone(), target.clone()), row);
    Ok(reply)
}

impl State {
    /// Returns the active quarantines and revocations of a namespace.
    pub fn revocations(&self, namespace: &NamespaceName) -> impl Iterator<Item = (&RevocationTarget, &SvidRevocation)> {
        self.all_revocations(namespace).filter(move |(_, row)| !row.is_expired(self.now()))
    }

    /// Returns a page of the active quarantines and revocations after `after`.
    #[must_use]
    pub fn revocations_after(
        &self,
        namespace: &NamespaceName,
        after: Option<&RevocationTarget>,
        size: usize,
    ) -> Page<(&RevocationTarget, &SvidRevocation), RevocationTarget> {
        let before = |target: &RevocationTarget| after.is_some_and(|after| target <= after);
        let rest = self.revocations(namespace).skip_while(|(target, _)| before(target));
        page(rest, size, |(target, _)| (*target).clone())
    }

    /// Returns all quarantines and revocations of a namespace, including expired ones.
    pub(crate) fn all_revocations(
        &self,
        namespace: &NamespaceName,
    ) -> impl Iterator<Item = (&RevocationTarget, &SvidRevocation)> {
        let lowest = Template::parse("").map(|lowest| (namespace.clone(), RevocationTarget::Workloads(lowest)));
        let rows = self.revocation_table().range((lowest.map_or(Bound::Unbounded, Bound::Included), Bound::Unbounded));
        let requested = namespace.clone();
        rows.take_while(move |((row_namespace, _), _)| *row_namespace == requested)
            .map(|((_, target), row)| (target, row))
    }

    /// Returns the active quarantines and revocations in the namespaces that an agent delivers for.
    pub fn revocations_for_agent(
        &self,
        agent: &AgentName,
    ) -> impl Iterator<Item = (&NamespaceName, &RevocationTarget, &SvidRevocation)> {
        let scopes = self.delivery_scopes(agent);
        let is_in_scope = move |namespace: &NamespaceName| {
            scopes.iter().any(|scope| scope.namespace().is_none_or(|allowed| allowed == namespace))
        };
        let rows = self
            .revocation_table()
            .iter()
            .filter(move |((namespace, _), row)| is_in_scope(namespace) && !row.is_expired(self.now()));
        rows.map(|((namespace, target), row)| (namespace, target, row))
    }

    /// Checks that an SVID of this trust domain is not revoked. The caller must already have verified its signature.
    ///
    /// # Errors
    /// Returns `Revoked` if the SVID is revoked, its identity is quarantined, or the agent it was issued to is banned.
    pub fn check_svid(&self, id: &SpiffeId, serial: Option<&Serial>) -> Result<(), CredentialError> {
        let namespace = self.path_prefixes().owner(id);
        let mut revocations = namespace.iter().flat_map(|namespace| self.revocations(namespace));
        let from_banned_agent = serial.is_some_and(|serial| self.is_from_banned_agent(serial));
        let is_covered = from_banned_agent
            || self.is_workload_quarantined_by_response(id)
            || revocations.any(|(target, row)| target.covers(row.max_sequence, id, serial));
        if is_covered { Err(CredentialError::Revoked) } else { Ok(()) }
    }

    /// Whether an identity is quarantined, by a person or an automated response, so that no SVIDs may be issued for it.
    #[must_use]
    pub fn is_quarantined(&self, id: &SpiffeId) -> bool {
        let namespace = self.path_prefixes().owner(id);
        let mut revocations = namespace.iter().flat_map(|namespace| self.revocations(namespace));
        self.is_workload_quarantined_by_response(id)
            || revocations.any(|(target, row)| row.max_sequence.is_none() && target.covers(None, id, None))
    }

    /// Whether the SVID was issued to an agent before that agent was banned.
    ///
    /// A serial number identifies the agent by only four bytes of its key hash, so an attacker could generate a key
    /// that matches another agent's four bytes. To limit the harm of such a collision, a ban does not affect SVIDs
    /// issued after it.
    fn is_from_banned_agent(&self, serial: &Serial) -> bool {
        let [a, b, c, d] = serial.agent();
        let mut first = [0; 32];
        first.iter_mut().zip([a, b, c, d]).for_each(|(byte, prefix_byte)| *byte = prefix_byte);
        let revoked = self.revoked_spki_table().range(SpkiHash(first)..);
        let mut same_prefix = revoked.take_while(|(spki, _)| spki.0.starts_with(&[a, b, c, d]));
        same_prefix.any(|(_, holder)| match holder {
            Principal::Agent(name) => self
                .agent(name)
                .is_some_and(|row| row.revoked.is_some() && serial.sequence() <= self.sequence_at(row.revision)),
            _ => false,
        })
    }

    /// Whether revocations, path prefixes or federated bundles have changed since `snapshot`.
    #[must_use]
    pub fn trust_changed_since(&self, snapshot: &DeliverySnapshot) -> bool {
        let DeliverySnapshot { revocations, federations, responses, path_prefixes, .. } = snapshot;
        let have_responses_changed = || {
            let mut changes = self.response_table().changes_since(responses);
            changes
                .any(|(_, old, new)| old.and_then(Response::withdrawn_svids) != new.and_then(Response::withdrawn_svids))
        };
        self.revocation_table().sum() != revocations.sum()
            || self.path_prefixes() != path_prefixes
            || self.federation_table().sum() != federations.sum()
            || (self.response_table().sum() != responses.sum() && have_responses_changed())
    }
}

fn check(ctx: &ApplyContext<'_>, command: &RevocationCommand) -> Result<(), Refusal> {
    let RevocationCommand { namespace, target, action, reason, .. } = command;
    let trust_domain = ctx.state.trust_domain().filter(|_| ctx.state.namespace(namespace).is_some());
    let trust_domain = trust_domain.ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, namespace))?;
    target.check_owner(trust_domain, namespace, ctx.state.path_prefixes())?;
    if reason.len() > REVOCATION_REASON_BYTES_MAX || reason.chars().any(char::is_control) {
        let message = format!("the reason must be a single line of at most {REVOCATION_REASON_BYTES_MAX} bytes");
        return refuse(Reason::InvalidArgument, message);
    }
    let existing = ctx.state.revocations(namespace).find(|(existing, _)| *existing == target).map(|(_, row)| row);
    let quarantined = existing.is_some_and(|row| row.max_sequence.is_none());
    let is_admin = is_by_admin(ctx, command);
    let set_by_admin = existing.is_some_and(|row| row.by_admin);
    // Limit the size of a tenant's template, because every mesh agent stores it. The limit on SPIFFE IDs does not count
    // variable names. Admins are exempt, so that they can quarantine any entry.
    let is_too_long = matches!(target, RevocationTarget::Workloads(ids) if ids.as_str().len() > SPIFFE_ID_BYTES_MAX);
    if is_too_long && existing.is_none() && !is_admin {
        let message = format!("the template can have at most {SPIFFE_ID_BYTES_MAX} bytes: use shorter variable names");
        return refuse(Reason::LimitExceeded, message);
    }
    // Admins have a limit of their own, so that an entry-admin cannot use it up. Under approval rules an admin's rows
    // count twice against itself, so that it gets only half of what the other admins leave.
    let is_shared = is_admin && *action == RevocationAction::Quarantine && ctx.state.approval_rules().is_some();
    let is_full = || {
        let rows = ctx.state.revocations(namespace).filter(|(_, row)| row.by_admin == is_admin);
        let weights = rows.map(|(_, row)| 1 + usize::from(is_shared && row.actor == *ctx.actor));
        weights.sum::<usize>() >= REVOCATIONS_PER_NAMESPACE_MAX
    };
    match (action, target) {
        (RevocationAction::Quarantine, RevocationTarget::Serial(_)) => {
            refuse(Reason::InvalidArgument, "only an identity can be quarantined: revoke a single SVID instead")
        }
        (RevocationAction::ReleaseQuarantine, _) if !quarantined => {
            refuse(Reason::PreconditionFailed, format!("`{target}` is not quarantined"))
        }
        (RevocationAction::ReleaseQuarantine, _) if set_by_admin && !is_admin => refuse(
            Reason::PermissionDenied,
            format!("`{target}` was quarantined by an admin: only an admin can release it"),
        ),
        // An admin takes over an entry-admin's quarantine. Otherwise the entry-admin could still release it.
        (RevocationAction::Quarantine, _) if quarantined && is_admin && !set_by_admin && !is_full() => Ok(()),
        // A release restores a login role's credentials, so stolen ones are revoked before it.
        (RevocationAction::Revoke, RevocationTarget::Workloads(ids))
            if quarantined && SpiffeId::parse(ids.as_str()).is_ok_and(|id| id.login_role().is_some()) =>
        {
            Ok(())
        }
        (RevocationAction::Quarantine | RevocationAction::Revoke, _) if quarantined => refuse(
            Reason::PreconditionFailed,
            format!("`{target}` is already quarantined, so all its SVIDs are rejected"),
        ),
        _ if *action != RevocationAction::ReleaseQuarantine
            && existing.is_none_or(|row| row.by_admin != is_admin)
            && is_full() =>
        {
            let message = format!(
                "a namespace can have at most {REVOCATIONS_PER_NAMESPACE_MAX} quarantines and revocations, of which \
                 one admin gets a share under approval rules: cover more identities with one template"
            );
            refuse(Reason::LimitExceeded, message)
        }
        _ => Ok(()),
    }
}

/// Removes the revocations whose SVIDs have all expired.
fn remove_expired(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName) {
    let expired: Vec<RevocationTarget> = ctx
        .state
        .all_revocations(namespace)
        .filter(|(_, row)| row.is_expired(ctx.now))
        .map(|(target, _)| target.clone())
        .collect();
    for target in expired {
        ctx.state.remove_revocation(&(namespace.clone(), target));
    }
}

fn is_by_admin(ctx: &ApplyContext<'_>, command: &RevocationCommand) -> bool {
    command.by_admin || ctx.state.has_admin_role(ctx.actor)
}
