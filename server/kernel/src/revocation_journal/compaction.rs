//! Removes the lines of a journal that only older backups need (docs/spec/revocation-journal.md §5). It needs no key,
//! and nodes can keep appending.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use audit::{JournalCompaction, plan_compaction};
use config::S3Location;
use types::{ClusterId, Generation};

use super::{is_at_path, objects, sync_parent_dir};
use crate::common::bucket::Bucket;

/// The oldest backup that a compacted journal must still cover.
#[derive(Clone, Copy, Debug)]
pub struct OldestBackup {
    /// The cluster that created it.
    pub cluster: ClusterId,
    /// Its generation and last log index.
    pub end: (Generation, u64),
}

/// Compacts the journal in a file or at an `s3://bucket/prefix` URL, and returns the number of bytes removed. Blocks.
/// An interrupted compaction leaves a valid journal, and can be repeated.
///
/// # Errors
/// Fails if the journal cannot be read or replaced, does not verify, or belongs to another cluster than the backup.
pub fn compact_journal(journal: &Path, backup: OldestBackup, dry_run: bool) -> io::Result<u64> {
    match S3Location::from_argument(journal).map_err(io::Error::other)? {
        Some(location) => compact_objects(&Bucket::open(&location)?, backup, dry_run),
        None => compact_file(&journal.canonicalize()?, backup, dry_run),
    }
}

pub(super) fn compact_objects(bucket: &Bucket, backup: OldestBackup, dry_run: bool) -> io::Result<u64> {
    let plan = plan(&objects::concatenate(bucket)?, backup)?;
    if !dry_run && !plan.head.is_empty() {
        objects::replace_start(bucket, &plan)?;
    }
    Ok(plan.removed_bytes())
}

fn compact_file(path: &Path, backup: OldestBackup, dry_run: bool) -> io::Result<u64> {
    let (mut file, mut bytes) = (OpenOptions::new().read(true).write(!dry_run).open(path)?, Vec::new());
    // Verification is slow, so it runs without the lock. Writers never change a complete line.
    file.read_to_end(&mut bytes)?;
    let plan = plan(&bytes, backup)?;
    if dry_run || plan.removed_bytes() == 0 {
        return Ok(plan.removed_bytes());
    }
    file.lock()?;
    if !is_at_path(&file, path)? {
        return Err(io::Error::other("another command has just replaced the journal: try again"));
    }
    let (temporary, metadata) = (path.with_added_extension("compacting"), file.metadata()?);
    match std::fs::remove_file(&temporary) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut compacted = File::create_new(&temporary)?;
    std::os::unix::fs::fchown(&compacted, Some(metadata.uid()), Some(metadata.gid()))?;
    compacted.set_permissions(metadata.permissions())?;
    // A node must not append to the new file before the rename is durable.
    compacted.lock()?;
    compacted.write_all(&plan.head)?;
    file.seek(SeekFrom::Start(plan.replaced_bytes))?;
    io::copy(&mut file, &mut compacted)?;
    compacted.sync_all()?;
    std::fs::rename(&temporary, path)?;
    sync_parent_dir(path)?;
    Ok(plan.removed_bytes())
}

fn plan(bytes: &[u8], backup: OldestBackup) -> io::Result<JournalCompaction> {
    plan_compaction(bytes, backup.cluster, backup.end).map_err(|error| match error {
        audit::JournalError::ForeignLine(_) => io::Error::other("the journal and the backup are of different clusters"),
        error => io::Error::new(io::ErrorKind::InvalidData, error),
    })
}
