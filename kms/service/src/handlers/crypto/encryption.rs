//! The symmetric encryption methods of `CryptoService`, for single items and batches.

use std::collections::BTreeMap;

use ::kms::{
    Binding, Ciphertext, CiphertextKind, EncryptionContext, Key, KeyMaterial, UnaryCipher, invalid_ciphertext, vault,
};
use audit::{BatchItem, Detail};
use crypto::{SecretBytes, entropy};
use kernel::common::resource_name;
use kernel::node::unsealed::StateView;
use kernel::pipeline::access::Access;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::pseudonym::{context_pseudonym, fingerprinter};
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use proto::kms::v1 as wire;
use transport::checksums::Checksummed;
use types::{Action, FrontEnd, KeyName, NamespaceName, Reason, Refusal};

use super::batch_items::{
    BatchOutput, ItemOutput, ItemResults, PseudonymFields, batch, check_batch, map_items, verify_checksums,
};
use super::key_material::{MaterialCache, is_key_missing, may_be_lagging, may_expose, require_version};
use super::key_usage::{KeyUse, consume_per_item, reauthorize};
use super::recipient::Recipient;
use super::signing::{check_version_exists, is_key_or_version_missing, run_key_operation};
use crate::handlers::keys::find_key;
use crate::limits;
use crate::{KmsFeature, wire as kms};

/// An encryption context before validation.
type ContextPairs = BTreeMap<String, String>;

/// The data that a ciphertext is bound to in addition to its key: namespace, encryption context and AAD.
pub(crate) struct AssociatedData {
    namespace: NamespaceName,
    context: EncryptionContext,
    aad: Vec<u8>,
}

impl AssociatedData {
    pub(crate) fn new(namespace: &NamespaceName, pairs: ContextPairs, aad: Vec<u8>) -> Result<Self, Refusal> {
        let associated_data = Self::for_any_key(namespace, pairs, aad)?;
        associated_data.binding()?;
        Ok(associated_data)
    }

    /// Like [`Self::new`], but leaves the size limits to the binding, because those of a Vault key are higher.
    fn for_any_key(namespace: &NamespaceName, pairs: ContextPairs, aad: Vec<u8>) -> Result<Self, Refusal> {
        Ok(Self { namespace: namespace.clone(), context: EncryptionContext::new(pairs)?, aad })
    }

    pub(crate) fn binding(&self) -> Result<Binding<'_>, Refusal> {
        Binding::new(&self.namespace, &self.context, &self.aad)
    }

    fn vault_binding(&self, key: &Key) -> Result<vault::Binding, Refusal> {
        vault::Binding::new(key, &self.context, &self.aad)
    }
}

/// Computes pseudonyms of encryption contexts for audit records. Caches the last one, because consecutive items usually
/// share a context.
pub(crate) struct ContextPseudonyms<'a> {
    query_context: &'a QueryContext<'a>,
    last: Option<(EncryptionContext, [u8; 32])>,
}

impl<'a> ContextPseudonyms<'a> {
    pub(crate) const fn new(context: &'a QueryContext<'a>) -> Self {
        Self { query_context: context, last: None }
    }

    /// Returns the pseudonym of the encryption context, or `None` if the context is empty.
    pub(crate) fn pseudonym(
        &mut self,
        AssociatedData { context, .. }: AssociatedData,
    ) -> Result<Option<[u8; 32]>, Refusal> {
        if context.is_empty() {
            return Ok(None);
        }
        let pseudonym = match &self.last {
            Some((last, pseudonym)) if *last == context => *pseudonym,
            _ => context_pseudonym(self.query_context, &context)?,
        };
        self.last = Some((context, pseudonym));
        Ok(Some(pseudonym))
    }
}

/// A plaintext waiting to be encrypted.
struct PlaintextItem {
    plaintext: SecretBytes,
    associated_data: AssociatedData,
    /// For re-encryption, the key version of the source ciphertext.
    source_version: Option<u32>,
    /// For re-encryption, the pseudonym of the source encryption context.
    source_pseudonym: Option<[u8; 32]>,
}

/// A plaintext with its ciphertext and audit data.
struct EncryptedItem {
    plaintext: SecretBytes,
    ciphertext: Vec<u8>,
    record: BatchItem,
}

/// Returns the key if it exists and has one of Vault's algorithms.
fn vault_key<'a>(context: &'a QueryContext<'_>, (ns, key): (&NamespaceName, &KeyName)) -> Option<&'a Key> {
    context.state.key(ns, key).filter(|key| key.algorithm.is_vault())
}

