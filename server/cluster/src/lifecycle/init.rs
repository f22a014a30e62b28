//! Initializes a new cluster (docs/spec/membership.md). Joining an existing cluster is in `join`.

use std::sync::Arc;

use config::SealKind;
use crypto::SecretBytes;
use crypto::sign::P256Signer;
use kernel::common::errors::log_internal;
use kernel::common::node_file::{Membership, write_members};
use kernel::common::{clock, resource_name};
use kernel::keystore::keyring::Keyring;
use kernel::keystore::root_key::{FIRST_EPOCH, Root};
use kernel::node::state_machine::decode_reply;
use kernel::node::unsealed::UnsealedNode;
use kernel::node::{Node, Phase};
use kernel::wire::time;
use proto::cluster::v1::{InitRequest, InitResponse};
use raft::{Member, Members};
use state::{ClusterCommand, Command, NewCluster, NodeInfo, Proposal};
use transport::private_file::FileError;
use types::{
    ClusterId, KeyId, NamespaceName, NodeId, OperatorName, Principal, Reason, Refusal, Time, TrustDomain, limits,
};

use crate::lifecycle::startup::{StartupError, begin_audit, finish_or_stop, start_raft};
use crate::phase_control::PhaseControl;
use crate::seal;
use crate::seal::{AwsKmsSeal, NewSeal, SealContext};

/// The ID of the node that initializes the cluster.
const FIRST_NODE_ID: NodeId = NodeId(1);

/// Initializes a new cluster with this node as its only voter (`chancery init`).
///
/// # Errors
/// Returns `ALREADY_INITIALIZED` if the node belongs to a cluster. Also fails if the request is invalid or a disk write
/// fails.
pub(crate) async fn init_cluster(node: &Arc<Node>, mut request: InitRequest) -> Result<InitResponse, Refusal> {
    let mut passphrase = SecretBytes::from_vec(std::mem::take(&mut request.seal_passphrase));
    let _guard = node.local::<PhaseControl>().phase_lock.lock().await;
    if !matches!(node.phase(), Phase::Empty) {
        return Err(Refusal::new(Reason::AlreadyInitialized, "this node already belongs to a cluster"));
    }
    check_never_used(node)?;
    // The first admin would expire as soon as the clock is set.
    if clock::is_unset(clock::wall()) {
        let message = format!("the node's clock shows {}: synchronize it with NTP, and try again", clock::wall());
        return Err(Refusal::new(Reason::PreconditionFailed, message));
    }
    let InitRequest { trust_domain, operator_name, operator_spki, seal_shares, seal_threshold, .. } = request;
    if let (true, Some(path)) = (passphrase.is_empty(), &node.config.passphrase_file) {
        passphrase = seal::read_passphrase(path)?;
    }
    let seal = initial_seal_kind(node.config.seal, !passphrase.is_empty(), seal_shares != 0)?;
    check_seal_arguments(seal, &passphrase, seal_shares, seal_threshold)?;
    let trust_domain =
        TrustDomain::parse(&trust_domain).map_err(|error| Refusal::invalid(format!("`{trust_domain}`: {error}")))?;
    let operator = if operator_name.is_empty() { "root" } else { &operator_name };
    let operator = OperatorName::parse(operator).map_err(resource_name::invalid_name)?;
    if crypto::sign::point_from_spki(&operator_spki).is_none() {
        return Err(Refusal::invalid("`operator_spki` must be the DER SubjectPublicKeyInfo of an ECDSA P-256 key"));
    }
    let cluster = ClusterId(crypto::entropy::array());
    let root = Root::generate(FIRST_EPOCH).map_err(log_internal)?;
    let (seals, shares) = match seal {
        SealKind::File => (vec![NewSeal::File], Vec::new()),
        SealKind::Passphrase => (vec![NewSeal::Passphrase(passphrase.expose())], Vec::new()),
        SealKind::Pkcs11 => (vec![NewSeal::Pkcs11], Vec::new()),
        SealKind::Shamir => {
            let (quorum, shares) = generate_shares(cluster, seal_threshold, seal_shares)?;
            (vec![NewSeal::Shamir(quorum)], shares)
        }
        SealKind::AwsKms => {
            let (quorum, shares) = generate_shares(cluster, seal_threshold, seal_shares)?;
            let kms = AwsKmsSeal::spawn_generate(node.config.aws_kms.clone(), cluster).await?;
            (vec![NewSeal::Shamir(quorum), NewSeal::AwsKms(kms)], shares)
        }
    };
    seal::seal(SealContext::new(node, cluster), seals, &root)?;
    let params = InitParams { cluster, trust_domain, operator, operator_spki: ca::spki_hash(&operator_spki), seal };
    let unsealed = start_first_node(node, params.clone(), root).await.map_err(log_internal)??;
    let state = unsealed.state();
    let row = state.cluster().ok_or_else(|| Refusal::new(Reason::Internal, "the cluster was not initialized"))?;
    let expires = state.operator(&params.operator).map_or(Time::NEVER, |row| row.expires.time(state.now()));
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

/// Fails if the data directory has the files of a former node, which a new seal would make unreadable.
pub(super) fn check_never_used(node: &Node) -> Result<(), Refusal> {
    if node.data_dir.join("audit").exists() {
        // The audit directory is created only after node.json has been written, so node.json must have been lost.
        let text = "this data directory was used by a cluster, but its node.json is missing: restore the file, or use an empty directory";
        return Err(Refusal::new(Reason::AlreadyInitialized, text));
    }
    Ok(())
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
            Err(Refusal::invalid(text))
        }
    }
}

