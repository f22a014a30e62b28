//! Replaces the start of a file so that a crash at any moment leaves either the old or the new content.
//!
//! The header of an envelope file fits in the first disk sector, and is overwritten with one write. A longer unary
//! ciphertext could be torn that way, so it is written to a temporary file that is then renamed.

use std::collections::BTreeMap;
use std::fs::{File, Permissions, TryLockError};
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, fchown};
use std::time::{Duration, Instant};

use chancery_client::envelope::{CiphertextKind, ENVELOPE_HEADER_BYTES, HEADER_BYTES, Header};
use rustix::fs::{AtFlags, Mode, OFlags, XattrFlags};
use rustix::io::Errno;

use super::tree::{Link, TEMPORARY_PREFIX, file_id};
use crate::shared::armor;
use crate::shared::ciphertext::UNARY_BYTES_MAX;

/// The smallest sector size. A disk writes a sector completely or not at all.
const SECTOR_BYTES: usize = 512;
/// More than the longest unary ciphertext in base64.
const UNARY_FILE_BYTES_MAX: usize = 2 * UNARY_BYTES_MAX;
/// Linux's limit on an extended attribute's value, and on the list of a file's attribute names.
const ATTRIBUTE_BYTES_MAX: usize = 64 * 1_024;
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A file that is open for writing. Other runs of `rewrap` wait until it is dropped.
#[derive(Debug)]
pub(super) struct LockedFile {
    link: Link,
    file: File,
    /// The bytes that a rewrap changes: the header of an envelope file, or all of a unary ciphertext.
    pub(super) start: Vec<u8>,
}

/// Reads as much of a file as the header of an envelope file has. Of a ciphertext in base64, reads the first sector.
pub(super) fn read_header(file: &File) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(SECTOR_BYTES);
    file.take(SECTOR_BYTES as u64).read_to_end(&mut bytes)?;
    if !armor::is_only_text(&bytes) {
        bytes.truncate(ENVELOPE_HEADER_BYTES);
    }
    Ok(bytes)
}

/// Returns the ciphertext's bytes at the start of a file, which may be in base64.
pub(super) fn decode(start: &[u8]) -> Vec<u8> {
    if armor::is_only_text(start) { armor::decode_start(start) } else { start.to_vec() }
}

/// Parses the header at the start of `bytes`.
pub(super) fn parse_header(bytes: &[u8]) -> Option<Header> {
    Header::parse(bytes.first_chunk::<HEADER_BYTES>()?).ok()
}

impl LockedFile {
    /// Opens the file, and waits up to `timeout` for its lock.
    pub(super) fn open(link: Link, timeout: Duration) -> io::Result<Self> {
        let started = Instant::now();
        loop {
            let file = open_for_writing(&link)?;
            match file.try_lock() {
                // The previous holder of the lock may have renamed another file over this one.
                Ok(()) if is_name_of(&link, &file)? => return Ok(Self { start: read_start(&file)?, link, file }),
                Ok(()) | Err(TryLockError::WouldBlock) if started.elapsed() < timeout => {}
                Ok(()) | Err(TryLockError::WouldBlock) => {
                    return Err(io::Error::other("another process has locked it"));
                }
                Err(TryLockError::Error(error)) => return Err(error),
            }
            std::thread::sleep(LOCK_POLL_INTERVAL);
        }
    }

