//! The workload: concurrent clients that create, rotate, enable, disable, read and use a few keys, and record every
//! response.
//!
//! A key is replaced by a new one before its history grows too long to check.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use chancery_client::{Client, Error};
use chaos::check::{oracle, register};
use chaos::history::{Call, Nanos, Operation, Outcome};
use launcher::WAIT_TIMEOUT;
use parking_lot::{Mutex, MutexGuard};
use proto::kms::v1 as kms;
use tokio::task::JoinHandle;
use types::Reason;

use crate::BoxError;
use crate::cluster::ClusterClients;
use crate::report::ScenarioReport;
use crate::stats::SeededRng;

/// Number of keys in use at a time. It is small so that clients contend.
const ACTIVE_KEYS: usize = 5;
/// History length at which a key is retired, well below the checker's limit.
const HISTORY_LEN_MAX: usize = 700;
/// Maximum number of writes with an unknown outcome in one history. Each one can double the search space.
const UNKNOWN_OUTCOMES_MAX: usize = 6;
/// Number of clients that create and rotate keys.
const WRITERS: u32 = 4;
const CALL_INTERVAL: Duration = Duration::from_millis(8);
/// Maximum number of violations to print. A broken cluster produces thousands.
const VIOLATIONS_SHOWN_MAX: usize = 10;
const NAMESPACE: &str = "namespaces/default";
const PLAINTEXT: &[u8] = b"attack at dawn";

/// The running client tasks.
pub(crate) struct Workload {
    state: Arc<WorkloadState>,
    tasks: Vec<JoinHandle<()>>,
}

/// The histories and counters that all clients share.
pub(crate) struct WorkloadState {
    started: Instant,
    stop: AtomicBool,
    keys: Mutex<KeyHistories>,
    next_key: AtomicU32,
    /// Number of acknowledged writes.
    writes: AtomicU64,
    /// Number of writes that failed despite failover. An application would have seen these errors.
    client_errors: AtomicU64,
    last_error: Mutex<String>,
    ciphertexts: Mutex<BTreeMap<u32, Vec<u8>>>,
    violations: Mutex<Vec<String>>,
}

#[derive(Default)]
struct KeyHistories {
    active: Vec<u32>,
    histories: BTreeMap<u32, Vec<Operation>>,
}

