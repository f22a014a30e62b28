//! Tests of the Workload API over the Unix socket, with real attestation of the test process and a real authority. A
//! prefix such as `p73` refers to an item in the conformance list.

use std::time::Duration;

use agent::upstream::UpstreamError;
use agent_tests::{Cluster, RunningAgent, UnreachableUpstream, eventually, now, own_hash, own_path, own_uid, soon};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ca::{Bundles, Revocation, RevocationTarget, Selector};
use crypto::sign::P256Signer;
use proto::rpc::{RpcChannel as _, Streaming};
use proto::workload as wire;
use rustls::pki_types::CertificateDer;
use serde_json::json;
use tonic::codegen::http;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tonic_types::StatusExt as _;
use tower::ServiceExt as _;
use types::{Millis, NamespaceName};

use crate::channel;

fn with_header<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("workload.spiffe.io", "true".parse().expect("valid header value"));
    request
}

async fn client(agent: &RunningAgent) -> Channel {
    channel(&agent.socket()).await
}

/// Waits until the agent has a snapshot, then opens an X.509-SVID stream.
async fn svids(agent: &RunningAgent) -> Result<Streaming<wire::X509svidResponse>, Status> {
    let client = client(agent).await;
    eventually("the agent has a snapshot", || {
        let client = client.clone();
        async move {
            match client.server_streaming(with_header(wire::X509svidRequest {})).await {
                Err(status) if status.code() == Code::Unavailable && status.message().contains("yet") => None,
                _ => Some(()),
            }
        }
    })
    .await;
    let result = soon("a response", client.server_streaming(with_header(wire::X509svidRequest {}))).await;
    result.map(tonic::Response::into_inner)
}

async fn next(stream: &mut Streaming<wire::X509svidResponse>) -> Result<wire::X509svidResponse, Status> {
    soon("a message", stream.message()).await.map(|message| message.expect("stream should stay open"))
}

fn ids(message: &wire::X509svidResponse) -> Vec<&str> {
    message.svids.iter().map(|svid| svid.spiffe_id.as_str()).collect()
}

async fn bundles(agent: &RunningAgent) -> Streaming<wire::X509BundlesResponse> {
    let result = client(agent).await.server_streaming(with_header(wire::X509BundlesRequest {})).await;
    result.expect("opens").into_inner()
}

#[tokio::test]
async fn p73_p80_svid_is_complete_and_consistent() {
    let cluster = Cluster::new();
    let group = Selector::parse(&format!("unix:primary_gid:{}", rustix::process::getegid().as_raw())).expect("valid");
    cluster.register_with("api", &[own_uid(), own_path(), own_hash(), group], 1, "main", &["api.test.example"]);
    let agent = RunningAgent::start(cluster.clone()).await;
    let message = next(&mut svids(&agent).await.expect("opens")).await.expect("receive SVID");
    let [svid] = message.svids.as_slice() else { panic!("{} svids", message.svids.len()) };
    assert_eq!(svid.spiffe_id, "spiffe://test.chancery/ns/default/api");
    assert_eq!(svid.hint, "main");
    assert!(message.crl.is_empty(), "the CRL field should be empty");
    assert_eq!(svid.bundle, cluster.bundle().roots_der());
    let leaf = CertificateDer::from(svid.x509_svid.as_slice());
    let id = ca::verify_peer(&[leaf], &Bundles::new([cluster.bundle()]), now()).expect("verifies");
    assert_eq!(id.to_string(), svid.spiffe_id);
    let key = crypto::sign::P256Signer::from_pkcs8(&svid.x509_svid_key).expect("PKCS#8 DER");
    assert_eq!(ca::spki_hash_of_cert(&svid.x509_svid).expect("parses"), ca::spki_hash(&key.spki_der()));
    agent.stop().await;
}

/// One template entry covers a directory, and each executable gets its file name as its identity.
#[tokio::test]
async fn template_gives_each_program_own_identity() {
    let cluster = Cluster::new();
    let program = std::env::current_exe().expect("get executable path");
    let dir = program.parent().expect("parent directory");
    let name = program.file_name().expect("file name");
    let selector = format!("unix:path:{}/{{service}}", dir.display());
    cluster.register_template("services", "/ns/default/{service}", &selector);
    let agent = RunningAgent::start(cluster.clone()).await;
    let message = next(&mut svids(&agent).await.expect("opens")).await.expect("receive SVID");
    assert_eq!(ids(&message), [format!("spiffe://test.chancery/ns/default/{}", name.display())]);
    assert_eq!(cluster.issued().len(), 1);
    agent.stop().await;
}

