//! Multi-admin approvals.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::{Action, Moment, OperatorName, Preconditions, Principal, Revision, Time};

use super::Command;

/// A change to an approval request or the approval rules.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ApprovalCommand {
    /// Requests approval for a list of steps (`docs/spec/approvals.md`).
    Request {
        /// The steps, in order.
        steps: Vec<ApprovalStep>,
        /// See [`PendingChange::is_plan`].
        is_plan: bool,
        /// What kind of requester the actor is.
        kind: RequesterKind,
        /// Void approvals of the same steps. Those that the actor requested are deleted.
        replaces: Vec<Revision>,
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
    /// Sets how many approvals a change requires.
    SetRules {
        /// See [`ApprovalRules::required`]. Zero disables approvals.
        required: u32,
    },
    /// Executes all remaining steps of an approved plan, or none of them.
    Execute {
        /// Index of the entry that requested the approval.
        approval: Revision,
        /// The steps, in order.
        steps: Vec<PlannedCommand>,
    },
}

/// A step of a plan, as the leader has authorized and built it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PlannedCommand {
    /// The change.
    pub command: Command,
    /// The revisions that the step's authorization read, in the state before the plan.
    pub preconditions: Preconditions,
    /// See [`RequestOrigin::decision`](super::RequestOrigin::decision).
    pub decision: audit::Detail,
    /// See [`RequestOrigin::is_deployer`](super::RequestOrigin::is_deployer).
    pub is_deployer: bool,
}

/// The approval rules. If this row is absent, no change needs approval.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ApprovalRules {
    /// How many break-glass admins must agree to a change in addition to the first. At least 1.
    pub required: u32,
    /// The entry that last changed this row.
    pub revision: Revision,
}

/// Who requested an approval. Each kind has its own capacity, so that it cannot crowd out the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RequesterKind {
    /// A break-glass admin that used its enrolled key. It counts as the first approver.
    Approver,
    /// Any other caller with the `admin` or `deployer` role.
    Privileged,
    /// Any other caller.
    Other,
}

/// One call of an approval.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ApprovalStep {
    /// The RPC.
    pub action: Action,
    /// The encoded request, without a request ID.
    pub request: Vec<u8>,
    /// In a plan, the version that the step's target must still have, or `None` if an earlier step writes the target.
    pub target: Option<u64>,
}

/// A list of steps that is waiting for approvals, or is being executed. The steps have their own table, so that
/// executing one does not rewrite the others.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PendingChange {
    /// Hash of [`types::approvals::plan_bytes`]. Approvers sign [`Self::signed_hash`].
    pub change_hash: [u8; 32],
    /// Hash of the next step's [`types::approvals::change_bytes`]. `None` if the steps must take effect together.
    pub next_hash: Option<[u8; 32]>,
    /// Number of steps.
    pub step_count: u32,
    /// Number of steps that were executed.
    pub completed: u32,
    /// Size of all steps, as the limits count it.
    pub bytes: usize,
    /// If true, a deployer may also execute the steps, and a change to one of their targets makes the approval void.
    pub is_plan: bool,
    /// The principal that requested the approval.
    pub requester: Principal,
    /// What kind of requester that was.
    pub kind: RequesterKind,
    /// When the approval was requested.
    pub requested_at: Moment,
    /// The approvers' signatures.
    pub signatures: BTreeMap<OperatorName, Signature>,
    /// The last entry that reset the signatures, because it changed what they were given for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reset: Option<Revision>,
}

/// An operator's signed approval of a change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Signature {
    /// When the operator approved.
    pub at: Time,
    /// DER SubjectPublicKeyInfo.
    pub spki: Vec<u8>,
    /// ECDSA P-256, SHA-256, ASN.1.
    pub signature: Vec<u8>,
}
