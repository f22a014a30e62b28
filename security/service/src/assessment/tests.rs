//! Breaks controls with real state commands and audit files, without a running cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use access::provider::{LoginSettings, ProviderConfig};
use audit::{Chunk, Event, Frontier, Head, LogName, Outcome};
use audit_store::AuditStore;
use audit_store::Durability::Synced;
use compliance::Status;
use compliance::facts::{Integrity, Search};
use kernel::node::policies::PolicyCache;
use kms::masking::{MaskingSettings, Template};
use kms::vault::{Derivation, VaultSettings};
use kms::{Algorithm, KeySettings, WrappedMaterial};
use state::rows::SecuritySettings;
use state::{
    ApprovalCommand, ClusterCommand, Command, DetectionCommand, Entry, EntryBody, EntryCommand, FindingCommand,
    IdentityProviderCommand, KeyCommand, NewCluster, NodeChange, NodeCommand, NodeInfo, OperatorCommand, PolicyCommand,
    Proposal, RoleCommand, SealKind, State,
};
use types::detection::{Alert, COMPLIANCE_RULE, EvidenceSource, Severity};
use types::{
    Action, Binding, ClusterId, EntryName, IdentityProviderName, KeyId, KeyName, Labels, MeshMode, Millis,
    NamespaceName, NodeId, OperatorName, PolicyName, Principal, Reason, Revision, Role, RuleName, Scope, SpkiHash,
    Time, TrustDomain,
};

use super::activity::{ActivitySearch, Target, targets};
use super::facts::{Observations, gather};
use super::integrity::{LogVerifier, READ_BYTES_MAX};
use crate::limits;

const START: Time = Time(1_800_000_000_000);
const NODE: NodeId = NodeId(1);
/// Another node's log, of which the store has a copy.
const COPY: LogName = LogName::Node(NodeId(2));

/// The state of a cluster with one node and one admin.
struct Cluster(State);

impl Cluster {
    fn new() -> Self {
        let mut cluster = Self(State::new());
        let peer_address = "127.0.0.1:1".into();
        let api_address = "127.0.0.1:2".into();
        let init = ClusterCommand::Init(NewCluster {
            cluster: ClusterId([4; 16]),
            trust_domain: TrustDomain::parse("example.org").expect("valid"),
            cluster_spki: vec![1],
            cluster_key_wrapped: vec![1],
            node: NODE,
            info: NodeInfo { spki: SpkiHash([1; 32]), peer_address, api_address, seals: [SealKind::File].into() },
            operator: operator("root"),
            operator_spki: SpkiHash([2; 32]),
            operator_expires: START.after(limits::ENROLLMENT_TTL_MAX),
            namespace_kek_wrapped: vec![1],
            namespace_id: KeyId([0; 16]),
            version: state::VERSION_NEWEST,
        });
        cluster.apply_as(Principal::LocalAdmin, init);
        cluster
    }

    #[track_caller]
    fn apply_as(&mut self, actor: Principal, command: impl Into<Command>) {
        let command = command.into();
        let preconditions = matches!(actor, Principal::Operator(_))
            .then(|| self.0.preconditions(&command, START.after(limits::DECISION_TTL)));
        let origin = state::RequestOrigin::default();
        let proposal = Proposal { actor, at: START, uptime: None, request: None, preconditions, command, origin };
        let index = self.0.index() + 1;
        self.0.apply(&Entry { index, proposal }).reply.expect("command applies");
    }

    #[track_caller]
    fn apply(&mut self, command: impl Into<Command>) {
        self.apply_as(Principal::Operator(operator("root")), command);
    }

    #[track_caller]
    fn create_key(&mut self, name: &str, algorithm: Algorithm, settings: KeySettings) {
        let id = KeyId([u8::try_from(self.0.index()).expect("few entries"); 16]);
        let public = if algorithm.key_type().is_some() { vec![2] } else { Vec::new() };
        let material = WrappedMaterial { public, ..WrappedMaterial::symmetric(vec![1]) };
        let name = KeyName::parse(name).expect("valid");
        self.apply(KeyCommand::Create { namespace: default(), name, id, algorithm, settings, material });
    }

    #[track_caller]
    fn grant(&mut self, name: &str, role: Role, scope: Scope) {
        self.apply(RoleCommand::Grant(Binding { principal: Principal::Operator(operator(name)), role, scope }));
    }

