//! Tests trust document verification and the cache's rollback protection.

use types::{ClusterId, NodeId, TrustDomain};

use super::*;
use crate::Address;
use crate::credentials::{CredentialsDir, Profile};

fn statement(sequence: u64) -> TrustStatement {
    TrustStatement {
        cluster_id: ClusterId([7; 16]),
        generation: 1,
        sequence,
        nodes: vec![TrustedNode {
            node: NodeId(1),
            spki: SpkiHash([1; 32]),
            api_address: Address::parse("127.0.0.1:7443").expect("valid address"),
            site: "east".to_owned(),
        }],
        trust_domain: TrustDomain::parse("dev.chancery").expect("valid trust domain"),
        x509_authorities: vec![vec![1, 2, 3]],
    }
}

fn pin(key: &P256Signer) -> SpkiHash {
    ca::spki_hash(&key.spki_der())
}

#[test]
fn site_that_has_no_effect_is_reported() {
    let check = |site, list| statement(1).check_site(site, &Address::parse_list(list).expect("valid addresses"));
    assert_eq!(check("east", "other:7443,127.0.0.1:7443"), Ok(()));
    assert_eq!(check("east", "tunnel:7443"), Ok(()), "one address leaves no choice");
    assert!(check("east", "a:7443,b:7443").is_err_and(|warning| warning.ends_with("such as 127.0.0.1:7443")));
    assert!(check("west", "127.0.0.1:7443").is_err_and(|warning| warning.starts_with("no node is in site `west`")));
}

#[test]
fn signed_document_round_trips() {
    let key = P256Signer::generate();
    let document = TrustDocument::verify(sign(&statement(5), &key), pin(&key)).expect("verifies");
    assert_eq!(document.statement(), &statement(5));
    assert_eq!(document.pins().collect::<Vec<_>>(), [SpkiHash([1; 32])]);
    document.check_server_listed(SpkiHash([1; 32])).expect("server is listed");
    assert!(matches!(document.check_server_listed(SpkiHash([2; 32])), Err(TrustError::ServerNotListed(_))));
}

#[test]
fn foreign_or_modified_document_is_rejected() {
    let key = P256Signer::generate();
    let other = P256Signer::generate();
    let valid = sign(&statement(5), &key);
    assert!(matches!(TrustDocument::verify(valid.clone(), pin(&other)), Err(TrustError::WrongCluster { .. })));
    // A forgery that pairs the cluster's public key with the attacker's signature.
    let forged = wire::TrustDocument { cluster_spki: key.spki_der(), ..sign(&statement(9), &other) };
    assert!(matches!(TrustDocument::verify(forged, pin(&key)), Err(TrustError::BadSignature)));
    for offset in 0..valid.statement.len() {
        let mut invalid = valid.clone();
        invalid.statement[offset] ^= 1;
        assert!(matches!(TrustDocument::verify(invalid, pin(&key)), Err(TrustError::BadSignature)), "byte {offset}");
    }
}

#[test]
fn signed_but_malformed_document_is_rejected() {
    let key = P256Signer::generate();
    let no_nodes = TrustStatement { nodes: Vec::new(), ..statement(1) };
    let too_many = TrustStatement { x509_authorities: vec![Vec::new(); 17], ..statement(1) };
    for invalid in [no_nodes, too_many] {
        assert!(matches!(TrustDocument::verify(sign(&invalid, &key), pin(&key)), Err(TrustError::Malformed(_))));
    }
}

