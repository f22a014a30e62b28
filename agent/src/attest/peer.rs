//! Identifies the process at the other end of a Unix socket, using only information from the kernel.
//!
//! A pid can be reused, but a pidfd (`SO_PEERPIDFD`, Linux 6.5) always refers to the same process. Data read from
//! `/proc/{pid}` is trusted only if the pidfd shows that the process was still alive afterward, which proves that the
//! pid was not reused.
//!
//! On older kernels the pidfd comes from `pidfd_open` (Linux 5.3) on the pid of `SO_PEERCRED`. That pid may have been
//! reused since the caller connected, so attestation also rejects a process that started after the connection was
//! accepted.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream as StdUnixStream;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use ca::Selector;
use nix::sys::socket::{getsockopt, sockopt};
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use rustix::time::{ClockId, clock_gettime};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::OnceCell;

/// A device and inode pair, which identifies a file while it is open or being executed.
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
    /// When the connection was accepted, in clock ticks since boot. Set only on kernels without `SO_PEERPIDFD`, where
    /// the pidfd comes from `pidfd_open`.
    accepted_at: Option<u64>,
    /// The first verified path of its executable, which is remembered for the lifetime of the connection.
    pub(super) path: OnceLock<String>,
    /// The executable at the first attestation. Later attestations fail if the process runs a different one.
    program: OnceLock<FileId>,
    /// The `docker` selectors of its container, remembered so that a restart of the daemon takes no identity away.
    pub(super) docker_selectors: OnceCell<BTreeSet<Selector>>,
    /// Whether the process runs in a container that the kubelet did not list at the last lookup.
    is_container_pending: AtomicBool,
}

impl Peer {
    /// Identifies the peer of `socket`. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// Fails if the kernel has no pidfd support, or if the process has exited or is in a pid namespace that the agent
    /// cannot see.
    pub(crate) fn from_socket(socket: &impl AsFd) -> io::Result<Self> {
        let peer = Self::new(identify(socket)?)?;
        if peer.is_alive() { Ok(peer) } else { Err(io::Error::other("the process has exited")) }
    }

    fn new(PeerInfo { pid, uid, gid, pidfd, accepted_at }: PeerInfo) -> io::Result<Self> {
        let path = OnceLock::new();
        let program = OnceLock::new();
        let is_container_pending = AtomicBool::new(false);
        let pidfd = register_pidfd(pidfd)?;
        let docker_selectors = OnceCell::new();
        Ok(Self { pid, uid, gid, pidfd, accepted_at, path, program, docker_selectors, is_container_pending })
    }

    /// Returns the process ID, which is meaningful only while [`Peer::is_alive`] is true.
    pub(crate) fn pid(&self) -> i32 {
        self.pid
    }

    /// Returns the effective uid at connection time.
    pub(crate) fn uid(&self) -> u32 {
        self.uid
    }

    /// Returns the effective gid at connection time.
    pub(crate) fn gid(&self) -> u32 {
        self.gid
    }

    /// Returns whether a process that started at `started`, in clock ticks since boot, is old enough to have made this
    /// connection.
    pub(crate) fn can_have_started_at(&self, started: u64) -> bool {
        self.accepted_at.is_none_or(|accepted_at| started <= accepted_at)
    }

    /// Returns whether the process is still running. A pidfd becomes readable when its process exits.
    pub(crate) fn is_alive(&self) -> bool {
        let mut fds = [PollFd::new(self.pidfd.get_ref(), PollFlags::IN)];
        let no_wait = Timespec { tv_sec: 0, tv_nsec: 0 };
        // Fail closed: treat a poll error as an exit.
        matches!(rustix::event::poll(&mut fds, Some(&no_wait)), Ok(0))
    }

    /// Waits until the process exits.
    pub(crate) async fn exited(&self) {
        while self.is_alive() {
            match self.pidfd.readable().await {
                Ok(mut ready) if self.is_alive() => ready.clear_ready(),
                _ => return,
            }
        }
    }

    /// Records whether the kubelet or Docker has yet to describe the process's container.
    pub(crate) fn set_container_pending(&self, pending: bool) {
        self.is_container_pending.store(pending, Ordering::Relaxed);
    }

    /// Returns whether attesting again may yield pod selectors.
    pub(crate) fn is_container_pending(&self) -> bool {
        self.is_container_pending.load(Ordering::Relaxed)
    }

    /// Returns whether `program` is the executable seen at the first attestation. The first call records it and returns
    /// `true`.
    pub(crate) fn is_same_program(&self, program: FileId) -> bool {
        *self.program.get_or_init(|| program) == program
    }
}

