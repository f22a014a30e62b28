//! Workload attestation: derives a process's selectors from the kernel.
//!
//! Selectors cover the user and its groups, the path and SHA-256 of the executable, and the systemd
//! unit, container or pod. A property that cannot be read yields no selector, so entries that require it do not match.
//!
//! Processes with the same uid can trace each other or pass sockets to each other, so path and hash selectors do not
//! protect against an attacker with the same uid. See `docs/spec/workload-api.md`.

pub(crate) mod accounts;
pub(crate) mod cgroup;
pub(crate) mod docker;
mod executable_hashes;
pub(crate) mod kubelet;
pub(crate) mod peer;
mod process_paths;

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ca::Selector;
use rustix::fs::{AtFlags, Mode, OFlags, StatxFlags};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use self::executable_hashes::HashCache;
use self::kubelet::PodCache;
use self::peer::{FileId, Peer};
use self::process_paths::{ProcessKey, ProcessPaths};
use crate::common::uid_limiter::UidLimiter;
use crate::config::KubeletConfig;
use crate::limits::EXECUTABLE_HASHING_MAX;

/// An attestation failure. Every variant closes the process's streams.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AttestError {
    #[error("the process has exited")]
    Exited,
    #[error("the process has switched to another program or user since it connected; reconnect")]
    Changed,
    #[error("cannot inspect the process: {0}")]
    Io(#[from] io::Error),
}

/// Which expensive attestation steps to run. A step runs only if some registration entry needs its selectors.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct AttestOptions {
    /// Whether to hash the executable.
    pub(crate) hash_executable: bool,
    /// Whether to look up the pod in the kubelet.
    pub(crate) lookup_pod: bool,
    /// Whether to look up the container in the Docker daemon.
    pub(crate) lookup_container: bool,
    /// Whether to look up the names of the user and its groups.
    pub(crate) lookup_accounts: bool,
}

/// The result of attesting a process.
#[derive(Default, Debug)]
pub(crate) struct AttestResult {
    /// The selectors of the process.
    pub(crate) selectors: BTreeSet<Selector>,
    /// The selector kinds that could not be determined, each with the reason.
    pub(crate) unknown: Vec<String>,
    /// The UID of the pod in the process's cgroup path.
    pod_uid: Option<String>,
    /// Whether the kubelet or Docker has yet to describe the process's container, so more selectors will follow.
    pub(crate) is_container_pending: bool,
}

/// Attests processes and caches the hashes and paths of their executables.
#[derive(Clone, Debug)]
pub(crate) struct ProcessAttestor {
    hashes: Arc<HashCache>,
    paths: Arc<ProcessPaths>,
    hash_permits: Arc<Semaphore>,
    /// Limits each uid to hashing one executable at a time, so that one user's large executable does not delay other
    /// users.
    uid_hash_permits: Arc<UidLimiter>,
    /// `None` if no kubelet is configured.
    pods: Option<Arc<PodCache>>,
    /// The socket of the Docker daemon, if one is configured.
    docker: Option<Arc<Path>>,
}

impl ProcessAttestor {
    pub(crate) fn new(kubelet: Option<KubeletConfig>, docker: Option<PathBuf>) -> Self {
        let pods = kubelet.map(|kubelet| Arc::new(PodCache::new(kubelet)));
        let hash_permits = Semaphore::new(EXECUTABLE_HASHING_MAX);
        let uid_hash_permits = UidLimiter::new(1);
        Self {
            hashes: Arc::default(),
            paths: Arc::default(),
            hash_permits: Arc::new(hash_permits),
            uid_hash_permits: Arc::new(uid_hash_permits),
            pods,
            docker: docker.map(Arc::from),
        }
    }

    /// Returns the cache of this host's pods, if a kubelet is configured.
    pub(crate) fn pods(&self) -> Option<Arc<PodCache>> {
        self.pods.clone()
    }

