//! Step 18: mounts `transit` and `pki` in the Vault-compatible API. Encrypts and decrypts through that API as a Vault
//! client does, and checks that the native API decrypts the same ciphertext.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chancery_client::proto::access::v1::CreateAccessTokenRequest;
use chancery_client::proto::compat::v1::{CreateMountRequest, Mount, MountType};
use chancery_client::proto::kms::v1::{DecryptRequest, ListKeysRequest};
use serde_json::{Value, json};
use transport::https::{self, GetRequest, HttpsError};

use super::super::dev_cluster::DevCluster;
use super::super::report::StepOutcome;
use super::super::step_error::{StepError, allow_existing};
use super::super::wait::{PollResult, WAIT_TIMEOUT, poll_until};
use super::{PARENT, pki};

/// A name that Vault allows, and that is not a valid resource name.
const KEY_NAME: &str = "Cards_v1";
const PLAINTEXT: &[u8] = b"4111 1111 1111 1111";
const RESPONSE_BYTES_MAX: usize = 64 * 1_024;
const SERVICE_UNAVAILABLE: u16 = 503;

pub(crate) async fn run(cluster: &DevCluster) -> Result<StepOutcome, StepError> {
    mount_transit(cluster).await?;
    mount_pki(cluster).await?;
    let token = cluster.client()?.tokens().create(CreateAccessTokenRequest::default()).await?.token;
    let node = cluster.first_node_client()?;
    let filter = format!(r#"vault_name = "transit/{KEY_NAME}""#);
    let find_key = ListKeysRequest { parent: PARENT.to_owned(), filter, ..Default::default() };
    // This linearizable read waits until the node has the mounts and the token.
    node.keys().list(find_key.clone()).await?;

    let encoded = STANDARD.encode(PLAINTEXT);
    let ciphertext = call(cluster, &token, "encrypt", json!({ "plaintext": encoded }), "ciphertext").await?;
    let decrypted = call(cluster, &token, "decrypt", json!({ "ciphertext": ciphertext }), "plaintext").await?;
    StepError::ensure(decrypted == encoded, || "transit/decrypt returned the wrong plaintext".to_owned())?;

    let key = node.keys().list(find_key).await?.keys.pop();
    let name = key.ok_or_else(|| StepError::new(format!("no key has the Vault name transit/{KEY_NAME}")))?.name;
    let summary =
        format!("transit/encrypt/{KEY_NAME} → {ciphertext:.17}…;\nthe Vault API and the native API decrypt it");
    let request =
        DecryptRequest { parent: PARENT.to_owned(), name, ciphertext: ciphertext.into(), ..Default::default() };
    let plaintext = node.crypto().decrypt(request).await?.plaintext;
    StepError::ensure(plaintext == PLAINTEXT, || "the native API returned the wrong plaintext".to_owned())?;
    Ok(StepOutcome::Passed(summary))
}

/// Mounts `transit`, unless it exists.
pub(crate) async fn mount_transit(cluster: &DevCluster) -> Result<(), StepError> {
    let transit = Mount {
        path: "transit".to_owned(),
        r#type: MountType::Transit.into(),
        namespace: PARENT.to_owned(),
        create_on_encrypt: true,
        ..Mount::default()
    };
    create_mount(cluster, transit).await
}

async fn mount_pki(cluster: &DevCluster) -> Result<(), StepError> {
    let pki = Mount {
        path: "pki".to_owned(),
        r#type: MountType::Pki.into(),
        namespace: format!("namespaces/{}", pki::NAMESPACE),
        certificate_issuer: pki::ISSUER.to_owned(),
        ..Mount::default()
    };
    create_mount(cluster, pki).await
}

async fn create_mount(cluster: &DevCluster, mount: Mount) -> Result<(), StepError> {
    let request = CreateMountRequest { mount: Some(mount), ..Default::default() };
    allow_existing(cluster.client()?.mounts().create(request).await)
}

/// Posts `body` to a transit route of the key, and returns one field of the response's `data`.
async fn call(cluster: &DevCluster, token: &str, route: &str, body: Value, field: &str) -> Result<String, StepError> {
    let url = format!("{}/v1/transit/{route}/{KEY_NAME}", cluster.vault_url()?);
    let tls = https::tls_from_roots(cluster.api_roots().await?.into_iter().map(Into::into))?;
    // Like a Vault client, retry if the node is unavailable, for example during an election.
    let response = poll_until(WAIT_TIMEOUT, async || {
        let request =
            GetRequest { url: &url, tls: Arc::clone(&tls), bearer_token: Some(token), max_bytes: RESPONSE_BYTES_MAX };
        Ok(match https::post_json_direct(request, body.to_string().into_bytes()).await {
            Ok(response) if response.status == SERVICE_UNAVAILABLE => {
                PollResult::Pending(format!("{url}: {}", String::from_utf8_lossy(&response.body)))
            }
            Err(error @ HttpsError::TimedOut) => PollResult::Pending(format!("{url}: {error}")),
            result => PollResult::Ready(result?),
        })
    })
    .await?;
    let reply: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    let value = reply.get("data").and_then(|data| data.get(field)?.as_str());
    value.map(str::to_owned).ok_or_else(|| StepError::new(format!("{url} returned {}: {reply}", response.status)))
}
