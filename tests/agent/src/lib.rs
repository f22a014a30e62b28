//! An in-process fake cluster with a real CA, real certificates, and entries that tests can change.
//!
//! There is no network: `agent::serve` uses it in place of the gRPC upstream. The agent's integration tests in this
//! crate and the interoperability tests share it.
#![allow(
    missing_docs,
    clippy::new_without_default,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "test fixtures fail by panicking"
)]

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime};

use access::mesh::MeshChange;
use agent::ServeConfig;
use agent::upstream::{
    BundleProgress, IssuedCertificate, IssuedJwt, MeshStream, MeshUpdate, ProfileCall, ProfileStatus, Registration,
    Snapshot, SnapshotStream, TrafficReceipt, TrafficRecord, TrafficReport, Trust, TrustPolicy, Upstream,
    UpstreamError, Workload,
};
use ca::{
    Authority, Bundle, DnsName, Entry, EntrySpec, Identity, Issuer, NamespaceGrant, Parent, Pattern, RequestedKey,
    Revocation, Selector, Serial, Step, SvidSigningRequest, Template,
};
use crypto::sign::P256Signer;
use futures::StreamExt;
use launcher::WAIT_TIMEOUT;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use types::{MeshMode, Millis, Moment, NamespaceName, NodeId, Posture, Revision, SpiffeId, Time, TrustDomain};

/// Stands for the root of every profile. The agent passes it on without parsing it.
pub const PROFILE_ROOT: &[u8] = b"root";

pub fn now() -> Time {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("system clock should be after 1970");
    Time(since.as_millis() as u64)
}

/// Mutable state of the fake cluster.
struct ClusterState {
    entries: Vec<(Arc<str>, Entry)>,
    /// Each authority with its X.509 signing key and its JWT signing key.
    authorities: Vec<(Authority, P256Signer, P256Signer)>,
    external: Option<Bundle>,
    sequence: u64,
    acknowledged: Vec<u64>,
    /// Bundle sequence numbers that the agent acknowledged while it still had SVIDs to replace.
    replacing: Vec<u64>,
    issued: Vec<String>,
    forced_error: Option<UpstreamError>,
    /// If true, certificates are issued for a different key than the one in the CSR.
    use_wrong_key: bool,
    trust_policy: Arc<TrustPolicy>,
    /// Every mesh change so far. A new stream starts by replaying them.
    mesh_changes: Vec<MeshChange>,
    traffic: Vec<(TrafficRecord, u64)>,
    postures: Vec<Posture>,
    /// The certificates from profiles, each with whether it is revoked.
    certificates: Vec<(Vec<u8>, bool)>,
}

/// The fake cluster. Clones share the same state.
#[derive(Clone)]
pub struct Cluster {
    trust_domain: TrustDomain,
    state: Arc<Mutex<ClusterState>>,
    changed: Arc<watch::Sender<u64>>,
    /// Overrides the reported SVID lifetime. It can be shorter than the real minimum, so that tests can observe
    /// renewal.
    ttl: Option<Millis>,
    /// How many days the cluster's clock is ahead of this host's.
    days_ahead: Arc<AtomicI64>,
}

impl Cluster {
    pub fn new() -> Self {
        Self::with_ttl(None)
    }

    pub fn with_ttl(ttl: Option<Millis>) -> Self {
        let cluster = Self {
            trust_domain: TrustDomain::parse("test.chancery").expect("invalid trust domain"),
            state: Arc::new(Mutex::new(ClusterState {
                entries: Vec::new(),
                authorities: Vec::new(),
                external: None,
                sequence: 0,
                acknowledged: Vec::new(),
                replacing: Vec::new(),
                issued: Vec::new(),
                forced_error: None,
                use_wrong_key: false,
                trust_policy: Arc::default(),
                mesh_changes: Vec::new(),
                traffic: Vec::new(),
                postures: Vec::new(),
                certificates: Vec::new(),
            })),
            changed: Arc::new(watch::channel(0).0),
            ttl,
            days_ahead: Arc::default(),
        };
        cluster.new_authority();
        cluster
    }

