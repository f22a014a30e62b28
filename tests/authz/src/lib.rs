//! Maps every API endpoint to the action used for authorization and auditing, and compares the result with a reviewed
//! file.
//!
//! After an intended change, run the test with `UPDATE_EXPECT=1` and review the diff as carefully as the code. `NO
//! ACTION` marks an endpoint with no policy check or audit record. The matrix in `access/policy/tests` covers who may perform
//! each action.

pub mod conventions;
pub mod endpoints;
