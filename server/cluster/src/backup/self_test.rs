//! Tests that the backup destination can do what the backup log relies on (docs/operate/object-storage.md).
//!
//! The test creates one object beside the segments, tries to create it again, reads it, lists it and deletes it.
//! `LogStore::create` writes neither a segment nor a generation marker until all but the deletion has worked.
//!
//! Each node has one name for its object. Nodes therefore do not disturb each other, and a test that is interrupted or
//! cannot delete leaves at most that object, which the next test reuses. All operations block.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kernel::common::bucket::Bucket;
use parking_lot::Mutex;
use types::NodeId;

use super::BackupError;
use super::log_store::{create_file, file_names, read_file};

/// The end of a test object's name.
const SUFFIX: &str = ".self-test";
/// The owner of the object if a write needs the test before a node has run it, as in a restore.
const WRITER: &str = "writer";
/// The content of every test object.
const CONTENT: &[u8] = b"Chancery tests its backup destination with this object. You can delete it.\n";
/// How much of a test object is read.
const READ_BYTES_MAX: u64 = 1 << 10;
/// How long a defect stands. A versioned bucket keeps the object of each test, so tests must be rarer than segments.
const RETEST_DELAY: Duration = Duration::from_secs(30);

/// The self-test of one destination, and its result so far.
pub(crate) struct SelfTest {
    /// The directory with the segments, or the URL of their prefix.
    path: PathBuf,
    objects: Box<dyn Objects>,
    verdict: Mutex<Verdict>,
}

/// This node's last result of [`SelfTest::check`], for `cluster status`.
#[derive(Default)]
pub(crate) struct SelfTestWarning(pub(crate) Mutex<Option<String>>);

enum Verdict {
    /// No test has finished. An error is no verdict, because the destination may be down or full for a moment.
    Unknown,
    Unsafe {
        defect: Defect,
        found: Instant,
    },
    /// The destination can hold the log, but the object with this name was not deleted.
    Undeleted {
        name: String,
    },
    Passed,
}

/// A behavior that would let the backup log lose an acknowledged change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Defect {
    ReplacesObjects,
    StaleRead,
    StaleListing,
}

/// The operations that the backup log uses.
trait Objects: Send + Sync {
    /// Whether an object can be created without first creating a directory.
    fn is_present(&self) -> bool;
    fn create(&self, name: &str) -> io::Result<()>;
    fn read(&self, name: &str) -> io::Result<Vec<u8>>;
    fn is_listed(&self, name: &str) -> io::Result<bool>;
    fn delete(&self, name: &str) -> io::Result<()>;
}

struct Directory(PathBuf);

impl SelfTest {
    /// Prepares the test of the log at `path`, which is a directory unless there is a `bucket`.
    pub(super) fn new(path: &Path, bucket: Option<&Bucket>) -> Self {
        let objects: Box<dyn Objects> = match bucket {
            Some(bucket) => Box::new(bucket.clone()),
            None => Box::new(Directory(path.to_owned())),
        };
        Self { path: path.to_owned(), objects, verdict: Mutex::new(Verdict::Unknown) }
    }

    /// Runs the test for a node, unless it has passed. Returns a warning while the destination does not delete.
    ///
    /// It does nothing before the log's directory exists, because that could be in the mount point of a missing share.
    ///
    /// # Errors
    /// Fails if a request fails, or if the destination cannot hold the log safely.
    pub(crate) fn check(&self, node: NodeId) -> Result<Option<String>, BackupError> {
        if !self.objects.is_present() {
            return Ok(None);
        }
        self.run(&node.to_string(), Instant::now())?;
        let mut verdict = self.verdict.lock();
        let Verdict::Undeleted { name } = &*verdict else { return Ok(None) };
        if let Err(error) = self.delete(name) {
            return Ok(Some(format!(
                "it does not delete `{}`, so it may keep expired backups: allow deletion, unless a retention policy \
                 protects the object for now ({error})",
                self.path.join(name).display()
            )));
        }
        *verdict = Verdict::Passed;
        Ok(None)
    }

    /// Runs the test before a write, unless it has passed.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::check`].
    pub(super) fn require(&self) -> Result<(), BackupError> {
        self.run(WRITER, Instant::now())
    }

    fn run(&self, owner: &str, now: Instant) -> Result<(), BackupError> {
        let mut verdict = self.verdict.lock();
        match &*verdict {
            Verdict::Passed | Verdict::Undeleted { .. } => return Ok(()),
            Verdict::Unsafe { defect, found } if now < *found + RETEST_DELAY => return Err(self.refusal(*defect)),
            Verdict::Unsafe { .. } | Verdict::Unknown => {}
        }
        let name = format!("{owner}{SUFFIX}");
        // After an error the object stays, so that the retries add no versions to a bucket.
        let defect = self.find_defect(&name).map_err(BackupError::io(&self.path))?;
        let is_deleted = self.delete(&name).is_ok();
        *verdict = match defect {
            Some(defect) => Verdict::Unsafe { defect, found: now },
            None if is_deleted => Verdict::Passed,
            None => Verdict::Undeleted { name },
        };
        defect.map_or(Ok(()), |defect| Err(self.refusal(defect)))
    }

