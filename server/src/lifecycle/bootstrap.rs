//! Cluster initialization, unsealing and sealing (docs/spec/formation.md). Joining an existing cluster is in `join`.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Instant;

use audit::{Detail, Event, Text};
use chancery_client::private_file::FileError;
use crypto::SecretBytes;
use crypto::sign::P256Signer;
use proto::cluster::v1::{InitRequest, InitResponse};
use raft::{Member, Members};
use state::command::NodeInfo;
use state::{Command, Proposal};
use types::{
    Action, ClusterId, KeyId, NamespaceName, NodeId, OperatorName, Principal, Reason, Refusal, Time, TrustDomain,
    limits,
};

use crate::audit_store;
use crate::common::clock;
use crate::common::config::SealKind;
use crate::common::node_file::{Membership, read_members, write_members};
use crate::common::resource_name;
use crate::keystore::keyring::Keyring;
use crate::keystore::root_key::{FIRST_EPOCH, Root};
use crate::keystore::seal;
use crate::keystore::seal::{NewSeal, SealCredential, SealError};
use crate::lifecycle::join;
use crate::lifecycle::peer_unseal::manual_seal;
use crate::lifecycle::unseal::{StartedRaft, StartupError, begin_audit, start_raft};
use crate::node::state_machine::decode_reply;
use crate::node::unsealed::UnsealedNode;
use crate::node::{Node, Phase};
use crate::services::wire::time;

/// The ID of the node that initializes the cluster.
const FIRST_NODE_ID: NodeId = NodeId(1);

/// Initializes a new cluster with this node as its only voter (`chancery init`).
///
/// # Errors
/// Returns `ALREADY_INITIALIZED` if the node belongs to a cluster. Also fails if the request is invalid or a disk write
/// fails.
pub(crate) async fn init_cluster(node: &Arc<Node>, mut request: InitRequest) -> Result<InitResponse, Refusal> {
    let mut passphrase = SecretBytes::from_vec(std::mem::take(&mut request.seal_passphrase));
    let _guard = node.phase_lock.lock().await;
    if !matches!(node.phase(), Phase::Empty) {
        return Err(Refusal::new(Reason::AlreadyInitialized, "this node already belongs to a cluster"));
    }
    if node.data_dir.join("audit").exists() {
        // The audit directory is created only after node.json has been written.
        let text = "this data directory was used by a cluster, but its node.json is missing: restore the file, or use an empty directory";
        return Err(Refusal::new(Reason::AlreadyInitialized, text));
    }
    let InitRequest { trust_domain, operator_name, operator_spki, seal_shares, seal_threshold, .. } = request;
    if let (true, Some(path)) = (passphrase.is_empty(), &node.config.passphrase_file) {
        passphrase = read_passphrase(path)?;
    }
    let seal = initial_seal_kind(node.config.seal, !passphrase.is_empty(), seal_shares != 0)?;
    check_seal_arguments(seal, &passphrase, seal_shares, seal_threshold)?;
    let trust_domain = TrustDomain::parse(&trust_domain)
        .map_err(|error| Refusal::new(Reason::InvalidArgument, format!("`{trust_domain}`: {error}")))?;
    let operator = if operator_name.is_empty() { "root" } else { &operator_name };
    let operator = OperatorName::parse(operator).map_err(resource_name::invalid_name)?;
    if crypto::sign::point_from_spki(&operator_spki).is_none() {
        let text = "`operator_spki` must be the DER SubjectPublicKeyInfo of an ECDSA P-256 key";
        return Err(Refusal::new(Reason::InvalidArgument, text));
    }
    let cluster = ClusterId(crypto::entropy::array());
    let root = Root::generate(FIRST_EPOCH).map_err(|error| internal(&error))?;
    let (new_seal, shares) = match seal {
        SealKind::File => (NewSeal::File, Vec::new()),
        SealKind::Passphrase => (NewSeal::Passphrase(passphrase.expose()), Vec::new()),
        SealKind::Pkcs11 => (NewSeal::Pkcs11, Vec::new()),
        SealKind::Shamir => {
            let (quorum, shares) = generate_shares(cluster, seal_threshold, seal_shares)?;
            (NewSeal::Shamir(quorum), shares)
        }
    };
    seal::seal(node.seal_context(cluster), new_seal, &root).map_err(|error| seal_refusal(&error))?;
    let params = InitParams { cluster, trust_domain, operator, operator_spki: ca::spki_hash(&operator_spki), seal };
    let unsealed = start_first_node(node, params.clone(), root).await.map_err(|error| internal(&error))??;
    let state = unsealed.state();
    let row = state.cluster().ok_or_else(|| Refusal::new(Reason::Internal, "the cluster was not initialized"))?;
    let expires = state.operator(&params.operator).map_or(Time::NEVER, |row| row.expires);
    let response = InitResponse {
        cluster_id: cluster.to_hex(),
        cluster_key_hash: ca::spki_hash(&row.spki).to_hex(),
        operator: format!("operators/{}", params.operator),
        operator_expire_time: time::timestamp(expires),
        seal_shares: shares.iter().map(|share| String::from_utf8_lossy(share.expose()).into_owned()).collect(),
    };
    node.set_phase(Phase::Unsealed(unsealed));
    tracing::info!(cluster = %cluster, "initialized the cluster");
    Ok(response)
}

