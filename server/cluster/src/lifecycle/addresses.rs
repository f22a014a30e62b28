//! Changing a node's advertised addresses.
//!
//! A node dials each peer at the address that the peer last announced during peer discovery. These addresses are kept
//! in `members.json`. Once a moved node is reachable again, it records its addresses in the replicated state. If all
//! nodes move at once, none can announce anything, and [`set_peer_addresses`] edits `members.json` offline.

use std::path::Path;

use config::is_host_and_port;
use kernel::common::data_dir::{DataDir, DataDirError};
use kernel::common::node_file::{belongs_to_a_cluster, read_members, write_members};
use types::{NodeId, Reason, Refusal};

/// Sets the peer addresses that a stopped node will dial. Returns the addresses of all nodes that it knows.
///
/// # Errors
/// Fails if the node is running, `data_dir` is not a node's data directory, a node is unknown or listed twice, or an
/// address is shared or is not `host:port`.
pub fn set_peer_addresses(data_dir: &Path, addresses: &[(NodeId, String)]) -> Result<Vec<(NodeId, String)>, Refusal> {
    let to_refusal = |error: DataDirError| match error {
        DataDirError::InUse { .. } => Refusal::new(Reason::PreconditionFailed, format!("{error}: stop the node first")),
        _ => Refusal::new(Reason::Internal, error.to_string()),
    };
    if !belongs_to_a_cluster(data_dir) {
        let text =
            format!("`{}` is not the data directory of a node: it has no readable node.json", data_dir.display());
        return Err(Refusal::new(Reason::NotFound, text));
    }
    let dir = DataDir::open(data_dir).map_err(to_refusal)?;
    let mut members = read_members(&dir).map_err(to_refusal)?;
    let known = members.all.keys().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    for (id, address) in addresses {
        if !is_host_and_port(address) {
            return Err(Refusal::invalid(format!("the address of {id} must be host:port, not `{address}`")));
        }
        if addresses.iter().filter(|(other, _)| other == id).count() > 1 {
            return Err(Refusal::invalid(format!("{id} is listed twice: give it one address")));
        }
        let Some(member) = members.all.get_mut(id) else {
            return Err(Refusal::new(
                Reason::NotFound,
                format!("{id} is not a node of this cluster, which has {known}"),
            ));
        };
        member.address.clone_from(address);
    }
    let count = |address: &String| members.all.values().filter(|member| member.address == *address).count();
    if let Some((_, shared)) = addresses.iter().find(|(_, address)| count(address) > 1) {
        return Err(Refusal::invalid(format!("two nodes would have the address `{shared}`")));
    }
    write_members(&dir, &members).map_err(to_refusal)?;
    Ok(members.all.into_iter().map(|(id, member)| (id, member.address)).collect())
}
