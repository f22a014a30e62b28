//! Encrypts a value and decrypts it again.
//!
//! ```text
//! chancery key create orders
//! CHANCERY_CREDENTIALS=~/app cargo run -p chancery-client --example values -- namespaces/default/keys/orders
//! ```
#![allow(clippy::print_stdout, reason = "examples print their results")]

use chancery_client::envelope::{AssociatedData, KmsKeyProvider, decrypt_value, encrypt_value};
use chancery_client::{Client, Config, Reason};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let dir = std::env::var("CHANCERY_CREDENTIALS")?;
    // Services start unattended, so their key is stored unencrypted in a private directory. An interactive program
    // would prompt for the passphrase here.
    let config = Config::from_credentials_dir(&dir, &|| Err("this example cannot prompt for a passphrase".to_owned()))?;
    let client = Client::connect(config).await?;
    run(client, &std::env::args().nth(1).ok_or("missing key name, for example namespaces/default/keys/orders")?).await
}

/// Runs the example. `key` is `namespaces/default/keys/…` or `namespaces/default/aliases/…`.
pub async fn run(client: Client, key: &str) -> Result<(), BoxError> {
    let keys = KmsKeyProvider::new(client, key.to_owned());
    // The encryption context is not secret and is not stored in the ciphertext, but decryption requires it. A row
    // copied to another tenant therefore fails to decrypt.
    let acme = AssociatedData::new("default", [("table", "customers"), ("tenant", "acme")])?;
    let ciphertext = encrypt_value(&keys, &acme, b"4111 1111 1111 1111").await?;

    let plaintext = decrypt_value(&keys, &acme, &ciphertext).await?;
    println!("{} bytes of ciphertext decrypt to {:?}", ciphertext.len(), String::from_utf8_lossy(plaintext.expose()));

    let other = AssociatedData::new("default", [("table", "customers"), ("tenant", "umbrella")])?;
    match decrypt_value(&keys, &other, &ciphertext).await {
        Err(error) if error.reason() == Some(Reason::InvalidCiphertext) => {
            println!("decryption for another tenant failed as expected: {error}")
        }
        Err(error) => return Err(error.into()),
        Ok(_) => return Err("decryption for another tenant should have failed".into()),
    }
    Ok(())
}