/// Checks the version that a request chose to encrypt with. Zero means the primary version, and gives `None`.
fn chosen_version(
    context: &QueryContext<'_>,
    key: (&NamespaceName, &KeyName),
    version: u32,
) -> Result<Option<u32>, Refusal> {
    if version == 0 {
        return Ok(None);
    }
    check_version_exists(context, key, version)?;
    let row = find_key(&context.state, key.0, key.1)?;
    if !row.algorithm.is_vault() && version != row.primary {
        let text = format!("{} keys encrypt only with their primary version: omit the version", row.algorithm);
        return Err(Refusal::invalid(text));
    }
    Ok(Some(version))
}

/// Encrypts each item under the key's primary version, or the chosen one. Also returns a context with the state that was
/// used, which may be newer than the caller's.
async fn encrypt_items<'a>(
    context: &QueryContext<'a>,
    key_use: KeyUse<'_>,
    items: ItemResults<PlaintextItem>,
) -> Result<(QueryContext<'a>, ItemResults<EncryptedItem>), Refusal> {
    // Validate first, so that rejected items do not count toward usage limits.
    let vault_key = vault_key(context, key_use.key);
    let check = |item: PlaintextItem| {
        let plaintext = item.plaintext.expose();
        match vault_key {
            Some(key) => item.associated_data.vault_binding(key)?.check_plaintext(key.algorithm, plaintext)?,
            None => item.associated_data.binding().and_then(|_| check_plaintext(plaintext))?,
        }
        Ok(item)
    };
    let items = items.into_iter().map(|item| item.and_then(check)).collect();
    let (current, items) =
        consume_per_item(context, key_use, items, |item: &PlaintextItem| item.plaintext.len()).await?;
    let encrypted = {
        let mut materials = MaterialCache::new(&current, key_use.key);
        let mut pseudonyms = ContextPseudonyms::new(&current);
        let mut cipher = UnaryCipher::default();
        let (salts, nonces) = if vault_key.is_some() { (0, items.len()) } else { (items.len(), 0) };
        let mut next_salt = entropy::arrays(salts);
        let mut next_nonce = entropy::arrays(nonces);
        let encrypt_one = |(version, item): (u32, PlaintextItem)| {
            let PlaintextItem { plaintext, associated_data, source_version, source_pseudonym } = item;
            let material = materials.get(version)?;
            let ciphertext = match vault_key {
                Some(key) => {
                    let public = current.state.key_version(&key.id, version).map_or(&[][..], |row| &row.public);
                    let binding = associated_data.vault_binding(key)?;
                    vault::encrypt(&material, public, &binding, next_nonce(), plaintext.expose())?
                }
                None => cipher.encrypt(&material, &associated_data.binding()?, next_salt(), plaintext.expose())?,
            };
            let pseudonym = pseudonyms.pseudonym(associated_data)?;
            // Re-encryption usually keeps the context, so record the source context only if it differs.
            let source_pseudonym = source_pseudonym.filter(|source| pseudonym != Some(*source));
            let record = BatchItem { version, source_version, pseudonym, source_pseudonym, fingerprint: None };
            Ok(EncryptedItem { plaintext, ciphertext, record })
        };
        map_items(items, encrypt_one).await
    };
    Ok((current, encrypted))
}

/// Converts encrypted items into per-item responses and audit data.
fn to_batch_output<A>(
    items: ItemResults<EncryptedItem>,
    shared_detail: Detail,
    to_response: impl Fn(EncryptedItem) -> A,
) -> BatchOutput<A> {
    let to_output =
        |encrypted: EncryptedItem| ItemOutput { record: encrypted.record, response: to_response(encrypted) };
    BatchOutput {
        items: items.into_iter().map(|item| item.map(to_output)).collect(),
        shared_detail,
        pseudonym_fields: PseudonymFields::CONTEXTS,
    }
}

async fn encrypt(
    context: &QueryContext<'_>,
    action: Action,
    version: u32,
    items: ItemResults<wire::EncryptItem>,
) -> Result<BatchOutput<wire::EncryptResponse>, Refusal> {
    let (ns, key) = context.target.key()?;
    let check = |item: wire::EncryptItem| {
        let plaintext = SecretBytes::from_vec(item.plaintext);
        let associated_data = AssociatedData::for_any_key(&ns, item.context, item.additional_authenticated_data)?;
        Ok(PlaintextItem { plaintext, associated_data, source_version: None, source_pseudonym: None })
    };
    let items = map_items(items, check).await;
    let version = chosen_version(context, (&ns, &key), version)?;
    let key_use = KeyUse { action, target: context.target, key: (&ns, &key), version };
    let (_, encrypted) = encrypt_items(context, key_use, items).await?;
    Ok(to_batch_output(encrypted, Detail::new(), |EncryptedItem { ciphertext, record, .. }| wire::EncryptResponse {
        ciphertext,
        version: record.version,
        ciphertext_crc32c: None,
    }))
}

