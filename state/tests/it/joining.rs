//! Join tokens end with their creator's rights, and nodes use only the seal types that the cluster allows.
#![expect(clippy::expect_used, reason = "a test that cannot be set up has failed")]

use state::{Command, JoinKind, NodeChange, NodeInfo, Proposal, Reply, SealKind};
use types::{
    AgentName, Binding, Millis, NodeId, OperatorName, Principal, Reason, Role, Scope, SpkiHash, Time, TokenId,
};

use crate::common::{Cluster, FORMED, proposal};

const NODE_TOKEN: TokenId = TokenId([1; 16]);
const AGENT_TOKEN: TokenId = TokenId([2; 16]);
const SECRET: [u8; 32] = [3; 32];

fn eve() -> OperatorName {
    OperatorName::parse("eve").expect("a name")
}

fn eve_is_admin() -> Binding {
    Binding { principal: Principal::Operator(eve()), role: Role::Admin, scope: Scope::Cluster }
}

fn enroll_eve(minutes: u64) -> Command {
    let expires = FORMED.after(Millis::from_secs(minutes * 60));
    Command::EnrolOperator { name: eve(), spki: SpkiHash([0x31; 32]), expires }
}

/// A cluster in which `eve`, an admin for ten minutes, has created a node token and an agent token.
fn with_tokens() -> Cluster {
    let mut cluster = Cluster::formed();
    cluster.ask(enroll_eve(10)).expect("enrolled");
    cluster.ask(Command::GrantRole(eve_is_admin())).expect("granted");
    let agent = JoinKind::Agent(AgentName::parse("edge").expect("a name"));
    for (id, kind) in [(NODE_TOKEN, JoinKind::Node), (AGENT_TOKEN, agent)] {
        let expires = FORMED.after(Millis::from_hours(24));
        let command = Command::CreateJoinToken { id, secret_hash: SECRET, kind, expires, delivers: Vec::new() };
        let basis = Some(cluster.state.basis(&command, Time::NEVER));
        cluster.propose(Proposal { basis, ..proposal(Principal::Operator(eve()), command) }).reply.expect("created");
    }
    cluster
}

fn join(cluster: &mut Cluster, seal: SealKind) -> Result<Reply, Reason> {
    let (peer_address, api_address) = ("a:1".to_owned(), "a:2".to_owned());
    let info = NodeInfo { spki: SpkiHash([0x32; 32]), peer_address, api_address, seals: [seal].into() };
    let command = Command::RedeemNodeToken { token: NODE_TOKEN, secret_hash: SECRET, info, learner: true };
    cluster.propose(proposal(Principal::JoinToken, command)).reply.map_err(|refusal| refusal.reason)
}

/// Whether the node token and the agent token are accepted.
fn accepted(cluster: &mut Cluster) -> [bool; 2] {
    let listed = cluster.state.usable_tokens(None, 10).items.len();
    let (spki, expires) = (SpkiHash([0x33; 32]), FORMED.after(Millis::from_days(1)));
    let command = Command::RedeemAgentToken { token: AGENT_TOKEN, secret_hash: SECRET, spki, expires };
    let agent = cluster.propose(proposal(Principal::JoinToken, command)).reply.is_ok();
    let node = join(cluster, SealKind::File).is_ok();
    assert_eq!(listed, usize::from(node) + usize::from(agent));
    [node, agent]
}

fn after(commands: Vec<Command>) -> [bool; 2] {
    let mut cluster = with_tokens();
    for command in commands {
        cluster.ask(command).expect("accepted");
    }
    accepted(&mut cluster)
}

#[test]
fn tokens_end_with_a_revocation_or_the_admin_role() {
    assert_eq!(after(vec![enroll_eve(60)]), [true, true], "a renewal keeps them");
    assert_eq!(after(vec![Command::RevokeJoinToken { id: NODE_TOKEN }]), [false, true]);
    assert_eq!(after(vec![Command::RevokeOperator { name: eve() }]), [false, false]);
    assert_eq!(after(vec![Command::RevokeRole(eve_is_admin()), Command::GrantRole(eve_is_admin())]), [false, false]);
}

#[test]
fn tokens_end_when_their_creator_expires() {
    let mut cluster = with_tokens();
    cluster.reach(FORMED.after(Millis::from_secs(11 * 60)));
    assert_eq!(accepted(&mut cluster), [false, false]);
    cluster.ask(enroll_eve(60)).expect("enrolled again");
    assert_eq!(accepted(&mut cluster), [false, false]);
}

#[test]
fn allowed_seal_types_follow_the_seals_of_the_nodes() {
    let mut cluster = with_tokens();
    assert_eq!(join(&mut cluster, SealKind::Shamir), Err(Reason::PreconditionFailed));
    let update = Command::UpdateNode { node: NodeId(1), change: NodeChange::Seals([SealKind::Shamir].into()) };
    assert!(cluster.ask(update.clone()).is_err(), "only the node itself records its seals");
    cluster.propose(proposal(Principal::Node(NodeId(1)), update)).reply.expect("recorded");
    assert_eq!(join(&mut cluster, SealKind::File), Err(Reason::PreconditionFailed));
    assert_eq!(join(&mut cluster, SealKind::Shamir), Ok(Reply::Node(NodeId(2))));
    assert!(cluster.state.check_seal_approved(NodeId(2), SealKind::Shamir).is_ok());
    assert!(cluster.state.check_seal_approved(NodeId(2), SealKind::File).is_err());
}
