//! `migrate vault verify` and `finish`: proves that the two servers are interchangeable for each key.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_client::proto::compat::v1::ListMountsRequest;
use chancery_client::proto::kms::v1::{
    DecryptRequest, EncryptRequest, GenerateMacRequest, HashFunction, Key, SignRequest, SignatureOptions,
    UpdateKeyRequest, VerifyRequest,
};
use cli_common::input::values::namespace_of;
use cli_common::manifests::{Connection, steps};
use cli_common::output::progress::Progress;
use cli_common::{Context, Exit, Failure};
use futures::StreamExt as _;
use kms::vault::{self, CONTEXT_KEY, Derivation};
use kms::{Algorithm, Purpose};
use serde_json::{Value, json};

use super::client::Data;
use super::plan::{PLAN_KEYS_MAX, add_request, execute, mask};
use super::selection::is_within;
use super::transit::{SourceKey, compare_versions, list_keys, read_keys, version_range};
use super::{CONCURRENCY, Migration, access};
use crate::report::{Action, Item, Report, Urgency};

/// The start of every test message and context, which makes the test signatures useless for anything else.
const MESSAGE_PREFIX: &str = "chancery migrate vault verify ";

/// A selected key in Vault, and the key that has its name here.
struct Pair {
    path: String,
    source: Result<SourceKey, Failure>,
    key: Option<Key>,
}

/// The checks of one version.
struct Probe<'a> {
    migration: &'a Migration,
    source: &'a SourceKey,
    key: &'a Key,
    version: u32,
    message: Vec<u8>,
    /// Empty unless the key is derived.
    context: Vec<u8>,
}

/// Runs `migrate vault verify`.
pub(super) async fn verify(migration: &Migration) -> Result<Report, Failure> {
    let (pairs, local_only) = find_pairs(migration).await?;
    let mut report = check_all(migration, pairs).await;
    report.0.extend(access::verify(migration).await?);
    if report.0.is_empty() {
        return Err(Failure::new(Exit::NotFound, "no transit key or login is selected, so there is nothing to verify"));
    }
    report.0.extend(local_only);
    Ok(report)
}

/// Runs `migrate vault finish`. No key is finished unless all keys and logins are verified.
pub(super) async fn finish(migration: &Migration, context: &Context) -> Result<Report, Failure> {
    // A key that was finished earlier may have rotated here since, so it has its own check.
    let is_finished = |pair: &Pair| match (&pair.source, &pair.key) {
        (Ok(source), Some(key)) => !key.rotation_paused && source.check_is_source_of(key).is_ok(),
        _ => false,
    };
    let (pairs, local_only) = find_pairs(migration).await?;
    let (finished, pairs): (Vec<_>, Vec<_>) = pairs.into_iter().partition(is_finished);
    let advice: Vec<_> =
        pairs.iter().map(|pair| pair.source.iter().flat_map(advice_after_finish).collect::<Vec<_>>()).collect();
    if finished.is_empty() && pairs.is_empty() {
        return Err(Failure::new(Exit::NotFound, "no transit key is selected, so there is nothing to finish"));
    }
    let mut report = check_all(migration, pairs).await;
    report.0.extend(access::verify(migration).await?);
    for pair in &finished {
        let mut item = pair.item(Action::Unchanged, "finished earlier".to_owned());
        if let Err(failure) = pair.check_finished(migration).await {
            item.fail(&failure);
        }
        report.0.push(item);
    }
    if report.check(super::RETRY_HINT).is_ok() {
        for (item, advice) in report.0.iter_mut().zip(advice) {
            item.action = Action::Finished;
            advice.into_iter().for_each(|text| item.advise(Urgency::AfterSwitch, text));
        }
        resume_rotation(&Connection::new(&migration.client, context), &report.0, context.dry_run()).await?;
    }
    report.0.extend(local_only.into_iter().filter(|item| !item.advice.is_empty()));
    Ok(report)
}

