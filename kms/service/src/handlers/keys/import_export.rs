//! The `KeyService` methods that import and export wrapped keys (`docs/spec/import.md`). The leader unwraps an imported
//! key before proposing, and the material then enters the log in the same form as generated material.

use std::sync::Arc;

use ::kms::vault::{CheckedVersion, unwrap_versions};
use ::kms::wrapping::MaterialWrapContext;
use ::kms::{Algorithm, ImportedMaterial, Recipient};
use audit::{Detail, DetailValue};
use kernel::common::clock;
use kernel::common::resource_name;
use kernel::keystore::keyring::namespace_kek;
use kernel::node::Node;
use kernel::node::rate_limits::Cost;
use kernel::node::unsealed::{ProposalError, StateView, UnsealedNode};
use kernel::pipeline::access::Access;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::context::{RequestContext, Response};
use kernel::pipeline::mutation::{Mutation, MutationContext, Prepared, encode_for_approval, ensure_request_id};
use kernel::pipeline::operation::CustomRequest;
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use kernel::pipeline::{approval, query};
use kernel::request_fields;
use proto::kms::v1 as wire;
use state::{ApprovalCommand, Command, KeyCommand, Reply, State};
use types::approvals::change_bytes;
use types::{Action, KeyId, KeyName, NamespaceName, Principal, Reason, Refusal, RequestId, ResourceKind, Revision};

use super::{
    added_version_response, check_key_etag, find_key, into_pre_active, key_settings, prepared_material, target,
};
use crate::handlers::crypto::key_material::{material_in, require_version, usable_version};
use crate::handlers::crypto::key_usage::reauthorize;
use crate::handlers::crypto::signing::{check_version_exists, is_key_or_version_missing, run_key_operation};
use crate::key_generation::next_version_command;
use crate::limits::VAULT_IMPORT_BYTES_MAX;
use crate::{KmsFeature, wire as kms};

impl Mutation<KmsFeature> for wire::ImportKeyRequest {
    request_fields!(dry);

    fn redacted(mut self) -> Self {
        self.material.iter_mut().for_each(replace_with_digest);
        self
    }

    fn target(&self, caller: &Caller) -> Result<Target, Refusal> {
        create_request(self)?.target(caller)
    }

    fn accesses(&self, state: &State, caller: &Caller, target: &Target) -> Vec<Access> {
        let create = self.key.iter().flat_map(|key| key.accesses(state, caller, target));
        let as_import = |access: Access| match access.action {
            Action::CreateKey => Access { action: Self::ACTION, ..access },
            _ => access,
        };
        create.map(as_import).collect()
    }

    fn cost(&self, _state: &State) -> Cost {
        import_cost(self.material.as_ref())
    }

    async fn prepare(&self, _node: &Arc<Node>, unsealed: &UnsealedNode) -> Result<Prepared, ProposalError> {
        let material = async {
            let key = create_request(self)?;
            let algorithm = kms::parse_algorithm(key.algorithm)?;
            unwrap_imported(unsealed, &resource_name::namespace(&key.parent)?, self.material.as_ref(), algorithm).await
        };
        import_to_prepared(unsealed, material.await)
    }

    /// Builds an ordinary `CreateKey` command from the imported material, unless that has numbered versions.
    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let key = create_request(self)?;
        let namespace = resource_name::namespace(&key.parent)?;
        check_imported(context, &namespace, self.material.as_ref())?;
        let Some(versions) = context.prepared.get::<Vec<CheckedVersion>>() else { return key.command(context) };
        let id = KeyId(crypto::entropy::array());
        let algorithm = kms::parse_algorithm(key.algorithm)?;
        Ok(Command::Key(KeyCommand::Import {
            name: KeyName::parse(&key.key_id).map_err(resource_name::invalid_name)?,
            id,
            algorithm,
            settings: key_settings(context.state, &namespace, key)?,
            versions: wrap_versions(context, &namespace, id, algorithm, versions)?,
            namespace,
        }))
    }

    fn response(&self, context: &MutationContext<'_>, reply: &Reply) -> Result<wire::Key, Refusal> {
        create_request(self)?.response(context, reply)
    }
}

impl Mutation<KmsFeature> for wire::ImportKeyVersionRequest {
    request_fields!(dry);

