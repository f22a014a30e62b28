//! The file operations that durability depends on, behind traits so that tests can inject failures.
//!
//! Reads use `std::fs` directly, because a failed read cannot lose data.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

/// Number of zero bytes preallocated after the last record. If the file does not grow, a sync writes only the records.
/// On ext4, with one record per sync, that takes 129 to 194 µs instead of 217 to 246 µs, and half the CPU time.
const PREALLOCATE_BYTES: usize = 256 * 1_024;

/// Makes all bytes durable that were appended to a file before the call. Another thread may append meanwhile.
pub(super) type SyncFn = Arc<dyn Fn() -> io::Result<()> + Send + Sync>;

/// Creates, opens and publishes segment files.
pub(super) trait Disk: Send + Sync + 'static {
    /// Creates an empty file, replacing any existing one.
    fn create(&self, path: &Path) -> io::Result<Box<dyn LogFile>>;
    /// Truncates a file to `len` bytes and opens it for appending.
    fn open(&self, path: &Path, len: u64) -> io::Result<Box<dyn LogFile>>;
    /// Renames a synced file to its final name and makes the rename durable.
    fn publish(&self, from: &Path, to: &Path) -> io::Result<()>;
}

/// An append-only file.
pub(super) trait LogFile: Send {
    /// Appends all of `bytes`. After an error, some of them may have been written.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()>;
    /// Returns the function that syncs the file.
    fn sync_fn(&self) -> SyncFn;
    /// Truncates the file to `len` bytes.
    fn truncate(&mut self, len: u64) -> io::Result<()>;
}

/// The [`Disk`] implementation that uses the real file system.
pub(super) struct RealDisk;

struct RealFile {
    file: Arc<File>,
    /// Offset of the next record.
    len: u64,
    /// End offset of the preallocated zeros.
    allocated_len: u64,
}

impl Disk for RealDisk {
    fn create(&self, path: &Path) -> io::Result<Box<dyn LogFile>> {
        Ok(Box::new(RealFile { file: Arc::new(File::create(path)?), len: 0, allocated_len: 0 }))
    }

    fn open(&self, path: &Path, len: u64) -> io::Result<Box<dyn LogFile>> {
        let file = Arc::new(OpenOptions::new().write(true).open(path)?);
        let mut log_file = RealFile { file, len, allocated_len: len };
        log_file.truncate(len)?;
        // Sync the truncation before appending, or a crash could bring back old bytes after the new ones.
        log_file.file.sync_all()?;
        Ok(Box::new(log_file))
    }

    fn publish(&self, from: &Path, to: &Path) -> io::Result<()> {
        std::fs::rename(from, to)?;
        let dir = to.parent().unwrap_or(Path::new("."));
        File::open(dir)?.sync_all()
    }
}

impl LogFile for RealFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, self.len)?;
        self.len += bytes.len() as u64;
        if self.len > self.allocated_len {
            self.preallocate();
        }
        Ok(())
    }

    fn sync_fn(&self) -> SyncFn {
        let file = Arc::clone(&self.file);
        Arc::new(move || file.sync_data())
    }

    fn truncate(&mut self, len: u64) -> io::Result<()> {
        self.file.set_len(len)?;
        self.len = len;
        self.allocated_len = len;
        Ok(())
    }
}

impl RealFile {
    /// Preallocates zeros after the last record. Best effort: appending continues without them if the disk is full.
    fn preallocate(&mut self) {
        self.allocated_len = self.len;
        match self.file.write_all_at(&vec![0; PREALLOCATE_BYTES], self.len) {
            Ok(()) => self.allocated_len += PREALLOCATE_BYTES as u64,
            Err(_) => drop(self.file.set_len(self.len)),
        }
    }
}
