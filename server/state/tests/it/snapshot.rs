//! Tests of the snapshot format: round trips, corruption detection, and format stability.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use crate::common::{
    Cluster, INIT_TIME, entry_body, join_token, node_report, proposal, request_id, short_or_long, snapshot_bytes,
};
use expect_test::expect;
use state::{
    AgentCommand, Command, EntryCommand, JoinKind, KeyCommand, NodeReport, SnapshotError, State, read_snapshot,
};
use types::{AgentName, EntryName, KeyId, KeyName, Millis, NamespaceName, NodeId, Principal, SpkiHash, TokenId};

fn sample_state() -> State {
    let mut cluster = Cluster::initialized();
    let command = Command::Key(KeyCommand::Create {
        namespace: NamespaceName::default_namespace(),
        name: KeyName::parse("orders").expect("valid name"),
        id: KeyId([8; 16]),
        algorithm: kms::Algorithm::Aes256Gcm,
        settings: kms::KeySettings::with_rotation_period(Some(Millis::from_hours(2))),
        material: kms::WrappedMaterial::symmetric(vec![9; 81]),
    });
    cluster.execute_with_id(request_id(INIT_TIME, 1), 1, command).expect("create key");
    let name = KeyName::parse("orders").expect("valid name");
    let namespace = NamespaceName::default_namespace();
    cluster.execute(KeyCommand::SetEnabled { namespace, name, version: None, enabled: false }).expect("disabled");
    let agent = AgentName::parse("edge").expect("valid name");
    let expires = INIT_TIME.after(Millis::from_hours(1));
    for (number, kind) in [(1, JoinKind::Agent(agent.clone())), (2, JoinKind::Node)] {
        cluster.execute(join_token(number, kind, expires)).expect("create join token");
    }
    let spki = SpkiHash([0x0a; 32]);
    let redeem =
        Command::Agent(AgentCommand::RedeemToken { token: TokenId([1; 16]), secret_hash: [1; 32], spki, expires });
    cluster.propose(proposal(Principal::JoinToken, redeem)).reply.expect("enrolled");
    let body = entry_body("/ns/default/api", ca::Parent::Agent(agent.clone()));
    let namespace = NamespaceName::default_namespace();
    let name = EntryName::parse("api").expect("valid name");
    cluster.execute(EntryCommand::Create { namespace, name, body }).expect("create entry");
    cluster.execute(AgentCommand::Revoke { name: agent, ban: true }).expect("revoked");
    let report = NodeReport { audit_size: 3, audit_root: [0x0b; 32], ..node_report(NodeId(1), INIT_TIME) };
    cluster.send_report(report).reply.expect("reported");
    cluster.state
}

/// Comparing hashes or bytes cannot find a field that is never written.
#[test]
fn optional_fields_of_a_key_are_stored() {
    let state = sample_state();
    let name = KeyName::parse("orders").expect("valid name");
    let mut key = state.key(&NamespaceName::default_namespace(), &name).expect("exists").clone();
    key.exposed_through = 1;
    key.description = "Orders".to_owned();
    key.vault = Some(Box::new(kms::vault::VaultSettings { rotation_paused: true, ..Default::default() }));
    assert_eq!(state::codec::decode::<kms::Key>(&state::codec::encode(&key)).expect("decodes"), key);
}

#[test]
fn snapshot_round_trip_preserves_state() {
    for state in [State::new(), sample_state()] {
        let bytes = snapshot_bytes(&state);
        let loaded = read_snapshot(&mut bytes.as_slice()).expect("reads");
        assert_eq!(loaded.hash(), state.hash());
        assert_eq!(loaded.recomputed_hash(), state.hash());
        assert_eq!(snapshot_bytes(&loaded), bytes);
        loaded.check().expect("consistent");
    }
}

/// The reader decodes its buffers on several threads, and has only some of them in flight.
#[test]
fn large_snapshot_is_read_completely_and_checked() {
    let mut cluster = Cluster::initialized();
    for n in 0..300_u128 {
        let settings = kms::KeySettings { description: "\u{1f511}".repeat(1_024), ..kms::KeySettings::default() };
        let command = Command::Key(KeyCommand::Create {
            namespace: NamespaceName::default_namespace(),
            name: KeyName::parse(&format!("key-{n}")).expect("valid name"),
            id: KeyId(n.to_be_bytes()),
            algorithm: kms::Algorithm::Aes256Gcm,
            settings,
            material: kms::WrappedMaterial::symmetric(vec![9; 81]),
        });
        cluster.execute(command).expect("create key");
    }
    let bytes = snapshot_bytes(&cluster.state);
    assert!(bytes.len() > 20 * 64 * 1_024, "{} bytes", bytes.len());
    let loaded = read_snapshot(&mut bytes.as_slice()).expect("reads");
    assert_eq!(snapshot_bytes(&loaded), bytes);
    loaded.check().expect("consistent");
    for offset in [20, bytes.len() / 2, bytes.len() - 60] {
        let mut corrupted = bytes.clone();
        corrupted[offset] ^= 1;
        assert!(read_snapshot(&mut corrupted.as_slice()).is_err(), "flipped bit at offset {offset} was not detected");
    }
}

#[test]
fn bit_flips_and_truncation_are_detected() {
    let bytes = snapshot_bytes(&sample_state());
    // The stride is shorter than the magic bytes, the row count and the hash, so that each of them is changed.
    for offset in (0..bytes.len()).step_by(short_or_long(7, 1)) {
        let mut corrupted = bytes.clone();
        corrupted[offset] ^= 1;
        assert!(read_snapshot(&mut corrupted.as_slice()).is_err(), "flipped bit at offset {offset} was not detected");
        assert!(read_snapshot(&mut &bytes[..offset]).is_err(), "truncation at offset {offset} was not detected");
    }
    let longer = [bytes.as_slice(), &[0]].concat();
    assert!(matches!(read_snapshot(&mut longer.as_slice()), Err(SnapshotError::Trailing)));
}

/// Pins the bytes of format version 1. If the change is meant (`docs/spec/compatibility.md`), accept it with
/// `UPDATE_EXPECT=1`.
#[test]
fn golden_bytes() {
    let bytes = snapshot_bytes(&sample_state());
    let digest: String = crypto::hash::sha256(&bytes).iter().map(|byte| format!("{byte:02x}")).collect();
    let head: String = bytes.iter().take(64).map(|byte| format!("{byte:02x}")).collect();
    expect![[r#"
        3525 bytes
        sha256 36752dd3be14286741334a562d0c438d868ccd268dddcae469c6ba4070cda07d
        begins 4348595354415402000000ff0192c086a26964c41001010101010101010101010101010101ac74727573745f646f6d61696eab6578616d706c652e6f7267a473"#]].assert_eq(&format!("{} bytes\nsha256 {digest}\nbegins {head}", bytes.len()));
}
