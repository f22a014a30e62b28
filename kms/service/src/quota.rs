//! This node's quota for keys with usage limits (`docs/spec/usage.md`).
//!
//! The cluster grants quota to each node in blocks. A block is a number of uses and bytes of one key version, and every
//! use of that version consumes part of it. The next block is prefetched when the current one is half used, so most
//! requests do not wait. Quota that is left when the node stops is lost.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use kms::{Key, KeyVersion, Usage, VersionUsage};
use parking_lot::Mutex;
use state::{Command, Reply, State, UsageCommand};
use tokio::sync::{Notify, mpsc};
use types::{KeyId, KeyName, NamespaceName, Reason, Refusal, ResourceKind, Revision};

use crate::metrics::{KmsMetrics, UsageCounters};

/// How long to back off after a failed fetch. During this time, callers get the same error.
const FETCH_BACKOFF: Duration = Duration::from_millis(250);
/// Maximum number of concurrent block fetches.
const CONCURRENT_FETCHES_MAX: usize = 8;
/// Minimum number of cached keys before those without usage limits are pruned.
const PRUNE_THRESHOLD_MIN: usize = 1_024;

/// A version of a key that has usage limits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LimitedVersion<'a> {
    pub(crate) namespace: &'a NamespaceName,
    pub(crate) name: &'a KeyName,
    pub(crate) key: &'a Key,
    pub(crate) version: (u32, &'a KeyVersion),
}

/// Whether consuming quota had to wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Consumed {
    /// The local quota was sufficient.
    Immediately,
    /// The call waited for a quota block, so checks that the caller made before the call may be outdated.
    AfterWaiting,
}

/// The reason why quota could not be consumed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum QuotaError {
    /// The request was refused based on the caller's copy of the state. In a newer state, the key may have a new
    /// version or different limits.
    MaybeStale(Refusal),
    /// Any other failure.
    Refused(Refusal),
}

/// The quota that the cluster has granted to this node.
#[derive(Debug)]
pub(crate) struct QuotaCache {
    slots: Mutex<QuotaSlots>,
    /// The queue of block fetches. Each key version is queued at most once, which bounds the queue's length.
    fetch_queue: mpsc::UnboundedSender<FetchRequest>,
    /// The other end of the queue, until [`run_fetches`] takes it.
    fetches: Mutex<Option<FetchReceiver>>,
    counters: UsageCounters,
}

#[derive(Debug)]
struct QuotaSlots {
    by_key: HashMap<KeyId, BTreeMap<u32, Arc<QuotaSlot>>>,
    /// The number of keys at which the map is next pruned.
    prune_at: usize,
}

/// The receiving end of the fetch queue.
type FetchReceiver = mpsc::UnboundedReceiver<FetchRequest>;

/// A request to fetch a quota block.
#[derive(Debug)]
struct FetchRequest {
    namespace: NamespaceName,
    name: KeyName,
    version: u32,
    slot: Arc<QuotaSlot>,
}

/// This node's quota for one key version.
#[derive(Debug, Default)]
struct QuotaSlot {
    block: Mutex<Block>,
    /// Notified when a fetch finishes, successfully or not.
    fetched: Notify,
}

#[derive(Debug, Default)]
struct Block {
    /// The revision of the key's usage limits under which the quota was granted. The quota is invalid under any other
    /// revision, because the limit may have been lowered.
    limits_revision: Revision,
    remaining: Usage,
    /// The size of the most recently granted block.
    block_size: Usage,
    /// The largest shortfall among the callers that are waiting for the next block.
    shortfall: Usage,
    /// True while a fetch is in progress. Only one runs at a time.
    fetching: bool,
    last_failure: Option<FetchFailure>,
}

