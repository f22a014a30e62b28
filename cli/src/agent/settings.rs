//! The settings of `chancery agent run`, from flags and the configuration file.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use chancery_client::Address;
use clap::Args;
use cli_common::input::values::{parse_cluster_id, parse_key_hash};
use cli_common::{Exit, Failure};
use serde::Deserialize;
use server::config::LogSettings;
use types::AttestorName;

const DATA_DIR_DEFAULT: &str = "/var/lib/chancery-agent";
const KUBELET_TOKEN_DEFAULT: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";

/// The agent's settings. Each flag has a key of the same name in the file: `--data-dir` is `data_dir`.
#[derive(Args, Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Settings {
    /// Directory for the agent's key and enrollment state [default: /var/lib/chancery-agent]
    #[arg(long, value_name = "DIR", env = "CHANCERY_AGENT_DIR")]
    data_dir: Option<PathBuf>,
    /// Path of the Workload API socket [default: /run/chancery/agent.sock]
    #[arg(long, value_name = "PATH", env = "CHANCERY_AGENT_SOCKET")]
    socket: Option<PathBuf>,
    /// Site of this host; the agent uses the nodes of this site while any of them responds
    #[arg(long, value_name = "NAME", env = "CHANCERY_SITE")]
    site: Option<String>,
    /// File (mode 0600) with a join token from `chancery cluster token create`; needed only for the first start
    #[arg(long, value_name = "FILE")]
    pub(super) join: Option<PathBuf>,
    /// Attest with this attestor whenever the agent is not enrolled; `agent attestor set` prints the flags to use
    #[arg(long, value_name = "NAME")]
    attestor: Option<AttestorName>,
    /// With --attestor: the cluster ID, in hexadecimal
    #[arg(long, value_name = "HEX")]
    cluster: Option<String>,
    /// The hash of the cluster key, from the global `--cluster-key` flag or the file.
    #[arg(skip)]
    pub(super) cluster_key: Option<String>,
    /// File with a JWT from the platform's identity provider; reread for each attestation
    #[arg(long, value_name = "FILE")]
    evidence_token: Option<PathBuf>,
    /// PEM file with the machine's certificate chain, leaf first
    #[arg(long, value_name = "FILE")]
    evidence_cert: Option<PathBuf>,
    /// PEM file with the private key for --evidence-cert
    #[arg(long, value_name = "FILE")]
    evidence_key: Option<PathBuf>,
    /// Attest with the identity document of this Amazon EC2 instance, from its metadata service
    #[arg(long)]
    evidence_aws: bool,
    /// Socket of this host's Docker daemon, for entries with `docker` selectors: /var/run/docker.sock
    #[arg(long, value_name = "PATH")]
    docker: Option<PathBuf>,
    /// URL of this host's kubelet, for entries with pod selectors: https://NODE:10250
    #[arg(long, value_name = "URL")]
    kubelet: Option<String>,
    /// PEM file with the CA certificates that verify the kubelet
    #[arg(long, value_name = "FILE")]
    kubelet_ca: Option<PathBuf>,
    /// File with the bearer token for the kubelet [default: the pod's service account token]
    #[arg(long, value_name = "FILE")]
    kubelet_token: Option<PathBuf>,
    /// Serve Prometheus metrics at /metrics on this address, over plain HTTP, for example 127.0.0.1:7450
    #[arg(long, value_name = "ADDR", env = "CHANCERY_AGENT_METRICS_LISTEN")]
    metrics_listen: Option<SocketAddr>,
    /// API addresses of nodes, from the global `--addr` flag or the file.
    #[arg(skip)]
    pub(super) addr: Vec<Address>,
    #[arg(skip)]
    pub(super) log: LogSettings,
    /// Rate limits for workloads.
    #[arg(skip)]
    limits: agent::Limits,
    /// Authorization of traffic between services.
    #[arg(skip)]
    mesh: agent::MeshConfig,
    /// Reporting of the host's posture.
    #[arg(skip)]
    posture: agent::PostureConfig,
    /// Programs that receive their SVIDs as files.
    #[arg(skip)]
    program: Vec<agent::FileDelivery>,
}

