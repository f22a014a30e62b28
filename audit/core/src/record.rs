//! Audit events, and the records that give them a position in a log.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use types::{Action, FrontEnd, NodeId, Principal, Reason, RequestId, Time};

use crate::{Detail, Text};

/// Identifies one of a cluster's audit logs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum LogName {
    /// The audit log of changes to replicated state. Its leaves are created when Raft log entries are applied, and are
    /// identical on every node.
    Cluster,
    /// One node's audit log of the calls it handled that are not in the cluster log.
    Node(NodeId),
}

/// The outcome of a call.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// The call was allowed and succeeded.
    Allow,
    /// The call was denied because of the caller's permissions or status.
    Deny(Reason),
    /// The call was allowed but failed.
    Fail(Reason),
}

/// An audited call that has not been appended to a log yet.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Event {
    /// The time of the call: the wall time that the cluster or the node had, which may have been wrong.
    pub at: Time,
    /// The caller.
    pub principal: Principal,
    /// The requested action.
    pub action: Action,
    /// Full name of the resource, or empty if there is none. A prefix search on it finds all records of a namespace.
    pub resource: Text,
    /// The outcome of the call.
    pub outcome: Outcome,
    /// The caller's request ID, which correlates the record with the response and the caller's own logs.
    pub request_id: Option<RequestId>,
    /// The remote address, if the call came over the network.
    pub source: Option<SocketAddr>,
    /// The interface through which the call arrived. `None` for work that a node does on its own.
    pub front_end: Option<FrontEnd>,
    /// The credential that the caller presented: `key:{16 hex digits}`, `svid:{serial}` or `join-token:{id}`.
    pub credential: Option<Text>,
    /// Additional non-secret fields.
    pub detail: Detail,
}

/// An event with its position in a log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Record {
    /// The log that contains the record.
    pub log: LogName,
    /// Index in that log. Indexes start at 0 and have no gaps.
    pub index: u64,
    /// The audited event.
    pub event: Event,
    /// Whether its leaf has [former names](crate::former_names), which encoding it must then repeat.
    pub(crate) has_former_names: bool,
}

impl LogName {
    /// Parses `cluster` or `node-{n}`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        if text == "cluster" {
            return Some(Self::Cluster);
        }
        let log = Self::Node(NodeId(text.strip_prefix("node-")?.parse().ok()?));
        // Accept only the canonical form, not `node-01` or `node-+1`.
        (log.to_string() == text).then_some(log)
    }
}

impl std::fmt::Display for LogName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Cluster => f.write_str("cluster"),
            Self::Node(node) => write!(f, "{node}"),
        }
    }
}

impl Outcome {
    /// Returns `allow`, `deny` or `fail`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Allow => "allow",
            Self::Deny(_) => "deny",
            Self::Fail(_) => "fail",
        }
    }

    /// Returns the reason that the call was denied or failed.
    #[must_use]
    pub const fn reason(self) -> Option<Reason> {
        match self {
            Self::Allow => None,
            Self::Deny(reason) | Self::Fail(reason) => Some(reason),
        }
    }
}

impl Event {
    /// Creates an event for an allowed call, with all optional fields empty.
    #[must_use]
    pub fn allowed(at: Time, principal: Principal, action: Action) -> Self {
        Self {
            at,
            principal,
            action,
            resource: Text::default(),
            outcome: Outcome::Allow,
            request_id: None,
            source: None,
            front_end: None,
            credential: None,
            detail: Detail::default(),
        }
    }

    /// Converts the event into record `index` of `log`.
    #[must_use]
    pub fn into_record(self, log: LogName, index: u64) -> Record {
        Record { log, index, event: self, has_former_names: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_canonical_log_names_parse() {
        for text in ["cluster", "node-1", "node-18446744073709551615"] {
            assert_eq!(LogName::parse(text).map(|log| log.to_string()).as_deref(), Some(text));
        }
        for text in ["", "Cluster", "node-", "node-01", "node-+1", "node-x", "node-1 "] {
            assert_eq!(LogName::parse(text), None, "{text}");
        }
    }
}
