//! The cluster client: node connections, key pinning, failover and retries.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::channel::mpsc;
use futures::future::BoxFuture;
use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use prost::Message;
use prost::bytes::Bytes;
use proto::cluster::v1::WhoAmIRequest;
use proto::rpc::{self, EncodedRequests, EncodedResponses, Rpc, ServerStreaming};
use rustls::sign::CertifiedKey;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Extensions, Request, Status};
use tonic_types::{ErrorDetails, StatusExt as _};
use transport::Address;
use transport::checksums::Checksummed;
use transport::headers::FAILOVER_HEADER;
use transport::status::ERROR_DOMAIN;
use transport::tls::{self, ConnectFailureKind, Connector, PinSet, PinnedServerVerifier};
use transport::trust::TrustDocument;
use types::{Reason, Refusal};

use crate::bootstrap::{self, FetchOutcome};
use crate::config::Config;
use crate::credentials::Credentials;
use crate::error::{Error, NodeFailure, NodeFailureKind};
use crate::freshness::{IndexToken, ObservedHeaders, ReadOptions};
use crate::hedge::{HedgePolicy, HedgedAttempts};
use crate::retry_policy::{RetryDecision, backoff, classify, most_informative, timed_out};
use crate::shared_backoff::{Failure, REPORT_DELAY_BACKOFFS, SharedBackoff, jitter};

/// How long to keep retrying when every endpoint refuses connections. Such an outage is not a failover, so waiting for
/// the call's full timeout would not help. A node that is slow to respond gets the full timeout.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum timeout of one attempt, regardless of how many nodes share the call's timeout.
const MIN_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// A node can wait 4.5 seconds before it reports that a change is committed but still pending. With a shorter attempt,
/// the caller would only learn that no node responded.
const MUTATION_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a call waits for the agent to replace an SVID that a node rejected.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a client that is using another site checks whether its own is back.
const RETURN_INTERVAL: Duration = Duration::from_secs(10);
/// The gRPC health check, and its encoded response `status: SERVING`.
const HEALTH_PATH: &str = "/grpc.health.v1.Health/Check";
const HEALTH_SERVING: &[u8] = &[0x08, 0x01];

/// A client for a Chancery cluster, created with [`Client::connect`]. Clones are cheap and share connections.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
    nodes: Arc<[Arc<NodeConnection>]>,
    preferred: Arc<AtomicUsize>,
    backoff: Arc<Mutex<SharedBackoff>>,
    read_options: ReadOptions,
    observed: Arc<ObservedHeaders>,
    timeout: Duration,
}

struct Shared {
    config: Config,
    pins: PinSet,
    tls: Arc<rustls::ClientConfig>,
    trust: Mutex<TrustDocument>,
    /// Serializes trust refreshes, because many calls fail at once when a node is replaced.
    refresh_lock: tokio::sync::Mutex<()>,
    /// When the client connected, or last checked whether its site is back.
    last_return_check: Mutex<Instant>,
    read_policy: HedgePolicy,
    mutation_policy: HedgePolicy,
    batch_policy: HedgePolicy,
}

/// Determines whether and when a call is also sent to another node if the first node is slow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Hedging {
    /// A read that any node can serve.
    Read,
    /// A read whose latency depends more on its size than on the node.
    Batch,
    /// A mutation. Its request ID ensures that a duplicate gets the same response.
    Mutation,
    /// A call that applies to the node that responds.
    Never,
    /// The opening of a stream, which is not hedged either.
    Stream,
}

struct NodeConnection {
    address: Address,
    connector: Connector,
    /// The channel, and the client certificate that was current when it was created.
    channel: Mutex<(Channel, Arc<CertifiedKey>)>,
}

/// State of one call across its retry rounds.
struct RetryState {
    started: Instant,
    deadline: Instant,
    round: u32,
    failures: Vec<NodeFailure>,
    refusal: Option<Error>,
    retry_after: Duration,
    any_reachable: bool,
    trust_refreshed: bool,
}

