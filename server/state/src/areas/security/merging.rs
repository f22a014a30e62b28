//! Decides whether an alert creates a finding, changes one, or is a repeat (docs/spec/detection.md).
//!
//! A new leader replays alerts, so the decision depends on the times of their events, never on when they arrive.

use std::collections::{BTreeMap, BTreeSet};

use types::detection::{Alert, Chart, Evidence, EvidenceSource, ItemTotal, SINGLE_ACT_RULES, Verdict, WindowKind};
use types::{Moment, NamespaceName, Principal, Time, WindowName};

use crate::areas::checks::CLOCK_SLACK;
use crate::limits::{
    ALERT_MERGE_INTERVAL, ALERT_TEXT_BYTES_MAX, BENIGN_QUIET_PERIOD, BENIGN_VOLUME_FACTOR, CHART_UNIT_BYTES_MAX,
    CHART_VALUES_MAX, EVIDENCE_MAX, EVIDENCE_TEXT_BYTES_MAX, FINDING_QUIET_PERIOD, FINDING_SOURCES_MAX,
    FINDINGS_PER_SUBJECT_MAX, INCIDENT_QUIET_PERIOD, TAKEN_KEYS_MAX,
};
use crate::model::{Finding, FindingId, Response, ResponseState, SourceReport};
use crate::store::State;

/// How many evidence items a further agent can replace, to show why it counts as a second source.
const NEW_SOURCE_EVIDENCE: usize = 2;

/// What an alert does to the findings.
pub(super) enum Change {
    Create(Finding),
    Update(FindingId, Finding),
}

/// Returns the change that an alert makes, if any.
pub(super) fn plan(state: &State, alert: &Alert, now: Moment) -> Option<Change> {
    let mut alert = bounded(alert);
    let ids = state.indexes().findings.by_subject.get(&(alert.rule.clone(), alert.subject.clone()));
    let rows = ids.into_iter().flat_map(|ids| ids.iter().rev()).filter_map(|id| Some((*id, state.finding(*id)?)));
    let rows = rows.filter(|(_, row)| !is_dated_ahead(row, now));
    // Credentials cost nothing to create, so a finding for each would let one identity fill its namespace's quota.
    let recent = rows.clone().filter(|(_, row)| alert.last_event.since(row.last_event) <= FINDING_QUIET_PERIOD);
    if !alert.credential.is_empty()
        && recent.clone().count() >= FINDINGS_PER_SUBJECT_MAX
        && recent.clone().all(|(_, row)| row.credential != alert.credential)
        && !state.is_enforced(&alert.rule, &alert.steps)
    {
        alert = Alert { credential: String::new(), steps: BTreeSet::new(), taken: None, ..alert };
    }
    let newest_first: Vec<_> = rows.filter(|(_, row)| row.credential == alert.credential).collect();
    plan_evidence(state, &alert, &newest_first, now).or_else(|| {
        // An alert that is otherwise a repeat still updates the total, also after the finding was closed.
        let &(id, row) = newest_first.first()?;
        let taken = newer_total(row, &alert).filter(|_| !row.is_benign())?;
        Some(Change::Update(id, Finding { taken: Some(taken), ..row.clone() }))
    })
}

/// Returns whether the clocks have been set back since the finding was written. New alerts would look like its repeats.
fn is_dated_ahead(row: &Finding, now: Moment) -> bool {
    row.created.wall.since(row.created.time(now)).max(row.last_event.since(now.wall)) > CLOCK_SLACK
}

