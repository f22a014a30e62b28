//! Runs a tour workload as a child process and reads its events.

use std::ffi::OsString;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStderr, ChildStdout};
use tokio::time::timeout;

use crate::process::command;
use crate::step_error::StepError;
use crate::wait::WAIT_TIMEOUT;
use crate::workload::WorkloadEvent;

/// Maximum wait for a workload's next event, or for it to exit. It exceeds the workload's own time limits, whose errors
/// say more.
const WORKLOAD_TIMEOUT: Duration = WAIT_TIMEOUT.saturating_mul(2);
/// Maximum number of bytes read from a workload's stderr.
const STDERR_BYTES_MAX: u64 = 16 * 1_024;

/// A running workload.
#[derive(Debug)]
pub(crate) struct Workload {
    name: String,
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    stderr: ChildStderr,
}

impl Workload {
    /// Starts `program` as `dev-workload` with the given flags, subcommand and arguments.
    pub(crate) fn start(program: &Path, socket: &Path, subcommand: &[&str]) -> Result<Self, StepError> {
        let mut arguments: Vec<OsString> = vec!["dev-workload".into(), "--socket".into(), socket.into()];
        arguments.extend(subcommand.iter().map(Into::into));
        let mut child = command(program, &arguments)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(StepError::io(program))?;
        let pipes = child.stdout.take().zip(child.stderr.take());
        let (stdout, stderr) =
            pipes.ok_or_else(|| StepError::new("cannot capture the workload's stdout and stderr"))?;
        let name = program.file_name().unwrap_or_default().to_string_lossy().into_owned();
        Ok(Self { name, child, lines: BufReader::new(stdout).lines(), stderr })
    }

    /// Returns the next event. If the workload exits instead, returns its stderr as the error.
    pub(crate) async fn next_event(&mut self) -> Result<WorkloadEvent, StepError> {
        let line = timeout(WORKLOAD_TIMEOUT, self.lines.next_line()).await;
        let line = line.map_err(|_| StepError::new(format!("timed out waiting for output from {}", self.name)))??;
        match line {
            Some(line) => Ok(serde_json::from_str(&line)?),
            None => Err(self.read_error().await),
        }
    }

    /// Waits for the workload to exit, and fails unless it succeeded.
    pub(crate) async fn wait(mut self) -> Result<(), StepError> {
        let status = timeout(WORKLOAD_TIMEOUT, self.child.wait()).await;
        let status = status.map_err(|_| StepError::new(format!("timed out waiting for {} to exit", self.name)))??;
        if status.success() { Ok(()) } else { Err(self.read_error().await) }
    }

    async fn read_error(&mut self) -> StepError {
        let mut message = String::new();
        let mut stderr = (&mut self.stderr).take(STDERR_BYTES_MAX);
        let _ = timeout(WORKLOAD_TIMEOUT, stderr.read_to_string(&mut message)).await;
        let message = message.trim().strip_prefix("error: ").unwrap_or(message.trim());
        StepError::new(format!(
            "{}: {}",
            self.name,
            if message.is_empty() { "exited without an error message" } else { message }
        ))
    }
}
