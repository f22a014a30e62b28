//! A cluster of real nodes, one process each, bootstrapped through the public API.

use std::path::Path;

use chancery_client::{Address, Client};
use crypto::sign::P256Signer;
use launcher::{Node, NodeConfig, WAIT_TIMEOUT, now};
use proto::ca::v1::{IssueX509SvidRequest, RedeemTokenRequest};
use proto::cluster::v1 as wire;
use state::limits;
use tokio_rustls::rustls::client::ResolvesClientCert;
use tonic::transport::Channel;
use transport::tls::{Connector, Identity, PinSet, PinnedServerVerifier, channel, client_config};
use types::SpkiHash;

use crate::BoxError;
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
    nodes: Vec<Node>,
    /// The operator's TLS credentials.
    pub(crate) operator: Identity,
    /// A client that connects to the first node only.
    pub(crate) client: Client,
    address: Address,
    launched: launcher::Cluster,
}

impl Cluster {
    /// Bootstraps a cluster of `size` voters, with their data directories under `base_dir`.
    pub(crate) async fn bootstrap(base_dir: &Path, size: usize) -> Result<Self, BoxError> {
        Self::with_learners(base_dir, size, 0).await
    }

    /// Like [`Cluster::bootstrap`], and adds learners after the voters.
    pub(crate) async fn with_learners(base_dir: &Path, voters: usize, learners: usize) -> Result<Self, BoxError> {
        Self::with_env(base_dir, voters, learners, &[]).await
    }

    /// Like [`Cluster::with_learners`], and gives every node the environment variables in `env`.
    pub(crate) async fn with_env(
        base_dir: &Path,
        voters: usize,
        learners: usize,
        env: &[(&str, &str)],
    ) -> Result<Self, BoxError> {
        let mut nodes = new_nodes(base_dir, voters + learners)?;
        for node in &mut nodes {
            env.iter().for_each(|(name, value)| node.config.set_env(name, *value));
        }
        let (voters, learners) = nodes.split_at_mut(voters);
        let launched = launcher::Cluster::form(voters, TRUST_DOMAIN).await?;
        for learner in learners {
            launched.join(learner, &["--learner"]).await?;
        }
        let client = launched.client.clone();
        // The durable write benchmark creates more keys than the default quotas allow.
        let max_keys = u32::try_from(limits::KEYS_MAX).ok();
        let max_memory_mib = Some(limits::CLUSTER_LIMIT_MAX);
        client.cluster().set_limits(wire::SetLimitsRequest { max_memory_mib, ..Default::default() }).await?;
        let namespace = wire::Namespace { name: NAMESPACE.into(), max_keys, max_memory_mib, ..Default::default() };
        let paths = vec!["max_keys".to_owned(), "max_memory_mib".to_owned()];
        let update_mask = Some(prost_types::FieldMask { paths });
        let request = wire::UpdateNamespaceRequest { namespace: Some(namespace), update_mask, ..Default::default() };
        client.namespaces().update(request).await?;
        let address = nodes.first().ok_or("the cluster has no nodes")?.api_address()?;
        Ok(Self { nodes, operator: launched.operator.clone(), client, address, launched })
    }

    /// Returns a raw channel to the first node. Like the baseline's channel, it has none of the client's failover or
    /// retries.
    pub(crate) fn channel(&self) -> Result<Channel, BoxError> {
        self.channel_factory()()
    }

