//! Tests of multi-admin approval. The signatures of other admins are counted when the guarded command is applied.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use std::collections::BTreeMap;

use crypto::sign::P256Signer;
use state::limits::{
    APPROVAL_TTL, APPROVALS_MAX, APPROVALS_PER_REQUESTER_MAX, HOLDS_PER_NAMESPACE_MAX, OPERATOR_SUSPENSION,
    OPERATOR_SUSPENSION_COOLDOWN, RAISED_RISKS_PER_PRINCIPAL_MAX, REQUEST_BYTES_MAX, ROTATION_PERIOD_MIN,
};
use state::rows::QuarantineReason;
use state::{
    ApprovalCommand, ApprovalStep, ClusterCommand, Command, IdempotencyKey, JoinKind, NamespaceCommand,
    NamespaceSettings, NodeCommand, OperatorCommand, PeerUnsealCommand, PlanCheck, Proposal, Reply, RequesterKind,
    RoleCommand, RootKeyCommand,
};
use types::approvals::{change_bytes, signed_bytes};
use types::{
    Action, Binding, Millis, Moment, NamespaceName, OperatorName, Principal, Reason, Refusal, Revision, Role, Scope,
    SpkiHash, Time, TokenId,
};

use crate::common::{Cluster, join_token, new_generation, node_info, proposal, refusal_reason, request_id, root};
use crate::policies::apply_policies;
use crate::roles::{binding, create_group, update_group};

fn operator_name(name: &str) -> OperatorName {
    OperatorName::parse(name).expect("valid name")
}

/// A cluster with two additional admins, `alice` and `bob`, who have real signing keys.
pub(crate) struct ApprovalFixture {
    pub(crate) cluster: Cluster,
    signers: BTreeMap<&'static str, P256Signer>,
}

impl ApprovalFixture {
    /// Requires `required` approvals in addition to the requester's.
    pub(crate) fn with_threshold(required: u32) -> Self {
        let mut fixture = Self { cluster: Cluster::initialized(), signers: BTreeMap::new() };
        for name in ["alice", "bob"] {
            let signer = P256Signer::generate();
            fixture.enroll(name, &signer).expect("enrolled");
            let principal = Principal::Operator(operator_name(name));
            let scope = Scope::Cluster;
            fixture
                .cluster
                .execute(RoleCommand::Grant(Binding { principal, role: Role::Admin, scope }))
                .expect("granted");
            fixture.signers.insert(name, signer);
        }
        fixture.cluster.execute(ApprovalCommand::SetRules { required }).expect("set");
        fixture
    }

    fn enroll(&mut self, name: &str, signer: &P256Signer) -> Result<Reply, Refusal> {
        let command = self.enrollment(name, signer);
        self.execute_approved(command)
    }

    fn enrollment(&self, name: &str, signer: &P256Signer) -> OperatorCommand {
        let expires = self.cluster.state.time().after(Millis::from_days(30));
        OperatorCommand::Enroll { name: operator_name(name), spki: ca::spki_hash(&signer.spki_der()), expires }
    }

    /// Executes `command` as the first operator, with as many signatures as the rules require.
    pub(crate) fn execute_approved(&mut self, command: impl Into<Command>) -> Result<Reply, Refusal> {
        let command: Command = command.into();
        let required = self.cluster.state.required_approvals();
        if required == 0 {
            return self.cluster.execute(command);
        }
        let action = command.action_and_resource().0;
        let request = self.cluster.index.to_be_bytes();
        let approval_id = self.request_approval(action, &request);
        for (name, _) in ["bob", "alice"].into_iter().zip(0..required) {
            self.approve(name, approval_id)?;
        }
        self.send(action, &request, command)
    }

    /// Proposes `command` as the first operator, with `request` as the request bytes.
    pub(crate) fn send(&mut self, action: Action, request: &[u8], command: Command) -> Result<Reply, Refusal> {
        let number = u16::try_from(self.cluster.index).expect("index fits in u16");
        let proposal = self.build_proposal(number, action, request, command);
        let precheck = self.cluster.state.check_approved(&proposal);
        let reply = self.cluster.propose(proposal).reply;
        assert!(precheck.is_ok() || precheck.err() == reply.clone().err(), "precheck should match the result of apply");
        reply
    }

    /// Builds the proposal that `send` would submit, with a request ID derived from `number`.
    fn build_proposal(&self, number: u16, action: Action, request: &[u8], command: Command) -> Proposal {
        let id = request_id(self.cluster.state.time(), number);
        let request = Some(IdempotencyKey { id, body_hash: crypto::hash::sha256(&change_bytes(action, request)) });
        let preconditions = Some(self.cluster.state.preconditions(&command, Time::NEVER));
        Proposal { preconditions, request, ..proposal(root(), command) }
    }

    pub(crate) fn request_approval(&mut self, action: Action, request: &[u8]) -> Revision {
        self.request_as(root(), self::request(action, request))
    }

    fn request_as(&mut self, requester: Principal, command: Command) -> Revision {
        match self.cluster.execute_as(requester, command).reply {
            Ok(Reply::Approval(approval_id)) => approval_id,
            other => unreachable!("{other:?}"),
        }
    }

    pub(crate) fn approve(&mut self, name: &'static str, approval: Revision) -> Result<Reply, Refusal> {
        let change = self.cluster.state.approval(approval).map_or([0; 32], state::rows::PendingChange::signed_hash);
        let cluster = self.cluster.state.cluster().expect("formed").id;
        let signer = self.signers.get(name).expect("known admin");
        let spki = signer.spki_der();
        let signature = signer.sign(&signed_bytes(cluster, approval, &change));
        self.approve_as(name, Command::Approval(ApprovalCommand::Approve { approval, spki, signature }))
    }

    fn approve_as(&mut self, name: &str, command: Command) -> Result<Reply, Refusal> {
        self.cluster.execute_as(Principal::Operator(operator_name(name)), command).reply
    }
}

/// Returns the command with which a break-glass admin requests approval for one call.
pub(crate) fn request(action: Action, request: &[u8]) -> Command {
    request_of(RequesterKind::Approver, action, request)
}

fn request_of(kind: RequesterKind, action: Action, request: &[u8]) -> Command {
    let steps = vec![ApprovalStep { action, request: request.to_vec(), target: None }];
    ApprovalCommand::Request { steps, is_plan: false, kind, replaces: Vec::new() }.into()
}

fn destroy_namespace(name: &str) -> Command {
    Command::Namespace(NamespaceCommand::Destroy {
        name: NamespaceName::parse(name).expect("valid name"),
        waiting_period: None,
        urgent: false,
        force: false,
    })
}

const DESTROY: Action = Action::DestroyNamespace;
const EXPORT: Action = Action::ExportKeyVersion;

const fn delete_approval(approval: Revision) -> Command {
    Command::Approval(ApprovalCommand::Delete { approval, action: Action::DeleteApproval })
}

