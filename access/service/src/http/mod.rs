//! The HTTP protocols that identity providers use: SCIM, and push delivery of security events.

pub(crate) mod scim;
mod security_events;

use std::sync::Arc;

use axum::Router;
use axum::routing::{any, post};
use kernel::http::HttpApi;

pub(crate) fn routes() -> Router<Arc<HttpApi>> {
    Router::new()
        .route("/scim/v2/{*path}", any(scim::serve))
        .route("/ssf/{provider}/events", post(security_events::serve))
}
