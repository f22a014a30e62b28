//! A backup destination in a temporary directory, which a test can disconnect and inspect.

use std::collections::BTreeMap;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use crypto::recipients::Identity;
use server::config::BackupSettings;

/// The contents of files, by their relative paths.
pub(crate) type Files = BTreeMap<PathBuf, Vec<u8>>;

/// A directory and its backup key. Nodes reach the directory through a symbolic link.
pub(crate) struct Destination {
    root: tempfile::TempDir,
    identity: Identity,
}

impl Destination {
    pub(crate) fn new() -> Self {
        let destination = Self { root: tempfile::tempdir().expect("create temp dir"), identity: Identity::generate() };
        std::fs::write(destination.root.path().join("file"), "").expect("writes");
        destination.replace_volume("volume");
        destination
    }

    pub(crate) fn dir(&self) -> PathBuf {
        self.root.path().join("link/backups")
    }

    pub(crate) fn settings(&self) -> BackupSettings {
        let recipients = Some(vec![self.identity.recipient().to_string()]);
        BackupSettings { recipients, dir: Some(self.dir()), ..BackupSettings::default() }
    }

    pub(crate) fn identities(&self) -> Vec<Identity> {
        Identity::parse_all(std::str::from_utf8(self.identity.to_line().expose()).expect("text")).expect("parses")
    }

    /// Makes every access fail, also for the root user.
    pub(crate) fn disconnect(&self) {
        self.link_to("file");
    }

    pub(crate) fn reconnect(&self) {
        self.link_to("volume");
    }

    /// Puts an empty directory in the destination's place.
    pub(crate) fn replace_volume(&self, name: &str) {
        std::fs::create_dir_all(self.root.path().join(name).join("backups")).expect("creates");
        self.link_to(name);
    }

    /// Puts a directory with only the backups of the current one in the destination's place.
    pub(crate) fn replace_volume_keeping_backups(&self, name: &str) {
        let dir = self.root.path().join(name).join("backups");
        std::fs::create_dir_all(&dir).expect("creates");
        for backup in self.list("chybackup") {
            std::fs::copy(self.dir().join(&backup), dir.join(backup)).expect("copies");
        }
        self.link_to(name);
    }

    /// Copies the objects to a new directory, and returns it with the settings that name it.
    pub(crate) fn copy(&self) -> (tempfile::TempDir, BackupSettings) {
        let dir = write_files(&self.objects());
        let settings = BackupSettings { dir: Some(dir.path().to_owned()), ..self.settings() };
        (dir, settings)
    }

    /// Returns the backups and the segments.
    pub(crate) fn objects(&self) -> Files {
        let mut files = read_files(&self.dir());
        files.retain(|path, _| path.extension().is_some_and(|suffix| suffix == "chybackup" || suffix == "chylog"));
        files
    }

    /// Returns the relative paths of the objects with `extension`, oldest first.
    pub(crate) fn list(&self, extension: &str) -> Vec<PathBuf> {
        self.objects().into_keys().filter(|path| path.extension().is_some_and(|suffix| suffix == extension)).collect()
    }

    fn link_to(&self, target: &str) {
        let staged = self.root.path().join("staged");
        symlink(target, &staged).expect("links");
        std::fs::rename(staged, self.root.path().join("link")).expect("replaces the link atomically");
    }
}

/// Reads all files below `root`, except those that are deleted meanwhile.
pub(crate) fn read_files(root: &Path) -> Files {
    let mut files = Files::new();
    let mut pending = vec![root.to_owned()];
    while let Some(path) = pending.pop() {
        if let Ok(entries) = std::fs::read_dir(&path) {
            pending.extend(entries.flatten().map(|entry| entry.path()));
        } else if let Ok(bytes) = std::fs::read(&path) {
            files.insert(path.strip_prefix(root).expect("is below the root").to_owned(), bytes);
        }
    }
    files
}

/// Writes `files` to a new temporary directory.
pub(crate) fn write_files(files: &Files) -> tempfile::TempDir {
    let root = tempfile::tempdir().expect("create temp dir");
    for (path, bytes) in files {
        let path = root.path().join(path);
        std::fs::create_dir_all(path.parent().expect("has a parent")).expect("creates");
        std::fs::write(path, bytes).expect("writes");
    }
    root
}
