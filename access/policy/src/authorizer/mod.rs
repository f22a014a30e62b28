//! Decides requests by the built-in roles, the cluster's policies and one namespace's policies.

pub(crate) mod review;

use std::collections::BTreeSet;
use std::hash::Hash;
use std::sync::Arc;

use types::{AcmeAccountId, Action, PathPrefixes, Principal, TrustDomain};

use crate::assumption::Assumption;
use crate::attributes::Attributes;
use crate::cache::{Cache, Key};
use crate::decision::Decision;
use crate::entities::{Input, Outcome, Parties};
use crate::names::Pattern;
use crate::policy_set::PolicySet;
use crate::request::{Context, Request};
use crate::rule::Rule;
use crate::schema::canonical_action;
use crate::{roles, stack};

/// Decides requests. Its policies never change, so its caches are never out of date: new policies need a new
/// `Authorizer`.
pub struct Authorizer {
    /// Keyed by everything in a request except its context.
    slices: Cache<Arc<Slice>>,
    /// Keyed by the same, and by the context attributes that the slice reads.
    decisions: Cache<Decision>,
    cluster: Arc<PolicySet>,
    namespace: Option<Arc<PolicySet>>,
    trust_domain: Option<TrustDomain>,
    path_prefixes: PathPrefixes,
    /// Set only during an access review. Such an authorizer never decides a real request.
    assumption: Option<Assumption>,
}

/// The statements whose scope matches a principal, action and resource.
enum Slice {
    /// None of them has a condition, so the context does not matter.
    Decided(Decision),
    Conditional {
        rules: Vec<Arc<Rule>>,
        reads: Attributes,
    },
}

impl Authorizer {
    /// Creates an authorizer for these policies and the built-in roles.
    #[must_use]
    pub fn new(cluster: Arc<PolicySet>, namespace: Option<Arc<PolicySet>>) -> Self {
        Self {
            slices: Cache::new(),
            decisions: Cache::new(),
            cluster,
            namespace,
            trust_domain: None,
            path_prefixes: PathPrefixes::default(),
            assumption: None,
        }
    }

    /// Sets the cluster's trust domain, so that workloads of other trust domains are in no namespace. Without it, every
    /// workload counts as the cluster's own.
    #[must_use]
    pub fn with_trust_domain(self, trust_domain: TrustDomain) -> Self {
        Self { trust_domain: Some(trust_domain), slices: Cache::new(), decisions: Cache::new(), ..self }
    }

    /// Sets the cluster's path prefixes, so that the principals under them are in their namespaces.
    #[must_use]
    pub fn with_path_prefixes(self, path_prefixes: PathPrefixes) -> Self {
        Self { path_prefixes, slices: Cache::new(), decisions: Cache::new(), ..self }
    }

    /// Decides a request. A request that the schema does not declare, such as a node's, is never permitted.
    #[must_use]
    pub fn decide(&self, request: &Request) -> Decision {
        let mut key = scope_key(request);
        match &*self.slice(&key, request) {
            Slice::Decided(decision) => decision.clone(),
            Slice::Conditional { rules, reads } => {
                reads.write_key(&request.context, &mut key);
                self.decisions.get_or_insert(&key, || {
                    let decision = stack::for_evaluation(|| self.evaluate(request, rules, *reads));
                    // A decision shares its statement ID with the policy set, so it adds no heap memory.
                    (decision.unwrap_or_else(conversion_error), 0)
                })
            }
        }
    }

    /// Returns the denial of a statement that keeps the principal of a `CreateAcmeKey` request from getting the
    /// certificates in its settings, but would not stop an ACME account. The key would be a way around it.
    #[must_use]
    pub fn deny_delegation(&self, request: &Request) -> Option<Decision> {
        let own = Request { action: Action::CreateCertificate, ..request.clone() };
        let Context { now, settings, .. } = own.context.clone();
        let account = Request {
            principal: Principal::AcmeAccount(own.resource.namespace()?, AcmeAccountId([0; 16])),
            groups: BTreeSet::new(),
            roles: BTreeSet::new(),
            context: Context { now, settings, source_ip: own.context.source_ip, ..Context::default() },
            ..own.clone()
        };
        let denials = |request: &Request| -> Option<BTreeSet<Arc<str>>> {
            let parties = self.parties(request).ok()?;
            let rules: Vec<Arc<Rule>> = self.sets_for(request).flat_map(|set| set.slice(&parties)).collect();
            let outcomes = self.outcomes(request, &rules, Attributes::for_action(parties.action))?.into_iter();
            let denying = outcomes.filter(|(rule, outcome)| rule.is_forbid && *outcome != Ok(false));
            Some(denying.map(|(rule, _)| Arc::clone(&rule.id)).collect())
        };
        match stack::for_evaluation(|| denials(&own).zip(denials(&account))) {
            Some((own, account)) => {
                let policy = Arc::clone(own.difference(&account).next()?);
                Some(Decision::Forbid { policy, would_permit: true })
            }
            None => Some(conversion_error()),
        }
    }

