//! The routes below `keys`, which manage keys.

use crypto::asymmetric::KeyType;
use kernel::wire::time::duration;
use kms::vault::{self, Derivation};
use kms::{Algorithm, KeyVersion, Origin, Primitive, Purpose, Suite, VersionState};
use prost_types::FieldMask;
use proto::compat::v1 as compat;
use proto::kms::v1 as wire;
use serde_json::{Map, Value, json};
use state::rows::Mount;
use types::{Action, KeyName, Millis, Reason};

use super::key::{Key, KeyPath, parent};
use crate::call::{Call, Method};
use crate::fields::{Fields, encode_base64};
use crate::reply::{Error, Reply};

/// The most versions that a key's description lists.
const VERSIONS_SHOWN_MAX: usize = 2_000;
/// The most public keys that one request derives, each with a native call.
const DERIVED_VERSIONS_MAX: usize = 100;

pub(super) async fn list(call: &mut Call<'_>, mount: &Mount) -> Result<Reply, Error> {
    check_may_list(call, mount).await?;
    Reply::list(call.state()?.vault_names(mount).map(str::to_owned).collect())
}

pub(super) async fn read(call: &mut Call<'_>, path: KeyPath<'_>) -> Result<Reply, Error> {
    let context = call.fields.bytes("context")?.unwrap_or_default();
    let key = path.find(call).await?;
    get(call, &key).await?;
    describe(call, &path, &key, &context).await
}

/// Creates a key. As in Vault, it is not an error if the key exists.
pub(super) async fn create(call: &mut Call<'_>, path: KeyPath<'_>) -> Result<Reply, Error> {
    let fields = &mut call.fields;
    let (is_derived, is_convergent) = (fields.bool("derived")?, fields.bool("convergent_encryption")?);
    let mut request =
        new_key(fields.string("type")?.as_deref(), is_derived == Some(true), is_convergent == Some(true))?;
    request.exportable = read_exportable(fields)? == Some(true);
    request.rotation_period = read_rotation_period(fields)?.flatten();
    for name in ["managed_key_name", "managed_key_id"] {
        fields.refuse(name, "keys are stored in the cluster, so omit it")?;
    }
    if fields.number("key_size")?.is_some_and(|bytes| bytes != 0 && bytes != 32) {
        call.warn("`key_size` has no effect: a new HMAC key has 32 bytes");
    }
    let algorithm = request.algorithm;
    let key = match path.find(call).await {
        Ok(key) => {
            if get(call, &key).await?.algorithm != algorithm {
                call.warn("the key already exists with another type, and was not changed");
            }
            key
        }
        Err(error) if error.reason == Some(Reason::NotFound) => {
            if request.exportable {
                call.warn("the key can be exported only wrapped, with `chancery key export`");
            }
            create_named(call, &path, request).await?
        }
        Err(error) => return Err(error),
    };
    describe(call, &path, &key, &[]).await
}

pub(super) async fn configure(call: &mut Call<'_>, path: KeyPath<'_>) -> Result<Reply, Error> {
    let fields = &mut call.fields;
    let min_version = fields.number("min_decryption_version")?.map(|version| version.max(1));
    let min_encryption_version = fields.number("min_encryption_version")?;
    let (is_deletable, rotation_period) = (fields.bool("deletion_allowed")?, read_rotation_period(fields)?);
    let exportable = read_exportable(fields)?;
    let key = path.find(call).await?;
    let current = get(call, &key).await?;
    if exportable == Some(true) && !current.exportable {
        return Err(Error::invalid("a key can be made exportable only when it is created: create a new key"));
    }
    let min_to_encrypt = min_encryption_version.unwrap_or(current.min_encryption_version);
    if min_to_encrypt != 0 && min_to_encrypt < min_version.unwrap_or(current.min_version) {
        return Err(Error::invalid("`min_encryption_version` must be 0, or at least `min_decryption_version`"));
    }
    let changes = [
        ("min_version", min_version.is_some()),
        ("min_encryption_version", min_encryption_version.is_some()),
        ("deletion_protection", is_deletable.is_some()),
        ("rotation_period", rotation_period.is_some()),
    ];
    let paths: Vec<String> = changes.iter().filter(|(_, is_set)| *is_set).map(|(name, _)| (*name).to_owned()).collect();
    if !paths.is_empty() {
        let request = wire::UpdateKeyRequest {
            name: key.name.clone(),
            update_mask: Some(FieldMask { paths }),
            min_version: min_version.unwrap_or(0),
            min_encryption_version: min_to_encrypt,
            deletion_protection: is_deletable == Some(false),
            rotation_period: rotation_period.flatten(),
            // Vault's clients cannot confirm that a version in use should be retired. They can lower the minimum again.
            force: true,
            ..Default::default()
        };
        call.invoke::<wire::Key>(Action::UpdateKey, request).await?;
    }
    describe(call, &path, &key, &[]).await
}

