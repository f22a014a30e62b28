//! Wakes the watch streams that a change of the state concerns. Without it, every log entry would wake every stream.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use state::AffectedAgents;
use tokio::sync::watch;
use types::{AgentName, Principal};

use crate::node::unsealed::UnsealedNode;

/// Changes that arrive within this interval are sent together.
const DEBOUNCE_INTERVAL: Duration = Duration::from_millis(20);
/// The interval is longer by this much for each agent that the last change woke, so that a series of changes for all
/// agents does not occupy the node.
const PAUSE_PER_AGENT: Duration = Duration::from_micros(50);

/// The channels on which watch streams wait.
#[derive(Default, Debug)]
pub struct StreamWakers(Mutex<Channels>);

#[derive(Default, Debug)]
struct Channels {
    agents: BTreeMap<AgentName, watch::Sender<()>>,
    /// For callers that are not agents. Every change wakes them.
    others: watch::Sender<()>,
    /// When there are more agents than this, those without a stream are dropped.
    prune_at: usize,
}

/// Wakes streams after each change, until the node stops.
pub async fn run(unsealed: Arc<UnsealedNode>) {
    let waking = async {
        let mut states = unsealed.raft.watch_state();
        let mut previous = unsealed.state();
        while states.changed().await.is_ok() {
            tokio::time::sleep(DEBOUNCE_INTERVAL).await;
            states.mark_unchanged();
            let state = unsealed.state();
            let woken = unsealed.local::<StreamWakers>().wake(&state.affected_agents(&previous));
            previous = state;
            tokio::time::sleep(PAUSE_PER_AGENT.saturating_mul(woken)).await;
        }
        // Raft has stopped, which another task reports.
        std::future::pending::<()>().await;
    };
    unsealed.stop.run_until_cancelled(waking).await;
}

impl StreamWakers {
    /// Returns the channel for a stream of `caller`. Subscribe before reading the state, or a wake-up is lost.
    pub fn subscribe(&self, caller: &Principal) -> watch::Receiver<()> {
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

    /// Wakes the streams of the affected agents and of all other callers. Returns the number of agents that it woke.
    fn wake(&self, affected: &AffectedAgents) -> u32 {
        let channels = self.0.lock();
        channels.others.send_replace(());
        let wake = |sender: &watch::Sender<()>| u32::from(sender.send(()).is_ok());
        match affected {
            AffectedAgents::All => channels.agents.values().map(wake).sum(),
            AffectedAgents::Only(names) => names.iter().filter_map(|name| channels.agents.get(name)).map(wake).sum(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> AgentName {
        AgentName::parse(text).expect("valid name")
    }

    #[test]
    fn only_affected_agents_are_woken() {
        let wakers = StreamWakers::default();
        let callers = [Principal::Agent(name("a")), Principal::Agent(name("b")), Principal::LocalAdmin];
        let streams = callers.map(|caller| wakers.subscribe(&caller));
        let woken = || streams.each_ref().map(|stream| stream.has_changed().expect("the sender exists"));
        assert_eq!(wakers.wake(&AffectedAgents::Only([name("a"), name("gone")].into())), 1);
        assert_eq!(woken(), [true, false, true]);
        assert_eq!(wakers.wake(&AffectedAgents::All), 2);
        assert_eq!(woken(), [true, true, true]);
    }

    #[test]
    fn agents_without_a_stream_are_dropped() {
        let wakers = StreamWakers::default();
        let open = wakers.subscribe(&Principal::Agent(name("open")));
        (0..100).for_each(|number| drop(wakers.subscribe(&Principal::Agent(name(&format!("a{number}"))))));
        assert!(wakers.0.lock().agents.len() <= 3);
        assert_eq!(wakers.wake(&AffectedAgents::All), 1);
        assert!(open.has_changed().expect("the sender exists"));
    }
}
