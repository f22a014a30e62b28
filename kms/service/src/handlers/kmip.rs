//! `KmipService`: the objects of KMIP's clients (`docs/operate/kmip.md`).

use std::sync::Arc;

use ::kms::kmip::{Attribute, Cipher, CipherText, KmipChange, KmipMaterial, KmipObject, KmipState};
use ::kms::wrapping::MaterialWrapContext;
use ::kms::{KeyMaterial, KeySettings};
use audit::Detail;
use kernel::common::clock;
use kernel::common::resource_name;
use kernel::keystore::keyring::namespace_kek;
use kernel::node::unsealed::StateView;
use kernel::pipeline::access::Access;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::mutation::{Mutation, MutationContext};
use kernel::pipeline::query::{self, Consistency, Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::request_fields;
use proto::kms::v1 as wire;
use state::{Command, KeyCommand, Reply, State};
use types::{Action, FrontEnd, KeyId, KeyName, Millis, NamespaceName, Principal, Reason, Refusal, ResourceKind, Time};

use crate::handlers::crypto::key_material::{is_unprotected, material, require_version};
use crate::handlers::keys::find_key;
use crate::limits::{KMIP_ATTRIBUTES_MAX, KMIP_LOCATE_ITEMS_MAX, KMIP_OBJECT_BYTES_MAX};
use crate::{KmsFeature, wire as kms};

/// An object's key has only this version. Re-key creates another object.
const VERSION: u32 = 1;
/// Comparing an object with this many bytes of criteria uses one unit of the task's budget, which has 128.
const CRITERIA_BYTES_PER_UNIT: usize = 64;

impl Mutation<KmsFeature> for wire::CreateKmipObjectRequest {
    request_fields!(dry);

    fn trim(&mut self) {
        query::trim(&mut self.attributes, KMIP_ATTRIBUTES_MAX);
    }

    fn redacted(self) -> Self {
        Self { object: crypto::hash::sha256(&self.object).to_vec(), ..self }
    }

    fn target(&self, caller: &Caller) -> Result<Target, Refusal> {
        target(&self.parent, &caller.principal, &self.identifier)
    }

    /// Re-key also changes the old key, so a policy that forbids that forbids the request.
    fn accesses(&self, state: &State, caller: &Caller, new: &Target) -> Vec<Access> {
        let old = target(&self.parent, &caller.principal, &self.replaces).into_iter();
        let change = old.flat_map(|old| accesses(&[Action::UpdateKmipObject], state, caller, &old));
        [Access::new(Self::ACTION, new)].into_iter().chain(change).collect()
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        check_port(context.caller)?;
        let owner = context.caller.principal.clone();
        let now = clock::now(context.state).wall;
        let (namespace, name) = self.target(context.caller)?.key()?;
        let mut attributes = parse(&self.attributes)?;
        let mut replaces = None;
        let mut settings = KeySettings::default();
        if !self.replaces.is_empty() {
            let old_name = ::kms::kmip::key_name(&owner, &self.replaces)?;
            let (key, old) = context.state.kmip_object(&namespace, &old_name)?;
            check_owner(old, &owner)?;
            attributes = old.replacement_attributes(attributes, self.offset_seconds, now);
            let row = context.state.namespace(&namespace);
            let min_waiting_period = row.map_or(Millis::ZERO, |row| row.settings.min_periods().waiting_period);
            replaces = Some(old_name);
            settings = key.inherited_settings(min_waiting_period);
        }
        let material = match self.object.as_slice() {
            [] => KmipMaterial::generate(&attributes)?,
            object => KmipMaterial::decode(object, &attributes)?,
        };
        let mut object = KmipObject::new(owner, self.identifier.clone(), &material, attributes, now)?;
        object.replaces = replaces;
        create_command(context, namespace, name, &material, KeySettings { kmip: Some(Box::new(object)), ..settings })
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::KmipObject, Refusal> {
        describe(context.state, &self.target(context.caller)?)
    }
}

impl Mutation<KmsFeature> for wire::ImportKmipObjectRequest {
    request_fields!(dry);

    fn trim(&mut self) {
        query::trim(&mut self.attributes, KMIP_ATTRIBUTES_MAX);
    }

    fn redacted(self) -> Self {
        Self { object: crypto::hash::sha256(&self.object).to_vec(), ..self }
    }

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.parent, &parse_owner(&self.owner)?, &self.identifier)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let owner = parse_owner(&self.owner)?;
        let (namespace, name) = self.target(context.caller)?.key()?;
        if !matches!(&owner, Principal::Workload(id) if context.state.path_prefixes().owns(&namespace, id)) {
            return Err(Refusal::invalid(format!("`{owner}` is not a workload of namespace `{namespace}`")));
        }
        let attributes = parse(&self.attributes)?;
        let material = KmipMaterial::decode(&self.object, &attributes)?;
        let now = clock::now(context.state).wall;
        let kmip = Some(Box::new(KmipObject::import(owner, self.identifier.clone(), &material, attributes, now)?));
        create_command(context, namespace, name, &material, KeySettings { kmip, ..KeySettings::default() })
    }

    fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::KmipObject, Refusal> {
        describe(context.state, &self.target(context.caller)?)
    }
}

