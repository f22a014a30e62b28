//! Resolves `KeyId` to a native key, and calls operations on it.

use crypto::asymmetric::{KeyType, SignatureScheme};
use crypto::hash::HashFunction;
use kms::{Algorithm, Primitive, Purpose};
use prost::Message;
use proto::kms::v1 as wire;
use serde_json::{Map, Value};
use state::State;
use types::{Action, AliasName, KeyId, KeyName, NamespaceName, Reason, Refusal};

use crate::arn::{KeyReference, KeyResource};
use crate::call::Call;
use crate::error::Error;

/// The most versions that are tried for a signature, a MAC or an RSA ciphertext, none of which names its version.
const VERSIONS_TRIED_MAX: usize = 10;

/// What never changes about a key. The client may learn it only after a native call has succeeded.
pub(crate) struct Key {
    pub(crate) id: KeyId,
    pub(crate) namespace: NamespaceName,
    /// The resource name of the key, or of the alias that the request used.
    pub(crate) name: String,
    alias: Option<AliasName>,
    /// The key ARN. If the request had one with another region, that one: the Encryption SDK compares them.
    pub(crate) arn: String,
    pub(crate) algorithm: Algorithm,
    /// The `KeySpec`.
    pub(crate) spec: &'static str,
}

impl Key {
    /// Returns the key if `check` accepts it. Otherwise only a caller that may perform `action` on it learns why not.
    pub(crate) async fn find(
        call: &Call<'_>,
        reference: &KeyReference,
        action: Action,
        check: impl Fn(&Self) -> Result<(), Error>,
    ) -> Result<Self, Error> {
        let find = || Self::look_up(call, reference).and_then(|key| check(&key).map(|()| key));
        if let Ok(key) = find() {
            return Ok(key);
        }
        Box::pin(call.probe(action, Self::native_name(call, reference)?, String::new())).await?;
        find()
    }

    /// Returns the key for an operation that manages it. As in AWS, those accept no alias.
    pub(crate) async fn find_without_alias(call: &Call<'_>, reference: &KeyReference) -> Result<Self, Error> {
        if matches!(reference.resource, KeyResource::Alias(_)) {
            let message = "this operation accepts no alias: use the key ID that DescribeKey returns";
            return Err(Error::new("InvalidArnException", message));
        }
        Self::find(call, reference, Action::GetKey, |_| Ok(())).await
    }

    /// Returns the key from this node's state. The error reveals whether it exists, so [`Call::probe`] must precede it.
    pub(crate) fn look_up(call: &Call<'_>, reference: &KeyReference) -> Result<Self, Error> {
        let state = call.state()?;
        let (namespace, name) = resolve(&state, call, reference);
        let row = name.as_ref().and_then(|name| state.key(&namespace, name));
        let (name, row) = name.zip(row).ok_or_else(|| not_found(&reference.text, "does not exist"))?;
        let arn = state.namespace(&namespace).and_then(|parent| kms::aws::key_arn(parent.id, row));
        let (arn, spec) = arn.zip(kms::aws::key_spec(row)).ok_or_else(|| {
            not_found(&reference.text, &format!("has the algorithm {}, which this API does not support", row.algorithm))
        })?;
        let (alias, arn) = match &reference.resource {
            KeyResource::Alias(alias) => (Some(alias.clone()), arn),
            KeyResource::Id(_) if reference.text.starts_with("arn:") => (None, reference.text.clone()),
            KeyResource::Id(_) | KeyResource::Name(_) => (None, arn),
        };
        let name = resource_name(&namespace, Some(&name), &reference.resource);
        Ok(Self { id: row.id, namespace, name, alias, arn, algorithm: row.algorithm, spec })
    }

    /// Returns the resource name that the pipeline authorizes, whether or not the key exists.
    pub(crate) fn native_name(call: &Call<'_>, reference: &KeyReference) -> Result<String, Error> {
        let (namespace, name) = resolve(&*call.state()?, call, reference);
        Ok(resource_name(&namespace, name.as_ref(), &reference.resource))
    }

    /// Calls a native operation on the key.
    pub(crate) async fn invoke<O: Message + Default>(
        &self,
        call: &Call<'_>,
        action: Action,
        request: impl Message,
    ) -> Result<O, Error> {
        let response = call.invoke(action, request).await.map_err(|error| self.explain(call, error))?;
        self.check_unchanged(call)?;
        Ok(response)
    }

    /// Reads the key's current settings.
    pub(crate) async fn get(&self, call: &Call<'_>) -> Result<wire::Key, Error> {
        Box::pin(self.invoke(call, Action::GetKey, wire::GetKeyRequest { name: self.name.clone() })).await
    }

