//! Authentication: maps a request's bearer credential, or else its connection's client certificate, to a principal
//! (docs/spec/authentication.md).
//!
//! A certificate identifies an operator or agent with an enrolled key, a workload with an SVID, or on the KMIP
//! port a login role. Node keys are accepted only on the peer port. Unknown, revoked and expired credentials all produce the same error, except that an
//! operator, which has proved that it holds its key, is told that the key has expired.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use access::provider::VerifiedUser;
use audit::{Detail, DetailValue, Event, Tenant, Text};
use ca::acme::Thumbprint;
use ca::{AuthorityState, Bundle, Bundles};
use http::HeaderMap;
use policy::VaultRequest;
use proto::member::v1::ForwardRequest;
use rustls::pki_types::CertificateDer;
use state::{AccessTokenKind, CredentialError, State, TokenGrant, TokenOrigin};
use types::{
    Action, Authentication, CredentialKind, FrontEnd, IdentityProviderName, Moment, Principal, Reason, Refusal,
    SpkiHash, Time, TokenId,
};

use crate::common::clock;
use crate::node::rate_limits::Admission;
use crate::node::unsealed::{StateView, UnsealedNode};
use crate::node::{Node, provider_keys};
use crate::pipeline::authorization::Authorization;
use crate::pipeline::bearer::{Bearer, Holder, token_credential};
use crate::pipeline::budget_blocks::BatchCharge;
use crate::pipeline::peer_certificates::{PeerCertificates, VerifiedSvid};
use crate::pipeline::route::Route;

/// An authenticated caller.
#[derive(Clone, Debug)]
pub struct Caller {
    /// The caller's identity.
    pub principal: Principal,
    /// The hash of the key that the caller proved it holds. `None` for a bearer credential.
    pub spki: Option<SpkiHash>,
    /// How the caller was authenticated.
    pub authentication: Authentication,
    /// The login or access token that the caller presented, or the login that it is creating.
    pub token: Option<TokenId>,
    /// When the caller's bearer credential expires.
    pub expires: Option<Time>,
    /// The remote address, if the request came over the network.
    pub source: Option<SocketAddr>,
    /// The protocol over which the request arrived.
    pub front_end: FrontEnd,
    /// The credential that authenticated the caller, as audit records name it (docs/spec/audit.md §2).
    pub credential: Option<Text>,
    /// Who pays for the call's audit records. A stream counts toward the limits while its task holds the caller.
    pub admission: Admission,
    /// What the request was authorized for.
    pub authorization: Authorization,
    /// The UserInfo response with which a login's ID token was verified, if it needed one.
    pub user_info: Option<Arc<serde_json::Map<String, serde_json::Value>>>,
    /// The login or JWT that this caller's new access tokens depend on. `None` for all other credentials.
    origin: Option<TokenOrigin>,
    /// Whether a JWT or code in the request authenticated the caller, so that `credentials` do not identify it.
    is_from_message: bool,
    /// Whether the caller only stands for a principal whose requests are being evaluated.
    pub(super) is_hypothetical: bool,
    /// What the client presented, kept so that the caller can be authenticated again.
    credentials: Credentials,
}

impl Caller {
    fn new(principal: Principal, credential: Option<Text>, credentials: &Credentials) -> Self {
        Self {
            principal,
            spki: None,
            authentication: Authentication::default(),
            token: None,
            expires: None,
            source: credentials.source,
            front_end: credentials.front_end,
            admission: Admission::default(),
            authorization: Authorization::default(),
            credential,
            user_info: None,
            origin: None,
            is_from_message: false,
            is_hypothetical: false,
            credentials: credentials.clone(),
        }
    }

    fn for_key(principal: Principal, spki: SpkiHash, credentials: &Credentials) -> Self {
        let credential = credentials.certificates.key_credential(spki);
        Self { spki: Some(spki), ..Self::new(principal, Some(credential), credentials) }
    }