pub(super) async fn rotate(call: &mut Call<'_>, path: KeyPath<'_>) -> Result<Reply, Error> {
    let key = path.find(call).await?;
    let request = wire::RotateKeyRequest { name: key.name.clone(), ..Default::default() };
    call.invoke::<wire::Key>(Action::RotateKey, request).await?;
    describe(call, &path, &key, &[]).await
}

/// Disables the key and frees its name. It can be restored until its waiting period ends.
pub(super) async fn delete(call: &mut Call<'_>, path: KeyPath<'_>) -> Result<Reply, Error> {
    let key = path.find(call).await?;
    let request = wire::DestroyKeyRequest { name: key.name.clone(), disable: true, force: true, ..Default::default() };
    match call.invoke::<wire::Key>(Action::DestroyKey, request).await {
        Ok(_) => Ok(Reply::Empty),
        Err(refusal) if refusal == kms::destruction::deletion_protected() => {
            Err(Error::invalid("deletion is not allowed for this key: set `deletion_allowed` in its configuration"))
        }
        Err(refusal) => Err(refusal.into()),
    }
}

/// Serves `config/keys`, which says whether encrypting with an unknown key creates it.
pub(super) async fn configure_mount(call: &mut Call<'_>, mount_path: &str, mount: &Mount) -> Result<Reply, Error> {
    let mut create_on_encrypt = mount.settings.create_on_encrypt;
    match call.fields.bool("disable_upsert")?.filter(|_| call.method == Method::Write) {
        Some(is_disabled) => {
            create_on_encrypt = !is_disabled;
            let request = compat::UpdateMountRequest {
                mount: Some(compat::Mount { path: mount_path.to_owned(), create_on_encrypt, ..Default::default() }),
                update_mask: Some(FieldMask { paths: vec!["create_on_encrypt".to_owned()] }),
                ..Default::default()
            };
            call.invoke::<compat::Mount>(Action::UpdateMount, request).await?;
        }
        None => check_may_list(call, mount).await?,
    }
    Ok(Reply::Data(json!({ "disable_upsert": !create_on_encrypt })))
}

/// Returns the request for a new key of one of Vault's types, without its names.
pub(super) fn new_key(
    key_type: Option<&str>,
    is_derived: bool,
    is_convergent: bool,
) -> Result<wire::CreateKeyRequest, Error> {
    let key_type = key_type.unwrap_or("aes256-gcm96");
    let algorithm = vault::parse_type(key_type)
        .and_then(|algorithm| wire::Algorithm::from_str_name(&format!("ALGORITHM_{algorithm}")))
        .ok_or_else(|| Error::invalid(format!("unknown key type `{key_type:.64}`: the default is `aes256-gcm96`")))?;
    let derivation = match (is_derived, is_convergent) {
        (false, false) => wire::Derivation::Unspecified,
        (true, false) => wire::Derivation::Derived,
        (true, true) => wire::Derivation::Convergent,
        (false, true) => return Err(Error::invalid("convergent encryption requires derivation to be enabled")),
    };
    let (algorithm, derivation) = (algorithm.into(), derivation.into());
    Ok(wire::CreateKeyRequest { algorithm, derivation, deletion_protection: true, ..Default::default() })
}

