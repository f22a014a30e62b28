//! Tests of the mesh policy, its watch and the traffic reports.

use std::collections::{BTreeSet, VecDeque};

use access::mesh::{MeshChange, MeshGroup};
use ca::{RevocationTarget, Serial};
use futures::StreamExt as _;
use policy::{Context, HttpRequest, Request, Resource};
use types::{Action, GroupName, Member, NamespaceName, Posture, Principal, SpiffeId, SpkiHash, TrustDomain, UserId};

use super::report::send_records;
use super::watch::watch_once;
use super::*;
use crate::common::backoff::Backoff;
use crate::manager::cluster_sync::acknowledge_bundles;
use crate::manager::view::{SvidStatus, View};
use crate::upstream::{
    BundleProgress, IssuedCertificate, IssuedJwt, MeshStream, MeshUpdate, ProfileCall, ProfileStatus, Snapshot,
    SnapshotStream, TrafficReceipt, TrafficReport, Trust, Upstream, UpstreamError, Workload,
};

const PERMIT: &str = r#"permit (principal, action == Action::"TcpConnect", resource);"#;

/// Serves the updates as one stream, and answers traffic reports in turn.
#[derive(Default)]
struct ScriptedUpstream {
    updates: Vec<MeshUpdate>,
    answers: Mutex<VecDeque<Result<Vec<usize>, UpstreamError>>>,
    /// The acknowledged sequence of each report.
    acknowledged: Mutex<Vec<u64>>,
    /// The count of each record in the reports.
    counts: Mutex<Vec<u64>>,
    report_delay: Duration,
}

impl Upstream for ScriptedUpstream {
    async fn watch(&self) -> Result<SnapshotStream, UpstreamError> {
        std::future::pending().await
    }
    async fn issue_x509(&self, _: &Workload, _: Vec<u8>) -> Result<IssuedCertificate, UpstreamError> {
        std::future::pending().await
    }
    async fn check_profile(&self, _: ProfileCall<'_>, _: Option<ca::Serial>) -> Result<ProfileStatus, UpstreamError> {
        std::future::pending().await
    }
    async fn issue_certificate(
        &self,
        _: ProfileCall<'_>,
        _: &[ca::DnsName],
        _: Vec<u8>,
    ) -> Result<IssuedCertificate, UpstreamError> {
        std::future::pending().await
    }
    async fn issue_jwt(&self, _: &Workload, _: &[String]) -> Result<IssuedJwt, UpstreamError> {
        std::future::pending().await
    }
    async fn acknowledge(&self, progress: BundleProgress) -> Result<(), UpstreamError> {
        self.acknowledged.lock().push(progress.sequence);
        Ok(())
    }
    async fn report_posture(&self, _: &Posture) -> Result<(), UpstreamError> {
        std::future::pending().await
    }
    async fn watch_mesh(&self) -> Result<MeshStream, UpstreamError> {
        if self.updates.is_empty() {
            return Err(UpstreamError::Refused("evicted".to_owned()));
        }
        Ok(futures::stream::iter(self.updates.clone()).map(Ok).boxed())
    }
    fn report_delay(&self) -> Duration {
        self.report_delay
    }
    async fn report_traffic(&self, report: &TrafficReport) -> Result<TrafficReceipt, UpstreamError> {
        self.acknowledged.lock().push(report.acknowledged);
        self.counts.lock().extend(report.records.iter().map(|(_, tally)| tally.count));
        let deferred = self.answers.lock().pop_front().expect("no more reports are expected")?;
        Ok(TrafficReceipt { deferred })
    }
}

fn id(path: &str) -> SpiffeId {
    SpiffeId::parse(&format!("spiffe://td/ns/{path}")).expect("valid SPIFFE ID")
}

fn ns(name: &str) -> NamespaceName {
    NamespaceName::parse(name).expect("valid name")
}

fn policy_with(changes: Vec<MeshChange>) -> MeshPolicy {
    MeshPolicy::for_test("td", PERMIT, ("pay", ""), changes)
}

