//! One node's process, data directory, ports and log.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};

use chancery_client::Address;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

use crate::wait::block_until;
use crate::{BoxError, Listen, command};

/// Number of log lines to show when a node or a test fails.
const LOG_TAIL_LINES: usize = 25;

/// How a node is started.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The `chancery` binary.
    pub program: PathBuf,
    /// A command that must replace itself with the program, for example `ip netns exec NAME`.
    pub command_prefix: Vec<OsString>,
    /// The data directory.
    pub dir: PathBuf,
    /// The file to which the node's output is appended. Its join token and passphrase are written next to it.
    pub log: PathBuf,
    /// The listen addresses.
    pub listen: Listen,
    /// The value of `--seal`, or `None` to omit the flag.
    pub seal: Option<&'static str>,
    /// The passphrase with which the node unseals itself.
    pub passphrase: Option<&'static str>,
    /// The configuration file for each start that has no `--config` flag of its own.
    pub config_file: Option<PathBuf>,
    /// Additional flags of `chancery server`.
    pub flags: Vec<OsString>,
    /// Environment variables.
    pub env: BTreeMap<String, String>,
}

/// A node whose process may or may not be running. The process is killed on drop, and exits if this process dies.
pub struct Node {
    /// The settings for the next start.
    pub config: NodeConfig,
    child: Option<Child>,
    /// How the last process ended, if it was not killed.
    exit_status: Option<ExitStatus>,
}

impl NodeConfig {
    /// Returns the settings of a node with the file seal, free loopback ports, and a log next to `dir`.
    ///
    /// # Errors
    /// Fails if no port is left.
    pub fn new(program: PathBuf, dir: PathBuf) -> Result<Self, BoxError> {
        Ok(Self {
            program,
            command_prefix: Vec::new(),
            log: dir.with_extension("log"),
            dir,
            listen: Listen::on_loopback()?,
            seal: Some("file"),
            passphrase: None,
            config_file: None,
            flags: Vec::new(),
            env: [("CHANCERY_AUDIT_RESERVE_BYTES", "1048576"), ("CHANCERY_DRAIN_PERIOD", "0s")]
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
        })
    }

    /// Sets an environment variable.
    pub fn set_env(&mut self, name: &str, value: impl Into<String>) {
        self.env.insert(name.to_owned(), value.into());
    }
}

impl Node {
    /// Returns a node that is not running yet.
    #[must_use]
    pub const fn new(config: NodeConfig) -> Self {
        Self { config, child: None, exit_status: None }
    }

    /// Starts the process without waiting for it. Fails if it is running already.
    pub fn start(&mut self) -> Result<(), BoxError> {
        self.start_with(&[])
    }

