//! Manages one node's process, data directory, ports and log.

use std::fs::File;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use chancery_client::Address;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

use super::{ClusterSpec, WAIT_TIMEOUT, loopback, write_private_file};

/// Ports for nodes. They are below the ephemeral range (32768 and up on Linux), so that an outgoing connection cannot
/// take a killed node's port before it restarts.
const PORTS: std::ops::Range<u16> = 10_000..32_000;
/// Number of log lines to print when a test fails.
const LOG_TAIL_LINES: usize = 25;

/// A node that may or may not be running.
pub(crate) struct Node {
    dir: PathBuf,
    ports: [u16; 3],
    log: PathBuf,
    spec: ClusterSpec,
    /// Whether to pass `--seal` with the seal type from the cluster spec.
    seal_flag: bool,
    ulimit: Option<&'static str>,
    child: Option<Child>,
    /// Additional environment variables for the next start.
    pub(crate) env: Vec<(&'static str, String)>,
}

/// Returns the path of the binary under test. `CHANCERY_BIN` selects another build, for example one from before a fix.
pub(crate) fn program() -> PathBuf {
    std::env::var_os("CHANCERY_BIN").map_or_else(|| env!("CARGO_BIN_EXE_chancery-under-test").into(), PathBuf::from)
}

/// Returns a command for the binary under test, without the caller's `CHANCERY_*` variables.
pub(crate) fn command() -> Command {
    without_chancery_env(Command::new(program()))
}

/// Like [`command`], under a resource limit given as the arguments of `ulimit`, for example `-n 1024`.
pub(crate) fn command_with_ulimit(limit: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("ulimit {limit} && exec \"$0\" \"$@\"")).arg(program());
    without_chancery_env(shell)
}

fn without_chancery_env(mut command: Command) -> Command {
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("CHANCERY_") {
            command.env_remove(name);
        }
    }
    command
}

impl Node {
    pub(crate) fn new(parent_dir: &Path, number: usize, spec: ClusterSpec) -> Self {
        let name = format!("node-{number}");
        let ports = [free_port(), free_port(), free_port()];
        Self {
            dir: parent_dir.join(&name),
            ports,
            log: parent_dir.join(format!("{name}.log")),
            spec,
            seal_flag: true,
            ulimit: None,
            child: None,
            env: Vec::new(),
        }
    }

    /// Omits the `--seal` flag when the node starts, unless the test passes it.
    pub(crate) fn without_seal_flag(mut self) -> Self {
        self.seal_flag = false;
        self
    }

    /// Assigns new API and peer ports for the next start.
    pub(crate) fn change_addresses(&mut self) {
        (self.ports[0], self.ports[1]) = (free_port(), free_port());
    }

    /// Sets a resource limit for subsequent starts. See [`command_with_ulimit`].
    pub(crate) fn set_ulimit(&mut self, limit: &'static str) {
        self.ulimit = Some(limit);
    }

    /// Makes subsequent starts take the log level from the configuration file instead of the cluster spec.
    pub(crate) fn use_configured_log_level(&mut self) {
        self.spec.log_level = "";
    }

    /// Returns the data directory.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the address of the API port.
    pub(crate) fn api_address(&self) -> Address {
        loopback(self.ports[0])
    }

    /// Returns the address of the health and metrics port.
    pub(crate) fn health_address(&self) -> String {
        format!("127.0.0.1:{}", self.ports[2])
    }

    /// Returns the `--api-listen` and `--peer-listen` flags for this node's ports.
    pub(crate) fn listen_flags(&self) -> [String; 4] {
        let listen = |port: u16| format!("127.0.0.1:{port}");
        ["--api-listen".into(), listen(self.ports[0]), "--peer-listen".into(), listen(self.ports[1])]
    }

    /// Returns whether `/readyz` responds with 200.
    pub(crate) fn is_ready(&self) -> bool {
        use std::io::{Read as _, Write as _};
        let mut response = String::new();
        let _ = std::net::TcpStream::connect((Ipv4Addr::LOCALHOST, self.ports[2])).and_then(|mut stream| {
            stream.write_all(b"GET /readyz HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")?;
            stream.read_to_string(&mut response)
        });
        response.starts_with("HTTP/1.1 200")
    }

    /// Returns the address of the peer port.
    pub(crate) fn peer_address(&self) -> Address {
        loopback(self.ports[1])
    }

    /// Returns everything that the node has written to stdout and stderr so far.
    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Returns the process ID.
    pub(crate) fn pid(&self) -> u32 {
        self.child.as_ref().expect("runs").id()
    }

    /// Starts the node, with the passphrase from the cluster spec if there is one.
    pub(crate) fn start(&mut self, flags: &[&str]) {
        let file = self.dir.with_extension("passphrase");
        let Some(passphrase) = self.spec.passphrase else { return self.start_without_passphrase(flags) };
        let file = write_private_file(file, passphrase);
        let file = file.to_str().expect("text");
        self.start_without_passphrase(&[&["--seal-passphrase-file", file], flags].concat());
    }

