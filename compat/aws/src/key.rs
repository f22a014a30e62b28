//! Calls native operations on the key that `KeyId` names, and describes it as AWS does.

use crypto::asymmetric::{KeyType, SignatureScheme};
use crypto::hash::HashFunction;
use gateway::aws::KeyResource;
use gateway::{Failure, KeyRequest, KeyView};
use kernel::pipeline::denial;
use kms::{Algorithm, Primitive, Purpose};
use proto::kms::v1 as wire;
use serde_json::{Map, Value};
use types::Reason;

use crate::arn::KeyReference;
use crate::call::Call;
use crate::error::Error;

/// The most versions that are tried for a signature, a MAC or an RSA ciphertext, none of which names its version.
const VERSIONS_TRIED_MAX: usize = 10;

/// A key for which the caller is authorized.
pub(crate) struct Key {
    pub(crate) native: gateway::Key,
    /// The key ARN. If the request had one with another region, that one: the Encryption SDK compares them.
    pub(crate) arn: String,
    pub(crate) algorithm: Algorithm,
    /// The `KeySpec`.
    pub(crate) spec: &'static str,
}

impl Key {
    /// Checks the result of a lookup. Without a `reference`, a ciphertext named the key, and as in AWS, an unknown one
    /// gets the error of one that is denied.
    pub(crate) fn new(found: Option<gateway::Key>, reference: Option<&KeyReference>) -> Result<Self, Error> {
        let unusable = |problem: &str| {
            reference.map_or_else(|| denial::without_target().into(), |reference| not_found(&reference.text, problem))
        };
        let native = found.ok_or_else(|| unusable("does not exist"))?;
        let algorithm = native.kind.algorithm;
        let unsupported = || unusable(&format!("has the algorithm {algorithm}, which this API does not support"));
        let spec = native.aws_spec.ok_or_else(unsupported)?;
        let arn = match reference {
            Some(KeyReference { text, account: Some(_), resource: KeyResource::Id(_) }) => text.clone(),
            _ => kms::aws::arn(native.namespace_id, &format!("key/{}", kms::aws::key_uuid(native.id()))),
        };
        Ok(Self { native, arn, algorithm, spec })
    }

    /// Sends `request` to the key that `reference` names, if `check` accepts that key.
    pub(crate) async fn send<Q: KeyRequest>(
        call: &Call<'_>,
        reference: &KeyReference,
        request: Q,
        check: impl Fn(&Self) -> Result<(), Error> + Sync,
    ) -> Result<(Self, Q::Response), Error> {
        let prepare = |found, _: &mut Q| Self::new(found, Some(reference)).and_then(|key| check(&key).map(|()| key));
        Self::finish(call, call.client.invoke_on(&reference.lookup(&call.namespace), request, prepare).await)
    }

    /// Like [`Self::send`], with each usable version, newest first, until one does not fail with `mismatch`.
    pub(crate) async fn try_versions<Q: KeyRequest>(
        call: &Call<'_>,
        reference: &KeyReference,
        request: impl Fn(u32) -> Q + Sync,
        mismatch: Reason,
        check: impl Fn(&Self) -> Result<(), Error> + Sync,
    ) -> Result<(Self, Q::Response), Error> {
        let prepare = |found, first: &mut Q| {
            let key = Self::new(found, Some(reference))?;
            check(&key)?;
            let newest = usable_versions(&call.client.view(&key.native)?).first().copied().unwrap_or_default();
            *first = request(newest);
            Ok((key, newest))
        };
        let result = call.client.invoke_on(&reference.lookup(&call.namespace), request(0), prepare).await;
        let (key, mut tried, error) = match result {
            Ok(((key, _), response)) => return Self::finish(call, Ok((key, response))),
            Err(Failure::Refused(refusal, Some((key, newest)))) if refusal.reason == mismatch => {
                (key, vec![newest], refusal)
            }
            Err(Failure::Refused(refusal, Some((key, _)))) => return Err(key.explain(call, refusal.into())),
            Err(failure) => return Err(failure.into_error()),
        };
        for is_fresh in [false, true] {
            // A lagging node may lack the version.
            let view = if is_fresh { call.client.fresh_view(&key.native).await } else { call.client.view(&key.native) };
            let mut versions = usable_versions(&view?);
            versions.retain(|version| !tried.contains(version));
            for version in versions {
                match key.invoke(call, request(version)).await {
                    Err(error) if error.reason == Some(mismatch) => tried.push(version),
                    result => return Ok((key, result?)),
                }
            }
        }
        Err(error.into())
    }

