//! Quotas on the memory that keys, registration entries and data subjects take on every node
//! (`docs/operate/limits.md`). A namespace's other rows have small fixed limits.

use types::limits::{MEMORY_QUOTA_DEFAULT_MIB, SHARE_TO_FREE_RATIO};
use types::{NamespaceName, Reason, Refusal};

use super::context::{ApplyContext, refuse};
use crate::model::Settings;
use crate::store::State;
use crate::store::indexes::memory::SUBJECT_BYTES;

const MIB: u64 = 1 << 20;

impl State {
    /// Returns the estimated memory of a namespace's keys, entries, data subjects and budget counts, in bytes.
    #[must_use]
    pub fn namespace_memory(&self, namespace: &NamespaceName) -> u64 {
        let (indexes, (active, erased)) = (self.indexes(), self.subject_counts(namespace));
        let receipts = self.namespace(namespace).and_then(|row| indexes.subjects.receipt_counts.get(&row.id));
        let subjects = active.saturating_add(erased).saturating_add(receipts.copied().unwrap_or(0));
        let rows = indexes.key_memory.get(namespace).saturating_add(indexes.entry_memory.get(namespace));
        rows.saturating_add(indexes.budgets.memory.get(namespace))
            .saturating_add(subjects.saturating_mul(SUBJECT_BYTES))
    }

    /// Returns warnings about the cluster, and about up to ten namespaces, that use 80% of their memory quota.
    #[must_use]
    pub fn memory_warnings(&self) -> Vec<String> {
        if self.version() < 4 {
            return Vec::new();
        }
        let is_nearly_full = |used: u64, max: u32| used.saturating_mul(5) >= bytes(max).saturating_mul(4);
        let warning = |subject: &str, used: u64, max: u32, command: &str| {
            let percent = used.saturating_mul(100).checked_div(bytes(max)).unwrap_or(100);
            format!("{subject} uses {percent}% of its memory quota of {max} MiB: raise it with `chancery {command}`")
        };
        let (total, limit) = (self.total_memory(), self.limits().memory_mib);
        let cluster = is_nearly_full(total, limit)
            .then(|| warning("the cluster", total, limit, "cluster limits set --max-memory SIZE"));
        let namespaces = self.undestroyed_namespaces().filter_map(|(name, _)| {
            let (used, quota) = (self.namespace_memory(name), self.memory_quota_mib(name));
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
        if self.version() < 4 {
            return Ok(());
        }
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

/// Raises each quota to twice its use, so that the upgrade that introduces them stops no namespace from growing.
pub(crate) fn fit_quotas_to_use(ctx: &mut ApplyContext<'_>) {
    let doubled = |used: u64| to_mib(used.saturating_mul(2));
    let needs = ctx.state.undestroyed_namespaces().filter_map(|(name, row)| {
        let needed = doubled(ctx.state.namespace_memory(name));
        (needed > MEMORY_QUOTA_DEFAULT_MIB).then(|| (name.clone(), row.clone(), needed))
    });
    for (name, mut row, needed) in needs.collect::<Vec<_>>() {
        (row.settings.memory_max_mib, row.revision) = (Some(needed), ctx.revision);
        ctx.state.put_namespace(name, row);
    }
    let (mut settings, needed) = (ctx.state.settings(), doubled(ctx.state.total_memory()));
    if needed > settings.limits.memory_mib {
        ctx.audit_count_change("max_memory_mib", settings.limits.memory_mib.into(), needed.into());
        settings.limits.memory_mib = needed;
        ctx.state.put_settings(Settings { revision: ctx.revision, ..settings });
    }
}

/// Converts bytes to MiB, rounding up.
fn to_mib(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(MIB)).unwrap_or(u32::MAX)
}

fn bytes(mib: u32) -> u64 {
    u64::from(mib).saturating_mul(MIB)
}

#[cfg(test)]
mod tests {
    use kms::key::ChangeStamp;
    use kms::{Algorithm, Key, KeySettings, WrappedMaterial};
    use types::{KeyId, KeyName, Principal, Revision, Time};

    use super::*;
    use crate::model::{Namespace, NamespaceSettings};

    #[test]
    fn upgrade_leaves_a_large_namespace_room_to_grow() {
        let (mut state, name) = (State::new(), NamespaceName::default_namespace());
        let (settings, at) = (NamespaceSettings::default(), ChangeStamp { now: Time(1), revision: Revision(1) });
        let (id, material) = (KeyId([1; 16]), WrappedMaterial::symmetric(vec![1; 81]));
        let (key, _) =
            Key::create(id, Algorithm::HmacSha256, KeySettings::default(), settings.min_periods(), material, at)
                .expect("valid key");
        state.put_namespace(name.clone(), Namespace::new(id, settings, Vec::new(), at.now, at.revision));
        state.put_key(name.clone(), KeyName::parse("old").expect("valid name"), Key { version_count: 900_000, ..key });
        assert!(state.total_memory() > bytes(state.limits().memory_mib));
        let mut ctx = ApplyContext {
            state: &mut state,
            actor: &Principal::LocalAdmin,
            now: at.now,
            leader_time: at.now,
            revision: Revision(2),
            effects: Vec::new(),
            detail: audit::Detail::new(),
        };
        let version = 4;
        crate::areas::cluster::apply(&mut ctx, &crate::ClusterCommand::RaiseVersion { version }).expect("upgraded");
        assert_eq!((state.version(), state.check_memory(&name)), (version, Ok(())));
    }
}
