//! A cluster beside its model, and what must hold between the two.

use std::collections::{BTreeMap, BTreeSet};

use chancery_client::{Client, Error};
use proptest::sample::Index;
use proto::kms::v1 as kms;
use proto::kms::v1::VersionState;
use types::Reason;

use super::death::Death;
use super::model::{Change, Kind, Model, Version, name};
use crate::canary::search_nodes;
use crate::import::wrapping_key;
use crate::steps::{PARENT, assert_everywhere, wait_for_nothing};
use crate::support::disk::Disk;
use crate::support::secrets::add_material;
use crate::support::{Cluster, Needles, Node, Plan, until};

/// All that our own crates say. What their libraries say is tens of megabytes a node here, and is searched in [`crate::canary`].
const LOG_LEVEL: &str = "warn,server=trace,raft=trace,cli=trace,raft_log=warn";
const PASSPHRASE: &str = "passphrase of lives 3c71a90e";
const MESSAGE: &[u8] = b"a message of lives 8d24f6b5";

pub(super) struct World {
    pub(super) model: Model,
    cluster: Cluster,
    client: Client,
    disks: Vec<Disk>,
    /// Every change that was carried out.
    history: Vec<Change>,
    /// Of each version the id of its key, and a ciphertext or signature from when it was new.
    made: BTreeMap<Version, (String, Vec<u8>)>,
    /// Entries and snapshots of all nodes, opened and kept after each change: an erasure would destroy the evidence.
    written: BTreeSet<Vec<u8>>,
}

impl World {
    pub(super) async fn form() -> Self {
        let cluster = Cluster::form(Plan { log_level: LOG_LEVEL, passphrase: Some(PASSPHRASE), ..Plan::of(3) }).await;
        let (client, disks) = (cluster.client().await, Disk::all(&cluster));
        wait_for_nothing(&client).await;
        let model = Model { keys: Vec::new(), wrapping: wrapping_key(&client).await };
        Self { model, cluster, client, disks, history: Vec::new(), made: BTreeMap::new(), written: BTreeSet::new() }
    }

    /// Has a change made, and asks again if the leader died over it. Returns the death, if it came at its stage.
    pub(super) async fn change(&mut self, change: Change, mut death: Option<Death>) -> Option<Death> {
        let version = change.version;
        let before = self.model.state(version);
        let allowed = self.model.apply(&change);
        if let Some(stage) = death {
            let (down, hit) = stage.strike(&mut self.cluster, &self.disks, &change).await;
            let expected = if stage.leaves_it_done() { self.model.state(version) } else { before };
            let found = self.state(version).await;
            assert!(!hit || found == expected, "{stage:?} left {found:?} and not {expected:?} of {change:?}");
            self.cluster.nodes[down].start(&[]);
            self.cluster.all_vote(&self.client).await;
            death = death.filter(|_| hit);
        }
        let answer = self.ask(&change).await;
        if allowed {
            let key = answer.unwrap_or_else(|error| panic!("{change:?} after {death:?}: {error}"));
            if before.is_none() {
                assert_eq!(key.primary_version, version.1, "{change:?} after {death:?}");
                self.made.insert(version, (key.key_id, self.use_primary(version.0).await));
            }
            self.history.push(change);
        } else {
            assert_eq!(answer.expect_err("stays destroyed").reason(), Some(Reason::KeyDestroyed));
        }
        self.assert_as_modelled(version.0).await;
        self.written.extend(self.disks.iter().flat_map(Disk::opened));
        death
    }

    /// Whatever has happened since, an old request is answered and changes nothing.
    pub(super) async fn retry(&self, earlier: Index) {
        let change = earlier.get(&self.history);
        self.ask(change).await.unwrap_or_else(|error| panic!("{change:?} again: {error}"));
        self.assert_as_modelled(change.version.0).await;
    }