    /// Durably replaces [`Self::start`] with `new`, which has the same length. `links` are the file's known names.
    pub(super) fn write(self, new: &[u8], links: &[Link]) -> io::Result<()> {
        if new.len() <= SECTOR_BYTES {
            self.check_unchanged()?;
            self.file.write_all_at(new, 0)?;
            return self.file.sync_all();
        }
        let metadata = self.file.metadata()?;
        let is_same_file = |link: &&Link| is_name_of(link, &self.file).unwrap_or(false);
        let known = links.iter().filter(is_same_file).count() as u64;
        if known < metadata.nlink() {
            let message = "it has hard links that would keep the old version: pass their directories as well";
            return Err(io::Error::other(message));
        }
        // The lock makes the name exclusive, and a rerun removes what an interrupted run left under it.
        let temporary = format!("{TEMPORARY_PREFIX}{}", metadata.ino());
        let temporary = temporary.as_str();
        let directory = self.link.open_directory()?;
        replace(&directory, &self.link, temporary, || {
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let mut file = File::from(rustix::fs::openat(&directory, temporary, flags, Mode::RUSR | Mode::WUSR)?);
            file.write_all(new)?;
            copy_metadata(&self.file, &file).map_err(|error| {
                io::Error::new(error.kind(), format!("cannot keep its owner, mode and attributes: {error}"))
            })?;
            file.sync_all()?;
            self.check_unchanged()
        })?;
        for link in links.iter().filter(is_same_file) {
            let other = link.open_directory()?;
            let name = self.link.name.as_os_str();
            let create = || Ok(rustix::fs::linkat(&directory, name, &other, temporary, AtFlags::empty())?);
            replace(&other, link, temporary, create)?;
        }
        Ok(())
    }

    /// Detects a program that wrote the file without taking its lock, while a node was rewrapping the old content.
    fn check_unchanged(&self) -> io::Result<()> {
        if is_name_of(&self.link, &self.file)? && read_start(&self.file)? == self.start {
            return Ok(());
        }
        Err(io::Error::other("another program changed it meanwhile"))
    }
}

/// Opens the file for writing. Archives are often read-only, so a file that we own is made writable for that moment.
fn open_for_writing(link: &Link) -> io::Result<File> {
    const OWNER_WRITE: u32 = 0o200;
    let denied = match link.open(OFlags::RDWR) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => error,
        result => return result,
    };
    let file = link.open(OFlags::RDONLY)?;
    let mode = file.metadata()?.mode();
    if mode & OWNER_WRITE != 0 || file.set_permissions(Permissions::from_mode(mode | OWNER_WRITE)).is_err() {
        return Err(denied);
    }
    let writable = link.open(OFlags::RDWR);
    file.set_permissions(Permissions::from_mode(mode))?;
    writable
}

fn read_start(mut file: &File) -> io::Result<Vec<u8>> {
    file.rewind()?;
    let mut bytes = read_header(file)?;
    if parse_header(&decode(&bytes)).is_some_and(|header| header.kind == CiphertextKind::Unary) {
        bytes.clear();
        file.rewind()?;
        if file.take(UNARY_FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)? > UNARY_FILE_BYTES_MAX {
            return Err(io::Error::other("it is longer than its ciphertext can be"));
        }
    }
    Ok(bytes)
}

fn is_name_of(link: &Link, file: &File) -> io::Result<bool> {
    Ok(file_id(&link.open(OFlags::RDONLY)?.metadata()?) == file_id(&file.metadata()?))
}

/// Has `create` make the file `temporary` in `directory`, and durably renames that to `link`.
fn replace(directory: &File, link: &Link, temporary: &str, create: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    // If the file exists and cannot be removed, `create` fails.
    let remove = || rustix::fs::unlinkat(directory, temporary, AtFlags::empty()).unwrap_or_default();
    remove();
    let rename = |()| Ok(rustix::fs::renameat(directory, temporary, directory, link.name.as_os_str())?);
    create().and_then(rename).inspect_err(|_| remove())?;
    directory.sync_all()
}

/// Copies the owner, the mode and the extended attributes, which on Linux include ACLs and security labels.
fn copy_metadata(from: &File, to: &File) -> io::Result<()> {
    let metadata = from.metadata()?;
    let created = to.metadata()?;
    if (metadata.uid(), metadata.gid()) != (created.uid(), created.gid()) {
        fchown(to, Some(metadata.uid()), Some(metadata.gid()))?;
    }
    let wanted = attributes(from)?;
    let inherited = attributes(to)?;
    for name in inherited.keys().filter(|name| !wanted.contains_key(*name)) {
        rustix::fs::fremovexattr(to, name.as_slice())?;
    }
    for (name, value) in wanted.iter().filter(|(name, value)| inherited.get(*name) != Some(*value)) {
        rustix::fs::fsetxattr(to, name.as_slice(), value, XattrFlags::empty())?;
    }
    to.set_permissions(metadata.permissions())
}

