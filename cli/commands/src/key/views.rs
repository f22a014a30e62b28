//! Output of keys, key versions and rotation forecasts.

use chancery_client::proto::kms::v1 as kms;
use cli_common::input::algorithms::{algorithm_name, purpose_description};
use cli_common::input::values::{format_minute, format_size, from_wire_time, short_name};
use cli_common::output::fields::{enum_name, format_fields, or_dash, table_duration, table_time, yes_no};
use cli_common::output::{Columns, api_json};
use serde::Serialize;
use types::Time;

use super::masking_settings::masking_fields;
use crate::shared::budget::BudgetArg;
use crate::shared::destruction_receipt::receipt_lines;

pub(super) const KEY_COLUMNS: Columns<kms::Key> = &[
    ("KEY", |key| match key.kmip.iter().flat_map(|object| &object.names).next().unwrap_or(&key.vault_name).as_str() {
        "" => short_name(&key.name).to_owned(),
        other_name => format!("{} ({other_name})", short_name(&key.name)),
    }),
    ("ALGORITHM", |key| algorithm_name(key.algorithm()).replace('_', "-")),
    ("VERSION", |key| format!("v{}", key.primary_version)),
    ("STATE", state),
    ("ROTATION POLICY", rotation_policy),
    ("NEXT ROTATION", |key| match ForecastView::from_key(key) {
        _ if key.rotation_paused => "paused".to_owned(),
        forecast => forecast.map_or_else(|| "-".to_owned(), |forecast| forecast.time()),
    }),
    ("CREATED", |key| table_time(key.create_time.as_ref())),
];

/// The columns for a list that has only KMIP objects, which have one version and do not rotate.
pub(super) const KMIP_COLUMNS: Columns<kms::Key> = &[
    ("KEY", |key| short_name(&key.name).to_owned()),
    ("CLIENT", |key| key.kmip.iter().map(|object| object.owner.as_str()).collect()),
    ("NAMES", |key| or_dash(&key.kmip.iter().map(|object| object.names.join(", ")).collect::<String>())),
    ("STATE", state),
    ("KMIP STATE", |key| key.kmip.iter().map(|object| object.state.as_str()).collect()),
    ("CREATED", |key| table_time(key.create_time.as_ref())),
];

pub(super) fn key_text(key: &kms::Key) -> String {
    let mut fields = vec![
        ("name", key.name.clone()),
        ("state", state(key)),
        ("algorithm", algorithm_name(key.algorithm()).replace('_', "-")),
        ("purpose", purpose_description(key.purpose()).to_owned()),
    ];
    fields.extend(key.masking.iter().flat_map(masking_fields));
    let optional = [("description", key.description.clone()), ("aws arn", key.aws_arn.clone())];
    fields.extend(optional.into_iter().filter(|(_, value)| !value.is_empty()));
    fields.extend(vault_fields(key));
    if let Some(object) = &key.kmip {
        fields.extend([
            ("kmip client", object.owner.clone()),
            ("kmip identifier", object.identifier.clone()),
            ("kmip names", or_dash(&object.names.join(", "))),
            ("kmip state", object.state.clone()),
            ("length", format!("{} bits", object.length_bits)),
        ]);
    }
    fields.extend(key.budget.map(|budget| ("budget per caller", BudgetArg::from_wire(Some(budget)).to_string())));
    fields.extend(key.shared_budget.map(|budget| ("shared budget", BudgetArg::from_wire(Some(budget)).to_string())));
    fields.extend([
        ("primary", format!("v{}", key.primary_version)),
        ("rotation policy", rotation_policy(key)),
        ("next rotation", next_rotation(key)),
        ("usage limit per version", or_dash(&limits_summary(key.usage_limit))),
        ("primary usage (at most)", usage_summary(key)),
        ("created", table_time(key.create_time.as_ref())),
        ("labels", labels(key)),
        ("deletion protection", yes_no(key.deletion_protection)),
        ("waiting period", table_duration(key.waiting_period.as_ref())),
        ("minimum version", format!("v{}", key.min_version)),
        ("versions to be destroyed", scheduled_destructions(key)),
        ("exportable", if key.kmip.is_some() { "only through KMIP".to_owned() } else { yes_no(key.exportable) }),
        ("check value", or_dash(&key.check_value)),
        ("key id", key.key_id.clone()),
        ("etag", key.etag.clone()),
    ]);
    format!("{}{}", format_fields(&fields), receipt_lines(&key.receipts))
}

/// Returns those of the settings for the Vault-compatible API that the key has.
fn vault_fields(key: &kms::Key) -> impl Iterator<Item = (&'static str, String)> {
    let derivation = key.derivation();
    let minimum = key.min_encryption_version;
    let fields = [
        (!key.vault_name.is_empty()).then(|| ("vault name", key.vault_name.clone())),
        (derivation != kms::Derivation::Unspecified)
            .then(|| ("derivation", enum_name(derivation.as_str_name(), "DERIVATION_"))),
        (minimum != 0).then(|| ("min encryption version", format!("v{minimum}"))),
        key.rotation_paused.then(|| ("rotation paused", yes_no(true))),
    ];
    fields.into_iter().flatten()
}

