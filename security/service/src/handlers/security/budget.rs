//! What is left of the budgets in use, and budgets that fit a key's learned baseline, which only the leader knows.

use audit::Detail;
use detect::baselines::UsualDecryptions;
use kernel::common::resource_name;
use kernel::node::unsealed::{StateView, UnsealedNode, no_leader};
use kernel::pipeline::authn::Caller;
use kernel::pipeline::budget::remaining_items;
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::relay::RelayedQuery;
use kernel::pipeline::target::Target;
use kernel::wire::budget::budget;
use kernel::wire::time::{duration, timestamp};
use proto::security::v1 as wire;
use state::rows::BudgetSource;
use types::{Action, Budget, Millis, NodeId, Refusal, ResourceKind};

use crate::SecurityFeature;
use crate::detection::lookups::Lookups;
use crate::limits::{BUDGET_PERIOD_MIN, BUDGET_USAGE_ROWS_MAX, USAGE_LIMIT_MAX};

/// A suggestion is this many times the peak. A caller's period can span two of the detector's, which doubles the peak,
/// and other nodes can hold part of the budget.
const HEADROOM: u64 = 3;

impl Query<SecurityFeature> for wire::GetBudgetUsageRequest {
    fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::namespace(&self.name).map(Target::Namespace).or_else(|_| Target::resolve_key(state, &self.name))
    }

    /// A caller that may only read the key sees its own counts, and that of the shared budget.
    fn fallback_actions(&self) -> &'static [Action] {
        if resource_name::namespace(&self.name).is_ok() { &[] } else { &[Action::GetKey] }
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::BudgetUsage, Detail), Refusal> {
        let sees_all = context.caller.authorization.allowed_action() != Some(Action::GetKey);
        let state = &context.state;
        let namespace = context.target.namespace()?;
        state.namespace(namespace).ok_or_else(|| Refusal::not_found(ResourceKind::Namespace, namespace))?;
        let name = if matches!(context.target, Target::Namespace(_)) { None } else { Some(context.target.key()?.1) };
        let find = |name| state.key(namespace, name).ok_or_else(|| Refusal::not_found(ResourceKind::Key, name));
        let key = name.as_ref().zip(name.as_ref().map(find).transpose()?);
        let mut rows: Vec<_> = state
            .running_budget_periods(namespace, key)
            .filter(|(account, _)| sees_all || account.is_shared() || account.caller == context.caller.principal)
            .map(|(account, row)| (account, remaining_items(context.unsealed, state, account, row.budget), row))
            .collect();
        rows.sort_by_key(|(_, left, row)| left.saturating_mul(100).checked_div(row.budget.items));
        let key_name =
            |id| state.key_by_id(id).map(|(namespace, name, _)| format!("namespaces/{namespace}/keys/{name}"));
        let counts = rows.iter().take(BUDGET_USAGE_ROWS_MAX).map(|(account, left, row)| wire::BudgetCount {
            source: match &account.source {
                BudgetSource::Key(id) | BudgetSource::SharedKey(id) => key_name(id).unwrap_or_default(),
                BudgetSource::Grant(binding) => format!("{} {} {}", binding.principal, binding.role, binding.scope),
            },
            caller: if account.is_shared() { String::new() } else { account.caller.to_string() },
            budget: Some(budget(row.budget)),
            remaining_items: *left,
            renew_time: timestamp(row.end_time(state.now())),
        });
        Ok((wire::BudgetUsage { counts: counts.collect(), total_count: rows.len() as u64 }, Detail::new()))
    }
}

impl RelayedQuery<SecurityFeature> for wire::GetBudgetSuggestionRequest {
    const HAS_SIDE_EFFECTS: bool = false;

    fn candidate_nodes(&self, unsealed: &UnsealedNode) -> Vec<NodeId> {
        unsealed.raft.leader().into_iter().collect()
    }
}

impl Query<SecurityFeature> for wire::GetBudgetSuggestionRequest {
    fn target(&self, state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        Target::resolve_key(state, &self.name)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(wire::BudgetSuggestion, Detail), Refusal> {
        let (namespace, name) = context.target.key()?;
        context.state.key(&namespace, &name).ok_or_else(|| Refusal::not_found(ResourceKind::Key, &name))?;
        if !context.unsealed.is_leader() {
            return Err(no_leader());
        }
        let key = format!("namespaces/{namespace}/keys/{name}");
        let usual = context.unsealed.local::<Lookups>().usual_decryptions(key).await?;
        Ok((usual.as_ref().map(suggest).unwrap_or_default(), Detail::new()))
    }
}

/// Suggests a budget for a minute, and for each longer period that has been observed in full.
fn suggest(usual: &UsualDecryptions) -> wire::BudgetSuggestion {
    let peaks = [
        (BUDGET_PERIOD_MIN, usual.per_minute),
        (Millis::from_hours(1), usual.per_hour),
        (Millis::from_days(1), usual.per_day),
    ];
    let known =
        peaks.into_iter().filter(|(period, peak)| *peak > 0 && *period <= usual.observed.max(BUDGET_PERIOD_MIN));
    let budgets = known.map(|(period, peak_items)| {
        let items = round_up(peak_items.saturating_mul(HEADROOM)).min(USAGE_LIMIT_MAX);
        wire::SuggestedBudget { budget: Some(budget(Budget { items, period })), peak_items }
    });
    wire::BudgetSuggestion { budgets: budgets.collect(), observed: Some(duration(usual.observed)) }
}

/// Rounds up to two significant digits.
fn round_up(number: u64) -> u64 {
    let step = 10_u64.pow(number.checked_ilog10().unwrap_or(0).saturating_sub(1));
    number.checked_next_multiple_of(step).unwrap_or(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_observed_periods_get_a_suggestion() {
        let items = |observed| {
            let suggestion = suggest(&UsualDecryptions { per_minute: 3, per_hour: 411, per_day: 5_000, observed });
            suggestion.budgets.iter().filter_map(|one| Some(one.budget?.items)).collect::<Vec<_>>()
        };
        assert_eq!(items(Millis::from_secs(5)), [9]);
        assert_eq!(items(Millis::from_hours(23)), [9, 1_300]);
        assert_eq!(items(Millis::from_days(1)), [9, 1_300, 15_000]);
    }
}
