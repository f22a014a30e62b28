//! Tests for the Shared Signals receiver, with push and poll delivery.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use std::io::Write as _;
use std::sync::Arc;

use axum::Router;
use axum::routing::post;
use chancery_client::Client;
use http::HeaderMap;
use parking_lot::Mutex;
use proto::access::v1 as wire;
use serde_json::{Map, Value, json};
use server::config::{PollSettings, SignalSettings};

use crate::http_api::Http;
use crate::scim::{Provider, SIGNALS_AUDIENCE, accepted, anonymous};
use crate::support::{Cluster, ClusterOptions, now, wait_until};

const TYPE: &str = "secevent+jwt";

/// Returns the claims of a CAEP event about Alice, with a subject like those of Keycloak.
fn event(provider: &Provider, kind: &str, time: u64) -> Value {
    let uri = format!("https://schemas.openid.net/secevent/caep/event-type/{kind}");
    let user = json!({ "format": "iss_sub", "iss": provider.url(), "sub": "id-alice" });
    json!({
        "iss": provider.url(), "aud": SIGNALS_AUDIENCE, "iat": time, "jti": format!("{kind}-{time}"),
        "sub_id": { "format": "complex", "user": user, "session": { "format": "opaque", "id": "ALL" } },
        "events": { uri: { "event_timestamp": time, "current_level": "HIGH" } },
    })
}

async fn push(http: Http<'_>, provider: &str, token: String) -> (u16, Option<String>) {
    let headers = [("content-type", "application/secevent+jwt")];
    let response = http.send("POST", &format!("/ssf/{provider}/events"), &headers, token.into_bytes()).await;
    (response.status().as_u16(), response.body().get("err").and_then(Value::as_str).map(str::to_owned))
}

async fn high_risk_principals(client: &Client) -> Vec<String> {
    let list = wire::ListSignalsRequest { filter: "risk = high".into(), ..Default::default() };
    client.signals().list(list).await.expect("list signals").signals.into_iter().map(|row| row.principal).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn only_an_authentic_event_revokes_sessions() {
    let cluster = Cluster::form(1).await;
    let client = cluster.client().await;
    let http = anonymous(&cluster, 0);
    let corp = Provider::new("corp");
    let other = Provider::new("other");
    corp.register(&client, SIGNALS_AUDIENCE).await;
    other.register(&client, "").await;
    let time = now().as_unix_seconds();
    let alice = corp.credentials(&client, "alice", time).await;
    let namesake = other.credentials(&client, "alice", time).await;
    let revocation = event(&corp, "session-revoked", time);

    let mut for_another_receiver = revocation.clone();
    for_another_receiver["aud"] = json!("https://elsewhere.example");
    for (provider, token) in [
        ("corp", other.sign(TYPE, &revocation)),
        ("corp", corp.sign("JWT", &revocation)),
        ("corp", corp.sign(TYPE, &for_another_receiver)),
        ("other", corp.sign(TYPE, &revocation)),
        ("other", other.sign(TYPE, &event(&other, "session-revoked", time))),
        ("missing", corp.sign(TYPE, &revocation)),
    ] {
        assert_eq!(push(http, provider, token).await, (400, Some("authentication_failed".to_owned())), "{provider}");
    }
    assert_eq!(push(http, "corp", corp.sign(TYPE, &event(&corp, "token-claims-change", time))).await, (202, None));
    assert_eq!(accepted(http, &alice).await, [true; 2]);

    assert_eq!(push(http, "corp", corp.sign(TYPE, &revocation)).await, (202, None));
    assert_eq!(accepted(http, &alice).await, [false; 2]);
    assert_eq!(accepted(http, &namesake).await, [true; 2]);

    // A new login in the same second works, and a replay of the event does not revoke it.
    let again = corp.credentials(&client, "alice", time).await;
    assert_eq!(push(http, "corp", corp.sign(TYPE, &revocation)).await, (202, None));
    assert_eq!(accepted(http, &again).await, [false, true]);

    assert_eq!(push(http, "corp", corp.sign(TYPE, &event(&corp, "risk-level-change", time))).await, (202, None));
    assert_eq!(high_risk_principals(&client).await, ["users/corp/id-alice"]);
    let lower =
        wire::SetRiskRequest { principal: "users/corp/id-alice".into(), risk: "low".into(), ..Default::default() };
    client.signals().set_risk(lower).await.expect("set risk");
    assert!(high_risk_principals(&client).await.is_empty());
    cluster.stop_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_polled_event_is_acknowledged_only_after_it_is_applied() {
    let corp = Provider::new("corp");
    let token = corp.sign(TYPE, &event(&corp, "risk-level-change", now().as_unix_seconds()));
    let pending = Arc::new(Mutex::new(Map::from_iter([("1".to_owned(), Value::from(token))])));
    let queue = Arc::clone(&pending);
    let poll = move |headers: HeaderMap, body: String| async move {
        assert_eq!(headers["authorization"], "Bearer access");
        let request: Value = serde_json::from_str(&body).expect("a JSON request");
        let mut queue = queue.lock();
        queue.retain(|id, _| !request["ack"].as_array().expect("a list").contains(&json!(id)));
        json!({ "sets": *queue }).to_string()
    };
    let grant = |headers: HeaderMap| async move {
        assert_eq!(headers["authorization"], "Basic aWQ6c2VjcmV0");
        json!({ "access_token": "access", "expires_in": 300 }).to_string()
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let base_url = format!("http://{}", listener.local_addr().expect("bound"));
    let transmitter = Router::new().route("/poll", post(poll)).route("/token", post(grant));
    tokio::spawn(async move { axum::serve(listener, transmitter).await });

    let mut secret = tempfile::NamedTempFile::new().expect("create file");
    secret.write_all(b"secret\n").expect("write secret");
    let stream = PollSettings {
        identity_provider: "corp".into(),
        url: format!("{base_url}/poll"),
        interval: Some("100ms".into()),
        token_url: Some(format!("{base_url}/token")),
        client_id: Some("id".into()),
        client_secret_file: Some(secret.path().to_owned()),
        ..PollSettings::default()
    };
    let signals = SignalSettings { poll: vec![stream] };
    let cluster = Cluster::form_with_options(ClusterOptions { signals, ..ClusterOptions::default() }).await;
    let client = cluster.client().await;

    // The identity provider is not trusted yet, so each poll fails. The second one would have carried an acknowledgment.
    wait_until("two failed polls", || async {
        let metrics = cluster.metrics(0).await;
        let count = metrics
            .lines()
            .find_map(|line| line.strip_prefix("chancery_signal_poll_failures_total{identity_provider=\"corp\"} "));
        count.and_then(|count| count.parse::<u64>().ok()) >= Some(2)
    })
    .await;
    assert_eq!(pending.lock().len(), 1);

    corp.register(&client, SIGNALS_AUDIENCE).await;
    wait_until("the acknowledgment", || async { pending.lock().is_empty() }).await;
    assert_eq!(high_risk_principals(&client).await, ["users/corp/id-alice"]);
    cluster.stop_all().await;
}
