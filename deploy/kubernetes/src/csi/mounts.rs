//! Bind mounts of the agent's directory under the kubelet's pod directories.
//!
//! The kernel's mount table is the only state. Each operation therefore works after a restart of the driver, a reboot
//! of the host, or an earlier attempt that stopped halfway.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags};
use tonic::Status;

/// Mounts and unmounts the volumes of one kubelet.
#[derive(Debug)]
pub(super) struct Mounts {
    source: PathBuf,
    pods_dir: PathBuf,
    /// Held during a change, because the kubelet repeats a request that has timed out but may still be running.
    lock: Mutex<()>,
}

impl Mounts {
    pub(super) fn new(source: PathBuf, pods_dir: PathBuf) -> Self {
        Self { source, pods_dir, lock: Mutex::new(()) }
    }

    /// Checks that mounts under the pods' directory propagate out of the driver's container. Otherwise every request
    /// would succeed, and pods would get an empty directory.
    pub(super) fn check_propagation(&self) -> Result<(), String> {
        let shown = self.pods_dir.display();
        let pods_dir = self.pods_dir.canonicalize().map_err(|error| format!("`{shown}`: {error}"))?;
        let table = fs::read("/proc/self/mountinfo").map_err(|error| format!("`/proc/self/mountinfo`: {error}"))?;
        if is_shared(&String::from_utf8_lossy(&table), &pods_dir) {
            return Ok(());
        }
        Err(format!("`{shown}` is not on a shared mount: mount it with `mountPropagation: Bidirectional`"))
    }

    /// Mounts the agent's directory read-only at `target`, unless it is mounted there already.
    pub(super) fn publish(&self, target: &str) -> Result<(), Status> {
        let _guard = self.lock.lock();
        let target = self.check_target(target)?;
        self.mount(target).map_err(|error| {
            Status::internal(format!("cannot mount `{}` at `{}`: {error}", self.source.display(), target.display()))
        })
    }

    /// Unmounts and removes `target`, if it exists.
    pub(super) fn unpublish(&self, target: &str) -> Result<(), Status> {
        let _guard = self.lock.lock();
        let target = self.check_target(target)?;
        // Never remove recursively: if the directory were still mounted, that would delete the agent's socket.
        match unmount_all(target).and_then(|()| fs::remove_dir(target)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(Status::internal(format!("cannot unmount and remove `{}`: {error}", target.display())))
            }
            _ => Ok(()),
        }
    }

    /// Accepts only a path at which the kubelet mounts a CSI volume, with no symbolic link below the pods' directory.
    fn check_target<'a>(&self, target: &'a str) -> Result<&'a Path, Status> {
        let path = Path::new(target);
        let relative = path.strip_prefix(&self.pods_dir).ok().and_then(Path::to_str).unwrap_or_default();
        let names: Vec<&str> = relative.split('/').collect();
        let is_volume = matches!(names.as_slice(), [_, "volumes", "kubernetes.io~csi", _, "mount"])
            && !names.iter().any(|name| matches!(*name, "" | "." | ".."));
        if !is_volume || target.ends_with(['/', '.']) {
            let pods_dir = self.pods_dir.display();
            let message =
                format!("`{target}` is not a CSI volume under `{pods_dir}`: check the driver's `--kubelet-dir`");
            return Err(Status::invalid_argument(message));
        }
        match path.ancestors().take(names.len()).find(|ancestor| ancestor.is_symlink()) {
            Some(link) => Err(Status::invalid_argument(format!("`{}` is a symbolic link", link.display()))),
            None => Ok(path),
        }
    }

    fn mount(&self, target: &Path) -> io::Result<()> {
        if !target.is_dir() {
            DirBuilder::new().mode(0o750).create(target)?;
        }
        let identity = |path: &Path| fs::metadata(path).map(|metadata| (metadata.dev(), metadata.ino()));
        if identity(target)? != identity(&self.source)? {
            // The agent's directory may have been replaced since an earlier mount.
            unmount_all(target)?;
            rustix::mount::mount_bind(&self.source, target)?;
        }
        // A new bind mount ignores these flags. A remount sets them only in this mount namespace, so the host's mount
        // is read-only only if the source is, as in the Helm chart.
        let flags = MountFlags::BIND | MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
        Ok(rustix::mount::mount_remount(target, flags, "")?)
    }
}