/// The fields of a request for data keys that apply to all of its items.
struct DataKeyOptions<'a> {
    /// Zero means the primary version.
    version: u32,
    length_bytes: u32,
    without_plaintext: bool,
    recipient_public_key: &'a [u8],
}

async fn generate_data_keys(
    context: &QueryContext<'_>,
    action: Action,
    DataKeyOptions { version, length_bytes, without_plaintext, recipient_public_key }: DataKeyOptions<'_>,
    items: ItemResults<wire::DataKeyItem>,
) -> Result<BatchOutput<wire::GenerateDataKeyResponse>, Refusal> {
    let (ns, key) = context.target.key()?;
    if without_plaintext && !recipient_public_key.is_empty() {
        return Err(Refusal::invalid("set only one of `without_plaintext` and `recipient_public_key`"));
    }
    let recipient = Recipient::parse(recipient_public_key)?;
    // Shorter keys are insecure, but AWS allows them.
    let min_bytes = if context.caller.front_end == FrontEnd::Aws { 1 } else { 16 };
    let length = match usize::try_from(length_bytes).unwrap_or(usize::MAX) {
        0 => 32,
        length if (min_bytes..=limits::DATA_KEY_BYTES_MAX).contains(&length) => length,
        _ => {
            let max_bytes = limits::DATA_KEY_BYTES_MAX;
            let text =
                format!("`length_bytes` must be between {min_bytes} and {max_bytes}, or 0 for the default of 32");
            return Err(Refusal::invalid(text));
        }
    };
    let mut next_data_key = entropy::secrets(items.len(), length);
    let generate = |item: wire::DataKeyItem| {
        let associated_data = AssociatedData::for_any_key(&ns, item.context, item.additional_authenticated_data)?;
        let plaintext = next_data_key();
        Ok(PlaintextItem { plaintext, associated_data, source_version: None, source_pseudonym: None })
    };
    let items = map_items(items, generate).await;
    let version = chosen_version(context, (&ns, &key), version)?;
    let key_use = KeyUse { action, target: context.target, key: (&ns, &key), version };
    let (_, encrypted) = encrypt_items(context, key_use, items).await?;
    let to_output = |EncryptedItem { plaintext, ciphertext, record }: EncryptedItem| {
        let (plaintext, ciphertext_for_recipient) =
            if without_plaintext { (Vec::new(), Vec::new()) } else { recipient.deliver(plaintext)? };
        let response = wire::GenerateDataKeyResponse {
            plaintext,
            ciphertext,
            version: record.version,
            plaintext_crc32c: None,
            ciphertext_crc32c: None,
            ciphertext_for_recipient,
        };
        Ok(ItemOutput { response, record })
    };
    Ok(BatchOutput {
        items: map_items(encrypted, to_output).await,
        shared_detail: recipient.add_to_detail(Detail::new().count("length_bytes", length as u64)),
        pseudonym_fields: PseudonymFields::CONTEXTS,
    })
}

/// A ciphertext, what it is bound to, and what the caller keeps with it.
type CiphertextItem<T> = (Vec<u8>, AssociatedData, T);

