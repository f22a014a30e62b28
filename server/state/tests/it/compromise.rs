//! Tests of the recovery from a compromised node. Wrapped keys are placeholders with a real key set prefix.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use kms::subject::SubjectKey;
use kms::{KeySettings, RotationCause, WrappedMaterial};
use state::limits::{KEYS_MARKED_PER_ENTRY, PREVIOUS_KEY_SETS_MAX};
use state::rows::{ApiRoot, CompromiseStep};
use state::{
    ApiTlsCommand, Command, CompromiseCommand, JoinKind, JoinTokenCommand, KeyCommand, KeyReplacement, NodeCommand,
    ReplacedKey, RootKeyCommand, SubjectCommand,
};
use types::{
    KeyId, KeyName, Millis, Moment, NamespaceName, NodeId, Principal, Reason, RootId, SpkiHash, SubjectHash, TokenId,
};

use crate::common::{Cluster, INIT_TIME, proposal};
use crate::membership::join;

type Outcome = Result<(), Reason>;

fn ns() -> NamespaceName {
    NamespaceName::default_namespace()
}

fn name(number: usize) -> KeyName {
    KeyName::parse(&format!("key-{number}")).expect("valid name")
}

fn wrapped(key_set: u32) -> Vec<u8> {
    kms::wrapping::with_key_set(key_set, vec![1; 81])
}

fn api_root(key_set: u32) -> ApiRoot {
    let id = SpkiHash([key_set as u8; 32]);
    ApiRoot { id, certificate: vec![1], key_wrapped: wrapped(key_set), not_after: INIT_TIME }
}

fn as_admin(cluster: &mut Cluster, command: impl Into<Command>) -> Outcome {
    cluster.execute(command).map(drop).map_err(|refusal| refusal.reason)
}

fn as_leader(cluster: &mut Cluster, command: impl Into<Command>) -> Outcome {
    cluster.propose(proposal(Principal::Node(NodeId(1)), command.into())).reply.map(drop).map_err(|error| error.reason)
}

fn step(cluster: &Cluster) -> CompromiseStep {
    cluster.state.compromise_recovery().expect("has a recovery").step.clone()
}

pub(crate) fn remove_compromised(cluster: &mut Cluster, node: NodeId) {
    let removal =
        NodeCommand::Remove { node, final_audit_size: None, copied_head: None, forced: true, compromised: true };
    assert_eq!(as_admin(cluster, removal), Ok(()));
}

fn create_join_token(cluster: &mut Cluster) -> TokenId {
    let id = TokenId([0x77; 16]);
    let expires = INIT_TIME.after(Millis::from_hours(1));
    let secret_hash = [1; 32];
    let kind = JoinKind::Node;
    let allowed_namespaces = Vec::new();
    assert_eq!(
        as_admin(cluster, JoinTokenCommand::Create { id, secret_hash, kind, expires, allowed_namespaces }),
        Ok(())
    );
    id
}

fn create_key(cluster: &mut Cluster, number: usize, key_set: u32) -> Outcome {
    let id = KeyId((number as u128 + 100).to_be_bytes());
    let material = WrappedMaterial::symmetric(wrapped(key_set));
    let algorithm = kms::Algorithm::Aes256Gcm;
    let settings = KeySettings::default();
    as_admin(cluster, KeyCommand::Create { namespace: ns(), name: name(number), id, algorithm, settings, material })
}

fn rotate_key(cluster: &mut Cluster, number: usize, key_set: u32) -> Outcome {
    let cause = RotationCause::Compromise;
    let material = WrappedMaterial::symmetric(wrapped(key_set));
    let namespace = ns();
    let name = name(number);
    as_leader(cluster, KeyCommand::AddVersion { namespace, name, expected_last_version: 1, cause, material })
}

fn start_root_rotation(cluster: &mut Cluster) -> Outcome {
    let recovery = cluster.state.compromise_recovery().expect("has a recovery").revision;
    as_leader(cluster, CompromiseCommand::RotateRootKey { recovery })
}

