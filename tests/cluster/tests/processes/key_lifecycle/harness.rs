//! Runs a cluster alongside the model and checks that they agree.

use std::collections::{BTreeMap, BTreeSet};

use chancery_client::{Client, Error};
use proptest::sample::Index;
use proto::kms::v1 as kms;
use proto::kms::v1::VersionState;
use types::Reason;

use super::leader_crash::CrashPoint;
use super::model::{Change, KeyKind, Model, Version, name};
use crate::key_import::create_wrapping_key;
use crate::leader_failover::{PARENT, allow_zero_waiting_period, assert_versions_on_all_nodes};
use crate::secret_leaks::assert_nodes_clean;
use crate::support::node_disk::NodeDisk;
use crate::support::node_keys::add_material;
use crate::support::{Cluster, ClusterSpec, Node, SecretScanner, wait_until};

/// Trace logging for this workspace's crates only. Dependencies would log tens of megabytes per node; their output is
/// searched in [`crate::secret_leaks`].
const LOG_LEVEL: &str = "warn,server=trace,kernel=trace,config=trace,audit_store=trace,kms_service=trace,\
    ca_service=trace,access_service=trace,audit_service=trace,security_service=trace,cluster_service=trace,\
    vault_api=trace,daemon=trace,raft=trace,cli=trace,raft_log=warn";
const PASSPHRASE: &str = "passphrase of lives 3c71a90e";
const MESSAGE: &[u8] = b"a message of lives 8d24f6b5";

pub(super) struct Harness {
    pub(super) model: Model,
    cluster: Cluster,
    client: Client,
    disks: Vec<NodeDisk>,
    /// Every change that was applied.
    history: Vec<Change>,
    /// For each version, its key's ID and a ciphertext or signature created while the version was primary.
    samples: BTreeMap<Version, (String, Vec<u8>)>,
    /// Decrypted Raft entries and snapshots of all nodes. They are collected after each change, because a later erasure
    /// would remove the evidence of a leak.
    persisted: BTreeSet<Vec<u8>>,
}

impl Harness {
    pub(super) async fn start() -> Self {
        let cluster = Cluster::start(ClusterSpec {
            log_level: LOG_LEVEL,
            passphrase: Some(PASSPHRASE),
            ..ClusterSpec::with_nodes(3)
        })
        .await;
        let client = cluster.client().await;
        let disks = NodeDisk::for_cluster(&cluster);
        allow_zero_waiting_period(&client).await;
        let model = Model { keys: Vec::new(), wrapping_public_key: create_wrapping_key(&client).await };
        Self {
            model,
            cluster,
            client,
            disks,
            history: Vec::new(),
            samples: BTreeMap::new(),
            persisted: BTreeSet::new(),
        }
    }

    /// Applies a change, optionally killing the leader at `crash_point` and then retrying. Returns the crash point if
    /// the crash happened at the intended stage.
    pub(super) async fn apply(&mut self, change: Change, mut crash_point: Option<CrashPoint>) -> Option<CrashPoint> {
        let version = change.version;
        let before = self.model.state(version);
        let allowed = self.model.apply(&change);
        if let Some(stage) = crash_point {
            let (down_node, hit) = stage.crash_leader(&mut self.cluster, &self.disks, &change).await;
            let expected = if stage.commits_change() { self.model.state(version) } else { before };
            let actual = self.version_state(version).await;
            assert!(
                !hit || actual == expected,
                "after a crash at {stage:?}, found {actual:?} instead of {expected:?} for {change:?}"
            );
            self.cluster.nodes[down_node].start(&[]);
            self.cluster.wait_for_voters(&self.client).await;
            crash_point = crash_point.filter(|_| hit);
        }
        let result = self.send_and_wait(&change).await;
        if allowed {
            let key = result.unwrap_or_else(|error| panic!("{change:?} after {crash_point:?}: {error}"));
            if before.is_none() {
                assert_eq!(key.primary_version, version.1, "{change:?} after {crash_point:?}");
                self.samples.insert(version, (key.key_id, self.create_sample(version.0).await));
            }
            self.history.push(change);
        } else {
            assert_eq!(result.expect_err("version should stay destroyed").reason(), Some(Reason::KeyDestroyed));
        }
        self.assert_matches_model(version.0).await;
        self.persisted.extend(self.disks.iter().flat_map(NodeDisk::decrypted_contents));
        crash_point
    }

    /// Resends an earlier request. It must succeed and change nothing, regardless of later changes.
    pub(super) async fn retry(&self, earlier: Index) {
        let change = earlier.get(&self.history);
        self.send_and_wait(change).await.unwrap_or_else(|error| panic!("retry of {change:?} failed: {error}"));
        self.assert_matches_model(change.version.0).await;
    }

