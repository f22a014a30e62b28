//! Applies manifests: checks quotas and reports the changes.

pub mod entries;
pub mod spire_entries;

use chancery_client::Client;
use chancery_client::proto::cluster::v1::GetNamespaceRequest;
use serde::Serialize;
use types::{NamespaceName, Reason};

use crate::exit::Exit;
use crate::failure::Failure;
use crate::input::manifest::Change;
use crate::input::values::short_name;
use crate::output::{Show, printable};

/// A kind of resource whose count per namespace is limited.
#[derive(Clone, Copy)]
pub enum QuotaKind {
    /// The keys of a namespace.
    Keys,
    /// Its registration entries.
    Entries,
}

/// Checks that the namespace's quota allows `new_count` more resources.
///
/// The server validates each request separately, so it would not notice that they exceed the quota together.
pub async fn check_quota(
    client: &Client,
    new_count: usize,
    kind: QuotaKind,
    name: &NamespaceName,
) -> Result<(), Failure> {
    if new_count < 2 {
        return Ok(());
    }
    let namespace = match client.namespaces().get(GetNamespaceRequest { name: format!("namespaces/{name}") }).await {
        // A caller that may create resources is not always allowed to read the namespace's quota.
        Err(error) if matches!(error.reason(), Some(Reason::PermissionDenied | Reason::NotFound)) => return Ok(()),
        namespace => namespace?,
    };
    let (noun, max, used) = match kind {
        QuotaKind::Keys => ("keys", namespace.max_keys, namespace.key_count),
        QuotaKind::Entries => ("entries", namespace.max_entries, namespace.entry_count),
    };
    match max.map(|max| u64::from(max).saturating_sub(used)) {
        Some(remaining) if new_count as u64 > remaining => {
            let message = format!(
                "cannot create {new_count} {noun}: the quota of namespace `{name}` allows only {remaining} more; nothing was changed"
            );
            Err(Failure::new(Exit::Invalid, message)
                .hint(format!("chancery namespace update {name} --max-{noun} N (needs the admin role)")))
        }
        _ => Ok(()),
    }
}

/// The changes that were applied, or that a dry run would apply.
#[derive(Serialize)]
#[serde(transparent)]
pub struct ApplyReport {
    /// One step for each resource that changes.
    pub steps: Vec<AppliedStep>,
    /// The number of declared resources that already match.
    #[serde(skip)]
    pub unchanged: usize,
}

/// The action taken on one resource.
#[derive(Serialize)]
pub struct AppliedStep {
    /// The resource name.
    pub name: String,
    /// `create`, `update`, `delete` or `destroy`.
    pub action: &'static str,
    /// The fields that an update changes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<Change>,
}

impl AppliedStep {
    /// Creates a step without changed fields.
    pub const fn new(name: String, action: &'static str) -> Self {
        Self { name, action, changes: Vec::new() }
    }
}

impl Show for ApplyReport {
    fn text(&self) -> String {
        let line = |step: &AppliedStep| {
            let sign = match step.action {
                "create" => '+',
                "update" => '~',
                _ => '-',
            };
            let change = |change: &Change| printable(&format!("{} {} → {}", change.field, change.from, change.to));
            let changes: Vec<_> = step.changes.iter().map(change).collect();
            format!("{sign} {}  {}", short_name(&step.name), changes.join(", ")).trim_end().to_owned()
        };
        let summary = match (self.unchanged, self.steps.len()) {
            (count, 0) => format!("{count} unchanged"),
            (count, changed) => format!("{changed} changed, {count} unchanged"),
        };
        self.steps.iter().map(line).chain([summary]).collect::<Vec<_>>().join("\n")
    }
}