    /// Converts the result of the first native call on a key.
    pub(crate) fn finish<R>(
        call: &Call<'_>,
        result: Result<(Self, R), Failure<Self, Error>>,
    ) -> Result<(Self, R), Error> {
        match result {
            Ok((key, response)) => key.check_unchanged(call).map(|()| (key, response)),
            Err(Failure::Refused(refusal, Some(key))) => Err(key.explain(call, refusal.into())),
            Err(failure) => Err(failure.into_error()),
        }
    }

    /// Returns a key with its current settings.
    pub(crate) async fn get(call: &Call<'_>, reference: &KeyReference) -> Result<(Self, wire::Key), Error> {
        Box::pin(Self::send(call, reference, wire::GetKeyRequest::default(), |_| Ok(()))).await
    }

    /// Like [`Self::get`], for a change that AWS refuses while the key is pending deletion.
    pub(crate) async fn get_for_change(call: &Call<'_>, reference: &KeyReference) -> Result<(Self, wire::Key), Error> {
        let (key, current) = Self::get(call, reference).await?;
        if current.scheduled_destroy_time.is_some() { Err(key.pending_deletion()) } else { Ok((key, current)) }
    }

    /// Sends another request to the key.
    pub(crate) async fn invoke<Q: KeyRequest>(&self, call: &Call<'_>, request: Q) -> Result<Q::Response, Error> {
        let result = call.client.invoke(self.native.address(request)).await;
        let response = result.map_err(|refusal| self.explain(call, refusal.into()))?;
        self.check_unchanged(call)?;
        Ok(response)
    }

    /// Checks that the key has the purpose and supports the algorithm of a request.
    pub(crate) fn require(&self, usage: &str, algorithm: &str) -> Result<(), Error> {
        let supported = self.algorithms();
        let own_usage = self.usage();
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

    /// Checks that an alias still points to the key, and that the key has not been destroyed.
    pub(crate) fn check_unchanged(&self, call: &Call<'_>) -> Result<(), Error> {
        let view = call.client.view(&self.native)?;
        if view.settings().is_none_or(|row| row.destroyed.is_some()) {
            return Err(not_found(&self.arn, "was deleted"));
        }
        Ok(view.check_alias()?)
    }

    /// Replaces a native error with AWS's if the key is pending deletion or deleted.
    pub(crate) fn explain(&self, call: &Call<'_>, error: Error) -> Error {
        let Ok(view) = call.client.view(&self.native) else { return error };
        match (error.reason, view.settings()) {
            (Some(Reason::KeyDisabled), Some(row)) if row.scheduled_destruction.is_some() => self.pending_deletion(),
            (Some(Reason::KeyDisabled), Some(row)) if !row.enabled => {
                Error { message: format!("{} is disabled: enable it to use it", self.arn), ..error }
            }
            (Some(Reason::KeyDestroyed), Some(row)) if row.destroyed.is_some() => not_found(&self.arn, "was deleted"),
            _ => error,
        }
    }

    /// Returns the `KeyMaterialId` of a version, which has 64 hex digits. Only symmetric encryption keys have one.
    pub(crate) fn material_id(&self, version: u32) -> Option<String> {
        (self.spec == "SYMMETRIC_DEFAULT").then(|| format!("{}{version:032x}", self.native.id().to_hex()))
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
            Primitive::Sign(..) if self.algorithm.has_signature_options() => &[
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

    fn pending_deletion(&self) -> Error {
        Error::new(
            "KMSInvalidStateException",
            format!("{} is pending deletion: CancelKeyDeletion restores it", self.arn),
        )
    }
}

/// Returns the newest usable versions, or else the primary one, whose error says why it is not usable.
fn usable_versions(view: &KeyView<'_>) -> Vec<u32> {
    let Some(primary) = view.settings().map(|key| key.primary) else { return Vec::new() };
    let newest = view.versions().rev().map(|version| version.number).filter(|number| *number <= primary);
    let numbers: Vec<_> = newest.take(VERSIONS_TRIED_MAX).filter(|number| view.check_usable(*number).is_ok()).collect();
    if numbers.is_empty() { vec![primary] } else { numbers }
}

fn not_found(reference: &str, problem: &str) -> Error {
    Error::new("NotFoundException", format!("key `{reference:.400}` {problem}"))
}
