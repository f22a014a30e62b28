//! What the kernel says about a process, as selectors: uid, gid and supplementary groups, path and SHA-256 of the
//! executable, and what manages it: a service of systemd, a container, a pod. A property that cannot be read is absent, so a selector on it matches
//! nothing.
//!
//! What this cannot see: processes of one uid may trace one another or hand one another their sockets, so a path or a
//! hash tells programs of one uid apart only as far as that uid does not attack itself. Specified in
//! `docs/spec/workload-api.md`.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use ca::Selector;
use rustix::fs::{AtFlags, Mode, OFlags, StatxFlags};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use types::limits::EXECUTABLE_HASHING_MAX;

use crate::cgroup;
use crate::executable::Hashes;
use crate::kubelet::{Kubelet, Pods};
use crate::mismatch::MismatchLog;
use crate::peer::{FileId, Peer};
use crate::process_paths::{ProcessKey, ProcessPaths};
use crate::shares::Shares;

/// Why a process gets nothing. Each ends its streams.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AttestError {
    #[error("the process has ended")]
    Ended,
    #[error("the process has become another program or user since it connected; connect again")]
    Changed,
    #[error("the process could not be looked at: {0}")]
    Io(#[from] io::Error),
}

/// What anybody asks for that costs more than a look at the process.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Depth {
    /// The hash of its executable.
    pub(crate) hash: bool,
    /// The pod that it runs in.
    pub(crate) pod: bool,
}

/// The result of attesting a process.
#[derive(Default, Debug)]
pub(crate) struct Attested {
    /// The selectors that hold for it.
    pub(crate) facts: BTreeSet<Selector>,
    /// Which kinds of selector could not be determined, and why.
    pub(crate) unknown: Vec<String>,
}

/// Attests processes; remembers the hashes of executables.
#[derive(Clone, Debug)]
pub(crate) struct ProcessAttestor {
    hashes: Arc<Hashes>,
    paths: Arc<ProcessPaths>,
    pub(crate) mismatches: Arc<MismatchLog>,
    hashing: Arc<Semaphore>,
    /// One for each user: a large program of one must not keep the others waiting.
    hashing_of: Arc<Shares>,
    /// None where there is no kubelet to ask.
    pods: Option<Arc<Pods>>,
}

impl ProcessAttestor {
    pub(crate) fn new(kubelet: Option<Kubelet>) -> Self {
        let pods = kubelet.map(|kubelet| Arc::new(Pods::of(kubelet)));
        let (hashing, hashing_of) = (Semaphore::new(EXECUTABLE_HASHING_MAX), Shares::of(1));
        Self {
            hashes: Arc::default(),
            paths: Arc::default(),
            mismatches: Arc::default(),
            hashing: Arc::new(hashing),
            hashing_of: Arc::new(hashing_of),
            pods,
        }
    }

    /// What holds for the process now. Everything was read while it lived.
    ///
    /// # Errors
    /// When it has ended, is no longer what it was, or the kernel does not say.
    pub(crate) async fn attest(&self, peer: &Arc<Peer>, depth: Depth) -> Result<Attested, AttestError> {
        let Attested { mut facts, mut unknown } = match self.read(peer, depth, None).await? {
            Some(facts) => facts,
            None => {
                let own = self.hashing_of.take(peer.uid()).await;
                let turn = Arc::clone(&self.hashing).acquire_owned().await.map_err(io::Error::other)?;
                self.read(peer, depth, Some((own, turn))).await?.unwrap_or_default()
            }
        };
        // The container was the process' own while it was looked at, and containers do not change pods.
        let container = facts.iter().find_map(|fact| fact.to_string().strip_prefix("container:id:").map(str::to_owned));
        if let (true, Some(pods), Some(container)) = (depth.pod, &self.pods, container) {
            let pod = pods.of_container(&container).await;
            peer.set_awaits_pod(pod.is_none());
            if pod.is_none() {
                unknown.push("k8s: the kubelet has not listed this container".to_owned());
            }
            facts.extend(pod.unwrap_or_default());
        } else if depth.pod && self.pods.is_none() {
            unknown.push("k8s: the agent was started without --kubelet".to_owned());
        }
        Ok(Attested { facts, unknown })
    }

