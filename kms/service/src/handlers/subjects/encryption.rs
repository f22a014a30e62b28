//! `EncryptForSubject` and `DecryptForSubject`, and the creation of keys on first use.

use std::collections::BTreeSet;

use ::audit::{BatchItem, BatchSummary, Detail, add_subjects};
use ::kms::subject::SUBJECT_KEY_VERSION;
use ::kms::{Ciphertext, UnaryCipher, invalid_ciphertext};
use crypto::SecretBytes;
use kernel::common::resource_name;
use kernel::node::rate_limits::Cost;
use kernel::node::unsealed::StateView;
use kernel::pipeline::access::Access;
use kernel::pipeline::admission::{RECORD_OVERHEAD_BYTES, admit_log_entry};
use kernel::pipeline::authn::Caller;
use kernel::pipeline::authz::reauthorize;
use kernel::pipeline::query::{Query, QueryContext, trim};
use kernel::pipeline::target::Target;
use prost::Message as _;
use proto::kms::v1 as wire;
use state::rows::Subject;
use state::{Command, Entry, MaterialId, State, SubjectCommand};
use types::{Reason, Refusal, SubjectHash};

use super::keys::SubjectKeys;
use super::namespace_target;
use crate::KmsFeature;
use crate::handlers::crypto::batch_items::{ItemResults, check_batch_size, item_error, map_items};
use crate::handlers::crypto::encryption::{AssociatedData, ContextPseudonyms};
use crate::handlers::crypto::recipient::Recipient;
use crate::limits::BATCH_ITEMS_MAX;

/// A valid input item.
struct Item<T> {
    subject: SubjectHash,
    data: T,
    associated_data: AssociatedData,
}

/// The output of an item, and its data for the audit record.
type Output<T> = (T, BatchItem);

impl Query<KmsFeature> for wire::EncryptForSubjectRequest {
    fn trim(&mut self) {
        trim(&mut self.items, BATCH_ITEMS_MAX);
    }

    fn cost(&self) -> Cost {
        Cost { batch_items: self.items.len() as u64, ..Cost::default() }
    }

    fn needs_newer_state(&self, state: &StateView, _target: &Target) -> bool {
        is_namespace_missing(state, &self.parent)
    }

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        namespace_target(&self.parent)
    }

    fn accesses(&self, _state: &StateView, _caller: &Caller, target: &Target) -> Vec<Access> {
        Access::for_contexts(Self::ACTION, target, self.items.iter().map(|item| &item.context))
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let keys = open_keys(context, self.items.len(), self.encoded_len())?;
        let namespace = context.target.namespace()?;
        let check = |item: wire::SubjectPlaintext| -> Result<_, Refusal> {
            let data = SecretBytes::from_vec(item.plaintext);
            let associated_data = AssociatedData::new(namespace, item.context, item.additional_authenticated_data)?;
            Ok(Item { subject: keys.hash(&item.subject_id)?, data, associated_data })
        };
        let items: ItemResults<_> = self.items.into_iter().map(check).collect();
        let subjects: BTreeSet<SubjectHash> = items.iter().flatten().map(|item| item.subject).collect();
        let mut state = state_for(context, &subjects).await?;
        let missing = subjects.iter().copied().filter(|subject| state.subject(namespace, *subject).is_none());
        let missing: Vec<SubjectHash> = missing.collect();
        let mut not_created = Refusal::new(Reason::Conflict, "the subject changed during the request: try again");
        if !missing.is_empty() {
            let is_all_missing = missing.len() == subjects.len();
            match create_keys(context, &state, &keys, missing).await {
                // A concurrent call may have stored its own keys, so use those in the state.
                Ok(()) => state = refresh_protected(context, &subjects).await?,
                // The client retries a failed call, but not a failed item.
                Err(refusal) if matches!(refusal.reason, Reason::NoQuorum | Reason::RateLimited) => {
                    return Err(refusal);
                }
                Err(refusal) if refusal.reason == Reason::ProtectionPending && is_all_missing => {
                    return Err(context.unsealed.protection.explain(refusal, context.caller.is_admin(&state)));
                }
                Err(refusal) => not_created = refusal,
            }
        }
        let mut pseudonyms = ContextPseudonyms::new(context);
        let mut cipher = UnaryCipher::default();
        let mut next_salt = crypto::entropy::arrays(items.len());
        let encrypt = |Item { subject, data, associated_data }: Item<SecretBytes>| {
            let material = keys.material(&state, subject)?.ok_or_else(|| not_created.clone())?;
            let ciphertext = cipher.encrypt(&material, &associated_data.binding()?, next_salt(), data.expose())?;
            Ok((ciphertext, BatchItem { pseudonym: pseudonyms.pseudonym(associated_data)?, ..BatchItem::default() }))
        };
        let outputs = map_items(items, encrypt).await;
        let detail = summarize(&outputs, subjects);
        let results = outputs.into_iter().map(|output| match output {
            Ok((ciphertext, _)) => wire::SubjectEncryptResult { ciphertext, error: None },
            Err(refusal) => wire::SubjectEncryptResult { error: Some(item_error(refusal)), ..Default::default() },
        });
        Ok((wire::EncryptForSubjectResponse { results: results.collect() }, detail))
    }
}

