//! Tests for streaming encryption and decryption: truncation is detected, memory use is bounded, and a stream ends when
//! the key may no longer be used.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "a test should panic if its setup fails")]

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use chancery_client::{Client, Error};
use proto::audit::v1 as audit;
use proto::kms::v1 as kms;
use proto::rpc::{RpcChannel as _, Streaming};
use tokio::sync::mpsc;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use transport::checksums::Checksummed as _;
use types::Reason;

use crate::support::keys::create_request;
use crate::support::{Cluster, wait_until};

const PARENT: &str = "namespaces/default";
const SEGMENT_BYTES: usize = 65_536;

async fn create_key(client: &Client, id: &str, usage_limit: Option<kms::UsageLimits>) -> String {
    let request = kms::CreateKeyRequest { usage_limit, ..create_request(id) };
    client.keys().create(request).await.expect("creates").name
}

fn encrypt_messages(name: &str, chunks: impl IntoIterator<Item = Vec<u8>>) -> Vec<kms::EncryptStreamRequest> {
    let context = [("tenant".to_owned(), "acme".to_owned())].into();
    let start = kms::EncryptStreamStart { name: name.into(), context, ..Default::default() };
    let first = kms::EncryptStreamRequest { start: Some(start), ..Default::default() };
    let data = chunks.into_iter().map(|plaintext| {
        let mut message = kms::EncryptStreamRequest { plaintext, ..Default::default() };
        message.add_checksums();
        message
    });
    [first].into_iter().chain(data).collect()
}

fn decrypt_messages(tenant: &str, ciphertext: &[u8]) -> Vec<kms::DecryptStreamRequest> {
    let context = [("tenant".to_owned(), tenant.to_owned())].into();
    let start = kms::DecryptStreamStart { parent: PARENT.into(), context, ..Default::default() };
    // Use a chunk size that does not align with the segment size.
    let chunks = ciphertext
        .chunks(50_001)
        .map(|chunk| kms::DecryptStreamRequest { ciphertext: chunk.into(), ..Default::default() });
    let mut messages: Vec<_> = chunks.collect();
    messages[0].start = Some(start);
    messages
}

/// Reads a response stream to its end. Returns the data received and the error reason, if any.
async fn read_to_end<M: prost::Message + Default>(
    response: Result<tonic::Response<Streaming<M>>, Status>,
    extract: fn(M) -> Vec<u8>,
) -> (Vec<u8>, Option<Reason>) {
    let mut response = match response {
        Ok(response) => response.into_inner(),
        Err(status) => return (Vec::new(), Error::from_status(&status).reason()),
    };
    let mut received = Vec::new();
    loop {
        match response.message().await {
            Ok(Some(message)) => received.extend(extract(message)),
            Ok(None) => return (received, None),
            Err(status) => return (received, Error::from_status(&status).reason()),
        }
    }
}

fn checked_ciphertext(message: kms::EncryptStreamResponse) -> Vec<u8> {
    assert!(message.ciphertext_crc32c.is_some() && message.verify_checksums().is_ok() && message.version == 1);
    message.ciphertext
}

