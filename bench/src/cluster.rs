//! A cluster of real nodes, each a process of its own, formed through the public calls.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use chancery_client::tls::{Connector, Identity, PinSet, PinnedServers, channel, client_config, unix_channel};
use chancery_client::{Address, Client, Config};
use crypto::sign::P256Signer;
use proto::ca::v1::{DeleteEntryRequest, IssueX509SvidRequest, RedeemAgentTokenRequest};
use proto::cluster::v1 as wire;
use proto::cluster::v1::cluster_service_client::ClusterServiceClient;
use tonic::transport::Channel;
use types::{SpkiHash, Time, limits};

use crate::Fault;
use crate::child::Child;
use crate::usage::Usage;

/// Where everything is measured.
pub(crate) const NAMESPACE: &str = "namespaces/default";
/// Where its SPIFFE IDs are.
pub(crate) const TRUST_DOMAIN: &str = "bench.chancery";

/// A running cluster and the operator that formed it.
pub(crate) struct Cluster {
    /// The first is the leader: it formed the cluster, and nobody disturbs it.
    nodes: Vec<tokio::sync::Mutex<Child>>,
    /// Who calls.
    pub(crate) operator: Identity,
    /// The first node only.
    pub(crate) client: Client,
    address: Address,
    key_hash: SpkiHash,
}

impl Cluster {
    /// Forms a cluster of that many voters under `folder`.
    pub(crate) async fn form(folder: &Path, size: usize) -> Result<Self, Fault> {
        let signer = P256Signer::generate();
        let operator = Identity::self_signed(&signer, "operators/bench", now()?)?;
        let dir = |n: usize| folder.join(format!("node-{n}"));
        std::fs::create_dir_all(folder)?;
        let first = Child::start([Path::new("node"), &dir(1)])?;
        let socket = dir(1).join("admin.sock");
        until("the admin socket", async || unix_channel(&socket).await.is_ok()).await?;
        let mut admin = ClusterServiceClient::new(unix_channel(&socket).await?);
        let init = wire::InitRequest {
            trust_domain: TRUST_DOMAIN.into(),
            operator_spki: signer.spki_der(),
            ..Default::default()
        };
        let key_hash = admin.init(init).await?.into_inner().cluster_key_hash;
        let key_hash = SpkiHash::from_hex(&key_hash).ok_or("not the hash of a key")?;
        let address = api_address(&dir(1))?;
        let config = Config {
            endpoints: vec![address.clone()],
            identity: operator.clone(),
            cluster_key_hash: key_hash,
            trust_cache: None,
            deadline: Duration::from_secs(20),
        };
        let client = Client::connect(config).await?;
        let mut nodes = vec![tokio::sync::Mutex::new(first)];
        for n in 2..=size {
            let request = wire::CreateJoinTokenRequest { kind: wire::JoinTokenKind::Node.into(), ..Default::default() };
            let token = client.cluster().create_join_token(request).await?.token;
            let mut node = Child::start([Path::new("node"), &dir(n), Path::new("--join")])?;
            node.say(&token).await?;
            nodes.push(tokio::sync::Mutex::new(node));
        }
        until("every node to vote", async || votes(&client).await == size).await?;
        // Durable writes make more keys than a namespace may have by itself.
        let max_keys = u32::try_from(limits::KEYS_MAX).ok();
        let namespace = wire::Namespace { name: NAMESPACE.into(), max_keys, ..Default::default() };
        let update_mask = Some(prost_types::FieldMask { paths: vec!["max_keys".to_owned()] });
        let request = wire::UpdateNamespaceRequest { namespace: Some(namespace), update_mask, ..Default::default() };
        client.namespaces().update(request).await?;
        Ok(Self { nodes, operator, client, address, key_hash })
    }

    /// A bare channel to the first node, without the client's fail-over and retries: as the peer is called.
    pub(crate) fn channel(&self) -> Result<Channel, Fault> {
        self.dial()()
    }