fn denial(destination: &str, number: u32) -> TrafficRecord {
    TrafficRecord {
        destination: id(destination),
        namespace: id(destination).namespace_in_path().expect("is in a namespace"),
        peer: Some(id(&format!("web/{number}"))),
        peer_address: Some(std::net::Ipv4Addr::from(number).into()),
        certificate_sha256: None,
        user: None,
        http: Some(HttpRequest { method: "GET".to_owned(), path: format!("/{number}{}", "é".repeat(500)) }),
        port: None,
        outcome: TrafficOutcome::Deny,
        reason: "no_permit".to_owned(),
    }
}

fn total(records: &[(TrafficRecord, u64)]) -> u64 {
    records.iter().map(|(_, count)| count).sum()
}

#[test]
fn namespace_whose_policies_have_not_arrived_is_denied() {
    let is_allowed = |mesh: &MeshPolicy, namespace: &str| {
        let request = Request {
            principal: Principal::Workload(id("web/front")),
            groups: BTreeSet::new(),
            roles: BTreeSet::new(),
            action: Action::TcpConnect,
            resource: Resource::Service(id(&format!("{namespace}/api")), Some(ns(namespace))),
            context: Context::default(),
        };
        mesh.authorizer(&ns(namespace)).decide(&request).is_allowed()
    };
    let mesh = policy_with(Vec::new());
    assert!(is_allowed(&mesh, "pay") && !is_allowed(&mesh, "other"));
    let without_permit = MeshChange::Policies(None, Some(access::mesh::MeshPolicies::default()));
    for change in [without_permit, MeshChange::Policies(None, None), MeshChange::Policies(Some(ns("pay")), None)] {
        assert!(!is_allowed(&mesh.clone().updated(vec![change], Some(&mesh)), "pay"));
    }
}

#[test]
fn peers_of_any_namespace_are_rejected() {
    let target = |path: &str| RevocationTarget::parse(&id(path).to_string()).expect("valid target");
    let mesh = policy_with(vec![
        MeshChange::Revocations(ns("web"), vec![(target("web/bad"), None), (target("web/old"), Some(10))]),
        MeshChange::Closed(ns("gone"), true),
        MeshChange::BannedAgents(vec![([9; 4], 10)]),
    ]);
    for (path, sequence, agent, expected) in [
        ("web/bad", 11, 1, Some("quarantined")),
        ("web/old", 10, 1, Some("revoked")),
        ("web/old", 11, 1, None),
        ("gone/api", 11, 1, Some("namespace_closed")),
        ("web/good", 10, 9, Some("revoked")),
        ("web/good", 11, 9, None),
    ] {
        let serial = Serial::for_svid([7; 32], sequence, &SpkiHash([agent; 32]));
        assert_eq!(mesh.peer_rejection(&id(path), Some(&serial)), expected, "{path} at {sequence}");
    }
    let unowned = SpiffeId::parse("spiffe://td/billing/api").expect("valid SPIFFE ID");
    let from_banned_agent = Serial::for_svid([7; 32], 10, &SpkiHash([9; 32]));
    assert_eq!(mesh.peer_rejection(&unowned, Some(&from_banned_agent)), Some("revoked"));
    let released = mesh.updated(vec![MeshChange::Revocations(ns("web"), Vec::new())], None);
    assert_eq!(released.peer_rejection(&id("web/bad"), None), None);
}

#[test]
fn path_prefixes_apply_to_existing_policies_and_revocations() {
    let prefixed = |path: &str| SpiffeId::parse(&format!("spiffe://td/billing/{path}")).expect("valid SPIFFE ID");
    let quarantine = vec![(RevocationTarget::Workloads((&prefixed("bad")).into()), None)];
    let permit = r#"permit (principal in Namespace::"pay", action == Action::"TcpConnect", resource);"#;
    let before = MeshPolicy::for_test("td", "", ("pay", permit), vec![MeshChange::Revocations(ns("pay"), quarantine)]);
    let prefixes = [("/billing".to_owned(), ns("pay"))].into_iter().collect();
    let after = before.clone().updated(vec![MeshChange::PathPrefixes(prefixes)], Some(&before));
    for (mesh, is_owned) in [(before, false), (after, true)] {
        let request = Request {
            principal: Principal::Workload(prefixed("api")),
            groups: BTreeSet::new(),
            roles: BTreeSet::new(),
            action: Action::TcpConnect,
            resource: Resource::Service(prefixed("db"), Some(ns("pay"))),
            context: Context::default(),
        };
        assert_eq!(mesh.authorizer(&ns("pay")).decide(&request).is_allowed(), is_owned);
        assert_eq!(mesh.peer_rejection(&prefixed("bad"), None), is_owned.then_some("quarantined"));
        assert_eq!(mesh.owner(&SpiffeId::parse("spiffe://other/billing/api").expect("valid SPIFFE ID")), None);
    }
}

