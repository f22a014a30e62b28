//! Output types of `chancery backup`.

use std::path::Path;

use chancery_client::proto::cluster::v1::{Backup, ListBackupsResponse};
use cli_common::input::values::{format_minute, format_size, from_wire_time, to_wire_time};
use cli_common::output::fields::{NodeName, format_fields, or_dash, table_duration};
use cli_common::output::{Show, Table, counted};
use cli_common::{Exit, Failure};
use serde::Serialize;
use server::backup::{InspectedBackup, Manifest, StoredBackup, VerifiedBackup};
use types::Time;

use super::files::format_age;

/// Output of `backup create`.
#[derive(Serialize)]
pub(crate) struct BackupView {
    file: String,
    size_bytes: u64,
    body_sha256: String,
    cluster_key_hash: String,
    #[serde(flatten)]
    manifest: ManifestView,
}

impl BackupView {
    pub(crate) fn new(path: &Path, inspected: &InspectedBackup) -> Self {
        Self {
            file: path.display().to_string(),
            size_bytes: inspected.bytes,
            body_sha256: hex::encode(inspected.body_sha256),
            cluster_key_hash: inspected.cluster_key_hash.to_hex(),
            manifest: ManifestView::from(inspected.manifest.clone()),
        }
    }
}

impl Show for BackupView {
    fn text(&self) -> String {
        let Self { file, size_bytes, manifest, .. } = self;
        let ManifestView { index, node, namespace_count, key_count, recipients, .. } = manifest;
        format!(
            "{file}: {} at log index {index}, from {node}: {} in {}, encrypted to {}",
            format_size(*size_bytes),
            counted(*key_count, "key"),
            counted(*namespace_count, "namespace"),
            recipients.join(", ")
        )
    }
}

/// Output of `backup verify`.
#[derive(Serialize)]
pub(crate) struct VerifiedView {
    complete: bool,
    signed_by_pinned_key: bool,
    content_verified: bool,
    size_bytes: u64,
    body_sha256: String,
    cluster_key_hash: String,
    versions_unwrapped: Option<u64>,
    probes_decrypted: Option<u64>,
    #[serde(flatten)]
    manifest: ManifestView,
}

impl VerifiedView {
    pub(crate) fn from_inspected(inspected: &InspectedBackup, pinned: bool) -> Self {
        Self {
            complete: true,
            signed_by_pinned_key: pinned,
            content_verified: false,
            size_bytes: inspected.bytes,
            body_sha256: hex::encode(inspected.body_sha256),
            cluster_key_hash: inspected.cluster_key_hash.to_hex(),
            versions_unwrapped: None,
            probes_decrypted: None,
            manifest: ManifestView::from(inspected.manifest.clone()),
        }
    }

    pub(crate) fn from_verified(verified: &VerifiedBackup, pinned: bool) -> Self {
        Self {
            content_verified: true,
            versions_unwrapped: Some(verified.versions),
            probes_decrypted: Some(verified.probes),
            ..Self::from_inspected(&verified.inspected, pinned)
        }
    }
}

impl Show for VerifiedView {
    fn text(&self) -> String {
        let ManifestView { cluster_id, trust_domain, generation, index, node, key_count, audit_record_count, .. } =
            &self.manifest;
        let created = self.manifest.created;
        let signer = if self.signed_by_pinned_key {
            "the pinned cluster key"
        } else {
            "its own cluster key, which was not checked"
        };
        let content = match (self.versions_unwrapped, self.probes_decrypted) {
            (Some(versions), Some(probes)) => format!(
                "verified: {}, {} unwrapped, {}, test ciphertexts of {} decrypted",
                counted(*key_count, "key"),
                counted(versions, "version"),
                counted(*audit_record_count, "audit record"),
                counted(probes, "namespace")
            ),
            _ => "not verified: pass --backup-key FILE to decrypt and verify it".to_owned(),
        };
        format_fields(&[
            ("cluster", format!("{cluster_id} ({trust_domain}), generation {generation}")),
            ("created", format!("{}, {}, by {node} at log index {index}", format_minute(created), format_age(created))),
            ("file", format!("{}, complete, signed by {signer}", format_size(self.size_bytes))),
            ("encrypted to", self.manifest.recipients.join(", ")),
            ("content", content),
        ])
    }
}

/// A backup's manifest, with the field names of the API's `Backup` message.
#[derive(Serialize)]
struct ManifestView {
    cluster_id: String,
    trust_domain: String,
    generation: u64,
    cluster_spki: String,
    index: u64,
    term: u64,
    cluster_time: String,
    create_time: String,
    node: NodeName,
    state_version: u32,
    root_epochs: Vec<u32>,
    namespace_count: u64,
    key_count: u64,
    audit_record_count: u64,
    recipients: Vec<String>,
    build: String,
    #[serde(skip)]
    created: Time,
}

impl From<Manifest> for ManifestView {
    fn from(manifest: Manifest) -> Self {
        let created = Time(manifest.created_time_ms);
        Self {
            cluster_id: manifest.cluster_id,
            trust_domain: manifest.trust_domain.to_string(),
            generation: manifest.generation,
            cluster_spki: manifest.cluster_spki,
            index: manifest.index,
            term: manifest.term,
            cluster_time: Time(manifest.state_time_ms).to_rfc3339(),
            create_time: created.to_rfc3339(),
            node: NodeName(manifest.node),
            state_version: manifest.state_version,
            root_epochs: manifest.root_epochs,
            namespace_count: manifest.namespaces,
            key_count: manifest.keys,
            audit_record_count: manifest.audit_leaves,
            recipients: manifest.recipients,
            build: manifest.build,
            created,
        }
    }
}