/// Returns the command that consumes an approval before a key is exported.
const fn consume_for_export(approval: Revision) -> Command {
    Command::Approval(ApprovalCommand::Delete { approval, action: EXPORT })
}

#[test]
fn two_approvals_authorize_one_change_once() {
    let mut fixture = ApprovalFixture::with_threshold(2);
    let refused = fixture.send(DESTROY, b"default", destroy_namespace("default"));
    assert_eq!(refusal_reason(refused), Some(Reason::ApprovalRequired));
    let approval_id = fixture.request_approval(DESTROY, b"default");
    assert_eq!(
        fixture.request_approval(DESTROY, b"default"),
        approval_id,
        "duplicate request should return the same approval"
    );

    fixture.approve("alice", approval_id).expect("approves");
    fixture.approve("alice", approval_id).expect("repeated approval counts once");
    let refused = fixture.send(DESTROY, b"default", destroy_namespace("default")).expect_err("one approval is missing");
    assert_eq!(refused.reason, Reason::ApprovalRequired);
    assert!(refused.message.contains("1 of 2"), "{refused}");

    fixture.approve("bob", approval_id).expect("approves");
    assert_eq!(
        refusal_reason(fixture.send(DESTROY, b"other", destroy_namespace("default"))),
        Some(Reason::ApprovalRequired),
        "approval does not cover a different request"
    );
    fixture.send(DESTROY, b"default", destroy_namespace("default")).expect("approved change is executed");
    // A caller that missed the response can repeat the change without a new approval.
    let pending_count =
        |fixture: &ApprovalFixture| fixture.cluster.state.approvals(None, 9, fixture.cluster.state.now()).items.len();
    let before = fixture.cluster.state.content_hash();
    fixture.send(DESTROY, b"default", destroy_namespace("default")).expect("change is already in effect");
    assert_eq!(
        (fixture.cluster.state.content_hash(), pending_count(&fixture)),
        (before, 0),
        "no change and no new approval request"
    );
    let name = NamespaceName::default_namespace();
    fixture.execute_approved(NamespaceCommand::Restore { name }).expect("restores");
    assert_eq!(
        refusal_reason(fixture.send(DESTROY, b"default", destroy_namespace("default"))),
        Some(Reason::ApprovalRequired),
        "approval was consumed"
    );
    fixture.cluster.state.check().expect("valid");
}

#[test]
fn approval_works_again_when_clocks_return() {
    let mut fixture = ApprovalFixture::with_threshold(1);
    let time = fixture.cluster.state.time();
    let approval_id = fixture.request_approval(DESTROY, b"default");
    fixture.approve("alice", approval_id).expect("approves");
    fixture.cluster.set_clocks(time.after(Millis::from_days(20)));
    let refused = fixture.send(DESTROY, b"default", destroy_namespace("default"));
    assert_eq!(refusal_reason(refused), Some(Reason::ApprovalRequired));
    let meanwhile = fixture.request_approval(DESTROY, b"other");

    fixture.cluster.set_clocks(time);
    fixture.send(DESTROY, b"default", destroy_namespace("default")).expect("was not deleted");
    fixture.approve("alice", meanwhile).expect("is pending, although it is dated in the future");
    fixture.cluster.run_for(APPROVAL_TTL);
    assert_eq!(refusal_reason(fixture.approve("bob", meanwhile)), Some(Reason::NotFound));
}

#[test]
fn wrong_clocks_neither_end_a_suspension_nor_extend_it_for_long() {
    let ahead = Millis::from_days(365);
    for (before, after, length) in [(Millis::ZERO, ahead, 1), (ahead, Millis::ZERO, 2)] {
        let ApprovalFixture { mut cluster, .. } = ApprovalFixture::with_threshold(0);
        let time = cluster.state.time();
        let alice = Principal::Operator(operator_name("alice"));
        let is_suspended = |cluster: &Cluster| cluster.state.suspension_end(&alice, cluster.state.now()).is_some();
        cluster.set_clocks(time.after(before));
        cluster.execute(OperatorCommand::Suspend { name: operator_name("alice") }).expect("suspends");
        cluster.set_clocks(time.after(after));
        cluster.run_for(Millis(OPERATOR_SUSPENSION.0 * length - 1));
        assert!(is_suspended(&cluster));
        cluster.run_for(Millis(1));
        assert!(!is_suspended(&cluster));
    }
}

#[test]
fn renewal_under_slow_clocks_does_not_shorten_an_enrollment() {
    let ApprovalFixture { mut cluster, .. } = ApprovalFixture::with_threshold(0);
    let time = cluster.state.time();
    let name = operator_name("alice");
    cluster.set_clocks(time.before(Millis::from_days(365)));
    let expires = cluster.state.time().after(Millis::from_days(90));
    cluster.execute(OperatorCommand::Renew { name: name.clone(), expires }).expect("renews");
    cluster.set_clocks(time);
    assert_eq!(cluster.state.check_credential(&Principal::Operator(name), cluster.state.now()), Ok(()));
}

#[test]
fn retry_succeeds_after_approval() {
    let mut fixture = ApprovalFixture::with_threshold(1);
    let submit = |fixture: &mut ApprovalFixture| {
        let proposal = fixture.build_proposal(7, DESTROY, b"default", destroy_namespace("default"));
        fixture.cluster.propose(proposal).reply
    };
    assert_eq!(refusal_reason(submit(&mut fixture)), Some(Reason::ApprovalRequired));
    let approval_id = fixture.request_approval(DESTROY, b"default");
    fixture.approve("alice", approval_id).expect("approves");
    submit(&mut fixture).expect("retry with the same request ID");
}

/// A guarded change, and a function that prepares the cluster for it before each execution.
struct GuardedChange {
    action: Action,
    command: Command,
    prepare: fn(&mut ApprovalFixture),
}

/// Returns changes that no other test in this file covers.
fn guarded_changes() -> [GuardedChange; 4] {
    let lower = |settings| GuardedChange {
        action: Action::UpdateNamespace,
        command: Command::Namespace(NamespaceCommand::Update { name: NamespaceName::default_namespace(), settings }),
        prepare: raise_minimums,
    };
    let defaults = NamespaceSettings::default;
    let release = Command::Namespace(NamespaceCommand::Release { name: NamespaceName::default_namespace() });
    let rotate_root = Command::RootKey(RootKeyCommand::Rotate { quorum: None });
    [
        lower(NamespaceSettings { min_rotation_period: ROTATION_PERIOD_MIN, ..defaults() }),
        lower(NamespaceSettings { min_waiting_period: Millis::ZERO, ..defaults() }),
        GuardedChange { action: Action::ReleaseNamespace, command: release, prepare: restore_without_log },
        GuardedChange { action: Action::RotateRootKey, command: rotate_root, prepare: cancel_root_rotation },
    ]
}

fn raise_minimums(fixture: &mut ApprovalFixture) {
    let name = NamespaceName::default_namespace();
    let settings = NamespaceSettings::default();
    fixture.execute_approved(NamespaceCommand::Update { name, settings }).expect("raises");
}

