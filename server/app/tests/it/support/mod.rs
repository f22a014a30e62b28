//! Test harness for an in-process cluster. Each node has its own directory, ports and runtime, and the cluster is
//! formed through the public API.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "a test should panic if its setup fails")]

pub(crate) mod destination;
pub(crate) mod json_client;
pub(crate) mod keys;
mod node;
pub(crate) mod provider;
pub(crate) mod stolen;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use chancery_client::trust::{TrustCache, TrustError};
use chancery_client::{Address, Client, Config as ClientConfig, Error};
use crypto::sign::P256Signer;
use proto::cluster::v1 as wire;
use proto::member::v1::member_service_client::MemberServiceClient;
use proto::member::v1::{RootKeyRef, UnsealPeerRequest};
use proto::rpc::RpcChannel as _;
use server::Config;
use server::config::{ArchiveSettings, AuditConfig, BackupSettings, SealKind, SinkSettings, WebSettings};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use transport::private_file::FileLock;
use transport::tls::{self, Connector, Identity, PinSet, PinnedServerVerifier, unix_channel};
use types::{ClusterId, LimitValues, NodeId, Reason, SpkiHash, Time};

use self::node::Node;

/// The deadline of every wait, and of every call that is expected to succeed. It only ends a test that hangs, so it is
/// far longer than anything takes on a busy machine.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(180);
/// The longest election timeout that a node can be configured with. Use it if a test needs the leader to stay the same:
/// with the default, a stall of two seconds starts an election. Leadership transfers are not slower, but failovers are.
pub(crate) const LONG_ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// Passphrase of every node that uses the passphrase seal.
pub(crate) const PASSPHRASE: &[u8] = b"correct horse battery staple";

/// Settings for forming a test cluster.
pub(crate) struct ClusterOptions {
    /// Number of voters.
    pub(crate) size: usize,
    pub(crate) seal: SealKind,
    pub(crate) backup: BackupSettings,
    pub(crate) trust_domain: &'static str,
    /// Web listener settings, or `None` for no web port. Each node sets its own listen address.
    pub(crate) web: Option<WebSettings>,
    pub(crate) archive: Option<ArchiveSettings>,
    pub(crate) sinks: Vec<SinkSettings>,
    pub(crate) signals: server::config::SignalSettings,
    pub(crate) compliance: server::config::ComplianceSettings,
    pub(crate) acme: server::config::AcmeSettings,
    /// Overrides of the default rate limits.
    pub(crate) limits: LimitValues,
    /// Changes the resolved audit settings, which allows values below the limits of the configuration file.
    pub(crate) configure_audit: fn(&mut AuditConfig),
    /// Duration of node leases, if shorter than the default.
    pub(crate) lease: Option<Duration>,
    /// Election timeout of every node, if not the default.
    pub(crate) election_timeout: Option<Duration>,
    /// How long a call waits for a fence, if not the default.
    pub(crate) fence_timeout: Option<Duration>,
    /// How long an automated response waits for agents to acknowledge it, if not the default.
    pub(crate) acknowledgment_timeout: Option<Duration>,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        let backup = BackupSettings::default();
        let trust_domain = "test.chancery";
        Self {
            size: 1,
            seal: SealKind::File,
            backup,
            trust_domain,
            web: None,
            archive: None,
            sinks: Vec::new(),
            signals: Default::default(),
            compliance: Default::default(),
            acme: Default::default(),
            limits: LimitValues::new(),
            configure_audit: |_| {},
            lease: None,
            election_timeout: None,
            fence_timeout: None,
            acknowledgment_timeout: None,
        }
    }
}

/// A running cluster and the credentials of its initial operator.
pub(crate) struct Cluster {
    temp_dir: tempfile::TempDir,
    nodes: Vec<Node>,
    operator: Identity,
    operator_spki: Vec<u8>,
    cluster_key_hash: SpkiHash,
    /// The five Shamir shares, any three of which unseal a node. Empty for other seals.
    pub(crate) shares: Vec<String>,
}

/// Ports and a path reserved for a node whose data directory does not exist yet.
pub(crate) struct NodeSlot(Node, tempfile::TempDir);

impl Cluster {
    /// Forms a cluster of `size` voters with the file seal.
    pub(crate) async fn form(size: usize) -> Self {
        Self::form_with_seal(size, SealKind::File).await
    }

    /// Forms a cluster of `size` voters with the given seal. The passphrase seal uses [`PASSPHRASE`].
    pub(crate) async fn form_with_seal(size: usize, seal: SealKind) -> Self {
        Self::form_in_dir(tempfile::tempdir().expect("create temp dir"), size, seal).await
    }

    /// Forms a cluster whose data directories are under `dir`.
    pub(crate) async fn form_in_dir(dir: tempfile::TempDir, size: usize, seal: SealKind) -> Self {
        Self::bootstrap(dir, ClusterOptions { size, seal, ..ClusterOptions::default() }).await
    }

