//! Lets the holder of a seal enroll a new admin (docs/spec/seal.md).
//!
//! The caller connects to this node's local socket and supplies the secret for one of its seals. As in unsealing, the
//! secret decrypts a slot of `seal.json`, and the result is compared with the active root key. The secret is not
//! stored. The change is an ordinary log entry whose actor is the seal principal.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use audit::{Detail, Event, Outcome, Text};
use crypto::SecretBytes;
use kernel::common::errors::log_internal;
use kernel::common::{clock, resource_name};
use kernel::node::Node;
use kernel::node::unsealed::{AppliedEntry, ProposalError, StateView, UnsealedNode, no_leader};
use kernel::wire::principals;
use prost::Message as _;
use proto::cluster::v1::{RecoverOperatorRequest, RecoverOperatorResponse};
use state::{Command, IdempotencyKey, OperatorCommand, SealProof};
use types::{Action, OperatorName, Principal, Reason, Refusal, RequestId, ResourceKind, SpkiHash, Time};

use crate::seal::{self, SealContext, SealCredential, SealError, SealRecord, SealStore, UnsealedRoots};

/// Delay after a failed attempt, to slow down guessing.
const FAILURE_DELAY: Duration = Duration::from_secs(1);
/// How long to keep retrying while there is no leader.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(3);

/// Enrolls an operator with the admin role, given the secret for one of this node's seals. The caller must run only one
/// such call at a time.
///
/// # Errors
/// Returns `SEALED` on a sealed node, `UNSEAL_FAILED` if the secret matches no seal, or the refusal from `apply`.
pub(crate) async fn recover(
    node: &Arc<Node>,
    mut request: RecoverOperatorRequest,
) -> Result<RecoverOperatorResponse, Refusal> {
    let secret = SealSecret::take(&mut request.passphrase, &mut request.shares);
    let unsealed = node.accept_request(Action::RecoverOperator).map_err(|refusal| match refusal.reason {
        Reason::Sealed => Refusal::new(Reason::Sealed, "this node is sealed: run `chancery seal unseal` first"),
        _ => refusal,
    })?;
    match execute(node, &unsealed, &request, secret).await {
        Ok(response) => Ok(response),
        Err(RecoveryError::Audited(refusal)) => Err(refusal),
        Err(RecoveryError::Unaudited(refusal)) => {
            record_failure(&unsealed, &request.operator_id, &refusal).await?;
            if refusal.reason == Reason::UnsealFailed {
                tracing::warn!(%refusal, "recovery failed: the supplied secret matches no seal");
                tokio::time::sleep(FAILURE_DELAY).await;
            }
            Err(refusal)
        }
    }
}

/// The reason why a recovery failed.
enum RecoveryError {
    /// The log entry was applied, so an audit record already exists.
    Audited(Refusal),
    /// The request failed before an entry was applied, and still needs an audit record.
    Unaudited(Refusal),
}

impl From<Refusal> for RecoveryError {
    fn from(refusal: Refusal) -> Self {
        Self::Unaudited(refusal)
    }
}

async fn execute(
    node: &Arc<Node>,
    unsealed: &Arc<UnsealedNode>,
    request: &RecoverOperatorRequest,
    secret: SealSecret,
) -> Result<RecoverOperatorResponse, RecoveryError> {
    let name = OperatorName::parse(&request.operator_id).map_err(resource_name::invalid_name)?;
    let key = request_key(request)?;
    let state = unsealed.fresh_state().await?;
    let root_epoch = state.root_epoch();
    let seal_proof = verify_seal_secret(node, unsealed, root_epoch, secret).await?;
    let (spki, expires) = parse_enrollment(&state, request)?;
    let command =
        Command::Operator(OperatorCommand::Recover { name: name.clone(), spki, expires, seal_proof, root_epoch });
    let applied = propose(unsealed, &command, key).await?;
    applied.reply.map_err(RecoveryError::Audited)?;
    unsealed.raft.await_applied(applied.index, types::limits::CALL_TIMEOUT.to_std()).await.map_err(log_internal)?;
    build_response(&unsealed.state(), &name).map_err(RecoveryError::Audited)
}

