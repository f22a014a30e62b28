//! Requests that change state. Each becomes one log entry, is executed by the leader, and is idempotent.

pub(super) mod erased;
pub(super) mod execution;
mod login_link;
pub mod plan;
mod stages;
mod turns;

use std::any::Any;
use std::future::ready;
use std::sync::Arc;

use state::{Command, Reply, State};
use types::{Action, Refusal, RequestId};

use crate::common::clock;
use crate::common::etag::check_etag;
use crate::keystore::keyring::Keyring;
use crate::node::Node;
use crate::node::policies::PolicyCache;
use crate::node::rate_limits::Cost;
use crate::node::unsealed::{ProposalError, StateView, UnsealedNode};
use crate::pipeline::access::Access;
use crate::pipeline::authn::{Caller, Credentials, authenticate};
use crate::pipeline::context::{RequestContext, Response};
use crate::pipeline::request::ApiRequest;
use crate::pipeline::target::Target;

/// The inputs from which a mutation builds its command and its response. They do not change during the call.
#[derive(Debug)]
pub struct MutationContext<'a> {
    /// The state against which the request was authorized or, for the response, the state after the change.
    pub state: &'a State,
    /// The keys that wrap new key material.
    pub keyring: &'a Keyring,
    /// The authenticated caller.
    pub caller: &'a Caller,
    /// The ID that is the same in every retry of the request.
    pub request_id: RequestId,
    /// The result of [`Mutation::prepare`]. Empty for most requests, and for the response to a retry or a dry run.
    pub prepared: Prepared,
    policies: &'a PolicyCache,
}

impl MutationContext<'_> {
    /// Returns `command` if `etag` matches the resource that the command changes. `apply` repeats this check, because
    /// the resource's revision is also one of the proposal's preconditions.
    ///
    /// # Errors
    /// Fails like [`check_etag`].
    pub fn require_etag(&self, etag: &str, command: Command) -> Result<Command, Refusal> {
        check_etag(self.state, etag, self.state.resource_revision(&command))?;
        Ok(command)
    }
}

/// A mutation's own inputs to its command, which come from other nodes or are slow to generate.
#[derive(Clone, Debug, Default)]
pub struct Prepared(Option<Arc<dyn Any + Send + Sync>>);

impl Prepared {
    /// Wraps the inputs.
    pub fn new(inputs: impl Any + Send + Sync) -> Self {
        Self(Some(Arc::new(inputs)))
    }

    /// Returns the inputs, or `None` if nothing of this type was prepared.
    pub fn get<T: Any>(&self) -> Option<&T> {
        self.0.as_ref()?.downcast_ref()
    }
}

