//! Every build must restore the backups in `tests/baseline`, verify their ciphertexts and audit files, and open the data
//! directory of each release from 0.3.0 on. See `docs/spec/compatibility.md`.

use std::fs::{DirBuilder, Permissions};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use crate::support::{ClusterSpec, Node, command, files_under, wait_until};

/// A private copy of a baseline, and a node to open it with.
pub(crate) struct Baseline {
    name: String,
    pub(crate) node: Node,
    pub(crate) dir: tempfile::TempDir,
}

impl Baseline {
    /// Copies a baseline, and restores the private file modes that Git does not keep.
    pub(crate) fn copy(source: &Path) -> Self {
        let name = source.file_name().expect("has a name").to_string_lossy().into_owned();
        let dir = tempfile::tempdir().expect("creates a directory");
        for file in files_under(source) {
            let copy = dir.path().join(file.strip_prefix(source).expect("is in the baseline"));
            let parent = copy.parent().expect("has a parent");
            DirBuilder::new().recursive(true).mode(0o700).create(parent).expect("creates a directory");
            std::fs::copy(&file, &copy).expect("copies");
            std::fs::set_permissions(&copy, Permissions::from_mode(0o600)).expect("sets the mode");
        }
        Self { name, node: Node::new(dir.path(), 1, ClusterSpec::with_nodes(1)), dir }
    }

    /// Runs a command line in the copy with the node's environment, and returns its standard output.
    pub(crate) fn run(&self, line: &str) -> String {
        let output = command()
            .args(line.split_whitespace())
            .current_dir(self.dir.path())
            .envs(&self.node.config.env)
            .env("CHANCERY_ADDR", self.node.api_address().to_string())
            .env("CHANCERY_CREDENTIALS", self.dir.path().join("rescue"))
            .env("CHANCERY_TIMEOUT", launcher::cli_timeout())
            .stdin(Stdio::null())
            .output()
            .expect("runs");
        let stdout = String::from_utf8_lossy(&output.stdout);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{}: `{line}` failed: {stdout}{stderr}\n{}", self.name, self.node.log());
        stdout.into_owned()
    }

    pub(crate) fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir.path().join(name)).expect("reads")
    }

    /// Starts the node and enrolls a new admin, because the baseline's credentials have expired.
    async fn start(&mut self) {
        // The baseline's audit records would otherwise be pruned because of their age.
        let config = self.dir.path().join("node.toml");
        std::fs::write(&config, "audit.max_age = '36500d'").expect("writes");
        self.node.start(&["--config", config.to_str().expect("is text")]);
        wait_until("the node to be ready", async || self.node.is_ready()).await;
        self.run("auth operator recover rescue --data-dir node-1 --dangerous-unencrypted-key");
    }

    /// Returns the path, key and version of every file `KEY.VERSION` in a directory.
    fn outputs(&self, kind: &str) -> Vec<(String, String, String)> {
        let parse = |file: PathBuf| {
            let name = file.file_name()?.to_str()?;
            let (key, version) = name.split_once('.')?;
            Some((format!("{kind}/{name}"), key.to_owned(), version.to_owned()))
        };
        files_under(&self.dir.path().join(kind)).into_iter().map(|file| parse(file).expect("valid name")).collect()
    }

    /// Checks the keys, the other resources and the audit logs.
    fn assert_intact(&self) {
        for (file, _, _) in self.outputs("ciphertexts") {
            assert_eq!(self.run(&format!("decrypt --context purpose=baseline --in {file}")), self.read("message.txt"));
        }
        for (file, key, version) in self.outputs("signatures") {
            self.run(&format!("crypto verify {key} --version {version} --in message.txt --signature {file}"));
        }
        for (file, key, version) in self.outputs("macs") {
            self.run(&format!("crypto mac verify {key} --version {version} --in message.txt --mac {file}"));
        }
        // Names that end in `-a` are in the snapshot, and those that end in `-b` are in the log.
        let resources = [
            ("key", "disabled"),
            ("key alias", "current"),
            ("namespace", "tenant"),
            ("entry", "web"),
            ("auth operator", "former"),
            ("auth identity-provider", "corp"),
            ("auth user", "corp"),
            ("security risk", "corp"),
            ("auth group", "team"),
            ("policy", "rules"),
        ];
        for (kind, name) in resources {
            let list = self.run(&format!("{kind} list -o json"));
            assert!(list.contains(&format!("{name}-a")) && list.contains(&format!("{name}-b")), "{list}");
        }
        self.run("audit verify --key audit-key.txt");
    }
}

#[tokio::test]
async fn backups_restore_and_released_data_directories_open() {
    for entry in Path::new(env!("CARGO_MANIFEST_DIR")).join("../baseline").read_dir().expect("lists") {
        let entry = entry.expect("lists");
        let name = entry.file_name().to_string_lossy().into_owned();
        // These have other files, and their own tests in `full_backup.rs`.
        if name.starts_with("backup-") {
            continue;
        }
        check_backup(Baseline::copy(&entry.path())).await;
        if name.starts_with("release-") && name != "release-0.2.0" {
            check_data_directory(Baseline::copy(&entry.path())).await;
        }
    }
}

#[test]
fn data_directory_of_0_2_0_is_refused_with_advice() {
    let mut baseline = Baseline::copy(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../baseline/release-0.2.0"));
    std::fs::rename(baseline.dir.path().join("data"), baseline.node.dir()).expect("renames");
    baseline.node.start(&[]);
    let error = baseline.node.expect_startup_error();
    assert!(error.contains("cannot be upgraded in place"), "{error}");
}

async fn check_data_directory(mut baseline: Baseline) {
    std::fs::rename(baseline.dir.path().join("data"), baseline.node.dir()).expect("renames");
    baseline.start().await;
    baseline.assert_intact();
    baseline.run("audit verify --checkpoint audit-checkpoint.txt");
    // The Raft log contains the state hashes that the earlier build reported. During replay, the node compares them
    // with its own.
    let log = baseline.node.log();
    assert!(!log.contains("state hash mismatch"), "this build applies the baseline's log differently:\n{log}");
}

async fn check_backup(mut baseline: Baseline) {
    let keys = format!("--backup-key backup-identity.txt --cluster-key {}", baseline.read("cluster-key.txt"));
    baseline.run(&format!("backup verify backup.chybackup {keys}"));
    let node = format!("--data-dir node-1 --seal file {}", baseline.node.listen_flags().join(" "));
    baseline.run(&format!("backup restore --backup backup.chybackup {keys} {node}"));
    baseline.start().await;
    baseline.run("namespace release default");
    baseline.assert_intact();
    for dir in ["audit-export", "audit-archive"] {
        baseline.run(&format!("audit verify --dir {dir} --key audit-key.txt --checkpoint audit-checkpoint.txt"));
    }
}
