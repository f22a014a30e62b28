//! Tests the audit log: one record per request, tree heads committed through Raft, search index recovery, and tamper
//! detection.

use std::collections::BTreeSet;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use audit::{Hash, Head, LogName, Report, verify_log};
use chancery_client::Client;
use proto::audit::v1 as wire;
use proto::kms::v1 as kms;
use types::Reason;

use crate::backup_restore::parse_json;
use crate::support::{Cluster, ClusterSpec, create_key, expect_refusal, files_under, must, wait_until};

/// Number of records in a block (docs/spec/audit.md §5).
const BLOCK_RECORDS: u64 = 256;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_request_writes_exactly_one_audit_record() {
    let cluster = Cluster::start(ClusterSpec { stable_leader: true, ..ClusterSpec::with_nodes(3) }).await;
    let root = cluster.node_client(0).await;
    create_key(&root, "orders").await;
    let worker = cluster.enroll("worker", None).await;
    cluster.grant(&worker, "key-user", "namespaces/default").await;
    cluster.grant(&worker, "key-admin", "namespaces/default").await;
    let rounds = 4;
    for node in 0..3 {
        let client = cluster.client_as(&worker, &[node]).await;
        for _ in 0..rounds {
            send_mixed_requests(&client).await;
        }
    }
    // A mutation's audit record is committed with the mutation, but reaches each node's file slightly later.
    wait_until("the audit records of the mutations", async || {
        let records = search(&root, "operators/worker").await;
        records.iter().filter(|record| record.log == "cluster").count() >= 3 * rounds
    })
    .await;
    let records = search(&root, "operators/worker").await;
    for node in 0..3 {
        let client = cluster.node_client(node).await;
        let node_log = format!("node-{}", node + 1);
        assert_eq!(search(&client, "operators/worker").await, records, "every node should find the same records");
        let last_index = records.iter().filter(|record| record.log == node_log).map(|record| record.index).max();
        wait_until("the node's tree head to be committed", async || {
            let heads = client.audit().get_heads(wire::GetHeadsRequest::default()).await.expect("heads");
            max_log_size(&heads.committed, &node_log) > last_index.expect("each node should have served requests")
        })
        .await;
        for log in ["cluster", node_log.as_str()] {
            let report = read_and_verify_log(&client, log).await;
            assert!(report.is_valid(), "{log} of node {}: {report:?}", node + 1);
            assert!(report.head.size > 0, "{log} is empty");
        }
    }
    let verify_output = cluster.cli(&cluster.root, &["audit", "verify"]);
    assert!(verify_output.status.success(), "{}", String::from_utf8_lossy(&verify_output.stderr));
    for record in ["cluster/0", "node-2/0"] {
        let prove_output = cluster.cli(&cluster.root, &["audit", "prove", record]);
        let message = String::from_utf8_lossy(&prove_output.stdout);
        assert!(
            prove_output.status.success() && message.contains("verified as record 0 of the first"),
            "{message}{prove_output:?}"
        );
    }
    // In each round, three requests succeed, two are denied and two fail. Two of the seven are mutations. The denied
    // mutation is recorded in the leader's local audit log.
    let requests = 3 * rounds;
    let outcomes =
        ["allow", "deny", "fail"].map(|outcome| records.iter().filter(|record| record.outcome == outcome).count());
    assert_eq!(outcomes, [3 * requests, 2 * requests, 2 * requests], "allow, deny, fail: {records:?}");
    let positions: BTreeSet<_> = records.iter().map(|record| (&record.log, record.index)).collect();
    assert_eq!(positions.len(), 7 * requests, "each request should have exactly one record");
    let records = cluster
        .cli(&cluster.root, &["audit", "search", "--principal", "operators/worker", "--limit", "9999", "-o", "json"]);
    assert!(records.status.success(), "{}", String::from_utf8_lossy(&records.stderr));
    let result: serde_json::Value = serde_json::from_slice(&records.stdout).expect("JSON object");
    assert_eq!(result["records"].as_array().map(Vec::len), Some(7 * requests));

    // A second `audit tail` with the same cursor file prints only the records written since the first.
    let cursor = cluster.scratch_dir().join("cursor").to_string_lossy().into_owned();
    let tail = || {
        let arguments = ["audit", "tail", "--principal", "operators/worker", "--cursor-file", &cursor, "-o", "json"];
        let output = cluster.cli(&cluster.root, &arguments);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        (String::from_utf8_lossy(&output.stdout).lines().count(), !output.stderr.is_empty())
    };
    assert_eq!((tail().0, tail().0), (10, 0));
    send_mixed_requests(&cluster.client_as(&worker, &[1]).await).await;
    let mut printed = 0;
    wait_until("a tail that does not warn of a slow node", async || {
        let (lines, has_warning) = tail();
        printed += lines;
        printed >= 7 || !has_warning
    })
    .await;
    assert_eq!(printed, 7);

    check_key_usage(&cluster, &root, requests + 1).await;
    check_expiring(&cluster).await;
}

