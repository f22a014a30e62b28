//! The file that holds the detector's checkpoint, and its transfer between nodes (docs/spec/detection.md §3).
//!
//! The payload is opaque here, so a follower stores checkpoints of any build.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kernel::common::data_dir::DataDir;
use kernel::common::errors::log_internal;
use kernel::node::unsealed::UnsealedNode;
use parking_lot::Mutex;
use proto::member::v1::{FetchDetectorCheckpointRequest, FetchDetectorCheckpointResponse};
use state::State;
use types::{ClusterId, Millis, Moment, NodeId, Refusal, RunningTime, Time};

/// The file's name in the data directory.
pub(crate) const FILE: &str = "detector.checkpoint";
/// The name while it is being written. It is fixed, so that crashes leave at most one such file.
const TEMPORARY_FILE: &str = "detector.checkpoint.tmp";
/// The last file from before a step of the clocks, or a long downtime.
const PREVIOUS_FILE: &str = "detector.checkpoint.previous";
/// A larger difference of time is a step. What was learned that far in the future would hide new events.
pub(crate) const STEP_MIN: Millis = Millis::from_hours(2);
/// That file is kept for this much running time, so that further steps of wrong clocks do not replace it.
const PREVIOUS_RETENTION: Millis = Millis::from_days(1);
const MAGIC: &[u8; 8] = b"CHDETCK2";
/// The magic, cluster ID, generation, log index, two times, payload length, payload CRC and header CRC.
const HEADER_BYTES: u64 = 8 + 16 + 8 + 8 + 16 + 8 + 4 + 4;
/// Maximum size of the payload, before and after compression.
const PAYLOAD_BYTES_MAX: u64 = 1 << 30;
/// Maximum size of one peer response.
const CHUNK_BYTES: u64 = 1 << 20;
/// Timeout for asking a peer for its header. A new leader waits this long for a peer that is hung.
const HEADER_TIMEOUT: Duration = Duration::from_millis(750);
/// Timeout for fetching a whole file.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);
const COMPRESSION_LEVEL: i32 = 1;

/// Serializes writes, which share [`TEMPORARY_FILE`].
static WRITING: Mutex<()> = Mutex::new(());

/// The cluster and generation to which the cursors in a checkpoint refer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Origin {
    cluster: ClusterId,
    generation: u64,
}

/// The start of a checkpoint file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Header {
    pub(crate) origin: Origin,
    /// The last Raft entry that the writer had applied. It tells which of two checkpoints is newer.
    pub(crate) index: u64,
    /// The latest time that the detector has run at.
    pub(crate) latest: Moment,
    length: u64,
    crc: u32,
}

impl Origin {
    pub(crate) fn new(cluster: ClusterId, state: &State) -> Self {
        Self { cluster, generation: state.generation().into() }
    }
}

impl Header {
    /// Parses the start of a file. Returns `None` if it is damaged or has another format.
    pub(crate) fn parse(file: &[u8]) -> Option<Self> {
        let (cluster, rest) = file.strip_prefix(MAGIC)?.split_first_chunk::<16>()?;
        let (generation, rest) = rest.split_first_chunk::<8>()?;
        let (index, rest) = rest.split_first_chunk::<8>()?;
        let (wall, rest) = rest.split_first_chunk::<8>()?;
        let (running, rest) = rest.split_first_chunk::<8>()?;
        let (length, rest) = rest.split_first_chunk::<8>()?;
        let header = Self {
            origin: Origin { cluster: ClusterId(*cluster), generation: u64::from_be_bytes(*generation) },
            index: u64::from_be_bytes(*index),
            latest: Moment {
                wall: Time(u64::from_be_bytes(*wall)),
                running: RunningTime(u64::from_be_bytes(*running)),
            },
            length: u64::from_be_bytes(*length),
            crc: u32::from_be_bytes(*rest.first_chunk::<4>()?),
        };
        (file.starts_with(&header.to_bytes()) && header.length <= PAYLOAD_BYTES_MAX).then_some(header)
    }

    fn to_bytes(self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        bytes.extend(self.origin.cluster.0);
        let numbers = [self.origin.generation, self.index, self.latest.wall.0, self.latest.running.0, self.length];
        bytes.extend(numbers.into_iter().flat_map(u64::to_be_bytes));
        bytes.extend(self.crc.to_be_bytes());
        let crc = crc32fast::hash(&bytes);
        bytes.extend(crc.to_be_bytes());
        bytes
    }
}

