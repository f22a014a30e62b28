//! Unseals and seals a node (docs/spec/seal.md). Once the root keys are decrypted, `startup` starts the components.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use audit::{Detail, Event, Text};
use config::SealKind;
use crypto::SecretBytes;
use kernel::common::clock;
use kernel::common::damage::Damage;
use kernel::common::data_dir::DataDirError;
use kernel::common::errors::log_internal;
use kernel::common::node_file::{Membership, read_members};
use kernel::keystore::root_key::Root;
use kernel::node::unsealed::UnsealedNode;
use kernel::node::{Node, Phase, UnsealFailure};
use state::RequestOrigin;
use transport::private_file::FileError;
use types::{Action, NodeId, Principal, Reason, Refusal};

use crate::lifecycle::startup::{StartupError, begin_audit, finish_or_stop, start_raft};
use crate::lifecycle::unseal_failure::report;
use crate::lifecycle::{join, sealed_peer_port};
use crate::phase_control::PhaseControl;
use crate::seal::{SealContext, SealCredential, SealError, SealRecord};
use crate::{manual_seal, seal};

/// Unseals the node by decrypting the root key with `input`.
///
/// A newly admitted node instead fetches the root key from a peer and protects it with its own seal. If a share does
/// not reach the threshold, the node keeps the share and stays sealed.
///
/// # Errors
/// Returns `UNSEAL_FAILED` for a wrong passphrase or share. Also fails if the node's files are damaged.
pub(crate) async fn unseal(
    node: &Arc<Node>,
    input: UnsealInput,
    principal: Principal,
    origin: RequestOrigin,
) -> Result<(), Refusal> {
    let _guard = node.local::<PhaseControl>().phase_lock.lock().await;
    if principal == Principal::Unauthenticated {
        if let Phase::Sealed(membership) = node.phase() {
            // The caller has not shown a secret yet, and must not learn paths or file contents.
            let failure = || node.unseal_failure().unwrap_or(UnsealFailure::Other).to_string();
            check_files(node, &membership).map_err(|refusal| Refusal::new(refusal.reason, failure()))?;
        }
        super::remote_unseal::check(node, &input)?;
    }
    let membership = match node.phase() {
        Phase::Unsealed(_) => return Ok(()),
        Phase::Empty => {
            let text = "this node does not belong to a cluster yet, so there is nothing to unseal";
            return Err(Refusal::new(Reason::NotInitialized, text));
        }
        Phase::Removed(_) => return node.unsealed().map(drop),
        Phase::Admitted(membership) => {
            let UnsealInput::Passphrase(passphrase) = &input else { return Err(SealError::NoShares.into()) };
            let root = join::obtain_root_key(node, &membership, passphrase.expose()).await?;
            let source = UnsealSource { principal, origin, method: None };
            return complete_unseal(node, membership, vec![root], source).await;
        }
        Phase::Sealed(membership) => membership,
    };
    let record = check_files(node, &membership)?;
    let (roots, method) = match input {
        UnsealInput::Passphrase(passphrase) => decrypt_root_keys(node, &membership, record, passphrase).await?,
        UnsealInput::Share(text) => match submit_share(node, &membership, &record, &text)? {
            Some(decrypted) => decrypted,
            None => return Ok(()),
        },
    };
    complete_unseal(node, membership, roots, UnsealSource { principal, origin, method: Some(method) }).await
}

/// Unseals the node with root keys received from peer `peer`. Does nothing if the node is no longer waiting for peer
/// unseal.
///
/// # Errors
/// Fails if the node cannot be unsealed with these keys.
pub(crate) async fn unseal_from_peer(node: &Arc<Node>, roots: Vec<Root>, peer: NodeId) -> Result<(), Refusal> {
    let _guard = node.local::<PhaseControl>().phase_lock.lock().await;
    // An operator may have unsealed the node in the meantime, and may even have sealed it again.
    let Phase::Sealed(membership) = node.phase() else { return Ok(()) };
    if !node.local::<PhaseControl>().peer_unseal_allowed() {
        return Ok(());
    }
    check_files(node, &membership)?;
    let method = Some(format!("root key from nodes/{}", peer.0));
    let source = UnsealSource { principal: Principal::Node(peer), origin: RequestOrigin::default(), method };
    complete_unseal(node, membership, roots, source).await
}

