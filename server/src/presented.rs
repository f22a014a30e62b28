//! The certificates that a connection has presented, and whose SVID they are.
//!
//! Building a path costs several times what an Encrypt does. Its outcome depends on the chain, the roots and the second, and on nothing else: it is kept
//! for as long as those are the same. Whether that SVID is still believed is not kept; `authn` asks it for every call.

use std::sync::{Mutex, PoisonError};

use ca::{Bundles, Serial};
use rustls::pki_types::CertificateDer;
use types::{SpiffeId, Time};

/// A chain, leaf first; empty when none was presented.
#[derive(Debug, Default)]
pub(crate) struct Presented {
    chain: Vec<CertificateDer<'static>>,
    last: Mutex<Option<(Grounds, Option<Svid>)>>,
}

/// What a leaf says from which a path leads to one of our roots.
#[derive(Clone, Debug)]
pub(crate) struct Svid {
    pub id: SpiffeId,
    pub serial: Option<Serial>,
}

/// What a chain was judged by.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Grounds {
    bundle_sequence: u64,
    unix_seconds: u64,
}

impl Presented {
    pub(crate) fn new(chain: impl IntoIterator<Item = CertificateDer<'static>>) -> Self {
        Self { chain: chain.into_iter().collect(), last: Mutex::default() }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.chain.is_empty()
    }

    /// As another member is told of it.
    pub(crate) fn to_der(&self) -> Vec<Vec<u8>> {
        self.chain.iter().map(|certificate| certificate.to_vec()).collect()
    }

    /// The SVID that it is at that time, by the roots of the bundle with that sequence.
    pub(crate) fn svid(&self, now: Time, bundle_sequence: u64, roots: impl FnOnce() -> Bundles) -> Option<Svid> {
        let grounds = Grounds { bundle_sequence, unix_seconds: now.as_unix_seconds() };
        let last = || self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, svid)) = last().as_ref().filter(|(then, _)| *then == grounds) {
            return svid.clone();
        }
        let id = ca::verify_peer(&self.chain, &roots(), now).ok();
        let svid = id.map(|id| Svid { id, serial: self.chain.first().and_then(|leaf| Serial::of_certificate(leaf)) });
        *last() = Some((grounds, svid.clone()));
        svid
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_is_judged_anew_in_each_second_and_by_each_bundle_and_only_then() {
        let presented = Presented::default();
        let is_judged = |(millis, sequence)| {
            let mut asked = false;
            presented.svid(Time(millis), sequence, || {
                asked = true;
                Bundles::new(None)
            });
            asked
        };
        let calls = [(1_000, 7), (1_999, 7), (2_000, 7), (2_000, 8), (2_000, 7), (1_999, 7)];
        assert_eq!(calls.map(is_judged), [true, false, true, true, true, true]);
    }
}
