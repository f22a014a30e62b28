//! Fetches the trust document from servers that are not yet trusted.
//!
//! Each fetch uses its own connection, which accepts any server key and carries only this request. The document is
//! accepted only if it is signed by the pinned cluster key and lists the key that the server presented. All other calls
//! use separate connections, pinned to the keys in the document.

use std::sync::Arc;
use std::time::Duration;

use proto::cluster::v1::GetTrustDocumentRequest;
use proto::rpc::RpcChannel as _;
use tokio::time::timeout;
use transport::Address;
use transport::tls::{self, Connector, DangerousRecordingVerifier};
use transport::trust::{TrustDocument, TrustError};
use types::SpkiHash;

use crate::config::Config;
use crate::credentials::Credentials;
use crate::error::{Error, NodeFailure, NodeFailureKind};
use crate::hedge::{HedgePolicy, HedgedAttempts};
use crate::retry_policy::{RetryDecision, classify, timed_out};

/// Result of trying every endpoint once.
pub(crate) enum FetchOutcome {
    /// A verified document that is not older than the last known one.
    Document(Box<TrustDocument>),
    /// No endpoint returned a document.
    Unavailable {
        /// The failure at each endpoint.
        failures: Vec<NodeFailure>,
        /// Whether any endpoint accepted a connection.
        any_reachable: bool,
    },
}

/// The reason that one server returned no usable document.
enum FetchError {
    /// The request failed or was refused.
    Request(RetryDecision),
    /// The document failed verification.
    Untrusted(TrustError),
    /// Local setup failed.
    Setup(Error),
}

/// Tries each endpoint until one returns a verified document that is not older than `last_known`.
///
/// # Errors
/// Fails if every endpoint is sealed, or if none returns a document and one refuses permanently. Also fails if the only
/// documents received were invalid, which indicates an attack or the wrong cluster rather than an outage.
pub(crate) async fn fetch_from_any(
    config: &Config,
    last_known: Option<&TrustDocument>,
    attempt_timeout: Duration,
) -> Result<FetchOutcome, Error> {
    let mut failures = Vec::new();
    let mut sealed_count = 0;
    let mut any_reachable = false;
    let mut trust_error = None;
    let mut refusal = None;
    // The request needs no credential, and with a key in ssh-agent each connection could ask its user for a touch.
    let anonymous = config.credentials.is_in_ssh_agent().then(Credentials::anonymous);
    let credentials = anonymous.as_ref().unwrap_or(&config.credentials);
    let attempts = config.endpoints.iter().map(|address| async move {
        let fetched = fetch(address, credentials, config, last_known, attempt_timeout).await;
        (address, Duration::ZERO, fetched)
    });
    let attempts: Vec<_> = attempts.collect();
    // A refresh is not hedged: it starts with a node that is known to respond, and a whole fleet may refresh at once.
    let policy = last_known.is_none().then(HedgePolicy::for_reads);
    let mut hedged = HedgedAttempts::new(attempts.into_iter(), policy.as_ref());
    while let Some((address, fetched)) = hedged.next().await {
        let (kind, message) = match fetched {
            Ok(document) => return Ok(FetchOutcome::Document(Box::new(document))),
            Err(FetchError::Setup(error)) => return Err(error),
            Err(FetchError::Untrusted(error)) => {
                any_reachable = true;
                let message = error.to_string();
                trust_error = Some(error);
                (NodeFailureKind::Other, message)
            }
            Err(FetchError::Request(RetryDecision::Retry { kind, message, unreachable, .. })) => {
                any_reachable |= !unreachable || kind == NodeFailureKind::TimedOut;
                (kind, message)
            }
            Err(FetchError::Request(RetryDecision::Sealed)) => {
                sealed_count += 1;
                any_reachable = true;
                (NodeFailureKind::Sealed, "sealed".to_owned())
            }
            Err(FetchError::Request(RetryDecision::UntrustedKey)) => {
                (NodeFailureKind::Other, "the node's key is not pinned".to_owned())
            }
            Err(FetchError::Request(
                RetryDecision::Fail(error)
                | RetryDecision::NotInitialized(error)
                | RetryDecision::RateLimited { error, .. },
            )) => {
                // The server is not authenticated. It may be a removed node, which must not hide the others.
                let message = error.to_string();
                refusal = refusal.or(Some(error));
                (NodeFailureKind::Other, message)
            }
        };
        failures.push(NodeFailure { address: address.clone(), kind, message });
    }
    match refusal.or_else(|| trust_error.map(Error::from)) {
        Some(error) => Err(error),
        None if sealed_count == config.endpoints.len() => Err(Error::AllSealed { nodes: sealed_count }),
        None => Ok(FetchOutcome::Unavailable { failures, any_reachable }),
    }
}

async fn fetch(
    address: &Address,
    credentials: &Credentials,
    config: &Config,
    last_known: Option<&TrustDocument>,
    attempt_timeout: Duration,
) -> Result<TrustDocument, FetchError> {
    let setup_error = |error: String| FetchError::Setup(Error::Setup(error));
    let pinned = config.cluster_key_hash;
    let recorder = DangerousRecordingVerifier::new();
    let tls =
        tls::client_config(credentials, Arc::clone(&recorder) as _).map_err(|error| setup_error(error.to_string()))?;
    let connector = Connector::new(address.clone(), Arc::new(tls)).with_source(config.source);
    let channel = tls::channel(connector.clone()).map_err(|error| setup_error(error.to_string()))?;
    let request = GetTrustDocumentRequest { cluster_key_hash: pinned.to_hex() };
    let response = match timeout(attempt_timeout, channel.unary(request)).await {
        Ok(Ok(response)) => response.into_inner(),
        Ok(Err(status)) => return Err(FetchError::Request(classify(&status, connector.last_failure()))),
        Err(_) => return Err(FetchError::Request(timed_out())),
    };
    verify_document(response, pinned, last_known, recorder.server_key()).map_err(FetchError::Untrusted)
}

fn verify_document(
    response: proto::cluster::v1::TrustDocument,
    pinned: SpkiHash,
    last_known: Option<&TrustDocument>,
    server_key: Option<SpkiHash>,
) -> Result<TrustDocument, TrustError> {
    let document = TrustDocument::verify(response, pinned)?;
    // A completed handshake always records the server's key. If there is none, use an all-zero hash, which fails this
    // check.
    document.check_server_listed(server_key.unwrap_or(SpkiHash([0; 32])))?;
    if let Some(last_known) = last_known {
        document.check_not_older_than(last_known)?;
    }
    Ok(document)
}
