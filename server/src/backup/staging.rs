//! Installs the files of a restored or recovered node in its data directory, atomically.
//!
//! The files are written to `.restoring` inside the data directory, so neither its parent nor another file system is needed.
//! Renaming that directory to `.restored` is the commit point. [`finish`] then moves the files into place; it is idempotent, and
//! a starting node runs it too, in case the command was killed.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use chancery_client::private_file::FileError;

use crate::folder::{Folder, FolderError};
use crate::membership::{Membership, NODE_FILE};

/// The directory with files that are still being written. A node ignores it, and the next attempt clears it.
pub(super) const INCOMPLETE: &str = ".restoring";
/// The directory with complete files that are not all in place yet.
pub(super) const COMMITTED: &str = ".restored";
/// The lock file of a [`Folder`].
pub(super) const LOCK: &str = "lock";

/// Commits the files in [`INCOMPLETE`], which must be synced, and moves them into place.
pub(super) fn commit(data: &Folder) -> Result<(), FolderError> {
    rename(&data.join(INCOMPLETE), &data.join(COMMITTED))?;
    sync(data.path())?;
    finish(data)
}

/// Moves committed files into place, if there are any. They replace those of the previous generation.
///
/// # Errors
/// If a file cannot be moved or removed.
pub(crate) fn finish(data: &Folder) -> Result<(), FolderError> {
    let staged = data.join(COMMITTED);
    if !staged.exists() {
        return Ok(());
    }
    // node.json moves last, so until then it names the previous node, whose own audit log exists nowhere else.
    if let Some(old) = Membership::read(data)?.filter(|_| staged.join("audit").exists() && data.join("audit").exists())
    {
        rename(&data.join("audit"), &data.join(&format!("audit.{}", old.node())))?;
    }
    data.remove("authority.sealed")?;
    let entries = fs::read_dir(&staged).and_then(Iterator::collect::<io::Result<Vec<_>>>).map_err(io_error(&staged))?;
    let mut names: Vec<_> = entries.iter().map(fs::DirEntry::file_name).filter(|name| name != LOCK).collect();
    names.sort_by_key(|name| name == NODE_FILE);
    for name in names {
        let target = data.path().join(&name);
        if target.is_dir() {
            fs::remove_dir_all(&target).map_err(io_error(&target))?;
        }
        rename(&staged.join(&name), &target)?;
        sync(data.path())?;
    }
    fs::remove_dir_all(&staged).map_err(io_error(&staged))?;
    sync(data.path())
}

fn rename(from: &Path, to: &Path) -> Result<(), FolderError> {
    fs::rename(from, to).map_err(io_error(to))
}

fn sync(directory: &Path) -> Result<(), FolderError> {
    File::open(directory).and_then(|file| file.sync_all()).map_err(io_error(directory))
}

fn io_error(path: &Path) -> impl Fn(io::Error) -> FolderError {
    move |source| FileError::Io { path: path.to_owned(), source }.into()
}

#[cfg(test)]
mod tests {
    use types::{ClusterId, NodeId, TrustDomain};

    use super::*;

    fn write_node(directory: &Path, node: u64) -> Folder {
        let folder = Folder::open(directory).expect("opens");
        let domain = TrustDomain::parse("example.org").expect("a name");
        Membership::new(ClusterId([1; 16]), NodeId(node), domain).write(&folder).expect("writes");
        for name in ["audit", "raft"] {
            fs::create_dir(folder.join(name)).expect("creates");
            fs::write(folder.join(name).join(node.to_string()), "").expect("writes");
        }
        folder
    }

    #[test]
    fn an_interrupted_installation_is_completed() {
        let steps = [("audit", "audit.node-2"), (".restored/audit", "audit")];
        for done in 0..=steps.len() {
            let temporary = crate::folder::tests::temporary();
            let data = write_node(temporary.path(), 2);
            drop(write_node(&data.join(COMMITTED), 1_000));
            for (from, to) in &steps[..done] {
                fs::rename(data.join(from), data.join(to)).expect("renames");
            }
            finish(&data).expect("finishes");
            assert_eq!(Membership::read(&data).expect("reads").map(|own| own.node()), Some(NodeId(1_000)));
            for kept in ["audit/1000", "raft/1000", "audit.node-2/2"] {
                assert!(data.join(kept).exists(), "{kept} after {done} steps");
            }
            assert!(!data.join("raft/2").exists() && !data.join(COMMITTED).exists());
        }
    }
}
