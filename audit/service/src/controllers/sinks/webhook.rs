//! The webhook sink: one signed POST per change to a finding or a response, as Standard Webhooks 1.0.0 specifies
//! (docs/operate/audit-sinks.md).

use std::collections::BTreeSet;
use std::path::Path;

use audit::{DetailValue, Event, Gap, LeafError, Outcome, Record};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use config::SinkTls;
use kernel::common::clock;
use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, Response, StatusCode, Url};
use serde_json::{Map, Value, json};
use transport::private_file;
use types::detection::Severity;
use types::{Action, ClusterId, Time};
use zeroize::Zeroizing;

use super::otlp::{http_client, request_error, status_error};
use super::sink::SinkError;

/// Every record that is delivered contains one of these. The others are skipped without being decoded.
const MARKERS: [&str; 4] = ["FindingService.", "ResponseService.", "SecurityService.", "DetectionService.DeleteRule"];
/// The shortest secret that Standard Webhooks allows.
const SECRET_BYTES_MIN: usize = 24;

/// Returns the body for a leaf of the cluster log, or `None` if the webhook does not deliver it.
pub(super) fn encode(cluster: ClusterId, leaf: &[u8], min_severity: Severity) -> Result<Option<Vec<u8>>, LeafError> {
    if std::str::from_utf8(leaf).is_ok_and(|text| !MARKERS.iter().any(|marker| text.contains(marker))) {
        return Ok(None);
    }
    let Record { log, index, event, .. } = Record::from_leaf(leaf)?;
    let Some(kind) = event_type(&event) else { return Ok(None) };
    if text(&event, "severity").and_then(Severity::parse).is_some_and(|severity| severity < min_severity) {
        return Ok(None);
    }
    let mut data = Map::new();
    for (name, value) in event.detail.iter().filter(|(name, _)| !name.as_str().starts_with("policy")) {
        let value = match value {
            DetailValue::Count(count) => json!(count),
            DetailValue::Text(text) => json!(text.as_str()),
            DetailValue::Digest(_) | DetailValue::Hmac(_) => continue,
        };
        data.insert(name.to_string(), value);
    }
    data.insert("name".to_owned(), json!(event.resource.as_str()));
    data.insert("actor".to_owned(), json!(event.principal.to_string()));
    data.insert("record".to_owned(), json!(format!("{log}/{index}")));
    Ok(Some(body(cluster, leaf, kind, event.at, data)))
}

/// Returns the body that reports records which were pruned before they were examined.
pub(super) fn encode_gap(cluster: ClusterId, gap: Gap, at: Time) -> Vec<u8> {
    let data = Map::from_iter([("start".to_owned(), json!(gap.start)), ("end".to_owned(), json!(gap.end))]);
    body(cluster, gap.to_string().as_bytes(), "records.skipped", at, data)
}

/// An HTTP client for one receiver, with the signing secret.
pub(super) struct Sender {
    client: Client,
    url: Url,
    secret: Zeroizing<Vec<u8>>,
}

impl Sender {
    /// Reads the secret and the TLS files. Blocks.
    pub(super) fn new(url: Url, secret_file: &Path, tls: Option<&SinkTls>) -> Result<Self, SinkError> {
        let content = Zeroizing::new(private_file::read_secret(secret_file).map_err(SinkError::new)?);
        let secret = parse_secret(&content).ok_or_else(|| {
            SinkError::new(format!(
                "`{}` must hold a secret of at least {SECRET_BYTES_MIN} bytes in base64, optionally after `whsec_`",
                secret_file.display()
            ))
        })?;
        Ok(Self { client: http_client(None, tls)?, url, secret })
    }

    /// Posts the bodies in order. `accepted` holds the IDs that the receiver took before a failure. They are not sent
    /// again, so that a large batch completes even if the receiver has a rate limit.
    ///
    /// Returns how many bodies were replaced with a notice. An attacker chooses some of a finding's text, and could
    /// otherwise stop all later events with one that the receiver's firewall refuses.
    pub(super) async fn send(&self, bodies: Vec<Vec<u8>>, accepted: &mut BTreeSet<String>) -> Result<u64, SinkError> {
        let mut replaced = 0;
        for body in bodies {
            let fields: Value = serde_json::from_slice(&body).map_err(SinkError::new)?;
            let id = fields.get("id").and_then(Value::as_str).unwrap_or_default();
            if accepted.contains(id) {
                continue;
            }
            let response = self.post(id, body).await?;
            if !response.status().is_success() {
                // A receiver that also refuses the notice is misconfigured, and must not lose events.
                let notice_id = format!("{id}_rejected");
                if !is_refusal(response.status())
                    || !self.post(&notice_id, rejection_notice(&notice_id, &fields)).await?.status().is_success()
                {
                    return Err(status_error(&response));
                }
                replaced += 1;
            }
            accepted.insert(id.to_owned());
        }
        accepted.clear();
        Ok(replaced)
    }

