//! Assembles the seven security metrics and the detector's health, for the API and for Prometheus.

use std::time::Duration;

use compliance::Check;
use kernel::common::clock;
use kernel::node::unsealed::UnsealedNode;
use proto::security::v1 as wire;
use state::State;
use state::rows::CheckStatus;

use super::{Progress, finding_metrics};
use crate::detection::Detection;
use crate::metrics::Sample;

/// The detector counts as stalled if it has not completed a round for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The name of the gauge for compliance checks.
const CHECK_GAUGE: &str = "compliance_check";

/// Returns the security status. `progress` is `None` while the detector is starting.
pub(crate) fn build(state: &State, progress: Option<Progress>) -> wire::SecurityStatus {
    let activity = progress.as_ref().map(|progress| &progress.snapshot.activity);
    let denying = progress.as_ref().map(|progress| &progress.snapshot.denying);
    wire::SecurityStatus {
        enforced_rules: state.security_settings().enforced_rules.iter().map(|rule| format!("rules/{rule}")).collect(),
        detector: Some(detector_status(state, progress.as_ref())),
        open_finding_count: state.findings().filter(|(_, finding)| finding.resolution.is_none()).count() as u64,
        contained_count: state.contained_count() as u64,
        events_monitored: activity.and_then(|activity| activity.events),
        access_violations: activity.and_then(|activity| activity.violations),
        coverage: progress.as_ref().and_then(|progress| progress.coverage.clone()),
        ..finding_metrics::metrics(state, denying, clock::now(state))
    }
}

/// Returns the gauges to export. Only a leader that runs the detector has any.
pub(crate) fn samples(unsealed: &UnsealedNode) -> Vec<Sample> {
    match unsealed.local::<Detection>().progress().filter(|_| unsealed.is_leader()) {
        Some(progress) => {
            let state = unsealed.state();
            let mut samples = to_samples(&build(&state, Some(progress)));
            samples.extend(check_samples(&state));
            samples
        }
        None => Vec::new(),
    }
}

/// Returns the name of every gauge that [`samples`] can return.
#[doc(hidden)]
pub fn sample_names() -> Vec<&'static str> {
    let latency = || Some(wire::Latency { median: Some(Default::default()), ..Default::default() });
    let metrics = || wire::IncidentMetrics {
        time_to_detect_by_rules: latency(),
        time_to_respond: latency(),
        automated_responses: Some(Default::default()),
        ..Default::default()
    };
    let status = wire::SecurityStatus {
        detector: Some(Default::default()),
        drills: Some(metrics()),
        events_monitored: Some(0),
        access_violations: Some(0),
        coverage: Some(Default::default()),
        false_positives: Some(Default::default()),
        ..Default::default()
    };
    to_samples(&status).iter().map(|sample| sample.name).chain([CHECK_GAUGE]).collect()
}

/// Returns a gauge for each status of each compliance check that has been assessed.
fn check_samples(state: &State) -> Vec<Sample> {
    let known = state.check_statuses().filter_map(|(name, status)| Some((Check::find(name.as_str())?.id, *status)));
    let samples = known.flat_map(|(check, current)| {
        CheckStatus::ALL.map(|status| Sample {
            name: CHECK_GAUGE,
            help: "1 if the check had this status at the leader's last assessment",
            labels: vec![("check", check), ("status", status.as_str())],
            value: f64::from(u8::from(status == current)),
        })
    });
    samples.collect()
}

fn detector_status(state: &State, progress: Option<&Progress>) -> wire::DetectorStatus {
    let Some(Progress { heartbeat, snapshot, warnings, .. }) = progress else {
        let warning = "the detector has not started yet: if this persists, see the leader's log".to_owned();
        return wire::DetectorStatus { warnings: vec![warning], ..Default::default() };
    };
    let mut warnings = [warnings.as_slice(), snapshot.capacity_warnings.as_slice()].concat();
    if heartbeat.elapsed() > STALL_TIMEOUT {
        let seconds = heartbeat.elapsed().as_secs();
        let advice = "check the leader's load, or run `chancery cluster transfer-leader`";
        warnings.insert(0, format!("the detector has made no progress for {seconds}s: {advice}"));
    }
    if snapshot.activity.has_uncounted_violations {
        warnings
            .push("access violations are a lower bound: some denials were too many or too late to group".to_owned());
    }
    if snapshot.activity.unmapped_events > 0 {
        let count = snapshot.activity.unmapped_events;
        warnings
            .push(format!("the service graph and coverage leave out {count} events, because a size limit was reached"));
    }
    let heads = state.audit_heads();
    let lags = heads.iter().map(|head| head.size.saturating_sub(snapshot.cursors.get(&head.log).copied().unwrap_or(0)));
    wire::DetectorStatus {
        lag_records: lags.sum(),
        skipped_records: snapshot.skipped_records,
        baseline_count: snapshot.baselines.0 as u64,
        learning_count: snapshot.baselines.1 as u64,
        warnings,
    }
}

