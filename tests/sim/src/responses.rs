//! Generates alerts, responses and their settings, and checks the safeguards of automated responses.

use std::collections::BTreeSet;

use state::rows::{Response, SecuritySettings};
use state::{Command, DetectionCommand, FindingCommand, ResponseCommand, State};
use types::detection::{Alert, EvidenceSource, ResponseStep, Severity, Verdict};
use types::{AgentName, Millis, Principal, RuleName, Time};

use crate::access::{USER_NAMES, user};
use crate::certificates::TRUST_DOMAIN;
use crate::rng::Rng;

type CheckResult = Result<(), String>;

const RULES: [&str; 2] = ["probing", "ransomware"];

/// Generates a command. `clock` dates its alerts.
pub(crate) fn command(rng: &mut Rng, view: &State, clock: Time) -> Command {
    if view.security_settings().enforced_rules.len() < RULES.len() && rng.chance(60) {
        return settings(rng, RULES.len());
    }
    let ids: Vec<_> = view.findings().map(|(id, _)| *id).chain([0]).collect();
    let id = *rng.pick(&ids);
    match rng.below(20) {
        0 => {
            let enforced = *rng.pick(&[0, 1, 2]);
            settings(rng, enforced)
        }
        1 => {
            Command::Finding(FindingCommand::Resolve { id, verdict: *rng.pick(&Verdict::ALL), comment: String::new() })
        }
        2 => Command::Finding(FindingCommand::Prune),
        3 => Command::Response(ResponseCommand::Undo { id, reason: String::new() }),
        4 => Command::Response(ResponseCommand::Start(id)),
        5 => Command::Response(ResponseCommand::Confirm(id)),
        6 => Command::Response(ResponseCommand::Expire(id)),
        _ => Command::Finding(FindingCommand::Report(Box::new(alert(rng, clock)))),
    }
}

/// Whether the leader proposes the command by itself.
pub(crate) const fn is_from_leader(command: &Command) -> bool {
    matches!(
        command,
        Command::Finding(FindingCommand::Report(_) | FindingCommand::Prune)
            | Command::Response(ResponseCommand::Start(_) | ResponseCommand::Confirm(_) | ResponseCommand::Expire(_))
    )
}

/// Whether [`check`] is responsible for the command.
pub(crate) const fn is_security_command(command: &Command) -> bool {
    matches!(command, Command::Detection(_) | Command::Finding(_) | Command::Response(_))
}

/// Checks an accepted command.
pub(crate) fn check(command: &Command, before: &State, after: &State) -> CheckResult {
    let settings = after.security_settings();
    let max = settings.contained_max as usize;
    for (id, _) in after.active_responses() {
        let is_enforced = after.finding(id).is_some_and(|row| settings.enforced_rules.contains(&row.rule));
        ensure!(is_enforced, "response {id} is active, but its rule is not enforced");
    }
    let was = contained_everywhere(before);
    let is = contained_everywhere(after);
    for subject in is.difference(&was) {
        ensure!(is.len() <= max, "{} identities are contained, but the cap is {max}", is.len());
        let Principal::Workload(id) = subject else { continue };
        let prefixes = after.path_prefixes();
        let owner = after.path_prefixes().owner(id);
        let is_neighbor =
            |other: &Principal| matches!(other, Principal::Workload(other) if prefixes.owner(other) == owner);
        let neighbors = is.iter().filter(|other| is_neighbor(other)).count();
        ensure!(neighbors <= max.div_ceil(2), "the namespace of {id} uses more than half of the cap");
    }
    for (id, row) in after.active_responses() {
        let old = before.response(id);
        if old.is_some_and(|old| old.is_active() && (&old.steps, &old.agents) == (&row.steps, &row.agents)) {
            continue;
        }
        ensure!(command.requires_fence(), "response {id} took effect without a fence");
        ensure!(old.is_none_or(|old| !matches!(old.state.as_str(), "expired" | "undone")), "response {id} restarted");
        let may_be_contained = match &row.subject {
            Principal::Operator(name) => !after.is_admin(name),
            Principal::Workload(id) => id.trust_domain().as_str() == TRUST_DOMAIN,
            Principal::User(_) => true,
            _ => false,
        };
        ensure!(may_be_contained, "{} is protected, but was contained", row.subject);
        let sources = &after.finding(id).ok_or("a response has no finding")?.sources;
        let own = sources.keys().filter(|source| {
            source.namespace().is_none_or(|namespace| row.subject.to_string().contains(&format!("/ns/{namespace}/")))
        });
        let agents = own.filter_map(EvidenceSource::agent).collect::<BTreeSet<_>>().len();
        let is_corroborated = agents >= 2 || sources.contains_key(&EvidenceSource::Node);
        ensure!(is_corroborated || !applies_everywhere(row), "one agent contained {} everywhere", row.subject);
        let is_rejected = [before, after].map(|state| state.is_quarantined_by_response(&row.subject));
        let is_invalidated = after.global_revision() > before.global_revision();
        ensure!(is_rejected != [false, true] || is_invalidated, "a quarantine kept the decisions in flight valid");
    }
    Ok(())
}

