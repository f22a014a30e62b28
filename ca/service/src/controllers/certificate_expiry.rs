//! Samples the certificate inventory for the metrics, on every node.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kernel::common::clock;
use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use state::State;
use types::Time;

use crate::limits::CERTIFICATE_EXPIRY_WARNING;
use crate::metrics::pki::{PkiMetrics, PkiSample};

/// Minimum pause between samples.
const PAUSE_MIN: Duration = Duration::from_secs(5);
/// A pause is this many times as long as the last sample took, so that a large inventory is read less often.
const PAUSE_FACTOR: u32 = 100;
/// Maximum pause, which limits the effect of a sample that was slow for another reason.
const PAUSE_MAX: Duration = Duration::from_secs(300);

/// Takes samples until the node is sealed or stopped.
pub(super) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>) {
    loop {
        let state = unsealed.state();
        let start = Instant::now();
        let now = clock::now(&state).wall;
        let sample = tokio::task::spawn_blocking(move || take_sample(&state, now)).await.ok();
        node.local::<PkiMetrics>().set_sample(sample);
        tokio::select! {
            () = unsealed.stop.cancelled() => return,
            () = tokio::time::sleep((start.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)) => {}
        }
    }
}

fn take_sample(state: &State, now: Time) -> PkiSample {
    let (valid, expired, revoked) = state.certificate_counts(now);
    PkiSample {
        certificates: [("valid", valid), ("expired", expired), ("revoked", revoked)],
        expiring: state.unrenewed_certificates(now, CERTIFICATE_EXPIRY_WARNING).count(),
        lasting_root: state.svid_issuer_chain().map(|_| {
            let remaining = state.svid_chain_end().unwrap_or(now).since(now);
            (remaining.to_std().as_secs(), state.uncertified_authorities().count())
        }),
    }
}
