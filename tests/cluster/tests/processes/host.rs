//! The node and the agent on ordinary hosts: resource limits, SIGHUP, mounted secrets, and operating-system errors.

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
use chancery_client::tls::{Identity, PinSet, PinnedServers, client_config};
use crypto::sign::P256Signer;
use rustix::process::{Pid, Resource, Rlimit, Signal, geteuid, getrlimit, kill_process, prlimit, setrlimit};
use types::Time;

use crate::backup::text;
use crate::support::{Cluster, Node, PATIENCE, Plan, command, command_with_ulimit, join_token, private, until};

/// More connections than a process under `ulimit -n 1024` can hold.
const FLOOD: usize = 1_100;
/// A node also reloads certificates every minute without a signal.
const BEFORE_PERIODIC_RELOAD: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_do_not_exhaust_open_files_or_lock_out_clients() {
    let maximum = getrlimit(Resource::Nofile).maximum;
    if maximum.is_some_and(|maximum| maximum < 2_048) {
        return skip("the hard limit on open files is below 2048");
    }
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).expect("raises the soft limit");
    let mut cluster = Cluster::form(Plan::of(1)).await;
    cluster.nodes[0].stop();
    cluster.nodes[0].set_ulimit("-n 1024");
    cluster.nodes[0].start(&["--web-listen", "127.0.0.1:0"]);
    cluster.all_vote(&cluster.client().await).await;
    let node = &cluster.nodes[0];
    let assert_serving = |key: &str| {
        assert_success(&cluster.cli(&cluster.root, &["key", "create", key]));
        assert!(!node.log().contains("Too many open files"), "during the flood on {key}");
    };

    for port in ["api", "peer", "web", "health"] {
        let address = address_of(node, port);
        let connect = |_| TcpStream::connect_timeout(&address, PATIENCE).expect("connects");
        let _flood: Vec<_> = (0..FLOOD).map(connect).collect();
        assert_serving(port);
    }
    let mut idle = TcpStream::connect(address_of(node, "health")).expect("connects");
    let flood = flood_socket(&node.dir().join("admin.sock"), FLOOD);
    assert_serving("admin");
    drop(flood);

    let token = private(cluster.scratch().join("token"), &join_token(&cluster.client().await, Some("host")).await);
    let agent = Agent::start(&cluster, command_with_ulimit("-n 1024"), &["--join-token-file", text(&token)]).await;
    let _flood = flood_socket(&agent.socket, 600);
    assert_success(&agent.health());
    assert!(!agent.log().contains("Too many open files"), "{}", agent.log());

    idle.set_read_timeout(Some(PATIENCE)).expect("sets the timeout");
    assert_eq!(idle.read(&mut [0]).expect("the node closes an idle connection"), 0);
}