    pub fn change<T>(&self, change: impl FnOnce(&mut ClusterStateMut<'_>) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut ClusterStateMut { state: &mut state });
        drop(state);
        self.changed.send_modify(|version| *version += 1);
        result
    }

    pub fn now(&self) -> Time {
        Time(now().0.saturating_add_signed(self.days_ahead.load(Ordering::Relaxed) * 86_400_000))
    }

    /// Sets the cluster's clock, and adds an authority that is valid then. Only the fake node sends the time to an agent.
    pub fn set_days_ahead(&self, days: i64) {
        self.days_ahead.store(days, Ordering::Relaxed);
        self.new_authority();
    }

    /// Adds a new authority that signs from now on. The old authorities stay in the bundle.
    pub fn new_authority(&self) {
        let signer = P256Signer::generate();
        let jwt_signer = P256Signer::generate();
        let serial = Serial::from_random(crypto::entropy::array());
        let linted = ca::generate_authority(NodeId(1), &self.trust_domain, &signer, serial, self.now())
            .expect("failed to generate authority");
        let mut authority = Authority::generated(
            NodeId(1),
            linted.into_der(),
            jwt_signer.public_point(),
            &self.trust_domain,
            self.now(),
        )
        .expect("lints");
        self.change(|cluster| {
            cluster.state.sequence += 1;
            authority.advance(Step::Publish, Moment::start(self.now()), cluster.state.sequence).expect("published");
            authority.advance(Step::Activate, Moment::start(self.now()), cluster.state.sequence).expect("active");
            cluster.state.authorities.push((authority, signer, jwt_signer));
        });
    }

    /// Replaces the external authorities.
    pub fn set_external(&self, external: Option<Bundle>) {
        self.change(|cluster| {
            cluster.state.sequence += 1;
            cluster.state.external = external;
        });
    }

    pub fn external(&self) -> Option<Bundle> {
        self.state.lock().external.clone()
    }

    /// Marks the oldest authority as tainted, as if its key were compromised.
    pub fn taint_oldest(&self) {
        self.change(|cluster| {
            cluster.state.sequence += 1;
            let sequence = cluster.state.sequence;
            let (oldest, _, _) = cluster.state.authorities.first_mut().expect("cluster should have an authority");
            oldest.advance(Step::Taint, Moment::start(self.now()), sequence).expect("tainted");
        });
    }

    /// Removes all authorities except the newest from the bundle.
    pub fn drop_old_authorities(&self) {
        self.change(|cluster| {
            cluster.state.sequence += 1;
            let newest = cluster.state.authorities.len() - 1;
            cluster.state.authorities.drain(..newest);
        });
    }

    /// Creates or replaces an entry. `name` determines its SPIFFE ID path, and `created` its position in creation
    /// order.
    pub fn register(&self, name: &str, selectors: &[Selector], created: u64, hint: &str) {
        self.register_with(name, selectors, created, hint, &[]);
    }

    /// Creates a templated entry, for example with selector path `/srv/{service}/run` and SPIFFE ID path
    /// `/ns/default/{service}`.
    pub fn register_template(&self, name: &str, path: &str, selector: &str) {
        let spec = EntrySpec::parse(&self.trust_domain, path, Parent::AnyAgent, &[selector.to_owned()], &[]);
        self.put(name, spec.expect("invalid entry template"), 1);
    }

    pub fn register_with(&self, name: &str, selectors: &[Selector], created: u64, hint: &str, dns_names: &[&str]) {
        let selectors = selectors.iter().cloned().map(Pattern::from);
        let spec = EntrySpec::new(&self.id(name), Parent::AnyAgent, selectors);
        let dns_names = dns_names.iter().map(|name| Template::parse(name).expect("invalid DNS name")).collect();
        let spec = EntrySpec { dns_names, hint: hint.to_owned(), ..spec };
        self.put(name, spec, created);
    }

    /// Creates an entry that federates with the trust domain `other`.
    pub fn register_federated(&self, name: &str, selector: Selector, other: &TrustDomain) {
        let spec = EntrySpec::new(&self.id(name), Parent::AnyAgent, [Pattern::from(selector)]);
        self.put(name, EntrySpec { federates_with: [other.clone()].into(), ..spec }, 1);
    }

    /// Creates an entry whose processes may ask about traffic.
    pub fn register_mesh(&self, name: &str, selector: Selector, mode: MeshMode) {
        let spec = EntrySpec::new(&self.id(name), Parent::AnyAgent, [Pattern::from(selector)]);
        self.put(name, EntrySpec { mesh: Some(mode), ..spec }, 1);
    }

    /// Sends changes to the agents that have the mesh enabled.
    pub fn change_mesh(&self, changes: impl IntoIterator<Item = MeshChange>) {
        self.change(|cluster| cluster.state.mesh_changes.extend(changes));
    }

    /// Returns the reported decisions with their counts.
    pub fn traffic(&self) -> Vec<(TrafficRecord, u64)> {
        self.state.lock().traffic.clone()
    }

    /// Returns the reported postures, oldest first.
    pub fn postures(&self) -> Vec<Posture> {
        self.state.lock().postures.clone()
    }

    fn put(&self, name: &str, spec: EntrySpec, created: u64) {
        let namespace = NamespaceName::parse("default").expect("invalid namespace name");
        let suffixes = suffixes();
        let grant = NamespaceGrant {
            trust_domain: &self.trust_domain,
            namespace: &namespace,
            path_prefixes: &[],
            dns_suffixes: &suffixes,
        };
        let entry = Entry::new(spec, grant, Moment::start(Time(created)), Revision(1)).expect("invalid entry");
        let name = entry_name(name);
        self.change(|cluster| {
            cluster.state.entries.retain(|(existing, _)| *existing != name);
            cluster.state.entries.push((name, entry));
        });
    }

    pub fn delete(&self, name: &str) {
        self.change(|cluster| cluster.state.entries.retain(|(existing, _)| *existing != entry_name(name)));
    }

    pub fn refuse(&self, error: Option<UpstreamError>) {
        self.change(|cluster| cluster.state.forced_error = error);
    }

    /// Replaces the trust policy with one revocation in `namespace` that the agent could not parse.
    pub fn set_unparsed_revocation(&self, namespace: &str) {
        let unparsed_revocations = vec![NamespaceName::parse(namespace).ok()];
        let trust_policy = TrustPolicy { unparsed_revocations, ..TrustPolicy::default() };
        self.change(|cluster| cluster.state.trust_policy = Arc::new(trust_policy));
    }

    /// Replaces the revocations and the federated bundles.
    pub fn set_trust_policy(
        &self,
        revocations: impl IntoIterator<Item = Revocation>,
        foreign: impl IntoIterator<Item = Bundle>,
    ) {
        let foreign = foreign.into_iter().map(|bundle| (bundle.trust_domain.clone(), bundle)).collect();
        let trust_policy = TrustPolicy {
            revocations: revocations.into_iter().collect(),
            federated: foreign,
            ..TrustPolicy::default()
        };
        self.change(|cluster| cluster.state.trust_policy = Arc::new(trust_policy));
    }

    /// Returns the certificates that were issued from profiles.
    pub fn certificates(&self) -> Vec<Vec<u8>> {
        self.state.lock().certificates.iter().map(|(der, _)| der.clone()).collect()
    }

    pub fn revoke_certificates(&self) {
        self.state.lock().certificates.iter_mut().for_each(|(_, is_revoked)| *is_revoked = true);
    }

    /// Only the workload `api` may use a profile, and only `db`.
    fn authorize(&self, call: ProfileCall<'_>) -> Result<(), UpstreamError> {
        let chain: Vec<_> = call.svid_chain.iter().map(|der| der.as_slice().into()).collect();
        let caller = ca::verify_peer(&chain, &ca::Bundles::new([self.bundle()]), self.now()).ok();
        let is_allowed = caller == Some(self.id("api")) && call.profile == "namespaces/default/certificateProfiles/db";
        if is_allowed { Ok(()) } else { Err(UpstreamError::Refused("permission denied".to_owned())) }
    }

    pub fn swap_keys(&self) {
        self.change(|cluster| cluster.state.use_wrong_key = true);
    }

    /// Sends the unchanged state to watchers again.
    pub fn repeat(&self) {
        self.change(|_| ());
    }

    pub fn id(&self, name: &str) -> SpiffeId {
        self.trust_domain.workload(&format!("/ns/default/{name}")).expect("invalid SPIFFE ID")
    }

    pub fn sequence(&self) -> u64 {
        self.state.lock().sequence
    }

    pub fn acknowledged(&self) -> Vec<u64> {
        self.state.lock().acknowledged.clone()
    }

    pub fn replacing(&self) -> Vec<u64> {
        self.state.lock().replacing.clone()
    }

    pub fn issued(&self) -> Vec<String> {
        self.state.lock().issued.clone()
    }

    pub fn bundle(&self) -> Bundle {
        let state = self.state.lock();
        Bundle::from_authorities(self.trust_domain.clone(), state.sequence, state.authorities.iter().map(|(a, _, _)| a))
    }

    /// Subscribes to state changes. The agent tests' fake node uses this to serve the same state over gRPC.
    pub fn changes(&self) -> watch::Receiver<u64> {
        let mut changes = self.changed.subscribe();
        changes.mark_changed();
        changes
    }

    pub fn entries(&self) -> Vec<(Arc<str>, Entry)> {
        self.state.lock().entries.clone()
    }

    pub fn trust_domain(&self) -> TrustDomain {
        self.trust_domain.clone()
    }

    fn snapshot(&self) -> Snapshot {
        let bundle = self.bundle();
        let state = self.state.lock();
        let authorities = state.authorities.iter().map(|(authority, _, _)| authority);
        let tainted = authorities.filter(|authority| authority.state == ca::AuthorityState::Tainted);
        let tainted = Bundle::from_authorities(self.trust_domain.clone(), state.sequence, tainted);
        let registrations = state.entries.iter().map(|(name, entry)| Arc::new(registration(name, entry))).collect();
        let trust = state.external.iter().cloned().fold(Trust::new(bundle, tainted), Trust::with_external);
        Snapshot::new(registrations, Arc::new(trust)).with_trust_policy(Arc::clone(&state.trust_policy))
    }

    fn sign(&self, workload: &Workload, csr: &[u8]) -> Result<IssuedCertificate, UpstreamError> {
        let mut state = self.state.lock();
        state.issued.push(workload.entry.to_string());
        if let Some(error) = &state.forced_error {
            return Err(error.clone());
        }
        let to_error = |error: &dyn std::fmt::Display| UpstreamError::Refused(error.to_string());
        let identity = state.identity(workload)?;
        let mut key = RequestedKey::from_csr(csr).map_err(|error| to_error(&error))?;
        if state.use_wrong_key {
            let other = ca::certificate_request(&P256Signer::generate()).expect("failed to create CSR");
            key = RequestedKey::from_csr(&other).expect("invalid CSR");
        }
        let (authority, signer, _) = state.authorities.last().expect("cluster should have an authority");
        let issuer = Issuer::new(authority, signer, self.now()).map_err(|error| to_error(&error))?;
        let namespace = NamespaceName::parse("default").expect("invalid namespace name");
        let suffixes = suffixes();
        let grant = NamespaceGrant {
            trust_domain: &self.trust_domain,
            namespace: &namespace,
            path_prefixes: &[],
            dns_suffixes: &suffixes,
        };
        let serial = Serial::from_random(crypto::entropy::array());
        let signing_request =
            SvidSigningRequest { identity: &identity, agent: None, grant, key: &key, serial, now: self.now() };
        let issued = issuer.issue_svid(&signing_request).map_err(|error| to_error(&error))?;
        // Only the reported expiry is shortened, because the CA does not sign lifetimes under a minute.
        let expires = self.ttl.map_or(issued.not_after, |ttl| self.now().after(ttl));
        Ok(IssuedCertificate { chain: vec![issued.certificate.into_der()], expires })
    }
}

impl Cluster {
    fn sign_token(&self, workload: &Workload, audience: &[String]) -> Result<IssuedJwt, UpstreamError> {
        let mut state = self.state.lock();
        state.issued.push(format!("{} for {}", workload.entry, audience.join(" ")));
        if let Some(error) = &state.forced_error {
            return Err(error.clone());
        }
        let to_error = |error: &dyn std::fmt::Display| UpstreamError::Refused(error.to_string());
        let identity = state.identity(workload)?;
        let (authority, _, signer) = state.authorities.last().expect("cluster should have an authority");
        let namespace = NamespaceName::parse("default").expect("invalid namespace name");
        let grant = NamespaceGrant {
            trust_domain: &self.trust_domain,
            namespace: &namespace,
            path_prefixes: &[],
            dns_suffixes: &[],
        };
        let serial = Serial::from_random(crypto::entropy::array());
        let signing_request = ca::JwtSigningRequest {
            identity: &identity,
            agent: None,
            grant,
            audience,
            issuer: None,
            serial,
            now: self.now(),
        };
        let issued = ca::jwt::issue(authority, signer, &signing_request).map_err(|error| to_error(&error))?;
        let expires = self.ttl.map_or(issued.expires, |ttl| self.now().after(ttl));
        Ok(IssuedJwt { token: issued.token, expires })
    }
}

pub struct ClusterStateMut<'a> {
    state: &'a mut ClusterState,
}

