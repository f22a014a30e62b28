//! A cluster of real nodes, one process each, bootstrapped through the public API.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use chancery_client::tls::{Connector, Identity, PinSet, PinnedServerVerifier, channel, client_config, unix_channel};
use chancery_client::{Address, Client, Config};
use crypto::sign::P256Signer;
use proto::ca::v1::{DeleteEntryRequest, IssueX509SvidRequest, RedeemTokenRequest};
use proto::cluster::v1 as wire;
use proto::rpc::RpcChannel as _;
use tonic::transport::Channel;
use types::{SpkiHash, Time, limits};

use crate::BoxError;
use crate::child::Child;
use crate::usage::Usage;

/// The namespace in which the benchmarks run.
pub(crate) const NAMESPACE: &str = "namespaces/default";
/// Name of the key that the benchmarks use.
pub(crate) const KEY: &str = "namespaces/default/keys/bench";
/// The cluster's trust domain.
pub(crate) const TRUST_DOMAIN: &str = "bench.chancery";

/// A running cluster and the operator that bootstrapped it.
pub(crate) struct Cluster {
    /// The first node bootstrapped the cluster and remains the leader, because nothing triggers an election.
    nodes: Vec<tokio::sync::Mutex<Child>>,
    /// The operator's TLS credentials.
    pub(crate) operator: Identity,
    /// A client that connects to the first node only.
    pub(crate) client: Client,
    address: Address,
    key_hash: SpkiHash,
}

impl Cluster {
    /// Bootstraps a cluster of `size` voters, with their data directories under `base_dir`.
    pub(crate) async fn bootstrap(base_dir: &Path, size: usize) -> Result<Self, BoxError> {
        Self::with_learners(base_dir, size, 0).await
    }

    /// Like [`Cluster::bootstrap`], and adds learners after the voters.
    pub(crate) async fn with_learners(base_dir: &Path, voters: usize, learners: usize) -> Result<Self, BoxError> {
        let node_dir = |n: usize| base_dir.join(format!("node-{n}"));
        std::fs::create_dir_all(base_dir)?;
        let first_node = Child::start([Path::new("node"), &node_dir(1)])?;
        let (operator, client, address, key_hash) = initialize(&node_dir(1)).await?;
        let mut nodes = vec![tokio::sync::Mutex::new(first_node)];
        for n in 2..=voters + learners {
            let request = wire::CreateJoinTokenRequest { kind: wire::JoinTokenKind::Node.into(), ..Default::default() };
            let token = client.cluster().create_join_token(request).await?.token;
            let role = Path::new(if n > voters { "--learner" } else { "--join" });
            let mut node = Child::start([Path::new("node"), &node_dir(n), role])?;
            node.write_line(&token).await?;
            nodes.push(tokio::sync::Mutex::new(node));
        }
        wait_until("all nodes to become voters", async || count_voters(&client).await == voters).await?;
        let has_joined = |status: wire::ClusterStatus| status.nodes.len() == voters + learners;
        let all_joined = async || client.cluster().status(wire::GetStatusRequest {}).await.is_ok_and(has_joined);
        wait_until("all learners to join", all_joined).await?;
        // The durable write benchmark creates more keys than the default quotas allow.
        let (max_keys, max_memory_mib) = (u32::try_from(limits::KEYS_MAX).ok(), Some(limits::CLUSTER_LIMIT_MAX));
        client.cluster().set_limits(wire::SetLimitsRequest { max_memory_mib, ..Default::default() }).await?;
        let namespace = wire::Namespace { name: NAMESPACE.into(), max_keys, max_memory_mib, ..Default::default() };
        let paths = vec!["max_keys".to_owned(), "max_memory_mib".to_owned()];
        let update_mask = Some(prost_types::FieldMask { paths });
        let request = wire::UpdateNamespaceRequest { namespace: Some(namespace), update_mask, ..Default::default() };
        client.namespaces().update(request).await?;
        Ok(Self { nodes, operator, client, address, key_hash })
    }

