//! Tests that join tokens become invalid when their creator loses admin rights, and that nodes only use seal types that
//! the cluster allows.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use audit::DetailValue;
use state::{
    AgentCommand, Command, JoinKind, JoinTokenCommand, NodeChange, NodeCommand, NodeInfo, OperatorCommand, Reply,
    RoleCommand, SealKind,
};
use types::{AgentName, Binding, Millis, NodeId, OperatorName, Principal, Reason, Role, Scope, SpkiHash, TokenId};

use crate::common::{Cluster, INIT_TIME, join_token, proposal, root};
use crate::detection::record;

const NODE_TOKEN: TokenId = TokenId([1; 16]);
const AGENT_TOKEN: TokenId = TokenId([2; 16]);
const SECRET: [u8; 32] = [3; 32];

fn eve() -> OperatorName {
    OperatorName::parse("eve").expect("valid name")
}

fn eve_admin_binding() -> Binding {
    Binding { principal: Principal::Operator(eve()), role: Role::Admin, scope: Scope::Cluster }
}

fn enroll_eve(minutes: u64) -> Command {
    let expires = INIT_TIME.after(Millis::from_secs(minutes * 60));
    Command::Operator(OperatorCommand::Enroll { name: eve(), spki: SpkiHash([0x31; 32]), expires })
}

/// Returns a cluster in which `eve`, an admin for ten minutes, has created a node token and an agent token.
fn cluster_with_tokens() -> Cluster {
    let mut cluster = Cluster::initialized();
    cluster.execute(enroll_eve(10)).expect("enrolled");
    cluster.execute(RoleCommand::Grant(eve_admin_binding())).expect("granted");
    let agent = JoinKind::Agent(AgentName::parse("edge").expect("valid name"));
    for (id, kind) in [(NODE_TOKEN, JoinKind::Node), (AGENT_TOKEN, agent)] {
        let expires = INIT_TIME.after(Millis::from_hours(24));
        let command = Command::JoinToken(JoinTokenCommand::Create {
            id,
            secret_hash: SECRET,
            kind,
            expires,
            allowed_namespaces: Vec::new(),
        });
        cluster.execute_as(Principal::Operator(eve()), command).reply.expect("created");
    }
    cluster
}

fn join(cluster: &mut Cluster, seal: SealKind) -> Result<Reply, Reason> {
    let peer_address = "a:1".to_owned();
    let api_address = "a:2".to_owned();
    let info = NodeInfo { spki: SpkiHash([0x32; 32]), peer_address, api_address, seals: [seal].into() };
    let command =
        Command::Node(NodeCommand::RedeemToken { token: NODE_TOKEN, secret_hash: SECRET, info, learner: true });
    cluster.propose(proposal(Principal::JoinToken, command)).reply.map_err(|refusal| refusal.reason)
}

/// Redeems the node token and the agent token, and returns whether each was accepted.
fn redeem_tokens(cluster: &mut Cluster) -> [bool; 2] {
    let listed = cluster.state.usable_tokens(None, 10).items.len();
    let spki = SpkiHash([0x33; 32]);
    let expires = INIT_TIME.after(Millis::from_days(1));
    let command = Command::Agent(AgentCommand::RedeemToken { token: AGENT_TOKEN, secret_hash: SECRET, spki, expires });
    let agent = cluster.propose(proposal(Principal::JoinToken, command)).reply.is_ok();
    let node = join(cluster, SealKind::File).is_ok();
    assert_eq!(listed, usize::from(node) + usize::from(agent));
    [node, agent]
}

fn redeem_tokens_after(commands: Vec<Command>) -> [bool; 2] {
    let mut cluster = cluster_with_tokens();
    for command in commands {
        cluster.execute(command).expect("accepted");
    }
    redeem_tokens(&mut cluster)
}

#[test]
fn revoking_token_or_creator_invalidates_token() {
    assert_eq!(
        redeem_tokens_after(vec![enroll_eve(60)]),
        [true, true],
        "renewing the creator should keep the tokens valid"
    );
    assert_eq!(
        redeem_tokens_after(vec![Command::JoinToken(JoinTokenCommand::Revoke { id: NODE_TOKEN })]),
        [false, true]
    );
    assert_eq!(redeem_tokens_after(vec![Command::Operator(OperatorCommand::Revoke { name: eve() })]), [false, false]);
    assert_eq!(
        redeem_tokens_after(vec![
            Command::Role(RoleCommand::Revoke(eve_admin_binding())),
            Command::Role(RoleCommand::Grant(eve_admin_binding()))
        ]),
        [false, false]
    );
}

#[test]
fn audit_record_counts_the_tokens_that_end_with_their_creator() {
    let mut cluster = cluster_with_tokens();
    for (command, expected) in [
        (RoleCommand::Revoke(eve_admin_binding()), Some(DetailValue::Count(2))),
        (RoleCommand::Grant(eve_admin_binding()), None),
        (RoleCommand::Revoke(eve_admin_binding()), None),
    ] {
        let event = record(cluster.execute_as(root(), command));
        assert_eq!(event.detail.get("join_tokens_revoked"), expected.as_ref());
    }
}

#[test]
fn tokens_expire_with_their_creator() {
    let mut cluster = cluster_with_tokens();
    cluster.advance_to(INIT_TIME.after(Millis::from_secs(11 * 60)));
    assert_eq!(redeem_tokens(&mut cluster), [false, false]);
    cluster.execute(enroll_eve(60)).expect("enrolled again");
    assert_eq!(redeem_tokens(&mut cluster), [false, false]);
}

#[test]
fn tokens_work_again_when_clocks_return() {
    let mut cluster = cluster_with_tokens();
    let ahead = INIT_TIME.after(Millis::from_days(300));
    cluster.set_clocks(ahead);
    assert_eq!(redeem_tokens(&mut cluster), [false, false]);
    cluster.execute(join_token(9, JoinKind::Node, ahead.after(Millis::from_hours(1)))).expect("created");
    cluster.set_clocks(INIT_TIME);
    assert_eq!(cluster.state.usable_tokens(None, 10).items.len(), 3, "none was deleted");
    cluster.run_for(Millis::from_hours(1));
    assert!(cluster.state.usable_tokens(None, 10).items.is_empty(), "the last one ends by running time");
}

#[test]
fn allowed_seal_types_follow_node_seals() {
    let mut cluster = cluster_with_tokens();
    assert_eq!(join(&mut cluster, SealKind::Shamir), Err(Reason::PreconditionFailed));
    let update =
        Command::Node(NodeCommand::Update { node: NodeId(1), change: NodeChange::Seals([SealKind::Shamir].into()) });
    assert!(cluster.execute(update.clone()).is_err(), "only the node itself records its seals");
    cluster.propose(proposal(Principal::Node(NodeId(1)), update)).reply.expect("recorded");
    assert_eq!(join(&mut cluster, SealKind::File), Err(Reason::PreconditionFailed));
    assert_eq!(join(&mut cluster, SealKind::Shamir), Ok(Reply::Node(NodeId(2))));
    assert!(cluster.state.check_seal_approved(NodeId(2), SealKind::Shamir).is_ok());
    assert!(cluster.state.check_seal_approved(NodeId(2), SealKind::File).is_err());
}
