//! Quotas on the memory that keys, registration entries and data subjects take on every node
//! (`docs/operate/limits.md`). A namespace's other rows have small fixed limits.

use types::{NamespaceName, Reason, Refusal};

use super::context::refuse;
use crate::limits::{MEMORY_QUOTA_DEFAULT_MIB, SHARE_TO_FREE_RATIO};
use crate::store::State;
use crate::store::indexes::memory::SUBJECT_BYTES;

const MIB: u64 = 1 << 20;

impl State {
    /// Returns the estimated memory of a namespace's keys, entries, data subjects and budget counts, in bytes.
    #[must_use]
    pub fn namespace_memory(&self, namespace: &NamespaceName) -> u64 {
        let indexes = self.indexes();
        let (active, erased) = self.subject_counts(namespace);
        let receipts = self.namespace(namespace).and_then(|row| indexes.subjects.receipt_counts.get(&row.id));
        let subjects = active.saturating_add(erased).saturating_add(receipts.copied().unwrap_or(0));
        let rows = indexes.key_memory.get(namespace).saturating_add(indexes.entry_memory.get(namespace));
        rows.saturating_add(indexes.budgets.memory.get(namespace))
            .saturating_add(subjects.saturating_mul(SUBJECT_BYTES))
    }

    /// Returns warnings about the cluster, and about up to ten namespaces, that use 80% of their memory quota.
    #[must_use]
    pub fn memory_warnings(&self) -> Vec<String> {
        let is_nearly_full = |used: u64, max: u32| used.saturating_mul(5) >= bytes(max).saturating_mul(4);
        let warning = |subject: &str, used: u64, max: u32, command: &str| {
            let percent = used.saturating_mul(100).checked_div(bytes(max)).unwrap_or(100);
            format!("{subject} uses {percent}% of its memory quota of {max} MiB: raise it with `chancery {command}`")
        };
        let total = self.total_memory();
        let limit = self.limits().memory_mib;
        let cluster = is_nearly_full(total, limit)
            .then(|| warning("the cluster", total, limit, "cluster limits set --max-memory SIZE"));
        let namespaces = self.undestroyed_namespaces().filter_map(|(name, _)| {
            let used = self.namespace_memory(name);
            let quota = self.memory_quota_mib(name);
            let command = || format!("namespace update {name} --max-memory SIZE");
            (used > 0 && is_nearly_full(used, quota))
                .then(|| warning(&format!("namespace `{name}`"), used, quota, &command()))
        });
        cluster.into_iter().chain(namespaces.take(10)).collect()
    }

    /// Returns the estimated memory of all namespaces' keys, entries, data subjects and budget counts, in bytes.
    #[must_use]
    pub fn total_memory(&self) -> u64 {
        let subjects = self.subject_table().len().saturating_add(self.destruction_table().len()) as u64;
        let rows = self.indexes().key_memory.total.saturating_add(self.indexes().entry_memory.total);
        rows.saturating_add(self.indexes().budgets.memory.total).saturating_add(subjects.saturating_mul(SUBJECT_BYTES))
    }

    /// Checks that a namespace may take more memory. The last change that is accepted can exceed the quota.
    pub(crate) fn check_memory(&self, namespace: &NamespaceName) -> Result<(), Refusal> {
        self.check_memory_use(namespace, self.namespace_memory(namespace))
    }

    /// Checks that a namespace may grow by automatic rotation or budget counts, which continue up to twice its quota.
    pub(crate) fn check_rotation_memory(&self, namespace: &NamespaceName) -> Result<(), Refusal> {
        self.check_memory_use(namespace, self.namespace_memory(namespace) / 2)
    }

    fn check_memory_use(&self, namespace: &NamespaceName, used: u64) -> Result<(), Refusal> {
        let quota = self.memory_quota_mib(namespace);
        let free = bytes(self.limits().memory_mib).saturating_sub(self.total_memory());
        let (limit, command) = if used >= bytes(quota) {
            (format!("its memory quota of {quota} MiB"), format!("namespace update {namespace}"))
        } else if used >= free.saturating_mul(SHARE_TO_FREE_RATIO) {
            ("its share of the cluster's memory limit".to_owned(), "cluster limits set".to_owned())
        } else {
            return Ok(());
        };
        let message = format!(
            "namespace `{namespace}` has reached {limit}: delete entries, labels or subjects, or ask a cluster admin \
             to run `chancery {command} --max-memory SIZE`"
        );
        refuse(Reason::LimitExceeded, message)
    }

    fn memory_quota_mib(&self, namespace: &NamespaceName) -> u32 {
        self.namespace(namespace).and_then(|row| row.settings.memory_max_mib).unwrap_or(MEMORY_QUOTA_DEFAULT_MIB)
    }
}

fn bytes(mib: u32) -> u64 {
    u64::from(mib).saturating_mul(MIB)
}
