//! Tests for delivery to the file, syslog and OTLP sinks, with real listeners.
#![expect(clippy::expect_used, clippy::indexing_slicing, reason = "a test should panic if its setup fails")]

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use proto::kms::v1 as kms;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use serde_json::Value;
use server::config::AuditSettings;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use crate::support::{Cluster, ClusterOptions, wait_until};
use crate::svid_revocation::{Workload, host_certificate};

type Events = Arc<Mutex<Vec<Value>>>;

/// Serves syslog over TLS 1.2. Like a receiver that is killed, it reads from the first connection and stores nothing.
async fn serve_syslog(listener: TcpListener, identity: Workload, events: Events) {
    let chain = identity.chain.iter().map(|der| CertificateDer::from(der.clone())).collect();
    let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(identity.key.to_pkcs8().expose().to_vec()));
    let tls = rustls::ServerConfig::builder_with_provider(crypto::tls::web_provider())
        .with_protocol_versions(&[&rustls::version::TLS12])
        .expect("TLS 1.2")
        .with_no_client_auth()
        .with_single_cert(chain, key)
        .expect("certificate should match key");
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let mut is_first = true;
    while let Ok((tcp, _)) = listener.accept().await {
        let Ok(mut stream) = acceptor.accept(tcp).await else { continue };
        if std::mem::take(&mut is_first) {
            stream.read_u8().await.expect("reads");
            stream.shutdown().await.expect("closes");
            continue;
        }
        let mut text = String::new();
        if stream.read_to_string(&mut text).await.is_err() {
            continue;
        }
        let mut rest = text.as_str();
        while let Some((length, tail)) = rest.split_once(' ') {
            let (message, tail) = tail.split_at(length.parse().expect("octet count"));
            let json = message.splitn(8, ' ').last().expect("message");
            events.lock().push(serde_json::from_str(json).expect("JSON"));
            rest = tail;
        }
    }
}

/// Serves OTLP. It requires a token, accepts at most two records per request, and returns 503 until `is_up` is set.
async fn serve_otlp(listener: TcpListener, is_up: Arc<AtomicBool>, events: Events) {
    let export = move |headers: HeaderMap, body: String| {
        let request: Value = serde_json::from_str(&body).expect("JSON");
        let records = request["resourceLogs"][0]["scopeLogs"][0]["logRecords"].as_array().expect("records");
        let status = if headers.get("authorization").is_none_or(|value| value != "Bearer token") {
            StatusCode::UNAUTHORIZED
        } else if !is_up.load(Ordering::Relaxed) {
            StatusCode::SERVICE_UNAVAILABLE
        } else if records.len() > 2 {
            StatusCode::PAYLOAD_TOO_LARGE
        } else {
            let bodies = records.iter().map(|record| record["body"]["stringValue"].as_str().expect("body"));
            events.lock().extend(bodies.map(|body| serde_json::from_str::<Value>(body).expect("JSON")));
            StatusCode::OK
        };
        std::future::ready(status)
    };
    let router = axum::Router::new().route("/v1/logs", axum::routing::post(export));
    axum::serve(listener, router).await.expect("serves");
}

/// Returns whether the last change and the last call have arrived, and checks that no earlier record is missing.
fn is_complete(events: &[Value]) -> bool {
    for log in ["cluster", "node-1"] {
        let of_log = events.iter().filter(|event| event["metadata"]["log_name"] == log);
        let indexes: BTreeSet<u64> = of_log.filter_map(|event| event["metadata"]["sequence"].as_u64()).collect();
        assert!(indexes.iter().copied().eq(0..indexes.len() as u64), "{log} has a hole: {indexes:?}");
    }
    let has = |operation: &str| events.iter().any(|event| event["api"]["operation"] == operation);
    has("KeyService.CreateKey") && has("CryptoService.Encrypt")
}

async fn metric(cluster: &Cluster, name: &str, sink: &str) -> Option<u64> {
    let prefix = format!("chancery_audit_sink_{name}{{sink=\"{sink}\"}} ");
    cluster.metrics(0).await.lines().find_map(|line| line.strip_prefix(prefix.as_str())?.parse().ok())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn sinks_get_every_record_despite_outages_and_a_hung_sink() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let [file, ca_file, headers] = ["audit.jsonl", "ca.pem", "headers"].map(|name| dir.path().join(name));
    transport::private_file::write(&headers, b"Authorization: Bearer token\n").expect("writes");
    // The cluster issues no certificate for the address of a node.
    let bind = async || TcpListener::bind("127.0.0.9:0").await.expect("binds");
    let syslog = bind().await;
    let otlp = bind().await;
    let hung = bind().await;
    let [syslog_port, otlp_port, hung_port] =
        [&syslog, &otlp, &hung].map(|listener| listener.local_addr().expect("bound").port());
    let settings = format!(
        "sinks = [
            {{ name = 'hung', type = 'otlp', endpoint = 'http://127.0.0.9:{hung_port}' }},
            {{ name = 'file', type = 'file', path = {file:?} }},
            {{ name = 'syslog', type = 'syslog', address = '127.0.0.9:{syslog_port}', ca_file = {ca_file:?} }},
            {{ name = 'otlp', type = 'otlp', endpoint = 'http://127.0.0.9:{otlp_port}', headers_file = {headers:?} }},
        ]"
    );
    let sinks = toml::from_str::<AuditSettings>(&settings).expect("valid settings").sinks;
    let syslog_events = Events::default();
    let otlp_events = Events::default();
    let is_up = Arc::new(AtomicBool::new(false));
    tokio::spawn(serve_otlp(otlp, Arc::clone(&is_up), Arc::clone(&otlp_events)));
    let cluster = Cluster::form_with_options(ClusterOptions { sinks, ..ClusterOptions::default() }).await;
    let client = cluster.client().await;

    let (identity, root) = host_certificate("127.0.0.9");
    std::fs::write(&ca_file, ca::certificate_pem(&root)).expect("writes");
    tokio::spawn(serve_syslog(syslog, identity, Arc::clone(&syslog_events)));

    let parent = "namespaces/default".to_owned();
    let key_id = "orders".to_owned();
    client.keys().create(kms::CreateKeyRequest { parent, key_id, ..Default::default() }).await.expect("creates");
    let name = "namespaces/default/keys/orders".to_owned();
    let plaintext = b"an order".to_vec();
    client.crypto().encrypt(kms::EncryptRequest { name, plaintext, ..Default::default() }).await.expect("encrypts");

    wait_until("the outage to be counted", || async { metric(&cluster, "failures_total", "otlp").await > Some(0) })
        .await;
    is_up.store(true, Ordering::Relaxed);
    wait_until("every sink to get the records", || async {
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let lines: Vec<Value> = text.lines().map_while(|line| serde_json::from_str(line).ok()).collect();
        is_complete(&lines) && is_complete(&syslog_events.lock()) && is_complete(&otlp_events.lock())
    })
    .await;
    wait_until("the cursors to be committed", || async { metric(&cluster, "lag_records", "file").await == Some(0) })
        .await;
    assert!(metric(&cluster, "lag_records", "hung").await > Some(0));
    cluster.stop_all().await;
}
