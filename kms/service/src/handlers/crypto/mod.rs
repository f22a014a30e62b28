//! `CryptoService`: cryptographic operations, served by whichever node receives the request. Each call writes an audit
//! record instead of a Raft log entry.
//!
//! The handlers are in `encryption`, `signing`, `random` and `streams`. Their shared code is in `batch_items`,
//! `key_material`, `key_usage` and `recipient`. `masking` uses that code for `MaskingService`.

pub(crate) mod batch_items;
pub(crate) mod encryption;
pub(crate) mod key_material;
pub(crate) mod key_usage;
pub(crate) mod masking;
pub(crate) mod random;
pub(crate) mod recipient;
pub(crate) mod signing;
pub(crate) mod streams;
