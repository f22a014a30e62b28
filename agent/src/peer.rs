//! The process at the other end of a unix socket, as the kernel names it. Nothing the process says is looked at.
//!
//! A pidfd (SO_PEERPIDFD, Linux 6.5) names one process for ever, where a pid may be given to another. Whatever is read
//! under `/proc/{pid}` counts only if the process behind the pidfd was still alive afterwards: then the pid was its own
//! all the while.
//!
//! On older kernels the pidfd comes from `pidfd_open` (Linux 5.3) on the pid of `SO_PEERCRED`. That pid may have been reused
//! since the caller connected, so attestation also rejects a process that started after the connection was accepted.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream as StdUnixStream;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::socket::{getsockopt, sockopt};
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use rustix::time::{ClockId, clock_gettime};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// One executable file, as long as it is held open or running.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct FileId {
    pub(crate) device: u64,
    pub(crate) inode: u64,
}

/// The process that connected.
#[derive(Debug)]
pub(crate) struct Peer {
    pid: i32,
    uid: u32,
    gid: u32,
    pidfd: AsyncFd<OwnedFd>,
    /// When the connection was accepted, in clock ticks since boot. Only set if the pidfd was opened by pid.
    accepted: Option<u64>,
    /// The first verified path of its executable.
    path: OnceLock<String>,
    /// The program it ran when it was first attested. One that becomes another program is a stranger.
    program: OnceLock<FileId>,
    /// It runs in a container of which the kubelet knew nothing when it was asked last.
    awaits_pod: AtomicBool,
}

impl Peer {
    /// Who connected this socket. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// When the kernel does not say: no pidfd support, the process is gone, or it lives in a pid namespace that
    /// cannot be seen from here.
    pub(crate) fn of(socket: &impl AsFd) -> io::Result<Self> {
        let peer = Self::new(identify(socket)?)?;
        if peer.is_alive() { Ok(peer) } else { Err(io::Error::other("the process has ended")) }
    }

    fn new(Identified { pid, uid, gid, pidfd, accepted }: Identified) -> io::Result<Self> {
        let (path, program, awaits_pod) = (OnceLock::new(), OnceLock::new(), AtomicBool::new(false));
        Ok(Self { pid, uid, gid, pidfd: watched(pidfd)?, accepted, path, program, awaits_pod })
    }

    /// Its process id; meaningful only while [`Peer::is_alive`].
    pub(crate) fn pid(&self) -> i32 {
        self.pid
    }

    /// Its effective user id when it connected.
    pub(crate) fn uid(&self) -> u32 {
        self.uid
    }

    /// Its effective group id when it connected.
    pub(crate) fn gid(&self) -> u32 {
        self.gid
    }

    /// Whether a process that started at `started`, in clock ticks since boot, can have made this connection.
    pub(crate) fn can_have_started_at(&self, started: u64) -> bool {
        self.accepted.is_none_or(|accepted| started <= accepted)
    }

    /// The first verified path of its executable, kept for the life of the connection.
    pub(crate) fn path(&self) -> &OnceLock<String> {
        &self.path
    }

    /// Whether the process still runs: a pidfd becomes readable when it ends.
    pub(crate) fn is_alive(&self) -> bool {
        let mut fds = [PollFd::new(self.pidfd.get_ref(), PollFlags::IN)];
        let now = Timespec { tv_sec: 0, tv_nsec: 0 };
        // A failed poll proves nothing, so it counts as an end.
        matches!(rustix::event::poll(&mut fds, Some(&now)), Ok(0))
    }

    /// Waits for the end of the process.
    pub(crate) async fn ended(&self) {
        while self.is_alive() {
            match self.pidfd.readable().await {
                Ok(mut ready) if self.is_alive() => ready.clear_ready(),
                _ => return,
            }
        }
    }

    /// Notes whether something may still be found out about its container.
    pub(crate) fn set_awaits_pod(&self, awaits: bool) {
        self.awaits_pod.store(awaits, Ordering::Relaxed);
    }

    /// Whether looking again may find more.
    pub(crate) fn awaits_pod(&self) -> bool {
        self.awaits_pod.load(Ordering::Relaxed)
    }

    /// Whether this is the program it ran when it was first attested; the first answer is always yes.
    pub(crate) fn still_runs(&self, program: FileId) -> bool {
        *self.program.get_or_init(|| program) == program
    }
}

