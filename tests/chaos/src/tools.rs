//! Checks for the programs and privileges that fault injection needs, and runs external commands. A missing
//! prerequisite is reported, never worked around.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::BoxError;

/// Locations of Debian's libfaketime. It is preloaded directly, so that there is no wrapper process around the node.
/// The multithreaded variant is required: with the other one, threads can read a bogus time while the clock is being
/// changed.
const FAKETIME_PATHS: [&str; 3] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketimeMT.so.1",
    "/usr/lib/faketime/libfaketimeMT.so.1",
];

/// A requirement that a scenario has of the machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Prerequisite {
    /// Root, with permission to mount file systems.
    Mounts,
    /// Loop devices, mkfs.ext4, fsfreeze, and python3 for one ioctl.
    LoopMounts,
    /// `ip netns` and iptables.
    Namespaces,
    /// strace, with permission to attach to processes.
    Strace,
    /// libfaketime.
    Faketime,
    /// Another build of `chancery`, passed with `--other`.
    AnotherBuild,
}

/// Environment variable that passes the path of the other build to a scenario.
pub(crate) const OTHER_BUILD_ENV: &str = "CHAOS_OTHER";

impl Prerequisite {
    /// Returns the reason that this prerequisite is not met, or `None` if it is.
    pub(crate) fn unmet_reason(self, scratch: &Path, env: &[(&str, &OsStr)]) -> Option<String> {
        let not_root = (!rustix::process::geteuid().is_root()).then(|| "requires root".to_owned());
        match self {
            Self::Mounts => {
                not_root.or_else(|| missing_programs(&["mount", "umount"])).or_else(|| probe_tmpfs(scratch))
            }
            Self::LoopMounts => not_root
                .or_else(|| missing_programs(&["mount", "umount", "mkfs.ext4", "losetup", "fsfreeze", "python3"]))
                .or_else(|| probe_loop_mount(scratch)),
            Self::Namespaces => not_root.or_else(|| missing_programs(&["ip", "iptables"])).or_else(probe_netns),
            Self::AnotherBuild => (!env.iter().any(|(name, _)| *name == OTHER_BUILD_ENV))
                .then(|| "requires another build: pass --other".to_owned()),
            Self::Strace => not_root.or_else(|| missing_programs(&["strace"])).or_else(probe_strace),
            Self::Faketime => {
                faketime_library().is_none().then(|| "libfaketime is not installed (Debian: faketime)".to_owned())
            }
        }
    }
}

/// Returns the path of libfaketime, if it is installed.
pub(crate) fn faketime_library() -> Option<&'static str> {
    FAKETIME_PATHS.into_iter().find(|path| Path::new(path).exists())
}

/// Returns the path of the other `chancery` build, if one was given.
pub(crate) fn other_build() -> Option<PathBuf> {
    std::env::var_os(OTHER_BUILD_ENV).map(PathBuf::from)
}

/// Runs a program to completion and returns its stdout. On failure, the error contains its stderr.
pub(crate) fn run_command<S: AsRef<OsStr>>(
    program: &str,
    arguments: impl IntoIterator<Item = S>,
) -> Result<String, BoxError> {
    let output = Command::new(program).args(arguments).stdin(std::process::Stdio::null()).output();
    let output = output.map_err(|error| format!("{program}: {error}"))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(format!("{program} failed: {}", String::from_utf8_lossy(&output.stderr).trim()).into())
}

/// Splits a command line at whitespace and runs it.
pub(crate) fn run_command_line(line: &str) -> Result<String, BoxError> {
    let mut words = line.split_whitespace();
    run_command(words.next().ok_or("command line is empty")?, words)
}

fn missing_programs(programs: &[&str]) -> Option<String> {
    let path_dirs: Vec<PathBuf> =
        std::env::var_os("PATH").map(|p| std::env::split_paths(&p).collect()).unwrap_or_default();
    let is_installed = |program: &str| path_dirs.iter().any(|dir| dir.join(program).is_file());
    let missing: Vec<&str> = programs.iter().copied().filter(|program| !is_installed(program)).collect();
    (!missing.is_empty()).then(|| format!("not installed: {}", missing.join(", ")))
}

fn probe_tmpfs(scratch: &Path) -> Option<String> {
    let mount_point = scratch.join("probe-tmpfs");
    let attempt = std::fs::create_dir_all(&mount_point).map_err(BoxError::from).and_then(|()| {
        run_command(
            "mount",
            [
                "-t".as_ref(),
                "tmpfs".as_ref(),
                "-o".as_ref(),
                "size=1m".as_ref(),
                "none".as_ref(),
                mount_point.as_os_str(),
            ],
        )?;
        run_command("umount", [&mount_point])
    });
    attempt.err().map(|error| format!("cannot mount a tmpfs: {error}"))
}

fn probe_loop_mount(scratch: &Path) -> Option<String> {
    let image = scratch.join("probe-image");
    let mount_point = scratch.join("probe-loop");
    let attempt = || -> Result<(), BoxError> {
        std::fs::create_dir_all(&mount_point)?;
        std::fs::File::create(&image)?.set_len(8 << 20)?;
        run_command("mkfs.ext4", ["-q".as_ref(), "-F".as_ref(), image.as_os_str()])?;
        run_command("mount", ["-o".as_ref(), "loop".as_ref(), image.as_os_str(), mount_point.as_os_str()])?;
        run_command("umount", [&mount_point])?;
        Ok(std::fs::remove_file(&image)?)
    };
    attempt().err().map(|error| format!("cannot mount a loop device: {error}"))
}

fn probe_netns() -> Option<String> {
    let name = format!("chaosprobe{}", std::process::id());
    let attempt = run_command("ip", ["netns", "add", &name])
        .and_then(|_| run_command("ip", ["netns", "exec", &name, "iptables", "-w", "-L", "-n"]));
    let _ = run_command("ip", ["netns", "del", &name]);
    attempt.err().map(|error| format!("cannot create a network namespace with iptables: {error}"))
}

fn probe_strace() -> Option<String> {
    let attempt = run_command("strace", ["-qq", "-o", "/dev/null", "-e", "inject=fdatasync:error=EIO", "true"]);
    attempt.err().map(|error| format!("cannot inject faults with strace: {error}"))
}
