//! CRC32C checksums on the data fields of messages.
//!
//! Clients and nodes add checksums to what they send and verify those they receive. TLS protects data in transit;
//! checksums detect corruption inside a process or a proxy.

use proto::kms::v1 as wire;
use types::{Reason, Refusal};

/// A message whose data fields have checksums.
pub trait Checksummed {
    /// Sets the checksum of each data field that has none. Existing checksums are kept, because one computed closer to
    /// the data's source detects more corruption.
    fn add_checksums(&mut self);

    /// Verifies the checksums that are present.
    ///
    /// # Errors
    /// Returns [`Reason::ChecksumMismatch`], naming the field that does not match.
    fn verify_checksums(&self) -> Result<(), Refusal>;
}

/// Gives uniform access to required and optional `bytes` fields.
trait BytesField {
    fn data(&self) -> Option<&[u8]>;
}

impl BytesField for Vec<u8> {
    fn data(&self) -> Option<&[u8]> {
        Some(self)
    }
}

impl BytesField for Option<Vec<u8>> {
    fn data(&self) -> Option<&[u8]> {
        self.as_deref()
    }
}

/// Implements [`Checksummed`] for each message from its `data: checksum` field pairs. With `unless field`, the data
/// gets no checksum while that other field is set.
macro_rules! checksummed {
    ($($message:ident { $($data:ident: $sum:ident $(unless $other:ident)?),* })*) => {$(
        impl Checksummed for wire::$message {
            fn add_checksums(&mut self) {
                $(
                    let data = self.$data.data()$(.filter(|_| self.$other.is_empty()))?;
                    self.$sum = self.$sum.or_else(|| data.map(crc32c::crc32c));
                )*
            }

            fn verify_checksums(&self) -> Result<(), Refusal> {
                $(compare(stringify!($data), self.$data.data(), self.$sum)?;)*
                Ok(())
            }
        }
    )*};
}

checksummed! {
    EncryptRequest {
        plaintext: plaintext_crc32c, additional_authenticated_data: additional_authenticated_data_crc32c
    }
    EncryptItem { plaintext: plaintext_crc32c, additional_authenticated_data: additional_authenticated_data_crc32c }
    EncryptResponse { ciphertext: ciphertext_crc32c }
    DecryptRequest {
        ciphertext: ciphertext_crc32c, additional_authenticated_data: additional_authenticated_data_crc32c
    }
    DecryptItem { ciphertext: ciphertext_crc32c, additional_authenticated_data: additional_authenticated_data_crc32c }
    DecryptResponse { plaintext: plaintext_crc32c unless ciphertext_for_recipient }
    GenerateDataKeyRequest { additional_authenticated_data: additional_authenticated_data_crc32c }
    DataKeyItem { additional_authenticated_data: additional_authenticated_data_crc32c }
    GenerateDataKeyResponse {
        plaintext: plaintext_crc32c unless ciphertext_for_recipient, ciphertext: ciphertext_crc32c
    }
    ReEncryptRequest {
        ciphertext: ciphertext_crc32c,
        source_additional_authenticated_data: source_additional_authenticated_data_crc32c,
        destination_additional_authenticated_data: destination_additional_authenticated_data_crc32c
    }
    ReEncryptItem {
        ciphertext: ciphertext_crc32c,
        source_additional_authenticated_data: source_additional_authenticated_data_crc32c,
        destination_additional_authenticated_data: destination_additional_authenticated_data_crc32c
    }
    ReEncryptResponse { ciphertext: ciphertext_crc32c }
    SignRequest { message: message_crc32c, digest: digest_crc32c }
    SignItem { message: message_crc32c, digest: digest_crc32c }
    SignResponse { signature: signature_crc32c }
    VerifyRequest { message: message_crc32c, digest: digest_crc32c, signature: signature_crc32c }
    VerifyItem { message: message_crc32c, digest: digest_crc32c, signature: signature_crc32c }
    VerifyResponse {}
    GenerateMacRequest { message: message_crc32c }
    GenerateMacItem { message: message_crc32c }
    GenerateMacResponse { mac: mac_crc32c }
    VerifyMacRequest { message: message_crc32c, mac: mac_crc32c }
    VerifyMacItem { message: message_crc32c, mac: mac_crc32c }
    VerifyMacResponse {}
    AsymmetricDecryptRequest { ciphertext: ciphertext_crc32c }
    AsymmetricDecryptItem { ciphertext: ciphertext_crc32c }
    AsymmetricDecryptResponse { plaintext: plaintext_crc32c unless ciphertext_for_recipient }
    GenerateRandomRequest {}
    GenerateRandomResponse { data: data_crc32c }
    MaskRequest {}
    MaskResponse {}
    UnmaskRequest {}
    UnmaskResponse {}
    RemaskRequest {}
    RemaskResponse {}
    EncryptStreamStart { additional_authenticated_data: additional_authenticated_data_crc32c }
    EncryptStreamRequest { plaintext: plaintext_crc32c }
    EncryptStreamResponse { ciphertext: ciphertext_crc32c }
    DecryptStreamStart { additional_authenticated_data: additional_authenticated_data_crc32c }
    DecryptStreamRequest { ciphertext: ciphertext_crc32c }
    DecryptStreamResponse { plaintext: plaintext_crc32c }
    EncryptForSubjectRequest {}
    EncryptForSubjectResponse {}
    DecryptForSubjectRequest {}
    DecryptForSubjectResponse {}
}

