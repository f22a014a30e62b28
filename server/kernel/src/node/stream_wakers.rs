//! Wakes the watch streams that a change of the state concerns. Without it, every log entry would wake every stream.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use state::AffectedAgents;
use tokio::sync::watch;
use types::{AgentName, Principal};

use crate::node::unsealed::{StateView, UnsealedNode};

/// Changes that arrive within this interval are sent together.
const DEBOUNCE_INTERVAL: Duration = Duration::from_millis(20);
/// The interval is longer by this much for each agent that the last change woke, so that a series of changes for all
/// agents does not occupy the node.
const PAUSE_PER_AGENT: Duration = Duration::from_micros(50);
/// How often the lease is checked.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The channels on which watch streams wait. Each counts the changes that concern its caller, and also wakes without
/// counting when only mesh streams have something to send.
#[derive(Default, Debug)]
pub struct StreamWakers(Mutex<Channels>);

#[derive(Default, Debug)]
struct Channels {
    agents: BTreeMap<AgentName, watch::Sender<u64>>,
    /// For callers that are not agents. Every change wakes them.
    others: watch::Sender<u64>,
    /// When there are more agents than this, those without a stream are dropped.
    prune_at: usize,
    /// The newest state that a stream has read. Each such state is compared with the one before it, or a change that is
    /// undone before the next wake-up would stay on the streams that saw it.
    compared: Option<StateView>,
    /// What those comparisons have found since the last wake-up.
    pending: Pending,
}

/// The streams to wake.
#[derive(Default, Debug)]
struct Pending {
    is_for_all: bool,
    agents: BTreeSet<AgentName>,
    /// Whether the other agents are woken too, without counting a change.
    is_for_mesh: bool,
}

/// Wakes streams after each change and when the lease is lost, until the node stops.
pub async fn run(unsealed: Arc<UnsealedNode>) {
    let waking = async {
        let mut states = unsealed.raft.watch_state();
        while states.changed().await.is_ok() {
            tokio::time::sleep(DEBOUNCE_INTERVAL).await;
            states.mark_unchanged();
            let woken = {
                let mut channels = unsealed.local::<StreamWakers>().0.lock();
                channels.compare(&unsealed.state());
                channels.wake()
            };
            tokio::time::sleep(PAUSE_PER_AGENT.saturating_mul(woken)).await;
        }
        // Raft has stopped, which another task reports.
        std::future::pending::<()>().await;
    };
    let watching_lease = async {
        let mut had_lease = false;
        loop {
            let has_lease = unsealed.check_serving().is_ok();
            if had_lease && !has_lease {
                let mut channels = unsealed.local::<StreamWakers>().0.lock();
                channels.pending.is_for_mesh = true;
                channels.wake();
            }
            had_lease = has_lease;
            tokio::time::sleep(LEASE_CHECK_INTERVAL).await;
        }
    };
    unsealed.stop.run_until_cancelled(futures::future::join(waking, watching_lease)).await;
}

impl StreamWakers {
    /// Returns the channel for a stream of `caller`. Subscribe before reading the state, or a wake-up is lost.
    pub fn subscribe(&self, caller: &Principal) -> watch::Receiver<u64> {
        let channels = &mut *self.0.lock();
        let Principal::Agent(name) = caller else { return channels.others.subscribe() };
        if channels.agents.len() > channels.prune_at {
            channels.agents.retain(|_, sender| !sender.is_closed());
            channels.prune_at = 2 * channels.agents.len();
        }
        channels.agents.entry(name.clone()).or_default().subscribe()
    }

    /// Returns an upper bound on the number of connected agents. Disconnected agents count until they are pruned.
    pub(crate) fn agent_count(&self) -> usize {
        self.0.lock().agents.len()
    }

    /// Returns the current state for a stream of `agent`, and whether a change in it may concern that stream. `changes`
    /// is the count of `wakes` at the stream's last read, and is updated.
    pub(crate) fn read(
        &self,
        unsealed: &UnsealedNode,
        agent: Option<&AgentName>,
        wakes: &mut watch::Receiver<u64>,
        changes: &mut u64,
    ) -> (StateView, bool) {
        // Under this lock, each change in the state is either counted or pending.
        let mut channels = self.0.lock();
        let state = unsealed.state();
        let counted = *wakes.borrow_and_update();
        channels.compare(&state);
        let is_pending = agent.is_some_and(|name| channels.pending.concerns(name));
        (state, std::mem::replace(changes, counted) != counted || is_pending)
    }
}

impl Channels {
    /// Adds the changes up to `state` to the pending ones.
    fn compare(&mut self, state: &StateView) {
        let older = self.compared.replace(state.clone());
        let Some(older) = older.filter(|older| older.index() != state.index()) else { return };
        match state.affected_agents(&older) {
            AffectedAgents::All => self.pending.is_for_all = true,
            AffectedAgents::Only(names) => self.pending.agents.extend(names),
        }
        self.pending.is_for_mesh |= state.has_mesh_data_changed(&older);
    }

    /// Counts the pending changes, with one for all callers that are not agents, and wakes the streams. Returns the
    /// number of agents that it woke.
    fn wake(&mut self) -> u32 {
        let pending = std::mem::take(&mut self.pending);
        let wake = |(name, sender): (&AgentName, &watch::Sender<u64>)| {
            sender.send_modify(|changes| *changes += u64::from(pending.concerns(name)));
            u32::from(!sender.is_closed())
        };
        self.others.send_modify(|changes| *changes += 1);
        if pending.is_for_all || pending.is_for_mesh {
            self.agents.iter().map(wake).sum()
        } else {
            pending.agents.iter().filter_map(|name| self.agents.get_key_value(name)).map(wake).sum()
        }
    }
}

impl Pending {
    fn concerns(&self, agent: &AgentName) -> bool {
        self.is_for_all || self.agents.contains(agent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> AgentName {
        AgentName::parse(text).expect("valid name")
    }

    fn wake(wakers: &StreamWakers, pending: Pending) -> u32 {
        let mut channels = wakers.0.lock();
        channels.pending = pending;
        channels.wake()
    }

    #[test]
    fn only_affected_agents_are_woken() {
        let wakers = StreamWakers::default();
        let callers = [Principal::Agent(name("a")), Principal::Agent(name("b")), Principal::LocalAdmin];
        let streams = callers.map(|caller| wakers.subscribe(&caller));
        let woken = || streams.each_ref().map(|stream| stream.has_changed().expect("the sender exists"));
        assert_eq!(wake(&wakers, Pending { agents: [name("a"), name("gone")].into(), ..Pending::default() }), 1);
        assert_eq!(woken(), [true, false, true]);
        assert_eq!(wake(&wakers, Pending { agents: [name("a")].into(), is_for_mesh: true, is_for_all: false }), 2);
        assert_eq!(woken(), [true, true, true]);
        assert_eq!(wake(&wakers, Pending { is_for_all: true, ..Pending::default() }), 2);
        assert_eq!(streams.each_ref().map(|stream| *stream.borrow()), [3, 1, 3]);
    }

    #[test]
    fn agents_without_a_stream_are_dropped() {
        let wakers = StreamWakers::default();
        let open = wakers.subscribe(&Principal::Agent(name("open")));
        (0..100).for_each(|number| drop(wakers.subscribe(&Principal::Agent(name(&format!("a{number}"))))));
        assert!(wakers.0.lock().agents.len() <= 3);
        assert_eq!(wake(&wakers, Pending { is_for_all: true, ..Pending::default() }), 1);
        assert!(open.has_changed().expect("the sender exists"));
    }
}
