//! Tests that each learned rule reports its attack, and not the harmless behavior that resembles it.

use serde_json::json;
use types::AgentName;
use types::detection::Severity;

use super::*;
use crate::rules::RateLimit;

const WEB: &str = "spiffe://td/ns/shop/web";
const ANN: &str = "users/sso/ann";
const NONE: [&str; 0] = [];
const BULK: &str = "bulk-decryption";
const SLOW: &str = "slow-exfiltration";
// Times in seconds.
const M: u64 = 60;
const H: u64 = 60 * M;
const D: u64 = 24 * H;

struct Harness {
    baselines: Baselines,
    config: Config,
    rate_limit: RateLimit,
    alerts: Vec<Alert>,
}

impl Harness {
    fn new(learning_seconds: u64) -> Self {
        let learning_period = Millis::from_secs(learning_seconds);
        let config = Config { learning_period, trust_domain: Some("td".to_owned()), ..Config::default() };
        Self { baselines: Baselines::default(), config, rate_limit: RateLimit::default(), alerts: Vec::new() }
    }

    fn feed(&mut self, events: impl IntoIterator<Item = Event>) -> &mut Self {
        for event in events {
            let mut found = Vec::new();
            self.baselines.observe(&event, &self.config, &mut found);
            let admit = |alert| self.rate_limit.admit(alert, &self.config.path_prefixes);
            self.alerts.extend(found.into_iter().filter_map(admit));
        }
        self
    }

    fn advance(&mut self, seconds: u64) -> &mut Self {
        self.baselines.advance(time(seconds), &self.config, &mut self.alerts);
        self
    }

    /// Resolves a finding about [`WEB`] a minute after its last event.
    fn resolve(&mut self, resolver: &str, verdict: &str, rule: &str, events: std::ops::Range<u64>) {
        let details = json!({"rule": rule, "subject": WEB, "verdict": verdict,
            "first_event_ms": time(events.start).0, "last_event_ms": time(events.end).0});
        let resolution = Event::call(time(events.end + M), resolver, Action::ResolveFinding.as_str(), "findings/1");
        self.baselines.accept(&with(resolution, details));
    }

    /// Takes the alerts, each as its rule and steps, and then continues from a checkpoint.
    fn take(&mut self) -> Vec<String> {
        self.baselines = rmp_serde::from_slice(&rmp_serde::to_vec(&self.baselines).unwrap()).unwrap();
        let describe = |alert: Alert| {
            let info = catalog().into_iter().find(|info| info.name == alert.rule).unwrap();
            assert!(alert.steps.is_subset(&info.steps) && alert.severity <= info.severity, "{alert:?}");
            assert!(!alert.evidence.is_empty() && alert.first_event <= alert.last_event, "{alert:?}");
            alert.steps.iter().fold(alert.rule.to_string(), |text, step| format!("{text} {step}"))
        };
        let mut alerts: Vec<_> = self.alerts.drain(..).map(describe).collect();
        alerts.dedup();
        alerts
    }
}

fn time(seconds: u64) -> Time {
    Time(Millis::from_days(20_000).0).after(Millis::from_secs(seconds))
}

fn call(seconds: u64, subject: &str) -> Event {
    Event::call(time(seconds), subject, "CryptoService.Encrypt", "namespaces/shop/keys/cards")
}

fn decrypt(seconds: u64, rows: std::ops::Range<u64>) -> Event {
    let count = rows.end - rows.start;
    let operation = "CryptoService.BatchDecrypt".to_owned();
    with(Event { count, operation, ..call(seconds, WEB) }, json!({"sketch": crate::testing::sketch_of(rows)}))
}

/// Returns the event with another subject.
fn by(subject: &str, event: Event) -> Event {
    Event { subject: subject.to_owned(), ..event }
}

/// Returns a harness in which [`WEB`] has read the same five rows for two minutes, which ends its learning period.
fn with_routine() -> Harness {
    let mut harness = Harness::new(M);
    harness.feed(every(5, 0..2 * M).map(|at| decrypt(at, 0..5)));
    harness
}

fn from(seconds: u64, subject: &str, credential: &str, address: &str) -> Event {
    Event { credential: credential.to_owned(), address: address.parse().ok(), ..call(seconds, subject) }
}

fn proxy(agent: &str, namespace: &str) -> EvidenceSource {
    EvidenceSource::Proxy(AgentName::parse(agent).unwrap(), types::NamespaceName::parse(namespace).unwrap())
}

fn traffic(seconds: u64, agent: &str, service: &str, count: u64) -> Event {
    Event {
        kind: EventKind::Traffic,
        source: proxy(agent, "shop"),
        count,
        ..Event::call(time(seconds), WEB, "MeshService.HttpRequest", &format!("namespaces/shop/services/{service}"))
    }
}

