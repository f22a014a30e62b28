//! The request that a page handles: its user, its parameters and its API calls.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::body::to_bytes;
use axum::extract::{FromRequest, FromRequestParts as _, RawPathParams, Request};
use axum::response::{IntoResponse as _, Redirect, Response};
use http::Method;
use prost::Message;
use prost_types::Duration;
use proto::rpc::Rpc;
use types::limits::CONSOLE_FORM_BYTES_MAX;
use types::{Action, CheckName, ExceptionName, KeyName, Millis, NamespaceName, RequestId};

use super::access::Access;
use super::failure::Failure;
use super::view::{Field, Form};
use crate::Console;
use crate::cookie::Cookie;
use crate::guard::RequestInfo;
use crate::public::not_found;
use crate::session::Session;

/// How long the result of a change waits for the next page.
const RESULT_LIFETIME: Millis = Millis::from_secs(30);

/// The header with which the script marks a live update.
const REFRESH_HEADER: &str = "x-console-refresh";

/// One request of a logged-in user.
pub(crate) struct Context {
    pub(crate) session: Session,
    pub(crate) access: Access,
    /// The path of the URL, without the query.
    pub(crate) path: String,
    /// Whether the request submits a form. Only such a request has passed the CSRF check and may change anything.
    pub(crate) is_post: bool,
    /// Whether the request is a live update, for which only the live sections need to be loaded.
    pub(crate) is_refresh: bool,
    /// The result of the change that redirected to this page.
    pub(crate) result: Option<String>,
    /// Carries the result across the redirect. A link cannot set a cookie, so it cannot forge a result.
    result_cookie: Cookie,
    /// The parameters from the path, and from the query or the submitted form.
    params: BTreeMap<String, String>,
    /// Set once a call fails in a way that repeating it does not fix.
    refused: AtomicBool,
}

impl FromRequest<Console> for Context {
    type Rejection = Response;

    async fn from_request(request: Request, console: &Console) -> Result<Self, Response> {
        let (mut parts, body) = request.into_parts();
        let session = Session::from_request_parts(&mut parts, console).await?;
        let path_params = RawPathParams::from_request_parts(&mut parts, console).await.map_err(|_| not_found())?;
        let path = parts.uri.path().to_owned();
        let is_post = parts.method == Method::POST;
        let is_refresh = parts.headers.contains_key(REFRESH_HEADER);
        let body = to_bytes(body, CONSOLE_FORM_BYTES_MAX).await.map_err(|_| not_found())?;
        let info = parts.extensions.get::<Arc<RequestInfo>>().ok_or_else(not_found)?;
        let result_cookie = Cookie::new("result", info.cluster.key_hash, &console.listener);
        let result = result_cookie
            .read(&parts.headers)
            .filter(|_| !is_refresh)
            .and_then(|value| form_urlencoded::parse(value.as_bytes()).next().map(|(text, _)| text.into_owned()));
        let input: &[u8] = if is_post { &body } else { parts.uri.query().unwrap_or_default().as_bytes() };
        let mut params: BTreeMap<String, String> = form_urlencoded::parse(input).into_owned().collect();
        params.extend(path_params.iter().map(|(name, value)| (name.to_owned(), value.to_owned())));
        // Without the script, a button posts the form only to update its command.
        let is_post = is_post && !params.contains_key("preview");
        let access = Access::new(&session.who);
        let refused = AtomicBool::new(false);
        let context = Self { session, access, path, is_post, is_refresh, result, result_cookie, params, refused };
        if context.has_valid_names() { Ok(context) } else { Err(not_found()) }
    }
}

impl Context {
    /// Returns a parameter without surrounding spaces. It is empty if the request does not have it.
    pub(crate) fn param(&self, name: &str) -> &str {
        self.raw_param(name).trim()
    }

    /// Returns a parameter exactly as it was sent.
    pub(crate) fn raw_param(&self, name: &str) -> &str {
        self.optional_param(name).unwrap_or_default()
    }

    /// Returns a parameter exactly as it was sent, if it was.
    pub(crate) fn optional_param(&self, name: &str) -> Option<&str> {
        self.params.get(name).map(String::as_str)
    }

    /// Returns the lines of a parameter that are not empty.
    pub(crate) fn lines(&self, name: &str) -> Vec<String> {
        self.param(name).lines().map(str::trim).filter(|line| !line.is_empty()).map(str::to_owned).collect()
    }

    /// Parses a parameter that has one `name=value` pair on each line, for a call of `action`.
    pub(crate) fn pairs(&self, name: &str, action: Action) -> Result<BTreeMap<String, String>, Failure> {
        let mut pairs = BTreeMap::new();
        for line in self.lines(name) {
            let invalid = || Failure::invalid(action, format!("`{line}` is not a pair: use name=value"));
            let (name, value) = line.split_once('=').ok_or_else(invalid)?;
            if pairs.insert(name.to_owned(), value.to_owned()).is_some() {
                return Err(Failure::invalid(action, format!("`{name}` is given twice")));
            }
        }
        Ok(pairs)
    }

