//! One node: a process, its folder, its ports and its log.

use std::fs::File;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use chancery_client::Address;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

use super::{PATIENCE, Plan, loopback, private};

/// Ports are taken from below the range of outgoing connections (32768 and up on Linux): those of a killed node stay
/// free until it starts again, whoever connects somewhere meanwhile.
const PORTS: std::ops::Range<u16> = 10_000..32_000;
/// Lines of a log that a failed test shows.
const SHOWN: usize = 25;

/// A node, running or not.
pub(crate) struct Node {
    dir: PathBuf,
    ports: [u16; 3],
    log: PathBuf,
    plan: Plan,
    /// Whether `--seal` is passed with the type of the plan.
    seal_flag: bool,
    ulimit: Option<&'static str>,
    child: Option<Child>,
    /// Additional environment variables for the next start.
    pub(crate) env: Vec<(&'static str, String)>,
}

/// The path of the program under test. `CHANCERY_BIN` selects another build, for example one from before a fix.
pub(crate) fn program() -> PathBuf {
    std::env::var_os("CHANCERY_BIN").map_or_else(|| env!("CARGO_BIN_EXE_chancery-under-test").into(), PathBuf::from)
}

/// The program under test, without the caller's `CHANCERY_*` variables.
pub(crate) fn command() -> Command {
    without_variables(Command::new(program()))
}

/// Like [`command`], under a resource limit given as the arguments of `ulimit`, for example `-n 1024`.
pub(crate) fn command_with_ulimit(limit: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("ulimit {limit} && exec \"$0\" \"$@\"")).arg(program());
    without_variables(shell)
}

fn without_variables(mut command: Command) -> Command {
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("CHANCERY_") {
            command.env_remove(name);
        }
    }
    command
}

impl Node {
    pub(crate) fn new(folder: &Path, number: usize, plan: Plan) -> Self {
        let name = format!("node-{number}");
        let ports = [free_port(), free_port(), free_port()];
        Self {
            dir: folder.join(&name),
            ports,
            log: folder.join(format!("{name}.log")),
            plan,
            seal_flag: true,
            ulimit: None,
            child: None,
            env: Vec::new(),
        }
    }

    /// The same node, started without `--seal` unless the test passes it.
    pub(crate) fn without_seal_flag(mut self) -> Self {
        self.seal_flag = false;
        self
    }

    /// Assigns new API and peer ports, for the next start.
    pub(crate) fn change_addresses(&mut self) {
        (self.ports[0], self.ports[1]) = (free_port(), free_port());
    }

    /// From the next start on, runs under a resource limit: see [`command_with_ulimit`].
    pub(crate) fn set_ulimit(&mut self, limit: &'static str) {
        self.ulimit = Some(limit);
    }

    /// From the next start on, takes the log level from the configuration file instead of the plan.
    pub(crate) fn use_configured_log_level(&mut self) {
        self.plan.log_level = "";
    }

    /// Its data folder.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Where clients reach it.
    pub(crate) fn api(&self) -> Address {
        loopback(self.ports[0])
    }

    /// The address of its health and metrics port.
    pub(crate) fn health_address(&self) -> String {
        format!("127.0.0.1:{}", self.ports[2])
    }

    /// Where its ports are, as flags.
    pub(crate) fn listens(&self) -> [String; 4] {
        let listen = |port: u16| format!("127.0.0.1:{port}");
        ["--api-listen".into(), listen(self.ports[0]), "--peer-listen".into(), listen(self.ports[1])]
    }

    /// Returns true if `/readyz` answers 200.
    pub(crate) fn is_ready(&self) -> bool {
        use std::io::{Read as _, Write as _};
        let mut response = String::new();
        let _ = std::net::TcpStream::connect((Ipv4Addr::LOCALHOST, self.ports[2])).and_then(|mut stream| {
            stream.write_all(b"GET /readyz HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")?;
            stream.read_to_string(&mut response)
        });
        response.starts_with("HTTP/1.1 200")
    }

    /// Where other nodes reach it.
    pub(crate) fn peer(&self) -> Address {
        loopback(self.ports[1])
    }

    /// Everything it has printed so far.
    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// The process's number.
    pub(crate) fn pid(&self) -> u32 {
        self.child.as_ref().expect("runs").id()
    }

    /// Starts it with the passphrase of the plan, if there is one.
    pub(crate) fn start(&mut self, flags: &[&str]) {
        let file = self.dir.with_extension("passphrase");
        let Some(passphrase) = self.plan.passphrase else { return self.start_sealed(flags) };
        let file = private(file, passphrase);
        let file = file.to_str().expect("text");
        self.start_sealed(&[&["--seal-passphrase-file", file], flags].concat());
    }

