//! Errors returned by client calls.

use tonic::{Code, Status};
use transport::Address;
use transport::status::{reason_from_code, refusal};
use transport::trust::TrustError;
use types::{Cause, Reason, Refusal};

/// An error from a client call. [`Error::Refused`] is the service's decision; the other variants mean that no node
/// could serve the call.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A node refused the request. The client has already made any retries that could help.
    Refused {
        /// The machine-readable reason and the node's message.
        refusal: Refusal,
        /// The gRPC status code.
        code: Code,
    },
    /// Every node is sealed.
    AllSealed {
        /// The number of nodes tried.
        nodes: usize,
    },
    /// No node responded before the timeout.
    Unreachable {
        /// The last failure at each node.
        failures: Vec<NodeFailure>,
    },
    /// A stream broke after it was opened. Its output is incomplete, and a new stream may succeed.
    Interrupted(String),
    /// The cluster's trust document could not be verified or cached.
    Trust(#[from] TrustError),
    /// The client could not be set up. The message says what to change.
    Setup(String),
}

/// A failed attempt on one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeFailure {
    /// The node's address.
    pub address: Address,
    /// How the attempt failed.
    pub kind: NodeFailureKind,
    /// A description of the failure.
    pub message: String,
}

/// How an attempt on one node failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NodeFailureKind {
    /// The node is sealed.
    Sealed,
    /// The node did not respond in time.
    TimedOut,
    /// Any other failure.
    Other,
}

impl Error {
    /// Returns the machine-readable reason, if a node gave one.
    #[must_use]
    pub fn reason(&self) -> Option<Reason> {
        match self {
            Self::Refused { refusal, .. } => Some(refusal.reason),
            Self::AllSealed { .. } => Some(Reason::Sealed),
            Self::Unreachable { .. } | Self::Interrupted(_) | Self::Trust(_) | Self::Setup(_) => None,
        }
    }

    /// Returns the cause of a refusal, which tells apart refusals with the same reason. Only some have one.
    #[must_use]
    pub fn cause(&self) -> Option<Cause> {
        match self {
            Self::Refused { refusal, .. } => refusal.cause(),
            _ => None,
        }
    }

    /// Returns whether the cluster is unreachable, sealed or otherwise unable to serve for now, as opposed to having
    /// rejected the request. A long-running client should try again later.
    #[must_use]
    pub fn is_outage(&self) -> bool {
        match self {
            Self::AllSealed { .. } | Self::Unreachable { .. } | Self::Interrupted(_) => true,
            Self::Refused { refusal, code } => {
                *code == Code::Unavailable || matches!(refusal.reason, Reason::Sealed | Reason::RateLimited)
            }
            Self::Trust(_) | Self::Setup(_) => false,
        }
    }

    /// Copies the error for other callers that waited on the same request. A trust error cannot be cloned, so it
    /// becomes [`Error::Setup`] with the same message.
    pub(crate) fn duplicate(&self) -> Self {
        match self {
            Self::Refused { refusal, code } => Self::Refused { refusal: refusal.clone(), code: *code },
            Self::AllSealed { nodes } => Self::AllSealed { nodes: *nodes },
            Self::Unreachable { failures } => Self::Unreachable { failures: failures.clone() },
            Self::Interrupted(cause) => Self::Interrupted(cause.clone()),
            Self::Trust(error) => Self::Setup(error.to_string()),
            Self::Setup(message) => Self::Setup(message.clone()),
        }
    }

    /// Converts a gRPC status to [`Error::Refused`]. If the status has no Chancery reason, the closest one is derived
    /// from its code.
    #[must_use]
    pub fn from_status(status: &Status) -> Self {
        let from_code = || Refusal::new(reason_from_code(status.code()), status.message());
        Self::Refused { refusal: refusal(status).unwrap_or_else(from_code), code: status.code() }
    }
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Refused { refusal, .. } => write!(f, "{refusal}"),
            Self::AllSealed { nodes: 1 } => f.write_str("the node is sealed (SEALED); retrying will not help"),
            Self::AllSealed { nodes } => {
                write!(f, "all {nodes} nodes are sealed (SEALED); retrying will not help")
            }
            Self::Unreachable { failures } => {
                f.write_str("no node responded")?;
                for (n, NodeFailure { address, message: detail, .. }) in failures.iter().enumerate() {
                    write!(f, "{} {address}: {detail}", if n == 0 { ":" } else { ";" })?;
                }
                Ok(())
            }
            Self::Interrupted(cause) => write!(f, "the stream was interrupted: {cause}"),
            Self::Trust(error) => write!(f, "{error}"),
            Self::Setup(message) => f.write_str(message),
        }
    }
}

#[cfg(test)]
mod tests {
    use tonic_types::{ErrorDetails, StatusExt as _};
    use transport::status::ERROR_DOMAIN;

    use super::*;

    fn status(code: Code, reason: &str, domain: &str) -> Status {
        let details = ErrorDetails::with_error_info(reason, domain, []);
        Status::with_error_details(code, "key `x` was not found", details)
    }

    #[test]
    fn error_details_take_precedence_over_code() {
        let error = Error::from_status(&status(Code::Unavailable, "NODE_NOT_READY", ERROR_DOMAIN));
        assert_eq!(error.reason(), Some(Reason::NodeNotReady));
        assert_eq!(error.to_string(), "key `x` was not found (NODE_NOT_READY)");
        assert_eq!(refusal(&status(Code::Unavailable, "SEALED", "elsewhere")), None);
        let foreign = Error::from_status(&Status::permission_denied("no"));
        assert_eq!(foreign.reason(), Some(Reason::PermissionDenied));
    }

    #[test]
    fn all_sealed_message_includes_node_count() {
        assert_eq!(
            Error::AllSealed { nodes: 3 }.to_string(),
            "all 3 nodes are sealed (SEALED); retrying will not help"
        );
        assert_eq!(Error::AllSealed { nodes: 1 }.to_string(), "the node is sealed (SEALED); retrying will not help");
    }

    #[test]
    fn unreachable_message_lists_every_node() {
        let failure = |port, message: &str| NodeFailure {
            address: Address::parse(&format!("127.0.0.1:{port}")).expect("valid address"),
            kind: NodeFailureKind::Other,
            message: message.to_owned(),
        };
        let error = Error::Unreachable { failures: vec![failure(1, "a"), failure(2, "b")] };
        assert_eq!(error.to_string(), "no node responded: 127.0.0.1:1: a; 127.0.0.1:2: b");
    }
}