/// Implements a mutation of an existing object. `$change` returns the [`KmipChange`] of a request.
macro_rules! change_object {
    ($request:ty, $change:expr $(, $list:ident)?) => {
        impl Mutation<KmsFeature> for $request {
            request_fields!(dry);

            $(fn trim(&mut self) {
                query::trim(&mut self.$list, KMIP_ATTRIBUTES_MAX);
            })?

            fn target(&self, caller: &Caller) -> Result<Target, Refusal> {
                target(&self.parent, &caller.principal, &self.identifier)
            }

            fn accesses(&self, state: &State, caller: &Caller, target: &Target) -> Vec<Access> {
                accesses(&[Self::ACTION], state, caller, target)
            }

            fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
                let (namespace, name) = self.target(context.caller)?.key()?;
                let (_, object) = context.state.kmip_object(&namespace, &name)?;
                check_port(context.caller)?;
                if Self::ACTION == Action::DestroyKmipObject {
                    check_owner(object, &context.caller.principal)?;
                }
                context
                    .require_etag(&self.etag, KeyCommand::ChangeKmip { namespace, name, change: $change(self)? }.into())
            }

            fn response(&self, context: &MutationContext<'_>, _reply: &Reply) -> Result<wire::KmipObject, Refusal> {
                describe(context.state, &self.target(context.caller)?)
            }
        }
    };
}

change_object!(wire::UpdateKmipObjectRequest, parse_change, attributes);
change_object!(wire::DestroyKmipObjectRequest, |_| Ok::<_, Refusal>(KmipChange::Destroy));

impl Query<KmsFeature> for wire::LocateKmipObjectsRequest {
    /// A storage server locates a key by name for every object that it reads. See [`Self::execute`].
    const CONSISTENCY: Consistency = Consistency::Local;
    const REQUIRES_LEASE: bool = true;

    fn trim(&mut self) {
        query::trim(&mut self.attributes, KMIP_ATTRIBUTES_MAX);
    }

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::namespace(&self.parent).map(Target::Namespace)
    }

    /// A name is taken from its object behind the fence, so a name that this node finds is current. Any other result
    /// could lack a new object, and needs a linearizable read.
    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::LocateKmipObjectsResponse, Detail), Refusal> {
        let criteria = parse(&self.attributes)?;
        let mut found = wire::LocateKmipObjectsResponse::default();
        if criteria.iter().any(|criterion| criterion.unique_name().is_some()) {
            found = locate(context, &context.state, &self, &criteria).await?;
        }
        if found.identifiers.is_empty() {
            found = locate(context, &*context.unsealed.fresh_state().await?, &self, &criteria).await?;
        }
        let detail = Detail::new().count("items", found.identifiers.len() as u64);
        Ok((found, detail))
    }
}

impl Query<KmsFeature> for wire::GetKmipObjectRequest {
    fn target(&self, _state: &StateView, caller: &Caller) -> Result<Target, Refusal> {
        target(&self.parent, &caller.principal, &self.identifier)
    }

    fn accesses(&self, state: &StateView, caller: &Caller, target: &Target) -> Vec<Access> {
        accesses(&[Self::ACTION], state, caller, target)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::KmipObject, Detail), Refusal> {
        let (namespace, name) = context.target.key()?;
        context.state.kmip_object(&namespace, &name)?;
        Ok((describe(&context.state, context.target)?, Detail::new()))
    }
}

/// Implements a query that uses an object's secret in `$run`.
///
/// With a chosen IV, or CBC's padding errors, encryption and decryption give away nearly as much as the key does. So
/// each of them also needs permission to export it.
macro_rules! use_object {
    ($request:ty, $run:ident) => {
        impl Query<KmsFeature> for $request {
            fn target(&self, _state: &StateView, caller: &Caller) -> Result<Target, Refusal> {
                target(&self.parent, &caller.principal, &self.identifier)
            }

            fn accesses(&self, state: &StateView, caller: &Caller, target: &Target) -> Vec<Access> {
                accesses(&[Self::ACTION, Action::ExportKmipObject], state, caller, target)
            }

            fn needs_newer_state(&self, state: &StateView, target: &Target) -> bool {
                may_be_lagging(state, target, Self::ACTION != Action::ExportKmipObject)
            }

            async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
                let (object, material) = unwrap(context)?;
                let response = $run(self, object, &material, clock::now(&context.state).wall)?;
                Ok((response, Detail::new().count("version", VERSION.into())))
            }
        }
    };
}

