//! `KeyService`: creates, updates, rotates and lists keys.

pub(crate) mod aliases;
pub(crate) mod import_export;
pub(crate) mod lifecycle;

use std::sync::Arc;

use ::kms::key::ChangeStamp;
use ::kms::wrapping::MaterialWrapContext;
use ::kms::{Algorithm, WrappedMaterial};
use audit::Detail;
use kernel::common::etag::{check_etag, etag};
use kernel::common::resource_name;
use kernel::keystore::keyring::namespace_kek;
use kernel::node::Node;
use kernel::node::activity_flush::flush_all_nodes;
use kernel::node::key_generation::generate_material;
use kernel::node::rate_limits::Cost;
use kernel::node::unsealed::{ProposalError, StateView, UnsealedNode};
use kernel::pipeline::access::Access;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext, Prepared};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use kernel::wire::filter::list_page;
use kernel::wire::page;
use policy::Settings;
use proto::kms::v1 as wire;
use state::{Command, KeyCommand, Reply, State};
use types::{Action, AliasName, KeyId, KeyName, NamespaceName, Reason, Refusal, ResourceKind, Revision};

use crate::handlers::crypto::key_material::material;
use crate::handlers::crypto::signing::checked_context;
use crate::key_generation::{add_version_command, next_version_command, pregenerate_next_version};
use crate::{KmsFeature, wire as kms};

/// Returns the named key.
///
/// # Errors
/// Returns `NotFound` with the same message that an unauthorized caller gets.
pub(crate) fn find_key<'a>(state: &'a State, ns: &NamespaceName, key: &KeyName) -> Result<&'a ::kms::Key, Refusal> {
    state.key(ns, key).ok_or_else(|| Refusal::not_found(ResourceKind::Key, key))
}

/// Maximum number of destruction receipts, and of versions scheduled for destruction, returned with a key.
const MAX_RECEIPTS: usize = 100;

/// Returns a key in wire form, with its destruction receipts and the versions scheduled for destruction.
pub(crate) fn key_response_with_receipts(
    state: &State,
    ns: &NamespaceName,
    key: &KeyName,
) -> Result<wire::Key, Refusal> {
    let row = find_key(state, ns, key)?;
    let receipts = state.receipts_of(&row.id, MAX_RECEIPTS).iter().map(kernel::wire::receipt::receipt).collect();
    let scheduled = state.versions_scheduled_for_destruction(&row.id).take(MAX_RECEIPTS);
    let scheduled_versions = scheduled.map(|(number, row)| kms::version(state, ns, key, number, row)).collect();
    Ok(wire::Key { receipts, destroy_scheduled_versions: scheduled_versions, ..kms::key(state, ns, key, row) })
}

pub(crate) fn key_response(state: &State, full_name: &str) -> Result<wire::Key, Refusal> {
    let (ns, key) = resource_name::key(full_name)?;
    Ok(kms::key(state, &ns, &key, find_key(state, &ns, &key)?))
}

pub(crate) fn target(full_name: &str) -> Result<Target, Refusal> {
    resource_name::key(full_name).map(|(ns, key)| Target::Key(ns, key))
}

/// Parses a key name and checks that the key still matches the caller's etag.
///
/// # Errors
/// Fails if the key does not exist or has changed.
pub(crate) fn check_key_etag(state: &State, full_name: &str, etag: &str) -> Result<(NamespaceName, KeyName), Refusal> {
    let (namespace, name) = resource_name::key(full_name)?;
    check_etag(state, etag, find_key(state, &namespace, &name)?.revision)?;
    Ok((namespace, name))
}