    /// Like [`Self::start`], with additional flags for this start.
    pub fn start_with(&mut self, flags: &[&str]) -> Result<(), BoxError> {
        if self.is_running()? {
            return Err("the node is already running".into());
        }
        self.exit_status = None;
        let config = &self.config;
        let log = File::options().create(true).append(true).open(&config.log)?;
        let mut words = config.command_prefix.iter().map(OsString::as_os_str).chain([config.program.as_os_str()]);
        let mut server = command(words.next().ok_or("the command line is empty")?);
        server.args(words).args(["server", "--until-stdin-closes", "--data-dir"]).arg(&config.dir);
        let Listen { api, peer, health } = config.listen;
        for (flag, address) in [("--api-listen", api), ("--peer-listen", peer), ("--health-listen", health)] {
            server.arg(flag).arg(address.to_string());
        }
        if let Some(seal) = config.seal {
            server.args(["--seal", seal]);
        }
        if let Some(passphrase) = config.passphrase {
            server.args(["--seal-passphrase-file", &self.write_secret("passphrase", passphrase)?]);
        }
        if let Some(file) = config.config_file.as_ref().filter(|_| !flags.contains(&"--config")) {
            server.arg("--config").arg(file);
        }
        server.args(&config.flags).args(flags).envs(&config.env);
        let child = server.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log).spawn();
        self.child = Some(child.map_err(|error| format!("cannot run `{}`: {error}", config.program.display()))?);
        Ok(())
    }

    /// Like [`Self::start_with`], with a join token.
    pub fn join(&mut self, token: &str, flags: &[&str]) -> Result<(), BoxError> {
        let file = self.write_secret("token", token)?;
        self.start_with(&[&["--join", &file], flags].concat())
    }

    /// Blocks until the node accepts connections or has exited. A client gives up after two seconds if no node does.
    pub fn wait_for_startup(&mut self) -> Result<(), BoxError> {
        block_until("the node to start", || Ok(!self.is_running()? || UnixStream::connect(self.admin_socket()).is_ok()))
    }

    /// Blocks until the process has exited, and returns its status.
    pub fn wait_for_exit(&mut self) -> Result<ExitStatus, BoxError> {
        let exited = block_until("the node to exit", || Ok(!self.is_running()?));
        exited.map_err(|error| format!("{error}:\n{}", self.log_tail()))?;
        Ok(self.exit_status.take().ok_or("the node is not running")?)
    }

    /// Stops the node with SIGTERM. Fails unless it exits successfully.
    pub fn stop(&mut self) -> Result<(), BoxError> {
        self.check_running()?;
        self.signal(Signal::TERM)?;
        match self.wait_for_exit()? {
            status if status.success() => Ok(()),
            status => Err(format!("the node exited with {status}:\n{}", self.log_tail()).into()),
        }
    }

    /// Kills the process with SIGKILL, if there is one, and waits until it has exited.
    pub fn kill(&mut self) -> Result<(), BoxError> {
        if let Some(mut child) = self.child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Pauses the node with SIGSTOP, and blocks until all of its threads have stopped. It must not be paused already.
    pub fn pause(&self) -> Result<(), BoxError> {
        self.signal(Signal::STOP)?;
        match waitpid(Some(self.pid()?), WaitOptions::UNTRACED)? {
            Some((_, status)) if status.stopped() => Ok(()),
            _ => Err("the node exited instead of pausing".into()),
        }
    }

    /// Resumes the node with SIGCONT.
    pub fn resume(&self) -> Result<(), BoxError> {
        self.signal(Signal::CONT)
    }

    /// Sends a signal to the process.
    pub fn signal(&self, signal: Signal) -> Result<(), BoxError> {
        Ok(kill_process(self.pid()?, signal)?)
    }

    /// Returns the ID of the process.
    pub fn pid(&self) -> Result<Pid, BoxError> {
        Ok(Pid::from_child(self.child.as_ref().ok_or("the node is not running")?))
    }

    /// Returns whether the process was started and has not exited.
    pub fn is_running(&mut self) -> Result<bool, BoxError> {
        let Some(child) = &mut self.child else { return Ok(false) };
        // `Child::wait` would close the node's stdin, which stops it.
        self.exit_status = child.try_wait()?;
        self.child.take_if(|_| self.exit_status.is_some());
        Ok(self.child.is_some())
    }

    /// Returns whether `/readyz` responds with 200.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        let mut response = String::new();
        let _ = TcpStream::connect(self.config.listen.health).and_then(|mut stream| {
            stream.write_all(b"GET /readyz HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")?;
            stream.read_to_string(&mut response)
        });
        response.starts_with("HTTP/1.1 200")
    }

    /// Returns the data directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.config.dir
    }

    /// Returns the path of the admin socket.
    #[must_use]
    pub fn admin_socket(&self) -> PathBuf {
        self.dir().join("admin.sock")
    }

    /// Returns the address of the API port.
    pub fn api_address(&self) -> Result<Address, BoxError> {
        Ok(Address::parse(&self.config.listen.api.to_string())?)
    }

    /// Returns the address to which the node with the data directory `dir` has bound `port`, such as `web`.
    pub fn bound_address(dir: &Path, port: &str) -> Result<SocketAddr, BoxError> {
        let addresses: serde_json::Value = serde_json::from_slice(&std::fs::read(dir.join("addresses.json"))?)?;
        let address = addresses.get(port).and_then(serde_json::Value::as_str);
        Ok(address.ok_or_else(|| format!("the node has no {port} port"))?.parse()?)
    }

    /// Returns everything that the node has written to stdout and stderr so far.
    #[must_use]
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.config.log).unwrap_or_default()).into_owned()
    }

    /// Returns the last line of the log that reports a fatal error or a panic.
    #[must_use]
    pub fn last_error_line(&self) -> String {
        let log = self.log();
        let line = log.lines().rev().find(|line| line.starts_with("error: ") || line.contains("panicked at"));
        line.unwrap_or("no error in the node's log").to_owned()
    }

    /// Fails with the end of the log if the node is not running.
    pub(crate) fn check_running(&mut self) -> Result<(), BoxError> {
        if self.is_running()? {
            return Ok(());
        }
        Err(format!("the node in `{}` is not running:\n{}", self.dir().display(), self.log_tail()).into())
    }

    fn log_tail(&self) -> String {
        let log = self.log();
        let skipped = log.lines().count().saturating_sub(LOG_TAIL_LINES);
        log.lines().skip(skipped).collect::<Vec<_>>().join("\n")
    }

    /// Writes a file that only its owner can read next to the log, and returns its path.
    fn write_secret(&self, extension: &str, secret: &str) -> Result<String, BoxError> {
        let path = self.config.log.with_extension(extension);
        File::options()
            .create(true)
            .write(true)
            .truncate(true)
            .mode(0o600)
            .open(&path)?
            .write_all(secret.as_bytes())?;
        Ok(path.to_str().ok_or("the node's path is not valid UTF-8")?.to_owned())
    }
}

impl Drop for Node {
    #[expect(clippy::print_stderr, reason = "shows the logs of a failed test before its directory is deleted")]
    fn drop(&mut self) {
        // SIGKILL also ends a paused process.
        let _ = self.kill();
        if std::thread::panicking() {
            eprintln!("--- {}:\n{}", self.config.log.display(), self.log_tail());
        }
    }
}
