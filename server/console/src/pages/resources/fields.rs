//! Shows the fields of any resource, by their names and values.

use manifest::Item;
use serde_json::{Map, Value};

use crate::pages::view::{Cell, Part, Tone, capitalize, grouped};

const ACRONYMS: &str = "acme acr aws ca crl dns hsm id ip jwks jwt mfa oid os sha256 spiffe spki svid uri url";
/// Number of a list's items that a table shows.
const COLUMN_ITEMS: usize = 5;

/// Converts a field's name to a label, such as `SVID lifetime` for `svid_ttl`.
pub(super) fn label(name: &str) -> String {
    let is_acronym = |word: &str| ACRONYMS.split(' ').any(|acronym| acronym == word);
    let word = |word: &str| match (word, word.strip_suffix('s')) {
        ("ttl", _) => "lifetime".to_owned(),
        ("bytes", _) => "in bytes".to_owned(),
        ("mib", _) => "in MiB".to_owned(),
        _ if is_acronym(word) => word.to_uppercase(),
        (_, Some(singular)) if is_acronym(singular) => singular.to_uppercase() + "s",
        _ => word.to_owned(),
    };
    match name.strip_suffix("_time") {
        None if name == "acknowledged_sequence" => "Last acknowledged trust bundle".to_owned(),
        Some(verb @ ("create" | "update" | "generate" | "enroll")) => capitalize(verb.trim_end_matches('e')) + "ed",
        Some("expire") => "Expires".to_owned(),
        _ => capitalize(&name.split('_').map(word).collect::<Vec<_>>().join(" ")),
    }
}

/// Shows a field in a table.
pub(super) fn column(item: &Item, name: &str) -> Cell {
    match item.fields.get(name) {
        Some(Value::Array(items)) if items.len() > COLUMN_ITEMS => {
            let first: Value = items.iter().take(COLUMN_ITEMS).cloned().collect();
            cell(name, &first).note(format!("and {} more", items.len() - COLUMN_ITEMS))
        }
        Some(value) => cell(name, value),
        None if name == "status" => {
            let states = [("revoked", "revoked"), ("expired", "expired"), ("suspension_end_time", "suspended")];
            badge(states.into_iter().find(|(field, _)| item.fields.contains_key(*field)).map_or("active", |it| it.1))
        }
        None if name == "active" => Cell::text("No"),
        None => Cell::text(if name.ends_with("_count") { "0" } else { "" }),
    }
}

/// Shows every field that is set, except encoded certificates.
pub(super) fn details(item: &Item) -> Vec<Part> {
    let mut fields = item.fields.clone();
    // The API omits a zero, which matters if the default is another number.
    let zeros = item.settings().into_iter().filter(|setting| setting.text == "0");
    fields.extend(zeros.map(|setting| (setting.name, Value::from(0_u64))));
    fields.retain(|name, _| !["name", "etag", "text", "chain", "roots", "versions"].contains(&name.as_str()));
    let text = Some(item.text("text")).filter(|text| !text.is_empty()).map(|text| Part::Code(text.to_owned()));
    [Part::Facts(facts("", &fields))].into_iter().chain(text).collect()
}

fn facts(prefix: &str, fields: &Map<String, Value>) -> Vec<(String, Cell)> {
    let fact = |(name, value): (&String, &Value)| match value {
        Value::Object(nested) if name != "labels" => facts(&format!("{prefix}{name}_"), nested),
        _ if prefix.trim_end_matches('_') == name.as_str() => vec![(label(name), cell(name, value))],
        _ => vec![(label(&format!("{prefix}{name}")), cell(name, value))],
    };
    fields.iter().flat_map(fact).collect()
}

fn cell(name: &str, value: &Value) -> Cell {
    let plain = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    match value {
        Value::Null => Cell::text(""),
        Value::Bool(value) => Cell::text(if *value { "Yes" } else { "No" }),
        Value::Number(number) if name.ends_with("sequence") => Cell::name(format!("#{number}")),
        Value::Number(number) => Cell::text(grouped(number.as_u64().unwrap_or_default())),
        Value::Array(items) => Cell::tags(&items.iter().map(plain).collect::<Vec<_>>()),
        Value::Object(map) => {
            Cell::tags(&map.iter().map(|(key, value)| format!("{key}={}", plain(value))).collect::<Vec<_>>())
        }
        Value::String(text) if name.ends_with("_time") && text.is_ascii() => Cell::time(text.parse().ok()),
        Value::String(text) if matches!(name, "state" | "status") => badge(text),
        Value::String(text) if text.contains('/') && !text.contains(' ') => Cell::name(text),
        Value::String(text) => Cell::text(text),
    }
}

fn badge(state: &str) -> Cell {
    let tone = match state {
        "active" | "valid" | "ready" => Tone::Good,
        "revoked" | "quarantined" | "contained" | "tainted" | "fetch-failed" | "no-usable-key" => Tone::Bad,
        "suspended" | "orphaned" | "expiring" | "stale" => Tone::Warning,
        _ => Tone::Neutral,
    };
    Cell::badge(tone, &state.replace('-', " "))
}
