//! Checks the nodes' clock reports before cluster time is set from them.

use kernel::common::clock;
use state::{ClockOffset, State};
use types::limits::CLOCK_AGREEMENT_PERIOD;
use types::{Reason, Refusal};

/// Checks that this node's clock agrees with the time that a reset or a confirmation would set. Just after the clocks
/// were corrected, the reports in `state` still show the wrong time.
///
/// # Errors
/// Returns `PreconditionFailed` if the two differ by more than `CLOCK_AGREEMENT_PERIOD`.
pub(crate) fn check_current(state: &State) -> Result<(), Refusal> {
    let Some(offset) = state.clock_offset() else { return Ok(()) };
    let reported = offset.wall_at(state.time());
    let own = clock::wall();
    if ClockOffset::between(own, reported).is_none_or(|difference| difference.size() <= CLOCK_AGREEMENT_PERIOD) {
        return Ok(());
    }
    let message = format!(
        "most nodes last reported the time {reported}, but this node's clock shows {own}: correct every node's clock, \
         wait a few seconds, and try again"
    );
    Err(Refusal::new(Reason::PreconditionFailed, message))
}