#[derive(Clone, Debug)]
struct FetchFailure {
    at: Instant,
    refusal: Refusal,
    /// The amount that was refused. A smaller request may still succeed.
    amount: Usage,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum TakeResult {
    Enough,
    /// There was enough quota, and the caller should now prefetch the next block.
    EnoughNeedsPrefetch,
    /// There was not enough quota, and a fetch is already in progress.
    ShortFetchPending,
    /// There was not enough quota, and the caller must start a fetch.
    ShortNeedsFetch,
    /// The caller's revision of the usage limits is outdated.
    Outdated,
}

impl QuotaError {
    fn from_failed_fetch(refusal: Refusal) -> Self {
        match refusal.reason {
            Reason::UsageExhausted | Reason::Conflict => Self::MaybeStale(refusal),
            _ => Self::Refused(refusal),
        }
    }
}

impl Block {
    /// Consumes `amount`, or records the shortfall.
    fn take(&mut self, limits: Revision, amount: Usage) -> TakeResult {
        if self.limits_revision > limits {
            return TakeResult::Outdated;
        }
        if self.limits_revision < limits {
            *self = Self { limits_revision: limits, fetching: self.fetching, ..Self::default() };
        }
        let Some(remaining) = self.remaining.checked_sub(amount) else {
            self.shortfall = self.shortfall.max_per_field(amount.shortfall(self.remaining));
            return if std::mem::replace(&mut self.fetching, true) {
                TakeResult::ShortFetchPending
            } else {
                TakeResult::ShortNeedsFetch
            };
        };
        self.remaining = remaining;
        if self.amount_to_request() == Usage::default() || self.fetching || self.recent_failure().is_some() {
            return TakeResult::Enough;
        }
        self.fetching = true;
        TakeResult::EnoughNeedsPrefetch
    }

    /// Returns the minimum amount of quota to request.
    ///
    /// If callers are waiting, the amount is exactly their shortfall, because a larger request could be refused.
    /// Otherwise it is one use if less than half of the last block's uses remain, and likewise one byte.
    fn amount_to_request(&self) -> Usage {
        if self.shortfall != Usage::default() {
            return self.shortfall;
        }
        let one_if_low = |remaining: u64, block_size: u64| u64::from(remaining < block_size.div_ceil(2));
        Usage {
            uses: one_if_low(self.remaining.uses, self.block_size.uses),
            bytes: one_if_low(self.remaining.bytes, self.block_size.bytes),
        }
    }

    /// Returns the last failure if its backoff has not elapsed yet.
    fn recent_failure(&self) -> Option<&FetchFailure> {
        self.last_failure.as_ref().filter(|failure| failure.at.elapsed() < FETCH_BACKOFF)
    }

    /// Returns the refusal if a request for `amount` or less failed during the current backoff.
    fn recent_refusal(&self, amount: Usage) -> Option<Refusal> {
        let fault = self.recent_failure().filter(|failure| amount.checked_sub(failure.amount).is_some());
        fault.map(|failure| failure.refusal.clone())
    }

    /// Adds a granted block. A block granted under outdated limits is discarded.
    fn add(&mut self, block: Usage, limits: Revision) {
        if self.limits_revision < limits {
            *self = Self { limits_revision: limits, fetching: self.fetching, ..Self::default() };
        }
        if self.limits_revision > limits {
            return;
        }
        self.remaining = self.remaining.saturating_add(block);
        let block_size = |new: u64, old: u64| if new == 0 { old } else { new };
        self.block_size = Usage {
            uses: block_size(block.uses, self.block_size.uses),
            bytes: block_size(block.bytes, self.block_size.bytes),
        };
        self.last_failure = None;
        self.shortfall = Usage::default();
    }

    fn fail(&mut self, refusal: Refusal, amount: Usage) {
        self.last_failure = Some(FetchFailure { at: Instant::now(), refusal, amount });
        self.shortfall = Usage::default();
    }
}

impl QuotaSlot {
    /// Fails all waiting callers, because no more blocks will arrive.
    fn close(&self) {
        let mut block = self.block.lock();
        block.fail(Refusal::new(Reason::Sealed, "the node was sealed during the request"), Usage::default());
        block.fetching = false;
        drop(block);
        self.fetched.notify_waiters();
    }
}

impl QuotaCache {
    /// Creates an empty cache. Quota granted before the node was last sealed or stopped is lost.
    fn new(counters: UsageCounters) -> Self {
        let (fetch_queue, fetches) = mpsc::unbounded_channel();
        let slots = Mutex::new(QuotaSlots { by_key: HashMap::new(), prune_at: PRUNE_THRESHOLD_MIN });
        Self { slots, fetch_queue, fetches: Mutex::new(Some(fetches)), counters }
    }

