//! Removes the files of an `init` that did not finish.

use std::fs;
use std::path::{Component, Path, PathBuf};

/// The paths that a command is about to fill. Dropping this removes their content, unless [`Created::keep`] was called.
#[derive(Debug, Default)]
pub(super) struct Created {
    /// Files, and directories that were missing or empty.
    filled: Vec<PathBuf>,
    /// Directories that were missing, deepest first. They are removed only if they are empty.
    missing: Vec<PathBuf>,
}

impl Created {
    /// Records a file that this command has just created.
    #[cfg(feature = "server")]
    pub(super) fn file(&mut self, path: &Path) {
        self.filled.push(path.to_owned());
    }

    /// Records a directory before it is created or filled. What it holds is left alone if it is not empty now.
    #[cfg(feature = "server")]
    pub(super) fn dir(&mut self, path: &Path) {
        if is_missing_or_empty(path) {
            self.filled.push(path.to_owned());
        }
        self.parents(path);
    }

    /// Records the missing directories of `path`, including itself.
    pub(super) fn parents(&mut self, path: &Path) {
        self.missing
            .extend(path.ancestors().filter(|dir| !dir.exists() && !leaves_missing_dir(dir)).map(Path::to_owned));
        self.missing.sort_by(|a, b| b.cmp(a));
    }

    /// Keeps everything that was recorded.
    pub(super) fn keep(&mut self) {
        self.filled.clear();
        self.missing.clear();
    }
}

impl Drop for Created {
    /// Ignores errors, because the command is already failing with a more useful one.
    fn drop(&mut self) {
        for path in &self.filled {
            let Ok(entries) = fs::read_dir(path) else {
                let _ = fs::remove_file(path);
                continue;
            };
            for entry in entries.flatten() {
                let _ = fs::remove_file(entry.path()).or_else(|_| fs::remove_dir_all(entry.path()));
            }
        }
        for dir in &self.missing {
            let _ = fs::remove_dir(dir);
        }
    }
}

/// Returns false for a file, and for a directory that has entries or cannot be read. Also for `missing/../used`, which
/// is not found only until `missing` is created.
#[cfg(feature = "server")]
pub(super) fn is_missing_or_empty(dir: &Path) -> bool {
    match fs::read_dir(dir) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == std::io::ErrorKind::NotFound && !dir.is_symlink() && !leaves_missing_dir(dir),
    }
}

/// Returns whether `..` follows a directory that does not exist.
fn leaves_missing_dir(path: &Path) -> bool {
    path.ancestors().any(|dir| dir.ends_with(Component::ParentDir) && !dir.exists())
}

#[cfg(all(test, feature = "server"))]
mod tests {
    use super::*;

    #[test]
    fn only_new_content_is_removed() {
        let base = tempfile::tempdir().expect("temp dir");
        let [new, empty, used] = ["a/b/new", "empty", "used"].map(|name| base.path().join(name));
        fs::create_dir(&empty).expect("creates");
        fs::create_dir_all(used.join("old")).expect("creates");
        let mut created = Created::default();
        for dir in [&new, &empty, &base.path().join("missing/../used")] {
            created.dir(dir);
            fs::create_dir_all(dir.join("raft/log")).expect("creates");
        }
        drop(created);
        assert!(!base.path().join("a").exists());
        assert!(empty.exists() && is_missing_or_empty(&empty));
        assert!(used.join("old").exists());
    }
}
