//! Warns about admin credentials that expire soon.

use std::time::Duration;

use state::State;

use crate::node::lease::ClockReading;

/// How often the warning about expiring admin credentials is repeated.
const EXPIRY_WARNING_INTERVAL: Duration = Duration::from_secs(3_600);

/// The step of the node loop that logs the warnings.
#[derive(Default)]
pub(super) struct AdminExpiryCheck {
    last_expiry_warning: Option<ClockReading>,
}

impl AdminExpiryCheck {
    /// Logs a warning every hour for each admin whose credential expires soon.
    pub(super) fn reconcile(&mut self, state: &State) {
        let now = ClockReading::now();
        if self.last_expiry_warning.is_some_and(|warned| now.boot.saturating_sub(warned.boot) < EXPIRY_WARNING_INTERVAL)
        {
            return;
        }
        for (name, expires) in state.expiring_admins(state.time()) {
            self.last_expiry_warning = Some(now);
            tracing::warn!(
                "the credential of admin `{name}` expires at {expires}: run `chancery operator renew {name}`"
            );
        }
    }
}