/// Lets the finished keys rotate. One approval covers them all.
async fn resume_rotation(connection: &Connection, items: &[Item], is_dry_run: bool) -> Result<(), Failure> {
    let keys: Vec<&Item> = items.iter().filter(|item| item.action == Action::Finished).collect();
    for chunk in keys.chunks(PLAN_KEYS_MAX) {
        let mut requests = manifest::Plan::default();
        for item in chunk {
            let name = item.target.clone();
            let update_mask = mask(&["rotation_paused"]);
            let request = UpdateKeyRequest { name, update_mask, ..Default::default() };
            add_request(&mut requests, types::Action::UpdateKey, &request, item.path.clone());
        }
        if is_dry_run {
            steps::validate(connection, &requests).await?;
        } else {
            execute(connection, &requests).await?;
        }
    }
    Ok(())
}

/// Returns what to do with a key whose material Vault still has.
fn advice_after_finish(key: &SourceKey) -> Vec<&'static str> {
    let is_convergent = key.derivation == Derivation::Convergent;
    let algorithm = key.algorithm;
    let advice = [
        (
            is_convergent,
            "Keep a convergent key at its version. A new version encrypts equal values differently, so lookups by \
             ciphertext would miss every stored row.",
        ),
        (
            !is_convergent && algorithm.supports(Purpose::EncryptDecrypt),
            "Rotate the encryption key with `chancery key rotate`. Then rewrap the stored ciphertexts through \
             `MOUNT/rewrap/KEY`, because Vault's copy decrypts them until you do. Last, raise \
             `min_decryption_version` with `chancery key update KEY --min-version N`. If the rule `ransomware` is \
             enforced, have another admin announce that step with `chancery security window create`, \
             or it revokes your token.",
        ),
        (
            algorithm.supports(Purpose::SignVerify),
            "Rotate the signing key once its verifiers can get the new public key. Old signatures keep verifying.",
        ),
        (
            algorithm.purpose() == Purpose::Mac,
            "An HMAC cannot be rewrapped. Give the key a new version only if no application looks values up by its \
             HMACs.",
        ),
        (
            true,
            "Vault's copy of the key is exportable. Set `deletion_allowed` there and delete it once no client uses it.",
        ),
    ];
    advice.into_iter().filter_map(|(applies, text)| applies.then_some(text)).collect()
}

/// Returns the selected keys in Vault, and an item for each selected key that exists only here.
async fn find_pairs(migration: &Migration) -> Result<(Vec<Pair>, Vec<Item>), Failure> {
    let mounts = migration.client.mounts().list(ListMountsRequest::default()).await?.mounts;
    let mut pairs = Vec::new();
    let mut local_only = Vec::new();
    let mut without_keys = vec!["auth".to_owned()];
    for (path, mount) in migration.vault.read("sys/mounts").await?.into_mounts() {
        let is_selected = migration.selection.includes(&path);
        if mount.text("type") != "transit" {
            without_keys.push(path);
        } else if is_selected {
            let keys = match mounts.iter().find(|mount| mount.path == migration.local_path(&path)) {
                Some(mount) => list_keys(&migration.client, &mount.namespace).await?,
                None => Vec::new(),
            };
            let mut keys: BTreeMap<_, _> = keys.into_iter().map(|key| (key.vault_name.clone(), key)).collect();
            let names = migration.vault.list(&format!("{path}/keys")).await?;
            for (name, source) in read_keys(migration, &path, &names).await {
                let path = format!("{path}/{name}");
                pairs.push(Pair { key: keys.remove(&migration.local_path(&path)), path, source });
            }
            let prefix = format!("{}/", migration.local_path(&path));
            for key in keys.into_values() {
                let path = key.vault_name.strip_prefix(&prefix).map(|name| format!("{path}/{name}"));
                if let Some(path) = path.filter(|path| migration.selection.includes(path)) {
                    let mut item =
                        Item::new("key", &path, Action::Skip, "Vault does not have it, so it cannot move back");
                    if key.rotation_paused && key.enabled {
                        let text =
                            "Vault has deleted the key since it moved. If that was to erase data, destroy it here.";
                        item.advise(Urgency::BeforeSwitch, text);
                    }
                    item.target = key.name;
                    local_only.push(item);
                }
            }
        }
    }
    // Accept the same arguments as `apply`, which also name roles.
    migration.selection.check_all_matched(|named| !without_keys.iter().any(|mount| is_within(named, mount)))?;
    Ok((pairs, local_only))
}