/// Replaces each ciphertext with its plaintext, and adds its key version. A ciphertext of another key gets the same error
/// as one that fails authentication.
async fn decrypt_items<T: Send + 'static>(
    context: &QueryContext<'_>,
    key: (&NamespaceName, &KeyName),
    items: ItemResults<CiphertextItem<T>>,
) -> Result<ItemResults<(u32, (SecretBytes, AssociatedData, T))>, Refusal> {
    let row = find_key(&context.state, key.0, key.1)?;
    let mut materials = MaterialCache::new(context, key);
    if !row.algorithm.is_vault() {
        let mut cipher = UnaryCipher::default();
        let decrypt = |(ciphertext, associated_data, kept): CiphertextItem<T>| {
            let parsed = parse_ciphertext(&ciphertext, CiphertextKind::Unary)?;
            materials.check_key_id(parsed.header.key_id)?;
            let binding = associated_data.binding()?;
            let is_authentic = |material: &KeyMaterial| material.matches_commitment(&binding, &parsed.header);
            let material = materials.get_for_input(parsed.header.version, is_authentic)?;
            let plaintext = cipher.decrypt(&material, &binding, &parsed)?;
            Ok((material.version(), (plaintext, associated_data, kept)))
        };
        return Ok(map_items(items, decrypt).await);
    }
    let parse = |item: CiphertextItem<T>| {
        let binding = item.1.vault_binding(row)?;
        let version = vault::ciphertext_version(&item.0).ok_or_else(invalid_ciphertext)?;
        if version > row.primary && row.is_rotation_paused() {
            let message = format!("version {version} has not been imported: run `chancery migrate vault apply`");
            return Err(Refusal::new(Reason::InvalidCiphertext, message));
        }
        Ok((version, (binding, item)))
    };
    let items = map_items(items, parse).await;
    let decrypt = |material: &KeyMaterial, (binding, (ciphertext, data, kept)): (vault::Binding, CiphertextItem<T>)| {
        Ok((vault::decrypt(material, &binding, &ciphertext)?, data, kept))
    };
    if row.algorithm.is_slow_to_use() {
        return Box::pin(run_key_operation(context, Action::AsymmetricDecrypt, key, items, decrypt)).await;
    }
    let decrypt = |(version, (binding, item)): (u32, (vault::Binding, CiphertextItem<T>))| {
        let is_authentic = |material: &KeyMaterial| vault::decrypt(material, &binding, &item.0).is_ok();
        let material = materials.get_for_input(version, is_authentic)?;
        Ok((version, decrypt(&material, (binding, item))?))
    };
    Ok(map_items(items, decrypt).await)
}

async fn decrypt(
    context: &QueryContext<'_>,
    (ns, key): (&NamespaceName, &KeyName),
    recipient: Recipient,
    items: ItemResults<wire::DecryptItem>,
) -> Result<BatchOutput<wire::DecryptResponse>, Refusal> {
    let fingerprint_of = fingerprinter(context)?;
    let check = |item: wire::DecryptItem| {
        let fingerprint = Some(fingerprint_of(&item.ciphertext));
        Ok((
            item.ciphertext,
            AssociatedData::for_any_key(ns, item.context, item.additional_authenticated_data)?,
            fingerprint,
        ))
    };
    let plaintexts = decrypt_items(context, (ns, key), map_items(items, check).await).await?;
    let mut pseudonyms = ContextPseudonyms::new(context);
    let name = kms::key_name(ns, key);
    let to_output = |(version, (plaintext, associated_data, fingerprint))| {
        let (plaintext, ciphertext_for_recipient) = recipient.deliver(plaintext)?;
        let response = wire::DecryptResponse {
            plaintext,
            key: name.clone(),
            version,
            plaintext_crc32c: None,
            ciphertext_for_recipient,
        };
        let pseudonym = pseudonyms.pseudonym(associated_data)?;
        let record = BatchItem { version, pseudonym, fingerprint, ..BatchItem::default() };
        Ok(ItemOutput { response, record })
    };
    Ok(BatchOutput {
        items: map_items(plaintexts, to_output).await,
        shared_detail: recipient.add_to_detail(Detail::new()),
        pseudonym_fields: PseudonymFields::CONTEXTS,
    })
}

