//! Generates the backup key, and reports on a restore or a quorum recovery.

use std::path::Path;

use audit::JournalError;
use cli_common::output::{counted, note};
use cli_common::{Exit, Failure};
use crypto::SecretBytes;
use crypto::recipients::Identity;
use serde::Serialize;
use server::backup::{BackupError, PendingReview, Reconciliation};
use transport::private_file;

/// The backup key's name in the home directory, where the user is unlikely to overlook it.
pub(crate) const BACKUP_KEY_FILE: &str = "chancery-backup.key";

/// Generates a backup key in the new file `out`, and returns its recipient.
pub(crate) fn write_key(out: &Path) -> Result<String, Failure> {
    let identity = Identity::generate();
    let recipient = identity.recipient().to_string();
    let line = identity.to_line();
    let mut file = SecretBytes::with_capacity(256);
    file.extend_from_slice(format!("# decrypts Chancery backups; age recipient: {recipient}\n").as_bytes());
    file.extend_from_slice(line.expose());
    file.extend_from_slice(b"\n");
    private_file::write_new(out, file.expose()).map_err(|error| Failure::new(Exit::Failed, error.to_string()))?;
    Ok(recipient)
}

/// Runs slow file I/O on tokio's blocking thread pool.
pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Failure::new(Exit::Failed, error.to_string()))?
}

/// Converts a backup error to a failure, with a hint if there is one.
pub(crate) fn backup_failure(error: BackupError) -> Failure {
    let exit = match &error {
        _ if error.is_damage() => Exit::Unverified,
        BackupError::OtherCluster { .. }
        | BackupError::Journal { source: JournalError::WrongClusterKey { .. }, .. } => Exit::Untrusted,
        BackupError::Journal { .. } => Exit::Unverified,
        BackupError::Clock { .. } => Exit::Conflict,
        BackupError::NoIdentity { .. } => Exit::Denied,
        BackupError::NotEmpty { .. } => Exit::Conflict,
        BackupError::Settings(_) => Exit::Usage,
        BackupError::Refused(refusal) => Exit::from_reason(refusal.reason),
        _ => Exit::Failed,
    };
    let failure = Failure::new(exit, error.to_string());
    match &error {
        BackupError::OtherCluster { .. } => failure
            .hint("pass the key that signed it with `--cluster-key`, or that cluster's `--credentials`"),
        BackupError::Journal { .. } => failure
            .hint("pass this cluster's revocation journal; or omit it, which quarantines every namespace until it is released"),
        BackupError::Clock { .. } => failure.hint("correct the system clock, or pass --trust-clock if it is correct"),
        BackupError::Damaged(_) => failure.hint("use another backup; see `chancery backup list`"),
        BackupError::NoIdentity { .. } => failure.hint("use the backup key for a recipient listed above"),
        _ => failure,
    }
}

/// What an admin has to do after a restore or a quorum recovery.
#[derive(Serialize)]
pub(crate) struct ReviewView {
    namespaces_quarantined: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    quarantine_reason: Option<&'static str>,
    outdated_policies: Vec<String>,
    quarantined_identity_providers: Vec<String>,
    scim_tokens_revoked: bool,
    /// Whether the secret IDs and fixed tokens of login roles were revoked, if there were any.
    login_secrets_revoked: bool,
}

impl ReviewView {
    /// `is_covered` says that no revocation is missing from the restored state.
    pub(crate) fn new(namespaces_quarantined: u64, review: &PendingReview, is_covered: bool) -> Self {
        let policies = review.outdated_policies.iter().map(|(scope, name)| match scope.namespace() {
            None => format!("policies/{name}"),
            Some(namespace) => format!("namespaces/{namespace}/policies/{name}"),
        });
        Self {
            namespaces_quarantined,
            quarantine_reason: review.quarantine_reason.map(|reason| reason.as_str()),
            outdated_policies: policies.collect(),
            quarantined_identity_providers: review
                .quarantined_identity_providers
                .iter()
                .map(|name| format!("identityProviders/{name}"))
                .collect(),
            scim_tokens_revoked: !is_covered && !review.quarantined_identity_providers.is_empty(),
            login_secrets_revoked: !is_covered,
        }
    }

    /// Returns the steps in the order in which to take them.
    pub(crate) fn lines(&self) -> Vec<String> {
        let mut lines = vec!["all logins and access tokens have ended".to_owned()];
        if self.login_secrets_revoked {
            lines.push(
                "any secret IDs and fixed tokens have ended: create new ones with `chancery auth login-role`"
                    .to_owned(),
            );
        }
        if self.scim_tokens_revoked {
            lines.push(
                "all SCIM tokens have ended: run `chancery auth identity-provider create-scim-token NAME`".to_owned(),
            );
        }
        if !self.outdated_policies.is_empty() {
            lines.push(format!(
                "outdated policies, of which only the forbid statements apply: {}; run `chancery policy apply` with \
                 the current files",
                self.outdated_policies.join(", ")
            ));
        }
        if !self.quarantined_identity_providers.is_empty() {
            lines.push(format!(
                "quarantined identity providers, whose users are rejected: {}; review each, then run `chancery auth \
                 identity-provider update NAME --url URL`",
                self.quarantined_identity_providers.join(", ")
            ));
        }
        if let Some(reason) = self.quarantine_reason {
            lines.push(format!(
                "{} in restore quarantine: {reason}; review each, then run `chancery namespace release NAME`",
                counted(self.namespaces_quarantined, "namespace")
            ));
        }
        lines
    }
}

/// Prints a warning if the restored secrets are exposed, and for each revocation journal that is corrupt or ends in a
/// partial write.
pub(crate) fn warn_about_journals(reconciliation: &Reconciliation) {
    if reconciliation.is_exposed {
        note(
            "warning: a node was compromised later, so the restored secrets are exposed and a compromise recovery has \
             started: start the node, then see `chancery cluster recovery status`",
        );
    }
    if reconciliation.has_later_key {
        note(
            "warning: the later cluster key is lost: pin all clients again, and configure a new journal file or prefix \
             before you start the node; keep the old journal",
        );
    }
    for journal in &reconciliation.journals {
        let path = journal.path.display();
        if let Some(damage) = &journal.damage {
            note(&format!("warning: `{path}`: {damage}; only the lines before that point were replayed"));
        }
        if journal.torn_bytes > 0 {
            note(&format!(
                "note: `{path}` ends with {} bytes of an interrupted write that was never acknowledged",
                journal.torn_bytes
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use types::{IdentityProviderName, PolicyName, Scope};

    use super::*;

    #[test]
    fn review_names_outdated_policies_and_quarantined_providers() {
        let review = PendingReview {
            quarantine_reason: None,
            outdated_policies: vec![(Scope::Cluster, PolicyName::parse("baseline").expect("valid name"))],
            quarantined_identity_providers: vec![IdentityProviderName::parse("corp").expect("valid name")],
        };
        let text = |is_covered| ReviewView::new(0, &review, is_covered).lines().join("\n");
        assert!(
            text(true).contains("policies/baseline;") && text(true).contains("identityProviders/corp;"),
            "{}",
            text(true)
        );
        assert!(text(false).contains("SCIM tokens") && !text(true).contains("SCIM tokens"));
    }
}
