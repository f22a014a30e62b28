//! Creates, updates, rotates, enables and disables keys. The `kms` crate defines the lifecycle rules.

use kms::key::ChangeStamp;
use kms::{
    Algorithm, ImportedMaterial, Key, KeyChange, KeySettings, KeyVersion, MinPeriods, Origin, RotationCause,
    UsagePolicy, WrappedMaterial,
};
use types::{KeyId, KeyName, NamespaceName, Reason, Refusal, ResourceKind};

use super::activity::check_not_in_use;
use crate::areas::context::{ApplyContext, HandlerResult, refuse};
use crate::areas::values::Values;
use crate::areas::{budgets, checks, protection};
use crate::limits::{DESTROYED_KEY_RETENTION, KEY_RECORDS_MAX, KEYS_MAX, VAULT_IMPORT_VERSIONS_MAX, VERSIONS_MAX};
use crate::model::MaterialId;
use crate::model::Reply;
use crate::store::indexes::memory::key_bytes;

/// Parameters of a new key.
pub(crate) struct NewKey<'a> {
    pub(super) id: KeyId,
    pub(super) algorithm: Algorithm,
    pub(super) settings: &'a KeySettings,
    pub(super) material: &'a WrappedMaterial,
}

/// Parameters of a new key version.
pub(crate) struct NewVersion<'a> {
    pub(super) expected_last_version: u32,
    pub(super) cause: RotationCause,
    pub(super) material: &'a WrappedMaterial,
}

pub(crate) fn create(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    name: &KeyName,
    new: NewKey<'_>,
) -> HandlerResult {
    let (key, version) = new_key(ctx, namespace, name, &new)?;
    let number = key.primary;
    ctx.audit_changes(&Values::new(), &values(&key));
    write(ctx, namespace, name, key, Some((number, version)));
    ctx.audit_count("version", u64::from(number));
    ctx.audit_text("algorithm", new.algorithm.as_str());
    audit_origin(ctx, new.material.origin);
    Ok(Reply::Version(number))
}

/// Creates a key with numbered versions. `new` has the material of the first.
pub(crate) fn import(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    name: &KeyName,
    new: NewKey<'_>,
    versions: &[ImportedMaterial],
) -> HandlerResult {
    let (mut key, _) = new_key(ctx, namespace, name, &new)?;
    key.discard_first_version();
    let settings = values(&key);
    let reply = add_imported(ctx, namespace, name, key, versions)?;
    ctx.audit_changes(&Values::new(), &settings);
    ctx.audit_text("algorithm", new.algorithm.as_str());
    Ok(reply)
}

pub(crate) fn import_versions(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    name: &KeyName,
    versions: &[ImportedMaterial],
) -> HandlerResult {
    let key = find_key(ctx, namespace, name)?;
    ctx.state.check_usable(namespace)?;
    check_origin(ctx, namespace, name, &key, first_material(versions)?)?;
    add_imported(ctx, namespace, name, key, versions)
}

/// Returns the material of the first imported version, after checking their number.
pub(crate) fn first_material(versions: &[ImportedMaterial]) -> Result<&WrappedMaterial, Refusal> {
    match versions.first().filter(|_| versions.len() <= VAULT_IMPORT_VERSIONS_MAX) {
        Some(first) => Ok(&first.material),
        None => refuse(Reason::InvalidArgument, format!("an import needs 1 to {VAULT_IMPORT_VERSIONS_MAX} versions")),
    }
}

/// Adds all versions or none. The last import that is accepted can exceed the quota on versions.
fn add_imported(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    name: &KeyName,
    mut key: Key,
    versions: &[ImportedMaterial],
) -> HandlerResult {
    checks::version_capacity(ctx.state, RotationCause::Operator, VERSIONS_MAX)?;
    checks::quota(ctx.state, namespace, checks::Quota::Versions)?;
    let id = key.id;
    let mut rows = Vec::new();
    let mut newest = ctx.state.all_versions(&id).next_back().map_or(0, |(number, _)| number);
    for version in versions {
        checks::material(key.algorithm, &version.material)?;
        rows.push((version.number, key.import_version(version.clone(), newest, at(ctx))?));
        newest = version.number;
    }
    rows.into_iter().for_each(|(number, row)| write_version(ctx, id, number, row));
    write(ctx, namespace, name, key, None);
    ctx.audit_count("version", u64::from(newest));
    ctx.audit_count("versions", versions.len() as u64);
    audit_origin(ctx, first_material(versions)?.origin);
    Ok(Reply::Version(newest))
}