    /// Like [`Self::get`], for a change that AWS refuses while the key is pending deletion.
    pub(crate) async fn get_for_change(&self, call: &Call<'_>) -> Result<wire::Key, Error> {
        let current = self.get(call).await?;
        if current.scheduled_destroy_time.is_some() { Err(self.pending_deletion()) } else { Ok(current) }
    }

    /// Checks that the key has the purpose and supports the algorithm of a request.
    pub(crate) fn require(&self, usage: &str, algorithm: &str) -> Result<(), Error> {
        let (supported, own_usage) = (self.algorithms(), self.usage());
        if own_usage == usage && supported.contains(&algorithm) {
            return Ok(());
        }
        let message = format!(
            "the request needs a key for {usage} with {algorithm:.64}, but {} is for {own_usage} with {}",
            self.arn,
            supported.join(", ")
        );
        Err(Error::new("InvalidKeyUsageException", message))
    }

    /// Checks that an alias still points to the key, and that the key has not been destroyed. Call it after a native
    /// call has succeeded.
    pub(crate) fn check_unchanged(&self, call: &Call<'_>) -> Result<(), Error> {
        let state = call.state()?;
        let found = state.key_by_id(&self.id).filter(|(.., row)| row.destroyed.is_none());
        let (_, name, _) = found.ok_or_else(|| not_found(&self.arn, "was deleted"))?;
        match &self.alias {
            Some(alias) if state.alias(&self.namespace, alias).is_none_or(|row| row.key != *name) => {
                Err(Refusal::new(Reason::Conflict, "the alias changed during the request: try again").into())
            }
            _ => Ok(()),
        }
    }

    /// Replaces a native error with AWS's if the key is pending deletion or deleted.
    pub(crate) fn explain(&self, call: &Call<'_>, error: Error) -> Error {
        let Ok(state) = call.state() else { return error };
        match (error.reason, state.key_by_id(&self.id)) {
            (Some(Reason::KeyDisabled), Some((.., row))) if row.scheduled_destruction.is_some() => {
                self.pending_deletion()
            }
            (Some(Reason::KeyDisabled), Some((.., row))) if !row.enabled => {
                Error { message: format!("{} is disabled: enable it to use it", self.arn), ..error }
            }
            (Some(Reason::KeyDestroyed), Some((.., row))) if row.destroyed.is_some() => {
                not_found(&self.arn, "was deleted")
            }
            _ => error,
        }
    }

    /// Calls an operation with each usable version, newest first, until one does not fail with `mismatch`.
    pub(crate) async fn try_versions<O: Message + Default, R: Message>(
        &self,
        call: &Call<'_>,
        (action, mismatch): (Action, Reason),
        request: impl Fn(u32) -> R,
    ) -> Result<O, Error> {
        let (mut tried, mut result) = (Vec::new(), None);
        let mut state = call.state()?;
        for is_fresh in [false, true] {
            // A lagging node may lack the version. The mismatch has shown that the caller is authorized.
            if is_fresh {
                state = call.node.unsealed()?.fresh_state().await?;
            }
            for version in self.usable_versions(&state) {
                if tried.contains(&version) {
                    continue;
                }
                match self.invoke(call, action, request(version)).await {
                    Err(error) if error.reason == Some(mismatch) => result = Some(error),
                    other => return other,
                }
                tried.push(version);
            }
        }
        Err(result.unwrap_or_else(|| not_found(&self.arn, "was deleted")))
    }

    /// Returns the resource name of the key's namespace.
    pub(crate) fn parent(&self) -> String {
        format!("namespaces/{}", self.namespace)
    }

