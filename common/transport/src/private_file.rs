//! Atomic writes and permission-checked reads for files that hold secrets or trust anchors.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// Default size limit. A larger file is treated as corrupt.
const MAX_FILE_BYTES: u64 = 1_024 * 1_024;
/// Size limit of a secret from a pipe. The whole buffer is allocated, because the size is not known.
const MAX_PIPE_BYTES: u64 = 64 * 1_024;
const GROUP_READ: u32 = 0o040;

/// An error from accessing a private file or directory.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// An I/O operation failed.
    #[error("`{}`: {source}", path.display())]
    Io {
        /// The affected path.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The file or directory is accessible to other users.
    #[error(
        "`{}` has mode {mode:04o}, which gives other users access: run chmod {expected:04o} on it", path.display()
    )]
    InsecurePermissions {
        /// The affected path.
        path: PathBuf,
        /// The actual permission bits.
        mode: u32,
        /// The required permission bits.
        expected: u32,
    },
    /// The file or directory is owned by another user.
    #[error("`{}` is owned by user {owner}, not by the current user", path.display())]
    WrongOwner {
        /// The affected path.
        path: PathBuf,
        /// The owner's user ID.
        owner: u32,
    },
    /// The path exists but is not a regular file.
    #[error("`{}` is not a regular file", path.display())]
    NotRegularFile {
        /// The affected path.
        path: PathBuf,
    },
    /// The file's content is invalid.
    #[error("`{}` is damaged: {reason}", path.display())]
    Damaged {
        /// The affected path.
        path: PathBuf,
        /// A description of the problem.
        reason: String,
    },
}

impl FileError {
    /// Returns whether the file or directory does not exist.
    #[must_use]
    pub fn is_missing(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }

    /// Creates an error for a file with invalid content.
    pub fn damaged(path: &Path, reason: impl std::fmt::Display) -> Self {
        Self::Damaged { path: path.to_owned(), reason: reason.to_string() }
    }

    fn io(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { path: path.to_owned(), source }
    }
}

/// An exclusive lock on a file, released on drop.
#[derive(Debug)]
pub struct FileLock(File);

