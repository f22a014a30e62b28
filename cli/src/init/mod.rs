//! `chancery init`: initializes a cluster on its first node, through the admin socket in the node's data directory.
//!
//! `new_node` creates that node if there is none, and `join` adds a node to an existing cluster instead.

mod created;
#[cfg(feature = "server")]
pub(crate) mod join;
#[cfg(feature = "server")]
pub(crate) mod new_node;
mod questions;

use std::path::{Path, PathBuf};
use std::time::Duration;

use chancery_client::Error;
use chancery_client::proto::cluster::v1::{InitRequest, InitResponse, SealStatus};
use clap::{ArgGroup, Args};
use cli_common::admin_socket::{POLL_INTERVAL, admin_channel, seal_status};
use cli_common::enrollment::{Enrollment, KeyProtectionArgs, save_profile, trust_document};
use cli_common::input::values::{format_date, from_wire_time};
use cli_common::output::fields::rfc3339;
use cli_common::output::{Show, note};
use cli_common::{Context, Exit, Failure};
use crypto::SecretBytes;
use proto::rpc::RpcChannel as _;
use serde::Serialize;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;
use transport::credentials::CredentialsDir;
use types::{OperatorName, Reason, SpkiHash, TrustDomain};

use self::created::Created;
use crate::shared::shares::{ShareArgs, save_shares};
use crate::shared::startup::poll_while_starting;
use crate::shared::stop_signal::finish_despite_signal;

/// Time that a node has to open its admin socket.
const START_TIMEOUT: Duration = Duration::from_secs(20);
const RUNNING_NODE: &str = "Options for a node that is already running";

/// Arguments of `init`.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("running").args(["data_dir", "socket"])))]
pub(crate) struct InitArgs {
    /// SPIFFE trust domain, for example example.org; cannot be changed later
    #[arg(long, value_name = "NAME", value_parser = TrustDomain::parse)]
    trust_domain: Option<TrustDomain>,
    /// Name at which other machines reach the new node [default: none, so it listens only on loopback]
    #[arg(long, value_name = "HOST", conflicts_with = "running")]
    hostname: Option<String>,
    /// API port of the new node. Its peer, health and console ports are 1, 2 and 4 higher
    #[arg(long, value_name = "PORT", default_value_t = 7443, conflicts_with = "running")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=65_531))]
    port: u16,
    /// New directory for the new node's backups [default: ~/chancery-backups]
    #[arg(long, value_name = "DIR", conflicts_with = "running")]
    backup_dir: Option<PathBuf>,
    /// File (mode 0600) with the seal passphrase. For a new node it also protects the operator's key, unless
    /// --passphrase-file is given
    #[arg(long, value_name = "FILE")]
    seal_passphrase_file: Option<PathBuf>,
    /// Name of the first operator, who gets the admin role
    #[arg(long, value_name = "NAME", default_value = "root")]
    operator: OperatorName,
    #[command(flatten)]
    key: KeyProtectionArgs,
    /// Data directory of the running node, which contains its admin.sock
    #[arg(long, value_name = "DIR", help_heading = RUNNING_NODE)]
    data_dir: Option<PathBuf>,
    /// Path of the admin socket, instead of --data-dir
    #[arg(long, value_name = "PATH", help_heading = RUNNING_NODE)]
    socket: Option<PathBuf>,
    /// File with the first operator's public key from `auth operator key create`, instead of generating a key here
    #[arg(long, value_name = "FILE", help_heading = RUNNING_NODE)]
    #[arg(requires = "running", conflicts_with_all = ["dangerous_unencrypted_key", "ssh_key"])]
    public_key_file: Option<PathBuf>,
    /// Join an existing cluster instead, with the token in this file (mode 0600); `-` for stdin
    #[arg(long, value_name = "FILE", help_heading = RUNNING_NODE, requires = "running")]
    #[arg(conflicts_with_all = ["trust_domain", "operator", "public_key_file", "seal_passphrase_file", "seal_shares_dir"])]
    #[arg(conflicts_with_all = ["dangerous_unencrypted_key", "ssh_key"])]
    join: Option<PathBuf>,
    #[command(flatten, next_help_heading = RUNNING_NODE)]
    shares: ShareArgs,
}

