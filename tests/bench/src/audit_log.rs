//! Measures the audit store without a node: bytes per record at rest, search by principal, and the time to open it.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Instant;

use audit::{Detail, DetailValue, Event, Head, Text};
use audit_store::{AuditStore, Durability, Query};
use crypto::entropy;
use types::{Action, FrontEnd, NodeId, Principal, Time};

use crate::cluster::KEY;
use crate::load::{as_f64, run_all};
use crate::report::{Row, median};
use crate::{BenchConfig, BoxError, MIB};

/// Number of workloads, which call in random order.
const WORKLOADS: u8 = 16;
/// The workload that made only the first call.
const RARE_WORKLOAD: u8 = WORKLOADS;
/// Records written between compressions, which limits the disk space that the benchmark needs.
const RECORDS_PER_COMPRESSION: u64 = 1_000_000;
/// The default limit of `chancery audit search`.
const SEARCH_LIMIT: usize = 100;
const SEARCH_TARGET_MS: f64 = 1_000.0;

/// Fills stores in `dir` with `Encrypt` records and measures them.
pub(crate) async fn compare(dir: &Path, bench_config: BenchConfig) -> Result<Vec<Row>, BoxError> {
    let BenchConfig { audit_records: records, runs, .. } = bench_config;
    let small = dir.join("audit-small");
    let large = dir.join("audit-large");
    let context: [u8; 32] = entropy::array();
    let store = fill(&dir.join("audit-one-context"), records, || context).await?;
    let mut rows = vec![measure_size(&store, records, "one context").await?];
    drop(store);

    let store = fill(&large, records, entropy::array::<32>).await?;
    rows.push(measure_size(&store, records, "distinct contexts").await?);
    for (label, number, expected) in [("one old record", RARE_WORKLOAD, 1), ("a common one", 1, SEARCH_LIMIT)] {
        let mut times = Vec::new();
        for _ in 0..runs {
            times.push(time_search(&store, workload(number)?, expected).await?);
        }
        let value = median(times.into_iter());
        rows.push(Row {
            name: format!("Audit search of {records} by principal, {label}"),
            value,
            unit: "ms",
            baseline: "the target".to_owned(),
            baseline_value: SEARCH_TARGET_MS,
            ratio: SEARCH_TARGET_MS / value,
        });
    }

    let large_head = close(store)?;
    let small_head = close(fill(&small, records / 10, entropy::array::<32>).await?)?;
    let value = time_open(&large, large_head, runs)?;
    let baseline_value = time_open(&small, small_head, runs)?;
    rows.push(Row {
        name: format!("Audit store opened with {records} records"),
        value,
        unit: "ms",
        baseline: format!("with {} records", small_head.size),
        baseline_value,
        ratio: baseline_value / value,
    });
    Ok(rows)
}

fn open(dir: &Path, committed: &[Head]) -> Result<AuditStore, BoxError> {
    Ok(AuditStore::open(dir, NodeId(1), committed, Some(MIB))?)
}

/// Closes the store and returns the head of its node log.
fn close(store: AuditStore) -> Result<Head, BoxError> {
    Ok(store.head(store.node_log()).ok_or("the store has no node log")?)
}

fn workload(number: u8) -> Result<Principal, BoxError> {
    Ok(Principal::parse(&format!("spiffe://example.org/ns/default/web-{number}")).ok_or("invalid principal")?)
}

/// Creates a store with `records` records, one per millisecond. `context` returns the HMAC of a record's context.
async fn fill(dir: &Path, records: u64, context: impl Fn() -> [u8; 32]) -> Result<AuditStore, BoxError> {
    let store = open(dir, &[])?;
    let start = launcher::now().0 - records;
    for first in (0..records).step_by(usize::try_from(RECORDS_PER_COMPRESSION)?) {
        let indexes = first..records.min(first + RECORDS_PER_COMPRESSION);
        run_all(1_024, indexes.map(|index| append(&store, index, Time(start + index), context()))).await?;
        store.compress_closed().await?;
    }
    Ok(store)
}

async fn append(store: &AuditStore, index: u64, at: Time, context: [u8; 32]) -> Result<(), BoxError> {
    let number = if index == 0 { RARE_WORKLOAD } else { u8::from_le_bytes(entropy::array()) % WORKLOADS };
    let mut event = Event::allowed(at, workload(number)?, Action::Encrypt);
    event.resource = Text::sanitize(KEY);
    event.source = Some(SocketAddr::from(([10, 0, 3, number], 41_234)));
    event.front_end = Some(FrontEnd::Grpc);
    event.detail = Detail::new().count("version", 1).with("context", DetailValue::Hmac(context));
    store.append(event, Durability::Synced).await?;
    Ok(())
}

async fn measure_size(store: &AuditStore, records: u64, label: &str) -> Result<Row, BoxError> {
    let newest = store.leaves(store.node_log(), records - 1, 1).await?;
    let baseline_value = as_f64(newest.first().ok_or("the log is empty")?.len() as u64);
    let value = as_f64(store.used_bytes()) / as_f64(records);
    Ok(Row {
        name: format!("Audit record of Encrypt at rest, {label}"),
        value,
        unit: "bytes",
        baseline: "its JSON".to_owned(),
        baseline_value,
        ratio: baseline_value / value,
    })
}

/// Returns the milliseconds needed to find a principal's newest records, of which there must be `expected`.
async fn time_search(store: &AuditStore, principal: Principal, expected: usize) -> Result<f64, BoxError> {
    let query = Query { principal: Some(principal), ..Query::default() };
    let started = Instant::now();
    let mut found = 0;
    let mut token = None;
    loop {
        let page = store.search(query.clone(), SEARCH_LIMIT - found, token).await?;
        found += page.records.len();
        token = page.next;
        if token.is_none() || found >= SEARCH_LIMIT {
            break;
        }
    }
    if found != expected {
        return Err(format!("the search found {found} records instead of {expected}").into());
    }
    Ok(started.elapsed().as_secs_f64() * 1e3)
}

/// Returns the median milliseconds needed to open the store.
fn time_open(dir: &Path, head: Head, runs: usize) -> Result<f64, BoxError> {
    let mut times = Vec::new();
    for _ in 0..runs {
        let started = Instant::now();
        let _store = open(dir, &[head])?;
        times.push(started.elapsed().as_secs_f64() * 1e3);
    }
    Ok(median(times.into_iter()))
}
