//! The two actions of STS that clients need for KMS. Requests are forms, and responses are XML.

use std::collections::BTreeMap;

use gateway::Client;
use gateway::aws::Account;
use http::StatusCode;
use kernel::wire::time::{duration, time};
use proto::access::v1::{CreateAwsCredentialsRequest, LoginWithRoleRequest};
use types::limits::{ACCESS_TOKEN_TTL_MAX, BEARER_BYTES_MAX};
use types::{Millis, Reason, Refusal};

use crate::arn::parse_arn;
use crate::call::Call;
use crate::error::Error;

/// The action that needs no signature.
pub(crate) const ASSUME_ROLE: &str = "AssumeRoleWithWebIdentity";
/// The actions that are served.
pub(crate) const ACTIONS: [&str; 2] = [ASSUME_ROLE, "GetCallerIdentity"];
const XML_NAMESPACE: &str = "https://sts.amazonaws.com/doc/2011-06-15/";
/// The role with which a token acts as its own identity.
const OWN_ROLE: &str = "self";
const PARAMETERS_MAX: usize = 64;

/// The parameters in a request's query and body.
pub(crate) struct Form(BTreeMap<String, String>);

/// The parameters of AssumeRoleWithWebIdentity.
pub(crate) struct WebIdentity {
    account: Account,
    pub(crate) role: String,
    pub(crate) token: String,
    pub(crate) ttl: Option<Millis>,
}

impl Form {
    pub(crate) fn parse(query: &str, body: &[u8]) -> Result<Self, Error> {
        let mut parameters = BTreeMap::new();
        for (name, value) in form_urlencoded::parse(query.as_bytes()).chain(form_urlencoded::parse(body)) {
            if parameters.len() == PARAMETERS_MAX || parameters.insert(name.into_owned(), value.into_owned()).is_some()
            {
                return Err(Error::invalid("the request repeats a parameter, or has too many"));
            }
        }
        Ok(Self(parameters))
    }

    /// Returns the parameters that name the action and the role, with their values.
    pub(crate) fn names(&self) -> impl Iterator<Item = (&str, &str)> {
        ["Action", "RoleArn"].into_iter().filter_map(|name| Some((name, self.0.get(name)?.as_str())))
    }

    /// Returns the action, if it is served.
    pub(crate) fn action(&self) -> Result<&'static str, Error> {
        let action = self.0.get("Action").map_or("", String::as_str);
        ACTIONS.into_iter().find(|known| *known == action).ok_or_else(|| {
            let message = "this port serves AWS KMS, and of STS only AssumeRoleWithWebIdentity and GetCallerIdentity";
            Error::new("InvalidAction", message)
        })
    }

    /// Reads the parameters of AssumeRoleWithWebIdentity.
    pub(crate) fn into_web_identity(mut self) -> Result<WebIdentity, Error> {
        let mut take = |name| self.0.remove(name).unwrap_or_default();
        let arn = take("RoleArn");
        let token = take("WebIdentityToken");
        let seconds = take("DurationSeconds");
        // Audit records name the identity, not a session name that the caller chose.
        let is_unused = |(name, value): &(&String, &String)| {
            !value.is_empty() && !["Action", "Version", "RoleSessionName"].contains(&name.as_str())
        };
        if let Some((name, _)) = self.0.iter().find(is_unused) {
            return Err(Error::invalid(format!(
                "`{name:.64}` is not supported: the credentials have the roles of their identity, from `chancery role grant`"
            )));
        }
        let role =
            parse_arn(&arn, "iam").and_then(|(account, resource)| Some((account, resource.strip_prefix("role/")?)));
        let (account, role) = role.ok_or_else(|| {
            Error::invalid(
                "`RoleArn` must be `arn:aws:iam::NAMESPACE:role/self`, or have a login role instead of `self`",
            )
        })?;
        let ttl = seconds.parse().ok().map(Millis::from_secs);
        let ttl = ttl.filter(|ttl| (Millis::from_secs(900)..=ACCESS_TOKEN_TTL_MAX).contains(ttl));
        if ttl.is_none() && !seconds.is_empty() {
            return Err(Error::invalid("`DurationSeconds` must be a number from 900 to 43200"));
        }
        // Clients send a token file as it is, with its final newline.
        let token = token.trim().to_owned();
        if !(1..=BEARER_BYTES_MAX).contains(&token.len()) {
            return Err(Error::invalid(format!("`WebIdentityToken` must have 1 to {BEARER_BYTES_MAX} bytes")));
        }
        Ok(WebIdentity { account, role: role.to_owned(), token, ttl })
    }
}