    /// Looks at the process. Without a turn no program is read for its hash: none when one would have to be.
    async fn read(&self, peer: &Arc<Peer>, depth: Depth, turn: Option<Turn>) -> Result<Option<Attested>, AttestError> {
        let (peer, attestor) = (Arc::clone(peer), self.clone());
        let reading = tokio::task::spawn_blocking(move || read(&peer, depth, &attestor, turn.is_some()));
        reading.await.map_err(io::Error::other)?
    }
}

/// To read a program: its user's, and one of all.
type Turn = (Option<OwnedSemaphorePermit>, OwnedSemaphorePermit);

fn read(
    peer: &Peer,
    depth: Depth,
    attestor: &ProcessAttestor,
    may_hash: bool,
) -> Result<Option<Attested>, AttestError> {
    let facts = facts(peer, depth, attestor, may_hash);
    // The order matters: only a process alive after the last read owned its pid during all of them.
    if peer.is_alive() { facts } else { Err(AttestError::Ended) }
}

fn facts(
    peer: &Peer,
    depth: Depth,
    attestor: &ProcessAttestor,
    may_hash: bool,
) -> Result<Option<Attested>, AttestError> {
    let proc = Path::new("/proc").join(peer.pid().to_string());
    let started = match std::fs::read(proc.join("stat")) {
        Ok(stat) => start_time(&stat).ok_or_else(|| io::Error::other("its stat file has no start time"))?,
        // With `hidepid`, only the credentials of the socket are known.
        Err(error) if is_hidden(&error) => {
            let facts = [Selector::UnixUid(peer.uid()), Selector::UnixGid(peer.gid())].into();
            let unknown = vec![format!("all but the uid and primary gid: cannot read {}: {error}", proc.display())];
            return Ok(Some(Attested { facts, unknown }));
        }
        Err(error) => return Err(error.into()),
    };
    if !peer.can_have_started_at(started) {
        return Err(AttestError::Ended);
    }
    // The process's name is in this file, and need not be UTF-8.
    let status = Credentials::parse(&String::from_utf8_lossy(&std::fs::read(proc.join("status"))?))
        .ok_or_else(|| io::Error::other("its status has no user and group"))?;
    if status.uid != peer.uid() {
        return Err(AttestError::Changed);
    }
    let mut facts: BTreeSet<_> = status.groups.into_iter().map(Selector::UnixGid).collect();
    facts.insert(Selector::UnixUid(status.uid));
    facts.extend(std::fs::read_to_string(proc.join("cgroup")).ok().and_then(|text| cgroup::manager(&text)));
    // An agent without privileges may not look at the programs of other users; then path and hash are unknown.
    let program = match open_path(&proc.join("exe")) {
        Ok(program) => program,
        Err(error) if is_hidden(&error) => {
            let why = format!("unix:path, unix:sha256: cannot see the executable without CAP_SYS_PTRACE: {error}");
            return Ok(Some(Attested { facts, unknown: vec![why] }));
        }
        Err(error) => return Err(error.into()),
    };
    let metadata = program.metadata()?;
    let id = FileId { device: metadata.dev(), inode: metadata.ino() };
    if !peer.still_runs(id) {
        return Err(AttestError::Changed);
    }
    let mut unknown = Vec::new();
    let key = ProcessKey { pid: peer.pid(), started, program: id };
    let path = peer.path().get().cloned().or_else(|| attestor.paths.get(&key));
    match path.or_else(|| path_of(&proc, id)).or_else(|| former_path_of(&program)) {
        Some(path) => {
            let path = peer.path().get_or_init(|| path);
            attestor.paths.insert(key, path.clone());
            facts.insert(Selector::UnixPath(path.clone()));
        }
        None => unknown.push("unix:path: the executable has no path in the agent's mount namespace".to_owned()),
    }
    if depth.hash {
        let hash = if may_hash {
            File::open(descriptor_path(&program)).and_then(|file| attestor.hashes.sha256(file))
        } else {
            attestor.hashes.known(&program)
        };
        match hash {
            Ok(Some(hash)) => facts.extend([Selector::UnixSha256(hash)]),
            Ok(None) if !may_hash => return Ok(None),
            Ok(None) => unknown.push("unix:sha256: the executable is too large to hash".to_owned()),
            Err(error) => unknown.push(format!("unix:sha256: cannot read the executable: {error}")),
        }
    }
    Ok(Some(Attested { facts, unknown }))
}