    fn for_svid(svid: VerifiedSvid, spki: SpkiHash, credentials: &Credentials) -> Self {
        let VerifiedSvid { id, serial, agent, is_external } = svid;
        let mut caller = Self::for_key(Principal::Workload(id), spki, credentials);
        caller.authentication = Authentication { kind: CredentialKind::X509Svid, agent, ..Authentication::default() };
        if let Some(serial) = serial {
            caller.credential = Some(credentials.certificates.svid_credential(serial));
        } else if is_external {
            caller.credential = Some(credentials.certificates.external_credential());
        }
        caller
    }

    fn for_bearer(holder: Holder, credentials: &Credentials) -> Self {
        let Holder { principal, authentication, credential, expires, token, origin } = holder;
        let caller = Self::new(principal, Some(credential), credentials);
        Self { authentication, token, expires: Some(expires), origin, ..caller }
    }

    /// Returns the caller of a login whose ID token has been verified. `id` is the login that it creates.
    pub fn for_login(id: TokenId, user: VerifiedUser, credentials: &Credentials) -> Self {
        let caller =
            Self::new(Principal::User(user.user), Some(token_credential(id, AccessTokenKind::Login)), credentials);
        Self { authentication: user.authentication, token: Some(id), is_from_message: true, ..caller }
    }

    /// Returns the caller of a login whose ID token is valid but lacks claims. It has no access until
    /// [`Self::complete_login`].
    pub fn for_incomplete_login(credentials: &Credentials) -> Self {
        Self { is_from_message: true, ..Self::new(Principal::Unauthenticated, None, credentials) }
    }

    /// Makes this the caller of a login whose ID token has been verified with the claims in `user_info`.
    pub fn complete_login(
        &mut self,
        id: TokenId,
        user: VerifiedUser,
        user_info: serde_json::Map<String, serde_json::Value>,
    ) {
        *self = Self { user_info: Some(Arc::new(user_info)), ..Self::for_login(id, user, &self.credentials) };
    }

    /// Returns the caller that has presented the code of the login link for the token `id`.
    pub fn for_login_link(id: TokenId, grant: &TokenGrant, credentials: &Credentials) -> Self {
        let caller = Self::new(grant.principal.clone(), Some(token_credential(id, grant.kind())), credentials);
        Self { authentication: grant.authentication.clone(), token: Some(id), is_from_message: true, ..caller }
    }

    /// Returns the caller of a login with a login role, whose secret ID or JWT has been verified.
    pub fn for_login_role(principal: Principal, credential: Text, credentials: &Credentials) -> Self {
        let caller = Self::new(principal, Some(credential), credentials);
        Self { authentication: Authentication::login_role(), is_from_message: true, ..caller }
    }

    /// Returns the caller that a token of `principal` would be, like a login role's. Only an evaluation may use it.
    pub(super) fn hypothetical(principal: Principal, credentials: &Credentials) -> Self {
        Self { is_hypothetical: true, ..Self::for_login_role(principal, Text::sanitize("hypothetical"), credentials) }
    }

    /// Returns the caller of a security event whose signature has been verified.
    pub fn for_provider(name: IdentityProviderName, credentials: &Credentials) -> Self {
        let authentication = Authentication { kind: CredentialKind::Jwt, ..Authentication::default() };
        Self {
            authentication,
            is_from_message: true,
            ..Self::new(Principal::IdentityProvider(name), None, credentials)
        }
    }

    /// Returns the caller of an ACME request whose signature by `key` has been verified.
    pub fn for_acme(principal: Principal, key: Thumbprint, credentials: &Credentials) -> Self {
        let credential = Text::sanitize(&format!("jwk:{key}"));
        Self { is_from_message: true, ..Self::new(principal, Some(credential), credentials) }
    }