/// Returns the change that an alert's events make to the findings of its rule, subject and credential.
fn plan_evidence(state: &State, alert: &Alert, newest_first: &[(FindingId, &Finding)], now: Moment) -> Option<Change> {
    let drill = drill_of(state, alert, now);
    let mut current = None;
    let mut is_latest = true;
    for &(id, row) in newest_first {
        if row.drill != drill {
            // The drill may have been deleted since the alert was first reported.
            if row.sources.get(&alert.source).is_some_and(|report| alert.last_event <= report.last_event) {
                return None;
            }
            continue;
        }
        let (is_closed, end) = end_of(state, id, row, now);
        if alert.last_event <= end {
            if is_closed || !is_latest {
                return None;
            }
            current = Some((id, row));
        } else if is_latest
            && !SINGLE_ACT_RULES.contains(&alert.rule.as_str())
            && repeats_false_positive(row, alert, now)
        {
            return None;
        }
        is_latest = false;
    }
    match current {
        Some((id, row)) => merge(row, alert, now).map(|merged| Change::Update(id, merged)),
        None => Some(Change::Create(create(state, alert, drill, now))),
    }
}

/// Returns the change that a newly failing compliance check makes. It updates the check's open finding, so that a
/// flapping check has only one, and otherwise creates a finding. Neither windows nor earlier verdicts mute it.
pub(super) fn plan_failure(state: &State, alert: &Alert, now: Moment) -> Change {
    let new = create(state, &bounded(alert), None, now);
    let ids = state.indexes().findings.by_subject.get(&(new.rule.clone(), new.subject.clone()));
    match ids.and_then(|ids| ids.iter().next_back()).and_then(|id| Some((*id, state.finding(*id)?))) {
        Some((id, old)) if old.resolution.is_none() => {
            let alert_count = old.alert_count.saturating_add(1);
            let first_event = old.first_event.min(new.first_event);
            Change::Update(id, Finding { alert_count, first_event, created: old.created, ..new })
        }
        _ => Change::Create(new),
    }
}

/// Returns the alert within the size limits. Refusing it instead would let an attacker hide behind a long name.
fn bounded(alert: &Alert) -> Alert {
    let short = |text: &str| truncate(text, EVIDENCE_TEXT_BYTES_MAX);
    let item =
        |item: &Evidence| Evidence { at: item.at, record: short(&item.record), description: short(&item.description) };
    Alert {
        rule: alert.rule.clone(),
        title: short(&alert.title),
        summary: truncate(&alert.summary, ALERT_TEXT_BYTES_MAX),
        severity: alert.severity,
        technique: short(&alert.technique),
        subject: truncate(&alert.subject, ALERT_TEXT_BYTES_MAX),
        credential: short(&alert.credential),
        source: alert.source.clone(),
        steps: if alert.source == EvidenceSource::Unverified { BTreeSet::new() } else { alert.steps.clone() },
        first_event: alert.first_event.min(alert.last_event),
        last_event: alert.last_event,
        evidence: alert.evidence.iter().take(EVIDENCE_MAX).map(item).collect(),
        chart: alert.chart.as_ref().map(|chart| Chart {
            unit: truncate(&chart.unit, CHART_UNIT_BYTES_MAX),
            values: chart.values.iter().skip(chart.values.len().saturating_sub(CHART_VALUES_MAX)).copied().collect(),
            ..*chart
        }),
        taken: alert.taken.as_ref().map(|taken| ItemTotal {
            keys: taken.keys.iter().take(TAKEN_KEYS_MAX).map(|(key, items)| (short(key), *items)).collect(),
            ..*taken
        }),
    }
}

/// Returns the alert's total if it is more recent than the finding's.
fn newer_total(row: &Finding, alert: &Alert) -> Option<ItemTotal> {
    let age = |taken: &ItemTotal| (taken.until, taken.items, taken.keys.len());
    alert.taken.clone().filter(|new| row.taken.as_ref().is_none_or(|old| age(new) > age(old)))
}

/// Replaces control characters and shortens the text to `max` bytes. Shortened text ends in `~`, which no SPIFFE ID
/// contains, so a long subject cannot turn into another identity.
fn truncate(text: &str, max: usize) -> String {
    let mut text = text.replace(char::is_control, " ");
    if text.len() > max {
        text.truncate(text.floor_char_boundary(max.saturating_sub(1)));
        text.push('~');
    }
    text
}

