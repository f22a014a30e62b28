//! Runs a baseline server, an agent or a single measurement in a child process by re-executing this binary.
//!
//! The parent writes a line to the child's stdin to request its resource usage, and the child replies with one line of
//! JSON. The child exits when its stdin closes, so it never outlives the benchmark.

use std::ffi::OsStr;
use std::io::{BufRead, Write};
use std::process::Stdio;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{ChildStdin, ChildStdout, Command};
use tokio_util::sync::CancellationToken;

use crate::BoxError;
use crate::usage::Usage;

/// The parent's handle to a child process.
pub(crate) struct Child {
    process: tokio::process::Child,
    stdin: ChildStdin,
    stdout: Lines<BufReader<ChildStdout>>,
}

impl Child {
    /// Starts this binary with the given arguments.
    pub(crate) fn start<S: AsRef<OsStr>>(arguments: impl IntoIterator<Item = S>) -> Result<Self, BoxError> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut process = command.spawn()?;
        let stdin = process.stdin.take().ok_or("the child has no stdin")?;
        let stdout = BufReader::new(process.stdout.take().ok_or("the child has no stdout")?).lines();
        Ok(Self { process, stdin, stdout })
    }

    /// Writes a line to the child's stdin.
    pub(crate) async fn write_line(&mut self, line: &str) -> Result<(), BoxError> {
        self.stdin.write_all(format!("{line}\n").as_bytes()).await?;
        Ok(self.stdin.flush().await?)
    }

    /// Reads the next line from the child's stdout and parses it as JSON.
    pub(crate) async fn read_json<T: DeserializeOwned>(&mut self) -> Result<T, BoxError> {
        let line = self.stdout.next_line().await?.ok_or("the child process exited; see stderr for the reason")?;
        Ok(serde_json::from_str(&line)?)
    }

    /// Returns the child's resource usage so far.
    pub(crate) async fn usage(&mut self) -> Result<Usage, BoxError> {
        self.write_line("usage").await?;
        self.read_json().await
    }

    /// Closes the child's stdin and waits for it to exit.
    pub(crate) async fn stop(self) -> Result<(), BoxError> {
        let Self { mut process, stdin, stdout } = self;
        drop((stdin, stdout));
        let status = process.wait().await?;
        if status.success() { Ok(()) } else { Err(format!("the child process failed: {status}").into()) }
    }
}

/// Serves the parent's usage requests on a dedicated thread. The returned token is canceled when stdin closes.
pub(crate) fn serve_parent_requests() -> CancellationToken {
    let stop = CancellationToken::new();
    let stop_trigger = stop.clone();
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines() {
            let result =
                line.map_err(BoxError::from).and_then(|_| Usage::now()).and_then(|usage| send_to_parent(&usage));
            if result.is_err() {
                break;
            }
        }
        stop_trigger.cancel();
    });
    stop
}

/// Writes one line of JSON to the parent.
pub(crate) fn send_to_parent(line: &impl Serialize) -> Result<(), BoxError> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{}", serde_json::to_string(line)?)?;
    Ok(out.flush()?)
}
