//! What a front end passes to the pipeline in addition to the request message, and what it gets back.

use futures::future::BoxFuture;
use http::HeaderMap;
use types::Refusal;

use super::authn::Credentials;
use super::freshness::ReadOptions;
use crate::common::errors::internal;
use crate::common::trace::TraceParent;

/// The protocol-independent description of a request. The front end enforces the deadline by dropping the call.
#[derive(Clone, Debug)]
pub struct RequestContext {
    /// The client's certificates, bearer credential, address and front end.
    pub credentials: Credentials,
    /// The requested consistency. An invalid value is reported after authentication, so that it is audited.
    pub(crate) read_options: Result<ReadOptions, Refusal>,
    /// The client's span, if it sent a valid `traceparent` header.
    pub(crate) trace_parent: Option<TraceParent>,
}

impl RequestContext {
    /// Creates the context from the request's HTTP headers or gRPC metadata.
    pub fn new(credentials: Credentials, headers: &HeaderMap) -> Self {
        Self {
            credentials: credentials.with_bearer(headers),
            read_options: ReadOptions::from_headers(headers),
            trace_parent: TraceParent::from_headers(headers),
        }
    }

    /// Returns whether the request came through the node's admin socket, which only the node's own user can open.
    pub fn is_local(&self) -> bool {
        self.credentials.front_end == types::FrontEnd::AdminSocket
    }
}

/// The result of a call in progress.
pub type ResponseFuture<'a, T> = BoxFuture<'a, Result<Response<T>, Refusal>>;

/// A response message with its `x-chancery-*` headers.
#[derive(Debug)]
pub struct Response<T> {
    /// The response message.
    pub message: T,
    /// Sent as HTTP headers or gRPC metadata.
    pub headers: HeaderMap,
}

impl<T> Response<T> {
    /// Creates a response without headers.
    pub fn new(message: T) -> Self {
        Self { message, headers: HeaderMap::new() }
    }

    /// Converts the message and keeps the headers.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Response<U> {
        Response { message: convert(self.message), headers: self.headers }
    }
}

impl Response<Vec<u8>> {
    /// Decodes the response of an operation.
    pub fn decode<M: prost::Message + Default>(self) -> Result<Response<M>, Refusal> {
        Ok(Response { message: M::decode(self.message.as_slice()).map_err(internal)?, headers: self.headers })
    }
}