/// Returns the drill that covers the alert. If several do, it is the one that started last.
fn drill_of(state: &State, alert: &Alert, now: Moment) -> Option<WindowName> {
    let drills = state.windows().filter(|(_, row)| row.value.kind == WindowKind::Drill && row.at(now).covers(alert));
    drills.max_by_key(|(_, row)| row.value.start).map(|(name, _)| name.clone())
}

/// Returns whether a finding is closed to further alerts, and the latest event time that it covers.
fn end_of(state: &State, id: FindingId, row: &Finding, now: Moment) -> (bool, Time) {
    let mut closed = row.resolution.as_ref().map(|resolution| resolution.at.time(now));
    // Traffic takes nothing from a key, and its bursts come in series, so those of a whole day are one finding.
    let is_about_calls = row.sources.keys().any(|source| source.agent().is_none());
    let mut end = row.last_event.after(if is_about_calls { FINDING_QUIET_PERIOD } else { INCIDENT_QUIET_PERIOD });
    match state.response(id) {
        Some(Response { state: ResponseState::Expired { at }, .. }) => {
            closed = Some(closed.unwrap_or(Time::NEVER).min(at.time(now)));
        }
        // A finding has only one response, so an undo would otherwise exempt its subject for as long as it alerts.
        Some(Response { state: ResponseState::Undone { .. }, expires, .. }) => end = end.min(expires.time(now)),
        _ => {}
    }
    // A node whose clock is ahead can report an event that is later than the resolution.
    (closed.is_some(), closed.map_or(end, |at| at.min(end)).max(row.last_event))
}

/// Returns whether a person has just resolved the same alert as benign. The subject's own verdict mutes nothing.
fn repeats_false_positive(row: &Finding, alert: &Alert, now: Moment) -> bool {
    let is_recent = row.resolution.as_ref().is_some_and(|resolution| {
        let is_own = resolution.actor.to_string().eq_ignore_ascii_case(&row.subject);
        let quiet_until = resolution.at.time(now).after(BENIGN_QUIET_PERIOD);
        !is_own && resolution.verdict == Verdict::Benign && alert.last_event <= quiet_until
    });
    let is_same = alert.severity <= row.severity && row.sources.contains_key(&alert.source);
    let peak = |chart: &Option<Chart>| chart.as_ref()?.values.iter().max().copied();
    let peaks = peak(&row.chart).zip(peak(&alert.chart));
    is_recent && is_same && peaks.is_none_or(|(old, new)| new <= old.saturating_mul(BENIGN_VOLUME_FACTOR))
}

fn create(state: &State, alert: &Alert, drill: Option<WindowName>, now: Moment) -> Finding {
    let last_event = plausible(alert.last_event, now);
    let mut row = Finding {
        rule: alert.rule.clone(),
        title: alert.title.clone(),
        summary: alert.summary.clone(),
        severity: alert.severity,
        technique: alert.technique.clone(),
        subject: alert.subject.clone(),
        credential: alert.credential.clone(),
        namespace: None,
        sources: BTreeMap::from([(alert.source.clone(), SourceReport { steps: alert.steps.clone(), last_event })]),
        evidence: alert.evidence.clone(),
        alert_count: 1,
        first_event: alert.first_event.min(last_event),
        last_event,
        created: now,
        drill,
        resolution: None,
        chart: alert.chart.clone(),
        taken: alert.taken.clone(),
    };
    if !row.is_hidden_from_namespace() {
        row.namespace = namespace_of(state, &alert.subject);
    }
    row
}

/// Limits an event's time, so that one record from a node with a wrong clock does not mask all later alerts.
fn plausible(event: Time, now: Moment) -> Time {
    event.min(now.wall.after(CLOCK_SLACK))
}

fn namespace_of(state: &State, subject: &str) -> Option<NamespaceName> {
    let Principal::Workload(id) = Principal::parse(subject)? else { return None };
    let owner = state.path_prefixes().owner(&id);
    owner.filter(|name| state.trust_domain() == Some(id.trust_domain()) && state.namespace(name).is_some())
}

