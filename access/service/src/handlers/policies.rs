//! `PolicyService`: validates, stores and lists Cedar policies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use audit::Detail;
use kernel::common::etag::etag;
use kernel::common::resource_name;
use kernel::node::Node;
use kernel::node::policies::documents;
use kernel::node::unsealed::{ProposalError, StateView, UnsealedNode};
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext, Prepared};
use kernel::pipeline::query::{Query, QueryContext, trim};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::time::timestamp;
use policy::Document;
use proto::access::v1 as wire;
use state::{Command, PolicyCommand, Reply, State, rows};
use types::{IdentityProviderName, NamespaceName, PolicyName, Reason, Refusal, ResourceKind, Revision, Scope};

use super::policy_queue::POLICY_QUEUE;
use crate::AccessFeature;
use crate::limits::POLICY_SET_FILES_MAX;

/// Number of diagnostics that an error message quotes.
const DIAGNOSTICS_SHOWN: usize = 3;

impl Mutation<AccessFeature> for wire::ApplyPoliciesRequest {
    request_fields!(dry);

    fn trim(&mut self) {
        let Some(changes) = &mut self.changes else { return };
        trim(&mut changes.delete, POLICY_SET_FILES_MAX);
        changes.set = std::mem::take(&mut changes.set).into_iter().take(POLICY_SET_FILES_MAX + 1).collect();
    }

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        parse_parent(&self.parent).map(target)
    }

    async fn prepare(&self, _node: &Arc<Node>, unsealed: &UnsealedNode) -> Result<Prepared, ProposalError> {
        Ok(Prepared::new(validate(self, unsealed.fresh_state()).await?))
    }

    async fn prepare_step(&self, _unsealed: &UnsealedNode, state: &State) -> Result<Prepared, Refusal> {
        validate(self, std::future::ready(Ok(state))).await.map(Prepared::new)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let Change { namespace, set, delete } = Change::parse(self)?;
        check_user_names(context.state, &set)?;
        // A deletion is not validated, so a tenant's changes must not keep an admin from deleting its policies.
        let was_validated = !set.is_empty();
        let command =
            context.require_etag(&self.etag, Command::Policy(PolicyCommand::Apply { namespace, set, delete }))?;
        if was_validated && context.prepared.get() != Some(&context.state.resource_revision(&command)) {
            return Err(Refusal::new(Reason::Conflict, "the policies changed during validation: try again"));
        }
        Ok(command)
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::ApplyPoliciesResponse, Refusal> {
        Ok(wire::ApplyPoliciesResponse {
            revision: context.state.policy_revision(parse_parent(&self.parent)?.as_ref()),
        })
    }
}

impl Query<AccessFeature> for wire::ListPoliciesRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        parse_parent(&self.parent).map(target)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ListPoliciesResponse, Detail), Refusal> {
        let state: &State = &context.state;
        let namespace = context.target.containing_namespace();
        if let Some(name) = namespace {
            state.namespace(name).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, name))?;
        }
        let prefix = namespace.map(|name| format!("namespaces/{name}/")).unwrap_or_default();
        let to_wire = |(name, row): (&PolicyName, &rows::PolicyDocument)| wire::Policy {
            name: format!("{prefix}policies/{name}"),
            text: row.text.clone(),
            update_time: timestamp(row.updated),
            updated_by: row.updated_by.to_string(),
        };
        let row = state.policy_set(namespace);
        let policies: Vec<_> = row.into_iter().flat_map(|row| &row.documents).map(to_wire).collect();
        let detail = Detail::new().count("items", policies.len() as u64);
        let etag = etag(state, row.map_or(Revision::NONE, |row| row.revision));
        Ok((wire::ListPoliciesResponse { policies, revision: state.policy_revision(namespace), etag }, detail))
    }
}

/// Checks that new policies name users in the form in which they authenticate.
pub(super) fn check_user_names(state: &State, set: &BTreeMap<PolicyName, String>) -> Result<(), Refusal> {
    let documents: Vec<_> =
        set.iter().map(|(name, text)| Document { name: name.clone(), text: text.clone() }).collect();
    policy::check_user_names(&documents, &case_rules(state))
        .map_err(|error| Refusal::invalid(format!("invalid policy: {error}")))
}

/// Describes the first stored policy in one of the `scopes` that names a user in a form that cannot match if `provider`
/// ignores case.
pub(super) fn unmatched_user_name(
    state: &State,
    provider: &IdentityProviderName,
    scopes: impl Fn(&Scope) -> bool,
) -> Option<String> {
    let mut rules = case_rules(state);
    rules.insert(provider.as_str(), true);
    state.policy_sets().filter(|(scope, _)| scopes(scope)).find_map(|(scope, set)| {
        let error = policy::check_user_names(&documents(set), &rules).err()?;
        Some(format!("a policy of `{scope}` must be changed: {error}"))
    })
}

