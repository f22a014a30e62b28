//! Reads the posture of a host from its files. Whatever cannot be read is reported as empty or false.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use types::Posture;

use crate::limits::POSTURE_TEXT_BYTES_MAX;

/// The `SecureBoot` variable with the GUID of UEFI's global variables. It holds four bytes of attributes and the value.
const SECURE_BOOT_FILE: &str = "sys/firmware/efi/efivars/SecureBoot-8be4df61-93ca-11d2-aa0d-00e098032b8c";
/// The part of a file that is read.
const FILE_BYTES_MAX: u64 = 64 * 1_024;
/// The number of stacked block devices that are followed.
const DEVICE_DEPTH_MAX: usize = 8;

/// Reads the posture of the host whose root file system is at `root`.
pub(super) fn read_posture(root: &Path) -> Posture {
    // An absolute link would lead out of `root`, to the file of the agent's own container.
    let etc = root.join("etc/os-release");
    let etc = match std::fs::read_link(&etc) {
        Ok(target) => target.strip_prefix("/").map_or(etc, |target| root.join(target)),
        Err(_) => etc,
    };
    let release = read_text(&etc).or_else(|| read_text(&root.join("usr/lib/os-release"))).unwrap_or_default();
    let field = |name: &str| {
        let value = release.lines().rev().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        sanitize(value.unwrap_or_default().trim().trim_matches(['"', '\'']))
    };
    Posture {
        os: field("ID"),
        os_version: field("VERSION_ID"),
        kernel_version: sanitize(&read_text(&root.join("proc/sys/kernel/osrelease")).unwrap_or_default()),
        disk_encrypted: root_device(root).is_some_and(|device| is_encrypted(&device, DEVICE_DEPTH_MAX)),
        secure_boot: matches!(read(&root.join(SECURE_BOOT_FILE)).as_deref(), Some([_, _, _, _, 1])),
    }
}

/// Returns the sysfs directory of the block device that holds `root`.
fn root_device(root: &Path) -> Option<PathBuf> {
    let number = std::fs::metadata(root).ok()?.dev();
    let device = root.join(format!("sys/dev/block/{}:{}", rustix::fs::major(number), rustix::fs::minor(number)));
    if device.exists() {
        return Some(device);
    }
    // Btrfs has an anonymous device number. The mount table of the host's first process names its device.
    let mounts = read_text(&root.join("proc/1/mounts"))?;
    let source =
        mounts.lines().rev().find_map(|line| line.split_once(' ').filter(|(_, rest)| rest.starts_with("/ ")))?;
    let node = std::fs::canonicalize(root.join(source.0.strip_prefix('/')?)).ok()?;
    Some(root.join("sys/class/block").join(node.file_name()?))
}

/// Returns whether a device is a dm-crypt mapping, or is built only from encrypted devices, as LVM on LUKS is.
fn is_encrypted(device: &Path, depth: usize) -> bool {
    // cryptsetup also gives the prefix `CRYPT-` to dm-verity and dm-integrity mappings, which do not encrypt.
    let uuid = read_text(&device.join("dm/uuid")).unwrap_or_default();
    if ["CRYPT-LUKS", "CRYPT-PLAIN-"].iter().any(|prefix| uuid.starts_with(prefix)) {
        return true;
    }
    let Ok(lower) = std::fs::read_dir(device.join("slaves")) else { return false };
    let mut lower = lower.peekable();
    depth > 0
        && lower.peek().is_some()
        && lower.all(|entry| entry.is_ok_and(|entry| is_encrypted(&entry.path(), depth - 1)))
}

fn read(path: &Path) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path).ok()?.take(FILE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    Some(bytes)
}

fn read_text(path: &Path) -> Option<String> {
    read(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

/// Keeps what [`Posture::check`] accepts.
fn sanitize(text: &str) -> String {
    text.chars().filter(char::is_ascii_graphic).take(POSTURE_TEXT_BYTES_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(root: &Path, path: &str, content: impl AsRef<[u8]>) {
        let path = root.join(path);
        std::fs::create_dir_all(path.parent().expect("has a parent")).expect("create directory");
        std::fs::write(path, content).expect("write file");
    }

    #[test]
    fn reads_only_files_under_the_root() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let root = dir.path();
        assert_eq!(read_posture(root), Posture::default());
        write(root, "usr/lib/os-release", "ID_LIKE=debian\nID=example\nVERSION_ID=\"24.04\"\n");
        std::fs::create_dir(root.join("etc")).expect("create directory");
        std::os::unix::fs::symlink("/usr/lib/os-release", root.join("etc/os-release")).expect("create link");
        write(root, "proc/sys/kernel/osrelease", format!("6.8.0 \u{1b}{}\n", "x".repeat(100)));
        write(root, SECURE_BOOT_FILE, [6_u8, 0, 0, 0, 1]);
        let posture = read_posture(root);
        assert_eq!((posture.os.as_str(), posture.os_version.as_str(), posture.secure_boot), ("example", "24.04", true));
        assert!(posture.kernel_version.starts_with("6.8.0x") && posture.check().is_ok());
        write(root, SECURE_BOOT_FILE, [6_u8, 0, 0, 0, 0]);
        assert!(!read_posture(root).secure_boot);
    }

    #[test]
    fn disk_is_encrypted_only_if_every_lower_device_is() {
        for (uuids, expected) in [
            (&[][..], false),
            (&["CRYPT-LUKS2-1-root"], true),
            (&["CRYPT-LUKS2-1-root", "CRYPT-PLAIN-data"], true),
            (&["CRYPT-LUKS2-1-root", ""], false),
            (&["CRYPT-VERITY-1-root"], false),
        ] {
            let dir = tempfile::tempdir().expect("create temp dir");
            let number = std::fs::metadata(dir.path()).expect("exists").dev();
            let by_number = format!("sys/dev/block/{}:{}", rustix::fs::major(number), rustix::fs::minor(number));
            write(dir.path(), "proc/1/mounts", "/dev/dm-9 / btrfs rw 0 0\n/dev/sda1 /boot ext4 rw 0 0\n");
            write(dir.path(), "dev/dm-9", "");
            for device in ["sys/class/block/dm-9", by_number.as_str()] {
                write(dir.path(), &format!("{device}/dm/uuid"), "LVM-1");
                for (index, uuid) in uuids.iter().enumerate() {
                    write(dir.path(), &format!("{device}/slaves/dm-{index}/dm/uuid"), uuid);
                }
                assert_eq!(read_posture(dir.path()).disk_encrypted, expected, "{device} on {uuids:?}");
                std::fs::remove_dir_all(dir.path().join("sys")).expect("remove directory");
            }
        }
    }
}
