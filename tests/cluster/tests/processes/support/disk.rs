//! What Raft has written, read as docs/spec/raft-files.md says, by code that shares only the primitives with the node's.
//!
//! Those files are encrypted as a whole: a search of their bytes finds no secret, even if an entry holds one in clear.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use super::Cluster;
use super::secrets::NodeKeys;

const LOG: u8 = 1;
const SNAPSHOT: u8 = 2;
const CHUNK: u8 = 1;

/// The data folder of a node, which may be running, for somebody who knows the passphrase.
pub(crate) struct Disk {
    pub(crate) keys: NodeKeys,
    raft: PathBuf,
    node: u64,
}

/// An entry of the log, opened.
pub(crate) struct Entry {
    pub(crate) term: u64,
    pub(crate) payload: Vec<u8>,
}

impl Disk {
    /// That of each node.
    pub(crate) fn all(cluster: &Cluster) -> Vec<Self> {
        let passphrase = cluster.plan.passphrase.expect("a seal that a test can open");
        let of = |dir: &Path, node| Self { keys: NodeKeys::open(dir, passphrase), raft: dir.join("raft"), node };
        cluster.nodes.iter().zip(1..).map(|(node, number)| of(node.dir(), number)).collect()
    }

    /// Every entry in the files of the log, also those that a later leader has overruled.
    pub(crate) fn entries(&self) -> Vec<Entry> {
        let mut entries = Vec::new();
        for (_, bytes) in self.files("log", "wal") {
            let mut rest = bytes.as_slice();
            // The frames are raft-log's own business: an entry is wherever one opens.
            while let Some((_, next)) = rest.split_first() {
                let (entry, after) = self.entry(rest).unzip();
                entries.extend(entry);
                rest = after.unwrap_or(next);
            }
        }
        entries
    }

    /// The state in each snapshot.
    pub(crate) fn snapshots(&self) -> Vec<Vec<u8>> {
        self.files("snapshots", "snapshot").map(|(name, bytes)| self.state(&name, &bytes).expect("opens")).collect()
    }

    /// Entries and states. The log is read first: what leaves it meanwhile is in a snapshot by then.
    pub(crate) fn opened(&self) -> Vec<Vec<u8>> {
        self.entries().into_iter().map(|entry| entry.payload).chain(self.snapshots()).collect()
    }

    /// `term(8) | index(8) | length(4) | sealed`, and what follows.
    fn entry<'a>(&self, bytes: &'a [u8]) -> Option<(Entry, &'a [u8])> {
        let (term, rest) = bytes.split_first_chunk()?;
        let (index, rest) = rest.split_first_chunk()?;
        let (sealed, rest) = counted(rest)?;
        let (term, index) = (u64::from_be_bytes(*term), u64::from_be_bytes(*index));
        Some((Entry { term, payload: self.keys.open_record(self.node, LOG, &[term, index], sealed)? }, rest))
    }

    /// The chunks among records of `part(1) | length(4) | sealed`, in a file named `<next index>-<term>`.
    fn state(&self, name: &str, bytes: &[u8]) -> Option<Vec<u8>> {
        let (next, term) = name.split_once('-')?;
        let (next, term) = (next.parse().ok()?, term.parse().ok()?);
        let (mut rest, mut state) = (bytes.strip_prefix(b"CHsnaps1")?, Vec::new());
        for number in 0.. {
            let Some((&part, record)) = rest.split_first() else { break };
            let (sealed, after) = counted(record)?;
            let opened = self.keys.open_record(self.node, SNAPSHOT, &[term, next, number, part.into()], sealed)?;
            if part == CHUNK {
                state.extend(opened);
            }
            rest = after;
        }
        Some(state)
    }

    /// Name and bytes of each such file that is still there when its turn comes.
    fn files(&self, folder: &str, extension: &str) -> impl Iterator<Item = (String, Vec<u8>)> {
        let listed = std::fs::read_dir(self.raft.join(folder)).expect("lists");
        listed.map(|file| file.expect("a file").path()).filter_map(move |path| {
            let name = path.file_name()?.to_str()?.strip_suffix(extension)?.strip_suffix('.')?;
            match std::fs::read(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => None,
                read => Some((name.to_owned(), read.expect("reads"))),
            }
        })
    }
}

/// `length(4) | bytes`, and what follows.
fn counted(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(u32::from_be_bytes(*length) as usize)
}
