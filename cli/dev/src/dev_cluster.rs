//! The running development cluster: its directory, its processes, and clients for the operator and the agent.

use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use chancery_client::proto::ca::v1::GetApiTlsRequest;
use chancery_client::{Address, Client, Config, SpkiHash};
use cli_common::input::values;
use transport::credentials::{CredentialsDir, Profile};
use transport::private_file;
use transport::tls::Identity;

use crate::layout::{Layout, NODE_CONFIG_FILE, SavedState};
use crate::ports::{Ports, unsaved_addresses};
use crate::process::Process;
use crate::sample::Sample;
use crate::step_error::StepError;
use crate::wait::WAIT_TIMEOUT;

/// The namespace that the tour and its workloads use.
pub(crate) const PARENT: &str = "namespaces/default";

/// A development cluster and the state that the tour's steps share.
#[derive(Debug)]
pub(crate) struct DevCluster {
    pub(crate) layout: Layout,
    pub(crate) saved_state: SavedState,
    pub(crate) nodes: Vec<Node>,
    pub(crate) agent: Option<Process>,
    /// The workloads that run after the tour. The cluster keeps running if they exit.
    pub(crate) traffic: Vec<Process>,
    /// The encrypted sample, once the `encrypt` step has run.
    pub(crate) sample: Option<Sample>,
    program: PathBuf,
    client: Option<Client>,
}

/// A node of the cluster. Its directory and ports stay the same when its process is killed and restarted.
#[derive(Debug)]
pub(crate) struct Node {
    /// A name such as `node-1`, also used for the node's directory and log file.
    pub(crate) name: String,
    pub(crate) ports: Ports,
    /// The loopback address that serves the console without TLS.
    console: SocketAddr,
    /// The address of the Vault-compatible API.
    vault: SocketAddr,
    /// The address of the AWS KMS API.
    aws: SocketAddr,
    pub(crate) process: Option<Process>,
}

/// Selects the credentials that a client uses.
#[derive(Clone, Copy, Debug)]
pub(crate) enum DevPrincipal {
    Operator,
    Agent,
}

impl DevCluster {
    /// Describes a cluster without starting it. Fails if there are no free ports for its listeners.
    pub(crate) fn new(layout: Layout, saved_state: SavedState, program: PathBuf) -> io::Result<Self> {
        let addresses = saved_state.ports.iter().copied().zip(unsaved_addresses(&saved_state.ports)?).enumerate();
        let nodes = addresses
            .map(|(n, (ports, [console, vault, aws]))| Node {
                name: format!("node-{}", n + 1),
                ports,
                console,
                vault,
                aws,
                process: None,
            })
            .collect();
        Ok(Self { layout, saved_state, nodes, agent: None, traffic: Vec::new(), sample: None, program, client: None })
    }

    /// Returns the path of the current executable, which every child process runs.
    pub(crate) fn program(&self) -> &PathBuf {
        &self.program
    }

    pub(crate) fn agent_socket(&self) -> PathBuf {
        self.layout.path("agent.sock")
    }

    /// Returns the operator's client.
    pub(crate) fn client(&self) -> Result<&Client, StepError> {
        self.client.as_ref().ok_or_else(|| StepError::new("not connected to a cluster"))
    }

    /// Returns the encrypted sample.
    pub(crate) fn sample(&self) -> Result<&Sample, StepError> {
        self.sample.as_ref().ok_or_else(|| StepError::new("the sample file has not been encrypted yet"))
    }

    /// Returns an operator client that uses only the given node.
    pub(crate) fn node_client(&self, node: &Node) -> Result<Client, StepError> {
        Ok(self.client()?.for_address(&node.api_address()?)?)
    }

    /// Returns a client for the first node, for reads that each node serves from its local state.
    pub(crate) fn first_node_client(&self) -> Result<Client, StepError> {
        let node = self.nodes.first().ok_or_else(|| StepError::new("the cluster has no nodes"))?;
        self.node_client(node)
    }

    /// Returns the API address of the first node.
    pub(crate) fn first_node_address(&self) -> Result<Address, StepError> {
        self.nodes.first().ok_or_else(|| StepError::new("the cluster has no nodes"))?.api_address()
    }

    /// Returns the URL of the first node's Vault-compatible API.
    pub(crate) fn vault_url(&self) -> Result<String, StepError> {
        let node = self.nodes.first().ok_or_else(|| StepError::new("the cluster has no nodes"))?;
        Ok(format!("https://{}", node.vault))
    }

    /// Returns the URL of the first node's AWS KMS API.
    pub(crate) fn aws_url(&self) -> Result<String, StepError> {
        let node = self.nodes.first().ok_or_else(|| StepError::new("the cluster has no nodes"))?;
        Ok(format!("https://{}", node.aws))
    }

    /// Returns the DER certificates of the roots that verify the nodes.
    pub(crate) async fn api_roots(&self) -> Result<Vec<Vec<u8>>, StepError> {
        let api_tls = self.client()?.authorities().get_api_tls(GetApiTlsRequest {}).await?;
        Ok(api_tls.active_root.into_iter().chain(api_tls.prepared_root).map(|root| root.certificate).collect())
    }

    /// Returns the hash of the key by which clients recognize the cluster.
    pub(crate) fn cluster_key_hash(&self) -> Result<SpkiHash, StepError> {
        let profile = CredentialsDir::open(self.layout.path(DevPrincipal::Operator.dir_name()))?.profile()?;
        profile.map(|profile| profile.cluster_key_hash).ok_or_else(|| StepError::new("the cluster is not initialized"))
    }

