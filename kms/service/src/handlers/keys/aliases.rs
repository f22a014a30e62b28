//! The `KeyService` methods that manage key aliases. [`Target::resolve_key`] resolves an alias when a request uses one.

use audit::Detail;
use kernel::common::etag::check_etag;
use kernel::common::resource_name;
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::Mutation;
use kernel::pipeline::query::Query;
use kernel::pipeline::target::Target;
use kernel::pipeline::{mutation, query};
use kernel::request_fields;
use kernel::wire::filter::list_page;
use kernel::wire::page;
use proto::kms::v1 as wire;
use state::rows::Alias;
use state::{AliasCommand, Command, Reply, State};
use types::{AliasName, KeyName, NamespaceName, Refusal, ResourceKind};

use crate::{KmsFeature, wire as kms};

fn find_alias<'a>(state: &'a State, ns: &NamespaceName, alias: &AliasName) -> Result<&'a Alias, Refusal> {
    state.alias(ns, alias).ok_or_else(|| Refusal::not_found(ResourceKind::Alias, alias))
}

fn alias_response(state: &State, full_name: &str) -> Result<wire::Alias, Refusal> {
    let (ns, alias) = resource_name::alias(full_name)?;
    Ok(kms::alias(state, &ns, &alias, find_alias(state, &ns, &alias)?))
}

fn target(full_name: &str) -> Result<Target, Refusal> {
    resource_name::alias(full_name).map(|(ns, alias)| Target::Alias(ns, alias))
}

/// Parses the name of the key that an alias points to. The key must be in the alias's namespace, because the caller was
/// authorized only for that namespace.
fn parse_key_in_namespace(ns: &NamespaceName, full_name: &str) -> Result<KeyName, Refusal> {
    let (key_namespace, key) = resource_name::key(full_name)?;
    if key_namespace == *ns {
        return Ok(key);
    }
    let text =
        format!("`{full_name}` is in another namespace: an alias must point to a key under namespaces/{ns}/keys/");
    Err(Refusal::invalid(text))
}

impl Mutation<KmsFeature> for wire::CreateAliasRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        let ns = resource_name::namespace(&self.parent)?;
        Ok(Target::Alias(ns, AliasName::parse(&self.alias_id).map_err(resource_name::invalid_name)?))
    }

    fn command(&self, _context: &mutation::MutationContext<'_>) -> Result<Command, Refusal> {
        let namespace = resource_name::namespace(&self.parent)?;
        let name = AliasName::parse(&self.alias_id).map_err(resource_name::invalid_name)?;
        let key = parse_key_in_namespace(&namespace, &self.key)?;
        Ok(Command::Alias(AliasCommand::Create { namespace, name, key }))
    }

    fn response(&self, context: &mutation::MutationContext<'_>, _reply: &Reply) -> Result<wire::Alias, Refusal> {
        alias_response(context.state, &format!("{}/aliases/{}", self.parent, self.alias_id))
    }
}

impl Mutation<KmsFeature> for wire::UpdateAliasRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.name)
    }

    fn command(&self, context: &mutation::MutationContext<'_>) -> Result<Command, Refusal> {
        let (namespace, name) = resource_name::alias(&self.name)?;
        check_etag(context.state, &self.etag, find_alias(context.state, &namespace, &name)?.revision)?;
        let key = parse_key_in_namespace(&namespace, &self.key)?;
        Ok(Command::Alias(AliasCommand::Update { namespace, name, key }))
    }

    fn response(&self, context: &mutation::MutationContext<'_>, _reply: &Reply) -> Result<wire::Alias, Refusal> {
        alias_response(context.state, &self.name)
    }
}

impl Mutation<KmsFeature> for wire::DeleteAliasRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.name)
    }

    fn command(&self, context: &mutation::MutationContext<'_>) -> Result<Command, Refusal> {
        let (namespace, name) = resource_name::alias(&self.name)?;
        check_etag(context.state, &self.etag, find_alias(context.state, &namespace, &name)?.revision)?;
        Ok(Command::Alias(AliasCommand::Delete { namespace, name }))
    }
}

impl Query<KmsFeature> for wire::GetAliasRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.name)
    }

    async fn execute(self, context: &query::QueryContext<'_>) -> Result<(wire::Alias, Detail), Refusal> {
        let result = alias_response(&context.state, &self.name)?;
        let detail = Detail::new().text("key", &result.key);
        Ok((result, detail))
    }
}

impl Query<KmsFeature> for wire::ListAliasesRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::namespace(&self.parent).map(Target::Namespace)
    }

    async fn execute(self, context: &query::QueryContext<'_>) -> Result<(wire::ListAliasesResponse, Detail), Refusal> {
        let ns = resource_name::namespace(&self.parent)?;
        let after = page::parse_token(&self.page_token, |text| AliasName::parse(text).ok())?;
        let size = page::size(self.page_size)?;
        let result = list_page(&self.filter, "chancery.kms.v1.Alias", size, after, |after, size| {
            context.state.aliases(&ns, after, size).map(|(name, row)| kms::alias(&context.state, &ns, name, row))
        })?;
        let detail = Detail::new().count("items", result.items.len() as u64);
        Ok((wire::ListAliasesResponse { aliases: result.items, next_page_token: page::token(result.next) }, detail))
    }
}
