//! Notifies a program that its files have changed, by sending a signal or running a command.

use std::io::{ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::common::safe_fs;
use crate::config::FileDelivery;

/// Maximum run time of a reload command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// Time to wait after sending a signal, because HAProxy misses a signal that arrives while it is reading its files.
const DELAY_AFTER_SIGNAL: Duration = Duration::from_secs(2);
/// The supported signals, which programs use to reload or exit.
const SIGNALS: [(&str, Signal); 5] = [
    ("HUP", Signal::HUP),
    ("USR1", Signal::USR1),
    ("USR2", Signal::USR2),
    ("INT", Signal::INT),
    ("TERM", Signal::TERM),
];

#[derive(Clone, Debug)]
pub(super) enum ReloadAction {
    /// The program detects changes itself.
    Disabled,
    Signal {
        signal: Signal,
        pid_file: PathBuf,
    },
    Command(Vec<String>),
}

impl ReloadAction {
    pub(super) fn from_delivery(delivery: &FileDelivery) -> Result<Self, String> {
        match (&delivery.signal, &delivery.pid_file, delivery.command.as_slice()) {
            (None, None, []) => Ok(Self::Disabled),
            (None, None, command) => Ok(Self::Command(command.to_vec())),
            (Some(name), Some(pid_file), []) => {
                let supported = SIGNALS.iter().find(|(supported, _)| *supported == name.trim_start_matches("SIG"));
                let (_, signal) = supported
                    .ok_or_else(|| format!("unsupported signal `{name}`: use HUP, USR1, USR2, INT or TERM"))?;
                Ok(Self::Signal { signal: *signal, pid_file: pid_file.clone() })
            }
            (Some(_), Some(_), _) => Err("set either `signal` or `command`, not both".to_owned()),
            _ => Err("`signal` and `pid_file` must be set together".to_owned()),
        }
    }

    /// Notifies the program, and waits for the command to exit or for the delay after a signal.
    pub(super) async fn notify(&self, dir: &Path) -> Result<(), String> {
        match self {
            Self::Disabled => Ok(()),
            Self::Signal { signal, pid_file } => {
                if send_signal(*signal, pid_file)? {
                    tokio::time::sleep(DELAY_AFTER_SIGNAL).await;
                }
                Ok(())
            }
            Self::Command(command) => run_command(command, dir).await,
        }
    }
}

/// Sends `signal` to the process in `pid_file`. Returns `false` if the program is not running; it will read its files
/// when it starts.
///
/// The pid file must be writable only by its owner, who must be root, the agent's user or the process's user. This
/// stops a user from making the agent signal a process that they could not signal themselves.
fn send_signal(signal: Signal, pid_file: &Path) -> Result<bool, String> {
    let describe = |reason: &dyn std::fmt::Display| format!("`{}`: {reason}", pid_file.display());
    let file = match safe_fs::open_regular_file(pid_file) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(describe(&error)),
    };
    let metadata = file.metadata().map_err(|error| describe(&error))?;
    if metadata.mode() & 0o022 != 0 {
        return Err(describe(&"the pid file is writable by group or others: run chmod go-w on it"));
    }
    let file_owner = metadata.uid();
    let mut bytes = Vec::new();
    file.take(32).read_to_end(&mut bytes).map_err(|error| describe(&error))?;
    // PostgreSQL's postmaster.pid has more lines after the pid.
    let text = String::from_utf8_lossy(&bytes);
    let pid =
        text.trim().lines().next().and_then(|line| line.parse().ok()).filter(|pid| *pid > 1).and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| describe(&"the file does not contain a valid process ID"))?;
    // The pidfd pins the process, so the signal cannot reach another process that reuses the pid.
    let process = match pidfd_open(pid, PidfdFlags::empty()) {
        Ok(process) => process,
        Err(Errno::SRCH) => return Ok(false),
        Err(error) => return Err(describe(&error)),
    };
    let process_owner =
        std::fs::metadata(format!("/proc/{}", pid.as_raw_nonzero())).map_err(|error| describe(&error))?.uid();
    if ![0, rustix::process::geteuid().as_raw(), process_owner].contains(&file_owner) {
        return Err(describe(&format_args!(
            "the pid file is owned by uid {file_owner}, but the process runs as uid {process_owner}"
        )));
    }
    pidfd_send_signal(process, signal).map(|()| true).map_err(|error| describe(&error))
}

async fn run_command(command: &[String], dir: &Path) -> Result<(), String> {
    let [program, arguments @ ..] = command else { return Ok(()) };
    let mut child = tokio::process::Command::new(program);
    // Inherit stderr instead of piping it: a daemon started by the command would keep the pipe open and block us.
    child.args(arguments).env("CHANCERY_FILES", dir).stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
    let result = tokio::time::timeout(COMMAND_TIMEOUT, child.status()).await;
    let result = result.map_err(|_| format!("`{program}` timed out after {} s", COMMAND_TIMEOUT.as_secs()))?;
    let status = result.map_err(|error| format!("`{program}`: {error}"))?;
    if status.success() {
        Ok(())
    } else {
        Err(format!("`{program}` failed ({status}); see its error output in this log"))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    #[test]
    fn signals_process_in_pid_file() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let pid_file = dir.path().join("pid");
        assert!(
            !send_signal(Signal::HUP, &pid_file).expect("a missing pid file is not an error"),
            "no signal should be sent without a pid file"
        );
        for invalid_pid in ["", "x", "0", "1", "-1"] {
            std::fs::write(&pid_file, invalid_pid).expect("writes");
            assert!(send_signal(Signal::HUP, &pid_file).is_err(), "{invalid_pid}");
        }
        let mut child = std::process::Command::new("sleep").arg("600").spawn().expect("spawn child");
        std::fs::write(&pid_file, format!("{}\n/var/lib/postgresql/données\n", child.id())).expect("writes");
        let set_mode = |mode| {
            std::fs::set_permissions(&pid_file, std::fs::Permissions::from_mode(mode))
                .expect("set_permissions should succeed")
        };
        set_mode(0o664);
        assert!(send_signal(Signal::TERM, &pid_file).is_err(), "a group-writable pid file should be rejected");
        set_mode(0o644);
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&pid_file, &link).expect("create symlink");
        assert!(send_signal(Signal::TERM, &link).is_err(), "a symlinked pid file should be rejected");
        assert!(send_signal(Signal::TERM, &pid_file).expect("sent"));
        assert_eq!(child.wait().expect("should finish").signal(), Some(15));
    }

    #[tokio::test]
    async fn command_does_not_wait_for_background_children() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let shell = async |script: &str| run_command(&["sh", "-c", script].map(str::to_owned), dir.path()).await;
        assert!(shell("exit 3").await.expect_err("fails").contains("exit status: 3"));
        let started = std::time::Instant::now();
        shell("sleep 600 & echo $! > $CHANCERY_FILES/pid").await.expect("should finish");
        let pid = std::fs::read_to_string(dir.path().join("pid")).expect("the command should receive CHANCERY_FILES");
        let daemon = Pid::from_raw(pid.trim().parse().expect("parse pid")).expect("nonzero pid");
        rustix::process::kill_process(daemon, Signal::KILL).expect("the daemon should still be running");
        assert!(started.elapsed() < COMMAND_TIMEOUT);
    }
}