#[test]
fn startup_names_the_resource_limit_that_is_too_low() {
    let directory = tempfile::tempdir().expect("a directory");
    let data = directory.path().join("data");
    let error = startup_error(command_with_ulimit("-n 200"), &data);
    assert!(error.contains("open files is 200") && error.contains("RLIMIT_NOFILE"), "{error}");
    let agent = command_with_ulimit("-n 200").args(["agent", "--data-dir", text(&data)]).output().expect("runs");
    assert!(stderr(&agent).contains("RLIMIT_NOFILE"), "{}", stderr(&agent));

    let mut node = command_with_ulimit("-l 64");
    if geteuid().is_root() {
        let drop_capability = ["--bounding-set=-ipc_lock", "--inh-caps=-ipc_lock"];
        if !Command::new("setpriv").args(drop_capability).arg("true").status().is_ok_and(|status| status.success()) {
            return skip("root needs `setpriv` to drop CAP_IPC_LOCK");
        }
        let mut wrapper = Command::new("setpriv");
        wrapper.args(drop_capability).arg(node.get_program()).args(node.get_args());
        node = wrapper;
    }
    let error = startup_error(node, &data);
    assert!(error.contains("1024 KiB") && error.contains("RLIMIT_MEMLOCK"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_out_of_locked_memory_does_not_crash_the_node() {
    let mut cluster = Cluster::form(Plan::of(1)).await;
    let one_page = Rlimit { current: Some(4_096), maximum: Some(4_096) };
    prlimit(Some(pid_of(&cluster.nodes[0])), Resource::Memlock, one_page).expect("lowers the limit");
    // A page holds three of these keys.
    for key in ["a", "b", "c", "d", "e"] {
        let mut output = cluster.cli(&cluster.root, &["key", "create", key, "--algorithm", "rsa-pss-2048-sha-256"]);
        if output.status.success() {
            output = cluster.cli(&cluster.root, &["sign", key]);
        }
        // With CAP_IPC_LOCK, the node falls back to `mlock` and succeeds.
        assert!(output.status.success() || stderr(&output).contains("RLIMIT_MEMLOCK"), "{}", stderr(&output));
    }
    cluster.nodes[0].stop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sighup_reloads_the_log_level_and_certificates() {
    let mut cluster = Cluster::form(Plan::of(1)).await;
    let scratch = cluster.scratch().to_owned();
    let (config, certificate, key) = (scratch.join("node.toml"), scratch.join("web.crt"), scratch.join("web.key"));
    let files = format!("certificate = {certificate:?}\nkey = {key:?}\n");
    let web = format!("[tls]\n{files}[web]\nlisten = '127.0.0.1:0'\n{files}");
    let configure = |level: &str| fs::write(&config, format!("{web}[log]\nlevel = '{level}'\n")).expect("writes");
    let first = write_certificate(&certificate, &key);
    configure("error");
    cluster.nodes[0].stop();
    cluster.nodes[0].use_configured_log_level();
    cluster.nodes[0].start(&["--config", text(&config)]);
    cluster.all_vote(&cluster.client().await).await;
    let node = &cluster.nodes[0];
    let (web, hang_up) = (address_of(node, "web"), || kill_process(pid_of(node), Signal::HUP).expect("signals"));
    assert!(presents(web, &first).await);

    let second = write_certificate(&certificate, &key);
    configure("info");
    hang_up();
    until("the new log level", async || node.log().contains("reloaded the log level")).await;
    let reloaded = until("the new certificate", async || presents(web, &second).await);
    tokio::time::timeout(BEFORE_PERIODIC_RELOAD, reloaded).await.expect("before the periodic reload");

    fs::write(&certificate, "damaged").expect("writes");
    configure("lo ud=!");
    hang_up();
    // The certificate warnings appear only if the level is still `info`.
    for reason in ["`lo ud=!` is not a log filter", "cannot use `web.certificate`", "cannot use `tls.certificate`"] {
        let logged = until(reason, async || node.log().contains(reason));
        tokio::time::timeout(BEFORE_PERIODIC_RELOAD, logged).await.expect(reason);
    }
    assert!(presents(web, &second).await);

    write_certificate_at(&certificate, &key, Time(1_000_000_000_000));
    hang_up();
    until("the expired certificate to be refused", async || node.log().matches("is valid only").count() >= 2).await;
    assert!(presents(web, &second).await);

    write_certificate(&certificate, &key);
    fs::set_permissions(&key, Permissions::from_mode(0o644)).expect("chmod");
    hang_up();
    until("the world-readable key to be refused", async || node.log().contains("web.key`: it has mode 0644")).await;
    assert!(presents(web, &second).await);

    let token = private(scratch.join("token"), &join_token(&cluster.client().await, Some("host")).await);
    fs::write(&config, "[log]\nlevel = 'error'\n").expect("writes");
    let agent =
        Agent::start(&cluster, command(), &["--join-token-file", text(&token), "--config", text(&config)]).await;
    assert_eq!(agent.log(), "");
    for (content, logged) in [("[log]\nlevel = 'info'\n", "reloaded the log level"), ("[log", "node.toml")] {
        fs::write(&config, content).expect("writes");
        kill_process(Pid::from_child(&agent.child), Signal::HUP).expect("signals");
        until(logged, async || agent.log().contains(logged)).await;
    }
    assert_success(&agent.health());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secrets_mounted_by_kubernetes_are_accepted() {
    const PASSPHRASE: &str = "correct horse battery staple";
    let mut cluster = Cluster::form(Plan { passphrase: Some(PASSPHRASE), ..Plan::of(1) }).await;
    let token = join_token(&cluster.client().await, Some("host")).await;
    let volume = cluster.scratch().join("secrets");
    fs::create_dir_all(volume.join("..2026_01_01")).expect("creates");
    symlink("..2026_01_01", volume.join("..data")).expect("links");
    let mount = |name: &str, content: &str, mode| {
        let file = private(volume.join("..data").join(name), content);
        fs::set_permissions(file, Permissions::from_mode(mode)).expect("chmod");
        symlink(Path::new("..data").join(name), volume.join(name)).expect("links");
        volume.join(name)
    };
    // Only root can create a file that root owns. An ordinary user still tests the links.
    let mode = if geteuid().is_root() { 0o440 } else { 0o400 };

    cluster.nodes[0].stop();
    cluster.nodes[0].start_sealed(&["--seal-passphrase-file", text(&mount("public", PASSPHRASE, 0o444))]);
    let error = cluster.nodes[0].refuses_to_start();
    assert!(error.contains("secrets/public` has mode 0444"), "{error}");

    cluster.nodes[0].start_sealed(&["--seal-passphrase-file", text(&mount("passphrase", PASSPHRASE, mode))]);
    cluster.all_vote(&cluster.client().await).await;
    Agent::start(&cluster, command(), &["--join-token-file", text(&mount("token", &token, mode))]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operating_system_errors_name_the_file_or_setting() {
    let cluster = Cluster::form(Plan::of(1)).await;
    let error = startup_error(command(), &cluster.scratch().join("d".repeat(110)));
    assert!(error.contains("dd/admin.sock`") && error.contains("`data_dir`"), "{error}");

    assert_success(&cluster.cli(&cluster.root, &["key", "create", "data"]));
    assert_success(&cluster.cli(&cluster.root, &["key", "create", "signing", "--algorithm", "ed25519"]));
    // This file opens, but reading its start fails.
    for arguments in [&["encrypt", "data"][..], &["decrypt"], &["sign", "signing"]] {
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
        let [data, socket, log] = ["agent", "agent.sock", "agent.log"].map(|name| cluster.scratch().join(name));
        program.args(["agent", "--data-dir", text(&data), "--socket", text(&socket)]).args(flags);
        let child = program.stderr(File::create(&log).expect("creates")).spawn().expect("starts");
        let mut agent = Self { child, socket, log };
        until("a healthy agent", async || {
            assert!(agent.child.try_wait().expect("waits").is_none(), "the agent exited: {}", agent.log());
            agent.health().status.success()
        })
        .await;
        agent
    }

    fn health(&self) -> Output {
        command().args(["agent", "health", "--socket", text(&self.socket)]).output().expect("runs")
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

/// Runs a node that must not start, and returns its error. One that does start stops because its stdin is closed.
fn startup_error(mut program: Command, data: &Path) -> String {
    program.args(["server", "--seal", "file", "--until-stdin-closes", "--data-dir", text(data)]);
    program.args(["--api-listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0", "--health-listen", "127.0.0.1:0"]);
    let output = program.stdin(Stdio::null()).output().expect("runs");
    assert_eq!(output.status.code(), Some(1), "{}", stderr(&output));
    stderr(&output)
}

fn flood_socket(path: &Path, connections: usize) -> Vec<UnixStream> {
    (0..connections).map(|_| UnixStream::connect(path).expect("connects")).collect()
}

fn address_of(node: &Node, port: &str) -> SocketAddr {
    let addresses = fs::read(node.dir().join("addresses.json")).expect("reads");
    let addresses: serde_json::Value = serde_json::from_slice(&addresses).expect("JSON");
    addresses[port].as_str().expect("the port is bound").parse().expect("an address")
}

fn pid_of(node: &Node) -> Pid {
    Pid::from_raw(node.pid().cast_signed()).expect("a process id")
}

/// Writes a new self-signed certificate and its key.
fn write_certificate(certificate: &Path, key: &Path) -> Identity {
    let since_epoch = std::time::UNIX_EPOCH.elapsed().expect("after 1970");
    write_certificate_at(certificate, key, Time(since_epoch.as_secs() * 1_000))
}

/// Writes a certificate that is valid for ten years from `issued`.
fn write_certificate_at(certificate: &Path, key: &Path, issued: Time) -> Identity {
    let signer = P256Signer::generate();
    let identity = Identity::self_signed(&signer, "web", issued).expect("an identity");
    fs::write(certificate, ca::certificate_pem(&identity.certified().cert[0])).expect("writes");
    let encoded = STANDARD.encode(signer.to_pkcs8().expose());
    private(key.to_owned(), &format!("-----BEGIN PRIVATE KEY-----\n{encoded}\n-----END PRIVATE KEY-----\n"));
    identity
}

/// Whether the TLS server at `address` uses the key of `identity`.
async fn presents(address: SocketAddr, identity: &Identity) -> bool {
    let mut tls = client_config(identity, PinnedServers::new(PinSet::new([identity.spki()]))).expect("a configuration");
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

/// Writes to stderr directly, because the test harness hides what a passing test prints.
fn skip(reason: &str) {
    std::io::Write::write_all(&mut std::io::stderr(), format!("\nSKIPPED: {reason}\n").as_bytes()).expect("writes");
}
