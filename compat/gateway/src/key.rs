//! A key for which the caller is authorized, and what that lets a translator read.

use std::collections::BTreeMap;

use kernel::node::unsealed::StateView;
use kms::vault::Derivation;
use kms::{Algorithm, Origin, VersionState};
use proto::kms::v1 as wire;
use state::State;
use types::{AliasName, KeyId, KeyName, NamespaceName, Reason, Refusal, ResourceKind, Time};

use crate::client::Client;
use crate::request::{Request, requests};

/// A key on which a native call has authorized the caller. Only [`Client::invoke_on`] and the calls that create a key
/// return one.
pub struct Key {
    id: KeyId,
    address: KeyAddress,
    /// What the key can do.
    pub kind: KeyKind,
    /// The ID of its namespace.
    pub namespace_id: KeyId,
    /// Its `KeySpec`, or `None` if AWS has no such kind of key.
    pub aws_spec: Option<&'static str>,
}

/// The properties of a key that decide how a request is translated.
#[derive(Clone, Copy, Debug)]
pub struct KeyKind {
    /// The algorithm.
    pub algorithm: Algorithm,
    /// Whether each use derives a key from its context.
    pub is_derived: bool,
}

/// The settings and versions of a [`Key`] in one state. It has neither wrapped nor public keys.
pub struct KeyView<'a> {
    key: &'a Key,
    state: StateView,
}

/// The metadata of one version of a key.
#[derive(Clone, Copy, Debug)]
pub struct KeyVersion {
    /// The version number.
    pub number: u32,
    /// The lifecycle state.
    pub state: VersionState,
    /// Where the material came from.
    pub origin: Origin,
    /// When it became the primary version, or else when it was created.
    pub created: Time,
}

/// A request whose target is a key.
pub trait KeyRequest: Request<KeyAddress> + 'static {}

impl<Q: Request<KeyAddress> + 'static> KeyRequest for Q {}

/// The native name of a key, which need not exist.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyAddress {
    pub(crate) namespace: NamespaceName,
    /// A valid key name, so that the pipeline authorizes the request before it finds a fault. It is empty only for an
    /// alias that does not exist.
    pub(crate) key: String,
    /// The alias that the request used. It is sent instead of `key`, so that a denial does not reveal its target.
    pub(crate) alias: Option<AliasName>,
    /// Whether the request reached the key through another name that can be pointed elsewhere, except `alias`.
    pub(crate) is_indirect: bool,
    /// Whether a Vault path reached the key by its native name or an alias.
    pub(crate) hides_vault_path: bool,
}

requests! {
    |request, key: KeyAddress| request.name = key.name() =>
        wire::GetKeyRequest, wire::GetPublicKeyRequest, wire::UpdateKeyRequest, wire::RotateKeyRequest,
        wire::EnableKeyRequest, wire::DisableKeyRequest, wire::DestroyKeyRequest, wire::RestoreKeyRequest,
        wire::EncryptRequest, wire::BatchEncryptRequest, wire::BatchDecryptRequest, wire::BatchReEncryptRequest,
        wire::GenerateDataKeyRequest, wire::AsymmetricDecryptRequest,
        wire::SignRequest, wire::BatchSignRequest, wire::VerifyRequest, wire::BatchVerifyRequest,
        wire::GenerateMacRequest, wire::BatchGenerateMacsRequest, wire::VerifyMacRequest, wire::BatchVerifyMacsRequest;
    |request, key: KeyAddress| request.parent = key.name() => wire::ListKeyVersionsRequest;
    |request, key: KeyAddress| (request.parent, request.name) = (key.parent(), key.name()) => wire::DecryptRequest;
    |request, key: KeyAddress| (request.parent, request.source_name) = (key.parent(), key.name()) =>
        wire::ReEncryptRequest;
}

impl Client {
    /// Creates a key, and returns it with the native response. Calls `CreateKey`.
    pub async fn create_key(&self, request: wire::CreateKeyRequest) -> Result<(Key, wire::Key), Refusal> {
        let created = self.invoke(request).await?;
        let find = |state: StateView| {
            let (namespace, name, _) = state.key_by_id(&KeyId::from_hex(&created.key_id)?)?;
            KeyAddress::new(namespace, name.to_string()).find(&state)
        };
        let key = match find(self.state()?) {
            Some(key) => key,
            None => {
                find(self.fresh_state().await?).ok_or_else(|| Refusal::not_found(ResourceKind::Key, &created.name))?
            }
        };
        Ok((key, created))
    }

