//! `EvaluationService`: decides hypothetical requests under the current policies and under proposed ones.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use audit::Detail;
use kernel::common::{clock, resource_name};
use kernel::node::policies::documents;
use kernel::node::rate_limits::Cost;
use kernel::node::unsealed::{StateView, UnsealedNode};
use kernel::pipeline::access::Access;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::authz;
use kernel::pipeline::query::{Query, QueryContext, trim};
use kernel::pipeline::target::Target;
use kernel::wire::time;
use policy::hypothetical::{self, Attribute};
use policy::{Authorizer, Decision, Document, PolicySet, Request, Resource};
use proto::access::v1 as wire;
use state::State;
use types::{Action, Authentication, GroupName, NamespaceName, PolicyName, Principal, Reason, Refusal, ResourceKind};

use super::policy_queue::POLICY_QUEUE;
use crate::AccessFeature;
use crate::limits::{ASSUMED_ATTRIBUTES_MAX, BATCH_ITEMS_MAX};

impl Query<AccessFeature> for wire::EvaluatePoliciesRequest {
    fn trim(&mut self) {
        trim(&mut self.requests, BATCH_ITEMS_MAX);
        for request in &mut self.requests {
            trim(&mut request.context, ASSUMED_ATTRIBUTES_MAX);
            trim(&mut request.groups, ASSUMED_ATTRIBUTES_MAX);
        }
    }

    fn cost(&self) -> Cost {
        Cost { batch_items: self.requests.len() as u64, ..Cost::default() }
    }

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        if self.parent == "cluster" {
            return Ok(Target::Cluster);
        }
        resource_name::namespace(&self.parent).map(Target::Namespace)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::EvaluatePoliciesResponse, Detail), Refusal> {
        let parent = context.target.containing_namespace().cloned();
        if let Some(namespace) = &parent {
            context.state.namespace(namespace).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, namespace))?;
        }
        if self.requests.len() > BATCH_ITEMS_MAX {
            let text = format!("a call can evaluate at most {BATCH_ITEMS_MAX} requests: split it into several calls");
            return Err(Refusal::new(Reason::LimitExceeded, text));
        }
        let detail = Detail::new().count("items", self.requests.len() as u64);
        let unsealed = context.node.unsealed()?;
        let state = context.state.clone();
        let failed = || Refusal::new(Reason::Internal, "the evaluation was interrupted");
        let turn = POLICY_QUEUE.wait(parent.as_ref()).await;
        let task = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            evaluate_all(&unsealed, &state, parent.as_ref(), self)
        });
        let evaluations = task.await.map_err(|_| failed())??;
        Ok((wire::EvaluatePoliciesResponse { evaluations }, detail))
    }
}

fn evaluate_all(
    unsealed: &UnsealedNode,
    state: &State,
    parent: Option<&NamespaceName>,
    call: wire::EvaluatePoliciesRequest,
) -> Result<Vec<wire::Evaluation>, Refusal> {
    let proposed_set = call.changes.map(|changes| compile_proposal(state, parent, changes)).transpose()?;
    let mut proposed_authorizers: BTreeMap<Option<NamespaceName>, Authorizer> = BTreeMap::new();
    let mut evaluations = Vec::new();
    for given in &call.requests {
        let (request, target) = build_request(state, parent, given)?;
        let is_within_reach = authz::is_within_reach(state, &request.principal, &Access::new(request.action, &target));
        // A namespace's admin does not see signals.
        let is_deactivated =
            parent.is_none() && state.signals_of(&request.principal, &Authentication::default()).is_deactivated;
        let decide = |authorizer: &Authorizer| {
            let mut result = decision(&if is_within_reach {
                authz::decide(authorizer, state, &request)
            } else {
                Decision::NoPermit
            });
            if is_deactivated {
                result.reason.push_str(
                    "; the user cannot authenticate: it is deactivated, or its identity provider is quarantined",
                );
            }
            result
        };
        let namespace = request.resource.namespace().filter(|name| state.namespace(name).is_some());
        let current = unsealed.policies.authorizer(state, namespace.as_ref());
        let mut context_read = current.context_read(&request);
        let proposed = proposed_set.as_ref().map(|set| {
            let authorizer: &Authorizer = proposed_authorizers
                .entry(namespace.clone())
                .or_insert_with(|| proposed_authorizer(state, parent, set, namespace.as_ref()));
            context_read.extend(authorizer.context_read(&request));
            decide(authorizer)
        });
        evaluations.push(wire::Evaluation {
            current: Some(decide(&current)),
            proposed,
            groups: request.groups.iter().map(ToString::to_string).collect(),
            roles: request.roles.iter().map(ToString::to_string).collect(),
            bindings: covering_bindings(state, parent, &request),
            context_read: context_read.into_iter().map(str::to_owned).collect(),
            context: visible_context(parent, given, &request),
            resource_missing: match &request.resource {
                Resource::Key { namespace, name, .. } => state.key(namespace, name).is_none(),
                Resource::Entry { namespace, name, .. } => state.entry(namespace, name).is_none(),
                _ => false,
            },
        });
    }
    Ok(evaluations)
}

