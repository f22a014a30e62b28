//! What every HTTP protocol on the API port needs: the connection's credentials, bounded bodies and error responses.

mod connection;
pub mod error;
pub mod memory_budget;

use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::Body;
use futures::FutureExt as _;
use http::header::{CONTENT_TYPE, ORIGIN};
use http::{HeaderMap, StatusCode};
use http_body_util::BodyExt as _;
use types::{Reason, Refusal};

pub use self::connection::ApiConnection;
use self::error::HttpError;
use self::memory_budget::{CALL_OVERHEAD_BYTES, KnownClient, MemoryBudget};
use crate::limits::{JSON_REQUEST_BYTES_MAX, REQUEST_BYTES_MAX, UNAUTHENTICATED_JSON_BYTES_MAX};
use crate::node::Node;
use crate::pipeline::context::RequestContext;
use crate::pipeline::mutation::{self, Mutation};

/// The media type of JSON.
pub const JSON: &str = "application/json";

/// Returns whether a web page caused the request. Browsers send `Origin` with every method but GET and HEAD, and
/// `Sec-Fetch-Site: none` only if the user entered the address. Pages cannot remove either header.
#[must_use]
pub fn is_from_web_page(headers: &HeaderMap) -> bool {
    headers.contains_key(ORIGIN) || headers.get("sec-fetch-site").is_some_and(|site| site != "none")
}

/// The state of the HTTP routes on the API port.
pub struct HttpApi {
    /// The node that serves the requests.
    pub node: Arc<Node>,
    /// Request bodies count against this budget while they arrive.
    pub budget: MemoryBudget,
}

impl HttpApi {
    /// Runs a mutation for an identity provider. A conflict is reported as an outage, because providers retry only that.
    ///
    /// # Errors
    /// Fails if the request is too large or is refused.
    pub async fn mutate<F: 'static, M: Mutation<F>>(
        &self,
        context: &RequestContext,
        request: M,
    ) -> Result<M::Output, HttpError> {
        if request.encoded_len() > REQUEST_BYTES_MAX {
            return Err(too_large());
        }
        match mutation::serve(&self.node, context.clone(), request).await {
            Err(refusal) if refusal.reason == Reason::Conflict => {
                Err(Refusal::new(Reason::NodeNotReady, "too many changes are in progress: try again").into())
            }
            result => Ok(result?.message),
        }
    }

    /// Reads the whole body. While it waits for more data, the bytes received so far count against the memory budget.
    ///
    /// # Errors
    /// Fails if the body is incomplete or too large, or the budget is used up.
    pub async fn read_body(
        &self,
        mut body: Body,
        source: Option<SocketAddr>,
        recognize: impl Fn() -> Option<KnownClient>,
    ) -> Result<Vec<u8>, HttpError> {
        let mut bytes = Vec::new();
        loop {
            let frame = match body.frame().now_or_never() {
                Some(frame) => frame,
                None => {
                    let _reservation =
                        self.budget.reserve(CALL_OVERHEAD_BYTES + bytes.capacity(), source, &recognize)?;
                    body.frame().await
                }
            };
            let Some(frame) = frame else { break };
            let frame =
                frame.map_err(|_| HttpError::invalid(StatusCode::BAD_REQUEST, "the request body is incomplete"))?;
            bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
            if bytes.len() > JSON_REQUEST_BYTES_MAX {
                return Err(too_large());
            }
        }
        if bytes.len() > UNAUTHENTICATED_JSON_BYTES_MAX && recognize().is_none() {
            self.node.unsealed()?;
            let message = "a request of this size needs a credential that the node recognizes";
            return Err(Refusal::new(Reason::CredentialRejected, message).into());
        }
        Ok(bytes)
    }
}

/// Returns whether the `Content-Type` header names the media type `expected`.
pub fn has_media_type(headers: &HeaderMap, expected: &str) -> bool {
    let content_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    content_type.split(';').next().is_some_and(|media_type| media_type.trim().eq_ignore_ascii_case(expected))
}

/// Returns the error for a request that exceeds the size limits.
pub fn too_large() -> HttpError {
    let json = JSON_REQUEST_BYTES_MAX / 1_024;
    let decoded = REQUEST_BYTES_MAX / 1_024;
    let message =
        format!("the request exceeds {json} KiB of JSON or {decoded} KiB decoded: split it, or use a data key");
    HttpError::invalid(StatusCode::PAYLOAD_TOO_LARGE, message)
}
