//! The `KeyService` methods that activate, destroy and restore keys and key versions.

use std::sync::Arc;

use proto::kms::v1 as wire;
use state::{Command, KeyCommand, Reply};
use types::{Action, Reason, Refusal};

use super::{check_key_etag, key_response, key_response_with_receipts, target};
use crate::common::resource_name;
use crate::node::Node;
use crate::node::key_activity;
use crate::node::unsealed::UnsealedNode;
use crate::pipeline::authn::Caller;
use crate::pipeline::mutation::{ExecuteError, Mutation, MutationContext, Prepared};
use crate::pipeline::target::Target;
use crate::services::macros::request_fields;

impl Mutation for wire::DestroyKeyRequest {
    const ACTION: Action = Action::DestroyKey;
    type Output = wire::Key;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.name)
    }

    async fn prepare(&self, _node: &Arc<Node>, unsealed: &UnsealedNode) -> Result<Prepared, ExecuteError> {
        if !self.force {
            key_activity::flush_all_nodes(unsealed).await;
        }
        Ok(Prepared::default())
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (namespace, name) = check_key_etag(context.state, &self.name, &self.etag)?;
        let version = (self.version != 0).then_some(self.version);
        Ok(Command::Key(KeyCommand::Destroy { namespace, name, version, urgent: self.erase_now, force: self.force }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Key, Refusal> {
        let (namespace, name) = resource_name::key(&self.name)?;
        key_response_with_receipts(context.state, &namespace, &name)
    }
}

impl Mutation for wire::RestoreKeyRequest {
    const ACTION: Action = Action::RestoreKey;
    type Output = wire::Key;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.name)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (namespace, name) = check_key_etag(context.state, &self.name, &self.etag)?;
        Ok(Command::Key(KeyCommand::Restore { namespace, name, version: (self.version != 0).then_some(self.version) }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Key, Refusal> {
        key_response(context.state, &self.name)
    }
}

impl Mutation for wire::ActivateKeyVersionRequest {
    const ACTION: Action = Action::ActivateKeyVersion;
    type Output = wire::Key;
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.name)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (namespace, name) = check_key_etag(context.state, &self.name, &self.etag)?;
        if self.version == 0 {
            return Err(Refusal::new(Reason::InvalidArgument, "`version` is missing: specify the version to activate"));
        }
        Ok(Command::Key(KeyCommand::ActivateVersion { namespace, name, version: self.version }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Key, Refusal> {
        key_response(context.state, &self.name)
    }
}