/// The seal type of a new cluster: the configured one, or else the one that the arguments of `init` imply.
fn initial_seal_kind(
    configured: Option<SealKind>,
    has_passphrase: bool,
    has_shares: bool,
) -> Result<SealKind, Refusal> {
    match configured {
        Some(kind) => Ok(kind),
        None if has_shares => Ok(SealKind::Shamir),
        None if has_passphrase => Ok(SealKind::Passphrase),
        None => {
            let text = "no seal type was chosen for the cluster: run `chancery init` with --seal-shares-dir (shamir) or \
                        --seal-passphrase-file, or restart the node with `--seal pkcs11`, or `--seal file` for development";
            Err(Refusal::new(Reason::InvalidArgument, text))
        }
    }
}

/// Rejects `init` arguments that do not match the seal type, before anything is created.
fn check_seal_arguments(kind: SealKind, passphrase: &SecretBytes, shares: u32, threshold: u32) -> Result<(), Refusal> {
    let text = match kind {
        SealKind::File if !passphrase.is_empty() => {
            "this node uses the file seal, which takes no passphrase: restart it with `--seal passphrase` to use one"
        }
        SealKind::Pkcs11 if !passphrase.is_empty() => {
            "this node uses the pkcs11 seal, which takes no passphrase: restart it with `--seal passphrase` to use one"
        }
        SealKind::Shamir if !passphrase.is_empty() => {
            "this node uses the shamir seal, which takes no passphrase: restart it with `--seal passphrase` to use one"
        }
        SealKind::Shamir if shares == 0 => {
            "this node uses the shamir seal: choose a directory for its shares with `chancery init --seal-shares-dir DIR`"
        }
        SealKind::File | SealKind::Passphrase | SealKind::Pkcs11 if shares != 0 || threshold != 0 => {
            "this node's seal does not use shares: restart it with `--seal shamir` to use them"
        }
        _ => return Ok(()),
    };
    Err(Refusal::new(Reason::InvalidArgument, text))
}

fn generate_shares(
    cluster: ClusterId,
    threshold: u32,
    shares: u32,
) -> Result<(seal::ShamirParams, Vec<SecretBytes>), Refusal> {
    let invalid = |text: String| Refusal::new(Reason::InvalidArgument, text);
    let max = limits::SEAL_SHARES_MAX;
    let narrow = |count: u32| u8::try_from(count).ok().filter(|count| *count <= max);
    let (Some(threshold), Some(shares)) = (narrow(threshold), narrow(shares)) else {
        return Err(invalid(format!("a seal can have at most {max} shares")));
    };
    seal::generate_shares(cluster, threshold, shares).map_err(|fault| invalid(fault.to_string()))
}

/// The parameters of a new cluster.
#[derive(Clone)]
struct InitParams {
    cluster: ClusterId,
    trust_domain: TrustDomain,
    operator: OperatorName,
    operator_spki: types::SpkiHash,
    seal: SealKind,
}