    /// Returns the cache of an unsealed node.
    pub(crate) fn of<'a>(node: &Node, unsealed: &'a UnsealedNode) -> &'a Self {
        unsealed.locals.get_or_init(|| Self::new(node.local::<KmsMetrics>().usage.clone()))
    }

    fn slot(&self, state: &State, id: KeyId, version: u32) -> Arc<QuotaSlot> {
        let mut slots = self.slots.lock();
        if slots.by_key.len() >= slots.prune_at {
            let has_limits = |key: &Key| key.usage.is_counted() && key.destroyed.is_none();
            slots.by_key.retain(|id, _| state.key_by_id(id).is_some_and(|(_, _, key)| has_limits(key)));
            slots.prune_at = slots.by_key.len().saturating_mul(2).max(PRUNE_THRESHOLD_MIN);
        }
        let versions = slots.by_key.entry(id).or_default();
        if !versions.contains_key(&version) {
            // Keys are mostly used through their newest version, so drop the leftover quota of idle older versions.
            versions.retain(|number, slot| *number > version || Arc::strong_count(slot) > 1);
        }
        Arc::clone(versions.entry(version).or_default())
    }

    /// Consumes `amount` of a key version's quota, waiting for a block if necessary. Quota is not refunded if the
    /// operation then fails. If the caller is canceled, the fetched block remains available to others.
    ///
    /// # Errors
    /// Returns `UsageExhausted` if the usage limit does not allow `amount`. Also fails if no block can be fetched, for
    /// example without a quorum.
    pub(crate) async fn consume(
        &self,
        state: &State,
        limited: LimitedVersion<'_>,
        amount: Usage,
    ) -> Result<Consumed, QuotaError> {
        let LimitedVersion { namespace, name, key, version: (number, row) } = limited;
        let slot = self.slot(state, key.id, number);
        let limits = key.usage_revision;
        let fetch_request = || {
            let namespace = namespace.clone();
            let name = name.clone();
            FetchRequest { namespace, name, version: number, slot: Arc::clone(&slot) }
        };
        let mut consumed = Consumed::Immediately;
        loop {
            let mut fetched = std::pin::pin!(slot.fetched.notified());
            // Register before checking the quota, or a notification could be lost.
            fetched.as_mut().enable();
            let taken = slot.block.lock().take(limits, amount);
            match taken {
                TakeResult::Enough => return Ok(consumed),
                TakeResult::EnoughNeedsPrefetch => {
                    self.fetch(fetch_request());
                    return Ok(consumed);
                }
                TakeResult::Outdated => return Err(QuotaError::MaybeStale(changed())),
                TakeResult::ShortNeedsFetch => {
                    // Granted quota is never returned, so a limit that is exhausted in the local state is really
                    // exhausted. In that case, refuse without proposing a log entry.
                    let recent_refusal = slot.block.lock().recent_refusal(amount);
                    let refused = recent_refusal.map(QuotaError::from_failed_fetch).or_else(|| {
                        let refusal = check_within_limit(
                            state,
                            key,
                            (number, row),
                            amount.shortfall(slot.block.lock().remaining),
                        )
                        .err();
                        refusal.map(QuotaError::MaybeStale)
                    });
                    if let Some(refused) = refused {
                        slot.block.lock().fetching = false;
                        slot.fetched.notify_waiters();
                        return Err(refused);
                    }
                    self.fetch(fetch_request());
                }
                TakeResult::ShortFetchPending => {}
            }
            fetched.await;
            consumed = Consumed::AfterWaiting;
            let recent_refusal = slot.block.lock().recent_refusal(amount);
            if let Some(refusal) = recent_refusal {
                return Err(QuotaError::from_failed_fetch(refusal));
            }
        }
    }

    fn fetch(&self, request: FetchRequest) {
        if let Err(mpsc::error::SendError(request)) = self.fetch_queue.send(request) {
            // The fetch task has exited because the node is being sealed or stopped.
            request.slot.close();
        }
    }

    /// Fails all callers that are waiting for a block. Called when the fetch task exits.
    fn close(&self) {
        let slots = self.slots.lock();
        slots.by_key.values().flat_map(BTreeMap::values).for_each(|slot| slot.close());
    }

    /// Counts a refused use in the metrics.
    pub(crate) fn count_refused(&self) {
        self.counters.refused.inc();
    }
}

