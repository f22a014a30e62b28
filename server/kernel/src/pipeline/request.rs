//! What a handler takes from the definition of its RPC, so that it cannot have another RPC's action or response.

use proto::rpc::{BidiStreaming, Rpc, ServerStreaming, Unary};

use super::stream::{MessageStream, StreamRequest};

/// The request of an RPC, as its handler receives it. `Kind` is one of the kinds in [`proto::rpc`].
pub trait ApiRequest<Kind = Unary> {
    /// The gRPC path: `/package.Service/Method`.
    const PATH: &'static str;
    /// The response message, or a stream of them.
    type Output: Send + 'static;
}

impl<Q: Rpc> ApiRequest for Q {
    const PATH: &'static str = <Q as Rpc>::PATH;
    type Output = Q::Response;
}

impl<Q: Rpc<ServerStreaming>> ApiRequest<ServerStreaming> for Q {
    const PATH: &'static str = <Q as Rpc<ServerStreaming>>::PATH;
    type Output = MessageStream<Q::Response>;
}

impl<Q: Rpc<BidiStreaming>> ApiRequest<BidiStreaming> for StreamRequest<Q> {
    const PATH: &'static str = <Q as Rpc<BidiStreaming>>::PATH;
    type Output = MessageStream<Q::Response>;
}