fn denied(seconds: u64, agent: &str, service: &str) -> Event {
    with(Event { outcome: Outcome::Deny, ..traffic(seconds, agent, service, 1) }, json!({"reason": "no_permit"}))
}

fn with(mut event: Event, details: serde_json::Value) -> Event {
    event.details = details.as_object().unwrap().clone().into_iter().collect();
    event
}

fn every(step: u64, range: std::ops::Range<u64>) -> impl Iterator<Item = u64> {
    range.step_by(step as usize)
}

#[test]
fn bulk_decryption_is_reported_but_a_deployment_is_not() {
    let mut harness = with_routine();
    assert_eq!(harness.feed((0..300).map(|_| decrypt(2 * M, 0..20))).take(), NONE);
    harness.feed([Event { source: EvidenceSource::Unverified, ..decrypt(3 * M, 0..900) }]);
    assert_eq!(harness.feed([Event { outcome: Outcome::Deny, ..decrypt(3 * M, 0..900) }]).take(), NONE);
    harness.feed([decrypt(3 * M, 0..400)]);
    let Alert { summary, chart, .. } = harness.alerts[0].clone();
    assert!(summary.ends_with("within a minute than usual; its busiest minute usually has about 22."), "{summary}");
    assert!(matches!(chart.unwrap().values[..], [.., 0, 5, 5, 18..=23, 350..=400]));
    assert_eq!(harness.take(), ["bulk-decryption"]);
    assert_eq!(harness.feed([decrypt(4 * M, 400..1_300)]).take(), [BULK]);
}

#[test]
fn re_encryption_counts_only_if_the_key_or_context_changes() {
    let same = "namespaces/shop/keys/cards";
    let other = "namespaces/shop/keys/mine";
    for (method, details, is_reported) in [
        ("ReEncrypt", json!({"to": same}), false),
        ("BatchReEncrypt", json!({"to": same}), false),
        ("ReEncrypt", json!({"to": other}), true),
        ("ReEncrypt", json!({"to": same, "source_context": "0000000001"}), true),
        ("BatchReEncrypt", json!({"to": same, "source_contexts": "0000000001"}), true),
    ] {
        let burst = Event { operation: format!("CryptoService.{method}"), ..decrypt(3 * M, 0..900) };
        let found = with_routine().feed([with(burst, details.clone())]).take();
        assert_eq!(!found.is_empty(), is_reported, "{method} {details}");
    }
}

#[test]
fn each_kind_of_operation_has_its_own_baseline() {
    for (action, view, expected) in [
        (Action::BatchDecrypt, "", None),
        (Action::DecryptForSubject, "", None),
        (Action::BatchEncrypt, "", None),
        (Action::Unmask, "redacted", None),
        (Action::Unmask, "partial", Some(BULK)),
        (Action::Mask, "", Some("bulk-key-use")),
        (Action::BatchSign, "", Some("bulk-key-use")),
        (Action::BatchGenerateMacs, "", Some("bulk-key-use")),
    ] {
        let mut harness = Harness::new(M);
        harness.feed(every(M, 0..3 * M).map(|at| decrypt(at, 0..900)));
        let burst = Event { operation: action.as_str().to_owned(), count: 2_000, ..call(3 * M, WEB) };
        assert_eq!(harness.feed([with(burst, json!({"view": view}))]).take(), Vec::from_iter(expected), "{action:?}");
    }
}

#[test]
fn nightly_job_is_normal_only_at_night() {
    let mut harness = Harness::new(2 * D);
    let job = |at| decrypt(at, 0..if at % D == 2 * H { 1_000 } else { 5 });
    assert_eq!(harness.feed(every(H, 0..4 * D + 12 * H).map(job)).take(), NONE);
    assert_eq!(harness.feed([decrypt(4 * D + 12 * H, 0..1_000)]).take(), ["bulk-decryption"]);
}

#[test]
fn time_of_day_is_ignored_after_bursts_at_different_hours() {
    let run = |hour: u64| {
        let bursts = [3 * D + 8 * H, 4 * D + hour * H, 5 * D + hour * H];
        let rows = |at| if at % D == 2 * H || bursts.contains(&at) { 0..1_000 } else { 0..5 };
        let mut harness = Harness::new(2 * D);
        harness.feed(every(H, 0..7 * D + 20 * H).map(|at| decrypt(at, rows(at)))).take();
        harness.feed([decrypt(7 * D + 20 * H, 0..1_000)]).take().len()
    };
    assert_eq!([run(8), run(14)], [1, 0]);
}