fn applies_everywhere(row: &Response) -> bool {
    row.agents.is_none() || row.steps.len() > 1
}

fn contained_everywhere(state: &State) -> BTreeSet<Principal> {
    let rows = state.responses().filter(|(_, row)| row.is_active() && applies_everywhere(row));
    rows.map(|(_, row)| row.subject.lowercase()).collect()
}

/// Returns settings that enforce the first `enforced` of [`RULES`].
fn settings(rng: &mut Rng, enforced: usize) -> Command {
    let enforced_rules = RULES.iter().take(enforced).filter_map(|rule| RuleName::parse(rule).ok()).collect();
    let contained_max = *rng.pick(&[1, 2, 3]);
    let response_duration = Millis::from_hours(*rng.pick(&[1, 48, 168]));
    let settings = SecuritySettings { enforced_rules, contained_max, response_duration, ..SecuritySettings::default() };
    Command::Detection(DetectionCommand::SetSettings(settings))
}

fn alert(rng: &mut Rng, clock: Time) -> Alert {
    // No other command names these workloads, so the checks of manual quarantines do not see them.
    let subject = match rng.below(10) {
        0..=4 => format!("spiffe://{TRUST_DOMAIN}/ns/{}/bot-{}", rng.pick(&["default", "pay"]), rng.below(2)),
        5..=6 => user(rng.pick::<&str>(&USER_NAMES)).to_string(),
        7..=8 => format!("operators/{}", rng.pick(&["root", "bob"])),
        _ => {
            (*rng.pick(&["nodes/1", "agents/edge-1", "spiffe://foreign.example/ns/pay/bot-0", "192.0.2.7"])).to_owned()
        }
    };
    let source = match rng.below(10) {
        0 => EvidenceSource::Unverified,
        number @ 1..=3 => {
            let namespace = types::NamespaceName::default_namespace();
            match AgentName::parse(&format!("edge-{number}")) {
                Ok(agent) if clock.0.is_multiple_of(2) => EvidenceSource::Proxy(agent, namespace),
                agent => agent.map_or(EvidenceSource::Unverified, EvidenceSource::Agent),
            }
        }
        _ => EvidenceSource::Node,
    };
    Alert {
        rule: RuleName::parse(rng.pick::<&str>(&RULES)).unwrap_or_else(|error| unreachable!("{error}")),
        title: "Attack".to_owned(),
        summary: "Something happened.".to_owned(),
        severity: *rng.pick(&Severity::ALL),
        technique: String::new(),
        subject,
        source,
        steps: ResponseStep::ALL.iter().copied().filter(|_| rng.chance(50)).collect(),
        first_event: clock,
        last_event: clock,
        evidence: Vec::new(),
        chart: None,
        credential: String::new(),
        taken: None,
    }
}
