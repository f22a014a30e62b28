//! Output of `chancery backup`.

use std::path::Path;

use chancery_client::proto::cluster::v1::{Backup, ListBackupsResponse};
use cli_common::input::values::{format_minute, format_size, to_wire_time};
use cli_common::output::fields::{NodeName, format_fields, table_duration, table_time};
use cli_common::output::{Columns, Show, Table, api_json, counted, with_fields};
use cli_common::{Context, Failure};
use serde::Serialize;
use serde_json::{Value, json};
use server::backup::{InspectedBackup, Manifest, StoredBackup, VerifiedBackup};
use types::Time;

use super::files::format_age;

/// Prints the result of `backup create`.
pub(super) fn print_created(path: &Path, backup: &InspectedBackup, context: &Context) -> Result<(), Failure> {
    let file = path.display();
    let Manifest { index, node, namespaces, keys, recipients, .. } = &backup.manifest;
    let text = format!(
        "{file}: {} at log index {index}, from {}: {} in {}, encrypted to {}",
        format_size(backup.bytes),
        NodeName(*node),
        counted(*keys, "key"),
        counted(*namespaces, "namespace"),
        format_recipients(recipients)
    );
    context.print_as(&with_fields(json!({ "file": file.to_string() }), to_json(backup)), &text)
}

/// Prints the result of `backup verify`. `content` is `None` if the backup was not decrypted.
pub(super) fn print_verified(
    backup: &InspectedBackup,
    content: Option<&VerifiedBackup>,
    is_pinned: bool,
    context: &Context,
) -> Result<(), Failure> {
    let Manifest { cluster_id, trust_domain, generation, index, keys, audit_leaves, .. } = &backup.manifest;
    let created = Time(backup.manifest.created_time_ms);
    let node = NodeName(backup.manifest.node);
    let signer = if is_pinned { "the pinned cluster key" } else { "its own cluster key, which was not checked" };
    let verdict = match content {
        Some(content) => format!(
            "verified: {}, {} unwrapped, {}, test ciphertexts of {} decrypted",
            counted(*keys, "key"),
            counted(content.versions, "version"),
            counted(*audit_leaves, "audit record"),
            counted(content.probes, "namespace")
        ),
        None => "not verified: pass --backup-key FILE to decrypt and verify it".to_owned(),
    };
    let text = format_fields(&[
        ("cluster", format!("{cluster_id} ({trust_domain}), generation {generation}")),
        ("created", format!("{}, {}, by {node} at log index {index}", format_minute(created), format_age(created))),
        ("file", format!("{}, complete, signed by {signer}", format_size(backup.bytes))),
        ("encrypted to", format_recipients(&backup.manifest.recipients)),
        ("content", verdict),
    ]);
    let checks = json!({
        "complete": true,
        "signed_by_pinned_key": is_pinned,
        "content_verified": content.is_some(),
        "versions_unwrapped": content.map(|content| content.versions),
        "probes_decrypted": content.map(|content| content.probes),
    });
    context.print_as(&with_fields(checks, to_json(backup)), &text)
}

/// Describes a backup file and its manifest, with the field names of the API's `Backup` message.
fn to_json(backup: &InspectedBackup) -> Value {
    let manifest = &backup.manifest;
    json!({
        "size_bytes": backup.bytes,
        "body_sha256": hex::encode(backup.body_sha256),
        "cluster_key_hash": backup.cluster_key_hash.to_hex(),
        "cluster_id": manifest.cluster_id,
        "trust_domain": manifest.trust_domain.to_string(),
        "generation": manifest.generation,
        "cluster_spki": manifest.cluster_spki,
        "index": manifest.index,
        "term": manifest.term,
        "cluster_time": Time(manifest.state_time_ms).to_rfc3339(),
        "create_time": Time(manifest.created_time_ms).to_rfc3339(),
        "node": NodeName(manifest.node),
        "state_version": manifest.state_version,
        "root_epochs": manifest.root_epochs,
        "namespace_count": manifest.namespaces,
        "key_count": manifest.keys,
        "audit_record_count": manifest.audit_leaves,
        "recipients": manifest.recipients,
        "build": manifest.build,
    })
}

