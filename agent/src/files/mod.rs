//! Identities as files, for programs that cannot call the Workload API: nginx, HAProxy, whatever runs on a Java keystore.
//!
//! Each file is replaced in one step, and the program is told when all of them are new. What a program gets this way is what any process of its
//! user could fetch by itself: entries that ask for more than user and groups are not for files. Specified in `docs/spec/workload-api.md`.

mod account;
mod after;

use std::fs::{self, Permissions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use chancery_client::private_file;
use p12_keystore::{Certificate as P12Certificate, KeyStore, KeyStoreEntry, PrivateKey, PrivateKeyChain};
use serde::Deserialize;
use types::SpiffeId;
use zeroize::Zeroizing;

use self::account::Account;
use self::after::After;
use crate::compose::{Matched, foreign, matching};
use crate::error::AgentError;
use crate::folder;
use crate::follow::Pause;
use crate::hub::Hub;
use crate::svid::Svid;
use crate::upstream::{Snapshot, Taken};
use crate::view::{Certificate, Reader, View};

/// What is written, each of them whole.
const CHAIN: &str = "svid.pem";
const KEY: &str = "key.pem";
const BUNDLE: &str = "bundle.pem";
/// Key and certificate in one, so that nobody reads one of each pair.
const BOTH: &str = "identity.pem";
const BUNDLES: &str = "bundles.json";
const KEYSTORE: &str = "identity.p12";
/// There while files are new and the program has not been told, also when the agent was killed in between.
const OWED: &str = ".owed";
/// Begins the names of files that are being written. One that is left of an agent that was killed may hold a key.
const UNFINISHED: &str = ".new-";
/// Name of the entry in the keystore.
const ALIAS: &str = "svid";

/// The files of one program.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Delivery {
    /// Where they are written; absolute, made when missing, and writable by nobody but root and the agent.
    pub folder: PathBuf,
    /// Whose files they are: the name or number of a user, or `uid:gid`.
    pub user: String,
    /// The identity with this id instead of the default one.
    pub spiffe_id: Option<SpiffeId>,
    /// The identity with this hint instead of the default one.
    pub hint: Option<String>,
    /// Writes a PKCS#12 keystore as well, under the password in this file of mode 0600.
    pub pkcs12_password_file: Option<PathBuf>,
    /// Sent to the program when its files are new: HUP, USR1, USR2, INT or TERM.
    pub signal: Option<String>,
    /// Where the program writes its process id.
    pub pid_file: Option<PathBuf>,
    /// Run when the files are new, instead of a signal: a program and its arguments. It runs as the agent's user.
    #[serde(default)]
    pub command: Vec<String>,
}

/// A delivery that can be made.
#[derive(Debug)]
pub(crate) struct Prepared {
    delivery: Delivery,
    account: Account,
    after: After,
}

/// What a program is to have.
struct Content {
    /// Name, content, and whether it is for everybody to read.
    files: Vec<(&'static str, Zeroizing<Vec<u8>>, bool)>,
    keystore: Option<Keystore>,
}

/// What goes into a keystore. It is slow to make and differs each time, so it is made when the others are new.
struct Keystore {
    svid: Arc<Svid>,
    roots: Vec<Vec<u8>>,
    password: Zeroizing<String>,
}

impl Prepared {
    /// Checks what can be checked before there is an identity.
    ///
    /// # Errors
    /// What is wrong with it.
    pub(crate) fn new(delivery: Delivery) -> Result<Self, AgentError> {
        let unusable = |why: String| AgentError::Delivery { folder: delivery.folder.clone(), why };
        if !delivery.folder.is_absolute() {
            return Err(unusable("the path is not absolute".to_owned()));
        }
        let account = Account::find(&delivery.user).map_err(unusable)?;
        let after = After::of(&delivery).map_err(unusable)?;
        folder::open_to_the_root(&delivery.folder).map_err(|error| unusable(error.to_string()))?;
        Ok(Self { delivery, account, after })
    }

