//! Tests `-o json` for binary results, lists, node names and errors.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::backup_restore::parse_json;
use crate::support::{Cluster, ClusterSpec, create_key};

fn decode(field: &Value) -> Vec<u8> {
    STANDARD.decode(field.as_str().expect("field should be a string")).expect("base64")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_and_errors_are_json() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    create_key(&cluster.client().await, "orders").await;
    let run = |arguments: &[&str]| cluster.cli(&cluster.root, &[arguments, &["-o", "json"]].concat());
    let json = |arguments: &[&str]| parse_json(&run(arguments));

    let path = cluster.scratch_dir().join("data");
    let file = path.to_str().expect("UTF-8 path");
    std::fs::write(file, b"\xff order").expect("writes");
    std::fs::write(file, decode(&json(&["encrypt", "orders", "--in", file])["ciphertext"])).expect("writes");
    std::fs::write(file, decode(&json(&["crypto", "rewrap", "--in", file])["ciphertext"])).expect("writes");
    assert_eq!(decode(&json(&["decrypt", "--in", file])["plaintext"]), b"\xff order");
    assert_eq!(decode(&json(&["crypto", "random"])["data"]).len(), 32);
    assert!(json(&["ca", "bundle", "show"])["document"]["keys"].is_array());

    for list in [["key", "list"], ["backup", "list"], ["ca", "status"], ["seal", "status"]] {
        assert!(json(&list).is_array(), "{list:?}");
    }
    assert!(json(&["audit", "search"])["records"].is_array());
    assert_eq!(json(&["ca", "status"])[0]["node"], "node-1");
    assert_eq!(json(&["seal", "status"])[0]["node"], "node-1");

    for (arguments, reason, exit_code) in
        [(["key", "describe", "missing"], Some("NOT_FOUND"), 3), (["key", "list", "--no-such-flag"], None, 2)]
    {
        let output = run(&arguments);
        let error: Value = serde_json::from_slice(&output.stderr).expect("stderr should be one JSON object");
        assert_eq!((output.status.code(), output.stdout.len()), (Some(exit_code), 0), "{error}");
        assert_eq!(error["exit_code"], exit_code);
        assert_eq!(error["reason"].as_str(), reason);
        assert!(error["message"].is_string() && error["hint"].is_string(), "{error}");
    }
}
