//! System interfaces used by this crate: sockets, files, threads for blocking work, and randomness.
//!
//! The rest of the crate goes through this module, so that the simulation (tests/sim-raft) can run the same code
//! with its own network, disks and scheduler.

#[cfg(not(feature = "simulation"))]
mod real;
#[cfg(feature = "simulation")]
pub(crate) mod simulated;

#[cfg(not(feature = "simulation"))]
pub(crate) use real::{DedicatedRuntime, Runtime, TcpListener, TcpStream, block_in_place, blocking, fs, sync_dir};

#[cfg(feature = "simulation")]
pub(crate) use simulated::{DedicatedRuntime, Runtime, TcpListener, TcpStream, block_in_place, blocking, fs, sync_dir};