#[derive(Serialize)]
struct InitView {
    cluster_id: String,
    cluster_key_hash: String,
    operator: String,
    operator_expire_time: Option<String>,
    /// `None` if the operator's key is on another machine.
    #[serde(skip_serializing_if = "Option::is_none")]
    credentials_dir: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    seal_shares_dir: Option<PathBuf>,
    #[serde(skip)]
    expires: String,
    /// The node's API address, if the operator has to pass it.
    #[serde(skip)]
    address: String,
}

impl Show for InitView {
    fn text(&self) -> String {
        let Self { cluster_id, cluster_key_hash, operator, expires, address, .. } = self;
        let mut lines = vec![format!("initialized cluster {cluster_id}")];
        lines.push(match &self.credentials_dir {
            Some(dir) => format!("{operator} enrolled until {expires} → {}", dir.display()),
            None => format!(
                "{operator} enrolled until {expires}; on the operator's machine, run: chancery auth operator key join \
                 {operator} --cluster {cluster_id} --cluster-key {cluster_key_hash} --addr {address}"
            ),
        });
        lines.push(format!("save the cluster key hash, which a restore needs to verify backups: {cluster_key_hash}"));
        lines.extend(self.seal_shares_dir.as_ref().map(|dir| {
            format!("seal shares → {}: give each to a different person, then delete the directory", dir.display())
        }));
        lines.join("\n")
    }
}

/// Runs `init`. Only the public half of the operator's key is sent to the node.
pub(crate) async fn run(args: InitArgs, context: &Context) -> Result<(), Failure> {
    let socket = args.socket.clone().or_else(|| args.data_dir.as_ref().map(|dir| dir.join("admin.sock")));
    match (socket, args.join.clone()) {
        (Some(socket), None) => initialize(args, &socket, context).await,
        (None, _) if args.shares.seal_shares_dir.is_some() => {
            Err(Failure::new(Exit::Usage, "`--seal-shares-dir` needs a running node").hint("--data-dir DIR"))
        }
        #[cfg(feature = "server")]
        (Some(socket), Some(token_file)) => join::run(&token_file, &socket, context).await,
        #[cfg(feature = "server")]
        (None, _) => new_node::run(&args, context).await,
        #[cfg(not(feature = "server"))]
        _ => Err(Failure::new(Exit::Usage, "this client-only build cannot create or join a node")),
    }
}

/// Initializes the cluster on a running node.
async fn initialize(mut args: InitArgs, socket: &Path, context: &Context) -> Result<(), Failure> {
    questions::require(&[("--trust-domain", args.trust_domain.is_some())])?;
    let channel = wait_for_admin_socket(socket).await?;
    let public_key =
        args.public_key_file.as_ref().map(|file| cli_common::enrollment::public_key(Some(file))).transpose()?;
    if public_key.is_none() {
        check_no_cluster(context)?;
    }
    let status = seal_status(&channel).await?;
    // An initialized node refuses the request, so asking about its seal would only waste the user's time.
    let can_ask = questions::has_terminal() && !status.initialized;
    let trust_domain = args.trust_domain()?;
    if can_ask && matches!(status.seal_type.as_str(), "shamir" | "awskms") && args.shares.seal_shares_dir.is_none() {
        args.shares.seal_shares_dir = Some(questions::ask_directory("new directory for the seal's shares", None)?);
    }
    let mut created = Created::default();
    let (operator_spki, credentials_dir) = match public_key {
        Some(public_key) => (public_key, None),
        None => {
            // The key is never removed: a concurrent `init` may have enrolled it, and a second attempt reuses it.
            created.parents(&context.credentials_dir()?);
            let dir = CredentialsDir::create(context.credentials_dir()?)?;
            (args.key.load_or_generate_key(&dir, context)?.spki_der(), Some(dir))
        }
    };
    let shares_dir = args.shares.seal_shares_dir.as_deref();
    shares_dir.inspect(|dir| created.parents(dir));
    args.shares.create_dir()?;
    let request = |seal_passphrase: Option<SecretBytes>| InitRequest {
        trust_domain: trust_domain.to_string(),
        operator_name: args.operator.to_string(),
        operator_spki: operator_spki.clone(),
        seal_passphrase: seal_passphrase.map(|secret| secret.expose().to_vec()).unwrap_or_default(),
        seal_shares: shares_dir.map_or(0, |_| args.shares.seal_shares.into()),
        seal_threshold: shares_dir.map_or(0, |_| args.shares.seal_threshold.into()),
    };
    let read_passphrase = || args.seal_passphrase("new seal passphrase");
    let has_file = args.seal_passphrase_file.is_some();
    let passphrase = has_file.then(read_passphrase).transpose()?;
    // The node completes the request even if this process ends, and its response has the only copy of the shares.
    finish_despite_signal(async {
        let mut result = channel.unary(request(passphrase)).await;
        // Only the node knows whether it has its own passphrase file, so ask after it has refused.
        let may_need_passphrase = matches!(status.seal_type.as_str(), "passphrase" | "") && shares_dir.is_none();
        if can_ask && may_need_passphrase && !has_file && result.as_ref().is_err_and(is_refused) {
            result = channel.unary(request(Some(read_passphrase()?))).await;
        }
        let mut response = result.map_err(|status| Error::from_status(&status))?.into_inner();
        created.keep();
        let shares = std::mem::take(&mut response.seal_shares);
        save_shares(shares_dir, shares.into_iter().map(|share| SecretBytes::from_vec(share.into_bytes())));
        let view = InitView::save(response, credentials_dir.as_ref(), context, &channel).await?;
        context.print(&InitView { seal_shares_dir: args.shares.seal_shares_dir.clone(), ..view })?;
        wait_until_ready(&channel, context).await;
        Ok(())
    })
    .await
}

