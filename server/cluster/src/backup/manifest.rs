//! The backup manifest, which can be read without a backup key (docs/spec/backup.md §2).

use crypto::recipients::{RECIPIENTS_MAX, Recipient};
use serde::{Deserialize, Serialize};
use state::State;
use types::{ClusterId, Moment, NodeId, RunningTime, SpkiHash, Time, TrustDomain};

/// The manifest of a backup. It is signed with the rest of the file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// The cluster ID, in hexadecimal.
    pub cluster_id: String,
    /// The cluster's SPIFFE trust domain.
    pub trust_domain: TrustDomain,
    /// The cluster's generation.
    pub generation: u64,
    /// DER SubjectPublicKeyInfo of the cluster key, in hexadecimal.
    pub cluster_spki: String,
    /// Index of the last log entry in the backup.
    pub index: u64,
    /// Sequence number of the last segment of the backup log whose entries are all in the backup, or zero.
    #[serde(default)]
    pub log_sequence: u64,
    /// The Raft term of the creating node at the time of the backup.
    pub term: u64,
    /// Wall time of the last entry, in milliseconds since the Unix epoch.
    pub state_time_ms: u64,
    /// Running time of the last entry. Backups of 0.2.0 lack it, and continue from `state_time_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running_time_ms: Option<u64>,
    /// Creation time by the creating node's clock, in milliseconds since the Unix epoch.
    pub created_time_ms: u64,
    /// ID of the node that created the backup.
    pub node: u64,
    /// Version of the state machine.
    pub state_version: u32,
    /// Epochs of the root keys in the backup, ascending.
    pub root_epochs: Vec<u32>,
    /// Number of namespaces.
    pub namespaces: u64,
    /// Number of keys.
    pub keys: u64,
    /// Number of records of the cluster audit log in the backup, which omits the pruned ones.
    pub audit_leaves: u64,
    /// The recipients that the backup is encrypted to.
    pub recipients: Vec<String>,
    /// Version of the program that created the backup.
    pub build: String,
}

/// The node that creates a backup, with its term and clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BackupOrigin {
    pub(crate) node: NodeId,
    pub(crate) term: u64,
    pub(crate) now: Time,
}

impl Manifest {
    /// Builds the manifest for a backup of `state`. Returns `None` if the cluster is not initialized.
    pub(crate) fn from_state(
        state: &State,
        origin: BackupOrigin,
        root_epochs: Vec<u32>,
        recipients: &[Recipient],
    ) -> Option<Self> {
        let row = state.cluster()?;
        Some(Self {
            cluster_id: row.id.to_hex(),
            trust_domain: row.trust_domain.clone(),
            generation: row.generation.get(),
            cluster_spki: hex::encode(&row.spki),
            index: state.index(),
            log_sequence: state.protection().next_sequence().map_or(0, |next| next.saturating_sub(1)),
            term: origin.term,
            state_time_ms: state.time().0,
            running_time_ms: Some(state.now().running.0),
            created_time_ms: origin.now.0,
            node: origin.node.0,
            state_version: state.version(),
            root_epochs,
            namespaces: state.namespaces().count() as u64,
            keys: state.key_count(),
            audit_leaves: unpruned_audit_records(state),
            recipients: recipients.iter().map(ToString::to_string).collect(),
            build: env!("CARGO_PKG_VERSION").to_owned(),
        })
    }

    /// Encodes the manifest as it is stored in the file.
    pub fn to_bytes(&self) -> std::io::Result<Vec<u8>> {
        serde_json::to_vec_pretty(self).map_err(std::io::Error::other)
    }

    /// Parses and validates a manifest.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        let manifest: Self = serde_json::from_slice(bytes).map_err(|error| format!("invalid manifest: {error}"))?;
        if manifest.cluster().is_none() {
            return Err("the manifest has an invalid cluster ID".to_owned());
        }
        let recipient_count = manifest.recipients.len();
        let all_valid = manifest.recipients.iter().all(|text| Recipient::parse(text).is_ok());
        if !all_valid || !(1..=RECIPIENTS_MAX).contains(&recipient_count) {
            return Err("the manifest has an invalid recipient list".to_owned());
        }
        Ok(manifest)
    }

    /// Returns the cluster ID, or `None` if it is malformed.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        ClusterId::from_hex(&self.cluster_id)
    }

    /// Returns the generation and the log index, by which backups are ordered whatever the clocks showed.
    pub(crate) const fn position(&self) -> (u64, u64) {
        (self.generation, self.index)
    }

    /// Returns the moment of the last entry, from which the backup's age is counted.
    pub(crate) fn moment(&self) -> Moment {
        let running = RunningTime(self.running_time_ms.unwrap_or(self.state_time_ms));
        Moment { wall: Time(self.state_time_ms), running }
    }

    /// Returns the hash of the cluster key, which operators' credentials pin.
    #[must_use]
    pub fn cluster_key_hash(&self) -> Option<SpkiHash> {
        Some(ca::spki_hash(&self.spki()?))
    }

    /// Returns the cluster's public key as a DER SubjectPublicKeyInfo.
    pub fn spki(&self) -> Option<Vec<u8>> {
        hex::decode(&self.cluster_spki).ok()
    }
}

/// Returns the number of records of the cluster audit log that are not pruned.
pub(super) fn unpruned_audit_records(state: &State) -> u64 {
    state.cluster_audit_head().size.saturating_sub(state.audit_log(audit::LogName::Cluster).pruned.size())
}
