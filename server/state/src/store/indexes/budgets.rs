//! Indexes of plaintext budgets and their counts.

use imbl::{OrdMap, OrdSet};
use types::{Binding, NamespaceName, RunningTime};

use super::edit::{count, edit_set, set_item};
use super::memory::{MemoryIndex, budget_period_bytes};
use crate::model::{BudgetAccount, BudgetPeriod};

/// Where budgets exist, and when their periods end.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct BudgetIndex {
    /// Number of keys with a budget in each namespace, without destroyed ones.
    keys: OrdMap<NamespaceName, u64>,
    /// Number of role bindings with a budget in each namespace. `None` is the scope `cluster`.
    grants: OrdMap<Option<NamespaceName>, u64>,
    /// The periods, ordered by their end.
    pub(crate) ends: OrdSet<(RunningTime, BudgetAccount)>,
    /// The accounts of the periods that each namespace pays for.
    pub(crate) accounts: OrdMap<NamespaceName, OrdSet<BudgetAccount>>,
    /// The memory of the periods.
    pub(crate) memory: MemoryIndex,
}

impl BudgetIndex {
    /// Returns whether any key in the namespace has a budget.
    pub(crate) fn has_key_budgets(&self, namespace: &NamespaceName) -> bool {
        self.keys.contains_key(namespace)
    }

    /// Returns whether any role binding that can apply in the namespace has a budget.
    pub(crate) fn has_grant_budgets(&self, namespace: &NamespaceName) -> bool {
        !self.grants.is_empty()
            && (self.grants.contains_key(&None) || self.grants.contains_key(&Some(namespace.clone())))
    }

    pub(super) fn update_key(&mut self, namespace: &NamespaceName, old: Option<&kms::Key>, new: &kms::Key) {
        let has_budget = |key: &kms::Key| key.budget.or(key.shared_budget).is_some() && key.destroyed.is_none();
        if old.is_some_and(has_budget) != has_budget(new) {
            count(&mut self.keys, namespace, has_budget(new));
        }
    }

    /// Adds or removes a role binding that has a budget.
    pub(super) fn set_grant(&mut self, binding: &Binding, is_present: bool) {
        count(&mut self.grants, &binding.scope.namespace().cloned(), is_present);
    }

    /// Adds or removes a period's row.
    pub(in crate::store) fn set_period(&mut self, account: &BudgetAccount, row: &BudgetPeriod, is_present: bool) {
        set_item(&mut self.ends, (row.end(), account.clone()), is_present);
        edit_set(&mut self.accounts, &row.namespace, |set| set_item(set, account.clone(), is_present));
        let bytes = budget_period_bytes(account);
        let (old, new) = if is_present { (0, bytes) } else { (bytes, 0) };
        self.memory.replace(&row.namespace, old, new);
    }
}
