//! Authentication: maps the client certificate of a connection to a principal.
//!
//! The caller is an operator or agent with an enrolled key, or a workload with an SVID. Node keys are accepted only on
//! the peer port. Unknown, revoked and expired credentials all produce the same error.

use std::net::SocketAddr;
use std::sync::Arc;

use audit::{Event, Text};
use ca::{AuthorityState, Bundle, Bundles};
use proto::member::v1::ForwardRequest;
use rustls::pki_types::CertificateDer;
use state::CredentialError;
use types::{Action, FrontEnd, Principal, Reason, Refusal, SpkiHash};

use crate::common::clock;
use crate::node::Node;
use crate::node::rate_limits::Admission;
use crate::node::unsealed::{StateView, effective_time};
use crate::pipeline::authz::Authorization;
use crate::pipeline::peer_certificates::{PeerCertificates, VerifiedSvid};

/// An authenticated caller.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    /// The caller's identity.
    pub principal: Principal,
    /// The hash of the key that the caller proved it holds. `None` on the local admin socket.
    pub spki: Option<SpkiHash>,
    /// The remote address, if the request came over the network.
    pub source: Option<SocketAddr>,
    /// The protocol over which the request arrived.
    pub front_end: FrontEnd,
    /// The credential that authenticated the caller, as audit records name it (docs/spec/audit.md §2).
    pub credential: Option<Text>,
    /// Who pays for the call's audit records. A stream counts toward the limits while its task holds the caller.
    pub(super) admission: Admission,
    /// What the request was authorized for.
    pub(super) authorization: Authorization,
    /// The presented certificates, kept so that the caller can be authenticated again.
    certificates: Arc<PeerCertificates>,
}

impl Caller {
    fn new(principal: Principal, spki: SpkiHash, credentials: &Credentials) -> Self {
        Self {
            principal,
            spki: Some(spki),
            source: credentials.source,
            front_end: credentials.front_end,
            admission: Admission::default(),
            authorization: Authorization::default(),
            credential: Some(credentials.certificates.key_credential(spki)),
            certificates: Arc::clone(&credentials.certificates),
        }
    }

    fn for_svid(VerifiedSvid { id, serial }: VerifiedSvid, spki: SpkiHash, credentials: &Credentials) -> Self {
        let mut caller = Self::new(Principal::Workload(id), spki, credentials);
        if let Some(serial) = serial {
            caller.credential = Some(credentials.certificates.svid_credential(serial));
        }
        caller
    }

    /// Returns an audit event for an allowed call by this caller.
    pub(crate) fn event(&self, action: Action) -> Event {
        Event {
            source: self.source,
            front_end: Some(self.front_end),
            credential: self.credential.clone(),
            ..Event::allowed(clock::now(), self.principal.clone(), action)
        }
    }

    /// Returns the credentials of the caller's connection.
    pub(crate) fn credentials(&self) -> Credentials {
        Credentials {
            certificates: Arc::clone(&self.certificates),
            spki: self.spki,
            source: self.source,
            front_end: self.front_end,
        }
    }

    /// Authenticates the same connection against `state`.
    ///
    /// # Errors
    /// Fails like [`authenticate`].
    pub(crate) fn reauthenticate(&self, state: &StateView) -> Result<Self, Refusal> {
        authenticate(state, &self.credentials())
    }
}

/// What is known about a client before authentication.
#[derive(Clone, Debug)]
pub(crate) struct Credentials {
    /// The certificate chain, leaf first. Empty if the client presented none.
    pub certificates: Arc<PeerCertificates>,
    /// The hash of the leaf's public key. `None` without a certificate.
    pub spki: Option<SpkiHash>,
    /// The remote address.
    pub source: Option<SocketAddr>,
    /// The protocol over which the request arrived.
    pub front_end: FrontEnd,
}

impl Credentials {
    /// Returns the credentials of a client with no certificate and no network address.
    pub(crate) fn anonymous(front_end: FrontEnd) -> Self {
        Self { certificates: Arc::default(), spki: None, source: None, front_end }
    }

    /// Returns whether `node` would authenticate the client. Use it only to give known clients priority.
    pub(crate) fn is_known(&self, node: &Node) -> bool {
        node.unsealed().is_ok_and(|unsealed| authenticate(&unsealed.state(), self).is_ok())
    }

    /// Builds the message that forwards this client's encoded `request` to another node.
    pub(super) fn forward(&self, action: Action, request: Vec<u8>) -> ForwardRequest {
        ForwardRequest {
            action: action.as_str().to_owned(),
            request,
            caller_certificates: self.certificates.to_der(),
            source: self.source.map(|source| source.to_string()).unwrap_or_default(),
            front_end: self.front_end.as_str().to_owned(),
        }
    }

