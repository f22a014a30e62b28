//! A real cluster: `chancery dev` as a user starts it, in a folder of its own, ended with the test.

use std::future::ready;
use std::io::{BufRead, BufReader};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::in_process::eventually;

/// A running `chancery dev`, or a cluster that was started by hand beside it.
pub struct Dev {
    processes: Vec<Child>,
    folder: tempfile::TempDir,
    program: PathBuf,
    /// What `CHANCERY_ADDR` should be.
    addresses: String,
}

/// The program under test: only the one that `CHANCERY_BIN` names, for one that lies about may be an old one.
fn program() -> Option<PathBuf> {
    std::env::var_os("CHANCERY_BIN").map(PathBuf::from)
}

impl Dev {
    /// Starts it and waits for the end of its tour. `None`, loudly, when the program has not been built.
    pub async fn start(check: &str) -> Option<Self> {
        let Some(program) = program() else {
            crate::skipped(check, "set CHANCERY_BIN to a built `chancery`; `make interop` does");
            return None;
        };
        let folder = tempfile::tempdir().expect("a folder");
        let mut child = Command::new(&program)
            .args(["dev", "--dir"])
            .arg(folder.path())
            .stdout(Stdio::piped())
            .stdin(Stdio::null())
            .spawn()
            .expect("chancery starts");
        let stdout = child.stdout.take().expect("piped");
        // From here on the process ends with this value, whatever happens.
        let mut dev = Self { processes: vec![child], folder, program, addresses: String::new() };
        let addresses = tokio::task::spawn_blocking(move || addresses_in(BufReader::new(stdout)));
        let addresses = tokio::time::timeout(Duration::from_secs(120), addresses).await;
        dev.addresses = addresses.expect("the tour ends").expect("reads");
        eventually("the agent's socket is there", || async { dev.socket().exists().then_some(()) }).await;
        Some(dev)
    }

    /// Another cluster, for `dev` has the same trust domain everywhere: a node and its agent, started as
    /// docs/operate/getting-started.md says.
    pub async fn beside(&self, trust_domain: &str) -> Self {
        let (folder, program) = (tempfile::tempdir().expect("a folder"), self.program.clone());
        let path = |name: &str| folder.path().join(name).display().to_string();
        let (data, socket, token, state) = (path("node-1"), path("agent.sock"), path("token"), path("agent"));
        let admin_socket = folder.path().join("node-1/admin.sock");
        let ports = ["--api-listen", "--peer-listen", "--health-listen", "--web-listen"];
        let ports = ports.into_iter().flat_map(|port| [port, "127.0.0.1:0"]);
        let node = start(Command::new(&program).args(["server", "--seal", "file", "--data-dir", &data]).args(ports));
        let mut other = Self { processes: vec![node], folder, program, addresses: String::new() };
        eventually("the node listens", || ready(UnixStream::connect(&admin_socket).ok())).await;
        other.addresses = other.listens("api");
        other.admin(&["init", "--dir", &data, "--trust-domain", trust_domain, "--dangerous-unencrypted-key"]);
        other.admin(&["cluster", "token", "--for", "agent", "--agent", "edge", "--out", &token]);
        let agent = ["agent", "--data-dir", &state, "--socket", &socket, "--join-token-file", &token];
        let agent = start(&mut other.command(&agent));
        other.processes.push(agent);
        other
    }

