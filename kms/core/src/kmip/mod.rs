//! The keys and secrets of KMIP's clients (OASIS KMIP 1.0 to 1.4, `docs/operate/kmip.md`).
//!
//! - [`ttlv`] is the encoding, and [`Tag`] names its fields.
//! - An [`Attribute`] describes an object. Its module has the rules for which ones a client may set.
//! - A [`KmipObject`] is the part of a key's row that holds its owner, state and attributes.
//! - [`KmipMaterial`] is the secret itself, and [`Cipher`] encrypts with it.
//!
//! Section numbers refer to the specification of KMIP 1.4.

pub mod attribute;
mod cipher;
mod material;
mod object;
mod tag;
pub mod ttlv;

pub use self::attribute::Attribute;
pub use self::cipher::{Cipher, CipherText};
pub use self::material::{KmipMaterial, ObjectType, convert_format};
pub use self::object::{KmipChange, KmipObject, KmipState, key_name, new_identifier, search_term};
pub use self::tag::Tag;

#[cfg(test)]
mod tests;
