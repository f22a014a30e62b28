//! The nodes of the fleet benchmark: processes that can be killed and started again at the same addresses.
//!
//! They run the binary that `CHANCERY_BIN` names, or else this one.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use chancery_client::Client;
use proto::cluster::v1::{CreateJoinTokenRequest, JoinTokenKind};
use server::Config;
use server::config::Settings;
use tokio::process::{Child, Command};
use types::limits::CONNECTIONS_MAX;

use crate::cluster::{count_voters, initialize, wait_until};
use crate::{BoxError, child};

/// The unit of the CPU times in `/proc/PID/stat`.
const CLOCK_TICK: Duration = Duration::from_millis(10);

/// A running cluster.
pub(super) struct Nodes {
    dirs: Vec<PathBuf>,
    processes: Vec<Child>,
    /// The `connections.max` setting, if the default is too low.
    connections: Option<usize>,
}

impl Nodes {
    /// Starts `count` voters with room for `agents` agents in total, and returns them with an admin's client.
    pub(super) async fn bootstrap(dir: &Path, count: usize, agents: usize) -> Result<(Self, Client), BoxError> {
        // Only three quarters of the connections are protected from eviction.
        let connections = Some(agents.div_ceil(count) * 7 / 5).filter(|needed| *needed > CONNECTIONS_MAX);
        let dirs: Vec<PathBuf> = (1..=count).map(|number| dir.join(format!("node-{number}"))).collect();
        let (first, others) = dirs.split_first().ok_or("the cluster needs at least one node")?;
        std::fs::create_dir_all(dir)?;
        let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
        write_config(first, any_port, any_port)?;
        let mut processes = vec![start(first, None, connections)?];
        let (_, client, _, _) = initialize(first).await?;
        for data_dir in others {
            let request = CreateJoinTokenRequest { kind: JoinTokenKind::Node.into(), ..Default::default() };
            let mut token = tempfile::NamedTempFile::new_in(dir)?;
            std::io::Write::write_all(&mut token, client.cluster().create_join_token(request).await?.token.as_bytes())?;
            write_config(data_dir, any_port, any_port)?;
            processes.push(start(data_dir, Some(&token.keep()?.1), connections)?);
        }
        wait_until("all nodes to become voters", async || count_voters(&client).await == count).await?;
        for data_dir in &dirs {
            write_config(data_dir, address(data_dir, "api")?, address(data_dir, "peer")?)?;
        }
        Ok((Self { dirs, processes, connections }, client))
    }

    /// Returns the API addresses.
    pub(super) fn addresses(&self) -> Result<Vec<SocketAddr>, BoxError> {
        self.dirs.iter().map(|data_dir| address(data_dir, "api")).collect()
    }

    /// Kills every node, and waits until it has exited.
    pub(super) async fn kill(&mut self) -> Result<(), BoxError> {
        for mut process in std::mem::take(&mut self.processes) {
            process.kill().await?;
        }
        Ok(())
    }

    /// Starts every node again after [`Self::kill`].
    pub(super) fn restart(&mut self) -> Result<(), BoxError> {
        for data_dir in &self.dirs {
            self.processes.push(start(data_dir, None, self.connections)?);
        }
        Ok(())
    }

    /// Returns the CPU time that all nodes have used since they started.
    pub(super) fn cpu(&self) -> Result<Duration, BoxError> {
        let mut ticks = 0_u32;
        for stat in self.read_proc_files("stat")? {
            // The user and kernel times are the 12th and 13th fields after the name, which can contain spaces.
            let (_, fields) = stat.rsplit_once(')').ok_or("cannot parse /proc/PID/stat")?;
            for field in fields.split_whitespace().skip(11).take(2) {
                ticks += field.parse::<u32>()?;
            }
        }
        Ok(CLOCK_TICK * ticks)
    }

    /// Returns the sum of a size in the nodes' `/proc/PID/status`, such as `VmRSS:`, in KiB.
    pub(super) fn memory_kib(&self, field: &str) -> Result<f64, BoxError> {
        let mut total = 0.0;
        for status in self.read_proc_files("status")? {
            let size = status.lines().find_map(|line| line.strip_prefix(field)).ok_or("a node has exited")?;
            total += size.trim().trim_end_matches(" kB").parse::<f64>()?;
        }
        Ok(total)
    }

    fn read_proc_files(&self, name: &str) -> Result<Vec<String>, BoxError> {
        let mut files = Vec::new();
        for process in &self.processes {
            let pid = process.id().ok_or("a node has exited")?;
            files.push(std::fs::read_to_string(format!("/proc/{pid}/{name}"))?);
        }
        Ok(files)
    }
}

/// Child process entry point: runs a node as `chancery server --config FILE [--join FILE]` does.
pub(crate) async fn serve(config: &Path, join: Option<&Path>) -> Result<(), BoxError> {
    let token = join.map(std::fs::read_to_string).transpose()?;
    let config = Config::load(Some(config), Settings::default())?;
    Ok(server::run(config, token, child::serve_parent_requests()).await?)
}

fn start(data_dir: &Path, token_file: Option<&Path>, connections: Option<usize>) -> Result<Child, BoxError> {
    let binary = match std::env::var_os("CHANCERY_BIN").filter(|path| !path.is_empty()) {
        Some(path) => PathBuf::from(path),
        None => std::env::current_exe()?,
    };
    let mut command = Command::new(&binary);
    command.arg("server").arg("--config").arg(data_dir.with_extension("toml"));
    if let Some(token_file) = token_file {
        command.arg("--join").arg(token_file);
    }
    if let Some(connections) = connections {
        command.env("CHANCERY_CONNECTIONS_MAX", connections.to_string());
    }
    command.stdin(Stdio::piped()).stdout(Stdio::null()).kill_on_drop(true);
    Ok(command.spawn().map_err(|error| format!("cannot run `{}`: {error}", binary.display()))?)
}

fn write_config(data_dir: &Path, api: SocketAddr, peer: SocketAddr) -> Result<(), BoxError> {
    let path = serde_json::to_string(data_dir)?;
    let text = format!(
        "data_dir = {path}\napi.listen = '{api}'\npeer.listen = '{peer}'\nhealth.listen = '127.0.0.1:0'\n\
         seal.type = 'file'\nlog.level = 'error'\n"
    );
    Ok(std::fs::write(data_dir.with_extension("toml"), text)?)
}

fn address(data_dir: &Path, port: &str) -> Result<SocketAddr, BoxError> {
    let addresses: serde_json::Value = serde_json::from_slice(&std::fs::read(data_dir.join("addresses.json"))?)?;
    let address = addresses.get(port).and_then(serde_json::Value::as_str).ok_or("addresses.json is incomplete")?;
    Ok(address.parse()?)
}
