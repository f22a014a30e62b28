//! Tests of admin recovery: a caller with access to a seal enrolls a new admin without changing existing operators.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use state::{Command, Effect, IdempotencyKey, OperatorCommand, Outcome, Proposal, Reply, RoleCommand, SealProof, rows};
use types::{Binding, Millis, NodeId, OperatorName, Principal, Reason, Refusal, Role, Scope, SpkiHash};

use crate::common::{Cluster, INIT_TIME, proposal, request_id, root};

const KEY: SpkiHash = SpkiHash([77; 32]);

fn name(text: &str) -> OperatorName {
    OperatorName::parse(text).expect("valid name")
}

fn recover(operator: &str, spki: SpkiHash) -> Command {
    let seal_proof = SealProof {
        node: NodeId(1),
        slot: 2,
        kind: state::SealKind::File,
        description: "shamir, shares 1, 3".to_owned(),
    };
    let expires = INIT_TIME.after(Millis::from_days(30));
    Command::Operator(OperatorCommand::Recover { name: name(operator), spki, expires, seal_proof, root_epoch: 1 })
}

fn propose_as_seal(cluster: &mut Cluster, number: u16, command: Command) -> Outcome {
    let request = Some(IdempotencyKey { id: request_id(INIT_TIME, number), body_hash: [1; 32] });
    cluster.propose(Proposal { request, ..proposal(Principal::Seal, command) })
}

fn refusal_reason(outcome: Outcome) -> Option<Reason> {
    outcome.reply.err().map(|refusal| refusal.reason)
}

#[test]
fn recovery_enrolls_one_admin_idempotently() {
    let mut cluster = Cluster::initialized();
    let before: Vec<rows::Operator> =
        cluster.state.operators(None, 10).items.into_iter().map(|(_, row)| row.clone()).collect();
    let outcome = propose_as_seal(&mut cluster, 1, recover("rescue", KEY));
    assert_eq!(outcome.reply, Ok(Reply::Done));
    assert!(outcome.effects.iter().any(|effect| matches!(effect, Effect::OperatorRecovered { .. })));
    assert_eq!(cluster.state.principal_by_spki(&KEY, cluster.state.now()), Ok(Principal::Operator(name("rescue"))));
    let bindings: Vec<Role> =
        cluster.state.bindings_of(&Principal::Operator(name("rescue"))).map(|bindings| bindings.role).collect();
    assert_eq!(bindings, [Role::Admin]);
    assert_eq!(cluster.state.recovered_admins(cluster.state.now()).collect::<Vec<_>>(), [&name("rescue")]);
    // Neither a retry nor a new request with the same key enrolls another operator.
    let hash = cluster.state.content_hash();
    assert_eq!(propose_as_seal(&mut cluster, 1, recover("rescue", KEY)).reply, Ok(Reply::Done));
    assert_eq!(propose_as_seal(&mut cluster, 2, recover("rescue", KEY)).reply, Ok(Reply::Done));
    assert_eq!(cluster.state.content_hash(), hash);
    let after: Vec<rows::Operator> =
        cluster.state.operators(None, 10).items.into_iter().map(|(_, row)| row.clone()).collect();
    assert_eq!(
        (after.len(), after.last()),
        (2, before.last()),
        "`root`, which sorts after `rescue`, should be unchanged"
    );
    assert_eq!(cluster.state.check(), Ok(()));
}

#[test]
fn seal_principal_is_required_and_only_recovers() {
    let mut cluster = Cluster::initialized();
    for actor in [Principal::LocalAdmin, Principal::Node(NodeId(1)), root(), Principal::Unauthenticated] {
        let request = Some(IdempotencyKey { id: request_id(INIT_TIME, 1), body_hash: [1; 32] });
        let outcome = cluster.propose(Proposal { request, ..proposal(actor, recover("rescue", KEY)) });
        assert_eq!(refusal_reason(outcome), Some(Reason::PermissionDenied));
    }
    let without_request_id = cluster.propose(proposal(Principal::Seal, recover("rescue", KEY)));
    assert_eq!(refusal_reason(without_request_id), Some(Reason::PermissionDenied));
    let revoke = Command::Operator(OperatorCommand::Revoke { name: name("root") });
    let outcome = cluster.execute_as(Principal::Seal, revoke);
    assert_eq!(refusal_reason(outcome), Some(Reason::PermissionDenied));
    assert_eq!(cluster.state.operators(None, 10).items.len(), 1);
}

#[test]
fn recovery_refuses_used_names_and_keys() {
    let mut cluster = Cluster::initialized();
    assert_eq!(refusal_reason(propose_as_seal(&mut cluster, 1, recover("root", KEY))), Some(Reason::AlreadyExists));
    assert_eq!(
        refusal_reason(propose_as_seal(&mut cluster, 2, recover("rescue", SpkiHash([5; 32])))),
        Some(Reason::AlreadyExists),
        "key belongs to root"
    );
    propose_as_seal(&mut cluster, 3, recover("rescue", KEY)).reply.expect("enrolls");
    let revoke = Command::Operator(OperatorCommand::Revoke { name: name("rescue") });
    cluster.execute(revoke).expect("another admin revokes the recovered admin");
    assert_eq!(cluster.state.recovered_admins(cluster.state.now()).count(), 0);
    assert_eq!(refusal_reason(propose_as_seal(&mut cluster, 4, recover("rescue", KEY))), Some(Reason::AlreadyExists));
    assert_eq!(
        refusal_reason(propose_as_seal(&mut cluster, 5, recover("again", KEY))),
        Some(Reason::PreconditionFailed),
        "key is revoked"
    );
}

