//! Decides which challenges to attempt next. Attempts are limited, and shared fairly between namespaces and accounts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use types::{AcmeAccountId, AcmeOrderId, NamespaceName};

/// Concurrent attempts, in total and for one namespace.
const RUNNING_MAX: usize = 64;
const RUNNING_PER_NAMESPACE_MAX: usize = 16;
/// Attempts before a challenge becomes invalid. certbot waits for 90 seconds, which is enough for all of them.
const ATTEMPTS_MAX: u32 = 5;
/// The delay after the first attempt. It doubles after each of the others.
const FIRST_DELAY: Duration = Duration::from_secs(2);

/// Identifies the challenge that a client chose for one authorization of an order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ChallengeId {
    pub(super) namespace: NamespaceName,
    pub(super) order: AcmeOrderId,
    pub(super) index: usize,
}

/// The attempts that this node has made at unfinished challenges.
#[derive(Debug, Default)]
pub(super) struct Schedule(BTreeMap<ChallengeId, Attempts>);

#[derive(Debug, Default)]
struct Attempts {
    count: u32,
    /// When the next attempt is due, or `None` while one is running.
    next: Option<Instant>,
}

impl Schedule {
    /// Chooses the challenges to attempt now, and returns whether each attempt is the last. `processing` lists all
    /// unfinished challenges, in the order of their priority.
    pub(super) fn start_due(&mut self, processing: &[ChallengeId], now: Instant) -> BTreeMap<ChallengeId, bool> {
        let unfinished: BTreeSet<&ChallengeId> = processing.iter().collect();
        self.0.retain(|id, attempts| attempts.next.is_none() || unfinished.contains(id));
        let mut turns: BTreeMap<NamespaceName, usize> = BTreeMap::new();
        for (id, _) in self.0.iter().filter(|(_, attempts)| attempts.next.is_none()) {
            *turns.entry(id.namespace.clone()).or_default() += 1;
        }
        let free = RUNNING_MAX.saturating_sub(turns.values().sum());

        // Rank each due challenge by how many attempts its namespace would have running if it started.
        let mut due = Vec::new();
        for id in processing {
            if self.0.get(id).is_none_or(|attempts| attempts.next.is_some_and(|next| next <= now)) {
                let turn = turns.entry(id.namespace.clone()).or_default();
                *turn += 1;
                if *turn <= RUNNING_PER_NAMESPACE_MAX {
                    due.push((*turn, id));
                }
            }
        }
        due.sort_by_key(|(turn, _)| *turn);
        let mut started = BTreeMap::new();
        for (_, id) in due.into_iter().take(free) {
            let attempts = self.0.entry(id.clone()).or_default();
            *attempts = Attempts { count: ATTEMPTS_MAX.min(attempts.count + 1), next: None };
            started.insert(id.clone(), attempts.count == ATTEMPTS_MAX);
        }
        started
    }

    /// Records the end of an attempt.
    pub(super) fn finish(&mut self, id: &ChallengeId, now: Instant) {
        if let Some(attempts) = self.0.get_mut(id) {
            attempts.next = Some(now + FIRST_DELAY * 2_u32.pow(attempts.count.saturating_sub(1)));
        }
    }
}

/// Puts each account's first challenge before any account's second, and so on, and otherwise keeps the order. An
/// account with many slow challenges then does not delay the rest of its namespace.
pub(super) fn interleave_accounts<T>(challenges: Vec<T>, account_of: fn(&T) -> AcmeAccountId) -> Vec<T> {
    let mut counts: BTreeMap<AcmeAccountId, usize> = BTreeMap::new();
    let mut ranked = Vec::with_capacity(challenges.len());
    for challenge in challenges {
        let count = counts.entry(account_of(&challenge)).or_default();
        *count += 1;
        ranked.push((*count, challenge));
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, challenge)| challenge).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn challenges(namespace: &str, count: usize) -> Vec<ChallengeId> {
        let namespace = NamespaceName::parse(namespace).expect("valid name");
        let order = AcmeOrderId([0; 16]);
        (0..count).map(|index| ChallengeId { namespace: namespace.clone(), order, index }).collect()
    }

    #[test]
    fn failing_challenge_gets_five_attempts_and_is_then_forgotten() {
        let mut schedule = Schedule::default();
        let processing = challenges("shop", 1);
        let start = Instant::now();
        let mut attempts = Vec::new();
        for second in 0..=30 {
            let now = start + Duration::from_secs(second);
            for (id, is_last) in schedule.start_due(&processing, now) {
                assert!(schedule.start_due(&processing, now).is_empty(), "the attempt is still running");
                schedule.finish(&id, now);
                attempts.push((second, is_last));
            }
        }
        assert_eq!(attempts, [(0, false), (2, false), (6, false), (14, false), (30, true)]);
        assert!(schedule.start_due(&[], start).is_empty() && schedule.0.is_empty());
    }

    #[test]
    fn busy_account_does_not_starve_another() {
        let account_of = |id: &ChallengeId| AcmeAccountId([u8::from(id.index == 99); 16]);
        let processing = interleave_accounts(challenges("shop", 100), account_of);
        let started = Schedule::default().start_due(&processing, Instant::now());
        assert!(started.keys().map(|id| id.index).eq((0..15).chain([99])));
    }

    #[test]
    fn busy_namespaces_do_not_starve_another() {
        let mut schedule = Schedule::default();
        let now = Instant::now();
        assert_eq!(schedule.start_due(&challenges("aa", 100), now).len(), RUNNING_PER_NAMESPACE_MAX);
        let busy = ["aa", "bb", "cc", "dd", "ee"].into_iter().flat_map(|namespace| challenges(namespace, 100));
        let mut processing: Vec<_> = busy.collect();
        let started = schedule.start_due(&processing, now);
        assert_eq!(started.len(), RUNNING_MAX - RUNNING_PER_NAMESPACE_MAX);

        let quiet = challenges("quiet", 1);
        processing.extend(quiet.clone());
        assert!(schedule.start_due(&processing, now).is_empty());
        schedule.finish(started.keys().next().expect("an attempt"), now);
        assert_eq!(schedule.start_due(&processing, now).into_keys().collect::<Vec<_>>(), quiet);
    }
}
