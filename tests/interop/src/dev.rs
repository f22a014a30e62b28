//! Runs a real cluster with `chancery dev` in a temporary directory, and stops it when the test ends.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use launcher::{Node, NodeConfig, WAIT_TIMEOUT};
use rustix::process::{Pid, Signal, kill_process};

use agent_tests::eventually;

/// A running `chancery dev` cluster, or a second cluster started manually next to it.
pub struct DevCluster {
    /// `chancery dev`, or the second cluster's agent.
    process: Option<Child>,
    /// The second cluster's node.
    _node: Option<Node>,
    dir: tempfile::TempDir,
    program: PathBuf,
    /// Value for `CHANCERY_ADDR`.
    addresses: String,
}

impl DevCluster {
    /// Starts `chancery dev` without its tour, and waits until it is ready.
    pub async fn start() -> Self {
        // There is no fallback, because any other copy of the binary might be outdated.
        let program = std::env::var_os("CHANCERY_BIN").expect("set CHANCERY_BIN, or run `make test-ignored`");
        let program = PathBuf::from(program);
        let dir = tempfile::tempdir().expect("failed to create temp dir");
        let mut child = launcher::command(&program)
            .args(["dev", "--no-tour", "--data-dir"])
            .arg(dir.path())
            .stdout(Stdio::piped())
            .stdin(Stdio::null())
            .spawn()
            .expect("failed to start chancery");
        let stdout = child.stdout.take().expect("piped");
        // From here on, dropping `dev` stops the process, even after a panic.
        let mut dev = Self { process: Some(child), _node: None, dir, program, addresses: String::new() };
        let addresses = tokio::task::spawn_blocking(move || read_addresses(BufReader::new(stdout)));
        let addresses = tokio::time::timeout(WAIT_TIMEOUT, addresses).await;
        dev.addresses = addresses.expect("timed out waiting for `chancery dev` to start").expect("reads");
        eventually("the agent socket to exist", || async { dev.socket().exists().then_some(()) }).await;
        dev
    }

    /// Starts a second cluster with one node and one agent. `chancery
    /// dev` cannot be used, because its trust domain is fixed.
    pub fn start_second_cluster(&self, trust_domain: &str) -> Self {
        let dir = tempfile::tempdir().expect("failed to create temp dir");
        let program = self.program.clone();
        let path = |name: &str| dir.path().join(name).display().to_string();
        let data = path("node-1");
        let socket = path("agent.sock");
        let token = path("token");
        let state = path("agent");
        let config = NodeConfig::new(program.clone(), dir.path().join("node-1"));
        let mut node = Node::new(config.expect("ports should be free"));
        node.start_with(&["--web-listen", "127.0.0.1:0"]).and_then(|()| node.wait_for_startup()).expect("starts");
        let addresses = node.config.listen.api.to_string();
        let mut other = Self { process: None, _node: Some(node), dir, program, addresses };
        other.admin(&["init", "--data-dir", &data, "--trust-domain", trust_domain, "--dangerous-unencrypted-key"]);
        other.admin(&["cluster", "token", "create", "--for", "agent", "--agent", "edge", "--out", &token]);
        let agent = ["agent", "run", "--data-dir", &state, "--socket", &socket, "--join", &token];
        let mut agent = other.command(&agent);
        // The agent exits when its stdin closes, so it cannot outlive this process.
        agent.args(["--until-stdin-closes", "--log-level", "error"]).stdin(Stdio::piped());
        other.process = Some(agent.spawn().expect("failed to start chancery"));
        other
    }