/// The seal secret that the caller supplies as proof.
pub(crate) enum SealSecret {
    /// No secret. For a seal that needs no input, access to the machine is the proof.
    None,
    Passphrase(SecretBytes),
    Shares(Vec<SecretBytes>),
}

impl SealSecret {
    /// Moves the secret out of the request into memory that is wiped on drop.
    fn take(passphrase: &mut Vec<u8>, shares: &mut Vec<String>) -> Self {
        let passphrase = SecretBytes::from_vec(std::mem::take(passphrase));
        let shares = std::mem::take(shares).into_iter();
        let shares: Vec<_> = shares.map(|share| SecretBytes::from_vec(share.into_bytes())).collect();
        match (shares.is_empty(), passphrase.is_empty()) {
            (false, _) => Self::Shares(shares),
            (true, false) => Self::Passphrase(passphrase),
            (true, true) => Self::None,
        }
    }
}

/// Decrypts one of this node's seals with `secret`, and checks that it yields the active root key.
async fn verify_seal_secret(
    node: &Arc<Node>,
    unsealed: &Arc<UnsealedNode>,
    root_epoch: u32,
    secret: SealSecret,
) -> Result<SealProof, Refusal> {
    let active = unsealed.keyring.root(root_epoch)?;
    let record = SealStore::of(unsealed)?.read(SealRecord::clone).await;
    let task_node = Arc::clone(node);
    let cluster = unsealed.cluster;
    // Argon2id and HSM calls are slow, so keep them off the async worker threads.
    let task =
        tokio::task::spawn_blocking(move || decrypt_seal(&record, SealContext::new(&task_node, cluster), &secret));
    let (decrypted, description) = task.await.map_err(log_internal)??;
    let matches_active = decrypted.roots.iter().filter(|root| root.epoch == active.epoch);
    let mut matches_active =
        matches_active.map(|root| crypto::constant_time::eq(root.dangerous_bytes(), active.dangerous_bytes()));
    // Require the active root key. A seal that has been replaced may still decrypt an earlier one.
    if matches_active.next() != Some(true) {
        return Err(Refusal::from(SealError::UnsealFailed));
    }
    Ok(SealProof { node: unsealed.node, slot: decrypted.slot, kind: decrypted.kind, description })
}

/// Decrypts a seal with `secret`. Also returns a description of the seal for the audit record.
pub(crate) fn decrypt_seal(
    record: &SealRecord,
    seal_context: SealContext<'_>,
    secret: &SealSecret,
) -> Result<(UnsealedRoots, String), Refusal> {
    let key;
    let (offer, shares_suffix) = match secret {
        SealSecret::None => (SealCredential::Nothing, String::new()),
        SealSecret::Passphrase(passphrase) => (SealCredential::Passphrase(passphrase.expose()), String::new()),
        SealSecret::Shares(texts) => {
            let (combined, numbers) = combine_shares(record, seal_context, texts)?;
            key = combined;
            (SealCredential::ShamirKey(&key), format!(", shares {numbers}"))
        }
    };
    let decrypted = seal::unseal(record, seal_context, offer)?;
    let description = format!("{}{shares_suffix}", decrypted.kind);
    Ok((decrypted, description))
}

/// Combines shares from one share set. Returns the key and the list of share numbers.
fn combine_shares(
    record: &SealRecord,
    seal_context: SealContext<'_>,
    texts: &[SecretBytes],
) -> Result<(crypto::Secret<32>, String), Refusal> {
    let mut last_error = SealError::NoShares;
    for quorum in record.quorums() {
        let parse_share = |text: &SecretBytes| {
            let text = std::str::from_utf8(text.expose()).unwrap_or_default();
            quorum.parse_share(seal_context.cluster, text).map(|share| (share.index, share))
        };
        // Duplicate shares count once.
        let shares = match texts.iter().map(parse_share).collect::<Result<BTreeMap<_, _>, _>>() {
            Ok(shares) => shares,
            Err(error) => {
                last_error = error.into();
                continue;
            }
        };
        if shares.len() < usize::from(quorum.threshold) {
            let text =
                format!("this seal needs {} different shares, but {} were supplied", quorum.threshold, shares.len());
            return Err(Refusal::new(Reason::UnsealFailed, text));
        }
        let numbers: Vec<_> = shares.keys().map(u8::to_string).collect();
        let shares: Vec<_> = shares.into_values().collect();
        let key = quorum.combine(&shares).map_err(|_| SealError::UnsealFailed)?;
        return Ok((key, numbers.join(", ")));
    }
    Err(Refusal::from(last_error))
}

