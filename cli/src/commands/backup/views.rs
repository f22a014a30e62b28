//! Output types of `chancery backup`.

use std::path::Path;

use chancery_client::proto::cluster::v1::{Backup, ListBackupsResponse};
use serde::Serialize;
use server::backup::{InspectedBackup, Manifest, StoredBackup, VerifiedBackup};
use types::Time;

use super::format_age;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::input::values::{format_minute, format_size, from_wire_time};
use crate::output::views::{format_fields, json_duration, or_dash, table_duration};
use crate::output::{Show, Table};

/// Output of `backup create`.
#[derive(Serialize)]
pub(crate) struct BackupView {
    file: String,
    size_bytes: u64,
    body_sha256: String,
    cluster_key_hash: String,
    #[serde(flatten)]
    manifest: Manifest,
}

impl BackupView {
    pub(crate) fn new(path: &Path, inspected: &InspectedBackup) -> Self {
        Self {
            file: path.display().to_string(),
            size_bytes: inspected.bytes,
            body_sha256: hex(&inspected.body_sha256),
            cluster_key_hash: inspected.cluster_key_hash.to_hex(),
            manifest: inspected.manifest.clone(),
        }
    }
}

impl Show for BackupView {
    fn text(&self) -> String {
        let Self { file, size_bytes, manifest, .. } = self;
        let Manifest { index, node, namespaces, keys, recipients, .. } = manifest;
        format!(
            "{file}: {} at log index {index}, from node-{node}: {keys} keys in {namespaces} namespaces, encrypted to {}",
            format_size(*size_bytes),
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
    manifest: Manifest,
}

impl VerifiedView {
    pub(crate) fn from_inspected(inspected: &InspectedBackup, pinned: bool) -> Self {
        Self {
            complete: true,
            signed_by_pinned_key: pinned,
            content_verified: false,
            size_bytes: inspected.bytes,
            body_sha256: hex(&inspected.body_sha256),
            cluster_key_hash: inspected.cluster_key_hash.to_hex(),
            versions_unwrapped: None,
            probes_decrypted: None,
            manifest: inspected.manifest.clone(),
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
        let Manifest { cluster_id, trust_domain, generation, index, created_time_ms, node, keys, audit_leaves, .. } =
            &self.manifest;
        let created = Time(*created_time_ms);
        let signer = if self.signed_by_pinned_key {
            "the pinned cluster key"
        } else {
            "its own cluster key, which was not checked"
        };
        let content = match (self.versions_unwrapped, self.probes_decrypted) {
            (Some(versions), Some(probes)) => format!(
                "verified: {keys} keys, {versions} versions unwrapped, {audit_leaves} audit records, test ciphertexts of \
                 {probes} namespaces decrypted"
            ),
            _ => "not verified: pass --age-identity FILE to decrypt and verify it".to_owned(),
        };
        format_fields(&[
            ("cluster", format!("{cluster_id} ({trust_domain}), generation {generation}")),
            (
                "made",
                format!("{}, {}, by node-{node} at log index {index}", format_minute(created), format_age(created)),
            ),
            ("file", format!("{}, complete, signed by {signer}", format_size(self.size_bytes))),
            ("encrypted to", self.manifest.recipients.join(", ")),
            ("content", content),
        ])
    }
}

/// Output of `backup list`: the backups on each node or in a local directory.
#[derive(Serialize, Default)]
pub(crate) struct ListView {
    nodes: Vec<NodeView>,
    backups: Vec<ItemView>,
    #[serde(skip)]
    node_errors: Vec<String>,
}

#[derive(Serialize)]
struct NodeView {
    node: u64,
    dir: String,
    interval: Option<String>,
    keep: u32,
    recipients: Vec<String>,
    #[serde(skip)]
    interval_text: String,
}

#[derive(Serialize)]
struct ItemView {
    name: String,
    /// The node that stores the backup, or `None` for a local file.
    on_node: Option<u64>,
    size_bytes: u64,
    readable: bool,
    created_by: u64,
    create_time: Option<String>,
    generation: u64,
    index: u64,
    keys: u64,
    recipients: Vec<String>,
    #[serde(skip)]
    created: Option<Time>,
}

impl ListView {
    /// Adds one node's backups. Every page repeats the node's settings, so they are taken from the first.
    pub(crate) fn add_node(&mut self, pages: Vec<ListBackupsResponse>) {
        for (number, page) in pages.into_iter().enumerate() {
            let ListBackupsResponse {
                node,
                directory: dir,
                interval,
                retain_count: keep,
                recipients,
                backups,
                next_page_token: _,
            } = page;
            self.backups.extend(backups.into_iter().map(|backup| ItemView::from_node(node, backup)));
            if number == 0 {
                let (interval, interval_text) = (json_duration(interval.as_ref()), table_duration(interval.as_ref()));
                self.nodes.push(NodeView { node, dir, interval, keep, recipients, interval_text });
            }
        }
    }

    /// Records a node that did not respond.
    pub(crate) fn add_node_error(&mut self, address: &str, reason: String) {
        self.node_errors.push(format!("{address}: {reason}"));
    }

    /// Adds a backup from a local directory.
    pub(crate) fn add_file(&mut self, dir: &Path, stored: StoredBackup) {
        let StoredBackup { name, bytes, manifest } = stored;
        let name = dir.join(name).display().to_string();
        let created = manifest.as_ref().map(|manifest| Time(manifest.created_time_ms));
        let manifest_field = |get: fn(&Manifest) -> u64| manifest.as_ref().map_or(0, get);
        self.backups.push(ItemView {
            name,
            on_node: None,
            size_bytes: bytes,
            readable: manifest.is_some(),
            created_by: manifest_field(|manifest| manifest.node),
            create_time: created.map(Time::to_rfc3339),
            generation: manifest_field(|manifest| manifest.generation),
            index: manifest_field(|manifest| manifest.index),
            keys: manifest_field(|manifest| manifest.keys),
            recipients: manifest.map(|manifest| manifest.recipients).unwrap_or_default(),
            created,
        });
    }

    /// Fails if any node did not respond.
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
    fn from_node(node: u64, backup: Backup) -> Self {
        let created = backup.create_time.as_ref().map(from_wire_time);
        Self {
            name: backup.name,
            on_node: Some(node),
            size_bytes: backup.size_bytes,
            readable: !backup.unreadable,
            created_by: backup.node,
            create_time: created.map(Time::to_rfc3339),
            generation: backup.generation,
            index: backup.index,
            keys: backup.key_count,
            recipients: backup.recipients,
            created,
        }
    }
}

impl Show for ListView {
    fn text(&self) -> String {
        let mut table = Table::new(["ON", "NAME", "MADE", "SIZE", "GENERATION", "ENTRY", "KEYS"]);
        for item in &self.backups {
            let location = item.on_node.map_or_else(|| "here".to_owned(), |node| format!("node-{node}"));
            let created = item.created.map(format_minute).unwrap_or_default();
            let created = if item.readable { created } else { "not a backup".to_owned() };
            let numbers = [item.generation, item.index, item.keys].map(|number| number.to_string());
            let [generation, index, keys] = numbers;
            table.row([
                location,
                item.name.clone(),
                or_dash(&created),
                format_size(item.size_bytes),
                generation,
                index,
                keys,
            ]);
        }
        let node = |node: &NodeView| match node.dir.as_str() {
            "" => format!("node-{}: no backup directory configured", node.node),
            dir if node.interval_text.is_empty() => format!("node-{}: {dir}, no schedule", node.node),
            dir => format!("node-{}: every {} to {dir}, keeps {}", node.node, node.interval_text, node.keep),
        };
        let nodes: Vec<_> = self.nodes.iter().map(node).collect();
        [vec![table.text()], nodes].concat().join("\n")
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
