//! Assigns ports that a node can keep across restarts.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;

use parking_lot::Mutex;

use crate::BoxError;

/// The ports to assign. The in-process tests of `server/app` use the next 16,384. Above those is Linux's ephemeral
/// range, in which an outgoing connection could take the port of a node that is down.
const PORTS: Range<u16> = 10_000..16_384;
/// How many ports a process reserves at a time.
const BLOCK_SIZE: u16 = 32;

/// The addresses on which a node listens.
#[derive(Clone, Copy, Debug)]
pub struct Listen {
    /// The API port.
    pub api: SocketAddr,
    /// The peer port.
    pub peer: SocketAddr,
    /// The port for health checks and metrics.
    pub health: SocketAddr,
}

impl Listen {
    /// Returns free loopback addresses.
    ///
    /// # Errors
    /// Fails if no port is left.
    pub fn on_loopback() -> Result<Self, BoxError> {
        let address = || free_port().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        Ok(Self { api: address()?, peer: address()?, health: address()? })
    }
}

/// Returns a free loopback port that no other caller gets, in any process, until this process exits.
///
/// # Errors
/// Fails if no port is left.
pub fn free_port() -> Result<u16, BoxError> {
    static UNUSED: Mutex<Range<u16>> = Mutex::new(0..0);
    let mut unused = UNUSED.lock();
    loop {
        if let Some(port) = unused.find(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok()) {
            return Ok(port);
        }
        *unused = reserve_block().ok_or("no free port is left")?;
    }
}

/// Reserves a block of TCP ports by holding the UDP port with its first number, which the kernel releases on exit.
fn reserve_block() -> Option<Range<u16>> {
    PORTS.step_by(BLOCK_SIZE.into()).find_map(|first| {
        std::mem::forget(UdpSocket::bind((Ipv4Addr::LOCALHOST, first)).ok()?);
        Some(first..PORTS.end.min(first + BLOCK_SIZE))
    })
}
