//! Tests of root key rotation. A new key becomes active only after every node has confirmed it and all keys are
//! rewrapped under it.

use crate::common::{Cluster, forced_removal, ns, proposal, refusal_reason, snapshot_bytes};
use crate::membership::join;
use state::{Command, NamespaceCommand, NamespaceSettings, Reply, RootKeyCommand, read_snapshot};
use types::{KeyId, NodeId, Principal, Reason, Refusal, RootId};

const NODE_1: NodeId = NodeId(1);
const FIRST_ROOT: RootId = RootId([1; 16]);
const OTHER_ROOT: RootId = RootId([2; 16]);

fn propose_as_node(cluster: &mut Cluster, node: NodeId, command: Command) -> Result<Reply, Refusal> {
    cluster.propose(proposal(Principal::Node(node), command)).reply
}

fn begin(cluster: &mut Cluster) -> Result<Reply, Refusal> {
    cluster.execute(RootKeyCommand::Rotate { quorum: None })
}

fn stage(cluster: &mut Cluster, epoch: u32, id: RootId) -> Result<Reply, Refusal> {
    propose_as_node(cluster, NODE_1, Command::RootKey(RootKeyCommand::Stage { epoch, id }))
}

fn confirm(cluster: &mut Cluster, node: NodeId, epoch: u32, id: RootId) -> Result<Reply, Refusal> {
    propose_as_node(cluster, node, Command::RootKey(RootKeyCommand::Confirm { node, epoch, id }))
}

fn activate(cluster: &mut Cluster, epoch: u32, id: RootId, namespaces: &[&str]) -> Result<Reply, Refusal> {
    let keks_wrapped = namespaces.iter().map(|name| (ns(name), vec![0xaa; 81])).collect();
    propose_as_node(
        cluster,
        NODE_1,
        Command::RootKey(RootKeyCommand::Activate { epoch, id, keks_wrapped, cluster_key_wrapped: vec![0xbb; 187] }),
    )
}

fn unconfirmed_nodes(cluster: &Cluster) -> Vec<NodeId> {
    cluster.state.nodes_missing_staged_root().collect()
}

#[test]
fn root_key_activates_after_all_nodes_confirm() {
    let mut cluster = Cluster::initialized();
    let two = join(&mut cluster, 2, false);
    assert_eq!((cluster.state.root_epoch(), cluster.state.root_keys()), (1, None));
    begin(&mut cluster).expect("begin root key rotation");
    assert_eq!(
        refusal_reason(confirm(&mut cluster, NODE_1, 2, FIRST_ROOT)),
        Some(Reason::PreconditionFailed),
        "key is not staged yet"
    );
    stage(&mut cluster, 2, FIRST_ROOT).expect("stage root key");
    assert_eq!(unconfirmed_nodes(&cluster), [NODE_1, two]);
    confirm(&mut cluster, NODE_1, 2, FIRST_ROOT).expect("confirm root key");
    let refusal = activate(&mut cluster, 2, FIRST_ROOT, &["default"]).expect_err("node-2 has not confirmed");
    assert!(refusal.message.ends_with("(waiting for node-2)"), "{}", refusal.message);
    assert_eq!(cluster.state.root_epoch(), 1);
    confirm(&mut cluster, two, 2, FIRST_ROOT).expect("confirm root key");
    let before = cluster.state.global_revision();
    activate(&mut cluster, 2, FIRST_ROOT, &["default"]).expect("activate root key");
    assert_eq!((cluster.state.root_epoch(), cluster.state.staged_root()), (2, None));
    assert_eq!(cluster.state.root_keys().and_then(|row| row.id), Some(FIRST_ROOT));
    let row = cluster.state.namespace(&ns("default")).expect("row exists");
    assert_eq!(row.kek_wrapped, vec![0xaa; 81]);
    assert_eq!(cluster.state.cluster().expect("row exists").key_wrapped, vec![0xbb; 187]);
    assert!(
        cluster.state.global_revision() > before,
        "activation should invalidate requests that wrapped keys under the old root key"
    );
    assert_eq!(
        refusal_reason(activate(&mut cluster, 2, FIRST_ROOT, &["default"])),
        Some(Reason::PreconditionFailed),
        "once"
    );
    cluster.state.check().expect("consistent");
}

