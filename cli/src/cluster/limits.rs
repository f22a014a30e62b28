//! `chancery cluster limits`: the limits on agents, registration entries, role bindings and memory.

use chancery_client::proto::cluster::v1::{ClusterLimits, GetStatusRequest, LimitUsage, SetLimitsRequest};
use clap::{Args, Subcommand};
use cli_common::input::usage_limits::parse_mib;
use cli_common::output::Table;
use cli_common::{Context, Failure};

/// Subcommands of `cluster limits`.
#[derive(Subcommand, Debug)]
pub(crate) enum LimitsCommand {
    /// Show each limit and how much of it is used
    Show,
    /// Change limits; each count can be from 1 to 10000000
    ///
    /// Every node keeps all agents, entries and role bindings in memory, so read docs/operate/capacity.md first.
    Set(SetArgs),
}

/// Arguments of `cluster limits set`.
#[derive(Args, Debug)]
#[group(required = true, multiple = true)]
pub(crate) struct SetArgs {
    /// Agents, including evicted and banned ones; a new cluster allows 100000
    #[arg(long, value_name = "N")]
    max_agents: Option<u32>,
    /// Registration entries in all namespaces; a new cluster allows 1000000
    #[arg(long, value_name = "N")]
    max_entries: Option<u32>,
    /// Role bindings; a new cluster allows 100000
    #[arg(long, value_name = "N")]
    max_bindings: Option<u32>,
    /// Role bindings in one namespace, not counting those of `deliverer`; a new cluster allows 5000
    #[arg(long, value_name = "N")]
    max_namespace_bindings: Option<u32>,
    /// Memory that keys, entries and data subjects may take on each node; a new cluster allows 1GiB
    #[arg(long, value_name = "SIZE", value_parser = parse_mib)]
    max_memory: Option<u32>,
}

/// Runs a `cluster limits` subcommand.
pub(crate) async fn run(command: LimitsCommand, context: &Context) -> Result<(), Failure> {
    let cluster = context.client().await?.cluster();
    let limits = match command {
        LimitsCommand::Show => cluster.status(GetStatusRequest {}).await?.limits.unwrap_or_default(),
        LimitsCommand::Set(SetArgs { max_agents, max_entries, max_bindings, max_namespace_bindings, max_memory }) => {
            let request = SetLimitsRequest {
                max_agents,
                max_entries,
                max_bindings,
                max_namespace_bindings,
                max_memory_mib: max_memory,
                validate_only: context.dry_run(),
                ..Default::default()
            };
            cluster.set_limits(request).await?
        }
    };
    context.print_message(&limits, limits_text)
}

fn limits_text(limits: &ClusterLimits) -> String {
    let mut table = Table::new(["NAME", "USED", "LIMIT"]);
    for (name, usage) in [
        ("agents", limits.agents),
        ("entries", limits.entries),
        ("bindings", limits.bindings),
        ("namespace-bindings", limits.namespace_bindings),
    ] {
        let LimitUsage { limit, used } = usage.unwrap_or_default();
        table.row([name.to_owned(), used.to_string(), limit.to_string()]);
    }
    if let Some(LimitUsage { limit, used }) = limits.memory_mib {
        table.row(["memory".to_owned(), format!("{used} MiB"), format!("{limit} MiB")]);
    }
    table.text()
}
