//! Runs a node from startup to shutdown: binds the listeners, loads the data directory and serves requests.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use chancery_client::tls::Identity;
use crypto::sign::P256Signer;
use futures::future::BoxFuture;
use tokio::net::TcpListener;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;
use types::limits::{NODE_LOCKED_BYTES_MIN, NODE_OPEN_FILES_MIN};
use types::{Reason, Refusal};

use crate::common::clock;
use crate::common::config::{Config, SealKind};
use crate::common::data_dir::{DataDir, DataDirError};
use crate::common::errors::log_internal;
use crate::common::node_file::{IDENTITY_FILE, Membership, check_not_removed, pending_seal};
use crate::frontend;
use crate::frontend::{health, web};
use crate::keystore::seal;
use crate::lifecycle::unseal_retry;
use crate::lifecycle::{NodeLifecycle, join, join_socket, peer_unseal, sealed_peer_port};
use crate::node::connection_limits::Limiters;
use crate::node::issuing::Signers;
use crate::node::leadership::transfer_leadership;
use crate::node::serving::supplied;
use crate::node::{Node, NodeParts, Phase, UnsealInput};

const ADMIN_SOCKET: &str = "admin.sock";
const RAFT_DIR: &str = "raft";
/// Timeout for transferring leadership during shutdown.
const LEADERSHIP_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum time to wait for in-flight requests during shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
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
    /// The identity key is damaged or TLS cannot be set up.
    #[error("{0}")]
    Setup(String),
    /// The node failed to join or unseal.
    #[error("{0}")]
    Refused(#[from] Refusal),
    /// The node stopped itself because a disk write or a background task failed.
    #[error("the node has stopped: {0}")]
    Failed(String),
}

/// Runs a node until `stop` is canceled.
///
/// With a join token, a node with an empty data directory joins the token's cluster. A node that already belongs to
/// that cluster ignores the token. Installs a SIGHUP handler, which reloads certificate files.
///
/// # Errors
/// Fails if the data directory, the ports, the join token or the seal cannot be used. The message says what to do.
pub async fn run(config: Config, join_token: Option<String>, stop: CancellationToken) -> Result<(), RunError> {
    run_boxed(config, join_token, stop).await
}

/// Boxes the future so that the node is compiled once, in this crate. Otherwise every binary that awaits it would
/// compile it again.
fn run_boxed(
    config: Config,
    join_token: Option<String>,
    stop: CancellationToken,
) -> BoxFuture<'static, Result<(), RunError>> {
    Box::pin(run_node(config, join_token, stop))
}

async fn run_node(mut config: Config, join_token: Option<String>, stop: CancellationToken) -> Result<(), RunError> {
    crypto::tls::install_provider();
    let limiters = check_host(&config)?;
    let hangups = signal(SignalKind::hangup());
    let hangups = hangups.map_err(|error| RunError::Setup(format!("cannot install the SIGHUP handler: {error}")))?;
    let data_dir = DataDir::open(&config.data_dir)?;
    crate::lifecycle::staging::finish(&data_dir)?;
    check_not_removed(&data_dir)??;
    seal::warn_if_type_differs(&data_dir, config.seal);
    let membership = Membership::read(&data_dir)?;
    let (signer, identity) = identity(&data_dir)?;
    let api = frontend::bind("api", config.api.listen)?;
    let peer = frontend::bind("peer", config.peer.listen)?;
    let health = frontend::bind("health", config.health.listen)?;
    let web = match config.web.listen {
        Some(address) => Some(frontend::bind("web", address)?),
        None => None,
    };
    let console = config.console.listen.map(|address| frontend::bind("console", address)).transpose()?;
    let pki = config.pki_listen.map(|address| frontend::bind("pki", address)).transpose()?;
    // Login links need the real port if it was chosen automatically.
    config.console.listen = console.as_ref().map(TcpListener::local_addr).transpose()?;
    let api_address = advertised_address("api", config.api.advertise.as_ref(), &api)?;
    let peer_address = advertised_address("peer", config.peer.advertise.as_ref(), &peer)?;
    let web_address = web.as_ref().map(TcpListener::local_addr).transpose()?;
    let addresses = serde_json::json!({
        "api": api_address,
        "peer": peer_address,
        "health": health.local_addr()?,
        "web": web_address,
        "console": config.console.listen,
        "pki": pki.as_ref().map(TcpListener::local_addr).transpose()?,
    });
    data_dir.write_json(ADDRESSES_FILE, &addresses)?;
    let phase = membership.map_or(Phase::Empty, |membership| initial_phase(&data_dir, membership));
    let auto_unseal = !matches!(UnsealMode::detect(&config, &data_dir), UnsealMode::Manual);
    let parts = NodeParts {
        auto_unseal,
        config,
        data_dir,
        signer,
        identity,
        api_address,
        peer_address,
        peer_listener: Arc::new(peer),
        signers: Signers::start()?,
        limiters,
        lifecycle: &NodeLifecycle,
        stop: CancellationToken::new(),
    };
    let node = Node::new(parts, phase);
    supplied::load(&node).map_err(RunError::Setup)?;
    #[cfg(test)]
    tests::inject_failure(&node);
    tokio::spawn(node.supervisor.supervise("shutdown", stop_gracefully(stop, Arc::clone(&node))));
    tokio::spawn(node.supervisor.supervise("reload", forward_hangups(hangups, Arc::clone(&node))));
    node.spawn_finite("trace export", crate::controllers::trace_export::run(Arc::clone(&node)));
    let serving = serve(Arc::clone(&node), api, health, web, console, pki);
    let startup = join_and_unseal(&node, join_token);
    tokio::pin!(serving);
    let served = tokio::select! {
        served = &mut serving => served,
        result = startup => match result {
            Ok(()) => serve_until_stopped(&node, serving.as_mut()).await,
            Err(refusal) => Err(refusal.into()),
        },
    };
    let closed = close(&node).await;
    closed.and(served)
}