impl Workload {
    /// Starts the clients.
    pub(crate) async fn start(clients: &ClusterClients, seed: u64) -> Result<Self, BoxError> {
        let state = Arc::new(WorkloadState {
            started: Instant::now(),
            stop: AtomicBool::new(false),
            keys: Mutex::default(),
            next_key: AtomicU32::new(0),
            writes: AtomicU64::new(0),
            client_errors: AtomicU64::new(0),
            last_error: Mutex::default(),
            ciphertexts: Mutex::default(),
            violations: Mutex::default(),
        });
        let mut tasks = Vec::new();
        for process in 0..WRITERS {
            let first = usize::try_from(process)?;
            let caller = WorkloadClient::new(&state, process, clients.new_client(first).await?, seed);
            tasks.push(tokio::spawn(caller.write_loop()));
        }
        tasks
            .push(tokio::spawn(WorkloadClient::new(&state, WRITERS, clients.new_client(0).await?, seed).toggle_loop()));
        for (client, process) in clients.per_node.iter().zip(WRITERS + 1..) {
            let caller = WorkloadClient::new(&state, process, client.clone(), seed);
            tasks.push(tokio::spawn(caller.read_loop()));
            let caller = WorkloadClient::new(&state, process + 100, client.clone(), seed);
            tasks.push(tokio::spawn(caller.r#use(clients.per_node.clone())));
        }
        Ok(Self { state, tasks })
    }

    /// Returns the number of writes acknowledged so far.
    pub(crate) fn writes(&self) -> u64 {
        self.state.writes.load(Ordering::Relaxed)
    }

    /// Stops the clients, then checks every history and the final state of every node.
    pub(crate) async fn finish(self, clients: &ClusterClients, report: &mut ScenarioReport) -> Result<(), BoxError> {
        self.state.stop.store(true, Ordering::Relaxed);
        for caller in self.tasks {
            caller.await?;
        }
        let histories = std::mem::take(&mut self.state.keys().histories);
        report.record("acknowledged writes", self.state.writes.load(Ordering::Relaxed));
        report.record("calls recorded", histories.values().map(Vec::len).sum::<usize>());
        report.record("histories", histories.len());
        let client_errors = self.state.client_errors.load(Ordering::Relaxed);
        report.record("client errors", client_errors);
        // Client errors are expected in a single-node cluster, where there is no node to fail over to.
        if client_errors > 0 && clients.per_node.len() > 1 {
            report.fail(format!("{client_errors} writes failed, for example: {}", self.state.last_error.lock()));
        }
        let mut violations: Vec<String> = self.state.violations.lock().drain(..).collect();
        let (non_linearizable, unchecked) = check_linearizability(&histories).await?;
        report.record("non-linearizable histories", non_linearizable.len());
        violations.extend(non_linearizable.iter().map(|key| format!("history of k{key} is not linearizable")));
        violations.extend(unchecked.iter().map(|reason| format!("linearizability check incomplete: {reason}")));
        for (key, history) in &histories {
            violations.extend(oracle::check(history).iter().map(|violation| format!("k{key}: {violation}")));
        }
        let lost = check_final_versions(clients, &histories).await?;
        report.record("lost writes", lost.len());
        violations.extend(lost);
        violations.extend(self.state.check_ciphertexts(clients).await?);
        let count = violations.len();
        violations.into_iter().take(VIOLATIONS_SHOWN_MAX).for_each(|violation| report.fail(violation));
        if count > VIOLATIONS_SHOWN_MAX {
            report.fail(format!("and {} more violations", count - VIOLATIONS_SHOWN_MAX));
        }
        Ok(())
    }
}

/// Checks each history for linearizability on a thread that can be abandoned. Returns the keys that failed, and a
/// reason for each history that could not be checked.
async fn check_linearizability(histories: &BTreeMap<u32, Vec<Operation>>) -> Result<(Vec<u32>, Vec<String>), BoxError> {
    let mut non_linearizable = Vec::new();
    let mut unchecked = Vec::new();
    for (key, history) in histories {
        let owned = history.clone();
        let check = tokio::task::spawn_blocking(move || register::check(&owned));
        match tokio::time::timeout(WAIT_TIMEOUT, check).await {
            Ok(result) => match result? {
                Ok(()) => {}
                Err(register::CheckError::NotLinearizable) => non_linearizable.push(*key),
                Err(register::CheckError::TooLong(calls)) => unchecked.push(format!("k{key} has {calls} calls")),
            },
            Err(_) => unchecked.push(format!("k{key} took longer than {WAIT_TIMEOUT:?}")),
        }
    }
    Ok((non_linearizable, unchecked))
}

/// Lists the versions of every key on every node and compares them with the histories.
async fn check_final_versions(
    clients: &ClusterClients,
    histories: &BTreeMap<u32, Vec<Operation>>,
) -> Result<Vec<String>, BoxError> {
    let mut lost = Vec::new();
    for (node, client) in clients.verifying_clients().iter().enumerate() {
        for (key, history) in histories {
            let versions = versions(client, &name(*key)).await?;
            let violations = oracle::check_versions(history, node + 1, &versions);
            lost.extend(violations.iter().map(|violation| format!("k{key}: {violation}")));
        }
    }
    Ok(lost)
}

/// Returns the versions of a key that a node lists, or an empty set if the key does not exist.
pub(crate) async fn versions(client: &Client, key: &str) -> Result<BTreeSet<u32>, BoxError> {
    let mut listed = BTreeSet::new();
    let mut page_token = String::new();
    loop {
        let request =
            kms::ListKeyVersionsRequest { parent: key.to_owned(), page_size: 1_000, page_token, ..Default::default() };
        let page = match client.keys().list_versions(request).await {
            Ok(page) => page,
            Err(error) if error.reason() == Some(Reason::NotFound) => return Ok(listed),
            Err(error) => return Err(error.to_string().into()),
        };
        listed.extend(page.versions.iter().map(|version| version.version));
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(listed);
        }
    }
}

fn name(key: u32) -> String {
    format!("{NAMESPACE}/keys/k{key}")
}

impl WorkloadState {
    fn keys(&self) -> MutexGuard<'_, KeyHistories> {
        self.keys.lock()
    }

    fn now(&self) -> Nanos {
        Nanos::try_from(self.started.elapsed().as_nanos()).unwrap_or(Nanos::MAX)
    }

    fn is_running(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }

    fn record_violation(&self, message: String) {
        self.violations.lock().push(message);
    }

    /// Appends an operation to a key's history, and retires the key if the history has reached a limit.
    fn record(&self, key: u32, operation: Operation) {
        if operation.is_write() && matches!(operation.outcome, Outcome::Done { .. }) {
            self.writes.fetch_add(1, Ordering::Relaxed);
        }
        let mut keys = self.keys();
        let history = keys.histories.entry(key).or_default();
        history.push(operation);
        let unknown = history.iter().filter(|o| o.outcome == Outcome::Unknown).count();
        if history.len() >= HISTORY_LEN_MAX || unknown >= UNKNOWN_OUTCOMES_MAX {
            keys.active.retain(|active| *active != key);
        }
    }

