//! The KMS v2 plugin. An API server calls it to encrypt the seed from which it derives the keys of its data in etcd.
//!
//! The API server polls `Status`, and generates a new seed when the key ID changes. The plugin answers from the result
//! of its own periodic check, so polling neither waits for Chancery nor adds audit records.

mod remote_key;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use chancery_client::Error;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use proto::kubernetes_kms as wire;
use proto::kubernetes_kms::key_management_service_server::{KeyManagementService, KeyManagementServiceServer};
use tokio::sync::watch;
use tonic::service::Routes;
use tonic::{Code, Request, Response, Status};

use self::remote_key::RemoteKey;
use crate::PluginError;
use crate::monitor::Monitor;
use crate::socket::Socket;

/// The time from a successful check of the key to the next check.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// The time from a failed check to the next one.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The settings of the KMS plugin.
#[derive(Clone, Debug)]
pub struct Config {
    /// The cluster and the plugin's credential.
    pub client: chancery_client::Config,
    /// The resource name of the key or alias: `namespaces/{ns}/keys/{key}` or `namespaces/{ns}/aliases/{alias}`.
    pub key: String,
    /// The socket that the API server connects to.
    pub socket: PathBuf,
    /// The address for health checks and metrics.
    pub health_listen: Option<SocketAddr>,
}

/// Runs the plugin until the future is dropped. If the cluster or the key is unusable, the plugin reports that and
/// keeps trying.
///
/// # Errors
/// Fails if no node address is configured, or if a listener cannot be bound.
pub async fn run(config: Config) -> Result<(), PluginError> {
    let Config { client, key, socket, health_listen } = config;
    if client.endpoints.is_empty() {
        return Err(PluginError::Setup("no node address is configured: set CHANCERY_ADDR or pass --addr".to_owned()));
    }
    let socket = Socket::bind(&socket)?;
    let key = RemoteKey::new(client, key);
    let metrics = Metrics::new();
    let plugin = Arc::new(Plugin { key, status: watch::Sender::new(None), metrics });
    let routes = Routes::new(KeyManagementServiceServer::from_arc(Arc::clone(&plugin)));
    tokio::select! {
        result = socket.serve(routes) => result,
        result = Arc::clone(&plugin.metrics.monitor).serve(health_listen) => result,
        () = Box::pin(plugin.check_periodically()) => Ok(()),
    }
}

#[derive(Debug)]
struct Plugin {
    key: RemoteKey,
    /// The response to `Status`. `None` until the first check has finished.
    status: watch::Sender<Option<wire::StatusResponse>>,
    metrics: Metrics,
}

#[derive(Debug)]
struct Metrics {
    monitor: Arc<Monitor>,
    key_version: Gauge,
    credential_expiry: Gauge,
}

impl Metrics {
    fn new() -> Self {
        let mut registry = Registry::with_prefix("chancery_kms_plugin");
        let key_version: Gauge = Gauge::default();
        let credential_expiry: Gauge = Gauge::default();
        registry.register("key_version", "The primary version at the last successful check", key_version.clone());
        let help = "When the plugin's enrolled key expires, or 0 unless that is within 30 days";
        registry.register("credential_expiry_timestamp_seconds", help, credential_expiry.clone());
        let monitor = Arc::new(Monitor::new(registry, "the key has not been checked yet"));
        Self { monitor, key_version, credential_expiry }
    }
}

impl Plugin {
    /// Checks the key and updates the status, forever.
    async fn check_periodically(&self) {
        loop {
            let checked = self.key.check().await;
            self.metrics.monitor.set_problem(checked.as_ref().err().map(ToString::to_string));
            let key_id = checked.as_ref().map(|encrypted| encrypted.key_id.as_str());
            self.status.send_modify(|status| *status = Some(next_status(status.take(), key_id)));
            if let Ok(encrypted) = &checked {
                self.metrics.key_version.set(i64::from(encrypted.version));
                self.report_credential_expiry().await;
                if let Err(error) = self.key.update_nodes().await {
                    tracing::warn!(%error, "cannot update the list of nodes");
                }
            }
            tokio::time::sleep(if checked.is_ok() { CHECK_INTERVAL } else { RETRY_INTERVAL }).await;
        }
    }