fn suffixes() -> Vec<DnsName> {
    vec![DnsName::parse("test.example").expect("invalid DNS name")]
}

fn entry_name(name: &str) -> Arc<str> {
    format!("namespaces/default/entries/{name}").into()
}

fn registration(name: &Arc<str>, entry: &Entry) -> Registration {
    Registration { name: Arc::clone(name), created: entry.created().wall, spec: entry.spec().clone() }
}

impl ClusterState {
    fn identity(&self, workload: &Workload) -> Result<Identity, UpstreamError> {
        let to_error = |reason: String| UpstreamError::Refused(reason);
        let matching = self.entries.iter().find(|(name, _)| *name == workload.entry);
        let (_, entry) = matching.ok_or_else(|| to_error(format!("entry `{}` was not found", workload.entry)))?;
        entry.identity(&workload.values).map_err(|refusal| to_error(refusal.message))
    }
}

impl Upstream for Cluster {
    async fn watch(&self) -> Result<SnapshotStream, UpstreamError> {
        let cluster = self.clone();
        let changes = self.changes();
        Ok(futures::stream::unfold((cluster, changes), |(cluster, mut changes)| async move {
            changes.changed().await.ok()?;
            let refusal = cluster.state.lock().forced_error.clone().filter(|e| matches!(e, UpstreamError::Refused(_)));
            Some((refusal.map_or_else(|| Ok(cluster.snapshot()), Err), (cluster, changes)))
        })
        .boxed())
    }