#[test]
fn rotation_waits_for_current_nodes_only() {
    let mut cluster = Cluster::initialized();
    let two = join(&mut cluster, 2, false);
    begin(&mut cluster).expect("begin root key rotation");
    stage(&mut cluster, 2, FIRST_ROOT).expect("stage root key");
    confirm(&mut cluster, NODE_1, 2, FIRST_ROOT).expect("confirm root key");
    let three = join(&mut cluster, 3, false);
    confirm(&mut cluster, two, 2, FIRST_ROOT).expect("confirm root key");
    assert_eq!(unconfirmed_nodes(&cluster), [three]);
    assert_eq!(refusal_reason(activate(&mut cluster, 2, FIRST_ROOT, &["default"])), Some(Reason::PreconditionFailed));
    cluster.execute(forced_removal(three)).expect("remove node");
    activate(&mut cluster, 2, FIRST_ROOT, &["default"]).expect("all remaining nodes have confirmed");
}

#[test]
fn only_last_staged_key_can_activate() {
    let mut cluster = Cluster::initialized();
    begin(&mut cluster).expect("begin root key rotation");
    stage(&mut cluster, 2, FIRST_ROOT).expect("stage root key");
    stage(&mut cluster, 2, OTHER_ROOT).expect("unconfirmed key can be replaced");
    assert_eq!(refusal_reason(confirm(&mut cluster, NODE_1, 2, FIRST_ROOT)), Some(Reason::PreconditionFailed));
    confirm(&mut cluster, NODE_1, 2, OTHER_ROOT).expect("confirm root key");
    assert_eq!(
        refusal_reason(stage(&mut cluster, 2, FIRST_ROOT)),
        Some(Reason::PreconditionFailed),
        "confirmed key cannot be replaced"
    );
    assert_eq!(refusal_reason(activate(&mut cluster, 2, FIRST_ROOT, &["default"])), Some(Reason::PreconditionFailed));
    assert_eq!(refusal_reason(activate(&mut cluster, 3, OTHER_ROOT, &["default"])), Some(Reason::PreconditionFailed));
    activate(&mut cluster, 2, OTHER_ROOT, &["default"]).expect("activate root key");
}

#[test]
fn key_confirmed_only_by_removed_node_is_replaceable() {
    let mut cluster = Cluster::initialized();
    let two = join(&mut cluster, 2, false);
    begin(&mut cluster).expect("begin root key rotation");
    stage(&mut cluster, 2, FIRST_ROOT).expect("stage root key");
    confirm(&mut cluster, two, 2, FIRST_ROOT).expect("confirm root key");
    assert_eq!(refusal_reason(stage(&mut cluster, 2, OTHER_ROOT)), Some(Reason::PreconditionFailed));
    cluster.execute(forced_removal(two)).expect("remove node");
    stage(&mut cluster, 2, OTHER_ROOT).expect("no remaining node has the previous key");
    assert_eq!(unconfirmed_nodes(&cluster), [NODE_1]);
}

