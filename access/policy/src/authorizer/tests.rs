//! Compares sliced and cached decisions with plain Cedar's on generated policies and requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use types::{
    Action, CredentialKind, GroupName, Labels, Millis, NamespaceName, Posture, PostureReport, Principal, RiskLevel,
    Role, SpiffeId, Time, TrustDomain, UserId,
};

use super::Authorizer;
use crate::attributes::Attributes;
use crate::entities::{Input, Parties};
use crate::limits::POLICY_CACHE_BYTES_MAX;
use crate::schema::Model;
use crate::{Context, Decision, Document, EndUser, HttpRequest, PolicySet, Request, Resource};

/// 2026-01-05T12:00:00Z.
const NOON: u64 = 1_767_614_400_000;

const PRINCIPAL_SCOPES: &[&str] = &[
    r#"principal == Operator::"root""#,
    r#"principal in User::"corp/alice""#,
    r#"principal in Group::"sre""#,
    r#"principal == Group::"sre""#,
    r#"principal in Role::"key-user""#,
    r#"principal in Namespace::"pay""#,
    r#"principal is Workload in Group::"dev""#,
    "principal is User",
    "principal is Agent",
    r#"principal == Operator::"other""#,
];

const ACTION_SCOPES: &[&str] = &[
    r#"action == Action::"Decrypt""#,
    r#"action in Action::"Encrypt""#,
    r#"action in Action::"use-keys""#,
    r#"action == Action::"use-keys""#,
    r#"action in [Action::"mesh", Action::"manage-keys", Action::"UpdateNamespace"]"#,
    r#"action in [Action::"Sign", Action::"GrantRole"]"#,
];

const RESOURCE_SCOPES: &[&str] = &[
    r#"resource == Key::"pay/cards""#,
    r#"resource in Key::"web/cards""#,
    r#"resource in Namespace::"pay""#,
    r#"resource == Namespace::"pay""#,
    r#"resource is Entry in Namespace::"web""#,
    r#"resource in Cluster::"cluster""#,
    "resource is Service",
];

const CONDITIONS: &[&str] = &[
    "context.mfa",
    r#"context["is_token"]"#,
    r#"context["\u{6d}fa"]"#,
    "{ all: context }.all.mfa",
    "(context) has source_ip",
    r#"context has "device_compliant" && context.device_compliant"#,
    "context has posture.disk_encrypted",
    r#"context.risk == "high""#,
    r#"context.credential == "login""#,
    r#"context.now < datetime("2026-01-05T12:00:01Z")"#,
    r#"context has login_age && context.login_age < duration("1s")"#,
    r#"context has source_ip && context.source_ip.isInRange(ip("10.0.0.0/8"))"#,
    r#"context has posture && context.posture.kernel_major >= 6 && context.posture.age < duration("1s")"#,
    r#"context has encryption_context && context.encryption_context.hasTag("a")"#,
    r#"EncryptionContext::"request".hasTag("a") && EncryptionContext::"request".getTag("a") == "bc""#,
    r#"context has settings.ttl && context.settings.ttl > duration("1h")"#,
    r#"Labels::"request".hasTag("env")"#,
    r#"context has method && context.method == "GET""#,
    r#"context has path && context.path like "/api/*""#,
    "context has port && context.port == 443",
    r#"context has user && context.user.hasTag("scope") && context.user.getTag("scope").contains("read")"#,
    r#"EndUser::"corp/alice" in Group::"sre""#,
    r#"resource.hasTag("env") && resource.getTag("env") == "prod""#,
    r#"Key::"pay/cards".hasTag("env")"#,
    r#"resource has algorithm && resource.algorithm == "ed25519""#,
    r#"principal in Group::"dev" || principal in Role::"auditor""#,
    r#"action in Action::"read""#,
    "principal in resource",
    // These fail on some requests.
    "context.device_compliant",
    r#"resource.getTag("env") == "dev""#,
    "context.mfa && 9223372036854775807 + 1 > 0",
];

