//! What a review of access needs besides decisions: whom and what to ask about, and all statements behind an answer.

use std::collections::BTreeSet;
use std::sync::Arc;

use types::{Action, NamespaceName, Principal, Role};

use super::{Authorizer, counts_for};
use crate::assumption::Assumption;
use crate::attributes::Attributes;
use crate::entities::{principal_party, resource_party};
use crate::policy_set::PolicySet;
use crate::request::Request;
use crate::rule::Rule;
use crate::schema::{Kind, Model};
use crate::{login_link, stack};

/// What the scopes of the statements say about one principal and resource.
#[derive(Default, Debug)]
pub struct Candidates {
    /// The actions that a role or a `permit` may allow.
    pub actions: BTreeSet<Action>,
    /// Whether any statement but a role's has both in its scope.
    pub has_policy: bool,
}

impl Authorizer {
    /// Returns an authorizer with the same policies that decides under `assumption`.
    #[must_use]
    pub fn assuming(&self, assumption: Assumption) -> Self {
        Self {
            trust_domain: self.trust_domain.clone(),
            path_prefixes: self.path_prefixes.clone(),
            assumption: Some(assumption),
            ..Self::new(Arc::clone(&self.cluster), self.namespace.clone())
        }
    }

    /// Returns the resource names of the principals, groups and namespaces that the scopes of the namespace's
    /// statements name as principals, and those of the cluster's if `with_cluster` is set.
    #[must_use]
    pub fn named_principals(&self, with_cluster: bool) -> BTreeSet<String> {
        let sets = self.namespace.iter().chain(with_cluster.then_some(&self.cluster));
        let entities = sets.flat_map(|set| set.rules()).filter_map(|rule| rule.principal.entity.as_ref());
        let names = entities.filter_map(|uid| {
            let prefix = match uid.kind {
                Kind::Operator => "operators/",
                Kind::User => "users/",
                Kind::Group => "groups/",
                Kind::Namespace => "namespaces/",
                Kind::Workload => "",
                _ => return None,
            };
            Some(format!("{prefix}{}", uid.id))
        });
        names.collect()
    }

    /// Returns whether a `permit` may let a workload of `namespace` do what the session of a login link may not.
    /// `can_act_as` tells which SPIFFE IDs and groups the workload can have. Conditions count as true.
    ///
    /// Only the policies of the authorizer's namespace are read, or the cluster's if it has none.
    #[must_use]
    pub fn exceeds_login_link(&self, namespace: &NamespaceName, can_act_as: impl Fn(&Principal) -> bool) -> bool {
        let set = self.namespace.as_ref().unwrap_or(&self.cluster);
        let (Ok(model), None) = (Model::get(), &set.failure) else { return true };
        let is_named = |name: &str| Principal::parse(name).is_some_and(|principal| can_act_as(&principal));
        set.rules().filter(|rule| !rule.is_forbid && rule.principal.admits(Kind::Workload)).any(|rule| {
            let actions = rule.actions.iter().filter(|action| login_link::exceeds_limits(**action));
            let is_privileged = actions.filter_map(|action| model.actions.get(action)).any(|declared| {
                declared.principals.contains(&Kind::Workload)
                    && declared.resources.iter().any(|kind| rule.resource.admits(*kind))
            });
            is_privileged
                && rule.principal.entity.as_ref().is_none_or(|uid| match uid.kind {
                    Kind::Workload => is_named(&uid.id),
                    Kind::Group => is_named(&format!("groups/{}", uid.id)),
                    Kind::Namespace => uid.id == namespace.as_str(),
                    // The session could grant such a role afterward. It cannot register a holder of any other role.
                    Kind::Role => Role::parse(&uid.id).is_none_or(login_link::allows_role),
                    _ => true,
                })
        })
    }

    /// Returns what may apply to the request's principal and resource. The request's action is ignored.
    #[must_use]
    pub fn candidates(&self, request: &Request) -> Candidates {
        let principal = principal_party(request, self.trust_domain.as_ref(), &self.path_prefixes);
        let Some((principal, model)) = principal.zip(Model::get().ok()) else { return Candidates::default() };
        let resource = resource_party(&request.resource);
        let is_declared = |action: &&Action| {
            model.actions.get(*action).is_some_and(|declared| {
                declared.principals.contains(&principal.uid.kind) && declared.resources.contains(&resource.uid.kind)
            })
        };
        let mut actions = BTreeSet::new();
        let mut has_policy = false;
        for rule in self.sets().flat_map(PolicySet::rules) {
            if rule.principal.matches(&principal) && rule.resource.matches(&resource) {
                has_policy |= !rule.id.starts_with("roles/");
                actions.extend(rule.actions.iter().filter(|_| !rule.is_forbid).filter(is_declared).copied());
            }
        }
        Candidates { actions, has_policy }
    }

    /// Returns the ID of every statement that matches the request, and whether it is a `forbid`.
    #[must_use]
    pub fn matching(&self, request: &Request) -> BTreeSet<(Arc<str>, bool)> {
        let Ok(parties) = self.parties(request) else { return BTreeSet::new() };
        let in_scope = self.sets_for(request).flat_map(|set| set.slice(&parties));
        let rules: Vec<Arc<Rule>> = in_scope.filter(|rule| counts_for(rule, &request.principal)).collect();
        let describe = |rule: &Rule| (Arc::clone(&rule.id), rule.is_forbid);
        if !rules.iter().any(|rule| rule.is_conditional) {
            return rules.iter().map(|rule| describe(rule)).collect();
        }
        let outcomes = stack::for_evaluation(|| self.outcomes(request, &rules, Attributes::for_action(parties.action)));
        let matched = outcomes.into_iter().flatten().filter(|(_, outcome)| *outcome == Ok(true));
        matched.map(|(rule, _)| describe(rule)).collect()
    }
}
