//! Searches the audit logs for a recent backup, and for each operator's recent calls.
//!
//! A record that was found is remembered until it is too old, so an active operator costs one search in 90 days. A
//! search that runs out of time continues in the next assessment.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::{Duration, Instant};

use audit::Record;
use audit_store::{AuditStore, OutcomeKind, Query};
use compliance::facts::{BACKUP_AGE_MAX, INACTIVITY_MAX, Search};
use state::State;
use types::{Action, Millis, Moment, OperatorName, Principal, Time};

/// An assessment stops reading pages after this time.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(500);
/// A search that found nothing within this time is repeated in every assessment.
const FAST_SEARCH: Duration = Duration::from_millis(100);
/// A slower search is repeated after this multiple of the time by which it exceeded [`FAST_SEARCH`].
const PAUSE_FACTOR: u32 = 300;
/// A record that is further in the future was dated by clocks that were ahead, and does not show recent activity.
const FUTURE_MAX: Millis = Millis::from_hours(1);

/// What a search looks for.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Target {
    /// A completed backup.
    Backup,
    /// Any call by this operator.
    Operator(OperatorName),
}

/// The results and positions of the searches.
#[derive(Debug, Default)]
pub(super) struct ActivitySearch(BTreeMap<Target, Progress>);

#[derive(Debug, Default)]
struct Progress {
    /// The result of the last search that finished.
    result: Search,
    /// The query and page token of an unfinished search, and the time that it has taken.
    unfinished: Option<(Query, String, Duration)>,
    /// The earliest time of the next page. `None` before the first one.
    due: Option<Instant>,
}

/// Returns the searches that the checks need. An operator that enrolled recently needs no search.
pub(super) fn targets(state: &State, now: Moment) -> BTreeSet<Target> {
    let operators = state
        .operators(None, usize::MAX)
        .items
        .into_iter()
        .filter(|(_, row)| row.revoked.is_none() && !row.expires.has_passed(now))
        .filter(|(_, row)| now.wall.since(row.enrolled) > INACTIVITY_MAX);
    operators.map(|(name, _)| Target::Operator(name.clone())).chain([Target::Backup]).collect()
}

impl ActivitySearch {
    /// Runs the searches that are due, starting with those that have waited longest. A search gives
    /// [`Search::NotFound`] only if the node `has_all_records`.
    pub(super) async fn update(
        &mut self,
        store: &AuditStore,
        targets: BTreeSet<Target>,
        now: Time,
        has_all_records: bool,
    ) {
        let started = Instant::now();
        self.0.retain(|target, _| targets.contains(target));
        let mut queue = Vec::new();
        for target in targets {
            let progress = self.0.entry(target.clone()).or_default();
            let is_found = matches!(progress.current(&target, now), Search::Found(_));
            if !is_found && progress.due <= Some(started) {
                queue.push((progress.due, target));
            }
        }
        queue.sort();
        for (_, target) in queue {
            let Some(progress) = self.0.get_mut(&target) else { continue };
            while started.elapsed() < SEARCH_TIMEOUT {
                progress.read_page(store, target.query(now), has_all_records).await;
                if progress.unfinished.is_none() {
                    break;
                }
            }
        }
    }

    /// Returns what is known about each target.
    pub(super) fn results(&self, now: Time) -> BTreeMap<Target, Search> {
        self.0.iter().map(|(target, progress)| (target.clone(), progress.current(target, now))).collect()
    }
}

impl Target {
    fn period(&self, now: Time) -> Range<Time> {
        now.before(if *self == Self::Backup { BACKUP_AGE_MAX } else { INACTIVITY_MAX })..now.after(FUTURE_MAX)
    }

    fn query(&self, now: Time) -> Query {
        let Range { start, end } = self.period(now);
        let recent = Query { from: Some(start), until: Some(end), ..Query::default() };
        match self {
            Self::Backup => Query { action: Some(Action::CreateBackup), outcome: Some(OutcomeKind::Allow), ..recent },
            Self::Operator(name) => Query { principal: Some(Principal::Operator(name.clone())), ..recent },
        }
    }
}

impl Progress {
    fn current(&self, target: &Target, now: Time) -> Search {
        match self.result {
            Search::Found(time) if !target.period(now).contains(&time) => Search::Unknown,
            result => result,
        }
    }

    /// Continues the unfinished search, or starts one with `query`.
    async fn read_page(&mut self, store: &AuditStore, query: Query, has_all_records: bool) {
        let (query, token, earlier) = match self.unfinished.take() {
            Some((query, token, earlier)) => (query, Some(token), earlier),
            None => (query, None, Duration::ZERO),
        };
        let started = Instant::now();
        let page = store.search(query.clone(), 1, token).await;
        let spent = earlier + started.elapsed();
        self.due = Some(Instant::now());
        // The integrity check reports logs that cannot be read.
        let Ok(page) = page else { return };
        // A download is also recorded when it starts. Only the record of a completed backup has its size.
        let is_match = |record: &&Record| query.action.is_none() || record.event.detail.get("bytes").is_some();
        match (page.records.first().filter(is_match), page.next) {
            (Some(record), _) => self.result = Search::Found(record.event.at),
            (None, Some(token)) => self.unfinished = Some((query, token, spent)),
            (None, None) if has_all_records => {
                self.result = Search::NotFound;
                self.due = Some(Instant::now() + spent.saturating_sub(FAST_SEARCH) * PAUSE_FACTOR);
            }
            (None, None) => {}
        }
    }
}
