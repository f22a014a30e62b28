//! Logs why a caller matched no entry. The caller itself is told only "no identity issued".

use std::collections::BTreeSet;
use std::time::Instant;

use ca::{Pattern, Selector};
use parking_lot::Mutex;

use crate::attest::AttestResult;
use crate::limits::{MISMATCH_LOG_WINDOW, MISMATCH_LOGS_MAX};
use crate::upstream::{Registration, Snapshot};

/// Rate-limits the log lines, because any local user can cause them.
#[derive(Default, Debug)]
pub(crate) struct MismatchLog(Mutex<Vec<(BTreeSet<Selector>, Instant)>>);

impl MismatchLog {
    /// Logs the caller's selectors, the selector kinds that could not be determined, and the selectors that the caller
    /// lacks for the closest registration entry.
    pub(crate) fn report(&self, pid: i32, attested: &AttestResult, snapshot: &Snapshot) {
        if !self.should_log(&attested.selectors, Instant::now()) {
            return;
        }
        // A container's environment may hold secrets.
        let texts = attested.selectors.iter().map(ToString::to_string);
        let selectors: Vec<_> = texts.filter(|text| !text.starts_with("docker:env:")).collect();
        let reason = explain(snapshot, &attested.selectors);
        tracing::warn!(pid, ?selectors, unknown = ?attested.unknown, reason, "no entry matches the caller");
    }

    fn should_log(&self, selectors: &BTreeSet<Selector>, now: Instant) -> bool {
        let mut logged = self.0.lock();
        logged.retain(|(_, time)| now.duration_since(*time) < MISMATCH_LOG_WINDOW.to_std());
        let is_allowed = logged.len() < MISMATCH_LOGS_MAX
            && logged.iter().all(|(logged_selectors, _)| logged_selectors != selectors);
        if is_allowed {
            logged.push((selectors.clone(), now));
        }
        is_allowed
    }
}

fn explain(snapshot: &Snapshot, selectors: &BTreeSet<Selector>) -> String {
    let entries = snapshot.registrations().iter().map(|entry| (entry, missing_selectors(entry, selectors)));
    let closest = entries.min_by_key(|(entry, unmet)| (unmet.len(), std::cmp::Reverse(entry.spec.selectors.len())));
    match closest {
        None => "this agent has no entries".to_owned(),
        Some((entry, unmet)) if unmet.is_empty() => {
            format!(
                "the selectors of {} match, but its identity is quarantined or its variables do not fit",
                entry.name
            )
        }
        Some((entry, unmet)) => format!("the closest entry, {}, requires {unmet:?}", entry.name),
    }
}

/// Returns the selectors of `entry` that the process does not satisfy.
fn missing_selectors<'a>(entry: &'a Registration, selectors: &BTreeSet<Selector>) -> Vec<&'a Pattern> {
    let is_satisfied = |pattern: &Pattern| Pattern::match_all(&[pattern.clone()].into(), selectors).is_some();
    entry.spec.selectors.iter().filter(|pattern| !is_satisfied(pattern)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_each_caller_once_per_window() {
        let log = MismatchLog::default();
        let now = Instant::now();
        let should_log = |uid, time| log.should_log(&[Selector::UnixUid(uid)].into(), time);
        assert!(should_log(0, now) && !should_log(0, now));
        assert_eq!((1..1_000).filter(|uid| should_log(*uid, now)).count(), MISMATCH_LOGS_MAX - 1);
        assert!(should_log(0, now + MISMATCH_LOG_WINDOW.to_std()));
    }
}
