//! Step 9: encrypts a customer's data with the customer's own key, and erases that key. Checks that the data no longer
//! decrypts, and verifies the signed receipt.

use audit::note::NoteVerifier;
use audit::receipt::Receipt;
use chancery_client::Client;
use chancery_client::proto::audit::v1::GetHeadsRequest;
use chancery_client::proto::kms::v1::{
    CreateSubjectsRequest, DecryptForSubjectRequest, EncryptForSubjectRequest, EraseSubjectsRequest,
    GetErasureReceiptRequest, LookupSubjectsRequest, Subject, SubjectCiphertext, SubjectDecryptResult,
    SubjectPlaintext,
};
use cli_common::output::counted;
use types::Reason;

use super::super::dev_cluster::DevCluster;
use super::super::report::StepOutcome;
use super::super::step_error::StepError;
use super::super::wait::{PollResult, WAIT_TIMEOUT, poll_until};
use super::PARENT;

const SUBJECT_ID: &str = "customer-42";
const ADDRESS: &[u8] = b"1 Main Street";

pub(crate) async fn run(cluster: &DevCluster) -> Result<StepOutcome, StepError> {
    let client = cluster.client()?;
    let node = cluster.first_node_client()?;
    let subject = look_up(client).await?;
    if let Some(hold) = subject.holds.first() {
        return Ok(StepOutcome::Skipped(format!("{hold} blocks erasure")));
    }
    // An earlier run has erased the subject, so it must be created explicitly.
    let parent = PARENT.to_owned();
    let names = vec![subject.name.clone()];
    let request =
        CreateSubjectsRequest { parent: parent.clone(), names: names.clone(), recreate: true, ..Default::default() };
    client.subjects().create(request).await?;
    // This linearizable read waits until the node has the new key.
    look_up(&node).await?;
    let ciphertext = encrypt(&node).await?;
    let before = decrypt(&node, &ciphertext).await?;
    StepError::ensure(before.plaintext == ADDRESS, || {
        format!("cannot decrypt before the erasure: {:?}", before.error)
    })?;

    client.subjects().erase(EraseSubjectsRequest { parent, names, erase_now: true, ..Default::default() }).await?;
    let refusal = decrypt(&node, &ciphertext).await?.error.map(|error| error.reason).unwrap_or_default();
    StepError::ensure(refusal == Reason::SubjectErased.as_str(), || {
        format!("expected SUBJECT_ERASED after the erasure, got `{refusal}`")
    })?;

    let receipt = wait_for_receipt(client, &subject.name).await?;
    let is_for_subject = receipt.subject_id.is_some_and(|salted| salted.matches(SUBJECT_ID));
    StepError::ensure(is_for_subject, || format!("the receipt is not for {SUBJECT_ID}"))?;
    let disks = receipt.nodes.iter().filter(|(_, erased)| erased.is_some()).count();
    Ok(StepOutcome::Passed(format!(
        "{SUBJECT_ID} erased from {}, signed receipt verified;\ndecrypting its data gets {refusal}",
        counted(disks as u64, "disk")
    )))
}

async fn look_up(client: &Client) -> Result<Subject, StepError> {
    let request = LookupSubjectsRequest { parent: PARENT.to_owned(), subject_ids: vec![SUBJECT_ID.to_owned()] };
    first(client.subjects().lookup(request).await?.subjects)
}

async fn encrypt(node: &Client) -> Result<Vec<u8>, StepError> {
    let item =
        SubjectPlaintext { subject_id: SUBJECT_ID.to_owned(), plaintext: ADDRESS.to_vec(), ..Default::default() };
    let request = EncryptForSubjectRequest { parent: PARENT.to_owned(), items: vec![item] };
    let result = first(node.subjects().encrypt(request).await?.results)?;
    result.error.map_or(Ok(result.ciphertext), |error| Err(StepError::new(error.message)))
}

async fn decrypt(node: &Client, ciphertext: &[u8]) -> Result<SubjectDecryptResult, StepError> {
    let item =
        SubjectCiphertext { subject_id: SUBJECT_ID.to_owned(), ciphertext: ciphertext.to_vec(), ..Default::default() };
    let request = DecryptForSubjectRequest { parent: PARENT.to_owned(), items: vec![item], ..Default::default() };
    first(node.subjects().decrypt(request).await?.results)
}

/// Waits until every node has erased the key, and verifies the receipt with the cluster's public key.
async fn wait_for_receipt(client: &Client, name: &str) -> Result<Receipt, StepError> {
    let note = poll_until(WAIT_TIMEOUT, async || {
        let request = GetErasureReceiptRequest { name: name.to_owned(), subject_id: SUBJECT_ID.to_owned() };
        let response = client.subjects().get_receipt(request).await?;
        Ok(match response.receipt.is_empty() {
            true => PollResult::Pending(response.pending),
            false => PollResult::Ready(response.receipt),
        })
    })
    .await?;
    let key: NoteVerifier = client.audit().get_heads(GetHeadsRequest::default()).await?.public_key.parse()?;
    Ok(Receipt::open(&note, &key)?)
}

fn first<T>(items: Vec<T>) -> Result<T, StepError> {
    items.into_iter().next().ok_or_else(|| StepError::new("the node returned no result"))
}
