//! What a program is told when its files have changed: a signal, or whatever a command does.

use std::io::{ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use super::Delivery;
use crate::folder;

/// How long a command may take.
const PATIENCE: Duration = Duration::from_secs(30);
/// How long a program is left alone after a signal: HAProxy misses one that comes while it reads its files.
const READING: Duration = Duration::from_secs(2);
/// Those by which programs are told to read their files again, or to end.
const SIGNALS: [(&str, Signal); 5] = [
    ("HUP", Signal::HUP),
    ("USR1", Signal::USR1),
    ("USR2", Signal::USR2),
    ("INT", Signal::INT),
    ("TERM", Signal::TERM),
];

#[derive(Clone, Debug)]
pub(super) enum After {
    /// The program looks by itself.
    Nothing,
    Signal {
        signal: Signal,
        pid_file: PathBuf,
    },
    Command(Vec<String>),
}

impl After {
    pub(super) fn of(delivery: &Delivery) -> Result<Self, String> {
        match (&delivery.signal, &delivery.pid_file, delivery.command.as_slice()) {
            (None, None, []) => Ok(Self::Nothing),
            (None, None, command) => Ok(Self::Command(command.to_vec())),
            (Some(name), Some(pid_file), []) => {
                let known = SIGNALS.iter().find(|(known, _)| *known == name.trim_start_matches("SIG"));
                let (_, signal) = known.ok_or_else(|| format!("`{name}` is none of HUP, USR1, USR2, INT and TERM"))?;
                Ok(Self::Signal { signal: *signal, pid_file: pid_file.clone() })
            }
            (Some(_), Some(_), _) => Err("give either `signal` or `command`".to_owned()),
            _ => Err("`signal` and `pid_file` belong together".to_owned()),
        }
    }

    /// Tells the program, and leaves it the time to read.
    pub(super) async fn tell(&self, folder: &Path) -> Result<(), String> {
        match self {
            Self::Nothing => Ok(()),
            Self::Signal { signal, pid_file } => {
                if send(*signal, pid_file)? {
                    tokio::time::sleep(READING).await;
                }
                Ok(())
            }
            Self::Command(command) => run(command, folder).await,
        }
    }
}

/// Nobody makes the agent signal a process that they could not signal themselves: only root, the agent, or whoever runs the process can write the file.
/// False when there is none: a program that does not run reads its files when it starts.
fn send(signal: Signal, pid_file: &Path) -> Result<bool, String> {
    let failed = |why: &dyn std::fmt::Display| format!("`{}`: {why}", pid_file.display());
    let file = match folder::open_file(pid_file) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(failed(&error)),
    };
    let metadata = file.metadata().map_err(|error| failed(&error))?;
    if metadata.mode() & 0o022 != 0 {
        return Err(failed(&"others than its owner may write it: take that from them (chmod go-w)"));
    }
    let writer = metadata.uid();
    let mut bytes = Vec::new();
    file.take(32).read_to_end(&mut bytes).map_err(|error| failed(&error))?;
    // PostgreSQL's postmaster.pid has more lines after the pid.
    let text = String::from_utf8_lossy(&bytes);
    let pid =
        text.trim().lines().next().and_then(|line| line.parse().ok()).filter(|pid| *pid > 1).and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| failed(&"it holds no process id"))?;
    // From here on the process is meant and not its number: if it has ended, the signal reaches nobody.
    let process = match pidfd_open(pid, PidfdFlags::empty()) {
        Ok(process) => process,
        Err(Errno::SRCH) => return Ok(false),
        Err(error) => return Err(failed(&error)),
    };
    let owner = std::fs::metadata(format!("/proc/{}", pid.as_raw_nonzero())).map_err(|error| failed(&error))?.uid();
    if ![0, rustix::process::geteuid().as_raw(), owner].contains(&writer) {
        return Err(failed(&format_args!("uid {writer} wrote it, and the process is one of uid {owner}")));
    }
    pidfd_send_signal(process, signal).map(|()| true).map_err(|error| failed(&error))
}

async fn run(command: &[String], folder: &Path) -> Result<(), String> {
    let [program, arguments @ ..] = command else { return Ok(()) };
    let mut child = tokio::process::Command::new(program);
    // Its errors go where ours go: a daemon that it starts keeps them, and nobody waits for the end of that.
    child.args(arguments).env("CHANCERY_FILES", folder).stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
    let ended = tokio::time::timeout(PATIENCE, child.status()).await;
    let ended = ended.map_err(|_| format!("`{program}` had not ended after {} s", PATIENCE.as_secs()))?;
    let status = ended.map_err(|error| format!("`{program}`: {error}"))?;
    if status.success() { Ok(()) } else { Err(format!("`{program}` failed ({status}); what it said is in this log")) }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;
    use std::os::unix::process::ExitStatusExt as _;

    use super::*;

    #[test]
    fn a_signal_reaches_the_process_in_the_file() {
        let folder = tempfile::tempdir().expect("a folder");
        let pid_file = folder.path().join("pid");
        assert!(!send(Signal::HUP, &pid_file).expect("that is well"), "the program does not run");
        for nobody in ["", "x", "0", "1", "-1"] {
            std::fs::write(&pid_file, nobody).expect("writes");
            assert!(send(Signal::HUP, &pid_file).is_err(), "{nobody}");
        }
        let mut child = std::process::Command::new("sleep").arg("600").spawn().expect("a child");
        std::fs::write(&pid_file, format!("{}\n/var/lib/postgresql/données\n", child.id())).expect("writes");
        let permit = |mode| std::fs::set_permissions(&pid_file, std::fs::Permissions::from_mode(mode)).expect("ours");
        permit(0o664);
        assert!(send(Signal::TERM, &pid_file).is_err(), "somebody else may have written it");
        permit(0o644);
        let link = folder.path().join("link");
        std::os::unix::fs::symlink(&pid_file, &link).expect("a link");
        assert!(send(Signal::TERM, &link).is_err(), "whose file it leads to, whoever made the link has chosen");
        assert!(send(Signal::TERM, &pid_file).expect("sent"));
        assert_eq!(child.wait().expect("ends").signal(), Some(15));
    }

    #[tokio::test]
    async fn a_command_ends_when_it_does_and_not_with_what_it_started() {
        let folder = tempfile::tempdir().expect("a folder");
        let shell = async |script: &str| run(&["sh", "-c", script].map(str::to_owned), folder.path()).await;
        assert!(shell("exit 3").await.expect_err("fails").contains("exit status: 3"));
        let begun = std::time::Instant::now();
        shell("sleep 600 & echo $! > $CHANCERY_FILES/pid").await.expect("ends");
        let pid = std::fs::read_to_string(folder.path().join("pid")).expect("it has the folder");
        let daemon = Pid::from_raw(pid.trim().parse().expect("a number")).expect("a process");
        rustix::process::kill_process(daemon, Signal::KILL).expect("it still runs");
        assert!(begun.elapsed() < PATIENCE);
    }
}
