//! The error type of commands. It prints as `error: <message>`, optionally followed by `  try: <hint>`,
//! or as an object with `-o json` and `-o yaml`.

use std::path::Path;

use chancery_client::envelope::EnvelopeError;
use chancery_client::trust::TrustError;
use chancery_client::workload::WorkloadError;
use prost_types::FieldMask;
use serde::ser::{Serialize, SerializeStruct as _, Serializer};
use transport::credentials::{CredentialsError, KeyFileError};
use transport::pki_file::LoadError;
use transport::private_file::FileError;
use transport::ssh_agent::SshAgentError;
use transport::tls::TlsIdentityError;
use types::{Cause, Reason, ResourceKind};

use crate::exit::Exit;

const NO_QUORUM_HINT: &str = "`chancery cluster status`, then start and unseal the missing nodes; if a majority is \
                              permanently lost, `chancery cluster recover --help`";

/// A command failure, with its exit code and an optional hint about what to try next.
#[derive(Debug)]
pub struct Failure {
    message: String,
    hint: Option<String>,
    reason: Option<Reason>,
    cause: Option<Cause>,
    exit: Exit,
    /// Exit code of a child program run for the user. Nothing is printed, because the child reports its own errors.
    child_exit: Option<u8>,
}

impl Failure {
    /// Creates a failure with the given exit code and message.
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { message: message.into(), hint: None, reason: None, cause: None, exit, child_exit: None }
    }

    /// Converts a node's refusal of one item of a batch.
    pub fn from_item_refusal(refusal: types::Refusal) -> Self {
        let reason = refusal.reason;
        let cause = refusal.cause();
        Self { reason: Some(reason), cause, ..Self::new(Exit::from_reason(reason), refusal.message) }
    }

    /// Creates a failure that passes on a child program's exit code.
    pub(crate) fn child_exit(code: u8) -> Self {
        Self { child_exit: Some(code), ..Self::new(Exit::Failed, "the program failed") }
    }

    /// Returns the child program's exit code, if this failure passes one on.
    pub fn child_exit_code(&self) -> Option<u8> {
        self.child_exit
    }

    /// Converts an error from accessing a file. The message is "cannot VERB `PATH`: ERROR".
    pub fn from_file_error(verb: &str, path: &Path, error: &std::io::Error) -> Self {
        Self::new(Exit::Failed, format!("cannot {verb} `{}`: {error}", path.display()))
    }

    /// Converts an error from writing the output. A broken pipe, as with `| head -1`, exits silently.
    pub fn from_output_error(error: &std::io::Error) -> Self {
        let exit = if error.kind() == std::io::ErrorKind::BrokenPipe { Exit::BrokenPipe } else { Exit::Failed };
        Self::new(exit, format!("cannot write the output: {error}"))
    }

    /// Builds an update mask from the path of each field and whether it changes.
    ///
    /// # Errors
    /// Returns a usage error if no field changes, which means that no option was given.
    pub fn require_update_mask(fields: &[(&str, bool)], command: &str) -> Result<FieldMask, Self> {
        let paths: Vec<_> = fields.iter().filter(|(_, changes)| *changes).map(|(path, _)| (*path).to_owned()).collect();
        if paths.is_empty() { Err(Self::nothing_to_update(command)) } else { Ok(FieldMask { paths }) }
    }

    /// Creates the usage error of an `update` command that was given no option.
    pub fn nothing_to_update(command: &str) -> Self {
        Self::new(Exit::Usage, "nothing to update: pass at least one option").hint(format!("chancery {command} --help"))
    }

    /// Sets the hint, replacing any existing one.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Sets the hint if this failure is a refusal with the given reason.
    #[must_use]
    pub fn hint_for(self, reason: Reason, hint: impl Into<String>) -> Self {
        if self.reason == Some(reason) { self.hint(hint) } else { self }
    }

    /// Like [`Failure::hint_for`], but keeps an existing hint.
    #[must_use]
    pub fn or_hint_for(self, reason: Reason, hint: impl Into<String>) -> Self {
        if self.hint.is_some() { self } else { self.hint_for(reason, hint) }
    }

    /// Sets the hint if this failure is a refusal with the given cause.
    #[must_use]
    pub fn hint_for_cause(self, cause: Cause, hint: impl Into<String>) -> Self {
        if self.cause == Some(cause) { self.hint(hint) } else { self }
    }

    /// Sets the hint if a resource of the given kind was not found.
    #[must_use]
    pub fn hint_if_missing(self, kind: ResourceKind, hint: impl Into<String>) -> Self {
        self.hint_for_cause(Cause::NotFound(kind), hint)
    }

    /// Appends text to the message if this failure is a refusal with the given reason.
    #[must_use]
    pub fn append_for(self, reason: Reason, text: &str) -> Self {
        if self.reason == Some(reason) { self.append(text) } else { self }
    }

    /// Appends text to the message.
    #[must_use]
    pub fn append(mut self, text: &str) -> Self {
        self.message.push_str("; ");
        self.message.push_str(text);
        self
    }

    /// Prefixes the message with the name of the item that failed.
    #[must_use]
    pub fn with_prefix(mut self, name: &str) -> Self {
        self.message = format!("{name}: {}", self.message);
        self
    }

    /// Rewrites the message and the hint.
    #[must_use]
    pub fn map_text(self, rewrite: impl Fn(&str) -> String) -> Self {
        Self { message: rewrite(&self.message), hint: self.hint.as_deref().map(&rewrite), ..self }
    }

    /// Returns the message without the `error:` prefix and the hint.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Returns the reason, if this failure is a refusal.
    pub fn reason(&self) -> Option<Reason> {
        self.reason
    }

    /// Returns the cause, if this failure is a refusal that has one.
    pub fn cause(&self) -> Option<Cause> {
        self.cause
    }

    /// Returns the exit code.
    #[must_use]
    pub fn exit(&self) -> Exit {
        self.exit
    }
}

