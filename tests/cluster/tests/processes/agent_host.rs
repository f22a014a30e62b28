//! Tests the agent as a process: client quirks, old kernels, replaced executables, and copied attestation evidence.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use crypto::sign::P256Signer;
use serde_json::{Value, json};

use crate::backup::text;
use crate::support::{Cluster, PATIENCE, Plan, command, join_token, private, until};

/// Makes `getsockopt(SO_PEERPIDFD)` fail as it does before Linux 6.5.
const OLD_KERNEL: &str = "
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
async fn the_agent_accepts_any_authority() {
    let (cluster, mut start) = cluster_with_agent_command().await;
    let _agent = serving(&cluster, "agent", &mut start).await;
    let huffman_path = b"\x91\x62\xcb\x6a\x60\x93\x8e\xa2\x16\xcf\x4c\x0e\x62\xd4\x95\xd0\x72\x75";
    for authority in [&huffman_path[..], b"\x0b/run/a.sock", b"\x0crun%2Fa.sock", b"\x05a:b:c", b"\x00"] {
        let mut socket = UnixStream::connect(socket(&cluster, "agent")).expect("connects");
        socket.set_read_timeout(Some(PATIENCE)).expect("sets");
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
async fn the_agent_attests_callers_without_so_peerpidfd() {
    let (cluster, mut start) = cluster_with_agent_command().await;
    let (source, library) = (private(cluster.scratch().join("old.c"), OLD_KERNEL), cluster.scratch().join("old.so"));
    let built = Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(source).status();
    assert!(built.expect("runs the C compiler").success());
    create_entry(&cluster, "app", &own_uid());
    let agent = serving(&cluster, "agent", start.env("LD_PRELOAD", library)).await;
    until("an SVID", async || fetches(&cluster, "agent")).await;
    assert!(agent.log().contains("identifying callers by pid and start time"), "{}", agent.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_keeps_its_path_when_its_executable_is_replaced() {
    let (cluster, mut start) = cluster_with_agent_command().await;
    let directory = cluster.scratch().canonicalize().expect("exists");
    let (path, new) = (directory.join("svc"), directory.join("new"));
    // A child writes the copy: a descriptor of ours, inherited by another test's fork, would cause ETXTBSY.
    assert!(Command::new("cp").arg(command().get_program()).arg(&path).status().expect("runs").success());
    let selector = format!("unix:path:{}", text(&path));
    create_entry(&cluster, "first", &selector);
    let agent = serving(&cluster, "agent", &mut start).await;
    let mut watch = Command::new(&path);
    watch.args(["svid", "watch", "--socket", &address(&cluster, "agent")]);
    let workload = Process::spawn(&mut watch, directory.join("svc.log"));
    workload.logs("/ns/default/first").await;

    fs::write(&new, "the next version").expect("writes");
    fs::rename(&new, &path).expect("replaces");
    create_entry(&cluster, "second", &selector);
    run(&cluster, &["entry", "delete", "first"]);
    workload.logs("/ns/default/second").await;

    // A new agent process has never seen the original file.
    drop(agent);
    create_entry(&cluster, "third", &selector);
    run(&cluster, &["entry", "delete", "second"]);
    let agent = serving(&cluster, "agent", &mut start).await;
    workload.logs("/ns/default/third").await;

    assert!(!fetches(&cluster, "agent"), "another executable must not match");
    agent.logs(&format!("the closest entry, namespaces/default/entries/third, requires [{selector}]")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_agent_logs_why_no_entry_matches() {
    let (cluster, mut start) = cluster_with_agent_command().await;
    create_entry(&cluster, "pod", "k8s:ns:pay");
    let agent = serving(&cluster, "agent", &mut start).await;
    assert!(!fetches(&cluster, "agent"));
    let log = agent.log();
    let lines: Vec<_> = log.lines().filter(|line| line.contains("no entry matches the caller")).collect();
    assert_eq!(lines.len(), 1, "{log}");
    for expected in [own_uid().as_str(), "requires [k8s:ns:pay]", "started without --kubelet"] {
        assert!(lines[0].contains(expected), "{expected} is not in {log}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copied_evidence_does_not_displace_a_connected_agent() {
    let cluster = Cluster::form(Plan::of(3)).await;
    let evidence = set_attestor(&cluster);
    let leader = cluster.leader(&cluster.client().await).await;
    // On a follower, so that the leader has to ask.
    let original =
        serving(&cluster, "original", &mut attesting(&cluster, "original", &evidence, (leader + 1) % 3)).await;
    let copy = Process::spawn(&mut attesting(&cluster, "copy", &evidence, leader), cluster.scratch().join("copy.log"));
    copy.logs("agent `host-1` is connected with another key").await;
    assert!(cluster.nodes.iter().any(|node| node.log().contains("refused to replace a connected agent")));
    create_entry(&cluster, "app", &own_uid());
    until("an SVID", async || fetches(&cluster, "original")).await;
    assert!(!original.log().contains("joined again"), "{}", original.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_displaced_agent_attests_again_with_a_new_key() {
    let cluster = Cluster::form(Plan::of(1)).await;
    let evidence = set_attestor(&cluster);
    let key = || fs::read(cluster.scratch().join("original/operator.key")).expect("reads");
    // Eviction saves waiting for the minute that must pass between two keys.
    for name in ["original", "copy"] {
        drop(serving(&cluster, name, &mut attesting(&cluster, name, &evidence, 0)).await);
        run(&cluster, &["agents", "evict", "host-1"]);
    }
    let displaced = key();
    create_entry(&cluster, "app", &own_uid());
    let agent = serving(&cluster, "original", &mut attesting(&cluster, "original", &evidence, 0)).await;
    until("an SVID", async || fetches(&cluster, "original")).await;
    assert!(key() != displaced && agent.log().contains("joining with a new key"), "{}", agent.log());
    let recorded = || run(&cluster, &["audit", "search", "-o", "json"]).contains("replaced_spki_sha256");
    until("the replacement to be in the audit log", async || recorded()).await;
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

    async fn logs(&self, expected: &str) {
        until(expected, async || self.log().contains(expected)).await;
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

/// A one-node cluster, and the command that starts an agent named `agent` with a join token.
async fn cluster_with_agent_command() -> (Cluster, Command) {
    let cluster = Cluster::form(Plan::of(1)).await;
    let token = private(cluster.scratch().join("token"), &join_token(&cluster.client().await, Some("agent")).await);
    let mut start = agent_command(&cluster, "agent");
    start.arg("--join-token-file").arg(token);
    (cluster, start)
}

fn agent_command(cluster: &Cluster, name: &str) -> Command {
    let mut start = command();
    start.args(["agent", "--data-dir", text(&cluster.scratch().join(name)), "--socket", text(&socket(cluster, name))]);
    start
}

/// The command that starts an agent which attests with `evidence` and connects to `node`.
fn attesting(cluster: &Cluster, name: &str, evidence: &Path, node: usize) -> Command {
    let mut start = agent_command(cluster, name);
    start.args(["--attestor", "hosts", "--evidence-token", text(evidence)]);
    start.args(["--cluster", &cluster.id.to_string(), "--cluster-key", &cluster.key_hash.to_string()]);
    start.args(["--addr", &cluster.nodes[node].api().to_string()]);
    start
}

/// Starts an agent and waits until it is healthy.
async fn serving(cluster: &Cluster, name: &str, start: &mut Command) -> Process {
    let agent = Process::spawn(start, cluster.scratch().join(format!("{name}.log")));
    let mut health = command();
    health.args(["agent", "health", "--socket", text(&socket(cluster, name))]);
    until("a healthy agent", async || health.output().expect("runs").status.success()).await;
    agent
}

/// Configures an OIDC attestor and returns a file with a token for the agent `host-1`.
fn set_attestor(cluster: &Cluster) -> PathBuf {
    let (key, issuer) = (P256Signer::generate(), "https://issuer.example.org");
    let point = key.public_point();
    let [x, y] = [&point[1..33], &point[33..]].map(|half| URL_SAFE_NO_PAD.encode(half));
    let jwks = json!({"keys": [{"kty": "EC", "use": "sig", "crv": "P-256", "kid": "k1", "x": x, "y": y}]});
    let jwks = private(cluster.scratch().join("jwks.json"), &jwks.to_string());
    let set = ["agents", "attestor", "set", "hosts", "--issuer", issuer, "--audience", "chancery"];
    run(cluster, &[&set[..], &["--jwks", text(&jwks), "--condition", "sub={host}", "--agent", "{host}"]].concat());

    let expires = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs() + 600;
    let claims = json!({"iss": issuer, "aud": ["chancery"], "exp": expires, "sub": "host-1"});
    let encode = |part: &Value| URL_SAFE_NO_PAD.encode(part.to_string());
    let signed = format!("{}.{}", encode(&json!({"alg": "ES256", "kid": "k1"})), encode(&claims));
    let signature = URL_SAFE_NO_PAD.encode(crypto::jws::sign_es256(&key, signed.as_bytes()));
    private(cluster.scratch().join("evidence"), &format!("{signed}.{signature}"))
}

fn create_entry(cluster: &Cluster, name: &str, selector: &str) {
    run(cluster, &["entry", "create", name, "--parent", "agents/-", "--selector", selector]);
}

fn run(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = cluster.cli(&cluster.root, arguments);
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}

fn fetches(cluster: &Cluster, agent: &str) -> bool {
    command().args(["svid", "fetch", "--socket", &address(cluster, agent)]).output().expect("runs").status.success()
}

fn socket(cluster: &Cluster, agent: &str) -> PathBuf {
    cluster.scratch().join(format!("{agent}.sock"))
}

fn address(cluster: &Cluster, agent: &str) -> String {
    format!("unix://{}", text(&socket(cluster, agent)))
}

fn own_uid() -> String {
    format!("unix:uid:{}", rustix::process::geteuid().as_raw())
}

/// The type of the next HTTP/2 frame on `stream`.
fn first_frame_type(socket: &mut UnixStream, stream: u8) -> u8 {
    loop {
        let mut header = [0; 9];
        socket.read_exact(&mut header).expect("a frame header");
        let mut payload = vec![0; usize::from(u16::from_be_bytes([header[1], header[2]]))];
        socket.read_exact(&mut payload).expect("a payload");
        if header[8] == stream {
            return header[3];
        }
    }
}