#[test]
fn group_update_replaces_listed_and_provisioned_members() {
    let name = GroupName::parse("sre").expect("valid name");
    let members: BTreeSet<Member> = Member::parse("identityProviders/corp/groups/SRE").into_iter().collect();
    let group = MeshGroup { members: members.clone(), provisioned: UserId::parse("corp/alice").into_iter().collect() };
    let is_member = |mesh: &MeshPolicy, user: &str, claimed: &str| {
        let principal = Principal::parse(user).expect("valid principal");
        mesh.groups_of(&principal, &BTreeSet::from([claimed.to_owned()])).contains(&name)
    };
    let mesh = policy_with(vec![MeshChange::Group(name.clone(), group)]);
    assert!(is_member(&mesh, "users/corp/Alice", "") && is_member(&mesh, "users/corp/bob", "SRE"));
    assert!(!is_member(&mesh, "users/other/alice", "SRE"));
    let mesh = mesh.updated(vec![MeshChange::Group(name.clone(), MeshGroup { members, ..MeshGroup::default() })], None);
    assert!(!is_member(&mesh, "users/corp/Alice", "") && is_member(&mesh, "users/corp/bob", "SRE"));
}

#[test]
fn policy_expires_without_heartbeats() {
    let mesh = MeshHandle::new(Millis::from_secs(3));
    let policy = Arc::new(policy_with(Vec::new()));
    assert_eq!(mesh.current().err(), Some("no_policy"));
    mesh.publish(Ok((policy, clock::uptime().saturating_sub(Duration::from_secs(3)))));
    assert_eq!(mesh.current().err(), Some("policy_expired"));
}

#[tokio::test]
async fn new_stream_replaces_the_data_unless_it_is_older() {
    let mesh = MeshHandle::new(Millis::from_hours(1));
    let mut newest = 0;
    let closed = || vec![MeshChange::Closed(ns("web"), true)];
    for (sequence, changes, is_accepted, is_closed) in
        [(5, closed(), true, true), (4, Vec::new(), false, true), (6, Vec::new(), true, false)]
    {
        let trust_domain = TrustDomain::parse("td").expect("valid name");
        let first = MeshUpdate { sequence, stream_age: Millis::ZERO, trust_domain, changes, acknowledge: false };
        let heartbeat = MeshUpdate { changes: Vec::new(), ..first.clone() };
        let upstream = ScriptedUpstream { updates: vec![first, heartbeat], ..ScriptedUpstream::default() };
        let result = watch_once(&upstream, &mesh, &mut newest, &mut Backoff::default()).await;
        let rejection = mesh.current().expect("has a policy").peer_rejection(&id("web/a"), None);
        assert_eq!((result.is_ok(), rejection.is_some()), (is_accepted, is_closed), "sequence {sequence}");
    }
}

#[tokio::test(start_paused = true)]
async fn requested_acknowledgment_is_sent_at_once_and_retried() {
    let mesh = MeshHandle::new(Millis::from_hours(1));
    let trust_domain = TrustDomain::parse("td").expect("valid name");
    let first =
        MeshUpdate { sequence: 7, stream_age: Millis::ZERO, trust_domain, changes: Vec::new(), acknowledge: true };
    let heartbeat = MeshUpdate { sequence: 8, acknowledge: false, ..first.clone() };
    let answers = Mutex::new(VecDeque::from([Err(UpstreamError::Unavailable("away".to_owned())), Ok(Vec::new())]));
    let upstream =
        Arc::new(ScriptedUpstream { updates: vec![first, heartbeat], answers, ..ScriptedUpstream::default() });
    assert_eq!(watch_once(&*upstream, &mesh, &mut 0, &mut Backoff::default()).await, Ok(()));
    let report = report_traffic(Arc::clone(&upstream), mesh);
    assert!(tokio::time::timeout(Duration::from_millis(900), report).await.is_err(), "the task never returns");
    assert_eq!(*upstream.acknowledged.lock(), [7, 7]);
}

