//! Obtains an ID token from an OpenID Connect issuer, with the authorization code flow (RFC 8252) or the device flow
//! (RFC 8628). The cluster verifies the token.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_client::https::{self, GetRequest, HttpsError};
use oauth2::basic::{
    BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse, BasicTokenType,
};
use oauth2::{
    AuthUrl, AuthorizationCode, ClientId, CsrfToken, DeviceAuthorizationUrl, ErrorResponse, ExtraTokenFields,
    HttpRequest, HttpResponse, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, RequestTokenError, Scope,
    StandardDeviceAuthorizationResponse, StandardRevocableToken, StandardTokenResponse, TokenUrl,
};
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use types::SpkiHash;
use url::Url;

use super::callback::Callback;
use crate::commands::browser;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{note, printable};

/// How long the user has to log in with the browser.
const BROWSER_TIMEOUT: Duration = Duration::from_secs(600);
const RESPONSE_BYTES_MAX: usize = 256 * 1_024;

type TokenResponse = StandardTokenResponse<IdTokenField, BasicTokenType>;
type OAuthClient = oauth2::Client<
    BasicErrorResponse,
    TokenResponse,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
>;

/// An issuer whose endpoints are known.
pub(super) struct Provider {
    metadata: Metadata,
    client_id: ClientId,
    scopes: Vec<Scope>,
    tls: Arc<ClientConfig>,
}

/// The fields that we use of an issuer's discovery document (OpenID Connect Discovery §3).
#[derive(Deserialize)]
struct Metadata {
    issuer: String,
    authorization_endpoint: AuthUrl,
    token_endpoint: TokenUrl,
    device_authorization_endpoint: Option<DeviceAuthorizationUrl>,
}

/// The field that OpenID Connect adds to a token response.
#[derive(Debug, Serialize, Deserialize)]
struct IdTokenField {
    id_token: Option<String>,
}

impl ExtraTokenFields for IdTokenField {}

impl Provider {
    /// Fetches the discovery document of the issuer at `url`. Trusts `ca_certificates` (DER) and the system's roots.
    pub(super) async fn discover(
        url: &str,
        ca_certificates: Vec<Vec<u8>>,
        client_id: String,
        scopes: Vec<String>,
    ) -> Result<Self, Failure> {
        let roots = ca_certificates.into_iter().map(CertificateDer::from);
        let tls = https::tls_from_roots(roots.chain(rustls_native_certs::load_native_certs().certs))
            .map_err(|error| Failure::new(Exit::Failed, error.to_string()))?;
        let location = format!("{}/.well-known/openid-configuration", url.trim_end_matches('/'));
        let failed = |exit, reason: String| Failure::new(exit, printable(&format!("`{location}`: {reason}")));
        let response = https::get(request(&location, &tls)).await;
        let response = response.map_err(|error| failed(Exit::Unavailable, error.to_string()))?;
        if response.status != 200 {
            return Err(failed(Exit::Unavailable, format!("the issuer responded with HTTP {}", response.status)));
        }
        let metadata = Metadata::parse(&response.body, url).map_err(|reason| failed(Exit::Failed, reason))?;
        let scopes = scopes.into_iter().map(Scope::new).collect();
        Ok(Self { metadata, client_id: ClientId::new(client_id), scopes, tls })
    }

    /// Runs the authorization code flow with a listener on `port`, and returns the ID token.
    pub(super) async fn code_flow(
        &self,
        cluster_key: SpkiHash,
        port: u16,
        use_browser: bool,
        reauthenticate: bool,
    ) -> Result<String, Failure> {
        let (state, (challenge, verifier)) = (random_text(), generate_pkce());
        // Name the cluster, so that its nodes cannot use the ID token at another cluster with the same issuer.
        let nonce = format!("{}{:.32}", cluster_key.login_nonce_prefix(), random_text());
        let callback = Callback::listen(port, state.clone(), self.metadata.issuer.clone()).await?;
        let redirect_url = RedirectUrl::new(callback.redirect_url());
        let client = OAuthClient::new(self.client_id.clone())
            .set_auth_uri(self.metadata.authorization_endpoint.clone())
            .set_token_uri(self.metadata.token_endpoint.clone())
            .set_redirect_uri(redirect_url.map_err(|error| Failure::new(Exit::Failed, error.to_string()))?);
        let mut authorization = client
            .authorize_url(|| CsrfToken::new(state))
            .add_scopes(self.scopes.clone())
            .set_pkce_challenge(challenge)
            .add_extra_param("nonce", nonce.clone());
        if reauthenticate {
            // `max_age` also makes the issuer include `auth_time` (OpenID Connect Core §3.1.2.1).
            authorization = authorization.add_extra_param("prompt", "login").add_extra_param("max_age", "0");
        }
        let (url, _) = authorization.url();
        show_page(&url, use_browser);
        let code = tokio::time::timeout(BROWSER_TIMEOUT, callback.code()).await.map_err(|_| {
            Failure::new(Exit::Failed, "the browser did not complete the login in time")
                .hint("`chancery login --device`, if the browser runs on another machine")
        })??;
        let http = |request: HttpRequest| post(Arc::clone(&self.tls), request);
        let exchange = client.exchange_code(AuthorizationCode::new(code)).set_pkce_verifier(verifier);
        let response = exchange.request_async(&http).await.map_err(to_failure)?;
        let token = id_token(&response)?;
        if nonce_of(&token) != Some(nonce) {
            return Err(Failure::new(Exit::Denied, "the login failed: the ID token's nonce is for another login"));
        }
        Ok(token)
    }

