//! The HTTP protocols of the certificate authority: ACME, CRLs and the SPIFFE bundle endpoint.

mod acme;
pub mod bundle;
pub mod pki;

use std::sync::Arc;

use axum::Router;
use axum::routing::any;
use kernel::http::HttpApi;

/// Returns the routes that take signed requests.
pub(crate) fn routes() -> Router<Arc<HttpApi>> {
    Router::new().route("/acme/{*path}", any(acme::serve))
}
