//! Requests and checks certificates from certificate profiles. They are stored and delivered like SVIDs.
//!
//! The agent calls the cluster as the workload, with the workload's SVID. The cluster does not announce changes to
//! these certificates, so the agent checks each one periodically. See `docs/spec/workload-api.md`.

use std::sync::Arc;

use ca::Identity;
use types::{Millis, Time};

use crate::manager::svid::{ProfileDetails, Svid, SvidRequest};
use crate::manager::view::SvidStatus;
use crate::upstream::{IssuedCertificate, ProfileCall, ProfileStatus, Upstream, UpstreamError};

/// The longest time between two checks of a certificate, and between two attempts after a failure.
pub(super) const CHECK_INTERVAL: Millis = Millis::from_secs(5 * 60);
/// The delay between delivering a new root and a certificate under it, so that other agents deliver the root first.
const NEW_ROOT_DELAY: Millis = Millis(2 * CHECK_INTERVAL.0);

/// What the cluster returned for a slot.
pub(super) enum Response {
    Issued(SvidRequest, IssuedCertificate),
    /// The status of a certificate that is not due for renewal.
    Checked(Arc<Svid>, ProfileStatus),
}

/// The input for checking or replacing one certificate.
pub(super) struct Refresh {
    /// The profile's resource name.
    pub(super) profile: String,
    pub(super) identity: Identity,
    /// The workload's SVID.
    pub(super) svid: SvidStatus,
    /// The certificate to check. If `None`, a new one is requested.
    pub(super) current: Option<Arc<Svid>>,
}

impl Refresh {
    /// Calls the cluster.
    pub(super) async fn run(self, upstream: &impl Upstream) -> Result<Response, UpstreamError> {
        let svid = match &self.svid {
            SvidStatus::Ready(svid) => svid,
            SvidStatus::Failed(error) => return Err(UpstreamError::clone(error)),
            SvidStatus::Pending | SvidStatus::Replacing(_) => {
                return Err(UpstreamError::Unavailable("the workload has no SVID that nodes accept".to_owned()));
            }
        };
        let call = ProfileCall { profile: &self.profile, svid_chain: svid.chain(), svid_key: svid.key() };
        let serial = self.current.as_ref().and_then(|current| current.serial().copied());
        let status = upstream.check_profile(call, serial).await?;
        if let Some(current) = self.current {
            return Ok(Response::Checked(current, status));
        }
        let dns_names = if status.names_caller { Vec::new() } else { self.identity.dns_names.clone() };
        let svid_serial = svid.serial().copied();
        let details = ProfileDetails { revision: status.revision, roots: status.roots, svid_serial };
        let request = SvidRequest::new(self.identity, Some(details));
        let issued = upstream.issue_certificate(call, &dns_names, request.csr()?).await?;
        Ok(Response::Issued(request, issued))
    }
}

/// Returns the certificate as it is after a check. If its profile or issuer has changed, it is due for renewal: at
/// once, or after [`NEW_ROOT_DELAY`] if peers need a new root first. Until then, it also keeps its old roots.
pub(super) fn apply_status(current: &Svid, identity: Identity, status: ProfileStatus, now: Time) -> Svid {
    let mut details = current.profile().cloned();
    let mut renew_at = current.renew_at();
    if let Some(details) = details.as_mut().filter(|details| details.revision != status.revision) {
        let new_roots: Vec<_> = status.roots.into_iter().filter(|root| !details.roots.contains(root)).collect();
        let delay = if new_roots.is_empty() { Millis::ZERO } else { NEW_ROOT_DELAY };
        // An earlier change may have added a root that peers do not have yet.
        let may_be_waiting = details.roots.len() > 1 && renew_at <= now.after(NEW_ROOT_DELAY);
        if !(may_be_waiting && new_roots.is_empty()) {
            renew_at = now.after(delay.min(Millis(current.expires().since(now).0 / 2)));
        }
        details.revision = status.revision;
        details.roots.extend(new_roots);
    }
    let issued = IssuedCertificate { chain: current.chain().to_vec(), expires: current.expires() };
    let key = crypto::SecretBytes::from_vec(current.key().expose().to_vec());
    Svid::from_cached(identity, issued, key, renew_at).with_profile(details)
}

#[cfg(test)]
mod tests {
    use crypto::SecretBytes;
    use types::TrustDomain;

    use super::*;

    #[test]
    fn changed_issuer_renews_at_once_unless_peers_need_a_new_root() {
        let spiffe_id = TrustDomain::parse("td").expect("valid name").workload("/ns/a/b").expect("valid SPIFFE ID");
        let spec = ca::EntrySpec::new(&spiffe_id, ca::Parent::AnyAgent, [ca::Selector::UnixUid(1).into()]);
        let identity = spec.identity(&ca::TemplateValues::default()).expect("has no variables");
        let details = ProfileDetails { revision: [1; 32], roots: vec![vec![1]], svid_serial: None };
        let half = Time::EPOCH.after(Millis::from_days(1));
        let end = Time::EPOCH.after(Millis::from_days(2));
        let issued = IssuedCertificate { chain: Vec::new(), expires: end };
        let current = Svid::from_cached(identity.clone(), issued, SecretBytes::from_vec(Vec::new()), half)
            .with_profile(Some(details));
        let check = |current: &Svid, revision: u8, root: u8, now: Time| {
            let revision = [revision; 32];
            let roots = vec![vec![root]];
            let status = ProfileStatus { revision, roots, names_caller: false, is_revoked: false };
            apply_status(current, identity.clone(), status, now)
        };
        assert_eq!(check(&current, 1, 1, Time(5)).renew_at(), half);
        assert_eq!(check(&current, 2, 1, Time(5)).renew_at(), Time(5));
        let waiting = check(&current, 2, 2, Time(5));
        assert_eq!(waiting.profile().expect("has a profile").roots, [[1], [2]]);
        assert_eq!(check(&waiting, 2, 2, Time(9)).renew_at(), Time(5).after(NEW_ROOT_DELAY));
        assert_eq!(check(&waiting, 3, 2, Time(9)).renew_at(), Time(5).after(NEW_ROOT_DELAY));
        assert_eq!(check(&current, 2, 2, end.before(Millis(8))).renew_at(), end.before(Millis(4)));
    }
}
