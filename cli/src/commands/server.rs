//! `chancery server`: runs a node until it is told to stop.

use std::future::Future;
use std::net::SocketAddr;
use std::path::PathBuf;

use chancery_client::token::JoinToken;
use clap::{Args, ValueEnum};
use server::config::{
    Config, Listener, LogFormat, LogSettings, SealKind, SealSettings, Settings, TlsSettings, WebSettings,
};
use tokio::io::AsyncReadExt as _;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::private_memory;
use crate::reload::{self, FilterHandle};

/// Arguments of `server`; each is also a setting of the file and, as CHANCERY_…, of the environment.
#[derive(Args, Debug)]
pub(crate) struct ServerArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// File of mode 0600 with a join token of `chancery cluster token --for node`; for the first start only
    #[arg(long, value_name = "FILE")]
    join: Option<PathBuf>,
    /// Join without a vote: the node answers reads and uses of keys, and votes once `chancery cluster promote` says so
    #[arg(long, requires = "join")]
    learner: bool,
    /// End when standard input closes, so that a node never outlives whoever started it
    #[arg(long, hide = true)]
    until_stdin_closes: bool,
    /// Certificate chain that the API presents to standard TLS clients, instead of the one under the API root
    #[arg(long, value_name = "FILE")]
    tls_certificate: Option<PathBuf>,
    /// Private key for --tls-certificate
    #[arg(long, value_name = "FILE")]
    tls_key: Option<PathBuf>,
    /// What is logged, for example info or warn,raft=debug
    #[arg(long, value_name = "FILTER")]
    log_level: Option<String>,
    /// Shape of the log on stderr
    #[arg(long, value_name = "FORMAT")]
    log_format: Option<LogShape>,
}

/// Where a node is: its folder, its addresses, its seal.
#[derive(Args, Clone, Debug)]
pub(crate) struct NodeArgs {
    /// Configuration file (TOML)
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Where the node keeps everything
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    ports: Ports,
    /// Type of seal that protects the root key on this node's disk. There is no default: `init` chooses it for a new
    /// cluster, and a joining node inherits a type that the cluster allows. `file` is for development, and is used only
    /// if named here
    #[arg(long, value_name = "TYPE")]
    seal: Option<Seal>,
    /// File of mode 0600 with the passphrase of the seal; without it the node waits for `chancery seal unseal`
    #[arg(long, value_name = "FILE")]
    seal_passphrase_file: Option<PathBuf>,
}

/// Where the ports listen and how others reach them.
#[derive(Args, Clone, Debug)]
pub(crate) struct Ports {
    /// Address of the API
    #[arg(long, value_name = "IP:PORT")]
    api_listen: Option<SocketAddr>,
    /// How clients reach the API
    #[arg(long, value_name = "HOST:PORT")]
    api_advertise: Option<String>,
    /// Address of the peer port
    #[arg(long, value_name = "IP:PORT")]
    peer_listen: Option<SocketAddr>,
    /// How members reach the peer port
    #[arg(long, value_name = "HOST:PORT")]
    peer_advertise: Option<String>,
    /// Address of health and metrics
    #[arg(long, value_name = "IP:PORT")]
    health_listen: Option<SocketAddr>,
    /// Address at which others read this trust domain's bundle and the keys of its tokens; none without it
    #[arg(long, value_name = "IP:PORT")]
    web_listen: Option<SocketAddr>,
    /// The URL by which relying parties of OpenID Connect know this trust domain; the same on every node
    #[arg(long, value_name = "URL")]
    web_issuer: Option<String>,
}

/// The seals there are.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Seal {
    /// A key file beside the data: for development only
    File,
    /// A passphrase through argon2id
    Passphrase,
    /// A key split into shares, some of which have to meet
    Shamir,
    /// A key in the token that the configuration names under `[seal.pkcs11]`
    Pkcs11,
}

/// Shapes of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum LogShape {
    /// For people
    Text,
    /// One JSON object a line
    Json,
}