    /// Reads the client's credentials from a forwarded request.
    pub(crate) fn from_forwarded(request: &ForwardRequest) -> Self {
        let chain = &request.caller_certificates;
        Self {
            certificates: Arc::new(PeerCertificates::new(chain.iter().cloned().map(CertificateDer::from))),
            spki: chain.first().and_then(|leaf| ca::spki_hash_of_cert(leaf).ok()),
            source: request.source.parse().ok(),
            // Requests from the admin socket are never forwarded, so another node cannot claim one.
            front_end: if request.front_end == FrontEnd::Http.as_str() { FrontEnd::Http } else { FrontEnd::Grpc },
        }
    }
}

/// Authenticates a connection.
///
/// # Errors
/// Returns [`Reason::CredentialRejected`], with the same message for every cause.
pub(crate) fn authenticate(state: &StateView, credentials: &Credentials) -> Result<Caller, Refusal> {
    let spki = credentials.spki.ok_or_else(rejected)?;
    let now = effective_time(state);
    match state.principal_by_spki(&spki, now) {
        // Node keys are accepted only on the peer port.
        Ok(Principal::Node(_)) => return Err(rejected()),
        Ok(principal) => return Ok(Caller::new(principal, spki, credentials)),
        Err(CredentialError::Unknown) => {}
        Err(CredentialError::Revoked | CredentialError::Expired) => return Err(rejected()),
    }
    let svid = credentials.certificates.svid(now, state.bundle_sequence(), || untainted_roots(state));
    let svid = svid.filter(|svid| svid_rejection(state, svid).is_none()).ok_or_else(rejected)?;
    Ok(Caller::for_svid(svid, spki, credentials))
}

/// Identifies a client whose credential was once valid, and says why it no longer is. This is only for the audit log:
/// the caller is not authenticated, and must not learn the cause.
pub(crate) fn identify_rejected(state: &StateView, credentials: &Credentials) -> Option<(Caller, &'static str)> {
    let (spki, now) = (credentials.spki?, effective_time(state));
    if let Some(holder) = state.spki_holder(&spki) {
        let cause = match state.principal_by_spki(&spki, now).err()? {
            CredentialError::Expired => "expired",
            CredentialError::Revoked | CredentialError::Unknown => "revoked",
        };
        return Some((Caller::new(holder.clone(), spki, credentials), cause));
    }
    let (certificates, roots) = (&credentials.certificates, || untainted_roots(state));
    let (cause, svid) = match certificates.svid(now, state.bundle_sequence(), roots) {
        Some(svid) => (svid_rejection(state, &svid)?, svid),
        None => ("expired", certificates.expired_svid(now, roots)?),
    };
    Some((Caller::for_svid(svid, spki, credentials), cause))
}

/// Returns why an SVID with a valid chain is not accepted.
fn svid_rejection(state: &StateView, VerifiedSvid { id, serial }: &VerifiedSvid) -> Option<&'static str> {
    if state.check_svid(id, serial.as_ref()).is_err() {
        return Some("revoked");
    }
    // A workload may have roles outside its own namespace. Reject it once that namespace is destroyed or scheduled for
    // destruction, so that those roles stop working too.
    id.namespace().is_some_and(|namespace| state.check_not_closed(&namespace).is_err()).then_some("namespace_closed")
}

/// Returns the roots that are not tainted, that is, not marked as compromised. A tainted root stays in the bundle until
/// workloads have replaced their SVIDs. The API rejects it immediately, because an attacker with its key could
/// impersonate any workload.
fn untainted_roots(state: &StateView) -> Bundles {
    let untainted = state.authorities().filter(|authority| authority.state != AuthorityState::Tainted);
    Bundles::new(
        state
            .trust_domain()
            .map(|trust_domain| Bundle::from_authorities(trust_domain.clone(), state.bundle_sequence(), untainted)),
    )
}

/// Returns the caller for a join token request. It has no identity yet, only the connection's key, which is about to be
/// enrolled.
///
/// # Errors
/// Returns [`Reason::CredentialRejected`] if no certificate was presented.
pub(crate) fn join_token_bearer(credentials: &Credentials) -> Result<Caller, Refusal> {
    let spki = credentials.spki.ok_or_else(rejected)?;
    Ok(Caller::new(Principal::JoinToken, spki, credentials))
}

fn rejected() -> Refusal {
    Refusal::new(
        Reason::CredentialRejected,
        "the credential is unknown, revoked or expired: use an enrolled identity (CHANCERY_IDENTITY) or a current SVID",
    )
}
