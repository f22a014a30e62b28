//! Searches the logs stored on this node, newest first. The index only rules out records; every result is read from the
//! segment files and matched against the query.

use std::collections::BTreeMap;

use audit::{LogName, Record, has_context, has_subject};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use types::limits::{AUDIT_BLOCK_RECORDS, AUDIT_SEARCH_RECORDS_MAX, PAGE_SIZE_MAX};
use types::{Action, Principal, SubjectHash, Time};

use super::compressed::CompressedSegment;
use super::error::ReadError;
use super::files::{LogReader, Segment, blocks};
use super::index::Index;
use super::log::{Log, decode};
use super::summary::{LeafFields, Summary};

/// The cost of decoding a record, relative to scanning one.
const DECODE_COST: u64 = 4;

/// Search criteria. A record must match all fields that are set.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Query {
    /// The log to search. If `None`, all logs on this node are searched.
    pub log: Option<LogName>,
    /// Matches records of exactly this caller.
    pub principal: Option<Principal>,
    /// Matches records of this action.
    pub action: Option<Action>,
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
    /// Matches records that name this data subject. Subjects are not indexed either.
    pub subject: Option<SubjectHash>,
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
}

impl Query {
    /// Returns whether `record` meets all criteria.
    pub(crate) fn matches(&self, record: &Record) -> bool {
        let (event, principal) = (&record.event, audit::LeafPrincipal(&record.event.principal).to_string());
        let fields = LeafFields {
            at: event.at,
            principal: &principal,
            action: event.action.as_str(),
            resource: event.resource.as_str(),
            outcome: event.outcome.as_str(),
        };
        self.log.is_none_or(|log| log == record.log)
            && self.matches_fields(self.leaf_principal().as_deref(), &fields)
            && self.matches_details(record)
    }

    /// Returns the principal to search for, as leaves spell it.
    pub(super) fn leaf_principal(&self) -> Option<String> {
        self.principal.as_ref().map(|principal| audit::LeafPrincipal(principal).to_string())
    }

    fn matches_details(&self, record: &Record) -> bool {
        self.context.as_ref().is_none_or(|context| has_context(&record.event.detail, context))
            && self.subject.is_none_or(|subject| has_subject(&record.event.detail, subject))
    }

    /// Returns whether a leaf matches all criteria except the log and the details. `principal` is
    /// [`Self::leaf_principal`].
    fn matches_fields(&self, principal: Option<&str>, fields: &LeafFields<'_>) -> bool {
        principal.is_none_or(|principal| principal == fields.principal)
            && self.action.is_none_or(|action| action.as_str() == fields.action)
            && self.resource_prefix.as_ref().is_none_or(|prefix| is_under(fields.resource, prefix))
            && self.from.is_none_or(|from| fields.at >= from)
            && self.until.is_none_or(|until| fields.at < until)
            && self.outcome.is_none_or(|outcome| outcome.as_str() == fields.outcome)
    }

    /// Returns a digest that binds a page token to this query.
    fn digest(&self) -> [u8; 8] {
        let Self { log, principal, action, resource_prefix, from, until, outcome, context, subject } = self;
        let parts = (log, principal, action, resource_prefix, from, until, outcome.map(OutcomeKind::as_str), context);
        let mut encoded = postcard::to_stdvec(&parts).unwrap_or_default();
        encoded.extend(subject.iter().flat_map(|subject| subject.0));
        let digest = crypto::hash::sha256(&encoded);
        digest.first_chunk().copied().unwrap_or_default()
    }
}

