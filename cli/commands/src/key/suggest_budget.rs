//! `key describe --suggest-budget`: shows plaintext budgets that fit a key's learned baseline.

use chancery_client::proto::security::v1::{BudgetSuggestion, GetBudgetSuggestionRequest};
use cli_common::input::values::from_wire_duration;
use cli_common::output::{Table, note};
use cli_common::{Context, Failure};
use types::Millis;

use crate::shared::budget::BudgetArg;

/// A shorter history can lack a weekly job.
const HISTORY_MIN: Millis = Millis::from_days(7);

pub(super) async fn run(key: &str, context: &Context) -> Result<(), Failure> {
    let request = GetBudgetSuggestionRequest { name: context.key_or_alias_name(key)? };
    let suggestion = context.client().await?.security().budget_suggestion(request).await?;
    let observed = suggestion.observed.as_ref().map_or(Millis::ZERO, from_wire_duration);
    if suggestion.budgets.is_empty() {
        note("the detector has not learned this key's decryptions yet: try again after it has been in normal use");
    } else if observed < HISTORY_MIN {
        note(&format!("warning: the key was observed for only {observed}, so a job that runs less often may not fit"));
    }
    context.print_message(&suggestion, suggestion_text)
}

fn suggestion_text(suggestion: &BudgetSuggestion) -> String {
    if suggestion.budgets.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["SUGGESTED BUDGET", "PEAK OF ALL CALLERS"]);
    for suggested in &suggestion.budgets {
        table.row([BudgetArg::from_wire(suggested.budget).to_string(), suggested.peak_items.to_string()]);
    }
    table.text()
}
