//! Tests of the decision, with real certificates, tokens and policies.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use access::mesh::MeshChange;
use access::provider::ProviderConfig;
use ca::{
    Authority, Bundle, Identity, Issuer, JwtSigningRequest, NamespaceGrant, RequestedKey, RevocationTarget, Serial,
    Step, SvidSigningRequest,
};
use crypto::sign::P256Signer;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use types::{
    AgentName, IdentityProviderName, MeshMode, Millis, Moment, NamespaceName, NodeId, Posture, PostureReport,
    Principal, RiskLevel, Signals, SpiffeId, Time, TrustDomain, UserId,
};

use super::decision::{Caches, Check, HttpCheck, Verdict, decide};
use super::identity_headers;
use crate::endpoints::proxy::Destination;
use crate::manager::mesh::{MeshPolicy, TrafficOutcome};
use crate::upstream::{Snapshot, Trust, TrustPolicy};

const START: Time = Time(1_800_000_000_000);
const ISSUER_URL: &str = "https://login.example.org";
const POLICIES: &str = r#"
    @id("read") permit (principal, action == Action::"HttpRequest", resource)
    when { context.method == "GET" && context.path like "/orders/*" };
    @id("write") permit (principal, action == Action::"HttpRequest", resource)
    when { context.method == "POST" && context has user };
    @id("tcp") permit (principal, action == Action::"TcpConnect", resource)
    when { context has posture && context.posture.secure_boot };
    @id("local") permit (principal, action == Action::"HttpRequest", resource)
    when { context.method == "HEAD" && context has source_ip && context.source_ip.isLoopback() };
    @id("risk") forbid (principal, action == Action::"HttpRequest", resource)
    when { context.risk == "high" || (context has user && context.user.risk == "high") };
    @id("device") forbid (principal, action == Action::"HttpRequest", resource)
    when { context has user && context.user has device_compliant && !context.user.device_compliant };
"#;

/// The status, the reason, and whether monitor mode lets the traffic pass.
type Summary = (u16, String, bool);

/// The CA of a trust domain. Its JWTs also serve as the tokens of an identity provider.
struct Ca {
    trust_domain: TrustDomain,
    authority: Authority,
    signer: P256Signer,
    jwt_signer: P256Signer,
}

/// The inputs of a decision. The caches last for a whole test, so each later check also tests them.
struct World {
    ca: Ca,
    snapshot: Arc<Snapshot>,
    policy: Result<Arc<MeshPolicy>, &'static str>,
    federates_with: BTreeSet<TrustDomain>,
    caches: Caches,
    now: Time,
}

fn shop() -> NamespaceName {
    NamespaceName::parse("shop").expect("valid name")
}

fn corp() -> IdentityProviderName {
    IdentityProviderName::parse("corp").expect("valid name")
}

fn host() -> AgentName {
    AgentName::parse("host").expect("valid name")
}

fn serial() -> Serial {
    Serial::from_random(crypto::entropy::array())
}

fn allowed(statement: &str) -> Summary {
    (200, format!("namespaces/shop/policies/mesh#{statement}"), true)
}

fn denied_if_enforcing(status: u16, reason: &str) -> Summary {
    (status, reason.to_owned(), true)
}

fn always_denied(status: u16, reason: &str) -> Summary {
    (status, reason.to_owned(), false)
}

impl Ca {
    fn new(name: &str) -> Self {
        let trust_domain = TrustDomain::parse(name).expect("valid name");
        let signer = P256Signer::generate();
        let jwt_signer = P256Signer::generate();
        let root = ca::generate_authority(NodeId(1), &trust_domain, &signer, serial(), START).expect("generates");
        let authority =
            Authority::generated(NodeId(1), root.into_der(), jwt_signer.public_point(), &trust_domain, START);
        let mut authority = authority.expect("lints");
        authority.advance(Step::Publish, Moment::start(START), 1).expect("published");
        authority.advance(Step::Activate, Moment::start(START), 1).expect("active");
        Self { trust_domain, authority, signer, jwt_signer }
    }

    fn bundle(&self) -> Bundle {
        Bundle::from_authorities(self.trust_domain.clone(), 1, [&self.authority])
    }

    fn id(&self, name: &str) -> SpiffeId {
        self.trust_domain.workload(&format!("/ns/shop/{name}")).expect("valid path")
    }

    fn identity(&self, name: &str) -> Identity {
        Identity {
            spiffe_id: self.id(name),
            dns_names: Vec::new(),
            svid_ttl: Millis::from_hours(1),
            jwt_svid_ttl: crate::limits::JWT_SVID_TTL,
            expires: None,
        }
    }