impl Client {
    /// Creates a client and pins the node keys in the trust document, fetching the document if it is not cached.
    ///
    /// No other request is sent to a server until its key appears in a document signed by the cluster key.
    ///
    /// # Errors
    /// Fails if there are no endpoints, or if no trust document can be loaded or fetched.
    pub fn connect(config: Config) -> ResponseFuture<'static, Self> {
        Box::pin(Self::new(config))
    }

    async fn new(mut config: Config) -> Result<Self, Error> {
        if config.endpoints.is_empty() {
            return Err(Error::Setup("no node address is configured: set CHANCERY_ADDR or pass --addr".to_owned()));
        }
        let cached = match &config.trust_cache {
            Some(cache) => cache.load(config.cluster_key_hash)?,
            None => None,
        };
        let document = match cached {
            Some(document) => document,
            None => fetch_trust_document(&config, None).await?,
        };
        if let Some(site) = &config.site {
            config.endpoints.sort_by_key(|address| !document.statement().is_in_site(address, site));
        }
        warn_if_site_is_unused(&config, &document);
        let pins = PinSet::new(document.pins());
        let tls = tls::client_config(&config.credentials, PinnedServerVerifier::new(pins.clone()))
            .map(Arc::new)
            .map_err(|error| Error::Setup(error.to_string()))?;
        let nodes = config
            .endpoints
            .iter()
            .map(|address| NodeConnection::new(address, &tls, &config))
            .collect::<Result<Vec<_>, Error>>()?;
        let timeout = config.timeout;
        let shared = Shared {
            config,
            pins,
            tls,
            trust: Mutex::new(document),
            refresh_lock: tokio::sync::Mutex::new(()),
            last_return_check: Mutex::new(Instant::now()),
            read_policy: HedgePolicy::for_reads(),
            mutation_policy: HedgePolicy::for_mutations(),
            batch_policy: HedgePolicy::for_batches(),
        };
        Ok(Self {
            timeout,
            shared: Arc::new(shared),
            nodes: nodes.into(),
            preferred: Arc::default(),
            backoff: Arc::default(),
            read_options: ReadOptions::default(),
            observed: Arc::default(),
        })
    }

    /// Returns the addresses that this client sends calls to.
    pub fn addresses(&self) -> impl Iterator<Item = &Address> {
        self.nodes.iter().map(|node| &node.address)
    }

    /// Returns a client that calls only `address`. Use it for node-specific operations such as unsealing. The address
    /// need not be a configured endpoint, but the node's key must be in the trust document.
    ///
    /// # Errors
    /// Fails if a channel cannot be created for the address.
    pub fn for_address(&self, address: &Address) -> Result<Self, Error> {
        self.for_addresses(std::slice::from_ref(address))
    }

    /// Like [`Client::for_address`], for several nodes in the order in which they are first tried. The result shares
    /// this client's connections.
    ///
    /// # Errors
    /// Fails if a channel cannot be created for an address.
    pub fn for_addresses(&self, addresses: &[Address]) -> Result<Self, Error> {
        let Shared { tls, config, .. } = &*self.shared;
        let nodes = addresses.iter().map(|address| match self.nodes.iter().find(|node| node.address == *address) {
            Some(node) => Ok(Arc::clone(node)),
            None => NodeConnection::new(address, tls, config),
        });
        Ok(self.with_nodes(nodes.collect::<Result<_, _>>()?))
    }

    /// Makes `address` the first node that this client and its clones try, if that node is ready and has applied
    /// everything that the current one has. Returns whether it did. Open streams stay where they are.
    pub fn prefer<'a>(&'a self, address: &'a Address) -> BoxFuture<'a, bool> {
        let ready_index = async move {
            let (index, node) = self.nodes.iter().enumerate().find(|(_, node)| node.address == *address)?;
            let channel = node.channel(&self.shared.config.credentials);
            let health = rpc::call_encoded(channel, HEALTH_PATH, Request::new(Bytes::new()));
            let health = timeout(MIN_ATTEMPT_TIMEOUT, health).await.ok()?.ok()?;
            (health.into_inner() == HEALTH_SERVING).then_some(())?;
            // A node that has just been cut off is ready until its lease expires.
            self.call(Hedging::Never, WhoAmIRequest {}).await.ok()?;
            // With an outdated trust document, the node may be one that was removed.
            (!self.is_trust_outdated()).then_some(())?;
            let candidate = self.with_nodes([Arc::clone(node)].into()).with_min_index(self.last_index()?);
            candidate.with_timeout(MIN_ATTEMPT_TIMEOUT).call(Hedging::Never, WhoAmIRequest {}).await.ok()?;
            Some(index)
        };
        Box::pin(async move { ready_index.await.map(|index| self.preferred.store(index, Ordering::Relaxed)).is_some() })
    }

    /// Returns a client that allows stale reads, which a node serves from its applied state without contacting the
    /// leader.
    ///
    /// Stale reads work without a quorum until the node's lease (its time-limited permission from the leader to serve)
    /// expires. [`Client::staleness`] reports how old the result may be.
    #[must_use]
    pub fn with_stale_reads(&self) -> Self {
        Self { read_options: ReadOptions { stale: true, ..self.read_options }, ..self.clone() }
    }

    /// Returns a client whose reads and key operations observe the change identified by `token`. A node that has not
    /// applied that change waits until it has.
    #[must_use]
    pub fn with_min_index(&self, token: IndexToken) -> Self {
        Self { read_options: ReadOptions { min_index: Some(token), ..self.read_options }, ..self.clone() }
    }

    /// Returns a client with a different call timeout, including retries. Use it for slow calls such as RSA key
    /// generation.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Returns the highest index token (position in the cluster's history) that this client or a clone has seen in a
    /// response to a read or a mutation.
    #[must_use]
    pub fn last_index(&self) -> Option<IndexToken> {
        self.observed.index()
    }

    /// Returns when this client's operator credential expires, if the last response warned that it expires within 30
    /// days.
    #[must_use]
    pub fn credential_expiry(&self) -> Option<types::Time> {
        self.observed.credential_expiry()
    }

    /// Returns an upper bound on how out of date the last stale read was. The read saw every change that had been
    /// acknowledged at least this long before the read.
    #[must_use]
    pub fn staleness(&self) -> Option<Duration> {
        self.observed.age()
    }

    /// Returns a random time by which to delay a call that many clients would make at once, such as the report of a
    /// change that they all received. It is zero unless the caller is an agent in a large fleet, and at most 32 seconds.
    #[must_use]
    pub fn report_delay(&self) -> Duration {
        self.observed.backoff().map_or(Duration::ZERO, |backoff| jitter(backoff * REPORT_DELAY_BACKOFFS))
    }

    fn with_nodes(&self, nodes: Arc<[Arc<NodeConnection>]>) -> Self {
        Self { nodes, preferred: Arc::default(), backoff: Arc::default(), ..self.clone() }
    }

    /// Returns the current trust document.
    #[must_use]
    pub fn trust_document(&self) -> TrustDocument {
        self.shared.trust.lock().clone()
    }

    /// Returns whether a response showed that the cluster's nodes or keys have changed since the current trust
    /// document. If so, call [`Client::refresh_trust`] to learn about new nodes.
    #[must_use]
    pub fn is_trust_outdated(&self) -> bool {
        self.observed.trust_sequence() > self.trust_document().statement().sequence
    }

    /// Fetches the trust document, pins its node keys and caches it.
    ///
    /// The client does this automatically when a node presents an unpinned key. Long-running clients should also call
    /// it periodically to stop trusting removed nodes.
    ///
    /// # Errors
    /// Fails if no node returns a valid document that is at least as new as the current one.
    pub fn refresh_trust(&self) -> ResponseFuture<'_, ()> {
        Box::pin(async move {
            let last_known = self.trust_document();
            let _guard = self.shared.refresh_lock.lock().await;
            if self.trust_document().statement().version() > last_known.statement().version() {
                return Ok(()); // Another task has just refreshed it.
            }
            let mut config = self.shared.config.clone();
            let added = self.addresses().filter(|address| !self.shared.config.endpoints.contains(address));
            config.endpoints.extend(added.cloned());
            // Start with the node in use, because a removed node could repeat the old document forever.
            let current = self.nodes.get(self.preferred.load(Ordering::Relaxed)).map(|node| &node.address);
            // A node with an unknown key comes even before that. After a promotion, it may be the only one left.
            let unknown: Vec<_> =
                self.nodes.iter().filter(|node| node.has_unknown_key()).map(|node| &node.address).collect();
            config.endpoints.sort_by_key(|address| (!unknown.contains(&address), Some(address) != current));
            let document = fetch_trust_document(&config, Some(&last_known)).await?;
            warn_if_site_is_unused(&config, &document);
            self.shared.pins.replace(document.pins());
            // Keys are checked only in the handshake, so an open connection could lead to a removed node.
            if last_known.pins().any(|old| document.pins().all(|new| new != old)) {
                self.nodes.iter().for_each(|node| node.reconnect());
            }
            *self.shared.trust.lock() = document;
            Ok(())
        })
    }

    /// Sends a unary call with failover. Tries each node in turn, starting with the last one that responded, and
    /// repeats with backoff until the timeout. Every attempt has the same request ID, so retries are idempotent.
    pub(crate) fn call<Q: Rpc>(&self, hedging: Hedging, request: Q) -> ResponseFuture<'_, Q::Response> {
        self.call_decoding(hedging, Q::PATH, request.into_encoded().into_inner(), rpc::decode)
    }

    /// Sends an encoded request to the unary RPC at `path`, for `chancery apply`. A mutation must have a request ID.
    #[doc(hidden)]
    pub fn call_bytes(&self, path: &'static str, is_mutation: bool, request: Vec<u8>) -> ResponseFuture<'_, Vec<u8>> {
        let hedging = if is_mutation { Hedging::Mutation } else { Hedging::Read };
        self.call_decoding(hedging, path, request.into(), |response| Ok(response.into()))
    }

    /// Like [`Client::call`], but adds checksums to the request, and retries if those of the response do not match.
    pub(crate) fn call_checksummed<Q>(&self, hedging: Hedging, mut request: Q) -> ResponseFuture<'_, Q::Response>
    where
        Q: Rpc<Response: Checksummed> + Checksummed,
    {
        request.add_checksums();
        let decode = |response| verify_response(rpc::decode(response)?);
        self.call_decoding(hedging, Q::PATH, request.into_encoded().into_inner(), decode)
    }

    /// Opens a response stream, with the same failover as [`Client::call`]. The timeout covers only opening the stream.
    /// The caller must reopen a stream that breaks later.
    pub(crate) fn open_stream<Q>(&self, request: Q) -> ResponseFuture<'_, ResponseStream<Q::Response>>
    where
        Q: Rpc<ServerStreaming>,
    {
        let opening = self.open_encoded(Q::PATH, request.into_encoded().into_inner(), false);
        Box::pin(async move {
            let (_, responses, address) = opening.await?;
            Ok(ResponseStream::new(responses, address))
        })
    }

    /// The only part of a unary call that is compiled for each response type. Keep it small.
    fn call_decoding<A: Send + 'static>(
        &self,
        hedging: Hedging,
        path: &'static str,
        request: Bytes,
        decode: fn(Bytes) -> Result<A, Status>,
    ) -> ResponseFuture<'_, A> {
        Box::pin(async move {
            let slot = ResponseSlot::new();
            let accept = |response| {
                slot.put(decode(response)?);
                Ok(())
            };
            self.call_encoded(hedging, path, request, &accept).await?;
            slot.take()
        })
    }

    /// Sends `request` until `accept` succeeds for a response. An error from `accept` counts as an error of that node.
    fn call_encoded<'a>(
        &'a self,
        hedging: Hedging,
        path: &'static str,
        request: Bytes,
        accept: &'a (dyn Fn(Bytes) -> Result<(), Status> + Sync),
    ) -> ResponseFuture<'a, ()> {
        Box::pin(async move {
            let attempt = |channel, headers, time_limit| {
                let mut request = Request::from_parts(headers, Extensions::new(), request.clone());
                request.set_timeout(time_limit);
                self.read_options.write_headers(request.metadata_mut());
                Box::pin(async move {
                    let (headers, response, _) = rpc::call_encoded(channel, path, request).await?.into_parts();
                    accept(response)?;
                    self.observed.record(&headers);
                    Ok(())
                }) as Attempt<'_>
            };
            self.run_with_retries(hedging, &attempt).await.map(drop)
        })
    }

    /// Opens a stream with the request `first`. If `has_more` is true, the returned sender takes further requests.
    ///
    /// Until a node accepts the call, each attempt sends only the first request. The others are held back, so that
    /// failing over to another node loses none of them.
    pub(crate) fn open_encoded(
        &self,
        path: &'static str,
        first: Bytes,
        has_more: bool,
    ) -> ResponseFuture<'_, (mpsc::Sender<Bytes>, EncodedResponses, Address)> {
        Box::pin(async move {
            let slot = &ResponseSlot::new();
            let attempt = |channel, headers, _| {
                let (mut sender, more) = mpsc::channel(1);
                if !has_more {
                    sender.close_channel();
                }
                let requests: EncodedRequests = Box::pin(stream::iter([first.clone()]).chain(more));
                let mut requests = Request::from_parts(headers, Extensions::new(), requests);
                self.read_options.write_headers(requests.metadata_mut());
                Box::pin(async move {
                    let (headers, responses, _) = rpc::open_encoded(channel, path, requests).await?.into_parts();
                    self.observed.record(&headers);
                    slot.put((sender, responses));
                    Ok(())
                }) as Attempt<'_>
            };
            let address = self.run_with_retries(Hedging::Stream, &attempt).await?.clone();
            slot.take().map(|(sender, responses)| (sender, responses, address))
        })
    }

    /// Returns the headers that carry the bearer token, if there is one. Send them only on a [`NodeConnection`], which
    /// pins the node's key.
    fn credential_headers(&self) -> Result<MetadataMap, Error> {
        let mut headers = MetadataMap::new();
        if let Some(token) = self.shared.config.credentials.token() {
            headers.insert("authorization", token.header()?);
        }
        Ok(headers)
    }

    /// Returns the address of the node that responded.
    async fn run_with_retries<'a>(&self, hedging: Hedging, attempt: &AttemptFn<'a>) -> Result<&Address, Error> {
        let headers = self.credential_headers()?;
        let mut retry = RetryState::new(self.timeout);
        let credentials = &self.shared.config.credentials;
        loop {
            let presented = credentials.certified_key();
            let result = match self.observed.backoff() {
                Some(backoff) => self.try_one_node(backoff, hedging, attempt, &headers, &mut retry).await,
                None => self.try_each_node(hedging, attempt, &headers, &mut retry).await,
            };
            match result {
                Ok(Some(address)) => {
                    self.return_to_site(address);
                    return Ok(address);
                }
                Ok(None) => {}
                // Nodes reject the SVIDs of a tainted authority before the agent has replaced them.
                Err(error) if error.reason() == Some(Reason::CredentialRejected) => {
                    let deadline = retry.deadline.min(Instant::now() + REPLACEMENT_TIMEOUT);
                    if !credentials.wait_for_replacement(&presented, deadline).await {
                        return Err(error);
                    }
                    retry.refusal = most_informative(retry.refusal.take(), Some(error));
                }
                Err(error) => return Err(error),
            }
            retry.wait_for_retry().await?;
        }
    }

    /// If the node at `current` is in another site, occasionally looks for one in the client's own. That happens in the
    /// background, so that no call waits for a site that is still down.
    fn return_to_site(&self, current: &Address) {
        if self.shared.config.site.is_none() || self.nodes.len() == 1 || self.is_in_own_site(current) {
            return;
        }
        let mut last_check = self.shared.last_return_check.lock();
        if last_check.elapsed() < RETURN_INTERVAL {
            return;
        }
        *last_check = Instant::now();
        let client = self.clone();
        tokio::spawn(async move {
            // The site may have come back with new nodes.
            if client.is_trust_outdated() && client.refresh_trust().await.is_err() {
                return;
            }
            for node in client.nodes.iter() {
                if client.is_in_own_site(&node.address) && client.prefer(&node.address).await {
                    tracing::info!(node = %node.address, "returning to a node in this client's site");
                    return;
                }
            }
        });
    }

    fn is_in_own_site(&self, address: &Address) -> bool {
        let site = self.shared.config.site.as_ref();
        site.is_some_and(|site| self.shared.trust.lock().statement().is_in_site(address, site))
    }

    /// Tries the preferred node, after any pause of the [`SharedBackoff`]. Returns `Ok(None)` if a retry may succeed.
    async fn try_one_node<'a>(
        &self,
        backoff: Duration,
        hedging: Hedging,
        attempt: &AttemptFn<'a>,
        headers: &MetadataMap,
        retry: &mut RetryState,
    ) -> Result<Option<&Address>, Error> {
        let resume_at = self.backoff.lock().resume_at.filter(|resume_at| *resume_at > Instant::now());
        // An attempt with little time left would only add to the load.
        let is_too_late = resume_at.unwrap_or_else(Instant::now) > retry.started + self.timeout / 2;
        if let Some(resume_at) = resume_at.filter(|_| !is_too_late) {
            sleep_until(resume_at).await;
        }
        let index = self.preferred.load(Ordering::Relaxed);
        let count = self.nodes.len();
        let node = self.nodes.get(index).ok_or_else(|| retry.take_error())?;
        if is_too_late {
            if retry.failures.is_empty() {
                retry.record_failure(node, NodeFailureKind::Other, "backing off after earlier failures".to_owned());
            }
            return Err(retry.take_error());
        }
        let started = Instant::now();
        let time_limit = attempt_timeout(retry.deadline, 1, hedging);
        let Err(decision) = self.attempt_on(node, attempt, headers.clone(), time_limit).await else {
            self.backoff.lock().record_success();
            return Ok(Some(&node.address));
        };
        let failure = Failure::of(&decision, hedging == Hedging::Stream);
        if self.backoff.lock().record_failure(failure, started, jitter(backoff)) {
            let _ = self.preferred.compare_exchange(index, (index + 1) % count, Ordering::Relaxed, Ordering::Relaxed);
        }
        // The nodes that were not tried may be reachable.
        retry.any_reachable = true;
        retry.failures.clear();
        let version = self.trust_document().statement().version();
        retry.record(self, node, decision).await?;
        // The new document may list this node's key. After a promotion, it may be the only node left.
        if self.trust_document().statement().version() > version {
            self.preferred.store(index, Ordering::Relaxed);
        }
        Ok(None)
    }

    async fn attempt_on<'a>(
        &self,
        node: &NodeConnection,
        attempt: &AttemptFn<'a>,
        headers: MetadataMap,
        time_limit: Duration,
    ) -> Result<(), RetryDecision> {
        let pending = attempt(node.channel(&self.shared.config.credentials), headers, time_limit);
        let result = timeout(time_limit, pending).await.map_err(|_| timed_out())?;
        result.map_err(|status| classify(&status, node.connector.last_failure()))
    }

    /// Tries each node once. Returns `Ok(None)` if all failed and another round may succeed.
    async fn try_each_node<'a>(
        &self,
        hedging: Hedging,
        attempt: &AttemptFn<'a>,
        headers: &MetadataMap,
        retry: &mut RetryState,
    ) -> Result<Option<&Address>, Error> {
        let count = self.nodes.len();
        let mut sealed_count = 0;
        let mut uninitialized = Vec::new();
        let mut final_error = None;
        let mut is_rate_limited = false;
        retry.failures.clear();
        let deadline = retry.deadline;
        let is_first_round = retry.round == 0;
        // A slow attempt may be waiting for a touch of the key, and another node would ask for a second one.
        let may_wait_for_user = self.shared.config.credentials.is_in_ssh_agent();
        let shares = if may_wait_for_user { 1 } else { count };
        let mut tried = Vec::new();
        let attempts = (0..count).filter_map(|_| {
            // Read it for each attempt, because another call may have found a working node while this one waited.
            let preferred = self.preferred.load(Ordering::Relaxed);
            let index = next_untried(preferred, count, &tried)?;
            tried.push(index);
            let node = self.nodes.get(index)?;
            let mut headers = headers.clone();
            if is_first_round && tried.len() < count {
                headers.insert(FAILOVER_HEADER, MetadataValue::from_static("1"));
            }
            Some(async move {
                let started = Instant::now();
                let time_limit = attempt_timeout(deadline, shares, hedging);
                let result = self.attempt_on(node, attempt, headers, time_limit).await;
                ((index, preferred, node), started.elapsed(), result)
            })
        });
        let policy = match hedging {
            Hedging::Read => Some(&self.shared.read_policy),
            Hedging::Batch => Some(&self.shared.batch_policy),
            Hedging::Mutation => Some(&self.shared.mutation_policy),
            Hedging::Never | Hedging::Stream => None,
        };
        let mut hedged = HedgedAttempts::new(attempts, policy.filter(|_| !may_wait_for_user));
        while let Some(((index, preferred, node), result)) = hedged.next().await {
            let decision = match result {
                Ok(()) => {
                    // A call that was already in flight must not undo a move to a better node.
                    if index != preferred {
                        self.preferred.store(index, Ordering::Relaxed);
                    }
                    return Ok(Some(&node.address));
                }
                Err(decision) => decision,
            };
            match &decision {
                RetryDecision::Sealed => sealed_count += 1,
                RetryDecision::NotInitialized(error) => uninitialized.push(error.duplicate()),
                RetryDecision::RateLimited { .. } => {
                    self.preferred.store(index, Ordering::Relaxed);
                    is_rate_limited = true;
                }
                // The node did not respond, so the next round must not start by waiting for it again.
                RetryDecision::Retry { refusal: None, .. } => {
                    let next = (index + 1) % count;
                    let _ = self.preferred.compare_exchange(index, next, Ordering::Relaxed, Ordering::Relaxed);
                }
                RetryDecision::Retry { .. } | RetryDecision::Fail(_) | RetryDecision::UntrustedKey => {}
            }
            match retry.record(self, node, decision).await {
                Ok(()) => {}
                // A hedged mutation may be refused because the copy sent to another node already took effect, so wait
                // for that node's response.
                Err(error) if hedging == Hedging::Mutation && hedged.has_in_flight() => {
                    final_error = final_error.or(Some(error));
                }
                Err(error) => return Err(final_error.unwrap_or(error)),
            }
            if (final_error.is_some() || is_rate_limited) && !hedged.has_in_flight() {
                break;
            }
        }
        if let Some(error) = final_error {
            return Err(error);
        }
        if sealed_count == count {
            return Err(Error::AllSealed { nodes: count });
        }
        match uninitialized.pop() {
            Some(error) if uninitialized.len() + 1 == count => Err(error),
            _ => Ok(None),
        }
    }
}

