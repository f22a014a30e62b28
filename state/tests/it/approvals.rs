//! What one admin alone may not do: counted in the entry that does it, by the signatures of others.
#![expect(clippy::expect_used, reason = "a test: what cannot be built should stop it")]

use std::collections::BTreeMap;

use crypto::sign::P256Signer;
use state::rows::QuarantineReason;
use state::{Command, JoinKind, NamespaceSettings, NodeInfo, Proposal, Reply, RequestKey};
use types::approvals::{Guarded, change_bytes, signed_bytes};
use types::limits::{
    APPROVAL_REQUEST_BYTES_MAX, APPROVAL_TTL, APPROVALS_OF_ONE_MAX, OPERATOR_SUSPENSION, OPERATOR_SUSPENSION_COOLDOWN,
    ROTATION_FLOOR_MIN,
};
use types::{
    Action, Binding, Millis, NamespaceName, OperatorName, Principal, Reason, Refusal, Revision, Role, Scope, SpkiHash,
    Time, TokenId,
};

use crate::common::{Cluster, proposal, request_id, root};

fn named(name: &str) -> OperatorName {
    OperatorName::parse(name).expect("a name")
}

/// Two admins beside the first one, with real keys.
struct Admins {
    cluster: Cluster,
    signers: BTreeMap<&'static str, P256Signer>,
}

impl Admins {
    /// So many others have to agree to whatever there is.
    fn with_rules(count: u32) -> Self {
        Self::with(every(count))
    }

    fn with(required: BTreeMap<Guarded, u32>) -> Self {
        let mut admins = Self { cluster: Cluster::formed(), signers: BTreeMap::new() };
        for name in ["alice", "bob"] {
            let signer = P256Signer::generate();
            admins.enrol(name, &signer).expect("enrolled");
            let (principal, scope) = (Principal::Operator(named(name)), Scope::Cluster);
            admins.cluster.ask(Command::GrantRole(Binding { principal, role: Role::Admin, scope })).expect("granted");
            admins.signers.insert(name, signer);
        }
        admins.cluster.ask(Command::SetApprovalRules { required: Some(required) }).expect("set");
        admins
    }

    fn enrol(&mut self, name: &str, signer: &P256Signer) -> Result<Reply, Refusal> {
        let expires = self.cluster.state.time().after(Millis::from_days(30));
        let spki = ca::spki_hash(&signer.spki_der());
        self.cluster.ask(Command::EnrolOperator { name: named(name), spki, expires })
    }

    /// As the first operator, by a request whose bytes are those.
    fn send(&mut self, action: Action, request: &[u8], command: Command) -> Result<Reply, Refusal> {
        let number = u16::try_from(self.cluster.index).expect("few entries");
        let proposal = self.decided(number, action, request, command);
        let told = self.cluster.state.check_approved(&proposal);
        let reply = self.cluster.propose(proposal).reply;
        assert!(told.is_ok() || told.err() == reply.clone().err(), "what is said beforehand is what happens");
        reply
    }

    /// The same, under a request id of that number, not proposed yet.
    fn decided(&self, number: u16, action: Action, request: &[u8], command: Command) -> Proposal {
        let id = request_id(self.cluster.state.time(), number);
        let request = Some(RequestKey { id, body: crypto::hash::sha256(&change_bytes(action, request)) });
        let basis = Some(self.cluster.state.basis(&command, Time::NEVER));
        Proposal { basis, request, ..proposal(root(), command) }
    }

    fn ask(&mut self, action: Action, request: &[u8]) -> Revision {
        match self.cluster.ask(Command::RequestApproval { action, request: request.to_vec() }) {
            Ok(Reply::Approval(asked)) => asked,
            other => unreachable!("{other:?}"),
        }
    }

    fn approve(&mut self, name: &'static str, approval: Revision) -> Result<Reply, Refusal> {
        let change = self.cluster.state.approval(approval).map_or([0; 32], |row| row.change);
        let cluster = self.cluster.state.cluster().expect("formed").id;
        let signer = self.signers.get(name).expect("an admin");
        let (spki, signature) = (signer.spki_der(), signer.sign(&signed_bytes(cluster, approval, &change)));
        self.approve_as(name, Command::Approve { approval, spki, signature })
    }