    async fn issue_x509(&self, workload: &Workload, csr: Vec<u8>) -> Result<IssuedCertificate, UpstreamError> {
        self.sign(workload, &csr)
    }

    async fn check_profile(
        &self,
        call: ProfileCall<'_>,
        serial: Option<Serial>,
    ) -> Result<ProfileStatus, UpstreamError> {
        self.authorize(call)?;
        let state = self.state.lock();
        let is_revoked =
            state.certificates.iter().any(|(der, revoked)| *revoked && Serial::from_certificate(der) == serial);
        Ok(ProfileStatus { revision: [0; 32], roots: vec![PROFILE_ROOT.to_vec()], names_caller: true, is_revoked })
    }

    async fn issue_certificate(
        &self,
        call: ProfileCall<'_>,
        _: &[DnsName],
        csr: Vec<u8>,
    ) -> Result<IssuedCertificate, UpstreamError> {
        self.authorize(call)?;
        let key = RequestedKey::from_csr(&csr).expect("invalid CSR");
        let point: &[u8; 65] = key.spki_der().last_chunk().expect("a P-256 key");
        let expires = self.now().after(Millis::from_days(90));
        let der = ca::certificate_for_key(point, &P256Signer::generate(), "api", self.now(), expires).expect("signs");
        self.state.lock().certificates.push((der.clone(), false));
        Ok(IssuedCertificate { chain: vec![der], expires })
    }

