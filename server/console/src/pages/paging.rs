//! Paging and searching in lists.
//!
//! The API's page tokens only lead forward, so the URL carries the tokens of the latest pages for the way back.

use super::context::Context;
use super::failure::Failure;
use super::view::{Pager, Part};

/// The number of rows on one page.
pub(crate) const PAGE_SIZE: i32 = 50;

/// Maximum size of the earlier tokens in a URL. Beyond them, only the first page can be reached.
const TRAIL_BYTES_MAX: usize = 1_500;

/// Maximum number of calls for one page. Each call scans a bounded number of items (docs/spec/filter.md).
const CALLS_MAX: usize = 10;

/// One page of a list.
pub(crate) struct Listing<T> {
    pub(crate) items: Vec<T>,
    /// The token of the next page. Empty on the last page.
    pub(crate) next: String,
}

impl<T> Listing<T> {
    /// Fetches the requested page, and skips a bounded number of empty pages. `list` takes a page token.
    pub(crate) async fn fetch<F>(context: &Context, list: impl Fn(String) -> F) -> Result<Self, Failure>
    where
        F: Future<Output = Result<Self, Failure>>,
    {
        let mut listing = list(context.param("page").to_owned()).await?;
        for _ in 1..CALLS_MAX {
            if !listing.items.is_empty() || listing.next.is_empty() {
                break;
            }
            listing = list(listing.next.clone()).await?;
        }
        Ok(listing)
    }

    /// Fetches a whole list, or as much of it as a bounded number of calls returns.
    pub(crate) async fn fetch_all<F>(list: impl Fn(String) -> F) -> Result<Self, Failure>
    where
        F: Future<Output = Result<Self, Failure>>,
    {
        let mut all = Self { items: Vec::new(), next: String::new() };
        for _ in 0..CALLS_MAX {
            let page = list(all.next.clone()).await?;
            all.items.extend(page.items);
            all.next = page.next;
            if all.next.is_empty() {
                break;
            }
        }
        Ok(all)
    }

    /// Returns the table of the items, with links to other pages. `empty` is shown if the whole list has no items.
    pub(crate) fn parts(&self, context: &Context, table: impl FnOnce(&[T]) -> Part, empty: Part) -> Vec<Part> {
        let is_first = context.param("page").is_empty();
        let mut parts = vec![if !self.items.is_empty() {
            table(&self.items)
        } else if !self.next.is_empty() {
            Part::empty("No matches so far", "Only a part of the list has been searched. Select Next to continue.", "")
        } else if is_first {
            empty
        } else {
            Part::empty("No more results", "This is the end of the list.", "")
        }];
        if !is_first || !self.next.is_empty() {
            parts.push(Part::Pager(pager(context, &self.next)));
        }
        parts
    }
}

/// Converts the text of a search box to a list filter. Text with an operator is already a filter. Other text matches
/// the part of `field` after `prefix`.
pub(crate) fn search_filter(field: &str, prefix: &str, text: &str) -> String {
    if text.is_empty() || text.contains(['=', '<', '>']) || text.starts_with("labels:") {
        return text.to_owned();
    }
    format!("{field} = {}", quote(&format!("{prefix}*{text}*")))
}

/// Quotes a string for a list filter.
pub(crate) fn quote(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

/// Returns the empty state of a search.
pub(crate) fn no_matches() -> Part {
    Part::empty("No matches", "Nothing matches these filters. Change or clear them.", "")
}

fn pager(context: &Context, next: &str) -> Pager {
    let current = context.param("page");
    let number = if current.is_empty() { 1 } else { context.param("number").parse::<u32>().unwrap_or(2).max(2) };
    let trail: Vec<&str> = context.param("trail").split_whitespace().collect();
    let link = |token: &str, number: u32, trail: &[&str]| {
        let number = number.to_string();
        let trail = trail.join(" ");
        context.url_with(&[("page", token), ("number", number.as_str()), ("trail", trail.as_str())])
    };
    let first = (number > 1).then(|| context.url_with(&[("page", ""), ("number", ""), ("trail", "")]));
    let previous = match trail.split_last() {
        Some((token, earlier)) if number > 2 => Some(link(token, number - 1, earlier)),
        _ => first.clone().filter(|_| number == 2),
    };
    let mut longer: Vec<&str> = trail.iter().copied().chain([current]).filter(|token| !token.is_empty()).collect();
    let mut bytes = 0;
    let fitting = longer.iter().rev().take_while(|token| {
        bytes += token.len() + 1;
        bytes <= TRAIL_BYTES_MAX
    });
    let excess = longer.len() - fitting.count();
    longer.drain(..excess);
    let next = (!next.is_empty()).then(|| link(next, number.saturating_add(1), &longer));
    Pager { number, first, previous, next }
}
