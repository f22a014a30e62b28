//! Measures masking, subject keys and compliance reports through the API, and compares each with its target.
//!
//! Each part uses a new node with the default rate limits, so that its peak memory is its own.

use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use proto::compliance::v1::GenerateComplianceReportRequest;
use proto::kms::v1 as wire;
use proto::rpc::RpcChannel as _;
use tonic::transport::Channel;
use types::limits::{BATCH_ITEMS_MAX, MASKING_VALUES_MAX};

use crate::cluster::{Cluster, NAMESPACE};
use crate::identities::limit_row;
use crate::load::{self, as_f64};
use crate::report::{self, Row, median};
use crate::{BenchConfig, BoxError, unseal};

/// Performance target for masking, in values per second.
const MASKING_RATE_MIN: f64 = 50_000.0;
/// Performance target for a node with a million subjects.
const MEMORY_MIB_MAX: f64 = 1_024.0;
/// An erasure has no performance target. This is how long `chancery privacy subject erase` waits for a receipt by
/// default.
const RECEIPT_WAIT_S: f64 = 120.0;
/// Performance target for a report over 100,000 keys.
const REPORT_S_MAX: f64 = 5.0;
/// Concurrent calls, each with a full batch.
const IN_FLIGHT: usize = 8;
/// Delay before repeating a call that was rate limited, or whose receipt is not ready.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_secs(600);

/// Runs the benchmarks in subdirectories of `dir`. Returns the results that it has not printed.
pub(crate) async fn compare(dir: &Path, bench_config: BenchConfig) -> Result<Vec<Row>, BoxError> {
    // Print immediately, so that a later failure does not lose these results.
    report::print(&masking(&dir.join("masking"), bench_config).await?);
    report::print(&subjects(&dir.join("subjects"), bench_config.subjects).await?);
    Ok(vec![compliance_report(&dir.join("report"), bench_config).await?])
}

/// Measures how many card numbers each algorithm masks per second.
async fn masking(dir: &Path, bench_config: BenchConfig) -> Result<Vec<Row>, BoxError> {
    let node = Cluster::bootstrap(dir, 1).await?;
    let channel = node.channel()?;
    let values: Vec<String> = (0..MASKING_VALUES_MAX).map(card_number).collect();
    let cards = wire::MaskingSettings { template: wire::MaskingTemplate::CardNumber.into(), ..Default::default() };
    let mut rows = Vec::new();
    for (label, algorithm, masking) in [
        ("FF1", wire::Algorithm::Ff1Aes256, Some(cards)),
        ("AES-SIV", wire::Algorithm::Aes256Siv, None),
        ("tokens", wire::Algorithm::HmacSha256Token, None),
    ] {
        let parent = NAMESPACE.to_owned();
        let key_id = label.to_lowercase();
        let name = format!("{parent}/keys/{key_id}");
        let key = wire::CreateKeyRequest { parent, key_id, algorithm: algorithm.into(), masking, ..Default::default() };
        node.client.keys().create(key).await?;
        let request = wire::MaskRequest { name, version: 1, values: values.clone(), ..Default::default() };
        mask(&channel, &request).await?;
        let mut rates = Vec::new();
        for _ in 0..bench_config.runs {
            let run = load::closed_loop(IN_FLIGHT, bench_config.window, || mask(&channel, &request)).await?;
            rates.push(run.rate() * as_f64(MASKING_VALUES_MAX as u64));
        }
        let value = median(rates.into_iter());
        rows.push(Row {
            name: format!("Mask card numbers, {label}, batches of {MASKING_VALUES_MAX}, wall"),
            value,
            unit: "values/s",
            baseline: "target".to_owned(),
            baseline_value: MASKING_RATE_MIN,
            ratio: value / MASKING_RATE_MIN,
        });
    }
    node.stop()?;
    Ok(rows)
}