/// Restores from a backup without a backup log, which quarantines every namespace.
fn restore_without_log(ApprovalFixture { cluster, .. }: &mut ApprovalFixture) {
    let generation = cluster.state.generation().next().expect("next generation");
    let spki = SpkiHash([u8::try_from(generation.get()).expect("generation fits in u8"); 32]);
    let new = new_generation(generation, spki, Some(QuarantineReason::NoLog));
    cluster.propose(proposal(Principal::LocalAdmin, ClusterCommand::OpenGeneration(new).into())).reply.expect("opens");
}

fn cancel_root_rotation(fixture: &mut ApprovalFixture) {
    if fixture.cluster.state.staged_root().is_some() {
        fixture.execute_approved(RootKeyCommand::CancelRotation).expect("cancels");
    }
}

#[test]
fn guarded_changes_need_every_signature() {
    for GuardedChange { action, command, prepare } in guarded_changes() {
        let mut fixture = ApprovalFixture::with_threshold(2);
        let assert_needs_approval = |fixture: &mut ApprovalFixture, request: &[u8], case: &str| {
            let before = fixture.cluster.state.content_hash();
            let refused = fixture.send(action, request, command.clone());
            assert_eq!(refusal_reason(refused), Some(Reason::ApprovalRequired), "{command:?}: {case}");
            assert_eq!(fixture.cluster.state.content_hash(), before, "{command:?}: {case}");
        };
        prepare(&mut fixture);
        assert_needs_approval(&mut fixture, b"this", "no approval was requested");
        let approval_id = fixture.request_approval(action, b"this");
        fixture.approve("alice", approval_id).expect("approves");
        assert_needs_approval(&mut fixture, b"this", "only one of two approvals");
        fixture.approve("bob", approval_id).expect("approves");
        assert_needs_approval(&mut fixture, b"that", "approvals are for a different request");
        fixture.send(action, b"this", command.clone()).expect("approved change is executed");
        assert_eq!(fixture.cluster.state.approval(approval_id), None, "{command:?}: approval should be consumed");
        prepare(&mut fixture);
        assert_needs_approval(&mut fixture, b"this", "approval was already used");
        fixture.cluster.state.check().expect("valid");
    }
}

#[test]
fn approval_requires_signature_of_current_admin() {
    let mut fixture = ApprovalFixture::with_threshold(1);
    let approval_id = fixture.request_approval(DESTROY, b"default");
    let signer = P256Signer::generate();
    let spki = signer.spki_der();
    let signature = signer.sign(b"anything");
    let with_wrong_key = Command::Approval(ApprovalCommand::Approve {
        approval: approval_id,
        spki: spki.clone(),
        signature: signature.clone(),
    });
    assert_eq!(
        refusal_reason(fixture.approve_as("root", with_wrong_key.clone())),
        Some(Reason::PermissionDenied),
        "self-approval"
    );
    assert_eq!(refusal_reason(fixture.approve_as("alice", with_wrong_key)), Some(Reason::InvalidArgument), "wrong key");
    let spki = fixture.signers.get("alice").expect("known admin").spki_der();
    let forged = Command::Approval(ApprovalCommand::Approve { approval: approval_id, spki, signature });
    assert_eq!(refusal_reason(fixture.approve_as("alice", forged)), Some(Reason::InvalidSignature));
    assert_eq!(refusal_reason(fixture.approve("alice", Revision(1))), Some(Reason::NotFound));

    // An approval no longer counts once the approver has stopped being an admin.
    fixture.approve("alice", approval_id).expect("approves");
    fixture
        .approve_as("alice", Command::Operator(OperatorCommand::Revoke { name: operator_name("alice") }))
        .expect("admins may revoke themselves");
    assert_eq!(
        refusal_reason(fixture.send(DESTROY, b"default", destroy_namespace("default"))),
        Some(Reason::ApprovalRequired)
    );

    // An admin cannot create additional approvers without approval.
    let mallory = P256Signer::generate();
    fixture.enroll("mallory", &mallory).expect("enroll operator without a role");
    let principal = Principal::Operator(operator_name("mallory"));
    let scope = Scope::Cluster;
    let grant = fixture.cluster.execute(RoleCommand::Grant(Binding { principal, role: Role::Admin, scope }));
    assert_eq!(refusal_reason(grant), Some(Reason::ApprovalRequired));
    fixture.cluster.run_for(Millis::from_days(31));
    let replace_key = fixture.enrollment("bob", &P256Signer::generate());
    assert_eq!(
        refusal_reason(fixture.cluster.execute(replace_key)),
        Some(Reason::ApprovalRequired),
        "replacing an admin's key needs approval"
    );
}

#[test]
fn one_recovery_restores_a_quorum_of_admins_and_no_more() {
    let ApprovalFixture { mut cluster, .. } = ApprovalFixture::with_threshold(1);
    let now = cluster.state.time().after(Millis::from_days(400));
    cluster.advance_to(now);
    let is_due = |item: &state::Expiry| item.kind == state::ExpiryKind::LastAdmin && item.is_due(now);
    assert!(cluster.state.expiries(cluster.state.now()).iter().any(is_due), "the warning outlasts the last admin");
    let rescue = operator_name("rescue");
    let expires = now.after(Millis::from_days(90));
    let seal_proof =
        state::SealProof { node: types::NodeId(1), slot: 0, kind: state::SealKind::File, description: String::new() };
    let command =
        OperatorCommand::Recover { name: rescue.clone(), spki: SpkiHash([77; 32]), expires, seal_proof, root_epoch: 1 };
    let request = Some(IdempotencyKey { id: request_id(now, 1), body_hash: [1; 32] });
    cluster.propose(Proposal { request, ..proposal(Principal::Seal, command.into()) }).reply.expect("recovers");
    let revive = |cluster: &mut Cluster, actor: &OperatorName, name: &str| {
        let name = operator_name(name);
        let actor = Principal::Operator(actor.clone());
        let spki = cluster.state.operator(&name).expect("an expired admin").spki;
        refusal_reason(cluster.execute_as(actor, OperatorCommand::Enroll { name, spki, expires }).reply)
    };
    let enroll_new = |cluster: &mut Cluster, byte: u8| {
        let name = operator_name(&format!("new-{byte}"));
        let spki = SpkiHash([byte; 32]);
        let actor = Principal::Operator(rescue.clone());
        refusal_reason(cluster.execute_as(actor, OperatorCommand::Enroll { name, spki, expires }).reply)
    };
    assert_eq!(enroll_new(&mut cluster, 78), None);
    assert_eq!(revive(&mut cluster, &rescue, "alice"), None);
    assert_eq!(revive(&mut cluster, &operator_name("alice"), "bob"), Some(Reason::ApprovalRequired));
    assert_eq!(revive(&mut cluster, &rescue, "bob"), None);
    assert_eq!(revive(&mut cluster, &rescue, "root"), Some(Reason::ApprovalRequired));
    assert_eq!(enroll_new(&mut cluster, 79), Some(Reason::ApprovalRequired));
    // Admins that got their own keys back are not flagged, so they can clear the flag.
    assert_eq!(cluster.state.recovered_admins(cluster.state.now()).collect::<Vec<_>>(), [&rescue]);
    let resign = OperatorCommand::Revoke { name: operator_name("bob") };
    cluster.execute_as(Principal::Operator(operator_name("bob")), resign).reply.expect("resigns");
    assert_eq!(enroll_new(&mut cluster, 79), Some(Reason::ApprovalRequired), "the waiver stays closed");
    assert!(cluster.state.approval_rules().is_some());
}