/// Adds a hint to the error of a call.
pub trait ResultExt<T> {
    /// Converts the error to a failure, and sets the hint if it is a refusal with the given reason.
    fn hint_for(self, reason: Reason, hint: impl Into<String>) -> Result<T, Failure>;
}

impl<T, E: Into<Failure>> ResultExt<T> for Result<T, E> {
    fn hint_for(self, reason: Reason, hint: impl Into<String>) -> Result<T, Failure> {
        self.map_err(|error| Into::<Failure>::into(error).hint_for(reason, hint))
    }
}

/// `reason` is null unless a node refused the request. `hint` is null if there is none.
impl Serialize for Failure {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut object = serializer.serialize_struct("Failure", 4)?;
        object.serialize_field("message", &self.message)?;
        object.serialize_field("reason", &self.reason.map(Reason::as_str))?;
        object.serialize_field("hint", &self.hint)?;
        object.serialize_field("exit_code", &(self.exit as u8))?;
        object.end()
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "error: {}", self.message)?;
        match &self.hint {
            Some(hint) => write!(f, "\n  try: {hint}"),
            None => Ok(()),
        }
    }
}

/// Returns true if every node would give this error, because the request is invalid or the caller is not allowed.
pub fn is_request_error(error: &chancery_client::Error) -> bool {
    matches!(error.reason().map(Exit::from_reason), Some(Exit::Denied | Exit::Invalid))
}

/// Formats the error of a single node without its address, for a table row that already names the node.
pub fn node_error_message(error: &chancery_client::Error) -> String {
    match error {
        chancery_client::Error::Unreachable { failures: tried } => match tried.as_slice() {
            [attempt] => attempt.message.clone(),
            _ => error.to_string(),
        },
        _ => error.to_string(),
    }
}

