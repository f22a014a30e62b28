//! Truncates, flips and zeroes every byte of a recorded log. The log must either open with all acknowledged entries, or
//! be rejected and left unmodified.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use openraft::RaftLogReader;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use types::{ClusterId, NodeId};

use crate::config::Config;
use crate::storage::log;
use crate::testkit::PlaintextCipher;
use crate::type_config::{Entry, EntryPayload, LogId, Payload, Vote, log_id};

/// Contents of a log directory, by file name.
type Files = BTreeMap<OsString, Vec<u8>>;

/// A recorded log and watermark file, with the vote and entries that the log must contain.
struct RecordedLog {
    files: Files,
    watermark: Vec<u8>,
    vote: Vote,
    entries: Vec<Entry>,
}

fn config(dir: &Path) -> Config {
    // Use small files, so that closed files get corrupted too.
    Config { log_chunk_bytes: 640, ..Config::new(ClusterId([1; 16]), NodeId(1), dir) }
}

fn entry(term: u64, index: u64) -> Entry {
    let length = usize::try_from(index * 7 % 31).unwrap();
    Entry { log_id: log_id(term, index), payload: EntryPayload::Normal(Payload(vec![0xa5; length])) }
}

/// Records a log with votes, entries, a truncation, a commit hint and a purge. The watermark covers entries up to
/// `watermark_index`, or all entries if that is `None`.
async fn record(watermark_index: Option<u64>) -> RecordedLog {
    let dir = tempfile::tempdir().unwrap();
    let config = config(dir.path());
    let mut store = log::open(&config, Arc::new(PlaintextCipher)).unwrap();
    store.save_vote(&Vote::new(1, 1)).await.unwrap();
    store.blocking_append((0..9).map(|index| entry(1, index))).await.unwrap();
    store.advance_watermark().unwrap();
    store.truncate_after(Some(log_id(1, 5))).await.unwrap();
    let vote = Vote::new(2, 2);
    store.save_vote(&vote).await.unwrap();
    for index in 6..20 {
        store.blocking_append([entry(2, index)]).await.unwrap();
        if watermark_index == Some(index) {
            break;
        }
    }
    store.save_committed(Some(log_id(2, 8))).await.unwrap();
    store.purge(log_id(1, 3)).await.unwrap();
    store.advance_watermark().unwrap();
    let watermark_bytes = fs::read(&config.watermark_path).unwrap();
    if let Some(from) = watermark_index {
        for index in from + 1..20 {
            store.blocking_append([entry(2, index)]).await.unwrap();
        }
    }
    drop(store);
    let last = watermark_index.unwrap_or(19);
    let entries = (4..=last).map(|index| entry(if index < 6 { 1 } else { 2 }, index)).collect();
    RecordedLog { files: read_all(&config.log_dir()), watermark: watermark_bytes, vote, entries }
}

fn read_all(dir: &Path) -> Files {
    let read = |entry: std::io::Result<fs::DirEntry>| {
        let path = entry.unwrap().path();
        (path.file_name().unwrap().to_owned(), fs::read(path).unwrap())
    };
    fs::read_dir(dir).unwrap().map(read).collect()
}

/// Opens a log from `files` and checks its contents if it is accepted.
async fn open(recorded: &RecordedLog, files: &Files, corruption: &str) -> Outcome {
    let dir = tempfile::tempdir().unwrap();
    let config = config(dir.path());
    fs::create_dir_all(config.log_dir()).unwrap();
    for (name, bytes) in files {
        fs::write(config.log_dir().join(name), bytes).unwrap();
    }
    fs::write(&config.watermark_path, &recorded.watermark).unwrap();
    let mut store = match log::open(&config, Arc::new(PlaintextCipher)) {
        Ok(store) => store,
        Err(_) => {
            assert_eq!(&read_all(&config.log_dir()), files, "{corruption}: a rejected log must not be modified");
            return Outcome::Refused;
        }
    };
    assert_eq!(store.read_vote().await.unwrap(), Some(recorded.vote), "{corruption}: wrong vote");
    let first = recorded.entries[0].log_id.index;
    let last = recorded.entries[recorded.entries.len() - 1].log_id.index;
    let stored = store.try_get_log_entries(first..=last).await.unwrap();
    assert_eq!(stored, recorded.entries, "{corruption}: acknowledged entries differ");
    let end = store.get_log_state().await.unwrap().last_log_id;
    assert!(end >= recorded.entries.last().map(|entry| entry.log_id), "{corruption}: log ends early at {end:?}");
    let beyond: Vec<LogId> = store.try_get_log_entries(last + 1..).await.unwrap().iter().map(|e| e.log_id).collect();
    let expected: Vec<LogId> = (last + 1..).take(beyond.len()).map(|index| log_id(2, index)).collect();
    assert_eq!(beyond, expected, "{corruption}: log has a gap");
    Outcome::Opened
}

#[derive(PartialEq, Eq, Debug)]
enum Outcome {
    Opened,
    Refused,
}

/// Applies each kind of corruption throughout each file. Returns how many times the log was opened and how many times
/// it was rejected.
async fn try_all_corruptions(recorded: &RecordedLog) -> (usize, usize) {
    type CorruptFn = fn(&mut Vec<u8>, usize);
    let corruptions: [(&str, CorruptFn, usize); 5] = [
        ("cut", |bytes, offset| bytes.truncate(offset), 1),
        ("bit flipped", |bytes, offset| bytes[offset] ^= 1 << (offset % 8), 1),
        ("zeroed to the end", |bytes, offset| bytes[offset..].fill(0), 1),
        ("eight bytes zeroed", |bytes, offset| bytes.iter_mut().skip(offset).take(8).for_each(|byte| *byte = 0), 3),
        ("preceding half zeroed", |bytes, offset| bytes[offset / 2..offset].fill(0), 5),
    ];
    let mut counts = (0, 0);
    for (name, bytes) in recorded.files.iter().filter(|(_, bytes)| !bytes.is_empty()) {
        for (label, corruption, step) in corruptions {
            for offset in (0..bytes.len()).step_by(step) {
                let mut files = recorded.files.clone();
                corruption(files.get_mut(name).unwrap(), offset);
                match open(recorded, &files, &format!("{label} at {offset} of {}", name.display())).await {
                    Outcome::Opened => counts.0 += 1,
                    Outcome::Refused => counts.1 += 1,
                }
            }
        }
        let mut files = recorded.files.clone();
        files.remove(name);
        open(recorded, &files, &format!("without {}", name.display())).await;
    }
    counts
}

#[tokio::test]
async fn corruption_is_detected_or_harmless() {
    let recorded = record(None).await;
    assert_eq!(open(&recorded, &recorded.files, "nothing").await, Outcome::Opened);
    assert!(recorded.files.values().filter(|bytes| !bytes.is_empty()).count() >= 2, "expected more than one log file");
    let (opened, refused) = try_all_corruptions(&recorded).await;
    assert!(refused > 1_000 && opened < refused / 10, "{opened} opened, {refused} refused");
}

#[tokio::test]
async fn torn_tail_truncation_keeps_entries_below_watermark() {
    let recorded = record(Some(12)).await;
    assert_eq!(open(&recorded, &recorded.files, "nothing").await, Outcome::Opened);
    let (opened, refused) = try_all_corruptions(&recorded).await;
    assert!(opened > 100 && refused > 500, "{opened} opened, {refused} refused");
}