#[test]
fn weekly_job_is_reported_once_and_then_expected() {
    let mut harness = Harness::new(2 * D);
    let mut until = 0;
    let mut burst = |at: u64, rows: u64| {
        let routine = every(H, std::mem::replace(&mut until, at)..at).map(|at| decrypt(at, 0..5));
        harness.feed(routine).feed([decrypt(at, 1_000..1_000 + rows)]).take()
    };
    assert_eq!(burst(3 * D, 1_800), [BULK]);
    assert_eq!([burst(10 * D + 20 * M, 2_000), burst(17 * D - 20 * M, 1_600)], [NONE; 2]);
    assert_eq!(burst(19 * D, 20_000), [BULK]);
}

#[test]
fn moderate_excess_is_reported_once_it_adds_up_to_an_hour() {
    let run = |minutes: u64| {
        // One minute in each hour is a burst of retries.
        let usual = every(M, 0..2 * D + H).map(|at| decrypt(at, 0..if at % H == 30 * M { 60 } else { 15 }));
        let raised = (0..minutes).map(|minute| decrypt(2 * D + H + minute * M, 0..110));
        Harness::new(2 * D).feed(usual).feed(raised).take().contains(&"bulk-decryption".to_owned())
    };
    assert_eq!([run(7), run(14)], [false, true]);
}

#[test]
fn benign_verdict_teaches_the_baseline_unless_it_is_the_subjects_own() {
    let run = |resolver: &str, verdict: &str| {
        let mut harness = Harness::new(2 * D);
        harness.feed(every(H, 0..3 * D).map(|at| decrypt(at, 0..5)));
        assert_eq!(harness.feed([decrypt(3 * D, 0..3_000)]).take(), [BULK]);
        harness.resolve(resolver, verdict, "bulk-decryption", 3 * D..3 * D);
        harness.feed(every(H, 3 * D + H..5 * D).map(|at| decrypt(at, 0..5)));
        harness.feed([decrypt(5 * D + 7 * H, 5_000..9_000)]).take()
    };
    assert_eq!(run(ANN, "benign"), NONE);
    assert_eq!([run(ANN, "malicious"), run(WEB, "benign")], [[BULK]; 2]);
}

#[test]
fn benign_verdict_does_not_hide_a_far_larger_theft() {
    let run = |rows| {
        let mut harness = with_routine();
        assert_ne!(harness.feed([decrypt(3 * M, 0..300)]).take(), NONE);
        harness.resolve(ANN, "benign", "bulk-decryption", 3 * M..3 * M);
        harness.feed([decrypt(5 * M, 0..rows)]).take()
    };
    assert_eq!(run(400), NONE);
    assert_eq!(run(2_500), [BULK]);
}

#[test]
fn benign_verdict_teaches_networks_and_traffic() {
    let places = |start: u64| {
        let uses = (0_u64..).zip(["10.0.0.1", "10.9.0.1", "10.0.0.1"]);
        uses.map(move |(step, address)| from(start + step * 20, WEB, "login:1", address)).collect::<Vec<_>>()
    };
    let spike = |start: u64| {
        let routine = every(10, start - 2 * M..start).map(|at| traffic(at, "a", "api", 20));
        routine.chain([traffic(start, "a", "api", 50_000), traffic(start + 10, "a", "api", 50_000)]).collect()
    };
    for (rule, events) in [("stolen-credential", places as fn(u64) -> Vec<Event>), ("traffic-spike", spike)] {
        let is_reported_again = |verdict| {
            let mut harness = Harness::new(M);
            assert_ne!(harness.feed([from(0, WEB, "token:0", "10.0.0.1")]).feed(events(H)).take(), NONE, "{rule}");
            harness.resolve(ANN, verdict, rule, H..H + 40);
            !harness.feed(events(4 * H)).take().is_empty()
        };
        assert_eq!([is_reported_again("benign"), is_reported_again("malicious")], [false, true], "{rule}");
    }
}

#[test]
fn twice_the_distinct_items_are_reported_unless_the_demand_has_grown() {
    let run = |repeats: u64| {
        let hourly = |hour: u64| {
            let (first, items) = if hour < 48 { (hour % 8 * 25, 100) } else { (hour % 24 * 25, 25 * repeats) };
            Event { count: items, ..decrypt(hour * H, first..first + 25) }
        };
        Harness::new(2 * D).feed((0..70).map(hourly)).take()
    };
    assert_eq!(run(4), [SLOW]);
    assert_eq!(run(16), NONE);
}

#[test]
fn steady_thief_is_reported_within_a_day_but_a_busy_afternoon_is_not() {
    let run = |extra: fn(u64) -> u64| {
        let hourly = |hour: u64| {
            let rows = 300 + hour % 24 * 20 + if hour >= 10 * 24 { extra(hour % 24) } else { 0 };
            every(10 * M, hour * H..(hour + 1) * H).map(move |at| Event {
                count: rows / 6,
                details: [].into(),
                ..decrypt(at, 0..0)
            })
        };
        Harness::new(2 * D).feed((0..11 * 24).flat_map(hourly)).take()
    };
    assert_eq!(run(|_| 500), [SLOW]);
    assert_eq!(run(|hour| if hour >= 12 { 1_000 } else { 0 }), NONE);
}

