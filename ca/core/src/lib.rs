//! SPIFFE identity logic: registration entries and selectors, authorities and their rotation, issuance, certificate
//! linting, trust bundles, and `verify_peer`, the single place where a peer's X.509-SVID is verified.
//! `pki` has the certificate issuers, and the profiles under which they issue all other certificates.
//!
//! The behavior is specified in `docs/spec/identities.md`. This crate does no I/O and reads no clock: time and serial
//! numbers are passed as arguments, and keys come from `crypto`. Authorization is left to `policy` and `state`.
//!
//! - Entries: [`entry`] validates, [`selector`] parses, [`selector_pattern`] matches, and [`template`] fills in
//!   variables.
//! - Issuing: [`csr`] checks requests, and [`issue`] and [`pki`] describe certificates with a `spec`. `encode` signs
//!   every certificate, and [`lint`] checks the result.
//! - Verifying: [`verify`] checks X.509-SVID chains, and [`tls`] calls it from rustls. [`jwt`] has JWT-SVIDs.
//! - CAs: [`authority`] has a CA's states, [`rotation`] decides when each step is due, and [`bundle`] encodes bundles.
//! - Attestation: [`attest`] verifies the credentials of enrolling agents.
//! - Certificate issuers: [`pki`] checks chains and profiles, and signs leaves and CRLs. [`acme`] parses and verifies
//!   ACME requests.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod acme;
pub mod attest;
pub mod authority;
pub mod bundle;
pub mod csr;
mod der;
pub mod dns;
mod encode;
pub mod entry;
pub mod error;
pub mod federation;
pub mod issue;
pub mod jwt;
pub mod keys;
pub mod limits;
pub mod lint;
mod parsed;
pub mod pki;
pub mod revocation;
pub mod rotation;
pub mod selector;
pub mod selector_pattern;
pub mod selfsigned;
pub mod serial;
mod spec;
pub mod template;
#[cfg(test)]
mod testkit;
pub mod tls;
pub mod verify;

pub use attest::{AgentCandidate, AttestedAgent, Attestor, Evidence, TrustSource};
pub use authority::{Authority, AuthorityState, Step};
pub use bundle::{Bundle, Bundles, JwtKey, certificate_pem};
pub use csr::{RequestedKey, certificate_request};
pub use der::to_pem;
pub use dns::{DnsName, SPIFFE_SERVER_NAME};
pub use encode::Signer;
pub use entry::{Entry, EntrySpec, Identity, NamespaceGrant, Parent};
pub use error::CaError;
pub use federation::{Endpoint, EndpointProfile};
pub use issue::{
    API_ROOT_NOT_AFTER, ApiRootIssuer, IssueError, IssuedCertificate, Issuer, NodeSigningRequest, SvidSigningRequest,
    delivering_agent, endpoint_id, generate_api_root, generate_authority, server_id,
};
pub use jwt::{IssuedJwt, JwtRefusal, JwtSigningRequest, JwtSvid};
pub use keys::{RcgenKey, spki_hash, spki_hash_of_cert};
pub use lint::{LintFailure, LintedCertificate};
pub use revocation::{Revocation, RevocationSet, RevocationTarget};
pub use rotation::{DueAction, RotationContext, SvidHolder, check_activation, check_holder, due_actions};
pub use selector::Selector;
pub use selector_pattern::Pattern;
pub use selfsigned::{certificate_for_key, self_signed};
pub use serial::Serial;
pub use template::{Template, TemplateValues};
pub use tls::{AcceptedPeers, SpiffeVerifier};
pub use verify::{PeerRefusal, identify_expired_peer, verify_peer};
