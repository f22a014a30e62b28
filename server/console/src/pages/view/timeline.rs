//! A chart of stacked columns over time.

use proto::security::v1::Chart;
use types::{Millis, Time};

use super::{capitalize, duration, grouped, time};

/// The height of the plot, in pixels.
const HEIGHT: u128 = 140;
/// The least height of a value that is not zero, so that it stays visible beside a much larger one.
const HEIGHT_MIN: u128 = 2;
/// The part of its interval's width that a column fills.
const COLUMN_SHARE: f64 = 0.76;

/// A chart whose vertical positions are in pixels above the time axis, and whose horizontal ones are in percent.
#[derive(Default)]
pub(crate) struct Timeline {
    /// The accessible name.
    pub(crate) label: String,
    pub(crate) height: u128,
    /// The position and the label of each grid line.
    pub(crate) levels: Vec<(u128, String)>,
    /// The position and the value of the line at the usual level, if there is one.
    pub(crate) usual: Option<(u128, String)>,
    /// The labels of the start, the middle and the end of the time axis.
    pub(crate) start: String,
    pub(crate) middle: String,
    pub(crate) end: String,
    pub(crate) column_width: String,
    pub(crate) columns: Vec<TimelineColumn>,
    /// The color, the name and the total of each series. The total may be empty.
    pub(crate) legend: Vec<(usize, String, String)>,
}

pub(crate) struct TimelineColumn {
    pub(crate) x: String,
    /// The color, the top and the height of each value that is not zero.
    pub(crate) bars: Vec<(usize, u128, u128)>,
    pub(crate) tooltip: String,
}

impl Timeline {
    /// Lays out a finding's activity, with a line at the usual level.
    pub(crate) fn new(chart: &Chart) -> Self {
        let values = chart.values.iter().copied();
        let columns =
            values.clone().map(|value| (vec![(if value > chart.usual { 2 } else { 0 }, value)], grouped(value)));
        let title = format!("{} per {}", capitalize(&chart.unit), duration(chart.interval));
        let [usual, highest, latest] =
            [chart.usual, values.max().unwrap_or(0), chart.values.last().copied().unwrap_or(0)].map(grouped);
        let span = chart.interval.map(|interval| prost_types::Duration {
            seconds: interval.seconds.saturating_mul(i64::try_from(chart.values.len()).unwrap_or(0)),
            nanos: 0,
        });
        Self {
            label: format!("{title}: usually {usual}, at most {highest}, and {latest} at the alert."),
            start: format!("{} earlier", duration(span)),
            end: chart.end_time.map(|end| time(end).to_rfc3339()).unwrap_or_default(),
            legend: vec![(0, title, String::new()), (2, "More than usual".to_owned(), String::new())],
            ..Self::plot(columns.collect(), Some(chart.usual))
        }
    }

    /// Lays out one column for each interval, of which the last contains `now`. Each series has a name and a color.
    pub(crate) fn stacked<const N: usize>(
        title: &str,
        series: [(&str, usize); N],
        values: &[[u64; N]],
        now: Time,
        interval: Millis,
    ) -> Self {
        let clock = |index: usize| {
            let number = (now.0 / interval.0 + 1).saturating_sub((values.len() - index) as u64);
            let minutes = number * interval.0 / 60_000;
            format!("{:02}:{:02} UTC", minutes / 60 % 24, minutes % 60)
        };
        let describe = |counts: &[u64; N]| {
            let texts = series.iter().zip(counts).map(|((name, _), count)| format!("{name}: {}", grouped(*count)));
            texts.collect::<Vec<_>>().join(", ")
        };
        let columns = values.iter().enumerate().map(|(index, counts)| {
            let bars = series.iter().map(|(_, color)| *color).zip(*counts).collect();
            (bars, format!("{}. {}", clock(index), describe(counts)))
        });
        let totals: [u64; N] = std::array::from_fn(|index| {
            values.iter().filter_map(|counts| counts.get(index).copied()).fold(0, u64::saturating_add)
        });
        let legend = series.iter().zip(totals).map(|(&(name, color), total)| (color, name.to_owned(), grouped(total)));
        Self {
            label: format!("{title} over time. {}.", describe(&totals)),
            start: clock(0),
            middle: clock(values.len() / 2),
            end: "Now".to_owned(),
            legend: legend.collect(),
            ..Self::plot(columns.collect(), None)
        }
    }