/// Returns true if `resource` equals `prefix` or is below it. A prefix with a trailing slash matches only resources
/// below it.
fn is_under(resource: &str, prefix: &str) -> bool {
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
    let mut budget = AUDIT_SEARCH_RECORDS_MAX;
    let mut scans: Vec<LogScan<'_>> = logs
        .filter(|(name, _)| query.log.is_none_or(|log| log == *name))
        .map(|(name, log)| {
            let size = log.head().size;
            let below = token.as_ref().map_or(Some(size), |token| token.below.get(&name).copied());
            let below = below.unwrap_or(0).min(size);
            LogScan { name, reader: log.files.reader(), index, query, below, candidates: None, matches: Vec::new() }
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

/// A backward scan of one log.
struct LogScan<'a> {
    name: LogName,
    reader: LogReader<'a>,
    index: &'a Index,
    query: &'a Query,
    /// Records at or above this index have been scanned.
    below: u64,
    /// The first index of the current compressed segment, and whether each of its blocks may contain a match.
    candidates: Option<(u64, Vec<bool>)>,
    /// Matches that have not been returned yet, newest last.
    matches: Vec<Record>,
}

impl LogScan<'_> {
    /// Scans until it finds a match, reaches the start of the log, or has used `budget`, which counts records. Skips
    /// pruned and missing records.
    fn advance(&mut self, budget: &mut u64) -> Result<(), ReadError> {
        while self.matches.is_empty() && self.below > 0 && *budget > 0 {
            let pruned = self.reader.files.pruned();
            let segment = self.reader.files.segment_at_or_before(self.below - 1).filter(|_| self.below > pruned);
            let Some(segment) = segment else {
                self.below = 0;
                break;
            };
            let range = segment.range();
            self.below = self.below.min(range.end);
            if self.below == range.start {
                continue;
            }
            self.below = match self.scan_block(&segment, pruned, budget) {
                Ok(block_start) => block_start,
                Err(ReadError::Pruned { .. } | ReadError::Missing { .. }) => range.start,
                Err(error) => return Err(error),
            };
        }
        Ok(())
    }

    /// Collects the matches in the block that ends at `self.below`, and returns the index at which that block starts.
    fn scan_block(&mut self, segment: &Segment, pruned: u64, budget: &mut u64) -> Result<u64, ReadError> {
        let (first, number) = (segment.range().start, (self.below - 1) / AUDIT_BLOCK_RECORDS);
        let start = first.max(number * AUDIT_BLOCK_RECORDS);
        if let Segment::Compressed(segment) = segment {
            if self.candidates.as_ref().is_none_or(|(current, _)| *current != first) {
                self.candidates = Some((first, self.summary(segment, budget)?.candidates(self.query)));
            }
            let position = usize::try_from(number - first / AUDIT_BLOCK_RECORDS).unwrap_or(usize::MAX);
            if self.candidates.as_ref().is_some_and(|(_, blocks)| blocks.get(position) == Some(&false)) {
                *budget = budget.saturating_sub(1);
                return Ok(start);
            }
        }
        let block = self.reader.block(start, self.below)?;
        *budget = budget.saturating_sub(block.leaves.len() as u64);
        let principal = self.query.leaf_principal();
        for (index, leaf) in (start..).zip(&block.leaves).filter(|(index, _)| *index >= pruned) {
            // A leaf that cannot be scanned is passed on, so that decoding reports it.
            if LeafFields::scan(leaf).is_none_or(|fields| self.query.matches_fields(principal.as_deref(), &fields)) {
                let record = decode(self.name, index, leaf)?;
                *budget = budget.saturating_sub(DECODE_COST);
                if self.query.matches_details(&record) {
                    self.matches.push(record);
                }
            }
        }
        Ok(start)
    }

    /// Returns the summary of a segment. Builds and stores it if the index does not have it.
    fn summary(&mut self, segment: &CompressedSegment, budget: &mut u64) -> Result<Summary, ReadError> {
        if let Some(summary) = self.index.get(self.name, segment) {
            return Ok(summary);
        }
        let mut summary = Summary::default();
        for block in blocks(segment.first..segment.end) {
            summary.push(&self.reader.block(block.start, block.end)?);
        }
        *budget = budget.saturating_sub(segment.end - segment.first);
        self.index.put(self.name, segment, &summary);
        Ok(summary)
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