    /// Replaces the operator's client with one that uses these addresses.
    pub(crate) async fn connect(&mut self, endpoints: Vec<Address>) -> Result<(), StepError> {
        self.client = Some(self.connect_as(DevPrincipal::Operator, endpoints).await?.with_timeout(WAIT_TIMEOUT));
        Ok(())
    }

    /// Creates a separate client that tries these addresses in order. Its calls have the SDK's default timeout.
    pub(crate) async fn connect_as(
        &self,
        principal: DevPrincipal,
        endpoints: Vec<Address>,
    ) -> Result<Client, StepError> {
        let dir = CredentialsDir::open(self.layout.path(principal.dir_name()))?;
        let not_enrolled =
            || StepError::new(format!("`{}` does not contain enrolled credentials", dir.path().display()));
        let profile: Profile = dir.profile()?.ok_or_else(not_enrolled)?;
        let signer = dir.read_key(&|| Err("`chancery dev` does not support encrypted keys".to_owned()))?;
        let identity = Identity::self_signed(&signer, &profile.name, values::now())?;
        let config = Config {
            // Only the agent itself may write the agent's trust cache.
            trust_cache: matches!(principal, DevPrincipal::Operator).then(|| dir.trust_cache()),
            ..Config::new(endpoints, identity, profile.cluster_key_hash)
        };
        let default_timeout = config.timeout;
        let client = Client::connect(Config { timeout: WAIT_TIMEOUT, ..config }).await?;
        Ok(client.with_timeout(default_timeout))
    }

    /// Returns the API addresses of all nodes.
    pub(crate) fn endpoints(&self) -> Result<Vec<Address>, StepError> {
        self.nodes.iter().map(Node::api_address).collect()
    }

    /// Starts a node. A node that has not joined the cluster yet needs a join token.
    pub(crate) fn start_node(&mut self, index: usize, join_token_file: Option<PathBuf>) -> Result<(), StepError> {
        let layout = &self.layout;
        let program = &self.program;
        // All nodes share one issuer URL, which points relying parties to the first node.
        let issuer = format!("https://localhost:{}", self.nodes.first().map_or(0, |first| first.ports.web.port()));
        let node =
            self.nodes.get_mut(index).ok_or_else(|| StepError::new(format!("node {} does not exist", index + 1)))?;
        let mut arguments: Vec<OsString> = vec![
            "server".into(),
            "--config".into(),
            layout.path(NODE_CONFIG_FILE).into(),
            "--seal".into(),
            "file".into(),
            "--until-stdin-closes".into(),
            "--data-dir".into(),
            layout.path(&node.name).into(),
            "--api-listen".into(),
            node.ports.api.to_string().into(),
            "--peer-listen".into(),
            node.ports.peer.to_string().into(),
            "--health-listen".into(),
            node.ports.health.to_string().into(),
            "--console-listen".into(),
            node.console.to_string().into(),
            "--vault-listen".into(),
            node.vault.to_string().into(),
            "--aws-listen".into(),
            node.aws.to_string().into(),
            "--web-listen".into(),
            node.ports.web.to_string().into(),
            "--web-issuer".into(),
            issuer.into(),
        ];
        if let Some(file) = join_token_file {
            arguments.extend(["--join".into(), file.into()]);
        }
        let log = layout.path("logs").join(format!("{}.log", node.name));
        node.process = Some(Process::start(&node.name, program, &arguments, &log)?);
        Ok(())
    }

    /// Starts the agent. An agent that is not enrolled yet needs a join token.
    pub(crate) fn start_agent(&mut self, join_token_file: Option<PathBuf>) -> Result<(), StepError> {
        let endpoints: Vec<_> = self.nodes.iter().map(|node| node.ports.api.to_string()).collect();
        let config = self.layout.path("agent.toml");
        private_file::write(&config, b"[mesh]\nenabled = true\n")?;
        let mut arguments: Vec<OsString> = vec![
            "agent".into(),
            "run".into(),
            "--config".into(),
            config.into(),
            "--until-stdin-closes".into(),
            "--data-dir".into(),
            self.layout.path(DevPrincipal::Agent.dir_name()).into(),
            "--socket".into(),
            self.agent_socket().into(),
            "--addr".into(),
            endpoints.join(",").into(),
        ];
        if let Some(file) = join_token_file {
            arguments.extend(["--join".into(), file.into()]);
        }
        let log = self.layout.path("logs").join("agent.log");
        self.agent = Some(Process::start("agent", &self.program, &arguments, &log)?);
        Ok(())
    }

    /// Fails if any child process has exited unexpectedly.
    pub(crate) fn check_running(&mut self) -> Result<(), StepError> {
        let nodes = self.nodes.iter_mut().filter_map(|node| node.process.as_mut());
        nodes.chain(self.agent.as_mut()).try_for_each(Process::check_running)
    }

    /// Stops every process. The workloads depend on the agent and the agent on the nodes, so they stop in that order.
    pub(crate) async fn stop(&mut self) {
        futures::future::join_all(self.traffic.drain(..).map(Process::stop)).await;
        if let Some(agent) = self.agent.take() {
            agent.stop().await;
        }
        let nodes = self.nodes.iter_mut().filter_map(|node| node.process.take());
        futures::future::join_all(nodes.map(Process::stop)).await;
    }
}

impl Node {
    /// Returns the node's API address.
    pub(crate) fn api_address(&self) -> Result<Address, StepError> {
        Ok(Address::parse(&self.ports.api.to_string())?)
    }
}

impl DevPrincipal {
    pub(crate) fn dir_name(self) -> &'static str {
        match self {
            Self::Operator => "admin",
            Self::Agent => "agent",
        }
    }
}
