//! Moves transit keys. Key material is read from a backup, wrapped for the cluster in memory, and never stored.

use std::collections::{BTreeMap, BTreeSet};

use chancery_client::proto::access::v1::Policy;
use chancery_client::proto::compat::v1::Mount;
use chancery_client::proto::kms::v1 as api;
use chancery_client::proto::kms::v1::{
    CreateKeyRequest, DisableKeyRequest, EnableKeyRequest, GetKeyRequest, GetPublicKeyRequest, ImportKeyRequest,
    ImportKeyVersionRequest, Key, KeyFormat, ListAliasesRequest, ListKeyVersionsRequest, ListKeysRequest,
    UpdateKeyRequest, WrappedKey,
};
use chancery_client::{Client, key_wrap};
use cli_common::input::algorithms::parse_algorithm;
use cli_common::input::pagination::fetch_all;
use cli_common::input::values::short_name;
use cli_common::{Exit, Failure};
use futures::StreamExt as _;
use kms::Algorithm;
use kms::vault::{Derivation, ImportedVersion, MOUNT_LABEL, encode_versions, native_name, short_hash, unique_name};
use manifest::Document;
use serde_json::json;
use types::limits::VAULT_IMPORT_VERSIONS_MAX;
use types::{KeyName, NamespaceName};

use super::backup::{self, Backup};
use super::client::Data;
use super::lookup::optional;
use super::plan::{Engine, EngineKey, Plan, Step, mask, when_approved};
use super::{CONCURRENCY, Migration};
use crate::report::{Action, Item, Urgency};

/// The label that tells an imported key from one that was created in the mount.
pub(super) const IMPORTED_LABEL: &str = "vault-imported";
const RENAME: &str = "give that key another name with `chancery key update KEY --vault-name MOUNT/NAME`";
/// So many of the longest paths fit into one statement of a policy.
const STATEMENT_PATHS_MAX: usize = 16;
const WRAPPING_KEY: &str = "vault-migration";
const WRAPPING_ALGORITHM: api::Algorithm = api::Algorithm::RsaAesKeyWrap3072Sha256;
pub(super) const EXPORTABLE: &str = "`apply` sets `exportable` and `allow_plaintext_backup`, which Vault cannot undo. \
                                     A token that may read `export/` or `backup/` can then read the key. If Terraform \
                                     manages the key, set both to true in its files first.";

/// A key in Vault that can move.
pub(super) struct SourceKey {
    pub(super) mount: String,
    pub(super) name: String,
    pub(super) algorithm: Algorithm,
    pub(super) derivation: Derivation,
    /// The value of [`MOUNT_LABEL`].
    label: String,
    data: Data,
}

/// Returns the selected ones of a mount's `names`, each with the key or the reason why it cannot move.
pub(super) async fn read_keys(
    migration: &Migration,
    mount: &str,
    names: &[String],
) -> Vec<(String, Result<SourceKey, Failure>)> {
    let selected = names.iter().filter(|name| migration.selection.includes(&format!("{mount}/{name}")));
    let reads = selected.map(async |name| (name.clone(), SourceKey::read(migration, mount, name).await));
    futures::stream::iter(reads).buffered(CONCURRENCY).collect().await
}

/// Returns the keys of a namespace, which need not exist.
pub(super) async fn list_keys(client: &Client, parent: &str) -> Result<Vec<Key>, Failure> {
    let request = ListKeysRequest { parent: parent.to_owned(), ..Default::default() };
    Ok(optional(fetch_all(request, &client.keys()).await)?.unwrap_or_default())
}