/// The API uses plain gRPC without TLS or credentials, because the kernel identifies the caller. The service name has
/// no package prefix.
#[tokio::test]
async fn p62_p64_p89_api_is_plain_grpc_on_unix_socket() {
    use std::os::unix::fs::FileTypeExt as _;
    let agent = RunningAgent::start(Cluster::new()).await;
    let socket = agent.socket();
    assert!(std::fs::metadata(&socket).expect("should exist").file_type().is_socket());
    let response = client(&agent).await.unary(with_header(wire::JwtsvidRequest::default())).await;
    assert_eq!(
        response.expect_err("a missing audience should be rejected").code(),
        Code::InvalidArgument,
        "a client without credentials should reach the handler"
    );
    assert_eq!(proto::workload::spiffe_workload_api_server::SERVICE_NAME, "SpiffeWorkloadAPI");
    agent.stop().await;
}

#[tokio::test]
async fn p63_requires_exactly_one_true_security_header() {
    let cluster = Cluster::new();
    cluster.register("api", &[own_uid()], 1, "");
    let agent = RunningAgent::start(cluster).await;
    svids(&agent).await.expect("the stream should open with the header");
    let client = client(&agent).await;
    for values in [&[][..], &["True"], &["TRUE"], &[""], &["false"], &["true", "true"], &["true", "false"]] {
        let mut request = Request::new(wire::X509svidRequest {});
        for value in values {
            request.metadata_mut().append("workload.spiffe.io", value.parse().expect("valid header value"));
        }
        let status = client.server_streaming(request).await.expect_err("refused");
        assert_eq!(status.code(), Code::InvalidArgument, "{values:?}");
    }
    let without_header = client.unary(Request::new(wire::JwtsvidRequest::default())).await.expect_err("refused");
    assert_eq!(without_header.code(), Code::InvalidArgument);
}

#[tokio::test]
async fn p66_unmatched_process_is_denied() {
    let cluster = Cluster::new();
    let other_uid = Selector::UnixUid(rustix::process::geteuid().as_raw() + 1);
    let wrong_hash = Selector::UnixSha256([0; 32]);
    cluster.register("other", &[other_uid], 1, "");
    cluster.register("program", &[own_uid(), own_path(), wrong_hash], 2, "");
    let agent = RunningAgent::start(cluster.clone()).await;
    let status = svids(&agent).await.expect_err("no entry should match");
    assert_eq!(status.code(), Code::PermissionDenied);
    let client = client(&agent).await;
    let status =
        client.server_streaming(with_header(wire::X509BundlesRequest {})).await.expect_err("no entry should match");
    assert_eq!(status.code(), Code::PermissionDenied);
    assert_eq!(cluster.issued(), [""; 0], "no SVID should be issued");
}

#[tokio::test]
async fn p66_unavailable_without_cluster() {
    let agent = RunningAgent::start(UnreachableUpstream).await;
    let status = client(&agent)
        .await
        .server_streaming(with_header(wire::X509svidRequest {}))
        .await
        .expect_err("the agent should have no snapshot");
    assert_eq!(status.code(), Code::Unavailable);
    let retry_info = status.get_details_retry_info().expect("the status should include retry info");
    assert_eq!(retry_info.retry_delay, Some(Duration::from_secs(1)));
    agent.stop().await;
}

#[tokio::test]
async fn p68_wit_calls_are_unimplemented() {
    let agent = RunningAgent::start(Cluster::new()).await;
    let client = client(&agent).await;
    let codes = [
        client.server_streaming(with_header(wire::WitsvidRequest::default())).await.map(drop),
        client.server_streaming(with_header(wire::WitBundlesRequest {})).await.map(drop),
    ]
    .map(|response| response.expect_err("WIT calls should fail").code());
    assert_eq!(codes, [Code::Unimplemented; 2]);
}

#[tokio::test]
async fn broker_api_is_unimplemented() {
    let agent = RunningAgent::start(Cluster::new()).await;
    for method in ["SubscribeToX509SVID", "FetchJWTSVID"] {
        let request = http::Request::post(format!("/spiffe.broker.API/{method}"))
            .header("content-type", "application/grpc")
            .header("broker.spiffe.io", "true")
            .body(tonic::body::Body::empty())
            .expect("build request");
        let response = soon("a response", channel(&agent.socket()).await.oneshot(request)).await.expect("answered");
        let status = Status::from_header_map(response.headers()).expect("the status should be in the headers");
        assert_eq!(status.code(), Code::Unimplemented, "{method}");
    }
    agent.stop().await;
}

fn token_request(audience: &[&str], spiffe_id: &str) -> Request<wire::JwtsvidRequest> {
    let audience = audience.iter().map(|value| (*value).to_owned()).collect();
    with_header(wire::JwtsvidRequest { audience, spiffe_id: spiffe_id.to_owned() })
}