    /// Returns a closure that creates a raw channel on the thread that calls it.
    pub(crate) fn channel_factory(&self) -> impl FnOnce() -> Result<Channel, BoxError> + Send + 'static {
        let operator = self.operator.clone();
        let address = self.address.clone();
        let pins: Vec<_> = self.client.trust_document().pins().collect();
        move || pinned_channel(&operator, address, pins.into_iter())
    }

    /// Returns a raw channel that authenticates with the SVID of a workload that has the `key-user` role.
    ///
    /// The workload's entry names its own agent, so that agents started later do not serve it.
    pub(crate) async fn workload_channel(&self, name: &str) -> Result<Channel, BoxError> {
        let (agent, _) = self.enroll_agent(name).await?;
        let key = P256Signer::generate();
        create_entry_on(self, &format!("agents/{name}"), name, "unix:uid:1999998").await?;
        let entry = format!("{NAMESPACE}/entries/{name}");
        let csr = ca::certificate_request(&key)?;
        let svid = agent.svids().issue_x509(IssueX509SvidRequest { entry, csr, ..Default::default() }).await?;
        let binding = Some(wire::Binding {
            principal: svid.spiffe_id,
            role: "key-user".into(),
            scope: NAMESPACE.into(),
            ..Default::default()
        });
        self.client.operators().grant_role(wire::GrantRoleRequest { binding, ..Default::default() }).await?;
        let identity = Identity::from_chain(key.to_pkcs8().expose(), svid.chain)?;
        pinned_channel(&identity, self.address.clone(), self.client.trust_document().pins())
    }

    /// Creates a join token for an agent that serves the default namespace.
    pub(crate) async fn create_agent_token(&self, name: &str) -> Result<String, BoxError> {
        launcher::create_join_token(&self.client, Some(name)).await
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
        let identity = Identity::self_signed(&P256Signer::generate(), &format!("agents/{name}"), now())?;
        let client = self.launched.connect(&identity, std::slice::from_ref(&self.address), WAIT_TIMEOUT).await?;
        let token = self.create_agent_token(name).await?;
        client.agents().redeem_token(RedeemTokenRequest { token, ..Default::default() }).await?;
        let address = self.address.clone();
        let pins = self.client.trust_document().pins().collect::<Vec<_>>();
        Ok((client, move || pinned_channel(&identity, address, pins.into_iter())))
    }

    /// Returns the hash of the cluster key.
    pub(crate) const fn key_hash(&self) -> SpkiHash {
        self.launched.key_hash
    }

    /// Returns the first node's resource usage so far.
    pub(crate) fn usage(&self) -> Result<Usage, BoxError> {
        Usage::of(self.nodes.first().ok_or("the cluster has no nodes")?.pid()?)
    }

    /// Returns each node's resource usage so far.
    pub(crate) fn usage_by_node(&self) -> Result<Vec<Usage>, BoxError> {
        self.nodes.iter().map(|node| Usage::of(node.pid()?)).collect()
    }

    /// Stops all nodes. The leader stops last, to avoid an election.
    pub(crate) fn stop(mut self) -> Result<(), BoxError> {
        self.nodes.iter_mut().rev().try_for_each(Node::stop)
    }
}

/// Returns `count` nodes that are not running yet, with their data directories under `base_dir`.
pub(crate) fn new_nodes(base_dir: &Path, count: usize) -> Result<Vec<Node>, BoxError> {
    std::fs::create_dir_all(base_dir)?;
    let node = |number| {
        let mut config = NodeConfig::new(launcher::find_program()?, base_dir.join(format!("node-{number}")))?;
        config.set_env("CHANCERY_LOG_LEVEL", "error");
        Ok(Node::new(config))
    };
    (1..=count).map(node).collect()
}

/// Creates a raw channel to a server whose key is one of `pins`.
pub(crate) fn pinned_channel(
    credentials: &(impl ResolvesClientCert + Clone + 'static),
    address: Address,
    pins: impl Iterator<Item = SpkiHash>,
) -> Result<Channel, BoxError> {
    let tls = client_config(credentials, PinnedServerVerifier::new(PinSet::new(pins)))?;
    Ok(channel(Connector::new(address, tls.into()))?)
}

/// Creates an entry that any agent can serve.
pub(crate) async fn create_entry(cluster: &Cluster, name: &str, selector: &str) -> Result<(), BoxError> {
    create_entry_on(cluster, "agents/-", name, selector).await
}

async fn create_entry_on(cluster: &Cluster, agent: &str, name: &str, selector: &str) -> Result<(), BoxError> {
    let entry = proto::ca::v1::Entry {
        path: format!("/ns/default/{name}"),
        parent_agent: agent.to_owned(),
        selectors: vec![selector.to_owned()],
        ..Default::default()
    };
    let parent = NAMESPACE.to_owned();
    let entry_id = name.to_owned();
    let request = proto::ca::v1::CreateEntryRequest { parent, entry_id, entry: Some(entry), ..Default::default() };
    Ok(cluster.client.entries().create(request).await.map(drop)?)
}
