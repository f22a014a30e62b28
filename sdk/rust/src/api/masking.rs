//! Client for masking and tokenization.

use super::service;

service! {
    /// Client for masking up to 1,000 values per call with one key version. Use [`crate::batch::masking_value`] to
    /// convert each result to a `Result`.
    Masking in kms, from masking;
    /// Masks values.
    batch mask(MaskRequest) -> MaskResponse;
    /// Recovers masked values, or the part of them that policy allows if the request allows redaction.
    batch unmask(UnmaskRequest) -> UnmaskResponse;
    /// Converts masked values to another version of their key. The clear values never leave the node.
    batch remask(RemaskRequest) -> RemaskResponse;
}
