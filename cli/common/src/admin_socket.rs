//! Calls a node on this host through the admin socket in its data directory.

use std::path::Path;
use std::time::Duration;

use chancery_client::Error;
use chancery_client::proto::cluster::v1::{SealServiceGetStatusRequest, SealStatus};
use proto::rpc::RpcChannel as _;
use tonic::transport::Channel;
use transport::tls;

use crate::exit::Exit;
use crate::failure::Failure;

/// Interval between checks of a node that is starting.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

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