    /// Makes one on the thread that it is called on.
    pub(crate) fn dial(&self) -> impl FnOnce() -> Result<Channel, Fault> + Send + 'static {
        let (operator, address) = (self.operator.clone(), self.address.clone());
        let pins: Vec<_> = self.client.trust().pins().collect();
        move || pinned_channel(&operator, address, pins.into_iter())
    }

    /// The bare channel of a workload that may use keys and shows its SVID. Its entry is gone again, for no later agent to serve.
    pub(crate) async fn workload(&self, name: &str) -> Result<Channel, Fault> {
        crate::identities::register(self, name, "unix:uid:1999998").await?;
        let ((agent, _), key) = (self.agent(name).await?, P256Signer::generate());
        let (entry, csr) = (format!("{NAMESPACE}/entries/{name}"), ca::certificate_request(&key)?);
        let svid =
            agent.svids().issue_x509(IssueX509SvidRequest { entry: entry.clone(), csr, ..Default::default() }).await?;
        self.client.entries().delete(DeleteEntryRequest { name: entry, ..Default::default() }).await?;
        let binding =
            Some(wire::Binding { principal: svid.spiffe_id, role: "key-user".into(), scope: NAMESPACE.into() });
        self.client.operators().grant_role(wire::GrantRoleRequest { binding, ..Default::default() }).await?;
        let identity = Identity::of_chain(key.to_pkcs8().expose(), svid.chain)?;
        pinned_channel(&identity, self.address.clone(), self.client.trust().pins())
    }

    /// A join token for an agent that delivers the identities of the default namespace.
    pub(crate) async fn agent_token(&self, name: &str) -> Result<String, Fault> {
        let request = wire::CreateJoinTokenRequest {
            kind: wire::JoinTokenKind::Agent.into(),
            agent_id: name.to_owned(),
            ..Default::default()
        };
        Ok(self.client.cluster().create_join_token(request).await?.token)
    }

    /// Such an agent, and its bare channel to the first node.
    pub(crate) async fn agent(&self, name: &str) -> Result<(Client, Channel), Fault> {
        let (client, dial) = self.agent_to_dial(name).await?;
        Ok((client, dial()?))
    }

    /// Such an agent, and what makes its bare channel on the thread that it is called on.
    pub(crate) async fn agent_to_dial(
        &self,
        name: &str,
    ) -> Result<(Client, impl FnOnce() -> Result<Channel, Fault> + Send + 'static), Fault> {
        let identity = Identity::self_signed(&P256Signer::generate(), &format!("agents/{name}"), now()?)?;
        let config = Config {
            endpoints: vec![self.address.clone()],
            identity: identity.clone(),
            cluster_key_hash: self.key_hash,
            trust_cache: None,
            deadline: Duration::from_secs(60),
        };
        let client = Client::connect(config).await?;
        let token = self.agent_token(name).await?;
        client.agents().redeem_token(RedeemAgentTokenRequest { token, ..Default::default() }).await?;
        let (address, pins) = (self.address.clone(), self.client.trust().pins().collect::<Vec<_>>());
        Ok((client, move || pinned_channel(&identity, address, pins.into_iter())))
    }

    /// What the first node has used so far.
    pub(crate) async fn usage(&self) -> Result<Usage, Fault> {
        self.nodes.first().ok_or("no node")?.lock().await.usage().await
    }

    /// Ends all nodes; the leader last, so that nobody elects another.
    pub(crate) async fn stop(self) -> Result<(), Fault> {
        for node in self.nodes.into_iter().rev() {
            node.into_inner().stop().await?;
        }
        Ok(())
    }
}

/// A bare channel to a server of one of those keys.
pub(crate) fn pinned_channel(
    identity: &Identity,
    address: Address,
    pins: impl Iterator<Item = SpkiHash>,
) -> Result<Channel, Fault> {
    let tls = client_config(identity, PinnedServers::new(PinSet::new(pins)))?;
    Ok(channel(Connector::new(address, tls.into()))?)
}

/// This machine's clock.
pub(crate) fn now() -> Result<Time, Fault> {
    Ok(Time(u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())?))
}

async fn votes(client: &Client) -> usize {
    let Ok(status) = client.cluster().status(wire::GetStatusRequest {}).await else { return 0 };
    let votes = |node: &&wire::NodeStatus| {
        node.reachable && matches!(node.role(), wire::NodeRole::Leader | wire::NodeRole::Follower)
    };
    status.nodes.iter().filter(votes).count()
}

fn api_address(data_dir: &Path) -> Result<Address, Fault> {
    let file: PathBuf = data_dir.join("addresses.json");
    let addresses: serde_json::Value = serde_json::from_slice(&std::fs::read(file)?)?;
    let api = addresses.get("api").and_then(serde_json::Value::as_str).ok_or("the node wrote no API address")?;
    Ok(Address::parse(api)?)
}

/// Waits for a condition.
pub(crate) async fn until(what: &str, holds: impl AsyncFn() -> bool) -> Result<(), Fault> {
    let started = Instant::now();
    while !holds().await {
        if started.elapsed() > Duration::from_secs(30) {
            return Err(format!("waited in vain for {what}").into());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}