/// The path of the executable, if it names that very file from where the agent stands. A deleted file has none, and
/// neither has one in another mount namespace, whose owner could call it what they like.
fn path_of(proc: &Path, id: FileId) -> Option<String> {
    let path = std::fs::read_link(proc.join("exe")).ok()?;
    let named = std::fs::symlink_metadata(&path).ok()?;
    let same = FileId { device: named.dev(), inode: named.ino() } == id;
    selector_path(path.to_str().filter(|_| same)?)
}

/// Returns the path that a deleted or replaced executable had. The path is trusted only if the agent sees its directory
/// on the same mount as the file, because a user with their own mount namespace can choose any path.
fn former_path_of(program: &File) -> Option<String> {
    // Checked first, so that the suffix below is the kernel's and not part of a file name.
    if program.metadata().ok()?.nlink() != 0 {
        return None;
    }
    let link = std::fs::read_link(descriptor_path(program)).ok()?;
    let path = link.to_str()?.strip_suffix(" (deleted)")?;
    let directory = open_path(Path::new(path).parent()?).ok()?;
    if mount_id(&directory)? == mount_id(program)? { selector_path(path) } else { None }
}

/// The mount that a file is on; `None` before Linux 5.8.
fn mount_id(file: &File) -> Option<u64> {
    let status = rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID).ok()?;
    (status.stx_mask & StatxFlags::MNT_ID.bits() != 0).then_some(status.stx_mnt_id)
}

/// Opens a file only to identify it, which needs no permission to read it.
fn open_path(path: &Path) -> io::Result<File> {
    Ok(rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?.into())
}

fn descriptor_path(file: &File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}

/// Whether an error means that the agent may not see a file in `/proc`, as opposed to a failure to read it.
fn is_hidden(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::NotFound)
}

/// The start time in `/proc/{pid}/stat`, in clock ticks since boot (field 22 in proc_pid_stat(5)).
fn start_time(stat: &[u8]) -> Option<u64> {
    // Field 2 is the process's name in parentheses, and may contain any byte.
    let after_name = stat.rsplit(|byte| *byte == b')').next()?;
    std::str::from_utf8(after_name).ok()?.split_whitespace().nth(19)?.parse().ok()
}

fn selector_path(text: &str) -> Option<String> {
    // Only what a selector can say: the parser knows the one spelling of a path.
    match Selector::parse(&format!("unix:path:{text}")) {
        Ok(Selector::UnixPath(path)) => Some(path),
        _ => None,
    }
}

/// User and groups as `/proc/{pid}/status` shows them (proc_pid_status(5)).
#[derive(PartialEq, Eq, Debug)]
struct Credentials {
    /// Effective.
    uid: u32,
    /// The effective one and the supplementary ones.
    groups: BTreeSet<u32>,
}

impl Credentials {
    fn parse(status: &str) -> Option<Self> {
        // `Uid:` and `Gid:` hold the real, effective, saved and file system id. The process chooses its `Name:`, but
        // the kernel escapes line breaks in it, and it comes before these.
        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name));
        let effective = |name: &str| field(name)?.split_whitespace().nth(1)?.parse::<u32>().ok();
        let mut groups: BTreeSet<u32> =
            field("Groups:")?.split_whitespace().map(str::parse).collect::<Result<_, _>>().ok()?;
        groups.insert(effective("Gid:")?);
        Some(Self { uid: effective("Uid:")?, groups })
    }
}

