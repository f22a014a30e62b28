//! What a front end passes to the pipeline in addition to the request message, and what it gets back.

use http::HeaderMap;
use types::Refusal;

use super::authn::Credentials;
use super::freshness::ReadOptions;
use crate::common::trace::TraceParent;

/// The protocol-independent description of a request. The front end enforces the deadline by dropping the call.
#[derive(Clone, Debug)]
pub(crate) struct RequestContext {
    /// The client's certificates, bearer credential, address and front end.
    pub(crate) credentials: Credentials,
    /// The requested consistency. An invalid value is reported after authentication, so that it is audited.
    pub(crate) read_options: Result<ReadOptions, Refusal>,
    /// The client's span, if it sent a valid `traceparent` header.
    pub(crate) trace_parent: Option<TraceParent>,
}

impl RequestContext {
    /// Creates the context from the request's HTTP headers or gRPC metadata.
    pub(crate) fn new(credentials: Credentials, headers: &HeaderMap) -> Self {
        Self {
            credentials: credentials.with_bearer(headers),
            read_options: ReadOptions::from_headers(headers),
            trace_parent: TraceParent::from_headers(headers),
        }
    }

    /// Returns whether the request came through the node's admin socket, which only the node's own user can open.
    pub(crate) fn is_local(&self) -> bool {
        self.credentials.front_end == types::FrontEnd::AdminSocket
    }
}

/// A response message with its `x-chancery-*` headers.
#[derive(Debug)]
pub(crate) struct Response<T> {
    pub(crate) message: T,
    /// Sent as HTTP headers or gRPC metadata.
    pub(crate) headers: HeaderMap,
}

impl<T> Response<T> {
    /// Creates a response without headers.
    pub(crate) fn new(message: T) -> Self {
        Self { message, headers: HeaderMap::new() }
    }

    /// Converts the message and keeps the headers.
    pub(crate) fn map<U>(self, convert: impl FnOnce(T) -> U) -> Response<U> {
        Response { message: convert(self.message), headers: self.headers }
    }
}
