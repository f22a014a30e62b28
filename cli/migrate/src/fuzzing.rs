//! Entry points for `tests/fuzz/` into the parsers of `migrate vault`.

use crate::vault::{acl, backup};

/// Parses the backup of a Vault key. Returns its versions, or `None` if it is refused.
#[must_use]
pub fn vault_backup(json: &[u8], algorithm: kms::Algorithm) -> Option<Vec<kms::vault::ImportedVersion>> {
    Some(backup::Backup::parse(json, algorithm).ok()?.versions)
}

/// Returns whether a Vault policy allows writing to `path`, or `None` if the policy is refused.
#[must_use]
pub fn vault_policy_allows(policy: &str, path: &str) -> Option<bool> {
    Some(acl::allowing(&acl::parse(policy)?, path, "update").is_some())
}
