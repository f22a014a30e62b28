//! What a check finds: its status, and the resources that violate it.

use types::named_enum;

named_enum! {
    /// The status of a check or a control.
    pub enum Status {
        /// The control is in place.
        Pass = "pass",
        /// At least one resource violates the control.
        Fail = "fail",
        /// There was nothing to examine, or the data was unavailable.
        NotAssessed = "not-assessed",
    }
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
