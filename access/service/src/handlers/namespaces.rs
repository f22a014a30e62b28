//! `NamespaceService`: manages namespaces, which isolate tenants.

use std::sync::Arc;

use audit::Detail;
use kernel::common::etag::check_etag;
use kernel::common::resource_name;
use kernel::node::Node;
use kernel::node::activity_flush::flush_all_nodes;
use kernel::node::unsealed::{ProposalError, StateView, UnsealedNode};
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext, Prepared};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::filter::list_page;
use kernel::wire::page;
use kernel::wire::time::parse_duration;
use proto::cluster::v1 as wire;
use state::{Command, NamespaceCommand, Reply, State};
use types::{KeyId, NamespaceName, Refusal, ResourceKind};

use crate::{AccessFeature, wire as cluster};

/// Parses a namespace name and checks that the namespace still matches the caller's etag.
fn check_namespace_etag(state: &State, full_name: &str, etag: &str) -> Result<NamespaceName, Refusal> {
    let name = resource_name::namespace(full_name)?;
    let row = state.namespace(&name).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, &name))?;
    check_etag(state, etag, row.settings_revision.unwrap_or_default())?;
    Ok(name)
}

fn namespace_response(state: &State, ns: &NamespaceName) -> Result<wire::Namespace, Refusal> {
    let row = state.namespace(ns).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, ns))?;
    Ok(cluster::namespace(state, ns, row))
}

/// Returns a namespace in wire form, with its destruction receipt if it has one.
fn namespace_response_with_receipt(state: &State, ns: &NamespaceName) -> Result<wire::Namespace, Refusal> {
    let receipt = state.receipt_of_namespace(ns).map(|receipt| kernel::wire::receipt::receipt(&receipt));
    Ok(wire::Namespace { receipt, ..namespace_response(state, ns)? })
}

impl Mutation<AccessFeature> for wire::CreateNamespaceRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        NamespaceName::parse(&self.namespace_id).map(Target::Namespace).map_err(resource_name::invalid_name)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let name = NamespaceName::parse(&self.namespace_id).map_err(resource_name::invalid_name)?;
        let settings =
            cluster::parse_namespace_settings(self.namespace.as_ref().unwrap_or(&wire::Namespace::default()))?;
        let kek_wrapped = context.keyring.generate_namespace_key(context.state.root_epoch(), &name)?;
        Ok(NamespaceCommand::Create { name, id: KeyId(crypto::entropy::array()), settings, kek_wrapped }.into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Namespace, Refusal> {
        let name = NamespaceName::parse(&self.namespace_id).map_err(resource_name::invalid_name)?;
        namespace_response(context.state, &name)
    }
}

/// Returns the name and the new values of the namespace to update.
fn parse_update(request: &wire::UpdateNamespaceRequest) -> Result<(NamespaceName, &wire::Namespace), Refusal> {
    let missing = || Refusal::invalid("`namespace` is missing");
    let namespace = request.namespace.as_ref().ok_or_else(missing)?;
    Ok((resource_name::namespace(&namespace.name)?, namespace))
}

impl Mutation<AccessFeature> for wire::UpdateNamespaceRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        parse_update(self).map(|(ns, _)| Target::Namespace(ns))
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (name, namespace) = parse_update(self)?;
        let row = context.state.namespace(&name).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, &name))?;
        check_etag(context.state, &namespace.etag, row.settings_revision.unwrap_or_default())?;
        let settings = cluster::apply_settings_update(self, &row.settings)?;
        Ok(NamespaceCommand::Update { name, settings }.into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Namespace, Refusal> {
        namespace_response(context.state, &parse_update(self)?.0)
    }
}

impl Mutation<AccessFeature> for wire::ReleaseNamespaceRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::namespace(&self.name).map(Target::Namespace)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let name = check_namespace_etag(context.state, &self.name, &self.etag)?;
        Ok(NamespaceCommand::Release { name }.into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Namespace, Refusal> {
        namespace_response(context.state, &resource_name::namespace(&self.name)?)
    }
}

impl Mutation<AccessFeature> for wire::DestroyNamespaceRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::namespace(&self.name).map(Target::Namespace)
    }

    async fn prepare(&self, node: &Arc<Node>, unsealed: &UnsealedNode) -> Result<Prepared, ProposalError> {
        if !self.force {
            flush_all_nodes(node, unsealed).await;
        }
        Ok(Prepared::default())
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let name = check_namespace_etag(context.state, &self.name, &self.etag)?;
        let waiting_period =
            self.waiting_period.as_ref().map(|period| parse_duration("waiting_period", period)).transpose()?;
        Ok(NamespaceCommand::Destroy { name, waiting_period, urgent: self.erase_now, force: self.force }.into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Namespace, Refusal> {
        namespace_response_with_receipt(context.state, &resource_name::namespace(&self.name)?)
    }
}

impl Mutation<AccessFeature> for wire::RestoreNamespaceRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::namespace(&self.name).map(Target::Namespace)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let name = check_namespace_etag(context.state, &self.name, &self.etag)?;
        Ok(NamespaceCommand::Restore { name }.into())
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Namespace, Refusal> {
        namespace_response(context.state, &resource_name::namespace(&self.name)?)
    }
}

impl Query<AccessFeature> for wire::GetNamespaceRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::namespace(&self.name).map(Target::Namespace)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::Namespace, Detail), Refusal> {
        let mut response = namespace_response_with_receipt(&context.state, &resource_name::namespace(&self.name)?)?;
        if let Some(receipt) = &mut response.receipt {
            context.unsealed.add_destination_copies(&context.state, receipt);
        }
        Ok((response, Detail::new()))
    }
}

impl Query<AccessFeature> for wire::ListNamespacesRequest {
    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let after = page::parse_token(&self.page_token, |text| NamespaceName::parse(text).ok())?;
        let size = page::size(self.page_size)?;
        let page = list_page(&self.filter, "chancery.cluster.v1.Namespace", size, after, |after, size| {
            context.state.namespaces_after(after, size).map(|(ns, row)| cluster::namespace(&context.state, ns, row))
        })?;
        let detail = Detail::new().count("items", page.items.len() as u64);
        Ok((wire::ListNamespacesResponse { namespaces: page.items, next_page_token: page::token(page.next) }, detail))
    }
}
