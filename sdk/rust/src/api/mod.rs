//! Typed clients for the gRPC API: one type per service and one method per RPC, using the messages from the `.proto`
//! files. Requests are validated by the server, not here.
//!
//! Each method is declared with a kind that determines how it is sent:
//!
//! - `read`: hedged to a second node if the first is slow.
//! - `checksummed`: a `read` with checksums on the request and the response (see [`crate::checksums`]).
//! - `batch`: like `checksummed`, but hedged later, because its latency depends on its size.
//! - `plaintext` and `plaintext_batch`: like `checksummed` and `batch`, for a request that can have a recipient. If it
//!   has one, a response with plaintext is an error (see [`crate::recipient`]).
//! - `mutate`: gets a request ID (UUIDv7) before the first attempt if it has none, which makes retries idempotent.
//!   Hedged after one second without a response.
//! - `local`: applies to the node that responds, so it is never hedged.
//! - `stream`: opens a response stream, and is never hedged.

mod access;
mod acme;
mod ca;
mod cluster;
mod compliance;
mod kms;
mod masking;
mod mesh;
mod pki;
mod scim;
mod security;
mod streams;
mod subjects;

pub use access::{Evaluations, Groups, Issuers, Policies, Tokens};
pub use acme::Acme;
pub use ca::{Agents, Authorities, Bundles, Entries, Federations, Identities, Svids};
pub use cluster::{Approvals, Audit, Backups, Cluster, Namespaces, Operators, Recovery, Seal};
pub use compliance::Compliance;
pub use kms::{Crypto, Keys};
pub use masking::Masking;
pub use mesh::Mesh;
pub use pki::Pki;
pub use scim::{Scim, Signals};
pub use security::{Detection, Findings, Responses, Security};
pub use subjects::Subjects;

/// Generates a request ID (UUIDv7). Every mutation needs one for idempotency (AIP-155).
#[must_use]
pub fn request_id() -> String {
    uuid::Uuid::now_v7().to_string()
}

macro_rules! service {
    (
        $(#[$service_doc:meta])*
        $name:ident over $client:ident, from $accessor:ident;
        $($(#[$doc:meta])* $kind:ident $method:ident($request:ty) -> $response:ty = $rpc:ident;)*
    ) => {
        $(#[$service_doc])*
        #[derive(Clone, Debug)]
        pub struct $name(pub(super) crate::Client);

        impl crate::Client {
            $(#[$service_doc])*
            #[must_use]
            pub fn $accessor(&self) -> $name {
                $name(self.clone())
            }
        }

        impl $name {
            $(service!(@$kind $(#[$doc])* $client $method($request) -> $response = $rpc);)*
        }
    };
    (@read $(#[$doc:meta])* $client:ident $method:ident($request:ty) -> $response:ty = $rpc:ident) => {
        $(#[$doc])*
        ///
        /// # Errors
        /// Returns a [`crate::Error`] if the request is refused or no node responds.
        pub fn $method(&self, request: $request) -> crate::ResponseFuture<'_, $response> {
            let hedging = crate::client::Hedging::Read;
            let send = |channel, request| async move { $client::new(channel).$rpc(request).await };
            Box::pin(self.0.call(hedging, request, send))
        }
    };
    (@checksummed $($rest:tt)*) => {
        service!(@with_checksums Read $($rest)*);
    };
    (@batch $($rest:tt)*) => {
        service!(@with_checksums Batch $($rest)*);
    };
    (@plaintext $($rest:tt)*) => {
        service!(@with_recipient Read $($rest)*);
    };
    (@plaintext_batch $($rest:tt)*) => {
        service!(@with_recipient Batch $($rest)*);
    };
    (@with_recipient $hedging:ident $(#[$doc:meta])* $client:ident $method:ident($request:ty) -> $response:ty = $rpc:ident) => {
        $(#[$doc])*
        ///
        /// # Errors
        /// Returns a [`crate::Error`] if the request is refused, no node responds, or a node ignores the recipient.
        pub fn $method(&self, mut request: $request) -> crate::ResponseFuture<'_, $response> {
            crate::checksums::Checksummed::add_checksums(&mut request);
            let has_recipient = !request.recipient_public_key.is_empty();
            let hedging = crate::client::Hedging::$hedging;
            let send = |channel, request| async move {
                crate::checksums::verify_response($client::new(channel).$rpc(request).await?)
            };
            let check = move |result: Result<$response, crate::Error>| match result {
                Ok(response) if has_recipient => crate::recipient::check_encrypted(&response).map(|()| response),
                other => other,
            };
            Box::pin(futures::FutureExt::map(self.0.call(hedging, request, send), check))
        }
    };
    (@with_checksums $hedging:ident $(#[$doc:meta])* $client:ident $method:ident($request:ty) -> $response:ty = $rpc:ident) => {
        $(#[$doc])*
        ///
        /// # Errors
        /// Returns a [`crate::Error`] if the request is refused or no node responds.
        pub fn $method(&self, mut request: $request) -> crate::ResponseFuture<'_, $response> {
            crate::checksums::Checksummed::add_checksums(&mut request);
            let hedging = crate::client::Hedging::$hedging;
            let send = |channel, request| async move {
                crate::checksums::verify_response($client::new(channel).$rpc(request).await?)
            };
            Box::pin(self.0.call(hedging, request, send))
        }
    };
    (@local $(#[$doc:meta])* $client:ident $method:ident($request:ty) -> $response:ty = $rpc:ident) => {
        $(#[$doc])*
        ///
        /// # Errors
        /// Returns a [`crate::Error`] if the request is refused or no node responds.
        pub fn $method(&self, request: $request) -> crate::ResponseFuture<'_, $response> {
            let hedging = crate::client::Hedging::Never;
            let send = |channel, request| async move { $client::new(channel).$rpc(request).await };
            Box::pin(self.0.call(hedging, request, send))
        }
    };
    (@mutate $(#[$doc:meta])* $client:ident $method:ident($request:ty) -> $response:ty = $rpc:ident) => {
        $(#[$doc])*
        ///
        /// # Errors
        /// Returns a [`crate::Error`] if the request is refused or no node responds.
        pub fn $method(&self, mut request: $request) -> crate::ResponseFuture<'_, $response> {
            if request.request_id.is_empty() {
                request.request_id = crate::api::request_id();
            }
            let hedging = crate::client::Hedging::Mutation;
            let send = |channel, request| async move { $client::new(channel).$rpc(request).await };
            Box::pin(self.0.call(hedging, request, send))
        }
    };
    (@stream $(#[$doc:meta])* $client:ident $method:ident($request:ty) -> $response:ty = $rpc:ident) => {
        $(#[$doc])*
        ///
        /// # Errors
        /// Returns a [`crate::Error`] if the stream cannot be opened.
        pub fn $method(&self, request: $request) -> crate::ResponseFuture<'_, crate::ResponseStream<$response>> {
            Box::pin(self.0.open_stream(request, |channel, request| async move { $client::new(channel).$rpc(request).await }))
        }
    };
}
use service;

#[cfg(test)]
mod tests {
    #[test]
    fn request_ids_are_unique_and_valid() {
        let (first, second) = (super::request_id(), super::request_id());
        assert_ne!(first, second);
        assert!(types::RequestId::parse(&first).is_some(), "{first}");
    }
}
