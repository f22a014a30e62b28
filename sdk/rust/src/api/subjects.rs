//! The client for per-subject encryption, erasure and legal holds.

use super::service;

service! {
    /// Client for encrypting each person's data with a separate key, and for erasing it.
    ///
    /// Check the `error` of each item's result. [`crate::batch::refusal`] converts it.
    Subjects in kms, from subjects;
    /// Encrypts up to 200 items, and creates the keys of new subjects.
    batch encrypt(EncryptForSubjectRequest) -> EncryptForSubjectResponse;
    /// Decrypts up to 200 items.
    plaintext_batch decrypt(DecryptForSubjectRequest) -> DecryptForSubjectResponse;
    /// Returns the resource names and states for subject IDs.
    read lookup(LookupSubjectsRequest) -> LookupSubjectsResponse;
    /// Lists one page of a namespace's subjects.
    read list(ListSubjectsRequest) -> ListSubjectsResponse;
    /// Creates subjects before their first use, or again after their erasure.
    mutate create(CreateSubjectsRequest) -> CreateSubjectsResponse;
    /// Destroys the keys of subjects, with no waiting period.
    mutate erase(EraseSubjectsRequest) -> EraseSubjectsResponse;
    /// Returns the progress of an erasure, and its signed receipt once it is complete.
    read get_receipt(GetErasureReceiptRequest) -> GetErasureReceiptResponse;
    /// Removes one batch of old tombstones.
    mutate purge(PurgeSubjectsRequest) -> PurgeSubjectsResponse;
    /// Places a legal hold.
    mutate create_hold(CreateHoldRequest) -> Hold;
    /// Releases a legal hold.
    mutate delete_hold(DeleteHoldRequest) -> DeleteHoldResponse;
    /// Lists one page of a namespace's legal holds.
    read list_holds(ListHoldsRequest) -> ListHoldsResponse;
}
