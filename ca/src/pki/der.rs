//! Internals of `pki`.
