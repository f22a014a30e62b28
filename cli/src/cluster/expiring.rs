//! `chancery cluster expiring`: lists what expires or is destroyed unless a person acts.

use chancery_client::proto::cluster::v1::{Expiry, GetExpiriesRequest};
use clap::Args;
use cli_common::input::times::{TimeArg, parse_future_time};
use cli_common::input::values::{format_minute, to_wire_time};
use cli_common::output::fields::{or_dash, table_time};
use cli_common::output::{Columns, Table, note, printable};
use cli_common::{Context, Exit, Failure, ResultExt as _, cluster_time};
use types::Reason;

/// Arguments of `cluster expiring`.
#[derive(Args, Debug)]
pub(crate) struct ExpiringArgs {
    /// How far to look ahead, in UTC: 90d, or to the end of "this month" or of a day such as 2027-03-31
    #[arg(long, value_name = "TIME", value_parser = parse_future_time, default_value = "30d")]
    within: TimeArg,
}

const COLUMNS: Columns<Expiry> = &[
    ("WHEN", |item| table_time(item.expire_time.as_ref()) + if item.expired { " (expired)" } else { "" }),
    ("KIND", |item| item.kind.clone()),
    ("NAME", |item| or_dash(&item.name)),
    ("NEXT STEP", |item| item.next_step.clone()),
];

pub(super) async fn run(args: ExpiringArgs, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let now = cluster_time::fetch(&client).await?;
    let end = args.within.end(now);
    if end < now {
        return Err(Failure::new(Exit::Invalid, format!("`--within` ends in the past, at {end}")).hint("--within 30d"));
    }
    let request = GetExpiriesRequest { parent: context.explicit_parent(), end_time: Some(to_wire_time(end)) };
    let hint = "ask for the role `viewer`; if you have it only in a namespace, pass --namespace NAME";
    let list = client.cluster().expiries(request).await.hint_for(Reason::PermissionDenied, hint)?;
    let text = format!(
        "items that you may list and that expire before {}:\n{}",
        format_minute(end),
        Table::of(COLUMNS, &list.expiries).text()
    );
    context.print_message_as(&list, &text)?;
    if !list.incomplete_kinds.is_empty() {
        note(&format!(
            "warning: the list may lack items of the kinds {}: there are too many (narrow it with --within or \
             --namespace), access could not be checked, or a node did not respond",
            printable(&list.incomplete_kinds.join(", "))
        ));
    }
    Ok(())
}
