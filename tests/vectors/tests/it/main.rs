//! Tests of the ciphertext test vectors against each implementation.

mod python;
mod recorded;
mod sdk;
mod stored;
