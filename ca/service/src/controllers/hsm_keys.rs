//! Checks on every node that the HSM has the keys of the certificate issuers, for the status and the metrics.

use std::sync::Arc;
use std::time::Duration;

use kernel::keystore::hsm::Hsm;
use kernel::node::Node;
use kernel::node::unsealed::UnsealedNode;
use state::State;
use types::Refusal;

use crate::metrics::pki::PkiMetrics;

const INTERVAL: Duration = Duration::from_secs(10);

/// Checks the keys until the node is sealed or stopped, and then logs out of the HSM.
pub(super) async fn run(node: Arc<Node>, unsealed: Arc<UnsealedNode>) {
    let hsm = Arc::clone(&unsealed.keyring.hsm);
    let checks = async {
        loop {
            let state = unsealed.state();
            let used = Arc::clone(&hsm);
            let result = unsealed.keyring.run_signing(true, None, move || check(&used, &state)).await;
            let problem = result.err().map(|refusal| refusal.message);
            node.local::<PkiMetrics>().issuer_hsm_unavailable.set(i64::from(problem.is_some()));
            *hsm.problem.lock() = problem;
            tokio::time::sleep(INTERVAL).await;
        }
    };
    unsealed.stop.run_until_cancelled(checks).await;
    let _ = tokio::task::spawn_blocking(move || hsm.disconnect()).await;
}

/// Fails at the first key that cannot be used. The message follows the node's name in the cluster's status.
fn check(hsm: &Arc<Hsm>, state: &State) -> Result<(), Refusal> {
    for (name, issuer) in state.certificate_issuers() {
        for key in issuer.versions.values().map(|version| &version.key) {
            let Some(label) = &key.hsm_key else { continue };
            let problem = match hsm.find_key(label, key.key_type, false) {
                Ok(Some(found)) if found.spki_der() == key.spki => continue,
                Ok(_) => format!("its HSM lacks the key `{label}`, or has another key with that label"),
                Err(refusal) => refusal.message,
            };
            let end = state.svid_chain_end().filter(|_| state.svid_issuer() == Some(name));
            let svids = end.map(|end| format!(" (SVIDs keep their chain until {end})")).unwrap_or_default();
            return Err(Refusal::invalid(format!("cannot sign with issuer `{name}`{svids}: {problem}")));
        }
    }
    Ok(())
}