    fn approve_as(&mut self, name: &str, command: Command) -> Result<Reply, Refusal> {
        let basis = Some(self.cluster.state.basis(&command, Time::NEVER));
        self.cluster.propose(Proposal { basis, ..proposal(Principal::Operator(named(name)), command) }).reply
    }
}

fn every(count: u32) -> BTreeMap<Guarded, u32> {
    Guarded::ALL.map(|kind| (kind, count)).into()
}

fn end_of(name: &str) -> Command {
    Command::DestroyNamespace {
        name: NamespaceName::parse(name).expect("a name"),
        waiting_period: None,
        urgent: false,
        force: false,
    }
}

const DESTROY: Action = Action::DestroyNamespace;
const EXPORT: Action = Action::ExportKeyVersion;

const fn delete(approval: Revision) -> Command {
    Command::DeleteApproval { approval, by: Action::DeleteApproval }
}

/// What is proposed before a key leaves.
const fn spend(approval: Revision) -> Command {
    Command::DeleteApproval { approval, by: EXPORT }
}

fn reason(reply: Result<Reply, Refusal>) -> Option<Reason> {
    reply.err().map(|refusal| refusal.reason)
}

#[test]
fn it_takes_two_others_and_they_agree_to_one_change_once() {
    let mut admins = Admins::with_rules(2);
    let refused = admins.send(DESTROY, b"default", end_of("default"));
    assert_eq!(reason(refused), Some(Reason::ApprovalRequired));
    let asked = admins.ask(DESTROY, b"default");
    assert_eq!(admins.ask(DESTROY, b"default"), asked, "nobody is asked twice");

    admins.approve("alice", asked).expect("agrees");
    admins.approve("alice", asked).expect("and again, which is one word");
    let refused = admins.send(DESTROY, b"default", end_of("default")).expect_err("one is missing");
    assert_eq!(refused.reason, Reason::ApprovalRequired);
    assert!(refused.message.contains("1 of 2"), "{refused}");

    admins.approve("bob", asked).expect("agrees");
    assert_eq!(
        reason(admins.send(DESTROY, b"other", end_of("default"))),
        Some(Reason::ApprovalRequired),
        "another request"
    );
    admins.send(DESTROY, b"default", end_of("default")).expect("is carried out");
    // Whoever was not told asks again, and asks nobody else for what is done.
    let waits = |admins: &Admins| admins.cluster.state.approvals(None, 9, Time(0)).items.len();
    let before = admins.cluster.state.substance_hash();
    admins.send(DESTROY, b"default", end_of("default")).expect("it is so already");
    assert_eq!((admins.cluster.state.substance_hash(), waits(&admins)), (before, 0), "nothing was done, nor asked");
    let name = NamespaceName::default_namespace();
    admins.cluster.ask(Command::RestoreNamespace { name }).expect("takes nothing away");
    assert_eq!(
        reason(admins.send(DESTROY, b"default", end_of("default"))),
        Some(Reason::ApprovalRequired),
        "it was spent"
    );
    admins.cluster.state.check().expect("sound");
}

#[test]
fn a_request_that_came_before_others_agreed_is_carried_out_when_it_comes_again() {
    let mut admins = Admins::with_rules(1);
    let again = |admins: &mut Admins| {
        let proposal = admins.decided(7, DESTROY, b"default", end_of("default"));
        admins.cluster.propose(proposal).reply
    };
    assert_eq!(reason(again(&mut admins)), Some(Reason::ApprovalRequired));
    let asked = admins.ask(DESTROY, b"default");
    admins.approve("alice", asked).expect("agrees");
    again(&mut admins).expect("under the same id");
}

/// A change of a kind of its own, and what makes room for it: at first, and again once it was made.
struct Change {
    kind: Guarded,
    action: Action,
    command: Command,
    make_room: fn(&mut Cluster),
}