#[test]
fn single_admin_cannot_create_another_admin() {
    let mut fixture = ApprovalFixture::with_threshold(1);
    let expires = fixture.cluster.state.time().after(Millis::from_hours(1));
    let token = |kind| join_token(1, kind, expires);
    // A node join token needs approval: the new node receives the root key, so an attacker could run admin recovery on
    // that host.
    assert_eq!(refusal_reason(fixture.cluster.execute(token(JoinKind::Node))), Some(Reason::ApprovalRequired));
    let agent = JoinKind::Agent(types::AgentName::parse("web-1").expect("valid name"));
    assert_eq!(refusal_reason(fixture.cluster.execute(token(agent))), Some(Reason::ApprovalRequired));

    // A role grant is approved, and then the grantee's name is enrolled with a different key.
    let carol = P256Signer::generate();
    let mallory = P256Signer::generate();
    fixture.enroll("carol", &carol).expect("enrolled");
    let binding =
        Binding { principal: Principal::Operator(operator_name("carol")), role: Role::Admin, scope: Scope::Cluster };
    let approval_id = fixture.request_approval(Action::GrantRole, b"carol");
    fixture.approve("alice", approval_id).expect("approves");
    fixture.execute_approved(OperatorCommand::Revoke { name: operator_name("carol") }).expect("revoked");
    fixture.enroll("carol", &mallory).expect("a revoked name can be enrolled with a new key");
    let refused = fixture
        .send(Action::GrantRole, b"carol", Command::Role(RoleCommand::Grant(binding.clone())))
        .expect_err("approval was for the previous key");
    assert_eq!(refused.reason, Reason::ApprovalRequired);
    assert!(refused.message.contains("was enrolled or re-enrolled after"), "{refused}");
    fixture.cluster.execute(delete_approval(approval_id)).expect("ended");
    let approval_id = fixture.request_approval(Action::GrantRole, b"carol");
    fixture.approve("bob", approval_id).expect("approve the current enrollment");
    fixture.send(Action::GrantRole, b"carol", Command::Role(RoleCommand::Grant(binding))).expect("granted");
}

#[test]
fn cluster_policies_and_groups_need_approval() {
    let mut fixture = ApprovalFixture::with_threshold(1);
    let grant = binding("groups/sre admin cluster");
    let expires = fixture.cluster.state.time().after(Millis(60_000));
    let changes: [(Action, Command); 5] = [
        (Action::ApplyPolicies, apply_policies(Some("default"), &[("a", "text")], &[])),
        (Action::ApplyPolicies, apply_policies(None, &[("a", "text")], &[])),
        (Action::CreateGroup, create_group("sre", &[]).into()),
        (Action::GrantRole, RoleCommand::GrantUntil(grant, expires).into()),
        (Action::UpdateGroup, update_group("sre", &["operators/bob"], &[]).into()),
    ];
    for (action, command) in changes {
        assert_eq!(refusal_reason(fixture.send(action, b"x", command.clone())), Some(Reason::ApprovalRequired));
        let approval_id = fixture.request_approval(action, b"x");
        fixture.approve("alice", approval_id).expect("approves");
        fixture.send(action, b"x", command).expect("approved");
    }
}

#[test]
fn admin_through_a_group_is_no_way_around_approvals() {
    let mut fixture = ApprovalFixture::with_threshold(1);
    let signer = P256Signer::generate();
    fixture.enroll("carol", &signer).expect("enrolled");
    let approved = |fixture: &mut ApprovalFixture, action: Action, command: Command| {
        let approval_id = fixture.request_approval(action, b"x");
        fixture.approve("alice", approval_id).expect("approves");
        fixture.send(action, b"x", command).expect("approved");
    };
    approved(&mut fixture, Action::CreateGroup, create_group("sre", &["operators/carol"]).into());
    approved(&mut fixture, Action::GrantRole, RoleCommand::Grant(binding("groups/sre admin cluster")).into());
    fixture.signers.insert("carol", signer);

    // She can neither count as a requester, approve nor delete, and extending her credential needs approval.
    let approval_id = fixture.request_approval(DESTROY, b"default");
    assert_eq!(refusal_reason(fixture.approve_as("carol", request(DESTROY, b""))), Some(Reason::PermissionDenied));
    assert_eq!(refusal_reason(fixture.approve("carol", approval_id)), Some(Reason::PermissionDenied));
    assert_eq!(
        refusal_reason(fixture.approve_as("carol", delete_approval(approval_id))),
        Some(Reason::PermissionDenied)
    );
    let expires = fixture.cluster.state.time().after(Millis::from_days(60));
    let renew = OperatorCommand::Renew { name: operator_name("carol"), expires };
    assert_eq!(refusal_reason(fixture.cluster.execute(renew)), Some(Reason::ApprovalRequired));

    // An approved member's name is enrolled with another key before it is added.
    fixture.enroll("dave", &P256Signer::generate()).expect("enrolled");
    let approval_id = fixture.request_approval(Action::UpdateGroup, b"dave");
    fixture.approve("alice", approval_id).expect("approves");
    fixture.execute_approved(OperatorCommand::Revoke { name: operator_name("dave") }).expect("revoked");
    fixture.enroll("dave", &P256Signer::generate()).expect("enrolled again");
    let add = update_group("sre", &["operators/dave"], &[]).into();
    let refused = fixture.send(Action::UpdateGroup, b"dave", add).expect_err("approval was for the previous key");
    assert!(refused.message.contains("was enrolled or re-enrolled after"), "{refused}");
}

#[test]
fn one_admin_cannot_lock_out_an_approver_by_its_risk_level() {
    let mut fixture = ApprovalFixture::with_threshold(1);
    fixture.enroll("carol", &P256Signer::generate()).expect("enrolled");
    for (name, risk, expected) in [
        ("alice", types::RiskLevel::Medium, Some(Reason::PreconditionFailed)),
        ("alice", types::RiskLevel::High, Some(Reason::PreconditionFailed)),
        ("carol", types::RiskLevel::High, None),
        ("carol", types::RiskLevel::Medium, Some(Reason::ApprovalRequired)),
    ] {
        let set = state::SignalCommand::SetRisk { principal: Principal::Operator(operator_name(name)), risk };
        assert_eq!(refusal_reason(fixture.cluster.execute(set)), expected, "{name}");
    }
}