const ACTIONS: &[Action] = &[
    Action::Encrypt,
    Action::Decrypt,
    Action::BatchDecrypt,
    Action::CreateKey,
    Action::GetKey,
    Action::GetAlias,
    Action::UpdateEntry,
    Action::IssueSvid,
    Action::GrantRole,
    Action::UpdateNamespace,
    Action::CreateAccessToken,
    Action::TcpConnect,
    Action::HttpRequest,
];

const PRINCIPALS: &[&str] = &[
    "operators/root",
    "users/corp/alice",
    "spiffe://td/ns/pay/api",
    "spiffe://foreign/ns/pay/api",
    "agents/edge",
    "nodes/1",
];

/// The number of parts of a request that [`Generator::change`] can change.
const PARTS: usize = 20;

/// A seeded xorshift generator.
struct Generator(u64);

impl Generator {
    fn below(&mut self, bound: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 32) as usize % bound
    }

    fn flip(&mut self) -> bool {
        self.below(2) == 0
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    fn statement(&mut self) -> String {
        let effect = self.pick(&["permit", "permit", "forbid"]);
        let scopes = [("principal", PRINCIPAL_SCOPES), ("action", ACTION_SCOPES), ("resource", RESOURCE_SCOPES)];
        let scope = scopes.map(|(any, choices)| if self.flip() { any } else { self.pick(choices) }).join(", ");
        let mut text = format!("{effect} ({scope})");
        for _ in 0..self.pick(&[0_u8, 1, 1, 1, 2]) {
            text += &format!(" {} {{ {} }}", self.pick(&["when", "unless"]), self.pick(CONDITIONS));
        }
        text + ";\n"
    }

    fn labels(&mut self) -> Labels {
        Labels::new(self.pick(&[None, Some(("env", "prod")), Some(("env", "dev"))])).expect("valid labels")
    }

    fn groups(&mut self) -> BTreeSet<GroupName> {
        ["sre", "dev"].into_iter().filter(|_| self.flip()).map(|name| name.parse().expect("valid name")).collect()
    }

    fn resource(&mut self) -> Resource {
        let namespace: NamespaceName = self.pick(&["pay", "pay", "web"]).parse().expect("valid name");
        let name = self.pick(&["cards", "api"]);
        let labels = self.labels();
        match self.below(6) {
            0 => Resource::Cluster,
            1 => Resource::Namespace(namespace),
            2 => Resource::Alias(namespace, name.parse().expect("valid name")),
            3 => Resource::Entry { namespace, name: name.parse().expect("valid name"), labels },
            4 => Resource::Service(
                SpiffeId::parse(&format!("spiffe://td/ns/{namespace}/{name}")).expect("valid ID"),
                None,
            )
            .with_owner(&types::PathPrefixes::default()),
            _ => {
                let algorithm = self.pick(&["aes-256-gcm", "ed25519"]).to_owned();
                Resource::Key { namespace, name: name.parse().expect("valid name"), labels, algorithm }
            }
        }
    }

    fn time(&mut self) -> Time {
        self.pick(&[Time(NOON), Time(NOON + 999), Time(NOON + 1_000), Time(NOON + 7_200_000), Time::NEVER])
    }

    /// Gives one part of the request a random value.
    fn change(&mut self, request: &mut Request, part: usize) {
        let context = &mut request.context;
        match part {
            0 => request.principal = Principal::parse(self.pick(PRINCIPALS)).expect("valid principal"),
            1 => request.groups = self.groups(),
            2 => request.roles = Role::ALL.into_iter().filter(|_| self.below(8) == 0).collect(),
            3 => request.action = self.pick(ACTIONS),
            4 => request.resource = self.resource(),
            5 => context.now = self.time(),
            6 => {
                let address = self.pick(&["", "10.0.0.1", "::ffff:10.0.0.1", "192.0.2.1", "::1"]);
                context.source_ip = address.parse().ok();
            }
            7 => context.credential = self.pick(&[CredentialKind::Key, CredentialKind::Login]),
            8 => context.is_token = self.flip(),
            9 => context.mfa = self.flip(),
            10 => context.authenticated_at = self.flip().then(|| self.time()),
            11 => context.risk = self.pick(&[RiskLevel::Low, RiskLevel::High]),
            12 => context.device_compliant = self.pick(&[None, Some(false), Some(true)]),
            13 => {
                let kernel_version = self.pick(&["", "5.15.0-1", "6.8.0"]).to_owned();
                let posture = Posture { kernel_version, ..Posture::default() };
                context.posture = self.flip().then(|| PostureReport { posture, reported_at: self.time() });
            }
            14 => {
                let pair = self.pick(&[None, Some(("a", "bc")), Some(("ab", "c")), Some(("a", "b"))]);
                context.encryption_context = pair.into_iter().map(|(k, v)| (k.to_owned(), v.to_owned())).collect();
            }
            15 => {
                let settings = &mut context.settings;
                settings.labels = self.flip().then(|| self.labels());
                settings.ttl = self.pick(&[None, Some(Millis(1)), Some(Millis(u64::MAX))]);
                settings.rotation_period = settings.ttl;
                settings.role = self.pick(&[None, Some(Role::Auditor)]);
            }
            16 => {
                let method = self.pick(&["GET", "PUT"]);
                let path = self.pick(&["/api/a", "/admin"]);
                context.http = Some(HttpRequest { method: method.to_owned(), path: path.to_owned() });
            }
            17 => context.port = self.pick(&[None, Some(80), Some(443)]),
            18 => {
                let scope = BTreeSet::from([self.pick(&["read", "write"]).to_owned()]);
                context.user = self.flip().then(|| EndUser {
                    id: UserId::parse("corp/alice").expect("valid user"),
                    groups: self.groups(),
                    claims: BTreeMap::from([("scope".to_owned(), scope)]),
                    mfa: self.flip(),
                    risk: RiskLevel::Low,
                    device_compliant: self.pick(&[None, Some(true)]),
                });
            }
            _ => {
                if let Resource::Key { labels, .. } | Resource::Entry { labels, .. } = &mut request.resource {
                    *labels = self.labels();
                }
            }
        }
    }

    /// Returns a request for `action` that the schema declares.
    fn request(&mut self, action: Action) -> Request {
        let mut request = Request {
            principal: Principal::Unauthenticated,
            groups: BTreeSet::new(),
            roles: BTreeSet::new(),
            action,
            resource: Resource::Cluster,
            context: Context::default(),
        };
        for part in 0..PARTS {
            self.change(&mut request, part);
        }
        request.action = action;
        while Parties::new(&request, None, &types::PathPrefixes::default()).is_none() {
            self.change(&mut request, 0);
            self.change(&mut request, 4);
        }
        request
    }
}

