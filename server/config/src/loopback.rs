//! Recognizes the hosts that may be reached without TLS.

use std::net::IpAddr;

/// Returns whether `host` is `localhost` or a loopback address. An IPv6 address may be in brackets.
pub(crate) fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}
