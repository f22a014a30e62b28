//! Scores the shipped [`RateDetector`] on a directory in the format of the Numenta Anomaly Benchmark (NAB).
//!
//! Scoring follows Lavin and Ahmad, "Evaluating Real-time Anomaly Detection Algorithms", 2015, with the standard
//! profile. The detector sees each value once, in order, and never the labels.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use detect::baselines::RateDetector;

/// The cost of a false positive. A detected window earns at most 1, and a missed one costs 1.
const FALSE_POSITIVE_WEIGHT: f64 = 0.11;
/// The first 15% of a series, up to this many rows, is not scored.
const PROBATION_MAX: usize = 750;

/// The arguments of `bench-detection nab`.
#[derive(clap::Args)]
pub(crate) struct NabArgs {
    /// A directory with data/**/*.csv and labels/combined_windows.json.
    directory: PathBuf,
    /// How many forest seeds to score, starting with the shipped seed 0.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
}

/// One file, with the rows of its labeled anomalies in order.
struct Series {
    values: Vec<f64>,
    windows: Vec<RangeInclusive<usize>>,
}

/// The result at the best threshold.
#[derive(Clone, Copy)]
struct Score {
    /// 0 for a detector that never reports, and 100 for a perfect one.
    normalized: f64,
    threshold: f64,
    detected: usize,
    false_positives: usize,
}

/// Prints the score for each seed, and their spread.
pub(crate) fn run(args: &NabArgs) -> Result<(), String> {
    let corpus = load(&args.directory)?;
    let windows: usize = corpus.iter().map(|series| series.windows.len()).sum();
    if windows == 0 {
        return Err(format!("{} has no labeled windows, so there is nothing to score", args.directory.display()));
    }
    println!("NAB standard profile: {} series, {windows} windows", corpus.len());
    let mut results = Vec::new();
    for seed in 0..args.seeds {
        let detect = |series: &Series| {
            let mut detector = RateDetector::with_seed(seed);
            let step = |value: &f64| {
                let score = detector.score(*value);
                detector.learn(*value);
                score
            };
            series.values.iter().map(step).collect()
        };
        let Score { normalized, threshold, detected, false_positives } = optimize(&corpus, detect);
        let shipped = if seed == 0 { " (shipped)" } else { "" };
        println!(
            "seed {seed}: {normalized:.1} at threshold {threshold:.2}, {detected} windows detected, \
             {false_positives} false positives{shipped}"
        );
        results.push(normalized);
    }
    let mean = results.iter().sum::<f64>() / results.len() as f64;
    let (low, high) = results.iter().fold((f64::MAX, f64::MIN), |(low, high), score| (score.min(low), score.max(high)));
    println!("mean {mean:.1}, from {low:.1} to {high:.1}");
    Ok(())
}

/// Finds the one threshold that scores best over the whole corpus.
fn optimize(corpus: &[Series], detect: impl Fn(&Series) -> Vec<f64>) -> Score {
    // Each scored row: the detector's output, the reward for reporting it, and its window.
    let mut rows = Vec::new();
    let mut best_rewards = BTreeMap::new();
    for (file, series) in corpus.iter().enumerate() {
        let probation = (series.values.len() * 15 / 100).min(PROBATION_MAX);
        for (row, output) in detect(series).into_iter().enumerate().skip(probation) {
            let (reward, window) = reward(&series.windows, row);
            let window = window.map(|start| (file, start));
            best_rewards.extend(window.map(|window| (window, None::<f64>)));
            rows.push((output, reward, window));
        }
    }
    rows.sort_by(|a, b| b.0.total_cmp(&a.0));
    let null = -(best_rewards.len() as f64);
    let perfect = corpus.iter().map(|series| series.windows.len()).sum::<usize>() as f64;
    let mut best = Score { normalized: 0.0, threshold: f64::INFINITY, detected: 0, false_positives: 0 };
    let mut current = best;
    let mut raw = null;
    for equal in rows.chunk_by(|a, b| a.0 == b.0) {
        for (output, reward, window) in equal {
            current.threshold = *output;
            if let Some(earned) = window.and_then(|window| best_rewards.get_mut(&window)) {
                let before = earned.unwrap_or(-1.0);
                current.detected += usize::from(earned.is_none());
                raw += *earned.insert(before.max(*reward)) - before;
            } else {
                current.false_positives += 1;
                raw += reward;
            }
        }
        current.normalized = 100.0 * (raw - null) / (perfect - null);
        if current.normalized > best.normalized {
            best = current;
        }
    }
    best
}

/// Returns the reward for reporting a row, and the start of the window that contains it.
fn reward(windows: &[RangeInclusive<usize>], row: usize) -> (f64, Option<usize>) {
    let Some(window) = windows.iter().rfind(|window| *window.start() <= row) else {
        return (-FALSE_POSITIVE_WEIGHT, None);
    };
    let start = *window.start();
    let end = *window.end();
    if row <= end {
        let position = -((end - row + 1) as f64) / (end - start + 1) as f64;
        (scaled_sigmoid(position) / scaled_sigmoid(-1.0), Some(start))
    } else {
        (FALSE_POSITIVE_WEIGHT * scaled_sigmoid((row - end) as f64 / (end - start) as f64), None)
    }
}

