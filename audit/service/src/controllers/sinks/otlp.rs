//! The OTLP sink: OpenTelemetry log records over HTTP, in the JSON encoding. Traces use its exporter too.

use std::error::Error as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use audit::ocsf::{OcsfEvent, Severity};
use config::SinkTls;
use kernel::common::clock;
use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, RETRY_AFTER};
use reqwest::{Client, Response, StatusCode, Url, redirect};
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;
use transport::{https, private_file};
use types::Time;
use zeroize::Zeroizing;

use super::sink::{IO_TIMEOUT, SinkError, load_tls};

/// An `ExportLogsServiceRequest` up to its first log record.
const REQUEST_START: &str = concat!(
    r#"{"resourceLogs":[{"resource":{"attributes":[{"key":"service.name","value":{"stringValue":"chancery"}}]},"#,
    r#""scopeLogs":[{"scope":{"name":"chancery.audit"},"logRecords":["#
);
/// The rest of the request after its last log record or span.
const REQUEST_END: &str = "]}]}]}";
/// Maximum size of a response body.
const RESPONSE_BYTES_MAX: usize = 64 * 1_024;
/// The longest `Retry-After` that is honored.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);

pub(super) fn encode(event: OcsfEvent) -> Vec<u8> {
    let (number, text) = match event.severity {
        Severity::Informational => (9, "INFO"),
        Severity::Low => (10, "INFO2"),
        Severity::Medium => (13, "WARN"),
        Severity::High => (17, "ERROR"),
        Severity::Critical => (21, "FATAL"),
    };
    let nanos = event.at.0.saturating_mul(1_000_000);
    let body = Value::String(event.json);
    format!(
        r#"{{"timeUnixNano":"{nanos}","severityNumber":{number},"severityText":"{text}","body":{{"stringValue":{body}}}}}"#
    )
    .into_bytes()
}

/// An HTTP client for one receiver.
pub struct Exporter {
    client: Client,
    url: Url,
}

impl Exporter {
    /// Reads the headers and the TLS files. Blocks.
    pub fn new(url: Url, headers_file: Option<&Path>, tls: Option<&SinkTls>) -> Result<Self, SinkError> {
        Ok(Self { client: http_client(headers_file, tls)?, url })
    }

    /// Sends log records in order, and returns how many the receiver rejected. OTLP forbids sending those again.
    pub async fn send(&self, records: &[Vec<u8>]) -> Result<u64, SinkError> {
        self.send_items(REQUEST_START, records).await
    }

    /// Sends log records or spans, like [`Self::send`]. `start` is the request up to the first of them.
    pub async fn send_items(&self, start: &str, records: &[Vec<u8>]) -> Result<u64, SinkError> {
        let mut pending = records;
        let mut limit = records.len();
        let mut rejected = 0;
        while !pending.is_empty() {
            let (part, rest) = pending.split_at(limit.min(pending.len()));
            let body = [start.as_bytes(), part.join(&b',').as_slice(), REQUEST_END.as_bytes()].concat();
            let request = self.client.post(self.url.clone()).header(CONTENT_TYPE, "application/json").body(body);
            let response = request.send().await.map_err(request_error)?;
            let status = response.status();
            if status.is_success() {
                rejected += rejected_records(&read_body(response).await?).min(part.len() as u64);
                pending = rest;
            } else if status == StatusCode::PAYLOAD_TOO_LARGE && part.len() > 1 {
                limit = part.len() / 2;
            } else {
                return Err(status_error(&response));
            }
        }
        Ok(rejected)
    }
}

/// Builds a client that uses no proxy and follows no redirect. Blocks.
pub(super) fn http_client(headers_file: Option<&Path>, tls: Option<&SinkTls>) -> Result<Client, SinkError> {
    let tls = match tls {
        Some(files) => load_tls(files)?,
        // The client needs a TLS configuration even if it never uses it.
        None => Arc::unwrap_or_clone(https::tls_from_roots(Vec::new()).map_err(SinkError::new)?),
    };
    let client = Client::builder()
        .tls_backend_preconfigured(tls)
        .no_proxy()
        .redirect(redirect::Policy::none())
        .timeout(IO_TIMEOUT)
        .user_agent(concat!("chancery/", env!("CARGO_PKG_VERSION")))
        .default_headers(headers_file.map(read_headers).transpose()?.unwrap_or_default());
    client.build().map_err(request_error)
}

