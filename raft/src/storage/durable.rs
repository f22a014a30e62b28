//! Crash-safe file replacement (write a temporary file, fsync, rename, fsync the directory), and removal of large files
//! without stalling other syncs.

use std::io::{self, Write};
use std::path::Path;

use crate::system::fs::{self, File, OpenOptions};
use crate::system::sync_dir;

/// Atomically replaces a small file. Blocks until it is durable.
pub(crate) fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut file = File::create(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    publish(&temporary, path)
}

/// Renames a synced file to its final path. Blocks until the rename is durable.
pub(crate) fn publish(temporary: &Path, path: &Path) -> io::Result<()> {
    fs::rename(temporary, path)?;
    sync_parent_dir(path)
}

/// Number of bytes by which a file is shortened in each step of its removal.
const TRUNCATE_STEP_BYTES: u64 = 2 << 20;

/// Removes a large file by truncating it in steps. Otherwise the file system frees all its blocks in one journal
/// transaction, which stalls concurrent log syncs (70 ms for 90 MB on ext4).
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    shrink(path, u64::MAX).map(drop)
}

/// Like [`remove`], but only cuts `bytes_max` bytes off a file that is longer. Returns whether the file was removed.
pub(crate) fn shrink(path: &Path, bytes_max: u64) -> io::Result<bool> {
    let file = OpenOptions::new().write(true).open(path)?;
    let mut length = file.metadata()?.len();
    let kept = length.saturating_sub(bytes_max);
    while length > kept.max(TRUNCATE_STEP_BYTES) {
        length -= TRUNCATE_STEP_BYTES;
        file.set_len(length)?;
    }
    drop(file);
    if kept > 0 { Ok(false) } else { fs::remove_file(path).map(|()| true) }
}

/// Syncs the parent directory of `path`, which makes the creation or removal of `path` durable.
pub(crate) fn sync_parent_dir(path: &Path) -> io::Result<()> {
    let dir = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    sync_dir(dir)
}