/// Starts Raft as the only voter, commits the first entry, and only then writes `node.json`. After a crash before that
/// write, `init` can be repeated.
async fn start_first_node(
    node: &Arc<Node>,
    params: InitParams,
    root: Root,
) -> Result<Result<Arc<UnsealedNode>, Refusal>, StartupError> {
    let membership = Membership::new(params.cluster, FIRST_NODE_ID, params.trust_domain.clone());
    remove_partial_init(node)?;
    let own_member = Member { address: node.peer_address.clone(), spki: node.identity.spki() };
    let mut members = Members::default();
    members.all.insert(FIRST_NODE_ID, own_member.clone());
    members.voters.insert(FIRST_NODE_ID);
    write_members(&node.data_dir, &members)?;
    let started = start_raft(node, membership.clone(), vec![root]).await?;
    let command = match init_command(node, params, &started.keyring) {
        Ok(command) => command,
        Err(refusal) => {
            started.raft.shutdown().await;
            return Ok(Err(refusal));
        }
    };
    let proposal =
        Proposal { actor: Principal::LocalAdmin, at: clock::now(), request: None, preconditions: None, command };
    if let Err(refusal) = commit_first_entry(&started.raft, own_member, &proposal).await {
        started.raft.shutdown().await;
        return Ok(Err(refusal));
    }
    if let Err(error) = membership.write(&node.data_dir) {
        started.raft.shutdown().await;
        return Err(error.into());
    }
    // The data directory now belongs to a cluster. Even if a later step fails, a second `init` must not wipe it.
    node.set_phase(Phase::Sealed(membership));
    let audit = begin_audit(node, FIRST_NODE_ID).await;
    finish_or_stop(node, started, audit).await.map(Ok)
}

/// Removes the files left by an interrupted `init`. Without `node.json` they belong to no cluster.
fn remove_partial_init(node: &Node) -> Result<(), StartupError> {
    for name in ["raft", "raft.witness", "authority.sealed"] {
        let path = node.data_dir.join(name);
        let removed = if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) };
        match removed {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(crate::common::data_dir::DataDirError::File(FileError::Io { path, source: error }).into());
            }
            _ => {}
        }
    }
    Ok(())
}

async fn commit_first_entry(
    raft: &raft::RaftHandle<crate::node::state_machine::StateMachine>,
    own_member: Member,
    proposal: &Proposal,
) -> Result<(), Refusal> {
    raft.initialize(own_member, limits::CALL_TIMEOUT.to_std()).await.map_err(|error| internal(&error))?;
    let payload = postcard::to_stdvec(proposal).map_err(|error| internal(&error))?;
    let deadline = limits::CALL_TIMEOUT.to_std();
    let mut status = raft.watch_status();
    let elected = status.wait_for(|status| status.role == raft::Role::Leader);
    tokio::time::timeout(deadline, elected)
        .await
        .map_err(|_| Refusal::new(Reason::NoQuorum, "the node did not become the leader in time: try again"))?
        .map_err(|error| internal(&error))?;
    let proposed = raft.propose(payload, deadline).await.map_err(|error| internal(&error))?;
    decode_reply(&proposed.reply).map(drop)
}

fn init_command(node: &Node, params: InitParams, keyring: &Keyring) -> Result<Command, Refusal> {
    let cluster_key = P256Signer::generate();
    let default = NamespaceName::default_namespace();
    Ok(Command::Init {
        cluster: params.cluster,
        trust_domain: params.trust_domain,
        cluster_spki: cluster_key.spki_der(),
        cluster_key_wrapped: keyring.wrap_cluster_key(FIRST_EPOCH, &cluster_key.to_pkcs8())?,
        node: FIRST_NODE_ID,
        info: NodeInfo {
            spki: node.identity.spki(),
            peer_address: node.peer_address.clone(),
            api_address: node.api_address.clone(),
            seals: [params.seal].into(),
        },
        operator: params.operator,
        operator_spki: params.operator_spki,
        operator_expires: clock::now().after(limits::ENROLLMENT_TTL_MAX),
        namespace_kek_wrapped: keyring.generate_namespace_key(FIRST_EPOCH, &default)?,
        namespace_id: KeyId(crypto::entropy::array()),
    })
}

/// The secret that a caller supplies to unseal a node.
pub(crate) enum UnsealInput {
    /// A passphrase. Empty for a seal that needs no input.
    Passphrase(SecretBytes),
    /// One Shamir share in text form.
    Share(SecretBytes),
}

