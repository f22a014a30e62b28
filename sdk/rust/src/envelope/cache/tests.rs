//! Tests how often the cache calls the service, using a fake clock.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use futures::future::join_all;
use tokio::sync::Semaphore;
use types::Reason;

use super::super::tests::{LocalKeyProvider, associated_data, test_data};
use super::super::{decrypt, decrypt_value, encrypt, encrypt_value};
use super::*;

/// A fake service that counts calls, needs a permit for each, and can be set to refuse them.
struct FakeService {
    keys: LocalKeyProvider,
    data_keys: AtomicUsize,
    decrypts: AtomicUsize,
    permits: Semaphore,
    should_refuse: AtomicUsize,
}

impl FakeService {
    fn new(permits: usize) -> Arc<Self> {
        Arc::new(Self {
            keys: LocalKeyProvider::new(),
            data_keys: AtomicUsize::new(0),
            decrypts: AtomicUsize::new(0),
            permits: Semaphore::new(permits),
            should_refuse: AtomicUsize::new(0),
        })
    }

    async fn begin_call(&self, calls: &AtomicUsize) -> Result<(), EnvelopeError> {
        calls.fetch_add(1, Relaxed);
        self.permits.acquire().await.expect("open").forget();
        let refused = Refusal::new(Reason::KeyDisabled, "no");
        if self.should_refuse.load(Relaxed) == 0 { Ok(()) } else { Err(refused.into()) }
    }

    fn calls(&self) -> (usize, usize) {
        (self.data_keys.load(Relaxed), self.decrypts.load(Relaxed))
    }
}

impl KeyProvider for Arc<FakeService> {
    async fn encrypt(&self, _: &[u8], _: &AssociatedData) -> Result<(Vec<u8>, u32), EnvelopeError> {
        panic!("the cache must encrypt locally")
    }

    async fn generate_data_key(&self, associated_data: &AssociatedData) -> Result<DataKey, EnvelopeError> {
        self.begin_call(&self.data_keys).await?;
        self.keys.generate_data_key(associated_data).await
    }

    async fn decrypt(
        &self,
        ciphertext: &[u8],
        associated_data: &AssociatedData,
    ) -> Result<DecryptOutput, EnvelopeError> {
        self.begin_call(&self.decrypts).await?;
        self.keys.decrypt(ciphertext, associated_data).await
    }
}

const AMPLE_PERMITS: usize = 1_000;

fn caching_provider(
    service: &Arc<FakeService>,
    limits: CacheLimits,
) -> (CachingKeyProvider<Arc<FakeService>>, Arc<AtomicU64>) {
    let now = Arc::new(AtomicU64::new(1_000));
    let clock = Arc::clone(&now);
    let keys =
        CachingKeyProvider::with_clock(Arc::clone(service), limits, move || Duration::from_secs(clock.load(Relaxed)));
    (keys.expect("valid limits"), now)
}

/// Encrypts `payloads` messages of `bytes` bytes, one per second, and returns the number of data keys used.
async fn count_data_keys(payloads: usize, bytes: usize, limits: CacheLimits) -> usize {
    let service = FakeService::new(AMPLE_PERMITS);
    let (keys, now) = caching_provider(&service, limits);
    let mut wrapped = BTreeSet::new();
    for _ in 0..payloads {
        let file = encrypt_value(&keys, &associated_data("acme"), &test_data(bytes)).await.expect("seals");
        wrapped.insert(file[94..232].to_vec());
        now.fetch_add(1, Relaxed);
    }
    assert_eq!(wrapped.len(), service.calls().0, "every generated data key is used");
    wrapped.len()
}