    /// Returns the origin of an access token that the caller creates, and when the caller's credential expires. Returns
    /// `None` for agents, access tokens and external SVIDs, which cannot create any.
    pub fn token_origin(&self, state: &State) -> Option<(TokenOrigin, Time)> {
        match (self.spki, &self.principal) {
            (None, _) => self.origin.clone().zip(self.expires),
            (Some(spki), Principal::Operator(name)) => {
                Some((TokenOrigin::Key(spki), state.operator(name)?.expires.time(clock::now(state))))
            }
            (Some(_), Principal::Workload(_)) => {
                self.credentials.certificates.svid_origin(state, clock::now(state).wall)
            }
            (Some(_), _) => None,
        }
    }

    /// Returns whether the limits of [`policy::login_link`] apply. No other front end accepts a link's token.
    pub fn is_from_login_link(&self) -> bool {
        self.front_end == FrontEnd::Console && self.authentication.is_token
    }

    pub(super) fn is_revoked_by_response(&self, state: &State) -> bool {
        self.credential.as_ref().is_some_and(|name| state.is_revoked_by_response(name.as_str()))
    }

    /// Returns the charge of the batch that the call is a part of, if a front end has split one.
    pub(super) fn batch_charge(&self) -> Option<&BatchCharge> {
        self.credentials.route.as_ref()?.batch.as_deref()
    }

    /// Returns an audit event for an allowed call by this caller.
    pub fn event(&self, action: Action) -> Event {
        Event {
            source: self.source,
            front_end: Some(self.front_end),
            credential: self.credential.clone(),
            ..Event::allowed(clock::wall(), self.principal.clone(), action)
        }
    }

    /// Adds the route that the client asked for, if there is one, to the details of an audit record.
    pub(super) fn add_route(&self, detail: Detail) -> Detail {
        self.credentials.route.iter().fold(detail, |detail, route| route.add_to_detail(detail))
    }

    /// Returns the chain of the caller's X.509-SVID, until the audit log has its hash for this connection.
    pub(super) fn unrecorded_svid(&self) -> Option<&Arc<PeerCertificates>> {
        let is_svid = self.authentication.kind == CredentialKind::X509Svid && self.spki.is_some();
        Some(&self.credentials.certificates).filter(|chain| is_svid && !chain.is_leaf_recorded.load(Relaxed))
    }

    /// Adds that hash to the details of an audit record. The serial number alone does not identify a certificate,
    /// because a forger can copy it.
    pub(super) fn add_certificate(&self, detail: Detail) -> Detail {
        match self.unrecorded_svid().and_then(|chain| chain.leaf_hash()) {
            Some(hash) => detail.with("caller_certificate", DetailValue::Digest(hash)),
            None => detail,
        }
    }

    /// Returns the request to a Vault mount that the call serves.
    pub(super) fn vault_request(&self) -> Option<VaultRequest> {
        self.credentials.route.as_ref()?.vault.clone()
    }

    /// Returns the credentials of the caller's connection.
    pub fn credentials(&self) -> Credentials {
        self.credentials.clone()
    }

    /// Authenticates the same credential against `state`. A JWT in the request message is not verified again: its
    /// handler does that when it builds the command.
    ///
    /// # Errors
    /// Fails like [`authenticate`].
    pub(crate) fn reauthenticate(&self, state: &StateView) -> Result<Self, Refusal> {
        if self.is_from_message {
            return Ok(self.clone());
        }
        // A change to an identity provider can map the same JWT to another user.
        let caller = authenticate(state, &self.credentials)?;
        if caller.principal == self.principal { Ok(caller) } else { Err(rejected()) }
    }
}

/// What is known about a client before authentication.
#[derive(Clone, Debug)]
pub struct Credentials {
    /// The certificate chain, leaf first. Empty if the client presented none.
    pub certificates: Arc<PeerCertificates>,
    /// The hash of the leaf's public key. `None` without a certificate.
    pub spki: Option<SpkiHash>,
    /// The request's bearer credential. If there is one, the certificate is not used.
    pub bearer: Option<Arc<Bearer>>,
    /// The remote address.
    pub source: Option<SocketAddr>,
    /// The protocol over which the request arrived.
    pub front_end: FrontEnd,
    /// What the client asked for, unless that was the native call itself.
    pub route: Option<Route>,
}

