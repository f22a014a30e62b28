//! `chancery crypto rewrap PATH`: rewraps files and directories in place.
//!
//! A run keeps no state. Each file's header says whether it is current, so a second run continues the first.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use chancery_client::Client;
use chancery_client::envelope::{AssociatedData, CiphertextKind, rewrap_value};
use chancery_client::proto::kms::v1::{GetKeyRequest, Key};
use cli_common::output::progress::{Progress, Spinner};
use cli_common::{Context, Exit, Failure, ResultExt as _};
use futures::StreamExt as _;
use rustix::fs::OFlags;
use types::Reason;

use super::locked_file::{LockedFile, decode, parse_header, read_header};
use super::report::Report;
use super::tree::{Link, scan};
use crate::shared::encryption_context::DECRYPT_HINT;
use crate::shared::keys::{explain_vault_format, find_key_in_namespace};
use crate::shared::{armor, vault_text};

/// How many files are in progress at once. A file spends most of its time waiting for a node or the disk.
const CONCURRENCY: usize = 16;

/// Rewraps every ciphertext at or below `paths`, and prints a report. Fails unless all of them are current afterward.
pub(super) async fn run(
    paths: &[PathBuf],
    binding: &AssociatedData,
    to: Option<&str>,
    context: &Context,
) -> Result<(), Failure> {
    let client = context.client().await?;
    let to = match to {
        Some(name) => {
            let key = client.keys().get(GetKeyRequest { name: name.to_owned() }).await;
            Some(key.hint_for(Reason::NotFound, "chancery key list")?)
        }
        None => None,
    };
    let mut report = Report::default();
    report.dry_run = context.dry_run();
    let files = {
        let spinner = Spinner::start();
        spinner.set_message("listing files".to_owned());
        scan(paths, &mut report)?
    };
    let run = Run {
        context,
        client,
        binding,
        to,
        keys: tokio::sync::Mutex::default(),
        report: RefCell::new(report),
        progress: Progress::items(files.iter().map(|links| links.len() as u64).sum(), "files"),
        is_stopped: Cell::new(false),
    };
    futures::stream::iter(files).for_each_concurrent(CONCURRENCY, |links| run.process(links)).await;
    run.progress.clear();
    let report = run.report.into_inner();
    context.print(&report)?;
    report.into_result()
}

struct Run<'a> {
    context: &'a Context,
    client: Client,
    binding: &'a AssociatedData,
    /// The key of `--to`.
    to: Option<Key>,
    /// The result of looking up each key ID.
    keys: tokio::sync::Mutex<BTreeMap<String, Lookup>>,
    report: RefCell<Report>,
    progress: Progress,
    /// Set once a failure shows that every other file would fail too.
    is_stopped: Cell<bool>,
}

enum Lookup {
    Found(Key),
    Missing,
    /// The caller may not list keys, so only a rewrap shows whether a file is current.
    Denied,
}

enum Status {
    NotCiphertext,
    VaultText,
    Current,
    /// The file was, or needs to be, rewrapped to at least this version.
    Outdated {
        primary_version: u32,
    },
}