#[test]
fn size_of_pending_approvals_is_limited() {
    let mut fixture = ApprovalFixture::with_threshold(1);
    for byte in 0..7 {
        fixture.request_approval(Action::ApplyPolicies, &vec![byte; REQUEST_BYTES_MAX]);
    }
    let extra = request(DESTROY, &vec![7; REQUEST_BYTES_MAX]);
    assert_eq!(refusal_reason(fixture.cluster.execute(extra.clone())), Some(Reason::LimitExceeded));
    fixture.approve_as("alice", extra).expect("each admin has its own limit");
}

#[test]
fn clocks_that_expire_an_approver_do_not_skip_the_cooldown() {
    let mut fixture = ApprovalFixture::with_threshold(1);
    let suspend = || Command::Operator(OperatorCommand::Suspend { name: operator_name("alice") });
    fixture.cluster.execute(suspend()).expect("the first suspension needs no approval");
    fixture.cluster.run_for(Millis(OPERATOR_SUSPENSION.0 * 2));
    let alice = fixture.cluster.state.operator(&operator_name("alice")).expect("exists");
    fixture.cluster.set_clocks(alice.expires.wall());
    assert_eq!(refusal_reason(fixture.cluster.execute(suspend())), Some(Reason::ApprovalRequired));
}

#[test]
fn repeated_suspension_needs_approval_during_cooldown() {
    let mut fixture = ApprovalFixture::with_threshold(1);
    let alice = Principal::Operator(operator_name("alice"));
    let suspend = || Command::Operator(OperatorCommand::Suspend { name: operator_name("alice") });
    let start = fixture.cluster.state.time();
    let renew = Command::Operator(OperatorCommand::Renew {
        name: operator_name("alice"),
        expires: start.after(Millis::from_days(300)),
    });
    assert_eq!(refusal_reason(fixture.cluster.execute(renew.clone())), Some(Reason::ApprovalRequired));
    let approval_id = fixture.request_approval(Action::RenewOperator, b"alice");
    fixture.approve("bob", approval_id).expect("approves");
    fixture.send(Action::RenewOperator, b"alice", renew).expect("renews");
    fixture.cluster.execute(suspend()).expect("the first suspension needs no approval");
    let end = start.after(OPERATOR_SUSPENSION);

    fixture.cluster.advance_to(start.after(Millis::from_secs(1_800)));
    fixture.cluster.execute(suspend()).expect("repeating it changes nothing");
    assert_eq!(fixture.cluster.state.suspension_end(&alice, fixture.cluster.state.now()), Some(end));
    assert_eq!(fixture.cluster.state.suspension_end(&alice, Moment::start(end)), None);

    for (time, expected) in [(end, Some(Reason::ApprovalRequired)), (end.after(OPERATOR_SUSPENSION_COOLDOWN), None)] {
        fixture.cluster.advance_to(time);
        assert_eq!(refusal_reason(fixture.cluster.execute(suspend())), expected);
    }
    fixture.cluster.state.check().expect("consistent");
}

#[test]
fn peer_unseal_grant_needs_approval() {
    let mut fixture = ApprovalFixture::with_threshold(1);
    let approval_id = fixture.request_approval(Action::SetPeerUnseal, b"on");
    fixture.approve("alice", approval_id).expect("approves");
    fixture
        .send(Action::SetPeerUnseal, b"on", Command::PeerUnseal(PeerUnsealCommand::SetEnabled { enabled: true }))
        .expect("turn on peer unseal");
    let refused = fixture.cluster.execute(PeerUnsealCommand::Approve { node: types::NodeId(1) });
    assert_eq!(refusal_reason(refused), Some(Reason::ApprovalRequired));
}

#[test]
fn setting_rules_invalidates_node_join_tokens() {
    let mut fixture = ApprovalFixture::with_threshold(1);
    let approval_id = fixture.request_approval(Action::SetApprovalRules, b"off");
    fixture.approve("bob", approval_id).expect("approves");
    let rules = |required| Command::Approval(ApprovalCommand::SetRules { required });
    fixture.send(Action::SetApprovalRules, b"off", rules(0)).expect("should succeed");
    let expires = fixture.cluster.state.time().after(Millis::from_hours(1));
    let id = TokenId([1; 16]);
    let secret_hash = [1; 32];
    fixture.cluster.execute(join_token(1, JoinKind::Node, expires)).expect("created");
    fixture.cluster.execute(rules(1)).expect("set");
    let info = node_info(SpkiHash([9; 32]));
    let redeem = Command::Node(NodeCommand::RedeemToken { token: id, secret_hash, info, learner: true });
    let redeemed = fixture.cluster.propose(proposal(Principal::JoinToken, redeem)).reply;
    assert_eq!(refusal_reason(redeemed), Some(Reason::TokenRejected));
}

#[test]
fn invalid_or_redundant_changes_skip_approval() {
    let mut fixture = ApprovalFixture::with_threshold(1);
    let missing = NamespaceName::parse("gone").expect("valid name");
    let destroy = Command::Namespace(NamespaceCommand::Destroy {
        name: missing,
        waiting_period: None,
        urgent: false,
        force: false,
    });
    assert_eq!(refusal_reason(fixture.send(DESTROY, b"gone", destroy)), Some(Reason::NotFound));
    let same_rules = Command::Approval(ApprovalCommand::SetRules { required: 1 });
    fixture.send(Action::SetApprovalRules, b"again", same_rules).expect("unchanged rules need no approval");
    let binding =
        Binding { principal: Principal::Operator(operator_name("bob")), role: Role::Admin, scope: Scope::Cluster };
    assert_eq!(
        refusal_reason(fixture.send(Action::GrantRole, b"bob", Command::Role(RoleCommand::Grant(binding)))),
        Some(Reason::AlreadyExists)
    );
}

