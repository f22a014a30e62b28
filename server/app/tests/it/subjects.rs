//! Follows one data subject from its first use through a legal hold, its erasure and its receipt, to its return.
#![expect(clippy::expect_used, reason = "a test should panic if its setup fails")]

use std::path::Path;

use audit::note::NoteVerifier;
use audit::receipt::Receipt;
use chancery_client::Client;
use chancery_client::batch::refusal;
use proto::audit::v1::{GetHeadsRequest, SearchRequest};
use proto::kms::v1 as kms;
use proto::rpc::RpcChannel as _;
use types::Reason;

use crate::support::destination::Destination;
use crate::support::{Cluster, wait_until};

const PARENT: &str = "namespaces/default";
const HOLD: &str = "namespaces/default/holds/case-17";
const ANN: &str = "ann@example.org";
const BOB: &str = "bob@example.org";
const PLAINTEXT: &[u8] = b"12 Main Street";

async fn encrypt(client: &Client, ids: &[&str]) -> Vec<Result<Vec<u8>, Reason>> {
    let item = |id: &&str| kms::SubjectPlaintext {
        subject_id: (*id).into(),
        plaintext: PLAINTEXT.into(),
        ..Default::default()
    };
    let request = kms::EncryptForSubjectRequest { parent: PARENT.into(), items: ids.iter().map(item).collect() };
    let results = client.subjects().encrypt(request).await.expect("the call succeeds").results;
    results.into_iter().map(|result| result.error.map_or(Ok(result.ciphertext), |e| Err(refusal(e).reason))).collect()
}

async fn decrypt(client: &Client, id: &str, ciphertext: &[u8]) -> Result<Vec<u8>, Reason> {
    let item = kms::SubjectCiphertext { subject_id: id.into(), ciphertext: ciphertext.into(), ..Default::default() };
    let request = kms::DecryptForSubjectRequest { parent: PARENT.into(), items: vec![item], ..Default::default() };
    let result = client.subjects().decrypt(request).await.expect("the call succeeds").results.remove(0);
    result.error.map_or(Ok(result.plaintext), |error| Err(refusal(error).reason))
}

