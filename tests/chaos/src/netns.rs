//! Simulates separate hosts with network namespaces: one for each node and one for the clients, connected by a bridge
//! in a further namespace.
//!
//! The machine's own network is not modified, and the namespaces are deleted when the run ends.

use std::ffi::OsString;
use std::net::Ipv4Addr;

use crate::BoxError;
use crate::tools::{run_command, run_command_line};

/// Prefix of the namespace names, which have the form `chaos{pid}-{number}`.
const NAME_PREFIX: &str = "chaos";

/// Owns the network namespaces of one scenario. Host 0 is for the clients, and hosts 1 and up are for the nodes.
#[derive(Debug)]
pub(crate) struct Hosts {
    name: String,
    nodes: usize,
}

/// A handle for running programs and setting packet filters in existing namespaces.
#[derive(Clone, Debug)]
pub(crate) struct Network {
    name: String,
}

impl Hosts {
    /// Creates the namespaces, after deleting any left behind by crashed runs.
    pub(crate) fn create(nodes: usize) -> Result<Self, BoxError> {
        delete_stale_namespaces();
        let hosts = Self { name: format!("{NAME_PREFIX}{}", std::process::id()), nodes };
        let switch = format!("{}-sw", hosts.name);
        let name = &hosts.name;
        run_command_line(&format!("ip netns add {switch}"))?;
        run_command_line(&format!("ip -n {switch} link add br0 type bridge"))?;
        run_command_line(&format!("ip -n {switch} link set br0 up"))?;
        for number in 0..=nodes {
            let host = format!("{name}-{number}");
            run_command_line(&format!("ip netns add {host}"))?;
            run_command_line(&format!("ip -n {switch} link add v{number} type veth peer name eth0 netns {host}"))?;
            run_command_line(&format!("ip -n {switch} link set v{number} master br0 up"))?;
            run_command_line(&format!("ip -n {host} addr add {}/24 dev eth0", address(number)?))?;
            run_command_line(&format!("ip -n {host} link set eth0 up"))?;
            run_command_line(&format!("ip -n {host} link set lo up"))?;
        }
        Ok(hosts)
    }

    /// Returns the name that a scenario process passes to [`Network::new`].
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the command prefix that runs a program on the clients' host.
    pub(crate) fn command_prefix(&self) -> Vec<OsString> {
        Network { name: self.name.clone() }.command_prefix(0)
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for host in (0..=self.nodes).map(|number| number.to_string()).chain(["sw".to_owned()]) {
            let _ = run_command("ip", ["netns", "del", &format!("{}-{host}", self.name)]);
        }
    }
}

impl Network {
    /// Returns a handle for the namespaces with the given name prefix.
    pub(crate) fn new(name: String) -> Self {
        Self { name }
    }

    /// Returns the command prefix that runs a program on host `number`.
    pub(crate) fn command_prefix(&self, number: usize) -> Vec<OsString> {
        ["ip", "netns", "exec", &format!("{}-{number}", self.name)].map(OsString::from).to_vec()
    }

    /// Makes `node` drop all packets from `sender` (both are zero-based). The opposite direction is unaffected.
    pub(crate) fn block_incoming(&self, node: usize, sender: usize) -> Result<(), BoxError> {
        let host = node + 1;
        let from = address(sender + 1)?;
        run_command_line(&format!("ip netns exec {}-{host} iptables -w -A INPUT -s {from} -j DROP", self.name))?;
        Ok(())
    }

    /// Removes all packet filters.
    pub(crate) fn heal(&self, nodes: usize) -> Result<(), BoxError> {
        for host in 1..=nodes {
            run_command_line(&format!("ip netns exec {}-{host} iptables -w -F INPUT", self.name))?;
        }
        Ok(())
    }
}

/// Returns the IP address of a host.
pub(crate) fn address(number: usize) -> Result<Ipv4Addr, BoxError> {
    Ok(Ipv4Addr::new(10, 99, 7, u8::try_from(number + 1)?))
}

/// Deletes namespaces whose owning process no longer exists.
fn delete_stale_namespaces() {
    let listed = run_command("ip", ["netns", "list"]).unwrap_or_default();
    for host in listed.lines().filter_map(|line| line.split_whitespace().next()) {
        let pid = host
            .strip_prefix(NAME_PREFIX)
            .and_then(|rest| rest.split('-').next())
            .and_then(|pid| pid.parse::<u32>().ok());
        if pid.is_some_and(|pid| !std::path::Path::new(&format!("/proc/{pid}")).exists()) {
            let _ = run_command("ip", ["netns", "del", host]);
        }
    }
}
