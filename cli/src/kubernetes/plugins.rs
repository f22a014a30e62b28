//! `chancery kubernetes csi-driver` and `kms-plugin`: run the plugins that Kubernetes calls.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use cli_common::process::private_memory;
use cli_common::{Context, Exit, Failure};
use futures::future::LocalBoxFuture;
use kubernetes::{PluginError, csi, kms};

use crate::shared::logging::{self, LogFormatArg, start_logging};
use crate::shared::stop_signal::stop_signal;

/// Arguments of `kubernetes csi-driver`.
#[derive(Args, Debug)]
pub(crate) struct CsiDriverArgs {
    /// Name of the Kubernetes node that the driver runs on
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    node_name: String,
    /// Directory of the agent's socket; pods can read everything in it
    #[arg(long, value_name = "DIR", default_value = "/run/chancery")]
    agent_socket_dir: PathBuf,
    /// The kubelet's root directory, which must have the same path in the driver's container
    #[arg(long, value_name = "DIR", default_value = "/var/lib/kubelet")]
    kubelet_dir: PathBuf,
    #[command(flatten)]
    common: PluginArgs,
}

/// Arguments of `kubernetes kms-plugin`.
#[derive(Args, Debug)]
pub(crate) struct KmsPluginArgs {
    /// Encryption key or alias that protects the Kubernetes cluster's data
    key: String,
    /// Unix socket to listen on; only root and the plugin's user can connect
    #[arg(long, value_name = "PATH")]
    listen: PathBuf,
    #[command(flatten)]
    common: PluginArgs,
}

/// Arguments of both plugins.
#[derive(Args, Debug)]
struct PluginArgs {
    /// Serve /healthz, /readyz and /metrics over plain HTTP on this address
    #[arg(long, value_name = "ADDR")]
    health_listen: Option<SocketAddr>,
    /// Log filter, for example info or warn,kubernetes=debug
    #[arg(long, value_name = "FILTER", env = "CHANCERY_LOG_LEVEL", default_value = "info")]
    log_level: String,
    /// Log format
    #[arg(long, value_name = "FORMAT", value_enum, default_value = "text")]
    log_format: LogFormatArg,
}

/// Runs the CSI driver until it is stopped.
pub(super) async fn run_csi_driver(args: CsiDriverArgs) -> Result<(), Failure> {
    let CsiDriverArgs { node_name, agent_socket_dir, kubelet_dir, common } = args;
    let config = csi::Config { node_name, agent_socket_dir, kubelet_dir, health_listen: common.health_listen };
    run_until_stopped(common, Box::pin(csi::run(config))).await
}

/// Runs the KMS plugin until it is stopped.
pub(super) async fn run_kms_plugin(args: KmsPluginArgs, context: &Context) -> Result<(), Failure> {
    private_memory::protect()?;
    let KmsPluginArgs { key, listen, common } = args;
    let key = context.key_or_alias_name(&key)?;
    let client = context.client_config().await?;
    let config = kms::Config { client, key, socket: listen, health_listen: common.health_listen };
    run_until_stopped(common, Box::pin(kms::run(config))).await
}

async fn run_until_stopped(
    args: PluginArgs,
    plugin: LocalBoxFuture<'_, Result<(), PluginError>>,
) -> Result<(), Failure> {
    let filter = start_logging(&args.log_level, args.log_format.into())?;
    // There is no file to reload, but SIGHUP must not kill the plugin.
    let level = args.log_level;
    let hangups = logging::log_level_on_sighup(filter, move || Ok(level.clone()))?;
    let stop = stop_signal(false)?;
    tokio::select! {
        result = plugin => result.map_err(|error| Failure::new(Exit::Failed, error.to_string())),
        () = stop => Ok(()),
        never = hangups => match never {},
    }
}