    /// Starts it and hands it no passphrase: with that seal it stays sealed.
    pub(crate) fn start_sealed(&mut self, flags: &[&str]) {
        assert!(self.child.is_none(), "runs already");
        let log = File::options().create(true).append(true).open(&self.log).expect("opens the log");
        let listen = |port: u16| format!("127.0.0.1:{port}");
        let mut node = self.ulimit.map_or_else(command, command_with_ulimit);
        let seal = match (self.plan.token, self.plan.passphrase) {
            (Some(token), _) => {
                node.env("SOFTHSM2_CONF", &token.store);
                "pkcs11"
            }
            (None, Some(_)) => "passphrase",
            (None, None) => "file",
        };
        node.arg("server");
        if let Some(token) = self.plan.token {
            node.arg("--config").arg(&token.settings);
        }
        let child = node
            .args(["--api-listen", &listen(self.ports[0]), "--peer-listen", &listen(self.ports[1])])
            .args(["--health-listen", &listen(self.ports[2])])
            .args(["--seal", seal].iter().filter(|_| self.seal_flag))
            .arg("--data-dir")
            .arg(&self.dir)
            .args(flags)
            .env("CHANCERY_AUDIT_RESERVE_BYTES", "1048576")
            .envs(Some(("CHANCERY_LOG_LEVEL", self.plan.log_level)).filter(|(_, level)| !level.is_empty()))
            .envs(self.env.clone())
            // Held open: a node may take a closed standard input for the end of whoever started it.
            .stdin(Stdio::piped())
            .stdout(log.try_clone().expect("duplicates"))
            .stderr(log)
            .spawn();
        self.child = Some(child.expect("starts"));
    }

    /// Starts it for the first time, with a join token.
    pub(crate) fn join(&mut self, token: &str) {
        self.join_with(token, &[]);
    }

    /// The same with more flags.
    pub(crate) fn join_with(&mut self, token: &str, flags: &[&str]) {
        let file = private(self.dir.with_extension("token"), token);
        self.start(&[&["--join", file.to_str().expect("text")], flags].concat());
    }

    /// Ends it with SIGKILL.
    pub(crate) fn kill(&mut self) {
        let mut child = self.child.take().expect("runs");
        child.kill().expect("kills");
        child.wait().expect("ends");
    }

    /// Holds it with SIGSTOP, and returns when all its threads stand still. It must not be held already.
    pub(crate) fn hold(&self) {
        let changed = waitpid(Some(self.signal(Signal::STOP)), WaitOptions::UNTRACED).expect("waits");
        assert!(changed.is_some_and(|(_, status)| status.stopped()), "has ended");
    }

    /// Lets it go on.
    pub(crate) fn release(&self) {
        self.signal(Signal::CONT);
    }

    fn signal(&self, signal: Signal) -> Pid {
        let pid = Pid::from_child(self.child.as_ref().expect("runs"));
        kill_process(pid, signal).expect("signals");
        pid
    }

    /// Ends it with SIGTERM; it must end well.
    pub(crate) fn stop(&mut self) {
        self.signal(Signal::TERM);
        let status = self.ended();
        assert!(status.success(), "ended with {status}:\n{}", tail(&self.log()));
    }

    /// Waits until it ends by itself.
    pub(crate) fn ended(&mut self) -> ExitStatus {
        let mut child = self.child.take().expect("runs");
        let started = Instant::now();
        loop {
            if let Some(status) = child.try_wait().expect("waits") {
                return status;
            }
            if started.elapsed() > PATIENCE {
                child.kill().expect("kills");
                child.wait().expect("ends");
                panic!("did not end by itself:\n{}", tail(&self.log()));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// What it says before it ends by itself, which must not be well.
    pub(crate) fn refuses_to_start(&mut self) -> String {
        let status = self.ended();
        assert!(!status.success(), "must not start");
        let log = self.log();
        let said = log.lines().rev().find(|line| line.starts_with("error: "));
        said.unwrap_or_else(|| panic!("no error among:\n{}", tail(&log))).to_owned()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            show(&format!("--- {}:\n{}", self.log.display(), tail(&self.log())));
        }
    }
}

pub(crate) fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let span = PORTS.end - PORTS.start;
    // Test binaries that run at the same time begin at different places.
    let first = u16::try_from(std::process::id().wrapping_mul(97) % u32::from(span)).expect("in the range");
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
    lines[lines.len().saturating_sub(SHOWN)..].join("\n")
}

#[expect(clippy::print_stderr, reason = "what the nodes of a failed test said")]
fn show(text: &str) {
    eprintln!("{text}");
}
