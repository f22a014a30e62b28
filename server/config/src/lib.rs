//! Node configuration from a TOML file, `CHANCERY_*` environment variables and flags, in increasing order of
//! precedence.
//!
//! The file is parsed into [`Settings`], whose optional fields the variables and then the flags override. [`Config`] is
//! the result with defaults applied. An unknown key is an error that reports the line and the expected keys.

mod acme;
mod audit;
mod audit_archive;
mod audit_sinks;
mod aws_kms;
mod bucket;
mod compat;
mod compliance;
mod connections;
mod console;
mod files;
mod kubernetes;
mod limits;
mod loopback;
mod pkcs11;
mod pki;
mod raft;
mod signals;
mod tls;
mod traces;
mod variables;
mod web;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub use audit_archive::{ArchiveConfig, ArchiveLocation, ArchiveSettings};
pub use audit_sinks::{SinkConfig, SinkKind, SinkSettings, SinkTarget, SinkTls, SyslogFraming};
pub use aws_kms::{AwsKmsConfig, AwsKmsSettings};
pub use bucket::{BucketLocation, BucketOptions, StorageApi};
use crypto::recipients::{RECIPIENTS_MAX, Recipient, abbreviate, check_same_type};
pub use limits::LimitSettings;
pub use pkcs11::{Pkcs11Config, Pkcs11Settings, TokenSelector};
use serde::Deserialize;
pub use signals::{PollConfig, PollCredentials, PollSettings, SignalSettings};
pub use state::SealKind;
pub use tls::TlsSettings;
pub use traces::{SampleRatio, TracingConfig, TracingSettings};
use types::Millis;
use types::limits::SITE_NAME_BYTES_MAX;
pub use web::{WebConfig, WebSettings};

pub use self::acme::{AcmeConfig, AcmeSettings};
pub use self::audit::{AuditConfig, AuditSettings, WhenFull};
pub use self::compat::CompatSettings;
pub use self::compliance::ComplianceSettings;
pub use self::connections::ConnectionSettings;
pub use self::console::{ConsoleConfig, ConsoleSettings};
pub use self::kubernetes::{KubernetesConfig, KubernetesSettings};
pub use self::pki::PkiSettings;
pub use self::raft::{RaftConfig, RaftSettings};

/// Logs Chancery at `info`, and dependencies only for warnings or errors. Two modules of openraft only report that
/// Raft has stopped, even after a clean stop. If it has failed, the node logs the cause itself.
const LOG_LEVEL_DEFAULT: &str =
    "info,openraft=error,openraft::raft=off,openraft::core::heartbeat=off,chunked_wal=warn,raft_log=warn,sled=warn";

/// Default for how far back a restore can go.
const BACKUP_RETENTION_DEFAULT: Duration = Duration::from_hours(7 * 24);

/// Default interval between scheduled backups.
const BACKUP_INTERVAL_DEFAULT: Duration = Duration::from_hours(6);

/// Longer than HAProxy (6 s) and the Helm chart's probe (9 s) take to notice that a node is not ready.
const DRAIN_PERIOD_DEFAULT: Millis = Millis::from_secs(10);

/// The systemd unit and the Helm chart allow a node this long, and 30 seconds more, to stop.
const DRAIN_PERIOD_MAX: Millis = Millis::from_secs(60);

/// The site of a node that names none.
const SITE_DEFAULT: &str = "default";

/// Minimum interval between scheduled backups.
const BACKUP_INTERVAL_MIN: Millis = Millis::from_secs(60);

/// The settings as the operator gave them. Unset fields fall back to the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Settings {
    /// The node's data directory. Each node needs its own.
    pub data_dir: Option<PathBuf>,
    /// The data center or availability zone that the node is in.
    pub site: Option<String>,
    /// How long the node keeps serving after SIGTERM, for example `10s`.
    pub drain_period: Option<String>,
    /// The gRPC API for workloads, admins and apps.
    pub api: Listener,
    /// The connection limits of the API port.
    pub connections: ConnectionSettings,
    /// An operator-supplied certificate for the API.
    pub tls: TlsSettings,
    /// The port for traffic between nodes.
    pub peer: Listener,
    /// The timeouts for peers and disks.
    pub raft: RaftSettings,
    /// Health and metrics, plain HTTP.
    pub health: Listener,
    /// The web port, which publishes the trust domain's public keys.
    pub web: WebSettings,
    /// The web console.
    pub console: ConsoleSettings,
    /// The plain HTTP listener for CRLs and CA certificates.
    pub pki: PkiSettings,
    /// The Vault-compatible API.
    pub vault: CompatSettings,
    /// The AWS KMS API.
    pub aws: CompatSettings,
    /// The KMIP port.
    pub kmip: CompatSettings,
    /// The seal that protects the root key on this node's disk.
    pub seal: SealSettings,
    /// The audit log.
    pub audit: AuditSettings,
    /// Backups.
    pub backup: BackupSettings,
    /// The Shared Signals receiver.
    pub signals: SignalSettings,
    /// Continuous compliance.
    pub compliance: ComplianceSettings,
    /// The validation of ACME challenges.
    pub acme: AcmeSettings,
    /// The Kubernetes API server that reviews the tokens of agents.
    pub kubernetes: KubernetesSettings,
    /// Rate limits.
    pub limits: LimitSettings,
    /// The export of request traces.
    pub tracing: TracingSettings,
    /// Diagnostic logging.
    pub log: LogSettings,
}

