//! Runs the program of an `exec` command: forwards signals to it, and exits with its status.

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use crate::exit::Exit;
use crate::failure::Failure;

/// A shell reports termination by a signal as this value plus the signal number.
const SIGNAL_EXIT_BASE: i32 = 128;

/// A running program. Dropping it kills the program.
pub struct Program {
    child: Child,
    signals: mpsc::Receiver<Signal>,
}

impl Program {
    /// Starts the program and arguments in `words`, after `configure` has set the environment.
    pub fn spawn(words: &[OsString], configure: impl FnOnce(&mut Command)) -> Result<Self, Failure> {
        let [program, arguments @ ..] = words else {
            return Err(Failure::new(Exit::Usage, "specify a command to run"));
        };
        let signals = listen_for_signals()?;
        let mut command = Command::new(program);
        configure(command.args(arguments).kill_on_drop(true));
        let failed = |error| Failure::new(Exit::NotFound, format!("cannot run `{}`: {error}", program.display()));
        Ok(Self { child: command.spawn().map_err(failed)?, signals })
    }

    /// Forwards signals until the program exits, and fails with its exit code unless that is 0. Cancel safe.
    pub async fn wait(&mut self) -> Result<(), Failure> {
        let status = loop {
            tokio::select! {
                status = self.child.wait() => break status,
                Some(signal) = self.signals.recv() => self.signal(signal),
            }
        };
        let status =
            status.map_err(|error| Failure::new(Exit::Failed, format!("cannot wait for the program: {error}")))?;
        if status.success() { Ok(()) } else { Err(Failure::child_exit(exit_code(status))) }
    }

    /// Sends a signal to the program.
    pub fn signal(&self, signal: Signal) {
        if let Some(pid) = self.child.id().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw) {
            // The child is not reaped until `wait` returns, so its PID cannot have been reused.
            let _result = kill_process(pid, signal);
        }
    }
}

/// Installs handlers for the signals that would end this process, and returns a channel that yields them.
pub fn listen_for_signals() -> Result<mpsc::Receiver<Signal>, Failure> {
    let (sender, signals) = mpsc::channel(8);
    for (kind, forwarded_signal) in [
        (SignalKind::terminate(), Signal::TERM),
        (SignalKind::interrupt(), Signal::INT),
        (SignalKind::hangup(), Signal::HUP),
        (SignalKind::quit(), Signal::QUIT),
        (SignalKind::user_defined1(), Signal::USR1),
        (SignalKind::user_defined2(), Signal::USR2),
    ] {
        let listener = signal(kind);
        let mut listener =
            listener.map_err(|error| Failure::new(Exit::Failed, format!("cannot install signal handlers: {error}")))?;
        let sender = sender.clone();
        tokio::spawn(
            async move { while listener.recv().await.is_some() && sender.send(forwarded_signal).await.is_ok() {} },
        );
    }
    Ok(signals)
}

/// Converts an exit status to an exit code, as a shell does.
fn exit_code(status: ExitStatus) -> u8 {
    let raw_code = status.code().or_else(|| status.signal().map(|signal| SIGNAL_EXIT_BASE + signal));
    raw_code.and_then(|raw_code| u8::try_from(raw_code).ok()).unwrap_or(Exit::Failed as u8)
}