    /// Returns the SVID of `gateway`, delivered by the agent `host`, as a proxy passes it.
    fn certificate(&self) -> String {
        let csr = ca::certificate_request(&P256Signer::generate()).expect("creates a CSR");
        let agent = host();
        let request = SvidSigningRequest {
            identity: &self.identity("gateway"),
            agent: Some(&agent),
            grant: NamespaceGrant {
                trust_domain: &self.trust_domain,
                namespace: &shop(),
                path_prefixes: &[],
                dns_suffixes: &[],
            },
            key: &RequestedKey::from_csr(&csr).expect("valid CSR"),
            serial: serial(),
            now: START,
        };
        let issuer = Issuer::new(&self.authority, &self.signer, START).expect("active");
        let der = issuer.issue_svid(&request).expect("signs").certificate.into_der();
        utf8_percent_encode(&ca::certificate_pem(&der), NON_ALPHANUMERIC).to_string()
    }

    /// Returns an `Authorization` header for the user `alice`.
    fn bearer(&self, issuer: &str, audience: &str) -> String {
        let request = JwtSigningRequest {
            identity: &self.identity("alice"),
            agent: None,
            grant: NamespaceGrant {
                trust_domain: &self.trust_domain,
                namespace: &shop(),
                path_prefixes: &[],
                dns_suffixes: &[],
            },
            audience: &[audience.to_owned()],
            issuer: Some(issuer),
            serial: serial(),
            now: START,
        };
        format!("Bearer {}", ca::jwt::issue(&self.authority, &self.jwt_signer, &request).expect("signs").token)
    }
}

impl World {
    fn new() -> Self {
        let ca = Ca::new("td");
        let snapshot = snapshot(&ca, false, None);
        let federates_with = BTreeSet::new();
        let caches = Caches::default();
        let mut world = Self { ca, snapshot, policy: Err("no_policy"), federates_with, caches, now: START };
        world.set_policy(Vec::new());
        world
    }

    fn set_policy(&mut self, changes: Vec<MeshChange>) {
        let mut provider = ProviderConfig::new(ISSUER_URL, &self.ca.bundle().oidc_jwks_json());
        provider.mesh_audiences = vec!["shop".to_owned()];
        provider.ignores_username_case = Some(false);
        provider.requires_verified_email = Some(false);
        let report = PostureReport { posture: Posture { secure_boot: true, ..Posture::default() }, reported_at: START };
        let mut all = vec![
            MeshChange::IdentityProvider(corp(), Some(Box::new(provider))),
            MeshChange::Posture(host(), Some(report)),
        ];
        all.extend(changes);
        self.policy = Ok(Arc::new(MeshPolicy::for_test("td", "", ("shop", POLICIES), all)));
    }

    fn decide(&self, mode: MeshMode, certificate: &str, http: Option<HttpCheck<'_>>) -> Verdict {
        let federates_with = self.federates_with.clone();
        let destination =
            Destination { id: self.ca.id("orders"), namespace: shop(), mode, federates_with, expires: None };
        let address = Some(Ipv4Addr::LOCALHOST.to_ipv6_mapped().into());
        let check = Check { destination: None, certificate, address, port: Some(8443), http };
        decide(&check, &destination, &self.snapshot, self.policy.clone(), &self.caches, self.now)
    }

    /// Decides `METHOD TARGET`, or a TCP connection if `request` is empty, in both modes.
    fn check(&self, certificate: &str, request: &str, authorization: &str) -> Summary {
        let http = request.split_once(' ').map(|(method, target)| HttpCheck {
            method,
            target,
            authorization,
            forwarded_certificates: "",
        });
        let Verdict { record, denial } = self.decide(MeshMode::Enforce, certificate, http);
        let monitored = self.decide(MeshMode::Monitor, certificate, http).record.outcome;
        assert_eq!(record.outcome, if denial.is_some() { TrafficOutcome::Deny } else { TrafficOutcome::Allow });
        assert_eq!(monitored == TrafficOutcome::Allow, denial.is_none());
        (denial.map_or(200, |denial| denial.response().0.as_u16()), record.reason, monitored != TrafficOutcome::Deny)
    }

    fn read(&self, certificate: &str) -> Summary {
        self.check(certificate, "GET /orders/1", "")
    }
}

