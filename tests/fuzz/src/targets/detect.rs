//! Fuzz targets for OCSF events, Sigma files, indicator lists and the detector's saved state.

use ::detect::rules::{parse_indicators, validate};
use ::detect::{Config, Detector, Event};
use ::types::limits::{ALERT_TEXT_BYTES_MAX, EVIDENCE_MAX};
use ::types::{Millis, RuleName};

use super::{text, text_seeds};
use crate::Target;

const EVENTS: &[&str] = &[
    r#"{"class_uid":6003,"time":1800000000000,"status_code":"NOT_FOUND","metadata":{"product":{"name":"Chancery"}},
"actor":{"user":{"uid":"operators/a"}},"api":{"operation":"CryptoService.BatchDecrypt"},
"resources":[{"uid":"namespaces/a/keys/b"}],
"unmapped":{"outcome":"deny","detail":{"items":2,"contexts":"0123456789"}}}"#,
    r#"{"class_uid":6003,"time":1800000000000,"metadata":{"product":{"name":"Chancery"}},
"actor":{"user":{"uid":"agents/a"}},"api":{"operation":"MeshService.HttpRequest"},"resources":[{"uid":"s"}],
"unmapped":{"outcome":"deny","detail":{"peer":"spiffe://a/ns/b/c","count":3,"reason":"no_permit","path":"/a/b"}}}"#,
    r#"{"class_uid":3002,"time":"2027-01-15T08:00:00Z","status_id":2,"count":20,"user":{"uid":"b"},
"src_endpoint":{"ip":"::1"}}"#,
];

/// A line of `chancery security replay`. Its alerts must stay within the limits of a finding.
pub(super) const EVENT: Target = Target::new("detect-event", check_event, || text_seeds(EVENTS))
    .tokens(&[b"\"would_deny\":1", b"\"calls\":", b"18446744073709551615", b"CREDENTIAL_REJECTED"])
    .spare_bytes(16 << 20);

/// A Sigma file. An error must name a line of the file, and a valid rule must run.
pub(super) const RULE: Target = Target::new("detect-rule", check_rule, || {
    text_seeds(&["title: A\nname: a\ndetection:\n  b:\n    method|re: '^B.{1,9}'\n  condition: 1 of b*\n---\n\
                  title: C\ncorrelation: {type: value_count, rules: [a], group-by: [subject], timespan: 1m, \
                  condition: {field: target, gte: 1}}\nchancery.response: [throttle]\n"])
})
.tokens(&[
    b"|contains",
    b"|windash",
    b"|base64offset",
    b"|cidr",
    b"not ",
    b"temporal_ordered",
    b"&a ",
    b"*a",
    b"\n---\n",
])
.spare_bytes(64 << 20);

/// An indicator list. Its canonical form must parse to itself.
pub(super) const INDICATORS: Target = Target::new("detect-indicators", check_indicators, || {
    text_seeds(&["10.1.2.3/8 # a\n::ffff:10.0.0.1\n2001:db8::/32", &"aB".repeat(32)])
});

/// The detector's saved state. Whatever loads must keep working.
pub(super) const CHECKPOINT: Target = Target::new("detect-checkpoint", check_checkpoint, || {
    let mut detector = Detector::default();
    run(&mut detector, Config::default(), EVENTS);
    vec![detector.save().unwrap()]
})
.bytes_max(65_536)
.spare_bytes(64 << 20);

fn check_event(input: &[u8]) {
    let Some(line) = text(input) else { return };
    run(&mut Detector::default(), Config::default(), &[line, line]);
}

fn check_rule(input: &[u8]) {
    let Some(text) = text(input) else { return };
    let name = RuleName::parse("fuzz").unwrap();
    match validate(&name, text) {
        Ok(_) => run(
            &mut Detector::default(),
            Config { rules: [(name, text.to_owned())].into(), ..Config::default() },
            EVENTS,
        ),
        Err(error) => assert!((1..=text.lines().count() + 1).contains(&error.line), "{error}"),
    }
}

fn check_indicators(input: &[u8]) {
    let Some(Ok(list)) = text(input).map(parse_indicators) else { return };
    assert_eq!(parse_indicators(&list.join("\n")), Ok(list));
}

fn check_checkpoint(input: &[u8]) {
    let Ok(mut detector) = Detector::load(input) else { return };
    run(&mut detector, Config::default(), EVENTS);
    assert!(Detector::load(&detector.save().unwrap()).unwrap().lost_parts().is_empty());
}

fn run(detector: &mut Detector, config: Config, lines: &[&str]) {
    assert_eq!(detector.configure(config), []);
    let mut alerts = Vec::new();
    for event in lines.iter().filter_map(|line| Event::from_ocsf(line, 1).ok().flatten()) {
        detector.observe(&event, &mut alerts);
        detector.advance(event.at.after(Millis::from_secs(90)), &mut alerts);
    }
    for alert in alerts {
        assert!(alert.evidence.len() <= EVIDENCE_MAX && alert.summary.len() <= ALERT_TEXT_BYTES_MAX);
        assert!(!alert.subject.is_empty() && alert.first_event <= alert.last_event);
    }
}
