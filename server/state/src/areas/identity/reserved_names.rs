//! Host names and addresses that belong to the cluster's nodes. No workload certificate may carry one, or its holder
//! could impersonate a node.

use std::net::IpAddr;

use types::{Cause, Reason, Refusal};

use crate::store::State;

impl State {
    /// Whether `name`, a DNS name or an IP address, is one under which a node is reached: a node's API or peer host, an
    /// extra API name, or [`ca::SPIFFE_SERVER_NAME`].
    #[must_use]
    pub fn is_reserved_name(&self, name: &str) -> bool {
        self.reserved_names().any(|host| matches_host(name, host))
    }

    /// Returns the host names and addresses under which nodes are reached.
    pub(crate) fn reserved_names(&self) -> impl Iterator<Item = &str> {
        let addresses = self.nodes().flat_map(|(_, node)| [&node.info.api_address, &node.info.peer_address]);
        let hosts = addresses.filter_map(|address| address.rsplit_once(':')).map(|(host, _port)| host);
        let extra = self.api_tls().into_iter().flat_map(|tls| &tls.names).map(String::as_str);
        hosts.chain(extra).chain([ca::SPIFFE_SERVER_NAME])
    }

    /// Refuses the first reserved name among `names`, which need not be valid names.
    ///
    /// # Errors
    /// `PermissionDenied` if [`State::is_reserved_name`] holds for one of them.
    pub(super) fn check_not_reserved(&self, names: impl IntoIterator<Item = impl AsRef<str>>) -> Result<(), Refusal> {
        let Some(name) = names.into_iter().find(|name| self.is_reserved_name(name.as_ref())) else { return Ok(()) };
        let message = format!("`{}` is reserved for the cluster's nodes: use another name or address", name.as_ref());
        Err(Refusal::new(Reason::PermissionDenied, message).with_cause(Cause::NameNotAllowed))
    }
}

/// Whether a certificate for `name` would be valid for `host`. A node on loopback also answers as `localhost`.
fn matches_host(name: &str, host: &str) -> bool {
    let address = |text: &str| text.trim_matches(['[', ']']).parse::<IpAddr>().ok().map(|ip| ip.to_canonical());
    match address(host) {
        Some(host) => address(name) == Some(host) || (host.is_loopback() && name.eq_ignore_ascii_case("localhost")),
        None => name.trim_end_matches('.').eq_ignore_ascii_case(host.trim_end_matches('.')),
    }
}
