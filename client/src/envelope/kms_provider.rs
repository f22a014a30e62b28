//! The key provider that calls a Chancery cluster.

use std::collections::BTreeMap;

use crypto::{Secret, SecretBytes};
use kms::envelope::DATA_KEY_BYTES;
use proto::kms::v1::{DecryptRequest, EncryptRequest, GenerateDataKeyRequest};
use types::{Reason, Refusal};

use super::{AssociatedData, DataKey, DecryptOutput, EnvelopeError, KeyProvider, UsageMeter};
use crate::{Client, Error};

/// A [`KeyProvider`] that calls the cluster for every operation.
#[derive(Clone, Debug)]
pub struct KmsKeyProvider {
    client: Client,
    /// `namespaces/{ns}/keys/{key}` or an alias. Not needed for decryption.
    key: String,
}

impl KmsKeyProvider {
    /// Creates a provider that encrypts with `key` and can also decrypt. `key` is `namespaces/{ns}/keys/{key}` or
    /// `namespaces/{ns}/aliases/{alias}`.
    #[must_use]
    pub fn new(client: Client, key: String) -> Self {
        Self { client, key }
    }

    /// Creates a provider that can only decrypt. It needs no key name, because each ciphertext identifies its key.
    #[must_use]
    pub fn decrypt_only(client: Client) -> Self {
        Self { client, key: String::new() }
    }

    /// Returns the key name after checking that the key is in the same namespace as `associated_data`. The node binds
    /// the data key to the key's namespace, so a mismatch would produce a file that can never be decrypted.
    fn checked_key_name(&self, associated_data: &AssociatedData) -> Result<String, Refusal> {
        check_namespace(&self.key, associated_data)?;
        Ok(self.key.clone())
    }
}

impl KeyProvider for KmsKeyProvider {
    async fn encrypt(
        &self,
        plaintext: &[u8],
        associated_data: &AssociatedData,
    ) -> Result<(Vec<u8>, u32), EnvelopeError> {
        let request = EncryptRequest {
            name: self.checked_key_name(associated_data)?,
            plaintext: plaintext.to_vec(),
            context: context_map(associated_data),
            additional_authenticated_data: associated_data.aad.clone(),
            ..Default::default()
        };
        let response = self.client.crypto().encrypt(request).await?;
        Ok((response.ciphertext, response.version))
    }

    async fn generate_data_key(&self, associated_data: &AssociatedData) -> Result<DataKey, EnvelopeError> {
        let request = GenerateDataKeyRequest {
            name: self.checked_key_name(associated_data)?,
            context: context_map(associated_data),
            additional_authenticated_data: associated_data.aad.clone(),
            length_bytes: u32::try_from(DATA_KEY_BYTES).unwrap_or_default(),
            without_plaintext: false,
            ..Default::default()
        };
        let response = self.client.crypto().generate_data_key(request).await?;
        let plaintext = SecretBytes::from_vec(response.plaintext);
        let plaintext = Secret::from_slice(plaintext.expose())
            .ok_or_else(|| Error::Setup("the service returned a data key of the wrong length".to_owned()))?;
        Ok(DataKey { plaintext, wrapped: response.ciphertext, version: response.version, meter: UsageMeter::default() })
    }

    async fn decrypt(
        &self,
        ciphertext: &[u8],
        associated_data: &AssociatedData,
    ) -> Result<DecryptOutput, EnvelopeError> {
        let request = DecryptRequest {
            parent: format!("namespaces/{}", associated_data.namespace),
            ciphertext: ciphertext.to_vec(),
            context: context_map(associated_data),
            additional_authenticated_data: associated_data.aad.clone(),
            ..Default::default()
        };
        let response = self.client.crypto().decrypt(request).await?;
        let plaintext = SecretBytes::from_vec(response.plaintext);
        Ok(DecryptOutput { plaintext, key: response.key, version: response.version })
    }
}

fn check_namespace(key: &str, associated_data: &AssociatedData) -> Result<(), Refusal> {
    let namespace = key.strip_prefix("namespaces/").and_then(|rest| rest.split('/').next());
    match namespace {
        Some(key_namespace) if key_namespace != associated_data.namespace.as_str() => {
            let message = format!(
                "key `{key}` is not in namespace `{}`: use namespace `{key_namespace}` in the associated data",
                associated_data.namespace
            );
            Err(Refusal::new(Reason::InvalidArgument, message))
        }
        _ => Ok(()), // The server reports malformed names.
    }
}

fn context_map(associated_data: &AssociatedData) -> BTreeMap<String, String> {
    associated_data.context.iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_from_another_namespace_is_rejected() {
        let associated_data = AssociatedData::new("pay", [("tenant", "acme")]).expect("valid context");
        for matching in ["namespaces/pay/keys/a", "namespaces/pay/aliases/a"] {
            assert_eq!(check_namespace(matching, &associated_data), Ok(()));
        }
        for mismatched in ["namespaces/default/keys/a", "namespaces/pays/aliases/a"] {
            let refusal = check_namespace(mismatched, &associated_data).expect_err(mismatched);
            assert_eq!(refusal.reason, Reason::InvalidArgument);
        }
    }
}
