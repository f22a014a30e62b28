//! Tests that search returns the same results with an index, without one, and with a damaged one.

use audit::{Detail, DetailValue, Outcome, Record};
use types::Reason;

use super::*;
use crate::files::Segment;
use crate::limits::{AUDIT_BLOCK_RECORDS, MESSAGE_BYTES_MAX};
use crate::summary::Summary;
use crate::{OutcomeKind, Query};

const COUNT: u64 = 2 * AUDIT_BLOCK_RECORDS + 100;
/// The records before this index are in a compressed segment.
const COMPRESSED: u64 = 2 * AUDIT_BLOCK_RECORDS + 30;
/// Number of events in the cluster log, which is less than one block.
const CLUSTER_COUNT: u64 = 200;

/// The encryption context HMAC of some of the events.
const CONTEXT: [u8; 32] = [0xac; 32];

/// Returns event `n` of a mix of three operators, seven keys, two namespaces and all outcomes.
fn mixed_event(n: u64) -> Event {
    let outcome = match n % 50 {
        7 => Outcome::Deny(Reason::PermissionDenied),
        11 => Outcome::Fail(Reason::KeyDisabled),
        _ => Outcome::Allow,
    };
    let principal = operator(if n % 150 == 3 { "rare" } else { ["ann", "bob"][n as usize % 2] });
    let namespace = if n.is_multiple_of(10) { "pay" } else { "default" };
    let resource = Text::sanitize(&format!("namespaces/{namespace}/keys/key-{}", n % 7));
    let detail = match n % 40 {
        4 => Detail::new().with("context", DetailValue::Hmac(CONTEXT)),
        13 => Detail::new().text("contexts", "0101010101acacacacac"),
        24 => Detail::new().with("context", DetailValue::Hmac([1; 32])),
        _ => Detail::new(),
    };
    let action = if n == 301 { Action::Sign } else { Action::Decrypt };
    Event { outcome, resource, detail, ..Event::allowed(Time(10 * n), principal, action) }
}

async fn populated_store(dir: &Path) -> AuditStore {
    let store = open(dir, &[]).expect("opens");
    let mut receipts = Vec::new();
    for n in 0..COUNT {
        if n == COMPRESSED {
            store.shared.own.rotate(audit::Frontier::new()).await.expect("rotates");
        }
        receipts.push(store.shared.own.append_event(Box::new(mixed_event(n)), Synced).await.expect("queued"));
    }
    for receipt in receipts {
        receipt.recorded().await.expect("recorded");
    }
    let leaves = (0..CLUSTER_COUNT).map(|n| mixed_event(n * 3).into_record(LogName::Cluster, n).to_leaf()).collect();
    store.append_cluster(0, leaves).await.expect("queued").recorded().await.expect("recorded");
    store.compress_closed().await.expect("compresses");
    store
}

fn queries() -> Vec<Query> {
    let any = Query::default();
    vec![
        any.clone(),
        Query { log: Some(LogName::Cluster), ..any.clone() },
        Query { principal: Some(operator("rare")), ..any.clone() },
        Query { principal: Some(operator("unknown")), ..any.clone() },
        Query { resource_prefix: Some("namespaces/pay/".to_owned()), ..any.clone() },
        Query { resource_prefix: Some("namespaces/pay".to_owned()), ..any.clone() },
        // A partial path segment matches nothing.
        Query { resource_prefix: Some("namespaces/default/keys/key".to_owned()), ..any.clone() },
        Query { resource_prefix: Some("namespaces/default/keys/key-3".to_owned()), log: Some(LOG), ..any.clone() },
        Query { from: Some(Time(2_990)), until: Some(Time(3_300)), ..any.clone() },
        Query { outcome: Some(OutcomeKind::Deny), ..any.clone() },
        Query { action: Some(Action::Sign), ..any.clone() },
        Query { context: Some(CONTEXT), ..any.clone() },
        Query { context: Some(CONTEXT), principal: Some(operator("bob")), ..any.clone() },
        Query { outcome: Some(OutcomeKind::Fail), principal: Some(operator("bob")), until: Some(Time(4_000)), ..any },
    ]
}

