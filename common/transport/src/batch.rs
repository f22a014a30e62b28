//! Per-item results of batch operations.

use proto::kms::v1 as wire;
use tonic::Code;
use types::{Reason, Refusal};

use crate::checksums::Checksummed;
use crate::status::reason_from_code;

/// Converts between a batch item's wire result and a Rust `Result`.
pub trait ItemResult: Sized {
    /// The response type of the equivalent single-item call.
    type Response;

    /// Converts a `Result` to its wire form.
    fn from_result(result: Result<Self::Response, wire::ItemError>) -> Self;

    /// Returns the item's response.
    ///
    /// # Errors
    /// Returns the refusal that the equivalent single-item call would have returned. Failed items are not retried
    /// automatically.
    fn into_result(self) -> Result<Self::Response, Refusal>;
}

/// Implements [`ItemResult`] and [`Checksummed`] for each batch RPC. A row lists the request, the response, the item
/// result with its module, and the item's response type.
macro_rules! batches {
    ($($request:ident $response:ident: $result:ident in $module:ident, of $item:ident;)*) => {$(
        impl ItemResult for wire::$result {
            type Response = wire::$item;

            fn from_result(result: Result<wire::$item, wire::ItemError>) -> Self {
                use wire::$module::Result as Either;
                Self { result: Some(result.map_or_else(Either::Error, Either::Response)) }
            }

            fn into_result(self) -> Result<wire::$item, Refusal> {
                use wire::$module::Result as Either;
                match self.result {
                    Some(Either::Response(item_response)) => Ok(item_response),
                    Some(Either::Error(error)) => Err(refusal(error)),
                    None => Err(Refusal::new(Reason::Internal, "the node returned no result for this item")),
                }
            }
        }

        impl Checksummed for wire::$request {
            fn add_checksums(&mut self) {
                self.items.iter_mut().for_each(Checksummed::add_checksums);
            }

            fn verify_checksums(&self) -> Result<(), Refusal> {
                self.items.iter().try_for_each(Checksummed::verify_checksums)
            }
        }

        impl Checksummed for wire::$response {
            fn add_checksums(&mut self) {
                for result in &mut self.results {
                    if let Some(wire::$module::Result::Response(item_response)) = &mut result.result {
                        item_response.add_checksums();
                    }
                }
            }

            fn verify_checksums(&self) -> Result<(), Refusal> {
                self.results.iter().try_for_each(|result| match &result.result {
                    Some(wire::$module::Result::Response(item_response)) => item_response.verify_checksums(),
                    _ => Ok(()),
                })
            }
        }
    )*};
}

batches! {
    BatchEncryptRequest BatchEncryptResponse: EncryptResult in encrypt_result, of EncryptResponse;
    BatchDecryptRequest BatchDecryptResponse: DecryptResult in decrypt_result, of DecryptResponse;
    BatchGenerateDataKeysRequest BatchGenerateDataKeysResponse: DataKeyResult in data_key_result, of GenerateDataKeyResponse;
    BatchReEncryptRequest BatchReEncryptResponse: ReEncryptResult in re_encrypt_result, of ReEncryptResponse;
    BatchSignRequest BatchSignResponse: SignResult in sign_result, of SignResponse;
    BatchVerifyRequest BatchVerifyResponse: VerifyResult in verify_result, of VerifyResponse;
    BatchGenerateMacsRequest BatchGenerateMacsResponse: GenerateMacResult in generate_mac_result, of GenerateMacResponse;
    BatchVerifyMacsRequest BatchVerifyMacsResponse: VerifyMacResult in verify_mac_result, of VerifyMacResponse;
    BatchAsymmetricDecryptRequest BatchAsymmetricDecryptResponse:
        AsymmetricDecryptResult in asymmetric_decrypt_result, of AsymmetricDecryptResponse;
}

/// Returns the value in a result of a masking call.
///
/// # Errors
/// Returns the refusal of that value, which does not contain the value.
pub fn masking_value(result: wire::MaskingResult) -> Result<String, Refusal> {
    match result.error {
        Some(error) => Err(refusal(error)),
        None => Ok(result.value),
    }
}

/// Converts the error of one item to a refusal.
#[must_use]
pub fn refusal(error: wire::ItemError) -> Refusal {
    let reason = Reason::parse(&error.reason).unwrap_or_else(|| reason_from_code(Code::from_i32(error.code)));
    Refusal::new(reason, error.message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn item_result_converts_to_response_or_refusal() {
        let response = wire::EncryptResponse { version: 3, ..Default::default() };
        assert_eq!(wire::EncryptResult::from_result(Ok(response.clone())).into_result(), Ok(response));
        let parse_reason = |reason: &str| {
            let error = wire::ItemError { code: Code::NotFound.into(), reason: reason.into(), message: "no".into() };
            wire::VerifyResult::from_result(Err(error)).into_result().map_err(|refusal| refusal.reason)
        };
        assert_eq!(parse_reason("INVALID_SIGNATURE"), Err(Reason::InvalidSignature));
        assert_eq!(parse_reason("OF_A_LATER_VERSION"), Err(Reason::NotFound));
        assert!(wire::SignResult::default().into_result().is_err());
    }

    #[test]
    fn each_item_has_its_own_checksum() {
        let item = |text: &str| wire::EncryptItem { plaintext: text.into(), ..Default::default() };
        let mut request = wire::BatchEncryptRequest { items: vec![item("a"), item("b")], ..Default::default() };
        request.add_checksums();
        assert_eq!(request.verify_checksums(), Ok(()));
        request.items.swap(0, 1);
        assert_eq!(request.verify_checksums(), Ok(()), "each checksum moves with its item");
        request.items[1].plaintext = b"c".to_vec();
        assert!(request.verify_checksums().is_err());
        let item_response = wire::EncryptResponse { ciphertext: b"x".to_vec(), ..Default::default() };
        let mut response =
            wire::BatchEncryptResponse { results: vec![wire::EncryptResult::from_result(Ok(item_response))] };
        response.add_checksums();
        let Some(wire::encrypt_result::Result::Response(item_response)) = &mut response.results[0].result else {
            panic!()
        };
        item_response.ciphertext.clear();
        assert!(response.verify_checksums().is_err());
    }
}
