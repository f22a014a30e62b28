//! Child processes of a development cluster: the servers, the agent and the workloads of the background traffic.
//!
//! A child exits when its stdin closes, so none outlives `dev`, even if `dev` is killed. Each child has its own process
//! group, so Ctrl-C reaches only `dev`, which then stops the children in order.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use tokio::process::{Child, Command};

use crate::step_error::StepError;

/// Time that a child has to shut down gracefully.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// A child process and its log file.
#[derive(Debug)]
pub(crate) struct Process {
    name: String,
    child: Child,
    log: PathBuf,
}

/// Builds the command for a child process. Removes the user's environment settings, which refer to another cluster.
pub(crate) fn command(program: &Path, arguments: &[OsString]) -> Command {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::piped()).kill_on_drop(true).process_group(0);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text == "SPIFFE_ENDPOINT_SOCKET" || (text.starts_with("CHANCERY_") && !text.starts_with("CHANCERY_LOG_")) {
            command.env_remove(&name);
        }
    }
    command
}

impl Process {
    /// Starts `program`, appending its stdout and stderr to `log`.
    pub(crate) fn start(name: &str, program: &Path, arguments: &[OsString], log: &Path) -> io::Result<Self> {
        let with_path =
            |path: &Path, error: io::Error| io::Error::new(error.kind(), format!("`{}`: {error}", path.display()));
        let output = File::options().create(true).append(true).open(log).map_err(|error| with_path(log, error))?;
        let child = command(program, arguments)
            .stdout(Stdio::from(output.try_clone()?))
            .stderr(Stdio::from(output))
            .spawn()
            .map_err(|error| with_path(program, error))?;
        Ok(Self { name: name.to_owned(), child, log: log.to_owned() })
    }

    /// Kills the process with SIGKILL.
    pub(crate) async fn kill(&mut self) -> io::Result<()> {
        self.child.kill().await
    }

    /// Closes the process's stdin to make it shut down, and kills it if it is still running after five seconds.
    pub(crate) async fn stop(mut self) {
        drop(self.child.stdin.take());
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, self.child.wait()).await.is_err() {
            let _ = self.child.kill().await;
        }
    }

    /// Fails if the process has exited. The error includes its name and the last line of its log.
    pub(crate) fn check_running(&mut self) -> Result<(), StepError> {
        match self.child.try_wait()? {
            None => Ok(()),
            Some(status) => {
                Err(StepError::new(format!("{} exited with {status}: {}", self.name, last_line(&self.log))))
            }
        }
    }
}

fn last_line(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    text.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or("no log output").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn child_exits_when_stdin_closes() {
        let dir = tempfile::tempdir().expect("temp dir");
        let script = ["-c", "cat; echo finished >&2"].map(OsString::from);
        let log = dir.path().join("log");
        Process::start("cat", Path::new("sh"), &script, &log).expect("starts").stop().await;
        assert_eq!(last_line(&log), "finished");
    }

    #[tokio::test]
    async fn exited_child_error_includes_last_log_line() {
        let dir = tempfile::tempdir().expect("temp dir");
        let script: Vec<OsString> = ["-c", "echo starting; echo error: port in use >&2; exit 3"].map(Into::into).into();
        let log = dir.path().join("log");
        let mut process = Process::start("node-1", Path::new("sh"), &script, &log).expect("starts");
        process.child.wait().await.expect("should finish");
        let message = process.check_running().expect_err("ended").to_string();
        assert!(message.contains("node-1 exited with exit status: 3: error: port in use"), "{message}");
    }
}