/// Compresses a payload and adds the header.
pub(crate) fn encode(origin: Origin, index: u64, latest: Moment, payload: &[u8]) -> io::Result<Vec<u8>> {
    let compressed = zstd::encode_all(payload, COMPRESSION_LEVEL)?;
    let header = Header { origin, index, latest, length: compressed.len() as u64, crc: crc32fast::hash(&compressed) };
    Ok([header.to_bytes(), compressed].concat())
}

/// Returns the payload of a file. Fails if the file is damaged or belongs to another cluster or generation.
pub(crate) fn decode(origin: Origin, file: &[u8]) -> io::Result<Vec<u8>> {
    let mut payload = Vec::new();
    zstd::Decoder::new(verify(origin, file)?)?.take(PAYLOAD_BYTES_MAX).read_to_end(&mut payload)?;
    Ok(payload)
}

/// Replaces the file atomically, and keeps the old one if there is a step between the two. This blocks.
pub(crate) fn write(dir: &DataDir, file: &[u8]) -> io::Result<()> {
    let _guard = WRITING.lock();
    let temporary = dir.join(TEMPORARY_FILE);
    let mut output = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    let written = output.write_all(file).and_then(|()| output.sync_all());
    if written.is_err() {
        // The disk is probably full, and the node needs the space.
        let _ = fs::remove_file(&temporary);
    }
    written?;
    let time_of = |name| Header::parse(&read_blocking(&dir.join(name), 0, HEADER_BYTES).ok()?).map(|own| own.latest);
    if let Some((old, new)) = time_of(FILE).zip(Header::parse(file))
        && old.wall.0.abs_diff(new.latest.wall.0) > STEP_MIN.0
        && time_of(PREVIOUS_FILE).is_none_or(|previous| old.running.since(previous.running) >= PREVIOUS_RETENTION)
    {
        fs::rename(dir.join(FILE), dir.join(PREVIOUS_FILE))?;
    }
    // The directory is not synced, because the old file is also a valid checkpoint.
    fs::rename(&temporary, dir.join(FILE))
}

/// Reads the file from before the last step. The result is empty if there is none. This blocks.
pub(crate) fn read_previous(dir: &DataDir) -> io::Result<Vec<u8>> {
    read_blocking(&dir.join(PREVIOUS_FILE), 0, HEADER_BYTES + PAYLOAD_BYTES_MAX)
}

/// Reads this node's file. The result is empty if there is none.
pub(crate) async fn read(dir: &Arc<DataDir>) -> io::Result<Vec<u8>> {
    read_range(dir, 0, HEADER_BYTES + PAYLOAD_BYTES_MAX).await
}

/// Returns the header of this node's file, if it has a valid one.
pub(crate) async fn local_header(dir: &Arc<DataDir>) -> Option<Header> {
    Header::parse(&read_range(dir, 0, HEADER_BYTES).await.ok()?)
}

/// Returns the header of a peer's file, if the peer responds and has a valid one.
pub(crate) async fn peer_header(unsealed: &UnsealedNode, peer: NodeId) -> Option<Header> {
    let response = tokio::time::timeout(HEADER_TIMEOUT, fetch_range(unsealed, peer, 0, HEADER_BYTES)).await;
    Header::parse(&response.ok()?.ok()?)
}

/// Fetches a peer's file and verifies its checksum. Fails if the peer has replaced the file since it sent `header`.
pub(crate) async fn fetch(unsealed: &UnsealedNode, peer: NodeId, header: Header) -> io::Result<Vec<u8>> {
    let fetch_all = async {
        let mut file = Vec::new();
        while (file.len() as u64) < HEADER_BYTES + header.length {
            let chunk = fetch_range(unsealed, peer, file.len() as u64, CHUNK_BYTES).await?;
            if chunk.is_empty() {
                break;
            }
            file.extend(chunk);
        }
        Ok::<_, io::Error>(file)
    };
    let file = tokio::time::timeout(FETCH_TIMEOUT, fetch_all).await??;
    tokio::task::spawn_blocking(move || verify(header.origin, &file).map(drop).map(|()| file)).await?
}

/// Serves a peer's request for a part of the file.
pub async fn serve(
    dir: &Arc<DataDir>,
    request: &FetchDetectorCheckpointRequest,
) -> Result<FetchDetectorCheckpointResponse, Refusal> {
    let data = read_range(dir, request.offset, request.length.min(CHUNK_BYTES)).await.map_err(log_internal)?;
    Ok(FetchDetectorCheckpointResponse { data })
}

