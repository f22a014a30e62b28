//! Constant-time comparison.

use subtle::ConstantTimeEq as _;

/// Returns whether the slices are equal. The running time depends only on their lengths, which are public in every use.
#[must_use]
pub fn eq(a: &[u8], b: &[u8]) -> bool {
    a.ct_eq(b).into()
}

#[cfg(test)]
mod tests {
    #[test]
    fn compares_content_and_length() {
        assert!(super::eq(b"", b""));
        assert!(super::eq(b"abc", b"abc"));
        for other in [&b"abd"[..], b"bbc", b"ab", b"abcd", b""] {
            assert!(!super::eq(b"abc", other));
        }
    }
}
