//! Creates an approval on the caller's behalf when a request is refused for lack of one, which saves the caller a
//! separate call (`docs/spec/approvals.md`).

use std::sync::Arc;
use std::time::Instant;

use proto::cluster::v1::CreateApprovalRequest;
use types::{Action, Reason, Refusal};

use super::audit_scope::AuditScope;
use super::authn::{Caller, Credentials, authenticate};
use super::denied_versions::DeniedVersions;
use super::mutation::{Mutation, ensure_request_id, execute_on_leader};
use crate::node::Node;
use crate::node::unsealed::UnsealedNode;

/// Creates an approval for a refused request, unless one exists. Returns a refusal that reports the approval's status.
pub(crate) async fn request_approval(
    node: &Arc<Node>,
    unsealed: &UnsealedNode,
    (action, request): (Action, Vec<u8>),
    (caller, credentials): (Caller, &Credentials),
    refusal: Refusal,
) -> Refusal {
    let scope = AuditScope {
        node,
        action: Action::CreateApproval,
        started: Instant::now(),
        denied_versions: DeniedVersions::default(),
    };
    let mut message = CreateApprovalRequest { action: action.as_str().to_owned(), request, ..Default::default() };
    ensure_request_id(&mut message);
    let result = execute_on_leader(node, unsealed, &scope, message, caller, credentials).await;
    scope.record_metrics(&result);
    let text = match result {
        Ok(approval) => {
            let approval = approval.message;
            let (given, required) = (approval.signatures.len(), approval.required_approvals);
            format!(
                "{given} of {required} other admins have approved this request: have each run `chancery approval approve {}`, \
                 then send the request again",
                approval.name
            )
        }
        Err(error) => format!("{}; the approval could not be created: {}", refusal.message, error.message),
    };
    Refusal::new(Reason::ApprovalRequired, text)
}

/// Like [`request_approval`], for a key operation, which does not go through the leader. Returns `refused` unchanged
/// unless it reports a missing approval.
pub(crate) async fn request_key_use_approval(
    node: &Arc<Node>,
    request: (Action, Vec<u8>),
    credentials: &Credentials,
    refused: Refusal,
) -> Refusal {
    if refused.reason != Reason::ApprovalRequired {
        return refused;
    }
    let Ok(unsealed) = node.accept_request(Action::CreateApproval) else { return refused };
    let Ok(caller) = authenticate(&unsealed.state(), credentials) else { return refused };
    request_approval(node, &unsealed, request, (caller, credentials), refused).await
}

/// Has the leader consume the approval for a key operation that this node then executes.
///
/// # Errors
/// Fails like any mutation. A retry with the same request ID does not consume a second approval.
pub(crate) async fn consume_approval<M: Mutation>(
    node: &Arc<Node>,
    unsealed: &UnsealedNode,
    mut message: M,
    caller: &Caller,
) -> Result<M::Output, Refusal> {
    let scope =
        AuditScope { node, action: M::ACTION, started: Instant::now(), denied_versions: DeniedVersions::default() };
    ensure_request_id(&mut message);
    execute_on_leader(node, unsealed, &scope, message, caller.clone(), &caller.credentials())
        .await
        .map(|response| response.message)
}