async fn re_encrypt(
    context: &QueryContext<'_>,
    (ns, source): (&NamespaceName, &KeyName),
    destination: &str,
    version: u32,
    items: ItemResults<wire::ReEncryptItem>,
) -> Result<BatchOutput<wire::ReEncryptResponse>, Refusal> {
    let destination = match destination {
        "" => Target::Key(ns.clone(), source.clone()),
        destination => Target::resolve_key(&context.state, destination)?,
    };
    if let Ok((to_ns, to_key)) = destination.key() {
        context.denied_versions.set_destination(&to_ns, &to_key);
    }
    let (to_ns, to_key) = destination.key()?;
    let version = chosen_version(context, (&to_ns, &to_key), version)?;
    let check = |item: wire::ReEncryptItem| {
        let source_data =
            AssociatedData::for_any_key(ns, item.source_context, item.source_additional_authenticated_data)?;
        let associated_data = AssociatedData::for_any_key(
            &to_ns,
            item.destination_context,
            item.destination_additional_authenticated_data,
        )?;
        Ok((item.ciphertext, source_data, associated_data))
    };
    let plaintexts = decrypt_items(context, (ns, source), map_items(items, check).await).await?;
    let mut pseudonyms = ContextPseudonyms::new(context);
    let convergent = vault_key(context, (ns, source))
        .filter(|key| key.derivation() == vault::Derivation::Convergent && (ns, source) == (&to_ns, &to_key));
    let unchanged_version = convergent.map(|key| version.unwrap_or(key.primary));
    let to_item = |(version, (plaintext, source_data, associated_data)): (u32, (_, AssociatedData, _))| {
        if unchanged_version == Some(version) && !source_data.aad.is_empty() {
            let text =
                "removing the associated data of a convergent ciphertext would reuse its nonce: rotate the key first";
            return Err(Refusal::invalid(text));
        }
        let source_pseudonym = pseudonyms.pseudonym(source_data)?;
        Ok(PlaintextItem { plaintext, associated_data, source_version: Some(version), source_pseudonym })
    };
    let items = map_items(plaintexts, to_item).await;
    let key_use = KeyUse { action: Action::Encrypt, target: &destination, key: (&to_ns, &to_key), version };
    let (current, mut encrypted) = encrypt_items(context, key_use, items).await?;
    if current.state.index() != context.state.index() {
        reauthorize(&current, context.target, (ns, source))?;
        let before = find_key(&context.state, &to_ns, &to_key)?.primary;
        let key = find_key(&current.state, &to_ns, &to_key)?;
        // The request was authorized and charged for the primary version that the key had then.
        if version.is_none() && may_expose(&current.state, key, before, key.primary) {
            return Err(Refusal::new(Reason::Conflict, "the key was rotated during the request: try again"));
        }
        let recheck_source = |item: EncryptedItem| {
            if let Some(version) = item.record.source_version {
                require_version(&current, ns, source, version)?;
            }
            Ok(item)
        };
        encrypted = encrypted.into_iter().map(|item| item.and_then(recheck_source)).collect();
    }
    let key = kms::key_name(&to_ns, &to_key);
    let source_key = kms::key_name(ns, source);
    let mut shared_detail = Detail::new().text("to", &key);
    if context.caller.authorization.includes(Action::Decrypt) {
        shared_detail = shared_detail.count("discloses", 1);
    }
    if let Some(alias) = destination.alias() {
        // If the source key was also named by an alias, that alias already uses the `alias` audit field.
        let name = if context.target.alias().is_some() { "to_alias" } else { "alias" };
        shared_detail = shared_detail.text(name, alias.as_str());
    }
    Ok(to_batch_output(encrypted, shared_detail, |EncryptedItem { ciphertext, record, .. }| wire::ReEncryptResponse {
        ciphertext,
        source_version: record.source_version.unwrap_or_default(),
        version: record.version,
        key: key.clone(),
        ciphertext_crc32c: None,
        source_key: source_key.clone(),
    }))
}

/// Parses a ciphertext and checks that it is of the expected kind.
fn parse_ciphertext(ciphertext: &[u8], kind: CiphertextKind) -> Result<Ciphertext<'_>, Refusal> {
    let parsed = Ciphertext::parse(ciphertext).map_err(|refusal| match vault::ciphertext_version(ciphertext) {
        Some(_) => {
            let text = "the ciphertext is in Vault's format, which does not identify its key: name the key from Vault";
            Refusal::new(refusal.reason, text)
        }
        None => refusal,
    })?;
    let text = match parsed.header.kind {
        actual if actual == kind => return Ok(parsed),
        CiphertextKind::Unary => "the ciphertext is a single message, not a stream: use Decrypt",
        CiphertextKind::Stream => "the ciphertext is a stream: use DecryptStream",
        CiphertextKind::EnvelopeFile(_) => {
            "the ciphertext is an envelope file: use the CLI or an SDK, which sends only the data key to the server"
        }
    };
    Err(Refusal::invalid(text))
}

/// Returns the name of the key in namespace `ns` that a ciphertext refers to. A key in another namespace gets the same
/// error as a failed authentication, so the caller cannot learn whether it exists.
pub(crate) fn ciphertext_key_name(
    state: &StateView,
    ns: &NamespaceName,
    ciphertext: &[u8],
    kind: CiphertextKind,
) -> Result<KeyName, Refusal> {
    let id = parse_ciphertext(ciphertext, kind)?.header.key_id;
    let candidate = state.key_by_id(&id).filter(|(candidate, ..)| *candidate == ns);
    candidate.map(|(_, key, _)| key.clone()).ok_or_else(invalid_ciphertext)
}

/// Returns true if the ciphertext's key version is unknown or still pre-active on this node. The node may be lagging,
/// and only a newer state can distinguish that from a forged ciphertext.
pub(crate) fn is_version_missing(state: &StateView, ciphertext: &[u8]) -> bool {
    Ciphertext::parse(ciphertext).is_ok_and(|parsed| may_be_lagging(state, parsed.header.key_id, parsed.header.version))
}