/// Checks `key usage` and `key rewrap-status` after `rounds` calls of `send_mixed_requests`.
async fn check_key_usage(cluster: &Cluster, root: &Client, rounds: usize) {
    let run = |line: &str| cluster.cli(&cluster.root, &line.split(' ').chain(["-o", "json"]).collect::<Vec<_>>());
    let uses = async |line: &str| {
        let complete = async || Some(parse_json(&run(line))).filter(|usage| usage["warnings"][0].is_null());
        let usage = must(launcher::wait_for("a report that does not warn of a slow node", complete).await);
        usage["uses"].as_array().expect("is a list").clone()
    };
    let rotate = kms::RotateKeyRequest { name: "namespaces/default/keys/orders".into(), ..Default::default() };
    root.keys().rotate(rotate).await.expect("rotates");
    let rows = uses("key usage orders --since yesterday").await;
    let [decrypt, encrypt] = rows.as_slice() else { panic!("reads and rotations are not uses: {rows:?}") };
    assert_eq!(encrypt["principal"], "operators/worker");
    assert_eq!(encrypt["allowed_count"], rounds);
    assert_eq!(decrypt["failed_count"], rounds);
    assert!(uses("key usage orders --during 2020-02").await.is_empty());
    assert!(!run("key usage orders --since 23:00 --until 1:00").status.success());
    assert!(String::from_utf8_lossy(&run("key usage orders --since 2200-01").stderr).contains("starts in the future"));
    assert_eq!(run("key usage mistyped").status.code(), Some(3));
    assert!(parse_json(&run("key usage orders --limit 1"))["warnings"].to_string().contains("truncated"));

    // A re-encryption is recorded under its source key, but also uses its destination.
    let name = "namespaces/default/keys/orders".to_owned();
    let request = kms::EncryptRequest { name, plaintext: b"x".to_vec(), ..Default::default() };
    let ciphertext = root.crypto().encrypt(request).await.expect("encrypts").ciphertext;
    let parent = "namespaces/default".to_owned();
    let destination_name = create_key(root, "archive").await;
    let request = kms::ReEncryptRequest { parent, ciphertext, destination_name, ..Default::default() };
    root.crypto().re_encrypt(request).await.expect("re-encrypts");
    assert_eq!(uses("key usage archive").await[0]["action"], "CryptoService.ReEncrypt");

    let old_versions =
        |since: &str| parse_json(&run(&format!("key rewrap-status --all-namespaces --used-since {since}")));
    wait_until("the uses to be counted", async || old_versions("1h")[0].is_object()).await;
    assert!(old_versions("2200-01-01")[0].is_null());
}

