//! Typed clients for the gRPC API: one type per service and one method per RPC, using the messages from the `.proto`
//! files. Requests are validated by the server, not here.
//!
//! - Checksums are added to cryptographic requests and verified on their responses. Plaintext in messages is not
//!   zeroized, so drop messages promptly.
//! - Each item of a batch has its own result, which [`crate::batch`] converts to a `Result`.
//! - Calls of [`Seal`], [`Backups`] and [`Audit`] apply to the node that responds. Select one with
//!   [`crate::Client::for_address`].
//! - [`crate::key_wrap`] wraps material for [`Keys::import`], and [`crate::signing`] signs long messages.
//!
//! `make proto` generates the clients. The `send` field in a feature's `actions.toml` says how a method is sent:
//!
//! - `read`: hedged to a second node if the first is slow.
//! - `checksummed`: a `read` with CRC32C checksums on the request and the response.
//! - `batch`: like `checksummed`, but hedged later, because its latency depends on its size.
//! - `plaintext` and `plaintext_batch`: like `checksummed` and `batch`, for a request that can have a recipient. If it
//!   has one, a response with plaintext is an error (see [`crate::recipient`]).
//! - `mutate`: gets a request ID (UUIDv7) before the first attempt if it has none, which makes retries idempotent.
//!   Hedged after one second without a response.
//! - `local`: applies to the node that responds, so it is never hedged.
//! - `stream`: opens a response stream, and is never hedged.

mod streams;

/// Generates a request ID (UUIDv7). Every mutation needs one for idempotency (AIP-155). The cluster accepts it
/// even if this machine's clock is wrong, and recognizes a retry for 24 hours.
#[must_use]
pub fn request_id() -> String {
    // `Uuid::now_v7` would keep using a wrong time after the clock is set back.
    uuid::Uuid::new_v7(uuid::Timestamp::now(uuid::NoContext)).to_string()
}

/// Declares the client of a service in the package `proto::$package::v1`. A method's request type selects its RPC, so a
/// wrong response type, or `stream` for a unary RPC, does not compile.
macro_rules! service {
    (
        $(#[$service_doc:meta])*
        $name:ident in $package:ident, from $accessor:ident;
        $($(#[$doc:meta])* $kind:ident $method:ident($request:ident) -> $response:ident;)*
    ) => {
        $(#[$service_doc])*
        #[derive(Clone, Debug)]
        pub struct $name(crate::Client);

        impl crate::Client {
            $(#[$service_doc])*
            #[must_use]
            pub fn $accessor(&self) -> $name {
                $name(self.clone())
            }
        }

        impl $name {$(
            $(#[$doc])*
            ///
            /// # Errors
            /// Returns a [`crate::Error`] if the request is refused or no node responds.
            pub fn $method(
                &self,
                request: proto::$package::v1::$request,
            ) -> crate::ResponseFuture<'_, service!(@output $kind proto::$package::v1::$response)> {
                service!(@$kind self.0, request)
            }
        )*}
    };
    (@output stream $response:ty) => { crate::ResponseStream<$response> };
    (@output $kind:ident $response:ty) => { $response };
    (@read $client:expr, $request:ident) => { $client.call(crate::client::Hedging::Read, $request) };
    (@local $client:expr, $request:ident) => { $client.call(crate::client::Hedging::Never, $request) };
    (@mutate $client:expr, $request:ident) => {{
        let mut request = $request;
        if request.request_id.is_empty() {
            request.request_id = crate::api::request_id();
        }
        $client.call(crate::client::Hedging::Mutation, request)
    }};
    (@checksummed $client:expr, $request:ident) => { $client.call_checksummed(crate::client::Hedging::Read, $request) };
    (@batch $client:expr, $request:ident) => { $client.call_checksummed(crate::client::Hedging::Batch, $request) };
    (@plaintext $client:expr, $request:ident) => { service!(@with_recipient checksummed $client, $request) };
    (@plaintext_batch $client:expr, $request:ident) => { service!(@with_recipient batch $client, $request) };
    (@with_recipient $kind:ident $client:expr, $request:ident) => {{
        let has_recipient = !$request.recipient_public_key.is_empty();
        let response = service!(@$kind $client, $request);
        if !has_recipient {
            return response;
        }
        Box::pin(async move {
            let response = response.await?;
            crate::recipient::check_encrypted(&response).map(|()| response)
        })
    }};
    (@stream $client:expr, $request:ident) => { $client.open_stream($request) };
}

include!("generated.rs");

#[cfg(test)]
mod tests {
    #[test]
    fn request_ids_are_unique_and_valid() {
        let first = super::request_id();
        let second = super::request_id();
        assert_ne!(first, second);
        assert!(types::RequestId::parse(&first).is_some(), "{first}");
    }
}