    /// Returns the result of a check, `days` after the start: `pass`, `not-assessed` or the failing resources.
    fn observed_result(&self, check: &str, days: u64, observed: Observations) -> String {
        let authorizer = PolicyCache::default().authorizer(&self.0, None);
        let assessment =
            compliance::assess(&gather(&self.0, &authorizer, observed, types::Moment::start(day(days))), &[]);
        let result = assessment.result(check).expect("check exists");
        let resources: Vec<_> = result.violations.iter().map(|violation| violation.resource.as_str()).collect();
        let resources = resources.join(" ").replace("namespaces/default/", "");
        if result.status == Status::Fail { resources } else { result.status.as_str().to_owned() }
    }

    fn result(&self, check: &str, days: u64) -> String {
        self.observed_result(check, days, Observations::default())
    }
}

fn day(number: u64) -> Time {
    START.after(Millis::from_days(number))
}

fn default() -> NamespaceName {
    NamespaceName::default_namespace()
}

fn operator(name: &str) -> OperatorName {
    OperatorName::parse(name).expect("valid")
}

fn open_store(dir: &Path) -> AuditStore {
    AuditStore::open(dir, NODE, &[], Some(0)).expect("opens")
}

/// Returns the first `count` records of [`COPY`]. Only the one at index `altered` is an encryption.
fn records(count: u64, altered: Option<u64>) -> Chunk {
    let leaf = |index| {
        let action = if Some(index) == altered { Action::Encrypt } else { Action::Decrypt };
        Event::allowed(START, Principal::Operator(operator("root")), action).into_record(COPY, index).to_leaf()
    };
    Chunk { start: Frontier::new(), leaves: (0..count).map(leaf).collect() }
}

async fn verify(verifier: &mut LogVerifier, store: &AuditStore, head: Head, now: Time) -> Integrity {
    verifier.verify_all(store, vec![(head, 0)], now).await.remove(0).1
}

#[test]
fn key_settings_decide_the_key_checks() {
    let mut cluster = Cluster::new();
    let rotating = || KeySettings::with_rotation_period(Some(Millis::from_days(90)));
    let cards = |reveal_last| {
        let masking = MaskingSettings { template: Some(Template::CardNumber), reveal_first: 0, reveal_last };
        KeySettings { masking: Some(masking), ..KeySettings::default() }
    };
    cluster.create_key("good", Algorithm::Aes256Gcm, rotating());
    cluster.create_key("cards", Algorithm::Ff1Aes256, cards(4));
    let vault = Some(Box::new(VaultSettings { derivation: Derivation::Convergent, ..VaultSettings::default() }));
    cluster.create_key("convergent", Algorithm::VaultAes256Gcm, KeySettings { vault, ..KeySettings::default() });
    for check in ["key-rotation", "key-algorithm", "key-strength", "key-export", "key-destruction-delay"] {
        assert_eq!(cluster.result(check, 0), "pass", "{check}");
    }
    for (check, last_good_day, resource) in
        [("key-rotation-on-time", 91, "keys/good"), ("key-age", 730, "keys/good"), ("root-key-age", 730, "cluster")]
    {
        assert_eq!(cluster.result(check, last_good_day), "pass", "{check}");
        assert_eq!(cluster.result(check, last_good_day + 1), resource, "{check}");
    }

    let hasty = KeySettings { waiting_period: Some(Millis::from_days(1)), ..rotating() };
    let table = [
        ("key-rotation", Algorithm::Aes256Gcm, KeySettings::default()),
        ("key-algorithm", Algorithm::ChaCha20Poly1305, rotating()),
        ("key-strength", Algorithm::RsaPss2048Sha256, KeySettings::default()),
        ("key-export", Algorithm::Aes256Gcm, KeySettings { exportable: true, ..rotating() }),
        ("key-destruction-delay", Algorithm::Aes256Gcm, hasty),
        ("card-number-display", Algorithm::Ff1Aes256, cards(6)),
    ];
    for (check, algorithm, settings) in table {
        cluster.create_key(check, algorithm, settings);
        assert_eq!(cluster.result(check, 0), format!("keys/{check}"));
    }

    let name = KeyName::parse("key-rotation").expect("valid");
    cluster.apply(KeyCommand::SetEnabled { namespace: default(), name, version: None, enabled: false });
    assert_eq!(cluster.result("key-rotation", 0), "pass");
}