#[test]
fn thief_is_reported_although_an_earlier_excess_was() {
    let run = |burst: u64, thief: u64| {
        let hourly = |hour: u64| {
            let rows = 6 + if hour == 5 * 24 { burst } else { 0 } + if hour >= 5 * 24 + 10 { thief } else { 0 };
            every(10 * M, hour * H..(hour + 1) * H).map(move |at| Event {
                count: rows / 6,
                details: [].into(),
                ..decrypt(at, 0..0)
            })
        };
        let mut harness = Harness::new(2 * D);
        harness.feed((0..5 * 24 + 10).flat_map(hourly));
        [harness.take(), harness.feed((5 * 24 + 10..7 * 24).flat_map(hourly)).take()]
    };
    assert_eq!(run(480, 0), [&[SLOW][..], &NONE]);
    assert_eq!(run(480, 60), [[SLOW], [SLOW]]);
    assert_eq!(run(3_000, 60), [[BULK], [SLOW]]);
}

#[test]
fn slow_exfiltration_is_reported_but_steady_turnover_is_not() {
    let run = |usual_new: u64, later_new: u64| {
        let hourly = |hour: u64| {
            let new = if hour < 7 * 24 { usual_new } else { later_new };
            let first = 1_000 + hour * 100;
            [decrypt(hour * H, hour % 8 * 25..hour % 8 * 25 + 25), decrypt(hour * H + M, first..first + new)]
        };
        Harness::new(2 * D).feed((0..14 * 24).flat_map(hourly)).take()
    };
    assert_eq!(run(0, 8), [SLOW]);
    assert_eq!(run(8, 10), NONE);
}

#[test]
fn new_identity_in_a_new_cluster_is_held_to_fixed_limits() {
    let creation = || Event::call(time(0), ANN, Action::CreateKey.as_str(), "namespaces/shop/keys/cards");
    assert_eq!(Harness::new(D).feed([creation(), decrypt(1, 0..700)]).take(), NONE);
    assert_eq!(Harness::new(D).feed([creation(), decrypt(1, 0..50_000)]).take(), [BULK]);
    // After an upgrade, the identity and its key are new only to the detector. A steady rate is reported once.
    let mut harness = Harness::new(D);
    assert_eq!(harness.feed([decrypt(1, 0..50_000)]).take(), ["bulk-decryption"]);
    assert_eq!(harness.feed([decrypt(2 * M, 0..50_000)]).take(), NONE);
}

#[test]
fn suggested_budget_covers_all_callers_but_no_theft() {
    let usual = |harness: &Harness| harness.baselines.usual_decryptions("namespaces/shop/keys/cards").unwrap();
    let mut harness = with_routine();
    assert_eq!(harness.feed([decrypt(3 * M, 0..700)]).take(), [BULK]);
    assert_eq!(usual(&harness).per_minute, 60);
    harness.feed((0..8).map(|n| by(&format!("{WEB}-{n}"), decrypt(5 * M, 0..20))));
    assert_eq!(usual(&harness).per_minute, 160);
}

#[test]
fn credential_in_two_places_is_reported() {
    let run = |subject, addresses: &[&str]| {
        let uses = (0..).zip(addresses).map(|(step, address)| from(H + step * 20, subject, "login:1", address));
        Harness::new(M).feed([from(0, subject, "token:0", "10.0.0.1")]).feed(uses).take()
    };
    let home = "10.0.0.1";
    let away = "10.9.0.1";
    assert_eq!(run(WEB, &[home, away, home]), ["stolen-credential revoke"]);
    assert_eq!(run(ANN, &[home, away, home, away]), ["stolen-credential revoke"]);
    assert_eq!(run(WEB, &["203.0.113.9"]), ["stolen-credential"]);
    // A laptop that moves and returns, a NAT pool, dual stack, and a deployment.
    assert_eq!(run(ANN, &[home, away, away, home]), NONE);
    assert_eq!(run(WEB, &[home, "10.0.0.2", home, "10.0.0.2"]), NONE);
    assert_eq!(run(WEB, &[home, "2001:db8::1", home, "2001:db8::1"]), NONE);
    assert_eq!(run(WEB, &[away, away]), NONE);
}

#[test]
fn secret_that_a_fleet_shares_is_not_suspect_anywhere() {
    for (operation, credential) in
        [("LoginRoleService.LoginWithRole", "secret-id:1"), ("KeyService.GetKey", "fixed-token:1")]
    {
        let places = (0..).zip(["10.0.0.1", "203.0.113.9"].repeat(3));
        let uses = places
            .map(|(step, at)| Event { operation: operation.to_owned(), ..from(H + step * 20, WEB, credential, at) });
        assert_eq!(Harness::new(M).feed([from(0, WEB, "token:0", "10.0.0.1")]).feed(uses).take(), NONE, "{credential}");
    }
}

