//! The web console: pages over the API, called as the logged-in user (ADR 0029).
//!
//! The console has no privileges and no state of its own. A session is a bearer token in a cookie, encrypted with a
//! key in its URLs. Every page is built from API calls with that token, which a node makes through [`Backend`].
//!
//! Every request passes `guard`, which checks its origin and sets the security headers. `login` starts and ends
//! sessions, `session` identifies the user, and `pages` renders. `public` has what is served without a session.
//!
//! `pages` has one file or directory per page, and `pages::view` the values that `templates/` renders. `assets/` has
//! the style sheet and the only script.

mod backend;
mod cookie;
mod guard;
mod login;
mod pages;
mod public;
mod session;
mod session_key;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::Router;
use axum::middleware::from_fn_with_state;
use url::{Host, Url};

pub use self::backend::{Backend, Call, ClusterInfo, ProviderRequest};
use self::login::DiscoveryCache;

/// The path of the console's first page.
const HOME: &str = "/console/";
/// The path of the login page.
const LOGIN_PATH: &str = "/console/login";
/// The path of a one-time link. The code is in the fragment, which browsers do not send.
const LINK_PATH: &str = "/console/link";

/// The state that all of the console's routes share. Clones are cheap.
#[derive(Clone)]
pub struct Console {
    backend: Arc<dyn Backend>,
    listener: Arc<Listener>,
    discovery: Arc<DiscoveryCache>,
}

/// How browsers reach a console.
#[derive(Clone, Debug)]
pub enum Listener {
    /// Over HTTPS.
    Tls {
        /// `https://host[:port]` of a load balancer. If `None`, the host that each request names is used.
        public_origin: Option<String>,
    },
    /// Over plain HTTP on a loopback address. Requests that name any other host are refused.
    Loopback,
}

impl Console {
    /// Creates the console for one listener.
    #[must_use]
    pub fn new(backend: Arc<dyn Backend>, listener: Listener) -> Self {
        Self { backend, listener: Arc::new(listener), discovery: Arc::default() }
    }

    /// Returns the console's routes. They read the client's address from the `ConnectInfo<SocketAddr>` extension.
    pub fn into_router(self) -> Router {
        let routes: Router = pages::routes().merge(login::routes()).with_state(self.clone());
        // The guard changes the path, so it must run before the routes are matched.
        Router::new().fallback_service(routes).layer(from_fn_with_state(self, guard::guard))
    }
}

/// Returns whether a request for `path` belongs to the console.
#[must_use]
pub fn serves(path: &str) -> bool {
    matches!(path, "/" | "/console") || path.starts_with(HOME)
}

/// Returns a request's URI without its session's key, which must not be recorded.
#[must_use]
pub fn plain_uri(uri: &http::Uri) -> http::Uri {
    session_key::SessionKey::split(uri).map_or_else(|| uri.clone(), |(_, plain)| plain)
}

/// Returns whether the URL's host is `localhost` or a loopback address.
fn is_loopback(url: &Url) -> bool {
    match url.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(ip)) => ip.is_loopback(),
        Some(Host::Ipv6(ip)) => ip.is_loopback(),
        None => false,
    }
}
