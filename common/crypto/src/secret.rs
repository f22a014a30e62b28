//! Secrets in ordinary memory. They are zeroized on drop, redacted in debug output, and cannot be cloned.
//!
//! Use these for short-lived values. Long-lived keys belong in [`crate::LockedSecret`], which is never swapped or
//! dumped.

use zeroize::{Zeroize, Zeroizing};

/// A secret of `N` bytes. It is boxed so that a move leaves no copy on the stack.
pub struct Secret<const N: usize>(Box<Zeroizing<[u8; N]>>);

/// A variable-length secret.
pub struct SecretBytes(Zeroizing<Vec<u8>>);

impl<const N: usize> Secret<N> {
    /// Copies the bytes and zeroizes the argument. The caller must zeroize any copy that it keeps.
    #[must_use]
    pub fn from_bytes(mut bytes: [u8; N]) -> Self {
        let mut secret = Self::zeroed();
        secret.0.copy_from_slice(&bytes);
        bytes.zeroize();
        secret
    }

    /// Copies the slice. Returns `None` unless it has exactly `N` bytes.
    #[must_use]
    pub fn from_slice(bytes: &[u8]) -> Option<Self> {
        let bytes: &[u8; N] = bytes.try_into().ok()?;
        let mut secret = Self::zeroed();
        secret.0.copy_from_slice(bytes);
        Some(secret)
    }

    /// Returns the secret bytes. The caller must not copy them to memory that is not zeroized.
    #[must_use]
    pub fn expose(&self) -> &[u8; N] {
        &self.0
    }

    /// Returns an all-zero secret to be filled in place, which avoids intermediate copies.
    pub(crate) fn zeroed() -> Self {
        Self(Box::new(Zeroizing::new([0; N])))
    }

    pub(crate) fn expose_mut(&mut self) -> &mut [u8; N] {
        &mut self.0
    }
}

impl SecretBytes {
    /// Takes ownership of the vector. Buffers that it freed while growing are not zeroized, so allocate its full
    /// capacity before filling it.
    #[must_use]
    pub fn from_vec(bytes: Vec<u8>) -> Self {
        Self(Zeroizing::new(bytes))
    }

    /// Creates an empty secret with the given capacity.
    #[must_use]
    pub fn with_capacity(capacity: usize) -> Self {
        Self(Zeroizing::new(Vec::with_capacity(capacity)))
    }

    /// Appends bytes. If that requires a larger buffer, the old one is zeroized.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        let len = self.len().saturating_add(bytes.len());
        if len > self.0.capacity() {
            let mut larger = Vec::with_capacity(len.max(self.0.capacity().saturating_mul(2)));
            larger.extend_from_slice(&self.0);
            self.0 = Zeroizing::new(larger);
        }
        self.0.extend_from_slice(bytes);
    }

    /// Zeroizes and clears the contents, but keeps the capacity.
    pub fn wipe(&mut self) {
        self.0.zeroize();
    }

    /// Zeroizes and removes everything after the first `len` bytes.
    pub fn truncate(&mut self, len: usize) {
        if let Some(rest) = self.0.get_mut(len..) {
            rest.zeroize();
        }
        self.0.truncate(len);
    }

    /// Returns the secret bytes. The caller must not copy them to memory that is not zeroized.
    #[must_use]
    pub fn expose(&self) -> &[u8] {
        &self.0
    }

    pub(crate) fn expose_mut(&mut self) -> &mut [u8] {
        &mut self.0
    }

    /// Returns the length in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether the secret is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the inner vector, which will not be zeroized. For secret data, use this only to build the response that
    /// returns a plaintext to its owner.
    #[must_use]
    pub fn dangerous_into_vec(mut self) -> Vec<u8> {
        std::mem::take(&mut *self.0)
    }
}

impl<const N: usize> std::fmt::Debug for Secret<N> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Secret<{N}>(redacted)")
    }
}

impl std::fmt::Debug for SecretBytes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SecretBytes({} bytes, redacted)", self.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_is_redacted() {
        let fixed = format!("{:?}", Secret::from_bytes([0xab; 32]));
        let any = format!("{:?}", SecretBytes::from_vec(vec![0xab; 3]));
        assert_eq!(fixed, "Secret<32>(redacted)");
        assert_eq!(any, "SecretBytes(3 bytes, redacted)");
    }

    #[test]
    fn grows_and_keeps_capacity_when_wiped() {
        let mut secret = SecretBytes::with_capacity(4);
        secret.extend_from_slice(b"abcd");
        secret.extend_from_slice(b"efghi");
        assert_eq!(secret.expose(), b"abcdefghi");
        let capacity = secret.0.capacity();
        secret.wipe();
        assert!(secret.is_empty() && secret.0.capacity() == capacity);
    }

    #[test]
    fn from_slice_requires_exact_length() {
        assert!(Secret::<32>::from_slice(&[1; 31]).is_none());
        assert!(Secret::<32>::from_slice(&[1; 33]).is_none());
        assert_eq!(Secret::<32>::from_slice(&[1; 32]).expect("32 bytes").expose(), &[1; 32]);
    }
}
