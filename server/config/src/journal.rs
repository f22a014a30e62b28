//! Settings for the revocation journal. It records revocations made after a backup, so it must be stored outside the
//! data directory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;

use crate::{ConfigError, S3Location};

/// How long startup waits for the file system of the journal or the audit archive.
pub(super) const PATH_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// The location of the revocation journal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct JournalSettings {
    /// A file outside the data directory and the backups. Without this or `url`, no journal is written and every
    /// restore quarantines the namespaces.
    pub file: Option<PathBuf>,
    /// `s3://bucket/prefix`, instead of `file`.
    pub url: Option<String>,
    /// URL of an S3-compatible service. Defaults to AWS.
    pub endpoint: Option<String>,
    /// The bucket's region.
    pub region: Option<String>,
    /// PEM file with the CAs that verify the endpoint. Defaults to the system trust store.
    pub ca_file: Option<PathBuf>,
}

impl JournalSettings {
    /// Returns the bucket, if the journal is stored in one.
    pub(super) fn resolve_bucket(&self) -> Result<Option<S3Location>, String> {
        let Self { file, url, endpoint, region, ca_file } = self.clone();
        if file.is_some() && url.is_some() {
            return Err("`file` and `url` are both set: remove one".to_owned());
        }
        S3Location::resolve(url.as_deref(), endpoint, region, ca_file)
    }

    /// Rejects a path inside the data directory, where the journal would be lost or rolled back together with the data.
    pub(crate) fn resolve(self, data_dir: &Path) -> Result<Option<PathBuf>, ConfigError> {
        let Some(file) = self.file else { return Ok(None) };
        let (path, data_dir) = (file.clone(), data_dir.to_owned());
        // Check on another thread: the file may be on an unresponsive network mount, which must not block startup.
        let (sender, receiver) = std::sync::mpsc::channel();
        std::thread::spawn(move || sender.send(path_problem(&path, &data_dir)));
        match receiver.recv_timeout(PATH_CHECK_TIMEOUT) {
            Ok(Some(reason)) => Err(ConfigError::Journal { path: file, reason: reason.to_owned() }),
            Ok(None) | Err(_) => Ok(Some(file)),
        }
    }
}

/// Returns the reason why the journal cannot be stored at `file`, if any. Hangs if the file system does.
fn path_problem(file: &Path, data_dir: &Path) -> Option<&'static str> {
    if file.file_name().is_none() || file.is_dir() {
        return Some("is a directory: specify a file in it, for example `chancery.journal`");
    }
    resolve_path(file)
        .starts_with(resolve_path(data_dir))
        .then_some("is inside the data directory: store it where it survives the loss of that directory, ideally on another machine")
}

/// Makes a path absolute and resolves symbolic links in the part of it that exists.
pub(super) fn resolve_path(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let existing = path.ancestors().find_map(|part| Some((part, part.canonicalize().ok()?)));
    existing.map_or_else(
        || path.clone(),
        |(part, real)| path.strip_prefix(part).map_or_else(|_| path.clone(), |rest| real.join(rest)),
    )
}