/// The listen and advertised addresses of a port.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Listener {
    /// Address and port to bind. Port 0 selects a free port.
    pub listen: Option<SocketAddr>,
    /// The `host:port` that clients and peers connect to. Defaults to the bound address.
    pub advertise: Option<String>,
}

/// The seal type and its inputs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SealSettings {
    /// `file` (development only: the key is stored with the data), `passphrase`, `shamir`, `pkcs11` or `awskms`.
    #[serde(rename = "type")]
    pub kind: Option<SealKind>,
    /// File from which the passphrase seal reads its passphrase at startup. If unset, the node waits for `chancery seal
    /// unseal`.
    pub passphrase_file: Option<PathBuf>,
    /// The site whose loss would also take the HSM or key service that the seal needs.
    pub site: Option<String>,
    /// The HSM for the pkcs11 seal.
    pub pkcs11: Pkcs11Settings,
    /// The AWS KMS key for the awskms seal.
    pub awskms: AwsKmsSettings,
}

/// Backup recipients and the backup schedule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct BackupSettings {
    /// Public keys (`age1…`) to encrypt backups to, as printed by `chancery backup keygen`. They can be set only in the
    /// node's configuration.
    pub recipients: Option<Vec<String>>,
    /// The destination of backups and the backup log, which all nodes must share. Without this or `url`, there is none.
    pub dir: Option<PathBuf>,
    /// An `s3://`, `gs://` or `az://` URL, instead of `dir`.
    pub url: Option<String>,
    /// URL of the storage service. Defaults to the cloud's public endpoint.
    pub endpoint: Option<String>,
    /// S3 only: the bucket's region.
    pub region: Option<String>,
    /// S3 only: the server-side encryption that each upload asks for.
    pub encryption: Option<String>,
    /// S3 only: the AWS KMS key that each upload asks for.
    pub kms_key_id: Option<String>,
    /// S3 only: whether the bucket's name is part of the host name instead of the path.
    pub virtual_hosted: Option<bool>,
    /// Azure only: the storage account.
    pub account: Option<String>,
    /// PEM file with the CAs that verify the endpoint. Defaults to the system trust store.
    pub ca_file: Option<PathBuf>,
    /// The site whose loss would also take the destination. Defaults to the node's own, unless it is a cloud's service.
    pub site: Option<String>,
    /// Interval between scheduled backups, for example `6h`. At least one minute.
    pub every: Option<String>,
    /// How far back a restore can go, for example `7d`. At least `every`.
    pub retention: Option<String>,
    /// Was replaced by `retention`. It is read only for an error that says so.
    pub keep: Option<usize>,
}

/// Level and format of the log on stderr.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogSettings {
    /// A `tracing` filter such as `info` or `warn,kernel=debug`.
    pub level: Option<String>,
    /// `text` or `json`.
    pub format: Option<LogFormat>,
}

