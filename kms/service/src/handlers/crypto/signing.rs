//! The signature, MAC and asymmetric decryption methods of `CryptoService`, for single items and batches.

use ::kms::vault::{Derivation, derive_key_pair};
use ::kms::{Key, KeyMaterial, MessageOrDigest, SignatureFormat, SignatureOptions};
use audit::{BatchItem, Detail};
use crypto::SecretBytes;
use crypto::any_hash::AnyHash;
use crypto::asymmetric::PssSalt;
use crypto::hash::HashFunction;
use kernel::node::unsealed::StateView;
use kernel::pipeline::access::Access;
use kernel::pipeline::authn::Caller;
use kernel::pipeline::pseudonym::pseudonym;
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::target::Target;
use proto::kms::v1 as wire;
use transport::checksums::Checksummed;
use types::{Action, KeyId, KeyName, NamespaceName, Reason, Refusal, ResourceKind};

use super::batch_items::{
    BatchOutput, ItemOutput, ItemResults, PseudonymFields, batch, check_batch, map_items, verify_checksums,
};
use super::key_material::{
    MaterialCache, denied_version, is_unprotected, may_be_lagging, require_version, usable_version,
};
use super::key_usage::{KeyUse, consume_per_item, reauthorize};
use super::recipient::Recipient;
use crate::handlers::keys::find_key;
use crate::limits::VAULT_MESSAGE_BYTES_MAX;
use crate::{KmsFeature, quota, wire as kms};

/// The data to sign or verify: a message or its digest.
enum SignInput {
    Message(SecretBytes),
    Digest(Vec<u8>),
}

impl SignInput {
    /// Builds the input from the request fields. An empty message is valid; `kms` rejects an empty digest.
    fn from_wire(message: Vec<u8>, digest: Option<Vec<u8>>) -> Result<Self, Refusal> {
        match digest {
            None => Ok(Self::Message(SecretBytes::from_vec(message))),
            Some(digest) if message.is_empty() => Ok(Self::Digest(digest)),
            Some(_) => Err(Refusal::invalid("set only one of `message` and `digest`")),
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::Message(message) => message.expose().len(),
            Self::Digest(digest) => digest.len(),
        }
    }

    fn as_sign_input(&self) -> MessageOrDigest<'_> {
        match self {
            Self::Message(message) => MessageOrDigest::Message(message.expose()),
            Self::Digest(digest) => MessageOrDigest::Digest(digest),
        }
    }

    /// Returns a pseudonym of the input for the audit record. It depends on the key ID, so that a user of another key
    /// cannot test guesses of the input.
    fn pseudonym(&self, context: &QueryContext<'_>, key: KeyId) -> Result<[u8; 32], Refusal> {
        let (kind, bytes): (&[u8], _) = match self {
            Self::Message(message) => (b"message", message.expose()),
            Self::Digest(digest) => (b"digest", digest),
        };
        input_pseudonym(context, key, kind, bytes)
    }
}

fn input_pseudonym(context: &QueryContext<'_>, key: KeyId, kind: &[u8], bytes: &[u8]) -> Result<[u8; 32], Refusal> {
    pseudonym(context, &[&key.0, kind, b":", bytes])
}

/// Checks that the requested version exists. Zero means the primary version.
pub(crate) fn check_version_exists(
    context: &QueryContext<'_>,
    (ns, key): (&NamespaceName, &KeyName),
    number: u32,
) -> Result<(), Refusal> {
    let id = find_key(&context.state, ns, key)?.id;
    match context.state.key_version(&id, number) {
        None if number != 0 => Err(Refusal::not_found(ResourceKind::KeyVersion, &number)),
        _ => Ok(()),
    }
}

/// Checks that the request names an existing version explicitly. The primary version is not a default here.
fn require_explicit_version(
    context: &QueryContext<'_>,
    key: (&NamespaceName, &KeyName),
    version: u32,
) -> Result<u32, Refusal> {
    if version == 0 {
        let text =
            "`version` is missing: specify the key version that the signature, MAC or ciphertext was created with";
        return Err(Refusal::invalid(text));
    }
    check_version_exists(context, key, version).map(|()| version)
}

