//! The `SpiffeWorkloadAPI` gRPC service. Each call checks the security header and then attests the caller. WIT-SVID
//! calls return `Unimplemented`. Replies and errors are worded as SPIRE's, because clients compare them.

pub(super) mod responses;

use std::sync::Arc;

use ca::jwt::{AGENT_CLAIM, JwtRefusal};
use futures::StreamExt;
use futures::stream::BoxStream;
use prost_types::value::Kind;
use prost_types::{ListValue, Struct, Value};
use proto::workload as wire;
use proto::workload::spiffe_workload_api_server::SpiffeWorkloadApi;
use serde_json::{Map, Value as Json};
use tonic::{Request, Response, Status};
use types::SpiffeId;

use self::responses::{JwtBundlesBuilder, X509BundlesBuilder, X509SvidBuilder};
use crate::attest::peer::Peer;
use crate::endpoints::context::{WorkloadContext, require_snapshot};
use crate::endpoints::matching::{MatchedEntry, federated_bundles, with_unique_hints};
use crate::endpoints::response_builder::ResponseBuilder;
use crate::endpoints::socket::call_tracking::request_peer;
use crate::endpoints::status::{retry_later, upstream_status};
use crate::endpoints::update_stream::UpdateStream;
use crate::manager::jwt_cache::JwtSvidCache;
use crate::upstream::{Upstream, UpstreamError};

/// Required on every call, to block requests forged through a browser or proxy (Workload Endpoint §3).
const SECURITY_HEADER: &str = "workload.spiffe.io";

/// The Workload API service, shared by all connections. Each request carries its caller as an extension.
pub(crate) struct WorkloadApi<U> {
    context: WorkloadContext,
    jwt_svids: JwtSvidCache<U>,
}

impl<U: Upstream> WorkloadApi<U> {
    pub(crate) fn new(context: WorkloadContext, jwt_svids: JwtSvidCache<U>) -> Self {
        Self { context, jwt_svids }
    }

    /// Opens a response stream. The first message is built before returning, so that an error fails the call itself.
    async fn stream<C: ResponseBuilder>(&self, peer: Arc<Peer>, builder: C) -> StreamResult<C::Message> {
        self.context.admit(&peer)?;
        let mut updates = UpdateStream::new(self.context.clone(), peer, builder);
        let first = updates.next().await?;
        let rest = futures::stream::unfold(Some(updates), |updates| async move {
            let mut updates = updates?;
            match updates.next().await {
                Ok(message) => Some((Ok(message), Some(updates))),
                Err(status) => Some((Err(status), None)),
            }
        });
        Ok(Response::new(futures::stream::once(async { Ok(first) }).chain(rest).boxed()))
    }

    /// Returns a JWT-SVID for each of the caller's identities, or only for the requested one.
    async fn jwt_svids(
        &self,
        peer: &Arc<Peer>,
        request: wire::JwtsvidRequest,
    ) -> Result<wire::JwtsvidResponse, Status> {
        self.context.admit(peer)?;
        // Ignore empty audience values (JWT-SVID §3.2).
        let audience: Vec<String> = request.audience.into_iter().filter(|item| !item.is_empty()).collect();
        if audience.is_empty() {
            return Err(Status::invalid_argument("audience must be specified"));
        }
        ca::jwt::check_audience(&audience).map_err(|refusal| Status::invalid_argument(refusal.message))?;
        let requested_id = Some(request.spiffe_id).filter(|id| !id.is_empty()).map(|id| SpiffeId::parse(&id));
        let requested_id = requested_id
            .transpose()
            .map_err(|reason| Status::invalid_argument(format!("invalid requested SPIFFE ID: {reason}")))?;
        let _permit = self.context.jwt_limiter.acquire(peer.uid()).await;
        let view = Arc::clone(&self.context.view.borrow());
        let snapshot = require_snapshot(&view)?;
        let matched = self.context.attest_and_match(peer, snapshot).await?;
        let is_requested =
            |item: &MatchedEntry<'_>| requested_id.as_ref().is_none_or(|id| *id == item.identity.spiffe_id);
        let mut svids = Vec::new();
        let mut failure = None;
        for (item, hint) in with_unique_hints(&matched).into_iter().filter(|(item, _)| is_requested(item)) {
            let admit = || self.context.rate_limits.admit_jwt(peer.uid(), &item.identity.spiffe_id, &audience);
            match self.jwt_svids.get(&item.workload, &item.identity, &audience, snapshot, admit).await {
                Ok(token) => svids.push(wire::Jwtsvid {
                    spiffe_id: item.identity.spiffe_id.to_string(),
                    svid: token.token,
                    hint,
                }),
                // A partial response could make another identity the default.
                Err(error @ UpstreamError::RateLimited(_)) => return Err(upstream_status(&error)),
                Err(error) => failure = Some(error),
            }
        }
        match failure {
            _ if !svids.is_empty() => Ok(wire::JwtsvidResponse { svids }),
            Some(error) => Err(upstream_status(&error)),
            None => Err(Status::permission_denied("no identity issued")),
        }
    }