#[test]
fn token_far_from_its_creation_is_reported() {
    let run = |subject, learning, creation: &str, usage: &str, address| {
        let operation = creation.to_owned();
        let resource = "accessTokens/1".to_owned();
        let created = Event { operation, resource, ..from(H, subject, "key:1", "10.0.0.1") };
        let used = Event { operation: usage.to_owned(), ..from(H + 1, subject, "token:1", address) };
        Harness::new(learning).feed([from(0, subject, "key:1", "10.0.0.1"), created, used]).take()
    };
    let create = "TokenService.CreateAccessToken";
    let get = "KeyService.GetKey";
    assert_eq!(run(ANN, D, create, get, "10.9.0.1"), ["stolen-credential revoke"]);
    assert_eq!(run(WEB, M, "LoginRoleService.LoginWithRole", get, "10.9.0.1"), ["stolen-credential revoke"]);
    assert_eq!(run(ANN, M, create, get, "10.0.9.1"), NONE);
    assert_eq!(run(ANN, M, "TokenService.CreateLoginLink", "TokenService.RedeemLoginLink", "10.9.0.1"), NONE);
}

#[test]
fn jwt_svid_is_compared_with_its_host() {
    let run = |address| {
        let agent = from(0, "agents/a", "key:1", "10.0.0.1");
        let issued = |serial| {
            let details = json!({"spiffe_id": WEB, "serial": serial, "audience": "urn:chancery:1"});
            with(Event { operation: "SvidService.IssueJwtSvid".to_owned(), ..agent.clone() }, details)
        };
        let uses = [from(1, WEB, "jwt-svid:01", "10.0.0.1"), from(2 * M, WEB, "jwt-svid:02", address)];
        Harness::new(M).feed([issued("01"), issued("02")]).feed(uses).take()
    };
    assert_eq!(run("10.0.0.1"), NONE);
    assert_eq!([run("10.0.0.9"), run("10.0.9.1")], [["stolen-credential"], ["stolen-credential revoke"]]);
    assert_eq!(run("10.9.0.1"), ["stolen-credential revoke"]);
}

#[test]
fn svid_outside_its_host_is_reported_unless_that_is_usual() {
    let run = |usual, later| {
        let issued = Event { address: "10.0.0.1".parse().ok(), ..issuance(0, Some("aa")) };
        Harness::new(M).feed([issued, from(1, WEB, "svid:01", usual), from(5 * M, WEB, "svid:01", later)]).take()
    };
    assert_eq!(run("10.0.0.7", "10.0.5.7"), ["stolen-credential revoke"]);
    assert_eq!([run("10.0.0.1", "10.0.0.8").join(""), run("10.0.0.1", "10.0.0.1").join("")], ["stolen-credential", ""]);
    // Workloads that have addresses or networks of their own.
    assert_eq!([run("10.0.0.7", "10.0.0.8"), run("10.0.4.7", "10.0.5.7")], [NONE; 2]);
}

#[test]
fn reordered_calls_during_a_move_are_not_two_places() {
    let uses = [(0, "10.0.0.1"), (H, "10.9.0.1"), (H - 1, "10.0.0.1"), (H + 1, "10.9.0.1"), (H + 2, "10.0.0.1")];
    let uses = uses.into_iter().chain([(H + 9, "10.9.0.1")]).map(|(at, address)| from(at, ANN, "login:1", address));
    assert_eq!(Harness::new(M).feed(uses).take(), NONE);
}

#[test]
fn traffic_spike_is_reported_but_a_backlog_is_not() {
    let mut harness = Harness::new(M);
    harness.feed(every(10, 0..2 * M).map(|at| traffic(at, "a", "api", 20)));
    harness.feed([traffic(H, "a", "api", 3_500), traffic(H + 1, "a", "api", 3_500)]);
    assert_eq!(harness.feed([traffic(H + 11, "a", "api", 20)]).take(), NONE);
    // Another agent's reports about the same edge do not hide a later spike.
    harness.feed([traffic(H + 12, "liar", "api", 1_000_000), traffic(H + 21, "a", "api", 1_000)]);
    assert_eq!(
        Vec::from_iter(harness.alerts.iter().map(|alert| alert.source.to_string())),
        ["agents/liar/namespaces/shop", "agents/a/namespaces/shop"]
    );
    assert_eq!(harness.take(), ["traffic-spike"]);
}

