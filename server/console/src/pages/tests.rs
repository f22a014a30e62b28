//! Tests that render pages through the router, with a fake node.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::body::{Body, to_bytes};
use futures::future::{BoxFuture, ready};
use http::request::Builder;
use http::{HeaderMap, Request, StatusCode};
use parking_lot::Mutex;
use prost::Message;
use proto::ca::v1::{
    Agent, Certificate, CertificateIssuer, CertificateState, Entry, EntryState, ExternalAuthorities,
    ListAgentsResponse, ListCertificateIssuersResponse, ListCertificatesRequest, ListCertificatesResponse,
    ListEntriesResponse, RevocationReason, RevokeCertificateRequest,
};
use proto::cluster::v1::{Binding, WhoAmIResponse};
use proto::compliance::v1::{CheckEvidence, CheckResult, ComplianceStatus, CreateExceptionRequest};
use proto::kms::v1::{
    CreateKeyRequest, Hold, Key, KmipObject, ListHoldsResponse, ListKeysRequest, ListKeysResponse, ListSubjectsResponse,
};
use proto::security::v1::{Chart, Evidence, Finding, ListFindingsResponse, ServiceEdge, ServiceGraph};
use tower::ServiceExt as _;
use types::{Action, Cause, Reason, Refusal, RequestId, Revision, SpkiHash, Time};

use crate::session_key::SessionKey;
use crate::{Backend, Call, ClusterInfo, Console, Listener, ProviderRequest};

const SESSION_KEY: SessionKey = SessionKey([7; 16]);
const NOW: Time = Time(1_800_000_000_000);
const HOSTILE: &str = "\"><script>alert(1)</script>";

/// A node that returns the configured replies, and an empty message for every other call.
#[derive(Default)]
struct FakeNode {
    replies: Mutex<BTreeMap<Action, Result<Vec<u8>, Refusal>>>,
    calls: Mutex<Vec<(Action, Vec<u8>)>>,
}

impl Backend for FakeNode {
    fn cluster(&self) -> Result<ClusterInfo, Refusal> {
        Ok(ClusterInfo { key_hash: SpkiHash([0xab; 32]), providers: Vec::new() })
    }

    fn now(&self) -> Time {
        NOW
    }

    fn call<'a>(&'a self, call: Call<'a>) -> BoxFuture<'a, Result<Vec<u8>, Refusal>> {
        self.calls.lock().push((call.action, call.request.to_vec()));
        Box::pin(ready(self.replies.lock().get(&call.action).cloned().unwrap_or(Ok(Vec::new()))))
    }

    fn call_provider<'a>(&'a self, _request: ProviderRequest<'a>) -> BoxFuture<'a, Result<Vec<u8>, Refusal>> {
        Box::pin(ready(Err(Refusal::new(Reason::Unimplemented, "no identity provider"))))
    }
}

/// A user's browser, and the node that it is connected to.
struct Browser(Arc<FakeNode>);

struct Reply {
    status: StatusCode,
    headers: HeaderMap,
    html: String,
}

impl Browser {
    fn with_role(role: &str, scope: &str) -> Self {
        let binding = Binding { role: role.to_owned(), scope: scope.to_owned(), ..Default::default() };
        let browser = Self(Arc::default());
        browser.reply(Action::WhoAmI, &WhoAmIResponse { bindings: vec![binding], ..Default::default() });
        browser
    }

    fn reply(&self, action: Action, message: &impl Message) {
        self.0.replies.lock().insert(action, Ok(message.encode_to_vec()));
    }

    fn refuse(&self, action: Action, reason: Reason, message: &str) {
        self.0.replies.lock().insert(action, Err(Refusal::new(reason, message)));
    }

    /// Returns the actions that the latest request called, without `WhoAmI`.
    fn actions(&self) -> Vec<Action> {
        self.0.calls.lock().iter().map(|(action, _)| *action).filter(|action| *action != Action::WhoAmI).collect()
    }

    /// Returns the message of the latest request's last call of `action`.
    fn request<Q: Message + Default>(&self, action: Action) -> Q {
        let calls = self.0.calls.lock();
        Q::decode(calls.iter().rfind(|(called, _)| *called == action).expect("was called").1.as_slice()).unwrap()
    }

    async fn get(&self, path: &str) -> Reply {
        self.send(Request::get(path), String::new()).await
    }

    /// Submits the form of `page` with its hidden fields.
    async fn submit(&self, path: &str, page: &Reply, fields: &str) -> Reply {
        let csrf = page.after("name=\"csrf\" value=\"");
        let id = page.after("name=\"request_id\" value=\"");
        let request = Request::post(path).header("origin", "https://node");
        self.send(request, format!("csrf={csrf}&request_id={id}&{fields}")).await
    }