fn snapshot(ca: &Ca, is_tainted: bool, foreign: Option<&Ca>) -> Arc<Snapshot> {
    let tainted = Bundle::from_authorities(ca.trust_domain.clone(), 1, is_tainted.then_some(&ca.authority));
    let federated = foreign.map(|ca| (ca.trust_domain.clone(), ca.bundle())).into_iter().collect();
    let snapshot = Snapshot::new(Vec::new(), Arc::new(Trust::new(ca.bundle(), tainted)));
    Arc::new(snapshot.with_trust_policy(Arc::new(TrustPolicy { federated, ..TrustPolicy::default() })))
}

#[test]
fn extended_path_needs_the_opt_in_and_cannot_avoid_a_forbid() {
    let policies = r#"
        @id("read") permit (principal, action == Action::"HttpRequest", resource)
        when { context.path like "/projects/*" || context.path like "*.css" };
        @id("secret") forbid (principal, action == Action::"HttpRequest", resource)
        when { context.path like "/projects/secret/*" };
    "#;
    let mut world = World::new();
    world.policy = Ok(Arc::new(MeshPolicy::for_test("td", "", ("shop", policies), Vec::new())));
    let svid = world.ca.certificate();
    for (target, is_allowed, reason) in [
        ("/projects/team%2Fapp/issues;state=open", true, "read"),
        ("/projects/secret%2Fkeys", false, "secret"),
        ("/projects/secret;v=1/keys", false, "secret"),
        ("/projects/%2Fsecret;v=1%2Fkeys", false, "secret"),
        ("/admin;.css", false, "no_permit"),
        ("/projects/..;/admin", false, "ambiguous_request"),
        ("/projects/..%2Fadmin", false, "ambiguous_request"),
    ] {
        let decide = |mode| {
            world
                .decide(
                    mode,
                    &svid,
                    Some(HttpCheck { method: "GET", target, authorization: "", forwarded_certificates: "" }),
                )
                .record
        };
        assert_eq!(decide(MeshMode::Enforce).reason, "ambiguous_request", "{target}");
        let record = decide(MeshMode::EnforceExtendedPaths);
        assert_eq!(record.outcome, if is_allowed { TrafficOutcome::Allow } else { TrafficOutcome::Deny }, "{target}");
        assert!(record.reason.ends_with(reason), "{target}: {}", record.reason);
    }
}

#[test]
fn policy_sees_method_normalized_path_and_posture() {
    let mut world = World::new();
    let svid = world.ca.certificate();
    for (request, expected) in [
        ("GET /admin/..//%6frders/1?a=b", allowed("read")),
        ("", allowed("tcp")),
        ("DELETE /orders/1", denied_if_enforcing(403, "no_permit")),
        ("GET /orders/%2e%2e/admin", denied_if_enforcing(403, "no_permit")),
        ("GET /orders/..;/admin", denied_if_enforcing(403, "ambiguous_request")),
        ("get /orders/1", denied_if_enforcing(403, "ambiguous_request")),
    ] {
        assert_eq!(world.check(&svid, request, ""), expected, "{request}");
    }
    world.set_policy(vec![MeshChange::Posture(host(), None)]);
    assert_eq!(world.check(&svid, "", ""), denied_if_enforcing(403, "no_permit"));
    world.policy = Err("policy_expired");
    assert_eq!(world.read(&svid), always_denied(503, "stale_policy"));
}

#[test]
fn policy_sees_address_risk_and_device_compliance() {
    let mut world = World::new();
    let svid = world.ca.certificate();
    let token = world.ca.bearer(ISSUER_URL, "shop");
    assert_eq!(world.check(&svid, "HEAD /", ""), allowed("local"));
    let user = Principal::User(UserId::new(corp(), &world.ca.id("alice").to_string()).expect("valid name"));
    let high_risk = Signals { risk: RiskLevel::High, ..Signals::default() };
    for (principal, signals, statement) in [
        (Principal::Workload(world.ca.id("gateway")), high_risk.clone(), "risk"),
        (user.clone(), high_risk, "risk"),
        (user, Signals { device_compliant: Some(false), ..Signals::default() }, "device"),
    ] {
        world.set_policy(vec![MeshChange::Signals(principal, Some(signals))]);
        let expected = denied_if_enforcing(403, &format!("namespaces/shop/policies/mesh#{statement}"));
        assert_eq!(world.check(&svid, "POST /orders/", &token), expected);
    }
}

