//! Reads the metrics of the node on this host.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: u64 = 16 << 20;

/// The metrics and the readiness that a node serves on its health port.
pub(super) struct Metrics {
    /// The body of `/metrics`.
    pub(super) text: String,
    /// The body of `/readyz`, which says why a node is not ready.
    pub(super) readiness: String,
}

impl Metrics {
    /// Fetches the metrics from the node that listens on `address`.
    pub(super) async fn fetch(mut address: SocketAddr) -> io::Result<Self> {
        if address.ip().is_unspecified() {
            address.set_ip(if address.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
        }
        let fetch = async {
            io::Result::Ok(Self { text: get(address, "/metrics").await?, readiness: get(address, "/readyz").await? })
        };
        tokio::time::timeout(TIMEOUT, fetch).await?
    }

    /// Returns the value of `chancery_{name}`. If the metric has labels, `name` must include them.
    pub(super) fn value(&self, name: &str) -> Option<f64> {
        let prefix = format!("chancery_{name} ");
        self.text.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok())
    }

    /// Returns whether the gauge `chancery_{name}` is above zero.
    pub(super) fn is_set(&self, name: &str) -> bool {
        self.value(name).is_some_and(|value| value > 0.0)
    }

    /// Returns the kind, the name and the Unix time in seconds of everything that expires.
    pub(super) fn expiries(&self) -> impl Iterator<Item = (&str, &str, u64)> {
        self.text.lines().filter_map(|line| {
            let (kind, rest) = line.strip_prefix("chancery_expiry_timestamp_seconds{kind=\"")?.split_once('"')?;
            let (name, seconds) = rest.strip_prefix(",name=\"")?.split_once("\"} ")?;
            Some((kind, name, seconds.parse().ok()?))
        })
    }
}

/// Returns the response body, whatever the status. With HTTP/1.0, the body is not chunked and ends with the connection.
async fn get(address: SocketAddr, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await?;
    let mut response = String::new();
    stream.take(RESPONSE_BYTES_MAX).read_to_string(&mut response).await?;
    let (_, body) = response.split_once("\r\n\r\n").ok_or_else(|| io::Error::other("the response is not HTTP"))?;
    Ok(body.trim_end().to_owned())
}