    async fn post(&self, id: &str, body: Vec<u8>) -> Result<Response, SinkError> {
        let timestamp = clock::wall().as_unix_seconds().to_string();
        let request = self
            .client
            .post(self.url.clone())
            .header(CONTENT_TYPE, "application/json")
            .header("webhook-id", id)
            .header("webhook-timestamp", timestamp.as_str())
            .header("webhook-signature", sign(&self.secret, id, &timestamp, &body));
        request.body(body).send().await.map_err(request_error)
    }
}

/// Returns whether the status can mean that the receiver will never accept this body.
fn is_refusal(status: StatusCode) -> bool {
    matches!(status.as_u16(), 400 | 403 | 406 | 413 | 422)
}

/// Returns the body that names a refused event. It has no text that an attacker can choose.
fn rejection_notice(id: &str, event: &Value) -> Vec<u8> {
    let field = |path: &str| event.pointer(path).cloned().unwrap_or_default();
    let data = json!({"type": field("/type"), "name": field("/data/name"), "record": field("/data/record")});
    let timestamp = field("/timestamp");
    let cluster = field("/cluster");
    json!({"id": id, "type": "event.rejected", "timestamp": timestamp, "cluster": cluster, "data": data})
        .to_string()
        .into_bytes()
}

fn event_type(event: &Event) -> Option<&'static str> {
    if event.outcome != Outcome::Allow || event.detail.get("repeats_entry").is_some() {
        return None;
    }
    Some(match event.action {
        Action::ReportAlert if text(event, "change") == Some("created") => "finding.created",
        Action::ReportAlert => "finding.updated",
        Action::ResolveFinding => "finding.resolved",
        Action::StartResponse => "response.started",
        Action::ConfirmResponse => "response.confirmed",
        Action::ExpireResponse => "response.expired",
        Action::UndoResponse => "response.undone",
        // A rule that is no longer enforced loses its responses, without a record for each.
        Action::UpdateSecuritySettings | Action::DeleteRule if changes_enforcement(event) => "response.mode_changed",
        _ => return None,
    })
}

fn changes_enforcement(event: &Event) -> bool {
    ["old_enforced_rules", "new_enforced_rules", "undone_responses"]
        .into_iter()
        .any(|name| event.detail.get(name).is_some())
}

fn text<'a>(event: &'a Event, name: &str) -> Option<&'a str> {
    match event.detail.get(name)? {
        DetailValue::Text(text) => Some(text.as_str()),
        _ => None,
    }
}

/// Builds a body. Its ID depends only on the cluster and on `origin`, so every retry and every leader sends the same.
fn body(cluster: ClusterId, origin: &[u8], kind: &str, at: Time, data: Map<String, Value>) -> Vec<u8> {
    let cluster = cluster.to_string();
    let hash = crypto::hash::sha256(&[cluster.as_bytes(), origin].concat());
    let id: String = hash.iter().take(16).map(|byte| format!("{byte:02x}")).collect();
    let timestamp = at.to_rfc3339();
    json!({"id": format!("msg_{id}"), "type": kind, "timestamp": timestamp, "cluster": cluster, "data": data})
        .to_string()
        .into_bytes()
}

fn parse_secret(content: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    // `base64` and `openssl rand -base64` break a long secret into lines.
    let mut text = Zeroizing::new(content.to_vec());
    text.retain(|byte| !byte.is_ascii_whitespace());
    let secret = Zeroizing::new(STANDARD.decode(text.strip_prefix(b"whsec_").unwrap_or(&text)).ok()?);
    (secret.len() >= SECRET_BYTES_MIN).then_some(secret)
}

fn sign(secret: &[u8], id: &str, timestamp: &str, body: &[u8]) -> String {
    let prefix = format!("{id}.{timestamp}.");
    format!("v1,{}", STANDARD.encode(crypto::mac::hmac_sha256(secret, &[prefix.as_bytes(), body])))
}

#[cfg(test)]
mod tests {
    use audit::{Detail, LogName, Text};
    use types::{NodeId, Principal, Reason};

    use super::*;

