//! Errors from creating, verifying and restoring backups.

use std::io;
use std::path::{Path, PathBuf};

use crypto::recipients::{AgeDecryptError, abbreviate};
use types::{Refusal, SpkiHash};

use super::ReplayReport;

/// An error reading, verifying or restoring a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// A file operation failed.
    #[error("`{}`: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The file is not a backup in a supported format version.
    #[error("`{}` is not a version 1 backup", path.display())]
    NotABackup {
        /// The file.
        path: PathBuf,
    },
    /// The backup is truncated, modified, or not signed by the key that it names.
    #[error("the backup is damaged: {0}")]
    Damaged(String),
    /// None of the given backup keys matches a recipient.
    #[error("none of the given backup keys can decrypt the backup; it is encrypted to {}", recipients.join(", "))]
    NoIdentity {
        /// The recipients that the backup is encrypted to, abbreviated.
        recipients: Vec<String>,
    },
    /// The backup is not signed by the pinned cluster key.
    #[error(
        "the backup is from another cluster: it is signed by cluster key {found}, but the pinned cluster key is \
         {pinned}; if a compromise recovery replaced the key, pass `--cluster-key` twice: with the key of the backup's \
         time, from your records, and then with the current key"
    )]
    OtherCluster {
        /// Hash of the key that signed the backup.
        found: SpkiHash,
        /// Hash of the expected key.
        pinned: SpkiHash,
    },
    /// This build does not support the backup's cluster version.
    #[error("cannot use the backup: {0}")]
    UnsupportedVersion(#[from] state::UnsupportedVersion),
    /// The data directory is not empty.
    #[error("`{}` is not empty, and may belong to another node. Nothing was changed", path.display())]
    NotEmpty {
        /// The data directory.
        path: PathBuf,
    },
    /// None of the given backup keys can decrypt this segment of the backup log.
    #[error("none of the given backup keys can decrypt `{}`", .0.display())]
    NoSegmentIdentity(PathBuf),
    /// A recovery needs the backup key, and none was given.
    #[error("the backup destination has changes that this node lacks: pass `--backup-key FILE` to restore them")]
    NodeBehind,
    /// The cluster that a new generation would supersede is running. The text says how that is known.
    #[error("the cluster is still running, and this would take its place: {0}. Nothing was changed")]
    StillRunning(String),
    /// The new generation would lack the changes in the report, or the log is damaged. Nothing was changed.
    #[error("the result would lack changes that were made, or the backup log is damaged. Nothing was changed")]
    WouldLose(Box<ReplayReport>),
    /// The node and the destination hold different histories, and the report lists what each lacks. Nothing was changed.
    #[error(
        "the backup destination holds another history of the cluster, which may lack keys or revocations that this \
         node has acknowledged. Nothing was changed"
    )]
    Forked(Box<ReplayReport>),
    /// The destination holds a history that went on without this node, whose changes the report lists. Nothing was changed.
    #[error(
        "the backup destination has changes from a restored copy or a clone of the cluster, and applying them can \
         undo revocations. Nothing was changed"
    )]
    WouldAdopt(Box<ReplayReport>),
    /// The destination lacks the log that the node has written or followed. Nothing was changed.
    #[error(
        "the backup destination lacks the cluster's log, which may have keys and revocations that this node lacks. \
         Nothing was changed"
    )]
    LogMissing,
    /// The settings are incomplete or inconsistent.
    #[error("{0}")]
    Settings(String),
    /// A recovery was refused; nothing was changed.
    #[error("{}", .0.message)]
    Refused(Refusal),
    /// A step of the restore failed.
    #[error("{0}")]
    Failed(String),
}

impl BackupError {
    pub(crate) fn io(path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| Self::Io { path: path.to_owned(), source }
    }

    /// Maps an error from reading the backup's content. Errors caused by truncation or corruption become `Damaged`.
    pub(crate) fn from_read(path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| match source.kind() {
            io::ErrorKind::UnexpectedEof => Self::Damaged("unexpected end of file".to_owned()),
            io::ErrorKind::InvalidData | io::ErrorKind::Other => Self::Damaged(source.to_string()),
            _ => Self::Io { path: path.to_owned(), source },
        }
    }

    pub(crate) fn from_decrypt(error: AgeDecryptError, recipients: &[String], path: &Path) -> Self {
        match error {
            AgeDecryptError::NoMatchingIdentity => {
                Self::NoIdentity { recipients: recipients.iter().map(|text| abbreviate(text)).collect() }
            }
            AgeDecryptError::Header => Self::Damaged("the encrypted body has an invalid header".to_owned()),
            AgeDecryptError::Io(source) => Self::from_read(path)(source),
        }
    }

    /// Returns true if the backup itself is invalid, as opposed to an I/O or usage error.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::NotABackup { .. } | Self::Damaged(_))
    }
}

impl From<Refusal> for BackupError {
    fn from(refusal: Refusal) -> Self {
        Self::Damaged(refusal.message)
    }
}
