//! Reads the steps of an approval, for the commands that review them.

use chancery_client::proto::cluster::v1::{Approval, Step};
use types::Action;

/// Returns the steps, or `None` if this build does not know one of their actions.
pub(crate) fn parse_steps(approval: &Approval) -> Option<Vec<manifest::Step>> {
    let parse =
        |step: &Step| Some(manifest::Step { action: Action::parse(&step.action)?, request: step.request.clone() });
    approval.steps.iter().map(parse).collect()
}
