//! `chancery key identify`: reads the key ID from a ciphertext header and looks up the key in the cluster.

use std::path::PathBuf;

use chancery_client::Client;
use chancery_client::envelope::Suite;
use chancery_client::proto::cluster::v1::{GetNamespaceRequest, Namespace};
use chancery_client::proto::kms::v1::{Algorithm, Key, KeyVersion, ListKeyVersionsRequest, VersionState};
use clap::Args;
use cli_common::input::algorithms::algorithm_name;
use cli_common::input::pagination::fetch_all;
use cli_common::output::fields::format_fields;
use cli_common::{Context, Exit, Failure};
use serde_json::json;

use crate::shared::ciphertext::Ciphertext;
use crate::shared::data_io::IoArgs;
use crate::shared::keys::find_key;

/// Arguments of `key identify`.
#[derive(Args, Debug)]
pub(crate) struct IdentifyArgs {
    /// Read this file instead of stdin; only the start of the ciphertext is needed
    #[arg(id = "in", long = "in", value_name = "FILE")]
    input: Option<PathBuf>,
}

/// Prints the ciphertext's key and version, and whether they can still decrypt it.
pub(super) async fn run(args: IdentifyArgs, context: &Context) -> Result<(), Failure> {
    let ciphertext_header = Ciphertext::open(&IoArgs { input: args.input, output: None }).await?.header()?;
    let client = context.client().await?;
    let key_id = ciphertext_header.key_id.to_hex();
    let key = find_key(&client, context.parent(), &key_id).await?.ok_or_else(|| {
        let message =
            format!("the ciphertext's key (ID {key_id}) does not exist, or you do not have permission to see it");
        Failure::new(Exit::NotFound, message).hint("pass --namespace NAME if you cannot list all namespaces")
    })?;
    let name = key.name.split("/keys/").next().unwrap_or_default().to_owned();
    let namespace = client.namespaces().get(GetNamespaceRequest { name }).await?;
    let version = version(&client, &key.name, ciphertext_header.version).await?;
    let blocked_reason = decryption_blocker(&namespace, &key, version.as_ref());
    let algorithm = algorithm_name(match ciphertext_header.suite {
        Suite::Aes256Gcm => Algorithm::Aes256Gcm,
        Suite::ChaCha20Poly1305 => Algorithm::Chacha20Poly1305,
    });
    let text = format_fields(&[
        ("key", key.name.clone()),
        ("version", format!("v{}", ciphertext_header.version)),
        ("algorithm", algorithm.replace('_', "-")),
        ("can decrypt", blocked_reason.map_or_else(|| "yes".to_owned(), |reason| format!("no: {reason}"))),
        ("key id", key_id.clone()),
    ]);
    let view = json!({
        "key": key.name,
        "version": ciphertext_header.version,
        "algorithm": algorithm,
        "key_id": key_id,
        "can_decrypt": blocked_reason.is_none(),
        "blocked_reason": blocked_reason,
    });
    context.print_as(&view, &text)
}

async fn version(client: &Client, key: &str, number: u32) -> Result<Option<KeyVersion>, Failure> {
    let keys = client.keys();
    let request =
        ListKeyVersionsRequest { parent: key.to_owned(), filter: format!("version = {number}"), ..Default::default() };
    Ok(fetch_all(request, &keys).await?.into_iter().next())
}

/// Returns the reason why this version cannot decrypt now, or `None` if it can.
fn decryption_blocker(namespace: &Namespace, key: &Key, version: Option<&KeyVersion>) -> Option<&'static str> {
    if namespace.destroy_time.is_some() || namespace.scheduled_destroy_time.is_some() {
        return Some("the namespace is destroyed or scheduled for destruction");
    }
    if namespace.restore_quarantine.is_some() {
        return Some("the namespace is in restore quarantine");
    }
    if key.destroy_time.is_some() || key.scheduled_destroy_time.is_some() {
        return Some("the key is destroyed or scheduled for destruction");
    }
    if !key.enabled {
        return Some("the key is disabled");
    }
    let Some(version) = version else { return Some("the key has no such version") };
    match version.state() {
        VersionState::Enabled if version.version < key.min_version => {
            Some("the version is below the key's minimum version")
        }
        VersionState::Enabled => None,
        VersionState::Disabled => Some("the version is disabled"),
        VersionState::Destroyed => Some("the version is destroyed"),
        VersionState::DestroyScheduled => Some("the version is scheduled for destruction"),
        VersionState::PreActive | VersionState::Unspecified => Some("the version is not active yet"),
    }
}

#[cfg(test)]
mod tests {
    use prost_types::Timestamp;

    use super::*;

    #[test]
    fn reports_why_version_cannot_decrypt() {
        let active = Namespace::default();
        let key = Key { enabled: true, min_version: 2, ..Key::default() };
        let version = |version, state: VersionState| KeyVersion { version, state: state.into(), ..Default::default() };
        let enabled = version(2, VersionState::Enabled);
        assert_eq!(decryption_blocker(&active, &key, Some(&enabled)), None);

        let soon = Some(Timestamp::default());
        let closed = Namespace { scheduled_destroy_time: soon, ..Namespace::default() };
        let scheduled = Key { scheduled_destroy_time: soon, ..key.clone() };
        let disabled = Key { enabled: false, ..key.clone() };
        for (namespace, key, version, expected) in [
            (&closed, &key, Some(&enabled), "namespace"),
            (&active, &scheduled, Some(&enabled), "the key is destroyed"),
            (&active, &disabled, Some(&enabled), "the key is disabled"),
            (&active, &key, None, "no such version"),
            (&active, &key, Some(&version(1, VersionState::Enabled)), "below the key's minimum"),
            (&active, &key, Some(&version(2, VersionState::Disabled)), "the version is disabled"),
            (
                &active,
                &key,
                Some(&version(2, VersionState::DestroyScheduled)),
                "the version is scheduled for destruction",
            ),
        ] {
            let reason = decryption_blocker(namespace, key, version);
            assert!(reason.is_some_and(|reason| reason.contains(expected)), "{expected}: {reason:?}");
        }
    }
}
