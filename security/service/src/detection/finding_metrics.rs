//! Computes the security metrics that come from findings and responses (docs/spec/detection.md §6).

use std::collections::BTreeSet;

use detect::baselines::is_learned;
use proto::security::v1 as wire;
use state::rows::Finding;
use state::{FindingId, State};
use types::detection::{COMPLIANCE_RULE, Verdict, WindowKind};
use types::{Millis, Moment, Principal, Time};

/// How far back the metrics look.
const PERIOD: Millis = Millis::from_days(30);
/// The learned rule that needs minutes or days of evidence by design.
const SLOW_RULE: &str = "slow-exfiltration";
/// The standard normal quantile for a two-sided 95% interval.
const Z: f64 = 1.959_964;

/// What the metrics need to know about one finding.
#[derive(Clone, Copy, Debug)]
struct Sample<'a> {
    rule: &'a str,
    is_drill: bool,
    verdict: Option<Verdict>,
    time_to_detect: Millis,
    /// From the finding until its response was in effect everywhere.
    time_to_respond: Option<Millis>,
    /// Whether the response has denied a call.
    has_denied: bool,
    /// From the finding until a person first acted.
    time_to_act: Option<Millis>,
}

/// Returns a status that has only `incidents`, `drills` and `false_positives`. `denying` has the responses that have
/// denied a call.
pub(super) fn metrics(state: &State, denying: Option<&BTreeSet<FindingId>>, now: Moment) -> wire::SecurityStatus {
    let since = now.wall.before(PERIOD);
    // A failed compliance check is neither an attack nor a false alarm.
    let recent = state.findings().filter(|(_, row)| row.rule.as_str() != COMPLIANCE_RULE);
    let recent = recent.filter(|(_, row)| row.created.time(now) >= since);
    let samples = recent.map(|(id, finding)| {
        let acted = finding.resolution.as_ref().map(|resolution| resolution.at.wall);
        let acted = acted.into_iter().chain(manual_containment(state, finding)).min();
        Sample {
            rule: finding.rule.as_str(),
            is_drill: finding.is_drill(),
            verdict: finding.resolution.as_ref().map(|resolution| resolution.verdict),
            time_to_detect: finding.created.wall.since(finding.first_event),
            time_to_respond: state.response(*id).and_then(|row| row.effective).map(|at| at.since(finding.created.wall)),
            has_denied: denying.is_some_and(|ids| ids.contains(id)),
            time_to_act: acted.map(|at| at.since(finding.created.wall)),
        }
    });
    let detected: BTreeSet<_> = state.findings().filter_map(|(_, row)| row.drill.as_ref()).collect();
    let missed = state.windows().filter(|(name, row)| {
        row.value.kind == WindowKind::Drill
            && (since..=now.wall).contains(&row.end().time(now))
            && !detected.contains(name)
    });
    summarize(samples.collect(), missed.count() as u64)
}

/// Returns when a person first quarantined, revoked or banned the subject after the behavior began. The state forgets a
/// quarantine when it is released.
fn manual_containment(state: &State, finding: &Finding) -> Option<Time> {
    let is_related = |at: &Time| *at >= finding.first_event;
    match Principal::parse(&finding.subject)? {
        Principal::Operator(name) => state.operator(&name)?.revoked.filter(is_related),
        Principal::Agent(name) => state.agent(&name)?.revoked.map(|at| at.wall).filter(is_related),
        Principal::Workload(id) => {
            let namespace = state.path_prefixes().owner(&id)?;
            let rows = state.revocations(&namespace).filter(|(target, _)| target.covers(None, &id, None));
            rows.map(|(_, row)| row.since).filter(is_related).min()
        }
        _ => None,
    }
}

fn summarize(samples: Vec<Sample<'_>>, missed_drills: u64) -> wire::SecurityStatus {
    let (drills, mut real): (Vec<_>, Vec<_>) = samples.into_iter().partition(|sample| sample.is_drill);
    let count = |verdict| real.iter().filter(|sample| sample.verdict == Some(verdict)).count() as u64;
    let benign = count(Verdict::Benign);
    let malicious = count(Verdict::Malicious);
    real.retain(|sample| sample.verdict != Some(Verdict::Benign));
    wire::SecurityStatus {
        incidents: incident_metrics(&real, 0),
        drills: incident_metrics(&drills, missed_drills),
        false_positives: proportion(benign, benign + malicious),
        ..Default::default()
    }
}