#[test]
fn peer_without_svid_is_denied_and_recorded() {
    let world = World::new();
    assert_eq!(world.read(""), always_denied(403, "no_certificate"));
    assert_eq!(world.read("spiffe://td/ns/shop/gateway"), always_denied(403, "invalid_certificate"));
    let forged = Ca::new("td").certificate();
    assert_eq!(world.read(&forged), always_denied(403, "invalid_certificate"));
    let record = world.decide(MeshMode::Enforce, &forged, None).record;
    assert_eq!((record.peer, record.peer_address), (None, Some(Ipv4Addr::LOCALHOST.into())));
    assert!(record.certificate_sha256.is_some());
}

#[test]
fn verified_peer_is_denied_once_expired_revoked_or_tainted() {
    let mut world = World::new();
    let svid = world.ca.certificate();
    assert_eq!(world.read(&svid), allowed("read"));
    world.now = START.after(Millis::from_hours(2));
    assert_eq!(world.read(&svid), always_denied(403, "certificate_expired"));
    world.now = START;
    let target = RevocationTarget::parse("spiffe://td/ns/shop/gateway").expect("valid target");
    for (max_sequence, reason) in [(None, "quarantined"), (Some(u64::MAX), "revoked")] {
        world.set_policy(vec![MeshChange::Revocations(shop(), vec![(target.clone(), max_sequence)])]);
        assert_eq!(world.read(&svid), always_denied(403, reason));
    }
    world.set_policy(Vec::new());
    world.snapshot = snapshot(&world.ca, true, None);
    assert_eq!(world.read(&svid), always_denied(403, "tainted"));
    world.snapshot = snapshot(&Ca::new("td"), false, None);
    assert_eq!(world.read(&svid), always_denied(403, "invalid_certificate"));
}

#[test]
fn foreign_peer_needs_federation_and_has_no_posture() {
    let mut world = World::new();
    let foreign = Ca::new("other");
    let svid = foreign.certificate();
    assert_eq!(world.read(&svid), always_denied(403, "foreign_trust_domain"));
    world.snapshot = snapshot(&world.ca, false, Some(&foreign));
    assert_eq!(world.read(&svid), always_denied(403, "foreign_trust_domain"), "only another entry federates");
    world.federates_with.insert(foreign.trust_domain.clone());
    assert_eq!(world.read(&svid), allowed("read"));
    assert_eq!(world.read(&Ca::new("other").certificate()), always_denied(403, "invalid_certificate"));
    assert_eq!(world.check(&svid, "", ""), denied_if_enforcing(403, "no_permit"), "it claims a local agent");
}

/// Returns the certificate of another issuer that has this name in the test data.
fn external_certificate(name: &str) -> Vec<u8> {
    let all = include_str!("../../../../ca/core/src/bundle/testdata/external.pem");
    pem::parse(all.split_once(&format!("# {name}\n")).expect("exists").1).expect("PEM").into_contents()
}

#[test]
fn external_peer_is_only_a_workload_and_can_be_quarantined() {
    const GATEWAY: &str = "spiffe://td/ns/shop/gateway";
    let mut world = World::new();
    let escaped = |name: &str| ca::certificate_pem(&external_certificate(name)).replace('\n', "%0A");
    let svid = escaped(GATEWAY);
    let invalid = always_denied(403, "invalid_certificate");
    let empty = Bundle::empty(world.ca.trust_domain.clone());
    let external = Bundle { roots: vec![external_certificate("root")], ..empty.clone() };
    let trust = Trust::new(world.ca.bundle(), empty).with_external(external);
    world.snapshot = Arc::new(Snapshot::new(Vec::new(), Arc::new(trust)));
    assert_eq!(world.read(&svid), allowed("read"));
    let has_hash = |svid: &str| world.decide(MeshMode::Enforce, svid, None).record.certificate_sha256.is_some();
    assert!(!has_hash(&svid) && has_hash(&world.ca.certificate()), "only ours is compared with the issuance records");
    assert_eq!(world.read(&escaped("spiffe://td/chancery/server")), invalid);
    let foreign = escaped("spiffe://test.chancery/ns/default/api");
    assert_eq!(world.read(&foreign), always_denied(403, "foreign_trust_domain"));

    let leaf = escaped("under the intermediate");
    assert_eq!(world.read(&leaf), invalid, "without the intermediate");
    for (intermediate, is_allowed) in [("forged intermediate", false), ("intermediate", true)] {
        let header = format!("Hash=0f;Chain=\"{leaf}{}\";URI={GATEWAY}", escaped(intermediate));
        let http = HttpCheck { method: "GET", target: "/orders/1", authorization: "", forwarded_certificates: &header };
        assert_eq!(world.decide(MeshMode::Enforce, &leaf, Some(http)).denial.is_none(), is_allowed);
    }

    let target = RevocationTarget::parse(GATEWAY).expect("valid target");
    world.set_policy(vec![MeshChange::Revocations(shop(), vec![(target, None)])]);
    assert_eq!(world.read(&svid), always_denied(403, "quarantined"));
    world.set_policy(Vec::new());
    world.now = START.after(crate::limits::SVID_TTL_MAX);
    assert_eq!(world.read(&svid), always_denied(403, "certificate_expired"), "it must not outlast a revocation");
    world.now = START;
    world.snapshot = snapshot(&world.ca, false, None);
    assert_eq!(world.read(&svid), invalid, "the authority was removed");
}

