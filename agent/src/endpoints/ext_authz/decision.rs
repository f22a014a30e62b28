//! Decides one request or connection. Performs no I/O, and the caches never change a result.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use policy::{Context, Decision, EndUser, HttpRequest, Request, Resource};
use tonic::codegen::http::StatusCode;
use types::{Action, Authentication, CredentialKind, MeshMode, Principal, Time};

use super::path::{normalize_extended_path, normalize_path, other_readings};
use super::peer::{PeerCache, VerifiedPeer, decode_certificate, verify_certificate};
use super::user::{UserCache, verify_user};
use crate::endpoints::proxy::Destination;
use crate::limits::TRAFFIC_METHOD_BYTES_MAX;
use crate::manager::mesh::{MeshPolicy, TrafficOutcome, TrafficRecord};
use crate::upstream::Snapshot;

/// A proxy's description of a request or connection.
#[derive(Clone, Copy)]
pub(super) struct Check<'a> {
    /// The SPIFFE ID of the service, if the proxy names it.
    pub(super) destination: Option<&'a str>,
    /// The client's leaf certificate in percent-encoded PEM. Empty if it presented none.
    pub(super) certificate: &'a str,
    /// The client's address.
    pub(super) address: Option<IpAddr>,
    /// The port on which the proxy accepted the connection.
    pub(super) port: Option<u16>,
    /// `None` for a TCP connection.
    pub(super) http: Option<HttpCheck<'a>>,
}

/// The parts of an HTTP request that a decision uses.
#[derive(Clone, Copy)]
pub(super) struct HttpCheck<'a> {
    pub(super) method: &'a str,
    /// The path and query, not decoded.
    pub(super) target: &'a str,
    /// The values of the `Authorization` header, joined with commas.
    pub(super) authorization: &'a str,
    /// The values of the `x-forwarded-client-cert` header, joined with commas.
    pub(super) forwarded_certificates: &'a str,
}

/// The credentials whose signatures have been verified.
#[derive(Default)]
pub(super) struct Caches {
    peers: PeerCache,
    users: UserCache,
}

/// The result of a check.
pub(super) struct Verdict {
    pub(super) record: TrafficRecord,
    /// Also set if monitor mode lets the traffic pass.
    pub(super) denial: Option<Denial>,
}

