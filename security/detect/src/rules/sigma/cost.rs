//! Estimates the compiled size of the values in a rule, before they are compiled.
//!
//! The regex library limits each pattern to 10 MB, but a file can hold thousands of patterns.

use std::str::Chars;

use rsigma_parser::Modifier;

/// Maximum total cost of one file. A plain character in a pattern costs 1.
pub(super) const FILE_COST_MAX: u64 = 20_000;
/// The cost of any pattern, for the search engines that are built for it.
const PATTERN_COST: u64 = 50;
/// The cost of `\w` or `\p{…}`, which stand for hundreds of Unicode ranges.
const UNICODE_CLASS_COST: u64 = 150;
const CLASS_COST: u64 = 10;

/// Returns the cost of one value of a field. Plain text is free. Returns `None` for a regular expression with syntax
/// that could hide its size, or that means something else in Rust than in Sigma.
pub(super) fn of_value(value: &str, modifiers: &[Modifier]) -> Option<u64> {
    if modifiers.contains(&Modifier::Re) {
        return Some(of_regex(value)?.saturating_add(PATTERN_COST));
    }
    Some(if value.contains(['*', '?']) { PATTERN_COST + value.len() as u64 } else { 0 })
}

/// Multiplies the cost of each item by its counted repetitions.
fn of_regex(pattern: &str) -> Option<u64> {
    // `enclosing` has the cost so far of each open group. `last` is that of the item that `{n}` would repeat.
    let mut enclosing = Vec::new();
    let mut total = 0_u64;
    let mut last = 0_u64;
    let mut chars = pattern.chars();
    while let Some(c) = chars.next() {
        last = match c {
            '(' => {
                if let Some(rest) = chars.as_str().strip_prefix('?') {
                    // A group's name can contain `[`, and the `x` flag hides spaces and comments.
                    let header = rest.split([':', ')', '>']).next().unwrap_or_default();
                    if header.contains('[') || (header.contains('x') && !header.contains('<')) {
                        return None;
                    }
                }
                enclosing.push(std::mem::take(&mut total));
                0
            }
            ')' if !enclosing.is_empty() => {
                std::mem::replace(&mut total, enclosing.pop().unwrap_or_default()).saturating_add(1)
            }
            '{' => {
                let bounds: String = chars.by_ref().take_while(|c| *c != '}').collect();
                let count = bounds.split(',').filter_map(|bound| bound.trim().parse::<u64>().ok()).max();
                total = total.saturating_sub(last);
                last.saturating_mul(count.unwrap_or(1).max(1))
            }
            // A repetition can itself be repeated.
            '?' | '*' | '+' => {
                total = total.saturating_sub(last);
                last.saturating_add(1)
            }
            '[' => of_class(&mut chars)?,
            '\\' => of_escape(&mut chars),
            '.' | '^' => CLASS_COST,
            _ => 1,
        };
        total = total.saturating_add(last);
    }
    Some(enclosing.into_iter().fold(total, u64::saturating_add))
}

/// Consumes a class after its `[`. Returns `None` if it contains another `[`, which may or may not open a class,
/// or one of Rust's operators on classes.
fn of_class(chars: &mut Chars<'_>) -> Option<u64> {
    let mut cost = 1;
    // A `]` at the start, even after `^`, is a member.
    for (special, its_cost) in [('^', CLASS_COST), (']', 1)] {
        if let Some(rest) = chars.as_str().strip_prefix(special) {
            *chars = rest.chars();
            cost += its_cost;
        }
    }
    while let Some(c) = chars.next() {
        // Wide ranges are large, and slow to make case-insensitive.
        let is_wide_escape = ["x{", "u", "U", "D", "S"].iter().any(|start| chars.as_str().starts_with(start));
        cost += match c {
            ']' => break,
            '[' => return None,
            '&' | '-' | '~' if chars.as_str().starts_with(c) => return None,
            '\\' => of_escape(chars).max(if is_wide_escape { UNICODE_CLASS_COST } else { 0 }),
            _ if c.is_ascii() => 1,
            _ => UNICODE_CLASS_COST,
        };
    }
    Some(cost)
}

/// Consumes an escape after its backslash, except for a part in braces.
fn of_escape(chars: &mut Chars<'_>) -> u64 {
    match chars.next() {
        Some('p' | 'P') if !chars.as_str().starts_with('{') => {
            chars.next();
            UNICODE_CLASS_COST
        }
        Some('w' | 'W' | 'p' | 'P') => UNICODE_CLASS_COST,
        Some('d' | 'D' | 's' | 'S') => CLASS_COST,
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_repetitions_multiply() {
        assert_eq!(of_regex("ab{3}"), Some(4));
        assert_eq!(of_regex("x(a{10}){2,10}"), Some(111));
        assert_eq!(of_regex(r"\p{Greek}{10}"), Some(1_500));
        assert!(of_regex("^[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}$").unwrap() < 300);
    }

    #[test]
    fn repetition_cannot_be_hidden() {
        for pattern in [r"\w?{200}", r"\pL{200}", r"(\w[)]){200}", r"(\w[^])]){200}", r"[ -\x{10FFFF}]{200}"] {
            assert!(of_regex(pattern).unwrap() > FILE_COST_MAX, "{pattern}");
        }
        for pattern in [r"(?ix)\w {200}", r"(?P<a[>\w){200}", r"[A-[]\w{200}"] {
            assert_eq!(of_regex(pattern), None, "{pattern}");
        }
        assert!(of_regex(r"(?i)(?P<prefix>x)(?:x|[\[\]])+").is_some());
    }
}
