//! The SCIM 2.0 endpoint (RFC 7644), `/scim/v2/{provider}`. It translates each request to `ScimService`.
//!
//! Every change is a single call that names only what changes. Nothing is read first, so no update can be lost.

mod changes;
mod discovery;
mod error;
mod query;
mod resource;

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use http::header::{CONTENT_TYPE, HOST, LOCATION};
use http::request::Parts;
use http::{HeaderValue, Method, StatusCode};
use kernel::common::resource_name;
use kernel::http::{ApiConnection, HttpApi};
use kernel::pipeline;
use kernel::pipeline::context::RequestContext;
use kernel::pipeline::refused_request;
use kernel::pipeline::route::Route;
use percent_encoding::percent_decode_str;
use proto::access::v1 as wire;
use serde_json::Value;
use types::{FrontEnd, IdentityProviderName, Principal, Reason, Refusal};

use self::changes::{Changes, Parsed};
use self::error::ScimError;
use self::query::Parameters;
use crate::handlers::scim::filter::Kind;
use crate::limits::{REQUEST_TIMEOUT, SCIM_USERS_MAX};

const SCIM_JSON: &str = "application/scim+json";

/// Serves a request under `/scim/v2/`.
pub(super) async fn serve(State(api): State<Arc<HttpApi>>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let credentials = ApiConnection::credentials(&head.extensions, FrontEnd::Http);
    let context = RequestContext::new(credentials.with_route(Route::of_http(&head.method, &head.uri)), &head.headers);
    let result =
        tokio::time::timeout(REQUEST_TIMEOUT.to_std(), Box::pin(call(&api, context.clone(), &head, body))).await;
    let unaudited = result.as_ref().ok().and_then(|result| result.as_ref().err()?.unaudited);
    if let Some(reason) = unaudited {
        refused_request::record_public(&api.node, &context.credentials, reason).await;
    }
    let timed_out = || Refusal::new(Reason::NodeNotReady, "the request timed out and may have taken effect: retry it");
    result.unwrap_or_else(|_| Err(timed_out().into())).unwrap_or_else(|error| error.into_response())
}

/// Parses a request body in every way that the endpoint does, and returns whether any accepts it. For fuzzing.
#[must_use]
pub fn parse_scim_body(body: &[u8]) -> bool {
    let Ok(body) = parse_json(body) else { return false };
    let is_change = |kind| Changes::from_patch(kind, &body).1.is_ok() | Changes::from_resource(kind, &body).1.is_ok();
    is_change(Kind::User) | is_change(Kind::Group) | Parameters::from_search(&body).is_ok()
}

/// One request to a provider's endpoint.
struct Call<'a> {
    api: &'a HttpApi,
    context: RequestContext,
    /// `identityProviders/{provider}`.
    parent: String,
    /// The URL of the provider's endpoint.
    base_url: String,
}

async fn call(api: &HttpApi, context: RequestContext, head: &Parts, body: Body) -> Result<Response, ScimError> {
    let segments = head.uri.path().trim_start_matches("/scim/v2/").trim_end_matches('/').split('/');
    let segments: Vec<String> =
        segments.map(|text| percent_decode_str(text).decode_utf8_lossy().into_owned()).collect();
    let segments: Vec<&str> = segments.iter().map(String::as_str).collect();
    let (provider, path) = segments.split_first().ok_or_else(ScimError::no_such_path)?;
    let provider = IdentityProviderName::parse(provider).map_err(|_| ScimError::no_such_path())?;
    // Only this provider may make the node parse a large body.
    let recognize = || {
        context
            .credentials
            .recognize(&api.node)
            .filter(|(caller, _)| *caller == Principal::IdentityProvider(provider.clone()))
    };
    ApiConnection::protect_if(&head.extensions, || recognize().is_some());
    let body = api.read_body(body, context.credentials.source, recognize).await?;
    let host = head.uri.authority().map(|authority| authority.as_str());
    let host = host.or_else(|| head.headers.get(HOST)?.to_str().ok()).unwrap_or("localhost");
    let base_url = format!("https://{host}/scim/v2/{provider}");
    Call { api, context, parent: format!("identityProviders/{provider}"), base_url }.route(head, path, &body).await
}