fn compile(namespace: Option<&str>, text: String) -> Arc<PolicySet> {
    let namespace: Option<NamespaceName> = namespace.map(|name| name.parse().expect("valid name"));
    let document = Document { name: "p".parse().expect("valid name"), text };
    let set = PolicySet::compile(namespace.as_ref(), &[document]);
    assert_eq!(set.failure, None);
    Arc::new(set)
}

#[test]
fn cached_decisions_equal_plain_cedar() {
    let mut generator = Generator(0x5eed_cafe_f00d_0001);
    let mut statements: [Vec<String>; 2] = std::array::from_fn(|_| (0..5).map(|_| generator.statement()).collect());
    let mut request = generator.request(Action::Encrypt);
    let mut outcomes = [0_usize; 4];
    let mut hits = 0_usize;
    // Further rounds run only while cache hits or an outcome are too rare.
    let rounds_min: usize = short_or_long(20, 100);
    for round in 1..=100 {
        // The first request after this change repeats the last one before it.
        for list in &mut statements {
            list.remove(0);
            list.push(generator.statement());
        }
        let authorizer =
            Authorizer::new(compile(None, statements[0].concat()), Some(compile(Some("pay"), statements[1].concat())))
                .with_trust_domain(TrustDomain::parse("td").expect("valid trust domain"));
        for case in 0..100 {
            if case % 20 == 10 {
                let action = generator.pick(ACTIONS);
                request = generator.request(action);
            } else if case > 0 {
                // Mostly change the context, where a mistake in the cache key would hide.
                let part =
                    if generator.below(8) == 0 { generator.below(PARTS) } else { 5 + generator.below(PARTS - 5) };
                generator.change(&mut request, part);
            }
            let cached = authorizer.decisions.entry_count();
            let decision = authorizer.decide(&request);
            assert_eq!(decision, authorizer.decide_uncached(&request), "{request:#?}\n{statements:#?}");
            let is_conditional = !authorizer.context_read(&request).is_empty();
            hits += usize::from(is_conditional && authorizer.decisions.entry_count() == cached);
            outcomes[match decision {
                Decision::Permit(_) => 0,
                Decision::Forbid { .. } => 1,
                Decision::Error { .. } => 2,
                Decision::NoPermit => 3,
            }] += 1;
        }
        if round >= rounds_min && hits >= 10 * rounds_min && outcomes.iter().all(|count| *count >= rounds_min * 3 / 10)
        {
            return;
        }
    }
    panic!("the requests cover too little: {hits} hits, outcomes {outcomes:?}");
}