#[test]
fn cache_rejects_older_and_stores_newer_documents() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let cache = TrustCache::new(dir.path().join("trust.json"));
    let key = P256Signer::generate();
    let document =
        |statement: TrustStatement| TrustDocument::verify(sign(&statement, &key), pin(&key)).expect("verifies");

    assert!(cache.load(pin(&key)).expect("a missing file is not an error").is_none());
    cache.store(&document(statement(5)), pin(&key)).expect("stores");
    cache.store(&document(statement(5)), pin(&key)).expect("storing the same document again succeeds");
    assert!(matches!(cache.store(&document(statement(4)), pin(&key)), Err(TrustError::Outdated { .. })));
    let restored = TrustStatement { generation: 2, ..statement(1) };
    cache.store(&document(restored), pin(&key)).expect("a later generation is newer regardless of its sequence");
    let loaded = cache.load(pin(&key)).expect("loads").expect("cached document");
    assert_eq!(loaded.statement().version(), (2, 1));
    assert!(matches!(cache.load(SpkiHash([0; 32])), Err(TrustError::WrongCluster { .. })));
}

#[test]
fn advice_after_a_rehearsal_works() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let cache = TrustCache::new(dir.path().join("trust.json"));
    let key = P256Signer::generate();
    let document =
        |statement: TrustStatement| TrustDocument::verify(sign(&statement, &key), pin(&key)).expect("verifies");
    let production = document(statement(5));
    cache.store(&document(TrustStatement { generation: 2, ..statement(1) }), pin(&key)).expect("stores");

    let error = cache.store(&production, pin(&key)).expect_err("is older").to_string();
    assert!(error.contains("delete `trust.json`"), "{error}");
    std::fs::remove_file(cache.path()).expect("removes");
    cache.store(&production, pin(&key)).expect("accepts production again");
}

#[test]
fn corrupt_cache_fails_and_is_not_deleted() {
    let dir = tempfile::tempdir().expect("create temp dir");
    let cache = TrustCache::new(dir.path().join("trust.json"));
    crate::private_file::write(cache.path(), b"{").expect("writes");
    let key = P256Signer::generate();
    assert!(matches!(cache.load(pin(&key)), Err(TrustError::Cache(_))));
    let document = TrustDocument::verify(sign(&statement(5), &key), pin(&key)).expect("verifies");
    assert!(cache.store(&document, pin(&key)).is_err());
    assert!(cache.path().exists());
}

#[test]
fn new_pin_discards_documents_of_the_old_key() {
    let base = tempfile::tempdir().expect("create temp dir");
    let dir = CredentialsDir::create(base.path().join("app")).expect("creates");
    let old = P256Signer::generate();
    let new = P256Signer::generate();
    let document = |statement: TrustStatement, key: &P256Signer| {
        TrustDocument::verify(sign(&statement, key), pin(key)).expect("verifies")
    };
    let name = "operators/app".to_owned();
    let cluster_id = ClusterId([7; 16]);
    let profile = Profile { name, cluster_id, cluster_key_hash: pin(&old), endpoints: Vec::new() };
    dir.write_profile(&profile).expect("writes");
    let forged = document(TrustStatement { generation: 1_000, ..statement(u64::MAX) }, &old);
    dir.trust_cache().store(&forged, pin(&old)).expect("stores");

    let foreign = document(TrustStatement { cluster_id: ClusterId([8; 16]), ..statement(5) }, &new);
    assert!(matches!(dir.set_pin(&profile, &foreign), Err(TrustError::WrongClusterId { .. })));
    assert_eq!(dir.profile().expect("reads").as_ref(), Some(&profile));

    let pinned = dir.set_pin(&profile, &document(statement(5), &new)).expect("pins");
    assert_eq!(dir.profile().expect("reads"), Some(Profile { cluster_key_hash: pin(&new), ..profile }));
    assert_eq!(dir.trust_cache().load(pin(&new)).expect("loads").expect("cached").statement().version(), (1, 5));
    let rollback = dir.set_pin(&pinned, &document(statement(4), &new));
    assert!(matches!(rollback, Err(TrustError::Outdated { .. })), "the same pin keeps its rollback protection");
    assert!(matches!(dir.set_pin(&pinned, &forged), Err(TrustError::ReplacedPin { .. })));
    assert_eq!(dir.profile().expect("reads"), Some(pinned));
    assert!(dir.trust_cache().load(pin(&new)).expect("loads").is_some());
}