#[test]
fn node_rows_decide_the_seal_and_erasure_checks() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.result("cluster-redundancy", 0), "cluster");
    assert_eq!(cluster.result("seal-storage", 0), "nodes/1");
    for (kind, split_knowledge) in [(SealKind::Passphrase, "nodes/1"), (SealKind::Shamir, "pass")] {
        let change = NodeChange::Seals([kind].into());
        cluster.apply_as(Principal::Node(NODE), NodeCommand::Update { node: NODE, change });
        assert_eq!(cluster.result("seal-storage", 0), "pass");
        assert_eq!(cluster.result("seal-split-knowledge", 0), split_knowledge);
    }

    let settings = state::NamespaceSettings { min_waiting_period: Millis::ZERO, ..Default::default() };
    cluster.apply(state::NamespaceCommand::Update { name: default(), settings });
    let settings = KeySettings { waiting_period: Some(Millis::ZERO), ..KeySettings::default() };
    cluster.create_key("old", Algorithm::Aes256Gcm, settings);
    let name = KeyName::parse("old").expect("valid");
    cluster.apply(KeyCommand::SetEnabled { namespace: default(), name: name.clone(), version: None, enabled: false });
    cluster.apply(KeyCommand::Destroy { namespace: default(), name, version: None, urgent: true, force: true });
    assert_eq!(cluster.result("key-rotation", 0), "not-assessed", "a destroyed key is not examined");
    assert_eq!(cluster.result("erasure-on-time", 1), "pass");
    assert_eq!(cluster.result("erasure-on-time", 2), "nodes/1");
    let through = Revision(cluster.0.index());
    cluster.apply_as(Principal::Node(NODE), NodeCommand::ReportErasure { node: NODE, through });
    assert_eq!(cluster.result("erasure-on-time", 2), "pass");
}

#[test]
fn bindings_and_rules_decide_the_access_checks() {
    let mut cluster = Cluster::new();
    let enroll = |cluster: &mut Cluster, name: &str, number: u8| {
        cluster.apply(OperatorCommand::Enroll { name: operator(name), spki: SpkiHash([number; 32]), expires: day(10) });
    };
    enroll(&mut cluster, "bob", 3);
    cluster.grant("bob", Role::KeyDecrypter, Scope::Namespace(default()));
    for check in ["plaintext-role-scope", "separation-of-duties", "expired-operators", "admin-count"] {
        assert_eq!(cluster.result(check, 17), "pass", "{check}");
    }
    assert_eq!(cluster.result("expired-operators", 18), "operators/bob");
    cluster.grant("bob", Role::KeyAdmin, Scope::Namespace(default()));
    assert_eq!(cluster.result("separation-of-duties", 0), "operators/bob");
    cluster.grant("bob", Role::KeyUser, Scope::Cluster);
    assert_eq!(cluster.result("plaintext-role-scope", 0), "operators/bob");

    for number in 10..20 {
        let name = format!("admin-{number}");
        enroll(&mut cluster, &name, number);
        cluster.grant(&name, Role::Admin, Scope::Cluster);
    }
    assert_eq!(cluster.result("admin-count", 0), "cluster");
    assert_eq!(cluster.result("admin-count", 10), "pass", "expired admins do not count");

    assert_eq!(cluster.result("dual-control", 0), "cluster");
    cluster.apply(ApprovalCommand::SetRules { required: 1 });
    assert_eq!(cluster.result("dual-control", 0), "pass");
}

#[test]
fn operator_is_inactive_only_if_the_logs_cover_the_period() {
    let cluster = Cluster::new();
    let root = Target::Operator(operator("root"));
    let is_target = |days| targets(&cluster.0, types::Moment::start(day(days))).contains(&root);
    assert!(!is_target(90) && is_target(91));
    let result = |days, history_start| {
        let searches = BTreeMap::from([(root.clone(), Search::NotFound)]);
        cluster.observed_result(
            "inactive-operators",
            days,
            Observations { searches, history_start, ..Default::default() },
        )
    };
    assert_eq!(result(90, Time::EPOCH), "pass");
    assert_eq!(result(91, Time::EPOCH), "operators/root");
    assert_eq!(result(91, day(2)), "not-assessed");
}

