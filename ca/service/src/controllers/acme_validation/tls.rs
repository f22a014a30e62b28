//! The `tls-alpn-01` challenge (RFC 8737), for DNS names and for IP addresses (RFC 8738 §6).

use std::net::{Ipv6Addr, SocketAddr};
use std::sync::Arc;

use ca::acme::is_challenge_certificate;
use ca::pki::CertificateName;
use config::AcmeConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use transport::https::tls_from_verifier;
use url::Host;

use super::Failure;
use super::dns::Resolver;
use super::http::{AnyCertificate, CONNECT_TIMEOUT, allowed_addresses};

const PROTOCOL: &[u8] = b"acme-tls/1";

/// Checks that `host` presents the challenge's certificate for `name`.
pub(super) async fn validate(
    config: &AcmeConfig,
    resolver: &Resolver,
    name: &CertificateName,
    host: Host<&str>,
    key_authorization: &str,
) -> Result<(), Failure> {
    let addresses = allowed_addresses(config, resolver, &host, config.tls_port).await?;
    let failed = |error: &dyn std::fmt::Debug| {
        tracing::debug!(?error, %name, "a handshake for an ACME challenge failed");
        let port = config.tls_port;
        Failure::connection(format!(
            "no `acme-tls/1` handshake with `{name}` on port {port}: check the server and any firewall"
        ))
    };
    let mut tls = Arc::unwrap_or_clone(tls_from_verifier(Arc::new(AnyCertificate)).map_err(|error| failed(&error))?);
    tls.alpn_protocols = vec![PROTOCOL.to_vec()];
    let server_name = ServerName::try_from(server_name(&host)).map_err(|error| failed(&error))?;
    let socket = connect(&addresses).await.ok_or_else(|| failed(&"cannot connect"))?;
    let stream =
        TlsConnector::from(Arc::new(tls)).connect(server_name, socket).await.map_err(|error| failed(&error))?;
    let (_, connection) = stream.get_ref();
    if connection.alpn_protocol() != Some(PROTOCOL) {
        return Err(Failure::incorrect_response(format!("`{name}` did not select the ALPN protocol `acme-tls/1`")));
    }
    let leaf = connection.peer_certificates().and_then(<[_]>::first);
    if leaf.is_some_and(|leaf| is_challenge_certificate(leaf, name, key_authorization)) {
        return Ok(());
    }
    Err(Failure::incorrect_response(format!("`{name}` did not present the challenge's certificate")))
}

/// Connects to the first address that responds within its part of the timeout.
async fn connect(addresses: &[SocketAddr]) -> Option<TcpStream> {
    let timeout = CONNECT_TIMEOUT.checked_div(u32::try_from(addresses.len()).ok()?)?;
    for address in addresses {
        if let Ok(Ok(socket)) = tokio::time::timeout(timeout, TcpStream::connect(address)).await {
            return Some(socket);
        }
    }
    None
}

/// Returns the name for SNI, which cannot be an address. An address is sent as its name for reverse lookups.
fn server_name(host: &Host<&str>) -> String {
    let nibbles = |address: &Ipv6Addr| format!("{:032x}", address.to_bits());
    match host {
        Host::Domain(name) => (*name).to_owned(),
        Host::Ipv4(address) => {
            let [first, second, third, fourth] = address.octets();
            format!("{fourth}.{third}.{second}.{first}.in-addr.arpa")
        }
        Host::Ipv6(address) => {
            nibbles(address).chars().rev().flat_map(|digit| [digit, '.']).collect::<String>() + "ip6.arpa"
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn address_is_sent_as_its_reverse_name() {
        assert_eq!(server_name(&Host::Ipv4(Ipv4Addr::new(192, 0, 2, 1))), "1.2.0.192.in-addr.arpa");
        let expected = format!("1.{}8.b.d.0.1.0.0.2.ip6.arpa", "0.".repeat(23));
        assert_eq!(server_name(&Host::Ipv6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))), expected);
    }
}
