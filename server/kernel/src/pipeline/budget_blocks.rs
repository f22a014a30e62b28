//! The items of budgets that the cluster has leased to this node. They are lost when the node is sealed.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use state::UsageCommand;
use state::rows::BudgetAccount;
use tokio::sync::OwnedMutexGuard;
use types::{Budget, RunningTime};

/// A budget and the end of a period. Leased items are valid only for both.
type Terms = (Budget, RunningTime);

/// This node's block of each caller's budgets.
#[derive(Clone, Debug, Default)]
pub(super) struct BudgetBlocks(Arc<Mutex<HashMap<BudgetAccount, Block>>>);

#[derive(Debug, Default)]
struct Block {
    /// `None` before the first lease.
    terms: Option<Terms>,
    remaining: u64,
    lease_lock: Arc<tokio::sync::Mutex<()>>,
}

/// Items that were taken from blocks for one request. Dropping it returns those that were not spent.
#[derive(Debug)]
pub(in crate::pipeline) struct Reservation {
    blocks: BudgetBlocks,
    accounts: Vec<(BudgetAccount, Terms)>,
    reserved: u64,
    pub(super) spent: u64,
    /// The most items that the current call can return.
    pub(super) call_items: u64,
}

/// The charge of a batch that a front end splits into consecutive calls. The first call reserves the items of all.
#[derive(Debug)]
pub struct BatchCharge {
    pub(super) items: u64,
    /// The reservation, between two calls.
    pub(super) reservation: Mutex<Option<Reservation>>,
}

impl BatchCharge {
    /// Creates the charge of a batch with this many items.
    #[must_use]
    pub const fn new(items: u64) -> Self {
        Self { items, reservation: Mutex::new(None) }
    }

    /// Gives back what the calls have spent. The client must not get any of their results.
    pub fn refund(&self) {
        if let Some(reservation) = self.reservation.lock().as_mut() {
            reservation.spent = 0;
        }
    }
}

impl BudgetBlocks {
    /// Takes `items` from all of `budgets`, or from none if one has too few.
    pub(super) fn reserve(
        &self,
        budgets: &[(BudgetAccount, Budget)],
        items: u64,
        now: RunningTime,
    ) -> Option<Reservation> {
        let mut accounts = Vec::new();
        let mut blocks = self.0.lock();
        for (account, budget) in budgets.iter().filter(|_| items > 0) {
            let block = blocks.get(account).filter(|block| block.available(*budget, now) >= items)?;
            accounts.push((account.clone(), block.terms?));
        }
        for (account, _) in &accounts {
            if let Some(block) = blocks.get_mut(account) {
                block.remaining = block.remaining.saturating_sub(items);
            }
        }
        Some(Reservation { blocks: self.clone(), accounts, reserved: items, spent: 0, call_items: items })
    }

    /// Returns the lock that is held during a lease, so that concurrent calls share one block.
    pub(super) fn lease_lock(&self, account: &BudgetAccount) -> Arc<tokio::sync::Mutex<()>> {
        Arc::clone(&self.0.lock().entry(account.clone()).or_default().lease_lock)
    }

    /// Returns how many items this node holds under `budget` at `now`.
    pub(super) fn remaining(&self, account: &BudgetAccount, budget: Budget, now: RunningTime) -> u64 {
        self.0.lock().get(account).map_or(0, |block| block.available(budget, now))
    }

    /// Finds a block with more than one of `shares` parts of its budget, and removes the excess. Returns the command
    /// that gives it back, and the block's lease lock.
    pub(super) fn take_excess(&self, shares: u64, now: RunningTime) -> Option<(UsageCommand, OwnedMutexGuard<()>)> {
        self.0.lock().iter_mut().find_map(|(account, block)| {
            let (budget, end) = block.terms?;
            let kept = budget.items.div_ceil(shares);
            let excess = block.available(budget, now).checked_sub(kept).filter(|excess| *excess > 0)?;
            let guard = Arc::clone(&block.lease_lock).try_lock_owned().ok()?;
            block.remaining = kept;
            Some((UsageCommand::ReturnBudget(account.clone(), end, excess), guard))
        })
    }

    /// Adds leased items. Those of another budget or period are dropped.
    pub(super) fn add(&self, account: &BudgetAccount, terms: Terms, items: u64) {
        let mut blocks = self.0.lock();
        let block = blocks.entry(account.clone()).or_default();
        let kept = if block.terms == Some(terms) { block.remaining } else { 0 };
        block.terms = Some(terms);
        block.remaining = kept.saturating_add(items);
    }

    /// Drops the idle blocks of past periods, so that the number of blocks follows the state's table.
    pub(super) fn prune(&self, now: RunningTime) {
        let is_running = |block: &Block| block.terms.is_some_and(|(_, end)| now < end);
        self.0.lock().retain(|_, block| is_running(block) || Arc::strong_count(&block.lease_lock) > 1);
    }
}

