//! Budgets (`docs/spec/usage.md` §6): which ones apply to a call, and the leases that count against them.
//!
//! Nodes lease items in blocks and return only unused ones, so the stored count is at least what the caller got.

use std::collections::BTreeSet;

use types::budget::Disclosure;
use types::{
    Binding, Budget, KeyName, Millis, Moment, NamespaceName, NodeId, Principal, Reason, Refusal, RunningTime, Scope,
};

use super::context::{ApplyContext, HandlerResult, refuse};
use crate::limits::{BUDGET_PRUNE_DELAY, BUDGET_PRUNE_ROWS_MAX, USAGE_BLOCK_DIVISOR};
use crate::model::{BudgetAccount, BudgetLease, BudgetPeriod, BudgetSource, Command, KeyCommand, Reply, RoleCommand};
use crate::store::State;

impl State {
    /// Returns whether any budget can apply in a namespace. It reads only indexes, so that other calls stay cheap.
    #[must_use]
    pub fn has_budgets(&self, namespace: &NamespaceName) -> bool {
        let index = &self.indexes().budgets;
        index.has_key_budgets(namespace) || index.has_grant_budgets(namespace)
    }

    /// Returns every budget that a call must fit in. `external_groups` is the groups claim of a user's credential, and
    /// `key` is `None` for data subjects.
    ///
    /// A binding's budget applies even if another binding or a policy also allows the call. A key's budgets do not
    /// count the masking of a `masker`, because a service that masks all its data would leave nothing for unmasking.
    #[must_use]
    pub fn budgets_of_call(
        &self,
        caller: &Principal,
        external_groups: &BTreeSet<String>,
        disclosure: Disclosure,
        namespace: &NamespaceName,
        key: Option<&KeyName>,
    ) -> Vec<(BudgetAccount, Budget)> {
        let row = key.and_then(|key| self.key(namespace, key));
        let account = |source| BudgetAccount { source, caller: caller.clone() };
        let bindings = || self.active_bindings(caller, &self.groups_of(caller, external_groups), self.now());
        let applies = |binding: &Binding| {
            Disclosure::of_role(binding.role) == Some(disclosure) && covers(&binding.scope, namespace, key.zip(row))
        };
        let is_masker = disclosure == Disclosure::Masking && bindings().into_iter().any(applies);
        let budgeted = row.filter(|_| !is_masker);
        let of_key = budgeted.and_then(|row| row.budget.map(|budget| (account(BudgetSource::Key(row.id)), budget)));
        let shared = |id| BudgetAccount { source: BudgetSource::SharedKey(id), caller: Principal::Unauthenticated };
        let of_all = budgeted.and_then(|row| row.shared_budget.map(|budget| (shared(row.id), budget)));
        let mut budgets: Vec<_> = of_key.into_iter().chain(of_all).collect();
        if !self.indexes().budgets.has_grant_budgets(namespace) {
            return budgets;
        }
        for binding in bindings() {
            if applies(binding)
                && let Some(budget) = self.role_grant(binding).and_then(|grant| grant.budget)
            {
                budgets.push((account(BudgetSource::Grant(Box::new(binding.clone()))), budget));
            }
        }
        budgets
    }