/// Checks that this kernel can identify the peer of a socket.
///
/// # Errors
/// Returns the error from the kernel.
pub(crate) fn check_kernel_support() -> io::Result<()> {
    let (socket, _other) = StdUnixStream::pair()?;
    if identify(&socket)?.accepted_at.is_some() {
        tracing::info!("this kernel has no SO_PEERPIDFD (Linux 6.5); identifying callers by pid and start time");
    }
    Ok(())
}

#[expect(
    deprecated,
    reason = "the replacement is unsafe because some types can change their descriptor, which OwnedFd cannot"
)]
fn register_pidfd(pidfd: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    AsyncFd::with_interest(pidfd, Interest::READABLE)
}

/// What the kernel reports about the peer of a socket; see the fields of [`Peer`].
struct PeerInfo {
    pid: i32,
    uid: u32,
    gid: u32,
    pidfd: OwnedFd,
    accepted_at: Option<u64>,
}

fn identify(socket: &impl AsFd) -> io::Result<PeerInfo> {
    let now = ticks_since_boot();
    let credentials = getsockopt(socket, sockopt::PeerCredentials)?;
    let Some(pid) = Pid::from_raw(credentials.pid().max(0)) else {
        return Err(io::Error::other("the process is in a pid namespace that the agent cannot see"));
    };
    let (pidfd, accepted_at) = match getsockopt(socket, sockopt::PeerPidfd) {
        Ok(pidfd) => (pidfd, None),
        Err(nix::errno::Errno::ENOPROTOOPT) => (pidfd_open(pid, PidfdFlags::empty())?, Some(now)),
        // Do not fall back to `pidfd_open`: the caller may have exited, and another process may have its pid by now.
        Err(error) => return Err(error.into()),
    };
    Ok(PeerInfo { pid: credentials.pid(), uid: credentials.uid(), gid: credentials.gid(), pidfd, accepted_at })
}

/// Returns the current time in clock ticks since boot, the unit of the start time in `/proc/{pid}/stat`.
fn ticks_since_boot() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    let [seconds, nanos] = [now.tv_sec, now.tv_nsec].map(|part| u64::try_from(part).unwrap_or_default());
    let per_second = rustix::param::clock_ticks_per_second();
    seconds * per_second + nanos * per_second / 1_000_000_000
}

#[cfg(test)]
impl Peer {
    /// Creates a peer for a child process, as if it had connected.
    pub(crate) fn from_child(child: &std::process::Child) -> Self {
        let pid = Pid::from_child(child);
        let pidfd = pidfd_open(pid, PidfdFlags::empty()).expect("open pidfd");
        let uid = rustix::process::geteuid().as_raw();
        let gid = rustix::process::getegid().as_raw();
        let pid = pid.as_raw_nonzero().get();
        let accepted_at = Some(ticks_since_boot());
        Self::new(PeerInfo { pid, uid, gid, pidfd, accepted_at }).expect("registers")
    }

    /// Makes the peer look as if its connection had been accepted at boot on a kernel without `SO_PEERPIDFD`.
    pub(crate) fn accepted_at_boot(self) -> Self {
        Self { accepted_at: Some(0), ..self }
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[tokio::test]
    async fn socket_pair_peer_is_current_process() {
        let (socket, _other) = tokio::net::UnixStream::pair().expect("create socket pair");
        let peer = Peer::from_socket(&socket).expect("identify peer");
        assert_eq!(peer.pid(), i32::try_from(std::process::id()).expect("pid should fit in i32"));
        assert_eq!(peer.uid(), rustix::process::geteuid().as_raw());
        assert!(peer.is_alive());
    }

    #[tokio::test]
    async fn detects_process_exit() {
        let mut child = Command::new("sleep").arg("600").spawn().expect("spawn child");
        let peer = Peer::from_child(&child);
        assert!(peer.is_alive());
        child.kill().expect("should finish");
        peer.exited().await;
        assert!(!peer.is_alive());
        child.wait().expect("reap child");
        assert!(!peer.is_alive());
    }

    #[test]
    fn detects_change_of_executable() {
        let runtime = tokio::runtime::Runtime::new().expect("create runtime");
        let _guard = runtime.enter();
        let (socket, _other) = tokio::net::UnixStream::pair().expect("create socket pair");
        let peer = Peer::from_socket(&socket).expect("identify peer");
        let program = FileId { device: 1, inode: 2 };
        assert!(peer.is_same_program(program));
        assert!(peer.is_same_program(program));
        assert!(!peer.is_same_program(FileId { device: 1, inode: 3 }));
    }
}
