//! Output views of keys and key versions.

use std::collections::BTreeMap;

use chancery_client::proto::kms::v1 as kms;
use prost_types::Timestamp;
use serde::Serialize;
use types::Time;

use crate::commands::key::receipt::ReceiptView;
use crate::input::algorithms::{algorithm_name, purpose_description};
use crate::input::masking_settings::MaskingSettingsArgs;
use crate::input::values::{format_minute, format_size, from_wire_time, short_name};
use crate::output::fields::{format_fields, json_duration, or_dash, rfc3339, table_duration, table_time};
use crate::output::{Row, Show, Table};

/// Output view of a key.
#[derive(Serialize, Debug)]
pub(crate) struct KeyView {
    pub(crate) name: String,
    pub(crate) algorithm: String,
    pub(crate) purpose: String,
    pub(crate) create_time: Option<String>,
    pub(crate) rotation_period: Option<String>,
    pub(crate) next_rotation_time: Option<String>,
    pub(crate) primary_version: u32,
    pub(crate) primary_state: &'static str,
    pub(crate) enabled: bool,
    pub(crate) key_id: String,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) deletion_protection: bool,
    pub(crate) waiting_period: Option<String>,
    pub(crate) min_version: u32,
    pub(crate) exportable: bool,
    /// Check value of the primary version.
    pub(crate) check_value: String,
    pub(crate) etag: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    masking: Option<MaskingSettingsArgs>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rotation_jitter: Option<String>,
    #[serde(skip_serializing_if = "LimitsView::is_none")]
    pub(crate) rotate_after: LimitsView,
    #[serde(skip_serializing_if = "LimitsView::is_none")]
    pub(crate) usage_limit: LimitsView,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) usage: Option<UsageView>,
    #[serde(rename = "rotation_forecast", skip_serializing_if = "Option::is_none")]
    forecast: Option<ForecastView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) scheduled_destroy_time: Option<String>,
    /// Scheduled destruction times, by version number.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    destroy_scheduled_versions: Vec<ScheduledVersionView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) destroy_time: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) receipts: Vec<ReceiptView>,
    #[serde(skip)]
    wire: kms::Key,
}

#[derive(Serialize, Debug)]
struct ScheduledVersionView {
    version: u32,
    scheduled_destroy_time: Option<String>,
}

impl From<kms::Key> for KeyView {
    fn from(wire: kms::Key) -> Self {
        Self {
            name: wire.name.clone(),
            algorithm: algorithm_name(wire.algorithm()),
            purpose: wire.purpose().as_str_name().trim_start_matches("PURPOSE_").to_owned(),
            create_time: rfc3339(wire.create_time.as_ref()),
            rotation_period: json_duration(wire.rotation_period.as_ref()),
            next_rotation_time: rfc3339(wire.next_rotation_time.as_ref()),
            primary_version: wire.primary_version,
            primary_state: state_name(wire.primary_state()),
            enabled: wire.enabled,
            key_id: wire.key_id.clone(),
            labels: wire.labels.clone().into_iter().collect(),
            deletion_protection: wire.deletion_protection,
            waiting_period: json_duration(wire.waiting_period.as_ref()),
            min_version: wire.min_version,
            exportable: wire.exportable,
            check_value: wire.check_value.clone(),
            etag: wire.etag.clone(),
            masking: wire.masking.as_ref().map(MaskingSettingsArgs::from),
            rotation_jitter: json_duration(wire.rotation_jitter.as_ref()),
            rotate_after: wire.rotate_after.into(),
            usage_limit: wire.usage_limit.into(),
            usage: wire.usage.as_ref().map(UsageView::from),
            forecast: ForecastView::from_key(&wire),
            scheduled_destroy_time: rfc3339(wire.scheduled_destroy_time.as_ref()),
            destroy_scheduled_versions: {
                let versions = wire.destroy_scheduled_versions.iter();
                versions
                    .map(|row| ScheduledVersionView {
                        version: row.version,
                        scheduled_destroy_time: rfc3339(row.scheduled_destroy_time.as_ref()),
                    })
                    .collect()
            },
            destroy_time: rfc3339(wire.destroy_time.as_ref()),
            receipts: wire.receipts.iter().map(ReceiptView::from).collect(),
            wire,
        }
    }
}

impl Row for KeyView {
    fn table() -> Table {
        Table::new(["KEY", "ALGORITHM", "VERSION", "STATE", "ROTATION POLICY", "NEXT ROTATION", "CREATED"])
    }

