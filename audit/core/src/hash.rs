//! Merkle tree hashing with SHA-256 (RFC 6962 §2.1). Leaves and interior nodes use different prefixes, so they cannot
//! collide.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

/// The hash of a leaf, an interior node or the root.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Hash(pub [u8; 32]);

impl Hash {
    /// Returns the root of an empty tree, which is SHA-256 of the empty string.
    #[must_use]
    pub fn empty_tree() -> Self {
        Self(crypto::hash::sha256(&[]))
    }

    /// Returns the hash of the interior node with the given children.
    #[must_use]
    pub fn node(left: Self, right: Self) -> Self {
        let mut hash = crypto::hash::Sha256::new();
        hash.update(&[0x01]);
        hash.update(&left.0);
        hash.update(&right.0);
        Self(hash.finish())
    }

    /// Encodes the hash as standard padded base64, the format used in checkpoints.
    #[must_use]
    pub fn to_base64(self) -> String {
        STANDARD.encode(self.0)
    }

    /// Parses the output of [`Hash::to_base64`]. Returns `None` for any other encoding.
    #[must_use]
    pub fn from_base64(text: &str) -> Option<Self> {
        STANDARD.decode(text).ok()?.try_into().ok().map(Self)
    }
}

/// Returns the Merkle hash of a leaf.
#[must_use]
pub fn leaf_hash(leaf: &[u8]) -> Hash {
    let mut hash = crypto::hash::Sha256::new();
    hash.update(&[0x00]);
    hash.update(leaf);
    Hash(hash.finish())
}

impl std::fmt::Display for Hash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl std::fmt::Debug for Hash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
pub(crate) mod vectors {
    //! Test vectors shared by RFC 6962 implementations: eight leaves and the root after each. Source:
    //! google/certificate-transparency `merkletree/merkle_tree_test.cc`, also in transparency-dev/merkle.

    pub(crate) const LEAVES: [&str; 8] =
        ["", "00", "10", "2021", "3031", "40414243", "5051525354555657", "606162636465666768696a6b6c6d6e6f"];

    pub(crate) const ROOTS: [&str; 9] = [
        "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855",
        "6e340b9cffb37a989ca544e6bb780a2c78901d3fb33738768511a30617afa01d",
        "fac54203e7cc696cf0dfcb42c92a1d9dbaf70ad9e621f4bd8d98662f00e3c125",
        "aeb6bcfe274b70a14fb067a5e5578264db0fa9b51af5e0ba159158f329e06e77",
        "d37ee418976dd95753c1c73862b9398fa2a2cf9b4ff0fdfe8b30cd95209614b7",
        "4e3bbb1f7b478dcfe71fb631631519a3bca12c9aefca1612bfce4c13a86264d4",
        "76e67dadbcdf1e10e1b74ddc608abd2f98dfb16fbce75277b5232a127f2087ef",
        "ddb89be403809e325750d3d263cd78929c2942b7942a34b77e122c9594a74c8c",
        "5dc9da79a70659a9ad559cb701ded9a2ab9d823aad2f4960cfe370eff4604328",
    ];

    pub(crate) fn leaves() -> Vec<Vec<u8>> {
        LEAVES.iter().map(|leaf| hex::decode(leaf).expect("hex")).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_base64_is_accepted() {
        let text = "47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=";
        assert_eq!(Hash::empty_tree().to_base64(), text);
        assert_eq!(Hash::from_base64(text), Some(Hash::empty_tree()));
        for wrong in ["", "47DE", &text[..43], &text.replace('+', "-"), &format!("{text}\n")] {
            assert_eq!(Hash::from_base64(wrong), None, "{wrong}");
        }
    }
}