    fn find_defect(&self, name: &str) -> io::Result<Option<Defect>> {
        // The first result does not matter, because an earlier test may have left the object.
        self.create(name)?;
        if self.create(name)? {
            return Ok(Some(Defect::ReplacesObjects));
        }
        if self.read(name)?.as_deref() != Some(CONTENT) {
            return Ok(Some(Defect::StaleRead));
        }
        let is_listed = self.objects.is_listed(name).map_err(|error| step_error("list objects", &error))?;
        Ok((!is_listed).then_some(Defect::StaleListing))
    }

    /// Returns false if the name is taken.
    fn create(&self, name: &str) -> io::Result<bool> {
        match self.objects.create(name) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            Err(error) => Err(step_error("create an object conditionally", &error)),
        }
    }

    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        match self.objects.read(name) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(step_error("read an object", &error)),
        }
    }

    /// Deletes the object, and checks that it is gone. NFS reports a deletion that it had to repeat as `NotFound`.
    fn delete(&self, name: &str) -> io::Result<()> {
        match self.objects.delete(name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ if self.read(name)?.is_some() => Err(io::Error::other("it can still be read")),
            _ => Ok(()),
        }
    }

    /// The error is `Io`, so that `cluster recover` treats the destination like one that it cannot reach.
    fn refusal(&self, defect: Defect) -> BackupError {
        let problem = match defect {
            Defect::ReplacesObjects => "it ignores the condition on a create (If-None-Match), and replaces the object",
            Defect::StaleRead => "it does not return an object that was just written",
            Defect::StaleListing => "it does not list an object that was just written",
        };
        let text = format!(
            "{problem}, so it cannot hold the backup log safely: upgrade the service or its proxy, or copy the files \
             to another destination and configure that"
        );
        BackupError::Io { path: self.path.clone(), source: io::Error::other(text) }
    }
}

impl Objects for Bucket {
    fn is_present(&self) -> bool {
        true
    }

    fn create(&self, name: &str) -> io::Result<()> {
        Bucket::create(self, name, CONTENT.to_vec()).map_err(|error| match error.kind() {
            io::ErrorKind::PermissionDenied => io::Error::other(format!(
                "{error}; check the permissions, and set `backup.encryption` if an S3 bucket's policy requires it"
            )),
            _ => error,
        })
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let object = self.read_each(&[name.to_owned()], READ_BYTES_MAX)?.pop().transpose()?;
        Ok(object.map(|object| object.bytes.to_vec()).unwrap_or_default())
    }

    fn is_listed(&self, name: &str) -> io::Result<bool> {
        // Nodes look for the end of the log with such a listing. The name without its suffix sorts just before it.
        Ok(self.list(SUFFIX, name.strip_suffix(SUFFIX))?.iter().any(|listed| listed == name))
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        Bucket::delete(self, name)
    }
}

impl Objects for Directory {
    fn is_present(&self) -> bool {
        self.0.is_dir()
    }

    fn create(&self, name: &str) -> io::Result<()> {
        create_file(&self.0, &self.0.join(name), CONTENT)
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        read_file(&self.0.join(name), READ_BYTES_MAX)
    }

    fn is_listed(&self, name: &str) -> io::Result<bool> {
        Ok(file_names(&self.0)?.iter().any(|listed| listed == name))
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.0.join(name))
    }
}

