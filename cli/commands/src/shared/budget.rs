//! The value of `--budget`, and its conversion to and from the API's message.

use chancery_client::proto::kms::v1 as wire;
use cli_common::input::values::{from_wire_duration, to_wire_duration};
use types::{Budget, Millis, Refusal};

/// A plaintext budget such as `1000/1h`, or `none`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BudgetArg(Option<Budget>);

impl BudgetArg {
    /// Converts the budget of a key or role binding.
    pub(crate) fn from_wire(budget: Option<wire::Budget>) -> Self {
        Self(budget.filter(|budget| budget.items > 0).map(|budget| Budget {
            items: budget.items,
            period: budget.period.as_ref().map_or(Millis::ZERO, from_wire_duration),
        }))
    }

    /// Returns the API's message, which is empty for `none`.
    pub(crate) fn to_wire(self) -> wire::Budget {
        let to_wire = |Budget { items, period }| wire::Budget { items, period: Some(to_wire_duration(period)) };
        self.0.map(to_wire).unwrap_or_default()
    }
}

impl std::str::FromStr for BudgetArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let budget = (text != "none").then(|| text.parse()).transpose();
        budget.map(Self).map_err(|refusal: Refusal| refusal.message)
    }
}

impl std::fmt::Display for BudgetArg {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            Some(budget) => write!(f, "{budget}"),
            None => f.write_str("none"),
        }
    }
}
