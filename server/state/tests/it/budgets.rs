//! Tests of plaintext budgets: which ones apply, their leases and periods, their memory, and their audit records.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use std::collections::BTreeSet;

use kms::{Algorithm, KeyChange, KeySettings, WrappedMaterial};
use state::rows::{BudgetAccount, BudgetSource};
use state::{BudgetLease, Command, KeyCommand, NamespaceCommand, NamespaceSettings, Reply, RoleCommand, UsageCommand};
use types::budget::Disclosure;
use types::{Budget, KeyId, Labels, Millis, NodeId, Principal, Reason};

use crate::approvals::ApprovalFixture;
use crate::common::{Cluster, INIT_TIME, default_ns, key, ns, orders, proposal, refusal_reason, root, snapshot_bytes};
use crate::detection::{detail, record};
use crate::roles::{binding, create_group};

const ID: KeyId = KeyId([8; 16]);
const API: &str = "spiffe://example.org/ns/default/api";
const WEB: &str = "spiffe://example.org/ns/default/web";

fn principal(text: &str) -> Principal {
    Principal::parse(text).expect("valid principal")
}

fn create_key(algorithm: Algorithm, budget: &str) -> KeyCommand {
    let labels = Labels::new([("env", "prod")]).expect("valid labels");
    let settings = KeySettings { budget: budget.parse().ok(), labels, ..KeySettings::default() };
    let material = WrappedMaterial::symmetric(vec![0x91; 81]);
    KeyCommand::Create { namespace: default_ns(), name: orders(), id: ID, algorithm, settings, material }
}

fn cluster_with_key(budget: &str) -> Cluster {
    let mut cluster = Cluster::initialized();
    cluster.execute(create_key(Algorithm::Aes256Gcm, budget)).expect("creates");
    cluster
}

fn set_budget(budget: &str) -> Command {
    let change = KeyChange { budget: Some(budget.parse().ok()), ..KeyChange::default() };
    KeyCommand::Update { namespace: default_ns(), name: orders(), change }.into()
}

fn grant(text: &str, budget: &str) -> Command {
    RoleCommand::GrantWithBudget { binding: binding(text), expires: None, budget: budget.parse().ok() }.into()
}

fn as_node(cluster: &mut Cluster, command: UsageCommand) -> Result<Reply, Reason> {
    let outcome = cluster.propose(proposal(Principal::Node(NodeId(1)), command.into()));
    assert_eq!(outcome.record.is_some(), outcome.reply.as_ref().is_err_and(|it| it.reason != Reason::Conflict));
    outcome.reply.map_err(|refusal| refusal.reason)
}

fn lease_from(cluster: &mut Cluster, account: BudgetAccount, budget: Budget, min_items: u64) -> Result<u64, Reason> {
    let lease = BudgetLease { namespace: default_ns(), account, budget, min_items };
    match as_node(cluster, UsageCommand::LeaseBudget { node: NodeId(1), lease })? {
        Reply::Budget { items, .. } => Ok(items),
        _ => Err(Reason::Internal),
    }
}

/// Leases from the key's current budget.
fn lease(cluster: &mut Cluster, caller: &str, min_items: u64) -> Result<u64, Reason> {
    let budget = cluster.state.key(&default_ns(), &orders()).and_then(|key| key.budget).expect("has a budget");
    lease_from(cluster, BudgetAccount { source: BudgetSource::Key(ID), caller: principal(caller) }, budget, min_items)
}

/// Returns how many items the caller can still lease.
fn drain(cluster: &mut Cluster, caller: &str) -> u64 {
    std::iter::from_fn(|| lease(cluster, caller, 1).ok()).sum()
}

fn advance(cluster: &mut Cluster, seconds: u64) {
    cluster.advance_to(INIT_TIME.after(Millis::from_secs(seconds)));
}

#[test]
fn each_caller_leases_its_budget_once_in_a_period() {
    let mut cluster = cluster_with_key("1000/1m");
    assert_eq!(lease(&mut cluster, API, 1_001), Err(Reason::BudgetExhausted));
    advance(&mut cluster, 10);
    assert_eq!([1, 800, 185].map(|min| lease(&mut cluster, API, min)), [Ok(16), Ok(800), Err(Reason::BudgetExhausted)]);
    assert_eq!([API, WEB].map(|caller| drain(&mut cluster, caller)), [184, 1_000]);
    cluster.state.check().expect("consistent");
    cluster.state = state::read_snapshot(&mut snapshot_bytes(&cluster.state).as_slice()).expect("reads");
    assert!(cluster.state.has_budgets(&default_ns()));
    advance(&mut cluster, 69);
    assert_eq!(drain(&mut cluster, API), 0, "the period started with the first lease");
    advance(&mut cluster, 600);
    assert_eq!(drain(&mut cluster, API), 1_000, "idle periods do not add up");
}