/// The future returned by the methods in [`crate::api`]. It is boxed because the body of an `async fn` would be
/// compiled again in every crate that awaits it.
pub type ResponseFuture<'a, A> = BoxFuture<'a, Result<A, Error>>;

/// One attempt on one node. Boxed so that failover and hedging are compiled once instead of for every RPC. The response
/// is stored in the call's [`ResponseSlot`].
type Attempt<'a> = BoxFuture<'a, Result<(), Status>>;
/// Starts an attempt, given the node's channel, the credential headers and the attempt's timeout.
type AttemptFn<'a> = dyn Fn(Channel, MetadataMap, Duration) -> Attempt<'a> + Send + Sync + 'a;

/// Holds the response of the successful attempt. There is only one, because hedging stops at the first response.
struct ResponseSlot<A>(Mutex<Option<A>>);

impl<A> ResponseSlot<A> {
    fn new() -> Self {
        Self(Mutex::new(None))
    }

    fn put(&self, response: A) {
        *self.0.lock() = Some(response);
    }

    fn take(&self) -> Result<A, Error> {
        let response = self.0.lock().take();
        response.ok_or_else(|| Error::Setup("the call finished without a response".to_owned()))
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.nodes.iter().map(|node| &node.address)).finish()
    }
}

impl NodeConnection {
    fn new(address: &Address, tls: &Arc<rustls::ClientConfig>, config: &Config) -> Result<Arc<Self>, Error> {
        let connector = Connector::new(address.clone(), Arc::clone(tls))
            .with_keep_alive(config.keep_alive)
            .with_source(config.source);
        let channel = tls::channel(connector.clone()).map_err(|error| Error::Setup(error.to_string()))?;
        let channel = Mutex::new((channel, config.credentials.certified_key()));
        Ok(Arc::new(Self { address: address.clone(), connector, channel }))
    }

