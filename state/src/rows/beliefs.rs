//! What is not believed although its authority is, and who is believed beside our own.

use serde::{Deserialize, Serialize};
use types::{Principal, Revision, Time};

/// SVIDs that are not to be believed; its key says which.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Distrusted {
    /// Those signed up to this sequence; none: all, and no further ones are signed.
    pub upto: Option<u64>,
    /// Since when, in state time.
    pub since: Time,
    /// From then on all of them have run out; none: a quarantine ends with somebody's word.
    pub until: Option<Time>,
    /// Who said so.
    pub by: Principal,
    /// Whether `by` was an admin at the time. Only an admin can release such a quarantine.
    pub by_admin: bool,
    /// Why, for people; may be empty.
    pub reason: String,
    /// The entry that last changed it.
    pub revision: Revision,
}

impl Distrusted {
    /// Whether it is about nothing any more.
    #[must_use]
    pub fn is_over(&self, now: Time) -> bool {
        self.until.is_some_and(|until| until <= now)
    }
}

/// Another trust domain.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Federation {
    /// Where its bundle is fetched; none: it is set by hand.
    pub endpoint: Option<ca::Endpoint>,
    /// Its bundle, a SPIFFE bundle document; empty while there is none.
    pub document: String,
    /// When the bundle last changed, in state time.
    pub changed: Time,
    /// The entry that last set it; bundles that are learnt do not count.
    pub revision: Revision,
    /// Why the last fetch from the endpoint failed, if it did.
    pub fetch_error: Option<String>,
}
