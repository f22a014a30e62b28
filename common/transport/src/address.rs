//! A validated `host:port` address of a node.

use rustls::pki_types::ServerName;

/// Default API port, used when an address has no port.
pub const API_PORT: u16 = 7443;

/// Maximum length of an address: a DNS name, brackets and a port.
const ADDRESS_BYTES_MAX: usize = types::limits::DNS_NAME_BYTES_MAX + 8;

/// A host and a port. The host is a DNS name, an IPv4 address, or an IPv6 address in brackets.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Address {
    /// Normalized `host:port`.
    text: String,
    server_name: ServerName<'static>,
}

/// Error returned when a string is not a valid [`Address`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("`{0}` is not a valid address: use host:port, for example 127.0.0.1:7443 or [::1]:7443")]
pub struct AddressError(String);

impl Address {
    /// Parses `host:port` or `host`. The port defaults to [`API_PORT`].
    ///
    /// # Errors
    /// Fails if the host is not a DNS name or IP address, or the port is invalid.
    pub fn parse(text: &str) -> Result<Self, AddressError> {
        let error = || AddressError(text.chars().take(80).collect());
        if text.len() > ADDRESS_BYTES_MAX {
            return Err(error());
        }
        // Host names and the digits of IPv6 addresses are case-insensitive.
        let lowercase = text.to_ascii_lowercase();
        let text = lowercase.as_str();
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) if !host.contains(':') || host.ends_with(']') => {
                (host, port.parse::<u16>().map_err(|_| error())?)
            }
            _ => (text, API_PORT),
        };
        let bare_host = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
        let name = ServerName::try_from(bare_host.to_owned()).map_err(|_| error())?;
        let is_v6 = matches!(&name, ServerName::IpAddress(ip) if std::net::IpAddr::from(*ip).is_ipv6());
        if port == 0 || (is_v6 != (bare_host.len() != host.len())) {
            return Err(error());
        }
        Ok(Self { text: format!("{host}:{port}"), server_name: name })
    }

    /// Parses a comma-separated list, the format of `CHANCERY_ADDR`.
    ///
    /// # Errors
    /// Fails if any element is not a valid address.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, AddressError> {
        text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(Self::parse).collect()
    }

    /// Returns the address as `host:port`.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the host, without the port or IPv6 brackets.
    #[must_use]
    pub fn host(&self) -> std::borrow::Cow<'_, str> {
        self.server_name.to_str()
    }

    pub(crate) fn server_name(&self) -> ServerName<'static> {
        self.server_name.clone()
    }
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

types::string_conversions!(Address, AddressError);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_hosts_and_ports() {
        let table = [
            ("127.0.0.1:7453", "127.0.0.1:7453"),
            ("node-1.example.org", "node-1.example.org:7443"),
            ("localhost:1", "localhost:1"),
            ("[::1]:7443", "[::1]:7443"),
            ("[::1]", "[::1]:7443"),
        ];
        for (input, expected) in table {
            assert_eq!(Address::parse(input).expect(input).as_str(), expected);
            assert_eq!(Address::parse(&input.to_uppercase()), Address::parse(input));
        }
        for invalid in
            ["", ":7443", "a:b", "a:0", "a:65536", "::1", "::1:7443", "[::1", "[localhost]:1", "a b:1", "a/b"]
        {
            assert!(Address::parse(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn parses_comma_separated_lists() {
        let list = Address::parse_list("127.0.0.1:1, 127.0.0.1:2,").expect("valid address list");
        assert_eq!(list.iter().map(Address::as_str).collect::<Vec<_>>(), ["127.0.0.1:1", "127.0.0.1:2"]);
        assert!(Address::parse_list("127.0.0.1:1;127.0.0.1:2").is_err());
    }
}