/// `position` is in window lengths after the end of a window.
fn scaled_sigmoid(position: f64) -> f64 {
    if position > 3.0 { -1.0 } else { 2.0 / (1.0 + (5.0 * position).exp()) - 1.0 }
}

fn load(directory: &Path) -> Result<Vec<Series>, String> {
    let data = directory.join("data");
    let path = directory.join("labels/combined_windows.json");
    let labels: BTreeMap<PathBuf, Vec<[String; 2]>> =
        serde_json::from_str(&read(&path)?).map_err(|error| format!("{}: {error}", path.display()))?;
    let mut corpus = Vec::new();
    let mut paths = vec![data.clone()];
    while let Some(path) = paths.pop() {
        let fail = |problem: String| format!("{}: {problem}", path.display());
        if path.is_dir() {
            for entry in path.read_dir().map_err(|error| fail(error.to_string()))? {
                paths.push(entry.map_err(|error| fail(error.to_string()))?.path());
            }
        } else if path.extension().is_some_and(|extension| extension == "csv") {
            let windows = path.strip_prefix(&data).ok().and_then(|name| labels.get(name));
            let windows = windows.ok_or_else(|| fail("add this file to labels/combined_windows.json".to_owned()))?;
            corpus.push(parse(&read(&path)?, windows).map_err(fail)?);
        }
    }
    Ok(corpus)
}

fn read(path: &Path) -> Result<String, String> {
    std::fs::read_to_string(path).map_err(|error| format!("cannot read {}: {error}", path.display()))
}

fn parse(csv: &str, labels: &[[String; 2]]) -> Result<Series, String> {
    // Labels have fractions of a second, and rows usually do not.
    let seconds = |time: &str| time.split('.').next().unwrap_or_default().to_owned();
    let mut times = Vec::new();
    let mut values = Vec::new();
    for (number, line) in (1..).zip(csv.lines()).skip(1).filter(|(_, line)| !line.trim().is_empty()) {
        let row = line.split_once(',').and_then(|(time, value)| Some((time, value.trim().parse::<f64>().ok()?)));
        let (time, value) = row.ok_or_else(|| format!("line {number} must be `timestamp,value`"))?;
        times.push(seconds(time));
        values.push(value);
    }
    let find = |label: &str| {
        let time = seconds(label);
        times.iter().position(|row| *row == time).ok_or_else(|| format!("no row has the labeled time {label}"))
    };
    let mut windows =
        labels.iter().map(|[start, end]| Ok(find(start)?..=find(end)?)).collect::<Result<Vec<_>, String>>()?;
    if windows.iter().any(RangeInclusive::is_empty) {
        return Err("a labeled window ends before it starts".to_owned());
    }
    windows.sort_by_key(|window| *window.start());
    Ok(Series { values, windows })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Scores 1,000 rows with two windows. The listed rows have an output, and all others have 0.
    fn score(outputs: &[(usize, f64)]) -> String {
        let mut series = Series { values: vec![0.0; 1_000], windows: vec![300..=309, 600..=609] };
        outputs.iter().for_each(|(row, output)| series.values[*row] = *output);
        format!("{:.2}", optimize(&[series], |series| series.values.clone()).normalized)
    }

    #[test]
    fn scores_as_nab_does() {
        assert_eq!(score(&[]), "0.00");
        assert_eq!(score(&[(300, 1.0), (600, 1.0)]), "100.00");
        // Only the earliest report in a window counts, and none in the probation period.
        assert_eq!(score(&[(149, 1.0), (300, 1.0), (305, 1.0)]), "50.00");
        // The last row of a window earns tanh(0.25) / tanh(2.5) = 0.2482.
        assert_eq!(score(&[(309, 1.0)]), "31.21");
        // A false positive costs 0.11, or 0.11 * tanh(2.5 / 9) = 0.0298 just after a window.
        assert_eq!(score(&[(150, 1.0), (300, 1.0)]), "47.25");
        assert_eq!(score(&[(300, 1.0), (310, 1.0)]), "49.26");
    }

    #[test]
    fn threshold_is_optimized() {
        assert_eq!(score(&[(300, 3.0), (500, 2.0), (600, 1.5), (900, 1.0)]), "97.25");
    }

    #[test]
    fn labels_must_match_rows() {
        let csv = "timestamp,value\n2014-01-01 00:00:00,1\n2014-01-01 00:05:00,2.5\n";
        let label = |end: &str| [["2014-01-01 00:00:00.000000".to_owned(), end.to_owned()]];
        assert_eq!(parse(csv, &label("2014-01-01 00:05:00.000000")).unwrap().windows, [0..=1]);
        assert!(parse(csv, &label("2014-01-01 00:06:00.000000")).is_err());
    }
}
