//! Push delivery of security events (RFC 8935): `POST /ssf/{provider}/events`.

use std::sync::Arc;

use access::provider::UnverifiedJwt;
use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use http::header::{CONTENT_LANGUAGE, CONTENT_TYPE};
use http::{HeaderMap, StatusCode};
use kernel::http::error::HttpError;
use kernel::http::{ApiConnection, HttpApi, JSON, has_media_type};
use kernel::pipeline::context::RequestContext;
use proto::access::v1::ReceiveSecurityEventRequest;
use serde_json::json;
use types::{FrontEnd, IdentityProviderName, Reason, Refusal};

use crate::limits::REQUEST_TIMEOUT;

/// Responds with 202 once every node enforces the event. A status of 400 tells the sender not to try again.
pub(super) async fn serve(State(api): State<Arc<HttpApi>>, request: Request) -> Response {
    let result = tokio::time::timeout(REQUEST_TIMEOUT.to_std(), Box::pin(receive(&api, request))).await;
    let timed_out = || Refusal::new(Reason::NodeNotReady, "the request timed out: send the event again");
    let Err(HttpError { status, refusal, header }) = result.unwrap_or_else(|_| Err(timed_out().into())) else {
        return StatusCode::ACCEPTED.into_response();
    };
    let (status, code) = match refusal.reason {
        Reason::CredentialRejected => (StatusCode::BAD_REQUEST, "authentication_failed"),
        Reason::PermissionDenied => (StatusCode::BAD_REQUEST, "access_denied"),
        Reason::InvalidArgument => (StatusCode::BAD_REQUEST, "invalid_request"),
        _ => (status, "temporarily_unavailable"),
    };
    let body = json!({ "err": code, "description": refusal.message });
    let headers = [(CONTENT_TYPE, JSON), (CONTENT_LANGUAGE, "en")];
    (status, HeaderMap::from_iter(header), headers, format!("{body}\n")).into_response()
}

async fn receive(api: &HttpApi, request: Request) -> Result<(), HttpError> {
    let (head, body) = request.into_parts();
    if !has_media_type(&head.headers, "application/secevent+jwt") {
        let message = "send the token as the body, with the header `Content-Type: application/secevent+jwt`";
        return Err(HttpError::invalid(StatusCode::BAD_REQUEST, message));
    }
    let body = api.read_body(body, ApiConnection::source(&head.extensions), || None).await?;
    let provider = head.uri.path().split('/').nth(2).unwrap_or_default();
    let token = String::from_utf8_lossy(&body).trim().to_owned();
    let request = ReceiveSecurityEventRequest {
        identity_provider: format!("identityProviders/{provider}"),
        token: token.clone(),
        ..Default::default()
    };
    // The token's signature authenticates the sender, so an `Authorization` header is not read.
    let context = RequestContext::new(ApiConnection::credentials(&head.extensions, FrontEnd::Http), &HeaderMap::new());
    match api.mutate(&context, request).await {
        Ok(_) => Ok(()),
        // A sender discards an event after a 400, which would lose revocations whenever the identity provider rotates
        // its keys.
        Err(error) if error.refusal.reason == Reason::CredentialRejected && may_have_new_key(api, provider, &token) => {
            let message = "the token's signing key is not known yet: send the event again in a few minutes";
            Err(Refusal::new(Reason::NodeNotReady, message).into())
        }
        Err(error) => Err(error),
    }
}

/// Returns whether the token claims to be from the identity provider, and names a key that discovery may still find.
fn may_have_new_key(api: &HttpApi, provider: &str, token: &str) -> bool {
    let (Ok(unsealed), Ok(name), Some(jwt)) =
        (api.node.unsealed(), IdentityProviderName::parse(provider), UnverifiedJwt::parse(token))
    else {
        return false;
    };
    let state = unsealed.state();
    state.identity_provider(&name).is_some_and(|row| {
        jwt.issuer.as_ref() == Some(&row.config.url) && row.config.may_discover_key(jwt.key_id.as_deref())
    })
}
