//! The subcommands of `backup` that download backups from a node, and that verify them locally.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use chancery_client::proto::cluster::v1::{CreateBackupRequest, ListBackupsRequest};
use clap::Args;
use cli_common::input::pagination::{PAGE_SIZE, fetch_all_pages};
use cli_common::input::values::now;
use cli_common::output::progress::Progress;
use cli_common::{Context, Exit, Failure};
use crypto::recipients::Identity;
use serde_json::json;
use server::backup;
use transport::private_file;
use types::Time;

use super::signer::SignerArgs;
use super::views::{ListView, print_created, print_verified};
use crate::shared::backups::{backup_failure, read_identities, run_blocking, write_key};

/// Options for decrypting a backup.
#[derive(Args, Debug)]
pub(crate) struct DecryptionArgs {
    /// File (mode 0600) with the key from `backup keygen`, or another age identity; `-` for stdin
    #[arg(long, value_name = "FILE")]
    backup_key: Option<PathBuf>,
}

/// Runs `backup keygen`.
pub(super) fn keygen(out: &Path, context: &Context) -> Result<(), Failure> {
    let recipient = write_key(out)?;
    let file = out.display().to_string();
    let text = format!("{recipient}\nbackup key → {file} (0600): store it outside the cluster");
    context.print_as(&json!({ "recipient": recipient, "key_file": file }), &text)
}

/// Downloads a backup to a temporary file next to `out`, checks it, and then renames it to `out`.
pub(super) async fn create(out: &Path, context: &Context) -> Result<(), Failure> {
    let failed = |error: std::io::Error| Failure::new(Exit::Failed, format!("`{}`: {error}", out.display()));
    private_file::check_replaceable(out).map_err(|error| Failure::new(Exit::Failed, error.to_string()))?;
    let dir = private_file::parent_dir(out);
    let mut file = tempfile::NamedTempFile::new_in(dir).map_err(failed)?;
    let client = context.client().await?;
    let pinned = SignerArgs::default().pinned_keys(context)?;
    let mut stream = client.backups().create(CreateBackupRequest {}).await?;
    let progress = Progress::new(None);
    let mut bytes = 0_u64;
    while let Some(message) = stream.next().await? {
        file.write_all(&message.chunk).map_err(failed)?;
        bytes = bytes.saturating_add(message.chunk.len() as u64);
        progress.set(bytes);
    }
    drop(progress);
    let name = format!("`{}`", out.display());
    let (file, inspected) = run_blocking(move || {
        file.as_file().sync_all().map_err(|error| Failure::new(Exit::Failed, error.to_string()).with_prefix(&name))?;
        let inspected = backup::inspect(file.path(), &mut |_| {}).map_err(backup_failure)?;
        inspected.check_pinned(&pinned).map_err(backup_failure)?;
        Ok((file, inspected))
    })
    .await?;
    file.persist(out).map_err(|error| failed(error.error))?;
    std::fs::File::open(dir).and_then(|dir| dir.sync_all()).map_err(failed)?;
    print_created(out, &inspected, context)
}

/// Lists the backups in the cluster's destination.
pub(super) async fn list(context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let backups = client.backups();
    let fetch = async |page_token| {
        let request = ListBackupsRequest { page_size: PAGE_SIZE, page_token, ..Default::default() };
        backups.list(request).await.map(|page| {
            let next = page.next_page_token.clone();
            (vec![page], next)
        })
    };
    context.print(&ListView::from_pages(fetch_all_pages(fetch).await?))
}

/// Lists the backups in a directory or a bucket.
pub(super) fn list_local(dir: &Path, context: &Context) -> Result<(), Failure> {
    let mut view = ListView::default();
    backup::list(dir).map_err(backup_failure)?.into_iter().for_each(|stored| view.add_file(dir, stored));
    context.print(&view)
}

/// Runs `backup verify`.
pub(super) async fn verify(
    path: PathBuf,
    decryption: DecryptionArgs,
    signer: SignerArgs,
    context: &Context,
) -> Result<(), Failure> {
    cli_common::process::private_memory::protect()?;
    let pinned = signer.pinned_keys(context)?;
    let (path, _download) = local_copy(path).await?;
    let bytes = std::fs::metadata(&path).map(|metadata| metadata.len());
    let progress = Progress::new(bytes.ok());
    let identities = decryption.identities().await?;
    let is_pinned = !pinned.is_empty();
    let mut on_progress = move |bytes| progress.set(bytes);
    let Some(identities) = identities else {
        let inspect = move || backup::inspect(&path, &mut on_progress).map_err(backup_failure);
        let inspected = run_blocking(inspect).await?;
        inspected.check_pinned(&pinned).map_err(backup_failure)?;
        return print_verified(&inspected, None, is_pinned, context);
    };
    let verify = move || backup::verify(&path, &identities, &pinned, &mut on_progress).map_err(backup_failure);
    let verified = run_blocking(verify).await?;
    print_verified(&verified.inspected, Some(&verified), is_pinned, context)
}

impl DecryptionArgs {
    /// Reads the age identities, if `--backup-key` was given.
    async fn identities(&self) -> Result<Option<Vec<Identity>>, Failure> {
        match &self.backup_key {
            Some(file) => read_identities(file).await.map(Some),
            None => Ok(None),
        }
    }

    /// Reads the age identities, and fails if `--backup-key` was not given.
    pub(crate) async fn require_identities(&self) -> Result<Vec<Identity>, Failure> {
        let missing = || Failure::new(Exit::Usage, "cannot decrypt the backup: pass `--backup-key FILE`");
        self.identities().await?.ok_or_else(missing)
    }
}

/// Returns the path at which to read a backup. One in a bucket is downloaded, and deleted when the second value is
/// dropped.
async fn local_copy(source: PathBuf) -> Result<(PathBuf, Option<tempfile::TempPath>), Failure> {
    run_blocking(move || {
        let download = backup::download(&source).map_err(backup_failure)?;
        Ok((download.as_ref().map_or(source, |file| file.to_path_buf()), download))
    })
    .await
}

/// Formats the time since `created` for display.
pub(crate) fn format_age(created: Time) -> String {
    let hours = now().since(created).0 / 3_600_000;
    match hours {
        0 => "less than an hour ago".to_owned(),
        1..48 => format!("{hours} h ago"),
        _ => format!("{} days ago", hours / 24),
    }
}
