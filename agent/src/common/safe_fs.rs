//! File system helpers that guard against tampering by other local users.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt};
use std::path::Path;

use rustix::fs::{Mode, OFlags};

/// Creates `dir` if it is missing, and checks that other users cannot replace files in it. A sticky directory may be
/// writable by others, because they cannot replace our files there.
///
/// # Errors
/// Fails if the owner is neither root nor the agent's user, if others can write it and it is not sticky, or on an I/O
/// error.
pub(crate) fn ensure_dir(dir: &Path) -> io::Result<()> {
    // With the default mode, a umask of 002 would create a directory that fails the check.
    fs::DirBuilder::new().recursive(true).mode(0o755).create(dir)?;
    check_dir(dir)
}

/// Like [`ensure_dir`], but also checks that other users can neither create files in `dir` nor replace `dir` itself.
/// Ancestor directories are checked too, because the owner of one could redirect the agent to another directory.
///
/// # Errors
/// Fails if `dir` is writable by others, or if it or an ancestor fails the checks of [`ensure_dir`].
pub(crate) fn ensure_dir_strict(dir: &Path) -> io::Result<()> {
    ensure_dir(dir)?;
    if fs::metadata(dir)?.mode() & 0o022 != 0 {
        return Err(writable_by_others_error(dir));
    }
    let canonical = dir.canonicalize()?;
    dir.ancestors().chain(canonical.ancestors()).try_for_each(check_dir)
}

fn check_dir(dir: &Path) -> io::Result<()> {
    let metadata = fs::metadata(dir)?;
    let owner = metadata.uid();
    if owner != 0 && owner != rustix::process::geteuid().as_raw() {
        let message =
            format!("directory `{}` is owned by uid {owner}; use one owned by root or the agent's user", dir.display());
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, message));
    }
    if metadata.mode() & 0o022 != 0 && metadata.mode() & 0o1000 == 0 {
        return Err(writable_by_others_error(dir));
    }
    Ok(())
}

fn writable_by_others_error(dir: &Path) -> io::Error {
    let message = format!("directory `{}` is writable by group or others: run chmod go-w on it", dir.display());
    io::Error::new(io::ErrorKind::PermissionDenied, message)
}

/// Opens an untrusted file for reading, without following a symlink or blocking.
///
/// # Errors
/// Fails if the file cannot be opened or is not a regular file.
pub(crate) fn open_regular_file(path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("not a regular file")) }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn strict_check_covers_ancestors() {
        let parent = tempfile::tempdir().expect("create temp dir");
        let ancestor = parent.path().join("app");
        let dir = parent.path().join("app/tls");
        ensure_dir_strict(&dir).expect("all ancestors are safe");
        fs::set_permissions(&ancestor, fs::Permissions::from_mode(0o777)).expect("set permissions");
        ensure_dir(&dir).expect("the directory itself is safe");
        let error = ensure_dir_strict(&dir).expect_err("a world-writable ancestor should be rejected");
        assert!(error.to_string().contains("app`"), "{error}");
        fs::set_permissions(&ancestor, fs::Permissions::from_mode(0o755)).expect("set permissions");
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o1777)).expect("set permissions");
        assert!(
            ensure_dir(&dir).is_ok() && ensure_dir_strict(&dir).is_err(),
            "the strict check should reject a sticky directory"
        );
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o755)).expect("set permissions");
        let link = parent.path().join("link");
        symlink(&dir, &link).expect("create symlink");
        ensure_dir_strict(&link).expect("a symlink to a safe directory is safe");
        fs::set_permissions(&ancestor, fs::Permissions::from_mode(0o777)).expect("set permissions");
        let error = ensure_dir_strict(&link).expect_err("the ancestors of a symlink target should be checked");
        assert!(error.to_string().contains("app`"), "{error}");
    }

    #[test]
    fn opens_only_regular_files() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let file = dir.path().join("file");
        let link = dir.path().join("link");
        fs::write(&file, "1").expect("writes");
        symlink(&file, &link).expect("create symlink");
        assert!(
            open_regular_file(&file).is_ok()
                && open_regular_file(&link).is_err()
                && open_regular_file(dir.path()).is_err()
        );
    }
}
