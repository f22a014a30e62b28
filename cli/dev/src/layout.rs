//! The directory that holds all files of a development cluster, and the state saved between runs.
//!
//! ```text
//! dev.json            ports and key ID, saved for the next run
//! node-1/ …           node data directories            admin/    operator credentials
//! agent/ agent.sock   agent data and socket            bin/      the workloads
//! work/               files that the tour encrypted    logs/     process output
//! backups/            the backup destination           backup.key
//! ```

use std::fs::{DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use cli_common::{Exit, Failure};
use crypto::recipients::Identity;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use transport::private_file::{self, FileLock};

use crate::ports::Ports;

/// The settings that all nodes share and that have no flag.
pub(super) const NODE_CONFIG_FILE: &str = "chancery.toml";
const STATE_FILE: &str = "dev.json";
const LOCK_FILE: &str = "dev.lock";
/// Maximum length of a Unix socket path (unix(7): `sun_path` has 108 bytes, including the terminating NUL).
const SOCKET_PATH_BYTES_MAX: usize = 107;
/// The longest socket path, relative to the root directory.
const LONGEST_SOCKET: &str = "node-1/admin.sock";

/// The locked root directory of a development cluster. A temporary directory is removed on drop.
#[derive(Debug)]
pub(crate) struct Layout {
    root: PathBuf,
    temporary: Option<TempDir>,
    _lock: FileLock,
}

/// The contents of `dev.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SavedState {
    pub(crate) version: u32,
    /// The ports of each node. They are saved because nodes find each other by address.
    pub(crate) ports: Vec<Ports>,
    /// The ID of the `orders` key, once it has been created.
    pub(crate) key_id: Option<String>,
}

const VERSION: u32 = 1;

impl Layout {
    /// Opens and locks `dir`, creating it if needed. Without `dir`, creates a temporary directory.
    pub(crate) fn open(dir: Option<&Path>, keep: bool) -> Result<Self, Failure> {
        let (root, temporary) = match dir {
            Some(dir) => (prepare_dir(dir)?, None),
            None => {
                let private = Permissions::from_mode(0o700);
                let temp_dir = tempfile::Builder::new().prefix("chancery-dev-").permissions(private).tempdir();
                let temp_dir = temp_dir.map_err(|error| dir_error(&std::env::temp_dir(), &error))?;
                let root = temp_dir.path().to_owned();
                if keep { (temp_dir.keep(), None) } else { (root, Some(temp_dir)) }
            }
        };
        let root = root.canonicalize().map_err(|error| dir_error(&root, &error))?;
        if root.join(LONGEST_SOCKET).as_os_str().len() > SOCKET_PATH_BYTES_MAX {
            let message = format!("the path `{}` is too long for the Unix sockets under it", root.display());
            return Err(Failure::new(Exit::Usage, message).hint("--data-dir with a shorter path, or a shorter TMPDIR"));
        }
        let lock = lock(&root)?;
        for name in ["logs", "bin", "work", "backups"] {
            private_file::create_dir(&root.join(name))?;
        }
        write_node_config(&root)?;
        Ok(Self { root, temporary, _lock: lock })
    }

