//! Uses a key from a workload that authenticates with an SVID from the local agent, with no secret on disk.
//!
//! ```text
//! chancery entry create /ns/default/billing --parent agents/dev --selector unix:uid:$(id -u)
//! chancery role grant spiffe://dev.chancery/ns/default/billing key-user --namespace default
//! export CLUSTER_KEY=$(jq -r .cluster_key_hash "$CHANCERY_CREDENTIALS/identity.json")
//! SPIFFE_ENDPOINT_SOCKET=unix:///run/chancery/agent.sock CHANCERY_ADDR=… \
//!     cargo run -p chancery-client --example workload -- namespaces/default/keys/orders
//! ```
#![allow(clippy::print_stdout, reason = "examples print their results")]

use chancery_client::envelope::{AssociatedData, KmsKeyProvider, decrypt_value, encrypt_value};
use chancery_client::workload::socket_path;
use chancery_client::{Address, Client, Config, Credentials, SpkiHash};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let [agent, nodes, cluster_key] = ["SPIFFE_ENDPOINT_SOCKET", "CHANCERY_ADDR", "CLUSTER_KEY"].map(|name| {
        std::env::var(name).map_err(|_| format!("{name} is not set; see the comment at the top of this example"))
    });
    let client = connect(&agent?, &nodes?, &cluster_key?).await?;
    run(client, &std::env::args().nth(1).ok_or("missing key name, for example namespaces/default/keys/orders")?).await
}

/// Connects as this workload. None of the arguments is secret. The client picks up renewed SVIDs, so it can be kept for
/// the lifetime of the process.
pub async fn connect(agent: &str, nodes: &str, cluster_key: &str) -> Result<Client, BoxError> {
    let credentials = Credentials::from_workload_api(&socket_path(agent)?, None).await?;
    let cluster_key = SpkiHash::from_hex(cluster_key)
        .ok_or("invalid cluster key hash: copy `cluster_key_hash` from an operator's identity.json")?;
    Ok(Client::connect(Config::new(Address::parse_list(nodes)?, credentials, cluster_key)).await?)
}

/// Encrypts and decrypts a value. The audit log records the workload's SPIFFE ID as the caller.
pub async fn run(client: Client, key: &str) -> Result<(), BoxError> {
    let namespace =
        key.split('/').nth(1).ok_or("expected a full key name, for example namespaces/default/keys/orders")?;
    let keys = KmsKeyProvider::new(client, key.to_owned());
    let associated_data = AssociatedData::new(namespace, [("table", "invoices")])?;
    let ciphertext = encrypt_value(&keys, &associated_data, b"42.00 EUR").await?;
    println!("{}", String::from_utf8_lossy(decrypt_value(&keys, &associated_data, &ciphertext).await?.expose()));
    Ok(())
}
