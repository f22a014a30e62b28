//! Has the cluster decide audited requests again, in batches.

use chancery_client::Client;
use chancery_client::proto::access::v1::{
    ContextAttribute, EvaluatePoliciesRequest, Evaluation, HypotheticalRequest, PolicyChanges,
};
use cli_common::input::values::to_wire_time;
use cli_common::{Exit, Failure};
use prost::Message as _;
use types::limits::{BATCH_ITEMS_MAX, REQUEST_BYTES_MAX};
use types::{Scope, Time};

use super::history::{Call, History};

/// The result for `count` requests that differ in nothing that the policies read.
#[derive(Debug)]
pub(super) struct Replayed<'a> {
    pub(super) call: &'a Call,
    pub(super) count: u64,
    pub(super) evaluation: Evaluation,
}

/// Evaluates each distinct request once, or once for each minute and login if its policies read the time.
pub(super) async fn replay<'a>(
    client: &Client,
    parent: &Scope,
    history: &'a History,
    changes: Option<PolicyChanges>,
) -> Result<Vec<Replayed<'a>>, Failure> {
    let template = EvaluatePoliciesRequest { parent: parent.to_string(), requests: Vec::new(), changes };
    let newest = history.calls.iter().map(|(call, times)| {
        let newest = times.last_key_value().map(|((_, login), (time, _))| (*time, *login));
        let (time, login) = newest.unwrap_or_default();
        request(call, time, login)
    });
    let evaluations = evaluate(client, &template, newest.collect()).await?;
    let mut replayed = Vec::new();
    let mut timed = Vec::new();
    let mut timed_requests = Vec::new();
    for ((call, times), evaluation) in history.calls.iter().zip(evaluations) {
        if evaluation.context_read.iter().any(|name| name == "now" || name == "login_age") {
            for ((_, login), (time, count)) in times {
                timed.push((call, *count));
                timed_requests.push(request(call, *time, *login));
            }
        } else {
            let count = times.values().fold(0, |total: u64, (_, count)| total.saturating_add(*count));
            replayed.push(Replayed { call, count, evaluation });
        }
    }
    let evaluations = evaluate(client, &template, timed_requests).await?;
    replayed.extend(timed.into_iter().zip(evaluations).map(|((call, count), evaluation)| Replayed {
        call,
        count,
        evaluation,
    }));
    Ok(replayed)
}

fn request(call: &Call, time: Time, login: Option<Time>) -> HypotheticalRequest {
    let login_age = login.map(|login| ("login_age".to_owned(), format!("{}ms", time.since(login).0)));
    let context = call.context.iter().cloned().chain(login_age);
    HypotheticalRequest {
        principal: call.principal.clone(),
        action: call.action.name().to_owned(),
        resource: call.resource.clone(),
        groups: call.groups.clone(),
        time: Some(to_wire_time(time)),
        context: context.map(|(name, value)| ContextAttribute { name, value }).collect(),
        algorithm: String::new(),
    }
}

async fn evaluate(
    client: &Client,
    template: &EvaluatePoliciesRequest,
    requests: Vec<HypotheticalRequest>,
) -> Result<Vec<Evaluation>, Failure> {
    let mut evaluations = Vec::new();
    let expected = requests.len();
    for requests in batches(requests, REQUEST_BYTES_MAX.saturating_sub(template.encoded_len())) {
        let call = EvaluatePoliciesRequest { requests, ..template.clone() };
        evaluations.extend(client.evaluations().evaluate(call).await?.evaluations);
    }
    if evaluations.len() != expected {
        return Err(Failure::new(Exit::Failed, "the node did not return a result for every request"));
    }
    Ok(evaluations)
}

/// Splits requests into batches within the item limit and within `bytes_max`.
fn batches(requests: Vec<HypotheticalRequest>, bytes_max: usize) -> Vec<Vec<HypotheticalRequest>> {
    /// Upper bound on the size of a field's tag and length.
    const FRAMING_BYTES: usize = 8;
    let mut batches: Vec<Vec<HypotheticalRequest>> = Vec::new();
    let mut bytes = 0;
    for request in requests {
        let size = request.encoded_len() + FRAMING_BYTES;
        bytes += size;
        match batches.last_mut() {
            Some(batch) if batch.len() < BATCH_ITEMS_MAX && bytes <= bytes_max => batch.push(request),
            _ => {
                batches.push(vec![request]);
                bytes = size;
            }
        }
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_respect_both_limits() {
        let request = HypotheticalRequest { resource: "a".repeat(90), ..Default::default() };
        for (count, bytes_max, expected) in
            [(0, 250, vec![]), (5, 250, vec![2, 2, 1]), (BATCH_ITEMS_MAX + 1, 1 << 20, vec![BATCH_ITEMS_MAX, 1])]
        {
            let sizes: Vec<usize> = batches(vec![request.clone(); count], bytes_max).iter().map(Vec::len).collect();
            assert_eq!(sizes, expected);
        }
    }
}
