//! Enforces plaintext budgets (`docs/spec/usage.md` §6). This is the only place that does, for every front end.
//!
//! An authorized query reserves its items before it runs, from blocks that the cluster has leased to this node. The
//! items that it does not return, because they or the whole call failed, go back to those blocks.

mod blocks;

use audit::Detail;
use state::{BudgetLease, Command, Reply, State, UsageCommand};
use types::budget::Disclosure;
use types::limits::BUDGETS_PER_CALL_MAX;
use types::{Action, Reason, Refusal};

pub(super) use self::blocks::Reservation;
use self::blocks::{BudgetBlocks, Shortfall};
use super::authn::Caller;
use super::run_to_completion;
use super::target::Target;
use crate::common::clock::ClockReading;
use crate::node::Node;
use crate::node::unsealed::UnsealedNode;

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

/// Reserves `items` in every budget that applies to a call. If this node holds too few, leases more and returns `None`.
/// The call has then waited, so it must be authorized again before the next attempt.
///
/// # Errors
/// Returns [`Reason::BudgetExhausted`] if a budget has too few items left. Also fails if none can be leased, for
/// example without a quorum.
pub(super) async fn try_reserve<'a>(
    node: &Node,
    unsealed: &'a UnsealedNode,
    state: &State,
    caller: &mut Caller,
    target: &Target,
    disclosure: Disclosure,
    items: u64,
) -> Result<Option<Reservation<'a>>, Refusal> {
    let (namespace, key) = (target.namespace()?, target.key().ok().map(|(_, key)| key));
    let groups = &caller.authentication.external_groups;
    let budgets = state.budgets_of_call(&caller.principal, groups, disclosure, namespace, key.as_ref());
    if budgets.len() > BUDGETS_PER_CALL_MAX {
        let text = format!(
            "more than {BUDGETS_PER_CALL_MAX} budgets cover this call: ask an admin to merge the role bindings that have one"
        );
        return Err(Refusal::new(Reason::LimitExceeded, text));
    }
    let blocks = unsealed.local::<BudgetBlocks>();
    let Shortfall { account, budget, lease_lock } = match blocks.reserve(budgets, items, state.time()) {
        Ok(reservation) => return Ok(Some(reservation)),
        Err(shortfall) => *shortfall,
    };
    let lease_guard = lease_lock.lock_owned().await;
    // A node that is cut off must not refuse from a stale count.
    unsealed.lease.check(ClockReading::now())?;
    let current = unsealed.state();
    // The previous holder of the lock may have leased enough.
    let min_items = items.saturating_sub(blocks.remaining(&account, budget, current.time()));
    if min_items == 0 {
        return Ok(None);
    }
    let (source, tenant) = (account.source.kind(), caller.tenant(&current, Some(namespace)));
    let lease = BudgetLease { namespace: namespace.clone(), account, budget, min_items };
    let leased = async {
        current.check_budget_lease(&lease)?;
        let (turn, unsealed) = (unsealed.proposals.wait_for_turn(tenant, 0).await?, node.unsealed()?);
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
        Err(refusal) => {
            node.metrics.record_budget_refused(source);
            let detail = Detail::new().text("budget", &budget.to_string()).text("budget_source", source);
            caller.authorization.detail = detail.count("budget_needed", items).merge(&caller.authorization.detail);
            Err(refusal)
        }
    }
}

async fn lease_block(unsealed: &UnsealedNode, lease: BudgetLease) -> Result<(), Refusal> {
    let (account, budget) = (lease.account.clone(), lease.budget);
    let command = Command::Usage(UsageCommand::LeaseBudget { node: unsealed.node, lease });
    let Reply::Budget { items, end } = unsealed.propose_own_with_retries(command).await? else {
        return Err(Refusal::new(Reason::Internal, "unexpected reply to a request for a block of a budget"));
    };
    unsealed.local::<BudgetBlocks>().add(&account, (budget, end), items);
    Ok(())
}
