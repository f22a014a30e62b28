//! Performs the steps of a compromise recovery (docs/spec/compromise-recovery.md). Runs on the leader.
//!
//! Each tick derives the next step from the state, so a new leader resumes the recovery. `root_key_rotation` and
//! `key_rotation` do the rotations that these steps start.

use std::sync::Arc;
use std::time::Duration;

use ca::pki::IssuerKey;
use kernel::common::errors::internal;
use kernel::controllers::leader_tick::{TICK_INTERVAL, next_leader_tick};
use kernel::keystore::{certificate_issuers, key_sets};
use kernel::node::authority::issue_error_to_refusal;
use kernel::node::unsealed::{StateView, UnsealedNode};
use state::rows::{CertificateIssuer, CompromiseStep};
use state::{CompromiseCommand, State};
use types::limits::{ISSUER_ROOT_TTL_MAX, ISSUER_ROOT_TTL_MIN};
use types::{CertificateIssuerName, Reason, Refusal};

/// Delay after a failed step, which limits the log messages.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Runs until the node is sealed or stopped.
pub(super) async fn run(unsealed: Arc<UnsealedNode>) {
    let mut delay = TICK_INTERVAL;
    while next_leader_tick(&unsealed, delay).await {
        let Some(result) = unsealed.stop.run_until_cancelled(Box::pin(advance(&unsealed))).await else { return };
        delay = match result {
            Ok(true) => Duration::ZERO,
            Ok(false) => TICK_INTERVAL,
            Err(refusal) if matches!(refusal.reason, Reason::NotDue | Reason::NoQuorum) => TICK_INTERVAL,
            Err(refusal) => {
                tracing::warn!(%refusal, "a step of the compromise recovery failed");
                RETRY_DELAY
            }
        };
    }
}

/// Proposes the next step, and returns whether one was due.
async fn advance(unsealed: &UnsealedNode) -> Result<bool, Refusal> {
    let state = unsealed.state();
    let Some(row) = state.compromise_recovery() else { return Ok(false) };
    let recovery = row.revision;
    let is_rotating = state.staged_root().is_some();
    let command = match row.step {
        CompromiseStep::LeavingRaft if has_removed_member(unsealed, &state) => return Ok(false),
        CompromiseStep::RotatingRootKey | CompromiseStep::ReplacingKeys if is_rotating => return Ok(false),
        CompromiseStep::LeavingRaft | CompromiseStep::RotatingRootKey => CompromiseCommand::RotateRootKey { recovery },
        CompromiseStep::ReplacingKeys => {
            state.check_key_set_capacity()?;
            let keyring = Arc::clone(&unsealed.keyring);
            let state = state.clone();
            let generate = move || key_sets::generate_replacement(&keyring, &state, recovery);
            CompromiseCommand::ReplaceKeys(Box::new(unsealed.keyring.run_blocking(None, generate).await?))
        }
        CompromiseStep::MarkingKeys { .. } => CompromiseCommand::MarkKeys,
        CompromiseStep::Marked => {
            let Some((name, issuer)) = state.issuer_renewals_due().next() else { return Ok(false) };
            renew_issuer(unsealed, state.clone(), name.clone(), issuer.clone()).await?
        }
    };
    let replaces_keys = matches!(command, CompromiseCommand::ReplaceKeys(_));
    unsealed.propose_as_leader(command.into()).await?;
    if replaces_keys {
        tracing::warn!(
            "replaced the cluster key; clients must be pinned again: see `chancery cluster recovery status`"
        );
    }
    Ok(true)
}

/// Whether a removed node may still receive the log or win an election. The membership may be uncommitted, but the
/// entry that follows it in the log cannot be committed before it.
fn has_removed_member(unsealed: &UnsealedNode, state: &State) -> bool {
    let members = unsealed.raft.membership();
    members.is_joint || members.all.values().any(|member| state.is_spki_revoked(&member.spki))
}

/// Builds the command that gives an issuer a new key of the same type. A self-signed issuer gets a new root with the
/// same lifetime. Any other gets a certificate request for its upstream CA.
async fn renew_issuer(
    unsealed: &UnsealedNode,
    state: StateView,
    name: CertificateIssuerName,
    issuer: CertificateIssuer,
) -> Result<CompromiseCommand, Refusal> {
    let keyring = Arc::clone(&unsealed.keyring);
    let now = unsealed.checked_time()?;
    let build = move || {
        let key_type = issuer.versions.last_key_value().map(|(_, version)| version.key.key_type).unwrap_or_default();
        let key = IssuerKey::generate(key_type).map_err(internal)?;
        let root_ttl = issuer.active().and_then(|(_, version)| {
            let root = version.chain.as_ref().filter(|chain| chain.certificates().len() == 1)?;
            Some(root.not_after().since(version.created.wall).clamp(ISSUER_ROOT_TTL_MIN, ISSUER_ROOT_TTL_MAX))
        });
        let path_length = issuer.path_length();
        let serial = ca::Serial::from_random(crypto::entropy::array());
        let chain = root_ttl.map(|ttl| key.self_signed(&issuer.subject, path_length, serial, ttl, now));
        let chain = chain.transpose().map_err(issue_error_to_refusal)?.map(Box::new);
        let key = Box::new(certificate_issuers::wrap(&keyring, &state, &key, &issuer.subject, path_length)?);
        Ok(CompromiseCommand::RenewIssuer { name, key, chain })
    };
    unsealed.keyring.run_blocking(None, build).await
}
