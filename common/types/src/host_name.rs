//! The canonical form of host names, in which certificates have them and policies see them.

use crate::limits::DNS_NAME_BYTES_MAX;

/// Returns a name as users and tools write it in lowercase, and without the final dot of an absolute name.
#[must_use]
pub fn normalize(text: &str) -> String {
    text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase()
}

/// Returns whether `text` consists of labels of at most 63 lowercase letters, digits and hyphens (RFC 1035 §2.3.1).
#[must_use]
pub fn is_canonical(text: &str) -> bool {
    let label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'-'))
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    // A name whose last label is numeric could be mistaken for an IPv4 address.
    let is_numeric = |label: &str| label.bytes().all(|b| b.is_ascii_digit());
    text.len() <= DNS_NAME_BYTES_MAX && text.split('.').all(label) && !text.rsplit('.').next().is_some_and(is_numeric)
}