/// Unseals the node by decrypting the root key with `input`.
///
/// A newly admitted node instead fetches the root key from a peer and protects it with its own seal. If a share does
/// not reach the threshold, the node keeps the share and stays sealed.
///
/// # Errors
/// Returns `UNSEAL_FAILED` for a wrong passphrase or share. Also fails if the node's files are damaged.
pub(crate) async fn unseal(node: &Arc<Node>, input: UnsealInput, principal: Principal) -> Result<(), Refusal> {
    let result = try_unseal(node, input, principal).await;
    if result.is_err() {
        node.failed_unseals.fetch_add(1, Ordering::Relaxed);
    }
    result
}

async fn try_unseal(node: &Arc<Node>, input: UnsealInput, principal: Principal) -> Result<(), Refusal> {
    let _guard = node.phase_lock.lock().await;
    let membership = match node.phase() {
        Phase::Unsealed(_) => return Ok(()),
        Phase::Empty => {
            let text = "this node does not belong to a cluster yet, so there is nothing to unseal";
            return Err(Refusal::new(Reason::NotInitialized, text));
        }
        Phase::Removed(_) => return node.unsealed().map(drop),
        Phase::Admitted(membership) => return unseal_admitted_node(node, membership, &input, principal).await,
        Phase::Sealed(membership) => membership,
    };
    check_raft_log_present(node, &membership)?;
    let (roots, method) = match input {
        UnsealInput::Passphrase(passphrase) => decrypt_root_keys(node, &membership, passphrase).await?,
        UnsealInput::Share(text) => match submit_share(node, &membership, &text)? {
            Some(decrypted) => decrypted,
            None => return Ok(()),
        },
    };
    complete_unseal(node, membership, roots, UnsealSource { principal, method: Some(method) }).await
}

/// Unseals the node with root keys received from peer `peer`. Does nothing if the node is no longer waiting for peer
/// unseal.
///
/// # Errors
/// Fails if the node cannot be unsealed with these keys.
pub(crate) async fn unseal_from_peer(node: &Arc<Node>, roots: Vec<Root>, peer: NodeId) -> Result<(), Refusal> {
    let _guard = node.phase_lock.lock().await;
    // An operator may have unsealed the node in the meantime, and may even have sealed it again.
    let Phase::Sealed(membership) = node.phase() else { return Ok(()) };
    if !node.peer_unseal_allowed() {
        return Ok(());
    }
    check_raft_log_present(node, &membership)?;
    let method = format!("root key from nodes/{}", peer.0);
    complete_unseal(node, membership, roots, UnsealSource { principal: Principal::Node(peer), method: Some(method) })
        .await
}

/// Unseals a newly admitted node, which fetches the root key from a peer and protects it with its own seal.
async fn unseal_admitted_node(
    node: &Arc<Node>,
    membership: Membership,
    input: &UnsealInput,
    principal: Principal,
) -> Result<(), Refusal> {
    let UnsealInput::Passphrase(passphrase) = input else {
        return Err(seal_refusal(&SealError::NoShares));
    };
    let root = join::obtain_root_key(node, &membership, passphrase.expose()).await?;
    complete_unseal(node, membership, vec![root], UnsealSource { principal, method: None }).await
}

