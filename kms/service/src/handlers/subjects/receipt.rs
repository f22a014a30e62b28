//! `GetErasureReceipt`: signs a receipt once an erasure is complete (`docs/spec/subjects.md` §7).

use ::audit::receipt::{KnownBackup, LogPosition, RECEIPT_BACKUPS_MAX, Receipt, SaltedId};
use ::audit::{Detail, DetailValue, Gap, GapCause, LogName, Record, add_subjects};
use audit_store::OutcomeKind;
use kernel::common::clock;
use kernel::common::resource_name;
use kernel::node::destination_contents::set_destination_copies;
use kernel::node::fence::FenceTerm;
use kernel::node::unsealed::{StateView, UnsealedNode};
use kernel::node::{audit_logs, audit_signer};
use kernel::pipeline::authn::Caller;
use kernel::pipeline::query::{Query, QueryContext};
use kernel::pipeline::relay::RelayedQuery;
use kernel::pipeline::target::Target;
use proto::kms::v1 as wire;
use state::rows::SubjectState;
use state::{ErasureReceipt, ErasureStatus};
use types::{Action, Millis, NodeId, Reason, Refusal, ResourceKind, Time};

use super::keys::SubjectKeys;
use crate::KmsFeature;
use crate::limits::PAGE_SIZE_MAX;

/// How long before the key's creation the search for backups starts, because nodes' clocks differ from wall time.
const CLOCK_MARGIN: Millis = Millis::from_hours(1);
/// Maximum number of pages of audit records that one receipt reads.
const SEARCH_PAGES_MAX: usize = 10;

/// Only the leader can confirm the fence.
impl RelayedQuery<KmsFeature> for wire::GetErasureReceiptRequest {
    const HAS_SIDE_EFFECTS: bool = false;

    fn candidate_nodes(&self, unsealed: &UnsealedNode) -> Vec<NodeId> {
        unsealed.raft.leader().into_iter().collect()
    }
}

impl Query<KmsFeature> for wire::GetErasureReceiptRequest {
    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        resource_name::subject(&self.name).map(|(namespace, _)| Target::Namespace(namespace))
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let state = &context.state;
        let unsealed = context.unsealed;
        let (namespace, subject) = resource_name::subject(&self.name)?;
        let subject_id = Some(self.subject_id.as_str()).filter(|id| !id.is_empty());
        if let Some(id) = subject_id
            && SubjectKeys::open(&unsealed.keyring, state, &namespace)?.hash(id)? != subject
        {
            let text = "`subject_id` is not the ID of this subject: get its name from LookupSubjects";
            return Err(Refusal::invalid(text));
        }
        let row =
            state.subject(&namespace, subject).ok_or_else(|| Refusal::not_found(ResourceKind::Subject, &subject))?;
        let SubjectState::Erased { at, revision } = row.state else {
            let text = format!("subject `{subject}` is active, so it has no receipt: erase it first");
            return Err(Refusal::new(Reason::PreconditionFailed, text));
        };
        let erasure = state.receipt(revision);
        let erasure = erasure.ok_or_else(|| Refusal::new(Reason::Internal, "the erasure has no destruction record"))?;
        let detail = add_subjects(Detail::new(), [subject]);
        let created = LogPosition { generation: row.generation.get(), index: row.revision.0, time: row.created };
        let destination = unsealed.destination_copies(state, (created.generation, created.index), revision);
        let mut destruction = kernel::wire::receipt::receipt(&erasure);
        set_destination_copies(&mut destruction, destination);
        let mut response = wire::GetErasureReceiptResponse { destruction: Some(destruction), ..Default::default() };
        if let Some(pending) = pending_step(unsealed, &erasure).await {
            response.pending = pending;
            return Ok((response, detail.count("issued", 0)));
        }
        let erased = LogPosition { generation: state.generation_of(revision).get(), index: revision.0, time: at };
        let (backups, backups_complete) = find_backups(context, created, erased).await;
        let nodes = erasure.nodes.iter().map(|(node, status)| match status {
            ErasureStatus::Done { at, .. } => (*node, Some(*at)),
            ErasureStatus::Pending | ErasureStatus::Removed => (*node, None),
        });
        let receipt = Receipt {
            cluster: unsealed.cluster,
            namespace,
            subject,
            subject_id: subject_id.map(|id| SaltedId::new(crypto::entropy::array(), id)),
            created,
            erased,
            issued: clock::now(state).wall,
            protected: is_protected(&unsealed.state()),
            nodes: nodes.collect(),
            destination,
            backups_complete,
            backups,
        };
        response.receipt = audit_signer::signer(unsealed)?.sign(&receipt.to_string());
        let digest = DetailValue::Digest(crypto::hash::sha256(response.receipt.as_bytes()));
        Ok((response, detail.count("issued", 1).with("receipt", digest)))
    }
}

