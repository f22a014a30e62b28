//! Tests which root keys each seal can decrypt at each step of a change to `seal.json`.

use kernel::common::data_dir::DataDir;

use super::*;
use crate::seal::file::FileSeal;
use crate::seal::passphrase::PassphraseSeal;
use crate::seal::shamir::generate_shares;

const CLUSTER: ClusterId = ClusterId([3; 16]);

struct Fixture {
    _temporary: tempfile::TempDir,
    dir: DataDir,
    record: SealRecord,
    roots: Vec<Root>,
}

/// Creates a record with one Shamir seal and one root key. Also returns the seal's private key.
fn fixture() -> (Fixture, Secret<32>) {
    let temporary = crate::tests::temporary();
    let dir = DataDir::open(temporary.path()).expect("opens");
    let roots = vec![Root::generate(1).expect("locks")];
    let (quorum, key) = generate_shamir_seal();
    let mut record = SealRecord::new(CLUSTER);
    record.add(SealParameters::Shamir { quorum }, &roots, None).expect("adds");
    (Fixture { _temporary: temporary, dir, record, roots }, key)
}

fn generate_shamir_seal() -> (ShamirParams, Secret<32>) {
    let (quorum, texts) = generate_shares(CLUSTER, 2, 2).expect("generates shares");
    let share = |text: &crypto::SecretBytes| {
        quorum.parse_share(CLUSTER, std::str::from_utf8(text.expose()).expect("text")).expect("valid share")
    };
    let key = quorum.combine(&texts.iter().map(share).collect::<Vec<_>>()).expect("combines");
    (quorum, key)
}

impl Fixture {
    /// Returns the epochs that `input` can decrypt.
    fn unsealed_epochs(&self, input: SealCredential<'_>) -> Vec<u32> {
        // Round-trip through JSON, as after a restart.
        let stored = serde_json::to_vec(&self.record).expect("encodes");
        let record: SealRecord = serde_json::from_slice(&stored).expect("decodes");
        let unsealed = record.unseal(SealContext { dir: &self.dir, cluster: CLUSTER, hsm: None, aws_kms: None }, input);
        unsealed.map_or_else(|_| Vec::new(), |unsealed| unsealed.roots.iter().map(|root| root.epoch).collect())
    }

    fn stage_next_root(&mut self, quorum: Option<ShamirParams>) {
        let root = Root::generate(self.record.active_epoch() + 1).expect("locks");
        self.record.stage(&root, quorum, &self.roots).expect("stages");
        self.roots.push(root);
    }
}

#[test]
fn staging_root_key_needs_no_seal_secret() {
    let (mut fixture, key) = fixture();
    fixture.stage_next_root(None);
    assert_eq!(fixture.unsealed_epochs(SealCredential::ShamirKey(&key)), [1, 2]);
    assert_eq!((fixture.record.active_epoch(), fixture.record.staged().map(|(epoch, _)| epoch)), (1, Some(2)));
    fixture.record.activate();
    assert_eq!((fixture.record.active_epoch(), fixture.record.staged()), (2, None));
    assert_eq!(fixture.unsealed_epochs(SealCredential::ShamirKey(&key)), [1, 2]);
    fixture.record.retire(1);
    assert_eq!(fixture.unsealed_epochs(SealCredential::ShamirKey(&key)), [2]);
    fixture.record.retire(2);
    assert_eq!(fixture.unsealed_epochs(SealCredential::ShamirKey(&key)), [2], "the active key is never retired");
}

#[test]
fn unstaging_restores_previous_slots() {
    let (mut fixture, key) = fixture();
    let before = serde_json::to_string(&fixture.record.slots).expect("encodes");
    fixture.stage_next_root(None);
    fixture.record.unstage();
    assert_eq!(serde_json::to_string(&fixture.record.slots).expect("encodes"), before);
    fixture.stage_next_root(None);
    let (first, _) = fixture.record.staged().expect("key is staged");
    fixture.stage_next_root(None);
    assert_eq!(fixture.record.staged().expect("key is staged").0, first, "staging replaces the previously staged key");
    assert_eq!(fixture.unsealed_epochs(SealCredential::ShamirKey(&key)), [1, 2]);
}

#[test]
fn only_new_shares_unseal_new_root_key() {
    let (mut fixture, old) = fixture();
    let (quorum, new) = generate_shamir_seal();
    fixture.stage_next_root(Some(quorum));
    assert_eq!(fixture.unsealed_epochs(SealCredential::ShamirKey(&old)), [1], "before activation");
    assert_eq!(fixture.unsealed_epochs(SealCredential::ShamirKey(&new)), [1, 2]);
    let before_activation = SealRecord { ..fixture.record.clone() };
    fixture.record.activate();
    assert!(fixture.unsealed_epochs(SealCredential::ShamirKey(&old)).is_empty(), "after");
    assert_eq!(fixture.unsealed_epochs(SealCredential::ShamirKey(&new)), [1, 2]);
    fixture.record = before_activation;
    fixture.record.unstage();
    assert_eq!(fixture.unsealed_epochs(SealCredential::ShamirKey(&old)), [1], "the old shares still work");
    assert!(fixture.unsealed_epochs(SealCredential::ShamirKey(&new)).is_empty());
}

#[test]
fn replacing_shares_keeps_other_seals() {
    let (mut fixture, _old) = fixture();
    let secret = b"correct horse battery";
    let passphrase = SealParameters::Passphrase(PassphraseSeal::generate(secret).expect("generates seal"));
    fixture.record.add(passphrase, &fixture.roots, None).expect("adds");
    fixture.stage_next_root(Some(generate_shamir_seal().0));
    fixture.record.activate();
    assert_eq!(fixture.unsealed_epochs(SealCredential::Passphrase(secret)), [1, 2]);
    assert_eq!(fixture.record.kind_names(), "passphrase, shamir");
}

