//! What keys there should be, and the requests that change it.

use chancery_client::api::request_id;
use chancery_client::{Client, Error};
use crypto::asymmetric::KeyType;
use proto::kms::v1 as kms;
use proto::kms::v1::VersionState::{self, Destroyed, Disabled, Enabled};

use crate::import::wrapped;
use crate::steps::PARENT;
use crate::support::secrets::Shape;

/// A key by its place in [`Model::keys`], and the number of a version.
pub(super) type Version = (usize, u32);

/// The algorithms that are played with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Aes,
    Ed25519,
    P256,
}

pub(super) struct Model {
    /// The states of each key's versions, oldest first. The last one is primary.
    pub(super) keys: Vec<(Kind, Vec<VersionState>)>,
    /// The public key to which imports are wrapped.
    pub(super) wrapping: Vec<u8>,
}

/// A request, which is the same however often it is sent.
#[derive(Debug)]
pub(super) struct Change {
    id: String,
    pub(super) version: Version,
    verb: Verb,
}

#[derive(Debug)]
enum Verb {
    /// With material the key is imported, otherwise generated.
    Create(Kind, Option<kms::WrappedKey>),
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

impl Kind {
    pub(super) const ALL: [Self; 3] = [Self::Aes, Self::Ed25519, Self::P256];

    pub(super) const fn shape(self) -> Shape {
        match self {
            Self::Aes => Shape::AES,
            Self::Ed25519 => Shape::ED25519,
            Self::P256 => Shape::P256,
        }
    }

    const fn algorithm(self) -> kms::Algorithm {
        match self {
            Self::Aes => kms::Algorithm::Aes256Gcm,
            Self::Ed25519 => kms::Algorithm::Ed25519,
            Self::P256 => kms::Algorithm::EcdsaP256Sha256,
        }
    }

    fn draw(self) -> Vec<u8> {
        let pair = match self {
            Self::Aes => return crypto::entropy::array::<32>().to_vec(),
            Self::Ed25519 => KeyType::Ed25519,
            Self::P256 => KeyType::P256,
        };
        pair.generate().expect("draws").private.expose().to_vec()
    }
}

impl Model {
    pub(super) fn state(&self, (key, number): Version) -> Option<VersionState> {
        self.keys.get(key)?.1.get(number as usize - 1).copied()
    }

    /// All but the primary ones.
    pub(super) fn old_versions(&self) -> Vec<Version> {
        (0..self.keys.len()).flat_map(|key| (1..self.primary(key)).map(move |number| (key, number))).collect()
    }

    fn primary(&self, key: usize) -> u32 {
        self.keys[key].1.len().try_into().expect("few")
    }

    /// Keys at even indexes are imported, so that they accept imported versions. The others are generated.
    pub(super) fn create(&self, kind: Kind) -> Change {
        let material = if self.keys.len().is_multiple_of(2) { wrapped(&self.wrapping, &kind.draw()) } else { None };
        Change::new((self.keys.len(), 1), Verb::Create(kind, material))
    }

    pub(super) fn rotate(&self, key: usize) -> Change {
        Change::new((key, self.primary(key) + 1), Verb::Rotate)
    }

    /// Imports a version into `key`, or into the key before it if `key` was generated.
    pub(super) fn import(&self, key: usize) -> Change {
        let key = key - key % 2;
        Change { verb: Verb::Import(wrapped(&self.wrapping, &self.keys[key].0.draw())), ..self.rotate(key) }
    }

    /// Disables an enabled version, destroys a disabled one, and makes a successor of a destroyed one.
    pub(super) fn retire(&self, version: Version, erase_now: bool) -> Change {
        match self.state(version) {
            Some(Enabled) => Change::new(version, Verb::Disable),
            Some(Disabled) => Change::new(version, Verb::Destroy { erase_now }),
            _ => self.rotate(version.0),
        }
    }

    /// Enables a version; one that is enabled is disabled instead.
    pub(super) fn enable(&self, version: Version) -> Change {
        Change::new(version, if self.state(version) == Some(Enabled) { Verb::Disable } else { Verb::Enable })
    }

    /// Carries a change out; false when it is to be refused.
    pub(super) fn apply(&mut self, change: &Change) -> bool {
        let (key, at) = (change.version.0, change.version.1 as usize - 1);
        match change.verb {
            _ if self.state(change.version) == Some(Destroyed) => return false,
            Verb::Create(kind, _) => self.keys.push((kind, vec![Enabled])),
            Verb::Rotate | Verb::Import(_) => self.keys[key].1.push(Enabled),
            Verb::Disable => self.keys[key].1[at] = Disabled,
            Verb::Enable => self.keys[key].1[at] = Enabled,
            Verb::Destroy { .. } => self.keys[key].1[at] = Destroyed,
        }
        true
    }
}

impl Change {
    fn new(version: Version, verb: Verb) -> Self {
        Self { id: request_id(), version, verb }
    }

    /// Whether that is its entry, which names the request.
    pub(super) fn is_in(&self, payload: &[u8]) -> bool {
        let id = hex::decode(self.id.replace('-', "")).expect("a UUID");
        payload.windows(id.len()).any(|window| window == id)
    }

    pub(super) async fn send(&self, client: &Client) -> Result<kms::Key, Error> {
        let (key, version) = self.version;
        let (keys, name, request_id) = (client.keys(), name(key), self.id.clone());
        match self.verb {
            Verb::Create(kind, ref material) => {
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
                let (key, material) = (Some(create), material.clone());
                keys.import(kms::ImportKeyRequest { key, material, request_id, ..Default::default() }).await
            }
            Verb::Rotate => keys.rotate(kms::RotateKeyRequest { name, request_id, ..Default::default() }).await,
            Verb::Import(ref material) => {
                let material = material.clone();
                let import = kms::ImportKeyVersionRequest { name, material, request_id, ..Default::default() };
                keys.import_version(import).await
            }
            Verb::Disable => {
                keys.disable(kms::DisableKeyRequest { name, version, request_id, ..Default::default() }).await
            }
            Verb::Enable => {
                keys.enable(kms::EnableKeyRequest { name, version, request_id, ..Default::default() }).await
            }
            Verb::Destroy { erase_now } => {
                // By force: every version here was used a moment ago.
                let forced = kms::DestroyKeyRequest { force: true, ..Default::default() };
                keys.destroy(kms::DestroyKeyRequest { name, version, erase_now, request_id, ..forced }).await
            }
        }
    }
}