fn labels(key: &kms::Key) -> String {
    let labels: Vec<_> = key.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    if labels.is_empty() { "-".to_owned() } else { labels.join(", ") }
}

fn state(key: &kms::Key) -> String {
    match (&key.destroy_time, &key.scheduled_destroy_time) {
        (Some(_), _) => "destroyed".to_owned(),
        (None, Some(due)) => format!("to be destroyed {}", format_minute(from_wire_time(due))),
        (None, None) if key.enabled && key.primary_state() == kms::VersionState::Disabled => {
            "primary disabled".to_owned()
        }
        (None, None) if key.enabled && key.protection_pending => "waiting for backup".to_owned(),
        (None, None) => if key.enabled { "enabled" } else { "disabled" }.to_owned(),
    }
}

fn scheduled_destructions(key: &kms::Key) -> String {
    let versions = key.destroy_scheduled_versions.iter();
    let format_version =
        |row: &kms::KeyVersion| format!("v{} {}", row.version, table_time(row.scheduled_destroy_time.as_ref()));
    or_dash(&versions.map(format_version).collect::<Vec<_>>().join(", "))
}

fn rotation_policy(key: &kms::Key) -> String {
    let jitter = key.rotation_jitter.as_ref().map(|jitter| format!(" minus up to {}", table_duration(Some(jitter))));
    let period = key.rotation_period.as_ref().map(|period| table_duration(Some(period)) + &jitter.unwrap_or_default());
    let count = Some(limits_summary(key.rotate_after)).filter(|text| !text.is_empty());
    let count = count.map(|text| format!("after {text}"));
    or_dash(&period.into_iter().chain(count).collect::<Vec<_>>().join(", or "))
}

fn next_rotation(key: &kms::Key) -> String {
    ForecastView::from_key(key).as_ref().map_or_else(|| "-".to_owned(), ForecastView::summary)
}

/// Formats the usage of the primary key version. This is an upper bound, because nodes reserve uses in advance, and
/// reserved uses count even if they never happen.
fn usage_summary(key: &kms::Key) -> String {
    let Some(usage) = &key.usage else { return "-".to_owned() };
    let usage_limit = key.usage_limit.unwrap_or_default();
    let rotate_after = key.rotate_after.unwrap_or_default();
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
pub(crate) fn next_rotation_suffix(key: &kms::Key) -> String {
    ForecastView::from_key(key).map(|forecast| format!("; next rotation {}", forecast.summary())).unwrap_or_default()
}

/// Returns a warning if the key is convergent and is set to rotate automatically.
pub(super) fn rotation_warning(key: &kms::Key) -> Option<&'static str> {
    let rotates = key.rotation_period.is_some() || !limits_summary(key.rotate_after).is_empty();
    (rotates && key.derivation() == kms::Derivation::Convergent).then_some(
        "warning: this convergent key is set to rotate, after which lookups by ciphertext miss every stored value \
         until it is rewrapped; if you rely on such lookups, turn rotation off with `chancery key update`",
    )
}

/// Formats usage limits, or returns an empty string if none is set.
fn limits_summary(limits: Option<kms::UsageLimits>) -> String {
    let kms::UsageLimits { uses, bytes } = limits.unwrap_or_default();
    let uses = (uses != 0).then(|| format!("{uses} uses"));
    uses.into_iter().chain((bytes != 0).then(|| format_size(bytes))).collect::<Vec<_>>().join(" or ")
}

/// Output view of a key's next automatic rotation.
#[derive(Serialize, Debug)]
pub(crate) struct ForecastView {
    key: String,
    #[serde(flatten, serialize_with = "api_json::serialize")]
    wire: kms::RotationForecast,
    /// The usage thresholds that trigger a rotation, formatted for display.
    #[serde(skip)]
    thresholds: String,
}

impl ForecastView {
    /// Returns `None` if the key does not rotate automatically.
    pub(crate) fn from_key(key: &kms::Key) -> Option<Self> {
        let wire = key.rotation_forecast.clone()?;
        Some(Self { key: key.name.clone(), wire, thresholds: limits_summary(key.rotate_after) })
    }

    /// Returns the forecast time, or `Time::NEVER` if it depends on a usage rate that is not known yet.
    pub(crate) fn due_time(&self) -> Time {
        self.wire.time.as_ref().map_or(Time::NEVER, from_wire_time)
    }

    fn time(&self) -> String {
        match (&self.wire.time, self.wire.estimated) {
            (None, _) => format!("after {}", self.thresholds),
            (time, true) => format!("about {}", table_time(time.as_ref())),
            (time, false) => table_time(time.as_ref()),
        }
    }