fn step_error(step: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("the self-test cannot {step}: {error}"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use super::*;
    use crate::backup::destination::Destination;
    use crate::backup::log_store::LogStore;

    const NODE: NodeId = NodeId(1);

    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    enum Fault {
        IgnoresCondition,
        HidesFromReads,
        HidesFromListing,
        RefusesCreate,
        RefusesListing,
        RefusesDelete,
        IgnoresDelete,
    }

    #[derive(Default)]
    struct Contents {
        fault: Option<Fault>,
        names: BTreeSet<String>,
        /// The number of objects that a versioned bucket would keep.
        versions: usize,
    }

    #[derive(Clone, Default)]
    struct FaultyStore(Arc<Mutex<Contents>>);

    impl FaultyStore {
        fn with(fault: Fault) -> Self {
            let store = Self::default();
            store.0.lock().fault = Some(fault);
            store
        }

        /// Returns the test of a process that has just started.
        fn self_test(&self) -> SelfTest {
            SelfTest { path: "s3://a".into(), objects: Box::new(self.clone()), verdict: Mutex::new(Verdict::Unknown) }
        }

        fn has(&self, fault: Fault) -> bool {
            self.0.lock().fault == Some(fault)
        }

        fn has_object(&self, name: &str) -> bool {
            self.0.lock().names.contains(name)
        }

        fn refuse_if(&self, fault: Fault) -> io::Result<()> {
            if self.has(fault) { Err(io::Error::other("refused")) } else { Ok(()) }
        }

        fn repair(&self) {
            self.0.lock().fault = None;
        }

        /// Returns the number of objects, and of all versions.
        fn litter(&self) -> (usize, usize) {
            let contents = self.0.lock();
            (contents.names.len(), contents.versions)
        }
    }

    impl Objects for FaultyStore {
        fn is_present(&self) -> bool {
            true
        }

        fn create(&self, name: &str) -> io::Result<()> {
            self.refuse_if(Fault::RefusesCreate)?;
            if self.has_object(name) && !self.has(Fault::IgnoresCondition) {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            let mut contents = self.0.lock();
            contents.names.insert(name.to_owned());
            contents.versions += 1;
            Ok(())
        }

        fn read(&self, name: &str) -> io::Result<Vec<u8>> {
            let is_found = self.has_object(name) && !self.has(Fault::HidesFromReads);
            if is_found { Ok(CONTENT.to_vec()) } else { Err(io::ErrorKind::NotFound.into()) }
        }

        fn is_listed(&self, name: &str) -> io::Result<bool> {
            self.refuse_if(Fault::RefusesListing)?;
            Ok(self.has_object(name) && !self.has(Fault::HidesFromListing))
        }

        fn delete(&self, name: &str) -> io::Result<()> {
            self.refuse_if(Fault::RefusesDelete)?;
            if !self.has(Fault::IgnoresDelete) {
                self.0.lock().names.remove(name);
            }
            Ok(())
        }
    }

    #[test]
    fn directory_and_bucket_pass_and_keep_nothing() {
        let dir = tempfile::tempdir().expect("temp dir");
        let bucket = Bucket::in_memory();
        for bucket in [None, Some(&bucket)] {
            assert_eq!(SelfTest::new(dir.path(), bucket).check(NODE).expect("passes"), None);
        }
        assert!(file_names(dir.path()).expect("lists").is_empty());
        assert!(bucket.list("", None).expect("lists").is_empty());
    }

    #[test]
    fn check_creates_nothing_in_an_empty_mount_point() {
        let mount_point = tempfile::tempdir().expect("temp dir");
        let test = SelfTest::new(&mount_point.path().join("log/cluster"), None);
        assert_eq!(test.check(NODE).expect("is skipped"), None);
        assert!(file_names(mount_point.path()).expect("lists").is_empty());
    }

    #[test]
    fn defect_is_named_and_blocks_writes_until_a_later_test_passes() {
        for (fault, expected) in [
            (Fault::IgnoresCondition, "If-None-Match"),
            (Fault::HidesFromReads, "does not return"),
            (Fault::HidesFromListing, "does not list"),
        ] {
            let store = FaultyStore::with(fault);
            let test = store.self_test();
            let start = Instant::now();
            let error = test.run(WRITER, start).expect_err("is unsafe").to_string();
            assert!(error.contains(expected), "{error}");
            let litter = store.litter();
            test.run(WRITER, start + RETEST_DELAY / 2).expect_err("is still unsafe");
            assert_eq!(store.litter(), litter, "{fault:?}");
            store.repair();
            test.run(WRITER, start + RETEST_DELAY).expect("passes");
            assert_eq!(store.litter().0, 0, "{fault:?}");
        }
    }

    #[test]
    fn store_that_ignores_the_condition_gets_no_segment_or_marker() {
        let dir = tempfile::tempdir().expect("temp dir");
        let mut log = LogStore::open(&Destination::Directory(dir.path().to_owned()), types::ClusterId([1; 16]));
        log.self_test = FaultyStore::with(Fault::IgnoresCondition).self_test();
        assert!(matches!(log.create(1, vec![1]), Err(BackupError::Io { .. })));
        assert!(log.list(0).expect("lists").is_empty());
    }

    #[test]
    fn error_is_retried_at_once_and_adds_no_versions() {
        for (fault, expected) in [(Fault::RefusesCreate, "cannot create"), (Fault::RefusesListing, "cannot list")] {
            let store = FaultyStore::with(fault);
            let test = store.self_test();
            let error = test.check(NODE).expect_err("fails").to_string();
            assert!(error.contains(expected), "{error}");
            test.check(NODE).expect_err("fails again");
            store.repair();
            assert_eq!(test.check(NODE).expect("passes"), None);
            assert_eq!(store.litter(), (0, 1), "{fault:?}");
        }
    }

    #[test]
    fn store_that_does_not_delete_gets_a_warning_and_one_object() {
        for fault in [Fault::RefusesDelete, Fault::IgnoresDelete] {
            let store = FaultyStore::with(fault);
            let starts = [store.self_test(), store.self_test()];
            for test in &starts {
                let warning = test.check(NODE).expect("can hold the log").expect("warns");
                assert!(warning.contains("does not delete `s3://a/node-1.self-test`"), "{warning}");
                test.require().expect("allows writes");
            }
            assert_eq!(store.litter(), (1, 1), "{fault:?}");
            store.repair();
            assert_eq!(starts[1].check(NODE).expect("passes"), None);
            assert_eq!(store.litter(), (0, 1), "{fault:?}");
        }
    }
}