/// Of the kinds that no other test here is about.
fn changes() -> [Change; 5] {
    let lower = |settings| Change {
        kind: Guarded::Loosen,
        action: Action::UpdateNamespace,
        command: Command::UpdateNamespace { name: NamespaceName::default_namespace(), settings },
        make_room: raise_floors,
    };
    let usual = NamespaceSettings::default;
    let release = Command::ReleaseNamespace { name: NamespaceName::default_namespace() };
    let rekey = Command::BeginRekey { quorum: None };
    [
        lower(NamespaceSettings { rotation_floor: ROTATION_FLOOR_MIN, ..usual() }),
        lower(NamespaceSettings { waiting_period_floor: Millis::ZERO, ..usual() }),
        Change { kind: Guarded::Release, action: Action::ReleaseNamespace, command: release, make_room: restore },
        Change {
            kind: Guarded::ResetTime,
            action: Action::ResetTime,
            command: Command::ResetTime,
            make_room: run_ahead,
        },
        Change { kind: Guarded::Rekey, action: Action::Rekey, command: rekey, make_room: give_up_rekey },
    ]
}

fn raise_floors(cluster: &mut Cluster) {
    let (name, settings) = (NamespaceName::default_namespace(), NamespaceSettings::default());
    cluster.ask(Command::UpdateNamespace { name, settings }).expect("a higher floor needs nobody");
}

/// From a backup without a ledger, so that every namespace is quarantined.
fn restore(cluster: &mut Cluster) {
    let generation = cluster.state.generation().next().expect("a number");
    let spki = SpkiHash([u8::try_from(generation.get()).expect("few lives"); 32]);
    let open = Command::OpenGeneration {
        generation,
        backup: Some([0xbb; 32]),
        info: NodeInfo {
            spki,
            peer_address: "a:1".to_owned(),
            api_address: "a:2".to_owned(),
            seals: [state::SealKind::File].into(),
        },
        compromised: false,
        quarantine: Some(QuarantineReason::NoLedger),
        accounted: 0,
    };
    cluster.propose(proposal(Principal::LocalAdmin, open)).reply.expect("opens");
    // Requests of that very moment may be of the lost life, and are refused.
    cluster.reach(cluster.state.time().after(Millis(1)));
}

/// The members' clocks were half an hour ahead, and were set right.
fn run_ahead(cluster: &mut Cluster) {
    let right = cluster.state.time();
    cluster.reach(right.after(Millis::from_secs(1_800)));
    cluster.reach(right);
}

fn give_up_rekey(cluster: &mut Cluster) {
    if cluster.state.staged_root().is_some() {
        cluster.ask(Command::CancelRekey).expect("needs nobody");
    }
}

#[test]
fn each_kind_waits_for_its_own_number_and_is_done_once_as_it_was_agreed_to() {
    for Change { kind, action, command, make_room } in changes() {
        let mut admins = Admins::with(Guarded::ALL.map(|other| (other, if other == kind { 2 } else { 1 })).into());
        let waits = |admins: &mut Admins, request: &[u8], why: &str| {
            let before = admins.cluster.state.substance_hash();
            let refused = admins.send(action, request, command.clone());
            assert_eq!(reason(refused), Some(Reason::ApprovalRequired), "{command:?}: {why}");
            assert_eq!(admins.cluster.state.substance_hash(), before, "{command:?}: {why}");
        };
        make_room(&mut admins.cluster);
        waits(&mut admins, b"this", "nobody was asked");
        let asked = admins.ask(action, b"this");
        admins.approve("alice", asked).expect("agrees");
        waits(&mut admins, b"this", "one of two has agreed");
        admins.approve("bob", asked).expect("agrees");
        waits(&mut admins, b"that", "they have agreed to another request");
        admins.send(action, b"this", command.clone()).expect("is carried out");
        assert_eq!(admins.cluster.state.approval(asked), None, "{command:?}: it was spent");
        make_room(&mut admins.cluster);
        waits(&mut admins, b"this", "it was done once");
        admins.cluster.state.check().expect("sound");
    }
}