impl FileLock {
    /// Acquires the lock, creating the file if needed. Returns `None` if the lock is already held.
    ///
    /// # Errors
    /// Fails if the file cannot be opened or locked.
    pub fn try_acquire(path: &Path) -> io::Result<Option<Self>> {
        let file = OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Self(file))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

impl Drop for FileLock {
    /// Unlocks explicitly. Closing is not enough, because a child process holds a copy of the descriptor between fork
    /// and exec.
    fn drop(&mut self) {
        if let Err(error) = self.0.unlock() {
            tracing::debug!(%error, "failed to unlock the file; closing it will release the lock");
        }
    }
}

/// Writes a file atomically, so that a crash leaves either the old or the new content. Writes a temporary file with
/// mode 0600 in the same directory, syncs it, renames it, and syncs the directory.
///
/// # Errors
/// Fails on an I/O error. The file is never left partially written.
pub fn write(path: &Path, content: &[u8]) -> Result<(), FileError> {
    write_temp_file(path, content)?.persist(path).map_err(|error| FileError::io(path)(error.error))?;
    sync_dir(parent_dir(path))
}

/// Checks that an output path is not a FIFO, device, directory or symbolic link. An atomic write would replace such a
/// path, and its readers would never see the data.
///
/// # Errors
/// Fails if the path exists and is not a regular file.
pub fn check_replaceable(path: &Path) -> Result<(), FileError> {
    match fs::symlink_metadata(path) {
        Ok(metadata) if !metadata.is_file() => Err(FileError::NotRegularFile { path: path.to_owned() }),
        // If the path cannot be inspected, let the write report the error.
        _ => Ok(()),
    }
}

/// Checks that [`write()`] can create or replace `path`. Call it before a request whose result would otherwise be lost.
///
/// # Errors
/// Fails in the cases of [`check_replaceable`], or if the directory is missing or not writable.
pub fn check_writable(path: &Path) -> Result<(), FileError> {
    check_replaceable(path)?;
    if path.as_os_str().as_encoded_bytes().ends_with(b"/") {
        return Err(FileError::NotRegularFile { path: path.to_owned() });
    }
    check_writable_dir(parent_dir(path))
}

/// Checks that files can be created in `dir`.
///
/// # Errors
/// Fails if the directory is missing or not writable.
pub fn check_writable_dir(dir: &Path) -> Result<(), FileError> {
    tempfile::tempfile_in(dir).map(drop).map_err(FileError::io(dir))
}

/// Like [`write()`], but never replaces an existing file.
///
/// # Errors
/// Fails if the file already exists, or on an I/O error.
pub fn write_new(path: &Path, content: &[u8]) -> Result<(), FileError> {
    write_temp_file(path, content)?.persist_noclobber(path).map_err(|error| FileError::io(path)(error.error))?;
    sync_dir(parent_dir(path))
}

fn write_temp_file(path: &Path, content: &[u8]) -> Result<NamedTempFile, FileError> {
    // tempfile uses O_EXCL and mode 0600, and removes the file unless it is persisted.
    let mut file = NamedTempFile::new_in(parent_dir(path)).map_err(FileError::io(path))?;
    file.write_all(content).and_then(|()| file.as_file().sync_all()).map_err(FileError::io(path))?;
    Ok(file)
}

/// Reads a file that only the current user can access (mode 0600 or stricter). The checks and the read use the same
/// descriptor, so the file cannot be swapped in between.
///
/// # Errors
/// Fails if the file is missing, too large, not a regular file, owned by another user, or accessible to other users.
pub fn read(path: &Path) -> Result<Vec<u8>, FileError> {
    read_up_to(path, MAX_FILE_BYTES)
}

/// Like [`read`], but returns `None` if the file is missing.
///
/// # Errors
/// Fails in the other cases of [`read`].
pub fn read_if_exists(path: &Path) -> Result<Option<Vec<u8>>, FileError> {
    match read(path) {
        Err(error) if error.is_missing() => Ok(None),
        result => result.map(Some),
    }
}

/// Like [`read`], with a size limit of `max_bytes`.
///
/// # Errors
/// Fails in the same cases as [`read`].
pub fn read_up_to(path: &Path, max_bytes: u64) -> Result<Vec<u8>, FileError> {
    read_checked(path, max_bytes, |metadata| check_private(path, metadata, 0o600))
}

/// Reads a secret that an operator supplies, such as a passphrase, a PIN, a join token or a TLS key.
///
/// Accepts what [`read`] accepts, and also a file that root owns and its group may read (mode 0440 or 0640), which is
/// how Kubernetes and systemd deliver secrets. Symbolic links are followed, and the checks apply to the target.
///
/// Also accepts a pipe, and blocks until its writer closes it. A named pipe has the same checks as a file. An inherited
/// one, such as `/dev/stdin` or `/dev/fd/63`, has none, because the parent process chose it.
///
/// # Errors
/// If the file is missing, too large, an empty pipe, owned by another user, or accessible to other users.
pub fn read_secret(path: &Path) -> Result<Vec<u8>, FileError> {
    let user = rustix::process::geteuid().as_raw();
    let check = |metadata: &fs::Metadata| check_secret(path, metadata.mode(), metadata.uid(), user);
    let Some(metadata) = pipe_metadata(path) else { return read_checked(path, MAX_FILE_BYTES, check) };
    let is_inherited = ["/dev/stdin", "/dev/fd", "/proc/self/fd"].iter().any(|prefix| path.starts_with(prefix));
    // Opening waits for a writer, so check first. Check again in case the path was swapped.
    if !is_inherited {
        check(&metadata)?;
    }
    let pipe = File::open(path).map_err(FileError::io(path))?;
    if !is_inherited {
        check(&pipe.metadata().map_err(FileError::io(path))?)?;
    }
    let content = read_limited(path, pipe, MAX_PIPE_BYTES, MAX_PIPE_BYTES)?;
    if content.is_empty() {
        let reason = "the pipe is empty: check the command that writes to it, and note that it can be read only once";
        return Err(FileError::io(path)(io::Error::other(reason)));
    }
    Ok(content)
}

/// Checks that a file which is read more than once is not a pipe.
///
/// # Errors
/// Fails if it is a pipe.
pub fn check_not_pipe(path: &Path) -> Result<(), FileError> {
    let reason = "it is a pipe, but it is read more than once: use a file, for example on a tmpfs";
    pipe_metadata(path).map_or(Ok(()), |_| Err(FileError::io(path)(io::Error::other(reason))))
}

fn pipe_metadata(path: &Path) -> Option<fs::Metadata> {
    fs::metadata(path).ok().filter(|metadata| metadata.file_type().is_fifo())
}

/// Applies the rules of [`read_secret`] for a process that runs as `user` to a file's `mode` and `owner`, without
/// opening the file.
///
/// # Errors
/// Fails if the owner is neither root nor `user`, or if the file is accessible to other users.
pub fn check_secret(path: &Path, mode: u32, owner: u32, user: u32) -> Result<(), FileError> {
    if owner != 0 && owner != user {
        return Err(FileError::WrongOwner { path: path.to_owned(), owner });
    }
    let allowed = if owner == 0 { GROUP_READ } else { 0 };
    if !is_private(mode & !allowed) {
        let expected = if owner == user { 0o600 } else { 0o440 };
        return Err(FileError::InsecurePermissions { path: path.to_owned(), mode: mode & 0o7777, expected });
    }
    Ok(())
}

/// Returns whether `mode` gives access only to the owner.
#[must_use]
pub const fn is_private(mode: u32) -> bool {
    mode & 0o077 == 0
}

fn read_checked(
    path: &Path,
    max_bytes: u64,
    check_metadata: impl FnOnce(&fs::Metadata) -> Result<(), FileError>,
) -> Result<Vec<u8>, FileError> {
    // O_NONBLOCK keeps a FIFO at this path from blocking the open before the check below rejects it.
    let flags = rustix::fs::OFlags::NONBLOCK.bits().cast_signed();
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path).map_err(FileError::io(path))?;
    let metadata = file.metadata().map_err(FileError::io(path))?;
    if !metadata.is_file() {
        return Err(FileError::NotRegularFile { path: path.to_owned() });
    }
    check_metadata(&metadata)?;
    read_limited(path, file, metadata.len().min(max_bytes), max_bytes)
}

