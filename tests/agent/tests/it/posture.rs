//! Tests that the agent reports its host's posture.

use agent::{PostureConfig, ServeConfig};
use agent_tests::{Cluster, RunningAgent, eventually};
use types::Millis;

#[tokio::test]
async fn reports_the_posture_and_its_changes() {
    let root = tempfile::tempdir().expect("create temp dir");
    let cluster = Cluster::new();
    std::fs::create_dir(root.path().join("etc")).expect("create directory");
    let posture = PostureConfig { root: root.path().to_owned(), interval: Millis(50) };
    let agent = RunningAgent::start_with(cluster.clone(), |config| ServeConfig { posture, ..config }).await;
    for os in ["debian", "ubuntu"] {
        std::fs::write(root.path().join("etc/os-release"), format!("ID={os}\n")).expect("write file");
        eventually("the posture is reported", || async { cluster.postures().pop().filter(|last| last.os == os) }).await;
    }
    agent.stop().await;
}