    /// Forms a cluster of `size` voters in which no node holds a lease longer than `lease`.
    pub(crate) async fn form_with_lease(size: usize, lease: Duration) -> Self {
        Self::form_with_options(ClusterOptions { size, lease: Some(lease), ..ClusterOptions::default() }).await
    }

    /// Forms a cluster of `size` voters with [`LONG_ELECTION_TIMEOUT`].
    pub(crate) async fn form_with_stable_leader(size: usize) -> Self {
        let election_timeout = Some(LONG_ELECTION_TIMEOUT);
        Self::form_with_options(ClusterOptions { size, election_timeout, ..ClusterOptions::default() }).await
    }

    /// Combines [`Self::form_with_stable_leader`] and [`Self::form_with_lease`].
    pub(crate) async fn form_with_stable_leader_and_lease(size: usize, lease: Duration) -> Self {
        let election_timeout = Some(LONG_ELECTION_TIMEOUT);
        let options = ClusterOptions { size, lease: Some(lease), election_timeout, ..ClusterOptions::default() };
        Self::form_with_options(options).await
    }

    /// Like [`Self::form_with_stable_leader`], but a slow node does not make a call fail with `PROPAGATION_PENDING`.
    /// Use it to make fenced changes without retries.
    pub(crate) async fn form_with_long_fence_timeout(size: usize) -> Self {
        let election_timeout = Some(LONG_ELECTION_TIMEOUT);
        let fence_timeout = Some(WAIT_TIMEOUT);
        Self::form_with_options(ClusterOptions { size, election_timeout, fence_timeout, ..ClusterOptions::default() })
            .await
    }

    /// Forms a cluster with the given options.
    pub(crate) async fn form_with_options(options: ClusterOptions) -> Self {
        Self::bootstrap(tempfile::tempdir().expect("create temp dir"), options).await
    }

    /// Forms a cluster of `size` voters with backups configured.
    pub(crate) async fn form_with_backups(size: usize, backup: BackupSettings) -> Self {
        Self::form_with_options(ClusterOptions { size, backup, ..ClusterOptions::default() }).await
    }

    async fn bootstrap(dir: tempfile::TempDir, options: ClusterOptions) -> Self {
        let ClusterOptions {
            size,
            seal,
            backup,
            trust_domain,
            web,
            archive,
            sinks,
            signals,
            compliance,
            acme,
            limits,
            configure_audit,
            lease,
            election_timeout,
            fence_timeout,
            acknowledgment_timeout,
        } = options;
        let signer = P256Signer::generate();
        let operator = Identity::self_signed(&signer, "operators/root", now()).expect("build client identity");
        let node = |n: usize| {
            let mut node = Node::new(dir.path().join(format!("node-{n}")), seal);
            node.backup = backup.clone();
            node.web = web.clone();
            node.archive = archive.clone();
            node.sinks = sinks.clone();
            node.signals = signals.clone();
            node.compliance = compliance.clone();
            node.acme = acme.clone();
            node.limits = limits.clone();
            node.configure_audit = configure_audit;
            node.election_timeout = election_timeout;
            node.fence_timeout = fence_timeout;
            node.acknowledgment_timeout = acknowledgment_timeout;
            node
        };
        let nodes = (1..=size).map(node).collect();
        let operator_spki = signer.spki_der();
        let cluster_key_hash = SpkiHash([0; 32]);
        let mut cluster = Self { temp_dir: dir, nodes, operator, operator_spki, cluster_key_hash, shares: Vec::new() };
        cluster.nodes[0].start(None);
        let socket = cluster.nodes[0].dir.join("admin.sock");
        wait_until("the admin socket", || async { unix_channel(&socket).await.is_ok() }).await;
        let admin = unix_channel(&socket).await.expect("connects");
        let init = wire::InitRequest {
            trust_domain: trust_domain.into(),
            operator_spki: signer.spki_der(),
            seal_passphrase: if seal == SealKind::Passphrase { PASSPHRASE.to_vec() } else { Vec::new() },
            seal_shares: if seal == SealKind::Shamir { 5 } else { 0 },
            seal_threshold: if seal == SealKind::Shamir { 3 } else { 0 },
            ..Default::default()
        };
        let formed = admin.unary(init).await.expect("forms").into_inner();
        cluster.shares = formed.seal_shares;
        cluster.cluster_key_hash = SpkiHash::from_hex(&formed.cluster_key_hash).expect("parse cluster key hash");
        wait_until("the first node to be ready", || async {
            cluster.get_from_health_port(0, "/readyz").await.starts_with("HTTP/1.1 200")
        })
        .await;
        let client = cluster.operator_client(&[0]).await;
        cluster.wait_for_voters(&client, 1).await;
        if let Some(lease) = lease {
            cluster.shorten_lease(&client, lease).await;
        }
        for index in 1..size {
            cluster.nodes[index].start(Some(create_join_token(&client).await));
            if seal == SealKind::Passphrase {
                cluster.unseal_locally(index, PASSPHRASE).await;
            }
            // Join one node at a time, so that node IDs match the directory names.
            cluster.wait_for_voters(&client, index + 1).await;
        }
        // A node can become a voter before its first lease. Until then, it serves no keys and no fence waits for it.
        for index in 1..size {
            wait_until("the node's first lease", || async {
                cluster.metrics(index).await.contains("chancery_node_lease 1")
            })
            .await;
        }
        cluster
    }

