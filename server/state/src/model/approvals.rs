//! Multi-admin approvals.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::approvals::ApprovalKind;
use types::{Action, OperatorName, Principal, Revision, Time};

/// A change to an approval request or the approval rules.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ApprovalCommand {
    /// Requests other admins' approval for a change (`docs/spec/approvals.md`).
    Request {
        /// The RPC to approve.
        action: Action,
        /// The encoded request, without a request ID.
        request: Vec<u8>,
    },
    /// Approves a pending change.
    Approve {
        /// Index of the entry that requested the approval.
        approval: Revision,
        /// DER SubjectPublicKeyInfo of the actor's key.
        spki: Vec<u8>,
        /// Signature over [`types::approvals::signed_bytes`].
        signature: Vec<u8>,
    },
    /// Deletes an approval request.
    Delete {
        /// Index of the entry that requested the approval.
        approval: Revision,
        /// The RPC that deletes the approval request. This is `DeleteApproval`, or the approved RPC itself if consuming
        /// the approval is its only state change, as with a key export.
        action: Action,
    },
    /// Sets how many approvals each kind of change requires.
    SetRules {
        /// Required approvals per kind of change. `None` disables approvals.
        required: Option<BTreeMap<ApprovalKind, u32>>,
    },
}

/// The rules that say which changes need other admins' approval. If this row is absent, no change needs approval.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ApprovalRules {
    /// Required number of approvals per kind of change. Kinds that are not listed are denied.
    pub required: BTreeMap<ApprovalKind, u32>,
    /// The entry that last changed this row.
    pub revision: Revision,
}

/// A change that is waiting for approvals.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PendingChange {
    /// The RPC to approve.
    pub action: Action,
    /// The encoded request, without a request ID.
    pub request: Vec<u8>,
    /// Hash of [`types::approvals::change_bytes`], which approvers sign.
    pub change_hash: [u8; 32],
    /// The requester, who is the only principal that may execute the change.
    pub requester: Principal,
    /// Cluster time of the request.
    pub requested_at: Time,
    /// The leader's clock at the time of the request. Expiry is also checked against the leader's clock, which keeps
    /// running while cluster time is stalled.
    pub leader_time: Time,
    /// The approvers' signatures.
    pub signatures: BTreeMap<OperatorName, Signature>,
}

/// An operator's signed approval of a change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Signature {
    /// Cluster time of the approval.
    pub at: Time,
    /// DER SubjectPublicKeyInfo.
    pub spki: Vec<u8>,
    /// ECDSA P-256, SHA-256, ASN.1.
    pub signature: Vec<u8>,
}