/// Like [`is_version_missing`], for a request that may also name the key in `name`.
fn is_named_version_missing(state: &StateView, name: &str, ciphertext: &[u8]) -> bool {
    is_version_missing(state, ciphertext)
        || (!name.is_empty() && is_key_or_version_missing(state, name, vault::ciphertext_version(ciphertext)))
}

/// Returns the target of a request that names its key in `name`, or else identifies it by the ciphertext.
fn decryption_target(state: &StateView, parent: &str, name: &str, ciphertext: &[u8]) -> Result<Target, Refusal> {
    if name.is_empty() {
        return ciphertext_target(state, parent, ciphertext, CiphertextKind::Unary);
    }
    let target = Target::resolve_key(state, name)?;
    if *target.namespace()? != resource_name::namespace(parent)? {
        return Err(Refusal::invalid("the key is not in the namespace `parent`"));
    }
    Ok(target)
}

/// Returns the key of [`decryption_target`], or why the ciphertext identifies none.
fn decryption_key(context: &QueryContext<'_>, ciphertext: &[u8]) -> Result<(NamespaceName, KeyName), Refusal> {
    match context.target {
        Target::Ciphertext(ns, None) => {
            Ok((ns.clone(), ciphertext_key_name(&context.state, ns, ciphertext, CiphertextKind::Unary)?))
        }
        target => target.key(),
    }
}

fn check_plaintext(plaintext: &[u8]) -> Result<(), Refusal> {
    if plaintext.len() <= limits::UNARY_PLAINTEXT_BYTES_MAX {
        return Ok(());
    }
    Err(Refusal::new(
        Reason::LimitExceeded,
        format!(
            "`plaintext` is {} bytes, but the limit is {}: encrypt it with a data key (GenerateDataKey), as `chancery encrypt` does",
            plaintext.len(),
            limits::UNARY_PLAINTEXT_BYTES_MAX
        ),
    ))
}

/// Returns the authorization target of a request that identifies its key by a ciphertext.
/// If the ciphertext matches no key in the namespace, the handler rejects the request.
pub(crate) fn ciphertext_target(
    state: &StateView,
    parent: &str,
    ciphertext: &[u8],
    kind: CiphertextKind,
) -> Result<Target, Refusal> {
    let ns = resource_name::namespace(parent)?;
    let key = ciphertext_key_name(state, &ns, ciphertext, kind).ok();
    Ok(Target::Ciphertext(ns, key))
}

impl Query<KmsFeature> for wire::EncryptRequest {
    fn check_options(&self, key: &Key) -> Result<(), Refusal> {
        if !key.algorithm.is_vault() {
            return Ok(());
        }
        let context = EncryptionContext::new(self.context.clone())?;
        vault::Binding::new(key, &context, &self.additional_authenticated_data)?.check_plaintext(key.algorithm, &[])
    }

    fn needs_newer_state(&self, state: &StateView, _target: &Target) -> bool {
        is_key_or_version_missing(state, &self.name, [self.version])
    }

    fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Target::resolve_key(state, &self.name)
    }

    fn accesses(&self, _state: &StateView, _caller: &Caller, target: &Target) -> Vec<Access> {
        vec![Access::new(Self::ACTION, target).with_context(&self.context)]
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::EncryptResponse, Detail), Refusal> {
        self.verify_checksums()?;
        let item = wire::EncryptItem {
            plaintext: self.plaintext,
            context: self.context,
            additional_authenticated_data: self.additional_authenticated_data,
            ..Default::default()
        };
        encrypt(context, Self::ACTION, self.version, vec![Ok(item)]).await?.into_single()
    }
}

batch! {
    BatchEncryptRequest -> BatchEncryptResponse,
    needs |batch, _state, target| Access::for_contexts(Self::ACTION, target, batch.items.iter().map(|item| &item.context)),
    lacks |batch, state| is_key_or_version_missing(state, &batch.name, [batch.version]),
    does |batch, context, items| encrypt(context, Self::ACTION, batch.version, items)
}

impl Query<KmsFeature> for wire::DecryptRequest {
    fn needs_newer_state(&self, state: &StateView, _target: &Target) -> bool {
        is_named_version_missing(state, &self.name, &self.ciphertext)
    }

    fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        decryption_target(state, &self.parent, &self.name, &self.ciphertext)
    }

    fn accesses(&self, _state: &StateView, _caller: &Caller, target: &Target) -> Vec<Access> {
        vec![Access::new(Self::ACTION, target).with_context(&self.context).with_recipient(&self.recipient_public_key)]
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::DecryptResponse, Detail), Refusal> {
        self.verify_checksums()?;
        let recipient = Recipient::parse(&self.recipient_public_key)?;
        let (ns, key) = decryption_key(context, &self.ciphertext)?;
        let item = wire::DecryptItem {
            ciphertext: self.ciphertext,
            context: self.context,
            additional_authenticated_data: self.additional_authenticated_data,
            ..Default::default()
        };
        decrypt(context, (&ns, &key), recipient, vec![Ok(item)]).await?.into_single()
    }
}

