//! The routes below `keys`, which manage keys.

use std::collections::BTreeMap;

use crypto::asymmetric::KeyType;
use gateway::vault::{Mount, TransitKey};
use gateway::{Key, KeyVersion};
use kernel::wire::time::duration;
use kms::vault::{self, Derivation};
use kms::{Algorithm, Origin, Primitive, Purpose, Suite, VersionState};
use prost_types::FieldMask;
use proto::compat::v1 as compat;
use proto::kms::v1 as wire;
use serde_json::{Map, Value, json};
use types::{Millis, Reason, Refusal};

use super::key::invoke;
use crate::call::{Call, Method};
use crate::fields::{Fields, encode_base64};
use crate::reply::{Error, Reply};

/// The most versions that a key's description lists.
const VERSIONS_SHOWN_MAX: usize = 2_000;
/// The most public keys that one request derives, each with a native call.
const DERIVED_VERSIONS_MAX: usize = 100;
/// The size of the HMAC keys that Chancery generates, which is also Vault's default.
const HMAC_BYTES: u32 = 32;
/// The options that a key's labels store for Vault's tools, with what Chancery does instead.
const STORED_OPTIONS: [(&str, &str); 3] = [
    ("exportable", "only a key that was created as exportable can be exported"),
    ("allow_plaintext_backup", "keys never leave in plaintext, so use `chancery backup`"),
    ("key_size", "a new version of an HMAC key has 32 bytes"),
];

pub(super) async fn read(call: &mut Call<'_>, path: TransitKey<'_>) -> Result<Reply, Error> {
    let context = call.fields.bytes("context")?.unwrap_or_default();
    let (key, _) = get(call, &path).await?;
    describe(call, &path, &key, &context).await
}

/// Creates a key. As in Vault, it is not an error if the key exists.
pub(super) async fn create(call: &mut Call<'_>, path: TransitKey<'_>) -> Result<Reply, Error> {
    let fields = &mut call.fields;
    let is_derived = fields.bool("derived")?;
    let is_convergent = fields.bool("convergent_encryption")?;
    let mut request =
        new_key(fields.string("type")?.as_deref(), is_derived == Some(true), is_convergent == Some(true))?;
    request.exportable = fields.bool("exportable")? == Some(true);
    request.rotation_period = read_rotation_period(fields)?.flatten();
    for name in ["managed_key_name", "managed_key_id"] {
        fields.refuse(name, "keys are stored in the cluster, so omit it")?;
    }
    request.labels = take_labels(call, BTreeMap::new())?;
    let key = match get(call, &path).await {
        Ok((key, current)) => {
            if current.algorithm != request.algorithm {
                call.warn("the key already exists with another type, and was not changed");
            }
            key
        }
        Err(refusal) if refusal.reason == Reason::NotFound => {
            if request.exportable {
                call.warn("the key can be exported only wrapped, with `chancery key export`");
            }
            match call.client.create_transit_key(&path, request).await {
                // A concurrent request may have created it.
                Err(refusal) if refusal.reason == Reason::AlreadyExists => {
                    get(call, &path).await.map_err(|_| refusal)?.0
                }
                created => created?,
            }
        }
        Err(refusal) => return Err(refusal.into()),
    };
    describe(call, &path, &key, &[]).await
}

pub(super) async fn configure(call: &mut Call<'_>, path: TransitKey<'_>) -> Result<Reply, Error> {
    let fields = &mut call.fields;
    let min_version = fields.number("min_decryption_version")?.map(|version| version.max(1));
    let min_encryption_version = fields.number("min_encryption_version")?;
    let is_deletable = fields.bool("deletion_allowed")?;
    let rotation_period = read_rotation_period(fields)?;
    let (key, current) = get(call, &path).await?;
    if current.exportable {
        // The option is already in effect and cannot be cleared, so it needs neither a label nor a warning.
        call.fields.bool("exportable")?;
    }
    let labels = take_labels(call, current.labels.clone())?;
    let min_to_encrypt = min_encryption_version.unwrap_or(current.min_encryption_version);
    if min_to_encrypt != 0 && min_to_encrypt < min_version.unwrap_or(current.min_version) {
        return Err(Error::invalid("`min_encryption_version` must be 0, or at least `min_decryption_version`"));
    }
    let changes = [
        ("min_version", min_version.is_some()),
        ("min_encryption_version", min_encryption_version.is_some()),
        ("deletion_protection", is_deletable.is_some()),
        ("rotation_period", rotation_period.is_some()),
        ("labels", labels != current.labels),
    ];
    let paths: Vec<String> = changes.iter().filter(|(_, is_set)| *is_set).map(|(name, _)| (*name).to_owned()).collect();
    if !paths.is_empty() {
        let request = wire::UpdateKeyRequest {
            update_mask: Some(FieldMask { paths }),
            min_version: min_version.unwrap_or(0),
            min_encryption_version: min_to_encrypt,
            deletion_protection: is_deletable == Some(false),
            rotation_period: rotation_period.flatten(),
            // Labels can restrict access, so a concurrent change to them must not be lost.
            etag: if labels == current.labels { String::new() } else { current.etag },
            labels,
            // Vault's clients cannot confirm that a version in use should be retired. They can lower the minimum again.
            force: true,
            ..Default::default()
        };
        call.client.invoke(key.address(request)).await?;
    }
    describe(call, &path, &key, &[]).await
}

