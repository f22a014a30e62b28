//! Gets an X.509-SVID from the local agent, then uses it to serve and to make a mutual TLS connection to itself.
//!
//! ```text
//! chancery entry create /ns/default/billing --parent agents/dev --selector unix:uid:$(id -u)
//! SPIFFE_ENDPOINT_SOCKET=unix:///run/chancery/agent.sock cargo run -p chancery-client --example mutual_tls
//! ```
#![allow(clippy::print_stdout, clippy::print_stderr, reason = "examples print their results")]

use std::path::Path;
use std::sync::Arc;

use chancery_client::SpiffeId;
use chancery_client::mtls;
use chancery_client::workload::{X509Svid, X509SvidStream, socket_path, watch_x509};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    run(&socket_path(&std::env::var("SPIFFE_ENDPOINT_SOCKET")?)?).await
}

/// Runs the example. Only the agent's socket is needed, because the agent identifies this process through the kernel.
pub async fn run(agent: &Path) -> Result<(), BoxError> {
    let mut svid_stream = watch_x509(agent).await?;
    let svid = next_default_svid(&mut svid_stream).await?;
    let own_id = SpiffeId::parse(&svid.spiffe_id)?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let server_task = tokio::spawn(serve(listener, svid_stream, Arc::clone(&svid), own_id.clone()));

    let mut connection = mtls::connect(&svid, &own_id, TcpStream::connect(address).await?).await?;
    let mut greeting = String::new();
    connection.stream.read_to_string(&mut greeting).await?;
    println!("{} says: {greeting}", connection.peer);
    server_task.abort();
    Ok(())
}

/// Greets each client that authenticates as `caller`. SVIDs expire after about an hour. The agent sends a new one
/// before then, and new connections use it.
async fn serve(
    listener: TcpListener,
    mut svid_stream: X509SvidStream,
    mut svid: Arc<X509Svid>,
    caller: SpiffeId,
) -> Result<(), BoxError> {
    loop {
        let tcp = tokio::select! {
            renewed = next_default_svid(&mut svid_stream) => {
                svid = renewed?;
                continue;
            }
            accepted = listener.accept() => accepted?.0,
        };
        let svid = Arc::clone(&svid);
        let caller = caller.clone();
        // Use one task per connection, so that a slow client does not block others.
        tokio::spawn(async move {
            if let Err(error) = greet(&svid, &caller, tcp).await {
                eprintln!("failed to greet a client: {error}");
            }
        });
    }
}

async fn greet(svid: &X509Svid, caller: &SpiffeId, tcp: TcpStream) -> Result<(), BoxError> {
    let mut connection = mtls::accept(svid, caller, tcp).await?;
    connection.stream.write_all(format!("hello, {}", connection.peer).as_bytes()).await?;
    connection.stream.shutdown().await?;
    Ok(())
}

/// Waits for the next update from the agent and returns the default SVID.
async fn next_default_svid(svid_stream: &mut X509SvidStream) -> Result<Arc<X509Svid>, BoxError> {
    let svids = svid_stream.next().await?.ok_or("the agent closed the stream")?;
    Ok(Arc::new(svids.into_iter().next().ok_or("the agent returned no SVID for this process")?))
}