#[tokio::test]
async fn data_key_is_reused_until_any_limit() {
    let limits = CacheLimits::default();
    assert_eq!(count_data_keys(50, 10, limits).await, 1);
    assert_eq!(count_data_keys(50, 10, CacheLimits { max_messages: 10, ..limits }).await, 5);
    assert_eq!(count_data_keys(50, 10, CacheLimits { max_messages: 1, ..limits }).await, 50);
    assert_eq!(count_data_keys(50, 10, CacheLimits { max_bytes: 100, ..limits }).await, 5);
    assert_eq!(
        count_data_keys(50, 10, CacheLimits { max_bytes: 99, ..limits }).await,
        6,
        "nine messages fit in one data key"
    );
    assert_eq!(
        count_data_keys(50, 10, CacheLimits { max_bytes: 9, ..limits }).await,
        50,
        "an oversized message gets its own data key"
    );
    assert_eq!(count_data_keys(50, 10, CacheLimits { max_age: Duration::from_secs(10), ..limits }).await, 5);
    assert_eq!(
        count_data_keys(4, 70_000, CacheLimits { max_bytes: 140_000, ..limits }).await,
        2,
        "the limit also applies above 64 KiB"
    );
}

#[tokio::test]
async fn streamed_bytes_count_toward_limit() {
    let service = FakeService::new(AMPLE_PERMITS);
    let (keys, _) = caching_provider(&service, CacheLimits { max_bytes: 3_000_000, ..Default::default() });
    for (payload, data_keys) in [(2_000_000, 1), (2_000_000, 1), (1, 2)] {
        encrypt(&keys, &associated_data("acme"), &test_data(payload)[..], tokio::io::sink(), |_| {})
            .await
            .expect("seals");
        assert_eq!(service.calls().0, data_keys);
    }
}

#[tokio::test]
async fn concurrent_callers_share_one_request() {
    let service = FakeService::new(0);
    let (keys, _) = caching_provider(&service, CacheLimits::default());
    let associated_data = associated_data("acme");
    let encrypt_all = || join_all((0..50).map(|_| encrypt_value(&keys, &associated_data, b"x")));
    service.should_refuse.store(1, Relaxed);
    let (refused, ()) = tokio::join!(encrypt_all(), async { service.permits.add_permits(1) });
    assert!(refused.iter().all(|r| r.as_ref().is_err_and(|e| e.reason() == Some(Reason::KeyDisabled))));
    assert_eq!(service.calls().0, 1);
    service.should_refuse.store(0, Relaxed);
    let (files, ()) = tokio::join!(encrypt_all(), async { service.permits.add_permits(1) });
    assert!(files.iter().all(Result::is_ok));
    assert_eq!(service.calls().0, 2, "errors are not cached");
}

/// Fifty callers wait for a data key that allows ten messages. The other forty must load further data keys, one at a
/// time.
#[tokio::test]
async fn waiters_get_next_key_after_exhaustion() {
    let service = FakeService::new(AMPLE_PERMITS);
    let (keys, _) = caching_provider(&service, CacheLimits { max_messages: 10, ..Default::default() });
    let associated_data = associated_data("acme");
    let files = join_all((0..50).map(|_| encrypt_value(&keys, &associated_data, b"x"))).await;
    assert!(files.iter().all(Result::is_ok));
    assert_eq!(service.calls().0, 5);
}

#[tokio::test]
async fn canceled_load_does_not_block_later_calls() {
    let service = FakeService::new(0);
    let (keys, _) = caching_provider(&service, CacheLimits::default());
    let associated_data = associated_data("acme");
    assert!(encrypt_value(&keys, &associated_data, b"x").now_or_never().is_none(), "the call waits for a permit");
    service.permits.add_permits(1);
    encrypt_value(&keys, &associated_data, b"x").await.expect("seals");
    assert_eq!(service.calls().0, 2);
}

#[tokio::test]
async fn files_sharing_data_key_need_one_decrypt() {
    let service = FakeService::new(AMPLE_PERMITS);
    let (keys, now) =
        caching_provider(&service, CacheLimits { max_age: Duration::from_secs(60), ..Default::default() });
    let associated_data = associated_data("acme");
    let mut files = Vec::new();
    for bytes in [0, 1, 65_536, 65_537, 200_000] {
        files.push((bytes, encrypt_value(&keys, &associated_data, &test_data(bytes)).await.expect("seals")));
    }
    for (bytes, file) in &files {
        let decrypted = decrypt_value(&keys, &associated_data, file).await.expect("opens");
        assert!(decrypted.expose() == test_data(*bytes), "{bytes} bytes");
        let mut out = Vec::new();
        let decrypted = decrypt(&keys, &associated_data, &file[..], &mut out, |_| {}).await.expect("opens");
        assert!(out == test_data(*bytes) && decrypted.version == 3, "{bytes} bytes");
    }
    assert_eq!(service.calls(), (1, 1));
    now.fetch_add(60, Relaxed);
    decrypt_value(&keys, &associated_data, &files[1].1).await.expect("opens");
    assert_eq!(service.calls(), (1, 2), "the cached data key expired");
}

