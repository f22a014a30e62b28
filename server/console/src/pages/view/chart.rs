//! A horizontal bar chart with a group of bars for each row.

use super::grouped;

/// The length of the longest bar, in percent of the chart's width. The rest is for labels.
const LENGTH_MAX: u128 = 45;
const BAR_PITCH: usize = 18;
const ROW_GAP: usize = 14;

/// A chart whose vertical positions are in pixels, and whose lengths are in percent.
pub(crate) struct Chart {
    /// The accessible name.
    pub(crate) label: &'static str,
    pub(crate) series: Vec<&'static str>,
    pub(crate) height: usize,
    /// The label of each row and its position.
    pub(crate) rows: Vec<(String, usize)>,
    pub(crate) bars: Vec<Bar>,
}

pub(crate) struct Bar {
    /// The index of the series, which selects the color.
    pub(crate) series: usize,
    pub(crate) y: usize,
    pub(crate) length: u128,
    pub(crate) label: String,
}

impl Chart {
    /// Lays out rows that have a label and one value for each series. Zeros have no bar.
    pub(crate) fn new<const N: usize>(
        label: &'static str,
        series: [&'static str; N],
        rows: &[(String, [u64; N])],
    ) -> Self {
        let largest = u128::from(rows.iter().flat_map(|(_, values)| *values).max().unwrap_or(0).max(1));
        let mut chart = Self { label, series: series.to_vec(), height: 0, rows: Vec::new(), bars: Vec::new() };
        for (name, values) in rows {
            let top = chart.height;
            chart.rows.push((name.clone(), top));
            for (index, (value, name)) in values.iter().zip(series).enumerate().filter(|(_, (value, _))| **value > 0) {
                let length = (u128::from(*value) * LENGTH_MAX).div_ceil(largest);
                let label = format!("{} {}", grouped(*value), name.to_lowercase());
                chart.bars.push(Bar { series: index, y: chart.height, length, label });
                chart.height += BAR_PITCH;
            }
            chart.height = chart.height.max(top + BAR_PITCH) + ROW_GAP;
        }
        chart
    }
}
