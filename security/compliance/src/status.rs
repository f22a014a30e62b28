//! What a check finds: its status, and the resources that violate it.

/// The status of a check or a control.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Status {
    /// The control is in place.
    Pass,
    /// At least one resource violates the control.
    Fail,
    /// There was nothing to examine, or the data was unavailable.
    NotAssessed,
}

/// A resource that fails a check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The resource name, such as `namespaces/payments/keys/cards`, or `cluster` for a cluster-wide setting.
    pub resource: String,
    /// What is wrong with the resource.
    pub detail: String,
    /// The name of the exception that covers this violation, if any.
    pub exception: Option<String>,
}

impl Status {
    /// Returns `pass`, `fail` or `not-assessed`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Pass => "pass",
            Self::Fail => "fail",
            Self::NotAssessed => "not-assessed",
        }
    }
}