impl Call<'_> {
    async fn route(&self, head: &Parts, path: &[&str], body: &[u8]) -> Result<Response, ScimError> {
        let (kind, rest) = match path {
            ["Users", rest @ ..] => (Kind::User, rest),
            ["Groups", rest @ ..] => (Kind::Group, rest),
            [".search"] if head.method == Method::POST => {
                return self.search(&[Kind::User, Kind::Group], &Parameters::from_search(&parse_json(body)?)?).await;
            }
            ["Bulk" | "Me"] => return Err(ScimError::new(StatusCode::NOT_IMPLEMENTED, "use /Users and /Groups")),
            _ => {
                let document = discovery::document(&self.base_url, path).ok_or_else(ScimError::no_such_path)?;
                if head.method != Method::GET {
                    return Err(ScimError::method_not_allowed("GET"));
                }
                return Ok(respond(StatusCode::OK, &document));
            }
        };
        let parameters = Parameters::from_query(head.uri.query().unwrap_or_default())?;
        match (head.method.as_str(), rest) {
            (_, [""] | [_, _, ..]) => Err(ScimError::no_such_path()),
            ("GET", []) => self.search(&[kind], &parameters).await,
            ("POST", [".search"]) => self.search(&[kind], &Parameters::from_search(&parse_json(body)?)?).await,
            ("POST", []) => {
                let (changes, result) = Changes::from_resource(kind, &parse_json(body)?);
                result?;
                let created = self.put(kind, "", changes, parameters.returns("members")).await?;
                let location = created.pointer("/meta/location").and_then(Value::as_str);
                let location = location.and_then(|url| HeaderValue::from_str(url).ok());
                let mut response = respond(StatusCode::CREATED, &parameters.project(created));
                response.headers_mut().extend(location.map(|url| (LOCATION, url)));
                Ok(response)
            }
            ("GET", [id]) => {
                let filter = format!("id eq {}", Value::from(*id));
                let (mut found, _) = self.list(kind, &filter, 0, 1, parameters.returns("members")).await?;
                let found = found.pop().ok_or_else(|| Refusal::new(Reason::NotFound, "no resource has this ID"))?;
                Ok(respond(StatusCode::OK, &parameters.project(found)))
            }
            ("PUT", [id]) => {
                let parsed = parse_update(body, |body| Changes::from_resource(kind, body))?;
                let replaced = self.update(kind, id, parsed, parameters.returns("members")).await?;
                Ok(respond(StatusCode::OK, &parameters.project(replaced)))
            }
            ("PATCH", [id]) => {
                let parsed = parse_update(body, |body| Changes::from_patch(kind, body))?;
                // Adding one member to a large group should not return all the others (RFC 7644 §3.5.2).
                let has_body = kind == Kind::User || parameters.selects_attributes();
                let patched = self.update(kind, id, parsed, has_body && parameters.returns("members")).await?;
                let no_content = StatusCode::NO_CONTENT.into_response();
                Ok(if has_body { respond(StatusCode::OK, &parameters.project(patched)) } else { no_content })
            }
            ("DELETE", [id]) => self.delete(kind, id).await.map(|()| StatusCode::NO_CONTENT.into_response()),
            (_, []) => Err(ScimError::method_not_allowed("GET, POST")),
            _ => Err(ScimError::method_not_allowed("GET, PUT, PATCH, DELETE")),
        }
    }

    /// Responds with one page of the resources of the given types, which are listed one type after the other.
    async fn search(&self, kinds: &[Kind], parameters: &Parameters) -> Result<Response, ScimError> {
        let mut resources = Vec::new();
        let mut total = 0;
        let skip = parameters.start_index - 1;
        for kind in kinds {
            let next = skip + resources.len() as u64;
            // A page that ended before the last resource of the previous type must not continue with this one.
            let count = if next < total { 0 } else { parameters.count.saturating_sub(resources.len()) };
            let start = next.saturating_sub(total);
            let with_members = parameters.returns("members");
            let (page, matches) = self.list(*kind, &parameters.filter, start, count, with_members).await?;
            resources.extend(page.into_iter().take(count).map(|resource| parameters.project(resource)));
            total += matches;
        }
        Ok(respond(StatusCode::OK, &resource::list(resources, total, parameters.start_index)))
    }

    /// Returns a page and the number of matches. A `count` of 0 is read as 1, because the RPC has no empty pages.
    async fn list(
        &self,
        kind: Kind,
        filter: &str,
        skip: u64,
        count: usize,
        with_members: bool,
    ) -> Result<(Vec<Value>, u64), ScimError> {
        let node = &self.api.node;
        let context = self.context.clone();
        let parent = self.parent.clone();
        let filter = filter.to_owned();
        let page_token = String::new();
        let skip = skip.min(SCIM_USERS_MAX) as u32;
        let page_size = i32::try_from(count.max(1)).unwrap_or(i32::MAX);
        match kind {
            Kind::User => {
                let request = wire::ListUsersRequest { parent, page_size, page_token, filter, skip, omit_groups: true };
                let page = pipeline::query::serve(node, context, request).await;
                let page = page.map_err(ScimError::from_list)?.message;
                Ok((page.users.iter().map(|user| resource::user(&self.base_url, user)).collect(), page.total_size))
            }
            Kind::Group => {
                let omit_members = !with_members;
                let request = wire::ListScimGroupsRequest { parent, page_size, page_token, filter, skip, omit_members };
                let page = pipeline::query::serve(node, context, request).await;
                let page = page.map_err(ScimError::from_list)?.message;
                Ok((page.groups.iter().map(|group| resource::group(&self.base_url, group)).collect(), page.total_size))
            }
        }
    }

    /// Changes a resource, and returns it. If the request is invalid, its deactivation or its removals of members are
    /// applied all the same: a provider repeats a failed request unchanged, so the access would never end.
    async fn update(&self, kind: Kind, id: &str, parsed: Parsed, with_members: bool) -> Result<Value, ScimError> {
        let (changes, result) = parsed;
        let error = match result {
            Ok(()) => match self.put(kind, id, changes.clone(), with_members).await {
                Err(error) if error.is_about_content() => error,
                result => return result,
            },
            Err(error) => error,
        };
        let revocation = {
            let provider = resource_name::identity_provider(&self.parent)?;
            let state = self.api.node.unsealed()?.state();
            let is_member = |user: &str| state.scim_user(&provider, user).is_some_and(|row| row.groups.contains(id));
            changes.into_revocation(kind, is_member)
        };
        let Some(revocation) = revocation else { return Err(error) };
        self.put(kind, id, revocation, false).await?;
        Err(error.append("only the request's deactivation or removal of members was applied"))
    }

    /// Changes a resource, or creates one if `id` is empty, and returns it.
    async fn put(&self, kind: Kind, id: &str, changes: Changes, with_members: bool) -> Result<Value, ScimError> {
        let parent = self.parent.clone();
        let id = id.to_owned();
        match kind {
            Kind::User => {
                let request = wire::PutUserRequest {
                    parent,
                    id,
                    user_name: changes.user_name,
                    external_id: changes.external_id,
                    display_name: changes.display_name,
                    active: changes.active,
                    unassign_active: changes.unassign_active,
                    ..Default::default()
                };
                Ok(resource::user(&self.base_url, &self.api.mutate(&self.context, request).await?))
            }
            Kind::Group => {
                let request = wire::PutScimGroupRequest {
                    parent,
                    id,
                    display_name: changes.display_name,
                    external_id: changes.external_id,
                    replace_members: changes.replace_members,
                    add_members: changes.add.into_iter().collect(),
                    remove_members: changes.remove.into_iter().collect(),
                    omit_members: !with_members,
                    ..Default::default()
                };
                Ok(resource::group(&self.base_url, &self.api.mutate(&self.context, request).await?))
            }
        }
    }

    async fn delete(&self, kind: Kind, id: &str) -> Result<(), ScimError> {
        match kind {
            Kind::User => {
                let name = format!("{}/users/{id}", self.parent);
                self.api.mutate(&self.context, wire::DeleteUserRequest { name, ..Default::default() }).await?;
            }
            Kind::Group => {
                let name = format!("{}/groups/{id}", self.parent);
                self.api.mutate(&self.context, wire::DeleteScimGroupRequest { name, ..Default::default() }).await?;
            }
        }
        Ok(())
    }
}

