//! Process setup for the long-running commands, `server` and `agent`.

pub(crate) mod huge_pages;
pub(crate) mod log_reload;
pub(crate) mod private_memory;

use tokio::io::AsyncReadExt as _;

/// Resolves when standard input is closed.
pub(crate) async fn stdin_closed() {
    let (mut stdin, mut ignored) = (tokio::io::stdin(), [0; 64]);
    while stdin.read(&mut ignored).await.is_ok_and(|count| count > 0) {}
}
