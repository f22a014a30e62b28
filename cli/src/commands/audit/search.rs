//! `chancery audit search`: the records of all members as one list, newest first.

use std::collections::{BTreeSet, VecDeque};

use chancery_client::envelope::EncryptionContext;
use chancery_client::proto::audit::v1::{Record, SearchRequest};
use chancery_client::{Client, Error};
use clap::{Args, ValueEnum};

use super::RecordView;
use crate::commands::context_pairs::pair;
use crate::commands::pages::PAGE_SIZE;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::{Failure, concerns_the_request, of_one_node};
use crate::nodes::{MISSING_HINT, Nodes, ReachedNode};
use crate::output::{self, note};
use crate::values::{now, time_or_ago, to_wire_time};

/// Arguments of `audit search`.
#[derive(Args, Debug)]
pub(crate) struct SearchArgs {
    /// Exactly this principal, for example operators/root or the SPIFFE ID of a workload
    #[arg(long, value_name = "PRINCIPAL")]
    principal: Option<String>,
    /// This resource and everything under it: keys/NAME, entries/NAME, namespaces/NAME, operators/NAME
    #[arg(long, value_name = "RESOURCE")]
    resource: Option<String>,
    /// Not before this time (RFC 3339), or this long ago (1h)
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Before this time (RFC 3339), or this long ago (1h)
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Only what ended so
    #[arg(long, value_name = "OUTCOME")]
    outcome: Option<OutcomeArg>,
    /// Only uses of data with this context: give every pair that was given to encrypt, and no other
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    context: Vec<(String, String)>,
    /// At most this many records
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

/// How an action ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum OutcomeArg {
    /// It was done
    Allow,
    /// It was refused
    Deny,
    /// It failed
    Fail,
}

/// What one member finds: changes, which each of them has a record of, and what it answered itself.
struct Found {
    address: String,
    client: Client,
    request: SearchRequest,
    records: VecDeque<Record>,
    ended: bool,
}

impl Found {
    /// Has its next record at hand, if there is one. A page may be short or empty and still have a next one: a call looks at a bounded number.
    async fn fill(&mut self) -> Result<(), Error> {
        while self.records.is_empty() && !self.ended {
            let page = self.client.audit().search(self.request.clone()).await?;
            self.ended = page.next_page_token.is_empty() || page.next_page_token == self.request.page_token;
            self.request.page_token = page.next_page_token;
            self.records.extend(page.records);
        }
        Ok(())
    }
}

pub(super) async fn run(args: SearchArgs, client: &Client, context: &Context) -> Result<(), Failure> {
    let is_bare = args.resource.as_ref().is_some_and(|resource| !resource.contains('/'));
    let limit = args.limit;
    let mut left = limit;
    let request = request(args, &context.parent())?;
    let found = |ReachedNode { address, client, .. }| {
        let (address, request) = (address.to_string(), request.clone());
        Found { address, client, request, records: VecDeque::new(), ended: false }
    };
    let Nodes { reached, missing } = Nodes::connect(client, context).await;
    let mut members: Vec<Found> = reached.into_iter().map(found).collect();
    let mut unread: Vec<String> = missing.iter().map(ToString::to_string).collect();
    let mut changes = BTreeSet::new();
    while left > 0 {
        let mut read = Vec::with_capacity(members.len());
        for mut member in members {
            match member.fill().await {
                Ok(()) => read.push(member),
                Err(error) if concerns_the_request(&error) => return Err(error.into()),
                Err(error) => unread.push(format!("{}: {}", member.address, of_one_node(&error))),
            }
        }
        members = read;
        let Some(record) = newest(members.iter_mut().map(|member| &mut member.records)) else { break };
        if record.log != "cluster" || changes.insert(record.index) {
            left -= 1;
            output::print_item(context.format(), &RecordView::from(record))?;
        }
    }
    if changes.is_empty() && left == limit {
        note(if is_bare {
            "none found; a resource is named with its kind: --resource keys/NAME"
        } else {
            "none found"
        });
    } else if left == 0 && is_more(&mut members, &changes).await {
        note(&format!(
            "there are more than these {limit}: ask for them with --limit, or for fewer with the other options"
        ));
    }
    if unread.is_empty() {
        return Ok(());
    }
    let message = format!("the records of {} are missing above; {}", count(unread.len()), unread.join("; "));
    Err(Failure::new(Exit::Unavailable, message).hint(MISSING_HINT))
}