#[test]
fn any_seal_unseals_and_last_cannot_be_dropped() {
    let (mut fixture, key) = fixture();
    let secret = b"correct horse battery";
    let passphrase = || SealParameters::Passphrase(PassphraseSeal::generate(secret).expect("generates seal"));
    let request = Some([7; 16]);
    assert_eq!(fixture.record.add(passphrase(), &fixture.roots, request).expect("adds"), 2);
    assert_eq!(fixture.record.add(passphrase(), &fixture.roots, request).expect("adds"), 2, "a retry adds no seal");
    assert_eq!(fixture.unsealed_epochs(SealCredential::Passphrase(secret)), [1]);
    assert_eq!(fixture.unsealed_epochs(SealCredential::ShamirKey(&key)), [1]);
    assert!(fixture.record.drop_slot(1).expect("drops").is_some());
    assert!(fixture.record.drop_slot(1).expect("removal is idempotent").is_none());
    assert!(fixture.unsealed_epochs(SealCredential::ShamirKey(&key)).is_empty());
    assert!(matches!(fixture.record.drop_slot(2), Err(SealError::LastSlot)));
    assert!(matches!(fixture.record.drop_slot(3), Err(SealError::NoSlot(3))));
    assert_eq!(fixture.unsealed_epochs(SealCredential::Passphrase(secret)), [1]);
}

#[test]
fn seals_cannot_change_while_key_is_staged() {
    let (mut fixture, _key) = fixture();
    let secret = b"correct horse battery";
    let passphrase = || SealParameters::Passphrase(PassphraseSeal::generate(secret).expect("generates seal"));
    fixture.record.add(passphrase(), &fixture.roots, None).expect("adds");
    fixture.stage_next_root(Some(generate_shamir_seal().0));
    assert!(matches!(fixture.record.add(passphrase(), &fixture.roots, None), Err(SealError::RootKeyStaged(2))));
    assert!(matches!(fixture.record.drop_slot(2), Err(SealError::RootKeyStaged(2))));
}

/// A root key rotation can finish while a seal is being generated. With only the old root keys, that seal could never
/// unseal the node.
#[test]
fn rejects_seal_for_outdated_root_keys() {
    let (mut fixture, _key) = fixture();
    let secret = b"correct horse battery";
    let passphrase = || SealParameters::Passphrase(PassphraseSeal::generate(secret).expect("generates seal"));
    fixture.stage_next_root(None);
    fixture.record.activate();
    assert!(matches!(fixture.record.add(passphrase(), &fixture.roots[..1], None), Err(SealError::RootKeysChanged)));
    fixture.record.add(passphrase(), &fixture.roots, None).expect("adds");
    assert_eq!(fixture.unsealed_epochs(SealCredential::Passphrase(secret)), [1, 2]);
}

#[test]
fn rejects_root_key_with_wrong_epoch_or_id() {
    let (mut fixture, key) = fixture();
    fixture.record.slots[0].roots[0].epoch = 2;
    assert!(fixture.unsealed_epochs(SealCredential::ShamirKey(&key)).is_empty(), "wrong epoch");
    fixture.record.slots[0].roots[0].epoch = 1;
    assert_eq!(fixture.unsealed_epochs(SealCredential::ShamirKey(&key)), [1]);
    // An attacker who can write the file can encrypt another root key to the seal's public key, but that root key has a
    // different ID.
    let recipient = fixture.record.slots[0].parameters.recipient();
    let id = RootId(fixture.record.slots[0].roots[0].id.0);
    let forged = sealed_box::seal(&recipient, &aad(CLUSTER, 1, id), &[9; 32]).expect("seals");
    fixture.record.slots[0].roots[0].sealed = ::hex::encode(forged);
    assert!(fixture.unsealed_epochs(SealCredential::ShamirKey(&key)).is_empty(), "substituted key");
}

#[test]
fn limits_number_of_epochs() {
    let (mut fixture, _key) = fixture();
    for _ in 1..limits::ROOT_EPOCHS_MAX {
        fixture.stage_next_root(None);
        fixture.record.activate();
    }
    let root = Root::generate(fixture.record.active_epoch() + 1).expect("locks");
    assert!(matches!(fixture.record.stage(&root, None, &fixture.roots), Err(SealError::TooManyEpochs)));
    fixture.record.retire(1);
    assert!(fixture.record.stage(&root, None, &fixture.roots).is_ok());
}

#[test]
fn missing_key_file_does_not_hide_later_seals() {
    let (mut fixture, _) = fixture();
    let keyless = FileSeal::ephemeral().expect("generates");
    let hsm = serde_json::json!({
        "type": "pkcs11",
        "recipient": ::hex::encode(keyless.recipient.0),
        "nonce": "00".repeat(12),
        "wrapped": "",
    });
    for seal in [SealParameters::File(keyless), serde_json::from_value(hsm).expect("valid parameters")] {
        fixture.record.add(seal, &fixture.roots, None).expect("adds");
    }
    let context = SealContext { dir: &fixture.dir, cluster: CLUSTER, hsm: None, aws_kms: None };
    let result = fixture.record.unseal(context, SealCredential::Nothing).map(drop);
    assert!(matches!(result, Err(SealError::HsmNotConfigured)), "the pkcs11 seal was not tried: {result:?}");
}

#[test]
fn same_shares_are_added_only_once() {
    let (mut fixture, _key) = fixture();
    let (quorum, _) = generate_shamir_seal();
    for request in [[1; 16], [2; 16]] {
        let parameters = SealParameters::Shamir { quorum: quorum.clone() };
        assert_eq!(fixture.record.add(parameters, &fixture.roots, Some(request)).expect("adds"), 2);
    }
}