    /// Sets the lease duration while the cluster has one node, and restarts that node to drop its longer lease.
    async fn shorten_lease(&mut self, client: &Client, lease: Duration) {
        let request = wire::SetLeaseRequest { lease_duration: lease.try_into().ok(), ..Default::default() };
        client.cluster().set_lease(request).await.expect("sets the lease duration");
        self.stop(0).await;
        self.start(0).await;
        wait_until("the longer lease to be cleared", || async {
            let status = client.cluster().status(wire::GetStatusRequest {}).await;
            status.is_ok_and(|status| status.previous_lease_duration.is_none())
        })
        .await;
    }

    /// Reserves a slot for the first node of a restored cluster, and returns it with the node's configuration.
    pub(crate) fn reserve_slot(backup: BackupSettings) -> (NodeSlot, Config) {
        let dir = tempfile::tempdir().expect("create temp dir");
        let mut node = Node::new(dir.path().join("node-1"), SealKind::File);
        node.backup = backup;
        let config = node.config();
        (NodeSlot(node, dir), config)
    }

    /// Like [`Self::reserve_slot`], for a node that has this cluster's audit archive, sinks and event streams.
    pub(crate) fn reserve_similar_slot(&self, backup: BackupSettings) -> (NodeSlot, Config) {
        let (mut slot, _) = Self::reserve_slot(backup);
        slot.0.archive.clone_from(&self.nodes[0].archive);
        slot.0.sinks.clone_from(&self.nodes[0].sinks);
        slot.0.signals.clone_from(&self.nodes[0].signals);
        let config = slot.0.config();
        (slot, config)
    }

    /// Starts the node that was restored into the slot, as a cluster with the same operator and pinned key as this one.
    pub(crate) fn start_restored(&self, NodeSlot(mut node, dir): NodeSlot) -> Self {
        node.start(None);
        let operator = self.operator.clone();
        let operator_spki = self.operator_spki.clone();
        let cluster_key_hash = self.cluster_key_hash;
        Self { temp_dir: dir, nodes: vec![node], operator, operator_spki, cluster_key_hash, shares: Vec::new() }
    }

    /// Returns the initial operator's public key.
    pub(crate) fn operator_spki(&self) -> Vec<u8> {
        self.operator_spki.clone()
    }

    /// Returns the cluster key hash that clients pin.
    pub(crate) fn key_hash(&self) -> SpkiHash {
        self.cluster_key_hash
    }

    /// Makes later clients pin another cluster key.
    pub(crate) fn pin(&mut self, cluster_key_hash: SpkiHash) {
        self.cluster_key_hash = cluster_key_hash;
    }

    /// Returns whether a new client that pins [`Self::key_hash`] can connect to a node.
    pub(crate) async fn accepts_pin(&self, index: usize) -> bool {
        let config = ClientConfig {
            timeout: WAIT_TIMEOUT,
            ..ClientConfig::new(vec![self.api_endpoint(index).0], self.operator.clone(), self.cluster_key_hash)
        };
        Client::connect(config).await.is_ok()
    }

    /// Starts another node with a new join token, and returns its index without waiting for it to join.
    pub(crate) async fn add_node(&mut self, seal: SealKind) -> usize {
        self.add_configured_node(seal, |_| {}).await
    }

    /// Like [`Self::add_node`], but with changed audit settings.
    pub(crate) async fn add_node_with_audit(&mut self, configure_audit: fn(&mut AuditConfig)) {
        self.add_configured_node(SealKind::File, |node| node.configure_audit = configure_audit).await;
    }

    /// Like [`Self::add_node`], but the node's peer port listens on `ip`.
    pub(crate) async fn add_node_at(&mut self, ip: [u8; 4], seal: SealKind) -> usize {
        self.add_configured_node(seal, |node| node.peer_ip = ip).await
    }

    /// Starts a learner with the file seal, and returns its index without waiting for it to join.
    pub(crate) async fn add_learner(&mut self) -> usize {
        self.add_learner_with_seal(SealKind::File).await
    }

    /// Like [`Self::add_learner`], but with the given seal.
    pub(crate) async fn add_learner_with_seal(&mut self, seal: SealKind) -> usize {
        self.add_configured_node(seal, |node| node.learner = true).await
    }

