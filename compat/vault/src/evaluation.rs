//! `MountService.EvaluateVaultRequests`: runs the real routes with a client whose calls never take effect.

use std::time::{Duration, Instant};

use audit::Detail;
use gateway::Client;
use kernel::node::rate_limits::Cost;
use kernel::pipeline::query::{Query, QueryContext, trim};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use proto::compat::v1 as wire;
use types::limits::BATCH_ITEMS_MAX;
use types::{Principal, Refusal};

use crate::{VaultFeature, router};

/// A call starts no further evaluation after this time. A dry run can generate an RSA key, which is slow.
const CALL_DURATION: Duration = Duration::from_secs(1);
/// The characters to escape in a path.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.');

impl Query<VaultFeature> for wire::EvaluateVaultRequestsRequest {
    fn trim(&mut self) {
        trim(&mut self.requests, BATCH_ITEMS_MAX);
    }

    fn cost(&self) -> Cost {
        Cost { batch_items: self.requests.len() as u64, ..Cost::default() }
    }

    async fn execute(
        self,
        context: &QueryContext<'_>,
    ) -> Result<(wire::EvaluateVaultRequestsResponse, Detail), Refusal> {
        if self.requests.len() > BATCH_ITEMS_MAX {
            return Err(Refusal::invalid(format!("a call can evaluate at most {BATCH_ITEMS_MAX} requests: split it")));
        }
        let started = Instant::now();
        let mut errors = Vec::new();
        for request in self.requests {
            errors.push(evaluate(context, request).await?);
            if started.elapsed() > CALL_DURATION {
                break;
            }
            tokio::task::yield_now().await;
        }
        let detail = Detail::new().count("items", errors.len() as u64);
        Ok((wire::EvaluateVaultRequestsResponse { errors }, detail))
    }
}

/// Returns why the request would fail, or an empty string. An outage says nothing about the request, so it is an error.
async fn evaluate(context: &QueryContext<'_>, request: wire::VaultRequest) -> Result<String, Refusal> {
    let wire::VaultRequest { principal, method, path, body, wrapped, skip_validation } = request;
    let invalid = || Refusal::invalid("a request needs an HTTP method, a path, and a token's holder or no principal");
    let principal = match Principal::parse(&principal) {
        holder @ Some(Principal::Workload(_) | Principal::Operator(_) | Principal::User(_)) => holder,
        _ if principal.is_empty() => None,
        _ => return Err(invalid()),
    };
    let uri = format!("/v1/{}", utf8_percent_encode(&path, ESCAPED));
    let head = http::Request::builder().method(method.as_str()).uri(uri).header("x-vault-wrap-ttl", u16::from(wrapped));
    let (head, ()) = head.body(()).map_err(|_| invalid())?.into_parts();
    let mut client = Client::hypothetical(context, &head, principal, !skip_validation)?;
    match Box::pin(router::handle(&mut client, &head, body.into(), false)).await.map(|response| response.status()) {
        _ if client.would_change() => Ok(String::new()),
        Ok(status) if status.is_client_error() => Ok("an item of the batch is not valid".to_owned()),
        Ok(_) => Ok(String::new()),
        Err(error) => match error.reason {
            Some(reason) if error.status.is_server_error() => Err(Refusal::new(reason, error.message)),
            _ if error.message.is_empty() => Ok("not found".to_owned()),
            _ => Ok(error.message),
        },
    }
}