    /// Starts the node without supplying the passphrase. With the passphrase seal, it stays sealed unless `flags`
    /// supplies one.
    pub(crate) fn start_without_passphrase(&mut self, flags: &[&str]) {
        assert!(self.child.is_none(), "node is already running");
        let log = File::options().create(true).append(true).open(&self.log).expect("should open the log file");
        let listen = |port: u16| format!("127.0.0.1:{port}");
        let mut node = self.ulimit.map_or_else(command, command_with_ulimit);
        let seal = match (self.spec.hsm, self.spec.passphrase) {
            (Some(hsm), _) => {
                node.env("SOFTHSM2_CONF", &hsm.softhsm_config);
                "pkcs11"
            }
            (None, Some(_)) => "passphrase",
            (None, None) => "file",
        };
        node.arg("server");
        if let Some(hsm) = self.spec.hsm {
            node.arg("--config").arg(&hsm.node_config);
        }
        let child = node
            .args(["--api-listen", &listen(self.ports[0]), "--peer-listen", &listen(self.ports[1])])
            .args(["--health-listen", &listen(self.ports[2])])
            .args(["--seal", seal].iter().filter(|_| self.seal_flag))
            .arg("--data-dir")
            .arg(&self.dir)
            .args(flags)
            .env("CHANCERY_AUDIT_RESERVE_BYTES", "1048576")
            .envs(Some(("CHANCERY_LOG_LEVEL", self.spec.log_level)).filter(|(_, level)| !level.is_empty()))
            .envs(self.env.clone())
            // Keep stdin open, because a node can be configured to exit when it closes.
            .stdin(Stdio::piped())
            .stdout(log.try_clone().expect("duplicates"))
            .stderr(log)
            .spawn();
        self.child = Some(child.expect("starts"));
    }

    /// Starts the node with a join token.
    pub(crate) fn join(&mut self, token: &str) {
        self.join_with_flags(token, &[]);
    }

    /// Starts the node with a join token and additional flags.
    pub(crate) fn join_with_flags(&mut self, token: &str, flags: &[&str]) {
        let file = write_private_file(self.dir.with_extension("token"), token);
        self.start(&[&["--join", file.to_str().expect("text")], flags].concat());
    }

    /// Kills the node with SIGKILL.
    pub(crate) fn kill(&mut self) {
        let mut child = self.child.take().expect("runs");
        child.kill().expect("kills");
        child.wait().expect("should finish");
    }

    /// Pauses the node with SIGSTOP, and waits until all of its threads have stopped. The node must not be paused
    /// already.
    pub(crate) fn pause(&self) {
        let wait_result = waitpid(Some(self.signal(Signal::STOP)), WaitOptions::UNTRACED).expect("waits");
        assert!(wait_result.is_some_and(|(_, status)| status.stopped()), "node exited instead of pausing");
    }

    /// Resumes the node with SIGCONT.
    pub(crate) fn resume(&self) {
        self.signal(Signal::CONT);
    }

    fn signal(&self, signal: Signal) -> Pid {
        let pid = Pid::from_child(self.child.as_ref().expect("runs"));
        kill_process(pid, signal).expect("signals");
        pid
    }

    /// Stops the node with SIGTERM, and asserts that it exits successfully.
    pub(crate) fn stop(&mut self) {
        self.signal(Signal::TERM);
        let status = self.wait_for_exit();
        assert!(status.success(), "node exited with {status}:\n{}", tail(&self.log()));
    }

    /// Waits for the process to exit. Kills it and panics after `WAIT_TIMEOUT`.
    pub(crate) fn wait_for_exit(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("runs");
        let started = Instant::now();
        loop {
            if let Some(status) = child.try_wait().expect("waits") {
                return status;
            }
            if started.elapsed() > WAIT_TIMEOUT {
                child.kill().expect("kills");
                child.wait().expect("should finish");
                panic!("timed out waiting for the node to exit:\n{}", tail(&self.log()));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Waits for the node to exit with a failure, and returns the last `error:` line in its log.
    pub(crate) fn expect_startup_error(&mut self) -> String {
        let status = self.wait_for_exit();
        assert!(!status.success(), "node should fail to start");
        let log = self.log();
        let error_line = log.lines().rev().find(|line| line.starts_with("error: "));
        error_line.unwrap_or_else(|| panic!("no error line in the log:\n{}", tail(&log))).to_owned()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            print_stderr(&format!("--- {}:\n{}", self.log.display(), tail(&self.log())));
        }
    }
}

pub(crate) fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let span = PORTS.end - PORTS.start;
    // Derive the first port from the process ID, so that concurrent test binaries use different ports.
    let first = u16::try_from(std::process::id().wrapping_mul(97) % u32::from(span)).expect("offset should fit in u16");
    for _ in 0..span {
        let port = PORTS.start + (first + NEXT.fetch_add(1, Ordering::Relaxed) % span) % span;
        if TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() {
            return port;
        }
    }
    panic!("no free port");
}

fn tail(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
}

#[expect(clippy::print_stderr, reason = "prints the node logs of a failed test")]
fn print_stderr(text: &str) {
    eprintln!("{text}");
}