#[test]
fn a_word_counts_only_if_it_is_an_admins_own() {
    let mut admins = Admins::with_rules(1);
    let asked = admins.ask(DESTROY, b"default");
    let signer = P256Signer::generate();
    let (spki, signature) = (signer.spki_der(), signer.sign(b"anything"));
    let own = Command::Approve { approval: asked, spki: spki.clone(), signature: signature.clone() };
    assert_eq!(reason(admins.approve_as("root", own.clone())), Some(Reason::PermissionDenied), "one's own request");
    assert_eq!(reason(admins.approve_as("alice", own)), Some(Reason::InvalidArgument), "another key");
    let spki = admins.signers.get("alice").expect("an admin").spki_der();
    let forged = Command::Approve { approval: asked, spki, signature };
    assert_eq!(reason(admins.approve_as("alice", forged)), Some(Reason::InvalidSignature));
    assert_eq!(reason(admins.approve("alice", Revision(1))), Some(Reason::NotFound));

    // Whoever was an admin then and is none now does not count.
    admins.approve("alice", asked).expect("agrees");
    admins.approve_as("alice", Command::RevokeOperator { name: named("alice") }).expect("admins may revoke themselves");
    assert_eq!(reason(admins.send(DESTROY, b"default", end_of("default"))), Some(Reason::ApprovalRequired));

    // Nobody makes approvers of their own.
    let mallory = P256Signer::generate();
    admins.enrol("mallory", &mallory).expect("an operator without a role");
    let (principal, scope) = (Principal::Operator(named("mallory")), Scope::Cluster);
    let grant = admins.cluster.ask(Command::GrantRole(Binding { principal, role: Role::Admin, scope }));
    assert_eq!(reason(grant), Some(Reason::ApprovalRequired));
    let later = admins.cluster.state.time().after(Millis::from_days(31));
    while admins.cluster.state.time() < later {
        let next = admins.cluster.state.time().after(Millis::from_secs(1_800));
        admins.cluster.reach(next);
    }
    assert_eq!(
        reason(admins.enrol("bob", &P256Signer::generate())),
        Some(Reason::ApprovalRequired),
        "an admin's name with another key"
    );
}

#[test]
fn no_other_power_of_one_admin_makes_another() {
    let mut admins = Admins::with_rules(1);
    let expires = admins.cluster.state.time().after(Millis::from_hours(1));
    let token = |kind| Command::CreateJoinToken {
        id: TokenId([1; 16]),
        secret_hash: [1; 32],
        kind,
        expires,
        delivers: Vec::new(),
    };
    // A node gets the root key, and on its machine an admin is recovered.
    assert_eq!(reason(admins.cluster.ask(token(JoinKind::Node))), Some(Reason::ApprovalRequired));
    let agent = JoinKind::Agent(types::AgentName::parse("web-1").expect("a name"));
    admins.cluster.ask(token(agent)).expect("an agent gets no keys");

    // Others agree to a colleague, whose name then gets another key.
    let (carol, mallory) = (P256Signer::generate(), P256Signer::generate());
    admins.enrol("carol", &carol).expect("enrolled");
    let binding = Binding { principal: Principal::Operator(named("carol")), role: Role::Admin, scope: Scope::Cluster };
    let asked = admins.ask(Action::GrantRole, b"carol");
    admins.approve("alice", asked).expect("agrees");
    admins.cluster.ask(Command::RevokeOperator { name: named("carol") }).expect("never waits");
    admins.enrol("carol", &mallory).expect("a revoked name may have another key");
    let refused = admins.send(Action::GrantRole, b"carol", Command::GrantRole(binding.clone())).expect_err("not her");
    assert_eq!(refused.reason, Reason::ApprovalRequired);
    assert!(refused.message.contains("was enrolled again"), "{refused}");
    admins.cluster.ask(delete(asked)).expect("ended");
    let asked = admins.ask(Action::GrantRole, b"carol");
    admins.approve("bob", asked).expect("agrees to who has the name now");
    admins.send(Action::GrantRole, b"carol", Command::GrantRole(binding)).expect("granted");
}

#[test]
fn suspension_expires_and_repeating_it_needs_approval_until_the_cooldown_ends() {
    let mut admins = Admins::with_rules(1);
    let (alice, suspend) = (Principal::Operator(named("alice")), || Command::SuspendOperator { name: named("alice") });
    let start = admins.cluster.state.time();
    let renew = Command::RenewOperator { name: named("alice"), expires: start.after(Millis::from_days(300)) };
    assert_eq!(reason(admins.cluster.ask(renew.clone())), Some(Reason::ApprovalRequired));
    let asked = admins.ask(Action::RenewOperator, b"alice");
    admins.approve("bob", asked).expect("approves");
    admins.send(Action::RenewOperator, b"alice", renew).expect("renews");
    admins.cluster.ask(suspend()).expect("the first suspension needs no approval");
    let end = start.after(OPERATOR_SUSPENSION);

    admins.cluster.reach(start.after(Millis::from_secs(1_800)));
    admins.cluster.ask(suspend()).expect("repeating it changes nothing");
    assert_eq!(admins.cluster.state.suspension_end(&alice, admins.cluster.state.time()), Some(end));
    assert_eq!(admins.cluster.state.suspension_end(&alice, end), None);

    for (time, expected) in [(end, Some(Reason::ApprovalRequired)), (end.after(OPERATOR_SUSPENSION_COOLDOWN), None)] {
        while admins.cluster.state.time() < time {
            admins.cluster.reach(admins.cluster.state.time().after(Millis::from_secs(1_800)));
        }
        assert_eq!(reason(admins.cluster.ask(suspend())), expected);
    }
    admins.cluster.state.check().expect("consistent");
}

