//! Unencrypted files that record this node's identity and its peers, so that it can read them while sealed.

use std::collections::BTreeMap;

use config::{Config, SealKind};
use raft::{Member, Members};
use serde::{Deserialize, Serialize};
use types::{ClusterId, NodeId, Reason, Refusal, SpkiHash, TrustDomain};

use crate::common::data_dir::{DataDir, DataDirError};

/// The file with the node's identity key.
pub const IDENTITY_FILE: &str = "identity.key";
/// The file with the node's [`Membership`].
pub const NODE_FILE: &str = "node.json";
pub(crate) const MEMBERS_FILE: &str = "members.json";
pub(crate) const REMOVED_FILE: &str = "removed.json";
/// The file that says why a node has halted.
pub const HALTED_FILE: &str = "halted.json";
/// The version of [`NODE_FILE`]. Release 0.2.0 wrote version 1, and a Raft log that this build cannot apply.
const MEMBERSHIP_VERSION: u32 = 2;

/// The contents of `node.json`: this node's ID and cluster. Written once, when the node initializes or joins a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Membership {
    version: u32,
    cluster: String,
    node: u64,
    /// The trust domain of the cluster's SPIFFE IDs.
    pub trust_domain: TrustDomain,
    /// The seal type that the node was admitted with; `None` for a node that did not join with a token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seal: Option<SealKind>,
}

/// The contents of `members.json`: the last known Raft membership, plus discovered peers while this node is behind.
#[derive(Debug, Default, Serialize, Deserialize)]
struct MembersFile {
    members: BTreeMap<u64, MemberRow>,
}

#[derive(Debug, Serialize, Deserialize)]
struct MemberRow {
    address: String,
    spki: String,
    voter: bool,
}

/// Returns whether the node in `data_dir` has initialized or joined a cluster.
#[must_use]
pub fn belongs_to_a_cluster(data_dir: &std::path::Path) -> bool {
    data_dir.join(NODE_FILE).exists()
}

/// Returns whether the node has halted because its state was rolled back or superseded.
#[must_use]
pub fn has_halted(data_dir: &std::path::Path) -> bool {
    data_dir.join(HALTED_FILE).exists()
}

/// Returns the seal type that a node without a seal will use, if that is known yet.
pub fn pending_seal(config: &Config, data_dir: &DataDir) -> Option<SealKind> {
    Membership::read(data_dir).ok().flatten().and_then(|membership| membership.seal).or(config.seal)
}

impl Membership {
    /// Creates the record for `node` in `cluster`.
    #[must_use]
    pub fn new(cluster: ClusterId, node: NodeId, trust_domain: TrustDomain) -> Self {
        Self { version: MEMBERSHIP_VERSION, cluster: cluster.to_hex(), node: node.0, trust_domain, seal: None }
    }

    /// Reads `node.json`. Returns `None` if the node does not belong to a cluster yet.
    ///
    /// # Errors
    /// Fails if the file is unreadable or damaged, or if 0.2.0 wrote it.
    pub fn read(dir: &DataDir) -> Result<Option<Self>, DataDirError> {
        let parsed: Option<Self> = dir.read_json(NODE_FILE)?;
        let Some(membership) = &parsed else { return Ok(None) };
        if membership.version == 1 {
            return Err(DataDirError::OldRelease { path: dir.path().to_owned() });
        }
        if membership.version != MEMBERSHIP_VERSION || ClusterId::from_hex(&membership.cluster).is_none() {
            let problem = "its version is unknown, or its cluster ID is invalid";
            return Err(transport::private_file::FileError::damaged(&dir.join(NODE_FILE), problem).into());
        }
        Ok(parsed)
    }

    /// Writes `node.json`, which binds the data directory to the cluster.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub fn write(&self, dir: &DataDir) -> Result<(), DataDirError> {
        dir.write_json(NODE_FILE, self)
    }

    /// Returns the cluster ID.
    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        ClusterId::from_hex(&self.cluster).unwrap_or(ClusterId([0; 16]))
    }

    /// Returns this node's ID.
    #[must_use]
    pub fn node(&self) -> NodeId {
        NodeId(self.node)
    }
}

/// The contents of `removed.json`, which marks a node that was removed from its cluster. The file is never deleted.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RemovedFile {
    version: u32,
    cluster: String,
    node: u64,
}