/// Checks that a key can be created, and returns its row and that of version 1.
fn new_key(
    ctx: &ApplyContext<'_>,
    namespace: &NamespaceName,
    name: &KeyName,
    new: &NewKey<'_>,
) -> Result<(Key, KeyVersion), Refusal> {
    let &NewKey { id, algorithm, settings, material } = new;
    let min_periods = min_periods(ctx, namespace)?;
    ctx.state.check_not_closed(namespace)?;
    if let Some(at) = ctx.state.key(namespace, name).and_then(|key| key.destroyed) {
        let reserved_until = at.at_least(DESTROYED_KEY_RETENTION).time(ctx.now);
        let message = format!(
            "key `{name}` was destroyed and its name is reserved until at least {reserved_until}: choose another name"
        );
        return refuse(Reason::AlreadyExists, message);
    }
    if ctx.state.key(namespace, name).is_some() {
        return refuse(Reason::AlreadyExists, format!("key `{name}` already exists: choose another name"));
    }
    if ctx.state.key_by_id(&id).is_some() {
        return refuse(Reason::AlreadyExists, "the key ID is already in use: generate another");
    }
    checks::key_capacity(ctx.state, KEYS_MAX, KEY_RECORDS_MAX)?;
    checks::quota(ctx.state, namespace, checks::Quota::Keys)?;
    let used = usize::try_from(ctx.state.key_and_entry_counts(namespace).0).unwrap_or(usize::MAX);
    checks::fair_share("keys", used, KEY_RECORDS_MAX.saturating_sub(ctx.state.key_table().len()))?;
    checks::material(algorithm, material)?;
    if let Some(vault_name) = settings.vault.as_ref().and_then(|vault| vault.name.as_ref()) {
        ctx.state.check_new_vault_name(namespace, name, vault_name)?;
    }
    Key::create(id, algorithm, settings.clone(), min_periods, material.clone(), at(ctx))
}

pub(crate) fn update(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    name: &KeyName,
    change: &KeyChange,
) -> HandlerResult {
    let min_periods = min_periods(ctx, namespace)?;
    let mut key = find_key(ctx, namespace, name)?;
    ctx.state.check_not_closed(namespace)?;
    let primary = find_version(ctx, &key, key.primary)?;
    let old_min_version = key.min_version;
    let usage = ctx.state.usage(&key.id, key.primary).copied();
    let level = key.usage_level(usage.as_ref());
    let old_values = values(&key);
    let old_bytes = key_bytes(&key);
    let old_budget = key.budget;
    let was_sensitive = key.labels.is_sensitive();
    let old_shared_budget = key.shared_budget;
    if let Some(Some(vault_name)) = &change.vault_name
        && key.vault_name() != Some(vault_name)
    {
        ctx.state.check_new_vault_name(namespace, name, vault_name)?;
    }
    key.update(change.clone(), min_periods, &primary, ctx.revision)?;
    if key_bytes(&key) > old_bytes {
        ctx.state.check_memory(namespace)?;
    }
    if key.min_version > old_min_version {
        check_not_in_use(ctx, name, &key, old_min_version..=key.min_version.saturating_sub(1), change.force)?;
    }
    if key.usage_level(usage.as_ref()) != level {
        ctx.audit_text("level", key.usage_level(usage.as_ref()).as_str());
    }
    // This comes before the other details, of which a record holds only a limited number.
    if was_sensitive && !key.labels.is_sensitive() {
        ctx.audit_text("label_removed", "sensitive");
    }
    ctx.audit_changes(&old_values, &values(&key));
    budgets::audit_if_weakened(ctx, old_budget, key.budget);
    budgets::audit_if_weakened(ctx, old_shared_budget, key.shared_budget);
    write(ctx, namespace, name, key, None);
    Ok(Reply::Done)
}