async fn complete_unseal(
    node: &Arc<Node>,
    membership: Membership,
    roots: Vec<Root>,
    source: UnsealSource,
) -> Result<(), Refusal> {
    sealed_peer_port::stop(node).await;
    match Box::pin(start_unsealed(node, membership, roots, source)).await {
        Ok(unsealed) => {
            node.local::<PhaseControl>().disable_peer_unseal();
            *node.local::<PhaseControl>().auto_unseal_error.lock() = None;
            // Clear the marker that an operator sealed this node. Peer unseal is disabled while the marker exists, so
            // the node was unsealed with one of its own seals.
            manual_seal::unmark(&node.data_dir);
            Damage::forget(&node.data_dir);
            crate::trust_document::remove_stored(&node.data_dir);
            node.set_phase(Phase::Unsealed(unsealed));
        }
        Err(refusal) => {
            sealed_peer_port::start(node).await.map_err(log_internal)?;
            return Err(refusal);
        }
    }
    tracing::info!("unsealed the node");
    Ok(())
}

/// Stores a share. Once the threshold is reached, returns the decrypted root keys and a description of the shares for
/// the audit record.
fn submit_share(
    node: &Node,
    membership: &Membership,
    record: &SealRecord,
    text: &SecretBytes,
) -> Result<Option<(Vec<Root>, String)>, Refusal> {
    let cluster = membership.cluster();
    let text = std::str::from_utf8(text.expose()).unwrap_or_default();
    // Two share sets exist while the shares are being replaced. Each share identifies the set that it belongs to.
    let mut matched = Err(SealError::NoShares);
    for quorum in record.quorums() {
        match quorum.parse_share(cluster, text) {
            Ok(share) => {
                matched = Ok((quorum, share));
                break;
            }
            Err(why) => matched = Err(why.into()),
        }
    }
    let (quorum, share) = matched?;
    let mut shares = node.local::<PhaseControl>().shares.lock();
    let now = Instant::now();
    shares.add(&quorum.id, share, now);
    if shares.count(&quorum.id, now) < quorum.threshold {
        return Ok(None);
    }
    let collected = shares.take(&quorum.id);
    let numbers: Vec<_> = collected.iter().map(|share| share.index.to_string()).collect();
    let key = quorum.combine(&collected).map_err(|_| SealError::UnsealFailed)?;
    let seal_context = SealContext::new(node, cluster);
    let decrypted = seal::unseal(record, seal_context, SealCredential::ShamirKey(&key))?;
    Ok(Some((decrypted.roots, format!("seal {}, shares {}", decrypted.slot, numbers.join(", ")))))
}

/// Who unsealed the node and how, for the audit record.
struct UnsealSource {
    principal: Principal,
    origin: RequestOrigin,
    method: Option<String>,
}

/// Starts the node with its root keys and writes the unseal audit record. On failure, stops everything that was
/// started.
async fn start_unsealed(
    node: &Arc<Node>,
    membership: Membership,
    roots: Vec<Root>,
    source: UnsealSource,
) -> Result<Arc<UnsealedNode>, Refusal> {
    let id = membership.node();
    // Both steps read a lot of data and are independent, so run them concurrently.
    let (started, audit) = tokio::join!(start_raft(node, membership, roots), begin_audit(node, id));
    let started = started.map_err(|error| report(node, error))?;
    let unsealed = finish_or_stop(node, started, audit).await.map_err(|error| report(node, error))?;
    match record_unseal(node, &unsealed, source).await {
        Ok(()) => Ok(unsealed),
        Err(refusal) => {
            unsealed.close().await;
            tracing::error!(%refusal, "cannot record the unseal in the audit log");
            node.set_unseal_failure(UnsealFailure::Other);
            Err(refusal)
        }
    }
}

/// Checks what can be checked on a sealed node without a secret, and returns its seals.
pub(super) fn check_files(node: &Node, membership: &Membership) -> Result<SealRecord, Refusal> {
    let checked = check_raft_log_present(node, membership).and_then(|()| Ok(read_seals(node, membership)?));
    checked.map_err(|error| report(node, error))
}

