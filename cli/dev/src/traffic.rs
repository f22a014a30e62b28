//! Starts the light traffic that keeps the console's pages filled after the tour. `workload::traffic` makes the calls.

use std::ffi::OsString;

use chancery_client::proto::cluster::v1::{Binding, GrantRoleRequest};

use crate::dev_cluster::DevCluster;
use crate::ports::free_addresses;
use crate::process::Process;
use crate::step_error::{StepError, allow_existing};
use crate::steps::ensure_key;
use crate::steps::register::{WORKLOADS, program, spiffe_id};

/// What one of the two workloads does.
struct Behavior {
    /// It uses one of these keys in each round.
    keys: &'static [&'static str],
    /// It calls the other workload once in this many rounds.
    call_every: u32,
}

/// In the order of [`WORKLOADS`]. The tour's policy denies the calls of `backend`. They are not a finding, because the
/// detection rules count different denied calls, not repetitions.
const BEHAVIORS: [Behavior; 2] =
    [Behavior { keys: &["carts", "profiles"], call_every: 1 }, Behavior { keys: &["shipments"], call_every: 15 }];

/// Creates the keys and roles if needed, and starts both workloads. They run until the cluster stops.
pub(super) async fn start(cluster: &mut DevCluster) -> Result<(), StepError> {
    let nodes: Vec<String> = cluster.nodes.iter().map(|node| node.ports.api.to_string()).collect();
    let addresses = free_addresses(WORKLOADS.len(), |_| None, &[])?;
    let workloads: Vec<_> = WORKLOADS.into_iter().zip(addresses).collect();
    let pairs = workloads.iter().zip(workloads.iter().rev());
    for ((&(name, address), &(peer, peer_address)), behavior) in pairs.zip(BEHAVIORS) {
        let mut arguments: Vec<OsString> = vec![
            "dev-workload".into(),
            "--socket".into(),
            cluster.agent_socket().into(),
            "--id".into(),
            spiffe_id(name).into(),
            "traffic".into(),
            address.to_string().into(),
            spiffe_id(peer).into(),
            peer_address.to_string().into(),
            behavior.call_every.to_string().into(),
            nodes.join(",").into(),
            cluster.cluster_key_hash()?.to_hex().into(),
        ];
        for key_id in behavior.keys {
            arguments.push(prepare_key(cluster, name, key_id).await?.into());
        }
        let log = cluster.layout.path("logs").join(format!("{name}.log"));
        let process = Process::start(name, &program(cluster, name), &arguments, &log)?;
        cluster.traffic.push(process);
    }
    Ok(())
}

/// Creates a key that the workload may use, and returns its resource name.
async fn prepare_key(cluster: &DevCluster, workload: &str, key_id: &str) -> Result<String, StepError> {
    let key = ensure_key(cluster, key_id).await?;
    let principal = spiffe_id(workload);
    let role = "key-user".to_owned();
    let binding = Some(Binding { principal, role, scope: key.clone(), ..Binding::default() });
    let request = GrantRoleRequest { binding, ..Default::default() };
    allow_existing(cluster.client()?.operators().grant_role(request).await)?;
    Ok(key)
}