impl Run<'_> {
    /// Rewraps one file. Its other names then turn out to be current, unless they have since become other files.
    async fn process(&self, links: Vec<Link>) {
        for link in &links {
            if self.is_stopped.get() {
                self.report.borrow_mut().remaining += 1;
                continue;
            }
            let status = self.rewrap(link, &links).await;
            let mut report = self.report.borrow_mut();
            match status {
                Ok(Status::NotCiphertext) => report.skip(&link.path(), "not a ciphertext"),
                Ok(Status::VaultText) => report.skip(&link.path(), "vault:vN: text, which needs `--key` and `--in`"),
                Ok(Status::Current) => report.current += 1,
                Ok(Status::Outdated { .. }) => report.rewrapped += 1,
                Err(failure) => {
                    let is_fatal = matches!(failure.exit(), Exit::Unavailable | Exit::Untrusted)
                        || failure.reason() == Some(Reason::CredentialRejected);
                    self.is_stopped.set(self.is_stopped.get() || is_fatal);
                    report.fail(&link.path(), failure);
                }
            }
            self.progress.advance();
        }
    }

    /// Rewraps the file if it is outdated, and returns the status that it had.
    async fn rewrap(&self, link: &Link, links: &[Link]) -> Result<Status, Failure> {
        // A file is opened for writing only if it has to change.
        let name = link.clone();
        let status = self.status(&blocking(move || read_header(&name.open(OFlags::RDONLY)?)).await?).await?;
        if self.context.dry_run() || !matches!(status, Status::Outdated { .. }) {
            return Ok(status);
        }
        let name = link.clone();
        let timeout = self.context.timeout();
        let file = blocking(move || LockedFile::open(name, timeout)).await?;
        // Another run may have held the lock.
        let status = self.status(&file.start).await?;
        let Status::Outdated { primary_version } = status else { return Ok(status) };

        let mut new = decode(&file.start);
        let to = self.to.as_ref().map(|key| key.name.as_str());
        let summary = rewrap_value(&self.client, self.binding, to, &mut new).await;
        let summary = summary.map_err(|error| {
            explain_vault_format(error.into(), super::VAULT_FORMAT).hint_for(Reason::InvalidCiphertext, DECRYPT_HINT)
        })?;
        if summary.version < primary_version {
            let failure = Failure::new(Exit::Unavailable, "a node has not applied the key's latest rotation yet");
            return Err(failure.hint("run the command again"));
        }
        if (&summary.source_key, summary.source_version) == (&summary.key, summary.version) {
            return Ok(Status::Current);
        }
        let new = if armor::is_only_text(&file.start) { armor::replace_start(&file.start, &new) } else { new };
        let links = links.to_vec();
        blocking(move || file.write(&new, &links)).await?;
        Ok(status)
    }

    /// Decides from the start of a file whether it needs to be rewrapped.
    async fn status(&self, start: &[u8]) -> Result<Status, Failure> {
        let start = &decode(start);
        let Some(header) = parse_header(start) else {
            if start.starts_with(armor::MAGIC) {
                let message = "the ciphertext's header is damaged, or is from another version of Chancery";
                return Err(Failure::new(Exit::Unverified, message));
            }
            return Ok(if vault_text::has_prefix(start) { Status::VaultText } else { Status::NotCiphertext });
        };
        let key_id = header.key_id.to_hex();
        let destination = self.destination(&key_id).await?;
        let is_current = |(id, primary): &(String, u32)| *id == key_id && header.version >= *primary;
        if destination.as_ref().is_some_and(is_current) {
            return Ok(Status::Current);
        }
        if header.kind == CiphertextKind::Stream {
            let failure = Failure::new(Exit::Invalid, "the file is from the EncryptStream RPC, and has no data key");
            return Err(failure.hint("decrypt it with the DecryptStream RPC, and then run `chancery encrypt`"));
        }
        Ok(Status::Outdated { primary_version: destination.map_or(0, |(_, primary)| primary) })
    }

    /// Returns the ID and primary version of the key that the files of key `key_id` move to, if the caller may know.
    async fn destination(&self, key_id: &str) -> Result<Option<(String, u32)>, Failure> {
        let found = |key: &Key| {
            self.report.borrow_mut().primary_versions.insert(key.name.clone(), key.primary_version);
            Ok(Some((key.key_id.clone(), key.primary_version)))
        };
        if let Some(key) = &self.to {
            return found(key);
        }
        let mut keys = self.keys.lock().await;
        if !keys.contains_key(key_id) {
            let lookup = match find_key_in_namespace(&self.client, &self.context.parent(), key_id).await {
                Ok(key) => key.map_or(Lookup::Missing, Lookup::Found),
                Err(failure) if matches!(failure.reason(), Some(Reason::NotFound | Reason::PermissionDenied)) => {
                    Lookup::Denied
                }
                Err(failure) => return Err(failure),
            };
            keys.insert(key_id.to_owned(), lookup);
        }
        match keys.get(key_id) {
            Some(Lookup::Found(key)) => found(key),
            Some(Lookup::Denied) => Ok(None),
            Some(Lookup::Missing) | None => {
                let message = format!("the file's key is not in namespace `{}`", self.context.namespace());
                Err(Failure::new(Exit::NotFound, message).hint("chancery key identify --in FILE"))
            }
        }
    }
}

/// Runs file operations on a thread that may block.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, Failure> {
    let result = tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(io::Error::other(error)));
    result.map_err(|error| {
        let failure = Failure::new(Exit::Failed, error.to_string());
        match error.kind() {
            io::ErrorKind::PermissionDenied => {
                failure.hint("run as the file's owner, with write permission on its directory")
            }
            _ => failure,
        }
    })
}