/// Returns the error for a response whose status is not a success.
pub(super) fn status_error(response: &Response) -> SinkError {
    let header = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok());
    let retry_after = header.and_then(|text| parse_retry_after(text, clock::wall())).unwrap_or_default();
    SinkError { reason: format!("the receiver returned HTTP status {}", response.status()), retry_after }
}

/// Reads one `Name: value` per line. Errors never quote the file, which holds secrets.
fn read_headers(path: &Path) -> Result<HeaderMap, SinkError> {
    let content = Zeroizing::new(private_file::read_secret(path).map_err(SinkError::new)?);
    let mut headers = HeaderMap::new();
    for (index, line) in String::from_utf8_lossy(&content).lines().map(str::trim).enumerate() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let invalid = || SinkError::new(format!("line {} of `{}` must be `Name: value`", index + 1, path.display()));
        let (name, value) = line.split_once(':').ok_or_else(invalid)?;
        let name = HeaderName::from_bytes(name.trim().as_bytes()).map_err(|_| invalid())?;
        let mut value = HeaderValue::from_str(value.trim()).map_err(|_| invalid())?;
        value.set_sensitive(true);
        headers.try_append(name, value).map_err(|_| invalid())?;
    }
    Ok(headers)
}

async fn read_body(mut response: Response) -> Result<Vec<u8>, SinkError> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(request_error)? {
        if body.len() + chunk.len() > RESPONSE_BYTES_MAX {
            return Err(SinkError::new(format!("the response is larger than {RESPONSE_BYTES_MAX} bytes")));
        }
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

/// Returns the number of log records or spans that a response rejects, and logs the receiver's explanation.
fn rejected_records(body: &[u8]) -> u64 {
    let response: Value = serde_json::from_slice(body).unwrap_or_default();
    let explanation = response.pointer("/partialSuccess/errorMessage").and_then(Value::as_str).unwrap_or_default();
    if !explanation.is_empty() {
        let explanation: String = explanation.chars().filter(|c| !c.is_control()).take(200).collect();
        tracing::warn!(explanation, "an OTLP receiver reported a partial success");
    }
    // Protobuf's JSON mapping allows a 64-bit integer to be a number or a string.
    let count = response.pointer("/partialSuccess/rejectedLogRecords");
    let count = count.or_else(|| response.pointer("/partialSuccess/rejectedSpans"));
    count.and_then(|count| count.as_u64().or_else(|| count.as_str()?.parse().ok())).unwrap_or(0)
}

/// Parses a number of seconds or a date (RFC 9110 §10.2.3).
fn parse_retry_after(text: &str, now: Time) -> Option<Duration> {
    let seconds = text.parse::<u64>().ok().or_else(|| {
        let at = u64::try_from(OffsetDateTime::parse(text, &Rfc2822).ok()?.unix_timestamp()).ok()?;
        Some(at.saturating_sub(now.as_unix_seconds()))
    })?;
    Some(Duration::from_secs(seconds).min(RETRY_AFTER_MAX))
}

/// Describes an error with its causes, but without the URL, whose query may hold a token.
pub(super) fn request_error(error: reqwest::Error) -> SinkError {
    let error = error.without_url();
    let causes = std::iter::successors(error.source(), |&source| source.source());
    SinkError::new(causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_success_counts_rejected_records() {
        for (body, expected) in [
            ("", 0),
            (r#"{"partialSuccess":{}}"#, 0),
            (r#"{"partialSuccess":{"rejectedLogRecords":"2","errorMessage":"too old"}}"#, 2),
            (r#"{"partialSuccess":{"rejectedLogRecords":3}}"#, 3),
            (r#"{"partialSuccess":{"rejectedSpans":"4"}}"#, 4),
        ] {
            assert_eq!(rejected_records(body.as_bytes()), expected, "{body}");
        }
    }

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        for (text, expected) in
            [("7", Some(7)), ("86400", Some(300)), ("Thu, 01 Jan 1970 00:01:00 GMT", Some(50)), ("soon", None)]
        {
            assert_eq!(parse_retry_after(text, Time(10_000)), expected.map(Duration::from_secs), "{text}");
        }
    }
}
