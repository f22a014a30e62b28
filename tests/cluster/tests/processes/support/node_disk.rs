//! An independent reader for a node's Raft files, following docs/spec/raft-files.md. It shares only the cryptographic
//! primitives with the server.
//!
//! The files are encrypted, so the tests must decrypt them to find a secret that was left unwrapped inside a log entry.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::Cluster;
use super::node_keys::NodeKeys;

const KIND_LOG: u8 = 1;
const KIND_SNAPSHOT: u8 = 2;
const PART_CHUNK: u8 = 1;

/// Reads and decrypts a node's Raft files using the seal passphrase. The node may be running.
pub(crate) struct NodeDisk {
    pub(crate) keys: NodeKeys,
    raft_dir: PathBuf,
    node_id: u64,
}

/// A decrypted Raft log entry.
pub(crate) struct LogEntry {
    pub(crate) term: u64,
    pub(crate) payload: Vec<u8>,
}

impl NodeDisk {
    /// Returns a reader for each node of the cluster.
    pub(crate) fn for_cluster(cluster: &Cluster) -> Vec<Self> {
        let passphrase = cluster.spec.passphrase.expect("cluster should use the passphrase seal");
        let open_disk = |dir: &Path, node| Self {
            keys: NodeKeys::open(dir, passphrase),
            raft_dir: dir.join("raft"),
            node_id: node,
        };
        cluster.nodes.iter().zip(1..).map(|(node, number)| open_disk(node.dir(), number)).collect()
    }

    /// Returns every entry in the log files, including entries that a later leader has superseded.
    pub(crate) fn entries(&self) -> Vec<LogEntry> {
        let mut entries = Vec::new();
        for (_, bytes) in self.files("log", "wal") {
            let mut rest = bytes.as_slice();
            // The framing is internal to raft-log, so try to decrypt an entry at every offset.
            while let Some((_, next)) = rest.split_first() {
                let (entry, after) = self.parse_entry(rest).unzip();
                entries.extend(entry);
                rest = after.unwrap_or(next);
            }
        }
        entries
    }

    /// Returns the decrypted state in each snapshot.
    pub(crate) fn snapshots(&self) -> Vec<Vec<u8>> {
        self.files("snapshots", "snapshot")
            .map(|(name, bytes)| self.decrypt_snapshot(&name, &bytes).expect("opens"))
            .collect()
    }

    /// Returns all decrypted entry payloads and snapshot states. The log is read first, so that entries purged in the
    /// meantime are covered by a snapshot.
    pub(crate) fn decrypted_contents(&self) -> Vec<Vec<u8>> {
        self.entries().into_iter().map(|entry| entry.payload).chain(self.snapshots()).collect()
    }

    /// Parses and decrypts `term(8) | index(8) | length(4) | ciphertext`. Returns the entry and the remaining bytes.
    fn parse_entry<'a>(&self, bytes: &'a [u8]) -> Option<(LogEntry, &'a [u8])> {
        let (term, rest) = bytes.split_first_chunk()?;
        let (index, rest) = rest.split_first_chunk()?;
        let (ciphertext, rest) = split_length_prefixed(rest)?;
        let term = u64::from_be_bytes(*term);
        let index = u64::from_be_bytes(*index);
        Some((
            LogEntry { term, payload: self.keys.decrypt_record(self.node_id, KIND_LOG, &[term, index], ciphertext)? },
            rest,
        ))
    }

    /// Decrypts a snapshot file named `<next index>-<term>` and concatenates its state chunks. Each record is `part(1)
    /// | length(4) | ciphertext`.
    fn decrypt_snapshot(&self, name: &str, bytes: &[u8]) -> Option<Vec<u8>> {
        let (next, term) = name.split_once('-')?;
        let next = next.parse().ok()?;
        let term = term.parse().ok()?;
        let mut rest = bytes.strip_prefix(b"CHsnaps1")?;
        let mut state = Vec::new();
        for number in 0.. {
            let Some((&part, record)) = rest.split_first() else { break };
            let (ciphertext, after) = split_length_prefixed(record)?;
            let plaintext = self.keys.decrypt_record(
                self.node_id,
                KIND_SNAPSHOT,
                &[term, next, number, part.into()],
                ciphertext,
            )?;
            if part == PART_CHUNK {
                state.extend(plaintext);
            }
            rest = after;
        }
        Some(state)
    }

    /// Returns the stem and contents of each file in `dir` with this extension. Skips files that are deleted before
    /// they are read.
    fn files(&self, dir: &str, extension: &str) -> impl Iterator<Item = (String, Vec<u8>)> {
        let dir_entries = std::fs::read_dir(self.raft_dir.join(dir)).expect("lists");
        dir_entries.map(|file| file.expect("should read a directory entry").path()).filter_map(move |path| {
            let name = path.file_name()?.to_str()?.strip_suffix(extension)?.strip_suffix('.')?;
            match std::fs::read(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => None,
                read => Some((name.to_owned(), read.expect("reads"))),
            }
        })
    }
}

/// Parses `length(4) | bytes`. Returns the bytes and the remaining input.
fn split_length_prefixed(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u32::from_be_bytes(*length) as usize)
}
