//! Runs random operator actions on real processes. After each action, every node that is reported healthy must decrypt
//! and issue certificates for a standard TLS client, and every running node must become healthy.
//!
//! Set `CHANCERY_TEST_SEED` and `CHANCERY_TEST_STEPS` to select a different run. The seed determines the actions and
//! their targets, but not the timing of the processes.

mod tls_client;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use chancery_client::{Client, Error};
use proto::cluster::v1::ClusterStatus;
use proto::kms::v1 as kms;
use types::Reason;

use crate::support::{
    Cluster, ClusterSpec, Operator, WAIT_TIMEOUT, create_join_token, create_key, short_or_long, status, wait_until,
    write_private_file,
};
use tls_client::TlsClient;

const DEFAULT_SEED: u64 = 1;
const PLAINTEXT: &[u8] = b"order 4711";
/// With fewer voters, leadership cannot be transferred.
const VOTERS_MIN: usize = 2;
const NODES_MAX: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Action {
    JoinVoter,
    JoinLearner,
    Remove,
    DisableKey,
    RevokeOperator,
    TaintCa,
    Restart,
    KillAndRestart,
    TransferLeader,
}

/// Each round runs these in random order, so the first ten steps of any seed include every action.
const ROUND: [Action; 10] = [
    Action::JoinVoter,
    Action::JoinLearner,
    Action::Remove,
    Action::Remove,
    Action::DisableKey,
    Action::RevokeOperator,
    Action::TaintCa,
    Action::Restart,
    Action::KillAndRestart,
    Action::TransferLeader,
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn nodes_recover_and_serve_after_random_operations() {
    let seed = env_or_default("CHANCERY_TEST_SEED", DEFAULT_SEED);
    let steps = env_or_default("CHANCERY_TEST_STEPS", short_or_long(1, 4) * ROUND.len() as u64);
    log(&format!("CHANCERY_TEST_SEED={seed} CHANCERY_TEST_STEPS={steps}"));
    let mut scenario = Scenario::start(seed).await;
    scenario.check().await;
    let mut round = Vec::new();
    let started = Instant::now();
    for step in 1..=steps {
        if round.is_empty() {
            round = ROUND.to_vec();
        }
        let action = round.swap_remove(scenario.random.below(round.len()));
        log(&format!("step {step} at {:.1?}: {action:?}", started.elapsed()));
        scenario.execute(action, step).await;
        scenario.check().await;
    }
}

/// A cluster and its expected state. Nodes are identified by their index in `cluster.nodes`.
struct Scenario {
    cluster: Cluster,
    random: SplitMix64,
    /// The API root, saved once at the start.
    ca_file: PathBuf,
    voters: BTreeSet<usize>,
    running: BTreeSet<usize>,
    ciphertext: Vec<u8>,
    /// A ciphertext of the most recently disabled key.
    disabled_ciphertext: Option<Vec<u8>>,
    /// The most recently revoked operator.
    revoked_operator: Option<Operator>,
}

impl Scenario {
    async fn start(seed: u64) -> Self {
        let cluster = Cluster::start(ClusterSpec::with_nodes(3)).await;
        let ca_file = write_private_file(
            cluster.scratch_dir().join("api-root.pem"),
            &cli(&cluster, &["ca", "root"]).expect("prints"),
        );
        let profile =
            format!("ca profile create web --issuer lab --ip-range {} --ttl 1h --skip-inventory", tls_client::SUBJECT);
        for command in ["ca issuer create lab --subject CN=Lab --self-signed", &profile] {
            cli(&cluster, &command.split(' ').collect::<Vec<_>>()).expect("creates");
        }
        let ciphertext = encrypt_with_new_key(&cluster.client().await, "orders").await;
        let voters = (0..3).collect();
        let running = (0..3).collect();
        Self {
            cluster,
            random: SplitMix64(seed),
            ca_file,
            voters,
            running,
            ciphertext,
            disabled_ciphertext: None,
            revoked_operator: None,
        }
    }

    async fn execute(&mut self, action: Action, step: u64) {
        match action {
            Action::JoinVoter | Action::JoinLearner if self.running.len() >= NODES_MAX => self.remove().await,
            Action::Remove if self.running.len() <= VOTERS_MIN => self.join(true).await,
            Action::JoinVoter => self.join(true).await,
            Action::JoinLearner => self.join(false).await,
            Action::Remove => self.remove().await,
            Action::DisableKey => {
                let key = format!("key-{step}");
                self.disabled_ciphertext = Some(encrypt_with_new_key(&self.client().await, &key).await);
                cli(&self.cluster, &["key", "disable", &key]).expect("disables");
            }
            Action::RevokeOperator => {
                let operator = self.cluster.enroll(&format!("operator-{step}"), None).await;
                self.cluster.grant(&operator, "key-user", "namespaces/default").await;
                cli(&self.cluster, &["auth", "operator", "revoke", operator.name()]).expect("revokes");
                self.revoked_operator = Some(operator);
            }
            Action::TaintCa => {
                let node = format!("nodes/{}", self.random.pick(&self.voters) + 1);
                let force: &[&str] = if self.random.below(2) == 0 { &["--force"] } else { &[] };
                // A new voter may not have published a CA yet.
                self.retry(&[&["ca", "taint", &node, "--wait", "0s"], force].concat()).await;
            }
            Action::Restart => self.restart(false).await,
            Action::KillAndRestart => self.restart(true).await,
            Action::TransferLeader => {
                let leader = self.cluster.leader(&self.client().await).await;
                let mut node = self.random.pick(&self.voters);
                if node == leader {
                    node = *self.voters.iter().find(|other| **other != leader).expect("there should be another voter");
                }
                self.retry(&["cluster", "transfer-leader", &(node + 1).to_string()]).await;
            }
        }
    }

    async fn join(&mut self, as_voter: bool) {
        let client = self.client().await;
        let node =
            self.cluster.join(&create_join_token(&client, None).await, if as_voter { &[] } else { &["--learner"] });
        log(&format!("  node-{} joins", node + 1));
        self.running.insert(node);
        if as_voter {
            self.check().await;
            wait_until("the new node to vote", async || {
                let status = status(&client).await;
                status.is_some_and(|status| {
                    status.nodes.iter().any(|member| member.node == node as u64 + 1 && member.voting)
                })
            })
            .await;
            self.voters.insert(node);
        }
    }

    async fn remove(&mut self) {
        let learners = &self.running - &self.voters;
        let node = self.random.pick(if self.voters.len() > VOTERS_MIN { &self.running } else { &learners });
        log(&format!("  node-{} is removed", node + 1));
        self.running.remove(&node);
        self.voters.remove(&node);
        let client = self.client().await;
        let number = node as u64 + 1;
        // The command is refused while a voter is slow to respond.
        wait_until("the node to be removed", async || {
            cli(&self.cluster, &["cluster", "remove", &number.to_string()]).inspect_err(|error| log(error)).is_ok()
                || status(&client).await.is_some_and(|status| status.nodes.iter().all(|member| member.node != number))
        })
        .await;
        assert!(!self.cluster.nodes[node].is_ready(), "a removed node reports that it is ready");
        self.cluster.nodes[node].kill();
    }

    async fn restart(&mut self, kill: bool) {
        let node = self.random.pick(&self.running);
        log(&format!("  node-{} restarts", node + 1));
        if kill {
            self.cluster.nodes[node].kill();
        } else {
            self.cluster.nodes[node].stop();
        }
        self.running.remove(&node);
        if 2 * self.voters.intersection(&self.running).count() > self.voters.len() {
            self.check().await;
        }
        self.cluster.nodes[node].start(&[]);
        self.running.insert(node);
    }

    /// Waits until every running node is healthy, and checks that a node serves as soon as it is reported healthy.
    ///
    /// On a busy machine, a node's lease can expire between the status check and the call. The test therefore fails
    /// only when the same node has failed three such calls.
    async fn check(&self) {
        let client = self.client().await;
        let started = Instant::now();
        let mut pending = self.running.clone();
        let mut failures = Vec::new();
        while !pending.is_empty() {
            let status = status(&client).await.unwrap_or_default();
            let healthy = healthy_nodes(&status);
            assert!(healthy.is_subset(&self.running), "a stopped node is reported healthy: {status:#?}");
            for node in pending.clone() {
                let result = match healthy.contains(&node) {
                    true => {
                        self.check_decrypt(node).await.and(self.connect(node, &self.cluster.root).await.issue().await)
                    }
                    false if self.cluster.nodes[node].is_ready() => self.check_decrypt(node).await,
                    false => continue,
                };
                match result {
                    Ok(()) if healthy.contains(&node) => drop(pending.remove(&node)),
                    Ok(()) => {}
                    Err(error) => failures.push((node, error)),
                }
                let count = failures.iter().filter(|(failed, _)| *failed == node).count();
                assert!(count < 3, "node-{} is reported healthy or ready but does not serve: {failures:?}", node + 1);
            }
            assert!(started.elapsed() < WAIT_TIMEOUT, "not every running node became healthy: {status:#?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        for node in &self.running {
            let client = self.connect(*node, &self.cluster.root).await;
            wait_until(&format!("a valid SVID on node-{}", node + 1), async || client.verify_svid().await.is_ok())
                .await;
        }
    }

    /// Checks that the node decrypts. Panics if it accepts the disabled key or the revoked operator.
    async fn check_decrypt(&self, node: usize) -> Result<(), String> {
        let client = self.connect(node, &self.cluster.root).await;
        assert_eq!(client.decrypt(&self.ciphertext).await.map_err(|status| status.to_string())?, PLAINTEXT);
        let expect_reason = |result: Result<Vec<u8>, tonic::Status>, expected| {
            let status = result.expect_err("request should be refused");
            if Error::from_status(&status).reason() == Some(expected) { Ok(()) } else { Err(status.to_string()) }
        };
        if let Some(ciphertext) = &self.disabled_ciphertext {
            expect_reason(client.decrypt(ciphertext).await, Reason::KeyDisabled)?;
        }
        if let Some(operator) = &self.revoked_operator {
            expect_reason(
                self.connect(node, operator).await.decrypt(&self.ciphertext).await,
                Reason::CredentialRejected,
            )?;
        }
        Ok(())
    }

    async fn connect(&self, node: usize, operator: &Operator) -> TlsClient {
        let client =
            TlsClient::connect(self.cluster.nodes[node].api_address(), &self.ca_file, operator.identity()).await;
        client.unwrap_or_else(|error| panic!("a standard TLS client cannot connect to node-{}: {error}", node + 1))
    }

    /// Returns an SDK client for the running nodes.
    async fn client(&self) -> Client {
        self.cluster.client_as(&self.cluster.root, &Vec::from_iter(self.running.iter().copied())).await
    }

    async fn retry(&self, command: &[&str]) {
        log(&format!("  {}", command.join(" ")));
        wait_until("the command to succeed", async || {
            cli(&self.cluster, command).inspect_err(|error| log(error)).is_ok()
        })
        .await;
    }
}

fn healthy_nodes(status: &ClusterStatus) -> BTreeSet<usize> {
    let healthy = status.nodes.iter().filter(|node| node.healthy);
    healthy.map(|node| usize::try_from(node.node).expect("small") - 1).collect()
}

async fn encrypt_with_new_key(client: &Client, id: &str) -> Vec<u8> {
    let name = create_key(client, id).await;
    let request = kms::EncryptRequest { name, plaintext: PLAINTEXT.to_vec(), ..Default::default() };
    client.crypto().encrypt(request).await.expect("encrypts").ciphertext
}

/// Runs a command as the first operator, and returns its stdout, or its stderr if it failed.
fn cli(cluster: &Cluster, command: &[&str]) -> Result<String, String> {
    let output = cluster.cli(&cluster.root, command);
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

fn env_or_default(variable: &str, default: u64) -> u64 {
    std::env::var(variable)
        .map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{variable} is not a number")))
}

#[expect(clippy::print_stderr, reason = "the seed and the steps are needed to reproduce a failure")]
fn log(line: &str) {
    eprintln!("{line}");
}

/// A small seeded generator (Steele, Lea and Flood, 2014).
struct SplitMix64(u64);

impl SplitMix64 {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((mixed ^ (mixed >> 31)) % limit as u64).expect("value should fit in usize")
    }

    fn pick(&mut self, nodes: &BTreeSet<usize>) -> usize {
        *nodes.iter().nth(self.below(nodes.len())).expect("node set should not be empty")
    }
}