/// Returns whether each identity provider ignores the case of user names.
fn case_rules(state: &State) -> BTreeMap<&str, bool> {
    state.identity_providers().map(|(name, row)| (name.as_str(), row.config.lowercases_names())).collect()
}

/// The parsed form of an `ApplyPoliciesRequest`.
struct Change {
    namespace: Option<NamespaceName>,
    set: BTreeMap<PolicyName, String>,
    delete: BTreeSet<PolicyName>,
}

impl Change {
    fn parse(request: &wire::ApplyPoliciesRequest) -> Result<Self, Refusal> {
        let missing = || Refusal::invalid("`changes` is missing: list policies to set or delete");
        let wire::PolicyChanges { set, delete } = request.changes.as_ref().ok_or_else(missing)?;
        if set.len().max(delete.len()) > POLICY_SET_FILES_MAX {
            let text =
                format!("the cluster and each namespace can have at most {POLICY_SET_FILES_MAX} policies: merge some");
            return Err(Refusal::new(Reason::LimitExceeded, text));
        }
        let parse = |name: &String| PolicyName::parse(name).map_err(resource_name::invalid_name);
        Ok(Self {
            namespace: parse_parent(&request.parent)?,
            set: set
                .iter()
                .map(|(name, text)| parse(name).map(|name| (name, text.clone())))
                .collect::<Result<_, _>>()?,
            delete: delete.iter().map(parse).collect::<Result<_, _>>()?,
        })
    }

    /// Returns the policies that result from applying this change to `current`.
    fn result(self, current: Option<&rows::PolicySet>) -> Vec<Document> {
        let mut result = current.map(documents).unwrap_or_default();
        result.retain(|document| !self.set.contains_key(&document.name) && !self.delete.contains(&document.name));
        result.extend(self.set.into_iter().map(|(name, text)| Document { name, text }));
        result
    }
}

/// Validates the policies that the request would leave, and returns the revision of those that it changes.
///
/// Unchanged policies are included, because some limits apply to the whole set. A request that only deletes is not
/// validated, so that it works whatever the other policies contain.
async fn validate<S: std::ops::Deref<Target = State> + Send>(
    request: &wire::ApplyPoliciesRequest,
    read_state: impl Future<Output = Result<S, Refusal>> + Send,
) -> Result<Revision, Refusal> {
    let change = Change::parse(request)?;
    let namespace = change.namespace.clone();
    let changed = change.set.keys().cloned().collect::<BTreeSet<_>>();
    // An admin must be able to replace the cluster's policies, and to delete a tenant's, however busy the queue is.
    let must_wait = namespace.is_some() && !change.set.is_empty();
    let turn = if must_wait { Some(POLICY_QUEUE.wait(namespace.as_ref()).await) } else { None };
    let (documents, revision, prefixes) = {
        let state = read_state.await?;
        state.check_policy_change(namespace.as_ref(), &change.set, &change.delete)?;
        let current = state.policy_set(namespace.as_ref());
        let revision = current.map_or(Revision::NONE, |row| row.revision);
        if change.set.is_empty() {
            return Ok(revision);
        }
        (change.result(current), revision, state.path_prefixes().clone())
    };
    let task = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        policy::validate_change(namespace.as_ref(), &documents, Some(&prefixes), &|name| changed.contains(name))
    });
    let failed = |_| Refusal::new(Reason::Internal, "the validation of the policies failed unexpectedly");
    let Err(errors) = task.await.map_err(failed)? else { return Ok(revision) };
    let shown: Vec<String> = errors.iter().take(DIAGNOSTICS_SHOWN).map(ToString::to_string).collect();
    let text = format!("invalid policy: {}; `chancery policy validate` lists all errors", shown.join("; "));
    Err(Refusal::invalid(text))
}

/// Parses `cluster` or `namespaces/{ns}`.
fn parse_parent(parent: &str) -> Result<Option<NamespaceName>, Refusal> {
    match parent {
        "cluster" => Ok(None),
        "" => Err(Refusal::invalid("`parent` is missing: use `cluster` or `namespaces/NAME`")),
        parent => resource_name::namespace(parent).map(Some),
    }
}

fn target(namespace: Option<NamespaceName>) -> Target {
    namespace.map_or(Target::Cluster, Target::Namespace)
}
