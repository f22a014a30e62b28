//! Owns the `seal.json` of an unsealed node. The file is read once at unseal; every later change goes through this
//! module and is written atomically and synced.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use config::{AwsKmsConfig, Config, Pkcs11Config, SealKind};
use kernel::common::data_dir::DataDir;
use kernel::keystore::keyring::Keyring;
use kernel::keystore::root_key::Root;
use kernel::node::unsealed::UnsealedNode;
use tokio::sync::Mutex;
use types::RootId;

use super::file::FileSeal;
use super::parameters::SealParameters;
use super::record::SealRecord;
use super::shamir::ShamirParams;
use super::slot::SealContext;
use super::{AwsKmsSeal, NewSeal, SEAL_FILE, SealError, passphrase};

/// The seals of an unsealed node.
#[derive(Debug)]
pub struct SealStore {
    dir: Arc<DataDir>,
    hsm: Option<Pkcs11Config>,
    aws_kms: Option<AwsKmsConfig>,
    record: Arc<Mutex<SealRecord>>,
    /// Held while a file seal may be added or removed, because the key file and the record change in separate steps.
    slot_change: Mutex<()>,
    is_closed: AtomicBool,
}

/// A seal to add, with its secret if it has one.
#[derive(Debug)]
pub(crate) enum SealSpec {
    /// A key file.
    File,
    /// A passphrase.
    Passphrase(crypto::SecretBytes),
    /// The public parameters of existing Shamir shares.
    Shamir(ShamirParams),
    /// A key in the node's HSM.
    Pkcs11,
    /// The node's AWS KMS key.
    AwsKms,
}

impl SealStore {
    /// Returns the seals of an unsealed node.
    ///
    /// # Errors
    /// Returns an internal error if the node was started without them.
    pub fn of(unsealed: &UnsealedNode) -> Result<&Arc<Self>, types::Refusal> {
        unsealed.locals.find().ok_or_else(|| kernel::common::errors::internal("this node's seals are not loaded"))
    }

    /// Creates a store from the current contents of the file.
    pub fn new(dir: Arc<DataDir>, config: &Config, record: SealRecord) -> Self {
        Self {
            dir,
            hsm: config.hsm.clone(),
            aws_kms: config.aws_kms.clone(),
            record: Arc::new(Mutex::new(record)),
            slot_change: Mutex::default(),
            is_closed: AtomicBool::new(false),
        }
    }

    /// Calls `f` with the current record.
    pub async fn read<T>(&self, f: impl FnOnce(&SealRecord) -> T) -> T {
        f(&*self.record.lock().await)
    }