    /// Returns the current selectors of the process. Success guarantees that the process was alive during all reads of
    /// `/proc`.
    ///
    /// # Errors
    /// Fails if the process has exited, has changed its executable or user, or cannot be inspected.
    pub(crate) async fn attest(&self, peer: &Arc<Peer>, options: AttestOptions) -> Result<AttestResult, AttestError> {
        let AttestResult { mut selectors, mut unknown, pod_uid, mut is_container_pending } =
            match self.inspect(peer, options, None).await? {
                Some(selectors) => selectors,
                None => {
                    let uid_permit = self.uid_hash_permits.acquire(peer.uid()).await;
                    let global_permit =
                        Arc::clone(&self.hash_permits).acquire_owned().await.map_err(io::Error::other)?;
                    self.inspect(peer, options, Some((uid_permit, global_permit))).await?.unwrap_or_default()
                }
            };
        // The container ID was read while the process was alive, and a container never moves to another pod.
        let container =
            selectors.iter().find_map(|selector| selector.to_string().strip_prefix("container:id:").map(str::to_owned));
        let mut is_incomplete = false;
        if let (true, Some(pods), Some(container)) = (options.lookup_pod, &self.pods, &container) {
            let listed = pods.container_selectors(container).await;
            is_incomplete = listed.is_none();
            if listed.is_none() {
                unknown.push("k8s: the kubelet has not listed this container".to_owned());
                is_container_pending = pod_uid.is_some();
            }
            selectors.extend(listed.or_else(|| pods.pod_selectors(pod_uid.as_deref()?)).unwrap_or_default());
        } else if options.lookup_pod && self.pods.is_none() {
            unknown.push("k8s: the agent was started without --kubelet".to_owned());
        }
        if let (true, Some(socket), Some(container)) = (options.lookup_container, &self.docker, &container) {
            let described = peer.docker_selectors.get_or_try_init(|| docker::container_selectors(socket, container));
            match described.await {
                Ok(described) => selectors.extend(described.iter().cloned()),
                Err(reason) => {
                    unknown.push(format!("docker: `{}`: {reason}", socket.display()));
                    is_incomplete = true;
                    is_container_pending = true;
                }
            }
        } else if options.lookup_container && self.docker.is_none() {
            unknown.push("docker: the agent was started without --docker".to_owned());
        } else if options.lookup_container {
            unknown.push(
                "docker: the process is in no container, or in one whose cgroup parent is not a slice".to_owned(),
            );
        }
        if options.lookup_pod || options.lookup_container {
            peer.set_container_pending(is_incomplete);
        }
        Ok(AttestResult { selectors, unknown, pod_uid, is_container_pending })
    }

    /// Inspects the process on a blocking thread. Returns `None` if the executable must be hashed and `permits` is
    /// `None`.
    async fn inspect(
        &self,
        peer: &Arc<Peer>,
        options: AttestOptions,
        permits: Option<HashPermits>,
    ) -> Result<Option<AttestResult>, AttestError> {
        let peer = Arc::clone(peer);
        let attestor = self.clone();
        let task = tokio::task::spawn_blocking(move || {
            let result = collect_selectors(&peer, options, &attestor, permits.is_some());
            // Check liveness last: if the process is still alive, its pid was not reused during the reads.
            if peer.is_alive() { result } else { Err(AttestError::Exited) }
        });
        task.await.map_err(io::Error::other)?
    }
}

/// The per-uid permit and the global permit needed to hash an executable.
type HashPermits = (Option<OwnedSemaphorePermit>, OwnedSemaphorePermit);

