//! The erasure receipt: a signed statement that a subject's key was destroyed, and where copies of it may remain
//! (docs/spec/subjects.md §7).

use types::{ClusterId, NamespaceName, NodeId, SubjectHash, Time};

use crate::note::{NoteError, NoteVerifier};

/// The first line. It differs from that of every other note that the audit key signs.
const HEADER: &str = "chancery erasure receipt v1";
/// Maximum number of backups that a receipt lists.
pub const RECEIPT_BACKUPS_MAX: usize = 100;

/// The contents of an erasure receipt.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Receipt {
    /// The cluster that issued the receipt.
    pub cluster: ClusterId,
    /// The subject's namespace.
    pub namespace: NamespaceName,
    /// The keyed hash in the subject's resource name.
    pub subject: SubjectHash,
    /// Ties the receipt to a subject ID, if the request had one.
    pub subject_id: Option<SaltedId>,
    /// When the key was created.
    pub created: LogPosition,
    /// When the key was destroyed. Backups of the state from `created` up to this position contain the key.
    pub erased: LogPosition,
    /// When the receipt was issued.
    pub issued: Time,
    /// Whether the erasure is protected: it is in the backup log or in another site (docs/spec/continuous-backup.md).
    pub protected: bool,
    /// When each node reported that it had erased the key from its disk. `None` if the node was removed before that.
    pub nodes: Vec<(NodeId, Option<Time>)>,
    /// Whether the backup destination still holds the key. `None` if the cluster has no destination.
    pub destination: Option<DestinationCopies>,
    /// Whether `backups` has every backup with the key that the cluster has recorded.
    pub backups_complete: bool,
    /// The recorded backups that contain the key, newest first.
    pub backups: Vec<KnownBackup>,
}

/// What is known about the copies of a destroyed key in the backup destination.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DestinationCopies {
    /// The node could not read the destination, or has found no backup there yet.
    Unknown,
    /// Retention is due to delete them by this time.
    Due(Time),
    /// No date can be given: retention fails or is late, or the key may be in an object that only an admin deletes.
    Held,
    /// The destination listed no backup or segment that can hold the key.
    Deleted,
}

/// A point in the cluster's history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogPosition {
    /// The cluster's generation, which each restore raises.
    pub generation: u64,
    /// The Raft log index in that generation.
    pub index: u64,
    /// The time at that point.
    pub time: Time,
}

/// A backup that the audit logs record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KnownBackup {
    /// The node that created it.
    pub node: NodeId,
    /// The last log entry in the backup, and the time of the backup's audit record.
    pub position: LogPosition,
}

/// A salted hash of a subject ID. A holder of the receipt can test guesses against it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SaltedId {
    salt: [u8; 16],
    hash: [u8; 32],
}

/// A receipt was rejected.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ReceiptError {
    /// The note or its signature is invalid.
    #[error(transparent)]
    Note(#[from] NoteError),
    /// The text is not a receipt.
    #[error("not an erasure receipt: expected the line `chancery erasure receipt v1` and its fields")]
    Malformed,
    /// The receipt names another cluster than the key.
    #[error("the receipt is from another cluster")]
    OtherCluster,
}

impl Receipt {
    /// Verifies a signed receipt with the cluster's audit key.
    ///
    /// # Errors
    /// Fails if the signature is invalid, or the note is not a receipt of the key's cluster.
    pub fn open(note: &str, key: &NoteVerifier) -> Result<Self, ReceiptError> {
        let receipt = Self::parse(&key.open(note)?)?;
        if key.cluster() == Some(receipt.cluster) { Ok(receipt) } else { Err(ReceiptError::OtherCluster) }
    }

    /// Parses the text of a receipt, without signatures.
    ///
    /// # Errors
    /// Fails unless the text is in canonical form.
    pub fn parse(text: &str) -> Result<Self, ReceiptError> {
        Self::parse_lines(text).filter(|receipt| receipt.to_string() == text).ok_or(ReceiptError::Malformed)
    }

    /// Returns the subject's resource name.
    #[must_use]
    pub fn subject_name(&self) -> String {
        format!("namespaces/{}/subjects/{}", self.namespace, self.subject.to_hex())
    }

