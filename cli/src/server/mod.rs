//! `chancery server`: runs a node until it is stopped.

use std::future::Future;
use std::io::IsTerminal as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use chancery_client::Error;
use chancery_client::proto::cluster::v1::UnsealRequest;
use clap::{Args, ValueEnum};
use crypto::SecretBytes;
use proto::rpc::RpcChannel as _;
use server::config::{
    CompatSettings, Config, ConfigError, ConsoleSettings, Listener, LogFormat, LogSettings, PkiSettings, SealKind,
    SealSettings, Settings, TlsSettings, WebSettings,
};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use transport::join_token::JoinToken;
use transport::private_file;
use zeroize::Zeroizing;

use super::init::new_node::BACKUP_KEY_FILE;
use super::init::{POLL_INTERVAL, admin_channel, seal_status};
use crate::context::named;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::input::passphrase;
use crate::output::note;
use crate::process::log_reload;
use crate::process::log_reload::FilterHandle;
use crate::process::{huge_pages, private_memory, stdin_closed};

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

/// Options for a node's data directory, addresses and seal.
#[derive(Args, Clone, Debug)]
pub(crate) struct NodeArgs {
    /// Configuration file (TOML) [default: without a data directory, the one that `chancery init` wrote]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The node's data directory
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    ports: AddressArgs,
    /// Type of seal that protects the root key on this node's disk. There is no default: `init` chooses it for a new
    /// cluster, and a joining node inherits a type that the cluster allows. `file` is for development, and is used only
    /// if named here
    #[arg(long, value_name = "TYPE")]
    seal: Option<SealArg>,
    /// File (mode 0600) with the seal passphrase; if omitted, it is asked for in a terminal, or the node waits for
    /// `chancery seal unseal`
    #[arg(long, value_name = "FILE")]
    seal_passphrase_file: Option<PathBuf>,
}

/// Options for a node's listen and advertise addresses.
#[derive(Args, Clone, Debug)]
pub(crate) struct AddressArgs {
    /// Listen address of the API
    #[arg(long, value_name = "IP:PORT")]
    api_listen: Option<SocketAddr>,
    /// Address that clients use to reach the API
    #[arg(long, value_name = "HOST:PORT")]
    api_advertise: Option<String>,
    /// Listen address of the peer port
    #[arg(long, value_name = "IP:PORT")]
    peer_listen: Option<SocketAddr>,
    /// Address that other nodes use to reach the peer port
    #[arg(long, value_name = "HOST:PORT")]
    peer_advertise: Option<String>,
    /// Listen address for health checks and metrics
    #[arg(long, value_name = "IP:PORT")]
    health_listen: Option<SocketAddr>,
    /// Listen address for publishing the trust bundle and JWT signing keys; disabled if omitted
    #[arg(long, value_name = "IP:PORT")]
    web_listen: Option<SocketAddr>,
    /// OpenID Connect issuer URL of this trust domain; must be the same on every node
    #[arg(long, value_name = "URL")]
    web_issuer: Option<String>,
    /// Whether this node serves the web console [default: true]
    #[arg(long, value_name = "BOOL")]
    console_enabled: Option<bool>,
    /// URL at which browsers reach the API port, such as that of a load balancer
    #[arg(long, value_name = "URL")]
    console_url: Option<String>,
    /// Loopback address that also serves the console, without TLS; disabled if omitted
    #[arg(long, value_name = "IP:PORT")]
    console_listen: Option<SocketAddr>,
    /// Address that serves CRLs and CA certificates over plain HTTP; disabled if omitted
    #[arg(long, value_name = "IP:PORT")]
    pki_listen: Option<SocketAddr>,
    /// Address that serves the Vault-compatible API over TLS; disabled if omitted
    #[arg(long, value_name = "IP:PORT")]
    vault_listen: Option<SocketAddr>,
    /// Address that serves the AWS KMS and STS APIs over TLS; disabled if omitted
    #[arg(long, value_name = "IP:PORT")]
    aws_listen: Option<SocketAddr>,
}

/// Values of `--seal`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum SealArg {
    /// A key file stored with the data; for development only
    File,
    /// A key derived from a passphrase with Argon2id
    Passphrase,
    /// A key split into Shamir shares, a threshold of which is needed to unseal
    Shamir,
    /// A key in the HSM configured under `[seal.pkcs11]`
    Pkcs11,
    /// The AWS KMS key configured under `[seal.awskms]`, with Shamir shares for recovery
    #[value(name = "awskms")]
    AwsKms,
}

