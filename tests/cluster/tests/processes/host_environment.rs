//! Tests how the node and the agent handle their host environment: resource limits, SIGHUP, mounted secrets, and
//! operating system errors.

use std::fs::{self, File, Permissions};
use std::io::Read as _;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use crypto::sign::P256Signer;
use rustix::process::{Pid, Resource, Rlimit, Signal, geteuid, getrlimit, kill_process, prlimit, setrlimit};
use transport::tls::{Identity, PinSet, PinnedServerVerifier, client_config};
use types::Time;

use crate::backup_restore::path_str;
use crate::support::{
    Cluster, ClusterSpec, Node, WAIT_TIMEOUT, command, command_with_ulimit, create_join_token, must, wait_until,
    write_private_file,
};

/// More connections than a process under `ulimit -n 1024` can hold.
const FLOOD_CONNECTIONS: usize = 1_100;
/// Time limit for a reload triggered by SIGHUP. It is shorter than the one-minute interval at which a node reloads
/// certificates anyway.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a hard limit of 2,048 open files"]
async fn idle_connection_flood_does_not_block_clients() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    assert!(maximum.is_none_or(|maximum| maximum >= 2_048), "the hard limit on open files is below 2048");
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("should raise the soft limit");
    let mut cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    cluster.nodes[0].stop();
    cluster.nodes[0].set_ulimit("-n 1024");
    cluster.nodes[0].start(&["--web-listen", "127.0.0.1:0"]);
    cluster.wait_for_voters(&cluster.client().await).await;
    let node = &cluster.nodes[0];
    let assert_serving = |key: &str| {
        assert_success(&cluster.cli(&cluster.root, &["key", "create", key]));
        assert!(
            !node.log().contains("Too many open files"),
            "node ran out of file descriptors during the flood on {key}"
        );
    };

    for port in ["api", "peer", "web", "health"] {
        let address = listen_address(node, port);
        let connect = |_| TcpStream::connect_timeout(&address, WAIT_TIMEOUT).expect("connects");
        let _flood: Vec<_> = (0..FLOOD_CONNECTIONS).map(connect).collect();
        assert_serving(port);
    }
    let mut idle = TcpStream::connect(listen_address(node, "health")).expect("connects");
    let flood = flood_socket(&node.dir().join("admin.sock"), FLOOD_CONNECTIONS);
    assert_serving("admin");
    drop(flood);

    let token = write_private_file(
        cluster.scratch_dir().join("token"),
        &create_join_token(&cluster.client().await, Some("host")).await,
    );
    let agent = Agent::start(&cluster, command_with_ulimit("-n 1024"), &["--join", path_str(&token)]).await;
    let _flood = flood_socket(&agent.socket, 600);
    assert_success(&agent.health());
    assert!(!agent.log().contains("Too many open files"), "{}", agent.log());

    idle.set_read_timeout(Some(WAIT_TIMEOUT)).expect("should set the read timeout");
    assert_eq!(idle.read(&mut [0]).expect("node should close an idle connection"), 0);
}

#[test]
fn startup_error_names_insufficient_file_limit() {
    let directory = tempfile::tempdir().expect("should create a temporary directory");
    let data = directory.path().join("data");
    let error = startup_error(command_with_ulimit("-n 200"), &data);
    assert!(error.contains("open files is 200") && error.contains("RLIMIT_NOFILE"), "{error}");
    let agent =
        command_with_ulimit("-n 200").args(["agent", "run", "--data-dir", path_str(&data)]).output().expect("runs");
    assert!(stderr(&agent).contains("RLIMIT_NOFILE"), "{}", stderr(&agent));
}

