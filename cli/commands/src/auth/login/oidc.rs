//! Obtains an ID token from an OpenID Connect provider, with the authorization code flow (RFC 8252) or the device flow
//! (RFC 8628). The cluster verifies the token.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chancery_client::proto::access::v1::{LoginOption, LoginRequest};
use cli_common::output::{note, printable};
use cli_common::{Exit, Failure};
use oauth2::basic::{
    BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse, BasicTokenType,
};
use oauth2::{
    AuthType, AuthUrl, AuthorizationCode, ClientId, ClientSecret, CsrfToken, DeviceAuthorizationUrl, ErrorResponse,
    ExtraTokenFields, HttpRequest, HttpResponse, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, RequestTokenError,
    Scope, StandardDeviceAuthorizationResponse, StandardRevocableToken, StandardTokenResponse, TokenResponse as _,
    TokenUrl,
};
use rustls::ClientConfig;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use transport::https::{self, GetRequest, HttpsError};
use types::SpkiHash;
use url::Url;

use super::callback::Callback;
use crate::shared::browser;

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

/// A provider whose endpoints are known.
pub(super) struct Provider {
    metadata: Metadata,
    client: OAuthClient,
    scopes: Vec<Scope>,
    tls: Arc<ClientConfig>,
}

/// The fields that we use of a provider's discovery document (OpenID Connect Discovery §3).
#[derive(Deserialize)]
struct Metadata {
    issuer: String,
    authorization_endpoint: AuthUrl,
    token_endpoint: TokenUrl,
    device_authorization_endpoint: Option<DeviceAuthorizationUrl>,
}

/// The field that OpenID Connect adds to a token response.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct IdTokenField {
    id_token: Option<String>,
}

impl ExtraTokenFields for IdTokenField {}

impl Provider {
    /// Fetches the discovery document of a provider. Trusts its CA certificates and the system's roots.
    pub(super) async fn discover(provider: LoginOption) -> Result<Self, Failure> {
        let LoginOption { name: _, url, client_id, scopes, ca_certificates, public_client_secret } = provider;
        let roots = ca_certificates.into_iter().map(CertificateDer::from);
        let tls = https::tls_from_roots(roots.chain(rustls_native_certs::load_native_certs().certs))
            .map_err(|error| Failure::new(Exit::Failed, error.to_string()))?;
        let location = format!("{}/.well-known/openid-configuration", url.trim_end_matches('/'));
        let failed = |exit, reason: String| Failure::new(exit, printable(&format!("`{location}`: {reason}")));
        let response = https::get(request(&location, &tls)).await;
        let response = response.map_err(|error| failed(Exit::Unavailable, error.to_string()))?;
        if response.status != 200 {
            return Err(failed(
                Exit::Unavailable,
                format!("the identity provider responded with HTTP {}", response.status),
            ));
        }
        let metadata = Metadata::parse(&response.body, &url).map_err(|reason| failed(Exit::Failed, reason))?;
        let scopes = scopes.into_iter().map(Scope::new).collect();
        let mut client = OAuthClient::new(ClientId::new(client_id)).set_auth_type(AuthType::RequestBody);
        if !public_client_secret.is_empty() {
            client = client.set_client_secret(ClientSecret::new(public_client_secret));
        }
        Ok(Self { metadata, client, scopes, tls })
    }

    /// Runs the authorization code flow with a listener on `port`, and returns the request for the cluster.
    pub(super) async fn code_flow(
        &self,
        cluster_key: SpkiHash,
        host: &str,
        port: u16,
        use_browser: bool,
        reauthenticate: bool,
    ) -> Result<LoginRequest, Failure> {
        let state = random_text();
        let (challenge, verifier) = generate_pkce();
        // Name the cluster, so that its nodes cannot use the ID token at another cluster with the same provider.
        let nonce = format!("{}{:.32}", cluster_key.login_nonce_prefix(), random_text());
        let callback = Callback::listen(port, state.clone(), self.metadata.issuer.clone()).await?;
        let redirect_url = RedirectUrl::new(callback.redirect_url(host));
        let client = self
            .client
            .clone()
            .set_auth_uri(self.metadata.authorization_endpoint.clone())
            .set_token_uri(self.metadata.token_endpoint.clone())
            .set_redirect_uri(redirect_url.map_err(|error| Failure::new(Exit::Failed, error.to_string()))?);
        let mut authorization = client
            .authorize_url(|| CsrfToken::new(state))
            .add_scopes(self.scopes.clone())
            .set_pkce_challenge(challenge)
            .add_extra_param("nonce", nonce.clone());
        if reauthenticate {
            // `max_age` also makes the provider include `auth_time` (OpenID Connect Core §3.1.2.1).
            authorization = authorization.add_extra_param("prompt", "login").add_extra_param("max_age", "0");
        }
        let (url, _) = authorization.url();
        show_page(&url, use_browser);
        let code = tokio::time::timeout(BROWSER_TIMEOUT, callback.code()).await.map_err(|_| {
            Failure::new(Exit::Failed, "the browser did not complete the login in time")
                .hint("`chancery auth login --device`, if the browser runs on another machine")
        })??;
        let http = |request: HttpRequest| post(Arc::clone(&self.tls), request);
        let exchange = client.exchange_code(AuthorizationCode::new(code)).set_pkce_verifier(verifier);
        let response = exchange.request_async(&http).await.map_err(to_failure)?;
        let login = login_request(&response, &self.scopes)?;
        if nonce_of(&login.id_token) != Some(nonce) {
            return Err(Failure::new(Exit::Denied, "the login failed: the ID token's nonce is for another login"));
        }
        Ok(login)
    }