/// Reads a file that is expected to have at most `bytes`.
fn read_limited(path: &Path, file: File, bytes: u64, max_bytes: u64) -> Result<Vec<u8>, FileError> {
    // Allocate the full size up front: reallocation would leave secrets in freed memory.
    let mut content = Vec::with_capacity(usize::try_from(bytes).unwrap_or_default().saturating_add(1));
    file.take(max_bytes + 1).read_to_end(&mut content).map_err(FileError::io(path))?;
    if content.len() as u64 > max_bytes {
        return Err(FileError::damaged(path, format_args!("it is larger than {max_bytes} bytes")));
    }
    Ok(content)
}

/// Removes a file if it exists.
///
/// # Errors
/// Fails on any I/O error other than `NotFound`.
pub fn remove(path: &Path) -> Result<(), FileError> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(FileError::io(path)(error)),
        _ => Ok(()),
    }
}

/// Creates a directory and its parents with mode 0700. An existing directory is checked with [`check_dir`].
///
/// # Errors
/// Fails on an I/O error, or if the directory does not pass the check.
pub fn create_dir(path: &Path) -> Result<(), FileError> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(FileError::io(path))?;
    check_dir(path)
}

/// Checks that a directory is private to the current user.
///
/// # Errors
/// Fails if the path is missing, not a directory, owned by another user, or accessible to other users.
pub fn check_dir(path: &Path) -> Result<(), FileError> {
    let metadata = fs::metadata(path).map_err(FileError::io(path))?;
    if !metadata.is_dir() {
        return Err(FileError::Io { path: path.to_owned(), source: io::ErrorKind::NotADirectory.into() });
    }
    check_private(path, &metadata, 0o700)
}