    /// Returns a key as this node has it now.
    pub fn view<'k>(&self, key: &'k Key) -> Result<KeyView<'k>, Refusal> {
        Ok(KeyView { key, state: self.state()? })
    }

    /// Like [`Self::view`], after catching up with the leader.
    ///
    /// # Errors
    /// Fails without a quorum.
    pub async fn fresh_view<'k>(&self, key: &'k Key) -> Result<KeyView<'k>, Refusal> {
        Ok(KeyView { key, state: self.fresh_state().await? })
    }

    /// Returns the DER SubjectPublicKeyInfo of each of `versions` that is protected. Calls `GetPublicKey`.
    pub async fn public_keys(&self, key: &Key, versions: &[KeyVersion]) -> Result<BTreeMap<u32, Vec<u8>>, Refusal> {
        self.invoke(key.address(wire::GetPublicKeyRequest::default())).await?;
        let state = self.state()?;
        key.address.check_alias(&state)?;
        let public = |number| Some((number, state.key_version(&key.id, number)?.public.clone()));
        let is_protected = |number: &u32| state.check_protected(state::MaterialId::KeyVersion(key.id, *number)).is_ok();
        Ok(versions.iter().map(|version| version.number).filter(is_protected).filter_map(public).collect())
    }
}

impl Key {
    /// Returns the key's ID.
    pub const fn id(&self) -> KeyId {
        self.id
    }

    /// Returns the resource name of the key, or of the alias that the request used.
    pub fn name(&self) -> String {
        self.address.name()
    }

    /// Returns the resource name of the key's namespace.
    pub fn parent(&self) -> String {
        self.address.parent()
    }

    /// Makes this key the target of `request`.
    pub fn address<Q: KeyRequest>(&self, request: Q) -> Q {
        request.with_address(&self.address)
    }
}

impl KeyView<'_> {
    /// Returns the key's settings, or `None` if the state no longer has it.
    pub fn settings(&self) -> Option<&kms::Key> {
        self.state.key_by_id(&self.key.id).map(|(.., row)| row)
    }

    /// Returns all versions, oldest first.
    pub fn versions(&self) -> impl DoubleEndedIterator<Item = KeyVersion> {
        self.state.all_versions(&self.key.id).map(|(number, row)| {
            let created = row.activated.unwrap_or(row.created).wall;
            KeyVersion { number, state: row.state, origin: row.origin, created }
        })
    }

    /// Returns the size of a symmetric version's secret in bytes, or zero if it has none.
    pub fn secret_bytes(&self, version: u32) -> usize {
        let wrapped = self.state.key_version(&self.key.id, version).map_or(&[][..], |row| &row.wrapped);
        kms::wrapping::split_key_set(wrapped).1.len().saturating_sub(crypto::wrap::OVERHEAD_BYTES)
    }

    /// Checks that nothing in this state forbids the use of `version`.
    ///
    /// # Errors
    /// Fails if the key or the version is disabled, destroyed or retired.
    pub fn check_usable(&self, version: u32) -> Result<(), Refusal> {
        let rows = self.settings().zip(self.state.key_version(&self.key.id, version));
        rows.map_or(Ok(()), |(key, row)| key.check_version_usable(version, row))
    }

    /// Checks that the alias that the request used still points to the key.
    ///
    /// # Errors
    /// Fails with `CONFLICT` if it does not.
    pub fn check_alias(&self) -> Result<(), Refusal> {
        self.key.address.check_alias(&self.state)
    }
}

impl KeyAddress {
    pub(crate) fn new(namespace: &NamespaceName, key: String) -> Self {
        Self { namespace: namespace.clone(), key, alias: None, is_indirect: false, hides_vault_path: false }
    }

    pub(crate) fn look_up(self, state: &State) -> (Self, Option<Key>) {
        let key = self.find(state);
        (self, key)
    }

    pub(crate) fn find(&self, state: &State) -> Option<Key> {
        let row = state.key(&self.namespace, &KeyName::parse(&self.key).ok()?)?;
        Some(Key {
            id: row.id,
            address: self.clone(),
            kind: KeyKind { algorithm: row.algorithm, is_derived: row.derivation() != Derivation::None },
            namespace_id: state.namespace(&self.namespace)?.id,
            aws_spec: kms::aws::key_spec(row),
        })
    }

    pub(crate) fn check_alias(&self, state: &State) -> Result<(), Refusal> {
        match &self.alias {
            Some(alias) if state.alias(&self.namespace, alias).is_none_or(|row| row.key.as_str() != self.key) => {
                Err(Refusal::new(Reason::Conflict, "the alias changed during the request: try again"))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn name(&self) -> String {
        match &self.alias {
            Some(alias) => format!("namespaces/{}/aliases/{alias}", self.namespace),
            None => format!("namespaces/{}/keys/{}", self.namespace, self.key),
        }
    }

    fn parent(&self) -> String {
        format!("namespaces/{}", self.namespace)
    }
}