async fn check_all(migration: &Migration, pairs: Vec<Pair>) -> Report {
    let progress = Progress::items(pairs.len() as u64, "keys");
    let checks = pairs.iter().map(async |pair| {
        let mut item = pair.item(Action::Verified, String::new());
        match pair.check(migration).await {
            Ok(detail) => item.detail = detail,
            // An outage or a missing permission says nothing about the key.
            Err(failure) if matches!(failure.exit(), Exit::Unavailable | Exit::Denied) => item.fail(&failure),
            Err(failure) => item.fail(&Failure::new(Exit::Unverified, failure.message())),
        }
        progress.advance();
        item
    });
    Report(futures::stream::iter(checks).buffered(CONCURRENCY).collect().await)
}

impl Pair {
    fn item(&self, action: Action, detail: String) -> Item {
        let mut item = Item::new("key", &self.path, action, detail);
        item.target = self.key.as_ref().map(|key| key.name.clone()).unwrap_or_default();
        item
    }

    /// Checks that Vault has not rotated a finished key. If both servers have, only the check values differ.
    async fn check_finished(&self, migration: &Migration) -> Result<(), Failure> {
        let (Ok(source), Some(key)) = (&self.source, &self.key) else { return Ok(()) };
        source.check_not_ahead_of(key)?;
        compare_versions(&migration.client, key, &source.read_backup(migration).await?).await
    }

    /// Checks every usable version, and returns a description of what was checked.
    async fn check(&self, migration: &Migration) -> Result<String, Failure> {
        let source = self.source.as_ref().map_err(|failure| Failure::new(failure.exit(), failure.message()))?;
        let key = self.key.as_ref().ok_or_else(|| mismatch("the key has not been imported: run `apply`"))?;
        source.check_is_source_of(key)?;
        let latest = source.latest_version();
        let changed = source.changed_settings(key);
        let advice = if key.rotation_paused && latest >= key.primary_version { ": run `apply`" } else { "" };
        if latest != key.primary_version {
            return Err(mismatch(&format!(
                "Vault is at v{latest}, and this cluster at v{}{advice}",
                key.primary_version
            )));
        }
        if !changed.is_empty() {
            return Err(mismatch(&format!("the servers differ in {}{advice}", changed.join(", "))));
        }
        let first = key.min_version.max(key.min_encryption_version);
        let mut checked = Vec::new();
        for version in first..=latest {
            let random = || format!("{MESSAGE_PREFIX}{}", hex::encode(crypto::entropy::array::<16>())).into_bytes();
            let context = if source.derivation == Derivation::None { Vec::new() } else { random() };
            let probe = Probe { migration, source, key, version, message: random(), context };
            checked = probe.run().await.map_err(|failure| failure.with_prefix(&format!("v{version}")))?;
        }
        let mut detail = format!("{}: {}", version_range(first, latest), checked.join(", "));
        // Neither server produces anything with a version below `min_encryption_version`.
        if first > key.min_version {
            compare_versions(&migration.client, key, &source.read_backup(migration).await?).await?;
            detail = format!("{}: check values; {detail}", version_range(key.min_version, first - 1));
        }
        Ok(detail)
    }
}