/// Creates a version. It becomes the primary in this entry, or in the one that protects it (invariant 4).
pub(crate) fn add_version(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    name: &KeyName,
    new: NewVersion<'_>,
) -> HandlerResult {
    let NewVersion { expected_last_version, cause, material } = new;
    let mut key = find_key(ctx, namespace, name)?;
    if cause == RotationCause::Created {
        return refuse(Reason::InvalidArgument, "the first version can only be created together with the key");
    }
    if cause.is_automatic() && ctx.state.has_pending_primary(key.id) {
        return refuse(Reason::NotDue, "the previous rotation is not protected yet");
    }
    ctx.state.check_usable(namespace)?;
    checks::material(key.algorithm, material)?;
    check_origin(ctx, namespace, name, &key, material)?;
    checks::version_capacity(ctx.state, cause, VERSIONS_MAX)?;
    if !cause.is_automatic() {
        checks::quota(ctx.state, namespace, checks::Quota::Versions)?;
    }
    let usage = ctx.state.usage(&key.id, key.primary).copied();
    let (number, version) = key.add_version(expected_last_version, cause, usage.as_ref(), material.clone(), at(ctx))?;
    write(ctx, namespace, name, key, Some((number, version)));
    ctx.audit_count("version", u64::from(number));
    ctx.audit_text("cause", cause.as_str());
    audit_origin(ctx, material.origin);
    Ok(Reply::Version(number))
}

/// Adds a pre-active version. Its public key is published, but the primary version does not change.
pub(crate) fn add_pre_active(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    name: &KeyName,
    expected_last_version: u32,
    material: &WrappedMaterial,
) -> HandlerResult {
    let mut key = find_key(ctx, namespace, name)?;
    ctx.state.check_usable(namespace)?;
    checks::material(key.algorithm, material)?;
    check_origin(ctx, namespace, name, &key, material)?;
    checks::version_capacity(ctx.state, RotationCause::Operator, VERSIONS_MAX)?;
    checks::quota(ctx.state, namespace, checks::Quota::Versions)?;
    let (number, version) = key.add_pre_active(expected_last_version, material.clone(), at(ctx))?;
    write(ctx, namespace, name, key, Some((number, version)));
    ctx.audit_count("version", u64::from(number));
    ctx.audit_text("state", kms::VersionState::PreActive.as_str());
    audit_origin(ctx, material.origin);
    Ok(Reply::Version(number))
}

/// Refuses imported material for a key that the cluster generated. A key's origin is that of its first version, whose
/// row is kept even after that version is destroyed.
///
/// Budgets do not count rewraps, which disclose the data to the importer of the new version. An import that is accepted
/// therefore weakens them.
fn check_origin(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    name: &KeyName,
    key: &Key,
    material: &WrappedMaterial,
) -> Result<(), Refusal> {
    let is_imported = |origin: Origin| matches!(origin, Origin::Imported { .. });
    if !is_imported(material.origin) {
        return Ok(());
    }
    if ctx.state.all_versions(&key.id).next().is_some_and(|(_, first)| is_imported(first.origin)) {
        if key.budget.or(key.shared_budget).is_some() || ctx.state.indexes().budgets.has_grant_budgets(namespace) {
            ctx.audit_text("weakened", "budget");
        }
        return Ok(());
    }
    let message = format!(
        "key `{name}` was generated in the cluster and accepts no imported versions: import the material as a new key"
    );
    refuse(Reason::PreconditionFailed, message)
}

pub(crate) fn activate(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    name: &KeyName,
    number: u32,
) -> HandlerResult {
    let mut key = find_key(ctx, namespace, name)?;
    ctx.state.check_usable(namespace)?;
    let mut row = find_version(ctx, &key, number)?;
    let before = key.primary;
    key.activate(number, &mut row, at(ctx))?;
    // If this entry were lost, the version would be pre-active again, and could not decrypt what it had encrypted.
    protection::add_material(ctx, MaterialId::KeyVersion(key.id, number));
    write(ctx, namespace, name, key, Some((number, row)));
    ctx.audit_count_change("primary", before.into(), number.into());
    Ok(Reply::Version(number))
}

pub(crate) fn set_enabled(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    name: &KeyName,
    version: Option<u32>,
    enabled: bool,
) -> HandlerResult {
    let mut key = find_key(ctx, namespace, name)?;
    if enabled {
        ctx.state.check_not_closed(namespace)?;
    }
    let Some(number) = version else {
        if key.set_enabled(enabled, ctx.revision)? {
            ctx.audit_flag_change("enabled", !enabled, enabled);
            write(ctx, namespace, name, key, None);
        }
        return Ok(Reply::Done);
    };
    let mut row = find_version(ctx, &key, number)?;
    let old_state = row.state;
    if row.set_enabled(enabled, ctx.revision)? {
        ctx.audit_text_change("state", old_state.as_str(), row.state.as_str());
        // Bump the key's revision too, so that pending decisions about the key fail their preconditions.
        key.revision = ctx.revision;
        write(ctx, namespace, name, key, Some((number, row)));
    }
    Ok(Reply::Done)
}

