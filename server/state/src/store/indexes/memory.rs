//! Estimates of the memory that each namespace's rows take on a node.
//!
//! `apply` compares them with quotas, so the formulas can change only with the cluster version.

use imbl::OrdMap;
use types::{Labels, NamespaceName};

use super::edit::set_total;
use crate::model::BudgetAccount;
use crate::store::codec::encode;

/// A data subject, its tombstone or an erasure receipt.
pub(crate) const SUBJECT_BYTES: u64 = 384;
/// A key with its index entries, without its versions and labels.
const KEY_BYTES: usize = 1_024;
/// A key version with its usage and activity rows, without its material.
const VERSION_BYTES: usize = 512;
/// A registration entry with its index entries, without its text.
const ENTRY_BYTES: usize = 1_536;
/// A budget's period with its index entry and the node's block, without their copies of the account.
const BUDGET_PERIOD_BYTES: usize = 640;
/// The allocations for one label, selector, DNS name, trust domain or KMIP attribute, without its text.
const ITEM_BYTES: usize = 128;

/// Bytes by namespace, and their sum.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct MemoryIndex {
    by_namespace: OrdMap<NamespaceName, u64>,
    pub(crate) total: u64,
}

impl MemoryIndex {
    pub(crate) fn get(&self, namespace: &NamespaceName) -> u64 {
        self.by_namespace.get(namespace).copied().unwrap_or(0)
    }

    /// Accounts for a row whose size changes from `old` to `new`. A missing row has size zero.
    pub(in crate::store) fn replace(&mut self, namespace: &NamespaceName, old: u64, new: u64) {
        self.total = self.total.saturating_add(new).saturating_sub(old);
        let bytes = self.get(namespace).saturating_add(new).saturating_sub(old);
        set_total(&mut self.by_namespace, namespace, bytes);
    }
}

/// Returns the size of a key and its versions. A destroyed version keeps its row, and counts until the key is removed.
pub(crate) fn key_bytes(key: &kms::Key) -> u64 {
    let material = match key.algorithm.secret_lengths() {
        Some(lengths) => *lengths.end(),
        None if key.algorithm.is_slow_to_use() => 3_072,
        None => 384,
    };
    let versions = (key.version_count as usize)
        .saturating_mul(VERSION_BYTES.saturating_add(material).saturating_add(key.algorithm.hmac_key_bytes()));
    let masking = key.masking.as_ref().map_or(0, |settings| encode(settings).len().saturating_mul(4));
    let vault = key.vault_name().map_or(0, |name| name.path.len().saturating_add(ITEM_BYTES).saturating_mul(2));
    let attributes = key.kmip.iter().flat_map(|object| object.stored_attributes());
    sum([
        attributes.map(|attribute| attribute.size().saturating_add(ITEM_BYTES)).sum(),
        KEY_BYTES,
        versions,
        masking,
        vault,
        labels_bytes(&key.labels),
        key.description.len(),
        key.aws_key_policy.len(),
    ])
}

/// Returns the size of a registration entry.
pub(crate) fn entry_bytes(entry: &ca::Entry) -> u64 {
    let spec = entry.spec();
    let items = sum([spec.selectors.len(), spec.dns_names.len(), spec.federates_with.len(), spec.labels.len()]);
    items.saturating_mul(ITEM_BYTES as u64).saturating_add(sum([ENTRY_BYTES, encode(spec).len()]))
}

/// Returns the size of one caller's count for one plaintext budget.
pub(crate) fn budget_period_bytes(account: &BudgetAccount) -> u64 {
    sum([BUDGET_PERIOD_BYTES, encode(account).len().saturating_mul(3)])
}

fn labels_bytes(labels: &Labels) -> usize {
    labels.iter().map(|(name, value)| ITEM_BYTES.saturating_add(name.len()).saturating_add(value.len())).sum()
}

fn sum<const N: usize>(sizes: [usize; N]) -> u64 {
    sizes.into_iter().map(|size| size as u64).sum()
}
