//! `chancery security replay`: runs the detectors over the cluster's audit logs, and shows whom each rule would have
//! stopped if it had been enforced.

mod cluster;
mod report;

use std::collections::BTreeMap;
use std::path::PathBuf;

use chancery_client::Client;
use clap::Args;
use cli_common::input::times::{TimeArg, parse_past_time};
use cli_common::input::values::parse_duration;
use cli_common::output::{note, printable};
use cli_common::{Context, Exit, Failure, cluster_time};
use detect::{Config, Replay};
use state::SimulatedCluster;
use types::detection::Window;
use types::{Millis, RuleName, Time, WindowName};

use self::report::Collector;
pub(super) use self::report::ReplayView;
use super::validate::read_rules;

/// Arguments of `security replay`.
#[derive(Args, Debug)]
pub(crate) struct ReplayArgs {
    /// Replay the audit records since this time (yesterday, 2026-12-30 or 30d), with the current rules and settings
    #[arg(long, value_name = "TIME", value_parser = parse_past_time)]
    since: TimeArg,
    /// Run only this rule
    #[arg(long, value_name = "NAME", value_parser = RuleName::parse)]
    rule: Option<RuleName>,
    /// Also run this Sigma file, or those in this directory; can be repeated
    #[arg(long, value_name = "PATH")]
    rules: Vec<PathBuf>,
    /// How long to observe a new identity before reporting deviations from its baseline [default: the cluster's]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    learning_period: Option<Millis>,
}

/// The configuration to replay with.
struct Setup {
    config: Config,
    windows: BTreeMap<WindowName, Window>,
    cluster: SimulatedCluster,
}

pub(super) async fn run(args: &ReplayArgs, context: &Context) -> Result<(), Failure> {
    let rules = read_rules(&args.rules)?;
    let client = context.client().await?;
    let mut setup = cluster::fetch_setup(&client).await?;
    setup.config.rules.extend(rules.into_iter().map(|rule| (rule.name, rule.text)));
    setup.config.learning_period = args.learning_period.unwrap_or(setup.config.learning_period);
    let since = cluster_time::resolve(&client, args.since).await?;
    context.print(&replay_with(setup, &client, since, args.rule.as_ref()).await?)
}

/// Replays the audit logs from the time `since` with the cluster's current configuration, or with `only` one rule.
pub(super) async fn replay(client: &Client, since: Time, only: Option<&RuleName>) -> Result<ReplayView, Failure> {
    replay_with(cluster::fetch_setup(client).await?, client, since, only).await
}

async fn replay_with(
    setup: Setup,
    client: &Client,
    since: Time,
    only: Option<&RuleName>,
) -> Result<ReplayView, Failure> {
    let Setup { mut config, windows, mut cluster } = setup;
    if let Some(only) = only {
        let shipped = detect::rules::catalog().into_iter().map(|rule| rule.name);
        config.disabled_rules = shipped.chain(config.rules.keys().cloned()).collect();
        if !config.disabled_rules.remove(only) {
            return Err(
                Failure::new(Exit::Invalid, format!("there is no rule `{only}`")).hint("chancery security rule list")
            );
        }
        cluster.settings.disabled_rules.remove(only);
    }
    let learning_period = config.learning_period;
    let (mut replay, invalid) = Replay::new(config, windows, Collector::new(cluster, only.cloned()));
    for (name, error) in invalid {
        note(&printable(&format!("warning: rule `{name}` does not run: {error}")));
    }
    cluster::read_logs(client, since, &mut replay).await?;
    let collector = replay.finish();
    if collector.period.is_some_and(|(first, last)| last.since(first) < learning_period) {
        note(&format!(
            "warning: the events span less than the learning period of {learning_period}, so no baseline was applied"
        ));
    }
    Ok(collector.into_view())
}
