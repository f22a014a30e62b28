//! The logged-in user of a request, and the API calls that pages make for that user.

use proto::cluster::v1::WhoAmIResponse;
use types::{Action, Refusal, Time};

/// The logged-in user. As an extractor, it redirects to the login page if the request has no valid session.
///
/// It implements `FromRequestParts<Console>` with `Rejection = axum::response::Response`, and is `Clone + Send + Sync`.
#[derive(Clone)]
pub(crate) struct Session {
    /// The user, such as `operators/alice`.
    pub(crate) principal: String,
    /// The user's roles, groups and credential.
    pub(crate) who: WhoAmIResponse,
    /// The value of the `csrf` field that every form must send.
    pub(crate) csrf_token: String,
    /// The node's time when the request arrived.
    pub(crate) now: Time,
}

impl Session {
    /// Calls a unary API operation as the user. The call is authorized and audited like any other.
    pub(crate) async fn call<Q: prost::Message, R: prost::Message + Default>(
        &self,
        action: Action,
        request: Q,
    ) -> Result<R, Refusal> {
        Err(Refusal::new(types::Reason::Unimplemented, format!("{action:?} {}", request.encoded_len())))
    }
}