    async fn issue_jwt(&self, workload: &Workload, audience: &[String]) -> Result<IssuedJwt, UpstreamError> {
        self.sign_token(workload, audience)
    }

    async fn acknowledge(&self, ack: BundleProgress) -> Result<(), UpstreamError> {
        let mut state = self.state.lock();
        if ack.replaced {
            state.acknowledged.push(ack.sequence)
        } else {
            state.replacing.push(ack.sequence)
        }
        Ok(())
    }

    async fn report_posture(&self, posture: &Posture) -> Result<(), UpstreamError> {
        self.state.lock().postures.push(posture.clone());
        Ok(())
    }

    /// Sends an update after each change, and a heartbeat every second. A forced error ends the stream.
    async fn watch_mesh(&self) -> Result<MeshStream, UpstreamError> {
        let opened = std::time::Instant::now();
        let start = (self.clone(), self.changes(), 0_usize);
        let updates = futures::stream::unfold(start, move |(cluster, mut changed, sent)| async move {
            tokio::time::timeout(Duration::from_secs(1), changed.changed()).await.ok();
            let (changes, error) = {
                let state = cluster.state.lock();
                (state.mesh_changes[sent..].to_vec(), state.forced_error.clone())
            };
            let sent = sent + changes.len();
            let stream_age = Millis(opened.elapsed().as_millis() as u64);
            let update = MeshUpdate {
                sequence: sent as u64,
                stream_age,
                trust_domain: cluster.trust_domain(),
                changes,
                acknowledge: false,
            };
            Some((error.map_or(Ok(update), Err), (cluster, changed, sent)))
        });
        Ok(updates.boxed())
    }