    /// Runs the device flow, and returns the request for the cluster.
    pub(super) async fn device_flow(&self, use_browser: bool) -> Result<LoginRequest, Failure> {
        let endpoint = self.metadata.device_authorization_endpoint.clone().ok_or_else(|| {
            Failure::new(Exit::Usage, "the identity provider does not support the device flow")
                .hint("remove `--device`")
        })?;
        let client = self
            .client
            .clone()
            .set_device_authorization_url(endpoint)
            .set_token_uri(self.metadata.token_endpoint.clone());
        let http = |request: HttpRequest| post(Arc::clone(&self.tls), request);
        // RFC 8628 has no PKCE, but Keycloak requires it if the client enforces PKCE. Other providers ignore it.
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
        login_request(&response, &self.scopes)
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
    builder.body(with_numeric_durations(response.body)).map_err(|error| HttpsError::Http(error.to_string()))
}

/// Converts the durations that some providers send as strings, such as `"expires_in": "3599"`, to numbers.
fn with_numeric_durations(body: Vec<u8>) -> Vec<u8> {
    let Ok(mut response) = serde_json::from_slice::<Value>(&body) else { return body };
    for name in ["expires_in", "interval"] {
        if let Some(field) = response.get_mut(name)
            && let Some(seconds) = field.as_str().and_then(|text| text.parse::<u64>().ok())
        {
            *field = seconds.into();
        }
    }
    response.to_string().into_bytes()
}

fn login_request(response: &TokenResponse, scopes: &[Scope]) -> Result<LoginRequest, Failure> {
    let id_token = response.extra_fields().id_token.clone().ok_or_else(|| {
        Failure::new(Exit::Failed, "the identity provider returned no ID token")
            .hint("allow the `openid` scope for the client")
    })?;
    // The cluster chooses the scopes, and must not obtain a token for an API by asking for one such as `Mail.Read`.
    let is_for_api = scopes.iter().any(|scope| scope.contains(['/', '.']));
    let access_token = if is_for_api { String::new() } else { response.access_token().secret().clone() };
    Ok(LoginRequest { id_token, access_token, ..Default::default() })
}

/// Returns the `nonce` claim of an ID token. The cluster verifies the signature, which covers it.
fn nonce_of(token: &str) -> Option<String> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let claims: Value = serde_json::from_slice(&claims).ok()?;
    claims.get("nonce")?.as_str().map(str::to_owned)
}

fn to_failure<T: ErrorResponse + 'static>(error: RequestTokenError<HttpsError, T>) -> Failure {
    let (exit, reason) = match error {
        RequestTokenError::ServerResponse(response) => {
            (Exit::Denied, format!("the identity provider refused it: {response}"))
        }
        RequestTokenError::Request(error) => {
            (Exit::Unavailable, format!("cannot reach the identity provider: {error}"))
        }
        // The body may contain tokens, so do not print it.
        RequestTokenError::Parse(..) => (Exit::Failed, "the identity provider's response is malformed".to_owned()),
        RequestTokenError::Other(reason) => (Exit::Failed, reason),
    };
    Failure::new(exit, format!("the login failed: {}", printable(&reason)))
}

/// Prints the URL of the login page, and opens it in a browser.
fn show_page(url: &Url, use_browser: bool) {
    note(&format!("open this URL to log in:\n{url}"));
    // Other schemes would let the provider start arbitrary local programs.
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
    fn durations_may_be_strings_and_api_tokens_stay_here() {
        let body = br#"{"access_token": "a", "token_type": "Bearer", "expires_in": "3599", "id_token": "i"}"#;
        assert!(serde_json::from_slice::<TokenResponse>(body).is_err());
        let response = serde_json::from_slice(&with_numeric_durations(body.to_vec())).expect("parses");
        for (scope, expected) in [("email", "a"), ("Mail.Read", ""), ("api://vault/all", "")] {
            let login = login_request(&response, &[Scope::new(scope.to_owned())]).expect("has an ID token");
            assert_eq!((login.id_token.as_str(), login.access_token.as_str()), ("i", expected));
        }
    }

    #[test]
    fn discovery_rejects_another_provider_and_plain_http() {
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