    /// Returns the root directory.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// Returns true if the directory is removed on exit.
    pub(crate) fn is_temporary(&self) -> bool {
        self.temporary.is_some()
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Loads the state saved by an earlier run. Returns `None` for a new directory.
    pub(crate) fn load_state(&self) -> Result<Option<SavedState>, Failure> {
        let path = self.path(STATE_FILE);
        let Some(content) = private_file::read_if_exists(&path)? else { return Ok(None) };
        let invalid = |reason: String| {
            Failure::new(Exit::Failed, format!("`{}` is invalid: {reason}", path.display())).hint("another --data-dir")
        };
        let saved_state: SavedState = serde_json::from_slice(&content).map_err(|error| invalid(error.to_string()))?;
        if saved_state.version != VERSION {
            return Err(invalid(format!("unsupported version {}, expected {VERSION}", saved_state.version)));
        }
        Ok(Some(saved_state))
    }

    pub(crate) fn save_state(&self, saved_state: &SavedState) -> Result<(), Failure> {
        let text = serde_json::to_vec_pretty(saved_state).unwrap_or_default();
        Ok(private_file::write(&self.path(STATE_FILE), &text)?)
    }
}

impl SavedState {
    pub(crate) fn new(ports: Vec<Ports>) -> Self {
        Self { version: VERSION, ports, key_id: None }
    }
}

/// Creates `dir` if needed, checks that it is empty or holds a development cluster, and makes it private.
fn prepare_dir(dir: &Path) -> Result<PathBuf, Failure> {
    let to_failure = |error: io::Error| dir_error(dir, &error);
    DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(to_failure)?;
    let was_opened = dir.join(LOCK_FILE).exists();
    let is_empty = || Ok(std::fs::read_dir(dir)?.next().is_none());
    if was_opened || is_empty().map_err(to_failure)? {
        // It holds unencrypted keys and programs that are run.
        std::fs::set_permissions(dir, Permissions::from_mode(0o700)).map_err(to_failure)?;
        private_file::check_dir(dir)?;
        return Ok(dir.to_owned());
    }
    let message = format!("`{}` is not empty and does not contain a development cluster", dir.display());
    Err(Failure::new(Exit::Usage, message).hint("--data-dir with an empty or new directory"))
}

/// Writes the settings that give the nodes a backup destination. The first run generates the backup key.
fn write_node_config(root: &Path) -> Result<(), Failure> {
    let key_file = root.join("backup.key");
    if !key_file.exists() {
        private_file::write_new(&key_file, Identity::generate().to_line().expose())?;
    }
    let identities = Identity::parse_all(&String::from_utf8_lossy(&private_file::read(&key_file)?))
        .map_err(|error| Failure::new(Exit::Failed, format!("`{}`: {error}", key_file.display())))?;
    let recipients: Vec<String> = identities.iter().map(|identity| identity.recipient().to_string()).collect();
    let dir = toml::Value::from(root.join("backups").display().to_string());
    let settings = format!("backup.dir = {dir}\nbackup.recipients = {}\n", toml::Value::from(recipients));
    Ok(private_file::write(&root.join(NODE_CONFIG_FILE), settings.as_bytes())?)
}

/// Locks the directory, so that two runs cannot manage the same cluster.
fn lock(root: &Path) -> Result<FileLock, Failure> {
    let lock = FileLock::try_acquire(&root.join(LOCK_FILE)).map_err(|error| dir_error(root, &error))?;
    lock.ok_or_else(|| {
        let message = format!("another `chancery dev` is running in `{}`", root.display());
        Failure::new(Exit::Conflict, message).hint("stop it, or use another --data-dir")
    })
}

fn dir_error(dir: &Path, error: &io::Error) -> Failure {
    Failure::new(Exit::Failed, format!("cannot use directory `{}`: {error}", dir.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn saved_state() -> SavedState {
        SavedState { key_id: Some("00".to_owned()), ..SavedState::new(Ports::choose(1).expect("chooses")) }
    }

    #[test]
    fn reopened_directory_keeps_saved_state() {
        let base = tempfile::tempdir().expect("temp dir");
        let dir = base.path().join("a").join("b");
        drop(Layout::open(Some(&dir), false).expect("creates the directory"));
        let layout = Layout::open(Some(&dir), false).expect("accepts what a failed start has left");
        assert_eq!(layout.load_state().expect("reads"), None);
        let saved = saved_state();
        layout.save_state(&saved).expect("writes");
        drop(layout);
        let layout = Layout::open(Some(&dir), false).expect("reopens the directory");
        assert_eq!(layout.load_state().expect("reads"), Some(saved));
    }

    #[test]
    fn directory_with_other_files_is_rejected() {
        let base = tempfile::tempdir().expect("temp dir");
        std::fs::write(base.path().join("thesis.tex"), "").expect("writes");
        let message = Layout::open(Some(base.path()), false).expect_err("directory holds other files").to_string();
        assert!(message.contains("is not empty and does not contain a development cluster"), "{message}");
    }

    #[test]
    fn directory_lock_excludes_second_run() {
        let base = tempfile::tempdir().expect("temp dir");
        let first = Layout::open(Some(base.path()), false).expect("opens");
        first.save_state(&saved_state()).expect("writes");
        let second = Layout::open(Some(base.path()), false).expect_err("locked");
        assert_eq!(second.exit(), Exit::Conflict);
        drop(first);
        Layout::open(Some(base.path()), false).expect("lock is released");
    }

    #[test]
    fn temporary_directory_is_removed_unless_kept() {
        let layout = Layout::open(None, false).expect("creates a temporary directory");
        let root = layout.root().to_owned();
        assert!(layout.is_temporary());
        private_file::check_dir(&root).expect("is private");
        drop(layout);
        assert!(!root.exists());
        let layout = Layout::open(None, true).expect("creates a temporary directory");
        let root = layout.root().to_owned();
        drop(layout);
        assert!(root.exists());
        std::fs::remove_dir_all(root).expect("removes");
    }

    #[test]
    fn path_too_long_for_sockets_is_rejected() {
        let base = tempfile::tempdir().expect("temp dir");
        let message = Layout::open(Some(&base.path().join("x".repeat(100))), false).expect_err("too long").to_string();
        assert!(message.contains("too long for the Unix sockets"), "{message}");
    }
}
