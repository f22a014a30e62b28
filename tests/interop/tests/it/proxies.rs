//! Tests mutual TLS through proxies configured as in `deploy/`: Envoy with SDS, and nginx and HAProxy with files.
#![allow(clippy::expect_used, clippy::indexing_slicing, reason = "tests fail by panicking")]

use std::path::Path;
use std::process::Command;

use agent::{FileDelivery, ServeConfig};
use agent_tests::{Cluster, RunningAgent, eventually, own_uid};
use interop::debian;
use interop::proxies::{Connection, Proxy, free_port, render_config, request_succeeds, start_backend, svid};
use tokio::net::TcpStream;

/// Creates a cluster with the entries `peer` and `caller`. Every process here runs as the same user and matches both;
/// the older entry is the default identity.
fn cluster_with_entries() -> Cluster {
    let cluster = Cluster::new();
    cluster.register("peer", &[own_uid()], 1, "");
    cluster.register("caller", &[own_uid()], 2, "");
    cluster
}

fn rotate(cluster: &Cluster) {
    cluster.new_authority();
    cluster.register_with("peer", &[own_uid()], 1, "", &["peer.test.example"]);
}

#[tokio::test]
#[ignore = "needs envoy"]
async fn envoy_enforces_mtls_and_keeps_connections_on_renewal() {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let cluster = cluster_with_entries();
    let agent = RunningAgent::start(cluster.clone()).await;
    let inbound = free_port();
    let outbound = free_port();
    let backend_port = start_backend().await;
    let port_value = |port: u16| format!("port_value: {port}");
    let replacements = [
        ("0.0.0.0", "127.0.0.1".to_owned()),
        ("peer.example.org", "127.0.0.1".to_owned()),
        ("port_value: 8443", port_value(inbound)),
        ("port_value: 9000", port_value(outbound)),
        ("port_value: 8080", port_value(backend_port)),
        ("/run/chancery/agent.sock", agent.socket().display().to_string()),
        ("spiffe://example.org/ns/default/caller", cluster.id("caller").to_string()),
        ("spiffe://example.org/ns/default/peer", cluster.id("peer").to_string()),
    ];
    let replacements: Vec<_> = replacements.iter().map(|(old, new)| (*old, new.as_str())).collect();
    let config = render_config("envoy/envoy.yaml", dir.path(), &replacements);
    let mut envoy = Command::new("envoy");
    envoy.args(["--disable-hot-restart", "--concurrency", "1", "--log-level", "warning", "-c"]).arg(config);
    let _envoy = Proxy::start(&mut envoy, dir.path());

    let caller = cluster.id("caller");
    let peer = cluster.id("peer");
    let socket = agent.socket();
    let connect = async || Connection::open(&svid(&socket, &caller).await, &peer, inbound).await;
    let mut first = eventually("Envoy to accept the caller", connect).await;
    let unauthorized = Connection::open(&svid(&socket, &peer).await, &peer, inbound).await;
    assert!(unauthorized.is_none(), "Envoy should accept only the configured caller");
    eventually("Envoy to reach its peer", || async {
        let mut plain = TcpStream::connect(("127.0.0.1", outbound)).await.ok()?;
        request_succeeds(&mut plain).await.then_some(())
    })
    .await;

    rotate(&cluster);
    eventually("Envoy to present the renewed certificate", || async {
        let next = connect().await?;
        (next.certificate() != first.certificate()).then_some(())
    })
    .await;
    assert!(first.request_succeeds().await, "existing connection should stay open");
    agent.stop().await;
}

/// Returns a file delivery for the current user that sends `signal` to the proxy after each update.
fn delivery(dir: &Path, signal: &str) -> FileDelivery {
    FileDelivery {
        directory: dir.join("files"),
        user: format!("{}:{}", rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw()),
        spiffe_id: None,
        hint: None,
        profile: None,
        pkcs12_password_file: None,
        signal: Some(signal.to_owned()),
        pid_file: Some(dir.join("pid")),
        command: Vec::new(),
    }
}

/// Checks that a file-based proxy serves requests, rejects a client without a certificate, and reloads a renewed
/// certificate automatically.
async fn check_file_based_proxy(signal: &str, start: impl AsyncFnOnce(&Path, u16, u16) -> Proxy) {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let cluster = cluster_with_entries();
    let files = delivery(dir.path(), signal);
    let agent =
        RunningAgent::start_with(cluster.clone(), |config| ServeConfig { deliveries: vec![files], ..config }).await;
    let written = || std::future::ready(dir.path().join("files/bundles.json").exists().then_some(()));
    eventually("the SVID files to be written", written).await;
    let port = free_port();
    let backend_port = start_backend().await;
    let _proxy = start(dir.path(), port, backend_port).await;

    let socket = agent.socket();
    let caller = cluster.id("caller");
    let peer = cluster.id("peer");
    let connect = async || Connection::open(&svid(&socket, &caller).await, &peer, port).await;
    let first = eventually("the proxy to serve a request", connect).await;
    let mut plain = TcpStream::connect(("127.0.0.1", port)).await.expect("connects");
    assert!(!request_succeeds(&mut plain).await, "client without a certificate should be rejected");
    rotate(&cluster);
    eventually("the proxy to present the renewed certificate", || async {
        let next = connect().await?;
        (next.certificate() != first.certificate()).then_some(())
    })
    .await;
    agent.stop().await;
}

#[tokio::test]
#[ignore = "needs nginx, or apt-get to download it"]
async fn nginx_reloads_renewed_files_on_signal() {
    let mut nginx = debian::program("nginx");
    check_file_based_proxy("HUP", async |dir, port, backend_port| {
        let files = dir.join("files").display().to_string();
        let listen = format!("listen 127.0.0.1:{port} ssl");
        let pass = format!("127.0.0.1:{backend_port}");
        let replacements =
            [("listen 8443 ssl", &*listen), ("127.0.0.1:8080", &*pass), ("/run/chancery/nginx", &*files)];
        let server = render_config("nginx/mtls.conf", dir, &replacements);
        let main_config = format!(
            "daemon off; pid {0}/pid; error_log stderr; events {{}} http {{ access_log off; client_body_temp_path {0}/body; \
             proxy_temp_path {0}/proxy; fastcgi_temp_path {0}/fastcgi; uwsgi_temp_path {0}/uwsgi; scgi_temp_path {0}/scgi; include {1}; }}",
            dir.display(),
            server.display()
        );
        let config = dir.join("nginx.conf");
        std::fs::write(&config, main_config).expect("writes");
        Proxy::start(nginx.arg("-e").arg("stderr").arg("-c").arg(config), dir)
    })
    .await;
}

#[tokio::test]
#[ignore = "needs haproxy, or apt-get to download it"]
async fn haproxy_reloads_renewed_files_on_signal() {
    let mut haproxy = debian::program("haproxy");
    check_file_based_proxy("USR2", async |dir, port, backend_port| {
        let files = dir.join("files").display().to_string();
        let bind = format!("bind 127.0.0.1:{port} ssl");
        let server = format!("127.0.0.1:{backend_port}");
        let replacements =
            [("bind :8443 ssl", &*bind), ("127.0.0.1:8080", &*server), ("/run/chancery/haproxy", &*files)];
        let config = render_config("haproxy/haproxy.cfg", dir, &replacements);
        Proxy::start(haproxy.arg("-W").arg("-p").arg(dir.join("pid")).arg("-f").arg(config), dir)
    })
    .await;
}