#[tokio::test]
async fn p72_p77_issues_jwts_for_all_or_requested_identity() {
    let cluster = Cluster::new();
    cluster.register("a", &[own_uid()], 1, "x");
    cluster.register("b", &[own_uid()], 2, "y");
    cluster.register("same-hint", &[own_uid()], 3, "x");
    cluster.register("elsewhere", &[Selector::UnixUid(1)], 3, "");
    let agent = RunningAgent::start(cluster.clone()).await;
    drop(svids(&agent).await.expect("open SVID stream"));
    let client = client(&agent).await;
    let all =
        client.unary(token_request(&["db", ""], "")).await.expect("fetch_jwtsvid should succeed").into_inner().svids;
    let actual: Vec<_> = all.iter().map(|svid| (svid.spiffe_id.as_str(), svid.hint.as_str())).collect();
    let a = "spiffe://test.chancery/ns/default/a";
    let b = "spiffe://test.chancery/ns/default/b";
    assert_eq!(actual, [(a, "x"), (b, "y")]);
    let single =
        client.unary(token_request(&["db"], b)).await.expect("fetch_jwtsvid should succeed").into_inner().svids;
    assert_eq!(single[0].svid, all[1].svid, "the token should be cached");

    let error_code = async |request| client.unary(request).await.expect_err("refused").code();
    let elsewhere = "spiffe://test.chancery/ns/default/elsewhere";
    assert_eq!(error_code(token_request(&["db"], elsewhere)).await, Code::PermissionDenied);
    assert_eq!(error_code(token_request(&["db"], "b")).await, Code::InvalidArgument);
    assert_eq!(error_code(token_request(&[], "")).await, Code::InvalidArgument);
    assert_eq!(error_code(token_request(&[""], "")).await, Code::InvalidArgument);

    cluster.new_authority();
    let issued = cluster.issued().len();
    let refetched =
        client.unary(token_request(&["db"], b)).await.expect("fetch_jwtsvid should succeed").into_inner().svids;
    assert_eq!(
        (&refetched[0].svid, cluster.issued().len()),
        (&all[1].svid, issued),
        "the cached token should be reused while its key is in the bundle"
    );
}

#[tokio::test]
async fn p40_p78_p79_validates_jwt_against_bundle_keys() {
    let cluster = Cluster::new();
    cluster.register("a", &[own_uid()], 1, "");
    let agent = RunningAgent::start(cluster.clone()).await;
    drop(svids(&agent).await.expect("open SVID stream"));
    let client = client(&agent).await;
    let svid = client
        .unary(token_request(&["db"], ""))
        .await
        .expect("fetch_jwtsvid should succeed")
        .into_inner()
        .svids
        .remove(0)
        .svid;
    let validate = async |audience: &str, svid: &str| {
        let request = wire::ValidateJwtsvidRequest { audience: audience.to_owned(), svid: svid.to_owned() };
        client.unary(with_header(request)).await.map(tonic::Response::into_inner)
    };
    validate("db", &svid).await.expect("the token should be valid");
    let verified = validate("db", &svid).await.expect("the token should validate twice");
    assert_eq!(verified.spiffe_id, "spiffe://test.chancery/ns/default/a");
    let claims = verified.claims.expect("claims").fields;
    assert_eq!(claims.keys().collect::<Vec<_>>(), ["aud", "exp", "iat", "jti", "sub"]);
    for (audience, svid) in [("web", svid.as_str()), ("", &svid), ("db", ""), ("db", &svid[1..])] {
        assert_eq!(validate(audience, svid).await.expect_err("refused").code(), Code::InvalidArgument, "{audience}");
    }

    let stream = client.server_streaming(with_header(wire::JwtBundlesRequest {})).await.expect("opens");
    let mut stream = stream.into_inner();
    let keys = |message: wire::JwtBundlesResponse| {
        let document = &message.bundles["spiffe://test.chancery"];
        let set: serde_json::Value = serde_json::from_slice(document).expect("JSON");
        let keys = set["keys"].as_array().expect("parse JWK set").clone();
        assert!(keys.iter().all(|key| key["use"].is_null() && key["kid"].is_string() && key["x5c"].is_null()));
        keys.len()
    };
    assert_eq!(keys(soon("bundles", stream.message()).await.expect("opens").expect("first message")), 1);
    cluster.new_authority();
    assert_eq!(
        keys(soon("bundles", stream.message()).await.expect("stream should not fail").expect("second message")),
        2
    );
}

/// Returns a JWT-SVID for the audience `db`, signed by `key` with the key ID `other`.
fn external_token(key: &P256Signer, path: &str) -> String {
    let subject = format!("spiffe://test.chancery{path}");
    let expires = now().as_unix_seconds() + 300;
    let claims =
        json!({"sub": subject, "aud": "db", "iat": expires - 300, "exp": expires, ca::jwt::AGENT_CLAIM: "edge"});
    let parts = [json!({"alg": "ES256", "kid": "other"}), claims];
    let signed = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    format!("{signed}.{}", URL_SAFE_NO_PAD.encode(crypto::jws::sign_es256(key, signed.as_bytes())))
}

