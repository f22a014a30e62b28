//! `chancery key forecast`: shows when keys will next rotate automatically.

use chancery_client::proto::kms::v1::GetKeyRequest;
use clap::Args;
use cli_common::input::pagination::KeyFilterArgs;
use cli_common::input::times::{TimeArg, parse_future_time};
use cli_common::{Context, Exit, Failure, cluster_time};
use types::Time;

use super::fetch_keys;
use super::views::{FORECAST_COLUMNS, ForecastView};

/// Arguments of `key forecast`.
#[derive(Args, Debug)]
pub(crate) struct ForecastArgs {
    /// Short name, alias/NAME, or namespaces/NAMESPACE/keys/NAME [default: all keys in the namespace]
    #[arg(conflicts_with = "filter")]
    key: Option<String>,
    /// Only keys due within this time, for example 30d or "this month", and keys whose usage rate is not known yet
    #[arg(long, value_name = "TIME", value_parser = parse_future_time)]
    within: Option<TimeArg>,
    #[command(flatten)]
    filtered: KeyFilterArgs,
}

/// Prints the rotation forecasts, soonest first.
pub(super) async fn run(args: ForecastArgs, context: &Context) -> Result<(), Failure> {
    let keys = match &args.key {
        Some(key) => {
            let request = GetKeyRequest { name: context.key_or_alias_name(key)? };
            vec![context.client().await?.keys().get(request).await?]
        }
        None => fetch_keys(&args.filtered.filter, context).await?,
    };
    let cutoff = match args.within {
        Some(within) => within.end(cluster_time::fetch(&context.client().await?).await?),
        None => Time::NEVER,
    };
    let mut rotating: Vec<_> = keys.iter().filter_map(ForecastView::from_key).collect();
    if let ([], Some(key)) = (rotating.as_slice(), &args.key) {
        let message = format!("automatic rotation is off for `{key}`");
        return Err(
            Failure::new(Exit::Conflict, message).hint(format!("chancery key update {key} --rotation-period 90d"))
        );
    }
    // A key whose usage rate is unknown may rotate at any time.
    rotating.retain(|forecast| forecast.due_time() <= cutoff || forecast.due_time() == Time::NEVER);
    // The sort is stable, so keys with the same time stay in name order.
    rotating.sort_by_key(ForecastView::due_time);
    context.print_list(rotating, FORECAST_COLUMNS)
}