use_object!(wire::ExportKmipObjectRequest, export);
use_object!(wire::EncryptWithKmipObjectRequest, encrypt);
use_object!(wire::DecryptWithKmipObjectRequest, decrypt);

fn export(
    _request: wire::ExportKmipObjectRequest,
    object: &KmipObject,
    material: &KeyMaterial,
    _now: Time,
) -> Result<wire::ExportKmipObjectResponse, Refusal> {
    Ok(wire::ExportKmipObjectResponse { object: object.export(material)?.encode() })
}

fn encrypt(
    request: wire::EncryptWithKmipObjectRequest,
    object: &KmipObject,
    material: &KeyMaterial,
    now: Time,
) -> Result<wire::KmipCipherData, Refusal> {
    let wire::KmipCipherData { data, iv, associated_data, parameters, .. } = request.input.unwrap_or_default();
    let CipherText { data, iv, tag } =
        Cipher::new(object, material, &parameters, &associated_data)?.encrypt(data, iv, now)?;
    Ok(wire::KmipCipherData { data, iv, tag, ..Default::default() })
}

fn decrypt(
    request: wire::DecryptWithKmipObjectRequest,
    object: &KmipObject,
    material: &KeyMaterial,
    now: Time,
) -> Result<wire::KmipCipherData, Refusal> {
    let wire::KmipCipherData { data, iv, tag, associated_data, parameters } = request.input.unwrap_or_default();
    let data =
        Cipher::new(object, material, &parameters, &associated_data)?.decrypt(CipherText { data, iv, tag }, now)?;
    Ok(wire::KmipCipherData { data, ..Default::default() })
}

fn target(parent: &str, client: &Principal, identifier: &str) -> Result<Target, Refusal> {
    Ok(Target::Key(resource_name::namespace(parent)?, ::kms::kmip::key_name(client, identifier)?))
}

/// Returns `actions` on an object, and the permission for shared objects if it is not the caller's.
fn accesses(actions: &[Action], state: &State, caller: &Caller, target: &Target) -> Vec<Access> {
    let object = target.key().ok().and_then(|(namespace, name)| state.key(&namespace, &name)?.kmip.as_deref());
    let shared = object.filter(|object| object.owner != caller.principal).map(|_| Action::UseSharedKmipObject);
    actions.iter().copied().chain(shared).map(|action| Access::new(action, target)).collect()
}

/// Refuses a workload's change through another API. There it could choose an identifier that takes the key name of
/// another client's import, and a token of a client's login role could be used instead of its certificate.
fn check_port(caller: &Caller) -> Result<(), Refusal> {
    if caller.front_end != FrontEnd::Kmip && matches!(caller.principal, Principal::Workload(_)) {
        return Err(Refusal::new(Reason::WrongPurpose, "a workload changes KMIP objects only through the KMIP port"));
    }
    Ok(())
}

/// Refuses to replace or destroy an object that is only shared with `caller`. A tenant changes its policies alone, so
/// it could otherwise import and destroy other clients' keys without approval.
fn check_owner(object: &KmipObject, caller: &Principal) -> Result<(), Refusal> {
    if object.owner == *caller {
        return Ok(());
    }
    let message = "only the object's own client can replace or destroy it: an admin can run `chancery key destroy`";
    Err(Refusal::new(Reason::PreconditionFailed, message))
}

/// Returns whether another node may just have created the object, or activated it if that matters.
fn may_be_lagging(state: &State, target: &Target, needs_activation: bool) -> bool {
    let found = target.key().and_then(|(namespace, name)| state.kmip_object(&namespace, &name));
    found.map_or(true, |(key, object)| {
        let is_pre_active = object.state(clock::now(state).wall) == KmipState::PreActive;
        is_unprotected(state, key.id, VERSION) || (needs_activation && is_pre_active)
    })
}

/// Returns the target object with its secret.
fn unwrap<'a>(context: &'a QueryContext<'_>) -> Result<(&'a KmipObject, Arc<KeyMaterial>), Refusal> {
    if context.caller.front_end != FrontEnd::Kmip {
        return Err(Refusal::new(
            Reason::WrongPurpose,
            "the secret of a KMIP object is used only through the KMIP port",
        ));
    }
    let (namespace, name) = context.target.key()?;
    let (_, object) = context.state.kmip_object(&namespace, &name)?;
    require_version(context, &namespace, &name, VERSION)?;
    Ok((object, material(context, &namespace, &name, VERSION)?))
}