/// Values of `--log-format`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum LogFormatArg {
    /// Human-readable text
    Text,
    /// One JSON object per line
    Json,
}

/// Runs the node.
pub(crate) async fn run(args: ServerArgs) -> Result<(), Failure> {
    private_memory::protect()?;
    huge_pages::disable();
    let until_stdin_closes = args.until_stdin_closes;
    let format = args.log_format.map(LogFormat::from);
    let log = LogSettings { level: args.log_level, format };
    let tls = TlsSettings { certificate: args.tls_certificate, key: args.tls_key };
    let (node, flags) = (args.node, Settings { log, tls, ..Settings::default() });
    let load = move || node.clone().load(flags.clone());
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
    let reloading = log_reload::log_level_on_sighup(filter, move || {
        let reloaded = load()?;
        if (Config { log_level: initial.log_level.clone(), ..reloaded.clone() }) != initial {
            tracing::warn!("settings other than `log.level` have changed; restart the node to apply them");
        }
        Ok(reloaded.log_level)
    })?;
    let (signal, stop) = (stop_signal(until_stdin_closes)?, CancellationToken::new());
    let stop_on_signal = stop.clone();
    let was_prompted = passphrase.is_some();
    tokio::spawn(async move {
        tokio::select! {
            () = signal => {}
            Some(()) = terminal_closed(), if was_prompted => {}
        }
        stop_on_signal.cancel();
    });
    let token = match join {
        Some(token) => Some(encode_join_token(&token)?),
        None => None,
    };
    let node = server::run(config, token, stop.clone());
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
    result.map_err(|error| Failure::new(Exit::Failed, error.to_string()))
}

/// Resolves when the terminal is closed. Other causes of SIGHUP only reload the log level.
async fn terminal_closed() -> Option<()> {
    let mut hangups = signal(SignalKind::hangup()).ok()?;
    while std::io::stdin().is_terminal() {
        hangups.recv().await?;
    }
    Some(())
}

/// Asks for the seal passphrase if the configuration needs one and names no file. Returns `None` without a terminal,
/// and in a background job, which a prompt would suspend.
pub(crate) fn ask_for_passphrase(config: &Config, is_new: bool) -> Result<Option<SecretBytes>, Failure> {
    let is_foreground = rustix::termios::tcgetpgrp(std::io::stdin()).is_ok_and(|id| id == rustix::process::getpgrp());
    if config.seal != Some(SealKind::Passphrase) || config.passphrase_file.is_some() || !is_foreground {
        return Ok(None);
    }
    let secret = if is_new {
        passphrase::read_new(None, "new seal passphrase for this node: ", "--seal-passphrase-file")
    } else {
        passphrase::read_existing(None, "seal passphrase: ", "--seal-passphrase-file")
    };
    secret.map(|secret| (!secret.is_empty()).then_some(secret)).map_err(|reason| Failure::new(Exit::Denied, reason))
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

/// Returns the path of the settings that `chancery init` writes for the current user.
pub(crate) fn user_config_file() -> Result<PathBuf, Failure> {
    Ok(named::config_dir()?.join("chancery.toml"))
}

/// Encodes a join token for the node to redeem. The token is parsed first only to reject a corrupt one early.
fn encode_join_token(token: &JoinToken) -> Result<String, Failure> {
    let text = token.encode().map_err(|error| Failure::new(Exit::Invalid, error.to_string()))?;
    Ok(text.as_str().to_owned())
}

/// Starts logging to stderr. Secret types are always redacted in the output.
pub(crate) fn start_logging(filter: &str, format: LogFormat) -> Result<FilterHandle, Failure> {
    let (filter, handle) = tracing_subscriber::reload::Layer::new(log_reload::parse_filter(filter)?);
    let registry = tracing_subscriber::registry().with(filter);
    let output = tracing_subscriber::fmt::layer()
        .with_ansi(std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty()))
        .with_writer(std::io::stderr);
    let started = match format {
        LogFormat::Text => registry.with(output).try_init(),
        LogFormat::Json => registry.with(output.json()).try_init(),
    };
    started.map_err(|error| Failure::new(Exit::Failed, format!("cannot initialize logging: {error}")))?;
    Ok(handle)
}

