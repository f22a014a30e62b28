//! `dev-workload traffic`: a workload that keeps using its keys, calling its peer and authorizing its peer's calls.
//!
//! The user may disable its keys, change its policies or seal the cluster. It then keeps trying at the same pace.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use chancery_client::proto::kms::v1::{DecryptRequest, EncryptRequest};
use chancery_client::workload::X509Svid;
use chancery_client::{Address, Client, mtls};
use clap::Args;
use cli_common::output::note;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout};
use types::SpiffeId;

use super::{ask_agent, connect, fetch};
use crate::dev_cluster::PARENT;
use crate::step_error::StepError;

/// Pause before each round. A round has two key operations and at most one call to the peer.
const PAUSE: Duration = Duration::from_secs(2);
/// After [`BUSY_PERIOD`], the pause is this long, so that a forgotten cluster gains few audit records.
const IDLE_PAUSE: Duration = Duration::from_secs(30);
const BUSY_PERIOD: Duration = Duration::from_secs(3_600);
/// Time limit for the key operations of a round, or for one connection.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an SVID is used before the agent is asked for the current one.
const SVID_REFRESH_INTERVAL: Duration = Duration::from_secs(20);
/// Number of errors that each of the two loops logs. Later errors are dropped, so that the log stays small.
const LOGGED_ERRORS_MAX: u32 = 20;

/// Arguments of `dev-workload traffic`.
#[derive(Args, Debug)]
pub(super) struct TrafficArgs {
    listen: SocketAddr,
    #[arg(value_parser = SpiffeId::parse)]
    peer: SpiffeId,
    peer_address: SocketAddr,
    /// Call the peer once in this many rounds
    call_every: u64,
    /// API addresses of the nodes, separated by commas
    nodes: String,
    cluster_key_hash: String,
    keys: Vec<String>,
}

/// Runs until the future is dropped, unless the arguments are invalid or the address is in use.
pub(super) async fn run(socket: &Path, id: Option<&SpiffeId>, args: &TrafficArgs) -> Result<(), StepError> {
    let nodes = Address::parse_list(&args.nodes)?;
    let listener = TcpListener::bind(args.listen).await?;
    let svids = || SvidCache { socket, id, cached: None };
    tokio::join!(serve(listener, svids(), &args.peer), send(args, nodes, svids()));
    Ok(())
}

/// The workload's recent SVID.
struct SvidCache<'a> {
    socket: &'a Path,
    id: Option<&'a SpiffeId>,
    cached: Option<(Instant, X509Svid)>,
}

impl SvidCache<'_> {
    async fn get(&mut self) -> Result<&X509Svid, StepError> {
        let current = match self.cached.take() {
            Some((fetched, svid)) if fetched.elapsed() < SVID_REFRESH_INTERVAL => (fetched, svid),
            _ => (Instant::now(), fetch(self.socket, self.id).await?),
        };
        Ok(&self.cached.insert(current).1)
    }
}

/// Runs calls with a time limit, and logs the first errors.
#[derive(Default)]
struct Attempts {
    logged: u32,
}

impl Attempts {
    async fn run(&mut self, call: impl Future<Output = Result<(), StepError>>) {
        let result = timeout(CALL_TIMEOUT, call).await.unwrap_or_else(|_| Err(StepError::new("a call timed out")));
        if let Err(error) = result
            && self.logged < LOGGED_ERRORS_MAX
        {
            self.logged += 1;
            note(&error.to_string());
        }
    }
}

async fn serve(listener: TcpListener, mut svids: SvidCache<'_>, peer: &SpiffeId) {
    let mut attempts = Attempts::default();
    loop {
        match listener.accept().await {
            Ok((tcp, _)) => attempts.run(authorize(tcp, &mut svids, peer)).await,
            Err(_) => sleep(PAUSE).await,
        }
    }
}

/// Asks the agent about a connection, and then closes it. The agent reports its decision to the cluster.
async fn authorize(tcp: TcpStream, svids: &mut SvidCache<'_>, peer: &SpiffeId) -> Result<(), StepError> {
    let connection = mtls::accept(svids.get().await?, peer, tcp).await?;
    let leaf = connection.stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    ask_agent(svids.socket, leaf.ok_or_else(|| StepError::new("the peer sent no certificate"))?).await?;
    Ok(())
}

async fn send(args: &TrafficArgs, nodes: Vec<Address>, mut svids: SvidCache<'_>) {
    let started = Instant::now();
    let mut attempts = Attempts::default();
    let mut client = None;
    for (round, key) in (0_u64..).zip(args.keys.iter().cycle()) {
        sleep(if started.elapsed() < BUSY_PERIOD { PAUSE } else { IDLE_PAUSE }).await;
        let use_key = async {
            let connected = match client.take() {
                Some(connected) => connected,
                None => connect(svids.socket, svids.id, nodes.clone(), &args.cluster_key_hash).await?,
            };
            encrypt_and_decrypt(client.insert(connected), key).await
        };
        attempts.run(use_key).await;
        if round.is_multiple_of(args.call_every) {
            attempts.run(call_peer(args, &mut svids)).await;
        }
    }
}

/// Uses the same encryption context every time, because many different ones would look like exfiltration.
async fn encrypt_and_decrypt(client: &Client, key: &str) -> Result<(), StepError> {
    let request = EncryptRequest { name: key.to_owned(), plaintext: b"sample".to_vec(), ..Default::default() };
    let ciphertext = client.crypto().encrypt(request).await?.ciphertext;
    let request = DecryptRequest { parent: PARENT.to_owned(), ciphertext, ..Default::default() };
    client.crypto().decrypt(request).await?;
    Ok(())
}

async fn call_peer(args: &TrafficArgs, svids: &mut SvidCache<'_>) -> Result<(), StepError> {
    let svid = svids.get().await?;
    let mut connection = mtls::connect(svid, &args.peer, TcpStream::connect(args.peer_address).await?).await?;
    // The peer sends nothing, and closes the connection once the agent has decided.
    let _closed = connection.stream.read_u8().await;
    Ok(())
}
