//! Disk space reserved for audit records. When the disk is full, the reserve is released in chunks, so that
//! cryptographic operations continue until it runs out. It is refilled when the disk has space again.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, fallocate, fstatvfs};

/// Minimum amount released at a time, because file systems free whole blocks.
const CHUNK_BYTES: u64 = 1_024 * 1_024;
/// Free space needed before an exhausted store accepts records again.
const RESUME_FREE_BYTES: u64 = 8 * CHUNK_BYTES;
/// Minimum time between attempts to refill the reserve.
const REFILL_INTERVAL: Duration = Duration::from_secs(10);

/// A preallocated file next to the logs.
pub(super) struct Reserve {
    path: PathBuf,
    target_bytes: u64,
    state: Mutex<ReserveFile>,
    /// Set when a write found the disk full and no reserve was left to release.
    exhausted: AtomicBool,
}

struct ReserveFile {
    file: File,
    remaining_bytes: u64,
    last_refill_attempt: Instant,
}

impl Reserve {
    /// Allocates the reserve. If the disk lacks the space, logs a warning and starts with an empty reserve.
    pub(super) fn open(path: &Path, target_bytes: u64) -> io::Result<Self> {
        let file = File::options().create(true).truncate(false).write(true).open(path)?;
        let mut state = ReserveFile { file, remaining_bytes: 0, last_refill_attempt: Instant::now() };
        match state.fill(target_bytes) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                state.file.set_len(0)?;
                tracing::warn!(path = %path.display(), target_bytes, "not enough disk space for the audit reserve");
            }
            other => other?,
        }
        Ok(Self { path: path.to_owned(), target_bytes, state: Mutex::new(state), exhausted: AtomicBool::new(false) })
    }

    /// Returns the remaining size of the reserve in bytes.
    pub(super) fn remaining_bytes(&self) -> u64 {
        self.state.lock().remaining_bytes
    }

    /// Returns the size of the full reserve in bytes.
    pub(super) const fn target_bytes(&self) -> u64 {
        self.target_bytes
    }

    /// Releases space for `bytes` bytes to the file system. Returns false if nothing could be released.
    pub(super) fn release(&self, bytes: u64) -> bool {
        let mut state = self.state.lock();
        let remaining = state.remaining_bytes.saturating_sub(bytes.max(CHUNK_BYTES));
        if state.remaining_bytes == 0 || state.file.set_len(remaining).is_err() {
            self.exhausted.store(true, Ordering::Relaxed);
            return false;
        }
        state.remaining_bytes = remaining;
        tracing::warn!(path = %self.path.display(), remaining_bytes = remaining, "the disk is full: using the audit reserve");
        true
    }

    /// Returns true if a write exhausted the reserve and the disk is still full, so that nothing can be recorded.
    pub(super) fn is_exhausted(&self) -> bool {
        if !self.exhausted.load(Ordering::Relaxed) {
            return false;
        }
        let is_full = free_bytes(&self.state.lock().file) < RESUME_FREE_BYTES;
        self.exhausted.store(is_full, Ordering::Relaxed);
        is_full
    }

    /// Refills a depleted reserve if the disk has twice its size free. Cheap to call often.
    pub(super) fn refill(&self) {
        let mut state = self.state.lock();
        if state.remaining_bytes < self.target_bytes && state.last_refill_attempt.elapsed() >= REFILL_INTERVAL {
            state.last_refill_attempt = Instant::now();
            self.refill_now(&mut state);
        }
    }

    fn refill_now(&self, state: &mut ReserveFile) {
        if free_bytes(&state.file) / 2 < self.target_bytes {
            return;
        }
        let remaining_bytes = state.remaining_bytes;
        if let Err(error) = state.fill(self.target_bytes) {
            tracing::warn!(path = %self.path.display(), %error, "cannot refill the audit reserve");
            // Release the blocks that the failed attempt allocated, and keep the previous reserve.
            let _ = state.file.set_len(remaining_bytes);
        }
    }
}

fn free_bytes(file: &File) -> u64 {
    fstatvfs(file).map_or(0, |fs| fs.f_bavail.saturating_mul(fs.f_frsize))
}

impl ReserveFile {
    fn fill(&mut self, bytes: u64) -> io::Result<()> {
        if bytes > 0 {
            fallocate(&self.file, FallocateFlags::empty(), 0, bytes)?;
        }
        // An earlier configuration may have reserved more.
        self.file.set_len(bytes)?;
        self.remaining_bytes = bytes;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn allocates_releases_and_refills_blocks() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("reserve");
        let blocks = || std::fs::metadata(&path).expect("file exists").blocks() * 512;
        let reserve = Reserve::open(&path, 3 * CHUNK_BYTES).expect("opens");
        assert!(blocks() >= 3 * CHUNK_BYTES, "the file must not be sparse");
        assert!(reserve.release(1));
        assert_eq!(reserve.remaining_bytes(), 2 * CHUNK_BYTES);
        assert!(blocks() < 3 * CHUNK_BYTES);
        assert!(reserve.release(5 * CHUNK_BYTES));
        assert_eq!((reserve.remaining_bytes(), blocks()), (0, 0));
        assert!(!reserve.release(1), "the reserve is exhausted");
        reserve.refill_now(&mut reserve.state.lock());
        assert_eq!(reserve.remaining_bytes(), 3 * CHUNK_BYTES);
        drop(reserve);
        assert_eq!(Reserve::open(&path, 2 * CHUNK_BYTES).expect("opens").remaining_bytes(), 2 * CHUNK_BYTES);
        assert_eq!(Reserve::open(&path, 0).expect("opens").remaining_bytes(), 0);
    }
}