/// Returns true if the key, the alias or one of `versions` is unknown or pre-active here. It may just have been created
/// or activated through another node.
pub(crate) fn is_key_or_version_missing(
    state: &StateView,
    full_name: &str,
    versions: impl IntoIterator<Item = u32>,
) -> bool {
    let Ok(target) = Target::resolve_key(state, full_name) else { return false };
    let key = target.key().ok().and_then(|(ns, key)| state.key(&ns, &key));
    let is_missing = |key: &::kms::Key, version| match version {
        0 => is_unprotected(state, key.id, key.primary),
        _ => may_be_lagging(state, key.id, version),
    };
    key.is_none_or(|key| versions.into_iter().any(|version| is_missing(key, version)))
}

/// Runs `operation` on each item with the material of that item's key version.
///
/// RSA and ML-DSA operations are slow, so they run on blocking threads with limited concurrency, and a batch acquires a
/// permit for each item. Afterward, permissions and versions are checked again, and results are withheld if access was
/// revoked in the meantime.
pub(crate) async fn run_key_operation<I: Send + 'static, T: Send + 'static>(
    context: &QueryContext<'_>,
    action: Action,
    (ns, key): (&NamespaceName, &KeyName),
    items: ItemResults<(u32, I)>,
    operation: fn(&KeyMaterial, I) -> Result<T, Refusal>,
) -> Result<ItemResults<(u32, T)>, Refusal> {
    let key_row = find_key(&context.state, ns, key)?;
    let algorithm = key_row.algorithm;
    let usage_revision = key_row.usage_revision;
    let mut materials = MaterialCache::new(context, (ns, key));
    let is_decrypt = matches!(action, Action::AsymmetricDecrypt | Action::BatchAsymmetricDecrypt);
    if !algorithm.is_slow_to_use() {
        let operation = |(version, item): (u32, I)| Ok((version, operation(&*materials.get(version)?, item)?));
        return Ok(map_items(items, operation).await);
    }
    let run_all = async {
        let mut results = Vec::with_capacity(items.len());
        for item in items {
            results.push(match item {
                Ok((version, item)) => run_blocking(context, &materials, is_decrypt, version, item, operation).await,
                Err(refusal) => Err(refusal),
            });
        }
        results
    };
    let results = tokio::select! {
        results = run_all => results,
        () = context.unsealed.stop.cancelled() => return Err(Refusal::new(Reason::Sealed, "the node was sealed during the request")),
    };
    let current = QueryContext { state: context.unsealed.state(), ..*context };
    reauthorize(&current, context.target, (ns, key))?;
    let recheck_version =
        |(version, results): (u32, T)| require_version(&current, ns, key, version).map(|_| (version, results));
    let results: ItemResults<_> = results.into_iter().map(|item| item.and_then(recheck_version)).collect();
    if results.iter().any(Result::is_ok) && find_key(&current.state, ns, key)?.usage_revision != usage_revision {
        // The key's usage limits changed during the operation, so the use may have been counted against the old limit,
        // or not counted at all.
        return Err(quota::changed());
    }
    Ok(results)
}

/// Waits for a permit, then processes one item on a blocking thread.
async fn run_blocking<I: Send + 'static, T: Send + 'static>(
    context: &QueryContext<'_>,
    materials: &MaterialCache<'_>,
    is_decrypt: bool,
    version: u32,
    item: I,
    operation: fn(&KeyMaterial, I) -> Result<T, Refusal>,
) -> Result<(u32, T), Refusal> {
    let permit = context.unsealed.keyring.acquire_cpu_permit(context.target.containing_namespace()).await?;
    let usable = materials.get_uncached(version);
    // Decrypt even with a denied key version, because only that shows whether the ciphertext belongs to it. Decryption
    // takes the same time whether or not it succeeds. A denied version is never used to sign or export.
    let denied_material =
        usable.as_ref().err().filter(|_| is_decrypt).and_then(|refusal| materials.denied_material(version, refusal));
    let material = match denied_material {
        Some(denied_material) => denied_material,
        None => usable.clone()?,
    };
    let task = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        operation(&material, item)
    });
    let result = task.await.map_err(|_| Refusal::new(Reason::Internal, "the key operation failed unexpectedly"))?;
    if usable.is_err() && result.is_ok() {
        materials.record_denied(version);
    }
    usable?;
    Ok((version, result?))
}

fn signature_format(number: i32) -> Result<SignatureFormat, Refusal> {
    match wire::SignatureFormat::try_from(number) {
        Ok(wire::SignatureFormat::Unspecified) => Ok(SignatureFormat::Default),
        Ok(wire::SignatureFormat::Der) => Ok(SignatureFormat::Der),
        Ok(wire::SignatureFormat::Raw) => Ok(SignatureFormat::Raw),
        Err(_) => Err(Refusal::invalid(format!("unknown `signature_format` {number}; use DER or RAW"))),
    }
}