/// Returns the finding with the alert merged into it, or `None` if the alert is a repeat.
fn merge(old: &Finding, alert: &Alert, now: Moment) -> Option<Finding> {
    let previous = old.sources.get(&alert.source);
    let is_node = alert.source == EvidenceSource::Node;
    let steps = match previous {
        None if !is_node && !has_room_for(old, &alert.source) => return None,
        None => alert.steps.clone(),
        // Only recent reports lead to a response, so later alerts without steps must not keep old steps fresh.
        Some(report) if alert.last_event.since(report.last_event) >= ALERT_MERGE_INTERVAL => alert.steps.clone(),
        Some(report) => {
            let is_current = report.last_event.since(alert.last_event) < ALERT_MERGE_INTERVAL;
            let adds_steps = is_current && !alert.steps.is_subset(&report.steps);
            let is_new_act = SINGLE_ACT_RULES.contains(&alert.rule.as_str()) && alert.last_event > report.last_event;
            if !adds_steps && !is_new_act && alert.severity <= old.severity {
                return None;
            }
            if adds_steps { &report.steps | &alert.steps } else { report.steps.clone() }
        }
    };
    let mut row = old.clone();
    let has_node = old.sources.contains_key(&EvidenceSource::Node);
    let is_only_source = previous.is_some() && old.sources.len() == 1;
    // The text comes from the nodes if they have alerted, and otherwise from the first source.
    if (is_node && !has_node) || ((is_node || is_only_source) && alert.severity >= old.severity) {
        row.title.clone_from(&alert.title);
        row.summary.clone_from(&alert.summary);
        row.technique.clone_from(&alert.technique);
        row.chart.clone_from(&alert.chart);
    }
    row.taken = newer_total(old, alert).or(row.taken);
    let free = EVIDENCE_MAX.saturating_sub(old.evidence.len());
    let share = if is_node || is_only_source {
        free.max(EVIDENCE_MAX / 2)
    } else if has_node {
        free.saturating_sub(EVIDENCE_MAX / 2)
    } else if previous.is_none() {
        NEW_SOURCE_EVIDENCE
    } else {
        0
    };
    if is_node && !has_node {
        row.evidence.truncate(NEW_SOURCE_EVIDENCE);
    }
    add_evidence(&mut row.evidence, &alert.evidence, share);

    let last_event = previous.map_or(Time::EPOCH, |report| report.last_event).max(plausible(alert.last_event, now));
    if previous.is_none_or(|report| alert.last_event > report.last_event) {
        row.alert_count = row.alert_count.saturating_add(1);
    }
    row.severity = row.severity.max(alert.severity);
    row.first_event = row.first_event.min(alert.first_event);
    row.last_event = row.last_event.max(last_event);
    row.sources.insert(alert.source.clone(), SourceReport { steps, last_event });
    Some(row)
}

/// Whether a finding can take another source. A namespace with proxies on many agents must not keep out the others, so
/// each can still add the two sources that a response needs.
fn has_room_for(row: &Finding, source: &EvidenceSource) -> bool {
    let is_first_or_second = source
        .namespace()
        .is_some_and(|namespace| row.sources.keys().filter(|other| other.namespace() == Some(namespace)).count() < 2);
    row.sources.len() < if is_first_or_second { 2 * FINDING_SOURCES_MAX } else { FINDING_SOURCES_MAX }
}

/// Adds the latest `share` of the new items. The oldest items stay, because they show how the behavior began.
fn add_evidence(evidence: &mut Vec<Evidence>, new: &[Evidence], share: usize) {
    let is_new = |item: &&Evidence| evidence.iter().all(|known| known.record != item.record);
    let added: Vec<Evidence> = new.iter().rev().filter(is_new).take(share).cloned().collect();
    evidence.truncate(EVIDENCE_MAX.saturating_sub(added.len()));
    evidence.extend(added);
    evidence.sort();
}
