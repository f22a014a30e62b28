//! Probes each node continuously with a decryption and an SVID issuance.
//!
//! The probes use raw channels without retries, so that every error is attributed to the node that returned it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant};

use chancery_client::Error;
use chaos::check::svid_expiry::ExpiryCheck;
use crypto::sign::P256Signer;
use launcher::{now, wait_until};
use parking_lot::Mutex;
use proto::ca::v1 as ca;
use proto::kms::v1 as kms;
use proto::rpc::RpcChannel as _;
use tokio::task::JoinHandle;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use transport::tls::Identity;
use types::Time;

use crate::BoxError;
use crate::cluster::ClusterClients;

/// Interval between two calls of one probe.
const PROBE_INTERVAL: Duration = Duration::from_millis(25);
/// When a probe gives up on a node that hangs. It is generous so that a busy machine does not cause errors.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
const PLAINTEXT: &[u8] = b"attack at dawn";

/// The running probe tasks and their results.
pub(crate) struct Probes {
    results: Arc<Mutex<Vec<ProbeResult>>>,
    stop: Arc<AtomicBool>,
    /// An error of most nodes' clocks, in seconds, that SVIDs may show.
    majority_offset_secs: Arc<AtomicI64>,
    tasks: Vec<JoinHandle<()>>,
}

/// The result of one probe of one node.
#[derive(Clone, Debug)]
pub(crate) struct ProbeResult {
    pub(crate) node: usize,
    pub(crate) kind: ProbeKind,
    pub(crate) start: Instant,
    pub(crate) end: Instant,
    /// The error, or `None` if the probe succeeded.
    pub(crate) error: Option<String>,
    /// Whether the node returned an incorrect response. Unlike a refusal, this is a failure even during an outage.
    pub(crate) is_incorrect: bool,
}

/// The call that a probe makes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ProbeKind {
    Decrypt,
    Issue,
}

/// A period during which a node is not expected to serve.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outage {
    pub(crate) node: usize,
    pub(crate) from: Instant,
    pub(crate) until: Instant,
}

impl Probes {
    /// Enrolls an agent with one entry, encrypts a test value, and starts probing every node.
    pub(crate) async fn start(clients: &ClusterClients) -> Result<Self, BoxError> {
        let key = clients.all.keys().create(create_key_request("probed")).await?.name;
        let encrypt = kms::EncryptRequest { name: key, plaintext: PLAINTEXT.to_vec(), ..Default::default() };
        let ciphertext = clients.all.crypto().encrypt(encrypt).await?.ciphertext;
        let agent = enroll_agent(clients, "probe").await?;
        let entry = create_entry(clients, "probe").await?;
        let csr = chancery_client::certificate_request(&P256Signer::generate())?;
        let expiry_check = ExpiryCheck { issuer_expiry: earliest_authority_expiry(clients).await? };
        let majority_offset_secs = Arc::default();
        let mut probes =
            Self { results: Arc::default(), stop: Arc::default(), majority_offset_secs, tasks: Vec::new() };
        for node in 0..clients.per_node.len() {
            let decrypt = kms::DecryptRequest {
                parent: "namespaces/default".into(),
                ciphertext: ciphertext.clone(),
                ..Default::default()
            };
            let client = clients.raw_channel(&clients.cluster.operator, node)?;
            probes.spawn_probe(node, ProbeKind::Decrypt, move || {
                let client = client.clone();
                let request = with_timeout(decrypt.clone());
                async move {
                    let response = client.unary(request).await?.into_inner();
                    if response.plaintext == PLAINTEXT { Ok(()) } else { Err(Status::data_loss("wrong plaintext")) }
                }
            });
            let issue = ca::IssueX509SvidRequest { entry: entry.clone(), csr: csr.clone(), ..Default::default() };
            let client = clients.raw_channel(&agent, node)?;
            let agents = clients.raw_channel(&agent, node)?;
            let offset_secs = Arc::clone(&probes.majority_offset_secs);
            probes.spawn_probe(node, ProbeKind::Issue, move || {
                let offset_secs = Arc::clone(&offset_secs);
                let client = client.clone();
                let agents = agents.clone();
                let request = with_timeout(issue.clone());
                async move {
                    match client.unary(request).await {
                        Ok(response) => check_svid_expiry(response.get_ref(), expiry_check, &offset_secs),
                        Err(refusal) => Err(ack_bundle_if_required(agents, refusal).await),
                    }
                }
            });
        }
        let count = clients.per_node.len();
        let ready = wait_until("every node to decrypt and issue SVIDs", async || probes.all_succeeded(2 * count)).await;
        ready
            .map_err(|error| format!("{error}: {:?}", (0..count).map(|n| probes.last_error(n)).collect::<Vec<_>>()))?;
        probes.results.lock().clear();
        Ok(probes)
    }