    /// Returns the running periods of the budgets that apply in a namespace, or to one of its keys. Each has its
    /// current budget.
    pub fn running_budget_periods<'a>(
        &'a self,
        namespace: &'a NamespaceName,
        key: Option<(&'a KeyName, &'a kms::Key)>,
    ) -> impl Iterator<Item = (&'a BudgetAccount, BudgetPeriod)> {
        self.indexes().budgets.accounts.get(namespace).into_iter().flatten().filter_map(move |account| {
            let row = self.budget_period_table().get(account)?;
            let applies = match (&account.source, key) {
                (_, None) => true,
                (BudgetSource::Key(id) | BudgetSource::SharedKey(id), Some((_, key))) => *id == key.id,
                (BudgetSource::Grant(binding), Some(_)) => covers(&binding.scope, namespace, key),
            };
            let budget = applies.then(|| self.budget(&account.source))??;
            row.is_running(budget, self.now()).then(|| (account, BudgetPeriod { budget, ..row.clone() }))
        })
    }

    /// Returns how many items of `budget` are not leased to any node in the account's running period.
    #[must_use]
    pub fn unleased_items(&self, account: &BudgetAccount, budget: Budget) -> u64 {
        let running = self.budget_period_table().get(account).filter(|row| row.is_running(budget, self.now()));
        budget.items.saturating_sub(running.map_or(0, |row| row.leased))
    }

    /// Returns whether a command raises or removes a budget. No delegated role can do that without approval.
    pub(crate) fn weakens_budget(&self, command: &Command) -> bool {
        let weakens = |old: Option<Budget>, new: Option<Option<Budget>>| {
            old.zip(new).is_some_and(|(old, new)| old.is_weakened_by(new))
        };
        let (binding, new) = match command {
            Command::Key(KeyCommand::Update { namespace, name, change }) => {
                return self.key(namespace, name).is_some_and(|key| {
                    weakens(key.budget, change.budget) || weakens(key.shared_budget, change.shared_budget)
                });
            }
            Command::Role(RoleCommand::GrantWithBudget { binding, budget, .. }) => (binding, Some(*budget)),
            Command::Role(RoleCommand::Grant(binding) | RoleCommand::GrantUntil(binding, _)) => (binding, None),
            _ => return false,
        };
        match self.role_grant(binding) {
            Some(grant) => weakens(grant.budget, new),
            None => weakens(self.recent_grant_budget(binding), Some(new.flatten())),
        }
    }

    /// Checks that `lease` would be granted, so that a node proposes no entry for a caller that is over its budget.
    ///
    /// # Errors
    /// - `BudgetExhausted` if fewer items than its minimum are left in the caller's period.
    /// - `Conflict` if the budget has changed.
    /// - `NotFound` if the namespace does not exist, and `LimitExceeded` if it has no memory for another count.
    pub fn check_budget_lease(&self, lease: &BudgetLease) -> Result<(), Refusal> {
        self.period_for(lease).map(drop)
    }

    /// Returns whether a period ended long enough ago to be removed. Waiting lets one entry remove many.
    #[must_use]
    pub fn is_budget_prune_due(&self) -> bool {
        let first = self.indexes().budgets.ends.get_min();
        first.is_some_and(|(end, _)| end.after(BUDGET_PRUNE_DELAY) <= self.now().running)
    }

    /// Returns a budget that the binding had in a period that is still stored. The binding may no longer exist.
    pub(crate) fn recent_grant_budget(&self, binding: &Binding) -> Option<Budget> {
        let source = BudgetSource::Grant(Box::new(binding.clone()));
        // The periods of one source are adjacent, so one of them is next to any account of that source.
        let probe = BudgetAccount { source, caller: binding.principal.clone() };
        let table = self.budget_period_table();
        let neighbors = [table.range(..probe.clone()).next_back(), table.range(probe.clone()..).next()];
        neighbors.into_iter().flatten().find(|(account, _)| account.source == probe.source).map(|(_, row)| row.budget)
    }

    fn budget(&self, source: &BudgetSource) -> Option<Budget> {
        match source {
            BudgetSource::Key(id) => self.key_by_id(id)?.2.budget,
            BudgetSource::SharedKey(id) => self.key_by_id(id)?.2.shared_budget,
            BudgetSource::Grant(binding) => self.role_grant(binding)?.budget,
        }
    }

    /// Returns the period that has room for `lease`: the running one, or else one that starts now.
    fn period_for(&self, lease: &BudgetLease) -> Result<BudgetPeriod, Refusal> {
        let &BudgetLease { ref namespace, ref account, budget, min_items } = lease;
        if self.budget(&account.source) != Some(budget) {
            return refuse(Reason::Conflict, "the budget changed during the request: try again");
        }
        self.find_namespace(namespace)?;
        let stored = self.budget_period_table().get(account);
        let period = match stored.filter(|row| row.is_running(budget, self.now())) {
            Some(running) => BudgetPeriod { budget, ..running.clone() },
            None => BudgetPeriod { namespace: namespace.clone(), start: self.now(), budget, leased: 0 },
        };
        if period.leased.saturating_add(min_items) > budget.items {
            return Err(exhausted(account, &period, self.now()));
        }
        if stored.is_none() {
            self.check_rotation_memory(namespace)?;
        }
        Ok(period)
    }
}

/// The size of a caller's first block, unless its call needs more.
const FIRST_BLOCK_ITEMS: u64 = 16;

