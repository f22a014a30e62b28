//! Tests creating, verifying and restoring backups with the CLI.

use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use proto::kms::v1 as kms;

use crate::support::{Cluster, ClusterSpec, Node, command, create_key, wait_until, write_private_file};

pub(crate) struct BackupFixture {
    pub(crate) cluster: Cluster,
    pub(crate) identity: PathBuf,
    pub(crate) backup: PathBuf,
}

pub(crate) fn path_str(path: &Path) -> &str {
    path.to_str().expect("text")
}

pub(crate) fn parse_json(output: &Output) -> serde_json::Value {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).expect("json")
}

impl BackupFixture {
    /// Starts a single-node cluster with a backup recipient and one key. The backup file is not created yet.
    async fn new() -> Self {
        Self::with_settings("").await
    }

    /// Like `new`, but appends `settings` to the node's configuration file.
    pub(crate) async fn with_settings(settings: &str) -> Self {
        let mut cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
        let identity = cluster.scratch_dir().join("identity.txt");
        let backup = cluster.scratch_dir().join("one.chybackup");
        let keygen_output =
            parse_json(&cluster.cli(&cluster.root, &["backup", "keygen", "--out", path_str(&identity), "-o", "json"]));
        let recipient = keygen_output["recipient"].as_str().expect("output should contain a recipient").to_owned();
        let config = write_private_file(
            cluster.scratch_dir().join("chancery.toml"),
            &format!("backup.recipients = [\"{recipient}\"]\n{settings}"),
        );
        cluster.nodes[0].stop();
        cluster.nodes[0].start(&["--config", path_str(&config)]);
        let client = cluster.client().await;
        wait_until("the node to serve", async || {
            client
                .keys()
                .list(kms::ListKeysRequest { parent: "namespaces/default".into(), ..Default::default() })
                .await
                .is_ok()
        })
        .await;
        create_key(&client, "orders").await;
        Self { cluster, identity, backup }
    }

    pub(crate) fn cli(&self, arguments: &[&str]) -> Output {
        self.cluster.cli(&self.cluster.root, arguments)
    }