fn parse_enrollment(state: &StateView, request: &RecoverOperatorRequest) -> Result<(SpkiHash, Time), Refusal> {
    if crypto::sign::point_from_spki(&request.spki).is_none() {
        return Err(Refusal::invalid("`spki` must be the DER SubjectPublicKeyInfo of an ECDSA P-256 key"));
    }
    let ttl = principals::parse_enrollment_ttl(request.ttl.as_ref())?;
    Ok((ca::spki_hash(&request.spki), clock::now(state).wall.after(ttl)))
}

/// Builds the idempotency key. The hash excludes the secret, so a retry with different shares is the same request, and
/// no passphrase hash enters the log.
fn request_key(request: &RecoverOperatorRequest) -> Result<IdempotencyKey, Refusal> {
    let RecoverOperatorRequest { operator_id, spki, ttl, passphrase: _, shares: _, request_id: _ } = request.clone();
    let without_secrets = RecoverOperatorRequest { operator_id, spki, ttl, ..RecoverOperatorRequest::default() };
    let request_id = &request.request_id;
    let id = RequestId::parse(request_id)
        .ok_or_else(|| Refusal::invalid(format!("`{request_id}` is not a valid request ID: use a version 7 UUID")))?;
    let body = [Action::RecoverOperator.as_str().as_bytes(), &[0], &without_secrets.encode_to_vec()].concat();
    Ok(IdempotencyKey { id, body_hash: crypto::hash::sha256(&body) })
}

/// Proposes the command through the leader. Retries during a leadership change, which the request ID makes safe.
async fn propose(unsealed: &UnsealedNode, command: &Command, key: IdempotencyKey) -> Result<AppliedEntry, Refusal> {
    let deadline = Instant::now() + LEADER_WAIT_TIMEOUT;
    loop {
        match unsealed.propose_for_seal(command.clone(), key).await {
            Ok(applied) => return Ok(applied),
            Err(ProposalError::Refused(refusal)) => return Err(refusal),
            Err(ProposalError::NotLeader) if Instant::now() >= deadline => return Err(no_leader()),
            Err(ProposalError::NotLeader) => unsealed.check_alive()?,
        }
        unsealed.await_leader(deadline.saturating_duration_since(Instant::now())).await;
    }
}

fn build_response(state: &StateView, name: &OperatorName) -> Result<RecoverOperatorResponse, Refusal> {
    let row = state.operator(name).ok_or_else(|| Refusal::not_found(ResourceKind::Operator, name))?;
    let cluster_row = state.require_cluster()?;
    Ok(RecoverOperatorResponse {
        operator: Some(principals::operator(state, name, row)),
        cluster_id: cluster_row.id.to_hex(),
        cluster_key_hash: ca::spki_hash(&cluster_row.spki).to_hex(),
    })
}

/// Writes the audit record for a failed attempt. The actor is the local admin, because socket access is all that the
/// caller is known to have.
async fn record_failure(unsealed: &UnsealedNode, operator_id: &str, refusal: &Refusal) -> Result<(), Refusal> {
    let mut event = Event::allowed(unsealed.now(), Principal::LocalAdmin, Action::RecoverOperator);
    event.resource = Text::sanitize(&format!("operators/{operator_id}"));
    event.outcome = match refusal.reason {
        Reason::UnsealFailed => Outcome::Deny(refusal.reason),
        reason => kernel::pipeline::audit_scope::outcome(reason),
    };
    event.detail = Detail::new().count("node", unsealed.node.0);
    unsealed.record_audit(event).await
}
