//! On-disk cache of the newest trust document. It lets a client pin node keys from the start of its next run, and
//! prevents rollback to an older document.

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proto::cluster::v1 as wire;
use serde::{Deserialize, Serialize};
use types::SpkiHash;

use super::{TrustDocument, TrustError};
use crate::private_file::{self, FileError};

/// A trust document cached in a file, usually `trust.json`. The document is verified on every read.
#[derive(Clone, Debug)]
pub struct TrustCache(PathBuf);

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredDocument {
    version: u32,
    statement: String,
    signature: String,
    cluster_spki: String,
}

const VERSION: u32 = 1;

impl TrustCache {
    /// Creates a cache at `path`. The file need not exist yet.
    #[must_use]
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self(path.into())
    }

    /// Deletes the cache file.
    ///
    /// # Errors
    /// Fails if the file exists and cannot be removed.
    pub fn remove(&self) -> Result<(), FileError> {
        private_file::remove(&self.0)
    }

    /// Returns the path of the cache file.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Loads and verifies the cached document. Returns `None` if the file does not exist.
    ///
    /// # Errors
    /// Fails if the file is corrupt, is accessible to other users, or belongs to another cluster. Such a file is not
    /// discarded automatically, because that would lose rollback protection.
    pub fn load(&self, pinned: SpkiHash) -> Result<Option<TrustDocument>, TrustError> {
        let Some(content) = private_file::read_if_exists(&self.0)? else { return Ok(None) };
        let wire = self.parse(&content)?;
        TrustDocument::verify(wire, pinned).map(Some)
    }

    /// Stores `document`, unless the cached one is newer.
    ///
    /// # Errors
    /// Fails if the cached document is newer, or the file cannot be read or written.
    pub fn store(&self, document: &TrustDocument, pinned: SpkiHash) -> Result<(), TrustError> {
        if let Some(cached) = self.load(pinned)? {
            document.check_not_older_than(&cached)?;
            if document.statement() == cached.statement() {
                return Ok(());
            }
        }
        let wire = document.wire();
        let stored = StoredDocument {
            version: VERSION,
            statement: STANDARD.encode(&wire.statement),
            signature: STANDARD.encode(&wire.signature),
            cluster_spki: STANDARD.encode(&wire.cluster_spki),
        };
        let text = serde_json::to_vec_pretty(&stored).map_err(|error| FileError::damaged(&self.0, error))?;
        Ok(private_file::write(&self.0, &text)?)
    }

    fn parse(&self, content: &[u8]) -> Result<wire::TrustDocument, FileError> {
        let stored: StoredDocument =
            serde_json::from_slice(content).map_err(|error| FileError::damaged(&self.0, error))?;
        if stored.version != VERSION {
            return Err(FileError::damaged(
                &self.0,
                format!("unsupported version {}, expected {VERSION}", stored.version),
            ));
        }
        let decode = |text: &str| STANDARD.decode(text).map_err(|error| FileError::damaged(&self.0, error));
        Ok(wire::TrustDocument {
            statement: decode(&stored.statement)?,
            signature: decode(&stored.signature)?,
            cluster_spki: decode(&stored.cluster_spki)?,
        })
    }
}
