//! The overview's charts of key operations and issued credentials, which the leader counts from all audit logs.

use proto::security::v1::{SecurityStatus, UsageCounts};
use types::Millis;

use crate::pages::context::Context;
use crate::pages::failure::Failure;
use crate::pages::view::{Link, Part, Section, Timeline, time};

/// The name of each time range, the interval of a column, and the number of columns.
const RANGES: [(&str, Millis, u64); 3] = [("15m", MINUTE, 15), ("1h", MINUTE, 60), DAY];
const DAY: (&str, Millis, u64) = ("24h", Millis::from_secs(30 * 60), 48);
const MINUTE: Millis = Millis::from_secs(60);

/// The names and colors of the series.
const KEY_SERIES: [(&str, usize); 3] = [("Encrypt or sign", 0), ("Decrypt or verify", 1), ("Refused", 2)];
const ISSUED_SERIES: [(&str, usize); 3] = [("X.509-SVIDs", 0), ("JWT-SVIDs", 1), ("Certificates", 3)];

/// Returns both charts for the selected range, or else for the shortest range that shows all usage.
pub(super) fn sections(context: &Context, status: &Result<SecurityStatus, Failure>) -> [Section; 2] {
    let now = context.session.now;
    let usage = status.as_ref().map(|status| status.usage.as_slice()).unwrap_or_default();
    let columns_ago = |counts: &UsageCounts, interval: Millis| {
        (now.0 / interval.0).saturating_sub(counts.start_time.map_or(now, time).0 / interval.0)
    };
    let selected = RANGES.into_iter().find(|(name, ..)| *name == context.param("range"));
    let fitting =
        RANGES.into_iter().find(|(_, interval, count)| usage.iter().all(|each| columns_ago(each, *interval) < *count));
    let (range, interval, count) = selected.or(fitting).unwrap_or(DAY);

    let chart = |title: &str, series: [(&str, usize); 3], values: fn(&UsageCounts) -> [u64; 3]| {
        let mut columns = vec![[0_u64; 3]; count as usize];
        for counts in usage {
            let column = columns.iter_mut().nth_back(columns_ago(counts, interval) as usize);
            for (sum, value) in column.into_iter().flatten().zip(values(counts)) {
                *sum = sum.saturating_add(value);
            }
        }
        let description = format!("Per {interval}, in the last {range}");
        let parts = match status {
            Ok(_) => vec![Part::Timeline(Timeline::stacked(title, series, &columns, now, interval))],
            Err(failure) => failure.parts(),
        };
        let links = RANGES.map(|(name, ..)| Link {
            class: if name == range { "button range selected" } else { "button range" },
            ..Link::new(name, context.url_with(&[("range", name)]))
        });
        Section::new(title, parts).description(&description).links(links).half().live()
    };
    [
        chart("Key operations", KEY_SERIES, |each| [each.protect_count, each.process_count, each.refused_count]),
        chart("SVIDs and certificates issued", ISSUED_SERIES, |each| {
            [each.x509_svid_count, each.jwt_svid_count, each.certificate_count]
        }),
    ]
}