/// Whether this kernel can name the peer of a socket at all.
///
/// # Errors
/// What the kernel answered.
pub(crate) fn probe() -> io::Result<()> {
    let (one, _other) = StdUnixStream::pair()?;
    if identify(&one)?.accepted.is_some() {
        tracing::info!("this kernel has no SO_PEERPIDFD (Linux 6.5); identifying callers by pid and start time");
    }
    Ok(())
}

#[expect(
    deprecated,
    reason = "what replaces it is unsafe code, for types whose descriptor may change; an OwnedFd keeps its own"
)]
fn watched(pidfd: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    AsyncFd::with_interest(pidfd, Interest::READABLE)
}

/// What the kernel reports about the peer of a socket; see the fields of [`Peer`].
struct Identified {
    pid: i32,
    uid: u32,
    gid: u32,
    pidfd: OwnedFd,
    accepted: Option<u64>,
}

fn identify(socket: &impl AsFd) -> io::Result<Identified> {
    let now = ticks_since_boot();
    let credentials = getsockopt(socket, sockopt::PeerCredentials)?;
    let Some(pid) = Pid::from_raw(credentials.pid().max(0)) else {
        return Err(io::Error::other("the process lives in a pid namespace that the agent cannot see into"));
    };
    let (pidfd, accepted) = match getsockopt(socket, sockopt::PeerPidfd) {
        Ok(pidfd) => (pidfd, None),
        Err(nix::errno::Errno::ENOPROTOOPT) => (pidfd_open(pid, PidfdFlags::empty())?, Some(now)),
        // The caller may have exited, and its pid may be another process's by now: do not fall back.
        Err(error) => return Err(error.into()),
    };
    Ok(Identified { pid: credentials.pid(), uid: credentials.uid(), gid: credentials.gid(), pidfd, accepted })
}

/// The current time in the unit of a process's start time in `/proc/{pid}/stat`.
fn ticks_since_boot() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    let [seconds, nanos] = [now.tv_sec, now.tv_nsec].map(|part| u64::try_from(part).unwrap_or_default());
    let per_second = rustix::param::clock_ticks_per_second();
    seconds * per_second + nanos * per_second / 1_000_000_000
}

#[cfg(test)]
impl Peer {
    /// A child of this test, as if it had connected.
    pub(crate) fn of_child(child: &std::process::Child) -> Self {
        let pid = Pid::from_child(child);
        let pidfd = pidfd_open(pid, PidfdFlags::empty()).expect("a pidfd");
        let (uid, gid) = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
        let (pid, accepted) = (pid.as_raw_nonzero().get(), Some(ticks_since_boot()));
        Self::new(Identified { pid, uid, gid, pidfd, accepted }).expect("registers")
    }

    /// The same peer, as if its connection had been accepted at boot on a kernel without `SO_PEERPIDFD`.
    pub(crate) fn accepted_at_boot(self) -> Self {
        Self { accepted: Some(0), ..self }
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[tokio::test]
    async fn the_peer_of_a_pair_is_this_process() {
        let (one, _other) = tokio::net::UnixStream::pair().expect("a pair");
        let peer = Peer::of(&one).expect("a peer");
        assert_eq!(peer.pid(), i32::try_from(std::process::id()).expect("a pid"));
        assert_eq!(peer.uid(), rustix::process::geteuid().as_raw());
        assert!(peer.is_alive());
    }

    #[tokio::test]
    async fn the_end_of_a_process_is_seen() {
        let mut child = Command::new("sleep").arg("600").spawn().expect("a child");
        let peer = Peer::of_child(&child);
        assert!(peer.is_alive());
        child.kill().expect("ends");
        peer.ended().await;
        assert!(!peer.is_alive());
        child.wait().expect("is reaped");
        assert!(!peer.is_alive());
    }

    #[test]
    fn a_process_that_becomes_another_program_is_noticed() {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        let _inside = runtime.enter();
        let (one, _other) = tokio::net::UnixStream::pair().expect("a pair");
        let peer = Peer::of(&one).expect("a peer");
        let program = FileId { device: 1, inode: 2 };
        assert!(peer.still_runs(program));
        assert!(peer.still_runs(program));
        assert!(!peer.still_runs(FileId { device: 1, inode: 3 }));
    }
}
