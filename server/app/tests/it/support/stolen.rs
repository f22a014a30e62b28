//! What an attacker gets from a copy of a node's data directory and its file seal. The seal and the files are opened as
//! `docs/spec/seal.md` describes, without the server's code.

use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crypto::sign::P256Signer;
use crypto::{LockedSecret, Secret, SecretBytes, aead, kdf, sealed_box};
use kms::wrapping::{self, RootWrapContext};
use raft::{FileKind, RecordAuthError};
use serde_json::Value;
use state::State;
use state::rows::ApiRoot;
use types::{ClusterId, NamespaceName, NodeId, Principal};

use super::Cluster;

/// The root keys and the state of one node.
pub(crate) struct StolenNode {
    pub(crate) state: State,
    cipher: Arc<Cipher>,
}

impl StolenNode {
    /// Copies and opens the data directory of a stopped node.
    pub(crate) fn take(cluster: &Cluster, index: usize) -> Self {
        let copy = tempfile::tempdir().expect("create temp dir");
        copy_dir(&cluster.dir(index), copy.path());
        let cipher = Arc::new(Cipher::of_node(cluster, index));
        let mut replica = Replica::new(State::new());
        let config = raft::Config::new(cipher.cluster, cipher.node, copy.path());
        raft::replay(&config, &mut replica, cipher.clone()).expect("the files open");
        Self { state: replica.state, cipher }
    }

    /// Returns the cluster keys (PKCS#8) that the stolen root keys unwrap from the stolen state or from `later`.
    pub(crate) fn cluster_keys(&self, later: &State) -> Vec<SecretBytes> {
        let unwrap = |(state, root, context): (&State, &[u8; 32], RootWrapContext)| {
            wrapping::unwrap_cluster_key(root, context, &state.cluster()?.key_wrapped).ok()
        };
        self.attempts(later).into_iter().filter_map(unwrap).collect()
    }

    /// Like [`Self::cluster_keys`], for the keys of a namespace.
    pub(crate) fn namespace_keys(&self, later: &State, name: &NamespaceName) -> Vec<LockedSecret> {
        let unwrap = |(state, root, context): (&State, &[u8; 32], RootWrapContext)| {
            wrapping::unwrap_namespace_key(root, context, name, &state.namespace(name)?.kek_wrapped).ok()
        };
        self.attempts(later).into_iter().filter_map(unwrap).collect()
    }

    /// Returns the private key of an API root, if one of [`Self::cluster_keys`] unwraps it.
    pub(crate) fn api_root_key(&self, later: &State, root: &ApiRoot) -> Option<P256Signer> {
        let aad = [b"chancery api root key v1".as_slice(), &root.id.0].concat();
        self.cluster_keys(later).iter().find_map(|cluster_key| {
            let key = kdf::extract_sha512(b"chancery cluster key v1", cluster_key.expose()).expand(&[b"api root"]);
            let pkcs8 = crypto::wrap::unwrap(key.expose(), &aad, wrapping::split_key_set(&root.key_wrapped).1).ok()?;
            P256Signer::from_pkcs8(pkcs8.expose()).ok()
        })
    }

    /// Pairs each stolen root key with both states.
    fn attempts<'a>(&'a self, later: &'a State) -> Vec<(&'a State, &'a [u8; 32], RootWrapContext)> {
        let mut attempts = Vec::new();
        for state in [&self.state, later] {
            let context =
                RootWrapContext { cluster: state.cluster().expect("initialized").id, epoch: state.root_epoch() };
            attempts.extend(self.cipher.roots.iter().map(|(_, root)| (state, root, context)));
        }
        attempts
    }
}

/// Follows the log of a running node.
pub(crate) struct LogReader {
    /// The state after the last entry that was read.
    pub(crate) state: State,
    dir: PathBuf,
    cipher: Arc<Cipher>,
}

impl LogReader {
    /// Starts before the first entry of a cluster with one node.
    pub(crate) fn new(cluster: &Cluster) -> Self {
        Self { state: State::new(), dir: cluster.dir(0), cipher: Arc::new(Cipher::of_node(cluster, 0)) }
    }

    /// Reads the new entries, and returns the actor of each with the state after it.
    pub(crate) fn read(&mut self) -> Vec<(Principal, State)> {
        let attempt = || {
            let copy = tempfile::tempdir().expect("create temp dir");
            // The log must reach the watermark, so the watermark is copied first.
            std::fs::copy(self.dir.join("raft.witness"), copy.path().join("raft.witness")).expect("copies");
            copy_dir(&self.dir.join("raft"), &copy.path().join("raft"));
            let config = raft::Config::new(self.cipher.cluster, self.cipher.node, copy.path());
            let mut replica = Replica::new(self.state.clone());
            raft::replay(&config, &mut replica, self.cipher.clone()).map(|()| replica)
        };
        // The node may have been writing to a file while it was copied.
        let replica = attempt().or_else(|_| attempt()).or_else(|_| attempt()).expect("the files open");
        assert!(!replica.has_skipped_entries, "a snapshot has replaced entries that were not read");
        self.state = replica.state;
        replica.applied
    }
}

