//! Reads requests, and routes them by path.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use axum::Router;
use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use http::header::{CACHE_CONTROL, CONTENT_TYPE, RETRY_AFTER, X_CONTENT_TYPE_OPTIONS};
use http::request::Parts;
use http::{HeaderValue, StatusCode};
use kernel::http::{ApiConnection, HttpApi, has_media_type, is_from_web_page};
use kernel::pipeline::authn::Credentials;
use kernel::pipeline::operation::FindOperation;
use percent_encoding::percent_decode_str;
use state::rows::MountKind;
use types::limits::REQUEST_TIMEOUT;
use types::{Action, FrontEnd};

use crate::call::{Call, Method, ReadCrl, token_context};
use crate::fields::Fields;
use crate::reply::{Encoded, Error, Reply};
use crate::{auth, pki, sys, transit};

const FORM: &str = "application/x-www-form-urlencoded";

/// Returns the routes of the Vault listener.
pub fn router(http: HttpApi, find_operation: FindOperation, read_crl: ReadCrl) -> Router {
    Router::new().fallback(serve).with_state(Arc::new(VaultApi { http, find_operation, read_crl }))
}

struct VaultApi {
    http: HttpApi,
    find_operation: FindOperation,
    read_crl: ReadCrl,
}

async fn serve(State(api): State<Arc<VaultApi>>, request: Request) -> Response {
    let result = tokio::time::timeout(REQUEST_TIMEOUT.to_std(), api.handle(request)).await.unwrap_or_else(|_| {
        Err(Error::new(StatusCode::SERVICE_UNAVAILABLE, "the request timed out and may have taken effect"))
    });
    let ((status, media_type, body), retry_after) = match result {
        Ok(encoded) => (encoded, None),
        Err(error) => (error.encode(), error.retry_after),
    };
    let headers = [(CONTENT_TYPE, media_type), (CACHE_CONTROL, "no-store"), (X_CONTENT_TYPE_OPTIONS, "nosniff")];
    let headers = headers.map(|(name, value)| (name, HeaderValue::from_static(value)));
    let mut response = (status, headers, body).into_response();
    response.headers_mut().extend(retry_after.map(|value| (RETRY_AFTER, value)));
    response
}

impl VaultApi {
    async fn handle(&self, request: Request) -> Result<Encoded, Error> {
        let (head, body) = request.into_parts();
        let HttpApi { node, budget } = &self.http;
        let mut connection = ApiConnection::credentials(&head.extensions, FrontEnd::Vault);
        if is_from_web_page(&head.headers) {
            // A browser presents its client certificate for any page.
            connection = Credentials { source: connection.source, ..Credentials::anonymous(FrontEnd::Vault) };
        }
        let context = token_context(&connection, &head.headers);
        let credentials = context.credentials.clone();
        let (source, recognize) = (credentials.source, || credentials.recognize(node));
        ApiConnection::protect_if(&head.extensions, || recognize().is_some());

        let body = self.http.read_body(body, source, recognize).await?;
        let _reservation = budget.reserve_message(Fields::parsed_size(&body)?, source, recognize)?;
        let path = full_path(&head)?;
        let (method, fields) = method_and_fields(&head, &body)?;
        drop(body);
        let (find_operation, read_crl) = (self.find_operation, self.read_crl);
        let mut call = Call {
            node,
            method,
            fields,
            context,
            connection,
            warnings: Vec::new(),
            has_invoked: AtomicBool::new(false),
            find_operation,
            read_crl,
        };
        let reply = route(&mut call, &path).await?;
        call.warnings.extend(call.fields.unused_warning());
        let (status, media_type, mut body) = reply.encode(call.warnings);
        if let Some(reservation) = budget.reserve_message(body.len(), source, recognize)? {
            body = reservation.attach(body);
        }
        Ok((status, media_type, body))
    }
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
        && let Some(reply) = sys::status(call, name)
    {
        return reply;
    }
    call.node.accept_request(Action::ListMounts)?;
    if let Some((namespace, ["auth", rest @ ..])) = system
        && rest.contains(&"login")
    {
        return Box::pin(auth::handle(call, &namespace.join("/"), rest)).await;
    }
    let has_mount = |call: &Call<'_>| call.state().is_ok_and(|state| state.mount_of(path).is_some());
    let result = match system.filter(|_| !has_mount(call)) {
        Some((namespace, ["sys", rest @ ..])) => Box::pin(sys::handle(call, &namespace.join("/"), rest)).await,
        Some((namespace, [_, rest @ ..])) => Box::pin(auth::handle(call, &namespace.join("/"), rest)).await,
        _ => route_to_mount(call, path).await,
    };
    // Only a known caller may learn what is wrong, or that the mount exists. This also limits and audits the attempt.
    if result.is_err() && !*call.has_invoked.get_mut() {
        Box::pin(call.check_token()).await?;
    }
    result.map_err(|error| if matches!(call.method, Method::Read | Method::List) { error.for_read() } else { error })
}

async fn route_to_mount(call: &mut Call<'_>, path: &str) -> Result<Reply, Error> {
    let mut state = call.state()?;
    if state.mount_of(path).is_none() {
        // The mount may just have been created through another node. Only known callers can make this node ask the
        // leader, and only at a limited rate.
        Box::pin(call.check_token()).await?;
        state = call.node.unsealed()?.fresh_state().await.unwrap_or(state);
    }
    let Some((mount_path, mount, rest)) = state.mount_of(path) else {
        return Err(Error::unsupported_path(sys::NO_MOUNT));
    };
    let (mount, rest): (_, Vec<&str>) = (mount.clone(), rest.split('/').collect());
    drop(state);
    match &mount.kind {
        MountKind::Transit => transit::handle(call, mount_path, &mount, &rest).await,
        MountKind::Pki(issuer) => Box::pin(pki::handle(call, &mount, issuer, &rest)).await,
    }
}
