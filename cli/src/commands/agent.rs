//! `chancery agent`: reads its settings and runs the agent of this host until it is told to stop; or asks how it does.

use std::path::{Path, PathBuf};

use chancery_client::private_file;
use chancery_client::token::JoinToken;
use clap::{Args, Subcommand};
use serde::Deserialize;
use server::config::{LogFormat, LogSettings};
use types::{AttestorName, ClusterId, SpkiHash};
use zeroize::Zeroizing;

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::line;
use crate::reload;
use crate::values::{cluster_id, key_hash};

/// Arguments of `agent`.
#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct AgentArgs {
    #[command(subcommand)]
    verb: Option<AgentVerb>,
    /// Where the agent keeps its key and enrolment
    #[arg(long, value_name = "DIR", env = "CHANCERY_AGENT_DIR", default_value = "/var/lib/chancery-agent")]
    data_dir: PathBuf,
    /// Where workloads connect
    #[arg(long, value_name = "PATH", env = "CHANCERY_AGENT_SOCKET", default_value = "/run/chancery/agent.sock")]
    socket: PathBuf,
    /// File of mode 0600 with a join token of `chancery cluster token --for agent`; for the first start only
    #[arg(long, value_name = "FILE")]
    join_token_file: Option<PathBuf>,
    #[command(flatten)]
    shows: Option<Shows>,
    /// TOML file that says which programs get their identity as files, for those that cannot ask this agent
    #[arg(long, value_name = "FILE")]
    files: Option<PathBuf>,
    #[command(flatten)]
    kubelet: Option<KubeletArgs>,
    /// End when standard input closes, so that an agent never outlives whoever started it
    #[arg(long, hide = true)]
    until_stdin_closes: bool,
    /// Log filter, for example info (the default) or warn,agent=debug; overrides the configuration file
    #[arg(long, value_name = "FILTER", env = "CHANCERY_LOG_LEVEL")]
    log_level: Option<String>,
    /// Configuration file (TOML) with a `[log]` table; SIGHUP reloads its `level`
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

/// What else there is to do with an agent than to run it.
#[derive(Subcommand, Debug)]
pub(crate) enum AgentVerb {
    /// Ask the agent of this host how it does, for probes
    ///
    /// It ends with 0 while workloads are served and their certificates renewed in time, and with 8 otherwise.
    Health {
        /// Where workloads connect
        #[arg(long, value_name = "PATH", env = "CHANCERY_AGENT_SOCKET", default_value = "/run/chancery/agent.sock")]
        socket: PathBuf,
    },
}

/// What an agent shows that has no join token; `agents attestor set` prints how.
#[derive(Args, Debug)]
#[group(requires_all = ["attestor", "cluster", "cluster_key"], multiple = true)]
pub(crate) struct Shows {
    /// Join by what this attestor believes, whenever the cluster does not know this agent
    #[arg(long, value_name = "NAME", required = false)]
    attestor: AttestorName,
    /// Hexadecimal id of the cluster
    #[arg(long, value_name = "HEX", value_parser = cluster_id, required = false)]
    cluster: ClusterId,
    /// Hexadecimal hash of the cluster's key
    #[arg(long, value_name = "HEX", value_parser = key_hash, required = false)]
    cluster_key: SpkiHash,
    /// File with a token of the platform's identity provider; read again each time
    #[arg(long, value_name = "FILE", conflicts_with = "evidence_cert")]
    evidence_token: Option<PathBuf>,
    /// File with the machine's certificate, PEM, leaf first
    #[arg(long, value_name = "FILE", requires = "evidence_key")]
    evidence_cert: Option<PathBuf>,
    /// File with the private key of that certificate, PEM
    #[arg(long, value_name = "FILE", requires = "evidence_cert")]
    evidence_key: Option<PathBuf>,
}

/// Who knows the pods of this host.
#[derive(Args, Debug)]
#[group(requires_all = ["kubelet", "kubelet_ca"], multiple = true)]
pub(crate) struct KubeletArgs {
    /// Kubelet of this host, for entries that ask for pods: https://NODE:10250
    #[arg(long, value_name = "URL", required = false)]
    kubelet: String,
    /// PEM file of the authorities that its certificate is held against
    #[arg(long, value_name = "FILE", required = false)]
    kubelet_ca: PathBuf,
    /// File with the token that is shown to it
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
        let invalid = |why: &dyn std::fmt::Display| {
            Failure::new(Exit::Usage, format!("cannot use the configuration `{}`: {why}", path.display()))
        };
        let text = std::fs::read_to_string(path).map_err(|error| invalid(&error))?;
        toml::from_str::<ConfigFile>(&text).map_err(|error| invalid(&error.to_string().trim_end()))
    };
    let log = file.map(read).transpose()?.unwrap_or_default().log;
    Ok((level.or(log.level).unwrap_or_else(|| "info".to_owned()), log.format.unwrap_or_default()))
}

/// What `--files` names.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Files {
    program: Vec<agent::Delivery>,
}

