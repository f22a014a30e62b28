//! Encrypts and decrypts with the plugin's key. Connects on first use, so the plugin can start while Chancery is down.

use std::collections::BTreeMap;

use chancery_client::envelope::{HEADER_BYTES, Header};
use chancery_client::{Address, Client, Config, Error};
use proto::kms::v1::{DecryptRequest, EncryptRequest};
use tokio::sync::Mutex;
use types::Time;

/// The data that a health check encrypts and decrypts.
const CHECK_PLAINTEXT: &[u8] = b"health check";

/// A key or alias in a Chancery cluster.
#[derive(Debug)]
pub(super) struct RemoteKey {
    config: Config,
    /// The resource name of the key or alias.
    name: String,
    client: Mutex<Option<Client>>,
}

/// The result of an encryption.
#[derive(Debug)]
pub(super) struct Encrypted {
    pub(super) ciphertext: Vec<u8>,
    /// Identifies the key and its version. It does not use the name, which can later mean another key.
    pub(super) key_id: String,
    pub(super) version: u32,
}

impl RemoteKey {
    pub(super) fn new(config: Config, name: String) -> Self {
        Self { config, name, client: Mutex::new(None) }
    }

    /// Encrypts with the primary version.
    pub(super) async fn encrypt(&self, plaintext: Vec<u8>) -> Result<Encrypted, Error> {
        let request = EncryptRequest { name: self.name.clone(), plaintext, context: context(), ..Default::default() };
        let crypto = self.client().await?.crypto();
        let ciphertext = crypto.encrypt(request).await?.ciphertext;
        let header = ciphertext.first_chunk::<HEADER_BYTES>().and_then(|bytes| Header::parse(bytes).ok());
        let message = "the ciphertext has an unknown format: use an aes-256-gcm key, or upgrade the plugin";
        let Header { key_id, version, .. } = header.ok_or_else(|| Error::Setup(message.to_owned()))?;
        Ok(Encrypted { ciphertext, key_id: format!("{}/{version}", key_id.to_hex()), version })
    }

    /// Decrypts with the key and version that the ciphertext names, which must be in the same namespace.
    pub(super) async fn decrypt(&self, ciphertext: Vec<u8>) -> Result<Vec<u8>, Error> {
        let parent = self.name.split('/').take(2).collect::<Vec<_>>().join("/");
        let request = DecryptRequest { parent, ciphertext, context: context(), ..Default::default() };
        let crypto = self.client().await?.crypto();
        Ok(crypto.decrypt(request).await?.plaintext)
    }

    /// Checks that the plugin may both encrypt and decrypt. The API server rarely decrypts until it restarts, so a
    /// missing permission would otherwise show only then.
    pub(super) async fn check(&self) -> Result<Encrypted, Error> {
        let encrypted = self.encrypt(CHECK_PLAINTEXT.to_vec()).await?;
        self.decrypt(encrypted.ciphertext.clone()).await?;
        Ok(encrypted)
    }

    /// Returns when the plugin's enrolled key expires, if that is within 30 days.
    pub(super) async fn credential_expiry(&self) -> Option<Time> {
        self.client.lock().await.as_ref().and_then(Client::credential_expiry)
    }

    /// Stops trusting removed nodes and starts using new ones, so that the plugin outlives the nodes that it started
    /// with. The configured addresses stay first.
    pub(super) async fn update_nodes(&self) -> Result<(), Error> {
        let client = self.client().await?;
        if client.is_trust_outdated() {
            client.refresh_trust().await?;
        }
        let mut config = self.config.clone();
        let trust = client.trust_document();
        for node in &trust.statement().nodes {
            if !config.endpoints.contains(&node.api_address) {
                config.endpoints.push(node.api_address.clone());
            }
        }
        let current: Vec<Address> = client.addresses().cloned().collect();
        if !has_same_addresses(&current, &config.endpoints) {
            let replacement = Box::pin(Client::connect(config)).await?;
            *self.client.lock().await = Some(replacement);
        }
        Ok(())
    }

    async fn client(&self) -> Result<Client, Error> {
        let mut slot = self.client.lock().await;
        if let Some(client) = slot.as_ref() {
            return Ok(client.clone());
        }
        let client = Box::pin(Client::connect(self.config.clone())).await?;
        Ok(slot.insert(client).clone())
    }
}

/// Compares two lists without regard to order, because a client moves the nodes of its own site to the front.
fn has_same_addresses(current: &[Address], wanted: &[Address]) -> bool {
    current.len() == wanted.len() && wanted.iter().all(|address| current.contains(address))
}

/// Returns the encryption context. It keeps callers of the socket from decrypting the data of other applications, and
/// must never change, because stored ciphertexts are bound to it.
fn context() -> BTreeMap<String, String> {
    [("purpose".to_owned(), "kubernetes-kms-v2".to_owned())].into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reordered_addresses_are_not_a_change() {
        let list = |hosts: &str| hosts.split(' ').map(|host| Address::parse(host).expect("parses")).collect::<Vec<_>>();
        let same = ["n2 n1", "n1", "n1 n3"].map(|wanted| has_same_addresses(&list("n1 n2"), &list(wanted)));
        assert_eq!(same, [true, false, false]);
    }
}
