//! `chancery kubernetes init`: makes the pods of a Helm release into one cluster, and lets the agents enroll.
//!
//! Each step first reads what exists, so the command can be repeated after any interruption. Nodes join as they do on
//! other hosts, with single-use tokens that an admin creates (ADR 0036).

use std::time::Duration;

use chancery_client::proto::ca::v1::attestor::TrustSource;
use chancery_client::proto::ca::v1::{Attestor, KubernetesTokens, ListAttestorsRequest, SetAttestorRequest};
use chancery_client::proto::cluster::v1::{
    CreateJoinTokenRequest, GetStatusRequest, JoinTokenKind, SealStatus, TrustDocument,
};
use chancery_client::{Client, Config};
use clap::Args;
use cli_common::input::pagination::fetch_all;
use cli_common::input::values::{parse_duration, to_wire_duration};
use cli_common::output::{Show, counted, note};
use cli_common::{Context, Exit, Failure};
use serde::Serialize;
use tokio::time::Instant;
use types::{Millis, NodeId, SpkiHash};
use zeroize::Zeroizing;

use super::admins::{self, AdminArgs};
use super::first_node::NewClusterArgs;
use super::kubectl::{Kubectl, decode};
use super::plan::{self, Join, Pod};

/// The attestor that the chart's agents name.
const ATTESTOR: &str = "attestors/k8s";
/// The audience of the agents' service account tokens in the chart.
const AUDIENCE: &str = "chancery";
/// Lifetime of a join token, which is redeemed at once unless the command is interrupted.
const TOKEN_TTL: Millis = Millis::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Arguments of `kubernetes init`.
#[derive(Args, Debug)]
pub(crate) struct InitArgs {
    #[command(flatten)]
    kubectl: Kubectl,
    #[command(flatten)]
    new_cluster: NewClusterArgs,
    #[command(flatten)]
    admins: AdminArgs,
    /// Pod that has lost its volume: join it as a new node, and remove its previous node permanently; may be repeated
    #[arg(long, value_name = "POD")]
    replace: Vec<String>,
    /// How long to wait for the pods to start, and for each node to become healthy
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse_duration)]
    wait: Millis,
}

/// What the command did or, in a dry run, would do.
#[derive(Serialize, Default)]
struct InitView {
    /// Empty in the dry run for a new cluster.
    cluster_id: String,
    cluster_key_hash: String,
    nodes: u64,
    /// Whether this run initialized the cluster.
    initialized: bool,
    joined: Vec<String>,
    attestor_created: bool,
    approvals_enabled: bool,
    pins_published: bool,
    #[serde(skip)]
    dry_run: bool,
    #[serde(skip)]
    has_agents: bool,
}

impl Show for InitView {
    fn text(&self) -> String {
        let Self { cluster_id, cluster_key_hash, .. } = self;
        if !self.dry_run {
            let agents = if self.has_agents { ", and its agents can enroll" } else { "" };
            return format!(
                "cluster {cluster_id} has {}{agents}\nsave the cluster key hash, which a restore needs to verify \
                 backups: {cluster_key_hash}",
                counted(self.nodes, "healthy node")
            );
        }
        let mut steps = Vec::new();
        steps.extend(self.initialized.then(|| "would initialize a new cluster".to_owned()));
        steps.extend(self.joined.iter().map(|pod| format!("would join {pod}")));
        steps.extend(self.attestor_created.then(|| format!("would create {ATTESTOR}")));
        steps.extend(self.approvals_enabled.then(|| "would enroll the admins and turn on approvals".to_owned()));
        steps.extend(self.pins_published.then(|| "would publish the cluster's ID and key hash".to_owned()));
        if steps.is_empty() { "nothing to do".to_owned() } else { steps.join("\n") }
    }
}