batch! {
    BatchDecryptRequest -> BatchDecryptResponse,
    needs |batch, _state, target| {
        let accesses = Access::for_contexts(Self::ACTION, target, batch.items.iter().map(|item| &item.context));
        Access::all_with_recipient(accesses, &batch.recipient_public_key)
    },
    lacks |batch, state| {
        is_key_missing(state, &batch.name) || batch.items.iter().any(|item| is_named_version_missing(state, &batch.name, &item.ciphertext))
    },
    does |batch, context, items| async {
        let (ns, key) = context.target.key()?;
        let recipient = Recipient::parse(&batch.recipient_public_key)?;
        decrypt(context, (&ns, &key), recipient, items).await
    }
}

impl Query<KmsFeature> for wire::GenerateDataKeyRequest {
    fn needs_newer_state(&self, state: &StateView, _target: &Target) -> bool {
        is_key_or_version_missing(state, &self.name, [self.version])
    }

    fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Target::resolve_key(state, &self.name)
    }

    fn accesses(&self, _state: &StateView, _caller: &Caller, target: &Target) -> Vec<Access> {
        vec![Access::new(Self::ACTION, target).with_context(&self.context).with_recipient(&self.recipient_public_key)]
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::GenerateDataKeyResponse, Detail), Refusal> {
        self.verify_checksums()?;
        let encryption_context = self.context;
        let additional_authenticated_data = self.additional_authenticated_data;
        let item =
            wire::DataKeyItem { context: encryption_context, additional_authenticated_data, ..Default::default() };
        let options = DataKeyOptions {
            version: self.version,
            length_bytes: self.length_bytes,
            without_plaintext: self.without_plaintext,
            recipient_public_key: &self.recipient_public_key,
        };
        generate_data_keys(context, Self::ACTION, options, vec![Ok(item)]).await?.into_single()
    }
}

batch! {
    BatchGenerateDataKeysRequest -> BatchGenerateDataKeysResponse,
    needs |batch, _state, target| {
        let accesses = Access::for_contexts(Self::ACTION, target, batch.items.iter().map(|item| &item.context));
        Access::all_with_recipient(accesses, &batch.recipient_public_key)
    },
    lacks |batch, state| is_key_missing(state, &batch.name),
    does |batch, context, items| {
        let options = DataKeyOptions {
            version: 0,
            length_bytes: batch.length_bytes,
            without_plaintext: batch.without_plaintext,
            recipient_public_key: &batch.recipient_public_key,
        };
        generate_data_keys(context, Self::ACTION, options, items)
    }
}

/// Returns true if the destination key or version is unknown here and may just have been created through another node.
/// Only keys in the source's namespace count, because waiting for any other key would reveal whether it exists.
fn is_destination_missing(state: &StateView, source: &Target, destination: &str, version: u32) -> bool {
    let Ok((ns, key)) = source.key() else { return false };
    let name = if destination.is_empty() { kms::key_name(&ns, &key) } else { destination.to_owned() };
    name.starts_with(&format!("namespaces/{ns}/")) && is_key_or_version_missing(state, &name, [version])
}

/// What one item of a re-encryption changes.
struct Conversion<'a> {
    ciphertext: &'a [u8],
    source_context: &'a ContextPairs,
    destination_context: &'a ContextPairs,
    keeps_aad: bool,
}

/// Returns the [`Conversion`] of a `ReEncryptRequest` or a `ReEncryptItem`.
macro_rules! conversion {
    ($item:expr) => {
        Conversion {
            ciphertext: &$item.ciphertext,
            source_context: &$item.source_context,
            destination_context: &$item.destination_context,
            keeps_aad: $item.source_additional_authenticated_data == $item.destination_additional_authenticated_data,
        }
    };
}

