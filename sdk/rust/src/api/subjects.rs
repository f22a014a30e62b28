//! The client for per-subject encryption, erasure and legal holds.

use proto::kms::v1::subject_service_client::SubjectServiceClient;
use proto::kms::v1::{
    CreateHoldRequest, CreateSubjectsRequest, CreateSubjectsResponse, DecryptForSubjectRequest,
    DecryptForSubjectResponse, DeleteHoldRequest, DeleteHoldResponse, EncryptForSubjectRequest,
    EncryptForSubjectResponse, EraseSubjectsRequest, EraseSubjectsResponse, GetErasureReceiptRequest,
    GetErasureReceiptResponse, Hold, ListHoldsRequest, ListHoldsResponse, ListSubjectsRequest, ListSubjectsResponse,
    LookupSubjectsRequest, LookupSubjectsResponse, PurgeSubjectsRequest, PurgeSubjectsResponse,
};

use super::service;

service! {
    /// Client for encrypting each person's data with a separate key, and for erasing it.
    ///
    /// Check the `error` of each item's result. [`crate::batch::refusal`] converts it.
    Subjects over SubjectServiceClient, from subjects;
    /// Encrypts up to 200 items, and creates the keys of new subjects.
    batch encrypt(EncryptForSubjectRequest) -> EncryptForSubjectResponse = encrypt_for_subject;
    /// Decrypts up to 200 items.
    plaintext_batch decrypt(DecryptForSubjectRequest) -> DecryptForSubjectResponse = decrypt_for_subject;
    /// Returns the resource names and states for subject IDs.
    read lookup(LookupSubjectsRequest) -> LookupSubjectsResponse = lookup_subjects;
    /// Lists one page of a namespace's subjects.
    read list(ListSubjectsRequest) -> ListSubjectsResponse = list_subjects;
    /// Creates subjects before their first use, or again after their erasure.
    mutate create(CreateSubjectsRequest) -> CreateSubjectsResponse = create_subjects;
    /// Destroys the keys of subjects, with no waiting period.
    mutate erase(EraseSubjectsRequest) -> EraseSubjectsResponse = erase_subjects;
    /// Returns the progress of an erasure, and its signed receipt once it is complete.
    read get_receipt(GetErasureReceiptRequest) -> GetErasureReceiptResponse = get_erasure_receipt;
    /// Removes one batch of old tombstones.
    mutate purge(PurgeSubjectsRequest) -> PurgeSubjectsResponse = purge_subjects;
    /// Places a legal hold.
    mutate create_hold(CreateHoldRequest) -> Hold = create_hold;
    /// Releases a legal hold.
    mutate delete_hold(DeleteHoldRequest) -> DeleteHoldResponse = delete_hold;
    /// Lists one page of a namespace's legal holds.
    read list_holds(ListHoldsRequest) -> ListHoldsResponse = list_holds;
}
