//! The time range of an audit search, and reading all of its results.

use chancery_client::Client;
use chancery_client::proto::audit::v1::{Gap, ListRecordsRequest, Record, SearchRequest};
use clap::Args;
use cli_common::input::pagination::PAGE_SIZE;
use cli_common::input::times::{TimeArg, parse_past_time};
use cli_common::input::values::from_wire_time;
use cli_common::output::note;
use cli_common::{Exit, Failure, ResultExt as _, cluster_time};
use types::{NodeId, Reason, Time};

/// The options that select a time range.
#[derive(Args, Debug, Default)]
pub(crate) struct RangeArgs {
    /// Only records since this time, in UTC: yesterday, 2026-12-30, "2026-12-30 14:00", or an age such as 3d
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Only records before this time, or up to the end of this day
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Only records of this day, week or month, in UTC: yesterday, "last week", 2026-12-30 or 2026-12
    #[arg(long, value_name = "PERIOD", conflicts_with_all = ["since", "until"])]
    during: Option<String>,
}

/// The `--limit` option.
#[derive(Args, Debug)]
pub(crate) struct LimitArgs {
    /// Maximum number of audit records to read, newest first
    #[arg(long, value_name = "N", default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..))]
    limit: u64,
}

impl RangeArgs {
    /// Returns the start and the exclusive end, by the cluster's clock.
    pub(crate) async fn resolve(&self, client: &Client) -> Result<(Option<Time>, Option<Time>), Failure> {
        let parse = |text: Option<&str>| {
            let time = text.or(self.during.as_deref()).map(parse_past_time);
            time.transpose().map_err(|reason| Failure::new(Exit::Invalid, reason))
        };
        let since = parse(self.since.as_deref())?;
        let until = parse(self.until.as_deref())?;
        if self.during.is_some() && !matches!(since, Some(TimeArg::Period(..) | TimeArg::Relative(..))) {
            return Err(Failure::new(Exit::Invalid, "`--during` takes a day, a week or a month").hint("--since TIME"));
        }
        if since.or(until).is_none() {
            return Ok((None, None));
        }
        let now = cluster_time::fetch(client).await?;
        let since = since.map(|time| time.at(now));
        let until = until.map(|time| time.end(now));
        // An empty result would look as if nothing had happened.
        if let Some((since, until)) = since.zip(until).filter(|(since, until)| since >= until) {
            let text = format!("the range is empty, because it starts at {since} and ends at {until}");
            return Err(Failure::new(Exit::Invalid, text).hint("give --since an earlier time than --until"));
        }
        if let Some(since) = since.filter(|since| *since > now) {
            note(&format!("warning: the range starts in the future, at {since}: a time without an offset is in UTC"));
        }
        Ok((since, until))
    }
}

/// Calls `visit` for each record that matches, newest first, and adds sentences about records that were not read to
/// `warnings`. Returns whether more records match than `--limit` allows.
pub(crate) async fn read_all(
    client: &Client,
    mut request: SearchRequest,
    args: &LimitArgs,
    warnings: &mut Vec<String>,
    mut visit: impl FnMut(&Record),
) -> Result<bool, Failure> {
    let since = request.start_time.as_ref().map(from_wire_time).unwrap_or_default();
    let mut remaining = args.limit;
    request.page_size = PAGE_SIZE;
    loop {
        let hint = "this command reads the audit log, which needs the auditor role";
        let page = client.audit().search(request.clone()).await.hint_for(Reason::PermissionDenied, hint)?;
        for gap in &page.gaps {
            if !ends_before(client, gap, since).await {
                let Gap { log, start_index, cause, .. } = gap;
                warnings.push(format!(
                    "the log `{log}` has a gap from record {start_index} ({cause}), which may hide requests"
                ));
            }
        }
        for node in page.unreachable_nodes {
            warnings.push(format!("{} did not respond, so its latest records may be absent", NodeId(node)));
        }
        for record in &page.records {
            if remaining == 0 {
                let limit = args.limit;
                let time = record.time.as_ref().map_or(since, from_wire_time);
                warnings.push(format!(
                    "the search was truncated after {limit} records, at {time}: raise --limit or shorten --since"
                ));
                return Ok(true);
            }
            remaining -= 1;
            visit(record);
        }
        if page.next_page_token.is_empty() {
            return Ok(false);
        }
        request.page_token = page.next_page_token;
    }
}

/// Returns whether the record after a gap is older than `time`. Only a cluster-wide role can find that out.
async fn ends_before(client: &Client, gap: &Gap, time: Time) -> bool {
    let request = ListRecordsRequest { log: gap.log.clone(), start_index: gap.end_index, page_size: 1 };
    let records = client.audit().list(request).await.map(|page| page.records).unwrap_or_default();
    records.first().and_then(|record| record.time.as_ref()).is_some_and(|next| from_wire_time(next) < time)
}
