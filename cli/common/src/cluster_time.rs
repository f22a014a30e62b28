//! The cluster's time, which commands use because the local clock may be wrong.

use chancery_client::Client;
use chancery_client::proto::cluster::v1::WhoAmIRequest;
use prost_types::Timestamp;
use types::{Reason, Time};

use crate::exit::Exit;
use crate::failure::Failure;
use crate::input::times::TimeArg;
use crate::input::values::{from_wire_time, now, to_wire_time};
use crate::output::note;

/// Asks a node for the time, which needs no role and no quorum.
pub async fn fetch(client: &Client) -> Result<Time, Failure> {
    let time = client.cluster().who_am_i(WhoAmIRequest {}).await?.current_time;
    let time = time.ok_or_else(|| Failure::new(Exit::Failed, "the node did not send its time: upgrade it"))?;
    warn_if_skewed(&time);
    Ok(from_wire_time(&time))
}

/// Returns the time that an argument means on the cluster's clock.
pub async fn resolve(client: &Client, time: TimeArg) -> Result<Time, Failure> {
    match time {
        TimeArg::At(time) | TimeArg::Period(_, time) => Ok(time),
        _ => Ok(time.at(fetch(client).await?)),
    }
}

/// Like [`resolve`], for an optional field of a request.
pub async fn resolve_field(client: &Client, time: Option<TimeArg>) -> Result<Option<Timestamp>, Failure> {
    let Some(time) = time else { return Ok(None) };
    Ok(Some(to_wire_time(resolve(client, time).await?)))
}

/// Converts the error of a change that has `time` in its request. If the change needs approval and `time` is relative,
/// adds a hint: repeating the command would send a different time, which the approval does not cover.
pub fn failure_with_hint(error: chancery_client::Error, time: Option<TimeArg>) -> Failure {
    let hint = "a duration gives another time in each request: request this again with a date or a time";
    match time {
        Some(TimeArg::In(_) | TimeArg::Ago(_)) => Failure::from(error).hint_for(Reason::ApprovalRequired, hint),
        _ => error.into(),
    }
}

/// Prints a warning if the local clock differs from the time that a node has just sent.
pub fn warn_if_skewed(cluster: &Timestamp) {
    let local = now();
    let cluster = from_wire_time(cluster);
    if !local.agrees_with(cluster) {
        note(&format!(
            "warning: this machine's clock shows {local}, but the cluster's shows {cluster}: synchronize the wrong \
             clocks with NTP"
        ));
    }
}