    /// Returns the channel, replacing it if the client certificate was renewed. A connection is valid only as long as
    /// the certificate from its handshake. Calls in flight keep the old connection.
    fn channel(&self, credentials: &Credentials) -> Channel {
        let (channel, channel_cert) = &mut *self.channel.lock();
        let current_cert = credentials.certified_key();
        // Creating a channel fails only for an invalid address, and `new` has already accepted this address.
        if !Arc::ptr_eq(channel_cert, &current_cert)
            && let Ok(renewed) = tls::channel(self.connector.clone())
        {
            *channel = renewed;
            *channel_cert = current_cert;
        }
        channel.clone()
    }

    /// Returns whether the last connection attempt found a key that was not pinned.
    fn has_unknown_key(&self) -> bool {
        self.connector.last_failure().is_some_and(|failure| failure.kind == ConnectFailureKind::UntrustedKey)
    }

    /// Makes the next call use a new connection. Calls in flight keep the old one.
    fn reconnect(&self) {
        if let Ok(channel) = tls::channel(self.connector.clone()) {
            self.channel.lock().0 = channel;
        }
    }
}

impl RetryState {
    fn new(time_limit: Duration) -> Self {
        let started = Instant::now();
        Self {
            started,
            deadline: started + time_limit,
            round: 0,
            failures: Vec::new(),
            refusal: None,
            retry_after: Duration::ZERO,
            any_reachable: false,
            trust_refreshed: false,
        }
    }