pub(super) async fn rotate(call: &mut Call<'_>, path: TransitKey<'_>) -> Result<Reply, Error> {
    let (key, _) = invoke(call, &path, wire::RotateKeyRequest::default()).await?;
    describe(call, &path, &key, &[]).await
}

/// Disables the key and frees its name. It can be restored until its waiting period ends.
pub(super) async fn delete(call: &mut Call<'_>, path: TransitKey<'_>) -> Result<Reply, Error> {
    let request = wire::DestroyKeyRequest { disable: true, force: true, ..Default::default() };
    match invoke(call, &path, request).await {
        Ok(_) => Ok(Reply::Empty),
        Err(refusal) if refusal == kms::destruction::deletion_protected() => {
            Err(Error::invalid("deletion is not allowed for this key: set `deletion_allowed` in its configuration"))
        }
        Err(refusal) => Err(refusal.into()),
    }
}

/// Serves `config/keys`, which says whether encrypting with an unknown key creates it.
pub(super) async fn configure_mount(call: &mut Call<'_>, mount: &Mount) -> Result<Reply, Error> {
    let create_on_encrypt = match call.fields.bool("disable_upsert")?.filter(|_| call.method == Method::Write) {
        Some(is_disabled) => {
            let path = mount.path().to_owned();
            let create_on_encrypt = !is_disabled;
            let request = compat::UpdateMountRequest {
                mount: Some(compat::Mount { path, create_on_encrypt, ..Default::default() }),
                update_mask: Some(FieldMask { paths: vec!["create_on_encrypt".to_owned()] }),
                ..Default::default()
            };
            call.client.invoke(request).await?.create_on_encrypt
        }
        None => call.client.creates_on_encrypt(mount).await?,
    };
    Ok(Reply::Data(json!({ "disable_upsert": !create_on_encrypt })))
}

/// Returns the request for a new key of one of Vault's types, without its names.
pub(super) fn new_key(
    key_type: Option<&str>,
    is_derived: bool,
    is_convergent: bool,
) -> Result<wire::CreateKeyRequest, Refusal> {
    let key_type = key_type.unwrap_or("aes256-gcm96");
    let algorithm = vault::parse_type(key_type)
        .and_then(|algorithm| wire::Algorithm::from_str_name(&format!("ALGORITHM_{algorithm}")))
        .ok_or_else(|| Refusal::invalid(format!("unknown key type `{key_type:.64}`: the default is `aes256-gcm96`")))?;
    let derivation = match (is_derived, is_convergent) {
        (false, false) => wire::Derivation::Unspecified,
        (true, false) => wire::Derivation::Derived,
        (true, true) => wire::Derivation::Convergent,
        (false, true) => return Err(Refusal::invalid("convergent encryption requires derivation to be enabled")),
    };
    let algorithm = algorithm.into();
    let derivation = derivation.into();
    Ok(wire::CreateKeyRequest { algorithm, derivation, deletion_protection: true, ..Default::default() })
}

/// Returns an Ed25519 SubjectPublicKeyInfo as Vault shows it.
pub(super) fn ed25519_public_key(spki: &[u8]) -> String {
    spki.last_chunk::<32>().map(|key| encode_base64(key)).unwrap_or_default()
}

async fn get(call: &Call<'_>, path: &TransitKey<'_>) -> Result<(Key, wire::Key), Refusal> {
    invoke(call, path, wire::GetKeyRequest::default()).await
}

/// Takes the [`STORED_OPTIONS`], and adds them to `labels`. As in Vault, a flag cannot be cleared.
fn take_labels(call: &mut Call<'_>, mut labels: BTreeMap<String, String>) -> Result<BTreeMap<String, String>, Error> {
    for (name, instead) in STORED_OPTIONS {
        let default = if name == "key_size" { json!(0) } else { json!(false) };
        if let Some(value) = call.fields.like(name, &default)?.filter(|value| *value != default && *value != HMAC_BYTES)
        {
            labels.insert(format!("{}{name}", vault::OPTION_LABEL_PREFIX), value.to_string());
            call.warn(format!("`{name}` is stored, but has no effect: {instead}"));
        }
    }
    Ok(labels)
}

/// Reads `auto_rotate_period`. `Some(None)` turns rotation off.
fn read_rotation_period(fields: &mut Fields) -> Result<Option<Option<prost_types::Duration>>, Error> {
    Ok(fields.duration("auto_rotate_period")?.map(|period| (period != Millis::ZERO).then(|| duration(period))))
}