fn checked_plaintext(message: kms::DecryptStreamResponse) -> Vec<u8> {
    assert!(
        message.plaintext_crc32c.is_some() && message.verify_checksums().is_ok() && message.key.ends_with("/orders")
    );
    message.plaintext
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn stream_round_trips_and_detects_truncation() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let name = create_key(&client, "orders", None).await;
    let raw = cluster.channel(0);
    for length in [0, 1, SEGMENT_BYTES, 3 * SEGMENT_BYTES, 3 * SEGMENT_BYTES + 7] {
        let data: Vec<u8> = (0..length).map(|n| (n % 251) as u8).collect();
        let chunks = data.chunks(70_000).map(<[u8]>::to_vec).collect::<Vec<_>>();
        let (ciphertext, end_reason) =
            read_to_end(raw.streaming(tokio_stream::iter(encrypt_messages(&name, chunks))).await, checked_ciphertext)
                .await;
        assert_eq!(end_reason, None);
        let (plaintext, end_reason) = read_to_end(
            raw.streaming(tokio_stream::iter(decrypt_messages("acme", &ciphertext))).await,
            checked_plaintext,
        )
        .await;
        assert!(plaintext == data && end_reason.is_none(), "round trip of {length} bytes failed: {end_reason:?}");
        if length <= SEGMENT_BYTES {
            continue;
        }
        // A truncated ciphertext yields only authenticated plaintext, and then an error.
        let truncated = &ciphertext[..90 + 2 * (SEGMENT_BYTES + 16)];
        let (plaintext, end_reason) = read_to_end(
            raw.streaming(tokio_stream::iter(decrypt_messages("acme", truncated))).await,
            checked_plaintext,
        )
        .await;
        assert_eq!((plaintext.len(), end_reason), (SEGMENT_BYTES, Some(Reason::InvalidCiphertext)));
        assert_eq!(plaintext, data[..SEGMENT_BYTES]);
        let (empty, end_reason) =
            read_to_end(raw.streaming(tokio_stream::iter(decrypt_messages("b", &ciphertext))).await, checked_plaintext)
                .await;
        assert_eq!((empty.len(), end_reason), (0, Some(Reason::InvalidCiphertext)));
    }
    let search = audit::SearchRequest { resource: name, page_size: 1_000, ..Default::default() };
    let records = client.audit().search(search).await.expect("searches").records;
    let count_records = |action: &str, stream: &str| {
        let matching = records.iter().filter(|record| record.action == action);
        matching.filter(|record| record.detail.get("stream").is_some_and(|state| state == stream)).count()
    };
    let encrypted =
        ["started", "completed", "aborted"].map(|state| count_records("CryptoService.EncryptStream", state));
    let decrypted =
        ["started", "completed", "aborted"].map(|state| count_records("CryptoService.DecryptStream", state));
    assert_eq!((encrypted, decrypted), ([5, 5, 0], [7, 5, 2]));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn invalid_streams_are_rejected() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let name = create_key(&client, "orders", None).await;
    let raw = cluster.channel(0);
    let end_reason = async |messages: Vec<kms::EncryptStreamRequest>| {
        read_to_end(raw.streaming(tokio_stream::iter(messages)).await, checked_ciphertext).await.1
    };
    assert_eq!(end_reason(Vec::new()).await, Some(Reason::InvalidArgument), "a stream needs a start message");
    assert_eq!(end_reason(vec![kms::EncryptStreamRequest::default()]).await, Some(Reason::InvalidArgument));
    assert_eq!(end_reason(encrypt_messages("namespaces/default/keys/nowhere", [])).await, Some(Reason::NotFound));
    let two_starts = [encrypt_messages(&name, []), encrypt_messages(&name, [])].concat();
    assert_eq!(end_reason(two_starts).await, Some(Reason::InvalidArgument));
    let mut corrupted = encrypt_messages(&name, [b"what it was".to_vec()]);
    corrupted[1].plaintext = b"what it is".to_vec();
    assert_eq!(end_reason(corrupted).await, Some(Reason::ChecksumMismatch));
    // An oversized message after a valid start must not look like success: gRPC reports `OK` for a stream that simply
    // stops.
    assert_eq!(end_reason(encrypt_messages(&name, [vec![0; 1 << 20]])).await, Some(Reason::LimitExceeded));

    // A ciphertext identifies its format, so `DecryptStream` rejects the output of unary `Encrypt`.
    let encrypt = kms::EncryptRequest { name: name.clone(), plaintext: b"x".to_vec(), ..Default::default() };
    let unary = client.crypto().encrypt(encrypt).await.expect("encrypts").ciphertext;
    let (_, end_reason) =
        read_to_end(raw.streaming(tokio_stream::iter(decrypt_messages("acme", &unary))).await, checked_plaintext).await;
    assert_eq!(end_reason, Some(Reason::InvalidArgument));
    let (_, end_reason) =
        read_to_end(raw.streaming(tokio_stream::iter(decrypt_messages("acme", &unary[..89]))).await, checked_plaintext)
            .await;
    assert_eq!(end_reason, Some(Reason::InvalidArgument));
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn stream_ends_on_disable_or_usage_limit() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let name = create_key(&client, "orders", None).await;
    let raw = cluster.channel(0);
    let input = tokio_stream::iter(encrypt_messages(&name, [vec![7; 3 * SEGMENT_BYTES]]));
    let (ciphertext, _) = read_to_end(raw.streaming(input).await, checked_ciphertext).await;

    let (encrypt_tx, messages) = mpsc::channel(1);
    let [start, chunk] = encrypt_messages(&name, [vec![7; 2 * SEGMENT_BYTES]]).try_into().expect("should fit");
    encrypt_tx.send(start).await.expect("send stream message");
    let mut encrypted =
        raw.streaming(ReceiverStream::new(messages)).await.expect("encrypt_stream should succeed").into_inner();
    assert_eq!(encrypted.message().await.expect("stream should continue").expect("header").ciphertext.len(), 90);
    encrypt_tx.send(chunk.clone()).await.expect("send stream message");
    assert_eq!(
        encrypted.message().await.expect("stream should continue").expect("encrypted segment").ciphertext.len(),
        SEGMENT_BYTES + 16
    );

    let (decrypt_tx, messages) = mpsc::channel(1);
    let mut chunks = decrypt_messages("acme", &ciphertext).into_iter();
    decrypt_tx.send(chunks.next().expect("first chunk")).await.expect("send stream message");
    let mut decrypted =
        raw.streaming(ReceiverStream::new(messages)).await.expect("decrypt_stream should succeed").into_inner();
    // The second chunk completes the first segment, but no other.
    decrypt_tx.send(chunks.next().expect("second chunk")).await.expect("send stream message");
    assert_eq!(
        decrypted.message().await.expect("stream should continue").expect("decrypted segment").plaintext.len(),
        SEGMENT_BYTES
    );

    client.keys().disable(kms::DisableKeyRequest { name: name.clone(), ..Default::default() }).await.expect("disables");
    encrypt_tx.send(chunk).await.expect("send stream message");
    let status = encrypted.message().await.expect_err("key is disabled");
    assert_eq!(Error::from_status(&status).reason(), Some(Reason::KeyDisabled));
    decrypt_tx.send(chunks.next().expect("third chunk")).await.expect("send stream message");
    drop(decrypt_tx);
    let status = decrypted.message().await.expect_err("key is disabled");
    assert_eq!(Error::from_status(&status).reason(), Some(Reason::KeyDisabled));

    let usage_limit = kms::UsageLimits { uses: 0, bytes: 3 * SEGMENT_BYTES as u64 };
    let limited = create_key(&client, "limited", Some(usage_limit)).await;
    let chunks = vec![vec![7; SEGMENT_BYTES]; 5];
    let (ciphertext, end_reason) =
        read_to_end(raw.streaming(tokio_stream::iter(encrypt_messages(&limited, chunks))).await, checked_ciphertext)
            .await;
    assert_eq!((ciphertext.len(), end_reason), (90 + 2 * (SEGMENT_BYTES + 16), Some(Reason::UsageExhausted)));
    cluster.stop_all().await;
}

