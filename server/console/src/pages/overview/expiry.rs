//! The overview's list of what expires next. Live updates skip it.

use futures::future::join_all;
use proto::cluster::v1::{Expiry, GetExpiriesRequest};
use types::Action;

use super::parents;
use crate::pages::context::Context;
use crate::pages::view::{Cell, Part, Section, capitalize, time};

const ROWS_SHOWN: usize = 8;

pub(super) async fn section(context: &Context) -> Option<Section> {
    let (parents, mut has_more) = parents(context, Action::GetExpiries);
    if context.is_refresh || parents.is_empty() {
        return None;
    }
    let calls = parents.into_iter().map(|parent| context.call(GetExpiriesRequest { parent, end_time: None }));
    let mut expiries = Vec::<Expiry>::new();
    let mut parts = Vec::new();
    for result in join_all(calls).await {
        match result {
            Ok(response) => {
                has_more |= !response.incomplete_kinds.is_empty();
                expiries.extend(response.expiries);
            }
            Err(failure) => parts.extend(failure.parts()),
        }
    }
    // What has already expired must not hide what can still be renewed in time.
    expiries.sort_by_key(|expiry| (expiry.expired, expiry.expire_time.map(time)));
    if !expiries.is_empty() {
        let rows = expiries.iter().take(ROWS_SHOWN).map(row);
        parts.push(Part::table("Expiring next", ["When", "Kind", "Name", "Next step"], rows));
    }
    if has_more || expiries.len() > ROWS_SHOWN {
        parts.push(Part::Text("This list may not be complete. To see all that your roles allow:".to_owned()));
        parts.push(Part::Command("chancery cluster expiring".to_owned()));
    } else if parts.is_empty() {
        parts.push(Part::Text("Nothing that you may list expires in that time.".to_owned()));
    }
    let description = "What expires or is destroyed in the next 30 days, unless a person acts.";
    Some(Section::new("Expiring next", parts).description(description))
}

fn row(expiry: &Expiry) -> [Cell; 4] {
    let kind = Cell::text(capitalize(&expiry.kind.replace('_', " ")));
    let name = Cell::name(expiry.name.replace('`', ""));
    [Cell::time(expiry.expire_time), kind, name, Cell::prose(&expiry.next_step)]
}