    async fn validate_jwt(
        &self,
        peer: &Arc<Peer>,
        request: wire::ValidateJwtsvidRequest,
    ) -> Result<wire::ValidateJwtsvidResponse, Status> {
        self.context.admit(peer)?;
        for (value, field) in [(&request.audience, "audience"), (&request.svid, "svid")] {
            if value.is_empty() {
                return Err(Status::invalid_argument(format!("{field} must be specified")));
            }
        }
        let _permit = self.context.jwt_limiter.acquire(peer.uid()).await;
        let view = Arc::clone(&self.context.view.borrow());
        let snapshot = require_snapshot(&view)?;
        let matched = self.context.attest_and_match_any(peer, snapshot).await?;
        let mut bundles = federated_bundles(&matched, snapshot);
        bundles.push(snapshot.bundle());
        let now = snapshot.clock().now().expiry_time();
        let verified = ca::jwt::verify(&request.svid, &request.audience, &bundles, now);
        let mut svid = verified.map_err(|reason| match (&reason, snapshot.clock().now().skew_warning()) {
            (JwtRefusal::Time, Some(skew)) => Status::invalid_argument(format!("{reason}; {skew}")),
            _ => Status::invalid_argument(reason.to_string()),
        })?;
        let is_local = svid.spiffe_id.trust_domain() == &snapshot.bundle().trust_domain;
        let external = snapshot.trust().external();
        let is_external = !external.jwt_keys.is_empty()
            && ca::jwt::verify(&request.svid, &request.audience, &[external], now).is_ok();
        if is_external {
            svid.check_external(now).map_err(Status::invalid_argument)?;
        }
        if snapshot.trust_policy().revocations.covers(&svid.spiffe_id, svid.serial().filter(|_| !is_external).as_ref())
        {
            return Err(Status::invalid_argument("the JWT-SVID is revoked or its identity is quarantined"));
        }
        if is_local && snapshot.trust_policy().has_unparsed_revocation(&svid.spiffe_id) {
            return Err(retry_later("this agent cannot parse a revocation that may apply to the JWT-SVID; upgrade it"));
        }
        let mut claims = svid.claims;
        // Another trust domain is trusted only for the identity, and an external authority cannot name our agents.
        claims.retain(|name, _| {
            if is_local { !is_external || name != AGENT_CLAIM } else { ["sub", "exp", "aud"].contains(&name.as_str()) }
        });
        if let Some(audience @ Json::String(_)) = claims.get_mut("aud") {
            *audience = Json::Array(vec![audience.take()]);
        }
        let claims = Some(to_struct(claims));
        Ok(wire::ValidateJwtsvidResponse { spiffe_id: svid.spiffe_id.to_string(), claims })
    }
}