/// Checks that `cluster expiring` keeps to its time range, and to the namespace of a viewer.
async fn check_expiring(cluster: &Cluster) {
    let viewer = cluster.enroll("viewer", None).await;
    let run = |caller, line: &str| cluster.cli(caller, &line.split(' ').chain(["-o", "json"]).collect::<Vec<_>>());
    parse_json(&run(&cluster.root, "role grant operators/worker viewer --cluster-wide --ttl 1h"));
    parse_json(&run(&cluster.root, "role grant operators/viewer viewer --ttl 2h"));
    let kinds = |caller, flags: &str| {
        let list = parse_json(&run(caller, &format!("cluster expiring {flags}")));
        let items = list["expiries"].as_array().expect("is a list").iter();
        items.map(|item| item["kind"].as_str().expect("is text")).collect::<Vec<_>>().join(" ")
    };
    wait_until("the bindings", async || kinds(&cluster.root, "--within 3h") == "role_binding role_binding").await;
    assert!(kinds(&cluster.root, "--within 400d").contains("last_admin"));
    assert_eq!(kinds(&viewer, "--within 400d --namespace default"), "role_binding");
    for line in ["cluster expiring", "key usage orders", "audit search --namespace default"] {
        assert_eq!(run(&viewer, line).status.code(), Some(4), "{line}");
    }

    // This role cannot list bindings, so the response must not show that one expires.
    let outsider = cluster.enroll("entry-admin", None).await;
    parse_json(&run(&cluster.root, "role grant operators/entry-admin entry-admin"));
    let list = || cluster.cli(&outsider, &["cluster", "expiring", "--namespace", "default", "-o", "json"]);
    wait_until("the role", async || list().status.success()).await;
    let response = parse_json(&list()).to_string();
    assert!(!response.contains("role_binding"), "{response}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn search_survives_deleted_or_corrupt_index() {
    let mut cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let client = cluster.client().await;
    // Only compressed segments are indexed, and a small budget makes segments small.
    let config = cluster.nodes[0].dir().with_extension("toml");
    std::fs::write(&config, "audit.max_size = '4MiB'").expect("writes");
    cluster.nodes[0].stop();
    cluster.nodes[0].start(&["--config", config.to_str().expect("is text")]);
    cluster.wait_for_voters(&client).await;
    let key = create_key(&client, "orders").await;
    let worker = cluster.enroll("worker", None).await;
    cluster.grant(&worker, "key-user", "namespaces/default").await;
    let worker_client = cluster.client_as(&worker, &[0]).await;
    let needle = cluster.enroll("needle", None).await;
    let needle_client = cluster.client_as(&needle, &[0]).await;
    needle_client
        .keys()
        .get(kms::GetKeyRequest { name: key.clone() })
        .await
        .expect_err("caller without a role should be denied");
    let encrypt = kms::EncryptRequest { name: key.clone(), plaintext: b"x".to_vec(), ..Default::default() };
    for _ in 0..2 * BLOCK_RECORDS {
        worker_client.crypto().encrypt(encrypt.clone()).await.expect("encrypts");
    }
    needle_client
        .keys()
        .get(kms::GetKeyRequest { name: key.clone() })
        .await
        .expect_err("caller without a role should be denied");
    let expected = search(&client, "operators/needle").await;
    assert_eq!(expected.len(), 2);
    let worker_records = search(&client, "operators/worker").await;
    assert_eq!(worker_records.len() as u64, 2 * BLOCK_RECORDS);

    let audit = cluster.nodes[0].dir().join("audit");
    let corruptions: [fn(&Path); 3] = [
        |index| std::fs::remove_dir_all(index).expect("deletes"),
        |index| overwrite_files(index, |bytes| bytes.fill(0xa5)),
        |index| overwrite_files(index, |bytes| bytes.iter_mut().step_by(97).for_each(|byte| *byte ^= 0x10)),
    ];
    for (case, corrupt) in corruptions.into_iter().enumerate() {
        wait_until("the search index to exist", async || index(&audit).is_some()).await;
        cluster.nodes[0].stop();
        corrupt(&index(&audit).expect("search index should exist"));
        cluster.nodes[0].start(&[]);
        cluster.wait_for_voters(&client).await;
        assert_eq!(search(&client, "operators/needle").await, expected, "corruption case {case}");
        assert_eq!(search(&client, "operators/worker").await, worker_records, "corruption case {case}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tampered_record_fails_read_verify_and_startup() {
    for log in ["cluster", "node-1"] {
        let mut cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
        let client = cluster.client().await;
        let key = create_key(&client, "orders").await;
        for _ in 0..3 {
            client.keys().get(kms::GetKeyRequest { name: key.clone() }).await.expect("key should exist");
            client
                .keys()
                .rotate(kms::RotateKeyRequest { name: key.clone(), ..Default::default() })
                .await
                .expect("rotates");
        }
        let audit = cluster.nodes[0].dir().join("audit");
        let files = files_under(&audit.join(log));
        let [file] = files.as_slice() else { panic!("expected one file, found {files:?}") };
        let bytes = std::fs::read(file).expect("reads");
        // Edit the text of an early record rather than a length or checksum, as an attacker hiding an action would.
        let from = b"operators/root";
        let to = b"operators/r00t";
        let offset = bytes
            .windows(from.len())
            .position(|window| window == from)
            .expect("log should contain a record for operators/root");
        // Write only these bytes, because the node may be appending to the file.
        let writer = std::fs::File::options().write(true).open(file).expect("opens");
        writer.write_all_at(to, offset as u64).expect("writes");

        let request = wire::ListRecordsRequest { log: log.into(), page_size: 1_000, ..Default::default() };
        let (reason, text) = expect_refusal(client.audit().list(request).await);
        assert_eq!(reason, Reason::Internal);
        assert!(
            text.contains(&format!("audit log `{log}` is damaged at record ")) && text.contains("chain hash mismatch"),
            "{text}"
        );
        let verify_output = cluster.cli(&cluster.root, &["audit", "verify"]);
        assert!(!verify_output.status.success(), "{}", String::from_utf8_lossy(&verify_output.stdout));

        cluster.nodes[0].stop();
        cluster.nodes[0].start(&[]);
        let message = cluster.nodes[0].expect_startup_error();
        assert!(
            message.contains(&format!("audit log `{log}` is damaged at record ")) && message.contains("invalid record"),
            "{message}"
        );
    }
}

/// Sends seven requests: three succeed (one is a mutation), two are denied (one is a mutation), and two fail.
async fn send_mixed_requests(client: &Client) {
    let key = "namespaces/default/keys/orders";
    let other = "namespaces/default/keys/other";
    let encrypt =
        |name: &str, plaintext: Vec<u8>| kms::EncryptRequest { name: name.into(), plaintext, ..Default::default() };
    let ciphertext = client.crypto().encrypt(encrypt(key, b"x".to_vec())).await.expect("encrypts").ciphertext;
    // A change that waits for every node, such as a rotation, is repeated and recorded again if one of them is slow.
    create_key(client, &format!("key-{}", u64::from_be_bytes(crypto::entropy::array()))).await;
    client.keys().get(kms::GetKeyRequest { name: key.into() }).await.expect("key should exist");

    client.keys().get(kms::GetKeyRequest { name: other.into() }).await.expect_err("key should not exist");
    let create_in_other_namespace =
        kms::CreateKeyRequest { parent: "namespaces/elsewhere".into(), key_id: "mine".into(), ..Default::default() };
    client.keys().create(create_in_other_namespace).await.expect_err("create in another namespace should be denied");

    client
        .crypto()
        .encrypt(encrypt(key, vec![0; 64 * 1_024 + 1]))
        .await
        .expect_err("oversized plaintext should be rejected");
    let mut ciphertext = ciphertext;
    *ciphertext.last_mut().expect("ciphertext should not be empty") ^= 1;
    let decrypt = kms::DecryptRequest { parent: "namespaces/default".into(), ciphertext, ..Default::default() };
    client.crypto().decrypt(decrypt).await.expect_err("corrupted ciphertext should be rejected");
}

/// Returns all audit records of `principal` that the node's search finds.
async fn search(client: &Client, principal: &str) -> Vec<wire::Record> {
    let mut records = Vec::new();
    let mut page_token = String::new();
    loop {
        let request =
            wire::SearchRequest { principal: principal.into(), page_size: 200, page_token, ..Default::default() };
        // A search waits only briefly for the other nodes, and then reports what it lacks.
        let complete_page = async || {
            let page = client.audit().search(request.clone()).await.expect("searches");
            let is_complete = page.unreachable_nodes.is_empty() && page.gaps.iter().all(|gap| gap.cause != "missing");
            is_complete.then_some(page)
        };
        let page = must(launcher::wait_for("a search of complete logs", complete_page).await);
        records.extend(page.records);
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return records;
        }
    }
}

/// Reads an entire log and verifies it against every tree head that the node reports.
async fn read_and_verify_log(client: &Client, log: &str) -> Report {
    let heads = client.audit().get_heads(wire::GetHeadsRequest::default()).await.expect("heads");
    let heads: Vec<Head> = heads.local.iter().chain(&heads.committed).map(head).collect();
    let mut leaves = Vec::new();
    loop {
        let start_index = leaves.len() as u64;
        let request = wire::ListRecordsRequest { log: log.into(), start_index, page_size: 1_000 };
        let page = client.audit().list(request).await.expect("lists");
        if page.records.is_empty() {
            break;
        }
        leaves.extend(page.records.into_iter().map(|record| record.leaf));
        if leaves.len() as u64 >= page.log_size {
            break;
        }
    }
    verify_log(LogName::parse(log).expect("log name should be valid"), &leaves, &heads)
}

fn head(head: &wire::TreeHead) -> Head {
    let log = LogName::parse(&head.log).expect("log name should be valid");
    Head { log, size: head.size, root: Hash(head.root.as_slice().try_into().expect("32 bytes")) }
}

fn max_log_size(heads: &[wire::TreeHead], log: &str) -> u64 {
    heads.iter().filter(|head| head.log == log).map(|head| head.size).max().unwrap_or(0)
}

/// Returns the search index directory, or `None` if sled has not written to it yet.
fn index(audit: &Path) -> Option<PathBuf> {
    let dirs =
        std::fs::read_dir(audit).expect("lists").map(|entry| entry.expect("should read a directory entry").path());
    let mut index_dirs =
        dirs.filter(|path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("index-")));
    index_dirs.next().filter(|index| !files_under(index).is_empty())
}

fn overwrite_files(index: &Path, change: impl Fn(&mut [u8])) {
    for file in files_under(index) {
        let mut bytes = std::fs::read(&file).expect("reads");
        change(&mut bytes);
        std::fs::write(&file, bytes).expect("writes");
    }
}
