//! Tests of whole reports. `make acceptance SUITE=compliance` also checks them with the official validators.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use types::Time;

use super::*;
use crate::{Exception, Facts, Status, Violation, assess};

const HOSTILE: &str = "<script>[x](y)\n</script>";

/// Returns a report in which the first check of PCI DSS has `status`, and no other check is assessed.
fn report(status: Status, excepted: bool) -> Report {
    let framework = Framework::find("pci-dss").expect("exists");
    let check = &framework.controls[0].checks[0];
    let mut assessment = assess(&Facts { time: Time(1_795_358_000_000), ..Facts::default() }, &[]);
    for result in &mut assessment.results {
        result.status = Status::NotAssessed;
        result.violations = Vec::new();
        result.violation_count = 0;
    }
    let result = assessment.results.iter_mut().find(|result| result.check.id == check).expect("exists");
    result.status = status;
    let exception = excepted.then(|| "legacy".to_owned());
    if status == Status::Fail {
        let resource = HOSTILE.to_owned();
        let detail = HOSTILE.to_owned();
        result.violations = vec![Violation { resource, detail, exception: exception.clone() }];
        result.violation_count = 43;
        result.evidence = HOSTILE.to_owned();
        result.excepted = excepted;
        result.exceptions = exception.iter().cloned().collect();
    }
    assessment.exceptions.extend(exception.map(|name| Exception {
        name,
        check: check.clone(),
        resource: None,
        owner: "security team".to_owned(),
        reason: HOSTILE.to_owned(),
        expire_time: Time(1_800_000_000_000),
    }));
    Report {
        cluster: ClusterId([7; 16]),
        trust_domain: "example.org".to_owned(),
        node: NodeId(1),
        index: 12,
        public_key: "chancery/key".to_owned(),
        frameworks: vec![framework],
        assessment,
    }
}

fn key(name: &str, algorithm: &str) -> Asset {
    Asset::Key(KeyAsset::new(name.to_owned(), Algorithm::find(algorithm).expect("exists")))
}

/// Returns the report's files in the order of `FILE_NAMES`, after comparing them with the manifest.
fn files(report: &Report, assets: impl IntoIterator<Item = Asset>) -> [String; 3] {
    let mut files: BTreeMap<&str, Vec<u8>> = BTreeMap::new();
    let manifest = report.write(assets.into_iter(), |name, chunk| {
        assert!((1..=CHUNK_BYTES_MAX).contains(&chunk.len()));
        files.entry(name).or_default().extend(chunk);
        Ok(())
    });
    for (name, digest) in manifest.expect("writes").files() {
        assert_eq!(sha256(&files[name]), digest, "{name}");
    }
    FILE_NAMES.map(|name| String::from_utf8(files[name].clone()).expect("UTF-8"))
}

fn parse(text: &str) -> Value {
    serde_json::from_str(text).expect("JSON")
}

/// Returns the strings of all fields with this name, at any depth.
fn strings<'a>(value: &'a Value, name: &str) -> Vec<&'a str> {
    match value {
        Value::Array(items) => items.iter().flat_map(|item| strings(item, name)).collect(),
        Value::Object(fields) => {
            let nested = fields.values().flat_map(|field| strings(field, name));
            fields.get(name).and_then(Value::as_str).into_iter().chain(nested).collect()
        }
        _ => Vec::new(),
    }
}

#[test]
fn every_file_says_that_it_is_not_a_certification() {
    for file in files(&report(Status::Pass, false), []) {
        assert!(file.contains("technical controls only. It is not a certification"), "{file}");
    }
}

