//! Tests that a clock jump deletes nothing, and that a reset repairs every row that the wrong time has dated.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use ca::AuthorityState;
use state::limits::{ENROLLMENT_TTL_MAX, OPERATOR_SUSPENSION, WAITING_PERIOD_DEFAULT};
use state::rows::{ComplianceException, LoginRoleSettings, NamespaceLifecycle};
use state::{
    AccessTokenCommand, AgentCommand, AliasCommand, AuthorityCommand, AuthorityStep, ClusterCommand, Command,
    ComplianceCommand, EntryBody, EntryCommand, HoldCommand, JoinKind, KeyCommand, LoginRoleCommand, NamespaceCommand,
    OperatorCommand, RevocationAction, RoleCommand, TokenGrant, TokenOrigin,
};
use types::detection::WindowKind;
use types::{
    AliasName, Authentication, CheckName, EntryName, ExceptionName, HoldName, KeyId, LoginRoleName, Millis, NodeId,
    OperatorName, Principal, SpkiHash, Time, TokenId,
};

use crate::common::{
    Cluster, INIT_TIME, agent, default_ns, edge, entry_body, join_token, key, ns, proposal, root, snapshot_bytes,
};
use crate::responses::{API, NODES, alert, enforcing};
use crate::signals::{at, rejection, send};
use crate::time::publish_authority;
use crate::trust::revocation_command;
use crate::{detection, pki, policies, roles, scim};

const HOUR: Millis = Millis::from_hours(1);
const DAY: Millis = Millis::from_days(1);
const ELEVEN_YEARS: Millis = Millis::from_days(4_018);

/// Restarts the only node with a clock that is ahead.
fn jump(cluster: &mut Cluster, by: Millis) {
    cluster.report(NodeId(1), cluster.state.time().after(by));
    assert!(cluster.state.unconfirmed_clock_jump().is_some());
}

/// Lets a minute pass, sets the clock back, and resets cluster time. Returns the new time.
fn reset(cluster: &mut Cluster, by: Millis) -> Time {
    cluster.advance_to(cluster.state.time().after(Millis::from_secs(60)));
    cluster.report(NodeId(1), cluster.state.time().before(by));
    cluster.execute(ClusterCommand::ResetTime).expect("resets");
    cluster.state.check().expect("hash and indexes are consistent");
    cluster.state.time()
}

fn run(cluster: &mut Cluster, command: impl Into<Command>) {
    let command = command.into();
    let reply = cluster.execute(command.clone());
    assert!(reply.is_ok(), "{command:?}: {reply:?}");
}

fn operator(name: &str) -> OperatorName {
    OperatorName::parse(name).expect("valid name")
}