/// Measures an urgent erasure among `count` subjects, and the node's peak memory. The erasure takes two snapshots.
async fn subjects(dir: &Path, count: usize) -> Result<Vec<Row>, BoxError> {
    let node = Cluster::bootstrap(dir, 1).await?;
    let channel = node.channel()?;
    let batches = (0..count).step_by(BATCH_ITEMS_MAX).map(|first| first..count.min(first + BATCH_ITEMS_MAX));
    load::run_all(IN_FLIGHT, batches.map(|numbers| create_subjects(&channel, numbers))).await?;

    let client = channel;
    let parent = NAMESPACE.to_owned();
    let list = wire::ListSubjectsRequest { parent: parent.clone(), page_size: 1, ..Default::default() };
    let page = client.unary(list).await?.into_inner();
    if page.active_count != count as u64 {
        return Err(format!("the node has {} subjects instead of {count}", page.active_count).into());
    }
    let name = page.subjects.into_iter().next().ok_or("the node lists no subject")?.name;
    let erase = wire::EraseSubjectsRequest {
        parent,
        names: vec![name.clone()],
        erase_now: true,
        request_id: chancery_client::api::request_id(),
        ..Default::default()
    };
    let receipt = wire::GetErasureReceiptRequest { name, ..Default::default() };
    let start = Instant::now();
    client.unary(erase).await?;
    while client.unary(receipt.clone()).await?.into_inner().receipt.is_empty() {
        if start.elapsed() > TIMEOUT {
            return Err("timed out waiting for the erasure receipt".into());
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    let seconds = start.elapsed().as_secs_f64();
    let peak_mib = as_f64(node.usage()?.peak_kib) / 1_024.0;
    node.stop()?;
    Ok(vec![
        limit_row(&format!("peak node memory with {count} subjects"), peak_mib, "MiB", MEMORY_MIB_MAX),
        limit_row(&format!("urgent erasure to receipt, {count} subjects"), seconds, "s", RECEIPT_WAIT_S),
    ])
}

/// Measures the time to download a report for all frameworks. No key rotates, so each one is also a violation.
async fn compliance_report(dir: &Path, bench_config: BenchConfig) -> Result<Row, BoxError> {
    let node = Cluster::bootstrap(dir, 1).await?;
    let keys = bench_config.report_keys;
    unseal::create_keys(&node, keys).await?;
    let client = node.channel()?;
    let mut seconds = Vec::new();
    let mut bytes = 0;
    for _ in 0..bench_config.runs {
        let start = Instant::now();
        let mut last_file = String::new();
        let request = GenerateComplianceReportRequest::default();
        let mut stream = client.server_streaming(request).await?.into_inner();
        bytes = 0;
        while let Some(chunk) = stream.message().await? {
            bytes += chunk.data.len();
            last_file = chunk.file;
        }
        if last_file != "manifest" {
            return Err("the report ended without its manifest".into());
        }
        seconds.push(start.elapsed().as_secs_f64());
    }
    node.stop()?;
    let name = format!("compliance report of {} KiB, {keys} keys", bytes / 1_024);
    Ok(limit_row(&name, median(seconds.into_iter()), "s", REPORT_S_MAX))
}

/// Masks one batch. It waits while the caller is rate limited, as the SDK does, so the limit bounds the result.
async fn mask(channel: &Channel, request: &wire::MaskRequest) -> Result<(), BoxError> {
    let start = Instant::now();
    let response = loop {
        match channel.unary(request.clone()).await {
            Err(status) if status.code() == tonic::Code::ResourceExhausted && start.elapsed() < TIMEOUT => {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            response => break response?.into_inner(),
        }
    };
    check_items(request.values.len(), response.results.into_iter().map(|result| result.error))
}

/// Creates subjects as applications do, by encrypting for them.
async fn create_subjects(channel: &Channel, numbers: Range<usize>) -> Result<(), BoxError> {
    let item = |n: usize| wire::SubjectPlaintext {
        subject_id: format!("customer-{n}@example.org"),
        plaintext: vec![7; 32],
        ..Default::default()
    };
    let count = numbers.len();
    let request = wire::EncryptForSubjectRequest { parent: NAMESPACE.into(), items: numbers.map(item).collect() };
    let response = channel.unary(request).await?.into_inner();
    check_items(count, response.results.into_iter().map(|result| result.error))
}

/// Checks that a batch has `count` results, none of which is an error.
fn check_items(count: usize, errors: impl ExactSizeIterator<Item = Option<wire::ItemError>>) -> Result<(), BoxError> {
    if errors.len() != count {
        return Err("a batch has the wrong number of results".into());
    }
    match errors.flatten().next() {
        Some(error) => Err(format!("an item in a batch failed: {}", error.message).into()),
        None => Ok(()),
    }
}

/// Returns a 16-digit number that passes the Luhn check.
fn card_number(n: usize) -> String {
    let start = format!("411111{n:09}");
    let digits = start.bytes().map(|byte| usize::from(byte - b'0'));
    let weighted = digits.zip([2_usize, 1].into_iter().cycle()).map(|(digit, weight)| digit * weight);
    let sum: usize = weighted.map(|product| product / 10 + product % 10).sum();
    format!("{start}{}", (10 - sum % 10) % 10)
}