/// Returns the summary of the `seconds` before `at`.
fn summary(at: u64, seconds: u64, agent: &str, peak: u64, plateau: u64) -> Event {
    let start = time(at).before(Millis::from_secs(seconds)).0;
    let end = time(at).0;
    let details = json!({"destination": WEB, "start_ms": start, "end_ms": end, "peak": peak, "plateau": plateau});
    with(traffic(at, agent, "api", (plateau * seconds / M).max(1)), details)
}

#[test]
fn summary_is_judged_by_its_busiest_minute() {
    let mut harness = Harness::new(M);
    harness.feed(every(10, 0..2 * M).map(|at| traffic(at, "a", "api", 100)));
    // A new certificate is reported shortly before each summary, so there is no pause to average over.
    let steady = every(10 * M, 10 * M..H).flat_map(|at| [at - 20, at]).map(|at| summary(at, 10 * M, "a", 650, 550));
    assert_eq!(harness.feed(steady).take(), NONE);
    assert_eq!(harness.feed([summary(H, 9 * M, "a", 4_000, 550)]).take(), ["traffic-spike"]);
}

#[test]
fn weekly_job_is_recognized_from_its_summaries() {
    let mut harness = Harness::new(M);
    harness.feed([summary(0, 10, "a", 100, 100)]);
    let mut job = |start| {
        harness.feed(every(10 * M, start..start + 3 * H).map(|at| summary(at, 10 * M, "a", 9_000, 8_000))).take().len()
    };
    assert_eq!([job(D), job(8 * D)], [1, 0]);
}

#[test]
fn total_includes_the_agents_that_are_between_summaries() {
    let agents = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"];
    let mut harness = Harness::new(H);
    harness.feed((0..120).zip(agents.iter().cycle()).map(|(n, agent)| summary(n * M, 10 * M, agent, 50, 40)));
    let mut all_report = |at, peak| harness.feed(agents.map(|agent| summary(at, 10, agent, peak, 40))).take();
    assert_eq!([all_report(2 * H, 110), all_report(2 * H + M, 300)], [&NONE[..], &["traffic-spike"]]);
}

#[test]
fn backdated_summary_does_not_hide_a_spike_at_another_agent() {
    let mut harness = Harness::new(M);
    harness.feed([summary(0, 10, "a", 10, 10), summary(3 * H, 2 * H, "liar", 1 << 30, 1 << 30)]);
    assert_eq!(harness.feed([summary(3 * H + 5, 10, "moved", 100_000, 0)]).take(), ["traffic-spike"]);
}

#[test]
fn spike_is_reported_after_the_service_has_moved() {
    let mut harness = Harness::new(H);
    let usual = every(M, 0..2 * H).map(|at| traffic(at, if at < 90 * M { "a" } else { "b" }, "api", 400));
    assert_eq!(harness.feed(usual).take(), NONE);
    assert_eq!(harness.feed([traffic(2 * H, "b", "api", 5_000)]).take(), ["traffic-spike"]);
}

#[test]
fn traffic_that_was_denied_before_gets_a_learning_period() {
    let mut harness = Harness::new(H);
    assert_eq!(harness.feed([denied(0, "a", "api"), traffic(2 * H, "a", "api", 5_000)]).take(), NONE);
}

#[test]
fn spike_is_learned_only_when_it_lasts() {
    let mut harness = Harness::new(M);
    harness.feed(every(10, 0..2 * M).map(|at| traffic(at, "a", "api", 20)));
    let mut spike = |start| harness.feed(every(10, start..start + 5 * M).map(|at| traffic(at, "a", "api", 900))).take();
    for start in [H, 5 * H, D + 5 * H] {
        assert_eq!(spike(start), ["traffic-spike"]);
    }
    assert_eq!([spike(2 * D + 5 * H), spike(9 * D + 5 * H)], [NONE; 2]);
}

#[test]
fn forest_reports_a_smaller_spike() {
    let run = |minutes| {
        let steady = (0..minutes).map(|minute| traffic(minute * M, "a", "api", 500 + minute * 7 % 40));
        Harness::new(M).feed(steady).feed([traffic(minutes * M, "a", "api", 1_900)]).take()
    };
    assert_eq!(run(300), ["traffic-spike"]);
    assert_eq!(run(30), NONE);
}

#[test]
fn several_new_edges_are_reported() {
    let services = ["s1", "s2", "s3", "s4", "s5"];
    let run = |subject: &str, agents: &[&str]| {
        let mut harness = Harness::new(H);
        for (service, agent) in services.iter().zip(agents) {
            harness.feed([Event { subject: "spiffe://td/ns/shop/other".to_owned(), ..traffic(0, agent, service, 1) }]);
        }
        let edges = services.iter().zip(agents).map(|(service, agent)| traffic(2 * H, agent, service, 1));
        let edges = edges.map(|event| Event { subject: subject.to_owned(), ..event });
        harness.feed([traffic(0, "a", "api", 1)]).feed(edges).take()
    };
    assert_eq!(run(WEB, &["a"; 5]), ["new-service-edges"]);
    assert_eq!(run(WEB, &["a", "b", "b", "b", "b"]), ["new-service-edges"]);
    // A release that adds two dependencies, and a new workload.
    assert_eq!(run(WEB, &["a"; 2]), NONE);
    assert_eq!(run("spiffe://td/ns/shop/new", &["a"; 5]), NONE);
}