#[tokio::test]
async fn external_jwt_is_only_a_workloads_and_is_valid_until_withdrawn() {
    let cluster = Cluster::new();
    let key = P256Signer::generate();
    let dir = tempfile::tempdir().expect("create temp dir");
    let jwt_keys = vec![ca::JwtKey::from_spki("other", &key.spki_der()).expect("valid key")];
    let external = ca::Bundle { jwt_keys, ..Cluster::new().bundle() };
    cluster.register("a", &[own_uid()], 1, "");
    cluster.set_external(Some(external.clone()));
    let with_cache = |config| {
        let cache = agent::Cache::new(dir.path().join("cache"), &crypto::SecretBytes::from_vec(vec![1; 32]));
        agent::ServeConfig { cache: Some(cache.into()), ..config }
    };
    let validate = async |agent: &RunningAgent, path: &str| {
        let request = wire::ValidateJwtsvidRequest { audience: "db".to_owned(), svid: external_token(&key, path) };
        let response = client(agent).await.unary(with_header(request)).await.map_err(|status| status.code())?;
        Ok::<_, Code>(
            response.into_inner().claims.expect("has claims").fields.into_keys().collect::<Vec<_>>().join(" "),
        )
    };
    let check = async |agent: RunningAgent| {
        drop(svids(&agent).await.expect("opens"));
        assert_eq!(validate(&agent, "/ns/default/b").await.as_deref(), Ok("aud exp iat sub"));
        assert_eq!(validate(&agent, "/chancery/server").await, Err(Code::InvalidArgument));
        let stream = client(&agent).await.server_streaming(with_header(wire::JwtBundlesRequest {})).await;
        let first = stream.expect("opens").into_inner().message().await.expect("streams").expect("first message");
        let expected = cluster.bundle().with_external(&external).jwt_jwks_json();
        assert_eq!(first.bundles["spiffe://test.chancery"], expected.into_bytes());
        agent.stop().await;
    };
    check(RunningAgent::start_with(cluster.clone(), with_cache).await).await;
    check(RunningAgent::start_with(UnreachableUpstream, with_cache).await).await;

    let agent = RunningAgent::start(cluster.clone()).await;
    let target = RevocationTarget::parse(&cluster.id("b").to_string()).expect("valid SPIFFE ID");
    let namespace = NamespaceName::default_namespace();
    cluster.set_trust_policy([Revocation { namespace, target, max_sequence: None }], []);
    let is_rejected = async |path: &str| (validate(&agent, path).await == Err(Code::InvalidArgument)).then_some(());
    eventually("the quarantine", || is_rejected("/ns/default/b")).await;
    validate(&agent, "/ns/default/c").await.expect("not quarantined");
    cluster.set_external(None);
    eventually("the removal", || is_rejected("/ns/default/c")).await;
}

/// The token is correctly signed and unexpired, so only the revocation can cause the rejection.
#[tokio::test]
async fn rejects_revoked_or_quarantined_jwt() {
    let cluster = Cluster::new();
    cluster.register("a", &[own_uid()], 1, "");
    cluster.register("b", &[own_uid()], 2, "");
    let agent = RunningAgent::start(cluster.clone()).await;
    drop(svids(&agent).await.expect("open SVID stream"));
    let client = client(&agent).await;
    let tokens =
        client.unary(token_request(&["db"], "")).await.expect("fetch_jwtsvid should succeed").into_inner().svids;
    let validate = |index: usize| {
        let client = client.clone();
        let svid = tokens[index].svid.clone();
        let request = wire::ValidateJwtsvidRequest { audience: "db".to_owned(), svid };
        async move { client.unary(with_header(request)).await.map(drop) }
    };
    let verified =
        ca::jwt::verify(&tokens[0].svid, "db", &[&cluster.bundle()], now()).expect("the token should be valid");
    let by_serial = RevocationTarget::Serial(verified.serial().expect("the token should have a serial number"));
    let by_id = || RevocationTarget::parse(&tokens[0].spiffe_id).expect("valid SPIFFE ID");
    for (target, max_sequence) in [(by_serial, Some(0)), (by_id(), Some(u64::MAX)), (by_id(), None)] {
        let namespace = NamespaceName::parse("default").expect("valid name");
        cluster.set_trust_policy([Revocation { namespace, target, max_sequence }], []);
        let status = eventually("the token is rejected", || async { validate(0).await.err() }).await;
        assert_eq!(status.code(), Code::InvalidArgument);
        assert!(status.message().contains("revoked"), "{}", status.message());
        validate(1).await.expect("the other token should stay valid");
        cluster.set_trust_policy([], []);
        eventually("the token is accepted again", || async { validate(0).await.ok() }).await;
    }
    cluster.set_unparsed_revocation("default");
    let status = eventually("validation fails closed", || async { validate(0).await.err() }).await;
    assert_eq!(status.code(), Code::Unavailable);
    cluster.set_unparsed_revocation("other");
    eventually("other namespaces are not affected", || async { validate(0).await.ok() }).await;
}

