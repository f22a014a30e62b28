//! Tests of registration entries and the agents that deliver their SVIDs.
#![expect(clippy::expect_used, reason = "tests should panic if setup fails")]

use std::collections::BTreeMap;

use crate::common::{Cluster, INIT_TIME, agent, entry_body, ns, proposal, refusal_reason, root, short_or_long};
use crate::roles::{binding, create_group, update_group};
use ca::Parent;
use proptest::prelude::*;
use state::limits;
use state::{
    AgentCommand, AttestorCommand, Command, DeliveryDiff, DeliverySnapshot, EntryBatch, EntryBody, EntryCommand,
    JoinKind, JoinTokenCommand, NamespaceCommand, NamespaceSettings, Proposal, Reply, RoleCommand,
};
use types::{
    AgentName, AttestorName, Binding, EntryName, KeyId, Millis, NamespaceName, NodeId, Principal, Reason, Refusal,
    Role, Scope, SpkiHash, Time, TokenId,
};

fn entry(namespace: &str, path: &str, dns: &[&str]) -> Command {
    Command::Entry(EntryCommand::Create {
        namespace: ns(namespace),
        name: EntryName::parse("api").expect("valid name"),
        body: body(path, dns),
    })
}

fn body(path: &str, dns: &[&str]) -> EntryBody {
    EntryBody {
        dns_names: dns.iter().map(|name| (*name).to_owned()).collect(),
        ..entry_body(path, Parent::Agent(agent("edge")))
    }
}

/// Builds a batch for the `default` namespace from entry names.
fn batch(deletes: &[&str], updates: &[&str], creates: &[&str]) -> EntryBatch {
    let parse_name = |name: &&str| EntryName::parse(name).expect("valid name");
    let with_bodies = |names: &[&str]| {
        names.iter().map(|name| (parse_name(name), body(&format!("/ns/default/{name}"), &[]))).collect()
    };
    let deletes = deletes.iter().map(parse_name).collect();
    EntryBatch { namespace: ns("default"), deletes, updates: with_bodies(updates), creates: with_bodies(creates) }
}

/// Returns a cluster with the named entries and a quota that allows one more.
fn cluster_with_entries(names: &[&str]) -> Cluster {
    let mut cluster = Cluster::initialized();
    cluster.grant_deliverer("edge", &ns("default"));
    let settings = NamespaceSettings { entries_max: u32::try_from(names.len() + 1).ok(), ..Default::default() };
    cluster.execute(NamespaceCommand::Update { name: ns("default"), settings }).expect("set quota");
    cluster.execute(EntryCommand::WriteBatch(batch(&[], &[], names))).expect("registered");
    cluster
}

/// Returns a cluster with a second namespace, `pay`. Both may share agents.
fn cluster_with_two_namespaces() -> Cluster {
    let mut cluster = Cluster::initialized();
    let settings = NamespaceSettings { trusted_on_shared_agents: true, ..NamespaceSettings::default() };
    cluster.execute(NamespaceCommand::Update { name: ns("default"), settings: settings.clone() }).expect("updated");
    let kek_wrapped = vec![0x77; 81];
    let pay =
        Command::Namespace(NamespaceCommand::Create { name: ns("pay"), id: KeyId([0x70; 16]), settings, kek_wrapped });
    cluster.execute(pay).expect("created");
    cluster
}

fn token(number: u8, kind: JoinKind, namespaces: &[&str]) -> Command {
    let namespaces = namespaces.iter().map(|name| ns(name)).collect();
    let expires = INIT_TIME.after(Millis::from_hours(1));
    Command::JoinToken(JoinTokenCommand::Create {
        id: TokenId([number; 16]),
        secret_hash: [number; 32],
        kind,
        expires,
        allowed_namespaces: namespaces,
    })
}

fn allowed_namespaces(cluster: &Cluster, name: &str) -> Vec<&'static str> {
    ["default", "pay"].into_iter().filter(|namespace| cluster.state.may_deliver(&agent(name), &ns(namespace))).collect()
}

#[test]
fn entry_is_limited_to_namespace_paths_and_suffixes() {
    let mut cluster = Cluster::initialized();
    cluster.grant_deliverer("edge", &ns("default"));
    for path in ["/ns/other/api", "/chancery/node-1", "/ns/default"] {
        assert_eq!(
            refusal_reason(cluster.execute(entry("default", path, &[]))),
            Some(Reason::OutsideNamespace),
            "{path}"
        );
    }
    assert_eq!(refusal_reason(cluster.execute(entry("default", "/ns/default//", &[]))), Some(Reason::InvalidArgument));
    let with_dns_name = entry("default", "/ns/default/api", &["a.pay.example"]);
    assert_eq!(refusal_reason(cluster.execute(with_dns_name.clone())), Some(Reason::OutsideNamespace));
    let settings = NamespaceSettings { dns_suffixes: vec!["pay.example".to_owned()], ..NamespaceSettings::default() };
    cluster.execute(NamespaceCommand::Update { name: ns("default"), settings }).expect("granted");
    assert_eq!(cluster.execute(with_dns_name), Ok(Reply::Done));
    assert_eq!(cluster.state.entries_delivered_by(&agent("edge")).count(), 1);
    assert_eq!(cluster.state.entries_delivered_by(&agent("edge-2")).count(), 0);
}