impl Mutation<KmsFeature> for wire::CreateKeyRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        let ns = resource_name::namespace(&self.parent)?;
        Ok(Target::Key(ns, KeyName::parse(&self.key_id).map_err(resource_name::invalid_name)?))
    }

    fn accesses(&self, _state: &State, _caller: &Caller, target: &Target) -> Vec<Access> {
        let ::kms::KeySettings { labels, rotation_period, exportable, .. } =
            kms::parse_key_settings(self).unwrap_or_default();
        let rotation_period = rotation_period.filter(|_| !self.rotation_paused);
        let settings = Settings { labels: Some(labels), rotation_period, exportable, ..Settings::default() };
        let new_algorithm = kms::parse_algorithm(self.algorithm).ok();
        let create = Access { settings, new_algorithm, ..Access::new(Self::ACTION, target) };
        [create].into_iter().chain(naming_access(target, &self.vault_name)).collect()
    }

    fn cost(&self, _state: &State) -> Cost {
        generation_cost(kms::parse_algorithm(self.algorithm).ok().filter(|_| !self.validate_only))
    }

    async fn prepare(&self, _node: &Arc<Node>, unsealed: &UnsealedNode) -> Result<Prepared, ProposalError> {
        Ok(Mutation::<KmsFeature>::prepare_step(self, unsealed, &unsealed.state()).await?)
    }

    async fn prepare_step(&self, unsealed: &UnsealedNode, state: &State) -> Result<Prepared, Refusal> {
        match kms::parse_algorithm(self.algorithm) {
            Ok(algorithm) if algorithm.is_slow_to_generate() && !self.validate_only => {
                validate_create(state, self, algorithm)?;
                let namespace = resource_name::namespace(&self.parent)?;
                generate_material(unsealed, Some(&namespace), algorithm).await.map(Prepared::new)
            }
            // `command` rejects an unknown algorithm.
            Ok(_) | Err(_) => Ok(Prepared::default()),
        }
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let namespace = resource_name::namespace(&self.parent)?;
        let id = KeyId(crypto::entropy::array());
        let algorithm = kms::parse_algorithm(self.algorithm)?;
        let pregenerated = prepared_material(&context.prepared);
        let row = context
            .state
            .namespace(&namespace)
            .ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, &namespace))?;
        // A destroyed namespace has no key encryption key left to wrap the material with.
        context.state.check_not_closed(&namespace)?;
        let binding = MaterialWrapContext { namespace: &namespace, key_id: id, version: 1, algorithm };
        Ok(Command::Key(KeyCommand::Create {
            id,
            algorithm,
            settings: key_settings(context.state, &namespace, self)?,
            material: match pregenerated {
                None if self.validate_only && algorithm.is_slow_to_generate() => placeholder_material(),
                pregenerated => {
                    context.keyring.wrap_material(namespace_kek(context.state, row), binding, pregenerated)?
                }
            },
            name: KeyName::parse(&self.key_id).map_err(resource_name::invalid_name)?,
            namespace,
        }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Key, Refusal> {
        key_response(context.state, &format!("{}/keys/{}", self.parent, self.key_id))
    }
}

impl Mutation<KmsFeature> for wire::UpdateKeyRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.name)
    }

    fn settings(&self, state: &State) -> Settings {
        let key = resource_name::key(&self.name).ok().and_then(|(ns, name)| state.key(&ns, &name));
        let change = kms::change(self).unwrap_or_default();
        let is_paused = change.rotation_paused.unwrap_or(key.is_some_and(::kms::Key::is_rotation_paused));
        Settings {
            labels: change.labels.or_else(|| key.map(|key| key.labels.clone())),
            rotation_period: change
                .rotation_period
                .unwrap_or_else(|| Some(key?.rotation.as_ref()?.period))
                .filter(|_| !is_paused),
            exportable: key.is_some_and(|key| key.exportable),
            ..Settings::default()
        }
    }

    fn accesses(&self, state: &State, _caller: &Caller, target: &Target) -> Vec<Access> {
        let update = Access::new(Self::ACTION, target).with_settings(self.settings(state));
        [update].into_iter().chain(naming_access(target, &self.vault_name)).collect()
    }

    async fn prepare(&self, node: &Arc<Node>, unsealed: &UnsealedNode) -> Result<Prepared, ProposalError> {
        if self.update_mask.iter().flat_map(|mask| &mask.paths).any(|path| path == "min_version") && !self.force {
            flush_all_nodes(node, unsealed).await;
        }
        Ok(Prepared::default())
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (namespace, name) = check_key_etag(context.state, &self.name, &self.etag)?;
        let mut change = kms::change(self)?;
        check_key_policy(context.state, &namespace, change.aws_key_policy.as_deref().unwrap_or_default())?;
        if change.vault_name.is_some() && !self.vault_name.is_empty() {
            change.vault_name = Some(Some(context.state.parse_vault_name(&namespace, &self.vault_name)?));
        }
        Ok(Command::Key(KeyCommand::Update { namespace, name, change }))
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Key, Refusal> {
        key_response(context.state, &self.name)
    }
}

