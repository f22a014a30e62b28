//! The interface of the types of sink, and the timeouts and TLS setup that they share.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use audit::Gap;
use audit::ocsf::{OcsfError, OcsfEvent};
use config::{SinkTarget, SinkTls, SyslogFraming};
use rustls::ClientConfig;
use rustls::sign::SingleCertAndKey;
use tokio::sync::Semaphore;
use transport::{https, pki_file};
use types::detection::Severity;
use types::{ClusterId, Time};

use super::{file, otlp, syslog, webhook};

/// Timeout for one operation: a connection attempt, a write, an HTTP request or a close.
pub(super) const IO_TIMEOUT: Duration = Duration::from_secs(10);

/// Turns records into a sink's messages.
#[derive(Clone)]
pub(super) enum Encoder {
    /// Every record becomes an OCSF event, which the function frames.
    Ocsf(fn(OcsfEvent) -> Vec<u8>),
    /// Every record becomes an OCSF event in a syslog message with this host name.
    Syslog(SyslogFraming, String),
    /// Only findings of at least this severity, and responses, become messages.
    Webhook(Severity),
}

impl Encoder {
    /// Returns the message for a record, or `None` if the sink does not want it.
    pub(super) fn record(&self, cluster: ClusterId, leaf: &[u8]) -> Result<Option<Vec<u8>>, OcsfError> {
        match self {
            Self::Ocsf(frame) => OcsfEvent::from_leaf(cluster, leaf).map(frame).map(Some),
            Self::Syslog(framing, host) => {
                Ok(Some(syslog::encode(OcsfEvent::from_leaf(cluster, leaf)?, *framing, host)))
            }
            Self::Webhook(min_severity) => Ok(webhook::encode(cluster, leaf, *min_severity)?),
        }
    }

    /// Returns the message that stands for records which cannot be delivered.
    pub(super) fn gap(&self, cluster: ClusterId, gap: Gap, at: Time) -> Result<Vec<u8>, OcsfError> {
        match self {
            Self::Ocsf(frame) => OcsfEvent::from_gap(cluster, gap, at).map(frame),
            Self::Syslog(framing, host) => Ok(syslog::encode(OcsfEvent::from_gap(cluster, gap, at)?, *framing, host)),
            Self::Webhook(_) => Ok(webhook::encode_gap(cluster, gap, at)),
        }
    }
}

/// A failure to deliver. The unconfirmed records are sent again.
#[derive(Debug)]
pub struct SinkError {
    pub reason: String,
    /// The delay that the receiver asked for, or zero.
    pub(super) retry_after: Duration,
}

impl SinkError {
    pub fn new(reason: impl std::fmt::Display) -> Self {
        Self { reason: reason.to_string(), retry_after: Duration::ZERO }
    }
}

/// A destination and the current connection to it. Each new connection reads the credential files again.
pub(super) struct Sink {
    target: SinkTarget,
    files: FileAccess,
    syslog: Option<syslog::Connection>,
    otlp: Option<otlp::Exporter>,
    webhook: Option<webhook::Sender>,
    /// The IDs of the messages of the current batch that the webhook's receiver has accepted.
    accepted: BTreeSet<String>,
}

impl Sink {
    pub(super) fn new(target: SinkTarget) -> Self {
        let files = FileAccess(Arc::new(Semaphore::new(1)));
        Self { target, files, syslog: None, otlp: None, webhook: None, accepted: BTreeSet::new() }
    }

    pub(super) const fn target(&self) -> &SinkTarget {
        &self.target
    }

    pub(super) fn encoder(&self) -> Encoder {
        match self.target {
            SinkTarget::File { .. } | SinkTarget::Stdout => Encoder::Ocsf(file::encode),
            SinkTarget::Syslog { framing, ref hostname, .. } => Encoder::Syslog(framing, hostname.clone()),
            SinkTarget::Otlp { .. } => Encoder::Ocsf(otlp::encode),
            SinkTarget::Webhook { min_severity, .. } => Encoder::Webhook(min_severity),
        }
    }

    /// Returns whether a successful [`Self::send`] means delivery. Otherwise only [`Self::confirm`] does.
    pub(super) fn confirms_each_batch(&self) -> bool {
        !matches!(self.target, SinkTarget::Syslog { .. })
    }

    /// Returns how long to keep sending before the cursors are committed. Confirming takes time, so it is done less
    /// often.
    pub(super) fn round_duration(&self) -> Duration {
        Duration::from_secs(if self.confirms_each_batch() { 1 } else { 5 })
    }

