//! Tests of `ext_authz` and forward auth on the agent's real sockets. The test process is the proxy.

use std::num::NonZeroU32;
use std::path::Path;

use agent_tests::{Cluster, RunningAgent, eventually, own_uid};
use ca::mesh::{MeshChange, MeshDocument, MeshPolicies};
use proto::envoy_auth as wire;
use proto::rpc::RpcChannel as _;
use proto::workload::X509svidRequest;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tonic::Code;
use tonic::transport::Channel;
use types::{MeshMode, NamespaceName, PolicyName};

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
    let (mut stream, mut response) = (UnixStream::connect(socket).await.expect("connects"), String::new());
    stream.write_all(request.as_bytes()).await.expect("writes");
    stream.read_to_string(&mut response).await.expect("reads");
    response
}

#[tokio::test]
async fn only_attested_proxy_gets_decisions() {
    let (cluster, dir) = (Cluster::new(), tempfile::tempdir().expect("creates a directory"));
    let forward_socket = dir.path().join("forward-auth.sock");
    cluster.register("orders", &[own_uid()], 1, "");
    let document = MeshDocument { text: POLICY.to_owned(), forbid_only: false };
    let documents = [(PolicyName::parse("traffic").expect("valid name"), document)].into();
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
    let (id, header) = (cluster.id("orders"), changes.headers[0].header.clone().expect("has a header"));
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
