//! The operation history that clients record: one record for each call, grouped by key.

/// Nanoseconds since the start of the run, on the monotonic clock of the test process.
pub type Nanos = u64;

/// One call on a key, timed from before the request was sent until after the response arrived.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operation {
    /// ID of the client. Each client makes one call at a time.
    pub process: u32,
    /// Time at which the request was sent.
    pub start: Nanos,
    /// Time at which the outcome was known.
    pub end: Nanos,
    /// The requested operation.
    pub call: Call,
    /// The result of the call.
    pub outcome: Outcome,
}

/// An operation on a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Call {
    /// Creates the key with version 1.
    Create,
    /// Adds the next version.
    Rotate,
    /// Enables or disables the key.
    SetEnabled(bool),
    /// Reads the key's metadata.
    Get,
    /// Encrypts or decrypts with the key. A node serves this from its applied state, under its lease.
    Use,
}

/// The result of a call as the client sees it. Failed reads carry no information and are not recorded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The call succeeded.
    Done {
        /// The version that was created, read or used. Meaningless for [`Call::SetEnabled`].
        version: u32,
        /// Whether the key is enabled. Meaningful only for [`Call::Get`].
        enabled: bool,
    },
    /// The call was refused because the key does not exist.
    NotFound,
    /// The call was refused because the key is disabled.
    Disabled,
    /// The call was refused because the key already exists.
    AlreadyExists,
    /// There was no definite response. The call may have taken effect, may take effect later, or may never do so.
    Unknown,
}

impl Operation {
    /// Returns whether the call modifies the key if it succeeds.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        matches!(self.call, Call::Create | Call::Rotate | Call::SetEnabled(_))
    }

    /// Returns whether the call may have taken effect.
    #[must_use]
    pub const fn may_have_happened(&self) -> bool {
        matches!(self.outcome, Outcome::Done { .. } | Outcome::Unknown)
    }

    /// Returns whether the response must reflect every write acknowledged before the call started.
    #[must_use]
    pub const fn is_linearizable(&self) -> bool {
        !matches!(self.call, Call::Use)
    }

    /// Returns the version in the response, if there is one.
    #[must_use]
    pub const fn version(&self) -> Option<u32> {
        match (self.call, self.outcome) {
            (Call::SetEnabled(_), _) => None,
            (_, Outcome::Done { version, .. }) => Some(version),
            _ => None,
        }
    }
}
