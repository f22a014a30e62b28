//! Searches the logs stored on this node, newest first. The index only rules out records; every result is read from the
//! segment files and matched against the query.

use std::collections::BTreeMap;

use audit::{LogName, Record};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

use crate::PAGE_LEAF_BYTES;
use crate::compressed::CompressedSegment;
use crate::error::ReadError;
use crate::files::{LogReader, Segment, blocks};
use crate::index::Index;
use crate::limits::{AUDIT_BLOCK_RECORDS, AUDIT_SEARCH_RECORDS_MAX, PAGE_SIZE_MAX};
use crate::log::{Log, decode};
use crate::query::{LeafFields, Query};
use crate::summary::Summary;

/// The cost of decoding a record, relative to scanning one.
const DECODE_COST: u64 = 4;

/// One page of search results.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Page {
    /// Matching records, newest first. May be empty even if `next` is set, because each call scans a limited number of
    /// records.
    pub records: Vec<Record>,
    /// The token for the next page, or `None` on the last page.
    pub next: Option<String>,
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
            let size = log.size();
            let below = token.as_ref().map_or(Some(size), |token| token.below.get(&name).copied());
            let below = below.unwrap_or(0).min(size);
            LogScan { name, reader: log.files.reader(), index, query, below, candidates: None, matches: Vec::new() }
        })
        .collect();
    if let Some(log) = query.log.filter(|_| scans.is_empty()) {
        return Err(ReadError::UnknownLog(log));
    }
    let reaches =
        |log: LogName, below: u64| below == 0 || scans.iter().any(|scan| (scan.name, scan.below) == (log, below));
    if let Some((log, _)) = token.iter().flat_map(|token| &token.below).find(|(log, below)| !reaches(**log, **below)) {
        return Err(ReadError::BehindPageToken(*log));
    }
    let mut records = Vec::new();
    let mut bytes = 0;
    while records.len() < page_size.clamp(1, PAGE_SIZE_MAX) && bytes < PAGE_LEAF_BYTES {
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
        bytes += record.to_leaf().len();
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
        let first = segment.range().start;
        let number = (self.below - 1) / AUDIT_BLOCK_RECORDS;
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
