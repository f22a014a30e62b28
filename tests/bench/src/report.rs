//! Writes benchmark results to stdout, target/bench.json and docs/BENCHMARKS.md.

use std::fmt::Write;
use std::path::Path;

use serde::Serialize;

use crate::{BenchConfig, BoxError};

/// The lines that enclose this program's section of the Markdown report.
const SECTION_START: &str = "<!-- begin components -->\n";
const SECTION_END: &str = "<!-- end components -->\n";

/// One result and its baseline.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Row {
    /// Description of the measured operation.
    pub(crate) name: String,
    /// Chancery's median.
    pub(crate) value: f64,
    pub(crate) unit: &'static str,
    /// Description of the baseline.
    pub(crate) baseline: String,
    /// The baseline's median, in the same unit.
    pub(crate) baseline_value: f64,
    /// The baseline's cost divided by Chancery's, or Chancery's rate divided by the baseline's, so higher is better.
    /// This is the median of the per-run ratios.
    pub(crate) ratio: f64,
}

/// Returns the median: the lower middle value for an even count, and NaN if there are no values.
pub(crate) fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut sorted: Vec<f64> = values.collect();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len().saturating_sub(1) / 2).copied().unwrap_or(f64::NAN)
}

/// Prints the rows as a table on stdout.
pub(crate) fn print(rows: &[Row]) {
    for Row { name, value, unit, baseline, baseline_value, ratio } in rows {
        println!(
            "{name:<52} {:>9} {unit:<14} {:>9} {baseline:<40} ratio {ratio:.3}",
            format_value(*value),
            format_value(*baseline_value)
        );
    }
}

/// Writes the rows to `path` as JSON.
pub(crate) fn write_json(path: &Path, rows: &[Row]) -> Result<(), BoxError> {
    Ok(std::fs::write(path, serde_json::to_string_pretty(rows)? + "\n")?)
}

/// Replaces this program's section of the Markdown report at `path`.
pub(crate) fn write_markdown(
    path: &Path,
    host: &[(&'static str, String)],
    rows: &[Row],
    bench_config: BenchConfig,
) -> Result<(), BoxError> {
    let previous = std::fs::read_to_string(path)?;
    let missing = || format!("{} lacks the lines {SECTION_START:?} and {SECTION_END:?}", path.display());
    let (before, rest) = previous.split_once(SECTION_START).ok_or_else(missing)?;
    let (_, after) = rest.split_once(SECTION_END).ok_or_else(missing)?;
    let mut text = format!("{before}{SECTION_START}\n");
    for (name, value) in host {
        writeln!(text, "- {name}: {value}")?;
    }
    writeln!(
        text,
        "- command: `make bench`; medians of {} interleaved runs of {:?} each",
        bench_config.runs, bench_config.window
    )?;
    writeln!(
        text,
        "\n| measurement | Chancery | baseline | unit | baseline system | ratio |\n|---|--:|--:|---|---|--:|"
    )?;
    for Row { name, value, unit, baseline, baseline_value, ratio } in rows {
        let value = format_value(*value);
        let baseline_value = format_value(*baseline_value);
        writeln!(text, "| {name} | {value} | {baseline_value} | {unit} | {baseline} | {ratio:.3} |")?;
    }
    write!(text, "\n{SECTION_END}{after}")?;
    Ok(std::fs::write(path, text)?)
}

/// Formats a value with about three significant digits, without dropping any before the decimal point.
fn format_value(value: f64) -> String {
    match value.abs() {
        magnitude if magnitude >= 100.0 => format!("{value:.0}"),
        magnitude if magnitude >= 10.0 => format!("{value:.1}"),
        magnitude if magnitude >= 0.1 => format!("{value:.2}"),
        _ => format!("{value:.4}"),
    }
}