/// Stops the node when `shutdown` is canceled. A leader transfers leadership first, so that the cluster need not wait
/// for an election.
async fn stop_gracefully(shutdown: CancellationToken, node: Arc<Node>) {
    tokio::select! {
        () = shutdown.cancelled() => {}
        () = node.stop.cancelled() => return,
    }
    if let Ok(unsealed) = node.unsealed()
        && unsealed.is_leader()
    {
        unsealed.raft.set_elections_enabled(false);
        match tokio::time::timeout(LEADERSHIP_TRANSFER_TIMEOUT, transfer_leadership(&node, &unsealed, None)).await {
            Ok(Ok(new_leader)) => tracing::info!(%new_leader, "transferred leadership before stopping"),
            // The remaining nodes will hold an election.
            result => tracing::debug!(?result, "stopping without transferring leadership"),
        }
    }
    node.stop.cancel();
}

/// Serves until the node stops, whether on request or after a failure, then waits briefly for in-flight requests.
async fn serve_until_stopped(
    node: &Arc<Node>,
    mut serving: std::pin::Pin<&mut impl Future<Output = Result<(), RunError>>>,
) -> Result<(), RunError> {
    tokio::select! {
        served = &mut serving => return served,
        () = node.stop.cancelled() => {}
    }
    // Streams end when the node stops. The timeout keeps a client with an open connection from delaying shutdown.
    match tokio::time::timeout(DRAIN_TIMEOUT, serving).await {
        Ok(served) => served,
        Err(_) => Ok(()),
    }
}

/// Returns the initial phase of a node that belongs to a cluster. Without a seal or a log, the node was interrupted
/// after admission and still needs the root key.
fn initial_phase(data_dir: &DataDir, membership: Membership) -> Phase {
    let has = |name: &str| data_dir.join(name).exists();
    if has(seal::SEAL_FILE) || has(RAFT_DIR) { Phase::Sealed(membership) } else { Phase::Admitted(membership) }
}

