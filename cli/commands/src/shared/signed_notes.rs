//! Fetches and opens signed manifests and checkpoints, and reads the leaves that they cover.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use audit::manifest::{Manifest, Part};
use audit::note::NoteVerifier;
use audit::{Checkpoint, Chunk, Frontier, Gap, Head, LogName};
use chancery_client::proto::audit::v1::{GetHeadsRequest, GetHeadsResponse, ReadLeavesRequest};
use chancery_client::{Client, Error};
use cli_common::output::note;
use cli_common::{Exit, Failure};

/// Maximum size of a file with a signed note or a key.
const NOTE_BYTES_MAX: u64 = types::limits::MESSAGE_BYTES_MAX as u64;

/// A node's `GetHeads` response, with its verified manifest.
pub(crate) struct Heads {
    pub(crate) response: GetHeadsResponse,
    pub(crate) key: NoteVerifier,
    pub(crate) manifest: Manifest,
}

/// A head from a checkpoint or manifest that the user saved earlier.
pub(crate) struct SavedHead {
    pub(crate) file: String,
    pub(crate) head: Head,
}

impl Heads {
    /// Requests heads that cover all records written so far on the reachable nodes.
    pub(crate) async fn request(node: &Client) -> Result<GetHeadsResponse, Error> {
        node.audit().get_heads(GetHeadsRequest { catch_up: true }).await
    }

    /// Calls [`Heads::request`] and [`Heads::open`].
    pub(crate) async fn fetch(node: &Client) -> Result<Self, Failure> {
        Self::open(Self::request(node).await?)
    }

    /// Verifies the manifest with the key in the same response, which TLS authenticates.
    pub(crate) fn open(response: GetHeadsResponse) -> Result<Self, Failure> {
        let invalid = |reason: String| Failure::new(Exit::Unverified, format!("the node's manifest: {reason}"));
        let key = response.public_key.parse::<NoteVerifier>().map_err(|error| invalid(error.to_string()))?;
        let manifest = open_manifest(&response.manifest, &key).map_err(invalid)?;
        Ok(Self { response, key, manifest })
    }

    /// Returns the committed head of `log` and its signed checkpoint.
    pub(crate) fn checkpoint(&self, log: LogName) -> Result<(Head, String), Failure> {
        self.checkpoint_covering(log, u64::MAX)
    }

    /// Like [`Heads::checkpoint`], but returns the head before the next gap if one follows record `index`.
    pub(crate) fn checkpoint_covering(&self, log: LogName, index: u64) -> Result<(Head, String), Failure> {
        let Some(part) = self.manifest.parts().into_iter().rfind(|part| part.head.log == log && part.start <= index)
        else {
            let message = format!("the cluster has no audit log `{log}`");
            return Err(Failure::new(Exit::NotFound, message).hint("chancery audit status"));
        };
        Ok((part.head, self.signed_checkpoint(&part)?))
    }

    /// Returns the signed checkpoint of a part of the manifest.
    pub(crate) fn signed_checkpoint(&self, Part { name, head, .. }: &Part) -> Result<String, Failure> {
        match self.response.checkpoints.get(name) {
            Some(note) if open_checkpoint(note, &self.key) == Ok(*head) => Ok(note.clone()),
            _ => Err(Failure::new(Exit::Unverified, format!("the node sent no valid checkpoint of log `{name}`"))),
        }
    }
}

/// Verifies a signed manifest.
pub(crate) fn open_manifest(note: &str, key: &NoteVerifier) -> Result<Manifest, String> {
    let text = key.open(note).map_err(|error| error.to_string())?;
    let manifest = Manifest::parse(&text).map_err(|error| error.to_string())?;
    if key.cluster() == Some(manifest.cluster) { Ok(manifest) } else { Err("it is from another cluster".to_owned()) }
}

/// Verifies a signed checkpoint.
pub(crate) fn open_checkpoint(note: &str, key: &NoteVerifier) -> Result<Head, String> {
    let text = key.open(note).map_err(|error| error.to_string())?;
    let checkpoint = Checkpoint::parse(&text).map_err(|error| error.to_string())?;
    key.cluster().and_then(|cluster| checkpoint.head(cluster)).ok_or_else(|| "it is from another cluster".to_owned())
}

