//! Tests the agent as a process: client quirks, old kernels, replaced executables, and copied attestation evidence.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use crypto::sign::P256Signer;
use serde_json::{Value, json};

use crate::backup_restore::path_str;
use crate::support::{
    Cluster, ClusterSpec, WAIT_TIMEOUT, command, create_join_token, now, run_ok, wait_until, write_private_file,
};

const ISSUER: &str = "https://issuer.example.org";
/// Makes `getsockopt(SO_PEERPIDFD)` fail as it does before Linux 6.5.
const OLD_KERNEL_SHIM: &str = "
#include <errno.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>
int getsockopt(int fd, int level, int name, void *value, socklen_t *length) {
    if (level == SOL_SOCKET && name == 77) { errno = ENOPROTOOPT; return -1; }
    return syscall(SYS_getsockopt, fd, level, name, value, length);
}
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_accepts_any_http2_authority() {
    let (cluster, mut launch_command) = cluster_with_agent_command().await;
    let _agent = start_agent(&cluster, "agent", &mut launch_command).await;
    let huffman_path = b"\x91\x62\xcb\x6a\x60\x93\x8e\xa2\x16\xcf\x4c\x0e\x62\xd4\x95\xd0\x72\x75";
    for authority in [&huffman_path[..], b"\x0b/run/a.sock", b"\x0crun%2Fa.sock", b"\x05a:b:c", b"\x00"] {
        let mut socket = UnixStream::connect(socket(&cluster, "agent")).expect("connects");
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).expect("sets");
        socket.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").expect("writes");
        // The second request refers to the HPACK table entries that the first one added.
        let first = [b"\x83\x86\x41", authority, b"\x44\x1c/grpc.health.v1.Health/Check"].concat();
        for (stream, block) in [(1, &first[..]), (3, b"\x83\x86\xbf\xbe")] {
            let header = [0, 0, u8::try_from(block.len()).expect("short"), 1, 5, 0, 0, 0, stream];
            socket.write_all(&[&header[..], block].concat()).expect("writes");
            assert_eq!(first_frame_type(&mut socket, stream), 1, "expected HEADERS for {authority:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_attests_callers_without_so_peerpidfd() {
    let (cluster, mut launch_command) = cluster_with_agent_command().await;
    let source = write_private_file(cluster.scratch_dir().join("old.c"), OLD_KERNEL_SHIM);
    let library = cluster.scratch_dir().join("old.so");
    let build_status = Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(source).status();
    assert!(build_status.expect("C compiler should run").success());
    create_entry(&cluster, "app", &own_uid_selector());
    let agent = start_agent(&cluster, "agent", launch_command.env("LD_PRELOAD", library)).await;
    wait_until("an SVID", async || can_fetch_svid(&cluster, "agent")).await;
    assert!(agent.log().contains("identifying callers by pid and start time"), "{}", agent.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn path_selector_survives_executable_replacement() {
    let (cluster, mut launch_command) = cluster_with_agent_command().await;
    let directory = cluster.scratch_dir().canonicalize().expect("exists");
    let path = directory.join("svc");
    let new = directory.join("new");
    // Copy the file in a child process. If this process opened it for writing, another test's fork could inherit the
    // descriptor and cause ETXTBSY.
    assert!(Command::new("cp").arg(command().get_program()).arg(&path).status().expect("runs").success());
    let selector = format!("unix:path:{}", path_str(&path));
    create_entry(&cluster, "first", &selector);
    let agent = start_agent(&cluster, "agent", &mut launch_command).await;
    let mut watch = Command::new(&path);
    watch.args(["agent", "svid", "watch", "--socket", &socket_uri(&cluster, "agent")]);
    let workload = Process::spawn(&mut watch, directory.join("svc.log"));
    workload.wait_for_log("/ns/default/first").await;

    fs::write(&new, "the next version").expect("writes");
    fs::rename(&new, &path).expect("replaces");
    create_entry(&cluster, "second", &selector);
    run_ok(&cluster, &["entry", "delete", "first"]);
    workload.wait_for_log("/ns/default/second").await;

    // Restart the agent, so that it has never seen the workload's executable from before the replacement.
    drop(agent);
    create_entry(&cluster, "third", &selector);
    run_ok(&cluster, &["entry", "delete", "second"]);
    let agent = start_agent(&cluster, "agent", &mut launch_command).await;
    workload.wait_for_log("/ns/default/third").await;

    assert!(!can_fetch_svid(&cluster, "agent"), "another executable must not match");
    agent.wait_for_log(&format!("the closest entry, namespaces/default/entries/third, requires [{selector}]")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agent_logs_why_no_entry_matches() {
    let (cluster, mut launch_command) = cluster_with_agent_command().await;
    create_entry(&cluster, "pod", "k8s:ns:pay");
    let agent = start_agent(&cluster, "agent", &mut launch_command).await;
    assert!(!can_fetch_svid(&cluster, "agent"));
    let log = agent.log();
    let lines: Vec<_> = log.lines().filter(|line| line.contains("no entry matches the caller")).collect();
    assert_eq!(lines.len(), 1, "{log}");
    for expected in [own_uid_selector().as_str(), "requires [k8s:ns:pay]", "started without --kubelet"] {
        assert!(lines[0].contains(expected), "{expected} is not in {log}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copied_evidence_does_not_displace_connected_agent() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(3)).await;
    let evidence = write_evidence(&cluster, &set_attestor(&cluster));
    let leader = cluster.leader(&cluster.client().await).await;
    // Connect to a follower, so that the leader has to ask another node whether the agent is connected.
    let original = start_agent(
        &cluster,
        "original",
        &mut attesting_agent_command(&cluster, "original", &evidence, (leader + 1) % 3),
    )
    .await;
    let copy = Process::spawn(
        &mut attesting_agent_command(&cluster, "copy", &evidence, leader),
        cluster.scratch_dir().join("copy.log"),
    );
    copy.wait_for_log("agent `host-1` is connected with another key").await;
    assert!(cluster.nodes.iter().any(|node| node.log().contains("refused to replace a connected agent")));
    create_entry(&cluster, "app", &own_uid_selector());
    wait_until("an SVID", async || can_fetch_svid(&cluster, "original")).await;
    assert!(!original.log().contains("enrolled again"), "{}", original.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn displaced_agent_reattests_with_new_key() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let issuer_key = set_attestor(&cluster);
    let key = || fs::read(cluster.scratch_dir().join("original/operator.key")).expect("reads");
    // Evict the agent to skip the one-minute minimum interval between key changes.
    for name in ["original", "copy"] {
        let evidence = write_evidence(&cluster, &issuer_key);
        drop(start_agent(&cluster, name, &mut attesting_agent_command(&cluster, name, &evidence, 0)).await);
        run_ok(&cluster, &["agent", "evict", "host-1"]);
    }
    let displaced_key = key();
    let evidence = write_evidence(&cluster, &issuer_key);
    create_entry(&cluster, "app", &own_uid_selector());
    let agent =
        start_agent(&cluster, "original", &mut attesting_agent_command(&cluster, "original", &evidence, 0)).await;
    wait_until("an SVID", async || can_fetch_svid(&cluster, "original")).await;
    assert!(key() != displaced_key && agent.log().contains("joining with a new key"), "{}", agent.log());
    let is_recorded = || run_ok(&cluster, &["audit", "search", "-o", "json"]).contains("old_spki_sha256");
    wait_until("the replacement to be in the audit log", async || is_recorded()).await;
}

/// A child process with its output in a file. It is killed when dropped.
struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    fn spawn(command: &mut Command, log: PathBuf) -> Self {
        let file = File::create(&log).expect("creates");
        command.stdin(Stdio::null()).stdout(file.try_clone().expect("duplicates")).stderr(file);
        Self { child: command.spawn().expect("starts"), log }
    }

    fn log(&self) -> String {
        fs::read_to_string(&self.log).expect("reads")
    }

    async fn wait_for_log(&self, expected: &str) {
        wait_until(expected, async || self.log().contains(expected)).await;
    }
}

impl Drop for Process {
    #[expect(clippy::print_stderr, reason = "shows the log of a failed test")]
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("--- {}:\n{}", self.log.display(), fs::read_to_string(&self.log).unwrap_or_default());
        }
    }
}

/// Returns a single-node cluster and the command that starts an agent named `agent` with a join token.
async fn cluster_with_agent_command() -> (Cluster, Command) {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let token = write_private_file(
        cluster.scratch_dir().join("token"),
        &create_join_token(&cluster.client().await, Some("agent")).await,
    );
    let mut launch_command = agent_command(&cluster, "agent");
    launch_command.arg("--join").arg(token);
    (cluster, launch_command)
}

fn agent_command(cluster: &Cluster, name: &str) -> Command {
    let mut launch_command = command();
    launch_command.args([
        "agent",
        "run",
        "--data-dir",
        path_str(&cluster.scratch_dir().join(name)),
        "--socket",
        path_str(&socket(cluster, name)),
    ]);
    launch_command
}

/// Returns the command that starts an agent that attests with `evidence` and connects to `node`.
fn attesting_agent_command(cluster: &Cluster, name: &str, evidence: &Path, node: usize) -> Command {
    let mut launch_command = agent_command(cluster, name);
    launch_command.args(["--attestor", "hosts", "--evidence-token", path_str(evidence)]);
    launch_command.args(["--cluster", &cluster.id.to_string(), "--cluster-key", &cluster.key_hash.to_string()]);
    launch_command.args(["--addr", &cluster.nodes[node].api_address().to_string()]);
    launch_command
}

/// Starts an agent and waits until it is healthy.
async fn start_agent(cluster: &Cluster, name: &str, launch_command: &mut Command) -> Process {
    let agent = Process::spawn(launch_command, cluster.scratch_dir().join(format!("{name}.log")));
    let mut health = command();
    health
        .args(["agent", "health"])
        .env("SPIFFE_ENDPOINT_SOCKET", format!("unix://{}", socket(cluster, name).display()));
    wait_until("a healthy agent", async || health.output().expect("runs").status.success()).await;
    agent
}

/// Configures an OIDC attestor and returns its issuer's key.
fn set_attestor(cluster: &Cluster) -> P256Signer {
    let key = P256Signer::generate();
    let point = key.public_point();
    let [x, y] = [&point[1..33], &point[33..]].map(|half| URL_SAFE_NO_PAD.encode(half));
    let jwks = json!({"keys": [{"kty": "EC", "use": "sig", "crv": "P-256", "kid": "k1", "x": x, "y": y}]});
    let jwks = write_private_file(cluster.scratch_dir().join("jwks.json"), &jwks.to_string());
    let set = ["agent", "attestor", "set", "hosts", "--issuer", ISSUER, "--audience", "chancery"];
    run_ok(
        cluster,
        &[&set[..], &["--jwks", path_str(&jwks), "--condition", "sub={host}", "--agent", "{host}"]].concat(),
    );
    key
}

/// Returns a file with a token for the agent `host-1`, which is newer than all earlier tokens and evictions.
fn write_evidence(cluster: &Cluster, key: &P256Signer) -> PathBuf {
    let issued = std::time::Duration::from_millis(now().0).as_secs_f64() + 1.0;
    let claims = json!({"iss": ISSUER, "aud": ["chancery"], "iat": issued, "exp": issued + 600.0, "sub": "host-1"});
    let encode = |part: &Value| URL_SAFE_NO_PAD.encode(part.to_string());
    let signing_input = format!("{}.{}", encode(&json!({"alg": "ES256", "kid": "k1"})), encode(&claims));
    let signature = URL_SAFE_NO_PAD.encode(crypto::jws::sign_es256(key, signing_input.as_bytes()));
    write_private_file(cluster.scratch_dir().join("evidence"), &format!("{signing_input}.{signature}"))
}

fn create_entry(cluster: &Cluster, name: &str, selector: &str) {
    run_ok(cluster, &["entry", "create", name, "--parent", "agents/-", "--selector", selector]);
}

fn can_fetch_svid(cluster: &Cluster, agent: &str) -> bool {
    command()
        .args(["agent", "svid", "fetch", "--socket", &socket_uri(cluster, agent)])
        .output()
        .expect("runs")
        .status
        .success()
}

fn socket(cluster: &Cluster, agent: &str) -> PathBuf {
    cluster.scratch_dir().join(format!("{agent}.sock"))
}

fn socket_uri(cluster: &Cluster, agent: &str) -> String {
    format!("unix://{}", path_str(&socket(cluster, agent)))
}

fn own_uid_selector() -> String {
    format!("unix:uid:{}", rustix::process::geteuid().as_raw())
}

/// Returns the type of the next HTTP/2 frame on `stream`.
fn first_frame_type(socket: &mut UnixStream, stream: u8) -> u8 {
    loop {
        let mut header = [0; 9];
        socket.read_exact(&mut header).expect("should read a frame header");
        let mut payload = vec![0; usize::from(u16::from_be_bytes([header[1], header[2]]))];
        socket.read_exact(&mut payload).expect("should read a frame payload");
        if header[8] == stream {
            return header[3];
        }
    }
}
