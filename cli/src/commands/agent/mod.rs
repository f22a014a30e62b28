//! `chancery agent`: runs this host's agent until it is stopped, or checks the health of a running agent.

pub(crate) mod manage;
pub(crate) mod views;

use std::path::{Path, PathBuf};

use chancery_client::private_file;
use chancery_client::token::JoinToken;
use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::json;
use server::config::{LogFormat, LogSettings};
use types::{AttestorName, ClusterId, SpkiHash};
use zeroize::Zeroizing;

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::input::values::{parse_cluster_id, parse_key_hash};
use crate::process::log_reload;

/// Arguments of `agent`.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct AgentArgs {
    #[command(subcommand)]
    verb: Option<AgentCommand>,
    /// Directory for the agent's key and enrollment state
    #[arg(long, value_name = "DIR", env = "CHANCERY_AGENT_DIR", default_value = "/var/lib/chancery-agent")]
    data_dir: PathBuf,
    /// Path of the Workload API socket
    #[arg(long, value_name = "PATH", env = "CHANCERY_AGENT_SOCKET", default_value = "/run/chancery/agent.sock")]
    socket: PathBuf,
    /// File (mode 0600) with a join token from `chancery cluster token --for agent`; needed only for the first start
    #[arg(long, value_name = "FILE")]
    join_token_file: Option<PathBuf>,
    #[command(flatten)]
    attestation: Option<AttestationArgs>,
    /// TOML file listing programs that receive their SVIDs as files because they cannot use the Workload API
    #[arg(long, value_name = "FILE")]
    files: Option<PathBuf>,
    #[command(flatten)]
    kubelet: Option<KubeletArgs>,
    /// Exit when standard input closes, so that the agent does not outlive its parent process
    #[arg(long, hide = true)]
    until_stdin_closes: bool,
    /// Log filter, for example info (the default) or warn,agent=debug; overrides the configuration file
    #[arg(long, value_name = "FILTER", env = "CHANCERY_LOG_LEVEL")]
    log_level: Option<String>,
    /// Configuration file (TOML) with a `[log]` table; SIGHUP reloads its `level`
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

/// Subcommands of `agent`.
#[derive(Subcommand, Debug)]
pub(crate) enum AgentCommand {
    /// Check the health of this host's agent, for use in probes
    ///
    /// Exits with 0 if the agent is serving workloads and renewing their certificates on time, and with 8 otherwise.
    Health {
        /// Path of the Workload API socket
        #[arg(long, value_name = "PATH", env = "CHANCERY_AGENT_SOCKET", default_value = "/run/chancery/agent.sock")]
        socket: PathBuf,
    },
}

/// Node attestation options for an agent without a join token. `agents attestor set` prints the values to use.
#[derive(Args, Debug)]
#[group(requires_all = ["attestor", "cluster", "cluster_key"], multiple = true)]
pub(crate) struct AttestationArgs {
    /// Attest with this attestor whenever the agent is not enrolled in the cluster
    #[arg(long, value_name = "NAME", required = false)]
    attestor: AttestorName,
    /// Cluster ID, in hexadecimal
    #[arg(long, value_name = "HEX", value_parser = parse_cluster_id, required = false)]
    cluster: ClusterId,
    /// Hash of the cluster key, in hexadecimal
    #[arg(long, value_name = "HEX", value_parser = parse_key_hash, required = false)]
    cluster_key: SpkiHash,
    /// File with a JWT from the platform's identity provider; reread for each attestation
    #[arg(long, value_name = "FILE", conflicts_with = "evidence_cert")]
    evidence_token: Option<PathBuf>,
    /// PEM file with the machine's certificate chain, leaf first
    #[arg(long, value_name = "FILE", requires = "evidence_key")]
    evidence_cert: Option<PathBuf>,
    /// PEM file with the private key for --evidence-cert
    #[arg(long, value_name = "FILE", requires = "evidence_cert")]
    evidence_key: Option<PathBuf>,
}

/// Options for querying this host's kubelet about its pods.
#[derive(Args, Debug)]
#[group(requires_all = ["kubelet", "kubelet_ca"], multiple = true)]
pub(crate) struct KubeletArgs {
    /// URL of this host's kubelet, for entries with pod selectors: https://NODE:10250
    #[arg(long, value_name = "URL", required = false)]
    kubelet: String,
    /// PEM file with the CA certificates that verify the kubelet
    #[arg(long, value_name = "FILE", required = false)]
    kubelet_ca: PathBuf,
    /// File with the bearer token for the kubelet
    #[arg(long, value_name = "FILE", default_value = "/var/run/secrets/kubernetes.io/serviceaccount/token")]
    kubelet_token: PathBuf,
}

/// The contents of the `--config` file.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct ConfigFile {
    log: LogSettings,
}

/// Returns the log level and format. A level from the flag or the environment overrides the file's.
fn log_settings(file: Option<&Path>, level: Option<String>) -> Result<(String, LogFormat), Failure> {
    let read = |path: &Path| {
        let invalid = |reason: &dyn std::fmt::Display| {
            Failure::new(Exit::Usage, format!("invalid configuration file `{}`: {reason}", path.display()))
        };
        let text = std::fs::read_to_string(path).map_err(|error| invalid(&error))?;
        toml::from_str::<ConfigFile>(&text).map_err(|error| invalid(&error.to_string().trim_end()))
    };
    let log = file.map(read).transpose()?.unwrap_or_default().log;
    Ok((level.or(log.level).unwrap_or_else(|| "info".to_owned()), log.format.unwrap_or_default()))
}