/// Exchanges a token for credentials, and returns the elements of the result. `client` has no credential.
pub(crate) async fn assume_role(
    client: &mut Client,
    WebIdentity { account, role, token, ttl }: WebIdentity,
) -> Result<String, Error> {
    if role == OWN_ROLE {
        client.use_token(&token);
    } else {
        let request = LoginWithRoleRequest { jwt: token, ..Default::default() };
        client.log_in_with_role(&role, request).await.map_err(token_error)?;
    }
    let request = CreateAwsCredentialsRequest { ttl: ttl.map(duration), ..Default::default() };
    let created = client.create_aws_credentials(&account, request).await.map_err(token_error)?;
    let expires = time("expire_time", &created.expire_time.unwrap_or_default())?;
    let credentials = elements(&[
        ("AccessKeyId", &created.access_key_id),
        ("SecretAccessKey", &created.secret_access_key),
        ("SessionToken", &created.session_token),
        ("Expiration", &expires.to_rfc3339()),
    ]);
    let (user_id, arn) = assumed_role(&created.account_id, &created.principal, &created.access_key_id);
    let user = elements(&[("AssumedRoleId", &user_id), ("Arn", &arn)]);
    Ok(format!("<Credentials>{credentials}</Credentials><AssumedRoleUser>{user}</AssumedRoleUser>"))
}

/// Returns the elements of the result of GetCallerIdentity.
pub(crate) async fn caller_identity(call: &Call<'_>) -> Result<String, Error> {
    let account = call.client.aws_account_id().await?.unwrap_or_default();
    let (user_id, arn) = assumed_role(&account, &call.principal.to_string(), &call.access_key_id);
    Ok(elements(&[("UserId", &user_id), ("Account", &account), ("Arn", &arn)]))
}

/// Returns the status and the body of the response to `action`.
pub(crate) fn encode(result: Result<(&str, String), Error>, request_id: &str) -> (StatusCode, String) {
    let request_id = elements(&[("RequestId", request_id)]);
    let xmlns = format!("xmlns=\"{XML_NAMESPACE}\"");
    let error = match result {
        Ok((action, result)) => {
            let content = format!("<{action}Result>{result}</{action}Result><ResponseMetadata>{request_id}");
            return (
                StatusCode::OK,
                format!("<{action}Response {xmlns}>{content}</ResponseMetadata></{action}Response>"),
            );
        }
        Err(error) => error,
    };
    let (code, status) = match error.name {
        "AccessDeniedException" => ("AccessDenied", StatusCode::FORBIDDEN),
        "InvalidSignatureException" => ("SignatureDoesNotMatch", StatusCode::FORBIDDEN),
        "UnrecognizedClientException" => ("InvalidClientTokenId", StatusCode::FORBIDDEN),
        "ExpiredTokenException" => ("ExpiredToken", StatusCode::FORBIDDEN),
        "MissingAuthenticationTokenException" => ("MissingAuthenticationToken", StatusCode::FORBIDDEN),
        "ValidationException" | "KMSInvalidStateException" => ("ValidationError", error.status),
        "KMSInternalException" => ("InternalFailure", error.status),
        name => (name.trim_end_matches("Exception"), error.status),
    };
    let source = if status.is_server_error() { "Receiver" } else { "Sender" };
    let error = elements(&[("Type", source), ("Code", code), ("Message", &error.message)]);
    (status, format!("<ErrorResponse {xmlns}><Error>{error}</Error>{request_id}</ErrorResponse>"))
}

fn token_error(refusal: Refusal) -> Error {
    if !matches!(refusal.reason, Reason::CredentialRejected | Reason::TokenRejected) {
        return refusal.into();
    }
    let message = "the token is invalid, expired or revoked, or the role does not accept it: `role/self` needs the \
                   audience that `chancery auth whoami` shows, and any other role must be in `chancery auth login-role \
                   list`";
    Error::new("InvalidIdentityToken", message)
}

/// Returns the user ID and the ARN of a session. Its name is the end of the principal, in AWS's characters.
fn assumed_role(account: &str, principal: &str, access_key_id: &str) -> (String, String) {
    let is_allowed = |character: char| character.is_ascii_alphanumeric() || "_+=,.@-".contains(character);
    let name = principal.trim_start_matches("spiffe://").replace(|character| !is_allowed(character), ".");
    let name = name.get(name.len().saturating_sub(64)..).unwrap_or_default();
    let role = match *principal.split('/').collect::<Vec<_>>() {
        ["spiffe:", "", _, "ns", _, "login", role] => role,
        _ => OWN_ROLE,
    };
    (format!("{access_key_id}:{name}"), format!("arn:aws:sts::{account}:assumed-role/{role}/{name}"))
}

/// Encodes text elements. XML cannot contain most control characters.
fn elements(elements: &[(&str, &str)]) -> String {
    let escape = |text: &str| {
        let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        text.replace(|character: char| character.is_control() || matches!(character, '\u{fffe}' | '\u{ffff}'), "?")
    };
    elements.iter().map(|(name, text)| format!("<{name}>{}</{name}>", escape(text))).collect()
}