    /// Refuses further changes and waits for the writes in progress. A request that still holds this store must not
    /// change the files after the next unseal has read them.
    pub(crate) async fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        let _change = self.slot_change.lock().await;
        let _record = self.record.lock().await;
    }

    /// Stores a root key that is not active yet, replacing any other staged key.
    ///
    /// # Errors
    /// Fails if the limit on epochs or seals is reached or the write fails. The file is then unchanged.
    pub(crate) async fn stage(
        &self,
        root: &Root,
        quorum: Option<ShamirParams>,
        roots: &[Arc<Root>],
    ) -> Result<(), SealError> {
        let roots = roots.iter().map(AsRef::as_ref);
        self.update(|record| record.stage(root, quorum, roots)).await
    }

    /// Activates the staged root key if it has this ID. The node encrypts with it from then on.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub(crate) async fn activate(&self, id: RootId) -> Result<(), SealError> {
        self.update(|record| {
            if record.staged().is_some_and(|(_, staged)| staged == id) {
                record.activate();
            }
            Ok(())
        })
        .await
    }

    /// Discards the staged root key, if any.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub(crate) async fn unstage(&self) -> Result<(), SealError> {
        self.update(|record| {
            record.unstage();
            Ok(())
        })
        .await
    }

    /// Removes the root key of an old epoch that is no longer in use.
    ///
    /// # Errors
    /// Fails if the file cannot be written.
    pub async fn retire(&self, epoch: u32) -> Result<(), SealError> {
        self.update(|record| {
            record.retire(epoch);
            Ok(())
        })
        .await
    }

    /// Adds a seal and returns its slot number. Repeating a `request` returns the same slot.
    ///
    /// # Errors
    /// Fails if the seal cannot be created, the seal limit is reached, or a root key is staged.
    pub(crate) async fn add(&self, spec: SealSpec, keyring: &Keyring, request: [u8; 16]) -> Result<u32, SealError> {
        // Other types do not take the lock, so that an unresponsive HSM cannot block changes to the other seals.
        let _change = if matches!(spec, SealSpec::File) { Some(self.slot_change.lock().await) } else { None };
        if let Some(existing_slot) = self.read(|record| record.added_by(request)).await {
            return Ok(existing_slot);
        }
        let parameters = self.generate(spec, false).await?;
        self.update(|record| {
            // Read the root keys now, because they may have been rotated while the seal was being generated.
            let roots = keyring.roots();
            record.add(parameters, roots.iter().map(AsRef::as_ref), Some(request))
        })
        .await
    }

    /// Returns the record as it would be after adding a seal, without storing it.
    ///
    /// # Errors
    /// Fails for the same reasons as [`SealStore::add`].
    pub(crate) async fn preview_add(&self, spec: SealSpec, keyring: &Keyring) -> Result<SealRecord, SealError> {
        let parameters = self.generate(spec, true).await?;
        let mut record = self.read(SealRecord::clone).await;
        let roots = keyring.roots();
        record.add(parameters, roots.iter().map(AsRef::as_ref), None)?;
        Ok(record)
    }

    /// Generates the parameters of a new seal without adding it to the record.
    async fn generate(&self, spec: SealSpec, dry_run: bool) -> Result<SealParameters, SealError> {
        if let SealSpec::Passphrase(secret) = &spec {
            passphrase::check(secret.expose())?;
        }
        if matches!(spec, SealSpec::File) {
            if self.read(|record| record.has_kind(SealKind::File)).await {
                return Err(SealError::DuplicateFileSeal);
            }
            self.check_open()?;
            // Write the key on this task. A blocking task would outlive `slot_change` if the call were canceled.
            let seal = if dry_run { FileSeal::ephemeral() } else { FileSeal::generate(&self.dir) };
            return seal.map(SealParameters::File);
        }
        let dir = Arc::clone(&self.dir);
        let hsm = self.hsm.clone();
        let aws_kms = self.aws_kms.clone();
        let cluster = self.read(SealRecord::cluster).await;
        // argon2id is slow and uses much memory, and an HSM or KMS may be slow, so run on a blocking thread.
        let task = tokio::task::spawn_blocking(move || {
            let new_seal = match &spec {
                SealSpec::File => NewSeal::File,
                SealSpec::Passphrase(secret) => NewSeal::Passphrase(secret.expose()),
                SealSpec::Shamir(quorum) => NewSeal::Shamir(quorum.clone()),
                SealSpec::Pkcs11 => NewSeal::Pkcs11,
                SealSpec::AwsKms => NewSeal::AwsKms(AwsKmsSeal::generate(aws_kms.as_ref(), cluster)?),
            };
            new_seal.generate(SealContext { dir: &dir, cluster, hsm: hsm.as_ref(), aws_kms: aws_kms.as_ref() })
        });
        task.await.map_err(|_| SealError::UnsealFailed)?
    }

    /// Removes a seal.
    ///
    /// # Errors
    /// Fails if it is the last seal, the slot never existed, or a root key is staged.
    pub(crate) async fn drop_slot(&self, slot: u32) -> Result<(), SealError> {
        let _change = self.slot_change.lock().await;
        let dropped = self.update(|record| record.drop_slot(slot)).await?;
        if let Some(SealParameters::File(_)) = dropped {
            FileSeal::delete_key(&self.dir)?;
        }
        Ok(())
    }

    /// Returns the record as it would be after removing a seal, without storing it.
    ///
    /// # Errors
    /// Fails for the same reasons as [`SealStore::drop_slot`].
    pub(crate) async fn preview_drop(&self, slot: u32) -> Result<SealRecord, SealError> {
        let mut record = self.read(SealRecord::clone).await;
        record.drop_slot(slot)?;
        Ok(record)
    }

    /// Applies `change` to a copy of the record, writes the copy, and only then makes it current.
    async fn update<T>(&self, change: impl FnOnce(&mut SealRecord) -> Result<T, SealError>) -> Result<T, SealError> {
        let mut record = Arc::clone(&self.record).lock_owned().await;
        self.check_open()?;
        let mut next = record.clone();
        let result = change(&mut next)?;
        let dir = Arc::clone(&self.dir);
        // The task owns the lock, so that the record follows the file even if this future is dropped.
        let task = tokio::task::spawn_blocking(move || dir.write_json(SEAL_FILE, &next).map(|()| *record = next));
        match task.await {
            Ok(outcome) => outcome?,
            Err(panic) => std::panic::resume_unwind(panic.into_panic()),
        }
        Ok(result)
    }

    fn check_open(&self) -> Result<(), SealError> {
        if self.is_closed.load(Ordering::SeqCst) { Err(SealError::Closed) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use config::Settings;
    use futures::FutureExt as _;
    use types::ClusterId;

    use super::*;
    use crate::seal::{self, SealCredential};

    const CLUSTER: ClusterId = ClusterId([3; 16]);

    fn empty_store() -> (tempfile::TempDir, SealStore, Keyring) {
        let temporary = crate::tests::temporary();
        let dir = Arc::new(DataDir::open(temporary.path()).expect("opens"));
        let settings = Settings { data_dir: Some(dir.path().to_owned()), ..Settings::default() };
        let store = SealStore::new(dir, &Config::resolve(settings).expect("resolves"), SealRecord::new(CLUSTER));
        (temporary, store, Keyring::new(CLUSTER, [Root::generate(1).expect("locks")]))
    }

    /// Unseals from the files, as after a restart, and returns the number of root keys.
    fn count_stored_roots(dir: &DataDir) -> usize {
        let record = seal::read(dir).expect("reads").expect("seal.json exists");
        let context = SealContext { dir, cluster: CLUSTER, hsm: None, aws_kms: None };
        seal::unseal(&record, context, SealCredential::Nothing).expect("unseals").roots.len()
    }

    #[tokio::test]
    async fn concurrent_file_seals_keep_the_key() {
        let (_temporary, store, keyring) = empty_store();
        let add = |request: u8| store.add(SealSpec::File, &keyring, [request; 16]);
        // Queue all calls before any of them can read the record.
        let record = store.record.lock().await;
        let (first, retry, other, ()) = tokio::join!(add(1), add(1), add(2), async move { drop(record) });
        assert!(matches!((first, retry, other), (Ok(1), Ok(1), Err(SealError::DuplicateFileSeal))));
        assert_eq!(count_stored_roots(&store.dir), 1);
    }

    #[test]
    fn canceled_update_changes_file_and_record() {
        let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).build().expect("builds");
        runtime.block_on(async {
            let (_temporary, store, keyring) = empty_store();
            store.add(SealSpec::File, &keyring, [1; 16]).await.expect("adds");
            // Occupy the only blocking thread, so that the call is dropped before its write.
            let (release, released) = std::sync::mpsc::channel::<()>();
            let _blocker = tokio::task::spawn_blocking(move || released.recv());
            let root = Root::generate(2).expect("locks");
            assert!(store.stage(&root, None, &keyring.roots()).now_or_never().is_none());
            assert!(store.close().now_or_never().is_none(), "closing waits for the write");
            drop(release);
            assert_eq!(store.read(SealRecord::epochs).await, [1, 2]);
            assert_eq!(count_stored_roots(&store.dir), 2);
        });
    }

    #[tokio::test]
    async fn closed_store_writes_nothing() {
        let (_temporary, store, keyring) = empty_store();
        store.close().await;
        assert!(matches!(store.add(SealSpec::File, &keyring, [1; 16]).await, Err(SealError::Closed)));
        assert!(matches!(store.unstage().await, Err(SealError::Closed)));
        assert!(!store.dir.join("seal.key").exists() && !store.dir.join(SEAL_FILE).exists());
    }
}