#[test]
fn entry_batch_is_atomic() {
    let mut cluster = cluster_with_entries(&["old", "web"]);
    let before = cluster.state.content_hash();
    let mut invalid = batch(&["old"], &["web"], &["api"]);
    invalid.creates.push((EntryName::parse("db").expect("valid name"), body("/ns/other/db", &[])));
    let refused = cluster.execute(EntryCommand::WriteBatch(invalid)).expect_err("last entry is outside the namespace");
    assert_eq!(refused.reason, Reason::OutsideNamespace);
    assert!(refused.message.starts_with("db: "), "{refused}");
    let duplicate = cluster.execute(EntryCommand::WriteBatch(batch(&["web"], &["web"], &[])));
    assert_eq!(refusal_reason(duplicate), Some(Reason::InvalidArgument), "an entry may appear only once in a batch");
    assert_eq!(cluster.state.content_hash(), before, "no part of the batch should be applied");

    let command = Command::Entry(EntryCommand::WriteBatch(batch(&["old"], &["web"], &["api", "db"])));
    let outcome = cluster.execute_as(root(), command);
    assert_eq!(outcome.reply, Ok(Reply::Done));
    let entries = cluster.state.entries(&ns("default"), None, 10).items;
    let changed: Vec<_> = entries.iter().map(|(name, entry)| (name.as_str(), entry.revision().0)).collect();
    assert_eq!(changed, ["api", "db", "web"].map(|name| (name, cluster.index)));
    let record = String::from_utf8(outcome.record.expect("audit record").bytes).expect("text");
    for part in [
        r#""action":"EntryService.BatchWriteEntries","resource":"namespaces/default""#,
        r#""changes":{"text":"-old ~web=/ns/default/web@edge +api=/ns/default/api@edge +db=/ns/default/db@edge"}"#,
        r#""created":{"count":2},"deleted":{"count":1}"#,
        r#""updated":{"count":1}"#,
    ] {
        assert!(record.contains(part), "{part} is not in {record}");
    }
    assert_eq!(cluster.state.check(), Ok(()));
}

