//! Finds the files below the paths on the command line, and opens them without following symbolic links.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cli_common::Failure;
use rustix::fs::{Mode, OFlags};

use super::report::Report;

/// Start of the name of a temporary file. The scan ignores such files.
pub(super) const TEMPORARY_PREFIX: &str = ".chancery-rewrap-";

/// One name of a regular file.
#[derive(Clone, Debug)]
pub(super) struct Link {
    directory: Arc<Directory>,
    /// The name within the directory.
    pub(super) name: OsString,
}

/// The device and inode number of a file or directory.
type FileId = (u64, u64);

#[derive(Debug)]
struct Directory {
    path: PathBuf,
    id: FileId,
}

/// Returns the regular files at and below `paths`, each with all the names that it has there. Only the symbolic links
/// in `paths` themselves are followed. Adds whatever is left out to `report`.
///
/// # Errors
/// Fails if one of `paths` does not exist.
pub(super) fn scan(paths: &[PathBuf], report: &mut Report) -> Result<Vec<Vec<Link>>, Failure> {
    let mut scan = Scan { report, pending: Vec::new(), seen: BTreeSet::new(), files: BTreeMap::new() };
    for path in paths {
        scan.add_argument(path).map_err(|error| Failure::from_file_error("read", path, &error))?;
    }
    while let Some(directory) = scan.pending.pop() {
        if let Err(error) = scan.list(&directory) {
            scan.report.fail(&directory.path, Failure::from_file_error("list", &directory.path, &error));
        }
    }
    let mut files: Vec<_> = scan.files.into_values().collect();
    for links in &mut files {
        // A file can be both an argument and in a directory that is one.
        links.sort_by(|a, b| a.id().cmp(&b.id()));
        links.dedup_by(|a, b| a.id() == b.id());
    }
    Ok(files)
}

/// Returns what identifies a file under any of its names.
pub(super) fn file_id(metadata: &Metadata) -> FileId {
    (metadata.dev(), metadata.ino())
}

impl Link {
    /// Returns the path, for messages.
    pub(super) fn path(&self) -> PathBuf {
        self.directory.path.join(&self.name)
    }

    /// Opens the directory that the scan found. Its owner may be another user, who could otherwise redirect our writes
    /// by replacing it with a symbolic link.
    pub(super) fn open_directory(&self) -> io::Result<File> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let directory = File::from(rustix::fs::open(self.directory.path.as_path(), flags, Mode::empty())?);
        if file_id(&directory.metadata()?) != self.directory.id {
            return Err(io::Error::other("its directory was replaced"));
        }
        Ok(directory)
    }

    /// Opens the file with `access`, which is `RDONLY` or `RDWR`.
    pub(super) fn open(&self, access: OFlags) -> io::Result<File> {
        // O_NONBLOCK keeps a FIFO from blocking the open before the check below rejects it.
        let flags = access | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::openat(self.open_directory()?, self.name.as_os_str(), flags, Mode::empty())?);
        if !file.metadata()?.is_file() {
            return Err(io::Error::other("it is no longer a regular file"));
        }
        Ok(file)
    }

    fn id(&self) -> (FileId, &OsString) {
        (self.directory.id, &self.name)
    }
}

struct Scan<'a> {
    report: &'a mut Report,
    /// Directories that have not been listed yet.
    pending: Vec<Arc<Directory>>,
    /// Every directory that has been added to `pending`.
    seen: BTreeSet<FileId>,
    files: BTreeMap<FileId, Vec<Link>>,
}

impl Scan<'_> {
    fn add_argument(&mut self, path: &Path) -> io::Result<()> {
        let metadata = fs::metadata(path)?;
        if metadata.is_dir() {
            self.add_directory(path.to_owned(), &metadata);
            return Ok(());
        }
        let path = if path.is_symlink() { fs::canonicalize(path)? } else { path.to_owned() };
        let parent = transport::private_file::parent_dir(&path);
        let directory = Arc::new(Directory { path: parent.to_owned(), id: file_id(&fs::metadata(parent)?) });
        self.add(Link { directory, name: path.file_name().unwrap_or_default().to_owned() }, &metadata);
        Ok(())
    }

    fn add_directory(&mut self, path: PathBuf, metadata: &Metadata) {
        let id = file_id(metadata);
        if self.seen.insert(id) {
            self.pending.push(Arc::new(Directory { path, id }));
        }
    }

    fn list(&mut self, directory: &Arc<Directory>) -> io::Result<()> {
        for entry in fs::read_dir(&directory.path)? {
            let entry = entry?;
            let link = Link { directory: Arc::clone(directory), name: entry.file_name() };
            if link.name.as_encoded_bytes().starts_with(TEMPORARY_PREFIX.as_bytes()) {
                continue;
            }
            match entry.metadata() {
                Ok(metadata) => self.add(link, &metadata),
                Err(error) => self.report.fail(&link.path(), Failure::from_file_error("read", &link.path(), &error)),
            }
        }
        Ok(())
    }

    fn add(&mut self, link: Link, metadata: &Metadata) {
        if metadata.is_file() {
            self.files.entry(file_id(metadata)).or_insert_with(|| Vec::with_capacity(1)).push(link);
        } else if metadata.is_dir() {
            self.add_directory(link.path(), metadata);
        } else {
            self.report.skip(&link.path(), if metadata.is_symlink() { "symbolic link" } else { "not a regular file" });
        }
    }
}
