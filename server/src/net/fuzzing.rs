//! A door for `fuzz/` to what is read of a call before tonic sees it. Only with `--cfg fuzzing`.

use http::{HeaderMap, HeaderValue};
use types::limits::REQUEST_TIMEOUT;

use super::arriving::{PREFIX_BYTES, Until, is_enough};
use super::brief::only_message;
use super::services::time_of;

/// Reads `grpc-timeout` and a body.
///
/// # Panics
/// When the time is beyond its bound, or the two readers of a body disagree on where its message ends.
pub fn framing(timeout: &[u8], body: &[u8]) {
    let mut headers = HeaderMap::new();
    if let Ok(value) = HeaderValue::from_bytes(timeout) {
        headers.insert("grpc-timeout", value);
    }
    assert!(time_of(&headers) <= REQUEST_TIMEOUT.to_std());
    let is_whole = is_enough(body, Until::FirstMessage);
    assert!(is_whole || !is_enough(body, Until::End));
    if let (Some(message), Some((_, cut))) = (only_message(&headers, body), body.split_last()) {
        assert!(is_whole && !is_enough(cut, Until::FirstMessage));
        assert_eq!((body.first(), body.get(PREFIX_BYTES..)), (Some(&0), Some(message)));
    }
}