    /// Records a failed attempt. Returns its error if no retry can succeed.
    async fn record(&mut self, client: &Client, node: &NodeConnection, decision: RetryDecision) -> Result<(), Error> {
        tracing::debug!(node = %node.address, ?decision, "attempt failed");
        self.any_reachable |=
            !matches!(decision, RetryDecision::Retry { kind: NodeFailureKind::Other, unreachable: true, .. });
        match decision {
            RetryDecision::Fail(error) => return Err(error),
            RetryDecision::Sealed => self.record_failure(node, NodeFailureKind::Sealed, "sealed".to_owned()),
            RetryDecision::NotInitialized(error) => {
                self.record_failure(node, NodeFailureKind::Other, error.to_string());
            }
            RetryDecision::UntrustedKey => {
                let message = "the node's key is not in the cluster's trust document".to_owned();
                self.record_failure(node, NodeFailureKind::Other, message);
                self.refresh_trust_once(client).await?;
            }
            RetryDecision::RateLimited { error, retry_after } => {
                self.refusal = most_informative(self.refusal.take(), Some(error));
                self.retry_after = self.retry_after.max(retry_after);
            }
            RetryDecision::Retry { kind, message, refusal, retry_after, .. } => {
                self.record_failure(node, kind, message);
                self.refusal = most_informative(self.refusal.take(), refusal);
                self.retry_after = self.retry_after.max(retry_after.unwrap_or_default());
            }
        }
        Ok(())
    }