async fn complete_unseal(
    node: &Arc<Node>,
    membership: Membership,
    roots: Vec<Root>,
    source: UnsealSource,
) -> Result<(), Refusal> {
    node.sealed_port.stop().await;
    match start_unsealed(node, membership, roots, source).await {
        Ok(unsealed) => {
            node.disable_peer_unseal();
            // Peer unseal is disabled while the marker exists, so one of the node's own seals was used.
            manual_seal::unmark(&node.data_dir);
            crate::node::trust_document::remove_stored(&node.data_dir);
            node.set_phase(Phase::Unsealed(unsealed));
        }
        Err(refusal) => {
            node.sealed_port.start(node).await.map_err(|error| internal(&error))?;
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
    text: &SecretBytes,
) -> Result<Option<(Vec<Root>, String)>, Refusal> {
    let cluster = membership.cluster();
    let record = seal::read(&node.data_dir).map_err(|error| seal_refusal(&error))?;
    let record = record.ok_or_else(no_seal_file)?;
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
    let (quorum, share) = matched.map_err(|error| seal_refusal(&error))?;
    let mut shares = node.shares.lock().unwrap_or_else(PoisonError::into_inner);
    let now = Instant::now();
    shares.add(&quorum.id, share, now);
    if shares.count(&quorum.id, now) < quorum.threshold {
        return Ok(None);
    }
    let collected = shares.take(&quorum.id);
    let numbers: Vec<_> = collected.iter().map(|share| share.index.to_string()).collect();
    let key = quorum.combine(&collected).map_err(|_| seal_refusal(&SealError::UnsealFailed))?;
    let seal_context = node.seal_context(cluster);
    let decrypted =
        seal::unseal(&record, seal_context, SealCredential::ShamirKey(&key)).map_err(|error| seal_refusal(&error))?;
    Ok(Some((decrypted.roots, format!("seal {}, shares {}", decrypted.slot, numbers.join(", ")))))
}

/// Who unsealed the node and how, for the audit record.
struct UnsealSource {
    principal: Principal,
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
    let started = started.map_err(|error| internal(&error))?;
    let unsealed = finish_or_stop(node, started, audit).await.map_err(|error| internal(&error))?;
    match record_unseal(node, &unsealed, source).await {
        Ok(()) => Ok(unsealed),
        Err(refusal) => {
            unsealed.close().await;
            Err(refusal)
        }
    }
}

/// Refuses to unseal a node that has lost its Raft log and durable watermark.
///
/// A voter would have forgotten its votes, and a learner the entries that the leader counts as replicated. The voter
/// list is written as soon as Raft runs, so a node that has never run Raft passes this check.
fn check_raft_log_present(node: &Node, membership: &Membership) -> Result<(), Refusal> {
    let members = read_members(&node.data_dir).map_err(|error| internal(&error))?;
    if members.voters.is_empty() || node.data_dir.join("raft.witness").exists() {
        return Ok(());
    }
    let (role, lost) = if members.is_voter(membership.node()) {
        ("voter", "its votes")
    } else {
        ("learner", "the entries that it acknowledged")
    };
    let text = format!(
        "this {role} has lost its Raft log, including {lost}: empty the data directory and join it as a new node"
    );
    Err(Refusal::new(Reason::PreconditionFailed, text))
}

/// Completes startup. On failure, shuts down Raft, because a node that cannot serve must not vote.
async fn finish_or_stop(
    node: &Arc<Node>,
    started: StartedRaft,
    audit: Result<audit_store::PartialAuditStore, StartupError>,
) -> Result<Arc<UnsealedNode>, StartupError> {
    let raft = started.raft.clone();
    let finished = async { started.finish(node, audit?).await };
    match finished.await {
        Ok(unsealed) => Ok(unsealed),
        Err(error) => {
            raft.shutdown().await;
            Err(error)
        }
    }
}

/// Writes the unseal audit record. It includes the number of failed attempts, which a sealed node cannot record.
async fn record_unseal(node: &Node, unsealed: &UnsealedNode, source: UnsealSource) -> Result<(), Refusal> {
    let mut event = Event::allowed(clock::now(), source.principal, Action::Unseal);
    event.resource = Text::sanitize(&format!("nodes/{}", unsealed.node.0));
    event.detail = Detail::new().count("failed_attempts", node.failed_unseals.swap(0, Ordering::Relaxed));
    if let Some(method) = source.method {
        event.detail = event.detail.text("unseal_method", &method);
    }
    unsealed.record_audit(event).await
}

async fn decrypt_root_keys(
    node: &Arc<Node>,
    membership: &Membership,
    passphrase: SecretBytes,
) -> Result<(Vec<Root>, String), Refusal> {
    let record = seal::read(&node.data_dir).map_err(|error| seal_refusal(&error))?;
    let record = record.ok_or_else(no_seal_file)?;
    let only_shares = !["file", "passphrase", "pkcs11"].iter().any(|kind| record.has_kind(kind));
    if let Some(quorum) = record.quorum().filter(|_| passphrase.is_empty() && only_shares) {
        let text = format!(
            "this node's seal needs {} shares: submit each with `chancery seal unseal --share-file FILE`",
            quorum.threshold
        );
        return Err(Refusal::new(Reason::InvalidArgument, text));
    }
    let cluster = membership.cluster();
    let node = Arc::clone(node);
    // Argon2id is slow and memory-intensive, so keep it off the async worker threads.
    let decrypted = tokio::task::spawn_blocking(move || {
        let seal_context = node.seal_context(cluster);
        let offer = match passphrase.is_empty() {
            true => SealCredential::Nothing,
            false => SealCredential::Passphrase(passphrase.expose()),
        };
        seal::unseal(&record, seal_context, offer)
    });
    let decrypted = decrypted.await.map_err(|error| internal(&error))?.map_err(|error| seal_refusal(&error))?;
    Ok((decrypted.roots, format!("seal {}, {}", decrypted.slot, decrypted.kind)))
}

fn no_seal_file() -> Refusal {
    Refusal::new(Reason::UnsealFailed, "seal.json is missing from the data directory")
}

/// Seals the node: stops its tasks and Raft, and wipes all keys from memory.
///
/// # Errors
/// Returns `ENCRYPTED_SEGMENT_BYTES` or `NOT_INITIALIZED` if the node is not unsealed.
pub(crate) async fn seal_node(node: &Arc<Node>) -> Result<(), Refusal> {
    let _guard = node.phase_lock.lock().await;
    let unsealed = node.unsealed()?;
    node.disable_peer_unseal();
    let trust_domain = unsealed.state().trust_domain().cloned();
    let trust_domain =
        trust_domain.ok_or_else(|| Refusal::new(Reason::NotInitialized, "the cluster is not initialized"))?;
    node.set_phase(Phase::Sealed(Membership::new(unsealed.cluster, unsealed.node, trust_domain)));
    unsealed.close().await;
    tracing::info!("sealed the node");
    node.sealed_port.start(node).await.map_err(|error| internal(&error))
}

/// Seals the node in a new task. Used by the node's own background tasks, which sealing waits for.
pub(crate) fn spawn_seal(node: &Arc<Node>) {
    let node = Arc::clone(node);
    Arc::clone(&node).spawn_finite("seal", async move {
        if let Err(refusal) = seal_node(&node).await {
            tracing::debug!(%refusal, "could not seal the node, which is no longer unsealed");
        }
    });
}

/// Reads the passphrase from a file, ignoring trailing whitespace.
///
/// # Errors
/// Returns `UNSEAL_FAILED` if the file cannot be read or is accessible to other users.
pub(crate) fn read_passphrase(path: &Path) -> Result<SecretBytes, Refusal> {
    let content = chancery_client::private_file::read_secret(path);
    let content = content.map_err(|error| Refusal::new(Reason::UnsealFailed, error.to_string()))?;
    let content = SecretBytes::from_vec(content);
    Ok(SecretBytes::from_vec(content.expose().trim_ascii_end().to_vec()))
}

/// Converts a seal error into a refusal whose reason distinguishes bad input from an internal failure.
pub(crate) fn seal_refusal(error: &SealError) -> Refusal {
    match error {
        SealError::UnsealFailed | SealError::Share(_) | SealError::Hsm(_) | SealError::HsmNotConfigured => {
            Refusal::new(Reason::UnsealFailed, error.to_string())
        }
        SealError::PassphraseMissing
        | SealError::PassphraseTooShort
        | SealError::NoShares
        | SealError::NoShamirSeal => Refusal::new(Reason::InvalidArgument, error.to_string()),
        SealError::NoSlot(_) => Refusal::new(Reason::NotFound, error.to_string()),
        SealError::DuplicateFileSeal => Refusal::new(Reason::AlreadyExists, error.to_string()),
        SealError::LastSlot | SealError::RootKeyStaged(_) | SealError::RootKeysChanged => {
            Refusal::new(Reason::PreconditionFailed, error.to_string())
        }
        SealError::TooManySeals | SealError::TooManyEpochs => Refusal::new(Reason::LimitExceeded, error.to_string()),
        SealError::OtherCluster { .. } => Refusal::new(Reason::AlreadyInitialized, error.to_string()),
        SealError::Memory(_) | SealError::DataDir(_) => internal(error),
    }
}

/// Logs an internal error and converts it into a refusal. The details are included because the caller is the node's
/// operator.
pub(crate) fn internal(error: &dyn std::fmt::Display) -> Refusal {
    tracing::error!(%error, "failed to unseal the node");
    Refusal::new(Reason::Internal, error.to_string())
}