fn hash_function(number: i32) -> Result<Option<AnyHash>, Refusal> {
    use wire::HashFunction as Wire;
    let unknown = |_| Refusal::invalid(format!("unknown `hash_function` {number}"));
    Ok(Some(match Wire::try_from(number).map_err(unknown)? {
        Wire::Unspecified => return Ok(None),
        Wire::Sha1 => AnyHash::Sha1,
        Wire::Sha224 => AnyHash::Sha224,
        Wire::Sha256 => AnyHash::Sha2(HashFunction::Sha256),
        Wire::Sha384 => AnyHash::Sha2(HashFunction::Sha384),
        Wire::Sha512 => AnyHash::Sha2(HashFunction::Sha512),
        Wire::Sha3256 => AnyHash::Sha3(HashFunction::Sha256),
        Wire::Sha3384 => AnyHash::Sha3(HashFunction::Sha384),
        Wire::Sha3512 => AnyHash::Sha3(HashFunction::Sha512),
    }))
}

/// Parses the options of a signature with `key`. Also returns the context, if the key is derived.
fn signature_options(
    key: &Key,
    options: Option<wire::SignatureOptions>,
) -> Result<(SignatureOptions, Option<Vec<u8>>), Refusal> {
    key.algorithm.signature_scheme()?;
    let wire::SignatureOptions { hash_function: hash, rsa_padding, pss_salt_length, derivation_context } =
        options.unwrap_or_default();
    let padding = wire::RsaPadding::try_from(rsa_padding).map_err(|_| Refusal::invalid("unknown `rsa_padding`"))?;
    let salt = match (pss_salt_length, u16::try_from(pss_salt_length)) {
        (0, _) => None,
        (-1, _) => Some(PssSalt::Longest),
        (_, bytes) => Some(PssSalt::Bytes(bytes.map_err(|_| Refusal::invalid("`pss_salt_length` is out of range"))?)),
    };
    let is_pss = (padding != wire::RsaPadding::Unspecified).then_some(padding == wire::RsaPadding::Pss);
    Ok((SignatureOptions { hash: hash_function(hash)?, is_pss, salt }, checked_context(key, derivation_context)?))
}

/// Checks that a request has a derivation context exactly if the key pair is derived, and returns it if so.
pub(crate) fn checked_context(key: &Key, context: Vec<u8>) -> Result<Option<Vec<u8>>, Refusal> {
    let text = match (key.derivation() != Derivation::None && key.algorithm.key_type().is_some(), context.len()) {
        (false, 0) => return Ok(None),
        (true, 1..=VAULT_MESSAGE_BYTES_MAX) => return Ok(Some(context)),
        (false, _) => "the key is not a derived key pair: omit the derivation context".to_owned(),
        (true, _) => {
            format!("missing 'context' for key derivation: this key needs 1 to {VAULT_MESSAGE_BYTES_MAX} bytes")
        }
    };
    Err(Refusal::invalid(text))
}

/// Converts the wire value 0 to `None`, which selects the primary version.
fn optional_version(version: u32) -> Option<u32> {
    (version != 0).then_some(version)
}

/// Returns the audit data for one item.
const fn audit_item(version: u32, pseudonym: Option<[u8; 32]>) -> BatchItem {
    BatchItem { version, source_version: None, pseudonym, source_pseudonym: None, fingerprint: None }
}

fn to_batch_output<A>(items: ItemResults<ItemOutput<A>>) -> BatchOutput<A> {
    BatchOutput { items, shared_detail: Detail::new(), pseudonym_fields: PseudonymFields::MESSAGES }
}

