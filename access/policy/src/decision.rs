//! The result of authorizing a request.

use std::sync::Arc;

/// Whether a request is allowed, and the ID of the statement that decided it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decision {
    /// Allowed by this statement.
    Permit(Arc<str>),
    /// Denied by a `forbid` statement.
    Forbid {
        /// The statement's ID.
        policy: Arc<str>,
        /// Whether a role or a `permit` statement would otherwise allow the request.
        would_permit: bool,
    },
    /// Denied because a statement could not be evaluated.
    Error {
        /// The ID of the statement, or of the policy if that does not parse.
        policy: Arc<str>,
        /// What went wrong. It contains no value from the request.
        message: Arc<str>,
    },
    /// Denied because nothing allows the request.
    NoPermit,
}

impl Decision {
    /// Returns whether the request is allowed.
    #[must_use]
    pub const fn is_allowed(&self) -> bool {
        matches!(self, Self::Permit(_))
    }

    /// Returns the ID of the deciding statement, if there is one.
    #[must_use]
    pub fn policy(&self) -> Option<&str> {
        match self {
            Self::Permit(policy) | Self::Forbid { policy, .. } | Self::Error { policy, .. } => Some(policy),
            Self::NoPermit => None,
        }
    }
}

impl std::fmt::Display for Decision {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Permit(policy) => write!(f, "permitted by {policy}"),
            Self::Forbid { policy, .. } => write!(f, "forbidden by {policy}"),
            Self::Error { policy, message } => write!(f, "{policy} could not be evaluated: {message}"),
            Self::NoPermit => f.write_str("no role or policy permits it"),
        }
    }
}
