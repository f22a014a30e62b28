//! The console's cookies: their names and attributes (RFC 6265bis).

use axum::response::Response;
use http::header::{COOKIE, SET_COOKIE};
use http::{HeaderMap, HeaderValue};
use types::{Millis, SpkiHash};

use crate::Listener;

/// One cookie of one cluster's console.
#[derive(Clone, Debug)]
pub(crate) struct Cookie {
    name: String,
    is_secure: bool,
}

impl Cookie {
    /// Names the cookie for one purpose.
    ///
    /// Browsers share cookies between the ports of a host, so the name identifies the cluster. Safari rejects `Secure`
    /// cookies over plain HTTP even on loopback, and the `__Host-` prefix requires that attribute.
    pub(crate) fn new(purpose: &str, cluster_key: SpkiHash, listener: &Listener) -> Self {
        let is_secure = matches!(listener, Listener::Tls { .. });
        let prefix = if is_secure { "__Host-" } else { "" };
        Self { name: format!("{prefix}chancery-{purpose}-{:.12}", cluster_key.to_hex()), is_secure }
    }

    /// Returns the cookie's value in a request. HTTP/2 clients send several `Cookie` headers, and the cookies of other
    /// programs on the host need not be ASCII.
    ///
    /// Only ASCII spaces are trimmed. A sibling domain can set a name in which another space precedes `__Host-`.
    pub(crate) fn read<'a>(&self, headers: &'a HeaderMap) -> Option<&'a str> {
        let pairs = headers.get_all(COOKIE).into_iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b';'));
        pairs
            .filter_map(|pair| str::from_utf8(pair).ok()?.trim_ascii().split_once('='))
            .find_map(|(name, value)| (name == self.name).then_some(value))
    }

    /// Sets the cookie. `value` must not contain spaces or semicolons.
    ///
    /// With `SameSite=Strict`, a browser would send no cookie when it returns from an identity provider.
    pub(crate) fn set(&self, response: &mut Response, value: &str, lifetime: Millis) {
        let name = &self.name;
        let seconds = lifetime.to_std().as_secs();
        let secure = if self.is_secure { "; Secure" } else { "" };
        let text = format!("{name}={value}; Max-Age={seconds}; Path=/; HttpOnly; SameSite=Lax{secure}");
        if let Ok(mut header) = HeaderValue::try_from(text) {
            header.set_sensitive(true);
            response.headers_mut().append(SET_COOKIE, header);
        }
    }

    /// Deletes the cookie.
    pub(crate) fn clear(&self, response: &mut Response) {
        self.set(response, "", Millis(0));
    }
}
