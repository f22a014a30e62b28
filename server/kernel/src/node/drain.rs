//! Draining: moves clients to other nodes without failing their calls (docs/operate/cluster.md).
//!
//! A draining node is not ready, but it keeps serving, because a load balancer needs several checks to notice. Its
//! front ends ask each client to close its connection, and streams that would never finish end.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use types::{Reason, Refusal};

/// Whether a node is draining, and whether its ports are closing.
#[derive(Debug)]
pub struct Drain {
    /// Canceled when the ports stop accepting connections. Calls in flight still finish.
    pub closing: CancellationToken,
    state: Mutex<DrainState>,
}

#[derive(Debug, Default)]
struct DrainState {
    since: Option<Instant>,
    /// Canceled while the node is draining.
    token: CancellationToken,
    /// Whether the node is about to stop.
    is_final: bool,
}

impl Drain {
    /// Returns the state of a node that is not draining. Its ports close at the latest when `stop` is canceled.
    pub fn new(stop: &CancellationToken) -> Arc<Self> {
        Arc::new(Self { closing: stop.child_token(), state: Mutex::default() })
    }

    /// Starts draining, unless the node already is. Returns when it started.
    pub fn start(&self) -> Instant {
        let mut state = self.state.lock();
        state.token.cancel();
        *state.since.get_or_insert_with(Instant::now)
    }

    /// Like [`Drain::start`], for a node that is about to stop. It cannot be undone.
    pub fn start_final(&self) -> Instant {
        self.state.lock().is_final = true;
        self.start()
    }

    /// Stops draining.
    ///
    /// # Errors
    /// Fails if the node is about to stop.
    pub fn undo(&self) -> Result<(), Refusal> {
        let mut state = self.state.lock();
        if state.is_final {
            return Err(Refusal::new(Reason::PreconditionFailed, "this node is stopping: start it again afterward"));
        }
        if state.since.is_some() {
            *state = DrainState::default();
        }
        Ok(())
    }

    /// Returns whether the node is draining.
    pub fn is_active(&self) -> bool {
        self.state.lock().since.is_some()
    }

    /// Checks that the node is not draining.
    ///
    /// # Errors
    /// Returns [`Reason::Draining`] if it is.
    pub fn check(&self) -> Result<(), Refusal> {
        if self.is_active() {
            return Err(Refusal::new(Reason::Draining, "this node is draining: try another node"));
        }
        Ok(())
    }

    /// Returns a token that is canceled when the node starts draining.
    pub fn token(&self) -> CancellationToken {
        self.state.lock().token.clone()
    }
}
