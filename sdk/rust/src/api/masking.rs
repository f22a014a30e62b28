//! Client for masking and tokenization.

use proto::kms::v1::masking_service_client::MaskingServiceClient;
use proto::kms::v1::{MaskRequest, MaskResponse, RemaskRequest, RemaskResponse, UnmaskRequest, UnmaskResponse};

use super::service;

service! {
    /// Client for masking up to 1,000 values per call with one key version. Use [`crate::batch::masking_value`] to
    /// convert each result to a `Result`.
    Masking over MaskingServiceClient, from masking;
    /// Masks values.
    batch mask(MaskRequest) -> MaskResponse = mask;
    /// Recovers masked values, or the part of them that policy allows if the request allows redaction.
    batch unmask(UnmaskRequest) -> UnmaskResponse = unmask;
    /// Converts masked values to another version of their key. The clear values never leave the node.
    batch remask(RemaskRequest) -> RemaskResponse = remask;
}