/// Runs `kubernetes init`.
pub(super) async fn run(args: InitArgs, context: &Context) -> Result<(), Failure> {
    context.require_saved_credential("kubernetes init")?;
    let InitArgs { kubectl, new_cluster, admins, replace, wait } = &args;
    let mut pods = wait_for_pods(kubectl, *wait).await?;
    let mut view = InitView { nodes: pods.len() as u64, dry_run: context.dry_run(), ..InitView::default() };
    let is_new_cluster = pods.iter().all(|pod| pod.node.is_none());
    view.initialized = is_new_cluster;
    view.has_agents = kubectl.has_agents().await?;
    let admins = admins.read(is_new_cluster)?;
    let Some(first) = pods.iter_mut().find(|pod| is_new_cluster || pod.node.is_some()) else {
        return Err(Failure::new(Exit::Conflict, "the release's StatefulSet has no replicas"));
    };
    if is_new_cluster && view.dry_run {
        new_cluster.check(kubectl, context).await?;
        let joined = pods.into_iter().skip(1).map(|pod| pod.name).collect();
        let view = InitView { joined, approvals_enabled: !admins.is_empty(), ..view };
        return context.print(&InitView { attestor_created: view.has_agents, pins_published: true, ..view });
    }
    let config = if is_new_cluster {
        let config = new_cluster.initialize(&first.name, kubectl, context).await?;
        first.node = read_node(kubectl, &first.name).await?;
        config
    } else {
        match new_cluster.resume(&first.name, kubectl, context).await? {
            Some(config) => config,
            None => context.client_config().await?,
        }
    };
    let pod = first.name.clone();
    let tunnel = kubectl.forward(&pod).await?;
    let key = config.cluster_key_hash;
    let client = context.connect(Config { endpoints: vec![tunnel.address.clone()], ..config }).await?;
    let status = client.cluster().status(GetStatusRequest {}).await?;
    if new_cluster.trust_domain.as_ref().is_some_and(|name| name.to_string() != status.trust_domain) {
        let message = format!("the cluster already has the trust domain `{}`", status.trust_domain);
        return Err(Failure::new(Exit::Conflict, message).hint("remove --trust-domain"));
    }
    check_pin(key, &pod, kubectl).await?;
    // Publishing the pins is the last step, so without them no run has finished.
    if kubectl.pins().await?.is_none() {
        args.admins.check_unfinished(&client).await?;
    }
    for join in plan::joins(&pods, &status.nodes, replace)? {
        join_pod(&join, &client, &args, context).await?;
        view.joined.push(join.pod);
    }
    if !view.dry_run {
        for pod in &pods {
            wait_for_node(&pod.name, &client, *wait).await?;
        }
    }
    view.attestor_created = view.has_agents && create_attestor(&client, kubectl, context).await?;
    view.approvals_enabled = admins::enroll(admins, &client, key, view.dry_run).await?;
    view.pins_published = publish_pins(&client, key, kubectl, context).await?;
    // Do this while the tunnel is open.
    context.update_trust_cache().await;
    context.print(&InitView { cluster_id: status.cluster_id, cluster_key_hash: key.to_hex(), ..view })
}

