//! `chancery key usage`: shows who used a key, from the audit logs of all nodes.

use std::collections::{BTreeMap, BTreeSet};

use chancery_client::proto::audit::v1::{Record, SearchRequest};
use chancery_client::proto::cluster::v1::WhoAmIRequest;
use chancery_client::proto::kms::v1::GetKeyRequest;
use clap::Args;
use cli_common::input::values::{format_minute, from_wire_time, is_alias, namespace_of, to_wire_time};
use cli_common::output::fields::{or_dash, rfc3339, table_time};
use cli_common::output::{Columns, Table, note, printable};
use cli_common::{Context, Failure};
use prost_types::Timestamp;
use serde::Serialize;
use serde_json::json;
use types::action::ActionKind;
use types::path_prefixes::is_under;
use types::{Action, Millis};

use crate::shared::audit_search::{LimitArgs, RangeArgs, read_all};

/// The actions that use a second key, each with the detail that names it. A search for that key does not find them.
const SECOND_KEYS: [(Action, &str); 5] = [
    (Action::ReEncrypt, "to"),
    (Action::BatchReEncrypt, "to"),
    (Action::ImportKey, "wrapping_key"),
    (Action::ImportKeyVersion, "wrapping_key"),
    (Action::ImportKmipObject, "wrapping_key"),
];

/// Arguments of `key usage`.
#[derive(Args, Debug)]
pub(crate) struct UsageArgs {
    /// Short name, alias/NAME, or namespaces/NAMESPACE/keys/NAME
    key: String,
    #[command(flatten)]
    range: RangeArgs,
    #[command(flatten)]
    limit: LimitArgs,
}

/// One principal's calls of one action.
#[derive(Default, Serialize)]
struct UsageView {
    principal: String,
    action: String,
    front_ends: BTreeSet<String>,
    allowed_count: u64,
    denied_count: u64,
    failed_count: u64,
    last_use_time: Option<String>,
    #[serde(skip)]
    last_use: Option<Timestamp>,
}

const COLUMNS: Columns<UsageView> = &[
    ("PRINCIPAL", |row| row.principal.clone()),
    ("ACTION", |row| row.action.rsplit('.').next().unwrap_or_default().to_owned()),
    ("VIA", |row| or_dash(&Vec::from_iter(row.front_ends.clone()).join(", "))),
    ("ALLOWED", |row| row.allowed_count.to_string()),
    ("DENIED", |row| row.denied_count.to_string()),
    ("FAILED", |row| row.failed_count.to_string()),
    ("LAST CALL", |row| table_time(row.last_use.as_ref())),
];

pub(super) async fn run(args: UsageArgs, context: &Context) -> Result<(), Failure> {
    let mut key = context.key_or_alias_name(&args.key)?;
    let client = context.client().await?;
    if is_alias(&key) {
        key = client.keys().get(GetKeyRequest { name: key }).await?.name;
    }
    let (since, until) = args.range.resolve(&client).await?;
    let caller = client.cluster().who_am_i(WhoAmIRequest {}).await?;
    let end = until.or(caller.current_time.as_ref().map(from_wire_time)).unwrap_or_default();
    let start = since.unwrap_or(end.before(Millis::from_days(1)));
    // A search of the whole cluster also finds re-encryptions from the keys of other namespaces.
    let mut cluster_roles = caller.bindings.iter().filter(|binding| binding.scope == "cluster");
    let reads_all = cluster_roles.any(|binding| matches!(binding.role.as_str(), "admin" | "auditor"));
    let search = SearchRequest {
        namespace: namespace_of(&key).filter(|_| !reads_all).map(|name| name.to_string()).unwrap_or_default(),
        start_time: Some(to_wire_time(start)),
        end_time: until.map(to_wire_time),
        ..Default::default()
    };

    let mut rows = BTreeMap::new();
    let mut warnings = Vec::new();
    let request = SearchRequest { resource: key.clone(), ..search.clone() };
    read_all(&client, request, &args.limit, &mut warnings, |record| {
        if is_use(record) {
            count(&mut rows, record);
        }
    })
    .await?;
    for (action, detail) in SECOND_KEYS {
        let request = SearchRequest { action: action.as_str().to_owned(), ..search.clone() };
        read_all(&client, request, &args.limit, &mut warnings, |record| {
            let second = record.detail.get(detail).or_else(|| record.detail.get("denied_resource"));
            if second.is_some_and(|name| is_under(name, &key)) && !is_under(&record.resource, &key) {
                count(&mut rows, record);
            }
        })
        .await?;
    }
    if rows.is_empty() {
        // A mistyped name must not look like an unused key.
        client.keys().get(GetKeyRequest { name: key.clone() }).await?;
    }

    let rows = Vec::from_iter(rows.into_values());
    let warnings = BTreeSet::from_iter(warnings);
    for warning in &warnings {
        note(&format!("warning: {}", printable(warning)));
    }
    let table = Table::of(COLUMNS, &rows).text();
    let text = format!("calls that used {key} from {} to {}:\n{table}", format_minute(start), format_minute(end));
    let view = json!({
        "key": key, "start_time": start.to_rfc3339(), "end_time": end.to_rfc3339(), "uses": rows, "warnings": warnings,
    });
    context.print_as(&view, &text)
}

/// Returns whether a record of a key is an attempt to use or export it. The second record of a stream is not.
fn is_use(record: &Record) -> bool {
    let action = Action::parse(&record.action);
    action.is_none_or(|action| action.kind() == ActionKind::Use || action == Action::RefusedRequest)
        && record.detail.get("stream").is_none_or(|stage| stage == "started")
}

fn count(rows: &mut BTreeMap<(String, String), UsageView>, record: &Record) {
    let row = rows.entry((record.principal.clone(), record.action.clone())).or_insert_with(|| UsageView {
        principal: record.principal.clone(),
        action: record.action.clone(),
        ..UsageView::default()
    });
    row.front_ends.insert(record.front_end.clone());
    match record.outcome.as_str() {
        "allow" => row.allowed_count += 1,
        "deny" => row.denied_count += 1,
        _ => row.failed_count += 1,
    }
    if row.last_use.as_ref().map(from_wire_time) < record.time.as_ref().map(from_wire_time) {
        row.last_use = record.time;
        row.last_use_time = rfc3339(record.time.as_ref());
    }
}
