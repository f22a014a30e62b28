//! `chancery kubernetes`: sets up a cluster that the Helm chart installed, and runs the plugins for Kubernetes.

mod admins;
mod first_node;
mod init;
mod kubectl;
mod plan;
#[cfg(feature = "server")]
mod plugins;
#[cfg(feature = "server")]
mod pod;
#[cfg(feature = "server")]
mod site;

use clap::Subcommand;
use cli_common::{Context, Failure};

/// Subcommands of `kubernetes`.
#[derive(Subcommand, Debug)]
pub(crate) enum KubernetesCommand {
    /// Initialize the cluster that the Helm chart installed, join its nodes and enroll its agents
    ///
    /// Runs `kubectl`. The first operator's key is generated on this machine and never leaves it. The command is
    /// idempotent: run it again to finish an interrupted installation, or to join the nodes after scaling or a restore.
    Init(init::InitArgs),
    /// Run the CSI driver, which mounts the agent's socket into pods
    ///
    /// The Helm chart runs it on every Kubernetes node. Pods request an inline volume with the driver
    /// csi.chancery.internal and `readOnly: true`.
    #[cfg(feature = "server")]
    CsiDriver(plugins::CsiDriverArgs),
    /// Run the KMS v2 plugin, with which a Kubernetes API server encrypts its data in etcd
    ///
    /// Run it beside each API server, with a credential that may encrypt and decrypt with the key. Chancery must run
    /// outside the Kubernetes cluster that it protects.
    #[cfg(feature = "server")]
    KmsPlugin(plugins::KmsPluginArgs),
    /// Perform a step of `kubernetes init` inside a node's pod; for internal use
    #[cfg(feature = "server")]
    #[command(hide = true)]
    Pod(pod::PodArgs),
    /// Copy a configuration file and add the site of a Kubernetes node; for the chart's init containers
    #[cfg(feature = "server")]
    #[command(hide = true)]
    SetSite(site::SetSiteArgs),
}

/// Runs a `kubernetes` subcommand.
pub(crate) async fn run(command: KubernetesCommand, context: &Context) -> Result<(), Failure> {
    match command {
        KubernetesCommand::Init(args) => Box::pin(init::run(args, context)).await,
        #[cfg(feature = "server")]
        KubernetesCommand::CsiDriver(args) => Box::pin(plugins::run_csi_driver(args)).await,
        #[cfg(feature = "server")]
        KubernetesCommand::KmsPlugin(args) => Box::pin(plugins::run_kms_plugin(args, context)).await,
        #[cfg(feature = "server")]
        KubernetesCommand::Pod(args) => Box::pin(pod::run(args)).await,
        #[cfg(feature = "server")]
        KubernetesCommand::SetSite(args) => Box::pin(site::run(args)).await,
    }
}
