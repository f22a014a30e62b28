//! SCIM error responses (RFC 7644 §3.12).

use axum::response::{IntoResponse, Response};
use http::header::{ALLOW, WWW_AUTHENTICATE};
use http::{HeaderName, HeaderValue, StatusCode};
use kernel::http::error::HttpError;
use serde_json::{Map, Value, json};
use types::{Reason, Refusal};

use super::respond;

/// A failed SCIM request.
#[derive(Debug)]
pub(super) struct ScimError {
    status: StatusCode,
    pub(super) scim_type: Option<&'static str>,
    detail: String,
    header: Option<Box<(HeaderName, HeaderValue)>>,
    /// The reason to audit, if the endpoint itself refused the request.
    pub(super) unaudited: Option<Reason>,
}

impl ScimError {
    pub(super) fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        let reason = if status == StatusCode::BAD_REQUEST { Reason::InvalidArgument } else { Reason::Unimplemented };
        Self { status, scim_type: None, detail: detail.into(), header: None, unaudited: Some(reason) }
    }

    pub(super) fn bad_request(scim_type: &'static str, detail: impl Into<String>) -> Self {
        Self { scim_type: Some(scim_type), ..Self::new(StatusCode::BAD_REQUEST, detail) }
    }

    pub(super) fn no_such_path() -> Self {
        Self::new(
            StatusCode::NOT_FOUND,
            "there is no such path: use /scim/v2/PROVIDER/Users or /scim/v2/PROVIDER/Groups",
        )
    }

    pub(super) fn method_not_allowed(allowed: &'static str) -> Self {
        let header = Some(Box::new((ALLOW, HeaderValue::from_static(allowed))));
        Self { header, ..Self::new(StatusCode::METHOD_NOT_ALLOWED, format!("this path supports only {allowed}")) }
    }

    /// Returns whether the request's content caused the error, so that a part of it may still succeed.
    pub(super) fn is_about_content(&self) -> bool {
        matches!(self.status, StatusCode::BAD_REQUEST | StatusCode::CONFLICT)
    }

    /// Adds a clause to the description.
    pub(super) fn append(self, clause: &str) -> Self {
        Self { detail: format!("{}; {clause}", self.detail), ..self }
    }

    /// Converts the refusal of a list, whose only argument that can be invalid is the filter.
    pub(super) fn from_list(refusal: Refusal) -> Self {
        match refusal.reason {
            Reason::InvalidArgument => Self { unaudited: None, ..Self::bad_request("invalidFilter", refusal.message) },
            _ => refusal.into(),
        }
    }
}

impl From<Refusal> for ScimError {
    fn from(refusal: Refusal) -> Self {
        HttpError::from(refusal).into()
    }
}

impl From<HttpError> for ScimError {
    fn from(HttpError { status, refusal, header }: HttpError) -> Self {
        let error = Self { header: header.map(Box::new), unaudited: None, ..Self::new(status, refusal.message) };
        match refusal.reason {
            Reason::AlreadyExists => Self { scim_type: Some("uniqueness"), ..error },
            Reason::InvalidArgument if status == StatusCode::BAD_REQUEST => {
                Self { scim_type: Some("invalidValue"), ..error }
            }
            // Providers retry 429 forever, although only an admin can make room.
            Reason::LimitExceeded => Self { status: StatusCode::BAD_REQUEST, ..error },
            Reason::CredentialRejected => {
                let detail =
                    "send the identity provider's current SCIM token in the header `Authorization: Bearer TOKEN`";
                let header = Some(Box::new((WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))));
                Self { header, detail: detail.to_owned(), ..error }
            }
            _ => error,
        }
    }
}

impl IntoResponse for ScimError {
    fn into_response(self) -> Response {
        let mut body = Map::new();
        body.insert("schemas".to_owned(), json!(["urn:ietf:params:scim:api:messages:2.0:Error"]));
        body.insert("status".to_owned(), self.status.as_str().into());
        body.extend(self.scim_type.map(|scim_type| ("scimType".to_owned(), Value::from(scim_type))));
        body.insert("detail".to_owned(), self.detail.into());
        let mut response = respond(self.status, &Value::Object(body));
        response.headers_mut().extend(self.header.map(|header| *header));
        response
    }
}
