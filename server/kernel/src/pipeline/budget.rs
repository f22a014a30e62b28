//! Enforces budgets (`docs/spec/usage.md` §6). This is the only place that does, for every front end.
//!
//! An authorized query reserves its items before it runs, from blocks that the cluster has leased to this node. The
//! items that it does not return, because they or the whole call failed, go back to those blocks.

use std::sync::Arc;

use audit::Detail;
use state::rows::BudgetAccount;
use state::{BudgetLease, Command, Reply, State, UsageCommand};
use types::budget::Disclosure;
use types::{Action, Budget, Reason, Refusal};

use super::authn::Caller;
pub use super::budget_blocks::BatchCharge;
use super::budget_blocks::BudgetBlocks;
pub(super) use super::budget_blocks::Reservation;
use super::run_to_completion;
use super::target::Target;
use crate::limits::{BUDGET_LOW_PERCENT, BUDGETS_PER_CALL_MAX, NODE_REPORT_INTERVAL, USAGE_BLOCK_DIVISOR};
use crate::node::Node;
use crate::node::unsealed::UnsealedNode;

/// Returns how many items of a budget this node can still give out. Other nodes may hold some more.
#[must_use]
pub fn remaining_items(unsealed: &UnsealedNode, state: &State, account: &BudgetAccount, budget: Budget) -> u64 {
    let held = unsealed.local::<BudgetBlocks>().remaining(account, budget, state.now().running);
    state.unleased_items(account, budget).saturating_add(held)
}

/// Drops the blocks of past periods, and gives back the items that failed calls have left on this node, so that other
/// nodes can use them. Runs until the node is sealed or stopped.
pub async fn release_blocks(unsealed: Arc<UnsealedNode>) {
    let blocks = unsealed.local::<BudgetBlocks>();
    while unsealed.stop.run_until_cancelled(tokio::time::sleep(NODE_REPORT_INTERVAL.to_std())).await.is_some() {
        let nodes = unsealed.state().nodes().count() as u64;
        let now = unsealed.state().now().running;
        blocks.prune(now);
        while nodes > 1
            && unsealed.check_serving().is_ok()
            && let Some((command, _lease_lock)) = blocks.take_excess(USAGE_BLOCK_DIVISOR.saturating_mul(nodes), now)
        {
            // If this fails, the items are lost, because a retry could return them twice.
            if unsealed.propose_own(Command::Usage(command)).await.is_ok() {
                // A call that waits for the lock must see the new count.
                let _unconfirmed = unsealed.fresh_state().await;
            }
        }
    }
}

/// Returns what an authorized call discloses, if a budget may apply to it.
pub(super) fn limited_disclosure(
    state: &State,
    action: Action,
    caller: &Caller,
    target: &Target,
) -> Option<Disclosure> {
    let disclosure = Disclosure::of_action(action)?;
    let has_budgets = target.containing_namespace().is_some_and(|namespace| state.has_budgets(namespace));
    (has_budgets && caller.authorization.allowed_action() != Some(Action::UnmaskRedacted)).then_some(disclosure)
}

