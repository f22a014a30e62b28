//! Writes the audit record and metrics of a request.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use audit::{Detail, Outcome, Text};
use audit_store::Durability;
use futures::FutureExt as _;
use types::action::{ActionKind, Oversight};
use types::{Action, Reason, Refusal, RequestId};

use super::authn::{Caller, Credentials, identify_rejected};
use super::denied_versions::DeniedVersions;
use super::provider_jwts::describe_rejected;
use super::target::Target;
use crate::common::trace;
use crate::node::Node;

/// The audit and metrics context of a request in progress.
#[derive(Debug)]
pub struct AuditScope<'a> {
    pub(crate) node: &'a Node,
    pub(crate) action: Action,
    pub(crate) started: Instant,
    /// Key versions that the request needed but was not allowed to use.
    pub denied_versions: DeniedVersions,
}

impl<'a> AuditScope<'a> {
    /// Starts the scope of a request for `action`.
    pub fn new(node: &'a Node, action: Action) -> Self {
        Self { node, action, started: Instant::now(), denied_versions: DeniedVersions::default() }
    }

    /// Writes the audit record to this node's log and updates the metrics. If the record cannot be written, an error
    /// replaces the response.
    pub fn finish<T>(
        &self,
        unsealed: &crate::node::unsealed::UnsealedNode,
        caller: &Caller,
        target: Option<&Target>,
        request_id: Option<RequestId>,
        result: Result<(T, Detail), Refusal>,
    ) -> impl Future<Output = Result<T, Refusal>> {
        let (result, outcome, detail) = match result {
            Ok((response, detail)) => (Ok(response), Outcome::Allow, detail),
            Err(refusal) => (Err(refusal.clone()), outcome(refusal.reason), Detail::new()),
        };
        let span = trace::child("audit sync");
        self.record(unsealed, caller, target, request_id, outcome, detail).map(|recorded| {
            drop(span);
            self.record_metrics(&result);
            recorded.and(result)
        })
    }

    /// Writes an audit record with the given outcome to this node's log.
    pub fn record(
        &self,
        unsealed: &crate::node::unsealed::UnsealedNode,
        caller: &Caller,
        target: Option<&Target>,
        request_id: Option<RequestId>,
        outcome: Outcome,
        detail: Detail,
    ) -> impl Future<Output = Result<(), Refusal>> {
        let mut event = caller.event(self.action);
        event.resource = Text::sanitize(&target.map(ToString::to_string).unwrap_or_default());
        event.request_id = request_id;
        event.outcome = outcome;
        let decision = caller.authorization.denied_step.get().unwrap_or(&caller.authorization.detail);
        let detail = caller.add_certificate(caller.add_route(detail));
        let detail = self.denied_versions.add_to_detail(target, detail).merge(decision);
        event.detail = match target.and_then(Target::alias) {
            Some(alias) => detail.text("alias", alias.as_str()),
            None if matches!(target, Some(Target::Ciphertext(_, Some(_)))) => detail.count("indirect", 1),
            None => detail,
        };
        caller.admission.charge_audit_bytes(super::admission::record_bytes(&event));
        let is_deferred = may_defer_sync(self.action) && unsealed.state().defers_audit_sync();
        // The detector skips some refusals, so only an allowed call counts.
        let chain = caller.unrecorded_svid().filter(|_| event.outcome == Outcome::Allow).cloned();
        let appended = unsealed.append_audit(event, if is_deferred { Durability::Written } else { Durability::Synced });
        appended.inspect(move |result| {
            if let (Some(chain), Ok(())) = (chain, result) {
                chain.is_leaf_recorded.store(true, Relaxed);
            }
        })
    }

    /// Counts an authentication failure. These are aggregated before they are written to the audit log.
    pub fn count_authn_failure(&self, credentials: &Credentials, refusal: &Refusal) {
        count_authn_failure(self.node, self.action, credentials, None, refusal);
    }

    /// Updates the request metrics without writing an audit record. Call it directly when `apply` writes the record or
    /// the caller is unauthenticated.
    pub(crate) fn record_metrics<T>(&self, result: &Result<T, Refusal>) {
        let outcome = result.as_ref().map_or_else(|refusal| outcome(refusal.reason).as_str(), |_| "allow");
        self.node.metrics.record_request(self.action, outcome, self.started.elapsed());
    }
}

/// Counts `refusal` as an authentication failure if a credential or join token was rejected. `jwt` is the JWT in the
/// request's message, if it has one.
pub(super) fn count_authn_failure(
    node: &Node,
    action: Action,
    credentials: &Credentials,
    jwt: Option<&str>,
    refusal: &Refusal,
) {
    if !matches!(refusal.reason, Reason::CredentialRejected | Reason::TokenRejected) {
        return;
    }
    let note = refusal.audit_note.as_deref();
    let token = jwt.or_else(|| credentials.bearer.as_ref().map(|bearer| bearer.expose()));
    let identified = node.unsealed().ok().and_then(|unsealed| {
        let state = unsealed.state();
        match jwt.is_none().then(|| identify_rejected(&state, credentials)).flatten() {
            Some((caller, cause)) => Some((caller.event(action), cause)),
            None => describe_rejected(&state, action, token?, note),
        }
    });
    let kind = match (action, token) {
        (Action::Login, _) => "id_token",
        (Action::LoginWithRole, _) => "login_role",
        (Action::ReceiveSecurityEvent, _) => "security_event",
        (_, Some(_)) => "bearer",
        (_, None) => "other",
    };
    node.metrics.record_authn_failure(kind, identified.as_ref().map_or("unknown", |(_, cause)| *cause));
    match identified {
        Some((mut event, cause)) => {
            event.source = credentials.source;
            event.front_end = Some(credentials.front_end);
            event.outcome = Outcome::Deny(refusal.reason);
            event.detail = event.detail.text("cause", cause);
            node.authn_failures.count_identified(event);
        }
        None => node.authn_failures.count(action, credentials.source, note.map(str::to_owned)),
    }
}

/// Returns whether the setting `deferred_audit_sync` applies to an action. It covers reads and the routine uses of
/// keys, but no change, export, backup or use of a seal.
fn may_defer_sync(action: Action) -> bool {
    matches!((action.kind(), action.oversight()), (ActionKind::Read, _) | (ActionKind::Use, Oversight::Grant))
        && action != Action::ExportKmipObject
}

/// Classifies a refusal as an access denial or as a failure to execute.
pub const fn outcome(reason: Reason) -> Outcome {
    match reason {
        Reason::NotFound
        | Reason::PermissionDenied
        | Reason::CredentialRejected
        | Reason::TokenRejected
        | Reason::OutsideNamespace => Outcome::Deny(reason),
        _ => Outcome::Fail(reason),
    }
}
