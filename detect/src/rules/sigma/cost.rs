//! Estimates the compiled size of the values in a rule, before they are compiled.
//!
//! The regex library limits each pattern to 10 MB, but a file can hold thousands of patterns.

use rsigma_parser::Modifier;

/// Maximum total cost of one file. A plain character in a pattern costs 1.
pub(super) const FILE_COST_MAX: u64 = 20_000;
/// The cost of any pattern, for the search engines that are built for it.
const PATTERN_COST: u64 = 50;
/// The cost of `\w` or `\p{…}`, which stand for hundreds of Unicode ranges.
const UNICODE_CLASS_COST: u64 = 150;
const CLASS_COST: u64 = 10;

/// Returns the cost of one value of a field. Plain text is free.
pub(super) fn of_value(value: &str, modifiers: &[Modifier]) -> u64 {
    if modifiers.contains(&Modifier::Re) {
        return of_regex(value).saturating_add(PATTERN_COST);
    }
    let length = value.len() as u64;
    let pattern = if value.contains(['*', '?']) { PATTERN_COST + length } else { 0 };
    if !modifiers.contains(&Modifier::WindAsh) {
        return pattern;
    }
    // Each dash is replaced in five ways.
    let variants = value.matches('-').fold(1, |variants: u64, _| variants.saturating_mul(5));
    variants.saturating_mul(1 + length / 8).saturating_add(pattern)
}

/// Multiplies the cost of each item by its counted repetitions.
fn of_regex(pattern: &str) -> u64 {
    // `enclosing` has the cost so far of each open group or class. `last` is that of the item that `{n}` would repeat.
    let (mut enclosing, mut total, mut last) = (Vec::new(), 0_u64, 0_u64);
    let mut chars = pattern.chars();
    while let Some(c) = chars.next() {
        last = match c {
            '(' | '[' => {
                enclosing.push(std::mem::take(&mut total));
                0
            }
            ')' | ']' if !enclosing.is_empty() => {
                std::mem::replace(&mut total, enclosing.pop().unwrap_or_default()).saturating_add(1)
            }
            '{' => {
                let bounds: String = chars.by_ref().take_while(|c| *c != '}').collect();
                let count = bounds.split(',').filter_map(|bound| bound.trim().parse::<u64>().ok()).max();
                total = total.saturating_sub(last);
                last.saturating_mul(count.unwrap_or(1).max(1))
            }
            '\\' => match chars.next() {
                Some('w' | 'W' | 'p' | 'P') => UNICODE_CLASS_COST,
                Some('d' | 'D' | 's' | 'S') => CLASS_COST,
                _ => 1,
            },
            '.' | '^' => CLASS_COST,
            _ => 1,
        };
        total = total.saturating_add(last);
    }
    enclosing.into_iter().fold(total, u64::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_repetitions_multiply() {
        assert_eq!(of_regex("ab{3}"), 4);
        assert_eq!(of_regex("x(a{10}){2,10}"), 111);
        assert_eq!(of_regex(r"\p{Greek}{10}"), 1_500);
        assert!(of_regex("^[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}$") < 300);
    }
}