/// The output format of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// A node's resolved configuration, with defaults applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The node's data directory.
    pub data_dir: PathBuf,
    /// The node's site.
    pub site: String,
    /// The site of the service that the seal needs, if any.
    pub seal_site: Option<String>,
    /// How long the node keeps serving after SIGTERM.
    pub drain_period: Duration,
    /// The gRPC API.
    pub api: Port,
    /// The connection limits of the API port.
    pub connections: ConnectionSettings,
    /// The files of the operator-supplied API certificate and its key.
    pub api_certificate: Option<(PathBuf, PathBuf)>,
    /// The port for traffic between nodes.
    pub peer: Port,
    /// The timeouts for peers and disks.
    pub raft: RaftConfig,
    /// Health and metrics.
    pub health: Port,
    /// The web port, and the CAs trusted when fetching foreign bundles.
    pub web: WebConfig,
    /// The web console.
    pub console: ConsoleConfig,
    /// The address that serves CRLs and CA certificates over plain HTTP, if any.
    pub pki_listen: Option<SocketAddr>,
    /// The address of the Vault-compatible API, if it is enabled.
    pub vault_listen: Option<SocketAddr>,
    /// The address of the AWS KMS API, if it is enabled.
    pub aws_listen: Option<SocketAddr>,
    /// The address of the KMIP port, if it is enabled.
    pub kmip_listen: Option<SocketAddr>,
    /// The seal type for a node that has no seal yet. There is no default: `init` or the joined cluster decides.
    pub seal: Option<SealKind>,
    /// File from which the passphrase seal reads its passphrase at startup.
    pub passphrase_file: Option<PathBuf>,
    /// The HSM for the pkcs11 seal and for issuers' keys. It may be set even if the node was created with another seal.
    pub hsm: Option<Pkcs11Config>,
    /// The AWS KMS key for the awskms seal. It too may be set if the node was created with another seal.
    pub aws_kms: Option<AwsKmsConfig>,
    /// The audit logs.
    pub audit: AuditConfig,
    /// Backups.
    pub backup: BackupConfig,
    /// The streams of security events that the leader polls.
    pub signal_polls: Vec<PollConfig>,
    /// Interval between the leader's compliance assessments.
    pub compliance_interval: Duration,
    /// The validation of ACME challenges.
    pub acme: AcmeConfig,
    /// The Kubernetes API server that reviews the tokens of agents.
    pub kubernetes: KubernetesConfig,
    /// The rate limits that the configuration sets. The others have their default values.
    pub limits: types::LimitValues,
    /// Where request traces are sent, if anywhere.
    pub tracing: Option<TracingConfig>,
    /// A `tracing` filter.
    pub log_level: String,
    /// The log format.
    pub log_format: LogFormat,
    /// Joins the cluster as a learner. It can be set only on the command line, because it applies once, when the join
    /// token is redeemed.
    pub join_as_learner: bool,
    /// Whether a node without a cluster accepts a join token on a socket. It can be set only on the command line.
    pub waits_for_token: bool,
    /// The cluster versions that this node supports. No setting changes them. Tests do, to act as another build.
    pub versions: state::SupportedVersions,
    /// How long an automated response waits for connected agents to acknowledge it, before it is confirmed without
    /// them. No setting changes it. Tests do.
    pub acknowledgment_timeout: Duration,
    /// How long one request waits for a fence before it fails with `PROPAGATION_PENDING`. Clients retry to keep
    /// waiting. No setting changes it. Tests do.
    pub fence_timeout: Duration,
}

/// Resolved backup settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupConfig {
    /// Public keys to encrypt backups to. If empty, no backup can be created.
    pub recipients: Vec<Recipient>,
    /// Directory for scheduled backups.
    pub dir: Option<PathBuf>,
    /// Bucket for scheduled backups. At most one of this and `dir` is set.
    pub bucket: Option<BucketLocation>,
    /// The site of the destination, if it is configured.
    pub site: Option<String>,
    /// Interval between scheduled backups.
    pub interval: Duration,
    /// How far back a restore can go.
    pub retention: Duration,
}

impl BackupConfig {
    /// Returns the directory or the bucket's URL of scheduled backups, if one is configured.
    #[must_use]
    pub fn destination(&self) -> Option<String> {
        self.bucket.as_ref().map(ToString::to_string).or_else(|| self.dir.as_ref().map(|dir| dir.display().to_string()))
    }
}

/// The resolved addresses of a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Port {
    /// Address and port to bind.
    pub listen: SocketAddr,
    /// The advertised address, if it differs from the bound address.
    pub advertise: Option<String>,
}

/// An invalid configuration. The message names the setting and what was expected.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read configuration file `{}`: {source}", path.display())]
    Unreadable {
        /// The configuration file.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The file has a syntax error, an unknown key or an invalid value.
    #[error("invalid configuration file `{}`: {reason}", path.display())]
    Invalid {
        /// The configuration file.
        path: PathBuf,
        /// The line and column, and what was found and expected there.
        reason: String,
    },
    /// An environment variable has an invalid value.
    #[error("invalid environment variable `{name}`: {reason}")]
    Variable {
        /// The variable's name.
        name: &'static str,
        /// A description of the expected value.
        reason: String,
    },
    /// A passphrase file is set for a seal that does not use one.
    #[error(
        "a passphrase file was given, but the seal is `{0}`: set `seal.type` to \"passphrase\" (--seal passphrase)"
    )]
    PassphraseWithoutSeal(SealKind),
    /// An advertised address is not `host:port`.
    #[error(
        "`{port}.advertise` (--{port}-advertise) must be host:port, with a DNS name or a reachable IP address, for example node-1.example.org:7443, not `{text}`"
    )]
    Advertise {
        /// `api` or `peer`.
        port: &'static str,
        /// The value that was given.
        text: String,
    },
    /// The health port has an advertised address, which nothing uses.
    #[error("`health.advertise` has no effect, because the health port is not advertised: remove it")]
    HealthAdvertise,
    /// A file that a setting names cannot be used.
    #[error("cannot use the file of {setting}: {reason}")]
    File {
        /// The setting, or the section that has it.
        setting: String,
        /// What is wrong with the file, including its path.
        reason: String,
    },
    /// A section's settings are invalid, incomplete or inconsistent.
    #[error("invalid `{section}` settings: {reason}")]
    Section {
        /// The section's header, such as `[raft]`.
        section: &'static str,
        /// The key at fault, and what was expected.
        reason: String,
    },
    /// The name of the site is invalid.
    #[error("{0}")]
    Site(String),
    /// The drain period is not a duration, or is too long.
    #[error("`drain_period` must be a duration from 0s to {DRAIN_PERIOD_MAX}, not `{0}`")]
    DrainPeriod(String),
    /// Only one of the API's certificate and key is set.
    #[error("set both `tls.certificate` and `tls.key` (--tls-certificate, --tls-key), or neither")]
    IncompleteTls,
    /// No data directory is configured.
    #[error("no data directory: set `data_dir` in the configuration, CHANCERY_DATA_DIR, or --data-dir")]
    NoDataDir,
}

