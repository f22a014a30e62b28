//! Attests a proxy that asks for decisions, and finds the services that it may ask about.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::Status;
use types::{MeshMode, NamespaceName, SpiffeId, Time, TrustDomain};

use crate::attest::peer::Peer;
use crate::endpoints::context::WorkloadContext;
use crate::endpoints::matching::MatchedEntry;
use crate::limits::{PROXY_ATTESTATION_RETRY, PROXY_ATTESTATION_TTL};
use crate::upstream::Snapshot;

/// A service whose traffic a proxy receives: the identity of an entry that has `mesh` set.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Destination {
    pub(crate) id: SpiffeId,
    /// The namespace of the entry, which runs the proxy.
    pub(crate) namespace: NamespaceName,
    pub(crate) mode: MeshMode,
    /// The foreign trust domains whose workloads can be peers.
    pub(crate) federates_with: BTreeSet<TrustDomain>,
    /// When the entry expires.
    pub(crate) expires: Option<Time>,
}

/// The last attestation of one connection. Attestation reads `/proc`, which is too slow to do for every request.
#[derive(Default, Debug)]
pub(crate) struct ProxyAttestation(Mutex<Option<Attested>>);

#[derive(Debug)]
struct Attested {
    snapshot: Weak<Snapshot>,
    valid_until: Instant,
    destinations: Arc<[Destination]>,
}

impl ProxyAttestation {
    /// Returns the services that the process may ask about. There are none if attestation fails.
    pub(crate) async fn destinations(
        &self,
        context: &WorkloadContext,
        process: &Arc<Peer>,
        snapshot: &Arc<Snapshot>,
    ) -> Arc<[Destination]> {
        // The lock is held during attestation, so that concurrent checks share one.
        let mut last = self.0.lock().await;
        if let Some(attested) = last.as_ref()
            && std::ptr::eq(attested.snapshot.as_ptr(), Arc::as_ptr(snapshot))
            && Instant::now() < attested.valid_until
            && process.is_alive()
        {
            return Arc::clone(&attested.destinations);
        }
        let matched = context.attest_and_match(process, snapshot).await.unwrap_or_default();
        let destinations: Arc<[Destination]> = matched.iter().filter_map(Destination::from_match).collect();
        let is_incomplete = destinations.is_empty() || process.is_container_pending();
        let ttl = if is_incomplete { PROXY_ATTESTATION_RETRY } else { PROXY_ATTESTATION_TTL };
        *last = Some(Attested {
            snapshot: Arc::downgrade(snapshot),
            valid_until: Instant::now() + ttl.to_std(),
            destinations: Arc::clone(&destinations),
        });
        destinations
    }
}

impl Destination {
    /// Returns the destination with the SPIFFE ID `requested`, or the only one if the proxy named none. If several
    /// entries have that ID, the strictest takes precedence.
    ///
    /// # Errors
    /// Returns `PermissionDenied` if the proxy may not ask about it, and `InvalidArgument` if it must name one.
    pub(crate) fn select<'a>(all: &'a [Self], requested: Option<&str>, now: Time) -> Result<&'a Self, Status> {
        let not_a_proxy = || {
            Status::permission_denied(
                "this process is not a proxy for the destination; it must match an entry that has the destination's \
                 SPIFFE ID and `--mesh`",
            )
        };
        let requested = requested.map(SpiffeId::parse).transpose().map_err(|_| not_a_proxy())?;
        let mut candidates = all.iter().filter(|destination| {
            destination.expires.is_none_or(|expires| now < expires)
                && requested.as_ref().is_none_or(|id| *id == destination.id)
        });
        let mut selected = candidates.next().ok_or_else(not_a_proxy)?;
        for other in candidates {
            if other.id != selected.id {
                return Err(Status::invalid_argument(
                    "this process is a proxy for several services; name one in `x-chancery-destination`",
                ));
            }
            if selected.mode == MeshMode::Monitor || other.mode == MeshMode::Enforce {
                selected = other;
            }
        }
        Ok(selected)
    }

    fn from_match(matched: &MatchedEntry<'_>) -> Option<Self> {
        Some(Self {
            mode: matched.entry.spec.mesh?,
            id: matched.identity.spiffe_id.clone(),
            namespace: NamespaceName::parse(matched.workload.namespace()).ok()?,
            federates_with: matched.entry.spec.federates_with.iter().cloned().collect(),
            expires: matched.identity.expires,
        })
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    const A: &str = "spiffe://td/ns/shop/a";
    const B: &str = "spiffe://td/ns/shop/b";

    fn destination(id: &str, mode: MeshMode) -> Destination {
        let id = SpiffeId::parse(id).expect("valid ID");
        let namespace = NamespaceName::parse("shop").expect("valid name");
        Destination { id, namespace, mode, federates_with: BTreeSet::new(), expires: Some(Time(10)) }
    }

    #[test]
    fn proxy_may_ask_only_about_its_own_services() {
        let all =
            [destination(A, MeshMode::Monitor), destination(A, MeshMode::Enforce), destination(B, MeshMode::Monitor)];
        let select = |count: usize, requested: Option<&str>, now: u64| {
            Destination::select(&all[..count], requested, Time(now)).map_err(|status| status.code())
        };
        assert_eq!(select(0, None, 0), Err(Code::PermissionDenied));
        assert_eq!(select(1, None, 0), Ok(&all[0]));
        assert_eq!(select(1, None, 10), Err(Code::PermissionDenied), "the entry has expired");
        assert_eq!(select(1, Some(B), 0), Err(Code::PermissionDenied));
        assert_eq!(select(1, Some("a.example.org"), 0), Err(Code::PermissionDenied));
        assert_eq!(select(3, Some(A), 0), Ok(&all[1]), "enforcing should take precedence");
        assert_eq!(select(3, Some(B), 0), Ok(&all[2]));
        assert_eq!(select(3, None, 0), Err(Code::InvalidArgument));
    }
}
