//! Protects this process, and runs child programs.

pub mod child;
pub mod private_memory;

use tokio::io::AsyncReadExt as _;

/// Resolves when standard input is closed.
pub async fn stdin_closed() {
    let mut stdin = tokio::io::stdin();
    let mut ignored = [0; 64];
    while stdin.read(&mut ignored).await.is_ok_and(|count| count > 0) {}
}