    async fn send(&self, request: Builder, body: String) -> Reply {
        self.0.calls.lock().clear();
        let router = Console::new(self.0.clone(), Listener::Tls { public_origin: None }).into_router();
        let cookie = format!("__Host-chancery-session-abababababab={}", SESSION_KEY.encrypt("chy_01_02"));
        let uri = SESSION_KEY.add_to_path(&request.uri_ref().unwrap().to_string());
        let request = request.uri(uri).header("host", "node").header("cookie", cookie).body(Body::from(body)).unwrap();
        let (mut head, body) = router.oneshot(request).await.unwrap().into_parts();
        let html = String::from_utf8(to_bytes(body, usize::MAX).await.unwrap().to_vec()).unwrap();
        // The tests compare paths without the session's key.
        let without_key = |text: &str| text.replace(&SESSION_KEY.add_to_path("/console/"), "/console/");
        if let Some(location) = head.headers.get_mut("location") {
            *location = without_key(location.to_str().unwrap()).parse().unwrap();
        }
        let html = without_key(&html);
        Reply { status: head.status, headers: head.headers, html }
    }
}

impl Reply {
    /// Returns the rest of the attribute value that starts with `prefix`.
    fn after(&self, prefix: &str) -> String {
        let (_, rest) = self.html.split_once(prefix).unwrap_or_else(|| panic!("no `{prefix}` in {}", self.html));
        rest.split('"').next().unwrap().replace("&#38;", "&").replace("&amp;", "&")
    }

    fn sidebar(&self) -> Vec<&str> {
        let links = self.html.split("\" data-shortcut=").filter_map(|before| before.rsplit_once("href=\""));
        links.map(|(_, href)| href).filter(|href| !href.contains('"')).collect()
    }
}

fn key(name: &str) -> Key {
    Key { name: format!("namespaces/pay/keys/{name}"), enabled: true, ..Default::default() }
}

#[tokio::test]
async fn long_diff_is_paged_and_summarized() {
    use proto::cluster::v1::{Approval, Step};
    let step = |number| {
        let request = CreateKeyRequest { key_id: format!("key-{number}"), ..Default::default() };
        Step { action: Action::CreateKey.as_str().to_owned(), request: request.encode_to_vec() }
    };
    let steps = (0..1_000).map(step).collect();
    let change_sha256 = vec![0xab; 32];
    let admin = Browser::with_role("admin", "cluster");
    admin.reply(Action::GetApproval, &Approval { steps, change_sha256, plan: true, ..Default::default() });
    let first = admin.get("/console/approvals/4").await.html;
    let command = format!("chancery auth approval approve 4 --change {}", "ab".repeat(32));
    for text in ["key-0\n", " 1000 Key", "This is page 1 of ", "rel=\"next\"", &command] {
        assert!(first.contains(text), "{text}");
    }
    let last = admin.get("/console/approvals/4?page=99").await.html;
    assert!(!first.contains("key-999") && last.contains("key-999") && !last.contains("rel=\"next\""));
}

#[tokio::test]
async fn approval_describes_its_action() {
    use proto::cluster::v1::{Approval, Step};
    let steps = vec![Step { action: Action::DestroyKey.as_str().to_owned(), request: Vec::new() }];
    let admin = Browser::with_role("admin", "cluster");
    admin.reply(Action::GetApproval, &Approval { steps, ..Default::default() });
    assert!(admin.get("/console/approvals/4").await.html.contains("permanent destruction"));
}

#[tokio::test]
async fn undo_names_the_identity_without_a_denied_call() {
    let admin = Browser::with_role("admin", "cluster");
    let response = proto::security::v1::Response { subject: "operators/eve".to_owned(), ..Default::default() };
    admin.reply(Action::GetFinding, &Finding { response: Some(response), ..Default::default() });
    assert!(admin.get("/console/responses/4/undo").await.html.contains("operators/eve regains"));
    let tenant = Browser::with_role("auditor", "namespaces/pay");
    assert!(tenant.get("/console/responses/4/undo").await.html.contains("The identity regains"));
    assert!(!tenant.actions().contains(&Action::GetFinding));
}

#[tokio::test]
async fn notice_shows_escaped_code() {
    let admin = Browser::with_role("admin", "cluster");
    admin.refuse(Action::ListPolicies, Reason::Internal, &format!("run `renew a` or `{HOSTILE}`"));
    let html = admin.get("/console/policies").await.html;
    assert!(html.contains("Run <code>renew a</code> or <code>") && !html.contains("<script>"));
}

#[tokio::test]
async fn every_page_renders_and_get_changes_nothing() {
    let admin = Browser::with_role("admin", "cluster");
    let overview = admin.get("/console/").await;
    assert!(!overview.html.contains("No data"));
    assert_eq!(admin.get("/console/metrics").await.html.matches("No data").count(), 7);
    assert_eq!(overview.sidebar().len(), 18);
    let others = [
        "/console/keys/new?name=a&algorithm=ed25519",
        "/console/keys/pay/cards",
        "/console/keys/pay/cards/disable",
        "/console/keys/pay/cards/try?operation=Encrypt&plaintext=a",
        "/console/identities/new?name=a&agent=b&selector=unix:uid:1",
        "/console/identities/workload?workload=spiffe://example.org/ns/pay/a",
        "/console/roles/grant?principal=operators/a&role=admin&scope=cluster",
        "/console/certificates/new?profile=web&dns=a&key_type=rsa-2048",
        "/console/certificates/profiles",
        "/console/resources/acme-accounts",
        "/console/certificates/pay/4a",
        "/console/certificates/pay/4a/revoke?reason=superseded",
        "/console/policies/explain",
        "/console/policies/access?principal=operators/a",
        "/console/policies/access?resource=namespaces/pay/keys/cards",
        "/console/approvals/4",
        "/console/approvals/4/delete",
        "/console/findings/4?verdict=benign",
        "/console/responses/4/undo",
        "/console/compliance/checks/key-rotation",
        "/console/compliance/exceptions/new?name=a&check_id=key-rotation",
        "/console/compliance/exceptions/legacy/delete",
    ];
    for path in overview.sidebar().into_iter().chain(others) {
        assert_eq!(admin.get(path).await.status, StatusCode::OK, "{path}");
        assert!(admin.actions().iter().all(|action| action.kind() == types::action::ActionKind::Read), "{path}");
    }
    for path in [
        "/console/missing",
        "/console/keys?ns=a;reboot",
        "/console/keys/pay/cards/burn",
        "/console/certificates/pay/4a;reboot",
        "/console/compliance/checks/a;b",
    ] {
        assert_eq!(admin.get(path).await.status, StatusCode::NOT_FOUND, "{path}");
    }
}