/// Returns a future that resolves on SIGTERM, on SIGINT, or when standard input closes if `until_stdin_closes` is set.
pub(crate) fn stop_signal(until_stdin_closes: bool) -> Result<impl Future<Output = ()> + Send + 'static, Failure> {
    let failed = |error| Failure::new(Exit::Failed, format!("cannot install signal handlers: {error}"));
    let mut terminate = signal(SignalKind::terminate()).map_err(failed)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
            () = stdin_closed(), if until_stdin_closes => {}
        }
    })
}

impl From<LogFormatArg> for LogFormat {
    fn from(arg: LogFormatArg) -> Self {
        match arg {
            LogFormatArg::Text => Self::Text,
            LogFormatArg::Json => Self::Json,
        }
    }
}

impl NodeArgs {
    /// Uses `file` as the configuration file, if it exists and there is no other file and no data directory.
    pub(crate) fn or_config_file(mut self, file: &Path) -> Self {
        if self.config_file().is_none() && self.data_dir.is_none() && file.exists() {
            self.config = Some(file.to_owned());
        }
        self
    }

    /// Loads the configuration. Later sources override earlier ones: the file, the environment, these flags, then
    /// `overrides`.
    pub(crate) fn load(self, overrides: Settings) -> Result<Config, Failure> {
        let file = self.config_file();
        Config::load(file.as_deref(), self.into_settings().overridden_by(overrides)).map_err(|error| {
            let hint = match error {
                ConfigError::NoDataDir => "`chancery init` creates a node for this user",
                _ => "see deploy/conf for an example of every setting",
            };
            Failure::new(Exit::Usage, error.to_string()).hint(hint)
        })
    }

    /// Returns `--config`, or else the user's file if it exists and no data directory was given.
    fn config_file(&self) -> Option<PathBuf> {
        let has_data_dir = self.data_dir.is_some() || std::env::var_os("CHANCERY_DATA_DIR").is_some();
        self.config.clone().or_else(|| user_config_file().ok().filter(|file| !has_data_dir && file.exists()))
    }

    /// Converts the flags to settings, which override the file and the environment.
    fn into_settings(self) -> Settings {
        let AddressArgs {
            api_listen,
            api_advertise,
            peer_listen,
            peer_advertise,
            health_listen,
            web_listen,
            web_issuer,
            console_enabled,
            console_url,
            console_listen,
            pki_listen,
            vault_listen,
            aws_listen,
        } = self.ports;
        let kind = self.seal.map(|seal| match seal {
            SealArg::File => SealKind::File,
            SealArg::Passphrase => SealKind::Passphrase,
            SealArg::Shamir => SealKind::Shamir,
            SealArg::Pkcs11 => SealKind::Pkcs11,
            SealArg::AwsKms => SealKind::AwsKms,
        });
        Settings {
            data_dir: self.data_dir,
            api: Listener { listen: api_listen, advertise: api_advertise },
            peer: Listener { listen: peer_listen, advertise: peer_advertise },
            health: Listener { listen: health_listen, advertise: None },
            web: WebSettings { listen: web_listen, issuer: web_issuer, ..WebSettings::default() },
            console: ConsoleSettings { enabled: console_enabled, url: console_url, listen: console_listen },
            pki: PkiSettings { listen: pki_listen },
            vault: CompatSettings { listen: vault_listen },
            aws: CompatSettings { listen: aws_listen },
            seal: SealSettings { kind, passphrase_file: self.seal_passphrase_file, ..SealSettings::default() },
            ..Settings::default()
        }
    }
}

/// Reads a join token from a file that only its owner can read.
pub(crate) fn read_join_token(path: &Path) -> Result<JoinToken, Failure> {
    let content = Zeroizing::new(private_file::read_secret(path)?);
    let text = std::str::from_utf8(&content)
        .map_err(|_| Failure::new(Exit::Invalid, format!("`{}` does not contain a join token", path.display())))?;
    JoinToken::parse(text).map_err(|error| {
        Failure::new(Exit::Invalid, error.to_string()).hint("chancery cluster token create --out FILE")
    })
}
