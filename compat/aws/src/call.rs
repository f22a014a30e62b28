//! One signed request.

use gateway::Client;
use types::{EarlierDeadline, NamespaceName, Principal, Reason};

use crate::error::Error;

/// A request with a valid signature. Its credentials may still have expired or been revoked.
pub(crate) struct Call<'a> {
    /// Calls native operations with the request's credentials.
    pub(crate) client: &'a Client,
    pub(crate) access_key_id: String,
    pub(crate) principal: Principal,
    /// The caller's account.
    pub(crate) namespace: NamespaceName,
    /// When the caller's credentials expire.
    pub(crate) expires: EarlierDeadline,
    /// The same for all attempts of one call of an SDK, and otherwise random.
    pub(crate) invocation_id: [u8; 32],
}

impl Call<'_> {
    /// Returns the resource name of the caller's account.
    pub(crate) fn parent(&self) -> String {
        format!("namespaces/{}", self.namespace)
    }

    /// Audits a failed request, and returns its error. A caller whose credentials no longer work is told that first.
    pub(crate) async fn report(&self, error: Error) -> Error {
        let reason = match error.name {
            "DryRunOperationException" => return error,
            "UnknownOperationException" | "UnsupportedOperationException" | "InvalidAction" => Reason::Unimplemented,
            _ => error.reason.unwrap_or(Reason::InvalidArgument),
        };
        let error = self.client.refuse(reason).await.map_or_else(Error::from, |()| error);
        if error.reason != Some(Reason::CredentialRejected) {
            return error;
        }
        if self.client.now().is_ok_and(|now| self.expires.has_passed(now)) {
            return Error::new("ExpiredTokenException", "the credentials have expired: get new ones");
        }
        let message = "the credentials were revoked, or their identity is quarantined: get new ones, or ask an admin";
        Error::new("AccessDeniedException", message)
    }
}