/// Leases a block of a caller's budget to a node. Its items are lost if the node misses the reply or stops.
pub(crate) fn lease(ctx: &mut ApplyContext<'_>, node: NodeId, lease: &BudgetLease) -> HandlerResult {
    ctx.state.find_node(node)?;
    let period = ctx.state.period_for(lease)?;
    let divisor = USAGE_BLOCK_DIVISOR.saturating_mul(ctx.state.node_table().len() as u64);
    let share = period.budget.items.saturating_sub(period.leased).checked_div(divisor).unwrap_or(0);
    // Blocks grow with use, so that a caller loses little if a node stops or the budget is lowered.
    let items = share.min(period.leased.max(FIRST_BLOCK_ITEMS)).max(lease.min_items);
    let end = period.end();
    let leased = period.leased.saturating_add(items);
    ctx.state.put_budget_period(lease.account.clone(), BudgetPeriod { leased, ..period });
    Ok(Reply::Budget { items, end })
}

/// Takes back items that a node has leased and will not use, unless their period has been replaced.
pub(crate) fn take_back(
    ctx: &mut ApplyContext<'_>,
    account: &BudgetAccount,
    end: RunningTime,
    items: u64,
) -> HandlerResult {
    let Some(row) = ctx.state.budget_period_table().get(account).filter(|row| row.end() == end).cloned() else {
        return refuse(Reason::Conflict, "the budget's period has ended");
    };
    ctx.state.put_budget_period(account.clone(), BudgetPeriod { leased: row.leased.saturating_sub(items), ..row });
    Ok(Reply::Done)
}

/// Removes the periods that have ended. One whose budget was given a longer period meanwhile is extended instead.
pub(crate) fn prune(ctx: &mut ApplyContext<'_>) -> HandlerResult {
    if !ctx.state.is_budget_prune_due() {
        return refuse(Reason::NotDue, "no budget period is due for removal");
    }
    let now = ctx.now;
    let ended = ctx.state.indexes().budgets.ends.iter().take_while(|(end, _)| *end <= now.running);
    let ended: Vec<BudgetAccount> = ended.take(BUDGET_PRUNE_ROWS_MAX).map(|(_, account)| account.clone()).collect();
    for account in ended {
        let current = ctx.state.budget_period_table().get(&account).cloned().zip(ctx.state.budget(&account.source));
        match current.filter(|(row, budget)| row.is_running(*budget, now)) {
            Some((row, budget)) => ctx.state.put_budget_period(account, BudgetPeriod { budget, ..row }),
            None => ctx.state.remove_budget_period(&account),
        }
    }
    Ok(Reply::Done)
}

/// Adds the detail `weakened`, which the rule `tampering` reports, if the change lets a caller get more items.
pub(crate) fn audit_if_weakened(ctx: &mut ApplyContext<'_>, old: Option<Budget>, new: Option<Budget>) {
    if old.is_some_and(|old| old.is_weakened_by(new)) {
        ctx.audit_text("weakened", "budget");
    }
}

/// Returns whether a binding's scope covers a call in `namespace`. `key` is `None` for data subjects.
fn covers(scope: &Scope, namespace: &NamespaceName, key: Option<(&KeyName, &kms::Key)>) -> bool {
    match scope {
        Scope::Cluster => true,
        Scope::Namespace(name) => name == namespace,
        Scope::Key(name, key_name) => name == namespace && key.is_some_and(|(name, _)| name == key_name),
        Scope::Labels(name, selector) => name == namespace && key.is_some_and(|(_, row)| row.labels.matches(selector)),
    }
}

/// Does not name the key, which the caller may know only by an alias or a ciphertext (invariant 10).
fn exhausted(BudgetAccount { source, caller }: &BudgetAccount, period: &BudgetPeriod, now: Moment) -> Refusal {
    let (owner, command) = match source {
        BudgetSource::Key(_) => (format!("the key gives `{caller}`"), "key update --budget"),
        BudgetSource::Grant(binding) => {
            (format!("the role `{}` gives `{caller}`", binding.role), "role grant --budget")
        }
        BudgetSource::SharedKey(_) => ("all callers of the key share".to_owned(), "key update --shared-budget"),
    };
    // Times are shown in whole seconds, so round up.
    let renewal = period.end_time(now).after(Millis(999));
    let wait = if period.leased == 0 { String::new() } else { format!("wait until it renews at {renewal}, ") };
    let message = format!(
        "the call exceeds the budget of {} items that {owner}: {wait}send fewer items, or ask an admin to raise it \
         with `chancery {command}`",
        period.budget
    );
    Refusal::new(Reason::BudgetExhausted, message)
}