/// Computes the expected results by checking every event.
fn expected(query: &Query) -> Vec<Record> {
    let node = (0..COUNT).map(|n| mixed_event(n).into_record(LOG, n));
    let cluster = (0..CLUSTER_COUNT).map(|n| mixed_event(n * 3).into_record(LogName::Cluster, n));
    let mut records: Vec<Record> = node
        .chain(cluster)
        .filter(|Record { log, event, .. }| {
            query.log.is_none_or(|filter| filter == *log)
                && query.principal.as_ref().is_none_or(|filter| *filter == event.principal)
                && query.resource_prefix.as_deref().is_none_or(|prefix| {
                    // Compare by path segments.
                    let parts = |text: &str| {
                        text.split('/').filter(|part| !part.is_empty()).map(str::to_owned).collect::<Vec<_>>()
                    };
                    parts(event.resource.as_str()).starts_with(&parts(prefix))
                })
                && query.action.is_none_or(|action| action == event.action)
                && query.from.is_none_or(|from| event.at.0 >= from.0)
                && query.until.is_none_or(|until| event.at.0 < until.0)
                && query.outcome.is_none_or(|kind| kind.as_str() == event.outcome.as_str())
                // Select the events that have this context by event number, which is derived from the timestamp.
                && query.context.is_none_or(|_| [4, 13].contains(&(event.at.0 / 10 % 40)))
        })
        .collect();
    records.sort_by_key(|record| std::cmp::Reverse((record.event.at, record.log, record.index)));
    records
}

async fn search_all(store: &AuditStore, query: &Query, page_size: usize) -> Vec<Record> {
    let mut records = Vec::new();
    let mut token = None;
    loop {
        let page = store.search(query.clone(), page_size, token).await.expect("searches");
        assert!(page.records.len() <= page_size);
        records.extend(page.records);
        match page.next {
            Some(next) => token = Some(next),
            None => return records,
        }
    }
}

