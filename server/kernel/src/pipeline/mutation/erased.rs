//! A mutation with its message types erased.

use std::marker::PhantomData;
use std::sync::Arc;

use futures::future::BoxFuture;
use prost::Message as _;
use state::{Command, Reply, State};
use types::{Action, Refusal};

use super::{Mutation, MutationContext, Prepared, encode_for_approval, login_link};
use crate::keystore::keyring::Keyring;
use crate::node::Node;
use crate::node::rate_limits::Cost;
use crate::node::unsealed::{ProposalError, StateView, UnsealedNode};
use crate::pipeline::access::Access;
use crate::pipeline::authn::{Caller, Credentials};
use crate::pipeline::target::Target;

/// A [`Mutation`] of any type. Its responses are encoded.
pub(in crate::pipeline) type AnyMutation = Box<dyn DynMutation>;

type Check<'a> = BoxFuture<'a, Result<(), Refusal>>;
type Preparation<'a> = BoxFuture<'a, Result<Prepared, ProposalError>>;
type StepPreparation<'a> = BoxFuture<'a, Result<Prepared, Refusal>>;

/// Trims the message and erases its type.
pub(in crate::pipeline) fn erase<F: 'static, M: Mutation<F>>(mut message: M) -> AnyMutation {
    message.trim();
    Box::new(Typed(message, PhantomData))
}

/// The methods of [`Mutation`] in a form that allows trait objects.
pub(in crate::pipeline) trait DynMutation: Send + Sync {
    fn action(&self) -> Action;
    fn clone_box(&self) -> AnyMutation;
    fn with_dry_run(&self) -> AnyMutation;
    fn encode(&self) -> Vec<u8>;
    fn encoded_len(&self) -> usize;
    fn encode_for_approval(&self) -> Vec<u8>;
    fn encode_for_idempotency(&self) -> Vec<u8>;
    fn caller(&self, keyring: &Keyring, state: &StateView, credentials: &Credentials) -> Result<Caller, Refusal>;
    fn confirm_caller<'a>(&'a self, node: &'a Node, unsealed: &'a UnsealedNode, caller: &'a mut Caller) -> Check<'a>;
    fn jwt(&self) -> Option<&str>;
    fn has_own_credential(&self) -> bool;
    fn request_id(&mut self) -> &mut String;
    fn validate_only(&self) -> bool;
    fn placeholder_prepared(&self) -> Option<Prepared>;
    fn target(&self, caller: &Caller) -> Result<Target, Refusal>;
    fn accesses(&self, state: &State, caller: &Caller, target: &Target) -> Vec<Access>;
    fn cost(&self, state: &State) -> Cost;
    fn redundant_response(&self, state: &State, caller: &Caller) -> Option<Vec<u8>>;
    fn revokes_without_role(&self, state: &State, caller: &Caller) -> bool;
    fn prepare<'a>(&'a self, node: &'a Arc<Node>, unsealed: &'a UnsealedNode, caller: &'a Caller) -> Preparation<'a>;
    fn prepare_step<'a>(&'a self, unsealed: &'a UnsealedNode, state: &'a State) -> StepPreparation<'a>;
    fn check_with_peers<'a>(&'a self, unsealed: &'a UnsealedNode, caller: &'a Caller) -> Check<'a>;
    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal>;
    fn response(&self, context: &MutationContext<'_>, reply: &Reply) -> Result<Vec<u8>, Refusal>;
}

impl Clone for AnyMutation {
    fn clone(&self) -> Self {
        self.clone_box()
    }
}

struct Typed<F, M>(M, PhantomData<fn() -> F>);

impl<F: 'static, M: Mutation<F>> DynMutation for Typed<F, M> {
    fn action(&self) -> Action {
        M::ACTION
    }

    fn clone_box(&self) -> AnyMutation {
        Box::new(Self(self.0.clone(), PhantomData))
    }

    fn with_dry_run(&self) -> AnyMutation {
        Box::new(Self(self.0.clone().with_dry_run(), PhantomData))
    }

    fn encode(&self) -> Vec<u8> {
        self.0.encode_to_vec()
    }

    fn encoded_len(&self) -> usize {
        self.0.encoded_len()
    }

    fn encode_for_approval(&self) -> Vec<u8> {
        encode_for_approval(self.0.clone())
    }

    fn encode_for_idempotency(&self) -> Vec<u8> {
        self.0.clone().without_dry_run().redacted().encode_to_vec()
    }

    fn caller(&self, keyring: &Keyring, state: &StateView, credentials: &Credentials) -> Result<Caller, Refusal> {
        self.0.caller_with_keyring(keyring, state, credentials)
    }

    fn confirm_caller<'a>(&'a self, node: &'a Node, unsealed: &'a UnsealedNode, caller: &'a mut Caller) -> Check<'a> {
        Box::pin(self.0.confirm_caller(node, unsealed, caller))
    }

    fn jwt(&self) -> Option<&str> {
        self.0.jwt()
    }

    fn has_own_credential(&self) -> bool {
        M::HAS_OWN_CREDENTIAL
    }

    fn request_id(&mut self) -> &mut String {
        self.0.request_id()
    }

    fn validate_only(&self) -> bool {
        self.0.validate_only()
    }

    fn placeholder_prepared(&self) -> Option<Prepared> {
        self.0.placeholder_prepared()
    }

    fn target(&self, caller: &Caller) -> Result<Target, Refusal> {
        self.0.target(caller)
    }

    fn accesses(&self, state: &State, caller: &Caller, target: &Target) -> Vec<Access> {
        self.0.accesses(state, caller, target)
    }

    fn cost(&self, state: &State) -> Cost {
        self.0.cost(state)
    }

    fn redundant_response(&self, state: &State, caller: &Caller) -> Option<Vec<u8>> {
        Some(self.0.redundant_response(state, caller)?.encode_to_vec())
    }

    fn revokes_without_role(&self, state: &State, caller: &Caller) -> bool {
        self.0.revokes_without_role(state, caller)
    }

    fn prepare<'a>(&'a self, node: &'a Arc<Node>, unsealed: &'a UnsealedNode, caller: &'a Caller) -> Preparation<'a> {
        Box::pin(self.0.prepare_for(node, unsealed, caller))
    }

    fn prepare_step<'a>(&'a self, unsealed: &'a UnsealedNode, state: &'a State) -> StepPreparation<'a> {
        Box::pin(self.0.prepare_step(unsealed, state))
    }

    fn check_with_peers<'a>(&'a self, unsealed: &'a UnsealedNode, caller: &'a Caller) -> Check<'a> {
        Box::pin(self.0.check_with_peers(unsealed, caller))
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let command = self.0.command(context)?;
        if context.caller.is_from_login_link() {
            login_link::check_command(context.state, context.policies, &command)?;
        }
        Ok(command)
    }

    fn response(&self, context: &MutationContext<'_>, reply: &Reply) -> Result<Vec<u8>, Refusal> {
        Ok(self.0.response(context, reply)?.encode_to_vec())
    }
}