pub(crate) fn at(ctx: &ApplyContext<'_>) -> ChangeStamp {
    ChangeStamp { now: ctx.now, revision: ctx.revision }
}

pub(crate) fn min_periods(ctx: &ApplyContext<'_>, namespace: &NamespaceName) -> Result<MinPeriods, Refusal> {
    let row = ctx.state.find_namespace(namespace)?;
    Ok(row.settings.min_periods())
}

/// Returns a key, unless its namespace was destroyed. A namespace that is only scheduled for destruction is accepted.
pub(crate) fn find_key(ctx: &ApplyContext<'_>, namespace: &NamespaceName, name: &KeyName) -> Result<Key, Refusal> {
    let key = ctx.state.key(namespace, name).cloned().ok_or_else(|| Refusal::not_found(ResourceKind::Key, name))?;
    ctx.state.check_not_destroyed(namespace)?;
    Ok(key)
}

pub(crate) fn find_version(ctx: &ApplyContext<'_>, key: &Key, number: u32) -> Result<KeyVersion, Refusal> {
    let row = ctx.state.key_version(&key.id, number).cloned();
    row.ok_or_else(|| Refusal::not_found(ResourceKind::KeyVersion, &number))
}

fn write(
    ctx: &mut ApplyContext<'_>,
    namespace: &NamespaceName,
    name: &KeyName,
    mut key: Key,
    version: Option<(u32, KeyVersion)>,
) {
    if let Some((number, row)) = version {
        write_version(ctx, key.id, number, row);
    }
    protection::defer_primary(ctx, &mut key);
    ctx.state.put_key(namespace.clone(), name.clone(), key);
}

fn write_version(ctx: &mut ApplyContext<'_>, id: KeyId, number: u32, row: KeyVersion) {
    if ctx.state.key_version(&id, number).is_none() {
        protection::add_material(ctx, MaterialId::KeyVersion(id, number));
    }
    ctx.state.put_version((id, number), row);
}

/// Records the wrapping key of an import. If that key is ever compromised, so is the imported material.
fn audit_origin(ctx: &mut ApplyContext<'_>, origin: Origin) {
    if let Origin::Imported { wrapping_key, wrapping_version } = origin {
        let name = ctx.state.key_by_id(&wrapping_key).map(|(ns, name, _)| format!("namespaces/{ns}/keys/{name}"));
        let name = name.unwrap_or_else(|| wrapping_key.to_hex());
        ctx.audit_text("wrapping_key", &format!("{name}/versions/{wrapping_version}"));
    }
}

/// Returns a key's settings for its audit records.
fn values(key: &Key) -> Values {
    let UsagePolicy { rotate_after, usage_limit } = key.usage;
    let masking = key.masking.as_ref();
    Values::new()
        .count("rotation_period_ms", key.rotation.map(|rotation| rotation.period.0))
        .count("rotation_jitter_ms", key.rotation.map(|rotation| rotation.jitter.0))
        .count("waiting_period_ms", key.waiting_period.0)
        .count("min_version", u64::from(key.min_version))
        .count("rotate_after_uses", rotate_after.uses)
        .count("rotate_after_bytes", rotate_after.bytes)
        .count("usage_limit_uses", usage_limit.uses)
        .count("usage_limit_bytes", usage_limit.bytes)
        .list("budget", key.budget)
        .list("shared_budget", key.shared_budget)
        .flag("deletion_protection", key.deletion_protection)
        .flag("exportable", key.exportable)
        .text(
            "template",
            masking.and_then(|masking| masking.template.as_ref()).map_or("", |template| template.as_str()),
        )
        .count("reveal_first", masking.map(|masking| u64::from(masking.reveal_first)))
        .count("reveal_last", masking.map(|masking| u64::from(masking.reveal_last)))
        .text("vault_name", key.vault_name().map_or("", |name| name.path.as_str()))
        .text("derivation", key.derivation().as_str())
        .count("min_encryption_version", key.vault.as_ref().map(|vault| u64::from(vault.min_encryption_version)))
        .list("rotation_paused", key.is_rotation_paused().then_some("on"))
        .labels(&key.labels)
        .text("description", &key.description)
        .digest("aws_key_policy", key.aws_key_policy.as_bytes())
}