    fn parse_lines(text: &str) -> Option<Self> {
        let mut lines = text.lines().skip(1).peekable();
        // Takes the next line if it has this name, and returns the rest of it.
        let mut field = |name: &str| {
            let line = lines.next_if(|line| line.split(' ').next() == Some(name))?;
            line.split_once(' ').map(|(_, value)| value)
        };
        let cluster = ClusterId::from_hex(field("cluster")?)?;
        let (namespace, subject) = field("subject")?.strip_prefix("namespaces/")?.split_once("/subjects/")?;
        Some(Self {
            cluster,
            namespace: NamespaceName::parse(namespace).ok()?,
            subject: SubjectHash::from_hex(subject)?,
            subject_id: field("subject-id").and_then(SaltedId::parse),
            created: LogPosition::parse(field("created")?)?,
            erased: LogPosition::parse(field("erased")?)?,
            issued: Time(field("issued")?.parse().ok()?),
            protected: field("protected")? == "yes",
            nodes: std::iter::from_fn(|| field("node")).map(parse_node).collect::<Option<_>>()?,
            destination: field("destination").and_then(DestinationCopies::parse),
            backups_complete: field("backup-records")? == "complete",
            backups: std::iter::from_fn(|| field("backup")).map(KnownBackup::parse).collect::<Option<_>>()?,
        })
    }
}

impl SaltedId {
    /// Hashes a subject ID. `salt` must be random, so that two receipts cannot be linked by their hashes.
    #[must_use]
    pub fn new(salt: [u8; 16], subject_id: &str) -> Self {
        Self { salt, hash: crypto::mac::hmac_sha256(&salt, &[subject_id.as_bytes()]) }
    }

    /// Returns whether this is a hash of `subject_id`.
    #[must_use]
    pub fn matches(&self, subject_id: &str) -> bool {
        Self::new(self.salt, subject_id) == *self
    }

    fn parse(text: &str) -> Option<Self> {
        let (salt, hash) = text.split_once(' ')?;
        Some(Self { salt: hex::decode(salt).ok()?.try_into().ok()?, hash: hex::decode(hash).ok()?.try_into().ok()? })
    }
}

impl DestinationCopies {
    fn parse(text: &str) -> Option<Self> {
        match text {
            "unknown" => Some(Self::Unknown),
            "held" => Some(Self::Held),
            "deleted" => Some(Self::Deleted),
            _ => Some(Self::Due(Time(text.strip_prefix("due ")?.parse().ok()?))),
        }
    }
}

impl LogPosition {
    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split(' ').map(|number| number.parse::<u64>().ok());
        Some(Self { generation: numbers.next()??, index: numbers.next()??, time: Time(numbers.next()??) })
    }
}

impl KnownBackup {
    fn parse(text: &str) -> Option<Self> {
        let (node, position) = text.split_once(' ')?;
        Some(Self { node: NodeId(node.parse().ok()?), position: LogPosition::parse(position)? })
    }
}

impl std::fmt::Display for Receipt {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        writeln!(f, "{HEADER}\ncluster {}\nsubject {}", self.cluster, self.subject_name())?;
        if let Some(SaltedId { salt, hash }) = &self.subject_id {
            writeln!(f, "subject-id {} {}", hex::encode(salt), hex::encode(hash))?;
        }
        writeln!(f, "created {}\nerased {}\nissued {}", self.created, self.erased, self.issued.0)?;
        writeln!(f, "protected {}", if self.protected { "yes" } else { "no" })?;
        for (node, erased) in &self.nodes {
            match erased {
                Some(time) => writeln!(f, "node {} erased {}", node.0, time.0)?,
                None => writeln!(f, "node {} removed", node.0)?,
            }
        }
        match self.destination {
            None => {}
            Some(DestinationCopies::Unknown) => writeln!(f, "destination unknown")?,
            Some(DestinationCopies::Due(time)) => writeln!(f, "destination due {}", time.0)?,
            Some(DestinationCopies::Held) => writeln!(f, "destination held")?,
            Some(DestinationCopies::Deleted) => writeln!(f, "destination deleted")?,
        }
        writeln!(f, "backup-records {}", if self.backups_complete { "complete" } else { "incomplete" })?;
        self.backups.iter().try_for_each(|backup| writeln!(f, "backup {} {}", backup.node.0, backup.position))
    }
}

