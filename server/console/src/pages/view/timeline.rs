//! A column chart of a finding's activity over time, with a line at the usual level.

use proto::security::v1::Chart;

use super::{capitalize, duration, grouped, time};

/// The height of the tallest column, in pixels.
const HEIGHT: u128 = 140;
/// The least height of a column that is not zero, so that it stays visible beside a much larger one.
const HEIGHT_MIN: u128 = 2;
/// The part of its interval's width that a column fills.
const COLUMN_SHARE: f64 = 0.8;

/// A chart whose vertical positions are in pixels from the top of the plot, and whose horizontal ones are in percent.
pub(crate) struct Timeline {
    /// The unit and the interval, such as `Requests per 1m`.
    pub(crate) title: String,
    /// The accessible name.
    pub(crate) label: String,
    pub(crate) height: u128,
    /// The value at the top of the plot.
    pub(crate) top: String,
    pub(crate) usual: String,
    pub(crate) usual_y: u128,
    /// The labels of both ends of the time axis.
    pub(crate) start: String,
    pub(crate) end: String,
    pub(crate) column_width: String,
    pub(crate) columns: Vec<TimelineColumn>,
}

pub(crate) struct TimelineColumn {
    pub(crate) x: String,
    pub(crate) y: u128,
    pub(crate) height: u128,
    pub(crate) is_above_usual: bool,
    pub(crate) value: String,
}

impl Timeline {
    /// Lays out a chart on a linear scale that starts at zero.
    pub(crate) fn new(chart: &Chart) -> Self {
        let highest = chart.values.iter().copied().max().unwrap_or(0);
        let top = highest.max(chart.usual).max(1);
        let height_of = |value: u64| match value {
            0 => 0,
            _ => (u128::from(value) * HEIGHT / u128::from(top)).max(HEIGHT_MIN),
        };
        let pitch = 100.0 / chart.values.len().max(1) as f64;
        let columns = chart.values.iter().enumerate().map(|(index, value)| TimelineColumn {
            x: format!("{:.2}", (index as f64 + (1.0 - COLUMN_SHARE) / 2.0) * pitch),
            y: HEIGHT - height_of(*value),
            height: height_of(*value),
            is_above_usual: *value > chart.usual,
            value: grouped(*value),
        });
        let title = format!("{} per {}", capitalize(&chart.unit), duration(chart.interval));
        let (usual, latest) = (grouped(chart.usual), grouped(chart.values.last().copied().unwrap_or(0)));
        let span = chart.interval.map(|interval| prost_types::Duration {
            seconds: interval.seconds.saturating_mul(i64::try_from(chart.values.len()).unwrap_or(0)),
            nanos: 0,
        });
        Self {
            label: format!("{title}: usually {usual}, at most {}, and {latest} at the alert.", grouped(highest)),
            title,
            height: HEIGHT,
            top: grouped(top),
            usual,
            usual_y: HEIGHT - height_of(chart.usual),
            start: format!("{} earlier", duration(span)),
            end: chart.end_time.map(|end| time(end).to_rfc3339()).unwrap_or_default(),
            column_width: format!("{:.2}", pitch * COLUMN_SHARE),
            columns: columns.collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the heights of the columns and of the usual level.
    fn heights(values: &[u64], usual: u64) -> (Vec<u128>, u128) {
        let timeline = Timeline::new(&Chart { values: values.to_vec(), usual, ..Chart::default() });
        (timeline.columns.iter().map(|column| column.height).collect(), HEIGHT - timeline.usual_y)
    }

    #[test]
    fn scale_fits_the_values_and_the_usual_level() {
        assert_eq!(heights(&[0, 1, 500, 1_000], 250), (vec![0, 2, 70, 140], 35));
        assert_eq!(heights(&[10], 20), (vec![70], 140));
        assert_eq!(heights(&[u64::MAX], 0), (vec![140], 0));
        assert_eq!(heights(&[], 0), (vec![], 0));
    }
}