#[test]
fn page_escapes_text_and_shows_failures_with_their_exceptions() {
    let [page, ..] = files(&report(Status::Fail, true), []);
    assert!(!page.contains("<script"));
    for expected in
        ["[x](y)", "<dt>Fix</dt>", "Violations: 43.", "not listed: 42.", "security team", "2027-01-15T08:00:00Z"]
    {
        assert!(page.contains(expected), "{expected}");
    }
    assert!(page.contains(r#"<td class="label excepted">"#) && !page.contains(r#"<td class="label fail">"#));
    assert!(!page.contains("framework-hipaa"));
    let [page, ..] = files(&report(Status::Fail, false), []);
    assert!(page.contains(r#"<td class="label fail">"#) && page.contains("No exception is in effect"));
}

#[test]
fn oscal_never_calls_a_failed_or_unassessed_control_satisfied() {
    for (status, excepted, finding, risk) in [
        (Status::Pass, false, Some("satisfied"), None),
        (Status::Fail, false, Some("not-satisfied"), Some("open")),
        (Status::Fail, true, Some("not-satisfied"), Some("deviation-approved")),
        (Status::NotAssessed, false, None, None),
    ] {
        let mut report = report(status, excepted);
        // The other check of the same clause passes.
        let other = report.assessment.results.iter_mut().find(|result| result.check.id == "mesh-enforcement");
        other.expect("exists").status = Status::Pass;
        let [_, oscal, _] = files(&report, []);
        let document = parse(&oscal);
        let result = &document["assessment-results"]["results"][0];
        let states: BTreeSet<&str> = strings(&result["findings"], "state").into_iter().collect();
        assert_eq!(states, finding.into_iter().collect::<BTreeSet<_>>());
        assert_eq!(result["risks"][0]["status"].as_str(), risk);
        assert!(!oscal.contains(": null") && !oscal.contains(": []"));
        assert!(strings(result, "description").iter().all(|text| !text.contains(HOSTILE)));
    }
}

#[test]
fn oscal_uuids_are_unique_and_references_resolve() {
    let report = Report { frameworks: Framework::all().iter().collect(), ..report(Status::Fail, true) };
    let [_, oscal, _] = files(&report, []);
    let document = parse(&oscal);
    let defined = strings(&document, "uuid");
    assert_eq!(defined.iter().collect::<BTreeSet<_>>().len(), defined.len());
    for name in ["observation-uuid", "risk-uuid"] {
        let references = strings(&document, name);
        assert!(!references.is_empty() && references.iter().all(|uuid| defined.contains(uuid)), "{name}");
    }
    assert_ne!(report.uuid("plan"), Report { index: 13, ..report.clone() }.uuid("plan"));
}

#[test]
fn inventory_lists_each_used_algorithm_once() {
    let assets = [key("a", "ML_DSA_65"), key("b", "ML_DSA_65"), key("c", "RSA_OAEP_2048_SHA_256")];
    let [.., inventory] = files(&report(Status::Pass, false), assets);
    let components = &parse(&inventory)["components"];
    assert_eq!(
        strings(components, "bom-ref"),
        ["a", "b", "c", "algorithms/ML_DSA_65", "algorithms/RSA_OAEP_2048_SHA_256"]
    );
    assert_eq!(
        components[2]["cryptoProperties"]["relatedCryptoMaterialProperties"],
        json!({ "type": "private-key", "state": "active", "algorithmRef": components[4]["bom-ref"], "size": 2048 })
    );
    let level =
        |index: usize| &components[index]["cryptoProperties"]["algorithmProperties"]["nistQuantumSecurityLevel"];
    assert_eq!((level(3), level(4)), (&json!(3), &json!(0)));
}

#[test]
fn inventory_is_streamed_and_stops_at_the_first_error() {
    let report = report(Status::Pass, false);
    let [.., inventory] = files(&report, (0..3_000).map(|n| key(&n.to_string(), "AES_256_GCM")));
    assert!(inventory.len() > 2 * CHUNK_BYTES_MAX);
    assert_eq!(parse(&inventory)["components"].as_array().map(Vec::len), Some(3_001));

    let read = Cell::new(0);
    let assets = (0..100_000).inspect(|n| read.set(*n)).map(|n| key(&n.to_string(), "AES_256_GCM"));
    let send =
        |name: &'static str, _| if name == FILE_NAMES[2] { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(()) };
    assert!(report.write(assets, send).is_err());
    assert!(read.get() < 3_000, "{}", read.get());
}