    /// Sends messages, and returns how many the receiver rejected permanently.
    pub(super) async fn send(&mut self, messages: Vec<Vec<u8>>) -> Result<u64, SinkError> {
        match self.target.clone() {
            SinkTarget::File { path, max_bytes, keep } => {
                let append = move || {
                    file::append(&path, max_bytes, keep, &messages)
                        .map_err(|error| SinkError::new(format!("cannot write to `{}`: {error}", path.display())))
                };
                self.files.run(append).await.map(|()| 0)
            }
            SinkTarget::Stdout => {
                // Standard output is line-buffered, so each line is written at once.
                let write = move || {
                    let written = messages.iter().try_for_each(|line| std::io::stdout().write_all(line));
                    written.map_err(|error| SinkError::new(format!("cannot write to standard output: {error}")))
                };
                self.files.run(write).await.map(|()| 0)
            }
            SinkTarget::Syslog { address, tls, .. } => {
                let mut connection = match self.syslog.take() {
                    Some(connection) => connection,
                    None => {
                        let tls = self.files.run(move || load_tls(&tls)).await?;
                        with_timeout("connecting", syslog::Connection::open(&address, tls)).await?
                    }
                };
                with_timeout("sending", connection.send(&messages)).await?;
                self.syslog = Some(connection);
                Ok(0)
            }
            SinkTarget::Otlp { url, headers_file, tls } => {
                let exporter = match self.otlp.take() {
                    Some(exporter) => exporter,
                    None => {
                        self.files.run(move || otlp::Exporter::new(url, headers_file.as_deref(), tls.as_ref())).await?
                    }
                };
                let rejected = exporter.send(&messages).await?;
                self.otlp = Some(exporter);
                Ok(rejected)
            }
            SinkTarget::Webhook { url, secret_file, tls, .. } => {
                let sender = match self.webhook.take() {
                    Some(sender) => sender,
                    None => self.files.run(move || webhook::Sender::new(url, &secret_file, tls.as_ref())).await?,
                };
                let rejected = sender.send(messages, &mut self.accepted).await?;
                self.webhook = Some(sender);
                Ok(rejected)
            }
        }
    }

    /// Confirms that the receiver has everything that was sent.
    pub(super) async fn confirm(&mut self) -> Result<(), SinkError> {
        match self.syslog.take() {
            Some(connection) => with_timeout("confirming delivery", connection.close()).await,
            None => Ok(()),
        }
    }

    /// Drops the connection without confirming anything.
    pub(super) fn disconnect(&mut self) {
        self.syslog = None;
        self.otlp = None;
        self.webhook = None;
    }
}

/// Reads the TLS files. TLS 1.2 is allowed, because the receiver is third-party software. Blocks.
pub(super) fn load_tls(files: &SinkTls) -> Result<ClientConfig, SinkError> {
    let config = match &files.ca_file {
        Some(path) => https::tls_from_file(path).map_err(SinkError::new)?,
        None => https::tls_from_roots(rustls_native_certs::load_native_certs().certs).map_err(SinkError::new)?,
    };
    let mut config = Arc::unwrap_or_clone(config);
    if let Some((certificate, key)) = &files.identity {
        let certified = pki_file::certified_key(certificate, key).map_err(SinkError::new)?;
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certified));
    }
    Ok(config)
}

/// Runs a sink's file operations on a blocking thread, one at a time, so that a hung disk holds only one thread.
struct FileAccess(Arc<Semaphore>);

impl FileAccess {
    async fn run<T: Send + 'static>(
        &self,
        operation: impl FnOnce() -> Result<T, SinkError> + Send + 'static,
    ) -> Result<T, SinkError> {
        let semaphore = Arc::clone(&self.0);
        let task = async move {
            let permit = semaphore.acquire_owned().await.map_err(std::io::Error::other)?;
            let thread = tokio::task::spawn_blocking(move || {
                let _permit = permit;
                operation()
            });
            thread.await.map_err(std::io::Error::other)
        };
        with_timeout("file access", task).await?
    }
}

async fn with_timeout<T>(step: &str, operation: impl Future<Output = std::io::Result<T>>) -> Result<T, SinkError> {
    match tokio::time::timeout(IO_TIMEOUT, operation).await {
        Ok(result) => result.map_err(|error| SinkError::new(format!("{step} failed: {error}"))),
        Err(_) => Err(SinkError::new(format!("{step} timed out after {} s", IO_TIMEOUT.as_secs()))),
    }
}