    /// Returns a raw channel to the first node. Like the baseline's channel, it has none of the client's failover or
    /// retries.
    pub(crate) fn channel(&self) -> Result<Channel, BoxError> {
        self.channel_factory()()
    }

    /// Returns a closure that creates a raw channel on the thread that calls it.
    pub(crate) fn channel_factory(&self) -> impl FnOnce() -> Result<Channel, BoxError> + Send + 'static {
        let (operator, address) = (self.operator.clone(), self.address.clone());
        let pins: Vec<_> = self.client.trust_document().pins().collect();
        move || pinned_channel(&operator, address, pins.into_iter())
    }

    /// Returns a raw channel that authenticates with the SVID of a workload that has the `key-user` role.
    ///
    /// The workload's entry is deleted after issuance, so that agents started later do not serve it.
    pub(crate) async fn workload_channel(&self, name: &str) -> Result<Channel, BoxError> {
        create_entry(self, name, "unix:uid:1999998").await?;
        let ((agent, _), key) = (self.enroll_agent(name).await?, P256Signer::generate());
        let (entry, csr) = (format!("{NAMESPACE}/entries/{name}"), ca::certificate_request(&key)?);
        let svid =
            agent.svids().issue_x509(IssueX509SvidRequest { entry: entry.clone(), csr, ..Default::default() }).await?;
        self.client.entries().delete(DeleteEntryRequest { name: entry, ..Default::default() }).await?;
        let binding = Some(wire::Binding {
            principal: svid.spiffe_id,
            role: "key-user".into(),
            scope: NAMESPACE.into(),
            expire_time: None,
            budget: None,
        });
        self.client.operators().grant_role(wire::GrantRoleRequest { binding, ..Default::default() }).await?;
        let identity = Identity::from_chain(key.to_pkcs8().expose(), svid.chain)?;
        pinned_channel(&identity, self.address.clone(), self.client.trust_document().pins())
    }

    /// Creates a join token for an agent that serves the default namespace.
    pub(crate) async fn create_agent_token(&self, name: &str) -> Result<String, BoxError> {
        let request = wire::CreateJoinTokenRequest {
            kind: wire::JoinTokenKind::Agent.into(),
            agent_id: name.to_owned(),
            ..Default::default()
        };
        Ok(self.client.cluster().create_join_token(request).await?.token)
    }

    /// Enrolls an agent and returns its client and a raw channel to the first node.
    pub(crate) async fn enroll_agent(&self, name: &str) -> Result<(Client, Channel), BoxError> {
        let (client, channel_factory) = self.enroll_agent_with_factory(name).await?;
        Ok((client, channel_factory()?))
    }

    /// Enrolls an agent and returns its client and a closure that creates its raw channel on the calling thread.
    pub(crate) async fn enroll_agent_with_factory(
        &self,
        name: &str,
    ) -> Result<(Client, impl FnOnce() -> Result<Channel, BoxError> + Send + 'static), BoxError> {
        let identity = Identity::self_signed(&P256Signer::generate(), &format!("agents/{name}"), now()?)?;
        let config = Config {
            endpoints: vec![self.address.clone()],
            identity: identity.clone(),
            cluster_key_hash: self.key_hash,
            trust_cache: None,
            timeout: Duration::from_secs(60),
        };
        let client = Client::connect(config).await?;
        let token = self.create_agent_token(name).await?;
        client.agents().redeem_token(RedeemTokenRequest { token, ..Default::default() }).await?;
        let (address, pins) = (self.address.clone(), self.client.trust_document().pins().collect::<Vec<_>>());
        Ok((client, move || pinned_channel(&identity, address, pins.into_iter())))
    }

    /// Returns the first node's resource usage so far.
    pub(crate) async fn usage(&self) -> Result<Usage, BoxError> {
        self.nodes.first().ok_or("the cluster has no nodes")?.lock().await.usage().await
    }

    /// Returns each node's resource usage so far.
    pub(crate) async fn usage_by_node(&self) -> Result<Vec<Usage>, BoxError> {
        futures::future::try_join_all(self.nodes.iter().map(async |node| node.lock().await.usage().await)).await
    }

    /// Stops all nodes. The leader stops last, to avoid an election.
    pub(crate) async fn stop(self) -> Result<(), BoxError> {
        for node in self.nodes.into_iter().rev() {
            node.into_inner().stop().await?;
        }
        Ok(())
    }
}

