//! The secret in a session's URLs (`docs/spec/authentication.md` §6.3).
//!
//! Browsers send a cookie to every port of its host. The session cookie therefore holds the token encrypted, and the
//! key is in the path of the session's pages: `/console/~KEY/keys`. Pages and handlers know only the plain paths.

use axum::body::{Body, to_bytes};
use axum::response::{IntoResponse as _, Response};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, LOCATION};
use http::{HeaderValue, StatusCode, Uri};
use zeroize::Zeroizing;

use crate::{HOME, LOGIN_PATH};

const PREFIX: &str = "/console/~";
const AAD: &[u8] = b"chancery console session";

/// The key of one session's cookie.
#[derive(Clone, Copy)]
pub(crate) struct SessionKey(pub(crate) [u8; 16]);

impl SessionKey {
    /// Returns the key in a URI, and the URI without it.
    pub(crate) fn split(uri: &Uri) -> Option<(Self, Uri)> {
        let (key, rest) = uri.path_and_query()?.as_str().strip_prefix(PREFIX)?.split_once('/')?;
        let mut parts = uri.clone().into_parts();
        parts.path_and_query = Some(format!("{HOME}{rest}").parse().ok()?);
        Some((Self(hex::decode(key).ok()?.try_into().ok()?), Uri::from_parts(parts).ok()?))
    }

    /// Returns the value of the session cookie for a bearer token.
    pub(crate) fn encrypt(self, token: &str) -> String {
        let wrapped =
            crypto::wrap::wrap(&crypto::hash::sha256(&self.0), crypto::entropy::array(), AAD, token.as_bytes());
        hex::encode(wrapped.unwrap_or_default())
    }

    /// Returns the bearer token in a session cookie, if the cookie belongs to this key. The token is not verified.
    pub(crate) fn decrypt(self, cookie: &str) -> Option<Zeroizing<String>> {
        let token = crypto::wrap::unwrap(&crypto::hash::sha256(&self.0), AAD, &hex::decode(cookie).ok()?).ok()?;
        let is_token_byte = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
        let token = str::from_utf8(token.expose()).ok()?;
        (token.starts_with("chy_") && token.bytes().all(is_token_byte)).then(|| Zeroizing::new(token.to_owned()))
    }

    /// Adds the key to the path of a console page.
    pub(crate) fn add_to_path(self, path: &str) -> String {
        match path.strip_prefix(HOME).filter(|_| !path.starts_with(PREFIX) && !path.starts_with(LOGIN_PATH)) {
            Some(rest) => format!("{PREFIX}{}/{rest}", hex::encode(self.0)),
            None => path.to_owned(),
        }
    }

    /// Adds the key to a response's redirect, links and forms. Text from users cannot match, because its quotation
    /// marks are escaped.
    pub(crate) async fn add_to_response(self, response: Response) -> Response {
        let (mut head, body) = response.into_parts();
        if let Some(location) = head.headers.get(LOCATION).and_then(|location| location.to_str().ok())
            && let Ok(location) = HeaderValue::try_from(self.add_to_path(location))
        {
            head.headers.insert(LOCATION, location);
        }
        if !head.headers.get(CONTENT_TYPE).is_some_and(|kind| kind.as_bytes().starts_with(b"text/html")) {
            return Response::from_parts(head, body);
        }
        let Ok(html) = to_bytes(body, usize::MAX).await else {
            return StatusCode::INTERNAL_SERVER_ERROR.into_response();
        };
        let mut html = String::from_utf8_lossy(&html).into_owned();
        let home = self.add_to_path(HOME);
        for attribute in ["href", "action"] {
            html = html.replace(&format!("{attribute}=\"{HOME}"), &format!("{attribute}=\"{home}"));
        }
        head.headers.remove(CONTENT_LENGTH);
        Response::from_parts(head, Body::from(html))
    }
}