    fn redacted(mut self) -> Self {
        self.material.iter_mut().for_each(replace_with_digest);
        self
    }

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.name)
    }

    fn cost(&self, _state: &State) -> Cost {
        import_cost(self.material.as_ref())
    }

    async fn prepare(&self, _node: &Arc<Node>, unsealed: &UnsealedNode) -> Result<Prepared, ProposalError> {
        let material = async {
            let (namespace, name) = resource_name::key(&self.name)?;
            let algorithm = find_key(&*unsealed.fresh_state().await?, &namespace, &name)?.algorithm;
            unwrap_imported(unsealed, &namespace, self.material.as_ref(), algorithm).await
        };
        import_to_prepared(unsealed, material.await)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let (namespace, name) = check_key_etag(context.state, &self.name, &self.etag)?;
        check_imported(context, &namespace, self.material.as_ref())?;
        if let Some(versions) = context.prepared.get::<Vec<CheckedVersion>>() {
            if self.pre_active {
                return Err(Refusal::invalid("numbered versions cannot be imported as pre-active"));
            }
            let key = find_key(context.state, &namespace, &name)?;
            let versions = wrap_versions(context, &namespace, key.id, key.algorithm, versions)?;
            return Ok(Command::Key(KeyCommand::ImportVersions { namespace, name, versions }));
        }
        let cause = ::kms::RotationCause::Operator;
        let material = prepared_material(&context.prepared);
        let command = next_version_command(context.state, context.keyring, (&namespace, &name), cause, material)?;
        Ok(if self.pre_active { into_pre_active(command) } else { command })
    }

    fn response(&self, context: &MutationContext<'_>, reply: &Reply) -> Result<wire::Key, Refusal> {
        added_version_response(context.state, &self.name, reply, self.pre_active)
    }
}

/// Returns the nested `CreateKeyRequest`. `request_id` and `validate_only` must be set on the outer request, or a
/// request meant as a dry run would be executed.
fn create_request(request: &wire::ImportKeyRequest) -> Result<&wire::CreateKeyRequest, Refusal> {
    match &request.key {
        Some(key) if key.request_id.is_empty() && !key.validate_only => Ok(key),
        Some(_) => Err(Refusal::invalid("set `request_id` and `validate_only` on the request, not on its `key`")),
        None => Err(Refusal::invalid("`key` is missing: specify the key to create")),
    }
}

/// Replaces a wrapped key with its SHA-256 digest, because the wrapped key itself could be replayed in another import.
fn replace_with_digest(material: &mut wire::WrappedKey) {
    material.wrapped_key = crypto::hash::sha256(&material.wrapped_key).to_vec();
}

fn import_to_prepared(unsealed: &UnsealedNode, material: Result<Prepared, Refusal>) -> Result<Prepared, ProposalError> {
    match material {
        Err(refusal) if refusal.reason == Reason::NoQuorum && !unsealed.is_leader() => Err(ProposalError::NotLeader),
        material => material.map_err(ProposalError::Refused),
    }
}

/// Unwraps imported key material. The wrapping key version must be currently usable.
async fn unwrap_imported(
    unsealed: &UnsealedNode,
    namespace: &NamespaceName,
    imported: Option<&wire::WrappedKey>,
    algorithm: Algorithm,
) -> Result<Prepared, Refusal> {
    let imported = imported
        .ok_or_else(|| Refusal::invalid("`material` is missing: wrap the key with the public key of a wrapping key"))?;
    let has_versions = imported.format() == wire::KeyFormat::VaultVersions;
    let format = (!has_versions).then(|| kms::parse_format(imported.format, algorithm)).transpose()?;
    // A newly elected leader may not have applied the wrapping key yet, so use a linearizable read before refusing.
    check_wrapping_key(&*unsealed.fresh_state().await?, namespace, imported)?;
    let unwrap_task = async {
        let permit = unsealed.keyring.acquire_cpu_permit(Some(namespace)).await?;
        // Like any key operation, this needs the lease and a version that is still usable once the permit is acquired.
        unsealed.check_serving()?;
        let (_, name) = resource_name::key(&imported.wrapping_key)?;
        let wrapping_material = material_in(unsealed, &unsealed.state(), namespace, &name, imported.wrapping_version)?;
        let wrapped = imported.wrapped_key.clone();
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            Ok(match format {
                Some(format) => {
                    Prepared::new(Arc::new(::kms::unwrap_import(&wrapping_material, &wrapped, algorithm, format)?))
                }
                None => Prepared::new(unwrap_versions(&wrapping_material, &wrapped, algorithm)?),
            })
        });
        task.await.map_err(|_| Refusal::new(Reason::Internal, "cannot unwrap the imported key"))?
    };
    tokio::select! {
        material = unwrap_task => material,
        () = unsealed.stop.cancelled() => Err(Refusal::new(Reason::Sealed, "the node was sealed during the request")),
    }
}

