//! The client for ACME keys and accounts.

use proto::ca::v1::acme_service_client::AcmeServiceClient;
use proto::ca::v1::{
    AcmeAccount, CreateAcmeKeyRequest, CreateAcmeKeyResponse, DeactivateAcmeAccountRequest, DeleteAcmeKeyRequest,
    DeleteAcmeKeyResponse, ListAcmeAccountsRequest, ListAcmeAccountsResponse, ListAcmeKeysRequest,
    ListAcmeKeysResponse,
};

use super::service;

service! {
    /// Client for managing who may use a profile's ACME directory. To order certificates there, use any ACME client.
    Acme over AcmeServiceClient, from acme;
    /// Creates a key for external account binding. Only this response contains its HMAC key.
    mutate create_key(CreateAcmeKeyRequest) -> CreateAcmeKeyResponse = create_acme_key;
    /// Lists one page of a namespace's ACME keys.
    read list_keys(ListAcmeKeysRequest) -> ListAcmeKeysResponse = list_acme_keys;
    /// Deletes an ACME key. The accounts that it has bound keep working.
    mutate delete_key(DeleteAcmeKeyRequest) -> DeleteAcmeKeyResponse = delete_acme_key;
    /// Lists one page of a namespace's ACME accounts.
    read list_accounts(ListAcmeAccountsRequest) -> ListAcmeAccountsResponse = list_acme_accounts;
    /// Deactivates an ACME account permanently. Its certificates stay valid.
    mutate deactivate_account(DeactivateAcmeAccountRequest) -> AcmeAccount = deactivate_acme_account;
}
