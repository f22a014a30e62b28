//! Searches the logs stored on this node, newest first. The index only rules out records; every result is read from the
//! segment files and matched against the query.

use std::collections::BTreeMap;

use audit::{LogName, Outcome, Record, has_context};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use types::limits::{AUDIT_INDEX_BLOCK, AUDIT_SEARCH_BLOCKS_MAX, AUDIT_SEARCH_RECORDS_MAX, PAGE_SIZE_MAX};
use types::{Principal, Time};

use super::error::ReadError;
use super::index::Index;
use super::log::Log;

/// Search criteria. A record must match all fields that are set.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Query {
    /// The log to search. If `None`, all logs on this node are searched.
    pub log: Option<LogName>,
    /// Matches records of exactly this caller.
    pub principal: Option<Principal>,
    /// Matches this resource and the resources below it. With a trailing `/`, matches only those below it.
    pub resource_prefix: Option<String>,
    /// Start of the time range, inclusive.
    pub from: Option<Time>,
    /// End of the time range, exclusive.
    pub until: Option<Time>,
    /// Matches records with this outcome.
    pub outcome: Option<OutcomeKind>,
    /// Matches operations whose encryption context has this HMAC. Contexts are not indexed, so this does not narrow the
    /// scan.
    pub context: Option<[u8; 32]>,
}

/// The outcome of a call, without its reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OutcomeKind {
    /// The call succeeded.
    Allow,
    /// The call was denied.
    Deny,
    /// The call failed.
    Fail,
}

/// One page of search results.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Page {
    /// Matching records, newest first. May be empty even if `next` is set, because each call scans a limited number of
    /// records.
    pub records: Vec<Record>,
    /// The token for the next page, or `None` on the last page.
    pub next: Option<String>,
}

impl OutcomeKind {
    /// Returns `allow`, `deny` or `fail`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Allow => "allow",
            Self::Deny => "deny",
            Self::Fail => "fail",
        }
    }

    /// Parses `allow`, `deny` or `fail`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Allow, Self::Deny, Self::Fail].into_iter().find(|kind| kind.as_str() == text)
    }

    const fn matches(self, outcome: Outcome) -> bool {
        matches!(
            (self, outcome),
            (Self::Allow, Outcome::Allow) | (Self::Deny, Outcome::Deny(_)) | (Self::Fail, Outcome::Fail(_))
        )
    }
}

impl Query {
    /// Returns whether `record` meets all criteria.
    pub(crate) fn matches(&self, record: &Record) -> bool {
        let Self { log, principal, resource_prefix, from, until, outcome, context } = self;
        let event = &record.event;
        log.is_none_or(|log| log == record.log)
            && principal.as_ref().is_none_or(|principal| *principal == event.principal)
            && resource_prefix.as_ref().is_none_or(|prefix| is_under(event.resource.as_str(), prefix))
            && from.is_none_or(|from| event.at >= from)
            && until.is_none_or(|until| event.at < until)
            && outcome.is_none_or(|outcome| outcome.matches(event.outcome))
            && context.as_ref().is_none_or(|context| has_context(&event.detail, context))
    }

    /// Returns a digest that binds a page token to this query.
    fn digest(&self) -> [u8; 8] {
        let Self { log, principal, resource_prefix, from, until, outcome, context } = self;
        let parts = (log, principal, resource_prefix, from, until, outcome.map(OutcomeKind::as_str), context);
        let digest = crypto::hash::sha256(&postcard::to_stdvec(&parts).unwrap_or_default());
        digest.first_chunk().copied().unwrap_or_default()
    }
}

/// Returns true if `resource` equals `prefix` or is below it. A prefix with a trailing slash matches only resources
/// below it.
pub(super) fn is_under(resource: &str, prefix: &str) -> bool {
    let rest = resource.strip_prefix(prefix);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/') || prefix.is_empty() || prefix.ends_with('/'))
}

/// A page token. For each log, `below` holds the index below which records remain to be scanned.
#[derive(Serialize, Deserialize)]
struct PageToken {
    version: u8,
    query: [u8; 8],
    below: BTreeMap<LogName, u64>,
}

