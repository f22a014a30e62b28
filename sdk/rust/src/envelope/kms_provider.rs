//! The key provider that calls a Chancery cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use crypto::{Secret, SecretBytes};
use kms::envelope::DATA_KEY_BYTES;
use proto::kms::v1::{DecryptRequest, EncryptRequest, GenerateDataKeyRequest};
use types::Refusal;

use super::{AssociatedData, DataKey, DecryptOutput, EnvelopeError, KeyProvider, UsageMeter, check_not_vault};
use crate::recipient::RecipientKey;
use crate::{Client, Error};

/// A [`KeyProvider`] that calls the cluster for every operation.
#[derive(Clone, Debug)]
pub struct KmsKeyProvider {
    client: Client,
    /// `namespaces/{ns}/keys/{key}` or an alias. Not needed for decryption.
    key: String,
    recipient_key: Option<Arc<RecipientKey>>,
}

impl KmsKeyProvider {
    /// Creates a provider that encrypts with `key` and can also decrypt. `key` is `namespaces/{ns}/keys/{key}` or
    /// `namespaces/{ns}/aliases/{alias}`.
    #[must_use]
    pub fn new(client: Client, key: String) -> Self {
        Self { client, key, recipient_key: None }
    }

    /// Creates a provider that can only decrypt. It needs no key name, because each ciphertext identifies its key.
    #[must_use]
    pub fn decrypt_only(client: Client) -> Self {
        Self::new(client, String::new())
    }

    /// Asks nodes to encrypt each returned data key and plaintext to `key`, so that a proxy cannot read it.
    ///
    /// Requests are not protected. Encryption sends data of up to 64 KiB to the node, unless the provider is wrapped in
    /// a [`CachingKeyProvider`](super::CachingKeyProvider).
    #[must_use]
    pub fn with_recipient_key(self, key: RecipientKey) -> Self {
        Self { recipient_key: Some(Arc::new(key)), ..self }
    }

    fn recipient_public_key(&self) -> Vec<u8> {
        self.recipient_key.as_ref().map(|key| key.public_key().to_der()).unwrap_or_default()
    }

    /// Returns the plaintext of a response, given its fields `plaintext` and `ciphertext_for_recipient`.
    fn plaintext(&self, plaintext: Vec<u8>, encrypted: &[u8]) -> Result<SecretBytes, Refusal> {
        match &self.recipient_key {
            Some(key) => key.decrypt(encrypted),
            None => Ok(SecretBytes::from_vec(plaintext)),
        }
    }
}

impl KeyProvider for KmsKeyProvider {
    async fn encrypt(
        &self,
        plaintext: &[u8],
        associated_data: &AssociatedData,
    ) -> Result<(Vec<u8>, u32), EnvelopeError> {
        check_namespace(&self.key, associated_data)?;
        let request = EncryptRequest {
            name: self.key.clone(),
            plaintext: plaintext.to_vec(),
            context: context_map(associated_data),
            additional_authenticated_data: associated_data.aad.clone(),
            ..Default::default()
        };
        let response = self.client.crypto().encrypt(request).await?;
        check_not_vault(&response.ciphertext)?;
        Ok((response.ciphertext, response.version))
    }

    async fn generate_data_key(&self, associated_data: &AssociatedData) -> Result<DataKey, EnvelopeError> {
        check_namespace(&self.key, associated_data)?;
        let request = GenerateDataKeyRequest {
            name: self.key.clone(),
            context: context_map(associated_data),
            additional_authenticated_data: associated_data.aad.clone(),
            length_bytes: u32::try_from(DATA_KEY_BYTES).unwrap_or_default(),
            recipient_public_key: self.recipient_public_key(),
            ..Default::default()
        };
        let response = self.client.crypto().generate_data_key(request).await?;
        let plaintext = self.plaintext(response.plaintext, &response.ciphertext_for_recipient)?;
        check_not_vault(&response.ciphertext)?;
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
            recipient_public_key: self.recipient_public_key(),
            ..Default::default()
        };
        let response = self.client.crypto().decrypt(request).await?;
        let plaintext = self.plaintext(response.plaintext, &response.ciphertext_for_recipient)?;
        Ok(DecryptOutput { plaintext, key: response.key, version: response.version })
    }
}

/// Checks that the key is in the same namespace as `associated_data`. The node binds the data key to the key's
/// namespace, so a mismatch would produce a file that can never be decrypted.
fn check_namespace(key: &str, associated_data: &AssociatedData) -> Result<(), Refusal> {
    let namespace = key.strip_prefix("namespaces/").and_then(|rest| rest.split('/').next());
    match namespace {
        Some(key_namespace) if key_namespace != associated_data.namespace.as_str() => {
            let message = format!(
                "key `{key}` is not in namespace `{}`: use namespace `{key_namespace}` in the associated data",
                associated_data.namespace
            );
            Err(Refusal::invalid(message))
        }
        _ => Ok(()), // The server reports malformed names.
    }
}

pub(super) fn context_map(associated_data: &AssociatedData) -> BTreeMap<String, String> {
    associated_data.context.iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use types::Reason;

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
