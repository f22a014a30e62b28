//! Queues the detector's alerts, and commits them at a limited rate. Each [`owner`] has its own queue, and the queues
//! are served in turn, so a noisy owner delays only its own alerts.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::time::Duration;

use daemon::rate_limit::RateLimiter;
use kernel::node::unsealed::{ProposalError, UnsealedNode};
use parking_lot::Mutex;
use state::{Command, FindingCommand, Reply};
use tokio::time::sleep;
use types::detection::{Alert, EvidenceSource};
use types::{PathPrefixes, Reason, SpiffeId};

use crate::metrics::SecurityMetrics;

/// Maximum number of waiting alerts.
const QUEUE_MAX: usize = 4_096;
/// The sustained rate of proposals, and how many may be made at once after a quiet period.
const PROPOSALS_PER_SECOND: u64 = 20;
const PROPOSAL_BURST: u64 = 100;
/// Delay between two checks of an empty queue.
const IDLE_DELAY: Duration = Duration::from_millis(25);
/// Delay after a proposal that was not acknowledged.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// The alerts that are not committed yet.
#[derive(Debug, Default)]
pub(super) struct AlertQueue {
    /// The alerts of each owner, oldest first. No queue is empty.
    queues: BTreeMap<String, VecDeque<Alert>>,
    /// The alert that is being proposed. It stays in checkpoints until it is committed.
    current: Option<Alert>,
    /// The owner that had the last turn.
    turn: String,
    len: usize,
}

impl AlertQueue {
    /// Adds an alert. If the queue is full, the owner with the most alerts loses its newest one of the lowest severity,
    /// and the result is false.
    pub(super) fn push(&mut self, alert: Alert, prefixes: &PathPrefixes) -> bool {
        let queue = self.queues.entry(owner(&alert, prefixes)).or_default();
        // Only the latest total matters, and each waiting update would delay new alerts.
        let is_same = |old: &Alert| {
            old.last_event == alert.last_event && Alert { taken: alert.taken.clone(), ..old.clone() } == alert
        };
        if let Some(old) = queue.iter_mut().find(|old| old.taken.is_some() && alert.taken.is_some() && is_same(old)) {
            *old = alert;
            return true;
        }
        queue.push_back(alert);
        if self.len < QUEUE_MAX {
            self.len += 1;
            return true;
        }
        if let Some(longest) = self.queues.values_mut().max_by_key(|queue| queue.len()) {
            let least = longest.iter().enumerate().rev().min_by_key(|(_, alert)| alert.severity);
            let position = least.map_or(0, |(position, _)| position);
            longest.remove(position);
        }
        self.queues.retain(|_, queue| !queue.is_empty());
        false
    }

    /// Returns all alerts.
    pub(super) fn to_vec(&self) -> Vec<Alert> {
        self.current.iter().chain(self.queues.values().flatten()).cloned().collect()
    }

    /// Forgets the current alert, and returns the next owner's oldest one.
    fn advance(&mut self) -> Option<Alert> {
        self.current = None;
        let later = self.queues.range::<str, _>((Bound::Excluded(self.turn.as_str()), Bound::Unbounded));
        let turn = later.chain(&self.queues).next()?.0.clone();
        let queue = self.queues.get_mut(&turn)?;
        self.current = queue.pop_front();
        if queue.is_empty() {
            self.queues.remove(&turn);
        }
        self.turn = turn;
        self.len = self.len.saturating_sub(1);
        self.current.clone()
    }
}

/// Commits the alerts in `queue` until the future is dropped.
pub(super) async fn commit_all(unsealed: &UnsealedNode, metrics: &SecurityMetrics, queue: &Mutex<AlertQueue>) {
    let limiter = RateLimiter::new(PROPOSALS_PER_SECOND, PROPOSAL_BURST);
    loop {
        let next = queue.lock().advance();
        let Some(alert) = next else {
            sleep(IDLE_DELAY).await;
            continue;
        };
        while unsealed.state().is_new_alert(&alert) {
            while let Err(delay) = limiter.try_acquire(1) {
                sleep(delay).await;
            }
            if propose(unsealed, metrics, &alert).await {
                break;
            }
            sleep(RETRY_DELAY).await;
        }
        tokio::task::yield_now().await;
    }
}

