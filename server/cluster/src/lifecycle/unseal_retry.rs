//! Retries the automatic unseal of a node whose awskms seal failed at startup (docs/spec/seal.md).

use std::sync::Arc;
use std::time::Duration;

use config::SealKind;
use crypto::SecretBytes;
use kernel::common::node_file::pending_seal;
use kernel::node::Node;
use state::RequestOrigin;
use types::{Principal, Reason, Refusal};

use crate::lifecycle::unseal;
use crate::lifecycle::unseal::UnsealInput;
use crate::phase_control::PhaseControl;
use crate::seal;

/// The delay before the first retry. It doubles after each failure.
const DELAY_MIN: Duration = Duration::from_secs(1);
/// The longest delay between retries.
const DELAY_MAX: Duration = Duration::from_secs(15);

/// Returns true if an automatic unseal that failed with `refusal` should be retried.
pub(crate) fn is_retryable(node: &Node, refusal: &Refusal) -> bool {
    let uses_kms = match seal::read(&node.data_dir) {
        // An attempt tries every seal, and repeating a wrong PIN would lock an HSM.
        Ok(Some(record)) => {
            record.has_kind(SealKind::AwsKms) && !(record.has_kind(SealKind::Pkcs11) && node.config.hsm.is_some())
        }
        Ok(None) => pending_seal(&node.config, &node.data_dir) == Some(SealKind::AwsKms),
        Err(_) => false,
    };
    uses_kms && refusal.reason == Reason::UnsealFailed
}

/// Retries until the node stops or is unsealed by any means, which clears `Node::auto_unseal_error`. A node that an
/// operator seals afterward therefore stays sealed.
pub(crate) async fn run(node: Arc<Node>) {
    let mut delay = DELAY_MIN;
    while node.stop.run_until_cancelled(tokio::time::sleep(delay)).await.is_some() {
        if node.local::<PhaseControl>().auto_unseal_error.lock().is_none() {
            return;
        }
        let input = UnsealInput::Passphrase(SecretBytes::from_vec(Vec::new()));
        let attempt = unseal::unseal(&node, input, Principal::LocalAdmin, RequestOrigin::default());
        let Some(Err(refusal)) = node.stop.run_until_cancelled(attempt).await else { return };
        tracing::warn!(%refusal, "this node is still sealed");
        if let Some(error) = node.local::<PhaseControl>().auto_unseal_error.lock().as_mut() {
            *error = public_message(refusal);
        }
        delay = delay.saturating_mul(2).min(DELAY_MAX);
    }
}

/// Returns the text for the seal status, which unauthenticated clients can read.
pub(crate) fn public_message(refusal: Refusal) -> String {
    if refusal.reason == Reason::UnsealFailed {
        refusal.message
    } else {
        "cannot unseal: see the node's log".to_owned()
    }
}
