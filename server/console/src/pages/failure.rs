//! A failed API call, and how pages explain it.

use http::StatusCode;
use types::action::Oversight;
use types::{Action, Cause, Reason, Refusal, Role};

use super::access::roles_with;
use super::view::{Part, Tone, capitalize};

/// An action and the reason why it failed.
pub(crate) struct Failure {
    pub(crate) action: Action,
    pub(crate) refusal: Refusal,
}

impl Failure {
    /// Creates the failure for input that the console rejects before it calls the API.
    pub(crate) fn invalid(action: Action, message: impl Into<String>) -> Self {
        Self { action, refusal: Refusal::new(Reason::InvalidArgument, message) }
    }

    /// Returns whether the same call may succeed later. A change that failed this way may already be committed.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(
            self.refusal.reason,
            Reason::NoQuorum
                | Reason::NodeNotReady
                | Reason::Draining
                | Reason::Sealed
                | Reason::RateLimited
                | Reason::AuditUnavailable
                | Reason::PropagationPending
                | Reason::ProtectionPending
                | Reason::Internal
        )
    }

    /// Returns the status of a page that has nothing else to show.
    pub(crate) fn status(&self) -> StatusCode {
        match self.refusal.reason {
            Reason::NotFound => StatusCode::NOT_FOUND,
            Reason::PermissionDenied | Reason::CredentialRejected => StatusCode::FORBIDDEN,
            Reason::ApprovalRequired => StatusCode::ACCEPTED,
            _ if self.is_transient() => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::UNPROCESSABLE_ENTITY,
        }
    }

    /// Returns what happened and what to do next.
    pub(crate) fn parts(&self) -> Vec<Part> {
        let message = format!("{}.", capitalize(&self.refusal.message));
        // Under approval rules, `admin` does not allow using keys.
        let needs_grant = self.action.oversight() == Oversight::Grant;
        let roles = roles_with(self.action).filter(|role| !needs_grant || *role != Role::Admin).map(Role::as_str);
        let permission = format!(
            "If you lack the permission {}, these roles include it: {}.",
            self.action.name(),
            roles.collect::<Vec<_>>().join(", ")
        );
        let notice = |tone: Tone, title: &str, advice: &str| Part::alert(tone, title, format!("{message} {advice}"));
        match self.refusal.reason {
            Reason::PermissionDenied => vec![notice(Tone::Warning, "Permission denied", &permission)],
            Reason::NotFound => vec![notice(Tone::Warning, "Not found, or not visible to you", &permission)],
            Reason::ApprovalRequired => {
                let command = match self.refusal.cause() {
                    Some(Cause::ApprovalPending(id)) => {
                        Some(format!("chancery auth approval approve approvals/{}", id.0))
                    }
                    _ => None,
                };
                let advice = if command.is_some() {
                    "Nothing has changed yet. Once the request is approved, submit this form again."
                } else {
                    "Nothing has changed. An admin can request the approval by making this change with the CLI."
                };
                let mut parts = vec![notice(Tone::Info, "This change needs approval", advice)];
                parts.extend(command.map(Part::Command));
                parts
            }
            Reason::PropagationPending => {
                vec![notice(Tone::Info, "The change is committed", "Submit again to wait until it is complete.")]
            }
            _ if self.refusal.cause() == Some(Cause::Committed) => {
                vec![notice(Tone::Warning, "The change is not backed up yet", "Submit again to wait until it is.")]
            }
            _ if self.refusal.cause() == Some(Cause::EtagMismatch) => {
                let text = "Your change was not made. Check the resource, and submit the form again.";
                vec![Part::alert(Tone::Warning, "The resource was changed in the meantime", text.to_owned())]
            }
            _ if self.is_transient() => vec![notice(Tone::Bad, "Temporarily unavailable", "Try again in a moment.")],
            _ => vec![notice(Tone::Bad, "The request failed", "")],
        }
    }
}
