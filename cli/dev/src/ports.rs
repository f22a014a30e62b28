//! Chooses the ports of a development cluster: the default ports if they are free, otherwise any free ports.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};

use serde::{Deserialize, Serialize};

/// API port of the first node. Its peer, health, web, console, Vault and AWS ports follow, and each further node's
/// ports are ten higher.
const FIRST_PORT: u16 = 7443;
const PORT_STRIDE: u16 = 10;
const CONSOLE_OFFSET: u16 = 4;
const VAULT_OFFSET: u16 = 5;
const AWS_OFFSET: u16 = 6;

/// The listen addresses of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Ports {
    pub(crate) api: SocketAddr,
    pub(crate) peer: SocketAddr,
    pub(crate) health: SocketAddr,
    pub(crate) web: SocketAddr,
}

/// Listeners that keep a node's ports bound until all nodes have theirs, so that no port is chosen twice.
struct Reservation([TcpListener; 4]);

impl Ports {
    /// Chooses ports for `count` nodes.
    pub(crate) fn choose(count: u8) -> io::Result<Vec<Self>> {
        Self::choose_from(FIRST_PORT, count)
    }

    /// Chooses ports for `count` nodes, of which the first has the API port `port`, or any free port for 0.
    pub(crate) fn with_api_port(port: u16, count: u8) -> io::Result<Vec<Self>> {
        let api = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
            .map_err(|error| io::Error::new(error.kind(), format!("port {port}: {error}")))?;
        let port = api.local_addr()?.port();
        let bind = |offset: u16| {
            let preferred = TcpListener::bind((Ipv4Addr::LOCALHOST, port.saturating_add(offset)));
            preferred.or_else(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))
        };
        let first = Reservation([api, bind(1)?, bind(2)?, bind(3)?]);
        let others = Self::choose_from(port.saturating_add(PORT_STRIDE), count.saturating_sub(1))?;
        Ok(std::iter::once(first.ports()?).chain(others).collect())
    }

    fn choose_from(first: u16, count: u8) -> io::Result<Vec<Self>> {
        let bases = (0..u16::from(count)).map(|n| first.saturating_add(n.saturating_mul(PORT_STRIDE)));
        let reservations = bases.map(Reservation::bind_preferred).collect::<io::Result<Vec<_>>>()?;
        reservations.iter().map(Reservation::ports).collect()
    }

    /// Returns the first of these addresses that is already in use, if any.
    pub(crate) fn first_in_use(&self) -> Option<SocketAddr> {
        self.addresses().find(|address| TcpListener::bind(address).is_err())
    }

    fn addresses(self) -> impl Iterator<Item = SocketAddr> {
        [self.api, self.peer, self.health, self.web].into_iter()
    }
}

/// Chooses the addresses of each node's console, Vault and AWS listeners. They are not saved, because no other node
/// needs to know them.
pub(crate) fn unsaved_addresses(nodes: &[Ports]) -> io::Result<Vec<[SocketAddr; 3]>> {
    let mut taken: Vec<SocketAddr> = nodes.iter().copied().flat_map(Ports::addresses).collect();
    let preferred = |offset: u16| move |index: usize| nodes.get(index)?.api.port().checked_add(offset);
    let consoles = free_addresses(nodes.len(), preferred(CONSOLE_OFFSET), &taken)?;
    taken.extend(&consoles);
    let vaults = free_addresses(nodes.len(), preferred(VAULT_OFFSET), &taken)?;
    taken.extend(&vaults);
    let aws = free_addresses(nodes.len(), preferred(AWS_OFFSET), &taken)?;
    Ok(consoles.into_iter().zip(vaults).zip(aws).map(|((console, vault), aws)| [console, vault, aws]).collect())
}

/// Returns `count` different free loopback addresses that are not in `excluded`, with the preferred ports if possible.
pub(crate) fn free_addresses(
    count: usize,
    preferred: impl Fn(usize) -> Option<u16>,
    excluded: &[SocketAddr],
) -> io::Result<Vec<SocketAddr>> {
    let bind = |port: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    // Every listener stays open until the end, so that no port is tried twice.
    let mut listeners = Vec::new();
    let mut addresses = Vec::new();
    while addresses.len() < count {
        let listener = bind(preferred(addresses.len()).unwrap_or(0)).or_else(|_| bind(0))?;
        let address = listener.local_addr()?;
        listeners.push(listener);
        if !excluded.contains(&address) {
            addresses.push(address);
        }
    }
    Ok(addresses)
}

impl Reservation {
    fn bind_preferred(base: u16) -> io::Result<Self> {
        let bind_at = |offset: u16| TcpListener::bind((Ipv4Addr::LOCALHOST, base.saturating_add(offset)));
        if let (Ok(api), Ok(peer), Ok(health), Ok(web)) = (bind_at(0), bind_at(1), bind_at(2), bind_at(3)) {
            return Ok(Self([api, peer, health, web]));
        }
        let bind_any = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0));
        Ok(Self([bind_any()?, bind_any()?, bind_any()?, bind_any()?]))
    }

    fn ports(&self) -> io::Result<Ports> {
        let [api, peer, health, web] = self.0.each_ref().map(TcpListener::local_addr);
        Ok(Ports { api: api?, peer: peer?, health: health?, web: web? })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn chosen_ports_are_free_and_distinct() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("binds");
        let address = listener.local_addr().expect("bound");
        let ports = Ports::choose_from(address.port() - 1, 5).expect("chooses");
        let all: BTreeSet<_> = ports.into_iter().flat_map(Ports::addresses).collect();
        assert_eq!(all.len(), 20);
        assert!(!all.contains(&address));
    }

    #[test]
    fn requested_port_is_never_replaced() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("binds");
        let port = listener.local_addr().expect("bound").port();
        assert_eq!(Ports::with_api_port(port, 1).expect_err("in use").kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn unsaved_addresses_avoid_the_saved_ports() {
        let mut nodes = Ports::choose(3).expect("chooses");
        let preferred = nodes[0].api.port() + CONSOLE_OFFSET;
        nodes[1].peer.set_port(preferred);
        let chosen: BTreeSet<_> = unsaved_addresses(&nodes).expect("chooses").into_iter().flatten().collect();
        assert_eq!(chosen.len(), 9);
        assert!(nodes.into_iter().flat_map(Ports::addresses).all(|address| !chosen.contains(&address)));
    }

    #[test]
    fn port_in_use_is_reported() {
        // Only port 0 is certain to be free.
        let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let ports = Ports { api: any, peer: any, health: any, web: any };
        assert_eq!(ports.first_in_use(), None);
        let listener = TcpListener::bind(any).expect("binds");
        let peer = listener.local_addr().expect("bound");
        assert_eq!(Ports { peer, ..ports }.first_in_use(), Some(peer));
    }
}