#[test]
fn end_user_belongs_to_the_provider_whose_key_signed_and_follows_its_rules() {
    let mut world = World::new();
    let staging = Ca::new("td");
    let svid = world.ca.certificate();
    let provider = ProviderConfig {
        mesh_audiences: vec!["Shop".to_owned()],
        username_claim: "aud".to_owned(),
        ignores_username_case: Some(true),
        requires_verified_email: Some(false),
        ..ProviderConfig::new(ISSUER_URL, &staging.bundle().oidc_jwks_json())
    };
    let name = IdentityProviderName::parse("staging").expect("valid name");
    world.set_policy(vec![MeshChange::IdentityProvider(name, Some(Box::new(provider)))]);
    let user = |authorization: &str| {
        let http = HttpCheck { method: "POST", target: "/orders/", authorization, forwarded_certificates: "" };
        world.decide(MeshMode::Enforce, &svid, Some(http)).record.user.map(|user| user.to_string())
    };
    assert_eq!(user(&staging.bearer(ISSUER_URL, "Shop")).as_deref(), Some("staging/shop"));
    assert_eq!(user(&world.ca.bearer(ISSUER_URL, "shop")), Some(format!("corp/{}", world.ca.id("alice"))));
    let forged = Ca::new("td").bearer(ISSUER_URL, "shop");
    assert_eq!(world.check(&svid, "GET /orders/1", &forged), denied_if_enforcing(401, "invalid_token"));
}

#[test]
fn only_valid_token_of_mesh_provider_identifies_a_user() {
    let mut world = World::new();
    let svid = world.ca.certificate();
    let valid = world.ca.bearer(ISSUER_URL, "shop");
    // The header is `{"alg":"none"}`.
    let unsigned = format!("Bearer eyJhbGciOiJub25lIn0.{}.", valid.split('.').nth(1).expect("has claims"));
    let invalid = denied_if_enforcing(401, "invalid_token");
    let no_user = denied_if_enforcing(403, "no_permit");
    for (authorization, expected) in [
        (valid.clone(), allowed("write")),
        (valid.replace("Bearer", "bEARER "), allowed("write")),
        (world.ca.bearer(ISSUER_URL, "other"), invalid.clone()),
        (Ca::new("td").bearer(ISSUER_URL, "shop"), invalid.clone()),
        (unsigned, invalid.clone()),
        (format!("{valid}=="), invalid.clone()),
        (format!("Basic eA==,{valid}"), invalid.clone()),
        (world.ca.bearer("https://other.example.org", "shop"), no_user.clone()),
        ("Bearer opaque".to_owned(), no_user),
    ] {
        assert_eq!(world.check(&svid, "POST /orders/", &authorization), expected, "{authorization}");
    }
    assert_eq!(world.check(&svid, "GET /orders/1", "Bearer opaque"), allowed("read"));
    world.now = START.after(Millis::from_secs(1_800));
    assert_eq!(world.check(&svid, "POST /orders/", &valid), invalid, "the cached token has expired");

    world.now = START;
    let user = UserId::new(corp(), &world.ca.id("alice").to_string()).expect("valid name");
    let signals = Signals { is_deactivated: true, ..Signals::default() };
    world.set_policy(vec![MeshChange::Signals(Principal::User(user), Some(signals))]);
    assert_eq!(world.check(&svid, "POST /orders/", &valid), always_denied(401, "deactivated"));
}

#[test]
fn identity_headers_are_unambiguous() {
    let world = World::new();
    let mut record = world.decide(MeshMode::Enforce, &world.ca.certificate(), None).record;
    record.user = UserId::new(corp(), "é, 1% ");
    let [peer, user] = identity_headers(&record).map(|(_, value)| value);
    assert_eq!(peer.as_deref(), Some("spiffe://td/ns/shop/gateway"));
    assert_eq!(user.as_deref(), Some("users/corp/%C3%A9%2C%201%25%20"));
}
