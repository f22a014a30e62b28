//! Code shared by `key apply` and `entry apply`: reading the manifest, checking quotas and reporting the changes.

use std::io::Read as _;
use std::path::Path;

use chancery_client::Client;
use chancery_client::proto::cluster::v1::GetNamespaceRequest;
use serde::Serialize;
use serde::de::DeserializeOwned;
use types::{NamespaceName, Reason};

use crate::exit::Exit;
use crate::failure::Failure;
use crate::input::manifest::Change;
use crate::input::values::short_name;
use crate::output::{Show, printable};

/// Maximum size of a manifest file, enough for tens of thousands of keys.
const FILE_BYTES_MAX: u64 = 16 * 1_024 * 1_024;

/// A kind of resource whose count per namespace is limited.
#[derive(Clone, Copy)]
pub(crate) enum QuotaKind {
    Keys,
    Entries,
}

/// Checks that the namespace's quota allows `new_count` more resources.
///
/// The server validates each request separately, so it would not notice that they exceed the quota together.
pub(crate) async fn check_quota(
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
pub(crate) struct ApplyReport {
    pub(crate) steps: Vec<AppliedStep>,
    #[serde(skip)]
    pub(crate) unchanged: usize,
}

/// The action taken on one resource.
#[derive(Serialize)]
pub(crate) struct AppliedStep {
    pub(crate) name: String,
    pub(crate) action: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) changes: Vec<Change>,
}

impl AppliedStep {
    pub(crate) const fn new(name: String, action: &'static str) -> Self {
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

/// Reads a YAML or JSON manifest. The path `-` means stdin.
pub(crate) fn read_manifest<T: DeserializeOwned>(path: &Path) -> Result<T, Failure> {
    serde_saphyr::from_str(&read_text(path)?).map_err(|error| unreadable(path, &error.to_string()))
}

/// Reads a text file of limited size. The path `-` means stdin.
pub(crate) fn read_text(path: &Path) -> Result<String, Failure> {
    let mut bytes = Vec::new();
    let source: std::io::Result<Box<dyn std::io::Read>> = match path.to_str() {
        Some("-") => Ok(Box::new(std::io::stdin())),
        _ => std::fs::File::open(path).map(|file| Box::new(file) as Box<dyn std::io::Read>),
    };
    let read_result = source.and_then(|reader| reader.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    let failed = |reason: String| unreadable(path, &reason);
    match read_result {
        Err(error) => Err(failed(error.to_string())),
        Ok(length) if length as u64 > FILE_BYTES_MAX => Err(failed("the file is larger than 16 MiB".to_owned())),
        Ok(_) => {
            let text = crypto::pki_file::to_utf8(&bytes);
            str::from_utf8(text.expose()).map(str::to_owned).map_err(|error| failed(error.to_string()))
        }
    }
}

fn unreadable(path: &Path, reason: &str) -> Failure {
    Failure::new(Exit::Invalid, format!("cannot read `{}`: {reason}", path.display()))
}
