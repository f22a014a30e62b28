//! `chancery backup`: creates, verifies and restores backups (docs/operate/backup.md).

mod copy_view;
mod drill;
mod files;
mod freshness;
mod restore;
mod signer;
mod views;

use std::path::PathBuf;

use clap::Subcommand;
use cli_common::{Context, Failure};

use self::drill::DrillArgs;
use self::files::DecryptionArgs;
use self::restore::{CommonArgs, RestoreArgs};
use self::signer::SignerArgs;

/// Subcommands of `backup`.
#[derive(Subcommand, Debug)]
pub(crate) enum BackupCommand {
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
    /// List the backups in the cluster's destination, or in a directory or bucket
    List {
        /// List this local directory or s3://, gs:// or az:// URL instead of contacting a node
        #[arg(long, value_name = "DIR")]
        dir: Option<PathBuf>,
    },
    /// Verify a backup's structure and signature, and with the backup key its contents
    ///
    /// With --backup-key, the state is decrypted in memory as in a restore, every key is unwrapped, and a test
    /// ciphertext is decrypted for every namespace. Nothing decrypted is written to disk.
    Verify {
        /// Backup to verify: a file or an s3://, gs:// or az:// URL
        #[arg(value_name = "FILE")]
        backup: PathBuf,
        #[command(flatten)]
        opening: DecryptionArgs,
        #[command(flatten)]
        origin: SignerArgs,
    },
    /// Restore a lost cluster from its backups, by creating the data directory of its first node
    ///
    /// Applies the backup log to the newest backup, and starts a new generation of the same cluster with this node
    /// only. It first checks for 20 s that the old cluster has stopped; if that runs again later, it halts. The data
    /// directory must be absent or empty, and is left that way if the restore fails. To rehearse, use `backup copy`.
    ///
    /// Without a complete log, later keys are lost and later revocations are undone. Every namespace is then
    /// quarantined: its keys cannot be used and no SVIDs are issued until `namespace release`.
    Restore(Box<RestoreArgs>),
    /// Copy a cluster from its backups, for a rehearsal or for staging, by creating the data directory of a first node
    ///
    /// Only reads the source, so the original keeps running. The copy has the original's keys, admins and
    /// configuration, but its own cluster ID, cluster key and CAs, so no client or destination takes it for the
    /// original. Protect it like the original, because it can decrypt the original's data.
    ///
    /// If --backup names one backup, the log after it is applied only up to the next restore.
    Copy(Box<CommonArgs>),
    /// Restore the newest state in memory, and check that every key version unwraps
    ///
    /// Only reads the destination, so the cluster can keep running. Exits with 7 if a backup or the log is damaged or
    /// incomplete, or if its last entry is older than --max-age, as in an old copy.
    Drill(DrillArgs),
}

/// Runs a `backup` subcommand.
pub(crate) async fn run(command: BackupCommand, context: &Context) -> Result<(), Failure> {
    match command {
        BackupCommand::Keygen { out } => files::keygen(&out, context),
        BackupCommand::Create { out } => files::create(&out, context).await,
        BackupCommand::List { dir: Some(dir) } => files::list_local(&dir, context),
        BackupCommand::List { dir: None } => files::list(context).await,
        BackupCommand::Restore(args) => restore::run(*args, context).await,
        BackupCommand::Copy(args) => restore::run(RestoreArgs::for_copy(*args), context).await,
        BackupCommand::Drill(args) => drill::run(args, context).await,
        BackupCommand::Verify { backup, opening, origin } => files::verify(backup, opening, origin, context).await,
    }
}
