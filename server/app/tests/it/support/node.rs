//! One node of an in-process test cluster: its data directory, ports and runtime.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use std::path::PathBuf;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, LazyLock, Once, OnceLock};
use std::time::Duration;

use server::Config;
use server::config::{ArchiveSettings, AuditConfig, BackupSettings, SealKind, Settings, SinkSettings, WebSettings};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tracing_subscriber::EnvFilter;
use types::LimitValues;

pub(super) struct Node {
    pub(super) dir: PathBuf,
    pub(super) ports: Vec<u16>,
    pub(super) seal: SealKind,
    pub(super) backup: BackupSettings,
    pub(super) site: Option<String>,
    pub(super) web: Option<WebSettings>,
    pub(super) archive: Option<ArchiveSettings>,
    pub(super) sinks: Vec<SinkSettings>,
    pub(super) signals: server::config::SignalSettings,
    pub(super) compliance: server::config::ComplianceSettings,
    pub(super) acme: server::config::AcmeSettings,
    pub(super) limits: LimitValues,
    pub(super) configure_audit: fn(&mut AuditConfig),
    pub(super) election_timeout: Option<Duration>,
    pub(super) fence_timeout: Option<Duration>,
    pub(super) acknowledgment_timeout: Option<Duration>,
    /// Whether the node joins as a learner.
    pub(super) learner: bool,
    pub(super) versions: state::SupportedVersions,
    /// IP address of the node's peer port.
    pub(super) peer_ip: [u8; 4],
    pub(super) running: Option<(CancellationToken, JoinHandle<Result<(), server::RunError>>)>,
    /// Acts as SIGTERM. The drain period does not end during a test.
    pub(super) drain: CancellationToken,
    /// Result of the most recent run, set when the node exits.
    pub(super) exit_result: Arc<OnceLock<String>>,
    /// Dedicated runtime, so that killing the node drops every task that it spawned.
    pub(super) runtime: Option<Runtime>,
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Node {
    pub(super) fn new(dir: PathBuf, seal: SealKind) -> Self {
        let ports = (0..7).map(|_| unused_port()).collect();
        let backup = BackupSettings::default();
        let peer_ip = [127, 0, 0, 1];
        Self {
            dir,
            ports,
            seal,
            backup,
            site: None,
            web: None,
            archive: None,
            sinks: Vec::new(),
            signals: Default::default(),
            compliance: Default::default(),
            acme: Default::default(),
            limits: LimitValues::new(),
            configure_audit: |_| {},
            election_timeout: None,
            fence_timeout: None,
            acknowledgment_timeout: None,
            learner: false,
            versions: state::SupportedVersions::CURRENT,
            peer_ip,
            running: None,
            drain: CancellationToken::new(),
            exit_result: Arc::default(),
            runtime: None,
        }
    }

    pub(super) fn addresses(&self) -> [std::net::SocketAddr; 3] {
        let local = |port: u16| ([127, 0, 0, 1], port).into();
        [local(self.ports[0]), (self.peer_ip, self.ports[1]).into(), local(self.ports[2])]
    }

    pub(super) fn kill(&mut self) {
        self.running = None;
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }

    pub(super) fn config(&self) -> Config {
        let mut settings = Settings { data_dir: Some(self.dir.clone()), ..Settings::default() };
        let listen = |port: u16| Some(([127, 0, 0, 1], port).into());
        settings.api.listen = listen(self.ports[0]);
        settings.peer.listen = Some((self.peer_ip, self.ports[1]).into());
        settings.health.listen = listen(self.ports[2]);
        settings.vault.listen = listen(self.ports[4]);
        settings.aws.listen = listen(self.ports[5]);
        settings.kmip.listen = listen(self.ports[6]);
        settings.seal.kind = Some(self.seal);
        settings.audit.reserve_bytes = Some(1024 * 1024);
        settings.audit.archive = self.archive.clone();
        settings.audit.sinks = self.sinks.clone();
        settings.signals = self.signals.clone();
        settings.compliance = self.compliance.clone();
        settings.acme = self.acme.clone();
        settings.backup = self.backup.clone();
        settings.site = self.site.clone();
        if let Some(web) = &self.web {
            settings.web = WebSettings { listen: listen(self.ports[3]), ..web.clone() };
        }
        let mut resolved = Config::resolve(settings).expect("complete");
        resolved.drain_period = 2 * super::WAIT_TIMEOUT;
        // A slow sync on a busy machine must not count as a hung disk, which refuses calls and moves the leader.
        resolved.raft.disk_timeout = super::WAIT_TIMEOUT;
        if let Some(timeout) = self.election_timeout {
            resolved.raft.election_timeout = timeout;
        }
        if let Some(timeout) = self.fence_timeout {
            resolved.fence_timeout = timeout;
        }
        if let Some(timeout) = self.acknowledgment_timeout {
            resolved.acknowledgment_timeout = timeout;
        }
        resolved.limits.extend(self.limits.clone());
        (self.configure_audit)(&mut resolved.audit);
        Config { join_as_learner: self.learner, versions: self.versions, ..resolved }
    }

    pub(super) fn start(&mut self, token: Option<String>) {
        capture_logs();
        let config = self.config();
        let stop = CancellationToken::new();
        self.kill();
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        let runtime = runtime.expect("build runtime");
        self.drain = CancellationToken::new();
        let running = server::run(config, token, self.drain.clone(), stop.clone());
        self.exit_result = Arc::default();
        let exit_result = Arc::clone(&self.exit_result);
        let task = runtime.spawn(async move {
            let result = running.await;
            exit_result.set(format!("{result:?}")).expect("node should exit only once");
            result
        });
        self.runtime = Some(runtime);
        self.running = Some((stop, task));
    }
}

/// Adds the nodes' warnings and errors to the output of a test that fails. `RUST_LOG` selects other events.
fn capture_logs() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("warn,openraft=off"));
        tracing_subscriber::fmt().with_env_filter(filter).with_ansi(false).with_test_writer().init();
    });
}

/// Returns a free port that no other test in this process is given, so that a node can keep it across restarts. The
/// port is below the ephemeral range (32,768 and up on Linux), so no outgoing connection takes it while the node is
/// down.
fn unused_port() -> u16 {
    static RANDOM_OFFSET: LazyLock<u16> = LazyLock::new(|| u16::from_be_bytes(crypto::entropy::array()));
    static NEXT: AtomicU16 = AtomicU16::new(0);
    loop {
        let next = NEXT.fetch_add(1, Ordering::Relaxed);
        let port = 16_384 + RANDOM_OFFSET.wrapping_add(next) % 16_384;
        if std::net::TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
}