impl Credentials {
    /// Returns the credentials of a client with no certificate and no network address.
    pub fn anonymous(front_end: FrontEnd) -> Self {
        Self { certificates: Arc::default(), spki: None, bearer: None, source: None, front_end, route: None }
    }

    /// Adds what the client asked for.
    pub fn with_route(self, route: Route) -> Self {
        Self { route: Some(route), ..self }
    }

    /// Adds the bearer credential in a request's headers, if there is one. The admin socket accepts none.
    pub fn with_bearer(self, headers: &HeaderMap) -> Self {
        if self.bearer.is_some() || self.front_end == FrontEnd::AdminSocket {
            return self;
        }
        Self { bearer: self.certificates.bearer_cache.read(headers), ..self }
    }

    /// Returns whether the client presented neither a certificate nor a bearer credential.
    pub fn is_empty(&self) -> bool {
        self.certificates.is_empty() && self.bearer.is_none()
    }

    /// Catches up with the leader if the bearer credential is a token or has a key that this node does not know yet,
    /// unless unknown callers have caused too many such reads.
    pub(super) async fn catch_up_with_bearer(&self, node: &Node, unsealed: &UnsealedNode) {
        let Some(bearer) = &self.bearer else { return };
        let is_unknown = {
            let state = unsealed.state();
            bearer.is_unknown(&state, clock::now(&state))
        };
        if is_unknown && node.rate_limits.allow_unknown_caller_read(self.source) {
            Box::pin(provider_keys::refresh_if_unknown(unsealed, bearer.expose())).await;
            // Without a quorum, the credential stays unknown and is rejected.
            let _unconfirmed = Box::pin(unsealed.fresh_state()).await;
        }
    }

    /// Returns the client's principal and tenant if `node` would authenticate it. Use it only to give known clients
    /// priority.
    pub fn recognize(&self, node: &Node) -> Option<(Principal, Tenant)> {
        let state = node.unsealed().ok()?.state();
        let caller = authenticate(&state, self).ok()?;
        let tenant = caller.tenant(&state, None);
        Some((caller.principal, tenant))
    }

    /// Builds the message that forwards this client's encoded `request` to another node.
    pub(super) fn forward(&self, action: Action, request: Vec<u8>) -> ForwardRequest {
        let text = |is_aws: bool| {
            let bearer = self.bearer.as_ref().filter(|bearer| bearer.aws_session().is_some() == is_aws);
            bearer.map(|bearer| bearer.expose().to_owned()).unwrap_or_default()
        };
        ForwardRequest {
            action: action.as_str().to_owned(),
            request,
            caller_certificates: self.certificates.to_der(),
            source: self.source.map(|source| source.to_string()).unwrap_or_default(),
            front_end: self.front_end.as_str().to_owned(),
            bearer_token: text(false),
            aws_session_token: text(true),
            route: self.route.as_ref().map_or("", Route::as_str).to_owned(),
            vault_request: self
                .route
                .as_ref()
                .and_then(|route| route.vault.as_ref())
                .map(VaultRequest::to_text)
                .unwrap_or_default(),
        }
    }