#[test]
fn denials_at_several_agents_add_up() {
    let run = |agents: &[&str]| {
        let attempts = (0..).zip(agents).map(|(n, agent)| denied(2 * H + n * M, agent, &format!("s{n}")));
        Harness::new(H).feed([traffic(0, "a", "api", 1)]).feed(attempts).take().pop()
    };
    assert_eq!(run(&["a", "b"]), None);
    assert_eq!(run(&["a", "b", "c"]).unwrap(), "new-service-edges");
}

/// Returns the event as if the namespace `evil` had reported it about a service of its own.
fn invented(event: Event) -> Event {
    let source = proxy(event.source.agent().unwrap().as_str(), "evil");
    Event { source, resource: event.resource.replace("/shop/", "/evil/"), ..event }
}

#[test]
fn namespace_that_fills_its_edges_leaves_room_at_the_same_agent() {
    let mut harness = Harness::new(M);
    harness.feed((0..10_001).map(|n| invented(Event { subject: format!("{WEB}{n}"), ..traffic(0, "a", "api", 1) })));
    harness.feed(every(10, 0..2 * M).map(|at| traffic(at, "a", "api", 20)));
    assert_eq!(harness.feed([traffic(2 * M, "a", "api", 5_000)]).take().pop().unwrap(), "traffic-spike");
}

#[test]
fn services_that_join_the_mesh_are_not_new_edges() {
    let joined = (0..9).map(|n| traffic(2 * H, "a", &format!("s{n}"), 1));
    assert_eq!(Harness::new(H).feed([traffic(0, "a", "api", 1)]).feed(joined).take(), NONE);
}

#[test]
fn dormant_identity_is_reported_unless_we_were_not_looking() {
    let run = |days: u64, step, has_gap| {
        let mut harness = Harness::new(H);
        harness.feed([call(0, ANN)]).feed(every(step, 0..days * D).map(|at| call(at, WEB)));
        if has_gap {
            harness.baselines.note_gap(time(days * D));
        }
        harness.feed([call(days * D, ANN)]).take()
    };
    assert_eq!(run(20, 4 * H, false), ["dormant-identity"]);
    assert_eq!([run(17, 4 * H, false), run(20, 4 * H, true), run(20, 20 * D, false)], [NONE; 3]);
}

fn issuance(seconds: u64, certificate: Option<&str>) -> Event {
    let event = Event::call(time(seconds), "agents/a", "SvidService.IssueX509Svid", "");
    with(
        event,
        json!({"spiffe_id": WEB, "serial": "01", "certificate": certificate, "not_after_ms": time(seconds + H).0}),
    )
}

fn sighting(seconds: u64, certificate: &str) -> Event {
    with(traffic(seconds, "a", "api", 1), json!({ "certificate": certificate }))
}

#[test]
fn rogue_certificate_is_reported_once_the_logs_are_complete() {
    let mut harness = Harness::new(H);
    // The issuance is in a log that is read later.
    harness.feed([sighting(5, "aa"), from(5, WEB, "svid:01", "")]).advance(4).feed([issuance(4, Some("aa"))]);
    let foreign = Event { subject: "spiffe://td2/web".to_owned(), ..sighting(6, "cc") };
    assert_eq!(harness.feed([foreign]).advance(M).take(), NONE);
    assert_eq!(harness.feed([sighting(2 * M, "bb")]).advance(2 * M).take(), NONE);
    assert_eq!(harness.advance(3 * M).take(), ["rogue-certificate"]);
    assert_eq!(harness.feed([from(4 * M, WEB, "svid:02", "")]).advance(5 * M).take(), ["rogue-certificate"]);
}

/// Returns the first call on a connection with an X.509-SVID.
fn presentation(seconds: u64, credential: &str, certificate: &str) -> Event {
    with(from(seconds, WEB, credential, ""), json!({ "caller_certificate": certificate }))
}