/// Output of `backup list`. The table format adds each node's backup schedule.
#[derive(Serialize, Default)]
#[serde(transparent)]
pub(crate) struct ListView {
    backups: Vec<ItemView>,
    #[serde(skip)]
    schedules: Vec<String>,
    #[serde(skip)]
    node_errors: Vec<String>,
}

/// One backup file. If it is unreadable, the fields from its manifest are null.
#[derive(Serialize)]
struct ItemView {
    name: String,
    directory: String,
    /// The nodes that list the file: several if they share a directory or bucket, and none with `--dir`.
    stored_on: Vec<NodeName>,
    size_bytes: u64,
    unreadable: bool,
    /// The node that created the backup.
    node: NodeName,
    create_time: Option<String>,
    generation: Option<u64>,
    index: Option<u64>,
    key_count: Option<u64>,
    recipients: Vec<String>,
    #[serde(skip)]
    created: Option<Time>,
}

impl ListView {
    /// Adds the backups and the schedule of one node.
    pub(crate) fn add_node(&mut self, pages: Vec<ListBackupsResponse>) {
        self.schedules.extend(pages.first().map(format_schedule));
        for ListBackupsResponse { node, directory, backups, .. } in pages {
            for backup in backups {
                let new = ItemView::new(vec![NodeName(node)], &directory, backup);
                match self.backups.iter_mut().find(|item| item.is_same_file(&new)) {
                    Some(item) => item.stored_on.extend(new.stored_on),
                    None => self.backups.push(new),
                }
            }
        }
    }

    /// Records a node whose backups could not be listed.
    pub(crate) fn add_node_error(&mut self, address: &str, reason: String) {
        self.node_errors.push(format!("{address}: {reason}"));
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
                generation: manifest.generation,
                index: manifest.index,
                key_count: manifest.keys,
                recipients: manifest.recipients,
                ..file
            },
        };
        self.backups.push(ItemView::new(Vec::new(), &dir.display().to_string(), backup));
    }

    /// Fails if any node's backups could not be listed.
    pub(crate) fn check_complete(&self) -> Result<(), Failure> {
        match self.node_errors.as_slice() {
            [] => Ok(()),
            node_errors => {
                let text = format!("the list is incomplete: {}", node_errors.join("; "));
                Err(Failure::new(Exit::Unavailable, text))
            }
        }
    }
}

impl ItemView {
    fn is_same_file(&self, other: &Self) -> bool {
        (&self.name, self.size_bytes, self.created) == (&other.name, other.size_bytes, other.created)
    }

    fn new(stored_on: Vec<NodeName>, directory: &str, backup: Backup) -> Self {
        let is_readable = !backup.unreadable;
        let created = backup.create_time.as_ref().filter(|_| is_readable).map(from_wire_time);
        Self {
            name: backup.name,
            directory: directory.to_owned(),
            stored_on,
            size_bytes: backup.size_bytes,
            unreadable: backup.unreadable,
            node: NodeName(backup.node),
            create_time: created.map(Time::to_rfc3339),
            generation: is_readable.then_some(backup.generation),
            index: is_readable.then_some(backup.index),
            key_count: is_readable.then_some(backup.key_count),
            recipients: backup.recipients,
            created,
        }
    }
}

impl Show for ListView {
    fn text(&self) -> String {
        let mut table = Table::new(["STORED ON", "NAME", "CREATED", "SIZE", "GENERATION", "LOG INDEX", "KEYS"]);
        let number = |number: Option<u64>| number.map_or_else(|| "-".to_owned(), |number| number.to_string());
        for item in &self.backups {
            table.row([
                or_dash(&item.stored_on.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")),
                item.name.clone(),
                item.created.map_or_else(|| "unreadable".to_owned(), format_minute),
                format_size(item.size_bytes),
                number(item.generation),
                number(item.index),
                number(item.key_count),
            ]);
        }
        [vec![table.text()], self.schedules.clone()].concat().join("\n")
    }
}

fn format_schedule(page: &ListBackupsResponse) -> String {
    let node = NodeName(page.node);
    match (page.directory.as_str(), page.interval.as_ref()) {
        ("", _) => format!("{node}: no backup directory configured"),
        (dir, None) => format!("{node}: {dir}, no schedule"),
        (dir, interval) => format!("{node}: every {} to {dir}, keeps {}", table_duration(interval), page.retain_count),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_file_has_no_node_or_counts() {
        let mut view = ListView::default();
        view.add_file(Path::new("/b"), StoredBackup { name: "x.chybackup".to_owned(), bytes: 3, manifest: None });
        let item = &serde_json::json!(view)[0];
        assert_eq!(item["unreadable"], true);
        assert!(["node", "generation", "index", "key_count"].iter().all(|field| item[field].is_null()), "{item}");
        let text = view.text();
        assert!(text.contains("unreadable") && !text.contains('0'), "{text}");
    }

    #[test]
    fn file_that_nodes_share_is_listed_once() {
        let mut view = ListView::default();
        for (node, names) in [(1, ["shared", "a"]), (2, ["shared", "b"])] {
            let backups = names.map(|name| Backup { name: name.to_owned(), ..Backup::default() }).into();
            view.add_node(vec![ListBackupsResponse { node, backups, ..ListBackupsResponse::default() }]);
        }
        let text = view.text();
        assert!(view.backups.len() == 3 && text.contains("\nnode-1,node-2  shared "), "{text}");
    }

    #[test]
    fn node_without_interval_has_no_schedule() {
        let page = ListBackupsResponse { node: 2, directory: "/b".to_owned(), ..ListBackupsResponse::default() };
        assert_eq!(format_schedule(&page), "node-2: /b, no schedule");
    }
}
