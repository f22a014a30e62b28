//! Two checkers for operation histories, and one for SVID expiry times.

pub mod oracle;
pub mod register;
pub mod svid_expiry;
