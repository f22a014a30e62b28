//! The options that Vault's tools write and read back, although Chancery does not need them. A mount stores one JSON
//! object for each path. `options.json` lists them with their default values, which also give their types.

use std::sync::LazyLock;

use prost_types::FieldMask;
use proto::compat::v1 as wire;
use serde_json::{Map, Value};

use crate::call::Call;
use crate::fields::Fields;
use crate::reply::Error;

/// The options at one path.
pub(crate) type Options = Map<String, Value>;

static DEFAULTS: LazyLock<Value> =
    LazyLock::new(|| serde_json::from_str(include_str!("options.json")).unwrap_or_default());

/// Returns the defaults at a path such as `config/crl` or `issuer/ID`. They are empty if it has no options.
pub(crate) fn defaults(path: &str) -> Options {
    let found = DEFAULTS.get(path).or_else(|| DEFAULTS.get(path.split_once('/')?.0));
    found.and_then(Value::as_object).cloned().unwrap_or_default()
}

/// Returns what a mount's `vault_options` store for `path`.
pub(crate) fn stored<'a>(all: impl IntoIterator<Item = (&'a String, &'a String)>, path: &str) -> Options {
    let found = all.into_iter().find(|(other, _)| *other == path);
    found.and_then(|(_, json)| serde_json::from_str(json).ok()).unwrap_or_default()
}

/// Takes the options of `path` that differ from `stored`, and returns them. If there are any, `mount` gets the new
/// entry for `path`. An empty value stands for the default.
pub(crate) fn take_changes(
    fields: &mut Fields,
    path: &str,
    mut stored: Options,
    mount: &mut wire::Mount,
) -> Result<Options, Error> {
    let mut changes = defaults(path);
    changes.retain(|name, _| fields.has(name));
    for (name, value) in &mut changes {
        *value = fields.like(name, value)?.unwrap_or_else(|| value.clone());
    }
    changes.retain(|name, value| stored.get(name) != Some(&*value));
    if !changes.is_empty() {
        stored.extend(changes.clone());
        mount.vault_options.insert(path.to_owned(), Value::Object(stored).to_string());
    }
    Ok(changes)
}

/// Updates the named fields of a mount, and the entries of `vault_options` that it has.
pub(crate) async fn update(call: &Call<'_>, mount: wire::Mount, mut paths: Vec<String>) -> Result<(), Error> {
    paths.extend(mount.vault_options.keys().map(|path| format!("vault_options.{path}")));
    if !paths.is_empty() {
        let mount = Some(mount);
        let update_mask = Some(FieldMask { paths });
        call.client.invoke(wire::UpdateMountRequest { mount, update_mask, ..Default::default() }).await?;
    }
    Ok(())
}
