//! Runs the `chancery` CLI and agent as separate processes with shifted clocks.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use launcher::wait_until;
use proto::ca::v1 as ca;
use proto::cluster::v1 as wire;
use transport::credentials::{CredentialsDir, Profile, Protection};

use crate::BoxError;
use crate::cluster::Cluster;
use crate::tools::faketime_library;

/// Returns the environment variables that shift a process's wall clock but not its monotonic clock. An empty `shift`
/// means no shift.
pub(super) fn faketime_env(shift: &str) -> Result<Vec<(String, String)>, BoxError> {
    if shift.is_empty() {
        return Ok(Vec::new());
    }
    let library = faketime_library().ok_or("libfaketime is not installed")?;
    let pairs = [("LD_PRELOAD", library), ("FAKETIME", shift), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")];
    Ok(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec())
}

/// Builds a `chancery` command with a shifted clock.
fn chancery_command(shift: &str) -> Result<Command, BoxError> {
    let mut command = launcher::command(launcher::find_program()?);
    command.stdin(Stdio::null()).env("CHANCERY_TIMEOUT", launcher::cli_timeout());
    command.envs(faketime_env(shift)?);
    Ok(command)
}

/// A key administrator who uses the CLI.
pub(super) struct Admin {
    credentials_dir: CredentialsDir,
}

impl Admin {
    /// Enrolls an operator with the `key-admin` and `key-user` roles in the default namespace.
    pub(super) async fn enroll(cluster: &Cluster, name: &str) -> Result<Self, BoxError> {
        let credentials_dir = CredentialsDir::create(cluster.dir().join(format!("credentials-{name}")))?;
        let signer = credentials_dir.create_key(&Protection::DangerousUnencrypted)?;
        let clients = &cluster.clients;
        let principal = format!("operators/{name}");
        let request =
            wire::EnrollOperatorRequest { operator_id: name.into(), spki: signer.spki_der(), ..Default::default() };
        clients.all.operators().enroll(request).await?;
        for role in ["key-admin", "key-user"] {
            let principal = principal.clone();
            let role = role.into();
            let binding = wire::Binding { principal, role, scope: "namespaces/default".into(), ..Default::default() };
            let request = wire::GrantRoleRequest { binding: Some(binding), ..Default::default() };
            clients.all.operators().grant_role(request).await?;
        }
        let profile = Profile {
            name: principal,
            cluster_id: clients.cluster.id,
            cluster_key_hash: clients.cluster.key_hash,
            endpoints: clients.addresses.clone(),
        };
        credentials_dir.write_profile(&profile)?;
        Ok(Self { credentials_dir })
    }

    /// Runs a CLI command with a shifted clock. The inner result holds stdout on success and stderr on failure.
    pub(super) fn run(&self, shift: &str, args: &[&str]) -> Result<Result<String, String>, BoxError> {
        let mut command = chancery_command(shift)?;
        let output = command.args(args).env("CHANCERY_CREDENTIALS", self.credentials_dir.path()).output()?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        Ok(if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) })
    }
}

/// An agent process with one entry that matches the current user.
pub(super) struct Agent {
    data_dir: PathBuf,
    child: Option<Child>,
}

impl Agent {
    /// Joins an agent with a join token, creates its entry, and waits until a workload gets an SVID.
    pub(super) async fn join(cluster: &Cluster, name: &str) -> Result<Self, BoxError> {
        let data_dir = cluster.dir().join(format!("agent-{name}"));
        let token = launcher::create_join_token(&cluster.clients.all, Some(name)).await?;
        let file = data_dir.with_extension("token");
        transport::private_file::write(&file, token.as_bytes())?;
        let mut agent = Self { data_dir, child: None };
        agent.start_with("", &["--join".as_ref(), file.as_os_str()])?;
        let entries = cluster.clients.all.entries();
        wait_until("the agent to join", async || entries.create(create_entry_request(name)).await.is_ok()).await?;
        agent.wait_serving("").await?;
        Ok(agent)
    }

    /// Starts the agent with a shifted clock.
    pub(super) fn start(&mut self, shift: &str) -> Result<(), BoxError> {
        self.start_with(shift, &[])
    }

    fn start_with(&mut self, shift: &str, flags: &[&OsStr]) -> Result<(), BoxError> {
        let log = std::fs::File::options().create(true).append(true).open(self.data_dir.with_extension("log"))?;
        let mut command = chancery_command(shift)?;
        command
            .args(["agent", "run"])
            .arg("--data-dir")
            .arg(&self.data_dir)
            .arg("--socket")
            .arg(self.socket())
            .args(flags);
        self.child = Some(command.stdout(log.try_clone()?).stderr(log).spawn()?);
        Ok(())
    }

    /// Kills the agent process.
    pub(super) fn kill(&mut self) -> Result<(), BoxError> {
        if let Some(mut child) = self.child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    /// Waits until a workload with a shifted clock gets an SVID.
    pub(super) async fn wait_serving(&self, shift: &str) -> Result<(), BoxError> {
        let mut last_error = String::new();
        let result = wait_until("the agent to serve a workload", async || match self.fetch(shift) {
            Ok(Ok(_)) => true,
            Ok(Err(reason)) => {
                last_error = reason;
                false
            }
            Err(fault) => {
                last_error = fault.to_string();
                false
            }
        });
        let result = result.await;
        result.map_err(|error| format!("{error}: {last_error}").into())
    }

    /// Runs `chancery agent svid fetch`. The inner result holds stdout on success and stderr on failure.
    pub(super) fn fetch(&self, shift: &str) -> Result<Result<String, String>, BoxError> {
        let mut command = chancery_command(shift)?;
        let output =
            command.args(["--timeout", "3s", "agent", "svid", "fetch", "--socket"]).arg(self.socket()).output()?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        Ok(if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) })
    }

    fn socket(&self) -> PathBuf {
        self.data_dir.with_extension("sock")
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        let _ = self.kill();
    }
}

fn create_entry_request(agent: &str) -> ca::CreateEntryRequest {
    let new_entry = ca::Entry {
        parent_agent: format!("agents/{agent}"),
        path: format!("/ns/default/{agent}"),
        selectors: vec![format!("unix:uid:{}", rustix::process::geteuid().as_raw())],
        ..Default::default()
    };
    ca::CreateEntryRequest {
        parent: "namespaces/default".into(),
        entry_id: agent.into(),
        entry: Some(new_entry),
        ..Default::default()
    }
}
