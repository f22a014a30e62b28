//! Generates traffic for the acceptance suites, against a cluster or an agent that is already running.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use chancery_client::{Address, Client, Config, SecretBytes, workload};
use crypto::entropy;
use proto::kms::v1::{DecryptRequest, EncryptRequest};
use proto::rpc::RpcChannel as _;
use tonic::transport::Channel;

use crate::BoxError;
use crate::cluster::pinned_channel;
use crate::load::{RoundRobin, run_all};

const CALLS_IN_FLIGHT: usize = 384;
const JWT_CALLS_IN_FLIGHT: usize = 4;
const AUDIENCES: usize = 8;
const AUDIENCE_BYTES: usize = 2_048;
/// The pause after a failed call, which keeps a client from using a whole core while it is refused.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(10);

/// Arguments of `bench traffic`.
#[derive(clap::Args)]
pub(crate) struct TrafficArguments {
    /// Credentials directory with an unencrypted key
    #[arg(long)]
    credentials: PathBuf,
    /// Comma-separated API addresses, which get equal shares of the calls
    #[arg(long)]
    addr: String,
    /// Full resource name of the key
    #[arg(long)]
    key: String,
    /// Number of calls, half of them Encrypt and half Decrypt
    #[arg(long)]
    calls: u64,
    /// Continue after a failed call
    #[arg(long)]
    keep_going: bool,
}

/// Encrypts and decrypts with a new context each time, without retries. Prints the successful calls as JSON.
pub(crate) async fn use_key(arguments: &TrafficArguments) -> Result<(), BoxError> {
    let no_passphrase = || -> Result<SecretBytes, String> { Err("the key must not be encrypted".to_owned()) };
    let mut config = Config::from_credentials_dir(&arguments.credentials, &no_passphrase)?;
    config.endpoints = Address::parse_list(&arguments.addr)?;
    let trust = Client::connect(config.clone()).await?.trust_document();
    let connect = |address: &Address| pinned_channel(&config.credentials, address.clone(), trust.pins());
    let channels = RoundRobin::from_items(config.endpoints.iter().map(connect).collect::<Result<Vec<Channel>, _>>()?);
    let (namespace, _) = arguments.key.split_once("/keys/").ok_or("--key must be namespaces/NAME/keys/NAME")?;

    let started = Instant::now();
    let encrypted = Cell::new(0_u64);
    let decrypted = Cell::new(0_u64);
    let round_trip = async || -> Result<(), BoxError> {
        let client = channels.next()?;
        let plaintext = vec![7_u8; 32];
        let context = BTreeMap::from([("order".to_owned(), random_text(16))]);
        let request = EncryptRequest {
            name: arguments.key.clone(),
            plaintext: plaintext.clone(),
            context: context.clone(),
            ..Default::default()
        };
        let ciphertext = client.unary(request).await?.into_inner().ciphertext;
        encrypted.set(encrypted.get() + 1);
        let request = DecryptRequest { parent: namespace.to_owned(), ciphertext, context, ..Default::default() };
        if client.unary(request).await?.into_inner().plaintext != plaintext {
            return Err("Decrypt returned a different plaintext".into());
        }
        decrypted.set(decrypted.get() + 1);
        Ok(())
    };
    let attempt = async || -> Result<(), BoxError> {
        match round_trip().await {
            Err(_) if arguments.keep_going => tokio::time::sleep(PAUSE_AFTER_ERROR).await,
            outcome => outcome?,
        }
        Ok(())
    };
    let outcome = run_all(CALLS_IN_FLIGHT, (0..arguments.calls / 2).map(|_| attempt())).await;
    let seconds = started.elapsed().as_secs_f64();
    println!(
        "{}",
        serde_json::json!({ "encrypted": encrypted.get(), "decrypted": decrypted.get(), "seconds": seconds })
    );
    outcome
}

/// Requests JWT-SVIDs with the largest audiences, all distinct, until the process is killed. Prints the totals as JSON
/// after every hundred calls.
pub(crate) async fn flood_agent(socket: &Path) -> Result<(), BoxError> {
    let issued = &Cell::new(0_u64);
    let refused = &Cell::new(0_u64);
    let fetch = move |call: u64| async move {
        let audiences: Vec<String> = (0..AUDIENCES).map(|_| random_text(AUDIENCE_BYTES)).collect();
        if workload::fetch_jwt(socket, &audiences, None).await.is_ok() {
            issued.set(issued.get() + 1);
        } else {
            refused.set(refused.get() + 1);
            tokio::time::sleep(PAUSE_AFTER_ERROR).await;
        }
        if call.is_multiple_of(100) {
            println!("{}", serde_json::json!({ "issued": issued.get(), "refused": refused.get() }));
        }
        Ok::<(), BoxError>(())
    };
    run_all(JWT_CALLS_IN_FLIGHT, (0..u64::MAX).map(fetch)).await
}

/// Returns `len` random lowercase letters.
fn random_text(len: usize) -> String {
    let mut bytes = vec![0_u8; len];
    entropy::fill(&mut bytes);
    bytes.into_iter().map(|byte| char::from(b'a' + byte % 26)).collect()
}