    /// The agent's socket.
    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.folder.path().join("agent.sock")
    }

    /// The socket as clients are told of it.
    #[must_use]
    pub fn endpoint(&self) -> String {
        format!("unix://{}", self.socket().display())
    }

    /// The first node's API, `host:port`.
    #[must_use]
    pub fn address(&self) -> &str {
        self.addresses.split(',').next().expect("one at least")
    }

    /// The first node's web port, `host:port`.
    #[must_use]
    pub fn web_address(&self) -> String {
        self.listens("web")
    }

    fn listens(&self, port: &str) -> String {
        let file =
            std::fs::read(self.folder.path().join("node-1/addresses.json")).expect("a node says where it listens");
        let addresses: serde_json::Value = serde_json::from_slice(&file).expect("JSON");
        addresses[port].as_str().expect("an address").to_owned()
    }

    /// Whom relying parties are told of.
    #[must_use]
    pub fn issuer(&self) -> String {
        format!("https://localhost:{}", self.web_address().rsplit(':').next().expect("a port"))
    }

    /// The administrator's unencrypted key (PKCS#8 PEM), as only `dev` has it.
    #[must_use]
    pub fn admin_key(&self) -> PathBuf {
        self.folder.path().join("admin/operator.key")
    }

    /// Runs an administrator's command and returns what it printed.
    pub fn admin(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    }

    /// Runs an administrator's command that fails, and returns its exit code.
    pub fn refused(&self, arguments: &[&str]) -> i32 {
        let output = self.run(arguments);
        assert!(!output.status.success(), "{arguments:?} was not refused");
        output.status.code().expect("ends by itself")
    }

    /// Runs lines as an administrator types them, `chancery` among other programs, and returns what they printed. The first that fails ends them.
    pub fn shell(&self, script: &str, folder: &Path) -> String {
        let (own, path) = (self.program.parent().expect("a folder"), std::env::var("PATH").unwrap_or_default());
        let mut bash = Command::new("bash");
        bash.args(["-euo", "pipefail", "-c", script]).env("PATH", format!("{}:{path}", own.display()));
        let output = self.as_administrator(bash.current_dir(folder)).output().expect("runs");
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    }

    /// An administrator's command, to be started.
    #[must_use]
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        self.as_administrator(command.args(arguments));
        command
    }

    fn run(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().expect("runs")
    }

    fn as_administrator<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        let command = command.env("CHANCERY_ADDR", &self.addresses).env("SPIFFE_ENDPOINT_SOCKET", self.endpoint());
        command.env("CHANCERY_IDENTITY", self.folder.path().join("admin")).stdin(Stdio::null())
    }

    /// Registers every process of this user, with the shortest life an SVID may have, so that rotation can be awaited.
    pub fn register_own_uid(&self, path: &str) -> String {
        let selector = format!("unix:uid:{}", rustix::process::geteuid().as_raw());
        let parent = ["--parent", "agents/dev"];
        self.admin(&[&["entry", "create", path], &parent[..], &["--selector", &selector, "--ttl", "60s"]].concat());
        format!("spiffe://dev.chancery{path}")
    }

    /// Writes `svid.pem`, `key.pem` and `bundle.pem` as the CLI does.
    pub fn fetch_files(&self, folder: &Path) {
        self.admin(&["svid", "fetch", "--write", folder.to_str().expect("text")]);
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        // Like Ctrl-C: `dev` then ends its nodes itself. An agent goes before its node.
        for process in self.processes.iter_mut().rev() {
            let interrupted = kill_process(Pid::from_child(process), Signal::INT);
            if interrupted.is_err() {
                process.kill().ok();
            }
            process.wait().ok();
        }
    }
}

/// Starts a node or an agent, which ends with this process at the latest.
fn start(command: &mut Command) -> Child {
    let command = command.args(["--until-stdin-closes", "--log-level", "error"]);
    command.stdin(Stdio::piped()).spawn().expect("chancery starts")
}

/// Reads what `dev` prints until it says how another terminal reaches it; goes on reading so that it never blocks.
fn addresses_in(mut stdout: impl BufRead + Send + 'static) -> String {
    let mut seen = String::new();
    loop {
        let mut line = String::new();
        assert!(stdout.read_line(&mut line).expect("text") > 0, "`chancery dev` ended:\n{seen}");
        seen.push_str(&line);
        if let Some(rest) = line.split("CHANCERY_ADDR=").nth(1) {
            let addresses = rest.split_whitespace().next().expect("addresses").to_owned();
            std::thread::spawn(move || std::io::copy(&mut stdout, &mut std::io::sink()));
            return addresses;
        }
    }
}
