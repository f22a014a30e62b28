//! Reads requests, and routes them by path.

use axum::Router;
use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use gateway::{Client, Gateway};
use http::header::{CACHE_CONTROL, CONTENT_LENGTH, CONTENT_TYPE, RETRY_AFTER, X_CONTENT_TYPE_OPTIONS};
use http::request::Parts;
use http::{HeaderValue, StatusCode};
use kernel::http::has_media_type;
use percent_encoding::percent_decode_str;
use types::Reason;
use types::limits::REQUEST_TIMEOUT;

use crate::call::{Call, Method};
use crate::fields::Fields;
use crate::reply::{Error, Reply};
use crate::{auth, pki, sys, transit};

const FORM: &str = "application/x-www-form-urlencoded";

/// Returns the routes of the Vault listener.
pub fn router(gateway: Gateway) -> Router {
    gateway.serve_vault(|client, head, body| Box::pin(serve(client, head, body, false)))
}

/// Returns the routes of PKI mounts that need no token, for a listener without TLS. Certificates that Vault issued
/// often have `http` URLs.
pub fn public_router(gateway: Gateway) -> Router {
    gateway.serve_vault(|client, head, body| Box::pin(serve(client, head, body, true)))
}

/// Describes every route for tests, as in `Write transit ["encrypt", name]`. The first that matches a request serves
/// it.
pub fn routes() -> impl Iterator<Item = String> {
    let tables = [("sys", sys::ROUTES), ("auth", auth::ROUTES), ("transit", transit::ROUTES), ("pki", pki::ROUTES)];
    let describe = |(prefix, table): (&'static str, &'static [(Method, &str)])| {
        table.iter().map(move |(method, pattern)| format!("{method:?} {prefix} {pattern}"))
    };
    tables.into_iter().flat_map(describe)
}