impl Query<KmsFeature> for wire::DecryptForSubjectRequest {
    fn trim(&mut self) {
        trim(&mut self.items, BATCH_ITEMS_MAX);
    }

    fn cost(&self) -> Cost {
        Cost { batch_items: self.items.len() as u64, ..Cost::default() }
    }

    fn needs_newer_state(&self, state: &StateView, _target: &Target) -> bool {
        is_namespace_missing(state, &self.parent)
    }

    fn target(&self, _state: &StateView, _caller: &Caller) -> Result<Target, Refusal> {
        namespace_target(&self.parent)
    }

    fn accesses(&self, _state: &StateView, _caller: &Caller, target: &Target) -> Vec<Access> {
        let accesses = Access::for_contexts(Self::ACTION, target, self.items.iter().map(|item| &item.context));
        Access::all_with_recipient(accesses, &self.recipient_public_key)
    }

    async fn execute(self, context: &QueryContext<'_>) -> Result<(Self::Output, Detail), Refusal> {
        let keys = open_keys(context, self.items.len(), self.encoded_len())?;
        let recipient = Recipient::parse(&self.recipient_public_key)?;
        let namespace = context.target.namespace()?;
        let check = |item: wire::SubjectCiphertext| -> Result<_, Refusal> {
            let associated_data = AssociatedData::new(namespace, item.context, item.additional_authenticated_data)?;
            Ok(Item { subject: keys.hash(&item.subject_id)?, data: item.ciphertext, associated_data })
        };
        let items: ItemResults<_> = self.items.into_iter().map(check).collect();
        let subjects: BTreeSet<SubjectHash> = items.iter().flatten().map(|item| item.subject).collect();
        let state = state_for(context, &subjects).await?;
        let mut pseudonyms = ContextPseudonyms::new(context);
        let fingerprint_of = kernel::pipeline::pseudonym::fingerprinter(context)?;
        let decrypt = |Item { subject, data, associated_data }: Item<Vec<u8>>| {
            let material = keys.material(&state, subject)?.ok_or_else(invalid_ciphertext)?;
            let plaintext = ::kms::decrypt(&material, &associated_data.binding()?, &Ciphertext::parse(&data)?)?;
            let pseudonym = pseudonyms.pseudonym(associated_data)?;
            let fingerprint = Some(fingerprint_of(&data));
            Ok((recipient.deliver(plaintext)?, BatchItem { pseudonym, fingerprint, ..BatchItem::default() }))
        };
        let outputs = map_items(items, decrypt).await;
        let detail = recipient.add_to_detail(summarize(&outputs, subjects));
        let results = outputs.into_iter().map(|output| match output {
            Ok(((plaintext, ciphertext_for_recipient), _)) => {
                wire::SubjectDecryptResult { plaintext, ciphertext_for_recipient, error: None }
            }
            Err(refusal) => wire::SubjectDecryptResult { error: Some(item_error(refusal)), ..Default::default() },
        });
        Ok((wire::DecryptForSubjectResponse { results: results.collect() }, detail))
    }
}

fn is_namespace_missing(state: &State, parent: &str) -> bool {
    resource_name::namespace(parent).is_ok_and(|namespace| state.namespace(&namespace).is_none())
}

/// Checks the size of a batch and the state of its namespace, and returns the namespace's secrets.
fn open_keys<'a>(context: &'a QueryContext<'_>, items: usize, bytes: usize) -> Result<SubjectKeys<'a>, Refusal> {
    check_batch_size(items, bytes)?;
    let namespace = context.target.namespace()?;
    context.state.check_usable(namespace)?;
    SubjectKeys::open(&context.unsealed.keyring, &context.state, namespace)
}

