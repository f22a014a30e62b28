//! A [`launcher::Node`] that runs the binary under test, and panics instead of returning errors.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::Command;

use chancery_client::Address;
use launcher::{Listen, NodeConfig};

use super::{ClusterSpec, must, write_private_file};

/// A node that may or may not be running.
pub(crate) struct Node(launcher::Node);

/// Returns a command for the binary under test, with a long timeout and without the caller's `CHANCERY_*` variables.
pub(crate) fn command() -> Command {
    let mut command = launcher::command(program());
    command.env("CHANCERY_TIMEOUT", launcher::cli_timeout());
    command
}

/// Like [`command`], under a resource limit given as the arguments of `ulimit`, for example `-n 1024`.
pub(crate) fn command_with_ulimit(limit: &str) -> Command {
    let [shell, arguments @ ..] = ulimit_prefix(limit);
    let mut command = launcher::command(shell);
    command.args(arguments).arg(program());
    command
}

impl Node {
    pub(crate) fn new(parent_dir: &Path, number: usize, spec: ClusterSpec) -> Self {
        let mut config = must(NodeConfig::new(program(), parent_dir.join(format!("node-{number}"))));
        config.set_env("CHANCERY_LOG_LEVEL", spec.log_level);
        config.passphrase = spec.passphrase;
        config.config_file = Some(write_timeouts(config.dir.with_extension("timeouts.toml"), spec));
        if let Some(hsm) = spec.hsm {
            config.seal = Some("pkcs11");
            config.config_file = Some(hsm.node_config.clone());
            config.set_env("SOFTHSM2_CONF", hsm.softhsm_config.to_string_lossy());
        } else if spec.passphrase.is_some() {
            config.seal = Some("passphrase");
        }
        Self(launcher::Node::new(config))
    }

    /// Omits the `--seal` flag when the node starts, unless the test passes it.
    pub(crate) fn without_seal_flag(mut self) -> Self {
        self.config.seal = None;
        self
    }

    /// Assigns new ports for the next start.
    pub(crate) fn change_addresses(&mut self) {
        self.config.listen = must(Listen::on_loopback());
    }

    /// Sets a resource limit for subsequent starts. See [`command_with_ulimit`].
    pub(crate) fn set_ulimit(&mut self, limit: &str) {
        self.config.command_prefix = ulimit_prefix(limit).into();
    }

    /// Makes subsequent starts take the log level from the configuration file instead of the cluster spec.
    pub(crate) fn use_configured_log_level(&mut self) {
        self.config.env.remove("CHANCERY_LOG_LEVEL");
    }

    /// Returns the address of the API port.
    pub(crate) fn api_address(&self) -> Address {
        must(self.0.api_address())
    }

    /// Returns the address of the peer port.
    pub(crate) fn peer_address(&self) -> Address {
        Address::parse(&self.config.listen.peer.to_string()).expect("address should be valid")
    }

    /// Returns the address of the health and metrics port.
    pub(crate) fn health_address(&self) -> SocketAddr {
        self.config.listen.health
    }

    /// Returns the `--api-listen` and `--peer-listen` flags for this node's ports.
    pub(crate) fn listen_flags(&self) -> [String; 4] {
        let Listen { api, peer, .. } = self.config.listen;
        ["--api-listen".into(), api.to_string(), "--peer-listen".into(), peer.to_string()]
    }

    /// Returns the process ID.
    pub(crate) fn pid(&self) -> u32 {
        must(self.0.pid()).as_raw_pid().cast_unsigned()
    }

    /// Starts the node, with the passphrase from the cluster spec if there is one. Returns when the node accepts
    /// connections or has exited.
    pub(crate) fn start(&mut self, flags: &[&str]) {
        must(self.0.start_with(flags).and_then(|()| self.0.wait_for_startup()));
    }

    /// Starts the node without supplying the passphrase. With the passphrase seal, it stays sealed unless `flags`
    /// supplies one.
    pub(crate) fn start_without_passphrase(&mut self, flags: &[&str]) {
        let passphrase = self.config.passphrase.take();
        self.start(flags);
        self.config.passphrase = passphrase;
    }

    /// Starts the node with a join token.
    pub(crate) fn join(&mut self, token: &str) {
        self.join_with_flags(token, &[]);
    }

    /// Starts the node with a join token and additional flags.
    pub(crate) fn join_with_flags(&mut self, token: &str, flags: &[&str]) {
        must(self.0.join(token, flags).and_then(|()| self.0.wait_for_startup()));
    }

    /// Kills the node with SIGKILL.
    pub(crate) fn kill(&mut self) {
        must(self.0.kill());
    }

    /// Stops the node with SIGTERM, and asserts that it exits successfully.
    pub(crate) fn stop(&mut self) {
        must(self.0.stop());
    }

    /// Pauses the node with SIGSTOP. It must not be paused already.
    pub(crate) fn pause(&self) {
        must(self.0.pause());
    }

    /// Resumes the node with SIGCONT.
    pub(crate) fn resume(&self) {
        must(self.0.resume());
    }

    /// Waits for the node to exit with a failure, and returns the last `error:` line in its log.
    pub(crate) fn expect_startup_error(&mut self) -> String {
        assert!(!must(self.wait_for_exit()).success(), "node should fail to start");
        let error_line = self.last_error_line();
        assert!(error_line.starts_with("error: "), "{error_line}");
        error_line
    }
}

impl Deref for Node {
    type Target = launcher::Node;

    fn deref(&self) -> &launcher::Node {
        &self.0
    }
}

impl DerefMut for Node {
    fn deref_mut(&mut self) -> &mut launcher::Node {
        &mut self.0
    }
}

/// Returns the path of the binary under test. `CHANCERY_BIN` selects another build, for example one from before a fix.
fn program() -> PathBuf {
    std::env::var_os("CHANCERY_BIN").map_or_else(|| env!("CARGO_BIN_EXE_chancery-under-test").into(), PathBuf::from)
}

/// Writes a configuration file with the longest timeouts that the test allows, and returns its path.
fn write_timeouts(path: PathBuf, spec: ClusterSpec) -> PathBuf {
    let election_timeout = if spec.stable_leader { "election_timeout = '10s'\n" } else { "" };
    write_private_file(path, &format!("[raft]\ndisk_timeout = '2m'\n{election_timeout}"))
}

fn ulimit_prefix(limit: &str) -> [OsString; 3] {
    ["sh", "-c", &format!("ulimit {limit} && exec \"$0\" \"$@\"")].map(OsString::from)
}