/// Adds a mount's keys to `engine`, and plans to move those that are selected.
pub(super) async fn plan(
    plan: &mut Plan<'_>,
    engine: &mut Engine,
    mount: &Mount,
    is_selected: bool,
) -> Result<(), Failure> {
    let migration = plan.migration;
    let local_mount = migration.local_path(&engine.path);
    let parent = format!("namespaces/{}", engine.namespace);
    let label = unique_name(&local_mount);
    let keys = list_keys(&migration.client, &parent).await?;
    let by_vault_name: BTreeMap<&str, &Key> = keys
        .iter()
        .filter_map(|key| Some((key.vault_name.strip_prefix(&local_mount)?.strip_prefix('/')?, key)))
        .collect();
    for (name, key) in by_vault_name.iter().filter(|(_, key)| key.labels.get(MOUNT_LABEL) == Some(&label)) {
        engine.keys.extend(engine_key(name, &key.name));
    }
    if !is_selected {
        return Ok(());
    }
    plan.key_namespaces.insert(engine.namespace.clone());
    let request = ListAliasesRequest { parent: parent.clone(), ..Default::default() };
    let aliases = optional(fetch_all(request, &migration.client.keys()).await)?.unwrap_or_default();
    let by_id: BTreeMap<&str, &Key> = keys.iter().map(|key| (short_name(&key.name), key)).collect();
    let mut names = migration.vault.list(&format!("{}/keys", engine.path)).await?;
    for (name, source) in read_keys(migration, &engine.path, &names).await {
        let path = format!("{}/{name}", engine.path);
        let existing = by_vault_name.get(name.as_str()).copied();
        let plain = native_name(&name);
        let hashed = format!("{plain}-{}", short_hash(&format!("{local_mount}/{name}")));
        let resource = |id: &str| format!("{parent}/keys/{id}");
        let is_taken =
            plain == WRAPPING_KEY || by_id.contains_key(plain.as_str()) || plan.new_names.contains(&resource(&plain));
        let target = existing.map_or_else(|| resource(if is_taken { &hashed } else { &plain }), |key| key.name.clone());
        // Vault's clients reach a native key or alias under its own name, so importing would take it from them.
        let is_native = |key: &Key| {
            !key.labels.contains_key(MOUNT_LABEL) && key.destroy_time.or(key.scheduled_destroy_time).is_none()
        };
        let is_shadowing = existing.is_none()
            && (by_id.get(name.as_str()).is_some_and(|key| key.vault_name.is_empty() && is_native(key))
                || aliases.iter().any(|alias| short_name(&alias.name) == name));
        // A second copy would escape whatever restricts the first.
        let deleted = [hashed, plain].into_iter().filter_map(|id| by_id.get(id.as_str())).find(|key| {
            key.labels.get(MOUNT_LABEL) == Some(&label)
                && key.labels.contains_key(IMPORTED_LABEL)
                && (key.vault_name.is_empty() || key.destroy_time.or(key.scheduled_destroy_time).is_some())
        });
        let deleted = deleted.filter(|_| existing.is_none());
        let step = source.and_then(|source| {
            if let Some(key) = deleted {
                let advice = "undo that with `chancery key restore` or `key update --vault-name`, or exclude it";
                let message = format!("its import, {}, was deleted or lost its Vault name: {advice}", key.name);
                return Err(Failure::new(Exit::Conflict, message));
            }
            if is_shadowing {
                let message = format!("the name is taken by a key or alias in {parent}: delete the alias, or {RENAME}");
                return Err(Failure::new(Exit::Conflict, message));
            }
            let new_key = engine_key(&name, &target).filter(|_| existing.is_none());
            let step = plan_key(migration, source, existing, &parent, &target)?;
            engine.keys.extend(new_key);
            plan.new_names.insert(target.clone());
            Ok(step)
        });
        match step {
            Ok(step) => plan.steps.push(step),
            Err(failure) => plan.note(Item::failed("key", &path, &failure)),
        }
    }
    let moved: BTreeSet<&String> = engine.keys.iter().map(|key| &key.name).collect();
    names.retain(|name| !moved.contains(name));
    if mount.create_on_encrypt && !names.is_empty() {
        plan.steps.push(forbid_creation(&engine.path, mount, &names));
    }
    Ok(())
}

