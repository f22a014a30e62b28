//! Fuzzing entry points for `seal.json` and Shamir shares.

#![expect(clippy::expect_used, reason = "a panic in a fuzz target is a finding")]

use std::path::Path;

use crypto::Secret;
use kernel::common::data_dir::DataDir;
use kernel::keystore::root_key::Root;
use types::ClusterId;

use super::parameters::SealParameters;
use super::record::SealRecord;
use super::shamir::generate_shares;
use super::slot::{SealContext, SealCredential};
use super::{NewSeal, seal, unseal};

const CLUSTER: ClusterId = ClusterId([3; 16]);

/// Parses `bytes` as `seal.json`, calls its getters, tries to unseal it with wrong inputs, and modifies it. Returns the
/// re-encoded record.
#[must_use]
pub fn seal_record(dir: &Path, bytes: &[u8]) -> Option<Vec<u8>> {
    let mut record: SealRecord = serde_json::from_slice(bytes).ok()?;
    let dir = DataDir::open(dir).expect("opens");
    let context = SealContext { dir: &dir, cluster: CLUSTER, hsm: None, aws_kms: None };
    let wrong = Secret::from_bytes([9; 32]);
    for credential in [SealCredential::Nothing, SealCredential::ShamirKey(&wrong)] {
        assert!(unseal(&record, context, credential).is_err(), "unsealed without the right key");
    }
    let _ = (record.kind_names(), record.active_epoch(), record.epochs(), record.root_ids(), record.staged());
    for quorum in record.quorums() {
        let _ = quorum.to_wire();
        for text in ["chs1.", "chs1.AAAA"] {
            assert!(quorum.parse_share(CLUSTER, text).is_err());
        }
    }
    let again = serde_json::to_vec(&record).ok()?;
    let root = Root::generate(1).expect("locks");
    if let Ok((quorum, _)) = generate_shares(CLUSTER, 2, 2) {
        let _ = record.add(SealParameters::Shamir { quorum }, [&root], None);
    }
    let _ = record.drop_slot(1);
    Some(again)
}

/// Returns an encoded `seal.json` for each seal type that needs no HSM.
#[must_use]
pub fn write_seal_records(path: &Path) -> Vec<Vec<u8>> {
    let dir = DataDir::open(path).expect("opens");
    let root = Root::generate(1).expect("locks");
    let (quorum, _) = generate_shares(CLUSTER, 2, 3).expect("generates shares");
    let kinds = [NewSeal::Passphrase(b"correct horse battery"), NewSeal::Shamir(quorum), NewSeal::File];
    let made = kinds.into_iter().map(|with| {
        let context = SealContext { dir: &dir, cluster: CLUSTER, hsm: None, aws_kms: None };
        seal(context, vec![with], &root).expect("seals");
        let record = super::read(&dir).expect("reads").expect("seal.json exists");
        // Also remove the file seal's key file.
        for file in std::fs::read_dir(path).expect("lists") {
            std::fs::remove_file(file.expect("dir entry").path()).expect("removes");
        }
        serde_json::to_vec(&record).expect("encodes")
    });
    made.collect()
}

/// Returns true if `text` is a valid share of a seal whose shares were discarded.
#[must_use]
pub fn is_share(text: &str) -> bool {
    static QUORUM: std::sync::OnceLock<super::shamir::ShamirParams> = std::sync::OnceLock::new();
    let quorum = QUORUM.get_or_init(|| generate_shares(CLUSTER, 2, 3).expect("generates shares").0);
    quorum.parse_share(CLUSTER, text).is_ok()
}

/// Returns a well-formed share of an unrelated seal.
#[must_use]
pub fn write_share() -> Vec<u8> {
    let (_, texts) = generate_shares(CLUSTER, 2, 3).expect("generates shares");
    texts.first().map(|text| text.expose().to_vec()).unwrap_or_default()
}