    fn take_error(&mut self) -> Error {
        self.refusal.take().unwrap_or(Error::Unreachable { failures: std::mem::take(&mut self.failures) })
    }

    fn record_failure(&mut self, node: &NodeConnection, kind: NodeFailureKind, message: String) {
        self.failures.push(NodeFailure { address: node.address.clone(), kind, message });
    }

    async fn refresh_trust_once(&mut self, client: &Client) -> Result<(), Error> {
        if std::mem::replace(&mut self.trust_refreshed, true) {
            return Ok(());
        }
        client.refresh_trust().await
    }

    /// Sleeps before the next round, or returns the final error if no time is left.
    async fn wait_for_retry(&mut self) -> Result<(), Error> {
        let [jitter] = crypto::entropy::array::<1>();
        let delay = backoff(self.round, jitter).max(std::mem::take(&mut self.retry_after));
        let next_attempt = Instant::now() + delay;
        let all_unreachable = !self.any_reachable && next_attempt.duration_since(self.started) > UNREACHABLE_TIMEOUT;
        if next_attempt >= self.deadline || all_unreachable {
            return Err(self.take_error());
        }
        self.round += 1;
        sleep(delay).await;
        Ok(())
    }
}

/// Returns the first of `count` nodes that is not in `tried`, starting at `preferred` and wrapping around.
fn next_untried(preferred: usize, count: usize, tried: &[usize]) -> Option<usize> {
    (preferred..count).chain(0..preferred).find(|index| !tried.contains(index))
}

