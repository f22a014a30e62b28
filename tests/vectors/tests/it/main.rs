//! Tests of the ciphertext test vectors against each implementation.

mod python;
mod sdk;
mod stored;
