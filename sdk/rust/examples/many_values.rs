//! Encrypts and decrypts 10,000 rows using data key caching, with one request for each direction.
//!
//! ```text
//! CHANCERY_CREDENTIALS=~/app cargo run -p chancery-client --example many_values -- namespaces/default/keys/orders
//! ```
#![allow(clippy::print_stdout, reason = "examples print their results")]

use std::time::{Duration, Instant};

use chancery_client::envelope::{
    AssociatedData, CacheLimits, CachingKeyProvider, KmsKeyProvider, decrypt_value, encrypt_value,
};
use chancery_client::{Client, Config};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let dir = std::env::var("CHANCERY_CREDENTIALS")?;
    let config = Config::from_credentials_dir(&dir, &|| Err("this example cannot prompt for a passphrase".to_owned()))?;
    let client = Client::connect(config).await?;
    run(client, &std::env::args().nth(1).ok_or("missing key name, for example namespaces/default/keys/orders")?).await
}

/// Runs the example. `key` is `namespaces/default/keys/…` or `namespaces/default/aliases/…`.
pub async fn run(client: Client, key: &str) -> Result<(), BoxError> {
    // Create the provider once and clone it. Cached data keys keep working for up to `max_age` after the key is
    // disabled, so choose a delay that you can accept.
    let limits = CacheLimits { max_age: Duration::from_secs(60), ..CacheLimits::default() };
    let keys = CachingKeyProvider::new(KmsKeyProvider::new(client, key.to_owned()), limits)?;
    // Use a context that all rows share. Including the row number would need one data key per row.
    let associated_data = AssociatedData::new("default", [("table", "customers")])?;

    let started = Instant::now();
    let mut rows = Vec::new();
    for row in 0..10_000 {
        rows.push(encrypt_value(&keys, &associated_data, format!("row {row}").as_bytes()).await?);
    }
    for (row, ciphertext) in rows.iter().enumerate() {
        if decrypt_value(&keys, &associated_data, ciphertext).await?.expose() != format!("row {row}").as_bytes() {
            return Err(format!("row {row} decrypted to a different value").into());
        }
    }
    println!("encrypted and decrypted {} rows in {:?}: {keys:?}", rows.len(), started.elapsed());
    Ok(())
}
