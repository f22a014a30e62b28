//! Doors for `fuzz/` to the files of `key apply` and `entry apply`. Only with `--cfg fuzzing`.

use std::path::Path;

use chancery_client::proto::ca::v1::{CreateEntryRequest, Entry};
use chancery_client::proto::kms::v1::{CreateKeyRequest, Key};
use types::NamespaceName;

use super::applied::read;
use crate::declared;

/// The steps of `key apply --prune`, each with its request if it makes a key; none when the file is refused.
#[must_use]
pub fn keys(file: &Path, parent: &str, held: Vec<Key>) -> Option<Vec<Option<CreateKeyRequest>>> {
    use declared::keys::{Declared, Step, plan};
    let steps = plan(&read::<Declared>(file).ok()?, parent, held, true).ok()?;
    Some(steps.into_iter().map(|step| if let Step::Create(request) = step { Some(*request) } else { None }).collect())
}

/// The same of `entry apply --prune`.
#[must_use]
pub fn entries(file: &Path, namespace: &NamespaceName, held: Vec<Entry>) -> Option<Vec<Option<CreateEntryRequest>>> {
    use declared::entries::{Declared, Step, plan};
    let steps = plan(&read::<Declared>(file).ok()?, namespace, held, true).ok()?;
    Some(steps.into_iter().map(|step| if let Step::Create(request) = step { Some(*request) } else { None }).collect())
}