fn any_file_contains(path: &Path, text: &str) -> bool {
    if let Ok(entries) = std::fs::read_dir(path) {
        return entries.flatten().any(|entry| any_file_contains(&entry.path(), text));
    }
    // Skip preallocated files, which are slow to scan. The audit logs are small.
    let is_small = path.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.len() < 8 << 20);
    is_small && String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).contains(text)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn subject_is_created_held_erased_and_created_again() {
    let destination = Destination::new();
    let cluster = Cluster::form_with_backups(3, destination.settings()).await;
    let leader = cluster.leader().await;
    let first = cluster.node_client((leader + 1) % 3).await;
    let second = cluster.node_client((leader + 2) % 3).await;
    let subjects = first.subjects();

    // Concurrent first uses through two followers agree on one key.
    let (results, other) = tokio::join!(encrypt(&first, &[ANN, BOB, ""]), encrypt(&second, &[ANN]));
    assert_eq!(results[2], Err(Reason::InvalidArgument));
    let [ann, bob, other] = [&results[0], &results[1], &other[0]].map(|result| result.clone().expect("encrypts"));
    assert_eq!(decrypt(&second, ANN, &ann).await, Ok(PLAINTEXT.to_vec()));
    assert_eq!(decrypt(&first, ANN, &other).await, Ok(PLAINTEXT.to_vec()));
    assert_eq!(decrypt(&second, BOB, &ann).await, Err(Reason::InvalidCiphertext));

    let lookup = kms::LookupSubjectsRequest { parent: PARENT.into(), subject_ids: vec![ANN.into(), "unknown".into()] };
    let found = subjects.lookup(lookup).await.expect("looks up").subjects;
    assert_eq!([found[0].state.as_str(), found[1].state.as_str()], ["active", "absent"]);
    let name = found[0].name.clone();
    let erase_request = |erase_now| {
        let parent = PARENT.into();
        let names = vec![name.clone()];
        kms::EraseSubjectsRequest { parent, names, erase_now, ..Default::default() }
    };
    let get_receipt =
        |id: &str| subjects.get_receipt(kms::GetErasureReceiptRequest { name: name.clone(), subject_id: id.into() });

    let hold = kms::CreateHoldRequest {
        name: HOLD.into(),
        subject: name.clone(),
        reason: "court".into(),
        ..Default::default()
    };
    subjects.create_hold(hold).await.expect("places the hold");
    assert_eq!(subjects.erase(erase_request(true)).await.expect_err("is held").reason(), Some(Reason::LegalHold));
    assert_eq!(get_receipt(ANN).await.expect_err("is active").reason(), Some(Reason::PreconditionFailed));
    subjects.delete_hold(kms::DeleteHoldRequest { name: HOLD.into(), ..Default::default() }).await.expect("releases");

    // An erasure takes effect at once, but has no receipt while the key is on the disks or the backup log lacks it.
    destination.disconnect();
    let without_retries = cluster.channel(leader);
    let erase = kms::EraseSubjectsRequest { request_id: chancery_client::api::request_id(), ..erase_request(false) };
    wait_until("the erasure to reach every node and wait for the backup destination", || async {
        let status = without_retries.unary(erase.clone()).await.expect_err("is not protected");
        status.message().contains("the change is in effect, but it is not in the backup destination")
    })
    .await;
    assert_eq!(decrypt(&second, ANN, &ann).await, Err(Reason::SubjectErased));
    assert_eq!(decrypt(&second, BOB, &bob).await, Ok(PLAINTEXT.to_vec()));
    let results = encrypt(&second, &[ANN, BOB]).await;
    assert_eq!((&results[0], results[1].is_ok()), (&Err(Reason::SubjectErased), true));
    let response = get_receipt(ANN).await.expect("reports progress");
    assert!(response.receipt.is_empty() && response.pending.contains("disk"), "{response:?}");

    without_retries.unary(erase_request(true)).await.expect_err("is urgent now, but still not protected");
    let waits_for_backup =
        || async { get_receipt(ANN).await.is_ok_and(|response| response.pending.contains("backup destination")) };
    wait_until("every node to erase its disk", waits_for_backup).await;
    destination.reconnect();
    wait_until("the receipt", || async { get_receipt(ANN).await.is_ok_and(|r| !r.receipt.is_empty()) }).await;
    assert_eq!(get_receipt(BOB).await.expect_err("is another ID").reason(), Some(Reason::InvalidArgument));
    let note = get_receipt(ANN).await.expect("issues the receipt").receipt;
    let heads = first.audit().get_heads(GetHeadsRequest::default()).await.expect("returns the key");
    let key: NoteVerifier = heads.public_key.parse().expect("valid key");
    let receipt = Receipt::open(&note, &key).expect("verifies");
    assert!(receipt.protected && receipt.subject_id.is_some_and(|id| id.matches(ANN)), "{note}");
    assert_eq!(receipt.nodes.iter().filter(|(_, erased)| erased.is_some()).count(), 3, "{note}");
    assert_eq!(receipt.subject_name(), name);
    assert!(Receipt::open(&note.replace("protected yes", "protected no"), &key).is_err());

    let create = kms::CreateSubjectsRequest { parent: PARENT.into(), names: vec![name.clone()], ..Default::default() };
    assert_eq!(subjects.create(create.clone()).await.expect_err("is erased").reason(), Some(Reason::SubjectErased));
    subjects.create(kms::CreateSubjectsRequest { recreate: true, ..create }).await.expect("creates it again");
    assert!(encrypt(&second, &[ANN]).await[0].is_ok());
    assert_eq!(decrypt(&second, ANN, &ann).await, Err(Reason::InvalidCiphertext));

    let metrics = cluster.metrics(leader).await;
    assert!(metrics.contains("chancery_subjects_active 2"), "{metrics}");

    // The audit logs find the subject by its name, and no file has its ID.
    let search = SearchRequest { resource: name.clone(), page_size: 1_000, ..Default::default() };
    let find_records = async || first.audit().search(search.clone()).await.expect("searches").records;
    wait_until("a record of each action", || async {
        let records = find_records().await;
        ["EncryptForSubject", "DecryptForSubject", "CreateHold", "EraseSubjects", "GetErasureReceipt"]
            .into_iter()
            .all(|action| records.iter().any(|record| record.action.ends_with(action)))
    })
    .await;
    let records = find_records().await;
    assert!(records.iter().all(|record| !record.action.contains("Namespace")), "{records:?}");
    assert!(!format!("{records:?}").contains(ANN));
    let dir = cluster.dir(leader);
    assert!(any_file_contains(&dir, &receipt.subject.to_hex()), "the scan should find the hash");
    assert!(!any_file_contains(&dir, ANN) && !any_file_contains(&destination.dir(), ANN));
    cluster.stop_all().await;
}
