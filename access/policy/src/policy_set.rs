//! The parsed policies of the cluster or of one namespace, indexed by scope.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use types::{Action, NamespaceName, Role};

use crate::attributes::Attributes;
use crate::decision::Decision;
use crate::document::{self, Document};
use crate::entities::{Input, Outcome, Parties};
use crate::request::Request;
use crate::rule::Rule;
use crate::schema::Uid;
use crate::{source, stack};

/// The actions on a namespace that its own policies cannot affect.
pub(crate) const NAMESPACE_LIFECYCLE: &[Action] = &[
    Action::CreateNamespace,
    Action::UpdateNamespace,
    Action::ReleaseNamespace,
    Action::DestroyNamespace,
    Action::RestoreNamespace,
];

/// The actions with which an admin investigates and stops a tenant. A namespace's policies cannot deny them to an
/// admin.
const INCIDENT_RESPONSE: &[Action] = &[
    Action::ListAccess,
    Action::RevokeRole,
    Action::QuarantineIdentity,
    Action::RevokeSvids,
    Action::DisableKey,
    Action::CreateHold,
    Action::ListHolds,
    Action::SearchRecords,
    Action::TailRecords,
    Action::ListFindings,
    Action::GetFinding,
];

/// The lists that manifests are compared with. A namespace's policies cannot deny them to an admin or a deployer, or
/// one tenant could stop every export and `chancery apply`.
const CONFIGURATION_LISTS: &[Action] = &[
    Action::GetNamespace,
    Action::ListBindings,
    Action::ListPolicies,
    Action::ListKeys,
    Action::ListAliases,
    Action::ListEntries,
    Action::ListCertificateProfiles,
];

/// The parsed policies of the cluster or of one namespace.
#[derive(Default)]
pub struct PolicySet {
    /// All `permit` and all `forbid` statements, for evaluation without slicing. Declared before `rules`, so that the
    /// rules drop the shared expressions, with enough stack.
    unsliced: OnceLock<Option<[cedar_policy::PolicySet; 2]>>,
    namespace: Option<NamespaceName>,
    /// Ordered by ID.
    rules: Vec<Arc<Rule>>,
    /// Positions in `rules`. Each rule is in only one of the three indexes.
    by_principal: BTreeMap<Uid, Vec<usize>>,
    by_resource: BTreeMap<Uid, Vec<usize>>,
    by_action: BTreeMap<Action, Vec<usize>>,
    /// The context attributes that any rule reads.
    pub(crate) reads: Attributes,
    /// If the policies cannot be evaluated, the decision for every request that they could affect.
    pub(crate) failure: Option<Decision>,
}

impl PolicySet {
    /// Parses the policies of `namespace`, or of the cluster, without validating them. If they do not parse, or a
    /// `forbid` has a name that the schema lacks, the set denies every request that it could apply to. A `permit` with
    /// such a name has no effect.
    #[must_use]
    pub fn compile(namespace: Option<&NamespaceName>, documents: &[Document]) -> Self {
        let set = match document::parse_all(namespace, documents) {
            Ok(parsed) => {
                let (known, unknown): (Vec<_>, Vec<_>) =
                    parsed.into_iter().partition(|(_, outline, _)| outline.unknown_name.is_none());
                match unknown.iter().find(|(_, _, rule)| rule.is_forbid) {
                    Some((_, _, rule)) => Self::failed(&rule.id),
                    None => Self::index(known.into_iter().map(|(_, _, rule)| rule)),
                }
            }
            Err(errors) => {
                let name = errors.first().map(|error| document::resource_name(namespace, &error.policy));
                Self::failed(&name.unwrap_or_default())
            }
        };
        Self { namespace: namespace.cloned(), ..set }
    }

    /// Parses the policies of the built-in roles.
    pub(crate) fn shipped(text: &str) -> Self {
        match source::outline(text).map(|outlines| stack::for_parsing(|| document::parse(text, outlines, "roles/"))) {
            Ok(Ok(parsed)) => Self::index(parsed.into_iter().map(|(_, rule)| rule)),
            _ => Self::failed("roles"),
        }
    }

    /// Returns whether these policies may affect the request. This is the boundary of a namespace's policies.
    pub(crate) fn reaches(&self, request: &Request) -> bool {
        let is_for =
            |role: Role, actions: &[Action]| request.roles.contains(&role) && actions.contains(&request.action);
        let is_exempt = NAMESPACE_LIFECYCLE.contains(&request.action)
            || is_for(Role::Admin, INCIDENT_RESPONSE)
            || is_for(Role::Admin, CONFIGURATION_LISTS)
            || is_for(Role::Deployer, CONFIGURATION_LISTS);
        self.namespace.is_none() || (self.namespace == request.resource.namespace() && !is_exempt)
    }