/// Validates and compiles the policies that `parent` would have after `changes`.
fn compile_proposal(
    state: &State,
    parent: Option<&NamespaceName>,
    changes: wire::PolicyChanges,
) -> Result<Arc<PolicySet>, Refusal> {
    let parse = |name: &str| PolicyName::parse(name).map_err(resource_name::invalid_name);
    let delete = changes.delete.iter().map(|name| parse(name)).collect::<Result<BTreeSet<_>, Refusal>>()?;
    let set = changes.set.into_iter().map(|(name, text)| parse(&name).map(|name| (name, text)));
    let set = set.collect::<Result<BTreeMap<_, _>, Refusal>>()?;
    state.check_policy_change(parent, &set, &delete)?;
    super::policies::check_user_names(state, &set)?;
    let mut proposal = stored_documents(state, parent);
    proposal.retain(|document| !set.contains_key(&document.name) && !delete.contains(&document.name));
    proposal.extend(set.clone().into_iter().map(|(name, text)| Document { name, text }));
    proposal.sort_by(|a, b| a.name.cmp(&b.name));
    policy::validate_change(parent, &proposal, Some(state.path_prefixes()), &|name| set.contains_key(name)).map_err(
        |errors| {
            let first = errors.first().map(ToString::to_string).unwrap_or_default();
            Refusal::invalid(format!("the proposed policies are invalid: {first}"))
        },
    )?;
    Ok(Arc::new(PolicySet::compile(parent, &proposal)))
}

fn stored_documents(state: &State, parent: Option<&NamespaceName>) -> Vec<Document> {
    state.policy_set(parent).map(documents).unwrap_or_default()
}

/// Returns the authorizer that `namespace` would have if `proposal` replaced the policies of `parent`.
fn proposed_authorizer(
    state: &State,
    parent: Option<&NamespaceName>,
    proposal: &Arc<PolicySet>,
    namespace: Option<&NamespaceName>,
) -> Authorizer {
    let set_of = |owner: Option<&NamespaceName>| {
        if owner == parent {
            Arc::clone(proposal)
        } else {
            Arc::new(PolicySet::compile(owner, &stored_documents(state, owner)))
        }
    };
    let authorizer = Authorizer::new(set_of(None), namespace.map(|name| set_of(Some(name))));
    let authorizer = authorizer.with_path_prefixes(state.path_prefixes().clone());
    match state.trust_domain() {
        Some(trust_domain) => authorizer.with_trust_domain(trust_domain.clone()),
        None => authorizer,
    }
}