impl InitView {
    /// Saves the operator's profile if its key is on this machine, and describes the new cluster.
    async fn save(
        response: InitResponse,
        credentials_dir: Option<&CredentialsDir>,
        context: &Context,
        node: &Channel,
    ) -> Result<Self, Failure> {
        let InitResponse { cluster_id, cluster_key_hash, operator, operator_expire_time, .. } = response;
        let enrollment = Enrollment { cluster_id, cluster_key_hash, operator };
        let mut address = None;
        if let Some(dir) = credentials_dir {
            save_profile(dir, &enrollment, context, node).await?;
        } else if let Some(key) = SpkiHash::from_hex(&enrollment.cluster_key_hash)
            && let Ok(document) = trust_document(node, key).await
        {
            address = document.statement().nodes.first().map(|node| node.api_address.to_string());
        }
        let Enrollment { cluster_id, cluster_key_hash, operator } = enrollment;
        Ok(Self {
            cluster_id,
            cluster_key_hash,
            operator,
            operator_expire_time: rfc3339(operator_expire_time.as_ref()),
            credentials_dir: credentials_dir.map(|dir| dir.path().to_owned()),
            seal_shares_dir: None,
            expires: operator_expire_time.as_ref().map(|time| format_date(from_wire_time(time))).unwrap_or_default(),
            address: address.unwrap_or_else(|| "HOST:PORT".to_owned()),
        })
    }
}

/// Fails if the credentials directory is already in use for a cluster.
fn check_no_cluster(context: &Context) -> Result<(), Failure> {
    let Some((dir, profile)) = context.saved_cluster()? else { return Ok(()) };
    let message =
        format!("`{}` already holds the credentials of {} for another cluster", dir.path().display(), profile.name);
    Err(Failure::new(Exit::Conflict, message)
        .hint("unset CHANCERY_CREDENTIALS, or pass a new directory with --credentials"))
}

/// Returns whether the node rejected an `InitRequest` without changing anything.
fn is_refused(status: &tonic::Status) -> bool {
    matches!(Error::from_status(status).reason(), Some(Reason::InvalidArgument | Reason::AlreadyInitialized))
}

/// Waits until a new node is ready, because the user's next command may need its certificates or the bundle. Only warns
/// if it is not, because the node belongs to the cluster either way.
async fn wait_until_ready(node: &Channel, context: &Context) {
    let fetch = async || seal_status(node).await;
    let status = poll_while_starting(context.timeout(), fetch, |status: &SealStatus| !status.ready).await;
    if !status.is_ok_and(|status| status.ready) {
        note("warning: the node is not ready yet: see `chancery cluster status` and the node's log");
    }
}

/// Connects to the admin socket of a node that may have just been started.
async fn wait_for_admin_socket(socket: &Path) -> Result<Channel, Failure> {
    let deadline = Instant::now() + START_TIMEOUT;
    // Waiting does not help if the directory is wrong, or belongs to another user.
    let is_starting = || socket.parent().is_some_and(Path::is_dir) && socket.try_exists().is_ok();
    loop {
        match admin_channel(socket).await {
            Err(_) if is_starting() && Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}