    /// Parses an optional duration, such as `90d`, for a call of `action`.
    pub(crate) fn duration(&self, name: &str, action: Action) -> Result<Option<Duration>, Failure> {
        if self.param(name).is_empty() {
            return Ok(None);
        }
        let millis = self.param(name).parse::<Millis>().map_err(|error| Failure::invalid(action, error.to_string()))?;
        millis.to_std().try_into().map(Some).map_err(|_| Failure::invalid(action, "the duration is too long"))
    }

    /// Creates a text field with the value that the request has for it.
    pub(crate) fn field(&self, name: &'static str, label: &'static str) -> Field {
        Field::text(name, label, self.param(name))
    }

    /// Returns this page's URL with some parameters replaced.
    pub(crate) fn url_with(&self, changes: &[(&str, &str)]) -> String {
        let mut params: BTreeMap<&str, &str> = self.params.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
        params.extend(changes.iter().copied());
        url(&self.path, &params.into_iter().collect::<Vec<_>>())
    }

    /// Calls the API as the user.
    pub(crate) async fn call<Q: Rpc + Message>(&self, request: Q) -> Result<Q::Response, Failure> {
        let action = const { Action::of_rpc(Q::PATH) };
        let result = self.session.call(request).await.map_err(|refusal| Failure { action, refusal });
        if result.as_ref().is_err_and(|failure| !failure.is_transient()) {
            self.refused.store(true, Ordering::Relaxed);
        }
        result
    }

    /// Returns whether loading the page again is harmless. Repeating a denied call would look like probing.
    pub(crate) fn is_repeatable(&self) -> bool {
        !self.is_post && !self.refused.load(Ordering::Relaxed)
    }

    /// Returns the idempotency key of the submitted form.
    pub(crate) fn request_id(&self) -> String {
        self.param("request_id").to_owned()
    }

    /// Creates a form that posts to this page. `command` is its equivalent, to which fields add their arguments.
    /// `failure` is the result of the previous submission, if there was one.
    pub(crate) fn change_form(&self, submit: &str, command: &str, failure: Option<&Failure>) -> Form {
        // The change may have been committed, so the retry must have the same ID.
        let is_retry = failure.is_some_and(Failure::is_transient);
        let request_id = if is_retry { self.request_id() } else { self.generate_request_id() };
        let form = Form { command: command.to_owned(), ..Form::post(&self.path, submit) };
        form.hidden("csrf", &self.session.csrf_token).hidden("request_id", &request_id)
    }

    /// Redirects to `location`, which shows `result` once.
    pub(crate) fn redirect(&self, location: &str, result: &str) -> Response {
        let value: String = form_urlencoded::byte_serialize(result.as_bytes()).collect();
        let mut response = Redirect::to(location).into_response();
        self.result_cookie.set(&mut response, &value, RESULT_LIFETIME);
        response
    }

    /// Deletes the result, if there is one, once `response` shows it.
    pub(crate) fn clear_result(&self, response: &mut Response) {
        if self.result.is_some() {
            self.result_cookie.clear(response);
        }
    }

    /// Generates a UUIDv7 (RFC 9562 §5.7).
    fn generate_request_id(&self) -> String {
        let random = u128::from_be_bytes(crypto::entropy::array());
        let random_a = random & (0xfff << 64);
        let random_b = random & ((1 << 62) - 1);
        let uuid = (u128::from(self.session.now.0) << 80) | (7 << 76) | random_a | (2 << 62) | random_b;
        RequestId(uuid.to_be_bytes()).to_string()
    }

    /// Checks the parameters that pages put into headings, links and commands to copy.
    fn has_valid_names(&self) -> bool {
        let namespace = self.param("ns");
        let key = self.param("key");
        let id = self.param("id");
        let check = self.param("check");
        let exception = self.param("exception");
        (namespace.is_empty() || NamespaceName::parse(namespace).is_ok())
            && (key.is_empty() || KeyName::parse(key).is_ok())
            && (check.is_empty() || CheckName::parse(check).is_ok())
            && (exception.is_empty() || ExceptionName::parse(exception).is_ok())
            && (id.is_empty() || id.parse::<u64>().is_ok())
            && self.param("serial").bytes().all(|digit| digit.is_ascii_hexdigit())
    }
}

/// Builds a URL from a path and the parameters that are not empty.
pub(crate) fn url(path: &str, params: &[(&str, &str)]) -> String {
    let params = params.iter().filter(|(_, value)| !value.is_empty());
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(params).finish();
    if query.is_empty() { path.to_owned() } else { format!("{path}?{query}") }
}