    /// Like [`Self::add_learner`], but in the given site.
    pub(crate) async fn add_learner_in(&mut self, site: &str) -> usize {
        self.add_configured_node(SealKind::File, |node| {
            node.learner = true;
            node.site = Some(site.to_owned());
        })
        .await
    }

    async fn add_configured_node(&mut self, seal: SealKind, configure: impl FnOnce(&mut Node)) -> usize {
        let client = self.client().await;
        let index = self.nodes.len();
        let mut node = Node::new(self.temp_dir.path().join(format!("node-{}", index + 1)), seal);
        node.backup = self.nodes[0].backup.clone();
        node.election_timeout = self.nodes[0].election_timeout;
        node.fence_timeout = self.nodes[0].fence_timeout;
        node.acknowledgment_timeout = self.nodes[0].acknowledgment_timeout;
        configure(&mut node);
        node.start(Some(create_join_token(&client).await));
        self.nodes.push(node);
        index
    }

    /// Waits until a node needs its passphrase, then unseals it over its admin socket.
    pub(crate) async fn unseal_locally(&self, index: usize, passphrase: &[u8]) {
        wait_until("the node to wait for its passphrase", || async {
            let Ok(channel) = unix_channel(&self.nodes[index].dir.join("admin.sock")).await else { return false };
            let status = channel.unary(wire::SealServiceGetStatusRequest {}).await;
            status.is_ok_and(|status| status.get_ref().sealed && status.get_ref().initialized)
        })
        .await;
        let request = wire::UnsealRequest { passphrase: passphrase.to_vec(), ..Default::default() };
        self.local_seal_client(index).await.unary(request).await.expect("unseals");
    }

    /// Returns an operator client for one node, which may be sealed. The client first caches the trust document from
    /// the other nodes, so that it can authenticate a sealed node.
    pub(crate) async fn client_with_cached_trust(&self, index: usize) -> Client {
        let cache = Some(TrustCache::new(self.temp_dir.path().join("trust.json")));
        let all: Vec<_> = (0..self.nodes.len()).collect();
        self.connect(&all, self.operator.clone(), cache.clone()).await;
        self.connect(&[index], self.operator.clone(), cache).await
    }

    /// Waits until the cluster has exactly `size` nodes and all are reachable voters.
    pub(crate) async fn wait_for_voters(&self, client: &Client, size: usize) {
        wait_until("every node to become a voter", || async {
            let exited = self.nodes.iter().find_map(|node| Some((&node.dir, node.exit_result.get()?)));
            assert!(exited.is_none(), "a node exited before becoming a voter: {exited:?}");
            let Ok(status) = client.cluster().status(wire::GetStatusRequest {}).await else { return false };
            let is_voter = |node: &wire::NodeStatus| {
                node.reachable && matches!(node.role(), wire::NodeRole::Leader | wire::NodeRole::Follower)
            };
            status.nodes.len() == size && status.nodes.iter().all(is_voter)
        })
        .await;
    }

    /// Returns a client for all nodes, authenticated as the initial operator.
    ///
    /// It repeats a slow call on another node, after as little as 30 ms. Use [`Self::node_client`] to count the uses of
    /// a key, or to use a key right after a change that is not fenced, such as its creation.
    pub(crate) async fn client(&self) -> Client {
        self.operator_client(&(0..self.nodes.len()).collect::<Vec<_>>()).await
    }

    /// Like [`Self::client`], but with a 2 s deadline, so that retries give up quickly.
    pub(crate) async fn short_deadline_client(&self) -> Client {
        let all: Vec<_> = (0..self.nodes.len()).collect();
        self.connect_with_deadline(&all, self.operator.clone(), None, Duration::from_secs(2)).await
    }

    /// Like [`Self::node_client`], but with a 10 s deadline, for tests that wait until its retries end.
    pub(crate) async fn short_deadline_node_client(&self, index: usize) -> Client {
        self.connect_with_deadline(&[index], self.operator.clone(), None, Duration::from_secs(10)).await
    }

    /// Returns a client for all nodes, authenticated as `identity`.
    pub(crate) async fn client_as(&self, identity: Identity) -> Client {
        self.client_for(&(0..self.nodes.len()).collect::<Vec<_>>(), identity).await
    }

    /// Returns a node's data directory.
    pub(crate) fn dir(&self, index: usize) -> PathBuf {
        self.nodes[index].dir.clone()
    }

    /// Returns a node's configuration.
    pub(crate) fn config(&self, index: usize) -> Config {
        self.nodes[index].config()
    }

    /// Starts a stopped node that is expected to stop by itself, and returns its error message.
    pub(crate) async fn start_and_wait_for_failure(&mut self, index: usize) -> String {
        self.start(index).await;
        self.wait_for_failure(index).await
    }

