//! Tests `chancery crypto rewrap` on envelope files and on directories.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use chancery_client::Client;
use chancery_client::envelope::{AssociatedData, KmsKeyProvider, decrypt_value, encrypt_value, rewrap_value};
use serde_json::Value;

use crate::support::{Cluster, ClusterSpec, command, create_key, files_under, run_ok, short_or_long, wait_until};

/// From docs/spec/ciphertext.md.
const ENVELOPE_HEADER: usize = 232;
/// Plaintext lengths of a unary ciphertext within one disk sector, of a longer one, and of an envelope file.
const LENGTHS: [usize; 3] = [10, 60_000, 70_000];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn directory_is_rewrapped_and_old_version_can_be_disabled() {
    let tree = Tree::new().await;
    create_key(&tree.client, "bills").await;
    let mut names = vec!["small".to_owned()];
    tree.write("small", "orders", "acme", 1_000).await;
    for (key, length) in LENGTHS.into_iter().flat_map(|length| [("orders", length), ("bills", length)]) {
        let name = format!("{key}/{length}");
        tree.write(&name, key, "acme", length).await;
        names.push(name);
    }
    for length in LENGTHS {
        let path = tree.path(&format!("orders/{length}"));
        let link = format!("link-{length}");
        fs::hard_link(&path, tree.path(&link)).expect("links");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).expect("sets the mode");
        names.push(link);
    }
    fs::write(tree.path("README"), "not encrypted").expect("writes");
    tree.write("../outside", "orders", "acme", 10).await;
    std::os::unix::fs::symlink("../outside", tree.path("symlink")).expect("links");
    tree.rotate("orders");
    tree.rotate("bills");

    let before = tree.contents();
    assert_eq!(tree.rewrap("acme", &["--dry-run"]).1["rewrapped"], 10);
    assert!(tree.contents() == before, "a dry run changed a file");

    let segments = |name: &str| fs::read(tree.path(name)).expect("reads").split_off(ENVELOPE_HEADER);
    let old_segments = ["orders/70000", "bills/70000"].map(segments);
    let (code, report) = tree.rewrap("acme", &[]);
    assert_eq!((code, counts(&report)), (0, [7, 3, 2, 0]), "{report}");
    assert_eq!(report["primary_versions"]["namespaces/default/keys/bills"], 2);
    assert!(["orders/70000", "bills/70000"].map(segments) == old_segments, "more than a header changed");
    assert_eq!(version(&tree.path("../outside")), 1, "a symbolic link was followed");
    for length in LENGTHS {
        let metadata = fs::metadata(tree.path(&format!("link-{length}"))).expect("metadata");
        assert_eq!((metadata.nlink(), metadata.mode() & 0o777), (2, 0o640), "{length}");
    }

    let after = tree.contents();
    assert_eq!(counts(&tree.rewrap("acme", &[]).1), [0, 10, 2, 0]);
    assert!(tree.contents() == after, "a second run changed a file");

    tree.rotate("orders");
    assert_eq!(counts(&tree.rewrap("acme", &[]).1), [4, 6, 2, 0]);
    for (key, version) in [("orders", "1"), ("orders", "2"), ("bills", "1")] {
        run_ok(&tree.cluster, &["key", "disable", key, "--version", version]);
    }
    for name in &names {
        tree.assert_decrypts(name, "acme").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_that_stay_on_an_old_version_fail_the_command() {
    let tree = Tree::new().await;
    for (tenant, length) in LENGTHS.into_iter().flat_map(|length| [("acme", length), ("globex", length)]) {
        tree.write(&format!("{tenant}-{length}"), "orders", tenant, length).await;
    }
    tree.rotate("orders");
    let (code, report) = tree.rewrap("acme", &[]);
    assert_eq!((code, counts(&report)), (7, [3, 0, 0, 3]), "{report}");
    assert_eq!(report["failed"][0]["error"]["reason"], "INVALID_CIPHERTEXT");
    let (code, report) = tree.rewrap("globex", &[]);
    assert_eq!((code, counts(&report)), (0, [3, 3, 0, 0]), "{report}");

    tree.rotate("orders");
    tree.write("truncated", "orders", "acme", 10).await;
    fs::write(tree.path("truncated"), &fs::read(tree.path("truncated")).expect("reads")[..50]).expect("writes");
    fs::hard_link(tree.path("acme-60000"), tree.path("../elsewhere")).expect("links");
    let (_, report) = tree.rewrap("acme", &[]);
    for (name, expected) in [("truncated", "damaged"), ("acme-60000", "hard links")] {
        let mut failed = report["failed"].as_array().expect("a list").iter();
        let failure = failed.find(|failure| failure["path"] == tree.path(name).to_str().expect("text")).expect(name);
        assert!(failure["error"]["message"].to_string().contains(expected), "{failure}");
    }
    tree.assert_decrypts("acme-60000", "acme").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_and_concurrent_runs_lose_no_file() {
    let tree = Tree::new().await;
    let mut names = Vec::new();
    for number in 0..150 {
        let name = number.to_string();
        tree.write(&name, "orders", "acme", LENGTHS[number % LENGTHS.len()]).await;
        names.push(name);
    }
    let spawn = || {
        let mut command = command();
        command.args(["crypto", "rewrap", "--context", "tenant=acme"]).arg(&tree.root).stdout(Stdio::null());
        command.env("CHANCERY_ADDR", tree.cluster.nodes[0].api_address().to_string());
        command.env("CHANCERY_CREDENTIALS", tree.cluster.root.credentials_dir()).spawn().expect("starts")
    };
    let count_at = |primary| names.iter().filter(|name| version(&tree.path(name)) == primary).count();
    let kills = short_or_long(1_u32, 3);
    for primary in 2..2 + kills {
        tree.rotate("orders");
        let mut child = spawn();
        wait_until("a rewrapped file", async || count_at(primary) > 0).await;
        child.kill().expect("kills");
        child.wait().expect("waits");
        for name in &names {
            tree.assert_decrypts(name, "acme").await;
        }
    }
    tree.rotate("orders");
    for mut child in [spawn(), spawn()] {
        assert!(child.wait().expect("waits").success());
    }
    assert_eq!((count_at(2 + kills), files_under(&tree.root).len()), (names.len(), names.len()));
    for name in &names {
        tree.assert_decrypts(name, "acme").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn envelope_file_is_copied_or_moved_to_another_key() {
    let tree = Tree::new().await;
    tree.write("big", "orders", "acme", 3_000_000).await;
    tree.write("small", "orders", "acme", 1_000).await;
    tree.rotate("orders");
    let [input, output] = ["big", "copy"].map(|name| tree.path(name).to_str().expect("text").to_owned());
    let arguments = ["crypto", "rewrap", "--context", "tenant=acme", "--in", &input, "--out", &output, "-o", "json"];
    let result: Value = serde_json::from_str(&run_ok(&tree.cluster, &arguments)).expect("JSON");
    assert_eq!((result["version"].as_u64(), result["plaintext_bytes"].as_u64()), (Some(2), Some(3_000_000)));
    tree.assert_decrypts("copy", "acme").await;

    // The header alone is enough.
    let mut file = fs::read(&input).expect("reads");
    rewrap_value(&tree.client, &binding("acme"), None, &mut file[..ENVELOPE_HEADER]).await.expect("rewraps");
    fs::write(&input, file).expect("writes");
    assert_eq!(version(&tree.path("big")), 2);

    run_ok(&tree.cluster, &["namespace", "create", "archive"]);
    run_ok(&tree.cluster, &["key", "create", "cold", "--namespace", "archive", "--algorithm", "chacha20-poly1305"]);
    for expected in [[3, 0, 0, 0], [0, 3, 0, 0]] {
        let (_, report) = tree.rewrap("acme", &["--to", "namespaces/archive/keys/cold"]);
        assert_eq!(counts(&report), expected, "{report}");
    }
    let keys = KmsKeyProvider::decrypt_only(tree.client.clone());
    for (path, file) in tree.contents() {
        for (namespace, tenant, decrypts) in
            [("archive", "acme", true), ("archive", "x", false), ("default", "acme", false)]
        {
            let binding = AssociatedData::new(namespace, [("tenant", tenant)]).expect("valid context");
            assert_eq!(decrypt_value(&keys, &binding, &file).await.is_ok(), decrypts, "{path:?} {namespace} {tenant}");
        }
    }
}

/// A directory, and a cluster with the key `orders`.
struct Tree {
    cluster: Cluster,
    client: Client,
    root: PathBuf,
}

impl Tree {
    async fn new() -> Self {
        let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
        let client = cluster.client().await;
        let root = cluster.scratch_dir().join("tree");
        create_key(&client, "orders").await;
        fs::create_dir(&root).expect("creates");
        Self { cluster, client, root }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    fn keys(&self, key: &str) -> KmsKeyProvider {
        KmsKeyProvider::new(self.client.clone(), format!("namespaces/default/keys/{key}"))
    }

    async fn write(&self, name: &str, key: &str, tenant: &str, length: usize) {
        let file = encrypt_value(&self.keys(key), &binding(tenant), &vec![b'x'; length]).await.expect("encrypts");
        fs::create_dir_all(self.path(name).parent().expect("a parent")).expect("creates");
        fs::write(self.path(name), file).expect("writes");
    }

    fn rotate(&self, key: &str) {
        run_ok(&self.cluster, &["key", "rotate", key]);
    }

    /// Rewraps the directory, and returns the exit code and the report.
    fn rewrap(&self, tenant: &str, options: &[&str]) -> (i32, Value) {
        let context = format!("tenant={tenant}");
        let arguments = ["crypto", "rewrap", self.root.to_str().expect("text"), "--context", &context, "-o", "json"];
        let output = self.cluster.cli(&self.cluster.root, &[&arguments[..], options].concat());
        let report = serde_json::from_slice(&output.stdout);
        (output.status.code().expect("exits"), report.unwrap_or_else(|_| panic!("{output:?}")))
    }

    async fn assert_decrypts(&self, name: &str, tenant: &str) {
        let file = fs::read(self.path(name)).expect("reads");
        let plaintext = decrypt_value(&self.keys("orders"), &binding(tenant), &file).await.expect(name);
        assert!(plaintext.expose().starts_with(b"xxxxxxxxxx"), "{name}");
    }

    fn contents(&self) -> std::collections::BTreeMap<PathBuf, Vec<u8>> {
        files_under(&self.root).into_iter().map(|path| (path.clone(), fs::read(path).expect("reads"))).collect()
    }
}

fn binding(tenant: &str) -> AssociatedData {
    AssociatedData::new("default", [("tenant", tenant)]).expect("valid context")
}

fn version(path: &Path) -> u32 {
    u32::from_be_bytes(fs::read(path).expect("reads")[22..26].try_into().expect("four bytes"))
}

/// Returns how many paths were rewrapped, current, skipped and failed.
fn counts(report: &Value) -> [u64; 4] {
    let count = |field: &Value| field.as_u64().or_else(|| field.as_array().map(|list| list.len() as u64));
    ["rewrapped", "current", "skipped", "failed"].map(|name| count(&report[name]).expect(name))
}