#[tokio::test]
async fn p69_p71_p75_every_message_contains_full_state() {
    let cluster = Cluster::new();
    cluster.register("b", &[own_uid()], 2, "");
    let agent = RunningAgent::start(cluster.clone()).await;
    let mut stream = svids(&agent).await.expect("opens");
    assert_eq!(ids(&next(&mut stream).await.expect("should be present")), [cluster.id("b").to_string()]);
    cluster.register("a", &[own_uid()], 1, "");
    assert_eq!(
        ids(&next(&mut stream).await.expect("should be present")),
        [cluster.id("a").to_string(), cluster.id("b").to_string()],
        "p75: oldest first"
    );
    cluster.delete("a");
    assert_eq!(ids(&next(&mut stream).await.expect("should be present")), [cluster.id("b").to_string()]);
    cluster.delete("b");
    assert_eq!(
        next(&mut stream).await.expect_err("the stream should close without entries").code(),
        Code::PermissionDenied
    );
}

#[tokio::test]
async fn p74_oldest_entry_keeps_duplicate_hint() {
    let cluster = Cluster::new();
    for (name, created, hint) in [("c", 3, "x"), ("a", 1, "x"), ("b", 2, "y"), ("d", 4, ""), ("e", 5, "")] {
        cluster.register(name, &[own_uid()], created, hint);
    }
    let agent = RunningAgent::start(cluster).await;
    let message = next(&mut svids(&agent).await.expect("opens")).await.expect("should be present");
    let hints: Vec<_> = message.svids.iter().map(|svid| svid.hint.as_str()).collect();
    assert_eq!(hints, ["x", "y", "", ""]);
    assert!(ids(&message)[0].ends_with("/a"));
}

#[tokio::test]
async fn identity_limit_keeps_oldest_entries() {
    let cluster = Cluster::new();
    let max = agent::limits::IDENTITIES_PER_PROCESS_MAX as u64;
    for created in 0..=max {
        cluster.register(&format!("n{created}"), &[own_uid()], created, "");
    }
    let agent = RunningAgent::start(cluster).await;
    let message = next(&mut svids(&agent).await.expect("opens")).await.expect("receive SVIDs");
    let oldest: Vec<_> = (0..max).map(|created| format!("spiffe://test.chancery/ns/default/n{created}")).collect();
    assert_eq!(ids(&message), oldest);
}

#[tokio::test]
async fn p76_p92_unchanged_state_is_not_resent() {
    let cluster = Cluster::new();
    cluster.register("a", &[own_uid()], 1, "");
    let agent = RunningAgent::start(cluster.clone()).await;
    let mut stream = svids(&agent).await.expect("opens");
    let mut bundles = bundles(&agent).await;
    next(&mut stream).await.expect("first message");
    soon("a bundle", bundles.message()).await.expect("first message");
    for _ in 0..3 {
        cluster.repeat();
        cluster.register("elsewhere", &[Selector::UnixUid(1)], 9, "");
    }
    cluster.register("b", &[own_uid()], 2, "");
    assert_eq!(
        next(&mut stream).await.expect("next message").svids.len(),
        2,
        "no message should be sent for an unchanged state"
    );
    cluster.new_authority();
    let bundle = soon("a bundle", bundles.message()).await.expect("next message").expect("stream should not fail");
    assert_eq!(bundle.bundles["spiffe://test.chancery"], cluster.bundle().roots_der(), "p76");
}

/// A federated bundle is keyed by its trust domain, and is served to federating entries only while the cluster has it.
#[tokio::test]
async fn p59_p61_federated_bundle_follows_relationship() {
    let cluster = Cluster::new();
    let other = types::TrustDomain::parse("other.example").expect("valid name");
    let federated =
        ca::Bundle { trust_domain: other.clone(), roots: vec![cluster.bundle().roots_der()], ..cluster.bundle() };
    cluster.set_trust_policy([], [federated.clone()]);
    cluster.register_federated("api", own_uid(), &other);
    let agent = RunningAgent::start(cluster.clone()).await;
    let mut stream = svids(&agent).await.expect("opens");
    let mut bundles = bundles(&agent).await;
    let first = next(&mut stream).await.expect("first message");
    let received = soon("bundles", bundles.message()).await.expect("opens").expect("first message").bundles;
    assert_eq!(first.federated_bundles["spiffe://other.example"], federated.roots_der());
    assert_eq!(received.keys().collect::<Vec<_>>(), ["spiffe://other.example", "spiffe://test.chancery"]);
    cluster.set_trust_policy([], []);
    assert!(next(&mut stream).await.expect("next message").federated_bundles.is_empty());
    let received =
        soon("bundles", bundles.message()).await.expect("stream should not fail").expect("next message").bundles;
    assert_eq!(received.keys().collect::<Vec<_>>(), ["spiffe://test.chancery"]);
}