/// Returns a function that attributes an error to `section`.
fn in_section<E: Into<String>>(section: &'static str) -> impl Fn(E) -> ConfigError {
    move |reason| ConfigError::Section { section, reason: reason.into() }
}

/// Replaces a setting with the value of its flag, if the flag was given.
pub fn apply_flag<T>(setting: &mut Option<T>, flag: Option<T>) {
    *setting = flag.or(setting.take());
}

impl Settings {
    /// Reads settings from a TOML file.
    ///
    /// # Errors
    /// Fails if the file is unreadable or invalid. A parse error includes the line, the column and what was expected.
    pub fn from_file(path: &Path) -> Result<Self, ConfigError> {
        let text = std::fs::read_to_string(path)
            .map_err(|source| ConfigError::Unreadable { path: path.to_owned(), source })?;
        Self::from_toml(&text).map_err(|reason| ConfigError::Invalid { path: path.to_owned(), reason })
    }

    fn from_toml(text: &str) -> Result<Self, String> {
        toml::from_str(text).map_err(|error| error.to_string().trim_end().to_owned())
    }
}

impl BackupSettings {
    fn resolve(self, data_dir: &Path) -> Result<BackupConfig, String> {
        if self.keep.is_some() {
            let text = "`keep` was replaced by `retention`, which is an age such as `7d`: remove `keep` and \
                        `CHANCERY_BACKUP_KEEP`, and set `retention` to `keep` times `every`";
            return Err(text.to_owned());
        }
        let parse = |text: &String| {
            Recipient::parse(text).map_err(|reason| format!("`recipients`: `{}`: {reason}", abbreviate(text)))
        };
        let recipients = self.recipients.unwrap_or_default();
        if recipients.len() > RECIPIENTS_MAX {
            return Err(format!("`recipients` may have at most {RECIPIENTS_MAX} entries"));
        }
        let recipients = recipients.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        check_same_type(&recipients).map_err(|reason| format!("`recipients`: {reason}"))?;
        let every = self.every.as_deref().map(parse_interval).transpose()?;
        let retention = parse_duration("retention", self.retention.as_deref())?.map(Millis::to_std);
        let options = BucketOptions {
            endpoint: self.endpoint,
            ca_file: self.ca_file,
            region: self.region,
            encryption: self.encryption,
            kms_key_id: self.kms_key_id,
            virtual_hosted: self.virtual_hosted,
            account: self.account,
        };
        let bucket = BucketLocation::resolve(self.url.as_deref(), options)?;
        if bucket.is_some() && self.dir.is_some() {
            return Err("`dir` and `url` are both set: remove one".to_owned());
        }
        let has_destination = self.dir.is_some() || bucket.is_some();
        if has_destination && recipients.is_empty() {
            return Err("`dir` and `url` require `recipients`: generate one with `chancery backup keygen`".to_owned());
        }
        if !has_destination && (every.is_some() || retention.is_some() || self.site.is_some()) {
            return Err("`every`, `retention` and `site` apply only to a destination: set `dir` or `url`".to_owned());
        }
        if self.dir.as_ref().is_some_and(|dir| files::is_inside(dir, data_dir)) {
            return Err("`dir` is inside the data directory: use a directory that all nodes share".to_owned());
        }
        let site = self.site.map(parse_site).transpose()?;
        let interval = every.unwrap_or(BACKUP_INTERVAL_DEFAULT);
        let retention = retention.unwrap_or(BACKUP_RETENTION_DEFAULT.max(interval));
        if retention < interval {
            return Err("`retention` is shorter than `every`: raise it, for example to `7d`".to_owned());
        }
        Ok(BackupConfig { recipients, dir: self.dir, bucket, site, interval, retention })
    }
}