fn collect_selectors(
    peer: &Peer,
    options: AttestOptions,
    attestor: &ProcessAttestor,
    may_hash: bool,
) -> Result<Option<AttestResult>, AttestError> {
    let proc = Path::new("/proc").join(peer.pid().to_string());
    let started = match std::fs::read(proc.join("stat")) {
        Ok(stat) => {
            start_time(&stat).ok_or_else(|| io::Error::other("the stat file of the process has no start time"))?
        }
        // With `hidepid`, only the credentials of the socket are known.
        Err(error) if is_hidden(&error) => {
            let selectors = [Selector::UnixUid(peer.uid()), Selector::UnixGid(peer.gid())].into();
            let unknown = vec![format!("all but the uid and primary gid: cannot read {}: {error}", proc.display())];
            return Ok(Some(AttestResult { selectors, unknown, ..AttestResult::default() }));
        }
        Err(error) => return Err(error.into()),
    };
    if !peer.can_have_started_at(started) {
        return Err(AttestError::Exited);
    }
    // This file contains the process name, which may not be UTF-8.
    let status = Credentials::parse(&String::from_utf8_lossy(&std::fs::read(proc.join("status"))?))
        .ok_or_else(|| io::Error::other("the status file of the process has no uid or gid"))?;
    if status.uid != peer.uid() {
        return Err(AttestError::Changed);
    }
    let mut selectors: BTreeSet<_> = status.groups.iter().copied().map(Selector::UnixGid).collect();
    selectors.extend([Selector::UnixUid(status.uid), Selector::UnixGid(status.gid)]);
    if options.lookup_accounts {
        selectors.extend(accounts::selectors(status.uid, status.gid, &status.groups));
    }
    let cgroups = std::fs::read_to_string(proc.join("cgroup")).unwrap_or_default();
    selectors.extend(cgroup::parse_selector(&cgroups));
    let pod_uid = cgroup::parse_pod_uid(&cgroups);
    // An unprivileged agent cannot access the executables of other users, so path and hash remain unknown.
    let program = match open_path(&proc.join("exe")) {
        Ok(program) => program,
        Err(error) if is_hidden(&error) => {
            let reason = format!("unix:path, unix:sha256: cannot see the executable without CAP_SYS_PTRACE: {error}");
            return Ok(Some(AttestResult { selectors, unknown: vec![reason], pod_uid, is_container_pending: false }));
        }
        Err(error) => return Err(error.into()),
    };
    let metadata = program.metadata()?;
    let id = FileId { device: metadata.dev(), inode: metadata.ino() };
    if !peer.is_same_program(id) {
        return Err(AttestError::Changed);
    }
    let mut unknown = Vec::new();
    let key = ProcessKey { pid: peer.pid(), started, program: id };
    let path = peer.path.get().cloned().or_else(|| attestor.paths.get(&key));
    match path.or_else(|| executable_path(&proc, id)).or_else(|| deleted_executable_path(&program)) {
        Some(path) => {
            let path = peer.path.get_or_init(|| path);
            attestor.paths.insert(key, path.clone());
            selectors.insert(Selector::UnixPath(path.clone()));
        }
        None => unknown.push("unix:path: the executable has no path in the agent's mount namespace".to_owned()),
    }
    if options.hash_executable {
        let hash = if may_hash {
            File::open(descriptor_path(&program)).and_then(|file| attestor.hashes.sha256(file))
        } else {
            attestor.hashes.cached(&program)
        };
        match hash {
            Ok(Some(hash)) => selectors.extend([Selector::UnixSha256(hash)]),
            Ok(None) if !may_hash => return Ok(None),
            Ok(None) => unknown.push("unix:sha256: the executable is too large to hash".to_owned()),
            Err(error) => unknown.push(format!("unix:sha256: cannot read the executable: {error}")),
        }
    }
    Ok(Some(AttestResult { selectors, unknown, pod_uid, is_container_pending: false }))
}

/// Returns the executable's path if it resolves to the same file in the agent's mount namespace. Returns `None` for a
/// deleted file, and for a file in another mount namespace, whose owner could choose any path.
fn executable_path(proc: &Path, id: FileId) -> Option<String> {
    let path = std::fs::read_link(proc.join("exe")).ok()?;
    let metadata = std::fs::symlink_metadata(&path).ok()?;
    let is_same_file = FileId { device: metadata.dev(), inode: metadata.ino() } == id;
    selector_path(path.to_str().filter(|_| is_same_file)?)
}

