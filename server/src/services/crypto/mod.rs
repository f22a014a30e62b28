//! `CryptoService`: cryptographic operations, served by whichever node receives the request. Each call writes an audit
//! record instead of a Raft log entry.
//!
//! The handlers are in `encryption`, `signing`, `random` and `streams`. Their shared code is in `batch_items`,
//! `key_material` and `check_key_usage`.

pub(crate) mod batch_items;
pub(crate) mod encryption;
pub(crate) mod key_material;
pub(crate) mod key_usage;
pub(crate) mod random;
pub(crate) mod signing;
pub(crate) mod streams;

use std::pin::Pin;

use proto::kms::v1 as wire;
use proto::kms::v1::crypto_service_server::CryptoService;
use tokio_stream::Stream;
use tonic::{Request, Response, Status, Streaming};

use super::Api;
use super::crypto::streams::StreamRequest;
use crate::pipeline::query;

#[tonic::async_trait]
impl CryptoService for Api {
    type EncryptStreamStream = Pin<Box<dyn Stream<Item = Result<wire::EncryptStreamResponse, Status>> + Send>>;
    type DecryptStreamStream = Pin<Box<dyn Stream<Item = Result<wire::DecryptStreamResponse, Status>> + Send>>;

    async fn encrypt(&self, request: Request<wire::EncryptRequest>) -> Result<Response<wire::EncryptResponse>, Status> {
        query::serve(&self.node, request).await
    }

    async fn decrypt(&self, request: Request<wire::DecryptRequest>) -> Result<Response<wire::DecryptResponse>, Status> {
        query::serve(&self.node, request).await
    }

    async fn generate_data_key(
        &self,
        request: Request<wire::GenerateDataKeyRequest>,
    ) -> Result<Response<wire::GenerateDataKeyResponse>, Status> {
        query::serve(&self.node, request).await
    }

    async fn re_encrypt(
        &self,
        request: Request<wire::ReEncryptRequest>,
    ) -> Result<Response<wire::ReEncryptResponse>, Status> {
        query::serve(&self.node, request).await
    }

    async fn sign(&self, request: Request<wire::SignRequest>) -> Result<Response<wire::SignResponse>, Status> {
        query::serve(&self.node, request).await
    }

    async fn verify(&self, request: Request<wire::VerifyRequest>) -> Result<Response<wire::VerifyResponse>, Status> {
        query::serve(&self.node, request).await
    }

    async fn generate_mac(
        &self,
        request: Request<wire::GenerateMacRequest>,
    ) -> Result<Response<wire::GenerateMacResponse>, Status> {
        query::serve(&self.node, request).await
    }

    async fn verify_mac(
        &self,
        request: Request<wire::VerifyMacRequest>,
    ) -> Result<Response<wire::VerifyMacResponse>, Status> {
        query::serve(&self.node, request).await
    }

    async fn asymmetric_decrypt(
        &self,
        request: Request<wire::AsymmetricDecryptRequest>,
    ) -> Result<Response<wire::AsymmetricDecryptResponse>, Status> {
        query::serve(&self.node, request).await
    }

    async fn batch_encrypt(
        &self,
        request: Request<wire::BatchEncryptRequest>,
    ) -> Result<Response<wire::BatchEncryptResponse>, Status> {
        query::serve(&self.node, request).await
    }

    async fn batch_decrypt(
        &self,
        request: Request<wire::BatchDecryptRequest>,
    ) -> Result<Response<wire::BatchDecryptResponse>, Status> {
        query::serve(&self.node, request).await
    }

    async fn batch_generate_data_keys(
        &self,
        request: Request<wire::BatchGenerateDataKeysRequest>,
    ) -> Result<Response<wire::BatchGenerateDataKeysResponse>, Status> {
        query::serve(&self.node, request).await
    }

    async fn batch_re_encrypt(
        &self,
        request: Request<wire::BatchReEncryptRequest>,
    ) -> Result<Response<wire::BatchReEncryptResponse>, Status> {
        query::serve(&self.node, request).await
    }

    async fn batch_sign(
        &self,
        request: Request<wire::BatchSignRequest>,
    ) -> Result<Response<wire::BatchSignResponse>, Status> {
        query::serve(&self.node, request).await
    }

    async fn batch_verify(
        &self,
        request: Request<wire::BatchVerifyRequest>,
    ) -> Result<Response<wire::BatchVerifyResponse>, Status> {
        query::serve(&self.node, request).await
    }

    async fn batch_generate_macs(
        &self,
        request: Request<wire::BatchGenerateMacsRequest>,
    ) -> Result<Response<wire::BatchGenerateMacsResponse>, Status> {
        query::serve(&self.node, request).await
    }

    async fn batch_verify_macs(
        &self,
        request: Request<wire::BatchVerifyMacsRequest>,
    ) -> Result<Response<wire::BatchVerifyMacsResponse>, Status> {
        query::serve(&self.node, request).await
    }

    async fn batch_asymmetric_decrypt(
        &self,
        request: Request<wire::BatchAsymmetricDecryptRequest>,
    ) -> Result<Response<wire::BatchAsymmetricDecryptResponse>, Status> {
        query::serve(&self.node, request).await
    }

    async fn generate_random(
        &self,
        request: Request<wire::GenerateRandomRequest>,
    ) -> Result<Response<wire::GenerateRandomResponse>, Status> {
        query::serve(&self.node, request).await
    }

    async fn encrypt_stream(
        &self,
        request: Request<Streaming<wire::EncryptStreamRequest>>,
    ) -> Result<Response<Self::EncryptStreamStream>, Status> {
        query::serve(&self.node, StreamRequest::read_first(request).await).await
    }

    async fn decrypt_stream(
        &self,
        request: Request<Streaming<wire::DecryptStreamRequest>>,
    ) -> Result<Response<Self::DecryptStreamStream>, Status> {
        query::serve(&self.node, StreamRequest::read_first(request).await).await
    }
}
