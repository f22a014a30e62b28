//! The `AcmeService` methods with which admins manage ACME keys and accounts.

use audit::Detail;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ca::DnsName;
use ca::acme::{AcmePath, Resource};
use kernel::common::clock;
use kernel::common::resource_name;
use kernel::node::unsealed::StateView;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{Query, QueryContext, trim};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::filter::list_page;
use kernel::wire::{page, time};
use proto::ca::v1 as wire;
use state::rows::{AcmeKey, AcmeKeySettings};
use state::{AcmeCommand, Command, Reply, State};
use types::{AcmeAccountId, AcmeKeyId, NamespaceName, Refusal, ResourceKind};

use super::{certificate_settings, derive_id, key_secret, resources};
use crate::CaFeature;
use crate::limits::{ACME_KEY_SUFFIXES_MAX, ACME_KEY_TTL_DEFAULT};

impl Mutation<CaFeature> for wire::CreateAcmeKeyRequest {
    request_fields!(dry);

    fn trim(&mut self) {
        trim(&mut self.dns_suffixes, ACME_KEY_SUFFIXES_MAX);
    }

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::certificate_profile(&self.profile).map(|(namespace, _)| Target::Namespace(namespace))
    }

    /// Describes the certificates that the key's accounts could order. No statement reads this for `CreateAcmeKey`, but
    /// the caller must not be forbidden those certificates while the accounts are not.
    fn settings(&self, state: &State) -> policy::Settings {
        let Ok((namespace, profile)) = resource_name::certificate_profile(&self.profile) else {
            return policy::Settings::default();
        };
        let spec = state.certificate_profile(&namespace, &profile).map(|row| row.spec.clone()).unwrap_or_default();
        let own = parse_suffixes(self).unwrap_or_default();
        let suffixes = if own.is_empty() { &spec.dns_suffixes } else { &own };
        let wildcards = suffixes.iter().filter(|_| spec.allow_wildcards).map(|suffix| format!("*.{suffix}"));
        let names = suffixes.iter().flat_map(|suffix| [suffix.to_string(), format!("{{name}}.{suffix}")]);
        // Only a key without suffixes can order addresses. This template covers every address, and every name too.
        let addresses = (own.is_empty() && !spec.ip_ranges.is_empty()).then(|| "{address}".to_owned());
        certificate_settings(state, &namespace, &profile, names.chain(wildcards).chain(addresses).collect())
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (namespace, profile) = resource_name::certificate_profile(&self.profile)?;
        let ttl = self.ttl.as_ref().map(|ttl| time::parse_duration("ttl", ttl)).transpose()?;
        let settings = AcmeKeySettings {
            profile,
            dns_suffixes: parse_suffixes(self)?,
            max_accounts: self.max_accounts.max(1),
            expires: clock::now(context.state).wall.after(ttl.unwrap_or(ACME_KEY_TTL_DEFAULT)),
        };
        Ok(Command::Acme(AcmeCommand::CreateKey { namespace, id: new_key_id(context), settings }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        let (namespace, profile) = resource_name::certificate_profile(&self.profile)?;
        let id = new_key_id(context);
        let row =
            context.state.acme_key(&namespace, id).ok_or_else(|| Refusal::not_found(ResourceKind::AcmeKey, &id))?;
        let hmac_key = if self.validate_only {
            String::new()
        } else {
            URL_SAFE_NO_PAD.encode(key_secret(context.keyring, context.state, &namespace, id)?.expose())
        };
        let key = Some(to_wire(context.state, &namespace, id, row));
        let directory_path = AcmePath { namespace, profile, resource: Resource::Directory }.to_string();
        Ok(wire::CreateAcmeKeyResponse { key, key_id: id.to_hex(), hmac_key, directory_path })
    }
}

impl Mutation<CaFeature> for wire::DeleteAcmeKeyRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::acme_key(&self.name).map(|(namespace, _)| Target::Namespace(namespace))
    }

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (namespace, id) = resource_name::acme_key(&self.name)?;
        Ok(Command::Acme(AcmeCommand::DeleteKey { namespace, id }))
    }
}

impl Mutation<CaFeature> for wire::DeactivateAcmeAccountRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::acme_account(&self.name).map(|(namespace, _)| Target::Namespace(namespace))
    }

    fn command(&self, _context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (namespace, id) = resource_name::acme_account(&self.name)?;
        Ok(Command::Acme(AcmeCommand::RevokeAccount { namespace, id }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<Self::Output, Refusal> {
        let (namespace, id) = resource_name::acme_account(&self.name)?;
        let row = context
            .state
            .acme_account(&namespace, id)
            .ok_or_else(|| Refusal::not_found(ResourceKind::AcmeAccount, &id))?;
        Ok(resources::account(&namespace, id, row))
    }
}

impl Query<CaFeature> for wire::ListAcmeKeysRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::namespace(&self.parent).map(Target::Namespace)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let namespace = context.target.namespace()?;
        context.state.namespace(namespace).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, namespace))?;
        let after = page::parse_token(&self.page_token, AcmeKeyId::from_hex)?;
        let size = page::size(self.page_size)?;
        let result = list_page(&self.filter, "chancery.ca.v1.AcmeKey", size, after, |after, size| {
            context.state.acme_keys(namespace, after, size).map(|(id, row)| to_wire(&context.state, namespace, id, row))
        })?;
        let detail = Detail::new().count("items", result.items.len() as u64);
        Ok((wire::ListAcmeKeysResponse { keys: result.items, next_page_token: page::token(result.next) }, detail))
    }
}

impl Query<CaFeature> for wire::ListAcmeAccountsRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::namespace(&self.parent).map(Target::Namespace)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let namespace = context.target.namespace()?;
        context.state.namespace(namespace).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, namespace))?;
        let after = page::parse_token(&self.page_token, AcmeAccountId::from_hex)?;
        let size = page::size(self.page_size)?;
        let result = list_page(&self.filter, "chancery.ca.v1.AcmeAccount", size, after, |after, size| {
            context.state.acme_accounts(namespace, after, size).map(|(id, row)| resources::account(namespace, id, row))
        })?;
        let detail = Detail::new().count("items", result.items.len() as u64);
        Ok((
            wire::ListAcmeAccountsResponse { accounts: result.items, next_page_token: page::token(result.next) },
            detail,
        ))
    }
}

fn parse_suffixes(request: &wire::CreateAcmeKeyRequest) -> Result<Vec<DnsName>, Refusal> {
    request.dns_suffixes.iter().map(|suffix| DnsName::parse_input(suffix)).collect()
}

/// The ID depends on the caller, so that no other caller can create a key with the same ID and secret.
fn new_key_id(context: &MutationContext<'_>) -> AcmeKeyId {
    AcmeKeyId(derive_id(&context.caller.principal.to_string(), context.request_id))
}

fn to_wire(state: &State, namespace: &NamespaceName, id: AcmeKeyId, row: &AcmeKey) -> wire::AcmeKey {
    wire::AcmeKey {
        name: format!("namespaces/{namespace}/acmeKeys/{id}"),
        profile: format!("namespaces/{namespace}/certificateProfiles/{}", row.settings.profile),
        dns_suffixes: row.settings.dns_suffixes.iter().map(ToString::to_string).collect(),
        max_accounts: row.settings.max_accounts,
        account_count: row.account_count,
        expire_time: time::timestamp(row.expires().time(state.now())),
        created_by: row.actor.to_string(),
        create_time: time::timestamp(row.created.wall),
    }
}