    /// Brings the files to what the program is by that view; none while its certificate is on the way.
    async fn bring(self: &Arc<Self>, hub: &Hub, views: &mut Reader, view: &View) -> Result<Option<Taken>, String> {
        views.has_read(view, []);
        let Some(snapshot) = &view.snapshot else { return Ok(None) };
        let mut facts = self.account.facts();
        facts.extend(snapshot.node().iter().cloned());
        let matched = matching(snapshot, &facts).unwrap_or_default();
        let Some(chosen) = matched.iter().find(|one| self.is_wanted(one)) else {
            self.redact()?;
            return Ok(Some(Taken { sequence: snapshot.bundle().sequence, replaced: true }));
        };
        views.has_read(view, [&chosen.workload]);
        // When the agent stops nobody takes it any more.
        let _ = hub.wanted.send([chosen.workload.clone()].into()).await;
        let (svid, replaced) = match view.certificate(&chosen.workload) {
            Certificate::Ready(svid) => (svid, true),
            Certificate::Replacing(svid) => (svid, false),
            // The files that are there last as long as their certificate.
            Certificate::Pending | Certificate::Failed(_) => return Ok(None),
        };
        let content = self.content(svid, &matched, snapshot)?;
        let this = Arc::clone(self);
        let written = tokio::task::spawn_blocking(move || this.write(content)).await;
        written.map_err(|broken| broken.to_string())??;
        if self.owes() {
            let (folder, id) = (self.delivery.folder.display(), &chosen.identity.spiffe_id);
            tracing::info!(%folder, spiffe_id = %id, "new files are there");
            self.after.tell(&self.delivery.folder).await?;
            fs::remove_file(self.delivery.folder.join(OWED)).map_err(|error| format!("`{folder}`: {error}"))?;
        }
        Ok(Some(Taken { sequence: snapshot.bundle().sequence, replaced }))
    }

    fn owes(&self) -> bool {
        self.delivery.folder.join(OWED).exists()
    }

    fn is_wanted(&self, one: &Matched<'_>) -> bool {
        let Delivery { spiffe_id, hint, .. } = &self.delivery;
        spiffe_id.as_ref().is_none_or(|id| *id == one.identity.spiffe_id)
            && hint.as_ref().is_none_or(|hint| *hint == one.entry.spec.hint)
    }

