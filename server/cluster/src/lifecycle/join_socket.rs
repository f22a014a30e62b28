//! Lets a running node that belongs to no cluster receive its join token (`chancery server --wait-for-token`).
//!
//! A client writes the token to a socket in the data directory and closes its side. The node redeems the token, and
//! replies with [`JOIN_ACCEPTED`] or the reason for the refusal. As for the admin socket, file modes control access.

use std::sync::Arc;
use std::time::Duration;

use kernel::common::errors::internal;
use kernel::node::{Node, Phase};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use types::{Reason, Refusal};
use zeroize::Zeroizing;

use super::join;

/// The name of the socket. It exists only while the node waits.
pub const JOIN_SOCKET: &str = "join.sock";
/// The reply once the cluster has admitted the node.
pub const JOIN_ACCEPTED: &str = "admitted";

/// More than the size of any join token.
const TOKEN_BYTES_MAX: usize = 16 * 1_024;
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// How often to check whether the node was initialized or stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until a token admits the node, and returns true. Returns false if the node is initialized or stopped instead.
///
/// # Errors
/// Fails if the socket cannot be used. A rejected token is not an error: the node waits for another.
pub(crate) async fn wait(node: &Arc<Node>) -> Result<bool, Refusal> {
    let path = node.data_dir.join(JOIN_SOCKET);
    let failed = |error: std::io::Error| internal(format!("cannot listen on `{}`: {error}", path.display()));
    // This process holds the data directory lock, so any existing socket is stale.
    let _ = std::fs::remove_file(&path);
    let listener = UnixListener::bind(&path).map_err(failed)?;
    tracing::info!("this node does not belong to a cluster yet: run `chancery init`, or `chancery kubernetes init`");
    let mut is_admitted = false;
    while matches!(node.phase(), Phase::Empty) && !node.stop.is_cancelled() {
        let Ok(accepted) = tokio::time::timeout(POLL_INTERVAL, listener.accept()).await else { continue };
        let (mut stream, _) = accepted.map_err(failed)?;
        let reply = match redeem(node, &mut stream).await {
            Ok(()) => {
                is_admitted = true;
                JOIN_ACCEPTED.to_owned()
            }
            Err(refusal) => {
                tracing::warn!(%refusal, "cannot join with this token; waiting for another");
                refusal.message
            }
        };
        // The client may have gone, which changes nothing.
        let _ = stream.write_all(reply.as_bytes()).await;
    }
    let _ = std::fs::remove_file(&path);
    Ok(is_admitted)
}

async fn redeem(node: &Arc<Node>, stream: &mut UnixStream) -> Result<(), Refusal> {
    let mut token = Zeroizing::new(String::with_capacity(TOKEN_BYTES_MAX));
    let mut limited = stream.take(TOKEN_BYTES_MAX as u64);
    if !matches!(tokio::time::timeout(READ_TIMEOUT, limited.read_to_string(&mut token)).await, Ok(Ok(_))) {
        return Err(Refusal::new(Reason::TokenRejected, "cannot read the join token"));
    }
    join::redeem(node, &token).await?;
    match node.phase() {
        Phase::Admitted(_) => Ok(()),
        _ => Err(Refusal::new(Reason::AlreadyInitialized, "this node already belongs to a cluster")),
    }
}
