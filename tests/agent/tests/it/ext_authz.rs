//! Tests of `ext_authz` and forward auth on the agent's real sockets. The test process is the proxy.

use std::num::NonZeroU32;
use std::path::Path;
use std::sync::Arc;

use access::mesh::{MeshChange, MeshPolicies};
use agent::upstream::UpstreamError;
use agent::{Cache, ServeConfig};
use agent_tests::{Cluster, RunningAgent, UnreachableUpstream, eventually, own_uid};
use crypto::SecretBytes;
use proto::envoy_auth as wire;
use proto::rpc::RpcChannel as _;
use proto::workload::{JwtsvidRequest, X509svidRequest};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tonic::Code;
use tonic::transport::Channel;
use types::{MeshMode, Millis, NamespaceName, PolicyName};

const POLICY: &str = r#"permit (principal, action == Action::"HttpRequest", resource) when { context.path == "/a" };"#;

/// Returns the process's default X.509-SVID in percent-encoded PEM.
async fn fetch_certificate(channel: &Channel) -> String {
    let mut request = tonic::Request::new(X509svidRequest::default());
    request.metadata_mut().insert("workload.spiffe.io", "true".parse().expect("valid value"));
    let response = channel.server_streaming(request).await.expect("has an entry");
    let message = response.into_inner().message().await.expect("streams").expect("has a first message");
    ca::certificate_pem(&message.svids[0].x509_svid).replace('\n', "%0A")
}

/// Checks a GET request for `path`, or a TCP connection.
async fn check(channel: &Channel, certificate: &str, path: Option<&str>) -> Result<wire::CheckResponse, Code> {
    let headers = ["x~chancery+user", "x-chancery-users"].map(|name| (name.to_owned(), "forged".to_owned())).into();
    let http =
        path.map(|path| wire::HttpRequest { method: "GET".into(), path: path.into(), headers, header_map: None });
    let attributes = wire::AttributeContext {
        source: Some(wire::Peer { certificate: certificate.to_owned(), ..Default::default() }),
        request: http.map(|http| wire::Request { http: Some(http) }),
        ..Default::default()
    };
    let request = wire::CheckRequest { attributes: Some(attributes) };
    let response = channel.unary(request).await;
    response.map(tonic::Response::into_inner).map_err(|status| status.code())
}

/// Returns the whole response of the forward-auth endpoint.
async fn forward_auth(socket: &Path, certificate: &str, path: &str, extra_headers: &str) -> String {
    let request = format!(
        "GET / HTTP/1.1\r\nhost: agent\r\nconnection: close\r\nx-client-certificate: {certificate}\r\n\
         x-forwarded-method: GET\r\nx-forwarded-uri: {path}\r\n{extra_headers}\r\n"
    );
    let mut stream = UnixStream::connect(socket).await.expect("connects");
    let mut response = String::new();
    stream.write_all(request.as_bytes()).await.expect("writes");
    stream.read_to_string(&mut response).await.expect("reads");
    response
}

#[tokio::test]
async fn only_attested_proxy_gets_decisions() {
    let cluster = Cluster::new();
    let dir = tempfile::tempdir().expect("creates a directory");
    let forward_socket = dir.path().join("forward-auth.sock");
    cluster.register("orders", &[own_uid()], 1, "");
    let documents = [(PolicyName::parse("traffic").expect("valid name"), POLICY.to_owned())].into();
    cluster.change_mesh([
        MeshChange::Policies(None, Some(MeshPolicies::default())),
        MeshChange::Policies(NamespaceName::parse("default").ok(), Some(MeshPolicies { revision: 1, documents })),
    ]);
    let agent = RunningAgent::start_with(cluster.clone(), |mut config| {
        config.mesh.enabled = true;
        config.mesh.forward_auth_socket = Some(forward_socket.clone());
        config.limits.calls_per_second = NonZeroU32::MIN;
        config
    })
    .await;
    let channel = crate::channel(&agent.socket()).await;
    let is_refused = || async { (check(&channel, "", None).await == Err(Code::PermissionDenied)).then_some(()) };
    eventually("a workload without `mesh` to be refused", is_refused).await;
    let svid = fetch_certificate(&channel).await;
    assert!(forward_auth(&forward_socket, &svid, "/a", "").await.contains("not a proxy"));

    cluster.register_mesh("orders", own_uid(), MeshMode::Enforce);
    let allowed = || async { check(&channel, &svid, Some("/b/../a?c")).await.ok()?.ok_response };
    let changes = eventually("the request to be allowed", allowed).await;
    let id = cluster.id("orders");
    let header = changes.headers[0].header.clone().expect("has a header");
    assert_eq!((header.key.as_str(), header.value), ("x-chancery-peer", id.to_string()));
    let is_removed = |name: &str| changes.headers_to_remove.iter().any(|removed| removed == name);
    assert!(["x-chancery-user", "x.chancery.user", "x-chancery_peer", "x~chancery+user"].into_iter().all(is_removed));
    assert!(!is_removed("x-chancery-peer") && !is_removed("x-chancery-users"));
    // These exceed the burst of the Workload API's rate limit.
    for path in [Some("/b"), None].repeat(20) {
        let response = check(&channel, &svid, path).await.expect("decides");
        assert_eq!(response.status.map(|status| status.code), Some(Code::PermissionDenied as i32));
        assert_eq!(response.denied_response.and_then(|denied| denied.status).map(|status| status.code), Some(403));
    }

    let response = forward_auth(&forward_socket, &svid, "/a", "").await;
    assert!(response.starts_with("HTTP/1.1 200") && response.contains(&format!("x-chancery-peer: {id}")), "{response}");
    let other_service = format!("x-chancery-destination: {}\r\n", cluster.id("other"));
    for (certificate, path, headers, expected) in [
        (svid.as_str(), "/b", "", "denied by policy"),
        ("", "/a", "", "the client certificate is not accepted"),
        (svid.as_str(), "/a", "x-forwarded-uri: /b\r\n", "must have one value"),
        (svid.as_str(), "/a", other_service.as_str(), "not a proxy"),
    ] {
        let response = forward_auth(&forward_socket, certificate, path, headers).await;
        assert!(response.starts_with("HTTP/1.1 40") && response.contains(expected), "{response}");
    }
    let reported = || async { cluster.traffic().into_iter().find(|(record, _)| record.reason == "no_permit") };
    assert_eq!(eventually("a denial to be reported", reported).await.0.peer, Some(id));

    cluster.register("orders", &[own_uid()], 1, "");
    eventually("the open connection to lose its attestation", is_refused).await;
    agent.stop().await;
}