#[test]
fn steps_of_the_clocks_neither_renew_a_budget_nor_extend_its_period() {
    let ahead = INIT_TIME.after(Millis::from_days(365));
    for (first, second) in [(INIT_TIME, ahead), (ahead, INIT_TIME)] {
        let mut cluster = cluster_with_key("100/1m");
        cluster.set_clocks(first);
        assert_eq!(drain(&mut cluster, API), 100);
        cluster.set_clocks(second);
        assert_eq!(as_node(&mut cluster, UsageCommand::PruneBudgets), Err(Reason::NotDue));
        assert_eq!(drain(&mut cluster, API), 0);
        cluster.run_for(Millis::from_secs(60));
        assert_eq!(drain(&mut cluster, API), 100);
    }
}

#[test]
fn returned_items_count_only_in_their_period() {
    let mut cluster = cluster_with_key("100/1m");
    let end = cluster.state.now().running.after(Millis::from_secs(60));
    let account = BudgetAccount { source: BudgetSource::Key(ID), caller: principal(API) };
    let give_back = UsageCommand::ReturnBudget(account, end, 70);
    assert_eq!(lease(&mut cluster, API, 90), Ok(90));
    as_node(&mut cluster, give_back.clone()).expect("returns");
    assert_eq!(drain(&mut cluster, API), 80);
    advance(&mut cluster, 100);
    assert_eq!(lease(&mut cluster, API, 90), Ok(90));
    assert_eq!(as_node(&mut cluster, give_back), Err(Reason::Conflict));
    assert_eq!(drain(&mut cluster, API), 10);
}

#[test]
fn changing_a_budget_keeps_the_count() {
    let mut cluster = cluster_with_key("100/1m");
    assert_eq!(lease(&mut cluster, API, 60), Ok(60));
    for (budget, left) in [("50/1m", 0), ("120/1m", 60), ("120/1h", 0)] {
        cluster.execute(set_budget("none")).expect("removes");
        assert!(!cluster.state.has_budgets(&default_ns()));
        cluster.execute(set_budget(budget)).expect("sets");
        assert_eq!(drain(&mut cluster, API), left, "{budget}");
    }
    let account = BudgetAccount { source: BudgetSource::Key(ID), caller: principal(WEB) };
    assert_eq!(lease_from(&mut cluster, account, "120/1m".parse().expect("valid"), 1), Err(Reason::Conflict));
    advance(&mut cluster, 200);
    as_node(&mut cluster, UsageCommand::PruneBudgets).expect("is due under the old period");
    assert_eq!(drain(&mut cluster, API), 0, "the longer period is still running");
}

#[test]
fn counts_take_the_namespaces_memory_until_they_are_pruned() {
    let mut cluster = cluster_with_key("100/1m");
    let name = default_ns();
    let before = cluster.state.namespace_memory(&default_ns());
    let settings = cluster.state.namespace(&name).expect("exists").settings.clone();
    let settings = NamespaceSettings { memory_max_mib: Some(1), ..settings };
    cluster.execute(NamespaceCommand::Update { name, settings }).expect("updates");
    let long = format!("{API}/{}", "x".repeat(1_500));
    let refusal = (0..1_000).find_map(|number| lease(&mut cluster, &format!("{long}{number}"), 1).err());
    assert_eq!(refusal, Some(Reason::LimitExceeded));
    assert_eq!(cluster.state.namespace_memory(&default_ns()) >> 20, 2, "twice the quota");
    assert!(lease(&mut cluster, &format!("{long}0"), 1).is_ok(), "a caller that has a count continues");
    advance(&mut cluster, 119);
    assert_eq!(as_node(&mut cluster, UsageCommand::PruneBudgets), Err(Reason::NotDue));
    advance(&mut cluster, 120);
    as_node(&mut cluster, UsageCommand::PruneBudgets).expect("is due");
    assert_eq!((cluster.state.namespace_memory(&default_ns()), cluster.state.check()), (before, Ok(())));
}