#[tokio::test]
async fn matching_callers_share_one_svid() {
    let cluster = Cluster::new();
    cluster.register("a", &[own_uid()], 1, "");
    let agent = RunningAgent::start(cluster.clone()).await;
    let first = next(&mut svids(&agent).await.expect("opens")).await.expect("should be present");
    let second = next(&mut svids(&agent).await.expect("opens")).await.expect("should be present");
    assert_eq!(first.svids, second.svids);
    assert_eq!(cluster.issued(), ["namespaces/default/entries/a"]);
}

#[tokio::test]
async fn svid_is_renewed_before_expiry() {
    let cluster = Cluster::with_ttl(Some(Millis(1_500)));
    cluster.register("a", &[own_uid()], 1, "");
    let agent = RunningAgent::start(cluster.clone()).await;
    // If a stall outlasts the first SVID, the stream times out and asks the workload to try again.
    let (mut stream, mut last) = eventually("the first message", || async {
        let mut stream = svids(&agent).await.ok()?;
        let first = next(&mut stream).await.ok()?;
        Some((stream, first))
    })
    .await;
    // A busy machine can delay any one renewal, so wait for two that are in time.
    let test_start = std::time::Instant::now();
    let mut timely = 0;
    while timely < 2 {
        assert!(test_start.elapsed() < launcher::WAIT_TIMEOUT, "renewal should happen before expiry");
        let started = std::time::Instant::now();
        let renewed = next(&mut stream).await.expect("next message");
        assert_ne!(renewed.svids[0].x509_svid, last.svids[0].x509_svid);
        assert_ne!(renewed.svids[0].x509_svid_key, last.svids[0].x509_svid_key, "each renewal should use a new key");
        timely += u32::from(started.elapsed() < Duration::from_millis(1_200));
        last = renewed;
    }
}

#[tokio::test]
async fn svid_is_replaced_when_authority_is_removed() {
    let cluster = Cluster::new();
    cluster.register("a", &[own_uid()], 1, "");
    let agent = RunningAgent::start(cluster.clone()).await;
    let mut stream = svids(&agent).await.expect("opens");
    let first = next(&mut stream).await.expect("first message");
    cluster.new_authority();
    let both = next(&mut stream).await.expect("receive new bundle");
    assert_eq!(both.svids[0].x509_svid, first.svids[0].x509_svid, "the old certificate should still be served");
    cluster.drop_old_authorities();
    let replaced = next(&mut stream).await.expect("receive new certificate");
    let leaf = CertificateDer::from(replaced.svids[0].x509_svid.as_slice());
    ca::verify_peer(&[leaf], &Bundles::new([cluster.bundle()]), now())
        .expect("the SVID should verify against the remaining authority");
    assert_eq!(replaced.svids[0].bundle, cluster.bundle().roots_der());
}

/// The cluster removes a tainted root from the bundle after the agent's final acknowledgment. The agent must not send
/// that acknowledgment until every workload has a new SVID.
#[tokio::test]
async fn tainted_svids_are_replaced_before_final_ack() {
    let cluster = Cluster::new();
    cluster.register("a", &[own_uid()], 1, "");
    let agent = RunningAgent::start(cluster.clone()).await;
    let mut stream = svids(&agent).await.expect("opens");
    next(&mut stream).await.expect("first message");
    let api = client(&agent).await;
    let token = api
        .unary(token_request(&["db"], ""))
        .await
        .expect("fetch_jwtsvid should succeed")
        .into_inner()
        .svids
        .remove(0)
        .svid;
    cluster.new_authority();
    let first = next(&mut stream).await.expect("receive new bundle");
    cluster.refuse(Some(UpstreamError::Unavailable("busy".to_owned())));
    cluster.taint_oldest();
    let attempts = cluster.issued().len();
    eventually("the agent requests a replacement", || {
        std::future::ready((cluster.issued().len() > attempts).then_some(()))
    })
    .await;
    let mut late_stream = svids(&agent).await.expect("opens");
    assert_eq!(
        next(&mut late_stream).await.expect("served").svids,
        first.svids,
        "the old SVID should be served until it is replaced"
    );
    assert!(!cluster.acknowledged().contains(&cluster.sequence()));

    cluster.refuse(None);
    let replaced = next(&mut stream).await.expect("next message");
    assert_eq!(replaced.svids[0].bundle, first.svids[0].bundle, "the tainted root should stay in the bundle");
    let mut newest = cluster.bundle();
    newest.roots.remove(0);
    let leaf = CertificateDer::from(replaced.svids[0].x509_svid.as_slice());
    ca::verify_peer(&[leaf], &Bundles::new([newest]), now()).expect("the new authority should have signed the SVID");
    let refetched = api
        .unary(token_request(&["db"], ""))
        .await
        .expect("fetch_jwtsvid should succeed")
        .into_inner()
        .svids
        .remove(0)
        .svid;
    assert_ne!(refetched, token);
    assert!(
        cluster.replacing().contains(&cluster.sequence()),
        "the bundle should have been acknowledged before the replacement"
    );
    let reader =
        tokio::spawn(async move { (stream.message().await, late_stream.message().await, late_stream.message().await) });
    let is_acknowledged = || cluster.acknowledged().contains(&cluster.sequence());
    eventually("the replacement is acknowledged", || std::future::ready(is_acknowledged().then_some(()))).await;
    reader.abort();
    agent.stop().await;
}