fn incident_metrics(samples: &[Sample<'_>], missed_count: u64) -> Option<wire::IncidentMetrics> {
    if samples.is_empty() && missed_count == 0 {
        return None;
    }
    let time_to_detect = |includes: fn(&str) -> bool| {
        latency(samples.iter().filter(|sample| includes(sample.rule)).map(|sample| sample.time_to_detect))
    };
    let confirmed = samples.iter().filter(|sample| sample.is_drill || sample.verdict == Some(Verdict::Malicious));
    let contained = confirmed.clone().filter(|sample| sample.has_denied).filter(|sample| {
        sample.time_to_respond.is_some_and(|responded| sample.time_to_act.is_none_or(|acted| responded <= acted))
    });
    Some(wire::IncidentMetrics {
        time_to_detect: time_to_detect(|_| true),
        time_to_detect_by_rules: time_to_detect(|rule| !is_learned(rule)),
        time_to_detect_by_statistics: time_to_detect(|rule| is_learned(rule) && rule != SLOW_RULE),
        time_to_detect_slow_attacks: time_to_detect(|rule| rule == SLOW_RULE),
        time_to_respond: latency(samples.iter().filter_map(|sample| sample.time_to_respond)),
        automated_responses: proportion(contained.count() as u64, confirmed.count() as u64 + missed_count),
        missed_count,
    })
}

fn latency(samples: impl Iterator<Item = Millis>) -> Option<wire::Latency> {
    let mut samples: Vec<Millis> = samples.collect();
    samples.sort_unstable();
    let max = *samples.last()?;
    let median = samples.get((samples.len() - 1) / 2)?.0.midpoint(samples.get(samples.len() / 2)?.0);
    let to_wire = |length: Millis| prost_types::Duration::try_from(length.to_std()).ok();
    Some(wire::Latency { count: samples.len() as u64, median: to_wire(Millis(median)), max: to_wire(max) })
}

/// Returns a share with its Wilson score interval, or `None` for an empty sample.
fn proportion(count: u64, total: u64) -> Option<wire::Proportion> {
    (total > 0).then(|| {
        let successes = count as f64;
        let size = total as f64;
        let center = (successes + Z * Z / 2.0) / (size + Z * Z);
        let margin = Z * (successes * (size - successes) / size + Z * Z / 4.0).sqrt() / (size + Z * Z);
        let lower_bound = (center - margin).max(0.0);
        let upper_bound = (center + margin).min(1.0);
        wire::Proportion { count, total, lower_bound, upper_bound }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPEN: Sample<'static> = Sample {
        rule: "probing",
        is_drill: false,
        verdict: None,
        time_to_detect: Millis(1_000),
        time_to_respond: None,
        has_denied: false,
        time_to_act: None,
    };

    fn share(proportion: Option<wire::Proportion>) -> Option<(u64, u64)> {
        proportion.map(|proportion| (proportion.count, proportion.total))
    }

    fn median(latency: Option<wire::Latency>) -> Option<(u64, i64)> {
        latency.and_then(|latency| Some((latency.count, latency.median?.seconds)))
    }

    #[test]
    fn metrics_without_data_are_unset() {
        assert_eq!(summarize(Vec::new(), 0), wire::SecurityStatus::default());
        let status = summarize(vec![OPEN], 0);
        let real = status.incidents.expect("has a finding");
        assert_eq!((status.false_positives, real.automated_responses, real.time_to_respond), (None, None, None));
    }

    #[test]
    fn verdicts_and_drills_select_the_samples() {
        let responded = Sample { time_to_respond: Some(Millis(2_000)), has_denied: true, ..OPEN };
        let malicious =
            |acted| Sample { verdict: Some(Verdict::Malicious), time_to_act: Some(Millis(acted)), ..responded };
        let samples = vec![
            malicious(60_000),
            Sample { time_to_detect: Millis(5_000), ..malicious(1_999) },
            Sample { rule: "bulk-decryption", time_to_detect: Millis(70_000), ..OPEN },
            Sample { rule: "slow-exfiltration", time_to_detect: Millis(9_000_000), ..OPEN },
            Sample { verdict: Some(Verdict::Benign), ..responded },
            Sample { is_drill: true, ..responded },
            Sample { is_drill: true, verdict: Some(Verdict::Benign), ..OPEN },
        ];
        let status = summarize(samples, 1);
        let real = status.incidents.expect("has findings");
        let drills = status.drills.expect("has drills");
        assert_eq!(median(real.time_to_detect), Some((4, 37)));
        assert_eq!(median(real.time_to_detect_by_rules), Some((2, 3)));
        assert_eq!(median(real.time_to_detect_by_statistics), Some((1, 70)));
        assert_eq!(median(real.time_to_detect_slow_attacks), Some((1, 9_000)));
        assert_eq!(median(real.time_to_respond), Some((2, 2)));
        assert_eq!(share(real.automated_responses), Some((1, 2)));
        assert_eq!(share(status.false_positives), Some((1, 3)));
        assert_eq!((share(drills.automated_responses), drills.missed_count), (Some((1, 3)), 1));
    }

    #[test]
    fn response_that_denied_nothing_does_not_count() {
        let idle = Sample { verdict: Some(Verdict::Malicious), time_to_respond: Some(Millis(1)), ..OPEN };
        let real = summarize(vec![idle, Sample { has_denied: true, ..idle }], 0).incidents.expect("has findings");
        assert_eq!(share(real.automated_responses), Some((1, 2)));
    }

    /// The examples are from Newcombe, "Two-sided confidence intervals for the single proportion", 1998.
    #[test]
    fn wilson_interval_matches_published_values() {
        for (count, total, expected) in [(81, 263, "0.2553 0.3662"), (0, 20, "0.0000 0.1611"), (1, 29, "0.0061 0.1718")]
        {
            let interval = proportion(count, total).expect("has a sample");
            assert_eq!(format!("{:.4} {:.4}", interval.lower_bound, interval.upper_bound), expected);
        }
    }
}