async fn sign(
    context: &QueryContext<'_>,
    action: Action,
    version: u32,
    items: ItemResults<wire::SignItem>,
) -> Result<BatchOutput<wire::SignResponse>, Refusal> {
    let (ns, key) = context.target.key()?;
    check_version_exists(context, (&ns, &key), version)?;
    let row = find_key(&context.state, &ns, &key)?;
    let algorithm = row.algorithm;
    let id = row.id;
    // Validate first, so that rejected items do not count toward usage limits. `kms` rejects a key with the wrong
    // purpose.
    let check = |item: wire::SignItem| {
        let input = SignInput::from_wire(item.message, item.digest)?;
        let (options, derivation) = signature_options(row, item.options)?;
        options.check(algorithm, input.as_sign_input())?;
        let format = signature_format(item.signature_format)?;
        format.check(algorithm)?;
        Ok((input.pseudonym(context, id)?, input, (format, options, derivation)))
    };
    let items = map_items(items, check).await;
    let key_use = KeyUse { action, target: context.target, key: (&ns, &key), version: optional_version(version) };
    let (current, items) = consume_per_item(context, key_use, items, |(_, input, _)| input.len()).await?;
    type Item = ([u8; 32], SignInput, (SignatureFormat, SignatureOptions, Option<Vec<u8>>));
    let operation = |material: &KeyMaterial, (input_hmac, input, (format, options, derivation)): Item| {
        let (derived, public) = derivation.map(|context| derive_key_pair(material, &context)).transpose()?.unzip();
        let signature = options.sign(derived.as_ref().unwrap_or(material), input.as_sign_input())?;
        Ok((input_hmac, format.encode(material.algorithm(), signature)?, public.unwrap_or_default()))
    };
    let signatures = run_key_operation(&current, action, (&ns, &key), items, operation).await?;
    let key = kms::key_name(&ns, &key);
    let algorithm = kms::algorithm_to_wire(algorithm).into();
    let to_output = |(version, (input_hmac, signature, derived_public_key))| ItemOutput {
        response: wire::SignResponse {
            signature,
            version,
            algorithm,
            key: key.clone(),
            signature_crc32c: None,
            derived_public_key,
        },
        record: audit_item(version, Some(input_hmac)),
    };
    Ok(to_batch_output(signatures.into_iter().map(|item| item.map(to_output)).collect()))
}

async fn verify(
    context: &QueryContext<'_>,
    items: ItemResults<wire::VerifyItem>,
) -> Result<BatchOutput<wire::VerifyResponse>, Refusal> {
    let (ns, key) = context.target.key()?;
    let mut materials = MaterialCache::new(context, (&ns, &key));
    let operation = |item: wire::VerifyItem| {
        let version = require_explicit_version(context, (&ns, &key), item.version)?;
        let input = SignInput::from_wire(item.message, item.digest)?;
        let format = signature_format(item.signature_format)?;
        let row = find_key(&context.state, &ns, &key)?;
        let (options, derivation) = signature_options(row, item.options)?;
        let check = |public: &[u8]| {
            options.verify(
                row.algorithm,
                public,
                input.as_sign_input(),
                &format.decode(row.algorithm, &item.signature)?,
            )
        };
        if let Some(derivation) = derivation {
            let check = |material: &KeyMaterial| check(&derive_key_pair(material, &derivation)?.1);
            check(&*materials.get_for_input(version, |material| check(material).is_ok())?)?;
        } else {
            let (_, version_row) = usable_version(&context.state, &ns, &key, version).inspect_err(|refusal| {
                let denied = denied_version(context, (&ns, &key), version, refusal);
                if denied.is_some_and(|(_, denied)| check(&denied.public).is_ok()) {
                    context.denied_versions.add(&ns, &key, version, 1);
                }
            })?;
            check(&version_row.public)?;
        }
        let input_hmac = input.pseudonym(context, row.id)?;
        let response = wire::VerifyResponse { algorithm: kms::algorithm_to_wire(row.algorithm).into() };
        Ok(ItemOutput { response, record: audit_item(version, Some(input_hmac)) })
    };
    Ok(to_batch_output(map_items(items, operation).await))
}

async fn generate_macs(
    context: &QueryContext<'_>,
    action: Action,
    version: u32,
    items: ItemResults<wire::GenerateMacItem>,
) -> Result<BatchOutput<wire::GenerateMacResponse>, Refusal> {
    let (ns, key) = context.target.key()?;
    check_version_exists(context, (&ns, &key), version)?;
    let algorithm = find_key(&context.state, &ns, &key)?.algorithm;
    let check = |item: wire::GenerateMacItem| {
        let message = SecretBytes::from_vec(item.message);
        ::kms::check_message_len(algorithm, message.expose())?;
        Ok((message, hash_function(item.hash_function)?))
    };
    let items = map_items(items, check).await;
    let key_use = KeyUse { action, target: context.target, key: (&ns, &key), version: optional_version(version) };
    let (current, items) = consume_per_item(context, key_use, items, |(message, _)| message.len()).await?;
    let mut materials = MaterialCache::new(&current, (&ns, &key));
    let name = kms::key_name(&ns, &key);
    let operation = |(version, (message, hash)): (u32, (SecretBytes, Option<AnyHash>))| {
        let material = materials.get(version)?;
        let mac = ::kms::generate_mac(&material, hash, message.expose())?;
        let input_hmac = input_pseudonym(&current, material.key_id(), b"message", message.expose())?;
        let response = wire::GenerateMacResponse { mac, version, key: name.clone(), mac_crc32c: None };
        Ok(ItemOutput { response, record: audit_item(version, Some(input_hmac)) })
    };
    Ok(to_batch_output(map_items(items, operation).await))
}