/// Stages a root key, and has every node confirm it. Returns the command that activates it.
fn stage_root_key(cluster: &mut Cluster) -> RootKeyCommand {
    let epoch = cluster.state.root_epoch() + 1;
    let id = RootId(u128::from(cluster.index).to_be_bytes());
    assert_eq!(as_leader(cluster, RootKeyCommand::Stage { epoch, id }), Ok(()));
    for node in cluster.state.voters() {
        let confirm = RootKeyCommand::Confirm { node, epoch, id };
        cluster.propose(proposal(Principal::Node(node), confirm.into())).reply.expect("confirms");
    }
    RootKeyCommand::Activate { epoch, id, keks_wrapped: vec![(ns(), wrapped(0))], cluster_key_wrapped: wrapped(0) }
}

fn rotate_root_key(cluster: &mut Cluster) {
    assert_eq!(start_root_rotation(cluster), Ok(()));
    let activation = stage_root_key(cluster);
    assert_eq!(as_leader(cluster, activation), Ok(()));
}

fn replacement(cluster: &Cluster) -> CompromiseCommand {
    let key = ReplacedKey { wrapped: wrapped(0), previous_wrapped: wrapped(0) };
    let key_set = cluster.state.key_set() + 1;
    CompromiseCommand::ReplaceKeys(Box::new(KeyReplacement {
        recovery: cluster.state.compromise_recovery().expect("has a recovery").revision,
        root_epoch: cluster.state.root_epoch(),
        cluster_spki: key_set.to_be_bytes().to_vec(),
        cluster_key: key.clone(),
        namespace_keys: vec![(ns(), key)],
        api_root: api_root(key_set),
    }))
}

fn replace_all_keys(cluster: &mut Cluster) -> Outcome {
    rotate_root_key(cluster);
    let command = replacement(cluster);
    as_leader(cluster, command)
}

#[test]
fn steps_run_in_order_and_end_derived_tokens() {
    let mut cluster = Cluster::initialized();
    let node = join(&mut cluster, 2, false);
    let token = create_join_token(&mut cluster);
    assert_eq!(as_leader(&mut cluster, ApiTlsCommand::Initialize(api_root(0))), Ok(()));
    assert_eq!(create_key(&mut cluster, 1, 0), Ok(()));
    remove_compromised(&mut cluster, node);
    assert!(cluster.state.token(&token).is_none());
    let too_early = replacement(&cluster);
    assert_eq!(as_leader(&mut cluster, too_early), Err(Reason::NotDue), "the root key is still exposed");
    assert_eq!(as_admin(&mut cluster, CompromiseCommand::Finish { force: true }), Err(Reason::PreconditionFailed));
    assert_eq!(as_admin(&mut cluster, ApiTlsCommand::Prepare(api_root(0))), Err(Reason::PreconditionFailed));

    create_join_token(&mut cluster);
    assert_eq!(replace_all_keys(&mut cluster), Ok(()));
    assert!(cluster.state.token(&token).is_none(), "it derives from the exposed root key too");
    assert_eq!(as_leader(&mut cluster, CompromiseCommand::MarkKeys), Ok(()));
    assert_eq!(as_admin(&mut cluster, CompromiseCommand::Finish { force: false }), Err(Reason::PreconditionFailed));
    assert_eq!([1, 1].map(|key_set| rotate_key(&mut cluster, 1, key_set)), [Ok(()), Err(Reason::NotDue)]);

    let pins = |cluster: &Cluster| {
        let previous = cluster.state.previous_cluster_keys().first().expect("has a previous key");
        (previous.is_pinnable, cluster.state.api_tls().expect("has a root").active.clone())
    };
    assert_eq!(pins(&cluster), (true, api_root(0)));
    assert_eq!(as_admin(&mut cluster, CompromiseCommand::Finish { force: false }), Ok(()));
    assert_eq!(pins(&cluster), (false, api_root(1)));
    assert_eq!(cluster.state.check(), Ok(()));
}

