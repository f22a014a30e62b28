//! Durable writes to the archive's directory or bucket.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use audit::archive::{ArchiveObject, OBJECT_BYTES_MAX};
use bytes::Bytes;
use config::ArchiveLocation;
use kernel::common::cloud;
use kernel::common::cloud::describe;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore, PutMode};

/// An open archive. Its errors are messages that are safe to log.
#[derive(Clone)]
pub(super) struct Storage {
    store: Arc<dyn ObjectStore>,
    /// The archive's root, if it is a directory.
    root: Option<PathBuf>,
}

impl Storage {
    /// Opens the archive. This reads `ca_file`, but sends no request.
    pub(super) async fn open(location: ArchiveLocation) -> Result<Self, String> {
        run_blocking(move || Self::open_blocking(location)).await
    }

    /// Stores a new object durably. Succeeds if an object with the same records exists, and never replaces another.
    pub(super) async fn create(&self, name: &str, bytes: Bytes) -> Result<(), String> {
        self.check_root().await?;
        let path = Path::parse(name).map_err(|error| error.to_string())?;
        match self.store.put_opts(&path, bytes.clone().into(), PutMode::Create.into()).await {
            Ok(_) => return Ok(()),
            Err(object_store::Error::AlreadyExists { .. }) => {}
            Err(error) => return Err(describe(&error)),
        }
        let conflict =
            format!("`{name}` exists with other content: keep it as evidence, and move it out of the archive");
        let existing = self.store.get_opts(&path, GetOptions::default()).await.map_err(|error| describe(&error))?;
        if existing.meta.size > OBJECT_BYTES_MAX as u64 {
            return Err(conflict);
        }
        let existing = existing.bytes().await.map_err(|error| describe(&error))?;
        let file = self.root.as_ref().map(|root| root.join(name));
        run_blocking(move || {
            // Compare the decoded objects, because another build may compress differently.
            if ArchiveObject::decode(&existing) != ArchiveObject::decode(&bytes) {
                return Err(conflict);
            }
            // The earlier writer may have crashed before it synced the directory.
            let Some(dir) = file.as_deref().and_then(std::path::Path::parent) else { return Ok(()) };
            std::fs::File::open(dir).and_then(|dir| dir.sync_all()).map_err(|error| file_error(dir, &error))
        })
        .await
    }

    /// Creates or atomically replaces an object, durably.
    pub(super) async fn replace(&self, name: &str, text: String) -> Result<(), String> {
        self.check_root().await?;
        let path = Path::parse(name).map_err(|error| error.to_string())?;
        let result = self.store.put_opts(&path, text.into(), PutMode::Overwrite.into()).await;
        result.map(drop).map_err(|error| describe(&error))
    }

    /// Reads a text object of at most `limit` bytes. Returns `None` if there is no such object.
    pub(super) async fn read_text(&self, name: &str, limit: u64) -> Result<Option<String>, String> {
        let path = Path::parse(name).map_err(|error| error.to_string())?;
        let object = match self.store.get_opts(&path, GetOptions::default()).await {
            Ok(object) if object.meta.size <= limit => object,
            // Without permission to list the bucket, S3 denies access to a missing object.
            Ok(_) | Err(object_store::Error::NotFound { .. } | object_store::Error::PermissionDenied { .. }) => {
                return Ok(None);
            }
            Err(error) => return Err(describe(&error)),
        };
        let bytes = object.bytes().await.map_err(|error| describe(&error))?;
        Ok(String::from_utf8(bytes.to_vec()).ok())
    }

    /// Returns the names of the directories at the top of the archive.
    pub(super) async fn directories(&self) -> Result<Vec<String>, String> {
        self.check_root().await?;
        let listing = self.store.list_with_delimiter(None).await.map_err(|error| describe(&error))?;
        Ok(listing.common_prefixes.iter().filter_map(|path| path.filename().map(str::to_owned)).collect())
    }

    /// Fails if the root directory is gone. A write would create it again, on the local disk if a share was unmounted.
    async fn check_root(&self) -> Result<(), String> {
        let Some(root) = self.root.clone() else { return Ok(()) };
        run_blocking(move || require_directory(&root)).await
    }

    fn open_blocking(location: ArchiveLocation) -> Result<Self, String> {
        match location {
            ArchiveLocation::Directory(root) => {
                require_directory(&root)?;
                let store = LocalFileSystem::new_with_prefix(&root).map_err(|error| describe(&error))?;
                Ok(Self { store: Arc::new(store.with_fsync(true)), root: Some(root) })
            }
            ArchiveLocation::Bucket(location) => Ok(Self { store: cloud::open(&location)?, root: None }),
        }
    }
}

/// Runs `work` on a blocking thread.
pub(super) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    tokio::task::spawn_blocking(work).await.map_err(|error| error.to_string())?
}

fn require_directory(root: &std::path::Path) -> Result<(), String> {
    let hint = |error: io::Error| format!("{}; create or mount the archive directory", file_error(root, &error));
    std::fs::read_dir(root).map(drop).map_err(hint)
}

fn file_error(path: &std::path::Path, error: &io::Error) -> String {
    format!("`{}`: {error}", path.display())
}

#[cfg(test)]
mod tests {
    use audit::{Chunk, Frontier, LogName};
    use types::ClusterId;

    use super::*;

    fn object(leaf: &[u8]) -> Bytes {
        let chunk = Chunk { start: Frontier::new(), leaves: vec![leaf.to_vec()] };
        let checkpoint = chunk.end_frontier().head(LogName::Cluster).checkpoint(ClusterId([1; 16])).to_string();
        ArchiveObject { checkpoint, chunk }.encode().expect("encodes").into()
    }

    #[tokio::test]
    async fn create_is_idempotent_and_never_overwrites() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let storage = Storage::open(ArchiveLocation::Directory(dir.path().into())).await.expect("opens");
        storage.create("log/object", object(b"a")).await.expect("creates");
        storage.create("log/object", object(b"a")).await.expect("accepts the same records");
        let error = storage.create("log/object", object(b"b")).await.expect_err("refuses other records");
        assert!(error.contains("exists with other content"), "{error}");
        assert_eq!(std::fs::read(dir.path().join("log/object")).expect("reads"), object(b"a").to_vec());
    }

    #[tokio::test]
    async fn missing_root_is_not_created() {
        let dir = tempfile::tempdir().expect("create temp dir");
        let root = dir.path().to_owned();
        let storage = Storage::open(ArchiveLocation::Directory(root.clone())).await.expect("opens");
        dir.close().expect("removes");
        assert!(storage.create("log/object", object(b"a")).await.is_err());
        assert!(storage.replace("manifest", String::new()).await.is_err());
        assert!(!root.exists());
    }
}