/// Creates the key at `path`, or returns the one that a concurrent request created. Its native name is like its Vault
/// name, with a random suffix if that is taken.
pub(super) async fn create_named(
    call: &Call<'_>,
    path: &KeyPath<'_>,
    request: wire::CreateKeyRequest,
) -> Result<Key, Error> {
    let (state, mut key_id) = (call.state()?, vault::native_name(path.name.key_name()));
    if KeyName::parse(&key_id).is_ok_and(|name| state.key(&path.mount.namespace, &name).is_some()) {
        key_id = format!("{key_id}-{}", hex::encode(crypto::entropy::array::<4>()));
    }
    drop(state);
    let (vault_name, parent) = (path.name.path.clone(), parent(path.mount));
    let mount_path = vault_name.rsplit_once('/').map_or("", |(mount_path, _)| mount_path);
    let labels = [(vault::MOUNT_LABEL.to_owned(), vault::unique_name(mount_path))].into();
    let request = wire::CreateKeyRequest { parent, key_id, vault_name, labels, ..request };
    match call.invoke::<wire::Key>(Action::CreateKey, request).await {
        Ok(_) => path.find(call).await,
        Err(refusal) if refusal.reason == Reason::AlreadyExists => path.find(call).await.map_err(|_| refusal.into()),
        Err(refusal) => Err(refusal.into()),
    }
}

/// Returns an Ed25519 SubjectPublicKeyInfo as Vault shows it.
pub(super) fn ed25519_public_key(spki: &[u8]) -> String {
    spki.last_chunk::<32>().map(|key| encode_base64(key)).unwrap_or_default()
}

async fn get(call: &Call<'_>, key: &Key) -> Result<wire::Key, Error> {
    Ok(call.invoke(Action::GetKey, wire::GetKeyRequest { name: key.name.clone() }).await?)
}

async fn check_may_list(call: &Call<'_>, mount: &Mount) -> Result<(), Error> {
    let request = wire::ListKeysRequest { parent: parent(mount), page_size: 1, ..Default::default() };
    call.invoke::<wire::ListKeysResponse>(Action::ListKeys, request).await?;
    Ok(())
}

fn read_exportable(fields: &mut Fields) -> Result<Option<bool>, Error> {
    fields.refuse("allow_plaintext_backup", "keys never leave in plaintext, so use `chancery backup`")?;
    fields.bool("exportable")
}

/// Reads `auto_rotate_period`. `Some(None)` turns rotation off.
fn read_rotation_period(fields: &mut Fields) -> Result<Option<Option<prost_types::Duration>>, Error> {
    Ok(fields.duration("auto_rotate_period")?.map(|period| (period != Millis::ZERO).then(|| duration(period))))
}

/// Describes a key to a caller that has just read or changed it.
async fn describe(call: &mut Call<'_>, path: &KeyPath<'_>, key: &Key, context: &[u8]) -> Result<Reply, Error> {
    let state = call.state()?;
    let (.., row) = state.key_by_id(&key.id).ok_or_else(Error::not_found)?;
    let (algorithm, first) = (row.algorithm, state.all_versions(&row.id).next());
    let mut data = json!({
        "name": path.name.key_name(),
        "type": type_name(algorithm),
        "latest_version": row.primary,
        "min_available_version": first.map(|(number, _)| number).filter(|number| *number > 1).unwrap_or(0),
        "min_decryption_version": row.min_version,
        "min_encryption_version": row.min_encryption_version(),
        "auto_rotate_period": row.rotation.map_or(0, |rotation| rotation.period.0 / 1_000),
        "deletion_allowed": !row.deletion_protection,
        "derived": key.is_derived,
        "exportable": row.exportable,
        "allow_plaintext_backup": false,
        "imported_key": !algorithm.is_vault() && first.is_some_and(|(_, first)| first.origin != Origin::Generated),
        "supports_encryption": algorithm.supports(Purpose::EncryptDecrypt),
        "supports_decryption": algorithm.supports(Purpose::EncryptDecrypt),
        "supports_signing": algorithm.supports(Purpose::SignVerify),
        "supports_derivation": Derivation::Derived.check(algorithm).is_ok(),
    });
    let mut more: Vec<(&str, Value)> = Vec::new();
    if key.is_derived {
        let is_convergent = row.derivation() == Derivation::Convergent;
        more.extend([("kdf", "hkdf_sha256".into()), ("convergent_encryption", is_convergent.into())]);
        more.extend(is_convergent.then(|| ("convergent_encryption_version", (-1).into())));
    }
    if algorithm.purpose() == Purpose::Mac {
        let wrapped = state.key_version(&row.id, row.primary).map_or(&[][..], |version| &version.wrapped);
        let bytes = kms::wrapping::split_key_set(wrapped).1.len().saturating_sub(crypto::wrap::OVERHEAD_BYTES);
        more.push(("key_size", bytes.into()));
    } else {
        let newest = state.all_versions(&row.id).rev().take_while(|(number, _)| *number >= row.min_version);
        let newest: Vec<_> =
            newest.take(VERSIONS_SHOWN_MAX).filter(|(_, row)| row.state == VersionState::Enabled).collect();
        more.push(("keys", describe_versions(call, key, &newest, context).await?.into()));
    }
    if !row.enabled {
        call.warn("the key is disabled: `chancery key enable` enables it");
    }
    if let Some(members) = data.as_object_mut() {
        members.extend(more.into_iter().map(|(name, value)| (name.to_owned(), value)));
    }
    Ok(Reply::Data(data))
}

