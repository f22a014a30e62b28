//! Finds and runs the `chancery` binary.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Command;

use crate::{BoxError, WAIT_TIMEOUT};

/// Returns the binary that `CHANCERY_BIN` names, or else the `chancery` in the directory of this program.
///
/// # Errors
/// Fails if that file does not exist.
pub fn find_program() -> Result<PathBuf, BoxError> {
    let path = match std::env::var_os("CHANCERY_BIN").filter(|path| !path.is_empty()) {
        Some(path) => PathBuf::from(path),
        None => std::env::current_exe()?.with_file_name("chancery"),
    };
    if !path.is_file() {
        return Err(format!("`{}` does not exist: build it, or set CHANCERY_BIN", path.display()).into());
    }
    Ok(path)
}

/// Returns a command that does not inherit this process's `CHANCERY_*` variables.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("CHANCERY_")) {
        command.env_remove(name);
    }
    command
}

/// Returns [`WAIT_TIMEOUT`] as a value of `CHANCERY_TIMEOUT`, whose default is too short for a busy machine.
#[must_use]
pub fn cli_timeout() -> String {
    format!("{}s", WAIT_TIMEOUT.as_secs())
}
