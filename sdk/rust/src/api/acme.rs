//! The client for ACME keys and accounts.

use super::service;

service! {
    /// Client for managing who may use a profile's ACME directory. To order certificates there, use any ACME client.
    Acme in ca, from acme;
    /// Creates a key for external account binding. Only this response contains its HMAC key.
    mutate create_key(CreateAcmeKeyRequest) -> CreateAcmeKeyResponse;
    /// Lists one page of a namespace's ACME keys.
    read list_keys(ListAcmeKeysRequest) -> ListAcmeKeysResponse;
    /// Deletes an ACME key. The accounts that it has bound keep working.
    mutate delete_key(DeleteAcmeKeyRequest) -> DeleteAcmeKeyResponse;
    /// Lists one page of a namespace's ACME accounts.
    read list_accounts(ListAcmeAccountsRequest) -> ListAcmeAccountsResponse;
    /// Deactivates an ACME account permanently. Its certificates stay valid.
    mutate deactivate_account(DeactivateAcmeAccountRequest) -> AcmeAccount;
}