/// Wraps numbered versions for a key under its namespace's key.
fn wrap_versions(
    context: &MutationContext<'_>,
    namespace: &NamespaceName,
    key_id: KeyId,
    algorithm: Algorithm,
    versions: &[CheckedVersion],
) -> Result<Vec<ImportedMaterial>, Refusal> {
    let row =
        context.state.namespace(namespace).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, namespace))?;
    let wrap = |version: &CheckedVersion| {
        let binding = MaterialWrapContext { namespace, key_id, version: version.number, algorithm };
        let material =
            context.keyring.wrap_material(namespace_kek(context.state, row), binding, Some(&version.material()?))?;
        Ok(ImportedMaterial { number: version.number, active_since: version.created, material })
    };
    versions.iter().map(wrap).collect()
}

/// Returns the cost of unwrapping `material`, and of checking as many RSA keys as fit in it.
fn import_cost(material: Option<&wire::WrappedKey>) -> Cost {
    let bytes =
        material.filter(|key| key.format() == wire::KeyFormat::VaultVersions).map_or(0, |key| key.wrapped_key.len());
    Cost { rsa_operations: 1 + bytes.min(VAULT_IMPORT_BYTES_MAX) as u64 / 2_500, ..Cost::default() }
}

/// Checks that the imported material was unwrapped and that the wrapping key is still usable.
fn check_imported(
    context: &MutationContext<'_>,
    namespace: &NamespaceName,
    imported: Option<&wire::WrappedKey>,
) -> Result<(), Refusal> {
    let has_versions = context.prepared.get::<Vec<CheckedVersion>>().is_some();
    let imported = imported.filter(|_| has_versions || prepared_material(&context.prepared).is_some());
    // Without this check, a new key would be generated in place of the imported one.
    let imported = imported.ok_or_else(|| Refusal::new(Reason::Internal, "the unwrapped key material is missing"))?;
    check_wrapping_key(context.state, namespace, imported)
}

fn check_wrapping_key(state: &State, namespace: &NamespaceName, imported: &wire::WrappedKey) -> Result<(), Refusal> {
    let (ns, name) = resource_name::key(&imported.wrapping_key)?;
    if ns != *namespace {
        return Err(Refusal::invalid(
            "the wrapping key is in another namespace: use a wrapping key in the same namespace as the imported key",
        ));
    }
    let key = find_key(state, &ns, &name)?;
    let number = imported.wrapping_version;
    if number == 0 {
        return Err(Refusal::invalid(
            "`wrapping_version` is missing: specify the version whose public key wrapped the material",
        ));
    }
    if state.key_version(&key.id, number).is_none() {
        return Err(Refusal::not_found(ResourceKind::KeyVersion, &number));
    }
    usable_version(state, &ns, &name, number).map(drop)
}

/// Runs as a query, and creates the approval if the export is refused for lack of one.
impl CustomRequest<KmsFeature> for wire::ExportKeyVersionRequest {
    async fn handle(
        self,
        node: &Arc<Node>,
        context: RequestContext,
    ) -> Result<Response<wire::ExportKeyVersionResponse>, Refusal> {
        let action = Action::ExportKeyVersion;
        let change = encode_for_approval(self.clone());
        let credentials = context.credentials.clone();
        match query::serve(node, context, self).await {
            Err(refusal) => Err(approval::request_key_use_approval(node, &credentials, action, change, refusal).await),
            response => response,
        }
    }
}

impl Query<KmsFeature> for wire::ExportKeyVersionRequest {
    fn needs_newer_state(&self, state: &StateView, _target: &Target) -> bool {
        is_key_or_version_missing(state, &self.name, [self.version])
    }

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.name)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ExportKeyVersionResponse, Detail), Refusal> {
        let (ns, key) = context.target.key()?;
        let recipient = Recipient::parse(&self.recipient_public_key)?;
        check_exportable_version(context, (&ns, &key), self.version)?;
        let approval = consume_approval(context, &self).await?;
        // Consuming the approval may have waited for the leader, so check that access was not revoked in the meantime.
        let current = QueryContext { state: context.unsealed.state(), ..*context };
        reauthorize(&current, context.target, (&ns, &key))?;
        let (row, version) = check_exportable_version(&current, (&ns, &key), self.version)?;
        let id = row.id;
        let algorithm = row.algorithm;
        let detail = Detail::new().count("version", u64::from(version));
        let detail = match approval {
            Some(approval) => detail.text("approval", &approval),
            None => detail,
        };
        let detail = detail.with("recipient", DetailValue::Digest(recipient.digest()));
        let wrap = |material: &::kms::KeyMaterial, recipient: Recipient| ::kms::wrap_export(material, &recipient);
        let items = vec![Ok((version, recipient))];
        let exported = run_key_operation(&current, Action::ExportKeyVersion, (&ns, &key), items, wrap).await?;
        let first = exported.into_iter().next();
        let (_, wrapped) = first.ok_or_else(|| Refusal::new(Reason::Internal, "the export produced no result"))??;
        let check_value = current.state.key_version(&id, version).and_then(::kms::KeyVersion::check_value);
        let response = wire::ExportKeyVersionResponse {
            wrapped_key: wrapped,
            version,
            format: kms::format_to_wire(::kms::KeyFormat::default_for(algorithm)).into(),
            algorithm: kms::algorithm_to_wire(algorithm).into(),
            check_value: check_value.map(::kms::CheckValue::to_hex).unwrap_or_default(),
        };
        Ok((response, detail))
    }
}