/// Disables a namespace's wrapping key, so that recorded imports cannot be replayed. Returns an item if that fails.
pub(super) async fn disable_wrapping_key(client: &Client, namespace: &NamespaceName) -> Option<Item> {
    let keys = client.keys();
    let parent = format!("namespaces/{namespace}");
    let result = match find_wrapping_key(client, &parent).await {
        Ok((_, Some(key))) if key.enabled && key.algorithm() == WRAPPING_ALGORITHM => keys
            .disable(DisableKeyRequest { name: key.name, ..Default::default() })
            .await
            .map(drop)
            .map_err(Failure::from),
        other => other.map(drop),
    };
    let name = format!("{parent}/keys/{WRAPPING_KEY}");
    result.err().map(|failure| Item::failed("key", &name, &failure.with_prefix("cannot disable the wrapping key")))
}

impl SourceKey {
    async fn read(migration: &Migration, mount: &str, name: &str) -> Result<Self, Failure> {
        let invalid = |message: String| Failure::new(Exit::Invalid, message);
        kms::vault::check_key_name(name).map_err(|refusal| invalid(refusal.message))?;
        let data = migration.vault.read(&format!("{mount}/keys/{name}")).await?;
        let algorithm = kms::vault::parse_type(data.text("type"));
        let algorithm =
            algorithm.ok_or_else(|| invalid(format!("the key type `{}` is not supported", data.text("type"))))?;
        let derivation = match (data.flag("derived"), data.flag("convergent_encryption")) {
            (false, _) => Derivation::None,
            (true, false) => Derivation::Derived,
            (true, true) => Derivation::Convergent,
        };
        if data.text("kdf") == "hmac-sha256-counter" {
            return Err(invalid(backup::OLD_KDF.to_owned()));
        }
        if let version @ (1 | 2) = data.number("convergent_encryption_version") {
            return Err(invalid(backup::unsupported_convergent(version.cast_signed())));
        }
        if data.flag("soft_deleted") {
            return Err(invalid("the key is soft-deleted: restore it, or exclude it".to_owned()));
        }
        let label = unique_name(&migration.local_path(mount));
        Ok(Self { mount: mount.to_owned(), name: name.to_owned(), algorithm, derivation, label, data })
    }

    pub(super) fn path(&self) -> String {
        format!("{}/{}", self.mount, self.name)
    }

    pub(super) fn latest_version(&self) -> u32 {
        self.version("latest_version")
    }

    /// Returns the request that gives a key the settings of this one. It has no name and no mask.
    pub(super) fn settings(&self) -> UpdateKeyRequest {
        UpdateKeyRequest {
            min_version: self.version("min_decryption_version").max(1),
            min_encryption_version: self.version("min_encryption_version"),
            deletion_protection: !self.data.flag("deletion_allowed"),
            rotation_period: self.data.duration("auto_rotate_period"),
            force: true,
            ..Default::default()
        }
    }