#[test]
fn only_a_policy_that_requires_mfa_passes() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.result("login-mfa", 0), "not-assessed");
    let provider = ProviderConfig {
        uses_discovery: true,
        login: Some(LoginSettings::new("chancery")),
        required_claims: vec!["tenant=example".to_owned()],
        ..ProviderConfig::new("https://idp.example.org", "")
    };
    cluster.apply(IdentityProviderCommand::Set {
        name: IdentityProviderName::parse("corp").expect("valid"),
        provider: Box::new(provider),
    });
    assert_eq!(cluster.result("login-mfa", 0), "identityProviders/corp");
    assert_eq!(cluster.result("user-deprovisioning", 0), "identityProviders/corp");
    let table = [
        ("action", r#"context.credential == "login" && !context.mfa"#, "pass"),
        ("action", "context.mfa", "identityProviders/corp"),
        ("action", "!context.is_token", "identityProviders/corp"),
        (r#"action in Action::"manage-keys""#, "!context.mfa", "identityProviders/corp"),
    ];
    for (action, condition, expected) in table {
        let text = format!("forbid (principal is User, {action}, resource) when {{ {condition} }};");
        let set = BTreeMap::from([(PolicyName::parse("mfa").expect("valid"), text.clone())]);
        cluster.apply(PolicyCommand::Apply { namespace: None, set, delete: BTreeSet::new() });
        assert_eq!(cluster.result("login-mfa", 0), expected, "{text}");
    }
}

#[test]
fn entries_decide_the_mesh_checks() {
    let mut cluster = Cluster::new();
    let table = [
        ("good", Some(MeshMode::Enforce), 1),
        ("mesh-coverage", None, 1),
        ("mesh-enforcement", Some(MeshMode::Monitor), 1),
        ("svid-lifetime", Some(MeshMode::Enforce), 13),
    ];
    for (name, mesh, hours) in table {
        let body = EntryBody {
            path: format!("/ns/default/{name}"),
            parent: ca::Parent::AnyAgent,
            selectors: vec!["unix:uid:1000".to_owned()],
            svid_ttl: Millis::from_hours(hours),
            dns_names: Vec::new(),
            hint: String::new(),
            expires: None,
            labels: Labels::default(),
            federates_with: BTreeSet::new(),
            mesh,
            jwt_svid_ttl: None,
        };
        cluster.apply(EntryCommand::Create {
            namespace: default(),
            name: EntryName::parse(name).expect("valid"),
            body,
        });
    }
    for check in ["mesh-coverage", "mesh-enforcement", "svid-lifetime"] {
        assert_eq!(cluster.result(check, 0), format!("entries/{check}"));
    }
}

#[test]
fn settings_and_findings_decide_the_detection_checks() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.result("automated-response", 0), "cluster");
    assert_eq!(cluster.result("detection-rules", 0), "pass");
    let disabled_rules = BTreeSet::from([RuleName::parse("probing").expect("valid")]);
    let enforced_rules = BTreeSet::from([RuleName::parse("ransomware").expect("valid")]);
    let settings = SecuritySettings { enforced_rules, disabled_rules, ..SecuritySettings::default() };
    cluster.apply(DetectionCommand::SetSettings(settings));
    assert_eq!(cluster.result("automated-response", 0), "pass");
    assert_eq!(cluster.result("detection-rules", 0), "rules/probing");

    for rule in [COMPLIANCE_RULE, "ransomware"] {
        assert_eq!(cluster.result("open-findings", 40), "pass", "before {rule}");
        let alert = Alert {
            rule: RuleName::parse(rule).expect("valid"),
            title: "Title".to_owned(),
            summary: "Summary.".to_owned(),
            severity: Severity::High,
            technique: String::new(),
            subject: "operators/root".to_owned(),
            source: EvidenceSource::Node,
            steps: BTreeSet::new(),
            first_event: START,
            last_event: START,
            evidence: Vec::new(),
            chart: None,
            credential: String::new(),
            taken: None,
        };
        cluster.apply_as(Principal::Node(NODE), FindingCommand::Report(Box::new(alert)));
    }
    assert_eq!(cluster.result("open-findings", 3), "pass");
    assert_eq!(cluster.result("open-findings", 4), format!("findings/{}", cluster.0.index()));
}