/// The encryption of one node's Raft files.
struct Cipher {
    cluster: ClusterId,
    node: NodeId,
    roots: Vec<(u32, [u8; 32])>,
}

impl Cipher {
    /// Opens a node's file seal.
    fn of_node(cluster: &Cluster, index: usize) -> Self {
        let read = |name| std::fs::read(cluster.dir(index).join(name)).expect("reads");
        let seal: Value = serde_json::from_slice(&read("seal.json")).expect("JSON");
        let seal_key = Secret::<32>::from_slice(&read("seal.key")).expect("32 bytes");
        let bytes = |value: &Value| hex::decode(value.as_str().expect("a string")).expect("hex");
        let id = ClusterId(bytes(&seal["cluster"]).try_into().expect("16 bytes"));
        let roots = seal["slots"][0]["roots"].as_array().expect("has root keys").iter().map(|root| {
            let epoch = u32::try_from(root["epoch"].as_u64().expect("a number")).expect("fits");
            let aad = [b"chancery seal v1".as_slice(), &id.0, &epoch.to_be_bytes(), &bytes(&root["id"])].concat();
            let key = sealed_box::open(&seal_key, &aad, &bytes(&root["sealed"])).expect("the seal opens");
            (epoch, <[u8; 32]>::try_from(key.expose()).expect("32 bytes"))
        });
        Self { cluster: id, node: NodeId(index as u64 + 1), roots: roots.collect() }
    }

    /// Returns the key and the nonce for the record header `1 | epoch (4) | salt (32) | counter (8)`.
    fn key(&self, kind: FileKind, header: &[u8; 45]) -> Option<(aead::Key, [u8; 12])> {
        let (_, root) = self.roots.iter().find(|(epoch, _)| epoch.to_be_bytes() == header[1..5])?;
        let kind: u8 = match kind {
            FileKind::Log => 1,
            FileKind::Snapshot => 2,
            FileKind::Watermark => 3,
        };
        let storage_key = kdf::extract_sha512(b"chancery root v1", root).expand(&[b"storage"]);
        let prk = kdf::extract_sha512(&header[5..37], storage_key.expose());
        let key = prk.expand(&[b"chancery storage writer v1", &self.node.0.to_be_bytes(), &[kind]]);
        let mut nonce = [0; 12];
        nonce[4..].copy_from_slice(&header[37..]);
        Some((aead::Key::new(key.expose()), nonce))
    }
}

impl raft::RecordCipher for Cipher {
    fn encrypt(&self, kind: FileKind, aad: &[u8], plaintext: &[u8]) -> Vec<u8> {
        let mut header: [u8; 45] = crypto::entropy::array();
        header[0] = 1;
        header[1..5].copy_from_slice(&self.roots[0].0.to_be_bytes());
        let (key, nonce) = self.key(kind, &header).expect("has the root key");
        let mut body = plaintext.to_vec();
        key.seal(nonce, aad, &mut body).expect("encrypts");
        [header.as_slice(), &body].concat()
    }

    fn decrypt(&self, kind: FileKind, aad: &[u8], record: &[u8]) -> Result<Vec<u8>, RecordAuthError> {
        let (header, body) = record.split_first_chunk::<45>().ok_or(RecordAuthError)?;
        let (key, nonce) = self.key(kind, header).ok_or(RecordAuthError)?;
        let mut body = body.to_vec();
        key.open(nonce, aad, &mut body).map_err(|_| RecordAuthError)?;
        Ok(body)
    }
}

/// Brings a state up to date from the snapshot and the log.
struct Replica {
    state: State,
    /// The actor of each entry that was applied, and the state after it.
    applied: Vec<(Principal, State)>,
    has_skipped_entries: bool,
}

impl Replica {
    const fn new(state: State) -> Self {
        Self { state, applied: Vec::new(), has_skipped_entries: false }
    }
}

impl raft::Machine for Replica {
    type Snapshot = State;

    fn apply(&mut self, index: u64, payload: &[u8]) -> Vec<u8> {
        if index > self.state.index() {
            let entry = state::Entry { index, proposal: state::codec::decode_proposal(payload).expect("a proposal") };
            self.state.apply(&entry);
            self.applied.push((entry.proposal.actor, self.state.clone()));
        }
        Vec::new()
    }

    fn on_membership_applied(&mut self, _index: u64, _members: &raft::Members) {}

    fn snapshot(&self) -> State {
        self.state.clone()
    }

    fn write_snapshot(snapshot: &State, out: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        state::write_snapshot(snapshot, out)
    }

    fn read_snapshot(&mut self, input: &mut dyn Read) -> io::Result<()> {
        let snapshot = state::read_snapshot(input).map_err(io::Error::other)?;
        if snapshot.index() > self.state.index() {
            self.state = snapshot;
            self.has_skipped_entries = true;
        }
        Ok(())
    }
}

fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("creates");
    for entry in std::fs::read_dir(from).expect("lists").flatten() {
        let path = entry.path();
        let target = to.join(entry.file_name());
        if path.is_dir() {
            copy_dir(&path, &target);
        } else if path.is_file() {
            std::fs::copy(&path, &target).expect("copies");
        }
    }
}
