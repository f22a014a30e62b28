//! Reports why a node cannot be unsealed although its secret is not at fault, so that it does not ask for that secret
//! again.

use std::path::Path;

use audit_store::OpenError as AuditError;
use kernel::common::damage::Damage;
use kernel::common::data_dir::DataDirError;
use kernel::common::errors::log_internal;
use kernel::node::{Node, UnsealFailure};
use transport::private_file::FileError;
use types::{Reason, Refusal};

use crate::lifecycle::startup::StartupError;
use crate::seal::{SEAL_FILE, SealError};

/// Returns the damage in a data directory that is known, or that can be found without the root key.
#[must_use]
pub fn find_damage(dir: &Path) -> Option<Damage> {
    Damage::in_node_files(dir).or_else(|| Damage::in_json_file(dir, SEAL_FILE)).or_else(|| Damage::load(dir))
}

/// Logs a failure, and makes the node report it until it is unsealed. The returned refusal may name paths, so it is
/// only for a local caller or one with the right secret.
pub(super) fn report(node: &Node, error: impl Into<StartupError>) -> Refusal {
    let error = error.into();
    let Some(damage) = damage_of(&error) else {
        // Outdated shares are a wrong secret, and the current ones unseal the node.
        if !matches!(error, StartupError::OldShares(_) | StartupError::Seal(SealError::UnsealFailed)) {
            node.set_unseal_failure(UnsealFailure::Other);
        }
        return log_internal(error);
    };
    tracing::error!(cause = %error, "{damage}");
    damage.save(&node.data_dir);
    let refusal = Refusal::new(Reason::PreconditionFailed, format!("{damage}; cause: {error}"));
    node.set_unseal_failure(UnsealFailure::Damaged(damage));
    refusal
}

fn damage_of(error: &StartupError) -> Option<Damage> {
    match error {
        StartupError::LogLost { .. }
        | StartupError::Raft(raft::OpenError::Corrupt { .. } | raft::OpenError::Undecryptable { .. }) => {
            Some(Damage::new("its Raft log is corrupt or incomplete", &["raft", "raft.witness"]))
        }
        StartupError::Raft(raft::OpenError::NoSnapshot { .. }) => {
            Some(Damage::new("its Raft snapshots are corrupt, and no other node has sent one", &["raft"]))
        }
        StartupError::Audit(
            AuditError::Truncated { log, .. } | AuditError::HeadMismatch { log, .. } | AuditError::Damaged { log, .. },
        ) => Some(Damage::new(&format!("its audit log `{log}` is corrupt or incomplete"), &[&format!("audit/{log}")])),
        StartupError::Seal(SealError::OtherCluster { .. }) => {
            Some(Damage::new("its file `seal.json` is from another cluster", &[SEAL_FILE]))
        }
        StartupError::DataDir(file) | StartupError::Seal(SealError::DataDir(file)) => match file {
            DataDirError::File(FileError::Damaged { path, .. }) => Some(Damage::of_file(path.file_name()?.to_str()?)),
            _ => None,
        },
        _ => None,
    }
}
