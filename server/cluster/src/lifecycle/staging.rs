//! Installs the files of a restored or recovered node in its data directory, atomically.
//!
//! The files are written to `.restoring` inside the data directory, so neither its parent nor another file system is needed.
//! Renaming that directory to `.restored` is the commit point. [`finish`] then moves the files into place; it is idempotent, and
//! a starting node runs it too, in case the command was killed.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use kernel::common::data_dir::{DataDir, DataDirError};
use kernel::common::node_file::{HALTED_FILE, Membership, NODE_FILE};
use transport::private_file::FileError;

use crate::backup::last_run::LAST_RUN_FILE;

/// The directory with files that are still being written. A node ignores it, and the next attempt clears it.
pub(crate) const INCOMPLETE: &str = ".restoring";
/// The directory with complete files that are not all in place yet.
pub(crate) const COMMITTED: &str = ".restored";
/// The name of a [`DataDir`]'s lock file.
pub(crate) const LOCK: &str = "lock";

/// Commits the files in [`INCOMPLETE`], which must be synced, and moves them into place.
pub(crate) fn commit(data: &DataDir) -> Result<(), DataDirError> {
    rename(&data.join(INCOMPLETE), &data.join(COMMITTED))?;
    sync(data.path())?;
    finish(data)
}

/// Moves any committed files into place, replacing those of the previous generation.
///
/// # Errors
/// Fails if a file cannot be moved or removed.
pub fn finish(data: &DataDir) -> Result<(), DataDirError> {
    let staged = data.join(COMMITTED);
    if !staged.exists() {
        return Ok(());
    }
    // Keep the previous node's audit log, because it may have records that were not copied. node.json is moved
    // last, so it still has that node's ID.
    if let Some(old) = Membership::read(data)?.filter(|_| staged.join("audit").exists() && data.join("audit").exists())
    {
        rename(&data.join("audit"), &data.join(&format!("audit.{}", old.node())))?;
    }
    data.remove("authority.sealed")?;
    data.remove(HALTED_FILE)?;
    data.remove(LAST_RUN_FILE)?;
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

fn rename(from: &Path, to: &Path) -> Result<(), DataDirError> {
    fs::rename(from, to).map_err(io_error(to))
}

fn sync(directory: &Path) -> Result<(), DataDirError> {
    File::open(directory).and_then(|file| file.sync_all()).map_err(io_error(directory))
}

fn io_error(path: &Path) -> impl Fn(io::Error) -> DataDirError {
    move |source| FileError::Io { path: path.to_owned(), source }.into()
}

#[cfg(test)]
mod tests {
    use types::{ClusterId, NodeId, TrustDomain};

    use super::*;

    fn write_node(directory: &Path, node: u64) -> DataDir {
        let dir = DataDir::open(directory).expect("opens");
        let domain = TrustDomain::parse("example.org").expect("valid name");
        Membership::new(ClusterId([1; 16]), NodeId(node), domain).write(&dir).expect("writes");
        for name in ["audit", "raft"] {
            fs::create_dir(dir.join(name)).expect("creates");
            fs::write(dir.join(name).join(node.to_string()), "").expect("writes");
        }
        dir
    }

    #[test]
    fn finish_completes_interrupted_installation() {
        let steps = [("audit", "audit.node-2"), (".restored/audit", "audit")];
        for done in 0..=steps.len() {
            let temporary = crate::tests::temporary();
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