#[test]
fn batch_records_changed_selectors() {
    let mut cluster = cluster_with_entries(&["api", "web"]);
    let mut updates = batch(&[], &["api", "web"], &[]);
    updates.updates.last_mut().expect("two updates").1.selectors = vec!["unix:uid:0".to_owned()];
    let command = Command::Entry(EntryCommand::WriteBatch(updates));
    let outcome = cluster.execute_as(root(), command);
    let record = String::from_utf8(outcome.record.expect("audit record").bytes).expect("text");
    assert!(record.contains(r#""selector_changes":{"text":"web: unix:uid:1000 -> unix:uid:0"}"#), "{record}");
}

/// Long names must not be able to push a registration out of the audit record.
#[test]
fn batch_must_fit_in_its_audit_record() {
    let mut cluster = cluster_with_entries(&["web"]);
    let settings = NamespaceSettings { entries_max: Some(1_000), ..Default::default() };
    cluster.execute(NamespaceCommand::Update { name: ns("default"), settings }).expect("should succeed");
    let names: Vec<String> = (0..340).map(|n| format!("{}{n:03}", "a".repeat(50))).collect();
    let long: Vec<&str> = names.iter().map(String::as_str).collect();
    let refused = cluster.execute(EntryCommand::WriteBatch(batch(&[], &[], &long)));
    assert_eq!(refusal_reason(refused), Some(Reason::LimitExceeded));
    let subset = batch(&[], &[], long.get(..200).expect("at least 200 names"));
    let command = Command::Entry(EntryCommand::WriteBatch(subset.clone()));
    let outcome = cluster.execute_as(root(), command);
    assert_eq!(outcome.reply, Ok(Reply::Done));
    let record = audit::Record::from_leaf(&outcome.record.expect("audit record").bytes).expect("reads");
    let texts = record.event.detail.iter().filter(|(name, _)| name.as_str().starts_with("changes"));
    let texts = texts
        .filter_map(|(_, fact)| if let audit::DetailValue::Text(text) = fact { Some(text.as_str()) } else { None });
    assert_eq!(texts.collect::<String>(), subset.summary());
}

#[test]
fn quota_accounts_for_batch_creates_and_deletes() {
    let mut cluster = cluster_with_entries(&["old", "web"]);
    let refused = cluster
        .execute(EntryCommand::WriteBatch(batch(&[], &[], &["api", "db"])))
        .expect_err("quota allows only one more entry");
    assert_eq!(refused.reason, Reason::LimitExceeded);
    assert!(refused.message.starts_with("db: "), "{refused}");
    assert_eq!(cluster.execute(EntryCommand::WriteBatch(batch(&["old"], &[], &["api", "db"]))), Ok(Reply::Done));
}

#[test]
fn batch_conflicts_only_on_its_own_entries() {
    let mut cluster = cluster_with_entries(&["old", "web", "other"]);
    let write = Command::Entry(EntryCommand::WriteBatch(batch(&["old"], &["web"], &["api"])));
    let mut race_with = |concurrent: EntryBatch| {
        let preconditions = Some(cluster.state.preconditions(&write, Time::NEVER));
        cluster.execute(EntryCommand::WriteBatch(concurrent)).expect("apply concurrent change");
        refusal_reason(cluster.propose(Proposal { preconditions, ..proposal(root(), write.clone()) }).reply)
    };
    let old = batch(&[], &["old"], &[]);
    let web = batch(&[], &["web"], &[]);
    for concurrent in [old, web, batch(&[], &[], &["api"]), batch(&["api"], &[], &[])] {
        assert_eq!(race_with(concurrent), Some(Reason::Conflict));
    }
    assert_eq!(race_with(batch(&[], &["other"], &[])), None, "changes to unrelated entries should not conflict");
}

#[test]
fn only_batch_updates_and_deletes_require_fence() {
    let takes_away = |batch| Command::Entry(EntryCommand::WriteBatch(batch)).requires_fence();
    assert!(!takes_away(batch(&[], &[], &["api"])));
    assert!(takes_away(batch(&["api"], &[], &[])) && takes_away(batch(&[], &["api"], &["db"])));
}

#[test]
fn expired_entry_is_pruned_after_one_day() {
    let mut cluster = cluster_with_two_namespaces();
    cluster.grant_deliverer("edge", &ns("pay"));
    let write_expiring = |at: Option<u64>, update: bool| {
        let namespace = ns("pay");
        let name = EntryName::parse("api").expect("valid name");
        let expires = at.map(|seconds| INIT_TIME.after(Millis::from_secs(seconds)));
        let body = EntryBody { expires, ..body("/ns/pay/api", &[]) };
        match update {
            true => Command::Entry(EntryCommand::Update { namespace, name, body }),
            false => Command::Entry(EntryCommand::Create { namespace, name, body }),
        }
    };
    let prune = || {
        Command::Entry(EntryCommand::Prune { namespace: ns("pay"), name: EntryName::parse("api").expect("valid name") })
    };
    let prune_as_node = |cluster: &mut Cluster| cluster.propose(proposal(Principal::Node(NodeId(1)), prune())).reply;
    assert_eq!(
        refusal_reason(cluster.execute(write_expiring(Some(0), false))),
        Some(Reason::InvalidArgument),
        "expiry is not in the future"
    );
    cluster.execute(write_expiring(Some(60), false)).expect("registered");
    assert_eq!(cluster.state.entries_delivered_by(&agent("edge")).count(), 1);

    let day = limits::EXPIRED_ENTRY_RETENTION;
    let expiry = INIT_TIME.after(Millis::from_secs(60));
    cluster.advance_to(expiry);
    assert_eq!(cluster.state.entries_delivered_by(&agent("edge")).count(), 0, "expired entry should not be delivered");
    cluster.execute(write_expiring(Some(120), true)).expect("should succeed");
    assert_eq!(cluster.state.entries_delivered_by(&agent("edge")).count(), 1);

    cluster.advance_to(expiry.after(day));
    assert_eq!(
        (refusal_reason(prune_as_node(&mut cluster)), cluster.state.entries_due(cluster.state.now()).count()),
        (Some(Reason::NotDue), 0)
    );
    cluster.advance_to(expiry.after(Millis(day.0 + 60_000)));
    assert_eq!(cluster.state.entries_due(cluster.state.now()).count(), 1);
    assert_eq!(
        refusal_reason(cluster.execute(prune())),
        Some(Reason::PermissionDenied),
        "only the leader prunes entries"
    );
    assert_eq!(prune_as_node(&mut cluster), Ok(Reply::Done));
    assert_eq!(cluster.state.entry(&ns("pay"), &EntryName::parse("api").expect("valid name")), None);
}

#[test]
fn entry_parent_must_be_deliverer_in_namespace() {
    let mut cluster = cluster_with_two_namespaces();
    let unknown = cluster.execute(entry("pay", "/ns/pay/api", &[])).expect_err("agent does not exist");
    cluster.grant_deliverer("edge", &ns("default"));
    let foreign = cluster.execute(entry("pay", "/ns/pay/api", &[])).expect_err("agent belongs to another namespace");
    assert_eq!(foreign.reason, Reason::OutsideNamespace);
    assert_eq!(foreign, unknown, "refusal must not reveal which agents exist");

    cluster.grant_deliverer("edge", &ns("pay"));
    cluster.execute(entry("pay", "/ns/pay/api", &[])).expect("registered");
    assert_eq!(cluster.state.entries_delivered_by(&agent("edge")).count(), 1);

    let scope = Scope::Namespace(ns("pay"));
    let binding = Binding { principal: Principal::Agent(agent("edge")), role: Role::Deliverer, scope };
    cluster.execute(RoleCommand::Revoke(binding)).expect("should succeed");
    assert_eq!(
        cluster.state.entries_delivered_by(&agent("edge")).count(),
        0,
        "agent without the role should not receive the entry"
    );
    assert_eq!(cluster.state.entries(&ns("pay"), None, 10).items.len(), 1, "entry should still exist");
}

#[test]
fn wildcard_parent_matches_agents_of_namespace() {
    let mut cluster = cluster_with_two_namespaces();
    for (name, namespace) in [("edge", "pay"), ("till", "pay"), ("web", "default")] {
        cluster.grant_deliverer(name, &ns(namespace));
    }
    let namespace = ns("pay");
    let name = EntryName::parse("services").expect("valid name");
    let selectors = vec!["unix:path:/srv/{service}/run".to_owned()];
    let body = EntryBody { parent: Parent::AnyAgent, selectors, ..body("/ns/pay/{service}", &[]) };
    let deliverers = |cluster: &Cluster| {
        let has_entry = |name: &&str| cluster.state.entries_delivered_by(&agent(name)).count() == 1;
        ["edge", "till", "web"].into_iter().filter(has_entry).collect::<Vec<_>>()
    };
    cluster
        .execute(EntryCommand::Create { namespace: namespace.clone(), name: name.clone(), body })
        .expect("registered");
    assert_eq!(deliverers(&cluster), ["edge", "till"]);

    let edge = Principal::Agent(agent("edge"));
    let cluster_binding = Binding { principal: edge.clone(), role: Role::Deliverer, scope: Scope::Cluster };
    cluster.execute(RoleCommand::Grant(cluster_binding.clone())).expect("granted");
    assert_eq!(deliverers(&cluster), ["edge", "till"], "entry should be delivered once despite two bindings");
    cluster.execute(RoleCommand::Revoke(cluster_binding)).expect("should succeed");
    let namespace_binding = Binding { principal: edge, role: Role::Deliverer, scope: Scope::Namespace(ns("pay")) };
    cluster.execute(RoleCommand::Revoke(namespace_binding)).expect("should succeed");
    assert_eq!(deliverers(&cluster), ["till"], "edge no longer has the role");
    let entry = cluster.state.entry(&namespace, &name).expect("row exists");
    assert!(!cluster.state.is_delivered(&namespace, entry), "till has the role but never joined");
}

#[test]
fn join_token_sets_allowed_namespaces() {
    let mut cluster = cluster_with_two_namespaces();
    let edge = || JoinKind::Agent(agent("edge"));
    cluster.execute(token(1, edge(), &[])).expect("created");
    assert_eq!(allowed_namespaces(&cluster, "edge"), ["default"], "default namespace is the fallback");
    cluster.execute(token(2, edge(), &["pay", "pay"])).expect("created");
    assert_eq!(allowed_namespaces(&cluster, "edge"), ["default", "pay"], "second token adds a namespace");
    cluster.execute(token(3, JoinKind::Agent(agent("till")), &["pay"])).expect("created");
    cluster.execute(token(4, JoinKind::Agent(agent("till")), &[])).expect("created");
    assert_eq!(
        allowed_namespaces(&cluster, "till"),
        ["pay"],
        "token without namespaces should not add the default to an existing agent"
    );
    assert_eq!(refusal_reason(cluster.execute(token(5, edge(), &["absent"]))), Some(Reason::NotFound));
    assert_eq!(refusal_reason(cluster.execute(token(6, JoinKind::Node, &["pay"]))), Some(Reason::InvalidArgument));

    let secret_hash = [2; 32];
    let spki = SpkiHash([0xe0; 32]);
    let expires = INIT_TIME.after(Millis::from_hours(2));
    let redeem = Command::Agent(AgentCommand::RedeemToken { token: TokenId([2; 16]), secret_hash, spki, expires });
    cluster.propose(proposal(Principal::JoinToken, redeem)).reply.expect("enrolled");
    cluster.execute(AgentCommand::Revoke { name: agent("edge"), ban: true }).expect("banned");
    assert_eq!(allowed_namespaces(&cluster, "edge"), [""; 0], "a banned agent delivers nothing");
}

#[test]
fn inactive_agent_is_pruned_after_months() {
    let mut cluster = cluster_with_two_namespaces();
    for (number, name) in [(1, "gone"), (2, "here"), (3, "banned")] {
        cluster.execute(token(number, JoinKind::Agent(agent(name)), &[])).expect("created");
        let secret_hash = [number; 32];
        let spki = SpkiHash([number; 32]);
        let expires = INIT_TIME.after(Millis::from_days(365));
        let redeem =
            Command::Agent(AgentCommand::RedeemToken { token: TokenId([number; 16]), secret_hash, spki, expires });
        cluster.propose(proposal(Principal::JoinToken, redeem)).reply.expect("enrolled");
    }
    cluster.execute(AgentCommand::Revoke { name: agent("banned"), ban: true }).expect("banned");
    let prune = |name| proposal(Principal::Node(NodeId(1)), Command::Agent(AgentCommand::Prune { name: agent(name) }));
    let day = |cluster: &mut Cluster, day| cluster.advance_to(INIT_TIME.after(Millis::from_days(day)));
    day(&mut cluster, 60);
    let ack = Command::Agent(AgentCommand::AckBundle {
        agent: agent("here"),
        sequence: cluster.state.bundle_sequence(),
        tainted_replaced: true,
    });
    cluster.propose(proposal(Principal::Agent(agent("here")), ack)).reply.expect("should be present");
    let expiry = cluster.state.agent(&agent("here")).expect("row exists").expires;
    assert_eq!(
        expiry,
        cluster.state.now().at_most(limits::ENROLLMENT_TTL_MAX),
        "an acknowledgment should renew the enrollment"
    );
    assert_eq!(refusal_reason(cluster.propose(prune("gone")).reply), Some(Reason::NotDue));
    day(&mut cluster, 89);
    let now = cluster.state.time();
    crate::time::publish_authority(&mut cluster, 1, Time(now.as_unix_seconds() * 1_000))
        .expect("publish an authority for agents to acknowledge");
    day(&mut cluster, 91);
    let due: Vec<_> = cluster.state.agents_due(cluster.state.now()).map(|(name, _)| name.clone()).collect();
    assert_eq!(due, [agent("gone")]);
    assert_eq!(cluster.propose(prune("gone")).reply, Ok(Reply::Done));
    assert_eq!(
        refusal_reason(cluster.propose(prune("banned")).reply),
        Some(Reason::NotDue),
        "banned agents are never pruned"
    );
    assert!(cluster.state.agent(&agent("gone")).is_none() && cluster.state.agent(&agent("here")).is_some());
    assert_eq!(allowed_namespaces(&cluster, "gone"), [""; 0]);
    let now = cluster.state.now();
    let spki = SpkiHash([1; 32]);
    assert!(
        cluster.state.principal_by_spki(&spki, now).is_err(),
        "pruned agent's key should be refused until it joins again"
    );
}

/// Admits the agent `host-a` through the `fleet` attestor, with a key derived from `key`.
fn admit_agent(cluster: &mut Cluster, key: u8) -> Result<Reply, Refusal> {
    admit_with_evidence(cluster, key, None)
}

fn admit_with_evidence(cluster: &mut Cluster, key: u8, issued: Option<Time>) -> Result<Reply, Refusal> {
    let name = AttestorName::parse("fleet").expect("valid name");
    let revision = cluster.state.attestor(&name).expect("row exists").revision;
    let values = [("host".to_owned(), "a".to_owned())].into();
    let spki = SpkiHash([key; 32]);
    let expires = cluster.state.time().after(Millis::from_days(365));
    let admit = AttestorCommand::Admit { name, revision, agent: agent("host-a"), values, issued, spki, expires };
    cluster.propose(proposal(Principal::JoinToken, Command::Attestor(admit))).reply
}

fn create_fleet_attestor(cluster: &mut Cluster) {
    let certificate =
        ca::self_signed(&crypto::sign::P256Signer::generate(), "root", INIT_TIME, INIT_TIME.after(Millis(1)));
    let attestor = ca::Attestor {
        trust_source: ca::TrustSource::Roots(ca::attest::MachineRoots {
            roots: vec![certificate.expect("generate certificate")],
        }),
        conditions: vec!["cn={host}".to_owned()],
        agent: ca::Template::parse("host-{host}").expect("valid template"),
        allowed_namespaces: [ns("pay")].into(),
    };
    let name = AttestorName::parse("fleet").expect("valid name");
    cluster.execute(AttestorCommand::Set { name, attestor: Box::new(attestor) }).expect("set");
}

#[test]
fn attested_agent_renews_its_enrollment_with_each_bundle() {
    let mut cluster = cluster_with_two_namespaces();
    create_fleet_attestor(&mut cluster);
    admit_agent(&mut cluster, 1).expect("admit agent");
    cluster.advance_to(cluster.state.time().after(Millis::from_hours(1)));
    let now = cluster.state.time();
    crate::time::publish_authority(&mut cluster, 1, Time(now.as_unix_seconds() * 1_000)).expect("publishes");
    let sequence = cluster.state.bundle_sequence();
    let ack = Command::Agent(AgentCommand::AckBundle { agent: agent("host-a"), sequence, tainted_replaced: true });
    cluster.propose(proposal(Principal::Agent(agent("host-a")), ack)).reply.expect("acknowledges");
    let expires = cluster.state.agent(&agent("host-a")).expect("row exists").expires;
    assert!(expires.wall() >= now.after(limits::ENROLLMENT_TTL_MAX));
}

#[test]
fn agent_with_a_join_token_is_not_pruned() {
    let mut cluster = cluster_with_two_namespaces();
    create_fleet_attestor(&mut cluster);
    admit_agent(&mut cluster, 1).expect("admit agent");
    cluster.execute(AgentCommand::Revoke { name: agent("host-a"), ban: false }).expect("evicted");
    let later = cluster.state.now().after(Millis::from_days(30));
    let due = |cluster: &Cluster| cluster.state.agents_due(later).count();
    assert_eq!(due(&cluster), 1);
    cluster.execute(token(9, JoinKind::Agent(agent("host-a")), &["pay"])).expect("created");
    assert_eq!(due(&cluster), 0, "pruning would remove the role that the token granted");
    cluster.advance_to(INIT_TIME.after(limits::JOIN_TOKEN_TTL_MAX));
    assert_eq!(due(&cluster), 1, "the token has expired");
}

#[test]
fn evicted_agent_attests_again_at_the_limit_on_agents() {
    let mut cluster = cluster_with_two_namespaces();
    create_fleet_attestor(&mut cluster);
    admit_agent(&mut cluster, 1).expect("admit agent");
    let mut lowered = cluster.state.limits();
    lowered.agents = cluster.state.limit_usage().agents;
    cluster.execute(state::ClusterCommand::SetLimits(lowered)).expect("lowered");
    cluster.execute(AgentCommand::Revoke { name: agent("host-a"), ban: false }).expect("evicted");
    admit_agent(&mut cluster, 2).expect("replaces its own row");
}

#[test]
fn reattestation_does_not_restore_revoked_roles() {
    let mut cluster = cluster_with_two_namespaces();
    create_fleet_attestor(&mut cluster);
    admit_agent(&mut cluster, 1).expect("admit agent");
    assert_eq!(allowed_namespaces(&cluster, "host-a"), ["pay"]);
    let ack = Command::Agent(AgentCommand::AckBundle {
        agent: agent("host-a"),
        sequence: cluster.state.bundle_sequence(),
        tainted_replaced: true,
    });
    cluster.propose(proposal(Principal::Agent(agent("host-a")), ack)).reply.expect("should be present");
    let acknowledged = cluster.state.agent(&agent("host-a")).expect("row exists").acknowledged;
    let scope = Scope::Namespace(ns("pay"));
    let binding = Binding { principal: Principal::Agent(agent("host-a")), role: Role::Deliverer, scope };
    cluster.execute(RoleCommand::Revoke(binding)).expect("should succeed");

    admit_agent(&mut cluster, 1).expect("admit the same machine again");
    assert_eq!(allowed_namespaces(&cluster, "host-a"), [""; 0]);
    assert_eq!(
        cluster.state.agent(&agent("host-a")).expect("row exists").acknowledged,
        acknowledged,
        "acknowledged sequence should be kept"
    );
    assert_eq!(
        refusal_reason(admit_agent(&mut cluster, 2)),
        Some(Reason::PreconditionFailed),
        "too soon for a new key"
    );
    cluster.advance_to(cluster.state.time().after(limits::REATTESTATION_INTERVAL_MIN));
    admit_agent(&mut cluster, 2).expect("admit with a new key");
    assert!(cluster.state.principal_by_spki(&SpkiHash([1; 32]), cluster.state.now()).is_err());
    cluster.run_for(limits::REATTESTATION_INTERVAL_MIN);
    assert_eq!(refusal_reason(admit_agent(&mut cluster, 1)), Some(Reason::PreconditionFailed), "old key is revoked");
}

#[test]
fn aws_instance_enrolls_only_once() {
    const MAX_AGE: Millis = Millis::from_days(7);
    let certificates = include_bytes!("../../../../ca/core/src/attest/testdata/aws.pem");
    let certificates = crypto::pki_file::certificates(certificates).expect("has a certificate");
    let attestor = Box::new(ca::Attestor {
        trust_source: ca::TrustSource::Aws(ca::attest::AwsSigners { certificates, max_instance_age: Some(MAX_AGE) }),
        conditions: vec!["accountId=1".to_owned(), "instanceId={host}".to_owned()],
        agent: ca::Template::parse("host-{host}").expect("valid template"),
        allowed_namespaces: [ns("default")].into(),
    });
    let set = AttestorCommand::Set { name: AttestorName::parse("fleet").expect("valid name"), attestor };
    let mut cluster = Cluster::initialized();
    cluster.execute(set).expect("set");
    let started = Some(INIT_TIME);
    admit_with_evidence(&mut cluster, 1, started).expect("enrolls");
    cluster.advance_to(INIT_TIME.after(limits::REATTESTATION_INTERVAL_MIN));
    assert_eq!(refusal_reason(admit_with_evidence(&mut cluster, 2, started)), Some(Reason::AlreadyExists));
    admit_with_evidence(&mut cluster, 1, started).expect("enrolls again with the same key");
    cluster.execute(AgentCommand::Revoke { name: agent("host-a"), ban: false }).expect("evicted");
    for key in [1, 2] {
        assert_eq!(refusal_reason(admit_with_evidence(&mut cluster, key, started)), Some(Reason::PermissionDenied));
    }
    let now = cluster.state.now();
    let due = |days| cluster.state.agents_due(now.after(Millis::from_days(days))).count();
    assert_eq!([due(6), due(8)], [0, 1], "the agent must be remembered for as long as its document is accepted");
    admit_with_evidence(&mut cluster, 2, Some(now.wall.after(Millis(1)))).expect("enrolls after a new start");
}

#[test]
fn entry_returns_with_the_clocks_and_ends_by_running_time() {
    let hour = Millis::from_hours(1);
    let ahead = INIT_TIME.after(Millis::from_days(365));
    for (created, other) in [(INIT_TIME, ahead), (ahead, INIT_TIME)] {
        let mut cluster = cluster_with_two_namespaces();
        cluster.grant_deliverer("edge", &ns("pay"));
        cluster.set_clocks(created);
        let name = EntryName::parse("api").expect("valid name");
        let body = EntryBody { expires: Some(created.after(hour)), ..body("/ns/pay/api", &[]) };
        cluster.execute(EntryCommand::Create { namespace: ns("pay"), name, body }).expect("registered");
        cluster.set_clocks(other);
        assert_eq!(cluster.state.entries_due(cluster.state.now()).count(), 0);
        cluster.set_clocks(INIT_TIME);
        assert_eq!(cluster.state.entries_delivered_by(&agent("edge")).count(), 1);
        cluster.run_for(hour);
        assert_eq!(cluster.state.entries_delivered_by(&agent("edge")).count(), 0);
        cluster.run_for(limits::EXPIRED_ENTRY_RETENTION);
        assert_eq!(cluster.state.entries_due(cluster.state.now()).count(), 1);
    }
}

#[test]
fn agent_from_wrong_clocks_can_attest_again() {
    for is_evicted in [false, true] {
        let mut cluster = cluster_with_two_namespaces();
        create_fleet_attestor(&mut cluster);
        let ahead = INIT_TIME.after(Millis::from_days(365));
        cluster.set_clocks(ahead);
        admit_with_evidence(&mut cluster, 1, Some(ahead)).expect("enrolls");
        if is_evicted {
            cluster.execute(AgentCommand::Revoke { name: agent("host-a"), ban: false }).expect("evicted");
        }
        cluster.set_clocks(INIT_TIME);
        cluster.run_for(Millis::from_secs(61));
        let issued = Some(cluster.state.time());
        admit_with_evidence(&mut cluster, 2, issued).expect("enrolls with another key");
    }
}

#[test]
fn token_enrolls_only_one_key() {
    let mut cluster = cluster_with_two_namespaces();
    create_fleet_attestor(&mut cluster);
    // The issuer's clock is ahead of the cluster's.
    let issued = cluster.state.time().after(Millis::from_secs(5));
    admit_with_evidence(&mut cluster, 1, Some(issued)).expect("enrolls");
    admit_with_evidence(&mut cluster, 1, Some(INIT_TIME)).expect("the same key may use older evidence");
    cluster.advance_to(issued.after(limits::REATTESTATION_INTERVAL_MIN));
    assert_eq!(refusal_reason(admit_with_evidence(&mut cluster, 2, Some(issued))), Some(Reason::PermissionDenied));
    admit_with_evidence(&mut cluster, 2, Some(issued.after(Millis(1)))).expect("a newer token replaces the key");
}

#[test]
fn token_stays_used_when_clocks_are_set_back() {
    let mut cluster = cluster_with_two_namespaces();
    create_fleet_attestor(&mut cluster);
    let issued = cluster.state.time();
    admit_with_evidence(&mut cluster, 1, Some(issued)).expect("enrolls");
    cluster.run_for(Millis::from_hours(2));
    cluster.set_clocks(issued.after(Millis::from_hours(1)));
    assert_eq!(refusal_reason(admit_with_evidence(&mut cluster, 2, Some(issued))), Some(Reason::PermissionDenied));
}

#[test]
fn change_of_group_resends_the_selectors_of_an_agent() {
    let mut cluster = cluster_with_two_namespaces();
    let host = agent("host-a");
    create_fleet_attestor(&mut cluster);
    admit_agent(&mut cluster, 1).expect("admit agent");
    let selector = ca::Selector::parse("agent:group:web").expect("valid selector");
    let fleet = ["attestors/fleet"];
    for (command, is_member) in [(create_group("web", &fleet), true), (update_group("web", &[], &fleet), false)] {
        let snapshot = cluster.state.delivery_snapshot(&host);
        cluster.execute(command).expect("changed");
        assert!(matches!(cluster.state.delivery_diff(&snapshot), DeliveryDiff::Full));
        assert_eq!(cluster.state.node_selectors(&host).contains(&selector), is_member);
    }
}

#[test]
fn group_of_agents_delivers_like_its_members() {
    for member in ["agents/host-a", "attestors/fleet"] {
        let mut cluster = cluster_with_two_namespaces();
        create_fleet_attestor(&mut cluster);
        admit_agent(&mut cluster, 1).expect("admit agent");
        cluster.execute(create_group("fleet", &[])).expect("created");
        cluster.execute(RoleCommand::Grant(binding("groups/fleet deliverer namespaces/default"))).expect("granted");
        let name = EntryName::parse("api").expect("valid name");
        let body = body("/ns/default/api", &[]);
        let body = EntryBody { parent: Parent::AnyAgent, ..body };
        cluster.execute(EntryCommand::Create { namespace: ns("default"), name: name.clone(), body }).expect("created");
        let mut check = |command: Command, is_member: bool| {
            let snapshot = cluster.state.delivery_snapshot(&agent("host-a"));
            cluster.execute(command).expect("changed");
            let state = &cluster.state;
            assert!(matches!(state.delivery_diff(&snapshot), DeliveryDiff::Full), "{member}");
            let entry = state.entry(&ns("default"), &name).expect("exists");
            assert_eq!(state.is_delivered(&ns("default"), entry), is_member, "{member}");
            assert_eq!(state.is_parent(&agent("host-a"), &ns("default"), entry), is_member, "{member}");
            assert_eq!(state.entries_delivered_by(&agent("host-a")).count(), usize::from(is_member), "{member}");
            assert_eq!(state.check(), Ok(()));
        };
        check(update_group("fleet", &[member], &[]).into(), true);
        check(update_group("fleet", &[], &[member]).into(), false);
        check(update_group("fleet", &[member], &[]).into(), true);
        let removal: Command = match member {
            "agents/host-a" => AgentCommand::Revoke { name: agent("host-a"), ban: false }.into(),
            _ => AttestorCommand::Delete { name: AttestorName::parse("fleet").expect("valid name") }.into(),
        };
        check(removal, false);
        assert!(cluster.state.groups().all(|(_, row)| row.members.is_empty()), "{member}");
    }
}

#[test]
fn group_membership_reserves_agent_name_against_attestors() {
    let mut cluster = cluster_with_two_namespaces();
    create_fleet_attestor(&mut cluster);
    cluster.execute(create_group("trusted", &["agents/host-a"])).expect("created");
    assert_eq!(refusal_reason(admit_agent(&mut cluster, 1)), Some(Reason::AlreadyExists));
}

#[test]
fn evicted_agent_has_no_access_until_rejoin() {
    let mut cluster = cluster_with_two_namespaces();
    create_fleet_attestor(&mut cluster);
    admit_agent(&mut cluster, 1).expect("admit agent");
    let evict = || Command::Agent(AgentCommand::Revoke { name: agent("host-a"), ban: false });
    cluster.execute(evict()).expect("evicted");
    assert_eq!(refusal_reason(cluster.execute(evict())), Some(Reason::PreconditionFailed), "already evicted");
    let is_authenticated =
        |cluster: &Cluster| cluster.state.principal_by_spki(&SpkiHash([1; 32]), cluster.state.now()).is_ok();
    assert!(!is_authenticated(&cluster) && cluster.state.entries_delivered_by(&agent("host-a")).next().is_none());
    assert_eq!(allowed_namespaces(&cluster, "host-a"), [""; 0]);
    admit_agent(&mut cluster, 1).expect("rejoin with the same key");
    assert!(is_authenticated(&cluster));
    assert_eq!(allowed_namespaces(&cluster, "host-a"), ["pay"], "roles should be granted as on the first join");

    cluster.execute(token(1, JoinKind::Agent(agent("host-a")), &["default"])).expect("created");
    cluster.execute(evict()).expect("evicted");
    assert_eq!(cluster.state.token(&TokenId([1; 16])), None, "eviction should revoke the agent's join token");
    let ban = Command::Agent(AgentCommand::Revoke { name: agent("host-a"), ban: true });
    cluster.execute(ban).expect("ban an evicted agent");
    assert_eq!(
        refusal_reason(cluster.execute(evict())),
        Some(Reason::PreconditionFailed),
        "eviction must not lift a ban"
    );
    assert_eq!(
        refusal_reason(admit_agent(&mut cluster, 2)),
        Some(Reason::TokenRejected),
        "ban should also apply to a new key"
    );
}

#[test]
fn authority_rotation_ignores_banned_agents() {
    let mut cluster = cluster_with_two_namespaces();
    create_fleet_attestor(&mut cluster);
    admit_agent(&mut cluster, 1).expect("admit agent");
    crate::time::publish_authority(&mut cluster, 1, INIT_TIME).expect("published");
    let awaited_count = |cluster: &Cluster| {
        let authority = cluster.state.authorities().next().expect("row exists");
        cluster.state.awaited_agents(authority, cluster.state.now()).len()
    };
    assert_eq!(awaited_count(&cluster), 1);
    cluster.execute(AgentCommand::Revoke { name: agent("host-a"), ban: true }).expect("banned");
    assert_eq!(awaited_count(&cluster), 0, "a banned agent cannot acknowledge, and its SVIDs are untrusted");
}

#[test]
fn join_token_reserves_agent_name_against_attestors() {
    let mut cluster = cluster_with_two_namespaces();
    create_fleet_attestor(&mut cluster);
    cluster.execute(token(1, JoinKind::Agent(agent("host-a")), &["default"])).expect("created");
    assert_eq!(refusal_reason(admit_agent(&mut cluster, 1)), Some(Reason::AlreadyExists));
    cluster.execute(AgentCommand::Revoke { name: agent("host-a"), ban: true }).expect_err("agent does not exist");
}

#[test]
fn agents_and_deliverer_role_only_pair_together() {
    let mut cluster = cluster_with_two_namespaces();
    let bind = |principal, role| {
        Command::Role(RoleCommand::Grant(Binding { principal, role, scope: Scope::Namespace(ns("pay")) }))
    };
    let edge = || Principal::Agent(agent("edge"));
    assert_eq!(refusal_reason(cluster.execute(bind(edge(), Role::KeyUser))), Some(Reason::InvalidArgument));
    assert_eq!(
        refusal_reason(cluster.execute(bind(crate::common::root(), Role::Deliverer))),
        Some(Reason::InvalidArgument)
    );
    assert_eq!(cluster.execute(bind(edge(), Role::Deliverer)), Ok(Reply::Done));
}

/// A subscriber that receives an agent's entries once and then only the differences.
struct Subscriber {
    agent: AgentName,
    last_seen: DeliverySnapshot,
    known_entries: BTreeMap<(NamespaceName, EntryName), ca::Entry>,
}

impl Subscriber {
    fn new(cluster: &Cluster, name: &str) -> Self {
        let agent = agent(name);
        let last_seen = cluster.state.delivery_snapshot(&agent);
        let known_entries = delivered_entries(cluster, &agent);
        Self { agent, last_seen, known_entries }
    }

    fn catch_up(&mut self, cluster: &Cluster) {
        match cluster.state.delivery_diff(&self.last_seen) {
            DeliveryDiff::Full => self.known_entries = delivered_entries(cluster, &self.agent),
            DeliveryDiff::Entries(entries) => {
                for (namespace, name, entry) in entries {
                    let key = (namespace.clone(), name.clone());
                    match entry {
                        Some(entry) => drop(self.known_entries.insert(key, entry.clone())),
                        None => assert!(
                            self.known_entries.remove(&key).is_some(),
                            "removal of {name:?} was sent, but the agent never had that entry"
                        ),
                    }
                }
            }
        }
        self.last_seen = cluster.state.delivery_snapshot(&self.agent);
    }
}

fn delivered_entries(cluster: &Cluster, agent: &AgentName) -> BTreeMap<(NamespaceName, EntryName), ca::Entry> {
    let entries = cluster.state.entries_delivered_by(agent);
    entries.map(|(namespace, name, entry)| ((namespace.clone(), name.clone()), entry.clone())).collect()
}

/// Applies one change that affects deliveries, selected by three small numbers. The change may be refused.
fn apply_change(cluster: &mut Cluster, (kind, first, second): (u8, u8, u8)) {
    let namespace = if first % 2 == 0 { ns("default") } else { ns("pay") };
    let name = EntryName::parse(&format!("e{}", second % 4)).expect("valid name");
    let parent = match first % 3 {
        0 => Parent::AnyAgent,
        1 => Parent::Agent(agent("edge")),
        _ => Parent::Agent(agent("till")),
    };
    let expires = (second % 3 == 0).then(|| cluster.state.time().after(Millis::from_secs(u64::from(second) + 1)));
    let body = EntryBody { parent, expires, ..body(&format!("/ns/{namespace}/x"), &[]) };
    let scope = if second % 4 == 0 { Scope::Cluster } else { Scope::Namespace(namespace.clone()) };
    let binding = Binding { principal: Principal::Agent(agent("edge")), role: Role::Deliverer, scope };
    let command = match kind {
        0..3 => Command::Entry(EntryCommand::Create { namespace, name, body }),
        3..5 => Command::Entry(EntryCommand::Update { namespace, name, body }),
        5 => Command::Entry(EntryCommand::Delete { namespace, name }),
        6 => Command::Role(RoleCommand::Grant(binding)),
        7 => Command::Role(RoleCommand::Revoke(binding)),
        8 => {
            let selectors = vec![format!("unix:gid:{second}")];
            Command::Namespace(NamespaceCommand::Update {
                name: namespace,
                settings: NamespaceSettings { selectors, trusted_on_shared_agents: true, ..Default::default() },
            })
        }
        9 => return cluster.run_for(Millis::from_secs(u64::from(second))),
        _ => return cluster.set_clocks(INIT_TIME.after(Millis::from_secs(10 * u64::from(second)))),
    };
    let _ = cluster.execute(command);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(short_or_long(32, 128)))]

    /// Incremental updates must match the full list after any number of changes between two polls.
    #[test]
    fn incremental_deliveries_match_full_list(
        rounds in proptest::collection::vec(proptest::collection::vec((0u8..11, any::<u8>(), 0u8..40), 0..4), 1..24),
    ) {
        let mut cluster = cluster_with_two_namespaces();
        cluster.grant_deliverer("edge", &ns("default"));
        cluster.grant_deliverer("till", &ns("pay"));
        let mut subscribers = ["edge", "till"].map(|name| Subscriber::new(&cluster, name));
        for round in rounds {
            for one in round {
                apply_change(&mut cluster, one);
            }
            for subscriber in &mut subscribers {
                subscriber.catch_up(&cluster);
                prop_assert_eq!(&subscriber.known_entries, &delivered_entries(&cluster, &subscriber.agent));
            }
        }
    }
}
