//! Runs the key lifecycle commands from docs/operate/keys.md. If a command's output suggests a next command, that is
//! run too.

use std::path::Path;

use serde_json::Value;

use crate::dev::DevCluster;
use crate::shell_blocks;

/// Command that decrypts a file encrypted with version 1 of `bills`.
const DECRYPT_OLD: &str = "chancery decrypt --in old.chy";

/// Runs documented commands in a dedicated namespace and working directory.
struct ShellSession<'a> {
    dev: &'a DevCluster,
    dir: &'a Path,
}

impl ShellSession<'_> {
    fn run(&self, script: &str) -> String {
        self.dev.shell(&format!("export CHANCERY_NAMESPACE=life\n{script}"), self.dir)
    }

    /// Runs a command that must fail, and returns its output.
    fn run_failing(&self, command: &str) -> String {
        self.run(&format!("if {{ {command}\n}} 2>&1; then exit 99; fi"))
    }
}

/// Follows a key from its creation to the destruction of its first version.
pub fn check_key_lifecycle(dev: &DevCluster) {
    let dir = tempfile::tempdir().expect("failed to create temp dir");
    for name in ["backup.tar", "app.tar.gz", "session.json"] {
        std::fs::write(dir.path().join(name), name).expect("writes");
    }
    dev.admin(&["namespace", "create", "life"]);
    let session = ShellSession { dev, dir: dir.path() };
    create_and_use_key(&session);
    destroy_and_restore_version(&session);
    rotate_and_set_min_version(&session);
    destroy_version_permanently(&session);
    check_misleading_states_are_reported(&session);
}

fn create_and_use_key(session: &ShellSession<'_>) {
    session.run(&shell_blocks("keys.md", "Create a key").concat());
    // The documentation shows a placeholder MAC, so substitute the real one.
    let actual_mac = "\"$(chancery crypto mac generate cookies --in session.json)\"";
    let output = session.run(&shell_blocks("keys.md", "Use a key").concat().replace("'nP0m…'", actual_mac));
    assert!(output.lines().any(|line| line == "good"), "{output}");
    assert_eq!(std::fs::read(session.dir.join("backup.tar")).expect("decrypted file should exist"), b"backup.tar");
}

fn destroy_and_restore_version(session: &ShellSession<'_>) {
    session.run("chancery encrypt bills --in session.json --out old.chy");
    let block = version_docs_block("chancery key destroy");
    let (before, destroy) =
        block.split_at(block.find("chancery key destroy").expect("block should contain the destroy command"));
    let output = session.run(before);
    assert!(
        output.contains("namespaces/life/keys/bills\nversion      v1\n") && output.contains("can decrypt  yes"),
        "{output}"
    );
    // Destruction is refused because the version was used recently.
    let error = session.run_failing(destroy);
    assert!(error.contains("VERSION_IN_USE") && error.contains("try: chancery key rewrap-status bills"), "{error}");
    let rewrap_status = session.run("chancery key rewrap-status bills -o json");
    let rewrap_status: Vec<Value> = serde_json::from_str(&rewrap_status).expect("output should be a JSON array");
    let old = rewrap_status.iter().find(|row| row["version"] == 1).expect("version 1 should be listed");
    assert_eq!(old["state"], "DISABLED", "{old}");
    // A slow call is hedged to a second node, and then both nodes count it.
    assert!(matches!(old["rewrap_count"].as_u64(), Some(1 | 2)), "{old}");

    let output = session.run(&destroy.replace("--version 1", "--version 1 --force"));
    session.run_failing(DECRYPT_OLD);
    assert!(suggested_command(&output).starts_with("chancery key restore"), "{output}");
    let output = session.run(suggested_command(&output));
    assert!(suggested_command(&output).starts_with("chancery key enable"), "{output}");
    session.run(suggested_command(&output));
    assert_eq!(session.run(DECRYPT_OLD), "session.json");
}

fn rotate_and_set_min_version(session: &ShellSession<'_>) {
    session.run(&version_docs_block("chancery key forecast"));
    let rotates_within =
        |time: &str| session.run(&format!("chancery key forecast --within {time}")).contains("parcels");
    assert!(!rotates_within("82d") && rotates_within("91d"), "documentation says rotation occurs after 83 to 90 days");

    session.run(&version_docs_block("--pre-active"));
    let output = session.run("chancery crypto sign releases --in app.tar.gz --out app.sig");
    assert!(output.contains("releases v2"), "{output}");

    // The documentation assumes three versions, of which the first two are unused.
    session.run("chancery key rotate bills");
    let block = version_docs_block("--min-version 3");
    let (raise, lower) = block.split_once('\n').expect("block should raise and then lower the minimum version");
    session.run(&raise.replace("--min-version 3", "--min-version 3 --force"));
    let error = session.run_failing(DECRYPT_OLD);
    assert!(error.contains("VERSION_TOO_OLD"), "{error}");
    session.run(lower);
    assert_eq!(session.run(DECRYPT_OLD), "session.json");
}

fn check_misleading_states_are_reported(session: &ShellSession<'_>) {
    let listed = session.run(
        "chancery key create halted; chancery key disable halted --version 1
         chancery key list --filter 'primary_state = DISABLED'",
    );
    assert!(listed.contains("primary disabled") && !listed.contains("bills"), "{listed}");
    session.run(
        "chancery key create wrapper --algorithm rsa-aes-key-wrap-3072-sha-256; head -c 32 /dev/urandom > own.key",
    );
    session.run("head -c 32 /dev/urandom > first.key; chancery key import own --wrapping-key wrapper --in first.key");
    let import = || session.run("chancery key import own --next-version --wrapping-key wrapper --in own.key 2>&1");
    assert_eq!([import(), import()].map(|output| output.contains("does not rotate the key")), [false, true]);
}

fn destroy_version_permanently(session: &ShellSession<'_>) {
    let output = session.run(
        "chancery namespace update life --min-waiting-period 0s
         chancery key update bills --waiting-period 0s
         chancery key disable bills --version 1
         chancery key destroy bills --version 1 --force",
    );
    assert!(output.contains("bills v1 destroyed"), "{output}");
    let error = session.run_failing(DECRYPT_OLD);
    assert!(error.contains("KEY_DESTROYED"), "{error}");
    // The file does not record its key's namespace.
    let output = session.run("chancery key identify --in old.chy --namespace default");
    assert!(
        output.contains("namespaces/life/keys/bills") && output.contains("no: the version is destroyed"),
        "{output}"
    );
    assert_eq!(
        session.run("chancery decrypt --in new.chy"),
        "session.json",
        "file was rewrapped before the destruction"
    );
}

/// Returns the code block that contains `command` from the documentation section on key versions.
fn version_docs_block(command: &str) -> String {
    let mut blocks = shell_blocks("keys.md", "Rotate, disable, destroy").into_iter();
    blocks.find(|block| block.contains(command)).unwrap_or_else(|| panic!("documentation does not contain `{command}`"))
}

/// Extracts the suggested next command from a command's output.
fn suggested_command(output: &str) -> &str {
    output.split('`').nth(1).unwrap_or_else(|| panic!("output does not suggest a next command: {output}"))
}
