//! Brings a starting node as far as it can get without an operator: joins a cluster and unseals.

use std::path::PathBuf;
use std::sync::Arc;

use config::{Config, SealKind};
use kernel::common::damage::Damage;
use kernel::common::data_dir::DataDir;
use kernel::common::errors::log_internal;
use kernel::common::node_file::{Membership, pending_seal};
use kernel::node::{Node, Phase, UnsealFailure};
use types::{Reason, Refusal};

use crate::lifecycle::unseal::UnsealInput;
use crate::lifecycle::{join, join_socket, peer_unseal, sealed_peer_port, unseal, unseal_retry};
use crate::phase_control::PhaseControl;
use crate::seal;

const RAFT_DIR: &str = "raft";

/// Returns the initial phase of a node that belongs to a cluster. Without a seal or a log, the node was interrupted
/// after admission and still needs the root key.
pub fn initial_phase(data_dir: &DataDir, membership: Membership) -> Phase {
    let has = |name: &str| data_dir.join(name).exists();
    if has(seal::SEAL_FILE) || has(RAFT_DIR) { Phase::Sealed(membership) } else { Phase::Admitted(membership) }
}

/// Returns whether the node can unseal without an operator.
pub fn unseals_automatically(config: &Config, data_dir: &DataDir) -> bool {
    !matches!(UnsealMode::detect(config, data_dir), UnsealMode::Manual)
}

/// Joins a cluster if a join token was given, and unseals the node if that needs no operator.
///
/// # Errors
/// Fails if the join token is refused, or the seal cannot be used and retrying would not help.
pub async fn join_and_unseal(node: &Arc<Node>, join_token: Option<String>) -> Result<(), Refusal> {
    if let Some(token) = join_token {
        join::redeem(node, &token).await?;
    } else if node.config.waits_for_token
        && matches!(node.phase(), Phase::Empty)
        && !Box::pin(join_socket::wait(node)).await?
    {
        return Ok(());
    }
    if matches!(node.phase(), Phase::Empty) {
        tracing::info!(
            "this node does not belong to a cluster yet: run `chancery init` with its `--data-dir`, start it with a \
             join token, or restore a backup"
        );
        return Ok(());
    }
    sealed_peer_port::start(node).await.map_err(log_internal)?;
    let passphrase = match UnsealMode::detect(&node.config, &node.data_dir) {
        UnsealMode::Automatic => crypto::SecretBytes::from_vec(Vec::new()),
        UnsealMode::PassphraseFile(path) => seal::read_passphrase(&path)?,
        UnsealMode::Manual => {
            let has_failed = has_known_failure(node).await;
            node.require_manual_unseal();
            if !has_failed {
                tracing::info!("this node is sealed until it gets its passphrase or shares (`chancery seal unseal`)");
            }
            node.spawn_finite("peer unseal", peer_unseal::request_unseal(Arc::clone(node)));
            return Ok(());
        }
    };
    // An automatic unseal is attributed to the local admin who started the process.
    let input = UnsealInput::Passphrase(passphrase);
    match unseal::unseal(node, input, types::Principal::LocalAdmin, state::RequestOrigin::default()).await {
        Err(refusal) if unseal_retry::is_retryable(node, &refusal) => {
            tracing::error!(%refusal, "this node is sealed and keeps trying AWS KMS; recovery shares also unseal it");
            *node.local::<PhaseControl>().auto_unseal_error.lock() = Some(unseal_retry::public_message(refusal));
            node.require_manual_unseal();
            node.spawn_finite("peer unseal", peer_unseal::request_unseal(Arc::clone(node)));
            node.spawn_finite("unseal retry", unseal_retry::run(Arc::clone(node)));
            Ok(())
        }
        // Stay running, because the HSM may be temporarily unreachable. Do not retry, because repeating a wrong PIN
        // would lock it.
        Err(refusal) if is_hsm_failure(node, &refusal) => {
            tracing::error!(%refusal, "this node remains sealed: run `chancery seal unseal` on its machine to retry the HSM");
            node.require_manual_unseal();
            node.spawn_finite("peer unseal", peer_unseal::request_unseal(Arc::clone(node)));
            Ok(())
        }
        result => result,
    }
}

/// Reports the damage that an earlier run found, and any failure that shows without a secret. Returns true if there is
/// one.
async fn has_known_failure(node: &Node) -> bool {
    let _guard = node.local::<PhaseControl>().phase_lock.lock().await;
    let Phase::Sealed(membership) = node.phase() else { return false };
    if unseal::check_files(node, &membership).is_err() {
        return true;
    }
    let Some(damage) = Damage::load(node.data_dir.path()) else { return false };
    tracing::error!("{damage}");
    node.set_unseal_failure(UnsealFailure::Damaged(damage));
    true
}

/// How a node is unsealed at startup.
enum UnsealMode {
    /// The seal needs no input.
    Automatic,
    /// The passphrase is read from this file.
    PassphraseFile(PathBuf),
    /// An operator or a peer must unseal the node.
    Manual,
}

impl UnsealMode {
    /// Determines the mode from the node's seals or, if it has none yet, from the seal type that it will use.
    fn detect(config: &Config, data_dir: &DataDir) -> Self {
        let record = seal::read(data_dir).ok().flatten();
        // A node whose seals are damaged stays running to say so, unless it is configured to need no operator.
        if record.is_none() && data_dir.join(seal::SEAL_FILE).exists() && config.seal.is_none_or(SealKind::needs_secret)
        {
            return config.passphrase_file.clone().map_or(Self::Manual, Self::PassphraseFile);
        }
        let has = |kind: SealKind| record.as_ref().is_some_and(|record| record.has_kind(kind));
        let (automatic, passphrase) = match (&record, pending_seal(config, data_dir)) {
            (Some(_), _) => {
                let has_hsm = has(SealKind::Pkcs11) && config.hsm.is_some();
                let has_kms = has(SealKind::AwsKms) && config.aws_kms.is_some();
                (has(SealKind::File) || has_hsm || has_kms, has(SealKind::Passphrase))
            }
            // A newly admitted node can create its Shamir seal without the shares.
            (None, None | Some(SealKind::File | SealKind::Shamir | SealKind::Pkcs11 | SealKind::AwsKms)) => {
                (true, false)
            }
            (None, Some(SealKind::Passphrase)) => (false, true),
        };
        match &config.passphrase_file {
            _ if automatic => Self::Automatic,
            Some(path) if passphrase => Self::PassphraseFile(path.clone()),
            _ => Self::Manual,
        }
    }
}

fn is_hsm_failure(node: &Node, refusal: &Refusal) -> bool {
    let record = seal::read(&node.data_dir).ok().flatten();
    let uses_hsm = record.map_or(pending_seal(&node.config, &node.data_dir) == Some(SealKind::Pkcs11), |record| {
        record.has_kind(SealKind::Pkcs11)
    });
    uses_hsm && refusal.reason == Reason::UnsealFailed
}
