//! `chancery server`: runs a node until it is stopped.

mod huge_pages;

use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

use chancery_client::Error;
use chancery_client::proto::cluster::v1::UnsealRequest;
use clap::Args;
use cli_common::admin_socket::{POLL_INTERVAL, admin_channel, seal_status};
use cli_common::output::note;
use cli_common::process::{private_memory, stdin_closed};
use cli_common::{Exit, Failure};
use crypto::SecretBytes;
use proto::rpc::RpcChannel as _;
use server::config::{Config, LogFormat, Settings, apply_flag};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use transport::join_token::JoinToken;

use crate::shared::backups::BACKUP_KEY_FILE;
use crate::shared::join_token::read_join_token;
use crate::shared::logging::{self, LogFormatArg, start_logging};
use crate::shared::node_args::{NodeArgs, ask_for_passphrase};
use crate::shared::stop_signal::stop_signal;

/// Arguments of `server`. Settings can also come from the configuration file or from `CHANCERY_…` environment
/// variables.
#[derive(Args, Debug)]
pub(crate) struct ServerArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// File (mode 0600) with a join token from `chancery cluster token create --for node`; needed only for the first start
    #[arg(long, value_name = "FILE")]
    join: Option<PathBuf>,
    /// Join as a learner, which serves reads and cryptographic operations but does not vote until `chancery cluster
    /// promote`
    #[arg(long, requires = "join")]
    learner: bool,
    /// If the node belongs to no cluster, accept a join token from `chancery init --join` or `chancery kubernetes init`
    #[arg(long)]
    wait_for_token: bool,
    /// At startup, move a backup that was restored to this directory into the data directory, unless the node belongs
    /// to a cluster; both must be on one file system
    #[arg(long, value_name = "DIR", conflicts_with = "join")]
    restored_dir: Option<PathBuf>,
    /// Exit when standard input closes, so that the node does not outlive its parent process
    #[arg(long, hide = true)]
    until_stdin_closes: bool,
    /// Certificate chain that the API presents to standard TLS clients, instead of the one issued by the API root
    #[arg(long, value_name = "FILE")]
    tls_certificate: Option<PathBuf>,
    /// Private key for --tls-certificate
    #[arg(long, value_name = "FILE")]
    tls_key: Option<PathBuf>,
    /// Log filter, for example info or warn,kernel=debug
    #[arg(long, value_name = "FILTER")]
    log_level: Option<String>,
    /// Format of the log on stderr
    #[arg(long, value_name = "FORMAT")]
    log_format: Option<LogFormatArg>,
}

/// Runs the node.
pub(crate) async fn run(args: ServerArgs) -> Result<(), Failure> {
    private_memory::protect()?;
    huge_pages::disable();
    let until_stdin_closes = args.until_stdin_closes;
    let format = args.log_format.map(LogFormat::from);
    let flags = move |settings: &mut Settings| {
        apply_flag(&mut settings.log.level, args.log_level);
        apply_flag(&mut settings.log.format, format);
        apply_flag(&mut settings.tls.certificate, args.tls_certificate);
        apply_flag(&mut settings.tls.key, args.tls_key);
    };
    let load = move || args.node.clone().load(flags.clone());
    let initial = load()?;
    let mut config = initial.clone();
    config.join_as_learner = args.learner;
    config.waits_for_token = args.wait_for_token;
    // A join token is single-use, so its file may be missing once the node has joined.
    let is_needed = |path: &&PathBuf| path.exists() || !server::belongs_to_a_cluster(&config.data_dir);
    let join = args.join.as_ref().filter(is_needed).map(|path| read_join_token(path)).transpose()?;
    let is_member = server::belongs_to_a_cluster(&config.data_dir);
    let passphrase = if is_member || join.is_some() { ask_for_passphrase(&config, !is_member)? } else { None };
    let admin_socket = config.data_dir.join("admin.sock");
    let filter = start_logging(&config.log_level, config.log_format)?;
    if let Some(key) = std::env::home_dir().map(|home| home.join(BACKUP_KEY_FILE)).filter(|key| key.exists()) {
        tracing::warn!("move `{}` off this machine: with a backup, it reveals every key", key.display());
    }
    if let Some(restored) = &args.restored_dir {
        server::restore::adopt(restored, &config.data_dir).map_err(|reason| Failure::new(Exit::Failed, reason))?;
    }
    let reloading = logging::log_level_on_sighup(filter, move || {
        let reloaded = load()?;
        if (Config { log_level: initial.log_level.clone(), ..reloaded.clone() }) != initial {
            tracing::warn!("settings other than `log.level` have changed; restart the node to apply them");
        }
        Ok(reloaded.log_level)
    })?;
    let signal = stop_signal(false)?;
    let drain = CancellationToken::new();
    let stop = CancellationToken::new();
    let drain_on_signal = drain.clone();
    let stop_on_signal = stop.clone();
    let was_prompted = passphrase.is_some();
    tokio::spawn(async move {
        let second_signal = async {
            signal.await;
            let second = stop_signal(false);
            drain_on_signal.cancel();
            if let Ok(second) = second {
                second.await;
            }
        };
        tokio::select! {
            () = second_signal => {}
            () = stdin_closed(), if until_stdin_closes => {}
            Some(()) = terminal_closed(), if was_prompted => {}
        }
        stop_on_signal.cancel();
    });
    // The node redeems the encoded token. It was parsed only to reject a corrupt one early.
    let token = join.as_ref().map(JoinToken::encode).transpose();
    let token = token.map_err(|error| Failure::new(Exit::Invalid, error.to_string()))?;
    let node = server::run(config, token.map(|text| text.as_str().to_owned()), drain, stop.clone());
    tokio::pin!(node);
    let result = tokio::select! {
        result = &mut node => result,
        Err(failure) = unseal(&admin_socket, passphrase) => {
            stop.cancel();
            let _stopped = node.await;
            return Err(failure);
        }
        never = reloading => match never {},
    };
    result.map_err(|error| {
        // A service manager does not restart the node after a usage error.
        let exit = if matches!(error, server::RunError::Halted(_)) { Exit::Usage } else { Exit::Failed };
        Failure::new(exit, error.to_string())
    })
}

/// Resolves when the terminal is closed. Other causes of SIGHUP only reload the log level.
async fn terminal_closed() -> Option<()> {
    let mut hangups = signal(SignalKind::hangup()).ok()?;
    while std::io::stdin().is_terminal() {
        hangups.recv().await?;
    }
    Some(())
}

/// Unseals the node of this process with the passphrase, if there is one, once the node belongs to a cluster.
async fn unseal(admin_socket: &Path, passphrase: Option<SecretBytes>) -> Result<(), Failure> {
    let Some(passphrase) = passphrase else { return Ok(()) };
    let channel = loop {
        // Sleeping first lets this node lock the data directory, so that the socket is not another node's.
        tokio::time::sleep(POLL_INTERVAL).await;
        if let Ok(channel) = admin_channel(admin_socket).await
            && seal_status(&channel).await.is_ok_and(|status| status.initialized)
        {
            break channel;
        }
    };
    let request = UnsealRequest { passphrase: passphrase.expose().to_vec(), share: String::new() };
    channel.unary(request).await.map_err(|status| Error::from_status(&status))?;
    note("The node is unsealed, and Ctrl-C stops it. In another terminal, try `chancery console`.");
    Ok(())
}