async fn serve(client: &mut Client, head: &Parts, body: Body, is_public: bool) -> Response {
    let result = tokio::time::timeout(REQUEST_TIMEOUT.to_std(), handle(client, head, body, is_public)).await;
    let result = result.unwrap_or_else(|_| {
        Err(Error::new(StatusCode::SERVICE_UNAVAILABLE, "the request timed out and may have taken effect"))
    });
    let mut response = result.map_err(Error::with_engine_advice).unwrap_or_else(|error| {
        let (status, media_type, body) = error.encode();
        let retry_after = error.retry_after.map(|value| [(RETRY_AFTER, value)]);
        (status, [(CONTENT_TYPE, media_type)], retry_after, body).into_response()
    });
    let headers = [(CACHE_CONTROL, "no-store"), (X_CONTENT_TYPE_OPTIONS, "nosniff")];
    response.headers_mut().extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

pub(crate) async fn handle(client: &mut Client, head: &Parts, body: Body, is_public: bool) -> Result<Response, Error> {
    let mut body = client.read_body(body).await?;
    let _reservation = client.reserve(Fields::parsed_size(&body)?)?;
    let path = full_path(head)?;
    let ocsp_request = match head.uri.path().rsplit_once("/ocsp/") {
        // A DER sequence starts with this byte, and JSON fields do not.
        _ if path.ends_with("/ocsp") && body.starts_with(&[0x30]) => std::mem::take(&mut body),
        // Unlike `path`, this keeps the repeated slashes of base64.
        Some((_, text)) => percent_decode_str(text).collect(),
        None => Vec::new(),
    };
    let (method, fields) = method_and_fields(head, &body)?;
    drop(body);
    let mut call = Call { client, method, fields, ocsp_request, warnings: Vec::new() };
    let reply =
        if is_public { Box::pin(route_public(&mut call, &path)).await? } else { route(&mut call, &path).await? };
    if let Reply::Stream(media_type, size, body) = reply {
        let length = size.map(|size| [(CONTENT_LENGTH, size)]);
        return Ok(([(CONTENT_TYPE, media_type)], length, body).into_response());
    }
    call.warnings.extend(call.fields.unused_warning());
    let (status, media_type, mut body) = reply.encode(call.warnings);
    if let Some(reservation) = call.client.reserve(body.len())? {
        body = reservation.attach(body);
    }
    Ok((status, [(CONTENT_TYPE, media_type)], body).into_response())
}

/// Returns the path below `/v1/`, without slashes at its ends. As in Vault, a namespace header is a prefix of the path.
fn full_path(head: &Parts) -> Result<String, Error> {
    let path = head.uri.path().strip_prefix("/v1/");
    let path = path.ok_or_else(|| Error::unsupported_path("this port serves only the Vault API, below `/v1/`"))?;
    let namespace = head.headers.get("x-vault-namespace").map_or(Ok(""), HeaderValue::to_str);
    let (Ok(namespace), Ok(path)) = (namespace, percent_decode_str(path).decode_utf8()) else {
        return Err(Error::invalid("the path or the namespace header is not valid text"));
    };
    let namespace = if namespace.trim_matches('/') == "root" { "" } else { namespace };
    let segments: Vec<_> = namespace.split('/').chain(path.split('/')).filter(|segment| !segment.is_empty()).collect();
    Ok(segments.join("/"))
}

fn method_and_fields(head: &Parts, body: &[u8]) -> Result<(Method, Fields), Error> {
    if head.headers.get("x-vault-wrap-ttl").is_some_and(|ttl| !["", "0", "0s"].iter().any(|off| ttl == off)) {
        return Err(Error::invalid("response wrapping is not supported: send the request without a wrap TTL"));
    }
    let method = match head.method.as_str() {
        // curl labels JSON as a form too.
        "POST" | "PUT" if has_media_type(&head.headers, FORM) && is_form(body) => {
            return Ok((Method::Write, Fields::from_query(&String::from_utf8_lossy(body))));
        }
        "POST" | "PUT" => return Ok((Method::Write, Fields::from_body(body)?)),
        // Every write to an issuer keeps the options that it omits.
        "PATCH" if head.uri.path().rsplit('/').nth(1) == Some("issuer") => {
            return Ok((Method::Write, Fields::from_body(body)?));
        }
        "GET" | "HEAD" => Method::Read,
        "LIST" => Method::List,
        "DELETE" => Method::Delete,
        "PATCH" => {
            let message = "unsupported operation: PATCH is not supported, so write all fields with POST";
            return Err(Error::new(StatusCode::METHOD_NOT_ALLOWED, message));
        }
        _ => return Err(Error::unsupported_method()),
    };
    let mut fields = Fields::from_query(head.uri.query().unwrap_or_default());
    let is_list = fields.bool("list")? == Some(true) && method == Method::Read;
    Ok((if is_list { Method::List } else { method }, fields))
}

fn is_form(body: &[u8]) -> bool {
    body.contains(&b'=') && !matches!(body.trim_ascii_start().first(), Some(b'{' | b'['))
}

async fn route(call: &mut Call<'_>, path: &str) -> Result<Reply, Error> {
    let segments: Vec<&str> = path.split('/').collect();
    // No mount has these segments, so a path that has one before any mount is in the Vault namespace before it.
    let system = segments.iter().position(|segment| matches!(*segment, "sys" | "auth"));
    let system = system.map(|position| segments.split_at(position));
    // The routes that need no token must not depend on which mounts exist.
    if let Some((_, ["sys", name])) = system
        && call.method == Method::Read
        && sys::STATUS_ROUTES.contains(name)
    {
        return Box::pin(sys::handle(call, &[*name], "")).await;
    }
    call.client.check_accepting()?;
    if let Some((namespace, ["auth", rest @ ..])) = system
        && rest.contains(&"login")
    {
        return Box::pin(auth::handle(call, rest, &namespace.join("/"))).await;
    }
    let system = system.filter(|_| !call.client.has_mount(path));
    let result = match system {
        // Vault's Go client reads `sys/auth/METHOD` under this other path.
        Some((_, ["sys", "mounts", "auth", ..])) => Box::pin(sys::handle(call, &["auth"], "")).await,
        Some((namespace, ["sys", rest @ ..])) => Box::pin(sys::handle(call, rest, &namespace.join("/"))).await,
        Some((namespace, [_, rest @ ..])) => Box::pin(auth::handle(call, rest, &namespace.join("/"))).await,
        _ => route_to_mount(call, path).await,
    };
    // An empty message says that a read found nothing, which is not a refusal.
    if let Some(error) = result.as_ref().err().filter(|error| !error.message.is_empty()) {
        let is_unsupported = matches!(error.status, StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED);
        let reason =
            error.reason.unwrap_or(if is_unsupported { Reason::Unimplemented } else { Reason::InvalidArgument });
        match system {
            Some(_) => call.client.refuse(reason).await?,
            None => Box::pin(call.client.refuse_in_mount(path, reason)).await?,
        }
    }
    result.map_err(|error| if matches!(call.method, Method::Read | Method::List) { error.for_read() } else { error })
}

/// Ignores any token. All refusals are alike, so they do not reveal which mounts exist.
async fn route_public(call: &mut Call<'_>, path: &str) -> Result<Reply, Error> {
    call.client.use_no_credential();
    call.client.check_accepting()?;
    let hide = |error: Error| if error.status.is_server_error() { error } else { Error::not_found() };
    let (mount, rest) = call.client.find_mount(path).await?.ok_or_else(Error::not_found)?;
    let engine = pki::Engine { mount: &mount, issuer: mount.issuer().ok_or_else(Error::not_found)? };
    pki::handle(call, &rest.split('/').collect::<Vec<_>>(), engine).await.map_err(hide)
}

async fn route_to_mount(call: &mut Call<'_>, path: &str) -> Result<Reply, Error> {
    let Some((mount, rest)) = call.client.find_mount(path).await? else {
        // These are the paths of identities and of versioned secrets.
        let is_stored = path.starts_with("identity/") || path.contains("/data/") || path.contains("/metadata/");
        let error = if is_stored { Error::stays_in_vault } else { Error::unsupported_path };
        return Err(error(sys::NO_MOUNT));
    };
    let operation = match call.method {
        Method::Read => "read",
        Method::List => "list",
        Method::Write => "update",
        Method::Delete => "delete",
    };
    call.client.set_vault_request(operation, path);
    let rest: Vec<&str> = rest.split('/').collect();
    match mount.issuer() {
        Some(issuer) => Box::pin(pki::handle(call, &rest, pki::Engine { mount: &mount, issuer })).await,
        None => {
            // Some clients repeat the path's parameters in the body.
            call.fields.value("name");
            transit::handle(call, &rest, &mount).await
        }
    }
}