    /// Runs the device flow, and returns the ID token.
    pub(super) async fn device_flow(&self, use_browser: bool) -> Result<String, Failure> {
        let endpoint = self.metadata.device_authorization_endpoint.clone().ok_or_else(|| {
            Failure::new(Exit::Usage, "the issuer does not support the device flow").hint("remove `--device`")
        })?;
        let client = OAuthClient::new(self.client_id.clone())
            .set_device_authorization_url(endpoint)
            .set_token_uri(self.metadata.token_endpoint.clone());
        let http = |request: HttpRequest| post(Arc::clone(&self.tls), request);
        // RFC 8628 has no PKCE, but Keycloak requires it if the client enforces PKCE. Other issuers ignore it.
        let (challenge, verifier) = generate_pkce();
        let authorization: StandardDeviceAuthorizationResponse = client
            .exchange_device_code()
            .add_scopes(self.scopes.clone())
            .add_extra_param("code_challenge", challenge.as_str().to_owned())
            .add_extra_param("code_challenge_method", "S256")
            .request_async(&http)
            .await
            .map_err(to_failure)?;
        let complete = authorization.verification_uri_complete().and_then(|url| Url::parse(url.secret()).ok());
        let url = complete.unwrap_or_else(|| authorization.verification_uri().url().clone());
        note(&format!("your code is {}", printable(authorization.user_code().secret())));
        show_page(&url, use_browser);
        let response = client
            .exchange_device_access_token(&authorization)
            .add_extra_param("code_verifier", verifier.secret().clone())
            .request_async(&http, |interval: Duration| tokio::time::sleep(interval.max(Duration::from_secs(1))), None)
            .await
            .map_err(to_failure)?;
        id_token(&response)
    }
}

impl Metadata {
    fn parse(document: &[u8], issuer: &str) -> Result<Self, String> {
        let metadata: Self = serde_json::from_slice(document).map_err(|error| error.to_string())?;
        if metadata.issuer != issuer {
            return Err(format!("the document is for the issuer `{}`", metadata.issuer));
        }
        // The user enters a password there. `https::post_form` checks the other endpoints.
        if metadata.authorization_endpoint.url().scheme() != "https" {
            return Err("the authorization endpoint does not use HTTPS".to_owned());
        }
        Ok(metadata)
    }
}

/// Generates 256 random bits as 64 hexadecimal digits.
fn random_text() -> String {
    hex::encode(crypto::entropy::array::<32>())
}

fn generate_pkce() -> (PkceCodeChallenge, PkceCodeVerifier) {
    let verifier = PkceCodeVerifier::new(random_text());
    (PkceCodeChallenge::from_code_verifier_sha256(&verifier), verifier)
}

fn request<'a>(url: &'a str, tls: &Arc<ClientConfig>) -> GetRequest<'a> {
    GetRequest { url, tls: Arc::clone(tls), bearer_token: None, max_bytes: RESPONSE_BYTES_MAX }
}

/// Sends a request of the `oauth2` crate. All of them post a form.
async fn post(tls: Arc<ClientConfig>, form: HttpRequest) -> Result<HttpResponse, HttpsError> {
    let url = form.uri().to_string();
    let response = https::post_form(request(&url, &tls), form.into_body()).await?;
    let builder = oauth2::http::Response::builder().status(response.status);
    builder.body(response.body).map_err(|error| HttpsError::Http(error.to_string()))
}

fn id_token(response: &TokenResponse) -> Result<String, Failure> {
    response.extra_fields().id_token.clone().ok_or_else(|| {
        Failure::new(Exit::Failed, "the issuer returned no ID token").hint("allow the `openid` scope for the client")
    })
}

/// Returns the `nonce` claim of an ID token. The cluster verifies the signature, which covers it.
fn nonce_of(token: &str) -> Option<String> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let claims: serde_json::Value = serde_json::from_slice(&claims).ok()?;
    claims.get("nonce")?.as_str().map(str::to_owned)
}

fn to_failure<T: ErrorResponse + 'static>(error: RequestTokenError<HttpsError, T>) -> Failure {
    let (exit, reason) = match error {
        RequestTokenError::ServerResponse(response) => (Exit::Denied, format!("the issuer refused it: {response}")),
        RequestTokenError::Request(error) => (Exit::Unavailable, format!("cannot reach the issuer: {error}")),
        // The body may contain tokens, so do not print it.
        RequestTokenError::Parse(..) => (Exit::Failed, "the issuer's response is malformed".to_owned()),
        RequestTokenError::Other(reason) => (Exit::Failed, reason),
    };
    Failure::new(exit, format!("the login failed: {}", printable(&reason)))
}

/// Prints the URL of the login page, and opens it in a browser.
fn show_page(url: &Url, use_browser: bool) {
    note(&format!("open this URL to log in:\n{url}"));
    // Other schemes would let the issuer start arbitrary local programs.
    if use_browser && url.scheme() == "https" {
        browser::open(url);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nonce_is_read_from_the_claims() {
        let nonce = |claims: &str| nonce_of(&format!("e30.{}.c2ln", URL_SAFE_NO_PAD.encode(claims)));
        assert_eq!(nonce(r#"{"nonce": "n"}"#).as_deref(), Some("n"));
        assert_eq!([nonce("{}"), nonce(r#"{"nonce": 1}"#), nonce_of("opaque")], [None, None, None]);
    }

    #[test]
    fn discovery_rejects_another_issuer_and_plain_http() {
        let accepts = |issuer: &str, endpoint: &str| {
            let document = serde_json::json!({
                "issuer": issuer, "authorization_endpoint": endpoint, "token_endpoint": "https://idp/token",
            });
            Metadata::parse(document.to_string().as_bytes(), "https://idp").is_ok()
        };
        assert!(accepts("https://idp", "https://idp/auth"));
        assert!(!accepts("https://other", "https://idp/auth"));
        assert!(!accepts("https://idp", "http://idp/auth"));
    }
}