    /// Returns the fields of `key` that should follow Vault's. A restriction that was added here stays.
    pub(super) fn changed_settings(&self, key: &Key) -> Vec<&'static str> {
        let wanted = self.settings();
        let seconds = |period: Option<prost_types::Duration>| period.map_or(i64::MAX, |period| period.seconds);
        let fields = [
            ("min_version", wanted.min_version > key.min_version),
            ("min_encryption_version", wanted.min_encryption_version > key.min_encryption_version),
            ("deletion_protection", wanted.deletion_protection && !key.deletion_protection),
            ("rotation_period", seconds(wanted.rotation_period) < seconds(key.rotation_period)),
        ];
        fields.into_iter().filter_map(|(field, differs)| differs.then_some(field)).collect()
    }

    /// Checks, as far as is possible without key material, that `key` was imported from this key.
    pub(super) fn check_is_source_of(&self, key: &Key) -> Result<(), Failure> {
        let is_same_kind = key.algorithm() == self.api_algorithm() && key.derivation() == self.api_derivation();
        let is_imported = key.labels.get(MOUNT_LABEL) == Some(&self.label) && key.labels.contains_key(IMPORTED_LABEL);
        if is_imported && is_same_kind && self.is_exportable() {
            return Ok(());
        }
        let message = format!("the name is taken by {}, which was not imported from this key: {RENAME}", key.name);
        Err(Failure::new(Exit::Conflict, message))
    }

    /// Checks that Vault has no later version than the finished `key`.
    pub(super) fn check_not_ahead_of(&self, key: &Key) -> Result<(), Failure> {
        let latest = self.latest_version();
        if latest > key.primary_version {
            let message = format!("the servers have diverged: Vault created v{latest} after `finish`");
            return Err(Failure::new(Exit::Conflict, message));
        }
        Ok(())
    }

    pub(super) async fn read_backup(&self, migration: &Migration) -> Result<Backup, Failure> {
        let json = migration.vault.backup(&self.mount, &self.name).await?;
        let backup =
            Backup::parse(json.expose(), self.algorithm).map_err(|reason| Failure::new(Exit::Invalid, reason))?;
        if backup.derivation != self.derivation || !backup.check_values.contains_key(&self.latest_version()) {
            return Err(Failure::new(Exit::Invalid, "the key's backup does not match its settings"));
        }
        Ok(backup)
    }

    /// Returns the labels of the imported key. Vault's tools must read the options that the move leaves in Vault.
    fn labels(&self) -> BTreeMap<String, String> {
        let option = |name: &str| format!("{}{name}", kms::vault::OPTION_LABEL_PREFIX);
        let flags = [IMPORTED_LABEL.to_owned(), option("exportable"), option("allow_plaintext_backup")];
        let size = Some(self.data.number("key_size")).filter(|size| *size != 0);
        let mut labels = BTreeMap::from(flags.map(|name| (name, "true".to_owned())));
        labels.insert(MOUNT_LABEL.to_owned(), self.label.clone());
        labels.extend(size.map(|size| (option("key_size"), size.to_string())));
        labels
    }

    fn version(&self, field: &str) -> u32 {
        u32::try_from(self.data.number(field)).unwrap_or(u32::MAX)
    }

    fn is_exportable(&self) -> bool {
        self.data.flag("exportable") && self.data.flag("allow_plaintext_backup")
    }

    fn api_algorithm(&self) -> api::Algorithm {
        parse_algorithm(self.algorithm.as_str())
    }

    fn api_derivation(&self) -> api::Derivation {
        match self.derivation {
            Derivation::None => api::Derivation::Unspecified,
            Derivation::Derived => api::Derivation::Derived,
            Derivation::Convergent => api::Derivation::Convergent,
        }
    }
}

/// Checks that every version which both servers have is the same, and that there is one.
pub(super) async fn compare_versions(client: &Client, key: &Key, backup: &Backup) -> Result<(), Failure> {
    let request = ListKeyVersionsRequest { parent: key.name.clone(), ..Default::default() };
    let mut versions = fetch_all(request, &client.keys()).await?;
    versions.retain(|version| !version.check_value.is_empty() && backup.check_values.contains_key(&version.version));
    let (same, different): (Vec<_>, Vec<_>) =
        versions.iter().partition(|version| backup.check_values.get(&version.version) == Some(&version.check_value));
    let message = match (same.is_empty(), different.last()) {
        (false, None) => return Ok(()),
        (true, _) => format!("the name is taken by {}, which has no version in common with Vault's key", key.name),
        (false, Some(version)) => {
            format!("the servers have diverged: their check values for v{} differ", version.version)
        }
    };
    Err(Failure::new(Exit::Conflict, message))
}

/// Formats a range of versions.
pub(super) fn version_range(first: u32, last: u32) -> String {
    if first == last { format!("v{last}") } else { format!("v{first} to v{last}") }
}