    /// Reads the client's credentials from a forwarded request.
    pub fn from_forwarded(request: &ForwardRequest) -> Self {
        let chain = &request.caller_certificates;
        Self {
            certificates: Arc::new(PeerCertificates::new(chain.iter().cloned().map(CertificateDer::from))),
            spki: chain.first().and_then(|leaf| ca::spki_hash_of_cert(leaf).ok()),
            bearer: match (request.bearer_token.as_str(), request.aws_session_token.as_str()) {
                ("", "") => None,
                ("", token) => Some(Arc::new(Bearer::for_aws_session(token))),
                (token, _) => Some(Arc::new(Bearer::new(token))),
            },
            source: request.source.parse().ok(),
            // Requests from the admin socket are never forwarded, so another node cannot claim one.
            front_end: FrontEnd::parse(&request.front_end)
                .filter(|front_end| *front_end != FrontEnd::AdminSocket)
                .unwrap_or(FrontEnd::Grpc),
            route: (!request.route.is_empty()).then(|| {
                let mut route = Route::new(&request.route);
                route.vault = VaultRequest::parse(&request.vault_request);
                route
            }),
        }
    }
}

/// Authenticates a request.
///
/// # Errors
/// Returns [`Reason::CredentialRejected`], which names no cause but the expiry of an operator's key. Returns
/// [`Reason::NodeNotReady`] instead if the credential has expired only by this node's clock. The client then keeps its
/// credential, and tries again or on another node.
pub fn authenticate(state: &StateView, credentials: &Credentials) -> Result<Caller, Refusal> {
    let caller = authenticate_at(state, credentials, clock::now(state)).map_err(|refusal| {
        let is_ahead = clock::wall().since(state.time()) > crate::limits::CLOCK_SKEW_MAX;
        if !is_ahead || authenticate_at(state, credentials, state.now()).is_err() {
            return refusal;
        }
        let message = "cannot tell whether the credential has expired, because this node's clock is ahead or its state \
                       is stale: try another node";
        Refusal::new(Reason::NodeNotReady, message)
    })?;
    if caller.is_revoked_by_response(state) {
        return Err(if credentials.bearer.is_some() { bearer_rejected() } else { rejected() });
    }
    Ok(caller)
}

fn authenticate_at(state: &StateView, credentials: &Credentials, now: Moment) -> Result<Caller, Refusal> {
    if let Some(bearer) = &credentials.bearer {
        return match bearer.identify(state, credentials.source, credentials.front_end, now) {
            Some((holder, None)) => Ok(Caller::for_bearer(holder, credentials)),
            Some((_, Some(_))) | None => Err(bearer_rejected()),
        };
    }
    if let Some((holder, rejection)) = login_role_certificate(state, credentials, now) {
        return rejection.map_or_else(|| Ok(Caller::for_bearer(holder, credentials)), |_| Err(rejected()));
    }
    let spki = credentials.spki.ok_or_else(rejected)?;
    match state.principal_by_spki(&spki, now) {
        // Node keys are accepted only on the peer port.
        Ok(Principal::Node(_)) => return Err(rejected()),
        Ok(principal) if state.is_quarantined_by_response(&principal) => return Err(rejected()),
        Ok(principal) => return Ok(Caller::for_key(principal, spki, credentials)),
        Err(CredentialError::Unknown) => {}
        Err(CredentialError::Expired) if matches!(state.spki_holder(&spki), Some(Principal::Agent(_))) => {
            return Err(agent_expired(state));
        }
        Err(CredentialError::Expired) => return Err(operator_expired(state, &spki, now).unwrap_or_else(rejected)),
        Err(CredentialError::Revoked) => return Err(rejected()),
    }
    let svid = verified_svid(state, credentials, now)
        .filter(|svid| svid_rejection(state, svid).is_none())
        .ok_or_else(rejected)?;
    Ok(Caller::for_svid(svid, spki, credentials))
}