async fn assert_search_results(store: &AuditStore, label: &str) {
    for query in queries() {
        let expected = expected(&query);
        let actual = search_all(store, &query, 300).await;
        assert_eq!(actual.len(), expected.len(), "{label}: {query:?}");
        assert!(actual == expected, "{label}: {query:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn record_with_former_names_is_found_by_the_current_ones() {
    let dir = tempfile::tempdir().expect("temp dir");
    let store = open(dir.path(), &[]).expect("opens");
    let leaf = String::from_utf8(cluster_leaf(0)).expect("valid UTF-8").replace("operators/root", "issuers/corp");
    let leaf = leaf.replace("KeyService.RotateKey", "IssuerService.SetIssuer").into_bytes();
    store.append_cluster(0, vec![leaf.clone()]).await.expect("queued").recorded().await.expect("recorded");
    let mut summary = Summary::default();
    summary.push(&audit::Chunk { start: audit::Frontier::new(), leaves: vec![leaf.clone()] });

    let principal = Principal::parse("identityProviders/corp").expect("valid principal");
    let query = Query { principal: Some(principal), action: Some(Action::SetIdentityProvider), ..Query::default() };
    assert_eq!(summary.candidates(&query), [true]);
    let found = search_all(&store, &query, 10).await;
    assert_eq!(found.iter().map(Record::to_leaf).collect::<Vec<_>>(), [leaf]);
}

#[tokio::test(flavor = "multi_thread")]
async fn results_do_not_depend_on_index_state() {
    let dir = tempfile::tempdir().expect("temp dir");
    let store = populated_store(dir.path()).await;
    assert_search_results(&store, "with an index").await;

    let index_dirs = || {
        let entries =
            std::fs::read_dir(dir.path()).expect("lists directory").map(|entry| entry.expect("dir entry").path());
        entries.filter(|path| path.to_string_lossy().contains("index-")).collect::<Vec<_>>()
    };
    let reopen = |store: AuditStore, damage: &dyn Fn(&Path)| {
        drop(store);
        let dirs = index_dirs();
        assert_eq!(dirs.len(), 1, "exactly one index directory");
        damage(&dirs[0]);
        open(dir.path(), &[]).expect("opens")
    };
    let delete = |index: &Path| std::fs::remove_dir_all(index).expect("deletes");
    let garbage = |index: &Path| {
        let path = index.join("db");
        let len = std::fs::metadata(&path).expect("file exists").len() as usize;
        std::fs::write(path, vec![0xa5; len]).expect("damages");
    };
    let truncate = |index: &Path| {
        let path = index.join("db");
        let bytes = std::fs::read(&path).expect("reads");
        std::fs::write(path, &bytes[..bytes.len() / 2]).expect("damages");
    };
    let untouched = |_: &Path| {};
    type Damage<'a> = (&'a str, &'a dyn Fn(&Path));
    let damages: [Damage<'_>; 4] =
        [("untouched", &untouched), ("deleted", &delete), ("garbage", &garbage), ("truncated", &truncate)];
    let mut store = store;
    for (label, damage) in damages {
        store = reopen(store, damage);
        assert_search_results(&store, label).await;
        assert_search_results(&store, &format!("{label}, rebuilt")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_summary_triggers_rebuild() {
    let dir = tempfile::tempdir().expect("temp dir");
    let store = populated_store(dir.path()).await;
    let Some(Segment::Compressed(segment)) = store.shared.own.files.segment_at_or_before(0) else {
        panic!("not compressed")
    };
    let summary = store.shared.index.get(LOG, &segment).expect("compressing stores a summary");
    let rare_action = Query { action: Some(Action::Sign), ..Query::default() };
    assert_eq!(summary.candidates(&rare_action), [false, true, false], "the index rules out blocks");
    store.shared.index.put_raw(LOG, &segment, b"nonsense");
    assert_search_results(&store, "planted").await;
    assert_eq!(store.shared.index.get(LOG, &segment), Some(summary), "the search rebuilt the summary");
}

#[tokio::test]
async fn search_works_when_index_cannot_open() {
    let dir = tempfile::tempdir().expect("temp dir");
    // Put files where sled needs its directory, for the current generation and the next ones.
    std::fs::write(dir.path().join("index-0"), b"in the way").expect("writes");
    std::fs::write(dir.path().join("index-1"), b"in the way").expect("writes");
    std::fs::write(dir.path().join("index-2"), b"in the way").expect("writes");
    let store = populated_store(dir.path()).await;
    assert_search_results(&store, "without an index").await;
}

#[tokio::test]
async fn page_token_is_bound_to_query() {
    let dir = tempfile::tempdir().expect("temp dir");
    let store = populated_store(dir.path()).await;
    let query = Query::default();
    let token = store.search(query.clone(), 10, None).await.expect("searches").next.expect("should be present");
    let other = Query { log: Some(LOG), ..query.clone() };
    for (query, token) in
        [(other, token.clone()), (query.clone(), "nonsense".to_owned()), (query.clone(), String::new())]
    {
        let error = store.search(query, 10, Some(token)).await.expect_err("refused");
        assert!(matches!(error, ReadError::InvalidPageToken));
    }
    for page_size in [1, 7, 97] {
        let query = Query { principal: Some(operator("rare")), ..query.clone() };
        assert!(search_all(&store, &query, page_size).await == expected(&query), "pages of {page_size}");
    }
    let empty_dir = tempfile::tempdir().expect("temp dir");
    let behind = open(empty_dir.path(), &[]).expect("opens").search(query.clone(), 10, Some(token.clone())).await;
    assert!(matches!(behind, Err(ReadError::BehindPageToken(_))), "a node that lacks records must not skip them");
    // Records appended between two pages do not shift the later pages.
    store.append(mixed_event(COUNT), Synced).await.expect("recorded");
    let second = store.search(query.clone(), 10, Some(token)).await.expect("searches").records;
    assert_eq!(second, expected(&query)[10..20]);
    let unknown = Query { log: Some(LogName::Node(NodeId(9))), ..query };
    assert!(matches!(store.search(unknown, 1, None).await, Err(ReadError::UnknownLog(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn page_of_large_records_fits_in_a_response() {
    let dir = tempfile::tempdir().expect("temp dir");
    let store = open(dir.path(), &[]).expect("opens");
    let detail = Detail::new().text("subject_prefixes", &"a".repeat(2_000));
    let leaf = |n: u64| Event { detail: detail.clone(), ..event(n) }.into_record(LogName::Cluster, n).to_leaf();
    store.append_cluster(0, (0..1_000).map(leaf).collect()).await.expect("queued").recorded().await.expect("recorded");

    let found = store.search(Query::default(), 1_000, None).await.expect("searches").records;
    let listed = store.records(LogName::Cluster, 0, 1_000).await.expect("reads");
    for page in [found, listed] {
        let bytes: usize = page.iter().map(|record| record.to_leaf().len()).sum();
        assert!((1..MESSAGE_BYTES_MAX / 2).contains(&bytes), "{bytes}");
    }
    let all = search_all(&store, &Query::default(), 1_000).await;
    assert!(all.iter().map(|record| record.index).eq((0..1_000_u64).rev()));
}

#[tokio::test]
async fn search_by_time_finds_records_on_both_sides_of_a_step_back() {
    let dir = tempfile::tempdir().expect("creates a directory");
    let store = open(dir.path(), &[]).expect("opens");
    for (index, at) in [100, 900, 101, 5, 102, 900, 103].into_iter().enumerate() {
        if index == 4 {
            store.shared.own.rotate(audit::Frontier::new()).await.expect("rotates");
        }
        store.append(Event { at: Time(at), ..event(0) }, Synced).await.expect("recorded");
    }
    store.compress_closed().await.expect("compresses");
    let query = Query { from: Some(Time(100)), until: Some(Time(200)), ..Query::default() };
    let found: Vec<u64> = search_all(&store, &query, 1).await.iter().map(|record| record.index).collect();
    assert_eq!(found, [6, 4, 2, 0]);
}
