//! Sends finished spans to the `[tracing]` receiver, as OTLP over HTTP in the JSON encoding. Unlike the other
//! controllers, it also runs while the node is sealed. Spans that cannot be delivered are counted and dropped.

use std::sync::Arc;
use std::time::Duration;

use audit_service::controllers::sinks::otlp::Exporter;
use config::TracingConfig;
use kernel::common::trace::{SpanData, SpanKind};
use kernel::node::Node;
use serde_json::{Value, json};

/// The pause between exports.
const EXPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Exports spans until the node stops. Returns immediately unless tracing is configured.
pub(crate) async fn run(node: Arc<Node>) {
    let (Some(config), Some(tracer)) = (&node.config.tracing, &node.tracer) else { return };
    let start = request_start(&node.api_address);
    let mut exporter = None;
    let mut is_failing = false;
    while node.stop.run_until_cancelled(tokio::time::sleep(EXPORT_INTERVAL)).await.is_some() {
        let spans: Vec<_> = tracer.take().iter().map(encode).collect();
        if spans.is_empty() {
            continue;
        }
        let result = export(config, &mut exporter, &start, &spans).await;
        match &result {
            Err(reason) if !is_failing => tracing::warn!(%reason, "cannot export traces: dropping spans"),
            Ok(_) if is_failing => tracing::info!("traces are exported again"),
            _ => {}
        }
        is_failing = result.is_err();
        let dropped = result.unwrap_or(spans.len() as u64);
        node.metrics.health.spans_dropped.inc_by(dropped);
        node.metrics.health.spans_exported.inc_by(spans.len() as u64 - dropped);
    }
}

/// Returns how many spans the receiver rejected. After a failure, the next call reads the credential files again.
async fn export(
    config: &TracingConfig,
    cached: &mut Option<Exporter>,
    start: &str,
    spans: &[Vec<u8>],
) -> Result<u64, String> {
    let exporter = match cached.take() {
        Some(exporter) => exporter,
        None => {
            let TracingConfig { url, headers_file, tls, .. } = config.clone();
            let task = tokio::task::spawn_blocking(move || Exporter::new(url, headers_file.as_deref(), tls.as_ref()));
            task.await.map_err(|error| error.to_string())?.map_err(|error| error.reason)?
        }
    };
    let rejected = exporter.send_items(start, spans).await.map_err(|error| error.reason)?;
    *cached = Some(exporter);
    Ok(rejected)
}

/// Returns an `ExportTraceServiceRequest` up to its first span.
fn request_start(api_address: &str) -> String {
    let resource = json!({"attributes": [
        attribute("service.name", "chancery"),
        attribute("service.version", env!("CARGO_PKG_VERSION")),
        attribute("service.instance.id", api_address),
    ]});
    format!(r#"{{"resourceSpans":[{{"resource":{resource},"scopeSpans":[{{"scope":{{"name":"chancery"}},"spans":["#)
}

fn encode(span: &SpanData) -> Vec<u8> {
    // The numbers are those of OTLP's `SpanKind` and `StatusCode`.
    let (kind, mut attributes) = match span.kind {
        SpanKind::Internal => (1, Vec::new()),
        SpanKind::Server(front_end) => (2, vec![attribute("chancery.front_end", front_end)]),
        SpanKind::Client => (3, Vec::new()),
    };
    attributes.extend(span.error.map(|reason| attribute("error.type", reason)));
    let status = if span.error.is_some() { 2 } else { 0 };
    let encoded = json!({
        "traceId": hex::encode(span.id.trace_id),
        "spanId": hex::encode(span.id.span_id),
        "parentSpanId": span.parent_id.map(hex::encode).unwrap_or_default(),
        "name": span.name,
        "kind": kind,
        "startTimeUnixNano": span.start.as_nanos().to_string(),
        "endTimeUnixNano": span.start.saturating_add(span.duration).as_nanos().to_string(),
        "attributes": attributes,
        "status": {"code": status},
    });
    encoded.to_string().into_bytes()
}

fn attribute(key: &str, value: &str) -> Value {
    json!({"key": key, "value": {"stringValue": value}})
}
