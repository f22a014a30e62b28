//! Blocking access to the objects under a prefix of a bucket, for backups and the backup log.

use std::io::{self, Read, Write};
use std::sync::Arc;

use bytes::Bytes;
use config::BucketLocation;
use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{GetOptions, GetRange, MultipartUpload, ObjectStore, ObjectStoreExt as _, PutMode};

use super::cloud;

/// Bytes per request of an upload or download. S3 needs at least 5 MiB, and allows 10,000 parts.
const PART_BYTES: u64 = 8 << 20;
/// Number of small objects that are downloaded at once.
const CONCURRENT_READS: usize = 16;

/// The objects under one prefix. Its errors are safe to log.
#[derive(Clone)]
pub struct Bucket {
    store: Arc<dyn ObjectStore>,
}

/// The first bytes of an object.
pub struct ObjectStart {
    /// The object's first bytes.
    pub bytes: Bytes,
    /// The size of the whole object.
    pub size: u64,
}

impl Bucket {
    /// Creates a client. This sends no request.
    pub fn open(location: &BucketLocation) -> io::Result<Self> {
        cloud::open(location).map(|store| Self { store }).map_err(io::Error::other)
    }

    /// Returns the objects under a longer prefix.
    #[must_use]
    pub fn below(&self, prefix: &str) -> Self {
        Self { store: Arc::new(PrefixStore::new(Arc::clone(&self.store), prefix)) }
    }

    #[doc(hidden)]
    pub fn in_memory() -> Self {
        Self { store: Arc::new(object_store::memory::InMemory::new()) }
    }

    /// Lists the objects directly under the prefix whose names end with `suffix` and sort after `after`, in order.
    pub fn list(&self, suffix: &'static str, after: Option<&str>) -> io::Result<Vec<String>> {
        let store = Arc::clone(&self.store);
        let objects = run(match after {
            Some(after) => store.list_with_offset(None, &Path::from(after)).try_collect().boxed(),
            None => async move { store.list_with_delimiter(None).await.map(|listing| listing.objects) }.boxed(),
        })?;
        let names = objects.into_iter().map(|object| object.location.to_string());
        let mut names: Vec<String> = names.filter(|name| name.ends_with(suffix) && !name.contains('/')).collect();
        names.sort_unstable();
        Ok(names)
    }

    /// Reads up to `limit` bytes of each object. Returns the results in the order of `names`.
    pub fn read_each(&self, names: &[String], limit: u64) -> io::Result<Vec<io::Result<ObjectStart>>> {
        let reads: Vec<_> = names.iter().map(|name| self.read_range(name, 0, limit)).collect();
        let results = futures::stream::iter(reads).buffered(CONCURRENT_READS).collect::<Vec<_>>();
        let results = cloud::block_on(results)?;
        Ok(results.into_iter().map(|result| result.map_err(|error| to_io_error(&error))).collect())
    }

    /// Writes an object of any size to `out`.
    pub fn download(&self, name: &str, out: &mut dyn Write) -> io::Result<()> {
        let mut offset = 0;
        loop {
            let ObjectStart { bytes, size } = run(self.read_range(name, offset, PART_BYTES))?;
            out.write_all(&bytes)?;
            offset += bytes.len() as u64;
            if offset >= size || bytes.is_empty() {
                return Ok(());
            }
        }
    }

    /// Creates an object conditionally. Fails with [`io::ErrorKind::AlreadyExists`] instead of replacing one.
    pub fn create(&self, name: &str, bytes: Vec<u8>) -> io::Result<()> {
        let store = Arc::clone(&self.store);
        let path = Path::from(name);
        run(async move { store.put_opts(&path, bytes.into(), PutMode::Create.into()).await.map(drop) }.boxed())
    }

    /// Stores a file of any size. The object appears only when it is complete.
    pub fn upload(&self, name: &str, mut file: std::fs::File) -> io::Result<()> {
        if file.metadata()?.len() <= PART_BYTES {
            return self.create(name, read_part(&mut file)?);
        }
        let store = Arc::clone(&self.store);
        let path = Path::from(name);
        let mut upload = run(async move { store.put_multipart(&path).await }.boxed())?;
        let sent = send_parts(upload.as_mut(), &mut file);
        let is_sent = sent.is_ok();
        let ended =
            run(async move { if is_sent { upload.complete().await.map(drop) } else { upload.abort().await } }.boxed());
        sent.and(ended)
    }

    /// Deletes an object.
    pub fn delete(&self, name: &str) -> io::Result<()> {
        let store = Arc::clone(&self.store);
        let path = Path::from(name);
        run(async move { store.delete(&path).await }.boxed())
    }

    fn read_range(&self, name: &str, offset: u64, limit: u64) -> BoxFuture<'static, object_store::Result<ObjectStart>> {
        let store = Arc::clone(&self.store);
        let path = Path::from(name);
        let range = GetRange::Bounded(offset..offset.saturating_add(limit));
        Box::pin(async move {
            let object = store.get_opts(&path, GetOptions { range: Some(range), ..GetOptions::default() }).await?;
            let size = object.meta.size;
            object.bytes().await.map(|bytes| ObjectStart { bytes, size })
        })
    }
}

impl std::fmt::Debug for Bucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Bucket").finish_non_exhaustive()
    }
}

fn send_parts(upload: &mut dyn MultipartUpload, file: &mut std::fs::File) -> io::Result<()> {
    loop {
        let part = read_part(file)?;
        if part.is_empty() {
            return Ok(());
        }
        run(upload.put_part(part.into()))?;
    }
}

fn read_part(file: &mut std::fs::File) -> io::Result<Vec<u8>> {
    let mut part = Vec::new();
    Read::take(file, PART_BYTES).read_to_end(&mut part)?;
    Ok(part)
}

fn run<T: Send + 'static>(request: BoxFuture<'static, object_store::Result<T>>) -> io::Result<T> {
    cloud::block_on(request)?.map_err(|error| to_io_error(&error))
}

fn to_io_error(error: &object_store::Error) -> io::Error {
    let kind = match error {
        object_store::Error::AlreadyExists { .. } => io::ErrorKind::AlreadyExists,
        object_store::Error::NotFound { .. } => io::ErrorKind::NotFound,
        object_store::Error::PermissionDenied { .. } => io::ErrorKind::PermissionDenied,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, cloud::describe(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_of_several_parts_round_trips() {
        let bucket = Bucket::in_memory();
        let file = tempfile::NamedTempFile::new().expect("creates");
        let content: Vec<u8> = (0..PART_BYTES + 5).map(|at| u8::try_from(at % 251).expect("fits")).collect();
        std::fs::write(file.path(), &content).expect("writes");
        bucket.upload("large", file.reopen().expect("opens")).expect("uploads");
        let mut copy = Vec::new();
        bucket.download("large", &mut copy).expect("downloads");
        assert!(copy == content);
        assert_eq!(bucket.create("large", vec![1]).expect_err("exists").kind(), io::ErrorKind::AlreadyExists);
    }
}