/// Creates rows in many tables at cluster time. They are named `name` and identified by `id`, and most last for a day.
fn populate(cluster: &mut Cluster, name: &str, id: u8) {
    let now = cluster.state.time();
    let namespace = default_ns();
    let expires = now.after(DAY);
    let second = now.since(INIT_TIME).0 / 1_000;
    let admin = OperatorCommand::Enroll { name: operator("root"), spki: SpkiHash([5; 32]), expires };
    run(cluster, admin);
    run(cluster, OperatorCommand::Enroll { name: operator(name), spki: SpkiHash([id; 32]), expires });
    run(cluster, RoleCommand::GrantUntil(roles::binding(&format!("operators/{name} auditor cluster")), expires));
    run(cluster, OperatorCommand::Suspend { name: operator(name) });
    run(cluster, roles::create_group(name, &[]));
    run(cluster, policies::apply_policies(None, &[(name, "forbid (principal, action, resource);")], &[]));

    run(cluster, join_token(id, JoinKind::Agent(edge()), now.after(HOUR)));
    run(cluster, join_token(id + 1, JoinKind::Agent(agent(name)), now.after(HOUR)));
    let token = TokenId([id + 1; 16]);
    let secret_hash = [id + 1; 32];
    let spki = SpkiHash([id + 1; 32]);
    let redeem = AgentCommand::RedeemToken { token, secret_hash, spki, expires };
    cluster.propose(proposal(Principal::JoinToken, redeem.into())).reply.expect("enrolls");
    let body = entry_body(&format!("/ns/default/{name}"), ca::Parent::Agent(agent(name)));
    let entry = EntryName::parse(name).expect("valid name");
    let body = EntryBody { expires: Some(expires), ..body };
    run(cluster, EntryCommand::Create { namespace: namespace.clone(), name: entry, body });
    run(cluster, revocation_command(&format!("spiffe://example.org/ns/default/{name}"), RevocationAction::Revoke));
    publish_authority(cluster, id, now).expect("publishes");

    let role = LoginRoleName::parse(name).expect("valid name");
    let settings = LoginRoleSettings {
        namespace: namespace.clone(),
        method: None,
        token_ttl: HOUR,
        token_max_ttl: Some(DAY),
        allowed_ip_ranges: Vec::new(),
    };
    run(cluster, LoginRoleCommand::Set { name: role.clone(), settings: Box::new(settings) });
    let principal = cluster.state.login_role_principal(&role).expect("the role exists");
    let authentication = Authentication::login_role();
    let origin = TokenOrigin::FixedToken;
    let grant = TokenGrant { secret_hash, principal: principal.clone(), authentication, origin, expires };
    let child =
        TokenGrant { origin: TokenOrigin::Parent(TokenId([id; 16])), expires: now.after(HOUR), ..grant.clone() };
    run(cluster, AccessTokenCommand::Create { id: TokenId([id; 16]), token: Box::new(grant) });
    let max_expires = now.after(Millis::from_hours(2));
    let child = Box::new(child);
    let renewable = AccessTokenCommand::CreateRenewable { id: token, token: child, ttl: HOUR, max_expires };
    cluster.execute_as(principal, renewable).reply.expect("creates a child token");
    scim::create(cluster, name, name, "").expect("provisions");
    send(cluster, second, scim::update(name, None, Some(false))).expect("deactivates");

    for (name, id) in [(key(name), id), (key(&format!("{name}-unused")), id + 1)] {
        let settings = kms::KeySettings::with_rotation_period(Some(DAY));
        let material = kms::WrappedMaterial::symmetric(vec![1; 64]);
        let namespace = namespace.clone();
        let id = KeyId([id; 16]);
        let algorithm = kms::Algorithm::Aes256Gcm;
        run(cluster, KeyCommand::Create { namespace, name, id, algorithm, settings, material });
    }
    run(cluster, KeyCommand::DisableAndDestroy { namespace: namespace.clone(), name: key(&format!("{name}-unused")) });
    let alias = AliasName::parse(name).expect("valid name");
    run(cluster, AliasCommand::Create { namespace: namespace.clone(), name: alias, key: key(name) });
    let hold = HoldName::parse(name).expect("valid name");
    run(cluster, HoldCommand::Create { namespace, name: hold, subject: None, reason: "audit".to_owned() });
    run(cluster, pki::create_namespace(name, id + 2, &format!("{name}.example")));
    let waiting_period = Some(Millis::from_days(300));
    run(cluster, NamespaceCommand::Destroy { name: ns(name), waiting_period, urgent: false, force: true });

    alert(cluster, second, &format!("{API}-{name}"), NODES, "quarantine");
    run(cluster, detection::window(name, WindowKind::Maintenance, now.after(HOUR), HOUR));
    let check = CheckName::parse("key-rotation").expect("valid name");
    let text = name.to_owned();
    let exception = ComplianceException { check, resource: None, owner: text.clone(), reason: text, expires };
    let name = ExceptionName::parse(name).expect("valid name");
    run(cluster, ComplianceCommand::CreateException { name, exception });
}

/// Describes each MessagePack integer in the snapshot that is a time from `start` until 20 years later.
fn times_from(cluster: &Cluster, start: Time) -> Vec<String> {
    let bytes = snapshot_bytes(&cluster.state);
    let range = start..start.after(Millis::from_days(7_300));
    let times = bytes.windows(9).enumerate().filter_map(|(offset, window)| {
        let time = Time(u64::from_be_bytes(window.strip_prefix(&[0xcf])?.try_into().ok()?));
        let field = String::from_utf8_lossy(bytes.get(offset.saturating_sub(24)..offset)?);
        range.contains(&time).then(|| format!("{field}: {time}"))
    });
    times.collect()
}

/// Returns the deadlines of the rows that [`populate`] created.
fn deadlines(cluster: &Cluster, name: &str, id: u8) -> Vec<Time> {
    let state = &cluster.state;
    let grant = state.role_grant(&roles::binding(&format!("operators/{name} auditor cluster")));
    let entry = state.entry(&default_ns(), &EntryName::parse(name).expect("valid name"));
    let deadlines = [
        state.operator(&operator(name)).map(|row| row.expires),
        state.agent(&agent(name)).map(|row| row.expires),
        grant.and_then(|row| row.expires),
        entry.and_then(|row| row.spec().expires),
        state.access_token(&TokenId([id; 16])).map(|row| row.expires()),
        state.access_token(&TokenId([id + 1; 16])).map(|row| row.max_expires()),
        state.key(&default_ns(), &key(name)).and_then(kms::Key::next_rotation_time),
    ];
    deadlines.map(|deadline| deadline.expect("the row exists")).into()
}

