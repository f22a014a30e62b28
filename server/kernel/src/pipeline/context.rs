//! What a front end passes to the pipeline in addition to the request message, and what it gets back.

use std::time::Duration;

use futures::future::BoxFuture;
use http::{HeaderMap, HeaderName};
use transport::headers::FAILOVER_HEADER;
use types::Refusal;

use super::authn::Credentials;
use super::freshness::ReadOptions;
use crate::common::errors::internal;
use crate::common::trace::TraceParent;
use crate::node::Node;
use crate::node::election_wait::ElectionWait;

/// The protocol-independent description of a request. The front end enforces the deadline by dropping the call.
#[derive(Clone, Debug)]
pub struct RequestContext {
    /// The client's certificates, bearer credential, address and front end.
    pub credentials: Credentials,
    /// The requested consistency. An invalid value is reported after authentication, so that it is audited.
    pub(crate) read_options: Result<ReadOptions, Refusal>,
    /// The client's span, if it sent a valid `traceparent` header.
    pub(crate) trace_parent: Option<TraceParent>,
    /// How long the call may wait for a leader or a lease.
    pub(crate) wait: ElectionWait,
}

impl RequestContext {
    /// Creates the context from the request's HTTP headers or gRPC metadata.
    pub fn new(credentials: Credentials, headers: &HeaderMap) -> Self {
        let can_fail_over = headers.contains_key(const { HeaderName::from_static(FAILOVER_HEADER) });
        Self {
            wait: ElectionWait::new(parse_grpc_timeout(headers), can_fail_over),
            credentials: credentials.with_bearer(headers),
            read_options: ReadOptions::from_headers(headers),
            trace_parent: TraceParent::from_headers(headers),
        }
    }

    /// Refuses the request if the node is draining and the client can try another node. Other clients are served.
    pub(super) fn check_draining(&self, node: &Node) -> Result<(), Refusal> {
        if self.wait.can_fail_over { node.drain.check() } else { Ok(()) }
    }

    /// Returns whether the request came through the node's admin socket, which only the node's own user can open.
    pub fn is_local(&self) -> bool {
        self.credentials.front_end == types::FrontEnd::AdminSocket
    }
}

/// Parses `grpc-timeout`: up to eight digits and a unit (gRPC over HTTP/2, "Requests"). Returns `None` if it is absent
/// or invalid.
pub fn parse_grpc_timeout(headers: &HeaderMap) -> Option<Duration> {
    let (unit, digits) = headers.get(const { HeaderName::from_static("grpc-timeout") })?.as_bytes().split_last()?;
    let count: u32 = str::from_utf8(digits).ok().filter(|digits| digits.len() <= 8)?.parse().ok()?;
    let unit = match unit {
        b'H' => Duration::from_secs(3_600),
        b'M' => Duration::from_secs(60),
        b'S' => Duration::from_secs(1),
        b'm' => Duration::from_millis(1),
        b'u' => Duration::from_micros(1),
        b'n' => Duration::from_nanos(1),
        _ => return None,
    };
    Some(unit.saturating_mul(count))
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
