//! `chancery agent run` and `agent health`: the commands for this host's agent.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use cli_common::{Context, Exit, Failure};
use serde_json::json;
use transport::credentials::CredentialsDir;

use super::settings::Settings;
use crate::shared::join_token::read_join_token;
use crate::shared::logging;
use crate::shared::stop_signal::stop_signal;

/// Subcommands of `agent` that act on this host.
#[derive(Subcommand, Debug)]
pub(crate) enum LocalCommand {
    /// Run the workload agent on this host
    Run(Box<RunArgs>),
    /// Check the health of this host's agent, for use in probes
    ///
    /// Exits with 0 if the agent is serving workloads and renewing their certificates on time, and with 8 otherwise.
    Health {
        /// Path of the Workload API socket [default: SPIFFE_ENDPOINT_SOCKET, or else /run/chancery/agent.sock]
        #[arg(long, value_name = "PATH", env = "CHANCERY_AGENT_SOCKET")]
        socket: Option<PathBuf>,
    },
}

/// Arguments of `agent run`.
#[derive(Args, Debug)]
pub(crate) struct RunArgs {
    /// Configuration file (TOML), which flags override; also lists the programs that receive their SVIDs as files
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    settings: Settings,
    /// Log filter, for example info (the default) or warn,agent=debug
    #[arg(long, value_name = "FILTER", env = "CHANCERY_LOG_LEVEL")]
    log_level: Option<String>,
    /// Exit when standard input closes, so that the agent does not outlive its parent process
    #[arg(long, hide = true)]
    until_stdin_closes: bool,
}

/// Runs the subcommand.
pub(crate) async fn run(command: LocalCommand, context: &Context) -> Result<(), Failure> {
    match command {
        LocalCommand::Run(args) => run_agent(*args, context).await,
        LocalCommand::Health { socket } => {
            let socket = socket.or_else(|| std::env::var_os("SPIFFE_ENDPOINT_SOCKET").map(PathBuf::from));
            check_health(socket.as_deref().unwrap_or(Path::new(agent::SOCKET_PATH_DEFAULT)), context).await
        }
    }
}

/// Runs the agent until it is stopped.
async fn run_agent(args: RunArgs, context: &Context) -> Result<(), Failure> {
    cli_common::process::private_memory::protect()?;
    let RunArgs { config: file, settings: mut flags, log_level, until_stdin_closes } = args;
    flags.addr = context.addresses().to_vec();
    // CHANCERY_CLUSTER_KEY may be set for other commands, and must not change the key that an agent pins.
    flags.cluster_key = context.cluster_key().filter(|_| context.is_explicit("cluster-key")).map(|key| key.to_hex());
    flags.log.level = log_level;
    let load = move || flags.clone().with_file(file.as_deref());
    let settings = load()?;
    let format = settings.log.format.unwrap_or_default();
    let filter = logging::start_logging(settings.log_level(), format)?;
    let reloading = logging::log_level_on_sighup(filter, move || {
        let reloaded = load()?;
        if reloaded.log.format.unwrap_or_default() != format {
            tracing::warn!("`log.format` has changed; restart the agent to apply it");
        }
        Ok(reloaded.log_level().to_owned())
    })?;
    let token_file = settings.join.clone();
    let mut config = settings.into_config()?;
    // A join token is single-use, so its file may be missing once the agent has enrolled.
    let is_enrolled = CredentialsDir::open(&config.data_dir).is_ok_and(|dir| matches!(dir.profile(), Ok(Some(_))));
    let token_file = token_file.filter(|path| path.exists() || !is_enrolled);
    config.join_token = token_file.as_deref().map(read_join_token).transpose()?;
    let stop = stop_signal(until_stdin_closes)?;
    tokio::select! {
        result = agent::run(config, stop) => result.map_err(|error| Failure::new(Exit::Failed, error.to_string())),
        never = reloading => match never {},
    }
}

async fn check_health(socket: &Path, context: &Context) -> Result<(), Failure> {
    // Also accept the form that SPIFFE_ENDPOINT_SOCKET has.
    let socket = socket
        .to_str()
        .and_then(|text| text.strip_prefix("unix://").or_else(|| text.strip_prefix("unix:")))
        .map_or(socket, Path::new);
    let timed_result = tokio::time::timeout(context.timeout(), agent::check_health(socket)).await;
    let response = timed_result.map_err(|_| Failure::new(Exit::Unavailable, "timed out waiting for the agent"))?;
    let condition =
        response.map_err(|error| Failure::from(error).hint("check `--socket` and that `chancery agent` is running"))?;
    let socket = socket.display().to_string();
    let text = health_result(condition).map_err(|failure| failure.with_prefix(&socket))?;
    context.print_as(&json!({ "healthy": true, "socket": socket }), &format!("{socket}: {text}"))
}

/// Maps the agent's condition to a success message, or to a failure with a nonzero exit code.
fn health_result(condition: agent::HealthStatus) -> Result<&'static str, Failure> {
    let reason = match condition {
        agent::HealthStatus::Healthy => {
            return Ok("the agent is serving workloads and renewing their certificates on time");
        }
        agent::HealthStatus::RenewalOverdue => {
            "a certificate renewal is overdue: the cluster is unreachable, cannot sign, or finds this agent expired"
        }
        agent::HealthStatus::KubeletUnavailable => {
            "the agent cannot list pods from the kubelet, so new pods get no identity"
        }
        agent::HealthStatus::ClockSkewed => {
            "this host's clock differs from the cluster's, so workloads may get no valid SVIDs: correct the wrong clock"
        }
        agent::HealthStatus::NotReady => "the agent is not serving workloads: it has not reached the cluster yet",
    };
    Err(Failure::new(Exit::Unavailable, reason).hint("check the agent's log"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_check_fails_when_late_or_waiting() {
        assert!(health_result(agent::HealthStatus::Healthy).is_ok());
        for condition in [
            agent::HealthStatus::RenewalOverdue,
            agent::HealthStatus::KubeletUnavailable,
            agent::HealthStatus::ClockSkewed,
            agent::HealthStatus::NotReady,
        ] {
            assert_eq!(
                health_result(condition).expect_err("agent is unhealthy").exit(),
                Exit::Unavailable,
                "{condition:?}"
            );
        }
    }
}
