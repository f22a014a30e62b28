//! Federates with a cluster in another trust domain, as described in docs/operate/identities.md. OpenSSL verifies a
//! foreign SVID against the bundles from the local Workload API.

use std::future::ready;
use std::path::Path;

use spiffe::WorkloadApiClient;

use crate::dev::DevCluster;
use crate::{openssl, shell_blocks};
use agent_tests::eventually;

/// The foreign trust domain used in the documentation.
const FOREIGN_DOMAIN: &str = "there.example";

/// Checks that a foreign workload is trusted from the documented setup commands until `ca federation delete`, and that
/// the foreign bundle is fetched automatically.
pub async fn check_trust_until_deleted(dev: &DevCluster) {
    let foreign = dev.start_second_cluster(FOREIGN_DOMAIN);
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    let files = dir.path();
    let uid = format!("unix:uid:{}", rustix::process::geteuid().as_raw());
    foreign.admin(&["entry", "create", "api", "--parent", "agents/-", "--selector", &uid]);
    dev.admin(&["entry", "create", "web", "--parent", "agents/-", "--selector", &uid]);
    let mut fetch = foreign.command(&["agent", "svid", "fetch", "--out", files.to_str().expect("text")]);
    let mut try_fetch = || fetch.output().expect("runs").status.success();
    eventually("the foreign workload to get an SVID", || ready(try_fetch().then_some(()))).await;
    // Wait for the bundle endpoint's certificate, because a failed fetch is not retried for minutes.
    let endpoint_is_ready = || openssl::is_server_trusted(&foreign.web_address(), files);
    eventually("the bundle endpoint to present a valid certificate", || ready(endpoint_is_ready().then_some(()))).await;

    let [foreign_script, local_script] = &shell_blocks("identities.md", "Federate with other trust domains")[..] else {
        panic!("documentation should have one code block for each trust domain");
    };
    foreign.shell(foreign_script, files);
    assert!(!is_trusted(dev, files).await, "foreign SVID should not be trusted before federation");
    dev.shell(&local_script.replace("kms.there.example:7446", &foreign.web_address()), files);
    eventually("the foreign SVID to be trusted", || async { is_trusted(dev, files).await.then_some(()) }).await;
    let resource = format!("trust-domains/{FOREIGN_DOMAIN}");
    let audit_records = || dev.admin(&["audit", "search", "--resource", &resource, "--outcome", "allow"]);
    eventually("the foreign bundle to be fetched", || ready(audit_records().contains("LearnBundle").then_some(())))
        .await;

    dev.admin(&["ca", "federation", "delete", FOREIGN_DOMAIN]);
    eventually("the foreign SVID to be rejected", || async { (!is_trusted(dev, files).await).then_some(()) }).await;
}

/// Returns whether `svid.pem` verifies against the bundles that a local workload currently receives.
async fn is_trusted(dev: &DevCluster, files: &Path) -> bool {
    let agent = WorkloadApiClient::connect_to(dev.endpoint()).await.expect("connects");
    openssl::verifies_with_bundles(&agent.fetch_x509_bundles().await.expect("bundles"), files)
}
