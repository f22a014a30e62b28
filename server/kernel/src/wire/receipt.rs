//! Converts receipts of destruction to protobuf messages.

use proto::kms::v1 as wire;
use state::{ErasureReceipt, ErasureStatus};
use types::NodeId;

use super::time::timestamp;

/// Converts a destruction receipt to wire form.
#[must_use]
pub fn receipt(receipt: &ErasureReceipt<'_>) -> wire::DestructionReceipt {
    let node = |(node, erasure): &(NodeId, ErasureStatus)| {
        let (state, index, at) = match erasure {
            ErasureStatus::Done { through: upto, at } => (wire::ErasureState::Erased, upto.0, timestamp(*at)),
            ErasureStatus::Pending => (wire::ErasureState::Pending, 0, None),
            ErasureStatus::Removed => (wire::ErasureState::Removed, 0, None),
        };
        wire::NodeErasure { node: node.0, state: state.into(), index, erase_time: at }
    };
    wire::DestructionReceipt {
        versions: receipt.destruction.versions.clone(),
        destroy_time: timestamp(receipt.destruction.at.wall),
        index: receipt.revision.0,
        erase_due_time: timestamp(receipt.due),
        nodes: receipt.nodes.iter().map(node).collect(),
        erased: receipt.is_complete(),
        backup_cutoff_time: timestamp(receipt.destruction.at.wall),
        root_epoch: receipt.destruction.root_epoch,
        destination_state: wire::DestinationState::Unspecified.into(),
        destination_due_time: None,
    }
}