/// Describes `versions`, which come newest first. Public keys are empty unless the caller may read them.
async fn describe_versions(
    call: &Call<'_>,
    key: &Key,
    versions: &[(u32, &KeyVersion)],
    context: &[u8],
) -> Result<Map<String, Value>, Error> {
    let created = |row: &KeyVersion| row.activated.unwrap_or(row.created);
    let name = match key.algorithm.key_type() {
        None => {
            let describe =
                |(number, row): &(u32, &KeyVersion)| (number.to_string(), created(row).as_unix_seconds().into());
            return Ok(versions.iter().rev().map(describe).collect());
        }
        Some(KeyType::P256) => "P-256".to_owned(),
        Some(KeyType::P384) => "P-384".to_owned(),
        Some(KeyType::P521) => "P-521".to_owned(),
        Some(_) => type_name(key.algorithm),
    };
    let may_read = !key.is_derived && public_key(call, key, 0, &[]).await?.is_some();
    let mut described = Vec::new();
    for (number, row) in versions {
        let derived = if key.is_derived && !context.is_empty() && described.len() < DERIVED_VERSIONS_MAX {
            public_key(call, key, *number, context).await?
        } else {
            None
        };
        let public_key = match derived.as_ref().or(may_read.then_some(&row.public)) {
            Some(spki) if key.algorithm.key_type() == Some(KeyType::Ed25519) => ed25519_public_key(spki),
            Some(spki) => kms::public_key::to_pem(spki),
            None => String::new(),
        };
        let version = json!({
            "name": name,
            "public_key": public_key,
            "creation_time": created(row).to_rfc3339(),
            "certificate_chain": "",
            "hybrid_public_key": "",
        });
        described.push((number.to_string(), version));
    }
    Ok(described.into_iter().rev().collect())
}

/// Returns a version's public key, or `None` if the caller may not read it.
async fn public_key(call: &Call<'_>, key: &Key, version: u32, context: &[u8]) -> Result<Option<Vec<u8>>, Error> {
    let request = wire::GetPublicKeyRequest { name: key.name.clone(), version, derivation_context: context.to_vec() };
    match call.invoke::<wire::PublicKey>(Action::GetPublicKey, request).await {
        Ok(public) => Ok(Some(public.der)),
        Err(refusal) if refusal.reason == Reason::PermissionDenied => Ok(None),
        Err(refusal) => Err(refusal.into()),
    }
}

/// Returns the name of the Vault key type that is closest to `algorithm`, or else the CLI's name of the algorithm.
fn type_name(algorithm: Algorithm) -> String {
    let closest = match algorithm.primitive() {
        Primitive::Encrypt(Suite::Aes256Gcm) => Algorithm::VaultAes256Gcm,
        Primitive::Encrypt(Suite::ChaCha20Poly1305) => Algorithm::VaultChaCha20Poly1305,
        Primitive::Mac(_) => Algorithm::VaultHmac,
        Primitive::Sign(key_type, _) => {
            let same = Algorithm::ALL.iter().find(|other| other.is_vault() && other.key_type() == Some(key_type));
            same.copied().unwrap_or(algorithm)
        }
        _ => algorithm,
    };
    vault::type_name(closest).map_or_else(|| algorithm.as_str().to_ascii_lowercase().replace('_', "-"), str::to_owned)
}