/// Marks this node as removed, so that its data directory cannot be used again.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write_removed(dir: &DataDir, cluster: ClusterId, node: NodeId) -> Result<(), DataDirError> {
    dir.write_json(REMOVED_FILE, &RemovedFile { version: 1, cluster: cluster.to_hex(), node: node.0 })
}

/// Checks that the data directory does not belong to a removed node. The inner result is [`Reason::Removed`] if it
/// does.
///
/// # Errors
/// Fails if `removed.json` is unreadable or damaged.
pub fn check_not_removed(dir: &DataDir) -> Result<Result<(), Refusal>, DataDirError> {
    let removed: Option<RemovedFile> = dir.read_json(REMOVED_FILE)?;
    let Some(RemovedFile { cluster, node, .. }) = removed else { return Ok(Ok(())) };
    let text = format!(
        "this data directory belongs to {}, which was removed from cluster {cluster} and cannot rejoin: \
         join as a new node with an empty directory and a token from `chancery cluster token create --for node`",
        NodeId(node)
    );
    Ok(Err(Refusal::new(Reason::Removed, text)))
}

/// The contents of `halted.json`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Halt {
    /// What happened, and what to do.
    pub reason: String,
    /// Whether the backup log showed the cause. The node may then start, and serves again if the log no longer does.
    #[serde(default)]
    pub is_shown_by_log: bool,
}

impl Halt {
    /// Reads `halted.json`. Returns `None` if the node has not halted.
    ///
    /// # Errors
    /// Fails if the file is unreadable or damaged.
    pub fn read(dir: &DataDir) -> Result<Option<Self>, DataDirError> {
        dir.read_json(HALTED_FILE)
    }
}

/// Reads `members.json`. Returns an empty membership if the file does not exist.
///
/// # Errors
/// Fails if the file is unreadable or damaged.
pub fn read_members(dir: &DataDir) -> Result<Members, DataDirError> {
    let file: MembersFile = dir.read_json(MEMBERS_FILE)?.unwrap_or_default();
    let mut members = Members::default();
    for (id, row) in file.members {
        if let Some(spki) = SpkiHash::from_hex(&row.spki) {
            members.all.insert(NodeId(id), Member { address: row.address, spki });
            if row.voter {
                members.voters.insert(NodeId(id));
            }
        }
    }
    Ok(members)
}

/// Writes `members.json`.
///
/// # Errors
/// Fails if the file cannot be written.
pub fn write_members(dir: &DataDir, members: &Members) -> Result<(), DataDirError> {
    let row = |(id, member): (&NodeId, &Member)| {
        let row =
            MemberRow { address: member.address.clone(), spki: member.spki.to_hex(), voter: members.is_voter(*id) };
        (id.0, row)
    };
    dir.write_json(MEMBERS_FILE, &MembersFile { members: members.all.iter().map(row).collect() })
}

/// Returns whether `bytes` is a valid `node.json`. An entry point for `tests/fuzz/`.
#[must_use]
pub fn is_node_file(dir: &std::path::Path, bytes: &[u8]) -> bool {
    let dir = dir_with_file(dir, NODE_FILE, bytes);
    matches!(Membership::read(&dir), Ok(Some(membership)) if membership.cluster().to_hex() == membership.cluster)
}

/// Parses `bytes` as a `members.json` and returns the number of nodes. An entry point for `tests/fuzz/`.
#[must_use]
pub fn members_of_file(dir: &std::path::Path, bytes: &[u8]) -> Option<usize> {
    let dir = dir_with_file(dir, MEMBERS_FILE, bytes);
    let members = read_members(&dir).ok()?;
    assert!(
        members.voters.iter().all(|voter| members.all.contains_key(voter)),
        "a voter is missing from the membership"
    );
    Some(members.all.len())
}

#[expect(clippy::expect_used, reason = "fuzzing cannot proceed without a directory")]
fn dir_with_file(dir: &std::path::Path, name: &str, bytes: &[u8]) -> DataDir {
    use std::os::unix::fs::OpenOptionsExt as _;
    let mut options = std::fs::OpenOptions::new();
    let file = options.write(true).create(true).truncate(true).mode(0o600).open(dir.join(name));
    std::io::Write::write_all(&mut file.expect("opens"), bytes).expect("writes");
    DataDir::open(dir).expect("opens")
}