/// Whether the text is an IP address or a valid DNS name, with an explicit port.
pub fn is_host_and_port(text: &str) -> bool {
    let fits_certificate = |host: &str| {
        host.parse::<std::net::IpAddr>().is_ok_and(|ip| !ip.is_unspecified())
            || ca::DnsName::parse(host.trim_end_matches('.')).is_ok()
    };
    transport::Address::parse(text)
        .is_ok_and(|address| address.as_str().eq_ignore_ascii_case(text) && fits_certificate(&address.host()))
}

/// Checks the name of a site. It may be any value of a Kubernetes label, such as a zone.
fn parse_site(name: String) -> Result<String, String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if (1..=SITE_NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(name);
    }
    Err(format!("`site` must be 1 to {SITE_NAME_BYTES_MAX} letters, digits and `-_.`, not `{name}`"))
}

fn parse_duration(name: &str, text: Option<&str>) -> Result<Option<Millis>, String> {
    text.map(str::parse).transpose().map_err(|error| format!("`{name}`: {error}"))
}

fn parse_drain_period(text: String) -> Result<Millis, ConfigError> {
    let period = text.parse::<Millis>().ok().filter(|period| *period <= DRAIN_PERIOD_MAX);
    period.ok_or(ConfigError::DrainPeriod(text))
}

/// Parses the interval between scheduled backups.
fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval: Millis = text.parse().map_err(|error| format!("`every`: {error}"))?;
    if interval < BACKUP_INTERVAL_MIN {
        return Err(format!("`every` must be at least {BACKUP_INTERVAL_MIN}"));
    }
    Ok(interval.to_std())
}

impl Listener {
    fn check_advertise(&self, port: &'static str) -> Result<(), ConfigError> {
        match &self.advertise {
            Some(text) if !is_host_and_port(text) => Err(ConfigError::Advertise { port, text: text.clone() }),
            _ => Ok(()),
        }
    }

    fn resolve(self, default: SocketAddr) -> Port {
        Port { listen: self.listen.unwrap_or(default), advertise: self.advertise }
    }
}

impl Config {
    /// Returns the sites that the node depends on.
    #[must_use]
    pub fn placement(&self) -> state::Placement {
        let cloud_site = self.backup.bucket.as_ref().and_then(BucketLocation::cloud_site);
        let assumed_site = cloud_site.unwrap_or(self.site.as_str());
        let destination_site = self.backup.site.clone().unwrap_or_else(|| assumed_site.to_owned());
        state::Placement {
            site: self.site.clone(),
            destination_site: self.backup.destination().map(|_| destination_site),
            seal_site: self.seal_site.clone(),
        }
    }

    /// Loads a node's configuration. Flags override environment variables, which override the file.
    ///
    /// # Errors
    /// Fails if a source is invalid or no data directory is set.
    pub fn load(file: Option<&Path>, apply_flags: impl FnOnce(&mut Settings)) -> Result<Self, ConfigError> {
        let mut settings = file.map(Settings::from_file).transpose()?.unwrap_or_default();
        settings.apply_variables(&|name| std::env::var(name).ok())?;
        apply_flags(&mut settings);
        Self::resolve(settings)
    }

