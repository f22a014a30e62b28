//! A model of the expected keys, and the requests that change them.

use chancery_client::api::request_id;
use chancery_client::{Client, Error};
use crypto::asymmetric::KeyType;
use proto::kms::v1 as kms;
use proto::kms::v1::VersionState::{self, Destroyed, Disabled, Enabled};

use crate::key_import::wrap_material;
use crate::leader_failover::PARENT;
use crate::support::node_keys::KeyLayout;

/// A key version: the key's index in [`Model::keys`] and the version number.
pub(super) type Version = (usize, u32);

/// The key algorithms that the tests use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum KeyKind {
    Aes,
    Ed25519,
    P256,
}

pub(super) struct Model {
    /// Each key's algorithm and version states, oldest first. The last version is the primary.
    pub(super) keys: Vec<(KeyKind, Vec<VersionState>)>,
    /// The public key used to wrap imported material.
    pub(super) wrapping_public_key: Vec<u8>,
}

/// A mutation with a fixed request ID, so that sending it again is a retry.
#[derive(Debug)]
pub(super) struct Change {
    id: String,
    pub(super) version: Version,
    action: Action,
}

#[derive(Debug)]
enum Action {
    /// Imports the key if material is given, and generates it otherwise.
    Create(KeyKind, Option<kms::WrappedKey>),
    Rotate,
    Import(Option<kms::WrappedKey>),
    Disable,
    Enable,
    Destroy {
        erase_now: bool,
    },
}

pub(super) fn name(key: usize) -> String {
    format!("{PARENT}/keys/k{key}")
}

impl KeyKind {
    pub(super) const ALL: [Self; 3] = [Self::Aes, Self::Ed25519, Self::P256];

    pub(super) const fn layout(self) -> KeyLayout {
        match self {
            Self::Aes => KeyLayout::AES,
            Self::Ed25519 => KeyLayout::ED25519,
            Self::P256 => KeyLayout::P256,
        }
    }

    const fn algorithm(self) -> kms::Algorithm {
        match self {
            Self::Aes => kms::Algorithm::Aes256Gcm,
            Self::Ed25519 => kms::Algorithm::Ed25519,
            Self::P256 => kms::Algorithm::EcdsaP256Sha256,
        }
    }

    fn generate_material(self) -> Vec<u8> {
        let pair = match self {
            Self::Aes => return crypto::entropy::array::<32>().to_vec(),
            Self::Ed25519 => KeyType::Ed25519,
            Self::P256 => KeyType::P256,
        };
        pair.generate().expect("should generate a key pair").private.expose().to_vec()
    }
}

impl Model {
    pub(super) fn state(&self, (key, number): Version) -> Option<VersionState> {
        self.keys.get(key)?.1.get(number as usize - 1).copied()
    }

    /// Returns all non-primary versions.
    pub(super) fn old_versions(&self) -> Vec<Version> {
        (0..self.keys.len()).flat_map(|key| (1..self.primary(key)).map(move |number| (key, number))).collect()
    }

    fn primary(&self, key: usize) -> u32 {
        self.keys[key].1.len().try_into().expect("should fit")
    }

    /// Returns a change that creates a key. Keys at even indexes are imported, so that they accept imported versions.
    /// The others are generated.
    pub(super) fn create(&self, kind: KeyKind) -> Change {
        let material = if self.keys.len().is_multiple_of(2) {
            wrap_material(&self.wrapping_public_key, &kind.generate_material())
        } else {
            None
        };
        Change::new((self.keys.len(), 1), Action::Create(kind, material))
    }

    pub(super) fn rotate(&self, key: usize) -> Change {
        Change::new((key, self.primary(key) + 1), Action::Rotate)
    }

    /// Returns a change that imports a version into `key`, or into the previous key if `key` was generated.
    pub(super) fn import(&self, key: usize) -> Change {
        let key = key - key % 2;
        Change {
            action: Action::Import(wrap_material(&self.wrapping_public_key, &self.keys[key].0.generate_material())),
            ..self.rotate(key)
        }
    }

    /// Returns a change that disables `version` if it is enabled, destroys it if it is disabled, and otherwise rotates
    /// the key.
    pub(super) fn retire(&self, version: Version, erase_now: bool) -> Change {
        match self.state(version) {
            Some(Enabled) => Change::new(version, Action::Disable),
            Some(Disabled) => Change::new(version, Action::Destroy { erase_now }),
            _ => self.rotate(version.0),
        }
    }

    /// Returns a change that enables `version`, or disables it if it is already enabled.
    pub(super) fn enable(&self, version: Version) -> Change {
        Change::new(version, if self.state(version) == Some(Enabled) { Action::Disable } else { Action::Enable })
    }

    /// Applies a change to the model. Returns false if the cluster must refuse the change.
    pub(super) fn apply(&mut self, change: &Change) -> bool {
        let key = change.version.0;
        let index = change.version.1 as usize - 1;
        match change.action {
            _ if self.state(change.version) == Some(Destroyed) => return false,
            Action::Create(kind, _) => self.keys.push((kind, vec![Enabled])),
            Action::Rotate | Action::Import(_) => self.keys[key].1.push(Enabled),
            Action::Disable => self.keys[key].1[index] = Disabled,
            Action::Enable => self.keys[key].1[index] = Enabled,
            Action::Destroy { .. } => self.keys[key].1[index] = Destroyed,
        }
        true
    }
}

impl Change {
    fn new(version: Version, action: Action) -> Self {
        Self { id: request_id(), version, action }
    }

    /// Returns whether `payload` is this change's log entry, by searching it for the request ID.
    pub(super) fn matches_entry(&self, payload: &[u8]) -> bool {
        let id = hex::decode(self.id.replace('-', "")).expect("request ID should be a UUID");
        payload.windows(id.len()).any(|window| window == id)
    }

    pub(super) async fn send(&self, client: &Client) -> Result<kms::Key, Error> {
        let (key, version) = self.version;
        let keys = client.keys();
        let name = name(key);
        let request_id = self.id.clone();
        match self.action {
            Action::Create(kind, ref material) => {
                let create = kms::CreateKeyRequest {
                    parent: PARENT.into(),
                    key_id: format!("k{key}"),
                    algorithm: kind.algorithm().into(),
                    waiting_period: Some(prost_types::Duration::default()),
                    ..Default::default()
                };
                if material.is_none() {
                    return keys.create(kms::CreateKeyRequest { request_id, ..create }).await;
                }
                let key = Some(create);
                let material = material.clone();
                keys.import(kms::ImportKeyRequest { key, material, request_id, ..Default::default() }).await
            }
            Action::Rotate => keys.rotate(kms::RotateKeyRequest { name, request_id, ..Default::default() }).await,
            Action::Import(ref material) => {
                let material = material.clone();
                let import = kms::ImportKeyVersionRequest { name, material, request_id, ..Default::default() };
                keys.import_version(import).await
            }
            Action::Disable => {
                keys.disable(kms::DisableKeyRequest { name, version, request_id, ..Default::default() }).await
            }
            Action::Enable => {
                keys.enable(kms::EnableKeyRequest { name, version, request_id, ..Default::default() }).await
            }
            Action::Destroy { erase_now } => {
                // Use `force`, because every version in these tests was used recently.
                let forced = kms::DestroyKeyRequest { force: true, ..Default::default() };
                keys.destroy(kms::DestroyKeyRequest { name, version, erase_now, request_id, ..forced }).await
            }
        }
    }
}