async fn verify_macs(
    context: &QueryContext<'_>,
    items: ItemResults<wire::VerifyMacItem>,
) -> Result<BatchOutput<wire::VerifyMacResponse>, Refusal> {
    let (ns, key) = context.target.key()?;
    let mut materials = MaterialCache::new(context, (&ns, &key));
    let operation = |item: wire::VerifyMacItem| {
        let version = require_explicit_version(context, (&ns, &key), item.version)?;
        let message = SecretBytes::from_vec(item.message);
        let hash = hash_function(item.hash_function)?;
        let check = |material: &KeyMaterial| ::kms::verify_mac(material, hash, message.expose(), &item.mac);
        let material = materials.get_for_input(version, |material| check(material).is_ok())?;
        check(&material)?;
        let input_hmac = input_pseudonym(context, material.key_id(), b"message", message.expose())?;
        Ok(ItemOutput { response: wire::VerifyMacResponse {}, record: audit_item(version, Some(input_hmac)) })
    };
    Ok(to_batch_output(map_items(items, operation).await))
}

async fn asymmetric_decrypt(
    context: &QueryContext<'_>,
    action: Action,
    recipient_public_key: &[u8],
    items: ItemResults<wire::AsymmetricDecryptItem>,
) -> Result<BatchOutput<wire::AsymmetricDecryptResponse>, Refusal> {
    let recipient = Recipient::parse(recipient_public_key)?;
    let (ns, key) = context.target.key()?;
    let fingerprint_of = kernel::pipeline::pseudonym::fingerprinter(context)?;
    let check = |item: wire::AsymmetricDecryptItem| {
        let fingerprint = Some(fingerprint_of(&item.ciphertext));
        Ok((require_explicit_version(context, (&ns, &key), item.version)?, (item.ciphertext, fingerprint)))
    };
    let items = map_items(items, check).await;
    let decrypt = |material: &KeyMaterial, (ciphertext, fingerprint): (Vec<u8>, _)| {
        Ok((::kms::asymmetric_decrypt(material, &ciphertext)?, fingerprint))
    };
    let plaintexts = run_key_operation(context, action, (&ns, &key), items, decrypt).await?;
    let to_output = |(version, (plaintext, fingerprint)): (u32, (SecretBytes, _))| {
        let (plaintext, ciphertext_for_recipient) = recipient.deliver(plaintext)?;
        let response = wire::AsymmetricDecryptResponse { plaintext, plaintext_crc32c: None, ciphertext_for_recipient };
        Ok(ItemOutput { response, record: BatchItem { fingerprint, ..audit_item(version, None) } })
    };
    let items = map_items(plaintexts, to_output).await;
    Ok(BatchOutput { shared_detail: recipient.add_to_detail(Detail::new()), ..to_batch_output(items) })
}

impl Query<KmsFeature> for wire::SignRequest {
    fn check_options(&self, key: &Key) -> Result<(), Refusal> {
        signature_options(key, self.options.clone())?.0.check(key.algorithm, MessageOrDigest::Message(&[]))?;
        signature_format(self.signature_format)?.check(key.algorithm)
    }

    fn needs_newer_state(&self, state: &StateView, _target: &Target) -> bool {
        is_key_or_version_missing(state, &self.name, [self.version])
    }

    fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Target::resolve_key(state, &self.name)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::SignResponse, Detail), Refusal> {
        self.verify_checksums()?;
        let Self { version, message, digest, signature_format, options, .. } = self;
        let item = wire::SignItem { message, digest, signature_format, options, ..Default::default() };
        sign(context, Self::ACTION, version, vec![Ok(item)]).await?.into_single()
    }
}