    fn add_to(&self, table: &mut Table) {
        table.row([
            short_name(&self.name).to_owned(),
            self.algorithm.replace('_', "-"),
            format!("v{}", self.primary_version),
            self.state(),
            self.rotation_policy(),
            self.forecast.as_ref().map_or_else(|| "-".to_owned(), ForecastView::time),
            table_time(self.wire.create_time.as_ref()),
        ]);
    }
}

impl Show for KeyView {
    fn text(&self) -> String {
        let mut fields = vec![
            ("name", self.name.clone()),
            ("state", self.state()),
            ("algorithm", self.algorithm.replace('_', "-")),
            ("purpose", purpose_description(self.wire.purpose()).to_owned()),
        ];
        fields.extend(self.masking.iter().flat_map(MaskingSettingsArgs::fields));
        fields.extend([
            ("primary", format!("v{}", self.primary_version)),
            ("rotation policy", self.rotation_policy()),
            ("next rotation", self.next_rotation()),
            ("usage limit per version", or_dash(&self.usage_limit.summary())),
            ("primary usage (at most)", self.usage_summary()),
            ("created", table_time(self.wire.create_time.as_ref())),
            ("labels", self.labels()),
            ("deletion protection", if self.deletion_protection { "yes" } else { "no" }.to_owned()),
            ("waiting period", table_duration(self.wire.waiting_period.as_ref())),
            ("minimum version", format!("v{}", self.min_version)),
            ("versions to be destroyed", self.scheduled_destructions()),
            ("exportable", if self.exportable { "yes" } else { "no" }.to_owned()),
            ("check value", or_dash(&self.check_value)),
            ("key id", self.key_id.clone()),
            ("etag", self.etag.clone()),
        ]);
        let text = format_fields(&fields);
        std::iter::once(text.as_str()).chain(self.receipts.iter().map(ReceiptView::text)).collect::<Vec<_>>().join("\n")
    }
}

impl KeyView {
    fn labels(&self) -> String {
        let labels: Vec<_> = self.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        if labels.is_empty() { "-".to_owned() } else { labels.join(", ") }
    }

    fn state(&self) -> String {
        match (&self.destroy_time, &self.wire.scheduled_destroy_time) {
            (Some(_), _) => "destroyed".to_owned(),
            (None, Some(due)) => format!("to be destroyed {}", format_minute(from_wire_time(due))),
            (None, None) if self.enabled && self.wire.primary_state() == kms::VersionState::Disabled => {
                "primary disabled".to_owned()
            }
            (None, None) => if self.enabled { "enabled" } else { "disabled" }.to_owned(),
        }
    }

    fn scheduled_destructions(&self) -> String {
        let versions = self.wire.destroy_scheduled_versions.iter();
        let format_version =
            |row: &kms::KeyVersion| format!("v{} {}", row.version, table_time(row.scheduled_destroy_time.as_ref()));
        or_dash(&versions.map(format_version).collect::<Vec<_>>().join(", "))
    }

    fn rotation_policy(&self) -> String {
        let jitter =
            self.wire.rotation_jitter.as_ref().map(|jitter| format!(" minus up to {}", table_duration(Some(jitter))));
        let period =
            self.wire.rotation_period.as_ref().map(|period| table_duration(Some(period)) + &jitter.unwrap_or_default());
        let count = Some(self.rotate_after.summary()).filter(|text| !text.is_empty());
        let count = count.map(|text| format!("after {text}"));
        or_dash(&period.into_iter().chain(count).collect::<Vec<_>>().join(", or "))
    }

    fn next_rotation(&self) -> String {
        self.forecast.as_ref().map_or_else(|| "-".to_owned(), ForecastView::summary)
    }

    /// Formats the usage of the primary key version. This is an upper bound, because nodes reserve uses in advance, and
    /// reserved uses count even if they never happen.
    fn usage_summary(&self) -> String {
        let Some(usage) = &self.wire.usage else { return "-".to_owned() };
        let usage_limit = self.wire.usage_limit.unwrap_or_default();
        let rotate_after = self.wire.rotate_after.unwrap_or_default();
        let percentage = |used: u64, max: u64| match max {
            0 => String::new(),
            max => format!(" ({} % of the usage limit)", u128::from(used) * 100 / u128::from(max)),
        };
        let uses = (usage_limit.uses != 0 || rotate_after.uses != 0)
            .then(|| format!("{} uses{}", usage.uses, percentage(usage.uses, usage_limit.uses)));
        let bytes = (usage_limit.bytes != 0 || rotate_after.bytes != 0)
            .then(|| format_size(usage.bytes) + &percentage(usage.bytes, usage_limit.bytes));
        let amounts = uses.into_iter().chain(bytes).collect::<Vec<_>>().join(", ");
        format!("{amounts}, counted since {}", table_time(usage.start_time.as_ref()))
    }

