//! Remembers the verified executable path of each process. The process then keeps its `unix:path` selector on new
//! connections, even after its executable is replaced or renamed.

use std::collections::BTreeMap;
use std::time::Instant;

use parking_lot::Mutex;

use crate::attest::peer::FileId;
use crate::limits::PROCESS_PATHS_MAX;

/// Identifies a process and its executable. The start time distinguishes processes that had the same pid.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ProcessKey {
    pub(crate) pid: i32,
    pub(crate) started: u64,
    pub(crate) program: FileId,
}

/// The paths of the most recently attested processes, each with the time of its last attestation.
#[derive(Default, Debug)]
pub(crate) struct ProcessPaths(Mutex<BTreeMap<ProcessKey, (String, Instant)>>);

impl ProcessPaths {
    pub(crate) fn get(&self, key: &ProcessKey) -> Option<String> {
        self.0.lock().get(key).map(|(path, _)| path.clone())
    }

    /// Stores or refreshes a path. When full, drops the process that was attested longest ago.
    pub(crate) fn insert(&self, key: ProcessKey, path: String) {
        let mut paths = self.0.lock();
        paths.insert(key, (path, Instant::now()));
        if paths.len() > PROCESS_PATHS_MAX
            && let Some(oldest) = paths.iter().min_by_key(|(_, (_, attested))| *attested).map(|(key, _)| *key)
        {
            paths.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evicts_least_recently_attested_process() {
        let key = |started| ProcessKey { pid: 7, started, program: FileId { device: 1, inode: 2 } };
        let paths = ProcessPaths::default();
        for started in 0..=PROCESS_PATHS_MAX as u64 {
            paths.insert(key(started), "/srv/svc".to_owned());
        }
        assert_eq!((paths.get(&key(0)), paths.get(&key(1)).as_deref()), (None, Some("/srv/svc")));
    }
}