    /// Returns the body for a record, with `high` as the minimum severity.
    fn deliver(action: Action, outcome: Outcome, detail: Detail) -> Option<Value> {
        let event = Event::allowed(Time(1_000), Principal::Node(NodeId(1)), action);
        let event = Event { resource: Text::sanitize("findings/7"), outcome, detail, ..event };
        let leaf = event.into_record(LogName::Cluster, 3).to_leaf();
        encode(ClusterId([1; 16]), &leaf, Severity::High).unwrap().map(|body| serde_json::from_slice(&body).unwrap())
    }

    /// The vector is the one that the reference libraries of Standard Webhooks test.
    #[test]
    fn signature_matches_the_reference_vector() {
        let secret = parse_secret(b"whsec_MfKQ9r8GKYqrTwjU\nPD8ILPZIo2LaLaSw\n").unwrap();
        let signature = sign(&secret, "msg_p5jXN8AQM9LWM0D4loKWxJek", "1614265330", br#"{"test": 2432232314}"#);
        assert_eq!(signature, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
    }

    #[tokio::test]
    async fn refused_event_is_replaced_unless_the_receiver_refuses_everything() {
        let (received, mut bodies) = tokio::sync::mpsc::unbounded_channel::<String>();
        let firewall = move |body: String| {
            let is_accepted = !body.contains("<script>") && received.send(body).is_ok();
            std::future::ready(if is_accepted { StatusCode::NO_CONTENT } else { StatusCode::FORBIDDEN })
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap()).parse().unwrap();
        let router: axum::Router = axum::Router::new().route("/", axum::routing::post(firewall));
        tokio::spawn(async move { axum::serve(listener, router).await });
        let sender = Sender { client: http_client(None, None).unwrap(), url, secret: Zeroizing::new(vec![7; 24]) };
        let event = |summary: &str| {
            let data = [("name".to_owned(), json!("findings/7")), ("summary".to_owned(), json!(summary))];
            body(ClusterId([1; 16]), summary.as_bytes(), "finding.created", Time(1_000), Map::from_iter(data))
        };

        assert_eq!(sender.send(vec![event("<script>"), event("later")], &mut BTreeSet::new()).await.unwrap(), 1);
        let notice = bodies.try_recv().unwrap();
        assert!(notice.contains("event.rejected") && notice.contains("findings/7"), "{notice}");
        assert!(bodies.try_recv().unwrap().contains("later"));

        bodies.close();
        assert!(sender.send(vec![event("harmless")], &mut BTreeSet::new()).await.is_err());
    }

    #[test]
    fn short_or_malformed_secrets_are_refused() {
        for secret in ["", "whsec_", "whsec_c2hvcnQ=", "not base64, although it is long enough"] {
            assert!(parse_secret(secret.as_bytes()).is_none(), "{secret}");
        }
    }

    #[test]
    fn change_of_enforcement_is_delivered() {
        for (action, detail) in [
            (Action::UpdateSecuritySettings, Detail::new().text("old_enforced_rules", "probing")),
            (Action::UpdateSecuritySettings, Detail::new().text("new_enforced_rules", "probing")),
            (Action::DeleteRule, Detail::new().count("undone_responses", 2)),
        ] {
            assert_eq!(deliver(action, Outcome::Allow, detail).unwrap()["type"], "response.mode_changed");
        }
    }

    #[test]
    fn only_accepted_changes_of_sufficient_severity_are_delivered() {
        let finding = |severity| Detail::new().text("change", "created").text("severity", severity);
        let body = deliver(Action::ReportAlert, Outcome::Allow, finding("critical")).unwrap();
        assert_eq!(body["type"], "finding.created");
        assert_eq!((&body["data"]["name"], &body["data"]["record"]), (&json!("findings/7"), &json!("cluster/3")));
        assert_eq!(Some(body), deliver(Action::ReportAlert, Outcome::Allow, finding("critical")));
        assert!(deliver(Action::ExpireResponse, Outcome::Allow, Detail::new()).is_some());
        for (action, outcome, detail) in [
            (Action::ReportAlert, Outcome::Allow, finding("medium")),
            (Action::ResolveFinding, Outcome::Fail(Reason::NotFound), Detail::new()),
            (Action::ResolveFinding, Outcome::Allow, Detail::new().count("repeats_entry", 2)),
            (Action::UpdateSecuritySettings, Outcome::Allow, Detail::new()),
            (Action::CreateKey, Outcome::Allow, Detail::new()),
        ] {
            assert_eq!(deliver(action, outcome, detail), None, "{action:?}");
        }
    }
}