impl std::fmt::Display for LogPosition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {} {}", self.generation, self.index, self.time.0)
    }
}

fn parse_node(text: &str) -> Option<(NodeId, Option<Time>)> {
    let (node, status) = text.split_once(' ')?;
    let erased = status.strip_prefix("erased ").and_then(|time| time.parse().ok());
    Some((NodeId(node.parse().ok()?), erased.map(Time)))
}

#[cfg(test)]
mod tests {
    use crypto::Secret;

    use super::*;
    use crate::note::NoteSigner;

    /// The example in docs/spec/subjects.md §7.
    const TEXT: &str = "chancery erasure receipt v1
cluster 000102030405060708090a0b0c0d0e0f
subject namespaces/shop/subjects/101112131415161718191a1b1c1d1e1f
subject-id 202122232425262728292a2b2c2d2e2f 47f841cd9c50417f936b89b418fb296bc6ed53b4f18a642879b5ea133c947665
created 1 40 1795000000000
erased 1 977 1795358000000
issued 1795358002000
protected yes
node 1 erased 1795358001000
node 2 removed
destination due 1796006000000
backup-records complete
backup 1 1 512 1795200000000
";

    fn signer(cluster: ClusterId, seed: u8) -> NoteSigner {
        NoteSigner::for_cluster(cluster, &Secret::from_bytes([seed; 32])).expect("valid key")
    }

    #[test]
    fn example_parses_and_matches_only_its_subject_id() {
        let receipt = Receipt::parse(TEXT).expect("valid receipt");
        assert_eq!(receipt.nodes, [(NodeId(1), Some(Time(1_795_358_001_000))), (NodeId(2), None)]);
        assert_eq!((receipt.erased.index, receipt.backups[0].position.index), (977, 512));
        let id = receipt.subject_id.expect("has an ID");
        assert!(id.matches("alice@example.org") && !id.matches("Alice@example.org"));
        assert_eq!(receipt.destination, Some(DestinationCopies::Due(Time(1_796_006_000_000))));
        for copies in [DestinationCopies::Unknown, DestinationCopies::Held, DestinationCopies::Deleted] {
            let other = Receipt { destination: Some(copies), ..receipt.clone() };
            assert_eq!(Receipt::parse(&other.to_string()), Ok(other));
        }
        let other =
            Receipt { subject_id: None, destination: None, protected: false, backups_complete: false, ..receipt };
        assert_eq!(Receipt::parse(&other.to_string()), Ok(other));
    }

    #[test]
    fn only_canonical_text_parses() {
        for wrong in [
            TEXT.replace("v1", "v2"),
            TEXT.replace(" 977 ", " 0977 "),
            TEXT.replace("protected yes", "protected maybe"),
            TEXT.replace("removed", "pending"),
            TEXT.replace("destination due", "destination deleted"),
            TEXT.replace("subject-id 20", "subject-id "),
            format!("{TEXT}note hello\n"),
            TEXT.trim_end().to_owned(),
        ] {
            assert_eq!(Receipt::parse(&wrong), Err(ReceiptError::Malformed), "{wrong}");
        }
    }

    #[test]
    fn altered_or_foreign_receipt_does_not_verify() {
        let cluster = Receipt::parse(TEXT).expect("valid receipt").cluster;
        let own = signer(cluster, 1);
        let foreign = signer(ClusterId([9; 16]), 1);
        let note = own.sign(TEXT);
        let key = own.verifier();
        assert!(Receipt::open(&note, &key).is_ok());
        let altered = note.replace("backup 1 1 512 1795200000000\n", "");
        assert_eq!(Receipt::open(&altered, &key), Err(NoteError::InvalidSignature.into()));
        assert_eq!(Receipt::open(&signer(cluster, 2).sign(TEXT), &key), Err(NoteError::UnknownKey.into()));
        assert_eq!(Receipt::open(&foreign.sign(TEXT), &foreign.verifier()), Err(ReceiptError::OtherCluster));
    }
}
