//! Matches Sigma rules against events, for the acceptance suite that compares the results with pySigma's.
//!
//! Reads `{"rules": {label: text}, "events": [details]}` from standard input. Prints, for each rule, the positions of
//! the events that match.

use std::collections::BTreeMap;

use detect::{Config, Detector, Event};
use serde::Deserialize;
use serde_json::Value;
use types::{RuleName, Time};

#[derive(Deserialize)]
struct Request {
    rules: BTreeMap<String, String>,
    events: Vec<BTreeMap<String, Value>>,
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let request: Request = serde_json::from_reader(std::io::stdin().lock())?;
    let name = RuleName::parse("test")?;
    let mut matches = BTreeMap::<String, Vec<usize>>::new();
    for (label, text) in request.rules {
        let mut detector = Detector::default();
        let errors = detector.configure(Config { rules: [(name.clone(), text)].into(), ..Config::default() });
        if let Some((_, error)) = errors.first() {
            return Err(format!("{label}: {error}").into());
        }
        let positions = matches.entry(label).or_default();
        for (position, details) in request.events.iter().enumerate() {
            // Repeated alerts about one subject would be delayed.
            let call = Event::call(Time::EPOCH, &format!("operators/o{position}"), "KeyService.GetKey", "");
            let mut alerts = Vec::new();
            detector.observe(&Event { details: details.clone().into_iter().collect(), ..call }, &mut alerts);
            positions.extend(alerts.iter().any(|alert| alert.rule == name).then_some(position));
        }
    }
    Ok(serde_json::to_writer(std::io::stdout().lock(), &matches)?)
}
