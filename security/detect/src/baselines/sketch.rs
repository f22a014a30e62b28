//! The [`Sketch`], which estimates the number of distinct values in 128 bytes.

use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

const REGISTERS: usize = 128;

/// A HyperLogLog sketch (Flajolet et al., 2007) with a standard error of 9%.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Sketch {
    /// Empty until the first value.
    registers: Vec<u8>,
    estimate: u64,
}

impl Sketch {
    pub(super) fn extend(&mut self, values: &[u64]) {
        let mut is_changed = false;
        for value in values {
            self.registers.resize(REGISTERS, 0);
            let hash = SipHasher13::new().hash(&value.to_le_bytes());
            let rank = hash.leading_zeros() as u8 + 1;
            if let Some(register) = self.registers.get_mut(hash as usize % REGISTERS).filter(|old| **old < rank) {
                *register = rank;
                is_changed = true;
            }
        }
        if is_changed {
            self.estimate = self.estimate.max(self.compute());
        }
    }

    pub(super) const fn estimate(&self) -> u64 {
        self.estimate
    }

    fn compute(&self) -> u64 {
        let size = REGISTERS as f64;
        let sum: f64 = self.registers.iter().map(|rank| 1.0 / (1_u64 << (*rank).min(62)) as f64).sum();
        let empty = self.registers.iter().filter(|rank| **rank == 0).count() as f64;
        let raw = 0.7213 / (1.0 + 1.079 / size) * size * size / sum;
        (if raw <= 2.5 * size && empty > 0.0 { size * (size / empty).ln() } else { raw }).round() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimates_distinct_values() {
        for count in [0, 1, 20, 300, 10_000] {
            let (mut sketch, values) = (Sketch::default(), Vec::from_iter(0..count));
            sketch.extend(&values);
            sketch.extend(&values);
            assert!(sketch.estimate().abs_diff(count) <= count / 4, "{count}: {}", sketch.estimate());
        }
    }
}
