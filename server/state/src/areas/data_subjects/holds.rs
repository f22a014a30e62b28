//! Places and releases legal holds (`docs/spec/subjects.md` §4).

use types::{Action, HoldName, NamespaceName, Reason, Refusal, ResourceKind, SubjectHash};

use crate::areas::checks;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::description::{Actor, Description, Impact, Target};
use crate::limits::{HOLD_REASON_BYTES_MAX, HOLDS_MAX, HOLDS_PER_NAMESPACE_MAX};
use crate::model::{Hold, HoldCommand, Reply};
use crate::queries::page::{Page, namespace_range, page};
use crate::store::State;

pub(crate) fn describe(command: &HoldCommand) -> Description<'_> {
    let (action, namespace, name, impact) = match command {
        // A hold counts as a revocation: it takes away permission to erase, and must be accepted on a nearly full disk.
        HoldCommand::Create { namespace, name, .. } => (Action::CreateHold, namespace, name, Impact::REVOKES),
        HoldCommand::Delete { namespace, name } => (Action::DeleteHold, namespace, name, Impact::NONE),
    };
    let target = Target::named(format!("namespaces/{namespace}/holds/{name}")).in_namespace(namespace);
    Description::new(action, target, Actor::Caller, impact)
}

pub(crate) fn apply(ctx: &mut ApplyContext<'_>, command: &HoldCommand) -> HandlerResult {
    match command {
        HoldCommand::Create { namespace, name, subject, reason } => create(ctx, namespace, name, *subject, reason),
        HoldCommand::Delete { namespace, name } => delete(ctx, namespace, name),
    }
}

impl State {
    /// Returns a hold by name.
    #[must_use]
    pub fn hold(&self, namespace: &NamespaceName, name: &HoldName) -> Option<&Hold> {
        self.hold_table().get(&(namespace.clone(), name.clone()))
    }

    /// Returns a page of a namespace's holds after `after`, ordered by name.
    #[must_use]
    pub fn holds(
        &self,
        namespace: &NamespaceName,
        after: Option<&HoldName>,
        size: usize,
    ) -> Page<(&HoldName, &Hold), HoldName> {
        page(self.holds_after(namespace, after), size, |(name, _)| (*name).clone())
    }

    /// Returns the names of the holds that block a subject's erasure, including those on its whole namespace.
    #[must_use]
    pub fn holds_on(&self, namespace: &NamespaceName, subject: SubjectHash) -> Vec<&HoldName> {
        let holds = self.holds_after(namespace, None);
        holds.filter(|(_, hold)| hold.subject.is_none_or(|held| held == subject)).map(|(name, _)| name).collect()
    }

    /// Whether a namespace has a hold, which blocks its destruction.
    #[must_use]
    pub fn has_holds(&self, namespace: &NamespaceName) -> bool {
        self.holds_after(namespace, None).next().is_some()
    }

    fn holds_after<'a>(
        &'a self,
        namespace: &NamespaceName,
        after: Option<&HoldName>,
    ) -> impl Iterator<Item = (&'a HoldName, &'a Hold)> + use<'a> {
        let rows = self.hold_table().range(namespace_range(namespace, after, HoldName::parse));
        let namespace = namespace.clone();
        rows.take_while(move |((other, _), _)| *other == namespace).map(|((_, name), hold)| (name, hold))
    }
}

/// Checks that no hold covers the whole namespace, or a subject for which `is_affected` is true.
pub(crate) fn check_not_held(
    state: &State,
    namespace: &NamespaceName,
    is_affected: impl Fn(&SubjectHash) -> bool,
) -> Result<(), Refusal> {
    let blocking = state.holds_after(namespace, None).find(|(_, hold)| hold.subject.as_ref().is_none_or(&is_affected));
    let Some((name, hold)) = blocking else { return Ok(()) };
    let held =
        hold.subject.map_or_else(|| format!("namespace `{namespace}`"), |subject| format!("subject `{subject}`"));
    let message = format!(
        "{held} is under the legal hold `{name}`: once the hold has ended, an admin can release it with `chancery \
         privacy hold delete {name} --namespace {namespace}`"
    );
    refuse(Reason::LegalHold, message)
}

