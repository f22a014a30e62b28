//! Audits a request that a front end refuses itself, such as one for an unknown route (`docs/spec/audit.md` §2.6).

use audit::{Detail, Outcome};
use types::{Action, Reason, Refusal};

use super::admission::admit;
use super::audit_scope::{AuditScope, outcome};
use super::authn::{Credentials, authenticate};
use super::target::Target;
use crate::node::Node;
use crate::node::rate_limits::Cost;

/// Authenticates the client, applies its rate limits and writes the record. If `is_denied` is set, the request is
/// charged like one that policies denied, so that the limits do not tell the two apart.
///
/// # Errors
/// Fails if the credential is not valid, a limit is exceeded or the record cannot be written.
pub async fn record(
    node: &Node,
    credentials: &Credentials,
    target: Option<&Target>,
    reason: Reason,
    is_denied: bool,
) -> Result<(), Refusal> {
    let scope = AuditScope::new(node, Action::RefusedRequest);
    let _in_flight = node.in_flight_requests.token();
    let unsealed = node.accept_request(scope.action)?;
    credentials.catch_up_with_bearer(node, &unsealed).await;
    let state = unsealed.state();
    let caller = authenticate(&state, credentials);
    let mut caller = caller.inspect_err(|refusal| scope.count_authn_failure(credentials, refusal))?;
    admit(node, &state, &mut caller, scope.action, (!is_denied).then_some(&Target::Cluster), Cost::default())?;
    let outcome = match reason {
        Reason::InvalidArgument | Reason::Unimplemented => Outcome::Deny(reason),
        _ => outcome(reason),
    };
    node.metrics.record_request(scope.action, outcome.as_str(), scope.started.elapsed());
    scope.record(&unsealed, &caller, target, None, outcome, Detail::new()).await
}

/// Like [`record`], for a refusal that any client may see. Without a credential, there is no caller to record.
pub async fn record_public(node: &Node, credentials: &Credentials, reason: Reason) {
    if !credentials.is_empty() {
        // The request is refused either way, and a rejected credential or an exceeded limit has been counted.
        let _recorded = Box::pin(record(node, credentials, None, reason, false)).await;
    }
}
