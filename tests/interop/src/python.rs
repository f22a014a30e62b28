//! Manages a Python virtual environment under `target/` with the packages in `requirements.txt`.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns the path of the interpreter, creating the environment on first use. Reports `check` as skipped and returns
/// `None` if Python or its package index is unavailable.
#[must_use]
pub fn interpreter(check: &str) -> Option<PathBuf> {
    let venv_dir = crate::workspace_root().join("target/interop-venv");
    std::fs::create_dir_all(&venv_dir).expect("target directory should be writable");
    // Several test processes share the environment. The lock ensures that only one of them creates it. It is outside
    // the directory, which `--clear` empties.
    let lock = File::create(venv_dir.with_extension("lock")).expect("failed to create lock file");
    lock.lock().expect("locks");
    let requirements = Path::new(env!("CARGO_MANIFEST_DIR")).join("requirements.txt");
    let required = std::fs::read(&requirements).expect("requirements");
    let (python, installed) = (venv_dir.join("bin/python"), venv_dir.join("installed.txt"));
    if std::fs::read(&installed).is_ok_and(|current| current == required) {
        return Some(python);
    }
    let result = run(Command::new("python3").args(["-m", "venv", "--clear"]).arg(venv_dir.join("."))).and_then(|()| {
        run(Command::new(&python).args(["-m", "pip", "install", "--quiet", "--requirement"]).arg(&requirements))
    });
    match result {
        Ok(()) => {
            std::fs::write(&installed, &required).expect("target directory should be writable");
            Some(python)
        }
        Err(reason) => {
            crate::report_skipped(check, &reason);
            None
        }
    }
}

fn run(command: &mut Command) -> Result<(), String> {
    match command.output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
        Err(error) => Err(format!("{}: {error}", command.get_program().display())),
    }
}
