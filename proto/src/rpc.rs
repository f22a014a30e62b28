//! Calls RPCs without generated clients. The type of the request message selects the method.
//!
//! tonic's client code is compiled once, for encoded bytes. Only encoding and decoding depend on the message types.
//! A call here is one attempt on one channel. The SDK adds failover and retries.

use std::marker::PhantomData;

use prost::Message;
use prost::bytes::{Buf as _, BufMut as _, Bytes};
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::tokio_stream::{Stream, StreamExt as _, once};
use tonic::codegen::{BoxFuture, Pin};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

/// The request of an RPC, or a [`Request`] that adds headers to it. `make proto` generates the implementations.
pub trait Rpc<Kind = Unary> {
    /// The response message.
    type Response: Message + Default + 'static;
    /// The gRPC path: `/package.Service/Method`.
    const PATH: &'static str;

    /// Encodes the message.
    fn into_encoded(self) -> Request<Bytes>;
}

/// The kind of an RPC with one request and one response.
pub enum Unary {}
/// The kind of an RPC with one request and a stream of responses.
pub enum ServerStreaming {}
/// The kind of an RPC with streams of requests and responses.
pub enum BidiStreaming {}

/// The result of a call. Nothing is sent until it is polled.
pub type RpcFuture<A> = BoxFuture<Response<A>, Status>;

/// Typed calls on a channel.
pub trait RpcChannel {
    /// Sends one request and receives one response.
    fn unary<Q: Rpc>(&self, request: Q) -> RpcFuture<Q::Response>;

    /// Sends one request and opens a stream of responses.
    fn server_streaming<Q: Rpc<ServerStreaming>>(&self, request: Q) -> RpcFuture<Streaming<Q::Response>>;

    /// Sends a stream of requests and opens a stream of responses.
    fn streaming<Q: Rpc<BidiStreaming>>(
        &self,
        requests: impl Stream<Item = Q> + Send + 'static,
    ) -> RpcFuture<Streaming<Q::Response>>;
}

impl RpcChannel for Channel {
    fn unary<Q: Rpc>(&self, request: Q) -> RpcFuture<Q::Response> {
        let response = call_encoded(self.clone(), Q::PATH, request.into_encoded());
        Box::pin(async move {
            let (headers, message, extensions) = response.await?.into_parts();
            Ok(Response::from_parts(headers, decode(message)?, extensions))
        })
    }

    fn server_streaming<Q: Rpc<ServerStreaming>>(&self, request: Q) -> RpcFuture<Streaming<Q::Response>> {
        let requests = request.into_encoded().map(|message| Box::pin(once(message)) as EncodedRequests);
        let response = open_encoded(self.clone(), Q::PATH, requests);
        Box::pin(async move { Ok(response.await?.map(Streaming::new)) })
    }

    fn streaming<Q: Rpc<BidiStreaming>>(
        &self,
        requests: impl Stream<Item = Q> + Send + 'static,
    ) -> RpcFuture<Streaming<Q::Response>> {
        let requests: EncodedRequests = Box::pin(requests.map(|request| request.into_encoded().into_inner()));
        let response = open_encoded(self.clone(), Q::PATH, Request::new(requests));
        Box::pin(async move { Ok(response.await?.map(Streaming::new)) })
    }
}

impl<Kind, Q: Rpc<Kind>> Rpc<Kind> for Request<Q> {
    type Response = Q::Response;
    const PATH: &'static str = Q::PATH;

    fn into_encoded(self) -> Request<Bytes> {
        self.map(|message| message.into_encoded().into_inner())
    }
}

/// A stream of responses of type `A`.
#[derive(Debug)]
pub struct Streaming<A>(EncodedResponses, PhantomData<fn() -> A>);

impl<A: Message + Default> Streaming<A> {
    /// Wraps a stream of encoded responses.
    #[must_use]
    pub fn new(responses: EncodedResponses) -> Self {
        Self(responses, PhantomData)
    }

    /// Returns the next response, or `None` if the server closed the stream normally. This is cancel safe.
    ///
    /// # Errors
    /// Fails if the server closes the stream with an error, the connection is lost, or the response is malformed.
    pub async fn message(&mut self) -> Result<Option<A>, Status> {
        self.0.message().await?.map(decode).transpose()
    }
}

/// A stream of encoded requests.
pub type EncodedRequests = Pin<Box<dyn Stream<Item = Bytes> + Send>>;
/// A stream of encoded responses.
pub type EncodedResponses = tonic::Streaming<Bytes>;

/// Sends an encoded request to the unary RPC at `path`.
pub fn call_encoded(channel: Channel, path: &'static str, request: Request<Bytes>) -> RpcFuture<Bytes> {
    Box::pin(async move { ready(channel).await?.unary(request, PathAndQuery::from_static(path), BytesCodec).await })
}

/// Opens the streaming RPC at `path`.
pub fn open_encoded(
    channel: Channel,
    path: &'static str,
    requests: Request<EncodedRequests>,
) -> RpcFuture<EncodedResponses> {
    let path = PathAndQuery::from_static(path);
    Box::pin(async move { ready(channel).await?.streaming(requests, path, BytesCodec).await })
}

/// Decodes a response.
///
/// # Errors
/// Fails with `INTERNAL` if the message is malformed, as the gRPC status code guide specifies.
pub fn decode<A: Message + Default>(message: Bytes) -> Result<A, Status> {
    // From a slice instead of `Bytes`, prost would make a temporary copy of each `bytes` field, which may be a secret.
    A::decode(message).map_err(malformed)
}

fn malformed(error: prost::DecodeError) -> Status {
    Status::internal(error.to_string())
}

async fn ready(channel: Channel) -> Result<Grpc<Channel>, Status> {
    let mut grpc = Grpc::new(channel);
    grpc.ready().await.map_err(|error| Status::unknown(format!("Service was not ready: {error}")))?;
    Ok(grpc)
}

/// Passes encoded messages through unchanged.
#[derive(Debug)]
pub struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

/// Implements [`Rpc`] for a request message. The generated code has one use for each RPC.
macro_rules! method {
    ($kind:ident, $path:literal, $request:ty, $response:ty) => {
        impl crate::rpc::Rpc<crate::rpc::$kind> for $request {
            type Response = $response;
            const PATH: &'static str = $path;

            #[inline] // compiled only where the RPC is called
            fn into_encoded(self) -> tonic::Request<prost::bytes::Bytes> {
                tonic::Request::new(prost::Message::encode_to_vec(&self).into())
            }
        }
    };
}
pub(crate) use method;