/// Returns when the key and the namespace that [`populate`] created are destroyed.
fn destruction_times(cluster: &Cluster, name: &str) -> [Option<Time>; 2] {
    let key = cluster.state.key(&default_ns(), &key(&format!("{name}-unused"))).expect("the key exists");
    let namespace = match cluster.state.namespace(&ns(name)).expect("the namespace exists").lifecycle {
        NamespaceLifecycle::DestroyScheduled(scheduled) => Some(scheduled),
        NamespaceLifecycle::Active | NamespaceLifecycle::Destroyed { .. } => None,
    };
    [key.scheduled_destruction, namespace].map(|scheduled| Some(scheduled?.due))
}

#[test]
fn reset_leaves_no_time_in_the_future_and_extends_nothing() {
    let mut cluster = enforcing();
    populate(&mut cluster, "before", 0x10);
    let expected = deadlines(&cluster, "before", 0x10);
    let destructions = destruction_times(&cluster, "before");
    jump(&mut cluster, ELEVEN_YEARS);
    populate(&mut cluster, "during", 0x20);
    let horizon = INIT_TIME.after(ENROLLMENT_TTL_MAX).after(DAY);
    assert!(times_from(&cluster, horizon).len() > 50);

    let now = reset(&mut cluster, ELEVEN_YEARS);
    assert_eq!(times_from(&cluster, horizon), [""; 0]);
    // Both sets of rows were really created at the same moment.
    assert_eq!(
        [deadlines(&cluster, "before", 0x10), deadlines(&cluster, "during", 0x20)],
        [expected.clone(), expected]
    );
    assert_eq!(["before", "during"].map(|name| destruction_times(&cluster, name)), [destructions; 2]);
    assert_eq!(cluster.state.revocations(&default_ns()).count(), 2);
    let suspended = Principal::Operator(operator("during"));
    assert_eq!(cluster.state.suspension_end(&suspended, now), Some(INIT_TIME.after(OPERATOR_SUSPENSION)));
    assert_eq!(cluster.state.check_credential(&root(), now), Ok(()));

    // The deactivation still rejects earlier logins, but no later ones once it is undone.
    send(&mut cluster, 60, scim::update("during", None, Some(true))).expect("reactivates");
    let rejections = [0, 61].map(|second| rejection(&cluster, "during", "", second));
    assert_eq!(rejections, [Some("session_revoked"), None]);
}

/// Deadlines from before a small jump lie after it, like those that were set during it.
#[test]
fn reset_after_a_small_jump_keeps_earlier_deadlines() {
    let mut cluster = enforcing();
    populate(&mut cluster, "before", 0x10);
    let expected = (deadlines(&cluster, "before", 0x10), destruction_times(&cluster, "before"));
    jump(&mut cluster, Millis::from_hours(2));
    let now = reset(&mut cluster, Millis::from_hours(2));
    assert_eq!((deadlines(&cluster, "before", 0x10), destruction_times(&cluster, "before")), expected);
    let suspended = Principal::Operator(operator("before"));
    assert_eq!(cluster.state.suspension_end(&suspended, now), Some(INIT_TIME.after(OPERATOR_SUSPENSION)));
}

/// The downtime is a later jump that is long enough to explain the error.
#[test]
fn downtime_does_not_hide_an_earlier_wrong_jump() {
    let mut cluster = enforcing();
    let error = Millis::from_hours(3);
    let expires = INIT_TIME.after(DAY);
    run(&mut cluster, OperatorCommand::Enroll { name: operator("before"), spki: SpkiHash([0x10; 32]), expires });
    jump(&mut cluster, error);
    populate(&mut cluster, "during", 0x20);
    let wrong = deadlines(&cluster, "during", 0x20);
    jump(&mut cluster, Millis::from_hours(4));
    reset(&mut cluster, error);
    let moved = wrong.iter().zip(deadlines(&cluster, "during", 0x20)).map(|(old, new)| old.since(new));
    // The first jump may have been the downtime, so the agent and the admin keep the time to renew.
    assert_eq!(moved.collect::<Vec<_>>(), [error, Millis::ZERO, error, error, error, error, Millis::ZERO]);
    let expiries = ["before", "root"].map(|name| cluster.state.operator(&operator(name)).map(|row| row.expires));
    assert_eq!(expiries, [Some(expires), wrong.first().copied()]);
}

