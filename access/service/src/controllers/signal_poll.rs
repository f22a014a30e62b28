//! Fetches security events from an identity provider by polling (RFC 8936). Runs on the leader.
//!
//! An event is acknowledged in the poll after the one that delivered it, and only if every node enforces it. The
//! provider delivers all others again, also to a new leader.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use config::{PollConfig, PollCredentials};
use http::HeaderMap;
use kernel::controllers::leader_tick::next_leader_tick;
use kernel::node::Node;
use kernel::node::https_fetch::fetch_error;
use kernel::node::unsealed::UnsealedNode;
use kernel::pipeline::authn::Credentials;
use kernel::pipeline::context::RequestContext;
use kernel::pipeline::mutation;
use proto::access::v1::ReceiveSecurityEventRequest;
use reqwest::header::{ACCEPT, CONTENT_LANGUAGE, CONTENT_TYPE};
use reqwest::{Client, RequestBuilder, redirect};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use transport::{https, private_file};
use types::{FrontEnd, Reason};
use zeroize::Zeroizing;

use crate::limits::SECURITY_EVENT_BYTES_MAX;
use crate::metrics::{AccessMetrics, PollMetrics};
use crate::security_event::verify_event;

/// Number of events to ask for in one poll.
const EVENTS_MAX: usize = 100;
const RESPONSE_BYTES_MAX: usize = (EVENTS_MAX + 1) * SECURITY_EVENT_BYTES_MAX;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to leave a refused event unacknowledged, in case the identity provider's keys or settings are updated.
/// After that it is reported as an error, so that it does not hold up the stream.
const RETRY_PERIOD: Duration = Duration::from_secs(3_600);
/// The lifetime of an access token whose response states none, and the longest that is used.
const TOKEN_SECONDS_MAX: u64 = 600;

/// Polls one stream until the node is sealed or stopped.
pub(super) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>, config: PollConfig) {
    let metrics = node.local::<AccessMetrics>().signal_poll(config.provider.as_str());
    let mut poller = Poller {
        node: &node,
        unsealed: &unsealed,
        config: &config,
        metrics: &metrics,
        session: None,
        accepted: Vec::new(),
        errors: Map::new(),
        refused_since: BTreeMap::new(),
    };
    let mut delay = Duration::ZERO;
    let mut last_error = None;
    while next_leader_tick(&unsealed, delay).await {
        let Some(result) = unsealed.stop.run_until_cancelled(Box::pin(poller.poll())).await else { return };
        delay = if result == Ok(true) { Duration::ZERO } else { config.interval };
        let error = result.err().map(|reason| fetch_error(&reason));
        match &error {
            Some(reason) => {
                metrics.failures.inc();
                if error != last_error {
                    tracing::warn!(provider = %config.provider, reason, "failed to poll for security events");
                }
            }
            None => {
                metrics.last_success.set(i64::try_from(unsealed.now().as_unix_seconds()).unwrap_or(i64::MAX));
                if last_error.is_some() {
                    tracing::info!(provider = %config.provider, "polling for security events works again");
                }
            }
        }
        last_error = error;
    }
}

struct Poller<'a> {
    node: &'a Arc<Node>,
    unsealed: &'a UnsealedNode,
    config: &'a PollConfig,
    metrics: &'a PollMetrics,
    session: Option<Session>,
    /// The IDs to acknowledge in the next poll.
    accepted: Vec<String>,
    /// The errors to report in the next poll, by event ID.
    errors: Map<String, Value>,
    /// When each refused event of the last poll was first refused.
    refused_since: BTreeMap<String, Instant>,
}

/// An HTTP client and a bearer token. Both are created again when the token expires and after a failed request.
struct Session {
    client: Client,
    token: Zeroizing<String>,
    expires: Instant,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PollResponse {
    /// The tokens by event ID, in the order in which they were sent.
    #[serde(default)]
    sets: Map<String, Value>,
    #[serde(default)]
    more_available: bool,
}

#[derive(Deserialize)]
struct TokenResponse {
    access_token: String,
    expires_in: Option<u64>,
}

impl Poller<'_> {
    /// Acknowledges the previous events and applies new ones. Returns whether to poll again at once.
    async fn poll(&mut self) -> Result<bool, String> {
        let session = match self.session.take().filter(|session| Instant::now() < session.expires) {
            Some(session) => session,
            None => Session::open(self.config).await?,
        };
        let body =
            json!({ "maxEvents": EVENTS_MAX, "returnImmediately": true, "ack": self.accepted, "setErrs": self.errors });
        let request = session.client.post(self.config.url.clone()).bearer_auth(session.token.as_str());
        let request = request.header(CONTENT_TYPE, "application/json").header(CONTENT_LANGUAGE, "en");
        let response: PollResponse = send(request.body(body.to_string())).await?;
        self.session = Some(session);
        self.accepted.clear();
        self.errors.clear();
        self.refused_since.retain(|id, _| response.sets.contains_key(id));
        for (id, token) in &response.sets {
            self.receive(id, token.as_str().unwrap_or_default()).await?;
        }
        if !self.refused_since.is_empty() && self.accepted.is_empty() {
            return Err("the identity provider's events are refused: see the earlier warnings".to_owned());
        }
        Ok(response.more_available && !self.accepted.is_empty())
    }

