//! Pagination and filter options for list commands.

use std::future::Future;

use chancery_client::Error;
use clap::Args;

/// Number of items requested per page, which is the server's maximum.
pub const PAGE_SIZE: i32 = 1_000;

/// The `--filter` option of list commands.
#[derive(Args, Debug, Default)]
pub struct FilterArgs {
    /// Only list items that match, for example 'labels.env = prod AND enabled = true'; the fields are those of `-o
    /// json`
    #[arg(long, value_name = "FILTER", default_value = "", hide_default_value = true)]
    pub filter: String,
}

/// The `--filter` option of commands that select keys but print different fields than `key list`.
#[derive(Args, Debug)]
pub struct KeyFilterArgs {
    /// Only include keys that match, for example 'labels.env = prod'; the fields are those of `key list -o json`
    #[arg(long, value_name = "FILTER", default_value = "", hide_default_value = true)]
    filter: String,
}

impl From<&KeyFilterArgs> for FilterArgs {
    fn from(KeyFilterArgs { filter }: &KeyFilterArgs) -> Self {
        Self { filter: filter.clone() }
    }
}

/// Fetches all pages of a list. `fetch` takes a page token, initially empty, and returns the items and the next token.
///
/// # Errors
/// Returns the first error from `fetch`.
pub async fn fetch_all_pages<T, F, U>(fetch: F) -> Result<Vec<T>, Error>
where
    F: Fn(String) -> U,
    U: Future<Output = Result<(Vec<T>, String), Error>>,
{
    let (mut items, mut token) = (Vec::new(), String::new());
    loop {
        let (page, next) = fetch(token.clone()).await?;
        items.extend(page);
        // Also stop on a repeated token, which would otherwise loop forever.
        if next.is_empty() || next == token {
            return Ok(items);
        }
        token = next;
    }
}