/// Loads the node's identity key. It is generated on first start and never replaced.
fn identity(data_dir: &DataDir) -> Result<(P256Signer, Identity), RunError> {
    let setup = |error: &dyn std::fmt::Display| RunError::Setup(error.to_string());
    let signer = match data_dir.read_private(IDENTITY_FILE)? {
        Some(pkcs8) => {
            let pkcs8 = crypto::SecretBytes::from_vec(pkcs8);
            P256Signer::from_pkcs8(pkcs8.expose())
                .map_err(|_| setup(&format!("`{}` is damaged", data_dir.join(IDENTITY_FILE).display())))?
        }
        None => {
            let signer = P256Signer::generate();
            data_dir.write_private(IDENTITY_FILE, signer.to_pkcs8().expose())?;
            signer
        }
    };
    let identity = Identity::self_signed(&signer, "chancery node", clock::now()).map_err(|error| setup(&error))?;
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

/// How a node is unsealed at startup.
enum UnsealMode {
    /// The seal needs no input.
    Automatic,
    /// The passphrase is read from this file.
    PassphraseFile(PathBuf),
    /// An operator or a peer must unseal the node.
    Manual,
}

impl UnsealMode {
    /// Determines the mode from the node's seals or, if it has none yet, from the seal type that it will use.
    fn detect(config: &Config, data_dir: &DataDir) -> Self {
        let record = seal::read(data_dir).ok().flatten();
        let has = |kind: &str| record.as_ref().is_some_and(|record| record.has_kind(kind));
        let (automatic, passphrase) = match (&record, pending_seal(config, data_dir)) {
            (Some(_), _) => {
                let has_hsm = has("pkcs11") && config.hsm.is_some();
                (has("file") || has_hsm || (has("awskms") && config.aws_kms.is_some()), has("passphrase"))
            }
            // A newly admitted node can create its Shamir seal without the shares.
            (None, None | Some(SealKind::File | SealKind::Shamir | SealKind::Pkcs11 | SealKind::AwsKms)) => {
                (true, false)
            }
            (None, Some(SealKind::Passphrase)) => (false, true),
        };
        match &config.passphrase_file {
            _ if automatic => Self::Automatic,
            Some(path) if passphrase => Self::PassphraseFile(path.clone()),
            _ => Self::Manual,
        }
    }
}

/// Joins a cluster if a join token was given, and unseals the node if that needs no operator.
async fn join_and_unseal(node: &Arc<Node>, join_token: Option<String>) -> Result<(), Refusal> {
    if let Some(token) = join_token {
        join::redeem(node, &token).await?;
    } else if node.config.waits_for_token
        && matches!(node.phase(), Phase::Empty)
        && !Box::pin(join_socket::wait(node)).await?
    {
        return Ok(());
    }
    if !matches!(node.phase(), Phase::Empty) {
        sealed_peer_port::start(node).await.map_err(log_internal)?;
    }
    if matches!(node.phase(), Phase::Empty) {
        tracing::info!(
            "this node does not belong to a cluster yet: run `chancery init`, or start it with a join token"
        );
        return Ok(());
    }
    let passphrase = match UnsealMode::detect(&node.config, &node.data_dir) {
        UnsealMode::Automatic => crypto::SecretBytes::from_vec(Vec::new()),
        UnsealMode::PassphraseFile(path) => seal::read_passphrase(&path)?,
        UnsealMode::Manual => {
            tracing::info!("this node is sealed: run `chancery seal unseal`");
            node.require_manual_unseal();
            node.spawn_finite("peer unseal", peer_unseal::request_unseal(Arc::clone(node)));
            return Ok(());
        }
    };
    // An automatic unseal is attributed to the local admin who started the process.
    let result = node
        .lifecycle
        .unseal(
            node,
            UnsealInput::Passphrase(passphrase),
            types::Principal::LocalAdmin,
            state::RequestOrigin::default(),
        )
        .await;
    match result {
        Err(refusal) if unseal_retry::is_retryable(node, &refusal) => {
            tracing::error!(%refusal, "this node is sealed and keeps trying AWS KMS; recovery shares also unseal it");
            *node.auto_unseal_error.lock() = Some(unseal_retry::public_message(refusal));
            node.require_manual_unseal();
            node.spawn_finite("peer unseal", peer_unseal::request_unseal(Arc::clone(node)));
            node.spawn_finite("unseal retry", unseal_retry::run(Arc::clone(node)));
            Ok(())
        }
        // Stay running, because the HSM may be temporarily unreachable. Do not retry, because repeating a wrong PIN
        // would lock it.
        Err(refusal) if is_hsm_failure(node, &refusal) => {
            tracing::error!(%refusal, "this node remains sealed: run `chancery seal unseal` on its machine to retry the HSM");
            node.require_manual_unseal();
            node.spawn_finite("peer unseal", peer_unseal::request_unseal(Arc::clone(node)));
            Ok(())
        }
        result => result,
    }
}

fn is_hsm_failure(node: &Node, refusal: &Refusal) -> bool {
    let record = seal::read(&node.data_dir).ok().flatten();
    let uses_hsm = record.map_or(pending_seal(&node.config, &node.data_dir) == Some(SealKind::Pkcs11), |record| {
        record.has_kind("pkcs11")
    });
    uses_hsm && refusal.reason == Reason::UnsealFailed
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
    api: TcpListener,
    health_listener: TcpListener,
    web_listener: Option<TcpListener>,
    console_listener: Option<TcpListener>,
    pki_listener: Option<TcpListener>,
) -> Result<(), RunError> {
    let health = async { Ok(health::serve(health_listener, Arc::clone(&node), node.stop.clone()).await?) };
    let web = async {
        match web_listener {
            Some(listener) => web::serve(listener, Arc::clone(&node)).await.map_err(RunError::from),
            None => Ok(()),
        }
    };
    let console = async {
        match console_listener {
            Some(listener) => frontend::console::serve_loopback(listener, &node).await.map_err(RunError::from),
            None => Ok(()),
        }
    };
    let pki = async {
        match pki_listener {
            Some(listener) => frontend::pki::serve(listener, &node).await.map_err(RunError::from),
            None => Ok(()),
        }
    };
    // Any listener failure stops the node. Otherwise it would go unnoticed until that listener was needed.
    tokio::try_join!(serve_api(Arc::clone(&node), api), serve_admin(Arc::clone(&node)), health, web, console, pki)
        .map(drop)
}

async fn serve_api(node: Arc<Node>, listener: TcpListener) -> Result<(), RunError> {
    tokio::select! {
        served = frontend::serve_api(&node, listener) => served?,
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
    use super::*;
    use crate::common::config::Settings;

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
        let running = run(Config::resolve(settings).expect("valid"), None, CancellationToken::new());
        let error = tokio::time::timeout(Duration::from_secs(60), running).await.expect("stops").expect_err("fails");
        assert_eq!(error.to_string(), "the node has stopped: background task `injected` panicked");
    }
}