fn check_private(path: &Path, metadata: &fs::Metadata, expected: u32) -> Result<(), FileError> {
    let mode = metadata.permissions().mode() & 0o7777;
    if !is_private(mode) {
        return Err(FileError::InsecurePermissions { path: path.to_owned(), mode, expected });
    }
    let owner = metadata.uid();
    if owner != rustix::process::geteuid().as_raw() {
        return Err(FileError::WrongOwner { path: path.to_owned(), owner });
    }
    Ok(())
}

fn sync_dir(dir: &Path) -> Result<(), FileError> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(FileError::io(dir))
}

/// Returns the directory that contains `path`, which is `.` for a bare file name.
#[must_use]
pub fn parent_dir(path: &Path) -> &Path {
    match path.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => dir,
        _ => Path::new("."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_file_is_private_and_round_trips() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let path = dir.path().join("secret");
        write(&path, b"one").expect("writes");
        write(&path, b"two").expect("replaces");
        assert_eq!(read(&path).expect("reads"), b"two");
        assert_eq!(fs::metadata(&path).expect("metadata").permissions().mode() & 0o777, 0o600);
        assert!(write_new(&path, b"three").is_err());
        assert_eq!(read(&path).expect("reads"), b"two");
        assert_eq!(fs::read_dir(dir.path()).expect("lists").count(), 1, "a temporary file was left behind");
    }

    #[test]
    fn group_readable_secret_requires_root_owner() {
        let accepts = |mode, owner| check_secret(Path::new("secret"), mode, owner, 1_000).is_ok();
        for (mode, owner) in [(0o440, 0), (0o640, 0), (0o400, 0), (0o600, 1_000), (0o400, 1_000)] {
            assert!(accepts(mode, owner), "{mode:o} {owner}");
        }
        for (mode, owner) in [(0o444, 0), (0o644, 0), (0o460, 0), (0o442, 0), (0o440, 1_000), (0o400, 1_001)] {
            assert!(!accepts(mode, owner), "{mode:o} {owner}");
        }
    }

    #[test]
    fn path_in_missing_directory_is_not_writable() {
        let dir = tempfile::tempdir().expect("create temp dir");
        check_writable(&dir.path().join("file")).expect("a missing file is accepted");
        assert!(check_writable(&dir.path().join("missing/file")).is_err_and(|error| error.is_missing()));
        assert!(check_writable(&dir.path().join("missing/")).is_err());
        assert_eq!(fs::read_dir(dir.path()).expect("lists").count(), 0, "a temporary file was left behind");
    }

    #[test]
    fn only_regular_files_may_be_replaced() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let file = dir.path().join("file");
        let link = dir.path().join("link");
        check_replaceable(&file).expect("a missing file is accepted");
        write(&file, b"x").expect("writes");
        check_replaceable(&file).expect("a regular file is accepted");
        std::os::unix::fs::symlink(&file, &link).expect("links");
        for other in [link.as_path(), dir.path(), Path::new("/dev/null")] {
            assert!(matches!(check_replaceable(other), Err(FileError::NotRegularFile { .. })), "{}", other.display());
        }
    }

    #[test]
    fn insecure_modes_and_non_files_are_rejected() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let path = dir.path().join("secret");
        write(&path, b"x").expect("writes");
        for mode in [0o640, 0o604, 0o620, 0o601, 0o666] {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).expect("chmod");
            assert!(matches!(read(&path), Err(FileError::InsecurePermissions { .. })), "{mode:o}");
        }
        fs::set_permissions(&path, fs::Permissions::from_mode(0o400)).expect("chmod");
        assert_eq!(read(&path).expect("a stricter mode is accepted"), b"x");

        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o750)).expect("chmod");
        assert!(matches!(check_dir(dir.path()), Err(FileError::InsecurePermissions { .. })));
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o700)).expect("chmod");
        check_dir(dir.path()).expect("mode 0700 is accepted");
        assert!(read(dir.path()).is_err());
        assert!(read(&dir.path().join("missing")).expect_err("missing").is_missing());
    }
}
