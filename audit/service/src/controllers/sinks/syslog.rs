//! The syslog sink: RFC 5424 messages over TLS, framed by octet counting (RFC 5425) or by line feeds.
//!
//! Syslog has no acknowledgment, and a write succeeds even if the receiver never reads it. Messages therefore count as
//! delivered only once the receiver has kept the connection open for [`LINGER`] after the last one, and has then closed
//! it in response to our `close_notify`. A receiver that dies earlier closes too soon, or resets the connection because
//! it has unread data.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use audit::ocsf::{OcsfEvent, Severity};
use config::SyslogFraming;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use transport::Address;

/// The facility "log audit" (RFC 5424 §6.2.1).
const FACILITY: u8 = 13;
/// The time that the receiver gets to store the messages that it has read.
const LINGER: Duration = Duration::from_secs(1);

/// `hostname` names the sender. The log in `MSGID` names the node that wrote the record.
pub(super) fn encode(event: OcsfEvent, framing: SyslogFraming, hostname: &str) -> Vec<u8> {
    let OcsfEvent { log, at, severity, json } = event;
    let severity: u8 = match severity {
        Severity::Informational => 6,
        Severity::Low => 5,
        Severity::Medium => 4,
        Severity::High => 3,
        Severity::Critical => 2,
    };
    let time = match at.to_rfc3339().strip_suffix('Z') {
        Some(seconds) => format!("{seconds}.{:03}Z", at.0 % 1_000),
        None => "-".to_owned(),
    };
    let header = format!("<{}>1 {time} {hostname} chancery - {log} - ", FACILITY * 8 + severity);
    match framing {
        SyslogFraming::OctetCounting => format!("{} {header}{json}", header.len() + json.len()).into_bytes(),
        // JSON escapes line feeds, so an event cannot end its message early.
        SyslogFraming::Newline => format!("{header}{json}\n").into_bytes(),
    }
}

/// A connection to a receiver. The caller applies timeouts.
pub(super) struct Connection(TlsStream<TcpStream>);

impl Connection {
    pub(super) async fn open(address: &Address, tls: ClientConfig) -> io::Result<Self> {
        let name = ServerName::try_from(address.host().into_owned()).map_err(io::Error::other)?;
        let tcp = TcpStream::connect(address.as_str()).await?;
        TlsConnector::from(Arc::new(tls)).connect(name, tcp).await.map(Self)
    }

    pub(super) async fn send(&mut self, messages: &[Vec<u8>]) -> io::Result<()> {
        self.0.write_all(&messages.concat()).await?;
        self.0.flush().await
    }

    /// Closes the connection. Succeeds only if the receiver has read every message.
    pub(super) async fn close(mut self) -> io::Result<()> {
        if let Ok(closed) = tokio::time::timeout(LINGER, self.wait_for_close()).await {
            closed?;
            return Err(io::Error::other("the receiver closed the connection first"));
        }
        self.0.shutdown().await?;
        self.wait_for_close().await
    }

    async fn wait_for_close(&mut self) -> io::Result<()> {
        match tokio::io::copy(&mut self.0, &mut tokio::io::sink()).await {
            // Many receivers close the TCP connection without a `close_notify` of their own.
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use audit::LogName;
    use types::Time;

    use super::*;

    #[test]
    fn message_has_a_header_and_is_framed() {
        let message = |framing| {
            let json = "{}".to_owned();
            let event = OcsfEvent { log: LogName::Cluster, at: Time(1_007), severity: Severity::Medium, json };
            String::from_utf8(encode(event, framing, "kms-1")).unwrap()
        };
        let expected = "<108>1 1970-01-01T00:00:01.007Z kms-1 chancery - cluster - {}";
        assert_eq!(message(SyslogFraming::OctetCounting), format!("61 {expected}"));
        assert_eq!(message(SyslogFraming::Newline), format!("{expected}\n"));
    }
}