/// Describes a key to a caller that has just read or changed it.
async fn describe(call: &mut Call<'_>, path: &TransitKey<'_>, key: &Key, context: &[u8]) -> Result<Reply, Error> {
    let view = call.client.view(key)?;
    let row = view.settings().ok_or_else(Error::not_found)?;
    let algorithm = row.algorithm;
    let first = view.versions().next();
    let mut data = json!({
        "name": path.name(),
        "type": type_name(algorithm),
        "latest_version": row.primary,
        "min_available_version": first.map(|first| first.number).filter(|number| *number > 1).unwrap_or(0),
        "min_decryption_version": row.min_version,
        "min_encryption_version": row.min_encryption_version(),
        "auto_rotate_period": row.rotation.map_or(0, |rotation| rotation.period.0 / 1_000),
        "deletion_allowed": !row.deletion_protection,
        "derived": key.kind.is_derived,
        "exportable": row.exportable,
        "allow_plaintext_backup": false,
        "imported_key": !algorithm.is_vault() && first.is_some_and(|first| first.origin != Origin::Generated),
        "supports_encryption": algorithm.supports(Purpose::EncryptDecrypt),
        "supports_decryption": algorithm.supports(Purpose::EncryptDecrypt),
        "supports_signing": algorithm.supports(Purpose::SignVerify),
        "supports_derivation": Derivation::Derived.check(algorithm).is_ok(),
    });
    let mut more: Vec<(&str, Value)> = Vec::new();
    if key.kind.is_derived {
        let is_convergent = row.derivation() == Derivation::Convergent;
        more.extend([("kdf", "hkdf_sha256".into()), ("convergent_encryption", is_convergent.into())]);
        more.extend(is_convergent.then(|| ("convergent_encryption_version", (-1).into())));
    }
    if algorithm.purpose() == Purpose::Mac {
        more.push(("key_size", view.secret_bytes(row.primary).into()));
    } else {
        let newest = view.versions().rev().take_while(|version| version.number >= row.min_version);
        let newest: Vec<_> =
            newest.take(VERSIONS_SHOWN_MAX).filter(|version| version.state == VersionState::Enabled).collect();
        more.push(("keys", describe_versions(call, key, &newest, context).await?.into()));
    }
    if !row.enabled {
        call.warn("the key is disabled: `chancery key enable` enables it");
    }
    if let Some(members) = data.as_object_mut() {
        members.extend(more.into_iter().map(|(name, value)| (name.to_owned(), value)));
        for (label, text) in row.labels.iter() {
            // A label must not hide that a key really is exportable.
            if let Some(name) = label.strip_prefix(vault::OPTION_LABEL_PREFIX)
                && STORED_OPTIONS.iter().any(|(option, _)| *option == name)
                && let Some(value) = members.get_mut(name).filter(|value| value.as_bool() != Some(true))
            {
                *value = text.parse().unwrap_or_default();
            }
        }
    }
    Ok(Reply::Data(data))
}

/// Describes `versions`, which come newest first. Public keys are empty unless the caller may read them.
async fn describe_versions(
    call: &Call<'_>,
    key: &Key,
    versions: &[KeyVersion],
    context: &[u8],
) -> Result<Map<String, Value>, Error> {
    let name = match key.kind.algorithm.key_type() {
        None => {
            let describe =
                |version: &KeyVersion| (version.number.to_string(), version.created.as_unix_seconds().into());
            return Ok(versions.iter().rev().map(describe).collect());
        }
        Some(KeyType::P256) => "P-256".to_owned(),
        Some(KeyType::P384) => "P-384".to_owned(),
        Some(KeyType::P521) => "P-521".to_owned(),
        Some(_) => type_name(key.kind.algorithm),
    };
    let mut public_keys = BTreeMap::new();
    if !key.kind.is_derived {
        public_keys = unless_denied(call.client.public_keys(key, versions).await)?.unwrap_or_default();
    } else if !context.is_empty() {
        for KeyVersion { number, .. } in versions.iter().take(DERIVED_VERSIONS_MAX) {
            let request = wire::GetPublicKeyRequest {
                version: *number,
                derivation_context: context.to_vec(),
                ..Default::default()
            };
            let derived = unless_denied(call.client.invoke(key.address(request)).await)?;
            public_keys.extend(derived.map(|public| (*number, public.der)));
        }
    }
    let describe = |version: &KeyVersion| {
        let public_key = match public_keys.get(&version.number) {
            Some(spki) if key.kind.algorithm.key_type() == Some(KeyType::Ed25519) => ed25519_public_key(spki),
            Some(spki) => kms::public_key::to_pem(spki),
            None => String::new(),
        };
        let described = json!({
            "certificate_chain": "",
            "creation_time": version.created.to_rfc3339(),
            "hybrid_public_key": "",
            "name": name,
            "public_key": public_key,
        });
        (version.number.to_string(), described)
    };
    Ok(versions.iter().rev().map(describe).collect())
}

/// Converts a denial to `None`.
fn unless_denied<T>(result: Result<T, Refusal>) -> Result<Option<T>, Error> {
    match result {
        Ok(value) => Ok(Some(value)),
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
