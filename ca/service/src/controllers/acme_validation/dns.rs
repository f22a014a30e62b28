//! DNS lookups for ACME challenges, and the `dns-01` challenge (RFC 8555 §8.4).

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hickory_resolver::TokioResolver;
use hickory_resolver::config::{LookupIpStrategy, NameServerConfig, ResolveHosts, ResolverConfig};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::{Name, RData};

use super::Failure;

const QUERY_TIMEOUT: Duration = Duration::from_secs(3);

/// A stub resolver. Each validation attempt creates its own, so that no attempt sees a cached response.
pub(super) struct Resolver(TokioResolver);

impl Resolver {
    /// Creates a resolver that queries `servers`, or those in `/etc/resolv.conf` if there are none.
    pub(super) fn new(servers: &[SocketAddr]) -> Result<Self, Failure> {
        let unusable = |error: NetError| {
            tracing::warn!(%error, "cannot validate ACME challenges: set `acme.dns_resolvers`");
            Failure::dns("the certificate authority has no usable DNS resolver".to_owned())
        };
        let mut builder = if servers.is_empty() {
            TokioResolver::builder_tokio().map_err(unusable)?
        } else {
            let config = ResolverConfig::from_name_servers(servers.iter().map(name_server).collect());
            TokioResolver::builder_with_config(config, TokioRuntimeProvider::default())
        };
        let options = builder.options_mut();
        options.cache_size = 0;
        options.timeout = QUERY_TIMEOUT;
        options.attempts = 1;
        options.ip_strategy = LookupIpStrategy::Ipv6AndIpv4;
        // The hosts file differs between nodes, so the result would depend on which one is the leader.
        options.use_hosts_file = ResolveHosts::Never;
        builder.build().map(Self).map_err(unusable)
    }

    /// Returns the IPv6 and IPv4 addresses of `host`.
    pub(super) async fn addresses(&self, host: &str) -> Result<Vec<IpAddr>, Failure> {
        let found = self.0.lookup_ip(absolute_name(host)?).await;
        Ok(found.map_err(|error| lookup_failure("A or AAAA", host, &error))?.iter().collect())
    }

    /// Checks that a TXT record of `_acme-challenge.{domain}` equals `digest`. Follows CNAME records.
    pub(super) async fn validate(&self, domain: &str, digest: &str) -> Result<(), Failure> {
        let name = format!("_acme-challenge.{domain}");
        let found = self.0.txt_lookup(absolute_name(&name)?).await;
        let found = found.map_err(|error| lookup_failure("TXT", &name, &error))?;
        let matches = |data: &RData| matches!(data, RData::TXT(text) if text.txt_data.concat() == digest.as_bytes());
        if found.answers().iter().any(|record| matches(&record.data)) {
            return Ok(());
        }
        Err(Failure::incorrect_response(format!("no TXT record of `{name}` has the expected value")))
    }
}

fn name_server(address: &SocketAddr) -> NameServerConfig {
    let mut server = NameServerConfig::udp_and_tcp(address.ip());
    for connection in &mut server.connections {
        connection.port = address.port();
    }
    server
}

/// Marks the name as fully qualified, so that the system's search domains are not tried.
fn absolute_name(name: &str) -> Result<Name, Failure> {
    let mut parsed = Name::from_ascii(name).map_err(|_| Failure::dns(format!("`{name}` is not a valid DNS name")))?;
    parsed.set_fqdn(true);
    Ok(parsed)
}

fn lookup_failure(record_type: &str, name: &str, error: &NetError) -> Failure {
    if error.is_no_records_found() {
        return Failure::dns(format!("`{name}` has no {record_type} record"));
    }
    tracing::debug!(%error, name, "a DNS lookup for an ACME challenge failed");
    Failure::dns(format!("the {record_type} lookup of `{name}` failed or timed out: check its name servers"))
}

#[cfg(test)]
pub(super) mod tests {
    use hickory_resolver::proto::op::Message;
    use hickory_resolver::proto::rr::Record;
    use hickory_resolver::proto::rr::rdata::TXT;
    use tokio::net::UdpSocket;

    use super::*;

    /// Starts a DNS server with the given records, and returns a resolver that uses it.
    pub(in super::super) async fn resolver_with(records: Vec<(&'static str, RData)>) -> Resolver {
        let socket = UdpSocket::bind("127.0.0.1:0").await.expect("binds");
        let address = socket.local_addr().expect("bound");
        tokio::spawn(async move {
            let mut buffer = [0; 1_500];
            while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
                let mut message = Message::from_vec(&buffer[..length]).expect("a query").into_response();
                let query = message.queries[0].clone();
                for (name, data) in &records {
                    if query.name().to_ascii() == *name && query.query_type() == data.record_type() {
                        message.add_answer(Record::from_rdata(query.name().clone(), 60, data.clone()));
                    }
                }
                socket.send_to(&message.to_vec().expect("encodes"), client).await.expect("sends");
            }
        });
        Resolver::new(&[address]).expect("builds")
    }

    #[tokio::test]
    async fn one_txt_record_must_equal_the_digest() {
        let record = |parts: &[&str]| {
            let parts: Vec<String> = parts.iter().map(|part| (*part).to_owned()).collect();
            (
                "_acme-challenge.a.example.org.",
                RData::TXT(TXT::try_new(parts.into_iter().map(String::into_bytes)).expect("short strings")),
            )
        };
        let resolver = resolver_with(vec![record(&["private"]), record(&["dig", "est"])]).await;
        assert_eq!(resolver.validate("a.example.org", "digest").await, Ok(()));
        let wrong = "no TXT record of `_acme-challenge.a.example.org` has the expected value".to_owned();
        assert_eq!(resolver.validate("a.example.org", "dig").await, Err(Failure::incorrect_response(wrong)));
        let missing = "`_acme-challenge.b.example.org` has no TXT record".to_owned();
        assert_eq!(resolver.validate("b.example.org", "digest").await, Err(Failure::dns(missing)));
    }
}