/// Returns a state that is current for `subjects`.
///
/// The lease guarantees that a key in the local state has not been erased. Creation is not fenced, so only a
/// linearizable read can confirm that a subject has no key.
async fn state_for(context: &QueryContext<'_>, subjects: &BTreeSet<SubjectHash>) -> Result<StateView, Refusal> {
    let namespace = context.target.namespace()?;
    let is_usable = |row: &Subject| row.key().is_some() && !is_unprotected(&context.state, row);
    if subjects.iter().all(|subject| context.state.subject(namespace, *subject).is_some_and(is_usable)) {
        return Ok(context.state.clone());
    }
    refresh_protected(context, subjects).await
}

/// Like [`refresh`], and waits until the keys of `subjects` are protected. If that times out, the call fails only if
/// no subject is usable. Otherwise the other items do.
async fn refresh_protected(context: &QueryContext<'_>, subjects: &BTreeSet<SubjectHash>) -> Result<StateView, Refusal> {
    let state = refresh(context).await?;
    let namespace = context.target.namespace()?;
    let rows = subjects.iter().filter_map(|subject| state.subject(namespace, *subject));
    let unprotected = rows.filter(|row| is_unprotected(&state, row)).count();
    if unprotected == 0 {
        return Ok(state);
    }
    match context.unsealed.await_protected(state.protection().awaited.0).await {
        Err(_) if unprotected == subjects.len() => {
            let text = "the keys of these subjects are new and cannot be used until they are backed up: try again";
            let refusal = Refusal::new(Reason::ProtectionPending, text);
            Err(context.unsealed.protection.explain(refusal, context.caller.is_admin(&state)))
        }
        _ => refresh(context).await,
    }
}

fn is_unprotected(state: &State, row: &Subject) -> bool {
    row.key().is_some_and(|key| state.check_protected(MaterialId::SubjectKey(key.id)).is_err())
}

/// Returns the latest state, if the call is still allowed in it.
async fn refresh(context: &QueryContext<'_>) -> Result<StateView, Refusal> {
    let state = context.unsealed.fresh_state().await?;
    let namespace = context.target.namespace()?;
    context.unsealed.policies.compile(&state, Some(namespace)).await;
    reauthorize(context.unsealed, &state, context.caller)?;
    state.check_usable(namespace)?;
    Ok(state)
}

/// Proposes keys for subjects that have no row, in one log entry.
async fn create_keys(
    context: &QueryContext<'_>,
    state: &StateView,
    keys: &SubjectKeys<'_>,
    subjects: Vec<SubjectHash>,
) -> Result<(), Refusal> {
    context.node.rate_limits.check_disk_allows_changes()?;
    let namespace = context.target.namespace()?.clone();
    let keys = keys.generate(subjects);
    let command = Command::Subject(SubjectCommand::CreateOnFirstUse { namespace, keys });
    // Try it on a copy first. Otherwise every call to a namespace that is over its quota would add a log entry.
    let proposal = context.unsealed.node_proposal(context.unsealed.node, command.clone());
    State::clone(state).apply(&Entry { index: state.index() + 1, proposal }).reply?;
    // The entry and its audit record name this node, but the caller causes them.
    let bytes = state::codec::encode_command(&command).len();
    admit_log_entry(context.node, context.unsealed, context.caller, bytes, false)?;
    context.caller.admission.charge_audit_bytes(RECORD_OVERHEAD_BYTES as u64);
    let turn = context.unsealed.proposals.wait_for_turn(context.tenant(), bytes).await?;
    let unsealed = context.node.unsealed()?;
    kernel::pipeline::run_to_completion(async move {
        let _turn = turn;
        unsealed.propose_own_with_retries(command).await.map(drop)
    })
    .await
}

/// Returns the audit details of a batch.
fn summarize<T>(outputs: &[Result<Output<T>, Refusal>], subjects: BTreeSet<SubjectHash>) -> Detail {
    let mut summary = BatchSummary::default();
    for output in outputs {
        summary.add(output.as_ref().map(|(_, item)| BatchItem { version: SUBJECT_KEY_VERSION, ..*item }));
    }
    summary.add_to_detail(add_subjects(Detail::new(), subjects), "contexts")
}
