//! Trusted issuers of JWTs.