#[test]
fn export_consumes_approval_exactly_once() {
    let mut fixture = ApprovalFixture::with_threshold(2);
    let approval_id = fixture.request_approval(EXPORT, b"for us");
    fixture.approve("alice", approval_id).expect("approves");
    let refused = fixture.send(EXPORT, b"for us", consume_for_export(approval_id));
    assert_eq!(refusal_reason(refused), Some(Reason::ApprovalRequired), "only one of two approvals");
    fixture.approve("bob", approval_id).expect("approves");
    let refused = fixture.send(EXPORT, b"for others", consume_for_export(approval_id));
    assert_eq!(refusal_reason(refused), Some(Reason::ApprovalRequired), "approvals are for a different recipient");
    assert!(fixture.cluster.state.approval(approval_id).is_some(), "approval should not be consumed");

    // Two concurrent requests are authorized against the same state.
    let first = fixture.build_proposal(1, EXPORT, b"for us", consume_for_export(approval_id));
    let second = fixture.build_proposal(2, EXPORT, b"for us", consume_for_export(approval_id));
    assert_eq!(fixture.cluster.propose(first.clone()).reply, Ok(Reply::Approval(approval_id)));
    assert_eq!(fixture.cluster.state.approval(approval_id), None, "approval should be consumed");
    assert_eq!(
        refusal_reason(fixture.cluster.propose(second).reply),
        Some(Reason::Conflict),
        "second request must be authorized again"
    );

    let second_approval = fixture.request_approval(EXPORT, b"for us");
    let refused = fixture.send(EXPORT, b"for us", consume_for_export(second_approval));
    assert_eq!(refusal_reason(refused), Some(Reason::ApprovalRequired), "second export is not approved");
    fixture.approve("alice", second_approval).expect("approves");
    fixture.approve("bob", second_approval).expect("approves");
    assert_eq!(
        fixture.cluster.propose(first).reply,
        Ok(Reply::Approval(approval_id)),
        "retry should get the original response"
    );
    assert!(fixture.cluster.state.approval(second_approval).is_some(), "retry should not consume another approval");
    fixture.cluster.state.check().expect("valid");
}

#[test]
fn approval_expires_after_ttl() {
    let mut fixture = ApprovalFixture::with_threshold(1);
    let approval_id = fixture.request_approval(DESTROY, b"default");
    fixture.approve("bob", approval_id).expect("approves");
    fixture.cluster.run_for(APPROVAL_TTL);
    assert_eq!(
        refusal_reason(fixture.send(DESTROY, b"default", destroy_namespace("default"))),
        Some(Reason::ApprovalRequired)
    );
    assert_eq!(refusal_reason(fixture.approve("alice", approval_id)), Some(Reason::NotFound));
    assert!(fixture.request_approval(DESTROY, b"default") > approval_id);
    assert!(fixture.cluster.state.approval(approval_id).is_none(), "a new request should prune expired approvals");
}

#[test]
fn rules_change_only_with_approval_and_enough_admins() {
    let mut fixture = ApprovalFixture::with_threshold(1);
    let set = |required| Command::Approval(ApprovalCommand::SetRules { required });
    let change = |fixture: &mut ApprovalFixture, request: &'static [u8], required| {
        let approval_id = fixture.request_approval(Action::SetApprovalRules, request);
        fixture.approve("bob", approval_id).expect("approves");
        fixture.send(Action::SetApprovalRules, request, set(required))
    };
    assert_eq!(refusal_reason(fixture.cluster.execute(set(0))), Some(Reason::ApprovalRequired));
    assert_eq!(refusal_reason(change(&mut fixture, b"a", 3)), Some(Reason::PreconditionFailed), "only three admins");
    change(&mut fixture, b"b", 0).expect("change should succeed");
    assert!(
        fixture.cluster.state.approvals(None, 9, fixture.cluster.state.now()).items.is_empty(),
        "old signatures must not count again"
    );
    fixture.send(DESTROY, b"default", destroy_namespace("default")).expect("no approval is needed without rules");
    assert_eq!(refusal_reason(fixture.cluster.execute(request(DESTROY, b""))), Some(Reason::PreconditionFailed));
}

#[test]
fn error_names_the_way_out_when_too_few_admins_remain() {
    let mut fixture = ApprovalFixture::with_threshold(2);
    let approval_id = fixture.request_approval(Action::RevokeOperator, b"bob");
    fixture.approve("alice", approval_id).expect("approves");
    let delete = fixture.approve_as("bob", delete_approval(approval_id));
    assert_eq!(refusal_reason(delete), Some(Reason::PermissionDenied), "an admin cannot block its own removal");
    fixture.approve("bob", approval_id).expect("approves");
    let revoke = OperatorCommand::Revoke { name: operator_name("bob") };
    fixture.send(Action::RevokeOperator, b"bob", revoke.into()).expect("revokes");
    let refused = fixture.cluster.execute(request(DESTROY, b"default")).expect_err("three admins are needed");
    assert!(refused.message.contains("chancery auth operator recover"), "{refused}");
}

#[test]
fn pending_approvals_are_limited() {
    let mut fixture = ApprovalFixture::with_threshold(1);
    let oversized = request(DESTROY, &vec![0; REQUEST_BYTES_MAX + 1]);
    assert_eq!(refusal_reason(fixture.cluster.execute(oversized)), Some(Reason::LimitExceeded));
    assert_eq!(
        refusal_reason(fixture.cluster.execute(request(Action::DisableKey, b""))),
        Some(Reason::InvalidArgument),
        "this action never needs approval"
    );
    // Tenants fill their capacity, and leave that of the admins.
    let tenant = |number: usize| workload(&format!("tenant-{}", number / APPROVALS_PER_REQUESTER_MAX));
    let tenant_request = |number: usize| request_of(RequesterKind::Other, DESTROY, &number.to_be_bytes());
    for number in 0..APPROVALS_MAX {
        fixture.request_as(tenant(number), tenant_request(number));
    }
    let refused = fixture.cluster.execute_as(tenant(APPROVALS_MAX), tenant_request(APPROVALS_MAX)).reply;
    assert_eq!(refusal_reason(refused), Some(Reason::LimitExceeded));
    let mut last = Revision::NONE;
    for number in 0..APPROVALS_PER_REQUESTER_MAX {
        last = fixture.request_approval(DESTROY, &number.to_be_bytes());
    }
    let extra = request(DESTROY, b"more");
    assert_eq!(refusal_reason(fixture.cluster.execute(extra.clone())), Some(Reason::LimitExceeded));
    fixture.cluster.execute(delete_approval(last)).expect("ended");
    fixture.cluster.execute(extra).expect("below the limit again");
}

#[test]
fn one_admin_gets_a_share_of_holds_and_risk_levels() {
    let ApprovalFixture { mut cluster, .. } = ApprovalFixture::with_threshold(1);
    let hold = |number: usize| state::HoldCommand::Create {
        namespace: NamespaceName::default_namespace(),
        name: types::HoldName::parse(&format!("case-{number}")).expect("valid name"),
        subject: None,
        reason: "litigation".to_owned(),
    };
    let set_high = |principal| state::SignalCommand::SetRisk { principal, risk: types::RiskLevel::High };
    let raise = |number: usize| set_high(workload(&format!("app-{number}")));
    let unknown = Principal::parse("spiffe://example.org/ns/unknown/app").expect("valid principal");
    assert_eq!(refusal_reason(cluster.execute(set_high(unknown))), Some(Reason::NotFound));

    let holds = HOLDS_PER_NAMESPACE_MAX / 2;
    let risks = RAISED_RISKS_PER_PRINCIPAL_MAX;
    for command in (0..holds).map(hold).map(Command::from).chain((0..risks).map(raise).map(Command::from)) {
        cluster.execute(command).expect("is within the share");
    }
    assert_eq!(refusal_reason(cluster.execute(hold(holds))), Some(Reason::LimitExceeded));
    assert_eq!(refusal_reason(cluster.execute(raise(risks))), Some(Reason::ApprovalRequired));
    let bob = Principal::Operator(operator_name("bob"));
    cluster.execute_as(bob.clone(), hold(holds)).reply.expect("has a share of its own");
    cluster.execute_as(bob, raise(risks)).reply.expect("has a share of its own");
}