/// A request that changes state. `F` is the feature that handles it.
pub trait Mutation<F>:
    ApiRequest<Output: prost::Message + Default> + prost::Message + Default + Clone + 'static
{
    /// The action that is authorized and written to the audit record.
    const ACTION: Action = Action::of_rpc(Self::PATH);
    /// Whether [`Mutation::caller`] reads a credential from the message, other than [`Mutation::jwt`]. A request with a
    /// credential is rejected only after a linearizable read, which a client without one must not be able to cause.
    const HAS_OWN_CREDENTIAL: bool = false;

    /// Authenticates the caller. The default uses [`authenticate`].
    fn caller(&self, state: &StateView, credentials: &Credentials) -> Result<Caller, Refusal> {
        authenticate(state, credentials)
    }

    /// Authenticates a caller whose credential can be verified only with a secret of the cluster. The default uses
    /// [`Mutation::caller`].
    fn caller_with_keyring(
        &self,
        _keyring: &Keyring,
        state: &StateView,
        credentials: &Credentials,
    ) -> Result<Caller, Refusal> {
        self.caller(state, credentials)
    }

    /// Completes [`Mutation::caller`] for a credential that another service must confirm. Runs on the node that
    /// receives the request, and again on the leader.
    fn confirm_caller(
        &self,
        _node: &Node,
        _unsealed: &UnsealedNode,
        _caller: &mut Caller,
    ) -> impl Future<Output = Result<(), Refusal>> + Send {
        ready(Ok(()))
    }

    /// Returns the JWT in the message, if [`Mutation::caller`] verifies one. If its key is unknown, the identity
    /// provider's keys are fetched before the request is rejected.
    fn jwt(&self) -> Option<&str> {
        None
    }

    /// Truncates oversized lists, like [`Query::trim`](super::query::Query::trim).
    fn trim(&mut self) {}

    /// Returns the message's request ID field.
    fn request_id(&mut self) -> &mut String;

    /// Returns whether this is a dry run, which performs all checks and changes nothing (AIP-163).
    fn validate_only(&self) -> bool {
        false
    }

    /// Returns the same request with the dry run flag set, if it has one.
    #[must_use]
    fn with_dry_run(self) -> Self {
        self
    }

    /// Returns the same request with the dry run flag cleared.
    #[must_use]
    fn without_dry_run(self) -> Self {
        self
    }

    /// Returns the request as approvers see and sign it. Approvals are stored in the log, so secrets must be replaced
    /// here.
    #[must_use]
    fn redacted(self) -> Self {
        self
    }

    /// Returns a placeholder for the result of [`Mutation::prepare`], so that approvals can be checked before it runs.
    /// Implement this if `prepare` has side effects.
    fn placeholder_prepared(&self) -> Option<Prepared> {
        None
    }

    /// Returns the resource that the request acts on. The default is the cluster, on which policies permit an action
    /// only if its `on` in `actions.toml` lists `Cluster`.
    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    /// Returns the settings that the request would leave on its target, for policies to check. Malformed fields are left
    /// out, because [`Mutation::command`] rejects them.
    fn settings(&self, _state: &State) -> policy::Settings {
        policy::Settings::default()
    }

    /// Returns everything that the request needs permission for. There must be at least one.
    fn accesses(&self, state: &State, _caller: &Caller, target: &Target) -> Vec<Access> {
        vec![Access::new(Self::ACTION, target).with_settings(self.settings(state))]
    }

    /// Returns the work that the rate limits charge for if the request is authorized.
    fn cost(&self, _state: &State) -> Cost {
        Cost::default()
    }

    /// Returns the response if the request only repeats what the state already holds. Such a request gets no log entry.
    /// An agent's gets no audit record either, so it must be a report that neither grants nor reveals anything.
    fn redundant_response(&self, _state: &State, _caller: &Caller) -> Option<Self::Output> {
        None
    }

    /// Returns whether a caller that needs no role can use this request to invalidate the pending decisions of others.
    /// Such revocations take turns at the [`RevocationGate`](crate::node::revocation_gate::RevocationGate).
    ///
    /// This affects only their order. The command decides whether a change is fenced.
    fn revokes_without_role(&self, _state: &State, _caller: &Caller) -> bool {
        false
    }

    /// Gathers inputs from other nodes or generates slow key material. Runs once, after authorization and before the
    /// command is built.
    fn prepare(
        &self,
        _node: &Arc<Node>,
        _unsealed: &UnsealedNode,
    ) -> impl Future<Output = Result<Prepared, ProposalError>> + Send {
        ready(Ok(Prepared::default()))
    }

    /// Like [`Mutation::prepare`], for inputs that depend on the caller. The default uses that.
    fn prepare_for(
        &self,
        node: &Arc<Node>,
        unsealed: &UnsealedNode,
        _caller: &Caller,
    ) -> impl Future<Output = Result<Prepared, ProposalError>> + Send {
        self.prepare(node, unsealed)
    }

    /// Replaces [`Mutation::prepare`] when a plan is validated. `state` includes the plan's earlier steps, so nothing
    /// derived from it may be cached. A dry run must not generate slow keys, use the network or have side effects.
    fn prepare_step(
        &self,
        _unsealed: &UnsealedNode,
        _state: &State,
    ) -> impl Future<Output = Result<Prepared, Refusal>> + Send {
        ready(Ok(self.placeholder_prepared().unwrap_or_default()))
    }

    /// Performs a final check that depends on the caller and on other nodes. Runs once, before [`Mutation::prepare`].
    fn check_with_peers(
        &self,
        _unsealed: &UnsealedNode,
        _caller: &Caller,
    ) -> impl Future<Output = Result<(), Refusal>> + Send {
        ready(Ok(()))
    }

    /// Builds the command, generating IDs and wrapping key material. May be called again with a newer state.
    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal>;

    /// Builds the response from the state after the change. The default is for a response without fields.
    fn response(&self, _context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        Ok(Default::default())
    }
}

/// Runs a mutation through the request pipeline, for a front end or handler that has the decoded message.
///
/// # Errors
/// Returns the refusal of the stage that failed.
pub async fn serve<F: 'static, M: Mutation<F>>(
    node: &Arc<Node>,
    context: RequestContext,
    message: M,
) -> Result<Response<M::Output>, Refusal> {
    execution::serve(node, context, erased::erase(message)).await?.decode()
}

/// Generates a request ID if the caller sent none. Must run before forwarding, so that our own retries are idempotent.
pub fn ensure_request_id(id: &mut String) {
    if id.is_empty() {
        *id = generate_request_id(clock::wall()).to_string();
    }
}

/// Generates a UUIDv7 with the time `at`. `Uuid::now_v7` would keep using a wrong time after the clock is set back.
pub fn generate_request_id(at: types::Time) -> uuid::Uuid {
    uuid::Builder::from_unix_timestamp_millis(at.0, &crypto::entropy::array()).into_uuid()
}

/// Encodes a request as approvers sign it: redacted and without its request ID.
pub fn encode_for_approval<F, M: Mutation<F>>(mut message: M) -> Vec<u8> {
    message.request_id().clear();
    message.redacted().encode_to_vec()
}

/// Returns whether the caller holds the admin role, itself or through a group.
pub fn is_admin(context: &MutationContext<'_>) -> bool {
    let Caller { principal, authentication, .. } = context.caller;
    context.state.holds_admin(principal, &authentication.external_groups, clock::now(context.state))
}
