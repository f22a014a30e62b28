//! The hash by which the detector's tables find their rows.

use std::hash::Hasher;

use siphasher::sip::SipHasher13;

/// Hashes a list of names. The result is the same on every node and in every version, because checkpoints store it.
pub(crate) fn hash(names: &[&str]) -> u64 {
    let mut hasher = SipHasher13::new();
    for name in names {
        hasher.write(name.as_bytes());
        // This byte does not occur in UTF-8.
        hasher.write_u8(0xff);
    }
    hasher.finish()
}
