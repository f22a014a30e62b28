//! A node process with its data directory, listen addresses and log file.

use std::ffi::OsString;
use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use chancery_client::Address;
use rustix::process::{Pid, Signal, kill_process};

use crate::BoxError;

/// Ports for nodes. The range is below the ephemeral range (32768 and up on Linux), so that no outgoing connection
/// takes the ports of a killed node before it restarts.
const PORTS: std::ops::Range<u16> = 10_000..32_000;
/// Maximum time for a graceful shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// Settings for starting a node process.
#[derive(Clone, Debug)]
pub(crate) struct NodeConfig {
    /// Data directory.
    pub(crate) dir: PathBuf,
    /// API, peer and health listen addresses.
    pub(crate) listen: [SocketAddr; 3],
    /// Arguments placed before the program name, for example `ip netns exec ch-1`.
    pub(crate) command_prefix: Vec<OsString>,
    /// Additional environment variables.
    pub(crate) env: Vec<(String, String)>,
    /// Path of another `chancery` build. If `None`, the node runs this binary.
    pub(crate) program: Option<PathBuf>,
}

impl NodeConfig {
    /// Creates a configuration that listens on free loopback ports.
    pub(crate) fn on_loopback(dir: PathBuf) -> Result<Self, BoxError> {
        let listen = [free_port()?, free_port()?, free_port()?];
        Ok(Self { dir, listen, command_prefix: Vec::new(), env: Vec::new(), program: None })
    }

    /// Creates a configuration that listens on the default ports of a dedicated IP address.
    pub(crate) fn on_address(dir: PathBuf, ip: Ipv4Addr, command_prefix: Vec<OsString>) -> Self {
        let listen = [7443, 7444, 7445].map(|port| SocketAddr::new(IpAddr::V4(ip), port));
        Self { dir, listen, command_prefix, env: Vec::new(), program: None }
    }
}

/// A node whose process may or may not be running.
pub(crate) struct Node {
    config: NodeConfig,
    log_path: PathBuf,
    child: Option<Child>,
}

impl Node {
    pub(crate) fn new(config: NodeConfig, log_path: PathBuf) -> Self {
        Self { config, log_path, child: None }
    }

    /// Returns the data directory.
    pub(crate) fn dir(&self) -> &Path {
        &self.config.dir
    }

    /// Returns the configuration for modification. Changes take effect at the next start.
    pub(crate) fn config(&mut self) -> &mut NodeConfig {
        &mut self.config
    }

    /// Returns the API address.
    pub(crate) fn api_address(&self) -> Result<Address, BoxError> {
        Ok(Address::parse(&self.config.listen[0].to_string())?)
    }

    pub(crate) fn start(&mut self) -> Result<(), BoxError> {
        self.start_with(&[])
    }

    /// Starts the node for the first time, with a join token.
    pub(crate) fn join(&mut self, token: &str) -> Result<(), BoxError> {
        let file = self.log_path.with_extension("token");
        chancery_client::private_file::write(&file, token.as_bytes())?;
        self.start_with(&["--join".into(), file.into()])
    }

    fn start_with(&mut self, flags: &[OsString]) -> Result<(), BoxError> {
        if self.child.is_some() {
            return Err("node is already running".into());
        }
        let output = File::options().create(true).append(true).open(&self.log_path)?;
        let program: Vec<OsString> = match &self.config.program {
            Some(other) => vec![other.into()],
            None => vec![std::env::current_exe()?.into(), "chancery".into()],
        };
        let mut argv = self.config.command_prefix.iter().cloned().chain(program);
        let mut command = Command::new(argv.next().ok_or("command line is empty")?);
        command.args(argv).args(["server", "--seal", "file", "--until-stdin-closes"]);
        for (flag, address) in ["--api-listen", "--peer-listen", "--health-listen"].iter().zip(self.config.listen) {
            command.arg(flag).arg(address.to_string());
        }
        command.arg("--data-dir").arg(&self.config.dir).args(flags);
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("CHANCERY_")) {
            command.env_remove(name);
        }
        command.env("CHANCERY_AUDIT_RESERVE_BYTES", "1048576");
        command.envs(self.config.env.iter().map(|(name, value)| (name, value)));
        command.stdin(Stdio::piped()).stdout(output.try_clone()?).stderr(output);
        self.child = Some(command.spawn()?);
        Ok(())
    }

    /// Returns the ID of the running process.
    pub(crate) fn pid(&self) -> Result<u32, BoxError> {
        Ok(self.child.as_ref().ok_or("node is not running")?.id())
    }

    /// Kills the process with SIGKILL.
    pub(crate) fn kill(&mut self) -> Result<(), BoxError> {
        if let Some(mut child) = self.child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Shuts the node down gracefully, as a supervisor would. Fails if the process does not exit in time.
    pub(crate) fn stop(&mut self) -> Result<(), BoxError> {
        let Some(child) = self.child.as_mut() else { return Ok(()) };
        drop(child.stdin.take());
        let started = Instant::now();
        while started.elapsed() < SHUTDOWN_TIMEOUT {
            if child.try_wait()?.is_some() {
                self.child = None;
                return Ok(());
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        Err(format!("node did not shut down within {SHUTDOWN_TIMEOUT:?}").into())
    }

    /// Sends a signal to the process, such as SIGSTOP or SIGCONT.
    pub(crate) fn signal(&self, signal: Signal) -> Result<(), BoxError> {
        let child = self.child.as_ref().ok_or("node is not running")?;
        Ok(kill_process(Pid::from_child(child), signal)?)
    }

    /// Returns the exit status if the process has exited since the last check.
    pub(crate) fn try_wait(&mut self) -> Result<Option<ExitStatus>, BoxError> {
        let Some(child) = self.child.as_mut() else { return Ok(None) };
        let status = child.try_wait()?;
        if status.is_some() {
            self.child = None;
        }
        Ok(status)
    }

    pub(crate) fn is_running(&mut self) -> Result<bool, BoxError> {
        self.try_wait()?;
        Ok(self.child.is_some())
    }

    /// Returns whether the node's log contains `text`.
    pub(crate) fn has_logged(&self, text: &str) -> bool {
        String::from_utf8_lossy(&std::fs::read(&self.log_path).unwrap_or_default()).contains(text)
    }

    /// Returns the last error or panic line in the node's log.
    pub(crate) fn last_error_line(&self) -> String {
        let text = String::from_utf8_lossy(&std::fs::read(&self.log_path).unwrap_or_default()).into_owned();
        let error_line = text.lines().rev().find(|line| line.starts_with("error: ") || line.contains("panicked at"));
        error_line.unwrap_or("no error in the node's log").to_owned()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // SIGKILL also terminates a process that is stopped by SIGSTOP.
        let _ = self.kill();
    }
}

fn free_port() -> Result<SocketAddr, BoxError> {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let span = PORTS.end - PORTS.start;
    // Start at a PID-dependent offset, so that concurrent scenarios try different ports.
    let first = u16::try_from(std::process::id().wrapping_mul(97) % u32::from(span))?;
    for _ in 0..span {
        let next = NEXT.fetch_add(1, Ordering::Relaxed) % span;
        let port = PORTS.start + u16::try_from((u32::from(first) + u32::from(next)) % u32::from(span))?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if TcpListener::bind(address).is_ok() {
            return Ok(address);
        }
    }
    Err("no free port".into())
}
