//! The manifest: the heads and gaps of all of a cluster's logs (docs/spec/audit.md §6).
//!
//! A checkpoint covers one log, so it cannot show that another log, or the start of this one, was deleted. A signed
//! manifest does.

use std::collections::BTreeSet;

use types::{ClusterId, Time};

use crate::{Gap, GapCause, Hash, Head, LogName};

/// The first line. A checkpoint's origin has no spaces, so neither text can be parsed as the other.
const HEADER: &str = "chancery audit manifest v1";

/// The logs of a cluster at one time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Manifest {
    /// The cluster.
    pub cluster: ClusterId,
    /// When the manifest was created.
    pub at: Time,
    /// One head per log.
    pub heads: Vec<Head>,
    /// The ranges whose records are not available.
    pub gaps: Vec<Gap>,
    /// The head before each gap in the middle of a log, ordered by size within a log. The log's own head cannot verify
    /// the records before such a gap.
    pub before_gaps: Vec<Head>,
}

/// A part of a log that one head verifies. A log has several if it has gaps in the middle.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Part {
    /// The log's name for its last part, and otherwise `{log}.before-{size}`.
    pub name: String,
    /// The index at which the previous part ended. A gap may start there.
    pub start: u64,
    /// The head at the end of the part.
    pub head: Head,
}

/// The text is not a valid manifest.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("invalid manifest: expected the line `chancery audit manifest v1`, then cluster, time, log and gap lines")]
pub struct ManifestError;

impl Manifest {
    /// Parses the text of a manifest, without signatures.
    ///
    /// # Errors
    /// Fails unless the text is in canonical form and lists each log at most once.
    pub fn parse(text: &str) -> Result<Self, ManifestError> {
        let manifest = Self::parse_lines(text).ok_or(ManifestError)?;
        let logs: BTreeSet<LogName> = manifest.heads.iter().map(|head| head.log).collect();
        let is_valid = logs.len() == manifest.heads.len() && manifest.gaps.iter().all(|gap| gap.start <= gap.end);
        if is_valid && manifest.to_string() == text { Ok(manifest) } else { Err(ManifestError) }
    }

    /// Returns the head of `log`, if the manifest lists it.
    #[must_use]
    pub fn head(&self, log: LogName) -> Option<Head> {
        self.heads.iter().find(|head| head.log == log).copied()
    }

    /// Returns the parts of all logs. Those of one log are in order.
    #[must_use]
    pub fn parts(&self) -> Vec<Part> {
        let mut parts = Vec::new();
        for last in &self.heads {
            let mut start = 0;
            for head in self.before_gaps.iter().filter(|head| head.log == last.log) {
                parts.push(Part { name: format!("{}.before-{}", head.log, head.size), start, head: *head });
                start = head.size;
            }
            parts.push(Part { name: last.log.to_string(), start, head: *last });
        }
        parts
    }

    fn parse_lines(text: &str) -> Option<Self> {
        let mut lines = text.lines().skip(1);
        let cluster = ClusterId::from_hex(lines.next()?.strip_prefix("cluster ")?)?;
        let at = Time(lines.next()?.strip_prefix("time ")?.parse().ok()?);
        let mut heads = Vec::new();
        let mut gaps = Vec::new();
        let mut before_gaps = Vec::new();
        for line in lines {
            let fields: Vec<&str> = line.split(' ').collect();
            match *fields.as_slice() {
                [kind @ ("log" | "before"), log, size, root] => {
                    let log = LogName::parse(log)?;
                    let size = size.parse().ok()?;
                    let root = Hash::from_base64(root)?;
                    let list = if kind == "log" { &mut heads } else { &mut before_gaps };
                    list.push(Head { log, size, root });
                }
                ["gap", log, start, end, cause] => gaps.push(Gap {
                    log: LogName::parse(log)?,
                    start: start.parse().ok()?,
                    end: end.parse().ok()?,
                    cause: GapCause::parse(cause)?,
                }),
                _ => return None,
            }
        }
        Some(Self { cluster, at, heads, gaps, before_gaps })
    }
}

impl std::fmt::Display for Manifest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        writeln!(f, "{HEADER}\ncluster {}\ntime {}", self.cluster, self.at.0)?;
        for head in &self.heads {
            writeln!(f, "log {} {} {}", head.log, head.size, head.root.to_base64())?;
        }
        for gap in &self.gaps {
            writeln!(f, "gap {} {} {} {}", gap.log, gap.start, gap.end, gap.cause.as_str())?;
        }
        for head in &self.before_gaps {
            writeln!(f, "before {} {} {}", head.log, head.size, head.root.to_base64())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use types::NodeId;

    use super::*;
    use crate::Checkpoint;

    #[test]
    fn round_trips_and_rejects_other_texts() {
        let cluster = ClusterId::from_hex("000102030405060708090a0b0c0d0e0f").expect("hex");
        let log = LogName::Node(NodeId(1));
        let head = Head { log, size: 88, root: Hash::empty_tree() };
        let manifest = Manifest {
            cluster,
            at: Time(1_795_358_000_000),
            heads: vec![Head { log: LogName::Cluster, size: 12, ..head }, head],
            gaps: vec![Gap { log, start: 0, end: 40, cause: GapCause::Pruned }],
            before_gaps: vec![Head { size: 50, ..head }],
        };
        let parts: Vec<_> = manifest.parts().into_iter().map(|part| (part.name, part.start, part.head.size)).collect();
        assert_eq!(parts, [("cluster".into(), 0, 12), ("node-1.before-50".into(), 0, 50), ("node-1".into(), 50, 88)]);
        let text = manifest.to_string();
        assert_eq!(Manifest::parse(&text), Ok(manifest));
        assert!(Checkpoint::parse(&text).is_err());
        for wrong in [
            head.checkpoint(cluster).to_string(),
            text.trim_end().to_owned(),
            text.replace("v1", "v2"),
            text.replace(" 88 ", " 088 "),
            text.replace("log cluster", "log node-1"),
            text.replace(" 0 40 ", " 41 40 "),
            text.replace("pruned", "gone"),
        ] {
            assert_eq!(Manifest::parse(&wrong), Err(ManifestError), "{wrong}");
        }
    }
}
