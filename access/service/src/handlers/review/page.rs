//! One page of results, which ends at a limit on their number, their size or the time that they take.

use std::time::{Duration, Instant};

use kernel::wire::page;
use prost::Message as _;
use proto::access::v1 as wire;
use types::Refusal;

use crate::limits::ACCESS_PAGE_TIME_MAX;

/// The size of the results after which a page ends.
const BYTES_MAX: usize = 1_024 * 1_024;

/// Collects the results for principals or resources, in the order of their positions.
pub(super) struct Page {
    /// The last position of the previous page. Empty for the first page.
    pub(super) after: String,
    size: usize,
    accesses: Vec<wire::Access>,
    bytes: usize,
    /// The time limit counts from the first position, so that every page makes progress.
    started: Option<Instant>,
    /// The last position, once the page is full.
    last: Option<String>,
}

impl Page {
    pub(super) fn new(size: i32, token: &str) -> Result<Self, Refusal> {
        let after = page::parse_token(token, |text| Some(text.to_owned()))?.unwrap_or_default();
        Ok(Self { after, size: page::size(size)?, accesses: Vec::new(), bytes: 0, started: None, last: None })
    }

    /// Adds all results for a position, and returns whether the page has room for more.
    pub(super) fn add(&mut self, position: &str, accesses: Vec<wire::Access>) -> bool {
        self.bytes += accesses.iter().map(wire::Access::encoded_len).sum::<usize>();
        self.accesses.extend(accesses);
        let is_late = is_overdue(*self.started.get_or_insert_with(Instant::now));
        if is_late || self.accesses.len() >= self.size || self.bytes >= BYTES_MAX {
            self.last = Some(position.to_owned());
        }
        self.last.is_none()
    }

    pub(super) fn into_response(self, notes: Vec<String>) -> wire::ListAccessResponse {
        let notes = if self.after.is_empty() { notes } else { Vec::new() };
        wire::ListAccessResponse { accesses: self.accesses, next_page_token: page::token(self.last), notes }
    }
}

/// Returns whether work that began at `started` has taken the time of a page.
pub(super) fn is_overdue(started: Instant) -> bool {
    started.elapsed() >= Duration::from_millis(ACCESS_PAGE_TIME_MAX.0)
}