    async fn report_traffic(&self, report: &TrafficReport) -> Result<TrafficReceipt, UpstreamError> {
        let mut state = self.state.lock();
        if let Some(error) = &state.forced_error {
            return Err(error.clone());
        }
        state.traffic.extend(report.records.iter().map(|(record, tally)| (record.clone(), tally.count)));
        Ok(TrafficReceipt { deferred: Vec::new() })
    }
}

/// An upstream that always fails as unavailable.
pub struct UnreachableUpstream;

impl Upstream for UnreachableUpstream {
    async fn watch(&self) -> Result<SnapshotStream, UpstreamError> {
        Err(UpstreamError::Unavailable("cluster is unreachable".to_owned()))
    }

    async fn issue_x509(&self, _workload: &Workload, _csr: Vec<u8>) -> Result<IssuedCertificate, UpstreamError> {
        Err(UpstreamError::Unavailable("cluster is unreachable".to_owned()))
    }

    async fn check_profile(&self, _: ProfileCall<'_>, _: Option<Serial>) -> Result<ProfileStatus, UpstreamError> {
        Err(UpstreamError::Unavailable("cluster is unreachable".to_owned()))
    }

    async fn issue_certificate(
        &self,
        _: ProfileCall<'_>,
        _: &[DnsName],
        _: Vec<u8>,
    ) -> Result<IssuedCertificate, UpstreamError> {
        Err(UpstreamError::Unavailable("cluster is unreachable".to_owned()))
    }

