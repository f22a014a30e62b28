//! The style sheet, script and icon, embedded in the binary.

use std::sync::LazyLock;

use axum::extract::{Path, RawQuery};
use axum::response::{IntoResponse as _, Response};
use http::header::{CACHE_CONTROL, CONTENT_TYPE};

/// The name, media type and content of each asset.
const ASSETS: [(&str, &str, &str); 3] = [
    ("console.css", "text/css; charset=utf-8", include_str!("../../assets/console.css")),
    ("console.js", "text/javascript; charset=utf-8", include_str!("../../assets/console.js")),
    ("icon.svg", "image/svg+xml", include_str!("../../assets/icon.svg")),
];

/// Returns a hash of all assets. Pages add it to the assets' URLs, so that an upgrade bypasses the browser's cache.
pub(crate) fn version() -> &'static str {
    static VERSION: LazyLock<String> = LazyLock::new(|| {
        let hash = crypto::hash::sha256(ASSETS.map(|(_, _, content)| content).concat().as_bytes());
        hash.iter().take(8).map(|byte| format!("{byte:02x}")).collect()
    });
    VERSION.as_str()
}

/// Serves one asset. It needs no session, because the login page uses it too.
pub(crate) async fn serve(Path(name): Path<String>, RawQuery(query): RawQuery) -> Response {
    let Some((_, media_type, content)) = ASSETS.into_iter().find(|(known, _, _)| *known == name) else {
        return super::not_found();
    };
    // During an upgrade, a page from one node can request its assets from a node that runs another build.
    let is_current = query.as_deref().and_then(|query| query.strip_prefix("v=")) == Some(version());
    let caching = if is_current { "public, max-age=31536000, immutable" } else { "no-store" };
    ([(CONTENT_TYPE, media_type), (CACHE_CONTROL, caching)], content).into_response()
}
