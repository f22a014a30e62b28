//! Checks of SVID revocation. An SVID signed before a revocation is never trusted again, and an SVID signed after it is
//! trusted. Any command that invalidates an SVID must require a fence, which waits until no node can serve the earlier
//! state.

use ca::{RevocationTarget, Serial};
use state::{RevocationAction, RevocationCommand, State};
use types::{Revision, SpiffeId, SpkiHash};

use crate::certificates::TRUST_DOMAIN;

type CheckResult = Result<(), String>;

/// Returns the serial number of an SVID signed in `state` for an agent that is never banned.
fn svid_serial(state: &State) -> Serial {
    Serial::for_svid([7; 32], state.sequence_at(Revision(state.index())), &SpkiHash([0xee; 32]))
}

/// Checks that an accepted quarantine, release or revocation takes effect immediately.
pub(crate) fn check_revocation(change: &RevocationCommand, before: &State, after: &State) -> CheckResult {
    let RevocationTarget::Workloads(ids) = &change.target else { return Ok(()) };
    let id = SpiffeId::parse(&ids.as_str().replace(['{', '}'], "")).map_err(|error| error.to_string())?;
    let [old_trusted, new_trusted] =
        [before, after].map(|state| after.check_svid(&id, Some(&svid_serial(state))).is_ok());
    ensure!(!old_trusted, "SVID signed before the revocation is still trusted");
    let issuance_allowed = change.action != RevocationAction::Quarantine;
    // Another revocation in the namespace may cover the same identity.
    let has_other_revocations = after.revocations(&change.namespace).count() > 1;
    ensure!(
        new_trusted == issuance_allowed || has_other_revocations,
        "SVID signed after {:?} has the wrong status: trusted={new_trusted}",
        change.action
    );
    ensure!(issuance_allowed || after.is_quarantined(&id), "identity is not quarantined after a quarantine command");
    Ok(())
}

/// Checks that trusted SVIDs stay trusted after a command for which `requires_fence` is false.
pub(crate) fn check_svids_still_trusted(before: &State, after: &State) -> CheckResult {
    for (namespace, _) in before.namespaces() {
        let Ok(id) = SpiffeId::parse(&format!("spiffe://{TRUST_DOMAIN}/ns/{namespace}/api")) else { continue };
        let serial = svid_serial(before);
        let is_trusted = |state: &State, serial| state.check_svid(&id, Some(serial)).is_ok();
        ensure!(
            !is_trusted(before, &serial) || is_trusted(after, &serial),
            "an SVID of {id} was revoked without a fence"
        );
    }
    Ok(())
}