    /// Waits until a running node stops by itself, and returns its error message.
    pub(crate) async fn wait_for_failure(&mut self, index: usize) -> String {
        let (_, task) = self.nodes[index].running.take().expect("node should have been started");
        let result = tokio::time::timeout(WAIT_TIMEOUT, task).await.expect("node should stop");
        self.nodes[index].kill();
        result.expect("should finish").expect_err("fails").to_string()
    }

    /// Returns whether a node's admin socket accepts connections.
    pub(crate) async fn is_listening(&self, index: usize) -> bool {
        unix_channel(&self.nodes[index].dir.join("admin.sock")).await.is_ok()
    }

    /// Returns a seal service client on a node's admin socket.
    pub(crate) async fn local_seal_client(&self, index: usize) -> Channel {
        unix_channel(&self.nodes[index].dir.join("admin.sock")).await.expect("connects")
    }

    /// Returns an operator client that connects only to the given node.
    pub(crate) async fn node_client(&self, index: usize) -> Client {
        self.operator_client(&[index]).await
    }

    /// Returns an operator client for each of three nodes.
    pub(crate) async fn node_clients(&self) -> [Client; 3] {
        [self.node_client(0).await, self.node_client(1).await, self.node_client(2).await]
    }

    /// Returns a node's API address and the hash of its identity key.
    pub(crate) fn api_endpoint(&self, index: usize) -> (Address, SpkiHash) {
        let address = Address::parse(&format!("127.0.0.1:{}", self.nodes[index].ports[0])).expect("parse address");
        (address, ca::spki_hash(&self.identity_key(index).spki_der()))
    }

    /// Like [`Self::channel`], for the port of the Vault-compatible API.
    pub(crate) fn vault_channel(&self, index: usize) -> Channel {
        self.port_channel(index, self.nodes[index].ports[4])
    }

    /// Like [`Self::channel`], for the port of the AWS KMS API. Also returns its `host:port`.
    pub(crate) fn aws_endpoint(&self, index: usize) -> (Channel, String) {
        let port = self.nodes[index].ports[5];
        (self.port_channel(index, port), format!("127.0.0.1:{port}"))
    }

    /// Opens a TLS connection to a node's KMIP port as `identity`.
    pub(crate) async fn connect_kmip(
        &self,
        index: usize,
        identity: &Identity,
    ) -> tokio_rustls::client::TlsStream<tokio::net::TcpStream> {
        let verifier = PinnedServerVerifier::new(PinSet::new([self.api_endpoint(index).1]));
        let tls = tls::client_config(identity, verifier).expect("build TLS config");
        let tcp = tokio::net::TcpStream::connect(("127.0.0.1", self.nodes[index].ports[6])).await.expect("connect");
        let name = "node".try_into().expect("valid server name");
        tokio_rustls::TlsConnector::from(Arc::new(tls)).connect(name, tcp).await.expect("TLS handshake")
    }

    fn port_channel(&self, index: usize, port: u16) -> Channel {
        let address = Address::parse(&format!("127.0.0.1:{port}")).expect("parse address");
        let verifier = PinnedServerVerifier::new(PinSet::new([self.api_endpoint(index).1]));
        let tls = tls::client_config(&self.operator, verifier).expect("build TLS config");
        tls::channel(Connector::new(address, Arc::new(tls))).expect("build channel")
    }

    /// Returns the URL of `path` on a node's web port.
    pub(crate) fn web_url(&self, index: usize, path: &str) -> String {
        format!("https://localhost:{}{path}", self.nodes[index].ports[3])
    }

    /// Returns a raw channel to one node as the initial operator, without the client's retries and failover.
    pub(crate) fn channel(&self, index: usize) -> Channel {
        self.channel_as(index, &self.operator)
    }

    /// Like [`Self::channel`], but authenticated as `identity`.
    pub(crate) fn channel_as(&self, index: usize, identity: &Identity) -> Channel {
        let (address, spki) = self.api_endpoint(index);
        let tls =
            tls::client_config(identity, PinnedServerVerifier::new(PinSet::new([spki]))).expect("build TLS config");
        tls::channel(Connector::new(address, Arc::new(tls))).expect("build channel")
    }

    /// Opens a TLS connection to a node's API port with the given ALPN protocol, as the operator or anonymously.
    pub(crate) async fn connect_tls(
        &self,
        index: usize,
        protocol: &str,
        has_certificate: bool,
    ) -> tokio_rustls::client::TlsStream<tokio::net::TcpStream> {
        let (address, spki) = self.api_endpoint(index);
        let verifier = PinnedServerVerifier::new(PinSet::new([spki]));
        let mut tls = tls::client_config(&self.operator, verifier.clone()).expect("build TLS config");
        if !has_certificate {
            tls = rustls::ClientConfig::builder()
                .dangerous()
                .with_custom_certificate_verifier(verifier)
                .with_no_client_auth();
        }
        tls.alpn_protocols = vec![protocol.into(), tls::ALPN_PINNED.to_vec()];
        let tcp = tokio::net::TcpStream::connect(address.as_str()).await.expect("connect");
        let name = "node".try_into().expect("valid server name");
        tokio_rustls::TlsConnector::from(Arc::new(tls)).connect(name, tcp).await.expect("TLS handshake")
    }