impl Block {
    fn available(&self, budget: Budget, now: RunningTime) -> u64 {
        if self.terms.is_some_and(|(leased_under, end)| leased_under == budget && now < end) {
            self.remaining
        } else {
            0
        }
    }
}

impl Reservation {
    /// Returns whether it still has `items` of exactly these budgets.
    pub(super) fn covers(&self, budgets: &[(BudgetAccount, Budget)], items: u64) -> bool {
        let own = self.accounts.iter().map(|(account, (budget, _))| (account, budget));
        own.eq(budgets.iter().map(|(account, budget)| (account, budget)))
            && self.spent.saturating_add(items) <= self.reserved
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let unspent = self.reserved.saturating_sub(self.spent);
        if unspent == 0 || self.accounts.is_empty() {
            return;
        }
        let mut blocks = self.blocks.0.lock();
        for (account, terms) in &self.accounts {
            if let Some(block) = blocks.get_mut(account).filter(|block| block.terms == Some(*terms)) {
                block.remaining = block.remaining.saturating_add(unspent);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use state::rows::BudgetSource;
    use types::{KeyId, Millis, NodeId, Principal};

    use super::*;

    const BUDGET: Budget = Budget { items: 100, period: Millis::from_hours(1) };
    const NOW: RunningTime = RunningTime(1_000);
    const END: RunningTime = RunningTime(2_000);

    fn account(number: u64) -> BudgetAccount {
        BudgetAccount { source: BudgetSource::Key(KeyId([1; 16])), caller: Principal::Node(NodeId(number)) }
    }

    #[test]
    fn reservation_takes_from_all_budgets_or_none() {
        let blocks = BudgetBlocks::default();
        blocks.add(&account(1), (BUDGET, END), 10);
        blocks.add(&account(2), (BUDGET, END), 4);
        let reserve = |items| blocks.reserve(&[(account(1), BUDGET), (account(2), BUDGET)], items, NOW);
        let remaining = || [1, 2].map(|number| blocks.remaining(&account(number), BUDGET, NOW));
        assert_eq!((reserve(5).is_none(), remaining()), (true, [10, 4]));
        let mut reservation = reserve(4).expect("enough");
        assert_eq!(remaining(), [6, 0]);
        reservation.spent = 1;
        drop(reservation);
        assert_eq!(remaining(), [9, 3]);
        drop(reserve(3));
        assert_eq!(remaining(), [9, 3], "a call that fails spends nothing");
    }

    #[test]
    fn items_are_valid_only_for_their_budget_and_period() {
        let blocks = BudgetBlocks::default();
        let lower = Budget { items: 99, ..BUDGET };
        blocks.add(&account(1), (BUDGET, END), 10);
        let reserve = |budget, now| blocks.reserve(&[(account(1), budget)], 4, now);
        assert!(reserve(lower, NOW).is_none() && reserve(BUDGET, END).is_none());
        let failed_call = reserve(BUDGET, NOW).expect("enough");
        blocks.add(&account(1), (BUDGET, RunningTime(3_000)), 1);
        drop(failed_call);
        assert_eq!(blocks.remaining(&account(1), BUDGET, END), 1, "nothing carries over to the next period");
    }

    #[test]
    fn only_the_excess_of_a_running_period_is_given_back_and_only_once() {
        let blocks = BudgetBlocks::default();
        blocks.add(&account(1), (BUDGET, END), 80);
        let take = |now| blocks.take_excess(10, now).map(|(command, _)| command);
        let call = blocks.reserve(&[(account(1), BUDGET)], 70, NOW);
        assert_eq!(take(NOW), None, "a running call keeps its items");
        drop(call);
        assert_eq!([END, NOW, NOW].map(take), [None, Some(UsageCommand::ReturnBudget(account(1), END, 70)), None]);
        assert_eq!(blocks.remaining(&account(1), BUDGET, NOW), 10);
    }

    #[test]
    fn blocks_of_past_periods_are_dropped() {
        let blocks = BudgetBlocks::default();
        blocks.add(&account(0), (BUDGET, RunningTime(u64::MAX)), 1);
        blocks.add(&account(1), (BUDGET, END), 1);
        drop(blocks.lease_lock(&account(2)));
        let lease_lock = blocks.lease_lock(&account(3));
        blocks.prune(END);
        assert_eq!(blocks.0.lock().len(), 2);
        assert!(Arc::ptr_eq(&lease_lock, &blocks.lease_lock(&account(3))), "a lease in progress keeps its lock");
        assert_eq!(blocks.remaining(&account(0), BUDGET, END), 1);
    }
}