/// Each condition is alone here, so that no other statement adds its attributes to the cache key.
#[test]
fn cache_key_covers_what_each_condition_reads() {
    let mut generator = Generator(0x5eed_cafe_f00d_0002);
    for condition in CONDITIONS {
        let text = format!("permit (principal, action, resource) when {{ {condition} }};");
        let authorizer = Authorizer::new(compile(None, text), None);
        for action in [Action::Encrypt, Action::CreateKey, Action::HttpRequest] {
            let mut request = generator.request(action);
            request.roles.clear();
            for _ in 0..12 {
                for part in 5..PARTS {
                    generator.change(&mut request, part);
                }
                assert_eq!(
                    authorizer.decide(&request),
                    authorizer.decide_uncached(&request),
                    "{condition}: {request:#?}"
                );
            }
        }
    }
}

#[test]
fn unread_attributes_do_not_defeat_the_cache() {
    let text = r#"
        permit (principal, action, resource) when { context.mfa };
        forbid (principal in Group::"other", action, resource) when { context.now > datetime("2026-01-01") };"#;
    let authorizer = Authorizer::new(compile(None, text.to_owned()), None);
    let mut request = Generator(1).request(Action::Encrypt);
    request.context.mfa = true;
    for number in 0..10 {
        request.context.now = Time(NOON + number * 1_000);
        request.context.encryption_context.insert("row".to_owned(), number.to_string());
        assert!(authorizer.decide(&request).is_allowed());
    }
    assert_eq!((authorizer.slices.entry_count(), authorizer.decisions.entry_count()), (1, 1));
    assert_eq!(authorizer.context_read(&request), BTreeSet::from(["mfa"]));
    assert!(authorizer.reads("now") && !authorizer.reads("encryption_context"));
}

#[test]
fn cache_holds_many_slices_and_counts_their_rules() {
    const RULES: usize = 100;
    let text = "permit (principal, action, resource) when { context.mfa };".repeat(RULES);
    let authorizer = Authorizer::new(compile(None, text), None);
    let mut request = Generator(1).request(Action::Encrypt);
    let slices_max = POLICY_CACHE_BYTES_MAX / (RULES * size_of::<usize>());
    for number in 0..=slices_max {
        request.principal = Principal::parse(&format!("operators/o{number}")).expect("valid principal");
        let _ = authorizer.context_read(&request);
    }
    let cached = authorizer.slices.entry_count();
    assert!((2..=slices_max).contains(&cached), "{cached} slices are cached");
}

#[test]
fn requests_conform_to_the_schema() {
    let mut generator = Generator(0x5eed_cafe_f00d_0003);
    let declared = Model::get().expect("valid schema").actions.keys().copied();
    for action in declared.chain(ACTIONS.repeat(15)) {
        let request = generator.request(action);
        let parties = Parties::new(&request, None, &types::PathPrefixes::default()).expect("declared request");
        let input = Input::new(&request, &parties, Attributes::for_action(parties.action), true);
        input.expect("converts").assert_conforms();
    }
}

/// Returns the size of a test that repeats random or timed steps: `long` if `LONG_TESTS` is set, as in `make nightly`.
fn short_or_long<T>(short: T, long: T) -> T {
    if std::env::var_os("LONG_TESTS").is_some() { long } else { short }
}
