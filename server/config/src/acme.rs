//! The `[acme]` settings: how this node validates ACME challenges while it is the leader.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use serde::Deserialize;

const DNS_PORT: u16 = 53;
const HTTP_PORT_DEFAULT: u16 = 80;
const TLS_PORT_DEFAULT: u16 = 443;

/// ACME settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AcmeSettings {
    /// Recursive DNS resolvers, as `address` or `address:port`. Defaults to those in `/etc/resolv.conf`.
    pub dns_resolvers: Option<Vec<String>>,
    /// The port that `http-01` validation connects to. Defaults to 80.
    pub http_port: Option<u16>,
    /// The port that `tls-alpn-01` validation connects to. Defaults to 443.
    pub tls_port: Option<u16>,
    /// Networks in CIDR notation that validation may reach although they are blocked by default.
    pub allowed_networks: Option<Vec<String>>,
}

/// Resolved ACME settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcmeConfig {
    /// Recursive DNS resolvers. If empty, the system's are used.
    pub dns_resolvers: Vec<SocketAddr>,
    /// The port that `http-01` validation connects to.
    pub http_port: u16,
    /// The port that `tls-alpn-01` validation connects to.
    pub tls_port: u16,
    /// Exceptions to the blocked addresses, such as loopback.
    pub allowed_networks: Vec<IpNet>,
}

impl AcmeSettings {
    pub(crate) fn resolve(self) -> Result<AcmeConfig, String> {
        if self.http_port == Some(0) || self.tls_port == Some(0) {
            return Err("`http_port` and `tls_port` must be from 1 to 65535".to_owned());
        }
        let resolvers = self.dns_resolvers.iter().flatten().map(|text| {
            let address = text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, DNS_PORT)).or_else(|_| text.parse());
            address.map_err(|_| format!("`dns_resolvers`: `{text}` must be an IP address with an optional port"))
        });
        let networks = self.allowed_networks.iter().flatten().map(|text| {
            text.parse::<IpNet>().map_err(|_| format!("`allowed_networks`: `{text}` must look like 127.0.0.0/8"))
        });
        Ok(AcmeConfig {
            dns_resolvers: resolvers.collect::<Result<_, _>>()?,
            http_port: self.http_port.unwrap_or(HTTP_PORT_DEFAULT),
            tls_port: self.tls_port.unwrap_or(TLS_PORT_DEFAULT),
            allowed_networks: networks.collect::<Result<_, _>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_have_defaults_and_are_checked() {
        let resolve = |text: &str| toml::from_str::<AcmeSettings>(text).expect("valid TOML").resolve();
        assert_eq!(
            resolve(""),
            Ok(AcmeConfig { dns_resolvers: vec![], http_port: 80, tls_port: 443, allowed_networks: vec![] })
        );
        let config = resolve(r#"dns_resolvers = ["10.0.0.2", "[fd00::2]:5353"]"#).expect("valid");
        let resolvers: Vec<_> = config.dns_resolvers.iter().map(ToString::to_string).collect();
        assert_eq!(resolvers, ["10.0.0.2:53", "[fd00::2]:5353"]);
        for invalid in [r#"dns_resolvers = ["dns.example.org"]"#, "http_port = 0", r#"allowed_networks = ["::1"]"#] {
            assert!(resolve(invalid).is_err(), "{invalid}");
        }
    }
}