/// Keeps an encryption from creating a second key with the name of one that stays in Vault, whose ciphertexts would
/// look like those of the first.
fn forbid_creation<'a>(path: &str, mount: &Mount, names: &[String]) -> Step<'a> {
    let statement = |names: &[String]| {
        let paths: Vec<String> = names.iter().map(|name| format!("{}/encrypt/{name}", mount.path)).collect();
        format!(
            "forbid (principal, action == Action::\"CreateKey\", resource)\n\
             when {{ context has vault && {paths:?}.contains(context.vault.path) }};\n"
        )
    };
    let name = format!("{}/policies/vault-keys-{}", mount.namespace, short_hash(&mount.path));
    let mut item = Item::new("policy", path, Action::Unchanged, "stops encryptions with the keys that stay in Vault");
    item.target.clone_from(&name);
    let text = names.chunks(STATEMENT_PATHS_MAX).map(statement).collect();
    Step::declare(item, vec![Document::new("Policy", &Policy { name, text, ..Policy::default() })])
}

fn engine_key(name: &str, resource: &str) -> Option<EngineKey> {
    Some(EngineKey { name: name.to_owned(), id: KeyName::parse(short_name(resource)).ok()? })
}

fn plan_key<'a>(
    migration: &'a Migration,
    source: SourceKey,
    existing: Option<&Key>,
    parent: &str,
    target: &str,
) -> Result<Step<'a>, Failure> {
    let latest = source.latest_version();
    let settings = source.settings();
    let mut item = Item::new("key", &source.path(), Action::Create, "");
    item.target = target.to_owned();
    if let Some(key) = existing {
        source.check_is_source_of(key)?;
        if !key.rotation_paused {
            source.check_not_ahead_of(key)?;
            item.action = Action::Unchanged;
            item.detail = "finished, so it no longer follows Vault".to_owned();
            let key = key.clone();
            let compare =
                async move { compare_versions(&migration.client, &key, &source.read_backup(migration).await?).await };
            return Ok(Step::new(item, compare));
        }
        if key.primary_version > latest {
            let message = format!("the servers have diverged: v{} exists only here", key.primary_version);
            return Err(Failure::new(Exit::Conflict, message));
        }
        if key.min_version > settings.min_version || key.min_encryption_version > settings.min_encryption_version {
            item.warnings
                .push("its minimum version is higher here, and stays: `chancery key update` lowers it".to_owned());
        }
        let new_versions = (latest > key.primary_version).then(|| version_range(key.primary_version + 1, latest));
        let fields = source.changed_settings(key).into_iter().map(str::to_owned);
        item.detail = new_versions.into_iter().chain(fields).collect::<Vec<_>>().join(", ");
        item.action = if item.detail.is_empty() { Action::Unchanged } else { Action::Update };
    } else {
        let kind = format!("{} {}", source.derivation.as_str(), source.data.text("type"));
        let versions = version_range(source.version("min_available_version").max(1), latest);
        item.detail = format!("{}, {versions}", kind.trim_start());
    }
    if settings.rotation_period.is_some() {
        let text = "Vault rotates the key by itself, and a new version does not decrypt here until the next `apply`. \
                    Finish the move before then, or set `auto_rotate_period` to 0 in Vault after `apply`. The key \
                    keeps its period here.";
        item.advise(Urgency::BeforeSwitch, text);
    }
    if !source.is_exportable() {
        item.advise(Urgency::ChangesVault, EXPORTABLE);
    }
    let create = CreateKeyRequest {
        parent: parent.to_owned(),
        key_id: short_name(target).to_owned(),
        algorithm: source.api_algorithm().into(),
        derivation: source.api_derivation().into(),
        vault_name: migration.local_path(&source.path()),
        labels: source.labels(),
        deletion_protection: settings.deletion_protection,
        rotation_period: settings.rotation_period,
        rotation_paused: true,
        ..Default::default()
    };
    // This also runs for an unchanged key, to compare its check values.
    let new_key = existing.is_none().then(|| create.clone());
    Ok(Step { new_key, ..Step::new(item, move_key(migration, source, existing.cloned(), create)) })
}