fn attributes(file: &File) -> io::Result<BTreeMap<Vec<u8>, Vec<u8>>> {
    let mut names = vec![0_u8; ATTRIBUTE_BYTES_MAX];
    let length = match rustix::fs::flistxattr(file, names.as_mut_slice()) {
        Err(Errno::NOTSUP) => 0,
        result => result?,
    };
    names.truncate(length);
    let mut attributes = BTreeMap::new();
    for name in names.split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let mut value = vec![0_u8; ATTRIBUTE_BYTES_MAX];
        let length = rustix::fs::fgetxattr(file, name, value.as_mut_slice())?;
        value.truncate(length);
        attributes.insert(name.to_vec(), value);
    }
    Ok(attributes)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::super::report::Report;
    use super::super::tree::scan;
    use super::*;

    /// The lengths of a file that is overwritten and of one that is renamed over.
    const LENGTHS: [usize; 2] = [SECTOR_BYTES, SECTOR_BYTES + 1];

    fn unary(length: usize, fill: u8) -> Vec<u8> {
        [&b"CHCY\x01\x00"[..], &vec![fill; length - 6]].concat()
    }

    /// Returns the names of the only file below `directory`.
    fn links(directory: &Path) -> Vec<Link> {
        scan(&[directory.to_owned()], &mut Report::default()).expect("scans").pop().expect("a file")
    }

    fn lock(links: &[Link]) -> io::Result<LockedFile> {
        LockedFile::open(links[0].clone(), Duration::ZERO)
    }

    #[test]
    fn file_that_changed_meanwhile_is_left_alone() {
        for (length, by_rename) in LENGTHS.into_iter().flat_map(|length| [(length, false), (length, true)]) {
            let directory = tempfile::tempdir().expect("temporary directory");
            let path = directory.path().join("file");
            fs::write(&path, unary(length, 1)).expect("writes");
            let links = links(directory.path());
            let locked = lock(&links).expect("locks");
            if by_rename {
                fs::remove_file(&path).expect("removes");
            }
            fs::write(&path, unary(length, 2)).expect("writes");
            let error = locked.write(&unary(length, 3), &links).expect_err("the file changed");
            assert!(error.to_string().contains("changed it"), "{error}");
            assert_eq!(fs::read(&path).expect("reads"), unary(length, 2));
            assert_eq!(fs::read_dir(directory.path()).expect("lists").count(), 1);
        }
    }

    #[test]
    fn locked_file_cannot_be_opened_again() {
        let directory = tempfile::tempdir().expect("temporary directory");
        fs::write(directory.path().join("file"), unary(200, 1)).expect("writes");
        let links = links(directory.path());
        let _locked = lock(&links).expect("locks");
        assert!(lock(&links).expect_err("is locked").to_string().contains("locked"));
    }

    #[test]
    fn symbolic_link_that_appears_after_the_scan_is_not_followed() {
        for replaced in ["tree", "tree/file"] {
            let root = tempfile::tempdir().expect("temporary directory");
            for directory in ["tree", "other"].map(|name| root.path().join(name)) {
                fs::create_dir(&directory).expect("creates");
                fs::write(directory.join("file"), unary(200, 1)).expect("writes");
            }
            let links = links(&root.path().join("tree"));
            fs::rename(root.path().join(replaced), root.path().join("moved")).expect("renames");
            let target = root.path().join(replaced.replace("tree", "other"));
            std::os::unix::fs::symlink(target, root.path().join(replaced)).expect("links");
            assert!(lock(&links).is_err(), "{replaced}");
        }
    }

    #[test]
    fn temporary_file_of_an_interrupted_run_is_removed() {
        let directory = tempfile::tempdir().expect("temporary directory");
        let path = directory.path().join("file");
        fs::write(&path, unary(1_000, 1)).expect("writes");
        let inode = fs::metadata(&path).expect("metadata").ino();
        fs::write(directory.path().join(format!("{TEMPORARY_PREFIX}{inode}")), b"CHCY").expect("writes");
        let links = links(directory.path());
        lock(&links).expect("locks").write(&unary(1_000, 2), &links).expect("writes");
        assert_eq!(fs::read(&path).expect("reads"), unary(1_000, 2));
        assert_eq!(fs::read_dir(directory.path()).expect("lists").count(), 1);
    }
}
