//! Checks that the [`ResponseSimulator`] of `chancery security replay` decides as a cluster that enforces its rules does.

use std::collections::BTreeSet;

use state::rows::{Finding, Response};
use state::{Command, DetectionCommand, FindingCommand, ResponseSimulator, SimulatedCluster};
use types::detection::{Window, WindowKind};
use types::{OperatorName, Revision, WindowName};

use crate::common::Cluster;
use crate::responses::{API, HOUR, NODES, RULES, as_leader, configure, enforcing, new_alert, reconcile};
use crate::signals::at;

const SUBJECTS: [&str; 8] = [
    API,
    "spiffe://example.org/ns/default/web",
    "spiffe://example.org/ns/pay/api",
    "spiffe://example.org/outside",
    "spiffe://other.org/ns/default/api",
    "users/corp/alice",
    "operators/root",
    "10.0.0.7",
];
const SOURCES: [&str; 7] = [NODES, NODES, NODES, "a/default", "b/default", "a/pay", "unverified"];
const STEPS: [&str; 4] = ["", "quarantine", "revoke quarantine", "isolate"];
/// The seconds between two alerts. The 400 alerts end before the agents' credentials do.
const PAUSES: [u64; 8] = [0, 1, 5, 20, 30, 61, 120, 600];

/// Removes what the simulator does not set.
fn comparable(finding: &Finding, response: Option<&Response>) -> (Finding, Option<Response>) {
    let response = response.map(|row| Response { revision: Revision::NONE, ..row.clone() });
    (Finding { namespace: None, ..finding.clone() }, response)
}

/// Returns the second in which the next response expires.
fn first_expiry(cluster: &Cluster) -> Option<u64> {
    cluster.state.active_responses().map(|(_, row)| row.expires.time(row.created).since(at(0)).0 / 1_000).min()
}

#[test]
fn simulator_and_cluster_agree() {
    let mut cluster = enforcing();
    configure(&mut cluster, RULES, 2);
    let name = WindowName::parse("red-team").expect("valid name");
    let kind = WindowKind::Drill;
    let subject = API.to_owned();
    let start = at(2 * HOUR);
    let end = at(4 * HOUR);
    let window = Window { kind, subject, rules: BTreeSet::new(), start, end, reason: String::new() };
    let create = DetectionCommand::CreateWindow { name: name.clone(), window: window.clone() };
    cluster.execute(Command::Detection(create)).expect("creates the drill");
    let mut simulator = ResponseSimulator::new(SimulatedCluster {
        settings: cluster.state.security_settings(),
        trust_domain: cluster.state.trust_domain().cloned(),
        path_prefixes: cluster.state.path_prefixes().clone(),
        break_glass_admins: [OperatorName::parse("root").expect("valid name")].into(),
    });
    simulator.set_window(name, window);

    let mut seed = 1_u64;
    let mut random = |count: usize| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (seed >> 33) as usize % count
    };
    let mut second = 0;
    let mut repeats = 0;
    for number in 0..402 {
        // The last alerts come after a quiet day.
        let next = second + if number < 400 { PAUSES[random(PAUSES.len())] } else { 25 * HOUR };
        while let Some(due) = first_expiry(&cluster).filter(|due| *due <= next) {
            reconcile(&mut cluster, due);
        }
        second = next;
        let rule = ["probing", "persistence"][random(2)];
        let subject = SUBJECTS[random(SUBJECTS.len())];
        let source = if number < 400 { SOURCES[random(SOURCES.len())] } else { NODES };
        let alert = new_alert(second, rule, subject, source, STEPS[random(STEPS.len())]);
        let is_new = simulator.report(&alert, at(second)).is_some();
        let reply = as_leader(&mut cluster, second, Command::Finding(FindingCommand::Report(Box::new(alert))));
        assert_eq!(is_new, reply.is_ok(), "alert {number}");
        repeats += usize::from(!is_new);
        reconcile(&mut cluster, second);
    }

    let state = &cluster.state;
    let real: Vec<_> = state.findings().map(|(id, row)| comparable(row, state.response(*id))).collect();
    let simulated: Vec<_> = simulator.findings().map(|(_, row, response)| comparable(row, response)).collect();
    assert_eq!(simulated.len(), real.len());
    simulated.iter().zip(&real).for_each(|(simulated, real)| assert_eq!(simulated, real));

    // The alerts must have reached the interesting cases.
    let responses = || real.iter().filter_map(|(finding, response)| Some((finding, response.as_ref()?)));
    assert!(repeats > 0 && real.len() > 2 * SUBJECTS.len() && real.iter().any(|(finding, _)| finding.is_drill()));
    for reason in ["Break-glass", "other trust domains", "outside a namespace", "The limit"] {
        assert!(responses().any(|(_, row)| row.state.reason().contains(reason)), "{reason}");
    }
    let is_expiry = |at| responses().any(|(_, other)| other.state == state::rows::ResponseState::Expired { at });
    assert!(responses().any(|(_, row)| is_expiry(row.created)), "no response waited for room");
    assert!(responses().any(|(_, row)| !row.proxies.is_empty()));
}
