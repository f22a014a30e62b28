//! Runs a node from startup to shutdown: binds the listeners, loads the data directory and serves requests.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster_service::lifecycle::boot::{initial_phase, join_and_unseal, unseals_automatically};
use cluster_service::seal;
use config::Config;
use crypto::sign::P256Signer;
use futures::FutureExt as _;
use futures::future::{BoxFuture, OptionFuture};
use kernel::common::clock;
use kernel::common::damage::Damage;
use kernel::common::data_dir::{DataDir, DataDirError};
use kernel::common::node_file::{Halt, IDENTITY_FILE, Membership, check_not_removed};
use kernel::node::connection_limits::Limiters;
use kernel::node::serving::supplied;
use kernel::node::{Node, NodeParts, Phase};
use tokio::net::TcpListener;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;
use transport::tls::Identity;
use types::Refusal;

use crate::app::Chancery;
use crate::features::FEATURES;
use crate::frontend::{ApiListeners, health, web};
use crate::limits::{NODE_LOCKED_BYTES_MIN, NODE_OPEN_FILES_MIN};
use crate::{frontend, shutdown};

const ADMIN_SOCKET: &str = "admin.sock";
/// How long connections wait for a node to become ready once it has been unsealed, or has found that it cannot be.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
const READY_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The file that lists the node's addresses, so that they can be found when the ports were chosen automatically.
const ADDRESSES_FILE: &str = "addresses.json";

/// The reason why a node failed to start or stopped.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// A port or socket cannot be used.
    #[error("{0}")]
    Network(#[from] io::Error),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// A file is damaged or TLS cannot be set up.
    #[error("{0}")]
    Setup(String),
    /// The node failed to join or unseal.
    #[error("{0}")]
    Refused(#[from] Refusal),
    /// The node's state is out of date, so a restart alone cannot help.
    #[error("this node has halted: {0}")]
    Halted(String),
    /// The node stopped itself because a disk write or a background task failed.
    #[error("the node has stopped: {0}")]
    Failed(String),
}

/// Runs a node until `drain` or `stop` is canceled. After `drain`, it first keeps serving for its drain period.
///
/// With a join token, a node with an empty data directory joins the token's cluster. A node that already belongs to
/// that cluster ignores the token. Installs a SIGHUP handler, which reloads certificate files.
///
/// # Errors
/// Fails if the data directory, the ports, the join token or the seal cannot be used. The message says what to do.
pub async fn run(
    config: Config,
    join_token: Option<String>,
    drain: CancellationToken,
    stop: CancellationToken,
) -> Result<(), RunError> {
    run_boxed(config, join_token, drain, stop).await
}

/// Boxes the future so that the node is compiled once, in this crate. Otherwise every binary that awaits it would
/// compile it again.
fn run_boxed(
    config: Config,
    join_token: Option<String>,
    drain: CancellationToken,
    stop: CancellationToken,
) -> BoxFuture<'static, Result<(), RunError>> {
    Box::pin(run_node(config, join_token, drain, stop))
}

