//! The limits that only this crate needs (invariant 11), and the shared ones of [`types::limits`].

use types::Millis;
pub use types::limits::*;

/// Maximum number of queued signing requests per node. At a few thousand signatures per second, the last one waits less
/// than a second.
pub const ISSUANCE_QUEUE_MAX: usize = 1_024;
/// Maximum number of queued signing requests per caller.
pub const ISSUANCE_QUEUE_PER_CALLER_MAX: usize = 256;
/// A namespace may add a signing request only while it has fewer queued than this factor times the queue's free
/// capacity. One namespace alone can queue 768 requests, which leaves space for others.
pub const ISSUANCE_QUEUE_NAMESPACE_RATIO: usize = 3;

/// Maximum size of a TokenReview response, which repeats the token.
pub const TOKEN_REVIEW_BYTES_MAX: usize = 4 * JWT_BYTES_MAX;
/// Maximum interval between fetches from a bundle endpoint, regardless of its refresh hint.
pub const BUNDLE_REFRESH_MAX: Millis = Millis::from_hours(24);
/// Maximum number of concurrent bundle fetches. Concurrency keeps an unresponsive endpoint from blocking the others.
pub const BUNDLE_FETCHES_MAX: usize = 8;

/// Maximum size of a certificate request or a certificate, in PEM or DER, in a call to `PkiService`.
pub const CERTIFICATE_FILE_BYTES_MAX: usize = 64 * 1_024;
/// Lifetime of a self-signed certificate issuer, unless the request sets another.
pub const ISSUER_ROOT_TTL_DEFAULT: Millis = Millis::from_days(10 * 365);
/// How often a CRL is signed again if nothing changes: a quarter of the shortest CRL lifetime.
pub const CRL_PERIOD: Millis = Millis::from_secs(15 * 60);
/// Maximum memory of a node's outdated CRLs, which clients are still downloading. The oldest downloads fail beyond it.
pub const CRL_OUTDATED_BYTES_MAX: usize = 128 * 1_024 * 1_024;
/// Maximum size of an OCSP request.
pub const OCSP_REQUEST_BYTES_MAX: usize = 8 * 1_024;
/// Maximum memory of each of a node's three caches of OCSP responses.
pub const OCSP_CACHE_BYTES_MAX: usize = 32 * 1_024 * 1_024;

/// Bytes of a JWT-SVID's audiences that the rate limits do not charge for.
pub const AUDIENCE_FREE_BYTES: usize = 256;

// Detection and response.

/// How long an ACME key binds accounts, unless its creator chooses.
pub const ACME_KEY_TTL_DEFAULT: Millis = Millis::from_days(7);