/// Checks that the usage limit leaves room for `amount` in `state`. A stale state can only overestimate the room,
/// because granted quota is never returned.
fn check_within_limit(
    state: &State,
    key: &Key,
    (number, row): (u32, &KeyVersion),
    amount: Usage,
) -> Result<(), Refusal> {
    let mut version_usage = state.usage(&key.id, number).copied().unwrap_or_else(|| VersionUsage::new(state.now()));
    key.grant_quota(number, row, &mut version_usage, amount, 1, state.now()).map(drop)
}

/// Fetches quota blocks until the node is sealed or stopped. This is a separate task so that a block is kept even if
/// the request that needed it is canceled.
pub(crate) async fn run_fetches(node: Arc<Node>, unsealed: Arc<UnsealedNode>) {
    let quotas = QuotaCache::of(&node, &unsealed);
    let Some(mut pending) = quotas.fetches.lock().take() else { return };
    let fetch = async |pending: FetchRequest| {
        let min_amount = pending.slot.block.lock().amount_to_request();
        let result = match min_amount {
            // The limits have changed, and no caller has needed quota under the new ones yet.
            Usage { uses: 0, bytes: 0 } => None,
            min_amount => Some(request_block(&unsealed, &quotas.counters, &pending, min_amount).await),
        };
        match result {
            Some(Ok((block, limits))) => pending.slot.block.lock().add(block, limits),
            Some(Err(refusal)) => {
                let FetchRequest { namespace, name, version, .. } = &pending;
                tracing::debug!(%namespace, key = %name, version, %refusal, "failed to fetch a usage quota block");
                pending.slot.block.lock().fail(refusal, min_amount);
            }
            None => {}
        }
        pending.slot.block.lock().fetching = false;
        pending.slot.fetched.notify_waiters();
    };
    let fetch_all = futures::stream::poll_fn(|context| pending.poll_recv(context))
        .for_each_concurrent(CONCURRENT_FETCHES_MAX, fetch);
    tokio::select! {
        () = unsealed.stop.cancelled() => {}
        () = fetch_all => {}
    }
    // Dropping the receiver fails later callers immediately, and `close` fails those already waiting.
    drop(pending);
    quotas.close();
}

/// Requests a block from the cluster, unless the local state shows that it would be refused.
async fn request_block(
    unsealed: &UnsealedNode,
    counters: &UsageCounters,
    request: &FetchRequest,
    min_amount: Usage,
) -> Result<(Usage, Revision), Refusal> {
    let FetchRequest { namespace, name, version, .. } = request;
    {
        let state = unsealed.state();
        let key = state.key(namespace, name).ok_or_else(|| Refusal::not_found(ResourceKind::Key, name))?;
        let row = state
            .key_version(&key.id, *version)
            .ok_or_else(|| Refusal::not_found(ResourceKind::KeyVersion, version))?;
        state.check_usable(namespace)?;
        check_within_limit(&state, key, (*version, row), min_amount).map_err(map_limits_removed)?;
    }
    let namespace = namespace.clone();
    let name = name.clone();
    let command = Command::Usage(UsageCommand::Lease {
        node: unsealed.node,
        namespace,
        name,
        version: *version,
        min_block: min_amount,
    });
    match unsealed.propose_own_with_retries(command).await.map_err(map_limits_removed)? {
        Reply::Usage { block, limits_revision: limits } => {
            counters.leased.inc();
            Ok((block, limits))
        }
        _ => Err(Refusal::new(Reason::Internal, "unexpected reply to a request for a usage quota block")),
    }
}

/// Maps `PreconditionFailed`, which means that the usage limits were removed, to a retryable refusal. The retry will
/// not need quota.
fn map_limits_removed(refusal: Refusal) -> Refusal {
    match refusal.reason {
        Reason::PreconditionFailed => changed(),
        _ => refusal,
    }
}

/// Returns the refusal for a use that was counted under outdated usage limits.
pub(crate) fn changed() -> Refusal {
    Refusal::new(Reason::Conflict, "the key's usage limits changed during the request: try again")
}

#[cfg(test)]
mod tests {
    use kms::key::ChangeStamp;
    use kms::{Algorithm, KeySettings, MinPeriods, UsageLimits, UsagePolicy, WrappedMaterial};
    use types::Time;