    /// All nodes die at once. Then nothing destroyed can be enabled, each node knows what every enabled version has made and uses
    /// no other, and none has left a secret behind.
    pub(super) async fn end(mut self) {
        self.cluster.nodes.iter_mut().for_each(Node::kill);
        self.cluster.nodes.iter_mut().for_each(|node| node.start(&[]));
        self.cluster.all_vote(&self.client).await;
        for version in self.model.old_versions() {
            if self.model.state(version) == Some(VersionState::Destroyed) {
                self.change(self.model.enable(version), None).await;
            }
        }
        for key in 0..self.model.keys.len() {
            self.assert_as_modelled(key).await;
        }
        for node in 0..3 {
            let client = self.cluster.client_of(node).await;
            for (&version, (_, made)) in &self.made {
                let expected = match self.model.state(version) {
                    Some(VersionState::Disabled) => Err(Some(Reason::KeyDisabled)),
                    Some(VersionState::Destroyed) => Err(Some(Reason::KeyDestroyed)),
                    _ => Ok(()),
                };
                let found = self.check(&client, version, made.clone()).await.map_err(|error| error.reason());
                assert_eq!(found, expected, "{version:?} on node {}", node + 1);
            }
        }
        self.cluster.nodes.iter_mut().for_each(Node::kill);
        self.written.extend(self.disks.iter().flat_map(Disk::opened));
        self.assert_nothing_in_clear();
    }

    /// Each version's material is unwrapped from the very bytes in which it is then looked for: they cannot be the wrong ones.
    fn assert_nothing_in_clear(&self) {
        let written: Vec<&[u8]> = self.written.iter().map(Vec::as_slice).collect();
        let (mut needles, namespace_key) = (Needles::default(), self.disks[0].keys.namespace_key(&written));
        needles.add("the passphrase", PASSPHRASE.as_bytes());
        needles.add("the message", MESSAGE);
        needles.add("the namespace's key", namespace_key.expose());
        self.disks.iter().for_each(|disk| disk.keys.add_kept(&mut needles));
        for (&(key, number), (id, _)) in &self.made {
            add_material(&mut needles, &written, &namespace_key, (id, number), self.model.keys[key].0.shape());
        }
        assert_eq!(needles.found_in(&written.concat()), BTreeSet::new(), "in an entry or a snapshot");
        search_nodes(&needles, &self.cluster);
    }

    async fn assert_as_modelled(&self, key: usize) {
        let versions: Vec<_> = (1..).zip(self.model.keys[key].1.iter().copied()).collect();
        assert_everywhere(&self.cluster, &name(key), &versions).await;
    }

    /// The answer, once no node can serve the state before it.
    async fn ask(&self, change: &Change) -> Result<kms::Key, Error> {
        let mut last = None;
        until("the end of a fence", async || {
            let answer = last.insert(change.send(&self.client).await);
            !answer.as_ref().is_err_and(|error| error.reason() == Some(Reason::FencePending))
        })
        .await;
        last.expect("was asked")
    }

    async fn state(&self, (key, number): Version) -> Option<VersionState> {
        let list = kms::ListKeyVersionsRequest { parent: name(key), ..Default::default() };
        match self.client.keys().versions(list).await {
            Err(error) if error.reason() == Some(Reason::NotFound) => None,
            rows => rows.expect("lists").versions.iter().find(|row| row.version == number).map(kms::KeyVersion::state),
        }
    }

    async fn use_primary(&self, key: usize) -> Vec<u8> {
        let (crypto, name, message) = (self.client.crypto(), name(key), MESSAGE.to_vec());
        if self.model.keys[key].0 == Kind::Aes {
            let encrypt = kms::EncryptRequest { name, plaintext: message, ..Default::default() };
            crypto.encrypt(encrypt).await.expect("encrypts").ciphertext
        } else {
            crypto.sign(kms::SignRequest { name, message, ..Default::default() }).await.expect("signs").signature
        }
    }

    async fn check(&self, client: &Client, (key, version): Version, made: Vec<u8>) -> Result<(), Error> {
        if self.model.keys[key].0 == Kind::Aes {
            let decrypt = kms::DecryptRequest { parent: PARENT.into(), ciphertext: made, ..Default::default() };
            client.crypto().decrypt(decrypt).await.map(|opened| assert_eq!(opened.plaintext, MESSAGE))
        } else {
            let (name, message) = (name(key), MESSAGE.to_vec());
            let verify = kms::VerifyRequest { name, version, message, signature: made, ..Default::default() };
            client.crypto().verify(verify).await.map(drop)
        }
    }
}
