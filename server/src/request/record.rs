//! The record of an answer, made of what every request has.

use std::net::SocketAddr;
use std::time::Instant;

use audit::{Detail, Event, Outcome, Text};
use futures::FutureExt as _;
use types::{Action, Reason, Refusal, RequestId};

use super::authn::Caller;
use super::needs::Needs;
use super::target::Target;
use crate::clock;
use crate::node::Node;

/// A request under way, as far as its record is concerned.
#[derive(Debug)]
pub(crate) struct Entry<'a> {
    pub(crate) node: &'a Node,
    pub(crate) action: Action,
    pub(crate) started: Instant,
    /// Versions of keys that it was refused and needs.
    pub(crate) needs: Needs,
}

impl Entry<'_> {
    /// Records the answer in this node's log and counts it. An answer that cannot be recorded is withheld.
    pub(crate) fn close<T>(
        &self,
        core: &crate::core::Core,
        caller: &Caller,
        target: Option<&Target>,
        request_id: Option<RequestId>,
        answer: Result<(T, Detail), Refusal>,
    ) -> impl Future<Output = Result<T, Refusal>> {
        let (answer, ended) = match answer {
            Ok((answer, detail)) => (Ok(answer), (Outcome::Allow, detail)),
            Err(refusal) => {
                let ended = (outcome(refusal.reason), Detail::new());
                (Err(refusal), ended)
            }
        };
        self.record(core, caller, target, request_id, ended).map(|recorded| {
            self.count(&answer);
            recorded.and(answer)
        })
    }

    /// Records how something ended, in this node's log.
    pub(crate) fn record(
        &self,
        core: &crate::core::Core,
        caller: &Caller,
        target: Option<&Target>,
        request_id: Option<RequestId>,
        (outcome, detail): (Outcome, Detail),
    ) -> impl Future<Output = Result<(), Refusal>> {
        let mut event = Event::allowed(clock::now(), caller.principal.clone(), self.action);
        event.resource = Text::clipped(&target.map(ToString::to_string).unwrap_or_default());
        event.request_id = request_id;
        event.source = caller.source;
        event.outcome = outcome;
        let detail = self.needs.facts(target, detail);
        event.detail = match target.and_then(Target::alias) {
            Some(alias) => detail.text("alias", alias.as_str()),
            None => detail,
        };
        core.record(event)
    }

    /// Whoever was not recognised is counted; its calls are recorded together, once a minute.
    pub(crate) fn note_stranger(&self, source: Option<SocketAddr>, refusal: &Refusal) {
        note_stranger(self.node, self.action, source, refusal);
    }

    /// Counts an answer whose record is made elsewhere: in `apply`, or nowhere for a caller who is nobody.
    pub(crate) fn count<T>(&self, answer: &Result<T, Refusal>) {
        if answer.is_ok() {
            self.node.signers.served(self.action);
        }
        let outcome = answer.as_ref().map_or_else(|refusal| outcome(refusal.reason).as_str(), |_| "allow");
        self.node.metrics.answered(self.action, outcome, self.started.elapsed());
    }
}

/// Counts a call that was refused before its caller was recognised: an unknown credential, or a token that opens nothing.
pub(crate) fn note_stranger(node: &Node, action: Action, source: Option<SocketAddr>, refusal: &Refusal) {
    if matches!(refusal.reason, Reason::CredentialRejected | Reason::TokenRejected) {
        node.strangers.count(action, source);
    }
}

/// Whether policy or status said no, or the request could not be carried out.
pub(crate) const fn outcome(reason: Reason) -> Outcome {
    match reason {
        Reason::NotFound
        | Reason::PermissionDenied
        | Reason::CredentialRejected
        | Reason::TokenRejected
        | Reason::OutsideNamespace => Outcome::Deny(reason),
        _ => Outcome::Fail(reason),
    }
}