    /// Decides a request by having Cedar evaluate every statement with the whole context. The result always equals that
    /// of [`Self::decide`], for which this is the reference, except that Cedar alone cannot decide wildcards.
    #[must_use]
    pub fn decide_uncached(&self, request: &Request) -> Decision {
        if request.context.settings.names.iter().any(|name| Pattern::parse(name).is_some()) {
            return self.decide(request);
        }
        let parties = match self.parties(request) {
            Ok(parties) => parties,
            Err(decision) => return decision,
        };
        let decision = stack::for_evaluation(|| {
            let input = Input::new(request, &parties, Attributes::for_action(parties.action), true)?;
            let mut outcomes: Vec<(&Rule, Outcome)> = Vec::new();
            for set in self.sets_for(request) {
                outcomes.extend(set.evaluate_all(&input)?);
            }
            Some(combine(outcomes.into_iter().filter(|(rule, _)| counts_for(rule, &request.principal))))
        });
        decision.unwrap_or_else(conversion_error)
    }

    /// Returns the names of the context attributes that the decision can depend on, given the request's principal,
    /// groups, roles, action and resource.
    #[must_use]
    pub fn context_read(&self, request: &Request) -> BTreeSet<&'static str> {
        match &*self.slice(&scope_key(request), request) {
            Slice::Decided(_) => BTreeSet::new(),
            Slice::Conditional { reads, .. } => reads.iter().map(|(_, name)| name).collect(),
        }
    }

    /// Estimates the work that the namespace's policies add to an uncached decision, in the unit of
    /// [`crate::limits::POLICY_REQUEST_WORK_MAX`].
    #[must_use]
    pub fn namespace_work(&self, request: &Request) -> usize {
        if self.namespace.is_none() {
            return 0;
        }
        match &*self.slice(&scope_key(request), request) {
            Slice::Decided(_) => 0,
            Slice::Conditional { rules, .. } => {
                let evaluated = rules.iter().filter(|rule| rule.is_conditional && rule.id.starts_with("namespaces/"));
                // A statement about names may be evaluated twice, and is then converted again.
                evaluated.map(|rule| if rule.names.is_empty() { rule.work } else { 4 * rule.work }).sum()
            }
        }
    }

    /// Returns whether any policy can read the context attribute with this name.
    #[must_use]
    pub fn reads(&self, attribute: &str) -> bool {
        let reads = self.sets().fold(Attributes::NONE, |reads, set| reads.union(set.reads));
        reads.iter().any(|(_, name)| name == attribute)
    }

    /// Iterates over the policy sets in the order of their statement IDs, roles first.
    fn sets(&self) -> impl Iterator<Item = &PolicySet> {
        [Some(&*roles::POLICIES), self.namespace.as_deref(), Some(&*self.cluster)].into_iter().flatten()
    }

    fn sets_for<'a>(&'a self, request: &'a Request) -> impl Iterator<Item = &'a PolicySet> {
        self.sets().filter(move |set| set.reaches(request))
    }

    /// Returns the request's principal, action and resource, or the decision if no statement needs to be evaluated.
    fn parties(&self, request: &Request) -> Result<Parties, Decision> {
        if let Some(failure) = self.sets_for(request).find_map(|set| set.failure.clone()) {
            return Err(failure);
        }
        Parties::new(request, self.trust_domain.as_ref(), &self.path_prefixes).ok_or(Decision::NoPermit)
    }

    fn slice(&self, key: &Key, request: &Request) -> Arc<Slice> {
        self.slices.get_or_insert(key, || {
            let slice = self.compute_slice(request);
            let rule_count = match &slice {
                Slice::Decided(_) => 0,
                Slice::Conditional { rules, .. } => rules.capacity(),
            };
            (Arc::new(slice), size_of::<Slice>() + rule_count * size_of::<Arc<Rule>>())
        })
    }

    fn compute_slice(&self, request: &Request) -> Slice {
        let parties = match self.parties(request) {
            Ok(parties) => parties,
            Err(decision) => return Slice::Decided(decision),
        };
        let in_scope = self.sets_for(request).flat_map(|set| set.slice(&parties));
        let rules: Vec<Arc<Rule>> = in_scope.filter(|rule| counts_for(rule, &request.principal)).collect();
        if !rules.iter().any(|rule| rule.is_conditional) {
            return Slice::Decided(combine(rules.iter().map(|rule| (&**rule, Ok(true)))));
        }
        let reads = rules.iter().fold(Attributes::NONE, |reads, rule| reads.union(rule.reads));
        Slice::Conditional { rules, reads: reads.intersection(Attributes::for_action(parties.action)) }
    }

    /// Returns `None` if the request cannot be converted for Cedar.
    fn evaluate(&self, request: &Request, rules: &[Arc<Rule>], reads: Attributes) -> Option<Decision> {
        Some(combine(self.outcomes(request, rules, reads)?.into_iter()))
    }

    /// Evaluates statements whose scope matches the request.
    ///
    /// A wildcard or template must not get around a statement about a name that it covers. Such a statement is evaluated
    /// again with those names added: a `forbid` matches if it does either time, and a `permit` if it does both times.
    fn outcomes<'a>(
        &self,
        request: &Request,
        rules: &'a [Arc<Rule>],
        reads: Attributes,
    ) -> Option<Vec<(&'a Rule, Outcome)>> {
        let parties = Parties::new(request, self.trust_domain.as_ref(), &self.path_prefixes)?;
        let with_tags = rules.iter().any(|rule| rule.reads_tags);
        let input = Input::new(request, &parties, reads, with_tags)?;
        let patterns: Vec<Pattern<'_>> =
            request.context.settings.names.iter().filter_map(|name| Pattern::parse(name)).collect();
        let is_covered = |host: &&String| patterns.iter().any(|pattern| pattern.covers(host));
        let outcome_of = |rule: &Rule, input: &Input| {
            if let Some(assumed) = self.assumption.as_ref().and_then(|assumption| assumption.outcome(rule, input)) {
                return Ok(assumed);
            }
            let mut outcome = Ok(!rule.is_conditional);
            if rule.is_conditional {
                input.evaluate(&rule.cedar, |_, result| outcome = result);
            }
            outcome
        };
        let mut outcomes = Vec::with_capacity(rules.len());
        for rule in rules {
            let mut outcome = outcome_of(rule, &input);
            if outcome == Ok(!rule.is_forbid) && rule.names.iter().any(|name| is_covered(&name)) {
                let mut expanded = request.clone();
                expanded.context.settings.names.extend(rule.names.iter().filter(is_covered).cloned());
                outcome = outcome_of(rule, &Input::new(&expanded, &parties, reads, with_tags)?);
            }
            outcomes.push((&**rule, outcome));
        }
        Some(outcomes)
    }
}

