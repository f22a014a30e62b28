//! Etags, which let a client change a resource only if it has not changed since it was read (AIP-154).

use state::State;
use types::{Cause, Reason, Refusal, Revision};

/// Returns the etag for a resource revision. Etags are unique across cluster generations.
#[must_use]
pub fn etag(state: &State, revision: Revision) -> String {
    format!("r{}", state.sequence_at(revision))
}

/// Checks that `given` is the etag of `revision`. An empty etag always matches (AIP-154).
///
/// # Errors
/// Returns [`Reason::PreconditionFailed`] if the resource has changed.
pub fn check_etag(state: &State, given: &str, revision: Revision) -> Result<(), Refusal> {
    if given.is_empty() || given == etag(state, revision) {
        return Ok(());
    }
    Err(Refusal::new(
        Reason::PreconditionFailed,
        "the resource has changed since you read it: read it again and use the new etag",
    )
    .with_cause(Cause::EtagMismatch))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etag_must_match_revision_or_be_empty() {
        let state = State::new();
        assert!(check_etag(&state, "", Revision(7)).is_ok());
        assert!(check_etag(&state, &etag(&state, Revision(7)), Revision(7)).is_ok());
        let other = check_etag(&state, "r6", Revision(7));
        assert_eq!(
            other.map_err(|r| (r.reason, r.cause())),
            Err((Reason::PreconditionFailed, Some(Cause::EtagMismatch)))
        );
    }
}