impl From<chancery_client::Error> for Failure {
    fn from(error: chancery_client::Error) -> Self {
        use chancery_client::{Error, NodeFailureKind};
        let reason = error.reason();
        let exit = match (&error, reason) {
            (_, Some(reason)) => Exit::from_reason(reason),
            (Error::Trust(_), None) => Exit::Untrusted,
            (Error::Setup(_), None) => Exit::Usage,
            (
                Error::Unreachable { .. } | Error::Interrupted(_) | Error::Refused { .. } | Error::AllSealed { .. },
                None,
            ) => Exit::Unavailable,
        };
        let hint = match (&error, reason) {
            (_, Some(Reason::Sealed)) => Some("chancery seal unseal"),
            // The message has the repair.
            _ if error.cause() == Some(Cause::NodeDamaged) => None,
            (_, Some(Reason::CredentialRejected)) if error.to_string().contains("operator recover") => None,
            (_, Some(Reason::CredentialRejected)) => Some(
                "check `--credentials`; an admin can look for it in `chancery auth operator list` and `chancery \
                 security response list`",
            ),
            (_, Some(Reason::NotInitialized)) => Some("chancery init"),
            (_, Some(Reason::NoQuorum | Reason::NodeNotReady)) => Some(NO_QUORUM_HINT),
            (_, Some(Reason::Conflict)) | (Error::Interrupted(_), _) => Some("run the command again"),
            _ if error.cause() == Some(Cause::Committed) => Some(
                "`chancery cluster status` shows when changes are protected again; if the cluster is restored or \
                 recovered before that, make this change again",
            ),
            (_, Some(Reason::ProtectionPending)) => {
                Some("check the backup destination and the other sites with `chancery cluster status`, then retry")
            }
            (_, Some(Reason::PropagationPending)) => {
                Some("wait, because the change is already made; `chancery cluster status` shows unreachable nodes")
            }
            (Error::Unreachable { failures: tried }, _)
                if tried.iter().any(|node| node.kind == NodeFailureKind::Sealed) =>
            {
                Some("`chancery seal unseal`, and start the other nodes")
            }
            // A timeout may mean that there is no quorum: a leader that has lost its followers accepts the call and
            // then waits.
            (Error::Unreachable { failures: tried }, _)
                if tried.len() > 1 && tried.iter().any(|node| node.kind == NodeFailureKind::TimedOut) =>
            {
                Some(NO_QUORUM_HINT)
            }
            (Error::Trust(TrustError::Outdated { .. }), _) => Some(
                "check `--addr`; `chancery context list -o json` shows the credentials directory; rehearse with \
                 `chancery backup copy`, which does not have this effect",
            ),
            (Error::Unreachable { .. }, _) => {
                Some("check `--addr`, and that `chancery server` is running on the nodes")
            }
            (Error::Trust(TrustError::WrongCluster { .. }), _) => Some(
                "check that `--addr` and `--credentials` belong to the same cluster; if its key was replaced, run \
                 `chancery context pin set` with a hash from an admin, never with the one in this message",
            ),
            (Error::Trust(_), _) => Some("check that `--addr` and `--credentials` belong to the same cluster"),
            _ => None,
        };
        let message = match reason {
            // The server's message names the request field. Show the matching flag instead.
            Some(Reason::VersionInUse) => error.to_string().replace("`force`", "`--force`"),
            _ => error.to_string(),
        };
        Self { message, hint: hint.map(str::to_owned), reason, cause: error.cause(), exit, child_exit: None }
    }
}

impl From<clap::Error> for Failure {
    /// Keeps clap's first paragraph as the message, and its tips and usage line as the hint.
    fn from(error: clap::Error) -> Self {
        let text = error.to_string();
        let text = text.trim().trim_start_matches("error: ");
        match text.split_once("\n\n") {
            Some((message, hint)) => Self::new(Exit::Usage, message).hint(hint.trim()),
            None => Self::new(Exit::Usage, text),
        }
    }
}

impl From<EnvelopeError> for Failure {
    fn from(error: EnvelopeError) -> Self {
        match error {
            EnvelopeError::Service(error) => error.into(),
            EnvelopeError::Refused(refusal) => {
                Self { message: refusal.to_string(), ..Self::from_item_refusal(refusal) }
            }
            EnvelopeError::Io { source, .. } if source.kind() == std::io::ErrorKind::BrokenPipe => {
                Self::from_output_error(&source)
            }
            error @ EnvelopeError::Io { .. } => Self::new(Exit::Failed, error.to_string()),
        }
    }
}

