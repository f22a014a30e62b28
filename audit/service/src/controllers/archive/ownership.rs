//! Keeps the archiver out of an archive that holds another cluster or another history (docs/spec/audit.md §7).

use audit::LogName;
use audit::archive::MANIFEST_NAME;
use audit::manifest::Manifest;
use kernel::node::audit_signer;
use state::State;
use types::ClusterId;

use super::Archiver;
use super::storage::Storage;

/// A larger object is not a manifest.
const MANIFEST_BYTES_MAX: u64 = 16 << 20;

impl Archiver {
    /// Checks that this cluster may write to the archive. Call it before each upload.
    pub(super) async fn check_ownership(&mut self, storage: &Storage, state: &State) -> Result<(), String> {
        if state.original().is_some() {
            check_no_other_cluster(storage, self.unsealed.cluster).await?;
        }
        self.check_same_history(storage, state).await
    }

    /// Checks that the cluster log in this generation's directory is a prefix of ours. A rollback or a clone of the
    /// disks can make it differ.
    async fn check_same_history(&mut self, storage: &Storage, state: &State) -> Result<(), String> {
        let directory = self.directory(state);
        let note = storage.read_text(&format!("{directory}/{MANIFEST_NAME}"), MANIFEST_BYTES_MAX).await?;
        let signer = audit_signer::signer(&self.unsealed).map_err(|refusal| refusal.to_string())?;
        // A manifest that is damaged, or that a replaced key signed, is no evidence.
        let text = note.and_then(|note| signer.verifier().open(&note).ok());
        let archived = text.and_then(|text| Manifest::parse(&text).ok()?.head(LogName::Cluster));
        let pruned = state.audit_log(LogName::Cluster).pruned.size();
        let Some(archived) = archived.filter(|head| head.size > pruned) else { return Ok(()) };
        if self.archived_head(LogName::Cluster, archived.size).await == Some(archived) {
            return Ok(());
        }
        // A new leader may still be applying the records that its predecessor archived.
        let latest = self.unsealed.fresh_state().await.map_err(|refusal| refusal.to_string())?.cluster_audit_head();
        match self.archived_head(LogName::Cluster, archived.size).await {
            Some(own) if own == archived => Ok(()),
            None if archived.size <= latest.size => {
                Err("this node cannot read the archived part of the cluster log yet".to_owned())
            }
            _ => Err(format!(
                "`{directory}` holds another history of this cluster, so nothing is written there: set \
                 `audit.archive.url` to an empty directory or prefix, and use `chancery backup copy` for rehearsals"
            )),
        }
    }
}

/// Checks that the archive of the copy `cluster` has no directory of another cluster.
async fn check_no_other_cluster(storage: &Storage, cluster: ClusterId) -> Result<(), String> {
    let directories = storage.directories().await;
    let directories = directories.map_err(|error| format!("a copy must be able to list its archive: {error}"))?;
    let mut owners = directories.iter().filter_map(|name| ClusterId::from_hex(name.split('-').next()?));
    match owners.find(|owner| *owner != cluster) {
        None => Ok(()),
        Some(other) => Err(format!(
            "it has the logs of cluster {other}, and this cluster is a copy, so it writes nothing there: set the \
             copy's `audit.archive.url` to an empty directory or prefix, or remove it"
        )),
    }
}
