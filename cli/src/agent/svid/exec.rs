//! `chancery agent svid exec`: runs a program with its SVID in files, renews the files while it runs, and exits with
//! its status.

use std::ffi::OsString;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use chancery_client::workload::{X509Svid, X509SvidStream, socket_path};
use clap::{Args, ValueEnum};
use cli_common::output::note;
use cli_common::process::child::Program;
use cli_common::{Exit, Failure};
use rustix::process::Signal;
use tempfile::TempDir;

use super::{DEFAULT_SOCKET, filter_by_hint, open_stream, reopen_stream, write};

/// In-memory file system for the SVID files. Used if it exists and `XDG_RUNTIME_DIR` is not available.
const SHM_DIR: &str = "/dev/shm";
/// Delay before retrying a failed renewal. An identity that was removed may be granted again.
const RENEW_RETRY_DELAY: Duration = Duration::from_secs(10);

/// Arguments of `agent svid exec`.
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
    let mut program = spawn_program(&args, dir.path())?;
    let mut failed = false;
    loop {
        tokio::select! {
            result = program.wait() => return result,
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
                if !failed && let Some(reload) = args.signal {
                    program.signal(reload.signal());
                }
            }
        }
    }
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

fn spawn_program(args: &ExecArgs, dir: &Path) -> Result<Program, Failure> {
    Program::spawn(&args.command, |command| {
        command.env("SPIFFE_ENDPOINT_SOCKET", &args.socket);
        for (variable, file) in
            [("SVID_CERT_FILE", "svid.pem"), ("SVID_KEY_FILE", "key.pem"), ("SVID_BUNDLE_FILE", "bundle.pem")]
        {
            command.env(variable, dir.join(file));
        }
    })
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