    fn content(&self, svid: &Arc<Svid>, matched: &[Matched<'_>], snapshot: &Snapshot) -> Result<Content, String> {
        let (chain, key, own) = (svid.chain_pem(), svid.key_pem(), snapshot.bundle());
        let bundles = std::iter::once(own).chain(foreign(matched, snapshot));
        let bytes = |text: &str| Zeroizing::new(text.as_bytes().to_vec());
        let both = Zeroizing::new([key.as_bytes(), chain.as_bytes()].concat());
        let password = self.delivery.pkcs12_password_file.as_deref().map(read_password).transpose()?;
        Ok(Content {
            // The key first: whoever sees the new certificate finds its key.
            files: vec![
                (KEY, bytes(&key), false),
                (CHAIN, bytes(&chain), true),
                (BOTH, both, false),
                (BUNDLE, bytes(&own.roots_pem()), true),
                (BUNDLES, bytes(&ca::Bundle::map_json(bundles)), true),
            ],
            keystore: password.map(|password| Keystore { svid: Arc::clone(svid), roots: own.roots.clone(), password }),
        })
    }

    /// Replaces what is not as it should be. From the first file on the program is owed a word, whatever becomes of the others.
    fn write(&self, content: Content) -> Result<(), String> {
        let failed = |error: io::Error| format!("`{}`: {error}", self.delivery.folder.display());
        folder::open_to_the_root(&self.delivery.folder).map_err(failed)?;
        if self.owes() {
            self.sweep().map_err(failed)?;
        }
        for (name, content, public) in &content.files {
            if !self.holds(name, content) {
                self.put(name, content, *public).map_err(failed)?;
            }
        }
        let is_due = self.owes() || !self.delivery.folder.join(KEYSTORE).exists();
        match content.keystore.filter(|_| is_due) {
            Some(keystore) => self.put(KEYSTORE, &keystore.make()?, false).map_err(failed),
            None => Ok(()),
        }
    }

    /// Whether a file says that already. It is the program's, which may have put anything there.
    fn holds(&self, name: &str, content: &[u8]) -> bool {
        let read = || {
            let file = folder::open_file(&self.delivery.folder.join(name))?;
            let metadata = file.metadata()?;
            let is_theirs = (metadata.uid(), metadata.gid()) == (self.account.uid, self.account.gid);
            let mut held = Zeroizing::new(Vec::with_capacity(content.len() + 1));
            file.take(content.len() as u64 + 1).read_to_end(&mut held)?;
            Ok::<_, io::Error>(is_theirs && held.as_slice() == content)
        };
        read().unwrap_or(false)
    }

    /// Replaces a file in one step.
    fn put(&self, name: &str, content: &[u8], public: bool) -> io::Result<()> {
        fs::write(self.delivery.folder.join(OWED), [])?;
        let mut temporary = tempfile::Builder::new().prefix(UNFINISHED).tempfile_in(&self.delivery.folder)?;
        temporary.write_all(content)?;
        std::os::unix::fs::fchown(temporary.as_file(), Some(self.account.uid), Some(self.account.gid))?;
        temporary.as_file().set_permissions(Permissions::from_mode(if public { 0o644 } else { 0o600 }))?;
        temporary.as_file().sync_all()?;
        temporary.persist(self.delivery.folder.join(name))?;
        Ok(())
    }

    /// Removes what an agent that was killed had begun to write.
    fn sweep(&self) -> io::Result<()> {
        for entry in fs::read_dir(&self.delivery.folder)? {
            let entry = entry?;
            if entry.file_name().as_encoded_bytes().starts_with(UNFINISHED.as_bytes()) {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    /// Absence revokes: a program without an identity keeps no files of one.
    fn redact(&self) -> Result<(), String> {
        let mut removed = false;
        match self.sweep() {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(format!("`{}`: {error}", self.delivery.folder.display()));
            }
            _ => {}
        }
        for name in [KEY, BOTH, KEYSTORE, CHAIN, BUNDLES, OWED, BUNDLE] {
            match fs::remove_file(self.delivery.folder.join(name)) {
                Ok(()) => removed = true,
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(format!("`{}`: {error}", self.delivery.folder.join(name).display())),
            }
        }
        if removed {
            tracing::warn!(folder = %self.delivery.folder.display(), "no entry is for this user any more: its files are gone");
        }
        Ok(())
    }
}

/// Keeps the files of a program as they should be, for as long as the agent runs. Bundles count as taken once they are written and the program was told.
pub(crate) async fn deliver(hub: Hub, delivery: Prepared) {
    let delivery = Arc::new(delivery);
    let (mut views, mut attachment) = (Reader::new(hub.view.clone()), hub.attachments.attach());
    let mut pause = Pause::new();
    loop {
        let newest = tokio::select! {
            // The files could not be written in time, and the others went on without them.
            () = attachment.evicted() => {
                attachment = hub.attachments.attach();
                views.start_over();
                continue;
            }
            newest = views.next() => newest,
        };
        let Ok(newest) = newest else { return };
        match delivery.bring(&hub, &mut views, &newest).await {
            Ok(taken) => {
                pause.reset();
                if let Some(taken) = taken {
                    attachment.has_taken(taken);
                }
            }
            Err(error) => {
                tracing::warn!(error, folder = %delivery.delivery.folder.display(), "trying again");
                pause.wait().await;
                views.start_over();
            }
        }
    }
}

fn read_password(path: &Path) -> Result<Zeroizing<String>, String> {
    let content = Zeroizing::new(private_file::read_secret(path).map_err(|error| error.to_string())?);
    let text = std::str::from_utf8(&content).map_err(|_| format!("`{}` holds no text", path.display()))?;
    Ok(Zeroizing::new(text.trim_end_matches(['\r', '\n']).to_owned()))
}

impl Keystore {
    /// Key and chain, and the roots as trusted certificates: what Java wants of a keystore and of a truststore.
    fn make(&self) -> Result<Vec<u8>, String> {
        let Self { svid, roots, password } = self;
        let failed = |error: p12_keystore::error::Error| format!("the keystore could not be made: {error}");
        let certificate = |der: &Vec<u8>| P12Certificate::from_der(der);
        let chain: Vec<_> = svid.chain().iter().map(certificate).collect::<Result<_, _>>().map_err(failed)?;
        let key = PrivateKey::from_der(svid.key().expose()).map_err(failed)?;
        let mut store = KeyStore::new();
        store.add_entry(ALIAS, KeyStoreEntry::PrivateKeyChain(PrivateKeyChain::new(ALIAS, key, chain)));
        for (place, root) in roots.iter().enumerate() {
            let root = certificate(root).map_err(failed)?;
            store.add_entry(&format!("authority-{place}"), KeyStoreEntry::Certificate(root));
        }
        store.writer(password).write().map_err(failed)
    }
}
