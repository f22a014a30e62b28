//! Limits the memory that the messages of unfinished calls use on one port: requests that are incomplete or wait in a
//! queue, and responses that the client has not read.
//!
//! The budget has two parts. Any client may use the first, which is divided between source addresses. Once its address
//! has no more room there, a client that the node recognizes uses the second, which is divided between tenants.

use std::net::SocketAddr;
use std::sync::Arc;

use audit::Tenant;
use bytes::Bytes;
use daemon::Source;
use types::{Principal, Reason, Refusal};

use crate::common::shares::{Share, Shares};
use crate::limits::{CALLER_BUFFER_BYTES_MAX, REQUEST_BUFFER_BYTES_MAX, UNAUTHENTICATED_BUFFER_BYTES_MAX};

/// Estimated memory of a call apart from its message: headers and handler state.
pub const CALL_OVERHEAD_BYTES: usize = 16 * 1_024 + crate::limits::HEADER_LIST_BYTES_MAX as usize;
/// A complete message up to this size reserves nothing. The limits on connections and streams bound those.
const SMALL_MESSAGE_BYTES: usize = 16 * 1_024;

/// The principal and tenant of a client that the node recognizes.
pub type KnownClient = (Principal, Tenant);

/// Tracks the memory reserved by all calls on one port.
#[derive(Clone)]
pub struct MemoryBudget(Arc<Parts>);

struct Parts {
    sources: Shares<Option<Source>>,
    tenants: Shares<Tenant>,
    /// Keeps one caller from using the whole share of its tenant.
    callers: Shares<Principal>,
}

/// The bytes reserved for one call. They are released on drop.
pub struct Reservation {
    _source: Option<Share<Option<Source>>>,
    _known: Option<(Share<Principal>, Share<Tenant>)>,
    /// The reserved size.
    pub bytes: usize,
}

/// Bytes that keep a reservation until they are dropped.
struct ReservedBytes {
    bytes: Bytes,
    _reservation: Arc<Reservation>,
}

impl Default for MemoryBudget {
    fn default() -> Self {
        Self(Arc::new(Parts {
            sources: Shares::new(UNAUTHENTICATED_BUFFER_BYTES_MAX),
            tenants: Shares::new(REQUEST_BUFFER_BYTES_MAX - UNAUTHENTICATED_BUFFER_BYTES_MAX),
            callers: Shares::new(usize::MAX),
        }))
    }
}

impl MemoryBudget {
    /// Reserves `bytes` bytes for a client at `source`. `recognize` is called only if that address has used its share.
    ///
    /// # Errors
    /// Returns [`Reason::NodeNotReady`] if the client has used its share of both parts.
    pub fn reserve(
        &self,
        bytes: usize,
        source: Option<SocketAddr>,
        recognize: impl FnOnce() -> Option<KnownClient>,
    ) -> Result<Reservation, Refusal> {
        let Parts { sources, tenants, callers } = &*self.0;
        if let Some(share) = sources.take_fair(source.map(|address| Source::from_ip(address.ip())), bytes) {
            return Ok(Reservation { _source: Some(share), _known: None, bytes });
        }
        let known = recognize().and_then(|(caller, tenant)| {
            Some((callers.take_up_to(caller, bytes, CALLER_BUFFER_BYTES_MAX)?, tenants.take_fair(tenant, bytes)?))
        });
        let text = "too many incomplete requests and unread responses on this node: try another node, or retry shortly";
        let known = known.ok_or_else(|| Refusal::new(Reason::NodeNotReady, text))?;
        Ok(Reservation { _source: None, _known: Some(known), bytes })
    }

    /// Like [`Self::reserve`], for a complete request or response. Returns `None` for a small one.
    ///
    /// # Errors
    /// Fails like [`Self::reserve`].
    pub fn reserve_message(
        &self,
        bytes: usize,
        source: Option<SocketAddr>,
        recognize: impl FnOnce() -> Option<KnownClient>,
    ) -> Result<Option<Arc<Reservation>>, Refusal> {
        (bytes > SMALL_MESSAGE_BYTES).then(|| self.reserve(bytes, source, recognize).map(Arc::new)).transpose()
    }
}

impl Reservation {
    /// Returns `bytes` in a form that keeps this reservation until the connection has sent or discarded them.
    pub fn attach(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        Bytes::from_owner(ReservedBytes { bytes, _reservation: Arc::clone(self) })
    }
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use types::NamespaceName;

    use super::*;

    /// Reserves one MiB at a time until that fails. The client is the workload `name` of `namespace`, if there is one.
    fn fill(budget: &MemoryBudget, host: u8, workload: Option<(&str, &str)>) -> Vec<Reservation> {
        let client = workload.map(|(namespace, name)| {
            let principal = Principal::parse(&format!("spiffe://td/ns/{namespace}/{name}")).expect("valid principal");
            (principal, Tenant::Namespace(NamespaceName::parse(namespace).expect("valid name")))
        });
        std::iter::from_fn(|| budget.reserve(1 << 20, Some(([10, 0, 0, host], 1).into()), || client.clone()).ok())
            .collect()
    }

    #[test]
    fn no_address_caller_or_tenant_exhausts_the_budget() {
        let budget = MemoryBudget::default();
        let clients = [
            (1, None),
            (1, Some(("evil", "a"))),
            (1, Some(("evil", "b"))),
            (1, Some(("evil", "c"))),
            (1, Some(("pay", "a"))),
            (2, None),
        ];
        let held = clients.map(|(host, workload)| fill(&budget, host, workload));
        assert_eq!(held.each_ref().map(Vec::len), [64, 256, 192, 0, 224, 32]);
        drop(held);
        assert_eq!(fill(&budget, 1, Some(("evil", "c"))).len(), 64 + 256);
    }
}
