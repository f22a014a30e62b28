//! The ACME protocol (RFC 8555): URLs, signed requests and their payloads, challenges and problem types.
//!
//! `docs/spec/acme.md` specifies the behavior. Accounts and orders are in `state`, and HTTP is in `server`.
// INTERFACE (being written; this comment goes away):
// - `SignedRequest::parse(body: &[u8]) -> Result<SignedRequest, Refusal>`, with pub fields `url: String` and
//   `nonce: String`. A nonce is base64url (no padding) of a UUIDv7 (16 bytes) followed by any tag.
//   `types::limits::{ACME_NONCE_TTL, ACME_REQUEST_BYTES_MAX}`.
// - server: `services::acme::dispatch(node: &Arc<Node>, context: RequestContext, url: String, jws: Vec<u8>)
//   -> Result<AcmeResponse, Refusal>` (async) picks the RPC for ANY POST (read or mutation) and runs the pipeline. The
//   front end only checks the nonce, calls it, and renders the response or `Problem::from_refusal`.
// - state: `State::processing_acme_challenges() -> impl Iterator<Item = AcmeValidation>`, with
//   `AcmeValidation { namespace, order: AcmeOrderId, index: usize, kind: ChallengeKind, name: DnsName, token: String,
//   expected: String /* HTTP body or TXT value */, since: Time }`; the node proposes
//   `Command::Acme(AcmeCommand::RecordValidation { namespace, order, index, failure: Option<AcmeFailure> })`, with
//   `AcmeFailure { kind: ProblemType, detail: String }`. `State::acme_profile(&ns, &profile) -> Result<_, Refusal>`
//   fails unless the directory exists. acmecore does the leader's cleanup, the SDK methods and the registry lines.

mod challenge;
mod problem;
mod url;

pub use challenge::{ChallengeKind, challenge_token};
pub use problem::{Problem, ProblemType};
pub use url::{AcmePath, Resource};

/// The JWS algorithms that account keys may use.
pub const ALGORITHMS: [&str; 5] = ["RS256", "ES256", "ES384", "ES512", "EdDSA"];