    /// Returns the path of the agent's socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.dir.path().join("agent.sock")
    }

    /// Returns the agent's socket as a `unix://` URL.
    #[must_use]
    pub fn endpoint(&self) -> String {
        format!("unix://{}", self.socket().display())
    }

    /// Returns the API address of the first node, as `host:port`.
    #[must_use]
    pub fn address(&self) -> &str {
        self.addresses.split(',').next().expect("cluster should have at least one address")
    }

    /// Returns the web address of the first node, as `host:port`.
    #[must_use]
    pub fn web_address(&self) -> String {
        let address = Node::bound_address(&self.dir.path().join("node-1"), "web");
        address.expect("the node should have a web port").to_string()
    }

    /// Returns the issuer URL for JWT relying parties.
    #[must_use]
    pub fn issuer(&self) -> String {
        format!("https://localhost:{}", self.web_address().rsplit(':').next().expect("address should have a port"))
    }

    /// Returns the path of the admin's private key (PKCS#8 PEM), which `chancery dev` stores unencrypted.
    #[must_use]
    pub fn admin_key(&self) -> PathBuf {
        self.dir.path().join("admin/operator.key")
    }

    /// Runs a CLI command as the admin and returns its stdout. Panics if the command fails.
    pub fn admin(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    }

    /// Runs a CLI command as the admin, asserts that it fails, and returns its exit code.
    pub fn admin_fails(&self, arguments: &[&str]) -> i32 {
        let output = self.run(arguments);
        assert!(!output.status.success(), "{arguments:?} should have failed");
        output.status.code().expect("command should not be killed by a signal")
    }

    /// Runs a bash script as the admin, with `chancery` on the `PATH`, and returns its stdout. Panics at the first
    /// command that fails.
    pub fn shell(&self, script: &str, dir: &Path) -> String {
        let bin_dir = self.program.parent().expect("binary should have a parent directory");
        let path = std::env::var("PATH").unwrap_or_default();
        let mut bash = Command::new("bash");
        bash.args(["-euo", "pipefail", "-c", script]).env("PATH", format!("{}:{path}", bin_dir.display()));
        let output = self.as_administrator(bash.current_dir(dir)).output().expect("runs");
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    }

    /// Builds a CLI command that runs as the admin.
    #[must_use]
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = launcher::command(&self.program);
        self.as_administrator(command.args(arguments));
        command
    }

    fn run(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().expect("runs")
    }

    fn as_administrator<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        let command = command.env("CHANCERY_ADDR", &self.addresses).env("SPIFFE_ENDPOINT_SOCKET", self.endpoint());
        command.env("CHANCERY_TIMEOUT", launcher::cli_timeout());
        command.env("CHANCERY_CREDENTIALS", self.dir.path().join("admin")).stdin(Stdio::null())
    }

    /// Creates an entry for all processes of the current user and returns its SPIFFE ID. The entry has the minimum SVID
    /// TTL, so that tests can wait for a rotation.
    pub fn register_own_uid(&self, path: &str) -> String {
        let selector = format!("unix:uid:{}", rustix::process::geteuid().as_raw());
        let parent = ["--parent", "agents/dev"];
        self.admin(&[&["entry", "create", path], &parent[..], &["--selector", &selector, "--ttl", "60s"]].concat());
        format!("spiffe://dev.chancery{path}")
    }

    /// Writes `svid.pem`, `key.pem` and `bundle.pem` to `dir` using the CLI.
    pub fn fetch_files(&self, dir: &Path) {
        self.admin(&["agent", "svid", "fetch", "--out", dir.to_str().expect("text")]);
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        // On SIGINT, `chancery dev` stops its own nodes.
        if let Some(process) = &mut self.process {
            let interrupted = kill_process(Pid::from_child(process), Signal::INT);
            if interrupted.is_err() {
                process.kill().ok();
            }
            process.wait().ok();
        }
    }
}

/// Reads the output of `chancery dev` up to the `CHANCERY_ADDR` line and returns the addresses. A background thread
/// drains the rest, so that the process never blocks.
fn read_addresses(mut stdout: impl BufRead + Send + 'static) -> String {
    let mut output = String::new();
    loop {
        let mut line = String::new();
        assert!(stdout.read_line(&mut line).expect("text") > 0, "`chancery dev` exited early:\n{output}");
        output.push_str(&line);
        if let Some(rest) = line.split("CHANCERY_ADDR=").nth(1) {
            let addresses = rest.split_whitespace().next().expect("addresses").to_owned();
            std::thread::spawn(move || std::io::copy(&mut stdout, &mut std::io::sink()));
            return addresses;
        }
    }
}