impl Mutation<KmsFeature> for wire::RotateKeyRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.name)
    }

    fn cost(&self, state: &State) -> Cost {
        let name = resource_name::key(&self.name).ok().filter(|_| !self.validate_only);
        generation_cost(name.and_then(|(namespace, name)| state.key(&namespace, &name).map(|key| key.algorithm)))
    }

    async fn prepare(&self, _node: &Arc<Node>, unsealed: &UnsealedNode) -> Result<Prepared, ProposalError> {
        let state = unsealed.state();
        let key_to_rotate =
            resource_name::key(&self.name).ok().filter(|_| !self.validate_only).filter(|(namespace, name)| {
                // Skip key generation if the key is missing or the etag is stale; `command` reports the error.
                find_key(&state, namespace, name).is_ok_and(|key| check_etag(&state, &self.etag, key.revision).is_ok())
            });
        let Some((namespace, name)) = key_to_rotate else { return Ok(Prepared::default()) };
        let material = pregenerate_next_version(unsealed, &namespace, &name).await?;
        Ok(material.map(Prepared::new).unwrap_or_default())
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (namespace, name) = check_key_etag(context.state, &self.name, &self.etag)?;
        let pregenerated = prepared_material(&context.prepared);
        let key = (&namespace, &name);
        let cause = ::kms::RotationCause::Operator;
        let command =
            if self.validate_only && find_key(context.state, &namespace, &name)?.algorithm.is_slow_to_generate() {
                add_version_command(context.state, key, cause, |_, _| Ok(placeholder_material()))
            } else {
                next_version_command(context.state, context.keyring, key, cause, pregenerated)
            };
        Ok(if self.pre_active { into_pre_active(command?) } else { command? })
    }

    fn response(&self, context: &MutationContext<'_>, reply: &Reply) -> Result<wire::Key, Refusal> {
        added_version_response(context.state, &self.name, reply, self.pre_active)
    }
}

/// Returns the settings of a new key in `namespace`.
pub(crate) fn key_settings(
    state: &State,
    namespace: &NamespaceName,
    request: &wire::CreateKeyRequest,
) -> Result<::kms::KeySettings, Refusal> {
    let mut settings = kms::parse_key_settings(request)?;
    check_key_policy(state, namespace, &settings.aws_key_policy)?;
    if !request.vault_name.is_empty() {
        settings.vault.get_or_insert_default().name = Some(state.parse_vault_name(namespace, &request.vault_name)?);
    }
    Ok(settings)
}

fn check_key_policy(state: &State, namespace: &NamespaceName, policy: &str) -> Result<(), Refusal> {
    let row = state.namespace(namespace).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, namespace))?;
    ::kms::aws::check_key_policy(row.id, policy)
}

/// Returns the permission to give a key a Vault name. Like an alias, the name decides which key other callers use, so
/// permission for the key alone is not enough.
fn naming_access(key: &Target, vault_name: &str) -> Option<Access> {
    let name = vault_name.rsplit('/').next().filter(|_| !vault_name.is_empty())?;
    let alias = AliasName::parse(&::kms::vault::native_name(name)).ok()?;
    Some(Access::new(Action::CreateAlias, &Target::Alias(key.containing_namespace()?.clone(), alias)))
}

