//! Finds and loads a node's configuration, for the commands that run a node or read its files.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use cli_common::context::named;
use cli_common::input::passphrase;
use cli_common::{Exit, Failure};
use crypto::SecretBytes;
use server::config::{Config, ConfigError, SealKind, Settings, apply_flag};

/// Options for a node's data directory, site, addresses and seal.
#[derive(Args, Clone, Debug)]
pub(crate) struct NodeArgs {
    /// Configuration file (TOML) [default: without a data directory, the one that `chancery init` wrote]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The node's data directory
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Site that the node is in, such as a data center or a region [default: default]
    #[arg(long, value_name = "NAME")]
    site: Option<String>,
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
    /// Address that serves CRLs, OCSP and CA certificates over plain HTTP; disabled if omitted
    #[arg(long, value_name = "IP:PORT")]
    pki_listen: Option<SocketAddr>,
    /// Address that serves the Vault-compatible API over TLS; disabled if omitted
    #[arg(long, value_name = "IP:PORT")]
    vault_listen: Option<SocketAddr>,
    /// Address that serves the AWS KMS and STS APIs over TLS; disabled if omitted
    #[arg(long, value_name = "IP:PORT")]
    aws_listen: Option<SocketAddr>,
    /// Address that serves KMIP over mutual TLS, usually on port 5696; disabled if omitted
    #[arg(long, value_name = "IP:PORT")]
    kmip_listen: Option<SocketAddr>,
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

/// Returns the path of the settings that `chancery init` writes for the current user.
pub(crate) fn user_config_file() -> Result<PathBuf, Failure> {
    Ok(named::config_dir()?.join("chancery.toml"))
}

/// Returns `config`, or else the user's file if it exists and no data directory was given.
pub(crate) fn config_file(config: Option<&Path>, data_dir: Option<&Path>) -> Option<PathBuf> {
    let has_data_dir = data_dir.is_some() || std::env::var_os("CHANCERY_DATA_DIR").is_some();
    config.map(Path::to_owned).or_else(|| user_config_file().ok().filter(|file| !has_data_dir && file.exists()))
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
    pub(crate) fn load(self, overrides: impl FnOnce(&mut Settings)) -> Result<Config, Failure> {
        let file = self.config_file();
        let flags = |settings: &mut Settings| {
            self.apply(settings);
            overrides(settings);
        };
        Config::load(file.as_deref(), flags).map_err(|error| {
            let hint = match error {
                ConfigError::NoDataDir => "`chancery init` creates a node for this user",
                _ => "see deploy/conf for an example of every setting",
            };
            Failure::new(Exit::Usage, error.to_string()).hint(hint)
        })
    }

    fn config_file(&self) -> Option<PathBuf> {
        config_file(self.config.as_deref(), self.data_dir.as_deref())
    }

    /// Overrides the settings whose flags were given.
    fn apply(self, settings: &mut Settings) {
        let kind = self.seal.map(|seal| match seal {
            SealArg::File => SealKind::File,
            SealArg::Passphrase => SealKind::Passphrase,
            SealArg::Shamir => SealKind::Shamir,
            SealArg::Pkcs11 => SealKind::Pkcs11,
            SealArg::AwsKms => SealKind::AwsKms,
        });
        apply_flag(&mut settings.data_dir, self.data_dir);
        apply_flag(&mut settings.site, self.site);
        apply_flag(&mut settings.api.listen, self.ports.api_listen);
        apply_flag(&mut settings.api.advertise, self.ports.api_advertise);
        apply_flag(&mut settings.peer.listen, self.ports.peer_listen);
        apply_flag(&mut settings.peer.advertise, self.ports.peer_advertise);
        apply_flag(&mut settings.health.listen, self.ports.health_listen);
        apply_flag(&mut settings.web.listen, self.ports.web_listen);
        apply_flag(&mut settings.web.issuer, self.ports.web_issuer);
        apply_flag(&mut settings.console.enabled, self.ports.console_enabled);
        apply_flag(&mut settings.console.url, self.ports.console_url);
        apply_flag(&mut settings.console.listen, self.ports.console_listen);
        apply_flag(&mut settings.pki.listen, self.ports.pki_listen);
        apply_flag(&mut settings.vault.listen, self.ports.vault_listen);
        apply_flag(&mut settings.aws.listen, self.ports.aws_listen);
        apply_flag(&mut settings.kmip.listen, self.ports.kmip_listen);
        apply_flag(&mut settings.seal.kind, kind);
        apply_flag(&mut settings.seal.passphrase_file, self.seal_passphrase_file);
    }
}