/// Runs the node.
pub(crate) async fn run(args: ServerArgs) -> Result<(), Failure> {
    private_memory::keep()?;
    let until_stdin_closes = args.until_stdin_closes;
    let format = args.log_format.map(|shape| match shape {
        LogShape::Text => LogFormat::Text,
        LogShape::Json => LogFormat::Json,
    });
    let log = LogSettings { level: args.log_level, format };
    let tls = TlsSettings { certificate: args.tls_certificate, key: args.tls_key };
    let (node, flags) = (args.node, Settings { log, tls, ..Settings::default() });
    let load = move || node.clone().load(flags.clone());
    let initial = load()?;
    let mut config = initial.clone();
    config.join_as_learner = args.learner;
    // It opens nothing twice, so it may be gone when the node starts again.
    let is_needed = |path: &&PathBuf| path.exists() || !server::belongs_to_a_cluster(&config.data_dir);
    let join = args.join.as_ref().filter(is_needed).map(|path| super::agent::read_token(path)).transpose()?;
    let filter = start_logging(&config.log_level, config.log_format)?;
    let reloading = reload::log_level_on_sighup(filter, move || {
        let reloaded = load()?;
        if (Config { log_level: initial.log_level.clone(), ..reloaded.clone() }) != initial {
            tracing::warn!("settings other than `log.level` have changed; restart the node to apply them");
        }
        Ok(reloaded.log_level)
    })?;
    let (signal, stop) = (stop_signal(until_stdin_closes)?, CancellationToken::new());
    let told = stop.clone();
    tokio::spawn(async move {
        signal.await;
        told.cancel();
    });
    let token = match join {
        Some(token) => Some(encoded(&token)?),
        None => None,
    };
    tokio::select! {
        ran = server::run(config, token, stop) => ran.map_err(|error| Failure::new(Exit::Failed, error.to_string())),
        never = reloading => match never {},
    }
}

/// The node redeems the whole text; it is parsed before so that a damaged one is refused here.
fn encoded(token: &JoinToken) -> Result<String, Failure> {
    let text = token.encode().map_err(|error| Failure::new(Exit::Invalid, error.to_string()))?;
    Ok(text.as_str().to_owned())
}

/// Starts logging to stderr. Values of secret types print redacted wherever they turn up.
pub(crate) fn start_logging(filter: &str, format: LogFormat) -> Result<FilterHandle, Failure> {
    let (filter, handle) = tracing_subscriber::reload::Layer::new(reload::parse_filter(filter)?);
    let registry = tracing_subscriber::registry().with(filter);
    let output = tracing_subscriber::fmt::layer()
        .with_ansi(std::io::IsTerminal::is_terminal(&std::io::stderr()))
        .with_writer(std::io::stderr);
    let started = match format {
        LogFormat::Text => registry.with(output).try_init(),
        LogFormat::Json => registry.with(output.json()).try_init(),
    };
    started.map_err(|error| Failure::new(Exit::Failed, format!("logging could not be started: {error}")))?;
    Ok(handle)
}

/// Resolves when the process is told to stop: SIGTERM, Ctrl-C, or standard input closing where that was asked for.
pub(crate) fn stop_signal(until_stdin_closes: bool) -> Result<impl Future<Output = ()> + Send + 'static, Failure> {
    let failed = |error| Failure::new(Exit::Failed, format!("signals cannot be received: {error}"));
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

/// Resolves when nobody can write to standard input any more.
pub(crate) async fn stdin_closed() {
    let (mut stdin, mut ignored) = (tokio::io::stdin(), [0; 64]);
    while stdin.read(&mut ignored).await.is_ok_and(|got| got > 0) {}
}

impl NodeArgs {
    /// The settings: file, then environment, then these flags and `more`.
    pub(crate) fn load(self, more: Settings) -> Result<Config, Failure> {
        let file = self.config.clone();
        Config::load(file.as_deref(), self.settings().overridden_by(more)).map_err(|error| {
            Failure::new(Exit::Usage, error.to_string()).hint("deploy/conf has an example of every setting")
        })
    }

    /// The flags as settings, which override file and environment.
    fn settings(self) -> Settings {
        let Ports { api_listen, api_advertise, peer_listen, peer_advertise, health_listen, web_listen, web_issuer } =
            self.ports;
        let kind = self.seal.map(|seal| match seal {
            Seal::File => SealKind::File,
            Seal::Passphrase => SealKind::Passphrase,
            Seal::Shamir => SealKind::Shamir,
            Seal::Pkcs11 => SealKind::Pkcs11,
        });
        Settings {
            data_dir: self.data_dir,
            api: Listener { listen: api_listen, advertise: api_advertise },
            peer: Listener { listen: peer_listen, advertise: peer_advertise },
            health: Listener { listen: health_listen, advertise: None },
            web: WebSettings { listen: web_listen, issuer: web_issuer, ..WebSettings::default() },
            seal: SealSettings { kind, passphrase_file: self.seal_passphrase_file, ..SealSettings::default() },
            ..Settings::default()
        }
    }
}
