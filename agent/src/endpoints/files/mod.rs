//! Writes SVIDs to files for programs that cannot call the Workload API, such as nginx, HAProxy or users of a Java
//! keystore.
//!
//! Each file is replaced atomically, and the program is notified after all files are written. The files contain only
//! SVIDs that any process of the same user could fetch itself. A registration entry therefore does not match if it
//! requires more of a process than its user and groups. A program can get a certificate from a profile instead of its
//! SVID. See `docs/spec/workload-api.md`.

mod account;
mod reload;

use std::fs::{self, Permissions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::Arc;

use crypto::pki_file::Keystore;
use transport::private_file;
use zeroize::Zeroizing;

use self::account::Account;
use self::reload::ReloadAction;
use crate::common::backoff::Backoff;
use crate::common::safe_fs;
use crate::config::FileDelivery;
use crate::endpoints::context::WorkloadContext;
use crate::endpoints::matching::{MatchedEntry, federated_bundles, match_entries};
use crate::error::AgentError;
use crate::manager::svid::Svid;
use crate::manager::view::{SvidStatus, View, ViewReader};
use crate::upstream::{BundleProgress, Snapshot};

/// The certificate chain, leaf first.
const CHAIN_FILE: &str = "svid.pem";
/// The chain of a certificate from a profile, leaf first.
const PROFILE_CHAIN_FILE: &str = "fullchain.pem";
const KEY_FILE: &str = "key.pem";
const BUNDLE_FILE: &str = "bundle.pem";
/// The key and chain in one file, so that a reader always gets a matching pair.
const IDENTITY_FILE: &str = "identity.pem";
const BUNDLE_MAP_FILE: &str = "bundles.json";
const KEYSTORE_FILE: &str = "identity.p12";
/// Marker file that means the program still needs to reload. It is created before the first file of an update is
/// written and removed after the program is notified, so a pending reload survives a crash of the agent.
const RELOAD_MARKER_FILE: &str = ".owed";
/// Prefix of temporary files. One left behind by a crash may contain a private key.
const TEMP_FILE_PREFIX: &str = ".new-";
/// Name of the entry in the keystore.
const KEYSTORE_ALIAS: &str = "svid";

/// Writes the files of one validated [`FileDelivery`].
#[derive(Debug)]
pub(crate) struct FileWriter {
    delivery: FileDelivery,
    account: Account,
    reload: ReloadAction,
}

/// The desired content of the output directory.
struct FileSet {
    /// The name and content of each file, and whether it is world-readable.
    files: Vec<(&'static str, Zeroizing<Vec<u8>>, bool)>,
    keystore: Option<KeystoreInput>,
}

/// The input for a keystore. Encoding is slow, so it is done on a blocking thread.
struct KeystoreInput {
    svid: Arc<Svid>,
    roots: Vec<Vec<u8>>,
    password: Zeroizing<String>,
}

impl FileWriter {
    /// Validates the configuration and creates the output directory.
    ///
    /// # Errors
    /// Fails if the directory, the user, the password file or the reload action is invalid.
    pub(crate) fn new(delivery: FileDelivery) -> Result<Self, AgentError> {
        let delivery_error = |reason: String| AgentError::Delivery { dir: delivery.directory.clone(), reason };
        if !delivery.directory.is_absolute() {
            return Err(delivery_error("the path is not absolute".to_owned()));
        }
        let account = Account::lookup(&delivery.user).map_err(delivery_error)?;
        let reload = ReloadAction::from_delivery(&delivery).map_err(delivery_error)?;
        if let Some(path) = &delivery.pkcs12_password_file {
            private_file::check_not_pipe(path).map_err(|error| delivery_error(error.to_string()))?;
            read_password(path).map_err(delivery_error)?;
        }
        safe_fs::ensure_dir_strict(&delivery.directory).map_err(|error| delivery_error(error.to_string()))?;
        Ok(Self { delivery, account, reload })
    }

    /// Updates the files to match `view` and notifies the program. Returns `None` if the SVID is not available yet.
    async fn sync_files(
        self: &Arc<Self>,
        context: &WorkloadContext,
        views: &mut ViewReader,
        view: &View,
    ) -> Result<Option<BundleProgress>, String> {
        views.mark_read(view, []);
        let Some(snapshot) = &view.snapshot else { return Ok(None) };
        let mut selectors = self.account.selectors();
        selectors.extend(snapshot.node_selectors().iter().cloned());
        let matched = match_entries(snapshot, &selectors);
        let Some(selected) = matched.iter().find(|entry_match| self.is_selected(entry_match)) else {
            self.remove_files()?;
            return Ok(Some(BundleProgress { sequence: snapshot.bundle().sequence, replaced: true }));
        };
        // A certificate from a profile is requested with the SVID.
        let delivered = selected.workload.with_profile(self.delivery.profile.clone());
        views.mark_read(view, [&selected.workload, &delivered]);
        // Sending fails only while the agent is stopping.
        let _ = context.svid_requests.send([selected.workload.clone(), delivered.clone()].into()).await;
        let (svid, replaced) = match view.deliverable(&delivered) {
            SvidStatus::Ready(svid) => (svid, true),
            SvidStatus::Replacing(svid) => (svid, false),
            // Keep the existing files, which stay usable until their certificate expires.
            SvidStatus::Pending | SvidStatus::Failed(_) => {
                // The files of a profile do not contain the bundle, so its acknowledgment need not wait for them.
                let progress = BundleProgress { sequence: snapshot.bundle().sequence, replaced: true };
                return Ok(delivered.profile.map(|_| progress));
            }
        };
        let content = self.build_file_set(svid, &matched, snapshot)?;
        let this = Arc::clone(self);
        let result = tokio::task::spawn_blocking(move || this.write(content)).await;
        result.map_err(|join_error| join_error.to_string())??;
        if self.is_reload_pending() {
            let dir = self.delivery.directory.display();
            let id = &selected.identity.spiffe_id;
            tracing::info!(%dir, spiffe_id = %id, "updated the certificate files");
            self.reload.notify(&self.delivery.directory).await?;
            fs::remove_file(self.delivery.directory.join(RELOAD_MARKER_FILE))
                .map_err(|error| format!("`{dir}`: {error}"))?;
        }
        Ok(Some(BundleProgress { sequence: snapshot.bundle().sequence, replaced }))
    }

    fn is_reload_pending(&self) -> bool {
        self.delivery.directory.join(RELOAD_MARKER_FILE).exists()
    }

    fn is_selected(&self, entry_match: &MatchedEntry<'_>) -> bool {
        let FileDelivery { spiffe_id, hint, .. } = &self.delivery;
        spiffe_id.as_ref().is_none_or(|id| *id == entry_match.identity.spiffe_id)
            && hint.as_ref().is_none_or(|hint| *hint == entry_match.entry.spec.hint)
    }

    fn build_file_set(
        &self,
        svid: &Arc<Svid>,
        matched: &[MatchedEntry<'_>],
        snapshot: &Snapshot,
    ) -> Result<FileSet, String> {
        let chain = svid.chain_pem();
        let key = svid.key_pem();
        let local_bundle = snapshot.bundle();
        let bundles = std::iter::once(local_bundle).chain(federated_bundles(matched, snapshot));
        let bytes = |text: &str| Zeroizing::new(text.as_bytes().to_vec());
        let key_and_chain = Zeroizing::new([key.as_bytes(), chain.as_bytes()].concat());
        let password = self.delivery.pkcs12_password_file.as_deref().map(read_password).transpose()?;
        // Write the key first, so that it is in place when a reader sees the new certificate.
        let mut files = vec![
            (KEY_FILE, bytes(&key), false),
            (if svid.profile().is_some() { PROFILE_CHAIN_FILE } else { CHAIN_FILE }, bytes(&chain), true),
            (IDENTITY_FILE, key_and_chain, false),
        ];
        let roots = if let Some(profile) = svid.profile() {
            files.push((BUNDLE_FILE, bytes(&profile.roots_pem()), true));
            &profile.roots
        } else {
            files.push((BUNDLE_FILE, bytes(&local_bundle.roots_pem()), true));
            files.push((BUNDLE_MAP_FILE, bytes(&ca::Bundle::map_json(bundles)), true));
            &local_bundle.roots
        };
        let keystore =
            password.map(|password| KeystoreInput { svid: Arc::clone(svid), roots: roots.clone(), password });
        Ok(FileSet { files, keystore })
    }

    /// Replaces the files that are out of date. Writing the first file marks a reload as pending, even if a later write
    /// fails.
    fn write(&self, content: FileSet) -> Result<(), String> {
        let describe = |error: io::Error| format!("`{}`: {error}", self.delivery.directory.display());
        safe_fs::ensure_dir_strict(&self.delivery.directory).map_err(describe)?;
        if self.is_reload_pending() {
            self.remove_temp_files().map_err(describe)?;
        }
        for (name, content, is_public) in &content.files {
            if !self.is_up_to_date(name, content) {
                self.write_file(name, content, *is_public).map_err(describe)?;
            }
        }
        let Some(keystore) = content.keystore else { return Ok(()) };
        if let Ok(salt) = self.read_keystore_salt()
            && self.is_up_to_date(KEYSTORE_FILE, &keystore.encode(&salt)?)
        {
            return Ok(());
        }
        self.write_file(KEYSTORE_FILE, &keystore.encode(&crypto::entropy::array())?, false).map_err(describe)
    }

    /// Reads the salt of the existing keystore, which ends with its salt and a 4-byte iteration count.
    fn read_keystore_salt(&self) -> io::Result<[u8; 32]> {
        let mut file = safe_fs::open_regular_file(&self.delivery.directory.join(KEYSTORE_FILE))?;
        let mut salt = [0; 32];
        file.seek(SeekFrom::End(-36))?;
        file.read_exact(&mut salt)?;
        Ok(salt)
    }

    /// Returns whether the file already has the right owner and content. The program's user owns the file and may have
    /// modified it.
    fn is_up_to_date(&self, name: &str, content: &[u8]) -> bool {
        let read = || {
            let file = safe_fs::open_regular_file(&self.delivery.directory.join(name))?;
            let metadata = file.metadata()?;
            let has_expected_owner = (metadata.uid(), metadata.gid()) == (self.account.uid, self.account.gid);
            let mut existing = Zeroizing::new(Vec::with_capacity(content.len() + 1));
            file.take(content.len() as u64 + 1).read_to_end(&mut existing)?;
            Ok::<_, io::Error>(has_expected_owner && existing.as_slice() == content)
        };
        read().unwrap_or(false)
    }

    /// Marks a reload as pending and replaces one file atomically.
    fn write_file(&self, name: &str, content: &[u8], is_public: bool) -> io::Result<()> {
        fs::write(self.delivery.directory.join(RELOAD_MARKER_FILE), [])?;
        let mut temporary = tempfile::Builder::new().prefix(TEMP_FILE_PREFIX).tempfile_in(&self.delivery.directory)?;
        temporary.write_all(content)?;
        std::os::unix::fs::fchown(temporary.as_file(), Some(self.account.uid), Some(self.account.gid))?;
        temporary.as_file().set_permissions(Permissions::from_mode(if is_public { 0o644 } else { 0o600 }))?;
        temporary.as_file().sync_all()?;
        temporary.persist(self.delivery.directory.join(name))?;
        Ok(())
    }

    /// Removes temporary files left behind by a crash.
    fn remove_temp_files(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.delivery.directory)? {
            let entry = entry?;
            if entry.file_name().as_encoded_bytes().starts_with(TEMP_FILE_PREFIX.as_bytes()) {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    /// Removes all delivered files, because the program no longer has an identity.
    fn remove_files(&self) -> Result<(), String> {
        let mut removed = false;
        match self.remove_temp_files() {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(format!("`{}`: {error}", self.delivery.directory.display()));
            }
            _ => {}
        }
        for name in [
            KEY_FILE,
            IDENTITY_FILE,
            KEYSTORE_FILE,
            CHAIN_FILE,
            PROFILE_CHAIN_FILE,
            BUNDLE_MAP_FILE,
            RELOAD_MARKER_FILE,
            BUNDLE_FILE,
        ] {
            match fs::remove_file(self.delivery.directory.join(name)) {
                Ok(()) => removed = true,
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(format!("`{}`: {error}", self.delivery.directory.join(name).display())),
            }
        }
        if removed {
            tracing::warn!(dir = %self.delivery.directory.display(), "removed the certificate files because no entry matches their user anymore");
        }
        Ok(())
    }
}

/// Keeps the files of one program up to date until the agent stops. A bundle counts as delivered once it is written and
/// the program has been notified.
pub(crate) async fn run_delivery(context: WorkloadContext, writer: FileWriter) {
    let writer = Arc::new(writer);
    let mut views = ViewReader::new(context.view.clone());
    let mut subscription = context.subscribers.subscribe();
    let mut backoff = Backoff::default();
    loop {
        let latest = tokio::select! {
            // The files were not written in time, so the agent stopped waiting for them before acknowledging the
            // bundle. Subscribe again.
            () = subscription.evicted() => {
                subscription = context.subscribers.subscribe();
                views.reset();
                continue;
            }
            latest = views.next() => latest,
        };
        let Ok(latest) = latest else { return };
        match writer.sync_files(&context, &mut views, &latest).await {
            Ok(progress) => {
                backoff.reset();
                if let Some(progress) = progress {
                    subscription.mark_delivered(progress);
                }
            }
            Err(error) => {
                tracing::warn!(error, dir = %writer.delivery.directory.display(), "file delivery failed; retrying");
                backoff.wait().await;
                views.reset();
            }
        }
    }
}

fn read_password(path: &Path) -> Result<Zeroizing<String>, String> {
    let content = Zeroizing::new(private_file::read_secret(path).map_err(|error| error.to_string())?);
    let text = std::str::from_utf8(&content).map_err(|_| format!("`{}` is not valid UTF-8", path.display()))?;
    Ok(Zeroizing::new(text.trim_end_matches(['\r', '\n']).to_owned()))
}

impl KeystoreInput {
    /// Encodes the key and chain, plus the roots as trusted certificates, so that Java can use the file as both
    /// keystore and truststore.
    fn encode(&self, salt: &[u8; 32]) -> Result<Vec<u8>, String> {
        let Self { svid, roots, password } = self;
        let store = Keystore { alias: KEYSTORE_ALIAS, key: svid.key().expose(), chain: svid.chain(), roots };
        store.encode(password, salt).map_err(|error| format!("cannot encode the keystore: {error}"))
    }
}