    /// Validates the settings and applies the defaults.
    ///
    /// # Errors
    /// Fails if the settings are inconsistent or no data directory is set.
    pub fn resolve(settings: Settings) -> Result<Self, ConfigError> {
        let Settings { data_dir, api, peer, health, seal, .. } = settings;
        let kind = match (seal.kind, &seal.passphrase_file) {
            (None | Some(SealKind::Passphrase), Some(_)) => Some(SealKind::Passphrase),
            (Some(other), Some(_)) => return Err(ConfigError::PassphraseWithoutSeal(other)),
            (kind, None) => kind,
        };
        api.check_advertise("api")?;
        peer.check_advertise("peer")?;
        if health.advertise.is_some() {
            return Err(ConfigError::HealthAdvertise);
        }
        let hsm = seal.pkcs11.resolve().map_err(in_section("[seal.pkcs11]"))?;
        if kind == Some(SealKind::Pkcs11) && hsm.is_none() {
            return Err(in_section("[seal.pkcs11]")("the seal type is `pkcs11`, but no HSM is configured"));
        }
        let aws_kms = seal.awskms.resolve(std::env::var("AWS_REGION").ok()).map_err(in_section("[seal.awskms]"))?;
        if kind == Some(SealKind::AwsKms) && aws_kms.is_none() {
            return Err(in_section("[seal.awskms]")("the seal type is `awskms`, but `key_id` is not set"));
        }
        let data_dir = data_dir.ok_or(ConfigError::NoDataDir)?;
        Ok(Self {
            site: parse_site(settings.site.unwrap_or_else(|| SITE_DEFAULT.to_owned())).map_err(ConfigError::Site)?,
            seal_site: seal.site.map(parse_site).transpose().map_err(in_section("[seal]"))?,
            backup: settings.backup.resolve(&data_dir).map_err(in_section("[backup]"))?,
            audit: settings.audit.resolve(&data_dir).map_err(in_section("[audit]"))?,
            data_dir,
            drain_period: settings.drain_period.map_or(Ok(DRAIN_PERIOD_DEFAULT), parse_drain_period)?.to_std(),
            api: api.resolve(SocketAddr::from(([0, 0, 0, 0], 7443))),
            connections: settings.connections.resolve().map_err(in_section("[connections]"))?,
            api_certificate: settings.tls.resolve()?,
            peer: peer.resolve(SocketAddr::from(([0, 0, 0, 0], 7444))),
            raft: settings.raft.resolve().map_err(in_section("[raft]"))?,
            health: health.resolve(SocketAddr::from(([127, 0, 0, 1], 7445))),
            web: settings.web.resolve().map_err(in_section("[web]"))?,
            console: settings.console.resolve().map_err(in_section("[console]"))?,
            pki_listen: settings.pki.listen,
            vault_listen: settings.vault.listen,
            aws_listen: settings.aws.listen,
            kmip_listen: settings.kmip.listen,
            seal: kind,
            passphrase_file: seal.passphrase_file,
            hsm,
            aws_kms,
            signal_polls: settings.signals.resolve().map_err(in_section("[[signals.poll]]"))?,
            compliance_interval: settings.compliance.resolve().map_err(in_section("[compliance]"))?,
            acme: settings.acme.resolve().map_err(in_section("[acme]"))?,
            kubernetes: settings.kubernetes.resolve().map_err(in_section("[kubernetes]"))?,
            limits: settings.limits.resolve().map_err(in_section("[limits]"))?,
            tracing: settings.tracing.resolve().map_err(in_section("[tracing]"))?,
            log_level: settings.log.level.unwrap_or_else(|| LOG_LEVEL_DEFAULT.to_owned()),
            log_format: settings.log.format.unwrap_or_default(),
            join_as_learner: false,
            waits_for_token: false,
            versions: state::SupportedVersions::CURRENT,
            acknowledgment_timeout: Duration::from_secs(5),
            fence_timeout: Duration::from_millis(1_500),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_error_reports_line_and_expected_keys() {
        let error = Settings::from_toml("data_dir = \"/d\"\n[api]\nlisen = \"127.0.0.1:1\"\n").unwrap_err();
        assert!(error.contains("line 3"), "{error}");
        assert!(error.contains("`lisen`") && error.contains("`listen`"), "{error}");
        let error = Settings::from_toml("[seal]\ntype = \"wax\"\n").unwrap_err();
        assert!(error.contains("line 2") && error.contains("`passphrase`"), "{error}");
    }

    #[test]
    fn flags_override_variables_which_override_file() {
        let file = "data_dir = \"/file\"\n[log]\nlevel = \"warn\"\n[seal]\ntype = \"passphrase\"\n";
        let mut settings = Settings::from_toml(file).expect("valid");
        let lookup = |name: &str| match name {
            "CHANCERY_DATA_DIR" => Some("/variable".to_owned()),
            "CHANCERY_LOG_LEVEL" => Some("debug".to_owned()),
            _ => None,
        };
        settings.apply_variables(&lookup).expect("valid");
        apply_flag(&mut settings.data_dir, Some("/flag".into()));
        apply_flag(&mut settings.log.level, None);
        let config = Config::resolve(settings).expect("resolves");
        assert_eq!(config.data_dir, PathBuf::from("/flag"));
        assert_eq!(config.log_level, "debug");
        assert_eq!(config.seal, Some(SealKind::Passphrase));
    }

    #[test]
    fn settings_without_effect_are_refused() {
        let recipients = "backup.recipients = ['age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p']";
        for (settings, expected) in [
            ("web.issuer = 'https://id.example'", "set `listen`"),
            ("web = { certificate = '/c', key = '/k' }", "set `listen`"),
            ("health.advertise = 'a.example:1'", "has no effect"),
            ("console = { enabled = false, url = 'https://a.example' }", "`enabled` is false"),
            (&format!("{recipients}\nbackup.site = 'a'"), "set `dir` or `url`"),
            ("backup.url = 's3://bucket/b'", "require `recipients`"),
            ("backup.retention = '7d'", "set `dir` or `url`"),
            ("backup.keep = 3", "replaced by `retention`"),
            (
                "signals.poll = [{ identity_provider = 'a', url = 'http://localhost', token_file = '/t', \
                 ca_file = '/c' }]",
                "https",
            ),
            ("audit.sinks = [{ name = 'a', type = 'file', path = '/dev/stdout' }]", "type = \"stdout\""),
            ("audit.sinks = [{ name = 'a', type = 'file', path = '/proc/1/fd/1' }]", "type = \"stdout\""),
            ("audit.sinks = [{ name = 'a', type = 'stdout', ca_file = '/c' }]", "does not apply"),
        ] {
            let parsed = Settings::from_toml(&format!("data_dir = '/d'\n{settings}")).expect("valid");
            let error = Config::resolve(parsed).expect_err(settings).to_string();
            assert!(error.contains(expected), "{settings}: {error}");
        }
    }

    #[test]
    fn error_names_invalid_variable() {
        let error =
            Settings::default().apply_variables(&|name| (name == "CHANCERY_API_LISTEN").then(|| "here".to_owned()));
        let text = error.unwrap_err().to_string();
        assert!(text.contains("CHANCERY_API_LISTEN"), "{text}");
    }

    #[test]
    fn full_example_parses_and_covers_every_setting() {
        let text = include_str!("../../../deploy/conf/chancery_full.toml");
        let shipped = Settings::from_toml(text).expect("the shipped example is valid");
        let Settings {
            data_dir,
            site,
            drain_period,
            api,
            connections,
            tls,
            peer,
            raft,
            health,
            web,
            console,
            pki,
            vault,
            aws,
            kmip,
            seal,
            audit,
            backup,
            signals,
            compliance,
            acme,
            kubernetes,
            limits,
            tracing,
            log,
        } = shipped;
        let web = web.resolve().expect("web settings are complete");
        assert!(web.listen.is_some() && web.issuer.is_some() && web.certificate.is_some() && web.authorities.is_some());
        assert!(console.enabled.is_some() && console.url.is_some() && console.listen.is_some());
        assert!(console.resolve().is_ok());
        assert!(pki.listen.is_some() && vault.listen.is_some() && aws.listen.is_some() && kmip.listen.is_some());
        assert!(raft.heartbeat_interval.is_some() && raft.election_timeout.is_some() && raft.disk_timeout.is_some());
        assert_eq!(raft.resolve(), RaftSettings::default().resolve());
        assert!(tracing.sample_ratio.is_some() && tracing.headers_file.is_some() && tracing.ca_file.is_some());
        assert!(tracing.key.is_some() && tracing.resolve().is_ok());
        assert!(connections.max.is_some() && connections.per_address.is_some());
        assert!(backup.dir.is_some() && backup.every.is_some() && backup.retention.is_some());
        assert!(backup.clone().resolve(Path::new("/d")).is_ok_and(|backup| !backup.recipients.is_empty()));
        assert!(compliance.every.is_some() && compliance.resolve().is_ok());
        assert!(acme.dns_resolvers.is_some() && acme.http_port.is_some() && acme.allowed_networks.is_some());
        assert!(acme.resolve().is_ok());
        assert!(kubernetes.api_server.is_some() && kubernetes.ca_file.is_some() && kubernetes.token_file.is_some());
        assert!(kubernetes.resolve().is_ok());
        assert!(signals.resolve().is_ok_and(|streams| !streams.is_empty()));
        assert!(site.is_some() && backup.site.is_some() && seal.site.is_some() && limits != LimitSettings::default());
        assert!(tls.resolve().is_ok_and(|files| files.is_some()));
        assert!(data_dir.is_some() && seal.kind.is_some() && seal.passphrase_file.is_some());
        assert!(seal.awskms.clone().resolve(None).is_ok_and(|key| key.is_some_and(|key| key.ca_file.is_some())));
        let token = seal.pkcs11.clone();
        assert!(token.slot.is_none() && token.key.is_some() && token.resolve().is_ok_and(|token| token.is_some()));
        assert!(log.level.is_some() && log.format.is_some() && audit.reserve_bytes.is_some());
        assert!(audit.max_size.is_some() && audit.max_age.is_some() && audit.min_age.is_some());
        assert!(audit.when_full.is_some() && audit.clone().resolve(Path::new("/var/lib/chancery")).is_ok());
        let archive = audit.archive.as_ref().expect("the archive is configured");
        assert!(archive.endpoint.is_some() && archive.region.is_some());
        assert!(archive.ca_file.is_some() && archive.interval.is_some());
        for port in [&api, &peer] {
            assert!(port.listen.is_some() && port.advertise.is_some());
        }
        assert!(health.listen.is_some());
        assert_eq!(drain_period.and_then(|text| parse_drain_period(text).ok()), Some(DRAIN_PERIOD_DEFAULT));
        assert!(parse_drain_period("0s".to_owned()).is_ok() && parse_drain_period("61s".to_owned()).is_err());
    }

    #[test]
    fn scheduled_backups_require_directory_and_recipient() {
        let recipient = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";
        let resolved = |text: &str| {
            let settings = Settings::from_toml(&format!("data_dir = \"/d\"\n[backup]\n{text}"));
            Config::resolve(settings.expect("valid")).map(|config| config.backup)
        };
        let complete = resolved(&format!("recipients = [\"{recipient}\"]\ndir = \"/b\"\nevery = \"6h\"\n"));
        let complete = complete.expect("resolves");
        assert_eq!((complete.interval, complete.retention), (Duration::from_hours(6), Duration::from_hours(168)));
        assert_eq!(complete.recipients.len(), 1);
        for invalid in [
            "every = \"6h\"\ndir = \"/b\"\n".to_owned(),
            format!("every = \"6h\"\nrecipients = [\"{recipient}\"]\n"),
            format!("dir = \"/b\"\nevery = \"0h\"\nrecipients = [\"{recipient}\"]\n"),
            format!("dir = \"/b\"\nevery = \"6\"\nrecipients = [\"{recipient}\"]\n"),
            "recipients = [\"age1nobody\"]\n".to_owned(),
            format!("recipients = ['{recipient}', '{}']\n", crypto::recipients::Identity::generate().recipient()),
            format!("dir = '/b'\nretention = '7m'\nrecipients = ['{recipient}']\n"),
        ] {
            assert!(matches!(resolved(&invalid), Err(ConfigError::Section { section: "[backup]", .. })), "{invalid}");
        }
    }

    #[test]
    fn backups_go_to_a_path_or_a_bucket() {
        let resolved =
            |text: &str| Config::resolve(Settings::from_toml(&format!("data_dir = '/d'\n{text}")).expect("valid"));
        let schedule = "every = '1h', recipients = ['age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p']";
        let config = resolved(&format!("backup = {{ url = 's3://b/backups/', {schedule} }}"));
        let config = config.expect("resolves");
        assert_eq!(config.backup.bucket.expect("is set").to_string(), "s3://b/backups");
        for (text, expected) in [
            ("backup = { url = 's3://b', dir = '/b' }", "both set"),
            ("backup = { dir = '/b', region = 'eu-west-1' }", "only to an s3:// URL"),
            (&format!("backup = {{ dir = '/d/backups', {schedule} }}"), "inside the data directory"),
            ("backup = { url = 'gs://b', encryption = 'AES256' }", "only to an s3:// URL"),
            ("backup = { url = 's3://b', account = 'example' }", "only to an az:// URL"),
            ("backup = { url = 's3://b', encryption = 'kms' }", "one of AES256, aws:kms"),
            ("backup = { url = 's3://b', encryption = 'AES256', kms_key_id = 'k' }", "does not apply to AES256"),
            ("site = 'Amazon S3'", "letters, digits"),
            ("backup.url = '/j'", "must be s3://bucket/prefix"),
        ] {
            let error = resolved(text).expect_err(text).to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn rejects_passphrase_for_file_seal() {
        let settings = Settings::from_toml("data_dir = \"/d\"\n[seal]\ntype = \"file\"\npassphrase_file = \"/p\"\n")
            .expect("valid");
        assert!(matches!(Config::resolve(settings), Err(ConfigError::PassphraseWithoutSeal(SealKind::File))));
    }

    #[test]
    fn pkcs11_seal_requires_hsm_settings() {
        let settings = |text: &str| Settings::from_toml(&format!("data_dir = \"/d\"\n{text}")).expect("valid");
        let bare = Config::resolve(settings("[seal]\ntype = \"pkcs11\"\n"));
        assert!(matches!(bare, Err(ConfigError::Section { section: "[seal.pkcs11]", .. })));
        let complete = "[seal.pkcs11]\nmodule = \"/lib/token.so\"\ntoken = \"kms\"\npin_file = \"/run/pin\"\n";
        let config = Config::resolve(settings(complete)).expect("resolves");
        assert!(config.seal.is_none() && config.hsm.is_some(), "an HSM may be configured without being the seal type");
    }

    #[test]
    fn issuer_must_be_plain_https_url() {
        let resolved = |text: &str| {
            let settings = Settings::from_toml(&format!("data_dir = \"/d\"\n[web]\n{text}"));
            Config::resolve(settings.expect("valid")).map(|config| config.web)
        };
        let complete =
            resolved("listen = \"127.0.0.1:0\"\nissuer = \"https://id.example.org/pay\"\n").expect("resolves");
        assert_eq!(complete.issuer.as_deref(), Some("https://id.example.org/pay"));
        for invalid in [
            "issuer = \"http://id.example.org\"\n",
            "issuer = \"https://id.example.org/\"\n",
            "issuer = \"https://id.example.org/a?b\"\n",
            "issuer = \"https://id.example.org/:a\"\n",
            "issuer = \"https://\"\n",
            "certificate = \"/c.pem\"\n",
        ] {
            assert!(matches!(resolved(invalid), Err(ConfigError::Section { section: "[web]", .. })), "{invalid}");
        }
    }

    #[test]
    fn data_directory_is_required() {
        assert!(matches!(Config::resolve(Settings::default()), Err(ConfigError::NoDataDir)));
    }
}
