//! `chancery key rewrap-status`: reports which old key versions are still in use and recommends the next step for each.

use chancery_client::api::Keys;
use chancery_client::proto::cluster::v1::ListNamespacesRequest;
use chancery_client::proto::kms::v1::{
    GetKeyRequest, Key, KeyVersion, ListKeyVersionsRequest, ListKeysRequest, Purpose, VersionActivity, VersionState,
};
use chancery_client::{Client, Error};
use clap::Args;
use cli_common::input::pagination::{KeyFilterArgs, fetch_all};
use cli_common::input::times::{TimeArg, parse_past_time};
use cli_common::input::values::{format_minute, from_wire_time, parse_duration, short_name};
use cli_common::output::fields::or_dash;
use cli_common::output::{Columns, api_json};
use cli_common::{Context, Failure, cluster_time};
use futures::{StreamExt as _, TryStreamExt as _};
use serde::Serialize;
use types::{Millis, Time, limits};

use super::fetch_keys;

/// Minimum idle time to display. Shorter ones are unreliable, because the usage counts lag by several seconds.
const IDLE_DISPLAY_MIN: Millis = Millis::from_secs(60);
/// Maximum number of keys whose versions are fetched concurrently.
const CONCURRENT_KEYS_MAX: usize = 16;

/// Arguments of `key rewrap-status`.
#[derive(Args, Debug)]
pub(crate) struct RewrapStatusArgs {
    /// Short name, or namespaces/NAMESPACE/keys/NAME; if omitted, shows the old versions of all keys in the namespace
    #[arg(conflicts_with_all = ["all_namespaces", "filter"])]
    key: Option<String>,
    /// Show the old versions of the keys in all namespaces
    #[arg(long)]
    all_namespaces: bool,
    /// Only versions that a caller used, or tried to use, since this time, for example 7d or yesterday
    #[arg(long, value_name = "TIME", value_parser = parse_past_time)]
    used_since: Option<TimeArg>,
    /// Only versions that have not been used on any node for this long, for example 30d
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    idle_for: Option<Millis>,
    #[command(flatten)]
    filtered: KeyFilterArgs,
}

/// Usage of one key version, with the recommended next step.
#[derive(Serialize, Debug)]
struct VersionUsageView {
    key: String,
    version: u32,
    state: String,
    primary: bool,
    /// If false, no version of the key can be used, regardless of its own state.
    key_enabled: bool,
    #[serde(flatten, serialize_with = "api_json::serialize")]
    activity: VersionActivity,
    last_use_time: Option<String>,
    next_step: &'static str,
    #[serde(skip)]
    last_use: Option<Time>,
    /// How long the version is known to have been unused.
    #[serde(skip)]
    idle: Millis,
    #[serde(skip)]
    shows_namespace: bool,
}

pub(crate) async fn run(args: RewrapStatusArgs, context: &Context) -> Result<(), Failure> {
    let client = context.client().await?;
    let keys = client.keys();
    let used_since = cluster_time::resolve_field(&client, args.used_since).await?.as_ref().map(from_wire_time);
    let (selected, old_only) = match &args.key {
        Some(key) => (vec![keys.get(GetKeyRequest { name: context.key_name(key)? }).await?], false),
        None if args.all_namespaces => (fetch_cluster_keys(&client, &args.filtered.filter).await?, true),
        None => (fetch_keys(&args.filtered.filter, context).await?, true),
    };
    // Skip keys that were never rotated: they have no old versions.
    let selected = selected.into_iter().filter(|key| !old_only || key.primary_version > 1);
    let rows = futures::stream::iter(selected).map(|key| fetch_version_usage(&keys, key)).buffered(CONCURRENT_KEYS_MAX);
    let rows: Vec<_> = rows.try_concat().await?;
    let min_idle = args.idle_for.unwrap_or(Millis::ZERO);
    let rows = rows.into_iter().filter(|row| !(old_only && row.primary) && row.idle >= min_idle);
    let rows = rows.filter(|row| row.last_use >= used_since);
    let rows = rows.map(|row| VersionUsageView { shows_namespace: args.all_namespaces, ..row });
    context.print_list(rows.collect(), USAGE_COLUMNS)
}

async fn fetch_cluster_keys(client: &Client, filter: &str) -> Result<Vec<Key>, Error> {
    let mut keys = Vec::new();
    let request = ListNamespacesRequest { filter: "key_count > 0".to_owned(), ..Default::default() };
    for namespace in fetch_all(request, &client.namespaces()).await? {
        let request = ListKeysRequest { parent: namespace.name, filter: filter.to_owned(), ..Default::default() };
        keys.extend(fetch_all(request, &client.keys()).await?);
    }
    Ok(keys)
}

async fn fetch_version_usage(keys: &Keys, key: Key) -> Result<Vec<VersionUsageView>, Error> {
    let request = ListKeyVersionsRequest { parent: key.name.clone(), ..Default::default() };
    let versions =
        fetch_all(request, keys).await?.into_iter().filter(|version| version.state() != VersionState::Destroyed);
    Ok(versions.map(|version| VersionUsageView::new(&version, &key)).collect())
}