/// Builds the request as the pipeline would, and then replaces what the caller wants to assume.
fn build_request(
    state: &State,
    parent: Option<&NamespaceName>,
    given: &wire::HypotheticalRequest,
) -> Result<(Request, Target), Refusal> {
    let (principal, action, resource) =
        hypothetical::parse(&given.principal, &given.action, &given.resource).map_err(Refusal::invalid)?;
    let principal = state.canonical_principal(principal);
    let resource = resource.with_owner(state.path_prefixes());
    if let Some(namespace) = parent
        && resource.namespace().as_ref() != Some(namespace)
    {
        return Err(Refusal::invalid(format!(
            "`{}` is not in namespace `{namespace}`: change the parent",
            given.resource
        )));
    }
    if let Resource::Service(id, _) = &resource
        && Some(id.trust_domain()) != state.trust_domain()
    {
        return Err(Refusal::invalid(format!("`{id}` is in another trust domain: name a service of this cluster")));
    }
    if let Resource::Service(id, None) = &resource {
        return Err(Refusal::invalid(format!(
            "no namespace owns `{id}`: name a service under /ns/ or under a path prefix"
        )));
    }
    if given.groups.len() > ASSUMED_ATTRIBUTES_MAX {
        return Err(Refusal::invalid(format!("a request can assume at most {ASSUMED_ATTRIBUTES_MAX} groups")));
    }
    let target = match &resource {
        Resource::Key { namespace, name, .. } => Target::Key(namespace.clone(), name.clone()),
        Resource::Entry { namespace, name, .. } => Target::Entry(namespace.clone(), name.clone()),
        Resource::Alias(namespace, name) => Target::Alias(namespace.clone(), name.clone()),
        other => other.namespace().map_or(Target::Cluster, Target::Namespace),
    };
    let now = given.time.as_ref().map_or_else(|| Ok(clock::now(state).wall), |given| time::time("time", given))?;
    let context = hypothetical::default_context(&principal, action, now);
    let authentication = Authentication { kind: context.credential, ..Authentication::default() };
    // Look up the resource as GetKey would. A replayed CreateKey then sees the labels of the key that it created.
    let mut request = authz::request(state, &principal, &authentication, Action::GetKey, &target, context);
    request.action = action;
    let assumed: Vec<Attribute> = given.context.iter().map(|pair| (pair.name.clone(), pair.value.clone())).collect();
    hypothetical::assume(&mut request.context, action, &assumed).map_err(Refusal::invalid)?;
    hypothetical::complete_labels(&mut request);
    if !given.algorithm.is_empty() {
        let name = format!("ALGORITHM_{}", given.algorithm.to_uppercase().replace('-', "_"));
        match (&mut request.resource, proto::kms::v1::Algorithm::from_str_name(&name)) {
            (Resource::Key { algorithm, .. }, Some(_)) => *algorithm = given.algorithm.to_lowercase().replace('_', "-"),
            _ => {
                return Err(Refusal::invalid("`algorithm` applies only to a key, and needs a name such as `ed25519`"));
            }
        }
    }
    if let Some(user) = &mut request.context.user {
        if let Principal::User(id) = state.canonical_principal(Principal::User(user.id.clone())) {
            user.id = id;
        }
        user.groups.extend(state.groups_of(&Principal::User(user.id.clone()), &BTreeSet::new()));
    }
    for group in &given.groups {
        let group = GroupName::parse(group).map_err(resource_name::invalid_name)?;
        request.groups.insert(group);
    }
    if matches!(resource, Resource::Service(..)) {
        // Agents decide traffic, and they know no roles.
        request.resource = resource;
        request.roles.clear();
    } else {
        let bindings = state.active_bindings(&principal, &request.groups, authz::moment_at(state, now));
        request.roles = policy::roles_on(&principal, bindings, &request.resource, &request.context.settings);
    }
    Ok((request, target))
}

/// Lists the bindings that give the request its roles. A namespace's admin sees only those of the namespace.
fn covering_bindings(state: &State, parent: Option<&NamespaceName>, request: &Request) -> Vec<wire::CoveringBinding> {
    let Request { principal, groups, roles, resource, context, .. } = request;
    let bindings = state.active_bindings(principal, groups, authz::moment_at(state, context.now)).into_iter();
    bindings
        .filter(|binding| parent.is_none() || binding.scope.namespace() == parent)
        .filter(|binding| !policy::roles_on(principal, [*binding], resource, &context.settings).is_disjoint(roles))
        .map(|binding| wire::CoveringBinding {
            principal: binding.principal.to_string(),
            role: binding.role.to_string(),
            scope: binding.scope.to_string(),
        })
        .collect()
}

/// Lists the request's context. A namespace's admin does not see the signals and posture that the cluster stores.
fn visible_context(
    parent: Option<&NamespaceName>,
    given: &wire::HypotheticalRequest,
    request: &Request,
) -> Vec<wire::ContextAttribute> {
    let is_stored = |name: &str| matches!(name, "risk" | "device_compliant") || name.starts_with("posture.");
    let is_visible =
        |name: &str| parent.is_none() || !is_stored(name) || given.context.iter().any(|pair| pair.name == name);
    let attributes = hypothetical::attributes(&request.context).into_iter();
    attributes
        .filter(|(name, _)| is_visible(name))
        .map(|(name, value)| wire::ContextAttribute { name, value })
        .collect()
}

fn decision(decision: &Decision) -> wire::PolicyDecision {
    wire::PolicyDecision {
        allowed: decision.is_allowed(),
        statement: decision.policy().unwrap_or_default().to_owned(),
        reason: decision.to_string(),
    }
}
