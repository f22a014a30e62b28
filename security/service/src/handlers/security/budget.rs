//! `GetBudgetSuggestion`: plaintext budgets that fit a key's learned baseline, which only the leader knows.

use audit::Detail;
use detect::baselines::UsualDecryptions;
use kernel::node::unsealed::{StateView, UnsealedNode, no_leader};
use kernel::pipeline::authn::Caller;
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::relay::RelayedQuery;
use kernel::pipeline::target::Target;
use kernel::wire::budget::budget;
use kernel::wire::time::duration;
use proto::security::v1 as wire;
use types::limits::{BUDGET_PERIOD_MIN, USAGE_LIMIT_MAX};
use types::{Budget, Millis, NodeId, Refusal, ResourceKind};

use crate::SecurityFeature;
use crate::detection::lookups::Lookups;

/// A suggestion is this many times the peak. A caller's period can span two of the detector's, which doubles the peak,
/// and other nodes can hold part of the budget.
const HEADROOM: u64 = 3;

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