impl From<LoadError> for Failure {
    fn from(error: LoadError) -> Self {
        Self::new(if error.is_io { Exit::Failed } else { Exit::Invalid }, error.to_string())
    }
}

impl From<FileError> for Failure {
    fn from(error: FileError) -> Self {
        match error {
            FileError::NotRegularFile { .. } => {
                Self::new(Exit::Invalid, error.to_string()).hint("omit `--out` to write to stdout")
            }
            error => Self::new(Exit::Failed, error.to_string()),
        }
    }
}

impl From<CredentialsError> for Failure {
    fn from(error: CredentialsError) -> Self {
        match error {
            CredentialsError::File(error) => error.into(),
            CredentialsError::Key(error) => error.into(),
            CredentialsError::SshAgent(error) => error.into(),
        }
    }
}

impl From<SshAgentError> for Failure {
    fn from(error: SshAgentError) -> Self {
        Self::new(Exit::Denied, error.to_string())
    }
}

impl From<TlsIdentityError> for Failure {
    fn from(error: TlsIdentityError) -> Self {
        Self::new(Exit::Failed, error.to_string())
    }
}

impl From<KeyFileError> for Failure {
    fn from(error: KeyFileError) -> Self {
        let exit = match error {
            KeyFileError::WrongPassphrase | KeyFileError::NoPassphrase(_) => Exit::Denied,
            KeyFileError::Malformed(_) | KeyFileError::Encrypt => Exit::Failed,
        };
        Self::new(exit, error.to_string())
    }
}