    /// Returns the `KeyUsage`.
    pub(crate) fn usage(&self) -> &'static str {
        match self.algorithm.purpose() {
            Purpose::SignVerify => "SIGN_VERIFY",
            Purpose::Mac => "GENERATE_VERIFY_MAC",
            _ => "ENCRYPT_DECRYPT",
        }
    }

    /// Returns the key spec, usage and algorithms, as the JSON of DescribeKey and GetPublicKey has them.
    pub(crate) fn describe_algorithm(&self) -> Map<String, Value> {
        let list = match self.algorithm.purpose() {
            Purpose::SignVerify => "SigningAlgorithms",
            Purpose::Mac => "MacAlgorithms",
            _ => "EncryptionAlgorithms",
        };
        // The deprecated member does not have the newer values.
        let is_new = self.spec.starts_with("ML_DSA") || self.algorithm.key_type() == Some(KeyType::Ed25519);
        let members = [
            ("KeySpec", self.spec.into()),
            ("CustomerMasterKeySpec", (!is_new).then_some(self.spec).into()),
            ("KeyUsage", self.usage().into()),
            (list, self.algorithms().into()),
        ];
        members.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }

    /// Returns the encryption, signing or MAC algorithms that the key supports.
    fn algorithms(&self) -> &'static [&'static str] {
        use HashFunction::{Sha256, Sha384, Sha512};
        match self.algorithm.primitive() {
            Primitive::Encrypt(_) => &["SYMMETRIC_DEFAULT"],
            Primitive::Oaep(_) => &["RSAES_OAEP_SHA_256"],
            Primitive::Mac(Sha256) => &["HMAC_SHA_256"],
            Primitive::Mac(Sha384) => &["HMAC_SHA_384"],
            Primitive::Mac(Sha512) => &["HMAC_SHA_512"],
            Primitive::Sign(KeyType::Ed25519, _) => &["ED25519_SHA_512"],
            Primitive::Sign(KeyType::P256, _) => &["ECDSA_SHA_256"],
            Primitive::Sign(KeyType::P384, _) => &["ECDSA_SHA_384"],
            Primitive::Sign(KeyType::P521, _) => &["ECDSA_SHA_512"],
            Primitive::Sign(KeyType::MlDsa(_), _) => &["ML_DSA_SHAKE_256"],
            Primitive::Sign(..) if self.algorithm.is_vault() => &[
                "RSASSA_PKCS1_V1_5_SHA_256",
                "RSASSA_PKCS1_V1_5_SHA_384",
                "RSASSA_PKCS1_V1_5_SHA_512",
                "RSASSA_PSS_SHA_256",
                "RSASSA_PSS_SHA_384",
                "RSASSA_PSS_SHA_512",
            ],
            Primitive::Sign(_, SignatureScheme::RsaPss(Sha256)) => &["RSASSA_PSS_SHA_256"],
            Primitive::Sign(_, SignatureScheme::RsaPss(Sha512)) => &["RSASSA_PSS_SHA_512"],
            Primitive::Sign(_, SignatureScheme::RsaPkcs1(Sha256)) => &["RSASSA_PKCS1_V1_5_SHA_256"],
            Primitive::Sign(_, SignatureScheme::RsaPkcs1(Sha512)) => &["RSASSA_PKCS1_V1_5_SHA_512"],
            _ => &[],
        }
    }

    /// Returns the newest usable versions, or else the primary one, whose error says why it is not usable.
    fn usable_versions(&self, state: &State) -> Vec<u32> {
        let Some((.., key)) = state.key_by_id(&self.id) else { return Vec::new() };
        let newest = state.key_versions(&self.id, key.primary.checked_add(1), VERSIONS_TRIED_MAX).items.into_iter();
        let usable = newest.filter(|(number, row)| key.check_version_usable(*number, row).is_ok());
        let numbers: Vec<_> = usable.map(|(number, _)| number).collect();
        if numbers.is_empty() { vec![key.primary] } else { numbers }
    }

    fn pending_deletion(&self) -> Error {
        Error::new(
            "KMSInvalidStateException",
            format!("{} is pending deletion: CancelKeyDeletion restores it", self.arn),
        )
    }
}

/// Returns the namespace of a reference, and the name of its key if that is known.
fn resolve(state: &State, call: &Call<'_>, reference: &KeyReference) -> (NamespaceName, Option<KeyName>) {
    let by_id = match reference.resource {
        KeyResource::Id(id) => kms::aws::uuid_candidates(id).find_map(|id| state.key_by_id(&id)),
        KeyResource::Name(_) | KeyResource::Alias(_) => None,
    };
    let likely = by_id.map_or(&call.namespace, |(namespace, ..)| namespace);
    let namespace =
        reference.account.as_ref().map_or(call.namespace.clone(), |account| account.namespace(state, likely));
    let name = match &reference.resource {
        KeyResource::Id(_) => by_id.filter(|(actual, ..)| **actual == namespace).map(|(_, name, _)| name.clone()),
        KeyResource::Name(name) => Some(name.clone()),
        KeyResource::Alias(alias) => state.alias(&namespace, alias).map(|row| row.key.clone()),
    };
    (namespace, name)
}

fn resource_name(namespace: &NamespaceName, key: Option<&KeyName>, resource: &KeyResource) -> String {
    match (resource, key) {
        (KeyResource::Alias(alias), _) => format!("namespaces/{namespace}/aliases/{alias}"),
        (_, Some(name)) | (KeyResource::Name(name), None) => format!("namespaces/{namespace}/keys/{name}"),
        (KeyResource::Id(id), None) => format!("namespaces/{namespace}/keys/id-{}", id.to_hex()),
    }
}

fn not_found(reference: &str, problem: &str) -> Error {
    Error::new("NotFoundException", format!("key `{reference:.400}` {problem}"))
}
