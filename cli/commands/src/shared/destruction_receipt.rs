//! Text output of a destruction receipt: which nodes have erased the key material, and where copies may remain.

use chancery_client::proto::kms::v1 as kms;
use cli_common::output::fields::{NodeName, table_time};

/// Formats receipts to follow other text. Each starts with a line break.
pub(crate) fn receipt_lines<'a>(receipts: impl IntoIterator<Item = &'a kms::DestructionReceipt>) -> String {
    receipts.into_iter().map(|receipt| format!("\n{}", receipt_text(receipt))).collect()
}

/// Formats a receipt, with one line for each node.
fn receipt_text(wire: &kms::DestructionReceipt) -> String {
    let mut lines = vec![format!(
        "destroyed {} at {} (log index {})",
        format_ranges(&wire.versions),
        table_time(wire.destroy_time.as_ref()),
        wire.index
    )];
    for node in &wire.nodes {
        let id = NodeName(node.node);
        lines.push(match node.state() {
            kms::ErasureState::Erased => {
                format!("  {id}  erased up to log index {} at {}", node.index, table_time(node.erase_time.as_ref()))
            }
            kms::ErasureState::Removed => {
                format!("  {id}  was removed before erasing the key material: erase or destroy its disk")
            }
            kms::ErasureState::Pending | kms::ErasureState::Unspecified => {
                format!(
                    "  {id}  still has the key material on disk, wrapped and encrypted, until {} at the latest",
                    table_time(wire.erase_due_time.as_ref())
                )
            }
        });
    }
    lines.push(format!(
        "  backups taken before {} may contain the key material, wrapped under root key epochs up to {}",
        table_time(wire.backup_cutoff_time.as_ref()),
        wire.root_epoch
    ));
    lines.extend(destination_text(wire).map(|text| format!("  {text}")));
    lines.join("\n")
}

/// Says whether the backup destination still holds the key material, if the receipt has that.
fn destination_text(wire: &kms::DestructionReceipt) -> Option<String> {
    Some(match wire.destination_state() {
        kms::DestinationState::Unspecified => return None,
        kms::DestinationState::Unknown => "the backup destination was not checked".to_owned(),
        kms::DestinationState::Due => format!(
            "those in the backup destination are due to be deleted by {}",
            table_time(wire.destination_due_time.as_ref())
        ),
        kms::DestinationState::Held => {
            "those in the backup destination have no date of deletion: an admin can check `chancery status`".to_owned()
        }
        kms::DestinationState::Deleted => "the backup destination no longer lists any of them".to_owned(),
    })
}

/// Formats version numbers as ranges, such as `v1` or `v1 to v3, v7`.
fn format_ranges(versions: &[u32]) -> String {
    let mut parts: Vec<(u32, u32)> = Vec::new();
    for version in versions {
        match parts.last_mut() {
            Some((_, last)) if last.checked_add(1) == Some(*version) => *last = *version,
            _ => parts.push((*version, *version)),
        }
    }
    let part = |(first, last): (u32, u32)| match first == last {
        true => format!("v{first}"),
        false => format!("v{first} to v{last}"),
    };
    parts.into_iter().map(part).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receipt_lists_remaining_copies() {
        let time = |seconds| Some(prost_types::Timestamp { seconds, nanos: 0 });
        let node = |node, state: kms::ErasureState, index| kms::NodeErasure {
            node,
            state: state.into(),
            index,
            erase_time: time(120).filter(|_| index > 0),
        };
        let wire = kms::DestructionReceipt {
            versions: vec![1, 2, 3, 7],
            destroy_time: time(60),
            index: 41,
            erase_due_time: time(86_460),
            nodes: vec![
                node(1, kms::ErasureState::Erased, 44),
                node(2, kms::ErasureState::Pending, 0),
                node(3, kms::ErasureState::Removed, 0),
            ],
            erased: false,
            backup_cutoff_time: time(60),
            root_epoch: 1,
            destination_state: kms::DestinationState::Due.into(),
            destination_due_time: time(7 * 86_400),
        };
        expect_test::expect![[r#"
            destroyed v1 to v3, v7 at 1970-01-01T00:01Z (log index 41)
              node-1  erased up to log index 44 at 1970-01-01T00:02Z
              node-2  still has the key material on disk, wrapped and encrypted, until 1970-01-02T00:01Z at the latest
              node-3  was removed before erasing the key material: erase or destroy its disk
              backups taken before 1970-01-01T00:01Z may contain the key material, wrapped under root key epochs up to 1
              those in the backup destination are due to be deleted by 1970-01-08T00:00Z"#]]
        .assert_eq(&receipt_text(&wire));
    }
}