#[test]
fn letting_a_peer_unseal_a_node_needs_approval() {
    let mut admins = Admins::with_rules(1);
    let asked = admins.ask(Action::SetPeerUnseal, b"on");
    admins.approve("alice", asked).expect("approves");
    admins.send(Action::SetPeerUnseal, b"on", Command::SetPeerUnseal { on: true }).expect("turned on");
    let refused = admins.cluster.ask(Command::ApproveUnseal { node: types::NodeId(1) });
    assert_eq!(reason(refused), Some(Reason::ApprovalRequired));
}

#[test]
fn a_token_for_a_node_ends_when_rules_are_set() {
    let mut admins = Admins::with_rules(1);
    let asked = admins.ask(Action::SetApprovalRules, b"off");
    admins.approve("bob", asked).expect("agrees");
    let rules = |required| Command::SetApprovalRules { required };
    admins.send(Action::SetApprovalRules, b"off", rules(None)).expect("off");
    let expires = admins.cluster.state.time().after(Millis::from_hours(1));
    let (id, secret_hash) = (TokenId([1; 16]), [1; 32]);
    admins
        .cluster
        .ask(Command::CreateJoinToken { id, secret_hash, kind: JoinKind::Node, expires, delivers: Vec::new() })
        .expect("made");
    admins.cluster.ask(rules(Some(every(1)))).expect("set");
    let info = NodeInfo {
        spki: SpkiHash([9; 32]),
        peer_address: "a:1".to_owned(),
        api_address: "a:2".to_owned(),
        seals: [state::SealKind::File].into(),
    };
    let redeem = Command::RedeemNodeToken { token: id, secret_hash, info, learner: true };
    let redeemed = admins.cluster.propose(proposal(Principal::JoinToken, redeem)).reply;
    assert_eq!(reason(redeemed), Some(Reason::TokenRejected));
}

#[test]
fn nobody_is_asked_about_what_is_refused_all_the_same() {
    let mut admins = Admins::with_rules(1);
    let gone = NamespaceName::parse("gone").expect("a name");
    let end = Command::DestroyNamespace { name: gone, waiting_period: None, urgent: false, force: false };
    assert_eq!(reason(admins.send(DESTROY, b"gone", end)), Some(Reason::NotFound));
    let again = Command::SetApprovalRules { required: Some(every(1)) };
    admins.send(Action::SetApprovalRules, b"again", again).expect("these are the rules");
    let binding = Binding { principal: Principal::Operator(named("bob")), role: Role::Admin, scope: Scope::Cluster };
    assert_eq!(
        reason(admins.send(Action::GrantRole, b"bob", Command::GrantRole(binding))),
        Some(Reason::AlreadyExists)
    );
}