/// Whether any member has a record that was not shown.
async fn is_more(members: &mut [Found], changes: &BTreeSet<u64>) -> bool {
    for member in members {
        // One that cannot be read any more has shown what was asked for.
        let read = member.fill().await.is_ok();
        if read && member.records.iter().any(|record| record.log != "cluster" || !changes.contains(&record.index)) {
            return true;
        }
    }
    false
}

fn count(nodes: usize) -> String {
    if nodes == 1 { "one node".to_owned() } else { format!("{nodes} nodes") }
}

/// Takes the newest of what each has at hand.
fn newest<'a>(all: impl Iterator<Item = &'a mut VecDeque<Record>>) -> Option<Record> {
    let time = |record: &Record| record.time.as_ref().map(|time| (time.seconds, time.nanos));
    all.filter(|records| !records.is_empty()).max_by_key(|records| records.front().and_then(time))?.pop_front()
}

fn request(args: SearchArgs, namespace: &str) -> Result<SearchRequest, Failure> {
    let time = |text: Option<String>| match text {
        Some(text) => time_or_ago(&text, now()).map(|time| Some(to_wire_time(time))),
        None => Ok(None),
    };
    let invalid = |why| Failure::new(Exit::Invalid, why);
    let outcome = args.outcome.map_or("", |outcome| match outcome {
        OutcomeArg::Allow => "allow",
        OutcomeArg::Deny => "deny",
        OutcomeArg::Fail => "fail",
    });
    let context = EncryptionContext::new(args.context).map_err(|refusal| invalid(refusal.to_string()))?;
    Ok(SearchRequest {
        principal: args.principal.unwrap_or_default(),
        resource: args.resource.map(|resource| in_full(resource, namespace)).unwrap_or_default(),
        start_time: time(args.since).map_err(invalid)?,
        end_time: time(args.until).map_err(invalid)?,
        outcome: outcome.to_owned(),
        page_size: i32::try_from(args.limit).unwrap_or(i32::MAX).min(PAGE_SIZE),
        page_token: String::new(),
        context: context.iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
    })
}

/// A resource as records name it: `audit tail` leaves the namespace out, so it is put back.
fn in_full(resource: String, namespace: &str) -> String {
    let is_short = ["keys", "entries"].iter().any(|collection| {
        resource.strip_prefix(collection).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    });
    if is_short { format!("{namespace}/{resource}") } else { resource }
}

#[cfg(test)]
mod tests {
    use types::Time;

    use super::*;

    #[test]
    fn a_resource_is_searched_as_it_is_printed() {
        let table = [
            ("keys/invoices", "namespaces/acme/keys/invoices"),
            ("entries", "namespaces/acme/entries"),
            ("keys-of-mine", "keys-of-mine"),
            ("operators/root", "operators/root"),
            ("namespaces/x/keys/a", "namespaces/x/keys/a"),
        ];
        for (typed, full) in table {
            assert_eq!(in_full(typed.to_owned(), "namespaces/acme"), full);
        }
    }

    #[test]
    fn the_whole_context_is_asked_for_and_a_key_given_twice_is_refused() {
        let asked = |pairs: &[&str]| {
            let context = pairs.iter().map(|text| pair(text).expect("a pair")).collect();
            let (principal, resource, since, until, outcome) = (None, None, None, None, None);
            request(SearchArgs { principal, resource, since, until, outcome, context, limit: 1 }, "namespaces/default")
        };
        let both = asked(&["tenant=acme", "table=orders"]).expect("a request").context;
        let pairs: Vec<_> = both.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
        assert_eq!(pairs, [("table", "orders"), ("tenant", "acme")]);
        assert_eq!(asked(&["tenant=acme", "tenant=b"]).expect_err("twice").exit(), Exit::Invalid);
    }

    #[test]
    fn what_several_found_is_one_list() {
        let at = |millis| Record { time: Some(to_wire_time(Time(millis))), index: millis, ..Record::default() };
        let mut found = [VecDeque::from([at(9), at(4)]), VecDeque::new(), VecDeque::from([at(1_007), at(5)])];
        let order: Vec<u64> = std::iter::from_fn(|| newest(found.iter_mut())).map(|record| record.index).collect();
        assert_eq!(order, [1_007, 9, 5, 4]);
    }
}