/// The contents of the `--files` file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FilesConfig {
    program: Vec<agent::FileDelivery>,
}

fn read_files_config(path: &Path) -> Result<Vec<agent::FileDelivery>, Failure> {
    let invalid = |reason: &dyn std::fmt::Display| {
        Failure::new(Exit::Invalid, format!("`{}`: {reason}", path.display()))
            .hint("see deploy/conf/agent_files.toml for an example")
    };
    let text = std::fs::read_to_string(path).map_err(|error| invalid(&error))?;
    toml::from_str(&text)
        .map(|files: FilesConfig| files.program)
        .map_err(|error| invalid(&error.to_string().trim_end()))
}

impl AttestationArgs {
    fn into_attestation(self) -> Result<agent::Attestation, Failure> {
        let Self { attestor, cluster, cluster_key, evidence_token, evidence_cert, evidence_key } = self;
        let evidence = match (evidence_token, evidence_cert, evidence_key) {
            (Some(token), _, _) => agent::Evidence::Token(token),
            (None, Some(chain), Some(key)) => agent::Evidence::Machine { chain, key },
            _ => {
                return Err(
                    Failure::new(Exit::Usage, "no attestation evidence was given").hint("--evidence-token FILE")
                );
            }
        };
        Ok(agent::Attestation { attestor, cluster_id: cluster, cluster_key_hash: cluster_key, evidence })
    }
}

/// Runs the agent until it is stopped, or runs the health check.
pub(crate) async fn run(args: AgentArgs, context: &Context) -> Result<(), Failure> {
    if let Some(AgentCommand::Health { socket }) = &args.verb {
        return check_health(socket, context).await;
    }
    crate::process::private_memory::protect()?;
    let (config_file, log_level) = (args.config, args.log_level);
    let (level, format) = log_settings(config_file.as_deref(), log_level.clone())?;
    let reloading = log_reload::log_level_on_sighup(super::server::start_logging(&level, format)?, move || {
        let (level, reloaded_format) = log_settings(config_file.as_deref(), log_level.clone())?;
        if reloaded_format != format {
            tracing::warn!("`log.format` has changed; restart the agent to apply it");
        }
        Ok(level)
    })?;
    let join_token = args.join_token_file.as_deref().map(read_join_token).transpose()?;
    let config = agent::Config {
        data_dir: args.data_dir,
        socket_path: args.socket,
        endpoints: context.addresses().to_vec(),
        join_token,
        attestation: args.attestation.map(AttestationArgs::into_attestation).transpose()?,
        deliveries: args.files.as_deref().map(read_files_config).transpose()?.unwrap_or_default(),
        kubelet: args.kubelet.map(|args| agent::KubeletConfig {
            url: args.kubelet,
            ca_file: args.kubelet_ca,
            token_file: args.kubelet_token,
        }),
    };
    let stop = super::server::stop_signal(args.until_stdin_closes)?;
    tokio::select! {
        result = agent::run(config, stop) => result.map_err(|error| Failure::new(Exit::Failed, error.to_string())),
        never = reloading => match never {},
    }
}

async fn check_health(socket: &Path, context: &Context) -> Result<(), Failure> {
    let timed_result = tokio::time::timeout(context.timeout(), agent::check_health(socket)).await;
    let response = timed_result.map_err(|_| Failure::new(Exit::Unavailable, "timed out waiting for the agent"))?;
    let condition =
        response.map_err(|error| Failure::from(error).hint("check `--socket` and that `chancery agent` is running"))?;
    context.print_as(&json!({ "healthy": true }), health_result(condition)?)
}

/// Maps the agent's condition to a success message, or to a failure with a nonzero exit code.
fn health_result(condition: agent::HealthStatus) -> Result<&'static str, Failure> {
    let reason = match condition {
        agent::HealthStatus::Healthy => {
            return Ok("the agent is serving workloads and renewing their certificates on time");
        }
        agent::HealthStatus::RenewalOverdue => "the agent is serving workloads, but a certificate renewal is overdue",
        agent::HealthStatus::NotReady => "the agent is not serving workloads: it has not reached the cluster yet",
    };
    Err(Failure::new(Exit::Unavailable, reason).hint("check the agent's log"))
}

/// Reads a join token from a file that only its owner can read.
pub(crate) fn read_join_token(path: &Path) -> Result<JoinToken, Failure> {
    let content = Zeroizing::new(private_file::read_secret(path)?);
    let text = std::str::from_utf8(&content)
        .map_err(|_| Failure::new(Exit::Invalid, format!("`{}` does not contain a join token", path.display())))?;
    JoinToken::parse(text)
        .map_err(|error| Failure::new(Exit::Invalid, error.to_string()).hint("chancery cluster token --out FILE"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_check_fails_when_late_or_waiting() {
        assert!(health_result(agent::HealthStatus::Healthy).is_ok());
        for condition in [agent::HealthStatus::RenewalOverdue, agent::HealthStatus::NotReady] {
            assert_eq!(
                health_result(condition).expect_err("agent is unhealthy").exit(),
                Exit::Unavailable,
                "{condition:?}"
            );
        }
    }

    #[test]
    fn example_files_config_parses() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/conf/agent_files.toml");
        let programs = read_files_config(&path).expect("reads");
        assert!(programs.len() == 3 && programs.iter().any(|program| program.pkcs12_password_file.is_some()));
        assert!(programs.iter().any(|program| program.signal.is_some()));
    }
}