fn compare(field: &str, data: Option<&[u8]>, checksum: Option<u32>) -> Result<(), Refusal> {
    match (checksum, data) {
        (None, _) => Ok(()),
        (Some(checksum), Some(data)) if crc32c::crc32c(data) == checksum => Ok(()),
        (Some(_), _) => {
            let text = format!(
                "`{field}` does not match its CRC32C checksum: the data was corrupted in transit; retry the request"
            );
            Err(Refusal::new(Reason::ChecksumMismatch, text))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Test vectors from RFC 3720 §B.4.
    #[test]
    fn checksum_matches_iscsi_test_vectors() {
        let mut request = wire::EncryptRequest { plaintext: vec![0; 32], ..Default::default() };
        request.add_checksums();
        assert_eq!(request.plaintext_crc32c, Some(0x8a91_36aa));
        assert_eq!(request.additional_authenticated_data_crc32c, Some(0), "checksum of empty data");
        request = wire::EncryptRequest { plaintext: (0..32).collect(), ..Default::default() };
        request.add_checksums();
        assert_eq!(request.plaintext_crc32c, Some(0x46dd_794e));
    }

    #[test]
    fn mismatch_names_field_and_checksums_are_optional() {
        let mut request = wire::SignRequest { digest: Some(b"digest".to_vec()), ..Default::default() };
        assert_eq!(request.verify_checksums(), Ok(()), "missing checksums are accepted");
        request.add_checksums();
        assert_eq!(request.verify_checksums(), Ok(()));
        for corrupted in [Some(b"digesT".to_vec()), None] {
            let request = wire::SignRequest { digest: corrupted, ..request.clone() };
            let refusal = request.verify_checksums().expect_err("the digest was modified");
            assert_eq!(refusal.reason, Reason::ChecksumMismatch);
            assert!(refusal.message.starts_with("`digest` does not match"), "{refusal}");
        }
    }

    /// Keeping the caller's checksum detects corruption that happened before the data reached the SDK.
    #[test]
    fn existing_checksum_is_not_overwritten() {
        let mut request =
            wire::GenerateMacRequest { message: b"changed".to_vec(), message_crc32c: Some(7), ..Default::default() };
        request.add_checksums();
        assert_eq!(request.message_crc32c, Some(7));
        assert!(request.verify_checksums().is_err());
    }
}