#[test]
fn forger_gains_nothing_by_choosing_the_serial_number() {
    let run = |event: Event| {
        let mut harness = Harness::new(H);
        harness.feed([issuance(0, Some("aa")), event]).advance(M);
        harness.alerts.iter().map(|alert| alert.severity).max()
    };
    assert_eq!(run(presentation(5, "svid:01", "aa")), None);
    assert_eq!(run(presentation(5, "svid:02", "bb")), Some(Severity::Critical));
    assert_eq!(run(by("spiffe://td/ns/shop/admin", presentation(5, "svid:01", "bb"))), Some(Severity::Critical));
    // The serial number of the same identity's SVID, and one that is not 20 bytes long.
    assert_eq!(run(presentation(5, "svid:01", "bb")), Some(Severity::High));
    assert_eq!(run(presentation(5, "key:0123456789abcdef", "bb")), Some(Severity::High));
    assert_eq!(run(presentation(5, "external-svid:01", "bb")), None);
}

#[test]
fn certificates_are_checked_in_a_large_namespace() {
    let mut harness = Harness::new(H);
    let mut event = issuance(0, Some("aa"));
    let context = &Context { config: &harness.config, now: Millis(0), alerts: &mut Vec::new() };
    // This leaves out the other baselines and reuses one event, which keeps it fast without optimization.
    event.details.sort_by(|a, b| a.0.cmp(&b.0));
    for number in 0..=200_000 {
        let [(_, certificate), _, (_, serial), _] = &mut event.details[..] else { panic!("has four details") };
        *certificate = format!("c{number}").into();
        *serial = number.to_string().into();
        harness.baselines.certificates.observe(&event, context);
    }
    let genuine = (0..=200_000).step_by(1_000).map(|n| presentation(5, &format!("svid:{n}"), &format!("c{n}")));
    assert!(harness.feed(genuine).advance(M).alerts.is_empty());
    assert_eq!(harness.feed([sighting(M, "bb")]).advance(2 * M).alerts.len(), 1);
}

#[test]
fn connection_may_outlive_its_certificate() {
    let mut harness = Harness::new(H);
    harness.feed([issuance(0, Some("aa")), issuance(0, Some("bb"))]);
    for at in every(H / 2, 0..8 * H) {
        harness.feed([sighting(at, "aa")]).advance(at + M);
    }
    assert_eq!(harness.take(), NONE);
    assert_eq!(harness.feed([sighting(8 * H, "bb")]).advance(9 * H).take(), ["rogue-certificate"]);
}

#[test]
fn unread_issuances_do_not_hide_a_forgery() {
    let mut harness = Harness::new(H);
    let genuine = || (0..100).map(|number| format!("c{number}"));
    harness.feed(genuine().map(|certificate| presentation(5, "svid:01", &certificate)));
    harness.feed([presentation(5, "svid:01", "bb")]).feed(genuine().map(|certificate| issuance(4, Some(&certificate))));
    let summaries: Vec<_> = harness.advance(M).alerts.iter().map(|alert| alert.summary.as_str()).collect();
    assert!(matches!(summaries[..], [summary] if summary.contains("hash bb")), "{summaries:?}");
}

#[test]
fn certificates_are_judged_when_a_late_log_has_arrived() {
    let mut harness = Harness::new(H);
    harness.baselines.is_awaiting_log = true;
    assert_eq!(harness.feed([sighting(5, "aa")]).advance(5 * M).take(), NONE);
    harness.baselines.is_awaiting_log = false;
    assert_eq!(harness.feed([issuance(4, Some("aa"))]).advance(6 * M).take(), NONE);
    assert_eq!(harness.feed([sighting(6 * M, "bb")]).advance(7 * M).take(), ["rogue-certificate"]);
}

#[test]
fn missing_records_prove_no_forgery() {
    assert_eq!(Harness::new(H).feed([issuance(0, None), sighting(5, "aa")]).advance(M).take(), NONE);
    let mut harness = Harness::new(H);
    harness.baselines.note_gap(time(0));
    // One connection stays in use for longer than any certificate is valid.
    for at in every(H, 0..40 * H) {
        harness.feed([sighting(at, "aa")]).advance(at + M);
    }
    assert_eq!(harness.take(), NONE);
    assert_eq!(harness.feed([sighting(40 * H, "bb")]).advance(41 * H).take(), ["rogue-certificate"]);
}

#[test]
fn extreme_times_and_counts_leave_the_baselines_intact() {
    let mut harness = Harness::new(M);
    harness.feed(every(10, 0..2 * M).map(|at| traffic(at, "a", "api", 20))).feed([issuance(2 * M, Some("aa"))]);
    for at in [Time::NEVER, Time::EPOCH, Time::NEVER] {
        let events = [decrypt(0, 0..5), traffic(0, "b", "api", 1), from(0, ANN, "login:1", "::1")];
        harness.feed(events.map(|event| Event { at, count: u64::MAX, ..event }));
        harness.baselines.advance(at, &harness.config, &mut Vec::new());
    }
    harness.take();
    harness.feed([sighting(2 * M, "aa"), traffic(2 * M + 10, "a", "api", 1_000)]).advance(5 * M);
    assert_eq!(harness.take(), ["traffic-spike"]);
}