/// Why traffic is not authorized. `Display` is for the agent's log, not for the client.
#[derive(Debug, thiserror::Error)]
pub(super) enum Denial {
    #[error("the agent has no current policy: {0}")]
    Stale(&'static str),
    #[error("the peer is rejected: {0}")]
    Peer(&'static str),
    #[error("the user is rejected: {0}")]
    User(&'static str),
    #[error("the user's token is invalid: {0}")]
    InvalidToken(String),
    #[error("the method or path is ambiguous or too long")]
    AmbiguousRequest,
    #[error("{0}")]
    Policy(Decision),
}

impl Denial {
    /// Returns whether the traffic is refused. Monitor mode never admits a peer without a valid SVID, because a
    /// quarantined peer could then omit its certificate. It also needs a current policy, which lists the quarantines.
    pub(super) fn is_enforced(&self, mode: MeshMode) -> bool {
        mode.enforces() || matches!(self, Self::Stale(_) | Self::Peer(_) | Self::User(_))
    }

    /// Returns the status and body for the client. They reveal nothing about the policies.
    pub(super) fn response(&self) -> (StatusCode, &'static str) {
        match self {
            Self::Stale(_) => (StatusCode::SERVICE_UNAVAILABLE, "authorization is unavailable\n"),
            Self::Peer(_) => (StatusCode::FORBIDDEN, "the client certificate is not accepted\n"),
            Self::User(_) | Self::InvalidToken(_) => (StatusCode::UNAUTHORIZED, "the bearer token is not accepted\n"),
            Self::AmbiguousRequest => (StatusCode::FORBIDDEN, "the method or path is ambiguous or too long\n"),
            Self::Policy(_) => (StatusCode::FORBIDDEN, "denied by policy\n"),
        }
    }

    /// Returns the reason for the audit record.
    fn reason(&self) -> &str {
        match self {
            Self::Stale(_) => "stale_policy",
            Self::Peer(reason) | Self::User(reason) => reason,
            Self::InvalidToken(_) => "invalid_token",
            Self::AmbiguousRequest => "ambiguous_request",
            Self::Policy(decision) => decision.policy().unwrap_or("no_permit"),
        }
    }
}

/// Decides whether the traffic in `check` may reach `destination`. `policy` is an error if none is current.
pub(super) fn decide(
    check: &Check<'_>,
    destination: &Destination,
    snapshot: &Arc<Snapshot>,
    policy: Result<Arc<MeshPolicy>, &'static str>,
    caches: &Caches,
    now: Time,
) -> Verdict {
    let certificate = decode_certificate(check.certificate).map(|der| (crypto::hash::sha256(&der), der));
    let forwarded = check.http.map_or("", |http| http.forwarded_certificates);
    let peer = match &certificate {
        Some((hash, der)) => verify_certificate(der, *hash, forwarded, snapshot, &caches.peers, now),
        None if check.certificate.is_empty() => Err("no_certificate"),
        None => Err("invalid_certificate"),
    };
    // Detection looks for the issuance of each recorded certificate, which the cluster has not seen for an external one.
    let is_external = peer.as_ref().is_ok_and(|peer| peer.local.as_ref().is_some_and(|svid| svid.is_external));
    let mut record = TrafficRecord {
        destination: destination.id.clone(),
        namespace: destination.namespace.clone(),
        peer: peer.as_ref().ok().map(|peer| peer.id.clone()),
        peer_address: check.address.map(|address| address.to_canonical()),
        certificate_sha256: certificate.map(|(hash, _)| hash).filter(|_| !is_external),
        user: None,
        http: check.http.map(|http| normalize_request(http, destination.mode)),
        port: check.port,
        outcome: TrafficOutcome::Allow,
        reason: String::new(),
    };
    let result = policy.map_err(Denial::Stale).and_then(|policy| {
        let peer = peer.map_err(Denial::Peer)?;
        check_peer(&peer, destination, &policy, now).map_err(Denial::Peer)?;
        let authorization = check.http.map_or("", |http| http.authorization);
        let user = end_user(authorization, &policy, &caches.users, now, &mut record)?;
        authorize(&peer, user, &record, &policy, now)
    });
    match &result {
        Ok(permit) => record.reason = permit.policy().unwrap_or_default().to_owned(),
        Err(denial) => {
            let is_enforced = denial.is_enforced(destination.mode);
            record.outcome = if is_enforced { TrafficOutcome::Deny } else { TrafficOutcome::WouldDeny };
            record.reason = denial.reason().to_owned();
        }
    }
    Verdict { record, denial: result.err() }
}

/// Returns the request as policies and audit records see it. A method or path that is refused becomes empty.
fn normalize_request(http: HttpCheck<'_>, mode: MeshMode) -> HttpRequest {
    // Some servers treat `delete` as `DELETE`, which a policy would not.
    let is_method = http.method.len() <= TRAFFIC_METHOD_BYTES_MAX
        && http.method.bytes().all(|byte| byte.is_ascii_uppercase() || matches!(byte, b'-' | b'_'));
    let method = if is_method { http.method.to_owned() } else { String::new() };
    let normalize = if mode == MeshMode::EnforceExtendedPaths { normalize_extended_path } else { normalize_path };
    HttpRequest { method, path: normalize(http.target).unwrap_or_default() }
}

/// Checks what can change while a connection stays open.
fn check_peer(
    peer: &VerifiedPeer,
    destination: &Destination,
    policy: &MeshPolicy,
    now: Time,
) -> Result<(), &'static str> {
    let rejection = match &peer.local {
        Some(_) if policy.is_isolated(&peer.id, &destination.namespace) => Some("quarantined"),
        Some(svid) => policy.peer_rejection(&peer.id, svid.serial.as_ref()).or(svid.is_tainted.then_some("tainted")),
        None if destination.federates_with.contains(peer.id.trust_domain()) => None,
        None => Some("foreign_trust_domain"),
    };
    match rejection {
        Some(reason) => Err(reason),
        None if now < peer.validity.start => Err("certificate_not_valid_yet"),
        None if now >= peer.validity.end => Err("certificate_expired"),
        None => Ok(()),
    }
}

/// Authenticates the end user, if there is one, and names it in `record`.
fn end_user(
    authorization: &str,
    policy: &Arc<MeshPolicy>,
    cache: &UserCache,
    now: Time,
    record: &mut TrafficRecord,
) -> Result<Option<EndUser>, Denial> {
    let Some(verified) = verify_user(authorization, policy, cache, now).map_err(Denial::InvalidToken)? else {
        return Ok(None);
    };
    record.user = Some(verified.user.clone());
    let principal = Principal::User(verified.user.clone());
    let authentication = &verified.authentication;
    let signals = policy.signals_of(&principal, authentication);
    if let Some(reason) = signals.rejects(authentication) {
        return Err(Denial::User(reason));
    }
    Ok(Some(EndUser {
        id: verified.user.clone(),
        groups: policy.groups_of(&principal, &authentication.external_groups),
        claims: verified.claims.clone(),
        mfa: authentication.mfa,
        risk: signals.risk,
        device_compliant: signals.device_compliant,
    }))
}

/// Asks the policies about the traffic in `record`, and returns the permit.
fn authorize(
    peer: &VerifiedPeer,
    user: Option<EndUser>,
    record: &TrafficRecord,
    policy: &MeshPolicy,
    now: Time,
) -> Result<Decision, Denial> {
    if record.http.as_ref().is_some_and(|http| http.method.is_empty() || http.path.is_empty()) {
        return Err(Denial::AmbiguousRequest);
    }
    let namespace = policy.owner(&record.destination).ok_or(Denial::Policy(Decision::NoPermit))?;
    let principal = Principal::Workload(peer.id.clone());
    let agent = peer.local.as_ref().and_then(|svid| svid.agent.clone());
    let authentication = Authentication { kind: CredentialKind::X509Svid, agent, ..Authentication::default() };
    let signals = policy.signals_of(&principal, &authentication);
    let context = Context {
        now,
        source_ip: record.peer_address,
        credential: authentication.kind,
        risk: signals.risk,
        device_compliant: signals.device_compliant,
        posture: authentication.agent.as_ref().and_then(|agent| policy.posture(agent)).cloned(),
        http: record.http.clone(),
        port: record.port,
        user,
        ..Context::default()
    };
    let mut request = Request {
        groups: policy.groups_of(&principal, &authentication.external_groups),
        principal,
        roles: BTreeSet::new(),
        action: if record.http.is_some() { Action::HttpRequest } else { Action::TcpConnect },
        resource: Resource::Service(record.destination.clone(), Some(namespace.clone())),
        context,
    };
    let decide = |request: &Request| {
        let decision = policy.authorizer(&namespace).decide(request);
        if decision.is_allowed() { Ok(decision) } else { Err(Denial::Policy(decision)) }
    };
    let permit = decide(&request)?;
    if let Some(http) = &record.http {
        for path in other_readings(&http.path) {
            request.context.http = Some(HttpRequest { method: http.method.clone(), path });
            decide(&request)?;
        }
    }
    Ok(permit)
}
