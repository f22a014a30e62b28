//! Fuzzing entry point for the request parsing that happens before tonic.

use http::{HeaderMap, HeaderValue};

use super::inline::single_message;
use super::request_buffer::{BufferUntil, PREFIX_BYTES, is_ready_to_dispatch};
use super::request_timeout;
use crate::limits::REQUEST_TIMEOUT;

/// Parses a `grpc-timeout` header and a request body.
///
/// # Panics
/// Panics if the timeout exceeds its limit, or if the two body parsers disagree on where the message ends.
pub fn framing(timeout: &[u8], body: &[u8]) {
    let mut headers = HeaderMap::new();
    if let Ok(value) = HeaderValue::from_bytes(timeout) {
        headers.insert("grpc-timeout", value);
    }
    assert!(request_timeout(&headers) <= REQUEST_TIMEOUT.to_std());
    let is_whole = is_ready_to_dispatch(body, BufferUntil::FirstMessage);
    assert!(is_whole || !is_ready_to_dispatch(body, BufferUntil::End));
    if let (Some(message), Some((_, cut))) = (single_message(&headers, body), body.split_last()) {
        assert!(is_whole && !is_ready_to_dispatch(cut, BufferUntil::FirstMessage));
        assert_eq!((body.first(), body.get(PREFIX_BYTES..)), (Some(&0), Some(message)));
    }
}
