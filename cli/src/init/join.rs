//! `chancery init --join`: passes a join token to a running node that was started with `--wait-for-token`.

use std::io::Read as _;
use std::path::Path;
use std::time::Duration;

use cli_common::admin_socket::{POLL_INTERVAL, seal_status};
use cli_common::output::fields::NodeName;
use cli_common::{Context, Exit, Failure};
use serde_json::json;
use tokio::time::{Instant, sleep};
use zeroize::Zeroizing;

use super::{wait_for_admin_socket, wait_until_ready};
use crate::shared::join_token::send_token;

/// More than the size of any join token.
const TOKEN_BYTES_MAX: usize = 16 * 1_024;
/// Time that an admitted node has to get the root key.
const UNSEAL_TIMEOUT: Duration = Duration::from_secs(60);

/// Joins the node of `admin_socket`, and waits until it is ready unless it needs a passphrase.
pub(super) async fn run(token_file: &Path, admin_socket: &Path, context: &Context) -> Result<(), Failure> {
    let token = read_token(token_file)?;
    let channel = wait_for_admin_socket(admin_socket).await?;
    if seal_status(&channel).await?.initialized {
        return Err(Failure::new(Exit::Conflict, "this node already belongs to a cluster; the token was not used"));
    }
    send_token(&admin_socket.with_file_name(server::JOIN_SOCKET), &token).await?;
    let deadline = Instant::now() + UNSEAL_TIMEOUT;
    let status = loop {
        let status = seal_status(&channel).await?;
        if !status.sealed || (status.seal_type == "passphrase" && !status.unsealing) {
            break status;
        }
        if Instant::now() > deadline {
            return Err(Failure::new(Exit::Unavailable, "the node was admitted, but is still sealed")
                .hint("read its log, and check that it can reach the peer ports of the other nodes"));
        }
        sleep(POLL_INTERVAL).await;
    };
    let node = NodeName(status.node);
    let socket = admin_socket.display();
    let next = format!("; set its seal passphrase with `chancery seal unseal --socket {socket}`");
    let text = format!("joined the cluster as {node}{}", if status.sealed { next.as_str() } else { "" });
    context.print_as(&json!({ "node": node, "sealed": status.sealed }), &text)?;
    if !status.sealed {
        wait_until_ready(&channel, context).await;
    }
    Ok(())
}

fn read_token(file: &Path) -> Result<Zeroizing<Vec<u8>>, Failure> {
    if file != Path::new("-") {
        return Ok(Zeroizing::new(transport::private_file::read_secret(file)?));
    }
    let mut token = Zeroizing::new(Vec::with_capacity(TOKEN_BYTES_MAX));
    match std::io::stdin().take(TOKEN_BYTES_MAX as u64).read_to_end(&mut token) {
        Ok(0) => Err(Failure::new(Exit::Usage, "there is no join token on stdin")),
        Ok(_) => Ok(token),
        Err(error) => Err(Failure::new(Exit::Failed, format!("cannot read stdin: {error}"))),
    }
}
