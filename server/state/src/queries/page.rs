//! Pagination of lists.

use std::ops::Bound;

use types::NamespaceName;

type KeyRange<K> = (Bound<K>, Bound<K>);

/// One page of a list, with the cursor for the next page.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Page<T, K> {
    /// The items, in order.
    pub items: Vec<T>,
    /// Key of the last item, if more items follow. The next page starts after it.
    pub next: Option<K>,
}

impl<T, K> Page<T, K> {
    /// Applies `f` to each item, keeping the cursor.
    #[must_use]
    pub fn map<U>(self, f: impl FnMut(T) -> U) -> Page<U, K> {
        Page { items: self.items.into_iter().map(f).collect(), next: self.next }
    }
}

/// Collects a page of up to `size` items, treating a size of zero as one. `key` returns an item's cursor.
pub fn page<T, K>(items: impl Iterator<Item = T>, size: usize, key: impl Fn(&T) -> K) -> Page<T, K> {
    let mut items = items.fuse();
    let page_items: Vec<T> = items.by_ref().take(size.max(1)).collect();
    let next = if items.next().is_some() { page_items.last().map(key) } else { None };
    Page { items: page_items, next }
}

/// Returns the range of keys after `after`, or the full range if it is `None`.
pub(crate) fn range_after<K: Clone>(after: Option<&K>) -> KeyRange<K> {
    (after.cloned().map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)
}

/// Returns the range that starts at a namespace's first row after `after`. It continues into later namespaces.
pub(crate) fn namespace_range<N: Clone, E>(
    namespace: &NamespaceName,
    after: Option<&N>,
    parse: fn(&str) -> Result<N, E>,
) -> KeyRange<(NamespaceName, N)> {
    let start = match after {
        Some(after) => Bound::Excluded(after.clone()),
        // `a` sorts before every other valid name.
        None => parse("a").map_or(Bound::Unbounded, Bound::Included),
    };
    (start.map(|name| (namespace.clone(), name)), Bound::Unbounded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_page_has_no_cursor() {
        let page_of = |n: u32, size| page(0..n, size, |n| *n);
        assert_eq!(page_of(0, 2), Page { items: vec![], next: None });
        assert_eq!(page_of(2, 2), Page { items: vec![0, 1], next: None });
        assert_eq!(page_of(3, 2), Page { items: vec![0, 1], next: Some(1) });
        assert_eq!(page_of(3, 0), Page { items: vec![0], next: Some(0) });
    }
}