impl std::fmt::Debug for Authorizer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Authorizer")
            .field("cluster", &self.cluster)
            .field("namespace", &self.namespace)
            .finish_non_exhaustive()
    }
}

/// Returns a cache key of everything in the request except its context.
fn scope_key(request: &Request) -> Key {
    let Request { principal, groups, roles, action, resource, context: _ } = request;
    let mut key = Key::new();
    (principal, groups, roles, canonical_action(*action), resource).hash(&mut key);
    key
}

/// Returns whether a statement counts for a principal. Only the deliverer role can permit an agent anything.
fn counts_for(rule: &Rule, principal: &Principal) -> bool {
    rule.is_forbid || !matches!(principal, Principal::Agent(_)) || &*rule.id == "roles/deliverer"
}

/// Combines the outcomes of statements in ID order: the first error, else the first `forbid`, else the first `permit`.
/// Cedar alone would ignore a statement that fails, even a `forbid`.
fn combine<'a>(outcomes: impl Iterator<Item = (&'a Rule, Outcome)>) -> Decision {
    let mut forbid = None;
    let mut permit = None;
    for (rule, outcome) in outcomes {
        match outcome {
            Err(message) => return Decision::Error { policy: Arc::clone(&rule.id), message: message.into() },
            Ok(true) if rule.is_forbid => forbid = forbid.or(Some(&rule.id)),
            Ok(true) => permit = permit.or(Some(&rule.id)),
            Ok(false) => {}
        }
    }
    match (forbid, permit) {
        (Some(policy), _) => Decision::Forbid { policy: Arc::clone(policy), would_permit: permit.is_some() },
        (None, Some(policy)) => Decision::Permit(Arc::clone(policy)),
        (None, None) => Decision::NoPermit,
    }
}

fn conversion_error() -> Decision {
    Decision::Error { policy: "request".into(), message: "it cannot be represented in Cedar".into() }
}

#[cfg(test)]
mod tests;