/// Initializes a cluster on the starting node in `data_dir`. Returns the admin's credentials and client, the node's
/// address and the cluster key hash.
pub(crate) async fn initialize(data_dir: &Path) -> Result<(Identity, Client, Address, SpkiHash), BoxError> {
    let signer = P256Signer::generate();
    let operator = Identity::self_signed(&signer, "operators/bench", now()?)?;
    let socket = data_dir.join("admin.sock");
    wait_until("the admin socket", async || unix_channel(&socket).await.is_ok()).await?;
    let admin = unix_channel(&socket).await?;
    let init =
        wire::InitRequest { trust_domain: TRUST_DOMAIN.into(), operator_spki: signer.spki_der(), ..Default::default() };
    let key_hash = admin.unary(init).await?.into_inner().cluster_key_hash;
    let key_hash = SpkiHash::from_hex(&key_hash).ok_or("invalid cluster key hash")?;
    let address = api_address(data_dir)?;
    let config = Config {
        endpoints: vec![address.clone()],
        identity: operator.clone(),
        cluster_key_hash: key_hash,
        trust_cache: None,
        timeout: Duration::from_secs(20),
    };
    let client = Client::connect(config).await?;
    Ok((operator, client, address, key_hash))
}

/// Creates a raw channel to a server whose key is one of `pins`.
pub(crate) fn pinned_channel(
    identity: &Identity,
    address: Address,
    pins: impl Iterator<Item = SpkiHash>,
) -> Result<Channel, BoxError> {
    let tls = client_config(identity, PinnedServerVerifier::new(PinSet::new(pins)))?;
    Ok(channel(Connector::new(address, tls.into()))?)
}

/// Creates an entry that any agent can serve.
pub(crate) async fn create_entry(cluster: &Cluster, name: &str, selector: &str) -> Result<(), BoxError> {
    let entry = proto::ca::v1::Entry {
        path: format!("/ns/default/{name}"),
        parent_agent: "agents/-".to_owned(),
        selectors: vec![selector.to_owned()],
        ..Default::default()
    };
    let (parent, entry_id) = (NAMESPACE.to_owned(), name.to_owned());
    let request = proto::ca::v1::CreateEntryRequest { parent, entry_id, entry: Some(entry), ..Default::default() };
    Ok(cluster.client.entries().create(request).await.map(drop)?)
}

/// Returns the current system time.
pub(crate) fn now() -> Result<Time, BoxError> {
    Ok(Time(u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())?))
}

/// Returns the number of reachable voters.
pub(crate) async fn count_voters(client: &Client) -> usize {
    let Ok(status) = client.cluster().status(wire::GetStatusRequest {}).await else { return 0 };
    let is_voter = |node: &&wire::NodeStatus| {
        node.reachable && matches!(node.role(), wire::NodeRole::Leader | wire::NodeRole::Follower)
    };
    status.nodes.iter().filter(is_voter).count()
}

fn api_address(data_dir: &Path) -> Result<Address, BoxError> {
    let file: PathBuf = data_dir.join("addresses.json");
    let addresses: serde_json::Value = serde_json::from_slice(&std::fs::read(file)?)?;
    let api = addresses.get("api").and_then(serde_json::Value::as_str).ok_or("addresses.json has no API address")?;
    Ok(Address::parse(api)?)
}

/// Polls `condition` until it is true, for at most 30 seconds.
pub(crate) async fn wait_until(description: &str, condition: impl AsyncFn() -> bool) -> Result<(), BoxError> {
    let started = Instant::now();
    while !condition().await {
        if started.elapsed() > Duration::from_secs(30) {
            return Err(format!("timed out waiting for {description}").into());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}