    /// Returns a client for the peer port of node `to` that has only the identity key of node `from`, and not the root
    /// key.
    pub(crate) fn peer_client(
        &self,
        from: usize,
        to: usize,
    ) -> MemberServiceClient<InterceptedService<Channel, raft::PeerHeaders>> {
        let identity =
            Identity::self_signed(&self.identity_key(from), "chancery node", now()).expect("build client identity");
        let pinned = PinSet::new([ca::spki_hash(&self.identity_key(to).spki_der())]);
        let tls = tls::client_config(&identity, PinnedServerVerifier::new(pinned)).expect("build TLS config");
        let [a, b, c, d] = self.nodes[to].peer_ip;
        let address = Address::parse(&format!("{a}.{b}.{c}.{d}:{}", self.nodes[to].ports[1])).expect("parse address");
        let channel = tls::channel(Connector::new(address, Arc::new(tls))).expect("build channel");
        let cluster = self.read_json(from, "node.json")["cluster"]
            .as_str()
            .and_then(ClusterId::from_hex)
            .expect("node.json should have a cluster ID");
        let node_id = |index: usize| NodeId(index as u64 + 1);
        let names = raft::PeerHeaders { cluster, from: node_id(from), to: node_id(to) };
        MemberServiceClient::with_interceptor(channel, names)
    }

    /// Builds the root key request that the node would send while sealed, with a throwaway recipient key.
    pub(crate) fn root_key_request(&self, index: usize) -> UnsealPeerRequest {
        let seal = self.read_json(index, "seal.json");
        let roots =
            seal["slots"][0]["roots"].as_array().expect("roots should be an array").iter().map(|root| RootKeyRef {
                epoch: root["epoch"]
                    .as_u64()
                    .and_then(|epoch| u32::try_from(epoch).ok())
                    .expect("epoch should be a number"),
                root_id: hex::decode(root["id"].as_str().expect("text")).expect("hexadecimal"),
                optional: false,
            });
        let recipient = crypto::sealed_box::public_key(&crypto::entropy::secret::<32>()).expect("derive public key");
        UnsealPeerRequest { recipient_public_key: recipient.to_vec(), roots: roots.collect() }
    }

    fn read_json(&self, index: usize, file: &str) -> serde_json::Value {
        let bytes = std::fs::read(self.nodes[index].dir.join(file)).expect("reads");
        serde_json::from_slice(&bytes).expect("parse JSON")
    }

    fn identity_key(&self, index: usize) -> P256Signer {
        let key = std::fs::read(self.nodes[index].dir.join("identity.key")).expect("reads");
        P256Signer::from_pkcs8(&key).expect("parse key")
    }

    /// Kills a node as a power failure would: its tasks are dropped and its peers are not notified.
    pub(crate) async fn kill(&mut self, index: usize) {
        self.nodes[index].kill();
        let address = ("127.0.0.1", self.nodes[index].ports[0]);
        wait_until("the killed node's API port to close", || async {
            tokio::net::TcpStream::connect(address).await.is_err()
        })
        .await;
    }

    async fn operator_client(&self, nodes: &[usize]) -> Client {
        self.client_for(nodes, self.operator.clone()).await
    }

    async fn client_for(&self, nodes: &[usize], identity: Identity) -> Client {
        self.connect(nodes, identity, None).await
    }

    async fn connect(&self, nodes: &[usize], identity: Identity, trust_cache: Option<TrustCache>) -> Client {
        self.connect_with_deadline(nodes, identity, trust_cache, WAIT_TIMEOUT).await
    }

