//! Finds keys, and explains why one cannot be used.

use chancery_client::Client;
use chancery_client::proto::cluster::v1::ListNamespacesRequest;
use chancery_client::proto::kms::v1::{Algorithm, Key, ListKeysRequest, PublicKey};
use cli_common::input::algorithms::algorithm_name;
use cli_common::input::pagination::fetch_all;
use cli_common::input::values::is_alias;
use cli_common::{Exit, Failure};
use types::{Cause, Reason, ResourceKind};

/// Replaces the SDK's refusal of Vault's format, which names API calls, with `message`.
pub(crate) fn explain_vault_format(failure: Failure, message: &str) -> Failure {
    if failure.cause() == Some(Cause::VaultFormat) {
        return Failure::new(Exit::Invalid, message);
    }
    failure
}

/// Adds a hint to a failure caused by a missing key or version, or by a key with the wrong purpose.
pub(crate) fn add_key_hints(failure: Failure, key: &str) -> Failure {
    failure
        .hint_if_missing(
            ResourceKind::KeyVersion,
            "pass the version that was reported when the signature or MAC was created",
        )
        .or_hint_for(Reason::NotFound, if is_alias(key) { "chancery key alias list" } else { "chancery key list" })
        .hint_for(Reason::WrongPurpose, format!("chancery key describe {key}"))
}

/// Finds a key by ID. The header has no namespace, so this searches `current_namespace` first and then all others.
pub(crate) async fn find_key(client: &Client, current_namespace: String, id: &str) -> Result<Option<Key>, Failure> {
    if let Some(key) = find_key_in_namespace(client, &current_namespace, id).await? {
        return Ok(Some(key));
    }
    let namespaces = client.namespaces();
    let others = match fetch_all(ListNamespacesRequest::default(), &namespaces).await {
        // A caller that cannot list namespaces has to pass `--namespace`.
        Err(error) if matches!(error.reason(), Some(Reason::NotFound | Reason::PermissionDenied)) => return Ok(None),
        result => result?,
    };
    for other in others.iter().filter(|other| other.name != current_namespace) {
        if let Some(key) = find_key_in_namespace(client, &other.name, id).await? {
            return Ok(Some(key));
        }
    }
    Ok(None)
}

/// Finds a key by its ID in hexadecimal. `parent` is `namespaces/{ns}`.
pub(crate) async fn find_key_in_namespace(client: &Client, parent: &str, id: &str) -> Result<Option<Key>, Failure> {
    let keys = client.keys();
    let request = ListKeysRequest { parent: parent.to_owned(), filter: format!("key_id = {id}"), ..Default::default() };
    Ok(fetch_all(request, &keys).await?.into_iter().next())
}

/// Checks that `key` is a wrapping key. With an ordinary RSA key, any caller allowed to decrypt could read the imported
/// material.
pub(crate) fn check_wrapping_key(key: &PublicKey, name: &str) -> Result<(), Failure> {
    match key.algorithm() {
        Algorithm::RsaAesKeyWrap3072Sha256 | Algorithm::RsaAesKeyWrap4096Sha256 => Ok(()),
        other => {
            let message = format!(
                "`{name}` is not a wrapping key (its algorithm is {}); nothing was sent",
                algorithm_name(other)
            );
            let hint = "chancery key create NAME --algorithm rsa-aes-key-wrap-3072-sha-256";
            Err(Failure::new(Exit::Invalid, message).hint(hint))
        }
    }
}