fn warn_if_site_is_unused(config: &Config, document: &TrustDocument) {
    if let Some(site) = &config.site
        && let Err(warning) = document.statement().check_site(site, &config.endpoints)
    {
        tracing::warn!("{warning}");
    }
}

/// Returns the timeout for one attempt: a share of the remaining time, so that one unresponsive node cannot use all of
/// it.
fn attempt_timeout(deadline: Instant, nodes: usize, hedging: Hedging) -> Duration {
    let remaining = deadline.saturating_duration_since(Instant::now());
    let share = remaining / u32::try_from(nodes).unwrap_or(u32::MAX).max(1);
    let needed =
        if hedging == Hedging::Mutation { MUTATION_ATTEMPT_TIMEOUT.min(remaining / 2) } else { Duration::ZERO };
    share.max(needed).max(MIN_ATTEMPT_TIMEOUT).min(remaining)
}

/// A stream of responses from one node.
#[derive(Debug)]
pub struct ResponseStream<A>(rpc::Streaming<A>, Address);

impl<A: Message + Default> ResponseStream<A> {
    pub(crate) fn new(responses: EncodedResponses, address: Address) -> Self {
        Self(rpc::Streaming::new(responses), address)
    }

    /// Returns the address of the node that sends the stream.
    #[must_use]
    pub const fn address(&self) -> &Address {
        &self.1
    }