fn read_files(path: &Path) -> Result<Vec<agent::Delivery>, Failure> {
    let unusable = |why: &dyn std::fmt::Display| {
        Failure::new(Exit::Invalid, format!("`{}`: {why}", path.display()))
            .hint("deploy/conf/agent_files.toml has an example")
    };
    let text = std::fs::read_to_string(path).map_err(|error| unusable(&error))?;
    toml::from_str(&text).map(|files: Files| files.program).map_err(|error| unusable(&error.to_string().trim_end()))
}

impl Shows {
    fn attestation(self) -> Result<agent::Attestation, Failure> {
        let Self { attestor, cluster, cluster_key, evidence_token, evidence_cert, evidence_key } = self;
        let evidence = match (evidence_token, evidence_cert, evidence_key) {
            (Some(token), _, _) => agent::Evidence::Token(token),
            (None, Some(chain), Some(key)) => agent::Evidence::Machine { chain, key },
            _ => return Err(Failure::new(Exit::Usage, "say what this agent shows").hint("--evidence-token FILE")),
        };
        Ok(agent::Attestation { attestor, cluster_id: cluster, cluster_key_hash: cluster_key, evidence })
    }
}

/// Runs the agent until it is told to stop, or asks the one that runs.
pub(crate) async fn run(args: AgentArgs, context: &Context) -> Result<(), Failure> {
    if let Some(AgentVerb::Health { socket }) = &args.verb {
        return health(socket, context).await;
    }
    crate::private_memory::keep()?;
    let (config_file, log_level) = (args.config, args.log_level);
    let (level, format) = log_settings(config_file.as_deref(), log_level.clone())?;
    let reloading = reload::log_level_on_sighup(super::server::start_logging(&level, format)?, move || {
        let (level, reloaded_format) = log_settings(config_file.as_deref(), log_level.clone())?;
        if reloaded_format != format {
            tracing::warn!("`log.format` has changed; restart the agent to apply it");
        }
        Ok(level)
    })?;
    let join_token = args.join_token_file.as_deref().map(read_token).transpose()?;
    let config = agent::Config {
        data_dir: args.data_dir,
        socket_path: args.socket,
        endpoints: context.addresses().to_vec(),
        join_token,
        attestation: args.shows.map(Shows::attestation).transpose()?,
        deliveries: args.files.as_deref().map(read_files).transpose()?.unwrap_or_default(),
        kubelet: args.kubelet.map(|args| agent::Kubelet {
            url: args.kubelet,
            authorities: args.kubelet_ca,
            token: args.kubelet_token,
        }),
    };
    let stop = super::server::stop_signal(args.until_stdin_closes)?;
    tokio::select! {
        ran = agent::run(config, stop) => ran.map_err(|error| Failure::new(Exit::Failed, error.to_string())),
        never = reloading => match never {},
    }
}

async fn health(socket: &Path, context: &Context) -> Result<(), Failure> {
    let asked = tokio::time::timeout(context.timeout(), agent::condition(socket)).await;
    let answer = asked.map_err(|_| Failure::new(Exit::Unavailable, "the agent did not answer in time"))?;
    let condition =
        answer.map_err(|error| Failure::from(error).hint("check `--socket` and that `chancery agent` runs"))?;
    line(told(condition)?)
}

/// What a probe is told, in words and by its exit code.
fn told(condition: agent::Condition) -> Result<&'static str, Failure> {
    let why = match condition {
        agent::Condition::Well => return Ok("workloads are served, and their certificates renewed in time"),
        agent::Condition::Late => "workloads are served, but a certificate is not renewed in time",
        agent::Condition::Waiting => "no workload is served: the agent has not reached the cluster yet",
    };
    Err(Failure::new(Exit::Unavailable, why).hint("the agent's log says why"))
}

/// Reads a join token from a file that nobody else may read.
pub(crate) fn read_token(path: &Path) -> Result<JoinToken, Failure> {
    let content = Zeroizing::new(private_file::read_secret(path)?);
    let text = std::str::from_utf8(&content)
        .map_err(|_| Failure::new(Exit::Invalid, format!("`{}` holds no join token", path.display())))?;
    JoinToken::parse(text)
        .map_err(|error| Failure::new(Exit::Invalid, error.to_string()).hint("chancery cluster token --out FILE"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_fails_before_workloads_have_nothing_left() {
        assert!(told(agent::Condition::Well).is_ok());
        for condition in [agent::Condition::Late, agent::Condition::Waiting] {
            assert_eq!(told(condition).expect_err("is not well").exit(), Exit::Unavailable, "{condition:?}");
        }
    }

    #[test]
    fn the_shipped_example_of_files_can_be_read() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/conf/agent_files.toml");
        let programs = read_files(&path).expect("reads");
        assert!(programs.len() == 3 && programs.iter().any(|program| program.pkcs12_password_file.is_some()));
        assert!(programs.iter().any(|program| program.signal.is_some()));
    }
}
