//! How a native request names the resource that the pipeline authorizes.

use prost::Message;
use proto::rpc::Rpc;

/// A request for a resource with an address of type `A`. Other crates cannot name this trait, so they cannot add a
/// request that ignores its address.
pub trait Request<A>: Rpc + Message {
    /// Makes `address` the request's target.
    #[must_use]
    fn with_address(self, address: &A) -> Self;
}

/// Implements [`Request`]. Each row has the statement that sets the target, and the requests to which it applies.
macro_rules! requests {
    ($(|$request:ident, $address:ident: $kind:ty| $set:expr => $($message:ty),+;)+) => {$($(
        impl crate::request::Request<$kind> for $message {
            fn with_address(self, $address: &$kind) -> Self {
                let mut $request = self;
                $set;
                $request
            }
        }
    )+)+};
}
pub(crate) use requests;
