//! Generates and reads the backup key, and says what to do after a restore or a quorum recovery.

use std::path::Path;

use cli_common::output::{counted, note};
use cli_common::{Exit, Failure};
use crypto::SecretBytes;
use crypto::recipients::Identity;
use serde::Serialize;
use server::backup::{BackupError, PendingReview, ReplayReport};
use tokio::io::AsyncReadExt as _;
use transport::private_file;

use super::replay_view::ReplayView;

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

/// Reads age identities from a file of mode 0600, or from stdin if `path` is `-`.
pub(crate) async fn read_identities(path: &Path) -> Result<Vec<Identity>, Failure> {
    let denied = |error: &dyn std::fmt::Display| Failure::new(Exit::Denied, error.to_string());
    let content = if path == Path::new("-") {
        let mut content = Vec::new();
        let read_result = tokio::io::stdin().take(1 << 16).read_to_end(&mut content).await;
        read_result.map_err(|error| denied(&error).with_prefix("stdin"))?;
        SecretBytes::from_vec(content)
    } else {
        SecretBytes::from_vec(private_file::read_secret(path).map_err(|error| denied(&error))?)
    };
    let text = std::str::from_utf8(content.expose()).unwrap_or_default();
    Identity::parse_all(text).map_err(|reason| {
        let hint = "if the key is encrypted with `age -p`: `age -d FILE | chancery … --backup-key -`";
        Failure::new(Exit::Invalid, format!("`{}`: {reason}", path.display())).hint(hint)
    })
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
        BackupError::OtherCluster { .. } => Exit::Untrusted,
        BackupError::NoIdentity { .. } | BackupError::NoSegmentIdentity(_) => Exit::Denied,
        BackupError::NotEmpty { .. }
        | BackupError::NodeBehind
        | BackupError::StillRunning(_)
        | BackupError::WouldLose(_)
        | BackupError::WouldAdopt(_)
        | BackupError::LogMissing
        | BackupError::Forked(_) => Exit::Conflict,
        BackupError::Settings(_) => Exit::Usage,
        BackupError::Refused(refusal) => Exit::from_reason(refusal.reason),
        _ => Exit::Failed,
    };
    if let BackupError::WouldLose(report) | BackupError::WouldAdopt(report) | BackupError::Forked(report) = &error {
        note(&ReplayView::new(report).lines().join("\n"));
    }
    let failure = Failure::new(exit, error.to_string());
    match &error {
        BackupError::OtherCluster { .. } => {
            failure.hint("pass the key that signed it with `--cluster-key`, or that cluster's `--credentials`")
        }
        BackupError::StillRunning(_) => failure.hint(
            "for a rehearsal or staging, use `chancery backup copy`; to replace that cluster, stop its nodes and try \
             again, or pass --force if you cannot reach them",
        ),
        BackupError::WouldLose(_) => failure.hint(
            "check that `[backup]` names the right destination; to go on without these changes, pass --accept-loss, \
             and repeat the revocations afterward",
        ),
        BackupError::Forked(_) => failure.hint(
            "to keep this node's history, set `[backup]` to its own destination or an empty one; to use the other \
             history, keep this data directory, and run `chancery backup restore` into an empty one",
        ),
        BackupError::WouldAdopt(_) => failure.hint(
            "if that cluster was the real successor, pass --accept-loss; if it was a rehearsal or a mistake, keep only \
             this node's history: set `[backup]` to its own destination or an empty one, and try again",
        ),
        BackupError::LogMissing => failure.hint(
            "check that the destination is mounted, and that `[backup]` names it; if the log is lost or you do not \
             want it, pass --accept-loss, which quarantines every namespace",
        ),
        BackupError::NotEmpty { .. } => failure.hint(
            "give the new node its own `data_dir` and addresses; only to replace the node in that directory, stop it \
             first, and then move the directory aside",
        ),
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
    quarantined_identity_providers: Vec<String>,
    scim_tokens_revoked: bool,
    /// Whether the secret IDs and fixed tokens of login roles were revoked, if there were any.
    login_secrets_revoked: bool,
    #[serde(skip)]
    is_exposed: bool,
}

impl ReviewView {
    pub(crate) fn new(namespaces_quarantined: u64, review: &PendingReview, replay: &ReplayReport) -> Self {
        let is_incomplete = replay.quarantine.is_some();
        Self {
            namespaces_quarantined,
            quarantine_reason: review.quarantine_reason.map(|reason| reason.as_str()),
            quarantined_identity_providers: review
                .quarantined_identity_providers
                .iter()
                .map(|name| format!("identityProviders/{name}"))
                .collect(),
            scim_tokens_revoked: is_incomplete && !review.quarantined_identity_providers.is_empty(),
            login_secrets_revoked: is_incomplete,
            is_exposed: replay.is_exposed,
        }
    }

    /// Whether the namespaces are in restore quarantine.
    pub(crate) const fn is_quarantined(&self) -> bool {
        self.quarantine_reason.is_some()
    }

    /// Returns the steps in the order in which to take them.
    pub(crate) fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if self.is_exposed {
            lines.push(
                "a node was compromised later, so the restored secrets are exposed and a compromise recovery has \
                 started: start the node, then see `chancery cluster recovery status`"
                    .to_owned(),
            );
        }
        if self.login_secrets_revoked {
            lines.push("all logins and access tokens have ended".to_owned());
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

#[cfg(test)]
mod tests {
    use server::backup::QuarantineReason;
    use types::IdentityProviderName;

    use super::*;

    #[test]
    fn review_names_quarantined_providers() {
        let review = PendingReview {
            quarantine_reason: None,
            quarantined_identity_providers: vec![IdentityProviderName::parse("corp").expect("valid name")],
        };
        let text = |quarantine| {
            ReviewView::new(0, &review, &ReplayReport { quarantine, ..ReplayReport::default() }).lines().join("\n")
        };
        assert!(text(None).contains("identityProviders/corp;"), "{}", text(None));
        assert!(text(Some(QuarantineReason::NoLog)).contains("SCIM tokens") && !text(None).contains("SCIM tokens"));
    }
}
