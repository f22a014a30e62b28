//! Encrypts and decrypts a file of any size in constant memory, with one request for each direction.
//!
//! ```text
//! CHANCERY_CREDENTIALS=~/app cargo run -p chancery-client --example files -- namespaces/default/keys/orders backup.tar
//! ```
#![allow(clippy::print_stdout, reason = "examples print their results")]

use std::path::{Path, PathBuf};

use chancery_client::envelope::{AssociatedData, KmsKeyProvider, decrypt_to_file, encrypt_to_file};
use chancery_client::{Client, Config};
use tokio::fs::File;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let dir = std::env::var("CHANCERY_CREDENTIALS")?;
    let config = Config::from_credentials_dir(&dir, &|| Err("this example cannot prompt for a passphrase".to_owned()))?;
    let client = Client::connect(config).await?;
    let key = std::env::args().nth(1);
    let file = std::env::args().nth(2);
    run(client, &key.ok_or("usage: files KEY FILE")?, Path::new(&file.ok_or("usage: files KEY FILE")?)).await
}

/// Encrypts `file` to `FILE.chy`, then decrypts that to `FILE.copy`. `chancery decrypt` can also read `FILE.chy`.
pub async fn run(client: Client, key: &str, file: &Path) -> Result<(), BoxError> {
    let keys = KmsKeyProvider::new(client, key.to_owned());
    let associated_data = AssociatedData::new("default", [("backup", "weekly")])?;
    let with_extension = |extension: &str| PathBuf::from(format!("{}.{extension}", file.display()));

    let encrypted =
        encrypt_to_file(&keys, &associated_data, File::open(file).await?, &with_extension("chy"), |_| {}).await?;
    println!("encrypted {} bytes with key version {}", encrypted.bytes, encrypted.version);

    // The output file appears only after the last byte is authenticated, so truncated input produces no file.
    let decrypted = decrypt_to_file(
        &keys,
        &associated_data,
        File::open(with_extension("chy")).await?,
        &with_extension("copy"),
        |_| {},
    )
    .await?;
    println!("decrypted {} bytes with key {}", decrypted.bytes, decrypted.key);
    Ok(())
}