#[tokio::test]
async fn sweep_finds_a_damaged_record_and_stays_there() {
    let dir = tempfile::tempdir().expect("creates");
    let store = open_store(dir.path());
    let mut verifier = LogVerifier::default();
    // The one encryption is beyond the first read, and is not among the newest records.
    let per_read = (READ_BYTES_MAX / records(1, None).leaves[0].len()) as u64;
    let chunk = records(per_read + 2_000, Some(per_read + 10));
    let head = chunk.end_frontier().head(COPY);
    store.insert(COPY, chunk).await.expect("stores");
    let mut total = 0;
    for _ in 0..2 {
        let Integrity::Verified(count) = verify(&mut verifier, &store, head, START).await else { panic!("is intact") };
        assert!(count < head.size, "one assessment reads only a part");
        total += count;
    }
    assert!(total >= head.size);

    for file in std::fs::read_dir(dir.path().join(COPY.to_string())).expect("lists") {
        let path = file.expect("lists").path();
        let mut bytes = std::fs::read(&path).expect("reads");
        if let Some(position) = bytes.windows(8).position(|window| window == b".Encrypt") {
            bytes[position + 1] = b'D';
            std::fs::write(&path, bytes).expect("writes");
        }
    }
    // The sweep needs up to two reads to reach the damaged block.
    for _ in 0..2 {
        verify(&mut verifier, &store, head, START).await;
    }
    for _ in 0..3 {
        assert!(matches!(verify(&mut verifier, &store, head, START).await, Integrity::Altered(_)));
    }
}

#[tokio::test]
async fn rewritten_or_absent_log_does_not_verify() {
    let dir = tempfile::tempdir().expect("creates");
    let store = open_store(dir.path());
    let mut verifier = LogVerifier::default();
    let committed = records(10, None).end_frontier().head(COPY);
    for now in [START, day(1)] {
        assert_eq!(verify(&mut verifier, &store, committed, now).await, Integrity::UnavailableSince(START));
    }
    // These files are consistent in themselves, so only the committed head reveals the change.
    store.insert(COPY, records(10, Some(3))).await.expect("stores");
    assert_eq!(verify(&mut verifier, &store, committed, START).await, Integrity::Altered(0));
}

#[tokio::test]
async fn search_finds_only_recent_calls_and_completed_backups() {
    let dir = tempfile::tempdir().expect("creates");
    let store = open_store(dir.path());
    let alice = Target::Operator(operator("alice"));
    let results = async |now: Time, has_all_records: bool| {
        let mut results = Vec::new();
        for target in [Target::Backup, alice.clone()] {
            let mut search = ActivitySearch::default();
            search.update(&store, BTreeSet::from([target.clone()]), now, has_all_records).await;
            results.push(search.results(now)[&target]);
        }
        results
    };
    let backup = Event::allowed(START, Principal::Node(NODE), Action::CreateBackup);
    store.append(Event { outcome: Outcome::Fail(Reason::Internal), ..backup.clone() }, Synced).await.expect("records");
    // The start of a download is not a backup either.
    store.append(backup.clone(), Synced).await.expect("records");
    assert_eq!(results(START, false).await, [Search::Unknown, Search::Unknown]);
    assert_eq!(results(START, true).await, [Search::NotFound, Search::NotFound]);

    store.append(Event { detail: audit::Detail::new().count("bytes", 1), ..backup }, Synced).await.expect("records");
    store
        .append(Event::allowed(START, Principal::Operator(operator("alice")), Action::Decrypt), Synced)
        .await
        .expect("records");
    assert_eq!(results(day(2), true).await, [Search::Found(START), Search::Found(START)]);
    assert_eq!(results(day(3), true).await, [Search::NotFound, Search::Found(START)]);
    assert_eq!(results(day(91), true).await, [Search::NotFound, Search::NotFound]);
    let after_reset = START.before(Millis::from_days(200));
    assert_eq!(results(after_reset, true).await, [Search::NotFound, Search::NotFound]);

    // A remembered record expires.
    let mut search = ActivitySearch::default();
    for (now, expected) in [(day(2), Search::Found(START)), (day(3), Search::NotFound)] {
        search.update(&store, BTreeSet::from([Target::Backup]), now, true).await;
        assert_eq!(search.results(now)[&Target::Backup], expected);
    }
}