#[tokio::test]
async fn hostile_text_is_escaped() {
    let admin = Browser::with_role("admin", "cluster");
    let hostile = || HOSTILE.to_owned();
    let labeled = Key { labels: [(hostile(), hostile())].into(), description: hostile(), ..key(HOSTILE) };
    let evidence = vec![Evidence { record: hostile(), description: hostile(), event_time: None }];
    let finding = Finding { title: hostile(), summary: hostile(), comment: hostile(), evidence, ..Default::default() };
    let finding = Finding { chart: Some(Chart { unit: hostile(), ..Default::default() }), ..finding };
    let edges = vec![ServiceEdge { caller: hostile(), target: hostile(), ..Default::default() }];
    admin.reply(Action::GetKey, &labeled);
    admin.reply(Action::ListKeys, &ListKeysResponse { keys: vec![labeled], ..Default::default() });
    admin.reply(Action::GetFinding, &finding);
    admin.reply(Action::ListFindings, &ListFindingsResponse { findings: vec![finding], ..Default::default() });
    admin.reply(Action::GetServiceGraph, &ServiceGraph { edges, ..Default::default() });
    admin.refuse(Action::ListPolicies, Reason::Internal, HOSTILE);
    let reflected = "audit?principal=%22%3E%3Cscript%3Ealert(1)";
    for path in ["", "keys", "keys/pay/cards", "findings", "findings/4", "graph", "policies", reflected] {
        let html = admin.get(&format!("/console/{path}")).await.html;
        assert!(html.contains("alert(1)") && !html.contains("<script>"), "{path}");
    }
}

#[tokio::test]
async fn kmip_object_names_its_client_and_cannot_be_rotated_or_created() {
    let admin = Browser::with_role("admin", "cluster");
    let owner = "spiffe://td/ns/pay/login/ceph".to_owned();
    let names = vec![HOSTILE.to_owned()];
    let object = Key { kmip: Some(KmipObject { owner, names, ..Default::default() }), ..key("kmip-01") };
    admin.reply(Action::GetKey, &object);
    admin.reply(Action::ListKeys, &ListKeysResponse { keys: vec![object], ..Default::default() });
    for path in ["/console/keys", "/console/keys/pay/kmip-01"] {
        let html = admin.get(path).await.html;
        assert!(html.contains("ceph") && html.contains("alert(1)") && !html.contains("<script>"), "{path}");
        assert!(!html.contains("/rotate") && !html.contains("Try it"), "{path}");
    }
    let form = admin.get("/console/keys/new").await.html;
    assert!(form.contains("aes-256-gcm") && !form.contains("kmip-aes"));
}

