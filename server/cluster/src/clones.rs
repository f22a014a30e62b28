//! Notices two processes that run with one node's identity, as after a virtual machine was cloned.
//!
//! Each unsealed node has a random instance ID, which it sends in its `Hello` responses and peer discovery requests.
//! After a restart, the old instance is never heard from again. Two instances that are heard from in turn are clones.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use config::is_host_and_port;
use parking_lot::Mutex;
use types::NodeId;

/// How long an instance counts as running after its last message.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// How long two instances must have run together. The last message before a restart may be handled late.
const OVERLAP_MIN: Duration = Duration::from_secs(2);

/// The instances of its peers that an unsealed node has heard from.
#[derive(Debug)]
pub struct CloneDetector {
    /// This node's instance ID.
    pub(crate) own_instance: u64,
    instances: Mutex<BTreeMap<(NodeId, u64), Instance>>,
}

#[derive(Debug)]
struct Instance {
    peer_address: String,
    first_heard: Instant,
    last_heard: Instant,
}

impl Default for CloneDetector {
    fn default() -> Self {
        Self { own_instance: u64::from_be_bytes(crypto::entropy::array()), instances: Mutex::default() }
    }
}

impl CloneDetector {
    /// Records a message from an instance of `node`, which advertises `peer_address`.
    pub fn observe(&self, node: NodeId, instance: u64, peer_address: &str, now: Instant) {
        // A sealed node sends no address, and does no harm.
        if !is_host_and_port(peer_address) {
            return;
        }
        let was_cloned = self.clones(now).contains_key(&node);
        let new = Instance { peer_address: peer_address.to_owned(), first_heard: now, last_heard: now };
        self.instances.lock().entry((node, instance)).or_insert(new).last_heard = now;
        if let Some(addresses) = self.clones(now).get(&node).filter(|_| !was_cloned) {
            tracing::error!("{}", describe(node, addresses));
        }
    }

    /// Returns the nodes that run more than once, with the peer addresses of two of their instances.
    #[must_use]
    pub fn clones(&self, now: Instant) -> BTreeMap<NodeId, Vec<String>> {
        let mut instances = self.instances.lock();
        instances.retain(|_, instance| now.saturating_duration_since(instance.last_heard) < SILENCE_MAX);
        let mut clones = BTreeMap::new();
        for (position, ((node, _), one)) in instances.iter().enumerate() {
            for (_, other) in instances.iter().skip(position + 1).take_while(|((id, _), _)| id == node) {
                let start = one.first_heard.max(other.first_heard);
                let end = one.last_heard.min(other.last_heard);
                if end.saturating_duration_since(start) >= OVERLAP_MIN {
                    clones.insert(*node, vec![one.peer_address.clone(), other.peer_address.clone()]);
                }
            }
        }
        clones
    }
}

/// Says that `node` runs at several addresses, and what to do.
pub(crate) fn describe(node: NodeId, addresses: &[String]) -> String {
    format!(
        "two processes claim to be {node}, at {}: stop the copy and erase its disk, then run `chancery cluster replace \
         {node}` (docs/runbooks/README.md#chancerynodecloned)",
        addresses.join(" and ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clones_differ_from_restarts() {
        // Each message is the second of its arrival, the node and the instance.
        type Messages<'a> = &'a [(u64, u64, u64)];
        let cases: [(&str, Messages<'_>, bool); 5] = [
            ("restarts", &[(0, 2, 7), (5, 2, 7), (6, 2, 8), (11, 2, 8), (12, 2, 9)], false),
            ("a late message", &[(0, 2, 7), (5, 2, 8), (6, 2, 7), (20, 2, 8)], false),
            ("two nodes", &[(0, 2, 7), (1, 3, 8), (5, 2, 7), (6, 3, 8)], false),
            ("a clone", &[(0, 2, 7), (1, 2, 8), (3, 2, 8), (5, 2, 7)], true),
            ("a stopped clone", &[(0, 2, 7), (1, 2, 8), (3, 2, 8), (5, 2, 7), (34, 2, 7)], false),
        ];
        for (name, messages, expected) in cases {
            let detector = CloneDetector::default();
            let start = Instant::now();
            let mut now = start;
            for &(second, node, instance) in messages {
                now = start + Duration::from_secs(second);
                detector.observe(NodeId(node), instance, "host:7444", now);
            }
            assert_eq!(!detector.clones(now).is_empty(), expected, "{name}");
        }
    }
}