fn to_samples(status: &wire::SecurityStatus) -> Vec<Sample> {
    let mut samples = Vec::new();
    let mut add = |name, help, labels: &[(&'static str, &'static str)], value: Option<f64>| {
        samples.extend(value.map(|value| Sample { name, help, labels: labels.to_vec(), value }));
    };
    let median = |latency: &Option<wire::Latency>| {
        let median = latency.as_ref()?.median.as_ref()?;
        Some(median.seconds as f64 + f64::from(median.nanos) / 1e9)
    };
    let ratio = |share: &wire::Proportion| share.count as f64 / share.total as f64;
    for (kind, metrics) in [("incident", &status.incidents), ("drill", &status.drills)] {
        let Some(metrics) = metrics else { continue };
        for (method, latency) in [
            ("rules", &metrics.time_to_detect_by_rules),
            ("statistics", &metrics.time_to_detect_by_statistics),
            ("slow", &metrics.time_to_detect_slow_attacks),
        ] {
            let help = "Median time from the first event to the finding, over 30 days";
            add("security_time_to_detect_seconds", help, &[("kind", kind), ("method", method)], median(latency));
        }
        let help = "Median time from the finding until its response was in effect, over 30 days";
        add("security_time_to_respond_seconds", help, &[("kind", kind)], median(&metrics.time_to_respond));
        let help = "Share of true incidents that were contained before a person acted, over 30 days";
        add(
            "security_automated_response_ratio",
            help,
            &[("kind", kind)],
            metrics.automated_responses.as_ref().map(ratio),
        );
    }
    let false_positives = status.false_positives.as_ref();
    let detector = status.detector.as_ref();
    let help = "Wilson 95% interval of the false positive ratio";
    add("security_false_positive_bound", help, &[("bound", "lower")], false_positives.map(|share| share.lower_bound));
    add("security_false_positive_bound", help, &[("bound", "upper")], false_positives.map(|share| share.upper_bound));
    let help = "Share of triaged findings that were benign, over 30 days";
    add("security_false_positive_ratio", help, &[], false_positives.map(ratio));
    let coverage = status.coverage.as_ref().map(|all| all.covered_count as f64 / all.observed_count as f64);
    add("security_coverage_ratio", "Share of the services observed in 24 hours that are covered", &[], coverage);
    let missed = status.drills.as_ref().map(|drills| drills.missed_count);
    for (name, help, count) in [
        ("security_events_monitored", "Events evaluated in 24 hours", status.events_monitored),
        ("security_access_violations", "Denials by identity, policy and hour, over 30 days", status.access_violations),
        ("security_missed_drills", "Drills that ended without a finding, over 30 days", missed),
        ("security_open_findings", "Findings that are not resolved", Some(status.open_finding_count)),
        ("detector_lag_records", "Committed audit records not yet evaluated", detector.map(|own| own.lag_records)),
        (
            "detector_skipped_records",
            "Audit records that were never evaluated",
            detector.map(|own| own.skipped_records),
        ),
        ("detector_warnings", "Warnings in `chancery security status`", detector.map(|own| own.warnings.len() as u64)),
    ] {
        add(name, help, &[], count.map(|count| count as f64));
    }
    samples
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Instant;

    use super::*;
    use crate::detection::Snapshot;

    #[test]
    fn stalled_or_missing_detector_is_a_warning() {
        let warnings = |age: Option<Duration>| {
            let progress = age.map(|age| Progress {
                heartbeat: Instant::now() - age,
                snapshot: Arc::new(Snapshot { capacity_warnings: vec!["full".to_owned()], ..Default::default() }),
                coverage: None,
                warnings: Vec::new(),
            });
            detector_status(&State::default(), progress.as_ref()).warnings.join("; ")
        };
        assert_eq!(warnings(Some(Duration::ZERO)), "full");
        assert!(warnings(Some(2 * STALL_TIMEOUT)).contains("no progress for"));
        assert!(warnings(None).contains("not started"));
    }

    #[test]
    fn metrics_without_data_have_no_sample() {
        let status = wire::SecurityStatus { access_violations: Some(0), ..Default::default() };
        let names: Vec<_> = to_samples(&status).iter().map(|sample| sample.name).collect();
        assert_eq!(names, ["security_access_violations", "security_open_findings"]);
    }
}