    async fn report_credential_expiry(&self) {
        let expiry = self.key.credential_expiry().await;
        let seconds = expiry.map_or(0, |time| i64::try_from(time.as_unix_seconds()).unwrap_or(i64::MAX));
        let is_new = self.metrics.credential_expiry.set(seconds) != seconds;
        if is_new && let Some(expiry) = expiry {
            tracing::warn!(%expiry, "the plugin's credential expires soon: an admin must run `chancery auth operator renew`");
        }
    }

    /// Counts a request and converts its error.
    fn record<T>(&self, method: &'static str, uid: &str, result: Result<T, Error>) -> Result<T, Status> {
        // Debug level, because the API server logs errors too, and retries for every object that it cannot read.
        tracing::debug!(method, uid, error = ?result.as_ref().err(), "handled a request");
        self.metrics.monitor.count(method, result.is_ok());
        result.map_err(|error| {
            let code = match &error {
                _ if error.is_outage() => Code::Unavailable,
                Error::Refused { code, .. } => *code,
                _ => Code::Internal,
            };
            Status::new(code, error.to_string())
        })
    }
}

impl KeyManagementService for Plugin {
    async fn status(&self, _request: Request<wire::StatusRequest>) -> Result<Response<wire::StatusResponse>, Status> {
        let mut receiver = self.status.subscribe();
        let status = receiver.wait_for(Option::is_some).await.ok().and_then(|status| status.clone());
        status.map(Response::new).ok_or_else(|| Status::unavailable("the plugin is stopping"))
    }

    async fn encrypt(&self, request: Request<wire::EncryptRequest>) -> Result<Response<wire::EncryptResponse>, Status> {
        let wire::EncryptRequest { plaintext, uid } = request.into_inner();
        let encrypted = self.record("Encrypt", &uid, self.key.encrypt(plaintext).await)?;
        // The key may have rotated since the last check. The API server discards the result unless `Status` agrees.
        self.status.send_modify(|status| {
            if let Some(status) = status.as_mut().filter(|status| !status.key_id.is_empty()) {
                status.key_id.clone_from(&encrypted.key_id);
            }
        });
        Ok(Response::new(wire::EncryptResponse { ciphertext: encrypted.ciphertext, key_id: encrypted.key_id }))
    }

    async fn decrypt(&self, request: Request<wire::DecryptRequest>) -> Result<Response<wire::DecryptResponse>, Status> {
        // The ciphertext names its key and version, so `key_id` is not needed.
        let wire::DecryptRequest { ciphertext, uid, key_id: _ } = request.into_inner();
        let plaintext = self.record("Decrypt", &uid, self.key.decrypt(ciphertext).await)?;
        Ok(Response::new(wire::DecryptResponse { plaintext }))
    }
}

/// Returns the status after a check that yielded a key ID or an error.
///
/// The API server keeps writing with its current seed while `Status` repeats that seed's key ID, even if the plugin is
/// unhealthy. That is right during an outage. After a refusal, the data might never be decrypted again, so the key ID
/// is withheld, and the API server stops writing within three minutes.
fn next_status(previous: Option<wire::StatusResponse>, checked: Result<&str, &Error>) -> wire::StatusResponse {
    let (healthz, key_id) = match checked {
        Ok(key_id) => ("ok".to_owned(), key_id.to_owned()),
        Err(error) if error.is_outage() => (error.to_string(), previous.unwrap_or_default().key_id),
        Err(error) => (error.to_string(), String::new()),
    };
    wire::StatusResponse { version: "v2".to_owned(), healthz, key_id }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_id_survives_an_outage_but_not_a_refusal() {
        let sealed = Error::AllSealed { nodes: 3 };
        let denied = Error::from_status(&Status::permission_denied("no"));
        let mut status = None;
        for (checked, key_id) in [
            (Err(&sealed), ""),
            (Ok("k/1"), "k/1"),
            (Err(&sealed), "k/1"),
            (Ok("k/2"), "k/2"),
            (Err(&denied), ""),
            (Err(&sealed), ""),
        ] {
            let next = next_status(status, checked);
            assert_eq!((next.healthz == "ok", next.key_id.as_str()), (checked.is_ok(), key_id));
            status = Some(next);
        }
    }

    #[test]
    fn reference_lists_every_metric() {
        crate::monitor::tests::assert_documented(&Metrics::new().monitor, "KMS plugin\n");
    }
}
