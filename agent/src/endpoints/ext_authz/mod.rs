//! Authorizes traffic between services for local proxies (docs/operate/mesh.md).
//!
//! `envoy` and `forward_auth` translate their protocols to and from [`Enforcer::check`], which attests the proxy, calls
//! `decision` and records the result. `peer` and `user` verify the two credentials, and `path` normalizes the path.

mod cache;
mod decision;
pub(crate) mod envoy;
pub(crate) mod forward_auth;
pub(crate) mod path;
mod peer;
mod policy_time;
#[cfg(test)]
mod tests;
mod user;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use daemon::rate_limit::RateLimiter;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use tonic::Status;
use types::Principal;

use self::decision::{Caches, Check, Denial, Verdict, decide};
use self::policy_time::PolicyTime;
use crate::attest::peer::Peer;
use crate::endpoints::context::{WorkloadContext, require_snapshot};
use crate::endpoints::proxy::{Destination, ProxyAttestation};
use crate::limits::{MESH_LOG_BURST, MESH_LOGS_PER_SECOND};
use crate::manager::mesh::TrafficRecord;

/// Tells the backend the peer's SPIFFE ID.
const PEER_HEADER: &str = "x-chancery-peer";
/// Tells the backend the end user, as `users/{provider}/{name}`.
const USER_HEADER: &str = "x-chancery-user";
/// The forward-auth header, and the Envoy context extension, in which a proxy names the destination.
const DESTINATION_KEY: &str = "x-chancery-destination";
/// The header in which a proxy can pass the client's certificate chain, in Envoy's format.
const FORWARDED_CERTIFICATES: &str = "x-forwarded-client-cert";
/// The `WWW-Authenticate` value of a 401 response (RFC 6750 §3).
const BEARER_CHALLENGE: &str = "Bearer error=\"invalid_token\"";
/// The ASCII characters that are percent-encoded in [`USER_HEADER`]. HTTP would drop a trailing space, and treats a
/// comma as a separator.
const USER_ESCAPES: &AsciiSet = &CONTROLS.add(b' ').add(b',').add(b'%');

/// The state that both endpoints share.
pub(crate) struct Enforcer {
    context: WorkloadContext,
    caches: Caches,
    policy_time: PolicyTime,
    log_limiter: RateLimiter,
    /// Log lines that were dropped since the last one.
    suppressed_logs: AtomicU64,
}

/// What a proxy must do with a request or connection.
enum Answer {
    /// Forward it. Set the headers that have a value, and remove the others.
    Allow([(&'static str, Option<String>); 2]),
    Deny(Denial),
}

impl Enforcer {
    pub(crate) fn new(context: WorkloadContext) -> Self {
        let log_limiter = RateLimiter::new(MESH_LOGS_PER_SECOND, MESH_LOG_BURST);
        Self {
            context,
            caches: Caches::default(),
            policy_time: PolicyTime::new(),
            log_limiter,
            suppressed_logs: AtomicU64::new(0),
        }
    }

    /// Decides and records one request or connection. Checks do not count against the Workload API's rate limit.
    ///
    /// # Errors
    /// Fails if the mesh is disabled or the process may not ask. That is logged but not audited, because any local user
    /// can cause it.
    async fn check(
        &self,
        process: &Arc<Peer>,
        attestation: &ProxyAttestation,
        check: &Check<'_>,
    ) -> Result<Answer, Status> {
        self.answer(process, attestation, check).await.inspect_err(|status| {
            if let Some(suppressed) = self.admit_log() {
                tracing::warn!(pid = process.pid(), reason = status.message(), suppressed, "refused a proxy's check");
            }
        })
    }

    async fn answer(
        &self,
        process: &Arc<Peer>,
        attestation: &ProxyAttestation,
        check: &Check<'_>,
    ) -> Result<Answer, Status> {
        let disabled =
            || Status::failed_precondition("set `enabled = true` under `[mesh]` in the agent's configuration");
        let mesh = self.context.mesh.as_ref().ok_or_else(disabled)?;
        let view = Arc::clone(&self.context.view.borrow());
        let snapshot = require_snapshot(&view)?;
        let destinations = attestation.destinations(&self.context, process, snapshot).await;
        let now = || snapshot.clock().now().expiry_time();
        let destination = Destination::select(&destinations, check.destination, now())?;
        let decide = || decide(check, destination, snapshot, mesh.current(), &self.caches, now());
        let Verdict { record, denial } = self.policy_time.run(&destination.namespace, decide).await;
        if let Some(denial) = &denial {
            self.log_denial(&record, denial);
        }
        let answer = match denial {
            Some(denial) if denial.is_enforced(destination.mode) => Answer::Deny(denial),
            _ => Answer::Allow(identity_headers(&record)),
        };
        mesh.record(record);
        Ok(answer)
    }

    fn log_denial(&self, record: &TrafficRecord, denial: &Denial) {
        let Some(suppressed) = self.admit_log() else { return };
        tracing::warn!(
            outcome = ?record.outcome,
            destination = %record.destination,
            peer = record.peer.as_ref().map(tracing::field::display),
            address = record.peer_address.map(tracing::field::display),
            user = record.user.as_ref().map(tracing::field::display),
            method = record.http.as_ref().map(|http| http.method.as_str()),
            path = record.http.as_ref().map(|http| http.path.as_str()),
            reason = denial.to_string().as_str(),
            suppressed,
            "traffic is not authorized"
        );
    }

    /// Returns the number of lines that were dropped before this one, or `None` if this one must be dropped too.
    fn admit_log(&self) -> Option<u64> {
        if self.log_limiter.try_acquire(1).is_ok() {
            return Some(self.suppressed_logs.swap(0, Ordering::Relaxed));
        }
        self.suppressed_logs.fetch_add(1, Ordering::Relaxed);
        None
    }
}

fn identity_headers(record: &TrafficRecord) -> [(&'static str, Option<String>); 2] {
    let user = record.user.clone().map(|user| Principal::User(user).to_string());
    [
        (PEER_HEADER, record.peer.as_ref().map(ToString::to_string)),
        (USER_HEADER, user.map(|user| utf8_percent_encode(&user, USER_ESCAPES).to_string())),
    ]
}

/// Joins the values of a repeated header with commas, as Envoy does.
fn join_values<'a>(values: impl Iterator<Item = &'a [u8]>) -> String {
    values.map(String::from_utf8_lossy).collect::<Vec<_>>().join(",")
}