    /// Kills and restarts all nodes, then runs the final checks: destroyed versions cannot be enabled, every node
    /// decrypts or verifies with exactly the enabled versions, and no node has leaked a secret.
    pub(super) async fn finish(mut self) {
        self.cluster.nodes.iter_mut().for_each(Node::kill);
        self.cluster.nodes.iter_mut().for_each(|node| node.start(&[]));
        self.cluster.wait_for_voters(&self.client).await;
        for version in self.model.old_versions() {
            if self.model.state(version) == Some(VersionState::Destroyed) {
                self.apply(self.model.enable(version), None).await;
            }
        }
        for key in 0..self.model.keys.len() {
            self.assert_matches_model(key).await;
        }
        for node in 0..3 {
            let client = self.cluster.node_client(node).await;
            for (&version, (_, sample)) in &self.samples {
                let expected = match self.model.state(version) {
                    Some(VersionState::Disabled) => Err(Some(Reason::KeyDisabled)),
                    Some(VersionState::Destroyed) => Err(Some(Reason::KeyDestroyed)),
                    _ => Ok(()),
                };
                let actual = self.verify_sample(&client, version, sample.clone()).await.map_err(|error| error.reason());
                assert_eq!(actual, expected, "{version:?} on node {}", node + 1);
            }
        }
        self.cluster.nodes.iter_mut().for_each(Node::kill);
        self.persisted.extend(self.disks.iter().flat_map(NodeDisk::decrypted_contents));
        self.assert_no_plaintext_secrets();
    }

    /// Asserts that no secret was written in plaintext. The test finds each version's wrapped material in the same
    /// bytes that it then searches, which proves that it is searching the right data.
    fn assert_no_plaintext_secrets(&self) {
        let persisted: Vec<&[u8]> = self.persisted.iter().map(Vec::as_slice).collect();
        let mut scanner = SecretScanner::default();
        let namespace_key = self.disks[0].keys.namespace_key(&persisted);
        scanner.add("the passphrase", PASSPHRASE.as_bytes());
        scanner.add("the message", MESSAGE);
        scanner.add("the namespace key", namespace_key.expose());
        self.disks.iter().for_each(|disk| disk.keys.add_resident_keys(&mut scanner));
        for (&(key, number), (id, _)) in &self.samples {
            add_material(&mut scanner, &persisted, &namespace_key, (id, number), self.model.keys[key].0.layout());
        }
        assert_eq!(scanner.scan(&persisted.concat()), BTreeSet::new(), "secrets found in a Raft entry or snapshot");
        assert_nodes_clean(&scanner, &self.cluster);
    }

    async fn assert_matches_model(&self, key: usize) {
        let versions: Vec<_> = (1..).zip(self.model.keys[key].1.iter().copied()).collect();
        assert_versions_on_all_nodes(&self.cluster, &name(key), &versions).await;
    }

    /// Sends a change, and retries until it has propagated so that no node can serve the previous state.
    async fn send_and_wait(&self, change: &Change) -> Result<kms::Key, Error> {
        let mut last = None;
        wait_until("the change to propagate", async || {
            let result = last.insert(change.send(&self.client).await);
            !result.as_ref().is_err_and(|error| error.reason() == Some(Reason::PropagationPending))
        })
        .await;
        last.expect("request should have been sent")
    }

    async fn version_state(&self, (key, number): Version) -> Option<VersionState> {
        let list = kms::ListKeyVersionsRequest { parent: name(key), ..Default::default() };
        match self.client.keys().list_versions(list).await {
            Err(error) if error.reason() == Some(Reason::NotFound) => None,
            rows => rows.expect("lists").versions.iter().find(|row| row.version == number).map(kms::KeyVersion::state),
        }
    }

    async fn create_sample(&self, key: usize) -> Vec<u8> {
        let crypto = self.client.crypto();
        let name = name(key);
        let message = MESSAGE.to_vec();
        if self.model.keys[key].0 == KeyKind::Aes {
            let encrypt = kms::EncryptRequest { name, plaintext: message, ..Default::default() };
            crypto.encrypt(encrypt).await.expect("encrypts").ciphertext
        } else {
            crypto.sign(kms::SignRequest { name, message, ..Default::default() }).await.expect("signs").signature
        }
    }

    async fn verify_sample(&self, client: &Client, (key, version): Version, sample: Vec<u8>) -> Result<(), Error> {
        if self.model.keys[key].0 == KeyKind::Aes {
            let decrypt = kms::DecryptRequest { parent: PARENT.into(), ciphertext: sample, ..Default::default() };
            client.crypto().decrypt(decrypt).await.map(|response| assert_eq!(response.plaintext, MESSAGE))
        } else {
            let name = name(key);
            let message = MESSAGE.to_vec();
            let verify = kms::VerifyRequest { name, version, message, signature: sample, ..Default::default() };
            client.crypto().verify(verify).await.map(drop)
        }
    }
}