    /// Formats the forecast time and anything that blocks the rotation.
    fn summary(&self) -> String {
        match self.wire.blocked_reason.as_str() {
            "" => self.time(),
            blocker => format!("{}, but {blocker}", self.time()),
        }
    }
}

pub(super) const FORECAST_COLUMNS: Columns<ForecastView> = &[
    ("KEY", |forecast| short_name(&forecast.key).to_owned()),
    ("NEXT ROTATION", |forecast| forecast.time()),
    ("CAUSE", |forecast| cause_name(forecast.wire.cause())),
    ("BLOCKED BY", |forecast| or_dash(&forecast.wire.blocked_reason)),
];

fn cause_name(cause: kms::RotationCause) -> String {
    cause.as_str_name().trim_start_matches("ROTATION_CAUSE_").to_ascii_lowercase()
}

/// A key version, and how it relates to the key's primary and minimum versions.
#[derive(Serialize, Debug)]
pub(crate) struct VersionView {
    #[serde(flatten, serialize_with = "api_json::serialize")]
    wire: kms::KeyVersion,
    primary: bool,
    below_minimum: bool,
}

impl VersionView {
    pub(crate) fn new(wire: kms::KeyVersion, key: &kms::Key) -> Self {
        Self { primary: wire.version == key.primary_version, below_minimum: wire.version < key.min_version, wire }
    }
}

pub(super) const VERSION_COLUMNS: Columns<VersionView> = &[
    ("VERSION", |version| format!("v{}", version.wire.version)),
    ("STATE", |version| {
        let state = version.wire.state().as_str_name().trim_start_matches("VERSION_STATE_").to_ascii_lowercase();
        match &version.wire.scheduled_destroy_time {
            Some(due) => format!("to be destroyed {}", format_minute(from_wire_time(due))),
            None if version.primary => format!("{state}, primary"),
            None if version.below_minimum => format!("{state}, below minimum"),
            None => state.replace('_', "-"),
        }
    }),
    ("CREATED", |version| table_time(version.wire.create_time.as_ref())),
    ("CAUSE", |version| match version.wire.wrapping_key.as_str() {
        "" => cause_name(version.wire.cause()),
        _ => format!("{}, imported", cause_name(version.wire.cause())),
    }),
    ("CHECK VALUE", |version| or_dash(&version.wire.check_value)),
];

#[cfg(test)]
mod tests {
    use prost_types::{Duration, Timestamp};

    use super::*;

    fn key(uses: u64, forecast: Option<kms::RotationForecast>) -> kms::Key {
        kms::Key {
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
        }
    }

    #[test]
    fn only_a_rotating_convergent_key_gets_a_warning() {
        let convergent = kms::Key { derivation: kms::Derivation::Convergent.into(), ..Default::default() };
        assert_eq!((rotation_warning(&convergent), rotation_warning(&key(0, None))), (None, None));
        assert!(rotation_warning(&kms::Key { derivation: convergent.derivation, ..key(0, None) }).is_some());
        let rotate_after = Some(kms::UsageLimits { uses: 5_000, bytes: 0 });
        assert!(rotation_warning(&kms::Key { rotate_after, ..convergent }).is_some());
    }

    #[test]
    fn key_shows_rotation_policy_and_usage() {
        let key = key(2_500, None);
        assert_eq!(rotation_policy(&key), "90d minus up to 7d, or after 8000 uses or 1 GiB");
        assert_eq!(usage_summary(&key), "2500 uses (25 % of the usage limit), 1 KiB, counted since -");
        assert_eq!((next_rotation(&key), next_rotation_suffix(&key)), ("-".into(), String::new()));
    }

    #[test]
    fn description_cannot_control_the_terminal() {
        let text = key_text(&kms::Key { description: "a\x1b[2J\nb".into(), ..key(1, None) });
        assert!(text.contains("  a\u{fffd}[2J\u{fffd}b\n"), "{text}");
    }

    #[test]
    fn forecast_is_formatted_consistently() {
        let cause = kms::RotationCause::Count.into();
        let unknown = key(1, Some(kms::RotationForecast { cause, ..Default::default() }));
        assert_eq!(next_rotation(&unknown), "after 8000 uses or 1 GiB");
        assert_eq!(next_rotation_suffix(&unknown), "; next rotation after 8000 uses or 1 GiB");
        let time = Some(Timestamp { seconds: 1_795_305_600, nanos: 0 });
        let estimate =
            kms::RotationForecast { time, cause, estimated: true, blocked_reason: "the key is disabled".into() };
        let estimate = key(1, Some(estimate));
        let expected_time = format_minute(Time(1_795_305_600_000));
        assert_eq!(next_rotation(&estimate), format!("about {expected_time}, but the key is disabled"));
        let forecast = ForecastView::from_key(&estimate).expect("forecast is set");
        assert_eq!(forecast.due_time(), Time(1_795_305_600_000));
        let json = serde_json::json!(forecast);
        assert!(json["key"] == estimate.name && json["cause"] == "ROTATION_CAUSE_COUNT", "{json}");
    }
}