/// Parses the body of a PUT or PATCH. A provider that shortens a name can cut a character in half, which makes the JSON
/// invalid. The rest is then read too, for [`Call::update`].
fn parse_update(body: &[u8], read: impl Fn(&Value) -> Parsed) -> Result<Parsed, ScimError> {
    parse_json(body).map(|body| read(&body)).or_else(|error| {
        let without_surrogates = String::from_utf8_lossy(body).replace(r"\ud", r"\u0").replace(r"\uD", r"\u0");
        match parse_json(without_surrogates.replace(char::is_control, " ").as_bytes()) {
            Ok(body) => Ok((read(&body).0, Err(error))),
            Err(_) => Err(error),
        }
    })
}

fn parse_json(body: &[u8]) -> Result<Value, ScimError> {
    match serde_json::from_slice::<Value>(body) {
        Ok(body) if body.is_object() => Ok(body),
        Ok(_) => Err(ScimError::bad_request("invalidSyntax", "the body must be a JSON object")),
        Err(error) => Err(ScimError::bad_request("invalidSyntax", format!("the body is not valid JSON: {error}"))),
    }
}

/// Returns a field of a JSON object, unless it is null. SCIM names ignore case (RFC 7643 §2.1).
fn field<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
    let (_, value) = object.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case(name))?;
    Some(value).filter(|value| !value.is_null())
}

/// Returns an attribute path in lowercase, without the URN of a core schema.
fn normalize(path: &str) -> String {
    let path = path.trim().to_ascii_lowercase();
    let strip = |schema: &str| path.strip_prefix(&format!("{}:", schema.to_ascii_lowercase())).map(str::to_owned);
    strip(resource::USER_SCHEMA).or_else(|| strip(resource::GROUP_SCHEMA)).unwrap_or_else(|| path.clone())
}

fn respond(status: StatusCode, body: &Value) -> Response {
    (status, [(CONTENT_TYPE, SCIM_JSON)], format!("{body}\n")).into_response()
}