#[test]
fn entries_in_flight_store_nothing_under_a_replaced_key() {
    let mut cluster = Cluster::initialized();
    assert_eq!(create_key(&mut cluster, 1, 0), Ok(()));
    assert_eq!(as_admin(&mut cluster, CompromiseCommand::Start), Ok(()));
    rotate_root_key(&mut cluster);
    // An activation that was built before the replacement would bring back the old keys.
    assert_eq!(as_admin(&mut cluster, RootKeyCommand::Rotate { quorum: None }), Ok(()));
    let activation = stage_root_key(&mut cluster);
    let stale = replacement(&cluster);
    assert_eq!(as_leader(&mut cluster, stale.clone()), Err(Reason::NotDue));
    assert_eq!(as_leader(&mut cluster, activation), Ok(()));
    assert_eq!(as_leader(&mut cluster, stale), Err(Reason::NotDue));
    let command = replacement(&cluster);
    assert_eq!(as_leader(&mut cluster, command), Ok(()));
    assert_eq!(as_leader(&mut cluster, CompromiseCommand::MarkKeys), Ok(()));

    for (key_set, expected) in [(0, Err(Reason::Conflict)), (1, Ok(()))] {
        assert_eq!(create_key(&mut cluster, 2, key_set), expected);
        assert_eq!(rotate_key(&mut cluster, 1, key_set), expected);
        assert_eq!(as_leader(&mut cluster, ApiTlsCommand::Initialize(api_root(key_set))), expected);
        let keys = vec![(SubjectHash([1; 16]), SubjectKey { id: KeyId([1; 16]), wrapped: wrapped(key_set) })];
        assert_eq!(as_leader(&mut cluster, SubjectCommand::CreateOnFirstUse { namespace: ns(), keys }), expected);
    }
}

#[test]
fn second_compromise_discards_what_that_node_has_seen() {
    let mut cluster = Cluster::initialized();
    let [two, three, four] = [2, 3, 4].map(|number| join(&mut cluster, number, false));
    remove_compromised(&mut cluster, two);
    assert_eq!(start_root_rotation(&mut cluster), Ok(()));
    assert_eq!(as_admin(&mut cluster, RootKeyCommand::CancelRotation), Err(Reason::PreconditionFailed));
    let seen_by_three = stage_root_key(&mut cluster);
    remove_compromised(&mut cluster, three);
    assert_eq!(start_root_rotation(&mut cluster), Ok(()));
    assert_eq!(as_leader(&mut cluster, seen_by_three), Err(Reason::PreconditionFailed));
    let activation = stage_root_key(&mut cluster);
    assert_eq!(as_leader(&mut cluster, activation), Ok(()));

    let under_the_root_key_of_four = replacement(&cluster);
    remove_compromised(&mut cluster, four);
    assert_eq!(as_leader(&mut cluster, under_the_root_key_of_four), Err(Reason::NotDue));
    assert_eq!(step(&cluster), CompromiseStep::LeavingRaft);
    assert_eq!(cluster.state.unfinished_recovery().map(|row| row.nodes.len()), Some(3));
}

#[test]
fn keys_are_marked_in_batches_and_disabled_keys_rotate_later() {
    let mut cluster = Cluster::initialized();
    let count = KEYS_MARKED_PER_ENTRY + 1;
    (0..count).for_each(|number| assert_eq!(create_key(&mut cluster, number, 0), Ok(())));
    let set_enabled = |enabled| KeyCommand::SetEnabled { namespace: ns(), name: name(0), version: None, enabled };
    assert_eq!(as_admin(&mut cluster, set_enabled(false)), Ok(()));
    assert_eq!(as_admin(&mut cluster, CompromiseCommand::Start), Ok(()));
    assert_eq!(replace_all_keys(&mut cluster), Ok(()));
    assert_eq!(create_key(&mut cluster, count, 1), Ok(()));
    let outcomes = [(); 3].map(|()| as_leader(&mut cluster, CompromiseCommand::MarkKeys));
    assert_eq!(outcomes, [Ok(()), Ok(()), Err(Reason::NotDue)]);
    assert_eq!(cluster.state.rotations_due(Moment::start(INIT_TIME)).count(), count - 1);
    assert_eq!(as_admin(&mut cluster, set_enabled(true)), Ok(()));
    assert_eq!(cluster.state.rotations_due(Moment::start(INIT_TIME)).count(), count);
    assert_eq!(cluster.state.check(), Ok(()));
}

#[test]
fn previous_keys_are_bounded_but_removal_is_never_refused() {
    let mut cluster = Cluster::initialized();
    let node = join(&mut cluster, 2, false);
    for _ in 0..PREVIOUS_KEY_SETS_MAX {
        assert_eq!(as_admin(&mut cluster, CompromiseCommand::Start), Ok(()));
        assert_eq!(replace_all_keys(&mut cluster), Ok(()));
    }
    assert_eq!(as_admin(&mut cluster, CompromiseCommand::Start), Err(Reason::LimitExceeded));
    remove_compromised(&mut cluster, node);
    assert_eq!(replace_all_keys(&mut cluster), Err(Reason::LimitExceeded));
}