#[tokio::test]
async fn changed_entry_gets_new_svid() {
    let cluster = Cluster::new();
    cluster.register("a", &[own_uid()], 1, "");
    let agent = RunningAgent::start(cluster.clone()).await;
    let mut stream = svids(&agent).await.expect("opens");
    let first = next(&mut stream).await.expect("first message");
    cluster.register_with("a", &[own_uid()], 1, "", &["a.test.example"]);
    assert_ne!(next(&mut stream).await.expect("should be present").svids[0].x509_svid, first.svids[0].x509_svid);
}

#[tokio::test]
async fn certificate_for_wrong_key_is_not_served() {
    let cluster = Cluster::new();
    cluster.register("a", &[own_uid()], 1, "");
    cluster.swap_keys();
    let agent = RunningAgent::start(cluster).await;
    let status = svids(&agent).await.expect_err("unusable");
    assert_eq!(status.code(), Code::Unavailable);
    assert!(status.message().contains("another key"), "{}", status.message());
}

#[tokio::test]
async fn upstream_errors_reach_workload_until_resolved() {
    let cluster = Cluster::new();
    cluster.register("a", &[own_uid()], 1, "");
    cluster.refuse(Some(UpstreamError::Unavailable("no leader".to_owned())));
    let agent = RunningAgent::start(cluster.clone()).await;
    assert_eq!(svids(&agent).await.expect_err("svids should fail").code(), Code::Unavailable);
    cluster.refuse(Some(UpstreamError::Refused("the agent is revoked".to_owned())));
    eventually("the refusal reaches the workload", || async {
        let status = svids(&agent).await.err()?;
        (status.code() == Code::PermissionDenied).then_some(())
    })
    .await;
    cluster.refuse(None);
    eventually("the agent serves SVIDs again", || async { svids(&agent).await.ok() }).await;
}

#[tokio::test]
async fn bundle_is_acknowledged_after_delivery() {
    let cluster = Cluster::new();
    cluster.register("a", &[own_uid()], 1, "");
    let agent = RunningAgent::start(cluster.clone()).await;
    eventually("the first bundle is acknowledged", || async {
        (cluster.acknowledged() == [cluster.sequence()]).then_some(())
    })
    .await;
    let mut stream = svids(&agent).await.expect("opens");
    next(&mut stream).await.expect("first message");
    cluster.new_authority();
    next(&mut stream).await.expect("receive new bundle");
    eventually("the second bundle is acknowledged", || async {
        cluster.acknowledged().contains(&cluster.sequence()).then_some(())
    })
    .await;
}

#[tokio::test]
async fn p67_health_and_reflection_need_no_header() {
    let agent = RunningAgent::start(Cluster::new()).await;
    let channel = channel(&agent.socket()).await;
    let health = tonic_health::pb::health_client::HealthClient::new(channel.clone());
    eventually("the agent is serving", || {
        let mut health = health.clone();
        async move {
            let request = tonic_health::pb::HealthCheckRequest { service: "SpiffeWorkloadAPI".to_owned() };
            let response = health.check(request).await.expect("should respond").into_inner();
            (response.status == tonic_health::pb::health_check_response::ServingStatus::Serving as i32).then_some(())
        }
    })
    .await;
    use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
    use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;
    let mut reflection = tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient::new(channel);
    let list_request = tonic_reflection::pb::v1::ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let mut responses = reflection
        .server_reflection_info(futures::stream::iter([list_request]))
        .await
        .expect("should respond")
        .into_inner();
    let response = responses.message().await.expect("a message").expect("should be present").message_response;
    let Some(MessageResponse::ListServicesResponse(list)) = response else { panic!("{response:?}") };
    assert!(list.service.iter().any(|service| service.name == "SpiffeWorkloadAPI"), "{list:?}");
    assert!(list.service.iter().any(|service| service.name == "grpc.health.v1.Health"), "{list:?}");
}

#[tokio::test]
async fn streams_close_when_agent_stops() {
    let cluster = Cluster::new();
    cluster.register("a", &[own_uid()], 1, "");
    let agent = RunningAgent::start(cluster).await;
    let mut stream = svids(&agent).await.expect("opens");
    next(&mut stream).await.expect("first message");
    let ((), end) = tokio::join!(agent.stop(), next(&mut stream));
    assert_eq!(end.expect_err("should fail").code(), Code::Unavailable);
}

