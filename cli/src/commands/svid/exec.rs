//! `chancery svid exec`: runs a program with its SVID in files, renews the files while it runs, and exits with its
//! status.

use std::ffi::OsString;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use chancery_client::workload::{X509Svid, X509SvidStream, socket_path};
use clap::{Args, ValueEnum};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};

use super::{DEFAULT_SOCKET, filter_by_hint, open_stream, reopen_stream, write};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::note;

/// In-memory file system for the SVID files. Used if it exists and `XDG_RUNTIME_DIR` is not available.
const SHM_DIR: &str = "/dev/shm";
/// A shell reports termination by a signal as this value plus the signal number.
const SIGNAL_EXIT_BASE: i32 = 128;
/// Delay before retrying a failed renewal. An identity that was removed may be granted again.
const RENEW_RETRY_DELAY: Duration = Duration::from_secs(10);

/// Arguments of `svid exec`.
#[derive(Args, Debug)]
pub(crate) struct ExecArgs {
    /// Use the identity with this hint instead of the default
    #[arg(long, value_name = "TEXT")]
    hint: Option<String>,
    /// Signal to send to the program after its files are renewed, if it does not watch them itself
    #[arg(long, value_name = "SIGNAL")]
    signal: Option<ReloadSignal>,
    /// Address of the agent's socket
    #[arg(long, value_name = "ADDRESS", env = "SPIFFE_ENDPOINT_SOCKET", default_value = DEFAULT_SOCKET)]
    socket: String,
    /// The program and its arguments
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<OsString>,
}

/// Signals that can be sent to the program to make it reload its files or exit.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum ReloadSignal {
    /// SIGHUP, which makes most servers reload
    Hup,
    /// SIGUSR1, whose meaning the program defines
    Usr1,
    /// SIGUSR2, whose meaning the program defines
    Usr2,
    /// SIGTERM, so that a supervisor restarts the program
    Term,
}

impl ReloadSignal {
    const fn signal(self) -> Signal {
        match self {
            Self::Hup => Signal::HUP,
            Self::Usr1 => Signal::USR1,
            Self::Usr2 => Signal::USR2,
            Self::Term => Signal::TERM,
        }
    }
}

/// Runs the program until it exits.
pub(super) async fn run(args: ExecArgs) -> Result<(), Failure> {
    let socket = socket_path(&args.socket)?;
    let (mut stream, svids) = open_stream(&socket, args.hint.as_deref()).await?;
    let dir = create_private_dir()?;
    write_selected_svid(&svids, args.hint.as_deref(), dir.path())?;
    let mut signals = listen_for_signals()?;
    let mut child = spawn_program(&args, dir.path())?;
    let mut failed = false;
    let status = loop {
        tokio::select! {
            status = child.wait() => break status,
            update = next_update(&mut stream, &socket, args.hint.as_deref(), failed) => {
                let result = update.and_then(|svids| write_selected_svid(&svids, args.hint.as_deref(), dir.path()));
                match &result {
                    // The program keeps using its current certificate until that expires.
                    Err(failure) if !failed => {
                        note(&format!("warning: cannot renew the certificate, will retry: {failure}"));
                    }
                    Ok(()) if failed => note("note: certificate renewal has recovered"),
                    _ => {}
                }
                failed = result.is_err();
                if !failed {
                    send_signal(&child, args.signal.map(ReloadSignal::signal));
                }
            }
            Some(signal) = signals.recv() => send_signal(&child, Some(signal)),
        }
    };
    drop(dir);
    let status = status.map_err(|error| Failure::new(Exit::Failed, format!("cannot wait for the program: {error}")))?;
    if status.success() { Ok(()) } else { Err(Failure::child_exit(exit_code(status))) }
}

/// Converts an exit status to an exit code, as a shell does.
fn exit_code(status: ExitStatus) -> u8 {
    let raw_code = status.code().or_else(|| status.signal().map(|signal| SIGNAL_EXIT_BASE + signal));
    raw_code.and_then(|raw_code| u8::try_from(raw_code).ok()).unwrap_or(Exit::Failed as u8)
}

fn create_private_dir() -> Result<TempDir, Failure> {
    let runtime_dir = std::env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from).filter(|dir| dir.is_dir());
    let parent = runtime_dir.or_else(|| Some(PathBuf::from(SHM_DIR)).filter(|dir| dir.is_dir()));
    let mut builder = tempfile::Builder::new();
    builder.prefix("chancery-svid-").permissions(Permissions::from_mode(0o700));
    let builder = builder.tempdir_in(parent.unwrap_or_else(std::env::temp_dir));
    builder
        .map_err(|error| Failure::new(Exit::Failed, format!("cannot create a directory for the certificate: {error}")))
}

fn spawn_program(args: &ExecArgs, dir: &Path) -> Result<Child, Failure> {
    let [program, arguments @ ..] = args.command.as_slice() else {
        return Err(Failure::new(Exit::Usage, "specify a command to run"));
    };
    let mut command = Command::new(program);
    command.args(arguments).env("SPIFFE_ENDPOINT_SOCKET", &args.socket).kill_on_drop(true);
    for (variable, file) in
        [("SVID_CERT_FILE", "svid.pem"), ("SVID_KEY_FILE", "key.pem"), ("SVID_BUNDLE_FILE", "bundle.pem")]
    {
        command.env(variable, dir.join(file));
    }
    let failed = |error| Failure::new(Exit::NotFound, format!("cannot run `{}`: {error}", program.display()));
    command.spawn().map_err(failed)
}

fn write_selected_svid(svids: &[X509Svid], hint: Option<&str>, dir: &Path) -> Result<(), Failure> {
    let first = filter_by_hint(svids, hint).next();
    let not_found =
        || Failure::new(Exit::NotFound, "this process has no matching identity").hint("chancery entry list");
    write(first.ok_or_else(not_found)?, dir)
}

/// Returns the next SVID update, reconnecting to the agent if needed. After a failure, waits and then opens a new
/// stream.
async fn next_update(
    stream: &mut X509SvidStream,
    socket: &Path,
    hint: Option<&str>,
    failed: bool,
) -> Result<Vec<X509Svid>, Failure> {
    if failed {
        tokio::time::sleep(RENEW_RETRY_DELAY).await;
    } else if let Ok(Some(svids)) = stream.next().await {
        return Ok(svids);
    }
    let (new_stream, svids) = reopen_stream(socket, hint).await?;
    *stream = new_stream;
    Ok(svids)
}

fn send_signal(child: &Child, signal: Option<Signal>) {
    let pid = child.id().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
    if let (Some(pid), Some(signal)) = (pid, signal) {
        // The child is not reaped until `wait` returns, so its PID cannot have been reused.
        let _result = kill_process(pid, signal);
    }
}

/// Installs handlers for the signals that are forwarded to the program, and returns a channel that yields them.
fn listen_for_signals() -> Result<tokio::sync::mpsc::Receiver<Signal>, Failure> {
    let (sender, signals) = tokio::sync::mpsc::channel(8);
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
