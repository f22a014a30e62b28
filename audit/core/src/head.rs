//! Tree heads, and the checkpoint text format in which they are published and signed.

use serde::{Deserialize, Serialize};
use types::ClusterId;

use crate::{Hash, LogName};

/// A tree head: a commitment to the first `size` records of a log.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Head {
    /// The log that the head belongs to.
    pub log: LogName,
    /// Number of records.
    pub size: u64,
    /// Merkle root of those records.
    pub root: Hash,
}

/// A tree head in C2SP tlog-checkpoint format: the three-line body of a signed note.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Checkpoint {
    /// Permanent identifier of the log: `chancery/{cluster id}/{log}`.
    pub origin: String,
    /// Number of records.
    pub size: u64,
    /// Merkle root of those records.
    pub root: Hash,
}

/// The text is not a valid checkpoint body.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("invalid checkpoint: expected three lines with the origin, the size in decimal and the root in base64")]
pub struct CheckpointError;

impl Head {
    /// Returns the head of an empty log.
    #[must_use]
    pub fn empty(log: LogName) -> Self {
        Self { log, size: 0, root: Hash::empty_tree() }
    }

    /// Returns this head as a checkpoint of the given cluster.
    #[must_use]
    pub fn checkpoint(&self, cluster: ClusterId) -> Checkpoint {
        Checkpoint { origin: format!("chancery/{cluster}/{}", self.log), size: self.size, root: self.root }
    }
}

impl Checkpoint {
    /// Parses a checkpoint body: exactly three newline-terminated lines in canonical form.
    ///
    /// # Errors
    /// Fails on any other input, including extension lines and signatures.
    pub fn parse(text: &str) -> Result<Self, CheckpointError> {
        let mut lines = text.split('\n');
        let mut line = || lines.next().ok_or(CheckpointError);
        let origin = line()?;
        let size = line()?;
        let root = line()?;
        let rest = line()?;
        let checkpoint = Self {
            origin: origin.to_owned(),
            size: size.parse().map_err(|_| CheckpointError)?,
            root: Hash::from_base64(root).ok_or(CheckpointError)?,
        };
        let is_canonical = !origin.is_empty() && rest.is_empty() && checkpoint.to_string() == text;
        if is_canonical { Ok(checkpoint) } else { Err(CheckpointError) }
    }

    /// Returns the tree head, or `None` if the origin is not a log of `cluster`.
    #[must_use]
    pub fn head(&self, cluster: ClusterId) -> Option<Head> {
        let log = self.origin.strip_prefix(&format!("chancery/{cluster}/"))?;
        Some(Head { log: LogName::parse(log)?, size: self.size, root: self.root })
    }
}

impl std::fmt::Display for Checkpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        writeln!(f, "{}\n{}\n{}", self.origin, self.size, self.root.to_base64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::NodeId;

    #[test]
    fn checkpoint_matches_spec_example() {
        let cluster = ClusterId::from_hex("000102030405060708090a0b0c0d0e0f").expect("hex");
        let head = Head { log: LogName::Node(NodeId(1)), size: 88, root: Hash::empty_tree() };
        let text = head.checkpoint(cluster).to_string();
        assert!(include_str!("../../../docs/spec/audit.md").contains(&format!("```\n{text}```")));
        let read = Checkpoint::parse(&text).expect("valid checkpoint");
        assert_eq!(read.head(cluster), Some(head));
        assert_eq!(read.head(ClusterId([9; 16])), None);
        for wrong in [
            String::new(),
            text.trim_end().to_owned(),
            format!("{text}\n"),
            text.replace("\n88\n", "\n088\n"),
            text.replace("\n88\n", "\n+88\n"),
            text.replace('=', ""),
            format!("\n{}", text.split_once('\n').expect("lines").1),
        ] {
            assert_eq!(Checkpoint::parse(&wrong), Err(CheckpointError), "{wrong:?}");
        }
    }
}
