//! The logged-in user of a request, and the API calls that pages make for that user.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::response::{IntoResponse as _, Redirect, Response};
use futures::future::BoxFuture;
use http::request::Parts;
use http::{Method, StatusCode};
use proto::cluster::v1::{WhoAmIRequest, WhoAmIResponse};
use proto::rpc::Rpc;
use types::{Action, Reason, Refusal, Time};
use zeroize::Zeroizing;

use crate::backend::Call;
use crate::guard::{RequestInfo, csrf_token, unavailable};
use crate::{Backend, Console, HOME, LOGIN_PATH, backend};

/// The logged-in user. As an extractor, it redirects to the login page if the request has no valid session.
#[derive(Clone)]
pub(crate) struct Session {
    /// The user, such as `operators/alice`.
    pub(crate) principal: String,
    /// The user's roles, groups and credential.
    pub(crate) who: WhoAmIResponse,
    /// The value of the `csrf` field that every form must send.
    pub(crate) csrf_token: String,
    /// The node's time when the request arrived.
    pub(crate) now: Time,
    backend: Arc<dyn Backend>,
    token: Zeroizing<String>,
    source: Option<SocketAddr>,
}

impl Session {
    /// Calls a unary API operation as the user. The call is authorized and audited like any other.
    pub(crate) async fn call<Q: Rpc + prost::Message>(&self, request: Q) -> Result<Q::Response, Refusal> {
        backend::call(&*self.backend, Some(self.token.as_str()), self.source, request).await
    }
}

impl manifest::Cluster for Session {
    fn call(&self, action: Action, request: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>, Refusal>> {
        let token = Some(self.token.as_str());
        let source = self.source;
        Box::pin(async move { self.backend.call(Call { action, request: &request, token, source }).await })
    }
}

impl FromRequestParts<Console> for Session {
    type Rejection = Response;

    async fn from_request_parts(parts: &mut Parts, console: &Console) -> Result<Self, Response> {
        let Some(info) = parts.extensions.get::<Arc<RequestInfo>>() else {
            // Only a request for a missing asset gets here, while the node is not ready.
            return Err(StatusCode::NOT_FOUND.into_response());
        };
        let Some(token) = info.token.as_deref().map(String::as_str) else { return Err(redirect_to_login(parts)) };
        match backend::call(&*console.backend, Some(token), info.source, WhoAmIRequest {}).await {
            Ok(who) => Ok(Self {
                principal: who.principal.clone(),
                who,
                csrf_token: csrf_token(token),
                now: console.backend.now(),
                backend: Arc::clone(&console.backend),
                token: Zeroizing::new(token.to_owned()),
                source: info.source,
            }),
            Err(refusal) if refusal.reason == Reason::CredentialRejected => {
                // Otherwise a page that updates itself would keep failing to authenticate.
                let mut response = redirect_to_login(parts);
                info.session_cookie.clear(&mut response);
                Err(response)
            }
            Err(refusal) => Err(unavailable(&refusal)),
        }
    }
}

/// Redirects to the login page, which returns to the requested page afterward.
fn redirect_to_login(parts: &Parts) -> Response {
    let target = parts.uri.path_and_query().map(http::uri::PathAndQuery::as_str);
    match target.filter(|target| parts.method == Method::GET && *target != HOME) {
        Some(target) => {
            let next: String = form_urlencoded::byte_serialize(target.as_bytes()).collect();
            Redirect::to(&format!("{LOGIN_PATH}?next={next}")).into_response()
        }
        None => Redirect::to(LOGIN_PATH).into_response(),
    }
}