#[test]
fn an_export_spends_its_approval_once_whoever_asks_at_the_same_time_and_a_retry_spends_nothing() {
    let mut admins = Admins::with_rules(2);
    let asked = admins.ask(EXPORT, b"for us");
    admins.approve("alice", asked).expect("agrees");
    let refused = admins.send(EXPORT, b"for us", spend(asked));
    assert_eq!(reason(refused), Some(Reason::ApprovalRequired), "one of two has agreed");
    admins.approve("bob", asked).expect("agrees");
    let refused = admins.send(EXPORT, b"for others", spend(asked));
    assert_eq!(reason(refused), Some(Reason::ApprovalRequired), "they have agreed to another recipient");
    assert!(admins.cluster.state.approval(asked).is_some(), "nothing was spent");

    // Two requests, decided on the same state.
    let (first, second) =
        (admins.decided(1, EXPORT, b"for us", spend(asked)), admins.decided(2, EXPORT, b"for us", spend(asked)));
    assert_eq!(admins.cluster.propose(first.clone()).reply, Ok(Reply::Approval(asked)));
    assert_eq!(admins.cluster.state.approval(asked), None, "it was spent");
    assert_eq!(reason(admins.cluster.propose(second).reply), Some(Reason::Stale), "the other is decided again");

    let again = admins.ask(EXPORT, b"for us");
    let refused = admins.send(EXPORT, b"for us", spend(again));
    assert_eq!(reason(refused), Some(Reason::ApprovalRequired), "nobody has agreed to another export");
    admins.approve("alice", again).expect("agrees");
    admins.approve("bob", again).expect("agrees");
    assert_eq!(admins.cluster.propose(first).reply, Ok(Reply::Approval(asked)), "a retry is answered as before");
    assert!(admins.cluster.state.approval(again).is_some(), "and spends nothing more");
    admins.cluster.state.check().expect("sound");
}

#[test]
fn an_approval_ends_with_its_day() {
    let mut admins = Admins::with_rules(1);
    let asked = admins.ask(DESTROY, b"default");
    admins.approve("bob", asked).expect("agrees");
    let over = admins.cluster.state.time().after(APPROVAL_TTL);
    while admins.cluster.state.time() < over {
        let next = admins.cluster.state.time().after(Millis::from_secs(1_800)).min(over);
        admins.cluster.reach(next);
    }
    assert_eq!(reason(admins.send(DESTROY, b"default", end_of("default"))), Some(Reason::ApprovalRequired));
    assert_eq!(reason(admins.approve("alice", asked)), Some(Reason::NotFound));
    assert!(admins.ask(DESTROY, b"default") > asked);
    assert!(admins.cluster.state.approval(asked).is_none(), "what is over goes with the next");
}

#[test]
fn what_has_no_number_nobody_may_do_and_rules_can_always_change() {
    let mut admins = Admins::with_rules(1);
    let set = |required| Command::SetApprovalRules { required };
    let change = |admins: &mut Admins, request: &'static [u8], required| {
        let asked = admins.ask(Action::SetApprovalRules, request);
        admins.approve("bob", asked).expect("agrees");
        admins.send(Action::SetApprovalRules, request, set(required))
    };
    assert_eq!(reason(admins.cluster.ask(set(None))), Some(Reason::ApprovalRequired));
    assert_eq!(reason(change(&mut admins, b"a", Some(BTreeMap::new()))), Some(Reason::InvalidArgument));
    assert_eq!(
        reason(change(&mut admins, b"b", Some(every(3)))),
        Some(Reason::PreconditionFailed),
        "there are two others"
    );
    change(&mut admins, b"c", Some([(Guarded::Govern, 1), (Guarded::Destroy, 0)].into())).expect("set");
    assert_eq!(reason(admins.send(DESTROY, b"default", end_of("default"))), Some(Reason::PermissionDenied));
    change(&mut admins, b"d", None).expect("off");
    admins.send(DESTROY, b"default", end_of("default")).expect("one admin may do everything");
    let ask = Command::RequestApproval { action: DESTROY, request: Vec::new() };
    assert_eq!(reason(admins.cluster.ask(ask)), Some(Reason::PreconditionFailed));
}

#[test]
fn what_waits_for_approvals_is_bounded() {
    let mut admins = Admins::with_rules(1);
    let long = Command::RequestApproval { action: DESTROY, request: vec![0; APPROVAL_REQUEST_BYTES_MAX + 1] };
    assert_eq!(reason(admins.cluster.ask(long)), Some(Reason::LimitExceeded));
    let free = Command::RequestApproval { action: Action::CreateKey, request: Vec::new() };
    assert_eq!(reason(admins.cluster.ask(free)), Some(Reason::InvalidArgument), "it never needs any");
    let mut last = Revision::NONE;
    for number in 0..APPROVALS_OF_ONE_MAX {
        last = admins.ask(DESTROY, &number.to_be_bytes());
    }
    let more = Command::RequestApproval { action: DESTROY, request: b"more".to_vec() };
    assert_eq!(reason(admins.cluster.ask(more.clone())), Some(Reason::LimitExceeded));
    admins.cluster.ask(delete(last)).expect("ended");
    admins.cluster.ask(more).expect("there is room again");
}