impl Settings {
    /// Takes each setting that is not set from the configuration file, if there is one.
    pub(super) fn with_file(self, path: Option<&Path>) -> Result<Self, Failure> {
        let file = path.map(Self::read).transpose()?.unwrap_or_default();
        Ok(Self {
            data_dir: self.data_dir.or(file.data_dir),
            socket: self.socket.or(file.socket),
            site: self.site.or(file.site),
            join: self.join.or(file.join),
            attestor: self.attestor.or(file.attestor),
            cluster: self.cluster.or(file.cluster),
            cluster_key: self.cluster_key.or(file.cluster_key),
            evidence_token: self.evidence_token.or(file.evidence_token),
            evidence_cert: self.evidence_cert.or(file.evidence_cert),
            evidence_key: self.evidence_key.or(file.evidence_key),
            evidence_aws: self.evidence_aws || file.evidence_aws,
            docker: self.docker.or(file.docker),
            kubelet: self.kubelet.or(file.kubelet),
            kubelet_ca: self.kubelet_ca.or(file.kubelet_ca),
            kubelet_token: self.kubelet_token.or(file.kubelet_token),
            metrics_listen: self.metrics_listen.or(file.metrics_listen),
            addr: if self.addr.is_empty() { file.addr } else { self.addr },
            log: LogSettings { level: self.log.level.or(file.log.level), format: file.log.format },
            limits: file.limits,
            mesh: file.mesh,
            posture: file.posture,
            program: file.program,
        })
    }

    pub(super) fn log_level(&self) -> &str {
        self.log.level.as_deref().unwrap_or("info")
    }

    /// Checks that the settings are consistent and applies the defaults. Does not read the join token.
    pub(super) fn into_config(self) -> Result<agent::Config, Failure> {
        let evidence = match (self.evidence_token, self.evidence_cert, self.evidence_key, self.evidence_aws) {
            (None, None, None, false) => None,
            (None, None, None, true) => Some(agent::Evidence::AwsInstance(instance_metadata_address()?)),
            (Some(token), None, None, false) => Some(agent::Evidence::Token(token)),
            (None, Some(chain), Some(key), false) => Some(agent::Evidence::Machine { chain, key }),
            _ => {
                return Err(usage(
                    "set `--evidence-token`, `--evidence-aws`, or both `--evidence-cert` and `--evidence-key`",
                ));
            }
        };
        let cluster_key_hash = self.cluster_key.as_deref().map(parse_key_hash).transpose().map_err(usage)?;
        let attestation = match (self.attestor, self.cluster, cluster_key_hash, evidence) {
            (None, None, _, None) => None,
            (Some(attestor), Some(cluster), Some(key), Some(evidence)) => Some(agent::Attestation {
                attestor,
                cluster_id: parse_cluster_id(&cluster).map_err(usage)?,
                cluster_key_hash: key,
                evidence,
            }),
            _ => {
                return Err(usage(
                    "attestation needs `--attestor`, `--cluster`, `--cluster-key`, and `--evidence-token`, \
                     `--evidence-cert` or `--evidence-aws`",
                ));
            }
        };
        let kubelet = match (self.kubelet, self.kubelet_ca, self.kubelet_token) {
            (None, None, None) => None,
            (Some(url), ..) if !url.starts_with("https://") => {
                return Err(usage("`--kubelet` must look like https://NODE:10250"));
            }
            (Some(url), Some(ca_file), token) => {
                let token_file = token.unwrap_or_else(|| KUBELET_TOKEN_DEFAULT.into());
                Some(agent::KubeletConfig { url, ca_file, token_file })
            }
            _ => return Err(usage("querying the kubelet needs both `--kubelet` and `--kubelet-ca`")),
        };
        self.mesh.check().and(self.posture.check()).map_err(usage)?;
        let socket_path = self.socket.unwrap_or_else(|| agent::SOCKET_PATH_DEFAULT.into());
        if self.mesh.forward_auth_socket.as_ref() == Some(&socket_path) {
            return Err(usage("`mesh.forward_auth_socket` must differ from `socket`"));
        }
        let directories: BTreeSet<_> = self.program.iter().map(|program| &program.directory).collect();
        if directories.len() < self.program.len() {
            return Err(usage("two `[[program]]` tables have the same `directory`, so one would overwrite the other"));
        }
        Ok(agent::Config {
            data_dir: self.data_dir.unwrap_or_else(|| DATA_DIR_DEFAULT.into()),
            socket_path,
            endpoints: self.addr,
            site: self.site,
            join_token: None,
            attestation,
            cluster_key_hash,
            deliveries: self.program,
            kubelet,
            docker: self.docker,
            limits: self.limits,
            mesh: self.mesh,
            posture: self.posture,
            metrics_listen: self.metrics_listen,
        })
    }

