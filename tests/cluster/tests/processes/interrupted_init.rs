//! Sends signals to `init` while it waits for the response that has the only copy of the seal shares.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::process::{Child, ExitStatus, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;

use crate::backup_restore::path_str;
use crate::support::{ClusterSpec, Node, command, wait_until};

/// A node writes this file while it handles `Init`, before it responds.
const SEAL_FILE: &str = "seal.json";

/// An `init` process whose request has reached the node. A proxy holds the response until `released` is true.
struct PendingInit {
    process: Child,
    released: watch::Sender<bool>,
    _node: Node,
    dir: tempfile::TempDir,
}

impl PendingInit {
    async fn start() -> Self {
        let dir = tempfile::tempdir().expect("should create a temporary directory");
        let mut node = Node::new(dir.path(), 1, ClusterSpec::with_nodes(1)).without_seal_flag();
        node.start(&["--seal", "shamir"]);
        let socket = dir.path().join("proxy.sock");
        let (released, receiver) = watch::channel(false);
        tokio::spawn(run_proxy(UnixListener::bind(&socket).expect("binds"), node.dir().to_owned(), receiver));
        let shares = dir.path().join("shares");
        let output = File::create(dir.path().join("output")).expect("creates");
        let process = command()
            .args(["init", "--socket", path_str(&socket), "--trust-domain", "example.org"])
            .arg("--dangerous-unencrypted-key")
            .args(["--seal-shares-dir", path_str(&shares), "--seal-shares", "3", "--seal-threshold", "2"])
            .env("CHANCERY_CREDENTIALS", dir.path().join("root"))
            .stdin(Stdio::null())
            .stdout(output.try_clone().expect("clones"))
            .stderr(output)
            .spawn()
            .expect("starts");
        let seal_file = node.dir().join(SEAL_FILE);
        let mut init = Self { process, released, _node: node, dir };
        init.wait_while_running("the node to begin `Init`", |_| seal_file.exists()).await;
        init
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).expect("signals");
    }

    /// Sends a first SIGINT or SIGTERM, and waits until the process has handled it.
    async fn interrupt(&mut self, signal: Signal) {
        self.signal(signal);
        self.wait_while_running("`init` to report the signal", |output| output.contains("interrupt again")).await;
    }

    /// Waits until `condition` is true for the output so far. Panics if the process exits first.
    async fn wait_while_running(&mut self, description: &str, condition: impl Fn(&str) -> bool) {
        wait_until(description, async || {
            let status = self.process.try_wait().expect("polls");
            let output = self.output();
            assert_eq!(status, None, "{output}");
            condition(&output)
        })
        .await;
    }

    async fn wait_for_exit(&mut self) -> ExitStatus {
        wait_until("`init` to exit", async || self.process.try_wait().expect("polls").is_some()).await;
        self.process.wait().expect("has exited")
    }

    /// Returns what the process has written to stdout and stderr.
    fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.dir.path().join("output")).expect("reads")).into_owned()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn interrupted_init_saves_the_shares() {
    for signal in [Signal::INT, Signal::TERM, Signal::HUP] {
        let mut init = PendingInit::start().await;
        if signal == Signal::HUP {
            // `init` does not report a hangup, because its terminal is gone.
            init.signal(signal);
        } else {
            init.interrupt(signal).await;
        }
        init.released.send_replace(true);
        let status = init.wait_for_exit().await;
        let output = init.output();
        assert!(status.success() && output.contains("cluster key hash"), "{signal:?}: {status}: {output}");
        assert_eq!(fs::read_dir(init.dir.path().join("shares")).expect("lists").count(), 3, "{signal:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn second_signal_ends_init_without_a_response() {
    let mut init = PendingInit::start().await;
    init.interrupt(Signal::INT).await;
    init.signal(Signal::INT);
    let status = init.wait_for_exit().await;
    let output = init.output();
    assert!(!status.success() && output.contains("interrupted"), "{status}: {output}");
}

async fn run_proxy(listener: UnixListener, node_dir: PathBuf, released: watch::Receiver<bool>) {
    while let Ok((client, _)) = listener.accept().await {
        tokio::spawn(forward(client, node_dir.clone(), released.clone()));
    }
}

/// Forwards a connection to the node's admin socket. Once the node has begun `Init`, its bytes wait for `released`.
async fn forward(client: UnixStream, node_dir: PathBuf, mut released: watch::Receiver<bool>) -> io::Result<()> {
    let (mut from_client, mut to_client) = client.into_split();
    let (mut from_node, mut to_node) = UnixStream::connect(node_dir.join("admin.sock")).await?.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_node).await });
    let mut buffer = [0_u8; 4096];
    loop {
        let length = from_node.read(&mut buffer).await?;
        if length == 0 {
            return Ok(());
        }
        if node_dir.join(SEAL_FILE).exists() {
            released.wait_for(|is_released| *is_released).await.map(drop).map_err(io::Error::other)?;
        }
        to_client.write_all(&buffer[..length]).await?;
    }
}