#[test]
#[ignore = "needs setpriv if run as root"]
fn startup_error_names_insufficient_memory_limit() {
    let directory = tempfile::tempdir().expect("should create a temporary directory");
    let mut node = command_with_ulimit("-l 64");
    if geteuid().is_root() {
        let drop_capability = ["--bounding-set=-ipc_lock", "--inh-caps=-ipc_lock"];
        let mut wrapper = Command::new("setpriv");
        wrapper.args(drop_capability).arg(node.get_program()).args(node.get_args());
        node = wrapper;
    }
    let error = startup_error(node, &directory.path().join("data"));
    assert!(error.contains("1024 KiB") && error.contains("RLIMIT_MEMLOCK"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_survives_locked_memory_exhaustion() {
    let mut cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let one_page = Rlimit { current: Some(4_096), maximum: Some(4_096) };
    prlimit(Some(must(launcher::Node::pid(&cluster.nodes[0]))), Resource::Memlock, one_page)
        .expect("should lower the limit");
    // One page holds three of these keys.
    for key in ["a", "b", "c", "d", "e"] {
        let mut output = cluster.cli(&cluster.root, &["key", "create", key, "--algorithm", "rsa-pss-2048-sha-256"]);
        if output.status.success() {
            output = cluster.cli(&cluster.root, &["crypto", "sign", key]);
        }
        // With CAP_IPC_LOCK, the node falls back to `mlock` and succeeds.
        assert!(output.status.success() || stderr(&output).contains("RLIMIT_MEMLOCK"), "{}", stderr(&output));
    }
    cluster.nodes[0].stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sighup_reloads_log_level_and_certificates() {
    let mut cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let scratch = cluster.scratch_dir().to_owned();
    let config = scratch.join("node.toml");
    let certificate = scratch.join("web.crt");
    let key = scratch.join("web.key");
    let files = format!("certificate = {certificate:?}\nkey = {key:?}\n");
    let web = format!("[tls]\n{files}[web]\nlisten = '127.0.0.1:0'\n{files}");
    let configure = |level: &str| fs::write(&config, format!("{web}[log]\nlevel = '{level}'\n")).expect("writes");
    let first = write_certificate(&certificate, &key);
    configure("error");
    cluster.nodes[0].stop();
    cluster.nodes[0].use_configured_log_level();
    cluster.nodes[0].start(&["--config", path_str(&config)]);
    cluster.wait_for_voters(&cluster.client().await).await;
    let node = &cluster.nodes[0];
    let web = listen_address(node, "web");
    let send_sighup = || must(node.signal(Signal::HUP));
    assert!(serves_certificate(web, &first).await);

    let second = write_certificate(&certificate, &key);
    configure("info");
    send_sighup();
    wait_until("the new log level", async || node.log().contains("reloaded the log level")).await;
    let reloaded = wait_until("the new certificate", async || serves_certificate(web, &second).await);
    tokio::time::timeout(RELOAD_TIMEOUT, reloaded)
        .await
        .expect("SIGHUP should reload the certificate before the periodic reload");

    fs::write(&certificate, "damaged").expect("writes");
    configure("lo ud=!");
    send_sighup();
    // The certificate warnings also show that the invalid log filter left the log level at `info`.
    for reason in ["`lo ud=!` is not a log filter", "cannot use `web.certificate`", "cannot use `tls.certificate`"] {
        let logged = wait_until(reason, async || node.log().contains(reason));
        tokio::time::timeout(RELOAD_TIMEOUT, logged).await.expect(reason);
    }
    assert!(serves_certificate(web, &second).await);

    write_certificate_at(&certificate, &key, Time(1_000_000_000_000));
    send_sighup();
    wait_until("the expired certificate to be refused", async || node.log().matches("is valid only").count() >= 2)
        .await;
    assert!(serves_certificate(web, &second).await);

    write_certificate(&certificate, &key);
    fs::set_permissions(&key, Permissions::from_mode(0o644)).expect("chmod");
    send_sighup();
    wait_until("the world-readable key to be refused", async || node.log().contains("web.key`: it has mode 0644"))
        .await;
    assert!(serves_certificate(web, &second).await);

    let token =
        write_private_file(scratch.join("token"), &create_join_token(&cluster.client().await, Some("host")).await);
    fs::write(&config, "[log]\nlevel = 'error'\n").expect("writes");
    let agent = Agent::start(&cluster, command(), &["--join", path_str(&token), "--config", path_str(&config)]).await;
    assert_eq!(agent.log(), "");
    for (content, logged) in [("[log]\nlevel = 'info'\n", "reloaded the log level"), ("[log", "node.toml")] {
        fs::write(&config, content).expect("writes");
        kill_process(Pid::from_child(&agent.child), Signal::HUP).expect("signals");
        wait_until(logged, async || agent.log().contains(logged)).await;
    }
    assert_success(&agent.health());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secrets_mounted_by_kubernetes_are_accepted() {
    const PASSPHRASE: &str = "correct horse battery staple";
    let mut cluster = Cluster::start(ClusterSpec { passphrase: Some(PASSPHRASE), ..ClusterSpec::with_nodes(1) }).await;
    let token = create_join_token(&cluster.client().await, Some("host")).await;
    let volume = cluster.scratch_dir().join("secrets");
    fs::create_dir_all(volume.join("..2026_01_01")).expect("creates");
    symlink("..2026_01_01", volume.join("..data")).expect("links");
    let mount = |name: &str, content: &str, mode| {
        let file = write_private_file(volume.join("..data").join(name), content);
        fs::set_permissions(file, Permissions::from_mode(mode)).expect("chmod");
        symlink(Path::new("..data").join(name), volume.join(name)).expect("links");
        volume.join(name)
    };
    // Only root can create a root-owned file. As an ordinary user, the test still covers the symlinks.
    let mode = if geteuid().is_root() { 0o440 } else { 0o400 };

    cluster.nodes[0].stop();
    cluster.nodes[0]
        .start_without_passphrase(&["--seal-passphrase-file", path_str(&mount("public", PASSPHRASE, 0o444))]);
    let error = cluster.nodes[0].expect_startup_error();
    assert!(error.contains("secrets/public` has mode 0444"), "{error}");

    cluster.nodes[0]
        .start_without_passphrase(&["--seal-passphrase-file", path_str(&mount("passphrase", PASSPHRASE, mode))]);
    cluster.wait_for_voters(&cluster.client().await).await;
    Agent::start(&cluster, command(), &["--join", path_str(&mount("token", &token, mode))]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn os_errors_name_file_or_setting() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let error = startup_error(command(), &cluster.scratch_dir().join("d".repeat(110)));
    assert!(error.contains("dd/admin.sock`") && error.contains("`data_dir`"), "{error}");

    assert_success(&cluster.cli(&cluster.root, &["key", "create", "data"]));
    assert_success(&cluster.cli(&cluster.root, &["key", "create", "signing", "--algorithm", "ed25519"]));
    // `/proc/self/mem` can be opened, but reading from offset 0 fails.
    for arguments in [&["encrypt", "data"][..], &["decrypt"], &["crypto", "sign", "signing"]] {
        let error = stderr(&cluster.cli(&cluster.root, &[arguments, &["--in", "/proc/self/mem"]].concat()));
        assert!(error.contains("`/proc/self/mem`") && error.contains("os error"), "{arguments:?}: {error}");
    }
}

/// An agent process, killed on drop.
struct Agent {
    child: Child,
    socket: PathBuf,
    log: PathBuf,
}

impl Agent {
    /// Starts an agent and waits until it is healthy.
    async fn start(cluster: &Cluster, mut program: Command, flags: &[&str]) -> Self {
        let [data, socket, log] = ["agent", "agent.sock", "agent.log"].map(|name| cluster.scratch_dir().join(name));
        program.args(["agent", "run", "--data-dir", path_str(&data), "--socket", path_str(&socket)]).args(flags);
        let child = program.stderr(File::create(&log).expect("creates")).spawn().expect("starts");
        let mut agent = Self { child, socket, log };
        wait_until("a healthy agent", async || {
            assert!(agent.child.try_wait().expect("waits").is_none(), "the agent exited: {}", agent.log());
            agent.health().status.success()
        })
        .await;
        agent
    }

    fn health(&self) -> Output {
        command().args(["agent", "health", "--socket", path_str(&self.socket)]).output().expect("runs")
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.log).expect("reads")
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Runs a node that must fail to start, and returns its error. If the node does start, it exits because its stdin is
/// closed.
fn startup_error(mut program: Command, data: &Path) -> String {
    program.args(["server", "--seal", "file", "--until-stdin-closes", "--data-dir", path_str(data)]);
    program.args(["--api-listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0", "--health-listen", "127.0.0.1:0"]);
    let output = program.stdin(Stdio::null()).output().expect("runs");
    assert_eq!(output.status.code(), Some(1), "{}", stderr(&output));
    stderr(&output)
}

fn flood_socket(path: &Path, connections: usize) -> Vec<UnixStream> {
    (0..connections).map(|_| UnixStream::connect(path).expect("connects")).collect()
}

fn listen_address(node: &Node, port: &str) -> SocketAddr {
    must(launcher::Node::bound_address(node.dir(), port))
}

/// Writes a new self-signed certificate and its key.
fn write_certificate(certificate: &Path, key: &Path) -> Identity {
    let since_epoch = std::time::UNIX_EPOCH.elapsed().expect("after 1970");
    write_certificate_at(certificate, key, Time(since_epoch.as_secs() * 1_000))
}

/// Writes a certificate that is valid for ten years from `issued`.
fn write_certificate_at(certificate: &Path, key: &Path, issued_at: Time) -> Identity {
    let signer = P256Signer::generate();
    let identity = Identity::self_signed(&signer, "web", issued_at).expect("should create a self-signed certificate");
    fs::write(certificate, ca::certificate_pem(&identity.certified_key().cert[0])).expect("writes");
    let encoded = STANDARD.encode(signer.to_pkcs8().expose());
    write_private_file(key.to_owned(), &format!("-----BEGIN PRIVATE KEY-----\n{encoded}\n-----END PRIVATE KEY-----\n"));
    identity
}

/// Returns whether the TLS server at `address` uses the key of `identity`.
async fn serves_certificate(address: SocketAddr, identity: &Identity) -> bool {
    let mut tls = client_config(identity, PinnedServerVerifier::new(PinSet::new([identity.spki()])))
        .expect("should build a TLS config");
    tls.alpn_protocols.clear();
    let tcp = tokio::net::TcpStream::connect(address).await.expect("connects");
    tokio_rustls::TlsConnector::from(Arc::new(tls)).connect(address.ip().into(), tcp).await.is_ok()
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[track_caller]
fn assert_success(output: &Output) {
    assert!(output.status.success(), "{}", stderr(output));
}