fn workload(name: &str) -> Principal {
    Principal::parse(&format!("spiffe://example.org/ns/default/{name}")).expect("valid principal")
}

/// A step of a plan. Its request bytes are the command's encoding.
type PlanStep = (Action, Command);

/// Creates a group, changes it, grants it a role, and changes the policies.
fn plan() -> [PlanStep; 4] {
    [
        (Action::CreateGroup, create_group("sre", &[]).into()),
        (Action::UpdateGroup, update_group("sre", &["operators/bob"], &[]).into()),
        (Action::GrantRole, RoleCommand::Grant(binding("groups/sre auditor cluster")).into()),
        (Action::ApplyPolicies, apply_policies(None, &[("a", "text")], &[])),
    ]
}

impl ApprovalFixture {
    /// Builds the proposal of a step. Only the workload `ci` is a deployer.
    fn step_proposal(&self, actor: &Principal, (action, command): &PlanStep) -> Proposal {
        let number = u16::try_from(self.cluster.index).expect("index fits in u16");
        let mut proposal =
            self.build_proposal(number, *action, &state::codec::encode_command(command), command.clone());
        proposal.actor = actor.clone();
        proposal.origin.is_deployer = *actor == workload("ci");
        proposal
    }

    fn execute_step(&mut self, actor: &Principal, step: &PlanStep) -> state::Outcome {
        let proposal = self.step_proposal(actor, step);
        self.cluster.propose(proposal)
    }

    fn execute_plan(&mut self, actor: &Principal, approval: Revision, steps: &[PlanStep]) -> state::Outcome {
        let steps = self.validate(actor, steps).commands;
        self.cluster.execute_as(actor.clone(), ApprovalCommand::Execute { approval, steps })
    }

    fn validate(&self, actor: &Principal, steps: &[PlanStep]) -> PlanCheck {
        let mut check = PlanCheck::new(&self.cluster.state, steps.len());
        for step in steps {
            let proposal = self.step_proposal(actor, step);
            check.run(step.0, state::codec::encode_command(&step.1), &proposal).expect("the step is valid");
        }
        check
    }

    /// Requests a plan as the first operator, and has Alice approve it.
    fn approved_plan(&mut self, steps: &[PlanStep]) -> Revision {
        let steps = self.validate(&root(), steps).steps;
        let kind = RequesterKind::Approver;
        let request = ApprovalCommand::Request { steps, is_plan: true, kind, replaces: Vec::new() };
        let approval_id = self.request_as(root(), request.into());
        self.approve("alice", approval_id).expect("approves");
        approval_id
    }
}

#[test]
fn plan_takes_effect_only_as_a_whole() {
    let mut fixture = ApprovalFixture::with_threshold(1);
    let steps = plan();
    let ci = workload("ci");
    let bob = Principal::Operator(operator_name("bob"));
    let [prefix @ .., _] = &steps;
    assert!(fixture.validate(&root(), &steps).requires_approval);
    let approval_id = fixture.approved_plan(&steps);
    let before = fixture.cluster.state.content_hash();
    let [first, ..] = &steps;
    assert_eq!(refusal_reason(fixture.execute_step(&root(), first).reply), Some(Reason::ApprovalRequired));
    assert_eq!(refusal_reason(fixture.execute_plan(&root(), approval_id, prefix).reply), Some(Reason::Conflict));
    let by_other = fixture.execute_plan(&bob, approval_id, &steps).reply;
    assert_eq!(refusal_reason(by_other), Some(Reason::NotFound), "neither requester nor deployer");
    assert_eq!(fixture.cluster.state.content_hash(), before);

    assert_eq!(fixture.validate(&ci, &steps).matches, [(approval_id, false)]);
    assert_eq!(fixture.validate(&bob, &steps).matches, []);
    assert_eq!(fixture.validate(&ci, prefix).matches, [], "a part of the plan is another plan");
    let outcome = fixture.execute_plan(&ci, approval_id, &steps);
    outcome.reply.expect("the plan's own changes do not make it void");
    assert_eq!(outcome.step_records.len(), steps.len());
    for (leaf, (action, _)) in outcome.step_records.into_iter().zip(&steps) {
        let record = String::from_utf8(leaf.bytes).expect("is JSON");
        for expected in [action.as_str(), &format!("approvals/{}", approval_id.0), "root alice"] {
            assert!(record.contains(expected), "{record}");
        }
    }
    assert_eq!(fixture.cluster.state.approval(approval_id), None);
    assert_eq!(fixture.cluster.state.approval_steps(approval_id).count(), 0);
    fixture.cluster.state.check().expect("valid");
}

/// Otherwise a requester could make the step that restricts access fail, and keep what the earlier steps granted.
#[test]
fn plan_whose_last_step_is_void_changes_nothing() {
    let mut fixture = ApprovalFixture::with_threshold(1);
    let steps = plan();
    let approval_id = fixture.approved_plan(&steps);
    fixture.execute_approved(apply_policies(None, &[("b", "text")], &[])).expect("is approved");
    assert_eq!(fixture.validate(&root(), &steps).matches, [(approval_id, true)]);
    fixture.approve("alice", approval_id).expect("signs again after the other change");
    let before = fixture.cluster.state.content_hash();
    let outcome = fixture.execute_plan(&root(), approval_id, &steps);
    let refused = outcome.reply.expect_err("is void");
    assert!(refused.message.contains("was changed after"), "{refused}");
    assert_eq!((fixture.cluster.state.content_hash(), outcome.step_records.len()), (before, 0));
}

