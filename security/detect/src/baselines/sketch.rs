//! The [`Sketch`], which estimates the number of distinct items in 128 bytes.

use serde::{Deserialize, Serialize};

const REGISTERS: usize = 128;

/// Counts distinct items by merging the HyperLogLog sketches (Flajolet et al., 2007) in audit records
/// (docs/spec/audit.md §2.1). The standard error is 9%. The items of a record without a sketch all count as distinct.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Sketch {
    /// Empty until the first sketch.
    registers: Vec<u8>,
    /// The number of registers that are not zero, and the sum of 2^-rank over them. These save a pass for each item.
    filled: u8,
    weight: f64,
    estimate: u64,
    /// The items, including repeated ones, of the records with and without a sketch.
    sketched: u64,
    unsketched: u64,
}

impl Sketch {
    pub(super) fn add(&mut self, items: u64, sketch: Option<&str>) {
        let Some(sketch) = sketch else {
            self.unsketched = self.unsketched.saturating_add(items);
            return;
        };
        self.sketched = self.sketched.saturating_add(items);
        self.registers.resize(REGISTERS, 0);
        // This builds 2^-rank from its exponent. Ranks are below 32, so the sum has no rounding error.
        let weight = |rank: u8| if rank == 0 { 0.0 } else { f64::from_bits((1_023 - u64::from(rank)) << 52) };
        let mut is_changed = false;
        for digits in sketch.as_bytes().as_chunks::<3>().0 {
            let [high, low, rank] = digits.map(|digit| char::from(digit).to_digit(32).unwrap_or_default());
            if let Some(old) = self.registers.get_mut((high * 16 + low) as usize).filter(|old| **old < rank as u8) {
                self.filled = self.filled.saturating_add(u8::from(*old == 0));
                self.weight += weight(rank as u8) - weight(*old);
                *old = rank as u8;
                is_changed = true;
            }
        }
        if is_changed {
            self.estimate = self.estimate.max(self.compute());
        }
    }

    pub(super) fn distinct(&self) -> u64 {
        self.estimate.min(self.sketched).saturating_add(self.unsketched)
    }

    /// Returns the number of items, including repeated ones.
    pub(super) const fn items(&self) -> u64 {
        self.sketched.saturating_add(self.unsketched)
    }

    fn compute(&self) -> u64 {
        let size = REGISTERS as f64;
        let empty = REGISTERS as f64 - f64::from(self.filled);
        let raw = 0.7213 / (1.0 + 1.079 / size) * size * size / (self.weight + empty);
        (if raw <= 2.5 * size && empty > 0.0 { size * (size / empty).ln() } else { raw }).round() as u64
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{WEB, record, sketch_of};

    fn add_batch(sketch: &mut Sketch, details: serde_json::Value) {
        let event = record(0, WEB, "CryptoService.BatchDecrypt", "", "", details);
        sketch.add(event.successes(), event.text("sketch"));
    }

    #[test]
    fn estimates_distinct_items() {
        for count in [1, 20, 300, 10_000] {
            let mut sketch = Sketch::default();
            for _ in 0..2 {
                add_batch(&mut sketch, json!({"items": count, "sketch": sketch_of(0..count)}));
            }
            assert!(sketch.distinct().abs_diff(count) <= count / 4, "{count}: {}", sketch.distinct());
            assert_eq!(sketch.items(), 2 * count);
        }
    }

    #[test]
    fn successful_items_without_a_sketch_are_distinct() {
        let mut sketch = Sketch::default();
        add_batch(&mut sketch, json!({"items": 7}));
        add_batch(&mut sketch, json!({"items": 200, "reasons": "a:INVALID_CIPHERTEXT", "versions": "1:2 3:1"}));
        add_batch(&mut sketch, json!({"items": 200, "reasons": "a:INVALID_CIPHERTEXT"}));
        assert_eq!(sketch.distinct(), 10);
    }
}