async fn move_key(
    migration: &Migration,
    source: SourceKey,
    mut key: Option<Key>,
    create: CreateKeyRequest,
) -> Result<(), Failure> {
    let client = &migration.client;
    let keys = migration.client.keys();
    if !source.is_exportable() {
        // The change in Vault is permanent, so first make sure that the key can be imported.
        wrapping_key(client, &create.parent).await?;
        let path = format!("{}/keys/{}/config", source.mount, source.name);
        migration.vault.write(&path, json!({"exportable": true, "allow_plaintext_backup": true})).await?;
    }
    let mut backup = source.read_backup(migration).await?;
    if let Some(key) = &key {
        compare_versions(client, key, &backup).await?;
        backup.versions.retain(|version| version.number > key.primary_version);
    }
    for versions in backup.versions.chunks(VAULT_IMPORT_VERSIONS_MAX) {
        let material = Some(wrap(client, &create.parent, versions).await?);
        key = Some(match key {
            None => {
                let request = ImportKeyRequest { key: Some(create.clone()), material, ..Default::default() };
                when_approved(|| keys.import(request.clone())).await?
            }
            Some(Key { name, .. }) => {
                let request = ImportKeyVersionRequest { name, material, ..Default::default() };
                when_approved(|| keys.import_version(request.clone())).await?
            }
        });
    }
    let Some(key) = key else { return Ok(()) };
    let fields = source.changed_settings(&key);
    if !fields.is_empty() {
        let request = UpdateKeyRequest { name: key.name, update_mask: mask(&fields), ..source.settings() };
        when_approved(|| keys.update(request.clone())).await?;
    }
    Ok(())
}

async fn wrap(client: &Client, parent: &str, versions: &[ImportedVersion]) -> Result<WrappedKey, Failure> {
    let name = wrapping_key(client, parent).await?;
    let public = client.keys().get_public_key(GetPublicKeyRequest { name: name.clone(), ..Default::default() }).await?;
    let wrapped_key = key_wrap::wrap_to(&public.der, encode_versions(versions).expose())
        .map_err(|error| Failure::new(Exit::Failed, format!("cannot wrap the key: {error}")))?;
    let format = KeyFormat::VaultVersions.into();
    Ok(WrappedKey { wrapping_key: name, wrapping_version: public.version, format, wrapped_key })
}

/// Returns the name of a namespace's wrapping key, after creating or enabling it.
async fn wrapping_key(client: &Client, parent: &str) -> Result<String, Failure> {
    let (key_id, key) = find_wrapping_key(client, parent).await?;
    let keys = client.keys();
    let name = format!("{parent}/keys/{key_id}");
    match key {
        None => {
            let parent = parent.to_owned();
            let algorithm = WRAPPING_ALGORITHM.into();
            let description = "Protects keys in transit during `chancery migrate vault apply`".to_owned();
            let request = CreateKeyRequest { parent, key_id, algorithm, description, ..Default::default() };
            when_approved(|| keys.create(request.clone())).await?;
        }
        // With an ordinary RSA key, any caller that may decrypt could read the imports.
        Some(key) if key.algorithm() != WRAPPING_ALGORITHM => {
            return Err(Failure::new(Exit::Conflict, format!("{name} exists, and is not a 3,072-bit wrapping key")));
        }
        Some(key) if !key.enabled => {
            when_approved(|| keys.enable(EnableKeyRequest { name: key.name.clone(), ..Default::default() })).await?;
        }
        Some(_) => {}
    }
    Ok(name)
}

/// Returns the short name of a namespace's wrapping key, and the key if it exists. A destroyed key keeps its name, so
/// its successor has a number.
async fn find_wrapping_key(client: &Client, parent: &str) -> Result<(String, Option<Key>), Failure> {
    let mut key_id = WRAPPING_KEY.to_owned();
    let mut number = 1_u32;
    loop {
        let key = optional(client.keys().get(GetKeyRequest { name: format!("{parent}/keys/{key_id}") }).await)?;
        if key.as_ref().is_none_or(|key| key.scheduled_destroy_time.is_none() && key.destroy_time.is_none()) {
            return Ok((key_id, key));
        }
        number += 1;
        key_id = format!("{WRAPPING_KEY}-{number}");
    }
}
