//! Workloads that use third-party SPIFFE libraries. Each fetches its SVID from the agent's socket and observes a pushed
//! rotation.

use std::process::Stdio;
use std::time::Duration;

use launcher::WAIT_TIMEOUT;
use spiffe::{JwtSvid, TrustDomain, WorkloadApiClient, X509Source, X509Svid};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{ChildStdout, Command};

use agent_tests::eventually;

/// Checks that rust-spiffe's `X509Source` fetches the SVID and follows its rotation.
pub async fn rust_spiffe(endpoint: &str, id: &str, rotate: impl AsyncFnOnce()) {
    let source = source(endpoint).await;
    let first = source.svid().expect("source should have an SVID");
    assert_eq!(first.spiffe_id().to_string(), id);
    let mut updates = source.updated();
    rotate().await;
    let rotated = async {
        loop {
            let svid = source.svid().expect("source should have an SVID");
            if leaf(&svid) != leaf(&first) {
                return svid;
            }
            updates.changed().await.expect("update stream ended");
        }
    };
    let second = tokio::time::timeout(WAIT_TIMEOUT, rotated).await.expect("timed out waiting for a rotation");
    assert_eq!(second.spiffe_id(), first.spiffe_id());
    let domain = TrustDomain::new(first.spiffe_id().trust_domain_name()).expect("invalid trust domain");
    let bundle =
        source.try_bundle_for_trust_domain(&domain).expect("source should have the bundle of its own trust domain");
    assert!(!bundle.authorities().is_empty());
    source.shutdown().await;
}

/// Connects a rust-spiffe `X509Source`, retrying until the entry has reached the agent.
pub async fn source(endpoint: &str) -> X509Source {
    eventually("rust-spiffe to get an SVID", || async {
        let builder = X509Source::builder().endpoint(endpoint);
        tokio::time::timeout(Duration::from_secs(2), builder.build()).await.ok()?.ok()
    })
    .await
}

/// Returns the leaf certificate as DER.
#[must_use]
pub fn leaf(svid: &X509Svid) -> &[u8] {
    svid.cert_chain().first().expect("chain should not be empty").as_bytes()
}

/// Checks that py-spiffe's `WorkloadApiClient.stream_x509_contexts`, run in a subprocess, fetches the SVID and follows
/// its rotation.
pub async fn py_spiffe(endpoint: &str, id: &str, rotate: impl AsyncFnOnce()) {
    let mut child = Command::new("python3")
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/watch_svid.py"))
        .env("SPIFFE_ENDPOINT_SOCKET", endpoint)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .expect("failed to start python");
    let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines();
    let first = line(&mut lines).await;
    assert!(first.contains(&format!("\"spiffe_id\": \"{id}\"")), "{first}");
    rotate().await;
    loop {
        let next = line(&mut lines).await;
        if serial(&next) != serial(&first) {
            break;
        }
    }
    drop(child.stdin.take());
    assert!(child.wait().await.expect("should finish").success());
}

/// Checks that rust-spiffe fetches a JWT-SVID and validates it against the JWT bundle.
pub async fn rust_spiffe_token(endpoint: &str, id: &str) {
    let client = WorkloadApiClient::connect_to(endpoint).await.expect("connects");
    let svid =
        eventually("rust-spiffe to get a JWT-SVID", || async { client.fetch_jwt_svid(["db"], None).await.ok() }).await;
    assert_eq!(svid.spiffe_id().to_string(), id);
    let bundles = client.fetch_jwt_bundles().await.expect("bundles");
    let validated = JwtSvid::parse_and_validate(svid.token(), &bundles, &["db"])
        .expect("JWT-SVID should validate against the bundle");
    assert_eq!(validated.spiffe_id(), svid.spiffe_id());
    assert!(
        JwtSvid::parse_and_validate(svid.token(), &bundles, &["web"]).is_err(),
        "wrong audience should be rejected"
    );
}

/// Checks that py-spiffe fetches and validates a JWT-SVID.
pub async fn py_spiffe_token(endpoint: &str, id: &str) {
    let output = Command::new("python3")
        .args([concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/fetch_jwt.py"), "db"])
        .env("SPIFFE_ENDPOINT_SOCKET", endpoint)
        .output()
        .await
        .expect("failed to start python");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stderr}");
    assert_eq!(stdout.trim(), id);
}

async fn line(lines: &mut Lines<BufReader<ChildStdout>>) -> String {
    let next =
        tokio::time::timeout(WAIT_TIMEOUT, lines.next_line()).await.expect("timed out waiting for python output");
    let line = next.expect("reads").expect("python exited early");
    assert!(line.contains("\"key_matches\": true"), "{line}");
    line
}

fn serial(line: &str) -> &str {
    line.split("\"serial\": \"")
        .nth(1)
        .and_then(|rest| rest.split('"').next())
        .expect("line should contain a serial number")
}