/// Rejects `init` arguments that do not match the seal type, before anything is created.
fn check_seal_arguments(kind: SealKind, passphrase: &SecretBytes, shares: u32, threshold: u32) -> Result<(), Refusal> {
    if kind != SealKind::Passphrase && !passphrase.is_empty() {
        return Err(Refusal::invalid(format!(
            "this node uses the {kind} seal, which takes no passphrase: restart it with `--seal passphrase` to use one"
        )));
    }
    let text = match kind {
        SealKind::AwsKms if shares == 0 => {
            "the awskms seal needs recovery shares: choose a directory for them with --seal-shares-dir DIR"
        }
        SealKind::Shamir if shares == 0 => {
            "this node uses the shamir seal: choose a directory for its shares with `chancery init --seal-shares-dir DIR`"
        }
        SealKind::File | SealKind::Passphrase | SealKind::Pkcs11 if shares != 0 || threshold != 0 => {
            "this node's seal does not use shares: restart it with `--seal shamir` to use them"
        }
        _ => return Ok(()),
    };
    Err(Refusal::invalid(text))
}

fn generate_shares(
    cluster: ClusterId,
    threshold: u32,
    shares: u32,
) -> Result<(seal::ShamirParams, Vec<SecretBytes>), Refusal> {
    let max = limits::SEAL_SHARES_MAX;
    let narrow = |count: u32| u8::try_from(count).ok().filter(|count| *count <= max);
    let (Some(threshold), Some(shares)) = (narrow(threshold), narrow(shares)) else {
        return Err(Refusal::invalid(format!("a seal can have at most {max} shares")));
    };
    seal::generate_shares(cluster, threshold, shares).map_err(|fault| Refusal::invalid(fault.to_string()))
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
    let committed = match init_command(node, params, &started.keyring) {
        Ok(command) => commit_first_entry(&started.raft, own_member, command).await,
        Err(refusal) => Err(refusal),
    };
    if let Err(refusal) = committed {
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
                return Err(kernel::common::data_dir::DataDirError::File(FileError::Io { path, source: error }).into());
            }
            _ => {}
        }
    }
    Ok(())
}

async fn commit_first_entry(
    raft: &raft::RaftHandle<kernel::node::state_machine::StateMachine>,
    own_member: Member,
    command: Command,
) -> Result<(), Refusal> {
    let proposal = Proposal::new(Principal::LocalAdmin, clock::wall(), command);
    raft.initialize(own_member, limits::CALL_TIMEOUT.to_std()).await.map_err(log_internal)?;
    let payload = state::codec::encode_proposal(&proposal);
    let deadline = limits::CALL_TIMEOUT.to_std();
    let mut status = raft.watch_status();
    let elected = status.wait_for(|status| status.role == raft::Role::Leader);
    tokio::time::timeout(deadline, elected)
        .await
        .map_err(|_| Refusal::new(Reason::NoQuorum, "the node did not become the leader in time: try again"))?
        .map_err(log_internal)?;
    let proposed = raft.propose(payload, deadline).await.map_err(log_internal)?;
    decode_reply(&proposed.reply).map(drop)
}

fn init_command(node: &Node, params: InitParams, keyring: &Keyring) -> Result<Command, Refusal> {
    let cluster_key = P256Signer::generate();
    let default = NamespaceName::default_namespace();
    Ok(Command::Cluster(ClusterCommand::Init(NewCluster {
        cluster: params.cluster,
        trust_domain: params.trust_domain,
        cluster_spki: cluster_key.spki_der(),
        cluster_key_wrapped: keyring.wrap_cluster_key(FIRST_EPOCH, &cluster_key.to_pkcs8())?,
        node: FIRST_NODE_ID,
        info: NodeInfo {
            spki: node.identity.spki(),
            peer_address: node.peer_address.clone(),
            api_address: node.api_address.clone(),
            seals: params.seal.with_recovery(),
        },
        operator: params.operator,
        operator_spki: params.operator_spki,
        operator_expires: clock::wall().after(limits::ENROLLMENT_TTL_MAX),
        namespace_kek_wrapped: keyring.generate_namespace_key(FIRST_EPOCH, &default)?,
        namespace_id: KeyId(crypto::entropy::array()),
        version: node.config.versions.newest,
    })))
}