/// Returns what the erasure is still waiting for, or `None` if it is complete.
async fn pending_step(unsealed: &UnsealedNode, erasure: &ErasureReceipt<'_>) -> Option<String> {
    let pending = erasure.nodes.iter().filter(|(_, status)| *status == ErasureStatus::Pending);
    let pending: Vec<String> = pending.map(|(node, _)| node.to_string()).collect();
    if !pending.is_empty() {
        return Some(format!(
            "the key is still on the disk of {}, which is due to erase it by {}; a node that is down must be started \
             and unsealed, or removed",
            pending.join(", "),
            erasure.due.to_rfc3339()
        ));
    }
    if !unsealed.state().is_protected(erasure.revision) {
        return Some("the erasure is not in the backup destination or another site yet".to_owned());
    }
    // A removed node may still hold a lease.
    let completed = Box::pin(unsealed.complete_revocation(erasure.revision.0, FenceTerm::Confirmed)).await;
    completed.err().map(|error| Refusal::from(error).message)
}

/// Returns whether a complete erasure is protected. The protected index starts above earlier entries at once, but
/// they reach the destination only with the first backup.
fn is_protected(state: &StateView) -> bool {
    let protection = state.protection();
    protection.index.is_some() && (protection.head.is_some() || !state.has_destination())
}

/// Returns the recorded backups of the state from `created` up to `erased`, and whether the list is complete.
async fn find_backups(
    context: &QueryContext<'_>,
    created: LogPosition,
    erased: LogPosition,
) -> (Vec<KnownBackup>, bool) {
    let unsealed = context.unsealed;
    // If the dates are out of order, the clocks were wrong, and earlier records may have the key too.
    let from = created.time.before(CLOCK_MARGIN);
    let from = if from <= erased.time { from } else { Time::EPOCH };
    let report = Box::pin(audit_logs::catch_up(unsealed)).await;
    let mut is_complete = report.unreachable.is_empty();
    for gap in report.gaps {
        // Backups are recorded in the nodes' logs, and wait for their sync.
        let has_no_backup = gap.log == LogName::Cluster || gap.cause == GapCause::Unsynced;
        is_complete = is_complete && (has_no_backup || ends_before(unsealed, gap, from).await);
    }
    let query = audit_store::Query {
        action: Some(Action::CreateBackup),
        outcome: Some(OutcomeKind::Allow),
        from: Some(from),
        ..audit_store::Query::default()
    };
    let order = |position: LogPosition| (position.generation, position.index);
    let has_key = |backup: &KnownBackup| (order(created)..order(erased)).contains(&order(backup.position));
    let mut backups = Vec::new();
    let mut token = None;
    for _ in 0..SEARCH_PAGES_MAX {
        let _turn = context.node.local::<ReceiptSearches>().0.lock().await;
        let Ok(page) = unsealed.audit.search(query.clone(), PAGE_SIZE_MAX, token).await else { break };
        backups.extend(page.records.iter().filter_map(recorded_backup).filter(has_key));
        if backups.len() > RECEIPT_BACKUPS_MAX {
            break;
        }
        if page.next.is_none() {
            return (backups, is_complete);
        }
        token = page.next;
    }
    backups.truncate(RECEIPT_BACKUPS_MAX);
    (backups, false)
}

/// Returns whether the record after a gap, and so each record in it, is older than `time`.
async fn ends_before(unsealed: &UnsealedNode, gap: Gap, time: Time) -> bool {
    let leaves = unsealed.audit.leaves(gap.log, gap.end, 1).await.unwrap_or_default();
    leaves.first().and_then(|leaf| Record::from_leaf(leaf).ok()).is_some_and(|record| record.event.at < time)
}

/// Returns the backup that a `CreateBackup` record describes. The record that ends a download describes none.
fn recorded_backup(record: &Record) -> Option<KnownBackup> {
    let LogName::Node(node) = record.log else { return None };
    let count = |name: &str| match record.event.detail.get(name) {
        Some(DetailValue::Count(count)) => Some(*count),
        _ => None,
    };
    let position = LogPosition { generation: count("generation")?, index: count("index")?, time: record.event.at };
    Some(KnownBackup { node, position })
}

/// Erasure receipts search the audit logs one at a time, because tenants can request them at any rate.
#[derive(Default)]
struct ReceiptSearches(tokio::sync::Mutex<()>);