    async fn connect_with_deadline(
        &self,
        nodes: &[usize],
        identity: Identity,
        trust_cache: Option<TrustCache>,
        deadline: Duration,
    ) -> Client {
        let endpoint = |index: &usize| Address::parse(&format!("127.0.0.1:{}", self.nodes[*index].ports[0]));
        let config = || ClientConfig {
            trust_cache: trust_cache.clone(),
            timeout: deadline,
            ..ClientConfig::new(
                nodes.iter().map(|index| endpoint(index).expect("parse address")).collect(),
                identity.clone(),
                self.cluster_key_hash,
            )
        };
        // A client gives up after two seconds if no node listens yet.
        let started = Instant::now();
        loop {
            match Client::connect(config()).await {
                Err(error) if error.is_outage() && started.elapsed() < WAIT_TIMEOUT => {}
                // A node that has just joined lists itself only once it has applied its own admission.
                Err(Error::Trust(TrustError::ServerNotListed(_))) if started.elapsed() < WAIT_TIMEOUT => {}
                result => return result.expect("connects"),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until there is a leader that reports itself as such, and returns its index.
    pub(crate) async fn leader(&self) -> usize {
        let client = self.client().await;
        let leader = std::sync::OnceLock::new();
        wait_until("a leader", || async {
            let status = client.cluster().status(wire::GetStatusRequest {}).await.expect("get status");
            // The responding node names the previous leader until it hears from the next one.
            let is_leader =
                |node: &wire::NodeStatus| node.node == status.leader && node.role() == wire::NodeRole::Leader;
            status.nodes.iter().any(is_leader) && leader.set(status.leader).is_ok()
        })
        .await;
        usize::try_from(leader.into_inner().expect("is set")).expect("small") - 1
    }

    /// Returns the HTTP response from a node's metrics endpoint.
    pub(crate) async fn metrics(&self, index: usize) -> String {
        let response = self.get_from_health_port(index, "/metrics").await;
        // A search for `NAME 1` would also find `# HELP NAME 1 while ...`.
        response.split_inclusive('\n').filter(|line| !line.starts_with('#')).collect()
    }

    /// Returns the HTTP response for `path` on a node's health port.
    pub(crate) async fn get_from_health_port(&self, index: usize, path: &str) -> String {
        let address = ("127.0.0.1", self.nodes[index].ports[2]);
        let mut connection = tokio::net::TcpStream::connect(address).await.expect("connects");
        let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
        connection.write_all(request.as_bytes()).await.expect("write_all should succeed");
        let mut response = String::new();
        connection.read_to_string(&mut response).await.expect("reads");
        response
    }

    /// Returns the runtime on which a running node serves its clients.
    pub(crate) fn runtime(&self, index: usize) -> &tokio::runtime::Runtime {
        self.nodes[index].runtime.as_ref().expect("runs")
    }

    /// Makes a node drain as on SIGTERM, until [`Self::stop`].
    pub(crate) fn drain(&self, index: usize) {
        self.nodes[index].drain.cancel();
    }

    /// Shuts down a node gracefully, without a drain period.
    pub(crate) async fn stop(&mut self, index: usize) {
        let (stop, task) = self.nodes[index].running.take().expect("runs");
        stop.cancel();
        task.await.expect("should finish").expect("node should exit cleanly");
        // Leftover tasks could keep the peer port open, and calls to it would wait for their timeouts.
        self.nodes[index].kill();
    }

    /// Changes a node's backup settings, from its next start.
    pub(crate) fn set_backup(&mut self, index: usize, backup: BackupSettings) {
        self.nodes[index].backup = backup;
    }

    /// Makes a node act as a build that supports `versions`, from its next start.
    pub(crate) fn install_build(&mut self, index: usize, versions: state::SupportedVersions) {
        self.nodes[index].versions = versions;
    }

    /// Restarts a stopped node, and waits until it accepts connections or has exited.
    pub(crate) async fn start(&mut self, index: usize) {
        self.release(index).await;
        self.nodes[index].start(None);
        wait_until("the node to listen or exit", || async {
            self.nodes[index].exit_result.get().is_some() || self.is_listening(index).await
        })
        .await;
    }

    /// Drops the leftover tasks of a stopped node, which hold its data directory and ports.
    pub(crate) async fn release(&mut self, index: usize) {
        self.nodes[index].kill();
        self.wait_for_free_ports(index).await;
        // A write on a blocking thread can hold the lock for longer than the ports.
        let lock = self.nodes[index].dir.join("lock");
        let is_unlocked = async || !matches!(FileLock::try_acquire(&lock), Ok(None));
        wait_until("the stopped node's data directory to be unlocked", is_unlocked).await;
    }

    /// Waits until a node's ports are free. Its old runtime shuts down in the background and holds them until then.
    async fn wait_for_free_ports(&self, index: usize) {
        let addresses = self.nodes[index].addresses();
        let are_free = async || addresses.iter().all(|address| std::net::TcpListener::bind(address).is_ok());
        wait_until("the stopped node's ports to be released", are_free).await;
    }

    /// Restarts a killed node, retrying until its old tasks have released the data directory. Panics with the node's
    /// error if it does not unseal.
    pub(crate) async fn start_after_kill(&mut self, index: usize) {
        let started = Instant::now();
        // Otherwise the killed node's leftover tasks could respond in place of the new node.
        wait_until("the killed node's socket to close", || async { !self.is_listening(index).await }).await;
        // A node unseals before it binds its ports. If a port were still in use, the node would exit after it had been
        // seen unsealed.
        self.wait_for_free_ports(index).await;
        loop {
            self.nodes[index].start(None);
            let unsealed = loop {
                let running = self.nodes[index].running.as_ref().expect("node should have been started");
                if running.1.is_finished() {
                    break false;
                }
                if self.is_listening(index).await && !self.is_sealed(index).await {
                    break true;
                }
                assert!(started.elapsed() < WAIT_TIMEOUT, "killed node did not unseal after restart");
                tokio::time::sleep(Duration::from_millis(20)).await;
            };
            if unsealed {
                return;
            }
            let (_, task) = self.nodes[index].running.take().expect("node should have been started");
            let error = task.await.expect("should finish").expect_err("fails").to_string();
            assert!(error.contains("in use"), "killed node failed to restart: {error}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    pub(crate) async fn is_sealed(&self, index: usize) -> bool {
        let status = self.local_seal_client(index).await.unary(wire::SealServiceGetStatusRequest {}).await;
        status.is_ok_and(|status| status.get_ref().sealed)
    }

    /// Waits until a node is reachable, unsealed and has applied every entry that another node had applied before.
    pub(crate) async fn wait_caught_up(&self, index: usize) {
        let client = self.client().await;
        let target = std::sync::OnceLock::new();
        wait_until("the node to catch up", || async {
            let running = self.nodes[index].running.as_ref();
            assert!(running.is_some_and(|(_, task)| !task.is_finished()), "node {} has exited", index + 1);
            let Ok(status) = client.cluster().status(wire::GetStatusRequest {}).await else { return false };
            let node = status.nodes.iter().find(|node| node.node == index as u64 + 1);
            let Some(node) = node.filter(|node| node.reachable && !node.sealed) else { return false };
            Some(node.applied_index) >= *target.get_or_init(|| status.nodes.iter().map(|node| node.applied_index).max())
        })
        .await;
    }

    /// Stops all nodes and deletes their directories, except for files that a leftover thread creates meanwhile.
    pub(crate) async fn stop_all(mut self) {
        // The first node is usually the leader. If it stops last, no leadership transfer is needed.
        for index in (0..self.nodes.len()).rev() {
            if self.nodes[index].running.is_some() {
                self.stop(index).await;
            }
        }
    }
}

async fn create_join_token(client: &Client) -> String {
    let request = wire::CreateJoinTokenRequest { kind: wire::JoinTokenKind::Node.into(), ..Default::default() };
    client.cluster().create_join_token(request).await.expect("create join token").token
}

/// Polls `condition` until it is true. Panics with `description` after [`WAIT_TIMEOUT`].
pub(crate) async fn wait_until<F: Future<Output = bool>>(description: &str, mut condition: impl FnMut() -> F) {
    let started = Instant::now();
    while !condition().await {
        assert!(started.elapsed() < WAIT_TIMEOUT, "timed out waiting for {description}");
        // A long wait polls less often, because the polls compete with the nodes for the CPU.
        tokio::time::sleep((started.elapsed() / 10).clamp(Duration::from_millis(20), Duration::from_millis(200))).await;
    }
}

/// Like [`wait_until`], but polls at the given interval.
pub(crate) async fn wait_until_every<F: Future<Output = bool>>(
    interval: Duration,
    description: &str,
    mut condition: impl FnMut() -> F,
) {
    let started = Instant::now();
    while !condition().await {
        assert!(started.elapsed() < WAIT_TIMEOUT, "timed out waiting for {description}");
        tokio::time::sleep(interval).await;
    }
}

/// Returns the size of a test that repeats random or timed steps: `long` if `LONG_TESTS` is set, as in `make nightly`.
pub(crate) fn short_or_long<T>(short: T, long: T) -> T {
    if std::env::var_os("LONG_TESTS").is_some() { long } else { short }
}

/// Reduces the result of a call to the reason why it failed.
pub(crate) fn reason<T>(result: Result<T, chancery_client::Error>) -> Result<(), Option<Reason>> {
    result.map(drop).map_err(|error| error.reason())
}

pub(crate) fn now() -> Time {
    let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("after 1970");
    Time(u64::try_from(since_epoch.as_millis()).expect("fits"))
}

/// Sets the waiting period of a key in the `default` namespace to zero, so that it is destroyed immediately on request.
pub(crate) async fn clear_waiting_period(client: &Client, key: &str) {
    let zero = Some(prost_types::Duration::default());
    let name = "namespaces/default".to_owned();
    let namespace = Some(wire::Namespace { name, min_waiting_period: zero, ..Default::default() });
    let update_mask = Some(prost_types::FieldMask { paths: vec!["min_waiting_period".to_owned()] });
    let update = wire::UpdateNamespaceRequest { namespace, update_mask, ..Default::default() };
    client.namespaces().update(update).await.expect("changes");
    let update_mask = Some(prost_types::FieldMask { paths: vec!["waiting_period".to_owned()] });
    let name = key.to_owned();
    let waiting_period = zero;
    let update = proto::kms::v1::UpdateKeyRequest { name, update_mask, waiting_period, ..Default::default() };
    client.keys().update(update).await.expect("changes");
}
