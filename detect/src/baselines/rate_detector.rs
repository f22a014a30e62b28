//! The [`RateDetector`]: a random cut forest over a series of aggregates, with suppression of repeated scores.

use std::collections::VecDeque;

use rcflib::rcf::{RCF, RCFBuilder, RCFOptionsBuilder};
use serde::{Deserialize, Serialize};

const TREES: usize = 50;
const TREE_SIZE: usize = 256;
/// A score is suppressed unless it exceeds this many preceding scores. It is a fifth of NAB's longest probation.
const SUPPRESSION_WINDOW: usize = 150;
/// The number of values that a checkpoint keeps: a day of minutes.
const INPUTS_KEPT: usize = 1_440;
/// Larger values are clamped, so that the forest's sums of ranges stay finite.
const VALUE_MAX: f64 = 1e30;

/// Scores each value of a series against the values before it (Guha et al., "Robust Random Cut Forest Based Anomaly
/// Detection on Streams", 2016).
///
/// The same seed and values give the same scores. Serialization keeps only the latest values, and the forest is
/// rebuilt from them on its next use.
#[derive(Default, Serialize, Deserialize)]
pub struct RateDetector {
    seed: u64,
    inputs: VecDeque<f32>,
    scores: VecDeque<f32>,
    #[serde(skip)]
    forest: Option<Box<dyn RCF + Send + Sync>>,
}

impl RateDetector {
    /// Creates a detector whose random cuts are determined by `seed`. The shipped rules use the default seed, 0.
    #[must_use]
    pub fn with_seed(seed: u64) -> Self {
        Self { seed, ..Self::default() }
    }

    /// Returns the score of `value`, and then learns it.
    pub fn observe(&mut self, value: f64) -> f64 {
        let point = to_point(value);
        let score = self.raw_score(point);
        let suppressed = self.suppress(score);
        if self.forest().is_some_and(|forest| forest.update(&[point], 0).is_err()) {
            self.forest = None;
        }
        push(&mut self.inputs, point, INPUTS_KEPT);
        push(&mut self.scores, score, SUPPRESSION_WINDOW);
        suppressed
    }

    /// Returns the score of `value` without learning it. An ordinary value scores about 1 or less, and an outlier up
    /// to 8. The score is 0 if a recent value scored as high, or if too few values have been learned.
    pub fn score(&mut self, value: f64) -> f64 {
        let score = self.raw_score(to_point(value));
        self.suppress(score)
    }

    fn raw_score(&mut self, point: f32) -> f32 {
        self.forest().and_then(|forest| forest.score(&[point]).ok()).unwrap_or_default() as f32
    }

    fn suppress(&self, score: f32) -> f64 {
        if self.scores.iter().all(|earlier| score > *earlier) { f64::from(score) } else { 0.0 }
    }

    fn forest(&mut self) -> Option<&mut Box<dyn RCF + Send + Sync>> {
        if self.forest.is_none() {
            let mut builder = RCFBuilder::new(1, 1);
            builder.number_of_trees(TREES).tree_capacity(TREE_SIZE).random_seed(self.seed).parallel_enabled(false);
            let mut forest = builder.build_default().ok()?;
            self.inputs.iter().try_for_each(|point| forest.update(&[*point], 0)).ok()?;
            self.forest = Some(forest);
        }
        self.forest.as_mut()
    }
}

impl std::fmt::Debug for RateDetector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RateDetector").field("seed", &self.seed).finish_non_exhaustive()
    }
}

fn to_point(value: f64) -> f32 {
    if value.is_nan() { 0.0 } else { value.clamp(-VALUE_MAX, VALUE_MAX) as f32 }
}

fn push(values: &mut VecDeque<f32>, value: f32, max: usize) {
    if values.len() >= max {
        values.pop_front();
    }
    values.push_back(value);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trained() -> RateDetector {
        let mut detector = RateDetector::default();
        for step in 0..300 {
            detector.observe(f64::from(100 + step * 7 % 23));
        }
        detector
    }

    #[test]
    fn outlier_scores_once() {
        let mut detector = trained();
        assert_eq!(detector.score(110.0), 0.0);
        assert!(detector.observe(400.0) > 3.0);
        assert_eq!(detector.observe(400.0), 0.0);
    }

    #[test]
    fn forest_is_rebuilt_after_loading() {
        let mut detector = trained();
        let mut loaded: RateDetector = rmp_serde::from_slice(&rmp_serde::to_vec(&detector).unwrap()).unwrap();
        assert_eq!(loaded.score(400.0), detector.score(400.0));
    }

    #[test]
    fn extreme_values_have_finite_scores() {
        let mut detector = trained();
        for value in [f64::NAN, f64::INFINITY, f64::MIN, 0.0] {
            assert!(detector.observe(value).is_finite());
        }
    }
}