/// Reserves `call_items` in every budget that applies to a call. If this node holds too few, leases more and returns
/// `None`. The call has then waited, so it must be authorized again before the next attempt.
///
/// # Errors
/// Returns [`Reason::BudgetExhausted`] if a budget has too few items left. Also fails if none can be leased, for
/// example without a quorum.
pub(super) async fn try_reserve(
    node: &Node,
    unsealed: &UnsealedNode,
    state: &State,
    caller: &mut Caller,
    target: &Target,
    disclosure: Disclosure,
    call_items: u64,
) -> Result<Option<Reservation>, Refusal> {
    let namespace = target.namespace()?;
    let key = target.key().ok().map(|(_, key)| key);
    let groups = &caller.authentication.external_groups;
    let budgets = state.budgets_of_call(&caller.principal, groups, disclosure, namespace, key.as_ref());
    if budgets.len() > BUDGETS_PER_CALL_MAX {
        let text = format!(
            "more than {BUDGETS_PER_CALL_MAX} budgets cover this call: ask an admin to merge the role bindings that have one"
        );
        return Err(Refusal::new(Reason::LimitExceeded, text));
    }
    let blocks = unsealed.local::<BudgetBlocks>();
    let batch = caller.batch_charge();
    let earlier = batch.and_then(|batch| batch.reservation.lock().take()).filter(|it| it.covers(&budgets, call_items));
    let items = batch.filter(|_| call_items > 0).map_or(call_items, |batch| batch.items.max(call_items));
    if let Some(mut reservation) = earlier.or_else(|| blocks.reserve(&budgets, items, state.now().running)) {
        reservation.call_items = call_items;
        for (account, budget) in budgets.iter().filter(|_| call_items > 0) {
            let left = remaining_items(unsealed, state, account, *budget);
            if left.saturating_mul(100) < budget.items.saturating_mul(BUDGET_LOW_PERCENT) {
                caller.authorization.detail = audit_detail(account, *budget, left).merge(&caller.authorization.detail);
            }
        }
        return Ok(Some(reservation));
    }
    // The budget with the least left is leased first. If it refuses the call, no items of the others move to this node.
    let short =
        budgets.into_iter().filter(|(account, budget)| blocks.remaining(account, *budget, state.now().running) < items);
    let scarcest = short.min_by_key(|(account, budget)| remaining_items(unsealed, state, account, *budget));
    let Some((account, budget)) = scarcest else { return Ok(None) };
    let lease_guard = blocks.lease_lock(&account).lock_owned().await;
    // A node that is cut off must not refuse from a stale count.
    unsealed.check_serving()?;
    let current = unsealed.state();
    // The previous holder of the lock may have leased enough.
    let min_items = items.saturating_sub(blocks.remaining(&account, budget, current.now().running));
    if min_items == 0 {
        return Ok(None);
    }
    let tenant = caller.tenant(&current, Some(namespace));
    let lease = BudgetLease { namespace: namespace.clone(), account: account.clone(), budget, min_items };
    let leased = async {
        current.check_budget_lease(&lease)?;
        let turn = unsealed.proposals.wait_for_turn(tenant, 0).await?;
        let unsealed = node.unsealed()?;
        // The block is kept even if the caller cancels.
        run_to_completion(async move {
            let _held = (turn, lease_guard);
            lease_block(&unsealed, lease).await
        })
        .await
    };
    match leased.await {
        Ok(()) => Ok(None),
        Err(refusal) if refusal.reason == Reason::Conflict => unsealed.fresh_state().await.map(|_| None),
        Err(mut refusal) => {
            node.metrics.record_budget_refused(account.source.kind());
            let left = remaining_items(unsealed, &unsealed.state(), &account, budget);
            let detail = audit_detail(&account, budget, left).count("budget_needed", items);
            caller.authorization.detail = detail.merge(&caller.authorization.detail);
            if refusal.reason == Reason::BudgetExhausted {
                refusal.message = format!("{} (items needed: {items}, left: {left})", refusal.message);
            }
            Err(refusal)
        }
    }
}

/// Spends the items that a call has `returned`. The rest go back to this node's blocks, after the last call of a batch.
pub(super) fn settle(caller: &Caller, mut reservation: Reservation, returned: u64) {
    reservation.spent = reservation.spent.saturating_add(returned.min(reservation.call_items));
    if let Some(batch) = caller.batch_charge() {
        *batch.reservation.lock() = Some(reservation);
    }
}

/// Describes a budget that is nearly or completely used up. The rule `budget` reports these details.
fn audit_detail(account: &BudgetAccount, budget: Budget, left: u64) -> Detail {
    let detail = Detail::new().text("budget", &budget.to_string()).text("budget_source", account.source.kind());
    detail.count("budget_left", left)
}

async fn lease_block(unsealed: &UnsealedNode, lease: BudgetLease) -> Result<(), Refusal> {
    let account = lease.account.clone();
    let budget = lease.budget;
    let command = Command::Usage(UsageCommand::LeaseBudget { node: unsealed.node, lease });
    let Reply::Budget { items, end } = unsealed.propose_own_with_retries(command).await? else {
        return Err(Refusal::new(Reason::Internal, "unexpected reply to a request for a block of a budget"));
    };
    unsealed.local::<BudgetBlocks>().add(&account, (budget, end), items);
    Ok(())
}