/// Reads and verifies a file that `audit checkpoint` wrote, with or without `--log`. Omits empty logs, with which any
/// data is consistent.
pub(crate) fn read_saved(path: &Path, key: &NoteVerifier, earlier: &[NoteVerifier]) -> Result<Vec<SavedHead>, Failure> {
    let note = read_note(path).map_err(|error| Failure::from_file_error("read", path, &error))?;
    let key = find_signer(&note, key, earlier);
    let heads = open_manifest(&note, key).map(|manifest| manifest.heads);
    let heads = heads.or_else(|_| open_checkpoint(&note, key).map(|head| vec![head]));
    let file = path.display().to_string();
    let heads = heads.map_err(|reason| Failure::new(Exit::Unverified, format!("cannot verify `{file}`: {reason}")))?;
    Ok(heads.into_iter().filter(|head| head.size > 0).map(|head| SavedHead { file: file.clone(), head }).collect())
}

/// Returns the key with which to open `note`: `key`, unless only one of the same cluster's `earlier` keys signed it.
pub(crate) fn find_signer<'a>(note: &str, key: &'a NoteVerifier, earlier: &'a [NoteVerifier]) -> &'a NoteVerifier {
    let mut keys = std::iter::once(key).chain(earlier);
    keys.find(|other| other.cluster() == key.cluster() && other.open(note).is_ok()).unwrap_or(key)
}

/// Parses the value of `--key`: a public key, or a file that contains one.
pub(crate) fn read_key(key_or_file: &str) -> Result<NoteVerifier, Failure> {
    let from_file = || read_note(Path::new(key_or_file)).ok()?.trim().parse::<NoteVerifier>().ok();
    key_or_file.trim().parse::<NoteVerifier>().ok().or_else(from_file).ok_or_else(|| {
        Failure::new(Exit::Invalid, "`--key` is neither a valid public key nor a readable file that contains one")
            .hint("pass the output of `chancery audit public-key`")
    })
}

/// Reads a small text file. Invalid UTF-8 is replaced, which invalidates any signature.
pub(crate) fn read_note(path: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&read_file(path, NOTE_BYTES_MAX)?).into_owned())
}

/// Reads a regular file of at most `max_bytes`.
pub(crate) fn read_file(path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
    let metadata = std::fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() > max_bytes {
        return Err(io::Error::other(format!("it is not a regular file of at most {max_bytes} bytes")));
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(max_bytes).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns the first index of `log`, at or after `index`, that is in none of the gaps.
pub(crate) fn skip_gaps(gaps: &[Gap], log: LogName, mut index: u64) -> u64 {
    while let Some(gap) = gaps.iter().find(|gap| gap.log == log && (gap.start..gap.end).contains(&index)) {
        index = gap.end;
    }
    index
}

/// Reads the first leaves in `from..until` that a node has, or `None` if it has none. They may start after `from`.
pub(crate) async fn read_leaves(node: &Client, log: LogName, from: u64, until: u64) -> Result<Option<Chunk>, Failure> {
    let request = ReadLeavesRequest { log: log.to_string(), start_index: from, end_index: until };
    let response = node.audit().read_leaves(request).await?;
    if response.leaves.is_empty() {
        return Ok(None);
    }
    let start = Frontier::from_peak_bytes(response.start_index, &response.frontier);
    match start.map(|start| Chunk { start, leaves: response.leaves }) {
        Some(chunk) if (from..until).contains(&chunk.start.size()) && chunk.end() <= until => Ok(Some(chunk)),
        _ => Err(Failure::new(Exit::Unverified, format!("the node sent an invalid range of log `{log}`"))),
    }
}

/// Warns about each node that did not respond, because the signed heads may omit its newest records.
pub(crate) fn warn_unreachable(heads: &Heads) {
    for node in &heads.response.unreachable_nodes {
        note(&format!("warning: {} did not respond, so its newest records may not be included", types::NodeId(*node)));
    }
}
