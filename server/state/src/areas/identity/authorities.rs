//! Handles the voters' X.509 authorities. The `ca` crate decides which may join the bundle and which lifecycle steps
//! are due.

use ca::{Authority, AuthorityState, Step};
use types::{Action, NodeId, Reason, Refusal, ResourceKind, SpkiHash, Time};

use super::svid_root;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::model::{AuthorityCommand, AuthorityStep, Reply};
use crate::store::State;

/// The reason for taking authorities out of service early.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DeactivationReason {
    /// Their keys were lost.
    Lost,
    /// Their keys may be compromised.
    Compromised,
}

pub(crate) fn describe(command: &AuthorityCommand) -> Description<'_> {
    let target = |authority: &SpkiHash| Target::named(format!("authorities/{authority}"));
    match command {
        AuthorityCommand::Publish { node, .. }
        | AuthorityCommand::Abandon { node, .. }
        | AuthorityCommand::Certify { node, .. } => {
            let target = Target::node(*node);
            Description::new(Action::AdvanceAuthority, target, Actor::Node(*node), Impact::NONE)
        }
        // These steps do not wait for all nodes to apply them (no fence). No caller is waiting for the result, and each
        // node also checks its own authority against its own clock.
        AuthorityCommand::Advance {
            authority,
            step: AuthorityStep::Activate | AuthorityStep::Drain | AuthorityStep::Retire,
        } => Description::new(Action::AdvanceAuthority, target(authority), Actor::AnyNode, Impact::NONE),
        // The authority stops signing.
        AuthorityCommand::Taint { authority, .. } => {
            Description::new(Action::TaintAuthority, target(authority), Actor::Caller, Impact::REVOKES)
        }
        // Issued SVIDs stay valid.
        AuthorityCommand::Rotate => {
            Description::new(Action::RotateAuthorities, Target::cluster(), Actor::Caller, Impact::NONE)
        }
        // The previous root leaves the bundle.
        AuthorityCommand::SetIssuer(_) => {
            Description::new(Action::SetSvidRoot, Target::cluster(), Actor::Caller, Impact::REVOKES)
        }
    }
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &AuthorityCommand) -> HandlerResult {
    let reply = match command {
        AuthorityCommand::Publish { node, certificate, jwt_key, generated, not_after } => {
            publish(ctx, *node, certificate, jwt_key, *generated, *not_after)
        }
        AuthorityCommand::Advance { authority, step } => advance(ctx, authority, *step),
        AuthorityCommand::Taint { authority, force } => taint(ctx, authority, *force),
        AuthorityCommand::Rotate => rotate(ctx),
        AuthorityCommand::Abandon { node, authority } => {
            deactivate(ctx, |own| own.node == *node && own.key == *authority, DeactivationReason::Lost)?;
            ctx.audit_text("abandoned", &authority.to_hex());
            Ok(Reply::Done)
        }
        AuthorityCommand::SetIssuer(issuer) => svid_root::set(ctx, issuer.as_ref()),
        AuthorityCommand::Certify { node, certificate } => svid_root::certify(ctx, *node, certificate),
    }?;
    svid_root::follow_authorities(ctx, &[]);
    Ok(reply)
}

impl State {
    /// Returns all stored X.509 authorities.
    pub fn authorities(&self) -> impl Iterator<Item = &ca::Authority> {
        self.authority_table().iter().map(|(_, authority)| authority)
    }

    /// Returns an authority by the hash of its public key.
    #[must_use]
    pub fn authority(&self, key: &SpkiHash) -> Option<&ca::Authority> {
        self.authority_table().get(key)
    }

    /// Returns the bundle of the cluster's own authorities, or `None` before `init`.
    #[must_use]
    pub fn bundle(&self) -> Option<ca::Bundle> {
        let trust_domain = self.trust_domain()?.clone();
        Some(ca::Bundle::from_authorities(trust_domain, self.bundle_sequence(), self.authorities()))
    }

    /// Returns the bundle's sequence number, which increases with every change, including across leaders and restores.
    #[must_use]
    pub fn bundle_sequence(&self) -> u64 {
        self.sequence_at(self.progress().bundle_revision)
    }
}

/// Adds a voter's next authority to the bundle, where it waits for activation.
fn publish(
    ctx: &mut ApplyContext<'_>,
    node: NodeId,
    certificate: &[u8],
    jwt_key: &[u8],
    generated: Time,
    not_after: Time,
) -> HandlerResult {
    let trust_domain = ctx.state.require_cluster()?.trust_domain.clone();
    ctx.state.find_node(node)?;
    let now = ctx.now.wall;
    let mut authority = Authority::generated(node, certificate.to_vec(), jwt_key.to_vec(), &trust_domain, now)?;
    if authority.not_after != not_after || generated > not_after {
        return refuse(Reason::InvalidArgument, "the authority's validity period does not match its certificate");
    }
    // A key may only ever be used by one authority, for one purpose.
    let reuses_key = |other: &Authority| other.key == authority.key || other.jwt_key == authority.jwt_key;
    if ctx.state.authorities().any(reuses_key) {
        return refuse(Reason::AlreadyExists, format!("authority `{}` was already published", authority.key));
    }
    let is_standby = |other: &Authority| other.node == node && other.state_at(now) == AuthorityState::Published;
    if let Some(other) = ctx.state.authorities().find(|other| is_standby(other)) {
        let message = format!("authority `{}` of {node} is already waiting for activation", other.key);
        return refuse(Reason::PreconditionFailed, message);
    }
    if !authority.is_valid(now) {
        return refuse(Reason::InvalidArgument, "the authority is not valid now: generate a new one");
    }
    ca::authority::check_bundle_capacity(ctx.state.authorities())?;
    authority.advance(Step::Publish, ctx.now, ctx.state.sequence_at(ctx.revision))?;
    remove_expired(ctx);
    ctx.bump_bundle_revision();
    ctx.audit_text("authority", &authority.key.to_hex());
    ctx.audit_text("not_after", &not_after.to_rfc3339());
    ctx.state.put_authority(authority);
    Ok(Reply::Done)
}