    /// Picks an active key, or allocates a new one if there are too few. The flag is true if the caller must create the
    /// key.
    fn pick_or_allocate_key(&self, rng: &mut SeededRng) -> (u32, bool) {
        let mut keys = self.keys();
        if keys.active.len() < ACTIVE_KEYS {
            let key = self.next_key.fetch_add(1, Ordering::Relaxed);
            keys.active.push(key);
            return (key, true);
        }
        let index = rng.below(keys.active.len());
        (keys.active.get(index).copied().unwrap_or(0), false)
    }

    /// Picks a random active key, if there is one.
    fn pick_key(&self, rng: &mut SeededRng) -> Option<u32> {
        let keys = self.keys();
        keys.active.get(rng.below(keys.active.len())).copied()
    }

    /// Enables each key with a saved ciphertext and decrypts that ciphertext on every node. This verifies that the
    /// material of a version that was used is durable.
    async fn check_ciphertexts(&self, clients: &ClusterClients) -> Result<Vec<String>, BoxError> {
        let ciphertexts = std::mem::take(&mut *self.ciphertexts.lock());
        let mut violations = Vec::new();
        for key in ciphertexts.keys() {
            let request = kms::EnableKeyRequest { name: name(*key), ..Default::default() };
            clients.all.keys().enable(request).await.map_err(|error| error.to_string())?;
        }
        for (node, client) in clients.verifying_clients().iter().enumerate() {
            for (key, ciphertext) in &ciphertexts {
                let decrypted = client.crypto().decrypt(decrypt_request(ciphertext.clone())).await;
                match decrypted {
                    Ok(decrypted) if decrypted.plaintext == PLAINTEXT => {}
                    Ok(_) => violations
                        .push(format!("node {} decrypted a ciphertext of k{key} to the wrong plaintext", node + 1)),
                    Err(error) => {
                        violations.push(format!("node {} cannot decrypt a ciphertext of k{key}: {error}", node + 1))
                    }
                }
            }
        }
        Ok(violations)
    }
}

fn decrypt_request(ciphertext: Vec<u8>) -> kms::DecryptRequest {
    kms::DecryptRequest { parent: NAMESPACE.into(), ciphertext, ..Default::default() }
}

/// A client that makes one call at a time.
struct WorkloadClient {
    state: Arc<WorkloadState>,
    process: u32,
    client: Client,
    rng: SeededRng,
}

impl WorkloadClient {
    fn new(state: &Arc<WorkloadState>, process: u32, client: Client, seed: u64) -> Self {
        Self { state: Arc::clone(state), process, client, rng: SeededRng::new(seed ^ u64::from(process) << 32) }
    }

    /// Creates, rotates and reads keys. One in five calls on an existing key is a rotation sent twice concurrently with
    /// the same request ID.
    async fn write_loop(mut self) {
        while self.state.is_running() {
            let (key, new) = self.state.pick_or_allocate_key(&mut self.rng);
            if new {
                self.create(key).await;
            } else if self.rng.below(5) == 0 {
                self.rotate_twice(key).await;
            } else if self.rng.below(3) == 0 {
                self.get(key).await;
            } else {
                let keys = self.client.keys();
                let request_future =
                    async move { keys.rotate(rotate_request(key)).await.map(|key| key.primary_version) };
                self.record_write(key, Call::Rotate, request_future).await;
            }
            tokio::time::sleep(CALL_INTERVAL).await;
        }
    }

    /// Repeatedly disables a key and enables it again.
    async fn toggle_loop(mut self) {
        let mut enabled = false;
        let mut key = None;
        while self.state.is_running() {
            key = if enabled { key } else { self.state.pick_key(&mut self.rng) };
            if let Some(key) = key {
                let name = name(key);
                let keys = self.client.keys();
                let request_future = async move {
                    let done = match enabled {
                        true => keys.enable(kms::EnableKeyRequest { name, ..Default::default() }).await,
                        false => keys.disable(kms::DisableKeyRequest { name, ..Default::default() }).await,
                    };
                    done.map(|_| 0)
                };
                self.record_write(key, Call::SetEnabled(enabled), request_future).await;
                enabled = !enabled;
            }
            tokio::time::sleep(4 * CALL_INTERVAL).await;
        }
    }

    /// Reads keys from one node.
    async fn read_loop(mut self) {
        while self.state.is_running() {
            if let Some(key) = self.state.pick_key(&mut self.rng) {
                self.get(key).await;
            }
            tokio::time::sleep(CALL_INTERVAL).await;
        }
    }