#[test]
fn call_must_fit_in_every_budget_that_covers_it() {
    let mut cluster = cluster_with_key("1/1h");
    cluster.execute(create_group("apps", &[API])).expect("creates");
    for (text, budget) in [
        (format!("{API} key-user namespaces/default"), "none"),
        (format!("{API} key-decrypter namespaces/default/keys/orders"), "2/1h"),
        (format!("{API} key-decrypter namespaces/default/labels/env=prod"), "3/1h"),
        (format!("{API} key-decrypter namespaces/default/labels/env=test"), "4/1h"),
        ("groups/apps key-user namespaces/default".to_owned(), "5/1h"),
        (format!("{API} subject-user cluster"), "6/1h"),
        (format!("{API} masker namespaces/default"), "7/1h"),
    ] {
        cluster.execute(grant(&text, budget)).expect("grants");
    }
    let items = |caller: &str, disclosure, namespace: &str, name: Option<&str>| {
        let caller = principal(caller);
        let groups = BTreeSet::new();
        let name = name.map(key);
        let budgets = cluster.state.budgets_of_call(&caller, &groups, disclosure, &ns(namespace), name.as_ref());
        assert!(budgets.iter().all(|(account, _)| account.caller == caller), "a group shares no count");
        assert!(cluster.state.has_budgets(&ns(namespace)));
        budgets.iter().map(|(_, budget)| budget.items).collect::<Vec<_>>()
    };
    assert_eq!(items(API, Disclosure::Decryption, "default", Some("orders")), [1, 2, 3, 5]);
    assert_eq!(items(API, Disclosure::Decryption, "default", Some("other")), [5]);
    assert_eq!(items(WEB, Disclosure::Decryption, "default", Some("orders")), [1]);
    assert_eq!(items(API, Disclosure::Masking, "default", Some("orders")), [7], "a masker has only its own budget");
    assert_eq!(items(WEB, Disclosure::Masking, "default", Some("orders")), [1]);
    assert_eq!(items(API, Disclosure::SubjectData, "pay", None), [6]);
    assert!(items(API, Disclosure::Decryption, "pay", Some("orders")).is_empty());
}

#[test]
fn changes_that_allow_more_plaintext_are_marked_as_weakened() {
    let mut cluster = cluster_with_key("none");
    let own = format!("{API} key-decrypter namespaces/default/keys/orders");
    let revoke = || Command::Role(RoleCommand::Revoke(binding(&own)));
    let run = |cluster: &mut Cluster, steps: Vec<(Command, bool)>| {
        for (command, is_weakened) in steps {
            let outcome = cluster.execute_as(root(), command.clone());
            assert_eq!(outcome.reply, Ok(Reply::Done), "{command:?}");
            assert_eq!(detail(&record(outcome), "weakened"), is_weakened.then_some("budget"), "{command:?}");
        }
    };
    let steps = vec![
        (set_budget("100/1h"), false),
        (set_budget("50/1d"), false),
        (set_budget("50/1h"), true),
        (set_budget("none"), true),
        (grant(&own, "100/1h"), false),
        (revoke(), false),
        (grant(&own, "100/1h"), false),
        (RoleCommand::GrantUntil(binding(&own), INIT_TIME.after(Millis::from_days(1))).into(), false),
        (grant(&own, "101/1h"), true),
    ];
    run(&mut cluster, steps);
    let account = BudgetAccount { source: BudgetSource::Grant(Box::new(binding(&own))), caller: principal(API) };
    assert_eq!(lease_from(&mut cluster, account, "101/1h".parse().expect("valid"), 101), Ok(101));
    let steps = vec![
        (revoke(), false),
        (RoleCommand::Grant(binding(&own)).into(), true),
        (grant(&own, "100/1h"), false),
        (grant(&format!("{API} key-user cluster"), "none"), false),
        (revoke(), true),
    ];
    run(&mut cluster, steps);
}

#[test]
fn delegated_role_needs_approval_only_to_weaken_a_budget() {
    let mut fixture = ApprovalFixture::with_threshold(1);
    let own = format!("{API} key-user namespaces/default");
    let shared = |budget: &str| {
        let change = KeyChange { shared_budget: Some(budget.parse().ok()), ..KeyChange::default() };
        Command::from(KeyCommand::Update { namespace: default_ns(), name: orders(), change })
    };
    for command in [create_key(Algorithm::Aes256Gcm, "100/1h").into(), shared("100/1h"), grant(&own, "100/1h")] {
        fixture.execute_approved(command).expect("sets");
    }
    for (budget, expected) in [("50/1h", None), ("51/1h", Some(Reason::ApprovalRequired))] {
        for command in [set_budget(budget), shared(budget), grant(&own, budget)] {
            let preconditions = Some(fixture.cluster.state.preconditions(&command, types::Time::NEVER));
            let mut proposal = state::Proposal { preconditions, ..proposal(root(), command) };
            proposal.origin.is_delegated = true;
            assert_eq!(refusal_reason(fixture.cluster.propose(proposal).reply), expected, "{budget}");
        }
    }
}

#[test]
fn budget_is_refused_where_it_would_not_be_enforced() {
    let mut cluster = Cluster::initialized();
    for command in [
        create_key(Algorithm::RsaAesKeyWrap3072Sha256, "1/1h").into(),
        grant(&format!("{API} key-verifier cluster"), "1/1h"),
    ] {
        assert_eq!(refusal_reason(cluster.execute(command)), Some(Reason::InvalidArgument));
    }
}
