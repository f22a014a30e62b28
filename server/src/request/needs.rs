//! What a call has shown that somebody needs although nobody may use it: a part of its record, from which it is counted
//! (`docs/spec/activity.md`). Whether something was really made with such a version is asked by whoever notes it.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use audit::Detail;
use types::{KeyName, NamespaceName};

use super::target::Target;

/// How often a call has needed which versions that were refused.
#[derive(Debug, Default)]
pub(crate) struct Needs(Mutex<BTreeMap<(NamespaceName, KeyName), BTreeMap<u32, u64>>>);

impl Needs {
    /// Notes that a refused version of a key was needed that often.
    pub(crate) fn note(&self, (ns, key): (&NamespaceName, &KeyName), version: u32, times: u64) {
        let mut needs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let sum = needs.entry((ns.clone(), key.clone())).or_default().entry(version).or_default();
        *sum = sum.saturating_add(times);
    }

    /// Adds them to what the record of a call about `target` says. Another key is the one that something was to be encrypted under again.
    pub(crate) fn facts(&self, target: Option<&Target>, detail: Detail) -> Detail {
        let needs = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let own = || target.and_then(|target| target.key().ok());
        needs.iter().fold(detail, |detail, (key, versions)| {
            let versions = audit::counted(versions);
            if own().as_ref() == Some(key) {
                detail.text("refused_versions", &versions)
            } else {
                let to = Target::Key(key.0.clone(), key.1.clone()).to_string();
                detail.text("to", &to).text("to_refused_versions", &versions)
            }
        })
    }
}