/// Whether that is a `status` which can be read: a door for `fuzz/`.
#[cfg(fuzzing)]
pub(crate) fn has_credentials(status: &str) -> bool {
    Credentials::parse(status).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connected() -> (tokio::net::UnixStream, Arc<Peer>) {
        let (one, other) = tokio::net::UnixStream::pair().expect("a pair");
        (other, Arc::new(Peer::of(&one).expect("a peer")))
    }

    #[tokio::test]
    async fn this_process_is_what_it_is() {
        let (_other, peer) = connected();
        let attestor = ProcessAttestor::new(None);
        let facts = attestor.attest(&peer, Depth { hash: true, pod: true }).await.expect("attested").facts;
        let program = std::env::current_exe().expect("a path");
        let bytes = std::fs::read(&program).expect("reads");
        for fact in [
            Selector::UnixUid(rustix::process::geteuid().as_raw()),
            Selector::UnixGid(rustix::process::getegid().as_raw()),
            Selector::UnixPath(program.to_str().expect("text").to_owned()),
            Selector::UnixSha256(crypto::hash::sha256(&bytes)),
        ] {
            assert!(facts.contains(&fact), "{fact} is not in {facts:?}");
        }
        let cheap = attestor.attest(&peer, Depth::default()).await.expect("attested").facts;
        assert!(!cheap.iter().any(|fact| matches!(fact, Selector::UnixSha256(_))));
    }

    #[tokio::test]
    async fn who_waits_for_its_own_large_program_takes_nobody_elses_turn() {
        let (_other, peer) = connected();
        let attestor = ProcessAttestor::new(None);
        let earlier = attestor.hashing_of.take(peer.uid()).await;
        let mut later = std::pin::pin!(attestor.attest(&peer, Depth { hash: true, pod: false }));
        while attestor.hashing_of.asked_by(peer.uid()) < 2 {
            assert!(futures::poll!(&mut later).is_pending());
            tokio::task::yield_now().await;
        }
        assert_eq!(attestor.hashing.available_permits(), EXECUTABLE_HASHING_MAX);
        drop(earlier);
        let facts = later.await.expect("attested").facts;
        assert!(facts.iter().any(|fact| matches!(fact, Selector::UnixSha256(_))));
    }

    #[tokio::test]
    async fn a_process_that_started_after_the_connection_is_rejected() {
        let mut child = std::process::Command::new("sleep").arg("600").spawn().expect("a child");
        let attestor = ProcessAttestor::new(None);
        let in_time = attestor.attest(&Arc::new(Peer::of_child(&child)), Depth::default()).await;
        let reused = attestor.attest(&Arc::new(Peer::of_child(&child).accepted_at_boot()), Depth::default()).await;
        child.kill().expect("ends");
        child.wait().expect("is reaped");
        assert!(in_time.is_ok() && matches!(reused, Err(AttestError::Ended)), "{in_time:?} {reused:?}");
    }

    #[test]
    fn the_process_name_cannot_forge_the_start_time() {
        let stat = b"7 (\xff) S 1 2) S 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 2200 23\n";
        assert_eq!(start_time(stat), Some(2200));
        assert_eq!(start_time(b"7 (a) S 4"), None);
    }

    #[test]
    fn only_a_deleted_file_on_a_visible_mount_has_a_former_path() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().canonicalize().expect("exists").join("svc");
        let lookalike = path.with_file_name("svc (deleted)");
        let [program, other] = [&path, &lookalike].map(|path| File::create(path).expect("creates"));
        assert_eq!(former_path_of(&other), None);
        std::fs::remove_file(&path).expect("removes");
        assert_eq!(former_path_of(&program).as_deref(), path.to_str().filter(|_| mount_id(&program).is_some()));
        // Its link reads `/memfd:svc (deleted)`.
        let in_memory = rustix::fs::memfd_create("svc", rustix::fs::MemfdFlags::CLOEXEC).expect("creates");
        assert_eq!(former_path_of(&in_memory.into()), None);
    }

    #[test]
    fn status_lines_are_read_exactly() {
        let status = "Name:\tx\nUid:\t1\t1000\t2\t3\nGid:\t4\t50\t6\t7\nGroups:\t8 50 9 \n";
        let read = Credentials::parse(status).expect("parses");
        assert_eq!(read, Credentials { uid: 1000, groups: [8, 9, 50].into() });
        for broken in
            ["", "Uid:\t1\nGid:\t1\t1\nGroups:\n", "Uid:\t1\t1\nGid:\t1\t1\n", "Uid:\t1\t-1\nGid:\t1\t1\nGroups:\n"]
        {
            assert_eq!(Credentials::parse(broken), None, "{broken}");
        }
    }

    #[test]
    fn a_path_that_names_another_file_is_no_path() {
        let proc = Path::new("/proc/self");
        let metadata = std::fs::metadata("/proc/self/exe").expect("reads");
        let id = FileId { device: metadata.dev(), inode: metadata.ino() };
        assert!(path_of(proc, id).is_some());
        assert_eq!(path_of(proc, FileId { device: id.device, inode: id.inode + 1 }), None);
    }
}