async fn run_node(
    mut config: Config,
    join_token: Option<String>,
    drain: CancellationToken,
    stop: CancellationToken,
) -> Result<(), RunError> {
    crypto::tls::install_provider();
    let limiters = check_host(&config)?;
    config.check_files().map_err(|error| RunError::Setup(error.to_string()))?;
    let hangups = signal(SignalKind::hangup());
    let hangups = hangups.map_err(|error| RunError::Setup(format!("cannot install the SIGHUP handler: {error}")))?;
    let data_dir = DataDir::open(&config.data_dir)?;
    cluster_service::lifecycle::staging::finish(&data_dir)?;
    if let Some(damage) = Damage::in_node_files(data_dir.path()) {
        return Err(RunError::Setup(damage.to_string()));
    }
    check_not_removed(&data_dir)??;
    match Halt::read(&data_dir)? {
        Some(Halt { reason, is_shown_by_log: false }) => return Err(RunError::Halted(reason)),
        Some(Halt { reason, .. }) if config.backup.destination().is_none() => {
            return Err(RunError::Halted(format!("{reason}. It cannot check this again without a backup destination")));
        }
        _ => {}
    }
    seal::warn_if_type_differs(&data_dir, config.seal);
    let membership = Membership::read(&data_dir)?;
    let (signer, identity) = identity(&data_dir)?;
    let api = frontend::bind("api", config.api.listen)?;
    let peer = frontend::bind("peer", config.peer.listen)?;
    let health = frontend::bind("health", config.health.listen)?;
    let web = config.web.listen.map(|address| frontend::bind("web", address)).transpose()?;
    let console = config.console.listen.map(|address| frontend::bind("console", address)).transpose()?;
    let pki = config.pki_listen.map(|address| frontend::bind("pki", address)).transpose()?;
    let vault = config.vault_listen.map(|address| frontend::bind("vault", address)).transpose()?;
    let aws = config.aws_listen.map(|address| frontend::bind("aws", address)).transpose()?;
    let kmip = config.kmip_listen.map(|address| frontend::bind("kmip", address)).transpose()?;
    // Login links need the real port if it was chosen automatically.
    config.console.listen = console.as_ref().map(TcpListener::local_addr).transpose()?;
    let api_address = advertised_address("api", config.api.advertise.as_ref(), &api)?;
    let peer_address = advertised_address("peer", config.peer.advertise.as_ref(), &peer)?;
    let addresses = serde_json::json!({
        "api": api_address,
        "peer": peer_address,
        "health": health.local_addr()?,
        "web": web.as_ref().map(TcpListener::local_addr).transpose()?,
        "console": config.console.listen,
        "pki": pki.as_ref().map(TcpListener::local_addr).transpose()?,
        "vault": vault.as_ref().map(TcpListener::local_addr).transpose()?,
        "aws": aws.as_ref().map(TcpListener::local_addr).transpose()?,
        "kmip": kmip.as_ref().map(TcpListener::local_addr).transpose()?,
    });
    data_dir.write_json(ADDRESSES_FILE, &addresses)?;
    let phase = membership.map_or(Phase::Empty, |membership| initial_phase(&data_dir, membership));
    let auto_unseal = unseals_automatically(&config, &data_dir);
    let parts = NodeParts {
        auto_unseal,
        config,
        data_dir,
        signer,
        identity,
        api_address,
        peer_address,
        peer_listener: Arc::new(peer),
        limiters,
        app: &Chancery,
        stop: CancellationToken::new(),
    };
    let node = Node::new(parts, phase);
    node.local::<kernel::pipeline::mutation::plan::Plans>().find_operation.get_or_init(|| crate::features::find);
    FEATURES.iter().try_for_each(|feature| feature.start(&node))?;
    supplied::load(&node).map_err(RunError::Setup)?;
    #[cfg(test)]
    tests::inject_failure(&node);
    tokio::spawn(node.supervisor.supervise("reload", forward_hangups(hangups, Arc::clone(&node))));
    node.spawn_finite("trace export", crate::trace_export::run(Arc::clone(&node)));
    let serving = serve(Arc::clone(&node), ApiListeners { api, vault, aws, kmip }, health, web, console, pki);
    let served = tokio::select! {
        served = serving => served,
        Err(refusal) = start(&node, join_token) => Err(refusal.into()),
        () = shutdown::run(&node, drain, stop) => Ok(()),
    };
    let closed = close(&node).await;
    closed.and(served)
}

/// Joins and unseals the node if that needs no operator, and then lets in the connections that have waited for it.
async fn start(node: &Arc<Node>, join_token: Option<String>) -> Result<(), Refusal> {
    if matches!(node.phase(), Phase::Empty) {
        node.started.cancel();
    }
    join_and_unseal(node, join_token).await?;
    // A node that is still sealed may be unsealed by its peers.
    let deadline = Instant::now() + READY_TIMEOUT;
    while !node.started.is_cancelled() && node.check_ready().is_err() && Instant::now() < deadline {
        tokio::time::sleep(READY_POLL_INTERVAL).await;
    }
    node.started.cancel();
    Ok(())
}

/// Loads the node's identity key. It is generated on first start and never replaced.
fn identity(data_dir: &DataDir) -> Result<(P256Signer, Identity), RunError> {
    let setup = |error: &dyn std::fmt::Display| RunError::Setup(error.to_string());
    let signer = match data_dir.read_private(IDENTITY_FILE)? {
        Some(pkcs8) => {
            let pkcs8 = crypto::SecretBytes::from_vec(pkcs8);
            P256Signer::from_pkcs8(pkcs8.expose()).map_err(|_| setup(&Damage::of_file(IDENTITY_FILE)))?
        }
        None => {
            let signer = P256Signer::generate();
            data_dir.write_private(IDENTITY_FILE, signer.to_pkcs8().expose())?;
            signer
        }
    };
    let identity = Identity::self_signed(&signer, "chancery node", clock::wall()).map_err(|error| setup(&error))?;
    Ok((signer, identity))
}

fn advertised_address(section: &str, configured: Option<&String>, listener: &TcpListener) -> io::Result<String> {
    let bound = listener.local_addr()?;
    match configured {
        Some(address) => Ok(address.clone()),
        None if bound.ip().is_unspecified() => Err(io::Error::other(format!(
            "cannot advertise the wildcard address {bound}: set `{section}.advertise` to a reachable host and port \
             (--{section}-advertise), or set `{section}.listen` to a specific address"
        ))),
        None => Ok(bound.to_string()),
    }
}