/// Helper that the next test runs as a child process to act as a workload.
#[tokio::test]
#[ignore = "not a test: the next test runs it"]
async fn child_process_main() {
    let socket = std::env::var_os("WORKLOAD_SOCKET").expect("WORKLOAD_SOCKET should be set");
    let client = channel(std::path::Path::new(&socket)).await;
    match client.server_streaming(with_header(wire::X509svidRequest {})).await {
        Ok(response) => {
            let message = response.into_inner().message().await.expect("receive message").expect("should be present");
            println!("identities: {}", ids(&message).join(" "));
        }
        Err(status) => println!("refused: {:?}", status.code()),
    }
}

/// Copies of the test binary with their names appended differ in path and hash, so each gets its own identity.
#[tokio::test]
async fn path_and_hash_distinguish_program_copies() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let original = std::fs::read(std::env::current_exe().expect("get executable path")).expect("reads");
    let cluster = Cluster::new();
    for (created, name) in (1..).zip(["frontend", "backend", "changed"]) {
        let copy = [original.as_slice(), name.as_bytes()].concat();
        let path = dir.path().join(name);
        let registered = if name == "changed" { [0; 32] } else { crypto::hash::sha256(&copy) };
        std::fs::write(&path, copy).expect("writes");
        std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o755)).expect("changes");
        let path = Selector::UnixPath(path.to_str().expect("text").to_owned());
        cluster.register(name, &[own_uid(), path, Selector::UnixSha256(registered)], created, "");
    }
    let agent = RunningAgent::start(cluster.clone()).await;
    assert_eq!(
        svids(&agent).await.expect_err("the original binary should match no entry").code(),
        Code::PermissionDenied
    );
    for (name, expected) in [
        ("frontend", format!("identities: {}", cluster.id("frontend"))),
        ("backend", format!("identities: {}", cluster.id("backend"))),
        ("changed", "refused: PermissionDenied".to_owned()),
    ] {
        let child = tokio::process::Command::new(dir.path().join(name))
            .args(["workload_api::child_process_main", "--ignored", "--nocapture"])
            .env("WORKLOAD_SOCKET", agent.socket())
            .output();
        let output = soon("the child exits", child).await.expect("runs");
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(stdout.contains(&expected), "{name}: {stdout}");
    }
}

/// Starts an agent on which the test process has one identity, and waits until it serves.
async fn limited_agent(limits: agent::Limits) -> (Cluster, RunningAgent) {
    let cluster = Cluster::new();
    cluster.register("a", &[own_uid()], 1, "");
    let agent = RunningAgent::start_with(cluster.clone(), |config| agent::ServeConfig { limits, ..config }).await;
    // Health checks are not rate limited.
    let socket = agent.socket();
    eventually("the agent serves", || async {
        agent::check_health(&socket).await.ok().filter(|health| *health == agent::HealthStatus::Healthy)
    })
    .await;
    (cluster, agent)
}

/// Fetches JWT-SVIDs, each on a new connection, until a call fails. Returns its retry delay.
async fn fetch_until_limited(agent: &RunningAgent, audience: impl Fn(usize) -> String) -> Option<Duration> {
    for call in 0..200 {
        let result = client(agent).await.unary(token_request(&[audience(call).as_str()], "")).await;
        if let Err(status) = result {
            assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
            assert!(status.message().contains("retry in"), "{status}");
            return status.get_details_retry_info()?.retry_delay;
        }
    }
    None
}

#[tokio::test]
async fn new_jwts_are_rate_limited_but_cached_ones_are_served() {
    let limits = agent::Limits { jwt_svids_per_second: std::num::NonZeroU32::MIN, ..agent::Limits::default() };
    let (cluster, agent) = limited_agent(limits).await;
    client(&agent).await.unary(token_request(&["db"], "")).await.expect("within the limit");
    assert!(fetch_until_limited(&agent, |call| format!("{call:x<2048}")).await.is_some());
    let issued = cluster.issued().iter().filter(|line| line.contains(" for ")).count();
    assert!(issued < 10, "large audiences should count more: {issued}");
    client(&agent).await.unary(token_request(&["db"], "")).await.expect("cached");
}

#[tokio::test]
async fn calls_are_rate_limited_across_connections() {
    let limits = agent::Limits { calls_per_second: std::num::NonZeroU32::MIN, ..agent::Limits::default() };
    let (_cluster, agent) = limited_agent(limits).await;
    assert!(fetch_until_limited(&agent, |_| "db".to_owned()).await.is_some());
}

#[tokio::test]
async fn rate_limit_of_the_cluster_reaches_the_workload() {
    let (cluster, agent) = limited_agent(agent::Limits::default()).await;
    let delay = Duration::from_secs(7);
    cluster.refuse(Some(UpstreamError::RateLimited(types::Refusal::rate_limited("too many calls", delay))));
    assert_eq!(fetch_until_limited(&agent, |_| "db".to_owned()).await, Some(delay));
}