#[tokio::test]
async fn restart_during_an_outage_keeps_the_policy_tokens_and_decisions() {
    let cluster = Cluster::new();
    let dir = tempfile::tempdir().expect("creates a directory");
    let configure = |max_outage: Millis| {
        let cache = Cache::new(dir.path().join("cache"), &SecretBytes::from_vec(vec![1; 32]));
        move |mut config: ServeConfig| {
            config.mesh.enabled = true;
            config.mesh.max_outage = max_outage;
            ServeConfig { cache: Some(Arc::new(cache)), ..config }
        }
    };
    let hour = Millis::from_hours(1);
    cluster.register_mesh("orders", own_uid(), MeshMode::Enforce);
    let documents = [(PolicyName::parse("traffic").expect("valid name"), POLICY.to_owned())].into();
    cluster.change_mesh([
        MeshChange::Policies(None, Some(MeshPolicies::default())),
        MeshChange::Policies(NamespaceName::parse("default").ok(), Some(MeshPolicies { revision: 1, documents })),
    ]);
    let agent = RunningAgent::start_with(cluster.clone(), configure(hour)).await;
    let channel = crate::channel(&agent.socket()).await;
    let token = eventually("a JWT-SVID", || fetch_token(&channel)).await;
    let svid = fetch_certificate(&channel).await;
    eventually("the policy", || async { check(&channel, &svid, Some("/a")).await.ok()?.ok_response }).await;
    agent.stop().await;

    let agent = RunningAgent::start_with(UnreachableUpstream, configure(hour)).await;
    let channel = crate::channel(&agent.socket()).await;
    eventually("the saved policy", || async { check(&channel, &svid, Some("/a")).await.ok()?.ok_response }).await;
    assert_eq!(http_status(&channel, &svid, "/during-the-outage").await, Some(403));
    assert_eq!(fetch_token(&channel).await, Some(token));
    agent.stop().await;

    // Each start waits two seconds for the cluster, so the policy is now older than this limit.
    let agent = RunningAgent::start_with(UnreachableUpstream, configure(Millis::from_secs(3))).await;
    let channel = crate::channel(&agent.socket()).await;
    eventually("the cached entries", || fetch_token(&channel)).await;
    assert_eq!(http_status(&channel, &svid, "/a").await, Some(503), "a restart must not extend `mesh.max_outage`");
    agent.stop().await;

    let agent = RunningAgent::start_with(cluster.clone(), configure(hour)).await;
    let paths = || cluster.traffic().into_iter().filter_map(|(record, _)| Some(record.http?.path));
    eventually("the saved denial", || async { paths().find(|path| path == "/during-the-outage") }).await;
    cluster.refuse(Some(UpstreamError::Refused("banned".to_owned())));
    let is_empty = || async { std::fs::read_dir(dir.path()).expect("lists").next().is_none().then_some(()) };
    eventually("a banned agent to delete its files", is_empty).await;
    agent.stop().await;
}

async fn http_status(channel: &Channel, certificate: &str, path: &str) -> Option<i32> {
    Some(check(channel, certificate, Some(path)).await.ok()?.denied_response?.status?.code)
}

async fn fetch_token(channel: &Channel) -> Option<String> {
    let mut request = tonic::Request::new(JwtsvidRequest { audience: vec!["db".to_owned()], ..Default::default() });
    request.metadata_mut().insert("workload.spiffe.io", "true".parse().expect("valid value"));
    Some(channel.unary(request).await.ok()?.into_inner().svids.pop()?.svid)
}