/// Checks the host's resource limits, and derives the connection limits from them.
fn check_host(config: &Config) -> Result<Limiters, RunError> {
    let open_files = daemon::raise_open_files_limit(NODE_OPEN_FILES_MIN);
    let open_files = open_files.map_err(|error| RunError::Setup(error.to_string()))?;
    crypto::locked::check_lockable(NODE_LOCKED_BYTES_MIN).map_err(|error| {
        RunError::Setup(format!(
            "a node must be able to lock {} KiB of memory, but {error}",
            NODE_LOCKED_BYTES_MIN / 1_024
        ))
    })?;
    Limiters::new(open_files, config.connections).map_err(RunError::Setup)
}

/// Signals [`Node::reload`] on each SIGHUP.
async fn forward_hangups(mut hangups: Signal, node: Arc<Node>) {
    while let Some(Some(())) = node.stop.run_until_cancelled(hangups.recv()).await {
        node.reload.send_replace(());
    }
}

/// Closes a node that has stopped serving, and returns the failure that stopped it, if any.
async fn close(node: &Node) -> Result<(), RunError> {
    let failed = node.raft_failure().is_some() || node.supervisor.failure().is_some();
    node.stop.cancel();
    if let Ok(unsealed) = node.unsealed() {
        unsealed.close().await;
    }
    if let Some(reason) = node.halt_reason() {
        return Err(RunError::Halted(reason.to_owned()));
    }
    // Prefer the Raft failure. A storage failure also ends the tasks that depend on Raft, so the supervisor's error
    // would be only a symptom.
    match (node.raft_failure().filter(|_| failed), node.supervisor.failure()) {
        (Some(reason), _) => {
            Err(RunError::Failed(format!("{reason} (data directory `{}`)", node.data_dir.path().display())))
        }
        (None, Some(failure)) => Err(RunError::Failed(failure.to_string())),
        (None, None) => Ok(()),
    }
}

async fn serve(
    node: Arc<Node>,
    api: ApiListeners,
    health_listener: TcpListener,
    web_listener: Option<TcpListener>,
    console_listener: Option<TcpListener>,
    pki_listener: Option<TcpListener>,
) -> Result<(), RunError> {
    let web = async {
        match web_listener {
            Some(listener) => web::serve(listener, &node).await.map_err(RunError::from),
            None => Ok(()),
        }
    };
    let console =
        OptionFuture::from(console_listener.map(|listener| frontend::console::serve_loopback(listener, &node)));
    let pki = OptionFuture::from(pki_listener.map(|listener| web::serve_pki(listener, &node)));
    // Any listener failure stops the node. Otherwise it would go unnoticed until that listener was needed.
    tokio::try_join!(
        serve_api(Arc::clone(&node), api),
        serve_admin(Arc::clone(&node)),
        health::serve(health_listener, &node).map(Ok),
        web,
        console.map(Ok),
        pki.map(Ok)
    )
    .map(drop)
}

async fn serve_api(node: Arc<Node>, listeners: ApiListeners) -> Result<(), RunError> {
    tokio::select! {
        served = frontend::serve_api(&node, listeners) => served?,
        () = supplied::reload(&node) => {}
    }
    Ok(())
}

/// Serves the local admin socket. Access to the socket file, which only the owner of the data directory has, is enough
/// to initialize the cluster.
async fn serve_admin(node: Arc<Node>) -> Result<(), RunError> {
    let path = node.data_dir.join(ADMIN_SOCKET);
    // This process holds the data directory lock, so any existing socket is stale.
    let _ = std::fs::remove_file(&path);
    frontend::serve_admin_socket(&node, &path).await?;
    let _ = std::fs::remove_file(&path);
    Ok(())
}

#[cfg(test)]
mod tests {
    use config::{SealKind, Settings};

    use super::*;

    const FAILING_DIR: &str = "failing-task";

    /// Starts a task that panics, on a node whose data directory is named [`FAILING_DIR`].
    pub(super) fn inject_failure(node: &Node) {
        if node.data_dir.path().ends_with(FAILING_DIR) {
            node.spawn_finite("injected", async { panic!("injected") });
        }
    }

    #[tokio::test]
    async fn background_task_failure_stops_node_and_names_task() {
        let temporary = tempfile::tempdir().expect("creates a temporary directory");
        let mut settings = Settings { data_dir: Some(temporary.path().join(FAILING_DIR)), ..Settings::default() };
        settings.seal.kind = Some(SealKind::File);
        for port in [&mut settings.api, &mut settings.peer, &mut settings.health] {
            port.listen = Some(([127, 0, 0, 1], 0).into());
        }
        let running =
            run(Config::resolve(settings).expect("valid"), None, CancellationToken::new(), CancellationToken::new());
        let error = tokio::time::timeout(Duration::from_secs(60), running).await.expect("stops").expect_err("fails");
        assert_eq!(error.to_string(), "the node has stopped: background task `injected` panicked");
    }
}