async fn locate(
    context: &QueryContext<'_>,
    state: &State,
    request: &wire::LocateKmipObjectsRequest,
    criteria: &[Attribute],
) -> Result<wire::LocateKmipObjectsResponse, Refusal> {
    let namespace = context.target.namespace()?;
    let now = clock::now(state).wall;
    state.check_usable(namespace)?;
    let bytes: usize = criteria.iter().map(Attribute::size).sum();
    if bytes > KMIP_OBJECT_BYTES_MAX {
        let message = format!("the attributes of a search can take at most {KMIP_OBJECT_BYTES_MAX} bytes");
        return Err(Refusal::new(Reason::LimitExceeded, message));
    }
    let mut identifiers = Vec::new();
    let mut total = 0;
    for object in state.kmip_candidates(namespace, &context.caller.principal, criteria) {
        // A search by an attribute without an index reads all of the client's objects.
        for _ in 0..=bytes / CRITERIA_BYTES_PER_UNIT {
            tokio::task::coop::consume_budget().await;
        }
        if !object.matches(criteria, now) {
            continue;
        }
        if request.max_items.is_some_and(|max| identifiers.len() >= max as usize) {
            return Ok(wire::LocateKmipObjectsResponse { identifiers, total: None });
        }
        if identifiers.len() >= KMIP_LOCATE_ITEMS_MAX {
            let message =
                format!("more than {KMIP_LOCATE_ITEMS_MAX} objects match: set the maximum and offset of items");
            return Err(Refusal::new(Reason::LimitExceeded, message));
        }
        total += 1;
        if total > request.offset {
            identifiers.push(object.identifier.clone());
        }
    }
    Ok(wire::LocateKmipObjectsResponse { identifiers, total: Some(total) })
}

fn create_command(
    context: &MutationContext<'_>,
    namespace: NamespaceName,
    name: KeyName,
    material: &KmipMaterial,
    settings: KeySettings,
) -> Result<Command, Refusal> {
    let row =
        context.state.namespace(&namespace).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, &namespace))?;
    context.state.check_not_closed(&namespace)?;
    let id = KeyId(crypto::entropy::array());
    let algorithm = material.object_type.algorithm();
    let binding = MaterialWrapContext { namespace: &namespace, key_id: id, version: VERSION, algorithm };
    let material = material.to_new_material()?;
    let material = context.keyring.wrap_material(namespace_kek(context.state, row), binding, Some(&material))?;
    Ok(KeyCommand::Create { namespace, name, id, algorithm, settings, material }.into())
}

/// Returns the target object with all its attributes.
fn describe(state: &State, target: &Target) -> Result<wire::KmipObject, Refusal> {
    let (namespace, name) = target.key()?;
    let key = find_key(state, &namespace, &name)?;
    let attributes = key.kmip.iter().flat_map(|object| object.attributes(clock::now(state).wall));
    let attributes = attributes.map(|attribute| attribute.to_item().encode()).collect();
    Ok(wire::KmipObject { attributes, ..kms::kmip_object(state, key).unwrap_or_default() })
}

fn parse(attributes: &[Vec<u8>]) -> Result<Vec<Attribute>, Refusal> {
    if attributes.len() > KMIP_ATTRIBUTES_MAX {
        let message = format!("a request can have at most {KMIP_ATTRIBUTES_MAX} attributes");
        return Err(Refusal::new(Reason::LimitExceeded, message));
    }
    attributes.iter().map(|bytes| Attribute::decode(bytes)).collect()
}

fn parse_change(request: &wire::UpdateKmipObjectRequest) -> Result<KmipChange, Refusal> {
    Ok(match (request.change(), parse(&request.attributes)?.as_slice()) {
        (wire::KmipChange::AddAttribute, [attribute]) => KmipChange::Add(attribute.clone()),
        (wire::KmipChange::ModifyAttribute, [attribute]) => KmipChange::Modify(attribute.clone()),
        (wire::KmipChange::DeleteAttribute, [attribute]) => KmipChange::Delete(attribute.clone()),
        (wire::KmipChange::Activate, []) => KmipChange::Activate,
        (wire::KmipChange::Revoke, details @ ([_] | [_, _])) => KmipChange::Revoke(details.to_vec()),
        _ => return Err(Refusal::invalid("`change` is missing, or has the wrong number of attributes")),
    })
}

fn parse_owner(text: &str) -> Result<Principal, Refusal> {
    Principal::parse(text).ok_or_else(|| Refusal::invalid("`owner` must be the SPIFFE ID of a KMIP client"))
}