    use super::*;

    const BLOCK: Usage = Usage { uses: 10, bytes: u64::MAX };
    const ONE: Usage = Usage { uses: 1, bytes: 100 };
    const OLD: Revision = Revision(5);
    const NEW: Revision = Revision(9);

    fn block() -> Block {
        let mut block = Block::default();
        assert_eq!(block.take(OLD, ONE), TakeResult::ShortNeedsFetch);
        assert_eq!(
            block.take(OLD, Usage { uses: 1, bytes: 300 }),
            TakeResult::ShortFetchPending,
            "only the first caller starts a fetch"
        );
        assert_eq!(block.amount_to_request(), Usage { uses: 1, bytes: 300 });
        block.add(BLOCK, OLD);
        block.fetching = false;
        block
    }

    #[test]
    fn block_is_consumed_once_and_prefetched_at_half() {
        let mut block = block();
        let taken: Vec<TakeResult> = (0..11).map(|_| block.take(OLD, ONE)).collect();
        assert_eq!(taken[..5], [TakeResult::Enough; 5]);
        assert_eq!(taken[5], TakeResult::EnoughNeedsPrefetch, "once");
        assert_eq!(taken[6..10], [TakeResult::Enough; 4]);
        assert_eq!(taken[10], TakeResult::ShortFetchPending);
        assert_eq!(
            block.amount_to_request(),
            Usage { uses: 1, bytes: 0 },
            "an unlimited dimension is not requested again"
        );
        block.fetching = false;
        block.add(BLOCK, OLD);
        assert_eq!(
            block.take(OLD, Usage { uses: 11, bytes: 0 }),
            TakeResult::ShortNeedsFetch,
            "the first block is used up"
        );
        assert_eq!(block.amount_to_request(), Usage { uses: 1, bytes: 0 }, "only the shortfall is requested");
    }

    #[test]
    fn changed_limits_invalidate_block() {
        let mut changed = block();
        assert_eq!(changed.take(NEW, ONE), TakeResult::ShortNeedsFetch);
        // A block that was requested under the old limits arrives late.
        changed.add(BLOCK, OLD);
        assert_eq!(changed.take(NEW, ONE), TakeResult::ShortFetchPending);
        // A caller with the old revision is refused and consumes nothing.
        changed.add(BLOCK, NEW);
        assert_eq!(changed.take(OLD, ONE), TakeResult::Outdated);
        assert_eq!(changed.take(NEW, ONE), TakeResult::Enough);
    }

    /// Limits may change and then change back. Quota granted under one revision must not be used under another.
    #[test]
    fn block_for_newer_limits_replaces_old_quota() {
        let mut block = block();
        block.add(BLOCK, NEW);
        assert_eq!(block.take(OLD, ONE), TakeResult::Outdated);
        assert_eq!(
            block.take(NEW, Usage { uses: 11, bytes: 0 }),
            TakeResult::ShortNeedsFetch,
            "the old block was discarded"
        );
        assert_eq!(block.take(Revision(12), ONE), TakeResult::ShortFetchPending);
        assert_eq!(block.remaining, Usage::default());
    }

    /// Either the use limit or the byte limit may be permanently exhausted. That must neither block the other limit nor
    /// trigger a fetch on every use.
    #[test]
    fn only_shortfall_is_requested_and_refusals_back_off() {
        let mut block = Block::default();
        assert_eq!(block.take(OLD, Usage { uses: 1, bytes: 100 }), TakeResult::ShortNeedsFetch);
        block.add(Usage { uses: 10, bytes: 1_000 }, OLD);
        block.fetching = false;
        assert_eq!(block.take(OLD, Usage { uses: 8, bytes: 10 }), TakeResult::EnoughNeedsPrefetch);
        assert_eq!(block.take(OLD, Usage { uses: 1, bytes: 2_000 }), TakeResult::ShortFetchPending);
        assert_eq!(
            block.amount_to_request(),
            Usage { uses: 0, bytes: 1_010 },
            "uses are not requested, because they may be exhausted"
        );
        block.fail(Refusal::new(Reason::NoQuorum, "no leader"), Usage { uses: 0, bytes: 1_010 });
        block.fetching = false;
        assert_eq!(block.take(OLD, Usage { uses: 1, bytes: 10 }), TakeResult::Enough, "no prefetch during the backoff");
    }

