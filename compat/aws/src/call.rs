//! One request, and the native calls that it makes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kernel::node::Node;
use kernel::node::unsealed::{StateView, effective_time};
use kernel::pipeline::context::RequestContext;
use kernel::pipeline::operation::{FindOperation, invoke};
use prost::Message;
use proto::cluster::v1::{WhoAmIRequest, WhoAmIResponse};
use proto::kms::v1 as wire;
use types::{Action, NamespaceName, Principal, Reason, Time};

use crate::error::Error;

/// A request with a valid signature. Its credentials may still have expired or been revoked.
pub(crate) struct Call<'a> {
    pub(crate) node: &'a Arc<Node>,
    pub(crate) find_operation: FindOperation,
    pub(crate) context: RequestContext,
    pub(crate) access_key_id: String,
    pub(crate) principal: Principal,
    /// The caller's account.
    pub(crate) namespace: NamespaceName,
    /// When the caller's credentials expire.
    pub(crate) expires: Time,
    /// The same for all attempts of one call of an SDK, and otherwise random.
    pub(crate) invocation_id: [u8; 32],
    /// Whether a native operation was called, which authenticated, limited and audited the request.
    pub(crate) has_invoked: AtomicBool,
}

impl Call<'_> {
    /// Calls the native operation `action`. `O` must be its response message.
    pub(crate) async fn invoke<O: Message + Default>(&self, action: Action, request: impl Message) -> Result<O, Error> {
        self.has_invoked.store(true, Ordering::Relaxed);
        match invoke((self.node, self.find_operation), self.context.clone(), action, request).await {
            Err(refusal) if refusal.reason == Reason::CredentialRejected => Err(self.rejection()),
            result => Ok(result?),
        }
    }

    /// Checks that the credentials are still valid, which counts toward the caller's rate limit.
    pub(crate) async fn check_credentials(&self) -> Result<(), Error> {
        self.invoke::<WhoAmIResponse>(Action::WhoAmI, WhoAmIRequest {}).await.map(drop)
    }

    /// Checks that the caller may perform `action` on the key or alias `name`, before it is told why its request cannot
    /// succeed. `destination` is the other key of ReEncrypt.
    ///
    /// The native request is invalid, so it has no effect. It leaves the audit record that detection expects of such an
    /// attempt, and makes a node that lacks the key catch up.
    pub(crate) async fn probe(&self, action: Action, name: String, destination: String) -> Result<(), Error> {
        let parent = name.rsplitn(3, '/').last().unwrap_or_default().to_owned();
        let result = match action {
            Action::Encrypt => {
                let context = [(String::new(), String::new())].into();
                self.invoke(action, wire::EncryptRequest { name, context, ..Default::default() }).await
            }
            Action::Decrypt => self.invoke(action, wire::DecryptRequest { parent, name, ..Default::default() }).await,
            Action::ReEncrypt => {
                let (source_name, destination_name) = (name, destination);
                self.invoke(
                    action,
                    wire::ReEncryptRequest { parent, source_name, destination_name, ..Default::default() },
                )
                .await
            }
            Action::GenerateDataKey => {
                self.invoke(action, wire::GenerateDataKeyRequest { name, length_bytes: u32::MAX, ..Default::default() })
                    .await
            }
            Action::Sign => {
                self.invoke(action, wire::SignRequest { name, digest: Some(Vec::new()), ..Default::default() }).await
            }
            Action::GenerateMac => {
                self.invoke(action, wire::GenerateMacRequest { name, hash_function: -1, ..Default::default() }).await
            }
            // The other requests also start with the name. They only read, or fail without a version.
            _ => self.invoke(action, wire::GetKeyRequest { name }).await,
        };
        // On this front end, only an authorized call fails for these reasons.
        result.or_else(|error| match error.reason {
            Some(Reason::NotFound | Reason::InvalidArgument | Reason::InvalidCiphertext | Reason::WrongPurpose) => {
                Ok(())
            }
            _ => Err(error),
        })
    }

    /// Returns this node's state. Nothing from it may reach the client before a native call has authorized that.
    pub(crate) fn state(&self) -> Result<StateView, Error> {
        Ok(self.node.unsealed()?.state())
    }

    /// Returns the resource name of the caller's account.
    pub(crate) fn parent(&self) -> String {
        format!("namespaces/{}", self.namespace)
    }

    fn rejection(&self) -> Error {
        if self.state().is_ok_and(|state| effective_time(&state) >= self.expires) {
            return Error::new("ExpiredTokenException", "the credentials have expired: get new ones");
        }
        let message = "the credentials were revoked, or their identity is quarantined: get new ones, or ask an admin";
        Error::new("AccessDeniedException", message)
    }
}
