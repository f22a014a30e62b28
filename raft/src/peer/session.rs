//! Tracks open connections to the peer port, to detect when the same key is connected more than once.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use types::SpkiHash;

/// Registry of open connections.
#[derive(Clone, Debug, Default)]
pub(super) struct SessionRegistry(Arc<Mutex<RegistryState>>);

#[derive(Debug, Default)]
struct RegistryState {
    last_id: u64,
    keys: BTreeMap<u64, SpkiHash>,
}

/// Handle to one connection. It stays registered until the connection and all of its requests are dropped.
#[derive(Clone, Debug)]
pub struct Session(Arc<Registration>);

#[derive(Debug)]
struct Registration {
    id: u64,
    key: SpkiHash,
    sessions: SessionRegistry,
}

impl SessionRegistry {
    /// Registers a connection that authenticated with `key`.
    pub(super) fn register(&self, key: SpkiHash) -> Session {
        let mut state = self.0.lock();
        state.last_id = state.last_id.saturating_add(1);
        let id = state.last_id;
        state.keys.insert(id, key);
        drop(state);
        Session(Arc::new(Registration { id, key, sessions: self.clone() }))
    }
}

impl Session {
    /// Returns whether another open connection authenticated with the same key.
    #[must_use]
    pub fn has_duplicate(&self) -> bool {
        let Registration { id, key, sessions } = self.0.as_ref();
        let state = sessions.0.lock();
        state.keys.iter().any(|(other, other_key)| other != id && other_key == key)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.sessions.0.lock().keys.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_key_is_reported_until_session_drops() {
        let sessions = SessionRegistry::default();
        let key = SpkiHash([1; 32]);
        let first = sessions.register(key);
        let other = sessions.register(SpkiHash([2; 32]));
        assert!(!first.has_duplicate() && !other.has_duplicate());
        let second = sessions.register(key);
        let request = second.clone();
        assert!(first.has_duplicate() && second.has_duplicate() && !other.has_duplicate());
        drop(second);
        assert!(first.has_duplicate(), "a request on the second connection is still in progress");
        drop(request);
        assert!(!first.has_duplicate());
    }
}