    fn limited_key() -> (Key, KeyVersion) {
        let usage = UsagePolicy { usage_limit: UsageLimits { uses: Some(100), bytes: None }, ..UsagePolicy::default() };
        let settings = KeySettings { usage, ..KeySettings::default() };
        let floors = MinPeriods { rotation: types::Millis::ZERO, waiting_period: types::Millis::ZERO };
        let material = WrappedMaterial::symmetric(vec![1]);
        let at = ChangeStamp { now: types::Moment::start(Time(1)), revision: OLD };
        let created = Key::create(KeyId([1; 16]), Algorithm::Aes256Gcm, settings, floors, material, at);
        created.expect("valid key")
    }

    /// The key may have been rotated since the fetch, in an entry that this node has not applied yet.
    #[tokio::test]
    async fn exhaustion_during_backoff_may_be_stale() {
        let (key, row) = limited_key();
        let namespace = NamespaceName::default_namespace();
        let name = KeyName::parse("orders").expect("valid name");
        let counted = LimitedVersion { namespace: &namespace, name: &name, key: &key, version: (1, &row) };
        let quotas = QuotaCache::new(UsageCounters::default());
        let state = State::new();
        let refusal = Refusal::new(Reason::UsageExhausted, "exhausted");
        // A time in the future keeps the backoff from ending during the test.
        let at = Instant::now() + Duration::from_secs(3_600);
        let last_failure = Some(FetchFailure { at, refusal: refusal.clone(), amount: ONE });
        let slot = quotas.slot(&state, key.id, 1);
        *slot.block.lock() = Block { limits_revision: key.usage_revision, last_failure, ..Block::default() };
        assert_eq!(quotas.consume(&state, counted, ONE).await, Err(QuotaError::MaybeStale(refusal)));
    }

    #[tokio::test]
    async fn waiters_fail_when_node_is_sealed() {
        let (key, row) = limited_key();
        let namespace = NamespaceName::default_namespace();
        let name = KeyName::parse("orders").expect("valid name");
        let counted = LimitedVersion { namespace: &namespace, name: &name, key: &key, version: (1, &row) };
        let quotas = QuotaCache::new(UsageCounters::default());
        let fetches = quotas.fetches.lock().take().expect("a new cache has its receiver");
        let state = State::new();
        let mut waiting = std::pin::pin!(quotas.consume(&state, counted, ONE));
        assert!(futures::poll!(waiting.as_mut()).is_pending(), "no fetch task is running");
        drop(fetches);
        quotas.close();
        let sealed = |consumed: Result<Consumed, QuotaError>| {
            assert!(
                matches!(&consumed, Err(QuotaError::Refused(refusal)) if refusal.reason == Reason::Sealed),
                "{consumed:?}"
            );
        };
        sealed(waiting.await);
        sealed(quotas.consume(&state, counted, ONE).await);
        quotas.slot(&state, key.id, 1).block.lock().last_failure = None;
        sealed(quotas.consume(&state, counted, ONE).await);
    }

    #[test]
    fn failed_fetch_starts_backoff() {
        let mut block = block();
        assert_eq!(block.take(OLD, Usage { uses: 5, bytes: 0 }), TakeResult::Enough);
        let refusal = Refusal::new(Reason::NoQuorum, "no leader");
        block.fail(refusal.clone(), ONE);
        assert_eq!(
            (block.recent_refusal(ONE), block.recent_refusal(Usage { uses: 1, bytes: 99 })),
            (Some(refusal), None),
            "a smaller amount has not been refused"
        );
        block.fail(Refusal::new(Reason::NoQuorum, "no leader"), Usage { uses: 1, bytes: 0 });
        assert_eq!(block.take(OLD, ONE), TakeResult::Enough, "existing quota is used without a prefetch");
        block.last_failure = block
            .last_failure
            .take()
            .map(|it| FetchFailure { at: it.at.checked_sub(FETCH_BACKOFF).unwrap_or(it.at), ..it });
        assert_eq!(block.recent_refusal(ONE), None);
        assert_eq!(block.take(OLD, ONE), TakeResult::EnoughNeedsPrefetch);
    }
}
