//! A workload uses a key, and has no secret of its own on any disk: the agent of its host vouches for it.
//!
//! ```text
//! chancery entry create /ns/default/billing --parent agents/dev --selector unix:uid:$(id -u)
//! chancery operator grant spiffe://dev.chancery/ns/default/billing key-user --namespace default
//! export CLUSTER_KEY=$(jq -r .cluster_key_hash "$CHANCERY_IDENTITY/identity.json")
//! SPIFFE_ENDPOINT_SOCKET=unix:///run/chancery/agent.sock CHANCERY_ADDR=… \
//!     cargo run -p chancery-client --example workload -- namespaces/default/keys/orders
//! ```
#![allow(clippy::print_stdout, reason = "an example shows what it did")]

use chancery_client::envelope::{Bound, ServiceKeys, open_value, seal_value};
use chancery_client::tls::Identity;
use chancery_client::workload::socket_path;
use chancery_client::{Address, Client, Config, SpkiHash};

type Fault = Box<dyn std::error::Error + Send + Sync>;

#[tokio::main]
async fn main() -> Result<(), Fault> {
    let [agent, nodes, cluster_key] = ["SPIFFE_ENDPOINT_SOCKET", "CHANCERY_ADDR", "CLUSTER_KEY"]
        .map(|name| std::env::var(name).map_err(|_| format!("set {name}, as the head of this example shows")));
    let client = connect(&agent?, &nodes?, &cluster_key?).await?;
    run(client, &std::env::args().nth(1).ok_or("name a key: namespaces/default/keys/orders")?).await
}

/// None of the three is secret. The client may be kept for as long as the program runs: it follows the renewals of its SVID.
pub async fn connect(agent: &str, nodes: &str, cluster_key: &str) -> Result<Client, Fault> {
    let identity = Identity::of_workload(&socket_path(agent)?, None).await?;
    let cluster_key =
        SpkiHash::from_hex(cluster_key).ok_or("take `cluster_key_hash` from an operator's identity.json")?;
    Ok(Client::connect(Config::new(Address::parse_list(nodes)?, identity, cluster_key)).await?)
}

/// The audit log names the workload by its SPIFFE ID.
pub async fn run(client: Client, key: &str) -> Result<(), Fault> {
    let namespace = key.split('/').nth(1).ok_or("name the key in full: namespaces/default/keys/orders")?;
    let (keys, bound) = (ServiceKeys::of_key(client, key.to_owned()), Bound::new(namespace, [("table", "invoices")])?);
    let ciphertext = seal_value(&keys, &bound, b"42.00 EUR").await?;
    println!("{}", String::from_utf8_lossy(open_value(&keys, &bound, &ciphertext).await?.expose()));
    Ok(())
}
