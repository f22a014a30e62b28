//! Asks the Kubernetes API server whether a service account token is valid (`docs/spec/attestation.md`).

use ca::attest::KubernetesTokens;
use config::KubernetesConfig;
use transport::https::{self, GetRequest};
use zeroize::Zeroizing;

use crate::limits::TOKEN_REVIEW_BYTES_MAX;

/// Creates a TokenReview for `token`, and returns the response for [`KubernetesTokens::check_review`].
///
/// # Errors
/// Says what to change if the API server cannot be reached or does not let this node review tokens.
pub(super) async fn review(
    config: &KubernetesConfig,
    source: &KubernetesTokens,
    token: &str,
) -> Result<Vec<u8>, String> {
    let KubernetesConfig { api_server, ca_file, token_file } = config;
    let api_server = api_server.as_ref().ok_or("the node does not run in a pod: set `kubernetes.api_server`")?;
    let tls = https::tls_from_file(ca_file).map_err(|error| format!("`kubernetes.ca_file`: {error}"))?;
    let own_token = std::fs::read_to_string(token_file).map(Zeroizing::new);
    let own_token =
        own_token.map_err(|error| format!("`kubernetes.token_file`: `{}`: {error}", token_file.display()))?;
    let url = format!("{api_server}/apis/authentication.k8s.io/v1/tokenreviews");
    let request =
        GetRequest { url: &url, tls, bearer_token: Some(own_token.trim()), max_bytes: TOKEN_REVIEW_BYTES_MAX };
    let response = https::post_json_direct(request, source.review_request(token)).await;
    let response = response.map_err(|error| format!("`{api_server}`: {error}"))?;
    match response.status {
        200 | 201 => Ok(response.body),
        401 => Err(format!("`{api_server}` rejects the token in `{}`: replace it", token_file.display())),
        403 => Err(format!("`{api_server}` denies the request: grant the node's account `create` on `tokenreviews`")),
        status => Err(format!("`{api_server}` returned HTTP status {status}")),
    }
}