/// While the client does not read the response, the server stops encrypting and therefore stops consuming input.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn unread_response_applies_backpressure() {
    const CHUNK_COUNT: usize = 512;
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let name = create_key(&client, "orders", None).await;
    let raw = cluster.channel(0);
    let consumed = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&consumed);
    let messages =
        tokio_stream::iter(encrypt_messages(&name, vec![vec![7; SEGMENT_BYTES]; CHUNK_COUNT])).map(move |message| {
            counter.fetch_add(1, Ordering::Relaxed);
            message
        });
    let response = raw.streaming(messages).await;
    // Wait until no message has been consumed for a while.
    let mut last = 0;
    let mut idle_polls = 0;
    wait_until("the stream to stall", || {
        let now = consumed.load(Ordering::Relaxed);
        idle_polls = if now == last { idle_polls + 1 } else { 0 };
        last = now;
        std::future::ready(idle_polls > 25)
    })
    .await;
    assert!(
        (1..CHUNK_COUNT / 2).contains(&last),
        "{last} of {CHUNK_COUNT} messages were consumed although the response was not read"
    );
    let (ciphertext, end_reason) = read_to_end(response, checked_ciphertext).await;
    assert_eq!((ciphertext.len(), end_reason), (90 + CHUNK_COUNT * (SEGMENT_BYTES + 16), None));
    cluster.stop_all().await;
}