fn create(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    name: &HoldName,
    subject: Option<SubjectHash>,
    reason: &str,
) -> HandlerResult {
    ctx.state.find_namespace(namespace)?;
    ctx.state.check_not_destroyed(namespace)?;
    if reason.trim().is_empty() || reason.len() > HOLD_REASON_BYTES_MAX || reason.contains(char::is_control) {
        let message = format!("a hold needs a reason: one line of at most {HOLD_REASON_BYTES_MAX} bytes");
        return refuse(Reason::InvalidArgument, message);
    }
    if ctx.state.hold(namespace, name).is_some() {
        return refuse(Reason::AlreadyExists, format!("hold `{name}` already exists: choose another name"));
    }
    // A hold on a mistyped subject would protect nothing.
    if let Some(subject) = subject {
        ctx.state
            .subject_key(namespace, subject)?
            .ok_or_else(|| Refusal::not_found(ResourceKind::Subject, &subject))?;
    }
    checks::capacity("holds", ctx.state.hold_table().len(), HOLDS_MAX)?;
    check_share(ctx, namespace)?;
    let count = ctx.state.holds_after(namespace, None).count();
    checks::fair_share("holds", count, HOLDS_MAX.saturating_sub(ctx.state.hold_table().len()))?;
    if count >= HOLDS_PER_NAMESPACE_MAX {
        let message = format!(
            "namespace `{namespace}` has reached its limit of {HOLDS_PER_NAMESPACE_MAX} holds: replace some with one \
             hold on the whole namespace"
        );
        return refuse(Reason::LimitExceeded, message);
    }
    let actor = ctx.actor.clone();
    let created = ctx.now.wall;
    let revision = ctx.revision;
    let hold = Hold { subject, reason: reason.to_owned(), actor, created, revision };
    audit_hold(ctx, &hold);
    ctx.state.put_hold((namespace.clone(), name.clone()), hold);
    Ok(Reply::Done)
}

/// Under approval rules, a principal's holds count twice against itself, so that it gets only half of what the others
/// leave. Placing a hold needs no approval, but releasing one does.
fn check_share(ctx: &ApplyContext<'_>, namespace: &NamespaceName) -> Result<(), Refusal> {
    if ctx.state.approval_rules().is_none() {
        return Ok(());
    }
    let weight = |hold: &Hold| 1 + usize::from(hold.actor == *ctx.actor);
    let in_namespace: usize = ctx.state.holds_after(namespace, None).map(|(_, hold)| weight(hold)).sum();
    let in_cluster = || ctx.state.hold_table().iter().map(|(_, hold)| weight(hold)).sum::<usize>();
    if in_namespace >= HOLDS_PER_NAMESPACE_MAX
        || (ctx.state.hold_table().len() >= HOLDS_MAX / 2 && in_cluster() >= HOLDS_MAX)
    {
        let message = "you have used your share of the limit on holds: replace some with one hold on the whole \
                       namespace, or ask another admin to place this one";
        return refuse(Reason::LimitExceeded, message);
    }
    Ok(())
}

fn delete(ctx: &mut ApplyContext<'_>, namespace: &NamespaceName, name: &HoldName) -> HandlerResult {
    let hold = ctx.state.hold(namespace, name).cloned().ok_or_else(|| Refusal::not_found(ResourceKind::Hold, name))?;
    audit_hold(ctx, &hold);
    ctx.state.remove_hold(&(namespace.clone(), name.clone()));
    Ok(Reply::Done)
}

fn audit_hold(ctx: &mut ApplyContext<'_>, hold: &Hold) {
    ctx.audit_text("subject", &hold.subject.map_or_else(|| "all".to_owned(), SubjectHash::to_hex));
    ctx.audit_text("reason", &hold.reason);
}