/// Returns one page of results.
pub(super) fn search<'a>(
    logs: impl Iterator<Item = (LogName, &'a Log)>,
    index: &Index,
    query: &Query,
    page_size: usize,
    token: Option<&str>,
) -> Result<Page, ReadError> {
    let token = token.map(|text| PageToken::decode(text, query)).transpose()?;
    let mut budget = ScanBudget { blocks: AUDIT_SEARCH_BLOCKS_MAX, records: AUDIT_SEARCH_RECORDS_MAX };
    let mut scans: Vec<LogScan<'_>> = logs
        .filter(|(name, _)| query.log.is_none_or(|log| log == *name))
        .map(|(name, log)| {
            let size = log.head().size;
            let below = token.as_ref().map_or(Some(size), |token| token.below.get(&name).copied());
            LogScan { name, log, index, query, below: below.unwrap_or(0).min(size), matches: Vec::new() }
        })
        .collect();
    if let Some(log) = query.log.filter(|_| scans.is_empty()) {
        return Err(ReadError::UnknownLog(log));
    }
    let mut records = Vec::new();
    while records.len() < page_size.clamp(1, PAGE_SIZE_MAX) {
        for scan in &mut scans {
            scan.advance(&mut budget)?;
        }
        // Results are ordered across logs, which needs the newest match of each log. If the scan budget ran out before
        // one was found, end the page. The page token records where to resume.
        if scans.iter().any(LogScan::is_incomplete) {
            break;
        }
        let newest =
            scans.iter_mut().max_by_key(|scan| scan.matches.last().map(|record| (record.event.at, record.log)));
        let Some(record) = newest.and_then(|scan| scan.matches.pop()) else { break };
        records.push(record);
    }
    let below: BTreeMap<LogName, u64> = scans.iter().map(|scan| (scan.name, scan.resume_index())).collect();
    let has_more = below.values().any(|below| *below > 0);
    Ok(Page { records, next: has_more.then(|| PageToken { version: 1, query: query.digest(), below }.encode()) })
}

/// The number of blocks and records that one call may still scan.
struct ScanBudget {
    blocks: u64,
    records: u64,
}

/// A backward scan of one log.
struct LogScan<'a> {
    name: LogName,
    log: &'a Log,
    index: &'a Index,
    query: &'a Query,
    /// Records at or above this index have been scanned.
    below: u64,
    /// Matches that have not been returned yet, newest last.
    matches: Vec<Record>,
}

impl LogScan<'_> {
    /// Scans until it finds a match, reaches the start of the log, or exhausts the budget.
    fn advance(&mut self, budget: &mut ScanBudget) -> Result<(), ReadError> {
        while self.matches.is_empty() && self.below > 0 && budget.blocks > 0 && budget.records > 0 {
            let block = (self.below - 1) / AUDIT_INDEX_BLOCK;
            let start = block * AUDIT_INDEX_BLOCK;
            budget.blocks -= 1;
            let candidates = self.index.get(self.name, block).map(|summary| summary.candidates(self.query));
            let (first, last) = match &candidates {
                None => (start, self.below - 1),
                Some(positions) => match (positions.first(), positions.last()) {
                    (Some(first), Some(last)) => {
                        (start + u64::from(*first), (start + u64::from(*last)).min(self.below - 1))
                    }
                    _ => {
                        self.below = start;
                        continue;
                    }
                },
            };
            if first <= last {
                budget.records = budget.records.saturating_sub(last + 1 - first);
                let matches = &mut self.matches;
                self.log.records(first, last + 1, |record| {
                    if self.query.matches(&record) {
                        matches.push(record);
                    }
                    true
                })?;
            }
            self.below = start;
        }
        Ok(())
    }

    /// Returns true if the scan ran out of budget before it found a match.
    fn is_incomplete(&self) -> bool {
        self.matches.is_empty() && self.below > 0
    }

    /// Returns the index below which the next page continues.
    fn resume_index(&self) -> u64 {
        self.matches.last().map_or(self.below, |record| record.index + 1)
    }
}

impl PageToken {
    fn encode(&self) -> String {
        URL_SAFE_NO_PAD.encode(postcard::to_stdvec(self).unwrap_or_default())
    }

    fn decode(text: &str, query: &Query) -> Result<Self, ReadError> {
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| ReadError::InvalidPageToken)?;
        let token: Self = postcard::from_bytes(&bytes).map_err(|_| ReadError::InvalidPageToken)?;
        let is_valid = token.version == 1 && token.query == query.digest();
        is_valid.then_some(token).ok_or(ReadError::InvalidPageToken)
    }
}

/// Fuzzing entry point: returns true if `text` is a valid page token for `query`.
pub(super) fn is_token(text: &str, query: &Query) -> bool {
    PageToken::decode(text, query).is_ok()
}

/// Fuzzing entry point: returns a valid page token for `query`.
pub(super) fn some_token(query: &Query) -> String {
    PageToken { version: 1, query: query.digest(), below: [(LogName::Cluster, 7)].into() }.encode()
}