/// Returns the compressed payload.
fn verify(origin: Origin, file: &[u8]) -> io::Result<&[u8]> {
    let header = Header::parse(file).ok_or_else(|| io::Error::other("its header is damaged"))?;
    if header.origin != origin {
        return Err(io::Error::other("it belongs to another cluster, or is from before a restore"));
    }
    let compressed = file.get(HEADER_BYTES as usize..).unwrap_or_default();
    if compressed.len() as u64 != header.length || crc32fast::hash(compressed) != header.crc {
        return Err(io::Error::other("its checksum does not match"));
    }
    Ok(compressed)
}

async fn read_range(dir: &Arc<DataDir>, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    let path = dir.join(FILE);
    tokio::task::spawn_blocking(move || read_blocking(&path, offset, length)).await?
}

fn read_blocking(path: &Path, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        file => file?,
    };
    file.seek(SeekFrom::Start(offset))?;
    let mut data = Vec::new();
    file.take(length).read_to_end(&mut data)?;
    Ok(data)
}

async fn fetch_range(unsealed: &UnsealedNode, peer: NodeId, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut client = unsealed.peer_client(peer).map_err(|refusal| io::Error::other(refusal.message))?;
    let response = client.fetch_detector_checkpoint(FetchDetectorCheckpointRequest { offset, length }).await;
    response.map(|response| response.into_inner().data).map_err(|status| io::Error::other(status.message().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORIGIN: Origin = Origin { cluster: ClusterId([1; 16]), generation: 1 };

    #[test]
    fn damaged_and_foreign_files_are_rejected() {
        let file = encode(ORIGIN, 7, Moment::default(), b"baselines").expect("encodes");
        assert_eq!(decode(ORIGIN, &file).expect("decodes"), b"baselines");
        assert!(decode(Origin { generation: 2, ..ORIGIN }, &file).is_err());
        assert!(decode(Origin { cluster: ClusterId([2; 16]), ..ORIGIN }, &file).is_err());
        for position in 0..file.len() {
            let mut changed = file.clone();
            changed[position] ^= 1;
            assert!(decode(ORIGIN, &changed).is_err(), "flipped byte {position}");
            assert!(decode(ORIGIN, &file[..position]).is_err(), "{position} bytes");
        }
    }

    #[test]
    fn last_file_from_before_a_step_is_kept() {
        let temporary = tempfile::tempdir().expect("creates a temporary directory");
        let dir = DataDir::open(&temporary.path().join("data")).expect("opens");
        let hours = |count: u64| Millis::from_hours(count).0;
        // The columns are wall time, running time, and the wall time of the file that is kept.
        for (wall, running, kept) in [
            (10, 1, None),
            (11, 2, None),
            (900, 2, Some(11)),
            (990, 2, Some(11)),
            (12, 30, Some(11)),
            (50, 30, Some(12)),
        ] {
            let latest = Moment { wall: Time(hours(wall)), running: RunningTime(hours(running)) };
            write(&dir, &encode(ORIGIN, 7, latest, b"baselines").expect("encodes")).expect("writes");
            let previous = Header::parse(&read_previous(&dir).expect("reads"));
            assert_eq!(previous.map(|header| header.latest.wall.0), kept.map(hours), "hour {wall}");
        }
    }

    #[tokio::test]
    async fn file_is_replaced_and_served_in_chunks() {
        let temporary = tempfile::tempdir().expect("creates a temporary directory");
        let dir = Arc::new(DataDir::open(&temporary.path().join("data")).expect("opens"));
        assert!(read(&dir).await.expect("reads").is_empty());
        for index in [7, 8] {
            write(&dir, &encode(ORIGIN, index, Moment::default(), b"baselines").expect("encodes")).expect("writes");
            assert_eq!(local_header(&dir).await.map(|header| header.index), Some(index));
        }
        write(&dir, &vec![0; CHUNK_BYTES as usize + 5]).expect("writes");
        for (offset, expected) in [(0, CHUNK_BYTES), (CHUNK_BYTES, 5), (2 * CHUNK_BYTES, 0)] {
            let chunk = serve(&dir, &FetchDetectorCheckpointRequest { offset, length: u64::MAX }).await;
            assert_eq!(chunk.expect("serves").data.len() as u64, expected);
        }
    }
}