    fn read(path: &Path) -> Result<Self, Failure> {
        let invalid = |reason: &dyn std::fmt::Display| {
            usage(format!("invalid configuration file `{}`: {reason}", path.display()))
                .hint("see deploy/conf/agent.toml for an example")
        };
        let text = std::fs::read_to_string(path).map_err(|error| invalid(&error))?;
        toml::from_str(&text).map_err(|error| invalid(&error.to_string().trim_end()))
    }
}

/// Returns the `HOST:PORT` of the instance metadata service, from the variable that AWS's own tools read.
fn instance_metadata_address() -> Result<String, Failure> {
    const VARIABLE: &str = "AWS_EC2_METADATA_SERVICE_ENDPOINT";
    let url = std::env::var(VARIABLE).unwrap_or_else(|_| "http://169.254.169.254".to_owned());
    let host = url.strip_prefix("http://").map(|rest| rest.trim_end_matches('/')).filter(|host| !host.contains('/'));
    let host = host.ok_or_else(|| usage(format!("{VARIABLE} must look like http://HOST[:PORT]")))?;
    let has_port = host.contains(':') && !host.ends_with(']');
    Ok(if has_port { host.to_owned() } else { format!("{host}:80") })
}

fn usage(message: impl Into<String>) -> Failure {
    Failure::new(Exit::Usage, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_override_example_file() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/conf/agent.toml");
        let flags = Settings { data_dir: Some("/flag".into()), ..Settings::default() };
        let config = flags.with_file(Some(&path)).and_then(Settings::into_config).expect("example is valid");
        assert_eq!(config.data_dir, Path::new("/flag"));
        assert_eq!((config.endpoints.len(), config.deliveries.len()), (2, 3));
        assert!(config.deliveries.iter().any(|program| program.pkcs12_password_file.is_some()));
        assert!(config.deliveries.iter().any(|program| program.signal.is_some()));
    }

    #[test]
    fn incomplete_settings_are_rejected() {
        let attestor = format!("attestor='k8s' cluster='{}' cluster_key='{}'", "0".repeat(32), "0".repeat(64));
        for (keys, is_valid) in [
            (format!("{attestor} evidence_token='t'"), true),
            (format!("{attestor} evidence_cert='c' evidence_key='k'"), true),
            (format!("{attestor} evidence_cert='c'"), false),
            (format!("{attestor} evidence_cert='c' evidence_key='k' evidence_token='t'"), false),
            (format!("{attestor} evidence_aws=true"), true),
            (format!("{attestor} evidence_aws=true evidence_token='t'"), false),
            (attestor, false),
            (format!("cluster_key='{}'", "0".repeat(64)), true),
            ("attestor='k8s' evidence_token='t'".to_owned(), false),
            ("evidence_token='t'".to_owned(), false),
            ("kubelet='https://node:10250' kubelet_ca='c'".to_owned(), true),
            ("kubelet='https://node:10250'".to_owned(), false),
            ("[mesh] enabled=true forward_auth_socket='/s' max_outage='10m'".to_owned(), true),
            ("[mesh] forward_auth_socket='/s'".to_owned(), false),
            ("[mesh] enabled=true max_outage='1s'".to_owned(), false),
            ("[mesh] max_outage='10m'".to_owned(), false),
            ("socket='/s' [mesh] enabled=true forward_auth_socket='/s'".to_owned(), false),
            ("kubelet='node:10250' kubelet_ca='c'".to_owned(), false),
            ("[[program]] directory='/a' user='a' [[program]] directory='/a/' user='b'".to_owned(), false),
            ("[posture] root='/dev/null'".to_owned(), false),
            ("[posture] interval='2h'".to_owned(), false),
        ] {
            let settings: Settings = toml::from_str(&keys.replace(' ', "\n")).expect("keys are known");
            assert_eq!(settings.into_config().is_ok(), is_valid, "{keys}");
        }
    }
}