#[test]
fn activation_must_rewrap_every_namespace() {
    let mut cluster = Cluster::initialized();
    begin(&mut cluster).expect("begin root key rotation");
    stage(&mut cluster, 2, FIRST_ROOT).expect("stage root key");
    confirm(&mut cluster, NODE_1, 2, FIRST_ROOT).expect("confirm root key");
    let settings = NamespaceSettings::default();
    let name = ns("late");
    let id = KeyId([0x33; 16]);
    cluster
        .execute(NamespaceCommand::Create { name, id, settings, kek_wrapped: vec![1; 81] })
        .expect("create namespace");
    for namespaces in [&["default"][..], &[], &["default", "else"], &["late", "default"], &["default", "late", "x"]] {
        let refusal = activate(&mut cluster, 2, FIRST_ROOT, namespaces);
        assert_eq!(refusal_reason(refusal), Some(Reason::PreconditionFailed), "{namespaces:?}");
    }
    assert_eq!(cluster.state.namespace(&ns("late")).expect("row exists").kek_wrapped, vec![1; 81]);
    activate(&mut cluster, 2, FIRST_ROOT, &["default", "late"]).expect("activate root key");
    assert_eq!(cluster.state.namespace(&ns("late")).expect("row exists").kek_wrapped, vec![0xaa; 81]);
}

#[test]
fn rotation_is_exclusive_and_can_be_canceled() {
    let mut cluster = Cluster::initialized();
    assert_eq!(refusal_reason(cluster.execute(RootKeyCommand::CancelRotation)), Some(Reason::PreconditionFailed));
    begin(&mut cluster).expect("begin root key rotation");
    let refusal = begin(&mut cluster).expect_err("rotation is already in progress");
    assert!(refusal.message.contains("root key 2 is already in progress (waiting for node-1)"), "{}", refusal.message);
    stage(&mut cluster, 2, FIRST_ROOT).expect("stage root key");
    cluster.execute(RootKeyCommand::CancelRotation).expect("cancel rotation");
    assert_eq!(refusal_reason(confirm(&mut cluster, NODE_1, 2, FIRST_ROOT)), Some(Reason::PreconditionFailed));
    begin(&mut cluster).expect("begin a new rotation");
    assert_eq!(cluster.state.staged_root().and_then(|staged| staged.id), None, "canceled key must not be staged again");
    assert_eq!(refusal_reason(activate(&mut cluster, 2, FIRST_ROOT, &["default"])), Some(Reason::PreconditionFailed));
}

#[test]
fn rotation_steps_require_correct_principal() {
    let mut cluster = Cluster::initialized();
    let two = join(&mut cluster, 2, false);
    begin(&mut cluster).expect("begin root key rotation");
    stage(&mut cluster, 2, FIRST_ROOT).expect("stage root key");
    let forged = propose_as_node(
        &mut cluster,
        two,
        Command::RootKey(RootKeyCommand::Confirm { node: NODE_1, epoch: 2, id: FIRST_ROOT }),
    );
    assert_eq!(refusal_reason(forged), Some(Reason::PermissionDenied));
    for command in [
        Command::RootKey(RootKeyCommand::Stage { epoch: 2, id: OTHER_ROOT }),
        Command::RootKey(RootKeyCommand::Confirm { node: NODE_1, epoch: 2, id: FIRST_ROOT }),
        Command::RootKey(RootKeyCommand::Activate {
            epoch: 2,
            id: FIRST_ROOT,
            keks_wrapped: Vec::new(),
            cluster_key_wrapped: vec![1],
        }),
    ] {
        assert_eq!(
            refusal_reason(cluster.execute(command)),
            Some(Reason::PermissionDenied),
            "operators cannot propose rotation steps"
        );
    }
    assert_eq!(
        refusal_reason(propose_as_node(
            &mut cluster,
            NODE_1,
            Command::RootKey(RootKeyCommand::Rotate { quorum: None })
        )),
        Some(Reason::PermissionDenied)
    );
}

#[test]
fn staged_root_key_survives_snapshot() {
    let mut cluster = Cluster::initialized();
    begin(&mut cluster).expect("begin root key rotation");
    stage(&mut cluster, 2, FIRST_ROOT).expect("stage root key");
    confirm(&mut cluster, NODE_1, 2, FIRST_ROOT).expect("confirm root key");
    let loaded = read_snapshot(&mut snapshot_bytes(&cluster.state).as_slice()).expect("reads");
    assert_eq!((loaded.root_keys(), loaded.hash()), (cluster.state.root_keys(), cluster.state.hash()));
}