#[test]
fn reset_corrects_an_entry_whose_expiry_was_updated() {
    let mut cluster = enforcing();
    let error = Millis::from_hours(2);
    populate(&mut cluster, "before", 0x10);
    let name = EntryName::parse("before").expect("valid name");
    let expires = cluster.state.time().after(HOUR);
    jump(&mut cluster, error);
    let body = entry_body("/ns/default/before", ca::Parent::Agent(agent("before")));
    let body = EntryBody { expires: Some(expires.after(error)), ..body };
    run(&mut cluster, EntryCommand::Update { namespace: default_ns(), name: name.clone(), body });
    reset(&mut cluster, error);
    assert_eq!(cluster.state.entry(&default_ns(), &name).and_then(|row| row.spec().expires), Some(expires));
}

#[test]
fn unconfirmed_jump_deletes_and_ends_nothing() {
    let mut cluster = enforcing();
    populate(&mut cluster, "before", 0x10);
    jump(&mut cluster, ELEVEN_YEARS);
    let due = |cluster: &Cluster| {
        let state = &cluster.state;
        let now = cluster.state.time();
        [
            state.bindings_due(now).next().is_some(),
            state.entries_due(now).next().is_some(),
            state.agents_due(now).next().is_some(),
            state.findings_prune_due(),
            state.exceptions_prune_due(),
            !state.responses_due(now).is_empty(),
            !state.authority_steps_due(now).is_empty(),
            state.revocations(&default_ns()).next().is_none(),
        ]
    };
    assert_eq!(due(&cluster), [false; 8]);
    let to = cluster.state.time();
    run(&mut cluster, ClusterCommand::ConfirmTime { to });
    assert_eq!(due(&cluster), [true; 8]);
}

#[test]
fn token_that_is_revoked_during_a_jump_stays_revoked() {
    let mut cluster = enforcing();
    populate(&mut cluster, "before", 0x10);
    jump(&mut cluster, ELEVEN_YEARS);
    let id = TokenId([0x11; 16]);
    run(&mut cluster, AccessTokenCommand::Revoke { id });
    let now = reset(&mut cluster, ELEVEN_YEARS);
    let row = cluster.state.access_token(&id).expect("is kept");
    assert_eq!(cluster.state.access_token_rejection(row, now), Some("revoked"));
}

#[test]
fn reset_withdraws_authorities_that_used_the_wrong_time() {
    let mut cluster = Cluster::initialized();
    publish_authority(&mut cluster, 1, INIT_TIME).expect("publishes");
    let authority = cluster.state.authorities().next().expect("is published").key;
    let activate = AuthorityCommand::Advance { authority, step: AuthorityStep::Activate };
    cluster.propose(proposal(Principal::Node(NodeId(1)), activate.into())).reply.expect("activates");
    jump(&mut cluster, DAY);
    publish_authority(&mut cluster, 2, INIT_TIME.after(DAY)).expect("publishes");
    let sequence = cluster.state.bundle_sequence();

    let now = reset(&mut cluster, DAY);
    let states: Vec<_> = cluster.state.authorities().map(|row| (row.key, row.state)).collect();
    assert_eq!(states, [(authority, AuthorityState::Tainted)]);
    assert!(cluster.state.bundle_sequence() > sequence);
    assert_eq!(cluster.state.nodes_needing_authority(now), [NodeId(1)]);
}

#[test]
fn reset_is_plausible_only_as_far_as_a_recent_jump() {
    let mut cluster = enforcing();
    let is_plausible = |cluster: &mut Cluster, behind: Millis| {
        cluster.report(NodeId(1), cluster.state.time().before(behind));
        cluster.state.check_reset_is_plausible().is_ok()
    };
    assert!(is_plausible(&mut cluster, Millis::from_secs(600)) && !is_plausible(&mut cluster, DAY));
    jump(&mut cluster, DAY);
    assert!(is_plausible(&mut cluster, DAY) && !is_plausible(&mut cluster, Millis::from_days(2)));
    cluster.advance_to(cluster.state.time().after(Millis::from_days(31)));
    assert!(!is_plausible(&mut cluster, DAY));
}

/// An admin resets time to clocks that are behind, and later confirms the right ones.
#[test]
fn mistaken_reset_does_not_shorten_a_waiting_period() {
    let mut cluster = enforcing();
    populate(&mut cluster, "before", 0x10);
    reset(&mut cluster, Millis::from_days(400));
    let to = at(120);
    cluster.report(NodeId(1), to);
    run(&mut cluster, ClusterCommand::ConfirmTime { to });
    // The cluster has run for one of those two minutes.
    let postponed = [WAITING_PERIOD_DEFAULT, Millis::from_days(300)].map(|period| Some(at(60).after(period)));
    assert_eq!(destruction_times(&cluster, "before"), postponed);
}