fn execute_as(cluster: &mut Cluster, operator: &str, command: Command) -> Result<Reply, Refusal> {
    cluster.execute_as(Principal::Operator(name(operator)), command).reply
}

fn enroll(operator: &str, key: u8) -> Command {
    Command::Operator(OperatorCommand::Enroll {
        name: name(operator),
        spki: SpkiHash([key; 32]),
        expires: INIT_TIME.after(Millis::from_days(9)),
    })
}

fn admin_binding(operator: &str) -> Binding {
    Binding { principal: Principal::Operator(name(operator)), role: Role::Admin, scope: Scope::Cluster }
}

#[test]
fn recovery_mark_spreads_to_new_admins() {
    let mut cluster = Cluster::initialized();
    propose_as_seal(&mut cluster, 1, recover("rescue", KEY)).reply.expect("enrolls");
    // Cover an operator that was enrolled earlier, one that the recovered admin enrolls, and one whose enrollment has
    // expired.
    cluster.execute(enroll("clerk", 80)).expect("enrolls");
    let short_lived = Command::Operator(OperatorCommand::Enroll {
        name: name("gone"),
        spki: SpkiHash([82; 32]),
        expires: INIT_TIME.after(Millis(1)),
    });
    cluster.execute(short_lived).expect("enrolls");
    cluster.execute(RoleCommand::Grant(admin_binding("gone"))).expect("grants");
    execute_as(&mut cluster, "rescue", enroll("friend", 81)).expect("enrolls");
    assert_eq!(cluster.state.recovery(&name("friend")), None, "not an admin yet");
    for other in ["clerk", "friend"] {
        execute_as(&mut cluster, "rescue", Command::Role(RoleCommand::Grant(admin_binding(other)))).expect("grants");
    }
    cluster.run_for(Millis(1_000));
    execute_as(&mut cluster, "rescue", enroll("gone", 83)).expect("enrolls");
    for marked in ["clerk", "friend", "gone"] {
        let row =
            cluster.state.recovery(&name(marked)).unwrap_or_else(|| panic!("{marked} should be marked as recovered"));
        assert_eq!((row.marked_by.clone(), row.seal_proof.slot), (Some(name("rescue")), 2), "{marked}");
        let renew = Command::Operator(OperatorCommand::Enroll {
            name: name("rescue"),
            spki: KEY,
            expires: INIT_TIME.after(Millis::from_days(8)),
        });
        execute_as(&mut cluster, marked, renew).expect("should succeed");
        assert!(
            cluster.state.recovery(&name("rescue")).is_some(),
            "{marked} must not be able to clear a recovery mark"
        );
    }
    // When a recovered admin renews an existing admin, the existing admin is not marked as recovered.
    execute_as(&mut cluster, "rescue", enroll("root", 5)).expect("should succeed");
    assert_eq!(cluster.state.recovery(&name("root")), None);
    cluster.execute(enroll("friend", 81)).expect("renewal by an unmarked admin");
    assert_eq!(cluster.state.recovery(&name("friend")), None);
    assert_eq!(cluster.state.check(), Ok(()));
}

#[test]
fn recovery_requires_active_root_epoch() {
    let mut cluster = Cluster::initialized();
    for epoch in [0, 2] {
        let Command::Operator(OperatorCommand::Recover { name, spki, expires, seal_proof, .. }) =
            recover("rescue", KEY)
        else {
            return;
        };
        let other = Command::Operator(OperatorCommand::Recover { name, spki, expires, seal_proof, root_epoch: epoch });
        let number = u16::try_from(epoch).expect("small");
        assert_eq!(refusal_reason(propose_as_seal(&mut cluster, number, other)), Some(Reason::PreconditionFailed));
    }
    assert_eq!(cluster.state.operators(None, 10).items.len(), 1);
    propose_as_seal(&mut cluster, 5, recover("rescue", KEY)).reply.expect("active root epoch is accepted");
}

#[test]
fn recovery_mark_stays_until_another_admin_renews() {
    let mut cluster = Cluster::initialized();
    propose_as_seal(&mut cluster, 1, recover("rescue", KEY)).reply.expect("enrolls");
    let expires = INIT_TIME.after(Millis::from_days(60));
    let renewal = Command::Operator(OperatorCommand::Enroll { name: name("rescue"), spki: KEY, expires });
    assert!(cluster.state.recovery(&name("rescue")).is_some());
    // A recovered admin cannot clear its own recovery mark by renewing itself.
    execute_as(&mut cluster, "rescue", renewal.clone()).expect("should succeed");
    assert!(cluster.state.recovery(&name("rescue")).is_some());
    cluster.execute(renewal).expect("should succeed");
    assert_eq!(cluster.state.recovery(&name("rescue")), None);
    let binding_count = cluster.state.bindings_of(&Principal::Operator(name("rescue"))).count();
    assert_eq!(binding_count, 1, "admin role should be kept");
}