    /// Also accepts SVIDs from clocks that are wrong by this much, because the cluster follows a majority of clocks.
    pub(crate) fn allow_clock_offset(&self, offset_secs: i64) {
        self.majority_offset_secs.store(offset_secs, Ordering::Relaxed);
    }

    /// Waits until `node` has passed both kinds of probe, started after `since`.
    pub(crate) async fn wait_serving(&self, node: usize, since: Instant) -> Result<(), BoxError> {
        self.wait_for_success(node, &[ProbeKind::Decrypt, ProbeKind::Issue], since).await
    }

    /// Waits until `node` has passed the given kinds of probe, started after `since`.
    pub(crate) async fn wait_for_success(
        &self,
        node: usize,
        kinds: &[ProbeKind],
        since: Instant,
    ) -> Result<(), BoxError> {
        wait_until("a successful probe", async || {
            let results = self.results.lock();
            kinds.iter().all(|kind| {
                let mut newest = results.iter().rev().filter(|result| result.node == node && result.kind == *kind);
                newest.next().is_some_and(|result| result.error.is_none() && result.start > since)
            })
        })
        .await
        .map_err(|error| format!("node {}: {error} {kinds:?}: {:?}", node + 1, self.last_error(node)).into())
    }

    /// Whether the newest probe of `node` failed with an error that contains `text`.
    pub(crate) fn is_refusing(&self, node: usize, text: &str) -> bool {
        let results = self.results.lock();
        let newest = results.iter().rev().find(|result| result.node == node);
        newest.and_then(|result| result.error.as_ref()).is_some_and(|error| error.contains(text))
    }

    /// Stops the probes and returns all results.
    pub(crate) async fn stop(mut self) -> Result<Vec<ProbeResult>, BoxError> {
        self.stop.store(true, Ordering::Relaxed);
        for task in self.tasks.drain(..) {
            task.await?;
        }
        Ok(std::mem::take(&mut *self.results.lock()))
    }

    fn spawn_probe<U>(&mut self, node: usize, kind: ProbeKind, probe: impl Fn() -> U + Send + 'static)
    where
        U: Future<Output = Result<(), Status>> + Send,
    {
        let results = Arc::clone(&self.results);
        let stop = Arc::clone(&self.stop);
        self.tasks.push(tokio::spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                let start = Instant::now();
                let response = tokio::time::timeout(PROBE_TIMEOUT, probe()).await;
                let (error, is_incorrect) = match response {
                    Ok(Ok(())) => (None, false),
                    Ok(Err(status)) => (Some(describe_status(&status)), status.code() == Code::DataLoss),
                    Err(_) => (Some("timed out".to_owned()), false),
                };
                results.lock().push(ProbeResult { node, kind, start, end: Instant::now(), error, is_incorrect });
                tokio::time::sleep(PROBE_INTERVAL).await;
            }
        }));
    }

    fn all_succeeded(&self, count: usize) -> bool {
        let results = self.results.lock();
        let succeeded: std::collections::BTreeSet<_> = results
            .iter()
            .filter(|result| result.error.is_none())
            .map(|result| (result.node, result.kind == ProbeKind::Issue))
            .collect();
        succeeded.len() == count
    }

    /// Returns the error of the newest failed probe of `node`.
    pub(crate) fn last_error(&self, node: usize) -> Option<String> {
        self.results.lock().iter().rev().find(|result| result.node == node && result.error.is_some())?.error.clone()
    }
}