impl Probe<'_> {
    async fn run(&self) -> Result<Vec<&'static str>, Failure> {
        let mut checked = Vec::new();
        if self.source.algorithm.supports(Purpose::EncryptDecrypt) {
            self.check_ciphertexts().await.map_err(|failure| failure.with_prefix("encryption"))?;
            checked.push("ciphertexts");
        }
        if self.source.algorithm.supports(Purpose::SignVerify) {
            self.check_signatures().await.map_err(|failure| failure.with_prefix("signing"))?;
            checked.push("signatures");
        }
        self.check_hmacs().await.map_err(|failure| failure.with_prefix("HMAC"))?;
        checked.push("HMACs");
        Ok(checked)
    }

    async fn check_ciphertexts(&self) -> Result<(), Failure> {
        let crypto = self.migration.client.crypto();
        let name = &self.key.name;
        let plaintext = STANDARD.encode(&self.message);
        let context = || (!self.context.is_empty()).then(|| (CONTEXT_KEY.to_owned(), STANDARD.encode(&self.context)));
        let theirs = self.call("encrypt", json!({"plaintext": plaintext, "key_version": self.version})).await?;
        let theirs = theirs.text("ciphertext").as_bytes();
        let request = DecryptRequest {
            parent: namespace_of(name).map(|namespace| format!("namespaces/{namespace}")).unwrap_or_default(),
            name: name.clone(),
            ciphertext: theirs.to_vec(),
            context: context().into_iter().collect(),
            ..Default::default()
        };
        let decrypted = crypto.decrypt(request).await?;
        if decrypted.plaintext != self.message || decrypted.version != self.version {
            return Err(mismatch("Vault's ciphertext decrypts to something else here"));
        }
        let request = EncryptRequest {
            name: name.clone(),
            version: self.version,
            plaintext: self.message.clone(),
            context: context().into_iter().collect(),
            ..Default::default()
        };
        let ours = crypto.encrypt(request).await?.ciphertext;
        if self.call("decrypt", json!({"ciphertext": String::from_utf8_lossy(&ours)})).await?.text("plaintext")
            != plaintext
        {
            return Err(mismatch("this cluster's ciphertext decrypts to something else in Vault"));
        }
        if self.source.derivation == Derivation::Convergent && ours != theirs {
            return Err(mismatch("the convergent ciphertexts differ"));
        }
        Ok(())
    }

    async fn check_signatures(&self) -> Result<(), Failure> {
        let crypto = self.migration.client.crypto();
        let input = STANDARD.encode(&self.message);
        let name = self.key.name.clone();
        let version = self.version;
        let message = self.message.clone();
        let mut options = SignatureOptions { derivation_context: self.context.clone(), ..Default::default() };
        if self.source.algorithm != Algorithm::VaultEd25519 {
            // Vault's default for every curve and size.
            options.set_hash_function(HashFunction::Sha256);
        }
        let theirs = self.call("sign", json!({"input": input, "key_version": version})).await?;
        let signature = vault::parse(theirs.text("signature")).and_then(|(_, base64)| STANDARD.decode(base64).ok());
        let signature = signature.ok_or_else(|| mismatch("Vault's signature is malformed"))?;
        let request = SignRequest { name, version, message, options: Some(options), ..Default::default() };
        let SignRequest { name, message, options, .. } = request.clone();
        crypto.verify(VerifyRequest { name, version, message, signature, options, ..Default::default() }).await?;
        let ours = vault::format(version, &STANDARD.encode(crypto.sign(request).await?.signature));
        let is_valid = self.call("verify", json!({"input": input, "signature": ours})).await?.flag("valid");
        if is_valid { Ok(()) } else { Err(mismatch("Vault rejects this cluster's signature")) }
    }

    /// An HMAC is deterministic, so equal values prove both directions.
    async fn check_hmacs(&self) -> Result<(), Failure> {
        let name = self.key.name.clone();
        let version = self.version;
        let message = self.message.clone();
        let theirs = self.call("hmac", json!({"input": STANDARD.encode(&message), "key_version": version})).await?;
        let mut request = GenerateMacRequest { name, version, message, ..Default::default() };
        request.set_hash_function(HashFunction::Sha256);
        let ours = self.migration.client.crypto().generate_mac(request).await?.mac;
        let is_equal = theirs.text("hmac") == vault::format(version, &STANDARD.encode(ours));
        if is_equal { Ok(()) } else { Err(mismatch("the servers compute different values")) }
    }

    /// Calls an operation of the key in Vault.
    async fn call(&self, operation: &str, mut body: Value) -> Result<Data, Failure> {
        if let Some(fields) = body.as_object_mut().filter(|_| !self.context.is_empty() && operation != "hmac") {
            fields.insert("context".to_owned(), STANDARD.encode(&self.context).into());
        }
        self.migration.vault.write(&format!("{}/{operation}/{}", self.source.mount, self.source.name), body).await
    }
}

fn mismatch(message: &str) -> Failure {
    Failure::new(Exit::Unverified, message)
}