/// Consumes an export's approval. This is the only part of an export that changes state and runs on the leader.
impl Mutation<KmsFeature> for wire::ExportKeyVersionRequest {
    request_fields!();

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        target(&self.name)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        let principal = &context.caller.principal;
        let now = clock::now(context.state);
        let approval = context.state.check_change_approved(principal, &change_digest(self), now)?;
        let approval = approval.ok_or_else(|| {
            Refusal::new(Reason::Conflict, "approval rules were turned off during the export: try again")
        })?;
        Ok(Command::Approval(ApprovalCommand::Delete { approval, action: Action::ExportKeyVersion }))
    }
}

/// Checks that a version may be exported, and returns its key and version number. Zero means the primary version.
fn check_exportable_version<'a>(
    context: &'a QueryContext<'_>,
    (ns, key): (&NamespaceName, &KeyName),
    version: u32,
) -> Result<(&'a ::kms::Key, u32), Refusal> {
    check_version_exists(context, (ns, key), version)?;
    let row = find_key(&context.state, ns, key)?;
    row.check_exportable()?;
    let version = if version == 0 { row.primary } else { version };
    require_version(context, ns, key, version)?;
    Ok((row, version))
}

/// Consumes the approval for an export if the rules require one, and returns its name. A log entry ensures that it is
/// consumed only once.
async fn consume_approval(
    context: &QueryContext<'_>,
    request: &wire::ExportKeyVersionRequest,
) -> Result<Option<String>, Refusal> {
    if context.state.approval_rules().is_none() {
        return Ok(None);
    }
    if request.version == 0 {
        return Err(Refusal::invalid(
            "`version` is missing: an export that requires approval must name a specific version",
        ));
    }
    let principal = &context.caller.principal;
    let consumed = match find_consumed_approval(&context.state, principal, request) {
        // This node may not have applied the final approval yet.
        Err(refusal) if refusal.reason == Reason::ApprovalRequired => {
            find_consumed_approval(&*context.unsealed.fresh_state().await?, principal, request)
        }
        consumed => consumed,
    };
    if let Some(consumed) = consumed? {
        return Ok(Some(approval_name(consumed)));
    }
    let mut request = request.clone();
    ensure_request_id(&mut request.request_id);
    approval::consume_approval(context.node, context.unsealed, request.clone(), context.caller).await?;
    match find_consumed_approval(&*context.unsealed.fresh_state().await?, principal, &request)? {
        Some(consumed) => Ok(Some(approval_name(consumed))),
        None => Err(Refusal::new(Reason::Internal, "the export did not consume an approval")),
    }
}

/// Returns the approval that an earlier attempt of this request consumed. `None` means that the export is approved and
/// the approval has yet to be consumed.
fn find_consumed_approval(
    state: &State,
    principal: &Principal,
    request: &wire::ExportKeyVersionRequest,
) -> Result<Option<Revision>, Refusal> {
    let digest = change_digest(request);
    let record = RequestId::parse(&request.request_id).and_then(|id| state.idempotency_record(principal, id));
    match record.filter(|record| record.body_hash == digest).map(|record| &record.outcome) {
        Some(Ok(Reply::Approval(consumed))) => Ok(Some(*consumed)),
        _ => state.check_change_approved(principal, &digest, clock::now(state)).map(|_| None),
    }
}

/// Returns the digest by which an approval is matched, which covers the key version and the recipient.
fn change_digest(request: &wire::ExportKeyVersionRequest) -> [u8; 32] {
    crypto::hash::sha256(&change_bytes(Action::ExportKeyVersion, &encode_for_approval(request.clone())))
}

fn approval_name(id: Revision) -> String {
    format!("approvals/{}", id.0)
}
