//! Calls a node on this host through the admin socket in its data directory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use chancery_client::Error;
use chancery_client::proto::cluster::v1::{SealServiceGetStatusRequest, SealStatus};
use clap::Args;
use crypto::SecretBytes;
use proto::rpc::RpcChannel as _;
use tonic::transport::Channel;
use transport::tls;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::input::passphrase;

/// Interval between checks of a node that is starting.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The options of a command that the holder of a seal runs on a node's host, instead of an admin.
#[derive(Args, Debug)]
pub struct SealHolderArgs {
    /// Data directory of an unsealed node on this machine, which contains its admin.sock
    #[arg(long, value_name = "DIR", group = "node")]
    data_dir: Option<PathBuf>,
    /// Path of the admin socket, instead of --data-dir
    #[arg(long, value_name = "PATH", group = "node")]
    socket: Option<PathBuf>,
    /// File (mode 0600) whose first line is the node's seal passphrase; prompts if omitted
    #[arg(long, value_name = "FILE", requires = "node")]
    seal_passphrase_file: Option<PathBuf>,
    /// File (mode 0600) whose first line is one share of the node's seal; repeat for each share; prompts if omitted
    #[arg(long, value_name = "FILE", requires = "node", conflicts_with = "seal_passphrase_file")]
    share_file: Vec<PathBuf>,
}

impl SealHolderArgs {
    /// Returns whether the options name a node.
    #[must_use]
    pub const fn is_given(&self) -> bool {
        self.data_dir.is_some() || self.socket.is_some()
    }

    /// Connects to the node's admin socket.
    pub async fn connect(&self) -> Result<Channel, Failure> {
        let socket = self.socket.clone().or_else(|| self.data_dir.as_ref().map(|dir| dir.join("admin.sock")));
        admin_channel(&socket.unwrap_or_default()).await
    }

    /// Reads the passphrase or shares that the node's seal requires. Both are empty for a seal that needs no secret.
    pub async fn read_secrets(&self, node: &Channel) -> Result<(SecretBytes, Vec<SecretBytes>), Failure> {
        let status = seal_status(node).await?;
        if status.sealed {
            return Err(Failure::new(Exit::Unavailable, "this node is sealed").hint("chancery seal unseal"));
        }
        let read_secret = |file: Option<&Path>, prompt: &str, file_option: &str| {
            passphrase::read_existing(file, prompt, file_option).map_err(|reason| Failure::new(Exit::Denied, reason))
        };
        let empty = || SecretBytes::from_vec(Vec::new());
        if !self.share_file.is_empty() {
            let shares = self.share_file.iter().map(|file| read_secret(Some(file), "", "--share-file"));
            return Ok((empty(), shares.collect::<Result<_, _>>()?));
        }
        let has_seal = |kind: &str| status.slots.iter().any(|slot| slot.seal_type == kind);
        let file = self.seal_passphrase_file.as_deref();
        if file.is_none() && (has_seal("file") || has_seal("pkcs11") || has_seal("awskms")) {
            return Ok((empty(), Vec::new()));
        }
        if file.is_some() || has_seal("passphrase") {
            return Ok((read_secret(file, "seal passphrase: ", "--seal-passphrase-file")?, Vec::new()));
        }
        let needed = status.slots.iter().map(|slot| slot.threshold).find(|needed| *needed > 0).unwrap_or(0);
        let shares =
            (1..=needed).map(|number| read_secret(None, &format!("share {number} of {needed}: "), "--share-file"));
        Ok((empty(), shares.collect::<Result<_, _>>()?))
    }
}

/// Asks a node for its seal status on its admin socket.
pub async fn seal_status(node: &Channel) -> Result<SealStatus, Failure> {
    let response = node.unary(SealServiceGetStatusRequest {}).await;
    Ok(response.map_err(|status| Error::from_status(&status))?.into_inner())
}

/// Connects to a node's admin socket, which only the node's user can open.
pub async fn admin_channel(socket: &Path) -> Result<Channel, Failure> {
    tls::unix_channel(socket).await.map_err(|error| {
        Failure::new(Exit::Unavailable, format!("cannot connect to the admin socket `{}`: {error}", socket.display()))
            .hint("check `--data-dir`, that `chancery server` is running, and that you are the user it runs as")
    })
}