    /// Encrypts on one node and decrypts on a random node.
    async fn r#use(mut self, others: Vec<Client>) {
        while self.state.is_running() {
            if let Some(key) = self.state.pick_key(&mut self.rng) {
                let index = self.rng.below(others.len());
                if let Some(other) = others.get(index).cloned() {
                    self.round_trip(key, &other).await;
                }
            }
            tokio::time::sleep(2 * CALL_INTERVAL).await;
        }
    }

    async fn create(&mut self, key: u32) {
        let request = kms::CreateKeyRequest {
            parent: NAMESPACE.into(),
            key_id: format!("k{key}"),
            request_id: chancery_client::api::request_id(),
            ..Default::default()
        };
        let keys = self.client.keys();
        self.record_write(key, Call::Create, async move { keys.create(request).await.map(|key| key.primary_version) })
            .await;
    }

    async fn get(&mut self, key: u32) {
        let start = self.state.now();
        let response = self.client.keys().get(kms::GetKeyRequest { name: name(key) }).await;
        let outcome = match response {
            Ok(key) => Outcome::Done { version: key.primary_version, enabled: key.enabled },
            Err(error) if error.reason() == Some(Reason::NotFound) => Outcome::NotFound,
            Err(_) => return, // A failed read carries no information.
        };
        self.record(key, start, Call::Get, outcome);
    }

    /// Sends the same rotation request twice concurrently. Both responses must report the same version.
    async fn rotate_twice(&mut self, key: u32) {
        let start = self.state.now();
        let request = rotate_request(key);
        let keys = self.client.keys();
        let (one, two) = tokio::join!(keys.rotate(request.clone()), keys.rotate(request));
        if let (Ok(one), Ok(two)) = (&one, &two)
            && one.primary_version != two.primary_version
        {
            let one = one.primary_version;
            let two = two.primary_version;
            self.state.record_violation(format!("k{key}: one request returned two versions, {one} and {two}"));
        }
        let outcome = self.classify_response(one.or(two).map(|key| key.primary_version));
        self.record(key, start, Call::Rotate, outcome);
    }

    async fn round_trip(&mut self, key: u32, other: &Client) {
        let start = self.state.now();
        let request = kms::EncryptRequest { name: name(key), plaintext: PLAINTEXT.to_vec(), ..Default::default() };
        let Ok(encrypted) = self.client.crypto().encrypt(request).await else { return };
        let done = |version| Outcome::Done { version, enabled: true };
        self.record(key, start, Call::Use, done(encrypted.version));
        let start = self.state.now();
        let Ok(decrypted) = other.crypto().decrypt(decrypt_request(encrypted.ciphertext.clone())).await else { return };
        if decrypted.plaintext != PLAINTEXT || decrypted.version != encrypted.version {
            self.state
                .record_violation(format!("k{key}: ciphertext of version {} decrypted incorrectly", encrypted.version));
        }
        self.record(key, start, Call::Use, done(decrypted.version));
        self.state.ciphertexts.lock().insert(key, encrypted.ciphertext);
    }

    /// Performs a write and records its outcome.
    async fn record_write(
        &mut self,
        key: u32,
        call: Call,
        request_future: impl Future<Output = Result<u32, Error>> + Send,
    ) {
        let start = self.state.now();
        let response = request_future.await;
        let outcome = self.classify_response(response);
        self.record(key, start, call, outcome);
    }

    fn record(&self, key: u32, start: Nanos, call: Call, outcome: Outcome) {
        let process = self.process;
        let end = self.state.now();
        self.state.record(key, Operation { process, start, end, call, outcome });
    }

    fn classify_response(&self, response: Result<u32, Error>) -> Outcome {
        let error = match response {
            Ok(version) => return Outcome::Done { version, enabled: true },
            Err(error) => error,
        };
        match error.reason() {
            Some(Reason::NotFound) => Outcome::NotFound,
            Some(Reason::KeyDisabled) => Outcome::Disabled,
            Some(Reason::AlreadyExists) => Outcome::AlreadyExists,
            // A conflict, or a change still propagating to an unreachable node, is a valid response and not a client
            // error. It does not reveal the key's state, so the outcome is unknown.
            Some(Reason::Conflict | Reason::PreconditionFailed | Reason::PropagationPending) => Outcome::Unknown,
            _ => {
                self.state.client_errors.fetch_add(1, Ordering::Relaxed);
                *self.state.last_error.lock() = error.to_string();
                Outcome::Unknown
            }
        }
    }
}

fn rotate_request(key: u32) -> kms::RotateKeyRequest {
    let request_id = chancery_client::api::request_id();
    kms::RotateKeyRequest { name: name(key), request_id, ..Default::default() }
}