/// A data key cached for one context must not decrypt data under another context.
#[tokio::test]
async fn data_keys_are_not_shared_across_contexts() {
    let service = FakeService::new(AMPLE_PERMITS);
    let (keys, _) = caching_provider(&service, CacheLimits::default());
    let file = encrypt_value(&keys, &associated_data("acme"), b"x").await.expect("seals");
    encrypt_value(&keys, &associated_data("other"), b"x").await.expect("seals");
    encrypt_value(&keys, &AssociatedData { aad: b"row 7".to_vec(), ..associated_data("acme") }, b"x")
        .await
        .expect("seals");
    assert_eq!(service.calls(), (3, 0));
    decrypt_value(&keys, &associated_data("acme"), &file).await.expect("opens");
    for wrong in [associated_data("other"), AssociatedData { aad: b"row 7".to_vec(), ..associated_data("acme") }] {
        let error = decrypt_value(&keys, &wrong, &file).await.expect_err("wrong context");
        assert_eq!(error.reason(), Some(Reason::InvalidCiphertext));
    }
}

#[tokio::test]
async fn full_cache_evicts_least_recently_used() {
    let service = FakeService::new(AMPLE_PERMITS);
    let (keys, _) = caching_provider(&service, CacheLimits { capacity: 2, ..Default::default() });
    for (tenant, data_keys) in [("a", 1), ("b", 2), ("a", 2), ("c", 3), ("a", 3), ("b", 4)] {
        encrypt_value(&keys, &associated_data(tenant), b"x").await.expect("seals");
        assert_eq!(service.calls().0, data_keys, "{tenant}");
    }
    assert!(format!("{keys:?}").starts_with("CachingKeyProvider(2 to encrypt, 0 to decrypt, "), "{keys:?}");
}

#[tokio::test]
async fn clear_discards_entries_and_inflight_results() {
    let service = FakeService::new(1);
    let (keys, _) = caching_provider(&service, CacheLimits::default());
    let associated_data = associated_data("acme");
    encrypt_value(&keys, &associated_data, b"x").await.expect("seals");
    keys.clear();
    let clear_then_respond = async {
        keys.clear();
        service.permits.add_permits(1);
    };
    let (encrypted, ()) = tokio::join!(encrypt_value(&keys, &associated_data, b"x"), clear_then_respond);
    encrypted.expect("the waiting caller still succeeds");
    assert_eq!((service.calls().0, keys.0.encrypt_cache.len()), (2, 0));
}

#[test]
fn out_of_range_limits_are_rejected() {
    let valid = CacheLimits::default();
    let reason = |limits: CacheLimits| limits.validate().err().map(|refusal| refusal.reason);
    assert_eq!(reason(valid), None);
    let age = CacheLimits::MAX_AGE;
    let second = Duration::from_secs(1);
    for (limits, expected) in [
        (CacheLimits { capacity: 0, ..valid }, Reason::InvalidArgument),
        (CacheLimits { capacity: CacheLimits::MAX_CAPACITY + 1, ..valid }, Reason::LimitExceeded),
        (CacheLimits { max_age: Duration::ZERO, ..valid }, Reason::InvalidArgument),
        (CacheLimits { max_age: age + second, ..valid }, Reason::LimitExceeded),
        (CacheLimits { max_messages: 0, ..valid }, Reason::InvalidArgument),
        (CacheLimits { max_messages: CacheLimits::MAX_MESSAGES + 1, ..valid }, Reason::LimitExceeded),
        (CacheLimits { max_bytes: 0, ..valid }, Reason::InvalidArgument),
        (CacheLimits { max_bytes: CacheLimits::MAX_BYTES + 1, ..valid }, Reason::LimitExceeded),
    ] {
        assert_eq!(reason(limits), Some(expected), "{limits:?}");
    }
}