/// Removes retired authorities whose certificates have expired.
fn remove_expired(ctx: &mut ApplyContext<'_>) {
    let expired = |row: &&Authority| row.state == AuthorityState::Retired && row.expiry().has_passed(ctx.now);
    let expired: Vec<SpkiHash> = ctx.state.authorities().filter(expired).map(|authority| authority.key).collect();
    for key in expired {
        ctx.state.remove_authority(&key);
    }
}

/// Takes a lifecycle step that is due. Duplicate and early proposals are refused, so the leader can safely repeat them.
fn advance(ctx: &mut ApplyContext<'_>, key: &SpkiHash, step: AuthorityStep) -> HandlerResult {
    let Some(mut authority) = ctx.state.authority(key).cloned() else {
        return Err(Refusal::not_found(ResourceKind::Authority, key));
    };
    let step = match step {
        AuthorityStep::Activate => Step::Activate,
        AuthorityStep::Drain => Step::Drain,
        AuthorityStep::Retire => Step::Retire,
    };
    if !ctx.state.authority_steps_due(ctx.now).contains(&(*key, step)) {
        let message = format!("authority `{key}` is {} and is not due to {step}", authority.state);
        return refuse(Reason::NotDue, message);
    }
    let was_in_bundle = authority.is_in_bundle();
    let old_state = authority.state.to_string();
    authority.advance(step, ctx.now, ctx.state.sequence_at(ctx.revision))?;
    if authority.is_in_bundle() != was_in_bundle {
        ctx.bump_bundle_revision();
    }
    ctx.audit_text_change("state", &old_state, &authority.state.to_string());
    ctx.audit_count("node", authority.node.0);
    ctx.state.put_authority(authority);
    Ok(Reply::Done)
}

/// Taints an authority whose key may be compromised. Its root stays in the bundle until its SVIDs are replaced, unless
/// `force` is set. A retired authority can be tainted while it is valid under the lasting root.
fn taint(ctx: &mut ApplyContext<'_>, key: &SpkiHash, force: bool) -> HandlerResult {
    let state = ctx.state.authority(key).ok_or_else(|| Refusal::not_found(ResourceKind::Authority, key))?.state;
    if state == AuthorityState::Retired && ctx.state.is_valid_under_lasting_root(key) {
        ctx.bump_bundle_revision();
    } else if state == AuthorityState::Retired || (state == AuthorityState::Tainted && !force) {
        let message = format!("authority `{key}` is already {state} and no longer signs");
        return refuse(Reason::PreconditionFailed, message);
    }
    deactivate(ctx, |authority| authority.key == *key, DeactivationReason::Compromised)?;
    if let Some(mut tainted) = ctx.state.authority(key).filter(|stored| stored.is_in_bundle() && force).cloned() {
        tainted.advance(Step::Retire, ctx.now, ctx.state.sequence_at(ctx.revision))?;
        ctx.state.put_authority(tainted);
        ctx.bump_bundle_revision();
    }
    ctx.audit_count("forced", u64::from(force));
    Ok(Reply::Done)
}

/// Marks every active authority for replacement. The remaining steps become due as a result.
fn rotate(ctx: &mut ApplyContext<'_>) -> HandlerResult {
    let active =
        |authority: &&Authority| authority.state == AuthorityState::Active && authority.rotation_requested.is_none();
    let active: Vec<Authority> = ctx.state.authorities().filter(active).cloned().collect();
    if active.is_empty() {
        return refuse(Reason::PreconditionFailed, "all active authorities are already being rotated");
    }
    ctx.audit_count("authorities", active.len() as u64);
    for authority in active {
        ctx.state.put_authority(Authority { rotation_requested: Some(ctx.now.wall), ..authority });
    }
    Ok(Reply::Done)
}

/// Stops the matching authorities from signing. Those that were never activated leave the bundle immediately.
pub(crate) fn deactivate(
    ctx: &mut ApplyContext<'_>,
    matches: impl Fn(&Authority) -> bool,
    reason: DeactivationReason,
) -> Result<(), Refusal> {
    let affected: Vec<_> = ctx.state.authorities().filter(|authority| matches(authority)).cloned().collect();
    // This includes retired authorities, whose keys can still be on the node's disk.
    let compromised = affected.iter().filter(|_| reason == DeactivationReason::Compromised);
    let compromised: Vec<_> = compromised.map(|authority| authority.key).collect();
    for mut authority in affected {
        let step = match (authority.state, reason) {
            (AuthorityState::Generated | AuthorityState::Published, _) => Step::Retire,
            (AuthorityState::Active, DeactivationReason::Lost) => Step::Drain,
            (AuthorityState::Active | AuthorityState::Draining, DeactivationReason::Compromised) => Step::Taint,
            (AuthorityState::Draining, DeactivationReason::Lost)
            | (AuthorityState::Retired | AuthorityState::Tainted, _) => {
                continue;
            }
        };
        let was_in_bundle = authority.is_in_bundle();
        authority.advance(step, ctx.now, ctx.state.sequence_at(ctx.revision))?;
        // Agents learn of a taint through a new bundle sequence, even though the roots are unchanged.
        if authority.is_in_bundle() != was_in_bundle || step == Step::Taint {
            ctx.bump_bundle_revision();
        }
        ctx.state.put_authority(authority);
    }
    svid_root::follow_authorities(ctx, &compromised);
    Ok(())
}
