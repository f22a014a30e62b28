//! A file that exists while a log may have acknowledged records that are not synced (docs/spec/audit.md §5).
//!
//! It identifies the kernel's cache of the file system. If the next process finds the same cache, nothing was lost.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

/// The marker of one log.
pub(super) struct Marker {
    dir: PathBuf,
    path: PathBuf,
}

impl Marker {
    pub(super) fn new(dir: &Path) -> Self {
        Self { dir: dir.to_owned(), path: dir.join("unsynced") }
    }

    /// Creates the file durably. Fails if it exists, so that an unreported loss is never overwritten.
    pub(super) fn create(&self) -> io::Result<()> {
        let mut file = File::create_new(&self.path)?;
        let written = file.write_all(cache_id(&self.dir).unwrap_or_default().as_bytes());
        written.and_then(|()| file.sync_all()).and_then(|()| self.sync_dir()).inspect_err(|_| self.remove())
    }

    /// Removes the file. A failure causes only a needless report.
    pub(super) fn remove(&self) {
        let _ = fs::remove_file(&self.path).and_then(|()| self.sync_dir());
    }

    /// Empties the file, if it exists, after a disk error that may have dropped records from the cache.
    pub(super) fn invalidate(&self) {
        let _ = File::options().write(true).truncate(true).open(&self.path);
    }

    /// Returns the index before which records may be missing from a log that was just recovered with `size` records.
    pub(super) fn possible_loss(&self, size: u64) -> Option<u64> {
        let text = match fs::read_to_string(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            text => text.unwrap_or_default(),
        };
        if cache_id(&self.dir).is_some_and(|id| id == text) {
            self.remove();
            return None;
        }
        // The file keeps the index, in case the node restarts again before it has reported the loss.
        let index = text.parse().unwrap_or(size);
        let _ = fs::write(&self.path, index.to_string());
        Some(index)
    }

    fn sync_dir(&self) -> io::Result<()> {
        File::open(&self.dir)?.sync_all()
    }
}

/// Returns text that changes when the host boots or the file system of `dir` is mounted again, as when a volume is
/// reattached. For ext4 and XFS, Linux gives each mounted device a directory in sysfs with a new inode number.
pub(super) fn cache_id(dir: &Path) -> Option<String> {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let device = rustix::fs::stat(dir).ok()?.st_dev;
    let link = fs::read_link(format!("/sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device)));
    let name = link.ok()?.file_name()?.to_str()?.to_owned();
    let mount = ["ext4", "xfs"].iter().find_map(|kind| rustix::fs::stat(format!("/sys/fs/{kind}/{name}")).ok())?;
    Some(format!("{} {name} {}", boot.trim(), mount.st_ino))
}