/// Returns what the rate limits charge for generating material for `algorithm`, if any is generated.
fn generation_cost(algorithm: Option<::kms::Algorithm>) -> Cost {
    let is_rsa = algorithm.is_some_and(::kms::Algorithm::is_slow_to_generate);
    Cost { rsa_operations: if is_rsa { crate::limits::RSA_GENERATION_COST } else { 0 }, ..Cost::default() }
}

/// Converts a `KeyCommand::AddVersion` into one that adds a pre-active version.
pub(crate) fn into_pre_active(command: Command) -> Command {
    match command {
        Command::Key(KeyCommand::AddVersion { namespace, name, expected_last_version, material, .. }) => {
            Command::Key(KeyCommand::AddPreActiveVersion { namespace, name, expected_last_version, material })
        }
        command => command,
    }
}

/// Returns the key as it was right after this request added a version.
///
/// If the key has been rotated again since, the response has this request's version and the etag from that time, so
/// that the caller cannot overwrite changes it has not seen.
pub(crate) fn added_version_response(
    state: &State,
    full_name: &str,
    reply: &Reply,
    pre_active: bool,
) -> Result<wire::Key, Refusal> {
    let mut key = key_response(state, full_name)?;
    if let Reply::Version(added_version) = reply
        && *added_version != key.primary_version
        && !pre_active
    {
        let (namespace, name) = resource_name::key(full_name)?;
        let row = state.key_version(&find_key(state, &namespace, &name)?.id, *added_version);
        key.etag = row.map(|row| etag(state, row.revision)).unwrap_or_default();
        key.check_value = row.map(kms::check_value).unwrap_or_default();
        key.set_primary_state(
            row.map_or(wire::VersionState::Destroyed, |row| kms::effective_version_state(state, &namespace, row)),
        );
        key.primary_version = *added_version;
    }
    Ok(key)
}

/// Runs the checks of `apply` early, to avoid slow key generation for a request that would fail.
fn validate_create(state: &State, request: &wire::CreateKeyRequest, algorithm: Algorithm) -> Result<(), Refusal> {
    let namespace = resource_name::namespace(&request.parent)?;
    let name = KeyName::parse(&request.key_id).map_err(resource_name::invalid_name)?;
    if state.key(&namespace, &name).is_some() {
        return Err(Refusal::new(Reason::AlreadyExists, format!("key `{name}` already exists: choose another name")));
    }
    let row = state.namespace(&namespace).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, &namespace))?;
    state.check_not_closed(&namespace)?;
    let at = ChangeStamp { now: state.now(), revision: Revision::NONE };
    let settings = key_settings(state, &namespace, request)?;
    let minimums = row.settings.min_periods();
    ::kms::Key::create(KeyId([0; 16]), algorithm, settings, minimums, placeholder_material(), at).map(drop)
}

/// Returns dummy material that replaces a slow-to-generate key pair when the result is discarded: in a dry run
/// (AIP-163), or when validating a request before key generation. It is never proposed, and no key can unwrap it.
fn placeholder_material() -> WrappedMaterial {
    WrappedMaterial { public: vec![0], ..WrappedMaterial::symmetric(vec![0]) }
}

/// Returns the material that `prepare` generated or unwrapped.
fn prepared_material(prepared: &Prepared) -> Option<&::kms::NewMaterial> {
    prepared.get::<Arc<::kms::NewMaterial>>().map(Arc::as_ref)
}

macro_rules! set_enabled {
    ($request:ty, $enabled:literal) => {
        impl Mutation<KmsFeature> for $request {
            request_fields!(dry);

            fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
                target(&self.name)
            }

            fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
                let (namespace, name) = check_key_etag(context.state, &self.name, &self.etag)?;
                let version = (self.version != 0).then_some(self.version);
                Ok(Command::Key(KeyCommand::SetEnabled { namespace, name, version, enabled: $enabled }))
            }

            fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::Key, Refusal> {
                key_response(context.state, &self.name)
            }
        }
    };
}

