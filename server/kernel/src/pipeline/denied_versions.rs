//! Tracks key versions that a request needed but was not allowed to use.
//!
//! These versions are added to the request's audit record, from which key activity is counted
//! (`docs/spec/usage.md` §7). Code that adds a version must first check that the request's input, such as a ciphertext,
//! was really produced with that version.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use audit::Detail;
use parking_lot::Mutex;
use types::{KeyName, NamespaceName};

use super::target::Target;

/// The number of denied uses in one request, by key and version.
#[derive(Debug, Default)]
pub struct DeniedVersions {
    counts: Mutex<BTreeMap<(NamespaceName, KeyName), BTreeMap<u32, u64>>>,
    /// The destination key of a re-encryption.
    destination: OnceLock<String>,
}

impl DeniedVersions {
    /// Adds `count` denied uses of a key version.
    pub fn add(&self, ns: &NamespaceName, key: &KeyName, version: u32, count: u64) {
        let mut denied = self.counts.lock();
        let sum = denied.entry((ns.clone(), key.clone())).or_default().entry(version).or_default();
        *sum = sum.saturating_add(count);
    }

    /// Names the destination key of a re-encryption in the audit record, even if the request is refused.
    pub fn set_destination(&self, ns: &NamespaceName, key: &KeyName) {
        self.destination.get_or_init(|| Target::Key(ns.clone(), key.clone()).to_string());
    }

    /// Adds the denied versions to the audit detail of a request about `target`. A key other than `target` is recorded
    /// as the destination of a re-encryption.
    pub fn add_to_detail(&self, target: Option<&Target>, detail: Detail) -> Detail {
        let detail = match self.destination.get() {
            Some(destination) => detail.text("to", destination),
            None => detail,
        };
        let denied = self.counts.lock();
        let target_key = || target.and_then(|target| target.key().ok());
        denied.iter().fold(detail, |detail, (key, versions)| {
            let versions = audit::format_version_counts(versions);
            if target_key().as_ref() == Some(key) {
                detail.text("refused_versions", &versions)
            } else {
                let to = Target::Key(key.0.clone(), key.1.clone()).to_string();
                detail.text("to", &to).text("to_refused_versions", &versions)
            }
        })
    }
}
