//! The subcommands of `backup` that download backups from a node, and that verify them locally.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use chancery_client::proto::cluster::v1::{CreateBackupRequest, ListBackupsRequest};
use clap::{Args, Subcommand};
use cli_common::context::all_nodes::{Nodes, ReachedNode};
use cli_common::input::pagination::{PAGE_SIZE, fetch_all_pages};
use cli_common::input::values::now;
use cli_common::output::progress::Progress;
use cli_common::{Context, Exit, Failure};
use crypto::SecretBytes;
use crypto::recipients::Identity;
use serde_json::json;
use server::backup;
use tokio::io::AsyncReadExt as _;
use transport::private_file;
use types::Time;

use super::restore::RestoreArgs;
use super::signer::SignerArgs;
use super::views::{ListView, print_created, print_verified};
use crate::shared::backups::{backup_failure, run_blocking, write_key};

/// Subcommands of `backup` that act on backups and their key.
#[derive(Subcommand, Debug)]
pub(crate) enum FileCommand {
    /// Generate the key that decrypts backups, and print its public half (an age recipient)
    ///
    /// Keep two copies of the key outside the cluster: backups cannot be decrypted without it. Add the recipient
    /// to `backup.recipients` in every node's configuration.
    Keygen {
        /// Write the key to this file (mode 0600)
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Create a backup on a node and download it
    ///
    /// The backup is encrypted to the recipients in the node's configuration. It is checked before it is saved under
    /// its final name.
    Create {
        /// Write the backup to this file
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// List the backups stored on each node, or in a directory or S3 bucket
    List {
        /// List this local directory or s3://bucket/prefix instead of contacting the nodes
        #[arg(long, value_name = "DIR")]
        dir: Option<PathBuf>,
    },
    /// Verify a backup's structure and signature, and with the backup key its contents
    ///
    /// With --backup-key, the state is decrypted in memory as in a restore, every key is unwrapped, and a test
    /// ciphertext is decrypted for every namespace. Nothing decrypted is written to disk.
    Verify {
        /// Backup to verify: a file or an s3:// URL
        #[arg(value_name = "FILE")]
        backup: PathBuf,
        #[command(flatten)]
        opening: DecryptionArgs,
        #[command(flatten)]
        origin: SignerArgs,
    },
    /// Restore a lost cluster from a backup, by creating the data directory of its first node
    ///
    /// Starts a new generation of the same cluster with this node only; other nodes join as new nodes. The directory
    /// must be absent or empty, and is left that way if the restore fails.
    ///
    /// Anything destroyed or revoked after the backup comes back, unless a revocation journal records it. Without a
    /// journal that is newer than the backup, every namespace is quarantined: its keys cannot be used and no SVIDs are
    /// issued until `namespace release`.
    Restore(Box<RestoreArgs>),
}

/// Options for decrypting a backup.
#[derive(Args, Debug)]
pub(crate) struct DecryptionArgs {
    /// File (mode 0600) with the key from `backup keygen`, or another age identity; `-` for stdin
    #[arg(long, value_name = "FILE")]
    backup_key: Option<PathBuf>,
}

/// Runs one of these subcommands.
pub(crate) async fn run(command: FileCommand, context: &Context) -> Result<(), Failure> {
    match command {
        FileCommand::Keygen { out } => keygen(&out, context),
        FileCommand::Create { out } => create(&out, context).await,
        FileCommand::List { dir: Some(dir) } => list_local(&dir, context),
        FileCommand::List { dir: None } => list(context).await,
        FileCommand::Restore(args) => super::restore::run(*args, context).await,
        FileCommand::Verify { backup, opening, origin } => verify(backup, opening, origin, context).await,
    }
}

fn keygen(out: &Path, context: &Context) -> Result<(), Failure> {
    let (recipient, file) = (write_key(out)?, out.display().to_string());
    let text = format!("{recipient}\nbackup key → {file} (0600): store it outside the cluster");
    context.print_as(&json!({ "recipient": recipient, "key_file": file }), &text)
}

/// Downloads a backup to a temporary file next to `out`, checks it, and then renames it to `out`.
async fn create(out: &Path, context: &Context) -> Result<(), Failure> {
    let failed = |error: std::io::Error| Failure::new(Exit::Failed, format!("`{}`: {error}", out.display()));
    private_file::check_replaceable(out).map_err(|error| Failure::new(Exit::Failed, error.to_string()))?;
    let dir = out.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut file = tempfile::NamedTempFile::new_in(dir).map_err(failed)?;
    let client = context.client().await?;
    let pinned = SignerArgs::default().pinned_keys(context)?;
    let mut stream = client.backups().create(CreateBackupRequest {}).await?;
    let (progress, mut bytes) = (Progress::new(None), 0_u64);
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

async fn list(context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let mut view = ListView::default();
    let Nodes { reached, missing } = Nodes::connect(&client, context).await;
    for node in missing {
        view.add_node_error(&node.name(), node.reason);
    }
    for ReachedNode { address, client: node_client, .. } in reached {
        let backups = node_client.backups();
        let fetch = async |page_token| {
            let request = ListBackupsRequest { page_size: PAGE_SIZE, page_token, ..Default::default() };
            backups.list(request).await.map(|page| {
                let next = page.next_page_token.clone();
                (vec![page], next)
            })
        };
        match fetch_all_pages(fetch).await {
            Ok(pages) => view.add_node(pages),
            Err(error) if cli_common::failure::is_request_error(&error) => return Err(error.into()),
            Err(error) => view.add_node_error(&address.to_string(), cli_common::failure::node_error_message(&error)),
        }
    }
    context.print(&view)?;
    view.check_complete()
}

fn list_local(dir: &Path, context: &Context) -> Result<(), Failure> {
    let mut view = ListView::default();
    backup::list(dir).map_err(backup_failure)?.into_iter().for_each(|stored| view.add_file(dir, stored));
    context.print(&view)
}

async fn verify(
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

/// Reads age identities from a file of mode 0600, or from stdin if `path` is `-`.
pub(crate) async fn read_identities(path: &Path) -> Result<Vec<Identity>, Failure> {
    let denied = |error: &dyn std::fmt::Display| Failure::new(Exit::Denied, error.to_string());
    let content = if path == Path::new("-") {
        let mut content = Vec::new();
        let read_result = tokio::io::stdin().take(1 << 16).read_to_end(&mut content).await;
        read_result.map_err(|error| denied(&error).with_prefix("stdin"))?;
        SecretBytes::from_vec(content)
    } else {
        SecretBytes::from_vec(private_file::read_secret(path).map_err(|error| denied(&error))?)
    };
    let text = std::str::from_utf8(content.expose()).unwrap_or_default();
    Identity::parse_all(text).map_err(|reason| {
        let hint = "if the key is encrypted with `age -p`: `age -d FILE | chancery … --backup-key -`";
        Failure::new(Exit::Invalid, format!("`{}`: {reason}", path.display())).hint(hint)
    })
}

/// Returns the path at which to read a backup. One in S3 is downloaded, and deleted when the second value is dropped.
pub(crate) async fn local_copy(source: PathBuf) -> Result<(PathBuf, Option<tempfile::TempPath>), Failure> {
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
