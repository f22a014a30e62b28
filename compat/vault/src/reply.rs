//! Responses and errors in the shapes that Vault's clients expect.

use axum::body::Body;
use bytes::Bytes;
use http::StatusCode;
use kernel::http::JSON;
use kernel::http::error::HttpError;
use kernel::pipeline::denial;
use serde_json::{Value, json};
use types::{Reason, Refusal};

/// A successful response, or a batch that has results although some items failed.
pub(crate) enum Reply {
    /// The value of `data`, with status 200.
    Data(Value),
    /// The value of `data`, with another status.
    DataWithStatus(StatusCode, Value),
    /// The value of `data` with status 200, and the ID and seconds of its lease.
    Leased(Value, String, u64),
    /// The value of `auth`, with status 200.
    Auth(Value),
    /// JSON without the envelope.
    Bare(StatusCode, Value),
    /// A media type and a body, with status 200.
    Raw(&'static str, Vec<u8>),
    /// A media type and a large body that shares its memory, with its size if that is known.
    Stream(&'static str, Option<usize>, Body),
    /// Status 204, or 200 if there are warnings.
    Empty,
}

/// A failed request.
#[derive(Clone, Debug)]
pub(crate) struct Error {
    pub(crate) status: StatusCode,
    /// The only element of `errors`. If it is empty, so is that array.
    pub(crate) message: String,
    /// The native reason, if a native call failed.
    pub(crate) reason: Option<Reason>,
    /// The value of `Retry-After`.
    pub(crate) retry_after: Option<http::HeaderValue>,
}

/// The status, media type and body of a response.
pub(crate) type Encoded = (StatusCode, &'static str, Bytes);

impl Reply {
    /// Returns the response to a LIST, which is an error if there are no keys.
    pub(crate) fn list(keys: Vec<String>) -> Result<Self, Error> {
        if keys.is_empty() { Err(Error::not_found()) } else { Ok(Self::Data(json!({ "keys": keys }))) }
    }

    pub(crate) fn encode(self, warnings: Vec<String>) -> Encoded {
        let mut lease_id = Value::from("");
        let mut seconds = 0;
        let (status, mut data, auth) = match self {
            Self::Data(data) => (StatusCode::OK, data, Value::Null),
            Self::DataWithStatus(status, data) => (status, data, Value::Null),
            Self::Leased(data, id, duration) => {
                lease_id = id.into();
                seconds = duration;
                (StatusCode::OK, data, Value::Null)
            }
            Self::Auth(auth) => (StatusCode::OK, Value::Null, auth),
            Self::Bare(status, value) => return (status, JSON, format!("{value}\n").into()),
            Self::Raw(media_type, body) => return (StatusCode::OK, media_type, body.into()),
            // The router sends such a body itself.
            Self::Stream(media_type, ..) => return (StatusCode::OK, media_type, Bytes::new()),
            Self::Empty if warnings.is_empty() => return (StatusCode::NO_CONTENT, JSON, Bytes::new()),
            Self::Empty => (StatusCode::OK, Value::Null, Value::Null),
        };
        // Scripts that cut fields out of the text rely on Vault's order.
        data.as_object_mut().into_iter().for_each(serde_json::Map::sort_keys);
        let warnings = if warnings.is_empty() { Value::Null } else { warnings.into() };
        let body = format!(
            "{{\"request_id\":\"00000000-0000-0000-0000-000000000000\",\"lease_id\":{lease_id},\"renewable\":false,\
             \"lease_duration\":{seconds},\"data\":{data},\"wrap_info\":null,\"warnings\":{warnings},\"auth\":{auth},\
             \"mount_type\":\"\"}}\n"
        );
        (status, JSON, body.into())
    }
}

impl Error {
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into(), reason: None, retry_after: None }
    }

    /// Returns the error for a malformed request.
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    /// Returns the error for reading something that does not exist. Clients recognize it by its empty message.
    pub(crate) fn not_found() -> Self {
        Self::new(StatusCode::NOT_FOUND, "")
    }

    /// Returns the error for a route that is not served. `advice` says what to use instead.
    pub(crate) fn unsupported_path(advice: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, format!("unsupported path: {advice}"))
    }

    /// Returns the error for a kind of resource that only Vault has. Clients would take 404 to mean deleted.
    pub(crate) fn stays_in_vault(advice: &str) -> Self {
        let advice = format!("{advice}. In Terraform, give this resource a `provider` that has Vault's address");
        Self { status: StatusCode::BAD_REQUEST, reason: Some(Reason::Unimplemented), ..Self::unsupported_path(&advice) }
    }

    /// Returns the error for a route that is served with other methods.
    pub(crate) fn unsupported_method() -> Self {
        Self::new(StatusCode::METHOD_NOT_ALLOWED, "unsupported operation: this path takes another HTTP method")
    }

    /// Converts `NOT_FOUND`, which is status 400 for a write, to the error that a read gets.
    pub(crate) fn for_read(self) -> Self {
        if self.reason == Some(Reason::NotFound) { Self::not_found() } else { self }
    }

    /// Says in the general denial that a role may not help. Every path gets this text, so it reveals no mount.
    pub(crate) fn with_engine_advice(mut self) -> Self {
        if self.message == denial::without_target().message {
            self.message = "permission denied: either Chancery does not serve this path, or no role or policy allows \
                            this call. Send requests for `kv` and other engines to Vault. For transit and PKI, an \
                            admin grants a role with `chancery role grant`"
                .to_owned();
        }
        self
    }

    pub(crate) fn encode(&self) -> Encoded {
        let errors: Vec<_> = Some(&self.message).filter(|message| !message.is_empty()).into_iter().collect();
        (self.status, JSON, format!("{}\n", json!({ "errors": errors })).into())
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        HttpError::from(refusal).into()
    }
}

impl From<HttpError> for Error {
    fn from(HttpError { status, refusal, header }: HttpError) -> Self {
        let Refusal { reason, mut message, .. } = refusal;
        let status = match reason {
            // The Vault Agent logs in again when it sees these words.
            Reason::CredentialRejected => {
                message = "permission denied: invalid token: it is missing, revoked or expired, so log in again".into();
                StatusCode::FORBIDDEN
            }
            Reason::PermissionDenied | Reason::ApprovalRequired => {
                if !message.starts_with("permission denied") {
                    message.insert_str(0, "permission denied: ");
                }
                StatusCode::FORBIDDEN
            }
            // Clients look for these words, to tell a wrong key or context from other failures.
            Reason::InvalidCiphertext => {
                message.insert_str(0, "cipher: message authentication failed: ");
                StatusCode::BAD_REQUEST
            }
            Reason::RateLimited | Reason::BudgetExhausted => StatusCode::TOO_MANY_REQUESTS,
            // Clients retry on this status.
            Reason::Conflict => StatusCode::SERVICE_UNAVAILABLE,
            _ if status.is_server_error() || status == StatusCode::PAYLOAD_TOO_LARGE => status,
            _ => StatusCode::BAD_REQUEST,
        };
        Self { status, message, reason: Some(reason), retry_after: header.map(|(_, value)| value) }
    }
}