    /// Returns the suffix for the `created` and `rotated` messages that gives the next rotation. Empty if there is no
    /// forecast.
    pub(crate) fn next_rotation_suffix(&self) -> String {
        self.forecast.as_ref().map(|forecast| format!("; next rotation {}", forecast.summary())).unwrap_or_default()
    }
}

/// Output view of the usage limits of a key version.
#[derive(Serialize, Debug, Default)]
pub(crate) struct LimitsView {
    #[serde(skip_serializing_if = "Option::is_none")]
    uses: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<u64>,
}

impl From<Option<kms::UsageLimits>> for LimitsView {
    fn from(wire: Option<kms::UsageLimits>) -> Self {
        let kms::UsageLimits { uses, bytes } = wire.unwrap_or_default();
        let limit = |limit: u64| (limit != 0).then_some(limit);
        Self { uses: limit(uses), bytes: limit(bytes) }
    }
}

impl LimitsView {
    fn is_none(&self) -> bool {
        self.uses.is_none() && self.bytes.is_none()
    }

    fn summary(&self) -> String {
        let uses = self.uses.map(|uses| format!("{uses} uses"));
        uses.into_iter().chain(self.bytes.map(format_size)).collect::<Vec<_>>().join(" or ")
    }
}

/// Output view of a key version's usage. It counts the uses that nodes have reserved in advance, so it is an upper
/// bound on actual usage.
#[derive(Serialize, Debug)]
pub(crate) struct UsageView {
    /// `None` if uses are not counted because no limit applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    uses: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<u64>,
    start_time: Option<String>,
}

impl From<&kms::Usage> for UsageView {
    fn from(wire: &kms::Usage) -> Self {
        let nonzero = |amount: u64| (amount != 0).then_some(amount);
        Self { uses: nonzero(wire.uses), bytes: nonzero(wire.bytes), start_time: rfc3339(wire.start_time.as_ref()) }
    }
}

/// Output view of a key's next automatic rotation.
#[derive(Serialize, Debug)]
pub(crate) struct ForecastView {
    key: String,
    time: Option<String>,
    cause: &'static str,
    estimated: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    blocked_reason: String,
    #[serde(skip)]
    wire: kms::RotationForecast,
    /// The usage thresholds that trigger a rotation, formatted for display.
    #[serde(skip)]
    thresholds: String,
}

impl ForecastView {
    /// Returns `None` if the key does not rotate automatically.
    pub(crate) fn from_key(key: &kms::Key) -> Option<Self> {
        let wire = key.rotation_forecast.clone()?;
        Some(Self {
            key: key.name.clone(),
            time: rfc3339(wire.time.as_ref()),
            cause: cause_name(wire.cause()),
            estimated: wire.estimated,
            blocked_reason: wire.blocked_reason.clone(),
            thresholds: LimitsView::from(key.rotate_after).summary(),
            wire,
        })
    }

    /// Returns the forecast time, or `Time::NEVER` if it depends on a usage rate that is not known yet.
    pub(crate) fn due_time(&self) -> Time {
        self.wire.time.as_ref().map_or(Time::NEVER, from_wire_time)
    }

    fn time(&self) -> String {
        match (&self.wire.time, self.estimated) {
            (None, _) => format!("after {}", self.thresholds),
            (time, true) => format!("about {}", table_time(time.as_ref())),
            (time, false) => table_time(time.as_ref()),
        }
    }

    /// Formats the forecast time and anything that blocks the rotation.
    fn summary(&self) -> String {
        match self.blocked_reason.as_str() {
            "" => self.time(),
            blocker => format!("{}, but {blocker}", self.time()),
        }
    }
}

impl Row for ForecastView {
    fn table() -> Table {
        Table::new(["KEY", "NEXT ROTATION", "CAUSE", "BLOCKED BY"])
    }

    fn add_to(&self, table: &mut Table) {
        let (cause, blocker) = (self.cause.to_ascii_lowercase(), or_dash(&self.blocked_reason));
        table.row([short_name(&self.key).to_owned(), self.time(), cause, blocker]);
    }
}

fn cause_name(cause: kms::RotationCause) -> &'static str {
    cause.as_str_name().trim_start_matches("ROTATION_CAUSE_")
}

/// Output view of a key version.
#[derive(Serialize, Debug)]
pub(crate) struct VersionView {
    pub(crate) name: String,
    pub(crate) version: u32,
    pub(crate) state: &'static str,
    pub(crate) create_time: Option<String>,
    pub(crate) cause: &'static str,
    /// Origin of the key material.
    pub(crate) origin: &'static str,
    pub(crate) check_value: String,
    /// For an imported version, the key that wrapped it in transit.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) wrapping_key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) activate_time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) scheduled_destroy_time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) usage: Option<UsageView>,
    pub(crate) primary: bool,
    pub(crate) below_minimum: bool,
    #[serde(skip)]
    times: (Option<Timestamp>, Option<Timestamp>),
}