type Stream<M> = BoxStream<'static, Result<M, Status>>;
type StreamResult<M> = Result<Response<Stream<M>>, Status>;

/// Checks the security header and returns the calling process.
fn caller<T>(request: &Request<T>) -> Result<Arc<Peer>, Status> {
    let mut values = request.metadata().get_all(SECURITY_HEADER).iter();
    if values.next().is_none_or(|value| value != "true") || values.next().is_some() {
        return Err(Status::invalid_argument("security header missing from request"));
    }
    request_peer(request)
}

fn unsupported<T>(feature: &str) -> Result<T, Status> {
    Err(Status::unimplemented(format!("this agent issues X.509-SVIDs and JWT-SVIDs, not {feature}")))
}

impl<U: Upstream> SpiffeWorkloadApi for WorkloadApi<U> {
    type FetchX509SVIDStream = Stream<wire::X509svidResponse>;
    type FetchX509BundlesStream = Stream<wire::X509BundlesResponse>;
    type FetchJWTBundlesStream = Stream<wire::JwtBundlesResponse>;
    type FetchWITSVIDStream = Stream<wire::WitsvidResponse>;
    type FetchWITBundlesStream = Stream<wire::WitBundlesResponse>;

    async fn fetch_x509svid(&self, request: Request<wire::X509svidRequest>) -> StreamResult<wire::X509svidResponse> {
        self.stream(caller(&request)?, X509SvidBuilder).await
    }

    async fn fetch_x509_bundles(
        &self,
        request: Request<wire::X509BundlesRequest>,
    ) -> StreamResult<wire::X509BundlesResponse> {
        self.stream(caller(&request)?, X509BundlesBuilder).await
    }

    async fn fetch_jwtsvid(
        &self,
        request: Request<wire::JwtsvidRequest>,
    ) -> Result<Response<wire::JwtsvidResponse>, Status> {
        let peer = caller(&request)?;
        self.jwt_svids(&peer, request.into_inner()).await.map(Response::new)
    }

    async fn fetch_jwt_bundles(
        &self,
        request: Request<wire::JwtBundlesRequest>,
    ) -> StreamResult<wire::JwtBundlesResponse> {
        self.stream(caller(&request)?, JwtBundlesBuilder).await
    }

    async fn validate_jwtsvid(
        &self,
        request: Request<wire::ValidateJwtsvidRequest>,
    ) -> Result<Response<wire::ValidateJwtsvidResponse>, Status> {
        let peer = caller(&request)?;
        self.validate_jwt(&peer, request.into_inner()).await.map(Response::new)
    }

    async fn fetch_witsvid(&self, request: Request<wire::WitsvidRequest>) -> StreamResult<wire::WitsvidResponse> {
        caller(&request).and_then(|_| unsupported("WIT-SVIDs"))
    }

    async fn fetch_wit_bundles(
        &self,
        request: Request<wire::WitBundlesRequest>,
    ) -> StreamResult<wire::WitBundlesResponse> {
        caller(&request).and_then(|_| unsupported("WIT bundles"))
    }
}

/// Converts JWT claims to the `google.protobuf.Struct` that the Workload API returns.
fn to_struct(claims: Map<String, Json>) -> Struct {
    Struct { fields: claims.into_iter().map(|(name, claim)| (name, to_value(claim))).collect() }
}

/// Converts one JSON value. The JSON parser's nesting limit restricts the recursion depth.
fn to_value(claim: Json) -> Value {
    let kind = match claim {
        Json::Null => Kind::NullValue(0),
        Json::Bool(flag) => Kind::BoolValue(flag),
        Json::Number(number) => Kind::NumberValue(number.as_f64().unwrap_or_default()),
        Json::String(text) => Kind::StringValue(text),
        Json::Array(items) => Kind::ListValue(ListValue { values: items.into_iter().map(to_value).collect() }),
        Json::Object(fields) => Kind::StructValue(to_struct(fields)),
    };
    Value { kind: Some(kind) }
}