/// Unmounts everything that is mounted at `target`.
fn unmount_all(target: &Path) -> io::Result<()> {
    loop {
        match rustix::mount::unmount(target, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
            Ok(()) => {}
            // The path is not a mount point.
            Err(Errno::INVAL) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Returns whether the mount that contains `path` has shared propagation (proc_pid_mountinfo(5)).
fn is_shared(mountinfo: &str, path: &Path) -> bool {
    let mounts = mountinfo.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        let mount_point = fields.nth(4)?.replace("\\040", " ");
        let is_shared = fields.take_while(|field| *field != "-").any(|field| field.starts_with("shared:"));
        path.starts_with(&mount_point).then_some((mount_point.len(), is_shared))
    });
    // Of several mounts at one point, this returns the last, which hides the others.
    mounts.max_by_key(|(length, _)| *length).is_some_and(|(_, is_shared)| is_shared)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    const VOLUME: &str = "1a-2b/volumes/kubernetes.io~csi/chancery";

    #[test]
    fn accepts_only_mount_points_of_csi_volumes() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let mounts = Mounts::new(PathBuf::new(), dir.path().to_owned());
        let pods = dir.path().display();
        assert!(mounts.check_target(&format!("{pods}/{VOLUME}/mount")).is_ok());
        for target in [
            String::new(),
            "/etc".to_owned(),
            format!("{VOLUME}/mount"),
            format!("{pods}x/{VOLUME}/mount"),
            format!("{pods}/{VOLUME}"),
            format!("{pods}/{VOLUME}/mount/"),
            format!("{pods}/{VOLUME}/mount/.."),
            format!("{pods}/../volumes/kubernetes.io~csi/chancery/mount"),
            format!("{pods}/1a-2b/volumes/kubernetes.io~secret/chancery/mount"),
        ] {
            assert!(mounts.check_target(&target).is_err(), "{target}");
        }
        std::os::unix::fs::symlink("/etc", dir.path().join("1a-2b")).expect("creates");
        assert!(mounts.check_target(&format!("{pods}/{VOLUME}/mount")).is_err());
    }

    #[test]
    fn propagation_is_that_of_the_closest_mount() {
        let table = "1 0 8:1 / / rw shared:1 - ext4 /dev/a rw\n\
                     2 1 8:1 / /var/lib rw master:1 - ext4 shared:1 rw\n\
                     3 2 8:1 / /var/lib/my\\040kubelet/pods rw shared:2 master:1 - ext4 /dev/a rw\n";
        let shared = ["/var/library", "/var/lib/kubelet", "/var/lib/my kubelet/pods"];
        assert_eq!(shared.map(|path| is_shared(table, Path::new(path))), [true, false, true]);
    }

    /// Runs itself again in a new mount namespace.
    #[test]
    #[ignore = "needs unshare, and root or user namespaces"]
    fn publish_and_unpublish_are_idempotent() {
        const IN_NAMESPACE: &str = "CSI_TEST_IN_NAMESPACE";
        if std::env::var_os(IN_NAMESPACE).is_none() {
            let output = Command::new("unshare")
                .arg(if rustix::process::geteuid().is_root() { "-m" } else { "-rm" })
                .arg(std::env::current_exe().expect("get executable path"))
                .args(["publish_and_unpublish_are_idempotent", "--ignored"])
                .env(IN_NAMESPACE, "1")
                .output()
                .expect("unshare should be installed");
            assert!(String::from_utf8_lossy(&output.stdout).contains("ok. 1 passed"), "{output:?}");
            return;
        }
        let dir = tempfile::tempdir().expect("create temp dir");
        let source = dir.path().join("agent");
        let pods = dir.path().join("pods");
        fs::create_dir(&source).expect("creates");
        fs::create_dir_all(pods.join(VOLUME)).expect("creates");
        let mounts = Mounts::new(source.clone(), pods.clone());
        let target = pods.join(VOLUME).join("mount");
        let text = target.to_str().expect("UTF-8");
        let mount_count = || fs::read_to_string("/proc/self/mountinfo").expect("reads").matches(VOLUME).count();
        assert!(mounts.check_propagation().is_err(), "`unshare` makes every mount private");

        for _ in 0..2 {
            mounts.publish(text).expect("mounts");
            assert_eq!(mount_count(), 1);
        }
        fs::write(source.join("agent.sock"), "").expect("writes");
        assert!(target.join("agent.sock").exists(), "a socket that is bound later should appear");
        assert_eq!(
            fs::write(target.join("agent.sock"), "").expect_err("fails").kind(),
            io::ErrorKind::ReadOnlyFilesystem
        );

        fs::rename(&source, dir.path().join("earlier")).expect("renames");
        fs::create_dir(&source).expect("creates");
        fs::write(source.join("new.sock"), "").expect("writes");
        mounts.publish(text).expect("mounts");
        assert!(target.join("new.sock").exists() && mount_count() == 1, "the outdated mount should be replaced");

        // A reboot leaves the empty mount point.
        unmount_all(&target).expect("unmounts");
        mounts.publish(text).expect("mounts");
        assert_eq!(mount_count(), 1);

        for _ in 0..2 {
            mounts.unpublish(text).expect("unmounts");
            assert!(!target.exists() && source.join("new.sock").exists());
        }
    }
}