/// Returns the permissions for a re-encryption. `destination` is the name and version in the request.
///
/// A rewrap needs only ReEncrypt. Any other item also needs Encrypt on the destination and Decrypt on the source. That
/// access has no recipient, so a policy that pins the recipient denies it.
fn re_encrypt_accesses(
    state: &StateView,
    source: &Target,
    destination: (&str, u32),
    items: &[Conversion<'_>],
) -> Vec<Access> {
    let mut accesses = Access::for_contexts(Action::ReEncrypt, source, items.iter().map(|item| item.source_context));
    let (target, disclosed) = disclosed_items(state, source, destination, items);
    // An empty batch must not show whether the destination exists.
    if !disclosed.is_empty() || target.key().ok() != source.key().ok() {
        let contexts = disclosed.iter().map(|item| item.destination_context);
        accesses.extend(Access::for_contexts(Action::Encrypt, &target, contexts));
    }
    accesses
        .extend(disclosed.iter().map(|item| Access::new(Action::Decrypt, source).with_context(item.source_context)));
    accesses
}

/// Returns the target that a re-encryption encrypts with, and the items that count as decryptions, for authorization
/// and for budgets. The others are rewraps: they keep their key, context and AAD, and get a version that is as safe.
fn disclosed_items<'a, 'b>(
    state: &StateView,
    source: &Target,
    (name, version): (&str, u32),
    items: &'a [Conversion<'b>],
) -> (Target, Vec<&'a Conversion<'b>>) {
    // The handler rejects a malformed destination.
    let destination = Target::resolve_key(state, name).unwrap_or_else(|_| source.clone());
    let is_same_key = destination.key().ok() == source.key().ok();
    let key = source.key().ok().and_then(|(ns, key)| state.key(&ns, &key));
    let is_disclosed = |item: &&Conversion<'_>| {
        let native = || Ciphertext::parse(item.ciphertext).ok().map(|parsed| parsed.header.version);
        // Read the version as `decrypt_items` does. Without one, the item fails there.
        let exposes = key.is_some_and(|key| {
            let from = if key.algorithm.is_vault() { vault::ciphertext_version(item.ciphertext) } else { native() };
            from.is_some_and(|from| may_expose(state, key, from, if version == 0 { key.primary } else { version }))
        });
        !is_same_key || !item.keeps_aad || item.source_context != item.destination_context || exposes
    };
    let disclosed = items.iter().filter(is_disclosed).collect();
    (destination, disclosed)
}

impl Query<KmsFeature> for wire::ReEncryptRequest {
    fn needs_newer_state(&self, state: &StateView, target: &Target) -> bool {
        is_named_version_missing(state, &self.source_name, &self.ciphertext)
            || is_destination_missing(state, target, &self.destination_name, self.destination_version)
    }

    fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        decryption_target(state, &self.parent, &self.source_name, &self.ciphertext)
    }

    fn accesses(&self, state: &StateView, _caller: &Caller, target: &Target) -> Vec<Access> {
        re_encrypt_accesses(state, target, (&self.destination_name, self.destination_version), &[conversion!(self)])
    }

    fn budget_items(&self, state: &StateView, target: &Target) -> u64 {
        let destination = (self.destination_name.as_str(), self.destination_version);
        let items = [conversion!(self)];
        disclosed_items(state, target, destination, &items).1.len() as u64
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::ReEncryptResponse, Detail), Refusal> {
        self.verify_checksums()?;
        let (ns, source) = decryption_key(context, &self.ciphertext)?;
        let item = wire::ReEncryptItem {
            ciphertext: self.ciphertext,
            source_context: self.source_context,
            source_additional_authenticated_data: self.source_additional_authenticated_data,
            destination_context: self.destination_context,
            destination_additional_authenticated_data: self.destination_additional_authenticated_data,
            ..Default::default()
        };
        re_encrypt(context, (&ns, &source), &self.destination_name, self.destination_version, vec![Ok(item)])
            .await?
            .into_single()
    }
}

batch! {
    BatchReEncryptRequest -> BatchReEncryptResponse,
    needs |batch, state, target| {
        let items: Vec<_> = batch.items.iter().map(|item| conversion!(item)).collect();
        re_encrypt_accesses(state, target, (&batch.destination_name, batch.destination_version), &items)
    },
    discloses |batch, state, target| {
        let items: Vec<_> = batch.items.iter().map(|item| conversion!(item)).collect();
        disclosed_items(state, target, (&batch.destination_name, batch.destination_version), &items).1.len() as u64
    },
    lacks |batch, state| {
        let source = Target::resolve_key(state, &batch.name);
        let version = batch.destination_version;
        is_key_missing(state, &batch.name)
            || source.is_ok_and(|source| is_destination_missing(state, &source, &batch.destination_name, version))
            || batch.items.iter().any(|item| is_named_version_missing(state, &batch.name, &item.ciphertext))
    },
    does |batch, context, items| async {
        let (ns, key) = context.target.key()?;
        re_encrypt(context, (&ns, &key), &batch.destination_name, batch.destination_version, items).await
    }
}
