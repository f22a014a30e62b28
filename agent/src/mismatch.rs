//! Logs why a caller matched no entry. The caller itself is told only "no identity issued".

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use ca::{Pattern, Selector};
use types::limits::{MISMATCH_LOG_WINDOW, MISMATCH_LOGS_MAX};

use crate::attest::Attested;
use crate::upstream::{Registration, Snapshot};

/// Rate-limits the log lines, because any local user can cause them.
#[derive(Default, Debug)]
pub(crate) struct MismatchLog(Mutex<Vec<(BTreeSet<Selector>, Instant)>>);

impl MismatchLog {
    /// Logs the caller's selectors, those that could not be determined, and what the closest entry still requires.
    pub(crate) fn report(&self, pid: i32, attested: &Attested, snapshot: &Snapshot) {
        if !self.admit(&attested.facts, Instant::now()) {
            return;
        }
        let selectors: Vec<_> = attested.facts.iter().map(ToString::to_string).collect();
        let why = explain(snapshot, &attested.facts);
        tracing::warn!(pid, ?selectors, unknown = ?attested.unknown, why, "no entry matches the caller");
    }

    fn admit(&self, facts: &BTreeSet<Selector>, now: Instant) -> bool {
        let mut logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        logged.retain(|(_, at)| now.duration_since(*at) < MISMATCH_LOG_WINDOW.to_std());
        let admitted = logged.len() < MISMATCH_LOGS_MAX && logged.iter().all(|(known, _)| known != facts);
        if admitted {
            logged.push((facts.clone(), now));
        }
        admitted
    }
}

fn explain(snapshot: &Snapshot, facts: &BTreeSet<Selector>) -> String {
    let entries = snapshot.registrations().iter().map(|entry| (entry, missing(entry, facts)));
    let closest = entries.min_by_key(|(entry, missing)| (missing.len(), std::cmp::Reverse(entry.spec.selectors.len())));
    match closest {
        None => "this agent has no entries".to_owned(),
        Some((entry, missing)) if missing.is_empty() => {
            format!("the selectors of {} hold, but its identity is quarantined or its variables do not fit", entry.name)
        }
        Some((entry, missing)) => format!("the closest entry, {}, requires {missing:?}", entry.name),
    }
}

/// The selectors of an entry that do not hold.
fn missing<'a>(entry: &'a Registration, facts: &BTreeSet<Selector>) -> Vec<&'a Pattern> {
    let holds = |pattern: &Pattern| Pattern::match_all(&[pattern.clone()].into(), facts).is_some();
    entry.spec.selectors.iter().filter(|pattern| !holds(pattern)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_caller_is_logged_once_per_window_up_to_a_limit() {
        let (log, now) = (MismatchLog::default(), Instant::now());
        let admit = |uid, at| log.admit(&[Selector::UnixUid(uid)].into(), at);
        assert!(admit(0, now) && !admit(0, now));
        assert_eq!((1..1_000).filter(|uid| admit(*uid, now)).count(), MISMATCH_LOGS_MAX - 1);
        assert!(admit(0, now + MISMATCH_LOG_WINDOW.to_std()));
    }
}