/// Returns the former path of a deleted or replaced executable. A user with their own mount namespace can choose any
/// path, so the path is trusted only if the agent sees its parent directory on the same mount as the executable.
fn deleted_executable_path(program: &File) -> Option<String> {
    // Check first that the file is really deleted, so that the ` (deleted)` suffix below was added by the kernel and is
    // not part of the file name.
    if program.metadata().ok()?.nlink() != 0 {
        return None;
    }
    let link = std::fs::read_link(descriptor_path(program)).ok()?;
    let path = link.to_str()?.strip_suffix(" (deleted)")?;
    let directory = open_path(Path::new(path).parent()?).ok()?;
    if mount_id(&directory)? == mount_id(program)? { selector_path(path) } else { None }
}

/// Returns the ID of the file's mount, or `None` before Linux 5.8.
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

/// Returns whether the error means that a file in `/proc` is hidden from the agent, as opposed to a failed read.
fn is_hidden(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::PermissionDenied | io::ErrorKind::NotFound)
}

/// Parses the start time from `/proc/{pid}/stat`, in clock ticks since boot (field 22 in proc_pid_stat(5)).
fn start_time(stat: &[u8]) -> Option<u64> {
    // Field 2 is the process's name in parentheses, and may contain any byte.
    let after_name = stat.rsplit(|byte| *byte == b')').next()?;
    std::str::from_utf8(after_name).ok()?.split_whitespace().nth(19)?.parse().ok()
}

fn selector_path(text: &str) -> Option<String> {
    // Accept only paths that are valid in a selector; the parser enforces the canonical form.
    match Selector::parse(&format!("unix:path:{text}")) {
        Ok(Selector::UnixPath(path)) => Some(path),
        _ => None,
    }
}

/// The user and groups from `/proc/{pid}/status` (proc_pid_status(5)).
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Credentials {
    /// The effective uid.
    uid: u32,
    /// The effective gid.
    gid: u32,
    /// The supplementary groups.
    groups: Vec<u32>,
}

