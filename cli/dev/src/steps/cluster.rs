//! Step 1: starts the nodes and the agent. The first run forms the cluster with `Init` and join tokens; later runs
//! restart it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use chancery_client::proto::ca::v1::ListAgentsRequest;
use chancery_client::proto::cluster::v1::{CreateJoinTokenRequest, InitRequest, JoinTokenKind};
use chancery_client::{Address, Error};
use proto::rpc::RpcChannel as _;
use transport::credentials::{CredentialsDir, Profile, Protection};
use transport::{private_file, tls};
use types::{ClusterId, SpkiHash};

use super::super::dev_cluster::{DevCluster, DevPrincipal};
use super::super::report::StepOutcome;
use super::super::status;
use super::super::step_error::StepError;
use super::super::wait::{PollResult, WAIT_TIMEOUT, poll_until};

const TRUST_DOMAIN: &str = "dev.chancery";
const OPERATOR: &str = "root";
/// ID of the development agent.
pub(crate) const AGENT: &str = "dev";
const PORTS_FREE_TIMEOUT: Duration = Duration::from_secs(4);

pub(crate) async fn run(cluster: &mut DevCluster) -> Result<StepOutcome, StepError> {
    wait_for_free_ports(cluster).await?;
    let is_new = CredentialsDir::create(cluster.layout.path(DevPrincipal::Operator.dir_name()))?.profile()?.is_none();
    if is_new {
        bootstrap(cluster).await?;
    } else {
        restart(cluster).await?;
    }
    let ready = status::wait_until(cluster, |status, nodes| status::not_ready_reason(status, nodes.len())).await?;
    enroll_agent(cluster).await?;
    let ports: Vec<_> = cluster.nodes.iter().map(|node| node.ports.api.port().to_string()).collect();
    let count = cluster.nodes.len();
    let ports = ports.join(" ");
    let nodes = if count == 1 { "1 node".to_owned() } else { format!("{count} nodes") };
    let suffix = if is_new { "" } else { " restarted" };
    Ok(StepOutcome::Passed(format!("{nodes}{suffix}, leader node-{}, api 127.0.0.1:{ports}", ready.leader)))
}

/// Checks that the saved ports are free, because a node would report a conflict only in its log. Waits briefly, since
/// the nodes of a killed run may still be finishing their last requests.
async fn wait_for_free_ports(cluster: &DevCluster) -> Result<(), StepError> {
    poll_until(PORTS_FREE_TIMEOUT, async || {
        let in_use = cluster.nodes.iter().find_map(|node| Some((node.ports.first_in_use()?, &node.name)));
        Ok(in_use.map_or(PollResult::Ready(()), |(in_use, name)| {
            PollResult::Pending(format!(
                "address {in_use} of {name} is in use, and a node's ports cannot change: stop the process that listens \
                 there, or use another --data-dir"
            ))
        }))
    })
    .await
}

/// Forms a new cluster: initializes the first node, then joins each other node with a join token.
async fn bootstrap(cluster: &mut DevCluster) -> Result<(), StepError> {
    cluster.start_node(0, None)?;
    let socket = cluster.layout.path("node-1").join("admin.sock");
    let profile = init(cluster, &socket).await?;
    let admin = CredentialsDir::open(cluster.layout.path(DevPrincipal::Operator.dir_name()))?;
    admin.write_profile(&profile)?;
    let address = cluster.first_node_address()?;
    reconnect(cluster, &[address]).await?;
    status::wait_until(cluster, |status, _| status::not_ready_reason(status, 1)).await?;
    for index in 1..cluster.nodes.len() {
        join(cluster, index).await?;
    }
    cluster.connect(cluster.endpoints()?).await
}

/// Initializes the cluster. The operator's key is generated locally, and only its public key is sent.
async fn init(cluster: &mut DevCluster, socket: &Path) -> Result<Profile, StepError> {
    let dir = CredentialsDir::open(cluster.layout.path(DevPrincipal::Operator.dir_name()))?;
    let signer = if dir.has_key() {
        dir.read_key(&|| Err("`chancery dev` does not support encrypted keys".to_owned()))?
    } else {
        dir.create_key(&Protection::DangerousUnencrypted)?
    };
    let channel = poll_until(WAIT_TIMEOUT, async || {
        cluster.check_running()?;
        Ok(match tls::unix_channel(socket).await {
            Ok(channel) => PollResult::Ready(channel),
            Err(error) => PollResult::Pending(format!("cannot connect to `{}`: {error}", socket.display())),
        })
    })
    .await?;
    let request = InitRequest {
        trust_domain: TRUST_DOMAIN.to_owned(),
        operator_name: OPERATOR.to_owned(),
        operator_spki: signer.spki_der(),
        ..Default::default()
    };
    let response = channel.unary(request).await;
    let response = response.map_err(|status| Error::from_status(&status))?.into_inner();
    let malformed = || StepError::new("the `Init` response is malformed");
    Ok(Profile {
        name: response.operator,
        cluster_id: ClusterId::from_hex(&response.cluster_id).ok_or_else(malformed)?,
        cluster_key_hash: SpkiHash::from_hex(&response.cluster_key_hash).ok_or_else(malformed)?,
        endpoints: cluster.endpoints()?,
    })
}