/// Identifies a client whose credential was once valid, and says why it no longer is. This is only for the audit log:
/// the caller is not authenticated, and must not learn the cause.
pub(crate) fn identify_rejected(state: &StateView, credentials: &Credentials) -> Option<(Caller, &'static str)> {
    let now = clock::now(state);
    if let Ok(caller) = authenticate_at(state, credentials, now) {
        return caller.is_revoked_by_response(state).then_some((caller, "revoked"));
    }
    if let Some(bearer) = &credentials.bearer {
        let (holder, cause) = bearer.identify(state, credentials.source, credentials.front_end, now)?;
        return Some((Caller::for_bearer(holder, credentials), cause?));
    }
    if let Some((holder, cause)) = login_role_certificate(state, credentials, now) {
        return Some((Caller::for_bearer(holder, credentials), cause?));
    }
    let spki = credentials.spki?;
    if let Some(holder) = state.spki_holder(&spki) {
        let cause = match state.principal_by_spki(&spki, now) {
            Ok(_) => state.is_quarantined_by_response(holder).then_some("revoked")?,
            Err(CredentialError::Expired) => "expired",
            Err(CredentialError::Revoked | CredentialError::Unknown) => "revoked",
        };
        return Some((Caller::for_key(holder.clone(), spki, credentials), cause));
    }
    let (cause, svid) = match verified_svid(state, credentials, now) {
        Some(svid) => (svid_rejection(state, &svid)?, svid),
        None => ("expired", credentials.certificates.expired_svid(now.wall, || untainted_roots(state))?),
    };
    Some((Caller::for_svid(svid, spki, credentials), cause))
}

/// Returns the login role that the client certificate was enrolled for, and why it is rejected, if it is. It lasts for
/// years, so it works only on the KMIP port.
fn login_role_certificate(
    state: &State,
    credentials: &Credentials,
    now: Moment,
) -> Option<(Holder, Option<&'static str>)> {
    let hash = (credentials.front_end == FrontEnd::Kmip).then(|| credentials.certificates.leaf_hash())??;
    Holder::of_certificate(state, &hash, credentials.source, now)
}

fn verified_svid(state: &StateView, credentials: &Credentials, now: Moment) -> Option<VerifiedSvid> {
    let own = || untainted_roots(state);
    let external = || state.external_api_bundle();
    credentials.certificates.svid(now.wall, state.bundle_sequence(), own, external)
}

/// Returns why an SVID with a valid chain is not accepted.
fn svid_rejection(state: &StateView, svid: &VerifiedSvid) -> Option<&'static str> {
    state.svid_rejection(&svid.id, svid.serial.as_ref())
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
pub fn join_token_caller(credentials: &Credentials) -> Result<Caller, Refusal> {
    let spki = credentials.spki.ok_or_else(rejected)?;
    Ok(Caller::for_key(Principal::JoinToken, spki, credentials))
}

fn rejected() -> Refusal {
    Refusal::new(
        Reason::CredentialRejected,
        "the credential is unknown, revoked or expired: use an enrolled key (CHANCERY_CREDENTIALS) or a current SVID",
    )
}

/// Returns the error for an agent whose enrollment has expired. Wrong clocks can cause that, so the agent must be able
/// to tell it from a ban.
#[must_use]
pub fn agent_expired(state: &State) -> Refusal {
    let message = format!("the agent's enrollment has expired, and the cluster's time is {}", state.time());
    Refusal::new(Reason::CredentialRejected, message).with_cause(types::Cause::AgentExpired(state.time()))
}

/// Returns the error for an expired key, if it is an operator's. The last admin has no other way to learn the cause.
fn operator_expired(state: &State, spki: &SpkiHash, now: Moment) -> Option<Refusal> {
    let Principal::Operator(name) = state.spki_holder(spki)? else { return None };
    let message = format!(
        "the credential of operator `{name}` expired at {}, and the cluster's time is {}: if that time is wrong, \
         correct the nodes' clocks; otherwise ask an admin to enroll the key again, or if none is left, run \
         `chancery auth operator recover` on a node's host",
        state.operator(name)?.expires.time(now),
        now.wall
    );
    Some(Refusal::new(Reason::CredentialRejected, message))
}

pub(super) fn bearer_rejected() -> Refusal {
    Refusal::new(
        Reason::CredentialRejected,
        "the bearer token is invalid, revoked or expired: run `chancery auth login` or get a new token; for a JWT, \
         check its identity provider, audience and required claims",
    )
}