impl VersionUsageView {
    fn new(version: &KeyVersion, key: &Key) -> Self {
        let activity = version.activity.unwrap_or_default();
        let time = |time: Option<&prost_types::Timestamp>| time.map(from_wire_time);
        let last_use = time(activity.last_protect_time.as_ref()).max(time(activity.last_process_time.as_ref()));
        let start = activity.idle_start_time.as_ref();
        let end = activity.idle_end_time.as_ref();
        let idle = time(start).zip(time(end)).map_or(Millis::ZERO, |(start, end)| end.since(start));
        let primary = version.version == key.primary_version;
        Self {
            key: key.name.clone(),
            version: version.version,
            state: version.state().as_str_name().trim_start_matches("VERSION_STATE_").to_owned(),
            primary,
            key_enabled: key.enabled,
            activity,
            last_use_time: last_use.map(Time::to_rfc3339),
            next_step: match version.state() {
                _ if primary => "",
                // The primary version number never decreases, so this version can no longer be activated.
                VersionState::PreActive if version.version < key.primary_version => {
                    "destroy it: a later version is primary"
                }
                state => {
                    let history_complete = start == version.create_time.as_ref() && idle >= IDLE_DISPLAY_MIN;
                    next(state, key.purpose() == Purpose::EncryptDecrypt, &activity, idle, history_complete)
                }
            },
            last_use,
            idle,
            shows_namespace: false,
        }
    }
}

/// Returns the recommended next step for a non-primary version.
///
/// `can_rewrap` is true for keys whose ciphertexts can be re-encrypted. `history_complete` is true if the usage data
/// covers the version's whole lifetime.
fn next(
    state: VersionState,
    can_rewrap: bool,
    activity: &VersionActivity,
    idle: Millis,
    history_complete: bool,
) -> &'static str {
    let used = activity.protect_count + activity.process_count + activity.rewrap_count + activity.refused_count > 0;
    match state {
        VersionState::PreActive => "activate it",
        VersionState::DestroyScheduled if activity.refused_count > 0 && idle < limits::IDLE_PERIOD => {
            "was refused: restore it if it is still needed"
        }
        VersionState::DestroyScheduled => "",
        VersionState::Disabled if activity.refused_count > 0 && idle < limits::IDLE_PERIOD => "still needed: enable it",
        VersionState::Enabled if can_rewrap && used && idle < limits::IDLE_PERIOD => {
            "rewrap its ciphertexts, then wait"
        }
        _ if used && idle < limits::IDLE_PERIOD => "wait: used in the last 7 days",
        _ if !history_complete && idle < limits::IDLE_PERIOD => "wait: usage history is incomplete",
        VersionState::Disabled => "destroy it",
        _ => "disable it",
    }
}

const USAGE_COLUMNS: Columns<VersionUsageView> = &[
    ("KEY", |usage| if usage.shows_namespace { usage.key.clone() } else { short_name(&usage.key).to_owned() }),
    ("VERSION", |usage| format!("v{}", usage.version)),
    ("STATE", |usage| {
        let primary = if usage.primary { ", primary" } else { "" };
        let disabled = if usage.key_enabled { "" } else { ", key disabled" };
        format!("{}{primary}{disabled}", usage.state.to_ascii_lowercase().replace('_', "-"))
    }),
    ("ENCRYPT/SIGN", |usage| usage.activity.protect_count.to_string()),
    ("DECRYPT/VERIFY", |usage| usage.activity.process_count.to_string()),
    ("REWRAP", |usage| usage.activity.rewrap_count.to_string()),
    ("REFUSED", |usage| usage.activity.refused_count.to_string()),
    ("LAST USED", |usage| usage.last_use.map_or_else(|| "-".to_owned(), format_minute)),
    ("IDLE", |usage| if usage.idle < IDLE_DISPLAY_MIN { "-".to_owned() } else { usage.idle.to_string() }),
    ("NEXT STEP", |usage| or_dash(usage.next_step)),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recommends_next_step_for_old_versions() {
        use VersionState as S;
        let used = VersionActivity { process_count: 1, ..VersionActivity::default() };
        let refused = VersionActivity { refused_count: 1, ..VersionActivity::default() };
        let day = Millis::from_days(1);
        let week = Millis::from_days(7);
        let unused = VersionActivity::default();
        for (state, activity, idle, expected) in [
            (S::Enabled, &used, day, "rewrap its ciphertexts, then wait"),
            (S::Enabled, &used, week, "disable it"),
            (S::Disabled, &refused, day, "still needed: enable it"),
            (S::Disabled, &used, day, "wait: used in the last 7 days"),
            (S::Disabled, &refused, week, "destroy it"),
            (S::DestroyScheduled, &refused, day, "was refused: restore it if it is still needed"),
            (S::DestroyScheduled, &used, day, ""),
            (S::PreActive, &unused, day, "activate it"),
            (S::Enabled, &unused, day, "disable it"),
            (S::Disabled, &unused, day, "destroy it"),
        ] {
            assert_eq!(next(state, true, activity, idle, true), expected, "{state:?} {activity:?} {idle}");
        }
        assert_eq!(next(S::Disabled, true, &unused, day, false), "wait: usage history is incomplete");
        assert_eq!(
            next(S::Enabled, false, &used, day, true),
            "wait: used in the last 7 days",
            "signatures cannot be rewrapped"
        );
    }

    #[test]
    fn counts_of_a_new_version_are_not_trusted() {
        let time = Some(prost_types::Timestamp { seconds: 1_000, nanos: 0 });
        let activity = Some(VersionActivity { idle_start_time: time, idle_end_time: time, ..Default::default() });
        let state = VersionState::Disabled.into();
        let version = KeyVersion { version: 1, state, create_time: time, activity, ..KeyVersion::default() };
        assert!(VersionUsageView::new(&version, &Key::default()).next_step.starts_with("wait"));
    }

    #[test]
    fn superseded_pre_active_version_should_be_destroyed() {
        let key = Key { primary_version: 2, ..Key::default() };
        let next = |version| {
            let state = VersionState::PreActive.into();
            VersionUsageView::new(&KeyVersion { version, state, ..KeyVersion::default() }, &key).next_step
        };
        assert_eq!((next(1), next(3)), ("destroy it: a later version is primary", "activate it"));
    }
}
