//! Entry points for `fuzz/` into the manifest handling of `key apply` and `entry apply`.

use std::path::Path;

use chancery_client::proto::ca::v1::{CreateEntryRequest, Entry};
use chancery_client::proto::kms::v1::{CreateKeyRequest, Key};
use types::NamespaceName;

use super::apply::read_manifest;
use crate::input::manifest;

/// Plans `key apply --prune` and returns one item per step, which is `Some` for a create. Returns `None` if the file is
/// invalid.
#[must_use]
pub fn keys(file: &Path, parent: &str, existing: Vec<Key>) -> Option<Vec<Option<CreateKeyRequest>>> {
    use manifest::keys::{Manifest, Step, plan};
    let steps = plan(&read_manifest::<Manifest>(file).ok()?, parent, existing, true).ok()?;
    Some(steps.into_iter().map(|step| if let Step::Create(request) = step { Some(*request) } else { None }).collect())
}

/// Plans `entry apply --prune`, with the same result shape as [`keys`].
#[must_use]
pub fn entries(
    file: &Path,
    namespace: &NamespaceName,
    existing: Vec<Entry>,
) -> Option<Vec<Option<CreateEntryRequest>>> {
    use manifest::entries::{Manifest, Step, plan};
    let steps = plan(&read_manifest::<Manifest>(file).ok()?, namespace, existing, true).ok()?;
    Some(steps.into_iter().map(|step| if let Step::Create(request) = step { Some(*request) } else { None }).collect())
}