    /// Returns the next response, or `None` if the node closed the stream normally.
    ///
    /// # Errors
    /// Fails if the node closes the stream with an error or the connection is lost.
    pub async fn next(&mut self) -> Result<Option<A>, Error> {
        self.0.message().await.map_err(|status| stream_error(&status))
    }
}

/// Verifies a response's checksums. A mismatch becomes a retryable status, so that the client tries another node.
fn verify_response<A: Checksummed>(response: A) -> Result<A, Status> {
    match response.verify_checksums() {
        Ok(()) => Ok(response),
        Err(Refusal { reason, message, .. }) => {
            let details = ErrorDetails::with_error_info(reason.as_str(), ERROR_DOMAIN, []);
            Err(Status::with_error_details(Code::Aborted, message, details))
        }
    }
}

fn stream_error(status: &Status) -> Error {
    match classify(status, None) {
        RetryDecision::Retry { refusal: None, message, .. } => Error::Interrupted(message),
        _ => Error::from_status(status),
    }
}

/// Fetches the trust document from any endpoint, retrying until the timeout, and caches it.
async fn fetch_trust_document(config: &Config, last_known: Option<&TrustDocument>) -> Result<TrustDocument, Error> {
    let mut retry = RetryState::new(config.timeout);
    loop {
        let time_limit = attempt_timeout(retry.deadline, config.endpoints.len(), Hedging::Read);
        match bootstrap::fetch_from_any(config, last_known, time_limit).await? {
            FetchOutcome::Document(document) => {
                if let Some(cache) = &config.trust_cache {
                    cache.store(&document, config.cluster_key_hash)?;
                }
                return Ok(*document);
            }
            FetchOutcome::Unavailable { failures, any_reachable } => {
                retry.failures = failures;
                retry.any_reachable |= any_reachable;
            }
        }
        retry.wait_for_retry().await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrupted_response_is_retried_on_another_node() {
        let mut response = proto::kms::v1::DecryptResponse { plaintext: b"as it was".to_vec(), ..Default::default() };
        response.add_checksums();
        assert!(verify_response(response.clone()).is_ok());
        response.plaintext.clear();
        let status = verify_response(response).expect_err("the response was corrupted");
        assert!(matches!(classify(&status, None), RetryDecision::Retry { .. }), "{status:?}");
    }

    #[test]
    fn call_follows_a_move_and_tries_each_node_once() {
        assert_eq!(next_untried(0, 4, &[0]), Some(1));
        assert_eq!(next_untried(2, 4, &[0]), Some(2), "node 1 may be in the same dead site as node 0");
        assert_eq!(next_untried(2, 4, &[0, 2, 3]), Some(1));
        assert_eq!(next_untried(2, 4, &[0, 2, 3, 1]), None);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_handshake_is_retried_until_the_timeout() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("binds");
        let address = Address::parse(&silent.local_addr().expect("is bound").to_string()).expect("is valid");
        let signer = crypto::sign::P256Signer::generate();
        let identity = transport::tls::Identity::self_signed(&signer, "test", types::Time(1_800_000_000_000));
        let config = Config::new(vec![address], identity.expect("signs"), types::SpkiHash([7; 32]));
        let start = Instant::now();
        let result = fetch_trust_document(&Config { timeout: Duration::from_secs(60), ..config }, None).await;
        assert!(matches!(result, Err(Error::Unreachable { .. })));
        assert!(start.elapsed() > Duration::from_secs(55), "gave up after {:?}", start.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn mutation_has_time_to_learn_that_it_is_pending() {
        for (hedging, remaining, expected) in
            [(Hedging::Read, 10, 2), (Hedging::Mutation, 10, 5), (Hedging::Mutation, 6, 3), (Hedging::Mutation, 30, 6)]
        {
            let deadline = Instant::now() + Duration::from_secs(remaining);
            assert_eq!(attempt_timeout(deadline, 5, hedging), Duration::from_secs(expected));
        }
    }

    #[test]
    fn lost_connection_interrupts_stream() {
        let error = stream_error(&Status::unavailable("connection reset"));
        assert!(matches!(error, Error::Interrupted(_)), "{error:?}");
    }
}