    async fn issue_jwt(&self, _workload: &Workload, _audience: &[String]) -> Result<IssuedJwt, UpstreamError> {
        Err(UpstreamError::Unavailable("cluster is unreachable".to_owned()))
    }

    async fn report_posture(&self, _posture: &Posture) -> Result<(), UpstreamError> {
        Err(UpstreamError::Unavailable("cluster is unreachable".to_owned()))
    }

    async fn watch_mesh(&self) -> Result<MeshStream, UpstreamError> {
        Err(UpstreamError::Unavailable("cluster is unreachable".to_owned()))
    }

    async fn report_traffic(&self, _report: &TrafficReport) -> Result<TrafficReceipt, UpstreamError> {
        Err(UpstreamError::Unavailable("cluster is unreachable".to_owned()))
    }

    async fn acknowledge(&self, _taken: BundleProgress) -> Result<(), UpstreamError> {
        Err(UpstreamError::Unavailable("cluster is unreachable".to_owned()))
    }
}

/// An agent that runs against a fake upstream, with its socket in a temporary directory.
pub struct RunningAgent {
    dir: tempfile::TempDir,
    stop: Option<oneshot::Sender<()>>,
    task: tokio::task::JoinHandle<Result<(), agent::AgentError>>,
}

impl RunningAgent {
    pub async fn start(upstream: impl Upstream) -> Self {
        Self::start_with(upstream, |config| config).await
    }

    pub async fn start_with(upstream: impl Upstream, configure: impl FnOnce(ServeConfig) -> ServeConfig) -> Self {
        let dir = tempfile::tempdir().expect("failed to create temp dir");
        let path = dir.path().join("agent.sock");
        let (stop, stopped) = oneshot::channel::<()>();
        let config = configure(ServeConfig::new(path.clone()));
        let task = tokio::spawn(async move {
            agent::serve(upstream, config, async {
                stopped.await.ok();
            })
            .await
        });
        let agent = Self { dir, stop: Some(stop), task };
        eventually("the agent socket to accept connections", || {
            let path = path.clone();
            async move { tokio::net::UnixStream::connect(&path).await.ok() }
        })
        .await;
        agent
    }

    pub fn socket(&self) -> PathBuf {
        self.dir.path().join("agent.sock")
    }

    pub fn endpoint(&self) -> String {
        format!("unix://{}", self.socket().display())
    }

    pub async fn stop(mut self) {
        self.stop.take().expect("runs").send(()).ok();
        self.task.await.expect("should finish").expect("agent should exit without an error");
        assert!(!self.dir.path().join("agent.sock").exists(), "socket file should be removed");
    }
}

/// Polls until `poll` returns a value. Panics after [`WAIT_TIMEOUT`].
pub async fn eventually<T, F: Future<Output = Option<T>>>(description: &str, mut poll: impl FnMut() -> F) -> T {
    let polling = async {
        loop {
            if let Some(result) = poll().await {
                return result;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    soon(description, polling).await
}

/// Awaits `future`. Panics after [`WAIT_TIMEOUT`].
pub async fn soon<F: Future>(description: &str, future: F) -> F::Output {
    tokio::time::timeout(WAIT_TIMEOUT, future).await.unwrap_or_else(|_| panic!("timed out waiting for: {description}"))
}

/// Returns a UID selector that matches the current process.
pub fn own_uid() -> Selector {
    Selector::UnixUid(rustix::process::geteuid().as_raw())
}

pub fn own_path() -> Selector {
    Selector::UnixPath(
        std::env::current_exe().expect("failed to get executable path").to_str().expect("text").to_owned(),
    )
}

pub fn own_hash() -> Selector {
    let bytes = std::fs::read(std::env::current_exe().expect("failed to get executable path")).expect("reads");
    Selector::UnixSha256(crypto::hash::sha256(&bytes))
}