/// Acknowledges the bundle named in a refusal, if any, and returns the refusal.
///
/// A node issues no more SVIDs to an agent until the agent acknowledges that it pushed the bundle to its workloads. The
/// probe agent has no workloads, so it acknowledges on demand.
async fn ack_bundle_if_required(agents: Channel, refusal: Status) -> Status {
    let required_sequence =
        refusal.message().split_once("push bundle ").and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
    if let Some(sequence) = required_sequence {
        let request_id = chancery_client::api::request_id();
        let ack_result =
            agents.unary(with_timeout(ca::AckBundleRequest { sequence, request_id, ..Default::default() })).await;
        // If the acknowledgment is lost, the next refusal triggers another one.
        drop(ack_result);
    }
    refusal
}

/// Checks the SVID's expiry time against the clock of this process, which is never skewed, or the majority's clocks.
fn check_svid_expiry(
    response: &ca::IssueX509SvidResponse,
    expiry_check: ExpiryCheck,
    majority_offset_secs: &AtomicI64,
) -> Result<(), Status> {
    let expiry = timestamp_to_time(response.expire_time.as_ref());
    let majority_time = Time(now().0.saturating_add_signed(majority_offset_secs.load(Ordering::Relaxed) * 1_000));
    expiry_check.check(expiry, majority_time).or_else(|_| expiry_check.check(expiry, now())).map_err(Status::data_loss)
}

/// Returns the earliest expiry time of any authority. No SVID may outlive its issuer.
async fn earliest_authority_expiry(clients: &ClusterClients) -> Result<Time, BoxError> {
    let authorities = clients.all.authorities().list(ca::ListAuthoritiesRequest {}).await?.authorities;
    let expiries = authorities.iter().map(|authority| timestamp_to_time(authority.expire_time.as_ref()));
    expiries.min().ok_or_else(|| "cluster has no authority".into())
}

/// Converts a timestamp to whole seconds. A missing one becomes the epoch.
pub(crate) fn timestamp_to_time(stamp: Option<&prost_types::Timestamp>) -> Time {
    let seconds = stamp.and_then(|stamp| u64::try_from(stamp.seconds).ok()).unwrap_or_default();
    Time(seconds.saturating_mul(1_000))
}

/// Returns the refusals that occurred outside any outage, and the total number of probes outside outages.
pub(crate) fn errors_outside_outages(results: &[ProbeResult], outages: &[Outage]) -> (Vec<ProbeResult>, usize) {
    let up = |result: &&ProbeResult| {
        !outages
            .iter()
            .any(|outage| outage.node == result.node && result.end >= outage.from && result.start <= outage.until)
    };
    let up: Vec<&ProbeResult> = results.iter().filter(up).collect();
    let errors = up
        .iter()
        .filter(|result| result.error.is_some() && !result.is_incorrect)
        .map(|result| (*result).clone())
        .collect();
    (errors, up.len())
}

fn create_key_request(id: &str) -> kms::CreateKeyRequest {
    kms::CreateKeyRequest { parent: "namespaces/default".into(), key_id: id.into(), ..Default::default() }
}

/// Enrolls an agent with the given name and returns its credentials.
pub(crate) async fn enroll_agent(clients: &ClusterClients, name: &str) -> Result<Identity, BoxError> {
    let token = launcher::create_join_token(&clients.all, Some(name)).await?;
    let agent = Identity::self_signed(&P256Signer::generate(), &format!("agents/{name}"), now())?;
    let redeem = ca::RedeemTokenRequest { token, ..Default::default() };
    clients.new_client_as(&agent, 0).await?.agents().redeem_token(redeem).await?;
    Ok(agent)
}

/// Creates an entry called `name` for the agent of the same name, and returns its resource name.
pub(crate) async fn create_entry(clients: &ClusterClients, name: &str) -> Result<String, BoxError> {
    let entry = ca::Entry {
        parent_agent: format!("agents/{name}"),
        path: format!("/ns/default/{name}"),
        selectors: vec!["unix:uid:0".into()],
        ..Default::default()
    };
    let create = ca::CreateEntryRequest {
        parent: "namespaces/default".into(),
        entry_id: name.into(),
        entry: Some(entry),
        ..Default::default()
    };
    Ok(clients.all.entries().create(create).await?.name)
}

fn with_timeout<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(PROBE_TIMEOUT);
    request
}

fn describe_status(status: &Status) -> String {
    let error = Error::from_status(status);
    error.reason().map_or_else(|| error.to_string(), |reason| format!("{} ({})", reason.as_str(), status.message()))
}