/// Otherwise a requester could undo a later revocation, or join a group after it has been given a role.
#[test]
fn signature_cannot_be_held_back_until_access_has_changed() {
    let grant = || RoleCommand::Grant(binding("operators/root key-decrypter namespaces/default"));
    let revoke = RoleCommand::Revoke(binding("operators/root key-decrypter namespaces/default"));
    let join: PlanStep = (Action::UpdateGroup, update_group("devs", &["operators/root"], &[]).into());
    let cases: [(PlanStep, Vec<Command>); 3] = [
        ((Action::GrantRole, grant().into()), vec![grant().into(), revoke.into()]),
        (join.clone(), vec![RoleCommand::Grant(binding("groups/devs key-decrypter namespaces/default")).into()]),
        (join, vec![apply_policies(None, &[("a", "text")], &[])]),
    ];
    for (step, changes) in cases {
        let mut fixture = ApprovalFixture::with_threshold(1);
        fixture.execute_approved(create_group("devs", &[])).expect("is approved");
        let plan = fixture.approved_plan(std::slice::from_ref(&step));
        let call = fixture.request_approval(step.0, &state::codec::encode_command(&step.1));
        fixture.approve("alice", call).expect("approves");
        let old = fixture.cluster.state.approval(call).and_then(|row| row.signatures.values().next().cloned());
        let state::rows::Signature { spki, signature, .. } = old.expect("is signed");
        for change in changes {
            fixture.execute_approved(change).expect("is approved");
        }
        let by_plan = fixture.execute_plan(&root(), plan, std::slice::from_ref(&step)).reply;
        for reply in [by_plan, fixture.execute_step(&root(), &step).reply] {
            let refused = reply.expect_err("was signed for an earlier state");
            assert!(refused.message.contains("review it and sign again"), "{refused}");
        }
        let replay = ApprovalCommand::Approve { approval: call, spki, signature };
        assert_eq!(refusal_reason(fixture.approve_as("alice", replay.into())), Some(Reason::InvalidSignature));
        fixture.approve("alice", call).expect("signs again");
        fixture.execute_step(&root(), &step).reply.expect("needs no new request");
    }
}

#[test]
fn only_approved_changes_and_stops_by_admins_reset_signatures() {
    let mut fixture = ApprovalFixture::with_threshold(1);
    fixture.enroll("carol", &P256Signer::generate()).expect("enrolled");
    let tenant_role = binding("operators/carol key-user namespaces/default");
    fixture.execute_approved(RoleCommand::Grant(tenant_role.clone())).expect("is approved");
    let pending = [Action::RevokeOperator, Action::CreateJoinToken, Action::GrantRole];
    let pending = pending.map(|action| fixture.request_approval(action, b"pending"));
    let mut kept_after = |change: &dyn Fn(&mut ApprovalFixture) -> Result<Reply, Refusal>| {
        for approval in pending {
            fixture.approve("alice", approval).expect("approves");
        }
        change(&mut fixture).expect("succeeds");
        pending.map(|id| fixture.cluster.state.approval(id).is_some_and(|row| !row.signatures.is_empty()))
    };
    let delegated = |fixture: &mut ApprovalFixture| {
        let step = (Action::RevokeRole, RoleCommand::Revoke(tenant_role.clone()).into());
        let mut proposal = fixture.step_proposal(&workload("tenant"), &step);
        proposal.origin.is_delegated = true;
        fixture.cluster.propose(proposal).reply
    };
    assert_eq!(kept_after(&delegated), [true; 3]);
    let token = |fixture: &mut ApprovalFixture| {
        let expires = fixture.cluster.state.time().after(Millis::from_hours(1));
        fixture.execute_approved(join_token(1, JoinKind::Node, expires))
    };
    assert_eq!(kept_after(&token), [true, true, false]);
    let stop = |fixture: &mut ApprovalFixture| {
        fixture.cluster.execute(OperatorCommand::Suspend { name: operator_name("carol") })
    };
    assert_eq!(kept_after(&stop), [true, false, false]);
    assert_eq!(kept_after(&stop), [true; 3], "a repeated stop changes nothing");
}

#[test]
fn signer_can_withdraw_and_suspension_stops_a_plan() {
    let mut fixture = ApprovalFixture::with_threshold(1);
    let steps = plan();
    let ci = workload("ci");
    let approval_id = fixture.approved_plan(&steps);
    assert_eq!(fixture.approve_as("alice", delete_approval(approval_id)), Ok(Reply::Done));
    assert_eq!(refusal_reason(fixture.execute_plan(&ci, approval_id, &steps).reply), Some(Reason::ApprovalRequired));

    let suspend = OperatorCommand::Suspend { name: operator_name("root") };
    fixture.approve_as("bob", suspend.into()).expect("needs no approval");
    fixture.approve("alice", approval_id).expect("approves");
    assert_eq!(refusal_reason(fixture.execute_plan(&ci, approval_id, &steps).reply), Some(Reason::NotFound));
}

#[test]
fn plan_that_a_deployer_executes_is_attributed_to_its_requester() {
    let mut fixture = ApprovalFixture::with_threshold(1);
    let steps = plan();
    let approval_id = fixture.approved_plan(&steps);
    let outcome = fixture.execute_plan(&workload("ci"), approval_id, &steps);
    outcome.reply.expect("is approved");
    for leaf in outcome.step_records {
        let record = String::from_utf8(leaf.bytes).expect("is JSON");
        assert!(record.contains(r#""requested_by":{"text":"operators/root"}"#), "{record}");
    }
    let left = fixture.cluster.state.remaining_access(&operator_name("root")).items;
    assert!(left.iter().any(|row| row.is_direct && row.item.to_string().contains("auditor")));
}

#[test]
fn plan_waits_for_the_fence_if_a_step_does() {
    let fixture = ApprovalFixture::with_threshold(1);
    let steps = fixture.validate(&root(), &plan()).commands;
    assert!(Command::from(ApprovalCommand::Execute { approval: Revision(1), steps }).requires_fence());
}

#[test]
fn tenant_cannot_void_a_change_to_its_namespace() {
    let mut fixture = ApprovalFixture::with_threshold(1);
    let update = |keys_max| {
        let settings = NamespaceSettings { keys_max: Some(keys_max), ..NamespaceSettings::default() };
        let command = NamespaceCommand::Update { name: NamespaceName::default_namespace(), settings };
        [(Action::UpdateNamespace, Command::from(command))]
    };
    let approval_id = fixture.approved_plan(&update(1));
    let [(_, other_update)] = update(2);
    for (change, is_void) in [(apply_policies(Some("default"), &[("a", "text")], &[]), false), (other_update, true)] {
        fixture.execute_approved(change).expect("is approved");
        assert_eq!(fixture.validate(&root(), &update(1)).matches, [(approval_id, is_void)]);
    }
}

#[test]
fn requester_that_does_not_count_needs_one_more_signature() {
    let alice = Principal::Operator(operator_name("alice"));
    // Alice requests with a bearer token, so she may sign her own request.
    for requester in [workload("ci"), alice] {
        let mut fixture = ApprovalFixture::with_threshold(1);
        let step = (DESTROY, destroy_namespace("default"));
        let request = request_of(RequesterKind::Privileged, DESTROY, &state::codec::encode_command(&step.1));
        let approval_id = fixture.request_as(requester.clone(), request);
        fixture.approve("alice", approval_id).expect("approves");
        let refused = fixture.execute_step(&requester, &step).reply.expect_err("one admin is not enough");
        assert!(refused.message.contains("1 of 2"), "{refused}");
        fixture.approve("bob", approval_id).expect("approves");
        if requester != workload("ci") {
            let by_deployer = fixture.execute_step(&workload("ci"), &step).reply;
            assert_eq!(refusal_reason(by_deployer), Some(Reason::ApprovalRequired), "this is not a plan");
        }
        fixture.execute_step(&requester, &step).reply.expect("is approved");
    }
}
