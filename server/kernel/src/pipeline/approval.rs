//! Creates an approval on the caller's behalf when a request is refused for lack of one, which saves the caller a
//! separate call (`docs/spec/approvals.md`).

use std::sync::Arc;

use futures::future::BoxFuture;
use proto::cluster::v1 as wire;
use proto::cluster::v1::CreateApprovalRequest;
use state::{ApprovalCommand, Command, Reply};
use types::{Action, Cause, Reason, Refusal};

use super::audit_scope::AuditScope;
use super::authn::{Caller, Credentials, authenticate};
use super::context::{Response, ResponseFuture};
use super::mutation::erased::{AnyMutation, erase};
use super::mutation::execution::execute_on_leader;
use super::mutation::{Mutation, MutationContext, ensure_request_id};
use super::target::Target;
use crate::node::Node;
use crate::node::election_wait::ElectionWait;
use crate::node::unsealed::UnsealedNode;
use crate::request_fields;
use crate::wire::approval::{approval_response, parse_name};

/// Creates an approval for a refused request, unless one exists. `request` is encoded as approvers sign it. Returns a
/// refusal that reports the approval's status.
pub fn request_approval<'a>(
    node: &'a Arc<Node>,
    unsealed: &'a UnsealedNode,
    caller: &'a Caller,
    action: Action,
    request: Vec<u8>,
    refusal: Refusal,
) -> BoxFuture<'a, Refusal> {
    Box::pin(create_approval(node, unsealed, caller, action, request, refusal))
}

async fn create_approval(
    node: &Arc<Node>,
    unsealed: &UnsealedNode,
    caller: &Caller,
    action: Action,
    request: Vec<u8>,
    refusal: Refusal,
) -> Refusal {
    let scope = AuditScope::new(node, Action::CreateApproval);
    let mut message = CreateApprovalRequest { action: action.as_str().to_owned(), request, ..Default::default() };
    ensure_request_id(&mut message.request_id);
    let result = execute_on_leader(node, unsealed, &scope, &erase(message), caller, ElectionWait::default()).await;
    let result = result.and_then(Response::decode::<wire::Approval>);
    scope.record_metrics(&result);
    let approval = match result {
        Ok(approval) => approval.message,
        Err(error) => {
            let text = format!("{}; the approval could not be created: {}", refusal.message, error.message);
            return Refusal::new(Reason::ApprovalRequired, text);
        }
    };
    let (given, required, name) = (approval.signatures.len(), approval.required_approvals, approval.name);
    let text = format!(
        "{given} of {required} other admins have approved this request: have each run `chancery auth approval approve \
         {name}`, then send the request again"
    );
    Refusal::new(Reason::ApprovalRequired, text).with_cause(parse_name(&name).ok().map(Cause::ApprovalPending))
}

/// Like [`request_approval`], for a key operation, which does not go through the leader. Returns `refused` unchanged
/// unless it reports a missing approval.
pub async fn request_key_use_approval(
    node: &Arc<Node>,
    credentials: &Credentials,
    action: Action,
    request: Vec<u8>,
    refused: Refusal,
) -> Refusal {
    if refused.reason != Reason::ApprovalRequired {
        return refused;
    }
    let Ok(unsealed) = node.accept_request(Action::CreateApproval) else { return refused };
    let Ok(caller) = authenticate(&unsealed.state(), credentials) else { return refused };
    request_approval(node, &unsealed, &caller, action, request, refused).await
}

/// Has the leader consume the approval for a key operation that this node then executes.
///
/// # Errors
/// Fails like any mutation. A retry with the same request ID does not consume a second approval.
pub async fn consume_approval<F: 'static, M: Mutation<F>>(
    node: &Arc<Node>,
    unsealed: &UnsealedNode,
    message: M,
    caller: &Caller,
) -> Result<(), Refusal> {
    execute_for_caller(node, unsealed, erase(message), caller).await.map(drop)
}

fn execute_for_caller<'a>(
    node: &'a Arc<Node>,
    unsealed: &'a UnsealedNode,
    mut message: AnyMutation,
    caller: &'a Caller,
) -> ResponseFuture<'a, Vec<u8>> {
    Box::pin(async move {
        let scope = AuditScope::new(node, message.action());
        ensure_request_id(message.request_id());
        execute_on_leader(node, unsealed, &scope, &message, caller, ElectionWait::default()).await
    })
}

impl Mutation<()> for wire::CreateApprovalRequest {
    request_fields!(dry);

    fn target(&self, _caller: &Caller) -> Result<Target, Refusal> {
        Ok(Target::Cluster)
    }

    fn command(&self, context: &MutationContext<'_>) -> Result<Command, Refusal> {
        if context.caller.spki.is_none() {
            let text = "a bearer credential cannot request approval: send the request with an enrolled key";
            return Err(Refusal::new(Reason::PermissionDenied, text));
        }
        let action = Action::parse(&self.action).ok_or_else(|| {
            let text = format!("`{}` is not a known method: use a name such as KeyService.DestroyKey", self.action);
            Refusal::new(Reason::InvalidArgument, text)
        })?;
        Ok(Command::Approval(ApprovalCommand::Request { action, request: self.request.clone() }))
    }

    fn response(&self, context: &MutationContext<'_>, reply: &Reply) -> Result<wire::Approval, Refusal> {
        match reply {
            Reply::Approval(id) => approval_response(context.state, *id),
            _ => Err(Refusal::new(Reason::Internal, "the request did not create an approval")),
        }
    }
}