batch! {
    BatchSignRequest -> BatchSignResponse,
    lacks |batch, state| is_key_or_version_missing(state, &batch.name, [batch.version]),
    does |batch, context, items| sign(context, Self::ACTION, batch.version, items)
}

impl Query<KmsFeature> for wire::VerifyRequest {
    fn check_options(&self, key: &Key) -> Result<(), Refusal> {
        signature_options(key, self.options.clone())?.0.scheme(key.algorithm).map(drop)
    }

    fn needs_newer_state(&self, state: &StateView, _target: &Target) -> bool {
        is_key_or_version_missing(state, &self.name, [self.version])
    }

    fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Target::resolve_key(state, &self.name)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::VerifyResponse, Detail), Refusal> {
        self.verify_checksums()?;
        let Self { version, message, digest, signature, signature_format, options, .. } = self;
        let item =
            wire::VerifyItem { version, message, digest, signature, signature_format, options, ..Default::default() };
        verify(context, vec![Ok(item)]).await?.into_single()
    }
}

batch! {
    BatchVerifyRequest -> BatchVerifyResponse,
    lacks |batch, state| is_key_or_version_missing(state, &batch.name, batch.items.iter().map(|item| item.version)),
    does |_batch, context, items| verify(context, items)
}

impl Query<KmsFeature> for wire::GenerateMacRequest {
    fn needs_newer_state(&self, state: &StateView, _target: &Target) -> bool {
        is_key_or_version_missing(state, &self.name, [self.version])
    }

    fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Target::resolve_key(state, &self.name)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::GenerateMacResponse, Detail), Refusal> {
        self.verify_checksums()?;
        let Self { version, message, hash_function, .. } = self;
        let item = wire::GenerateMacItem { message, hash_function, ..Default::default() };
        generate_macs(context, Self::ACTION, version, vec![Ok(item)]).await?.into_single()
    }
}

batch! {
    BatchGenerateMacsRequest -> BatchGenerateMacsResponse,
    lacks |batch, state| is_key_or_version_missing(state, &batch.name, [batch.version]),
    does |batch, context, items| generate_macs(context, Self::ACTION, batch.version, items)
}

impl Query<KmsFeature> for wire::VerifyMacRequest {
    fn needs_newer_state(&self, state: &StateView, _target: &Target) -> bool {
        is_key_or_version_missing(state, &self.name, [self.version])
    }

    fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Target::resolve_key(state, &self.name)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::VerifyMacResponse, Detail), Refusal> {
        self.verify_checksums()?;
        let Self { version, message, mac, hash_function, .. } = self;
        let item = wire::VerifyMacItem { version, message, mac, hash_function, ..Default::default() };
        verify_macs(context, vec![Ok(item)]).await?.into_single()
    }
}

batch! {
    BatchVerifyMacsRequest -> BatchVerifyMacsResponse,
    lacks |batch, state| is_key_or_version_missing(state, &batch.name, batch.items.iter().map(|item| item.version)),
    does |_batch, context, items| verify_macs(context, items)
}

impl Query<KmsFeature> for wire::AsymmetricDecryptRequest {
    fn needs_newer_state(&self, state: &StateView, _target: &Target) -> bool {
        is_key_or_version_missing(state, &self.name, [self.version])
    }

    fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Target::resolve_key(state, &self.name)
    }

    fn accesses(&self, _state: &StateView, _caller: &Caller, target: &Target) -> Vec<Access> {
        vec![Access::new(Self::ACTION, target).with_recipient(&self.recipient_public_key)]
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::AsymmetricDecryptResponse, Detail), Refusal> {
        self.verify_checksums()?;
        let Self { version, ciphertext, recipient_public_key, .. } = self;
        let item = wire::AsymmetricDecryptItem { version, ciphertext, ..Default::default() };
        asymmetric_decrypt(context, Self::ACTION, &recipient_public_key, vec![Ok(item)]).await?.into_single()
    }
}

batch! {
    BatchAsymmetricDecryptRequest -> BatchAsymmetricDecryptResponse,
    needs |batch, _state, target| vec![Access::new(Self::ACTION, target).with_recipient(&batch.recipient_public_key)],
    lacks |batch, state| is_key_or_version_missing(state, &batch.name, batch.items.iter().map(|item| item.version)),
    does |batch, context, items| asymmetric_decrypt(context, Self::ACTION, &batch.recipient_public_key, items)
}
