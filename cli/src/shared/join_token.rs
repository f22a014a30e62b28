//! Reads a join token from a file, and passes one to a waiting node.

use std::path::Path;

use cli_common::{Exit, Failure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use transport::join_token::JoinToken;
use transport::private_file;
use zeroize::Zeroizing;

/// Reads a join token from a file that only its owner can read.
pub(crate) fn read_join_token(path: &Path) -> Result<JoinToken, Failure> {
    let content = Zeroizing::new(private_file::read_secret(path)?);
    let text = std::str::from_utf8(&content)
        .map_err(|_| Failure::new(Exit::Invalid, format!("`{}` does not contain a join token", path.display())))?;
    JoinToken::parse(text).map_err(|error| {
        Failure::new(Exit::Invalid, error.to_string()).hint("chancery cluster token create --out FILE")
    })
}

/// Writes a join token to a node's join socket, and returns when the cluster has admitted the node.
pub(crate) async fn send_token(socket: &Path, token: &[u8]) -> Result<(), Failure> {
    let exchange = async {
        let mut stream = UnixStream::connect(socket).await?;
        stream.write_all(token).await?;
        stream.shutdown().await?;
        let mut reply = String::new();
        stream.read_to_string(&mut reply).await.map(|_| reply)
    };
    match exchange.await {
        Ok(reply) if reply == server::JOIN_ACCEPTED => Ok(()),
        Ok(reply) => Err(Failure::new(Exit::Failed, format!("the node was not admitted: {reply}"))),
        Err(error) => {
            let message = format!("the node is not waiting for a join token at `{}`: {error}", socket.display());
            Err(Failure::new(Exit::Unavailable, message).hint("start it with `chancery server --wait-for-token`"))
        }
    }
}
