//! `AuditService`: searches and tails the audit logs, and serves signed heads and proofs for external verification.

mod gaps;
mod proofs;
mod search;
mod tail;