impl Credentials {
    pub(crate) fn parse(status: &str) -> Option<Self> {
        // `Uid:` and `Gid:` list the real, effective, saved and file system IDs. The process controls the earlier
        // `Name:` line, but cannot use it to forge these fields, because the kernel escapes line breaks in the name.
        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name));
        let effective = |name: &str| field(name)?.split_whitespace().nth(1)?.parse::<u32>().ok();
        let groups = field("Groups:")?.split_whitespace().map(str::parse).collect::<Result<_, _>>().ok()?;
        Some(Self { uid: effective("Uid:")?, gid: effective("Gid:")?, groups })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connected_peer() -> (tokio::net::UnixStream, Arc<Peer>) {
        let (socket, other) = tokio::net::UnixStream::pair().expect("create socket pair");
        (other, Arc::new(Peer::from_socket(&socket).expect("identify peer")))
    }

    #[tokio::test]
    async fn attests_current_process() {
        let (_other, peer) = connected_peer();
        let attestor = ProcessAttestor::new(None, None);
        let selectors = attestor
            .attest(&peer, AttestOptions { hash_executable: true, lookup_pod: true, ..AttestOptions::default() })
            .await
            .expect("attested")
            .selectors;
        let program = std::env::current_exe().expect("get executable path");
        let bytes = std::fs::read(&program).expect("reads");
        for selector in [
            Selector::UnixUid(rustix::process::geteuid().as_raw()),
            Selector::UnixGid(rustix::process::getegid().as_raw()),
            Selector::UnixPath(program.to_str().expect("text").to_owned()),
            Selector::UnixSha256(crypto::hash::sha256(&bytes)),
        ] {
            assert!(selectors.contains(&selector), "{selector} is missing from {selectors:?}");
        }
        let without_hash = attestor.attest(&peer, AttestOptions::default()).await.expect("attested").selectors;
        assert!(!without_hash.iter().any(|selector| matches!(selector, Selector::UnixSha256(_))));
    }

    #[tokio::test]
    async fn waiting_for_uid_permit_holds_no_global_permit() {
        let (_other, peer) = connected_peer();
        let attestor = ProcessAttestor::new(None, None);
        let held_permit = attestor.uid_hash_permits.acquire(peer.uid()).await;
        let mut attestation =
            std::pin::pin!(attestor.attest(&peer, AttestOptions { hash_executable: true, ..AttestOptions::default() }));
        while attestor.uid_hash_permits.demand(peer.uid()) < 2 {
            assert!(futures::poll!(&mut attestation).is_pending());
            tokio::task::yield_now().await;
        }
        assert_eq!(attestor.hash_permits.available_permits(), EXECUTABLE_HASHING_MAX);
        drop(held_permit);
        let selectors = attestation.await.expect("attested").selectors;
        assert!(selectors.iter().any(|selector| matches!(selector, Selector::UnixSha256(_))));
    }

    #[tokio::test]
    async fn rejects_process_started_after_connection() {
        let mut child = std::process::Command::new("sleep").arg("600").spawn().expect("spawn child");
        let attestor = ProcessAttestor::new(None, None);
        let in_time = attestor.attest(&Arc::new(Peer::from_child(&child)), AttestOptions::default()).await;
        let reused =
            attestor.attest(&Arc::new(Peer::from_child(&child).accepted_at_boot()), AttestOptions::default()).await;
        child.kill().expect("should finish");
        child.wait().expect("reap child");
        assert!(in_time.is_ok() && matches!(reused, Err(AttestError::Exited)), "{in_time:?} {reused:?}");
    }

    #[test]
    fn process_name_cannot_forge_start_time() {
        let stat = b"7 (\xff) S 1 2) S 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 2200 23\n";
        assert_eq!(start_time(stat), Some(2200));
        assert_eq!(start_time(b"7 (a) S 4"), None);
    }

    #[test]
    fn deleted_path_requires_deleted_file_on_visible_mount() {
        let directory = tempfile::tempdir().expect("create temp dir");
        let path = directory.path().canonicalize().expect("exists").join("svc");
        let lookalike = path.with_file_name("svc (deleted)");
        let [program, other] = [&path, &lookalike].map(|path| File::create(path).expect("creates"));
        assert_eq!(deleted_executable_path(&other), None);
        std::fs::remove_file(&path).expect("removes");
        assert_eq!(
            deleted_executable_path(&program).as_deref(),
            path.to_str().filter(|_| mount_id(&program).is_some())
        );
        // The link target of a memfd is `/memfd:svc (deleted)`.
        let in_memory = rustix::fs::memfd_create("svc", rustix::fs::MemfdFlags::CLOEXEC).expect("creates");
        assert_eq!(deleted_executable_path(&in_memory.into()), None);
    }

    #[test]
    fn parses_status_strictly() {
        let status = "Name:\tx\nUid:\t1\t1000\t2\t3\nGid:\t4\t50\t6\t7\nGroups:\t8 50 9 \n";
        let credentials = Credentials::parse(status).expect("parses");
        assert_eq!(credentials, Credentials { uid: 1000, gid: 50, groups: vec![8, 50, 9] });
        for malformed in
            ["", "Uid:\t1\nGid:\t1\t1\nGroups:\n", "Uid:\t1\t1\nGid:\t1\t1\n", "Uid:\t1\t-1\nGid:\t1\t1\nGroups:\n"]
        {
            assert_eq!(Credentials::parse(malformed), None, "{malformed}");
        }
    }

    #[test]
    fn rejects_path_of_different_file() {
        let proc = Path::new("/proc/self");
        let metadata = std::fs::metadata("/proc/self/exe").expect("reads");
        let id = FileId { device: metadata.dev(), inode: metadata.ino() };
        assert!(executable_path(proc, id).is_some());
        assert_eq!(executable_path(proc, FileId { device: id.device, inode: id.inode + 1 }), None);
    }
}