    /// Applies one event. Fails if the cluster cannot apply events now.
    async fn receive(&mut self, id: &str, token: &str) -> Result<(), String> {
        let provider = &self.config.provider;
        let request = ReceiveSecurityEventRequest {
            identity_provider: format!("identityProviders/{provider}"),
            token: token.to_owned(),
            ..Default::default()
        };
        let context = RequestContext::new(Credentials::anonymous(FrontEnd::Http), &HeaderMap::new());
        let Err(refusal) = mutation::serve(self.node, context, request).await else {
            self.refused_since.remove(id);
            self.accepted.push(id.to_owned());
            return Ok(());
        };
        let code = match refusal.reason {
            Reason::CredentialRejected => "authentication_failed",
            Reason::InvalidArgument | Reason::LimitExceeded => "invalid_request",
            _ => return Err(format!("cannot apply an event: {}", refusal.message)),
        };
        if !self.refused_since.contains_key(id) {
            let reason = verify_event(&self.unsealed.state(), provider, token).err();
            let event = fetch_error(id);
            let reason = fetch_error(reason.as_ref().unwrap_or(&refusal.message));
            tracing::warn!(%provider, event, reason, "refused a polled security event");
            self.metrics.refused.inc();
        }
        let since = *self.refused_since.entry(id.to_owned()).or_insert_with(Instant::now);
        if refusal.reason == Reason::InvalidArgument || since.elapsed() >= RETRY_PERIOD {
            self.errors.insert(id.to_owned(), json!({ "err": code, "description": refusal.message }));
        }
        Ok(())
    }
}

impl Session {
    async fn open(config: &PollConfig) -> Result<Self, String> {
        let owned = config.clone();
        let files = tokio::task::spawn_blocking(move || read_files(&owned)).await;
        let (client, secret) = files.map_err(|error| error.to_string())??;
        let PollCredentials::Client { token_url, id, scope, .. } = &config.credentials else {
            return Ok(Self {
                client,
                token: secret,
                expires: Instant::now() + Duration::from_secs(TOKEN_SECONDS_MAX),
            });
        };
        let encode = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
        let scope = scope.as_deref().map(|scope| format!("&scope={}", encode(scope))).unwrap_or_default();
        let request = client.post(token_url.clone()).basic_auth(encode(id), Some(encode(&secret)));
        let request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let response = send::<TokenResponse>(request.body(format!("grant_type=client_credentials{scope}"))).await;
        let response = response.map_err(|reason| format!("token endpoint: {reason}"))?;
        let lifetime = Duration::from_secs(response.expires_in.unwrap_or(u64::MAX).min(TOKEN_SECONDS_MAX));
        Ok(Self { client, token: Zeroizing::new(response.access_token), expires: Instant::now() + lifetime / 2 })
    }
}

/// Returns a client that trusts the configured CAs, and the token or client secret. Blocks.
fn read_files(config: &PollConfig) -> Result<(Client, Zeroizing<String>), String> {
    let tls = match &config.ca_file {
        Some(file) => https::tls_from_file(file)?,
        None => {
            https::tls_from_roots(rustls_native_certs::load_native_certs().certs).map_err(|error| error.to_string())?
        }
    };
    let (secret_file, token_url) = match &config.credentials {
        PollCredentials::TokenFile(file) => (file, &config.url),
        PollCredentials::Client { secret_file, token_url, .. } => (secret_file, token_url),
    };
    let mut client = Client::builder()
        .tls_backend_preconfigured(Arc::unwrap_or_clone(tls))
        .redirect(redirect::Policy::none())
        .timeout(REQUEST_TIMEOUT)
        .user_agent(concat!("chancery/", env!("CARGO_PKG_VERSION")));
    // Plain HTTP is allowed only because it stays on this host, which it would not through a proxy.
    if config.url.scheme() == "http" || token_url.scheme() == "http" {
        client = client.no_proxy();
    }
    let secret = Zeroizing::new(private_file::read_secret(secret_file).map_err(|error| error.to_string())?);
    let secret = Zeroizing::new(String::from_utf8_lossy(&secret).trim().to_owned());
    Ok((client.build().map_err(request_error)?, secret))
}

/// Sends a request and parses the JSON response. Errors never quote the response, which may hold a token.
async fn send<T: DeserializeOwned>(request: RequestBuilder) -> Result<T, String> {
    let mut response = request.header(ACCEPT, "application/json").send().await.map_err(request_error)?;
    if !response.status().is_success() {
        return Err(format!("the server returned HTTP status {}", response.status()));
    }
    let mut body = Zeroizing::new(Vec::new());
    while let Some(chunk) = response.chunk().await.map_err(request_error)? {
        body.extend_from_slice(&chunk);
        if body.len() > RESPONSE_BYTES_MAX {
            return Err(format!("the response is larger than {RESPONSE_BYTES_MAX} bytes"));
        }
    }
    serde_json::from_slice(&body).map_err(|_| "the response is not the expected JSON: check the URL".to_owned())
}

fn request_error(error: reqwest::Error) -> String {
    let error = error.without_url();
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}