impl From<WorkloadError> for Failure {
    fn from(error: WorkloadError) -> Self {
        match error {
            // The Workload API has only status codes, and `UNAVAILABLE` does not mean that the cluster lacks a quorum.
            WorkloadError::Refused(chancery_client::Error::Refused { refusal, code: tonic::Code::Unavailable }) => {
                Self::new(Exit::Unavailable, refusal.message).hint("check `chancery agent health` and the agent's log")
            }
            WorkloadError::Refused(error) => {
                let hint = "compare the selectors in `chancery entry list` with this process, whose program is \
                            `chancery`; check that the entry's state is not `quarantined`";
                Self::from(error).hint_for(Reason::PermissionDenied, hint)
            }
            error @ WorkloadError::AgentUnreachable { .. } => Self::new(Exit::Unavailable, error.to_string())
                .hint("check SPIFFE_ENDPOINT_SOCKET and that `chancery agent` is running"),
            error @ WorkloadError::Address(_) => Self::new(Exit::Usage, error.to_string()),
            error @ WorkloadError::SvidNotFound(_) => Self::new(Exit::NotFound, error.to_string()),
            error @ WorkloadError::Malformed(_) => Self::new(Exit::Unverified, error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use chancery_client::Error;
    use types::Refusal;

    use super::*;

    fn refused(reason: Reason, message: &str) -> Failure {
        Error::Refused { refusal: Refusal::new(reason, message), code: tonic::Code::Unknown }.into()
    }

    #[test]
    fn unavailable_agent_is_not_reported_as_a_lost_quorum() {
        let status = tonic::Status::unavailable("the agent is stopping");
        let failure = Failure::from(WorkloadError::Refused(Error::from_status(&status)));
        assert_eq!((failure.exit, failure.reason), (Exit::Unavailable, None));
        assert!(failure.hint.is_some_and(|hint| hint.contains("agent health")));
    }

    #[test]
    fn failures_print_message_and_hint() {
        let not_found = refused(Reason::NotFound, "key `invoice` was not found, or you may not see it")
            .hint_for(Reason::NotFound, "chancery key list");
        assert_eq!(
            not_found.to_string(),
            "error: key `invoice` was not found, or you may not see it (NOT_FOUND)\n  try: chancery key list"
        );
        assert_eq!(not_found.exit(), Exit::NotFound);

        let invalid = refused(Reason::InvalidCiphertext, "ciphertext or context does not verify")
            .append_for(Reason::InvalidCiphertext, "nothing was written");
        assert_eq!(
            invalid.to_string(),
            "error: ciphertext or context does not verify (INVALID_CIPHERTEXT); nothing was written"
        );
        let in_use = refused(Reason::VersionInUse, "version 1 was used today; use `force` to proceed anyway");
        assert_eq!(
            in_use.to_string(),
            "error: version 1 was used today; use `--force` to proceed anyway (VERSION_IN_USE)",
            "the field name is shown as a flag"
        );
        let sealed = Failure::from(Error::AllSealed { nodes: 3 });
        assert_eq!(
            sealed.to_string(),
            "error: all 3 nodes are sealed (SEALED); retrying will not help\n  try: chancery seal unseal"
        );
        assert_eq!(sealed.exit(), Exit::Unavailable);
    }

    #[test]
    fn broken_pipe_has_separate_exit_code() {
        let kind = |kind: std::io::ErrorKind| Failure::from_output_error(&kind.into()).exit();
        assert_eq!(kind(std::io::ErrorKind::BrokenPipe), Exit::BrokenPipe);
        assert_eq!(kind(std::io::ErrorKind::StorageFull), Exit::Failed);
        let source = std::io::ErrorKind::BrokenPipe.into();
        let envelope = Failure::from(EnvelopeError::Io { context: "output".to_owned(), source });
        assert_eq!(envelope.exit(), Exit::BrokenPipe);
    }

    #[test]
    fn hints_apply_only_to_matching_reason() {
        let render = |cause: Option<Cause>| {
            Failure::from(EnvelopeError::Refused(Refusal::new(Reason::NotFound, "key `a`").with_cause(cause)))
                .hint_for(Reason::NotFound, "aliases")
                .hint_if_missing(ResourceKind::Key, "keys")
                .to_string()
        };
        assert!(render(None).ends_with("try: aliases"));
        assert!(render(Some(Cause::NotFound(ResourceKind::Alias))).ends_with("try: aliases"));
        assert!(render(Some(Cause::NotFound(ResourceKind::Key))).ends_with("try: keys"));
        let other = refused(Reason::KeyDisabled, "key `a` is disabled").hint_for(Reason::NotFound, "chancery key list");
        assert_eq!(other.to_string(), "error: key `a` is disabled (KEY_DISABLED)");
        assert_eq!(Failure::from(Error::Unreachable { failures: Vec::new() }).exit(), Exit::Unavailable);
        assert_eq!(Failure::from(Error::Setup("x".to_owned())).exit(), Exit::Usage);
    }

    #[test]
    fn hint_for_unreachable_nodes_depends_on_how_they_failed() {
        use chancery_client::{Address, NodeFailure, NodeFailureKind};
        let hint = |kind| {
            let address = Address::parse("127.0.0.1:1").expect("valid address");
            let failures = vec![NodeFailure { address, kind, message: String::new() }; 2];
            Failure::from(Error::Unreachable { failures }).hint.expect("has a hint")
        };
        assert!(hint(NodeFailureKind::Sealed).contains("seal unseal"));
        assert_eq!(hint(NodeFailureKind::TimedOut), NO_QUORUM_HINT);
        assert!(hint(NodeFailureKind::Other).contains("--addr"));
    }

    #[test]
    fn failure_serializes_all_fields() {
        let failure = refused(Reason::NotFound, "no key").hint("chancery key list");
        let expected = serde_json::json!({
            "message": "no key (NOT_FOUND)", "reason": "NOT_FOUND", "hint": "chancery key list", "exit_code": 3,
        });
        assert_eq!(serde_json::json!(failure), expected);
    }

    #[test]
    fn interrupted_stream_is_retryable() {
        assert_eq!(Failure::from(Error::Interrupted("reset".to_owned())).exit(), Exit::Unavailable);
    }
}