#[tokio::test]
async fn finding_page_charts_the_activity_against_the_baseline() {
    let admin = Browser::with_role("admin", "cluster");
    admin.reply(Action::GetFinding, &Finding::default());
    assert!(!admin.get("/console/findings/4").await.html.contains("section-activity"));

    let interval = Some(prost_types::Duration { seconds: 60, nanos: 0 });
    let chart = Chart { unit: "items".to_owned(), interval, values: vec![20, 9_000, 1_500], usual: 25, end_time: None };
    admin.reply(Action::GetFinding, &Finding { chart: Some(chart), ..Default::default() });
    let html = admin.get("/console/findings/4").await.html;
    assert!(html.contains("Items per 1m: usually 25, at most 9,000, and 1,500 at the alert."), "{html}");
    assert_eq!(html.matches(r#"<rect class="series-2""#).count(), 2);
}

#[tokio::test]
async fn compliance_pages_show_a_failure_and_create_an_exception() {
    let admin = Browser::with_role("admin", "cluster");
    let failure = CheckResult {
        check: "key-rotation".to_owned(),
        status: "fail".to_owned(),
        evidence: vec![CheckEvidence { detail: HOSTILE.to_owned(), ..Default::default() }],
        evidence_count: 3,
        fix: "chancery key rotate KEY".to_owned(),
        ..Default::default()
    };
    admin.reply(Action::GetComplianceStatus, &ComplianceStatus { results: vec![failure], ..Default::default() });
    let list = admin.get("/console/compliance").await.html;
    assert!(list.contains("Not a certification") && !list.contains("data-refresh"));
    assert!(list.contains("alert(1)") && list.contains("Failing: 3.") && !list.contains("<script>"));
    let path = "/console/compliance/checks/key-rotation";
    let html = admin.get(path).await.html;
    assert!(["alert(1)", "And 2 more", "key rotate KEY", "Create exception"].iter().all(|text| html.contains(text)));
    assert!(!html.contains("<script>"));
    let auditor = Browser::with_role("auditor", "cluster");
    assert!(!auditor.get("/console/compliance").await.html.contains("Create exception"));

    let path = "/console/compliance/exceptions/new";
    let form = admin.get(path).await;
    assert_eq!(admin.submit(path, &form, "name=a&duration=soon").await.status, StatusCode::UNPROCESSABLE_ENTITY);
    admin.submit(path, &form, "name=a&check_id=key-rotation&owner=pay&reason=r&duration=1d").await;
    let request: CreateExceptionRequest = admin.request(Action::CreateException);
    assert_eq!((request.name.as_str(), request.check.as_str()), ("exceptions/a", "key-rotation"));
    assert_eq!(request.duration.map(|duration| duration.seconds), Some(86_400));
}

#[tokio::test]
async fn subjects_page_shows_counts_and_holds() {
    let admin = Browser::with_role("admin", "cluster");
    admin.reply(Action::ListSubjects, &ListSubjectsResponse { active_count: 12_345, ..Default::default() });
    let holds = vec![Hold { reason: HOSTILE.to_owned(), ..Default::default() }];
    admin.reply(Action::ListHolds, &ListHoldsResponse { holds, ..Default::default() });
    let html = admin.get("/console/subjects?ns=pay").await.html;
    assert!(["12,345", "All subjects", "alert(1)", "No erasures"].iter().all(|text| html.contains(text)));
    assert!(!html.contains("<script>"));
}

#[tokio::test]
async fn overview_shows_external_authorities_only_if_there_are_any() {
    let admin = Browser::with_role("admin", "cluster");
    assert!(!admin.get("/console/").await.html.contains("External authorities"));
    let external = ExternalAuthorities { etag: "r1".to_owned(), sync_stopped: true, ..Default::default() };
    admin.reply(Action::GetExternalAuthorities, &external);
    assert!(admin.get("/console/").await.html.contains("The sync has stopped"));
}

#[tokio::test]
async fn overview_shows_the_lasting_root_only_if_there_is_one() {
    let admin = Browser::with_role("admin", "cluster");
    assert!(!admin.get("/console/").await.html.contains("Lasting root"));
    let issuer = "certificateIssuers/corp".to_owned();
    let warnings = vec!["the issuer is away".to_owned()];
    admin.reply(Action::GetSvidRoot, &proto::ca::v1::SvidRoot { issuer, warnings, ..Default::default() });
    assert!(admin.get("/console/").await.html.contains("The issuer is away"));
}

#[tokio::test]
async fn pages_of_a_copy_say_so() {
    let admin = Browser::with_role("admin", "cluster");
    assert!(!admin.get("/console/").await.html.contains("is a copy"));
    admin.reply(Action::WhoAmI, &WhoAmIResponse { is_copy: true, ..Default::default() });
    assert!(admin.get("/console/").await.html.contains("This cluster is a copy."));
}

#[tokio::test]
async fn overview_lists_every_warning_and_the_worst_findings() {
    let admin = Browser::with_role("admin", "cluster");
    assert!(admin.get("/console/").await.html.contains("nothing to report"));
    let expiry_warnings = vec!["run `renew a`".to_owned()];
    let warnings = vec![format!("run `{HOSTILE}`")];
    let status = proto::cluster::v1::ClusterStatus { expiry_warnings, warnings, ..Default::default() };
    admin.reply(Action::GetClusterStatus, &status);
    let severities = ["low", "low", "low", "critical"];
    let findings = severities.map(|severity| Finding { severity: severity.to_owned(), ..Default::default() }).to_vec();
    admin.reply(Action::ListFindings, &ListFindingsResponse { findings, ..Default::default() });
    let html = admin.get("/console/").await.html;
    for text in ["No leader", "Run <code>renew a</code>.", "alert(1)", "Critical", "other open findings"] {
        assert!(html.contains(text), "{text}: {html}");
    }
    assert!(!html.contains(HOSTILE));
}

#[tokio::test]
async fn overview_charts_the_shortest_range_that_has_all_usage() {
    use proto::security::v1::{SecurityStatus, UsageCounts};
    let admin = Browser::with_role("admin", "cluster");
    let counts = |(minutes_ago, protect_count): (i64, u64)| UsageCounts {
        start_time: Some(prost_types::Timestamp { seconds: 1_800_000_000 - 60 * minutes_ago, nanos: 0 }),
        protect_count,
        ..Default::default()
    };
    let usage = [(15, 100), (14, 20), (0, 3)].map(counts).to_vec();
    admin.reply(Action::GetSecurityStatus, &SecurityStatus { usage, ..Default::default() });
    for (query, text) in [
        ("", "Per 1m, in the last 1h"),
        ("", "07:45 UTC. Encrypt or sign: 100,"),
        ("?range=15m", "over time. Encrypt or sign: 23,"),
        ("?range=24h", "07:30 UTC. Encrypt or sign: 120,"),
    ] {
        assert!(admin.get(&format!("/console/{query}")).await.html.contains(text), "{text}");
    }
}

#[tokio::test]
async fn key_page_follows_short_pages_of_access_up_to_a_bound() {
    use proto::access::v1::{Access, ListAccessResponse};
    let admin = Browser::with_role("admin", "cluster");
    for (token, rows, calls) in [("", 1, 1), ("next", 1, 20), ("next", 100, 2)] {
        let accesses = vec![Access { principal: "billing".to_owned(), ..Default::default() }; rows];
        let page = ListAccessResponse { accesses, next_page_token: token.to_owned(), notes: Vec::new() };
        admin.reply(Action::ListAccess, &page);
        let html = admin.get("/console/keys/pay/cards").await.html;
        assert_eq!(html.matches("<code>billing").count(), rows * calls);
        assert_eq!(html.contains("This list is not complete"), !token.is_empty());
    }
    admin.send(Request::get("/console/keys/pay/cards").header("x-console-refresh", "1"), String::new()).await;
    assert!(!admin.actions().contains(&Action::ListAccess));
}

#[tokio::test]
async fn only_usable_versions_are_shown_as_enabled() {
    use proto::kms::v1::{KeyVersion, ListKeyVersionsResponse, VersionState};
    let admin = Browser::with_role("admin", "cluster");
    let state = VersionState::Enabled.into();
    let versions = (1..=3).map(|version| KeyVersion { version, state, ..Default::default() }).collect();
    admin.reply(Action::ListKeyVersions, &ListKeyVersionsResponse { versions, ..Default::default() });
    for (enabled, min_version, usable) in [(true, 1, 3), (true, 3, 1), (false, 1, 0)] {
        let cards = Key { enabled, min_version, primary_version: 3, primary_state: state, ..key("cards") };
        admin.reply(Action::GetKey, &cards);
        let html = admin.get("/console/keys/pay/cards").await.html;
        assert_eq!(html.split_once("section-versions").unwrap().1.matches(">Enabled<").count(), usable);
    }
}

#[tokio::test]
async fn certificate_pages_search_and_revoke() {
    let certificate = Certificate {
        name: "namespaces/pay/certificates/4a".to_owned(),
        names: vec![HOSTILE.to_owned()],
        state: CertificateState::Valid.into(),
        renewed: true,
        ..Default::default()
    };
    let tenant = Browser::with_role("certificate-admin", "namespaces/pay");
    let list = ListCertificatesResponse { certificates: vec![certificate.clone()], ..Default::default() };
    tenant.reply(Action::ListCertificates, &list);
    let page = tenant.get("/console/certificates?q=4A:0B&show=expiring").await;
    assert_eq!(page.sidebar(), ["/console/", "/console/certificates", "/console/resources"]);
    assert!(["alert(1)", "Renewed", "ACME accounts"].iter().all(|text| page.html.contains(text)));
    assert!(!page.html.contains("<script>"));
    let request: ListCertificatesRequest = tenant.request(Action::ListCertificates);
    assert_eq!(request.filter, r#"(names:"4a:0b" OR serial:"4a0b") AND renewed = false"#);
    assert_eq!(request.expires_within.map(|within| within.seconds), Some(30 * 86_400));

    let path = "/console/certificates/pay/4a/revoke";
    let requester = Browser::with_role("certificate-requester", "namespaces/pay");
    for (user, may_revoke) in [(&tenant, true), (&requester, false)] {
        user.reply(Action::GetCertificate, &certificate);
        assert_eq!(user.get("/console/certificates/pay/4a").await.html.contains(path), may_revoke);
    }
    let form = tenant.get(path).await;
    assert_eq!(tenant.submit(path, &form, "reason=other").await.status, StatusCode::UNPROCESSABLE_ENTITY);
    let revoked = tenant.submit(path, &form, "reason=key-compromise").await;
    assert_eq!(revoked.headers["location"], "/console/certificates/pay/4a");
    let request: RevokeCertificateRequest = tenant.request(Action::RevokeCertificate);
    assert_eq!((request.serial.as_str(), request.reason()), ("4a", RevocationReason::KeyCompromise));

    let admin = Browser::with_role("admin", "cluster");
    let issuers = vec![CertificateIssuer { warning: "its chain expires".to_owned(), ..Default::default() }];
    admin.reply(Action::ListCertificateIssuers, &ListCertificateIssuersResponse { issuers, ..Default::default() });
    assert!(admin.get("/console/certificate-issuers").await.html.contains("Its chain expires."));
}

#[tokio::test]
async fn tenant_is_offered_only_what_its_role_allows() {
    let tenant = Browser::with_role("key-admin", "namespaces/pay");
    let overview = tenant.get("/console/").await;
    assert_eq!(overview.sidebar(), ["/console/", "/console/keys", "/console/resources"]);
    assert_eq!(tenant.actions(), [Action::GetExpiries]);
    let cards = Key { aws_arn: "arn:aws:kms:xx-chancery-1:111122223333:key/1".to_owned(), ..key("cards") };
    tenant.reply(Action::ListKeys, &ListKeysResponse { keys: vec![key("masks"), cards], ..Default::default() });
    let keys = tenant.get("/console/keys").await;
    assert_eq!(tenant.actions(), [Action::ListKeys]);
    assert!(keys.html.contains("as account 111122223333.<"));
    assert_eq!(tenant.request::<ListKeysRequest>(Action::ListKeys).parent, "namespaces/pay");
    assert!(keys.html.contains("Create key"));
    assert!(!Browser::with_role("key-user", "namespaces/pay").get("/console/keys").await.html.contains("Create key"));
}

#[tokio::test]
async fn denied_section_names_the_permission_and_stops_live_updates() {
    let admin = Browser::with_role("admin", "cluster");
    admin.refuse(Action::ListFindings, Reason::NoQuorum, "no leader");
    assert!(admin.get("/console/").await.html.contains("data-refresh"));
    admin.send(Request::get("/console/").header("x-console-refresh", "1"), String::new()).await;
    assert_eq!(
        admin.actions(),
        [Action::GetClusterStatus, Action::GetSecurityStatus, Action::ListFindings, Action::ListApprovals]
    );
    admin.refuse(Action::ListFindings, Reason::PermissionDenied, "a policy forbids it");
    let html = admin.get("/console/").await.html;
    assert!(html.contains("permission ListFindings") && html.contains("Key operations"));
    assert!(!html.contains("data-refresh"));
}

#[tokio::test]
async fn paging_leads_forward_and_back_with_bounded_urls() {
    let tenant = Browser::with_role("key-admin", "namespaces/pay");
    let token = |number: usize| format!("{number:080}");
    let mut path = "/console/keys?q=ca".to_owned();
    for number in 1..=50 {
        tenant.reply(Action::ListKeys, &ListKeysResponse { keys: vec![key("cards")], next_page_token: token(number) });
        path = tenant.get(&path).await.after("rel=\"next\" href=\"");
        assert!(path.len() < 2_000);
    }
    let previous = tenant.get(&path).await.after("rel=\"prev\" href=\"");
    assert!(tenant.get(&previous).await.html.contains("Page 50"));
    let request: ListKeysRequest = tenant.request(Action::ListKeys);
    let filter = r#"name = "namespaces/pay/keys/*ca*" OR kmip.names:"ca" OR kmip.identifier = "ca""#;
    assert_eq!((request.page_token, request.filter.as_str()), (token(49), filter));

    tenant.reply(Action::ListKeys, &ListKeysResponse { keys: Vec::new(), next_page_token: token(1) });
    let html = tenant.get("/console/keys?q=ca").await.html;
    assert!(html.contains("No matches so far") && html.contains("rel=\"next\""));
    assert_eq!(tenant.actions().len(), 10);
}

#[tokio::test]
async fn form_keeps_its_input_and_reports_the_result_once() {
    let path = "/console/keys/new";
    let fields = "ns=pay&name=cards&algorithm=ed25519&labels=a%3D%0D%0Aenv%3DEU+prod";
    let id = |page: &Reply| page.after("name=\"request_id\" value=\"");
    let tenant = Browser::with_role("key-admin", "namespaces/pay");
    let form = tenant.get(path).await;
    assert_eq!(RequestId::parse(&id(&form)).map(RequestId::time), Some(NOW));

    tenant.refuse(Action::CreateKey, Reason::NoQuorum, "no leader");
    let retry = tenant.submit(path, &form, fields).await;
    assert!(retry.html.contains("value=\"cards\"") && retry.html.contains("value=\"ed25519\" selected"));
    assert_eq!(id(&retry), id(&form));

    let refusal = Refusal::new(Reason::ApprovalRequired, "wait").with_cause(Cause::ApprovalPending(Revision(4)));
    tenant.0.replies.lock().insert(Action::CreateKey, Err(refusal));
    let pending = tenant.submit(path, &retry, fields).await;
    assert!(pending.html.contains("<code>chancery auth approval approve approvals/4</code>"));
    assert_ne!(id(&pending), id(&form));

    tenant.reply(Action::CreateKey, &key("cards"));
    let created = tenant.submit(path, &pending, fields).await;
    let request: CreateKeyRequest = tenant.request(Action::CreateKey);
    assert_eq!((request.request_id, request.labels["env"].as_str()), (id(&pending), "EU prod"));
    assert_eq!(created.headers["location"], "/console/keys/pay/cards");
    let cookie = created.headers["set-cookie"].to_str().unwrap().split(';').next().unwrap();
    let shown = tenant.send(Request::get("/console/keys/pay/cards").header("cookie", cookie), String::new()).await;
    assert!(shown.html.contains("Created key cards."));
    assert!(shown.headers["set-cookie"].to_str().unwrap().contains("Max-Age=0"));
}

#[tokio::test]
async fn link_cannot_inject_into_a_command() {
    let admin = Browser::with_role("admin", "cluster");
    for (query, arguments) in [
        ("", "NAME --parent AGENT --selector SELECTOR"),
        ("name=a;b&agent=$(c)&selector=d%0D%0Ae+'f", r"'a;b' --parent '$(c)' --selector d --selector 'e '\''f'"),
        ("name=--addr=evil&agent=--addr=evil&selector=%1B[201~", "NAME --parent=--addr=evil --selector SELECTOR"),
    ] {
        let html = admin.get(&format!("/console/identities/new?ns=pay&{query}")).await.html.replace("&#39;", "'");
        assert!(html.contains(&format!(">chancery entry create {arguments} --namespace pay<")), "{html}");
    }
}

#[tokio::test]
async fn workload_page_says_why_no_agent_delivers() {
    let admin = Browser::with_role("admin", "cluster");
    let ago = |seconds: i64| Some(prost_types::Timestamp { seconds: 1_800_000_000 - seconds, nanos: 0 });
    let agent = |silence: i64| Agent { posture_time: ago(silence), acknowledge_time: ago(9_000), ..Default::default() };
    let cases = [
        (EntryState::Expired, Some(agent(0)), Some("Entry all has expired")),
        (EntryState::Orphaned, None, Some("--for agent --agent web --allowed-namespace pay")),
        (EntryState::Orphaned, Some(Agent { banned: true, ..agent(0) }), Some("agents/web is banned.")),
        (EntryState::Orphaned, Some(agent(0)), Some("agents/web lacks the role deliverer in pay.")),
        (EntryState::Active, Some(agent(900)), Some("agents/web does not seem to be connected")),
        (EntryState::Active, Some(agent(400)), None),
    ];
    for (state, agent, expected) in cases.clone() {
        let entry = Entry {
            name: "namespaces/pay/entries/all".to_owned(),
            spiffe_id: "spiffe://example.org/ns/pay/{service}".to_owned(),
            parent_agent: "agents/web".to_owned(),
            state: state.into(),
            ..Default::default()
        };
        admin.reply(Action::ListEntries, &ListEntriesResponse { entries: vec![entry], ..Default::default() });
        admin.reply(Action::ListAgents, &ListAgentsResponse { agents: Vec::from_iter(agent), ..Default::default() });
        let html = admin.get("/console/identities/workload?workload=spiffe://example.org/ns/pay/api").await.html;
        let reasons = cases.iter().filter_map(|(_, _, reason)| *reason).chain(["Not registered"]);
        assert_eq!(reasons.filter(|reason| html.contains(reason)).collect::<Vec<_>>(), Vec::from_iter(expected));
    }
    let other = admin.get("/console/identities/workload?workload=spiffe://example.org/ns/pay/api/v2").await;
    assert!(other.html.contains("Not registered"));
}

/// Returns the hidden fields with which an edit form detects concurrent and unreviewed changes.
fn edit_state(page: &Reply) -> String {
    ["version", "reviewed"].map(|name| format!("{name}={}", page.after(&format!("name=\"{name}\" value=\"")))).join("&")
}

#[tokio::test]
async fn edit_saves_only_a_reviewed_change_to_the_current_settings() {
    let path = "/console/resources/keys/edit";
    let name = "name=namespaces/pay/keys/cards";
    let cards = Key { algorithm: 1, etag: "r7".to_owned(), description: "\none\ntwo".to_owned(), ..key("cards") };
    let admin = Browser::with_role("admin", "cluster");
    admin.reply(Action::GetKey, &cards);
    let form = admin.get(&format!("{path}?{name}&set-description=planted")).await;
    assert!(!form.html.contains("planted") && !form.html.contains("set-algorithm"));
    let fields = |page: &Reply, period: &str| {
        format!("{name}&{}&set-description=one%0D%0Atwo&set-rotation_period={period}", edit_state(page))
    };
    assert_eq!(admin.submit(path, &form, &fields(&form, "soon")).await.status, StatusCode::UNPROCESSABLE_ENTITY);
    let review = admin.submit(path, &form, &fields(&form, "30d")).await;
    let review = admin.submit(path, &review, &fields(&review, "90d")).await;
    assert!(review.html.contains("+ rotation_period: 90d"));
    assert_eq!(admin.actions(), [Action::GetKey]);

    admin.submit(path, &review, &fields(&review, "90d")).await;
    let request: proto::kms::v1::UpdateKeyRequest = admin.request(Action::UpdateKey);
    assert_eq!(request.update_mask.unwrap().paths, ["rotation_period"]);
    assert_eq!(request.etag, "r7");

    admin.reply(Action::GetKey, &Key { description: "theirs".to_owned(), ..cards });
    let conflict = admin.submit(path, &review, &fields(&review, "90d")).await.html;
    assert!(conflict.contains("changed while you were editing") && conflict.contains("value=\"theirs\""));
    assert_eq!(admin.actions(), [Action::GetKey]);
}

#[tokio::test]
async fn pending_edit_is_retried_unchanged() {
    use proto::kms::v1::UpdateKeyRequest;
    let path = "/console/resources/keys/edit";
    let name = "name=namespaces/pay/keys/cards";
    let cards = Key { algorithm: 1, etag: "r7".to_owned(), ..key("cards") };
    let admin = Browser::with_role("admin", "cluster");
    admin.reply(Action::GetKey, &cards);
    admin.refuse(Action::UpdateKey, Reason::PropagationPending, "wait");
    let mut page = admin.get(&format!("{path}?{name}")).await;
    for _ in 0..2 {
        page = admin.submit(path, &page, &format!("{name}&{}&set-description=new", edit_state(&page))).await;
    }
    let first: UpdateKeyRequest = admin.request(Action::UpdateKey);

    admin.reply(Action::GetKey, &Key { description: "new".to_owned(), etag: "r8".to_owned(), ..cards });
    let fields = format!("{name}&sent={}", page.after("name=\"sent\" value=\""));
    admin.get(&format!("{path}?{fields}")).await;
    assert_eq!(admin.actions(), [Action::GetKey]);
    page = admin.submit(path, &page, &fields).await;
    assert!(page.html.contains("The change is committed"));
    admin.reply(Action::UpdateKey, &Key::default());
    assert_eq!(admin.submit(path, &page, &fields).await.status, StatusCode::SEE_OTHER);
    assert_eq!(admin.request::<UpdateKeyRequest>(Action::UpdateKey).encode_to_vec(), first.encode_to_vec());
}

#[tokio::test]
async fn edit_keeps_a_hidden_secret() {
    use proto::access::v1::{IdentityProvider, ListIdentityProvidersResponse, SetIdentityProviderRequest};
    let path = "/console/resources/identity-providers/edit";
    let name = "name=identityProviders/corp";
    let provider = IdentityProvider {
        name: "identityProviders/corp".to_owned(),
        url: "old".to_owned(),
        client_id: "cli".to_owned(),
        public_client_secret: "hunter2".to_owned(),
        etag: "r7".to_owned(),
        ..Default::default()
    };
    let list = ListIdentityProvidersResponse { identity_providers: vec![provider], ..Default::default() };
    let admin = Browser::with_role("admin", "cluster");
    admin.reply(Action::ListIdentityProviders, &list);
    let details = admin.get(&format!("/console/resources/identity-providers/view?{name}")).await.html;
    assert!(details.contains("Client ID") && !details.contains("hunter2"));
    let mut page = admin.get(&format!("{path}?{name}")).await;
    for _ in 0..2 {
        assert!(!page.html.contains("hunter2"));
        page = admin.submit(path, &page, &format!("{name}&{}&set-url=new&set-login_ttl=2h", edit_state(&page))).await;
    }
    let sent = admin.request::<SetIdentityProviderRequest>(Action::SetIdentityProvider).identity_provider.unwrap();
    assert_eq!([sent.url, sent.client_id, sent.public_client_secret, sent.etag], ["new", "cli", "hunter2", "r7"]);
}

#[tokio::test]
async fn login_link_is_offered_only_what_the_api_allows() {
    use proto::ca::v1::{ListCertificateProfilesResponse, PkiProfile};
    let path = "/console/resources/certificate-profiles/view";
    let name = "namespaces/pay/certificateProfiles/web";
    let profile =
        PkiProfile { name: name.to_owned(), issuer: "certificateIssuers/corp".to_owned(), ..Default::default() };
    let list = ListCertificateProfilesResponse { profiles: vec![profile], ..Default::default() };
    for is_token in [false, true] {
        let admin = Browser::with_role("admin", "cluster");
        let bindings = vec![Binding { role: "admin".to_owned(), scope: "cluster".to_owned(), ..Default::default() }];
        admin.reply(Action::WhoAmI, &WhoAmIResponse { bindings, is_token, ..Default::default() });
        admin.reply(Action::ListCertificateProfiles, &list);
        let html = admin.get(&format!("{path}?name={name}")).await.html;
        assert_eq!([html.contains("/edit?"), html.contains("/delete?")], [!is_token; 2]);
        assert_eq!(html.contains(policy::login_link::ADVICE), is_token);
        let html = admin.get("/console/roles/grant?ns=pay").await.html;
        assert_eq!([html.contains("key-signer"), html.contains("policy-admin")], [true, !is_token]);
        assert_eq!(["key-admin", "entry-admin", "deliverer"].map(|role| html.contains(role)), [!is_token; 3]);
        assert_eq!(admin.get("/console/resources").await.html.contains("Canaries"), !is_token);
    }
}

#[tokio::test]
async fn destruction_needs_the_name_and_is_retried_unchanged() {
    let path = "/console/resources/keys/destroy";
    let name = "name=namespaces/pay/keys/cards";
    let admin = Browser::with_role("admin", "cluster");
    admin.reply(Action::GetKey, &Key { etag: "r7".to_owned(), ..key("cards") });
    let form = admin.get(&format!("{path}?{name}&confirm=cards")).await;
    assert_eq!(admin.actions(), [Action::GetKey]);
    assert!(!form.html.contains("value=\"cards\""));
    admin.submit(path, &form, &format!("{name}&etag=r7&confirm=card")).await;
    assert_eq!(admin.actions(), [Action::GetKey]);

    admin.refuse(Action::DestroyKey, Reason::PropagationPending, "wait");
    admin.refuse(Action::GetKey, Reason::NotFound, "gone");
    let retry = admin.submit(path, &form, &format!("{name}&etag=r7&confirm=cards&force=true")).await;
    let request: proto::kms::v1::DestroyKeyRequest = admin.request(Action::DestroyKey);
    assert_eq!((request.etag.as_str(), request.force), ("r7", false));
    for hidden in ["name=\"etag\" value=\"", "name=\"request_id\" value=\""] {
        assert_eq!(retry.after(hidden), form.after(hidden));
    }
}

#[tokio::test]
async fn rotating_a_convergent_key_gets_a_warning() {
    let admin = Browser::with_role("admin", "cluster");
    let path = "/console/keys/pay/cards/rotate";
    assert!(!admin.get(path).await.html.contains("lookups by ciphertext"));
    admin.reply(Action::GetKey, &Key { derivation: proto::kms::v1::Derivation::Convergent.into(), ..key("cards") });
    assert!(admin.get(path).await.html.contains("lookups by ciphertext"));
}
