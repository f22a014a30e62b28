//! Encrypts and decrypts on behalf of the `sdk` acceptance suite, with one client for the life of the process.
//! tests/acceptance/harness/driver.py describes the protocol. The environment is that of the `workload` example.
#![allow(clippy::print_stdout, reason = "the replies go to standard output")]

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_client::envelope::{
    AssociatedData, KmsKeyProvider, decrypt, decrypt_value, encrypt, encrypt_value, rewrap_value,
};
use chancery_client::workload::socket_path;
use chancery_client::{Address, Client, Config, Credentials, SpkiHash};
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, BufReader};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct Request {
    op: String,
    key: String,
    context: BTreeMap<String, String>,
    aad: String,
    data: String,
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let variable = |name: &str| std::env::var(name).map_err(|_| format!("{name} is not set"));
    let credentials = Credentials::from_workload_api(&socket_path(&variable("SPIFFE_ENDPOINT_SOCKET")?)?, None).await?;
    let cluster_key = SpkiHash::from_hex(&variable("CLUSTER_KEY")?).ok_or("CLUSTER_KEY is not a cluster key hash")?;
    let nodes = Address::parse_list(&variable("CHANCERY_ADDR")?)?;
    let client = Client::connect(Config::new(nodes, credentials, cluster_key)).await?;
    let namespace = variable("CHANCERY_NAMESPACE").unwrap_or_else(|_| "default".to_owned());

    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    while let Some(line) = lines.next_line().await? {
        let reply = match execute(&client, &namespace, serde_json::from_str(&line)?).await {
            Ok(data) => json!({ "data": STANDARD.encode(data) }),
            Err(error) => json!({ "error": error.to_string() }),
        };
        println!("{reply}");
    }
    Ok(())
}

async fn execute(client: &Client, namespace: &str, request: Request) -> Result<Vec<u8>, BoxError> {
    let key = format!("namespaces/{namespace}/keys/{}", request.key);
    let keys = KmsKeyProvider::new(client.clone(), key.clone());
    let mut associated_data = AssociatedData::new(namespace, request.context)?;
    associated_data.aad = STANDARD.decode(&request.aad)?;
    let input = STANDARD.decode(&request.data)?;
    let mut output = Vec::new();
    match request.op.as_str() {
        "encrypt_value" => output = encrypt_value(&keys, &associated_data, &input).await?,
        "decrypt_value" => output = decrypt_value(&keys, &associated_data, &input).await?.expose().to_vec(),
        "rewrap" => {
            let to = (!request.key.is_empty()).then_some(key.as_str());
            output = input;
            rewrap_value(client, &associated_data, to, &mut output).await?;
        }
        "encrypt_stream" => {
            encrypt(&keys, &associated_data, input.as_slice(), &mut output, |_| {}).await?;
        }
        "decrypt_stream" => {
            decrypt(&keys, &associated_data, input.as_slice(), &mut output, |_| {}).await?;
        }
        other => return Err(format!("unknown operation `{other}`").into()),
    }
    Ok(output)
}
