//! The `KeyService` methods that activate, destroy and restore keys and key versions.

use std::sync::Arc;

use kernel::common::resource_name;
use kernel::node::Node;
use kernel::node::activity_flush::flush_all_nodes;
use kernel::node::unsealed::{ProposalError, UnsealedNode};
use kernel::pipeline::access::Access;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext, Prepared};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use proto::kms::v1 as wire;
use state::{Command, KeyCommand, Reply, State};
use types::{Action, Refusal};

use super::{check_key_etag, key_response, key_response_with_receipts, target};
use crate::KmsFeature;

impl Mutation<KmsFeature> for wire::DestroyKeyRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.name)
    }

    fn accesses(&self, _state: &State, _caller: &Caller, target: &Target) -> Vec<Access> {
        let actions = [Self::ACTION].into_iter().chain(self.disable.then_some(Action::DisableKey));
        actions.map(|action| Access::new(action, target)).collect()
    }

    async fn prepare(&self, node: &Arc<Node>, unsealed: &UnsealedNode) -> Result<Prepared, ProposalError> {
        if !self.force {
            flush_all_nodes(node, unsealed).await;
        }
        Ok(Prepared::default())
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (namespace, name) = check_key_etag(context.state, &self.name, &self.etag)?;
        let version = (self.version != 0).then_some(self.version);
        if self.disable {
            if !self.force || self.erase_now || version.is_some() {
                let text = "`disable` needs `force`, and is not allowed with `version` or `erase_now`";
                return Err(Refusal::invalid(text));
            }
            return Ok(Command::Key(KeyCommand::DisableAndDestroy { namespace, name }));
        }
        Ok(Command::Key(KeyCommand::Destroy { namespace, name, version, urgent: self.erase_now, force: self.force }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Key, Refusal> {
        let (namespace, name) = resource_name::key(&self.name)?;
        key_response_with_receipts(context.state, &namespace, &name)
    }
}

impl Mutation<KmsFeature> for wire::RestoreKeyRequest {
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

impl Mutation<KmsFeature> for wire::ActivateKeyVersionRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.name)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (namespace, name) = check_key_etag(context.state, &self.name, &self.etag)?;
        if self.version == 0 {
            return Err(Refusal::invalid("`version` is missing: specify the version to activate"));
        }
        Ok(Command::Key(KeyCommand::ActivateVersion { namespace, name, version: self.version }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Key, Refusal> {
        key_response(context.state, &self.name)
    }
}