set_enabled!(wire::EnableKeyRequest, true);
set_enabled!(wire::DisableKeyRequest, false);

impl Query<KmsFeature> for wire::GetKeyRequest {
    fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Target::resolve_key(state, &self.name)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::Key, Detail), Refusal> {
        let (ns, key) = context.target.key()?;
        let mut response = key_response_with_receipts(&context.state, &ns, &key)?;
        for receipt in &mut response.receipts {
            context.unsealed.add_destination_copies(&context.state, receipt);
        }
        Ok((response, Detail::new()))
    }
}

impl Query<KmsFeature> for wire::GetPublicKeyRequest {
    fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Target::resolve_key(state, &self.name)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::PublicKey, Detail), Refusal> {
        let (ns, key_name) = context.target.key()?;
        let key = find_key(&context.state, &ns, &key_name)?;
        let number = if self.version == 0 { key.primary } else { self.version };
        let row = context.state.key_version(&key.id, number);
        let row = row.ok_or_else(|| Refusal::not_found(ResourceKind::KeyVersion, &number))?;
        // What a client encrypts to the public key would be lost with the private one.
        context.state.check_protected(state::MaterialId::KeyVersion(key.id, number))?;
        let name = kms::version_name(&ns, &key_name, number);
        let public = match checked_context(key, self.derivation_context)? {
            Some(derivation) => {
                context.unsealed.check_serving()?;
                ::kms::vault::derive_key_pair(&*material(context, &ns, &key_name, number)?, &derivation)?.1
            }
            None => row.public.clone(),
        };
        let jwk = ::kms::public_key::to_jwk(key.algorithm, &public, &name).ok_or_else(|| {
            let text = format!("{} keys have no public key: call the service to verify or decrypt", key.algorithm);
            Refusal::new(Reason::WrongPurpose, text)
        })?;
        let response = wire::PublicKey {
            name,
            version: number,
            algorithm: kms::algorithm_to_wire(key.algorithm).into(),
            state: kms::effective_version_state(&context.state, &ns, row).into(),
            pem: ::kms::public_key::to_pem(&public),
            der: public,
            jwk,
        };
        Ok((response, Detail::new().count("version", u64::from(number))))
    }
}

impl Query<KmsFeature> for wire::ListKeysRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::namespace(&self.parent).map(Target::Namespace)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ListKeysResponse, Detail), Refusal> {
        let ns = resource_name::namespace(&self.parent)?;
        let after = page::parse_token(&self.page_token, |text| KeyName::parse(text).ok())?;
        let size = page::size(self.page_size)?;
        let page = list_page(&self.filter, "chancery.kms.v1.Key", size, after, |after, size| {
            context.state.keys(&ns, after, size).map(|(name, key)| kms::key(&context.state, &ns, name, key))
        })?;
        let detail = Detail::new().count("items", page.items.len() as u64);
        Ok((wire::ListKeysResponse { keys: page.items, next_page_token: page::token(page.next) }, detail))
    }
}

impl Query<KmsFeature> for wire::ListKeyVersionsRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.parent)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ListKeyVersionsResponse, Detail), Refusal> {
        let (ns, key_name) = resource_name::key(&self.parent)?;
        let key = find_key(&context.state, &ns, &key_name)?;
        let below = page::parse_token(&self.page_token, |text| text.parse().ok())?;
        let size = page::size(self.page_size)?;
        let page = list_page(&self.filter, "chancery.kms.v1.KeyVersion", size, below, |below, size| {
            let page = context.state.key_versions(&key.id, below.copied(), size);
            page.map(|(number, row)| kms::version(&context.state, &ns, &key_name, number, row))
        })?;
        let detail = Detail::new().count("items", page.items.len() as u64);
        Ok((wire::ListKeyVersionsResponse { versions: page.items, next_page_token: page::token(page.next) }, detail))
    }
}
