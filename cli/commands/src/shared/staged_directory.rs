//! Publishes an output directory only when it is complete.

use std::path::{Path, PathBuf};
use std::{fs, io};

use cli_common::{Exit, Failure};

/// Returns the absolute path of `out`, which must be an empty directory or not exist.
pub(crate) fn resolve_target(out: &Path) -> Result<PathBuf, Failure> {
    let path = match fs::read_dir(out).map(|mut entries| entries.next().is_none()) {
        Ok(true) => fs::canonicalize(out),
        Ok(false) => {
            let message = format!("`{}` is not empty", out.display());
            return Err(Failure::new(Exit::Conflict, message).hint("pass a new directory as `--out`"));
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => std::path::absolute(out),
        Err(error) => Err(error),
    };
    path.map_err(|error| Failure::from_file_error("write to", out, &error))
}

/// Syncs a finished directory and renames it to `target`.
pub(crate) fn publish(staging: &Path, target: &Path) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::fs::syncfs(fs::File::open(staging)?)?;
    #[cfg(not(target_os = "linux"))]
    rustix::fs::sync();
    fs::rename(staging, target)
}
