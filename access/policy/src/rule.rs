//! One parsed statement, with its scope in a form that can be matched without Cedar.

use std::collections::BTreeSet;
use std::sync::Arc;

use cedar_policy::{
    ActionConstraint, Effect, EntityTypeName, EntityUid, Policy, PolicyId, PrincipalConstraint, ResourceConstraint,
};
use types::Action;

use crate::attributes::Attributes;
use crate::schema::{Kind, Model, Uid};
use crate::source::Outline;
use crate::stack;

/// A parsed statement. [`crate::Statement`] is its public description.
pub(crate) struct Rule {
    pub(crate) id: Arc<str>,
    pub(crate) is_forbid: bool,
    pub(crate) principal: Constraint,
    /// The actions in the scope, with groups expanded.
    pub(crate) actions: BTreeSet<Action>,
    pub(crate) resource: Constraint,
    /// Whether it has a `when` or `unless` clause. If not, its scope alone decides whether it matches.
    pub(crate) is_conditional: bool,
    pub(crate) reads: Attributes,
    pub(crate) reads_tags: bool,
    /// The hosts that it may compare with `context.settings.names`.
    pub(crate) names: Vec<String>,
    /// An estimate of the work to evaluate it, in tokens.
    pub(crate) work: usize,
    /// A set of only this statement, because Cedar evaluates and validates sets.
    pub(crate) cedar: cedar_policy::PolicySet,
}

/// The principal or resource part of a scope. The default matches everything.
#[derive(Default)]
pub(crate) struct Constraint {
    /// The type after `is`.
    kind: Option<Kind>,
    /// The entity after `==` or `in`.
    pub(crate) entity: Option<Uid>,
    /// True for `==`.
    is_exact: bool,
}

/// A request's principal or resource, and the entities that it is in.
pub(crate) struct Party {
    pub(crate) uid: Uid,
    pub(crate) parents: Vec<Uid>,
}

impl Rule {
    pub(crate) fn new(id: &str, policy: &Policy, outline: &Outline) -> Result<Self, String> {
        let model = Model::get()?;
        let principal = match policy.principal_constraint() {
            PrincipalConstraint::Any => Constraint::default(),
            PrincipalConstraint::Eq(uid) => Constraint::new(None, Some(&uid), true),
            PrincipalConstraint::In(uid) => Constraint::new(None, Some(&uid), false),
            PrincipalConstraint::Is(kind) => Constraint::new(Some(&kind), None, false),
            PrincipalConstraint::IsIn(kind, uid) => Constraint::new(Some(&kind), Some(&uid), false),
        };
        let resource = match policy.resource_constraint() {
            ResourceConstraint::Any => Constraint::default(),
            ResourceConstraint::Eq(uid) => Constraint::new(None, Some(&uid), true),
            ResourceConstraint::In(uid) => Constraint::new(None, Some(&uid), false),
            ResourceConstraint::Is(kind) => Constraint::new(Some(&kind), None, false),
            ResourceConstraint::IsIn(kind, uid) => Constraint::new(Some(&kind), Some(&uid), false),
        };
        let actions = match policy.action_constraint() {
            ActionConstraint::Any => model.actions.keys().copied().collect(),
            ActionConstraint::Eq(uid) => actions_named(model, &uid, false),
            ActionConstraint::In(uids) => uids.iter().flat_map(|uid| actions_named(model, uid, true)).collect(),
        };
        let cedar = cedar_policy::PolicySet::from_policies([policy.new_id(PolicyId::new(id))]);
        Ok(Self {
            id: id.into(),
            is_forbid: policy.effect() == Effect::Forbid,
            principal,
            actions,
            resource,
            is_conditional: policy.has_non_scope_constraint(),
            reads: outline.reads,
            reads_tags: outline.reads_tags,
            names: outline.names.clone(),
            // A pattern is matched against a value of the request, or against a literal that counts as tokens.
            work: outline.tokens + outline.pattern_bytes * (16 + outline.tokens / 4),
            cedar: cedar.map_err(|error| error.to_string())?,
        })
    }
}

impl Drop for Rule {
    fn drop(&mut self) {
        stack::drop_expressions(std::mem::take(&mut self.cedar));
    }
}

impl Constraint {
    fn new(kind: Option<&EntityTypeName>, entity: Option<&EntityUid>, is_exact: bool) -> Self {
        Self { kind: kind.map(Kind::of), entity: entity.map(Uid::of), is_exact }
    }

    /// Returns whether Cedar would find that `party` satisfies the constraint.
    pub(crate) fn matches(&self, party: &Party) -> bool {
        self.kind.is_none_or(|kind| kind == party.uid.kind)
            && self
                .entity
                .as_ref()
                .is_none_or(|uid| *uid == party.uid || (!self.is_exact && party.parents.contains(uid)))
    }

    /// Returns whether every entity satisfies the constraint.
    pub(crate) const fn is_any(&self) -> bool {
        self.kind.is_none() && self.entity.is_none()
    }

    /// Returns whether some entity of this type can satisfy the constraint.
    pub(crate) fn admits(&self, kind: Kind) -> bool {
        self.kind.is_none_or(|required| required == kind)
            && self
                .entity
                .as_ref()
                .is_none_or(|uid| uid.kind == kind || (!self.is_exact && kind.parents().contains(&uid.kind)))
    }
}

impl Party {
    /// Iterates over the entity and its parents.
    pub(crate) fn uids(&self) -> impl Iterator<Item = &Uid> {
        std::iter::once(&self.uid).chain(&self.parents)
    }
}

/// Returns the action that `uid` names, or the members of the group that it names if `expands_groups` is set.
fn actions_named(model: &Model, uid: &EntityUid, expands_groups: bool) -> BTreeSet<Action> {
    let uid = Uid::of(uid);
    match (uid.kind, model.groups.get(&uid.id)) {
        (Kind::Action, Some(members)) if expands_groups => members.clone(),
        (Kind::Action, _) => model.actions.keys().copied().filter(|action| action.name() == uid.id).collect(),
        _ => BTreeSet::new(),
    }
}