    pub(crate) fn rules(&self) -> impl Iterator<Item = &Rule> {
        self.rules.iter().map(Arc::as_ref)
    }

    pub(crate) fn rule(&self, id: &str) -> Option<&Rule> {
        let position = self.rules.binary_search_by(|rule| str::cmp(&rule.id, id)).ok()?;
        self.rules.get(position).map(Arc::as_ref)
    }

    /// Returns the rules whose scope matches, in ID order. Cedar evaluates the scope first and without errors, so no
    /// other rule can match or fail.
    pub(crate) fn slice(&self, parties: &Parties) -> Vec<Arc<Rule>> {
        let Parties { principal, action, resource } = parties;
        let by_principal = principal.uids().filter_map(|uid| self.by_principal.get(uid));
        let by_resource = resource.uids().filter_map(|uid| self.by_resource.get(uid));
        let lists = by_principal.chain(by_resource).chain(self.by_action.get(action));
        let mut positions: Vec<usize> = lists.flatten().copied().collect();
        positions.sort_unstable();
        let candidates = positions.into_iter().filter_map(|position| self.rules.get(position));
        candidates
            .filter(|rule| {
                rule.actions.contains(action) && rule.principal.matches(principal) && rule.resource.matches(resource)
            })
            .cloned()
            .collect()
    }

    /// Has Cedar evaluate every rule, and returns those that match or fail, in ID order.
    pub(crate) fn evaluate_all(&self, input: &Input) -> Option<Vec<(&Rule, Outcome)>> {
        // Cedar does not report the matching permits of a request that it forbids, so evaluate the two separately.
        let with_effect = |is_forbid: bool| {
            let rules = self.rules.iter().filter(|rule| rule.is_forbid == is_forbid);
            cedar_policy::PolicySet::from_policies(rules.flat_map(|rule| rule.cedar.policies()).cloned()).ok()
        };
        let sets = self.unsliced.get_or_init(|| Some([with_effect(false)?, with_effect(true)?])).as_ref()?;
        let mut outcomes = Vec::new();
        for policies in sets.iter().filter(|policies| !policies.is_empty()) {
            input.evaluate(policies, |id, outcome| outcomes.push(self.rule(id).map(|rule| (rule, outcome))));
        }
        let mut outcomes: Vec<(&Rule, Outcome)> = outcomes.into_iter().collect::<Option<_>>()?;
        outcomes.sort_by(|(a, _), (b, _)| a.id.cmp(&b.id));
        Some(outcomes)
    }

    fn failed(policy: &str) -> Self {
        let message = "the policy is invalid, and `chancery policy list` says why".into();
        Self { failure: Some(Decision::Error { policy: policy.into(), message }), ..Self::default() }
    }

    fn index(rules: impl Iterator<Item = Rule>) -> Self {
        let mut rules: Vec<Arc<Rule>> = rules.map(Arc::new).collect();
        rules.sort_by(|a, b| a.id.cmp(&b.id));
        let mut uses = BTreeMap::<&Uid, usize>::new();
        for uid in rules.iter().flat_map(|rule| [&rule.principal.entity, &rule.resource.entity]).flatten() {
            *uses.entry(uid).or_default() += 1;
        }
        let mut set = Self::default();
        for (position, rule) in rules.iter().enumerate() {
            set.reads = set.reads.union(rule.reads);
            // Index the rule by whichever of its two entities fewer rules name.
            match (&rule.principal.entity, &rule.resource.entity) {
                (Some(principal), resource)
                    if resource.as_ref().is_none_or(|resource| uses.get(principal) <= uses.get(resource)) =>
                {
                    set.by_principal.entry(principal.clone()).or_default().push(position);
                }
                (_, Some(resource)) => set.by_resource.entry(resource.clone()).or_default().push(position),
                (_, None) => {
                    for action in &rule.actions {
                        set.by_action.entry(*action).or_default().push(position);
                    }
                }
            }
        }
        Self { rules, ..set }
    }
}

impl std::fmt::Debug for PolicySet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PolicySet")
            .field("namespace", &self.namespace)
            .field("statements", &self.rules.len())
            .field("failure", &self.failure)
            .finish_non_exhaustive()
    }
}
