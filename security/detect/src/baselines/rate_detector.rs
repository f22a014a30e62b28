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
/// rebuilt from them when a score is next needed.
#[derive(Default, Serialize, Deserialize)]
pub struct RateDetector {
    seed: u64,
    inputs: VecDeque<f32>,
    #[serde(skip)]
    model: Option<Model>,
}

struct Model {
    forest: Box<dyn RCF + Send + Sync>,
    /// The latest scores, before suppression.
    scores: VecDeque<f32>,
}

impl RateDetector {
    /// Creates a detector whose random cuts are determined by `seed`. The shipped rules use the default seed, 0.
    #[must_use]
    pub fn with_seed(seed: u64) -> Self {
        Self { seed, ..Self::default() }
    }

    /// Returns the score of `value` without learning it. An ordinary value scores about 1 or less, and an outlier up
    /// to 8. The score is 0 if a recent value scored as high, or if too few values have been learned.
    pub fn score(&mut self, value: f64) -> f64 {
        if self.model.is_none() {
            self.model = self.build();
        }
        let Some(model) = &self.model else { return 0.0 };
        let score = model.score(to_point(value));
        if model.scores.iter().all(|earlier| score > *earlier) { f64::from(score) } else { 0.0 }
    }

    /// Learns the next value of the series. This is cheap while no score has been needed.
    pub fn learn(&mut self, value: f64) {
        let point = to_point(value);
        push(&mut self.inputs, point, INPUTS_KEPT);
        self.model = self.model.take().and_then(|model| model.learn(point));
    }

    /// Frees the forest until a score is next needed.
    pub(super) fn shrink(&mut self) {
        self.model = None;
    }

    fn build(&self) -> Option<Model> {
        let mut builder = RCFBuilder::new(1, 1);
        builder.number_of_trees(TREES).tree_capacity(TREE_SIZE).random_seed(self.seed).parallel_enabled(false);
        let mut forest = builder.build_default().ok()?;
        let unscored = self.inputs.len().saturating_sub(SUPPRESSION_WINDOW);
        self.inputs.iter().take(unscored).try_for_each(|point| forest.update(&[*point], 0)).ok()?;
        self.inputs.iter().skip(unscored).copied().try_fold(Model { forest, scores: VecDeque::new() }, Model::learn)
    }
}

impl Model {
    fn score(&self, point: f32) -> f32 {
        self.forest.score(&[point]).unwrap_or_default() as f32
    }

    fn learn(mut self, point: f32) -> Option<Self> {
        let score = self.score(point);
        push(&mut self.scores, score, SUPPRESSION_WINDOW);
        self.forest.update(&[point], 0).ok().map(|()| self)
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
            detector.learn(f64::from(100 + step * 7 % 23));
        }
        detector
    }

    #[test]
    fn outlier_scores_once() {
        let mut detector = trained();
        assert_eq!(detector.score(110.0), 0.0);
        assert!(detector.score(400.0) > 3.0);
        detector.learn(400.0);
        assert_eq!(detector.score(400.0), 0.0);
    }

    #[test]
    fn forest_is_rebuilt_after_loading() {
        let mut detector = trained();
        detector.score(100.0);
        detector.learn(105.0);
        let mut loaded: RateDetector = rmp_serde::from_slice(&rmp_serde::to_vec(&detector).unwrap()).unwrap();
        assert_eq!(loaded.score(400.0), detector.score(400.0));
    }

    #[test]
    fn extreme_values_have_finite_scores() {
        let mut detector = trained();
        for value in [f64::NAN, f64::INFINITY, f64::MIN, 0.0] {
            assert!(detector.score(value).is_finite());
            detector.learn(value);
        }
    }
}
