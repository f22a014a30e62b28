//! Samples the certificate issuers and the inventory for the metrics, on every node. The leader also logs a daily
//! warning for each issuer that is due for renewal.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kernel::node::Node;
use kernel::node::unsealed::{UnsealedNode, effective_time};
use state::State;
use types::limits::CERTIFICATE_EXPIRY_WARNING;
use types::{CertificateIssuerName, Millis, Time};

use crate::metrics::pki::{PkiMetrics, PkiSample};

/// Minimum pause between samples.
const PAUSE_MIN: Duration = Duration::from_secs(5);
/// A pause is this many times as long as the last sample took, so that a large inventory is read less often.
const PAUSE_FACTOR: u32 = 100;
/// Maximum pause, which limits the effect of a sample that was slow for another reason.
const PAUSE_MAX: Duration = Duration::from_secs(300);
const WARNING_INTERVAL: Millis = Millis::from_days(1);

/// Takes samples until the node is sealed or stopped.
pub(super) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>) {
    let mut warned = BTreeMap::new();
    loop {
        let (state, start) = (unsealed.state(), Instant::now());
        let now = effective_time(&state);
        let sample = tokio::task::spawn_blocking(move || take_sample(&state, now)).await.ok();
        if let Some(sample) = sample.as_ref().filter(|_| unsealed.is_leader()) {
            for (name, expiry) in warnings_due(sample, &mut warned, now) {
                tracing::warn!(
                    "certificate issuer `{name}` is due for renewal, because its chain is valid only until {expiry}: \
                     run `chancery pki issuer describe {name}` for the next step"
                );
            }
        }
        node.local::<PkiMetrics>().set_sample(sample);
        tokio::select! {
            () = unsealed.stop.cancelled() => return,
            () = tokio::time::sleep((start.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)) => {}
        }
    }
}

fn take_sample(state: &State, now: Time) -> PkiSample {
    let issuers = state.certificate_issuers().filter_map(|(name, row)| {
        let expiry = row.active_chain()?.not_after();
        Some((name.clone(), state.certificate_issuer_renewal_time(name)?, expiry))
    });
    let (valid, expired, revoked) = state.certificate_counts(now);
    PkiSample {
        issuers: issuers.collect(),
        certificates: [("valid", valid), ("expired", expired), ("revoked", revoked)],
        expiring: state.unrenewed_certificates(now, CERTIFICATE_EXPIRY_WARNING).count(),
    }
}

/// Returns the issuers to warn about, with their expiry. `warned` has the times of the recent warnings.
fn warnings_due(
    sample: &PkiSample,
    warned: &mut BTreeMap<CertificateIssuerName, Time>,
    now: Time,
) -> Vec<(CertificateIssuerName, Time)> {
    warned.retain(|_, at| now.since(*at) < WARNING_INTERVAL);
    let due = sample.issuers.iter().filter(|(name, due, _)| now >= *due && !warned.contains_key(name));
    let due: Vec<_> = due.map(|(name, _, expiry)| (name.clone(), *expiry)).collect();
    warned.extend(due.iter().map(|(name, _)| (name.clone(), now)));
    due
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warns_daily_once_renewal_is_due() {
        let hour = |hours| Time::EPOCH.after(Millis::from_hours(hours));
        let issuers = vec![(CertificateIssuerName::parse("corp").expect("valid name"), hour(10), hour(50))];
        let (sample, mut warned) = (PkiSample { issuers, certificates: [("", 0); 3], expiring: 0 }, BTreeMap::new());
        let hours = (0..60).filter(|hours| !warnings_due(&sample, &mut warned, hour(*hours)).is_empty());
        assert_eq!(hours.collect::<Vec<_>>(), [10, 34, 58]);
    }
}
