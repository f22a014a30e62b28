//! The commands that use a key: encrypt, decrypt, sign, verify and the like.

pub(crate) mod ciphertext;
pub(crate) mod data_key;
pub(crate) mod decrypt;
pub(crate) mod encrypt;
pub(crate) mod mac;
pub(crate) mod random;
pub(crate) mod recipient;
pub(crate) mod rewrap;
pub(crate) mod sign;