    fn verify(&self, flags: &[&str]) -> Option<i32> {
        self.cli(&[&["backup", "verify", path_str(&self.backup)], flags].concat()).status.code()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cli_creates_verifies_and_restores_backup() {
    let fixture = BackupFixture::new().await;
    let backup = path_str(&fixture.backup);
    let identity = path_str(&fixture.identity);
    let client = fixture.cluster.client().await;
    let name = "namespaces/default/keys/orders".to_owned();
    let encrypted = client
        .crypto()
        .encrypt(kms::EncryptRequest { name, plaintext: b"attack at dawn".to_vec(), ..Default::default() })
        .await
        .expect("encrypts")
        .ciphertext;
    let created = parse_json(&fixture.cli(&["backup", "create", "--out", backup, "-o", "json"]));
    assert_eq!((created["key_count"].as_u64(), created["generation"].as_u64()), (Some(1), Some(1)));
    check_exit_codes(&fixture);

    let mut restored_node = Node::new(fixture.cluster.scratch_dir(), 9, ClusterSpec::with_nodes(1));
    let listen_flags = restored_node.listen_flags();
    let mut restore = vec!["backup", "restore", "--backup", backup, "--backup-key", identity, "-o", "json"];
    restore.extend(
        ["--force", "--seal", "file", "--data-dir", path_str(restored_node.dir())]
            .iter()
            .copied()
            .chain(listen_flags.iter().map(String::as_str)),
    );
    let restored = restore_with_kills(&fixture, &restore, restored_node.dir());
    assert_eq!((restored["generation"].as_u64(), restored["namespaces_quarantined"].as_u64()), (Some(2), Some(1)));
    assert_eq!(fixture.cli(&restore).status.code(), Some(5), "restore should not overwrite an existing data directory");

    let BackupFixture { mut cluster, .. } = fixture;
    cluster.nodes[0].kill();
    restored_node.start(&[]);
    let api = restored_node.api_address().to_string();
    let release_args = ["--addr", &api, "namespace", "release", "default"];
    wait_until("the restored node to release the namespace", async || {
        cluster.cli(&cluster.root, &release_args).status.success()
    })
    .await;
    let ciphertext = write_private_file(cluster.scratch_dir().join("sealed.chy"), "");
    std::fs::write(&ciphertext, encrypted).expect("writes");
    let decrypt = ["--addr", &api, "decrypt", "--in", path_str(&ciphertext)];
    wait_until("the old ciphertext to decrypt", async || {
        let output = cluster.cli(&cluster.root, &decrypt);
        output.status.success() && output.stdout == b"attack at dawn"
    })
    .await;
    restored_node.stop();
}

/// Checks that `backup verify` has a distinct exit code for each kind of failure.
fn check_exit_codes(fixture: &BackupFixture) {
    let identity = path_str(&fixture.identity);
    assert_eq!(fixture.verify(&[]), Some(0));
    assert_eq!(fixture.verify(&["--backup-key", identity]), Some(0));
    let other_identity = fixture.cluster.scratch_dir().join("other-identity.txt");
    assert!(fixture.cli(&["backup", "keygen", "--out", path_str(&other_identity)]).status.success());
    assert_eq!(fixture.verify(&["--backup-key", path_str(&other_identity)]), Some(4));
    assert_eq!(fixture.verify(&["--cluster-key", &"07".repeat(32)]), Some(9));
    let original = std::fs::read(&fixture.backup).expect("reads");
    let mut corrupted = original.clone();
    let middle = corrupted.len() / 2;
    corrupted[middle] ^= 1;
    std::fs::write(&fixture.backup, &corrupted).expect("writes");
    assert_eq!(fixture.verify(&[]), Some(7));
    std::fs::write(&fixture.backup, &original[..original.len() - 1]).expect("writes");
    assert_eq!(fixture.verify(&[]), Some(7));
    std::fs::write(&fixture.backup, &original).expect("writes");
    let listing =
        parse_json(&fixture.cli(&["backup", "list", "--dir", path_str(fixture.cluster.scratch_dir()), "-o", "json"]));
    assert_eq!(listing.as_array().map(Vec::len), Some(1));
}

/// Counts the files under `dir`, recursively. Tolerates concurrent changes by another process.
fn count_files(dir: &Path) -> usize {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| if entry.path().is_dir() { count_files(&entry.path()) } else { 1 }).sum()
}

/// Runs the restore repeatedly and kills it after 0, 1, 2, ... files have been written, until a run completes. Checks
/// that each killed run restored either nothing or everything. Returns the output of the completed run.
fn restore_with_kills(fixture: &BackupFixture, restore: &[&str], data: &Path) -> serde_json::Value {
    let staging_dir = data.join(".restoring");
    for attempt in 0.. {
        let mut child = command()
            .args(restore)
            .args(["--credentials", path_str(&fixture.cluster.root.credentials_dir())])
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("starts");
        while child.try_wait().expect("should poll the child process").is_none() && count_files(&staging_dir) < attempt
        {
            std::thread::yield_now();
        }
        // The process may have exited already.
        let _ = child.kill();
        let output = child.wait_with_output().expect("should finish");
        if output.status.success() {
            assert!(data.join("node.json").exists());
            return parse_json(&output);
        }
        let committed_dir = data.join(".restored");
        if committed_dir.exists() || data.join("node.json").exists() {
            // The restore was killed after its commit point: every file is in place, or will be moved into place when
            // the node starts.
            for name in ["node.json", "members.json", "identity.key", "seal.json", "raft", "raft.witness", "audit"] {
                assert!(
                    data.join(name).exists() || committed_dir.join(name).exists(),
                    "{name} is missing after kill {attempt}"
                );
            }
            std::fs::remove_dir_all(data).expect("removes");
        } else if data.exists() {
            let remaining = std::fs::read_dir(data)
                .expect("lists")
                .map(|entry| entry.expect("should read a directory entry").file_name());
            assert_eq!(
                remaining.filter(|name| name != "lock" && name != ".restoring").count(),
                0,
                "unexpected files after kill {attempt}"
            );
        }
    }
    unreachable!("the loop returns when a restore succeeds")
}