impl VersionView {
    pub(crate) fn new(wire: kms::KeyVersion, key: &kms::Key) -> Self {
        let state = state_name(wire.state());
        let cause = cause_name(wire.cause());
        let create_time = rfc3339(wire.create_time.as_ref());
        Self {
            version: wire.version,
            state,
            create_time,
            cause,
            origin: wire.origin().as_str_name().trim_start_matches("ORIGIN_"),
            check_value: wire.check_value.clone(),
            wrapping_key: wire.wrapping_key.clone(),
            activate_time: rfc3339(wire.activate_time.as_ref()),
            scheduled_destroy_time: rfc3339(wire.scheduled_destroy_time.as_ref()),
            usage: wire.usage.as_ref().map(UsageView::from),
            primary: wire.version == key.primary_version,
            below_minimum: wire.version < key.min_version,
            times: (wire.create_time, wire.scheduled_destroy_time),
            name: wire.name,
        }
    }
}

impl Row for VersionView {
    fn table() -> Table {
        Table::new(["VERSION", "STATE", "CREATED", "CAUSE", "CHECK VALUE"])
    }

    fn add_to(&self, table: &mut Table) {
        table.row([
            format!("v{}", self.version),
            match &self.times.1 {
                Some(due) => format!("to be destroyed {}", format_minute(from_wire_time(due))),
                None if self.primary => format!("{}, primary", self.state.to_ascii_lowercase()),
                None if self.below_minimum => format!("{}, below minimum", self.state.to_ascii_lowercase()),
                None => self.state.to_ascii_lowercase().replace('_', "-"),
            },
            table_time(self.times.0.as_ref()),
            match self.wrapping_key.as_str() {
                "" => self.cause.to_ascii_lowercase(),
                _ => format!("{}, imported", self.cause.to_ascii_lowercase()),
            },
            or_dash(&self.check_value),
        ]);
    }
}

fn state_name(state: kms::VersionState) -> &'static str {
    state.as_str_name().trim_start_matches("VERSION_STATE_")
}

#[cfg(test)]
mod tests {
    use prost_types::Duration;

    use super::*;

    fn key(uses: u64, forecast: Option<kms::RotationForecast>) -> KeyView {
        KeyView::from(kms::Key {
            name: "namespaces/default/keys/orders".into(),
            primary_version: 1,
            enabled: true,
            rotation_period: Some(Duration { seconds: 90 * 86_400, nanos: 0 }),
            rotation_jitter: Some(Duration { seconds: 7 * 86_400, nanos: 0 }),
            rotate_after: Some(kms::UsageLimits { uses: 8_000, bytes: 1 << 30 }),
            usage_limit: Some(kms::UsageLimits { uses: 10_000, bytes: 0 }),
            usage: Some(kms::Usage { uses, bytes: 1_024, start_time: None }),
            rotation_forecast: forecast,
            ..kms::Key::default()
        })
    }

    #[test]
    fn key_view_shows_rotation_policy_and_usage() {
        let view = key(2_500, None);
        assert_eq!(view.rotation_policy(), "90d minus up to 7d, or after 8000 uses or 1 GiB");
        assert_eq!(view.usage_summary(), "2500 uses (25 % of the usage limit), 1 KiB, counted since -");
        assert_eq!((view.next_rotation(), view.next_rotation_suffix()), ("-".into(), String::new()));
    }

    #[test]
    fn forecast_is_formatted_consistently() {
        let cause = kms::RotationCause::Count.into();
        let unknown = key(1, Some(kms::RotationForecast { cause, ..Default::default() }));
        assert_eq!(unknown.next_rotation(), "after 8000 uses or 1 GiB");
        assert_eq!(unknown.next_rotation_suffix(), "; next rotation after 8000 uses or 1 GiB");
        let time = Some(Timestamp { seconds: 1_795_305_600, nanos: 0 });
        let estimate =
            kms::RotationForecast { time, cause, estimated: true, blocked_reason: "the key is disabled".into() };
        let estimate = key(1, Some(estimate));
        let expected_time = format_minute(Time(1_795_305_600_000));
        assert_eq!(estimate.next_rotation(), format!("about {expected_time}, but the key is disabled"));
        let forecast = estimate.forecast.expect("forecast is set");
        assert_eq!((forecast.cause, forecast.due_time()), ("COUNT", Time(1_795_305_600_000)));
    }
}
