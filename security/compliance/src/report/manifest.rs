//! The text of a report's manifest, which the cluster signs as a note.
//!
//! The file names are fixed. A verifier therefore never opens a path that it read from a manifest.

use types::{ClusterId, Time};

use super::FILE_NAMES;

/// The first line. It distinguishes a report from the other notes that the same key signs.
const HEADER: &str = "chancery compliance report v1";

/// The hashes of a report's files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Manifest {
    /// The cluster that was assessed.
    pub cluster: ClusterId,
    /// The time of the assessment.
    pub time: Time,
    /// The SHA-256 of each file, in the order of [`FILE_NAMES`].
    pub digests: [[u8; 32]; 3],
}

/// The text is not the manifest of a report.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("not a report manifest: expected the line `chancery compliance report v1`, then cluster, time and file lines")]
pub struct ManifestError;

impl Manifest {
    /// Parses the text of a manifest, without signatures.
    ///
    /// # Errors
    /// Fails unless the text is in canonical form.
    pub fn parse(text: &str) -> Result<Self, ManifestError> {
        // Encoding the result again checks the header and the file names.
        Self::parse_lines(text).filter(|manifest| manifest.to_string() == text).ok_or(ManifestError)
    }

    /// Returns each file's name and SHA-256.
    pub fn files(&self) -> impl Iterator<Item = (&'static str, [u8; 32])> {
        FILE_NAMES.into_iter().zip(self.digests)
    }

    fn parse_lines(text: &str) -> Option<Self> {
        let mut lines = text.lines().skip(1);
        let cluster = ClusterId::from_hex(lines.next()?.strip_prefix("cluster ")?)?;
        let time = Time(lines.next()?.strip_prefix("time ")?.parse().ok()?);
        let mut digests = [[0; 32]; 3];
        for digest in &mut digests {
            hex::decode_to_slice(lines.next()?.split_once(' ')?.0, digest).ok()?;
        }
        Some(Self { cluster, time, digests })
    }
}

impl std::fmt::Display for Manifest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        writeln!(f, "{HEADER}\ncluster {}\ntime {}", self.cluster, self.time.0)?;
        // These lines have the format of `sha256sum`.
        self.files().try_for_each(|(name, digest)| writeln!(f, "{}  {name}", hex::encode(digest)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_spec_example_and_rejects_other_texts() {
        let cluster = ClusterId::from_hex("000102030405060708090a0b0c0d0e0f").expect("hex");
        let manifest =
            Manifest { cluster, time: Time(1_795_358_000_000), digests: [[0xaa; 32], [0xbb; 32], [0xcc; 32]] };
        let text = manifest.to_string();
        assert!(include_str!("../../../../docs/spec/compliance-report.md").contains(&format!("```\n{text}```")));
        assert_eq!(Manifest::parse(&text), Ok(manifest));
        for wrong in [
            String::new(),
            text.trim_end().to_owned(),
            text.replace("compliance report", "erasure receipt"),
            text.replace("v1", "v2"),
            text.replace("time 1", "time 01"),
            text.replace("aaaa", "AAAA"),
            text.replace("report.html", "../report.html"),
            text.replace("report.html", "/dev/zero"),
            format!("{text}{}  extra\n", "dd".repeat(32)),
        ] {
            assert_eq!(Manifest::parse(&wrong), Err(ManifestError), "{wrong}");
        }
    }
}
