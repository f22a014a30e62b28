//! Tests operator keys in OpenSSH's ssh-agent.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use crate::backup_restore::path_str;
use crate::support::{Cluster, ClusterSpec, command, run_ok, wait_until, write_private_file};

/// A running agent, and the credentials directory of the operator who uses it.
struct Agent {
    process: Child,
    dir: PathBuf,
}

impl Agent {
    /// Starts an agent that asks for a confirmation by running the shell commands in the file `answer`.
    async fn start(dir: &Path) -> Self {
        let askpass = write_private_file(dir.join("askpass"), &format!("#!/bin/sh\n. {}/answer\n", dir.display()));
        fs::set_permissions(&askpass, fs::Permissions::from_mode(0o700)).expect("changes the mode");
        let mut agent = Command::new("ssh-agent");
        agent.args(["-D", "-a"]).arg(dir.join("agent.sock")).stdout(Stdio::null());
        agent.env("SSH_ASKPASS", askpass).env("SSH_ASKPASS_REQUIRE", "force");
        let agent = Self { process: agent.spawn().expect("ssh-agent should be installed"), dir: dir.to_owned() };
        wait_until("ssh-agent", async || UnixStream::connect(dir.join("agent.sock")).is_ok()).await;
        agent
    }

    fn run(&self, mut program: Command, arguments: &str) -> Output {
        program.args(arguments.split(' ')).current_dir(&self.dir).stdin(Stdio::null());
        program.env("SSH_AUTH_SOCK", self.dir.join("agent.sock"));
        program.env("CHANCERY_CREDENTIALS", self.dir.join("alice")).output().expect("runs")
    }

    fn run_ok(&self, program: Command, arguments: &str) -> String {
        let output = self.run(program, arguments);
        assert!(output.status.success(), "{arguments}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn assert_fails(&self, arguments: &str, expected: &str) {
        let error = String::from_utf8_lossy(&self.run(command(), arguments).stderr).into_owned();
        assert!(error.starts_with("error: ") && error.contains(expected), "{arguments}: {error}");
    }

    /// Enrolls the public key in `alice.pub` as an admin, and joins the cluster.
    fn enroll(&self, cluster: &Cluster) {
        let file = self.dir.join("alice.pub");
        let enroll = ["auth", "operator", "enroll", "alice", "--role", "admin", "--cluster-wide", "--public-key-file"];
        run_ok(cluster, &[&enroll[..], &[path_str(&file)]].concat());
        let id = cluster.id;
        let key = cluster.key_hash;
        let address = cluster.nodes[0].api_address();
        self.run_ok(
            command(),
            &format!("auth operator key join alice --cluster {id} --cluster-key {key} --addr {address}"),
        );
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ssh-agent"]
async fn key_in_ssh_agent_signs_once_and_may_wait_for_its_user() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let agent = Agent::start(cluster.scratch_dir()).await;
    agent.run_ok(Command::new("ssh-keygen"), "-q -t ecdsa -b 256 -N  -f id");
    fs::copy(agent.dir.join("id.pub"), agent.dir.join("alice.pub")).expect("copies");
    let create = "auth operator key create --ssh-key alice.pub";
    agent.assert_fails(create, "ssh-agent does not have the operator key");
    agent.run_ok(Command::new("ssh-add"), "-c id");
    agent.run_ok(command(), create);
    agent.enroll(&cluster);

    // Runs `run` while the user answers like `script`, and returns how often the agent asked.
    let count_questions = |script: &str, run: &dyn Fn()| {
        let asked = write_private_file(agent.dir.join("asked"), "");
        write_private_file(agent.dir.join("answer"), &format!("echo >> {}\n{script}\n", asked.display()));
        run();
        fs::read(&asked).expect("reads").len()
    };
    // Fetching the trust document takes another connection, which must not ask too.
    fs::remove_file(agent.dir.join("alice/trust.json")).expect("removes");
    // The user takes longer than a handshake usually may.
    let renew = || drop(agent.run_ok(command(), "auth operator renew"));
    assert_eq!(count_questions("sleep 6", &renew), 1);
    let refuse = || agent.assert_fails("auth whoami", "ssh-agent refused");
    assert_eq!(count_questions("exit 1", &refuse), 1);
    agent.assert_fails("auth operator key unlock", "is not in a file");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ssh-agent"]
async fn unlocked_key_needs_no_passphrase_until_it_is_locked_or_expires() {
    let cluster = Cluster::start(ClusterSpec::with_nodes(1)).await;
    let agent = Agent::start(cluster.scratch_dir()).await;
    write_private_file(agent.dir.join("passphrase"), "correct horse\n");
    let public_key = agent.run_ok(command(), "auth operator key create --passphrase-file passphrase");
    write_private_file(agent.dir.join("alice.pub"), &public_key);
    agent.enroll(&cluster);

    agent.assert_fails("auth whoami", "chancery auth operator key unlock");
    agent.run_ok(command(), "auth operator key unlock --passphrase-file passphrase");
    assert!(agent.run_ok(command(), "auth whoami").contains("operators/alice"));
    agent.run_ok(command(), "auth operator key lock");
    agent.assert_fails("auth whoami", "no passphrase was given");
    agent.run_ok(command(), "auth operator key unlock --ttl 1s --passphrase-file passphrase");
    wait_until("the key to expire", async || !agent.run(Command::new("ssh-add"), "-l").status.success()).await;
    agent.assert_fails("auth whoami", "no passphrase was given");
}
