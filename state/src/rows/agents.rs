//! Workload agents, and what lets strangers become one.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::{AttestorName, Revision, SpkiHash, Time};

/// What lets strangers become agents.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Attestor {
    /// Whom it believes, and whom it makes of them.
    pub attestor: ca::Attestor,
    /// When it was last set.
    pub set: Time,
    /// The entry that did it.
    pub revision: Revision,
    /// Why the last fetch of the issuer's keys failed, if it did.
    pub fetch_error: Option<String>,
}

/// How an agent joined without a join token.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Admission {
    /// By which attestor.
    pub by: AttestorName,
    /// What its variables stand for.
    pub values: BTreeMap<String, String>,
}

/// A workload agent.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Agent {
    /// How it is recognised.
    pub spki: SpkiHash,
    /// When this key was enrolled.
    pub enrolled: Time,
    /// The enrolment ends at this state time.
    pub expires: Time,
    /// From when on it is recognised no more.
    pub revoked: Option<Time>,
    /// Its name stays shut out. Otherwise it may join anew.
    pub banned: bool,
    /// The bundle sequence that it has pushed to every attached stream.
    pub acknowledged: u64,
    /// The newest one of which it has said that nothing is left which its tainted authorities had signed.
    pub replaced: u64,
    /// When it last said anything new of these, or was enrolled.
    pub heard: Time,
    /// None: by a join token.
    pub admission: Option<Admission>,
    /// The entry that last changed its status; acknowledgements do not count.
    pub revision: Revision,
}
