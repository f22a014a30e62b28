//! Converts plaintext budgets to and from protobuf messages.

use proto::kms::v1 as wire;
use types::{Budget, Millis, Refusal};

use super::time::{duration, parse_duration};

/// Converts a budget to wire form.
#[must_use]
pub fn budget(Budget { items, period }: Budget) -> wire::Budget {
    wire::Budget { items, period: Some(duration(period)) }
}

/// Parses a budget. An empty message means no budget.
///
/// # Errors
/// Returns `InvalidArgument` if the number of items or the period is missing or out of range.
pub fn parse_budget(message: &wire::Budget) -> Result<Option<Budget>, Refusal> {
    if *message == wire::Budget::default() {
        return Ok(None);
    }
    let period = message.period.as_ref().map_or(Ok(Millis::ZERO), |period| parse_duration("budget.period", period))?;
    let budget = Budget { items: message.items, period };
    budget.check().map(|()| Some(budget))
}