/// Waits until every pod reports whether it has a node. A pod that does not respond may hold the only copy of a
/// cluster, so nothing is decided without it.
async fn wait_for_pods(kubectl: &Kubectl, wait: Millis) -> Result<Vec<Pod>, Failure> {
    let deadline = Instant::now() + wait.to_std();
    let mut pods = Vec::new();
    for name in kubectl.pods().await? {
        let mut is_reported = false;
        let node = loop {
            match read_node(kubectl, &name).await {
                Ok(node) => break node,
                Err(failure) if Instant::now() >= deadline => {
                    return Err(Failure::new(Exit::Unavailable, failure.message())
                        .hint(format!("see why with `kubectl describe pod {name}` and `kubectl logs {name}`")));
                }
                Err(failure) if !is_reported => note(&format!("waiting for {}", failure.message())),
                Err(_) => {}
            }
            is_reported = true;
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        pods.push(Pod { name, node });
    }
    Ok(pods)
}

async fn read_node(kubectl: &Kubectl, pod: &str) -> Result<Option<NodeId>, Failure> {
    let output = kubectl.step(pod, "status", &[]).await?;
    // A status always has a field set. An empty output would decode as a node without a cluster.
    if output.is_empty() {
        return Err(Failure::new(Exit::Unavailable, format!("{pod}: the response is empty")));
    }
    let status: SealStatus = decode(&output)?;
    Ok(status.initialized.then_some(NodeId(status.node)))
}

/// Checks that the admin has pinned the current cluster key. During a compromise recovery the exposed key still
/// connects, and publishing it would make the agents trust it again.
async fn check_pin(key: SpkiHash, pod: &str, kubectl: &Kubectl) -> Result<(), Failure> {
    let document: TrustDocument = decode(&kubectl.step(pod, "trust-document", &[]).await?)?;
    if SpkiHash(crypto::hash::sha256(&document.cluster_spki)) == key {
        return Ok(());
    }
    Err(Failure::new(Exit::Conflict, "your credentials pin a cluster key that was replaced after a compromise")
        .hint("run `chancery context pin set` first (docs/operate/compromised-node.md)"))
}

async fn join_pod(join: &Join, client: &Client, args: &InitArgs, context: &Context) -> Result<(), Failure> {
    let request = CreateJoinTokenRequest {
        kind: JoinTokenKind::Node.into(),
        replaces: join.replaces.map_or(0, |node| node.0),
        ttl: Some(to_wire_duration(TOKEN_TTL)),
        validate_only: context.dry_run(),
        ..Default::default()
    };
    let token = Zeroizing::new(client.cluster().create_join_token(request).await?.token);
    if context.dry_run() {
        return Ok(());
    }
    args.kubectl.step(&join.pod, "join", token.as_bytes()).await?;
    wait_for_node(&join.pod, client, args.wait).await?;
    note(&format!("joined {}", join.pod));
    Ok(())
}

async fn wait_for_node(pod: &str, client: &Client, wait: Millis) -> Result<(), Failure> {
    let deadline = Instant::now() + wait.to_std();
    loop {
        let reason = match client.cluster().status(GetStatusRequest {}).await.map_err(Failure::from) {
            Ok(status) => plan::pending_reason(pod, &status.nodes),
            // A change of membership can cause an election.
            Err(failure) if failure.exit() == Exit::Unavailable => Some(failure.message().to_owned()),
            Err(failure) => return Err(failure),
        };
        let Some(reason) = reason else { return Ok(()) };
        if Instant::now() >= deadline {
            return Err(Failure::new(Exit::Unavailable, reason)
                .hint(format!("see `kubectl logs {pod}`, then run this command again")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Creates the agents' attestor and returns true. Keeps an existing one, because an admin may have changed it.
async fn create_attestor(client: &Client, kubectl: &Kubectl, context: &Context) -> Result<bool, Failure> {
    let agents = client.agents();
    if fetch_all(ListAttestorsRequest::default(), &agents).await?.iter().any(|attestor| attestor.name == ATTESTOR) {
        return Ok(false);
    }
    let attestor = Attestor {
        name: ATTESTOR.to_owned(),
        conditions: vec![format!("sub={}", kubectl.agent_subject()), "kubernetes.io/node/uid={node}".to_owned()],
        agent_id: "k8s-{node}".to_owned(),
        allowed_namespaces: vec!["namespaces/default".to_owned()],
        trust_source: Some(TrustSource::Kubernetes(KubernetesTokens { audience: AUDIENCE.to_owned() })),
        ..Attestor::default()
    };
    let request =
        SetAttestorRequest { attestor: Some(attestor), validate_only: context.dry_run(), ..Default::default() };
    agents.set_attestor(request).await?;
    Ok(true)
}

/// Gives the agents the cluster's ID and the key hash that the admin has pinned. Returns whether they changed.
async fn publish_pins(client: &Client, key: SpkiHash, kubectl: &Kubectl, context: &Context) -> Result<bool, Failure> {
    let pins = Kubectl::pins_for(client.trust_document().statement().cluster_id, key);
    let published = kubectl.pins().await?;
    let is_changed = published.as_ref() != Some(&pins);
    if is_changed && !context.dry_run() {
        kubectl.publish_pins(&pins).await?;
        if published.is_some() {
            note("note: the agents' pin has changed: restart their DaemonSet with `kubectl rollout restart`");
        }
    }
    Ok(is_changed)
}