/// Output of `backup list`. The table format adds the backup schedule.
#[derive(Serialize, Default)]
#[serde(transparent)]
pub(crate) struct ListView {
    backups: Vec<ItemView>,
    #[serde(skip)]
    schedule: Option<String>,
}

/// One backup file, and where it is stored.
#[derive(Serialize)]
struct ItemView {
    #[serde(flatten, serialize_with = "api_json::serialize")]
    backup: Backup,
    directory: String,
}

impl ListView {
    /// Creates the view of the destination that a node listed.
    pub(crate) fn from_pages(pages: Vec<ListBackupsResponse>) -> Self {
        let mut view = Self { backups: Vec::new(), schedule: pages.first().map(format_schedule) };
        for ListBackupsResponse { directory, backups, .. } in pages {
            view.backups.extend(backups.into_iter().map(|backup| ItemView { backup, directory: directory.clone() }));
        }
        view
    }

    /// Adds a file from a local directory.
    pub(crate) fn add_file(&mut self, dir: &Path, stored: StoredBackup) {
        let StoredBackup { name, bytes, manifest } = stored;
        let file = Backup { name, size_bytes: bytes, ..Backup::default() };
        let backup = match manifest {
            None => Backup { unreadable: true, ..file },
            Some(manifest) => Backup {
                node: manifest.node,
                create_time: Some(to_wire_time(Time(manifest.created_time_ms))),
                cluster_time: Some(to_wire_time(Time(manifest.state_time_ms))),
                generation: manifest.generation,
                index: manifest.index,
                key_count: manifest.keys,
                recipients: manifest.recipients,
                ..file
            },
        };
        self.backups.push(ItemView { backup, directory: dir.display().to_string() });
    }
}

impl ItemView {
    /// Formats a number from the manifest, which an unreadable file lacks.
    fn number(&self, number: u64) -> String {
        if self.backup.unreadable { "-".to_owned() } else { number.to_string() }
    }
}

const BACKUP_COLUMNS: Columns<ItemView> = &[
    ("NODE", |item| if item.backup.unreadable { "-".to_owned() } else { NodeName(item.backup.node).to_string() }),
    ("NAME", |item| item.backup.name.clone()),
    ("CREATED", |item| match item.backup.unreadable {
        true => "unreadable".to_owned(),
        false => table_time(item.backup.create_time.as_ref()),
    }),
    ("SIZE", |item| format_size(item.backup.size_bytes)),
    ("GENERATION", |item| item.number(item.backup.generation)),
    ("LOG INDEX", |item| item.number(item.backup.index)),
    ("KEYS", |item| item.number(item.backup.key_count)),
];

impl Show for ListView {
    fn text(&self) -> String {
        let table = Table::of(BACKUP_COLUMNS, &self.backups).text();
        [table].into_iter().chain(self.schedule.clone()).collect::<Vec<_>>().join("\n")
    }
}

fn format_schedule(page: &ListBackupsResponse) -> String {
    match page.directory.as_str() {
        "" => format!("{} has no backup destination", NodeName(page.node)),
        dir => format!(
            "every {} to {dir}, kept for {}",
            table_duration(page.interval.as_ref()),
            table_duration(page.retention.as_ref())
        ),
    }
}

fn format_recipients(recipients: &[String]) -> String {
    recipients.iter().map(|text| crypto::recipients::abbreviate(text)).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_file_has_no_node_or_counts() {
        let mut view = ListView::default();
        view.add_file(Path::new("/b"), StoredBackup { name: "x.chybackup".to_owned(), bytes: 3, manifest: None });
        let item = &json!(view)[0];
        assert_eq!(item["unreadable"], true);
        assert!(item["node"].is_null() && item["create_time"].is_null(), "{item}");
        let text = view.text();
        assert!(text.contains("unreadable") && !text.contains('0'), "{text}");
    }
}