/// Starts a node with a join token and waits until it has joined. Nodes join one at a time, so that each node's ID
/// matches its directory name.
async fn join(cluster: &mut DevCluster, index: usize) -> Result<(), StepError> {
    let file = write_join_token(cluster, JoinTokenKind::Node, "").await?;
    cluster.start_node(index, Some(file.clone()))?;
    status::wait_until(cluster, |status, nodes| {
        let node = nodes.get(index).and_then(|node| status::find_node(status, node));
        node.is_none().then(|| format!("node-{} has not joined", index + 1))
    })
    .await?;
    std::fs::remove_file(&file).map_err(StepError::io(&file))
}

/// Restarts the cluster of an earlier run, and joins any nodes that had not joined when that run stopped.
async fn restart(cluster: &mut DevCluster) -> Result<(), StepError> {
    let (joined, unjoined): (Vec<_>, Vec<_>) = (0..cluster.nodes.len()).partition(|index| has_joined(cluster, *index));
    for &index in &joined {
        cluster.start_node(index, None)?;
    }
    let endpoints = joined.into_iter().filter_map(|index| cluster.nodes.get(index)).map(|node| node.api_address());
    let endpoints = endpoints.collect::<Result<Vec<Address>, StepError>>()?;
    reconnect(cluster, &endpoints).await?;
    for index in unjoined {
        // Only a leader can admit a node.
        status::wait_until(cluster, |status, _| (status.leader == 0).then(|| "there is no leader".to_owned())).await?;
        join(cluster, index).await?;
    }
    cluster.connect(cluster.endpoints()?).await
}

/// Connects to the nodes, retrying while they unseal.
async fn reconnect(cluster: &mut DevCluster, endpoints: &[Address]) -> Result<(), StepError> {
    poll_until(WAIT_TIMEOUT, async || {
        cluster.check_running()?;
        let connected = cluster.connect(endpoints.to_vec()).await;
        Ok(connected.map_or_else(|error| PollResult::Pending(error.to_string()), PollResult::Ready))
    })
    .await
}

fn has_joined(cluster: &DevCluster, index: usize) -> bool {
    cluster.nodes.get(index).is_some_and(|node| cluster.layout.path(&node.name).join("node.json").exists())
}

/// Starts the agent and waits until it is enrolled.
///
/// Before enrolling the agent, this waits for every node's CA to become active. Until an agent is enrolled, no SVID
/// exists, so a new CA becomes active immediately. After that, a new CA must wait for its root certificate to propagate
/// (ADR 0004).
async fn enroll_agent(cluster: &mut DevCluster) -> Result<(), StepError> {
    let is_enrolled = CredentialsDir::create(cluster.layout.path(DevPrincipal::Agent.dir_name()))?.profile()?.is_some();
    let file = if is_enrolled {
        None
    } else {
        status::wait_until(cluster, |status, _| status::inactive_authority(status)).await?;
        Some(write_join_token(cluster, JoinTokenKind::Agent, AGENT).await?)
    };
    cluster.start_agent(file.clone())?;
    let name = format!("agents/{AGENT}");
    poll_until(WAIT_TIMEOUT, async || {
        cluster.check_running()?;
        let agents = cluster.client()?.agents().list(ListAgentsRequest::default()).await?.agents;
        let is_listed = agents.iter().any(|agent| agent.name == name && !agent.revoked);
        let is_ready = is_listed && cluster.agent_socket().exists();
        Ok(if is_ready { PollResult::Ready(()) } else { PollResult::Pending(format!("{name} has not enrolled")) })
    })
    .await?;
    file.map_or(Ok(()), |file| std::fs::remove_file(&file).map_err(StepError::io(&file)))
}

/// Creates a one-time join token and writes it to a file of mode 0600, so that it never appears in process arguments.
async fn write_join_token(cluster: &DevCluster, kind: JoinTokenKind, agent: &str) -> Result<PathBuf, StepError> {
    let request = CreateJoinTokenRequest { kind: kind.into(), agent_id: agent.to_owned(), ..Default::default() };
    let join_token = cluster.client()?.cluster().create_join_token(request).await?.token;
    let file = cluster.layout.path("join.token");
    private_file::write(&file, join_token.as_bytes())?;
    Ok(file)
}