    /// Places columns on a linear scale from zero to a round number. Each has colored values and a tooltip.
    fn plot(columns: Vec<(Vec<(usize, u64)>, String)>, usual: Option<u64>) -> Self {
        let sums = columns.iter().map(|(values, _)| values.iter().map(|(_, value)| u128::from(*value)).sum::<u128>());
        let half = sums.chain(usual.map(u128::from)).max().unwrap_or(0).div_ceil(2).max(1);
        let half = half.next_multiple_of(10_u128.pow(half.ilog10()));
        let height_of = |value: u64| u128::from(value) * HEIGHT / (2 * half);
        let pitch = 100.0 / columns.len().max(1) as f64;
        let columns = columns.into_iter().enumerate().map(|(index, (values, tooltip))| {
            let mut bars = Vec::new();
            let mut top = 0;
            for (color, value) in values.into_iter().filter(|(_, value)| *value > 0) {
                let height = height_of(value).max(HEIGHT_MIN);
                top += height;
                bars.push((color, top, height));
            }
            TimelineColumn { x: format!("{:.2}", (index as f64 + (1.0 - COLUMN_SHARE) / 2.0) * pitch), bars, tooltip }
        });
        Self {
            height: HEIGHT,
            levels: (0..=2_u128).map(|step| (step * HEIGHT / 2, abbreviate(step * half))).collect(),
            usual: usual.map(|usual| (height_of(usual), grouped(usual))),
            column_width: format!("{:.2}", pitch * COLUMN_SHARE),
            columns: columns.collect(),
            ..Self::default()
        }
    }
}

/// Formats a round number for an axis, such as `1.2k`.
fn abbreviate(number: u128) -> String {
    let unit = [(1e9, "B"), (1e6, "M"), (1e3, "k")].into_iter().find(|(size, _)| number as f64 >= *size);
    unit.map_or_else(|| number.to_string(), |(size, suffix)| format!("{}{suffix}", number as f64 / size))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the heights of the columns and of the usual level.
    fn heights(values: &[u64], usual: u64) -> (Vec<u128>, u128) {
        let timeline = Timeline::new(&Chart { values: values.to_vec(), usual, ..Chart::default() });
        let heights = timeline.columns.iter().map(|column| column.bars.first().map_or(0, |bar| bar.2));
        (heights.collect(), timeline.usual.unwrap().0)
    }

    #[test]
    fn scale_fits_the_values_and_the_usual_level() {
        assert_eq!(heights(&[0, 1, 500, 1_000], 250), (vec![0, 2, 70, 140], 35));
        assert_eq!(heights(&[10], 20), (vec![70], 140));
        assert_eq!(heights(&[u64::MAX], 0), (vec![129], 0));
        assert_eq!(heights(&[], 0), (vec![], 0));
    }

    #[test]
    fn series_are_stacked_below_a_round_number() {
        let now = Time(Millis::from_hours(24).0 + 5);
        let hour = Millis::from_hours(1);
        let timeline = Timeline::stacked("Calls", [("A", 0), ("B", 3)], &[[600, 480], [0, 1]], now, hour);
        assert_eq!(timeline.levels[2], (140, "1.2k".to_owned()));
        assert_eq!(timeline.columns[0].bars, [(0, 70, 70), (3, 126, 56)]);
        assert_eq!(timeline.columns[0].tooltip, "23:00 UTC. A: 600, B: 480");
        assert_eq!(timeline.label, "Calls over time. A: 600, B: 481.");
    }
}