/// Proposes an alert. Returns true if it was committed or finally refused.
async fn propose(unsealed: &UnsealedNode, metrics: &SecurityMetrics, alert: &Alert) -> bool {
    let command = Command::Finding(FindingCommand::Report(Box::new(alert.clone())));
    let proposal = unsealed.node_proposal(unsealed.node, command);
    let refusal = match unsealed.propose(&proposal).await {
        Ok(applied) if matches!(applied.reply, Ok(Reply::Finding(id)) if id == applied.index) => {
            metrics.findings.inc();
            return true;
        }
        Ok(applied) => applied.reply.err(),
        Err(ProposalError::Refused(refusal)) if matches!(refusal.reason, Reason::LimitExceeded | Reason::Internal) => {
            Some(refusal)
        }
        Err(error) => {
            tracing::debug!(?error, "cannot commit an alert; retrying");
            return false;
        }
    };
    if let Some(refusal) = refusal.filter(|refusal| refusal.reason != Reason::Conflict) {
        tracing::warn!(rule = %alert.rule, %refusal, "an alert was refused");
    }
    true
}

/// Returns the name of the alert's queue. Subjects share a queue if one party controls them: a tenant can create
/// identities, and a proxy or an unauthenticated client can invent them.
fn owner(alert: &Alert, prefixes: &PathPrefixes) -> String {
    if alert.source != EvidenceSource::Node {
        return alert.source.to_string();
    }
    let namespace = SpiffeId::parse(&alert.subject).ok().and_then(|id| prefixes.owner(&id));
    namespace.map_or_else(|| alert.subject.clone(), |namespace| format!("namespaces/{namespace}"))
}

#[cfg(test)]
mod tests {
    use types::detection::Severity;
    use types::{RuleName, Time};

    use super::*;

    fn alert(subject: &str, severity: Severity) -> Alert {
        Alert {
            rule: RuleName::parse("probing").expect("valid name"),
            title: String::new(),
            summary: String::new(),
            severity,
            technique: String::new(),
            subject: subject.to_owned(),
            source: EvidenceSource::Node,
            steps: Default::default(),
            first_event: Time::EPOCH,
            last_event: Time::EPOCH,
            evidence: Vec::new(),
            chart: None,
            credential: String::new(),
            taken: None,
        }
    }

    #[test]
    fn noisy_tenant_neither_delays_nor_displaces_others() {
        let mut queue = AlertQueue::default();
        assert!((0..QUEUE_MAX).all(|n| {
            queue.push(alert(&format!("spiffe://td/ns/noisy/{n}"), Severity::Medium), &PathPrefixes::default())
        }));
        let quiet = alert("operators/eve", Severity::Low);
        let urgent = alert("spiffe://td/ns/noisy/x", Severity::High);
        assert!(
            !queue.push(quiet.clone(), &PathPrefixes::default())
                && !queue.push(urgent.clone(), &PathPrefixes::default())
        );
        let order: Vec<_> = std::iter::from_fn(|| queue.advance()).collect();
        assert_eq!((order.len(), order.get(1), order.last()), (QUEUE_MAX, Some(&quiet), Some(&urgent)));
    }

    #[test]
    fn newer_total_replaces_a_waiting_one() {
        let mut queue = AlertQueue::default();
        let mut update = Alert { taken: Some(Default::default()), ..alert("operators/eve", Severity::High) };
        for items in [1, 2] {
            update.taken.as_mut().expect("has a total").items = items;
            queue.push(update.clone(), &PathPrefixes::default());
        }
        assert_eq!(queue.to_vec(), [update]);
    }

    #[test]
    fn alert_stays_in_checkpoints_while_it_is_proposed() {
        let mut queue = AlertQueue::default();
        queue.push(alert("operators/eve", Severity::Low), &PathPrefixes::default());
        let current = queue.advance().expect("has an alert");
        assert_eq!(queue.to_vec(), [current]);
        assert_eq!((queue.advance(), queue.to_vec()), (None, Vec::new()));
    }
}