#[tokio::test(start_paused = true)]
async fn large_fleet_delays_revisions_but_not_denials() {
    for (seconds, reports) in [(20, 1), (40, 2)] {
        let mesh = MeshHandle::with_policy(policy_with(Vec::new()));
        mesh.record(denial("pay/api", 1));
        let answers = Mutex::new(vec![Ok(Vec::new()); 2].into());
        let report_delay = Duration::from_secs(30);
        let upstream = Arc::new(ScriptedUpstream { answers, report_delay, ..ScriptedUpstream::default() });
        let report = report_traffic(Arc::clone(&upstream), mesh);
        assert!(tokio::time::timeout(Duration::from_secs(seconds), report).await.is_err(), "the task never returns");
        assert_eq!(*upstream.counts.lock(), [1]);
        assert_eq!(upstream.acknowledged.lock().len(), reports, "reports within {seconds} s");
    }
}

#[tokio::test(start_paused = true)]
async fn large_fleet_delays_no_acknowledgment_that_svids_need() {
    let upstream = Arc::new(ScriptedUpstream { report_delay: Duration::from_secs(30), ..ScriptedUpstream::default() });
    let (views, view) = tokio::sync::watch::channel(Arc::new(View::default()));
    let mut task = Box::pin(acknowledge_bundles(Arc::clone(&upstream), view, Arc::default()));
    let bundle = ca::Bundle::empty(TrustDomain::parse("example.org").expect("valid name"));
    let workload = Workload { entry: "api".into(), values: ca::TemplateValues::default(), profile: None };
    let waiting = vec![(workload, SvidStatus::Pending)];
    for (svids, tainted, expected) in [(Vec::new(), 0, 1), (Vec::new(), 0, 1), (waiting, 0, 3), (Vec::new(), 1, 4)] {
        let tainted = ca::Bundle { roots: vec![vec![1]; tainted], ..bundle.clone() };
        let trust = Arc::new(Trust::new(bundle.clone(), tainted));
        let snapshot = Some(Arc::new(Snapshot::new(Vec::new(), trust)));
        views.send_replace(Arc::new(View { snapshot, svids: svids.into_iter().collect(), ..View::default() }));
        assert!(tokio::time::timeout(Duration::from_secs(1), &mut task).await.is_err(), "the task keeps running");
        assert_eq!(upstream.acknowledged.lock().len(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn rejected_agent_stops_deciding() {
    let mesh = MeshHandle::with_policy(policy_with(Vec::new()));
    assert!(mesh.current().is_ok());
    let watch = watch_mesh(Arc::new(ScriptedUpstream::default()), mesh.clone());
    assert!(tokio::time::timeout(Duration::from_millis(1), watch).await.is_err(), "the task keeps retrying");
    assert_eq!(mesh.current().err(), Some("agent_rejected"));
}

#[test]
fn flood_loses_detail_but_no_counts_and_hides_no_other_service() {
    let mesh = MeshHandle::new(Millis::from_hours(1));
    (0..1_000).for_each(|number| mesh.record(denial("pay/flooded", number)));
    mesh.record(denial("pay/quiet", 7));
    let records = mesh.take_records();
    assert_eq!((records.len(), total(&records)), (114, 1_001));
    let is_quiet = |record: &TrafficRecord| record.destination == id("pay/quiet");
    let (quiet, _) = records.iter().take(2).find(|(record, _)| is_quiet(record)).expect("services take turns");
    assert!(quiet.http.as_ref().is_some_and(|http| http.path.starts_with("/7") && http.path.len() <= 256));
    let count = |test: fn(&TrafficRecord) -> bool| records.iter().filter(|(record, _)| test(record)).count();
    assert_eq!(count(|record| record.http.as_ref().is_some_and(|http| !http.path.is_empty())), 17);
    assert_eq!(count(|record| record.peer_address.is_some()), 49);
    assert_eq!(count(|record| record.reason == "overflow" && record.peer.is_none()), 1);
}

#[tokio::test]
async fn records_are_kept_until_the_cluster_takes_them() {
    let mesh = MeshHandle::new(Millis::from_hours(1));
    (0..200).for_each(|number| mesh.record(denial(&format!("pay/{number}"), 1)));
    mesh.record(TrafficRecord { outcome: TrafficOutcome::Allow, ..denial("pay/api", 1) });
    let outage = Err(UpstreamError::Unavailable("away".to_owned()));
    let answers = Mutex::new(VecDeque::from([outage, Ok(Vec::new()), Ok(vec![0, 5])]));
    let upstream = ScriptedUpstream { answers, ..ScriptedUpstream::default() };
    assert!(send_records(&upstream, &mesh, true).await.is_err());
    assert_eq!(send_records(&upstream, &mesh, false).await, Ok(()));
    assert!(upstream.answers.lock().is_empty(), "200 records need two reports");
    assert_eq!(total(&mesh.take_records()), 3, "two deferred denials, and the allowed traffic that was not due");
}

#[tokio::test(start_paused = true)]
async fn steady_traffic_is_held_back() {
    let mesh = MeshHandle::new(Millis::from_hours(1));
    let answers = Mutex::new(vec![Ok(Vec::new()); 61].into());
    let upstream = Arc::new(ScriptedUpstream { answers, ..ScriptedUpstream::default() });
    let traffic = async {
        tokio::time::sleep(Duration::from_secs(5)).await;
        for _ in 0..60 {
            mesh.record(TrafficRecord { outcome: TrafficOutcome::Allow, ..denial("pay/api", 1) });
            tokio::time::sleep(access::traffic::TICK.to_std()).await;
        }
    };
    tokio::select! {
        () = report_traffic(Arc::clone(&upstream), mesh.clone()) => {}
        () = traffic => {}
    }
    report_remaining(&*upstream, &mesh).await;
    let counts = upstream.counts.lock();
    assert!((2..=3).contains(&counts.len()) && counts.iter().sum::<u64>() == 60, "{counts:?}");
}

#[test]
fn summary_keeps_more_peers_than_one_tick() {
    let mesh = MeshHandle::new(Millis::from_hours(1));
    for peer in 0..200 {
        mesh.record(TrafficRecord { outcome: TrafficOutcome::Allow, ..denial("pay/api", peer) });
        mesh.0.traffic.lock().tick(clock::steady(), true);
    }
    assert_eq!(mesh.take_records().iter().filter(|(record, _)| record.peer_address.is_some()).count(), 200);
}

#[tokio::test]
async fn namespace_that_floods_many_services_loses_only_its_own_records() {
    let mesh = MeshHandle::new(Millis::from_hours(1));
    (0..20_000).for_each(|number| mesh.record(denial(&format!("evil/{number}"), 1)));
    (0..10).for_each(|number| mesh.record(denial("pay/api", number)));
    let records = mesh.take_records();
    assert!(records.len() < crate::limits::AGENT_TRAFFIC_BYTES_MAX / 512, "{}", records.len());
    let is_complete = |record: &TrafficRecord| record.http.as_ref().is_some_and(|http| !http.path.is_empty());
    let first = records.iter().take(20).filter(|(record, _)| record.namespace == ns("pay") && is_complete(record));
    assert_eq!(first.count(), 10);

    // Once the cluster defers the namespace, the rest of its records wait.
    records.into_iter().for_each(|(record, _)| mesh.record(record));
    let answers = Mutex::new(VecDeque::from([Ok(vec![0]), Ok(Vec::new())]));
    let upstream = ScriptedUpstream { answers, ..ScriptedUpstream::default() };
    assert_eq!(send_records(&upstream, &mesh, true).await, Ok(()));
    assert_eq!(upstream.answers.lock().len(), 1);
}

#[test]
fn isolation_applies_to_one_namespace() {
    let mesh = policy_with(vec![MeshChange::Isolated([(ns("evil"), id("pay/api"))].into())]);
    assert_eq!(["evil", "pay"].map(|name| mesh.is_isolated(&id("pay/api"), &ns(name))), [true, false]);
    assert_eq!(mesh.peer_rejection(&id("pay/api"), None), None);
}