fn read_seals(node: &Node, membership: &Membership) -> Result<SealRecord, SealError> {
    let missing = || DataDirError::from(FileError::damaged(&node.data_dir.join(seal::SEAL_FILE), "it is missing"));
    let record = seal::read(&node.data_dir)?.ok_or_else(missing)?;
    if record.cluster() != membership.cluster() {
        return Err(SealError::OtherCluster { found: record.cluster(), expected: membership.cluster() });
    }
    Ok(record)
}

/// Refuses to unseal a node that has lost its Raft log and durable watermark.
///
/// A voter would have forgotten its votes. A learner would have lost log entries that the leader counts as replicated.
/// A node that has never run Raft passes this check, because `members.json` lists voters only once Raft has run.
fn check_raft_log_present(node: &Node, membership: &Membership) -> Result<(), StartupError> {
    let members = read_members(&node.data_dir)?;
    if members.voters.is_empty() || node.data_dir.join("raft.witness").exists() {
        return Ok(());
    }
    let (role, lost) = if members.is_voter(membership.node()) {
        ("voter", "its votes")
    } else {
        ("learner", "the entries that it acknowledged")
    };
    Err(StartupError::LogLost { role, lost })
}

/// Writes the unseal audit record. It includes the number of failed attempts, which a sealed node cannot record.
async fn record_unseal(node: &Node, unsealed: &UnsealedNode, source: UnsealSource) -> Result<(), Refusal> {
    let mut event = Event::allowed(clock::wall(), source.principal, Action::Unseal);
    event.source = source.origin.source;
    event.front_end = source.origin.front_end;
    event.resource = Text::sanitize(&format!("nodes/{}", unsealed.node.0));
    event.detail =
        Detail::new().count("failed_attempts", node.local::<PhaseControl>().failed_unseals.swap(0, Ordering::Relaxed));
    if let Some(method) = source.method {
        event.detail = event.detail.text("unseal_method", &method);
    }
    unsealed.record_audit(event).await
}

async fn decrypt_root_keys(
    node: &Arc<Node>,
    membership: &Membership,
    record: SealRecord,
    passphrase: SecretBytes,
) -> Result<(Vec<Root>, String), Refusal> {
    let only_shares = !record.has_automatic_seal() && !record.has_kind(SealKind::Passphrase);
    if let Some(quorum) = record.quorum().filter(|_| passphrase.is_empty() && only_shares) {
        let text = format!(
            "this node's seal needs {} shares: submit each with `chancery seal unseal --share-file FILE`",
            quorum.threshold
        );
        return Err(Refusal::invalid(text));
    }
    let cluster = membership.cluster();
    let own = Arc::clone(node);
    // Argon2id is slow and memory-intensive, so keep it off the async worker threads.
    let decrypted = tokio::task::spawn_blocking(move || {
        let seal_context = SealContext::new(&own, cluster);
        let offer = match passphrase.is_empty() {
            true => SealCredential::Nothing,
            false => SealCredential::Passphrase(passphrase.expose()),
        };
        seal::unseal(&record, seal_context, offer)
    });
    let decrypted = decrypted.await.map_err(log_internal)?.map_err(|error| match error {
        SealError::DataDir(_) | SealError::Memory(_) => report(node, error),
        error => Refusal::from(error),
    })?;
    Ok((decrypted.roots, format!("seal {}, {}", decrypted.slot, decrypted.kind)))
}

/// Seals the node: stops its tasks and Raft, and wipes all keys from memory.
///
/// # Errors
/// Returns `SEALED` or `NOT_INITIALIZED` if the node is not unsealed.
pub(crate) async fn seal_node(node: &Arc<Node>) -> Result<(), Refusal> {
    let _guard = node.local::<PhaseControl>().phase_lock.lock().await;
    let unsealed = node.unsealed()?;
    node.local::<PhaseControl>().disable_peer_unseal();
    let trust_domain = unsealed.state().require_cluster()?.trust_domain.clone();
    node.set_phase(Phase::Sealed(Membership::new(unsealed.cluster, unsealed.node, trust_domain)));
    unsealed.close().await;
    tracing::info!("sealed the node");
    sealed_peer_port::start(node).await.map_err(log_internal)
}

/// The secret that a caller supplies to unseal a node.
pub(crate) enum UnsealInput {
    /// A passphrase. Empty for a seal that needs no input.
    Passphrase(crypto::SecretBytes),
    /// One Shamir share in text form.
    Share(crypto::SecretBytes),
}
