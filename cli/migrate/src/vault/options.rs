//! Copies what Terraform and similar tools read back from a mount, so that they see no change after the move.

use chancery_client::proto::compat::v1::{Mount, MountType};
use cli_common::input::values::from_wire_duration;
use cli_common::{Exit, Failure};
use types::limits::{MOUNT_DESCRIPTION_BYTES_MAX, MOUNT_OPTIONS_BYTES_MAX};

use super::Migration;
use super::client::Data;
use crate::report::{Item, Urgency};

const PKI_CONFIGURATION: [&str; 6] = ["acme", "auto-tidy", "cluster", "crl", "issuers", "urls"];
/// No further option is copied above this size. The rest of the mount's limit is left for the last one and the keys.
const OPTIONS_BYTES_MAX: usize = MOUNT_OPTIONS_BYTES_MAX * 3 / 4;

/// Gives `mount` the options of Vault's mount at `item.path`, whose entry in `sys/mounts` is `source`.
pub(super) async fn copy(
    migration: &Migration,
    item: &mut Item,
    source: &Data,
    mount: &mut Mount,
) -> Result<(), Failure> {
    mount.description = source.text("description").replace(char::is_control, " ");
    mount.description.truncate(mount.description.floor_char_boundary(MOUNT_DESCRIPTION_BYTES_MAX));
    let vault = &migration.vault;
    let mut entry = source.0.as_object().cloned().unwrap_or_default();
    let tuning = Data(entry.remove("config").unwrap_or_default());
    entry.retain(|name, _| !name.starts_with("running_"));
    entry.sort_keys();
    mount.vault_options.insert("mount".to_owned(), serde_json::Value::Object(entry).to_string());
    mount.vault_options.insert("tune".to_owned(), tuning.0.to_string());
    let mut paths = vec!["cache-config".to_owned()];
    if mount.r#type() == MountType::Pki {
        // As in Vault, a lifetime that was never set reads as 0.
        for (name, ttl) in [("default_lease_ttl", &mut mount.default_ttl), ("max_lease_ttl", &mut mount.max_ttl)] {
            ttl.take_if(|ttl| tuning.number(name) == 0 && from_wire_duration(ttl) == vault_role::VAULT_TTL);
        }
        paths = PKI_CONFIGURATION.map(|name| format!("config/{name}")).into();
        for kind in ["issuer", "key"] {
            // A token that may not list them cannot read `config/issuers` either, which is reported below.
            let ids = vault.list(&format!("{}/{kind}s", item.path)).await.unwrap_or_default();
            paths.extend(ids.iter().map(|id| format!("{kind}/{id}")));
        }
    } else {
        mount.default_ttl = tuning.duration("default_lease_ttl");
        mount.max_ttl = tuning.duration("max_lease_ttl");
    }
    for path in paths {
        let has_room = mount.vault_options.values().map(String::len).sum::<usize>() < OPTIONS_BYTES_MAX;
        match vault.read(&format!("{}/{path}", item.path)).await {
            Ok(data) if has_room => drop(mount.vault_options.insert(path, data.0.to_string())),
            Err(failure) if failure.exit() == Exit::Unavailable => return Err(failure),
            // Older releases lack some of the paths.
            Err(failure) if failure.exit() == Exit::NotFound => {}
            _ if mount.vault_options.contains_key(&path) => {}
            _ => {
                let text = "Terraform would see changes to a mount whose options were not all copied. Let the Vault \
                            token read its `config/*`, `issuer/*`, `key/*` and `cache-config`, and delete old issuers.";
                item.advise(Urgency::BeforeSwitch, text);
            }
        }
    }
    Ok(())
}
